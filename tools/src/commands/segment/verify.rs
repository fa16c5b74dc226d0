//! `segment verify`: lists each damaged range, and each key that a data directory lacks.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use serde_json::json;
use tidelog_engine::encryption::{KeyError, KeyId};
use tidelog_engine::offline::{self, DumpItem, Finding, LogFiles, UnjudgedLog};
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::unsafe_recovery::dropped::take_dropped;
use tidelog_wire::batch::key_id;
use tidelog_wire::ids::Offset;

use super::arguments::Paths;
use super::view::{finding_json, finding_line};
use super::{find, progress};
use crate::error::{CliError, Result};
use crate::output::Output;

/// The keys that batches name, beginning at `from`. `then` says whether to go on after a batch.
fn named_keys(log: &LogFiles, from: Offset, then: ControlFlow<()>) -> BTreeSet<KeyId> {
    let mut named = BTreeSet::new();
    let out = &mut |dumped: DumpItem<'_>| {
        let DumpItem::Batch { bytes, .. } = &dumped else { return ControlFlow::Continue(()) };
        named.extend(key_id(bytes));
        then
    };
    // The verification itself reports what cannot be read.
    drop(offline::dump(&OsStorage, log, &(from..Offset(u64::MAX)), &mut |_| {}, out));
    named
}

/// The keys that a log needs, and that have no intact file.
fn missing_keys(log: &LogFiles) -> Result<BTreeSet<KeyId>> {
    let files = log.key_files(&OsStorage)?.keys;
    // Encryption begins with a new segment, and never ends. So a plain log need not be read twice.
    let is_plain = files.is_empty()
        && log
            .segments
            .iter()
            .rev()
            .take(2)
            .all(|segment| named_keys(log, segment.base, ControlFlow::Break(())).is_empty());

    let mut missing =
        if is_plain { BTreeSet::new() } else { named_keys(log, Offset::ZERO, ControlFlow::Continue(())) };
    missing.retain(|id| files.iter().all(|key| key.id != *id));
    Ok(missing)
}

pub(crate) fn run(paths: &Paths, output: &Output) -> Result<()> {
    let targets = paths.paths.iter().map(|path| find(path)).collect::<Result<Vec<_>, _>>()?;
    let bar = progress(output, targets.iter().map(offline::Target::bytes).sum(), "verifying");
    let mut files = 0_u64;
    let mut bytes = 0_u64;
    let mut damage = Vec::new();
    let mut torn = Vec::new();
    let mut below = Vec::new();
    let mut unjudged = Vec::new();
    let mut keys = BTreeSet::<KeyId>::new();
    let mut dropped = Vec::new();
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);

    for target in &targets {
        for log in target.logs.iter().filter(|_| target.data_dir.is_some()) {
            keys.extend(missing_keys(log)?);
        }

        let mut verified = offline::verify(&OsStorage, target, &mut |bytes| bar.inc(bytes));
        dropped.extend(take_dropped(&storage, target, &mut verified.damage));
        files = files.saturating_add(verified.files);
        bytes = bytes.saturating_add(verified.bytes);
        damage.extend(verified.damage);
        torn.extend(verified.torn);
        below.extend(verified.below_start);
        unjudged.extend(verified.not_judged);
    }

    bar.finish_and_clear();
    let mut lines: Vec<String> = damage.iter().map(finding_line).collect();
    lines.extend(torn.iter().map(|one| format!("{} (a torn tail, not damage)", finding_line(one))));
    lines.extend(below.iter().map(|one| format!("{} (below the log start, not damage)", finding_line(one))));
    lines
        .extend(dropped.iter().map(|one| format!("{} (dropped as obsolete, not damage)", finding_line(one))));
    lines.extend(unjudged.iter().map(|UnjudgedLog { path, log, what }| {
        let log = log.map_or_else(String::new, |log| format!("{log:#}, "));
        format!("not judged: {log}{}: {what}", path.display())
    }));

    let read = format!("{files} files, {bytes} bytes");
    let counts = (damage.len(), unjudged.len());
    lines.extend(keys.iter().map(|key| format!("missing: the key file {key}-*.key")));
    lines.push(match counts {
        (0, _) if !keys.is_empty() => format!("no damage found, {} keys are missing: {read}", keys.len()),
        (0, 0) => format!("intact: {read}"),
        (0, logs) => format!("no damage found, {logs} logs not fully verified: {read}"),
        (ranges, _) => format!("{ranges} damaged ranges in {read}"),
    });

    let all = |found: &[Finding]| found.iter().map(finding_json).collect::<Vec<_>>();
    let not_judged = unjudged.iter().map(|UnjudgedLog { path, log, what }| {
        let path = path.display().to_string();
        let log = log.map(|log| log.to_string());
        json!({ "path": path, "log": log, "why": what.to_string() })
    });
    output.show(
        &lines.join("\n"),
        &json!({
            "files": files,
            "bytes": bytes,
            "damage": all(&damage),
            "missing_keys": keys.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "torn_tails": all(&torn),
            "below_start": all(&below),
            "dropped": all(&dropped),
            "not_judged": not_judged.collect::<Vec<_>>(),
        }),
    );

    match (counts, keys.pop_first()) {
        ((0, _), Some(key)) => Err(KeyError::UnknownKey { key }.into()),
        ((0, 0), None) => Ok(()),
        ((0, logs), None) => Err(CliError::NotFullyVerified { logs }),
        ((ranges, _), _) => Err(CliError::Damaged { ranges }),
    }
}
