//! The planner with loads. Groups carry out their intent at once, and the nodes report what the test has set.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_state::channels::ChannelChange;
use tidelog_state::cluster::BalanceChange;
use tidelog_state::outcome::Refusal;
use tidelog_wire::ids::{Generation, LogId, Partition};
use tidelog_wire::lengths::wide;

use super::*;
use crate::placement::rebalance::carry_out;
use crate::placement::round::Round;

const MIB: u64 = 1 << 20;

struct Cluster {
    /// Only its catalogue and its nodes.
    model: Model,
    loads: Loads,
    now: Duration,
    /// Bytes, and bytes per second.
    logs: BTreeMap<LogId, (u64, u64)>,
    /// The disks that are not huge.
    disks: BTreeMap<NodeId, u64>,
    damaged: BTreeSet<NodeId>,
    copied_bytes: u64,
}

impl Cluster {
    fn new(zones: &str, size: u64) -> Self {
        let model = Model::in_zones(zones, size, 4, 1);
        let loads = Loads::default();
        let logs = BTreeMap::new();
        let disks = BTreeMap::new();
        let mut cluster = Self {
            model,
            loads,
            now: Duration::ZERO,
            logs,
            disks,
            damaged: BTreeSet::new(),
            copied_bytes: 0,
        };
        cluster.settle();
        cluster
    }

    fn catalogue(&self) -> &Catalogue {
        &self.model.catalogue
    }

    fn apply(&mut self, command: MetaCommand) {
        let outcome = self.model.catalogue.apply(command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    fn refusal(&mut self, command: MetaCommand) -> Refusal {
        let before = self.catalogue().clone();
        let Outcome::Refused(refusal) = self.model.catalogue.apply(command) else { panic!("accepted") };
        assert_eq!(*self.catalogue(), before);
        refusal
    }

    fn create(
        &mut self,
        partitions: u32,
        replicas: Option<u32>,
        load: impl Fn(u64) -> (u64, u64),
    ) -> Generation {
        let number = wide(self.catalogue().channels().count());
        let name = format!("channel-{number}");
        let uuid = ChannelUuid(u128::from(number) + 1);
        self.apply(MetaCommand::create(vec![NewChannel {
            name: name.clone(),
            uuid,
            partitions,
            replicas,
            segment_bytes: MIB,
        }]));

        let generation = self.catalogue().channel(&name).unwrap().generation;
        for group in self.catalogue().groups_pending() {
            self.apply(MetaCommand::ReportLogs {
                group,
                opened: vec![(generation, partitions)],
                closed: Vec::new(),
            });
        }

        self.logs.extend(
            (0..partitions).map(|at| (LogId { generation, partition: Partition(at) }, load(at.into()))),
        );
        generation
    }

    /// The nodes report for so many periods of 15 s.
    fn report(&mut self, periods: u32) {
        let leaders = preferred_leaders(self.catalogue());
        let mut reports = BTreeMap::new();
        for (node, stored_bytes) in self.sums(|log| self.logs[&log].0).1 {
            let free_bytes =
                self.disks.get(&node).unwrap_or(&(1 << 50)).checked_sub(stored_bytes).expect("it fits");
            let damaged = self.catalogue().data_groups().filter(|_| self.damaged.contains(&node)).collect();
            let disk = Disk { stored_bytes, free_bytes, ..Disk::default() };
            reports.insert(node, LoadReport { disk, damaged, ..LoadReport::default() });
        }

        for (log, group) in self.catalogue().channels().flat_map(|channel| channel.logs()) {
            let (bytes, rate) = self.logs[&log];
            if let Some(report) = leaders.get(&group).and_then(|leader| reports.get_mut(leader)) {
                report.logs.push(LogReport { log, bytes, bytes_per_second: Some(rate) });
            }
        }

        reports.retain(|node, _| self.model.alive.contains(node));
        for _ in 0..periods {
            self.now += Duration::from_secs(15);
            self.loads.add_round(&self.model.catalogue, reports.clone(), self.now);
        }
    }

    fn plan(&self) -> Vec<MetaCommand> {
        let catalogue = self.catalogue();
        let alive = &self.model.alive;
        let commands = plan_by_load(catalogue, alive, &self.loads);
        if commands.is_empty() { plan_round(catalogue, catalogue, alive, &self.loads) } else { commands }
    }

    /// Plans until nothing is left. Returns the number of plans.
    fn settle(&mut self) -> usize {
        carry_out(&mut self.model.catalogue, GroupId::META);
        self.report(7);
        let mut sizes = self.loads.of_groups(self.catalogue());
        for plans in 0..1_000 {
            let commands = self.plan();
            if commands.is_empty() {
                assert_eq!(Catalogue::decode(&self.catalogue().encode()).as_ref(), Ok(self.catalogue()));
                return plans;
            }

            for command in commands {
                if let MetaCommand::MoveReplica { group, .. } | MetaCommand::PlaceReplica { group, .. } =
                    &command
                {
                    self.copied_bytes += sizes.get(group).map_or(0, |load| load.bytes.unwrap());
                }
                self.apply(command);
            }

            if carry_out(&mut self.model.catalogue, GroupId::META) {
                sizes = self.loads.of_groups(self.catalogue());
            }
        }
        panic!("the moves do not end: {:?}", self.plan());
    }

    /// Applies some plans, while no group changes its members.
    fn plan_only(&mut self) {
        for _ in 0..20 {
            self.plan().into_iter().for_each(|command| self.apply(command));
        }
    }

    fn join(&mut self, nodes: std::ops::Range<u64>) {
        for node in nodes.map(NodeId) {
            let record = self.model.record(node);
            self.apply(MetaCommand::JoinNode(record));
            self.model.alive.insert(node);
        }
        carry_out(&mut self.model.catalogue, GroupId::META);
    }

    /// What each node leads and stores.
    fn sums(&self, value: impl Fn(LogId) -> u64) -> (BTreeMap<NodeId, u64>, BTreeMap<NodeId, u64>) {
        let mut led: BTreeMap<NodeId, u64> =
            self.catalogue().nodes().map(|record| (record.node, 0)).collect();
        let mut stored = led.clone();
        let mut groups = BTreeMap::<GroupId, u64>::new();
        for (log, group) in self.catalogue().channels().flat_map(|channel| channel.logs()) {
            *groups.entry(group).or_default() += value(log);
        }

        for (group, leader) in preferred_leaders(self.catalogue()) {
            let sum = groups.get(&group).copied().unwrap_or(0);
            *led.get_mut(&leader).unwrap() += sum;
            self.nodes_of(group).iter().for_each(|node| *stored.get_mut(node).unwrap() += sum);
        }
        (led, stored)
    }

    fn nodes_of(&self, group: GroupId) -> Vec<NodeId> {
        self.catalogue().group(group).unwrap().replicas.values().map(|replica| replica.node).collect()
    }

    fn nodes_of_partitions(&self, channel: Generation) -> Vec<Vec<NodeId>> {
        self.catalogue()
            .channel_of(channel)
            .unwrap()
            .groups
            .iter()
            .map(|group| self.nodes_of(*group))
            .collect()
    }

    #[track_caller]
    fn expect_spread(&self, channel: Generation) {
        let (led, stored) = self.sums(|log| u64::from(log.generation == channel));
        assert!(
            [&led, &stored].into_iter().flat_map(percents).all(|share| (70..=130).contains(&share)),
            "{led:?} {stored:?}"
        );
    }
}

/// Each value in percent of the mean.
fn percents(values: &BTreeMap<NodeId, u64>) -> Vec<u64> {
    values.values().map(|value| (value * 100 * wide(values.len())).div_ceil(values.values().sum())).collect()
}

fn replicas(generation: Generation, count: u32) -> MetaCommand {
    MetaCommand::ChangeChannel { generation, change: ChannelChange::Replicas { count } }
}

#[test]
fn a_topic_follows_the_cluster_from_three_nodes_to_nine_and_to_five() {
    for (copies, rate, small) in
        [(None, 0, 0), (None, 0, 3), (None, MIB, 5), (Some(3), 0, 5), (Some(3), MIB, 2)]
    {
        let mut cluster = Cluster::new("", 3);
        let topic = cluster.create(72, copies, |_| (MIB, rate));
        for partitions in 1..=small {
            cluster.create(partitions, None, |_| (1_000, rate / 1_000));
        }

        assert_eq!(cluster.settle(), 0, "three nodes have nothing to move");
        cluster.loads.nodes_change = true;
        for node in 3..9 {
            cluster.join(node..node + 1);
            cluster.settle();
        }

        let moves = coming_moves(cluster.catalogue(), &cluster.model.alive, &cluster.loads);
        cluster.loads.nodes_change = false;
        let plans = cluster.settle();
        cluster.expect_spread(topic);

        let grown = std::mem::take(&mut cluster.copied_bytes);
        assert_eq!(
            moves.iter().map(|one| one.bytes.unwrap()).sum::<u64>(),
            grown,
            "the dry run has the bytes"
        );

        for node in [8, 1, 6, 3].map(NodeId) {
            cluster.apply(MetaCommand::DrainNode { node });
            cluster.settle();
            cluster.expect_spread(topic);
        }

        // Six new nodes need 24 partitions each, and four removed ones had as many.
        let moved = [grown * 100 / (144 * MIB), cluster.copied_bytes * 100 / (96 * MIB)];
        println!(
            "{plans} plans, {} groups, {moved:?} % of the necessary bytes",
            cluster.catalogue().data_groups().count()
        );
        assert!(moved.iter().all(|percent| *percent < 150), "{moved:?}");
    }
}

/// Regression: one added node turned 4 raft groups into 17, for 153 KiB of records.
#[test]
fn added_nodes_split_only_as_many_groups_as_their_shares_need() {
    for (nodes, groups_max) in [(4, 4), (5, 12), (6, 12)] {
        let mut cluster = Cluster::new("", 3);
        let topic = cluster.create(72, None, |_| (2_000, 0));
        cluster.join(3..nodes);
        cluster.settle();

        cluster.expect_spread(topic);
        let groups = BTreeSet::from_iter(&cluster.catalogue().channel_of(topic).unwrap().groups).len();
        assert!(groups <= groups_max, "{groups} groups for {nodes} nodes");
    }
}

#[test]
fn a_new_topic_uses_all_nodes_and_each_partition_three_zones() {
    for first_nodes in [3, 9] {
        let mut cluster = Cluster::new("abcabcabc", first_nodes);
        let old = cluster.create(72, None, |_| (MIB, 0));
        cluster.join(first_nodes..9);
        cluster.settle();

        let new = cluster.create(72, None, |_| (0, 0));
        cluster.expect_spread(new);
        let fixed = cluster.create(72, Some(3), |_| (0, 0));
        cluster.settle();
        for channel in [old, new, fixed] {
            cluster.expect_spread(channel);
            for nodes in cluster.nodes_of_partitions(channel) {
                assert_eq!(nodes.iter().map(|node| node.get() % 3).collect::<BTreeSet<_>>().len(), 3);
            }
        }
    }
}

#[test]
fn noise_and_bursts_move_nothing_but_a_lasting_load_does() {
    let mut cluster = Cluster::new("", 3);
    cluster.create(72, None, |_| (MIB, MIB));
    cluster.join(3..6);
    cluster.settle();
    for period in 0_u64..60 {
        for (at, (_, rate)) in (0_u64..).zip(cluster.logs.values_mut()) {
            *rate = MIB * (70 + (at * 17 + period * 23) % 61) / 100;
        }
        cluster.report(1);
        assert_eq!(cluster.plan(), [], "period {period}");
    }

    let hot = *cluster.logs.keys().next().unwrap();
    cluster.logs.insert(hot, (MIB, 30 * MIB));
    cluster.report(4);
    assert_eq!((cluster.plan(), hot_partitions(cluster.catalogue(), &cluster.loads)), (vec![], vec![]));
    assert!(cluster.settle() > 0);
    assert_eq!(
        hot_partitions(cluster.catalogue(), &cluster.loads).iter().map(|one| one.log).collect::<Vec<_>>(),
        [hot]
    );

    let (led, _) = cluster.sums(|log| cluster.logs[&log].1);
    assert_eq!(led.values().max(), Some(&(30 * MIB)), "its leader leads nothing else: {led:?}");
    // The placement stays overnight.
    let by_day = cluster.logs.clone();
    cluster.logs.values_mut().for_each(|(_, rate)| *rate = 0);
    assert_eq!(cluster.settle(), 0);
    assert_eq!(hot_partitions(cluster.catalogue(), &cluster.loads), []);

    cluster.logs = by_day;
    // A new leader of the meta group must not take unknown rates for zero, and go back to equal numbers of partitions.
    cluster.loads = Loads::default();
    for _ in 0..6 {
        assert_eq!(cluster.plan(), []);
        cluster.report(1);
    }
}

#[test]
fn disks_fill_in_proportion_to_their_sizes_and_one_without_space_gets_nothing() {
    let mut cluster = Cluster::new("", 3);
    cluster.disks =
        (0..).map(NodeId).zip([100, 100, 100, 200, 200, 50, 0].map(|gib: u64| gib << 30)).collect();
    cluster.create(72, None, |_| (1 << 30, 0));
    cluster.join(3..7);
    cluster.settle();

    let (_, mut used) = cluster.sums(|log| cluster.logs[&log].0);
    assert_eq!(used.remove(&NodeId(6)), Some(0));
    used.iter_mut().for_each(|(node, bytes)| *bytes = *bytes * 1_000 / cluster.disks[node]);
    assert!(percents(&used).iter().all(|share| (80..=120).contains(share)), "{used:?}");
}

#[test]
fn a_removal_waits_for_space_and_more_replicas_without_it_are_refused() {
    let mut cluster = Cluster::new("", 3);
    cluster.disks = [(NodeId(3), MIB), (NodeId(4), MIB)].into();
    let topic = cluster.create(4, None, |_| (2 * MIB, 0));
    cluster.join(3..5);
    cluster.settle();

    let refused = refuse_replicas(
        cluster.catalogue(),
        cluster.catalogue().channel_of(topic).unwrap(),
        5,
        &cluster.loads,
    );

    assert!(matches!(refused, Some(RemovalRefusal::NoSpace { .. })), "{refused:?}");
    cluster.apply(MetaCommand::DrainNode { node: NodeId(2) });
    cluster.settle();
    assert!(cluster.nodes_of_partitions(topic).iter().all(|nodes| nodes.contains(&NodeId(2))));
    assert!(
        !coming_moves(cluster.catalogue(), &cluster.model.alive, &cluster.loads).is_empty(),
        "it is not done"
    );

    cluster.disks.clear();
    cluster.settle();
    assert_eq!(cluster.catalogue().node_state(NodeId(2)), Some(NodeState::Removed));
}

#[test]
fn obstacles_name_a_node_without_space_and_a_removal_without_a_target() {
    let found = |cluster: &Cluster| obstacles(cluster.catalogue(), &cluster.model.alive, &cluster.loads);
    let mut cluster = Cluster::new("", 3);
    cluster.disks = [(NodeId(3), MIB)].into();
    cluster.create(72, None, |_| (2 * MIB, 0));
    cluster.settle();
    assert_eq!(found(&cluster), BTreeSet::new());

    cluster.join(3..4);
    cluster.settle();
    assert!(found(&cluster).contains(&Obstacle::NoSpace { node: NodeId(3) }));
    assert!(!found(&cluster).contains(&Obstacle::NoTarget));
    cluster.apply(MetaCommand::DrainNode { node: NodeId(2) });
    cluster.settle();
    assert!(found(&cluster).contains(&Obstacle::NoTarget));

    cluster.disks.clear();
    cluster.settle();
    assert_eq!(found(&cluster), BTreeSet::new());
}

#[test]
fn replicas_change_for_one_channel_and_repeated_changes_use_no_more_groups() {
    let mut cluster = Cluster::new("", 5);
    let topic = cluster.create(4, None, |_| (MIB, 0));
    let other = cluster.create(5, None, |_| (MIB, 0));
    let mut groups = Vec::new();
    for count in [5, 1, 3].repeat(4) {
        cluster.apply(replicas(topic, count));
        cluster.settle();
        assert!(cluster.nodes_of_partitions(topic).iter().all(|nodes| wide(nodes.len()) == u64::from(count)));
        assert!(cluster.nodes_of_partitions(other).iter().all(|nodes| nodes.len() == 3));
        groups.push(cluster.catalogue().data_groups().count());
    }

    assert_eq!(groups[3], groups[11], "{groups:?}");
    cluster.apply(replicas(topic, 5));
    assert!(matches!(
        cluster.refusal(MetaCommand::DrainNode { node: NodeId(0) }),
        Refusal::TooFewNodes { needed: 5, .. }
    ));
}

/// Regression: a child counted as intact, because the reports of its damage were from before its split.
#[test]
fn fewer_replicas_keep_an_intact_copy_and_a_late_plan_takes_none_from_a_new_channel() {
    let mut cluster = Cluster::new("", 3);
    cluster.apply(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true }));
    let topic = cluster.create(3, Some(3), |_| (MIB, 0));
    cluster.settle();
    assert!(matches!(cluster.refusal(replicas(topic, 5)), Refusal::TooFewNodesForReplicas { .. }));
    assert!(matches!(cluster.refusal(replicas(topic, 2)), Refusal::ReplicasOutOfRange { .. }));

    cluster.apply(replicas(topic, 1));
    let late = cluster.plan().remove(0);
    cluster.create(3, Some(3), |_| (MIB, 0));
    assert!(matches!(cluster.refusal(late), Refusal::StalePlan { .. }));
    cluster.damaged = nodes([0, 1, 2]);
    cluster.settle();
    assert!(cluster.nodes_of_partitions(topic).iter().all(|nodes| nodes.len() == 3));

    cluster.damaged = nodes([0, 2]);
    cluster.settle();
    assert_eq!(cluster.nodes_of_partitions(topic), [[NodeId(1)]; 3]);
}

/// Regression: with a node down, a change to five replicas counted as moving, held up other groups, and could not be undone.
#[test]
fn a_change_that_waits_for_a_node_holds_no_slot_and_can_be_undone() {
    let mut cluster = Cluster::new("", 5);
    cluster.apply(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true }));
    let topic = cluster.create(1, Some(3), |_| (MIB, 0));
    cluster.settle();

    let group = cluster.catalogue().channel_of(topic).unwrap().groups[0];
    let before = cluster.nodes_of(group);
    cluster.model.alive.remove(&(0..5).map(NodeId).find(|node| !before.contains(node)).unwrap());
    cluster.apply(replicas(topic, 5));
    cluster.plan_only();
    assert_eq!(cluster.nodes_of(group).len(), 4);

    let catalogue = cluster.catalogue();
    let alive = &cluster.model.alive;
    assert!(!Round::new(catalogue, alive, &cluster.loads).changing.contains(&group));
    assert!(coming_moves(catalogue, alive, &cluster.loads).iter().all(|step| !step.under_way));
    cluster.apply(replicas(topic, 3));
    cluster.plan_only();

    let wanted = cluster.catalogue().group(group).unwrap().wanted();
    assert_eq!(wanted.map(|(_, one)| one.node).collect::<Vec<_>>(), before);
}

/// Regression: a group went on with four copies, although its channel needed only two of them by then.
#[test]
fn a_lower_number_ends_needless_copies_and_keeps_the_complete_one() {
    let mut cluster = Cluster::new("", 5);
    cluster.apply(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true }));
    let topic = cluster.create(1, Some(1), |_| (MIB, 0));
    cluster.settle();

    let group = cluster.catalogue().channel_of(topic).unwrap().groups[0];
    cluster.apply(replicas(topic, 5));
    cluster.plan_only();

    let ids: Vec<_> = cluster.catalogue().group(group).unwrap().replicas.keys().copied().collect();
    assert_eq!(ids.len(), 5);
    cluster.apply(replicas(topic, 3));

    let only_new = MetaCommand::SetReplication { group, copies: 3, staying: [ids[1], ids[2], ids[3]].into() };
    assert_eq!(cluster.refusal(only_new), Refusal::StalePlan { group });
    cluster.plan_only();
    let placement = cluster.catalogue().group(group).unwrap();
    assert_eq!((placement.voters(), placement.is_voter(ids[0])), (3, true));
}

/// Regression: the group counted as one with three replicas again, and could take a new channel. Then two of them left.
#[test]
fn a_higher_number_waits_until_the_voters_of_a_lower_one_have_left() {
    let mut cluster = Cluster::new("", 3);
    let topic = cluster.create(1, Some(3), |_| (MIB, 0));
    cluster.settle();

    let group = cluster.catalogue().channel_of(topic).unwrap().groups[0];
    for count in [1, 3] {
        cluster.apply(replicas(topic, count));
        cluster.plan_only();
        assert_eq!(cluster.catalogue().group(group).unwrap().replication, Replication::Fixed(1));
    }

    cluster.settle();
    assert_eq!(cluster.nodes_of(group).len(), 3);
}

/// Regression: new partitions got their only replica on a node that was down and drained.
#[test]
fn a_new_channel_avoids_groups_with_only_drained_voters() {
    let mut cluster = Cluster::new("", 3);
    cluster.apply(MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { node: NodeId(2), off: true }));
    let topic = cluster.create(10, Some(1), |_| (0, 0));
    assert!(cluster.nodes_of_partitions(topic).iter().all(|nodes| !nodes.contains(&NodeId(2))));
}

#[test]
fn a_new_channel_avoids_groups_that_still_wait_for_more_voters() {
    let mut cluster = Cluster::new("", 3);
    let old = cluster.create(3, Some(1), |_| (MIB, 0));
    cluster.settle();
    cluster.apply(replicas(old, 3));
    cluster.plan().into_iter().for_each(|command| cluster.apply(command));
    let new = cluster.create(6, Some(3), |_| (0, 0));
    assert!(cluster.nodes_of_partitions(old).iter().all(|nodes| nodes.len() == 1));
    assert!(cluster.nodes_of_partitions(new).iter().all(|nodes| nodes.len() == 3));
}

#[test]
fn the_removal_of_a_dead_successor_that_no_node_can_replace_is_refused() {
    let mut cluster = Cluster::new("abca", 3);
    cluster.join(3..4);
    cluster.report(1);
    for _ in 0..2 {
        cluster.plan().into_iter().for_each(|command| cluster.apply(command));
    }

    let refused = refuse_removal(cluster.catalogue(), NodeId(3), &nodes([0, 1, 2]));
    assert!(matches!(refused, Some(RemovalRefusal::NoSuccessor { .. })), "{refused:?}");
}

#[test]
fn a_move_is_not_repeated_and_ends_if_its_target_fails() {
    let mut cluster = Cluster::new("", 3);
    cluster.join(3..4);
    cluster.report(1);

    let first = cluster.plan().remove(0);
    let MetaCommand::MoveReplica { group, to, .. } = first else { panic!("{first:?}") };
    cluster.apply(first.clone());
    assert_eq!(cluster.refusal(first), Refusal::StalePlan { group });
    cluster.model.alive.remove(&to);
    cluster.plan().into_iter().for_each(|command| cluster.apply(command));
    cluster.settle();
    assert_eq!(cluster.nodes_of(group), [0, 1, 2].map(NodeId));
}

#[test]
fn a_pause_stops_the_balancing_but_no_rebuild() {
    let mut cluster = Cluster::new("", 3);
    let topic = cluster.create(72, None, |_| (MIB, 0));
    let single = cluster.create(3, Some(1), |_| (MIB, 0));
    cluster.apply(MetaCommand::ChangeBalance(BalanceChange::Pause { paused: true }));
    cluster.join(3..6);
    cluster.settle();
    cluster.model.alive.remove(&NodeId(1));
    cluster.settle();
    assert_eq!(cluster.copied_bytes, 0);

    cluster.loads.dead = nodes([1]);
    cluster.settle();
    assert!(
        cluster
            .nodes_of_partitions(topic)
            .iter()
            .all(|nodes| nodes.len() == 3 && !nodes.contains(&NodeId(1)))
    );
    assert!(cluster.nodes_of_partitions(single).contains(&vec![NodeId(1)]), "its only copy is not given up");

    let meta = cluster.catalogue().group(GroupId::META).unwrap();
    assert!(!meta.is_voter(meta.on(NodeId(1)).unwrap().0));
}

#[test]
fn a_drained_node_leads_only_where_no_other_can_and_the_last_one_is_refused() {
    let mut cluster = Cluster::new("", 3);
    cluster.create(8, None, |_| (0, 0));
    cluster.create(3, Some(1), |_| (0, 0));

    let before = preferred_leaders(cluster.catalogue());
    let drain =
        |node, off| MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { node: NodeId(node), off });
    (0..2).for_each(|node| cluster.apply(drain(node, true)));
    assert_eq!(cluster.settle(), 0);
    assert_eq!(cluster.sums(|_| 1).0.into_values().collect::<Vec<_>>(), [1, 1, 9]);
    assert_eq!(cluster.refusal(drain(2, true)), Refusal::LastLeadingNode { node: NodeId(2) });

    (0..2).for_each(|node| cluster.apply(drain(node, false)));
    assert_eq!(preferred_leaders(cluster.catalogue()), before);
    assert!(refuse_drain(cluster.catalogue(), NodeId(0), &nodes([0])).is_some(), "the others are down");
}

/// The full size has the most nodes and partitions that a cluster may have. The rates follow Zipf's law. In the first
/// case, some partitions are too hot.
///
/// Regression: all voters of a group led a busy partition, so one of them had to lead that group too. Only the full
/// size has such a group.
#[test]
fn many_nodes_share_a_skewed_load_of_many_partitions_and_then_rest() {
    let nodes = sized(21, 63);
    let channels = sized(1, 25);
    for (offset, has_hot) in [(2, true), (12, false)] {
        let mut cluster = Cluster::new("", 3);
        for _ in 0..channels {
            cluster.create(2_000, None, |_| (0, 0));
        }

        cluster.join(3..nodes);
        for (at, load) in (0_u64..).zip(cluster.logs.values_mut()) {
            let rate = 1_000 * MIB / (offset + at * 7_919 % (channels * 2_000));
            *load = (MIB + rate * 600, rate);
        }

        let plans = cluster.settle();
        let hot: Vec<LogId> =
            hot_partitions(cluster.catalogue(), &cluster.loads).iter().map(|one| one.log).collect();
        let (led, written) = cluster.sums(|log| cluster.logs[&log].1);
        let (leads_hot, stores_hot) = cluster.sums(|log| u64::from(hot.contains(&log)));
        let busiest = [(led, leads_hot), (written, stores_hot)].map(|(rates, hot)| {
            percents(&rates).into_iter().zip(hot.into_values()).filter(|(_, hot)| *hot == 0).max().unwrap().0
        });

        println!(
            "{plans} plans, {} groups, busiest {busiest:?} %",
            cluster.catalogue().data_groups().count()
        );
        assert_eq!(!hot.is_empty(), has_hot);
        assert!(busiest.iter().all(|percent| *percent <= 120), "{busiest:?}");
        assert_eq!(cluster.settle(), 0);
    }
}
