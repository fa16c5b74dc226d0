//! The decision table of recovery for the files of a log.
//!
//! A crash or a bad disk can leave a file in many states, and recovery needs a defined action for each state.
//! The action depends on three things:
//! - the mode: the log is embedded in a program, where the segments are the only copy, or belongs to a
//!   replica that also has a raft log ("consensus"),
//! - the place: below or above the durable mark, up to which all data was synced,
//! - the observation: for example a valid frame, an empty file or a read error.
//!
//! Every combination matches exactly one row, and every row has its own scenario in
//! `tests/scenarios/recovery_rows`. Tests check both. `docs/design/recovery.md` shows the same rows.
//!
//! Not here: the copies of the identity ([`crate::directory::identity::table`]), checkpoint files
//! ([`crate::checkpoint::table`]), and the execution of the chosen action.

/// Which copy of the data is the durable one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The raft log is the durable copy. Checkpoints state up to which entry the segments are
    /// durable.
    Consensus,
    /// The segments are the durable copy. Each frame states up to which position the file was
    /// synced.
    Embedded,
}

/// The side of the durable mark on which something was observed.
///
/// Under consensus the durable mark is the checkpoint. Embedded it is the highest `synced_to` in
/// any valid frame of the file, or the position in a checkpoint. A segment that has a successor is
/// below the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkSide {
    /// The data was synced once, so it may have been acknowledged.
    BelowMark,
    /// The data was never acknowledged.
    AboveMark,
}

impl MarkSide {
    /// Both sides.
    pub const ALL: [Self; 2] = [Self::BelowMark, Self::AboveMark];
}

/// What was observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Observation {
    /// A valid frame, footer or file in its correct place.
    Valid,
    /// The end of the frames: only zeros follow, or nothing.
    End,
    /// Bytes that do not verify.
    Broken,
    /// A disk error on open, on reading the length or on reading the data.
    Unreadable,
    /// An empty file.
    Empty,
    /// The segment does not end with a valid footer.
    NoFooter,
    /// The footer is valid, but its end is beyond the beginning of the next segment, or the frames
    /// do not lead to the state in it.
    FooterContradicts,
    /// The footer is valid, but its end is before the beginning of the next segment. The data in
    /// between is lost.
    FooterShort,
    /// The segment header does not verify.
    BrokenHeader,
    /// The segment header is valid, but its chain does not continue the previous history.
    OtherHistory,
    /// A segment is missing: the first one, or the one that was active.
    Missing,
    /// A segment that follows bytes that were cut.
    BeyondCut,
    /// The name of the file is an offset inside another segment, whose footer ends beyond it, at
    /// the next segment.
    Covered,
    /// The whole segment is below the log start.
    Trimmed,
    /// A segment that compaction had not completed.
    Unfinished,
    /// The name is not a segment name, or the entry is not a file.
    UnknownName,
    /// A valid segment of another log or another base offset. If frames that match the file's own
    /// name follow such a header, it is a [`Observation::BrokenHeader`].
    Misplaced,
    /// Like `Misplaced`, but in the position of the last segment of an embedded log, or alone in
    /// its directory.
    Replaced,
    /// A valid header, frame or footer of a format that this version does not know.
    NewerFormat,
    /// A valid segment of another cluster.
    ForeignCluster,
    /// The directory of the log cannot be listed.
    Unlisted,
}

impl Observation {
    /// All observations.
    pub const ALL: [Self; 21] = [
        Self::Valid,
        Self::End,
        Self::Broken,
        Self::Unreadable,
        Self::Empty,
        Self::NoFooter,
        Self::FooterContradicts,
        Self::FooterShort,
        Self::BrokenHeader,
        Self::OtherHistory,
        Self::Missing,
        Self::BeyondCut,
        Self::Covered,
        Self::Trimmed,
        Self::Unfinished,
        Self::UnknownName,
        Self::Misplaced,
        Self::Replaced,
        Self::NewerFormat,
        Self::ForeignCluster,
        Self::Unlisted,
    ];
}

/// The action that follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryAction {
    /// Use it.
    Intact,
    /// Never acknowledged: copy it to quarantine, cut it and continue.
    TornTail,
    /// Rewrite index and footer, which depend only on the frames.
    SealAgain,
    /// Synced data is lost: mark the exact range as damaged. The log stays open.
    Corrupt,
    /// Synced data is unreadable now: reads of the range fail with the file and the error. Nothing
    /// is changed, the log stays open, and each read and each start tries again.
    Unread,
    /// Use the frames, which verify by themselves. Use nothing else of the file, and report it.
    FramesOnly,
    /// Move it to quarantine, report it and continue.
    Quarantine,
    /// Release the file. It is unlinked once no kept checkpoint and no pin names it.
    Unlink,
    /// It may contain acknowledged records, so the end of the log is unknown. Change nothing, serve
    /// everything before it, and accept no appends.
    ReadOnly,
    /// Change nothing and do not open the log: an operator must decide.
    Refuse,
}

/// One row. It matches any of its modes and places.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// Its name in the scenario test and in the documentation.
    pub name: &'static str,
    /// The modes that it matches.
    pub modes: &'static [Mode],
    /// The sides of the durable mark that it matches.
    pub places: &'static [MarkSide],
    /// The observation that it matches.
    pub seen: Observation,
    /// The resulting action.
    pub verdict: RecoveryAction,
}

const ANY_MODE: &[Mode] = &[Mode::Consensus, Mode::Embedded];
const CONSENSUS: &[Mode] = &[Mode::Consensus];
const EMBEDDED: &[Mode] = &[Mode::Embedded];
const ANYWHERE: &[MarkSide] = &[MarkSide::BelowMark, MarkSide::AboveMark];
const BELOW: &[MarkSide] = &[MarkSide::BelowMark];
const ABOVE: &[MarkSide] = &[MarkSide::AboveMark];

const fn row(
    name: &'static str,
    modes: &'static [Mode],
    places: &'static [MarkSide],
    seen: Observation,
    verdict: RecoveryAction,
) -> Row {
    Row { name, modes, places, seen, verdict }
}

/// The decision table.
pub const TABLE: &[Row] = &[
    row("valid", ANY_MODE, ANYWHERE, Observation::Valid, RecoveryAction::Intact),
    row("end_above", ANY_MODE, ABOVE, Observation::End, RecoveryAction::Intact),
    row("end_below", ANY_MODE, BELOW, Observation::End, RecoveryAction::Corrupt),
    row("broken_above", ANY_MODE, ABOVE, Observation::Broken, RecoveryAction::TornTail),
    row("broken_below", ANY_MODE, BELOW, Observation::Broken, RecoveryAction::Corrupt),
    // Under consensus the raft log restores it. Embedded there is no other copy, and a crash never
    // causes read errors. The data may have been acknowledged, so its offsets must not be assigned
    // again.
    row("unreadable_above_consensus", CONSENSUS, ABOVE, Observation::Unreadable, RecoveryAction::TornTail),
    row("unreadable_above_embedded", EMBEDDED, ABOVE, Observation::Unreadable, RecoveryAction::ReadOnly),
    row("unreadable_below", ANY_MODE, BELOW, Observation::Unreadable, RecoveryAction::Unread),
    row("empty_above", ANY_MODE, ABOVE, Observation::Empty, RecoveryAction::Quarantine),
    row("empty_below", ANY_MODE, BELOW, Observation::Empty, RecoveryAction::Corrupt),
    // Above a checkpoint the frames are verified whatever the footer states, and replay seals the
    // segment again. The last segment of an embedded log continues to take appends.
    row("no_footer_above", ANY_MODE, ABOVE, Observation::NoFooter, RecoveryAction::Intact),
    row("no_footer_below", ANY_MODE, BELOW, Observation::NoFooter, RecoveryAction::SealAgain),
    row(
        "footer_contradicts_above",
        ANY_MODE,
        ABOVE,
        Observation::FooterContradicts,
        RecoveryAction::TornTail,
    ),
    row(
        "footer_contradicts_below",
        ANY_MODE,
        BELOW,
        Observation::FooterContradicts,
        RecoveryAction::FramesOnly,
    ),
    row("footer_short", ANY_MODE, ANYWHERE, Observation::FooterShort, RecoveryAction::Corrupt),
    row("broken_header_above", ANY_MODE, ABOVE, Observation::BrokenHeader, RecoveryAction::Quarantine),
    row("broken_header_below", ANY_MODE, BELOW, Observation::BrokenHeader, RecoveryAction::FramesOnly),
    row(
        "other_history_above_consensus",
        CONSENSUS,
        ABOVE,
        Observation::OtherHistory,
        RecoveryAction::Quarantine,
    ),
    row("other_history_above_embedded", EMBEDDED, ABOVE, Observation::OtherHistory, RecoveryAction::ReadOnly),
    row("other_history_below", ANY_MODE, BELOW, Observation::OtherHistory, RecoveryAction::Corrupt),
    row("missing", ANY_MODE, ANYWHERE, Observation::Missing, RecoveryAction::Corrupt),
    row("beyond_cut", ANY_MODE, ANYWHERE, Observation::BeyondCut, RecoveryAction::Quarantine),
    row("covered", ANY_MODE, ANYWHERE, Observation::Covered, RecoveryAction::Quarantine),
    row("trimmed", ANY_MODE, ANYWHERE, Observation::Trimmed, RecoveryAction::Unlink),
    row("unfinished", ANY_MODE, ANYWHERE, Observation::Unfinished, RecoveryAction::Unlink),
    row("unknown_name", ANY_MODE, ANYWHERE, Observation::UnknownName, RecoveryAction::Quarantine),
    row("misplaced", ANY_MODE, ANYWHERE, Observation::Misplaced, RecoveryAction::Quarantine),
    // The end of the log is unknown, and its offsets must not be assigned again. Occurs only in
    // embedded logs.
    row("replaced", ANY_MODE, ANYWHERE, Observation::Replaced, RecoveryAction::ReadOnly),
    row("newer_format", ANY_MODE, ANYWHERE, Observation::NewerFormat, RecoveryAction::Refuse),
    row("foreign_cluster", ANY_MODE, ANYWHERE, Observation::ForeignCluster, RecoveryAction::Refuse),
    row("unlisted", ANY_MODE, ANYWHERE, Observation::Unlisted, RecoveryAction::Refuse),
];

impl Row {
    fn holds(&self, mode: Mode, place: MarkSide, seen: Observation) -> bool {
        self.seen == seen && self.modes.contains(&mode) && self.places.contains(&place)
    }
}

/// Returns the row for an observation.
///
/// # Panics
/// If the table has no matching row. A test rules that out.
#[must_use]
pub fn decide(mode: Mode, place: MarkSide, seen: Observation) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(mode, place, seen));
    assert!(found.is_some(), "no row for {mode:?}, {place:?}, {seen:?}");
    found.unwrap_or(&REFUSE)
}

/// Stands in for a missing row.
const REFUSE: Row = row("none", &[], &[], Observation::Unlisted, RecoveryAction::Refuse);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every input matches exactly one row.
    #[test]
    fn every_observation_meets_exactly_one_row() {
        for mode in [Mode::Consensus, Mode::Embedded] {
            for place in MarkSide::ALL {
                for seen in Observation::ALL {
                    let rows = TABLE.iter().filter(|row| row.holds(mode, place, seen)).count();
                    assert_eq!(rows, 1, "{mode:?}, {place:?}, {seen:?}");
                }
            }
        }
    }

    #[test]
    fn no_two_rows_share_a_name_and_none_holds_nowhere() {
        let names: BTreeSet<_> = TABLE.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), TABLE.len());
        assert!(TABLE.iter().all(|row| !row.modes.is_empty() && !row.places.is_empty()));
    }

    /// Synced data is never cut, and data that was never acknowledged is never called damaged.
    #[test]
    fn only_unpromised_bytes_are_cut() {
        for row in TABLE.iter().filter(|row| row.verdict == RecoveryAction::TornTail) {
            assert_eq!(row.places, ABOVE, "{}", row.name);
        }
        for row in TABLE.iter().filter(|row| row.verdict == RecoveryAction::Unread) {
            assert_eq!(row.places, BELOW, "{}", row.name);
        }
    }
}
