//! Checks the data directory as a whole before any log is opened.
//!
//! A crash, a bad disk or a person may have damaged the identity or a checkpoint, or left unknown files. A
//! start must deal with that before it relies on these files:
//!
//! 1. A decision table selects which of the two identity copies is used. A damaged copy is moved to
//!    quarantine (a directory that keeps such data for the operator) before it is written again.
//! 2. The checkpoints of each raft group are read. If an older checkpoint is used instead of a damaged
//!    checkpoint, the damaged file is moved to quarantine. If a raft group has no valid checkpoint, this
//!    check does not change its files.
//! 3. Unknown entries below `logs` and `checkpoints` are moved to quarantine. The temporary file of an
//!    unfinished checkpoint is deleted.
//!
//! Damage to one raft group, log or name does not keep the other raft groups and logs from opening. Each
//! problem that the check finds has a row in a decision table, and is part of the recovery report.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use tidelog_wire::ids::{Generation, GroupId, LogId, Partition, TimestampMs};

use super::disk_reserve;
use super::error::OpenError;
use super::identity::{Identity, IdentityError, OpenedIdentity};
use super::quarantine::{Quarantine, UNREAD};
use crate::checkpoint::CheckpointError;
use crate::checkpoint::store::{self, KEPT};
use crate::checkpoint::table::{self, CheckpointAction};
use crate::classifier::table::{MarkSide, Mode, Observation, RecoveryAction, decide};
use crate::core::Core;
use crate::encryption::key_file;
use crate::report::DirectoryFinding;
use crate::seeded;
use crate::storage::{EntryKind, OpenMode, Storage, parent};

/// Reads the identity, increments its boot epoch and repairs a damaged copy, which is first moved
/// to quarantine. Releases the disk reserve if the disk is full.
pub(crate) fn take_identity(
    storage: &dyn Storage,
    dir: &Path,
    quarantine: &Quarantine,
    now: TimestampMs,
) -> Result<(OpenedIdentity, Vec<DirectoryFinding>), IdentityError> {
    let found = Identity::read(storage, dir)?;
    let mut findings = Vec::new();
    if let Some(path) = &found.healed {
        let why = "this copy of the identity does not verify and is rewritten from the other copy";
        let said = match quarantine.quarantine_file(storage, path, why, now) {
            Ok(quarantined) => format!("moved to quarantine as {} and rewritten", quarantined.path.display()),
            Err(error) if error.source.kind() == ErrorKind::NotFound => "missing, rewritten".to_owned(),
            Err(error) => format!("rewritten; {error}"),
        };
        findings.push(DirectoryFinding { row: found.row, path: path.clone(), said });
    }

    let opened = match Identity::open(storage, dir) {
        Err(error) if error.is_full() && disk_reserve::give_away(storage, dir) => {
            Identity::open(storage, dir)
        }
        opened => opened,
    }?;
    Ok((OpenedIdentity { healed: found.healed, row: found.row, ..opened }, findings))
}

impl Core {
    /// Reads the checkpoints of every raft group, so that no file named by them is unlinked.
    pub(crate) fn scan_checkpoints(&self) -> Result<(), CheckpointError> {
        let storage = self.storage.as_ref();
        let data = self.data_dir.as_path();
        for group in store::groups(storage, data)? {
            let dir = store::group_dir(data, group);
            if let Err(error) = store::sync_names(storage, data, group) {
                if seeded!(StopForOneGroup) {
                    return Err(error);
                }
                // Nothing is unlinked until a checkpoint of the raft group can be written. An empty directory
                // belongs to a raft group that has ended and is ignored.
                if !storage.list(&dir).is_ok_and(|found| found.is_empty()) {
                    self.retention.mark_write_in_doubt(group);
                }
                self.reporter.note("unlisted", dir.clone(), error.to_string());
            }

            match store::load(storage, data, group) {
                Ok(Some(loaded)) => {
                    for checkpoint in loaded.older.iter().chain([&loaded.newest]) {
                        self.retention.named(checkpoint, KEPT);
                    }
                    self.reporter.decided(loaded.rows);
                    for (entry, fault) in &loaded.bad {
                        self.retention.mark_unreadable_checkpoint();
                        let row = table::of_fault(*fault).name;
                        self.displace(row, &dir.join(store::file_name(*entry)), &fault.to_string());
                    }
                }
                Ok(None) => self.reporter.decided(["checkpoint_none"]),
                Err(error) => {
                    self.retention.mark_unreadable_checkpoint();
                    let lost = self.mode == Mode::Embedded && group == GroupId::META && error.is_all_bad();
                    let row = if lost {
                        table::decide(0, table::CheckpointObservation::StartsLost).name
                    } else {
                        error.row()
                    };
                    self.reporter.note(row, dir.clone(), error.to_string());
                }
            }
            self.scan_strays(&dir);
        }
        Ok(())
    }

    fn scan_strays(&self, dir: &Path) {
        let strays = match store::strays(self.storage.as_ref(), dir) {
            Ok(strays) => strays,
            Err(error) => return self.reporter.note("unlisted", dir.to_path_buf(), error.to_string()),
        };
        for (path, row) in strays {
            match row.verdict {
                CheckpointAction::Remove => {
                    let bytes = self.remove_counted(&path);
                    self.reporter.note(
                        row.name,
                        path,
                        bytes.map_or_else(
                            |error| format!("it was not removed: {error}"),
                            |bytes| format!("removed {bytes} bytes of an unfinished checkpoint"),
                        ),
                    );
                }
                CheckpointAction::Quarantine => {
                    self.displace(row.name, &path, "its name is not that of a checkpoint");
                }
                CheckpointAction::Newest
                | CheckpointAction::Older
                | CheckpointAction::Surplus
                | CheckpointAction::PassOver
                | CheckpointAction::Done
                | CheckpointAction::FromFiles
                | CheckpointAction::Refuse => {}
            }
        }
    }

    fn remove_counted(&self, path: &Path) -> io::Result<u64> {
        let bytes = self.storage.open(path, OpenMode::Read)?.len()?;
        self.storage.remove(path)?;
        self.storage.sync_dir(parent(path))?;
        Ok(bytes)
    }

    /// The logs that have a directory. With `displacing`, moves all other entries but key files to quarantine;
    /// otherwise ignores them.
    pub(crate) fn logs_on_disk(&self, displacing: bool) -> Result<Vec<LogId>, OpenError> {
        let dir = self.logs_dir();
        let mut logs = Vec::new();
        for (generation, path) in self.numbered(&dir, displacing)? {
            match self.numbered(&path, displacing) {
                Ok(partitions) => logs.extend(partitions.into_iter().filter_map(|(partition, _)| {
                    let partition = Partition(u32::try_from(partition).ok()?);
                    Some(LogId { generation: Generation(generation), partition })
                })),
                // An unreadable directory affects only its own logs. It counts like an unreadable checkpoint,
                // so that the files of unopened logs are kept.
                Err(error) if displacing => {
                    self.retention.mark_unreadable_checkpoint();
                    self.reporter.note("unlisted", path, error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(logs)
    }

    /// The directories in `dir` whose names are plain decimal numbers.
    fn numbered(&self, dir: &Path, displacing: bool) -> Result<Vec<(u64, PathBuf)>, OpenError> {
        let entries = match self.storage.list(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(source) => {
                return Err(OpenError::Io { path: dir.to_path_buf(), action: "list the logs", source });
            }
        };

        let mut found = Vec::new();
        for entry in entries {
            let path = dir.join(&entry.name);
            let number = entry.name.parse::<u64>().ok().filter(|number| number.to_string() == entry.name);
            match (entry.kind, number) {
                (EntryKind::Directory, Some(number)) => found.push((number, path)),
                (EntryKind::Directory, None) if entry.name == UNREAD => {}
                (EntryKind::File | EntryKind::Other, None) if key_file::is_name(&entry.name) => {}
                (EntryKind::File | EntryKind::Directory | EntryKind::Other, _) => {
                    let row = decide(self.mode, MarkSide::AboveMark, Observation::UnknownName);
                    if displacing && row.verdict == RecoveryAction::Quarantine {
                        self.displace(row.name, &path, "its name is not that of a log's directory");
                    }
                }
            }
        }
        Ok(found)
    }
}

#[cfg(all(test, not(feature = "interleave")))]
mod tests {
    use tidelog_wire::ids::{ClusterId, Incarnation, NodeId, TimestampMs};

    use super::*;
    use crate::data_directory::{NewIdentity, Options};
    use crate::replica::engine::Engine;
    use crate::storage::sim_disk::{Failure, Fault, Operation, SimDisk};

    /// Regression: the disk could not list the checkpoints of one group, and the node did not start
    /// at all.
    #[test]
    fn a_group_whose_checkpoints_cannot_be_listed_costs_itself() {
        let disk = SimDisk::new(1);
        let identity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
        Engine::format(&disk.storage(), Path::new("/data"), identity).unwrap();
        for name in ["7", "07"] {
            disk.storage().create_dir(&Path::new("/data/checkpoints").join(name)).unwrap();
        }

        disk.inject(Fault::next(Operation::SyncDir, Failure::Io).on_path("checkpoints/7"));
        let options = Options { reserve_bytes: 0, ..Options::new(TimestampMs(0)) };
        let engine = Engine::open(disk.storage(), Path::new("/data"), options).unwrap();
        let notes = engine.report().notes();
        assert!(notes.iter().any(|note| note.contains("checkpoints/7")), "{notes:?}");
    }
}
