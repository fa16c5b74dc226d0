//! Errors that stop apply on this replica, such as a full disk.
//!
//! The other replicas apply the same entry without the error. If this replica skipped the entry, its state
//! would differ from theirs. So such an error is never an outcome: apply stops, and the entry is still to be
//! applied.

use std::panic::{AssertUnwindSafe, catch_unwind};

use tidelog_consensus::invariants::BrokenGroup;
use tidelog_engine::log::{AppendError, LogError, SyncError};
use tidelog_engine::replica::{CheckpointError, EntryId};
use tidelog_engine::seeded;
use tidelog_wire::batch::BatchError;
use tidelog_wire::codes::Coded;
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex};

use crate::command::EntryError;

/// Apply of a group has stopped on this replica. It never skips the entry. After a
/// [transient](ApplyError::is_transient) error, the caller passes the entry again. After any other error,
/// apply continues only when the replica is restarted, by the node itself or with the node.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ApplyError {
    /// The entry does not decode.
    #[error(transparent)]
    Entry(#[from] EntryError),
    /// This node has no replica of the group.
    #[error("E1260 raft group {group} has no replica on this node: report this as a bug")]
    UnknownGroup { group: GroupId },
    /// The entries are out of order. None of them was applied.
    #[error(
        "E1261 raft group {group}: apply received entry {found}, expected entry {expected}, and has stopped there: report \
         this as a bug; the node restarts the replica once"
    )]
    OutOfOrder { group: GroupId, expected: RaftIndex, found: RaftIndex },
    /// A batch could not be written.
    #[error(
        "E1262 raft group {group}, {log:#}: cannot write the batch of entry {index}: {source}; apply of the group has \
         stopped on this node and is retried automatically: if it fails again, check the disk for errors and free space"
    )]
    CannotWrite { group: GroupId, log: LogId, index: RaftIndex, source: AppendError },
    /// A log could not be opened, trimmed or closed.
    #[error(
        "E1263 raft group {group}, {log:#}: cannot {action}: {source}; apply of the group has stopped on this node and is \
         retried automatically: check the disk"
    )]
    CannotChange { group: GroupId, log: LogId, action: &'static str, source: LogError },
    /// A log could not be synced, so there is no new checkpoint.
    #[error(
        "E1270 raft group {group}, {log:#}: {source}; no new checkpoint was written, the older ones are still valid: check \
         the disk, then restart the node"
    )]
    CannotSync { group: GroupId, log: LogId, source: SyncError },
    /// The group has no checkpoint on this node.
    #[error(
        "E1264 raft group {group} has no checkpoint on this node, so its replica does not start: keep the data directory; \
         the cluster creates a new replica here and copies the data from the other replicas"
    )]
    NoCheckpoint { group: GroupId },
    /// The checksum of the checkpoint is valid, but this release cannot use its state.
    #[error(
        "E1265 raft group {group}: invalid state in the checkpoint at entry {}, term {}: {what}; the replica does not start: \
         run the release that wrote the checkpoint; if it is this one, keep the data directory and report a bug",
        applied.index, applied.term
    )]
    BadState { group: GroupId, applied: EntryId, what: MalformedField },
    /// A checkpoint or an entry needs an apply version that this release does not support.
    #[error(
        "E1266 raft group {group}: the group uses apply version {found}, this release supports {known}; the replica has \
         stopped: run a release that supports the version"
    )]
    UnknownApplyVersion { group: GroupId, found: u16, known: u16 },
    /// A checkpoint could not be loaded or written.
    #[error("E1267 raft group {group}: {source}; no applied entry is lost, the raft log has all of them")]
    Checkpoint { group: GroupId, source: CheckpointError },
    /// The batch of a committed entry is damaged, possibly only in this node's memory.
    #[error(
        "E1269 raft group {group}, {log:#}: the batch of entry {index} is damaged: {source}; apply of the group has stopped \
         on this node and reads the entry again automatically: if it stops there every time, compare with the other nodes"
    )]
    DamagedBatch { group: GroupId, log: LogId, index: RaftIndex, source: BatchError },
    /// A bug, or damaged memory. The entry was not applied, or no checkpoint was written.
    #[error(transparent)]
    Broken(#[from] BrokenGroup),
    /// Apply panicked. The state of the group in memory is dropped.
    #[error(
        "E1272 raft group {group}: apply panicked, see the log lines above; the replica is halted and no entry is lost: report \
         this as a bug; the node restarts the replica once, and after that the cluster replaces it if the group works \
         without it; if all replicas are halted, run a release that corrects the bug"
    )]
    Panicked { group: GroupId },
    /// Apply of the group stopped before.
    #[error(
        "E1268 raft group {group}: apply stopped before, after entry {at}: follow the earlier error of this group; apply is \
         retried automatically"
    )]
    Stopped { group: GroupId, at: RaftIndex },
}

impl ApplyError {
    /// Whether the caller may pass the same entry to the same machine again. True if the disk was
    /// full or the process had no free file descriptors. In both cases nothing was written, and the
    /// cause may go away.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::CannotWrite { source: AppendError::DiskFull { .. } | AppendError::OutOfHandles(_), .. }
                | Self::CannotChange { source: LogError::DiskFull { .. } | LogError::OutOfHandles(_), .. }
        )
    }

    /// Whether our code has a bug, or the memory is damaged. The same entries may lead to the same
    /// error again.
    #[must_use]
    pub const fn is_bug(&self) -> bool {
        match self {
            Self::Broken(_) | Self::Panicked { .. } | Self::OutOfOrder { .. } => true,
            Self::CannotWrite { source, .. } => matches!(source, AppendError::Broken(_)),
            Self::CannotChange { source, .. } => matches!(source, LogError::Broken(_)),
            Self::CannotSync { source, .. } => matches!(source, SyncError::Broken(_)),
            Self::Checkpoint { source, .. } => matches!(source, CheckpointError::Broken(_)),
            Self::Entry(_)
            | Self::UnknownGroup { .. }
            | Self::NoCheckpoint { .. }
            | Self::BadState { .. }
            | Self::UnknownApplyVersion { .. }
            | Self::DamagedBatch { .. }
            | Self::Stopped { .. } => false,
        }
    }

    /// Whether the content of the disk is unknown: a sync failed, or writing a checkpoint failed
    /// for another reason than a full disk or missing file descriptors. A retry could report
    /// success although the kernel had dropped the bytes.
    #[must_use]
    pub fn leaves_disk_unknown(&self) -> bool {
        match self {
            Self::CannotSync { source: SyncError::Fenced { .. }, .. } if seeded!(EndAfterRefusedWrite) => {
                true
            }
            Self::Checkpoint { source: CheckpointError::Io { .. }, .. }
                if seeded!(EndAfterRefusedCheckpoint) =>
            {
                true
            }
            Self::CannotSync { source, .. } => source.leaves_disk_unknown(),
            Self::Checkpoint { source: source @ CheckpointError::Io { .. }, .. } => !source.is_transient(),
            Self::Entry(_)
            | Self::UnknownGroup { .. }
            | Self::OutOfOrder { .. }
            | Self::CannotWrite { .. }
            | Self::CannotChange { .. }
            | Self::NoCheckpoint { .. }
            | Self::BadState { .. }
            | Self::UnknownApplyVersion { .. }
            | Self::Checkpoint { .. }
            | Self::Broken(_)
            | Self::Panicked { .. }
            | Self::DamagedBatch { .. }
            | Self::Stopped { .. } => false,
        }
    }
}

/// Runs `work` for one group. A panic becomes an error of the group. Otherwise a bug that one entry
/// causes would end the process at each restart.
///
/// After an error the caller uses the group's state only to drop it, and a restart of the replica
/// restores it from the disk. So it may be inconsistent.
pub(crate) fn contain<T>(
    group: GroupId,
    work: impl FnOnce() -> Result<T, ApplyError>,
) -> Result<T, ApplyError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(ApplyError::Panicked { group }))
}
