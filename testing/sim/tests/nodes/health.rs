//! The health verdict while nodes and links fail, and requests that one node passes to another.

use tidelog_broker::Principal;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence};
use tidelog_engine::storage::{Position, read_whole};
use tidelog_messages::protocol::{Answer, ErrorCode, FindingKind, Health, Level, OffsetSpec, Request};
use tidelog_state::cluster::NodeState;
use tidelog_wire::lengths::wide;

use super::*;

impl Cluster {
    /// Flips a bit of the record at offset 0, and lets the node find that.
    pub(crate) fn damage_first_record(&self, number: u64, log: LogId) {
        let disk = &self.nodes[usize::try_from(number).unwrap()].disk;
        let first = batch(0);
        let path = self.node(number).reader(log).unwrap().segment_path(Offset::ZERO);
        let bytes = read_whole(disk.storage().as_ref(), &path, 1 << 20).unwrap();
        let record = &first[first.len() - 16..];
        let position = bytes.windows(record.len()).position(|found| found == record).unwrap();
        disk.flip_bit(&path, Position(wide(position)), 0).unwrap();
        self.node(number).reader(log).unwrap().read(Offset::ZERO, 1).unwrap_err();
    }

    /// Waits until the verdict of a node has exactly these findings.
    pub(crate) async fn verdict(&self, number: usize, expected: &[FindingKind]) -> Arc<Health> {
        let deadline = self.now() + TIMEOUT;
        loop {
            let health = self.broker(number).monitoring().health().await.unwrap();
            if health.findings.iter().map(|finding| finding.kind).eq(expected.iter().copied()) {
                return health;
            }
            assert!(self.now() < deadline, "expected {expected:?}, found {:#?}", health.findings);
            self.pause(Duration::from_millis(200)).await;
        }
    }
}

/// The data group hibernates, so its leader hears nothing of the deaths from raft.
#[test]
fn the_verdict_follows_the_deaths_of_nodes_also_without_a_majority() {
    use FindingKind::{NoMajority, NodeDown, PartitionsOffline, UnderReplicated};
    Cluster::new(1).play(async |cluster| {
        cluster.begin_settled().await;
        assert_eq!(cluster.verdict(1, &[]).await.loss_budget.before_unavailable, Some(1));

        cluster.kill(2);
        cluster.pause(Duration::from_secs(30)).await;
        let health = cluster.verdict(1, &[NodeDown, UnderReplicated]).await;
        assert_eq!((health.level, health.loss_budget.before_unavailable), (Level::Degraded, Some(0)));

        let down = &health.findings[0];
        assert_eq!((&down.nodes[..], down.affected.to_string().as_str()), (&[NodeId(2)][..], "orders (0)"));
        let since_ms = health.time.get() - down.since.unwrap().get();
        assert!((25_000..=31_000).contains(&since_ms), "{since_ms}");

        cluster.kill(0);
        let health = cluster.verdict(1, &[NoMajority, PartitionsOffline, NodeDown, NodeDown]).await;
        assert_eq!((health.level, health.current), (Level::Unavailable, false));
        assert_eq!(health.loss_budget.before_loss, None);

        cluster.start(0).await;
        cluster.start(2).await;
        cluster.verdict(1, &[]).await;
    });
}

/// Regression: the apply thread of a leader hung while the catalogue did not change. Its partition took no records, and the
/// verdict stayed healthy. A node that got its group back during the hang never gave it up again.
#[test]
fn a_leader_whose_apply_hangs_is_named_and_replaced() {
    use FindingKind::{NodeCutOff, ReplicaHalted, UnderReplicated};
    for (seed, is_elected_later) in [(4, false), (5, true)] {
        Cluster::new(seed).play(async |cluster| {
            let group = cluster.begin_settled().await;
            let (log, _) = cluster.node(0).catalogue().channel("orders").unwrap().logs().next().unwrap();
            let process = cluster.nodes[1].running.as_ref().unwrap().process.number;
            cluster.processes.hang(process, "apply", 40_000_000);
            if is_elected_later {
                cluster.node(1).transfer(group, Some(NodeId(2)), TIMEOUT).await.unwrap();
                cluster
                    .wait("it leads again, but does not serve", |cluster| {
                        let status = cluster.node(1).status(group).unwrap();
                        status.leader == Some(NodeId(1)) && !status.serves
                    })
                    .await;
            }

            cluster.pause(Duration::from_secs(13)).await;
            assert!(cluster.node(0).leader(group).is_some_and(|leader| leader != NodeId(1)));
            cluster.append(group, log, 3).await;
            let health = cluster.verdict(0, &[NodeCutOff, UnderReplicated, ReplicaHalted]).await;
            assert!(health.findings[2].evidence[0].starts_with("E1274"), "{:?}", health.findings);
            assert_eq!(health.findings[2].summary, "node 1 applies nothing");
            assert!(!cluster.node(1).readiness().await.ready);

            cluster.pause(Duration::from_secs(27)).await;
            cluster.verdict(0, &[]).await;
        });
    }
}

/// Regression: no sync of a segment returned, while the raft log worked. The node took no checkpoint, and looked healthy.
#[test]
fn a_checkpointer_that_hangs_is_named_and_idle_tasks_are_not() {
    // The last verdict has one attempt, so no report may be late by seconds.
    Cluster::new(8).with_ordered_messages().play(async |cluster| {
        cluster.begin_settled().await;
        let process = cluster.nodes[1].running.as_ref().unwrap().process.number;
        cluster.processes.hang(process, "checkpointer", 40_000_000);
        cluster.pause(Duration::from_secs(32)).await;
        let health = cluster.verdict(0, &[FindingKind::TaskStalled]).await;
        assert_eq!(health.findings[0].summary, "node 1 makes no progress in the task `checkpointer`");

        // Longer than any task may be silent.
        cluster.pause(Duration::from_secs(660)).await;
        assert_eq!(cluster.broker(0).monitoring().health().await.unwrap().findings, []);
    });
}

/// Regression: each checkpoint of a node failed, so its raft log grew without a limit. The checkpointer counted as alive.
#[test]
fn checkpoints_that_keep_failing_are_named_until_one_succeeds() {
    Cluster::new(8).play(async |cluster| {
        let (group, log) = cluster.begin().await;
        cluster.settle(group).await;
        let fault = Fault::next(Operation::Create, Failure::NoHandles).on_path("checkpoints");
        cluster.nodes[2].disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        cluster.append(group, log, 3).await;
        cluster.pause(Duration::from_secs(100)).await;
        assert_eq!(cluster.broker(0).monitoring().health().await.unwrap().findings, []);

        let health = cluster.verdict(0, &[FindingKind::TaskStalled]).await;
        assert_eq!(health.findings[0].summary, "node 2 makes no progress in the task `checkpoints`");
        cluster.nodes[2].disk.clear_faults();
        cluster.verdict(0, &[]).await;
    });
}

/// Regression: during a planned change, neither the old leader nor the new one reported that it served. The verdict was
/// "unavailable".
#[test]
fn the_verdict_stays_healthy_during_planned_changes_of_leaders() {
    Cluster::new(9).play(async |cluster| {
        let group = cluster.begin_settled().await;
        for round in 0..10 {
            cluster.pause(Duration::from_millis(1_100)).await;
            let leader = cluster.node(0).leader(group).unwrap().get();
            let from = cluster.node(leader);
            let to = NodeId((leader + 1) % 3);
            let verdict = async {
                cluster.pause(Duration::from_micros(round * 600)).await;
                cluster.broker(0).monitoring().health().await.unwrap()
            };
            let (_, health) = tokio::join!(from.transfer(group, Some(to), TIMEOUT), verdict);
            assert_eq!(health.findings, [], "round {round}");
        }
    });
}

/// Regression: @platformatic/kafka 2.15.0 names the current leader epoch as that of its last batch. A new leader had no
/// records of it, and answered that the logs diverge. The client read 837 of 3,000 records, and waited.
#[test]
fn a_consumer_that_names_the_epoch_of_a_new_leader_reads_the_backlog() {
    Cluster::new(10).play(async |cluster| {
        let group = cluster.begin_settled().await;
        let (log, _) = cluster.node(0).catalogue().channel("orders").unwrap().logs().next().unwrap();
        cluster.append(group, log, 3).await;
        cluster.node(1).transfer(group, Some(NodeId(2)), TIMEOUT).await.unwrap();
        cluster.wait("node 2 serves", |cluster| cluster.node(2).status(group).unwrap().serves).await;

        let leader = cluster.broker(2);
        let end = cluster.node(2).reader(log).unwrap().end();
        let epoch = leader.channels().leader_epoch(log).unwrap();
        assert_eq!(leader.records().divergence(log, Offset(1), epoch).await.unwrap(), None);
        assert_eq!(leader.records().divergence(log, end.plus(1), epoch).await.unwrap().unwrap().1, end);
    });
}

/// Regression: a node was drained while the apply of another one hung. The two passed a group back and forth.
#[test]
fn a_leader_that_leaves_gives_its_group_to_no_node_whose_apply_hangs() {
    for (hung, other) in [(0, 2), (2, 0)] {
        Cluster::new(6).play(async |cluster| {
            let group = cluster.begin_settled().await;
            let process = cluster.nodes[hung].running.as_ref().unwrap().process.number;
            cluster.processes.hang(process, "apply", 60_000_000);
            cluster.pause(Duration::from_secs(15)).await;

            let term = || cluster.node(other).status(group).unwrap().term.get();
            let before = term();
            let meta_leader = cluster.node(other).leader(GroupId::META).unwrap().get();
            cluster.broker(usize::try_from(meta_leader).unwrap()).drain_node(NodeId(1), true).await.unwrap();
            cluster.pause(Duration::from_secs(20)).await;
            assert!(term() - before <= 1, "{} elections while node {hung} hung", term() - before);

            let is_removed = |cluster: &Cluster| {
                cluster.node(other).catalogue().node_state(NodeId(1)) == Some(NodeState::Removed)
            };
            cluster.pause(Duration::from_secs(25)).await;
            cluster.wait("the drain ends after the hang", is_removed).await;
        });
    }
}

/// Regression: `cluster compare --deep` found damage in idle logs, and the node was restarted before their repair. An idle group
/// took no checkpoint, so the node forgot the damage, and the verdict was healthy.
#[test]
fn damage_in_an_idle_log_is_still_known_after_a_restart() {
    for is_killed in [true, false] {
        Cluster::new(7).play(async |cluster| {
            let (_, log) = cluster.begin().await;
            cluster.pause(Duration::from_secs(120)).await;
            // Nobody can repair it.
            cluster.kill(1);
            cluster.kill(2);
            cluster.damage_first_record(0, log);
            let found = cluster.node(0).reader(log).unwrap().damage();

            match is_killed {
                true => cluster.pause(Duration::from_secs(35)).await,
                false => cluster.node(0).stop().await,
            }

            cluster.kill(0);
            cluster.start(0).await;
            cluster.wait("the log is open", |cluster| cluster.node(0).reader(log).is_some()).await;
            assert_eq!(cluster.node(0).reader(log).unwrap().damage(), found, "killed: {is_killed}");
        });
    }
}

/// Node 2 cannot reach the leader of the data group. That group is served all the same, and node 1 is not down.
#[test]
fn a_node_behind_a_dead_link_reports_through_a_peer() {
    Cluster::new(2).play(async |cluster| {
        cluster.begin_settled().await;
        cluster.cut(1, 2);
        cluster.pause(Duration::from_secs(5)).await;
        let health = cluster.broker(2).monitoring().health().await.unwrap();
        assert_eq!((health.level, health.findings[0].kind), (Level::Degraded, FindingKind::BrokenLink));
        assert_eq!(health.findings[0].nodes, [NodeId(1), NodeId(2)]);
        assert!(health.nodes.iter().all(|node| node.report.is_some()));
    });
}

#[test]
fn a_forwarded_request_reaches_the_leader_once_and_with_the_permissions_of_its_client() {
    Cluster::new(3).play(async |cluster| {
        cluster.begin_settled().await;
        let (log, _) = cluster.node(0).catalogue().channel("orders").unwrap().logs().next().unwrap();
        let follower = cluster.broker(0);
        let end = async || {
            let request = Request::OffsetAt { log, at: OffsetSpec::Latest, any_replica: false };
            let Ok(Answer::Offset { offset }) = follower.call(request, Bytes::new()).await else { panic!() };
            offset
        };
        let before = end().await;
        follower.call(Request::Produce { log }, batch(7)).await.unwrap();
        assert_eq!(end().await, before.plus(1));

        let mallory = follower.serve_as(Principal::User("mallory".to_owned()));
        let trim = mallory.call_node(NodeId(1), Request::Trim { log, to: before.plus(1) }).await;
        assert_eq!(trim.unwrap_err().code, ErrorCode::Unauthorized);
    });
}
