//! Configuration of a transport, and the events that it reports.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::VarInt;
use tidelog_engine::directory::identity::Identity;
use tidelog_tls::Credentials;
use tidelog_wire::address::Address;
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::limits::{MIB, PEER_FRAME_BYTES_MAX, STREAM_WINDOW_BYTES};

use super::directory::Directory;
use super::error::TransportError;
use super::frames::Fullness;
use super::lanes::APPEND_STREAMS_MAX;
use super::resolve::Resolver;
use crate::core::Lane;

/// Configuration of a transport.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Address on which peers reach this node (UDP).
    pub listen: SocketAddr,
    /// Identity of this node.
    pub hello: Identity,
    /// Random number of this process.
    pub session: u64,
    /// This node's certificate and the trusted authority.
    pub credentials: Credentials,
    /// Seeds: nodes to dial in addition to those in the catalogue. An entry for this node is
    /// ignored.
    pub peers: BTreeMap<NodeId, Address>,
    /// Resolves the host names in peer addresses.
    pub resolver: Arc<dyn Resolver>,
    /// What this node knows about the cluster at the start.
    pub directory: Directory,
    /// Limits and timeouts.
    pub tuning: TransportTuning,
}

/// Limits and timeouts of a transport. The defaults are for a server.
#[derive(Clone, Copy, Debug)]
pub struct TransportTuning {
    /// Time without traffic after which a connection is probed.
    pub keep_alive: Duration,
    /// Time without traffic after which a connection is closed.
    pub idle: Duration,
    /// Timeout for a dial, and for the exchange of hellos.
    pub handshake: Duration,
    /// First and longest pause between two dials.
    pub redial: (Duration, Duration),
    /// Limit of queued frames per peer and stream. More frames are dropped.
    pub queue_frames_max: usize,
    /// Limit of bytes per peer and lane that the peer has not received. Streams that hold little may double it.
    pub queue_bytes_max: usize,
    /// Bytes that one stream may send before the receiver has read them.
    pub stream_window_bytes: usize,
    /// Limit of bulk transfers served at the same time. More are refused.
    pub bulk_served_max: usize,
    /// Limit of bulk transfers from one peer at the same time. More have to wait.
    pub bulk_fetched_max: usize,
    /// Time without data after which a bulk transfer is cancelled.
    pub bulk_stall: Duration,
}

impl Default for TransportTuning {
    fn default() -> Self {
        Self {
            keep_alive: Duration::from_millis(100),
            idle: Duration::from_secs(1),
            handshake: Duration::from_secs(1),
            redial: (Duration::from_millis(20), Duration::from_millis(500)),
            queue_frames_max: 4096,
            queue_bytes_max: 64 * MIB,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            bulk_served_max: 3,
            bulk_fetched_max: 3,
            bulk_stall: Duration::from_secs(10),
        }
    }
}

/// Receives events about peers. The transport's own tasks call it, so it must not block: drop a
/// message that cannot be taken at once, as the network might have done.
///
/// For each peer the order is `up`, messages, `down`, `up` and so on. Guests are not reported. The
/// messages of one lane and group arrive in the order in which they were sent. Messages are missing if a
/// queue was full or a connection broke.
pub trait PeerEvents: Send + Sync + 'static {
    /// A member is connected, and messages can be sent in both directions.
    fn up(&self, peer: &Identity);
    /// A peer sent a message. Its certificate proves `from`; the bytes are not checked further.
    fn message(&self, from: NodeId, lane: Lane, group: GroupId, bytes: Bytes);
    /// A peer reports that its disk is full. It repeats that as long as it is true.
    fn disk_full(&self, from: NodeId, fullness: Fullness);
    /// The connection was lost, or the peer is no longer a member. Recent messages may be lost.
    fn down(&self, node: NodeId, cause: &TransportError);
}

/// Unidirectional streams that a peer may open: the control lane, and those of the append lane.
const UNIDIRECTIONAL_STREAMS: u32 = 1 + APPEND_STREAMS_MAX;
/// Bidirectional streams that a peer may open: bulk transfers, RPCs and the hello.
const BIDIRECTIONAL_STREAMS: u32 = 24;

const _: () = assert!(PEER_FRAME_BYTES_MAX <= STREAM_WINDOW_BYTES, "a frame must fit into a stream window");

impl TransportTuning {
    pub(super) fn quic(&self) -> Arc<quinn::TransportConfig> {
        // All streams share the windows of the connection. So these have space for all that the append lane holds, for
        // transfers that nobody reads, and for one stream each of the control lane and of RPCs.
        let bytes = |count: usize| VarInt::try_from(count).unwrap_or(VarInt::MAX);
        let window = |transfers: usize| {
            let streams = self.stream_window_bytes.saturating_mul(transfers.saturating_add(2));
            bytes(self.queue_bytes_max.saturating_mul(2).saturating_add(streams))
        };
        let mut quic = tidelog_tls::transport_config();

        quic.keep_alive_interval(Some(self.keep_alive))
            .max_idle_timeout(quinn::IdleTimeout::try_from(self.idle).ok())
            // Nodes are close to each other. With the library's default of 333 ms, losing the first
            // packet would cost a second.
            .initial_rtt(Duration::from_millis(20))
            .max_concurrent_uni_streams(VarInt::from_u32(UNIDIRECTIONAL_STREAMS))
            .max_concurrent_bidi_streams(VarInt::from_u32(BIDIRECTIONAL_STREAMS))
            .stream_receive_window(bytes(self.stream_window_bytes))
            .receive_window(window(self.bulk_fetched_max))
            .send_window(window(self.bulk_served_max).into_inner());
        Arc::new(quic)
    }
}
