//! Deletes channels that nobody has used for the time in their setting `delete.unused.ms`.
//!
//! A channel is in use while clients append to it or fetch from it, also if a fetch only waits for new
//! records. The catalogue (the cluster's replicated metadata) has the time of the last use, in the setting
//! `last.used.ms`:
//! 1. Each node notices what its clients use. It records a use if the last recorded use is older than a
//!    sixteenth of the limit.
//! 2. The leader of the meta group (the raft group that replicates the catalogue) deletes a channel if the
//!    last recorded use is older than the limit plus an eighth of the limit. So a use that is not recorded
//!    yet is younger than the limit, and the channel stays.
//!
//! The leader of a work queue notes a use while it has unfinished records or dead letters. It always notes a
//! use of the share group's dead-letter channel, which has the jobs that were given up. While a log with
//! queues has no leader, nobody notes these uses. So its channel and the dead-letter channel count as used.
//!
//! A channel without a recorded use counts as used now. A change of the limit removes the recorded use
//! (`tidelog_state::machine`), so the time begins when the limit is set.
//!
//! While the cluster is down, nobody can use a channel. So a leader deletes nothing before it has led for a
//! while ([`grace_ms`]), and clients had the time to connect again. It also deletes nothing while the clocks
//! of the nodes are in doubt ([`NodeHandle::expired_before`]).
//!
//! # Limits
//! If a node cannot reach the leader of the meta group for the whole time, nobody else learns what its
//! clients read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::Role;
use tidelog_state::channels::settings::{Setting, Settings};
use tidelog_state::channels::{Channel, ChannelChange, ChannelState};
use tidelog_state::cluster::events::Cause;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{Generation, GroupId, TimestampMs};

use super::scheduler::{ANSWER_MAX, Task};
use crate::runtime::NodeHandle;

/// A node records a use again after this part of the limit.
const RECORDED_AFTER: i64 = 16;
/// A channel is deleted after the limit and this part of it.
const DELETED_AFTER: i64 = 8;
/// Maximum number of commands in one pass. The next pass sends the others.
const COMMANDS_MAX: usize = 64;

/// The task and its memory.
pub(super) struct UnusedChannels {
    node: NodeHandle,
    /// Since when this node leads the meta group.
    leading: Option<Duration>,
    /// The channels that have a limit in this catalogue.
    limited: Option<(Arc<Catalogue>, Vec<Generation>)>,
}

/// What a channel with a limit needs now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChannelAction {
    /// Its last use is recorded.
    Record,
    /// It is deleted.
    Delete,
}

/// How long a node must have led the meta group before it deletes a channel with this limit: an eighth of
/// the limit, from five minutes to one hour.
fn grace_ms(limit: i64) -> i64 {
    (limit / DELETED_AFTER).clamp(300_000, 3_600_000)
}

impl Task for UnusedChannels {
    /// Records uses, and deletes unused channels if this node leads the meta group.
    async fn run_pass(&mut self) {
        let Some(now) = self.node.cluster_time() else { return };
        let mut used = self.node.take_uses();
        let led_ms = self.led_ms();
        let catalogue = self.node.catalogue();
        if led_ms.is_some() && !self.limited(&catalogue).is_empty() {
            used.extend(self.with_unknown_queues(&catalogue));
        }

        let mut all_due = all_due(&catalogue, self.limited(&catalogue), &used, led_ms, now);
        all_due.retain(|(generation, due)| {
            *due != ChannelAction::Delete || self.has_expired(&catalogue, *generation)
        });
        // The limit may have been removed a moment ago.
        if all_due.iter().any(|(_, due)| *due == ChannelAction::Delete)
            && !self.node.confirm_catalogue(ANSWER_MAX).await
        {
            all_due.retain(|(_, due)| *due != ChannelAction::Delete);
        }

        let mut is_late = false;
        for (sent, (generation, due)) in all_due.into_iter().enumerate() {
            // Meanwhile, another node may have recorded a use.
            let catalogue = self.node.catalogue();
            let channel = catalogue.channel_of(generation);
            if channel.and_then(|channel| due_of(&catalogue, channel, &used, led_ms, now)) != Some(due) {
                continue;
            }

            is_late = is_late || sent >= COMMANDS_MAX || !self.send(&catalogue, generation, due, now).await;
            if is_late && used.contains(&generation) {
                self.node.note_use(generation);
            }
        }
    }
}

impl UnusedChannels {
    pub(super) const fn new(node: NodeHandle) -> Self {
        Self { node, leading: None, limited: None }
    }

    /// The channels with a limit. Lists them again only after a change of channels or settings.
    fn limited(&mut self, catalogue: &Arc<Catalogue>) -> &[Generation] {
        self.limited.take_if(|(known, _)| !known.shares_settings(catalogue));
        let list = || {
            let limited = catalogue.channels().filter(|channel| limit_ms(catalogue, channel).is_some());
            (Arc::clone(catalogue), limited.map(|channel| channel.generation).collect())
        };
        &self.limited.get_or_insert_with(list).1
    }

    /// The channels with a limit whose queues, or the queues of whose dead letters, may have no leader.
    fn with_unknown_queues(&mut self, catalogue: &Arc<Catalogue>) -> Vec<Generation> {
        let node = self.node.clone();
        let connected = self.node.connected_peers();
        let lacks_member = catalogue.members().any(|(id, member)| {
            member.takes_part() && id != node.identity().node && !connected.contains(&id)
        });
        let is_unled = |group: &GroupId| {
            catalogue.planned_split(*group).is_some()
                || catalogue.awaits_first_leader(*group)
                || node.status(*group).map_or(lacks_member, |status| status.leader.is_none())
        };

        // Only the broker knows which setting names the dead-letter channel. So each value of a setting may do so.
        let mut names = BTreeSet::new();
        for (_, group) in catalogue.share_groups().iter() {
            for name in group.channels.keys() {
                if catalogue.channel(name).is_some_and(|channel| channel.groups.iter().any(is_unled)) {
                    names.extend(group.settings.values().chain([name]));
                }
            }
        }

        let is_unknown = |generation: &&Generation| {
            catalogue.channel_of(**generation).is_some_and(|channel| names.contains(&channel.name))
        };
        self.limited(catalogue).iter().filter(is_unknown).copied().collect()
    }

    /// For how long this node has led the meta group.
    fn led_ms(&mut self) -> Option<i64> {
        let clock = self.node.clock().now();
        let leads = self.node.status(GroupId::META).is_some_and(|meta| meta.role == Role::Leader);
        self.leading = leads.then(|| self.leading.unwrap_or(clock));
        Some(i64::try_from(clock.saturating_sub(self.leading?).as_millis()).unwrap_or(i64::MAX))
    }

    /// Whether the last recorded use is old enough by the time for removing, too.
    fn has_expired(&self, catalogue: &Catalogue, generation: Generation) -> bool {
        catalogue.channel_of(generation).is_some_and(|channel| {
            let age_ms =
                limit_ms(catalogue, channel).map(|limit| limit.saturating_add(limit / DELETED_AFTER));
            let used = TimestampMs(catalogue.settings(channel).number(Setting::LastUsedMs));
            Some(used) < age_ms.and_then(|age_ms| self.node.expired_before(age_ms.unsigned_abs()))
        })
    }

    /// Returns whether the meta group has answered.
    async fn send(
        &self,
        catalogue: &Catalogue,
        generation: Generation,
        due: ChannelAction,
        now: TimestampMs,
    ) -> bool {
        let command = match due {
            ChannelAction::Record => {
                let set = Settings::from([(Setting::LastUsedMs, now.get())]);
                let change = ChannelChange::Settings { set, reset: Vec::new() };
                MetaCommand::ChangeChannel { generation, change }
            }
            ChannelAction::Delete => {
                let reason = Some("nobody has used it for the time in `delete.unused.ms`".to_owned());
                MetaCommand::DeleteChannels(vec![generation])
                    .caused_by(Cause { reason, ..self.node.cause(None) })
            }
        };

        let outcome = self.node.change_catalogue(command, Duration::ZERO).await;
        if let Ok(Outcome::ChannelsDeleted(deleted)) = &outcome
            && deleted.iter().all(Result::is_ok)
        {
            let channel = catalogue.name_of(generation);
            tracing::warn!(%generation, channel, "deleted a channel that nobody has used");
            self.node.metrics().unused_channels_deleted.inc();
        }

        tracing::debug!(%generation, ?due, ?outcome, "the meta group answered");
        outcome.is_ok()
    }
}

/// After which time without a use the channel is deleted, if ever. The clients of a mirrored one use its source.
fn limit_ms(catalogue: &Catalogue, channel: &Channel) -> Option<i64> {
    let limit = catalogue.settings(channel).number(Setting::DeleteUnusedMs);
    (limit >= 0 && catalogue.mirrored_by(channel.generation).is_none()).then_some(limit)
}

/// What these channels need, deletions last.
fn all_due(
    catalogue: &Catalogue,
    channels: &[Generation],
    used: &BTreeSet<Generation>,
    led_ms: Option<i64>,
    now: TimestampMs,
) -> Vec<(Generation, ChannelAction)> {
    let due = |channel: &Channel| Some((channel.generation, due_of(catalogue, channel, used, led_ms, now)?));
    let channels = channels.iter().filter_map(|generation| catalogue.channel_of(*generation));
    let mut all_due: Vec<_> = channels.filter_map(due).collect();
    all_due.sort_by_key(|(_, due)| *due == ChannelAction::Delete);
    all_due
}

/// What one channel needs. `led_ms` is the time for which this node has led the meta group, if it does.
fn due_of(
    catalogue: &Catalogue,
    channel: &Channel,
    used: &BTreeSet<Generation>,
    led_ms: Option<i64>,
    now: TimestampMs,
) -> Option<ChannelAction> {
    let limit = limit_ms(catalogue, channel)?;
    if channel.state != ChannelState::Active {
        return None;
    }

    let is_used = used.contains(&channel.generation);
    if channel.settings.get(Setting::LastUsedMs).is_none() {
        return (is_used || led_ms.is_some()).then_some(ChannelAction::Record);
    }

    let unused = now.get().saturating_sub(channel.settings.number(Setting::LastUsedMs));
    if is_used {
        return (unused > limit / RECORDED_AFTER).then_some(ChannelAction::Record);
    }

    let has_waited = led_ms.is_some_and(|led| led >= grace_ms(limit));
    (has_waited && unused > limit.saturating_add(limit / DELETED_AFTER)).then_some(ChannelAction::Delete)
}

#[cfg(test)]
mod tests {
    use super::super::test_catalogue::with_one_channel;
    use super::*;

    const LIMIT: i64 = 1_600_000;

    /// A cluster with one active channel, whose unused time is limited.
    fn catalogue() -> Catalogue {
        let mut catalogue = with_one_channel(1);
        set(&mut catalogue, Setting::DeleteUnusedMs, LIMIT);
        catalogue
    }

    fn set(catalogue: &mut Catalogue, setting: Setting, value: i64) {
        let change = ChannelChange::Settings { set: [(setting, value)].into(), reset: Vec::new() };
        catalogue.apply(MetaCommand::ChangeChannel { generation: Generation(1), change });
    }

    /// Regression: when `delete.unused.ms` was set again or lowered, an old record of the last use counted,
    /// and channels in use were deleted.
    #[test]
    fn a_channel_is_deleted_only_after_the_whole_time_without_use() {
        let mut catalogue = catalogue();
        let due = |catalogue: &Catalogue, used: &[u64], leads: bool, now| {
            let used = used.iter().copied().map(Generation).collect();
            all_due(catalogue, &[Generation(1)], &used, leads.then_some(LIMIT), TimestampMs(now))
                .pop()
                .map(|(_, due)| due)
        };

        let begin = 5_000_000_000;
        assert_eq!(
            due(&catalogue, &[], true, begin),
            Some(ChannelAction::Record),
            "the time begins with the limit"
        );
        assert_eq!(due(&catalogue, &[], false, begin), None);
        set(&mut catalogue, Setting::LastUsedMs, begin);
        assert_eq!(due(&catalogue, &[1], false, begin + LIMIT / 16), None, "recorded a moment ago");
        assert_eq!(due(&catalogue, &[1], false, begin + LIMIT / 16 + 1), Some(ChannelAction::Record));

        let last = begin + LIMIT + LIMIT / 8;
        assert_eq!(due(&catalogue, &[], true, last), None, "a use in the first 16th may not be recorded");
        assert_eq!(due(&catalogue, &[], true, last + 1), Some(ChannelAction::Delete));
        assert_eq!(due(&catalogue, &[], false, last + 1), None, "only the leader deletes");
        assert_eq!(due(&catalogue, &[1], true, last + 1), Some(ChannelAction::Record), "used just now");

        set(&mut catalogue, Setting::DeleteUnusedMs, -1);
        assert_eq!(due(&catalogue, &[], true, i64::MAX), None);
        set(&mut catalogue, Setting::DeleteUnusedMs, LIMIT / 2);
        assert_eq!(due(&catalogue, &[], true, i64::MAX), Some(ChannelAction::Record), "the time begins anew");
        set(&mut catalogue, Setting::LastUsedMs, begin);
        set(&mut catalogue, Setting::DeleteUnusedMs, LIMIT / 2);
        assert_eq!(due(&catalogue, &[], true, i64::MAX), Some(ChannelAction::Delete), "the same limit again");
    }

    /// The cluster was down for longer than the limit, and no client is connected yet.
    ///
    /// Regression: channels were deleted before their clients had connected again.
    #[test]
    fn a_new_leader_gives_clients_time_to_connect() {
        let mut catalogue = catalogue();
        set(&mut catalogue, Setting::LastUsedMs, 5_000_000_000);
        let due = |led_ms| {
            all_due(&catalogue, &[Generation(1)], &BTreeSet::new(), Some(led_ms), TimestampMs(9_000_000_000))
        };
        assert_eq!(due(299_999), []);
        assert_eq!(due(300_000), [(Generation(1), ChannelAction::Delete)]);
    }
}
