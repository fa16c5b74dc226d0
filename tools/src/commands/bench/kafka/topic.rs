//! A cluster and the topic of one round: all requests except those that write records.
//!
//! The name of a topic has 64 random bits. The benchmark deletes only this name, and only if one of its own
//! requests may have created it. Each step has a new connection, so no earlier fault affects it.

use std::cell::Cell;
use std::fmt;

use tidelog_kafka_client::{Connection, Security};
use tidelog_messages::kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, DeleteTopicState, DeleteTopicsRequest,
    ErrorCode, InitProducerIdRequest, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, Request, Response,
};
use tidelog_wire::ids::{ProducerEpoch, ProducerId};

use super::arguments::{Kafka, Load, Servers};
use super::fault::{Fault, retried};
use crate::error::{CliError, Result};
use crate::output::printable;

pub(super) const CLIENT_ID: &str = "tidelog-bench";
/// The time that a request gives the broker.
pub(super) const TIMEOUT_MS: i32 = 30_000;
/// The time in `ListOffsets` that asks for the end offset.
const LATEST: i64 = -1;

/// The content of the response to a request. Returns from the function after a fault.
macro_rules! ask {
    ($connection:ident, $api:ident, $request:ident) => {{
        let Response::$api(response) = $connection.ask(&Request::$api($request)).await? else {
            unreachable!("the decoder gets the API of the request");
        };
        response
    }};
}

/// A cluster, and how it gets its topics.
pub(super) struct Cluster {
    pub(super) name: String,
    servers: Vec<String>,
    pub(super) security: Security,
    replicas: i16,
    settings: Vec<(String, String)>,
}

impl Cluster {
    /// Fails unless each broker answers at its advertised address.
    pub(super) async fn reach(servers: &Servers, security: Security, asked: &Kafka) -> Result<Self, Fault> {
        let brokers = metadata(&mut any_of(&servers.addresses, &security).await?, None).await?.brokers;
        for broker in &brokers {
            Connection::open(&address_of(broker), CLIENT_ID, &security).await?.version(ApiKey::Produce)?;
        }
        Ok(Self {
            name: servers.name.clone(),
            servers: servers.addresses.clone(),
            security,
            // The defaults of brokers differ, and would spoil a comparison.
            replicas: asked.replicas.unwrap_or(if brokers.len() < 3 { 1 } else { 3 }),
            settings: asked.settings(&servers.name),
        })
    }

    /// Ids for `count` new idempotent producers.
    pub(super) async fn producer_ids(&self, count: usize) -> Result<Vec<ProducerEpoch>, Fault> {
        let mut connection = any_of(&self.servers, &self.security).await?;
        let mut ids = Vec::new();
        for _ in 0..count {
            let request = InitProducerIdRequest { transaction_timeout_ms: TIMEOUT_MS, ..Default::default() };
            let given = ask!(connection, InitProducerId, request);
            connection.check(ApiKey::InitProducerId, given.error_code, None)?;
            let id = given.producer_id;
            let epoch = given.producer_epoch;
            if id < 0 || epoch < 0 {
                return Err(connection.malformed(format!("the producer id {id} with epoch {epoch}")).into());
            }
            ids.push(ProducerEpoch { id: ProducerId(id), epoch });
        }
        Ok(ids)
    }

    /// A connection to the broker that creates and deletes topics.
    async fn controller(&self) -> Result<Connection, Fault> {
        let mut connection = any_of(&self.servers, &self.security).await?;
        let found = metadata(&mut connection, None).await?;
        match found.brokers.iter().find(|broker| broker.node_id == found.controller_id) {
            Some(broker) => Ok(Connection::open(&address_of(broker), CLIENT_ID, &self.security).await?),
            None => Ok(connection),
        }
    }
}

/// A connection to the first of `servers` that answers.
async fn any_of(servers: &[String], security: &Security) -> Result<Connection, Fault> {
    let mut opened = Connection::open(servers.first().map_or("", String::as_str), CLIENT_ID, security).await;
    for server in servers.iter().skip(1) {
        if opened.is_err() {
            opened = Connection::open(server, CLIENT_ID, security).await;
        }
    }
    Ok(opened?)
}

/// The brokers, of which there is at least one, and the partitions of `topic`.
pub(super) async fn metadata(
    connection: &mut Connection,
    topic: Option<&str>,
) -> Result<MetadataResponse, Fault> {
    let topic = topic.map(|name| MetadataRequestTopic { name: Some(name.to_owned()), ..Default::default() });
    let topics = Some(Vec::from_iter(topic));
    let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
    let found = ask!(connection, Metadata, request);
    connection.check(ApiKey::Metadata, found.error_code, None)?;
    if found.brokers.is_empty() {
        connection.check(ApiKey::Metadata, ErrorCode::LEADER_NOT_AVAILABLE, Some("it lists no brokers"))?;
    }

    for topic in &found.topics {
        connection.check(ApiKey::Metadata, topic.error_code, None)?;
    }
    Ok(found)
}

fn address_of(MetadataResponseBroker { host, port, .. }: &MetadataResponseBroker) -> String {
    let is_ipv6 = host.contains(':') && !host.starts_with('[');
    printable(&if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// The leader of a partition whose replicas are all in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) partition: i32,
    pub(super) address: String,
    /// -1 if the broker does not tell.
    epoch: i32,
    pub(super) replicas: usize,
}

impl fmt::Display for Leader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} (epoch {}, {} replicas)", self.address, self.epoch, self.replicas)
    }
}

/// Each broker among `leaders`, with the partitions that it leads.
pub(super) fn by_broker(leaders: &[Leader]) -> Vec<(String, Vec<i32>)> {
    let mut brokers: Vec<(String, Vec<i32>)> = Vec::new();
    for leader in leaders {
        match brokers.iter_mut().find(|(address, _)| *address == leader.address) {
            Some((_, partitions)) => partitions.push(leader.partition),
            None => brokers.push((leader.address.clone(), vec![leader.partition])),
        }
    }
    brokers
}

/// Whether the benchmark has a topic to delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Absent,
    /// The outcome of a request to create it is unknown.
    Requested,
    Created,
}

/// The topic of one round.
pub(super) struct Topic<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) load: Load,
    pub(super) name: String,
    state: Cell<State>,
}

impl<'a> Topic<'a> {
    /// Only chooses the name.
    pub(super) fn new(cluster: &'a Cluster, load: Load) -> Self {
        let name = format!("{CLIENT_ID}-{}-{:016x}", load.name, fastrand::u64(..));
        Self { cluster, load, name, state: Cell::new(State::Absent) }
    }

    /// May be repeated after a fault. Call [`Self::delete`] whatever the result is.
    pub(super) async fn create(&self) -> Result<(), Fault> {
        let config = |(name, value): (String, String)| CreatableTopicConfig { name, value: Some(value) };
        let topic = CreatableTopic {
            name: self.name.clone(),
            num_partitions: self.load.partitions,
            replication_factor: self.cluster.replicas,
            assignments: Vec::new(),
            configs: self.cluster.settings.iter().cloned().map(config).collect(),
        };

        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only: false };
        let mut connection = self.cluster.controller().await?;
        connection.version(ApiKey::CreateTopics)?;
        connection.version(ApiKey::DeleteTopics)?;

        let before = self.state.replace(State::Requested);
        let response = ask!(connection, CreateTopics, request);
        let result = response.topics.first().ok_or_else(|| connection.malformed("no topic".to_owned()))?;
        self.state.set(match (result.error_code, before) {
            (ErrorCode::NONE, _) | (ErrorCode::TOPIC_ALREADY_EXISTS, State::Requested) => State::Created,
            (ErrorCode::REQUEST_TIMED_OUT | ErrorCode::UNKNOWN_SERVER_ERROR, _) => State::Requested,
            _ => before,
        });
        if self.state.get() == State::Created {
            return Ok(());
        }
        Ok(connection.check(ApiKey::CreateTopics, result.error_code, result.error_message.as_deref())?)
    }

    /// The leaders, in the order of their partitions.
    ///
    /// A bootstrap server may be behind, or have no replica of a partition. So the broker that it names has
    /// the last word.
    pub(super) async fn leaders(&self) -> Result<Vec<Leader>, Fault> {
        let Cluster { servers, security, .. } = self.cluster;
        let first = metadata(&mut any_of(servers, security).await?, Some(&self.name)).await?;
        let mut leaders = Vec::new();
        for partition in 0..self.load.partitions {
            leaders.push(leader(&first, partition)?);
        }

        for (address, partitions) in by_broker(&leaders) {
            let own = metadata(&mut Connection::open(&address, CLIENT_ID, security).await?, Some(&self.name))
                .await?;
            for named in leaders.iter_mut().filter(|named| partitions.contains(&named.partition)) {
                *named = leader(&own, named.partition)?;
            }
        }
        Ok(leaders)
    }

    /// Each partition of `leaders` with its end offset.
    pub(super) async fn end_offsets(&self, leaders: &[Leader]) -> Result<Vec<(i32, i64)>, Fault> {
        let latest = |&partition_index: &i32| ListOffsetsPartition {
            partition_index,
            current_leader_epoch: -1,
            timestamp: LATEST,
        };
        let mut ends = Vec::new();

        for (address, partitions) in by_broker(leaders) {
            let asked = partitions.iter().map(latest).collect();
            let topics = vec![ListOffsetsTopic { name: self.name.clone(), partitions: asked }];
            let request = ListOffsetsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() };
            let mut connection = Connection::open(&address, CLIENT_ID, &self.cluster.security).await?;
            let response = ask!(connection, ListOffsets, request);
            let results =
                response.topics.first().map(|topic| topic.partitions.as_slice()).unwrap_or_default();

            for partition in partitions {
                let Some(result) = results.iter().find(|result| result.partition_index == partition) else {
                    return Err(connection.malformed(format!("no offset for partition {partition}")).into());
                };
                connection.check(ApiKey::ListOffsets, result.error_code, None)?;
                ends.push((partition, result.offset));
            }
        }
        Ok(ends)
    }

    /// Deletes the topic if the benchmark may have created it.
    pub(super) async fn delete(&self) -> Result<()> {
        if self.state.get() != State::Absent {
            retried(|| self.ask_to_delete()).await.map_err(|fault| self.remains(fault.to_string()))?;
            self.state.set(State::Absent);
        }
        Ok(())
    }

    async fn ask_to_delete(&self) -> Result<(), Fault> {
        // Each version has only one of the two lists.
        let request = DeleteTopicsRequest {
            topics: vec![DeleteTopicState { name: Some(self.name.clone()), ..Default::default() }],
            topic_names: vec![self.name.clone()],
            timeout_ms: TIMEOUT_MS,
        };
        let mut connection = self.cluster.controller().await?;
        let response = ask!(connection, DeleteTopics, request);
        let result = response.responses.first().ok_or_else(|| connection.malformed("no topic".to_owned()))?;

        // An earlier attempt has deleted it. But a topic that is only requested may still appear.
        if result.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION && self.state.get() == State::Created {
            return Ok(());
        }
        Ok(connection.check(ApiKey::DeleteTopics, result.error_code, result.error_message.as_deref())?)
    }

    pub(super) fn remains(&self, cause: String) -> CliError {
        CliError::TopicRemains { cluster: self.cluster.name.clone(), topic: self.name.clone(), cause }
    }
}

/// Fails if a replica is not in sync, because `acks=all` would not wait for it.
fn leader(metadata: &MetadataResponse, partition: i32) -> Result<Leader, Fault> {
    let all = metadata.topics.first().map(|topic| topic.partitions.as_slice()).unwrap_or_default();
    let found = all.iter().find(|one| one.partition_index == partition);
    let broker = found.and_then(|one| metadata.brokers.iter().find(|broker| broker.node_id == one.leader_id));
    let (Some(found), Some(broker)) = (found, broker) else { return Err(Fault::NoLeader { partition }) };
    let replicas = found.replica_nodes.len();
    if found.isr_nodes.len() < replicas {
        return Err(Fault::NotInSync { partition, found: found.isr_nodes.len(), expected: replicas });
    }
    Ok(Leader { partition, address: address_of(broker), epoch: found.leader_epoch, replicas })
}
