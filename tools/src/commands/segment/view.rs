//! Formats damaged ranges and parts of segments, as text and as JSON.

use std::ops::Range;
use std::path::Path;

use serde_json::{Value, json};
use tidelog_engine::offline::{Finding, Label};
use tidelog_wire::ids::{LogId, Offset};

use crate::log_names::on_disk;
use crate::output::with;

/// A damaged range as JSON, in the format that all commands share. `offsets` is `null` if no record is
/// lost.
pub(crate) fn finding_json(finding: &Finding) -> Value {
    let Finding { path, log, bytes, offsets, why } = finding;
    let json = json!({
        "file": path.display().to_string(),
        "bytes": [bytes.start, bytes.end],
        "offsets": offsets.as_ref().map(|lost| [lost.start.get(), lost.end.get()]),
        "why": why.to_string(),
    });
    with(json, "log", log.map(|log| log.to_string()))
}

/// The same as text.
pub(crate) fn finding_line(finding: &Finding) -> String {
    let Finding { path, bytes, offsets, why, .. } = finding;
    let none = if why.is_undecided() { "offsets unknown" } else { "no records" };
    let lost = offsets
        .as_ref()
        .map_or_else(|| none.to_owned(), |lost| format!("offsets {}..{}", lost.start, lost.end));
    format!("{}: bytes {}..{}, {lost}: {why}", path.display(), bytes.start, bytes.end)
}

/// The name of a log in JSON, such as `7/3`, or its directory if its id is unknown.
pub(crate) fn log_name(log: Option<LogId>, dir: &Path) -> String {
    log.map_or_else(|| dir.display().to_string(), |log| log.to_string())
}

/// The same for people.
pub(crate) fn log_text(log: Option<LogId>, dir: &Path) -> String {
    log.map_or_else(|| format!("the log in {}", dir.display()), |log| on_disk(&log.to_string()))
}

/// A short description of a part.
pub(crate) fn content(label: &Label) -> String {
    let lost = |offsets: &Option<Range<Offset>>| {
        offsets.as_ref().map_or_else(String::new, |lost| format!("offsets {}..{}: ", lost.start, lost.end))
    };
    match label {
        Label::Header | Label::Footer => String::new(),
        Label::Frames { count, records, chain } => {
            format!("{count}, offsets {}..{}, chain {chain}", records.start, records.end)
        }
        Label::Padding => "preallocated zeros".to_owned(),
        Label::Index { entries } => format!("{entries} entries"),
        Label::TornTail { why } => why.to_string(),
        Label::Damage { why, offsets } | Label::Foreign { why, offsets } => format!("{}{why}", lost(offsets)),
    }
}
