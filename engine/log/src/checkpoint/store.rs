//! Writes, loads and removes the checkpoint files in `DATA/checkpoints/<group>/`.
//!
//! A raft group needs a valid checkpoint after any crash, and also if one file is damaged. So the two newest
//! checkpoints of each raft group are kept.
//!
//! A crash at any point leaves at least the previous files. A new file gets its name only after it is synced,
//! and its name is synced before an older file is removed. [`list`] ignores a leftover `.tmp` file.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};
use tidelog_wire::lengths::wide;

use super::table::{self, CheckpointAction, CheckpointObservation, Row};
use super::{CHECKPOINT_BYTES_MAX, Checkpoint, CheckpointFault, EntryId};
use crate::invariants::BrokenLog;
use crate::storage::io_errors::if_there;
use crate::storage::{
    EntryKind, OpenMode, Storage, WHOLE_FILE, create_dir_durably, read_whole, replace_file,
};

/// Checkpoints kept per raft group.
pub(crate) const KEPT: usize = 2;

/// A checkpoint could not be written or loaded.
#[derive(Debug, thiserror::Error, Coded)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum CheckpointError {
    /// A file operation failed.
    #[error(
        "E0220 {path}: cannot {action}: {source}; nothing was compacted: check the disk, then restart the node"
    )]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The checkpoint is larger than the limit for reading. Nothing was written.
    #[error(
        "E0224 the checkpoint of raft group {group} is {bytes} bytes long, the limit is {max}; nothing was written and the \
         older checkpoints remain: delete channels that are not needed"
    )]
    TooLarge { group: GroupId, bytes: u64, max: u64 },
    /// The state of a log contradicts itself: a bug, or damaged memory. The log is fenced, nothing was
    /// written, and the older checkpoints remain.
    #[error(transparent)]
    Broken(#[from] BrokenLog),
    /// The newest checkpoint was written by a newer release. Nothing was changed.
    #[error(
        "E0225 {path}: {fault}; raft group {group} does not start and nothing was changed: start the release that wrote it"
    )]
    Newer { path: PathBuf, group: GroupId, fault: CheckpointFault },
    /// None of a raft group's checkpoints is valid.
    #[error(
        "E0221 {dir}: none of the {count} checkpoints of raft group {group} is valid (newest: {fault}); \
         the replica does not start and nothing was changed: do not restore an old copy; in a cluster the other nodes rebuild this replica"
    )]
    AllBad {
        dir: PathBuf,
        group: GroupId,
        count: usize,
        /// Last entry covered by the newest checkpoint, according to its file name.
        newest: EntryId,
        fault: Box<CheckpointFault>,
        /// At least one of them could not be read because of a disk error. It may be readable
        /// later.
        refused: bool,
    },
}

impl CheckpointError {
    /// The row of the decision table for this error.
    pub(crate) const fn row(&self) -> &'static str {
        match self {
            Self::AllBad { .. } => "checkpoint_none_valid",
            Self::Newer { .. } => "checkpoint_newer_format",
            Self::Io { .. } | Self::TooLarge { .. } | Self::Broken(_) => "unlisted",
        }
    }

    /// Whether checkpoints exist but none is valid.
    pub(crate) const fn is_all_bad(&self) -> bool {
        matches!(self, Self::AllBad { .. })
    }

    /// Whether the disk was full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { source, .. } => crate::storage::io_errors::is_full(source),
            Self::TooLarge { .. } | Self::Broken(_) | Self::Newer { .. } | Self::AllBad { .. } => false,
        }
    }

    /// Whether the cause was a lack of disk space or file descriptors, and no sync failed. A later
    /// checkpoint may then succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Io { source, .. } => self.is_full() || crate::storage::io_errors::is_out_of_handles(source),
            Self::TooLarge { .. } | Self::Broken(_) | Self::Newer { .. } | Self::AllBad { .. } => false,
        }
    }
}

/// Result of loading a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointVerdict {
    /// The newest file is valid.
    Newest,
    /// At least one newer file is damaged and an older one is used. This means a longer replay.
    FellBack {
        /// The damaged files, newest first, and why each is not valid.
        bad: Vec<(EntryId, CheckpointFault)>,
    },
}

/// Result of [`crate::replica::Engine::load_checkpoint`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedCheckpoint {
    /// The newest valid checkpoint.
    pub newest: Checkpoint,
    /// Last entry of the valid checkpoint before it. The raft log may be compacted up to this
    /// entry. If it is `None`, the raft log must not be compacted.
    pub older: Option<EntryId>,
    /// Which file was used.
    pub verdict: CheckpointVerdict,
}

/// The checkpoint directory of a raft group.
pub(crate) fn group_dir(data: &Path, group: GroupId) -> PathBuf {
    data.join("checkpoints").join(group.to_string())
}

/// File name of a checkpoint: raft index and term, 20 digits each.
pub(crate) fn file_name(entry: EntryId) -> String {
    format!("{:020}-{:020}.ckpt", entry.index.get(), entry.term.get())
}

fn parse_name(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_suffix(".ckpt")?.split_once('-')?;
    let entry = EntryId { index: RaftIndex(index.parse().ok()?), term: Term(term.parse().ok()?) };
    (file_name(entry) == name).then_some(entry)
}

/// Lists the checkpoints of a raft group by name, newest first. Empty if the group has none.
pub(crate) fn list(storage: &dyn Storage, dir: &Path) -> Result<Vec<EntryId>, CheckpointError> {
    let entries =
        if_there(storage.list(dir)).map_err(|source| failed(dir, "list the checkpoints", source))?;
    let mut found: Vec<EntryId> = entries
        .iter()
        .flatten()
        .filter(|entry| entry.kind == EntryKind::File)
        .filter_map(|entry| parse_name(&entry.name))
        .collect();
    found.sort_by(|one, other| other.cmp(one));
    Ok(found)
}

/// Writes `checkpoint` durably and keeps the other files. Refuses a checkpoint that is too large for
/// [`read`]. Returns its size in bytes.
pub(crate) fn write(
    storage: &dyn Storage,
    data: &Path,
    checkpoint: &Checkpoint,
) -> Result<u64, CheckpointError> {
    write_within(storage, data, checkpoint, CHECKPOINT_BYTES_MAX)
}

/// [`write()`] with a different size limit.
pub(super) fn write_within(
    storage: &dyn Storage,
    data: &Path,
    checkpoint: &Checkpoint,
    bytes_max: u64,
) -> Result<u64, CheckpointError> {
    let encoded = checkpoint.encode();
    let bytes = wide(encoded.len());
    if bytes > bytes_max {
        return Err(CheckpointError::TooLarge { group: checkpoint.group, bytes, max: bytes_max });
    }

    let dir = group_dir(data, checkpoint.group);
    create_dir_durably(storage, data, &dir).map_err(|source| failed(&dir, "make the directory", source))?;
    let path = dir.join(file_name(checkpoint.applied));
    replace_file(storage, &path, &encoded).map_err(|source| failed(&path, "write the checkpoint", source))?;
    Ok(bytes)
}

/// Whether a checkpoint whose write failed may nevertheless exist under its final name.
pub(crate) fn may_be_there(storage: &dyn Storage, data: &Path, checkpoint: &Checkpoint) -> bool {
    let path = group_dir(data, checkpoint.group).join(file_name(checkpoint.applied));
    !storage.open(&path, OpenMode::Read).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Removes all checkpoints of a raft group except those in `kept`.
pub(crate) fn remove_others(
    storage: &dyn Storage,
    dir: &Path,
    kept: &[EntryId],
) -> Result<(), CheckpointError> {
    let mut removed = false;
    for entry in list(storage, dir)? {
        if !kept.contains(&entry) {
            let path = dir.join(file_name(entry));
            storage.remove(&path).map_err(|source| failed(&path, "remove an old checkpoint", source))?;
            removed = true;
        }
    }

    if removed {
        storage.sync_dir(dir).map_err(|source| failed(dir, "sync the directory", source))?;
    }
    Ok(())
}

/// Reads one file and compares its content with its name.
pub(crate) fn read(
    storage: &dyn Storage,
    dir: &Path,
    group: GroupId,
    entry: EntryId,
) -> Result<Checkpoint, CheckpointFault> {
    let path = dir.join(file_name(entry));
    let bytes = match read_whole(storage, &path, CHECKPOINT_BYTES_MAX) {
        Ok(bytes) => Bytes::from(bytes),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => return Err(CheckpointFault::NotACheckpoint),
        Err(error) => {
            return Err(CheckpointFault::Unreadable { kind: error.kind(), errno: error.raw_os_error() });
        }
    };
    Checkpoint::decode(&bytes).and_then(|checkpoint| {
        if checkpoint.group == group && checkpoint.applied == entry {
            Ok(checkpoint)
        } else {
            Err(CheckpointFault::Misplaced)
        }
    })
}

/// Reads the kept checkpoints of each raft group, one after the other. Leaves out folders that cannot be
/// listed.
pub(crate) fn peek<'a>(
    storage: &'a dyn Storage,
    data: &'a Path,
) -> impl Iterator<Item = (PathBuf, Result<Checkpoint, CheckpointFault>)> + 'a {
    groups(storage, data).unwrap_or_default().into_iter().flat_map(move |group| {
        let dir = group_dir(data, group);
        let kept = list(storage, &dir).unwrap_or_default().into_iter();
        kept.map(move |one| (dir.join(file_name(one)), read(storage, &dir, group, one)))
    })
}

/// Result of [`crate::replica::Engine::verify_checkpoints`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedCheckpoints {
    /// Size of the files.
    pub bytes: u64,
    /// The damaged files, and why each is not valid.
    pub bad: Vec<(PathBuf, CheckpointFault)>,
}

/// Reads the kept checkpoints of a raft group from the disk, not from the page cache, and verifies them.
pub(crate) fn verify(
    storage: &dyn Storage,
    data: &Path,
    group: GroupId,
) -> Result<VerifiedCheckpoints, CheckpointError> {
    let dir = group_dir(data, group);
    let mut verified = VerifiedCheckpoints::default();
    for entry in list(storage, &dir)?.into_iter().take(KEPT) {
        let path = dir.join(file_name(entry));
        if let Ok(file) = storage.open(&path, OpenMode::Read) {
            file.drop_cached(WHOLE_FILE);
            verified.bytes = verified.bytes.saturating_add(file.len().unwrap_or(0));
        }
        match read(storage, &dir, group, entry) {
            // A newer checkpoint has replaced it meanwhile.
            Ok(_) | Err(CheckpointFault::Unreadable { kind: ErrorKind::NotFound, .. }) => {}
            Err(fault) => verified.bad.push((path, fault)),
        }
    }
    Ok(verified)
}

/// Loads the newest valid checkpoint of a raft group.
pub(crate) fn load(
    storage: &dyn Storage,
    data: &Path,
    group: GroupId,
) -> Result<Option<ValidCheckpoints>, CheckpointError> {
    let dir = group_dir(data, group);
    let entries = list(storage, &dir)?;
    let mut valid = Vec::new();
    let mut bad = Vec::new();
    let mut rows = Vec::new();

    for entry in &entries {
        // After two valid checkpoints the remaining files are surplus, whatever they contain.
        let read = (valid.len() < KEPT).then(|| read(storage, &dir, group, *entry));
        let (seen, fault) = match &read {
            Some(Err(fault)) => (CheckpointObservation::of(*fault), Some(*fault)),
            Some(Ok(_)) | None => (CheckpointObservation::Valid, None),
        };
        let row = table::decide(valid.len(), seen);
        rows.push(row.name);

        match (row.verdict, read, fault) {
            (CheckpointAction::Newest | CheckpointAction::Older, Some(Ok(checkpoint)), _) => {
                valid.push(checkpoint);
            }
            (CheckpointAction::PassOver, _, Some(fault)) => bad.push((*entry, fault)),
            (CheckpointAction::Refuse, _, Some(fault)) => {
                return Err(CheckpointError::Newer { path: dir.join(file_name(*entry)), group, fault });
            }
            (
                CheckpointAction::Newest
                | CheckpointAction::Older
                | CheckpointAction::Surplus
                | CheckpointAction::PassOver
                | CheckpointAction::Quarantine
                | CheckpointAction::Remove
                | CheckpointAction::Done
                | CheckpointAction::FromFiles
                | CheckpointAction::Refuse,
                _,
                _,
            ) => {}
        }
    }

    let end = table::decide(
        valid.len(),
        if bad.is_empty() { CheckpointObservation::NoMore } else { CheckpointObservation::NoMoreGood },
    );
    rows.push(end.name);
    if let (CheckpointAction::Refuse, Some((newest, fault))) = (end.verdict, bad.first()) {
        let count = entries.len();
        let newest = *newest;
        let fault = Box::new(*fault);
        let refused = bad.iter().any(|(_, fault)| matches!(fault, CheckpointFault::Unreadable { .. }));
        return Err(CheckpointError::AllBad { dir, group, count, newest, fault, refused });
    }

    debug_assert!(
        valid.len() <= KEPT && valid.is_sorted_by(|newer, older| newer.applied > older.applied),
        "at most two checkpoints are loaded, the newest first"
    );
    let mut valid = valid.into_iter();
    Ok(valid.next().map(|newest| ValidCheckpoints { newest, older: valid.next(), bad, rows }))
}

/// Entries in a raft group's directory that are not checkpoints, with the table row for each.
pub(crate) fn strays(
    storage: &dyn Storage,
    dir: &Path,
) -> Result<Vec<(PathBuf, &'static Row)>, CheckpointError> {
    let entries = storage.list(dir).map_err(|source| failed(dir, "list", source))?;
    let mut found = Vec::new();
    for entry in entries {
        let unfinished = entry.name.strip_suffix(".tmp").is_some_and(|name| parse_name(name).is_some());
        let seen = match entry.kind {
            EntryKind::File if parse_name(&entry.name).is_some() => continue,
            EntryKind::File if unfinished => CheckpointObservation::Unfinished,
            EntryKind::File | EntryKind::Directory | EntryKind::Other => CheckpointObservation::UnknownName,
        };
        found.push((dir.join(&entry.name), table::decide(0, seen)));
    }
    Ok(found)
}

/// The two newest valid checkpoints.
#[derive(Clone, Debug)]
pub(crate) struct ValidCheckpoints {
    pub(crate) newest: Checkpoint,
    pub(crate) older: Option<Checkpoint>,
    /// Damaged files that were skipped, newest first.
    pub(crate) bad: Vec<(EntryId, CheckpointFault)>,
    /// The table rows that applied.
    pub(crate) rows: Vec<&'static str>,
}

impl From<ValidCheckpoints> for LoadedCheckpoint {
    fn from(loaded: ValidCheckpoints) -> Self {
        let bad: Vec<_> =
            loaded.bad.into_iter().filter(|(entry, _)| *entry > loaded.newest.applied).collect();
        let verdict =
            if bad.is_empty() { CheckpointVerdict::Newest } else { CheckpointVerdict::FellBack { bad } };
        Self { newest: loaded.newest, older: loaded.older.map(|older| older.applied), verdict }
    }
}

/// Makes the names of a raft group's checkpoints durable. After a killed process a new checkpoint may be
/// only in the cache. Files that it no longer names are then unlinked, so it must not be lost.
pub(crate) fn sync_names(storage: &dyn Storage, data: &Path, group: GroupId) -> Result<(), CheckpointError> {
    let dir = group_dir(data, group);
    storage.sync_dir(&dir).map_err(|source| failed(&dir, "sync the directory", source))?;
    let dir = data.join("checkpoints");
    storage.sync_dir(&dir).map_err(|source| failed(&dir, "sync the directory", source))
}

/// The raft groups that have a checkpoint directory.
pub(crate) fn groups(storage: &dyn Storage, data: &Path) -> Result<Vec<GroupId>, CheckpointError> {
    let dir = data.join("checkpoints");
    let entries = if_there(storage.list(&dir)).map_err(|source| failed(&dir, "list", source))?;
    let group = |name: &str| name.parse().ok().filter(|number: &u64| number.to_string() == name);
    Ok(entries.iter().flatten().filter_map(|entry| group(&entry.name).map(GroupId)).collect())
}

fn failed(path: &Path, action: &'static str, source: io::Error) -> CheckpointError {
    CheckpointError::Io { path: path.to_path_buf(), action, source }
}
