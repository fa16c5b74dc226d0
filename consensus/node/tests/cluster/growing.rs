//! Nodes that join and leave.

use tidelog_state::cluster::{BalanceChange, NodeState};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_wire::ids::{GroupId, NodeId, Offset};

use super::nodes::Cluster;

/// A single node becomes a cluster of three while records are written, without a stop and without
/// manual copying. In the end every group has a voter on each node, and all have every record.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_to_three_while_it_is_written() {
    let mut cluster = Cluster::bootstrap_with(1, |config| config.tuning.checkpoints.bytes = 20_000).await;
    let log = cluster.create_channel("flights", 1).await;
    let mut written = 0;
    for _ in 0..2 {
        for _ in 0..40 {
            cluster.append(log, &format!("record {written}")).await;
            written += 1;
        }
        cluster.join().await;
    }

    for _ in 0..40 {
        cluster.append(log, &format!("record {written}")).await;
        written += 1;
    }

    cluster.voters_are(&[0, 1, 2]).await;
    let expected: Vec<_> = (0..written).map(|number| format!("record {number}")).collect();
    assert_eq!(cluster.records(log, &[0, 1, 2]).await, expected);
    // A leader leaves the joint configuration before its followers do. It reports the members once a majority knows them.
    cluster
        .knows(0, "each group has three voters", |known| {
            known.groups().all(|(_, placement)| placement.replicas.len() == 3 && placement.is_settled())
        })
        .await;

    // The cluster no longer needs the first node.
    cluster.kill(0).await;
    cluster.append(log, "after").await;
}

/// Two copies of 1 MiB share 512 KiB per second. A slow machine only takes longer.
#[tokio::test(flavor = "multi_thread")]
async fn the_transport_keeps_the_bandwidth_limit_of_the_catalogue() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 1).await;
    let limit = || BalanceChange::LimitCopies { bytes_per_second: Some(512 << 10) };
    cluster.propose(GroupId::META, || Command::Meta(MetaCommand::ChangeBalance(limit()))).await;
    for _ in 0..8 {
        cluster.append(log, &"x".repeat(128 << 10)).await;
    }

    let begun = tokio::time::Instant::now();
    cluster.join().await;
    cluster.join().await;
    cluster.voters_are(&[0, 1, 2]).await;
    cluster.caught_up(2, log, Offset(8)).await;
    assert!(begun.elapsed().as_secs() >= 3, "{:?}", begun.elapsed());
}

/// A node that is killed while it joins continues after a restart with the same command.
#[tokio::test(flavor = "multi_thread")]
async fn joining_continues_after_a_kill() {
    let mut cluster = Cluster::bootstrap(1).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;
    cluster.join().await;
    let joined = cluster.join().await;
    cluster.kill(joined).await;
    cluster.start(joined).await;
    cluster.voters_are(&[0, 1, 2]).await;
    assert_eq!(cluster.records(log, &[0, joined]).await, ["before"]);
}

/// A drained node moves its replicas to the others, and is removed once it has none.
#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_leaves_and_the_others_go_on() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "before").await;
    cluster.join().await;

    let leaving = NodeId(1);
    cluster.propose(GroupId::META, || Command::Meta(MetaCommand::DrainNode { node: leaving })).await;
    cluster
        .knows(0, "the empty node is removed", |catalogue| {
            catalogue.node_state(leaving) == Some(NodeState::Removed)
        })
        .await;
    cluster.kill(1).await;
    cluster.voters_are(&[0, 2, 3]).await;
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 2, 3]).await, ["before", "after"]);
}
