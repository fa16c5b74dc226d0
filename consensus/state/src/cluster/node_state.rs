//! The state of a node in the cluster, which says whether the node may get replicas.
//!
//! A node needs the catalogue (the cluster's metadata) to run replicas. So a joining node gets replicas only
//! once it is a member of the meta group (the raft group of the catalogue). If a member rejoins with an empty
//! data directory, its state does not change: the size of the cluster is the same, and the lost replicas are
//! replaced at once.
//!
//! A draining node gets no new replicas, and its replicas move to other nodes. An empty node may be removed
//! from the cluster. The catalogue still lists a removed node, so its data directory can never rejoin.

use std::fmt;

use tidelog_wire::encode_enum;
use tidelog_wire::ids::Incarnation;

use super::command::NodeRecord;

/// ```text
///          Joined             Admitted            DrainAsked             Forgotten
/// Removed --------> Joining --------> Active ---------------> Draining -----------> Removed
///                   |  ^--------------------KeepAsked---------|  ^
///                   '---------------------DrainAsked-------------'
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// In the catalogue, but not yet a member of the meta group.
    Joining,
    /// A full member. It may get replicas.
    Active,
    /// Gets no new replicas. Its replicas move to other nodes.
    Draining,
    /// No longer in the cluster.
    Removed,
}

/// An event that changes the state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// The node joined, or rejoined with a new data directory.
    Joined,
    /// The meta group has a member on the node.
    Admitted,
    /// An operator requested a drain.
    DrainAsked,
    /// An operator cancelled the drain.
    KeepAsked,
    /// The node is empty and is removed from the cluster.
    Forgotten,
}

impl NodeState {
    /// The state after `event`, or `None` if `event` is not possible in this state. A repeated
    /// event changes nothing.
    #[must_use]
    pub const fn after(self, event: NodeEvent) -> Option<Self> {
        use {NodeEvent as E, NodeState as S};
        match (self, event) {
            (S::Joining | S::Removed, E::Joined) | (S::Joining | S::Draining, E::KeepAsked) => {
                Some(S::Joining)
            }
            (S::Active, E::Joined | E::KeepAsked) | (S::Joining | S::Active, E::Admitted) => Some(S::Active),
            (S::Draining, E::Joined | E::Admitted) => Some(S::Draining),
            (S::Joining | S::Active | S::Draining, E::DrainAsked) => Some(S::Draining),
            (S::Draining | S::Removed, E::Forgotten) | (S::Removed, E::Admitted) => Some(S::Removed),
            (S::Joining | S::Active, E::Forgotten) | (S::Removed, E::DrainAsked | E::KeepAsked) => None,
        }
    }
}

encode_enum!(NodeState { 1 = Joining, 2 = Active, 3 = Draining, 4 = Removed });

impl fmt::Display for NodeState {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "being drained",
            Self::Removed => "removed",
        })
    }
}

/// A node in the catalogue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its state in the cluster.
    pub state: NodeState,
    /// The incarnation of its data directory, or [`UNBOUND`](crate::cluster::UNBOUND).
    pub incarnation: Incarnation,
    /// The record that the node registered, if it has.
    pub record: Option<NodeRecord>,
}

impl Node {
    /// Whether the node may get replicas.
    #[must_use]
    pub fn takes_part(&self) -> bool {
        self.state == NodeState::Active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every pair of state and event. A node is removed only after a drain, and a removed node
    /// returns only by joining.
    #[test]
    fn every_state_meets_every_event() {
        use {NodeEvent as E, NodeState as S};
        let table = [
            (S::Joining, [Some(S::Joining), Some(S::Active), Some(S::Draining), Some(S::Joining), None]),
            (S::Active, [Some(S::Active), Some(S::Active), Some(S::Draining), Some(S::Active), None]),
            (S::Draining, [S::Draining, S::Draining, S::Draining, S::Joining, S::Removed].map(Some)),
            (S::Removed, [Some(S::Joining), Some(S::Removed), None, None, Some(S::Removed)]),
        ];
        for (state, after) in table {
            let events = [E::Joined, E::Admitted, E::DrainAsked, E::KeepAsked, E::Forgotten];
            assert_eq!(events.map(|event| state.after(event)), after, "{state}");
        }
    }
}
