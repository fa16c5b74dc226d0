//! Besides raft messages, nodes send each other requests: to forward a command, to ask for the time, or to
//! fetch copies of entries, for example. This file defines these requests.
//!
//! Requests and answers have the encoding of [`tidelog_wire::fields`].
//!
//! Not here: the answers (`super::meta_requests`).

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::transport::TransportError;
use tidelog_state::command::MetaCommand;
use tidelog_state::groups::OpaqueBytes;
use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::member_state::{BrokerService, LISTED_MAX};
use crate::entry_repair::copies::CopyRequest;
use crate::keys::KeyReport;
use crate::runtime::handle::NodeHandle;

/// Why this node refuses a request of another node. The other node gets the text.
#[derive(Debug, thiserror::Error, Coded)]
pub(in crate::runtime) enum AskRefusal {
    /// This node has no running replicas.
    #[error("E1330 this node is starting or stopping: retry later, or use another node")]
    NotRunning,
    /// A newer release sent the request, or it is damaged.
    #[error("E1331 this release does not know the request: run the same release on all nodes")]
    UnknownKind,
    /// A node tries to register another node.
    #[error(
        "E1332 node {node} tries to register as node {other}: compare the certificate and `node` of its \
         configuration"
    )]
    OtherNode { node: NodeId, other: NodeId },
    /// A node may send this command only for itself, or never.
    #[error("E1333 node {node} may not request {what}: report this as a bug")]
    NotAllowed { node: NodeId, what: &'static str },
    /// The node belongs to another cluster.
    #[error(transparent)]
    Cluster(#[from] TransportError),
}

encode_enum! {
    /// A request to another node.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(in crate::runtime) enum Question {
        /// Propose this command to the meta group. The answer is a `ForwardOutcome`.
        0 = Propose(command: MetaCommand),
        /// Report about the sender's replicas, for the groups that you lead. The answer is a list of `LeaderReport`.
        1 = MyReplicas,
        /// Does this replica run on your node?
        3 = Runs(replica: (GroupId, ReplicaId)),
        /// May my halted replica be replaced, according to the group's leader?
        4 = MayReplace(replica: (GroupId, ReplicaId)),
        /// Return a read index of the meta group. The answer is empty if there is none.
        5 = CatalogueIndex,
        /// Which nodes serve clients, and which lead these groups? The answer is a `View`.
        6 = View(groups: BTreeSet<GroupId> as set LISTED_MAX),
        /// Send this command of a client to the leader of the meta group, which the sender cannot reach. The answer
        /// is a `ForwardOutcome`.
        7 = Relay(command: MetaCommand),
        /// Pass these bytes to your broker, and return its answer. The answer is empty if the broker has none.
        8 = Broker(request: OpaqueBytes),
        /// Is your data directory empty? The answer is a `Standing`, or empty if the node cannot say yet.
        9 = Standing(confirms: bool),
        /// What do you know about the time? The answer is a `TimeReport`.
        10 = TimeReport,
        /// Which replicas would my join give up? The answer is a `Predecessor`, or empty without a catalogue.
        12 = Predecessor,
        /// What do these groups store? The answer is a text for people.
        13 = Content(groups: BTreeSet<GroupId> as set LISTED_MAX),
        /// Does your catalogue have my data directory as retired?
        14 = IsRetired,
        /// Which groups have records that you cannot read? The answer is a set of groups.
        17 = DamagedGroups,
        /// Send copies of these raft entries. The answer is `Copies`, or empty if the disk refuses a read.
        18 = Copies(request: CopyRequest),
        /// What is your load? The answer is a `LoadReport`, or empty.
        19 = Load,
        /// Which groups do you lead? The answer is `LedGroups`.
        20 = LedGroups,
        /// Which master keys do you have and need? The answer is a `KeyReport`.
        21 = Keys,
        /// Propose a checkpoint to each of these groups that you lead. The answer is empty.
        22 = Checkpoints(groups: BTreeSet<GroupId> as set LISTED_MAX),
    }
}

impl NodeHandle {
    pub(crate) fn connected_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.transport().into_iter().flat_map(|transport| transport.connected());
        peers.map(|hello| hello.node).collect()
    }

    /// This node, and the members that are connected to it.
    #[must_use]
    pub fn connected(&self) -> BTreeSet<NodeId> {
        self.connected_peers().into_iter().chain([self.identity().node]).collect()
    }

    /// Lets `service` answer what other members send with [`NodeHandle::ask_broker`]. It must not hold a handle,
    /// because the node would never be dropped.
    pub fn serve_brokers(&self, service: Arc<BrokerService>) {
        *self.shared.broker.lock() = Some(service);
    }

    /// Sends `request` to the broker of another member, and returns its answer: empty if that node has no broker
    /// yet. Only 16 RPCs to one node are open at a time, and the node's own questions need some of them.
    ///
    /// # Errors
    /// As [`Network::ask`](tidelog_consensus::transport::Network::ask).
    pub async fn ask_broker(&self, peer: NodeId, request: Bytes) -> Result<Bytes, TransportError> {
        let transport = self.transport().ok_or(TransportError::UnknownNode { node: peer })?;
        transport.ask(peer, Question::Broker(OpaqueBytes(request)).to_bytes()).await
    }

    /// The answer to [`Question::Broker`].
    pub(super) async fn answer_broker(&self, request: Bytes) -> Bytes {
        let service = self.shared.broker.lock().clone();
        match service {
            Some(service) => service(request).await,
            None => Bytes::new(),
        }
    }

    /// The answers to [`Question::Keys`] that arrive `within` this time, up to one that `suffices`.
    pub(crate) async fn key_reports(
        &self,
        within: Duration,
        suffices: fn(&KeyReport) -> bool,
    ) -> BTreeMap<NodeId, KeyReport> {
        let mut reports = BTreeMap::new();
        let asked = self.ask_peers(Question::Keys, |peer, report: KeyReport| {
            suffices(reports.entry(peer).or_insert(report)).then_some(())
        });
        self.shared.executor.timeout(within, asked).await.unwrap_or_default();
        reports
    }

    /// Asks one node. `None` without a valid answer `within` this time.
    pub(super) async fn ask<A: Field>(
        &self,
        peer: NodeId,
        question: Question,
        within: Duration,
    ) -> Option<A> {
        let answer = self.transport()?.ask(peer, question.to_bytes());
        A::from_bytes(&self.shared.executor.timeout(within, answer).await.ok()?.ok()?).ok()
    }

    /// Asks all connected members at once, and passes each valid answer to `take` until that returns
    /// something. Starts no tasks, so nothing holds the node after the caller has stopped waiting.
    pub(super) async fn ask_peers<A: Field, T>(
        &self,
        question: Question,
        mut take: impl FnMut(NodeId, A) -> Option<T>,
    ) -> Option<T> {
        let transport = self.transport()?;
        let question = question.to_bytes();
        let peers = self.connected_peers().into_iter();
        let mut open: Vec<_> = peers.map(|peer| (peer, transport.ask(peer, question.clone()))).collect();
        poll_fn(|context| {
            let mut found = None;
            open.retain_mut(|(peer, asked)| {
                let Poll::Ready(answer) = asked.as_mut().poll(context) else { return true };
                found = found.take().or_else(|| take(*peer, A::from_bytes(&answer.ok()?).ok()?));
                false
            });
            if found.is_some() || open.is_empty() { Poll::Ready(found) } else { Poll::Pending }
        })
        .await
    }
}

#[cfg(test)]
mod tests;
