//! The one rule for the owner of new files: what root creates in the folder of another user belongs to that user.
//!
//! Only the node's user and root can enter a data directory, so operators run offline tools with `sudo`. A file of root
//! would keep the node from starting. SQLite gives its journals to the owner of the database for the same reason.
//!
//! | the folder belongs to | a new entry gets owner and group of |
//! |---|---|
//! | anybody, and all users may write to it | root |
//! | another user | the folder |
//! | root, as a mounted volume may | the file that it replaces, or the node's `identity` or `lock` beside it |
//!
//! That user can rename entries meanwhile. So the rule works on descriptors, follows no link to the entry, and gives away
//! no file that has a second name.
//!
//! raft-engine creates its files itself. They get their owner before their folder moves, and before the lock of the
//! directory ends. If the command is killed earlier, its repetition or the doctor's step corrects them.
//!
//! Commands write to a data directory or a raft volume only through [`OwnerKeepingStorage`]. `files` applies the rule to
//! certificates and locks.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, fstat, lstat, open, openat, stat, statat};
use rustix::process::geteuid;
use tidelog_engine::directory::raft_volume;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{DirEntry, DirectoryLock, File, FileFacts, OpenMode, Storage};

/// The node itself has created this folder of its data directory.
pub(crate) const IDENTITY: &str = "identity";

/// Applies the rule to the new entry at `path`, which will be renamed to `target`. Does nothing unless root calls it.
pub(crate) fn hand_over(path: &Path, target: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }

    let path = std::path::absolute(path)?;
    let Some((folder, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
    let folder = open(folder, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let of_folder = fstat(&folder)?;
    let beside = [target.file_name().unwrap_or(name), IDENTITY.as_ref(), crate::files::LOCK.as_ref()];
    let beside = beside.into_iter().filter_map(|name| statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW).ok());
    let owner = std::iter::once(of_folder).chain(beside).find(|found| found.st_uid != 0);
    let Some(owner) = owner.filter(|_| of_folder.st_mode & 0o002 == 0) else { return Ok(()) };
    let entry =
        match openat(&folder, name, OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()) {
            Err(rustix::io::Errno::LOOP | rustix::io::Errno::NOENT) => return Ok(()),
            opened => opened?,
        };
    let found = fstat(&entry)?;
    let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;

    if found.st_uid == 0 && (is_folder || found.st_nlink == 1) {
        std::os::unix::fs::fchown(&entry, Some(owner.st_uid), Some(owner.st_gid))?;
        // The engine syncs only the data of a file.
        rustix::fs::fsync(&entry)?;
    }
    Ok(())
}

/// Applies the rule to `path`, and to its entries if it is a folder.
fn hand_over_with_entries(path: &Path) -> io::Result<()> {
    hand_over(path, path)?;
    // A link of the node's user must not lead root to the folder of somebody else.
    let owners = lstat(path).ok().zip(stat(path).ok());
    let is_own = owners.is_some_and(|(link, folder)| link.st_uid == 0 || link.st_uid == folder.st_uid);
    let entries =
        if geteuid().is_root() && is_own && path.is_dir() { OsStorage.list(path)? } else { Vec::new() };
    entries.iter().map(|entry| path.join(&entry.name)).try_for_each(|entry| hand_over(&entry, &entry))
}

/// Gives a new raft volume to the user of `data_dir`, if it is an empty folder of root. Does nothing unless root calls it.
pub(crate) fn hand_over_volume(volume: &Path, data_dir: &Path) -> io::Result<()> {
    // The move itself reports a path that it cannot use.
    let (Ok(found), Ok(owner)) = (stat(volume), stat(data_dir.join(IDENTITY))) else { return Ok(()) };
    let is_empty = OsStorage.list(volume).is_ok_and(|entries| entries.is_empty());
    if geteuid().is_root() && found.st_uid == 0 && found.st_mode & 0o002 == 0 && owner.st_uid != 0 && is_empty
    {
        let folder = open(volume, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        std::os::unix::fs::fchown(&folder, Some(owner.st_uid), Some(owner.st_gid))?;
        rustix::fs::fchmod(&folder, Mode::RWXU)?;
    }
    Ok(())
}

/// The lock of a data directory or a raft volume.
#[derive(Debug)]
struct Lock {
    held: Box<dyn DirectoryLock>,
    raft_log: PathBuf,
}

impl DirectoryLock for Lock {
    fn is_in_place(&self) -> io::Result<bool> {
        self.held.is_in_place()
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = hand_over_with_entries(&self.raft_log) {
            let path = self.raft_log.display();
            crate::output::warn(&format!("{path} may have files of root ({error}): run `tidelog doctor`"));
        }
    }
}

/// The files of the operating system, with the rule above.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnerKeepingStorage;

impl Storage for OwnerKeepingStorage {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = OsStorage.open(path, mode)?;
        if mode == OpenMode::CreateNew {
            hand_over(path, path)?;
        }
        Ok(file)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let dir = std::path::absolute(dir)?;
        let new: Vec<&Path> = dir.ancestors().take_while(|folder| stat(*folder).is_err()).collect();
        OsStorage.create_dir(&dir)?;
        new.into_iter().rev().try_for_each(|folder| hand_over(folder, folder))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirectoryLock>> {
        let held = OsStorage.lock(path)?;
        hand_over(path, path)?;
        Ok(Box::new(Lock { held, raft_log: path.with_file_name(raft_volume::LOG) }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        OsStorage.list(dir)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        OsStorage.remove_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        hand_over_with_entries(from)?;
        OsStorage.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsStorage.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsStorage.sync_dir(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        OsStorage.free_bytes(dir)
    }

    fn facts(&self, path: &Path) -> io::Result<FileFacts> {
        OsStorage.facts(path)
    }

    fn handles_max(&self) -> Option<usize> {
        OsStorage.handles_max()
    }
}
