//! `DescribeLogDirs`: the sizes of partitions on this node.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::kafka::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic,
};
use tidelog_wire::ids::Partition;

use crate::errors;
use crate::partitions::offset;
use tidelog_broker::Broker;

/// A node has one data directory. Clients get this name instead of its path.
const DATA_DIRECTORY: &str = "data";

pub(super) async fn answer(broker: &Broker, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let asked: Option<BTreeMap<String, BTreeSet<i32>>> = request.topics.map(|topics| {
        topics.into_iter().map(|topic| (topic.topic, topic.partitions.into_iter().collect())).collect()
    });
    let wanted = |channel: &str, partition: Partition| {
        asked.as_ref().is_none_or(|asked| {
            asked.get(channel).is_some_and(|partitions| partitions.contains(&index(partition)))
        })
    };
    let sizes = match broker.records().log_sizes(wanted).await {
        Ok(sizes) => sizes,
        Err(error) => {
            let error_code = errors::of_change(&error);
            return DescribeLogDirsResponse { error_code, ..DescribeLogDirsResponse::default() };
        }
    };

    let mut topics: Vec<DescribeLogDirsTopic> = Vec::new();
    for size in sizes {
        let partition = DescribeLogDirsPartition {
            partition_index: index(size.log.partition),
            partition_size: offset(size.bytes),
            ..DescribeLogDirsPartition::default()
        };
        match topics.last_mut().filter(|topic| topic.name == size.channel) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(DescribeLogDirsTopic { name: size.channel, partitions: vec![partition] }),
        }
    }

    let directory = DescribeLogDirsResult {
        log_dir: DATA_DIRECTORY.to_owned(),
        topics,
        usable_bytes: offset(broker.metrics().free_bytes.get()),
        ..DescribeLogDirsResult::default()
    };
    DescribeLogDirsResponse { results: vec![directory], ..DescribeLogDirsResponse::default() }
}

fn index(partition: Partition) -> i32 {
    i32::try_from(partition.get()).unwrap_or(i32::MAX)
}
