//! A partition log: a sequence of segment files with one writer and any number of readers.
//!
//! The log gives each batch its offsets, returns batches by offset, and keeps its synced batches across a
//! crash:
//!
//! 1. [`LogWriter::append`] writes offset and epoch into a batch, puts a checksummed header before it, which
//!    makes it a frame, and writes the frame with one gathered write, or keeps it in a write buffer. It is
//!    then visible to readers but **not durable**.
//! 2. A full segment gets its index and footer, and a new segment begins. Where a segment ends depends only
//!    on the applied raft entries, so the replicas of a log normally have the same files. A replica that
//!    could not read its newest segment may divide the same frames differently.
//! 3. [`SyncJob::run`] makes everything durable that was written when the job was created. It may run on any
//!    thread.
//! 4. After a crash [`recovery`] uses a decision table to keep each part of the files, to cut it off, or to
//!    mark it as damaged.
//!
//! One writer is enough, because offsets, chain (the running hash of the log's history) and file positions
//! are sequential, and entries are applied sequentially. Readers lock the state that they share with the
//! writer only briefly.
//!
//! A replica may replace the sealed segments of a compacted log by smaller segments ([`compaction`]).
//!
//! Not here: which entries are appended and what a checkpoint contains (`state`), group commit of embedded
//! logs (`crate::embedded`), unlinking (`crate::directory::retention`).

mod checks;
pub mod compaction;
mod damage;
pub(crate) mod error;
mod first_use;
mod headers;
mod old_segments;
pub(crate) mod opening;
pub(crate) mod reading;
pub mod recovery;
mod segments;
pub(crate) mod sessions;
pub(crate) mod shared;
mod suspects;
pub(crate) mod writing;

use bytes::{Bytes, BytesMut};
use tidelog_wire::ids::{Chain, LeaderEpoch, Offset, RaftIndex, TimestampMs};

pub use crate::invariants::{BrokenLog, LogInvariant};
pub use error::{AppendError, AppendManyError, LogError, OutOfHandles, ReadError, SyncError};
pub use old_segments::{Limit, OldSegments};
pub use reading::reader::LogReader;
pub use reading::reader::SegmentExtent;
pub use reading::verify::{BadRange, VerifiedPiece};
pub use reading::watch::{Subscription, Visibility};
pub use recovery::report::{Finding, LogRecovery, QuarantinedPiece};
pub use suspects::SuspectLogs;
pub use writing::ahead::{BatchPlace, FrameAhead, SpaceAhead};
pub use writing::buffer::WRITE_BUFFER_BYTES;
pub use writing::sync::SyncJob;
pub use writing::writer::LogWriter;

/// Fields from the raft entry that carries the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendStamp {
    /// Raft index of the entry; 0 when embedded.
    pub raft_index: RaftIndex,
    /// When the leader received the batch. Raised to the last append time of the log if it is
    /// earlier.
    pub append_time: TimestampMs,
    /// The leader's epoch, which is written into the batch.
    pub leader_epoch: LeaderEpoch,
    /// For a batch of another log from which compaction has removed records: the chain after it there.
    pub chain: Option<Chain>,
}

/// Result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// Chain up to and including the batch.
    pub chain: Chain,
    /// Stored append time.
    pub append_time: TimestampMs,
}

/// Result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatches<B = Bytes> {
    /// Whole batches as stored on disk, in order. The first one contains the requested offset, but
    /// may begin before it. Empty at the end of the visible part.
    pub batches: Vec<B>,
    /// The offset from which to continue.
    pub next: Offset,
}

impl ReadBatches<BytesMut> {
    /// The same batches, immutable and cheap to clone.
    #[must_use]
    pub fn freeze(self) -> ReadBatches {
        ReadBatches { batches: self.batches.into_iter().map(BytesMut::freeze).collect(), next: self.next }
    }
}
