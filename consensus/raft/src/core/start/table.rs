//! The decision table for the start of a replica.
//!
//! A replica that has lost synced data must not run, and a replica that has only crashed must run. A table
//! makes sure that no case is forgotten. Three observations decide whether the replica runs: how the raft log
//! continues the checkpoint, whether the hard state matches the entries, and whether the votes file matches the
//! hard state. The hard state is raft's term, vote and commit index in the raft log. The votes file has a
//! second copy of term and vote, which is synced after the raft log.
//!
//! Every combination matches exactly one row, and every row has a test in `core::tests::rows`.
//! `docs/design/recovery.md` shows the same rows.
//!
//! Not here: damaged checkpoint files (the engine's table), an unreadable raft log
//! (`runtime::start`), and the members in a checkpoint, which no crash can falsify.

/// How the raft log continues the checkpoint. The first case that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum LogContinuity {
    /// The log belongs to another replica of the group.
    Others,
    /// The installation of a snapshot was started and not finished.
    Marked,
    /// The replica has no data yet: neither a checkpoint nor entries.
    Blank,
    /// An entry after the checkpoint is damaged, or the replica has given up its repair. Damaged entries that the checkpoint covers do not count.
    Damaged,
    /// No entries, but the checkpoint records durable entries beyond its end.
    Emptied,
    /// No entries, and none beyond the checkpoint was durable.
    Empty,
    /// The log starts after the entry that follows the checkpoint, or the checkpoint is lost.
    BeginsLate,
    /// The log ends before the last entry in the checkpoint.
    EndsEarly,
    /// The log has a different term for the last entry in the checkpoint.
    OtherTerm,
    /// The log ends before an entry that was durable, and no later term replaced that entry.
    LostDurable,
    /// The log continues the checkpoint and has all durable entries.
    Whole,
}

impl LogContinuity {
    /// All cases.
    #[cfg(test)]
    pub(in crate::core) const ALL: [Self; 11] = [
        Self::Others,
        Self::Marked,
        Self::Blank,
        Self::Damaged,
        Self::Emptied,
        Self::Empty,
        Self::BeginsLate,
        Self::EndsEarly,
        Self::OtherTerm,
        Self::LostDurable,
        Self::Whole,
    ];
}

/// Whether the hard state matches the entries. The first case that applies counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum HardStateMatch {
    /// The commit index is beyond the last entry.
    CommitBeyond,
    /// The term is lower than that of the last entry.
    TermBehind,
    /// They match.
    Fits,
}

impl HardStateMatch {
    /// All cases.
    #[cfg(test)]
    pub(in crate::core) const ALL: [Self; 3] = [Self::CommitBeyond, Self::TermBehind, Self::Fits];
}

/// Whether the votes file matches the hard state. The raft log is synced before the votes file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum VoteMatch {
    /// The votes file has a later term.
    Later,
    /// The votes file has a different vote for the same term.
    Other,
    /// The hard state has everything that the votes file has.
    Known,
}

impl VoteMatch {
    /// All cases.
    #[cfg(test)]
    pub(in crate::core) const ALL: [Self; 3] = [Self::Later, Self::Other, Self::Known];
}

/// The decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum StartAction {
    /// The replica runs.
    Run,
    /// The log belongs to another replica: do not start.
    KeepApart,
    /// Finish the installation first.
    FinishInstall,
    /// Durable entries are missing: do not start.
    EntryMissing,
    /// An entry that no checkpoint covers is damaged: do not start.
    EntryDamaged,
    /// Entries between checkpoint and raft log are missing: do not start.
    GapBefore,
    /// The hard state and the entries do not match, so the raft log lost data: do not start.
    StateMismatch,
    /// The raft log lost a vote: do not start.
    VoteLost,
}

/// One row. It matches any combination of the listed values.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Row {
    /// Name of the row in its test and in the documentation.
    pub(in crate::core) name: &'static str,
    /// How the raft log continues the checkpoint.
    pub(in crate::core) join: &'static [LogContinuity],
    /// Whether the hard state matches the entries.
    pub(in crate::core) state: &'static [HardStateMatch],
    /// Whether the votes file matches the hard state.
    pub(in crate::core) voted: &'static [VoteMatch],
    /// The decision.
    pub(in crate::core) verdict: StartAction,
}

const JOINED: &[LogContinuity] = &[LogContinuity::Empty, LogContinuity::Whole];
const FITS: &[HardStateMatch] = &[HardStateMatch::Fits];
const ANY_STATE: &[HardStateMatch] =
    &[HardStateMatch::CommitBeyond, HardStateMatch::TermBehind, HardStateMatch::Fits];
const KNOWN: &[VoteMatch] = &[VoteMatch::Known];
const ANY_VOTE: &[VoteMatch] = &[VoteMatch::Later, VoteMatch::Other, VoteMatch::Known];

const fn row(
    name: &'static str,
    join: &'static [LogContinuity],
    state: &'static [HardStateMatch],
    voted: &'static [VoteMatch],
    verdict: StartAction,
) -> Row {
    Row { name, join, state, voted, verdict }
}

/// The decision table.
pub(in crate::core) const TABLE: &[Row] = &[
    row("log_whole", &[LogContinuity::Whole], FITS, KNOWN, StartAction::Run),
    row("log_empty", &[LogContinuity::Empty], FITS, KNOWN, StartAction::Run),
    // It neither votes, campaigns nor acknowledges before it has installed a snapshot.
    row("blank", &[LogContinuity::Blank], ANY_STATE, KNOWN, StartAction::Run),
    row(
        "blank_vote_lost",
        &[LogContinuity::Blank],
        ANY_STATE,
        &[VoteMatch::Later, VoteMatch::Other],
        StartAction::VoteLost,
    ),
    row("log_of_other_replica", &[LogContinuity::Others], ANY_STATE, ANY_VOTE, StartAction::KeepApart),
    // Until the installation is finished, the entries need not continue the checkpoint.
    row("log_marked", &[LogContinuity::Marked], ANY_STATE, ANY_VOTE, StartAction::FinishInstall),
    row("log_damaged", &[LogContinuity::Damaged], ANY_STATE, ANY_VOTE, StartAction::EntryDamaged),
    row("log_emptied", &[LogContinuity::Emptied], ANY_STATE, ANY_VOTE, StartAction::EntryMissing),
    row("log_begins_late", &[LogContinuity::BeginsLate], ANY_STATE, ANY_VOTE, StartAction::GapBefore),
    row("log_ends_early", &[LogContinuity::EndsEarly], ANY_STATE, ANY_VOTE, StartAction::EntryMissing),
    row("log_of_other_term", &[LogContinuity::OtherTerm], ANY_STATE, ANY_VOTE, StartAction::EntryMissing),
    row("log_lost_durable", &[LogContinuity::LostDurable], ANY_STATE, ANY_VOTE, StartAction::EntryMissing),
    row("state_commit_beyond", JOINED, &[HardStateMatch::CommitBeyond], ANY_VOTE, StartAction::StateMismatch),
    row("state_term_behind", JOINED, &[HardStateMatch::TermBehind], ANY_VOTE, StartAction::StateMismatch),
    row("vote_later", JOINED, FITS, &[VoteMatch::Later], StartAction::VoteLost),
    row("vote_other", JOINED, FITS, &[VoteMatch::Other], StartAction::VoteLost),
];

impl Row {
    fn holds(&self, join: LogContinuity, state: HardStateMatch, voted: VoteMatch) -> bool {
        self.join.contains(&join) && self.state.contains(&state) && self.voted.contains(&voted)
    }
}

/// Stands in for a missing row.
const HOLE: Row = row("none", &[], &[], &[], StartAction::EntryMissing);

/// The row that matches the observations.
///
/// # Panics
/// If no row matches. A test excludes this.
pub(in crate::core) fn decide(join: LogContinuity, state: HardStateMatch, voted: VoteMatch) -> &'static Row {
    let found = TABLE.iter().find(|row| row.holds(join, state, voted));
    assert!(found.is_some(), "no row for {join:?}, {state:?}, {voted:?}");
    found.unwrap_or(&HOLE)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Every combination matches exactly one row.
    #[test]
    fn every_observation_meets_exactly_one_row() {
        for join in LogContinuity::ALL {
            for state in HardStateMatch::ALL {
                for voted in VoteMatch::ALL {
                    let rows = TABLE.iter().filter(|row| row.holds(join, state, voted)).count();
                    assert_eq!(rows, 1, "{join:?}, {state:?}, {voted:?}");
                }
            }
        }
    }

    #[test]
    fn no_two_rows_share_a_name_and_none_holds_nowhere() {
        let names: BTreeSet<_> = TABLE.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), TABLE.len());
        assert!(
            TABLE
                .iter()
                .all(|row| { !row.join.is_empty() && !row.state.is_empty() && !row.voted.is_empty() })
        );
    }

    /// A replica runs only without any evidence of lost state.
    #[test]
    fn only_a_replica_without_evidence_against_it_runs() {
        for row in TABLE.iter().filter(|row| row.verdict == StartAction::Run) {
            let blank = row.join == [LogContinuity::Blank];
            assert!(blank || row.join.iter().all(|join| JOINED.contains(join)), "{}", row.name);
            assert!(blank || row.state == FITS, "{}", row.name);
            assert_eq!(row.voted, KNOWN, "{}", row.name);
        }
    }
}
