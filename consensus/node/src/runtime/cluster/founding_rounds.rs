//! A node with an empty directory must find out whether to found a cluster or to join one. This module asks
//! the other nodes, applies the founding rule (found a cluster only if all configured nodes are empty), and
//! starts the first replica of a founder.
//!
//! The task that registers the node calls this before each attempt (`super::register`).
//!
//! Not here: the rule, and why it is safe (`crate::runtime::founding`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, NodeId};
use tokio::sync::Mutex;

use super::question::Question;
use crate::runtime::founding::{
    FoundingAction, FoundingDelay, FoundingError, Genesis, Phase, Round, Stage, Standing, forget, judge,
    other_zones, take, write,
};
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;

/// How long a round waits for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The only host waits this long for nodes that were added later. They dial it twice a second.
const LISTENING: Duration = Duration::from_secs(5);

/// What the registration does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FoundingOutcome {
    /// The node is not empty, and registers as usual.
    Register,
    /// The node has begun the meta group of a new cluster just now.
    Begun,
    /// The node is empty and `member` is not, according to the answers of `round`.
    Join { round: Round, member: NodeId },
}

/// Asks the other nodes if this one is empty, and founds the cluster or takes its genesis if the rule says so.
pub(super) async fn advance(
    node: &NodeHandle,
    replicas: &Mutex<Replicas>,
) -> Result<FoundingOutcome, FoundingDelay> {
    let founding = &node.shared.founding;
    let round = match founding.phase() {
        Phase::Empty(round) => round,
        Phase::Taking(genesis) => return begin(node, replicas, genesis).await,
        Phase::Duplicate => return Err(FoundingDelay::Duplicate),
        Phase::Joining | Phase::Founder(_) | Phase::Member => return Ok(FoundingOutcome::Register),
    };

    let genesis = match ask_all(node, false).await {
        FoundingAction::Wait(waiting) => {
            count_refusal(node, replicas, round, false).await?;
            return Err(waiting);
        }
        FoundingAction::Join(member) => return Ok(FoundingOutcome::Join { round, member }),
        FoundingAction::Take(genesis) => genesis,
        FoundingAction::Found(founders) => {
            debug_assert!(
                founding.plan.hosts.iter().all(|host| founders.contains_key(host)),
                "a cluster is founded only after every host has answered that it is empty"
            );
            let genesis = founding.genesis(&founders)?;
            if founders.len() == 1 {
                node.shared.executor.sleep(LISTENING).await;
            }
            if ask_all(node, true).await != FoundingAction::Found(founders) {
                return Err(FoundingDelay::Changed);
            }
            tracing::info!("all nodes in `peers` are empty: founding a new cluster");
            genesis
        }
    };
    founding.leave(round, Phase::Taking(genesis.clone()))?;
    begin(node, replicas, genesis).await
}

/// Notes durably that the node is no longer empty. Call it before the first replica of a node that joins.
pub(super) async fn join(
    node: &NodeHandle,
    replicas: &Replicas,
    next: FoundingOutcome,
) -> Result<(), FoundingDelay> {
    let founding = &node.shared.founding;
    if let FoundingOutcome::Join { round, .. } = next {
        founding.leave(round, Phase::Joining)?;
    }
    if founding.phase() == Phase::Joining {
        let engine = Arc::clone(&replicas.engine);
        on_disk(node, move || forget(&engine)).await?;
        founding.arrive(Phase::Member);
    }
    Ok(())
}

/// Takes note of a round without success. An empty node whose id stays taken gives up, durably. The peers say that when
/// it connects, or the leader has answered that the id `is_taken`.
pub(super) async fn count_refusal(
    node: &NodeHandle,
    replicas: &Mutex<Replicas>,
    round: Round,
    is_taken: bool,
) -> Result<(), FoundingDelay> {
    let founding = &node.shared.founding;
    if !founding.is_duplicate(is_taken || node.transport().is_some_and(|transport| transport.is_id_taken())) {
        return Ok(());
    }
    founding.leave(round, Phase::Duplicate)?;
    let engine = Arc::clone(&replicas.lock().await.engine);
    on_disk(node, move || write(&engine, Stage::Duplicate)).await
}

/// One round: asks every connected node at once. Nodes that the catalogue does not list count too, because
/// nobody is a member yet.
async fn ask_all(node: &NodeHandle, confirms: bool) -> FoundingAction {
    let peers = node.transport().map(|transport| transport.reachable()).unwrap_or_default();
    let ask = |peer: NodeId| {
        let asking = node.clone();
        let asked =
            async move { asking.ask::<Standing>(peer, Question::Standing(confirms), ANSWER_MAX).await };
        (peer, node.shared.executor.start(asked))
    };

    let asked: Vec<_> = peers.into_iter().map(|(hello, _)| ask(hello.node)).collect();
    let mut answers = BTreeMap::new();
    for (peer, answer) in asked {
        answers.extend(answer.await.ok().flatten().map(|standing| (peer, standing)));
    }

    let identity = node.identity();
    let plan = &node.shared.founding.plan;
    let verdict = judge(identity.node, identity.incarnation, &plan.hosts, &answers);
    other_zones(verdict, &plan.hosts, &plan.zones, &answers)
}

async fn begin(
    node: &NodeHandle,
    replicas: &Mutex<Replicas>,
    genesis: Genesis,
) -> Result<FoundingOutcome, FoundingDelay> {
    let replicas = replicas.lock().await;
    let engine = Arc::clone(&replicas.engine);
    let raft_log = Arc::clone(&replicas.raft_log);
    let taken = genesis.clone();
    let replica = on_disk(node, move || take(&engine, raft_log.as_ref(), &taken)).await?;
    let begun = replicas.begin(GroupId::META, replica, None).await;
    begun.map_err(|error| FoundingDelay::Failed { reason: error.to_string() })?;
    node.shared.founding.arrive(Phase::Founder(genesis));
    tracing::info!("this node is a founder of the new cluster");
    Ok(FoundingOutcome::Begun)
}

async fn on_disk<T: Send + 'static>(
    node: &NodeHandle,
    work: impl FnOnce() -> Result<T, FoundingError> + Send + 'static,
) -> Result<T, FoundingDelay> {
    match node.shared.executor.start_blocking(async move { work() }).await {
        Ok(done) => done.map_err(|error| FoundingDelay::Failed { reason: error.to_string() }),
        Err(_) => Err(FoundingDelay::Failed { reason: "the node is stopping".to_owned() }),
    }
}

impl NodeHandle {
    /// Whether this node follows the founding rule, and has never had a replica. [`NodeHandle::unknown_because`]
    /// says what it waits for.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shared.founding.is_empty()
    }
}
