//! The replicas that a replica knows, and the rule for messages from unknown replicas.
//!
//! A replica cannot simply drop all messages from non-members. For example, a lagging follower may not know
//! yet that the current leader was added to the raft group. The follower can learn that only from this
//! leader's entries. Therefore:
//! - A replica takes entries, heartbeats, snapshots and vote requests from an unknown sender, and raft's terms
//!   decide about them. It refuses them if the sender was removed, or if a newer replica on the sender's node
//!   is known. A replica that is hibernated (idle, with its timers stopped) knows all members, so it also
//!   refuses vote requests from unknown senders.
//! - A replica takes *responses* from members only.

use std::collections::BTreeMap;

use tidelog_engine::replica::Members;
use tidelog_wire::ids::{NodeId, ReplicaId};

use super::members::MEMBERS_MAX;

/// The replicas that this replica knows, with their nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Membership {
    /// Voters and learners.
    pub(super) members: BTreeMap<ReplicaId, NodeId>,
    /// Senders that are not known as members. Responses to them need their node.
    unknown_senders: BTreeMap<ReplicaId, NodeId>,
    /// Former members.
    removed: BTreeMap<ReplicaId, NodeId>,
    /// Whether this replica may vote without data.
    pub(super) is_first_voter: bool,
}

impl Membership {
    pub(super) fn new(members: BTreeMap<ReplicaId, NodeId>) -> Self {
        Self { members, ..Self::default() }
    }

    /// The node of `replica`. Also knows removed replicas: a leader that removes itself still sends
    /// a last message.
    pub(super) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let known = [&self.members, &self.unknown_senders, &self.removed];
        known.into_iter().find_map(|known| known.get(&replica)).copied()
    }

    pub(super) fn is_member(&self, replica: ReplicaId) -> bool {
        self.members.contains_key(&replica)
    }

    /// Whether `replica` on `node` may be a member that this replica does not know yet.
    pub(super) fn may_be_new(&self, replica: ReplicaId, node: NodeId) -> bool {
        replica != ReplicaId(0)
            && !self.is_member(replica)
            && !self.removed.contains_key(&replica)
            && self.members.iter().all(|(member, at)| *at != node || *member < replica)
    }

    /// Remembers the node of a sender that is not a member.
    pub(super) fn note_sender(&mut self, replica: ReplicaId, node: NodeId) {
        if !self.is_member(replica) {
            self.unknown_senders.insert(replica, node);
            while self.unknown_senders.len() > MEMBERS_MAX {
                self.unknown_senders.pop_first();
            }
        }
    }

    /// Sets the current members.
    pub(super) fn set_members(&mut self, members: &Members) {
        let before = std::mem::take(&mut self.members);
        self.members = members.replicas.iter().copied().collect();
        for (replica, node) in before {
            if !self.is_member(replica) {
                self.removed.insert(replica, node);
            }
        }

        while self.removed.len() > MEMBERS_MAX {
            self.removed.pop_first();
        }
        self.unknown_senders.retain(|replica, _| !self.members.contains_key(replica));
    }
}
