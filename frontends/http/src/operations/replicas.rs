//! Compares the replicas of a channel's partitions.
//!
//! Each step of the comparison has a deadline, so that a page appears in time although a node hangs.
//!
//! Not here: the steps (`tidelog_operations::replicas`).

use std::time::Duration;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::PartitionInfo;
use tidelog_operations::replicas::{self, ComparedLog, Limits, Replica};
pub(crate) use tidelog_operations::replicas::{Chains, ComparedReplica};
use tidelog_wire::ids::{Generation, NodeId, Offset, Partition};
use tidelog_wire::lengths::narrow;

use super::channels::find_channel;
use super::groups::admin;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Most partitions in one comparison.
pub(crate) const COMPARED_MAX: u32 = 100;
/// The broker forwards only a few requests at a time, and a node that hangs must not take all.
const LIMITS: Limits = Limits { open_per_node: 2, duration: Some(Duration::from_secs(2)) };

/// The result for some partitions of a channel.
#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    pub(crate) generation: Generation,
    /// Number of all partitions of the channel.
    pub(crate) partition_count: usize,
    pub(crate) partitions: Vec<ComparedPartition>,
}

/// The result for one partition.
#[derive(Clone, Debug)]
pub(crate) struct ComparedPartition {
    pub(crate) partition: Partition,
    pub(crate) leader: Option<NodeId>,
    pub(crate) chains: Chains,
    /// The compared offset: the smallest end of all replicas that have answered.
    pub(crate) offset: Option<Offset>,
    pub(crate) replicas: Vec<ComparedReplica>,
}

/// Compares `count` partitions from number `first` on, at most [`COMPARED_MAX`]. A user needs `read` on the channel,
/// because a chain can confirm a guess of the records.
pub(crate) async fn compare_replicas(
    caller: &HttpCaller,
    name: &str,
    first: u32,
    count: u32,
) -> Result<Comparison, Problem> {
    let broker = caller.viewing()?;
    if caller.name().is_some() {
        broker.check(Operation::Read, ResourceKind::Channel, name)?;
    }

    let info = find_channel(&broker, name, None).await?;
    let first = narrow(first.into());
    let count = narrow(count.min(COMPARED_MAX).into());
    let page: Vec<&PartitionInfo> = info.partitions.iter().skip(first).take(count).collect();
    let connected = broker.connected();
    let client = admin(broker);

    let mut asked = Vec::new();
    for partition in &page {
        let nodes = partition.replicas.iter().filter(|node| connected.contains(node));
        asked.extend(nodes.map(|node| (partition.log, *node)));
    }

    let mut ends = replicas::ends(&client, asked, LIMITS).await;
    let mut logs = Vec::new();
    for partition in &page {
        let replica = |&node: &NodeId| {
            let end =
                ends.remove(&(partition.log, node)).unwrap_or_else(|| Err("it is not connected".to_owned()));
            Replica { node, end, chain_at_end: None }
        };
        logs.push((partition.log, partition.replicas.iter().map(replica).collect()));
    }

    let compared = replicas::compare(&client, logs, LIMITS, &()).await;

    let partition = |(info, log): (&PartitionInfo, ComparedLog)| ComparedPartition {
        partition: info.log.partition,
        leader: info.leader,
        chains: log.chains(),
        offset: log.offset,
        replicas: log.replicas,
    };
    let partitions = page.into_iter().zip(compared).map(partition).collect();
    Ok(Comparison { generation: info.generation, partition_count: info.partitions.len(), partitions })
}
