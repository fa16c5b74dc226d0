//! Errors between two nodes. None of them harms this node: at worst it closes a connection.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, io};

use quinn::VarInt;
use tidelog_tls::{Refusal, TlsError, refusal};
use tidelog_wire::address::Address;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, NodeId};

/// Why this node refuses a request of another node. The transport sends the text, see
/// [`TransportError::BulkRefused`].
pub type ServeError = Box<dyn std::error::Error + Send + Sync>;

/// Why communication with another node failed.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum TransportError {
    /// Cannot listen on the address for peers.
    #[error("E1301 {address}: cannot listen for peers: {source}: free the port or configure another one")]
    Listen { address: SocketAddr, source: io::Error },
    /// The peer belongs to another cluster.
    #[error(
        "E1302 the peer at {address} belongs to cluster {theirs}, this node belongs to {ours}: check the \
         peer addresses of both clusters"
    )]
    ForeignCluster { address: SocketAddr, ours: ClusterId, theirs: ClusterId },
    /// The peer is not the node that was dialled.
    #[error(
        "E1303 the peer at {address} is node {claimed}, expected node {expected}: check the peer \
         addresses of both nodes"
    )]
    WrongNode { address: SocketAddr, expected: NodeId, claimed: NodeId },
    /// The nodes have no common version of the peer protocol. Each supports a first to a last one. The peer logs this
    /// text too, so it names both nodes.
    #[error(
        "E1304 node {node} supports versions {} to {} of the peer protocol, node {own} supports {} to {}: upgrade \
         node {}, and every other node of its release",
        theirs.0, theirs.1, ours.0, ours.1, if theirs < ours { node } else { own }
    )]
    Version { node: NodeId, own: NodeId, ours: (u16, u16), theirs: (u16, u16) },
    /// The peer runs on an older copy of its disk, or is an old process.
    #[error(
        "E1305 node {node} has boot epoch {found}, but {seen} was seen before: it runs on an old copy of \
         its data directory, or is an old process; it must not vote, and stays a guest until it has \
         joined again"
    )]
    StaleBootEpoch { node: NodeId, found: BootEpoch, seen: BootEpoch },
    /// The peer's data directory was formatted again.
    #[error(
        "E1306 node {node} has incarnation {found}, expected {seen}: it runs with another data directory, \
         and stays a guest until it has joined: check that its volume is mounted, and read its log"
    )]
    IncarnationChanged { node: NodeId, found: Incarnation, seen: Incarnation },
    /// Another incarnation of this node is connected, or was until a moment ago.
    #[error(
        "E1325 node {node} has incarnation {found}, but incarnation {seen} is connected, or was a moment \
         ago: if two machines use this node id, stop the wrong one; if the old data directory is lost, \
         the new one is accepted within seconds"
    )]
    NodeIdTaken { node: NodeId, found: Incarnation, seen: Incarnation },
    /// Two processes use the same boot epoch of the same node.
    #[error(
        "E1319 node {node} has boot epoch {boot_epoch}, which another process already used: two processes \
         run on copies of one data directory, or the directory was reset to an older copy; this process \
         must not vote: stop the wrong one"
    )]
    SecondProcess { node: NodeId, boot_epoch: BootEpoch },
    /// The catalogue does not list the peer.
    #[error(
        "E1307 node {node} has not joined the cluster, and stays a guest without replicas: start it with \
         `tidelogd --join`"
    )]
    UnknownNode { node: NodeId },
    /// The peer was removed from the cluster.
    #[error(
        "E1320 node {node} was removed from the cluster: stop it, or start it with `tidelogd --rejoin` to \
         add it as a new node"
    )]
    Removed { node: NodeId },
    /// The peer belongs to another cluster with the same authority.
    #[error(
        "E1321 node {node} belongs to another cluster of the same authority (its origin is {theirs}, this \
         node's is {ours}): some nodes were bootstrapped again while others kept their data; decide which \
         cluster to keep, then start each node of the other one with `tidelogd --rejoin`"
    )]
    OtherOrigin { node: NodeId, ours: Incarnation, theirs: Incarnation },
    /// The peer has this node's own id.
    #[error(
        "E1322 the peer at {address} has the node id of this node, {node}: two processes use one \
         certificate: stop one"
    )]
    OurOwnNode { address: SocketAddr, node: NodeId },
    /// One of the two nodes is a guest of the other.
    #[error("E1323 node {node} is a guest and cannot fetch data: let it join first")]
    Guest { node: NodeId },
    /// A length on the wire exceeds its limit.
    #[error(
        "E1308 node {node} announced {bytes} bytes of {what}, the limit is {max}: compare the releases of \
         both nodes"
    )]
    TooLarge { node: NodeId, what: &'static str, bytes: u64, max: u64 },
    /// The peer broke the protocol.
    #[error(
        "E1309 node {node} sent an invalid {what}; the connection was closed: compare the releases of \
         both nodes"
    )]
    Malformed { node: NodeId, what: &'static str },
    /// The connection was lost.
    #[error(
        "E1310 lost the connection to {peer}: {source}; this node dials again: if this persists, check \
         the peer and the network"
    )]
    Lost { peer: RemoteEnd, source: quinn::ConnectionError },
    /// The process of the peer has ended without closing its connections.
    #[error(
        "E1334 node {node} at {address} has ended: no process uses its port any more; this node dials again: start \
         that node, and look for the reason in its log"
    )]
    ProcessEnded { node: NodeId, address: SocketAddr },
    /// The peer did not answer in time.
    #[error(
        "E1311 {peer} did not {action} within {limit:?}: check that it runs, and that the network allows UDP"
    )]
    Timeout { peer: RemoteEnd, action: &'static str, limit: Duration },
    /// The peer refused this node. `is_id_taken` if its error was [`Self::NodeIdTaken`].
    #[error("E1312 {peer} refuses this node: {reason}")]
    Refused { peer: RemoteEnd, reason: String, is_id_taken: bool },
    /// TLS refused one of the certificates.
    #[error("E1326 this node refuses {peer}: {reason}")]
    Certificate { peer: RemoteEnd, reason: String },
    /// The host name of a peer cannot be resolved.
    #[error(
        "E1327 node {node} at {address}: cannot resolve the host name: {source}; this node retries: check \
         the name in `peers` or in that node's `advertise_host`, and this machine's DNS resolver"
    )]
    Lookup { node: NodeId, address: Address, source: io::Error },
    /// The peer has an IPv6 address, but this node listens on IPv4 only.
    #[error(
        "E1328 node {node} at {address}: cannot dial an IPv6 address from an IPv4 socket: listen on an \
         IPv6 address (`listen.peers`; `[::]` serves both), or use an IPv4 address for that node"
    )]
    Family { node: NodeId, address: SocketAddr },
    /// All addresses of the peer failed.
    #[error("E1329 cannot connect to node {node} at any of its addresses: {}", listed(tried))]
    Nowhere { node: NodeId, tried: Vec<TransportError> },
    /// The two nodes already have a connection.
    #[error("E1313 {peer} is already connected; the other connection is kept")]
    Duplicate { peer: RemoteEnd },
    /// A newer connection replaced this one.
    #[error("E1314 a newer connection with boot epoch {boot_epoch} replaced the one to node {node}")]
    Replaced { node: NodeId, boot_epoch: BootEpoch },
    /// The catalogue now lists this node, and the node reconnects to tell its peers.
    #[error("E1324 node {node} has joined the cluster, and reconnects to announce it")]
    Introduced { node: NodeId },
    /// The peer is not connected.
    #[error("E1315 node {node} is not connected; this node is dialling it: retry, or use another node")]
    NotConnected { node: NodeId },
    /// The peer refused an RPC or bulk transfer.
    #[error("E1316 node {node} refused the request: {reason}: retry later, or use another node")]
    BulkRefused { node: NodeId, reason: String },
    /// A bulk transfer stopped before its end.
    #[error(
        "E1317 node {node} stopped at byte {position} of {total}: continue from there, or fetch from \
         another node"
    )]
    BulkEnded { node: NodeId, position: u64, total: u64 },
    /// The peer's certificate is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// This transport was stopped.
    #[error("E1318 this node is stopping, and its peer connections are closed")]
    Stopped,
}

fn listed(errors: &[TransportError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The other end of a connection, as far as it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteEnd {
    /// A node that was authenticated or dialled.
    Node(NodeId),
    /// A node that was dialled at this address.
    NodeAt(NodeId, SocketAddr),
    /// An unauthenticated peer at an address.
    Address(SocketAddr),
}

impl fmt::Display for RemoteEnd {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(out, "node {node}"),
            Self::NodeAt(node, address) => write!(out, "node {node} at {address}"),
            Self::Address(address) => write!(out, "the peer at {address}"),
        }
    }
}

// The close codes of a connection. They tell the peer the kind of reason.
pub(super) const STOPPING: VarInt = VarInt::from_u32(1);
const REFUSED: VarInt = VarInt::from_u32(2);
const PROTOCOL: VarInt = VarInt::from_u32(3);
const DUPLICATE: VarInt = VarInt::from_u32(4);
const REPLACED: VarInt = VarInt::from_u32(5);
const ID_TAKEN: VarInt = VarInt::from_u32(6);

impl TransportError {
    /// The close code for this error.
    pub(super) const fn close_code(&self) -> VarInt {
        match self {
            Self::ForeignCluster { .. }
            | Self::WrongNode { .. }
            | Self::Version { .. }
            | Self::StaleBootEpoch { .. }
            | Self::IncarnationChanged { .. }
            | Self::SecondProcess { .. }
            | Self::UnknownNode { .. }
            | Self::Removed { .. }
            | Self::OtherOrigin { .. }
            | Self::OurOwnNode { .. }
            | Self::Tls(_) => REFUSED,
            Self::NodeIdTaken { .. } => ID_TAKEN,
            Self::Duplicate { .. } => DUPLICATE,
            Self::Replaced { .. } | Self::Introduced { .. } => REPLACED,
            Self::TooLarge { .. }
            | Self::Malformed { .. }
            | Self::Timeout { .. }
            | Self::Refused { .. }
            | Self::Lost { .. }
            | Self::ProcessEnded { .. }
            | Self::NotConnected { .. }
            | Self::Guest { .. }
            | Self::BulkRefused { .. }
            | Self::BulkEnded { .. }
            | Self::Certificate { .. }
            | Self::Lookup { .. }
            | Self::Family { .. }
            | Self::Nowhere { .. } => PROTOCOL,
            Self::Listen { .. } | Self::Stopped => STOPPING,
        }
    }

    /// Whether the peer has refused this node with [`Self::NodeIdTaken`].
    pub(super) const fn says_id_is_taken(&self) -> bool {
        matches!(self, Self::Refused { is_id_taken: true, .. })
    }

    /// Whether the peer broke the protocol. False for lost connections and timeouts.
    pub(super) const fn is_violation(&self) -> bool {
        matches!(self, Self::TooLarge { .. } | Self::Malformed { .. })
    }

    /// Converts the reason for a closed connection.
    pub(super) fn from_closed(peer: RemoteEnd, source: quinn::ConnectionError) -> Self {
        if let quinn::ConnectionError::ApplicationClosed(close) = &source {
            let reason = || String::from_utf8_lossy(&close.reason).into_owned();
            let told = |code: VarInt| close.error_code == code;
            if told(REFUSED) || told(PROTOCOL) || told(ID_TAKEN) {
                return Self::Refused { peer, reason: reason(), is_id_taken: told(ID_TAKEN) };
            }
            if told(DUPLICATE) {
                return Self::Duplicate { peer };
            }
        }
        match refusal(&source) {
            Some(Refusal::OfPeer(reason) | Refusal::Elsewhere(reason)) => Self::Certificate { peer, reason },
            Some(Refusal::ByPeer(reason)) => Self::Refused { peer, reason, is_id_taken: false },
            None => Self::Lost { peer, source },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_close_codes_never_change() {
        let codes = [STOPPING, REFUSED, PROTOCOL, DUPLICATE, REPLACED, ID_TAKEN];
        let bytes = codes.map(|code| u8::try_from(code.into_inner()).unwrap()).to_vec();
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-close-codes.bin"));
    }
}
