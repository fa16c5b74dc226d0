//! Retries a file operation that failed because the operating system had no file descriptor left.
//!
//! The limits for open segment files (`super::open_files`, `super::writer_files`) leave descriptors for
//! sockets and the raft log. But they do not know how many other files the process and the machine have open.
//!
//! So an open engine wraps its storage in this type. If no descriptor is left, it closes idle segment files
//! and retries. A lack of descriptors causes an error only if no idle file is left to close, or if four
//! retries have failed.

use std::io;
use std::path::Path;

use super::io_errors::is_out_of_handles;
use super::open_files::OpenFiles;
use super::writer_files::WriterFiles;
use super::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Storage};
use crate::locks::Arc;

/// How often idle files are closed for one operation. Other threads may take the freed descriptors.
const TRIES_MAX: usize = 4;

/// Retries after closing idle files. See the module documentation.
#[derive(Debug)]
pub(crate) struct HandleRetry {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) readers: Arc<OpenFiles>,
    pub(crate) writers: Arc<WriterFiles>,
}

/// Runs `attempt`. While the operating system has no file descriptor left, closes idle files of
/// `storage` and retries.
///
/// # Errors
/// The error of the last attempt.
pub fn with_handle<T>(storage: &dyn Storage, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut done = attempt();
    for _ in 0..TRIES_MAX {
        match &done {
            Err(error) if is_out_of_handles(error) && storage.close_idle() => done = attempt(),
            Ok(_) | Err(_) => break,
        }
    }
    done
}

impl Storage for HandleRetry {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        with_handle(self, || self.storage.open(path, mode))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        with_handle(self, || self.storage.list(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.storage.create_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.storage.remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.storage.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.storage.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        with_handle(self, || self.storage.sync_dir(dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.storage.free_bytes(dir)
    }

    fn preallocates(&self, dir: &Path) -> bool {
        self.storage.preallocates(dir)
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        self.storage.facts(path)
    }

    fn handles_max(&self) -> Option<usize> {
        self.storage.handles_max()
    }

    /// Closes files open for reading first: reopening them costs less than a sync.
    fn close_idle(&self) -> bool {
        self.readers.close_oldest() || self.writers.close_idle()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        with_handle(self, || self.storage.lock(path))
    }
}
