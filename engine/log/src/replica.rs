//! The engine for the replicas of a node, whose raft log holds the durable copy of each batch.
//!
//! The raft log has synced a batch before the batch is committed. A second sync of the segment at each append
//! would be a waste. So a replica normally syncs its segments only for a checkpoint (the durable state of the
//! raft group at one entry):
//!
//! 1. The replica opens its logs where a checkpoint says ([`Engine::open_log`]), and applies the later raft
//!    entries again.
//! 2. It appends each committed batch with a [`LogWriter`](crate::log::LogWriter), which does not sync.
//! 3. Now and then it syncs the logs ([`Engine::sync_logs`]) and writes a checkpoint
//!    ([`Engine::write_checkpoint`]). Then the raft log may be compacted up to the older of the two kept
//!    checkpoints.
//!
//! Large batches are an exception: a replica may write and sync them in the segment first, and store only a
//! reference in the raft log (`crate::log::writing::ahead`).
//!
//! A program without a raft log needs nothing from here: see [`Log`](crate::Log) and
//! [`embedded`](crate::embedded).

mod adopt;
mod copying;
pub(crate) mod engine;
mod obsolete;
mod sealed_reader;
mod transfer;

pub use crate::checkpoint::table as checkpoint_table;
pub use crate::checkpoint::{
    CHECKPOINT_BYTES_MAX, Checkpoint, CheckpointError, CheckpointFault, CheckpointVerdict, EntryId,
    FORMAT as CHECKPOINT_FORMAT, LoadedCheckpoint, LogCheckpoint, LogConfig, LogState, Members,
    VerifiedCheckpoints,
};
pub use crate::directory::unlinking::Pin;
pub use crate::log::opening::OpenedLog;
pub use crate::producers::{
    BATCHES_KEPT, BatchLocation, PRODUCERS_MAX, ProducerStamp, ProducerTable, RecordedBatch, SequenceCheck,
};
pub use adopt::AdoptError;
pub use copying::{CopiedTimes, CopyCheck, CopyFault};
pub use engine::{Engine, LogToOpen};
pub use sealed_reader::{FramePlace, SealedBatches, SealedFault, SealedIndex, SealedReader};
pub use transfer::{SegmentFile, verified_prefix, verify_file};
