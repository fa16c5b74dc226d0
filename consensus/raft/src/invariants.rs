//! Invariants of a raft group: conditions that hold for each replica at any time.
//!
//! A bug or damaged memory can make the state of a replica wrong. That state must not reach a checkpoint. But
//! the process must not end either, because each restart would repeat a bug. So a broken invariant *halts* only
//! one replica, which then takes no part in its raft group:
//!
//! 1. Apply and the raft core check a condition before they rely on it, in release builds too. A
//!    check compares numbers that are at hand. Only [`GroupInvariant::SurvivesRestart`] costs more,
//!    and the checkpointer does it in the background.
//! 2. If the condition does not hold, this replica halts with a [`BrokenGroup`]. It writes no checkpoint, so
//!    the state before the bug is still on disk, and the raft log has all entries. The process and all other
//!    raft groups continue.
//! 3. The node restarts the replica once, in case its memory was damaged. If an invariant does not hold again,
//!    the replica stays halted (`tidelog_node::runtime`). If the raft group works without the replica, the
//!    cluster replaces the replica. If the bug affects all replicas, all of them stop before the same entry,
//!    and a release without the bug continues there.
//!
//! A panic in apply has the same consequences.
//!
//! `docs/design/invariants.md` lists each condition and the test that breaks it.

use std::fmt;

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, RaftIndex};

use crate::core::{HaltReason, Remedy};

/// A condition that holds for every replica at any time. Its text is a formula with two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupInvariant {
    /// Each committed append has one outcome. Otherwise entries would be skipped or applied twice.
    OutcomePerAppend,
    /// The append times of a log never decrease.
    AppendTimesRise,
    /// A batch that is appended is new to its producer.
    ProducerContinues,
    /// Generations and other ids only rise, so none is assigned twice.
    IdsRise,
    /// A group has a voter.
    HasVoter,
    /// A checkpoint covers only applied entries.
    CheckpointIsApplied,
    /// The number of cursors is that of all logs together. Otherwise replicas would refuse different
    /// cursors.
    CursorsCounted,
    /// A restart would restore the same state from the checkpoint.
    SurvivesRestart,
    /// New entries of the raft log leave no gap after the known ones.
    EntriesContinue,
    /// raft installs only the snapshot whose files are staged.
    InstallsStaged,
}

impl fmt::Display for GroupInvariant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::OutcomePerAppend => "outcomes = appends",
            Self::AppendTimesRise => "append time of the last batch <= that of the next",
            Self::ProducerContinues => "sequence of a new batch = next one of its producer",
            Self::IdsRise => "assigned id < next id",
            Self::HasVoter => "0 < voters",
            Self::CheckpointIsApplied => "entry of the checkpoint <= applied entry",
            Self::CursorsCounted => "number of cursors = cursors of all logs",
            Self::SurvivesRestart => "a restart restores the same state = 1",
            Self::EntriesContinue => "first new entry <= entry after the last one",
            Self::InstallsStaged => "installed snapshot = staged snapshot",
        })
    }
}

/// An invariant of a group does not hold on this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1271 raft group {group}, entry {at}: the invariant `{invariant}` does not hold ({left}, {right}); the replica is halted \
     and no entry is lost: report this as a bug; the node restarts the replica once, and after that the cluster replaces \
     it if the group works without it; if all replicas are halted, run a release that corrects the bug"
)]
pub struct BrokenGroup {
    /// The group.
    pub group: GroupId,
    /// The last entry that was applied, or that is durable.
    pub at: RaftIndex,
    /// The condition.
    pub invariant: GroupInvariant,
    /// The first number of the formula.
    pub left: u64,
    /// The second number of the formula.
    pub right: u64,
}

impl From<BrokenGroup> for HaltReason {
    fn from(broken: BrokenGroup) -> Self {
        Self::Outside { group: broken.group, remedy: Remedy::RestartOnce, message: broken.to_string() }
    }
}

/// The numbers that contradict an invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    invariant: GroupInvariant,
    left: u64,
    right: u64,
}

impl Contradiction {
    /// The broken invariant of `group`, whose last applied or durable entry is `at`.
    #[must_use]
    pub const fn of(self, group: GroupId, at: RaftIndex) -> BrokenGroup {
        let Self { invariant, left, right } = self;
        BrokenGroup { group, at, invariant, left, right }
    }
}

/// Checks that an invariant `holds`.
///
/// # Errors
/// The numbers of the formula, if it does not hold.
pub fn check<T: TryInto<u64>>(
    holds: bool,
    invariant: GroupInvariant,
    left: T,
    right: T,
) -> Result<(), Contradiction> {
    let number = |side: T| side.try_into().unwrap_or_default();
    if holds { Ok(()) } else { Err(Contradiction { invariant, left: number(left), right: number(right) }) }
}

/// Checks `left <= right`.
///
/// # Errors
/// The numbers of the formula, if it does not hold.
pub fn at_most<T: Copy + Ord + TryInto<u64>>(
    invariant: GroupInvariant,
    left: T,
    right: T,
) -> Result<(), Contradiction> {
    check(left <= right, invariant, left, right)
}

/// Checks `left = right`.
///
/// # Errors
/// The numbers of the formula, if it does not hold.
pub fn equal<T: Copy + Ord + TryInto<u64>>(
    invariant: GroupInvariant,
    left: T,
    right: T,
) -> Result<(), Contradiction> {
    check(left == right, invariant, left, right)
}
