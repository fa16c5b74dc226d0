//! Decides what an unsafe recovery does with a replica whose raft log is lost. The replica continues alone
//! only if no other voter of its raft group survives, because a surviving voter may have later entries.
//!
//! In two cases this node refuses to decide: if the meta group has a voter on another node, and if an
//! unfinished change of members needs this node.

use tidelog_engine::replica::Members;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

/// The recovery action for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// No other voter survives. The replica continues from its checkpoint, and later entries are
    /// discarded.
    Alone,
    /// The surviving voters have every committed entry. The cluster creates a new replica here, and
    /// they send it their state.
    Replaced,
    /// The group still has a majority, which may include this replica. Nothing changes.
    Unchanged,
}

impl Action {
    /// Decides by the members in the group's checkpoint and by the replicas that are `lost`.
    /// Returns `None` if this node must not decide. This is so for a meta group with a voter on
    /// another node, and for a group with an unfinished member change that needs this node.
    pub(super) fn of(
        group: GroupId,
        members: &Members,
        node: NodeId,
        lost: impl Fn(ReplicaId) -> bool,
    ) -> Option<Self> {
        let meta = group == GroupId::META;
        if members.is_empty() {
            // It is from an earlier incarnation, and the other voters continued without it.
            return (!meta).then_some(Self::Replaced);
        }
        if members.count_only_on(node) {
            return Some(Self::Alone);
        }
        if meta {
            return None;
        }

        if members.can_do_without(node) {
            return Some(Self::Replaced);
        }

        let mut others = members.voters.iter().filter(|voter| members.node_of(**voter) != Some(node));
        let other = others.next().filter(|_| members.voters.len() == 2 && !members.is_joint())?;
        Some(if lost(*other) { Self::Alone } else { Self::Replaced })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: after `cluster recover --accept-loss`, one of two voters continued under its old replica
    /// id with fewer entries than it had acknowledged. Records were lost if the other voter failed before it
    /// had sent them to this one.
    #[test]
    fn the_surviving_voters_decide_the_action() {
        let node = NodeId(0);
        let group = GroupId(1);
        let on = |nodes: &[u64]| {
            Members::of_voters(nodes.iter().map(|node| (ReplicaId(node + 1), NodeId(*node))).collect())
        };
        let action = |members: &Members| Action::of(group, members, node, |_| false);
        let own = ReplicaId(1);
        assert_eq!(action(&on(&[0])), Some(Action::Alone));
        assert_eq!(action(&on(&[0, 1])), Some(Action::Replaced));
        assert_eq!(Action::of(group, &on(&[0, 1]), node, |lost| lost != own), Some(Action::Alone));
        assert_eq!(action(&on(&[0, 1, 2])), Some(Action::Replaced));
        assert_eq!(action(&on(&[1])), Some(Action::Replaced));
        assert_eq!(action(&Members::default()), Some(Action::Replaced));

        // While a member change is unfinished, this node's vote is needed, and entries may have
        // been committed with it.
        assert_eq!(action(&Members { outgoing: vec![own], ..on(&[0, 1, 2]) }), None);
        assert_eq!(action(&Members { outgoing: vec![own], ..on(&[0, 1]) }), None);

        assert_eq!(Action::of(GroupId::META, &on(&[0]), node, |_| false), Some(Action::Alone));
        for others in [on(&[0, 1]), on(&[0, 1, 2]), on(&[1]), Members::default()] {
            assert_eq!(Action::of(GroupId::META, &others, node, |_| false), None);
        }
    }
}
