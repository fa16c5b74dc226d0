//! With the consumer protocol ([KIP-848]), a member joins, stays and leaves by heartbeats alone. This module
//! checks each heartbeat, and passes it to its consumer group. It also describes such groups for tools.
//!
//! [KIP-848]: https://cwiki.apache.org/confluence/display/KAFKA/KIP-848%3A+The+Next+Generation+of+the+Consumer+Rebalance+Protocol

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DescribedConsumer,
    DescribedConsumerGroup, ErrorCode, NamedAssignment, NamedTopicPartitions, TopicPartitions,
};
use tidelog_state::channels::{CHANNELS_MAX, Channel};
use tidelog_state::machine::Catalogue;
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{Generation, LogId, Partition};

use super::consumer::ConsumerProtocolGroup;
use super::consumer::assignors::Assignor;
use super::consumer::members::names_bytes;
use super::coordinator::{LocatedGroup, MissingGroupPolicy};
use super::group::Group;
use super::member::MEMBER_BYTES;
use super::members::millis;
use super::messages::{ClientInfo, Heartbeat, HeartbeatAnswer, Reply, Sender};
use super::patterns::Pattern;
use super::{ConsumerGroups, positions};

/// `member_type` of a member that uses `group.protocol=consumer`.
const MEMBER_TYPE: i8 = 1;

impl ConsumerGroups<'_> {
    /// Adds a member to its consumer protocol group, keeps it there or removes it. Returns its partitions if they
    /// changed. The client needs permission to describe the topics that it names. If it subscribes by pattern, it
    /// gets only topics that it may read.
    pub async fn consumer_heartbeat(
        self,
        request: ConsumerGroupHeartbeatRequest,
        client: ClientInfo<'_>,
    ) -> ConsumerGroupHeartbeatResponse {
        let name = request.group_id.clone();
        self.hear(&name, request, client).await.unwrap_or_else(|error_code| ConsumerGroupHeartbeatResponse {
            error_code,
            error_message: Some(explain(error_code, &name)),
            ..ConsumerGroupHeartbeatResponse::default()
        })
    }

    async fn hear(
        self,
        name: &str,
        mut request: ConsumerGroupHeartbeatRequest,
        client: ClientInfo<'_>,
    ) -> Result<ConsumerGroupHeartbeatResponse, ErrorCode> {
        let missing =
            if request.member_epoch == 0 { MissingGroupPolicy::Create } else { MissingGroupPolicy::Leave };
        let located = self.locate(Operation::Read, name, missing).await?;
        let mut topics = request.subscribed_topic_names.iter().flatten();
        topics.try_for_each(|topic| self.check_topic(Operation::Describe, topic))?;
        located.catch_up().await?;

        // Clients choose their ids. Clients of the first version of the request do not.
        if request.member_id.is_empty() && request.member_epoch == 0 {
            request.member_id = self.new_id(client.id)?;
        }

        let mut heartbeat = heartbeat(&located.catalogue(), request)?;
        self.name_reader(located, &mut heartbeat)?;
        heartbeat.client_id = client.id.to_owned();
        heartbeat.client_host = client.host.to_owned();

        let mut bytes = heartbeat.names.as_ref().map_or(0, names_bytes);
        if bytes > 0 {
            bytes = bytes.saturating_sub(located.held(|group| match group {
                Group::Consumer(group) => {
                    group.members.get(&heartbeat.sender.member_id).map_or(0, |member| member.names_bytes)
                }
                Group::Classic(_) => 0,
            }));
        }
        if heartbeat.is_joining() {
            let Sender { member_id, instance_id } = &heartbeat.sender;
            let texts =
                [member_id, &heartbeat.client_id, &heartbeat.client_host].into_iter().chain(instance_id);
            bytes += MEMBER_BYTES + texts.map(String::len).sum::<usize>();
        }

        for pattern in patterns_for(located, &heartbeat)? {
            let names = located.coordinator.patterns.matching(&pattern, &located.catalogue()).await?;
            if heartbeat.pattern.as_ref() == Some(&pattern) {
                let roles = pattern.reader.iter().flat_map(|(_, attributes)| &attributes.roles);
                bytes += names.iter().chain(roles).map(String::len).sum::<usize>();
            }
            heartbeat.matching.push((pattern, names));
        }

        // Topics may have changed during the search.
        let catalogue = located.catalogue();
        let asked = located.ask(bytes, |group, now, ticket, out| {
            let find = |name: &str| positions::topic(&catalogue, name);
            let group = group.consumer().ok_or(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            let heard = group.and_then(|group| {
                let exists = |log: &LogId| catalogue.channel_of(log.generation).is_some();
                group.release_deleted(&heartbeat.sender.member_id, exists);
                group.heartbeat(now, heartbeat, &find)
            });
            out.push((ticket, Reply::Heard(heard)));
        });

        let log = |code: &ErrorCode| self.log_group_limit("heartbeat", name, *code);
        let Reply::Heard(heard) = asked.await.inspect_err(log)? else {
            return Err(ErrorCode::NOT_COORDINATOR);
        };
        Ok(answer(&located.catalogue(), heard.inspect_err(log)?))
    }

    /// Lets the member's pattern select for this client. A client sends its pattern only once, but its roles may change.
    fn name_reader(self, located: LocatedGroup<'_>, heartbeat: &mut Heartbeat) -> Result<(), ErrorCode> {
        let reader = self.context.client_in(&located.catalogue());
        if heartbeat.pattern.is_none() && reader.is_some() {
            heartbeat.pattern = located.check(|group, _| {
                let Group::Consumer(group) = group else { return Ok(None) };
                let known = group.members.get(&heartbeat.sender.member_id).map(|member| &member.pattern);
                Ok(known.filter(|known| !known.text.is_empty() && known.reader != reader).cloned())
            })?;
        }
        if let Some(pattern) = &mut heartbeat.pattern {
            pattern.reader = reader.filter(|_| !pattern.text.is_empty());
        }
        Ok(())
    }

    /// Describes a consumer protocol group with its members. `None` if it has no such members.
    pub async fn describe_consumers(self, name: &str) -> Result<Option<DescribedConsumerGroup>, ErrorCode> {
        let located = self.locate(Operation::Describe, name, MissingGroupPolicy::Leave).await?;
        located.check(|group, _| match group {
            Group::Consumer(group) if !group.members.is_empty() => {
                Ok(Some(describe(&located.catalogue(), group)))
            }
            Group::Consumer(_) | Group::Classic(_) => Ok(None),
        })
    }
}

/// The patterns whose topics a heartbeat brings to its group: the pattern of its member, and one pattern
/// whose topics the consumer group does not know yet.
fn patterns_for(located: LocatedGroup<'_>, heartbeat: &Heartbeat) -> Result<BTreeSet<Pattern>, ErrorCode> {
    let (known, unmatched) = located.check(|group, _| {
        let Group::Consumer(group) = group else { return Ok((None, None)) };
        let known = group.members.get(&heartbeat.sender.member_id).map(|member| member.pattern.clone());
        Ok((known, group.unmatched().next().cloned()))
    })?;
    let own = heartbeat.pattern.clone().or(known).filter(|pattern| !pattern.text.is_empty());
    Ok(own.into_iter().chain(unmatched).collect())
}

/// Checks the request, and names its partitions as this node does.
fn heartbeat(catalogue: &Catalogue, request: ConsumerGroupHeartbeatRequest) -> Result<Heartbeat, ErrorCode> {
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

    let member_id = request.member_id;
    if !(1..=TEXT_BYTES_MAX).contains(&member_id.len()) {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    Ok(Heartbeat {
        sender: Sender { member_id, instance_id: request.instance_id },
        epoch: request.member_epoch,
        rebalance_timeout: (request.rebalance_timeout_ms >= 0).then(|| millis(request.rebalance_timeout_ms)),
        names: names.map(|names| names.into_iter().collect()),
        pattern: request.subscribed_topic_regex.map(|text| Pattern { text, reader: None }),
        assignor: assignor.transpose()?,
        owned: owned.map(Iterator::collect),
        ..Heartbeat::default()
    })
}

fn answer(catalogue: &Catalogue, heard: HeartbeatAnswer) -> ConsumerGroupHeartbeatResponse {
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

fn describe(catalogue: &Catalogue, group: &ConsumerProtocolGroup) -> DescribedConsumerGroup {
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
             `group.protocol=consumer`, or set `classic` here. If a share group has this name, choose another"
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
            "has too many members or subscriptions, or the cluster too many groups; remove members, or delete groups"
        }
        ErrorCode::INVALID_REQUEST => {
            "got a request that contradicts itself, has a member id of more than 255 bytes, or names more topics than a cluster can have"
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
