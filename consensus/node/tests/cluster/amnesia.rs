//! Nodes that have lost state: every kind of evidence is detected, and no node uses its old
//! replicas again. If a quorum survives, the nodes return by themselves, with new replica ids and
//! all data.
#![expect(clippy::disallowed_methods, reason = "what somebody does to a directory from outside")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::Role;
use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::runtime::{DiscardedState, Start};
use tidelog_node::unsafe_recovery;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, ReplicaId, TimestampMs};
use tokio::time::timeout;

use super::nodes::records::read_all;
use super::nodes::{Cluster, TIMEOUT};

/// Three nodes with some records, and the voters of each group.
async fn three_with_records() -> (Cluster, LogId, BTreeMap<GroupId, Vec<ReplicaId>>) {
    let cluster = Cluster::bootstrap_with(3, |config| config.tuning.checkpoints.bytes = 20_000).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;
    cluster.records(log, &[0, 1, 2]).await;
    let voters = cluster.voters_are(&[0, 1, 2]).await;
    (cluster, log, voters)
}

/// Waits until node 2 is a voter everywhere under new replica ids and has every record.
async fn node_2_is_back_anew(cluster: &Cluster, log: LogId, before: &BTreeMap<GroupId, Vec<ReplicaId>>) {
    let old = ReplicaId(3);
    let replaced =
        |voters: &BTreeMap<GroupId, Vec<ReplicaId>>| voters.values().all(|voters| !voters.contains(&old));
    let after = cluster.voters_become(&[0, 1, 2], replaced).await;
    for (group, voters) in &after {
        let new: Vec<_> = voters.iter().filter(|voter| !before[group].contains(voter)).collect();
        assert_eq!(new.len(), 1, "group {group}: {voters:?} after {:?}", before[group]);
    }

    cluster.append(log, "after").await;
    cluster.records(log, &[0, 2]).await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The directory is lost, and the node is started with `--join`.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_that_joins_comes_back_under_new_ids() {
    let (mut cluster, log, before) = three_with_records().await;
    cluster.kill(2).await;
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.append(log, "while it was away").await;
    cluster.start_as(2, Start::Join).await;
    node_2_is_back_anew(&cluster, log, &before).await;
}

/// The directory is lost, and the node is started first, with `--bootstrap`, as if it were new. It
/// must neither create a second cluster nor use its old replica ids.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_started_first_of_three_with_bootstrap_joins_the_others() {
    let (mut cluster, log, before) = three_with_records().await;
    for node in 0..3 {
        cluster.kill(node).await;
    }

    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    cluster.start(2).await;
    cluster.start(0).await;
    cluster.start(1).await;
    let why = cluster.begin_anew(2).await;
    assert!(why.starts_with("E1126"), "{why}");
    node_2_is_back_anew(&cluster, log, &before).await;
}

/// Regression: a second machine got the id and certificate of a running node. It was accepted as
/// that node with an empty disk, and the running node was told that its directory was retired. A
/// node may be replaced only after it is lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_machine_with_a_running_nodes_id_is_accepted_only_after_that_node_is_lost() {
    let (mut cluster, log, before) = three_with_records().await;
    let living = cluster.node(2).identity().incarnation;
    let twin = cluster.start_twin_of(2).await;
    let second_machine = cluster.node(twin).identity().incarnation;
    cluster
        .until("nobody talks to it", || {
            cluster.node(twin).transport().unwrap().metrics().handshakes_failed.get() >= 4
        })
        .await;

    // While the running node restarts, the other machine connects. It could take the node's place
    // after 5 s, so the clock stands still, however long the restart takes.
    let others_reach = |cluster: &Cluster, incarnation, as_member| {
        [0, 1].into_iter().all(|node| {
            let reached = cluster.node(node).transport().unwrap().reachable();
            reached.iter().any(|(hello, member)| hello.incarnation == incarnation && *member == as_member)
        })
    };

    cluster.clock.stop();
    cluster.kill(2).await;
    cluster.until("it may ask", || others_reach(&cluster, second_machine, false)).await;
    cluster.start(2).await;
    cluster.until("the node is back", || others_reach(&cluster, living, true)).await;
    cluster.clock.run();
    cluster.append(log, "after the restart").await;
    cluster.records(log, &[0, 2]).await;
    assert_eq!(cluster.voters_are(&[0, 1, 2]).await, before, "nobody was replaced");
    assert_eq!(cluster.node(0).catalogue().member(NodeId(2)).unwrap().incarnation, living);

    // Now the original node is lost.
    cluster.kill(2).await;
    cluster
        .knows(0, "the second machine takes the place", |known| {
            known.member(NodeId(2)).is_some_and(|node| node.incarnation == second_machine)
        })
        .await;
    assert_eq!(cluster.records(log, &[0, twin]).await.len(), 21);
}

/// An old copy of the whole directory is restored. Its boot epoch is not higher than the one that
/// the others know.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_of_a_directory_gets_a_new_incarnation() {
    let (mut cluster, log, before) = three_with_records().await;
    let data = cluster.data(2);
    let kept = tempfile::tempdir().unwrap();
    cluster.kill(2).await;
    copy(&data, kept.path());

    for _ in 0..2 {
        cluster.start(2).await;
        cluster.ready().await;
        cluster.append(log, "acknowledged with its help").await;
        cluster.kill(2).await;
    }

    std::fs::remove_dir_all(&data).unwrap();
    copy(kept.path(), &data);
    cluster.start(2).await;
    let why = cluster.begin_anew(2).await;
    assert!(why.contains("boot epoch"), "{why}");
    node_2_is_back_anew(&cluster, log, &before).await;
}

/// The raft log is missing, or so damaged that it is quarantined completely. The votes and entries
/// of its replicas are unknown.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_raft_log_gets_a_new_incarnation() {
    let (mut cluster, log, before) = three_with_records().await;
    cluster.kill(2).await;
    cluster.lose_raft_log(2);
    cluster.append(log, "while it was away").await;
    cluster.start(2).await;
    assert!(cluster.node(2).group_status().iter().all(|status| status.role == Role::Halted));
    let why = cluster.begin_anew(2).await;
    assert!(why.starts_with("E1125"), "{why}");
    node_2_is_back_anew(&cluster, log, &before).await;
}

/// Only the raft log is an old copy, and votes file and checkpoints are newer. Each replica halts,
/// and a new one on the same node replaces it.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_of_a_raft_log_is_detected_and_its_replicas_are_replaced() {
    let (mut cluster, log, before) = three_with_records().await;
    let raft = cluster.data(2).join("raft");
    let kept = tempfile::tempdir().unwrap();
    cluster.kill(2).await;
    copy(&raft, kept.path());
    cluster.start(2).await;
    cluster.ready().await;

    // The node leads every group in a later term, and the votes file records its votes.
    for group in cluster.node(2).groups() {
        let copied = cluster.status(2, group).await.term;
        let leads_later = async {
            loop {
                let status = cluster.status(2, group).await;
                if status.role == Role::Leader && status.term > copied {
                    break;
                }

                let to = if status.role == Role::Leader { NodeId(0) } else { NodeId(2) };
                for node in cluster.handles() {
                    // Nodes that do not lead refuse the request.
                    node.transfer(group, Some(to), Duration::from_secs(5)).await.unwrap_or_default();
                }
                cluster.something_changes().await;
            }
        };
        assert!(timeout(TIMEOUT, leads_later).await.is_ok(), "group {group}: {}", cluster.seen());
    }

    for number in 0..100 {
        cluster.append(log, &format!("more {number} {}", "x".repeat(1_000))).await;
    }

    cluster.records(log, &[2]).await;
    cluster.stop(2).await;
    std::fs::remove_dir_all(&raft).unwrap();
    copy(kept.path(), &raft);
    cluster.start(2).await;
    node_2_is_back_anew(&cluster, log, &before).await;
}

/// Two of three nodes are wiped and bootstrapped again with the same authority. The third one
/// returns with the old state. That makes two clusters with one cluster id. The third node must be
/// refused with both origins in the error, without a panic. The new nodes must serve, and one
/// command must add the third node.
#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_bootstrapped_again_and_the_third_with_the_old_state_refuse_each_other() {
    let (mut cluster, log, _) = three_with_records().await;
    cluster.stop(2).await;
    for node in [0, 1] {
        cluster.kill(node).await;
    }

    for node in [0, 1] {
        std::fs::remove_dir_all(cluster.data(node)).unwrap();
        cluster.start(node).await;
    }

    cluster.ready().await;
    let origin = cluster.node(0).catalogue().origin().unwrap();
    cluster.start(2).await;

    let node = cluster.node(2);
    let old = node.catalogue().origin().unwrap();
    assert_ne!(old, origin);
    // The third node keeps its state, and neither side accepts messages of the other.
    cluster
        .until("they refuse each other", || node.transport().unwrap().metrics().handshakes_failed.get() >= 3)
        .await;
    assert_eq!(node.transport().unwrap().connected(), []);
    assert!(!node.readiness().await.ready);
    assert_eq!(cluster.records(log, &[2]).await.len(), 20, "what it has can still be read");

    // An operator decides to keep the new cluster.
    cluster.kill(2).await;
    let given_up = DiscardedState::Everything;
    cluster.start_as(2, Start::Rejoin { given_up }).await;
    cluster.voters_are(&[0, 1, 2]).await;
    assert!(cluster.node(2).reader(log).is_none(), "no old generation is served");
}

/// A single node has no other replica to copy from. It serves reads up to its last checkpoint, and
/// reports the next step. After an operator has accepted the loss, it continues from there, and
/// reuses no offset or id.
///
/// Regression: the recovery discarded records after the checkpoints, although the segments had them.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_without_its_raft_log_serves_reads_and_continues_after_the_loss_is_accepted() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;
    cluster.stop(0).await;

    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let now = TimestampMs(1);
    let refused = unsafe_recovery::accept_loss(&storage, &cluster.data(0), now).unwrap_err().to_string();
    assert!(refused.starts_with("E1142"), "{refused}");

    // Records written now are in no checkpoint.
    cluster.start(0).await;
    cluster.ready().await;
    cluster.append(log, "acknowledged after the checkpoint").await;
    cluster.kill(0).await;
    cluster.lose_raft_log(0);

    cluster.start(0).await;
    let node = cluster.node(0);
    assert_eq!(read_all(node, log).len(), 20);
    let halted = node.readiness().await.halted;
    assert_eq!(halted.len(), node.groups().len());
    assert!(halted.iter().all(|(_, why)| why.contains("cluster recover --accept-loss")), "{halted:?}");
    cluster.kill(0).await;

    let would = unsafe_recovery::examine(&storage, &cluster.data(0), now).unwrap();
    let loss = unsafe_recovery::accept_loss(&storage, &cluster.data(0), now).unwrap();
    assert_eq!(would, loss);
    assert_eq!(loss.kept.len(), 4, "the meta group and three more: {loss:?}");
    cluster.start(0).await;
    cluster.ready().await;

    let outcome = cluster.append(log, "after").await;
    // The segments have the record after the checkpoint.
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(21), .. }), "{outcome:?}");
    assert_eq!(cluster.records(log, &[0]).await.len(), 22);

    let next = cluster.create_channel_with("hotels", 1, 2).await;
    assert!(next.generation.get() > log.generation.get() + 1_000_000, "{next}");
    assert!(cluster.status(0, GroupId::META).await.replica > ReplicaId(1_000_000));
    // The same after a restart.
    cluster.kill(0).await;
    cluster.start(0).await;
    cluster.ready().await;
    assert_eq!(cluster.records(log, &[0]).await.len(), 22);
}
