//! Kafka clients against real `tidelogd` processes. The client here knows only the codec of the
//! protocol. `cargo xtask kafka-clients` runs real ones.

mod administration;
mod differences;
mod isolation;
mod management;
mod memory;
mod producers;
mod quotas;
mod refusals;
mod sessions;
mod share_groups;
pub(crate) mod transactions;
mod zones;

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tidelog_messages::kafka::*;
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits, Codec, ProducerStamp};
use tidelog_wire::ids::{ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::cluster::{Cluster, TIMEOUT, Tuning, eventually_async, get};
use crate::kafka_client::{Client, ask};

const TOPIC: &str = "orders";

/// Three nodes that serve Kafka clients, and the address of each.
async fn start() -> (Cluster, Vec<SocketAddr>) {
    start_with(3, Tuning::Steady, &[]).await
}

/// The same for a test in which a leader fails.
async fn start_for_failovers() -> (Cluster, Vec<SocketAddr>) {
    start_with(3, Tuning::Failovers, &[]).await
}

/// The same with one node, which leads everything.
async fn start_alone() -> (Cluster, Vec<SocketAddr>) {
    start_with(1, Tuning::Alone, &[]).await
}

async fn start_with(count: u64, tuning: Tuning, flags: &[&str]) -> (Cluster, Vec<SocketAddr>) {
    let cluster = Cluster::start(count, tuning, flags).await;
    let addresses = (0..count).map(|node| cluster.kafka(node)).collect();
    (cluster, addresses)
}

fn metadata_of(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() };
    MetadataRequest { topics: Some(vec![topic]), ..Default::default() }
}

/// Asks a node until each partition of the topic has a leader. Returns leader addresses by
/// partition.
async fn leaders(from: SocketAddr, topic: &str) -> Vec<SocketAddr> {
    eventually_async("leaders", || async {
        let mut client = Client::connect(from).await;
        let found = ask!(client, 9, Metadata, metadata_of(topic));
        let topic = found.topics.first()?;
        let leaders: Option<Vec<_>> = topic
            .partitions
            .iter()
            .map(|partition| {
                let broker = found.brokers.iter().find(|broker| broker.node_id == partition.leader_id)?;
                format!("{}:{}", broker.host, broker.port).parse().ok()
            })
            .collect();
        leaders.filter(|leaders| topic.error_code == ErrorCode::NONE && !leaders.is_empty())
    })
    .await
}

/// The node that creates and deletes topics.
async fn controller(addresses: &[SocketAddr]) -> usize {
    eventually_async("a controller", || async {
        let mut client = Client::connect(addresses[0]).await;
        let found = ask!(client, 0, DescribeCluster, DescribeClusterRequest::default());
        assert_eq!(found.brokers.len(), addresses.len());
        usize::try_from(found.controller_id).ok()
    })
    .await
}

/// A batch with a record for each number, whose time is the number.
fn numbered(range: Range<u32>) -> Bytes {
    stamped(range, None)
}

fn stamped(range: Range<u32>, producer: Option<ProducerStamp>) -> Bytes {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for number in range {
        let value = number.to_string();
        let time = TimestampMs(i64::from(number));
        assert_eq!(builder.push(time, None, Some(value.as_bytes()), &[]).unwrap(), PushOutcome::Taken);
    }
    builder.build(producer).unwrap().into_bytes()
}

pub(crate) fn produce(partition: i32, records: Bytes, acks: i16) -> ProduceRequest {
    let data = PartitionProduceData { index: partition, records: Some(records) };
    let topic = TopicProduceData { name: TOPIC.to_owned(), partition_data: vec![data], ..Default::default() };
    ProduceRequest { acks, timeout_ms: 10_000, topic_data: vec![topic], ..Default::default() }
}

pub(crate) fn fetch(partitions: &[(i32, i64, i32)], min_bytes: i32, max_wait_ms: i32) -> FetchRequest {
    let partitions = partitions.iter().map(|(partition, from, max)| FetchPartition {
        partition: *partition,
        fetch_offset: *from,
        partition_max_bytes: *max,
        ..Default::default()
    });
    let topic =
        FetchTopic { topic: TOPIC.to_owned(), partitions: partitions.collect(), ..Default::default() };
    FetchRequest { max_wait_ms, min_bytes, max_bytes: 1 << 20, topics: vec![topic], ..Default::default() }
}

/// The offsets and values of all records in fetched bytes.
fn records(mut bytes: Bytes) -> Vec<(u64, Bytes)> {
    let mut all = Vec::new();
    while let Some(batch) = AnyBatch::take_first(&mut bytes, BatchLimits::CAP).unwrap() {
        for record in Records::of(&batch).unwrap() {
            let record = record.unwrap();
            all.push((record.offset.get(), record.value.unwrap()));
        }
    }
    all
}

pub(crate) fn produced(response: Response) -> PartitionProduceResponse {
    let Response::Produce(mut response) = response else { panic!("{response:?}") };
    response.responses.remove(0).partition_responses.remove(0)
}

/// The whole way of a record: a topic that is created by asking for it, pipelined batches, answers
/// in order, and a fetch that a commit wakes.
#[tokio::test(flavor = "multi_thread")]
async fn records_come_back_as_they_were_sent() {
    let (_cluster, addresses) = start().await;
    // The node that leads the meta group is only one of the three.
    for (place, address) in addresses.iter().enumerate() {
        assert_eq!(leaders(*address, &format!("topic-{place}")).await.len(), 4, "created by any node");
    }

    let leaders = leaders(addresses[0], TOPIC).await;
    // Some node leads two partitions, because there are four of them and three nodes.
    let pairs = (0..4).flat_map(|busy| (0..busy).map(move |idle| (idle, busy)));
    let (idle, busy) = pairs.into_iter().find(|(idle, busy)| leaders[*idle] == leaders[*busy]).unwrap();
    let leader = leaders[busy];
    let idle = i32::try_from(idle).unwrap();
    let busy = i32::try_from(busy).unwrap();

    let mut producer = Client::connect(leader).await;
    for number in 0..20 {
        producer.send(7, &Request::Produce(produce(busy, numbered(number..number + 1), 1))).await;
    }

    for number in 0..20 {
        let (correlation, response) = producer.receive(ApiKey::Produce, 7).await.unwrap();
        let response = produced(response);
        assert_eq!((response.error_code, response.base_offset), (ErrorCode::NONE, i64::from(number)));
        assert_eq!(correlation, number + 1);
    }

    let mut consumer = Client::connect(leader).await;
    let found = ask!(consumer, 4, Fetch, fetch(&[(busy, 5, 1 << 20)], 1, 0));
    let data = &found.responses[0].partitions[0];
    assert_eq!((data.error_code, data.high_watermark), (ErrorCode::NONE, 20));
    let offsets: Vec<u64> =
        records(data.records.clone().joined()).iter().map(|(offset, _)| *offset).collect();
    assert_eq!(offsets, (5..20).collect::<Vec<u64>>());

    // A long poll ends with the commit, not with its time.
    let started = Instant::now();
    consumer.send(11, &Request::Fetch(fetch(&[(idle, 0, 1 << 20), (busy, 20, 1 << 20)], 1, 30_000))).await;
    producer.send(7, &Request::Produce(produce(busy, numbered(20..21), 0))).await;
    let (_, Response::Fetch(found)) = consumer.receive(ApiKey::Fetch, 11).await.unwrap() else { panic!() };
    assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());
    assert_eq!(records(found.responses[0].partitions[1].records.clone().joined()).len(), 1);
}

/// Story: after a change of the leader, aiokafka asked a follower for the same offset for 5 minutes,
/// and librdkafka reported an error to its user.
#[tokio::test(flavor = "multi_thread")]
async fn every_replica_knows_the_ends_of_a_partition() {
    let (_cluster, addresses) = start().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut producer = Client::connect(leader).await;
    for number in 0..3 {
        let response = producer.ask(9, Request::Produce(produce(0, numbered(number..number + 1), -1))).await;
        assert_eq!(produced(response).error_code, ErrorCode::NONE);
        // In this order, each follower has to catch up first.
        for address in &addresses {
            let mut client = Client::connect(*address).await;
            let mut offset = async |timestamp| {
                let partition = ListOffsetsPartition { timestamp, ..Default::default() };
                let topic = ListOffsetsTopic { name: TOPIC.to_owned(), partitions: vec![partition] };
                let request = ListOffsetsRequest { topics: vec![topic], ..Default::default() };
                let found = ask!(client, 7, ListOffsets, request).topics.remove(0).partitions.remove(0);
                assert_eq!(found.error_code, ErrorCode::NONE);
                found.offset
            };

            let end = i64::from(number) + 1;
            assert_eq!(
                (offset(-2).await, offset(-1).await, offset(i64::from(number)).await),
                (0, end, end - 1)
            );
        }
    }
}

/// The rules of KIP-74: whole batches, the first one whatever its size, and every partition gets its
/// turn.
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_with_small_limits_advances_in_every_partition() {
    let (cluster, addresses) = start_alone().await;
    leaders(addresses[0], TOPIC).await;
    // Partitions of one leader, so that one fetch can read them.
    let all = leaders(addresses[0], TOPIC).await;
    let leader = all[0];
    let mut client = Client::connect(leader).await;
    let own: Vec<i32> =
        (0..4).filter(|partition| all[usize::try_from(*partition).unwrap()] == leader).collect();

    for partition in &own {
        for _ in 0..3 {
            let response = client.ask(9, Request::Produce(produce(*partition, numbered(0..100), -1))).await;
            assert_eq!(produced(response).error_code, ErrorCode::NONE);
        }
    }

    let mut next = vec![0_i64; own.len()];
    for _ in 0..3 * own.len() {
        let asked: Vec<_> = own.iter().zip(&next).map(|(partition, from)| (*partition, *from, 1)).collect();
        let found = ask!(client, 11, Fetch, fetch(&asked, 1, 0));
        let read =
            found.responses[0].partitions.iter().map(|data| records(data.records.clone().joined()).len());
        let read: Vec<usize> = read.collect();
        assert_eq!(read.iter().sum::<usize>(), 100, "one batch: {read:?}");
        for (next, read) in next.iter_mut().zip(read) {
            *next += i64::try_from(read).unwrap();
        }
    }

    assert_eq!(next, vec![300; own.len()], "all partitions were read");
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_exact_to_the_record() {
    let (_cluster, addresses) = start_alone().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut client = Client::connect(leader).await;
    for range in [0..10, 10..20] {
        let response = client.ask(9, Request::Produce(produce(0, numbered(range), -1))).await;
        assert_eq!(produced(response).error_code, ErrorCode::NONE);
    }

    // The time of each record is its number.
    for (timestamp, expected) in
        [(-1, (20, -1)), (-2, (0, -1)), (-3, (19, 19)), (-5, (-1, -1)), (13, (13, 13)), (99, (-1, -1))]
    {
        let partition = ListOffsetsPartition { timestamp, ..Default::default() };
        let topic = ListOffsetsTopic { name: TOPIC.to_owned(), partitions: vec![partition] };
        let request = ListOffsetsRequest { topics: vec![topic], ..Default::default() };
        let found = ask!(client, 9, ListOffsets, request);
        let found = &found.topics[0].partitions[0];
        assert_eq!(found.error_code, ErrorCode::NONE);
        assert_eq!((found.offset, found.timestamp), expected, "{timestamp}");
    }

    let found = ask!(client, 9, Metadata, metadata_of(TOPIC));
    let leader_epoch = found.topics[0].partitions[0].leader_epoch;
    let partition = OffsetForLeaderPartition { leader_epoch, ..Default::default() };
    let topic = OffsetForLeaderTopic { topic: TOPIC.to_owned(), partitions: vec![partition] };
    let request = OffsetForLeaderEpochRequest { topics: vec![topic], ..Default::default() };
    let found = ask!(client, 4, OffsetForLeaderEpoch, request);
    let found = &found.topics[0].partitions[0];
    assert_eq!((found.leader_epoch, found.end_offset), (leader_epoch, 20));
}

/// Regression: a Kafka client created a topic at one node, and another node said that the topic had no
/// partitions.
#[tokio::test(flavor = "multi_thread")]
async fn topics_are_created_described_and_deleted() {
    let (_cluster, addresses) = start().await;
    let mut client = Client::connect(addresses[controller(&addresses).await]).await;
    let topic = |name: &str, partitions, replicas| CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions,
        replication_factor: replicas,
        ..Default::default()
    };

    let topics =
        vec![topic("a", 2, 3), topic("b/c", 1, 1), topic("d", 0, -1), topic("e", -1, 4), topic("f", -1, 2)];
    let created = ask!(client, 7, CreateTopics, CreateTopicsRequest { topics, ..Default::default() });
    let codes: Vec<_> = created.topics.iter().map(|topic| topic.error_code).collect();
    let none = ErrorCode::NONE;
    let name = ErrorCode::INVALID_TOPIC_EXCEPTION;
    let partitions = ErrorCode::INVALID_PARTITIONS;
    let replicas = ErrorCode::INVALID_REPLICATION_FACTOR;

    assert_eq!(codes, [none, name, partitions, replicas, none]);
    assert_eq!((created.topics[4].num_partitions, created.topics[4].replication_factor), (4, 3));
    for address in &addresses {
        let mut client = Client::connect(*address).await;
        let request = MetadataRequest { allow_auto_topic_creation: false, ..metadata_of("a") };
        let found = ask!(client, 9, Metadata, request).topics.remove(0);
        assert_eq!((found.error_code, found.partitions.len()), (none, 2), "every node knows it at once");
    }

    let resource =
        DescribeConfigsResource { resource_type: 2, resource_name: "a".to_owned(), configuration_keys: None };
    let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
    let described = ask!(client, 4, DescribeConfigs, request);
    let insync = described.results[0].configs.iter().find(|config| config.name == "min.insync.replicas");
    assert_eq!(insync.unwrap().value.as_deref(), Some("2"));

    let by_id = DeleteTopicState { name: None, topic_id: created.topics[0].topic_id };
    let by_name = DeleteTopicState { name: Some("f".to_owned()), ..Default::default() };
    let request = DeleteTopicsRequest { topics: vec![by_id, by_name], ..Default::default() };
    let deleted = ask!(client, 6, DeleteTopics, request.clone());
    assert!(deleted.responses.iter().all(|topic| topic.error_code == none), "{deleted:?}");

    let again = ask!(client, 6, DeleteTopics, request);
    let codes: Vec<_> = again.responses.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}

/// Each kind of bad input costs its sender the connection, and nobody else anything.
#[tokio::test(flavor = "multi_thread")]
async fn hostile_bytes_close_their_connection_only() {
    let (cluster, addresses) = start_alone().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut good = Client::connect(leader).await;
    let unknown_api = [&[0, 0, 0, 10][..], &[0x7f, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff]].concat();
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        &[0xff; 64],
        &[0x7f, 0xff, 0xff, 0xff, 0, 3],
        &[0, 0, 0, 0],
        &unknown_api,
    ] {
        let mut stream = eventually_async("a connection", || TcpStream::connect(leader)).await;
        stream.write_all(bytes).await.unwrap();
        let mut answer = Vec::new();
        let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut answer)).await;
        // The node may reset the connection, because it did not read everything.
        read.expect("the node closes the connection").unwrap_or_default();
        assert!(answer.is_empty(), "{bytes:?}");
    }

    let oversized = Bytes::from(vec![0; 2 << 20]);
    let response = good.ask(9, Request::Produce(produce(0, oversized, -1))).await;
    assert_ne!(produced(response).error_code, ErrorCode::NONE);

    let mut damaged = BytesMut::from(&numbered(0..3)[..]);
    *damaged.last_mut().unwrap() ^= 1;
    let response = good.ask(9, Request::Produce(produce(0, damaged.freeze(), -1))).await;
    assert_eq!(produced(response).error_code, ErrorCode::CORRUPT_MESSAGE);

    let response = good.ask(9, Request::Produce(produce(0, numbered(0..3), 2))).await;
    assert_eq!(produced(response).error_code, ErrorCode::INVALID_REQUIRED_ACKS);
    let response = good.ask(9, Request::Produce(produce(0, numbered(0..3), -1))).await;
    assert_eq!(produced(response).error_code, ErrorCode::NONE);

    let node = u64::try_from(addresses.iter().position(|address| *address == leader).unwrap()).unwrap();
    let (_, metrics) = get(cluster.nodes[&node].admin, "/metrics").await.unwrap();
    assert!(metrics.contains("\ntidelog_kafka_connections_broken_total 5\n"), "{metrics}");
    let lines = cluster.nodes[&node].logged().matches("the connection of a Kafka client is closed").count();
    assert!((1..=5).contains(&lines), "{lines}");
}

/// An idempotent producer sends its batches again to the next leader. Each record is in the log once.
#[tokio::test(flavor = "multi_thread")]
async fn an_idempotent_producer_survives_the_death_of_the_leader() {
    let (mut cluster, addresses) = start_for_failovers().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut client = Client::connect(leader).await;
    let id = ask!(client, 4, InitProducerId, InitProducerIdRequest::default());
    assert_eq!((id.error_code, id.producer_epoch), (ErrorCode::NONE, 0));

    let batch = |number: u32| {
        let first_sequence = i32::try_from(number).unwrap();
        let stamp = ProducerStamp { id: ProducerId(id.producer_id), epoch: 0, first_sequence };
        stamped(number..number + 1, Some(stamp))
    };
    for number in 0..5 {
        let response = client.ask(9, Request::Produce(produce(0, batch(number), -1))).await;
        assert_eq!(produced(response).error_code, ErrorCode::NONE);
    }

    let dead = addresses.iter().position(|address| *address == leader).unwrap();
    cluster.nodes.remove(&u64::try_from(dead).unwrap()).unwrap().kill().await;
    let next = eventually_async("the next leader", || async {
        let found = leaders(addresses[(dead + 1) % 3], TOPIC).await[0];
        (found != leader).then_some(found)
    })
    .await;

    // The last batch is a retry, because its answer could have got lost.
    for number in 4..8 {
        let base = eventually_async("an answer", || async {
            let mut client = Client::connect(next).await;
            let response = produced(client.ask(9, Request::Produce(produce(0, batch(number), -1))).await);
            (response.error_code == ErrorCode::NONE).then_some(response.base_offset)
        })
        .await;
        assert_eq!(base, i64::from(number));
    }
}

/// A request of a few megabytes could name one topic so often that its answer filled the memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_named_twice_is_described_once() {
    let (_cluster, addresses) = start_alone().await;
    leaders(addresses[0], TOPIC).await;
    let mut request = metadata_of(TOPIC);
    let topics = request.topics.as_mut().unwrap();
    topics.push(topics[0].clone());
    let mut client = Client::connect(addresses[0]).await;
    assert_eq!(ask!(client, 9, Metadata, request).topics.len(), 1);
}
