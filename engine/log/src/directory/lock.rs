//! The lock of a data directory: `DATA/lock`.
//!
//! Two processes that write to one data directory would destroy its logs. So only the process that holds this
//! lock may use the directory.
//!
//! A server takes the lock before it reads anything and holds it until it exits. Tools that write take it
//! too. The operating system releases it when the process ends for any reason, so there is never a stale lock
//! to remove.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use tidelog_wire::codes::Coded;

use crate::storage::{DirectoryLock, OpenMode, Storage};

/// The name of the lock file.
const NAME: &str = "lock";

/// The lock was not taken. Nothing was changed.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum LockError {
    /// The directory is open already.
    #[error("E0207 {path}: the data directory is in use by {by}")]
    Held { path: PathBuf, by: Holder },
    /// The file cannot be opened or locked.
    #[error(
        "E0208 {path}: cannot lock the data directory: {source}: check that it exists and belongs to this user"
    )]
    Io { path: PathBuf, source: io::Error },
}

/// The process that has a data directory open. Displayed with the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The calling process.
    ThisProcess,
    /// Another process.
    AnotherProcess,
}

impl fmt::Display for Holder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::ThisProcess => {
                "this process already: use the log or engine that is open, from any thread, or drop it first"
            }
            Self::AnotherProcess => {
                "another process: stop that process first (`fuser` with this path shows it), or use another directory"
            }
        })
    }
}

/// Locks the data directory for this process. Dropping the guard releases the lock.
///
/// # Errors
/// [`LockError::Held`] if the directory is already open, [`LockError::Io`] if the lock file cannot be
/// opened or locked.
pub fn take(storage: &dyn Storage, data_dir: &Path) -> Result<Box<dyn DirectoryLock>, LockError> {
    let path = data_dir.join(NAME);
    storage.lock(&path).map_err(|source| {
        if source.kind() == ErrorKind::WouldBlock {
            LockError::Held { path, by: Holder::AnotherProcess }
        } else if source.kind() == ErrorKind::ResourceBusy {
            LockError::Held { path, by: Holder::ThisProcess }
        } else {
            LockError::Io { path, source }
        }
    })
}

/// Checks that the file system of a locked directory still takes writes. Writes nothing, and keeps the lock.
///
/// # Errors
/// The file system is read-only or has shut down, as it does after an I/O error. The lock file is open already, so opening
/// it again needs no disk, and `EIO` can mean nothing else. Other errors prove nothing, and are ignored.
pub fn check_writable(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    match storage.open(&dir.join(NAME), OpenMode::ReadWrite) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::ROFS | Errno::IO)) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}
