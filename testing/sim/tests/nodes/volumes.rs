//! Volumes that are missing at a boot, that return after the cluster has retired them, or that are full.

use tidelog_consensus::core::SnapshotPhase;
use tidelog_node::runtime::{DiscardedState, FoundingPlan};
use tidelog_state::cluster::Replication;

use super::*;

/// Longer than the cluster waits for a node before another directory may take its id.
const LONG: Duration = Duration::from_secs(8);

/// The channel `orders`, with one record.
struct Orders {
    group: GroupId,
    log: LogId,
    /// The nodes of its replicas.
    voters: Vec<u64>,
    /// A node without a replica.
    other: u64,
}

impl Cluster {
    async fn begin_with_replicas(&mut self, replicas: u32) -> Orders {
        for number in (0..).take(self.nodes.len()) {
            self.start(number).await;
        }

        self.wait("all are registered", |all| all.node(0).catalogue().nodes().count() == all.nodes.len())
            .await;
        let name = "orders".to_owned();
        let uuid = ChannelUuid(1);
        let new = NewChannel { name, uuid, partitions: 1, replicas: Some(replicas), segment_bytes: 1 << 20 };
        self.done(GroupId::META, Command::Meta(MetaCommand::create(vec![new])), |_| true).await;

        let (group, log) = self.create_channel().await;
        self.append(group, log, 0).await;
        self.wait("no replica moves any more", |all| all.handles().iter().all(is_settled)).await;

        let placement = self.node(0).catalogue().group(group).unwrap().clone();
        assert_eq!(placement.replication, Replication::Fixed(replicas));
        let voters: Vec<u64> = placement.wanted().map(|(_, replica)| replica.node.get()).collect();
        let other = self.nodes.iter().map(|node| node.id.get()).find(|node| !voters.contains(node)).unwrap();
        Orders { group, log, voters, other }
    }

    /// How a service starts a node: without a flag.
    fn usual_start(&self) -> Start {
        let hosts = self.nodes.iter().map(|node| node.id).collect();
        Start::ByRule(FoundingPlan { hosts, ..FoundingPlan::default() })
    }

    /// Reboots a machine with another disk. Returns the one that it had.
    async fn reboot(&mut self, number: u64, disk: SimDisk, start: Start) -> SimDisk {
        self.kill(number);
        let node = &mut self.nodes[usize::try_from(number).unwrap()];
        let before = std::mem::replace(&mut node.disk, disk);
        node.start = start;
        self.start(number).await;
        before
    }

    async fn reboot_empty(&mut self, number: u64) -> SimDisk {
        self.reboot(number, SimDisk::new(number), self.usual_start()).await
    }

    fn has_joined(&self, number: u64) -> bool {
        self.node(number).status(GroupId::META).is_some()
    }

    /// The node does not join. It and the verdict of another node say why.
    async fn expect_waiting(&self, number: u64, orders: &Orders) {
        self.throughout(LONG, "the node waits", |all| !all.has_joined(number)).await;
        let why = self.node(number).unknown_because().unwrap();
        assert!(
            why.contains("E1164 a volume may be missing") && why.contains("records of orders (0)"),
            "{why}"
        );

        for asked in [number, orders.other] {
            let health = self.broker(usize::try_from(asked).unwrap()).monitoring().health().await.unwrap();
            let own = health.findings.iter().filter(|found| found.nodes == [NodeId(number)]);
            let text = format!("{:?}", own.collect::<Vec<_>>());
            assert!(
                text.contains("a volume may be missing") && text.contains("records of orders (0)"),
                "{text}"
            );
        }
    }

    /// The channel has its record, and takes a second one.
    async fn expect_intact(&self, orders: &Orders) {
        self.append(orders.group, orders.log, 1).await;
        let has_both = |node: &NodeHandle| node.reader(orders.log).is_some_and(|log| log.end() >= Offset(2));
        assert!(self.handles().iter().any(has_both));
    }

    /// For the time of several elections, none of `numbers` acknowledges a record.
    async fn expect_refusals(&self, numbers: &[u64], orders: &Orders) {
        for number in numbers.iter().cycle().take(60) {
            let append = Command::Append { log: orders.log, append_time: TimestampMs(1), batch: batch(9) };
            let outcome = self.node(*number).submit(orders.group, append, Duration::from_secs(1)).await;
            assert!(outcome.is_err(), "node {number}: {outcome:?}");
            self.pause(Duration::from_millis(50)).await;
        }
    }

    fn separate(&self, numbers: &[u64]) {
        for other in (0..).take(self.nodes.len()).filter(|other| !numbers.contains(other)) {
            numbers.iter().for_each(|number| self.cut(*number, other));
        }
    }
}

/// Whether all groups have their intended voters, and the catalogue intends no change.
fn is_settled(node: &NodeHandle) -> bool {
    let catalogue = node.catalogue();
    let are_placed = catalogue.groups().all(|(_, placement)| {
        placement.reported.as_ref().is_some_and(|members| members.voters.iter().eq(placement.replicas.keys()))
            && placement.voters() == placement.replicas.len()
    });
    are_placed && tidelog_node::placement::plan(&catalogue, &node.connected()).is_empty()
}

/// Regression: two of five machines booted without their volumes. Both joined by themselves, and the cluster retired
/// the majority of a group for good.
#[test]
fn two_empty_nodes_of_one_group_wait_for_their_volumes() {
    Cluster::of_size(1, 5).play(async |cluster| {
        let orders = cluster.begin_with_replicas(3).await;
        let one = orders.voters[0];
        let two = orders.voters[1];
        let volumes = [(one, cluster.reboot_empty(one).await), (two, cluster.reboot_empty(two).await)];
        cluster.expect_waiting(one, &orders).await;
        assert!(!cluster.has_joined(two));
        for (number, volume) in volumes {
            cluster.reboot(number, volume, cluster.usual_start()).await;
        }
        cluster.expect_intact(&orders).await;
    });
}

/// Regression: an empty node joined although the majority without it existed only in the catalogue.
#[test]
fn neither_a_voter_that_is_down_nor_an_unfilled_replacement_counts_for_the_majority() {
    Cluster::of_size(2, 5).play(async |cluster| {
        let orders = cluster.begin_with_replicas(3).await;
        let one = orders.voters[0];
        let two = orders.voters[1];
        cluster.kill(two);
        cluster.reboot_empty(one).await;
        cluster.expect_waiting(one, &orders).await;
        cluster.start(two).await;
        cluster.wait("it joins once the majority is back", |all| all.has_joined(one)).await;

        let volume = cluster.reboot_empty(two).await;
        cluster.expect_waiting(two, &orders).await;
        cluster.reboot(two, volume, cluster.usual_start()).await;
        cluster.expect_intact(&orders).await;
    });
}

/// Regression: a record was damaged on two replicas, and the third machine booted without its volume. It joined by itself,
/// and the cluster retired the only intact copy.
#[test]
fn an_empty_node_waits_while_its_volume_has_the_only_intact_copy_of_a_record() {
    for damaged in [&[0, 1][..], &[1]] {
        Cluster::new(5).play(async |cluster| {
            let (group, log) = cluster.begin().await;
            cluster.settle(group).await;
            // After two checkpoints, no raft log has the record.
            for value in 3..6 {
                cluster.append(group, log, value).await;
                cluster.pause(Duration::from_secs(5)).await;
            }

            cluster.kill(2);
            for number in damaged {
                cluster.damage_first_record(*number, log);
            }

            let volume = cluster.reboot_empty(2).await;
            if damaged.len() == 2 {
                // Regression: the removal of a node did not look for damage either.
                let refused = cluster.broker(0).drain_node(NodeId(2), false).await.unwrap_err().to_string();
                assert!(refused.contains("the only intact copy"), "{refused}");
                cluster.expect_waiting(2, &Orders { group, log, voters: vec![0, 1, 2], other: 0 }).await;
                cluster.reboot(2, volume, cluster.usual_start()).await;
            }

            let has_it = |node: &NodeHandle| {
                node.reader(log)
                    .is_some_and(|reader| reader.end() > Offset::ZERO && reader.read(Offset::ZERO, 1).is_ok())
            };
            cluster.wait("all nodes have the record", |all| all.handles().iter().all(has_it)).await;
        });
    }
}

/// Regression: one boot without its volume cost a channel its only replica. So did the new incarnation of a node that
/// still had `--bootstrap` in its command line.
#[test]
fn the_node_of_an_only_replica_waits_until_its_volume_returns_or_the_channel_is_deleted() {
    Cluster::new(3).play(async |cluster| {
        let orders = cluster.begin_with_replicas(1).await;
        let only = orders.voters[0];
        let volume = cluster.reboot_empty(only).await;
        cluster.expect_waiting(only, &orders).await;
        cluster.reboot(only, SimDisk::new(7), Start::Rejoin { given_up: DiscardedState::Promises }).await;
        cluster.expect_waiting(only, &orders).await;
        cluster.reboot(only, volume, cluster.usual_start()).await;
        cluster.expect_intact(&orders).await;

        cluster.reboot_empty(only).await;
        let delete = MetaCommand::DeleteChannels(vec![orders.log.generation]);
        cluster.done(GroupId::META, Command::Meta(delete), |_| true).await;
        cluster.wait("it joins once it has nothing to lose", |all| all.has_joined(only)).await;
    });
}

/// Regression: two retired replicas elected a leader, and acknowledged records that no member got. The advice of their
/// error then moved these records into a quarantine that expires.
#[test]
fn retired_directories_acknowledge_nothing_and_keep_their_records() {
    Cluster::of_size(4, 5).play(async |cluster| {
        let orders = cluster.begin_with_replicas(3).await;
        let pair = [orders.voters[0], orders.voters[1]];
        let mut volumes = Vec::new();
        for number in pair {
            volumes.push((number, cluster.reboot(number, SimDisk::new(number), Start::Join).await));
        }

        cluster.wait("the flag replaces both", |all| pair.iter().all(|number| all.has_joined(*number))).await;
        let is_halted = |all: &Cluster| {
            pair.iter().all(|one| all.node(*one).group_status().iter().all(|status| status.halted.is_some()))
        };

        // Nobody can tell them.
        cluster.separate(&pair);
        pair.into_iter().for_each(|number| cluster.kill(number));
        for (number, volume) in volumes {
            cluster.reboot(number, volume, cluster.usual_start()).await;
        }
        cluster.expect_refusals(&pair, &orders).await;

        // One member is enough, also without a leader of the meta group.
        cluster.kill(orders.voters[2]);
        cluster.pause(Duration::from_secs(2)).await;
        cluster.links.join();
        cluster.wait("they halt their replicas", is_halted).await;
        cluster.expect_refusals(&pair, &orders).await;
        for asked in [pair[0], orders.other] {
            let health = cluster.broker(usize::try_from(asked).unwrap()).monitoring().health().await.unwrap();
            assert!(health.findings.iter().any(|one| one.summary.ends_with("has retired")), "{health:?}");
        }

        cluster.separate(&pair);
        for number in pair {
            cluster.kill(number);
            cluster.start(number).await;
        }
        cluster.throughout(Duration::from_secs(3), "they remember it", is_halted).await;

        cluster.kill(pair[0]);
        let place = usize::try_from(pair[0]).unwrap();
        cluster.nodes[place].start = Start::Rejoin { given_up: DiscardedState::Everything };
        cluster.start(pair[0]).await;
        assert!(!cluster.node(pair[0]).is_retired());
        let files = format!("{:?}", cluster.nodes[place].disk.files());
        assert!(files.contains("kept-logs"), "{files}");
    });
}

/// Regression: a leader that was drained gave its group to a node with a full disk, which gave it back, without an end.
#[test]
fn a_leader_that_leaves_gives_its_group_to_no_node_with_a_full_disk() {
    let mut cluster = Cluster::of_size(1, 5);
    cluster.settings.reserve_bytes = 1 << 20;
    cluster.play(async |cluster| {
        let Orders { group, log, voters, .. } = cluster.begin_with_replicas(3).await;
        let leaving = tidelog_node::placement::preferred_leaders(&cluster.node(0).catalogue())[&group];
        let leader = cluster.node(leaving.get());
        cluster.wait("the preferred node leads", |_| leader.status(group).unwrap().serves).await;

        // The first voter is the first choice.
        let members = leader.status(group).unwrap().members.clone();
        let mut nodes = members.voters.iter().filter_map(|voter| members.node_of(*voter));
        let full = nodes.find(|node| *node != leaving).unwrap();
        let third = voters.into_iter().find(|node| ![leaving, full].contains(&NodeId(*node))).unwrap();
        cluster.nodes[usize::try_from(full.get()).unwrap()].disk.set_free_bytes(0);
        cluster.append(group, log, 1).await;
        cluster
            .wait("the full node keeps up with its reserve", |_| {
                let status = leader.status(group).unwrap();
                leader.is_disk_full(full) && status.peers.iter().all(|peer| peer.matched == status.last)
            })
            .await;

        let status = || cluster.node(third).status(group).unwrap();
        let before = status().term.get();
        let drain = Command::Meta(MetaCommand::DrainNode { node: leaving });
        cluster.done(GroupId::META, drain, |outcome| *outcome == Outcome::Noted).await;
        cluster.wait("the voter with space leads", |_| status().serves).await;
        assert_eq!(status().term.get(), before + 1);
    });
}

/// Regression: followers read the entry that adds a replica as a record from 1970. They took that for a wrong clock, and
/// retention by age kept all existing records for 54 years.
#[test]
fn a_replaced_disk_does_not_delay_retention() {
    const DAY_MS: i64 = 86_400_000;
    Cluster::new(1).play(async |cluster| {
        for number in 0..NODES {
            cluster.start(number).await;
        }

        let (group, _) = cluster.create_channel().await;
        cluster.settle(group).await;

        cluster.reboot(2, SimDisk::new(2), Start::Join).await;
        cluster.wait("the node has a replica again", |all| all.node(2).status(group).is_some()).await;
        cluster.pause(LONG).await;

        for node in cluster.handles() {
            let expired = node.expired_before(DAY_MS.unsigned_abs()).unwrap();
            assert!(cluster.processes.wall().get() - expired.get() < 2 * DAY_MS, "{expired:?}");
        }
    });
}

/// Regression: a replica became the second voter of a group a moment after it had lost its disk, so the group had no
/// majority. The leader had relied on its last message.
#[test]
fn a_learner_that_fails_after_its_last_message_does_not_become_a_voter() {
    Cluster::of_size(1, 5).with_ordered_messages().play(async |cluster| {
        cluster.settings.archived_beyond = None;
        let Orders { group, log, voters, .. } = cluster.begin_with_replicas(1).await;
        cluster.pause(LONG).await;
        let leader = cluster.node(voters[0]);
        let status = || leader.status(group).unwrap();
        let learner = || status().peers.iter().find(|peer| peer.learner).copied();

        // The only replica begins to move. Wherever the learner is, its snapshot waits for the checkpointer.
        let (drained, others): (Vec<_>, Vec<_>) =
            cluster.nodes.iter().partition(|node| node.id.get() == voters[0]);
        let process = |node: &SimNode| node.running.as_ref().unwrap().process.number;
        let installs_at = cluster.now() + Duration::from_secs(10);
        others.iter().for_each(|node| cluster.processes.hang(process(node), "checkpointer", 10_000_000));

        let drain = Command::Meta(MetaCommand::DrainNode { node: drained[0].id });
        cluster.done(GroupId::META, drain, |outcome| !matches!(outcome, Outcome::Refused(_))).await;
        cluster.wait("the group has a learner", |_| learner().is_some()).await;
        let (failing, replica) = learner().map(|peer| (peer.node.get(), peer.replica)).unwrap();
        let phase = |cluster: &Cluster| cluster.node(failing).status(group).map(|status| status.snapshot);
        cluster.pause(installs_at - cluster.now() - Duration::from_millis(20)).await;
        assert_eq!(phase(cluster), Some(SnapshotPhase::Installing));

        // It acknowledges the snapshot and fails, both while the leader is paused.
        cluster.processes.pause(process(drained[0]), 500_000);
        cluster.wait("it has the snapshot", |cluster| phase(cluster) == Some(SnapshotPhase::None)).await;
        cluster.kill(failing);

        let looks_ready = |_: &Cluster| learner().is_some_and(|peer| peer.active && peer.caught_up);
        cluster.wait("the leader has its last message, and it is still a learner", looks_ready).await;
        let has_no_vote =
            |_: &Cluster| leader.status(group).is_none_or(|now| !now.members.voters.contains(&replica));
        cluster.throughout(Duration::from_secs(2), "the failed replica has no vote", has_no_vote).await;
        cluster.wait("the replica has moved to another node", |_| leader.status(group).is_none()).await;
        cluster.append(group, log, 1).await;
    });
}
