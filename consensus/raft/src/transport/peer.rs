//! The state of one peer: where it is dialled, the connection in use, and whether it is a member, whose raft
//! messages this node accepts.
//!
//! Not here: who changes that state (`super::pairing`), and the rules for it (`super::link`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_engine::directory::identity::Identity;
use tidelog_wire::address::Address;
use tidelog_wire::ids::NodeId;
use tokio::sync::{Semaphore, watch};

use super::directory::{Directory, NodeStart};
use super::error::TransportError;
use super::lanes::{LaneStream, Outbox};
use super::link::{LinkFacts, admit, judge};
use super::network::{DropReason, LinkCounts};
use super::pieces::Pieces;

/// Limit of open RPCs to one peer.
const ASKS_MAX: usize = 16;

/// What to do while a peer is not connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// Dial it at all these addresses.
    Dial(Vec<Address>),
    /// Wait until it dials.
    Wait,
    /// The peer was removed.
    Gone,
}

/// State of one peer.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) node: NodeId,
    pub(super) route: watch::Sender<Route>,
    /// Whether a task keeps it connected.
    kept: AtomicBool,
    state: Mutex<PeerState>,
    /// Held while a connection is taken into use, checked or dropped, and while the events are
    /// reported. So the events come in order.
    pub(super) turn: tokio::sync::Mutex<()>,
    pub(super) connected: watch::Sender<bool>,
    /// Limits concurrent bulk transfers from this peer.
    pub(super) fetches: Arc<Semaphore>,
    /// Limits open RPCs to this peer.
    pub(super) asks: Semaphore,
}

#[derive(Debug, Default)]
pub(super) struct PeerState {
    pub(super) link: Option<Link>,
    pub(super) seen: Option<NodeStart>,
    /// Number of the newest connection.
    pub(super) serial: u64,
    /// The last logged reason why the peer is a guest.
    logged: String,
}

/// The connection in use.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) serial: u64,
    pub(super) facts: LinkFacts,
    pub(super) connection: quinn::Connection,
    pub(super) outbox: Outbox,
    pub(super) member: Arc<AtomicBool>,
}

impl Link {
    pub(super) fn is_member(&self) -> bool {
        self.member.load(Ordering::Acquire)
    }
}

impl Peer {
    pub(super) fn new(node: NodeId, fetched_max: usize) -> Self {
        Self {
            node,
            route: watch::Sender::new(Route::Wait),
            kept: AtomicBool::new(false),
            state: Mutex::default(),
            turn: tokio::sync::Mutex::new(()),
            connected: watch::Sender::new(false),
            fetches: Arc::new(Semaphore::new(fetched_max)),
            asks: Semaphore::new(ASKS_MAX),
        }
    }

    /// Sets where the peer can be dialled.
    pub(super) fn set_route(&self, route: Route) {
        self.route.send_if_modified(|now| {
            let is_new = *now != route;
            *now = route;
            is_new
        });
    }

    /// Whether the caller must start the task that keeps the peer connected. Returns true once.
    pub(super) fn begins_dialling(&self) -> bool {
        !self.kept.swap(true, Ordering::AcqRel)
    }

    pub(super) fn is_connected(&self) -> bool {
        *self.connected.borrow()
    }

    /// Whether the peer is a member, on a connection that is not closed.
    pub(super) fn is_connected_member(&self) -> bool {
        let state = self.state();
        state.link.as_ref().is_some_and(|link| link.is_member() && link.connection.close_reason().is_none())
    }

    pub(super) fn state(&self) -> MutexGuard<'_, PeerState> {
        self.state.lock()
    }

    pub(super) fn push(&self, stream: LaneStream, head: Bytes, message: Pieces) -> Result<(), DropReason> {
        let mut state = self.state();
        let link = state.link.as_mut().ok_or(DropReason::NotConnected)?;
        if !link.is_member() {
            return Err(DropReason::Guest);
        }
        if link.outbox.push(stream, head, message) { Ok(()) } else { Err(DropReason::Full) }
    }

    /// What QUIC has counted on the connection, if the peer is a member.
    pub(super) fn counts(&self) -> Option<LinkCounts> {
        let (serial, connection) = {
            let state = self.state();
            let link = state.link.as_ref().filter(|link| link.is_member())?;
            (link.serial, link.connection.clone())
        };
        let path = connection.stats().path;
        Some(LinkCounts {
            node: self.node,
            connection: serial,
            round_trip: path.rtt,
            sent_packets: path.sent_packets,
            lost_packets: path.lost_packets,
        })
    }

    pub(super) fn connection(&self) -> Option<quinn::Connection> {
        self.state().link.as_ref().map(|link| link.connection.clone())
    }

    /// The connected peer, and whether it is a member.
    pub(super) fn hello(&self) -> Option<(Identity, bool)> {
        self.state().link.as_ref().map(|link| (link.facts.peer, link.is_member()))
    }

    /// Closes the connection, so that new hellos are exchanged.
    pub(super) fn disconnect(&self, cause: &TransportError) {
        if let Some(connection) = self.connection() {
            close(&connection, cause);
        }
    }

    /// Whether to use this connection, and whether its peer is a member.
    pub(super) fn admits(
        &self,
        directory: &Directory,
        facts: &LinkFacts,
    ) -> Result<Result<(), TransportError>, TransportError> {
        let state = self.state();
        let standing = judge(facts, directory, state.seen.as_ref());
        let current = state.link.as_ref().map(|link| (&link.facts, link.is_member()));
        admit(facts, standing.is_ok(), current)?;
        Ok(standing)
    }

    pub(super) fn log_guest(&self, cause: &TransportError) {
        let text = cause.to_string();
        let mut state = self.state();
        if state.logged != text {
            tracing::warn!(node = %self.node, "treating a peer as a guest: {text}");
            state.logged = text;
        }
    }
}

/// Closes a connection, and tells the peer why.
pub(super) fn close(connection: &quinn::Connection, cause: &TransportError) {
    connection.close(cause.close_code(), cause.to_string().as_bytes());
}
