//! Backups: named points in the archive, from which an operator can restore a cluster.
//!
//! A restore must not use an incomplete backup, and one damaged object should not make a backup useless.
//!
//! A backup is a folder with one checkpoint of each raft group (the state of that group at one entry), and a
//! manifest that lists the checkpoints and the logs. It shares the segments with the rest of the archive. The
//! manifest is written last, so it proves that the backup was complete. The manifest also repeats where each
//! log ends. So a damaged checkpoint costs no record, and the checkpoints can replace a damaged manifest.
//!
//! Not here: taking a backup and keeping its segments (`tidelog-node`); the content of checkpoints
//! (`tidelog-state`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidelog_wire::ids::{Chain, GroupId, LogId, Offset, RaftIndex, Term, TimestampMs};

use crate::archive::Archive;
use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::manifest::{FORMAT, ManifestFault, parse, text};
use crate::names::{BackupName, StoredCheckpoint};
use crate::objects::ObjectError;

/// Longest manifest of a backup. The manifest of a cluster with the maximum number of partitions has half of
/// this length.
const BACKUP_BYTES_MAX: u64 = 64 << 20;

/// The format of a manifest with `keep_ms`. All others have format 1, which release 0.1 reads, too.
const EXPIRING_FORMAT: u16 = 2;

/// The objects of a backup, as the store lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredBackup {
    /// Length of its manifest. `None`: it is running, has failed, or has lost its manifest.
    pub manifest_bytes: Option<u64>,
    /// Its checkpoints.
    pub checkpoints: Vec<StoredCheckpoint>,
}

/// The manifest of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// When it was complete.
    pub created: TimestampMs,
    /// The age at which its cluster deletes it. `None`: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_ms: Option<u64>,
    /// Random number of the command that took it. It tells a repeated request from another one with the
    /// same name.
    pub token: u64,
    /// Whether it has only some channels, and nothing that belongs to the whole cluster.
    pub is_partial: bool,
    /// The last entry in the checkpoint of each raft group, by group.
    pub checkpoints: Vec<(GroupId, Term, RaftIndex)>,
    /// Its logs, sorted.
    pub logs: Vec<BackupLog>,
}

/// A log in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLog {
    /// Name of its channel.
    pub channel: String,
    /// The log.
    pub log: LogId,
    /// First offset.
    pub start: Offset,
    /// Next offset after the last record.
    pub end: Offset,
    /// Chain at `end`.
    pub chain: Chain,
    /// Offset and chain at the end of the segment with the last record, which may have newer records, too.
    /// They select the history, if an unsafe recovery adds another one.
    pub segment_end: (Offset, Chain),
}

/// The fields as they are stored, in this order.
#[derive(Serialize, Deserialize)]
struct BackupJson<B> {
    format: u16,
    backup: B,
    /// Of `backup`.
    sha256: Digest,
}

impl Backup {
    /// The earliest time at which its cluster deletes it. `None`: never.
    #[must_use]
    pub fn expires(&self) -> Option<TimestampMs> {
        Some(TimestampMs(self.created.get().saturating_add_unsigned(self.keep_ms?)))
    }

    fn encode(&self) -> Vec<u8> {
        let format = if self.keep_ms.is_some() { EXPIRING_FORMAT } else { FORMAT };
        text(&BackupJson { format, backup: self, sha256: Digest::of(&text(self)) })
    }

    fn decode(bytes: &[u8]) -> Result<Self, ManifestFault> {
        let BackupJson::<Self> { backup, .. } = parse(bytes, EXPIRING_FORMAT)?;
        if backup.encode() == bytes { Ok(backup) } else { Err(ManifestFault::Changed) }
    }
}

impl Archive {
    /// The names of all backups, also of those without a manifest.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn backups(&self) -> Result<BTreeSet<BackupName>, ArchiveError> {
        Ok(self.stored_backups().await?.into_keys().collect())
    }

    /// The objects of all backups.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn stored_backups(&self) -> Result<BTreeMap<BackupName, StoredBackup>, ArchiveError> {
        let mut all = BTreeMap::<BackupName, StoredBackup>::new();
        for object in self.objects.list(&self.names.backups()).await? {
            let Some((name, _)) = self.names.parse_backup(&object.name) else { continue };
            let is_manifest = object.name == self.names.backup_manifest(&name);
            let stored = all.entry(name).or_default();
            stored.manifest_bytes = stored.manifest_bytes.or(is_manifest.then_some(object.len));
            stored.checkpoints.extend(self.names.parse_checkpoint(&object.name));
        }
        Ok(all)
    }

    /// The manifest of a backup. `None` if there is none: the backup is unknown or unfinished.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]. [`ArchiveError::Backup`]: the manifest is damaged.
    pub async fn backup(&self, name: &BackupName) -> Result<Option<Backup>, ArchiveError> {
        let object = self.names.backup_manifest(name);
        match self.objects.get(&object, BACKUP_BYTES_MAX).await {
            Ok(bytes) => {
                Backup::decode(&bytes).map(Some).map_err(|fault| ArchiveError::Backup { object, fault })
            }
            Err(ObjectError::Missing { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Completes a backup: stores its manifest, and reads it back.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: the manifest may not be stored.
    pub async fn store_backup(&self, name: &BackupName, backup: &Backup) -> Result<(), ArchiveError> {
        self.store(&self.names.backup_manifest(name), &backup.encode().into()).await
    }

    /// Deletes the manifest and the checkpoints of a backup, but no segment: the nodes remove those. Succeeds if
    /// there is none.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the backup may be left without some checkpoints. Repeat the call.
    pub async fn remove_backup(&self, name: &BackupName) -> Result<(), ArchiveError> {
        // The manifest is last in the listing, so an expired backup still shows that after an interruption.
        self.delete_all(&self.names.backup(name)).await
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/format-1/backup.json");

    fn backup() -> Backup {
        let log = BackupLog {
            channel: "orders".to_owned(),
            log: LogId { generation: Generation(7), partition: Partition(0) },
            start: Offset(100),
            end: Offset(240),
            chain: Chain(0xab),
            segment_end: (Offset(250), Chain(u64::MAX)),
        };
        let checkpoints = vec![(GroupId(0), Term(1), RaftIndex(12)), (GroupId(1), Term(2), RaftIndex(9))];
        Backup {
            created: TimestampMs(1_790_000_000_000),
            keep_ms: None,
            token: 5,
            is_partial: false,
            checkpoints,
            logs: vec![log],
        }
    }

    #[test]
    fn bytes_of_format_1_never_change() {
        assert_eq!(String::from_utf8(backup().encode()).unwrap().as_bytes(), GOLDEN);
        assert_eq!(Backup::decode(GOLDEN), Ok(backup()));
    }

    #[test]
    fn bytes_of_format_2_never_change() {
        let golden = include_str!("../testdata/format-2/backup.json");
        let expiring = Backup { keep_ms: Some(86_400_000), ..backup() };
        assert_eq!(String::from_utf8(expiring.encode()).unwrap(), golden);
        assert_eq!(Backup::decode(golden.as_bytes()), Ok(expiring));
    }

    #[test]
    fn every_changed_byte_is_detected() {
        for place in 0..GOLDEN.len() {
            let mut changed = GOLDEN.to_vec();
            changed[place] ^= 1;
            assert!(Backup::decode(&changed).is_err(), "byte {place}");
        }
    }
}
