//! Two of three disks are lost for good. The third node continues as the only voter, and fills two
//! empty nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::runtime::Start;
use tidelog_node::unsafe_recovery::majority;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, NodeId, Offset, TimestampMs};

use super::nodes::Cluster;
use super::nodes::records::read_all;

/// Starts node `number` with an empty disk.
async fn comes_back_empty(cluster: &mut Cluster, number: usize) {
    let data = cluster.data(number);
    OsStorage.rename(&data, &data.with_extension("lost")).unwrap();
    cluster.start_as(number, Start::Join).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_continues_with_its_data_and_a_returning_lost_disk_gets_no_vote() {
    let mut cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append_numbered(log, 20).await;
    // A quorum is enough for an acknowledgement, so the third node may get the last record later.
    cluster.records(log, &[0, 1, 2]).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }

    let storage: Arc<dyn Storage> = Arc::new(OsStorage);
    let lost = BTreeSet::from([NodeId(1), NodeId(2)]);
    let left = majority::accept(&storage, &cluster.data(0), TimestampMs(1), &lost, &[], &[]);
    let left = left.unwrap();
    assert!(left.groups.len() >= 4 && left.elsewhere.is_empty(), "{left:?}");
    assert!(left.groups.iter().all(|group| !group.judge(&[]).is_complete), "nothing shows what the two had");

    // A crash right after the first start must not lose the evidence.
    cluster.start(0).await;
    cluster.kill(0).await;
    cluster.start(0).await;

    let loss = cluster.reported_loss(0).await;
    assert!(
        loss.text.contains("without node 1, node 2") && loss.affected.to_string() == "flights (0)",
        "{loss:?}"
    );
    let outcome = cluster.append(log, "after").await;
    assert!(matches!(outcome, Outcome::Appended { base_offset: Offset(20), .. }), "{outcome:?}");

    // One of the lost disks returns. The node keeps its data and waits for an operator.
    cluster.start(1).await;
    cluster
        .until("the node is refused with E1127", || {
            cluster.node(1).unknown_because().is_some_and(|why| why.starts_with("E1127"))
        })
        .await;

    // A follower learns from the next message that a record is committed. The last record is in its
    // raft log, but a node that was killed before that message does not serve it.
    let kept = read_all(cluster.node(1), log);
    assert!(kept.len() >= 19 && read_all(cluster.node(0), log).starts_with(&kept), "{}", kept.len());
    let catalogue = cluster.node(0).catalogue();
    assert!(catalogue.is_retired(cluster.node(1).identity().incarnation));
    cluster.kill(1).await;

    comes_back_empty(&mut cluster, 1).await;
    comes_back_empty(&mut cluster, 2).await;
    let voters = cluster.voters_are(&[0, 1, 2]).await;
    assert!(voters.contains_key(&GroupId::META));
    assert_eq!(cluster.records(log, &[0, 1, 2]).await.len(), 21);
    cluster.has_event("node 2 joined with a new data directory").await;
    cluster.has_event("node 2 copied").await;
}
