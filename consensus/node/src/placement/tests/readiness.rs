//! Readiness of replicas: depends on the catalogue, the leaders' reports, and the entries on the
//! node.

use tidelog_consensus::core::{EntryId, GroupStatus, Role};
use tidelog_engine::directory::identity::Identity;
use tidelog_state::cluster::{Replication, WantedRole};
use tidelog_state::command::MetaCommand;
use tidelog_wire::ids::{ClusterId, GroupId, NodeId, RaftIndex};

use super::super::{ReplicaReadiness, UnreadyReason, replicas_ready, reports};
use super::model::Model;

const GROUP: GroupId = GroupId(1);

/// The readiness of the replica of [`GROUP`] on `node`, which has entries up to `held`. `None` if
/// the group does not need it.
fn ready(model: &mut Model, node: u64, held: u64) -> Option<ReplicaReadiness> {
    ready_in(model, GROUP, node, held)
}

/// The same for any group.
fn ready_in(model: &mut Model, group: GroupId, node: u64, held: u64) -> Option<ReplicaReadiness> {
    let known = model.catalogue.node(NodeId(node)).unwrap();
    let incarnation = known.incarnation;
    let boot_epoch = known.boot_epoch;
    let own = Identity { cluster: ClusterId(1), node: NodeId(node), incarnation, boot_epoch };
    let leader = GroupStatus { committed: RaftIndex(9), ..model.status(group).unwrap() };
    let wanted = model.catalogue.replica_on(group, own.node, incarnation);
    let replica = wanted.or_else(|| leader.members.replica_on(own.node))?;
    let durable = EntryId { index: RaftIndex(held), term: leader.term };
    let here = GroupStatus {
        replica,
        role: Role::Follower,
        serves: false,
        durable,
        applied: durable.index,
        ..leader.clone()
    };
    let reported = reports(own.node, &[leader]);
    replicas_ready(&model.catalogue, own, &[here], &reported).into_iter().find(|found| found.group == group)
}

#[test]
fn a_replica_is_ready_once_it_votes_and_has_all_committed_entries() {
    let mut model = Model::new(3, 1, 1);
    model.settle();
    let missing = |model: &mut Model, held| ready(model, 1, held).unwrap().missing;
    assert_eq!(missing(&mut model, 9), None);
    assert_eq!(missing(&mut model, 8), Some(UnreadyReason::Behind));

    // Its disk is lost: the new replica must be added and become a voter first.
    model.wipe(NodeId(1));
    assert!(missing(&mut model, 9).is_some());
    model.settle();
    assert_eq!(missing(&mut model, 9), None);
}

/// A node that gets more replicas than its groups need stays ready.
#[test]
fn a_replica_that_a_rebalance_adds_is_ignored() {
    let mut model = Model::new(4, 1, 1);
    model.settle();
    let voters = model.voters(GROUP);
    let spare = (0..4).find(|node| !voters.contains(&NodeId(*node))).unwrap();
    assert_eq!(ready(&mut model, spare, 9), None, "it has no replica");
    model.apply(MetaCommand::PlaceReplica { group: GROUP, node: NodeId(spare), want: WantedRole::Voter });
    assert_eq!(ready(&mut model, spare, 0), None, "three others are voters");
}

/// Regression: the only voter of a group moved to another node. All nodes were ready, and an operator
/// replaced the disk of the new voter while the group needed both. The group never had a leader again.
#[test]
fn the_move_of_an_only_voter_is_not_ignored() {
    let mut model = Model::new(3, 1, 1);
    model.settle();
    let group = model.catalogue.next_group();
    let replication = Replication::Fixed(1);
    model.apply(MetaCommand::CreateGroup { group, replication, nodes: vec![NodeId(0)] });
    model.settle();

    let from = model.voters(group).into_iter().next().unwrap().get();
    assert_eq!(ready_in(&mut model, group, from, 9).unwrap().missing, None);
    let to = (from + 1) % 3;
    model.apply(MetaCommand::PlaceReplica { group, node: NodeId(to), want: WantedRole::Voter });
    assert!(ready_in(&mut model, group, to, 9).unwrap().missing.is_some());

    model.settle();
    let nodes = (0..3).filter_map(|node| ready_in(&mut model, group, node, 9));
    assert_eq!(nodes.map(|found| found.missing).collect::<Vec<_>>(), [None]);
}

/// Regression: a new group had lost one of its three first members. Its replacement did not count, so
/// all nodes were ready, and an operator replaced the disk of a second member. The group never had a
/// leader again.
#[test]
fn a_new_group_that_has_lost_a_member_needs_its_replacement() {
    let mut model = Model::new(3, 1, 1);
    model.settle();
    let group = model.catalogue.next_group();
    let nodes = (0..3).map(NodeId).collect();
    model.apply(MetaCommand::CreateGroup { group, replication: Replication::Auto, nodes });
    assert_eq!(ready_in(&mut model, group, 1, 0), None, "a new group has no records");

    model.wipe(NodeId(1));
    let replacement = MetaCommand::PlaceReplica { group, node: NodeId(1), want: WantedRole::Voter };
    if model.catalogue.group(group).unwrap().on(NodeId(1)).is_none() {
        model.apply(replacement);
    }
    assert!(ready_in(&mut model, group, 1, 0).unwrap().missing.is_some());
}

/// A cluster of two nodes starts with two voters and needs both.
///
/// Regression: it was ready before one of them had become a learner. If either disk was lost then, the group
/// had no leader.
#[test]
fn an_even_number_of_voters_is_not_settled() {
    let mut model = Model::new(2, 1, 1);
    let missing = |model: &mut Model, node| ready(model, node, 9).unwrap().missing;
    assert!((0..2).all(|node| missing(&mut model, node).is_some()));
    model.settle();
    assert!((0..2).all(|node| missing(&mut model, node).is_none()));
}

/// Regression: channels went from one replica to five. Each node got a learner, so no node was ready.
#[test]
fn a_further_replica_of_a_channel_is_ignored_until_the_group_loses_one() {
    for (before, copies) in [(1_u32, 3), (1, 5), (3, 5)] {
        let mut model = Model::new(5, 1, 1);
        model.settle();
        let group = model.catalogue.next_group();
        let nodes = (0..u64::from(before)).map(NodeId).collect();
        model.apply(MetaCommand::CreateGroup { group, replication: Replication::Fixed(before), nodes });
        model.settle();

        let voters = model.voters(group);
        let spare = (0..5).find(|node| !voters.contains(&NodeId(*node))).unwrap();
        let staying = model.members(group).voters.iter().copied().collect();
        model.apply(MetaCommand::SetReplication { group, copies, staying });
        model.apply(MetaCommand::PlaceReplica { group, node: NodeId(spare), want: WantedRole::Voter });
        assert_eq!(model.catalogue.group(group).unwrap().replication, Replication::Fixed(copies));
        assert_eq!(ready_in(&mut model, group, spare, 0), None);
        if before > 1 {
            model.wipe(*voters.last().unwrap());
            assert!(ready_in(&mut model, group, spare, 0).unwrap().missing.is_some());
        }
    }
}

/// Regression: with zones, the old voter is marked as leaving when its move begins. So no target was ready while it copied.
#[test]
fn until_a_swap_is_complete_the_old_voter_counts_instead_of_the_new_one() {
    let mut model = Model::in_zones("abca", 4, 1, 1);
    model.settle();
    let (old, new) = if model.voters(GROUP).contains(&NodeId(0)) { (0, 3) } else { (3, 0) };
    let replica = model.members(GROUP).replica_on(NodeId(old)).unwrap();
    model.apply(MetaCommand::PlaceReplica { group: GROUP, node: NodeId(new), want: WantedRole::Voter });
    model.apply(MetaCommand::RetireReplica { group: GROUP, replica });
    assert_eq!(model.catalogue.group(GROUP).unwrap().replicas.len(), 4);
    assert_eq!(ready(&mut model, new, 0), None);
    assert_eq!(ready(&mut model, old, 9).unwrap().missing, None);
    assert_eq!(ready(&mut model, old, 8).unwrap().missing, Some(UnreadyReason::Behind));

    model.wipe(NodeId(old));
    assert!(ready(&mut model, new, 0).unwrap().missing.is_some());
}
