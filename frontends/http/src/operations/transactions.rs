//! Transactions: the partitions that they hold back, and one transactional id.

use std::time::Duration;

use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{OpenRecords, TRANSACTIONS_PER_ANSWER_MAX, TransactionInfo, typed};

use super::call;
use super::channels::{ChannelNames, channel_names};
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Longest wait for another node.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The oldest open transaction of each partition.
pub(crate) struct HeldPartitions {
    /// The oldest first.
    pub(crate) held: Vec<OpenRecords>,
    pub(crate) channels: ChannelNames,
    /// Whether every node has answered with all that it has.
    pub(crate) complete: bool,
}

/// Asks all nodes which of their partitions an open transaction holds back.
pub(crate) async fn held_partitions(caller: &HttpCaller) -> Result<HeldPartitions, Problem> {
    let broker = caller.viewing()?;
    broker.check(Operation::Describe, ResourceKind::Cluster, "")?;
    let nodes = broker.cluster().metadata(Some(&[]))?.nodes.len();
    let mut held = Vec::new();
    let mut whole = 0;
    for (_, of_node) in broker.ask_all(typed::held_partitions(), ANSWER_WITHIN).await {
        whole += usize::from(of_node.len() < TRANSACTIONS_PER_ANSWER_MAX);
        held.extend(of_node);
    }

    let channels = if held.is_empty() { ChannelNames::new() } else { channel_names(&broker)? };
    held.retain(|open| channels.contains_key(&open.log.generation));
    held.sort_by_key(|open| (open.since, open.log));
    Ok(HeldPartitions { held, channels, complete: whole >= nodes })
}

/// One transactional id.
pub(crate) async fn transaction(
    caller: &HttpCaller,
    id: &str,
) -> Result<(TransactionInfo, ChannelNames), Problem> {
    let broker = caller.viewing()?;
    let info = call(&broker, typed::transaction(id)).await?;
    Ok((info.ok_or_else(|| Problem::missing("transactional id with this name"))?, channel_names(&broker)?))
}
