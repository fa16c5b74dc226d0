//! Kafka clients join a share group with heartbeats ([KIP-932]), and tools want to list these members. This
//! module keeps the list.
//!
//! There is no assignor. Each member gets all partitions of its topics, and locks decide which member gets a
//! record. So members matter only to tools, and the *coordinator* (the node that gets their heartbeats) keeps
//! them only in memory.
//!
//! A new coordinator takes a member back at its next heartbeat, if the heartbeat names the member's topics. A
//! client that does not send its topics again, such as krafka, must join again. Until all members have had
//! time for that, requests that need the list wait, or fail with an error that the client can retry.
//!
//! [KIP-932]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-932%3A+Queues+for+Kafka

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    Assignment, DescribedShareMember, NamedTopicPartitions, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicPartitions,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::{Channel, ChannelState};
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::GROUP_SUBSCRIPTIONS_MAX;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{ChannelUuid, GroupId, Term};
use tidelog_wire::lengths::wide;

use super::WorkQueues;
use super::leader::serving_term;
use super::requests::active;
use crate::channels::Channels;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::fairness::{Budget, Budgets, Share};
use crate::groups::ClientInfo;

/// Members send a heartbeat this often.
const HEARTBEAT_MS: i32 = 1_000;
/// After this time in one term, the coordinator has heard of all members.
const KNOWN_AFTER: Duration = Duration::from_secs(3);
/// Most bytes of members on one node.
const BYTES_MAX: u64 = 64 << 20;
/// The memory of a member, and of each of its topics, besides their texts.
const MEMBER_BYTES: usize = 512;
const TOPIC_BYTES: usize = 80;
/// The epoch with which a member leaves.
const LEAVES: i32 = -1;

/// The members of the share groups that this node coordinates.
#[derive(Debug)]
pub(crate) struct Members {
    groups: Mutex<BTreeMap<String, BTreeMap<String, Member>>>,
    /// Since when this node leads each raft group in its current term.
    leading: Mutex<BTreeMap<GroupId, (Term, Duration)>>,
    budget: Arc<Budget>,
}

/// A member's description without its topics, and the names of these topics.
type ListedMember = (DescribedShareMember, Arc<BTreeSet<String>>);

#[derive(Debug)]
struct Member {
    epoch: i32,
    names: Arc<BTreeSet<String>>,
    /// The topics that it knows, each with its number of partitions.
    assigned: Vec<(ChannelUuid, u32)>,
    rack: Option<String>,
    client_id: String,
    client_host: String,
    heard: Duration,
    share: Share,
}

impl Members {
    pub(crate) fn new(budgets: &Budgets) -> Self {
        let task = "Find the program that starts ever new share consumers: see `tidelog group describe`.";
        let budget = budgets.budget("bytes of members of share groups", BYTES_MAX, task);
        Self { groups: Mutex::default(), leading: Mutex::default(), budget }
    }

    /// Notes the raft groups that this node leads. Removes silent members, and the share groups of other
    /// coordinators.
    pub(super) fn advance(
        &self,
        handle: &NodeHandle,
        led: &[(GroupId, Term)],
        now: Duration,
        session: Duration,
    ) {
        let mut leading = self.leading.lock();
        let since = |group, term| {
            leading.get(group).filter(|(known, _)| known == term).map_or(now, |(_, since)| *since)
        };
        *leading = led.iter().map(|(group, term)| (*group, (*term, since(group, term)))).collect();

        let catalogue = handle.catalogue();
        self.groups.lock().retain(|name, members| {
            members.retain(|_, member| now < member.heard.saturating_add(session));
            !members.is_empty()
                && catalogue.coordinator_group(name).is_some_and(|group| leading.contains_key(&group))
        });
    }

    /// The number of members that this node has heard of.
    pub(crate) fn count(&self, group: &str) -> usize {
        self.groups.lock().get(group).map_or(0, BTreeMap::len)
    }
}

impl WorkQueues<'_> {
    /// Checks the permission, and that this node coordinates the share group. Returns the raft group whose
    /// leader does that.
    pub(super) fn coordinate(self, operation: Operation, name: &str) -> Result<(GroupId, Term), BrokerError> {
        self.check_group(operation, name)?;
        let handle = self.context.open()?;
        let lost = || not_ready!("a raft group for share groups");
        let group = handle.catalogue().coordinator_group(name).ok_or_else(lost)?;
        Ok((group, serving_term(handle, group)?))
    }

    /// The members of a share group that this node coordinates. Fails for a few seconds after it has taken
    /// over.
    pub(super) fn members(self, name: &str) -> Result<Vec<ListedMember>, BrokerError> {
        let (group, term) = self.coordinate(Operation::Describe, name)?;
        let all = &self.shared.members;
        let now = self.context.effects().now();
        let since = all.leading.lock().get(&group).copied();
        if self.context.is_cut_off()
            || !since.is_some_and(|(known, since)| known == term && now >= since.saturating_add(KNOWN_AFTER))
        {
            return Err(not_ready!("the list of members, which a new coordinator collects,"));
        }

        let describe = |(id, member): (&String, &Member)| {
            let described = DescribedShareMember {
                member_id: id.clone(),
                rack_id: member.rack.clone(),
                member_epoch: member.epoch,
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                ..DescribedShareMember::default()
            };
            (described, Arc::clone(&member.names))
        };
        Ok(all.groups.lock().get(name).into_iter().flatten().map(describe).collect())
    }

    /// The number of members. `None` unless this node coordinates the share group and knows them.
    pub(crate) fn member_count(self, name: &str) -> Option<u32> {
        u32::try_from(self.members(name).ok()?.len()).ok()
    }

    /// As [`WorkQueues::members`], but a new coordinator waits until it knows them.
    pub(super) async fn await_members(self, name: &str) -> Result<Vec<ListedMember>, BrokerError> {
        let effects = self.context.effects();
        let deadline = effects.after(2 * KNOWN_AFTER).min(self.context.deadline());
        loop {
            match self.members(name) {
                Err(BrokerError::NotReady { .. })
                    if !self.context.is_cut_off() && !effects.has_passed(deadline) =>
                {
                    effects.sleep(KNOWN_AFTER / 30).await;
                }
                known => return known,
            }
        }
    }

    /// The members of a share group with their topics and partitions. Takes the memory for the answer from
    /// `bytes_left`, and fails if that is too little. Also fails for a few seconds after this node has become
    /// the coordinator.
    pub fn assigned_members(
        self,
        name: &str,
        bytes_left: &mut usize,
    ) -> Result<Vec<DescribedShareMember>, BrokerError> {
        let members = self.members(name)?;
        let catalogue = self.context.attached()?.catalogue();
        let mut spend = |bytes: usize| {
            *bytes_left = bytes_left.saturating_sub(bytes);
            let reason = "the partitions of all members do not fit into one answer: describe fewer groups at once, or use \
                          `tidelog group describe`";
            (*bytes_left > 0)
                .then_some(())
                .ok_or_else(|| BrokerError::InvalidRequest { reason: reason.to_owned() })
        };

        let assign = |(mut member, names): ListedMember| {
            for name in names.iter().filter(|name| self.may_see_channel(name)) {
                spend(TOPIC_BYTES + 2 * name.len())?;
                member.subscribed_topic_names.push(name.clone());
            }
            for channel in channels(&catalogue, &member.subscribed_topic_names) {
                let partitions = numbers(channel.partitions());
                spend(size_of_val(partitions.as_slice()))?;
                let topic_id = channel.uuid;
                let topic_name = channel.name.clone();
                member.assignment.topic_partitions.push(NamedTopicPartitions {
                    topic_id,
                    topic_name,
                    partitions,
                });
            }
            Ok(member)
        };
        members.into_iter().map(assign).collect()
    }

    pub(super) fn may_see_channel(self, name: &str) -> bool {
        self.context.may(Operation::Describe, ResourceKind::Channel, name)
    }

    /// Adds a member to its share group, keeps it there or removes it. The group subscribes to the member's
    /// topics first.
    ///
    /// Returns `None` for an unknown member that does not name its topics. It must join again.
    pub async fn heartbeat(
        self,
        request: ShareGroupHeartbeatRequest,
        client: ClientInfo<'_>,
    ) -> Result<Option<ShareGroupHeartbeatResponse>, BrokerError> {
        let ShareGroupHeartbeatRequest {
            group_id: name,
            member_id: id,
            member_epoch: epoch,
            rack_id,
            subscribed_topic_names: named,
        } = request;

        self.coordinate(Operation::Read, &name)?;
        let all = &self.shared.members;
        let mut response = ShareGroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: epoch,
            ..Default::default()
        };
        if epoch == LEAVES {
            all.groups.lock().get_mut(&name).map(|members| members.remove(&id));
            return Ok(Some(response));
        }

        if !(1..=TEXT_BYTES_MAX).contains(&id.len())
            || epoch < 0
            || named.as_ref().is_some_and(|names| names.len() > GROUP_SUBSCRIPTIONS_MAX)
        {
            return Err(invalid_request!(
                "a member has an id of 1 to {TEXT_BYTES_MAX} bytes, and at most {GROUP_SUBSCRIPTIONS_MAX} topics"
            ));
        }

        let is_full = named.is_some();
        let named = named.map(|names| {
            Arc::new(names.into_iter().filter(|name| Channels::is_channel_name(name)).collect())
        });
        let known = || all.groups.lock().get(&name)?.get(&id).map(|member| Arc::clone(&member.names));
        let Some(names): Option<Arc<BTreeSet<String>>> = named.or_else(known) else { return Ok(None) };

        for channel in names.iter() {
            self.context.check_channel(Operation::Read, channel)?;
            if active(&self.context.open()?.catalogue(), &name, channel).is_none() {
                self.subscribe(&name, channel, Vec::new()).await?;
            }
        }

        let catalogue = self.context.open()?.catalogue();
        let assigned: Vec<_> =
            channels(&catalogue, names.iter()).map(|channel| (channel.uuid, channel.partitions())).collect();
        let topics = assigned
            .iter()
            .map(|(topic_id, count)| TopicPartitions { topic_id: *topic_id, partitions: numbers(*count) });
        let assignment = Assignment { topic_partitions: topics.collect() };
        let member = Member {
            epoch,
            names,
            assigned,
            rack: rack_id,
            client_id: client.id.to_owned(),
            client_host: client.host.to_owned(),
            heard: self.context.effects().now(),
            share: all.budget.share(self.context.limited_client()),
        };

        response.member_epoch = self.store(name, id, member)?;
        response.heartbeat_interval_ms = HEARTBEAT_MS;
        response.assignment = (is_full || response.member_epoch != epoch).then_some(assignment);
        Ok(Some(response))
    }

    /// Adds or replaces a member. Returns its epoch, which rises with each change of its partitions.
    fn store(self, group: String, id: String, mut member: Member) -> Result<i32, BrokerError> {
        let mut groups = self.shared.members.groups.lock();
        let members = groups.entry(group.clone()).or_default();
        let (epoch, is_same, rack) = match members.remove(&id) {
            Some(known) => (known.epoch.max(member.epoch), known.assigned == member.assigned, known.rack),
            None => (member.epoch, false, None),
        };
        member.epoch = epoch.saturating_add((!is_same).into());
        member.rack = member.rack.or(rack);

        let texts = [&group, &id, &member.client_id, &member.client_host]
            .into_iter()
            .chain(&member.rack)
            .chain(&*member.names);
        let bytes = MEMBER_BYTES + TOPIC_BYTES * member.names.len() + texts.map(String::len).sum::<usize>();

        if members.len() >= self.context.limits().groups.members_max
            || member.share.resize(wide(bytes)).is_err()
        {
            return Err(BrokerError::TooManyMembers { group });
        }
        Ok(members.entry(id).or_insert(member).epoch)
    }
}

/// The channels with these names that take records.
fn channels<'a>(
    catalogue: &'a Catalogue,
    names: impl IntoIterator<Item = &'a String>,
) -> impl Iterator<Item = &'a Channel> {
    names
        .into_iter()
        .filter_map(|name| catalogue.channel(name))
        .filter(|channel| channel.state == ChannelState::Active)
}

fn numbers(partitions: u32) -> Vec<i32> {
    (0..i32::try_from(partitions).unwrap_or(0)).collect()
}
