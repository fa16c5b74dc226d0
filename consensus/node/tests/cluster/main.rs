//! Complete nodes in one process, with real disks, QUIC on the loopback interface, and real time.
//! No test sleeps: each wait ends with a condition, and its deadline is reached only after a
//! failure.
//!
//! Only `combining_queue` starts no node.

#[cfg(test)]
mod alone;
#[cfg(test)]
mod amnesia;
#[cfg(test)]
mod archive;
#[cfg(test)]
mod certificates;
#[cfg(test)]
mod combining_queue;
#[cfg(test)]
mod damaged_together;
#[cfg(test)]
mod disks;
#[cfg(test)]
mod generations;
#[cfg(test)]
mod growing;
#[cfg(test)]
mod losses;
#[cfg(test)]
mod lost_parts;
#[cfg(test)]
mod majority;
#[cfg(test)]
mod nodes;
#[cfg(test)]
mod readiness;
#[cfg(test)]
mod scrubs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nodes::records::produce;
use nodes::{Cluster, TIMEOUT, batch};
use tidelog_consensus::core::{ProposeError, Role};
use tidelog_state::channels::NewChannel;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_state::versions::GENESIS_VERSION;
use tidelog_wire::ids::{ChannelUuid, GroupId, NodeId, Offset, TimestampMs};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A single node: create a channel, write, stop, start. All records must exist, and writes must
/// continue.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_its_records_over_a_restart() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 2).await;
    for number in 0..20_u64 {
        let outcome = cluster.append(log, &format!("record {number}")).await;
        assert!(matches!(outcome, Outcome::Appended { base_offset, .. } if base_offset == Offset(number)));
    }

    cluster.stop(0).await;
    cluster.start(0).await;
    cluster.ready().await;
    let outcome = cluster.append(log, "after").await;
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(20), .. }));
    assert_eq!(cluster.records(log, &[0]).await.len(), 21);
}

/// Three nodes elect leaders and replicate. All must have the same records.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_replicate_to_each_other() {
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let mut last = Offset(0);
    for number in 0..50_u64 {
        if let Outcome::Appended { last_offset, .. } = cluster.append(log, &format!("record {number}")).await
        {
            last = last_offset;
        }
    }

    assert_eq!(last, Offset(49));
    assert_eq!(cluster.records(log, &[0, 1, 2]).await.len(), 50);
}

/// The leader is killed and another one takes over. Everything acknowledged must exist, also on the
/// killed node after it has restarted and caught up from the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_catches_up_when_it_is_back() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    for number in 0..30 {
        cluster.append(log, &format!("before {number}")).await;
    }

    let leader = cluster.leader_of(log).await;
    cluster.kill(leader).await;
    for number in 0..30 {
        cluster.append(log, &format!("after {number}")).await;
    }

    cluster.start(leader).await;
    cluster.ready().await;
    let expected: Vec<_> = (0..30)
        .map(|number| format!("before {number}"))
        .chain((0..30).map(|number| format!("after {number}")))
        .collect();
    let found = cluster.records(log, &[0, 1, 2]).await;
    assert_eq!(found, expected, "each acknowledged record once, in order");
}

/// All nodes are killed at once. After the restart everything acknowledged must exist.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_killed_at_once_lose_nothing_acknowledged() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 40).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }

    for node in 0..3 {
        cluster.start(node).await;
    }
    cluster.ready().await;
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 1, 2]).await.len(), 41);
}

/// Many producers write while the leader is killed repeatedly. Every acknowledged record must be at
/// its acknowledged offset on every node.
///
/// Regression: this test waited without a deadline for producers that had given up, so it hung on a busy
/// machine.
#[tokio::test(flavor = "multi_thread")]
async fn leaders_killed_under_load_lose_nothing_acknowledged() {
    let mut cluster = Cluster::bootstrap_with(3, |config| config.tuning.checkpoints.bytes = 20_000).await;
    let log = cluster.create_channel("flights", 1).await;
    let mut acknowledged = BTreeMap::new();
    for round in 0..4 {
        let (progress, mut produced) = watch::channel(0);
        let progress = Arc::new(progress);
        let mut producers = JoinSet::new();
        for producer in 0..8 {
            let handles = cluster.handles();
            let progress = Arc::clone(&progress);
            let name = format!("round {round}, producer {producer}");
            producers.spawn(produce(handles, cluster.group_of(log), log, name, 40, progress));
        }

        let enough = timeout(TIMEOUT, produced.wait_for(|count| *count >= 60)).await.map(drop);
        assert!(enough.is_ok(), "the producers got no further");
        let leader = cluster.leader_of(log).await;
        cluster.kill(leader).await;
        while let Some(offsets) = producers.join_next().await {
            acknowledged.extend(offsets.unwrap());
        }
        cluster.start(leader).await;
    }

    // All others are before this one.
    cluster.append(log, "the last one").await;
    let values = cluster.records(log, &[0, 1, 2]).await;
    for (offset, value) in &acknowledged {
        assert_eq!(&values[usize::try_from(*offset).unwrap()], value, "offset {offset}");
    }
    assert!(acknowledged.len() > 1_000, "{} records were acknowledged", acknowledged.len());
}

/// Stops the leader of a log's group. Returns whether another node led the group when the stopping
/// node began to refuse requests.
async fn transfers_before_it_refuses(cluster: &mut Cluster, leader: usize, group: GroupId) -> bool {
    let stopping = cluster.node(leader).clone();
    let refuses = async move {
        let mut refuses = stopping.watch_stopping();
        assert!(refuses.wait_for(|stopping| *stopping).await.is_ok(), "the node exists");
        stopping.leader(group).is_some_and(|led_by| led_by != stopping.identity().node)
    };
    tokio::join!(cluster.stop(leader), refuses).1
}

/// Regression: a stopping node refused requests before it had transferred leadership, so clients
/// had to search for the next leader. It must transfer leadership first.
#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_transfers_leadership() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;

    let group = cluster.group_of(log);
    let transferred = async {
        loop {
            let leader = cluster.leader_of(log).await;
            if transfers_before_it_refuses(&mut cluster, leader, group).await {
                return leader;
            }
            // A stop waits 2 s for the transfer. On a loaded machine that may not be enough.
            cluster.start(leader).await;
            cluster.ready().await;
        }
    };

    let stopped = timeout(TIMEOUT, transferred).await.expect("a stop transfers leadership first");
    assert_ne!(cluster.leader_of(log).await, stopped);
    cluster.append(log, "after").await;
}

/// A follower refuses proposals and names the leader.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_names_the_leader() {
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let leader = cluster.fixed_leader_of(log).await;
    let follower = cluster.node((leader + 1) % 3);
    let command = Command::Append { log, append_time: TimestampMs(1), batch: batch("x") };
    let group = cluster.group_of(log);
    let answer = follower.submit(group, command, TIMEOUT).await;
    let leader = NodeId(u64::try_from(leader).unwrap());
    assert_eq!(answer, Err(ProposeError::NotLeader { group, leader }));
}

/// Without a quorum nothing is acknowledged. The leader answers that the append may still commit.
/// Later it steps down. Then it refuses appends and names no leader.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_an_append_is_not_acknowledged() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    let leader = cluster.fixed_leader_of(log).await;
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill(node).await;
    }

    let append = || {
        let command = Command::Append { log, append_time: TimestampMs(1), batch: batch("x") };
        cluster.node(leader).submit(group, command, Duration::from_millis(300))
    };
    let unknown = Err(ProposeError::MayHaveCommitted { group });
    assert_eq!(append().await, unknown);

    cluster.clock.run();
    let stepped_down = async {
        loop {
            let answer = append().await;
            if answer != unknown {
                return answer;
            }
        }
    };
    let answer = timeout(TIMEOUT, stepped_down).await.expect("the leader steps down");
    assert_eq!(answer, Err(ProposeError::NoLeader { group }));
}

/// A read barrier on a follower covers everything acknowledged before.
#[tokio::test(flavor = "multi_thread")]
async fn a_read_barrier_on_a_follower_sees_what_was_acknowledged() {
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    let leader = cluster.leader_of(log).await;
    let follower = cluster.node((leader + 1) % 3);

    for number in 0..10_u64 {
        cluster.append(log, &format!("record {number}")).await;
        let index = follower.read_index(group, TIMEOUT).await.unwrap();
        follower.wait_applied(group, index, TIMEOUT).await.unwrap();
        assert_eq!(follower.reader(log).unwrap().end(), Offset(number + 1));
    }
}

/// A raft log is damaged in the middle. The node must start, quarantine the whole log and report
/// the next step. Its replicas halt, and the other nodes continue. Nobody changes the directory by
/// hand.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_raft_log_is_quarantined_and_the_node_starts() {
    let mut cluster = Cluster::bootstrap_with(3, |config| {
        config.tuning.raft_log.file_bytes = 8 << 10;
        config.tuning.raft_log.purge_bytes = 4 << 20;
        // A new version causes checkpoints. If the summary of one follows the damage, the log begins after it.
        config.tuning.apply_version_max = GENESIS_VERSION;
    })
    .await;

    let log = cluster.create_channel("flights", 1).await;
    for number in 0..60 {
        cluster.append(log, &format!("{number} {}", "x".repeat(1000))).await;
    }

    cluster.caught_up(2, log, Offset(60)).await;
    cluster.kill(2).await;
    cluster.damage_raft_log(2);
    cluster.start(2).await;

    let node = cluster.node(2);
    let statuses = node.group_status();
    let notes = node.recovery_notes();
    assert!(statuses.iter().all(|status| status.role == Role::Halted), "{statuses:?} {notes:?}");
    assert!(notes.iter().any(|note| note.starts_with("E1102")), "{notes:?}");
    assert!(notes.iter().any(|note| note.contains("moved the raft log to quarantine")), "{notes:?}");
    cluster.append(log, "after").await;
}

/// The catalogue refuses a second channel with the same name. This is a normal outcome, not an
/// error.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_channel_of_the_same_name_is_refused() {
    let cluster = Cluster::bootstrap(1).await;
    cluster.create_channel("flights", 1).await;
    let second = NewChannel {
        name: "flights".to_owned(),
        uuid: ChannelUuid(77),
        partitions: 1,
        replicas: None,
        segment_bytes: 1 << 20,
    };

    let command = || Command::Meta(MetaCommand::create(vec![second.clone()]));
    let outcome = cluster.propose(GroupId::META, command).await;
    let Outcome::ChannelsCreated(created) = outcome else { panic!("{outcome:?}") };
    assert!(matches!(created[..], [Err(Refusal::ChannelExists { .. })]), "{created:?}");
}

/// Small checkpoints let the raft log compact its entries. A restarted node then starts from its
/// checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_let_the_raft_log_compact() {
    let mut cluster = Cluster::bootstrap_with(1, |config| config.tuning.checkpoints.bytes = 2_000).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 200).await;
    cluster.until_compacted(log).await;
    let before = cluster.records(log, &[0]).await;
    cluster.kill(0).await;
    cluster.start(0).await;
    cluster.ready().await;
    assert_eq!(cluster.records(log, &[0]).await, before);
}

/// A follower was stopped until the others had compacted the entries that it lacks. It must install
/// a snapshot and continue from the log, also after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_was_away_for_long_catches_up_by_a_snapshot() {
    let mut cluster = Cluster::bootstrap_with(3, |config| config.tuning.checkpoints.bytes = 2_000).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "record 0").await;
    cluster.caught_up(2, log, Offset(1)).await;
    cluster.kill(2).await;
    cluster.until_compacted(log).await;
    cluster.start(2).await;
    cluster.records(log, &[0, 2]).await;
    assert!(cluster.node(2).metrics().snapshots_installed.get() > 0);

    cluster.kill(2).await;
    cluster.start(2).await;
    cluster.append(log, "after").await;
    cluster.records(log, &[0, 2]).await;
}

/// A replica whose raft log lost its end must not start, because its votes are newer. The other
/// nodes continue.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_raft_log_is_detected_and_the_other_nodes_continue() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;
    cluster.kill(2).await;
    cluster.lose_raft_log(2);
    cluster.start(2).await;

    let statuses = cluster.node(2).group_status();
    assert!(statuses.iter().all(|status| status.role == Role::Halted), "{statuses:?}");
    let readiness = cluster.node(2).readiness().await;
    assert!(!readiness.ready);
    assert!(readiness.halted.iter().all(|(_, why)| why.starts_with("E12")), "{:?}", readiness.halted);
    cluster.append(log, "after").await;
}
