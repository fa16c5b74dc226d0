//! Members of the cluster: the wanted state from the catalogue, and the actual state as the groups
//! last reported it.
//!
//! If the two differ, a change is in progress. It completes without help from an operator.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{BootEpoch, ClusterId, GroupId, Incarnation, NodeId, ReplicaId};

use super::answer::NodeInfo;

/// Nodes and groups in the catalogue of the answering node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ClusterInfo {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Whether the answer includes every change that was committed before the request. If `false`,
    /// the node could not reach a majority of the meta group, or it is no longer a member. It then
    /// returns the last state that it knew.
    pub current: bool,
    /// All current and former member nodes, ordered by number.
    pub nodes: Vec<MemberNode>,
    /// All groups, ordered by number.
    pub groups: Vec<MemberGroup>,
    /// The declared zones, ordered by name.
    pub zones: Vec<String>,
}

/// A node and the state of its membership.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MemberNode {
    /// Id, addresses and release of the node.
    pub info: NodeInfo,
    /// Address for connections from other nodes.
    pub peer: String,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Counts its starts.
    pub boot_epoch: BootEpoch,
    /// State of its membership.
    pub state: NodeState,
    /// Newest apply version that its release supports.
    pub apply_version: u16,
}

/// State of a node's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// Admitted to the cluster, and still receiving its replicas.
    Joining,
    /// A member.
    Active,
    /// A member that moves its replicas to other nodes before it leaves. This is a removal, not `tidelog cluster drain`.
    Draining,
    /// Left the cluster. Its data directory can never join again.
    Removed,
}

/// A group with its wanted and its actual replicas.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MemberGroup {
    /// Id of the group.
    pub group: GroupId,
    /// Leader of the group, as far as the answering node knows.
    pub leader: Option<NodeId>,
    /// Replicas that the catalogue wants.
    pub wanted: Vec<WantedReplica>,
    /// Voters, as the group last reported them.
    pub voters: Vec<ReplicaId>,
    /// Learners, as the group last reported them.
    pub learners: Vec<ReplicaId>,
}

/// The wanted role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WantedReplica {
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Node of the replica.
    pub node: NodeId,
    /// Its wanted role.
    pub want: WantedRole,
}

/// Wanted role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WantedRole {
    /// Votes and counts towards a quorum.
    Voter,
    /// Receives entries, but does not vote.
    Learner,
    /// Must leave the group.
    Gone,
}

impl MemberGroup {
    /// Whether the group has exactly the wanted members.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let has = |list: &[ReplicaId], replica: &WantedReplica| list.contains(&replica.replica);
        let wanted = self.wanted.iter().filter(|replica| replica.want != WantedRole::Gone);
        let fits = self.wanted.iter().all(|replica| match replica.want {
            WantedRole::Voter => has(&self.voters, replica),
            WantedRole::Learner => has(&self.learners, replica),
            WantedRole::Gone => !has(&self.voters, replica) && !has(&self.learners, replica),
        });
        fits && wanted.count() == self.voters.len() + self.learners.len()
    }
}
