//! Nodes with the least memory that the configuration allows.

use tidelog_wire::limits::BATCH_BYTES_CAP;

use super::administration::{create, topic};
use super::*;

/// A batch with one value of so many bytes.
fn batch_with(value_bytes: usize) -> Bytes {
    let limits = BuilderLimits { batch_bytes_max: BATCH_BYTES_CAP, ..BuilderLimits::default() };
    let mut builder = BatchBuilder::new(Codec::None, limits);
    let value = vec![7_u8; value_bytes];
    assert_eq!(builder.push(TimestampMs(1), None, Some(value.as_slice()), &[]).unwrap(), PushOutcome::Taken);
    builder.build(None).unwrap().into_bytes()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_smallest_nodes_show_their_limits_and_replicate_and_serve_the_largest_batch() {
    let (cluster, addresses) = start_with(3, Tuning::Steady, &["--limits-memory", "256MiB"]).await;
    let node = &cluster.nodes[&0];
    assert!(node.logged().contains("limits: 256 MiB of memory (`limits.memory`)"), "{}", node.logged());
    let (_, metrics) = get(node.admin, "/metrics").await.unwrap();
    for line in ["tidelog_memory_limit_bytes 268435456", "tidelog_native_connections_limit 128"] {
        assert!(metrics.lines().any(|found| found == line), "{line}: {metrics}");
    }

    let largest = BATCH_BYTES_CAP.to_string();
    create(&addresses, vec![topic(TOPIC, 1, &[("max.message.bytes", largest.as_str())])]).await;
    let overhead = batch_with(BATCH_BYTES_CAP / 2).len() - BATCH_BYTES_CAP / 2;
    let batch = batch_with(BATCH_BYTES_CAP - overhead);
    assert_eq!(batch.len(), BATCH_BYTES_CAP);

    let leader = || async { Client::connect(leaders(addresses[0], TOPIC).await[0]).await };
    eventually_async("an acknowledgement", || async {
        let response = leader().await.ask(9, Request::Produce(produce(0, batch.clone(), -1))).await;
        (produced(response).error_code == ErrorCode::NONE).then_some(())
    })
    .await;

    // Regression: three clients that did not read this batch kept the memory of all consumers until they timed out.
    let mut deaf = Vec::new();
    for _ in 0..3 {
        let begun = eventually_async("the beginning of a response", || async {
            let mut client = leader().await;
            client.send(4, &Request::Fetch(fetch(&[(0, 0, 1 << 20)], 1, 0))).await;
            let size = usize::try_from(client.stream.read_u32().await.ok()?).ok()?;
            (size > BATCH_BYTES_CAP).then_some(client)
        });
        deaf.push(begun.await);
    }

    let fetched = eventually_async("the batch", || async {
        let mut client = leader().await;
        let mut found = ask!(client, 4, Fetch, fetch(&[(0, 0, 1 << 20)], 1, 0));
        records(found.responses.remove(0).partitions.remove(0).records.joined()).pop()
    })
    .await;

    assert_eq!((fetched.0, fetched.1.len()), (0, BATCH_BYTES_CAP - overhead));
    assert!(cluster.nodes.values().all(|node| !node.logged().contains("read no byte of an answer")));
    drop(deaf);
}
