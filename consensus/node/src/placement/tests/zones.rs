//! Placement over zones. A layout such as `aabbc` has one letter for each node; `-` stands for no zone.

use std::collections::BTreeMap;

use tidelog_state::outcome::Refusal;

use super::*;

fn settled(layout: &str, seed: u64) -> Model {
    let mut model = Model::in_zones(layout, layout.len().try_into().unwrap(), 3, seed);
    model.settle();
    model
}

fn create_channel(model: &mut Model, replicas: u32) {
    let name = format!("with-{replicas}");
    let uuid = ChannelUuid(replicas.into());
    let new = NewChannel { name, uuid, partitions: 2, replicas: Some(replicas), segment_bytes: 1 << 20 };
    model.apply(MetaCommand::create(vec![new]));
}

/// The most of these nodes in one zone.
fn most_in_a_zone(catalogue: &Catalogue, nodes: impl IntoIterator<Item = NodeId>) -> usize {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    nodes.into_iter().for_each(|node| *counts.entry(catalogue.zone_of(node)).or_default() += 1);
    counts.into_values().max().unwrap_or(0)
}

/// The same for the best choice of so many voters, found by trying every choice.
fn best(catalogue: &Catalogue, voters: usize) -> Option<usize> {
    let active: Vec<_> =
        catalogue.members().filter(|(_, node)| node.takes_part()).map(|(id, _)| id).collect();
    let choices = (0_u32..1 << active.len()).map(|bits| {
        let chosen = (0..).zip(&active).filter(|(at, _): &(u32, _)| bits >> at & 1 == 1);
        chosen.map(|(_, node)| *node).collect::<Vec<_>>()
    });
    choices.filter(|nodes| nodes.len() == voters).map(|nodes| most_in_a_zone(catalogue, nodes)).min()
}

fn check_spread(model: &Model) {
    let catalogue = &model.catalogue;
    for (group, _) in catalogue.groups() {
        let voters = model.voters(group);
        let count = voters.len();
        let most = most_in_a_zone(catalogue, voters);
        assert_eq!(Some(most), best(catalogue, count), "group {group}: {:?}", model.voters(group));
        assert!(group != GroupId::META || best(catalogue, 3) != Some(1) || most * 2 < count);
    }
}

#[test]
fn the_meta_group_has_five_voters_only_if_no_zone_gets_three() {
    for (layout, voters) in
        [("aabbc", 5), ("aaabc", 3), ("aaabbc", 5), ("aabc", 3), ("aaabb", 5), ("aaaaa", 5)]
    {
        let model = settled(layout, 7);
        assert_eq!(model.voters(GroupId::META).len(), voters, "{layout}");
        check_spread(&model);
    }
}

/// A move for the balance must not open a moment in which the loss of one zone stops a group.
#[test]
fn a_growing_cluster_survives_the_loss_of_a_zone_at_every_step() {
    for seed in 1..sized(3, 10) {
        let mut model = Model::in_zones("abcaa", 3, 4, seed * 2);
        model.settle();
        model.join(NodeId(3));
        model.join(NodeId(4));
        for _ in 0..1_000 {
            model.step();
            for (group, _) in model.catalogue.groups() {
                assert_eq!(
                    most_in_a_zone(&model.catalogue, model.voters(group)),
                    1,
                    "group {group}, seed {seed}"
                );
            }
        }

        model.settle();
        assert!(model.spread()[3..].iter().all(|replicas| *replicas > 0), "{:?}", model.spread());
    }
}

/// Regression: the successor of a moving voter failed while it copied. The old voter left without one, and the
/// group got a second voter in another zone.
#[test]
fn a_voter_whose_successor_fails_keeps_its_vote() {
    fail_during_a_move(&[NodeId(4)]);
}

/// Regression: with the old voter down too, its vote went to another zone. The loss of that one then stopped the group.
#[test]
fn a_zone_that_fails_during_a_move_keeps_its_vote() {
    fail_during_a_move(&[NodeId(0), NodeId(4)]);
}

/// Node 4 joins the zone of node 0. The `failing` nodes stop once a voter is to leave.
fn fail_during_a_move(failing: &[NodeId]) {
    let mut model = Model::in_zones("abbca", 4, 4, 7);
    model.settle();
    model.join(NodeId(4));

    let is_swapping = |model: &Model| {
        let mut groups = model.catalogue.groups();
        groups.any(|(_, placement)| {
            placement.replicas.values().any(|one| one.want == tidelog_state::cluster::WantedRole::Gone)
        })
    };

    for _ in 0..1_000 {
        if is_swapping(&model) {
            model.alive.retain(|node| !failing.contains(node));
        }
        model.step();
        for (group, _) in model.catalogue.groups().skip(1) {
            let voters = model.voters(group);
            assert_eq!((voters.len(), most_in_a_zone(&model.catalogue, voters)), (3, 1), "group {group}");
        }
    }
    assert!(is_swapping(&model), "the move waits for its node");
}

/// Regression: a new voter took the place of the first one that was to leave, which was that of the waiting move.
#[test]
fn a_second_move_swaps_the_voter_of_its_own_zone() {
    let mut model = settled("abcabc", 7);
    let group = GroupId(1);
    let voters = model.members(group).voters.clone();
    let moves = [voters[0], voters[1]].map(|replica| {
        let from = model.members(group).node_of(replica).unwrap();
        let to = NodeId((from.get() + 3) % 6);
        model.apply(MetaCommand::PlaceReplica {
            group,
            node: to,
            want: tidelog_state::cluster::WantedRole::Voter,
        });
        model.apply(MetaCommand::RetireReplica { group, replica });
        [from, to]
    });

    model.alive.retain(|node| !moves[0].contains(node));
    (0..200).for_each(|_| model.step_group(group));
    assert!(model.voters(group).contains(&moves[1][1]), "the second move has ended");
    assert_eq!(most_in_a_zone(&model.catalogue, model.voters(group)), 1);
}

/// Regression: 16 moves waited for a failed node. No other group could change, so the removal of another node never ended.
#[test]
fn moves_to_a_failed_node_block_no_removal() {
    use tidelog_state::cluster::WantedRole;
    let mut model = Model::in_zones("abcaa", 3, 16, 7);
    model.settle();
    for node in [3, 4].map(NodeId) {
        model.join(node);
        model.apply(MetaCommand::PlaceReplica { group: GroupId::META, node, want: WantedRole::Learner });
    }

    (0..200).for_each(|_| model.step_group(GroupId::META));
    for group in (1..=16).map(GroupId) {
        let replica = model.members(group).replica_on(NodeId(0)).unwrap();
        model.apply(MetaCommand::PlaceReplica { group, node: NodeId(3), want: WantedRole::Voter });
        model.apply(MetaCommand::RetireReplica { group, replica });
    }
    model.alive.remove(&NodeId(3));

    model.apply(MetaCommand::DrainNode { node: NodeId(4) });
    (0..2_000).for_each(|_| model.step());
    assert_eq!(model.catalogue.node_state(NodeId(4)), Some(NodeState::Removed));
}

/// Its first records must be safe too, so the group cannot wait for a move.
#[test]
fn a_new_group_begins_in_different_zones() {
    let mut model = settled("aaabbbc", 7);
    let first = model.catalogue.next_group();
    create_channel(&mut model, 3);
    let new: Vec<_> = model.catalogue.groups().filter(|(group, _)| *group >= first).collect();
    assert!(!new.is_empty());
    for (group, _) in new {
        assert_eq!(most_in_a_zone(&model.catalogue, model.voters(group)), 1, "group {group}");
    }
}

#[test]
fn a_removal_that_would_leave_too_few_zones_is_refused() {
    let refused = |model: &Model| -> Vec<u64> {
        (0..5).filter(|node| refuse_for_zones(&model.catalogue, NodeId(*node)).is_some()).collect()
    };
    assert_eq!(refused(&settled("aabbc", 7)), [4]);
    assert!(refused(&settled("aaabb", 7)).is_empty(), "it has never survived the loss of a zone");
    let mut model = settled("aaabbc", 7);
    assert!(refused(&model).is_empty());
    create_channel(&mut model, 5);
    assert_eq!(refused(&model), [3, 4], "zone a would get three of five voters");
}

#[test]
fn a_misspelled_zone_is_refused_at_a_restart_and_at_a_join_and_changes_nothing() {
    let mut model = settled("abc", 7);
    model.apply(MetaCommand::AddZone { zone: "frankfurt".to_owned() });
    let zone = Some("frankfrut".to_owned());
    let zones = BTreeSet::from(["frankfrut".to_owned()]);
    let restarted = NodeRecord { zone, zones, ..model.catalogue.node(NodeId(1)).unwrap().clone() };
    let wiped = NodeRecord { incarnation: Incarnation(999), ..restarted.clone() };
    let new = NodeRecord { node: NodeId(3), ..wiped.clone() };
    let mut catalogue = model.catalogue.clone();

    for command in
        [MetaCommand::RegisterNode(restarted), MetaCommand::JoinNode(wiped), MetaCommand::JoinNode(new)]
    {
        let Outcome::Refused(refusal) = catalogue.apply(command) else { panic!("accepted") };
        assert!(refusal.to_string().contains("did you mean `frankfurt`?"), "{refusal}");
    }

    let in_use = Refusal::ZoneInUse { zone: "b".to_owned(), node: NodeId(1) };
    assert_eq!(catalogue.apply(MetaCommand::RemoveZone { zone: "b".to_owned() }), Outcome::Refused(in_use));
    assert_eq!(catalogue, model.catalogue);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sized(4, 32), max_shrink_iters: 16, ..ProptestConfig::default() })]

    /// Nodes join, leave, fail, are wiped, and change their zones. The moves end, also while nodes are down. Once
    /// all are up, each group is spread as well as any choice of its voters could be.
    #[test]
    fn the_voters_are_spread_over_the_zones_after_any_failures(
        layout in "[ab]{7}|[abc]{7}|[abcd-]{7}",
        size in 1_u64..8,
        replicas in prop::sample::select(vec![1_u32, 3, 5]),
        seed in any::<u64>(),
        events in prop::collection::vec(any_event(), 0..12),
        moves in prop::collection::vec((0_u64..7, prop::sample::select(vec!['a', 'b', 'c', '-'])), 0..3),
    ) {
        let mut model = Model::in_zones(&layout, size, 2, seed);
        create_channel(&mut model, replicas);
        events.into_iter().for_each(|event| event.happens(&mut model));
        moves.into_iter().for_each(|(node, zone)| model.move_to(NodeId(node), zone));
        prop_assert!(rebalance(&model.catalogue, &model.alive).len() < 1_000, "the moves do not end");
        model.revive_all();
        model.settle();
        model.check_settled();
        check_spread(&model);
    }
}
