//! Stores the checkpoints of raft groups in the archive.
//!
//! Segments have only records. A restore also needs the state of each raft group, such as its channels,
//! producers and committed offsets. That state is in the group's checkpoint. The archive does not interpret
//! the bytes of a checkpoint.
//!
//! The name of a checkpoint contains its digest, so a reader recognizes damage without a manifest. A restore
//! then uses the previous checkpoint. A backup has checkpoints of its own, which newer checkpoints do not
//! replace.
//!
//! Not here: what a checkpoint contains (`tidelog-state`), and when one is written (`tidelog-node`).

use bytes::Bytes;
use tidelog_engine::replica::{CHECKPOINT_BYTES_MAX, EntryId};
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;

use crate::archive::{Archive, same};
use crate::digest::Digest;
use crate::error::ArchiveError;
use crate::names::{BackupName, StoredCheckpoint};
use crate::objects::ObjectError;

/// Checkpoints that the archive keeps per raft group.
pub const CHECKPOINTS_KEPT: usize = 3;

/// The result of a search for a checkpoint that is whole.
#[derive(Clone, Debug, Default)]
pub struct FoundCheckpoint {
    /// Its last entry and its bytes. `None` if none is whole.
    pub whole: Option<(EntryId, Bytes)>,
    /// Why the newest checkpoint is unusable. `None` unless that checkpoint had a newer state than `whole`.
    pub loss: Option<ArchiveError>,
}

impl Archive {
    /// Stores a checkpoint of `group` and reads it back. `bytes` may have up to 1 GiB. Unless it belongs to a
    /// backup, removes all but the [`CHECKPOINTS_KEPT`] with the newest last entries `at`.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`]: the checkpoint may not be stored. No older one
    /// was removed, unless the error names a removal.
    pub async fn store_checkpoint(
        &self,
        backup: Option<&BackupName>,
        group: GroupId,
        at: EntryId,
        bytes: Bytes,
    ) -> Result<(), ArchiveError> {
        let EntryId { index, term } = at;
        let digest = Digest::of(&bytes).half();
        let name =
            self.names.checkpoint(&StoredCheckpoint { group, term, index, backup: backup.cloned(), digest });
        let len = wide(bytes.len());
        if len > CHECKPOINT_BYTES_MAX {
            return Err(ObjectError::TooLong { object: name, len, bytes_max: CHECKPOINT_BYTES_MAX }.into());
        }

        self.store(&name, &bytes).await?;
        if backup.is_none() {
            let stored = self.checkpoints_in(&self.names.group(group)).await?;
            for old in stored.iter().rev().skip(CHECKPOINTS_KEPT) {
                self.objects.delete(&self.names.checkpoint(old)).await?;
            }
        }
        Ok(())
    }

    /// The newest checkpoint of `group` that is whole, without those of backups.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn newest_checkpoint(&self, group: GroupId) -> Result<FoundCheckpoint, ArchiveError> {
        self.newest_whole(&self.checkpoints_in(&self.names.group(group)).await?).await
    }

    /// The newest whole checkpoint of `group` up to a term and index, among `stored`, which are sorted.
    ///
    /// # Errors
    /// As [`Archive::newest_whole`].
    pub async fn checkpoint_up_to(
        &self,
        stored: &[StoredCheckpoint],
        group: GroupId,
        EntryId { term, index }: EntryId,
    ) -> Result<FoundCheckpoint, ArchiveError> {
        let candidates = stored.iter().filter(|of| of.group == group && (of.term, of.index) <= (term, index));
        self.newest_whole(&candidates.cloned().collect::<Vec<_>>()).await
    }

    /// The last of `candidates` that has its digest. They belong to one raft group, and are sorted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`]: the store did not say whether a checkpoint is whole.
    pub async fn newest_whole(
        &self,
        candidates: &[StoredCheckpoint],
    ) -> Result<FoundCheckpoint, ArchiveError> {
        let mut lost = None;
        for candidate in candidates.iter().rev() {
            match self.checkpoint(candidate).await {
                Ok(bytes) => {
                    let loss = lost.filter(|(at, _)| *at != candidate.at()).map(|(_, error)| error);
                    return Ok(FoundCheckpoint { whole: Some((candidate.at(), bytes)), loss });
                }
                Err(error) if error.is_loss() => drop(lost.get_or_insert((candidate.at(), error))),
                Err(error) => return Err(error),
            }
        }
        Ok(FoundCheckpoint { whole: None, loss: lost.map(|(_, error)| error) })
    }

    /// The bytes of a checkpoint, verified with its digest.
    ///
    /// # Errors
    /// [`ArchiveError::Object`], [`ArchiveError::Damaged`].
    pub async fn checkpoint(&self, stored: &StoredCheckpoint) -> Result<Bytes, ArchiveError> {
        let name = self.names.checkpoint(stored);
        let bytes = self.objects.get(&name, CHECKPOINT_BYTES_MAX).await?;
        same("its SHA-256", &name, &stored.digest, &Digest::of(&bytes).half())?;
        Ok(bytes)
    }

    /// The checkpoints of all raft groups, also those of backups, sorted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn checkpoints(&self) -> Result<Vec<StoredCheckpoint>, ArchiveError> {
        let mut all = self.checkpoints_in(&self.names.groups()).await?;
        all.extend(self.checkpoints_in(&self.names.backups()).await?);
        all.sort();
        Ok(all)
    }

    /// The checkpoints of one backup, sorted.
    ///
    /// # Errors
    /// [`ArchiveError::Object`].
    pub async fn checkpoints_of(&self, backup: &BackupName) -> Result<Vec<StoredCheckpoint>, ArchiveError> {
        self.checkpoints_in(&self.names.backup(backup)).await
    }

    async fn checkpoints_in(&self, folder: &str) -> Result<Vec<StoredCheckpoint>, ArchiveError> {
        let objects = self.objects.list(folder).await?;
        let mut found: Vec<_> =
            objects.iter().filter_map(|object| self.names.parse_checkpoint(&object.name)).collect();
        found.sort();
        Ok(found)
    }
}
