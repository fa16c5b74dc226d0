//! Creates and deletes channels, and numbers them with generations.
//!
//! A name can be used again after a deletion, and clients may not notice the change. So each channel gets a
//! new *generation*, a number that is never used again. The catalogue (the cluster's metadata) remembers how
//! the earlier generation of its name has ended.
//!
//! **Leader epochs across generations.** Kafka clients ignore a leader epoch below the epochs that they have
//! seen. So the next generation of a name must use higher epochs than the previous generation. The reports of
//! closed logs include their last leader epoch, and the catalogue stores the highest epoch with the deleted
//! generation. The number of stored generations is bounded: the oldest generations beyond
//! [`ENDED_GENERATIONS_MAX`] are dropped, and only their highest epoch stays, as a floor. Every name that is
//! not stored starts above this floor.
//!
//! **Offsets across generations.** The logs of a new channel begin where the logs of the previous generation
//! ended, unless the creation names an offset. So a consumer that continues by name skips nothing. The
//! catalogue keeps these ends for recently deleted names (`super::recent_ends`).
//!
//! **Restored channels.** A consumer that has read the original channel may continue in its restored copy. It
//! asks where its last leader epoch ends (KIP-320), to learn whether the log still has the records up to its
//! position. Copied records have epoch 0, and new records have epochs above the epochs of the original. So
//! the answer is the end of the copied records.
//!
//! **Requests for a deleted generation** are refused, and the client can learn the current generation of the
//! name ([`Catalogue::successor`]). Every node knows that, also after a restart, as long as the deleted
//! generation is stored.
//!
//! **Missing reports.** A channel lists the raft groups that still have to report. It becomes active, or is
//! deleted, with the last report. So each leader finds its remaining work without a look at every channel.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_engine::replica::LogConfig;
use tidelog_engine::seeded;
use tidelog_wire::ids::{Chain, ChannelUuid, Generation, GroupId, LeaderEpoch, LogId, Offset, Partition};

use super::changes::check_settings;
use super::channel::{Channel, ChannelEvent, ChannelState, PARTITIONS_PER_CHANNEL_MAX, check_name};
use super::command::{ChannelStart, NewChannel};
use super::ends::{ClosedLogs, Ends, LogEnd};
use super::settings::Settings;
use crate::audit::{AUDIT_PARTITIONS, is_audit_log};
use crate::cluster::{NodeState, Replication};
use crate::command::items;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

/// Maximum number of replicas of a partition. A channel has 1, 3 or 5. An even number needs one
/// more replica for a majority than the odd number below it, and tolerates no more failures.
pub const REPLICAS_MAX: u32 = 5;
/// Number of copies if the channel does not set one. With fewer nodes, one copy on each.
pub const AUTO_COPIES: u32 = 3;
/// Maximum number of channels in a cluster, besides the audit log.
pub const CHANNELS_MAX: u32 = 10_000;
/// Maximum number of partitions in these channels together.
pub const PARTITIONS_MAX: u32 = 50_000;
/// Maximum number of channels with the audit log.
pub(crate) const ALL_CHANNELS_MAX: u32 = CHANNELS_MAX + 1;
/// Maximum number of partitions with those of the audit log.
pub const ALL_PARTITIONS_MAX: u32 = PARTITIONS_MAX + AUDIT_PARTITIONS;
/// Maximum number of ended generations that are stored individually: the newest ones.
pub const ENDED_GENERATIONS_MAX: usize = 10_000;

/// Highest first offset of a new channel's logs. Offsets of Kafka clients have 63 bits.
pub const START_OFFSET_MAX: Offset = Offset(1 << 62);

/// The stored part of a deleted channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndedGeneration {
    pub(crate) name: String,
    pub(crate) last_epoch: LeaderEpoch,
}

impl Catalogue {
    /// The current generation of a name, in any state.
    #[must_use]
    pub fn channel(&self, name: &str) -> Option<&Channel> {
        self.channels.get(self.names.get(name)?)
    }

    /// The channel with this id, in any state.
    #[must_use]
    pub fn channel_with(&self, uuid: ChannelUuid) -> Option<&Channel> {
        self.channels.get(self.uuids.get(&uuid)?)
    }

    /// A channel that should have more copies than `nodes`, and its number of copies.
    #[must_use]
    pub fn asks_for_more(&self, nodes: usize) -> Option<(&Channel, u32)> {
        self.channels.values().filter(|channel| channel.is_live()).find_map(|channel| {
            match self.replication(channel) {
                Replication::Fixed(copies) if items(copies) > nodes => Some((channel, copies)),
                Replication::Fixed(_) | Replication::Auto => None,
            }
        })
    }

    /// The channel of a generation, unless it is deleted.
    #[must_use]
    pub fn channel_of(&self, generation: Generation) -> Option<&Channel> {
        self.channels.get(&generation)
    }

    /// The name of a channel, also of a deleted one. `None` if no channel has got this generation yet, or
    /// if its deletion is no longer stored.
    #[must_use]
    pub fn name_of(&self, generation: Generation) -> Option<&str> {
        let ended = || self.ended.get(&generation).map(|ended| ended.name.as_str());
        self.channel_of(generation).map(|channel| channel.name.as_str()).or_else(ended)
    }

    /// The current generation of the name that `ended` had. `None` if the name is not in use, or if
    /// `ended` is no longer stored.
    #[must_use]
    pub fn successor(&self, ended: Generation) -> Option<Generation> {
        self.names.get(&self.ended.get(&ended)?.name).copied()
    }

    /// All channels, by generation.
    pub fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.values()
    }

    /// Whether `other` certainly has the same channels, because no change of a channel lies between them.
    #[must_use]
    pub fn shares_channels(&self, other: &Self) -> bool {
        self.channels.ptr_eq(&other.channels)
    }

    /// Whether `other` certainly has the same channels with the same settings.
    #[must_use]
    pub fn shares_settings(&self, other: &Self) -> bool {
        self.shares_channels(other) && Arc::ptr_eq(&self.defaults, &other.defaults)
    }

    /// Whether the settings of one channel have certainly not changed between `other` and this one, not even back and forth.
    #[must_use]
    pub fn shares_settings_of(&self, other: &Self, generation: Generation) -> bool {
        // A clone of the map shares each entry until that changes.
        let both = self.channel_of(generation).zip(other.channel_of(generation));
        both.is_some_and(|(own, other)| std::ptr::eq(own, other))
            && Arc::ptr_eq(&self.defaults, &other.defaults)
    }

    /// Whether certainly no deletion of a channel has begun or ended since the catalogue `earlier`, and no group was split.
    /// Then all logs that existed in between still exist, on the same groups. Visits only channels with missing reports.
    #[must_use]
    pub fn has_kept_logs_since(&self, earlier: &Self) -> bool {
        let is_deleting = |catalogue: &Self, generation: &Generation| {
            catalogue.channel_of(*generation).is_some_and(|channel| channel.state == ChannelState::Deleting)
        };
        let mut pending = self.pending_reports.values().flatten();
        // After a bug, the catalogue falls back to its checkpoint.
        self.next_generation >= earlier.next_generation
            && self.groups.len() == earlier.groups.len()
            && self.ended.ptr_eq(&earlier.ended)
            && pending.all(|generation| !is_deleting(self, generation) || is_deleting(earlier, generation))
    }

    /// The channels that are being created or deleted and still need a report from `group`.
    pub fn pending_on(&self, group: GroupId) -> impl Iterator<Item = &Channel> {
        let pending_reports = self.pending_reports.get(&group).into_iter().flatten();
        pending_reports.filter_map(|generation| self.channels.get(generation))
    }

    /// The intended number of copies of a channel's logs.
    #[must_use]
    pub fn copies(&self, channel: &Channel) -> u32 {
        match self.replication(channel) {
            Replication::Fixed(copies) => copies,
            Replication::Auto => {
                let placement = channel.groups.first().and_then(|group| self.groups.get(group));
                // A group has one more while a replica moves.
                placement.map_or(0, |placement| count(placement.wanted().count()).min(AUTO_COPIES))
            }
        }
    }

    /// Whether this generation was ever assigned. If it was and has no channel, the channel is
    /// deleted.
    #[must_use]
    pub fn was_minted(&self, generation: Generation) -> bool {
        generation >= Generation(1) && generation < self.next_generation
            || self.has_minted_audit_log(generation)
    }

    /// The first offset of a log, unless its channel is deleted. A position of an earlier generation
    /// of the channel's name, such as a consumer group's commit, continues here.
    #[must_use]
    pub fn first_offset(&self, log: LogId) -> Option<Offset> {
        self.channel_of(log.generation).map(|channel| channel.first_offset(log.partition))
    }

    /// The first offset of a log, unless the log was restored. Below this offset, the log never had
    /// records. A restored log may have had some that its source had already removed.
    #[must_use]
    pub fn first_ever(&self, log: LogId) -> Option<Offset> {
        let channel = self.channel_of(log.generation)?;
        (!channel.chains.contains_key(&log.partition)).then(|| channel.first_offset(log.partition))
    }

    /// Creates the channels of a client.
    pub(crate) fn create_channels(
        &mut self,
        channels: Vec<NewChannel>,
        start: &ChannelStart,
        settings: &Settings,
    ) -> Outcome {
        let create = |new: NewChannel| {
            self.check_not_reserved(&new.name, start)?;
            let generation = self.create_channel(new, start, settings.clone())?;
            if settings.is_read_only() {
                self.revise_mode(generation, 0);
            }
            Ok(generation)
        };
        Outcome::ChannelsCreated(channels.into_iter().map(create).collect())
    }

    pub(crate) fn create_channel(
        &mut self,
        new: NewChannel,
        start: &ChannelStart,
        settings: Settings,
    ) -> Result<Generation, Refusal> {
        let generation = self.next_generation;
        let next = crate::machine::catalogue::next_id(generation.get(), "generations")?;
        self.create_generation(generation, new, start, settings)?;
        self.next_generation = Generation(next);
        Ok(generation)
    }

    /// Creates a channel with a `generation` that no channel has had.
    pub(crate) fn create_generation(
        &mut self,
        generation: Generation,
        new: NewChannel,
        start: &ChannelStart,
        settings: Settings,
    ) -> Result<(), Refusal> {
        self.check_new(&new)?;
        if !is_audit_log(generation) {
            self.check_one_more(new.partitions)?;
        }

        check_settings(&settings)?;
        check_start(start, new.partitions)?;
        let last_epoch = match start {
            ChannelStart::Continue | ChannelStart::At(_) => self.last_epoch(&new.name),
            ChannelStart::Restored { epoch_base, .. } => {
                self.last_epoch(&new.name).max(LeaderEpoch(*epoch_base))
            }
        };

        let exhausted = Refusal::Exhausted { counter: "leader epochs of this name".to_owned() };
        // An epoch is base + term, and terms start at 1. So the last epoch of the previous
        // generation can be the base.
        let epoch_base = if last_epoch.get() < i32::MAX { last_epoch.get() } else { return Err(exhausted) };
        let replication = self.replication_of(new.replicas)?;
        let groups = self.choose_groups(generation, new.partitions, replication, |_| true);
        if groups.is_empty() {
            return Err(Refusal::TooManyPartitions { asked: new.partitions, max: 0 });
        }

        debug_assert_eq!(count(groups.len()), new.partitions, "each partition has a raft group");
        debug_assert!(
            groups.iter().all(|group| !self.is_group_lost(*group)),
            "no new log is placed on a lost raft group"
        );
        debug_assert!(
            new.replicas.is_none_or(|asked| {
                let mut placements = groups.iter().filter_map(|group| self.group(*group));
                placements.all(|placement| placement.replication == Replication::fixed(asked))
            }),
            "a channel gets the number of replicas that it has asked for"
        );
        debug_assert!(!self.ended.contains_key(&generation), "an ended generation is never used again");

        let (ends, chains) = self.begin_at(&new.name, start, new.partitions);
        self.insert(Channel {
            generation,
            inherits_below: self.producers_before(&new.name),
            name: new.name,
            uuid: new.uuid,
            state: ChannelState::Creating,
            segment_bytes: new.segment_bytes,
            settings,
            epoch_base,
            last_epoch: LeaderEpoch(epoch_base),
            pending_reports: groups.iter().copied().collect(),
            groups,
            ends,
            chains,
        });
        Ok(())
    }

    /// Where the logs of a new channel begin, and their chains there. The catalogue forgets the ends of the name.
    fn begin_at(
        &mut self,
        name: &str,
        start: &ChannelStart,
        partitions: u32,
    ) -> (Ends, BTreeMap<Partition, Chain>) {
        let ended = self.ends.remove(&name.to_owned());
        let partitions = (0..partitions).map(Partition);
        match start {
            ChannelStart::Continue => (ended.unwrap_or_default(), BTreeMap::new()),
            ChannelStart::At(Offset::ZERO) => (Ends::new(), BTreeMap::new()),
            ChannelStart::At(start) => {
                (partitions.map(|each| (each, LogEnd::at(*start))).collect(), BTreeMap::new())
            }
            ChannelStart::Restored { begins, .. } => {
                let moved = partitions.zip(begins).filter(|(_, begin)| begin.offset > Offset::ZERO);
                moved.map(|(each, begin)| ((each, LogEnd::at(begin.offset)), (each, begin.chain))).unzip()
            }
        }
    }

    /// The replication of the groups for a new channel. Creates such raft groups if there are none. The
    /// creation of the channel is not refused after that, because new raft groups can always take its logs.
    /// An even number of replicas is rounded up. Without a requested number, the number follows the size of
    /// the cluster.
    fn replication_of(&mut self, replicas: Option<u32>) -> Result<Replication, Refusal> {
        let Some(asked) = replicas else { return Ok(Replication::Auto) };
        if asked == 0 || asked > REPLICAS_MAX {
            return Err(Refusal::ReplicasOutOfRange { asked, max: REPLICAS_MAX });
        }

        let active = count(self.members().filter(|(_, node)| node.state == NodeState::Active).count());
        let replication = Replication::fixed(asked);
        let needed = replication.number();
        if active < needed {
            return Err(Refusal::TooFewNodesForReplicas { asked, needed, nodes: active });
        }
        if seeded!(IgnoreReplicaCount) {
            return Ok(Replication::Auto);
        }

        self.ensure_groups(replication)?;
        Ok(replication)
    }

    fn check_new(&self, new: &NewChannel) -> Result<(), Refusal> {
        check_name(&new.name).map_err(|reason| Refusal::InvalidName { reason })?;
        if let Some(channel) = self.channel(&new.name) {
            let generation = channel.generation;
            return Err(match channel.state {
                ChannelState::Creating | ChannelState::Active => Refusal::ChannelExists { generation },
                ChannelState::Deleting | ChannelState::Deleted => Refusal::ChannelBeingDeleted { generation },
            });
        }
        if let Some(generation) = self.uuids.get(&new.uuid) {
            return Err(Refusal::UuidTaken { generation: *generation });
        }

        let asked = new.partitions;
        let max = PARTITIONS_PER_CHANNEL_MAX;
        if asked == 0 || asked > max {
            return Err(Refusal::PartitionsOutOfRange { asked, max });
        }

        let asked = new.segment_bytes;
        let min = LogConfig::SEGMENT_BYTES_MIN;
        let max = LogConfig::SEGMENT_BYTES_MAX;
        if !(min..=max).contains(&asked) {
            return Err(Refusal::SegmentBytesOutOfRange { asked, min, max });
        }
        Ok(())
    }

    /// Checks that clients may have one more channel with so many `partitions`.
    fn check_one_more(&self, partitions: u32) -> Result<(), Refusal> {
        let of_clients = count(self.channels.size()) - u32::from(self.audit_log().is_some());
        if of_clients >= CHANNELS_MAX {
            return Err(Refusal::TooManyChannels { max: CHANNELS_MAX });
        }
        self.check_total(partitions)
    }

    /// Checks that the cluster may have so many more partitions.
    pub(super) fn check_total(&self, more: u32) -> Result<(), Refusal> {
        let all = self.load.values().fold(0_u32, |sum, logs| sum.saturating_add(*logs));
        let of_clients = all.saturating_sub(self.audit_log().map_or(0, Channel::partitions));
        if of_clients.saturating_add(more) > PARTITIONS_MAX {
            return Err(Refusal::TooManyPartitions { asked: more, max: PARTITIONS_MAX });
        }
        Ok(())
    }

    /// Places each partition on the group with the fewest logs, among those that `may` have it. Ties are
    /// broken by a position that depends on the generation, so channels with one partition are spread too.
    /// Once the cluster spreads each channel by itself, the rule in `super::spread` applies instead.
    pub(super) fn choose_groups(
        &self,
        generation: Generation,
        partitions: u32,
        replication: Replication,
        may: impl Fn(&GroupId) -> bool,
    ) -> Vec<GroupId> {
        let mut short = self.groups_short_of_voters();
        short.retain(|group| {
            self.channel_of(generation).is_none_or(|channel| !channel.groups.contains(group))
        });

        let of_kind = |group: &&GroupId| {
            let kind = self.groups.get(group).map(|placement| placement.replication);
            let is_lost = self.is_group_lost(**group) && !seeded!(PlaceOnLostGroup);
            kind == Some(replication) && !is_lost && !short.contains(*group) && may(group)
        };
        let mut kind: Vec<GroupId> = self.load.keys().filter(of_kind).copied().collect();

        // Release 0.1 has no drains, so its entries give the same result as before.
        if !kind.iter().all(|group| self.has_only_drained_voters(*group)) {
            kind.retain(|group| !self.has_only_drained_voters(*group));
        }

        let turn = usize::try_from(generation.get()).unwrap_or(0).checked_rem(kind.len()).unwrap_or(0);
        let (before, from) = kind.split_at_checked(turn).unwrap_or((&[], &kind));
        let mut load: Vec<(u32, GroupId)> = from
            .iter()
            .chain(before)
            .map(|group| (self.load.get(group).copied().unwrap_or(0), *group))
            .collect();
        if self.spreads_channels() {
            return self.spread(generation, partitions, &load);
        }

        let mut groups = Vec::new();
        for _ in 0..partitions {
            // `min_by_key` returns the first minimum.
            if let Some(least) = load.iter_mut().min_by_key(|(logs, _)| *logs) {
                least.0 = least.0.saturating_add(1);
                groups.push(least.1);
            }
        }
        groups
    }

    /// Adds a channel, and updates the derived collections.
    pub(crate) fn insert(&mut self, channel: Channel) {
        for group in &channel.groups {
            let logs = self.load.entry(*group).or_insert(0);
            *logs = logs.saturating_add(1);
        }

        for group in &channel.pending_reports {
            self.pending_reports.entry(*group).or_default().insert(channel.generation);
        }
        debug_assert!(!self.names.contains_key(&channel.name), "a name has one generation at a time");
        self.names.insert_mut(channel.name.clone(), channel.generation);
        self.uuids.insert_mut(channel.uuid, channel.generation);
        self.channels.insert_mut(channel.generation, channel);
    }

    /// Deletes channels for a client.
    pub(crate) fn delete_channels(&mut self, generations: Vec<Generation>) -> Outcome {
        let delete = |generation| {
            self.check_client_deletion(generation)?;
            self.delete_channel(generation)
        };
        Outcome::ChannelsDeleted(generations.into_iter().map(delete).collect())
    }

    pub(crate) fn delete_channel(&mut self, generation: Generation) -> Result<(), Refusal> {
        let channel = self.channels.get_mut(&generation).ok_or(Refusal::UnknownGeneration { generation })?;
        let before = channel.state;
        channel.state =
            before.after(ChannelEvent::DeletionAsked).ok_or(Refusal::UnknownGeneration { generation })?;
        if before != channel.state {
            self.mirrors.forget(generation);
            channel.pending_reports = channel.groups.iter().copied().collect();
            for group in &channel.pending_reports {
                self.pending_reports.entry(*group).or_default().insert(generation);
            }
        }
        Ok(())
    }

    /// Lets deletions go on without the groups that can never report. The ends of their logs stay unknown.
    pub(crate) fn skip_abandoned_groups(&mut self) {
        let abandoned = self.pending_reports.iter().filter(|(group, _)| self.is_group_abandoned(**group));
        let pending: Vec<_> =
            abandoned.flat_map(|(group, pending)| pending.iter().map(|one| (*group, *one))).collect();
        for (group, generation) in pending {
            if self.record_report(group, generation, ChannelState::Deleting) {
                self.move_on(generation, ChannelEvent::LogsClosed);
            }
        }
    }

    /// Records which logs a group has opened or closed. A late or repeated report changes nothing.
    pub(crate) fn report_logs(
        &mut self,
        group: GroupId,
        opened: &[(Generation, u32)],
        closed: Vec<ClosedLogs>,
    ) -> Result<Outcome, Refusal> {
        if !self.load.contains_key(&group) {
            return Err(Refusal::UnknownGroup { group });
        }
        if self.planned_split(group).is_some() {
            return Ok(Outcome::Noted);
        }

        for (generation, partitions) in opened {
            let Some(channel) = self.channels.get(generation) else { continue };
            let is_current = channel.partitions() == *partitions && channel.state != ChannelState::Deleting;
            if is_current && self.record_report(group, *generation, channel.state) {
                self.move_on(*generation, ChannelEvent::LogsOpened);
            }
        }

        for ClosedLogs { generation, last_epoch, ends } in closed {
            if let Some(channel) = self.channels.get_mut(&generation)
                && channel.state == ChannelState::Deleting
            {
                channel.last_epoch = channel.last_epoch.max(last_epoch);
                channel.ends.extend(ends);
            }
            if self.record_report(group, generation, ChannelState::Deleting) {
                self.move_on(generation, ChannelEvent::LogsClosed);
            }
        }
        Ok(Outcome::Noted)
    }

    /// Records the report of a group for a channel in `state`. Returns whether it was the last
    /// missing one.
    pub(crate) fn record_report(
        &mut self,
        group: GroupId,
        generation: Generation,
        state: ChannelState,
    ) -> bool {
        let Some(channel) = self.channels.get_mut(&generation).filter(|channel| channel.state == state)
        else {
            return false;
        };
        if !channel.pending_reports.remove(&group) {
            return false;
        }

        debug_assert!(
            self.pending_reports.get(&group).is_some_and(|pending| pending.contains(&generation)),
            "each missing report is listed under its raft group"
        );
        let last = channel.pending_reports.is_empty();
        if let Some(pending_reports) = self.pending_reports.get_mut(&group) {
            pending_reports.remove(&generation);
            if pending_reports.is_empty() {
                self.pending_reports.remove(&group);
            }
        }
        last
    }

    fn move_on(&mut self, generation: Generation, event: ChannelEvent) {
        let Some(channel) = self.channels.get_mut(&generation) else { return };
        debug_assert!(channel.pending_reports.is_empty(), "a channel moves on only with its last report");
        debug_assert!(
            channel.state.after(event).is_some(),
            "reports count only in the state that waits for them"
        );
        match channel.state.after(event) {
            Some(ChannelState::Deleted) => self.finish(generation),
            Some(ChannelState::Active) => {
                channel.state = ChannelState::Active;
                // The logs have the cursors now. Partitions that are added later need theirs still.
                let partitions = count(channel.groups.len());
                channel.ends.retain(|partition, end| {
                    if partition.get() < partitions {
                        end.cursors.clear();
                    }
                    *end != LogEnd::default()
                });
            }
            Some(state) => channel.state = state,
            None => {}
        }
    }

    fn finish(&mut self, generation: Generation) {
        if let Some(channel) = self.channels.get(&generation).cloned() {
            self.channels.remove_mut(&generation);
            self.balance.replicas.remove(&generation);
            self.forget_keys(generation);
            debug_assert!(
                !self.mirrors.was_linked(generation),
                "the deletion of a channel has removed its link"
            );
            debug_assert!(channel.pending_reports.is_empty(), "a channel is deleted with its last report");
            for group in &channel.groups {
                if let Some(logs) = self.load.get_mut(group) {
                    debug_assert!(*logs > 0, "group {group} counts each log of generation {generation}");
                    *logs = logs.saturating_sub(1);
                }
            }

            self.names.remove_mut(&channel.name);
            self.uuids.remove_mut(&channel.uuid);
            if !channel.ends.is_empty() {
                self.ends.insert(channel.name.clone(), channel.ends);
            }
            self.remember(generation, EndedGeneration { name: channel.name, last_epoch: channel.last_epoch });
        }
        self.drop_oldest_generations();
    }

    /// The next generation of `name` uses leader epochs above this one.
    fn last_epoch(&self, name: &str) -> LeaderEpoch {
        let last = self.last_generations.get(name).and_then(|generation| self.ended.get(generation));
        last.map_or(self.epoch_floor, |ended| ended.last_epoch)
    }

    pub(crate) fn remember(&mut self, generation: Generation, ended: EndedGeneration) {
        if self.last_generations.get(&ended.name).is_none_or(|last| *last < generation) {
            self.last_generations.insert_mut(ended.name.clone(), generation);
        }
        self.ended.insert_mut(generation, ended);
    }

    fn drop_oldest_generations(&mut self) {
        while self.ended.size() > ENDED_GENERATIONS_MAX {
            let Some((&generation, ended)) = self.ended.first() else { return };
            self.epoch_floor = self.epoch_floor.max(ended.last_epoch);
            if self.last_generations.get(&ended.name) == Some(&generation) {
                self.last_generations.remove_mut(&ended.name);
            }
            self.ended.remove_mut(&generation);
        }
    }
}

fn check_start(start: &ChannelStart, partitions: u32) -> Result<(), Refusal> {
    let highest = match start {
        ChannelStart::Continue => None,
        ChannelStart::At(offset) => Some(*offset),
        ChannelStart::Restored { begins, .. } if count(begins.len()) != partitions => {
            return Err(Refusal::PartitionsOutOfRange { asked: count(begins.len()), max: partitions });
        }
        ChannelStart::Restored { begins, .. } => begins.iter().map(|begin| begin.offset).max(),
    };
    match highest.filter(|highest| *highest > START_OFFSET_MAX) {
        Some(asked) => Err(Refusal::StartOffsetOutOfRange { asked, max: START_OFFSET_MAX }),
        None => Ok(()),
    }
}
