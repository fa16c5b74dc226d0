//! `segment compare`: finds where two copies of a log differ.

use std::ops::Range;
use std::path::Path;

use indicatif::ProgressBar;
use serde_json::{Value, json};
use tidelog_engine::offline::{self, Comparison, FrameLocation, LogFiles, Target};
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::ids::Offset;

use super::find;
use super::view::{log_name, log_text};
use crate::error::{CliError, Result};
use crate::output::{Output, with};
use crate::progress;

/// Compares every log that both sides have.
pub(crate) fn run(one: &Path, other: &Path, output: &Output) -> Result<()> {
    let one = find(one)?;
    let other = find(other)?;
    let mut lines = Vec::new();
    let mut logs = Vec::new();
    let mut only_in_one = Vec::new();
    let mut differ = 0;
    let mut unknown = 0;
    let bar = match output.is_json() {
        true => ProgressBar::hidden(),
        false => progress::steps(one.logs.len(), "comparing logs"),
    };

    for files in &one.logs {
        match counterpart(files, &one, &other) {
            Some(copy) => {
                let found = offline::compare(&OsStorage, files, copy)?;
                let is_empty = found.ranges.iter().all(|range| range.start == range.end);
                let has_result = found.difference.is_some() || found.equal_to.is_some() || is_empty;
                differ += usize::from(found.difference.is_some());
                unknown += usize::from(!has_result);

                let [own_range, other_range] = &found.ranges;
                let unproven = [unproven(files, own_range), unproven(copy, other_range)];
                lines.push(format!("{}: {}", log_text(files.log, &files.dir), text(&found)));
                lines.extend([files, copy].into_iter().zip(unproven).filter_map(|(side, offsets)| {
                    let [start, end] = offsets?;
                    Some(format!(
                        "  {}: the commit of offsets {start}..{end} is not proven",
                        side.dir.display()
                    ))
                }));

                let shown = unproven.iter().any(Option::is_some).then(|| json!(unproven));
                logs.push(with(json(&log_name(files.log, &files.dir), &found), "unproven", shown));
            }
            None => only_in_one.push(files),
        }
        bar.inc(1);
    }

    bar.finish_and_clear();
    let others = other.logs.iter().filter(|files| counterpart(files, &other, &one).is_none());
    only_in_one.extend(others);
    for files in &only_in_one {
        lines.push(format!("{}: exists on one side only", log_text(files.log, &files.dir)));
    }

    let only_in_one: Vec<String> = only_in_one.iter().map(|files| log_name(files.log, &files.dir)).collect();
    output.show(&lines.join("\n"), &json!({ "logs": logs, "only_in_one": only_in_one }));

    match (differ + only_in_one.len(), unknown) {
        (0, 0) => Ok(()),
        (0, logs) => Err(CliError::NotCompared { logs }),
        (logs, _) => Err(CliError::LogsDiffer { logs }),
    }
}

/// The offsets of one copy that may never have been committed. Copies may differ there without any damage.
fn unproven(files: &LogFiles, range: &Range<Offset>) -> Option<[u64; 2]> {
    let start = files.unproven_from?.max(range.start);
    (start < range.end).then_some([start.get(), range.end.get()])
}

fn text(found: &Comparison) -> String {
    let Comparison { ranges: [one, other], equal_to, difference, reads, read_bytes } = found;
    let frame = |frame: &FrameLocation| {
        let FrameLocation { path, position, records, chain } = frame;
        let path = path.display();
        let Range { start, end } = records;
        format!("{path}: byte {position}, offsets {start}..{end}, chain {chain}")
    };

    let what = match (difference, equal_to) {
        (Some([first, second]), equal_to) => {
            let equal = equal_to.map(|offset| format!("equal up to offset {offset}"));
            let equal = equal.unwrap_or_else(|| "no common part is equal".to_owned());
            format!("{equal}; the first different frames are\n  {}\n  {}", frame(first), frame(second))
        }
        (None, Some(offset)) => format!("equal up to offset {offset}, the end of the shorter copy"),
        (None, None) if one.is_empty() && other.is_empty() => "both are empty".to_owned(),
        (None, None) if one.start.max(other.start) >= one.end.min(other.end) => {
            "no offsets in common".to_owned()
        }
        (None, None) => "no common frame is intact: verify both copies".to_owned(),
    };
    let [one, other] = [one, other].map(|range| format!("{}..{}", range.start, range.end));
    format!("offsets {one} and {other}: {what} ({reads} reads, {read_bytes} bytes)")
}

fn json(log: &str, found: &Comparison) -> Value {
    let offsets = |range: &Range<Offset>| [range.start.get(), range.end.get()];
    let frame = |frame: &FrameLocation| {
        json!({
            "file": frame.path.display().to_string(),
            "position": frame.position.get(),
            "offsets": offsets(&frame.records),
            "chain": frame.chain.to_string(),
        })
    };
    json!({
        "log": log,
        "offsets": found.ranges.each_ref().map(offsets),
        "equal_to": found.equal_to.map(Offset::get),
        "difference": found.difference.as_ref().map(|frames| frames.each_ref().map(frame)),
        "reads": found.reads,
        "read_bytes": found.read_bytes,
    })
}

/// The same log on the other side. If each side has only one log, they are compared whatever their
/// names are.
fn counterpart<'a>(files: &LogFiles, one: &Target, other: &'a Target) -> Option<&'a LogFiles> {
    match (one.logs.as_slice(), other.logs.as_slice()) {
        ([_], [only]) => Some(only),
        _ => other.logs.iter().find(|copy| copy.log == files.log),
    }
}
