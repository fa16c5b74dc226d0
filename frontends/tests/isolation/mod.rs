//! What Kafka clients see of nodes that are dead or cut off. The simulator checks the times.

use rustix::process::Signal;

use super::*;

/// The answer of a node, or `None` if it closes the connection.
async fn try_metadata(client: &mut Client, request: MetadataRequest) -> Option<MetadataResponse> {
    let frame = encode_request(9, 1, Some("test"), &Request::Metadata(request));
    client.stream.write_all(&frame).await.ok()?;
    let Response::Metadata(found) = client.receive(ApiKey::Metadata, 9).await?.1 else {
        panic!("another response")
    };
    Some(found)
}

/// Waits until a new connection to `address` gets these brokers.
async fn until_brokers(address: SocketAddr, expected: &[i32]) {
    until(&format!("the brokers {expected:?}"), || async {
        let found = try_metadata(&mut Client::connect(address).await, MetadataRequest::default()).await?;
        found.brokers.iter().map(|broker| broker.node_id).eq(expected.iter().copied()).then_some(())
    })
    .await;
}

/// Story: a node had lost all others, and answered "no leader" for as long as that lasted. librdkafka asked
/// no other node, because this one answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_closes_its_connections_and_never_shortens_its_answers() {
    let (cluster, addresses) = start().await;
    let (mut idle, mut asking) = (Client::connect(addresses[0]).await, Client::connect(addresses[0]).await);
    let signal_others = |signal| [1, 2].map(|node| cluster.nodes[&node].signal(signal));
    signal_others(Signal::STOP);
    let deadline = Instant::now() + TIMEOUT;
    // The others may have created this topic.
    let request = || MetadataRequest { allow_auto_topic_creation: false, ..metadata_of("new") };
    let mut codes = Vec::new();
    while let Some(found) = try_metadata(&mut asking, request()).await {
        assert!(Instant::now() < deadline, "the node keeps the connection");
        assert_eq!(found.brokers.len(), 3);
        codes.push(found.topics[0].error_code);
    }
    // The first request may have been faster than the signals.
    assert!(codes.iter().skip(1).all(|code| *code == ErrorCode::LEADER_NOT_AVAILABLE), "{codes:?}");
    assert!(idle.receive(ApiKey::Metadata, 9).await.is_none());
    assert!(try_metadata(&mut Client::connect(addresses[0]).await, request()).await.is_none());

    signal_others(Signal::CONT);
    until_brokers(addresses[0], &[0, 1, 2]).await;
}

/// Story: tools ask every broker for its consumer groups. They failed for as long as one node was dead,
/// because it stayed in the list.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_no_broker_until_it_is_back() {
    let (mut cluster, addresses) = start().await;
    cluster.nodes.remove(&2).unwrap().kill().await;
    until_brokers(addresses[0], &[0, 1]).await;
    let mut client = Client::connect(addresses[0]).await;
    assert_eq!(ask!(client, 0, DescribeCluster, DescribeClusterRequest::default()).brokers.len(), 2);
    cluster.start_node(2, &[]).await;
    until_brokers(addresses[0], &[0, 1, 2]).await;
}

/// Story: a restarted node closed connections until it had confirmed its catalogue. librdkafka 2.0.2 doubled its
/// pause, so a quick rolling restart looked like "all brokers are down", and kcat 1.7.1 ended
/// (`findings/kcat-rolling-restart.sh`).
#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_lets_its_first_clients_wait_for_its_confirmation() {
    let (mut cluster, addresses) = start().await;
    cluster.nodes.remove(&0).unwrap().kill().await;
    let signal_others = |cluster: &Cluster, signal| [1, 2].map(|node| cluster.nodes[&node].signal(signal));
    signal_others(&cluster, Signal::STOP);
    cluster.start_node(0, &[]).await;
    let mut early = Client::connect(addresses[0]).await;
    signal_others(&cluster, Signal::CONT);
    assert!(try_metadata(&mut early, MetadataRequest::default()).await.is_some());
}
