//! `OffsetForLeaderEpoch`: where a leader epoch ends. Only the leader answers.

use std::collections::BTreeMap;

use tidelog_broker::{Broker, BrokerError, ChannelRef, Isolation, OffsetQuery};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ErrorCode, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderPartitionResult, OffsetForLeaderTopicResult,
};
use tidelog_wire::ids::{LeaderEpoch, LogId};

use crate::errors;
use crate::partitions::{check_epoch, offset};

pub(super) async fn answer(
    broker: &Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let behind = catch_up(broker, &request).await;
    let mut topics = Vec::with_capacity(request.topics.len());
    for asked in request.topics {
        let mut partitions = Vec::with_capacity(asked.partitions.len());
        for partition in &asked.partitions {
            let found = epoch_end(broker, &asked.topic, partition, &behind).await;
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

/// Waits until this node has the ends of all logs of the request, because a client takes a shorter log for a truncated
/// one. Returns the logs for which that has failed.
async fn catch_up(broker: &Broker, request: &OffsetForLeaderEpochRequest) -> BTreeMap<LogId, BrokerError> {
    let logs = request.topics.iter().flat_map(|asked| {
        let topic = ChannelRef::Name(&asked.topic);
        asked
            .partitions
            .iter()
            .flat_map(move |asked| broker.channels().find_log(topic, asked.partition, Operation::Describe))
    });

    let ends: Vec<_> = logs.map(|log| (log, OffsetQuery::Latest)).collect();
    let found = broker.records().list_offsets(&ends, Isolation::Uncommitted).await;
    ends.into_iter().zip(found).filter_map(|((log, _), found)| Some((log, found.err()?))).collect()
}

async fn epoch_end(
    broker: &Broker,
    topic: &str,
    asked: &OffsetForLeaderPartition,
    behind: &BTreeMap<LogId, BrokerError>,
) -> Result<OffsetForLeaderPartitionResult, ErrorCode> {
    let code = |error: BrokerError| errors::of_read(&error, true);
    let log = broker
        .channels()
        .find_log(ChannelRef::Name(topic), asked.partition, Operation::Describe)
        .map_err(code)?;
    check_epoch(broker.channels().leader_epoch(log), asked.current_leader_epoch)?;

    let epoch = LeaderEpoch(asked.leader_epoch);
    let current = broker.channels().leader_epoch(log);
    if asked.leader_epoch < 0 || current.is_some_and(|current| epoch > current) {
        return Ok(OffsetForLeaderPartitionResult::default());
    }
    if let Some(error) = behind.get(&log) {
        return Err(code(error.clone()));
    }

    let (found, end) = broker.records().epoch_end(log, epoch).await.map_err(code)?;
    // The current epoch may have no records yet.
    let leader_epoch = if current == Some(epoch) { epoch } else { found };
    Ok(OffsetForLeaderPartitionResult {
        leader_epoch: leader_epoch.get(),
        end_offset: offset(end.get()),
        ..OffsetForLeaderPartitionResult::default()
    })
}
