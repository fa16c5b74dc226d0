//! The state that all tasks of a transport share: its endpoint, its peers, its limits and its open echoes
//! (messages that measure a round trip).
//!
//! Not here: the tasks (`super::pairing`, `super::session`), and the start (`super::quic`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tidelog_engine::directory::identity::Identity;
use tidelog_tls::{Credentials, TlsError};
use tidelog_wire::address::Address;
use tidelog_wire::certificates::Revocations;
use tidelog_wire::ids::NodeId;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::directory::{Directory, KnownIncarnation};
use super::error::STOPPING;
use super::frames::{Kind, encode_head};
use super::hello::HelloFrame;
use super::lanes::LaneStream;
use super::network::{AskSource, BulkSource, DropReason};
use super::peer::{Peer, Route};
use super::pieces::Pieces;
use super::resolve::Resolver;
use super::settings::{PeerEvents, TransportTuning};
use crate::core::Lane;
use crate::metrics::TransportMetrics;

/// Limit of concurrent handshakes for accepted connections. More connections are refused.
pub(super) const HANDSHAKES_MAX: usize = 64;
/// Limit of known nodes and guests. More guests are refused.
const PEERS_MAX: usize = 2048;
/// Limit of open echoes of one node.
const UNDER_WAY_MAX: usize = 64;

/// State shared by all tasks of a transport.
pub(super) struct TransportState {
    pub(super) hello: Identity,
    /// Random number of this process. It is part of the hello.
    pub(super) session: u64,
    pub(super) endpoint: quinn::Endpoint,
    /// The smaller one of the two buffers of its socket.
    pub(super) socket_buffer_bytes: Option<u64>,
    pub(super) credentials: Credentials,
    /// The revoked certificates of the directory. Each session waits for a change.
    pub(super) revoked: watch::Sender<Arc<Revocations>>,
    /// The peers that have refused the last connection because another machine has the id of this node.
    pub(super) id_taken_at: watch::Sender<BTreeSet<NodeId>>,
    pub(super) tuning: TransportTuning,
    pub(super) events: Arc<dyn PeerEvents>,
    pub(super) bulk: Arc<dyn BulkSource>,
    pub(super) asks: Arc<dyn AskSource>,
    /// Configured addresses.
    pub(super) seeds: BTreeMap<NodeId, Address>,
    pub(super) resolver: Arc<dyn Resolver>,
    pub(super) directory: RwLock<Directory>,
    pub(super) peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) metrics: Arc<TransportMetrics>,
    pub(super) bulk_slots: Semaphore,
    pub(super) ask_slots: Semaphore,
    pub(super) handshake_slots: Arc<Semaphore>,
    /// Until this time, failures of accepted connections are logged at debug level only.
    pub(super) no_warning_before: Mutex<Option<Instant>>,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) echoes: Echoes,
    pub(super) stopping: watch::Sender<bool>,
}

impl std::fmt::Debug for TransportState {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Transport").field("hello", &self.hello).finish_non_exhaustive()
    }
}

impl TransportState {
    pub(super) fn directory(&self) -> RwLockReadGuard<'_, Directory> {
        self.directory.read()
    }

    pub(super) fn peers(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.peers.read()
    }

    fn peers_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<NodeId, Arc<Peer>>> {
        self.peers.write()
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers().get(&node).cloned()
    }

    /// The peer with this node id. Adds an unknown node as a guest; `None` if there are too many.
    pub(super) fn peer_or_guest(&self, node: NodeId) -> Option<Arc<Peer>> {
        let mut peers = self.peers_mut();
        if !peers.contains_key(&node) && peers.len() >= PEERS_MAX {
            return None;
        }

        let fetched_max = self.tuning.bulk_fetched_max;
        let peer = peers.entry(node).or_insert_with(|| Arc::new(Peer::new(node, fetched_max)));
        Some(Arc::clone(peer))
    }

    /// Removes an unknown peer after its connection has ended.
    pub(super) fn forget_guest(&self, peer: &Arc<Peer>) {
        let mut peers = self.peers_mut();
        let node = peer.node;
        let known = self.seeds.contains_key(&node) || self.directory().nodes.contains_key(&node);
        if !known && !peer.is_connected() && peers.get(&node).is_some_and(|kept| Arc::ptr_eq(kept, peer)) {
            peers.remove(&node);
            peer.set_route(Route::Gone);
        }
    }

    /// Decides where to dial a node.
    pub(super) fn route(&self, node: NodeId) -> Route {
        let directory = self.directory();
        let known = directory.nodes.get(&node);
        if known.is_some_and(|known| matches!(known.registration, KnownIncarnation::Removed(_))) {
            return Route::Wait;
        }

        let remembered = known.and_then(|known| known.address.as_ref());
        let configured = self.seeds.get(&node).filter(|address| Some(*address) != remembered);
        let addresses: Vec<_> = remembered.into_iter().chain(configured).cloned().collect();
        if addresses.is_empty() { Route::Wait } else { Route::Dial(addresses) }
    }

    /// The hello of this node.
    pub(super) fn introduction(&self, versions: (u16, u16)) -> HelloFrame {
        let directory = self.directory();
        let origin = directory.origin;
        let named_at = directory.named_at;
        HelloFrame { versions, hello: self.hello, session: self.session, origin, named_at }
    }

    /// Refuses a peer whose certificate is revoked. Call it before the connection can replace another one.
    pub(super) fn check_certificate(&self, connection: &quinn::Connection) -> Result<(), TlsError> {
        let peer = self.credentials.peer(connection)?;
        if self.revoked.borrow().contains_key(&peer.id) { Err(TlsError::revoked(&peer)) } else { Ok(()) }
    }

    /// Completes once the peer's certificate is revoked, or its authority is no longer trusted.
    pub(super) async fn certificate_ended(&self, connection: &quinn::Connection) -> TlsError {
        let peer = match self.credentials.peer(connection) {
            Ok(peer) => peer,
            Err(error) => return error,
        };
        let mut revoked = self.revoked.subscribe();
        tokio::select! {
            // The sender is in `self`, so waiting cannot fail.
            _ = revoked.wait_for(|revoked| revoked.contains_key(&peer.id)) => TlsError::revoked(&peer),
            error = self.credentials.distrusted(&peer) => error,
        }
    }

    pub(super) fn close(&self) {
        self.stopping.send_replace(true);
        self.endpoint.close(STOPPING, b"this node is stopping");
    }

    /// Queues a message for a peer. Counts dropped messages.
    pub(super) fn push(
        &self,
        to: NodeId,
        lane: Lane,
        kind: Kind,
        message: impl Into<Pieces>,
    ) -> Result<(), DropReason> {
        let message = message.into();
        let head = encode_head(kind, message.bytes()).ok_or(DropReason::TooLarge)?;
        let stream = LaneStream::of(lane, kind.group());
        let pushed = self.peers().get(&to).ok_or(DropReason::Unknown)?.push(stream, head, message);
        pushed.inspect_err(|dropped| {
            let counter = match dropped {
                DropReason::Full => self.metrics.dropped_full(),
                DropReason::Guest => self.metrics.dropped_guest(),
                DropReason::NotConnected | DropReason::Unknown | DropReason::TooLarge => {
                    self.metrics.dropped_down()
                }
            };
            counter.inc();
        })
    }

    /// Returns when the transport stops.
    pub(super) async fn stopped(&self) {
        let mut stopping = self.stopping.subscribe();
        // The sender is in `self`, so waiting cannot fail.
        if stopping.wait_for(|stopping| *stopping).await.is_err() {
            tracing::debug!("the stop signal was dropped");
        }
    }
}

/// The open echoes of this node.
#[derive(Debug, Default)]
pub(super) struct Echoes {
    state: Mutex<EchoState>,
}

#[derive(Debug, Default)]
struct EchoState {
    next: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<()>)>,
}

/// An open echo. Dropping it cancels the wait.
pub(super) struct PendingEcho<'a> {
    echoes: &'a Echoes,
    pub(super) number: u64,
}

impl Drop for PendingEcho<'_> {
    fn drop(&mut self) {
        self.echoes.locked().waiting.remove(&self.number);
    }
}

impl Echoes {
    fn locked(&self) -> MutexGuard<'_, EchoState> {
        self.state.lock()
    }

    pub(super) fn begin(&self, to: NodeId) -> Option<(PendingEcho<'_>, oneshot::Receiver<()>)> {
        let mut state = self.locked();
        if state.waiting.len() >= UNDER_WAY_MAX {
            return None;
        }

        let (tell, told) = oneshot::channel();
        let number = state.next;
        state.next = state.next.wrapping_add(1);
        state.waiting.insert(number, (to, tell));
        Some((PendingEcho { echoes: self, number }, told))
    }

    pub(super) fn answered(&self, from: NodeId, number: u64) {
        let mut state = self.locked();
        if state.waiting.get(&number).is_some_and(|(to, _)| *to == from)
            && let Some((_, tell)) = state.waiting.remove(&number)
        {
            // The caller may have stopped waiting.
            tell.send(()).unwrap_or_default();
        }
    }
}
