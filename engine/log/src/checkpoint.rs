//! Checkpoints: the durable state of a raft group at one entry of its raft log.
//!
//! Without checkpoints, a raft log could never be compacted, and a restart would have to apply all entries
//! again. A checkpoint states that every entry up to a given index is applied, and that the segments with
//! these entries are synced. It also contains all state that apply (the execution of committed entries) needs
//! to continue from there.
//!
//! A checkpoint has the role of the snapshot in section 7 of the [Raft
//! paper](https://raft.github.io/raft.pdf), but it only refers to the segments and does not contain the
//! records.
//!
//! 1. Apply fills a [`Checkpoint`] at an applied entry, syncs the segments that it names, and passes it to
//!    the engine.
//! 2. The store writes it next to the older checkpoints: temporary file, sync, rename, sync of the directory.
//!    The two newest checkpoints are kept, so a damaged checkpoint only means a longer replay.
//! 3. On load the newest valid checkpoint is used. The raft log may be compacted only up to the **older**
//!    kept checkpoint. Otherwise entries would be missing if the newer checkpoint is damaged.
//!
//! A checkpoint verifies itself: magic, format, length and a CRC over the whole file. Its content must match
//! its file name.
//!
//! Not here: the content of [`Checkpoint::state`], and syncing the segments.

mod codec;
mod members;
pub(crate) mod store;
pub mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, GroupId, LeaderEpoch, LogId, Offset, RaftIndex, Term, TimestampMs};

pub use codec::{CHECKPOINT_BYTES_MAX, CheckpointFault, FORMAT};
pub use members::Members;
pub use store::{CheckpointError, CheckpointVerdict, LoadedCheckpoint, VerifiedCheckpoints};

use crate::invariants::{Contradiction, LogInvariant, at_most, check};
use crate::log::compaction::CompactionProgress;
use crate::producers::ProducerTable;
use crate::storage::Position;

/// Identifies one entry of a raft log: no other entry has the same index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// Raft index.
    pub index: RaftIndex,
    /// Term in which the entry was proposed.
    pub term: Term,
}

impl fmt::Display for EntryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} of term {}", self.index, self.term)
    }
}

/// The configuration of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// A segment is full if the next frame would make it longer than this. A single longer frame
    /// gets a segment of its own.
    pub segment_bytes: u64,
    /// Added to the raft term to get the leader epoch of the log. The result is above every epoch
    /// of the previous generation of the channel name. No copied batch has an epoch above the base.
    pub epoch_base: i32,
}

impl LogConfig {
    /// Smallest segment: a header and one or two frames. Only useful in tests.
    pub const SEGMENT_BYTES_MIN: u64 = 512;
    /// Largest segment.
    pub const SEGMENT_BYTES_MAX: u64 = 8 << 30;
    /// Default size of a segment.
    pub const SEGMENT_BYTES_DEFAULT: u64 = 256 << 20;
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { segment_bytes: Self::SEGMENT_BYTES_DEFAULT, epoch_base: 0 }
    }
}

/// State of a log: all that a writer needs to continue without reading the segments.
///
/// `start <= end`. The active segment begins at offset `active_base` and its frames end at byte
/// `active_position`. Position 0 means that there is no active segment, so the next batch starts a
/// new file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Oldest offset kept.
    pub start: Offset,
    /// Next offset to assign.
    pub end: Offset,
    /// Base offset of the active segment; `end` if there is none.
    pub active_base: Offset,
    /// End of the active segment's last frame; 0 if there is none.
    pub active_position: Position,
    /// Chain up to `end`.
    pub chain: Chain,
    /// Leader epochs with the first offset of each, both rising.
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// Append time of the last batch; never falls.
    pub append_time: TimestampMs,
}

impl LogState {
    /// The state of a new log whose first offset is `first`.
    #[must_use]
    pub fn starting_at(first: Offset) -> Self {
        Self { start: first, end: first, active_base: first, ..Self::default() }
    }

    /// The offset below which all segments are sealed.
    #[must_use]
    pub fn sealed_end(&self) -> Offset {
        if self.active_position > Position::ZERO { self.active_base } else { self.end }
    }
}

/// The part of a checkpoint about one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogCheckpoint {
    /// The log.
    pub log: LogId,
    /// The configuration.
    pub config: LogConfig,
    /// The state.
    pub state: LogState,
    /// The idempotent producers.
    pub producers: ProducerTable,
    /// Ranges known to be damaged on this replica, in rising order, without touching.
    pub damage: Vec<Range<Offset>>,
    /// How far this replica has compacted the log.
    pub compacted: CompactionProgress,
    /// The log takes no more appends because its generation is being deleted.
    pub closed: bool,
}

/// The state of a raft group after a given entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The raft group.
    pub group: GroupId,
    /// The last entry that the state includes.
    pub applied: EntryId,
    /// The last entry that was durable in the raft log when the checkpoint was made. If the raft
    /// log no longer contains it, the replica has lost entries and must not vote.
    pub last_durable: EntryId,
    /// The version of the apply rules in force.
    pub apply_version: u16,
    /// The members of the raft group.
    pub members: Members,
    /// The raft group's logs, sorted by id.
    pub logs: Vec<LogCheckpoint>,
    /// State of the state machine, in its own versioned format.
    pub state: Bytes,
}

impl Checkpoint {
    /// From this apply version on, the raft log may refer to frames that are written ahead. Older releases cannot read that.
    pub const REFERENCES_VERSION: u16 = 2;
}

impl LogCheckpoint {
    /// The checkpoint of an open log that has no producers and no damage, and was never compacted.
    #[must_use]
    pub fn new(log: LogId, config: LogConfig, state: LogState) -> Self {
        let producers = ProducerTable::new();
        let compacted = CompactionProgress::default();
        Self { log, config, state, producers, damage: Vec::new(), compacted, closed: false }
    }

    /// Checks what a reader of the checkpoint checks. A writer must do it too: once two invalid
    /// checkpoints are written, the log cannot be opened any more.
    pub(crate) fn check(&self) -> Result<(), Contradiction> {
        let invariant = LogInvariant::CheckpointIsValid;
        let state = &self.state;
        at_most(invariant, state.start.get(), state.end.get())?;
        at_most(invariant, state.active_base.get(), state.end.get())?;
        for (one, next) in state.epochs.iter().zip(state.epochs.iter().skip(1)) {
            check(one.0 < next.0 && one.1 <= next.1, invariant, one.1.get(), next.1.get())?;
        }

        for range in &self.damage {
            check(range.start < range.end, invariant, range.start.get(), range.end.get())?;
        }
        Ok(())
    }
}
