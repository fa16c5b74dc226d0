//! The part of the simulated front-end that passes the requests of transactions to the broker.

use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::{
    BoxedFuture, Broker, BrokerError, ChannelRef, PartitionBatch, ProducePipeline, TransactionContext,
    TransactionSession,
};
use tidelog_messages::kafka::{
    ErrorCode, OffsetFetchRequestGroup, OffsetFetchRequestTopic, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::protocol::{Position, Response, TransactionRequest, Write, Writer, channel_name};

/// The consumer group of the read-process-write client. It has no members.
const GROUP: &str = "pipeline";

pub(super) async fn produce(
    pipeline: &Arc<ProducePipeline>,
    writer: &Writer,
    writes: &[Write],
) -> BoxedFuture<Response> {
    let batch = |write: &Write| PartitionBatch {
        channel: ChannelRef::Uuid(write.channel),
        partition: write.log.partition.get().cast_signed(),
        records: write.batch.bytes().clone(),
        condition: None,
        refusal: None,
    };

    if writer.reuses_sequences {
        pipeline.client_reuses_sequences();
    }

    let transaction = TransactionContext { id: &writer.id, protocol: writer.protocol };
    let batches = writes.iter().map(batch).collect();
    let produced = pipeline.produce(Some(transaction), batches, Duration::MAX).await;
    Box::pin(async move { Response::Produced(produced.await) })
}

pub(super) async fn execute(
    broker: &Broker,
    session: &TransactionSession,
    request: &TransactionRequest,
) -> Result<Response, BrokerError> {
    let transactions = broker.transactions();
    match request {
        TransactionRequest::Init { id, timeout_ms, named } => {
            transactions.init(id, *timeout_ms, *named).await.map(Response::Run)
        }
        TransactionRequest::AddLogs(Writer { id, producer, .. }, logs) => {
            transactions.add_logs(session, id, *producer, logs).await.map(|()| Response::Done)
        }
        TransactionRequest::AddGroup(Writer { id, producer, .. }) => broker
            .consumer_groups()
            .add_to_transaction(session, id, *producer, GROUP)
            .await
            .map(|()| Response::Done),
        TransactionRequest::End(Writer { id, producer, protocol, .. }, end) => {
            transactions.end(session, id, *producer, *end, *protocol).await.map(Response::Run)
        }
        TransactionRequest::Stage(writer, position) => Ok(stage(broker, session, writer, position).await),
        TransactionRequest::ReadOffset { is_stable } => Ok(read_offset(broker, *is_stable).await),
        TransactionRequest::Produce(..) | TransactionRequest::Read { .. } => {
            unreachable!("they take the way of other appends and reads")
        }
    }
}

async fn stage(
    broker: &Broker,
    session: &TransactionSession,
    writer: &Writer,
    position: &Position,
) -> Response {
    let partition = TxnOffsetCommitRequestPartition {
        committed_offset: position.offset,
        committed_metadata: Some(position.metadata.clone()),
        ..TxnOffsetCommitRequestPartition::default()
    };
    let request = TxnOffsetCommitRequest {
        transactional_id: writer.id.clone(),
        group_id: GROUP.to_owned(),
        producer_id: writer.producer.id.get(),
        producer_epoch: writer.producer.epoch,
        topics: vec![TxnOffsetCommitRequestTopic { name: channel_name(0), partitions: vec![partition] }],
        ..TxnOffsetCommitRequest::default()
    };

    let topics = broker.consumer_groups().stage_offsets(session, request, writer.protocol).await.topics;
    let mut errors = topics.iter().flat_map(|topic| &topic.partitions).map(|partition| partition.error_code);
    errors.find(|error| *error != ErrorCode::NONE).map_or(Response::Done, Response::Refused)
}

async fn read_offset(broker: &Broker, is_stable: bool) -> Response {
    let topics = Some(vec![OffsetFetchRequestTopic { name: channel_name(0), partition_indexes: vec![0] }]);
    let request =
        OffsetFetchRequestGroup { group_id: GROUP.to_owned(), topics, ..OffsetFetchRequestGroup::default() };
    let groups = match is_stable {
        true => broker.consumer_groups().fetch_stable_offsets(vec![request]).await,
        false => vec![broker.consumer_groups().fetch_offsets(request).await],
    };
    let found = groups.into_iter().flat_map(|group| group.topics).flat_map(|topic| topic.partitions).next();

    match found.unwrap_or_default() {
        found if found.error_code != ErrorCode::NONE => Response::Refused(found.error_code),
        found => {
            let position =
                Position { offset: found.committed_offset, metadata: found.metadata.unwrap_or_default() };
            Response::Offsets((position.offset >= 0).then_some((0, position)).into_iter().collect())
        }
    }
}
