//! Computes the members of a raft group after a membership change, without a running replica.
//!
//! An operator who recovers a raft group must know which members may be in force. The last changes in a
//! surviving raft log may or may not be committed, so the recovery needs the members after each change. This
//! file lets a temporary raft apply the change. So the result is the same as on a running replica.

use std::collections::BTreeMap;

use raft::eraftpb::Entry;
use raft::storage::MemStorage;
use raft::{Config, RawNode};
use tidelog_engine::replica::Members;
use tidelog_wire::ids::GroupId;

use super::logging::raft_logger;
use super::members::{conf_state, decode_entry, members_of};

/// The members after `entry`. `None` if raft would not apply `entry` to these members.
#[must_use]
pub fn members_after(group: GroupId, members: &Members, entry: &Entry) -> Option<Members> {
    let (change, added) = decode_entry(entry)?;
    let id = members.voters.first()?.get();
    let storage = MemStorage::new_with_conf_state(conf_state(members));
    let mut raft = RawNode::new(&Config::new(id), storage, &raft_logger(group)).ok()?;
    let conf = raft.apply_conf_change(&change).ok()?;
    let nodes: BTreeMap<_, _> = members.replicas.iter().copied().chain(added).collect();
    Some(members_of(&conf, &nodes))
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{NodeId, ReplicaId};

    use super::super::members::MemberChange;
    use super::*;

    /// A replica is added, then promoted while one of the first three leaves, through a joint
    /// configuration.
    #[test]
    fn members_follow_from_the_entries_that_change_them() {
        let ids = |numbers: &[u64]| numbers.iter().copied().map(ReplicaId).collect::<Vec<_>>();
        let group = GroupId(1);
        let three = Members::of_voters((1..=3).map(|id| (ReplicaId(id), NodeId(id - 1))).collect());
        let add = MemberChange { add: vec![(ReplicaId(9), NodeId(3))], ..MemberChange::default() };
        let added = members_after(group, &three, &add.entry()).unwrap();
        assert_eq!((&added.voters, &added.learners), (&ids(&[1, 2, 3]), &ids(&[9])));
        assert_eq!(added.node_of(ReplicaId(9)), Some(NodeId(3)));

        let swap = MemberChange { promote: ids(&[9]), remove: ids(&[2]), ..MemberChange::default() };
        let joint = members_after(group, &added, &swap.entry()).unwrap();
        assert_eq!((&joint.voters, &joint.outgoing), (&ids(&[1, 3, 9]), &ids(&[1, 2, 3])));
        let left = members_after(group, &joint, &MemberChange::default().entry()).unwrap();
        assert_eq!((left.voters, left.outgoing), (ids(&[1, 3, 9]), Vec::new()));
        assert_eq!(members_after(group, &three, &MemberChange::default().entry()), None, "nothing to leave");
    }
}
