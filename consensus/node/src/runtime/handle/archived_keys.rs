//! Before an operator discards a master key, no archived segment or backup may still need it. A *master key*
//! encrypts the key files, which have the keys of the channels. This module brings the key files in the
//! archive up to date, and finds out what needs which master key.
//!
//! Each answer comes from the store, so a store that does not answer is an error, and never an empty list.
//!
//! Not here: storing the keys before a segment, a checkpoint or a backup (`crate::maintenance`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use tidelog_archive::{
    Archive, ArchiveError, Backup, BackupLog, BackupName, KEY_FILES_AT_ONCE, ListedKeys, ObjectError,
    StoredBackup, StoredLog,
};
use tidelog_messages::protocol::{PlainChannel, PlainRange};
use tidelog_state::archived::ArchivedState;
use tidelog_state::channels::Channel;
use tidelog_state::keys::PASSWORDS;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, LogId};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::NodeHandle;

/// For so long, a repeated call relies on the key files that an interrupted one has read.
const RESUME_WITHIN: Duration = Duration::from_secs(60);
/// Backups whose catalogues are read at the same time.
const BACKUPS_AT_ONCE: usize = 8;
/// Deleted channels whose key files are read at the same time.
const CHANNELS_AT_ONCE: usize = 16;

/// What the archive needs to be readable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivedKeys {
    /// Number of key files that the store lacks for its live channels. With 0, a rotation has reached the archive.
    pub missing: usize,
    /// The deleted channels with archived keys and segments: their names if these are known, and their master keys.
    pub deleted: Vec<(Generation, Option<String>, BTreeSet<MasterKeyId>)>,
    /// The deleted channels whose archived records may be plain. Their names include their generations.
    pub plain_deleted: Vec<PlainChannel>,
    /// The backups that a restore could use.
    pub backups: Vec<BackupKeys>,
}

/// What a backup needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupKeys {
    /// Its name.
    pub name: String,
    /// With these master keys, all of it can be restored.
    pub masters: BTreeSet<MasterKeyId>,
    /// Whether it may have plain records or plain password keys.
    pub has_plain: bool,
    /// Why it cannot be read. Then the other fields say nothing.
    pub unknown: Option<String>,
}

/// All keys of a catalogue, each with its channel.
pub(crate) fn keys_in(catalogue: &Catalogue) -> Vec<(Generation, WrappedKey)> {
    catalogue
        .all_keys()
        .flat_map(|(generation, keys)| keys.iter().map(move |key| (generation, *key)))
        .collect()
}

/// The keys of a catalogue whose files are not `listed`.
pub(crate) fn unlisted_keys(catalogue: &Catalogue, listed: &ListedKeys) -> Vec<(Generation, WrappedKey)> {
    let mut keys = keys_in(catalogue);
    keys.retain(|(generation, key)| {
        listed.get(generation).is_none_or(|files| !files.contains(&(key.id, key.master)))
    });
    keys
}

/// Reads the key files of deleted channels, and keeps only the intact ones in `listed`. No node can store them again, so a
/// damaged one means that its channel needs an older master key.
async fn drop_damaged(
    archive: &Archive,
    catalogue: &Catalogue,
    listed: &mut ListedKeys,
) -> Result<(), ArchiveError> {
    let deleted: Vec<Generation> =
        listed.keys().copied().filter(|of| catalogue.keys_of(*of).is_empty()).collect();
    for some in deleted.chunks(CHANNELS_AT_ONCE) {
        let intact = try_join_all(some.iter().map(|of| archive.keys(*of))).await?;
        for (of, keys) in some.iter().zip(intact) {
            listed.insert(*of, keys.iter().map(|key| (key.id, key.master)).collect());
        }
    }
    Ok(())
}

impl NodeHandle {
    /// Reads the archived files of all keys in the catalogue back, and stores those that are missing or damaged. If the
    /// future is dropped, the next call continues. `None` without an archive.
    ///
    /// # Errors
    /// The store does not work. Some files may be missing.
    pub async fn archive_keys(&self) -> Result<Option<()>, ArchiveError> {
        let Some(archive) = self.archive()? else { return Ok(None) };
        let mut keys = keys_in(&self.catalogue());
        let now = self.clock().now();
        self.archive_state(|state| {
            if now.saturating_sub(state.keys_read_at) > RESUME_WITHIN {
                state.keys_read.clear();
            }
            keys.retain(|key| !state.keys_read.contains(key));
        });

        for some in keys.chunks(KEY_FILES_AT_ONCE) {
            archive.store_keys(some).await?;
            self.archive_state(|state| {
                state.keys_read.extend(some);
                state.keys_read_at = self.clock().now();
            });
        }
        Ok(self.archive_state(|state| state.keys_read.clear()))
    }

    /// Compares the archive with the catalogue, and changes nothing. `None` without an archive.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn archived_keys(&self) -> Result<Option<ArchivedKeys>, ArchiveError> {
        let Some(archive) = self.archive()? else { return Ok(None) };
        // First, because the store has each key before its segments.
        let logs = archive.stored_logs().await?;
        let mut listed = archive.listed_keys(None).await?;
        let catalogue = self.catalogue();
        drop_damaged(&archive.isolating(), &catalogue, &mut listed).await?;

        let survey = Survey { archive: archive.isolating(), catalogue: &catalogue, listed, logs };
        let stored: Vec<_> = archive.stored_backups().await?.into_iter().collect();
        let mut backups = Vec::new();
        for some in stored.chunks(BACKUPS_AT_ONCE) {
            let found = try_join_all(some.iter().map(|(name, stored)| survey.backup(name, stored))).await?;
            backups.extend(found.into_iter().flatten());
        }

        let missing = survey.missing();
        let deleted = survey.deleted();
        let plain_deleted = survey.plain_deleted();
        Ok(Some(ArchivedKeys { missing, deleted, plain_deleted, backups }))
    }

    fn archive(&self) -> Result<Option<Archive>, ObjectError> {
        let Some(link) = self.archive_link() else { return Ok(None) };
        let starting = || ObjectError::Unavailable {
            object: link.config.url.clone(),
            said: "the node is starting".to_owned(),
        };
        link.archive.get().cloned().map(Some).ok_or_else(starting)
    }
}

struct Survey<'a> {
    archive: Archive,
    /// The catalogue of the running cluster.
    catalogue: &'a Catalogue,
    listed: ListedKeys,
    logs: BTreeMap<LogId, StoredLog>,
}

impl Survey<'_> {
    /// Leaves out the channels of which the archive has nothing yet. They are new, and the next pass stores their keys.
    fn missing(&self) -> usize {
        let archived: BTreeSet<_> =
            self.logs.keys().map(|log| log.generation).chain(self.listed.keys().copied()).collect();
        let unlisted = unlisted_keys(self.catalogue, &self.listed);
        unlisted.iter().filter(|(generation, _)| archived.contains(generation)).count()
    }

    /// The logs of deleted channels that have archived segments.
    fn deleted_logs(&self) -> impl Iterator<Item = (&LogId, &StoredLog)> {
        self.logs.iter().filter(|(log, stored)| {
            !stored.segments.is_empty()
                && self.catalogue.was_minted(log.generation)
                && !self.catalogue.channel_of(log.generation).is_some_and(Channel::is_live)
        })
    }

    fn deleted(&self) -> Vec<(Generation, Option<String>, BTreeSet<MasterKeyId>)> {
        let gone: BTreeSet<_> = self.deleted_logs().map(|(log, _)| log.generation).collect();
        let needs = |of: Generation| {
            let masters: BTreeSet<_> = self.newest_masters(of, &[]).into_values().collect();
            (of, self.catalogue.name_of(of).map(str::to_owned), masters)
        };
        gone.into_iter().filter(|of| self.listed.contains_key(of)).map(needs).collect()
    }

    /// A deletion forgets where the plain records end. Then all records count, if the channel is older than the enabling.
    fn plain_deleted(&self) -> Vec<PlainChannel> {
        let range = |log: LogId, stored: &StoredLog| {
            let start = stored.segments.first()?.base;
            let last = stored.segments.iter().map(|segment| segment.end).max()?;
            let all = self.catalogue.allows_plain(log.generation).then_some(last);
            let end = self.catalogue.plain_end(log).or(all)?.min(last);
            (start < end).then_some(PlainRange { partition: log.partition, start, end: Some(end) })
        };

        let mut ranges = BTreeMap::<Generation, Vec<PlainRange>>::new();
        for (log, stored) in self.deleted_logs() {
            if let Some(range) = range(*log, stored) {
                ranges.entry(log.generation).or_default().push(range);
            }
        }

        let named = |(generation, partitions): (Generation, Vec<PlainRange>)| {
            let name = self.catalogue.name_of(generation).unwrap_or("unknown name");
            PlainChannel { name: format!("{name} (deleted, generation {generation})"), partitions }
        };
        ranges.into_iter().map(named).collect()
    }

    /// For each key of a channel, the master key that has wrapped it last, in a file or among the `saved` ones. Each
    /// rotation adds a key, so a later master key wraps more of them.
    fn newest_masters(&self, generation: Generation, saved: &[WrappedKey]) -> BTreeMap<KeyId, MasterKeyId> {
        let mut all = self.listed.get(&generation).cloned().unwrap_or_default();
        all.extend(saved.iter().map(|key| (key.id, key.master)));
        let mut counts = BTreeMap::<MasterKeyId, usize>::new();
        for (_, master) in &all {
            *counts.entry(*master).or_default() += 1;
        }

        let rank = |master| {
            let is_current = self.catalogue.master_key() == Some(master);
            (is_current, !self.catalogue.is_master_retired(master), counts.get(&master).copied())
        };
        let mut newest = BTreeMap::new();

        for (key, master) in all {
            let known = newest.entry(key).or_insert(master);
            if rank(master) > rank(*known) {
                *known = master;
            }
        }
        newest
    }

    /// `None` for a backup that is running, or has failed.
    async fn backup(
        &self,
        name: &BackupName,
        stored: &StoredBackup,
    ) -> Result<Option<BackupKeys>, ArchiveError> {
        let mut checkpoints = stored.checkpoints.clone();
        checkpoints.retain(|of| of.group == GroupId::META);
        checkpoints.sort();
        if checkpoints.is_empty() && stored.manifest_bytes.is_none() {
            return Ok(None);
        }

        let backup = match self.archive.backup(name).await {
            Err(error) if error.is_loss() => None,
            backup => backup?,
        };
        let found = self.archive.newest_whole(&checkpoints).await?;
        let mut state = ArchivedState::default();
        let unread = found.whole.and_then(|(_, bytes)| state.add(GroupId::META, &bytes).err());
        let Some((backup, saved)) = backup.zip(state.catalogue) else {
            let why = unread
                .map_or("its manifest or its list of channels is lost".to_owned(), |why| why.to_string());
            return Ok(Some(BackupKeys {
                name: name.to_string(),
                unknown: Some(why),
                ..BackupKeys::default()
            }));
        };
        Ok(Some(self.needs(name, &backup, &saved)))
    }

    fn needs(&self, name: &BackupName, backup: &Backup, saved: &Catalogue) -> BackupKeys {
        let mut channels: BTreeSet<_> = backup.logs.iter().map(|log| log.log.generation).collect();
        channels.insert(PASSWORDS);
        let mut masters = BTreeSet::new();
        for generation in channels {
            let keys = saved.keys_of(generation);
            let newest = self.newest_masters(generation, keys);
            masters.extend(keys.iter().filter_map(|key| newest.get(&key.id).copied()));
        }

        let is_plain = |log: &BackupLog| {
            let plain_end = saved.plain_end(log.log).or_else(|| self.catalogue.plain_end(log.log));
            log.start < plain_end.unwrap_or(log.end).min(log.end)
        };
        let has_plain = saved.keys_of(PASSWORDS).is_empty()
            || saved.plain_users().next().is_some()
            || backup.logs.iter().any(is_plain);
        BackupKeys { name: name.to_string(), masters, has_plain, unknown: None }
    }
}
