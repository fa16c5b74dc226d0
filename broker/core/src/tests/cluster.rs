//! The broker in a cluster of three real nodes: requests that reach the wrong node.

#[path = "../../../../consensus/node/tests/cluster/nodes.rs"]
#[expect(dead_code, reason = "the clusters of the node's tests; not all of what they do is done here")]
mod nodes;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::protocol::{ChannelStart, FetchRequest, NewChannel, OffsetSpec};
use tidelog_wire::batch::{Codec, ProducerStamp};
use tidelog_wire::ids::{LogId, NodeId, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use super::CountingBudget;
use crate::test_node::LIMITS;
use crate::{Broker, BrokerError, Isolation, NewSettings};
use nodes::{Cluster, TIMEOUT};

fn broker(cluster: &Cluster, number: usize) -> Arc<Broker> {
    let handle = cluster.node(number).clone();
    let broker = Arc::new(Broker::new(
        handle.identity().node,
        LIMITS,
        BTreeSet::new(),
        handle.metrics(),
        crate::Effects::system(),
    ));
    broker.attach(handle);
    broker
}

fn fetch(log: LogId, offset: u64, any_replica: bool) -> FetchRequest {
    let offset = Offset(offset);
    FetchRequest {
        log,
        offset,
        max_bytes: 1 << 20,
        min_bytes: 1,
        max_wait_ms: 0,
        any_replica,
        isolation: Isolation::Uncommitted,
    }
}

/// A batch with one record. A leader appends it once, however often it is sent.
fn first() -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    assert_eq!(builder.push(TimestampMs(1), None, Some(b"first"), &[]), Ok(PushOutcome::Taken));
    let stamp = ProducerStamp { id: ProducerId(1), epoch: 0, first_sequence: 0 };
    builder.build(Some(stamp)).unwrap().into_bytes()
}

/// Repeats `attempt` until it returns something. An election may happen at any time, and then
/// another node leads.
async fn until<T>(cluster: &Cluster, what: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let succeeded = async {
        loop {
            match attempt().await {
                Some(found) => return found,
                None => cluster.something_changes().await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, succeeded).await.unwrap_or_else(|_| panic!("{what}: {}", cluster.seen()))
}

/// The brokers of the leader and of a node that follows it.
async fn leader_and_follower(cluster: &Cluster, log: LogId) -> (Arc<Broker>, Arc<Broker>) {
    let leading = cluster.leader_of(log).await;
    (broker(cluster, leading), broker(cluster, (leading + 1) % 3))
}

/// Sends a request to a follower until it is refused with the name of the leader.
async fn refused<T>(
    cluster: &Cluster,
    log: LogId,
    what: &str,
    request: impl AsyncFn(Arc<Broker>) -> Result<T, BrokerError>,
) {
    let group = cluster.group_of(log);
    until(cluster, what, async || {
        let (leader, follower) = leader_and_follower(cluster, log).await;
        let elsewhere = BrokerError::from(ProposeError::NotLeader { group, leader: leader.node() });
        (request(follower).await.err()? == elsewhere).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_to_a_node_that_does_not_lead_names_the_leader() {
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    let group = cluster.group_of(log);
    until(&cluster, "an append", async || {
        leader_and_follower(&cluster, log).await.0.records().produce(log, first()).await.ok()
    })
    .await;
    refused(&cluster, log, "produce", async |broker| broker.records().produce(log, first()).await).await;
    refused(&cluster, log, "fetch", async |broker| {
        broker.records().fetch(&fetch(log, 0, false), &mut CountingBudget::default()).await
    })
    .await;
    refused(&cluster, log, "offset", async |broker| {
        broker.records().offset_at(log, OffsetSpec::Latest, false).await
    })
    .await;
    refused(&cluster, log, "cursors", async |broker| broker.channels().cursors(log, None).await).await;
    refused(&cluster, log, "transfer", async |broker| {
        broker.cluster().transfer_leader(group, NodeId(0)).await
    })
    .await;

    // A node that stops has handed over, and still names the new leader.
    refused(&cluster, log, "produce while stopping", async |broker| {
        broker.begin_stop();
        broker.records().produce(log, first()).await
    })
    .await;
}

/// Regression: a node that forwarded a creation got only the first refusal, as text, and gave it to every
/// channel that it did not find afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_changes_the_catalogue_and_gets_the_result_of_each_channel() {
    let cluster = Cluster::bootstrap(3).await;
    cluster.create_channel("flights", 1).await;
    let new = |name: &str, partitions| NewChannel {
        name: name.to_owned(),
        partitions,
        replicas: None,
        segment_bytes: None,
    };

    for number in 0..3 {
        let next = broker(&cluster, (number + 1) % 3);
        let broker = broker(&cluster, number);
        let channels = vec![new("a/b", 1), new("empty", 0), new("flights", 1), new("hotels", 1)];
        let created = broker
            .channels()
            .create_channels(channels, ChannelStart::Continue, &NewSettings::default())
            .await
            .unwrap();
        let text = |at: usize| created[at].as_ref().unwrap_err().to_string();

        assert!(text(0).contains("character") && text(1).contains("0 partitions"), "{created:?}");
        assert_eq!(created[2], Err(BrokerError::ChannelExists { name: "flights".to_owned() }));
        assert_eq!(
            next.channels().delete_channel("hotels", None).await,
            Ok(created[3].as_ref().unwrap().generation)
        );
        until(&cluster, "a producer id", async || broker.channels().init_producer().await.ok()).await;
    }
}

/// Any replica answers for what it has. It may still receive an offset beyond its end, so that is
/// no error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_answers_for_what_it_has_and_hands_over_its_leadership() {
    let cluster = Cluster::bootstrap(3).await;
    let log = cluster.create_channel("flights", 1).await;
    cluster.append(log, "first").await;
    for node in 0..3 {
        cluster.caught_up(node, log, Offset(1)).await;
    }

    until(&cluster, "the answers of a follower", async || {
        let (_, follower) = leader_and_follower(&cluster, log).await;
        let found =
            follower.records().fetch(&fetch(log, 0, true), &mut CountingBudget::default()).await.unwrap();
        assert_eq!((found.batches.len(), found.next_offset), (1, Offset(1)));
        assert_eq!(follower.records().offset_at(log, OffsetSpec::Latest, true).await, Ok(Offset(1)));

        // A leader refuses this offset.
        let ahead =
            follower.records().fetch(&fetch(log, 9, true), &mut CountingBudget::default()).await.ok()?;
        assert_eq!((ahead.batches.len(), ahead.next_offset, ahead.high_watermark), (0, Offset(9), Offset(1)));
        follower.begin_stop();
        let stopping = follower.records().fetch(&fetch(log, 0, true), &mut CountingBudget::default()).await;
        assert_eq!(stopping, Err(ProposeError::Stopping.into()));
        Some(())
    })
    .await;

    let payload = Bytes::from_static(b"hello");
    until(&cluster, "an echo and a transfer", async || {
        let (leader, follower) = leader_and_follower(&cluster, log).await;
        let took = leader.cluster().echo(Some(follower.node()), &payload).await.ok()?;
        assert!(took.is_some_and(|took_ns| took_ns > 0));
        leader.cluster().transfer_leader(cluster.group_of(log), follower.node()).await.ok()?;
        let moved = leader.records().produce(log, first()).await.err()?;
        matches!(moved, BrokerError::Propose(ProposeError::NotLeader { .. })).then_some(())
    })
    .await;
}
