//! The raft logs of several nodes are damaged at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_consensus::core::Role;
use tidelog_engine::directory::Options;
use tidelog_engine::replica::Engine;
use tidelog_engine::segment::file_name;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{EntryKind, OpenMode, Position, Storage, read_whole};
use tidelog_node::unsafe_recovery::evidence::{Condition, ReplicaEvidence};
use tidelog_node::unsafe_recovery::majority::{self, SurvivingNode};
use tidelog_state::channels::NewChannel;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::Outcome;
use tidelog_state::versions::APPLY_VERSION;
use tidelog_wire::ids::{
    ChannelUuid, GroupId, LogId, NodeId, Offset, Partition, ProducerId, RaftIndex, ReplicaId, TimestampMs,
};

use super::losses::BatchPart;
use super::nodes::{Cluster, TIMEOUT};

const NOW: TimestampMs = TimestampMs(1);
const RECORDS: usize = 12;
const ALL: [usize; 3] = [0, 1, 2];

fn text(number: usize) -> String {
    format!("record {number}.")
}

/// Appends records, each after `nodes` have applied the one before. So no node writes two of them with one checksum, and
/// the damage of one record leaves the others intact.
async fn fill(cluster: &Cluster, log: LogId, nodes: &[usize]) {
    for number in 0..RECORDS {
        cluster.append(log, &text(number)).await;
        cluster.records(log, nodes).await;
    }
}

/// Waits until the group of `log` has the newest apply version on all nodes. That causes a checkpoint, which must not
/// cover the entries that a test damages.
async fn until_upgraded(cluster: &Cluster, log: LogId) {
    let group = cluster.group_of(log);
    let is_upgraded = |node: &usize| cluster.node(*node).readers().apply_version(group) == APPLY_VERSION;
    cluster.until("the apply version is raised", || ALL.iter().all(is_upgraded)).await;
}

/// Waits until all entries are applied, and no new ones come. The meta group of a young cluster still gets reports.
/// One that arrives during a stop is in no checkpoint, and damage before it halts its replica.
async fn until_settled(cluster: &Cluster) {
    let positions = || {
        let statuses = ALL.map(|node| cluster.node(node).group_status());
        statuses.iter().flat_map(|own| own.iter()).map(|own| (own.applied, own.last)).collect::<Vec<_>>()
    };
    let now = || cluster.node(0).clock().now();
    let last_change = std::cell::RefCell::new((positions(), now()));
    let is_settled = || {
        let (known, since) = &mut *last_change.borrow_mut();
        if *known != positions() {
            *known = positions();
            *since = now();
        }
        known.iter().all(|(applied, last)| applied == last) && now().saturating_sub(*since).as_secs() >= 3
    };
    cluster.until("no group has got an entry for 3 s", is_settled).await;
}

/// Checks that the group commits one more record, and that `nodes` serve it after all others.
async fn commits(cluster: &Cluster, log: LogId, nodes: &[usize]) {
    let outcome = cluster.append(log, "after").await;
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(12), .. }), "{outcome:?}");
    let expected: Vec<String> = (0..RECORDS).map(text).chain(["after".to_owned()]).collect();
    assert_eq!(cluster.records(log, nodes).await, expected);
}

/// Runs `tidelog cluster recover --accept-loss` on a stopped node, compared with stopped nodes.
fn recover(cluster: &Cluster, node: usize, others: &[usize]) -> (SurvivingNode, Vec<ReplicaEvidence>) {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let of = |other: &usize| majority::replica_evidence(&storage, &cluster.data(*other), NOW).unwrap();
    let evidence: Vec<_> = others.iter().flat_map(of).collect();
    let stopped: Vec<_> = others.iter().map(|other| cluster.data(*other)).collect();
    let left = majority::accept(&storage, &cluster.data(node), NOW, &BTreeSet::new(), &evidence, &stopped);
    (left.unwrap(), evidence)
}

/// After a clean stop, one bit of an old entry flipped on two or three nodes. Their checkpoints had all
/// records. Yet each gave up its replica, and the group had no leader any more.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_entries_that_checkpoints_cover_cost_nothing() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    fill(&cluster, log, &ALL).await;

    let before = cluster.voters_are(&ALL).await;
    // Node 2 stops first, so that the last record is likely the last entry of its raft log.
    for (node, record) in [(2, RECORDS - 1), (1, 5), (0, 0)] {
        cluster.stop(node).await;
        cluster.damage_entry(node, &text(record));
    }

    for node in ALL {
        cluster.start(node).await;
        let statuses = cluster.node(node).group_status();
        assert!(statuses.iter().all(|status| status.halted.is_none()), "{statuses:?}");
    }
    commits(&cluster, log, &ALL).await;
    assert_eq!(cluster.voters_are(&ALL).await, before);
}

/// The same with damage that reaches the items of a batch, which say which entries it has. Each node moved its
/// whole raft log to quarantine, and no group had a leader.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_batches_that_checkpoints_cover_cost_nothing() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    fill(&cluster, log, &ALL).await;

    let before = cluster.voters_are(&ALL).await;
    until_settled(&cluster).await;
    let damage =
        [(2, RECORDS - 1, BatchPart::Items), (1, 5, BatchPart::EntryAndItems), (0, 0, BatchPart::All)];
    for (node, record, part) in damage {
        cluster.stop(node).await;
        cluster.damage_batch(node, &text(record), part);
    }

    // `tidelog cluster recover` sees what a start would see.
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let evidence = majority::replica_evidence(&storage, &cluster.data(0), NOW).unwrap();
    assert!(evidence.iter().all(|replica| replica.condition == Condition::Intact), "{evidence:?}");
    for node in ALL {
        cluster.start(node).await;
        let statuses = cluster.node(node).group_status();
        let notes = cluster.node(node).recovery_notes();
        assert!(statuses.iter().all(|status| status.halted.is_none()), "{statuses:?}");
        assert_eq!(notes.iter().any(|note| note.contains("begins after the damage")), node > 0, "{notes:?}");
    }

    commits(&cluster, log, &ALL).await;
    assert_eq!(cluster.voters_are(&ALL).await, before);
}

/// A leader halted when it read a damaged entry for a follower, although it had applied the entry long ago.
/// The next leader did the same.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_gets_a_snapshot_instead_of_damaged_entries() {
    let mut cluster = Cluster::bootstrap_with(3, |config| config.tuning.limits.tail_bytes_kept = 0).await;
    let log = cluster.create_channel("flights", 1).await;
    let before = cluster.voters_are(&ALL).await;
    cluster.kill(2).await;
    fill(&cluster, log, &[0, 1]).await;
    for node in [0, 1] {
        cluster.damage_entry(node, &text(3 + node));
    }

    cluster.start(2).await;
    commits(&cluster, log, &ALL).await;
    assert_eq!(cluster.voters_are(&ALL).await, before);
}

/// All replicas halted, although two of them had each entry intact.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_different_damaged_entries_repair_each_other() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let before = cluster.voters_are(&ALL).await;
    until_upgraded(&cluster, log).await;
    fill(&cluster, log, &ALL).await;
    for node in ALL {
        cluster.kill(node).await;
    }

    for node in ALL {
        cluster.damage_entry(node, &text(2 + 3 * node));
    }

    for node in ALL {
        cluster.start(node).await;
    }
    commits(&cluster, log, &ALL).await;
    assert_eq!(cluster.voters_are(&ALL).await, before);
    cluster.has_event("repaired the raft log").await;
}

/// Damages the same record of `group` on the stopped `nodes`, and no entry of another group.
///
/// Regression: the entries of one write share a checksum. On a busy machine, the damaged record was written together with an
/// entry of the meta group. So that group lost its majority too, and the test waited in vain.
fn damage_only(cluster: &Cluster, group: GroupId, nodes: &[usize]) {
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let spares_others = |node: &usize| {
        // The examination writes checkpoints, so it gets a copy.
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("data");
        let copied = std::process::Command::new("cp").arg("-a").args([&cluster.data(*node), &copy]).status();
        assert!(copied.unwrap().success());
        let replicas = majority::replica_evidence(&storage, &copy, NOW).unwrap();
        replicas.iter().all(|replica| replica.group == group || replica.condition == Condition::Intact)
    };

    for record in (2..RECORDS - 1).map(text) {
        for node in nodes {
            cluster.damage_entry(*node, &record);
        }

        if nodes.iter().all(spares_others) {
            return;
        }

        let damaged = record.replacen('r', "?", 1);
        for node in nodes {
            cluster.overwrite_from_entry(*node, &damaged, record.as_bytes());
        }
    }
    panic!("each record was written together with an entry of another group");
}

/// Node 0 is down while the others acknowledge records. They are killed, and the same entry after the checkpoint
/// is damaged on both. All nodes run again, and the two replicas have given up their repair.
async fn two_halted_replicas_have_more() -> (Cluster, LogId, GroupId) {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    until_upgraded(&cluster, log).await;
    cluster.kill(0).await;

    let opened = cluster.node(1).read_index(group, TIMEOUT).await.unwrap();
    fill(&cluster, log, &[1, 2]).await;
    for node in [1, 2] {
        cluster.kill(node).await;
    }

    damage_only(&cluster, group, &[1, 2]);
    for node in ALL {
        cluster.start(node).await;
    }

    for node in [1, 2] {
        // Only the segments have the entries after the damaged one.
        let shows_more = || {
            let own = cluster.node(node).status(group);
            own.is_some_and(|own| {
                own.role == Role::Halted && own.durable.index >= RaftIndex(opened.get() + 12)
            })
        };
        cluster.until("the halted replica shows its records", shows_more).await;
    }
    (cluster, log, group)
}

/// Both replicas asked for their replacement, although their group had no majority. The recovery ignored
/// them, and continued on the node without the records.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_continues_on_the_halted_replica_whose_segments_have_most() {
    let (mut cluster, log, group) = two_halted_replicas_have_more().await;
    // The meta group commits several entries, so it would have taken a request.
    cluster.propose(GroupId::META, || Command::Meta(MetaCommand::MintProducer)).await;
    for node in ALL {
        let identity = cluster.node(node).identity();
        cluster
            .knows(0, "the node's start", |known| {
                known.node(identity.node).is_some_and(|record| record.boot_epoch == identity.boot_epoch)
            })
            .await;
    }

    let catalogue = cluster.node(0).catalogue();
    assert!((1..=3).all(|replica| !catalogue.is_lost(group, ReplicaId(replica))), "{catalogue:?}");
    for node in ALL {
        cluster.kill(node).await;
    }

    let (left, evidence) = recover(&cluster, 0, &[1, 2]);
    let [remaining] = &left.groups[..] else { panic!("{left:?}") };
    assert!(remaining.judge(&evidence).longer.is_some(), "{remaining:?} {evidence:?}");
    let (left, evidence) = recover(&cluster, 1, &[0, 2]);
    assert_eq!(left.groups[0].judge(&evidence).longer, None, "the attempt on node 0 has changed nothing");

    for node in ALL {
        cluster.start(node).await;
    }
    commits(&cluster, log, &ALL).await;
    cluster.voters_are(&ALL).await;
    assert!(cluster.reported_loss(1).await.text.starts_with("unsafe recovery on node 1"));
}

/// The recovery cleared the readable entries after a damaged one, and kept no copy. And a producer whose batches
/// were all in lost entries got an error that is fatal in librdkafka.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_keeps_a_copy_of_discarded_entries_and_admits_their_producers() {
    let (mut cluster, log, group) = two_halted_replicas_have_more().await;
    for node in ALL {
        cluster.kill(node).await;
    }

    let (left, _) = recover(&cluster, 1, &[0, 2]);

    let copy = left.old_raft_log.unwrap();
    let last = text(RECORDS - 1);
    let has_last = |name: &str| {
        let file = OsStorage.open(&copy.join(name), OpenMode::Read).unwrap();
        let len = usize::try_from(file.len().unwrap().min(1 << 20)).unwrap();
        let bytes = file.read(Position::ZERO, len).unwrap();
        bytes.windows(last.len()).any(|window| window == last.as_bytes())
    };

    assert!(
        OsStorage
            .list(&copy)
            .unwrap()
            .iter()
            .any(|file| file.kind == EntryKind::File && has_last(&file.name))
    );

    let engine = Engine::open(Arc::new(OsStorage), &cluster.data(1), Options::new(NOW)).unwrap();
    let logs = engine.load_checkpoint(group).unwrap().unwrap().newest.logs;
    assert!(logs.iter().find(|known| known.log == log).unwrap().producers.may_have_forgotten(ProducerId(7)));
}

/// The replacement of a replica was in the catalogue when its group lost the majority. After the recovery,
/// the node replaced the only voter by a blank replica, and the group never had a leader again.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_cancels_the_replacement_of_its_replica() {
    let (mut cluster, log, group) = two_halted_replicas_have_more().await;
    for lost in [ReplicaId(2), ReplicaId(3)] {
        cluster.propose(GroupId::META, || Command::Meta(MetaCommand::ReplaceReplica { group, lost })).await;
    }

    cluster.knows(1, "the replacements", |known| known.is_lost(group, ReplicaId(3))).await;
    for node in ALL {
        cluster.kill(node).await;
    }
    recover(&cluster, 1, &[0, 2]);

    for node in ALL {
        cluster.start(node).await;
    }
    commits(&cluster, log, &ALL).await;
    let voters = cluster.voters_are(&ALL).await;
    assert!(voters[&group].contains(&ReplicaId(2)) && !voters[&group].contains(&ReplicaId(3)), "{voters:?}");
}

/// The group had taken in the successor of a replica while its node was down, and then lost its majority. The
/// node starts such a successor at once. After the recovery, that would delete the only copy of the records.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_replica_does_not_give_way_to_a_successor_that_its_group_had_taken_in() {
    let (mut cluster, log, group) = two_halted_replicas_have_more().await;
    let lost = ReplicaId(2);
    let index = cluster.status(1, group).await.durable.index;
    let node = cluster.node(1).identity().node;
    cluster.kill(1).await;
    cluster.propose(GroupId::META, || Command::Meta(MetaCommand::ReplaceReplica { group, lost })).await;
    cluster.knows(0, "the replacement", |known| known.is_lost(group, lost)).await;

    let (successor, _) = cluster.node(0).catalogue().group(group).unwrap().on(node).unwrap();
    let voters = (1..=3).map(ReplicaId).collect();
    let learners = vec![successor];
    let report = MetaCommand::ReportMembers { group, index, voters, outgoing: Vec::new(), learners };
    assert_eq!(cluster.propose(GroupId::META, || Command::Meta(report.clone())).await, Outcome::Noted);
    for node in [0, 2] {
        cluster.kill(node).await;
    }

    recover(&cluster, 1, &[0, 2]);
    for node in ALL {
        cluster.start(node).await;
    }

    let is_new =
        |known: &Catalogue| known.group(group).unwrap().reported.as_ref().is_some_and(|it| it.index > index);
    let runs = || cluster.node(1).status(group).map(|status| status.replica);
    cluster
        .until("the node decides", || is_new(&cluster.node(1).catalogue()) || runs() == Some(successor))
        .await;
    assert_eq!(runs(), Some(lost));
    commits(&cluster, log, &ALL).await;
    assert!(cluster.voters_are(&ALL).await[&group].contains(&lost));
}

/// A node lost its raft log, and joined again because the meta group had a majority. That gave up the only
/// copy of a channel, although its segments were whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_raft_log_keeps_a_group_that_has_no_majority_without_it() {
    let mut cluster = Cluster::bootstrap(3).await;
    let name = "flights".to_owned();
    let uuid = ChannelUuid(1);
    let new = NewChannel { name, uuid, partitions: 1, replicas: Some(1), segment_bytes: 1 << 20 };
    let log = LogId { generation: cluster.create(new).await, partition: Partition(0) };
    let node = ALL.into_iter().find(|node| cluster.node(*node).reader(log).is_some()).unwrap();
    fill(&cluster, log, &[node]).await;
    cluster.stop(node).await;
    cluster.lose_raft_log(node);
    cluster.start(node).await;

    let waits = || cluster.node(node).unknown_because().is_some_and(|why| why.starts_with("E1160"));
    let gives_up = || cluster.node(node).watch_reformat().borrow().is_some();
    cluster.until("the node decides", || waits() || gives_up()).await;
    assert!(!gives_up());

    cluster.kill(node).await;
    let (left, _) = recover(&cluster, node, &[]);
    assert_eq!(left.groups.len(), 1, "{left:?}");
    cluster.start(node).await;
    commits(&cluster, log, &[node]).await;
    cluster.ready().await;
}

/// A channel with one copy was created and filled. Its node was killed before its next checkpoints, and lost its
/// raft log. The catalogue there lacked the channel, so the recovery left out its log, and the next start deleted it.
#[tokio::test(flavor = "multi_thread")]
async fn a_channel_that_is_newer_than_the_catalogue_of_its_node_is_recovered_with_that_of_another() {
    let mut cluster = Cluster::bootstrap(3).await;
    // The catalogue in the checkpoints has the nodes.
    for node in ALL {
        cluster.stop(node).await;
    }

    for node in ALL {
        cluster.start(node).await;
    }

    cluster.ready().await;
    let name = "flights".to_owned();
    let uuid = ChannelUuid(1);
    let new = NewChannel { name, uuid, partitions: 1, replicas: Some(1), segment_bytes: 1 << 20 };
    let log = LogId { generation: cluster.create(new).await, partition: Partition(0) };
    let node = ALL.into_iter().find(|node| cluster.node(*node).reader(log).is_some()).unwrap();
    let other = ALL.into_iter().find(|other| *other != node).unwrap();
    fill(&cluster, log, &[node]).await;
    cluster.knows(other, "the channel", |known| known.channel("flights").is_some()).await;
    cluster.kill(node).await;
    cluster.lose_raft_log(node);

    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let refused = majority::accept(&storage, &cluster.data(node), NOW, &BTreeSet::new(), &[], &[]);
    let refused = refused.unwrap_err().to_string();
    assert!(refused.starts_with("E1165"), "{refused}");

    cluster.stop(other).await;
    recover(&cluster, node, &[other]);
    for node in [other, node] {
        cluster.start(node).await;
    }
    cluster.ready().await;
    commits(&cluster, log, &[node]).await;
}

/// No raft log of three could be opened. Only an import into a new cluster was possible.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_continues_from_checkpoints_and_segments_after_all_raft_logs_are_lost() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    // The catalogue in the checkpoints has the channel, and no checkpoint has its records.
    for node in ALL {
        cluster.stop(node).await;
    }

    for node in ALL {
        cluster.start(node).await;
    }

    fill(&cluster, log, &ALL).await;
    for node in ALL {
        cluster.kill(node).await;
        cluster.lose_raft_log(node);
    }

    // The recovery begins on the node with the newest catalogue.
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let meta =
        |node: &usize| majority::replica_evidence(&storage, &cluster.data(*node), NOW).unwrap()[0].last.index;
    let first = ALL.into_iter().max_by_key(meta).unwrap();
    let others: Vec<usize> = ALL.into_iter().filter(|node| *node != first).collect();
    recover(&cluster, first, &others);

    cluster.start(first).await;
    commits(&cluster, log, &[first]).await;
}

/// Flips a bit in the first segment of a stopped node, `distance` bytes after the text of a record.
fn flip_after(cluster: &Cluster, node: usize, log: LogId, record: usize, distance: usize) {
    let path = cluster.data(node).join("logs").join(log.to_string()).join(file_name(Offset::ZERO));
    let bytes = read_whole(&OsStorage, &path, 64 << 20).unwrap();
    let text = text(record);
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap() + distance;
    let file = OsStorage.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(at.try_into().unwrap()), &[&[bytes[at] ^ 1]]).unwrap();
}

/// A killed cluster in which node 0 has `record` only in a segment. Also returns the records that precede those of [`fill`].
///
/// Regression: writing once is optional for each entry. On a busy machine, the raft log had the whole batch, so the
/// recovery restored the record that the test had damaged.
async fn killed_with_only_a_reference_to(record: usize) -> (Cluster, LogId, Vec<String>) {
    for _ in 0..10 {
        let mut cluster =
            Cluster::bootstrap_with(3, |config| config.tuning.limits.write_ahead_bytes = Some(1)).await;
        let log = cluster.create_channel("flights", 1).await;
        let written_once = |cluster: &Cluster| cluster.node(0).metrics().written_once_bytes.get();
        let mut expected = Vec::new();

        while written_once(&cluster) == 0 {
            assert!(expected.len() < 2_000, "the node writes nothing once");
            cluster.node(0).request_checkpoints();
            cluster.append(log, "before").await;
            expected.push("before".to_owned());
        }

        // A checkpoint that was under way could cover the later records.
        until_settled(&cluster).await;
        fill(&cluster, log, &ALL).await;
        for node in ALL {
            cluster.kill(node).await;
        }

        if cluster.find_in_raft_log(0, &text(record)).is_none() {
            return (cluster, log, expected);
        }
        println!("the raft log has all of record {record}; starting another cluster");
    }
    panic!("no cluster has written record {record} once");
}

/// Regression: the recovery opened the logs while the raft log only referred to their last frames. A damaged frame
/// header then cost all later batches, even in a dry run.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_keeps_the_referenced_batches_behind_a_damaged_frame() {
    // With a damaged batch, the replica has lost state, and keeps what precedes that batch.
    for kept in [RECORDS, 8] {
        let (mut cluster, log, mut expected) = killed_with_only_a_reference_to(8).await;
        // That is in the header of the next frame.
        flip_after(&cluster, 0, log, 2, 30);
        if kept < RECORDS {
            flip_after(&cluster, 0, log, kept, 0);
        }

        let storage: Arc<dyn Storage> = Arc::new(OsStorage);
        let lost = BTreeSet::from([NodeId(1), NodeId(2)]);
        majority::examine(&storage, &cluster.data(0), NOW, &lost, &[], &[]).unwrap();
        majority::accept(&storage, &cluster.data(0), NOW, &lost, &[], &[]).unwrap();
        cluster.start(0).await;
        cluster.append(log, "after").await;
        expected.extend((0..kept).map(text).chain(["after".to_owned()]));
        assert_eq!(cluster.records(log, &[0]).await, expected);
    }
}
