//! Invariants of a log: conditions that always hold, unless the engine has a bug or the memory is damaged.
//!
//! Such a fault must not reach the files. It must not end the process either, because the other logs are
//! healthy. So the engine fences the affected log, which then refuses all writes:
//!
//! 1. The engine checks a condition before it relies on it, in release builds too. A check compares numbers
//!    that are at hand, often two copies of the same fact.
//! 2. If the condition does not hold, the engine fences the log and returns a [`BrokenLog`]. The process and
//!    all other logs continue.
//! 3. Every later append and sync of the log returns the same error. Opening the log again recovers it from
//!    its files, which have nothing that was written after the failed check.
//!
//! `docs/design/invariants.md` lists each condition and the test that breaks it.
//!
//! Not here: damaged files. Recovery judges them with a decision table (`crate::log::recovery`).

use std::fmt;

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::LogId;

/// A condition that holds for every log at any time. Its text is a formula with two numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogInvariant {
    /// No readable record is below the log start.
    StartWithinDurable,
    /// Only records that exist are durable.
    DurableWithinEnd,
    /// Offsets have no gaps: a frame begins at the offset where its segment ends.
    OffsetsContinue,
    /// A frame begins at the byte where its segment ends.
    PositionsContinue,
    /// Only the last segment takes appends.
    ActiveIsLast,
    /// A new segment begins above all others.
    NewSegmentIsLast,
    /// Only the active segment is sealed, and only once.
    SealsActive,
    /// The footer of a segment states the end of the log: offset, position and chain.
    FooterIsEnd,
    /// A sync covers no bytes behind the last frame.
    SyncedWithinFrames,
    /// The reader of a checkpoint accepts what it states about a log.
    CheckpointIsValid,
    /// A frame that was written ahead is appended, unless another leader has replaced its entry.
    AheadIsAppended,
}

impl fmt::Display for LogInvariant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::StartWithinDurable => "start <= durable_end",
            Self::DurableWithinEnd => "durable_end <= end",
            Self::OffsetsContinue => "offset of the next frame = end of its segment",
            Self::PositionsContinue => "position of the next frame = end of the last frame",
            Self::ActiveIsLast => "active segment = last segment",
            Self::NewSegmentIsLast => "last segment < new segment",
            Self::SealsActive => "state of the segment to seal = active (0)",
            Self::FooterIsEnd => "end in the footer = end of the log",
            Self::SyncedWithinFrames => "synced_to <= end of the last frame",
            Self::CheckpointIsValid => "offsets in a checkpoint are in order",
            Self::AheadIsAppended => "next frame of a leader = its frame that was written ahead",
        })
    }
}

/// An invariant of a log does not hold. The log takes no more appends until it is opened again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E0150 {log:#}: the invariant `{invariant}` does not hold ({left}, {right}); the log is fenced, and its files are \
     as before: report this as a bug and test the memory of the machine; a node recovers the log by itself, a program \
     that embeds the engine must open it again"
)]
pub struct BrokenLog {
    /// The log.
    pub log: LogId,
    /// The condition.
    pub invariant: LogInvariant,
    /// The first number of the formula.
    pub left: u64,
    /// The second number of the formula.
    pub right: u64,
}

/// The numbers that contradict an invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction {
    invariant: LogInvariant,
    left: u64,
    right: u64,
}

impl Contradiction {
    pub(crate) const fn of(self, log: LogId) -> BrokenLog {
        let Self { invariant, left, right } = self;
        BrokenLog { log, invariant, left, right }
    }
}

pub(crate) const fn check(
    holds: bool,
    invariant: LogInvariant,
    left: u64,
    right: u64,
) -> Result<(), Contradiction> {
    if holds { Ok(()) } else { Err(Contradiction { invariant, left, right }) }
}

pub(crate) const fn equal(invariant: LogInvariant, left: u64, right: u64) -> Result<(), Contradiction> {
    check(left == right, invariant, left, right)
}

pub(crate) const fn at_most(invariant: LogInvariant, left: u64, right: u64) -> Result<(), Contradiction> {
    check(left <= right, invariant, left, right)
}

#[cfg(test)]
mod tests;
