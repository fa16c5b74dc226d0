//! Errors of opening a data directory.

use std::io;
use std::path::PathBuf;

use tidelog_wire::codes::Coded;

use super::identity::IdentityError;
use super::lock::LockError;
use super::raft_volume::VolumeError;
use crate::checkpoint::CheckpointError;

/// Why a data directory could not be opened or formatted.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum OpenError {
    /// The directory is open already, or it cannot be locked.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The identity is missing, damaged, or that of another node.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The raft log is not where it must be.
    #[error(transparent)]
    RaftVolume(#[from] VolumeError),
    /// The checkpoints cannot be listed.
    #[error(transparent)]
    Checkpoints(#[from] CheckpointError),
    /// The directory has no identity and is not empty.
    #[error(
        "E0222 {dir}: has no identity and is not empty (it contains `{name}`), so it was not formatted; \
         nothing was changed: name an empty directory; if this one held data, part of it is missing: \
         restore `identity` from a copy"
    )]
    NotEmpty { dir: PathBuf, name: String },
    /// The directory belongs to a node, whose raft log is the durable copy. An embedded log would
    /// replace its checkpoints.
    #[error(
        "E0226 {dir}: is the data directory of a node (it contains `{name}`), so it was not opened for \
         embedded logs; nothing was changed: name another directory; read the channels of the node with a \
         client"
    )]
    OfNode { dir: PathBuf, name: &'static str },
    /// An operation on a file or directory failed.
    #[error(
        "E0223 {path}: cannot {action}: {source}: check the path, its owner and the disk, then start again"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
}
