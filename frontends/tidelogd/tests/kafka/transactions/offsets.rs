//! Offsets of consumer groups in transactions.

use super::*;

fn fetch_request(require_stable: bool) -> OffsetFetchRequest {
    let topics = vec![OffsetFetchRequestTopic { name: TOPIC.to_owned(), partition_indexes: vec![0, 1] }];
    OffsetFetchRequest {
        group_id: GROUP.to_owned(),
        topics: Some(topics),
        require_stable,
        ..Default::default()
    }
}

/// The result for partition 0. Partition 1 and the request never have an error.
fn result(response: &OffsetFetchResponse) -> (ErrorCode, i64) {
    let partitions = &response.topics[0].partitions;
    assert_eq!((response.error_code, partitions[1].error_code), (GOOD, GOOD));
    (partitions[0].error_code, partitions[0].committed_offset)
}

async fn committed(client: &mut Client, require_stable: bool) -> (ErrorCode, i64) {
    result(&ask!(client, 7, OffsetFetch, fetch_request(require_stable)))
}

#[tokio::test(flavor = "multi_thread")]
async fn staged_offsets_count_once_their_transaction_commits() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    let mut consumer = Client::connect(address).await;
    assert_eq!(producer.stage(5).await, ErrorCode::INVALID_TXN_STATE, "the group was not added");
    assert_eq!([producer.add_group().await, producer.stage(5).await], [GOOD; 2]);
    assert_eq!(committed(&mut consumer, false).await, (GOOD, -1));

    consumer.send(7, &Request::OffsetFetch(fetch_request(true))).await;
    assert_eq!(producer.end(COMMIT).await, GOOD);
    let (_, Response::OffsetFetch(waited)) = consumer.receive(ApiKey::OffsetFetch, 7).await.unwrap() else {
        panic!()
    };
    assert_eq!(result(&waited), (GOOD, 5));

    producer.versions = NEW;
    assert_eq!(producer.stage(9).await, GOOD, "the request adds the group");
    assert_eq!(committed(&mut consumer, true).await, (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1));
    assert_eq!(producer.end(ABORT).await, GOOD);
    assert_eq!(committed(&mut consumer, true).await, (GOOD, 5));
}

/// Regression: after `NOT_COORDINATOR` for a partition, librdkafka 2.16 never read it. sarama needs just that code.
#[tokio::test(flavor = "multi_thread")]
async fn only_librdkafka_hears_of_unstable_offsets_from_a_node_that_is_not_the_coordinator() {
    let (_cluster, addresses) = start().await;
    let of_librdkafka = (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1000);
    for (software, expected) in [("sarama", (ErrorCode::NOT_COORDINATOR, -1)), ("librdkafka", of_librdkafka)]
    {
        let refusal = eventually_async("a node that is not the coordinator", || async {
            for address in &addresses {
                let mut client = Client::connect(*address).await;
                let hello =
                    ApiVersionsRequest { client_software_name: software.to_owned(), ..Default::default() };
                assert_eq!(ask!(client, 3, ApiVersions, hello).error_code, GOOD);
                let response = ask!(client, 7, OffsetFetch, fetch_request(false));
                if response.error_code == ErrorCode::NOT_COORDINATOR {
                    return Some(response);
                }
            }
            None
        })
        .await;
        let partition = &refusal.topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.committed_offset), expected, "{software}");
    }
}

/// The coordinator replicates no commit that repeats the stored offset, unless that changes the outcome.
#[tokio::test(flavor = "multi_thread")]
async fn a_later_plain_commit_replaces_a_staged_offset_also_if_it_changes_nothing() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", NEW).await;
    let mut consumer = Client::connect(address).await;
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 5, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions }];
    let plain = OffsetCommitRequest { group_id: GROUP.to_owned(), topics, ..Default::default() };
    assert_eq!([producer.stage(5).await, producer.end(COMMIT).await], [GOOD; 2]);

    assert_eq!(producer.stage(9).await, GOOD);
    assert_eq!(ask!(consumer, 8, OffsetCommit, plain).topics[0].partitions[0].error_code, GOOD);
    assert_eq!(producer.end(COMMIT).await, GOOD);
    assert_eq!(committed(&mut consumer, true).await, (GOOD, 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_current_member_stages_offsets_unless_the_producer_names_none() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", NEW).await;
    let join = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "member".to_owned(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };

    let epoch = eventually_async("a member", || async {
        let joined = ask!(Client::connect(address).await, 1, ConsumerGroupHeartbeat, join.clone());
        (joined.error_code == GOOD).then_some(joined.member_epoch)
    })
    .await;

    assert_eq!([producer.stage(1).await, producer.stage_as(2, "member", epoch).await], [GOOD; 2]);
    assert_eq!(producer.stage_as(3, "removed", epoch).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(producer.stage_as(4, "member", epoch + 1).await, ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(producer.end(COMMIT).await, GOOD);
    assert_eq!(committed(&mut producer.client, true).await, (GOOD, 2));
}

/// The node asked for the repetition with error 14, and kafkajs 2.2.4 could never commit offsets again on a new connection:
/// `findings/kafkajs-offsets-retries.sh`.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_connection_must_repeat_its_offsets_and_gets_the_error_after_which_kafkajs_does() {
    let (_node, address) = one_node().await;
    for first_answer in [GOOD, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION] {
        let mut producer = Producer::start(address, "shop", OLD).await;
        assert_eq!([producer.add_group().await, producer.stage(5).await], [GOOD, first_answer]);
        assert_eq!([producer.stage(5).await, producer.end(COMMIT).await], [GOOD; 2]);
    }
}

/// Regression: of two late requests on one connection, the second passed as the repetition of the first.
#[tokio::test(flavor = "multi_thread")]
async fn other_offsets_are_no_repetition() {
    let (_node, address) = one_node().await;
    let mut producer = Producer::start(address, "shop", OLD).await;
    assert_eq!(
        [producer.add_group().await, producer.end(ABORT).await, producer.add_group().await],
        [GOOD; 3]
    );

    let mut other = producer.at(address).await;
    let late = [other.stage(5).await, other.stage(6).await];
    assert_eq!(late, [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION; 2]);
    assert_eq!(other.stage(5).await, GOOD);
}

/// Regression: a raft group remembers 4,096 producers. A forgotten one passed as new, and its late offsets were staged.
#[tokio::test(flavor = "multi_thread")]
async fn late_offsets_are_refused_after_their_producer_was_forgotten() {
    let (_node, address) = one_node().await;
    let abort_as = async |id| {
        let mut producer = Producer::start(address, id, OLD).await;
        assert_eq!([producer.add_group().await, producer.end(ABORT).await], [GOOD; 2]);
        producer
    };
    let mut producer = abort_as("shop").await;
    for round in 0..128 {
        let others = (0..32).map(|number| abort_as(format!("other-{round}-{number}").leak()));
        futures_util::future::join_all(others).await;
    }

    assert_eq!(producer.add_group().await, GOOD);
    let late = producer.at(address).await.stage(5).await;
    assert_eq!(late, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}
