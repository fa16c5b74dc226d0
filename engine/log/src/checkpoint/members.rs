//! The members of a raft group, and the nodes on which they run.
//!
//! The raft log of the raft group defines its members, but old entries are compacted away. So each checkpoint
//! stores the members too.
//!
//! A change of the voters uses joint consensus (section 6 of the [Raft
//! paper](https://raft.github.io/raft.pdf)). During the change, `outgoing` has the previous voters, and a
//! decision needs a majority of both sets. Learners receive entries but do not vote. `learners_next` has the
//! previous voters that become learners when the joint configuration ends.
//!
//! Not here: how the members change. The raft log decides that, and apply stores the result.

use tidelog_wire::ids::{NodeId, ReplicaId};

/// The members of a raft group. Empty for embedded logs and for a replica without data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Replicas that vote.
    pub voters: Vec<ReplicaId>,
    /// The previous voters during a joint configuration. They vote too until it ends.
    pub outgoing: Vec<ReplicaId>,
    /// Replicas that receive entries but do not vote.
    pub learners: Vec<ReplicaId>,
    /// Members of `outgoing` that become learners when the joint configuration ends.
    pub learners_next: Vec<ReplicaId>,
    /// The node of each member.
    pub replicas: Vec<(ReplicaId, NodeId)>,
}

impl Members {
    /// A raft group whose members are all voters.
    #[must_use]
    pub fn of_voters(replicas: Vec<(ReplicaId, NodeId)>) -> Self {
        let voters = replicas.iter().map(|(replica, _)| *replica).collect();
        Self { voters, replicas, ..Self::default() }
    }

    /// Whether there are no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty() && self.replicas.is_empty()
    }

    /// Whether a joint configuration is in force.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `replica` is a member in any role.
    #[must_use]
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.all().any(|member| member == replica)
    }

    /// Whether `replica` is a voter in either set.
    #[must_use]
    pub fn counts(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.outgoing.contains(&replica)
    }

    /// Whether all voters are on `node`.
    #[must_use]
    pub fn count_only_on(&self, node: NodeId) -> bool {
        self.voters.iter().chain(&self.outgoing).all(|voter| self.node_of(*voter) == Some(node))
    }

    /// Whether the replicas on other nodes are a majority of the voters, so that the raft group works
    /// without `node`.
    #[must_use]
    pub fn can_do_without(&self, node: NodeId) -> bool {
        let is_other = |voter: &&ReplicaId| self.node_of(**voter).is_some_and(|on| on != node);
        let suffices = |set: &[ReplicaId]| set.iter().filter(is_other).count() > set.len().div_euclid(2);
        suffices(&self.voters) && (self.outgoing.is_empty() || suffices(&self.outgoing))
    }

    /// The node of `replica`.
    #[must_use]
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.iter().find(|(member, _)| *member == replica).map(|(_, node)| *node)
    }

    /// The member on `node`. If a change is in progress there may be several; this is the newest.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        let here = self.replicas.iter().filter(|(_, at)| *at == node);
        here.map(|(replica, _)| *replica).max()
    }

    /// All members. A member of two sets appears twice during a joint configuration.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> {
        let voters = self.voters.iter().chain(&self.outgoing);
        voters.chain(&self.learners).chain(&self.learners_next).copied()
    }
}
