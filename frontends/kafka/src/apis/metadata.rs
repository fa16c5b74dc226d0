//! Metadata: brokers, topics, and the leader of each partition. Creates topics that a client asks
//! for, if the configuration allows it.
//!
//! The list of brokers leaves out the nodes that are gone, because tools send requests to each broker. A
//! topic is denied or unknown only if the node has confirmed its catalogue after the request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_broker::{Broker, BrokerError, ChannelRef, Channels};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic, NodeEndpoint,
};
use tidelog_messages::protocol::{ChannelInfo, ChannelState, MetadataInfo, NewChannel, PartitionInfo};
use tidelog_wire::ids::{ChannelUuid, NodeId};

use super::authorized;
use crate::brokers::{controller, serving};
use crate::connection::Client;
use crate::{KafkaSettings, errors};

/// The name of a topic that a client asks about. The error is the answer for a topic that this node does not know, or
/// that the client may not see.
type RequestedTopic = Result<String, MetadataResponseTopic>;

pub(super) async fn answer(client: &Client, version: i16, request: MetadataRequest) -> MetadataResponse {
    let broker = client.broker();
    let topics = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let topics: Option<Vec<_>> = topics.map(|topics| once_each(topics).collect());
    let is_shown = |topic: &MetadataRequestTopic| {
        broker
            .channels()
            .shows_channel(topic.name.as_deref().map_or(ChannelRef::Uuid(topic.topic_id), ChannelRef::Name))
    };

    // A topic or a permission may have been added a moment ago.
    let is_certain = topics.iter().flatten().all(is_shown) || broker.catch_up_catalogue().await;
    let asked: Option<Vec<RequestedTopic>> =
        topics.map(|topics| topics.into_iter().map(|topic| find(broker, topic)).collect());
    let names: Option<Vec<String>> = asked.as_ref().map(|asked| asked.iter().flatten().cloned().collect());
    let wants = request.allow_auto_topic_creation;
    let settings = &client.shared.settings;

    // Clients retry if there are no brokers in the answer.
    let Ok((mut found, failed)) = look(broker, names.as_deref(), wants, settings).await else {
        return MetadataResponse::default();
    };
    broker.cluster().add_expected_leaders(&mut found);

    let brokers = serving(client, &found.nodes);
    let connected = broker.connected();
    let failed: BTreeMap<String, ErrorCode> = failed.into_iter().collect();
    let channels: BTreeMap<&str, &ChannelInfo> = by_name(&found);
    let mut topics: Vec<MetadataResponseTopic> = match asked {
        None => listed(&found.channels).map(|channel| topic(broker, &brokers, &connected, channel)).collect(),
        Some(asked) => {
            let named = |name: String| match channels.get(name.as_str()) {
                Some(channel) => topic(broker, &brokers, &connected, channel),
                None => MetadataResponseTopic {
                    error_code: failed.get(&name).copied().unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                    name: Some(name),
                    ..MetadataResponseTopic::default()
                },
            };
            let topics = asked.into_iter().map(|asked| asked.map_or_else(|unknown| unknown, named));
            topics.map(|topic| if is_certain { topic } else { retried(topic) }).collect()
        }
    };

    if request.include_topic_authorized_operations {
        for topic in topics.iter_mut().filter(|topic| topic.error_code == ErrorCode::NONE) {
            topic.topic_authorized_operations =
                authorized::on_topic(broker, topic.name.as_deref().unwrap_or_default());
        }
    }

    MetadataResponse {
        cluster_id: Some(found.cluster.to_string()),
        controller_id: controller(broker, &brokers),
        brokers: brokers
            .into_iter()
            .map(|NodeEndpoint { node_id, host, port, rack }| MetadataResponseBroker {
                node_id,
                host,
                port,
                rack,
            })
            .collect(),
        topics,
        cluster_authorized_operations: authorized::on_cluster(
            broker,
            request.include_cluster_authorized_operations,
        ),
        ..MetadataResponse::default()
    }
}

/// Replaces the errors after which a client gives up, or forgets the topic.
fn retried(topic: MetadataResponseTopic) -> MetadataResponseTopic {
    const FINAL: [ErrorCode; 2] =
        [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
    let is_final = FINAL.contains(&topic.error_code);
    let error_code = if is_final { ErrorCode::LEADER_NOT_AVAILABLE } else { topic.error_code };
    MetadataResponseTopic { error_code, ..topic }
}

/// Finds the name of a topic that the client may see.
fn find(broker: &Broker, topic: MetadataRequestTopic) -> RequestedTopic {
    let unknown = |error_code, name| {
        Err(MetadataResponseTopic {
            error_code,
            name,
            topic_id: topic.topic_id,
            ..MetadataResponseTopic::default()
        })
    };
    match topic.name {
        Some(name) => match broker.check(Operation::Describe, ResourceKind::Channel, &name) {
            Ok(()) => Ok(name),
            Err(error) => unknown(errors::of_any(&error), Some(name)),
        },
        None => match broker.channels().channel_name(topic.topic_id) {
            Some(name) => Ok(name),
            None => unknown(ErrorCode::UNKNOWN_TOPIC_ID, None),
        },
    }
}

/// Each topic is described once, or a small request could have an answer of any size. A name next to an id
/// means nothing: the Java client sends an empty one.
fn once_each(topics: Vec<MetadataRequestTopic>) -> impl Iterator<Item = MetadataRequestTopic> {
    let topics = topics.into_iter().map(|MetadataRequestTopic { topic_id, name }| {
        let name = name.filter(|_| topic_id == ChannelUuid(0));
        MetadataRequestTopic { topic_id, name }
    });
    let mut seen = BTreeSet::new();
    topics.filter(move |topic| seen.insert((topic.name.clone(), topic.topic_id)))
}

/// What a client sees that asks for all topics: none that is being created or deleted. kafkajs asks so
/// before it sends, and gives up if any topic in the answer has an error.
pub(super) fn listed(channels: &[ChannelInfo]) -> impl Iterator<Item = &ChannelInfo> {
    channels.iter().filter(|channel| channel.state == ChannelState::Active)
}

fn by_name(found: &MetadataInfo) -> BTreeMap<&str, &ChannelInfo> {
    found.channels.iter().map(|channel| (channel.name.as_str(), channel)).collect()
}

/// Names with the reason why there is no such topic.
type TopicErrors = Vec<(String, ErrorCode)>;

/// Finds the topics, after creating the missing ones if the client `wants` that and the node creates
/// topics.
async fn look(
    broker: &Arc<Broker>,
    names: Option<&[String]>,
    wants: bool,
    settings: &KafkaSettings,
) -> Result<(MetadataInfo, TopicErrors), BrokerError> {
    let found = broker.cluster().metadata(names)?;
    let known = by_name(&found);
    let is_missing = |name: &&String| !known.contains_key(name.as_str());
    let missing: Vec<&String> = names.unwrap_or_default().iter().filter(is_missing).collect();
    let mut failed = Vec::new();

    for name in &missing {
        // After "unknown", a client that expects a creation would wait for it forever. Tools that only
        // look expect "unknown" for an internal topic, as from a new Kafka cluster.
        let code = if !Channels::is_channel_name(name) || wants && Channels::is_reserved_name(name) {
            ErrorCode::INVALID_TOPIC_EXCEPTION
        } else if wants && settings.auto_create {
            let name = (*name).clone();
            let new = NewChannel {
                name,
                partitions: settings.default_partitions,
                replicas: settings.replicas(None),
                segment_bytes: None,
            };
            match broker.channels().ensure_channel(new).await {
                Ok(()) => continue,
                Err(error @ (BrokerError::InvalidRequest { .. } | BrokerError::Denied { .. })) => {
                    errors::of_change(&error)
                }
                Err(BrokerError::UnknownChannel { .. }) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                // The client asks again.
                Err(_) => ErrorCode::LEADER_NOT_AVAILABLE,
            }
        } else {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        };
        failed.push(((*name).clone(), code));
    }

    let found = if missing.len() > failed.len() { broker.cluster().metadata(names)? } else { found };
    Ok((found, failed))
}

/// `connected`: the nodes whose replicas are in sync, as far as this node can tell.
fn topic(
    broker: &Broker,
    brokers: &[NodeEndpoint],
    connected: &BTreeSet<NodeId>,
    channel: &ChannelInfo,
) -> MetadataResponseTopic {
    let described = |info: &PartitionInfo| partition(broker, brokers, connected, info);
    let (error_code, partitions) = match channel.state {
        ChannelState::Creating => (ErrorCode::LEADER_NOT_AVAILABLE, Vec::new()),
        ChannelState::Active => (ErrorCode::NONE, channel.partitions.iter().map(described).collect()),
        ChannelState::Deleting => (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, Vec::new()),
    };
    let name = Some(channel.name.clone());
    let topic_id = channel.uuid;
    MetadataResponseTopic { error_code, name, topic_id, partitions, ..MetadataResponseTopic::default() }
}

fn partition(
    broker: &Broker,
    brokers: &[NodeEndpoint],
    connected: &BTreeSet<NodeId>,
    info: &PartitionInfo,
) -> MetadataResponsePartition {
    let id = |node: &NodeId| i32::try_from(node.get()).ok();
    let leader = info.leader.as_ref().and_then(id);
    // A leader without an address for Kafka clients cannot be used.
    let leader = leader.filter(|leader| brokers.iter().any(|broker| broker.node_id == *leader));
    let replicas = leader_first(&info.replicas, info.leader);
    let (mut isr_nodes, offline_replicas) = in_sync(&replicas, connected);
    for node in broker.cluster().copying_nodes(info.group).iter().filter(|node| Some(**node) != info.leader) {
        isr_nodes.retain(|in_sync| Some(*in_sync) != id(node));
    }

    MetadataResponsePartition {
        error_code: if leader.is_some() { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
        partition_index: i32::try_from(info.log.partition.get()).unwrap_or(i32::MAX),
        leader_id: leader.unwrap_or(-1),
        leader_epoch: leader
            .and_then(|_| broker.channels().leadership(info.log))
            .filter(|(_, of_epoch)| of_epoch.is_none() || *of_epoch == info.leader)
            .map_or(-1, |(epoch, _)| epoch.get()),
        replica_nodes: replicas.iter().filter_map(id).collect(),
        isr_nodes,
        offline_replicas,
    }
}

/// Kafka's tools take the first replica for the preferred leader, and ask for an election if another one leads. This
/// cluster moves its leaders by itself.
fn leader_first(replicas: &[NodeId], leader: Option<NodeId>) -> Vec<NodeId> {
    let mut replicas = replicas.to_vec();
    replicas.sort_by_key(|node| Some(*node) != leader);
    replicas
}

/// Divides the replicas into those on `connected` nodes, and the others.
fn in_sync(replicas: &[NodeId], connected: &BTreeSet<NodeId>) -> (Vec<i32>, Vec<i32>) {
    let (in_sync, offline) = replicas.iter().partition::<Vec<_>, _>(|node| connected.contains(node));
    let ids = |nodes: Vec<&NodeId>| nodes.into_iter().filter_map(|node| node.get().try_into().ok()).collect();
    (ids(in_sync), ids(offline))
}

#[cfg(test)]
mod tests {
    use tidelog_broker::test_node::{LIMITS, TestNode};
    use tidelog_wire::ids::{Generation, GroupId, LogId, Partition};

    use super::*;

    /// Regression: the order of the replicas ignored the leader. So `kafka_exporter` reported for most partitions of a
    /// balanced cluster that the preferred replica does not lead.
    #[tokio::test]
    async fn the_leader_is_the_first_replica() {
        let node = TestNode::start().await;
        let replicas_with = |leader| {
            let log = LogId { generation: Generation(1), partition: Partition(0) };
            let info =
                PartitionInfo { log, group: GroupId(1), leader, replicas: [0, 1, 2].map(NodeId).into() };
            partition(&node.broker(LIMITS), &[], &BTreeSet::new(), &info).replica_nodes
        };
        assert_eq!(replicas_with(Some(NodeId(2))), [2, 0, 1]);
        assert_eq!(replicas_with(None), [0, 1, 2]);
    }

    /// Story: two of three nodes were dead. Every tool for Kafka still showed all replicas in sync, so no alert
    /// fired.
    #[test]
    fn replicas_on_nodes_that_are_down_are_not_in_sync() {
        let connected = BTreeSet::from([NodeId(1), NodeId(3)]);
        assert_eq!(in_sync(&[0, 1, 2].map(NodeId), &connected), (vec![1], vec![0, 2]));
    }

    /// Story: the Java client asked for a topic by its id, with an empty name. The node looked for the name, so
    /// members that subscribed with `SubscriptionPattern` got no records.
    #[test]
    fn the_id_of_a_topic_counts_more_than_its_name() {
        let topic = |id, name: &str| {
            let topic_id = ChannelUuid(id);
            let name = Some(name.to_owned());
            MetadataRequestTopic { topic_id, name }
        };
        let asked = once_each(vec![topic(7, ""), topic(7, "other"), topic(0, "orders")]);
        let asked: Vec<_> = asked.map(|topic| (topic.topic_id, topic.name)).collect();
        assert_eq!(asked, [(ChannelUuid(7), None), (ChannelUuid(0), Some("orders".to_owned()))]);
    }

    /// One client deleted a topic, and kafkajs clients that used other topics failed meanwhile.
    #[test]
    fn the_list_of_all_topics_has_none_that_is_being_created_or_deleted() {
        let channel = |name: &str, state| ChannelInfo {
            name: name.to_owned(),
            generation: Generation::ZERO,
            uuid: ChannelUuid(1),
            state,
            replicas: 3,
            segment_bytes: 1 << 20,
            batch_bytes_max: None,
            partitions: Vec::new(),
        };

        let channels = [
            channel("new", ChannelState::Creating),
            channel("orders", ChannelState::Active),
            channel("old", ChannelState::Deleting),
        ];
        let names: Vec<&str> = listed(&channels).map(|channel| channel.name.as_str()).collect();
        assert_eq!(names, ["orders"]);
    }
}
