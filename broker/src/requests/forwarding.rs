//! Takes a request to the node that must answer it, so that one node can serve the whole cluster.
//!
//! 1. This node tries the request itself.
//! 2. If the error names a leader, the request goes there over the connection between the nodes. If it names
//!    none, the next connected member gets it, because that one may have a replica.
//! 3. The receiver answers with the permissions of the client. It trusts the sender about who that is, as it
//!    trusts every member with the raft log. It checks the client's certificate against its own revocations.
//!
//! A request is sent again only if the error says that nothing was done. So no change happens twice.
//!
//! The node's own questions, such as the confirmation of its catalogue, share the RPCs to a peer with these
//! requests. So only a few of them are open at a time.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_consensus::transport::TransportError;
use tidelog_node::runtime::BrokerService;
use tidelog_wire::ids::NodeId;
use tidelog_wire::protocol::{Answer, ErrorCode, ErrorReply, Forwarded, QueueRequest, Request, Retry};

use crate::effects::Deadline;
use crate::transactions::peers;
use crate::{Broker, BrokerError, Shared};

/// Most forwarded requests that are open to one node.
pub(crate) const OPEN_MAX: usize = 4;
/// Largest payload of a forwarded request, except for dead letters.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 2 << 20;
/// Largest answer, except for dead letters. Release 0.1 takes no more.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// How long a request is repeated. That is enough for an election.
const RETRIES_MAX: Duration = Duration::from_secs(3);
/// Longest wait for a quota.
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(50);

impl Broker {
    /// Answers a request on the node that must do so: the leader or the coordinator. Only `Produce` has a `payload`,
    /// of at most 2 MiB. Repeats the request for 3 s while no node can take it.
    ///
    /// Records count for the client's quota on this node, because a wait on the leader would block other forwarded requests.
    pub async fn call(&self, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        let asked = (request, payload.len());
        self.within_quota(asked, QUOTA_WAIT_MAX, |request| Box::pin(self.route(request, payload))).await
    }

    /// As [`Broker::call`], for a request that has passed its quota.
    pub(crate) async fn route(&self, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        let effects = &self.shared.effects;
        let (deadline, mut node, mut is_hinted) = (effects.after(RETRIES_MAX), self.node(), false);
        let mut refused: Option<(NodeId, ErrorReply)> = None;
        loop {
            let error = match self.call_with(node, request.clone(), payload.clone()).await {
                Err(error) if is_worth_repeating(&error) => error,
                answered => return answered,
            };
            if effects.has_passed(deadline) || self.is_stopping() {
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
            let connected = self.connected();
            let next = connected.iter().find(|other| **other > node).or(connected.first()).copied();
            is_hinted = error.leader().is_some();
            node = error.leader().or(next).unwrap_or(node);
        }
    }

    /// Lets one node answer a request, once.
    pub async fn call_node(&self, node: NodeId, request: Request) -> Result<Answer, ErrorReply> {
        self.call_with(node, request, Bytes::new()).await
    }

    /// Lets this node and all connected members answer a request at the same time. Returns the answers that came
    /// `within` this time, ordered by node. Errors are left out.
    pub async fn call_all(&self, request: Request, within: Duration) -> Vec<(NodeId, Answer)> {
        let effects = &self.shared.effects;
        let deadline = effects.after(within);
        let turn = effects.by(deadline, self.shared.forwarding.acquire()).await;
        let mut nodes = self.connected();
        nodes.retain(|node| turn.is_some() || *node == self.node());
        self.send_all(nodes, &request, deadline).await
    }

    /// Lets `nodes` answer, without waiting for a turn. Returns the answers that arrive in time.
    pub(crate) async fn send_all(
        &self,
        nodes: BTreeSet<NodeId>,
        request: &Request,
        deadline: Deadline,
    ) -> Vec<(NodeId, Answer)> {
        let effects = &self.shared.effects;
        let ask = |node| {
            let asked = self.send(node, request.clone(), Bytes::new());
            async move { Some((node, effects.by(deadline, asked).await?.ok()?)) }
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect()
    }

    async fn call_with(&self, node: NodeId, request: Request, payload: Bytes) -> Result<Answer, ErrorReply> {
        if node == self.node() {
            return self.send(node, request, payload).await;
        }
        let turn = self.shared.effects.timeout(RETRIES_MAX, self.shared.forwarding.acquire()).await;
        let _turn = turn.map_err(|_| not_reached(node))?;
        self.send(node, request, payload).await
    }

    /// Lets `node` answer, without waiting for a turn.
    pub(crate) async fn send(
        &self,
        node: NodeId,
        request: Request,
        payload: Bytes,
    ) -> Result<Answer, ErrorReply> {
        if payload.len() > PAYLOAD_BYTES_MAX && !has_letters(&request) {
            let reason = format!("it has {} bytes, the limit is {PAYLOAD_BYTES_MAX}", payload.len());
            return Err(BrokerError::InvalidRequest { reason }.reply());
        }
        if node == self.node() {
            return self.answer_with(request, payload).await.map_err(|error| error.reply());
        }
        let unanswered = match request.has_side_effects() {
            true => BrokerError::NoAnswer { node, what: request.name() }.reply(),
            false => not_reached(node),
        };
        let forwarded = Forwarded {
            principal: self.principal.clone(),
            certificate: self.certificate,
            request,
            payload: payload.to_vec(),
        };
        let invalid = |reason: String| BrokerError::InvalidRequest { reason }.reply();
        let bytes = forwarded.encode().map_err(|error| invalid(error.to_string()))?;
        match self.open().map_err(|error| error.reply())?.ask_broker(node, bytes).await {
            Ok(answer) if answer.is_empty() => Err(not_reached(node)),
            Ok(answer) => Forwarded::decode_answer(&answer).unwrap_or(Err(unanswered)),
            // The request was not sent, or the receiver refused it unread.
            Err(
                TransportError::NotConnected { .. }
                | TransportError::UnknownNode { .. }
                | TransportError::BulkRefused { .. },
            ) => Err(not_reached(node)),
            Err(_) => Err(unanswered),
        }
    }

    async fn answer_with(&self, request: Request, payload: Bytes) -> Result<Answer, BrokerError> {
        if let Request::Queues(request) = request {
            return self.queues().answer(request, payload).await;
        }
        let Request::Produce { .. } = request else { return self.answer(request).await };
        self.with_certificate(self.certificate).append(&request, payload).await.await.map(Answer::from)
    }
}

/// Answers the requests that other nodes forward. The answer is empty if nothing was done.
pub(crate) fn service(shared: Weak<Shared>) -> Arc<BrokerService> {
    Arc::new(move |bytes| {
        let own = shared.upgrade().map(|shared| Arc::new(Broker::of(shared)));
        Box::pin(async move {
            if bytes.first() == Some(&peers::FIRST_BYTE) {
                let Some(coordinator) = own.and_then(|own| own.shared.transactions.get().cloned()) else {
                    return Bytes::new();
                };
                return coordinator.answer(&bytes).await;
            }
            let (Some(own), Ok(forwarded)) = (own, Forwarded::decode(&bytes)) else { return Bytes::new() };
            let Forwarded { principal, certificate, request, payload } = forwarded;
            let (node, what, is_unlimited) = (own.node(), request.name(), has_letters(&request));
            let broker = principal.map_or_else(|| Arc::clone(&own), |client| own.serve_as(client));
            let broker = broker.with_certificate(certificate);
            let answer = broker.answer_with(request, payload.into()).await.map_err(|error| error.reply());
            let encoded = Forwarded::encode_answer(&answer)
                .ok()
                .filter(|bytes| is_unlimited || bytes.len() <= ANSWER_BYTES_MAX);
            let too_long =
                || Forwarded::encode_answer(&Err(BrokerError::NoAnswer { node, what }.reply())).ok();
            encoded.or_else(too_long).unwrap_or_default()
        })
    })
}

/// Whether nothing was done, and the same bytes may succeed later. Only the client has an intact copy of a corrupt batch.
pub(crate) const fn is_worth_repeating(error: &ErrorReply) -> bool {
    let is_corrupt = matches!(error.code, ErrorCode::CorruptBatch);
    !is_corrupt && matches!(error.retry, Retry::Here { .. } | Retry::Leader)
}

/// Whether the request or its answer has dead letters, which are as large as their records.
const fn has_letters(request: &Request) -> bool {
    matches!(request, Request::Queues(QueueRequest::WriteLetters { .. } | QueueRequest::ReadLetters { .. }))
}

fn not_reached(node: NodeId) -> ErrorReply {
    BrokerError::NotReady { what: format!("the connection to node {node}") }.reply()
}
