//! A client may ask any node, but often only a leader or a coordinator can answer. So this module forwards a
//! request to the right node.
//!
//! 1. This node first tries the request itself.
//! 2. If the error names a leader, this node sends the request there, over the connection between the nodes.
//!    If the error names no leader, the next connected member gets the request, because that member may have
//!    a replica.
//! 3. The receiver answers with the permissions of the client, and gets the client's roles and address. It
//!    trusts the sender about the client's identity, as it trusts every member with the raft log. It checks
//!    the client's certificate against its own list of revocations.
//!
//! A request is sent again only if the error says that nothing was done. So no change happens twice.
//!
//! Forwarded requests share the RPCs to a peer with the node's own questions, such as the check that its
//! metadata is current. So only a few forwarded requests of clients are open at a time, and principals take
//! turns. Some requests between nodes, such as health reports and the parts of a search, do not wait for these
//! turns.
//!
//! Not here: which feature answers a request (`crate::requests`). Features call this module, so it knows none of them.

mod typed;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_consensus::transport::TransportError;
use tidelog_messages::access::Attributes;
use tidelog_messages::protocol::{
    Answer, Cluster, ErrorCode, ErrorReply, ForwardedRequest, PendingAnswer, QueueRequest, Request, Retry,
};
use tidelog_wire::ids::NodeId;

use crate::context::Context;
use crate::effects::BoxedFuture;
use crate::error::{BrokerError, not_ready};
use crate::fairness::FairSemaphore;

/// Most forwarded requests that are open to one node.
const OPEN_MAX: usize = 6;
/// Most of these that one principal has. So its slow requests leave turns for the others.
const OWN_OPEN_MAX: usize = 4;
/// Largest payload of a forwarded request, except for dead letters.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 2 << 20;
/// Largest answer, except for dead letters.
pub(crate) const ANSWER_BYTES_MAX: usize = 4 << 20;
/// How long a request is repeated. That is enough for an election.
pub(crate) const RETRIES_MAX: Duration = Duration::from_secs(3);
/// Pause before a request is repeated.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);

/// Answers requests on this node.
pub(crate) trait LocalHandler: Send + Sync {
    /// Answers `request` with the permissions of the caller of `context`.
    fn answer(
        self: Arc<Self>,
        context: Arc<Context>,
        request: Request,
        payload: Bytes,
    ) -> BoxedFuture<Result<Answer, BrokerError>>;
}

/// Forwards the requests of one caller.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarder<'a> {
    context: &'a Arc<Context>,
    shared: &'a ForwardingState,
}

/// The state of forwarding on this node, which all callers share. As a [`Cluster`], it has the permissions of the node itself.
#[derive(Debug)]
pub(crate) struct ForwardingState {
    own: Arc<Context>,
    local: Weak<dyn LocalHandler>,
    /// Turns for requests to other nodes.
    turns: FairSemaphore,
}

impl ForwardingState {
    pub(crate) fn new(own: &Arc<Context>, local: Weak<dyn LocalHandler>) -> Self {
        Self { own: Arc::clone(own), local, turns: FairSemaphore::with_share(OPEN_MAX, OWN_OPEN_MAX) }
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> Forwarder<'a> {
        Forwarder { context, shared: self }
    }

    /// For the node itself, which may do everything.
    pub(crate) const fn own(&self) -> Forwarder<'_> {
        self.serve(&self.own)
    }
}

impl Cluster for ForwardingState {
    type Error = ErrorReply;

    fn call(&self, request: Request, payload: Bytes) -> PendingAnswer<'_, ErrorReply> {
        Box::pin(self.own().route(request, payload))
    }

    fn send(&self, node: NodeId, request: Request) -> PendingAnswer<'_, ErrorReply> {
        Box::pin(self.own().send(node, request, Bytes::new()))
    }
}

impl Forwarder<'_> {
    /// Answers a request on the node that must do so. Repeats it for 3 s while no node can take it. Checks no quota.
    pub(crate) async fn route(self, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        let effects = self.context.effects();
        let deadline = effects.after(RETRIES_MAX);
        let mut node = self.context.node();
        let mut is_hinted = false;
        let mut refused: Option<(NodeId, ErrorReply)> = None;

        loop {
            let error = match self.call_with(node, request.clone(), payload.clone()).await {
                Err(error) if is_worth_repeating(&error) => error,
                answered => return answered,
            };
            if effects.has_passed(deadline) || self.context.is_stopping() {
                // A follower only names the leader, which has said why it refuses.
                let of_leader = refused.filter(|(by, _)| error.leader() == Some(*by));
                return Err(of_leader.map_or(error, |(_, reason)| reason));
            }
            if matches!(error.retry, Retry::Here { .. }) {
                refused = Some((node, error.clone()));
            }

            // Two nodes may name each other during an election.
            if is_hinted || error.leader().is_none() {
                effects.sleep(PAUSE).await;
            }

            let connected = self.context.connected();
            let next = connected.iter().find(|other| **other > node).or(connected.first()).copied();
            is_hinted = error.leader().is_some();
            node = error.leader().or(next).unwrap_or(node);
        }
    }

    /// Lets one node answer a request, once.
    pub(crate) async fn call_node(self, node: NodeId, request: Request) -> Result<Answer, ErrorReply> {
        self.call_with(node, request, Bytes::new()).await
    }

    /// Lets this node and all connected members answer a request at the same time. Returns the answers that came
    /// `within` this time, ordered by node. Errors are left out.
    pub(crate) async fn call_all(self, request: Request, within: Duration) -> Vec<(NodeId, Answer)> {
        let effects = self.context.effects();
        let deadline = effects.after(within);
        let turn = self.context.turn(&self.shared.turns, deadline).await;
        let mut nodes = self.context.connected();
        nodes.retain(|node| turn.is_some() || *node == self.context.node());

        let ask = |node| {
            let asked = self.send(node, request.clone(), Bytes::new());
            async move { Some((node, effects.by(deadline, asked).await?.ok()?)) }
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn call_with(self, node: NodeId, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        if node == self.context.node() {
            return self.send(node, request, payload).await;
        }

        let deadline = self.context.effects().after(RETRIES_MAX);
        let _turn = self.context.turn(&self.shared.turns, deadline).await.ok_or_else(|| not_reached(node))?;
        self.send(node, request, payload).await
    }

    /// Lets `node` answer, without waiting for a turn.
    pub(crate) async fn send(
        self,
        node: NodeId,
        request: Request,
        payload: Bytes,
    ) -> Result<Answer, ErrorReply> {
        if payload.len() > PAYLOAD_BYTES_MAX && !carries_records(&request) {
            let reason = format!("it has {} bytes, the limit is {PAYLOAD_BYTES_MAX}", payload.len());
            return Err(BrokerError::InvalidRequest { reason }.reply());
        }
        if node == self.context.node() {
            let local = self.shared.local.upgrade().ok_or_else(|| not_reached(node))?;
            let answered = local.answer(Arc::clone(self.context), request, payload).await;
            return answered.map_err(|error| error.reply());
        }

        let unanswered = match request.has_side_effects() {
            true => BrokerError::NoAnswer { node, what: request.description() }.reply(),
            false => not_reached(node),
        };
        let forwarded = ForwardedRequest {
            principal: self.context.principal.clone(),
            certificate: self.context.certificate,
            request,
            payload: payload.to_vec(),
            is_observer: self.context.is_observer(),
            attributes: Attributes {
                roles: self.context.roles(),
                address: self.context.address.map(|address| address.ip()),
            },
        };

        let invalid = |reason: String| BrokerError::InvalidRequest { reason }.reply();
        let bytes = forwarded.encode().map_err(|error| invalid(error.to_string()))?;
        match self.context.open().map_err(|error| error.reply())?.ask_broker(node, bytes).await {
            Ok(answer) if answer.is_empty() => Err(not_reached(node)),
            Ok(answer) => ForwardedRequest::decode_answer(&answer).unwrap_or(Err(unanswered)),
            // The request was not sent, or the receiver refused it unread.
            Err(
                TransportError::NotConnected { .. }
                | TransportError::UnknownNode { .. }
                | TransportError::BulkRefused { .. },
            ) => Err(not_reached(node)),
            Err(_) => Err(unanswered),
        }
    }
}

/// Whether nothing was done, and the same bytes may succeed later. Only the client has an intact copy of a corrupt batch.
pub(crate) const fn is_worth_repeating(error: &ErrorReply) -> bool {
    let is_corrupt = matches!(error.code, ErrorCode::CorruptBatch);
    !is_corrupt && matches!(error.retry, Retry::Here { .. } | Retry::Leader)
}

/// Whether the request or its answer has jobs, dead letters or results of a search, which are as large as their records.
pub(crate) const fn carries_records(request: &Request) -> bool {
    use QueueRequest::{ReadLetters, Take, WriteLetters};
    matches!(
        request,
        Request::Queues(WriteLetters { .. } | ReadLetters { .. } | Take(_)) | Request::Search(_)
    )
}

fn not_reached(node: NodeId) -> ErrorReply {
    not_ready!("the connection to node {node}").reply()
}
