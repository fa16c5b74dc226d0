//! Commands that change one open log, besides appends. [`Command::Log`](super::Command::Log) names the log.
//!
//! Each of them can be repeated without a further effect.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::encode_enum;
use tidelog_wire::ids::{Offset, TimestampMs};

/// A change of one log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the commands explain the fields")]
pub enum LogCommand {
    /// Raises the log start, at most to the end. It never falls. The archive removes its records below
    /// `start`, also those before a gap.
    SetLogStart { start: Offset },
    /// Removes the records below `start` from the nodes. The archive has them, and the log start does not
    /// change.
    SetLocalStart { start: Offset },
    /// Raises the log start beyond records that are not archived. The archive keeps its older records, so
    /// it has a gap.
    SkipArchive { start: Offset },
    /// Has every replica keep only the last record of each key, up to this goal. A lower goal changes
    /// nothing.
    Compact { goal: CompactionGoal },
    /// Ends the active segment if it begins at `base`, so that it can be removed as a whole later.
    EndSegment { base: Offset },
    /// Removes idempotent producers whose last append is older than `before`. This is in the log's own
    /// time, which comes from append times and not from a clock.
    ExpireProducers { before: TimestampMs },
    /// Sets a cursor: a named position, at most the log end. Replaces an earlier cursor of the same name.
    /// The rules of channel names apply.
    SetCursor { name: String, offset: Offset },
    /// Deletes a cursor. A missing cursor is not an error.
    DeleteCursor { name: String },
    /// Changes the size at which segments are sealed, from the next append on.
    SetSegmentBytes { bytes: u64 },
}

encode_enum!(LogCommand {
    1 = SetLogStart { start },
    2 = SetLocalStart { start },
    3 = SkipArchive { start },
    4 = Compact { goal },
    5 = EndSegment { base },
    6 = ExpireProducers { before },
    7 = SetCursor { name, offset },
    8 = DeleteCursor { name },
    9 = SetSegmentBytes { bytes },
});
