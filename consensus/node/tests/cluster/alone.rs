//! The only voter of the meta group has lost its raft log and continues alone. Data of the other
//! nodes must survive.

use std::sync::Arc;

use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::unsafe_recovery;
use tidelog_state::channels::NewChannel;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{ChannelUuid, GroupId, LogId, NodeId, Offset, Partition, TimestampMs};

use super::nodes::Cluster;

const NOW: TimestampMs = TimestampMs(1);

/// Two nodes with a replica of each group. Only the first node has votes.
async fn two_nodes() -> Cluster {
    let mut cluster = Cluster::bootstrap(1).await;
    cluster.join().await;
    // From then on both nodes have the same load, and new groups are placed on each in turn.
    cluster
        .knows(1, "it has a replica of each group", |known| {
            let mut reports = known.groups().map(|(_, placement)| placement.reported.as_ref());
            reports.all(|reported| reported.is_some_and(|members| members.learners.len() == 1))
        })
        .await;
    cluster
}

/// The logs of a new channel with `copies` copies each, one log for each node.
async fn create(cluster: &Cluster, name: &str, copies: u32) -> [LogId; 2] {
    let new = NewChannel {
        name: name.to_owned(),
        uuid: ChannelUuid(name.bytes().map(u128::from).sum()),
        partitions: 2,
        replicas: Some(copies),
        segment_bytes: 1 << 20,
    };
    let generation = cluster.create(new).await;
    [0, 1].map(|partition| LogId { generation, partition: Partition(partition) })
}

/// The log that only node `node` has.
fn only_on(cluster: &Cluster, logs: [LogId; 2], node: u64) -> LogId {
    let catalogue = cluster.node(0).catalogue();
    let is_there = |log: &LogId| {
        let placement = catalogue.group(cluster.group_of(*log)).unwrap();
        placement.wanted().all(|(_, replica)| replica.node == NodeId(node))
    };
    logs.into_iter().find(is_there).expect("each node has one of them")
}

/// Node 0 has lost its raft log or a part of it, and reports the next step. An operator accepts the
/// loss.
async fn goes_on_alone(cluster: &mut Cluster) -> unsafe_recovery::Loss {
    cluster.start(0).await;
    let told = cluster.node(0).readiness().await.halted;
    assert!(told.iter().all(|(_, why)| why.contains("cluster recover --accept-loss")), "{told:?}");
    cluster.kill(0).await;
    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let would = unsafe_recovery::examine(&storage, &cluster.data(0), NOW).unwrap();
    let loss = unsafe_recovery::accept_loss(&storage, &cluster.data(0), NOW).unwrap();
    assert_eq!((&would.kept, &would.shared), (&loss.kept, &loss.shared));
    loss
}

/// Node 0 continues alone without its raft log, then node 1 follows. Ends when node 1 has node 0's
/// recovered catalogue, and has registered its own current start.
async fn both_go_on_without_the_raft_log(cluster: &mut Cluster) {
    cluster.lose_raft_log(0);
    goes_on_alone(cluster).await;
    cluster.start(0).await;
    cluster.start(1).await;

    let identity = cluster.node(1).identity();
    cluster
        .knows(1, "it follows the recovered node", |known| {
            let meta = known.group(GroupId::META).and_then(|meta| meta.reported.as_ref());
            known.node(NodeId(1)).is_some_and(|record| record.boot_epoch == identity.boot_epoch)
                && meta.is_some_and(|meta| meta.voters[0].get() > 1_000_000 && meta.learners.len() == 1)
        })
        .await;
}

/// Regression: the logs of a channel with one copy were spread over two nodes. The first node lost
/// its raft log. After recovery it claimed all groups, including those of the other node. The other
/// node then deleted its replica, the only copy of acknowledged records.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_of_one_node_keeps_the_only_copies_on_another() {
    let mut cluster = two_nodes().await;
    let logs = create(&cluster, "flights", 1).await;
    let here = only_on(&cluster, logs, 0);
    let there = only_on(&cluster, logs, 1);
    for number in 0..20 {
        cluster.append(here, &format!("record {number}")).await;
        cluster.append(there, &format!("record {number}")).await;
    }

    cluster.stop(0).await;
    cluster.kill(1).await;
    both_go_on_without_the_raft_log(&mut cluster).await;

    let outcome = cluster.append(there, "after").await;
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(20), .. }), "{outcome:?}");
    assert_eq!(cluster.records(there, &[1]).await.len(), 21);
    cluster.append(here, "after").await;
    assert_eq!(cluster.records(here, &[0]).await.len(), 21);
    assert_eq!(cluster.reported_loss(0).await.affected.to_string(), format!("flights ({})", here.partition));
}

/// The same with groups that were created after the catalogue's last checkpoint. The catalogue no
/// longer knows the other node's log, but all its data must remain for an import.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_the_recovered_catalogue_lacks_is_not_deleted_on_another_node() {
    let mut cluster = two_nodes().await;
    cluster.stop(1).await;
    cluster.stop(0).await;
    cluster.start(0).await;
    cluster.start(1).await;

    let there = only_on(&cluster, create(&cluster, "flights", 1).await, 1);
    let group = cluster.group_of(there);
    for number in 0..20 {
        cluster.append(there, &format!("record {number}")).await;
    }

    cluster.kill(0).await;
    cluster.kill(1).await;
    both_go_on_without_the_raft_log(&mut cluster).await;

    // A channel of the new catalogue is open on both nodes, so node 1 has compared its replicas
    // with the catalogue.
    create(&cluster, "hotels", 1).await;
    assert_eq!(cluster.node(1).catalogue().group(group), None);
    assert_eq!(cluster.records(there, &[1]).await.len(), 20);
}
