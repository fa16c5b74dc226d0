//! What Kafka clients see of nodes that are dead or cut off. The simulator checks the times.

use rustix::process::Signal;
use tidelog_messages::protocol;

use super::administration::TOPIC_RESOURCE;
use super::*;

/// The answer of a node, or `None` if it closes the connection.
async fn try_ask(client: &mut Client, version: i16, request: Request) -> Option<Response> {
    let frame = encode_request(version, 1, Some("test"), &request);
    client.stream.write_all(&frame).await.ok()?;
    Some(client.receive(request.api(), version).await?.1)
}

async fn try_metadata(client: &mut Client, request: MetadataRequest) -> Option<MetadataResponse> {
    let Response::Metadata(found) = try_ask(client, 9, Request::Metadata(request)).await? else {
        panic!("another response")
    };
    Some(found)
}

/// Waits until a new connection to `address` gets these brokers.
async fn until_brokers(address: SocketAddr, expected: &[i32]) {
    eventually_async(&format!("the brokers {expected:?}"), || async {
        let found = try_metadata(&mut Client::connect(address).await, MetadataRequest::default()).await?;
        found.brokers.iter().map(|broker| broker.node_id).eq(expected.iter().copied()).then_some(())
    })
    .await;
}

/// Story: a node had lost all others, and answered "no leader" for as long as that lasted. librdkafka asked
/// no other node, because this one answered.
///
/// Regression: the node accepted new connections, and closed them. kafka-go uses the first address that accepts, so its
/// consumers read nothing although two nodes served.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_closes_and_refuses_connections_and_never_shortens_its_answers() {
    let (cluster, addresses) = start_for_failovers().await;
    let mut idle = Client::connect(addresses[0]).await;
    let mut asking = Client::connect(addresses[0]).await;
    let signal_others = |signal| [1, 2].map(|node| cluster.nodes[&node].signal(signal));
    signal_others(Signal::STOP);

    // The others may have created this topic.
    let request = || MetadataRequest { allow_auto_topic_creation: false, ..metadata_of("new") };
    let mut codes = Vec::new();
    eventually_async("the node closes the connection", async || {
        let Some(found) = try_metadata(&mut asking, request()).await else { return true };
        assert_eq!(found.brokers.len(), 3);
        codes.push(found.topics[0].error_code);
        false
    })
    .await;

    // The first request may have been faster than the signals.
    assert!(codes.iter().skip(1).all(|code| *code == ErrorCode::LEADER_NOT_AVAILABLE), "{codes:?}");
    assert!(idle.receive(ApiKey::Metadata, 9).await.is_none());
    eventually_async("the node refuses connections, and keeps its port", async || {
        let connected = TcpStream::connect(addresses[0]).await;
        connected.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
            && std::net::TcpListener::bind(addresses[0]).is_err()
    })
    .await;

    signal_others(Signal::CONT);
    until_brokers(addresses[0], &[0, 1, 2]).await;
}

/// Regression: until it counted as cut off, a node without a majority told admin clients that a topic does not exist.
/// The others may have created that topic. It also validated a number of partitions that they may have exceeded.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_calls_no_topic_unknown_to_admin_clients() {
    let (cluster, addresses) = start().await;
    cluster.create(TOPIC).await;
    let mut native = cluster.client(0).await;
    eventually_async("the topic on node 0", async || !native.metadata().await.channels.is_empty()).await;

    let mut describing = Client::connect(addresses[0]).await;
    let mut growing = Client::connect(addresses[0]).await;
    let mut idle = Client::connect(addresses[0]).await;
    for node in [1, 2] {
        cluster.nodes[&node].signal(Signal::STOP);
    }

    // The first request may be faster than the signals.
    eventually_async("a node that cannot confirm its catalogue", async || {
        let request = MetadataRequest { allow_auto_topic_creation: false, ..metadata_of("new") };
        let found = try_metadata(&mut describing, request).await;
        found.is_none_or(|found| found.topics[0].error_code == ErrorCode::LEADER_NOT_AVAILABLE)
    })
    .await;

    let resource = DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: "new".to_owned(),
        configuration_keys: None,
    };
    let describe = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let topic = |name: &str| CreatePartitionsTopic { name: name.to_owned(), count: 16, assignments: None };
    let topics = vec![topic("new"), topic(TOPIC)];
    let grow = CreatePartitionsRequest { topics, validate_only: true, ..Default::default() };
    let (described, grown) = tokio::join!(
        try_ask(&mut describing, 4, Request::DescribeConfigs(describe)),
        try_ask(&mut growing, 3, Request::CreatePartitions(grow)),
    );

    let mut codes = Vec::new();
    if let Some(Response::DescribeConfigs(found)) = described {
        codes.extend(found.results.iter().map(|result| result.error_code));
    }
    if let Some(Response::CreatePartitions(found)) = grown {
        codes.extend(found.results.iter().map(|result| result.error_code));
    }
    assert!(codes.iter().all(|code| *code == ErrorCode::NOT_CONTROLLER), "{codes:?}");

    // On a slow machine, the node may be cut off before it answers. Then it closes all connections.
    if codes.len() < 3 {
        let found = try_metadata(&mut idle, MetadataRequest::default()).await;
        assert!(found.is_none(), "the node has closed a connection, and is not cut off");
    }
}

/// Regression: a name that a request repeated counted as a missing channel. Without a majority, the request then failed
/// although the node knew the channel.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_describes_a_channel_that_a_request_names_twice() {
    let (mut cluster, _) = start().await;
    cluster.create(TOPIC).await;
    let mut client = cluster.client(0).await;
    eventually_async("the channel on node 0", async || !client.metadata().await.channels.is_empty()).await;
    for node in [1, 2] {
        cluster.nodes.remove(&node).unwrap().kill().await;
    }

    let twice = protocol::Request::Metadata { channels: Some(vec![TOPIC.to_owned(); 2]) };
    let answer = client.ask(twice, &[]).await.0;
    assert!(
        matches!(&answer, Ok(protocol::Answer::Metadata(found)) if found.channels.len() == 1),
        "{answer:?}"
    );
}

/// Story: tools ask every broker for its consumer groups. They failed for as long as one node was dead,
/// because it stayed in the list.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_no_broker_until_it_is_back() {
    let (mut cluster, addresses) = start_for_failovers().await;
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
    let (mut cluster, addresses) = start_for_failovers().await;
    cluster.nodes.remove(&0).unwrap().kill().await;
    let signal_others = |cluster: &Cluster, signal| [1, 2].map(|node| cluster.nodes[&node].signal(signal));
    signal_others(&cluster, Signal::STOP);
    cluster.start_node(0, &[]).await;
    let mut early = Client::connect(addresses[0]).await;
    signal_others(&cluster, Signal::CONT);
    assert!(try_metadata(&mut early, MetadataRequest::default()).await.is_some());
}

/// Checks that a leader names the end of its log only with a quorum. Without one, it cannot know whether another
/// node leads and has served more records. `request` gets the leader epoch and the end. `named` returns the error
/// code and the end in a response.
async fn check_that_an_end_needs_a_quorum(
    version: i16,
    request: impl Fn(i32, i64) -> Request,
    named: impl Fn(Response) -> (ErrorCode, i64),
) {
    let cluster = Cluster::start(3, Tuning::Failovers, &["--limits-request-ms", "2000"]).await;
    // The leaders of a new cluster may still change.
    let (leader, mut client, asked) = eventually_async("a leader that names its end", || async {
        let leader = leaders(cluster.kafka(0), TOPIC).await[0];
        let mut client = Client::connect(leader).await;
        let appended = produced(client.ask(9, Request::Produce(produce(0, numbered(0..1), -1))).await);
        let end = (appended.error_code == ErrorCode::NONE).then_some(appended.base_offset + 1)?;
        let found = ask!(client, 9, Metadata, metadata_of(TOPIC));
        let asked = request(found.topics.first()?.partitions.first()?.leader_epoch, end);
        let response = client.ask(version, asked.clone()).await;
        (named(response) == (ErrorCode::NONE, end)).then_some((leader, client, asked))
    })
    .await;

    for node in (0..3).filter(|node| cluster.kafka(*node) != leader) {
        cluster.nodes[&node].signal(Signal::STOP);
    }

    client.send(version, &asked).await;
    // On a slow machine, the node may be cut off before it answers. Then it closes the connection.
    if let Some((_, response)) = client.receive(asked.api(), version).await {
        let (error_code, end) = named(response);
        assert!(error_code != ErrorCode::NONE && end == -1, "{error_code:?} with the end {end}");
    }

    cluster.nodes.values().for_each(|node| node.signal(Signal::CONT));
    // So the node has not crashed.
    until_brokers(leader, &[0, 1, 2]).await;
}

/// Regression: a leader answered `OffsetForLeaderEpoch` from its own log, although another replica had served newer
/// records. A consumer takes such an end for a truncation, and fails or reads records again.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_names_no_end_of_its_epoch() {
    let request = |leader_epoch, _| {
        let partition = OffsetForLeaderPartition { leader_epoch, ..Default::default() };
        let topic = OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions: vec![partition] };
        Request::OffsetForLeaderEpoch(OffsetForLeaderEpochRequest {
            topics: vec![topic],
            ..Default::default()
        })
    };
    let named = |response: Response| {
        let Response::OffsetForLeaderEpoch(found) = &response else { panic!("{response:?}") };
        let found = &found.topics[0].partitions[0];
        (found.error_code, found.end_offset)
    };
    check_that_an_end_needs_a_quorum(4, request, named).await;
}

/// Regression: a consumer had read a record from another replica, and asked the leader for the next one. The leader
/// did not catch up first. It answered that their logs diverge, which a consumer takes for a truncation.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_tells_no_fetch_that_it_diverges() {
    let request = |epoch, end: i64| {
        let mut request = fetch(&[(0, end + 1, 1 << 20)], 1, 0);
        request.topics[0].partitions[0].last_fetched_epoch = epoch;
        Request::Fetch(request)
    };
    let named = |response: Response| {
        let Response::Fetch(found) = &response else { panic!("{response:?}") };
        let found = &found.responses[0].partitions[0];
        (found.error_code, found.diverging_epoch.end_offset)
    };
    check_that_an_end_needs_a_quorum(12, request, named).await;
}
