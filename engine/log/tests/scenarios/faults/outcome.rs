//! The effect of a fault on callers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tidelog_engine::storage::sim_disk::Operation;

use super::sites::{Kind, Role, Site};

/// The result for a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// The call returned an error. Everything else continued.
    Refused,
    /// A read returned an error. Everything else continued.
    ReadFailed,
    /// `DiskFull`. Writes resumed later.
    DiskFull,
    /// The log is fenced and returns errors until it is opened again.
    Fenced,
    /// The log opens read-only, because its last segment cannot be read.
    ReadOnly,
    /// The log did not open.
    NotOpen,
    /// The engine did not start.
    NoStart,
    /// The exact range is reported as damaged.
    Damaged,
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Refused => "the call returns an error",
            Self::ReadFailed => "the read returns an error",
            Self::DiskFull => "`DiskFull`",
            Self::Fenced => "the log is fenced",
            Self::ReadOnly => "the log opens read-only",
            Self::NotOpen => "the log does not open",
            Self::NoStart => "the engine does not start",
            Self::Damaged => "the range is reported as damaged",
        })
    }
}

/// All results of one run.
pub(crate) type Outcomes = BTreeSet<Outcome>;

/// The results of a fault at a site, over all runs.
pub(crate) type Table = BTreeMap<(Site, Kind), Outcomes>;

/// Renders the table for the document, with one row per file type, call and result.
pub(crate) fn rendered(table: &Table) -> String {
    let mut by_fault: BTreeMap<(Role, Operation, Kind), Outcomes> = BTreeMap::new();
    for ((site, kind), outcomes) in table {
        by_fault.entry((site.role, site.operation, *kind)).or_default().extend(outcomes);
    }

    let mut rows: BTreeMap<(Role, Operation, String), Vec<String>> = BTreeMap::new();
    for ((role, operation, kind), outcomes) in by_fault {
        rows.entry((role, operation, shown(&outcomes))).or_default().push(kind.to_string());
    }

    let mut lines =
        vec!["| file | call | fault | result for callers |".to_owned(), "|---|---|---|---|".to_owned()];
    for ((role, operation, outcome), kinds) in rows {
        lines.push(format!("| {role} | {} | {} | {outcome} |", called(operation), kinds.join(", ")));
    }
    lines.join("\n")
}

/// The results in `table` that no row of the rendered table `document` has.
pub(crate) fn missing_from(document: &str, table: &Table) -> Vec<String> {
    let mut missing = Vec::new();
    for ((site, kind), outcomes) in table {
        let start = format!("| {} | {} | ", site.role, called(site.operation));
        let mut rows = document.lines().filter_map(|row| row.strip_prefix(&start)?.split_once(" | "));
        let row = rows.find(|(kinds, _)| has_fault(kinds, *kind));
        if !row.is_some_and(|(_, results)| outcomes.iter().all(|one| results.contains(&one.to_string()))) {
            missing.push(format!("{start}{kind} | {} |", shown(outcomes)));
        }
    }
    missing
}

fn has_fault(kinds: &str, kind: Kind) -> bool {
    kinds.split(", ").any(|named| named == kind.to_string())
}

const fn called(operation: Operation) -> &'static str {
    match operation {
        Operation::Open => "open",
        Operation::Create => "create",
        Operation::Size => "len",
        Operation::Read => "read",
        Operation::Write => "write",
        Operation::Truncate => "truncate",
        Operation::Sync => "sync",
        Operation::List => "list",
        Operation::CreateDir => "create_dir",
        Operation::RemoveDir => "remove_dir",
        Operation::Rename => "rename",
        Operation::Remove => "remove",
        Operation::SyncDir => "sync_dir",
        Operation::FreeBytes => "free_bytes",
        Operation::Lock => "lock",
    }
}

fn shown(outcomes: &Outcomes) -> String {
    if outcomes.is_empty() {
        return "no error".to_owned();
    }
    outcomes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
