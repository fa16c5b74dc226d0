//! Kafka's admin tools need to list, describe and delete consumer groups, and to delete their offsets. This
//! module answers these requests.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    DescribedGroup, DescribedGroupMember, ErrorCode, ListedGroup, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use tidelog_messages::protocol::EventKind;
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::LOGS_PER_ENTRY_MAX;
use tidelog_state::groups::{ConsumerCommand, ConsumerGroup};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId};

use super::coordinator::{LocatedGroup, MissingGroupPolicy};
use super::group::{CLASSIC, CONSUMER, Group};
use super::state::GroupState;
use super::{ConsumerGroups, positions, subscriptions};

impl ConsumerGroups<'_> {
    /// The consumer groups in one raft group that the client may see, each with its number of members.
    pub(super) fn stored_by(self, group: GroupId) -> Result<Vec<(ListedGroup, usize)>, ErrorCode> {
        let coordinator = self.coordinator()?;
        let empty =
            |name: &str| (name.to_owned(), (listed(name, CLASSIC, CONSUMER, GroupState::Empty.name()), 0));
        let mut found: BTreeMap<_, _> =
            coordinator.read_applied(group, |state| state.groups().map(|(name, _)| empty(name)).collect())?;
        coordinator.read_shard(group, |shard| {
            for (name, group) in shard.groups().filter(|(_, group)| group.members() > 0) {
                let listed = listed(name, group.kind(), group.protocol_type(), group.state());
                found.insert(name.to_owned(), (listed, group.members()));
            }
        })?;

        // A raft group that was lost for a while may have consumer groups that have moved since.
        let catalogue = coordinator.node.catalogue();
        found.retain(|name, _| {
            self.may_see(name) && catalogue.claim(name).is_none_or(|claim| claim.group == group)
        });
        Ok(found.into_values().collect())
    }

    /// Lists the consumer groups that this node coordinates and the client may see. Tools ask every node.
    /// Fails while the list would be incomplete.
    pub fn list(self) -> Result<Vec<ListedGroup>, ErrorCode> {
        self.context.check_lists().map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
        let mut all = Vec::new();
        for group in self.coordinator()?.led_groups() {
            let found = self.stored_by(group).map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
            all.extend(found.into_iter().map(|(group, _)| group));
        }
        Ok(all)
    }

    /// Describes a consumer group with its members, but without its name. `None` if there is no such group.
    pub async fn describe(self, name: &str) -> Result<Option<DescribedGroup>, ErrorCode> {
        let located = self.locate(Operation::Describe, name, MissingGroupPolicy::Leave).await?;
        let is_stored = located.read(|stored| stored.is_some()).await?;
        let described = located
            .check(|group, _| Ok((group.members() > 0).then(|| with_members(&located.catalogue(), group))))?;
        Ok(described.or_else(|| {
            is_stored.then(|| DescribedGroup {
                group_state: GroupState::Empty.name().to_owned(),
                protocol_type: CONSUMER.to_owned(),
                ..DescribedGroup::default()
            })
        }))
    }

    /// Deletes a consumer group with its offsets, unless it has members.
    pub async fn delete(self, name: &str) -> Result<(), ErrorCode> {
        let deleted = self.delete_existing(name).await;
        // Kafka's request also deletes share groups, which have their own record.
        let is_share_group =
            || self.context.handle().is_some_and(|node| node.catalogue().share_groups().get(name).is_some());
        if deleted == Err(ErrorCode::GROUP_ID_NOT_FOUND) && !is_share_group() {
            let text = format!("asked to delete consumer group {}, which was gone", quoted(name));
            self.record_repetition(text).await?;
        }
        deleted
    }

    async fn delete_existing(self, name: &str) -> Result<(), ErrorCode> {
        let located = self.locate(Operation::Delete, name, MissingGroupPolicy::Leave).await?;
        if located.read(|stored| stored.is_some()).await? {
            self.admit_change().await?;
        }
        self.delete_without_event(name).await?;
        self.record_event(format!("deleted consumer group {}", quoted(name))).await
    }

    /// As `Context::admit_changes`. Clients repeat the request after this error.
    pub(super) async fn admit_change(self) -> Result<(), ErrorCode> {
        self.context.admit_changes(1).await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// As `Context::record_event`. The error leaves the outcome open.
    pub(super) async fn record_event(self, text: String) -> Result<(), ErrorCode> {
        self.context
            .record_event(EventKind::Group, text)
            .await
            .map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// As `Context::record_repetition`. The error leaves the outcome open.
    pub(super) async fn record_repetition(self, text: String) -> Result<(), ErrorCode> {
        let recorded = self.context.record_repetition(EventKind::Group, text).await;
        recorded.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    pub(super) async fn delete_without_event(self, name: &str) -> Result<(), ErrorCode> {
        let located = self.locate(Operation::Delete, name, MissingGroupPolicy::Leave).await?;
        let mut exists = false;
        let delete = |stored: Option<&ConsumerGroup>, is_settled: bool, _| {
            exists = stored.is_some() || !is_settled;
            exists.then(|| ConsumerCommand::Delete { names: vec![name.to_owned()] })
        };
        located.commit(|group, _| group.check_empty(), delete).await?;
        if exists { Ok(()) } else { Err(ErrorCode::GROUP_ID_NOT_FOUND) }
    }

    /// Deletes offsets of topics that the consumer group does not read.
    pub async fn delete_offsets(
        self,
        request: OffsetDeleteRequest,
    ) -> Result<OffsetDeleteResponse, ErrorCode> {
        let located = self.locate(Operation::Delete, &request.group_id, MissingGroupPolicy::Leave).await?;
        self.admit_change().await?;
        let located = located.with_current_topics().await?;
        let is_stored = located.read(|stored| stored.is_some()).await?;
        let catalogue = located.catalogue();
        let read = located.check(|group, _| match group.members() {
            0 if !is_stored => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            _ => subscribed(group),
        })?;
        let mut logs: BTreeSet<LogId> = BTreeSet::new();
        let topics = request.topics.into_iter().map(|topic| {
            let allowed = self.check_topic(Operation::Read, &topic.name);
            let partitions = topic.partitions.iter().map(|partition| {
                let partition_index = partition.partition_index;
                let log = positions::log_of(&catalogue, &topic.name, partition_index);
                let error_code = match (allowed, log) {
                    (Err(error_code), _) => error_code,
                    (Ok(()), None) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    (Ok(()), _) if read.contains(&topic.name) => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
                    (Ok(()), Some(log)) => {
                        logs.insert(log);
                        ErrorCode::NONE
                    }
                };
                OffsetDeleteResponsePartition { partition_index, error_code }
            });
            OffsetDeleteResponseTopic { partitions: partitions.collect(), name: topic.name }
        });

        let topics = topics.collect();
        let name = quoted(located.name);
        let of = catalogue.affected(logs.iter().copied());
        if delete_standing_for(located, &catalogue, &logs).await? {
            self.record_event(format!("deleted the offsets of consumer group {name} in {of}")).await?;
        } else if !logs.is_empty() {
            self.record_repetition(format!(
                "asked to delete offsets that consumer group {name} lacked in {of}"
            ))
            .await?;
        }
        Ok(OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() })
    }
}

/// Deletes the offsets that stand for `logs`: with one raft entry, unless it exceeds the limit of an entry. Returns
/// whether there were any.
async fn delete_standing_for(
    located: LocatedGroup<'_>,
    catalogue: &Catalogue,
    logs: &BTreeSet<LogId>,
) -> Result<bool, ErrorCode> {
    let mut is_done = false;
    let mut has_deleted = false;
    while !is_done {
        let command = |stored: Option<&ConsumerGroup>, _, claim| {
            let remove = stored.map(|stored| positions::standing_for(catalogue, stored, logs));
            let remove = remove.unwrap_or_default();
            is_done = remove.len() < LOGS_PER_ENTRY_MAX;
            has_deleted |= !remove.is_empty();
            let name = located.name.to_owned();
            let set = Vec::new();
            (!remove.is_empty()).then_some(ConsumerCommand::Commit { name, claim, set, remove })
        };
        located.commit(|_, _| Ok(()), command).await?;
    }
    Ok(has_deleted)
}

fn listed(name: &str, kind: &str, protocol_type: &str, state: &str) -> ListedGroup {
    ListedGroup {
        group_id: name.to_owned(),
        protocol_type: protocol_type.to_owned(),
        group_state: state.to_owned(),
        group_type: kind.to_owned(),
    }
}

fn with_members(catalogue: &Catalogue, group: &Group) -> DescribedGroup {
    DescribedGroup {
        group_state: group.state().to_owned(),
        protocol_type: group.protocol_type().to_owned(),
        protocol_data: if is_decided(group) { group.assignor().to_owned() } else { String::new() },
        members: members(catalogue, group),
        ..DescribedGroup::default()
    }
}

/// Whether the consumer group has an assignor now.
fn is_decided(group: &Group) -> bool {
    match group {
        Group::Consumer(_) => true,
        Group::Classic(group) => match group.state {
            GroupState::CompletingRebalance | GroupState::Stable => true,
            GroupState::Empty | GroupState::PreparingRebalance => false,
        },
    }
}

/// The members of a consumer group, with subscriptions and assignments as classic consumers encode them.
pub(super) fn members(catalogue: &Catalogue, group: &Group) -> Vec<DescribedGroupMember> {
    let is_decided = is_decided(group);
    match group {
        Group::Classic(group) => {
            let members = group.members.iter().map(|(id, member)| DescribedGroupMember {
                member_id: id.clone(),
                group_instance_id: member.instance_id.clone(),
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                member_metadata: member
                    .subscription(&group.protocol)
                    .filter(|_| is_decided)
                    .cloned()
                    .unwrap_or_default(),
                member_assignment: member.assignment.clone(),
            });
            members.collect()
        }
        Group::Consumer(group) => {
            let topic_of = |log: &LogId| Some(catalogue.channel_of(log.generation)?.name.as_str());
            let members = group.members.iter().map(|(id, member)| {
                let partitions =
                    member.assigned.iter().filter_map(|log| Some((topic_of(log)?, log.partition)));
                DescribedGroupMember {
                    member_id: id.clone(),
                    group_instance_id: member.instance_id.clone(),
                    client_id: member.client_id.clone(),
                    client_host: member.client_host.clone(),
                    member_metadata: subscriptions::subscription(&member.names),
                    member_assignment: subscriptions::assignment(partitions),
                }
            });
            members.collect()
        }
    }
}

/// The topics that the members read. Fails if that is unknown, for example because they are not consumers.
fn subscribed(group: &Group) -> Result<BTreeSet<String>, ErrorCode> {
    let group = match group {
        Group::Consumer(group) if group.unmatched().next().is_some() => {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        Group::Consumer(group) => return Ok(group.subscribed()),
        Group::Classic(group) => group,
    };

    let mut topics = BTreeSet::new();
    for (_, subscription) in group.members.values().flat_map(|member| &member.protocols) {
        let named = subscriptions::topics(subscription).filter(|_| group.protocol_type == CONSUMER);
        topics.extend(named.ok_or(ErrorCode::NON_EMPTY_GROUP)?.into_iter().map(str::to_owned));
    }
    Ok(topics)
}
