//! Verdicts for reports that a test makes up. Scenarios with running nodes are in the simulator.

use tidelog_messages::protocol::{
    ArchiveReport, CertificateReport, DamagedLog, DamagedRange, DiskReport, Drill, FindingKind, GroupState,
    LimitScope, LimitUse, LinkReport, LossBudget, NextStep, Owner, QueueTotals, ReplicaReport, ReplicaRole,
};
use tidelog_state::channels::{ChannelChange, NewChannel};
use tidelog_state::cluster::{BalanceChange, NodeRecord, Replication};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{BootEpoch, ChannelUuid, Incarnation, LogId, Offset, RaftIndex, ReplicaId, Term};

use super::*;

const NOW: TimestampMs = TimestampMs(1_000_000_000);
const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Three nodes and the channel `orders`. Node 0 leads every group that it is in.
struct World {
    catalogue: Catalogue,
    reports: BTreeMap<NodeId, NodeReport>,
}

fn record(node: NodeId, incarnation: u128) -> NodeRecord {
    let address = || format!("host-{node}:7400");
    NodeRecord {
        node,
        incarnation: Incarnation(incarnation),
        boot_epoch: BootEpoch(1),
        session: 1,
        native: address(),
        kafka: None,
        admin: address(),
        peer: address(),
        version: String::new(),
        apply_version_max: 1,
        zone: None,
        zones: BTreeSet::new(),
    }
}

impl World {
    fn new(replicas: Option<u32>) -> Self {
        let mut catalogue = Catalogue::genesis(&[GroupId(1)], &NODES);
        for node in NODES {
            catalogue.apply(MetaCommand::RegisterNode(record(node, u128::from(node.get()) + 1)));
        }

        let name = "orders".to_owned();
        let uuid = ChannelUuid(1);
        let new = NewChannel { name, uuid, partitions: 3, replicas, segment_bytes: 1 << 20 };
        catalogue.apply(MetaCommand::create(vec![new]));

        let members: Vec<_> = catalogue.groups().map(|(group, one)| (group, one.genesis.clone())).collect();
        for (group, genesis) in &members {
            let group = *group;
            let voters = genesis.iter().map(|(id, _)| *id).collect();
            let outgoing = Vec::new();
            let learners = Vec::new();
            catalogue.apply(MetaCommand::ReportMembers {
                group,
                index: RaftIndex(9),
                voters,
                outgoing,
                learners,
            });
        }

        let replica = |node, (group, genesis): &(GroupId, Vec<(ReplicaId, NodeId)>)| {
            let replica = genesis.iter().find(|(_, at)| *at == node)?.0;
            let leads = genesis[0].1 == node;
            let voters: Vec<NodeId> = genesis.iter().map(|(_, at)| *at).filter(|_| leads).collect();
            let role = if leads { ReplicaRole::Leader } else { ReplicaRole::Follower };
            let group = *group;
            let in_sync = voters.clone();
            Some(ReplicaReport {
                group,
                replica,
                role,
                term: Term(1),
                voters,
                in_sync,
                halted: None,
                halt_code: None,
                lost_state: false,
                is_empty: false,
            })
        };

        let report = |node| NodeReport {
            node,
            time: NOW,
            connected: NODES.into_iter().filter(|other| *other != node).collect(),
            replicas: members.iter().filter_map(|group| replica(node, group)).collect(),
            disk: DiskReport { free_bytes: Some(1 << 40), ..DiskReport::default() },
            ..NodeReport::default()
        };
        Self { catalogue, reports: NODES.into_iter().map(|node| (node, report(node))).collect() }
    }

    fn node(&mut self, number: u64) -> &mut NodeReport {
        self.reports.get_mut(&NodeId(number)).unwrap()
    }

    /// Restarts the nodes in these zones, of which the cluster has three.
    fn move_to(&mut self, zones: [Option<&str>; 3]) {
        for zone in ["a", "b", "c"] {
            self.catalogue.apply(MetaCommand::AddZone { zone: zone.to_owned() });
        }
        for (node, zone) in NODES.into_iter().zip(zones) {
            let known = self.catalogue.node(node).unwrap().clone();
            let zone = zone.map(str::to_owned);
            self.catalogue.apply(MetaCommand::RegisterNode(NodeRecord { zone, ..known }));
        }
    }

    fn log(&self) -> LogId {
        self.catalogue.channel("orders").unwrap().logs().next().unwrap().0
    }

    fn damage(&mut self, number: u64, start: u64, end: u64) {
        let log = self.log();
        let ranges = vec![DamagedRange { start: Offset(start), end: Offset(end) }];
        self.node(number).damaged.push(DamagedLog { log, ranges });
    }

    /// The verdict, and the keys of new losses.
    fn judge(&self) -> (Health, Vec<String>) {
        let (health, losses) =
            findings::judge(Survey::new(&self.catalogue, NodeId(0), NOW, &self.reports), true);
        (health, losses.into_iter().map(|loss| loss.key).collect())
    }

    fn found(&self) -> Vec<(FindingKind, Level)> {
        self.judge().0.findings.iter().map(|finding| (finding.kind, finding.level)).collect()
    }
}

/// Regression: beside two empty disks, the verdict said "No record is lost", and advised to wait.
#[test]
fn without_a_majority_the_verdict_promises_nothing_about_missing_disks() {
    let mut world = World::new(None);
    world.reports.retain(|node, _| *node == NodeId(2));
    world.node(2).connected.clear();
    let first = |health: &Health, kind| health.findings.iter().find(|one| one.kind == kind).unwrap().clone();
    assert!(first(&world.judge().0, FindingKind::NodeDown).risk.starts_with("Unknown."));

    let mut survey = Survey::new(&world.catalogue, NodeId(2), NOW, &world.reports);
    survey.directories = [0, 1].map(|node| (NodeId(node), tidelog_node::runtime::OtherDirectory::New)).into();
    let (health, _) = findings::judge(survey, false);

    assert!(first(&health, FindingKind::NodeDown).summary.contains("empty"));
    let next = first(&health, FindingKind::NoMajority).next;
    assert!(matches!(&next, NextStep::Person { task } if task.contains("cluster recover")), "{next:?}");
}

fn budget(before_unavailable: Option<u32>, before_loss: Option<u32>) -> LossBudget {
    LossBudget { before_unavailable, before_loss, zones: None }
}

#[test]
fn three_replicas_survive_one_failure_and_one_replica_survives_none() {
    for (replicas, spare) in [(None, 1), (Some(1), 0)] {
        let (health, _) = World::new(replicas).judge();
        assert_eq!((health.level, health.findings), (Level::Healthy, Vec::new()));
        assert_eq!(health.loss_budget, budget(Some(spare), Some(spare)));
    }
}

#[test]
fn a_channel_that_has_asked_for_more_replicas_is_under_replicated_before_any_is_placed() {
    let mut world = World::new(Some(1));
    let generation = world.log().generation;
    let change = ChannelChange::Replicas { count: 3 };
    for group in world.catalogue.channel("orders").unwrap().groups.clone() {
        world.catalogue.apply(MetaCommand::ReportLogs {
            group,
            opened: vec![(generation, 3)],
            closed: Vec::new(),
        });
    }

    world.catalogue.apply(MetaCommand::ChangeChannel { generation, change });
    assert_eq!(world.found(), [(FindingKind::UnderReplicated, Level::Degraded)]);
}

/// The leader still counts the node as in sync, and the node cannot confirm that.
#[test]
fn a_node_without_a_report_is_never_taken_for_healthy() {
    let mut world = World::new(None);
    world.reports.remove(&NodeId(2));
    let expected =
        [(FindingKind::NodeSilent, Level::Degraded), (FindingKind::UnderReplicated, Level::Degraded)];
    assert_eq!(world.found(), expected);
    assert_eq!(world.judge().0.loss_budget, budget(Some(0), Some(1)));
}

/// Regression: the report of a leader waited behind appends on a full link. The verdict said that its partitions had no
/// leader, although they acknowledged records.
#[test]
fn a_late_report_of_a_leader_makes_its_groups_unknown_and_not_offline() {
    let mut world = World::new(None);
    world.reports.remove(&NodeId(0));
    let (health, _) = world.judge();
    assert_eq!(world.found(), [(FindingKind::NodeSilent, Level::Degraded)]);
    assert!(health.groups.iter().all(|group| group.state == GroupState::Unknown));
    assert!(!health.has_unavailable() && health.current);
    assert_eq!(health.loss_budget, budget(None, None));

    for number in [1, 2] {
        world.node(number).replicas[1].role = ReplicaRole::Candidate;
    }
    assert_eq!(world.found()[0], (FindingKind::PartitionsOffline, Level::Unavailable));
}

#[test]
fn a_disk_that_needs_one_repair_after_the_other_is_named() {
    let mut world = World::new(None);
    world.node(1).disk.unreadable_repairs = 2;
    assert_eq!(world.found(), []);
    world.node(1).disk.unreadable_repairs = 3;
    assert_eq!(world.found(), [(FindingKind::DiskFailing, Level::Healthy)]);
    assert_eq!(world.judge().0.findings[0].nodes, [NodeId(1)]);
}

/// Regression: a node lost 5 % of its packets, and the doctor found nothing.
#[test]
fn the_node_that_has_all_lossy_links_is_named_and_so_are_its_small_buffers() {
    let mut world = World::new(None);
    for report in world.reports.values_mut() {
        let link = |node: &NodeId| LinkReport { node: *node, round_trip_us: 2_000, loss_ppm: 0 };
        report.links = report.connected.iter().map(link).collect();
        report.small_socket_buffer_bytes = Some(212_992);
    }
    assert_eq!(world.found(), []);

    for number in [0, 1] {
        world.node(number).links[1].loss_ppm = 50_000;
    }

    assert_eq!(
        world.found(),
        [(FindingKind::BadLink, Level::Degraded), (FindingKind::SmallSocketBuffers, Level::Healthy)]
    );
    let (health, _) = world.judge();
    assert!(health.findings.iter().all(|finding| finding.nodes == [NodeId(2)]));
    assert!(health.findings[0].evidence[0].starts_with("from node 0 to node 2, 5.0 % of the packets"));
}

/// Regression: one node was gone, and another one lacked records. No write was acknowledged, but the leader heard from a
/// majority, so the verdict was only "degraded". Later it was "unavailable" although the first node only reported late.
#[test]
fn a_group_whose_majority_needs_a_lagging_voter_is_unavailable() {
    let mut world = World::new(None);
    world.node(0).replicas[1].in_sync.retain(|node| *node != NodeId(2));
    assert_eq!(world.found(), [(FindingKind::UnderReplicated, Level::Degraded)]);

    world.reports.remove(&NodeId(1));
    assert_eq!(world.judge().0.level, Level::Degraded, "the leader has the silent node in sync");

    for number in [0, 2] {
        world.node(number).connected.retain(|node| *node != NodeId(1));
    }
    assert_eq!(world.found()[0], (FindingKind::UnderReplicated, Level::Unavailable));
    assert_eq!(world.judge().0.loss_budget.before_unavailable, None);
}

/// Regression: while the apply of an only node hung, the verdict said that nodes refuse clients. That node keeps them.
#[test]
fn the_only_node_is_not_said_to_refuse_clients_while_its_apply_hangs() {
    let mut world = World::new(None);
    let hung = ReplicaReport {
        voters: Vec::new(),
        in_sync: Vec::new(),
        halted: Some("E1274 this node has applied nothing".to_owned()),
        halt_code: Some(Code::new(1274)),
        ..world.node(0).replicas[0].clone()
    };
    world.node(0).replicas = vec![hung];
    assert!(world.judge().0.findings[0].summary.contains("nodes refuse clients"));

    world.catalogue = Catalogue::genesis(&[], &[NodeId(0)]);
    world.catalogue.apply(MetaCommand::RegisterNode(record(NodeId(0), 1)));
    world.reports.retain(|node, _| *node == NodeId(0));

    let (health, _) = world.judge();
    let summaries: Vec<_> = health.findings.iter().map(|finding| finding.summary.as_str()).collect();
    assert_eq!(
        summaries,
        ["the meta group has no leader, so nothing can be changed", "node 0 applies nothing"]
    );
    assert_eq!(health.level, Level::Unavailable);
}

/// A restart of the node would only delay the repair.
#[test]
fn a_replica_that_waits_for_its_damaged_entries_needs_no_operator() {
    let mut world = World::new(None);
    world.node(2).replicas[0].halted = Some("E1298 group 0: entry 7 of the raft log is damaged".to_owned());
    world.node(2).replicas[0].halt_code = Some(Code::new(1298));
    let findings = world.judge().0.findings;
    let halted = findings.iter().find(|finding| finding.kind == FindingKind::ReplicaHalted).unwrap();
    assert!(
        matches!(&halted.next, NextStep::Wait { until } if until.contains("damaged entries")),
        "{halted:?}"
    );
}

/// Regression: a node with the only replica of a partition joined with an empty disk, and all tools said "ready".
#[test]
fn the_lost_disk_of_an_only_replica_is_a_loss_and_names_its_partitions() {
    let mut world = World::new(Some(1));
    let group = world.catalogue.channel("orders").unwrap().groups[1];
    let node = world.catalogue.group(group).unwrap().genesis[0].1;
    world.catalogue.apply(MetaCommand::JoinNode(record(node, 77)));
    world.node(node.get()).replicas.retain(|replica| replica.group != group);

    let (health, losses) = world.judge();
    assert_eq!((health.level, losses), (Level::DataLost, vec![format!("group {group}")]));
    assert_eq!(health.loss_budget, budget(None, None));
    assert!(health.has_unavailable());
    assert_eq!(health.findings[0].affected.to_string(), "orders (1)");

    // Regression: the step was a command to paste, which deleted the only copy of the intact partitions.
    let NextStep::Person { task } = &health.findings[1].next else { panic!("{health:?}") };
    assert!(
        task.starts_with("Keep") && task.ends_with("`tidelog channel delete --generation 1 orders`."),
        "{task}"
    );
}

#[test]
fn the_commits_of_a_lost_raft_group_are_a_loss_although_it_has_no_partition() {
    let mut world = World::new(Some(1));
    let names = vec!["billing".to_owned()];
    world.catalogue.apply(MetaCommand::ClaimConsumerGroups { group: GroupId(1), above: 0, names });
    for node in NODES {
        world.catalogue.apply(MetaCommand::JoinNode(record(node, 70 + u128::from(node.get()))));
    }
    assert!(world.judge().1.contains(&"offsets of group 1".to_owned()), "{:?}", world.judge());
}

#[test]
fn damage_is_a_loss_only_where_every_replica_has_reported_it() {
    let mut world = World::new(None);
    world.damage(0, 10, 30);
    world.damage(1, 20, 40);
    assert_eq!(world.found(), [(FindingKind::DamagedRange, Level::Degraded)]);
    assert_eq!(world.judge().0.loss_budget, budget(Some(1), Some(0)), "one intact copy is left");
    world.damage(2, 0, 15);
    assert_eq!(world.judge().1, [""; 0], "each offset is intact somewhere");

    world.node(2).damaged.clear();
    world.damage(2, 25, 50);
    let (health, losses) = world.judge();
    assert_eq!((health.level, losses.len()), (Level::DataLost, 1));
    assert!(health.findings[0].summary.contains("offsets 25..30 of partition 0 of orders"), "{health:?}");

    world.node(2).started = NOW;
    let (health, losses) = world.judge();
    assert_eq!((health.level, losses.len()), (Level::Unavailable, 0), "its raft log may still have them");

    world.reports.remove(&NodeId(2));
    assert_eq!(world.judge().1, [""; 0], "the node that does not answer may have them");
}

/// Regression: an empty learner counted as a copy of the damaged records, and the verdict advised to wait for a repair from it.
#[test]
fn an_empty_replica_is_no_copy_of_damaged_records() {
    let mut world = World::new(None);
    world.damage(0, 0, 18);
    world.damage(1, 0, 18);
    assert_eq!(world.found(), [(FindingKind::DamagedRange, Level::Degraded)]);

    for replica in &mut world.node(2).replicas {
        replica.role = ReplicaRole::Learner;
        replica.is_empty = true;
    }

    let (health, losses) = world.judge();
    let damage = health.findings.iter().find(|one| one.kind == FindingKind::DamagedRange).unwrap();
    assert_eq!((damage.level, losses.len()), (Level::Unavailable, 1));
    assert!(matches!(&damage.next, NextStep::Person { task } if task.contains("--to 18")), "{damage:?}");
}

/// Regression: consumers of a single replica failed at a bad sector, and the verdict was healthy.
#[test]
fn a_read_that_the_disk_refuses_degrades_the_cluster_and_is_no_loss() {
    let mut world = World::new(None);
    let log = world.log();
    let ranges = vec![DamagedRange { start: Offset(3), end: Offset(9) }];
    world.node(0).unreadable.push(DamagedLog { log, ranges });
    assert_eq!(world.found(), [(FindingKind::DamagedRange, Level::Degraded)]);
    let (health, losses) = world.judge();
    assert_eq!((health.findings[0].affected.to_string().as_str(), losses.len()), ("orders (0)", 0));
}

/// Regression: the verdict called a revoked node down, and suggested to replace its disk.
#[test]
fn a_missing_node_with_a_revoked_certificate_is_told_to_get_a_new_one() {
    use tidelog_state::access::AccessChange;
    use tidelog_wire::certificates::Revocation;

    let mut world = World::new(None);
    let revocation = Revocation { time: NOW, note: "node 2: stolen".to_owned() };
    let id = tidelog_wire::ids::CertificateId(7);
    world.catalogue.apply(MetaCommand::ChangeAccess(AccessChange::Revoke { id, revocation }));
    world.reports.retain(|node, _| *node == NodeId(0));
    world.node(0).connected.clear();

    let down = world.judge().0.findings.into_iter().filter(|found| found.kind == FindingKind::NodeDown);
    let names_it = |next| matches!(next, NextStep::Person { task } if task.contains("is revoked"));
    assert_eq!(down.map(|found| names_it(found.next)).collect::<Vec<_>>(), [false, true]);
}

#[test]
fn full_disks_make_partitions_unavailable_once_they_are_a_majority() {
    let mut world = World::new(None);
    world.node(1).disk.is_full = true;
    assert_eq!(world.found(), [(FindingKind::DiskFilling, Level::Degraded)]);
    assert_eq!(world.judge().0.loss_budget.before_unavailable, Some(0), "the other two are needed");
    world.node(2).disk.is_full = true;
    assert_eq!(world.found(), [(FindingKind::DiskFilling, Level::Unavailable); 2]);
    assert_eq!(world.judge().0.loss_budget.before_unavailable, None);
}

#[test]
fn what_runs_out_is_reported_only_beyond_its_threshold() {
    type Change = fn(&mut NodeReport, bool);
    fn either<T>(is_bad: bool, bad: T, good: T) -> T {
        if is_bad { bad } else { good }
    }

    let cases: [(FindingKind, Change); 9] = [
        (FindingKind::DiskFilling, |node, bad| node.disk.full_in_seconds = Some(either(bad, 2, 4) * 86_400)),
        (FindingKind::DiskFilling, |node, bad| node.disk.used_bytes = either(bad, 10, 8) << 40),
        (FindingKind::ClockSkew, |node, bad| node.time = TimestampMs(NOW.get() - either(bad, 11_000, 9_000))),
        (FindingKind::CertificateExpiring, |node, bad| {
            let expires = TimestampMs(NOW.get() + either(bad, 13, 15) * 86_400_000);
            node.certificates = vec![CertificateReport { purpose: CertificatePurpose::Kafka, expires }];
        }),
        (FindingKind::ArchiveLagging, |node, bad| {
            let lag_seconds = Some(either(bad, 601, 600));
            node.archive =
                Some(ArchiveReport { lag_seconds, lag_seconds_max: 600, ..ArchiveReport::default() });
        }),
        (FindingKind::ArchiveLagging, |node, bad| {
            let failing = Some((TimestampMs(NOW.get() - either(bad, 16_000, 14_000)), "refused".to_owned()));
            node.archive = Some(ArchiveReport { failing, ..ArchiveReport::default() });
        }),
        (FindingKind::DrillFailed, |node, bad| {
            let drill = Some(Drill { time: NOW, error: bad.then(|| "changed".to_owned()), log: None });
            node.archive = Some(ArchiveReport { drill, ..ArchiveReport::default() });
        }),
        (FindingKind::BackupMissed, |node, bad| {
            let missed = tidelog_messages::protocol::MissedBackup { due: NOW, newest: None, error: None };
            node.archive =
                Some(ArchiveReport { missed_backup: bad.then_some(missed), ..ArchiveReport::default() });
        }),
        (FindingKind::LimitNear, |node, bad| {
            let next = NextStep::Person { task: String::new() };
            node.limits = vec![LimitUse {
                what: "users".to_owned(),
                scope: LimitScope::Common,
                used: either(bad, 90, 89),
                max: 100,
                next,
            }];
        }),
    ];

    for (kind, change) in cases {
        let mut world = World::new(None);
        change(world.node(1), false);
        assert_eq!(world.found(), [], "{kind:?}");
        change(world.node(1), true);
        assert_eq!(world.found(), [(kind, Level::Degraded)]);
        let is_of_node = kind != FindingKind::BackupMissed;
        assert_eq!(world.judge().0.findings[0].nodes, Vec::from_iter(is_of_node.then_some(NodeId(1))));
    }
}

#[test]
fn a_transaction_is_a_finding_if_it_is_old_overdue_or_left_by_a_restore() {
    let world = World::new(None);
    let producer =
        |minutes: u32| Owner::Producer { id: Some("billing".to_owned()), timeout_ms: minutes * 60_000 };
    let judge = |owner, minutes: i64| {
        let open = OpenRecords {
            log: world.log(),
            first: Offset(5),
            last_stable_offset: Offset(5),
            high_watermark: Offset(9),
            producer: tidelog_wire::ids::ProducerEpoch::default(),
            owner,
            since: TimestampMs(NOW.get() - minutes * 60_000),
        };
        let survey =
            Survey { held: vec![open], ..Survey::new(&world.catalogue, NodeId(0), NOW, &world.reports) };
        findings::judge(survey, true).0.findings.pop()
    };

    for (owner, minutes, summary) in [
        (producer(60), 15, "transactions older than 15 minutes hold 1 partition back"),
        (producer(1), 2, "transactions beyond their timeout hold 1 partition back"),
        (
            Owner::Copied,
            1,
            "transactions that a restore or a deleted mirror has left open hold 1 partition back",
        ),
    ] {
        assert_eq!(judge(owner.clone(), minutes), None);
        let found = judge(owner, minutes + 1).unwrap();
        assert_eq!((found.kind, found.summary.as_str()), (FindingKind::TransactionOpen, summary));
        assert!(!matches!(found.next, NextStep::Run { .. }), "only a person may give records up");
    }

    let evidence = judge(producer(60), 20).unwrap().evidence;
    assert_eq!(evidence, ["`billing` has held the offsets 5..9 of orders/0 back for 20 minutes"]);
}

/// Regression: a tenant at its share, or with a long transaction, made the cluster degraded. That stopped an upgrade.
#[test]
fn what_a_tenant_causes_alone_leaves_the_cluster_healthy() {
    let mut world = World::new(None);
    let what = "channels that `user:eve` asks for".to_owned();
    let next = NextStep::Person { task: String::new() };
    world.node(1).limits = vec![LimitUse { what, scope: LimitScope::Principal, used: 9, max: 8, next }];
    assert_eq!(world.found(), [(FindingKind::LimitNear, Level::Healthy)]);

    let ago = |minutes: i64| TimestampMs(NOW.get() - minutes * 60_000);
    for (age, uptime, level) in
        [(30, 99, Level::Healthy), (70, 20, Level::Healthy), (70, 99, Level::Degraded)]
    {
        world.reports.values_mut().for_each(|report| report.started = ago(uptime));
        let held = vec![OpenRecords {
            log: world.log(),
            first: Offset(5),
            last_stable_offset: Offset(5),
            high_watermark: Offset(9),
            producer: tidelog_wire::ids::ProducerEpoch::default(),
            owner: Owner::Producer { id: None, timeout_ms: 3_600_000 },
            since: ago(age),
        }];

        // Regression: the clock of the node that judged was ahead, and the transaction counted as overdue.
        let survey =
            Survey { held, stamp: NOW, ..Survey::new(&world.catalogue, NodeId(0), ago(-60), &world.reports) };
        let health = findings::judge(survey, true).0;
        assert_eq!((health.level, health.findings.len()), (level, 2), "{age} minutes old");
    }
}

#[test]
fn removed_jobs_are_a_notice_for_a_day_and_no_name_of_a_group_gets_into_a_command_unless_it_is_safe() {
    use tidelog_state::queues::ShareChange;
    let mut world = World::new(None);
    let change =
        ShareChange::Subscribe { channel: "orders".to_owned(), tenant: tidelog_state::command::Owner(1) };
    world.catalogue.apply(MetaCommand::ChangeShareGroup { name: "a;reboot".to_owned(), change });

    let queue = world.catalogue.share_groups().get("a;reboot").unwrap().channels["orders"].queue;
    let judge = |hours: i64| {
        let removed_at = Some(TimestampMs(NOW.get() - hours * 3_600_000));
        let totals = QueueTotals { dead_letters: 1, removed: 7, removed_at, ..QueueTotals::default() };
        let survey = Survey::new(&world.catalogue, NodeId(0), NOW, &world.reports);
        findings::judge(Survey { queues: [(queue, totals)].into(), ..survey }, true).0
    };

    let health = judge(23);
    let summaries: Vec<_> = health.findings.iter().map(|found| found.summary.as_str()).collect();
    assert_eq!(
        summaries,
        ["share group `a;reboot` has 1 dead letter", "share group `a;reboot` has lost 7 jobs"]
    );
    assert_eq!(health.level, Level::Healthy);
    assert!(matches!(&health.findings[0].next, NextStep::Person { task } if !task.contains("reboot")));
    assert_eq!(judge(24).findings, health.findings[..1]);
}

/// Regression: a group without any queue stopped `retention.finished` of its dead-letter channel. And no evidence named the group.
#[test]
fn only_a_group_with_queues_holds_its_dead_letter_channel_and_a_full_disk_names_it() {
    use tidelog_state::channels::settings::Setting;
    use tidelog_state::command::Owner as Tenant;
    use tidelog_state::queues::{DEAD_LETTERS, ShareChange};

    let mut world = World::new(None);
    world.node(0).disk.is_full = true;
    let finished = Setting::RetentionFinished;
    let set = [(finished, finished.parse("true").unwrap())].into_iter().collect();
    world.catalogue.apply(MetaCommand::ChangeDefaults {
        prefix: "orders".to_owned(),
        set,
        reset: Vec::new(),
    });

    let change = |world: &mut World, group: &str, change| {
        world.catalogue.apply(MetaCommand::ChangeShareGroup { name: group.to_owned(), change });
    };
    let is_named = |world: &World| {
        let mut evidence = world.judge().0.findings.into_iter().flat_map(|found| found.evidence);
        evidence.any(|line| line.starts_with("orders is the dead-letter channel of share group `mail`"))
    };
    for (group, channel) in [("shop", "orders"), ("mail", "jobs")] {
        change(&mut world, group, ShareChange::Subscribe { channel: channel.to_owned(), tenant: Tenant(1) });
    }

    let changes = [(DEAD_LETTERS.to_owned(), Some("orders".to_owned()))].into();
    change(&mut world, "mail", ShareChange::Configure { changes, only_new: false });
    assert!(!is_named(&world));

    let queue = world.catalogue.share_groups().of_channel("jobs").next().unwrap();
    change(&mut world, "mail", ShareChange::Activate { channel: "jobs".to_owned(), queue });
    assert!(is_named(&world));
}

#[test]
fn stalled_log_writers_use_up_the_loss_budget_and_then_stop_their_groups() {
    use tidelog_node::runtime::{Stall, StallCause};
    let mut world = World::new(None);
    let stall = Stall { task: "log-writer", cause: StallCause::Silent(Duration::from_secs(30)) };
    world.node(1).stalled.push(report::stalled_task(&stall));
    assert_eq!(world.found(), [(FindingKind::TaskStalled, Level::Degraded)]);
    assert_eq!(world.judge().0.loss_budget.before_unavailable, Some(0));
    world.node(2).stalled.push(report::stalled_task(&stall));
    assert_eq!(world.found(), [(FindingKind::TaskStalled, Level::Unavailable); 2]);
}

#[test]
fn a_task_that_fails_degrades_the_cluster_unless_the_batch_of_a_client_is_the_cause() {
    use tidelog_node::runtime::{BATCH_COMPACTION, Stall, StallCause};
    let mut world = World::new(None);
    for (task, level) in [(BATCH_COMPACTION, Level::Healthy), ("compaction", Level::Degraded)] {
        let cause = StallCause::Failing(Duration::from_secs(120), "refused".to_owned());
        world.node(1).stalled.push(report::stalled_task(&Stall { task, cause }));
        assert_eq!(world.found(), [(FindingKind::TaskStalled, level)]);
    }
}

#[test]
fn the_reference_explains_every_kind_of_finding() {
    let page = include_str!("../../../../../docs/operations/health.md");
    for kind in FindingKind::ALL {
        assert!(page.contains(&format!("\n### {}\n", kind.name())), "{kind:?}");
    }
}

/// Regression: the catalogue of a node that joined had a meta group without members. The node recorded that as the loss
/// of 0 partitions, and a harmless replacement ended with the verdict "data lost".
#[test]
fn a_node_with_a_blank_catalogue_finds_no_loss() {
    let world = World { catalogue: Catalogue::genesis(&[], &[]), reports: BTreeMap::new() };
    let (health, losses) = world.judge();
    assert_eq!((health.level, losses), (Level::Unavailable, Vec::new()));
}

#[test]
fn a_zone_may_be_lost_only_if_the_voters_in_sync_allow_it() {
    let spread = [Some("a"), Some("b"), Some("c")];
    let zones_after = |replicas, harm: fn(&mut World)| {
        let mut world = World::new(replicas);
        world.move_to(spread);
        harm(&mut world);
        world.judge().0.loss_budget.zones
    };

    assert_eq!(zones_after(None, |_| {}), Some(1));
    assert_eq!(zones_after(Some(1), |_| {}), Some(0), "one replica");
    assert_eq!(zones_after(None, |world| world.node(0).replicas[1].in_sync.truncate(2)), Some(0), "behind");
    assert_eq!(zones_after(None, |world| world.node(2).disk.is_full = true), Some(0));
    assert_eq!(zones_after(None, |world| world.damage(1, 0, 5)), Some(0));
    assert_eq!(zones_after(None, |world| drop(world.reports.remove(&NodeId(0)))), None, "no leader");
}

#[test]
fn two_voters_in_one_zone_and_a_node_without_a_zone_are_findings() {
    for (third, advice) in [(Some("a"), "Add a node"), (None, "Set `zone`")] {
        let mut world = World::new(None);
        world.move_to([Some("a"), Some("b"), third]);
        assert_eq!(world.found(), [(FindingKind::ZoneMajority, Level::Degraded)]);
        let health = world.judge().0;
        assert!(matches!(&health.findings[0].next, NextStep::Person { task } if task.starts_with(advice)));
        assert_eq!(health.loss_budget.zones, Some(0));
    }
}

/// Regression: the notice said that a drained node leads no raft group, because it left out the groups without partitions.
#[test]
fn the_notice_of_a_drained_node_names_unused_groups_too() {
    let mut world = World::new(None);
    let group = world.catalogue.next_group();
    let node = NodeId(2);
    world.catalogue.apply(MetaCommand::CreateGroup {
        group,
        replication: Replication::Fixed(1),
        nodes: vec![node],
    });
    world.catalogue.apply(MetaCommand::ChangeBalance(BalanceChange::KeepLeadersOff { node, off: true }));

    let leader = world.node(0).replicas[0].clone();
    world.node(2).replicas.push(ReplicaReport { group, voters: vec![node], in_sync: vec![node], ..leader });
    let notice =
        world.judge().0.findings.into_iter().find(|one| one.kind == FindingKind::NodeDrained).unwrap();
    assert_eq!(notice.evidence, [format!("it leads raft group {group}")]);
}

#[test]
fn a_mirror_that_is_behind_or_silent_is_degraded_unless_an_operator_has_asked_for_that() {
    use tidelog_messages::protocol::{
        AffectedPartitions, CopyState, MirrorConcern, MirrorConcernKind, MirrorLag, MirrorSpec, MirrorState,
        MirrorStatus,
    };

    let world = World::new(None);
    let levels = |all: Vec<MirrorStatus>, silent: Option<u64>| {
        let failures = silent.map(|seconds| (Duration::ZERO, Duration::from_secs(seconds)));
        let mirrors = KnownMirrors { all: Arc::new(all), failures };
        let survey = Survey { mirrors, ..Survey::new(&world.catalogue, NodeId(0), NOW, &world.reports) };
        findings::judge(survey, true).0.findings.iter().map(|found| found.level).collect::<Vec<_>>()
    };

    let concern = MirrorConcern {
        kind: MirrorConcernKind::Behind,
        affected: AffectedPartitions::default(),
        problems: Vec::new(),
    };
    let behind = |state, copies| MirrorStatus {
        name: "east".to_owned(),
        spec: MirrorSpec::default(),
        cluster_id: String::new(),
        state,
        time: NOW,
        lag: MirrorLag { state: copies, offsets: None, complete_at: None, ms: None },
        synced_at: Some(NOW),
        watched_at: None,
        channels: Vec::new(),
        concerns: vec![concern.clone()],
        problems: Vec::new(),
    };

    assert_eq!(levels(vec![behind(MirrorState::Paused, CopyState::Paused)], None), [Level::Healthy]);
    assert_eq!(levels(vec![behind(MirrorState::Following, CopyState::CatchingUp)], None), [Level::Healthy]);
    assert_eq!(levels(vec![behind(MirrorState::Following, CopyState::Unknown)], Some(1)), [Level::Degraded]);
    assert!(levels(Vec::new(), Some(299)).is_empty());
    assert_eq!(levels(Vec::new(), Some(300)), [Level::Degraded]);
}
