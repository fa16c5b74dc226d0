//! Transport between the nodes of a cluster: messages and files over QUIC with mutual TLS.
//!
//! Two nodes share one connection. Both dial, and `link` decides which connection is kept. A
//! connection starts with a hello in each direction (`handshake`): cluster, node, incarnation, boot
//! epoch, version. Then each node sends `frames` on two `lanes`: control for votes, heartbeats and
//! responses, which has priority, and append for entries, with a stream for each group. RPCs and
//! bulk transfers (`bulk`) use separate streams.
//!
//! Sending never blocks. If the queue is full or the peer is not connected, the message is dropped
//! and counted; raft sends it again. A lost connection is dialled again, with increasing pauses up
//! to a limit. All data of a peer is checked before memory is allocated for it. A violation closes
//! only that connection.
//!
//! Peers change at run time ([`Network::know`]): the nodes in the catalogue, in addition to the
//! configured seeds. Any node with a certificate of the cluster may connect, unless that is revoked. If the
//! catalogue does not list its incarnation, it is a guest (`directory`), which can only send RPCs.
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
pub use directory::{Directory, KnownIncarnation, KnownNode, Seen};
pub use echo::ECHO_BYTES_MAX;
pub use error::{Remote, ServeError, TransportError};
pub use frames::Fullness;
pub use hello::VERSIONS;
pub use lanes::LaneStream;
pub use link::{LinkFacts, judge};
pub use network::{
    ANSWER_BYTES_MAX, AskSource, Asker, BulkObject, BulkSource, Connector, Dropped, Later, LaterAnswer,
    LinkCounts, Network, Receivers, Transfer,
};
pub use pieces::Pieces;
pub use quic::Transport;
pub use resolve::{Lookup, Resolver, SystemResolver};
pub use settings::{PeerEvents, TransportConfig, TransportTuning};
pub use tidelog_engine::directory::identity::Identity;
