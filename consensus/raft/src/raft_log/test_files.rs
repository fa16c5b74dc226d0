//! The operating system's files for tests: with limited disk space, read errors, an action before
//! the next read, and copies of the state after a kill.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use raft_engine::env::{DefaultFileSystem, FileSystem, Permission, WriteExt};
use tempfile::TempDir;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage, read_whole};

use super::{AbortOnSyncFailure, EngineLog, EngineLogOptions, RaftLogError};

type FileWriter = <DefaultFileSystem as FileSystem>::Writer;

/// An action that runs once, before the next read.
type ReadHook = Arc<Mutex<Option<Box<dyn FnOnce() + Send>>>>;

/// Files of one disk, shared by all clones.
#[derive(Clone)]
pub(super) struct TestFiles {
    free: Arc<AtomicUsize>,
    /// Reads fail from this byte on, in all files.
    refused_from: u64,
    between: ReadHook,
}

impl TestFiles {
    pub(super) fn with_free_bytes(bytes: usize) -> Self {
        Self { free: Arc::new(AtomicUsize::new(bytes)), refused_from: u64::MAX, between: Arc::default() }
    }

    /// Files in which reads fail from byte `refused_from` on.
    pub(super) fn refusing(refused_from: u64) -> Self {
        Self { refused_from, ..Self::with_free_bytes(1 << 30) }
    }

    pub(super) fn set_free_bytes(&self, bytes: usize) {
        self.free.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn before_the_next_read(&self, then: impl FnOnce() + Send + 'static) {
        *self.between.lock().unwrap() = Some(Box::new(then));
    }

    pub(super) fn open(
        &self,
        dir: &Path,
        options: EngineLogOptions,
    ) -> Result<EngineLog<Self>, RaftLogError> {
        let storage = Arc::new(OsStorage);
        let policy = Arc::new(AbortOnSyncFailure);
        EngineLog::open_over(self.clone(), storage, &dir.join("raft"), options, policy)
    }
}

/// Copies the current files. No file is closed properly, like after a kill.
pub(super) fn killed(dir: &Path) -> TempDir {
    let from = dir.join("raft");
    let copy = tempfile::tempdir().unwrap();
    let to = copy.path().join("raft");
    OsStorage.create_dir(&to).unwrap();
    for entry in OsStorage.list(&from).unwrap() {
        let bytes = read_whole(&OsStorage, &from.join(&entry.name), 1 << 30).unwrap();
        let file = OsStorage.open(&to.join(&entry.name), OpenMode::CreateNew).unwrap();
        file.write_at(Position(0), &[&bytes]).unwrap();
    }
    copy
}

pub(super) struct Reader {
    inner: FileWriter,
    at: u64,
    refused_from: u64,
    between: ReadHook,
}

impl Read for Reader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let then = self.between.lock().unwrap().take();
        if let Some(then) = then {
            then();
        }
        if self.at + u64::try_from(buf.len()).unwrap() > self.refused_from {
            return Err(io::Error::from_raw_os_error(5));
        }

        let read = self.inner.read(buf)?;
        self.at += u64::try_from(read).unwrap();
        Ok(read)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.at = self.inner.seek(to)?;
        Ok(self.at)
    }
}

pub(super) struct Writer {
    inner: FileWriter,
    free: Arc<AtomicUsize>,
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let take = |free: usize| free.checked_sub(bytes.len());
        if self.free.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            self.inner.write_all(&bytes[..bytes.len() / 2])?;
            // raft-engine recognizes its own error by this text.
            return Err(io::Error::new(ErrorKind::StorageFull, "nospace"));
        }
        self.inner.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Writer {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

impl WriteExt for Writer {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.inner.truncate(offset)
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        if self.free.load(Ordering::Relaxed) < size {
            return Err(ErrorKind::StorageFull.into());
        }
        self.inner.allocate(offset, size)
    }
}

impl FileSystem for TestFiles {
    type Handle = <DefaultFileSystem as FileSystem>::Handle;
    type Reader = Reader;
    type Writer = Writer;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<Self::Handle> {
        DefaultFileSystem.create(path)
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<Self::Handle> {
        DefaultFileSystem.open(path, permission)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        DefaultFileSystem.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        DefaultFileSystem.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<Self::Handle>) -> io::Result<Reader> {
        let inner = DefaultFileSystem.new_reader(handle)?;
        let between = Arc::clone(&self.between);
        Ok(Reader { inner, at: 0, refused_from: self.refused_from, between })
    }

    fn new_writer(&self, handle: Arc<Self::Handle>) -> io::Result<Writer> {
        Ok(Writer { inner: DefaultFileSystem.new_writer(handle)?, free: Arc::clone(&self.free) })
    }
}
