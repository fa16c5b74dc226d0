//! Share groups in the catalogue (the cluster's metadata): their settings, and the channel names to which
//! they subscribe. A *share group* is a set of workers that lock and acknowledge single records. A *queue* is
//! its state for one partition log.
//!
//! A new share group may begin at the end of a channel. But it must skip no record of a partition that is
//! added later, or of a channel that is created again. So the catalogue must tell later logs from the logs
//! that existed at the subscription.
//!
//! Each subscription has a number, under which the logs of that channel name store their queues.
//! 1. A new subscription gets its number, and is not active yet.
//! 2. The node that coordinates the share group opens the queues of the logs that exist, and then activates
//!    the subscription.
//! 3. From then on, a log without a queue is a later log, and its queue begins at its first record.
//!
//! The numbers come from the counter of producer ids, which does not repeat even after a recovery that has
//! lost raft entries. So if a number was assigned and has no subscription, its queues are never needed again.
//! The leader of each log deletes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::QueueId;

use super::command::{
    COPIES, DEAD_LETTERS, GROUP_SUBSCRIPTIONS_MAX, QueueKey, SHARE_GROUPS_MAX, SHARE_SETTINGS_MAX,
    SUBSCRIPTIONS_MAX, ShareChange,
};
use super::refusal::QueueRefusal;
use crate::channels::check_name;
use crate::command::Owner;
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};

/// One share group. Before its first subscription, its name is still free for a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareGroup {
    /// The settings that somebody has set. The broker checks them.
    pub settings: BTreeMap<String, String>,
    /// Its subscriptions, by channel name.
    pub channels: BTreeMap<String, Subscription>,
    /// Whether it has ever had a subscription. It then exists until it is deleted.
    pub has_subscribed: bool,
}

impl ShareGroup {
    /// The name of its dead-letter channel.
    fn target(&self) -> Option<&String> {
        self.settings.get(DEAD_LETTERS).filter(|name| !name.is_empty())
    }

    fn has_queues(&self) -> bool {
        self.channels.values().any(|subscription| subscription.is_active)
    }
}

/// The subscription of a share group to a channel name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The number of its queues.
    pub queue: QueueId,
    /// Whether workers may use them.
    pub is_active: bool,
    /// Whose share of each raft group its queues use.
    pub tenant: Owner,
}

encode_struct! {
    ShareGroup { settings: map SHARE_SETTINGS_MAX, channels: map GROUP_SUBSCRIPTIONS_MAX, has_subscribed }
    Subscription { queue, is_active, tenant }
}

/// All share groups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareGroups {
    groups: PersistentMap<String, Arc<ShareGroup>>,
    /// The share group of each subscription. Derived from `groups`.
    owners: PersistentMap<QueueId, String>,
    /// The subscriptions to each channel name. Derived from `groups`.
    by_channel: PersistentMap<(String, QueueId), ()>,
    /// Each dead-letter channel with each of its share groups. Derived from `groups`.
    by_target: PersistentMap<(String, String), ()>,
}

impl ShareGroups {
    /// The share group with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<ShareGroup>> {
        self.groups.get(name)
    }

    /// All share groups, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &Arc<ShareGroup>)> {
        self.groups.iter().map(|(name, group)| (name.as_str(), group))
    }

    /// Whether a share group with this name has, or has had, a subscription. No consumer group can have the
    /// name then.
    #[must_use]
    pub fn has_subscribed(&self, name: &str) -> bool {
        self.get(name).is_some_and(|group| group.has_subscribed)
    }

    /// The share group that has this subscription, with its name.
    #[must_use]
    pub fn owner(&self, queue: QueueId) -> Option<(&str, &Arc<ShareGroup>)> {
        let name = self.owners.get(&queue)?;
        Some((name, self.get(name)?))
    }

    /// The tenant of the queues for a channel name in the share group that has this subscription.
    #[must_use]
    pub fn tenant(&self, queue: QueueId, channel: &str) -> Option<Owner> {
        Some(self.owner(queue)?.1.channels.get(channel)?.tenant)
    }

    /// The subscriptions to a channel name, active or not.
    pub fn of_channel(&self, name: &str) -> impl Iterator<Item = QueueId> {
        let range = (name.to_owned(), QueueId::ZERO)..=(name.to_owned(), QueueId(u64::MAX));
        self.by_channel.range(range).map(|((_, queue), ())| *queue)
    }

    /// The share groups that have this dead-letter channel and an active subscription. No other share group
    /// can have dead letters.
    pub fn with_target(&self, channel: &str) -> impl Iterator<Item = &str> {
        let all = self.by_target.range((channel.to_owned(), String::new())..);
        let names = all.map_while(move |((target, group), ())| (target == channel).then_some(group.as_str()));
        names.filter(move |name| self.get(name).is_some_and(|group| group.has_queues()))
    }

    /// The number of all subscriptions.
    #[must_use]
    pub fn subscriptions(&self) -> usize {
        self.owners.size()
    }

    /// Replaces a share group. One that has neither settings nor a past subscription does not exist.
    fn put(&mut self, name: &str, group: ShareGroup) {
        let before = self.groups.get(name).cloned().unwrap_or_default();
        for (channel, old) in
            before.channels.iter().filter(|(channel, _)| !group.channels.contains_key(*channel))
        {
            self.owners.remove_mut(&old.queue);
            self.by_channel.remove_mut(&(channel.clone(), old.queue));
        }

        for (channel, new) in
            group.channels.iter().filter(|(channel, _)| !before.channels.contains_key(*channel))
        {
            self.owners.insert_mut(new.queue, name.to_owned());
            self.by_channel.insert_mut((channel.clone(), new.queue), ());
        }

        if let Some(old) = before.target() {
            self.by_target.remove_mut(&(old.clone(), name.to_owned()));
        }
        if let Some(new) = group.target() {
            self.by_target.insert_mut((new.clone(), name.to_owned()), ());
        }
        if group == ShareGroup::default() {
            self.groups.remove_mut(name);
        } else {
            self.groups.insert_mut(name.to_owned(), Arc::new(group));
        }
    }
}

impl Field for ShareGroups {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.groups.iter(), SHARE_GROUPS_MAX, |out, (name, group)| {
            out.put(name).put(&**group);
        });
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut all = Self::default();
        for (name, group) in from.map::<String, ShareGroup>(field, SHARE_GROUPS_MAX)? {
            let expected = all.subscriptions() + group.channels.len();
            let is_empty = group == ShareGroup::default();
            all.put(&name, group);
            if is_empty || all.subscriptions() != expected {
                return Err(MalformedField {
                    field,
                    problem: "an empty group, or two subscriptions with one number",
                });
            }
        }
        Ok(all)
    }
}

impl Catalogue {
    /// The share groups.
    #[must_use]
    pub const fn share_groups(&self) -> &ShareGroups {
        &self.share_groups
    }

    /// Whether this subscription has existed and was deleted. A number that this node does not know yet is a new one.
    #[must_use]
    pub fn has_deleted(&self, queue: QueueId) -> bool {
        queue.get() < self.next_producer.get().unsigned_abs() && self.share_groups.owner(queue).is_none()
    }

    /// Whether each later subscription gets a new number. Subscriptions share the counter of producer ids.
    pub(crate) fn has_minted_subscriptions(&self) -> bool {
        let newest = self.share_groups.owners.last().map(|(queue, _)| queue.get());
        u64::try_from(self.next_producer.get()).is_ok_and(|next| newest.is_none_or(|newest| newest < next))
    }

    /// Whether `retention.finished` must keep the records of a queue's dead letters that lack a copy. That is
    /// the case if its share group copies records into their letters.
    #[must_use]
    pub fn needs_copies(&self, key: QueueKey) -> bool {
        let found = self.share_groups.owner(key.queue).zip(self.channel_of(key.log.generation));
        let Some(((_, group), channel)) = found else { return false };
        let copies = group.settings.get(COPIES).is_none_or(|text| text.trim().eq_ignore_ascii_case("true"));
        copies && group.target().is_some() && self.settings(channel).removes_finished()
    }

    pub(crate) fn change_share_group(&mut self, name: &str, change: ShareChange) -> Result<Outcome, Refusal> {
        let known = self.share_groups.get(name).cloned();
        let is_full = known.is_none() && self.share_groups.groups.size() >= SHARE_GROUPS_MAX;
        let mut group = known.as_deref().cloned().unwrap_or_default();
        match change {
            ShareChange::Configure { only_new: true, .. } if known.is_some() => {}
            ShareChange::Configure { changes, .. } => {
                group.settings.retain(|key, _| !changes.contains_key(key));
                group.settings.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
                if is_full || group.settings.len() > SHARE_SETTINGS_MAX {
                    return Err(QueueRefusal::TooManyGroups.into());
                }
            }
            ShareChange::Subscribe { channel, .. } if group.channels.contains_key(&channel) => {}
            ShareChange::Subscribe { channel, tenant } => {
                check_name(&channel).map_err(|reason| Refusal::InvalidName { reason })?;
                let is_full = is_full || self.share_groups.subscriptions() >= SUBSCRIPTIONS_MAX;
                if is_full || group.channels.len() >= GROUP_SUBSCRIPTIONS_MAX {
                    return Err(QueueRefusal::TooManyGroups.into());
                }

                let queue = QueueId(self.next_producer.get().unsigned_abs());
                debug_assert!(
                    self.share_groups.owner(queue).is_none(),
                    "no two subscriptions have the same number"
                );
                self.mint_producer()?;
                group.channels.insert(channel, Subscription { queue, is_active: false, tenant });
                group.has_subscribed = true;
            }
            ShareChange::Activate { channel, queue } => {
                if let Some(found) = group.channels.get_mut(&channel).filter(|found| found.queue == queue) {
                    found.is_active = true;
                }
            }
            ShareChange::Delete { mut queues, with_group } => {
                queues.sort_unstable();
                group.channels.retain(|_, subscription| queues.binary_search(&subscription.queue).is_err());
                if with_group && group.channels.is_empty() {
                    group = ShareGroup::default();
                }
            }
        }

        self.share_groups.put(name, group);
        debug_assert_eq!(
            self.share_groups.by_channel.size(),
            self.share_groups.owners.size(),
            "each subscription is listed under one channel name"
        );
        Ok(Outcome::Noted)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{GroupId, NodeId, ProducerId};

    use super::*;

    #[test]
    fn a_new_subscription_never_gets_the_queues_of_a_deleted_one() {
        let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]);
        let subscribe = || ShareChange::Subscribe { channel: "jobs".to_owned(), tenant: Owner(9) };
        let activate = |queue| ShareChange::Activate { channel: "jobs".to_owned(), queue };
        let delete = || ShareChange::Delete { queues: vec![QueueId(1)], with_group: true };

        // The last three are late repetitions.
        for change in [
            subscribe(),
            activate(QueueId(1)),
            delete(),
            subscribe(),
            subscribe(),
            activate(QueueId(1)),
            delete(),
        ] {
            assert_eq!(catalogue.change_share_group("mail", change), Ok(Outcome::Noted));
        }

        assert_eq!([1, 2, 3].map(|queue| catalogue.has_deleted(QueueId(queue))), [true, false, false]);
        assert!(catalogue.share_groups().of_channel("jobs").eq([QueueId(2)]));
        let bytes = catalogue.encode();
        assert!(
            bytes.starts_with(&[3, 0])
                && bytes.ends_with(include_bytes!("../../testdata/format-2/share-groups.bin"))
        );
        assert_eq!(Catalogue::decode(&bytes), Ok(catalogue));
    }

    /// Regression: a forged checkpoint decoded although its counter had not passed a subscription. The next
    /// subscription got the same number, and failed a debug assertion.
    #[test]
    fn a_checkpoint_whose_counter_would_repeat_a_subscription_is_rejected() {
        let mut catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]);
        let subscribe = ShareChange::Subscribe { channel: "jobs".to_owned(), tenant: Owner(9) };
        assert_eq!(catalogue.change_share_group("mail", subscribe), Ok(Outcome::Noted));

        for (next, is_valid) in [(2, true), (1, false), (-2, false)] {
            catalogue.next_producer = ProducerId(next);
            assert_eq!(Catalogue::decode(&catalogue.encode()).is_ok(), is_valid, "{next}");
        }
    }
}
