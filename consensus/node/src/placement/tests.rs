//! Drives the intent and the actual members towards each other, with leaders that fail in between.

mod balancing;
mod lost_disks;
mod model;
mod readiness;
mod zones;

use std::collections::BTreeSet;

use proptest::prelude::*;
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_state::channels::NewChannel;
use tidelog_state::cluster::{NodeRecord, NodeState, Replication};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_testkit::sized;
use tidelog_wire::ids::{ChannelUuid, GroupId, Incarnation, NodeId, RaftIndex, ReplicaId};

use super::local::LocalChanges;
use super::*;
use model::{Model, nodes};

/// The dry run as text.
fn rebalance(catalogue: &Catalogue, alive: &BTreeSet<NodeId>) -> Vec<String> {
    coming_moves(catalogue, alive, &Loads::default()).iter().map(ToString::to_string).collect()
}

/// Regression: the successor of a voter on a removed node failed while it copied. The old voter left at once, and the
/// group had two copies until another one was complete.
#[test]
fn a_leaving_voter_stays_if_its_successor_fails() {
    for seed in 1..10 {
        let mut model = Model::new(5, 1, seed * 2);
        let group = GroupId(1);
        model.settle();

        let before = model.voters(group);
        model.apply(MetaCommand::DrainNode { node: *before.last().unwrap() });
        for _ in 0..2 {
            let is_of_group = |command: &MetaCommand| {
                matches!(
                    command,
                    MetaCommand::PlaceReplica { group: GroupId(1), .. }
                        | MetaCommand::RetireReplica { group: GroupId(1), .. }
                )
            };
            model.apply(plan(&model.catalogue, &model.alive).into_iter().find(is_of_group).unwrap());
        }

        let successor = model.catalogue.group(group).unwrap().wanted().last().unwrap().1.node;
        model.alive.remove(&successor);
        for _ in 0..600 {
            model.step();
            assert!(model.voters(group).len() >= 3, "seed {seed}");
        }
        assert_ne!(model.voters(group), before);
    }
}

/// A cluster of one node grows to three: first new learners, then one change to three voters.
#[test]
fn one_node_becomes_three() {
    let mut model = Model::new(1, 2, 7);
    model.settle();
    assert_eq!(model.voters(GroupId(1)), nodes([0]));
    model.join(NodeId(1));
    model.settle();
    assert_eq!(model.voters(GroupId(1)), nodes([0]), "two voters are worse than one");
    assert_eq!(model.learners(GroupId(1)), nodes([1]));

    model.join(NodeId(2));
    model.settle();
    for group in [GroupId::META, GroupId(1), GroupId(2)] {
        assert_eq!(model.voters(group), nodes([0, 1, 2]), "group {group}");
        assert_eq!(model.learners(group), nodes([]));
    }
}

/// Past bug: when a third node joined, the second replica became a voter before the third was
/// placed. The group needed both of its two voters, and the second one's disk failed.
#[test]
fn a_group_that_grows_from_one_voter_to_three_never_has_two() {
    for seed in 1..40 {
        let mut model = Model::new(1, 2, seed);
        model.join(NodeId(1));
        model.settle();
        model.join(NodeId(2));
        for _ in 0..300 {
            model.step();
            for group in [GroupId::META, GroupId(1), GroupId(2)] {
                assert_ne!(model.voters(group).len(), 2, "group {group}, seed {seed}");
            }
        }

        model.settle();
        assert_eq!(model.voters(GroupId(1)), nodes([0, 1, 2]));
    }
}

/// A drained node transfers its leadership, leaves, and becomes a tombstone.
#[test]
fn three_nodes_become_one() {
    let mut model = Model::new(3, 2, 7);
    model.settle();
    for node in [NodeId(2), NodeId(0)] {
        assert_eq!(refuse_removal(&model.catalogue, node, &model.alive), None);
        model.apply(MetaCommand::DrainNode { node });
        model.settle();
        assert_eq!(model.catalogue.node_state(node), Some(NodeState::Removed));
    }

    for group in [GroupId::META, GroupId(1), GroupId(2)] {
        assert_eq!(model.voters(group), nodes([1]), "group {group}");
        assert_eq!(model.learners(group), nodes([]));
    }

    let last = refuse_removal(&model.catalogue, NodeId(1), &model.alive);
    assert_eq!(last, Some(RemovalRefusal::LastNode { node: NodeId(1) }));
}

/// Past bug: two of a group's three nodes were drained, including the leader's, and the third had
/// just failed. The leader removed the other draining voter before it was replaced. Two voters
/// remained, and neither could lead.
#[test]
fn a_leaving_leader_removes_no_voter_before_its_replacement_votes() {
    for seed in 1..20 {
        let mut model = Model::new(5, 3, seed);
        model.settle();
        for node in [3, 4].map(NodeId) {
            model.apply(MetaCommand::DrainNode { node });
        }

        for _ in 0..60 {
            model.step();
            for group in [GroupId(1), GroupId(2), GroupId(3)] {
                let Some(mut status) = model.status(group) else { continue };
                status.peers.iter_mut().for_each(|peer| peer.caught_up = false);
                let Step::Change(change) = next_step(&model.catalogue, &status, |_| false) else { continue };
                let voters = &status.members.voters;
                let stay = voters.iter().filter(|voter| !change.remove.contains(voter)).count();
                assert!(
                    stay >= 3,
                    "seed {seed}: no learner was promoted, and {change:?} leaves {stay} of {voters:?}"
                );
            }
        }
    }
}

/// Past bug: the third voter left before the second became a learner. For a while the group needed
/// both remaining voters, and elections between two took seconds on a busy machine.
#[test]
fn three_voters_become_one_without_a_state_of_two() {
    for seed in 1..40 {
        let mut model = Model::new(3, 3, seed);
        model.settle();
        model.commits_all = true;
        model.apply(MetaCommand::DrainNode { node: NodeId(2) });
        model.settle();
        assert!(!model.sizes.contains(&2), "seed {seed}: {:?}", model.sizes);
        assert_eq!(model.voters(GroupId::META), nodes([0]));
    }
}

/// Past bug: three of four nodes were drained while the fourth was down. Their replicas were
/// removed although no node could take them, until the meta group had two voters and lost one.
#[test]
fn drained_replicas_stay_while_no_node_can_take_them() {
    let mut model = Model::new(4, 1, 3);
    model.settle();
    let voters = model.voters(GroupId::META);
    assert_eq!(voters, nodes([0, 1, 2]));
    model.alive.remove(&NodeId(3));
    for node in voters.iter().copied() {
        model.apply(MetaCommand::DrainNode { node });
    }

    model.settle();
    assert_eq!(model.voters(GroupId::META), voters);
    model.revive_all();
    model.settle();
    assert_eq!(model.voters(GroupId::META), nodes([3]));
}

/// Past bug: a drained node lost its replica of the meta group first, so it never received the
/// intent for the groups that it led. The model checks the order at every proposal.
#[test]
fn a_drained_node_leaves_the_meta_group_last() {
    let mut model = Model::new(5, 4, 3);
    model.settle();
    for node in [NodeId(0), NodeId(3)] {
        model.apply(MetaCommand::DrainNode { node });
        let retires_meta = |command: &MetaCommand| {
            matches!(command, MetaCommand::RetireReplica { group: GroupId::META, .. })
        };
        assert!(!plan(&model.catalogue, &model.alive).iter().any(retires_meta), "it has other replicas");
        model.settle();
        assert_eq!(model.catalogue.node_state(node), Some(NodeState::Removed));
    }
}

/// A drain can be cancelled until the node has only its replica of the meta group.
#[test]
fn a_drain_can_be_cancelled_until_the_node_is_empty() {
    let drain = MetaCommand::DrainNode { node: NodeId(2) };
    let keep = MetaCommand::KeepNode { node: NodeId(2) };
    let mut kept = 0;
    let mut too_late = 0;
    for steps in (0..400).step_by(sized(25, 5)) {
        let mut model = Model::new(4, 4, 9);
        model.settle();
        let before = model.spread();
        model.apply(drain.clone());
        (0..steps).for_each(|_| model.step());
        model.apply(keep.clone());

        let state = model.catalogue.node_state(NodeId(2));
        model.apply(keep.clone());
        assert_eq!(model.catalogue.node_state(NodeId(2)), state, "repeated");
        model.settle();
        model.check_settled();

        if state == Some(NodeState::Active) {
            kept += 1;
            assert_eq!(model.spread(), before);
        } else {
            too_late += 1;
            assert_eq!(model.catalogue.node_state(NodeId(2)), Some(NodeState::Removed));
        }
    }
    assert!(kept > 5 && too_late > 5, "{kept} kept, {too_late} too late");
}

/// A removed replica may stop after the report, so a majority must persist the removal first.
#[test]
fn members_are_reported_once_a_majority_has_persisted_them() {
    let mut model = Model::new(3, 1, 1);
    let mut status = model.status(GroupId(1)).unwrap();
    assert!(matches!(next_step(&model.catalogue, &status, |_| false), Step::Report(_)));
    status.members_kept = false;
    assert_eq!(next_step(&model.catalogue, &status, |_| false), Step::Wait);
}

/// A failed node is not replaced, however many other nodes there are. A removed node is.
#[test]
fn a_failed_node_is_replaced_only_when_it_is_removed() {
    let mut model = Model::new(4, 1, 3);
    model.settle();
    let held = model.voters(GroupId(1));
    let dead = *held.iter().next().unwrap();
    model.alive.remove(&dead);
    model.settle();
    assert_eq!(model.voters(GroupId(1)), held);
    assert_eq!(refuse_removal(&model.catalogue, dead, &model.alive), None);

    model.apply(MetaCommand::DrainNode { node: dead });
    model.settle();
    let others: BTreeSet<NodeId> = model.alive.clone();
    assert_eq!(model.voters(GroupId(1)), others);
    assert_eq!(model.catalogue.node_state(dead), Some(NodeState::Removed));
}

/// With five nodes, each data group has three copies, spread evenly, and the meta group has five.
#[test]
fn copies_are_fewer_than_nodes_and_evenly_spread() {
    let mut model = Model::new(5, 10, 9);
    model.settle();
    assert_eq!(model.voters(GroupId::META).len(), 5);
    assert_eq!(model.spread(), [6, 6, 6, 6, 6]);
    model.join(NodeId(5));

    let words = rebalance(&model.catalogue, &model.alive);
    model.settle();
    assert_eq!(model.spread(), [5, 5, 5, 5, 5, 5]);
    assert!(words.iter().any(|line| line.contains("to node 5")), "{words:#?}");
    assert!(rebalance(&model.catalogue, &model.alive).is_empty(), "no moves are left");
}

/// The dry run predicts the actual moves.
#[test]
fn the_dry_run_predicts_the_actual_moves() {
    let mut model = Model::new(3, 6, 2);
    model.settle();
    model.join(NodeId(3));
    let places =
        rebalance(&model.catalogue, &model.alive).iter().filter(|line| line.contains("to node 3")).count();
    model.settle();
    let moved: usize = model.spread().into_iter().last().unwrap();
    assert_eq!(places, moved);
}

/// Past bug: a growing cluster kept its first groups, so additional nodes led nothing. Now each
/// node can lead one, and new channels use the new groups.
#[test]
fn a_growing_cluster_gets_more_groups_and_every_node_leads_one() {
    let mut model = Model::new(1, 2, 7);
    model.settle();
    for node in 1..7 {
        model.join(NodeId(node));
        let words = rebalance(&model.catalogue, &model.alive);
        let before = model.catalogue.data_groups().count();
        model.settle();

        let groups = model.catalogue.data_groups().count();
        assert_eq!(groups, before.max(usize::try_from(node).unwrap() + 1));
        let made = words.iter().filter(|line| line.contains("create it for new channels")).count();
        assert_eq!(made, groups - before, "the dry run lists them: {words:#?}");

        let leaders = preferred_leaders(&model.catalogue);
        let led = |node| leaders.values().filter(|leader| **leader == node).count();
        let led: Vec<usize> = (0..=node).map(|node| led(NodeId(node))).collect();
        let most = led.iter().max().unwrap();
        let least = led.iter().min().unwrap();
        // With two nodes, only one has voters.
        assert!(node == 1 || (*least >= 1 && most - least <= 1), "{led:?}");
    }
    model.check_settled();
}

/// A group with a fixed number of copies keeps it, and nodes that it needs cannot be removed.
///
/// Regression: such a group also blocked the removal of a node when no channel needed it any more.
#[test]
fn fixed_copies_are_kept() {
    let mut model = Model::new(3, 3, 5);
    model.settle();
    let create = |group, count: u64| MetaCommand::CreateGroup {
        group,
        replication: Replication::Fixed(u32::try_from(count).unwrap()),
        nodes: (0..count).map(NodeId).collect(),
    };
    let channel = NewChannel {
        name: "orders".to_owned(),
        uuid: ChannelUuid(1),
        partitions: 1,
        replicas: Some(3),
        segment_bytes: 1 << 20,
    };

    model.apply(create(GroupId(4), 1));
    model.apply(create(GroupId(5), 3));
    assert_eq!(refuse_removal(&model.catalogue, NodeId(1), &model.alive), None, "no channel needs it yet");
    model.apply(MetaCommand::create(vec![channel]));
    model.settle();
    assert_eq!(model.voters(GroupId(4)), nodes([0]));

    let refused = refuse_removal(&model.catalogue, NodeId(1), &model.alive);
    assert!(matches!(refused, Some(RemovalRefusal::TooFewNodes { copies: 3, nodes: 2, .. })), "{refused:?}");
    model.join(NodeId(3));
    model.settle();
    assert_eq!(refuse_removal(&model.catalogue, NodeId(0), &model.alive), None);

    model.apply(MetaCommand::DrainNode { node: NodeId(0) });
    model.settle();
    assert_eq!(model.voters(GroupId(4)).len(), 1);
    assert_eq!(model.voters(GroupId(5)), nodes([1, 2, 3]));
}

/// A removal is refused if it would cost a group its quorum, or if the group cannot change.
#[test]
fn a_removal_that_would_lose_a_quorum_is_refused() {
    let mut model = Model::new(3, 1, 5);
    model.settle();
    model.alive = nodes([0, 1]);
    assert_eq!(refuse_removal(&model.catalogue, NodeId(2), &model.alive), None, "it has failed");
    model.alive = nodes([0]);

    let refused = refuse_removal(&model.catalogue, NodeId(2), &model.alive);
    assert!(matches!(refused, Some(RemovalRefusal::NoQuorum { alive: 1, voters: 3, .. })), "{refused:?}");
    let mut model = Model::new(4, 1, 5);
    model.settle();
    model.alive = nodes([0, 1, 2]);
    assert_eq!(refuse_removal(&model.catalogue, NodeId(0), &model.alive), None);

    let unknown = NodeId(77);
    let refused = refuse_removal(&model.catalogue, unknown, &model.alive);
    assert_eq!(refused, Some(RemovalRefusal::Unknown { node: unknown }));
}

/// Past bug: a group was created while one of its nodes was down, and waited for that node.
/// `remove-node` still accepted the node, and the drain never finished.
#[test]
fn a_group_that_never_started_keeps_its_failed_node() {
    let mut model = Model::new(3, 3, 5);
    model.settle();
    model.alive = nodes([0, 1]);

    let group = GroupId(4);
    let replication = Replication::fixed(1);
    model.apply(MetaCommand::CreateGroup { group, replication, nodes: vec![NodeId(2)] });
    let refused = refuse_removal(&model.catalogue, NodeId(2), &model.alive);
    assert!(matches!(refused, Some(RemovalRefusal::NoQuorum { alive: 0, voters: 1, .. })), "{refused:?}");
    model.alive.insert(NodeId(2));
    assert_eq!(refuse_removal(&model.catalogue, NodeId(2), &model.alive), None);
}

#[test]
fn the_removal_of_a_node_that_a_new_group_needs_is_caught() {
    assert_caught(Defect::RemoveNodeOfUnstartedGroup, a_group_that_never_started_keeps_its_failed_node);
}

/// A leader with an older catalogue does not remove the replicas that its predecessor added.
#[test]
fn a_replica_from_a_newer_catalogue_stays() {
    let mut model = Model::new(3, 1, 5);
    model.settle();
    let stale = model.catalogue.clone();
    model.wipe(NodeId(2));
    model.step_group(GroupId(1));
    let status = model.status(GroupId(1)).unwrap();
    assert!(status.members.learners.len() == 1, "the new replica was added");
    let step = next_step(&stale, &status, |_| false);
    assert!(matches!(step, Step::Report(_)), "{step:?}");
}

/// Leaders are spread over the voters, identically on every node, and not on a draining node.
#[test]
fn leaders_are_spread_and_leave_a_draining_node() {
    let mut model = Model::new(3, 6, 5);
    model.settle();
    let count = |model: &Model, node| {
        preferred_leaders(&model.catalogue).values().filter(|leader| **leader == node).count()
    };
    assert_eq!([0, 1, 2].map(|node| count(&model, NodeId(node))), [3, 2, 2]);
    model.apply(MetaCommand::DrainNode { node: NodeId(1) });
    assert_eq!(count(&model, NodeId(1)), 0);
}

/// A node starts the replicas of its own data directory, and stops those that no catalogue has.
#[test]
fn a_node_runs_the_replicas_of_its_data_directory() {
    let mut model = Model::new(3, 3, 5);
    model.settle();
    let incarnation = model.catalogue.member(NodeId(1)).unwrap().incarnation;
    let all = local(&model.catalogue, NodeId(1), incarnation, &[].into());
    assert_eq!(all.start.len(), 4);
    assert!(all.start.iter().all(|(_, _, start_as)| *start_as == InitialState::Genesis));

    let running: std::collections::BTreeMap<_, _> =
        all.start.iter().map(|(group, replica, _)| (*group, *replica)).collect();
    let same = local(&model.catalogue, NodeId(1), incarnation, &running);
    assert_eq!(same, LocalChanges::default());

    let other = local(&model.catalogue, NodeId(1), Incarnation(999), &[].into());
    assert_eq!(other, LocalChanges::default(), "another directory has none of them");
    // The directory is lost: the new replicas start blank.
    model.wipe(NodeId(1));

    let incarnation = model.catalogue.member(NodeId(1)).unwrap().incarnation;
    let successors = local(&model.catalogue, NodeId(1), incarnation, &[].into());
    assert_eq!(successors.start.len(), 4);
    assert!(successors.start.iter().all(|(_, _, start_as)| *start_as == InitialState::Blank));
    assert!(successors.stop.is_empty());

    // Once the catalogue has dropped the old replicas, every node that still runs one stops it.
    model.settle();
    let stop = local(&model.catalogue, NodeId(1), Incarnation(999), &running).stop;
    assert_eq!(stop, [0, 1, 2, 3].map(GroupId));
}

/// Past bug: one of a group's three nodes was lost, and on another one a single read of the raft
/// log failed. Its replacement started as soon as it had an id and deleted a log that was otherwise
/// intact. Entries that the third node lacked were lost.
#[test]
fn a_replacement_starts_only_once_its_group_has_added_it() {
    let mut model = Model::new(3, 1, 5);
    model.settle();
    let node = NodeId(1);
    let group = GroupId(1);
    let incarnation = model.catalogue.member(node).unwrap().incarnation;
    let lost = model.catalogue.replica_on(group, node, incarnation).unwrap();
    let running = [(group, lost)].into();
    model.apply(MetaCommand::ReplaceReplica { group, lost });

    let successor = model.catalogue.replica_on(group, node, incarnation).unwrap();
    assert!(successor > lost);
    let starts = |model: &Model| {
        let changes = local(&model.catalogue, node, incarnation, &running);
        assert_eq!(changes.stop, []);
        changes.start.into_iter().filter(|(started, _, _)| *started == group).collect::<Vec<_>>()
    };
    assert_eq!(starts(&model), []);
    model.settle();
    assert_eq!(starts(&model), [(group, successor, InitialState::Blank)]);
}

#[test]
fn a_replacement_that_starts_early_is_caught() {
    assert_caught(Defect::ReplaceBeforeAccepted, a_replacement_starts_only_once_its_group_has_added_it);
}

/// An initial node joined before its first registration. Its replica may still have data, so the new one
/// waits until its group has added it.
#[test]
fn a_replica_that_never_registered_stays_until_its_group_has_the_next_one() {
    let group = GroupId::META;
    let node = NodeId(1);
    let incarnation = Incarnation(7);
    let mut catalogue = Catalogue::genesis(&[], &[NodeId(0), node, NodeId(2)]);
    let first = catalogue.group(group).unwrap().on(node).unwrap().0;
    let record = NodeRecord { incarnation, ..Model::new(3, 1, 5).record(node) };
    assert_eq!(catalogue.apply(MetaCommand::JoinNode(record)), Outcome::NodeRegistered);
    assert_eq!(may_start(&catalogue, group, node, incarnation), None);

    let next = catalogue.replica_on(group, node, incarnation).unwrap();
    assert!(next > first);
    let voters = vec![ReplicaId(1), first, ReplicaId(3)];
    let learners = vec![next];
    let members =
        MetaCommand::ReportMembers { group, index: RaftIndex(9), voters, outgoing: vec![], learners };
    catalogue.apply(members);
    assert_eq!(may_start(&catalogue, group, node, incarnation), Some(next));
}

#[derive(Clone, Debug)]
enum Event {
    Join(u64),
    Wipe(u64),
    Drain(u64),
    Keep(u64),
    Kill(u64),
    Revive(u64),
    LoseMemory(u64, u64),
    Steps(u16),
}

impl Event {
    fn happens(self, model: &mut Model) {
        match self {
            Self::Join(node) => model.join(NodeId(node)),
            Self::Wipe(node) => model.wipe_if_safe(NodeId(node)),
            Self::Drain(node) => model.drain_if_safe(NodeId(node)),
            Self::Keep(node) => model.apply(MetaCommand::KeepNode { node: NodeId(node) }),
            Self::Kill(node) => model.kill_if_safe(NodeId(node)),
            Self::Revive(node) => model.revive(NodeId(node)),
            Self::LoseMemory(group, node) => model.lose_memory_if_safe(GroupId(group), NodeId(node)),
            Self::Steps(steps) => (0..steps).for_each(|_| model.step()),
        }
    }
}

fn any_event() -> impl Strategy<Value = Event> {
    let node = 0_u64..7;
    prop_oneof![
        3 => node.clone().prop_map(Event::Join),
        2 => node.clone().prop_map(Event::Wipe),
        2 => node.clone().prop_map(Event::Drain),
        1 => node.clone().prop_map(Event::Keep),
        2 => node.clone().prop_map(Event::Kill),
        2 => node.clone().prop_map(Event::Revive),
        1 => (0_u64..5, node).prop_map(|(group, node)| Event::LoseMemory(group, node)),
        4 => (0_u16..60).prop_map(Event::Steps),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(16, 192)))]

    /// Nodes join, leave, fail and are wiped. Leaders take steps in any order, each as if newly
    /// elected. No change costs a group its quorum. Once all nodes are up, the cluster settles
    /// within a bounded number of steps, with the intended number of copies on different nodes.
    ///
    /// Regression: while a cluster shrank from three nodes to two, the replica that was to become the only
    /// voter lost its data. Nothing replaced it, although the other replicas had every record.
    #[test]
    fn the_cluster_settles_after_any_failures(
        size in 1_u64..6,
        groups in 1_u64..5,
        seed in any::<u64>(),
        events in prop::collection::vec(any_event(), 0..24),
    ) {
        let mut model = Model::new(size, groups, seed);
        events.into_iter().for_each(|event| event.happens(&mut model));
        model.revive_all();
        model.settle();
        model.check_settled();
    }
}
