//! The disk reserve: a file that the engine deletes when the disk is full.
//!
//! Even freeing space needs some space, because a trim (a request to remove the records below an offset)
//! first writes a checkpoint. Other operations must succeed on a full disk too: writing the rest of a batch,
//! a new segment, a copy of the bytes that recovery cuts off, or the identity files at a start.
//!
//! So `DATA/reserve` occupies some MiB. If one of these operations finds the disk full, the engine releases
//! the reserve and retries the operation. From then on it refuses new appends. Once the free space is at
//! least twice the reserve, the engine allocates the reserve again, and appends resume. A reserve that an
//! earlier run has left is reused.
//!
//! After a crash the file may have its full length without occupying disk space. So the reserve is filled and
//! synced, and only then gets a signature in its first bytes. A file without this signature is filled again
//! from the start. The bytes are noise, because zeros occupy almost nothing on a file system that compresses.
//!
//! Allocating the reserve writes and syncs all of it, and no append of an embedded log (a log in a user's own
//! program, without raft) should wait for that. Appends therefore resume without the reserve once the free
//! space is at least twice its size. A trim, a call of `BatchLog::idle` or a query of the free space
//! allocates it later. There is one exception: if the disk was full although the operating system reported
//! free space, as with a quota, an append first allocates the reserve. Nothing else can show how much space
//! is really available.
//!
//! Several threads may find the disk full at the same time. One thread releases the reserve, and all threads
//! retry. A counter of releases tells each thread whether the reserve was released after its operation began.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::lengths::{narrow, wide};
use xxhash_rust::xxh3::xxh3_64;

use crate::locks::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::locks::{Arc, Mutex, TryLockError, locked};
use crate::storage::{File, OpenMode, Position, Storage};

/// Length of the signature at the beginning of a complete reserve.
const MARK_BYTES: usize = 16;
/// Bytes that are filled with one write.
const PIECE_BYTES: usize = 64 << 10;

/// State of the disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Free bytes available to this process.
    pub free_bytes: u64,
    /// Bytes that can be written, also into the space of the reserve, until three eighths of that space are left. The disk
    /// is not exhausted then.
    pub spare_bytes: u64,
    /// Whether the reserve is allocated.
    pub reserve_held: bool,
    /// New appends must be refused. Reads, trims and deletes continue.
    pub refuses_writes: bool,
    /// The reserve is released, and less than a quarter of it is left. Only what frees space may still be written.
    pub is_exhausted: bool,
}

/// Releases the reserve before there is an engine. Returns whether there was one.
pub(crate) fn give_away(storage: &dyn Storage, data_dir: &Path) -> bool {
    let given = storage.remove(&data_dir.join("reserve")).is_ok();
    if given {
        tracing::error!("the disk is full: the disk reserve was released for this start");
    }
    given
}

#[derive(Debug)]
pub(crate) struct DiskReserve {
    storage: Arc<dyn Storage>,
    data_dir: PathBuf,
    reserve_bytes: u64,
    /// Written only while `changing` is locked.
    held: AtomicBool,
    /// How often the reserve was released.
    given: AtomicU64,
    /// The operating system reported free space although the disk was full.
    misled: AtomicBool,
    /// Bytes that the file system counts as used, but frees before it is full.
    preallocated: AtomicU64,
    changing: Mutex<()>,
}

impl DiskReserve {
    pub(crate) fn new(storage: Arc<dyn Storage>, data_dir: &Path, reserve_bytes: u64) -> Self {
        Self {
            storage,
            data_dir: data_dir.to_path_buf(),
            reserve_bytes,
            held: AtomicBool::new(false),
            given: AtomicU64::new(0),
            misled: AtomicBool::new(false),
            preallocated: AtomicU64::new(0),
            changing: Mutex::new(()),
        }
    }

    /// Whether the reserve is allocated, so that optional writes are allowed. Only reads a flag, so
    /// every append can call it.
    pub(crate) fn holds(&self) -> bool {
        self.held.load(Ordering::Acquire)
    }

    /// Runs `attempt`. If the disk is full, releases the reserve and runs it once more. For
    /// operations that must succeed on a full disk. The second run also happens if another thread
    /// has released the reserve meanwhile.
    pub(crate) fn with_reserve<T, E>(
        &self,
        mut attempt: impl FnMut() -> Result<T, E>,
        is_full: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        let given = self.given.load(Ordering::Acquire);
        match attempt() {
            Err(error) if is_full(&error) && self.give_reserve(given) => attempt(),
            done => done,
        }
    }

    /// Releases the reserve before an operation finds the disk full. Returns whether it is released.
    pub(crate) fn release(&self) -> bool {
        self.give_reserve(self.given.load(Ordering::Acquire))
    }

    /// Allocates the reserve again if it was released and there is enough free space.
    pub(crate) fn take_back(&self) {
        if !self.holds() {
            self.look();
        }
    }

    /// Queries the free space for an append. Allocates the reserve only if that cannot be avoided.
    pub(crate) fn measure_for_append(&self) -> DiskSpace {
        let held = self.holds();
        if held || self.misled.load(Ordering::Acquire) {
            return self.look();
        }

        let free_bytes = self.free_bytes();
        let refuses_writes = self.reserve_bytes > 0 && free_bytes < self.reserve_bytes.saturating_mul(2);
        self.space(free_bytes, held, refuses_writes)
    }

    /// Queries the free space. Allocates the reserve again if there is enough.
    pub(crate) fn look(&self) -> DiskSpace {
        let free_bytes = self.free_bytes();
        // Skipped while another thread allocates or releases the reserve, which may take time.
        let changing = match self.changing.try_lock() {
            Ok(changing) => Some(changing),
            Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        };

        if changing.is_some() && !self.holds() {
            let has_space = free_bytes >= self.reserve_bytes.saturating_mul(2);
            // Without space for a new one, a reserve of zeros or of another size is better than none.
            let held = match self.found().filter(|_| self.reserve_bytes > 0) {
                Some(found) if found == EarlierReserve::Current || !has_space => true,
                Some(_) | None => has_space && self.take(),
            };
            self.held.store(held, Ordering::Release);
        }

        drop(changing);
        let reserve_held = self.holds();
        let refuses_writes = self.reserve_bytes > 0 && (!reserve_held || free_bytes < self.reserve_bytes / 8);
        self.space(free_bytes, reserve_held, refuses_writes)
    }

    const fn space(&self, free_bytes: u64, reserve_held: bool, refuses_writes: bool) -> DiskSpace {
        let is_exhausted = !reserve_held && free_bytes < self.reserve_bytes / 4;
        let with_reserve = free_bytes.saturating_add(if reserve_held { self.reserve_bytes } else { 0 });
        let spare_bytes = with_reserve.saturating_sub(self.reserve_bytes / 8 * 3);
        DiskSpace { free_bytes, spare_bytes, reserve_held, refuses_writes, is_exhausted }
    }

    fn take(&self) -> bool {
        if self.reserve_bytes == 0 {
            return true;
        }

        let storage = self.storage.as_ref();
        let dir = self.data_dir.as_path();
        let path = dir.join("reserve");
        let file = match storage.open(&path, OpenMode::CreateNew) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                // It may be longer than this one.
                storage.open(&path, OpenMode::ReadWrite).and_then(|file| file.truncate(0).map(|()| file))
            }
            opened => opened,
        };

        let filled = file.and_then(|file| {
            fill_with_noise(file.as_ref(), self.reserve_bytes)?;
            file.sync()?;
            file.write_at(Position::ZERO, &[&mark(self.reserve_bytes)])?;
            file.sync()?;
            storage.sync_dir(dir)
        });

        if let Err(error) = &filled {
            tracing::warn!(%error, "cannot allocate the disk reserve");
            // A partial reserve would occupy scarce space and could not be released.
            drop(storage.remove(&path));
        }
        filled.is_ok()
    }

    /// Releases the reserve after an operation found the disk full. `before` is the release count
    /// from when that operation began. Returns whether the operation should be retried: the reserve
    /// was released now or since then.
    fn give_reserve(&self, before: u64) -> bool {
        let changing = locked(&self.changing);
        if self.given.load(Ordering::Acquire) != before {
            return true;
        }
        if !self.holds() || self.reserve_bytes == 0 {
            return false;
        }

        let misled = self.free_bytes() >= self.reserve_bytes.saturating_mul(2);
        self.misled.store(misled, Ordering::Release);
        // Set first, so that optional writes do not use the released space.
        self.held.store(false, Ordering::Release);

        let removed = self.storage.remove(&self.data_dir.join("reserve"));
        if removed.is_ok() {
            self.given.fetch_add(1, Ordering::AcqRel);
        }

        drop(changing);
        match removed {
            Ok(()) => {
                tracing::error!(
                    "the disk is full: the disk reserve was released; new appends are refused until space is free"
                );
                true
            }
            Err(error) => {
                tracing::error!(%error, "the disk is full and the disk reserve cannot be released");
                false
            }
        }
    }

    /// The complete reserve that an earlier run left, if there is one. Its disk space is
    /// already allocated, however little is free.
    fn found(&self) -> Option<EarlierReserve> {
        let mut read = [0; MARK_BYTES];
        let file = self.storage.open(&self.data_dir.join("reserve"), OpenMode::Read).ok()?;
        file.read_at(Position::ZERO, &mut read).ok()?;

        let bytes = u64::from_le_bytes(*read.last_chunk()?);
        if read != mark(bytes) || file.len().ok()? < bytes {
            return None;
        }

        let behind_mark = file.read(Position(wide(MARK_BYTES)), size_of::<u64>());
        let has_zeros = behind_mark.is_ok_and(|read| read.iter().all(|byte| *byte == 0));
        Some(if bytes == self.reserve_bytes && !has_zeros {
            EarlierReserve::Current
        } else {
            EarlierReserve::Outdated
        })
    }

    /// From now on, so many bytes count as free that the file system reports as used.
    pub(crate) fn set_preallocated(&self, bytes: u64) {
        self.preallocated.store(bytes, Ordering::Relaxed);
    }

    /// Free bytes available to this process. If they cannot be queried, the free space counts as unlimited.
    fn free_bytes(&self) -> u64 {
        let reported = self.storage.free_bytes(&self.data_dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot query the free space of the disk");
            u64::MAX
        });
        reported.saturating_add(self.preallocated.load(Ordering::Relaxed))
    }
}

/// A complete reserve of an earlier run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlierReserve {
    Current,
    /// It has another size, or the zeros that releases 0.1 and 0.2 wrote.
    Outdated,
}

/// Writes bytes that neither compress nor repeat.
fn fill_with_noise(file: &dyn File, bytes: u64) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    for start in (0..bytes).step_by(PIECE_BYTES) {
        for (number, word) in (start..).zip(piece.as_chunks_mut().0) {
            *word = xxh3_64(&number.to_le_bytes()).to_le_bytes();
        }
        piece.truncate(narrow(bytes - start));
        file.write_at(Position(start), &[&piece])?;
    }
    Ok(())
}

/// The signature at the beginning of a complete reserve of `reserve_bytes` bytes.
fn mark(reserve_bytes: u64) -> [u8; MARK_BYTES] {
    let mut mark = *b"tlreserv\0\0\0\0\0\0\0\0";
    for (to, from) in mark.iter_mut().skip(8).zip(reserve_bytes.to_le_bytes()) {
        *to = from;
    }
    mark
}

#[cfg(all(test, not(feature = "interleave")))]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use super::*;
    use crate::storage::io_errors::is_full;
    use crate::storage::sim_disk::SimDisk;

    /// Regression: on btrfs with compression, a reserve of 64 MiB of zeros occupied 2 MiB, so its release freed nothing.
    #[test]
    fn a_reserve_of_zeros_is_replaced_by_one_that_no_file_system_can_compress() {
        const BYTES: u64 = 200_000;
        let disk = SimDisk::new(7);
        let dir = Path::new("/data");
        disk.create_dir(dir).unwrap();
        let old = disk.open(&dir.join("reserve"), OpenMode::CreateNew).unwrap();
        old.prefill(Position::ZERO, BYTES).unwrap();
        old.write_at(Position::ZERO, &[&mark(BYTES)]).unwrap();

        assert!(DiskReserve::new(disk.storage(), dir, BYTES).look().reserve_held);

        let bytes = crate::storage::read_whole(&disk, &dir.join("reserve"), BYTES).unwrap();
        let words: BTreeSet<&[u8]> = bytes.chunks(8).collect();
        assert_eq!(wide(words.len()), BYTES / 8, "no word may repeat");
        let changes = disk.changes();
        assert!(DiskReserve::new(disk.storage(), dir, BYTES).look().reserve_held);
        assert_eq!(disk.changes(), changes, "the next start keeps it");
    }

    /// Regression: eight logs found the disk full at the same time. The first released the reserve.
    /// The others were told that no reserve was left and did not open, although there was space by
    /// then.
    #[test]
    fn an_operation_is_retried_if_another_thread_released_the_reserve() {
        let disk = SimDisk::new(7);
        let dir = Path::new("/data");
        disk.storage().create_dir(dir).unwrap();

        let reserve = DiskReserve::new(disk.storage(), dir, 1 << 20);
        assert!(reserve.look().reserve_held);
        let full = || Err(io::Error::from(ErrorKind::StorageFull));
        let attempts = Cell::new(0);
        let outcome = reserve.with_reserve(
            || {
                attempts.set(attempts.get() + 1);
                if attempts.get() > 1 {
                    return Ok(());
                }
                reserve
                    .with_reserve(full, is_full)
                    .expect_err("releases the reserve, but the disk is still full");
                full()
            },
            is_full,
        );

        assert!(outcome.is_ok(), "{outcome:?}");
        assert_eq!((attempts.get(), reserve.given.load(Ordering::Acquire), reserve.holds()), (2, 1, false));
        // An operation that begins after the release is not retried.
        attempts.set(0);

        let count = || {
            attempts.set(attempts.get() + 1);
            full()
        };
        reserve.with_reserve(count, is_full).unwrap_err();
        assert_eq!(attempts.get(), 1);
    }
}
