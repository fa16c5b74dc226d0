//! Commands that change one open log, besides appends. [`Command::Log`](super::Command::Log) names the log.
//!
//! Each of them can be repeated without a further effect.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::encode_enum;
use tidelog_wire::ids::{Offset, TimestampMs};

encode_enum! {
    /// A change of one log.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum LogCommand {
        /// Raises the log start, at most to the end. It never falls. The archive removes its records below
        /// `start`, also those before a gap.
        1 = SetLogStart { start: Offset },
        /// Removes the records below `start` from the nodes. The archive has them, and the log start does not
        /// change.
        2 = SetLocalStart { start: Offset },
        /// Raises the log start beyond records that are not archived. The archive keeps its older records, so
        /// it has a gap.
        3 = SkipArchive { start: Offset },
        /// Has every replica keep only the last record of each key, up to this goal. A lower goal changes
        /// nothing.
        4 = Compact { goal: CompactionGoal },
        /// Ends the active segment if it begins at `base`, so that it can be removed as a whole later.
        5 = EndSegment { base: Offset },
        /// Removes idempotent producers whose last append is older than `before`. This is in the log's own
        /// time, which comes from append times and not from a clock.
        6 = ExpireProducers { before: TimestampMs },
        /// Sets a cursor: a named position, at most the log end. Replaces an earlier cursor of the same name.
        /// The rules of channel names apply.
        7 = SetCursor { name: String, offset: Offset },
        /// Deletes a cursor. A missing cursor is not an error.
        8 = DeleteCursor { name: String },
        /// Changes the size at which segments are sealed, from the next append on.
        9 = SetSegmentBytes { bytes: u64 },
        /// Evicts idempotent producers whose last record is below this offset, as long as the log has too many.
        10 = EvictProducers { below: Offset },
    }
}
