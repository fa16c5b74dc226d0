//! A file operation on a broken disk may never return. This wrapper of the storage tells the watchdog when
//! each file operation of a watched task begins and ends.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Position, Storage};

use super::failures::note_attempt;
use super::{TaskState, Watchdog, WatchedTask};

impl Watchdog {
    /// Returns `inner`, whose operations are signs of progress of their callers.
    pub(crate) fn storage(inner: Arc<dyn Storage>) -> Arc<dyn Storage> {
        Arc::new(WatchedStorage(inner))
    }
}

pub(super) fn during<T>(action: &'static str, operation: impl FnOnce() -> T) -> T {
    let Some(caller) = WatchedTask::current() else { return operation() };
    caller.sign(TaskState::InFile(action));
    let result = operation();
    caller.sign(TaskState::Runs);
    result
}

#[derive(Debug)]
struct WatchedStorage(Arc<dyn Storage>);

#[warn(clippy::missing_trait_methods, reason = "a default would hide the method of the inner storage")]
impl Storage for WatchedStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(WatchedFile(during("open a file", || self.0.open(path, mode))?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        during("list a directory", || self.0.list(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        during("create a directory", || self.0.create_dir(dir))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        during("remove a directory", || self.0.remove_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        during("rename a file", || self.0.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = during("remove a file", || self.0.remove(path));
        // The engine repeats a failed removal, and tells no caller.
        let error = removed.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound);
        note_attempt("deleting files", path.display(), error);
        removed
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        during("sync a directory", || self.0.sync_dir(dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        during("tell its free space", || self.0.free_bytes(dir))
    }

    fn preallocates(&self, dir: &Path) -> bool {
        during("tell its type", || self.0.preallocates(dir))
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        during("describe a file", || self.0.facts(path))
    }

    fn handles_max(&self) -> Option<usize> {
        self.0.handles_max()
    }

    fn close_idle(&self) -> bool {
        self.0.close_idle()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        during("lock a file", || self.0.lock(path))
    }
}

#[derive(Debug)]
struct WatchedFile(Arc<dyn File>);

#[warn(clippy::missing_trait_methods, reason = "a default would hide the method of the inner file")]
impl File for WatchedFile {
    fn ready(&self) -> io::Result<()> {
        self.0.ready()
    }

    fn len(&self) -> io::Result<u64> {
        during("describe a file", || self.0.len())
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        during("read a file", || self.0.read_at(position, buf))
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        during("read a file", || self.0.read(position, len))
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        during("write a file", || self.0.write_at(position, parts))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        during("truncate a file", || self.0.truncate(len))
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        during("punch a hole", || self.0.punch_hole(range))
    }

    fn sync(&self) -> io::Result<()> {
        during("sync a file", || self.0.sync())
    }

    fn refused(&self, range: Range<u64>) -> Option<String> {
        self.0.refused(range)
    }

    fn drop_cached(&self, range: Range<u64>) {
        self.0.drop_cached(range);
    }

    fn prefill(&self, position: Position, bytes: u64) -> io::Result<()> {
        during("write a file", || self.0.prefill(position, bytes))
    }
}
