//! The traits through which the runtime of a node talks to other nodes.
//!
//! The simulator must be able to replace the real network by a network with faults. So the runtime knows only
//! these traits. Servers use [`Transport`](super::Transport), which implements them with QUIC.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use tidelog_engine::directory::identity::Identity;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId};
use tidelog_wire::limits::ENTRY_BYTES_MAX;

use super::directory::Directory;
use super::error::{ServeError, TransportError};
use super::frames::Fullness;
use super::pieces::Pieces;
use super::settings::PeerEvents;
use crate::core::Lane;
use crate::metrics::TransportMetrics;

/// A future on the heap, so that a trait object can return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Connects a starting node to the others.
pub trait Connector: fmt::Debug + Send + Sync + 'static {
    /// Connects the node with this hello. Peers may send to `receivers` from now on.
    fn connect(&self, hello: Identity, directory: Directory, receivers: Receivers) -> Arc<dyn Network>;
}

/// Receive what peers send to a node.
#[derive(Clone)]
pub struct Receivers {
    /// Receives connections and messages.
    pub events: Arc<dyn PeerEvents>,
    /// Serves bulk transfers.
    pub bulk: Arc<dyn BulkSource>,
    /// Handles RPCs.
    pub asks: Arc<dyn AskSource>,
}

/// The connections of one node to all others.
pub trait Network: fmt::Debug + Send + Sync + 'static {
    /// Queues a message. Never blocks, and does not report whether the message arrives.
    ///
    /// # Errors
    /// [`DropReason`]: the message was not queued. This is also counted.
    fn send(&self, to: NodeId, lane: Lane, group: GroupId, message: Pieces) -> Result<(), DropReason>;

    /// Tells all members that the disk of this node is full. Some may not receive it, so the caller
    /// repeats it.
    fn report_full_disk(&self, fullness: Fullness);

    /// Sends an RPC to a peer, member or guest, and returns the response. Waits if the limit of
    /// open RPCs to that peer is reached.
    ///
    /// # Errors
    /// - [`TransportError::NotConnected`][]: immediately.
    /// - [`TransportError::BulkRefused`]: with the peer's reason.
    /// - [`TransportError::Timeout`] or [`TransportError::Lost`]: no response came. The peer may
    ///   have executed the request.
    fn ask(&self, node: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, TransportError>>;

    /// Requests an object from a peer's [`BulkSource`], starting at byte `position`. Waits if the
    /// limit of transfers from this peer is reached. A transfer ends when its reader is dropped.
    ///
    /// # Errors
    /// - [`TransportError::NotConnected`][]: immediately.
    /// - [`TransportError::BulkRefused`]: with the peer's reason.
    /// - [`TransportError::Timeout`] or [`TransportError::Lost`]: no response came.
    fn fetch(
        &self,
        from: NodeId,
        request: Bytes,
        position: u64,
    ) -> BoxFuture<'_, Result<Box<dyn Transfer>, TransportError>>;

    /// Sends `payload` to a peer, and returns when it has come back.
    ///
    /// # Errors
    /// - [`TransportError::TooLarge`]: the payload exceeds [`ECHO_BYTES_MAX`](super::ECHO_BYTES_MAX).
    /// - [`TransportError::NotConnected`]: also if too many echoes are open or the queue is full.
    /// - [`TransportError::Timeout`]: after `within`.
    fn echo<'a>(
        &'a self,
        to: NodeId,
        payload: &'a [u8],
        within: Duration,
    ) -> BoxFuture<'a, Result<(), TransportError>>;

    /// Updates what this node knows about the cluster. Dials new and moved nodes, drops unknown
    /// ones, and checks again which peers are members.
    fn know(&self, directory: Directory);

    /// Closes all connections, so that new hellos are exchanged. Call it once when the catalogue
    /// lists this node for the first time: a peer with an older catalogue learns that only from a
    /// hello.
    fn introduce_anew(&self);

    /// All connected peers, and whether each is a member.
    fn reachable(&self) -> Vec<(Identity, bool)>;

    /// What the connection to each member has counted.
    fn links(&self) -> Vec<LinkCounts>;

    /// The smaller one of the buffers that the operating system has granted to the socket, if it tells.
    fn socket_buffer_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether a peer has refused the last connection because another machine has the id of this node.
    fn is_id_taken(&self) -> bool {
        false
    }

    /// The members that are connected now.
    fn connected(&self) -> Vec<Identity> {
        self.reachable().into_iter().filter_map(|(hello, member)| member.then_some(hello)).collect()
    }

    /// Metrics of the connections.
    fn metrics(&self) -> Arc<TransportMetrics>;

    /// Closes all connections and waits a short time for the peers to notice.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// The counters of one connection, since its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkCounts {
    /// The peer.
    pub node: NodeId,
    /// The number of the connection. The next one has another number.
    pub connection: u64,
    /// The current estimate, with the time that packets spend in queues of the network.
    pub round_trip: Duration,
    /// The packets that this node has sent.
    pub sent_packets: u64,
    /// The sent packets that the peer has not acknowledged in time.
    pub lost_packets: u64,
}

/// The data of one bulk transfer. Dropping it ends the transfer.
pub trait Transfer: Send {
    /// Returns the next bytes, at most 128 KiB. `None` at the end.
    ///
    /// # Errors
    /// - [`TransportError::BulkEnded`]: the peer stopped early.
    /// - [`TransportError::Timeout`]: no data arrived for too long.
    /// - [`TransportError::Lost`]: the connection broke.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TransportError>>;
}

/// Why a message was not queued. It will not arrive; raft sends it again if necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// The peer's queue for this lane is full.
    Full,
    /// The peer is not connected.
    NotConnected,
    /// The peer is a guest.
    Guest,
    /// The peer is unknown.
    Unknown,
    /// The message exceeds the limit of a frame. This is a bug in the caller.
    TooLarge,
}

/// Largest response in bytes. The largest ones answer forwarded requests of clients.
pub const ANSWER_BYTES_MAX: usize = ENTRY_BYTES_MAX;

/// The future response, or the reason for a refusal.
pub type AnswerFuture = Pin<Box<dyn Future<Output = Result<Bytes, ServeError>> + Send>>;

/// The sender of an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asker {
    /// From the peer's hello. Its certificate proves the node id.
    pub hello: Identity,
    /// The cluster origin that the peer knows, if any.
    pub origin: Option<Incarnation>,
    /// Whether the peer is a member.
    pub member: bool,
}

/// Handles RPCs.
pub trait AskSource: Send + Sync + 'static {
    /// Handles `request`. The response has at most [`ANSWER_BYTES_MAX`] bytes.
    fn ask(&self, asker: Asker, request: Bytes) -> AnswerFuture;
}

/// Serves bulk transfers.
pub trait BulkSource: Send + Sync + 'static {
    /// Opens the object that `request` names. This function and the returned object run on threads
    /// that may block.
    ///
    /// # Errors
    /// The reason. The peer gets its text.
    fn open(&self, peer: NodeId, request: Bytes) -> Result<Box<dyn BulkObject>, ServeError>;
}

/// An object of fixed length that peers can read.
pub trait BulkObject: Send + 'static {
    /// Length in bytes.
    fn total(&self) -> u64;

    /// Reads 1..=`bytes_max` bytes at `position`, which is less than [`BulkObject::total`].
    ///
    /// # Errors
    /// The transfer ends at this position.
    fn read(&mut self, position: u64, bytes_max: usize) -> io::Result<Bytes>;

    /// Counts bytes that were read against a bandwidth limit, and returns how long they must wait. Never blocks.
    fn delay(&self, _bytes: usize) -> Option<Duration> {
        None
    }
}
