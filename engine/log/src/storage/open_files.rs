//! A cache of the segment files that are open for reading.
//!
//! Opening a file for each read is slow, but a node has more segments than file descriptors. So the cache has
//! a budget, and closes the least recently used file first.
//!
//! Writers have their own handles (`super::writer_files`), so that the kernel reports a failed write-back to
//! the handle that wrote. The index of a sealed segment is cached together with its file.
//!
//! The key of the cache contains the session of the log, which lasts until the log is removed or opened again
//! (`crate::log::sessions`). A file opened by a late reader of an earlier session is therefore never given to
//! readers of the next session, for which the same name may be another file.

use std::io;
use std::num::NonZeroUsize;

use lru::LruCache;
use tidelog_wire::ids::{LogId, Offset};

use super::File;
use super::salvage::Salvage;
use crate::locks::{Arc, Mutex, OnceLock, locked};
use crate::segment::footer::IndexEntry;

/// Log and base offset of a segment.
pub(crate) type SegmentKey = (LogId, Offset);

/// A segment within one session of its log.
type Key = (LogId, Offset, u64);

/// A segment file that is open for reading.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    /// Substitutes unreadable blocks, so that the data around them can still be found.
    pub(crate) file: Arc<Salvage>,
    /// The index, loaded on first use. Only for sealed segments, which never change.
    pub(crate) index: OnceLock<Vec<IndexEntry>>,
}

#[derive(Debug)]
struct State {
    files: LruCache<Key, Arc<OpenSegment>>,
    /// Number of calls that closed files because their content or name changes.
    changes: u64,
}

impl Drop for State {
    /// `lru` would close the files in the order of their hashes, which differs between runs.
    fn drop(&mut self) {
        self.files.clear();
    }
}

/// The open files of an engine.
#[derive(Debug)]
pub(crate) struct OpenFiles(Mutex<State>);

impl OpenFiles {
    pub(crate) fn new(budget: usize) -> Self {
        let files = LruCache::sparse(NonZeroUsize::new(budget).unwrap_or(NonZeroUsize::MIN));
        Self(Mutex::new(State { files, changes: 0 }))
    }

    /// Returns the file of a segment. Calls `open` if this session of the log has not opened it yet.
    pub(crate) fn open(
        &self,
        (log, base): SegmentKey,
        session: u64,
        open: impl FnOnce() -> io::Result<Arc<dyn File>>,
    ) -> io::Result<Arc<OpenSegment>> {
        if let Some(open) = self.get((log, base), session) {
            return Ok(open);
        }

        let changes = locked(&self.0).changes;
        let file = Arc::new(Salvage::new(open()?));
        let open = Arc::new(OpenSegment { file, index: OnceLock::new() });
        let mut state = locked(&self.0);

        // Another file may have this name now.
        if state.changes != changes {
            return Ok(open);
        }

        let closed = state.files.push((log, base, session), Arc::clone(&open));
        // Outside the lock, as in `close_where`.
        drop(state);
        drop(closed);
        Ok(open)
    }

    /// The file, if this session of the log has it open.
    pub(crate) fn get(&self, (log, base): SegmentKey, session: u64) -> Option<Arc<OpenSegment>> {
        locked(&self.0).files.get(&(log, base, session)).cloned()
    }

    /// Closes one file. Called before its content or name changes.
    pub(crate) fn close(&self, segment: SegmentKey) {
        self.close_where(|(log, base, _)| (*log, *base) == segment);
    }

    /// Closes all files of a log.
    pub(crate) fn close_log(&self, log: LogId) {
        self.close_where(|(other, _, _)| *other == log);
    }

    fn close_where(&self, is_closed: impl Fn(&Key) -> bool) {
        let mut state = locked(&self.0);
        state.changes = state.changes.wrapping_add(1);
        let keys: Vec<Key> = state.files.iter().map(|(key, _)| *key).filter(is_closed).collect();
        let closed: Vec<_> = keys.iter().filter_map(|key| state.files.pop(key)).collect();
        // Outside the lock: closing a large unlinked file frees its blocks, which takes time.
        drop(state);
        drop(closed);
    }

    /// Closes the least recently used quarter of the files. Returns whether any was closed.
    pub(crate) fn close_oldest(&self) -> bool {
        let mut state = locked(&self.0);
        let count = state.files.len().div_ceil(4);
        let closed: Vec<_> = (0..count).filter_map(|_| state.files.pop_lru()).collect();
        drop(state);
        !closed.is_empty()
    }

    /// Number of open files.
    pub(crate) fn len(&self) -> usize {
        locked(&self.0).files.len()
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
    use crate::storage::OpenMode;
    use crate::storage::sim_disk::SimDisk;

    #[test]
    fn the_least_recently_used_file_is_closed_first() {
        let disk = SimDisk::new(1).storage();
        let key = |base| (LogId { generation: Generation(1), partition: Partition(0) }, Offset(base));
        let path = |base: u64| PathBuf::from(format!("/{base}"));
        for base in 0..3 {
            disk.open(&path(base), OpenMode::CreateNew).unwrap();
        }

        let files = OpenFiles::new(2);
        let open = |base| files.open(key(base), 1, || disk.open(&path(base), OpenMode::Read)).unwrap();
        let first = open(0);
        open(1);
        assert!(Arc::ptr_eq(&first, &open(0)), "still open");

        open(2);
        assert_eq!(files.len(), 2);
        assert!(files.get(key(0), 1).is_some());
        assert!(files.get(key(1), 1).is_none(), "used least recently");
    }
}
