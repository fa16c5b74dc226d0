//! Changes an existing channel while clients use it: its settings, and more partitions.
//!
//! **Settings** end with their channel. The next channel of the same name begins with the defaults.
//! `delete.unused.ms` deletes a channel that nobody has used for that long. If its value changes, that time
//! is counted from zero again.
//!
//! **Partitions** are added in two steps, and the channel stays active:
//! 1. The catalogue (the cluster's metadata) places the new logs on raft groups.
//! 2. Each of these raft groups opens its logs. Its report names the number of partitions that the channel
//!    had then. For example, a channel grows from 4 to 6 partitions. A repeated older report names 4, so it
//!    does not count for the new logs.
//!
//! **Old channels.** A raft group remembers only [`CLOSED_MAX`] deleted channels. It treats every older
//! channel as deleted unless it has an open log of that channel, and would not open a new log for it. So a
//! channel with that many newer channels gets new partitions only on raft groups that already have one of its
//! logs.

use tidelog_wire::ids::{Generation, GroupId};

use super::channel::{Channel, ChannelState, PARTITIONS_PER_CHANNEL_MAX};
use super::command::ChannelChange;
use super::settings::Settings;
use crate::channels::settings::Setting;
use crate::command::items;
use crate::logs::CLOSED_MAX;
use crate::machine::catalogue::{Catalogue, count};
use crate::outcome::{Outcome, Refusal};

impl Catalogue {
    pub(crate) fn change_channel(
        &mut self,
        generation: Generation,
        change: ChannelChange,
    ) -> Result<Outcome, Refusal> {
        let channel = self.channels.get(&generation).ok_or(Refusal::UnknownGeneration { generation })?;
        match channel.state {
            ChannelState::Active => {}
            ChannelState::Creating => return Err(Refusal::ChannelNotOpen { generation }),
            ChannelState::Deleting | ChannelState::Deleted => {
                return Err(Refusal::UnknownGeneration { generation });
            }
        }

        match change {
            ChannelChange::Settings { set, reset } => {
                check_settings(&set)?;
                let limits = self.unused_limits(std::iter::once(channel));
                let mode = self.mode_of(generation);
                if let Some(channel) = self.channels.get_mut(&generation) {
                    channel.settings.change(set, &reset);
                }

                self.forget_uses(limits);
                if self.mode_of(generation) != mode {
                    self.revise_mode(generation, 0);
                }
            }
            ChannelChange::Partitions { count: partitions } => {
                let added = self.place_more(channel, partitions)?;
                self.add_logs(generation, &added);
            }
            ChannelChange::Replicas { count: replicas } => self.change_replicas(generation, replicas)?,
        }
        Ok(Outcome::Noted)
    }

    /// The limits of the time without use, for those of `channels` that have a recorded use.
    pub(super) fn unused_limits<'a>(
        &self,
        channels: impl Iterator<Item = &'a Channel>,
    ) -> Vec<(Generation, i64)> {
        let used = channels.filter(|channel| channel.settings.get(Setting::LastUsedMs).is_some());
        used.map(|channel| (channel.generation, self.settings(channel).number(Setting::DeleteUnusedMs)))
            .collect()
    }

    /// Removes `last.used.ms` from each channel whose `delete.unused.ms` differs from its value in `before`.
    /// The nodes have updated that time only as often as the old limit needs, so it may be too old for the
    /// new limit.
    pub(super) fn forget_uses(&mut self, before: Vec<(Generation, i64)>) {
        for (generation, limit) in before {
            let Some(channel) = self.channels.get(&generation) else { continue };
            if self.settings(channel).number(Setting::DeleteUnusedMs) != limit
                && let Some(channel) = self.channels.get_mut(&generation)
            {
                channel.settings.change(Settings::new(), &[Setting::LastUsedMs]);
            }
        }
    }

    /// The groups of the additional partitions of `channel`.
    fn place_more(&self, channel: &Channel, asked: u32) -> Result<Vec<GroupId>, Refusal> {
        let generation = channel.generation;
        let present = count(channel.groups.len());
        if asked < present {
            return Err(Refusal::FewerPartitions { asked, present });
        }
        if asked > PARTITIONS_PER_CHANNEL_MAX {
            return Err(Refusal::PartitionsOutOfRange { asked, max: PARTITIONS_PER_CHANNEL_MAX });
        }

        let more = asked.saturating_sub(present);
        self.check_total(more)?;
        let newer = self.next_generation.get().saturating_sub(generation.get());
        let is_old = usize::try_from(newer).map_or(true, |newer| newer > CLOSED_MAX);

        // A split may take the last log of the channel from its group.
        if is_old && channel.groups.iter().any(|group| self.planned_split(*group).is_some()) {
            return Err(Refusal::ChannelNotOpen { generation });
        }

        let may = |group: &GroupId| !is_old || channel.groups.contains(group);
        let mut groups = self.choose_groups(generation, more, self.replication(channel), may);
        if groups.is_empty() {
            // No group has the new number of replicas yet. The new logs get it together with the others.
            groups = self.choose_groups(generation, more, self.first_replication(channel), may);
        }
        if groups.len() < items(more) {
            return Err(Refusal::TooManyPartitions { asked: more, max: 0 });
        }
        debug_assert!(
            groups.iter().all(|group| !self.is_group_lost(*group)),
            "no new log is placed on a lost raft group"
        );
        Ok(groups)
    }

    fn add_logs(&mut self, generation: Generation, groups: &[GroupId]) {
        let Some(channel) = self.channels.get_mut(&generation) else { return };
        for group in groups {
            channel.groups.push(*group);
            channel.pending_reports.insert(*group);
            self.pending_reports.entry(*group).or_default().insert(generation);
            let logs = self.load.entry(*group).or_insert(0);
            *logs = logs.saturating_add(1);
        }
    }
}

/// Checks the values. Nodes check them before, with the name of the setting.
pub(super) fn check_settings(settings: &Settings) -> Result<(), Refusal> {
    match settings.iter().find(|(setting, value)| !setting.allows(value)) {
        Some((setting, value)) => {
            Err(Refusal::SettingOutOfRange { name: setting.name().to_owned(), value: setting.text(value) })
        }
        None => Ok(()),
    }
}
