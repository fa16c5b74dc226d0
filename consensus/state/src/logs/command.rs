//! Commands that change one open log, besides appends. [`Command::Log`](crate::command::Command::Log) names
//! the log.
//!
//! A proposer does not always learn whether its entry was committed, and then proposes the command again. So
//! a repeated command has no further effect.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::ids::{Chain, LogId, Offset, TimestampMs};
use tidelog_wire::keys::KeyId;
use tidelog_wire::{encode_enum, encode_struct};

use crate::channels::LogEnd;
use crate::versions::{TEST_APPLY_VERSION, TEST_CURSOR};

encode_enum! {
    /// A change of one log.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum LogCommand {
        /// Raises the log start, at most to the end. It never falls. The archive removes its records below
        /// `start`, also those before a gap.
        1 = SetLogStart { start: Offset } since 1,
        /// Removes the records below `start` from the nodes. The archive has them, and the log start does not
        /// change.
        2 = SetLocalStart { start: Offset } since 1,
        /// Raises the log start beyond records that are not archived. The archive keeps its older records, so
        /// it has a gap.
        3 = SkipArchive { start: Offset } since 1,
        /// Has every replica keep only the last record of each key, up to this goal. A lower goal changes
        /// nothing.
        4 = Compact { goal: CompactionGoal } since 1,
        /// Ends the active segment if it begins at `base`, so that it can be removed as a whole later.
        5 = EndSegment { base: Offset } since 1,
        /// Removes idempotent producers whose last append is older than `before`. This is in the log's own
        /// time, which comes from append times and not from a clock.
        6 = ExpireProducers { before: TimestampMs } since 1,
        /// Sets a cursor: a named position, at most the log end. Replaces an earlier cursor of the same name.
        /// The rules of channel names apply.
        7 = SetCursor {
            name: String,
            offset: Offset,
        } since if name == TEST_CURSOR { TEST_APPLY_VERSION } else { 1 },
        /// Deletes a cursor. A missing cursor is not an error.
        8 = DeleteCursor { name: String } since 1,
        /// Changes the size at which segments are sealed, from the next append on.
        9 = SetSegmentBytes { bytes: u64 } since 1,
        /// Evicts idempotent producers whose last record is below this offset, as long as the log has too many.
        10 = EvictProducers { below: Offset } since 2,
        /// Ends the active segment, and refuses plain batches and earlier keys from then on. Changes nothing unless the
        /// log still has the key that this one `replaces`.
        11 = UseKey { key: KeyId, replaces: Option<KeyId> } since 2,
    }
}

/// A log to open, with its first configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenLog {
    /// The log.
    pub log: LogId,
    /// Size at which a segment is sealed.
    pub segment_bytes: u64,
    /// Added to the raft term to form the leader epoch. The sum is above every leader epoch of the
    /// name's previous generation.
    pub epoch_base: i32,
    /// Its first offset and its cursors: the end of the previous generation's log, if there was one.
    pub begin: LogEnd,
    /// The chain before its first record: that of its source if the log is restored, otherwise 0.
    pub chain: Chain,
}

encode_struct!(OpenLog { log, segment_bytes, epoch_base, begin, chain });

impl OpenLog {
    /// A log without a predecessor. It begins at offset 0.
    #[must_use]
    pub const fn first(log: LogId, segment_bytes: u64) -> Self {
        Self { log, segment_bytes, epoch_base: 0, begin: LogEnd::at(Offset::ZERO), chain: Chain(0) }
    }
}
