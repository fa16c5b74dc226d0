//! Applies the changes of a mirror to the catalogue (the cluster's metadata), from its creation to its
//! promotion or deletion. A *mirror* copies the topics of another cluster, its *source*. A *promotion* ends
//! the copying, and makes the channels writable.
//!
//! A node looks at the source and at the channels before it proposes a change, and the channels may change in
//! between. So apply first checks that the channels are still as the node saw them.
//!
//! `Create`, `Recopy` and `Promote` check all their conditions before they change anything, so one entry
//! decides for all their channels, or for none. `AddChannels` has an outcome for each channel. The other
//! changes with a list skip the items that are out of date.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_messages::access::Acl;
use tidelog_messages::protocol::{MirrorSpec, MirrorState};
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, Offset};

use super::catalogue::{LEFT_BEHIND_MAX, Link, Mirror, RELEASED_MAX};
use super::change::{AdoptedChannel, MirrorChange, MirrorRefusal, MirroredChannel, PromotedChannel};
use super::{GAP_MAX, LogMode};
use crate::access::ACLS_MAX;
use crate::channels::ChannelStart;
use crate::channels::settings::{Setting, Settings};
use crate::command::items;
use crate::machine::catalogue::{Catalogue, next_id};
use crate::outcome::{Outcome, Refusal};

impl Catalogue {
    pub(crate) fn change_mirror(
        &mut self,
        name: &str,
        id: u64,
        change: MirrorChange,
    ) -> Result<Outcome, Refusal> {
        let is_known = self.mirror(name).is_some_and(|mirror| mirror.id == id);
        match change {
            MirrorChange::Create { spec, cluster_id, paused, adopted } => {
                self.create_mirror(name, *spec, cluster_id, &adopted)?;
                if paused {
                    self.pause_mirror(name, true)?;
                }
            }
            MirrorChange::Delete if !is_known => {}
            _ if !is_known => return Err(MirrorRefusal::Unknown { name: name.to_owned() }.into()),
            MirrorChange::Delete => self.delete_mirror(name)?,
            MirrorChange::Pause { paused } => self.pause_mirror(name, paused)?,
            MirrorChange::AddChannels { channels, epoch_base } => {
                let add = |channel| self.add_mirrored(name, channel, epoch_base);
                return Ok(Outcome::ChannelsCreated(channels.into_iter().map(add).collect()));
            }
            MirrorChange::ChangeChannel { generation, change } => {
                require(name, self.mirrored_by(generation) == Some(name))?;
                return self.change_channel(generation, change);
            }
            MirrorChange::RaiseEpochs(bases) => {
                for (generation, base) in bases {
                    let is_lower =
                        self.channel_of(generation).is_some_and(|channel| channel.epoch_base < base);
                    if is_lower && self.mirrored_by(generation) == Some(name) {
                        self.revise_mode(generation, base);
                    }
                }
            }
            MirrorChange::NoteHalted(generations) => self.note_halted(name, &generations, true),
            MirrorChange::Recopy { generations, cluster_id } => self.recopy(name, generations, cluster_id)?,
            MirrorChange::Promote { channels, is_last } => self.promote(name, channels, is_last)?,
            MirrorChange::NoteWritten { ends, topics } => self.note_written(name, &ends, topics),
            MirrorChange::Remember { released, rules } => self.remember_topics(name, released, rules),
        }
        Ok(Outcome::Noted)
    }

    fn create_mirror(
        &mut self,
        name: &str,
        spec: MirrorSpec,
        cluster_id: String,
        adopted: &[AdoptedChannel],
    ) -> Result<(), Refusal> {
        self.check_new_mirror(name, &spec)?;
        let mirror = match self.mirror(name) {
            Some(known) if known.cluster_id == cluster_id => Mirror { spec, ..known.clone() },
            Some(_) => return Err(MirrorRefusal::Exists { name: name.to_owned() }.into()),
            None => Mirror {
                id: next_id(self.mirrors.last_id, "mirrors")?,
                spec,
                cluster_id,
                state: MirrorState::Following,
                released: BTreeSet::new(),
                left_behind: BTreeSet::new(),
                rules: Arc::default(),
            },
        };

        let new: Vec<_> =
            adopted.iter().filter(|one| self.mirrored_by(one.generation) != Some(name)).collect();
        for one in &new {
            let is_unchanged = self.mode_revision(one.generation) == one.revision;
            require(name, is_unchanged && self.is_in_the_way(&mirror, one.generation))?;
        }

        self.mirrors.last_id = self.mirrors.last_id.max(mirror.id);
        self.mirrors.by_name.insert_mut(name.to_owned(), mirror);
        for one in new {
            self.add_link(name, one.generation, one.topic, one.epoch_base);
        }
        Ok(())
    }

    /// Whether a read-only channel has a name that `mirror` follows.
    fn is_in_the_way(&self, mirror: &Mirror, generation: Generation) -> bool {
        self.mode_of(generation) == LogMode::ReadOnly
            && self
                .channel_of(generation)
                .is_some_and(|channel| channel.is_live() && mirror.follows(&channel.name))
    }

    fn add_link(&mut self, name: &str, generation: Generation, topic: ChannelUuid, epoch_base: i32) {
        if let Some(channel) = self.channels.get_mut(&generation) {
            channel.settings.change(Settings::new(), &[Setting::ReadOnly]);
            // A partition that is added later begins where the source's does, whatever an earlier generation had.
            let partitions = channel.partitions();
            channel.ends.retain(|partition, _| partition.get() < partitions);
        }

        self.revise_mode(generation, epoch_base);
        let since = self.mode_revision(generation);
        let link = Link { mirror: name.to_owned(), topic, since, halted: false, promotion: None };
        self.mirrors.links.insert_mut(generation, link);
        debug_assert!(
            !self.is_mode_settled(generation),
            "the logs of a linked channel must report their new mode"
        );
    }

    fn add_mirrored(
        &mut self,
        name: &str,
        channel: MirroredChannel,
        epoch_base: i32,
    ) -> Result<Generation, Refusal> {
        let MirroredChannel { new, topic, settings } = channel;
        require(name, self.mirror(name).is_some_and(|mirror| mirror.follows(&new.name)))?;
        let generation = self.create_channel(new, &ChannelStart::At(Offset::ZERO), settings)?;
        self.add_link(name, generation, topic, epoch_base);
        Ok(generation)
    }

    pub(super) fn pause_mirror(&mut self, name: &str, paused: bool) -> Result<(), MirrorRefusal> {
        let mirror =
            self.mirrors.by_name.get_mut(name).filter(|mirror| mirror.state != MirrorState::Promoted);
        let mirror = mirror.ok_or_else(|| MirrorRefusal::Promoted { name: name.to_owned() })?;
        mirror.state = if paused { MirrorState::Paused } else { MirrorState::Following };
        if !paused {
            self.note_halted(name, &self.generations_of(name), false);
        }
        Ok(())
    }

    fn note_halted(&mut self, name: &str, generations: &[Generation], halted: bool) {
        for generation in generations {
            if self.mirrored_by(*generation) == Some(name)
                && let Some(link) = self.mirrors.links.get_mut(generation)
            {
                link.halted = halted;
            }
        }
    }

    fn generations_of(&self, name: &str) -> Vec<Generation> {
        self.linked(name).map(|(channel, _)| channel.generation).collect()
    }

    fn delete_mirror(&mut self, name: &str) -> Result<(), MirrorRefusal> {
        // Only the link knows the gap that such a log must still write.
        if let Some((channel, _)) = self.linked(name).find(|(_, link)| link.is_promoting()) {
            return Err(MirrorRefusal::Promoting { channel: channel.name.clone() });
        }

        for generation in self.generations_of(name) {
            if self.mirrored_by(generation).is_some() {
                self.end_copying(generation, [(Setting::ReadOnly, 1)].into(), 0);
            }
            self.mirrors.links.remove_mut(&generation);
            self.mirrors.detached.insert_mut(generation);
        }

        self.mirrors.by_name.remove_mut(name);
        Ok(())
    }

    /// The time without use begins anew, because no client had a reason to use a copy.
    fn end_copying(&mut self, generation: Generation, set: Settings, epoch_base: i32) {
        if let Some(channel) = self.channels.get_mut(&generation) {
            channel.settings.change(set, &[Setting::ReadOnly, Setting::LastUsedMs]);
        }
        self.revise_mode(generation, epoch_base);
    }

    fn recopy(
        &mut self,
        name: &str,
        generations: Vec<Generation>,
        cluster_id: String,
    ) -> Result<(), Refusal> {
        let is_live = |generation: &Generation| self.channel_of(*generation).is_some_and(|one| one.is_live());
        let live: BTreeSet<Generation> = generations.into_iter().filter(is_live).collect();
        let Some(mirror) = self.mirror(name) else { return Ok(()) };
        for generation in &live {
            require(
                name,
                self.mirrored_by(*generation) == Some(name) || self.is_in_the_way(mirror, *generation),
            )?;
        }

        let has_others = self.mirrored(name).any(|(channel, _)| !live.contains(&channel.generation));
        if mirror.cluster_id != cluster_id && has_others {
            return Err(MirrorRefusal::Exists { name: name.to_owned() }.into());
        }
        if let Some(mirror) = self.mirrors.by_name.get_mut(name) {
            mirror.cluster_id = cluster_id;
        }
        live.into_iter().try_for_each(|generation| self.delete_channel(generation))
    }

    fn promote(
        &mut self,
        name: &str,
        mut channels: Vec<PromotedChannel>,
        is_last: bool,
    ) -> Result<(), MirrorRefusal> {
        let mut names = BTreeSet::new();
        for PromotedChannel { generation, promotion, .. } in &channels {
            let link = self.link(*generation).filter(|link| link.mirror == name);
            let Some((channel, link)) = self.channel_of(*generation).zip(link) else {
                return require(name, false);
            };
            if link.promotion.is_none() {
                require(name, promotion.logs.len() == channel.groups.len() && promotion.gap <= GAP_MAX)?;
                names.insert(channel.name.clone());
            }
        }

        require(name, !is_last || self.mirrored(name).count() == names.len())?;
        channels.retain(|channel| self.mirrored_by(channel.generation).is_some());
        let mirror = self.mirrors.by_name.get_mut(name);
        let mirror = mirror.filter(|mirror| mirror.released.len() + names.len() <= RELEASED_MAX);
        let mirror = mirror.ok_or(MirrorRefusal::TooMany)?;
        mirror.released.append(&mut names);
        if is_last {
            mirror.state = MirrorState::Promoted;
        }

        for PromotedChannel { generation, epoch_base, promotion } in channels {
            if let Some(link) = self.mirrors.links.get_mut(&generation) {
                link.halted = false;
                link.promotion = Some(promotion);
            }
            self.end_copying(generation, Settings::new(), epoch_base);
        }
        debug_assert!(
            !is_last || self.mirrored(name).next().is_none(),
            "a promoted mirror has no channel left that follows its source"
        );
        Ok(())
    }

    fn remember_topics(&mut self, name: &str, mut released: Vec<String>, rules: Vec<Acl>) {
        released.retain(|channel| {
            self.channel(channel).is_none_or(|found| self.mirrored_by(found.generation).is_none())
        });

        let Some(mirror) = self.mirrors.by_name.get_mut(name) else { return };
        let space = RELEASED_MAX.saturating_sub(mirror.released.len());
        mirror.released.extend(released.into_iter().take(space));
        // It also lists what an operator has withdrawn, or it would grant that again.
        for rule in rules {
            let key = rule.key();
            let operations = rule.operations;
            if !operations.is_empty() && mirror.rules.len() < items(ACLS_MAX) {
                Arc::make_mut(&mut mirror.rules).entry(key).or_default().extend(operations);
            }
        }
    }

    fn note_written(&mut self, name: &str, ends: &[(LogId, Offset)], topics: Vec<String>) {
        for (log, end) in ends {
            let link = self.mirrors.links.get_mut(&log.generation).filter(|link| link.mirror == name);
            if let Some(known) =
                link.and_then(|link| link.promotion.as_mut()?.logs.get_mut(items(log.partition.get())))
            {
                known.source_written = known.source_written.max(Some(*end));
            }
        }
        if let Some(mirror) = self.mirrors.by_name.get_mut(name) {
            let space = LEFT_BEHIND_MAX.saturating_sub(mirror.left_behind.len());
            mirror.left_behind.extend(topics.into_iter().take(space));
        }
    }
}

/// Refuses a change of the mirror `name` unless it still `holds` what its proposer has seen.
fn require(name: &str, holds: bool) -> Result<(), MirrorRefusal> {
    if holds { Ok(()) } else { Err(MirrorRefusal::Stale { name: name.to_owned() }) }
}
