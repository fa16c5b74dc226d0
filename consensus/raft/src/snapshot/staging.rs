//! The staging directory `DATA/staging/<group>/`, which holds the files of a snapshot before its
//! installation.
//!
//! A replica must keep its old state until the whole snapshot is here and verified. So fetched files wait in
//! this directory, where they also survive a restart.
//!
//! | name | content |
//! |---|---|
//! | `manifest` | the complete manifest (the list of files) of the snapshot that is being fetched |
//! | `obsolete` | the records that were dropped to make space: see `super::obsolete` |
//! | `repair` | exists while these files replace the damaged files of a replica. It has the last entry of the snapshot (index and term), and the hash of its manifest (8 bytes each, little-endian) |
//! | `<generation>-<partition>-<base>.part` | an incomplete file; its length is the progress |
//! | `<generation>-<partition>-<base>.seg` | a complete file, verified and synced |
//!
//! After a crash, a `.part` may have any content. It is verified completely before it becomes a `.seg`. The
//! bytes of earlier attempts are also written again, because their sync may have failed. A `.seg` of an older
//! manifest is verified again, or continued. A fetch removes all files that its manifest does not need.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::replica::EntryId;
use tidelog_engine::segment;
use tidelog_engine::storage::salvage::Salvage;
use tidelog_engine::storage::{
    File, OpenMode, Storage, create_dir_durably, read_whole, replace_file, write_again,
};
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::{Generation, GroupId, LogId, Offset, Partition};

use super::error::{SnapshotError, io, unsynced};
use super::manifest::{Manifest, digest};
use crate::core::MANIFEST_BYTES_MAX;

/// Name of the record of removed segments.
pub(super) const OBSOLETE: &str = "obsolete";
/// Name of the file that exists during a repair.
const REPAIR: &str = "repair";
const REPAIR_BYTES: u64 = 24;

/// The staging directory of one group.
#[derive(Clone, Debug)]
pub(super) struct Staging {
    pub(super) storage: Arc<dyn Storage>,
    data_dir: PathBuf,
    dir: PathBuf,
}

/// Whether a staged file is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Part,
    Whole,
}

impl Staging {
    pub(super) fn new(storage: Arc<dyn Storage>, data_dir: &Path, group: GroupId) -> Self {
        let dir = data_dir.join("staging").join(group.to_string());
        Self { storage, data_dir: data_dir.to_owned(), dir }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// `DATA/logs/<generation>/<partition>/<base>.seg`.
    pub(super) fn place(&self, log: LogId, base: Offset) -> PathBuf {
        place(&self.data_dir, log, base)
    }

    /// Writes a segment in its log again and syncs it, with all directories above it.
    pub(super) fn sync_in_place(&self, log: LogId, base: Offset) -> Result<(), SnapshotError> {
        let path = self.place(log, base);
        let file = self.storage.open(&path, OpenMode::ReadWrite).map_err(io(&path, "open the file"))?;
        let file = Salvage::new(file);
        let length = file.len().map_err(io(&path, "get the file length"))?;
        file.sync().map_err(unsynced(&path))?;
        write_again(&file, 0..length).map_err(io(&path, "write the file again"))?;
        file.sync().map_err(unsynced(&path))?;

        let dir = log_dir(&self.data_dir, log);
        create_dir_durably(&*self.storage, &self.data_dir, &dir).map_err(unsynced(&dir))?;
        self.storage.sync_dir(&dir).map_err(unsynced(&dir))
    }

    pub(super) fn path(&self, log: LogId, base: Offset, kind: Kind) -> PathBuf {
        let name = segment::file_name(base);
        let stem = name.strip_suffix(".seg").unwrap_or(&name);
        let suffix = match kind {
            Kind::Part => "part",
            Kind::Whole => "seg",
        };
        self.dir.join(format!("{}-{}-{stem}.{suffix}", log.generation, log.partition))
    }

    pub(super) fn make(&self) -> Result<(), SnapshotError> {
        create_dir_durably(&*self.storage, &self.data_dir, &self.dir)
            .map_err(io(&self.dir, "create the directory"))
    }

    /// The manifest with this digest, if staging has it completely.
    pub(super) fn manifest(&self, expected: u64) -> Result<Option<(Manifest, Bytes)>, SnapshotError> {
        let path = self.dir.join("manifest");
        let bytes = match read_whole(&*self.storage, &path, MANIFEST_BYTES_MAX) {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound || error.kind() == ErrorKind::FileTooLarge => {
                return Ok(None);
            }
            Err(source) => return Err(SnapshotError::Io { path, action: "read the manifest", source }),
        };

        if digest(&bytes) != expected {
            return Ok(None);
        }
        Ok(Manifest::decode(&bytes).ok().map(|manifest| (manifest, bytes)))
    }

    pub(super) fn keep_manifest(&self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let path = self.dir.join("manifest");
        replace_file(&*self.storage, &path, bytes).map_err(io(&path, "write the manifest"))
    }

    /// Records durably that a repair begins.
    pub(super) fn begin_repair(&self, snapshot: EntryId, digest: u64) -> Result<(), SnapshotError> {
        let path = self.dir.join(REPAIR);
        let mut mark = FieldWriter::new();
        mark.put(&snapshot.index).put(&snapshot.term).put(&digest);
        replace_file(&*self.storage, &path, &mark.into_bytes()).map_err(io(&path, "write the file"))
    }

    /// The repair that has begun, if there is one.
    pub(super) fn repair(&self) -> Result<Option<(EntryId, u64)>, SnapshotError> {
        let path = self.dir.join(REPAIR);
        let mark = match read_whole(&*self.storage, &path, REPAIR_BYTES) {
            Ok(mark) => mark,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(SnapshotError::Io { path, action: "read the file", source }),
        };
        let ((index, term), digest) =
            FieldReader::new(&mark).get("repair").unwrap_or((Default::default(), 0_u64));
        Ok(Some((EntryId { index, term }, digest)))
    }

    /// Records durably that the repair has ended.
    pub(super) fn end_repair(&self) -> Result<(), SnapshotError> {
        self.remove(&self.dir.join(REPAIR))?;
        self.storage.sync_dir(&self.dir).map_err(unsynced(&self.dir))
    }

    /// Opens a file, or returns `None` if it does not exist.
    pub(super) fn open(&self, path: &Path, mode: OpenMode) -> Result<Option<Arc<dyn File>>, SnapshotError> {
        match self.storage.open(path, mode) {
            Ok(file) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(SnapshotError::Io { path: path.to_owned(), action: "open the file", source }),
        }
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), SnapshotError> {
        self.storage.rename(from, to).map_err(io(from, "rename the file"))?;
        self.storage.sync_dir(&self.dir).map_err(unsynced(&self.dir))
    }

    pub(super) fn remove(&self, path: &Path) -> Result<(), SnapshotError> {
        match self.storage.remove(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io(path, "remove the file")),
        }
    }

    /// Removes every file that `wanted` does not claim.
    pub(super) fn sweep(&self, wanted: impl Fn(LogId, Offset) -> bool) -> Result<(), SnapshotError> {
        let entries = self.storage.list(&self.dir).map_err(io(&self.dir, "list the directory"))?;
        for entry in entries {
            let claimed = entry.name == "manifest"
                || entry.name == OBSOLETE
                || parse_name(&entry.name).is_some_and(|(log, base)| wanted(log, base));
            if !claimed {
                self.remove(&self.dir.join(&entry.name))?;
            }
        }
        Ok(())
    }

    /// Removes the staging directory after its use. A file that cannot be removed only costs disk
    /// space.
    pub(super) fn discard(&self) -> io::Result<()> {
        let entries = match self.storage.list(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(error),
        };
        for entry in entries {
            self.storage.remove(&self.dir.join(entry.name))?;
        }
        self.storage.remove_dir(&self.dir)
    }
}

/// The groups that have a staging directory.
#[must_use]
pub fn staged_groups(storage: &dyn Storage, data_dir: &Path) -> Vec<GroupId> {
    let entries = storage.list(&data_dir.join("staging")).unwrap_or_default();
    entries.iter().filter_map(|entry| entry.name.parse().ok()).map(GroupId).collect()
}

/// Removes the staged files of a group, but not the record of obsolete segments. No fetch or installation of the group may run.
///
/// # Errors
/// The operating system's error. Some files may remain.
pub fn discard_staged(storage: &Arc<dyn Storage>, data_dir: &Path, group: GroupId) -> io::Result<()> {
    let staging = Staging::new(Arc::clone(storage), data_dir, group);
    match staging.repair() {
        Ok(None) if storage.facts(&staging.dir.join(OBSOLETE)).is_ok() => {
            staging.sweep(|_, _| false).map_err(io::Error::other)
        }
        Ok(None) => staging.discard(),
        Ok(Some(_)) | Err(_) => Err(io::Error::other("a repair needs them")),
    }
}

/// `DATA/logs/<generation>/<partition>/<base>.seg`.
pub(super) fn place(data_dir: &Path, log: LogId, base: Offset) -> PathBuf {
    log_dir(data_dir, log).join(segment::file_name(base))
}

/// `DATA/logs/<generation>/<partition>`.
pub(super) fn log_dir(data_dir: &Path, log: LogId) -> PathBuf {
    data_dir.join("logs").join(log.generation.to_string()).join(log.partition.to_string())
}

pub(super) fn parse_name(name: &str) -> Option<(LogId, Offset)> {
    let stem = name.strip_suffix(".part").or_else(|| name.strip_suffix(".seg"))?;
    let mut parts = stem.splitn(3, '-');
    let generation = Generation(parts.next()?.parse().ok()?);
    let partition = Partition(parts.next()?.parse().ok()?);
    let base = Offset(parts.next()?.parse().ok()?);
    Some((LogId { generation, partition }, base))
}
