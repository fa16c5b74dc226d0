//! Errors of the offline tools.
//!
//! Damage that a tool finds is not an error. The tool returns it as a result.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_wire::codes::Coded;

/// The tool has no result. Nothing was changed.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum OfflineError {
    /// There are no tidelog files at the path.
    #[error(
        "E0240 {path}: no segments found: give a data directory, its `logs`, the directory of one log, or a `.seg` file"
    )]
    NothingHere { path: PathBuf },
    /// A file operation failed.
    #[error(
        "E0241 {path}: cannot {action}: {source}: check the path, its owner and the disk, then repeat the command"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
}

pub(crate) fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> OfflineError {
    let path = path.to_path_buf();
    move |source| OfflineError::Io { path, action, source }
}
