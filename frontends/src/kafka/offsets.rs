//! Offsets: by time, at the ends of a log, and at the ends of leader epochs.
//!
//! Every replica answers the first two. Kafka refers clients to the leader instead, but aiokafka then
//! asks the same node again for 5 minutes, and librdkafka reports an error to its user.

use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LeaderEpoch, LogId, TimestampMs};
use tidelog_wire::kafka::{
    ErrorCode, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderPartitionResult, OffsetForLeaderTopicResult,
};
use tidelog_wire::protocol::OffsetSpec;

use super::errors;
use super::produce::offset;
use super::requests::check_epoch;
use tidelog_broker::{Broker, BrokerError, ChannelRef};

/// Times with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_RECORD: i64 = -3;
/// The oldest offset on local disks. All records are on local disks.
const EARLIEST_LOCAL: i64 = -4;
/// The newest offset in tiered storage, which tidelog does not have.
const LATEST_TIERED: i64 = -5;
/// First version whose clients know [`ErrorCode::OFFSET_NOT_AVAILABLE`].
const NOT_AVAILABLE_FROM: i16 = 5;

/// Offset and time; -1 stands for none.
type Found = (i64, i64);
const NOTHING: Found = (-1, -1);

pub(super) async fn list_offsets(
    broker: &Broker,
    version: i16,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let partition_index = partition.partition_index;
            let found = list_offset(broker, version, &topic.name, partition).await;
            let response = found.unwrap_or_else(|error_code| ListOffsetsPartitionResponse {
                error_code,
                ..ListOffsetsPartitionResponse::default()
            });
            partitions.push(ListOffsetsPartitionResponse { partition_index, ..response });
        }
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

async fn list_offset(
    broker: &Broker,
    version: i16,
    topic: &str,
    asked: &ListOffsetsPartition,
) -> Result<ListOffsetsPartitionResponse, ErrorCode> {
    let code = |error: BrokerError| errors::of_read(&error, version >= NOT_AVAILABLE_FROM);
    let log =
        broker.find_log(ChannelRef::Name(topic), asked.partition_index, Operation::Describe).map_err(code)?;
    check_epoch(broker, log, asked.current_leader_epoch)?;
    let (offset, timestamp) = at_time(broker, log, asked.timestamp).await.map_err(code)?;
    let epoch = broker.leader_epoch(log).filter(|_| asked.timestamp == LATEST);
    Ok(ListOffsetsPartitionResponse {
        offset,
        timestamp,
        leader_epoch: epoch.map_or(-1, |epoch| epoch.get()),
        ..ListOffsetsPartitionResponse::default()
    })
}

async fn at_time(broker: &Broker, log: LogId, time: i64) -> Result<Found, BrokerError> {
    broker.catch_up(log).await?;
    let end = match time {
        LATEST => Some(OffsetSpec::Latest),
        EARLIEST | EARLIEST_LOCAL => Some(OffsetSpec::Earliest),
        _ => None,
    };
    if let Some(end) = end {
        return Ok((offset(broker.offset_at(log, end, true).await?.get()), -1));
    }
    let record = match time {
        LATEST_TIERED => None,
        NEWEST_RECORD => broker.newest_record(log).await?,
        time => broker.record_at_time(log, true, TimestampMs(time)).await?,
    };
    Ok(record.map_or(NOTHING, |(at, time)| (offset(at.get()), time.get())))
}

pub(super) async fn epoch_ends(
    broker: &Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for asked in request.topics {
        let mut partitions = Vec::with_capacity(asked.partitions.len());
        for partition in &asked.partitions {
            let found = epoch_end(broker, &asked.topic, partition).await;
            let result = found.unwrap_or_else(|error_code| OffsetForLeaderPartitionResult {
                error_code,
                ..OffsetForLeaderPartitionResult::default()
            });
            partitions.push(OffsetForLeaderPartitionResult { partition: partition.partition, ..result });
        }
        topics.push(OffsetForLeaderTopicResult { topic: asked.topic, partitions });
    }
    OffsetForLeaderEpochResponse { topics, ..OffsetForLeaderEpochResponse::default() }
}

async fn epoch_end(
    broker: &Broker,
    topic: &str,
    asked: &OffsetForLeaderPartition,
) -> Result<OffsetForLeaderPartitionResult, ErrorCode> {
    let code = |error: BrokerError| errors::of_read(&error, true);
    let log = broker.find_log(ChannelRef::Name(topic), asked.partition, Operation::Describe).map_err(code)?;
    check_epoch(broker, log, asked.current_leader_epoch)?;
    let epoch = LeaderEpoch(asked.leader_epoch);
    let current = broker.leader_epoch(log);
    if asked.leader_epoch < 0 || current.is_some_and(|current| epoch > current) {
        return Ok(OffsetForLeaderPartitionResult::default());
    }
    let (found, end) = broker.epoch_end(log, epoch).await.map_err(code)?;
    // The current epoch may have no records yet.
    let leader_epoch = if current == Some(epoch) { epoch } else { found };
    Ok(OffsetForLeaderPartitionResult {
        leader_epoch: leader_epoch.get(),
        end_offset: offset(end.get()),
        ..OffsetForLeaderPartitionResult::default()
    })
}
