//! A storage that records all operations.
//!
//! It executes each operation on a simulated disk. If the operation succeeded and can affect a
//! crash, it adds the operation to a trace. The workload adds its guarantees to the same trace, so
//! the trace shows their order.
//!
//! The recorder can skip syncs silently. Tests use this to prove that the enumeration finds such
//! defects.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Position, Storage};

use crate::trace::{Handle, Operation, Trace};

/// Syncs that the recorder skips although it reports success.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SkippedSyncs {
    #[default]
    Nothing,
    FileSyncs,
    DirectorySyncs,
}

/// Records operations and guarantees. Clones write to the same trace.
#[derive(Clone, Debug)]
pub(crate) struct Recorder<P> {
    inner: Arc<RecorderState<P>>,
}

#[derive(Debug)]
struct RecorderState<P> {
    disk: SimDisk,
    skipped_syncs: SkippedSyncs,
    handles: AtomicU64,
    trace: Mutex<Trace<P>>,
}

impl<P: Clone + Debug + Send + Sync + 'static> Recorder<P> {
    /// Records operations on `disk`. `guarantee` applies from the start.
    pub(crate) fn new(disk: &SimDisk, guarantee: P, skipped_syncs: SkippedSyncs) -> Self {
        let trace = Trace { start: disk.fork(), operations: Vec::new(), guarantees: vec![(0, guarantee)] };
        let inner = RecorderState {
            disk: disk.clone(),
            skipped_syncs,
            handles: AtomicU64::new(0),
            trace: Mutex::new(trace),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn storage(&self) -> Arc<dyn Storage> {
        Arc::new(self.clone())
    }

    /// `guarantee` applies from now on.
    pub(crate) fn guarantee(&self, guarantee: P) {
        let mut trace = self.trace();
        let at = trace.operations.len();
        trace.guarantees.push((at, guarantee));
    }

    pub(crate) fn taken(&self) -> Trace<P> {
        self.trace().clone()
    }
}

impl<P> Recorder<P> {
    fn trace(&self) -> MutexGuard<'_, Trace<P>> {
        self.inner.trace.lock()
    }

    /// Executes an operation and adds it to the trace. No other operation can come between the two.
    fn take<T>(
        &self,
        operation: impl FnOnce() -> Operation,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut trace = self.trace();
        let done = work()?;
        trace.operations.push(operation());
        Ok(done)
    }
}

impl<P: Clone + Debug + Send + Sync + 'static> Storage for Recorder<P> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let handle = Handle(self.inner.handles.fetch_add(1, Ordering::Relaxed));
        let file = self.take(
            || Operation::Open { handle, path: path.to_path_buf(), mode },
            || self.inner.disk.open(path, mode),
        )?;
        Ok(Arc::new(RecordedFile { recorder: self.clone(), handle, file }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.disk.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.take(|| Operation::CreateDir(dir.to_path_buf()), || self.inner.disk.create_dir(dir))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.take(|| Operation::RemoveDir(dir.to_path_buf()), || self.inner.disk.remove_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let operation = || Operation::Rename { from: from.to_path_buf(), to: to.to_path_buf() };
        self.take(operation, || self.inner.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.take(|| Operation::Remove(path.to_path_buf()), || self.inner.disk.remove(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match self.inner.skipped_syncs {
            SkippedSyncs::DirectorySyncs => Ok(()),
            SkippedSyncs::Nothing | SkippedSyncs::FileSyncs => {
                self.take(|| Operation::SyncDir(dir.to_path_buf()), || self.inner.disk.sync_dir(dir))
            }
        }
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.inner.disk.free_bytes(dir)
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        self.inner.disk.facts(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        self.take(|| Operation::Lock(PathBuf::from(path)), || self.inner.disk.lock(path))
    }
}

/// An open file of a recorder.
#[derive(Debug)]
struct RecordedFile<P> {
    recorder: Recorder<P>,
    handle: Handle,
    file: Arc<dyn File>,
}

impl<P> Drop for RecordedFile<P> {
    fn drop(&mut self) {
        self.recorder.trace().operations.push(Operation::Close(self.handle));
    }
}

impl<P: Debug + Send + Sync + 'static> File for RecordedFile<P> {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_at(position, buf)
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        let bytes: Arc<[u8]> = Arc::from(parts.concat());
        let operation = || Operation::Write { handle: self.handle, position, bytes: Arc::clone(&bytes) };
        self.recorder.take(operation, || self.file.write_at(position, parts))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.recorder.take(|| Operation::Truncate { handle: self.handle, len }, || self.file.truncate(len))
    }

    fn drop_cached(&self, range: Range<u64>) {
        let mut trace = self.recorder.trace();
        self.file.drop_cached(range.clone());
        trace.operations.push(Operation::DropCached { handle: self.handle, range });
    }

    fn sync(&self) -> io::Result<()> {
        match self.recorder.inner.skipped_syncs {
            SkippedSyncs::FileSyncs => Ok(()),
            SkippedSyncs::Nothing | SkippedSyncs::DirectorySyncs => {
                self.recorder.take(|| Operation::Sync(self.handle), || self.file.sync())
            }
        }
    }
}
