//! Errors of embedded logs.

use tidelog_wire::codes::Coded;

use crate::checkpoint::CheckpointError;
use crate::log::{AppendError, LogError, SyncError};

/// Why an operation on an embedded log failed.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
pub enum EmbeddedError {
    /// The batch was not written.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The written batches may not be durable. The log is fenced, unless the error says that a
    /// later sync can succeed.
    #[error(transparent)]
    Sync(#[from] SyncError),
    /// The log could not be opened or changed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The new log start could not be recorded; nothing was removed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}
