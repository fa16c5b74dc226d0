//! Share groups over real connections: what no real client sends. `cargo xtask kafka-clients -k queues` runs those.

use tidelog_wire::ids::ChannelUuid;

use super::administration::{create, topic};
use super::*;
use crate::kafka_client::share::{GROUP, Member};

const ACCEPT: &[i8] = &[1];
const RELEASE: &[i8] = &[2];
const OPEN: i32 = 0;
const CLOSE: i32 = -1;

/// One node with a topic of one partition, which takes delayed records. [`GROUP`] has its first 10 records ready.
struct Scene {
    _cluster: Cluster,
    address: SocketAddr,
    topic: ChannelUuid,
}

impl Scene {
    async fn start() -> Self {
        let (cluster, addresses) = start_alone().await;
        let address = addresses[0];
        let settings = [("delivery.delay.enable", "true"), ("retention.ms", "3600000")];
        let topic = create(&[address], vec![topic(TOPIC, 1, &settings)]).await[0].topic_id;
        let scene = Self { _cluster: cluster, address, topic };
        let joined = scene.member("first").await.join(GROUP, TOPIC).await;
        assert_eq!(joined.assignment.unwrap().topic_partitions[0].partitions, [0]);
        assert_eq!(scene.produce(numbered(0..10)).await.error_code, ErrorCode::NONE);
        scene
    }

    /// A member with a new connection.
    async fn member(&self, id: &'static str) -> Member {
        Member { client: Client::connect(self.address).await, id, topic: self.topic }
    }

    async fn produce(&self, batch: Bytes) -> PartitionProduceResponse {
        produced(Client::connect(self.address).await.ask(9, Request::Produce(produce(0, batch, -1))).await)
    }
}

/// Locks up to `count` records. Returns the offset and the delivery count of each.
async fn lock(member: &mut Member, epoch: i32, count: i32) -> Vec<(i64, i16)> {
    locked(&member.fetch(epoch, count, 30_000, &[]).await)
}

fn locked(answer: &ShareFetchResponse) -> Vec<(i64, i16)> {
    assert_eq!(answer.error_code, ErrorCode::NONE, "{answer:?}");
    let found = &answer.responses[0].partitions[0];
    assert_eq!((found.error_code, found.acknowledge_error_code), (ErrorCode::NONE, ErrorCode::NONE));

    let each = |one: &AcquiredRecords| {
        (one.first_offset..=one.last_offset).zip(std::iter::repeat(one.delivery_count))
    };
    let locked: Vec<_> = found.acquired_records.iter().flat_map(each).collect();
    let sent = records(found.records.clone().joined()).into_iter().map(|(offset, _)| offset.cast_signed());
    assert!(sent.eq(locked.iter().map(|(offset, _)| *offset)), "only the locked records are sent");
    locked
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_session_counts_its_requests_on_all_connections_until_it_is_closed() {
    let scene = Scene::start().await;
    let mut one = scene.member("a").await;
    let mut second = scene.member("a").await;
    assert_eq!(one.fetch(1, 0, 0, &[]).await.error_code, ErrorCode::SHARE_SESSION_NOT_FOUND);
    assert_eq!(one.fetch(OPEN, 0, 0, &[(0, 0, ACCEPT)]).await.error_code, ErrorCode::INVALID_REQUEST);
    assert_eq!(lock(&mut one, OPEN, 3).await, [(0, 1), (1, 1), (2, 1)]);

    for wrong in [OPEN, 2, -2] {
        assert_eq!(one.acknowledge(wrong, &[(1, 1, ACCEPT)]).await, ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    }
    assert_eq!(second.acknowledge(1, &[(0, 0, ACCEPT)]).await, ErrorCode::NONE);
    assert_eq!(one.fetch(1, 0, 0, &[]).await.error_code, ErrorCode::INVALID_SHARE_SESSION_EPOCH);

    assert_eq!(locked(&one.fetch(OPEN, 0, 0, &[]).await), [], "a reopened session keeps its locks");
    assert_eq!(locked(&one.fetch(CLOSE, 5, 0, &[(2, 2, ACCEPT)]).await), []);
    assert_eq!(one.acknowledge(1, &[(1, 1, ACCEPT)]).await, ErrorCode::SHARE_SESSION_NOT_FOUND);
    assert_eq!(lock(&mut one, OPEN, 1).await, [(1, 2)], "the only record that was not accepted");
    assert_eq!(one.acknowledge(CLOSE, &[]).await, ErrorCode::NONE);
    assert_eq!(lock(&mut second, OPEN, 1).await, [(1, 3)], "a session that was opened again ends, too");
}

/// Regression: the waiting fetch of a dead worker kept its session alive, and locked the next records for it.
#[tokio::test(flavor = "multi_thread")]
async fn locks_end_with_the_connection_that_has_opened_the_session() {
    let scene = Scene::start().await;
    let mut opener = scene.member("a").await;
    let mut second = scene.member("a").await;
    let mut other = scene.member("b").await;
    assert_eq!(lock(&mut opener, OPEN, 10).await.len(), 10);
    assert_eq!(second.acknowledge(1, &[(1, 9, ACCEPT)]).await, ErrorCode::NONE);
    drop(second);
    assert_eq!(locked(&other.fetch(OPEN, 10, 200, &[]).await), []);

    // A worker that dies usually waits for further records.
    opener.client.send(2, &Request::ShareFetch(opener.request(2, 10, 30_000, &[]))).await;
    drop(opener);
    assert_eq!(locked(&other.fetch(1, 10, 20_000, &[]).await), [(0, 2)], "before the lock expires");
    assert_eq!(scene.produce(numbered(10..11)).await.base_offset, 10);
    assert_eq!(locked(&other.fetch(2, 10, 30_000, &[(0, 0, ACCEPT)]).await), [(10, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledgements_with_a_foreign_record_or_a_malformed_range_change_nothing() {
    let scene = Scene::start().await;
    let mut one = scene.member("a").await;
    let mut other = scene.member("b").await;
    assert_eq!(lock(&mut one, OPEN, 2).await, [(0, 1), (1, 1)]);
    assert_eq!(lock(&mut other, OPEN, 1).await, [(2, 1)]);

    let foreign = ErrorCode::INVALID_RECORD_STATE;
    let malformed = ErrorCode::INVALID_REQUEST;
    let refused = [
        ((2, 2, ACCEPT), foreign),
        ((3, 3, ACCEPT), foreign),
        ((99, 99, ACCEPT), foreign),
        ((0, 1, RELEASE), malformed),
        ((1, 0, ACCEPT), malformed),
        ((-1, -1, ACCEPT), malformed),
        ((1, i64::MAX, ACCEPT), malformed),
        ((1, 1, &[]), malformed),
        ((1, 1, &[1, 1]), malformed),
        ((1, 1, &[5]), malformed),
    ];

    let mut epochs = 1..;
    for ((range, code), epoch) in refused.into_iter().zip(&mut epochs) {
        assert_eq!(one.acknowledge(epoch, &[(0, 0, ACCEPT), range]).await, code, "{range:?}");
    }

    assert_eq!(other.acknowledge(1, &[(2, 2, ACCEPT)]).await, ErrorCode::NONE);
    let in_any_order = [(2, 2, RELEASE), (0, 1, &[2, 1])];
    let again = one.fetch(epochs.start, 2, 30_000, &in_any_order).await;
    assert_eq!(locked(&again), [(0, 2)], "a finished record is no error, and stays finished");
    assert_eq!(lock(&mut one, epochs.start + 1, 1).await, [(3, 1)]);
}

/// Regression: a clean close counted as a crash. The successor got each of its records alone, and the fifth close made them dead
/// letters.
#[tokio::test(flavor = "multi_thread")]
async fn the_records_of_a_closed_session_come_again_as_one_batch_and_have_not_failed() {
    let scene = Scene::start().await;
    assert_eq!(scene.produce(numbered(10..200)).await.error_code, ErrorCode::NONE);
    for (id, deliveries) in ["a", "b", "c", "d", "e", "f", "g"].into_iter().zip(1..) {
        let mut member = scene.member(id).await;
        let expected: Vec<_> = (0..200).map(|offset| (offset, deliveries)).collect();
        assert_eq!(lock(&mut member, OPEN, 500).await, expected);
        assert_eq!(member.acknowledge(CLOSE, &[]).await, ErrorCode::NONE);
    }
}

/// Regression: a node answered a close before it had stored the release. A reset right after it got
/// `NON_EMPTY_GROUP`.
#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_can_be_reset_once_the_close_of_its_last_session_is_answered() {
    let scene = Scene::start().await;
    // The release of many locks can take longer than the next request.
    assert_eq!(scene.produce(numbered(10..2000)).await.error_code, ErrorCode::NONE);
    let mut member = scene.member("first").await;
    let leave = ShareGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: member.id.to_owned(),
        member_epoch: -1,
        ..Default::default()
    };
    assert_eq!(ask!(member.client, 1, ShareGroupHeartbeat, leave).error_code, ErrorCode::NONE);

    let partitions = vec![AlterShareOffsetsPartition { partition_index: 0, start_offset: 0 }];
    let topics = vec![AlterShareOffsetsTopic { topic_name: TOPIC.to_owned(), partitions }];
    let reset = AlterShareGroupOffsetsRequest { group_id: GROUP.to_owned(), topics };
    eventually_async("the coordinator knows that the group has no members", async || {
        let code = ask!(member.client, 0, AlterShareGroupOffsets, reset.clone()).error_code;
        (code == ErrorCode::NONE).then_some(())
    })
    .await;

    for closes_with_fetch in [false, true].repeat(15) {
        assert!(!lock(&mut member, OPEN, 2000).await.is_empty());
        let closed = if closes_with_fetch {
            member.fetch(CLOSE, 0, 0, &[]).await.error_code
        } else {
            member.acknowledge(CLOSE, &[]).await
        };
        assert_eq!(closed, ErrorCode::NONE);

        let answer = ask!(member.client, 0, AlterShareGroupOffsets, reset.clone());
        assert_eq!(answer.error_code, ErrorCode::NONE, "closed with a fetch: {closes_with_fetch}");
        assert_eq!(answer.responses[0].partitions[0].error_code, ErrorCode::NONE);
    }
}

/// Regression: a group left the list with its last offsets, so Kafka's tool refused to delete it.
#[tokio::test(flavor = "multi_thread")]
async fn a_share_group_without_offsets_is_listed_and_described_until_it_is_deleted() {
    let scene = Scene::start().await;
    let name = || "emptied".to_owned();
    let mut client = Client::connect(scene.address).await;
    let alter = || async {
        let partitions = vec![AlterShareOffsetsPartition { partition_index: 0, start_offset: 0 }];
        let topics = vec![AlterShareOffsetsTopic { topic_name: TOPIC.to_owned(), partitions }];
        let request = AlterShareGroupOffsetsRequest { group_id: name(), topics };
        let answer = ask!(Client::connect(scene.address).await, 0, AlterShareGroupOffsets, request);
        (answer.error_code == ErrorCode::NONE).then_some(())
    };

    eventually_async("the group has offsets", alter).await;
    // A new coordinator does not know the members for a moment.
    let delete = || async {
        let topics = vec![DeleteShareOffsetsTopic { topic_name: TOPIC.to_owned() }];
        let request = DeleteShareGroupOffsetsRequest { group_id: name(), topics };
        ask!(Client::connect(scene.address).await, 0, DeleteShareGroupOffsets, request).responses.pop()
    };
    assert_eq!(eventually_async("the coordinator answers", delete).await.error_code, ErrorCode::NONE);

    let request = DescribeShareGroupOffsetsRequest {
        groups: vec![ShareOffsetsGroup { group_id: name(), topics: None }],
    };
    let offsets = ask!(client, 0, DescribeShareGroupOffsets, request).groups.remove(0);
    assert_eq!((offsets.error_code, offsets.topics.len()), (ErrorCode::NONE, 0));

    for (code, state) in [(ErrorCode::NONE, Some("Empty")), (ErrorCode::GROUP_ID_NOT_FOUND, None)] {
        let listed = ask!(client, 5, ListGroups, ListGroupsRequest::default()).groups;
        assert_eq!(
            listed.iter().find(|group| group.group_id == name()).map(|group| group.group_state.as_str()),
            state
        );
        let request = ShareGroupDescribeRequest { group_ids: vec![name()], ..Default::default() };
        assert_eq!(ask!(client, 1, ShareGroupDescribe, request).groups[0].error_code, code);
        let request = DeleteGroupsRequest { groups_names: vec![name()] };
        assert_eq!(ask!(client, 2, DeleteGroups, request).results[0].error_code, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_a_malformed_or_distant_delivery_time_is_refused() {
    let scene = Scene::start().await;
    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let batch = |time: Option<&str>| {
        let mut builder = BatchBuilder::new(Codec::Lz4, BuilderLimits::default());
        for headers in [&[][..], &[(&b"tidelog-deliver-at"[..], time.map(str::as_bytes))]] {
            assert_eq!(
                builder.push(TimestampMs(now), None, Some(b"job"), headers).unwrap(),
                PushOutcome::Taken
            );
        }
        builder.build(None).unwrap().into_bytes()
    };

    let [soon, distant] = [1_800_000, 7_200_000].map(|ms| (now + ms).to_string());
    for time in [None, Some(""), Some("soon"), Some("-1"), Some("1.5"), Some(&"9".repeat(19)), Some(&distant)]
    {
        let refused = scene.produce(batch(time)).await;
        assert_eq!(refused.error_code, ErrorCode::INVALID_RECORD, "{time:?}");
        assert!(refused.error_message.unwrap().starts_with("E2432"));
    }

    assert_eq!(scene.produce(batch(Some(&soon))).await.base_offset, 10);
    assert_eq!(lock(&mut scene.member("a").await, OPEN, 20).await.len(), 11, "all but the delayed record");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_belongs_to_a_share_group_or_to_a_consumer_group() {
    let scene = Scene::start().await;
    let mut member = scene.member("a").await;
    let commit = async |group: &str| {
        let topic = OffsetCommitRequestTopic {
            name: TOPIC.to_owned(),
            partitions: vec![OffsetCommitRequestPartition::default()],
        };
        let request =
            OffsetCommitRequest { group_id: group.to_owned(), topics: vec![topic], ..Default::default() };
        ask!(Client::connect(scene.address).await, 8, OffsetCommit, request).topics[0].partitions[0]
            .error_code
    };

    eventually_async("a consumer group", || async {
        (commit("readers").await == ErrorCode::NONE).then_some(())
    })
    .await;
    let refused = member.join("readers", TOPIC).await;
    assert_eq!(refused.error_code, ErrorCode::GROUP_ID_NOT_FOUND);
    assert!(refused.error_message.unwrap().starts_with("E2433"));

    assert_eq!(commit(GROUP).await, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let classic = JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: 10_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata: Bytes::new() }],
        ..Default::default()
    };

    assert_eq!(ask!(member.client, 5, JoinGroup, classic).error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let mut listed = ask!(member.client, 5, ListGroups, ListGroupsRequest::default()).groups;
    listed.retain(|group| group.group_type == "Share");
    assert_eq!(listed.iter().map(|group| &group.group_id).collect::<Vec<_>>(), [GROUP]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_fetch_counts_for_the_quota_of_consumers() {
    let scene = Scene::start().await;
    assert_eq!(scene.produce(numbered(10..1000)).await.error_code, ErrorCode::NONE);
    let mut member = scene.member("a").await;
    assert_eq!(member.fetch(OPEN, 1, 30_000, &[]).await.throttle_time_ms, 0);
    quotas::set_rates(scene.address, Some(1.0)).await;
    let throttled = member.fetch(1, 1000, 30_000, &[]).await;
    assert!(throttled.throttle_time_ms > 0 && (1..999).contains(&locked(&throttled).len()), "{throttled:?}");
    assert_eq!(member.acknowledge(2, &[(0, 0, ACCEPT)]).await, ErrorCode::NONE, "in spite of the debt");
}

/// Regression: a session kept any number of invented partitions, and each empty fetch got an error for all of them.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_with_too_many_failed_partitions_must_be_opened_again_and_keeps_its_locks() {
    let scene = Scene::start().await;
    let mut member = scene.member("a").await;
    assert_eq!(lock(&mut member, OPEN, 1).await, [(0, 1)]);
    for (epoch, invented) in [(1, 1..=1_000), (2, 1_001..=1_001)] {
        let mut request = member.request(epoch, 1, 0, &[]);
        let partition = |partition_index| SharePartition { partition_index, ..Default::default() };
        request.topics[0].partitions.extend(invented.map(partition));
        assert_eq!(ask!(member.client, 2, ShareFetch, request).error_code, ErrorCode::NONE);
    }

    assert_eq!(member.fetch(3, 1, 0, &[]).await.error_code, ErrorCode::SHARE_SESSION_NOT_FOUND);
    assert_eq!(member.fetch(OPEN, 1, 0, &[]).await.responses[0].partitions.len(), 1);
    assert_eq!(member.acknowledge(1, &[(0, 0, ACCEPT)]).await, ErrorCode::NONE);
}
