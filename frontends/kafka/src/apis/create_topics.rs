//! `CreateTopics`.
//!
//! A client that asks for something that the cluster cannot keep gets an error with its name. It
//! would surprise its user later if the cluster accepted and ignored it. The number of replicas is an exception:
//! many frameworks ask for one by default, so `kafka.replicas_min` raises it. The answer has the real number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_broker::{Broker, BrokerError, ChannelRef, Channels, NewSettings};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse, ErrorCode,
};
use tidelog_messages::protocol::{CHANNELS_PER_REQUEST_MAX, ChannelStart, CreatedChannel, NewChannel};
use tidelog_wire::ids::{ChannelUuid, Generation};
use tidelog_wire::lengths::wide;

use super::configs;
use super::repetitions::once_each;
use crate::KafkaSettings;
use crate::errors::{self, Refusal};

/// A channel has 1, 3 or 5 replicas.
const REPLICAS_MAX: i16 = 5;

/// A topic that may be created.
type CheckedTopic = (NewChannel, NewSettings);

pub(super) async fn answer(
    broker: &Arc<Broker>,
    node_settings: &KafkaSettings,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let nodes = nodes(broker);
    let checked: Vec<(String, Result<CheckedTopic, Refusal>)> =
        once_each("topic", request.topics, |topic| topic.name.clone())
            .into_iter()
            .map(|(topic, once)| {
                (topic.name.clone(), once.and_then(|()| check(broker, topic, &nodes, node_settings)))
            })
            .collect();

    let valid: Vec<&CheckedTopic> = checked.iter().filter_map(|(_, new)| new.as_ref().ok()).collect();
    let created: Vec<Result<CreatedChannel, Refusal>> =
        if request.validate_only { check_all(broker, &valid) } else { create_all(broker, &valid).await };
    let mut created = created.into_iter();
    let topics = checked.into_iter().map(|(name, new)| {
        let result = new.and_then(|new| Ok((created.next().unwrap_or_else(no_result)?, new)));
        match result {
            Ok((created, (new, settings))) => describe_created(broker, created.uuid, new, &settings),
            Err(refused) => CreatableTopicResult {
                name,
                configs: Some(Vec::new()),
                ..errors::refusal!(CreatableTopicResult, refused)
            },
        }
    });
    CreateTopicsResponse { topics: topics.collect(), ..CreateTopicsResponse::default() }
}

fn no_result<T>() -> Result<T, Refusal> {
    Err((ErrorCode::UNKNOWN_SERVER_ERROR, "the topic has no result".to_owned()))
}

/// The nodes of the cluster, by their numbers in Kafka's protocol.
pub(super) fn nodes(broker: &Broker) -> BTreeSet<i32> {
    let nodes = broker.cluster().metadata(Some(&[])).map(|found| found.nodes).unwrap_or_default();
    nodes.iter().filter_map(|node| i32::try_from(node.node.get()).ok()).collect()
}

/// Validates the topics. If they exceed the share of the client together, all are refused.
pub(super) fn check_all(broker: &Broker, new: &[&CheckedTopic]) -> Vec<Result<CreatedChannel, Refusal>> {
    let results: Vec<_> = new.iter().map(|(new, _)| only_check(broker, &new.name)).collect();
    let possible = new.iter().zip(&results).filter(|(_, result)| result.is_ok());
    let partitions = possible.clone().map(|((new, _), _)| u64::from(new.partitions)).sum();
    let refused = broker.channels().admit_partitions(wide(possible.count()), partitions).err();
    let refused = refused.map(|error| errors::of_cluster(&error));
    results
        .into_iter()
        .map(|result| result.and_then(|created| refused.clone().map_or(Ok(created), Err)))
        .collect()
}

fn only_check(broker: &Broker, name: &str) -> Result<CreatedChannel, Refusal> {
    broker.channels().check_creation(name).map_err(|error| errors::of_cluster(&error))?;
    match broker.channels().find_log(ChannelRef::Name(name), 0, Operation::Describe) {
        Ok(_) => Err(errors::of_cluster(&BrokerError::ChannelExists { name: name.to_owned() })),
        Err(_) => Ok(CreatedChannel { generation: Generation::ZERO, uuid: ChannelUuid(0) }),
    }
}

/// Creates the topics with one command for all that have the same settings. Returns the results in
/// order.
async fn create_all(broker: &Broker, new: &[&CheckedTopic]) -> Vec<Result<CreatedChannel, Refusal>> {
    let mut by_settings: BTreeMap<&NewSettings, Vec<usize>> = BTreeMap::new();
    for (place, (_, settings)) in new.iter().enumerate() {
        by_settings.entry(settings).or_default().push(place);
    }

    let mut results: BTreeMap<usize, Result<CreatedChannel, Refusal>> = BTreeMap::new();
    for (settings, places) in by_settings {
        for places in places.chunks(CHANNELS_PER_REQUEST_MAX) {
            let channels = places.iter().filter_map(|place| new.get(*place)).map(|(new, _)| new.clone());
            let created =
                broker.channels().create_channels(channels.collect(), ChannelStart::Continue, settings).await;
            let created = created.unwrap_or_else(|error| vec![Err(error); places.len()]);
            let created = created.into_iter().map(|one| one.map_err(|error| errors::of_cluster(&error)));
            results.extend(places.iter().copied().zip(created));
        }
    }
    (0..new.len()).map(|place| results.remove(&place).unwrap_or_else(no_result)).collect()
}

fn describe_created(
    broker: &Broker,
    topic_id: ChannelUuid,
    new: NewChannel,
    settings: &NewSettings,
) -> CreatableTopicResult {
    // The settings include the defaults that an operator has set for the name.
    if !broker.may(Operation::DescribeConfigs, ResourceKind::Channel, &new.name) {
        return CreatableTopicResult {
            name: new.name,
            topic_id,
            configs: Some(Vec::new()),
            topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ..CreatableTopicResult::default()
        };
    }

    // The number that the cluster chose is known once the topic exists.
    let found = broker.cluster().metadata(Some(std::slice::from_ref(&new.name))).ok();
    let info = found.and_then(|found| found.channels.into_iter().next());
    let replicas = info.map_or_else(|| broker.channels().copies(new.replicas), |info| info.replicas);
    let configs = broker.channels().settings_of_new(&new.name, settings, replicas);
    CreatableTopicResult {
        name: new.name,
        topic_id,
        num_partitions: i32::try_from(new.partitions).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(replicas).unwrap_or(i16::MAX),
        configs: configs.ok().map(configs::of_created),
        ..CreatableTopicResult::default()
    }
}

/// Translates a topic into a channel. The exact limits of the cluster are checked when it is created.
fn check(
    broker: &Broker,
    topic: CreatableTopic,
    nodes: &BTreeSet<i32>,
    node_settings: &KafkaSettings,
) -> Result<CheckedTopic, Refusal> {
    if !Channels::is_channel_name(&topic.name) {
        let message = "1 to 249 letters, digits, `.`, `_` and `-` are allowed, but not `.` or `..`";
        return Err((ErrorCode::INVALID_TOPIC_EXCEPTION, message.to_owned()));
    }

    let (partitions, replicas) = if topic.assignments.is_empty() {
        (topic.num_partitions, topic.replication_factor)
    } else if topic.num_partitions != -1 || topic.replication_factor != -1 {
        let message = "a topic with an assignment must have -1 as its numbers of partitions and of replicas";
        return Err((ErrorCode::INVALID_REQUEST, message.to_owned()));
    } else {
        let assigned: BTreeMap<i32, &[i32]> =
            topic.assignments.iter().map(|one| (one.partition_index, one.broker_ids.as_slice())).collect();
        let partitions = i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX);
        let is_complete = assigned.keys().copied().eq(0..partitions);
        (partitions, check_assigned(is_complete, assigned.into_values(), nodes)?)
    };

    let partitions = match partitions {
        -1 => node_settings.default_partitions,
        number => match u32::try_from(number) {
            Ok(number) if number > 0 => number,
            _ => return Err((ErrorCode::INVALID_PARTITIONS, format!("{number} partitions"))),
        },
    };

    let replicas = check_replicas(replicas, nodes.len(), node_settings)?;
    if let Some(config) = topic.configs.iter().find(|config| config.value.is_none()) {
        let message = format!("setting `{}` has no value: give it one, or leave it out", config.name);
        return Err((ErrorCode::INVALID_CONFIG, message));
    }

    let wanted =
        topic.configs.iter().filter_map(|config| Some((config.name.as_str(), config.value.as_deref()?)));
    let settings = broker.channels().new_settings(wanted, replicas);
    let settings = settings.map_err(|error| errors::of_settings(&error))?;
    Ok((NewChannel { name: topic.name, partitions, replicas, segment_bytes: None }, settings))
}

/// The replicas of a topic for which a client has `asked`. -1 leaves the choice to the cluster.
pub(super) fn check_replicas(
    asked: i16,
    nodes: usize,
    settings: &KafkaSettings,
) -> Result<Option<u32>, Refusal> {
    let refused = |what: String| {
        let message = format!("{what}: a topic has 1, 3 or 5, and the cluster has {nodes} nodes");
        Err((ErrorCode::INVALID_REPLICATION_FACTOR, message))
    };
    if asked != -1 && !(1..=REPLICAS_MAX).contains(&asked) {
        return refused(format!("{asked} replicas"));
    }

    let asked = u32::try_from(asked).ok();
    match settings.replicas(asked) {
        // An even number is rounded up to the next odd one.
        Some(number) if usize::try_from(number | 1).unwrap_or(usize::MAX) > nodes => {
            let why = if asked == Some(number) { "" } else { " (`kafka.replicas_min`)" };
            refused(format!("{number} replicas{why}"))
        }
        replicas => Ok(replicas),
    }
}

/// Accepts replicas that a client chose if they are the only possible ones: an odd number, and all
/// nodes of the cluster. Returns their number. Otherwise the cluster would place them elsewhere.
/// `is_complete`: each partition has an assignment.
pub(super) fn check_assigned<'a>(
    is_complete: bool,
    mut assigned: impl Iterator<Item = &'a [i32]>,
    nodes: &BTreeSet<i32>,
) -> Result<i16, Refusal> {
    let is_all = |replicas: &[i32]| {
        replicas.len() == nodes.len() && replicas.iter().collect::<BTreeSet<_>>() == nodes.iter().collect()
    };
    let number = i16::try_from(nodes.len()).unwrap_or(i16::MAX);
    if is_complete && number % 2 == 1 && number <= REPLICAS_MAX && assigned.all(is_all) {
        return Ok(number);
    }

    let message = "the cluster chooses the nodes of each partition; pass a number of replicas instead";
    Err((ErrorCode::INVALID_REPLICA_ASSIGNMENT, message.to_owned()))
}
