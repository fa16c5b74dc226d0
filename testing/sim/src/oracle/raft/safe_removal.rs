//! **Safe removal**: a node deletes a replica only once its raft group can do without it.
//!
//! A voter's log and vote may be needed as long as it is a member. They may be needed even longer: after
//! a power failure, a replica knows only those membership changes that it durably knows to be committed.
//! If one more disk is lost then, the remaining replicas may need a vote of the removed one. So a
//! majority must durably know of the removal first (D. Ongaro, "Consensus: Bridging Theory and
//! Practice", 2014, section 4.2.2, has the same problem with servers that are shut down too early).
//!
//! This is a majority of the voters that the removal left. Later changes of the members do not matter:
//! 1. A leader proposes the next change only after it has applied the removal. So a replica that has the
//!    entry of the next change durably knows that the removal is committed.
//! 2. A majority of the voters that the removal left has committed that entry. Each later majority
//!    contains one of them, and only a replica with this entry can win an election there.
//!
//! The checker gets each applied membership change, and each replica whose data a node deletes.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::Members;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::raft_logs::RaftLogs;
use crate::oracle::Violation;
use crate::oracle::acknowledged_durability::Quorum;

/// The members of all groups, and the former ones.
#[derive(Debug, Default)]
pub(crate) struct SafeRemoval {
    groups: BTreeMap<GroupId, MemberHistory>,
}

#[derive(Debug, Default)]
struct MemberHistory {
    current: Quorum,
    /// Replicas that receive entries, but do not vote.
    learners: BTreeSet<ReplicaId>,
    /// The membership entry that removed each former voter, and the voters that it left.
    removed: BTreeMap<ReplicaId, (RaftIndex, Quorum)>,
}

impl SafeRemoval {
    /// Sets the first members of a group. Does nothing if its members are already known.
    pub(crate) fn begins(&mut self, group: GroupId, members: &Members) {
        if !self.groups.contains_key(&group) {
            self.changed(group, RaftIndex::ZERO, members);
        }
    }

    /// The `child` of a split begins with the current voters of its `parent`. Returns them.
    pub(crate) fn split(&mut self, parent: GroupId, child: GroupId) -> Quorum {
        let voters = self.groups.get(&parent).map(|known| known.current.voters.clone()).unwrap_or_default();
        let first = Quorum { voters, outgoing: BTreeSet::new() };
        self.groups.entry(child).or_default().current = first.clone();
        first
    }

    /// Records that the entry at `index` sets the members of a group.
    pub(crate) fn changed(&mut self, group: GroupId, index: RaftIndex, members: &Members) {
        let known = self.groups.entry(group).or_default();
        let before = std::mem::replace(&mut known.current, Quorum::from(members));
        known.learners = members.learners.iter().chain(&members.learners_next).copied().collect();
        for replica in before.voters.into_iter().chain(before.outgoing) {
            if !known.current.has(replica) {
                known.removed.insert(replica, (index, known.current.clone()));
            }
        }
    }

    /// Checks that a node may replace a replica that has lost a part of its state. Its group must have
    /// added the successor: it could do so only with a majority that does not need the old replica.
    ///
    /// # Errors
    /// The group may still need the replica.
    pub(crate) fn replaced(
        &self,
        node: NodeId,
        group: GroupId,
        replica: ReplicaId,
        successor: ReplicaId,
        logs: &RaftLogs,
    ) -> Result<(), Violation> {
        let known = self.groups.get(&group);
        match known.is_some_and(|known| known.current.has(successor) || known.learners.contains(&successor)) {
            true => Ok(()),
            false => self.deleted(node, group, replica, logs),
        }
    }

    /// Checks that a node may delete the data of a replica.
    ///
    /// # Errors
    /// The group may still need the replica.
    pub(crate) fn deleted(
        &self,
        node: NodeId,
        group: GroupId,
        replica: ReplicaId,
        logs: &RaftLogs,
    ) -> Result<(), Violation> {
        let Some(known) = self.groups.get(&group) else { return Ok(()) };
        let why = match known.removed.get(&replica) {
            _ if known.current.has(replica) => "it is a voter".to_owned(),
            Some((index, left)) => {
                let informed = logs.that_know(group, index.get());
                if left.is_met_by(&informed) {
                    return Ok(());
                }
                format!("only {informed:?} durably know of its removal by entry {index}")
            }
            None => return Ok(()),
        };
        let seen = format!("group {group}: node {node} deletes replica {replica}, but {why}");
        Err(Violation::of("safe removal", seen))
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::HardState;
    use tidelog_consensus::raft_log::GroupWrite;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn members(voters: [u64; 3]) -> Members {
        Members { voters: voters.map(ReplicaId).to_vec(), ..Members::default() }
    }

    #[test]
    fn a_voter_is_needed_until_a_majority_knows_of_its_removal() {
        let mut checker = SafeRemoval::default();
        let logs = RaftLogs::default();
        let delete = |checker: &SafeRemoval, replica| checker.deleted(NodeId(0), GROUP, replica, &logs);
        checker.changed(GROUP, RaftIndex(3), &members([1, 2, 3]));
        assert!(delete(&checker, ReplicaId(1)).is_err(), "a voter");
        assert_eq!(delete(&checker, ReplicaId(9)), Ok(()), "never a voter");

        checker.changed(GROUP, RaftIndex(7), &members([2, 3, 4]));
        assert!(delete(&checker, ReplicaId(1)).is_err(), "nobody knows it durably");
        let replace = |by| checker.replaced(NodeId(0), GROUP, ReplicaId(2), ReplicaId(by), &logs);
        assert_eq!(replace(4), Ok(()), "the successor is a member");
        assert!(replace(5).is_err(), "the group does not know the successor");
    }

    /// Past bug of this checker: a majority had to know of the removal even if a later change had replaced
    /// the voters.
    #[test]
    fn a_later_change_does_not_make_a_removed_voter_needed_again() {
        let mut checker = SafeRemoval::default();
        checker.changed(GROUP, RaftIndex(3), &members([1, 2, 3]));
        checker.changed(GROUP, RaftIndex(7), &members([2, 3, 4]));
        checker.changed(GROUP, RaftIndex(9), &members([3, 4, 5]));

        let mut logs = RaftLogs::default();
        let mut knows = |replica: u64| {
            let hard_state = Some(HardState { commit: 7, ..HardState::default() });
            let write = GroupWrite { hard_state, ..GroupWrite::new(GROUP) };
            logs.wrote(NodeId(replica), ReplicaId(replica), &write);
            logs.synced(NodeId(replica));
            checker.deleted(NodeId(0), GROUP, ReplicaId(1), &logs)
        };
        assert!(knows(2).is_err(), "one of three");
        assert_eq!(knows(3), Ok(()));
    }
}
