//! What the catalogue (the cluster's metadata) knows of one raft group: its intended replicas, and the
//! members that its leader has reported last.
//!
//! The catalogue has the intended members, and the raft log of the group has the actual members. They differ
//! while the members change, and no node may stop a replica whose vote the raft group still needs. So a
//! replica that is to leave stays in the catalogue, until a report shows that it is no longer a member.

use std::collections::BTreeMap;

use tidelog_wire::ids::{Incarnation, NodeId, RaftIndex, ReplicaId};

use super::command::{Replication, WantedRole};

/// Incarnation of a genesis replica whose node has not registered yet.
pub const UNBOUND: Incarnation = Incarnation(0);

/// Incarnation of a replica that lost persisted state. The replica never takes part again, on any
/// node, unless an operator recovers its group with it.
pub const LOST_STATE: Incarnation = Incarnation(u128::MAX);

/// How far a recovery raises the raft index of a group: more than a group uses between two checkpoints.
pub const INDEXES_JUMPED: u64 = 1 << 32;

/// The placement of one group. See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupPlacement {
    /// The number of copies. For the meta group it follows from the number of nodes.
    pub replication: Replication,
    /// The first members. They never change, because the group's first checkpoint is built from
    /// them.
    pub genesis: Vec<(ReplicaId, NodeId)>,
    /// The apply version of the first checkpoint.
    pub genesis_version: u16,
    /// The replicas, including those that are to leave.
    pub replicas: BTreeMap<ReplicaId, Replica>,
    /// The newest report of the group's leader.
    pub reported: Option<ReportedMembers>,
}

/// An intended replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Its node.
    pub node: NodeId,
    /// The incarnation of the node's data directory, or [`UNBOUND`], or [`LOST_STATE`].
    pub incarnation: Incarnation,
    /// Its intended kind.
    pub want: WantedRole,
}

/// The members of a group, as its leader had applied them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedMembers {
    /// The last entry that the report covers.
    pub index: RaftIndex,
    /// The voters, ascending.
    pub voters: Vec<ReplicaId>,
    /// In a joint configuration, the voters of the old configuration, ascending.
    pub outgoing: Vec<ReplicaId>,
    /// The learners, ascending.
    pub learners: Vec<ReplicaId>,
}

impl ReportedMembers {
    /// Whether the replica is a member of any kind.
    #[must_use]
    pub fn names(&self, replica: ReplicaId) -> bool {
        [&self.voters, &self.outgoing, &self.learners].into_iter().any(|members| members.contains(&replica))
    }
}

impl GroupPlacement {
    /// The replicas that are to stay or to be added.
    pub fn wanted(&self) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.want != WantedRole::Gone)
            .map(|(id, replica)| (*id, replica))
    }

    /// The intended replica of the group on a node.
    #[must_use]
    pub fn on(&self, node: NodeId) -> Option<(ReplicaId, &Replica)> {
        self.wanted().find(|(_, replica)| replica.node == node)
    }

    /// Marks the group as lost with all its replicas. From now on, nothing waits for its members,
    /// and no replica is placed.
    pub(crate) fn abandon(&mut self) {
        self.replicas.clear();
        self.genesis.clear();
        self.reported = None;
    }

    /// Cancels the replacement of a replica that had lost state, if `report` shows that `tidelog cluster recover`
    /// has made it the only voter. Its successor on the same node would delete the only copy of the group.
    pub(super) fn cancel_replacement(&mut self, report: &ReportedMembers) {
        // A late report from before the loss has no such index. The replica may have been behind the last report.
        let before = self.reported.as_ref().map_or(0, |known| known.index.get());
        let has_jumped = report.index.get().saturating_sub(before) >= INDEXES_JUMPED / 2;
        let (&[replica], true) = (report.voters.as_slice(), has_jumped) else { return };
        let Some(lost) = self.replicas.get(&replica).filter(|known| known.incarnation == LOST_STATE) else {
            return;
        };
        let Some((successor, known)) = self.on(lost.node).map(|(id, known)| (id, *known)) else { return };
        self.replicas.remove(&successor);
        self.replicas.insert(replica, known);
    }

    /// Whether the group was created by the bootstrap. Only then its first replica ids follow from
    /// the node ids.
    #[must_use]
    pub fn is_of_bootstrap(&self) -> bool {
        self.genesis.iter().all(|(replica, node)| replica.get() == node.get().saturating_add(1))
    }

    /// The intended number of voters.
    #[must_use]
    pub fn voters(&self) -> usize {
        self.wanted().filter(|(_, replica)| replica.want == WantedRole::Voter).count()
    }

    /// Whether the replica is an intended voter.
    #[must_use]
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.replicas.get(&replica).is_some_and(|replica| replica.want == WantedRole::Voter)
    }

    /// Whether the actual members are the intended ones.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let Some(reported) = &self.reported else { return false };
        let of_kind = |kind: WantedRole| {
            self.replicas.iter().filter(move |(_, one)| one.want == kind).map(|(id, _)| id)
        };
        reported.outgoing.is_empty()
            && of_kind(WantedRole::Voter).eq(&reported.voters)
            && of_kind(WantedRole::Learner).eq(&reported.learners)
            && of_kind(WantedRole::Gone).next().is_none()
    }

    /// Whether the replica is the only intended voter.
    #[must_use]
    pub fn is_last_voter(&self, replica: ReplicaId) -> bool {
        self.voters() == 1 && self.is_voter(replica)
    }
}
