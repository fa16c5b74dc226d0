//! File operations of the command line: its own files, and files that show the state of a process.
//!
//! It never changes the data of a node; only the engine does. A command replaces only files that it has written: before
//! its first write, it asks [`check_absent`] or [`check_own`].
#![expect(clippy::disallowed_methods, reason = "the command line's own files; no simulation runs it")]
#![expect(clippy::missing_errors_doc, reason = "each error names the path and the action")]

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::error::{CliError, Result};
use crate::owners;

/// The lock file of a directory. Data directories of nodes use the same name.
pub(crate) const LOCK: &str = "lock";
/// Size limit of a file that is read as a whole.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// Largest number in the name of a replaced folder.
const REPLACED_MAX: u32 = 100;
/// The type that `statfs` reports for a file system in memory.
const TMPFS: rustix::fs::FsWord = 0x0102_1994;
/// How many bytes from the end of a log are read.
const TAIL_BYTES: u64 = 4 << 10;

/// Adds the path and the action to an error.
pub fn failed(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> CliError + use<> {
    let path = path.to_owned();
    move |source| CliError::File { path, action, source }
}

/// Creates the folder and its parents with access for this user only, even with a lax umask. They hold
/// records and keys.
pub fn create_folder(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed(path, "create the folder"))
}

/// Makes `path` a symbolic link to `target`, unless something has that name.
pub(crate) fn link_unless_taken(path: &Path, target: &Path) -> Result<()> {
    match std::os::unix::fs::symlink(target, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        linked => linked.map_err(failed(path, "create the link")),
    }
}

/// Removes a symbolic link, if there is one. Anything else with that name stays.
pub(crate) fn remove_link(path: &Path) -> Result<()> {
    if path.is_symlink() { fs::remove_file(path).map_err(failed(path, "remove the link")) } else { Ok(()) }
}

/// Creates a new folder that only this user can enter.
pub(crate) fn create_private_folder(path: &Path) -> Result<()> {
    rustix::fs::mkdir(path, rustix::fs::Mode::RWXU)
        .map_err(|errno| failed(path, "create the folder")(errno.into()))
}

/// Whether the file belongs to the user of this process.
pub(crate) fn is_own(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|found| found.st_uid == rustix::process::geteuid().as_raw())
}

/// The absolute path of an existing file or folder.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf> {
    fs::canonicalize(path).map_err(failed(path, "find it"))
}

/// The absolute path of a program. It keeps symbolic links, so each start follows a link to the
/// newest release.
pub(crate) fn absolute_program(path: &Path) -> Result<PathBuf> {
    std::path::absolute(path).map_err(failed(path, "find it"))
}

/// Whether files below `path` are in memory, as in many temporary directories, and not on a disk.
pub(crate) fn is_in_memory(path: &Path) -> Result<bool> {
    let asked = rustix::fs::statfs(path).map_err(io::Error::from);
    asked.map(|found| found.f_type == TMPFS).map_err(failed(path, "read the type of its file system"))
}

pub(crate) fn read(path: &Path) -> Result<String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(TEXT_BYTES_MAX).read_to_string(&mut text))
        .map_err(failed(path, "read it"))?;
    Ok(text)
}

/// Reads a small file, or returns `None` if it does not exist.
pub(crate) fn read_if_there(path: &Path) -> Result<Option<String>> {
    match read(path) {
        Ok(text) => Ok(Some(text)),
        Err(CliError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The read permissions of a new file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Everyone.
    Public,
    /// Only the owner, for private keys.
    Owner,
    /// The owner and the group with this id, for the files of a service.
    Group(u32),
}

/// Fails if one of the paths exists, also as a dangling link.
pub(crate) fn check_absent(paths: impl IntoIterator<Item = PathBuf>) -> Result<()> {
    let found = paths.into_iter().find(|path| path.symlink_metadata().is_ok());
    found.map_or(Ok(()), |path| Err(CliError::ForeignFile { path }))
}

/// Fails if the path exists, unless `is_own` recognizes the text of the file.
pub(crate) fn check_own(path: &Path, is_own: impl FnOnce(&str) -> bool) -> Result<()> {
    if read(path).is_ok_and(|text| is_own(&text)) { Ok(()) } else { check_absent([path.to_owned()]) }
}

/// A new path in `dir`, for a folder that the command removes again. A process id would repeat in containers.
pub(crate) fn scratch(dir: &Path, purpose: &str) -> PathBuf {
    dir.join(format!("tidelog-{purpose}-{:016x}", fastrand::u64(..)))
}

/// Writes a result to a file that the user has named. Unlike [`replace`], it touches no other file.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).map_err(failed(path, "write it"))
}

/// Replaces the file at `path` atomically: readers see the old or the new text, also after a crash.
pub(crate) fn replace(path: &Path, text: &str, access: Access) -> Result<()> {
    replace_bytes(path, text.as_bytes(), access)
}

/// As [`replace`], for any bytes.
pub(crate) fn replace_bytes(path: &Path, bytes: &[u8], access: Access) -> Result<()> {
    let temporary = path.with_extension("tidelog-new");
    let mode = match access {
        Access::Public => 0o644,
        Access::Owner | Access::Group(_) => 0o600,
    };
    let write = || {
        // A file that an interrupted call left would keep its permissions, which may allow everyone
        // to read.
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }

        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
        match access {
            Access::Group(group) => share(&file, group, 0o640)?,
            Access::Public | Access::Owner => owners::hand_over(&temporary, path)?,
        }

        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
    };
    write().map_err(failed(path, "write it"))
}

/// Appends to a file, durably. An existing file keeps its owner, its mode and its bytes. Only the owner can read a new one.
pub(crate) fn append_secret(path: &Path, text: &str) -> Result<()> {
    let write = || {
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        File::open(fs::canonicalize(path)?.with_file_name("."))?.sync_all()
    };
    write().map_err(failed(path, "write it"))
}

/// Sets the group, and then the mode, whatever the umask.
fn share(file: &File, group: u32, mode: u32) -> io::Result<()> {
    std::os::unix::fs::fchown(file, None, Some(group))?;
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// The id of the group that owns `path`.
pub(crate) fn group_of(path: &Path) -> io::Result<u32> {
    fs::metadata(path).map(|found| found.gid())
}

/// Creates the folder if it is missing, and lets only its owner and this group read it.
pub(crate) fn create_for_group(path: &Path, group: u32) -> Result<()> {
    let create = || fs::create_dir_all(path).and_then(|()| share(&File::open(path)?, group, 0o750));
    create().map_err(failed(path, "give the folder to the service"))
}

/// Writes a value as TOML below the comment `head`.
pub(crate) fn write_toml(path: &Path, head: &str, value: &impl Serialize) -> Result<()> {
    let text = toml::to_string(value)
        .map_err(|error| CliError::Layout { path: path.to_owned(), what: error.to_string() })?;
    replace(path, &format!("{head}{text}"), Access::Public)
}

/// Removes a folder and its contents. Only for folders that this command created.
pub fn remove_folder(path: &Path) -> Result<()> {
    fs::remove_dir_all(path).map_err(failed(path, "remove the folder"))
}

/// Whether `path` is a folder without entries.
pub(crate) fn is_empty_folder(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// Renames a file, and replaces the one at `to`. That is atomic, and durable on return.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    let sync = |()| File::open(to.parent().unwrap_or(Path::new(".")))?.sync_all();
    fs::rename(from, to).and_then(sync).map_err(failed(from, "rename it"))
}

/// Renames a file or folder to the first free name of `NAME.replaced-1`, `NAME.replaced-2` and so on.
/// Returns the new path, or `None` if the folder does not exist.
pub(crate) fn move_away(path: &Path) -> Result<Option<PathBuf>> {
    if !exists(path) {
        return Ok(None);
    }

    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let free = (1..=REPLACED_MAX)
        .map(|number| path.with_file_name(format!("{name}.replaced-{number}")))
        .find(|free| !exists(free));
    let full = io::Error::other(format!("{REPLACED_MAX} replaced folders exist here already"));
    let free = free.ok_or(full).map_err(failed(path, "rename it"))?;
    fs::rename(path, &free).map_err(failed(path, "rename it"))?;
    Ok(Some(free))
}

pub(crate) fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(failed(path, "open it"))
}

pub(crate) fn exists(path: &Path) -> bool {
    path.try_exists().unwrap_or(false)
}

pub(crate) fn open_log(path: &Path) -> Result<File> {
    OpenOptions::new().create(true).append(true).open(path).map_err(failed(path, "open the log"))
}

/// Creates a file that only this user can read. It must not exist.
pub(crate) fn create_private(path: &Path) -> Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(failed(path, "create it"))
}

/// The lines within the last `bytes` of a file. A part of a line is left out, unless there is nothing else.
pub(crate) fn tail(path: &Path, bytes: u64) -> Result<String> {
    let read = || {
        let mut file = File::open(path)?;
        let start = file.metadata()?.len().saturating_sub(bytes);
        file.seek(SeekFrom::Start(start))?;
        let mut end = Vec::new();
        file.take(bytes).read_to_end(&mut end)?;
        let text = String::from_utf8_lossy(&end);
        let whole = text.split_once('\n').map(|(_, rest)| rest).filter(|rest| start > 0 && !rest.is_empty());
        io::Result::Ok(whole.unwrap_or(&text).to_owned())
    };
    read().map_err(failed(path, "read it"))
}

/// The last `count` lines of a log, joined by ` | `; empty if it cannot be read.
#[must_use]
pub fn last_lines(path: &Path, count: usize) -> String {
    let text = tail(path, TAIL_BYTES).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join(" | ")
}

/// Whether any process holds the lock of a directory, also one that is not visible from here.
/// Creates no file.
pub(crate) fn is_locked(dir: &Path) -> Result<bool> {
    let path = dir.join(LOCK);
    let file = match OpenOptions::new().write(true).open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(failed(&path, "open the lock")(error)),
    };
    Ok(FolderLock::take(file).map_err(failed(&path, "lock it"))?.is_none())
}

/// Locks a directory until the returned lock is dropped. The system also releases it when the process
/// ends.
pub(crate) fn lock_folder(dir: &Path) -> Result<FolderLock> {
    let path = dir.join(LOCK);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .and_then(|file| owners::hand_over(&path, &path).map(|()| file))
        .map_err(failed(&path, "open the lock"))?;
    let lock = FolderLock::take(file).map_err(failed(&path, "lock it"))?;
    lock.ok_or_else(|| CliError::DirectoryBusy { dir: dir.to_owned() })
}

/// The lock of a directory.
///
/// Closing the file would not always release it: a process that another thread starts inherits the
/// descriptor, and keeps the lock until it runs its program. So this releases it explicitly.
#[derive(Debug)]
pub(crate) struct FolderLock(File);

impl FolderLock {
    /// Returns `None` if another holder has the lock.
    fn take(file: File) -> io::Result<Option<Self>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(source)) => Err(source),
        }
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock, a moment later at most.
        self.0.unlock().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `down` reported an unrecorded process although the lock was dropped. Another thread was just
    /// starting a process, which had inherited the descriptor.
    #[test]
    fn a_dropped_lock_is_free_although_a_starting_process_has_the_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock_folder(dir.path()).unwrap();
        let inherited = held.0.try_clone().unwrap();
        assert!(is_locked(dir.path()).unwrap());
        drop(held);
        assert!(!is_locked(dir.path()).unwrap());
        drop(inherited);
    }
}
