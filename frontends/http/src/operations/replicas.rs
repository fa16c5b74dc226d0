//! Compares the replicas of a channel's partitions.
//!
//! 1. Ask each node for the ends of its replicas.
//! 2. Ask each node for its chains at the smallest end. Equal chains at one offset prove equal histories.
//!
//! The nodes are asked at the same time, and each step has a deadline. So a node that hangs delays only its own
//! answers. Chains do not show damaged bytes: `tidelog cluster compare --deep` reads them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use tidelog_broker::Broker;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::protocol::{Answer, OffsetSpec, PartitionInfo, Request};
use tidelog_wire::ids::{Chain, Generation, LogId, NodeId, Offset, Partition};
use tidelog_wire::lengths::narrow;
use tokio::time::{Instant, timeout_at};

use super::channels::find_channel;
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Most partitions in one comparison.
pub(crate) const COMPARED_MAX: u32 = 100;
/// Requests to one node at the same time. The broker forwards only a few, and a node that hangs must not take all.
const ASKED_AT_ONCE: usize = 2;
/// Longest duration of each step.
const STEP_MAX: Duration = Duration::from_secs(2);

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

/// Whether the replicas of a partition have the same history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Chains {
    /// There are several replicas, and all have answered with the same chain.
    Equal,
    /// Two replicas have different chains.
    Differ,
    /// Neither is proven, for this reason.
    Unknown(String),
}

/// The answers of one replica.
#[derive(Clone, Debug)]
pub(crate) struct ComparedReplica {
    pub(crate) node: NodeId,
    /// The next offset that it assigns.
    pub(crate) end: Option<Offset>,
    /// Its chain at the compared offset, or why that is unknown.
    pub(crate) chain: Result<Chain, String>,
}

/// Compares `count` partitions from number `first` on, at most [`COMPARED_MAX`]. Needs `read` on the channel,
/// because a chain can confirm a guess of the records.
pub(crate) async fn compare_replicas(
    caller: &HttpCaller,
    name: &str,
    first: u32,
    count: u32,
) -> Result<Comparison, Problem> {
    let broker = caller.viewing()?;
    broker.check(Operation::Read, ResourceKind::Channel, name)?;
    let info = find_channel(&broker, name, None).await?;
    let (first, count) = (narrow(first.into()), narrow(count.min(COMPARED_MAX).into()));
    let page: Vec<&PartitionInfo> = info.partitions.iter().skip(first).take(count).collect();
    let replicas =
        page.iter().flat_map(|partition| partition.replicas.iter().map(|node| (partition.log, *node)));
    let end = |(log, node)| (log, node, Request::OffsetAt { log, at: OffsetSpec::Latest, any_replica: true });
    let questions = replicas.map(end).collect();
    let mut answers = ask(&broker, questions).await;

    let (mut ends, mut least) = (BTreeMap::new(), BTreeMap::new());
    for (&(log, node), answer) in &answers {
        if let Ok(Answer::Offset { offset }) = *answer {
            ends.insert((log, node), offset);
            least.entry(log).and_modify(|least: &mut Offset| *least = offset.min(*least)).or_insert(offset);
        }
    }
    let chain = |&(log, node): &(LogId, NodeId)| {
        Some((log, node, Request::ChainAt { log, offset: *least.get(&log)? }))
    };
    let questions = ends.keys().filter_map(chain).collect();
    answers.extend(ask(&broker, questions).await);

    let compared = |PartitionInfo { log, leader, replicas, .. }: &PartitionInfo| {
        let replica = |node: &NodeId| {
            let chain = match answers.get(&(*log, *node)) {
                Some(Ok(Answer::Chain { chain })) => Ok(*chain),
                Some(Err(reason)) => Err(reason.clone()),
                Some(Ok(_)) | None => Err("it gave no chain".to_owned()),
            };
            ComparedReplica { node: *node, end: ends.get(&(*log, *node)).copied(), chain }
        };
        let replicas: Vec<_> = replicas.iter().map(replica).collect();
        let (chains, offset) = (judge(&replicas), least.get(log).copied());
        ComparedPartition { partition: log.partition, leader: *leader, chains, offset, replicas }
    };
    let partitions = page.into_iter().map(compared).collect();
    Ok(Comparison { generation: info.generation, partition_count: info.partitions.len(), partitions })
}

/// Sends each request to its node, and returns the answer or the reason why there is none.
async fn ask(
    broker: &Broker,
    questions: Vec<(LogId, NodeId, Request)>,
) -> BTreeMap<(LogId, NodeId), Result<Answer, String>> {
    let (deadline, connected) = (Instant::now() + STEP_MAX, broker.connected());
    let mut by_node: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    for (log, node, request) in questions {
        let is_connected = connected.contains(&node);
        by_node.entry(node).or_default().push(async move {
            let answer = if is_connected {
                match timeout_at(deadline, Box::pin(broker.call_node(node, request))).await {
                    Ok(answer) => answer.map_err(|error| error.message),
                    Err(_) => Err(format!("no answer within {} s", STEP_MAX.as_secs())),
                }
            } else {
                Err("it is not connected".to_owned())
            };
            ((log, node), answer)
        });
    }
    let mut nodes = Vec::new();
    for questions in by_node.into_values() {
        nodes.push(futures_util::stream::iter(questions).buffer_unordered(ASKED_AT_ONCE).collect::<Vec<_>>());
    }
    join_all(nodes).await.into_iter().flatten().collect()
}

fn judge(replicas: &[ComparedReplica]) -> Chains {
    let known: Vec<Chain> = replicas.iter().filter_map(|replica| replica.chain.clone().ok()).collect();
    let unknown =
        |replica: &ComparedReplica| Some(format!("node {}: {}", replica.node, replica.chain.as_ref().err()?));
    if known.iter().any(|chain| Some(chain) != known.first()) {
        Chains::Differ
    } else if let Some(reason) = replicas.iter().find_map(unknown) {
        Chains::Unknown(reason)
    } else if known.len() < 2 {
        Chains::Unknown("there is no second replica to compare with".to_owned())
    } else {
        Chains::Equal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(chains: &[Option<u64>]) -> Chains {
        let replica = |(node, chain): (u64, &Option<u64>)| {
            let chain = chain.map(Chain).ok_or_else(|| "down".to_owned());
            ComparedReplica { node: NodeId(node), end: None, chain }
        };
        judge(&(0..).zip(chains).map(replica).collect::<Vec<_>>())
    }

    #[test]
    fn only_several_replicas_that_all_answer_can_be_equal() {
        assert_eq!(judged(&[Some(1), Some(1), Some(1)]), Chains::Equal);
        assert_eq!(judged(&[Some(1), None, Some(2)]), Chains::Differ);
        assert_eq!(judged(&[Some(1), None, Some(1)]), Chains::Unknown("node 1: down".to_owned()));
        for few in [&[Some(1), None, None][..], &[Some(1)], &[]] {
            assert!(matches!(judged(few), Chains::Unknown(_)), "{few:?}");
        }
    }
}
