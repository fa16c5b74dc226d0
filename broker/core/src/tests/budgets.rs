//! One user takes all that it can get, and another one still gets something.

use std::time::Duration;

use futures_util::future::join_all;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    ConsumerGroupHeartbeatRequest, ErrorCode, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, SyncGroupRequest,
    SyncGroupRequestAssignment,
};
use tidelog_messages::protocol::AccessRequest;
use tidelog_node::runtime::{Admission, Reservation};
use tidelog_state::groups::METADATA_BYTES_MAX;
use tidelog_state::transactions::PARTS_MAX;
use tidelog_wire::ids::{GroupId, LogId, Partition};

use super::*;
use crate::test_node::{acl, change_access, transactional_batch_of};

const CLIENT: ClientInfo<'_> = ClientInfo { id: "test", host: "here" };

/// The brokers of two users. Each has all rights on what begins with its name, and may read and write `orders`.
async fn tenants(own: &Arc<Broker>) -> [Arc<Broker>; 2] {
    for user in ["user:eve", "user:bob"] {
        let name = user.trim_start_matches("user:");
        for (operations, resource) in [
            ("create,alter", format!("channel:{name}-*")),
            ("read", format!("group:{name}-*")),
            ("write", format!("transaction:{name}-*")),
            ("read,write", "channel:orders".to_owned()),
        ] {
            change_access(own, AccessRequest::Allow(acl(user, operations, &resource))).await;
        }
    }
    ["eve", "bob"].map(|name| own.serve_as(Principal::User(name.to_owned())))
}

async fn is_named(own: &Broker, what: &str) -> bool {
    let health = own.monitoring().health().await.unwrap();
    health.findings.iter().any(|found| found.summary.contains(what) && found.summary.contains("user:eve"))
}

async fn commit(client: &Broker, group: &str, partitions: i32, metadata_bytes: usize) -> ErrorCode {
    let partition = |partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_metadata: Some("x".repeat(metadata_bytes)),
        ..Default::default()
    };
    let partitions = (0..partitions).map(partition).collect();
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic { name: "orders".to_owned(), partitions }],
        ..Default::default()
    };
    client.consumer_groups().commit_offsets(request).await.topics[0].partitions[0].error_code
}

fn join_request(group: &str, member: &str, bytes: usize) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol { name: "range".to_owned(), metadata: vec![0; bytes].into() };
    JoinGroupRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol],
        ..Default::default()
    }
}

async fn join(client: &Broker, group: &str, member: &str, bytes: usize) -> JoinGroupResponse {
    let options = JoinOptions { id_required: false, may_skip: false };
    client.consumer_groups().join(join_request(group, member, bytes), options, CLIENT).await
}

/// Story: one user committed offsets until the raft group was full. No other user could begin a consumer group.
#[tokio::test]
async fn a_user_gets_three_quarters_of_the_offsets_and_its_groups_go_on() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 250, ..new("orders") }).await.unwrap();
    let [eve, bob] = tenants(&own).await;
    let mut codes = Vec::new();
    for number in 0..13 {
        codes.push(commit(&eve, &format!("eve-{number}"), 250, METADATA_BYTES_MAX).await);
    }

    assert_eq!(codes, [vec![ErrorCode::NONE; 12], vec![ErrorCode::INVALID_COMMIT_OFFSET_SIZE]].concat());
    assert_eq!(commit(&eve, "eve-0", 250, METADATA_BYTES_MAX - 1).await, ErrorCode::NONE);
    assert_eq!(commit(&bob, "bob-0", 250, METADATA_BYTES_MAX).await, ErrorCode::NONE);
    assert!(is_named(&own, "bytes of offsets").await);
}

/// Story: one user joined with large subscriptions and left. For half an hour, no other user could join a group.
#[tokio::test]
async fn a_user_gets_three_quarters_of_the_memory_for_members() {
    let (_node, own) = TestNode::start_with_broker().await;
    let [eve, bob] = tenants(&own).await;
    let mut codes = Vec::new();
    for number in 0..5 {
        codes.push(join(&eve, &format!("eve-{number}"), "", 5 << 20).await.error_code);
    }
    assert_eq!(codes, [vec![ErrorCode::NONE; 4], vec![ErrorCode::GROUP_MAX_SIZE_REACHED]].concat());
    assert_eq!(join(&bob, "bob-0", "", 5 << 20).await.error_code, ErrorCode::NONE);
    assert!(is_named(&own, "bytes of members").await);
}

/// Regression: the subscription and the assignments of a rebalance counted as growth. So a user whose share had become
/// smaller lost its running groups at their next rebalance.
#[tokio::test]
async fn a_group_rebalances_after_another_user_has_made_its_share_smaller() {
    let (_node, own) = TestNode::start_with_broker().await;
    let [eve, bob] = tenants(&own).await;
    let sync = async |joined: &JoinGroupResponse| {
        let member_id = joined.member_id.clone();
        let assignment =
            SyncGroupRequestAssignment { member_id: member_id.clone(), assignment: vec![0; 3 << 20].into() };
        let request = SyncGroupRequest {
            group_id: "eve-0".to_owned(),
            generation_id: joined.generation_id,
            member_id,
            assignments: vec![assignment],
            ..Default::default()
        };
        eve.consumer_groups().sync(request).await.error_code
    };

    let first = join(&eve, "eve-0", "", 3 << 20).await;
    assert_eq!(sync(&first).await, ErrorCode::NONE);
    for (client, group) in [(&eve, "eve-1"), (&eve, "eve-2"), (&eve, "eve-3"), (&bob, "bob-0")] {
        assert_eq!(join(client, group, "", 5 << 20).await.error_code, ErrorCode::NONE);
    }
    assert_eq!(join(&eve, "eve-4", "", 0).await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);

    let again = join(&eve, "eve-0", &first.member_id, 3 << 20).await;
    assert_eq!((again.error_code, again.generation_id), (ErrorCode::NONE, first.generation_id + 1));
    assert_eq!(sync(&again).await, ErrorCode::NONE);
}

/// Regression: a join got credit for an instance id that it does not replace, and a heartbeat for the overhead of its topic
/// names. So a member could grow step by step, beyond its share and all limits.
#[tokio::test]
async fn a_member_of_a_user_at_its_share_cannot_grow_in_small_steps() {
    let (_node, own) = TestNode::start_with_broker().await;
    let [eve, bob] = tenants(&own).await;
    change_access(&own, AccessRequest::Allow(acl("user:eve", "describe", "channel:eve-*"))).await;

    let options = JoinOptions { id_required: false, may_skip: false };
    let fixed = JoinGroupRequest { group_instance_id: Some("i".repeat(200)), ..join_request("eve-0", "", 0) };
    let fixed = eve.consumer_groups().join(fixed, options, CLIENT).await;
    let beat = async |member_epoch, topic: &str| {
        let request = ConsumerGroupHeartbeatRequest {
            group_id: "eve-new".to_owned(),
            member_id: "member".to_owned(),
            member_epoch,
            rebalance_timeout_ms: 60_000,
            subscribed_topic_names: Some(vec![topic.to_owned()]),
            topic_partitions: Some(Vec::new()),
            ..Default::default()
        };
        eve.consumer_groups().consumer_heartbeat(request, CLIENT).await
    };

    let epoch = beat(0, "eve-a").await.member_epoch;
    for (client, group) in [(&eve, "eve-1"), (&eve, "eve-2"), (&eve, "eve-3"), (&bob, "bob-0")] {
        assert_eq!(join(client, group, "", 7 << 20).await.error_code, ErrorCode::NONE);
    }

    assert_eq!(
        join(&eve, "eve-0", &fixed.member_id, 100).await.error_code,
        ErrorCode::GROUP_MAX_SIZE_REACHED
    );
    assert_eq!(beat(epoch, "eve-longer").await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(beat(epoch, "eve-b").await.error_code, ErrorCode::NONE);
}

/// Story: one user opened 531 transactions with 1,000 partitions each. For an hour, no other user could begin one.
#[tokio::test]
async fn a_user_gets_three_quarters_of_the_space_for_open_transactions() {
    let (_node, own) = TestNode::start_with_broker().await;
    let generation = own
        .channels()
        .create_channel(NewChannel { partitions: 2_000, ..new("orders") })
        .await
        .unwrap()
        .generation;

    let logs: Vec<_> =
        (0..2_000).map(|partition| LogId { generation, partition: Partition(partition) }).collect();
    let [eve, bob] = tenants(&own).await;
    let session = TransactionSession::default();
    let open = async |client: &Broker, id: &str| {
        let producer = client.transactions().init(id, 600_000, None).await?;
        client.transactions().add_logs(&session, id, producer, &logs).await.map(|()| producer)
    };
    let first = open(&eve, "eve-0").await.unwrap();

    for number in 1..65 {
        open(&eve, &format!("eve-{number}")).await.unwrap();
    }
    assert!(open(&eve, "eve-65").await.unwrap_err().to_string().contains("E2410"));
    eve.transactions().add_logs(&session, "eve-0", first, &logs).await.expect("these have joined");
    open(&bob, "bob-0").await.unwrap();
    assert!(is_named(&own, "bytes of open transactions").await);
}

#[tokio::test]
async fn a_user_cannot_create_or_add_all_partitions_of_the_cluster() {
    let (_node, own) = TestNode::start_with_broker().await;
    let [eve, bob] = tenants(&own).await;
    eve.channels().create_channel(new("eve-first")).await.unwrap();

    let large = (0..10).map(|number| NewChannel { partitions: 3_750, ..new(&format!("eve-{number}")) });
    let refused = eve
        .channels()
        .create_channels(large.collect(), ChannelStart::Continue, &NewSettings::default())
        .await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("would have 37502 partitions, but its share of the cluster is 37500"),
        "{refused}"
    );

    let refused = eve.channels().set_partitions("eve-first", 40_000).await.unwrap_err().to_string();
    assert!(refused.contains("would have 40000 partitions"), "{refused}");
    bob.channels().create_channel(new("bob-first")).await.unwrap();
    assert!(is_named(&own, "partitions").await);
}

fn request_for(partitions: std::ops::Range<i32>, records: &Bytes) -> Vec<PartitionBatch<'static>> {
    let channel = ChannelRef::Name("orders");
    partitions.map(|partition| PartitionBatch::new(channel, partition, records.clone())).collect()
}

/// Story: one user sent more than the disk could take. The node then refused the appends of all users alike.
#[tokio::test]
async fn a_flood_of_small_or_large_batches_leaves_space_for_the_appends_of_another_user() {
    let (_node, own) = TestNode::start_with_broker().await;
    let log = channel(&own, "orders").await;
    let [eve, bob] = tenants(&own).await;
    for (bytes, flood, modest) in [(1, 1_000, 40), (1_000_000, 100, 8)] {
        let batch = batch_of(&[&"x".repeat(bytes)]);
        let send = |client: &Arc<Broker>, count| {
            join_all((0..count).map(|_| client.records().produce(log, batch.clone())))
        };
        let _flood = send(&eve, flood);
        let modest = send(&bob, modest);
        assert_eq!(modest.await.into_iter().find_map(Result::err), None, "batches of {bytes} bytes");
    }
}

#[tokio::test]
async fn a_lone_user_may_fill_a_connection_with_appends() {
    let (_node, own) = TestNode::start_with_broker().await;
    let log = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let produced = join_all((0..256).map(|_| eve.records().produce(log, batch_of(&["x"])))).await;
    assert_eq!(produced.into_iter().find_map(Result::err), None);
}

#[tokio::test]
async fn a_batch_that_is_larger_than_the_share_passes_if_its_user_has_no_other() {
    let (_node, own) = TestNode::start_with_broker().await;
    let [eve, bob] = tenants(&own).await;
    let admit = |client: &Broker, bytes| {
        client.records().admit_append(own.open().unwrap(), &mut Admission::default(), GroupId(1), bytes)
    };
    let _flood = admit(&eve, 48 << 20).unwrap();
    let _large = admit(&bob, 13 << 20).unwrap();
    admit(&bob, 1).unwrap_err();
}

#[tokio::test]
async fn a_wide_request_passes_as_a_whole_and_stops_no_other_user_or_administrator() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 400, ..new("orders") }).await.unwrap();
    let [eve, bob] = tenants(&own).await.map(|client| client.records().pipeline());
    let wide = eve.produce(None, request_for(0..400, &batch_of(&["eve"])), LIMITS.request).await;
    let single = bob.produce(None, request_for(0..1, &batch_of(&["bob"])), LIMITS.request).await;
    let log = own.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Write).unwrap();
    own.records().produce(log, batch_of(&["administrator"])).await.unwrap();
    for produced in [single.await, wide.await].concat() {
        produced.result.unwrap().unwrap();
    }
}

/// Takes places in the queue, as the appends for a raft group that makes no progress do.
fn stalled(own: &Broker, client: &Broker, count: usize) -> Vec<Option<Reservation>> {
    let admit = |_| {
        client.records().admit_append(own.open().unwrap(), &mut Admission::Admitted, GroupId(1), 1).unwrap()
    };
    (0..count).map(admit).collect()
}

/// Regression: all batches of a request entered the queue at once. Beside first writes to thousands of partitions, the append
/// of another user timed out.
#[tokio::test]
async fn the_batches_of_a_wide_request_wait_for_space_and_its_producer_can_retry_the_late_ones() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 100, ..new("orders") }).await.unwrap();
    let [eve, _] = tenants(&own).await;
    let producer = eve.transactions().init("eve-0", 600_000, None).await.unwrap();
    let pipeline = eve.records().pipeline();
    let send = async |partitions, within| {
        let request = request_for(partitions, &transactional_batch_of(producer, "eve"));
        pipeline
            .produce(Some(TransactionContext { id: "eve-0", protocol: Protocol::New }), request, within)
            .await
            .await
    };

    let log =
        |partition| own.channels().find_log(ChannelRef::Name("orders"), partition, Operation::Write).unwrap();
    let end = |partition| own.open().unwrap().reader(log(partition)).unwrap().end().get();

    // One place is left for wide requests.
    let _stalled = stalled(&own, &eve, 193);
    let plain = eve.records().pipeline();
    let late = plain.produce(None, request_for(0..100, &batch_of(&["late"])), Duration::ZERO).await.await;
    assert_eq!(late.last().unwrap().result, None);
    own.records().produce(log(0), batch_of(&["behind all proposals"])).await.unwrap();
    assert_eq!([0, 99].map(end), [2, 0]);

    send(50..100, Duration::from_millis(20)).await;
    for produced in send(50..100, LIMITS.request).await {
        produced.result.unwrap().unwrap();
    }
    assert_eq!([50, 75, 99].map(end), [1, 1, 1]);
}

/// Regression: three producers of librdkafka with `acks=0` filled their share for a moment, and lost records on a healthy node.
#[tokio::test]
async fn a_client_that_cannot_retry_waits_for_space_where_another_one_is_refused() {
    let (_node, own) = TestNode::start_with_broker().await;
    let _ = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let pipeline = eve.records().pipeline();
    let full = stalled(&own, &eve, 258);
    let within = Duration::from_secs(1);
    let send = async || pipeline.produce(None, request_for(0..1, &batch_of(&["x"])), within).await.await;
    assert!(matches!(send().await[0].result, Some(Err(BrokerError::Propose(ProposeError::Busy { .. })))));

    pipeline.client_cannot_retry();
    let (produced, ()) = tokio::join!(send(), async { drop(full) });
    produced[0].result.clone().unwrap().unwrap();
}

/// Regression: if the disks were slower than their load, Kafka producers got `NOT_ENOUGH_REPLICAS`.
#[tokio::test]
async fn a_narrow_request_waits_for_a_place_and_for_bytes() {
    let (_node, own) = TestNode::start_with_broker().await;
    let _ = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let pipeline = eve.records().pipeline();
    for (count, bytes) in [(258, 1), (1, 60 << 20)] {
        let admit = |_| {
            eve.records()
                .admit_append(own.open().unwrap(), &mut Admission::Admitted, GroupId(1), bytes)
                .unwrap()
        };
        let full: Vec<_> = (0..count).map(admit).collect();

        // Regression: a request with half of the node's time did not wait.
        let mut proposed =
            Box::pin(pipeline.produce(None, request_for(0..1, &batch_of(&["x"])), LIMITS.request / 2));
        assert!(futures_util::FutureExt::now_or_never(&mut proposed).is_none(), "{count} appends");
        drop(full);
        proposed.await.await[0].result.clone().unwrap().unwrap();
    }
}

/// Regression: small batches took each byte that became free, and the large one at the head of the line starved.
#[tokio::test]
async fn a_small_batch_does_not_overtake_a_waiting_one_of_its_user() {
    let (_node, own) = TestNode::start_with_broker().await;
    let _ = channel(&own, "orders").await;
    let [eve, bob] = tenants(&own).await;
    let nearly_full = eve
        .records()
        .admit_append(own.open().unwrap(), &mut Admission::Admitted, GroupId(1), (48 << 20) - 1_000)
        .unwrap();
    let send = async |client: &Arc<Broker>, bytes: usize| {
        let pipeline = client.records().pipeline();
        let request = request_for(0..1, &batch_of(&[&"x".repeat(bytes)]));
        let mut produced = pipeline.produce(None, request, LIMITS.request).await.await;
        produced.remove(0).result.unwrap().unwrap().base_offset.get()
    };

    let mut large = Box::pin(send(&eve, 2_000));
    let mut small = Box::pin(send(&eve, 1));
    assert!(futures_util::FutureExt::now_or_never(&mut large).is_none());
    assert!(futures_util::FutureExt::now_or_never(&mut small).is_none());
    assert_eq!(send(&bob, 1).await, 0);
    drop(nearly_full);
    assert_eq!(tokio::join!(large, small), (1, 2));
}

/// Regression: `acks=0` needed more free space than other producers, which kept the share fuller than that.
#[tokio::test]
async fn a_client_that_cannot_retry_may_use_the_whole_share() {
    let (_node, own) = TestNode::start_with_broker().await;
    let _ = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let pipeline = eve.records().pipeline();
    pipeline.client_cannot_retry();

    for (count, bytes) in [(200, 1), (1, 40 << 20)] {
        let admit = |_| {
            eve.records()
                .admit_append(own.open().unwrap(), &mut Admission::Admitted, GroupId(1), bytes)
                .unwrap()
        };
        let _held: Vec<_> = (0..count).map(admit).collect();
        let proposed = Box::pin(pipeline.produce(None, request_for(0..1, &batch_of(&["x"])), LIMITS.request));
        let answer = tokio::time::timeout(LIMITS.request, proposed).await.expect("it has found space");
        answer.await[0].result.clone().unwrap().unwrap();
    }
}

/// Regression: the limit of bytes and the deadline of the request refused batches with `acks=0`, and nobody sent them again.
#[tokio::test]
async fn a_client_that_cannot_retry_waits_for_bytes_beyond_its_deadline() {
    let (_node, own) = TestNode::start_with_broker().await;
    let _ = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let full = eve
        .records()
        .admit_append(own.open().unwrap(), &mut Admission::Admitted, GroupId(1), 60 << 20)
        .unwrap();
    let pipeline = eve.records().pipeline();

    pipeline.client_cannot_retry();
    let mut proposed = Box::pin(pipeline.produce(None, request_for(0..1, &batch_of(&["x"])), Duration::ZERO));
    assert!(futures_util::FutureExt::now_or_never(&mut proposed).is_none());
    drop(full);
    proposed.await.await[0].result.clone().unwrap().unwrap();
}

#[tokio::test]
async fn a_wide_request_of_an_administrator_waits_for_space_too() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 1_000, ..new("orders") }).await.unwrap();
    let pipeline = own.records().pipeline();
    let request = || request_for(0..1_000, &batch_of(&["x"]));
    drop(pipeline.produce(None, request(), Duration::ZERO).await);
    let produced = pipeline.produce(None, request(), LIMITS.request).await.await;
    assert_eq!(produced.last().unwrap().result.clone().unwrap().unwrap().base_offset.get(), 0);
}

/// Such a user is never refused.
#[tokio::test]
async fn a_user_is_named_if_its_wide_request_fills_its_share_for_seconds() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 100, ..new("orders") }).await.unwrap();
    let [eve, _] = tenants(&own).await;
    let pipeline = eve.records().pipeline();
    let log = own.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Write);
    let _stalled = stalled(&own, &eve, 194);
    let waiting = pipeline.produce(None, request_for(0..100, &batch_of(&["eve"])), LIMITS.request);
    let named = async {
        eve.records().produce(log.unwrap(), batch_of(&["a narrow request still has space"])).await.unwrap();
        eventually_async("the verdict names the limit", async || is_named(&own, "waiting appends").await)
            .await;
    };

    tokio::select! {
        biased;
        _ = waiting => panic!("the request has found space, or its time has ended"),
        () = named => {}
    }
}

/// A client that does not read its answers has futures that nobody polls.
#[tokio::test]
async fn an_append_frees_its_share_although_nobody_takes_the_answer() {
    let (_node, own) = TestNode::start_with_broker().await;
    let log = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    let mut unread = Vec::new();
    for _ in 0..4 {
        unread.extend((0..100).map(|_| eve.records().produce(log, batch_of(&["unread"]))));
        eve.records().produce(log, batch_of(&["read"])).await.unwrap();
    }
}

/// Regression: with `timeout_ms` 0, a user freed its share at once, and its entries filled the node.
#[tokio::test]
async fn an_append_keeps_its_share_although_its_client_gives_up() {
    let (_node, own) = TestNode::start_with_broker().await;
    let log = channel(&own, "orders").await;
    let [eve, _] = tenants(&own).await;
    for _ in 0..300 {
        drop(eve.records().produce(log, batch_of(&["given up"])));
    }

    let refused = eve.records().produce(log, batch_of(&["one more"])).await.unwrap_err();
    assert!(matches!(refused, BrokerError::Propose(ProposeError::Busy { .. })), "{refused}");
}

#[tokio::test]
async fn a_user_gets_three_quarters_of_the_open_transactions_of_a_raft_group() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 16, ..new("orders") }).await.unwrap();
    let [eve, bob] = tenants(&own).await;
    let open = async |client: &Arc<Broker>, id: String, partition: i32| {
        let records = transactional_batch_of(client.transactions().init(&id, 3_600_000, None).await?, "x");
        let pipeline = client.records().pipeline();
        let request = request_for(partition..partition + 1, &records);
        let produced = pipeline
            .produce(Some(TransactionContext { id: &id, protocol: Protocol::New }), request, LIMITS.request)
            .await;
        produced.await.remove(0).result.unwrap()
    };

    for round in 1..PARTS_MAX / 4 * 3 / 16 {
        let opened = (0..16).map(|partition| open(&eve, format!("eve-{round}-{partition}"), partition));
        assert_eq!(join_all(opened).await.into_iter().find_map(Result::err), None, "round {round}");
    }

    // A transaction counts twice from its entry until its request ends. So the last ones that fit come one at a time.
    for partition in 0..16 {
        open(&eve, format!("eve-0-{partition}"), partition).await.unwrap();
    }
    assert!(open(&eve, "eve-last".to_owned(), 0).await.unwrap_err().to_string().contains("E2410"));
    open(&bob, "bob-0".to_owned(), 0).await.unwrap();
    assert!(is_named(&own, "open transactions in one raft group").await);
}

/// The batches of a request are proposed by raft group, and so in another order.
#[tokio::test]
async fn each_batch_of_a_run_gets_its_own_result() {
    let (_node, own) = TestNode::start_with_broker().await;
    own.channels().create_channel(NewChannel { partitions: 100, ..new("orders") }).await.unwrap();
    let [eve, _] = tenants(&own).await;
    let mut request = request_for(0..102, &Bytes::new());
    for (records, batch) in (1..).zip(&mut request) {
        batch.records = batch_of(&vec!["x"; records]);
    }

    request[7].records.truncate(30);
    request[101].partition = 3;
    let produced = eve.records().pipeline().produce(None, request, LIMITS.request).await.await;
    for (place, produced) in (0..).zip(produced) {
        match (place, produced.result.unwrap()) {
            (7, Err(BrokerError::InvalidBatch { .. }))
            | (100, Err(BrokerError::UnknownLog { .. }))
            | (101, Err(BrokerError::InvalidRequest { .. })) => {}
            (0..7 | 8..100, Ok(stored)) => {
                assert_eq!((stored.base_offset.get(), stored.last_offset.get()), (0, place));
                assert_eq!(own.open().unwrap().reader(produced.log.unwrap()).unwrap().end().get(), place + 1);
            }
            other => panic!("{other:?}"),
        }
    }
}
