//! The command line of the simulation: a process that takes the requests of operations to the nodes.
//!
//! It retries as the Rust client does. Its requests take a random time, and some answers are lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::Broker;
use tidelog_messages::protocol::{
    Answer, Cluster, ErrorCode, ErrorReply, PendingAnswer, Request, RequestError, RequestErrorKind, Retry,
};
use tidelog_node::runtime::Executor;
use tidelog_operations::AdminClient;
use tidelog_wire::ids::{LogId, NodeId};
use tokio::sync::oneshot;

use crate::chance::Chance;
use crate::environment::processes::Process;
use crate::node::{Report, SimNode};
use crate::schedule::Micros;

/// How long a request is repeated, how long one node may take, and the pause between two attempts.
const REQUEST_MICROS: u64 = 10_000_000;
const ATTEMPT: Duration = Duration::from_millis(3_300);
const PAUSE: Duration = Duration::from_millis(20);
/// A node that does not know a channel may be behind for this time.
const BEHIND_MICROS: u64 = 1_000_000;
/// One of so many answers is lost.
const LOST_ONE_IN: u64 = 100;
/// More than the batches of a simulated segment. The simulation has only one thread, so no reader may block.
const READ_AHEAD: usize = 4_096;

/// A client of the native protocol, with the permissions of the nodes.
#[derive(Debug)]
pub struct Tool {
    pub(crate) process: Process<Report>,
    /// Usual time that a request takes to its node.
    delay_micros: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    chance: Chance,
    /// The newest process of each node.
    nodes: BTreeMap<NodeId, (Process<Report>, Weak<Broker>)>,
    /// It asks this node until that fails.
    preferred: NodeId,
    /// When the last batch arrives. Batches keep their order, as in a stream.
    batch_arrives: Micros,
}

/// The node that gets a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Any,
    /// The first attempt goes to this node, which passes the request on if necessary.
    Leader(Option<NodeId>),
    Only(NodeId),
}

impl Tool {
    /// A tool that knows no node yet.
    #[must_use]
    pub fn new(process: Process<Report>, chance: Chance, delay_micros: u64) -> Arc<Self> {
        let state = State { chance, nodes: BTreeMap::new(), preferred: NodeId(0), batch_arrives: Micros(0) };
        Arc::new(Self { process, delay_micros, state: Mutex::new(state) })
    }

    /// Connects to the process that runs on `node` now.
    pub fn add(&self, node: &SimNode) {
        let Some(running) = &node.running else { return };
        self.state().nodes.insert(node.id, (running.process.clone(), Arc::downgrade(&running.broker)));
    }

    /// The client for operations.
    #[must_use]
    pub fn client(self: &Arc<Self>) -> AdminClient {
        let process = Arc::new(self.process.clone());
        AdminClient::new(Arc::<Self>::clone(self), process.clone(), process).with_read_ahead(READ_AHEAD)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    async fn request(
        &self,
        mut target: Target,
        request: Request,
        payload: Bytes,
    ) -> Result<Answer, RequestError> {
        let began = self.process.time();
        let mut is_uncertain = false;
        let mut last = "no node runs".to_owned();
        while self.process.time() < began.after(REQUEST_MICROS) && (request.is_repeatable() || !is_uncertain)
        {
            if let Some(answer) = self.attempt(target, request.clone(), payload.clone()) {
                let executor: &dyn Executor = &self.process;
                let may_be_behind = target != Target::Any && self.process.time() < began.after(BEHIND_MICROS);
                match executor.timeout(ATTEMPT, answer).await {
                    Ok(Ok(Ok(answer))) => return Ok(answer),
                    Ok(Ok(Err(reply))) => {
                        last.clone_from(&reply.message);
                        match reply.retry {
                            Retry::Never if may_be_behind && reply.code == ErrorCode::UnknownChannel => {}
                            Retry::Never if is_uncertain => break,
                            Retry::Never => return Err(reply.into()),
                            Retry::MayHaveCommitted => is_uncertain = request.has_side_effects(),
                            Retry::Here { .. } | Retry::Leader => {}
                        }
                    }
                    Ok(Err(_)) | Err(_) => {
                        is_uncertain = request.has_side_effects();
                        last = "no answer".to_owned();
                    }
                }
            }

            self.choose_another_node();
            if let Target::Leader(leader) = &mut target {
                *leader = None;
            }
            self.process.sleep(PAUSE).await;
        }

        let kind =
            if is_uncertain { RequestErrorKind::MayHaveCommitted } else { RequestErrorKind::Unavailable };
        Err(RequestError { kind, code: None, message: format!("{}: {last}", request.name()), reply: None })
    }

    /// Sends a request, which arrives even if nobody waits for it. `None` if the node is down.
    fn attempt(
        &self,
        target: Target,
        request: Request,
        payload: Bytes,
    ) -> Option<oneshot::Receiver<Result<Answer, ErrorReply>>> {
        let mut state = self.state();
        let now = self.process.time();
        let node = match target {
            Target::Any | Target::Leader(None) => state.preferred,
            Target::Leader(Some(node)) | Target::Only(node) => node,
        };
        let (process, broker) = state.nodes.get(&node).filter(|(process, _)| process.is_alive())?.clone();
        let broker = broker.upgrade()?;
        let mut arrives = now.after(state.chance.duration(self.delay_micros));

        if !payload.is_empty() {
            arrives = arrives.max(state.batch_arrives);
            state.batch_arrives = arrives;
        }

        let is_lost = state.chance.one_in(LOST_ONE_IN);
        let (done, answer) = oneshot::channel();
        let serve = async move {
            // The Rust client asks all nodes for metadata, so one that is behind hides no channel.
            if matches!(request, Request::Metadata { .. }) {
                broker.catch_up_catalogue().await;
            }

            let answer = match target {
                Target::Only(_) => broker.call_node(node, request).await,
                Target::Any | Target::Leader(_) => broker.call(request, payload).await,
            };
            if !is_lost {
                drop(done.send(answer));
            }
        };
        process.spawn_after(arrives.0 - now.0, Box::pin(serve));
        Some(answer)
    }

    fn choose_another_node(&self) {
        let mut state = self.state();
        let nodes: Vec<NodeId> = state.nodes.keys().copied().collect();
        state.preferred = state.chance.pick(&nodes).unwrap_or(state.preferred);
    }

    /// The brokers of the nodes that run.
    pub(super) fn brokers(&self) -> Vec<Arc<Broker>> {
        self.state().nodes.values().filter_map(|(_, broker)| broker.upgrade()).collect()
    }

    /// The leader of a log, as any node knows it.
    pub(super) fn leader(&self, channel: &str, log: LogId) -> Option<NodeId> {
        self.brokers().iter().find_map(|broker| {
            let found = broker.cluster().metadata(Some(&[channel.to_owned()])).ok()?.channels.pop()?;
            found.partitions.iter().find(|partition| partition.log == log)?.leader
        })
    }
}

impl Cluster for Tool {
    type Error = RequestError;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, RequestError> {
        Box::pin(self.request(Target::Any, request, payload))
    }

    fn call_leader(
        &self,
        channel: &str,
        log: LogId,
        request: Request,
        payload: Bytes,
    ) -> PendingAnswer<'_, RequestError> {
        Box::pin(self.request(Target::Leader(self.leader(channel, log)), request, payload))
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, RequestError> {
        Box::pin(self.request(Target::Only(node), request, Bytes::new()))
    }
}
