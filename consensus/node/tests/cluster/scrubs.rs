//! Regular scrubs of the files of raft-engine. `testing/sim/tests/nodes/scrubs.rs` has those of segments and checkpoints.

use std::time::Duration;

use super::nodes::Cluster;

const DAMAGED: usize = 1;

/// A replica was replaced if a scrub found a damaged entry twice, although a checkpoint covered it. In an
/// idle group, no later checkpoint removed the entry.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_entries_are_dropped_on_all_nodes_and_no_replica_is_replaced() {
    const NEEDLE: &str = "the needle in the raft log";
    let mut cluster = Cluster::bootstrap_with(3, |config| {
        config.tuning.scrub_interval = Duration::from_secs(10);
        config.tuning.checkpoints.bytes = 2_000;
    })
    .await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, NEEDLE).await;
    cluster.records(log, &[0, 1, 2]).await;

    let group = cluster.group_of(log);
    let before = cluster.voters_are(&[0, 1, 2]).await;
    let damaged = cluster.status(DAMAGED, group).await.applied;
    (0..3).for_each(|node| cluster.damage_entry(node, NEEDLE));

    for node in 0..3 {
        let is_dropped = || cluster.node(node).status(group).is_some_and(|status| status.first > damaged);
        let is_found = || cluster.node(node).metrics().scrub_damage.get() > 0;
        cluster.until("the replica does without the entry", || is_found() && is_dropped()).await;
    }

    cluster.stop(DAMAGED).await;
    cluster.start(DAMAGED).await;
    cluster.append(log, "after").await;
    assert_eq!(cluster.records(log, &[0, 1, 2]).await, [NEEDLE, "after"]);
    assert_eq!(cluster.voters_are(&[0, 1, 2]).await, before);
}
