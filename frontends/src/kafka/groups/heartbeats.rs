//! The requests of balanced groups: heartbeats of members, and their description.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::apply::Catalogue;
use tidelog_consensus::apply::catalogue::CHANNELS_MAX;
use tidelog_consensus::apply::catalogue::channel::Channel;
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{Generation, LogId, Partition};
use tidelog_wire::kafka::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, DescribedConsumer, DescribedConsumerGroup, ErrorCode, NamedAssignment,
    NamedTopicPartitions, TopicPartitions,
};

use super::access::check_topic;
use super::balanced::{Assignor, BalancedGroup};
use super::coordinator::GroupCoordinator;
use super::group::Group;
use super::members::{millis, new_id};
use super::messages::{Heard, Heartbeat, Sender};
use super::patterns::Pattern;
use super::positions;
use super::registry::Missing;
use tidelog_broker::{Broker, Principal};

/// `member_type` of a member that uses `group.protocol=consumer`.
const MEMBER_TYPE: i8 = 1;

impl GroupCoordinator {
    /// Adds a member to its group, keeps it there or removes it. Returns its partitions if they changed.
    /// The client needs permission to describe the topics that it names. If it subscribes by pattern, it gets
    /// only topics that it may read.
    pub(in crate::kafka) async fn balanced_heartbeat(
        &self,
        client: &Broker,
        request: ConsumerGroupHeartbeatRequest,
        names: (&str, &str),
    ) -> ConsumerGroupHeartbeatResponse {
        let name = request.group_id.clone();
        let heard = self.hear(client, request, names).await;
        heard.unwrap_or_else(|error_code| ConsumerGroupHeartbeatResponse {
            error_code,
            error_message: Some(explain(error_code, &name)),
            ..ConsumerGroupHeartbeatResponse::default()
        })
    }

    async fn hear(
        &self,
        client: &Broker,
        request: ConsumerGroupHeartbeatRequest,
        (client_id, client_host): (&str, &str),
    ) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
        let name = request.group_id.clone();
        let home = self.home(client, Operation::Read, &name)?;
        let mut topics = request.subscribed_topic_names.iter().flatten();
        topics.try_for_each(|topic| check_topic(client, Operation::Describe, topic))?;
        let catalogue = self.catalogue()?;
        let mut heartbeat = heartbeat(&catalogue, client.limited_client(), request, client_id)?;
        (heartbeat.client_id, heartbeat.client_host) = (client_id.to_owned(), client_host.to_owned());
        let member_id = &heartbeat.sender.member_id;
        let pattern = heartbeat.pattern.clone().or_else(|| {
            self.change(|state, _, _| match state.registry.group(home, &name)? {
                Group::Balanced(group) => Some(group.members.get(member_id)?.pattern.clone()),
                Group::Classic(_) => None,
            })
        });
        if let Some(pattern) = pattern.filter(|pattern| !pattern.text.is_empty()) {
            heartbeat.matching = Some(self.patterns.matching(&pattern, &catalogue).await?);
        }
        // Topics may have changed during the search.
        let catalogue = self.catalogue()?;
        let group = (home, name.as_str(), Missing::Create(self.committed_epoch(home, &name)?));
        let matching = heartbeat.matching.iter().filter(|_| heartbeat.pattern.is_some());
        let names = matching.flat_map(|names| &**names).chain(heartbeat.names.iter().flatten());
        let bytes = names.map(String::len).fold(0, usize::saturating_add);
        self.change(|state, now, out| {
            if bytes > 0 && !state.registry.has_space(bytes) {
                return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
            }
            let find = |name: &str| positions::topic(&catalogue, name);
            let heard = state.registry.change(now, group, out, |group, _| {
                group
                    .balanced()
                    .ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)?
                    .heartbeat(now, heartbeat, &find)
            });
            heard.flatten()
        })
        .map(|heard| answer(&catalogue, heard))
    }

    /// Describes balanced groups with their members. Clients ask for other groups with `DescribeGroups`.
    pub(in crate::kafka) fn describe_balanced(
        &self,
        client: &Broker,
        request: ConsumerGroupDescribeRequest,
    ) -> ConsumerGroupDescribeResponse {
        // Each group once. Otherwise a small request could have an answer of any size.
        let names: BTreeSet<String> = request.group_ids.into_iter().collect();
        let groups = names.into_iter().map(|group_id| {
            let described = self.home(client, Operation::Describe, &group_id).and_then(|home| {
                let catalogue = self.catalogue()?;
                Ok(self.change(|state, _, _| match state.registry.group(home, &group_id)? {
                    Group::Balanced(group) => Some(describe(&catalogue, group)),
                    Group::Classic(_) => None,
                }))
            });
            let described = match described {
                Ok(Some(described)) => described,
                Ok(None) => DescribedConsumerGroup {
                    error_code: ErrorCode::GROUP_ID_NOT_FOUND,
                    error_message: Some(format!(
                        "no member of group `{group_id}` uses `group.protocol=consumer`"
                    )),
                    ..DescribedConsumerGroup::default()
                },
                Err(error_code) => DescribedConsumerGroup { error_code, ..DescribedConsumerGroup::default() },
            };
            DescribedConsumerGroup { group_id, ..described }
        });
        ConsumerGroupDescribeResponse { groups: groups.collect(), ..ConsumerGroupDescribeResponse::default() }
    }
}

/// Checks the request, and names its partitions as this node does.
fn heartbeat(
    catalogue: &Catalogue,
    reader: Option<&Principal>,
    request: ConsumerGroupHeartbeatRequest,
    client_id: &str,
) -> Result<Heartbeat, ErrorCode> {
    // More topics cannot exist, and each name needs memory.
    let names = request.subscribed_topic_names;
    let count = names.as_ref().map_or(0, Vec::len);
    if u32::try_from(count).unwrap_or(u32::MAX) > CHANNELS_MAX {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let assignor = request.server_assignor.filter(|name| !name.is_empty());
    let assignor = assignor.map(|name| Assignor::named(&name).ok_or(ErrorCode::UNSUPPORTED_ASSIGNOR));
    let owned = request.topic_partitions.map(|topics| {
        // Nobody else could read partitions that do not exist. Without them, the number is limited.
        let known = topics
            .into_iter()
            .filter_map(|topic| Some((catalogue.channel_with(topic.topic_id)?, topic.partitions)));
        let log = |topic: &Channel, number| {
            let partition = Partition(u32::try_from(number).ok()?);
            topic.group(partition).map(|_| LogId { generation: topic.generation, partition })
        };
        known.flat_map(move |(topic, numbers)| {
            numbers.into_iter().filter_map(move |number| log(topic, number))
        })
    });
    // Clients choose their ids. Those of the first version do not.
    let member_id = match request.member_id {
        id if id.is_empty() && request.member_epoch == 0 => new_id(client_id)?,
        id if id.is_empty() => return Err(ErrorCode::INVALID_REQUEST),
        id => id,
    };
    Ok(Heartbeat {
        sender: Sender { member_id, instance_id: request.instance_id },
        epoch: request.member_epoch,
        rebalance_timeout: (request.rebalance_timeout_ms >= 0).then(|| millis(request.rebalance_timeout_ms)),
        names: names.map(|names| names.into_iter().collect()),
        pattern: request.subscribed_topic_regex.map(|text| Pattern { text, reader: reader.cloned() }),
        assignor: assignor.transpose()?,
        owned: owned.map(Iterator::collect),
        ..Heartbeat::default()
    })
}

fn answer(catalogue: &Catalogue, heard: Heard) -> ConsumerGroupHeartbeatResponse {
    let assignment = heard.assignment.map(|logs| {
        let topics = by_topic(&logs).into_iter().filter_map(|(generation, partitions)| {
            Some(TopicPartitions { topic_id: catalogue.channel_of(generation)?.uuid, partitions })
        });
        Assignment { topic_partitions: topics.collect() }
    });
    ConsumerGroupHeartbeatResponse {
        member_id: Some(heard.member_id),
        member_epoch: heard.epoch,
        heartbeat_interval_ms: i32::try_from(heard.next_after.as_millis()).unwrap_or(i32::MAX),
        assignment,
        ..ConsumerGroupHeartbeatResponse::default()
    }
}

fn by_topic(logs: &BTreeSet<LogId>) -> BTreeMap<Generation, Vec<i32>> {
    let mut topics: BTreeMap<Generation, Vec<i32>> = BTreeMap::new();
    for log in logs {
        topics.entry(log.generation).or_default().extend(i32::try_from(log.partition.get()).ok());
    }
    topics
}

fn describe(catalogue: &Catalogue, group: &BalancedGroup) -> DescribedConsumerGroup {
    let named = |logs: &BTreeSet<LogId>| {
        let topics = by_topic(logs).into_iter().filter_map(|(generation, partitions)| {
            let channel = catalogue.channel_of(generation)?;
            Some(NamedTopicPartitions {
                topic_id: channel.uuid,
                topic_name: channel.name.clone(),
                partitions,
            })
        });
        NamedAssignment { topic_partitions: topics.collect() }
    };
    let members = group.members.iter().map(|(id, member)| DescribedConsumer {
        member_id: id.clone(),
        instance_id: member.instance_id.clone(),
        member_epoch: member.epoch,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: member.names.iter().cloned().collect(),
        subscribed_topic_regex: Some(member.pattern.text.clone()).filter(|pattern| !pattern.is_empty()),
        assignment: named(&member.assigned),
        target_assignment: named(&member.target),
        member_type: MEMBER_TYPE,
        ..DescribedConsumer::default()
    });
    DescribedConsumerGroup {
        group_state: group.state().to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.epoch,
        assignor_name: group.assignor().name().to_owned(),
        members: members.collect(),
        ..DescribedConsumerGroup::default()
    }
}

/// What the user of a client reads in its log.
fn explain(error: ErrorCode, name: &str) -> String {
    let text = match error {
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            "has members with `group.protocol=classic`; stop all of them before you use \
             `group.protocol=consumer`, or set `classic` here"
        }
        ErrorCode::UNRELEASED_INSTANCE_ID => {
            "has another member with this `group.instance.id`; stop it, or wait until its session ends"
        }
        ErrorCode::FENCED_INSTANCE_ID => {
            "has a newer member with this `group.instance.id`; choose another id"
        }
        ErrorCode::UNSUPPORTED_ASSIGNOR => {
            "cannot use this assignor; set `group.remote.assignor` to `uniform` or `range`"
        }
        ErrorCode::INVALID_REGULAR_EXPRESSION => {
            "cannot use the regular expression; it must have the syntax of RE2 without Unicode classes, and \
             at most 1024 bytes"
        }
        ErrorCode::GROUP_MAX_SIZE_REACHED => {
            "has too many members, or the node too many groups; remove members"
        }
        ErrorCode::INVALID_REQUEST => {
            "got a request that contradicts itself, or names more topics than a cluster can have"
        }
        ErrorCode::INVALID_GROUP_ID => "needs another name; names have 1 to 255 bytes",
        ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => {
            "has removed this member; it must release its partitions and join again"
        }
        ErrorCode::NOT_COORDINATOR
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        | ErrorCode::COORDINATOR_NOT_AVAILABLE => "has no coordinator here at the moment; ask for it again",
        _ => "refuses the heartbeat",
    };
    format!("consumer group `{name}` {text}")
}
