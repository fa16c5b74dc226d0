//! The decision table for the files in the checkpoint directory of a raft group.
//!
//! After a crash or damage, this directory may have valid, damaged, unfinished and unknown files. A start
//! needs a defined action for each case. It examines the files from the newest to the oldest. The action
//! depends on what it observes about a file, and on the number of valid checkpoints that it has found so far.
//!
//! Every observation matches exactly one row, and every row has its own scenario in
//! `tests/scenarios/recovery_rows`. `docs/design/recovery.md` shows the same rows.
//!
//! Not here: whether a checkpoint matches the raft log (`consensus::core`). The engine does not know the raft
//! log.

use super::CheckpointFault;

/// What was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckpointObservation {
    /// The checkpoint is valid and matches its file name.
    Valid,
    /// The file does not verify.
    Bad,
    /// The file cannot be read because of a disk error.
    Unreadable,
    /// The file is valid but belongs to another raft group or entry than its name states.
    Misplaced,
    /// The file was written by a newer release.
    NewerFormat,
    /// A temporary file of an unfinished checkpoint.
    Unfinished,
    /// The name is not that of a checkpoint.
    UnknownName,
    /// No more files.
    NoMore,
    /// No more files, and some were damaged.
    NoMoreGood,
    /// No more files, and all files that record the starts of embedded logs were damaged.
    StartsLost,
}

impl CheckpointObservation {
    /// All observations.
    pub const ALL: [Self; 10] = [
        Self::Valid,
        Self::Bad,
        Self::Unreadable,
        Self::Misplaced,
        Self::NewerFormat,
        Self::Unfinished,
        Self::UnknownName,
        Self::NoMore,
        Self::NoMoreGood,
        Self::StartsLost,
    ];

    pub(super) const fn of(fault: CheckpointFault) -> Self {
        match fault {
            CheckpointFault::NotACheckpoint
            | CheckpointFault::Length { .. }
            | CheckpointFault::Checksum { .. }
            | CheckpointFault::Field(_) => Self::Bad,
            CheckpointFault::UnknownFormat { .. } => Self::NewerFormat,
            CheckpointFault::Unreadable { .. } => Self::Unreadable,
            CheckpointFault::Misplaced => Self::Misplaced,
        }
    }
}

/// The action that follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CheckpointAction {
    /// Start from this checkpoint.
    Newest,
    /// Keep this checkpoint as a fallback. The raft log is not compacted beyond it.
    Older,
    /// Do not examine the file. It is removed after the next checkpoint is written.
    Surplus,
    /// Use an older checkpoint. Once one is found, move this file to quarantine.
    PassOver,
    /// Move the entry to quarantine, report it and continue.
    Quarantine,
    /// Remove the file and count its bytes. An unfinished checkpoint was never relied on.
    Remove,
    /// Continue with the checkpoints found.
    Done,
    /// Derive the state from the segment files of the logs. After it is recorded, move the damaged
    /// checkpoints to quarantine.
    FromFiles,
    /// Change nothing. This replica does not start.
    Refuse,
}

/// One row. It matches any of its counts of valid checkpoints together with any of its
/// observations.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name in the scenario test and in the documentation.
    pub name: &'static str,
    /// Valid checkpoints found so far: 0, 1, or 2 and more.
    pub valid_before: &'static [usize],
    /// The observations that it matches.
    pub seen: &'static [CheckpointObservation],
    /// The resulting action.
    pub verdict: CheckpointAction,
}

const NONE: &[usize] = &[0];
const SOME: &[usize] = &[1, 2];
const FEW: &[usize] = &[0, 1];
const ANY: &[usize] = &[0, 1, 2];
const TWO: &[usize] = &[2];

const fn row(
    name: &'static str,
    valid_before: &'static [usize],
    seen: &'static [CheckpointObservation],
    verdict: CheckpointAction,
) -> Row {
    Row { name, valid_before, seen, verdict }
}

/// The decision table.
pub const TABLE: &[Row] = &[
    row("checkpoint_newest", NONE, &[CheckpointObservation::Valid], CheckpointAction::Newest),
    row("checkpoint_older", &[1], &[CheckpointObservation::Valid], CheckpointAction::Older),
    row("checkpoint_bad", FEW, &[CheckpointObservation::Bad], CheckpointAction::PassOver),
    row("checkpoint_unreadable", FEW, &[CheckpointObservation::Unreadable], CheckpointAction::PassOver),
    row("checkpoint_misplaced", FEW, &[CheckpointObservation::Misplaced], CheckpointAction::PassOver),
    row("checkpoint_newer_format", FEW, &[CheckpointObservation::NewerFormat], CheckpointAction::Refuse),
    row(
        "checkpoint_surplus",
        TWO,
        &[
            CheckpointObservation::Valid,
            CheckpointObservation::Bad,
            CheckpointObservation::Unreadable,
            CheckpointObservation::Misplaced,
            CheckpointObservation::NewerFormat,
        ],
        CheckpointAction::Surplus,
    ),
    row("checkpoint_unfinished", ANY, &[CheckpointObservation::Unfinished], CheckpointAction::Remove),
    row("checkpoint_unknown_name", ANY, &[CheckpointObservation::UnknownName], CheckpointAction::Quarantine),
    row(
        "checkpoint_done",
        SOME,
        &[
            CheckpointObservation::NoMore,
            CheckpointObservation::NoMoreGood,
            CheckpointObservation::StartsLost,
        ],
        CheckpointAction::Done,
    ),
    row("checkpoint_none", NONE, &[CheckpointObservation::NoMore], CheckpointAction::Done),
    row("checkpoint_none_valid", NONE, &[CheckpointObservation::NoMoreGood], CheckpointAction::Refuse),
    // The only case in which a start succeeds without a valid checkpoint: the segment files contain
    // the information that must not be lost.
    row("checkpoint_starts_lost", NONE, &[CheckpointObservation::StartsLost], CheckpointAction::FromFiles),
];

impl Row {
    fn holds(&self, valid_before: usize, seen: CheckpointObservation) -> bool {
        self.valid_before.contains(&valid_before.min(2)) && self.seen.contains(&seen)
    }
}

/// Returns the row for an observation.
///
/// # Panics
/// If the table has no matching row. A test rules that out.
#[must_use]
pub fn decide(valid_before: usize, seen: CheckpointObservation) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(valid_before, seen));
    assert!(found.is_some(), "no row for {seen:?} behind {valid_before}");
    found.unwrap_or(&HOLE)
}

/// The row for a checkpoint that was skipped.
pub(crate) fn of_fault(fault: CheckpointFault) -> &'static Row {
    decide(0, CheckpointObservation::of(fault))
}

/// Stands in for a missing row.
const HOLE: Row = row("none", &[], &[], CheckpointAction::Refuse);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_sight_meets_exactly_one_row() {
        for valid_before in 0..4 {
            for seen in CheckpointObservation::ALL {
                let rows = TABLE.iter().filter(|row| row.holds(valid_before, seen)).count();
                assert_eq!(rows, 1, "{valid_before}, {seen:?}");
            }
        }
    }
}
