//! The disks of all nodes are slow at the same time, like one disk that they share.

use tidelog_broker::{ChannelRef, PartitionBatch};

use super::*;

/// Twice as many as may wait for their outcome on a slow node.
const REQUESTS: u64 = 688;

/// Regression: the node refused what did not fit into its queue, and Kafka producers got `NOT_ENOUGH_REPLICAS`.
#[test]
fn slow_disks_on_all_nodes_slow_a_producer_down_and_cause_no_error() {
    let mut cluster = Cluster::new(1).with_ordered_messages();
    // Single operations take 100 times as long as usual. On these disks, even that is no reason to step down.
    cluster.processes = Processes::new(Chance::new(3), 40);
    cluster.test = cluster.processes.begin(Arc::default());
    cluster.play(async |cluster| {
        let group = cluster.begin_settled().await;
        let term = cluster.node(1).status(group).unwrap().term;
        for node in &cluster.nodes {
            cluster.processes.slow_disk(node.running.as_ref().unwrap().process.number, 60_000_000);
        }

        let pipeline = cluster.broker(1).records().pipeline();
        let mut answers = Vec::new();
        for value in 0..REQUESTS {
            let channel = ChannelRef::Name("orders");
            let records = batch(value);
            let batches = vec![PartitionBatch::new(channel, 0, records)];
            answers.push(pipeline.produce(None, batches, TIMEOUT).await);
        }

        let waiting = u64::try_from(cluster.node(1).waiting()).unwrap();
        assert!(waiting < REQUESTS, "the last request has waited for no outcome");

        // The log began with three records.
        for (answer, offset) in answers.into_iter().zip(3_u64..) {
            assert_eq!(answer.await.remove(0).result.unwrap().unwrap().base_offset, Offset(offset));
        }
        assert_eq!(cluster.node(1).status(group).unwrap().term, term);
    });
}
