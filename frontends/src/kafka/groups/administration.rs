//! Requests of tools: find, list, describe and delete groups, delete offsets.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::apply::{Catalogue, ConsumerGroup};
use tidelog_consensus::entry::{ConsumerCommand, LOGS_PER_ENTRY_MAX};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LogId, NodeId};
use tidelog_wire::kafka::{
    Coordinator, DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, ErrorCode, FindCoordinatorRequest,
    FindCoordinatorResponse, ListGroupsRequest, ListGroupsResponse, ListedGroup, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};

use super::access::{check_group, check_topic};
use super::coordinator::{GroupCoordinator, of_broker};
use super::group::{CLASSIC, CONSUMER, Group};
use super::state::GroupState;
use super::{consumer_protocol, positions};
use tidelog_broker::{Broker, ConsumerHome};

/// Since this version, one request asks for several coordinators.
const FIND_MANY: i16 = 4;
/// One answer names this many coordinators.
const COORDINATORS_MAX: usize = 1_000;
/// Since this version, an unknown group is an error, and not a dead group.
const UNKNOWN_IS_ERROR: i16 = 6;
/// `key_type` of consumer groups, and of transactions.
const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;
/// The message for a producer with a transactional id.
const NO_TRANSACTIONS: &str = "tidelog does not support transactions";

impl GroupCoordinator {
    /// Names the coordinators of groups. `address_of` returns the host and port that Kafka clients use
    /// for a node.
    pub(in crate::kafka) fn find_coordinator(
        &self,
        client: &Broker,
        request: &FindCoordinatorRequest,
        version: i16,
        address_of: impl Fn(NodeId) -> Option<(String, i32)>,
    ) -> FindCoordinatorResponse {
        let find = |key: &String| {
            let found = check_group(client, Operation::Describe, key).and_then(|()| match request.key_type {
                KEY_GROUP => {
                    let node = self.broker.consumer_coordinator(key).ok();
                    node.and_then(|node| Some((node, address_of(node)?)))
                        .ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
                }
                // librdkafka gives up at this code. After any other, it asks again for ever.
                KEY_TRANSACTION => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
                _ => Err(ErrorCode::INVALID_REQUEST),
            });
            match found {
                Ok((node, (host, port))) => {
                    let node_id = i32::try_from(node.get()).unwrap_or(-1);
                    Coordinator { key: key.clone(), node_id, host, port, ..Coordinator::default() }
                }
                Err(error_code) => {
                    let error_message =
                        (request.key_type == KEY_TRANSACTION).then(|| NO_TRANSACTIONS.to_owned());
                    Coordinator { key: key.clone(), error_code, error_message, ..Coordinator::default() }
                }
            }
        };
        if version >= FIND_MANY {
            // Each key once. Clients ask again for the rest.
            let keys: BTreeSet<&String> = request.coordinator_keys.iter().collect();
            let rest = keys.iter().skip(COORDINATORS_MAX).map(|key| Coordinator {
                key: (*key).clone(),
                error_code: ErrorCode::COORDINATOR_NOT_AVAILABLE,
                ..Coordinator::default()
            });
            let coordinators = keys.iter().take(COORDINATORS_MAX).map(|key| find(key)).chain(rest).collect();
            return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
        }
        let Coordinator { node_id, host, port, error_code, error_message, .. } = find(&request.key);
        FindCoordinatorResponse {
            error_code,
            error_message,
            node_id,
            host,
            port,
            ..FindCoordinatorResponse::default()
        }
    }

    pub(super) fn groups_of(&self, home: ConsumerHome) -> BTreeMap<String, GroupInList> {
        let empty = || GroupInList {
            kind: CLASSIC,
            protocol_type: CONSUMER.to_owned(),
            state: GroupState::Empty.name(),
            members: 0,
        };
        let stored = self.broker.read_applied_consumers(home, |state| {
            state.groups().map(|(name, _)| (name.to_owned(), empty())).collect::<Vec<_>>()
        });
        let mut found: BTreeMap<String, GroupInList> = stored.into_iter().flatten().collect();
        self.change(|state, _, _| {
            let groups = state.registry.groups(home).filter(|(_, group)| group.members() > 0);
            found.extend(groups.map(|(name, group)| (name.to_owned(), GroupInList::of(group))));
        });
        found
    }

    /// Lists the groups that this node coordinates and the client may see. Tools ask every node.
    pub(in crate::kafka) fn list_groups(
        &self,
        client: &Broker,
        request: &ListGroupsRequest,
    ) -> ListGroupsResponse {
        let homes = self.broker.consumer_homes();
        let is_wanted = |wanted: &[String], name: &str| {
            wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
        };
        let groups = homes.into_iter().flat_map(|home| self.groups_of(home));
        let groups = groups.filter(|(name, group)| {
            let is_listed = is_wanted(&request.states_filter, group.state);
            is_listed && is_wanted(&request.types_filter, group.kind) && client.may_see_group(name)
        });
        let groups = groups.map(|(group_id, group)| ListedGroup {
            group_id,
            protocol_type: group.protocol_type,
            group_state: group.state.to_owned(),
            group_type: group.kind.to_owned(),
        });
        let groups = groups.collect();
        ListGroupsResponse { groups, ..ListGroupsResponse::default() }
    }

    /// Describes groups with their members.
    pub(in crate::kafka) async fn describe_groups(
        &self,
        client: &Broker,
        request: DescribeGroupsRequest,
        version: i16,
    ) -> DescribeGroupsResponse {
        // Each group once. Otherwise a small request could have an answer of any size.
        let names: BTreeSet<String> = request.groups.into_iter().collect();
        let mut groups = Vec::with_capacity(names.len());
        for group_id in names {
            let described = match self.describe(client, &group_id).await {
                Ok(Some(described)) => described,
                Ok(None) if version >= UNKNOWN_IS_ERROR => DescribedGroup {
                    error_code: ErrorCode::GROUP_ID_NOT_FOUND,
                    error_message: Some(format!("Group {group_id} not found.")),
                    group_state: "Dead".to_owned(),
                    ..DescribedGroup::default()
                },
                Ok(None) => DescribedGroup { group_state: "Dead".to_owned(), ..DescribedGroup::default() },
                Err(error_code) => DescribedGroup { error_code, ..DescribedGroup::default() },
            };
            groups.push(DescribedGroup { group_id, ..described });
        }
        DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() }
    }

    async fn describe(&self, client: &Broker, name: &str) -> Result<Option<DescribedGroup>, ErrorCode> {
        let home = self.home(client, Operation::Describe, name)?;
        let is_stored = self.broker.read_consumers(home, |state| state.group(name).is_some()).await;
        let is_stored = is_stored.map_err(|error| of_broker(&error))?;
        let catalogue = self.catalogue()?;
        let described = self.change(|state, _, _| {
            let group = state.registry.group(home, name).filter(|group| group.members() > 0);
            group.map(|group| with_members(&catalogue, group))
        });
        Ok(described.or_else(|| {
            is_stored.then(|| DescribedGroup {
                group_state: GroupState::Empty.name().to_owned(),
                protocol_type: CONSUMER.to_owned(),
                ..DescribedGroup::default()
            })
        }))
    }

    pub(in crate::kafka) async fn delete_groups(
        &self,
        client: &Broker,
        request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let mut results = Vec::with_capacity(request.groups_names.len());
        for group_id in request.groups_names {
            let error_code = self.delete_group(client, &group_id).await.err().unwrap_or(ErrorCode::NONE);
            results.push(DeletableGroupResult { group_id, error_code });
        }
        DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() }
    }

    async fn delete_group(&self, client: &Broker, name: &str) -> Result<(), ErrorCode> {
        let home = self.home(client, Operation::Delete, name)?;
        let has_members = self
            .change(|state, _, _| state.registry.group(home, name).is_some_and(|group| group.members() > 0));
        if has_members {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }
        if self.committed_epoch(home, name)?.is_none() {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        self.remove(home, name).await
    }

    /// Deletes the offsets of a group, unless it has members.
    pub(super) async fn remove(&self, home: ConsumerHome, name: &str) -> Result<(), ErrorCode> {
        let names = vec![name.to_owned()];
        let delete = |(), _: Option<&_>, _| Some(ConsumerCommand::Delete { names });
        self.propose(home, name, |group, _| group.check_empty(), delete).await
    }

    /// Deletes offsets of topics that the group does not read.
    pub(in crate::kafka) async fn delete_offsets(
        &self,
        client: &Broker,
        request: OffsetDeleteRequest,
    ) -> OffsetDeleteResponse {
        self.deleted_offsets(client, request).await.unwrap_or_else(|error_code| OffsetDeleteResponse {
            error_code,
            ..OffsetDeleteResponse::default()
        })
    }

    async fn deleted_offsets(
        &self,
        client: &Broker,
        request: OffsetDeleteRequest,
    ) -> Result<OffsetDeleteResponse, ErrorCode> {
        let name = request.group_id.as_str();
        let home = self.home(client, Operation::Delete, name)?;
        let (catalogue, stored) = (self.catalogue()?, self.committed_epoch(home, name)?);
        let subscribed = self.change(|state, _, _| state.registry.group(home, name).map(subscribed));
        let read = match subscribed {
            None if stored.is_none() => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
            None => BTreeSet::new(),
            Some(topics) => topics.ok_or(ErrorCode::NON_EMPTY_GROUP)?,
        };
        let mut logs: BTreeSet<LogId> = BTreeSet::new();
        let topics = request.topics.into_iter().map(|topic| {
            let allowed = check_topic(client, Operation::Read, &topic.name);
            let partitions = topic.partitions.iter().map(|partition| {
                let partition_index = partition.partition_index;
                let log = positions::log_of(&catalogue, &topic.name, partition_index);
                let error_code = match (allowed, log) {
                    (Err(error_code), _) => error_code,
                    (Ok(()), _) if read.contains(&topic.name) => ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC,
                    (Ok(()), Some(log)) => {
                        logs.insert(log);
                        ErrorCode::NONE
                    }
                    (Ok(()), None) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                };
                OffsetDeleteResponsePartition { partition_index, error_code }
            });
            OffsetDeleteResponseTopic { partitions: partitions.collect(), name: topic.name }
        });
        let topics = topics.collect();
        self.delete_standing_for(home, name, &catalogue, &logs).await?;
        Ok(OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() })
    }

    /// Deletes the offsets that stand for `logs`: with one raft entry, unless it exceeds the limit of an
    /// entry.
    async fn delete_standing_for(
        &self,
        home: ConsumerHome,
        name: &str,
        catalogue: &Catalogue,
        logs: &BTreeSet<LogId>,
    ) -> Result<(), ErrorCode> {
        let mut is_done = false;
        while !is_done {
            let command = |(), stored: Option<&ConsumerGroup>, _| {
                let remove = stored.map(|stored| positions::standing_for(catalogue, stored, logs));
                let remove = remove.unwrap_or_default();
                is_done = remove.len() < LOGS_PER_ENTRY_MAX;
                let (name, set) = (name.to_owned(), Vec::new());
                (!remove.is_empty()).then_some(ConsumerCommand::Commit { name, group_epoch: -1, set, remove })
            };
            self.propose(home, name, |_, _| Ok(()), command).await?;
        }
        Ok(())
    }
}

/// What a list shows of a group.
pub(super) struct GroupInList {
    kind: &'static str,
    protocol_type: String,
    pub(super) state: &'static str,
    pub(super) members: usize,
}

impl GroupInList {
    fn of(group: &Group) -> Self {
        let protocol_type = group.protocol_type().to_owned();
        Self { kind: group.kind(), protocol_type, state: group.state(), members: group.members() }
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

/// Whether the group has an assignor now.
fn is_decided(group: &Group) -> bool {
    match group {
        Group::Balanced(_) => true,
        Group::Classic(group) => match group.state {
            GroupState::CompletingRebalance | GroupState::Stable => true,
            GroupState::Empty | GroupState::PreparingRebalance => false,
        },
    }
}

/// The members of a group, with subscriptions and assignments as classic consumers encode them.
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
        Group::Balanced(group) => {
            let topic_of = |log: &LogId| Some(catalogue.channel_of(log.generation)?.name.as_str());
            let members = group.members.iter().map(|(id, member)| {
                let partitions =
                    member.assigned.iter().filter_map(|log| Some((topic_of(log)?, log.partition)));
                DescribedGroupMember {
                    member_id: id.clone(),
                    group_instance_id: member.instance_id.clone(),
                    client_id: member.client_id.clone(),
                    client_host: member.client_host.clone(),
                    member_metadata: consumer_protocol::subscription(&member.names),
                    member_assignment: consumer_protocol::assignment(partitions),
                }
            });
            members.collect()
        }
    }
}

/// The topics that the members read. `None` if the members are not consumers.
fn subscribed(group: &Group) -> Option<BTreeSet<String>> {
    let group = match group {
        Group::Balanced(group) => return Some(group.subscribed()),
        Group::Classic(group) => group,
    };
    let mut topics = BTreeSet::new();
    for (_, subscription) in group.members.values().flat_map(|member| &member.protocols) {
        if group.protocol_type != CONSUMER {
            return None;
        }
        topics.extend(consumer_protocol::topics(subscription)?.into_iter().map(str::to_owned));
    }
    Some(topics)
}
