//! Transactions of both protocols: what readers see, and what a node refuses.

mod offsets;
pub(crate) mod producer;
mod refused;

use producer::{NEW, OLD, Producer, Versions, coordinator, init_request};
use tidelog_wire::batch::AnyBatch;

use super::*;

const GOOD: ErrorCode = ErrorCode::NONE;
const GROUP: &str = "billing";
const COMMIT: bool = true;
const ABORT: bool = false;
/// Isolation levels.
const ALL: i8 = 0;
const COMMITTED: i8 = 1;

/// A single node with the topic. It leads everything, so no answer depends on a change of the leader.
async fn one_node() -> (Cluster, SocketAddr) {
    let (cluster, addresses) =
        start_with(1, Tuning::Alone, &["--kafka-transaction-timeout-max", "10m"]).await;
    leaders(addresses[0], TOPIC).await;
    (cluster, addresses[0])
}

/// The numbers in the records of an answer. Leaves out nothing but control batches.
fn numbers(data: &PartitionData) -> Vec<u32> {
    let mut bytes = data.records.clone().joined();
    let mut all = Vec::new();
    while let Some(batch) = AnyBatch::take_first(&mut bytes, BatchLimits::CAP).unwrap() {
        let values = Records::of(&batch).unwrap().map(|record| record.unwrap().value.unwrap());
        all.extend(values.map(|value| std::str::from_utf8(&value).unwrap().parse::<u32>().unwrap()));
    }
    all
}

async fn fetch_from(address: SocketAddr, partition: i32, from: i64, isolation_level: i8) -> PartitionData {
    let request = FetchRequest { isolation_level, ..fetch(&[(partition, from, 1 << 20)], 1, 0) };
    ask!(Client::connect(address).await, 12, Fetch, request).responses.remove(0).partitions.remove(0)
}

async fn read(address: SocketAddr, partition: i32, isolation_level: i8) -> Vec<u32> {
    let data = fetch_from(address, partition, 0, isolation_level).await;
    assert_eq!(data.error_code, GOOD);
    numbers(&data)
}

async fn offset_at(address: SocketAddr, timestamp: i64, isolation_level: i8) -> i64 {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: TOPIC.to_owned(), partitions }];
    let request = ListOffsetsRequest { isolation_level, topics, ..Default::default() };
    let found =
        ask!(Client::connect(address).await, 7, ListOffsets, request).topics.remove(0).partitions.remove(0);
    assert_eq!(found.error_code, GOOD);
    found.offset
}

async fn describe(address: SocketAddr, id: &str) -> DescribedTransaction {
    let request = DescribeTransactionsRequest { transactional_ids: vec![id.to_owned()] };
    ask!(Client::connect(address).await, 0, DescribeTransactions, request).transaction_states.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_of_committed_records_sees_a_commit_at_once_and_never_an_abort() {
    let (_node, address) = one_node().await;
    for (versions, id, partitions) in [(OLD, "old", [0, 1]), (NEW, "new", [2, 3])] {
        let mut producer = Producer::start(address, id, versions).await;
        for (number, end) in [(0, COMMIT), (1, ABORT), (2, COMMIT)] {
            // Each transaction of the new protocol has an epoch of its own.
            let sequence = if id == "old" { i32::try_from(number).unwrap() } else { 0 };
            for partition in partitions {
                producer.write(partition, sequence, number).await;
                assert!(!read(address, partition, COMMITTED).await.contains(&number), "{id}: it is open");
            }
            assert_eq!(producer.end(end).await, GOOD);
        }

        assert_eq!(producer.run.1, if id == "old" { 0 } else { 3 });
        for partition in partitions {
            assert_eq!(read(address, partition, COMMITTED).await, [0, 2], "{id}");
            assert_eq!(read(address, partition, ALL).await, [0, 1, 2], "{id}");
        }
    }

    let versions = ask!(Client::connect(address).await, 3, ApiVersions, ApiVersionsRequest::default());
    let feature = &versions.finalized_features[0];
    assert_eq!((feature.name.as_str(), feature.max_version_level), ("transaction.version", 2));
    assert!(versions.finalized_features_epoch >= 0, "Java ignores the feature otherwise");
}

#[tokio::test(flavor = "multi_thread")]
async fn for_such_a_reader_a_log_ends_before_its_oldest_open_transaction() {
    let (_node, address) = one_node().await;
    let mut first = Producer::start(address, "a", NEW).await;
    let mut second = Producer::start(address, "b", NEW).await;
    first.write(0, 0, 10).await;
    assert_eq!(first.end(COMMIT).await, GOOD);

    first.write(0, 0, 20).await;
    second.write(0, 0, 30).await;
    assert_eq!(second.end(COMMIT).await, GOOD);

    let data = fetch_from(address, 0, 0, COMMITTED).await;
    assert_eq!((numbers(&data), data.last_stable_offset, data.high_watermark), (vec![10], 2, 5));
    assert_eq!(data.aborted_transactions, Some(Vec::new()));

    let behind = fetch_from(address, 0, 4, COMMITTED).await;
    assert_eq!((behind.error_code, behind.records.0.len()), (GOOD, 0));
    assert_eq!(fetch_from(address, 0, 6, COMMITTED).await.error_code, ErrorCode::OFFSET_OUT_OF_RANGE);
    // The latest offset, then lookups by time.
    for (timestamp, committed, all) in [(-1, 2, 5), (10, 0, 0)] {
        assert_eq!(offset_at(address, timestamp, COMMITTED).await, committed);
        assert_eq!(offset_at(address, timestamp, ALL).await, all);
    }
    assert_eq!((offset_at(address, 25, COMMITTED).await, offset_at(address, 25, ALL).await), (-1, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_wakes_a_fetch_session() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", NEW).await;
    producer.write(0, 0, 7).await;

    let mut consumer = Client::connect(address).await;
    let opening =
        FetchRequest { isolation_level: COMMITTED, session_epoch: 0, ..fetch(&[(0, 0, 1 << 20)], 1, 0) };
    let opened = ask!(consumer, 12, Fetch, opening);
    assert!(numbers(&opened.responses[0].partitions[0]).is_empty());

    let session_id = opened.session_id;
    let next =
        FetchRequest { isolation_level: COMMITTED, session_id, session_epoch: 1, ..fetch(&[], 1, 30_000) };
    consumer.send(12, &Request::Fetch(next.clone())).await;
    assert_eq!(producer.end(COMMIT).await, GOOD);
    let (_, Response::Fetch(woken)) = consumer.receive(ApiKey::Fetch, 12).await.unwrap() else { panic!() };
    assert_eq!(numbers(&woken.responses[0].partitions[0]), [7]);

    let other = FetchRequest { isolation_level: ALL, session_epoch: 2, ..next };
    assert_eq!(ask!(consumer, 12, Fetch, other).error_code, ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_tools_find_the_transaction_that_holds_a_partition_back() {
    let (_node, address) = one_node().await;
    let mut open = Producer::start(address, "shop-1", OLD).await;
    let mut done = Producer::start(address, "shop-2", OLD).await;
    done.write(1, 0, 0).await;
    assert_eq!(done.end(COMMIT).await, GOOD);
    open.write(1, 0, 1).await;
    let mut admin = Client::connect(address).await;

    let topics = vec![DescribeProducersTopic { name: TOPIC.to_owned(), partition_indexes: vec![1, 1, 9] }];
    let found =
        ask!(admin, 0, DescribeProducers, DescribeProducersRequest { topics }).topics.remove(0).partitions;
    let codes: Vec<_> = found.iter().map(|partition| partition.error_code).collect();
    assert_eq!(codes, [GOOD, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
    let starts = found[0].active_producers.iter().map(|one| (one.producer_id, one.current_txn_start_offset));
    assert_eq!(starts.collect::<Vec<_>>(), [(open.run.0, 2), (done.run.0, -1)]);

    let mut list = async |request| {
        let listed = ask!(admin, 2, ListTransactions, request);
        let mut ids: Vec<_> = listed.transaction_states.into_iter().map(|one| one.transactional_id).collect();
        ids.sort();
        (listed.error_code, ids.join(" "), listed.unknown_state_filters.len())
    };

    let all = ListTransactionsRequest::default;
    let like = |pattern: &str| ListTransactionsRequest {
        transactional_id_pattern: Some(pattern.to_owned()),
        ..all()
    };
    let state_filters = vec!["CompleteCommit".to_owned(), "Asleep".to_owned()];

    for (request, (error_code, ids, unknown)) in [
        (all(), (GOOD, "shop-1 shop-2", 0)),
        (ListTransactionsRequest { producer_id_filters: vec![open.run.0], ..all() }, (GOOD, "shop-1", 0)),
        (ListTransactionsRequest { state_filters, ..all() }, (GOOD, "shop-2", 1)),
        (ListTransactionsRequest { duration_filter: 3_600_000, ..all() }, (GOOD, "", 0)),
        (like(".*-2"), (GOOD, "shop-2", 0)),
        (like("shop"), (GOOD, "", 0)),
        (like("("), (ErrorCode::INVALID_REGULAR_EXPRESSION, "", 0)),
    ] {
        assert_eq!(list(request.clone()).await, (error_code, ids.to_owned(), unknown), "{request:?}");
    }

    let found = describe(address, "shop-1").await;
    assert_eq!((found.transaction_state.as_str(), found.transaction_timeout_ms), ("Ongoing", 600_000));
    assert_eq!(found.topics, [TransactionTopic { topic: TOPIC.to_owned(), partitions: vec![1] }]);
    assert_eq!(describe(address, "shop-3").await.error_code, ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
}

/// The records are on several nodes. A follower in the zone of a consumer hides them as its leader does.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_after_the_death_of_its_coordinator() {
    const ZONES: [&str; 3] = ["a", "b", "c"];
    let mut cluster = Cluster::in_zones(ZONES).await;
    let addresses: Vec<_> = (0..3).map(|node| cluster.kafka(node)).collect();
    let number_of = |address| addresses.iter().position(|known| *known == address).unwrap();
    let producer = Producer::start(addresses[0], "shop", NEW).await;

    for (partition, place) in (0..4).zip(0..) {
        eventually_async("an append", || async {
            let leader = leaders(addresses[0], TOPIC).await[place];
            (producer.at(leader).await.send(partition, 0, 7).await == GOOD).then_some(())
        })
        .await;
    }

    let hidden = eventually_async("an answer of a follower", || async {
        let follower = (number_of(leaders(addresses[0], TOPIC).await[0]) + 1) % 3;
        let rack_id = ZONES[follower].to_owned();
        let request = FetchRequest { isolation_level: COMMITTED, rack_id, ..fetch(&[(0, 0, 1 << 20)], 1, 0) };
        let mut found = ask!(Client::connect(addresses[follower]).await, 12, Fetch, request);
        Some(found.responses.remove(0).partitions.remove(0)).filter(|data| data.high_watermark == 1)
    })
    .await;
    assert_eq!((numbers(&hidden).len(), hidden.last_stable_offset), (0, 0));

    let dead = number_of(eventually_async("a coordinator", || coordinator(addresses[0], "shop")).await);
    let alive = addresses[(dead + 1) % 3];
    cluster.nodes.remove(&u64::try_from(dead).unwrap()).unwrap().kill().await;
    eventually_async("a commit", || async {
        let next = coordinator(alive, "shop").await.filter(|next| *next != addresses[dead])?;
        (producer.at(next).await.end(COMMIT).await == GOOD).then_some(())
    })
    .await;

    for (partition, place) in (0..4).zip(0..) {
        let data = eventually_async("an answer", || async {
            let leader =
                Some(leaders(alive, TOPIC).await[place]).filter(|leader| *leader != addresses[dead])?;
            Some(fetch_from(leader, partition, 0, COMMITTED).await).filter(|data| data.error_code == GOOD)
        })
        .await;
        assert_eq!(numbers(&data), [7], "partition {partition}");
    }
}
