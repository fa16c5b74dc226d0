//! Nodes that lose their disk: their replicas are replaced, or their groups are lost.

use tidelog_state::cluster::{Replication, WantedRole};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::model::{Model, nodes};
use crate::placement::plan;

/// A node that lost its data directory rejoins with new replica ids. The new replicas catch up and
/// are promoted, and the same change removes the old ones.
#[test]
fn a_wiped_node_gets_its_replicas_back() {
    let mut model = Model::new(3, 3, 1);
    model.settle();
    let before = model.members(GroupId(1)).voters.clone();
    model.wipe(NodeId(1));
    model.settle();
    let after = model.members(GroupId(1)).voters.clone();
    assert_eq!(model.voters(GroupId(1)), nodes([0, 1, 2]));
    assert!(!after.contains(&before[1]), "{before:?} became {after:?}");
    assert!(model.fewest_voters >= 3, "the old replica counted until the new one was a voter");
}

/// Past bug: after the only replica of a group was lost with its disk, the node never became ready.
#[test]
fn a_group_that_was_only_on_a_lost_disk_blocks_no_node() {
    let mut model = Model::new(3, 1, 1);
    model.settle();
    let group = model.catalogue.next_group();
    let replication = Replication::fixed(1);
    model.apply(MetaCommand::CreateGroup { group, replication, nodes: vec![NodeId(1)] });
    model.settle();
    model.wipe(NodeId(1));
    assert!(model.catalogue.is_group_lost(group));
    assert!(model.catalogue.replicas_of(NodeId(1)).all(|(of, _, _)| of != group));
}

/// Regression: the same, while the replica was moving to another node, or before a new group had begun.
/// The replicas on other nodes had no data, and waited for a leader forever.
#[test]
fn replicas_without_data_do_not_wait_for_a_lost_disk() {
    for (on, has_begun) in [(vec![NodeId(1)], true), (vec![NodeId(1), NodeId(2)], false)] {
        let mut model = Model::new(3, 1, 1);
        model.settle();
        let group = model.catalogue.next_group();
        let replication = if has_begun { Replication::fixed(1) } else { Replication::Auto };
        model.apply(MetaCommand::CreateGroup { group, replication, nodes: on });

        if has_begun {
            model.settle();
            let place = |node| MetaCommand::PlaceReplica { group, node, want: WantedRole::Voter };
            let from = *model.voters(group).iter().next().unwrap();
            model.apply(place(NodeId((from.get() + 1) % 3)));
            model.wipe(from);
        } else {
            model.wipe(NodeId(1));
        }

        assert!(model.catalogue.is_group_lost(group));
        assert!(model.catalogue.group(group).unwrap().replicas.is_empty());
    }
}

/// Past bug: an unsafe recovery had removed the nodes with all replicas of one group. The remaining nodes got new
/// replicas of it, which waited for a leader forever.
#[test]
fn a_lost_group_gets_no_new_replicas() {
    let here = NodeId(0);
    let there = NodeId(1);
    let ours = GroupId(1);
    let group = GroupId(2);
    let mut catalogue = Catalogue::genesis(&[ours, group], &[here, there]);
    catalogue.apply(MetaCommand::RetireReplica { group, replica: ReplicaId(1) });

    let index = RaftIndex(5);
    let voters = vec![ReplicaId(2)];
    catalogue.apply(MetaCommand::ReportMembers {
        group,
        index,
        voters,
        outgoing: Vec::new(),
        learners: Vec::new(),
    });
    catalogue.remove_lost_nodes(&[there].into());
    assert!(catalogue.is_group_lost(group) && !catalogue.is_group_lost(ours));
    assert_eq!(plan(&catalogue, &[here].into()), []);
}
