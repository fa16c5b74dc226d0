//! `Produce`: one batch for each partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_broker::{BoxedFuture, Broker, BrokerError, PartitionBatch, ProduceOutcome, TransactionContext};
use tidelog_messages::kafka::{
    BatchIndexAndErrorMessage, ErrorCode, MIRROR_CLIENT_ID, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, RequestHeader, TopicProduceData, TopicProduceResponse,
};
use tidelog_messages::protocol::Condition;
use tidelog_wire::batch::{BatchHeader, Codec, HEADER_BYTES, MAGIC};

use super::transactions::protocol;
use crate::brokers::{endpoints, leader_hint};
use crate::connection::Client;
use crate::errors::{self, KnownCodes};
use crate::partitions::{offset, topic_ref};

/// `acks` of a client that wants no answer.
pub(super) const ACKS_NONE: i16 = 0;
/// First version that may contain batches compressed with zstd.
const ZSTD_FROM: i16 = 7;
/// First version with [`ErrorCode::TRANSACTION_ABORTABLE`].
const ABORTABLE_FROM: i16 = 11;
/// First version whose batches add their partitions to the transaction.
const NEW_TRANSACTIONS_FROM: i16 = 12;
/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;
/// Byte of a batch with its magic, and the second byte of its attributes.
const MAGIC_AT: usize = 16;
const ATTRIBUTES_AT: usize = 22;
const CODEC_MASK: u8 = 0b0111;

/// What the error codes of a request depend on.
#[derive(Clone, Copy)]
struct RequestContext {
    version: i16,
    has_transactional_id: bool,
}

/// Verifies and proposes all batches. The returned future waits until they are persisted. It `forwards` those that another
/// node must take, for a request with `acks=0` that a quota may have held beyond a change of the leader.
pub(super) async fn begin(
    client: &Arc<Client>,
    header: &RequestHeader,
    request: ProduceRequest,
    forwards: bool,
) -> BoxedFuture<ProduceResponse> {
    let version = header.version;
    // Any client may take this id. That gives it nothing, because it could also leave out its conditions.
    let is_copy = header.client_id.as_deref() == Some(MIRROR_CLIENT_ID);
    let condition = (!is_copy).then_some(Condition::InHeaders);
    let ProduceRequest { transactional_id, acks, timeout_ms, topic_data } = request;
    if acks == ACKS_NONE {
        client.pipeline.client_cannot_retry();
    }

    // The pipeline must know of these batches too, so that no later one overtakes them.
    let bad_acks = (!(-1..=1).contains(&acks)).then_some("`acks` must be -1, 0 or 1");
    // `acks=1` asks for the leader alone, which has no timeout in Kafka.
    let within = u64::try_from(timeout_ms).ok().filter(|_| acks == -1).map(Duration::from_millis);
    let batches = topic_data.iter().flat_map(|topic| {
        let channel = topic_ref(&topic.name, topic.topic_id, version >= TOPIC_IDS_FROM);
        topic.partition_data.iter().map(move |data| {
            let records = data.records.clone().unwrap_or_default();
            let is_too_new = version < ZSTD_FROM && codec(&records) == Some(Codec::Zstd.number());
            let reason = bad_acks.or(is_too_new.then_some("zstd needs version 7 of produce requests"));
            let refusal = reason.map(|reason| BrokerError::InvalidBatch { reason: reason.to_owned() });
            PartitionBatch { channel, partition: data.index, records, condition, refusal }
        })
    });

    let batches: Vec<_> = batches.collect();
    if forwards {
        client.pipeline.await_splits(&batches).await;
    }

    let transaction = transactional_id
        .as_deref()
        .map(|id| TransactionContext { id, protocol: protocol(version, NEW_TRANSACTIONS_FROM) });
    let produced = client.pipeline.produce(transaction, batches, within.unwrap_or(Duration::MAX)).await;
    let client = Arc::clone(client);
    let asked = RequestContext { version, has_transactional_id: transaction.is_some() };
    Box::pin(async move {
        let mut produced = produced.await;
        if forwards {
            forward(&client, &topic_data, &mut produced).await;
        }

        let mut produced = produced.into_iter();
        if bad_acks.is_some() {
            return refused(topic_data, ErrorCode::INVALID_REQUIRED_ACKS);
        }

        let responses = topic_data.into_iter().map(|TopicProduceData { name, topic_id, partition_data }| {
            // `zip` takes a result only after it has got a partition.
            let partitions = partition_data.into_iter().zip(&mut produced);
            let mut stamps = None;
            let partitions = partitions
                .map(|(data, produced)| answer(client.broker(), asked, &mut stamps, data, produced));
            TopicProduceResponse { name, topic_id, partition_responses: partitions.collect() }
        });

        let responses: Vec<_> = responses.collect();
        let hints = responses.iter().flat_map(|topic| &topic.partition_responses);
        let node_endpoints = endpoints(&client, hints.map(|partition| &partition.current_leader));
        ProduceResponse { responses, node_endpoints, ..ProduceResponse::default() }
    })
}

async fn forward(client: &Client, topics: &[TopicProduceData], produced: &mut [ProduceOutcome]) {
    let mut results = produced.iter_mut();
    for topic in topics {
        for (data, result) in topic.partition_data.iter().zip(&mut results) {
            if client.pipeline.forward(result, data.records.clone().unwrap_or_default()).await {
                client.is_misdirected.store(true, Ordering::Relaxed);
            }
        }
    }
}

/// `stamps` remembers for one topic whether its records get the time of their append.
fn answer(
    broker: &Broker,
    asked: RequestContext,
    stamps: &mut Option<bool>,
    data: PartitionProduceData,
    produced: ProduceOutcome,
) -> PartitionProduceResponse {
    let index = data.index;
    let records = data.records.unwrap_or_default();
    let ProduceOutcome { log, result, is_behind } = produced;
    let Some(acknowledged) = result else {
        let error_code = ErrorCode::REQUEST_TIMED_OUT;
        return PartitionProduceResponse { index, error_code, ..PartitionProduceResponse::default() };
    };

    match acknowledged {
        Ok(acknowledged) => PartitionProduceResponse {
            index,
            base_offset: offset(acknowledged.base_offset.get()),
            log_append_time_ms: log
                .filter(|log| *stamps.get_or_insert_with(|| broker.channels().stamps_append_time(*log)))
                .map_or(-1, |_| acknowledged.append_time.get()),
            log_start_offset: log
                .and_then(|log| broker.channels().log_start(log))
                .map_or(-1, |at| offset(at.get())),
            ..PartitionProduceResponse::default()
        },
        Err(error) => PartitionProduceResponse {
            index,
            error_code: code(&error, asked, &records, is_behind),
            current_leader: leader_hint(broker, log, &error),
            record_errors: record_errors(&error),
            error_message: Some(broker.with_channel_names(&error.to_string())),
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
fn code(error: &BrokerError, asked: RequestContext, records: &[u8], is_behind: bool) -> ErrorCode {
    let RequestContext { version, has_transactional_id } = asked;
    let is_transactional = |header: BatchHeader| header.is_transactional() && !header.is_control();
    match error {
        BrokerError::Transaction(refusal) => {
            let knows = KnownCodes { fenced: false, abortable: version >= ABORTABLE_FROM };
            errors::of_transaction(*refusal, knows, ErrorCode::NOT_ENOUGH_REPLICAS)
        }
        BrokerError::InvalidBatch { .. }
            if !has_transactional_id && BatchHeader::parse(records).is_ok_and(is_transactional) =>
        {
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
        }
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

/// The first error in a response, if any. A conflict does not count: it is a normal result of a condition.
pub(super) fn first_error(response: &ProduceResponse) -> Option<String> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let is_error = |code| code != ErrorCode::NONE && code != ErrorCode::OFFSET_OUT_OF_RANGE;
    let mut failed = partitions.filter(|partition| is_error(partition.error_code));
    let PartitionProduceResponse { error_code, error_message, .. } = failed.next()?;
    Some(error_message.clone().unwrap_or_else(|| format!("{error_code:?}")))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: with `acks=0`, a conflict closed the connection. So records for other channels behind it were lost.
    #[test]
    fn a_conflict_is_no_reason_to_close_a_connection() {
        let response = |error_code| {
            let partition_data = vec![PartitionProduceData::default()];
            refused(vec![TopicProduceData { partition_data, ..TopicProduceData::default() }], error_code)
        };

        assert_eq!(first_error(&response(ErrorCode::OFFSET_OUT_OF_RANGE)), None);
        assert!(first_error(&response(ErrorCode::NOT_LEADER_OR_FOLLOWER)).is_some());
    }
}
