//! Moves a file or directory to a path that may lie on another file system.
//!
//! Part of a data directory may be a mount point or a link to another disk, and `rename` does not
//! work across file systems. In that case:
//! 1. Everything is copied to `<to>.moving`, next to the destination, and synced including all
//!    names.
//! 2. The copy is renamed to its final name and the directory is synced.
//! 3. The original is removed.
//!
//! After a crash before step 2 the original is complete, and repeating the move replaces the
//! partial copy. After a crash after step 2 the copy is complete. Repeating the move then removes
//! the rest of a directory, or copies a file again.
//!
//! Links are not followed. If another file system is mounted below the original, the move is
//! refused.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::io_errors::if_there;
use super::salvage::Salvage;
use super::{EntryKind, File, OpenMode, Position, Storage, parent};

/// Bytes copied per step.
const STEP: u64 = 256 << 10;
/// Limit of directories in one tree.
const DIRECTORIES_MAX: usize = 100_000;

/// What to do about unreadable bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnreadablePolicy {
    /// Move nothing.
    Refuse,
    /// Fill these bytes of the copy with a pattern.
    Fill,
}

/// A byte range of a file that could not be read.
pub(crate) type RefusedRange = (PathBuf, Range<u64>);

/// Moves `from` to `to` and replaces an existing file. As after a rename, the caller must sync both
/// directories.
///
/// # Errors
/// The operating system's error. Either the original or the copy is complete.
pub fn move_to(storage: &dyn Storage, from: &Path, to: &Path) -> io::Result<()> {
    match storage.rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }

    let kind = kind_of(storage, from)?;
    if kind != EntryKind::Directory || storage.facts(to).is_err() {
        let mut staged = OsString::from(to);
        staged.push(".moving");
        let staged = PathBuf::from(staged);
        remove_if_there(storage, &staged)?;
        copy_to(storage, from, &staged, UnreadablePolicy::Refuse)?;
        storage.rename(&staged, to)?;
    }

    // Also needed if the copy was already there: the process that renamed it may have died before
    // this sync.
    storage.sync_dir(parent(to))?;
    remove_tree(storage, from, kind)
}

/// Copies the file or directory `from` to `to`, which must not exist. The copy is synced on return,
/// except for the name `to`. After an error the partial copy is removed if possible. Returns the
/// ranges that were filled with a pattern.
pub(crate) fn copy_to(
    storage: &dyn Storage,
    from: &Path,
    to: &Path,
    unreadable: UnreadablePolicy,
) -> io::Result<Vec<RefusedRange>> {
    let copied = match kind_of(storage, from)? {
        EntryKind::File => copy_file(storage, from, to, unreadable),
        EntryKind::Directory => copy_directory(storage, from, to, unreadable),
        EntryKind::Other => Err(io::Error::new(ErrorKind::Unsupported, "neither a file nor a directory")),
    };
    if copied.is_err()
        && let Err(error) = remove_if_there(storage, to)
    {
        tracing::warn!(path = %to.display(), %error, "a part of a copy is left");
    }
    copied
}

fn copy_directory(
    storage: &dyn Storage,
    from: &Path,
    to: &Path,
    unreadable: UnreadablePolicy,
) -> io::Result<Vec<RefusedRange>> {
    let found = tree(storage, from)?;
    let device = storage.facts(from)?.device;
    let there = |path: &Path| path.strip_prefix(from).map(|below| to.join(below)).map_err(io::Error::other);
    for dir in &found.directories {
        if storage.facts(dir)?.device != device {
            let said = format!("another file system is mounted at {}", dir.display());
            return Err(io::Error::new(ErrorKind::ResourceBusy, said));
        }
        storage.create_dir(&there(dir)?)?;
    }

    let mut refused = Vec::new();
    for (file, kind) in &found.files {
        if *kind != EntryKind::File {
            let said = format!("{} is neither a file nor a directory", file.display());
            return Err(io::Error::new(ErrorKind::Unsupported, said));
        }
        refused.extend(copy_file(storage, file, &there(file)?, unreadable)?);
    }

    found.directories.iter().rev().try_for_each(|dir| storage.sync_dir(&there(dir)?))?;
    Ok(refused)
}

fn copy_file(
    storage: &dyn Storage,
    from: &Path,
    to: &Path,
    unreadable: UnreadablePolicy,
) -> io::Result<Vec<RefusedRange>> {
    let file = storage.open(from, OpenMode::Read)?;
    let copy_all = |source: &dyn File| -> io::Result<()> {
        let copy = storage.open(to, OpenMode::CreateNew)?;
        copy_range(source, 0, source.len()?, copy.as_ref())?;
        copy.sync()
    };
    match unreadable {
        UnreadablePolicy::Refuse => copy_all(file.as_ref()).map(|()| Vec::new()),
        UnreadablePolicy::Fill => {
            let source = Salvage::new(file);
            copy_all(&source)?;
            Ok(source.all_refused().into_iter().map(|range| (from.to_path_buf(), range)).collect())
        }
    }
}

/// Copies the bytes `start..end` of `from` to the beginning of `to`.
pub(crate) fn copy_range(from: &dyn File, start: u64, end: u64, to: &dyn File) -> io::Result<()> {
    let mut at = start;
    while at < end {
        let step = (end - at).min(STEP);
        let mut buf = vec![0; usize::try_from(step).map_err(|_| ErrorKind::FileTooLarge)?];
        from.read_at(Position(at), &mut buf)?;
        to.write_at(Position(at - start), &[&buf])?;
        at += step;
    }
    Ok(())
}

/// The files and directories of a tree.
pub(crate) struct Tree {
    pub(crate) files: Vec<(PathBuf, EntryKind)>,
    /// Parents before their children.
    pub(crate) directories: Vec<PathBuf>,
}

/// Lists everything below the directory `root`, including `root`.
pub(crate) fn tree(storage: &dyn Storage, root: &Path) -> io::Result<Tree> {
    let mut found = Tree { files: Vec::new(), directories: Vec::new() };
    let mut waiting = vec![root.to_path_buf()];
    while let Some(dir) = waiting.pop() {
        if found.directories.len() >= DIRECTORIES_MAX {
            return Err(io::Error::other("too many directories"));
        }
        for entry in storage.list(&dir)? {
            let path = dir.join(&entry.name);
            match entry.kind {
                EntryKind::Directory => waiting.push(path),
                EntryKind::File | EntryKind::Other => found.files.push((path, entry.kind)),
            }
        }
        found.directories.push(dir);
    }
    Ok(found)
}

/// Removes a file, or a directory with its content. A mount point is emptied but stays.
pub(crate) fn remove_tree(storage: &dyn Storage, root: &Path, kind: EntryKind) -> io::Result<()> {
    if kind != EntryKind::Directory {
        return storage.remove(root);
    }

    let found = tree(storage, root)?;
    found.files.iter().try_for_each(|(file, _)| storage.remove(file))?;
    for dir in found.directories.iter().rev() {
        match storage.remove_dir(dir) {
            Err(error) if error.kind() == ErrorKind::ResourceBusy && dir == root => {}
            removed => removed?,
        }
    }
    Ok(())
}

pub(crate) fn remove_if_there(storage: &dyn Storage, path: &Path) -> io::Result<()> {
    if_there(kind_of(storage, path))?.map_or(Ok(()), |kind| remove_tree(storage, path, kind))
}

/// The kind of the entry at `path`. Does not open it, since opening a pipe blocks until its other
/// end is open.
pub(crate) fn kind_of(storage: &dyn Storage, path: &Path) -> io::Result<EntryKind> {
    let entries = storage.list(parent(path))?;
    let found =
        entries.into_iter().find(|entry| path.file_name().is_some_and(|name| name == entry.name.as_str()));
    Ok(found.ok_or(ErrorKind::NotFound)?.kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};
    use crate::storage::{read_whole, replace_file};

    /// A directory on another disk than `/data`, with one file at its top and one below.
    fn disk() -> SimDisk {
        let disk = SimDisk::new(1);
        disk.create_dir(Path::new("/data/logs/7/0")).unwrap();
        disk.mount(Path::new("/data/logs"));
        replace_file(&disk, Path::new("/data/logs/7/top"), b"one").unwrap();
        replace_file(&disk, Path::new("/data/logs/7/0/below"), b"two").unwrap();
        for dir in ["/", "/data", "/data/logs", "/data/logs/7"] {
            disk.sync_dir(Path::new(dir)).unwrap();
        }
        disk
    }

    fn contents(disk: &SimDisk, root: &str) -> Option<Vec<Vec<u8>>> {
        let read = |name| read_whole(disk, &Path::new(root).join(name), 9).ok();
        ["top", "0/below"].into_iter().map(read).collect()
    }

    #[test]
    fn a_directory_is_moved_whole_to_another_disk_whatever_interrupts_the_move() {
        let from = Path::new("/data/logs/7");
        let to = Path::new("/data/moved");
        let whole = Some(vec![b"one".to_vec(), b"two".to_vec()]);
        let mut stop = 1;
        loop {
            let disk = disk();
            disk.stop_at(disk.changes() + stop);
            let done = move_to(&disk, from, to).is_ok();
            disk.crash(Crash::LoseUnsynced);

            let there = contents(&disk, "/data/moved");
            assert!(there == whole || contents(&disk, "/data/logs/7") == whole, "stopped at change {stop}");
            if disk.facts(from).is_ok() {
                move_to(&disk, from, to).unwrap();
            }

            assert_eq!(contents(&disk, "/data/moved"), whole, "stopped at change {stop}");
            if done {
                break;
            }
            stop += 1;
        }
        assert!(stop > 10, "a move has more steps than {stop}");
    }

    /// A killed process may have renamed the copy without syncing the directory.
    #[test]
    fn a_move_made_again_after_a_killed_process_survives_a_power_cut() {
        let from = Path::new("/data/logs/7");
        let to = Path::new("/data/moved");
        let mut stop = 1;
        loop {
            let disk = disk();
            disk.stop_at(disk.changes() + stop);
            let done = move_to(&disk, from, to).is_ok();
            disk.crash(Crash::ProcessOnly);
            if disk.facts(from).is_ok() {
                move_to(&disk, from, to).unwrap();
            }

            disk.sync_dir(Path::new("/data/logs")).unwrap();
            disk.crash(Crash::LoseUnsynced);
            let whole = Some(vec![b"one".to_vec(), b"two".to_vec()]);
            assert_eq!(contents(&disk, "/data/moved"), whole, "stopped at change {stop}");
            if done {
                break;
            }
            stop += 1;
        }
    }

    #[test]
    fn a_copy_on_a_full_disk_leaves_nothing_behind() {
        let disk = disk();
        disk.inject(Fault::next(Operation::Write, Failure::NoSpace).on_path("below"));
        move_to(&disk, Path::new("/data/logs/7"), Path::new("/data/moved")).unwrap_err();
        assert_eq!(disk.list(Path::new("/data")).unwrap().len(), 1);
        assert!(contents(&disk, "/data/logs/7").is_some());
    }

    /// Emptying a file system that is mounted below the directory would delete foreign files.
    #[test]
    fn what_is_mounted_below_is_not_moved() {
        let disk = disk();
        disk.mount(Path::new("/data/logs/7/0"));
        let refused = move_to(&disk, Path::new("/data/logs/7"), Path::new("/data/moved")).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ResourceBusy);
        assert!(contents(&disk, "/data/logs/7").is_some());
    }
}
