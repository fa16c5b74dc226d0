//! A node that has lost a part of its state loses only that part. Also: the same in a cluster
//! without another voter.

use std::path::Path;
use std::sync::Arc;

use tidelog_consensus::core::Role;
use tidelog_engine::offline;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_node::{placement, unsafe_recovery};
use tidelog_state::channels::ChannelState;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ReplicaId, TimestampMs};

use super::nodes::Cluster;

const NOW: TimestampMs = TimestampMs(1);

/// Damages the raft log's data of one group.
pub(crate) fn damage_group(data: &Path, group: GroupId) {
    let dir = data.join("raft").to_str().unwrap().to_owned();
    let engine =
        raft_engine::Engine::open(raft_engine::Config { dir, ..raft_engine::Config::default() }).unwrap();
    let mut batch = raft_engine::LogBatch::default();
    batch.put(group.get(), b"hard-state".to_vec(), b"spoiled".to_vec()).unwrap();
    engine.write(&mut batch, true).unwrap();
}

fn halted(cluster: &Cluster, node: usize) -> Vec<GroupId> {
    let statuses = cluster.node(node).group_status();
    statuses.iter().filter(|status| status.role == Role::Halted).map(|status| status.group).collect()
}

/// Waits until the catalogue has the current start of a node, and the node has applied that.
async fn is_registered(cluster: &Cluster, node: usize) {
    let identity = cluster.node(node).identity();
    cluster
        .knows(node, "its current start", |catalogue| {
            catalogue.node(identity.node).is_some_and(|record| record.boot_epoch == identity.boot_epoch)
        })
        .await;
}

async fn is_active(cluster: &Cluster, log: LogId) {
    cluster
        .knows(0, "the channel is active", |catalogue| {
            let channel = catalogue.channel_of(log.generation);
            channel.is_some_and(|channel| channel.state == ChannelState::Active)
        })
        .await;
}

/// Regression: one of three nodes was down, and another one had damaged data of one group. That
/// node took an answer of a majority, which included itself, as proof that others could replace it.
/// It gave up all its replicas, and one of three was left.
#[tokio::test(flavor = "multi_thread")]
async fn one_damaged_group_in_the_raft_log_loses_one_replica_and_not_the_node() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;

    let group = cluster.group_of(log);
    let before = cluster.voters_are(&[0, 1, 2]).await;
    for node in [1, 2] {
        cluster.kill(node).await;
    }

    damage_group(&cluster.data(2), group);
    // Nobody replaces the lost replica before the test has seen it: the meta group has no leader,
    // and cannot elect one while the clock stands still.
    cluster
        .until("the last node steps down", || {
            cluster.node(0).status(GroupId::META).is_some_and(|meta| meta.leader.is_none())
        })
        .await;
    cluster.clock.stop();
    cluster.start(2).await;
    assert_eq!(halted(&cluster, 2), [group]);

    cluster.clock.run();
    // Without this node's vote there would be no majority for that.
    is_registered(&cluster, 2).await;

    cluster.start(1).await;
    let after = cluster.voters_become(&[0, 1, 2], |voters| !voters[&group].contains(&ReplicaId(3))).await;
    assert_eq!(*cluster.node(2).watch_reformat().borrow(), None);
    assert!(after.iter().all(|(other, voters)| *other == group || *voters == before[other]), "{after:?}");
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 1, 2]).await.len(), 21);
}

/// Regression: on a single node one group's raft log was damaged. The node elected itself, mistook
/// that for other nodes, and gave up all its data. The recovery command for a single node reported
/// that nothing was lost.
/// Meanwhile a checkpoint of another group deleted the log that the command should have moved to quarantine.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_that_lost_one_group_continues_and_keeps_all_others() {
    let mut cluster = Cluster::bootstrap(1).await;
    let lost = cluster.create_channel("flights", 1).await;
    let kept = cluster.create_channel_with("hotels", 1, 2).await;
    assert_ne!(cluster.group_of(lost), cluster.group_of(kept));
    for log in [lost, kept] {
        cluster.append_numbered(log, 20).await;
    }

    let group = cluster.group_of(lost);
    cluster.kill(0).await;
    damage_group(&cluster.data(0), group);
    cluster.start(0).await;
    is_registered(&cluster, 0).await;
    assert_eq!(halted(&cluster, 0), [group]);

    let told = cluster.node(0).readiness().await.halted;
    assert!(told.iter().all(|(_, why)| why.contains("cluster recover --accept-loss")), "{told:?}");
    cluster.append(kept, "while the other one waits").await;
    assert_eq!(*cluster.node(0).watch_reformat().borrow(), None);
    // The stop writes checkpoints. None of them names the lost group's log.
    cluster.stop(0).await;

    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let would = unsafe_recovery::examine(&storage, &cluster.data(0), NOW).unwrap();
    assert_eq!(would.unknown_logs, [], "the catalogue knows the log, and its segments have the records");
    let loss = unsafe_recovery::accept_loss(&storage, &cluster.data(0), NOW).unwrap();
    assert_eq!(loss, would);

    cluster.start(0).await;
    cluster.ready().await;
    assert_eq!(cluster.records(kept, &[0]).await.len(), 21, "nothing of the other groups is given up");
    is_active(&cluster, lost).await;

    let outcome = cluster.append(lost, "after").await;
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(20), .. }), "{outcome:?}");
    assert_eq!(cluster.records(lost, &[0]).await.len(), 21);
    assert_eq!(cluster.reported_loss(0).await.affected.to_string(), "flights (0)");
}

/// Regression: a file system check had removed a group's checkpoints. No checkpoint named its logs
/// any more, so the next checkpoint of another group deleted them, although all records were
/// intact.
#[tokio::test(flavor = "multi_thread")]
async fn logs_whose_checkpoints_are_gone_stay() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;

    let group = cluster.group_of(log);
    cluster.stop(0).await;
    let dir = cluster.data(0).join("checkpoints").join(group.to_string());
    for found in OsStorage.list(&dir).unwrap() {
        OsStorage.remove(&dir.join(&found.name)).unwrap();
    }

    cluster.start(0).await;
    is_registered(&cluster, 0).await;
    // The stop writes a checkpoint of the meta group.
    cluster.stop(0).await;
    let found = offline::find(&OsStorage, &cluster.data(0)).unwrap().logs;
    assert_eq!(found.iter().map(|files| files.log).collect::<Vec<_>>(), [Some(log)]);
}

/// Overwrites all checkpoints of a group.
fn damage_checkpoints(data: &Path, group: GroupId) {
    let dir = data.join("checkpoints").join(group.to_string());
    for found in OsStorage.list(&dir).unwrap() {
        let file = OsStorage.open(&dir.join(&found.name), OpenMode::ReadWrite).unwrap();
        file.write_at(Position(20), &[b"spoiled"]).unwrap();
    }
}

/// Regression: on a single node no checkpoint of a group was readable. The records were intact, but
/// no command could recover the group. The only advice was to restore a backup.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_the_records_of_a_group_whose_checkpoints_are_lost() {
    for (stops, raft_log) in [(true, true), (false, true), (true, false)] {
        let mut cluster = Cluster::bootstrap(1).await;
        let log = cluster.create_channel("flights", 1).await;
        cluster.append_numbered(log, 20).await;

        let group = cluster.group_of(log);
        let before = cluster.records(log, &[0]).await;
        if stops {
            cluster.stop(0).await;
        } else {
            cluster.kill(0).await;
        }

        damage_checkpoints(&cluster.data(0), group);
        cluster.start(0).await;
        assert_eq!(halted(&cluster, 0), [group]);

        let told = cluster.node(0).readiness().await.halted;
        assert!(told.iter().all(|(_, why)| why.contains("cluster recover --accept-loss")), "{told:?}");
        cluster.stop(0).await;
        if !raft_log {
            cluster.lose_raft_log(0);
        }

        let storage: Arc<dyn Storage> = Arc::new(OsStorage);
        for recover in [unsafe_recovery::examine, unsafe_recovery::accept_loss] {
            let loss = recover(&storage, &cluster.data(0), NOW).unwrap();
            assert_eq!((&loss.by_files, &loss.unknown_logs), (&vec![group], &vec![]));
            assert_eq!(loss.kept.is_empty(), raft_log, "nothing else is lost: {loss:?}");
        }

        cluster.start(0).await;
        cluster.ready().await;
        assert_eq!(cluster.records(log, &[0]).await, before);

        let outcome = cluster.append(log, "after").await;
        assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(20), .. }), "{outcome:?}");
        cluster
            .knows(0, "the group is settled", |catalogue| {
                catalogue.group(group).is_some_and(placement::is_settled)
            })
            .await;
        assert_eq!(cluster.node(0).catalogue().group(group).unwrap().replicas.len(), 1);
        cluster.append(log, "and later").await;
        assert!(cluster.reported_loss(0).await.text.contains("checkpoints were rebuilt"));
    }
}

/// Regression: one of two nodes is the voter and the other one a learner. After the voter had lost
/// its raft log, it waited for a majority that needs the voter itself. The recovery command for a
/// single node counted the learner, and refused.
#[tokio::test(flavor = "multi_thread")]
async fn the_only_voter_of_two_nodes_recovers_from_its_checkpoints_and_fills_the_other() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;
    cluster.join().await;
    cluster.caught_up(1, log, Offset(20)).await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    cluster.lose_raft_log(0);
    cluster.start(0).await;

    let told = cluster.node(0).readiness().await.halted;
    assert!(told.iter().all(|(_, why)| why.contains("cluster recover --accept-loss")), "{told:?}");
    cluster.kill(0).await;
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    unsafe_recovery::accept_loss(&storage, &cluster.data(0), NOW).unwrap();

    cluster.start(0).await;
    cluster.start(1).await;
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 1]).await.len(), 21);
    cluster.knows(1, "the recovered node", |catalogue| catalogue.node(NodeId(0)).is_some()).await;
}
