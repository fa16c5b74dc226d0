//! Errors of exporting, fetching and installing a snapshot.

use std::io;
use std::path::PathBuf;

use tidelog_engine::storage::is_full;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};

use super::manifest::ManifestFault;
use crate::raft_log::RaftLogError;

/// A snapshot cannot be exported, fetched or installed. The current state of the replica is
/// unchanged, unless the variant says otherwise.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum SnapshotError {
    /// The received bytes are not a usable manifest.
    #[error(
        "E1230 raft group {group}: the snapshot manifest {digest:016x} is unusable: {fault}; it is requested again \
         automatically"
    )]
    Manifest { group: GroupId, digest: u64, fault: ManifestFault },
    /// A fetched file does not match the manifest.
    #[error(
        "E1231 {log:#}: segment {base} does not match the snapshot manifest: {found}; it is fetched from another node \
         automatically: if this repeats, check the disks of the other nodes"
    )]
    Unverified { log: LogId, base: Offset, found: String },
    /// A file operation failed.
    #[error("E1232 {path}: cannot {action}: {source}; it is retried automatically: check the disk")]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// A sync failed. The node must stop, because the kernel may have marked the bytes as clean. A
    /// second sync would report success without writing them.
    #[error(
        "E1239 {path}: cannot sync: {source}; the content on disk is unknown: check the disk, then start the node \
         again"
    )]
    SyncFailed { path: PathBuf, source: io::Error },
    /// The disk has too little free space for the missing files.
    #[error(
        "E1233 raft group {group}: the snapshot needs {needed} bytes of free disk space, {free} are available: free disk \
         space; it is retried automatically"
    )]
    DiskFull { group: GroupId, needed: u64, free: u64 },
    /// No node sent anything in several rounds.
    #[error(
        "E1234 raft group {group}: cannot fetch the snapshot: {attempts} rounds over all nodes without progress, last error: \
         {last}; the fetched bytes are kept, and the fetch continues when the leader requests it again"
    )]
    GaveUp { group: GroupId, attempts: u32, last: String },
    /// A file of this node does not match its own checkpoint.
    #[error("E1235 {log:#}: cannot export segment {base} for a snapshot: {found}; check this node's disk")]
    NotExportable { log: LogId, base: Offset, found: String },
    /// Staging lacks a file of a started installation.
    #[error(
        "E1237 raft group {group}: the installation of snapshot {digest:016x} has started, but {missing} is neither in staging \
         nor in place; this replica is halted: keep the data directory; the cluster creates a new replica here and copies \
         the data from the others"
    )]
    StagingLost { group: GroupId, digest: u64, missing: String },
    /// This node has no such snapshot to export now.
    #[error(
        "E1243 raft group {group}: this node cannot export the snapshot: {reason}; it is requested again automatically"
    )]
    Unavailable { group: GroupId, reason: &'static str },
    /// Another node sent a manifest that was not requested.
    #[error(
        "E1244 raft group {group}: node {node} sent a manifest for another group or an older checkpoint; it is requested from \
         another node automatically"
    )]
    WrongManifest { group: GroupId, node: NodeId },
    /// The raft log could not be cleared.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// The raft log does not tell whether an installation has started. Nothing was changed.
    #[error(transparent)]
    Unread(RaftLogError),
    /// The checkpoint could not be written, or a file could not be moved into its log.
    #[error(
        "E1238 raft group {group}: cannot install the snapshot: {message}; it is retried automatically: check the disk"
    )]
    Adopt { group: GroupId, message: String },
}

impl SnapshotError {
    /// Whether a write has found the disk full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_full(source))
    }

    /// Whether the content of the disk is unknown, so that the node must stop.
    #[must_use]
    pub const fn leaves_disk_unknown(&self) -> bool {
        matches!(self, Self::SyncFailed { .. } | Self::RaftLog(RaftLogError::Io { .. }))
    }
}

/// Converts an I/O error of a sync to [`SnapshotError::SyncFailed`] with the path.
pub(super) fn unsynced(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.into();
    move |source| SnapshotError::SyncFailed { path, source }
}

/// Converts an I/O error to [`SnapshotError::Io`] with the path and the operation.
pub(super) fn io(path: impl Into<PathBuf>, action: &'static str) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.into();
    move |source| SnapshotError::Io { path, action, source }
}
