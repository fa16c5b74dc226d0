//! Verified pieces in a local directory, up to a limit of bytes.
//!
//! The cache is empty after a start, and its files are never synced. So a crash cannot leave a damaged
//! piece in use. If the disk fails or is full, pieces are not cached, and reads still work.
//!
//! Not here: fetching pieces (`super::fetching`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use lru::LruCache;
use tidelog_engine::storage::{EntryKind, File, OpenMode, Position, Storage, is_gone};
use tidelog_wire::lengths::wide;

use crate::error::ArchiveError;
use crate::locked;
use crate::names::ArchivedSegment;

/// Suffix of the files in the cache.
const SUFFIX: &str = ".piece";

/// Each cache of a process numbers its files in a range of its own, with this many bits.
const FILE_NUMBER_BITS: u32 = 40;

/// A piece of an archived segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct PieceId {
    pub(super) segment: ArchivedSegment,
    pub(super) number: u32,
}

/// The cached pieces of all logs.
#[derive(Debug)]
pub(super) struct Cache {
    storage: Arc<dyn Storage>,
    dir: PathBuf,
    bytes_max: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    files: LruCache<PieceId, CachedFile>,
    /// Bytes of all files, including those that are being written.
    bytes: u64,
    /// Number of the newest file.
    newest: u64,
}

#[derive(Clone, Debug)]
struct CachedFile {
    path: PathBuf,
    len: u64,
}

impl Cache {
    /// Opens the cache in `dir`, and removes what an earlier run left there.
    pub(super) fn open(
        storage: Arc<dyn Storage>,
        dir: PathBuf,
        bytes_max: u64,
        predecessors: u32,
    ) -> Result<Self, ArchiveError> {
        let failed = |action| {
            let path = dir.clone();
            move |source| ArchiveError::Disk { path, action, source: Arc::new(source) }
        };
        storage.create_dir(&dir).map_err(failed("create"))?;
        for entry in storage.list(&dir).map_err(failed("list"))? {
            if entry.kind == EntryKind::File && entry.name.ends_with(SUFFIX) {
                storage.remove(&dir.join(entry.name)).map_err(failed("empty"))?;
            }
        }
        let state = State {
            files: LruCache::unbounded(),
            bytes: 0,
            newest: u64::from(predecessors) << FILE_NUMBER_BITS,
        };
        Ok(Self { storage, dir, bytes_max, state: Mutex::new(state) })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Opens a cached piece.
    pub(super) fn get(&self, id: &PieceId) -> Option<Arc<dyn File>> {
        let path = locked(&self.state).files.get(id)?.path.clone();
        match self.storage.open(&path, OpenMode::Read) {
            Ok(file) => Some(file),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "a cached piece cannot be opened");
                self.remove(id);
                None
            }
        }
    }

    /// Whether a piece is in the cache.
    pub(super) fn has(&self, id: &PieceId) -> bool {
        locked(&self.state).files.get(id).is_some()
    }

    /// Caches a piece, unless the limit or the disk prevents it.
    pub(super) fn put(&self, id: PieceId, bytes: &Bytes) {
        let len = wide(bytes.len());
        if self.has(&id) {
            return;
        }
        let Some(path) = self.reserve(len) else { return };
        let written = self.write(&path, bytes);
        if let Err(error) = &written {
            tracing::warn!(path = %path.display(), %error, "an archived piece is not cached");
        }
        let file = CachedFile { path, len };
        {
            let mut state = locked(&self.state);
            // Another thread may have cached the same piece meanwhile.
            if written.is_ok() && state.files.get(&id).is_none() {
                state.files.put(id, file);
                return;
            }
        }
        self.unlink(&file);
    }

    /// Frees space for a new file, and returns its path. Removes the pieces that were not used for the
    /// longest time. `None`: the limit is too low, or other new files need all the space.
    fn reserve(&self, len: u64) -> Option<PathBuf> {
        loop {
            let oldest = {
                let mut state = locked(&self.state);
                let bytes = state.bytes.saturating_add(len);
                if bytes <= self.bytes_max {
                    state.bytes = bytes;
                    state.newest += 1;
                    return Some(self.dir.join(format!("{}{SUFFIX}", state.newest)));
                }
                state.files.pop_lru()
            };
            let (_, file) = oldest?;
            self.unlink(&file);
        }
    }

    /// Removes a piece, for example because it is damaged.
    pub(super) fn remove(&self, id: &PieceId) {
        let removed = locked(&self.state).files.pop(id);
        if let Some(file) = removed {
            self.unlink(&file);
        }
    }

    fn write(&self, path: &Path, bytes: &Bytes) -> io::Result<()> {
        self.storage.open(path, OpenMode::CreateNew)?.write_at(Position::ZERO, &[bytes])
    }

    /// Removes a file that the state does not list any more. Until it is gone, it counts.
    fn unlink(&self, file: &CachedFile) {
        match self.storage.remove(&file.path) {
            Err(error) if !is_gone(&error) => {
                tracing::warn!(path = %file.path.display(), %error, "a file stays in the cache of archived records");
            }
            Ok(()) | Err(_) => {
                let mut state = locked(&self.state);
                state.bytes = state.bytes.saturating_sub(file.len);
            }
        }
    }
}
