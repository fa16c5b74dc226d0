//! Cache of segment files that are open for reading, limited by a budget. Closes the least recently
//! used file first.
//!
//! Writers have their own handles (`super::writer_files`), so that the kernel reports a failed
//! write-back to the handle that wrote. The index of a sealed segment is cached together with its
//! file.
//!
//! The key contains the log session (`crate::log::sessions`). A file opened by a late reader of an
//! earlier session is therefore never given to readers of the next one, for which the same name may
//! be another file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tidelog_wire::ids::{LogId, Offset};

use super::salvage::Salvage;
use super::{OpenMode, Storage};
use crate::locks::{Arc, Mutex, OnceLock, PoisonError};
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

#[derive(Debug, Default)]
struct Lru {
    files: BTreeMap<Key, (Arc<OpenSegment>, u64)>,
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    /// Number of calls that closed files because their content or name changes.
    changes: u64,
}

/// The open files of an engine.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    budget: usize,
    lru: Mutex<Lru>,
}

impl OpenFiles {
    pub(crate) fn new(budget: usize) -> Self {
        Self { budget: budget.max(1), lru: Mutex::new(Lru::default()) }
    }

    /// Returns the file at `path` and opens it if this session of the log has not opened it yet.
    pub(crate) fn open(
        &self,
        storage: &dyn Storage,
        (log, base): SegmentKey,
        session: u64,
        path: &Path,
    ) -> io::Result<Arc<OpenSegment>> {
        let key = (log, base, session);
        if let Some(open) = self.hit(key) {
            return Ok(open);
        }
        let changes = self.changes();
        let file = Arc::new(Salvage::new(storage.open(path, OpenMode::Read)?));
        let open = Arc::new(OpenSegment { file, index: OnceLock::new() });
        let mut guard = self.lru.lock().unwrap_or_else(PoisonError::into_inner);
        let lru = &mut *guard;
        // Another file may have this name now.
        if lru.changes != changes {
            return Ok(open);
        }
        let mut closed = Vec::from_iter(lru.forget(key));
        lru.uses = lru.uses.wrapping_add(1);
        lru.files.insert(key, (Arc::clone(&open), lru.uses));
        lru.by_use.insert(lru.uses, key);
        while lru.files.len() > self.budget {
            let Some((_, oldest)) = lru.by_use.pop_first() else { break };
            closed.extend(lru.files.remove(&oldest).map(|(file, _)| file));
        }
        // Outside the lock, as in `close_between`.
        drop(guard);
        drop(closed);
        Ok(open)
    }

    /// The file, if this session of the log has it open.
    pub(crate) fn get(&self, (log, base): SegmentKey, session: u64) -> Option<Arc<OpenSegment>> {
        self.hit((log, base, session))
    }

    fn changes(&self) -> u64 {
        self.lru.lock().unwrap_or_else(PoisonError::into_inner).changes
    }

    fn hit(&self, key: Key) -> Option<Arc<OpenSegment>> {
        let mut guard = self.lru.lock().unwrap_or_else(PoisonError::into_inner);
        let lru = &mut *guard;
        let now = lru.uses.wrapping_add(1);
        let (open, used) = lru.files.get_mut(&key)?;
        let before = std::mem::replace(used, now);
        lru.uses = now;
        lru.by_use.remove(&before);
        lru.by_use.insert(now, key);
        Some(Arc::clone(open))
    }

    /// Closes one file. Called before its content or name changes.
    pub(crate) fn close(&self, (log, base): SegmentKey) {
        self.close_between((log, base, 0), (log, base, u64::MAX));
    }

    /// Closes all files of a log.
    pub(crate) fn close_log(&self, log: LogId) {
        self.close_between((log, Offset::ZERO, 0), (log, Offset(u64::MAX), u64::MAX));
    }

    fn close_between(&self, first: Key, last: Key) {
        let mut lru = self.lru.lock().unwrap_or_else(PoisonError::into_inner);
        lru.changes = lru.changes.wrapping_add(1);
        let keys: Vec<Key> = lru.files.range(first..=last).map(|(key, _)| *key).collect();
        let closed: Vec<_> = keys.into_iter().filter_map(|key| lru.forget(key)).collect();
        // Outside the lock: closing a large unlinked file frees its blocks, which takes time.
        drop(lru);
        drop(closed);
    }

    /// Closes the least recently used quarter of the files. Returns whether any was closed.
    pub(crate) fn close_oldest(&self) -> bool {
        let mut lru = self.lru.lock().unwrap_or_else(PoisonError::into_inner);
        let count = lru.files.len().div_ceil(4);
        let oldest: Vec<Key> = lru.by_use.values().take(count).copied().collect();
        let closed: Vec<_> = oldest.into_iter().filter_map(|key| lru.forget(key)).collect();
        drop(lru);
        !closed.is_empty()
    }

    /// Number of open files.
    pub(crate) fn len(&self) -> usize {
        self.lru.lock().unwrap_or_else(PoisonError::into_inner).files.len()
    }
}

impl Lru {
    fn forget(&mut self, key: Key) -> Option<Arc<OpenSegment>> {
        let (open, used) = self.files.remove(&key)?;
        self.by_use.remove(&used);
        Some(open)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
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
        let first = files.open(disk.as_ref(), key(0), 1, &path(0)).unwrap();
        files.open(disk.as_ref(), key(1), 1, &path(1)).unwrap();
        assert!(Arc::ptr_eq(&first, &files.open(disk.as_ref(), key(0), 1, &path(0)).unwrap()), "still open");
        files.open(disk.as_ref(), key(2), 1, &path(2)).unwrap();
        assert_eq!(files.len(), 2);
        assert!(files.hit((key(0).0, key(0).1, 1)).is_some());
        assert!(files.hit((key(1).0, key(1).1, 1)).is_none(), "used least recently");
    }
}
