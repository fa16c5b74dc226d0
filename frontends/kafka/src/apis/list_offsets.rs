//! `ListOffsets`: offsets by time, and at the ends of a log. For `read_committed`, a log ends at its last stable offset.
//!
//! Every replica answers. Kafka refers clients to the leader instead, but aiokafka then
//! asks the same node again for 5 minutes, and librdkafka reports an error to its user.

use tidelog_broker::{Broker, BrokerError, ChannelRef, FoundOffset, OffsetQuery, seeded};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use tidelog_wire::ids::{LogId, TimestampMs};

use crate::errors;
use crate::partitions::{check_epoch, isolation, offset};

/// Times with a special meaning.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_RECORD: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
/// The newest offset in tiered storage. The answer is "none", because only the leader knows what the archive has.
const LATEST_TIERED: i64 = -5;
/// First version whose clients know [`ErrorCode::OFFSET_NOT_AVAILABLE`].
const NOT_AVAILABLE_FROM: i16 = 5;

pub(super) async fn answer(
    broker: &Broker,
    version: i16,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let code = |error: BrokerError| errors::of_read(&error, version >= NOT_AVAILABLE_FROM);
    let query = |topic: &str, asked: &ListOffsetsPartition| {
        let log = broker
            .channels()
            .find_log(ChannelRef::Name(topic), asked.partition_index, Operation::Describe)
            .map_err(code)?;
        check_epoch(broker.channels().leader_epoch(log), asked.current_leader_epoch)?;
        Ok(query_of(asked.timestamp).map(|query| (log, query)))
    };

    let mut queries: Vec<Result<_, ErrorCode>> = Vec::new();
    for topic in &request.topics {
        queries.extend(topic.partitions.iter().map(|asked| query(&topic.name, asked)));
    }

    let valid: Vec<_> = queries.iter().flatten().flatten().copied().collect();
    let mut found =
        broker.records().list_offsets(&valid, isolation(request.isolation_level)).await.into_iter();
    let mut responses = queries.into_iter().map(|query| match query? {
        Some((log, query)) => {
            Ok(response(broker, log, query, found.next().unwrap_or(Ok(None)).map_err(code)?))
        }
        None => Ok(ListOffsetsPartitionResponse::default()),
    });

    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut responses).map(|(asked, response)| {
            let response = response.unwrap_or_else(|error_code| ListOffsetsPartitionResponse {
                error_code,
                ..Default::default()
            });
            ListOffsetsPartitionResponse { partition_index: asked.partition_index, ..response }
        });
        ListOffsetsTopicResponse { partitions: partitions.collect(), name: topic.name }
    });
    ListOffsetsResponse { topics: topics.collect(), ..ListOffsetsResponse::default() }
}

const fn query_of(time: i64) -> Option<OffsetQuery> {
    match time {
        LATEST => Some(OffsetQuery::Latest),
        EARLIEST => Some(OffsetQuery::Earliest),
        NEWEST_RECORD => Some(OffsetQuery::NewestRecord),
        EARLIEST_LOCAL => Some(OffsetQuery::EarliestLocal),
        LATEST_TIERED => None,
        time => Some(OffsetQuery::Time(TimestampMs(time))),
    }
}

fn response(
    broker: &Broker,
    log: LogId,
    query: OffsetQuery,
    found: FoundOffset,
) -> ListOffsetsPartitionResponse {
    let Some((at, time)) = found else { return ListOffsetsPartitionResponse::default() };
    // The next record of a mirror has the epoch of its source, which is lower.
    let has_epoch = query == OffsetQuery::Latest && !broker.channels().is_mirrored(log);
    let epoch = broker.channels().leader_epoch(log).filter(|_| has_epoch);
    ListOffsetsPartitionResponse {
        offset: offset(at.get()),
        timestamp: time.filter(|_| !seeded!(TimeWithoutTimestamp)).map_or(-1, TimestampMs::get),
        leader_epoch: epoch.map_or(-1, |epoch| epoch.get()),
        ..Default::default()
    }
}
