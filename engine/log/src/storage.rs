//! The traits for every file operation that the engine performs.
//!
//! The simulator must be able to make each operation fail, and to lose unsynced data in a crash. So the
//! engine reaches files only through these traits.
//!
//! The rules are those of a POSIX file system:
//! - Until `sync` of a file returns `Ok`, its writes may be lost, torn at sector granularity, or reach the
//!   disk in any order. The new length may reach the disk without the data.
//! - A creation, rename or removal survives a crash only after [`Storage::sync_dir`] of its directory.
//! - After a failed `sync` the state of the unsynced bytes is unknown. Never call `sync` again on that file:
//!   the kernel may have marked the pages clean.
//! - Such pages stay readable, also for the next process, and no sync writes them. So a process calls
//!   [`write_again`] before it syncs bytes that it has not written itself.
//! - A bad block makes at least 4 KiB unreadable. A write or a truncation that keeps a part of it fails too.
//! - On a full disk, overwrites and new names may fail. A removed file keeps its space until it is closed.
//!
//! Not here: which files exist and what they contain.

mod disk_use;
mod failed_syncs;
pub(crate) mod handle_retry;
pub(crate) mod io_errors;
pub mod moving;
pub(crate) mod open_files;
pub mod os;
pub(crate) mod parallel;
pub mod salvage;
pub mod sim_disk;
pub mod sync_baseline;
pub(crate) mod writer_files;

pub use disk_use::bytes_below;
pub(crate) use disk_use::preallocated_below;
pub use failed_syncs::write_again;
pub(crate) use failed_syncs::write_again_with;
pub use handle_retry::with_handle;
pub use io_errors::{is_full, is_refusal};

use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use tidelog_wire::encode_newtype;
use tidelog_wire::lengths::{narrow, wide};

use crate::locks::Arc;

/// A byte position in one file. Not an offset and not a raft index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

encode_newtype!(Position);

impl Position {
    /// The first byte.
    pub const ZERO: Self = Self(0);

    /// The plain number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading only.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A file that must not exist yet, for reading and writing.
    CreateNew,
}

/// The kind of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A link, socket or device. The engine never creates these.
    Other,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The last component of the path. A name that is not valid UTF-8 is converted lossily and has
    /// the kind `Other`.
    pub name: String,
    /// The kind of the entry.
    pub kind: EntryKind,
}

/// Metadata of a file or directory, read without opening it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileFacts {
    /// Number of the file system.
    pub device: u64,
    /// Inode number. If a path has a new inode number, it names another file.
    pub inode: u64,
    /// Length in bytes.
    pub len: u64,
    /// Bytes allocated on the disk. Less than the length for a sparse file, more if blocks were
    /// preallocated.
    pub disk_bytes: u64,
}

/// All bytes of any file.
pub const WHOLE_FILE: Range<u64> = 0..u64::MAX;

/// Names that file systems and storage appliances create in a volume.
const VOLUME_NAMES: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];

/// Whether an entry with this name belongs to the volume itself. [`Storage::list`] omits these.
#[must_use]
pub fn is_of_volume(name: &str, kind: EntryKind) -> bool {
    kind == EntryKind::Directory && VOLUME_NAMES.contains(&name)
}

/// File operations below one data directory.
///
/// All errors are those of the operating system, with their kind. After an error the operation may
/// have been partly done.
#[expect(clippy::missing_errors_doc, reason = "said once, above: each passes on the system's error")]
pub trait Storage: fmt::Debug + Send + Sync + 'static {
    /// Opens a file. The handle closes when its last clone is dropped.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// The names in `dir`, sorted, without those that belong to the volume ([`is_of_volume`]).
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    /// Creates `dir` and its missing parents. Succeeds if `dir` exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;
    /// Renames a file or directory. Atomically replaces an existing file `to`. Returns
    /// `ErrorKind::CrossesDevices` if the two paths lie on different file systems: see
    /// [`moving::move_to`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals inside `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Bytes free to an ordinary user on the file system that holds `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
    /// Whether that file system allocates space behind the end of growing files, and frees it before it is full. XFS does.
    fn preallocates(&self, _dir: &Path) -> bool {
        false
    }
    /// Metadata of the file or directory at `path`.
    fn facts(&self, path: &Path) -> io::Result<FileFacts>;
    /// Limit of open files of this process. `None` if there is no limit.
    fn handles_max(&self) -> Option<usize> {
        None
    }
    /// Closes idle files to free file descriptors. Returns whether any was closed.
    fn close_idle(&self) -> bool {
        false
    }
    /// Locks the lock file at `path` for this process and creates it if needed. Dropping the guard
    /// releases the lock.
    ///
    /// If another holder keeps the lock for longer than a second, the error is
    /// `ErrorKind::ResourceBusy` if that holder is in this process, and otherwise
    /// `ErrorKind::WouldBlock`.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>>;
}

/// One open file.
///
/// All errors are those of the operating system, with their kind. After an error the operation may
/// have been partly done.
#[expect(clippy::missing_errors_doc, reason = "said once, above: each passes on the system's error")]
#[expect(clippy::len_without_is_empty, reason = "a length is asked of the system and can fail")]
pub trait File: fmt::Debug + Send + Sync + 'static {
    /// Opens the file now if this handle opens it lazily. After an error nothing has changed.
    fn ready(&self) -> io::Result<()> {
        Ok(())
    }
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Fills `buf` from `position`; `ErrorKind::UnexpectedEof` if the file ends before.
    fn read_at(&self, position: Position, buf: &mut [u8]) -> io::Result<()>;
    /// Reads `len` bytes from `position`. Returns `ErrorKind::UnexpectedEof` if the file ends
    /// before. An implementation can skip zeroing the buffer, which for long reads takes as long as
    /// the checksums.
    fn read(&self, position: Position, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_at(position, &mut bytes)?;
        Ok(bytes)
    }
    /// Writes all `parts` in order from `position` on, with as few system calls as possible.
    /// Extends the file if needed. After an error any part may have been written.
    fn write_at(&self, position: Position, parts: &[&[u8]]) -> io::Result<()>;
    /// Sets the length; new bytes read as zero.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Gives the space of `range` back to the file system. It then reads as zeros, and the length stays. `range` has whole
    /// pages of 4 KiB. A crash may keep any of the old bytes. `ErrorKind::Unsupported` if the file system has no holes.
    fn punch_hole(&self, _range: Range<u64>) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
    /// Makes the written bytes and the length durable.
    fn sync(&self) -> io::Result<()>;

    /// The operating system's error if some bytes of `range` could not be read and were replaced by
    /// a pattern. `None` for a file whose reads return their errors.
    fn refused(&self, _range: Range<u64>) -> Option<String> {
        None
    }

    /// Asks the operating system to drop what it has cached of the whole pages in `range`, unless
    /// it still has to write them. Later reads then show what the disk has. Nothing happens if the file
    /// system has no such cache, or does not support this.
    fn drop_cached(&self, _range: Range<u64>) {}

    /// Writes `bytes` zeros from `position` on. Later writes in that range change neither the
    /// length nor the block map, so `sync` has less to write. The zeros themselves are not durable
    /// yet.
    fn prefill(&self, position: Position, bytes: u64) -> io::Result<()> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let end = position.get().checked_add(bytes).ok_or(ErrorKind::FileTooLarge)?;
        let mut at = position.get();
        while at < end {
            let step = (end - at).min(64 << 10);
            let zeros = usize::try_from(step).ok().and_then(|step| ZEROS.get(..step)).unwrap_or(&ZEROS);
            self.write_at(Position(at), &[zeros])?;
            at += step;
        }
        Ok(())
    }
}

/// A held lock. Dropping it releases the lock.
#[expect(clippy::missing_errors_doc, reason = "as above: the system's error")]
pub trait DirectoryLock: fmt::Debug + Send + Sync + 'static {
    /// Whether the lock file is still at its path. If it was deleted, moved or hidden by a mount,
    /// another process may hold a lock at that path.
    fn is_in_place(&self) -> io::Result<bool>;
}

/// Whether an error means that the path does not exist.
#[must_use]
pub fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::StaleNetworkFileHandle)
}

/// Reads the whole file at `path`. Returns `FileTooLarge` before it allocates if the file is longer
/// than `bytes_max`.
///
/// # Errors
/// Those of the file operations used.
pub fn read_whole(storage: &dyn Storage, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = storage.open(path, OpenMode::Read)?;
    let len = file.len()?;
    if len > bytes_max {
        return Err(ErrorKind::FileTooLarge.into());
    }

    let mut bytes = vec![0; usize::try_from(len).map_err(|_| ErrorKind::FileTooLarge)?];
    file.read_at(Position::ZERO, &mut bytes)?;
    Ok(bytes)
}

/// Whether a file has only zeros from `position` up to `len`.
pub(crate) fn is_zeros(file: &dyn File, position: Position, len: u64) -> io::Result<bool> {
    // Comparing large blocks is many times faster than comparing bytes, and a preallocated range
    // may be a MiB long.
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

    let mut at = position.get();
    while at < len {
        let step = (len - at).min(wide(ZEROS.len()));
        let mut bytes = vec![0; narrow(step)];
        file.read_at(Position(at), &mut bytes)?;
        if ZEROS.get(..bytes.len()) != Some(bytes.as_slice()) {
            return Ok(false);
        }
        at += step;
    }
    Ok(true)
}

/// Replaces the file at `path` by `bytes`. After a crash the file has either its old or its new
/// content.
///
/// Writes `<path>.tmp`, syncs it, renames it and syncs the directory. Overwrites a `.tmp` file left
/// by a crash. Durable on return. After an error the old file may or may not have been replaced.
///
/// # Errors
/// Those of the file operations used.
pub fn replace_file(storage: &dyn Storage, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = PathBuf::from(temporary);
    io_errors::if_there(storage.remove(&temporary))?;

    let file = storage.open(&temporary, OpenMode::CreateNew)?;
    let written = file.write_at(Position::ZERO, &[bytes]).and_then(|()| file.sync());
    drop(file);
    if written.as_ref().is_err_and(is_full) {
        // The written part would occupy the last free space.
        drop(storage.remove(&temporary));
    }

    written?;
    storage.rename(&temporary, path)?;
    storage.sync_dir(parent(path))
}

/// Creates `dir` below the existing directory `base`, and syncs every directory on the way.
///
/// # Errors
/// `InvalidInput` if `dir` is not below `base`. `NotFound` if `base` does not exist, so that a
/// deleted data directory is not created again. Otherwise those of the file operations used.
pub fn create_dir_durably(storage: &dyn Storage, base: &Path, dir: &Path) -> io::Result<()> {
    create_dir_below(storage, base, dir)?;
    sync_parents(storage, base, dir)
}

/// As [`create_dir_durably`], but a power cut may remove `dir` with all its files until [`sync_parents`] has returned.
pub(crate) fn create_dir_below(storage: &dyn Storage, base: &Path, dir: &Path) -> io::Result<()> {
    dir.strip_prefix(base).map_err(|_| ErrorKind::InvalidInput)?;
    match storage.facts(base) {
        Err(error) if is_gone(&error) => Err(error),
        Ok(_) | Err(_) => storage.create_dir(dir),
    }
}

/// Makes the name of `dir` durable, and those of its parents below `base`.
///
/// # Errors
/// `InvalidInput` if `dir` is not below `base`. Otherwise those of [`Storage::sync_dir`].
pub(crate) fn sync_parents(storage: &dyn Storage, base: &Path, dir: &Path) -> io::Result<()> {
    let mut holder = base.to_path_buf();
    for name in dir.strip_prefix(base).map_err(|_| ErrorKind::InvalidInput)?.components() {
        storage.sync_dir(&holder)?;
        holder.push(name);
    }
    Ok(())
}

/// The directory that contains `path`. For a bare name: the working directory (the empty path).
#[must_use]
pub fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or_else(|| Path::new(""))
}

#[cfg(test)]
mod tests;
