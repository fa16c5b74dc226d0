//! Errors of logs. Each message states what did not happen and what to do.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ClusterId, LogId, Offset};

use super::AppendedBatch;
use crate::checkpoint::CheckpointError;
use crate::directory::quarantine::QuarantineError;
use crate::encryption::KeyError;
use crate::invariants::BrokenLog;
use crate::segment::frame::FrameFault;
use crate::segment::header::HeaderFault;
use crate::storage::Position;

/// The operating system has no file descriptor left. Nothing was changed; the same call may be
/// repeated.
#[derive(Debug, thiserror::Error, Coded)]
#[error(
    "E0133 {path}: no file descriptor is left to open it ({source}); nothing was written: raise the limit of open files \
     (`LimitNOFILE`, `ulimit -n`); a node retries by itself, a program that embeds the engine must repeat the call"
)]
pub struct OutOfHandles {
    /// The file or directory.
    pub path: PathBuf,
    /// The operating system's error.
    #[source]
    pub source: io::Error,
}

/// A log could not be opened, changed or removed.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum LogError {
    /// A newer release wrote the file.
    #[error(
        "E0101 {path}: the data at byte {position} has format {found}, this version reads format 1; nothing was changed: \
         start the release that wrote it"
    )]
    UnknownFormat { path: PathBuf, position: Position, found: u16 },
    /// A file operation failed.
    #[error("E0102 {path}: cannot {action}: {source}; the log is not open: check the disk")]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The disk is full. Nothing was changed; the same call may be repeated.
    #[error(
        "E0122 {path}: the disk is full; the log start was not raised: delete channels or free disk space; a node retries \
         by itself, a program that embeds the engine must repeat the call"
    )]
    DiskFull { path: PathBuf },
    /// No file descriptor is left. Nothing was changed; the same call may be repeated.
    #[error(transparent)]
    OutOfHandles(#[from] OutOfHandles),
    /// A segment belongs to another cluster.
    #[error(
        "E0104 {path}: the file belongs to cluster {found}, this node to cluster {expected}; nothing was changed: \
         move the files of the other cluster out of this directory, then restart the node"
    )]
    ForeignCluster { path: PathBuf, expected: ClusterId, found: ClusterId },
    /// Recovery would cut frames whose batches the raft log lacks.
    #[error(
        "E0136 {path}: the data at byte {position} does not continue the log, and the raft log cannot store the batches \
         behind it; nothing was cut, and the log is not open: free space on the disk of the raft log, or run \
         `tidelog segment repair` with --from"
    )]
    FramesNeeded { path: PathBuf, position: Position },
    /// The log already has a writer.
    #[error("E0105 {log:#} is already open; nothing was changed: close its writer first")]
    AlreadyOpen { log: LogId },
    /// A bug, or damaged memory. The log is fenced.
    #[error(transparent)]
    Broken(#[from] BrokenLog),
    /// An earlier write or sync of the log failed.
    #[error(
        "E0120 {log:#} is fenced because an earlier write or sync failed; nothing was changed: find that error in the log output and check the disk"
    )]
    Fenced { log: LogId },
    /// The log was removed.
    #[error(
        "E0132 {log:#} was removed; nothing was changed: look up the channel again, since a new channel of that name has another generation"
    )]
    Removed { log: LogId },
    /// The offset is outside the log.
    #[error(
        "E0121 {log:#}: offset {asked} is outside {start}..={end}; nothing was changed: use an offset in that range"
    )]
    OutOfRange { log: LogId, asked: Offset, start: Offset, end: Offset },
    /// The copy for the quarantine failed, so nothing was cut.
    #[error(transparent)]
    Quarantine(#[from] QuarantineError),
    /// A checkpoint could not be written after an embedded log was removed. The files are gone, but
    /// its start is still recorded.
    #[error(transparent)]
    Starts(#[from] Box<CheckpointError>),
    /// A staged file does not match its manifest.
    #[error(
        "E0113 {path}: {what} is {found}, the manifest states {expected}; the file was not adopted: fetch it again"
    )]
    Staged { path: PathBuf, what: &'static str, expected: u64, found: u64 },
    /// A staged file has no valid segment header.
    #[error("E0114 {path}: {fault}; the file was not adopted: fetch it again")]
    StagedHeader { path: PathBuf, fault: Box<HeaderFault> },
    /// A staged file has an invalid frame.
    #[error("E0115 {path}: frame at byte {position}: {fault}; the file was not adopted: fetch it again")]
    StagedFrame { path: PathBuf, position: Position, fault: FrameFault },
    /// Part of the log is missing or damaged on this node.
    #[error(
        "E0119 {log:#}: data from offset {base} on is missing or damaged on this node, so it cannot be sent to another one: fetch it from another replica"
    )]
    CannotServe { log: LogId, base: Offset },
    /// The configuration is invalid.
    #[error(
        "E0116 {log:#}: segment_bytes {found} is outside {min}..={max}; the log was not opened: \
         choose a value in that range"
    )]
    SegmentBytes { log: LogId, found: u64, min: u64, max: u64 },
}

/// The batch was not appended.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum AppendError {
    /// An earlier write or sync failed, so the end of the file is unknown. Nothing of this batch
    /// was written. All appends fail until the log is reopened, which recovers it.
    #[error(
        "E0107 {log:#} is fenced because an earlier write or sync failed, or because its end cannot be read; nothing of \
         this batch was written: find the first error of this log and check the disk"
    )]
    Fenced { log: LogId },
    /// A bug, or damaged memory. The log is fenced, and nothing was written.
    #[error(transparent)]
    Broken(#[from] BrokenLog),
    /// The disk is full. Nothing was written; the same batch may be retried.
    #[error(
        "E0106 {path}: the disk is full; nothing was written: trim or delete channels, or free disk space; writes then resume by themselves"
    )]
    DiskFull { path: PathBuf },
    /// No file descriptor is left. Nothing was written; the same batch may be retried.
    #[error(transparent)]
    OutOfHandles(#[from] OutOfHandles),
    /// The write failed and the log is fenced. After recovery the data may or may not be in the
    /// log.
    #[error("E0103 {path}: cannot {action}: {source}; the log is fenced: check the disk")]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The frame is longer than the limit. Nothing was written.
    #[error(
        "E0109 {log:#}: the frame of {bytes} bytes exceeds the limit of {max} bytes; nothing was written: send smaller batches"
    )]
    TooLarge { log: LogId, bytes: u64, max: u64 },
    /// The log was removed. Nothing was written.
    #[error(
        "E0131 {log:#} was removed; nothing was written: look up the channel again, since a new channel of that name has another generation"
    )]
    Removed { log: LogId },
    /// Frames of an earlier run did not match, and moving them to quarantine failed. Nothing was
    /// written.
    #[error(transparent)]
    Quarantine(#[from] QuarantineError),
}

/// Some of several batches were not appended.
#[derive(Debug, thiserror::Error)]
#[error("{} batches were appended, then the next one failed: {error}", done.len())]
pub struct AppendManyError {
    /// The appended batches, in order.
    pub done: Vec<AppendedBatch>,
    /// The error of the next batch. It and all later batches were not appended. After
    /// [`AppendError::Io`] they may still be in the log after recovery.
    pub error: AppendError,
}

/// Nothing was read.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ReadError {
    /// The offset is outside the readable range.
    #[error("E0108 {log:#}: offset {asked} is outside {start}..={end}: read from an offset in that range")]
    OutOfRange { log: LogId, asked: Offset, start: Offset, end: Offset },
    /// The range is damaged on this node.
    #[error(
        "E0110 {log:#}: offsets {}..{} are damaged on this node; the rest of the log is readable: \
         read them from another replica, or continue at {}", range.start, range.end, range.end
    )]
    Damaged { log: LogId, range: Range<Offset> },
    /// The disk returns a read error for a range. The rest of the log is readable.
    #[error(
        "E0124 {path}: the disk cannot read offsets {}..{} of {log:#}: {said}; the rest of the log is readable: \
         check the disk; read them from another replica, or continue at {}", range.start, range.end, range.end
    )]
    Unreadable { log: LogId, range: Range<Offset>, path: PathBuf, said: String },
    /// A file operation failed.
    #[error("E0111 {path}: cannot {action}: {source}: check the disk; until then read from another replica")]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The chain is known only at the ends of batches.
    #[error("E0112 {log:#}: offset {asked} lies inside the batch {}..{}: use its first or its end offset", batch.start, batch.end)]
    InsideBatch { log: LogId, asked: Offset, batch: Range<Offset> },
    /// The log was closed and opened again. This handle belongs to the previous session.
    #[error("E0130 {log:#} was reopened after this reader was created: continue with a new reader")]
    Reopened { log: LogId },
    /// A segment failed its check on first use: another cluster or a newer release wrote it, or
    /// moving it to quarantine failed. Nothing of it was returned; the rest of the log is readable.
    #[error(transparent)]
    Unusable(Box<LogError>),
    /// The log was removed.
    #[error("E0117 {log:#} was removed because its channel was deleted: look up the channel again")]
    Removed { log: LogId },
    /// The batch with this offset is intact, but cannot be decrypted. That is no damage, and no repair helps.
    #[error("{source} ({log:#}, offset {offset})")]
    Key { log: LogId, offset: Offset, source: KeyError },
}

/// Appended data is not known to be durable.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum SyncError {
    /// A sync failed and the log is fenced. The sync is never retried, because the state of the
    /// disk is unknown.
    #[error(
        "E0118 {path}: cannot {action}: {source}; the log is fenced and acknowledges nothing any more: check the disk, then restart the node"
    )]
    Failed { path: PathBuf, action: &'static str, source: io::Error },
    /// A bug, or damaged memory. The log is fenced.
    #[error(transparent)]
    Broken(#[from] BrokenLog),
    /// The file was synced but no longer has a name.
    #[error(
        "E0140 {path}: the file was deleted or moved while its log was open, so its data would be lost after a restart; \
         the log is fenced and acknowledges nothing any more: if the file was moved, put it back, then restart the node"
    )]
    Gone { path: PathBuf },
    /// An earlier write or sync of this log failed and returned its own error. This call synced
    /// nothing.
    #[error(
        "E0135 {path}: not synced, because an earlier write or sync of this log failed; acknowledged records are safe: find that error and check the disk"
    )]
    Fenced { path: PathBuf },
    /// No file descriptor is left to sync the log's directory. No write failed and the log is not
    /// fenced. The next sync covers the same data.
    #[error(
        "E0134 {path}: no file descriptor is left to sync it ({source}); the appended data is written but not durable \
         yet: raise the limit of open files (`LimitNOFILE`, `ulimit -n`); the next sync makes it durable"
    )]
    NotYet { path: PathBuf, source: io::Error },
}

impl SyncError {
    /// Whether this sync failed, or its file is gone. In both cases the state of the disk is
    /// unknown.
    #[must_use]
    pub const fn leaves_disk_unknown(&self) -> bool {
        matches!(self, Self::Failed { .. } | Self::Gone { .. })
    }

    /// A copy of the error for another thread that waited for the same sync. `None` if the sync
    /// itself failed.
    pub(crate) fn for_another(&self) -> Option<Self> {
        match self {
            Self::Fenced { path } => Some(Self::Fenced { path: path.clone() }),
            Self::NotYet { path, source } => {
                Some(Self::NotYet { path: path.clone(), source: source.kind().into() })
            }
            Self::Gone { path } => Some(Self::Gone { path: path.clone() }),
            Self::Broken(broken) => Some(Self::Broken(*broken)),
            Self::Failed { .. } => None,
        }
    }
}
