//! [`Storage`] on the files of the operating system. Servers run on it.
//!
//! Writes are positioned and gathered (`pwritev`), so a frame header and its batch are written in
//! one call without copying them together. `sync` is `fdatasync`: it covers the data and the
//! length, but not the timestamps of the file. Directories are synced by `fsync` of their own
//! descriptor.
//!
//! Directories are created with mode 700 and files with mode 600, so that other users of the machine
//! cannot read the records. The umask can only remove permissions from these modes.
//!
//! Apart from the loading of master keys (`encryption::source`), only this file of the engine uses `std::fs`.
//!
//! Not here: error handling. Errors are passed on to the caller.
#![expect(clippy::disallowed_methods, reason = "this file is the one behind the Storage trait")]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt, MetadataExt, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, FlockOperation, OFlags, StatxFlags, makedev};
use rustix::process::{Resource, getrlimit};

use super::{
    DirEntry, DirectoryLock, EntryKind, File, FileFacts, OpenMode, Position, Storage, is_gone, is_of_volume,
};
use crate::locks::{Arc, Mutex, locked};

/// Mode of new directories.
const DIRECTORY_MODE: u32 = 0o700;
/// Mode of new files.
const FILE_MODE: u32 = 0o600;
/// Parts per system call. Linux accepts no more.
const PARTS_MAX: usize = 1024;
/// Up to this number of parts, no allocation is needed.
const PARTS_FEW: usize = 8;
/// Unit of the block count that `stat` returns.
const BLOCK_BYTES: u64 = 512;
/// The type that `statfs` returns for XFS: the letters `XFSB`.
const XFS_MAGIC: rustix::fs::FsWord = 0x5846_5342;

/// Attempts to take a lock. `tidelog` briefly takes the lock of a data directory to see whether a
/// node runs. A node that starts at that moment must not fail.
const LOCK_TRIES: u32 = 50;
/// Pause after each attempt.
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// The files of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsStorage;

impl Storage for OsStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        match mode {
            OpenMode::Read => options.read(true),
            OpenMode::ReadWrite => options.read(true).write(true),
            OpenMode::CreateNew => options.read(true).write(true).create_new(true).mode(FILE_MODE),
        };

        let file = options.open(path)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::new(ErrorKind::IsADirectory, "not a regular file"));
        }
        if mode == OpenMode::Read {
            // A new access time may wait for the journal. Only the owner of a file may ask to leave it alone.
            rustix::fs::fcntl_setfl(&file, OFlags::NOATIME).unwrap_or_default();
        }
        Ok(Arc::new(OsFile { file }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            let kind = if kind.is_file() {
                EntryKind::File
            } else if kind.is_dir() {
                EntryKind::Directory
            } else {
                EntryKind::Other
            };

            entries.push(match entry.file_name().into_string() {
                Ok(name) => DirEntry { name, kind },
                Err(name) => DirEntry { name: name.to_string_lossy().into_owned(), kind: EntryKind::Other },
            });
        }

        entries.retain(|entry| !is_of_volume(&entry.name, entry.kind));
        entries.sort();
        Ok(entries)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let synced = fs::File::open(or_here(dir))?.sync_all();
        // Callers retry after `OutOfMemory`, because it normally means that the file was not
        // opened. A failed sync must not be retried, so it gets another kind.
        synced.map_err(
            |error| if error.kind() == ErrorKind::OutOfMemory { io::Error::other(error) } else { error },
        )
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let facts = rustix::fs::statvfs(or_here(dir))?;
        Ok(facts.f_bavail.saturating_mul(facts.f_frsize))
    }

    fn preallocates(&self, dir: &Path) -> bool {
        rustix::fs::statfs(or_here(dir)).is_ok_and(|facts| facts.f_type == XFS_MAGIC)
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        // Not the times. Once they were read, Linux 6.13 and later give the next write an exact time. Its sync may then have to
        // write the inode too, and the raft log asks for these facts after each sync.
        let wanted = StatxFlags::INO | StatxFlags::SIZE | StatxFlags::BLOCKS;
        let (device, inode, len, blocks) =
            match rustix::fs::statx(CWD, or_here(path), AtFlags::empty(), wanted) {
                Ok(known) => (
                    makedev(known.stx_dev_major, known.stx_dev_minor),
                    known.stx_ino,
                    known.stx_size,
                    known.stx_blocks,
                ),
                // Some sandboxes lack this call.
                Err(rustix::io::Errno::NOSYS) => {
                    let known = fs::metadata(or_here(path))?;
                    (known.dev(), known.ino(), known.len(), known.blocks())
                }
                Err(error) => return Err(error.into()),
            };
        Ok(FileFacts { device, inode, len, disk_bytes: blocks.saturating_mul(BLOCK_BYTES) })
    }

    fn handles_max(&self) -> Option<usize> {
        let limit = getrlimit(Resource::Nofile).current;
        limit.map(|limit| usize::try_from(limit).unwrap_or(usize::MAX))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = options.open(path)?;
        let known = file.metadata()?;
        let id = (known.dev(), known.ino());

        for _ in 0..LOCK_TRIES {
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Err(rustix::io::Errno::WOULDBLOCK) => thread::sleep(LOCK_PAUSE),
                done => {
                    done?;
                    locked(&HELD_HERE).insert(id);
                    return Ok(Box::new(OsLock { file, path: path.to_path_buf(), id }));
                }
            }
        }

        let is_held_here = locked(&HELD_HERE).contains(&id);
        Err(if is_held_here { ErrorKind::ResourceBusy } else { ErrorKind::WouldBlock }.into())
    }
}

/// The parent of a bare name is the empty path, which the operating system cannot open.
fn or_here(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

#[derive(Debug)]
struct OsFile {
    file: fs::File,
}

impl File for OsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buf, position.get())
    }

    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        let mut at = position.get();
        while bytes.len() < len {
            let read = match rustix::io::pread(&self.file, spare_capacity(&mut bytes), at) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => read,
                Err(rustix::io::Errno::INTR) => continue,
                Err(error) => return Err(error.into()),
            };
            at = behind(at, read)?;
        }

        // The allocator may have returned a larger buffer than requested.
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()> {
        let mut at = position.get();
        for group in parts.chunks(PARTS_MAX) {
            let mut few = [IoSlice::new(&[]); PARTS_FEW];
            let mut many = Vec::new();
            let mut left = match few.get_mut(..group.len()) {
                Some(few) => few,
                None => {
                    many.resize(group.len(), IoSlice::new(&[]));
                    many.as_mut_slice()
                }
            };

            for (slice, part) in left.iter_mut().zip(group) {
                *slice = IoSlice::new(part);
            }

            IoSlice::advance_slices(&mut left, 0);
            while !left.is_empty() {
                let written = match rustix::io::pwritev(&self.file, left, at) {
                    Ok(0) => return Err(ErrorKind::WriteZero.into()),
                    Ok(written) => written,
                    Err(rustix::io::Errno::INTR) => continue,
                    Err(error) => return Err(error.into()),
                };
                at = behind(at, written)?;
                IoSlice::advance_slices(&mut left, written);
            }
        }
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, mode, range.start, range.end.saturating_sub(range.start))?)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn drop_cached(&self, range: Range<u64>) {
        let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) else { return };
        // The call refuses a length above `i64::MAX`. Without one, it reaches to the end of the file.
        let len = Some(len).filter(|len| i64::try_from(len.get()).is_ok());
        // Only advice: after an error, reads may return cached bytes, as they always do.
        rustix::fs::fadvise(&self.file, range.start, len, Advice::DontNeed).unwrap_or_default();
    }
}

/// Position after `moved` bytes from `at` on.
fn behind(at: u64, moved: usize) -> io::Result<u64> {
    let end = u64::try_from(moved).ok().and_then(|moved| at.checked_add(moved));
    Ok(end.ok_or(ErrorKind::FileTooLarge)?)
}

/// Device and inode of each lock file that this process holds. The kernel does not tell which
/// process holds an `flock`.
static HELD_HERE: Mutex<BTreeSet<(u64, u64)>> = Mutex::new(BTreeSet::new());

/// An `flock`. The kernel releases it when the descriptor is closed, also when the process is
/// killed.
#[derive(Debug)]
struct OsLock {
    file: fs::File,
    path: PathBuf,
    id: (u64, u64),
}

impl Drop for OsLock {
    fn drop(&mut self) {
        locked(&HELD_HERE).remove(&self.id);
    }
}

impl DirectoryLock for OsLock {
    fn is_in_place(&self) -> io::Result<bool> {
        let held = self.file.metadata()?;
        match fs::metadata(&self.path) {
            Ok(found) => Ok((found.dev(), found.ino()) == (held.dev(), held.ino())),
            Err(error) if is_gone(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }
}
