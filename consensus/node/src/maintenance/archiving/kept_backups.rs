//! A backup refers to archived segments, so the cluster must not delete them. This module reads the backups
//! in the store, and finds the records that each backup keeps in the archive. A backup stores a checkpoint of
//! each data group, then a checkpoint of the meta group (the raft group that replicates the cluster's
//! metadata), and last its *manifest*, which lists the saved offsets.
//!
//! | a backup has | the backup keeps | the cluster deletes the backup |
//! |---|---|---|
//! | a manifest | the offsets in the manifest | when it has expired |
//! | checkpoints, including one of the meta group: it may have lost its manifest | the offsets in the checkpoints | never |
//! | only checkpoints of data groups: it is running, or has failed | the offsets in the checkpoints | after [`FAILED_AFTER`] without a change |
//! | a manifest or a needed checkpoint that cannot be read | all segments of all logs | never |
//!
//! The store is the only record of backups, because tools delete them without a cluster. A manifest or a
//! checkpoint is read again only if the listing of its backup has changed.
//!
//! Not here: removing anything (`super::sweeping`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{Archive, ArchiveError, BackupName, StoredBackup, StoredCheckpoint};
use tidelog_state::archived::ArchivedState;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};

use crate::runtime::InBackup;

/// An unfinished backup has failed if it saves no group for this long. No restore can use it.
const FAILED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The result of one listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct KeptBackups(BTreeMap<BackupName, KeptBackup>);

#[derive(Debug, PartialEq, Eq)]
struct KeptBackup {
    stored: StoredBackup,
    /// Since when this node lists just these objects, by its monotonic clock.
    since: Duration,
    /// Or why they are unknown.
    contents: Result<Arc<Contents>, String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Contents {
    /// The checkpoints that were read instead of a manifest.
    sources: Vec<StoredCheckpoint>,
    /// When the backup was complete, and the age in ms at which it expires.
    expiry: Option<(TimestampMs, u64)>,
    logs: BTreeMap<LogId, Range<Offset>>,
}

impl KeptBackups {
    /// Lists the backups again. The result is valid for the logs of `groups`.
    pub(super) async fn renewed(
        &self,
        archive: &Archive,
        groups: &BTreeSet<GroupId>,
        now: Duration,
    ) -> Result<Self, ArchiveError> {
        let mut all = BTreeMap::new();
        let archive = archive.isolating();
        for (name, stored) in archive.stored_backups().await? {
            let before = self.0.get(&name);
            let has_manifest = stored.manifest_bytes.is_some();
            let unchanged = before.filter(|before| before.stored == stored);
            let mut sources = stored.checkpoints.clone();
            sources.retain(|of| !has_manifest && of.group != GroupId::META && groups.contains(&of.group));

            let known = if sources.is_empty() { unchanged } else { before };
            let known =
                known.and_then(|known| known.contents.clone().ok()).filter(|known| known.sources == sources);
            let contents = match known {
                Some(known) => Ok(Ok(known)),
                None if has_manifest => read_manifest(&archive, &name).await,
                None => read_checkpoints(&archive, sources).await,
            };
            let contents = match contents {
                Err(loss) if loss.is_loss() => Err(loss.to_string()),
                contents => contents?,
            };
            all.insert(
                name,
                KeptBackup { stored, since: unchanged.map_or(now, |known| known.since), contents },
            );
        }
        Ok(Self(all))
    }

    /// The backups that may have records of a log.
    pub(super) fn of(&self, log: LogId) -> Vec<InBackup> {
        let found = self.0.iter().filter_map(|(name, kept)| match &kept.contents {
            Ok(contents) => contents.logs.get(&log).map(|offsets| (name.clone(), Some(offsets.clone()))),
            Err(_) => Some((name.clone(), None)),
        });
        found.collect()
    }

    /// The backups whose contents are unknown, with the reason.
    pub(super) fn unknown(&self) -> BTreeMap<&BackupName, &String> {
        self.0.iter().filter_map(|(name, kept)| Some((name, kept.contents.as_ref().err()?))).collect()
    }

    /// A backup whose contents are unknown, although its objects have not changed since `before`. So nobody has deleted
    /// it between a listing and a read.
    pub(super) fn unreadable(&self, before: &Self) -> Option<(&BackupName, &String)> {
        self.0.iter().find_map(|(name, kept)| {
            let earlier = before.0.get(name).filter(|earlier| earlier.stored == kept.stored)?;
            earlier.contents.is_err().then_some((name, kept.contents.as_ref().err()?))
        })
    }

    /// A backup to delete, and why. `before` returns the time before which something has an age.
    pub(super) fn expired(
        &self,
        now: Duration,
        before: impl Fn(u64) -> Option<TimestampMs>,
    ) -> Option<(BackupName, &'static str)> {
        self.0.iter().find_map(|(name, KeptBackup { stored, since, contents })| {
            if let Some((created, keep_ms)) = contents.as_ref().ok()?.expiry {
                return (created < before(keep_ms)?).then(|| (name.clone(), "has expired"));
            }

            let is_unfinished = stored.manifest_bytes.is_none()
                && stored.checkpoints.iter().all(|of| of.group != GroupId::META);
            (is_unfinished && now.saturating_sub(*since) >= FAILED_AFTER)
                .then(|| (name.clone(), "was never finished"))
        })
    }

    /// The number of listed checkpoints.
    pub(super) fn objects(&self) -> usize {
        self.0.values().map(|kept| kept.stored.checkpoints.len()).sum()
    }
}

/// The inner error says why the contents are unknown, although the store has answered.
type ContentsResult = Result<Result<Arc<Contents>, String>, ArchiveError>;

async fn read_manifest(archive: &Archive, name: &BackupName) -> ContentsResult {
    let Some(backup) = archive.backup(name).await? else {
        return Ok(Err("the store lists its manifest, but does not return it".to_owned()));
    };
    let logs = backup.logs.iter().filter(|log| log.start < log.end).map(|log| (log.log, log.start..log.end));
    let expiry = backup.keep_ms.map(|keep_ms| (backup.created, keep_ms));
    Ok(Ok(Arc::new(Contents { sources: Vec::new(), expiry, logs: logs.collect() })))
}

/// A backup that has begun again has several checkpoints of a group. It keeps the offsets of all.
async fn read_checkpoints(archive: &Archive, sources: Vec<StoredCheckpoint>) -> ContentsResult {
    let mut logs = BTreeMap::new();
    for source in &sources {
        let bytes = archive.checkpoint(source).await?;
        let mut state = ArchivedState::default();
        if let Err(unknown) = state.add(source.group, &bytes) {
            return Ok(Err(unknown.to_string()));
        }
        for (log, extent) in state.logs {
            let kept: &mut Range<Offset> = logs.entry(log).or_insert(extent.start..extent.end);
            *kept = kept.start.min(extent.start)..kept.end.max(extent.end);
        }
    }
    Ok(Ok(Arc::new(Contents { sources, expiry: None, logs })))
}
