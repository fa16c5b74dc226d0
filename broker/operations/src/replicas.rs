//! Checks whether the replicas of each log have the same records, without transferring the records.
//!
//! A *chain* is the running hash of a log's history. Equal chains at one offset prove equal histories up to
//! that offset. But the replicas may end at different offsets, so there are two steps:
//!
//! 1. The caller finds the log end of each replica: in the reports of the nodes, or with [`ends`].
//! 2. [`compare`] asks each replica for its chain at the smallest of these ends.
//!
//! A replica that is behind only lowers the compared offset. All nodes are asked at the same time, so a node
//! that hangs delays only its own answers.
//!
//! Not here: damaged bytes, which chains do not show. `tidelog cluster compare --deep` reads the bytes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use tidelog_messages::protocol::{OffsetSpec, TypedRequest, typed};
use tidelog_wire::ids::{Chain, LogId, NodeId, Offset};
use tidelog_wire::lengths::wide;

use crate::Progress;
use crate::client::AdminClient;
use crate::concurrently::each;

/// How much one step may ask of the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Most open requests to one node.
    pub open_per_node: usize,
    /// Longest duration of the step. With `None`, only the time limit of each request holds.
    pub duration: Option<Duration>,
}

/// What the caller knows of a replica before the comparison.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Its node.
    pub node: NodeId,
    /// The next offset that it assigns, or why that is unknown.
    pub end: Result<Offset, String>,
    /// Its chain at that offset, if the caller has it. That may save a request.
    pub chain_at_end: Option<Chain>,
}

/// The answers of one replica.
#[derive(Clone, Debug)]
pub struct ComparedReplica {
    /// Its node.
    pub node: NodeId,
    /// The next offset that it assigns.
    pub end: Option<Offset>,
    /// Its chain at the compared offset, or why that is unknown.
    pub chain: Result<Chain, String>,
}

/// The result for one log.
#[derive(Clone, Debug)]
pub struct ComparedLog {
    /// The compared offset: the smallest of the known ends.
    pub offset: Option<Offset>,
    /// The replicas, in the order of the caller.
    pub replicas: Vec<ComparedReplica>,
}

/// Whether the replicas of a log have the same history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chains {
    /// There are several replicas, and all have answered with the same chain.
    Equal,
    /// Two replicas have different chains.
    Differ,
    /// Neither is proven, for this reason.
    Unknown(String),
}

impl ComparedLog {
    /// What the chains prove.
    #[must_use]
    pub fn chains(&self) -> Chains {
        let known: Vec<Chain> =
            self.replicas.iter().filter_map(|replica| replica.chain.clone().ok()).collect();
        let unknown = |replica: &ComparedReplica| {
            Some(format!("node {}: {}", replica.node, replica.chain.as_ref().err()?))
        };
        if known.iter().any(|chain| Some(chain) != known.first()) {
            Chains::Differ
        } else if let Some(reason) = self.replicas.iter().find_map(unknown) {
            Chains::Unknown(reason)
        } else if known.len() < 2 {
            Chains::Unknown("there is no second replica to compare with".to_owned())
        } else {
            Chains::Equal
        }
    }
}

/// The answer of each replica, or why there is none.
pub type Answers<T> = BTreeMap<(LogId, NodeId), Result<T, String>>;

/// Asks each of these replicas for its log end.
pub async fn ends(client: &AdminClient, replicas: Vec<(LogId, NodeId)>, limits: Limits) -> Answers<Offset> {
    let question = |(log, node)| (log, node, typed::offset_in_replica(log, OffsetSpec::Latest));
    ask(client, replicas.into_iter().map(question).collect(), limits, &()).await
}

/// Compares the replicas of each log. The results have the order of `logs`. `progress` counts requests.
pub async fn compare(
    client: &AdminClient,
    logs: Vec<(LogId, Vec<Replica>)>,
    limits: Limits,
    progress: &dyn Progress,
) -> Vec<ComparedLog> {
    let mut known = Answers::new();
    let mut questions = Vec::new();
    for (log, replicas) in &logs {
        let Some(offset) = smallest_end(replicas) else { continue };
        for replica in replicas {
            let Ok(end) = replica.end else { continue };
            if let Some(chain) = replica.chain_at_end.filter(|_| end == offset) {
                known.insert((*log, replica.node), Ok(chain));
            } else {
                questions.push((*log, replica.node, typed::chain_at(*log, offset)));
            }
        }
    }
    known.extend(ask(client, questions, limits, progress).await);

    let mut compared = Vec::with_capacity(logs.len());
    for (log, replicas) in logs {
        let offset = smallest_end(&replicas);
        let with_chain = |Replica { node, end, .. }| {
            let chain = known.remove(&(log, node)).unwrap_or_else(|| Err("it gave no chain".to_owned()));
            ComparedReplica { node, end: end.as_ref().ok().copied(), chain: end.and(chain) }
        };
        compared.push(ComparedLog { offset, replicas: replicas.into_iter().map(with_chain).collect() });
    }
    compared
}

fn smallest_end(replicas: &[Replica]) -> Option<Offset> {
    replicas.iter().filter_map(|replica| replica.end.as_ref().ok()).min().copied()
}

/// Sends each request to the node of its replica.
async fn ask<T>(
    client: &AdminClient,
    questions: Vec<(LogId, NodeId, TypedRequest<T>)>,
    limits: Limits,
    progress: &dyn Progress,
) -> Answers<T> {
    progress.start(wide(questions.len()));
    let began = client.now();
    let ask_one = |(log, node, request)| async move {
        let asked = async { client.call_node(node, request).await.map_err(|error| error.message) };
        let answer = match limits.duration {
            Some(limit) => {
                let left = limit.saturating_sub(client.now().saturating_sub(began));
                let late = |_| Err(format!("no answer within {} s", limit.as_secs()));
                client.executor.timeout(left, asked).await.unwrap_or_else(late)
            }
            None => asked.await,
        };
        progress.advance(1);
        Ok::<_, Infallible>(((log, node), answer))
    };

    let mut by_node: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    for (log, node, request) in questions {
        by_node.entry(node).or_default().push((log, node, request));
    }

    let mut nodes = Vec::new();
    for questions in by_node.into_values() {
        nodes.push(each(questions, limits.open_per_node, ask_one));
    }

    let answers = join_all(nodes).await;
    progress.finish();
    answers.into_iter().flatten().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(chains: &[Option<u64>]) -> Chains {
        let replica = |(node, chain): (u64, &Option<u64>)| {
            let chain = chain.map(Chain).ok_or_else(|| "down".to_owned());
            ComparedReplica { node: NodeId(node), end: None, chain }
        };
        ComparedLog { offset: None, replicas: (0..).zip(chains).map(replica).collect() }.chains()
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
