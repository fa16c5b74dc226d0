//! Transport between the nodes of a cluster: messages and files over QUIC with mutual TLS.
//!
//! Nodes exchange votes, entries, RPCs and whole files. A vote must not wait behind a large transfer, and a
//! slow or hostile peer must not block a node.
//!
//! Two nodes share one connection. Both nodes dial, and `link` decides which connection is kept. A connection
//! starts with a hello in each direction (`handshake`): cluster, node, *incarnation* (the random id of the
//! node's data directory), boot epoch (a counter of its starts), and version. Then each node sends `frames` on
//! two `lanes`. The control lane has priority, and carries votes, heartbeats and responses. The append lane
//! carries entries, with a stream for each raft group. RPCs and bulk transfers (`bulk`) use separate streams.
//!
//! Sending never blocks. If the queue is full or the peer is not connected, the message is dropped
//! and counted; raft sends it again. A lost connection is dialled again, with increasing pauses up
//! to a limit. All data of a peer is checked before memory is allocated for it. A violation closes
//! only that connection.
//!
//! Peers change at run time ([`Network::know`]): the nodes in the *catalogue*, the replicated metadata of the
//! cluster, in addition to the addresses in the configuration. Any node with a certificate of the cluster may
//! connect, unless its certificate is revoked. A node whose incarnation the catalogue does not list is a
//! *guest*, which can only send RPCs. `directory` has the exceptions.
//!
//! `network` has the traits that the runtime sees, and `quic` implements them. All tasks of a transport
//! work on its state (`shared`), which has one `peer` for each node. `offload` joins the packets of a busy connection.
//!
//! Not here: the meaning of messages and RPCs, and the decision which nodes may join. The node's runtime
//! does that.

mod bulk;
mod directory;
mod echo;
mod ended_process;
mod error;
mod frames;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod handshake;
mod hello;
mod lanes;
mod link;
mod network;
mod offload;
mod pairing;
mod peer;
mod pieces;
mod quic;
mod resolve;
mod session;
mod settings;
mod shared;
#[cfg(test)]
mod tests;

pub use crate::metrics::TransportMetrics;
pub use bulk::BULK_REQUEST_BYTES_MAX;
pub use directory::{Directory, KnownIncarnation, KnownNode, NodeStart};
pub use echo::ECHO_BYTES_MAX;
pub use error::{RemoteEnd, ServeError, TransportError};
pub use frames::Fullness;
pub use hello::VERSIONS;
pub use lanes::LaneStream;
pub use link::{LinkFacts, judge};
pub use network::{
    ANSWER_BYTES_MAX, AnswerFuture, AskSource, Asker, BoxFuture, BulkObject, BulkSource, Connector,
    DropReason, LinkCounts, Network, Receivers, Transfer,
};
pub use pieces::Pieces;
pub use quic::Transport;
pub use resolve::{Lookup, Resolver, SystemResolver};
pub use settings::{PeerEvents, TransportConfig, TransportTuning};
pub use tidelog_engine::directory::identity::Identity;
