//! Detects that another program has deleted, moved or truncated a file of the raft log.
//!
//! Linux still accepts writes and syncs for an open file that was deleted, and frees the data with the last
//! file descriptor. A node would acknowledge entries that no restart finds. So after each sync, this file
//! looks up the path, which must still lead to the opened file. This costs one system call per sync.
//!
//! If another program truncates the file, later writes land behind a hole, where no start reads them. So each
//! lookup must also find at least the length that the previous lookup found. The raft log also changes the
//! length itself, which could hide a foreign truncation. So each such change begins with a lookup, under the
//! same lock. A start would take the hole for a torn tail. So after it has detected a truncation, the node
//! creates the empty file [`TRUNCATED`] in the directory, and the raft log then counts as damaged.
//!
//! Not here: a data directory that is deleted while nothing is written (`tidelog_node::runtime`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_engine::storage::{FileFacts, OpenMode, Storage, is_gone, parent};
use tidelog_wire::codes::Coded;

use super::RaftLogError;

/// Name of an empty file beside the files of the log. It says that one of them was truncated.
const TRUNCATED: &str = "truncated";

/// A file or directory is no longer where it was opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1280 {path}: not where this node opened it: the data directory or a part of it was deleted, moved, \
     or hidden by a new mount; further writes would be lost, so this process stops: if the directory was \
     moved, move it back, then restart the node"
)]
pub struct NotInPlace {
    /// The path.
    pub path: PathBuf,
}

impl From<NotInPlace> for io::Error {
    fn from(lost: NotInPlace) -> Self {
        Self::other(lost)
    }
}

impl NotInPlace {
    /// The [`NotInPlace`] inside an I/O error, if any.
    pub(super) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Another program has truncated a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[error(
    "E1108 {path}: expected at least {expected} bytes, found {found}: another program has truncated this \
     file of the raft log; further writes would be lost, so this process stops: keep that program away \
     from the directory, then restart the node"
)]
pub(super) struct Truncation {
    path: PathBuf,
    expected: u64,
    found: u64,
}

impl Truncation {
    /// The [`Truncation`] inside an I/O error, if any.
    pub(super) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// What is known about the length of a file.
enum Length {
    /// The length at the last lookup. Less if the log has shortened the file since.
    AtLeast(u64),
    /// A lookup found too few bytes. Every later check fails.
    Cut(Truncation),
}

/// An open file and its path.
pub(super) struct PlacedFile {
    storage: Arc<dyn Storage>,
    path: PathBuf,
    /// Device and inode. `None` if the system could not return them.
    opened: Option<FileFacts>,
    length: Mutex<Length>,
}

impl PlacedFile {
    /// The file that was just opened at `path`.
    pub(super) fn at(storage: &Arc<dyn Storage>, path: &Path) -> Self {
        let opened = storage.facts(path).ok();
        Self {
            storage: Arc::clone(storage),
            path: path.to_path_buf(),
            opened,
            length: Mutex::new(Length::AtLeast(0)),
        }
    }

    /// Runs `resize`, which keeps the first `len` bytes of the file. If the file was cut before, the next check fails.
    pub(super) fn resizing(&self, len: usize, resize: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut length = self.length.lock();
        if let Some(found) = self.storage.facts(&self.path).ok().filter(|found| self.is_opened(found)) {
            self.note_length(&mut length, found.len);
        }
        if let Length::AtLeast(known) = &mut *length {
            *known = u64::try_from(len).map_or(*known, |len| len.min(*known));
        }
        resize()
    }

    /// Fails if the path leads to nothing or to another file, or if the file has become shorter. Any
    /// other error of the lookup proves nothing.
    pub(super) fn check(&self) -> io::Result<()> {
        let mut length = self.length.lock();
        match self.storage.facts(&self.path) {
            Ok(found) if self.is_opened(&found) => self.note_length(&mut length, found.len),
            Err(error) if !is_gone(&error) => {}
            Ok(_) | Err(_) => return Err(NotInPlace { path: self.path.clone() }.into()),
        }
        match &*length {
            Length::AtLeast(_) => Ok(()),
            Length::Cut(truncated) => Err(io::Error::other(truncated.clone())),
        }
    }

    fn is_opened(&self, found: &FileFacts) -> bool {
        self.opened.is_none_or(|opened| (opened.device, opened.inode) == (found.device, found.inode))
    }

    fn note_length(&self, length: &mut Length, found: u64) {
        let Length::AtLeast(expected) = *length else { return };
        if found >= expected {
            *length = Length::AtLeast(found);
            return;
        }
        if let Err(error) = self.mark_as_truncated() {
            tracing::error!(%error, "cannot mark the raft log as truncated: a start may miss the loss");
        }
        *length = Length::Cut(Truncation { path: self.path.clone(), expected, found });
    }

    fn mark_as_truncated(&self) -> io::Result<()> {
        let dir = parent(&self.path);
        self.storage.open(&dir.join(TRUNCATED), OpenMode::CreateNew)?.sync()?;
        self.storage.sync_dir(dir)
    }
}

/// The damage of the log in `dir`, if a check has found one of its files truncated.
pub(super) fn marked_damage(storage: &dyn Storage, dir: &Path) -> io::Result<Option<RaftLogError>> {
    match storage.facts(&dir.join(TRUNCATED)) {
        Ok(_) => Ok(Some(RaftLogError::Damaged {
            path: dir.to_path_buf(),
            place: "open the raft log".to_owned(),
            expected: "data that was synced".to_owned(),
            found: "another program truncated a file while the node ran".to_owned(),
        })),
        Err(error) if is_gone(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::mem::ManuallyDrop;

    use tidelog_engine::storage::{read_whole, replace_file};
    use tidelog_wire::ids::GroupId;

    use super::super::tests::{SMALL, append, entry, open_engine_with};
    use super::*;
    use crate::raft_log::{EngineLog, RaftLog, SyncPolicy, sync_failed};

    /// Records the messages of failed syncs.
    #[derive(Debug, Default)]
    struct FailureRecorder(Mutex<Vec<String>>);

    impl SyncPolicy for FailureRecorder {
        fn run(&self, path: &Path, sync: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
            sync().inspect_err(|error| self.0.lock().push(sync_failed(path, error)))
        }
    }

    /// Regression: the data directory of a running node was deleted. The node continued for half a
    /// minute and acknowledged 3,000 records. Each was synced into a file without a name.
    #[test]
    fn a_write_into_a_deleted_file_is_not_taken_for_durable() {
        let dir = tempfile::tempdir().unwrap();
        let told = Arc::<FailureRecorder>::default();
        // Not dropped: its last sync would fail too, and raft-engine panics on that.
        let log = ManuallyDrop::new(open_engine_with(dir.path(), Arc::<FailureRecorder>::clone(&told)));
        log.write(&[append(1, vec![entry(1, 1, b"kept")])], true).unwrap();
        assert_eq!(told.0.lock().len(), 0);

        let raft = dir.path().join("raft");
        let storage = tidelog_engine::storage::os::OsStorage;
        for file in storage.list(&raft).unwrap() {
            storage.remove(&raft.join(file.name)).unwrap();
        }

        let write = || log.write(&[append(1, vec![entry(2, 1, b"lost")])], true);
        let written = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write));
        assert!(!matches!(written, Ok(Ok(()))), "nobody may acknowledge this");
        assert!(told.0.lock().iter().any(|said| said.starts_with("E1280 ")));
        assert_eq!(log.groups(), [GroupId(1)]);
    }

    /// Regression: the newest file of a running node's raft log was truncated, as one does with other
    /// logs when a disk fills. The node stayed healthy and acknowledged 285 records that no start could read.
    #[test]
    fn a_write_into_a_truncated_file_is_not_taken_for_durable() {
        let dir = tempfile::tempdir().unwrap();
        let told = Arc::<FailureRecorder>::default();
        // Not dropped: raft-engine panics if its last sync fails.
        let log = ManuallyDrop::new(open_engine_with(dir.path(), Arc::<FailureRecorder>::clone(&told)));
        log.write(&[append(1, vec![entry(1, 1, b"destroyed")])], true).unwrap();

        let raft = dir.path().join("raft");
        let storage = tidelog_engine::storage::os::OsStorage;
        for file in storage.list(&raft).unwrap().iter().filter(|file| file.name.ends_with(".raftlog")) {
            let file = storage.open(&raft.join(&file.name), OpenMode::ReadWrite);
            file.unwrap().truncate(0).unwrap();
        }

        let write = || log.write(&[append(1, vec![entry(2, 1, b"behind a hole")])], true);
        let written = std::panic::catch_unwind(std::panic::AssertUnwindSafe(write));
        assert!(!matches!(written, Ok(Ok(()))), "nobody may acknowledge this");
        assert!(told.0.lock().iter().any(|said| said.starts_with("E1108 ")));

        // One batch behind a hole looks like a torn tail. The copy stands for a restart: this log still has the lock.
        let copy = dir.path().join("copy");
        storage.create_dir(&copy).unwrap();
        for file in storage.list(&raft).unwrap() {
            let bytes = read_whole(&storage, &raft.join(&file.name), 1 << 20).unwrap();
            replace_file(&storage, &copy.join(&file.name), &bytes).unwrap();
        }

        let reopened = EngineLog::open(Arc::new(storage), &copy, SMALL, told);
        assert!(matches!(reopened, Err(RaftLogError::Damaged { .. })), "the loss is hidden");
    }

    /// Regression: the log gives a file its final length when it closes it. That hid a cut since the last sync.
    #[test]
    fn closing_a_file_does_not_hide_that_it_was_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let storage: Arc<dyn Storage> = Arc::new(tidelog_engine::storage::os::OsStorage);
        let path = dir.path().join("file");
        replace_file(storage.as_ref(), &path, b"entries, unused").unwrap();

        let file = storage.open(&path, OpenMode::ReadWrite).unwrap();
        let placed = PlacedFile::at(&storage, &path);
        placed.resizing(9, || file.truncate(9)).unwrap();
        placed.check().unwrap();

        file.truncate(0).unwrap();
        placed.resizing(7, || file.truncate(7)).unwrap();
        assert!(Truncation::within(&placed.check().unwrap_err()).is_some());
        assert!(marked_damage(storage.as_ref(), dir.path()).unwrap().is_some());
    }

    /// Regression: a backup was restored over the directory of a running node. The names existed,
    /// but led to other files.
    #[test]
    fn a_file_that_was_replaced_is_not_the_one_that_was_opened() {
        let dir = tempfile::tempdir().unwrap();
        let storage: Arc<dyn Storage> = Arc::new(tidelog_engine::storage::os::OsStorage);
        let path = dir.path().join("file");
        replace_file(storage.as_ref(), &path, b"opened").unwrap();

        let held = storage.open(&path, OpenMode::Read).unwrap();
        let placed = PlacedFile::at(&storage, &path);
        placed.check().unwrap();
        replace_file(storage.as_ref(), &path, b"put back").unwrap();
        let lost = placed.check().unwrap_err();
        assert_eq!(NotInPlace::within(&lost).unwrap().path, path);
        drop(held);
    }
}
