//! The segment files that logs append to. Each file is opened on first use, and closed when its descriptor is
//! needed elsewhere.
//!
//! A node may have more logs than the process may have open files. A [`WriterFile`] therefore represents a
//! segment whether its file is open or not, and the first operation opens it. When more files are open than
//! the budget allows, idle files are closed. The clock algorithm selects them: it skips files that were used
//! since its last pass.
//!
//! **A file is synced before it is closed, through the handle that wrote.** Linux reports a failed write-back
//! to each handle that is open at that time. A handle opened later gets the error only if no other handle has
//! received it and the inode is still in memory. A checkpoint must therefore not rely on the sync of a
//! reopened file for writes of an earlier handle. It never has to: a closed file is clean, and its `sync` has
//! nothing to do.
//!
//! The kernel reports lost bytes only once. So only one thread at a time syncs a file, and a failure is
//! remembered. Every later sync then fails too, and the log is fenced: it refuses all appends until it is
//! opened again.
//!
//! Not here: files that are open for reading (`super::open_files`).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;

use super::io_errors::not_opened;
use super::{File, OpenMode, Position, Storage};
use crate::locks::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::locks::{Arc, Mutex, PoisonError, RwLock, TryLockError, Weak, locked};
use crate::segment;
use crate::storage::parallel::in_parallel;

/// Most files closed in one pass. They are synced in parallel, which costs little more than a
/// single sync.
const CLOSED_AT_ONCE_MAX: usize = 32;

/// The open files of all writers.
#[derive(Debug)]
pub(crate) struct WriterFiles {
    budget: usize,
    /// Threads that sync files before they are closed.
    threads: usize,
    ring: Mutex<Ring>,
    /// The sync of an idle file has failed.
    sync_failed: AtomicBool,
    /// Bytes that all writers have written.
    pub(crate) written_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Ring {
    open: BTreeMap<u64, RingEntry>,
    last: u64,
    hand: u64,
}

#[derive(Debug)]
struct RingEntry {
    file: Weak<WriterFile>,
    used: Arc<AtomicBool>,
}

impl WriterFiles {
    pub(crate) fn new(budget: usize, threads: usize) -> Self {
        let sync_failed = AtomicBool::new(false);
        let written_bytes = AtomicU64::new(0);
        Self { budget: budget.max(1), threads, ring: Mutex::default(), sync_failed, written_bytes }
    }

    /// Number of open files.
    pub(crate) fn len(&self) -> usize {
        locked(&self.ring).open.len()
    }

    /// Whether the sync of an idle file has failed. The kernel reports this once, so a sync through
    /// another handle may succeed although bytes were lost. From then on no checkpoint may be
    /// written.
    pub(crate) fn has_failed_sync(&self) -> bool {
        self.sync_failed.load(Ordering::Acquire)
    }

    fn close_if_over_budget(&self) {
        if self.len() >= self.budget {
            self.close_idle();
        }
    }

    /// Closes some idle files. Returns whether any was closed.
    pub(crate) fn close_idle(&self) -> bool {
        let idle = locked(&self.ring).idle();
        in_parallel(self.threads, &idle, |file| file.close()).contains(&true)
    }

    fn opened(&self, file: &WriterFile) -> u64 {
        let mut ring = locked(&self.ring);
        ring.last = ring.last.wrapping_add(1);
        let number = ring.last;
        ring.open.insert(number, RingEntry { file: Weak::clone(&file.this), used: Arc::clone(&file.used) });
        number
    }

    fn closed(&self, number: u64) {
        locked(&self.ring).open.remove(&number);
    }
}

impl Ring {
    /// The next files not used since the last pass. Makes two passes, so that it finds some even if
    /// all were used.
    fn idle(&mut self) -> Vec<Arc<WriterFile>> {
        let wanted = (self.open.len() / 16).clamp(1, CLOSED_AT_ONCE_MAX);
        let mut found = BTreeMap::new();
        for _ in 0..self.open.len() * 2 {
            let behind = self.hand + 1;
            let Some((number, next)) = self.open.range(behind..).next().or_else(|| self.open.iter().next())
            else {
                break;
            };
            self.hand = *number;

            if !next.used.swap(false, Ordering::Relaxed)
                && let Some(file) = next.file.upgrade()
            {
                found.insert(*number, file);
            }
            if found.len() >= wanted {
                break;
            }
        }
        found.into_values().collect()
    }
}

/// The file of a segment that takes appends. See the module documentation.
#[derive(Debug)]
pub(crate) struct WriterFile {
    this: Weak<Self>,
    files: Arc<WriterFiles>,
    storage: Arc<dyn Storage>,
    dir: Arc<PathBuf>,
    base: Offset,
    /// Read-locked while the handle is used, write-locked while the file is opened or closed.
    open: RwLock<Option<OpenHandle>>,
    used: Arc<AtomicBool>,
    /// Number of completed writes.
    written: AtomicU64,
    /// Number of writes covered by a sync.
    synced: AtomicU64,
    /// Whether a sync has failed. Locked during a sync.
    failed: Mutex<bool>,
}

#[derive(Debug)]
struct OpenHandle {
    file: Arc<dyn File>,
    number: u64,
}

impl WriterFile {
    /// The file of the segment `base` in `dir`. Opened on first use.
    pub(crate) fn new(
        files: &Arc<WriterFiles>,
        storage: &Arc<dyn Storage>,
        dir: &Arc<PathBuf>,
        base: Offset,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            files: Arc::clone(files),
            storage: Arc::clone(storage),
            dir: Arc::clone(dir),
            base,
            open: RwLock::new(None),
            used: Arc::new(AtomicBool::new(true)),
            written: AtomicU64::new(0),
            synced: AtomicU64::new(0),
            failed: Mutex::new(false),
        })
    }

    /// Creates the file, which must not exist yet.
    pub(crate) fn create(&self) -> io::Result<()> {
        self.with(OpenMode::CreateNew, |_| Ok(()))
    }

    fn with<T>(&self, mode: OpenMode, work: impl FnOnce(&dyn File) -> io::Result<T>) -> io::Result<T> {
        self.used.store(true, Ordering::Relaxed);
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_ref() {
            return work(open.file.as_ref());
        }

        drop(open);
        self.files.close_if_over_budget();
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        let open = match &mut *open {
            Some(open) => open,
            closed @ None => {
                let path = self.dir.join(segment::file_name(self.base));
                let file = self.storage.open(&path, mode).map_err(not_opened)?;
                closed.insert(OpenHandle { file, number: self.files.opened(self) })
            }
        };
        work(open.file.as_ref())
    }

    fn change(&self, work: impl FnOnce(&dyn File) -> io::Result<()>) -> io::Result<()> {
        self.with(OpenMode::ReadWrite, |file| {
            let changed = work(file);
            // Counted after the write, so that a sync that ran before its end does not cover it.
            // Also counted after an error, since a part may have been written.
            self.written.fetch_add(1, Ordering::AcqRel);
            changed
        })
    }

    fn is_clean(&self) -> bool {
        self.written.load(Ordering::Acquire) == self.synced.load(Ordering::Acquire)
    }

    /// Syncs and closes the file, unless it is in use or the sync fails. Returns whether it was
    /// closed.
    fn close(&self) -> bool {
        if !self.is_clean()
            && let Err(error) = self.sync()
        {
            if !self.files.sync_failed.swap(true, Ordering::AcqRel) {
                let path = self.dir.join(segment::file_name(self.base));
                tracing::error!(path = %path.display(), %error, "cannot sync an idle segment; no checkpoint is written until a restart");
            }
            return false;
        }

        let mut open = match self.open.try_write() {
            Ok(open) => open,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            Err(TryLockError::WouldBlock) => return false,
        };

        // The write lock excludes writers, so no uncounted write is in progress.
        if !self.is_clean() {
            return false;
        }

        let closed = open.take();
        if let Some(closed) = &closed {
            self.files.closed(closed.number);
        }
        closed.is_some()
    }
}

impl Drop for WriterFile {
    fn drop(&mut self) {
        let open = self.open.write().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(open) = open {
            self.files.closed(open.number);
        }
    }
}

impl File for WriterFile {
    fn ready(&self) -> io::Result<()> {
        self.with(OpenMode::ReadWrite, |_| Ok(()))
    }

    fn len(&self) -> io::Result<u64> {
        self.with(OpenMode::ReadWrite, |file| file.len())
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        self.with(OpenMode::ReadWrite, |file| file.read_at(position, buf))
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        self.with(OpenMode::ReadWrite, |file| file.read(position, len))
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        self.files
            .written_bytes
            .fetch_add(wide(parts.iter().map(|part| part.len()).sum()), Ordering::Relaxed);
        self.change(|file| file.write_at(position, parts))
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.truncate(len))
    }

    fn sync(&self) -> io::Result<()> {
        let mut failed = locked(&self.failed);
        if *failed {
            return Err(io::Error::other("an earlier sync of it failed"));
        }

        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        let Some(open) = open.as_ref() else { return Ok(()) };
        let written = self.written.load(Ordering::Acquire);
        let synced = open.file.sync();
        *failed = synced.is_err();
        if synced.is_ok() {
            self.synced.store(written, Ordering::Release);
        }
        synced
    }

    fn prefill(&self, position: Position, bytes: u64) -> io::Result<()> {
        self.change(|file| file.prefill(position, bytes))
    }
}

#[cfg(test)]
#[cfg(not(feature = "interleave"))]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::storage::io_errors::is_not_opened;
    use crate::storage::sim_disk::{Failure, Fault, Operation, SimDisk};

    fn files_of(disk: &SimDisk, budget: usize, count: u64) -> (Arc<WriterFiles>, Vec<Arc<WriterFile>>) {
        disk.create_dir(Path::new("/log")).unwrap();
        let files = Arc::new(WriterFiles::new(budget, 1));
        let dir = Arc::new(PathBuf::from("/log"));
        let made = |base| WriterFile::new(&files, &disk.storage(), &dir, Offset(base));
        let all: Vec<_> = (0..count).map(made).collect();
        (files, all)
    }

    fn unsynced(disk: &SimDisk, base: u64) -> usize {
        disk.unsynced(&Path::new("/log").join(segment::file_name(Offset(base)))).unwrap()
    }

    /// Regression: more channels were written to than the process could have files open. The next
    /// channel got no descriptor, and all channels of its group were blocked permanently, because
    /// the files of idle logs were never closed.
    #[test]
    fn more_files_are_written_than_may_be_open_and_none_is_closed_unsynced() {
        let disk = SimDisk::new(1);
        let (files, all) = files_of(&disk, 3, 10);
        for round in 0..3_u64 {
            for (base, file) in all.iter().enumerate() {
                if round == 0 {
                    file.create().unwrap();
                }
                file.write_at(Position(round), &[b"x"]).unwrap();
                assert!(files.len() <= 3, "{} files are open after file {base}", files.len());
            }
        }

        let dirty = (0..10).filter(|base| unsynced(&disk, *base) > 0).count();
        assert!(dirty <= 3, "{dirty} files have unsynced bytes, and at most 3 are open");
        assert!(all.iter().all(|file| file.len().unwrap() == 3 && file.sync().is_ok()));
    }

    /// The kernel reports lost bytes only once. The thread that closed the idle file got the error;
    /// the next checkpoint must get it too.
    #[test]
    fn a_failed_sync_of_an_idle_file_fails_the_next_one_too() {
        let disk = SimDisk::new(1);
        let (_files, all) = files_of(&disk, 1, 2);
        all[0].create().unwrap();
        all[0].write_at(Position(0), &[b"lost"]).unwrap();
        disk.inject(Fault::next(Operation::Sync, Failure::Io));
        all[1].create().unwrap();
        all[0].sync().unwrap_err();
        all[0].sync().unwrap_err();
        all[1].sync().unwrap();
    }

    /// Regression: another thread closed an idle file just before a write to it. The failed
    /// reopening was treated as a failed write and fenced the log.
    #[test]
    fn a_file_that_cannot_be_opened_again_says_that_nothing_was_written() {
        let disk = SimDisk::new(1);
        let (files, all) = files_of(&disk, 9, 1);
        all[0].create().unwrap();
        assert!(files.close_idle());
        disk.inject(Fault::next(Operation::Open, Failure::NoHandles));
        assert!(is_not_opened(&all[0].write_at(Position(0), &[b"x"]).unwrap_err()));
        all[0].write_at(Position(0), &[b"x"]).unwrap();
        disk.inject(Fault::next(Operation::Write, Failure::NoHandles));
        assert!(!is_not_opened(&all[0].write_at(Position(0), &[b"x"]).unwrap_err()), "a part may be written");
    }

    #[test]
    fn a_file_that_is_dropped_counts_no_more() {
        let disk = SimDisk::new(1);
        let (files, all) = files_of(&disk, 9, 4);
        all.iter().for_each(|file| file.create().unwrap());
        assert_eq!(files.len(), 4);
        drop(all);
        assert_eq!(files.len(), 0);
    }
}
