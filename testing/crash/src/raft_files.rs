//! Runs raft-engine on any [`Storage`], so that its files can be recorded and crashed.
//!
//! raft-engine opens, writes, renames and removes files through its `FileSystem` trait, which this
//! module implements on a storage. But it uses the operating system directly to list its directory
//! and to lock it. So each start creates a scratch directory with an empty file for each name in
//! the storage, and this module translates the paths. raft-engine also syncs the scratch directory,
//! which has no effect and needs none: `tidelog_consensus::raft_log` syncs the real directory after
//! each change of names.
//!
//! A length that `fallocate` sets is recorded as a change of the file's length.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use tempfile::TempDir;
use tidelog_consensus::raft_log::{EngineLog, EngineLogOptions, RaftLogError, SyncPolicy};
use tidelog_engine::storage::{
    DirEntry, DirectoryLock, EntryKind, File, FileFacts, OpenMode, Position, Storage,
};

use crate::scenario::{Breach, Result};

/// A raft log on a storage, with its scratch directory.
#[derive(Debug)]
pub(crate) struct RecordedLog {
    pub(crate) log: Arc<EngineLog<StoredFiles>>,
    /// While this is set, no file can grow.
    pub(crate) full: Arc<AtomicBool>,
    // Must be removed after the log is closed, so it is the last field.
    _scratch: TempDir,
}

/// Returns sync errors to the caller. A server would stop the process instead.
#[derive(Debug)]
struct ReturnErrorsPolicy;

impl SyncPolicy for ReturnErrorsPolicy {
    fn run(&self, _path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        sync()
    }
}

/// Opens the raft log in `dir` of `storage`.
///
/// # Errors
/// [`Breach`] if the raft log does not open, or the scratch directory cannot be created.
pub(crate) fn open(storage: &Arc<dyn Storage>, dir: &Path, options: EngineLogOptions) -> Result<RecordedLog> {
    let scratch = scratch(storage.as_ref(), dir).map_err(Breach::by("make a scratch directory"))?;
    let mapped = MappedStorage {
        storage: Arc::clone(storage),
        scratch: scratch.path().join(NAMES),
        dir: dir.to_path_buf(),
    };
    let full = Arc::new(AtomicBool::new(false));
    let files = StoredFiles { files: Arc::new(mapped.clone()), full: Arc::clone(&full) };
    let opened: Result<_, RaftLogError> = EngineLog::open_over(
        files,
        Arc::new(mapped),
        &scratch.path().join(NAMES),
        options,
        Arc::new(ReturnErrorsPolicy),
    );
    Ok(RecordedLog {
        log: Arc::new(opened.map_err(Breach::by("open the raft log"))?),
        full,
        _scratch: scratch,
    })
}

/// The directory inside the scratch directory that raft-engine gets.
const NAMES: &str = "raft";
/// Use a file system in memory if there is one.
const SHARED_MEMORY: &str = "/dev/shm";

#[expect(clippy::disallowed_methods, reason = "raft-engine lists a directory of the operating system")]
fn scratch(storage: &dyn Storage, dir: &Path) -> io::Result<TempDir> {
    let scratch = match tempfile::tempdir_in(SHARED_MEMORY) {
        Err(error) if error.kind() == ErrorKind::NotFound => tempfile::tempdir()?,
        made => made?,
    };
    let names = scratch.path().join(NAMES);
    std::fs::create_dir(&names)?;

    let entries = match storage.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    for entry in entries.into_iter().filter(|entry| entry.kind == EntryKind::File) {
        std::fs::File::create(names.join(entry.name))?;
    }
    Ok(scratch)
}

/// A storage that also accepts paths in the scratch directory.
#[derive(Clone, Debug)]
struct MappedStorage {
    storage: Arc<dyn Storage>,
    scratch: PathBuf,
    dir: PathBuf,
}

impl MappedStorage {
    fn to(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(&self.scratch) {
            Ok(below) => self.dir.join(below),
            // Map the parent of the scratch directory to the parent of `dir`.
            Err(_) => tidelog_engine::storage::parent(&self.dir).to_path_buf(),
        }
    }
}

impl Storage for MappedStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.storage.open(&self.to(path), mode)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.storage.list(&self.to(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.storage.create_dir(&self.to(dir))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.storage.remove_dir(&self.to(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.storage.rename(&self.to(from), &self.to(to))
    }

    /// Also removes the file from the scratch directory. Otherwise raft-engine would list it and
    /// try to open it.
    #[expect(clippy::disallowed_methods, reason = "raft-engine lists a directory of the operating system")]
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.storage.remove(&self.to(path))?;
        match std::fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.storage.sync_dir(&self.to(dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.storage.free_bytes(&self.to(dir))
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        self.storage.facts(&self.to(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        self.storage.lock(&self.to(path))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct StoredFiles {
    files: Arc<MappedStorage>,
    full: Arc<AtomicBool>,
}

/// An open file of raft-engine.
#[derive(Clone, Debug)]
pub(crate) struct StoredFile {
    file: Arc<dyn File>,
}

impl FileSystem for StoredFiles {
    type Handle = StoredFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<StoredFile> {
        // raft-engine expects a new file, or the existing file with its content.
        let file = match self.files.open(path.as_ref(), OpenMode::CreateNew) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.files.open(path.as_ref(), OpenMode::ReadWrite)?
            }
            made => made?,
        };
        Ok(StoredFile { file })
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<StoredFile> {
        let mode = match permission {
            Permission::ReadOnly => OpenMode::Read,
            Permission::ReadWrite => OpenMode::ReadWrite,
        };
        Ok(StoredFile { file: self.files.open(path.as_ref(), mode)? })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.files.remove(path.as_ref())
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.files.rename(from.as_ref(), to.as_ref())
    }

    fn new_reader(&self, handle: Arc<StoredFile>) -> io::Result<Cursor> {
        Ok(Cursor { file: Arc::clone(&handle.file), at: 0, full: Arc::clone(&self.full) })
    }

    fn new_writer(&self, handle: Arc<StoredFile>) -> io::Result<Cursor> {
        self.new_reader(handle)
    }
}

fn wide(number: usize) -> io::Result<u64> {
    u64::try_from(number).map_err(|_| ErrorKind::InvalidInput.into())
}

impl Handle for StoredFile {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        self.file.truncate(wide(offset)?)
    }

    fn file_size(&self) -> io::Result<usize> {
        usize::try_from(self.file.len()?).map_err(|_| ErrorKind::FileTooLarge.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }
}

/// A position in an open file.
#[derive(Clone, Debug)]
pub(crate) struct Cursor {
    file: Arc<dyn File>,
    at: u64,
    full: Arc<AtomicBool>,
}

impl Cursor {
    fn has_space(&self, end: u64) -> io::Result<bool> {
        Ok(!self.full.load(Ordering::Relaxed) || end <= self.file.len()?)
    }
}

impl Read for Cursor {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.file.len()?.saturating_sub(self.at)).unwrap_or(usize::MAX);
        let len = left.min(buf.len());
        let Some(part) = buf.get_mut(..len) else { return Ok(0) };
        self.file.read_at(Position(self.at), part)?;
        self.at = self.at.saturating_add(wide(len)?);
        Ok(len)
    }
}

impl Write for Cursor {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let end = self.at.saturating_add(wide(buf.len())?);
        if !self.has_space(end)? {
            let half = buf.get(..buf.len() / 2).unwrap_or_default();
            self.file.write_at(Position(self.at), &[half])?;
            // raft-engine recognises a full disk by this word.
            return Err(io::Error::new(ErrorKind::StorageFull, "nospace"));
        }

        self.file.write_at(Position(self.at), &[buf])?;
        self.at = end;
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let at = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::Current(by) => self.at.checked_add_signed(by),
            SeekFrom::End(by) => self.file.len()?.checked_add_signed(by),
        };
        self.at = at.ok_or(ErrorKind::InvalidInput)?;
        Ok(self.at)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.file.truncate(wide(offset)?)?;
        self.at = wide(offset)?;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        let end = wide(offset)?.saturating_add(wide(size)?);
        if !self.has_space(end)? {
            return Err(ErrorKind::StorageFull.into());
        }
        if end > self.file.len()? { self.file.truncate(end) } else { Ok(()) }
    }
}
