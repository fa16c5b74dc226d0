//! `DescribeTopicPartitions`: the answer of Metadata, in pages. It never creates a topic.
//!
//! The topics are ordered by name. A cursor names the first partition of the next page, so a topic that is created or
//! deleted between two pages does not shift the others.

use tidelog_messages::kafka::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribedPartition, DescribedTopic,
    ErrorCode, MetadataRequest, MetadataRequestTopic, MetadataResponsePartition, MetadataResponseTopic,
    PartitionCursor,
};

use super::metadata;
use crate::connection::Client;

/// Most partitions in a page, as in Kafka.
pub(super) const PAGE_PARTITIONS_MAX: usize = 2000;
/// A version of Metadata that tells an empty list of topics from a missing one.
const METADATA_VERSION: i16 = 1;

pub(super) async fn answer(
    client: &Client,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let mut names: Vec<String> = request.topics.into_iter().map(|topic| topic.name).collect();
    let is_all = names.is_empty();
    let is_wrong = |cursor: &PartitionCursor| {
        cursor.partition_index < 0 || !is_all && !names.contains(&cursor.topic_name)
    };
    if request.cursor.as_ref().is_some_and(is_wrong) {
        return failed(names, ErrorCode::INVALID_REQUEST);
    }

    let from = request.cursor.unwrap_or_default();
    names.retain(|name| *name >= from.topic_name);
    let topics =
        names.iter().map(|name| MetadataRequestTopic { name: Some(name.clone()), ..Default::default() });
    let asked = MetadataRequest {
        topics: (!is_all).then(|| topics.collect()),
        allow_auto_topic_creation: false,
        // This request has no flag for them.
        include_topic_authorized_operations: true,
        ..Default::default()
    };

    let found = metadata::answer(client, METADATA_VERSION, asked).await;
    if found.cluster_id.is_none() {
        return failed(names, ErrorCode::LEADER_NOT_AVAILABLE);
    }

    let limit = usize::try_from(request.response_partition_limit).unwrap_or(0);
    page(found.topics, &from, limit.clamp(1, PAGE_PARTITIONS_MAX))
}

/// The response has no error of its own. If the client asked for all topics, one without a name has the error.
fn failed(names: Vec<String>, error_code: ErrorCode) -> DescribeTopicPartitionsResponse {
    let names = if names.is_empty() { vec![None] } else { names.into_iter().map(Some).collect() };
    let topics = names.into_iter().map(|name| DescribedTopic { error_code, name, ..Default::default() });
    DescribeTopicPartitionsResponse { topics: topics.collect(), ..Default::default() }
}

/// The first `limit` partitions, beginning with `from`.
fn page(
    mut topics: Vec<MetadataResponseTopic>,
    from: &PartitionCursor,
    limit: usize,
) -> DescribeTopicPartitionsResponse {
    topics.sort_unstable_by(|left, right| left.name.cmp(&right.name));
    let mut page = DescribeTopicPartitionsResponse::default();
    let mut left = limit;
    for MetadataResponseTopic {
        error_code, name, topic_id, partitions, topic_authorized_operations, ..
    } in topics
    {
        let Some(name) = name.filter(|name| *name >= from.topic_name) else { continue };
        let first = if name == from.topic_name { from.partition_index } else { 0 };
        let mut rest = partitions.into_iter().skip_while(|partition| partition.partition_index < first);
        let partitions: Vec<_> = rest.by_ref().take(left).map(partition).collect();
        left -= partitions.len();

        let next = rest.next().map(|next| next.partition_index);
        page.next_cursor =
            next.map(|partition_index| PartitionCursor { topic_name: name.clone(), partition_index });
        if next.is_none() || !partitions.is_empty() {
            let name = Some(name);
            page.topics.push(DescribedTopic {
                error_code,
                name,
                topic_id,
                partitions,
                topic_authorized_operations,
                ..Default::default()
            });
        }

        if next.is_some() {
            break;
        }
    }
    page
}

fn partition(found: MetadataResponsePartition) -> DescribedPartition {
    DescribedPartition {
        error_code: found.error_code,
        partition_index: found.partition_index,
        leader_id: found.leader_id,
        leader_epoch: found.leader_epoch,
        replica_nodes: found.replica_nodes,
        isr_nodes: found.isr_nodes,
        // The protocol allows null, but Kafka sends empty lists.
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        offline_replicas: found.offline_replicas,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_have_each_partition_and_each_error_once() {
        let sizes = [("b", 10_000), ("unknown", 0), ("a", 2000), ("c", 1), ("ab", 0)];
        let topics = sizes.map(|(name, count)| MetadataResponseTopic {
            name: Some(name.to_owned()),
            partitions: (0..count)
                .map(|partition_index| MetadataResponsePartition { partition_index, ..Default::default() })
                .collect(),
            ..Default::default()
        });
        for limit in [777, 2000] {
            let mut cursor = Some(PartitionCursor::default());
            let mut pages = Vec::new();
            while let Some(from) = cursor.filter(|_| pages.len() < 100) {
                let found = page(topics.to_vec(), &from, limit);
                assert!(found.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() <= limit);
                cursor = found.next_cursor;
                pages.push(found.topics);
            }

            assert_eq!(pages.len(), 12_001_usize.div_ceil(limit));
            for (name, count) in sizes {
                let parts: Vec<_> =
                    pages.iter().flatten().filter(|topic| topic.name.as_deref() == Some(name)).collect();
                let found = parts.iter().flat_map(|topic| &topic.partitions).map(|one| one.partition_index);
                assert!(found.eq(0..count), "{name}");
                let empty = parts.iter().filter(|topic| topic.partitions.is_empty()).count();
                assert_eq!(empty, usize::from(count == 0), "{name}");
            }
        }
    }
}
