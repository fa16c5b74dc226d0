//! The keys of all channels in the catalogue (the cluster's metadata), each encrypted (*wrapped*) with a
//! master key that the operator provides.
//!
//! Old records need their old keys, so a channel keeps all its keys until it is deleted. The catalogue also
//! stores which key each log has reported as its key for new batches. A new leader sees from these reports
//! which logs still need their new key, after encryption was enabled or the keys were rotated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_engine::seeded;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::command::{KeyChange, KeyRefusal, LogKey};
use crate::channels::{ALL_CHANNELS_MAX, Channel, ENDED_GENERATIONS_MAX};
use crate::command::items;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

/// The keys that encrypt password keys are stored like those of a channel, under this generation. No channel
/// has it.
pub const PASSWORDS: Generation = Generation(0);
/// A rotation is refused after so many rotations, or if a channel has so many keys.
const ROTATIONS_MAX: u32 = 2_000;
/// A channel with so many keys adopts no more. The rest of its list is for the key of a running rotation.
pub const ADOPTED_KEYS_MAX: u32 = 4_000;
/// A rotation is refused if all channels together have so many keys.
const ALL_KEYS_MAX: u32 = 1_000_000;

/// The keys of a cluster that encrypts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Keys {
    master: MasterKeyId,
    /// 1, plus the number of rotations.
    revision: u64,
    /// The first generation that was created with encryption.
    enabled_at: Generation,
    /// The first generation that was created in this revision.
    revised_at: Generation,
    /// Each master key that the cluster has used, and whether it is retired.
    masters: Arc<BTreeMap<MasterKeyId, bool>>,
    channels: PersistentMap<Generation, ChannelKeyState>,
    /// The master keys that the ended generations needed last.
    deleted: PersistentMap<Generation, BTreeSet<MasterKeyId>>,
}

/// The keys of one channel, and which key each of its logs has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ChannelKeyState {
    /// The revision that has added `current`.
    revision: u64,
    current: KeyId,
    /// In the order of their arrival.
    keys: Vec<WrappedKey>,
    /// Whether all logs have reported at some time. Partitions that are added later take no plain batch either.
    is_enforced: bool,
    logs: BTreeMap<Partition, LogKey>,
}

encode_struct!(ChannelKeyState { revision, current, keys, is_enforced, logs });

impl Field for Keys {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.master)
            .put(&self.revision)
            .put(&self.enabled_at)
            .put(&self.revised_at)
            .put(&*self.masters);
        out.each(self.channels.iter(), items(ALL_CHANNELS_MAX) + 1, |out, (generation, keys)| {
            out.put(generation).put(keys);
        });
        out.each(self.deleted.iter(), ENDED_GENERATIONS_MAX, |out, (generation, masters)| {
            out.put(generation).put(masters);
        });
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(Self {
            master: from.get("master")?,
            revision: from.get("revision")?,
            enabled_at: from.get("enabled_at")?,
            revised_at: from.get("revised_at")?,
            masters: Arc::new(from.get("masters")?),
            channels: from.map("keys", items(ALL_CHANNELS_MAX) + 1)?.into_iter().collect(),
            deleted: from.map("deleted", ENDED_GENERATIONS_MAX)?.into_iter().collect(),
        })
    }
}

impl Catalogue {
    /// The master key that wraps new keys. `None` if the cluster does not encrypt.
    #[must_use]
    pub fn master_key(&self) -> Option<MasterKeyId> {
        self.keys.as_ref().map(|keys| keys.master)
    }

    /// 0 if the cluster does not encrypt. Enabling and each rotation add 1.
    #[must_use]
    pub fn key_revision(&self) -> u64 {
        self.keys.as_ref().map_or(0, |keys| keys.revision)
    }

    fn key_state(&self, generation: Generation) -> Option<&ChannelKeyState> {
        self.keys.as_ref()?.channels.get(&generation)
    }

    /// The keys of a channel. The first one never changes.
    #[must_use]
    pub fn keys_of(&self, generation: Generation) -> &[WrappedKey] {
        self.key_state(generation).map(|state| state.keys.as_slice()).unwrap_or_default()
    }

    /// The key for new batches of a channel.
    #[must_use]
    pub fn current_key(&self, generation: Generation) -> Option<KeyId> {
        self.key_state(generation).map(|state| state.current)
    }

    /// The keys of [`PASSWORDS`] and of each channel that has any.
    pub fn all_keys(&self) -> impl Iterator<Item = (Generation, &[WrappedKey])> {
        let channels = self.keys.iter().flat_map(|keys| keys.channels.iter());
        channels.map(|(generation, state)| (*generation, state.keys.as_slice()))
    }

    /// Whether `other` certainly has the same revision, keys and reports.
    #[must_use]
    pub fn shares_keys(&self, other: &Self) -> bool {
        let both = self.keys.as_ref().zip(other.keys.as_ref());
        self.key_revision() == other.key_revision()
            && both.is_none_or(|(own, other)| own.channels.ptr_eq(&other.channels))
    }

    /// The current master key, and those that a rotation has not replaced yet.
    #[must_use]
    pub fn needed_master_keys(&self) -> BTreeSet<MasterKeyId> {
        let mut needed = BTreeSet::new();
        needed.extend(
            self.all_keys().flat_map(|(_, keys)| keys).map(|key| key.master).chain(self.master_key()),
        );
        needed
    }

    /// All master keys that the cluster has used.
    #[must_use]
    pub fn known_master_keys(&self) -> BTreeSet<MasterKeyId> {
        self.keys.iter().flat_map(|keys| keys.masters.keys().copied()).collect()
    }

    /// Whether an operator has retired a master key.
    #[must_use]
    pub fn is_master_retired(&self, master: MasterKeyId) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.masters.get(&master) == Some(&true))
    }

    /// The channels with a key that `master` has wrapped. They may include [`PASSWORDS`].
    #[must_use]
    pub fn channels_needing(&self, master: MasterKeyId) -> Vec<Generation> {
        let needing = self.all_keys().filter(|(_, keys)| keys.iter().any(|key| key.master == master));
        needing.map(|(generation, _)| generation).collect()
    }

    /// The same for the deleted channels that the catalogue remembers, with their names.
    #[must_use]
    pub fn deleted_needing(&self, master: MasterKeyId) -> Vec<(Generation, &str)> {
        let deleted = self.keys.iter().flat_map(|keys| keys.deleted.iter());
        let needing = deleted.filter(|(_, masters)| masters.contains(&master));
        needing.filter_map(|(generation, _)| Some((*generation, self.name_of(*generation)?))).collect()
    }

    /// The last report of a log.
    #[must_use]
    pub fn reported_key(&self, log: LogId) -> Option<LogKey> {
        self.key_state(log.generation)?.logs.get(&log.partition).copied()
    }

    /// Only records below this offset may be plain. `None` until the log has reported that it refuses plain ones.
    #[must_use]
    pub fn plain_end(&self, log: LogId) -> Option<Offset> {
        self.reported_key(log).map(|report| report.plain_end)
    }

    /// Whether a leader that has no key for the channel yet may store plain batches meanwhile.
    #[must_use]
    pub fn allows_plain(&self, generation: Generation) -> bool {
        self.keys.as_ref().is_none_or(|keys| generation < keys.enabled_at)
            && self.key_state(generation).is_none_or(|state| !state.is_enforced)
    }

    /// Whether a live channel, or [`PASSWORDS`], lacks its key of this revision.
    #[must_use]
    pub fn lacks_fresh_key(&self, generation: Generation) -> bool {
        self.key_state(generation).map_or(0, |state| state.revision) < self.key_revision()
            && (generation == PASSWORDS || self.channel_of(generation).is_some_and(Channel::is_live))
    }

    /// Whether a channel, or [`PASSWORDS`], has not taken all steps of this revision.
    #[must_use]
    pub fn has_key_work(&self, generation: Generation) -> bool {
        let is_behind = |state: &ChannelKeyState| {
            let live = self.channel_of(generation).filter(|channel| channel.is_live());
            let reported = state.logs.values().filter(|log| log.key == state.current).count();
            state.keys.iter().any(|key| Some(key.master) != self.master_key())
                || live.is_some_and(|channel| count(reported) < channel.partitions())
                || generation == PASSWORDS && self.plain_users().next().is_some()
        };
        self.lacks_fresh_key(generation) || self.key_state(generation).is_some_and(is_behind)
    }

    /// [`PASSWORDS`], and the generations of all channels.
    pub fn key_owners(&self) -> impl Iterator<Item = Generation> {
        std::iter::once(PASSWORDS).chain(self.channels.keys().copied())
    }

    /// What the last enabling or rotation still waits for. Newer channels never have anything else than their fresh key.
    #[must_use]
    pub fn keys_pending(&self) -> Vec<Generation> {
        let Some(keys) = &self.keys else { return Vec::new() };
        let may_be_older = |owner: Generation| owner < keys.revised_at || crate::audit::is_audit_log(owner);
        self.key_owners().filter(|owner| may_be_older(*owner) && self.has_key_work(*owner)).collect()
    }

    /// Says whether the catalogue allows the retirement of a master key.
    ///
    /// # Errors
    /// The refusal that it would get.
    pub fn check_retire(&self, master: MasterKeyId) -> Result<(), KeyRefusal> {
        let keys = self.keys.as_ref().ok_or(KeyRefusal::NotEnabled)?;
        let needing = self.channels_needing(master);
        if keys.master == master || !needing.is_empty() {
            let channels = count(needing.iter().filter(|owner| **owner != PASSWORDS).count());
            return Err(KeyRefusal::InUse { master, channels });
        }
        if keys.masters.contains_key(&master) { Ok(()) } else { Err(KeyRefusal::UnknownMaster { master }) }
    }

    pub(crate) fn change_keys(&mut self, change: KeyChange) -> Result<Outcome, Refusal> {
        match change {
            KeyChange::Use { master, revision } => self.use_master(master, revision)?,
            _ if self.keys.is_none() => return Err(KeyRefusal::NotEnabled.into()),
            KeyChange::Add { revision, .. } if revision != self.key_revision() => {}
            KeyChange::Add { keys, .. } => keys.into_iter().for_each(|(owner, key)| self.add_key(owner, key)),
            KeyChange::Wrap(keys) => keys.into_iter().for_each(|(owner, key)| self.wrap_key(owner, key)),
            KeyChange::Report(logs) => {
                logs.into_iter().for_each(|(log, report)| self.report_key(log, report));
            }
            KeyChange::Seal(users) => users.into_iter().for_each(|(name, keys)| self.seal_user(&name, keys)),
            KeyChange::Retire { master } => {
                self.check_retire(master)?;
                if let Some(keys) = &mut self.keys {
                    Arc::make_mut(&mut keys.masters).insert(master, true);
                }
            }
        }
        Ok(Outcome::Noted)
    }

    fn use_master(&mut self, master: MasterKeyId, revision: u64) -> Result<(), KeyRefusal> {
        if revision != self.key_revision() {
            let current = self.master_key().ok_or(KeyRefusal::NotEnabled)?;
            return if current == master {
                Ok(())
            } else {
                Err(KeyRefusal::OtherMaster { asked: master, current })
            };
        }
        if self.is_master_retired(master) {
            return Err(KeyRefusal::Retired { master });
        }

        if revision >= u64::from(ROTATIONS_MAX)
            || self.all_keys().any(|(_, keys)| count(keys.len()) >= ROTATIONS_MAX)
        {
            return Err(KeyRefusal::Full { max: ROTATIONS_MAX });
        }
        if count(self.all_keys().map(|(_, keys)| keys.len()).sum()) >= ALL_KEYS_MAX {
            return Err(KeyRefusal::Full { max: ALL_KEYS_MAX });
        }

        let next = self.next_generation;
        let keys = self.keys.get_or_insert_with(|| Keys {
            master,
            revision,
            enabled_at: next,
            revised_at: next,
            masters: Arc::default(),
            channels: PersistentMap::default(),
            deleted: PersistentMap::default(),
        });

        keys.master = master;
        keys.revision = revision + 1;
        keys.revised_at = next;
        Arc::make_mut(&mut keys.masters).insert(master, false);
        Ok(())
    }

    fn add_key(&mut self, owner: Generation, key: WrappedKey) {
        let is_due =
            self.lacks_fresh_key(owner) && self.keys_of(owner).iter().all(|known| known.id != key.id);
        let Some(keys) = self.keys.as_mut().filter(|keys| is_due && keys.master == key.master) else {
            return;
        };
        let revision = keys.revision;
        let current = key.id;

        if let Some(state) = keys.channels.get_mut(&owner) {
            debug_assert!(state.revision < revision, "a channel gets one fresh key in each revision");
            let older_keys = state.keys.len();
            if seeded!(RotationDropsKey) {
                state.keys.pop();
            }
            state.keys.push(key);
            state.revision = revision;
            state.current = current;
            debug_assert_eq!(
                state.keys.len(),
                older_keys + 1,
                "a rotation keeps all older keys of a channel"
            );
        } else {
            let first = ChannelKeyState {
                revision,
                current,
                keys: vec![key],
                is_enforced: false,
                logs: BTreeMap::new(),
            };
            keys.channels.insert_mut(owner, first);
        }
    }

    fn wrap_key(&mut self, owner: Generation, key: WrappedKey) {
        let keys = self.keys.as_mut().filter(|keys| keys.master == key.master);
        let Some(state) = keys.and_then(|keys| keys.channels.get_mut(&owner)) else { return };
        let id = key.id;
        let has_space = count(state.keys.len()) < ADOPTED_KEYS_MAX;
        match state.keys.iter_mut().find(|known| known.id == key.id) {
            Some(known) if known.master != key.master => *known = key,
            None if has_space && !(seeded!(RotationDropsKey) && state.revision > 1) => state.keys.push(key),
            Some(_) | None => {}
        }
        debug_assert!(
            !has_space || state.keys.iter().any(|known| known.id == id),
            "a channel with space keeps each key that it is given"
        );
    }

    fn report_key(&mut self, log: LogId, report: LogKey) {
        let partitions = self.channel_of(log.generation).map_or(0, Channel::partitions);
        let is_current =
            log.partition.get() < partitions && self.current_key(log.generation) == Some(report.key);
        let keys = self.keys.as_mut().filter(|_| is_current);
        let Some(state) = keys.and_then(|keys| keys.channels.get_mut(&log.generation)) else { return };
        let known = state.logs.entry(log.partition).or_insert(report);
        // A log that has lost its mark in an unsafe recovery takes all its records for plain.
        *known = LogKey { key: report.key, plain_end: known.plain_end.min(report.plain_end) };
        debug_assert!(
            count(state.logs.len()) <= partitions,
            "only the partitions of a channel report its key"
        );
        state.is_enforced |= count(state.logs.len()) == partitions;
    }

    /// Whether a key report names a log that no channel has. Only a forged checkpoint has one: a
    /// channel never loses a partition, and its reports leave the catalogue with it.
    pub(crate) fn has_report_of_unknown_log(&self) -> bool {
        self.keys.iter().flat_map(|keys| keys.channels.iter()).any(|(generation, state)| {
            let partitions = self.channel_of(*generation).map_or(0, Channel::partitions);
            state.logs.keys().any(|partition| partition.get() >= partitions)
        })
    }

    /// Removes the keys of a channel whose logs are all closed.
    pub(crate) fn forget_keys(&mut self, generation: Generation) {
        debug_assert!(
            self.channel_of(generation).is_none(),
            "no key leaves the catalogue before its channel"
        );
        let masters: BTreeSet<_> = self.keys_of(generation).iter().map(|key| key.master).collect();
        let Some(keys) = self.keys.as_mut().filter(|_| !masters.is_empty()) else { return };
        keys.channels.remove_mut(&generation);
        keys.deleted.insert_mut(generation, masters);
        let oldest = keys.deleted.first().map(|(oldest, _)| *oldest);
        if let Some(oldest) = oldest.filter(|_| keys.deleted.size() > ENDED_GENERATIONS_MAX) {
            keys.deleted.remove_mut(&oldest);
        }
    }

    /// The text of the event for what `change` has done since the catalogue `before`.
    pub(crate) fn audit_keys(&self, before: &Self, change: &KeyChange) -> Option<String> {
        if let KeyChange::Retire { master } = *change {
            return (!before.is_master_retired(master)).then(|| format!("retired master key {master}"));
        }

        let master = self.master_key().filter(|_| self.key_revision() != before.key_revision())?;
        Some(match before.master_key() {
            Some(old) => format!("began to rotate the keys from master key {old} to {master}"),
            None => format!("enabled encryption with master key {master}"),
        })
    }
}
