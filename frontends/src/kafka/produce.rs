//! Produce: one batch for each partition.
//!
//! If the sequence number of a batch does not fit, the answer depends on the batches before it
//! ([`super::retries`]):
//!
//! | the batch | the log knows its producer | the log does not |
//! |---|---|---|
//! | is the oldest one of its producer | `OUT_OF_ORDER_SEQUENCE_NUMBER` | the producer resumes, if the log may have forgotten it |
//! | comes after a refused one | retry | retry |
//! | neither is known | `OUT_OF_ORDER_SEQUENCE_NUMBER` | retry |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::access::Operation;
use tidelog_wire::batch::{Codec, HEADER_BYTES, MAGIC};
use tidelog_wire::ids::LogId;
use tidelog_wire::kafka::{
    BatchIndexAndErrorMessage, ErrorCode, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceData, TopicProduceResponse,
};

use super::connection::Client;
use super::errors;
use super::metadata::{endpoints, leader_hint};
use super::requests::topic_ref;
use super::retries::{Attempt, Order};
use tidelog_broker::{Acknowledged, Broker, BrokerError, ChannelRef, Checked, Later};

/// `acks` of a client that wants no answer.
pub(super) const ACKS_NONE: i16 = 0;
/// First version that may contain batches compressed with zstd.
const ZSTD_FROM: i16 = 7;
/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;
/// Byte of a batch with its magic, and the second byte of its attributes.
const MAGIC_AT: usize = 16;
const ATTRIBUTES_AT: usize = 22;
const CODEC_MASK: u8 = 0b0111;

/// What happens to a batch. Only one that may be appended is worth its verification.
enum Route {
    Verify(LogId),
    /// The broker refuses it, and tells the reason.
    Skip(LogId),
    Refuse(Option<LogId>, BrokerError),
}

/// A batch on its way.
struct Batch {
    log: Option<LogId>,
    index: i32,
    records: Bytes,
    attempt: Option<Attempt>,
    /// `None` if the time of the request has passed. The batch may still be committed.
    acknowledged: Later<Option<Result<Acknowledged, BrokerError>>>,
    /// Whether an earlier batch of its producer was refused.
    is_behind: bool,
}

type Deadline = Option<tokio::time::Instant>;

fn until(
    deadline: Deadline,
    acknowledged: Later<Result<Acknowledged, BrokerError>>,
) -> Later<Option<Result<Acknowledged, BrokerError>>> {
    Box::pin(async move {
        match deadline {
            None => Some(acknowledged.await),
            Some(deadline) => tokio::time::timeout_at(deadline, acknowledged).await.ok(),
        }
    })
}

/// Verifies and proposes all batches. The returned future waits until they are persisted.
pub(super) async fn begin(
    client: &Arc<Client>,
    version: i16,
    request: ProduceRequest,
) -> Later<ProduceResponse> {
    let (client, broker) = (Arc::clone(client), Arc::clone(&client.broker));
    let ProduceRequest { acks, timeout_ms, topic_data, .. } = request;
    if !(-1..=1).contains(&acks) {
        return Box::pin(async move { refused(topic_data, ErrorCode::INVALID_REQUIRED_ACKS) });
    }
    // `acks=1` asks for the leader alone, which has no timeout in Kafka.
    let within = u64::try_from(timeout_ms).ok().filter(|_| acks == -1).map(Duration::from_millis);
    let within = within.filter(|within| *within < broker.limits().request);
    let deadline = within.map(|within| tokio::time::Instant::now() + within);
    let (mut seen, mut routes, mut to_verify) = (BTreeSet::new(), Vec::new(), Vec::new());
    for topic in &topic_data {
        let channel = topic_ref(&topic.name, topic.topic_id, version >= TOPIC_IDS_FROM);
        for data in &topic.partition_data {
            let route = route(&broker, version, channel, data, &mut seen);
            if matches!(route, Route::Verify(_)) {
                to_verify.push(data.records.clone().unwrap_or_default());
            }
            routes.push(route);
        }
    }
    let mut checked = broker.check_batches(to_verify).await.into_iter();
    let mut routes = routes.into_iter();
    let topics =
        topic_data.into_iter().map(|topic| propose(&broker, topic, &mut routes, &mut checked, deadline));
    let mut topics: Vec<_> = topics.collect();
    Box::pin(async move {
        // All partitions resume at the same time.
        for batch in topics.iter_mut().flat_map(|(_, batches)| batches) {
            settle(&client, batch, deadline).await;
        }
        let mut responses = Vec::with_capacity(topics.len());
        for (mut response, batches) in topics {
            for batch in batches {
                let partition = answer(&client, version, batch).await;
                response.partition_responses.push(partition);
            }
            responses.push(response);
        }
        let hints = responses.iter().flat_map(|topic| &topic.partition_responses);
        let node_endpoints = endpoints(&client, hints.map(|partition| &partition.current_leader));
        ProduceResponse { responses, node_endpoints, ..ProduceResponse::default() }
    })
}

/// Makes all checks that do not need the records of a batch. `seen` has the earlier logs of the request.
fn route(
    broker: &Broker,
    version: i16,
    channel: ChannelRef<'_>,
    data: &PartitionProduceData,
    seen: &mut BTreeSet<LogId>,
) -> Route {
    let is_zstd = data.records.as_deref().and_then(codec) == Some(Codec::Zstd.number());
    match broker.find_log(channel, data.index, Operation::Write) {
        Ok(log) if !seen.insert(log) => {
            let reason = "a partition appears twice in the request".to_owned();
            Route::Refuse(Some(log), BrokerError::InvalidRequest { reason })
        }
        Ok(log) if version < ZSTD_FROM && is_zstd => {
            let reason = "zstd needs version 7 of produce requests".to_owned();
            Route::Refuse(Some(log), BrokerError::InvalidBatch { reason })
        }
        Ok(log) if broker.takes_batches(log) => Route::Verify(log),
        Ok(log) => Route::Skip(log),
        Err(error) => Route::Refuse(None, error),
    }
}

fn propose(
    broker: &Arc<Broker>,
    topic: TopicProduceData,
    routes: &mut impl Iterator<Item = Route>,
    checked: &mut impl Iterator<Item = Checked>,
    deadline: Deadline,
) -> (TopicProduceResponse, Vec<Batch>) {
    let TopicProduceData { name, topic_id, partition_data } = topic;
    // `zip` takes a route only after it has got a partition.
    let batches = partition_data.into_iter().zip(routes).map(|(data, route)| {
        let records = data.records.unwrap_or_default();
        let (log, acknowledged) = match route {
            Route::Verify(log) => {
                (Some(log), broker.produce(log, checked.next().unwrap_or_else(Checked::skipped)))
            }
            Route::Skip(log) => (Some(log), broker.produce(log, Checked::skipped())),
            Route::Refuse(log, error) => (log, not_proposed(error)),
        };
        let attempt = Attempt::of((&name, topic_id), data.index, &records);
        let acknowledged = until(deadline, acknowledged);
        Batch { log, index: data.index, records, attempt, acknowledged, is_behind: false }
    });
    let batches = batches.collect::<Vec<_>>();
    let partition_responses = Vec::with_capacity(batches.len());
    (TopicProduceResponse { name, topic_id, partition_responses }, batches)
}

fn not_proposed(error: BrokerError) -> Later<Result<Acknowledged, BrokerError>> {
    Box::pin(std::future::ready(Err(error)))
}

/// Waits for the result of an idempotent producer's batch. Proposes it again if the producer may resume
/// with it.
async fn settle(client: &Client, batch: &mut Batch, deadline: Deadline) {
    let Some(attempt) = batch.attempt else { return };
    let result = batch.acknowledged.as_mut().await;
    let is_refused = !matches!(result, Some(Ok(_)));
    let order = is_refused.then(|| client.retries.refused(attempt, client.broker.may_write()));
    batch.is_behind = order == Some(Order::Behind);
    batch.acknowledged = match (result, order, batch.log) {
        (Some(Err(BrokerError::UnknownProducer { .. })), Some(Order::Oldest), Some(log)) => {
            let checked = client.broker.check_batches(vec![batch.records.clone()]).await.pop();
            until(
                deadline,
                client.broker.resume(log, attempt.producer, checked.unwrap_or_else(Checked::skipped)),
            )
        }
        (result, _, _) => Box::pin(std::future::ready(result)),
    };
}

async fn answer(client: &Client, version: i16, batch: Batch) -> PartitionProduceResponse {
    let (broker, Batch { log, index, records, attempt, acknowledged, is_behind }) = (&client.broker, batch);
    let Some(acknowledged) = acknowledged.await else {
        let error_code = ErrorCode::REQUEST_TIMED_OUT;
        return PartitionProduceResponse { index, error_code, ..PartitionProduceResponse::default() };
    };
    if let Some(attempt) = attempt.filter(|_| acknowledged.is_ok()) {
        client.retries.acknowledged(attempt);
    }
    match acknowledged {
        Ok(acknowledged) => PartitionProduceResponse {
            index,
            base_offset: offset(acknowledged.base_offset.get()),
            log_append_time_ms: log
                .filter(|log| broker.stamps_append_time(*log))
                .map_or(-1, |_| acknowledged.append_time.get()),
            log_start_offset: log.and_then(|log| broker.log_start(log)).map_or(-1, |at| offset(at.get())),
            ..PartitionProduceResponse::default()
        },
        Err(error) => PartitionProduceResponse {
            index,
            error_code: code(&error, version, &records, is_behind),
            current_leader: leader_hint(broker, log, &error),
            record_errors: record_errors(&error),
            error_message: Some(error.to_string()),
            ..PartitionProduceResponse::default()
        },
    }
}

/// The records that made the node refuse the batch. Some clients then send the others again.
fn record_errors(error: &BrokerError) -> Vec<BatchIndexAndErrorMessage> {
    let BrokerError::KeyMissing { records } = error else { return Vec::new() };
    let numbers = records.iter().filter_map(|number| i32::try_from(*number).ok());
    let error = |batch_index| BatchIndexAndErrorMessage {
        batch_index,
        batch_index_error_message: Some("the record has no key".to_owned()),
    };
    numbers.map(error).collect()
}

/// The code for a batch that was refused. Clients handle old formats and unknown codecs differently
/// from other invalid batches.
#[expect(clippy::wildcard_enum_match_arm, reason = "other errors do not depend on the batch")]
fn code(error: &BrokerError, version: i16, records: &[u8], is_behind: bool) -> ErrorCode {
    match error {
        // After `OUT_OF_ORDER_SEQUENCE_NUMBER`, librdkafka numbers the batches of all partitions anew. A
        // log then takes the retry of a stored batch for a new one.
        BrokerError::OutOfOrderSequence { .. } if is_behind => ErrorCode::NOT_ENOUGH_REPLICAS,
        BrokerError::UnknownChannel { .. } if version >= TOPIC_IDS_FROM => ErrorCode::UNKNOWN_TOPIC_ID,
        BrokerError::InvalidBatch { .. } if records.len() >= HEADER_BYTES => {
            let zstd_allowed = version >= ZSTD_FROM;
            match (records.get(MAGIC_AT), codec(records)) {
                (Some(magic), _) if *magic < MAGIC => ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
                (_, Some(codec)) if codec > Codec::Zstd.number() => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
                (_, Some(codec)) if codec == Codec::Zstd.number() && !zstd_allowed => {
                    ErrorCode::UNSUPPORTED_COMPRESSION_TYPE
                }
                (_, _) => ErrorCode::INVALID_RECORD,
            }
        }
        error => errors::of_produce(error),
    }
}

fn codec(records: &[u8]) -> Option<u16> {
    records.get(ATTRIBUTES_AT).map(|attributes| u16::from(attributes & CODEC_MASK))
}

/// The first error in a response, if any.
pub(super) fn first_error(response: &ProduceResponse) -> Option<String> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let mut failed = partitions.filter(|partition| partition.error_code != ErrorCode::NONE);
    failed.next().map(|partition| partition.error_message.clone().unwrap_or_default())
}

fn refused(topics: Vec<TopicProduceData>, error_code: ErrorCode) -> ProduceResponse {
    let partition =
        |index| PartitionProduceResponse { index, error_code, ..PartitionProduceResponse::default() };
    let topic = |topic: TopicProduceData| TopicProduceResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partition_responses: topic.partition_data.iter().map(|data| partition(data.index)).collect(),
    };
    ProduceResponse { responses: topics.into_iter().map(topic).collect(), ..ProduceResponse::default() }
}

/// An offset as Kafka encodes it. No log reaches the limit.
pub(super) fn offset(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
