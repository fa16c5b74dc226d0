//! Zones as Kafka clients see them, and the number of replicas that they get.

use super::*;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Fetches partition 0 as a consumer in `zone`.
async fn fetch_in(client: &mut Client, zone: &str, from: i64) -> PartitionData {
    let request = FetchRequest { rack_id: zone.to_owned(), ..fetch(&[(0, from, 1 << 20)], 1, 0) };
    ask!(client, 12, Fetch, request).responses.remove(0).partitions.remove(0)
}

/// The leader of partition 0, and another node.
async fn leader_and_follower(addresses: &[SocketAddr]) -> (usize, usize) {
    let leader = leaders(addresses[0], TOPIC).await[0];
    let leader = addresses.iter().position(|address| *address == leader).unwrap();
    (leader, (leader + 1) % 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_reads_in_its_zone_and_only_the_leader_resets_it() {
    let mut cluster = Cluster::in_zones(ZONES).await;
    let addresses: Vec<_> = (0..3).map(|node| cluster.kafka(node)).collect();
    eventually_async("a first batch", || async {
        let mut client = Client::connect(leaders(addresses[0], TOPIC).await[0]).await;
        let response = ask!(client, 9, Produce, produce(0, numbered(0..5), -1));
        (response.responses[0].partition_responses[0].error_code == ErrorCode::NONE).then_some(())
    })
    .await;

    let mut client = Client::connect(addresses[0]).await;
    let racks = ask!(client, 9, Metadata, metadata_of(TOPIC)).brokers.into_iter().map(|broker| broker.rack);
    assert_eq!(racks.collect::<Vec<_>>(), ZONES.map(|zone| Some(zone.to_owned())));

    // Leadership may still move, so each attempt has the whole conversation with the leader.
    let follower = eventually_async("a referral", || async {
        let (leader, follower) = leader_and_follower(&addresses).await;
        let mut client = Client::connect(addresses[leader]).await;
        let beyond = fetch_in(&mut client, ZONES[follower], 99).await;
        let referral = fetch_in(&mut client, ZONES[follower], 0).await;

        // The consumer returns without progress.
        let again = fetch_in(&mut client, ZONES[follower], 0).await;
        let works = beyond.error_code == ErrorCode::OFFSET_OUT_OF_RANGE
            && usize::try_from(referral.preferred_read_replica) == Ok(follower)
            && referral.records.joined().is_empty()
            && !again.records.joined().is_empty();
        works.then_some(follower)
    })
    .await;

    let address = addresses[follower];
    let zone = ZONES[follower];
    eventually_async("a follower that serves its zone, and leaves all else to the leader", || async {
        let (_, follower) = leader_and_follower(&addresses).await;
        let mut client = Client::connect(addresses[follower]).await;
        let zone = ZONES[follower];
        let served = records(fetch_in(&mut client, zone, 0).await.records.joined()).len() >= 5;
        let refused = [fetch_in(&mut client, zone, 99).await, fetch_in(&mut client, "", 0).await];
        (served && refused.iter().all(|data| data.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER))
            .then_some(())
    })
    .await;

    // Without the others, the follower cannot know whether the log has grown.
    for node in (0..3).filter(|node| usize::try_from(*node) != Ok(follower)) {
        cluster.nodes.remove(&node).unwrap().kill().await;
    }

    let mut client = Client::connect(address).await;
    eventually_async("the follower stops serving", async || {
        fetch_in(&mut client, zone, 0).await.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_asks_for_one_replica_gets_three_and_is_told_so() {
    let (_cluster, addresses) = start().await;
    let mut client = Client::connect(addresses[controller(&addresses).await]).await;
    for validate_only in [true, false] {
        let topic = CreatableTopic {
            name: TOPIC.to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        };
        let request = CreateTopicsRequest { topics: vec![topic], validate_only, ..Default::default() };
        let created = ask!(client, 7, CreateTopics, request).topics.remove(0);
        assert_eq!((created.error_code, created.replication_factor), (ErrorCode::NONE, 3));
    }

    let found = ask!(client, 9, Metadata, metadata_of(TOPIC)).topics.remove(0);
    assert_eq!(found.partitions[0].replica_nodes.len(), 3);
}

/// Three nodes cannot keep five replicas, so no way leads to a topic.
#[tokio::test(flavor = "multi_thread")]
async fn a_minimum_of_five_replicas_also_holds_for_assignments_defaults_and_automatic_creation() {
    let (_cluster, addresses) = start_with(3, Tuning::Steady, &["--kafka-replicas-min", "5"]).await;
    let mut client = Client::connect(addresses[controller(&addresses).await]).await;
    let topic = |name: &str, replication_factor| CreatableTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor,
        ..Default::default()
    };

    let assignments = vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![0, 1, 2] }];
    let topics =
        vec![topic("three", 3), topic("any", -1), CreatableTopic { assignments, ..topic("placed", -1) }];
    for refused in ask!(client, 7, CreateTopics, CreateTopicsRequest { topics, ..Default::default() }).topics
    {
        assert_eq!(refused.error_code, ErrorCode::INVALID_REPLICATION_FACTOR, "{}", refused.name);
        assert!(refused.error_message.unwrap().contains("kafka.replicas_min"));
    }

    assert_eq!(
        ask!(client, 9, Metadata, metadata_of(TOPIC)).topics[0].error_code,
        ErrorCode::INVALID_REQUEST
    );
}

/// Regression: a fetch waited at a follower across a change of the leader, and brought records of the new epoch.
/// librdkafka then reported that the log was truncated.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_waits_at_a_follower_brings_no_records_of_a_later_epoch() {
    let mut cluster = Cluster::in_zones(ZONES).await;
    let addresses: Vec<_> = (0..3).map(|node| cluster.kafka(node)).collect();
    let (leader, follower, request) = eventually_async("a follower that serves", || async {
        let (leader, follower) = leader_and_follower(&addresses).await;
        let mut client = Client::connect(addresses[follower]).await;
        let epoch = ask!(client, 9, Metadata, metadata_of(TOPIC)).topics[0].partitions[0].leader_epoch;
        let mut request =
            FetchRequest { rack_id: ZONES[follower].to_owned(), ..fetch(&[(0, 0, 1 << 20)], 1, 0) };
        request.topics[0].partitions[0].current_leader_epoch = epoch;
        let data = ask!(client, 12, Fetch, request.clone()).responses.remove(0).partitions.remove(0);
        (data.error_code == ErrorCode::NONE).then_some((leader, follower, request))
    })
    .await;

    let mut client = Client::connect(addresses[follower]).await;
    let waiting = async { ask!(client, 12, Fetch, FetchRequest { max_wait_ms: 30_000, ..request }) };
    let fail_over = async {
        // These requests take longer than the fetch needs to begin its wait.
        for _ in 0..20 {
            leaders(addresses[follower], TOPIC).await;
        }
        cluster.nodes.remove(&leader.try_into().unwrap()).unwrap().kill().await;
        eventually_async("a batch of the next epoch", || async {
            let now =
                Some(leaders(addresses[follower], TOPIC).await[0]).filter(|now| *now != addresses[leader])?;
            let mut client = Client::connect(now).await;
            let response = ask!(client, 9, Produce, produce(0, numbered(0..5), -1));
            (response.responses[0].partition_responses[0].error_code == ErrorCode::NONE).then_some(())
        })
        .await;
    };
    let (mut fetched, ()) = tokio::join!(waiting, fail_over);
    assert!(fetched.responses.remove(0).partitions.remove(0).records.joined().is_empty());
}
