//! The operations of the simulated disk that take a path, such as opening, renaming and removing a file.
//!
//! Not here: the operations on an open file (`super::handle`).

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

use super::SimDisk;
use super::fault::{Failure, Operation};
use super::handle::{SimFile, SimLock};
use crate::locks::Arc;
use crate::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Storage};

impl Storage for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state();
        let ino = match mode {
            OpenMode::Read | OpenMode::ReadWrite => {
                state.attempt(Operation::Open, path)?;
                let ino = state.names.find(path)?;
                state.names.contents(ino)?;
                if mode == OpenMode::ReadWrite && state.is_read_only {
                    return Err(Failure::ReadOnly.error());
                }
                ino
            }
            OpenMode::CreateNew => {
                state.attempt(Operation::Create, path)?;
                state.need_space_for_name(path)?;
                state.names.create(path)?
            }
        };

        let count = state.open.entry(ino).or_insert(0);
        *count = count.saturating_add(1);
        let session = state.session;
        drop(state);
        Ok(Arc::new(SimFile { disk: self.clone(), session, ino, path: path.to_path_buf(), mode }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut state = self.state();
        state.attempt(Operation::List, dir)?;
        state.names.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.attempt(Operation::CreateDir, dir)?;
        state.need_space_for_name(dir)?;
        state.names.create_dir(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.attempt(Operation::RemoveDir, dir)?;
        state.names.remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let detail = xxh3_64(to.to_string_lossy().as_bytes());
        if let Some(struck) = state.begin(Operation::Rename, from, detail)? {
            return Err(struck.failure.error());
        }

        state.need_space_for_name(to)?;
        let replaced = state.names.find(to).ok();
        let bytes = state.names.rename(from, to)?;
        state.free_when_closed(replaced, bytes);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.attempt(Operation::Remove, path)?;
        let removed = state.names.find(path).ok();
        let bytes = state.names.remove(path)?;
        state.free_when_closed(removed, bytes);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.attempt(Operation::SyncDir, dir)?;
        state.names.sync_dir(dir)?;
        let state = &mut *state;
        state.names.sweep(&state.open);
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let mut state = self.state();
        state.attempt(Operation::FreeBytes, dir)?;
        Ok(state.free_bytes.saturating_sub(state.preallocated.values().sum()))
    }

    fn preallocates(&self, _dir: &Path) -> bool {
        !self.state().preallocated.is_empty()
    }

    /// No fault affects this operation, because callers treat an error as a missing answer.
    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        let state = self.state();
        let facts = state.names.facts(path)?;
        let preallocated = state.preallocated.get(path).copied().unwrap_or(0);
        Ok(FileFacts { disk_bytes: facts.disk_bytes + preallocated, ..facts })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        let mut state = self.state();
        state.attempt(Operation::Lock, path)?;
        let ino = match state.names.find(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => state.names.create(path)?,
            found => found?,
        };
        state.names.contents(ino)?;

        let path: PathBuf = path.components().collect();
        if state.locks.contains_key(&path) {
            return Err(ErrorKind::ResourceBusy.into());
        }

        let number = state.next_lock;
        state.next_lock = number.saturating_add(1);
        state.locks.insert(path.clone(), number);
        drop(state);
        Ok(Box::new(SimLock { disk: self.clone(), path, number, ino }))
    }
}
