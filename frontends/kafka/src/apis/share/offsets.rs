//! The APIs with which tools read, reset and delete the queues of a share group. Its coordinator answers them.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_broker::{Broker, BrokerError, ChannelRef};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareOffsetsPartitionResponse,
    AlterShareOffsetsTopicResponse, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareOffsetsTopicResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    ErrorCode, ShareOffsetsGroup, ShareOffsetsGroupResponse, ShareOffsetsPartitionResponse,
    ShareOffsetsTopic, ShareOffsetsTopicResponse,
};
use tidelog_messages::protocol::{QueueInfo, ShareGroupInfo};
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};

use super::unknown_group;
use crate::errors::{self, Refusal, of_any, of_share_group};
use crate::partitions::offset;

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut response = DescribeShareGroupOffsetsResponse::default();
    let mut seen = BTreeSet::new();
    // Each group once. Otherwise a small request could have an answer of any size.
    for ShareOffsetsGroup { group_id, topics } in
        request.groups.into_iter().filter(|group| seen.insert(group.group_id.clone()))
    {
        let described = broker.queues().describe(&group_id).await.map_err(|error| of_share_group(&error));
        let found = described.map(|info| describe_topics(broker, info.as_ref(), topics));
        let (error_code, error_message) = errors::fields(found.as_ref().map(drop).map_err(Clone::clone));
        response.groups.push(ShareOffsetsGroupResponse {
            group_id,
            topics: found.unwrap_or_default(),
            error_code,
            error_message,
        });
    }
    response
}

/// A partition without a queue has the start -1, as in Kafka.
fn describe_topics(
    broker: &Broker,
    info: Option<&ShareGroupInfo>,
    topics: Option<Vec<ShareOffsetsTopic>>,
) -> Vec<ShareOffsetsTopicResponse> {
    let queues: BTreeMap<LogId, &QueueInfo> =
        info.iter().flat_map(|info| &info.queues).map(|queue| (queue.log, queue)).collect();
    let unknown: BTreeSet<&LogId> = info.iter().flat_map(|info| &info.unknown).collect();
    let all = |name: &String| {
        let (_, count) = topic(broker, name)?;
        Some(ShareOffsetsTopic {
            topic_name: name.clone(),
            partitions: (0..i32::try_from(count).ok()?).collect(),
        })
    };

    let topics =
        topics.unwrap_or_else(|| info.iter().flat_map(|info| &info.channels).filter_map(all).collect());
    let describe = |ShareOffsetsTopic { topic_name, partitions }| {
        let channel = broker.channels().find_channel(ChannelRef::Name(&topic_name), Operation::Describe);
        let partition = |partition_index| {
            let mut found =
                ShareOffsetsPartitionResponse { partition_index, ..ShareOffsetsPartitionResponse::default() };
            match channel.as_ref().map_err(Clone::clone).and_then(|channel| channel.log(partition_index)) {
                Ok(log) if unknown.contains(&log) => found.error_code = ErrorCode::LEADER_NOT_AVAILABLE,
                Ok(log) => queues.get(&log).into_iter().for_each(|queue| {
                    found.start_offset = offset(queue.start.get());
                    found.lag = offset(queue.unfinished());
                }),
                Err(error @ BrokerError::Denied { .. }) => found.error_code = of_any(&error),
                Err(_) => {}
            }
            found
        };

        let topic_id = topic_id(broker, &topic_name);
        let partitions = partitions.into_iter().map(partition).collect();
        ShareOffsetsTopicResponse { topic_name, topic_id, partitions }
    };
    topics.into_iter().map(describe).collect()
}

pub(super) async fn alter(
    broker: &Broker,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let is_current = broker.catch_up_catalogue().await;
    let mut starts = Vec::new();
    let mut responses = Vec::new();
    for asked in request.topics {
        let found = broker.channels().find_channel(ChannelRef::Name(&asked.topic_name), Operation::Read);
        let channel = found.map_err(|error| error.unless_outdated(is_current));
        let partitions = asked.partitions.iter().map(|one| {
            let negative = |_| BrokerError::InvalidRequest {
                reason: format!("the start offset {} is negative", one.start_offset),
            };
            let log =
                channel.as_ref().map_err(Clone::clone).and_then(|channel| channel.log(one.partition_index));
            let start =
                log.and_then(|log| Ok((log, Offset(u64::try_from(one.start_offset).map_err(negative)?))));
            let noted =
                start.map(|start| starts.push(start)).map_err(|error| (of_any(&error), error.to_string()));
            let (error_code, error_message) = errors::fields(noted);

            AlterShareOffsetsPartitionResponse {
                partition_index: one.partition_index,
                error_code,
                error_message,
            }
        });

        let partitions = partitions.collect();
        let topic_id = topic_id(broker, &asked.topic_name);
        responses.push(AlterShareOffsetsTopicResponse { topic_name: asked.topic_name, topic_id, partitions });
    }

    let reset =
        broker.queues().reset(&request.group_id, starts).await.map_err(|error| of_share_group(&error));
    if reset.is_err() {
        responses.clear();
    }

    let (error_code, error_message) = errors::fields(reset);
    AlterShareGroupOffsetsResponse {
        error_code,
        error_message,
        responses,
        ..AlterShareGroupOffsetsResponse::default()
    }
}

pub(super) async fn delete(
    broker: &Broker,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let mut responses = Vec::new();
    let group = &request.group_id;
    let failed = |refused: Refusal| errors::refusal!(DeleteShareGroupOffsetsResponse, refused);
    let existed = broker.catch_up_catalogue().await && broker.queues().exists(group);
    for topic_name in request.topics.into_iter().map(|topic| topic.topic_name).collect::<BTreeSet<_>>() {
        let deleted = broker.queues().delete(group, Some(&topic_name)).await;
        let deleted = match deleted.map_err(|error| of_share_group(&error)) {
            Ok(true) => Ok(()),
            Ok(false) if !existed => return failed(unknown_group(group)),
            Ok(false) => Err((
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                "the group has no queues for this topic".to_owned(),
            )),
            Err(refused) if refused.0 == ErrorCode::TOPIC_AUTHORIZATION_FAILED => Err(refused),
            Err(refused) => return failed(refused),
        };

        let (error_code, error_message) = errors::fields(deleted);
        let topic_id = topic_id(broker, &topic_name);
        responses.push(DeleteShareOffsetsTopicResponse { topic_name, topic_id, error_code, error_message });
    }
    DeleteShareGroupOffsetsResponse { responses, ..DeleteShareGroupOffsetsResponse::default() }
}

/// The id of a topic that the client may see, and its number of partitions.
fn topic(broker: &Broker, name: &str) -> Option<(ChannelUuid, u32)> {
    broker.channels().find_channel(ChannelRef::Name(name), Operation::Describe).ok()?.id_and_partitions()
}

fn topic_id(broker: &Broker, name: &str) -> ChannelUuid {
    topic(broker, name).map(|(id, _)| id).unwrap_or_default()
}
