//! `segment repair`: shows a plan, or carries it out with `--apply`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};
use tidelog_engine::offline::repair::{Action, Plan, Step, plan, repair};
use tidelog_engine::offline::{self, Finding, Target};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::unsafe_recovery::dropped::take_dropped;

use super::arguments::Repair;
use super::view::{finding_json, finding_line};
use super::{find, progress};
use crate::error::{CliError, Result};
use crate::output::{Output, with};
use crate::owners::OwnerKeepingStorage;
use crate::times::now;

/// A step of the plan, as text and as JSON.
fn shown(step: &Step, target: &Target) -> (String, Value) {
    let range =
        |start: u64, len: usize| Some(start..start.saturating_add(u64::try_from(len).unwrap_or(u64::MAX)));
    // The bytes are those that the step writes or cuts.
    let (name, bytes, offsets, from) = match &step.action {
        Action::Header { bytes } => ("rebuild the header", range(0, bytes.len()), None, None),
        Action::Fill { bytes, offsets, from } => {
            ("fill from the copy", Some(bytes.clone()), offsets.clone(), Some(from))
        }
        Action::Seal { at, bytes } => ("rebuild index and footer", range(*at, bytes.len()), None, None),
        Action::CutTail { bytes, offsets } => {
            ("move the torn tail to quarantine", Some(bytes.clone()), offsets.clone(), None)
        }
        Action::Quarantine => ("move the file to quarantine", None, None, None),
        Action::Rename { .. } => ("rename it to its correct name", None, None, None),
        Action::Place { from, len, offsets } => {
            ("take the segment from the copy", Some(0..*len), Some(offsets.clone()), Some(from))
        }
    };

    let to = if let Action::Rename { to } = &step.action { Some(to) } else { None };
    let [to, from] = [to, from].map(|path| path.map(|path| path.display().to_string()));
    let file = step.path.display().to_string();
    let mut line = format!("{file}: {name}");
    line.extend(to.iter().map(|to| format!(", {to}")));
    line.extend(bytes.iter().map(|bytes| format!(", bytes {}..{}", bytes.start, bytes.end)));
    line.extend(offsets.iter().map(|offsets| format!(", offsets {}..{}", offsets.start, offsets.end)));
    line.extend(from.iter().map(|from| format!(", from {from}")));

    let proven_to =
        target.logs.iter().find(|files| files.log == step.log).and_then(|files| files.unproven_from);
    let unproven =
        offsets.as_ref().zip(proven_to).is_some_and(|(offsets, proven_to)| offsets.end > proven_to);
    line.push_str(if unproven { "; their commit is not proven" } else { "" });

    let bytes = bytes.map(|bytes| [bytes.start, bytes.end]);
    let offsets = offsets.map(|offsets| [offsets.start.get(), offsets.end.get()]);
    let json = json!({ "file": file, "step": name, "bytes": bytes, "offsets": offsets });
    let json = with(json, "unproven", unproven.then_some(true));
    (line, with(with(json, "from", from), "to", to))
}

/// Prints a plan, or what was done. `backups` are copies of everything that was overwritten, cut or
/// moved.
fn print(plan: &Plan, target: &Target, applied: bool, backups: &[PathBuf], output: &Output) {
    let (mut lines, steps): (Vec<String>, Vec<Value>) =
        plan.steps.iter().map(|step| shown(step, target)).unzip();
    let backups: Vec<String> = backups.iter().map(|path| path.display().to_string()).collect();
    lines.extend(backups.iter().map(|path| format!("backup: {path}")));
    lines.extend(plan.left.iter().map(|left| format!("remains: {}", finding_line(left))));
    lines.push(match (applied, steps.len(), plan.left.len()) {
        (_, 0, 0) => "nothing to repair".to_owned(),
        (true, steps, left) => format!("completed {steps} steps, {left} damaged ranges remain"),
        (false, steps, left) => {
            format!(
                "planned {steps} steps, {left} damaged ranges would remain; repeat the command with --apply"
            )
        }
    });

    let left: Vec<Value> = plan.left.iter().map(finding_json).collect();
    let json = json!({ "applied": applied, "steps": steps, "backups": backups, "left": left });
    output.show(&lines.join("\n"), &json);
}

pub(crate) fn run(asked: &Repair, output: &Output) -> Result<()> {
    let target = find(&asked.path)?;
    let from = asked.from.as_deref().map(find).transpose()?;
    let passes = if asked.apply { 2 } else { 1 };
    let bytes = target.bytes().saturating_mul(passes);
    let bytes = bytes.saturating_add(from.as_ref().map_or(0, Target::bytes));
    let bar = progress(output, bytes, if asked.apply { "repairing" } else { "planning" });
    let planned = planned(asked, &target, from.as_ref(), &mut |bytes| bar.inc(bytes));
    bar.finish_and_clear();

    let (mut plan, backups) = planned?;
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    take_dropped(&storage, &target, &mut plan.left);
    print(&plan, &target, asked.apply, &backups, output);
    match plan.left.len() {
        0 => Ok(()),
        ranges => Err(CliError::NotRepaired { ranges }),
    }
}

/// The path after the repair, which may have renamed the segment.
fn path_after<'a>(done: &'a Plan, path: &'a Path) -> &'a Path {
    let renamed = done.steps.iter().filter(|step| step.path == path);
    let to =
        |step: &'a Step| if let Action::Rename { to } = &step.action { Some(to.as_path()) } else { None };
    renamed.into_iter().find_map(to).unwrap_or(path)
}

/// The plan and no backups, or the completed steps with the remaining damage.
fn planned(
    asked: &Repair,
    target: &Target,
    from: Option<&Target>,
    progress: &mut dyn FnMut(u64),
) -> Result<(Plan, Vec<PathBuf>)> {
    if asked.apply {
        let done = repair(
            &OwnerKeepingStorage,
            &target.path,
            from.map(|from| from.path.as_path()),
            now(),
            progress,
        )?;
        // Verify again to find the remaining damage, instead of using the plan.
        let target = offline::find(&OwnerKeepingStorage, path_after(&done.plan, &target.path))?;
        let verified = offline::verify(&OwnerKeepingStorage, &target, progress);
        let is_undecided = |finding: &Finding| finding.why.is_undecided();
        let undecided = done.plan.left.into_iter().filter(is_undecided);
        let plan =
            Plan { steps: done.plan.steps, left: verified.damage.into_iter().chain(undecided).collect() };
        return Ok((plan, done.backups));
    }
    Ok((plan(&OwnerKeepingStorage, target, from, progress), Vec::new()))
}
