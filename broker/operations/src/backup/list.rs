//! Lists the backups in an archive, so that an operator sees what each backup holds, and whether it lacks
//! records.
//!
//! Downloading all segments would take too long. So the listing only compares the manifests of backups and
//! segments with the names and lengths of the objects in the store. It does not notice changed bytes in a
//! segment. It chooses the segments of a backup as a restore does.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use tidelog_archive::{
    Archive, ArchivedSegment, Backup, BackupLog, ListedKeys, MissingOffsets, StoredCheckpoint, StoredLog,
    history_up_to,
};
use tidelog_engine::replica::EntryId;
use tidelog_state::archived::ArchivedState;
use tidelog_wire::ids::{GroupId, LogId, Partition, TimestampMs};

use crate::concurrently::each;
use crate::error::Result;
use crate::ranges::Ranges;

/// Manifests of segments that are read at the same time.
const MANIFESTS_AT_ONCE: usize = 32;

/// The backups of one cluster.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct BackupList {
    pub cluster: String,
    /// The oldest first.
    pub backups: Vec<ListedBackup>,
    /// Backups without a manifest: they are running, or have failed.
    pub unfinished: Vec<String>,
    /// Backups whose manifest is damaged.
    pub damaged: Vec<String>,
}

/// A backup with a valid manifest.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct ListedBackup {
    pub name: String,
    pub created: String,
    /// `None`: never.
    pub expires: Option<String>,
    /// The bytes of its segments, which the logs and other backups may share.
    pub bytes: u64,
    /// The bytes of the segments that the nodes remove if only this backup is deleted.
    pub exclusive_bytes: u64,
    /// Whether it has only some channels.
    pub partial: bool,
    /// Raft groups whose checkpoint is gone.
    pub missing_checkpoints: usize,
    /// Keys of its channels that have no file. A restore may then need the master key of the backup's time.
    pub missing_keys: usize,
    pub partitions: Vec<ListedPartition>,
}

/// A log in a backup.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct ListedPartition {
    pub channel: String,
    pub partition: Partition,
    pub offsets: [u64; 2],
    /// Empty, because retention and trims remove nothing from a backup. Scripts for release 0.1 read it.
    pub removed: Ranges,
    pub missing: Ranges,
}

/// The segments with a valid manifest, and with pieces of its length. Each has the bytes of its pieces.
async fn whole_segments(archive: &Archive) -> Result<BTreeMap<ArchivedSegment, u64>> {
    let segments = archive.stored_logs().await?.into_values().flat_map(|stored| stored.segments);
    let pieces = archive.piece_bytes(None).await?;
    let check = |segment: ArchivedSegment| {
        let archive = archive.isolating();
        let bytes = pieces.get(&(segment.log, segment.base, segment.chain_end)).copied();
        async move {
            match archive.manifest(&segment).await {
                Err(error) if error.is_loss() => Result::<_>::Ok(None),
                manifest => Ok((bytes >= Some(manifest?.len)).then_some((segment, bytes.unwrap_or(0)))),
            }
        }
    };
    Ok(each(segments, MANIFESTS_AT_ONCE, check).await?.into_iter().flatten().collect())
}

/// What the store has.
struct Store {
    archive: Archive,
    checkpoints: Vec<StoredCheckpoint>,
    whole: BTreeMap<ArchivedSegment, u64>,
    stored: BTreeMap<LogId, StoredLog>,
    keys: ListedKeys,
}

impl Store {
    async fn missing_keys(&self, backup: &Backup) -> Result<usize> {
        let meta = backup.checkpoints.iter().copied().find(|(group, ..)| *group == GroupId::META);
        let Some((group, term, index)) = meta else { return Ok(0) };
        let found = self.archive.checkpoint_up_to(&self.checkpoints, group, EntryId { index, term }).await?;
        let mut state = ArchivedState::default();
        if let Some((_, bytes)) = found.whole {
            state.add(group, &bytes)?;
        }

        let Some(saved) = state.catalogue else { return Ok(0) };
        let channels: BTreeSet<_> = backup.logs.iter().map(|log| log.log.generation).collect();
        let mut missing = 0;
        for generation in channels {
            let listed: BTreeSet<_> =
                self.keys.get(&generation).into_iter().flatten().map(|(id, _)| *id).collect();
            missing += saved.keys_of(generation).iter().filter(|key| !listed.contains(&key.id)).count();
        }
        Ok(missing)
    }

    async fn partitions(&self, backup: &Backup) -> Result<Vec<ListedPartition>> {
        let mut state = ArchivedState::default();
        // Checkpoints may be large, and their leader epochs matter only before a gap.
        if backup.logs.iter().any(|log| self.has_gap(log)) {
            for (group, term, index) in backup.checkpoints.iter().copied() {
                let found =
                    self.archive.checkpoint_up_to(&self.checkpoints, group, EntryId { index, term }).await?;
                if let Some((_, bytes)) = found.whole {
                    state.add(group, &bytes)?;
                }
            }
        }

        let mut partitions = Vec::new();
        for BackupLog { channel, log, start, end, segment_end, .. } in &backup.logs {
            let stored = self.stored.get(log).cloned().unwrap_or_default().for_backup();
            let segments =
                state.history(&self.archive, stored.segments.clone(), *start, Some(*segment_end)).await?;
            let present = segments.into_iter().filter(|segment| self.whole.contains_key(segment));
            let MissingOffsets { removed, lost } =
                stored.absent(*start..*end, present.map(|segment| segment.base..segment.end));
            partitions.push(ListedPartition {
                channel: channel.clone(),
                partition: log.partition,
                offsets: [start.get(), end.get()],
                removed: Ranges::of(removed),
                missing: Ranges::of(lost),
            });
        }
        Ok(partitions)
    }

    /// The segments that a backup holds.
    fn held_by<'a>(&'a self, backup: &'a Backup) -> impl Iterator<Item = &'a ArchivedSegment> {
        backup.logs.iter().flat_map(move |log| {
            let segments = self.stored.get(&log.log).into_iter().flat_map(|stored| &stored.segments);
            segments.filter(move |segment| segment.base.max(log.start) < segment.end.min(log.end))
        })
    }

    /// The bytes that a backup holds, and those that nothing else holds. `holders` counts the backups of each segment.
    fn bytes(&self, backup: &Backup, holders: &BTreeMap<ArchivedSegment, usize>) -> (u64, u64) {
        self.held_by(backup).fold((0_u64, 0_u64), |(all, exclusive), segment| {
            let bytes = self.whole.get(segment).copied().unwrap_or(0);
            let is_exclusive = holders.get(segment) == Some(&1)
                && self.stored.get(&segment.log).is_some_and(|stored| segment.end <= stored.start());
            (all.saturating_add(bytes), exclusive.saturating_add(if is_exclusive { bytes } else { 0 }))
        })
    }

    /// Whether the store has older segments than those that chains link to the end of the backup.
    fn has_gap(&self, BackupLog { log, start, segment_end, .. }: &BackupLog) -> bool {
        self.stored.get(log).is_some_and(|StoredLog { segments, .. }| {
            let linked = history_up_to(segments.clone(), *segment_end);
            let from = linked.first().map_or(segment_end.0, |first| first.base);
            segments.iter().any(|segment| *start < segment.end && segment.base < from)
        })
    }
}

/// Lists the backups in `archive`. `time_text` formats their times.
///
/// # Errors
/// The store does not answer, or a checkpoint is of a later release.
pub async fn list(archive: &Archive, time_text: fn(TimestampMs) -> String) -> Result<BackupList> {
    let mut found = Vec::new();
    let mut unfinished = Vec::new();
    let mut damaged = Vec::new();
    for name in archive.backups().await? {
        match archive.backup(&name).await {
            Ok(Some(backup)) => found.push((name, backup)),
            Ok(None) => unfinished.push(name.to_string()),
            Err(error) if error.is_loss() => damaged.push(name.to_string()),
            Err(error) => return Err(error.into()),
        }
    }

    found.sort_by_key(|(_, backup)| backup.created);
    let checkpoints = archive.checkpoints().await?;
    let whole = whole_segments(archive).await?;
    let stored = archive.stored_logs().await?;
    let keys = archive.listed_keys(None).await?;
    let store = Store { archive: archive.isolating(), checkpoints, whole, stored, keys };
    let mut backups = Vec::new();
    let mut holders = BTreeMap::new();

    for segment in found.iter().flat_map(|(_, backup)| store.held_by(backup)) {
        *holders.entry(*segment).or_insert(0_usize) += 1;
    }

    for (name, backup) in found {
        let missing_keys = Box::pin(store.missing_keys(&backup)).await?;
        let (bytes, exclusive_bytes) = store.bytes(&backup, &holders);
        let is_listed = |wanted| {
            store.checkpoints.binary_search_by_key(wanted, |of| (of.group, of.term, of.index)).is_ok()
        };
        backups.push(ListedBackup {
            name: name.to_string(),
            created: time_text(backup.created),
            expires: backup.expires().map(time_text),
            bytes,
            exclusive_bytes,
            partial: backup.is_partial,
            missing_checkpoints: backup.checkpoints.iter().filter(|wanted| !is_listed(*wanted)).count(),
            missing_keys,
            partitions: store.partitions(&backup).await?,
        });
    }
    Ok(BackupList { cluster: archive.id().to_string(), backups, unfinished, damaged })
}
