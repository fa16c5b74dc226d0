//! RPCs and transfers of snapshots between two connected nodes.

use std::time::Duration;

use bytes::Bytes;
use tidelog_consensus::transport::{
    Asker, BoxFuture, BulkObject, Receivers, RemoteEnd, Transfer, TransportError,
};
use tidelog_node::runtime::Executor;
use tidelog_wire::ids::NodeId;
use tidelog_wire::lengths::narrow;
use tokio::sync::oneshot;

use super::messages::control_lane;
use super::wire::Stream;
use super::{Link, Peer};
use crate::environment::processes::Process;
use crate::node::Report;

/// Most bytes that a transfer returns at once.
const PIECE_BYTES: usize = 16 << 10;
/// Of a thousand pieces, this many interrupt their transfer.
const INTERRUPTED_PERMILLE: u64 = 60;
/// Pause before a node tries a direction again that is cut.
const CUT_PAUSE: u64 = 50_000;
/// After this time a caller learns that the other node is gone.
const GIVE_UP: Duration = Duration::from_secs(1);

/// The node that serves a request.
struct Server {
    process: Process<Report>,
    receivers: Receivers,
    /// What the server knows about the caller.
    caller: Peer,
    /// Number of the connection.
    serial: u64,
}

/// The connection and the stream of a call.
#[derive(Clone, Copy)]
struct Route {
    serial: u64,
    stream: Stream,
}

impl Link {
    /// A new stream of the connection with this number.
    fn open_stream(&self, serial: u64) -> Route {
        let mut state = self.links.state();
        state.calls += 1;
        Route { serial, stream: Stream::Call(state.calls) }
    }

    /// The other end of the connection to `node`.
    fn server(&self, node: NodeId) -> Result<Server, TransportError> {
        let state = self.links.state();
        let own = state.ends.get(&self.node).filter(|own| own.process.number == self.process.number);
        let serial = own.and_then(|own| own.peers.get(&node)).map(|peer| peer.serial);
        let server = serial.and_then(|serial| {
            let end = state.ends.get(&node)?;
            let caller = end.peers.get(&self.node).copied().filter(|peer| peer.serial == serial)?;
            Some(Server { process: end.process.clone(), receivers: end.receivers.clone(), caller, serial })
        });
        server.ok_or(TransportError::NotConnected { node })
    }

    /// Waits as long as a message needs in one direction. QUIC repeats lost packets, so a message is
    /// lost only with its connection.
    async fn travel(
        &self,
        from: NodeId,
        to: NodeId,
        route: Route,
        bytes: usize,
    ) -> Result<(), TransportError> {
        let Route { serial, stream } = route;
        let node = if from == self.node { to } else { from };
        loop {
            let now = self.process.time();
            let queued = self.links.state().transmit(from, to, stream, bytes, now);
            let delay = self.links.state().arrivals(from, to).first().copied();
            let arrival = queued.zip(delay).map(|(queued, delay)| queued + delay);
            self.process.sleep(Duration::from_micros(arrival.unwrap_or(CUT_PAUSE))).await;
            if self.server(node)?.serial != serial {
                return Err(TransportError::NotConnected { node });
            }
            if arrival.is_some() {
                return Ok(());
            }
        }
    }

    /// Sends an RPC and returns the answer.
    pub(super) async fn call(&self, node: NodeId, request: Bytes) -> Result<Bytes, TransportError> {
        let Server { process, receivers, caller, serial } = self.server(node)?;
        let route = self.open_stream(serial);
        self.travel(self.node, node, route, request.len()).await?;

        let (done, answer) = oneshot::channel();
        let asker = Asker { hello: caller.facts.peer, origin: caller.facts.origin, member: caller.is_member };
        process.spawn(Box::pin(async move {
            let answer = receivers.asks.ask(asker, request).await;
            // The caller may have given up.
            drop(done.send(answer.map_err(|reason| reason.to_string())));
        }));

        // From here on the peer may have executed the request, which `NotConnected` would deny.
        let unanswered = || TransportError::Timeout {
            peer: RemoteEnd::Node(node),
            action: "answer a request",
            limit: GIVE_UP,
        };
        let answer = answer.await;
        let Some(answer) = answer.ok().filter(|_| !self.loses_answer()) else {
            self.process.sleep(GIVE_UP).await;
            return Err(unanswered());
        };
        let bytes = answer.as_ref().map_or(0, Bytes::len);
        self.travel(node, self.node, route, bytes).await.map_err(|_| unanswered())?;
        answer.map_err(|reason| TransportError::BulkRefused { node, reason })
    }

    /// Sends an echo, and returns when it has come back. A paused process answers when it continues.
    pub(super) async fn round_trip(&self, node: NodeId, within: Duration) -> Result<(), TransportError> {
        let Server { process, serial, .. } = self.server(node)?;
        let route = Route { serial, stream: Stream::Lane(control_lane()) };
        let there_and_back = async {
            self.travel(self.node, node, route, 0).await?;
            let (done, answer) = oneshot::channel();
            process.spawn(Box::pin(async move { done.send(()).unwrap_or_default() }));
            answer.await.map_err(|_| TransportError::NotConnected { node })?;
            self.travel(node, self.node, route, 0).await
        };

        let late =
            TransportError::Timeout { peer: RemoteEnd::Node(node), action: "answer an echo", limit: within };
        let executor: &dyn Executor = &self.process;
        executor.timeout(within, there_and_back).await.unwrap_or(Err(late))
    }

    /// Starts a transfer.
    pub(super) async fn open(
        &self,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> Result<Box<dyn Transfer>, TransportError> {
        let Server { receivers, serial, .. } = self.server(from)?;
        let route = self.open_stream(serial);
        self.travel(self.node, from, route, request.len()).await?;
        let object = receivers.bulk.open(self.node, request);
        let object = object
            .map_err(|reason| TransportError::BulkRefused { node: from, reason: reason.to_string() })?;
        self.process.report(Report::Fetches { from });
        Ok(Box::new(Pieces { link: self.clone(), from, route, object, position }))
    }

    /// Whether the connection ends before the answer to an RPC arrives.
    fn loses_answer(&self) -> bool {
        let mut state = self.links.state();
        let permille = state.settings.answer_loss_permille;
        let loses = permille > 0 && !state.calm && state.chance.permille(permille);
        state.counts.lost_answers = state.counts.lost_answers.saturating_add(u64::from(loses));
        loses
    }

    /// Whether the network interrupts a transfer now.
    fn interrupts(&self) -> bool {
        let mut state = self.links.state();
        let interrupts = !state.calm && state.chance.permille(INTERRUPTED_PERMILLE);
        state.counts.interrupted = state.counts.interrupted.saturating_add(u64::from(interrupts));
        interrupts
    }
}

/// A transfer.
struct Pieces {
    link: Link,
    from: NodeId,
    route: Route,
    object: Box<dyn BulkObject>,
    position: u64,
}

impl Transfer for Pieces {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TransportError>> {
        Box::pin(async move {
            let node = self.from;
            let position = self.position;
            let total = self.object.total();
            let piece_bytes = narrow(total.saturating_sub(position)).min(PIECE_BYTES);
            self.link.travel(self.from, self.link.node, self.route, piece_bytes).await?;

            let ended = || TransportError::BulkEnded { node, position, total };
            if self.link.interrupts() {
                return Err(ended());
            }
            if position >= total {
                return Ok(None);
            }

            let bytes = self.object.read(position, PIECE_BYTES).map_err(|_| ended())?;
            if let Some(delay) = self.object.delay(bytes.len()) {
                self.link.process.sleep(delay).await;
            }
            self.position = self.position.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
            Ok(Some(bytes))
        })
    }
}
