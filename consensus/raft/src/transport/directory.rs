//! What this node knows about other nodes: their addresses, and whose raft messages it accepts.
//!
//! A certificate alone does not make a peer safe for raft: the peer may run on a new, empty disk and have
//! forgotten its votes. And addresses change while a cluster runs. So the transport gets a [`Directory`] from
//! the *catalogue*, the cluster's metadata that the meta group replicates, and a new directory whenever the
//! catalogue changes ([`Network::know`](super::Network::know)).
//!
//! The configuration also has addresses, the **seeds**, which are dialled before a catalogue exists. A node
//! is dialled at both its addresses, because either may be outdated. After all machines have moved, the
//! catalogue is outdated until the nodes have connected. After a membership change, the configuration may be
//! outdated. The certificate proves the node's identity.
//!
//! A peer is a **member** if the catalogue lists its *incarnation*, the random id of its data directory, and
//! the peer does not run on an old copy of that directory. Without a catalogue, and for a first node that has
//! not registered yet, the certificate is enough. Any other peer is a **guest**: it may send RPCs, but raft
//! messages are neither accepted from it nor sent to it. Two cases need care:
//! - An outdated catalogue lacks new nodes, and nodes whose data directory was replaced. If one of them led the
//!   meta group, this node could never catch up. So the first message of a connection, the hello, contains
//!   `named_at`: the meta group's entry at which the sender's own catalogue lists the sender. If this node has
//!   not applied that entry yet, it treats the sender as a member. That is safe, because an applied entry is
//!   always committed.
//! - Two clusters can be created with the same certificate authority, and then have the same cluster id. They
//!   differ in their **origin**: the first incarnation in the catalogue. Nodes with different origins do not
//!   connect.
//!
//! Not here: the rules for each connection (`link`), and the source of this data (the runtime).

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_wire::address::Address;
use tidelog_wire::certificates::Revocations;
use tidelog_wire::ids::{BootEpoch, Incarnation, NodeId, RaftIndex};

/// What a node knows about its cluster.
///
/// The default is for a node without a catalogue. It treats every node with a valid certificate as
/// a member. It has no replicas yet, so no message can mislead them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directory {
    /// The cluster's origin: the first incarnation in the catalogue. `None` before there is one.
    pub origin: Option<Incarnation>,
    /// The meta group's entry to which this data corresponds; 0 without a catalogue.
    pub index: RaftIndex,
    /// `index` if the catalogue lists this node's own incarnation, otherwise 0.
    pub named_at: RaftIndex,
    /// All nodes in the catalogue. An entry for this node is ignored.
    pub nodes: BTreeMap<NodeId, KnownNode>,
    /// A peer with one of these certificates gets no connection, not even as a guest.
    pub revoked: Arc<Revocations>,
}

/// What is known about one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownNode {
    /// Address in the catalogue. `None` if the node has not reported one.
    pub address: Option<Address>,
    /// Registration of its data directory.
    pub registration: KnownIncarnation,
}

/// Registration of a node's data directory in the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KnownIncarnation {
    /// An initial node that has not registered yet. Any node with its certificate is accepted.
    Unbound,
    /// This incarnation, at this boot epoch or a later one.
    Bound(NodeStart),
    /// The node was removed. This was its last incarnation.
    Removed(Incarnation),
}

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStart {
    /// Incarnation of the data directory.
    pub incarnation: Incarnation,
    /// Boot epoch.
    pub boot_epoch: BootEpoch,
    /// Random number of the process. It distinguishes two processes with the same boot epoch.
    pub session: u64,
}
