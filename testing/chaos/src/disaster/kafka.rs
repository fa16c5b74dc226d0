//! A small Kafka client: idempotent and transactional producers, commits with metadata, and logins.
//!
//! It asks one node after the other until one accepts the request, so it needs no metadata. Every
//! request can be repeated.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tidelog_kafka_client::{Connection, Security};
use tidelog_messages::kafka::{self as wire, ErrorCode, Request, Response};
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{Partition, ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuildError, BuilderLimits};

use super::model::Content;
use crate::error::{ChaosError, Result};
use crate::wait;

/// How long the test repeats a request to a healthy cluster.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(100);
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// No transaction of the test times out.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// After these errors the batch is not in the log, and the producer needs a new id.
const PRODUCER_REFUSED: [ErrorCode; 4] = [
    ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
    ErrorCode::UNKNOWN_PRODUCER_ID,
    ErrorCode::INVALID_PRODUCER_EPOCH,
    ErrorCode::PRODUCER_FENCED,
];

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// [`ChaosError::Late`] with the last error.
pub(super) async fn retry<T, E: std::fmt::Display>(
    what: &str,
    attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T> {
    wait::until(&format!("the cluster {what}"), TIMEOUT, PAUSE, attempt).await
}

/// An idempotent producer. As a real one, it knows channels by name, and notices no restore.
#[derive(Debug)]
pub(super) struct Producer {
    pub(super) id: (i64, i16),
    sequences: BTreeMap<(String, Partition), i32>,
}

fn build(stamp: ProducerStamp, records: &[Content], marker: &str) -> Result<Batch> {
    let build = || -> Result<Batch, BuildError> {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for Content { timestamp, key, value } in records {
            // The batches of the test are far below the limits.
            let _fits = builder.push(
                TimestampMs(*timestamp),
                key.as_deref(),
                value.as_deref(),
                &[(marker.as_bytes(), None)],
            )?;
        }
        builder.build(Some(stamp))
    };
    build().map_err(|error| ChaosError::broken(format!("cannot build a batch: {error}")))
}

/// A producer with transactions, in the protocol of KIP-890. That needs no lasting connection.
#[derive(Debug)]
pub(super) struct TransactionalProducer<'a> {
    kafka: &'a Kafka,
    id: String,
    /// Its producer id and epoch.
    run: (i64, i16),
}

impl<'a> TransactionalProducer<'a> {
    pub(super) async fn new(kafka: &'a Kafka, id: String) -> Result<Self> {
        Ok(Self { kafka, run: kafka.init(Some(id.clone())).await?, id })
    }

    /// Writes the only batch of this transaction in a partition.
    pub(super) async fn write(&self, channel: &str, partition: Partition, record: Content) -> Result<()> {
        let stamp = ProducerStamp { id: ProducerId(self.run.0), epoch: self.run.1, first_sequence: 0 };
        let batch = build(stamp, &[record], self.kafka.marker)?.in_transaction().into_bytes();
        let acknowledged = self.kafka.produce_as(Some(self.id.clone()), channel, partition, batch).await?;
        acknowledged.map(drop).ok_or_else(|| ChaosError::broken(format!("{} is fenced", self.id)))
    }

    /// Adds an offset of the consumer group that has the name of the transactional id.
    pub(super) async fn stage(
        &self,
        channel: &str,
        partition: Partition,
        offset: u64,
        metadata: String,
    ) -> Result<()> {
        let partitions = vec![wire::TxnOffsetCommitRequestPartition {
            partition_index: index(partition),
            committed_offset: offset.cast_signed(),
            committed_metadata: Some(metadata),
            ..Default::default()
        }];

        let request = wire::TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: self.id.clone(),
            producer_id: self.run.0,
            producer_epoch: self.run.1,
            topics: vec![wire::TxnOffsetCommitRequestTopic { name: channel.to_owned(), partitions }],
            ..Default::default()
        };

        let read = |response: &Response| {
            let Response::TxnOffsetCommit(answer) = response else { return None };
            (answer.topics.first()?.partitions.first()?.error_code == ErrorCode::NONE).then_some(())
        };
        self.kafka
            .ask("accepts an offset in a transaction", 5, &Request::TxnOffsetCommit(request), read)
            .await
    }

    pub(super) async fn end(&mut self, committed: bool) -> Result<()> {
        let transactional_id = self.id.clone();
        let (producer_id, producer_epoch) = self.run;
        let request = wire::EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        let read = |response: &Response| {
            let Response::EndTxn(answer) = response else { return None };
            (answer.error_code == ErrorCode::NONE).then_some((answer.producer_id, answer.producer_epoch))
        };
        self.run = self.kafka.ask("ends a transaction", 5, &Request::EndTxn(request), read).await?;
        Ok(())
    }
}

/// The committed offsets of a consumer group with their metadata, by channel and partition.
pub(super) type Commits = BTreeMap<(String, Partition), (u64, String)>;

/// The addresses of all nodes.
#[derive(Clone, Debug)]
pub(super) struct Kafka {
    /// Each record gets it as a header.
    pub(super) marker: &'static str,
    pub(super) open: Vec<SocketAddr>,
    pub(super) login: Vec<SocketAddr>,
}

impl Kafka {
    pub(super) async fn new_producer(&self) -> Result<Producer> {
        Ok(Producer { id: self.init(None).await?, sequences: BTreeMap::new() })
    }

    async fn init(&self, transactional_id: Option<String>) -> Result<(i64, i16)> {
        let transaction_timeout_ms = TRANSACTION_TIMEOUT_MS;
        let request =
            wire::InitProducerIdRequest { transactional_id, transaction_timeout_ms, ..Default::default() };
        let read = |response: &Response| {
            let Response::InitProducerId(answer) = response else { return None };
            (answer.error_code == ErrorCode::NONE).then_some((answer.producer_id, answer.producer_epoch))
        };
        self.ask("gives a producer id", 4, &Request::InitProducerId(request), read).await
    }

    /// Sends the next batch of `producer`. Returns its acknowledged offset, or `None` if the producer needs a new id.
    pub(super) async fn produce(
        &self,
        producer: &mut Producer,
        channel: &str,
        partition: Partition,
        records: &[Content],
    ) -> Result<Option<i64>> {
        let (id, epoch) = producer.id;
        let next = producer.sequences.entry((channel.to_owned(), partition)).or_default();
        let stamp = ProducerStamp { id: ProducerId(id), epoch, first_sequence: *next };
        *next += i32::try_from(records.len()).unwrap_or_default();
        let batch = build(stamp, records, self.marker)?.into_bytes();
        self.produce_as(None, channel, partition, batch).await
    }

    async fn produce_as(
        &self,
        transactional_id: Option<String>,
        channel: &str,
        partition: Partition,
        batch: Bytes,
    ) -> Result<Option<i64>> {
        let version = if transactional_id.is_some() { 12 } else { 8 };
        let partition_data =
            vec![wire::PartitionProduceData { index: index(partition), records: Some(batch) }];
        let topic_data =
            vec![wire::TopicProduceData { name: channel.to_owned(), partition_data, ..Default::default() }];
        let request = wire::ProduceRequest { transactional_id, acks: -1, timeout_ms: 10_000, topic_data };
        let read = |response: &Response| {
            let Response::Produce(answer) = response else { return None };
            let answer = answer.responses.first()?.partition_responses.first()?;
            match answer.error_code {
                ErrorCode::NONE => Some(Some(answer.base_offset)),
                code => PRODUCER_REFUSED.contains(&code).then_some(None),
            }
        };
        self.ask("acknowledges a batch", version, &Request::Produce(request), read).await
    }

    pub(super) async fn commit(
        &self,
        group: &str,
        channel: &str,
        partition: Partition,
        offset: u64,
        metadata: String,
    ) -> Result<()> {
        let partitions = vec![wire::OffsetCommitRequestPartition {
            partition_index: index(partition),
            committed_offset: offset.cast_signed(),
            committed_metadata: Some(metadata),
            ..Default::default()
        }];

        let topics = vec![wire::OffsetCommitRequestTopic { name: channel.to_owned(), partitions }];
        let request = wire::OffsetCommitRequest { group_id: group.to_owned(), topics, ..Default::default() };
        let read = |response: &Response| {
            let Response::OffsetCommit(answer) = response else { return None };
            (answer.topics.first()?.partitions.first()?.error_code == ErrorCode::NONE).then_some(())
        };
        self.ask("accepts a commit", 7, &Request::OffsetCommit(request), read).await
    }

    pub(super) async fn commits(&self, group: &str) -> Result<Commits> {
        let request = wire::OffsetFetchRequest { group_id: group.to_owned(), ..Default::default() };
        let read = |response: &Response| {
            let Response::OffsetFetch(answer) = response else { return None };
            let mut commits = Commits::new();
            for topic in &answer.topics {
                for found in &topic.partitions {
                    let partition = Partition(found.partition_index.cast_unsigned());
                    if let Ok(offset) = u64::try_from(found.committed_offset) {
                        let metadata = found.metadata.clone().unwrap_or_default();
                        commits.insert((topic.name.clone(), partition), (offset, metadata));
                    }
                }
            }
            (answer.error_code == ErrorCode::NONE).then_some(commits)
        };
        self.ask("returns committed offsets", 7, &Request::OffsetFetch(request), read).await
    }

    /// Whether the first node accepts the password.
    pub(super) async fn accepts(&self, user: &str, password: &str) -> Result<bool> {
        let handshake = Request::SaslHandshake(wire::SaslHandshakeRequest { mechanism: "PLAIN".to_owned() });
        let auth_bytes = wire::Secret(format!("\0{user}\0{password}").into());
        let login = Request::SaslAuthenticate(wire::SaslAuthenticateRequest { auth_bytes });
        retry("answers a login", async || {
            let mut connection = connect(&self.login).await?;
            call(&mut connection, 1, &handshake).await?;
            let answer = call(&mut connection, 1, &login).await?;
            io::Result::Ok(
                matches!(answer, Response::SaslAuthenticate(it) if it.error_code == ErrorCode::NONE),
            )
        })
        .await
    }

    /// Asks the nodes until `read` finds a result in an answer.
    async fn ask<T>(
        &self,
        what: &str,
        version: i16,
        request: &Request,
        read: impl Fn(&Response) -> Option<T>,
    ) -> Result<T> {
        retry(what, async || {
            let mut answers = Vec::new();
            for node in &self.open {
                // A log accepts a producer that it does not know only if the batch is repeated on one connection.
                let twice = async {
                    let mut connection = connect(&[*node]).await?;
                    let first = call(&mut connection, version, request).await?;
                    if read(&first).is_some() {
                        Ok(first)
                    } else {
                        call(&mut connection, version, request).await
                    }
                };
                let answer: io::Result<Response> = twice.await;
                match answer.as_ref().ok().and_then(&read) {
                    Some(result) => return Ok(result),
                    None => answers.push(answer),
                }
            }
            Err(format!("{answers:?}"))
        })
        .await
    }
}

const fn index(partition: Partition) -> i32 {
    partition.get().cast_signed()
}

/// Connects to the first of these nodes that answers.
async fn connect(nodes: &[SocketAddr]) -> io::Result<Connection> {
    let mut faults = Vec::new();
    for node in nodes {
        let address = node.to_string();
        match tokio::time::timeout(ANSWER_MAX, Connection::open(&address, "disaster", &Security::default()))
            .await?
        {
            Ok(connection) => return Ok(connection),
            Err(fault) => faults.push(fault.to_string()),
        }
    }
    Err(io::Error::other(faults.join("; ")))
}

async fn call(connection: &mut Connection, version: i16, request: &Request) -> io::Result<Response> {
    tokio::time::timeout(ANSWER_MAX, connection.ask_in(version, request)).await?.map_err(io::Error::other)
}
