//! `DeleteRecords`: raises the first offsets of partitions.

use tidelog_broker::{Broker, BrokerError, ChannelRef};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult, ErrorCode,
};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_wire::ids::Offset;

use crate::errors;
use crate::partitions::offset;

/// Offset in `DeleteRecords` that stands for the high watermark.
const ALL_RECORDS: i64 = -1;

pub(super) async fn answer(broker: &Broker, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    // Another node may have changed a `cleanup.policy` a moment ago.
    let knows_settings = broker.catch_up_catalogue().await;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let deleted = delete_before(broker, &topic.name, partition, knows_settings).await;
            partitions.push(DeleteRecordsPartitionResult {
                partition_index: partition.partition_index,
                low_watermark: deleted.map_or(-1, |start| offset(start.get())),
                error_code: deleted.err().unwrap_or(ErrorCode::NONE),
            });
        }
        topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
    }
    DeleteRecordsResponse { topics, ..DeleteRecordsResponse::default() }
}

/// Deletes the records of a partition before an offset, and returns its new first offset.
async fn delete_before(
    broker: &Broker,
    topic: &str,
    partition: &DeleteRecordsPartition,
    knows_settings: bool,
) -> Result<Offset, ErrorCode> {
    // A repeated deletion has no further effect, so it has the errors of a read.
    let code = |error: BrokerError| errors::of_read(&error, false);
    let log =
        broker.channels().find_log(ChannelRef::Name(topic), partition.partition_index, Operation::Delete);
    let log = log.map_err(code)?;
    if !knows_settings {
        return Err(code(BrokerError::NotReady { what: "the catalogue".to_owned() }));
    }
    if broker.channels().keeps_every_key(log).map_err(code)? {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let to = match partition.offset {
        ALL_RECORDS => broker.records().offset_at(log, OffsetSpec::Latest, false).await.map_err(code)?,
        // No log reaches the largest offset, so a negative number is out of range, too.
        to => Offset(u64::try_from(to).unwrap_or(u64::MAX)),
    };
    broker.channels().trim(log, to).await.map_err(code)
}
