//! Requests of Kafka clients about groups, at a real node.

use std::cell::Cell;
use std::sync::Arc;

use tidelog_messages::access::{Operation, Principal};
use tidelog_messages::kafka::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, DescribeGroupsRequest,
    ErrorCode, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest,
    ListGroupsRequest, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic, Request, SyncGroupRequest,
};
use tidelog_messages::protocol::{AccessRequest, NewChannel};
use tidelog_wire::ids::NodeId;

use tidelog_broker::test_node::{LIMITS, TestNode, acl, change_access};
use tidelog_broker::{Broker, ClientInfo};

use super::{describe_groups, find_coordinator, offset_fetch};

/// A node with the topic `orders`.
async fn start() -> (TestNode, Arc<Broker>) {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    let new = NewChannel { name: "orders".to_owned(), partitions: 1, replicas: None, segment_bytes: None };
    broker.channels().create_channel(new).await.unwrap();
    (node, broker)
}

/// Commits offset 5 of `orders` for `billing`.
fn commit_request() -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset: 5, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "orders".to_owned(), partitions }];
    OffsetCommitRequest {
        group_id: billing(),
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    }
}

async fn commit(broker: &Broker) {
    let response = broker.consumer_groups().commit_offsets(commit_request()).await;
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);
}

fn billing() -> String {
    "billing".to_owned()
}

/// Requests about the group `billing` and the topic `orders`, with their version and the operations that
/// they need on the group and on the topic.
fn requests() -> Vec<(i16, Request, Operation, Option<Operation>)> {
    use Operation::{Delete, Describe, Read};
    let name = || "orders".to_owned();
    let fetched = || Some(vec![OffsetFetchRequestTopic { name: name(), partition_indexes: vec![0] }]);
    let deleted = vec![OffsetDeleteRequestTopic {
        name: name(),
        partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
    }];
    let group = OffsetFetchRequestGroup { group_id: billing(), topics: fetched(), ..Default::default() };
    let one = OffsetFetchRequest { group_id: billing(), topics: fetched(), ..Default::default() };
    let many = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    let find = FindCoordinatorRequest { key: billing(), ..Default::default() };
    let find_many = FindCoordinatorRequest { coordinator_keys: vec![billing()], ..Default::default() };
    let join = JoinGroupRequest { group_id: billing(), ..Default::default() };
    let sync = SyncGroupRequest { group_id: billing(), ..Default::default() };
    let heartbeat = HeartbeatRequest { group_id: billing(), ..Default::default() };
    let leave = LeaveGroupRequest { group_id: billing(), ..Default::default() };
    let consumer = ConsumerGroupHeartbeatRequest {
        group_id: billing(),
        member_id: "unknown".to_owned(),
        member_epoch: 7,
        subscribed_topic_names: Some(vec![name()]),
        ..Default::default()
    };

    let describe_consumers =
        ConsumerGroupDescribeRequest { group_ids: vec![billing()], ..Default::default() };
    let describe = DescribeGroupsRequest { groups: vec![billing()], ..Default::default() };
    let delete_offsets = OffsetDeleteRequest { group_id: billing(), topics: deleted };
    vec![
        (2, Request::FindCoordinator(find), Describe, None),
        (4, Request::FindCoordinator(find_many), Describe, None),
        (9, Request::JoinGroup(join), Read, None),
        (5, Request::SyncGroup(sync), Read, None),
        (4, Request::Heartbeat(heartbeat), Read, None),
        (1, Request::LeaveGroup(leave), Read, None),
        (1, Request::ConsumerGroupHeartbeat(consumer), Read, Some(Describe)),
        (1, Request::ConsumerGroupDescribe(describe_consumers), Describe, None),
        (8, Request::OffsetCommit(commit_request()), Read, Some(Read)),
        (7, Request::OffsetFetch(one), Describe, Some(Describe)),
        (8, Request::OffsetFetch(many), Describe, Some(Describe)),
        (0, Request::OffsetDelete(delete_offsets), Delete, Some(Read)),
        (5, Request::DescribeGroups(describe), Describe, None),
        (2, Request::DeleteGroups(DeleteGroupsRequest { groups_names: vec![billing()] }), Delete, None),
    ]
}

/// The answer to a client, as text.
async fn answer(client: &Broker, version: i16, request: &Request) -> String {
    let info = ClientInfo { id: "", host: "/127.0.0.1" };
    let address = |_| Some(("127.0.0.1".to_owned(), 9092));
    let answer = super::answer(client, version, request.clone(), info, address).await;
    format!("{:?}", answer.unwrap())
}

#[tokio::test]
async fn each_request_needs_its_operations_on_the_group_and_on_the_topic() {
    let (_node, own) = start().await;
    let refusal = |code: ErrorCode| format!("{code:?}");
    let no_group = refusal(ErrorCode::GROUP_AUTHORIZATION_FAILED);
    let no_topic = refusal(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    for granted in Operation::ALL {
        // One client has a single operation on the group, the other one on the topic.
        for (user, group, topic) in [("member", granted.name(), "all"), ("reader", "all", granted.name())] {
            let principal = format!("user:{user}-{}", granted.name());
            for rule in [acl(&principal, group, "group:billing"), acl(&principal, topic, "channel:orders")] {
                change_access(&own, AccessRequest::Allow(rule)).await;
            }
        }

        let client = |user: &str| own.serve_as(Principal::User(format!("{user}-{}", granted.name())));
        let member = client("member");
        let reader = client("reader");
        let is_granted = |needed: Operation| needed.is_in(&[granted].into());
        for (version, request, on_group, on_topic) in requests() {
            let text = answer(&member, version, &request).await;
            assert_eq!(text.contains(&no_group), !is_granted(on_group), "{granted:?}: {request:?}: {text}");
            assert!(!text.contains(&no_topic), "{granted:?}: {request:?}: {text}");
            // The deletion of offsets needs a group that has some.
            commit(&own).await;
            let text = answer(&reader, version, &request).await;
            let is_denied = on_topic.is_some_and(|needed| !is_granted(needed));
            assert_eq!(text.contains(&no_topic), is_denied, "{granted:?}: {request:?}: {text}");
            assert!(!text.contains(&no_group), "{granted:?}: {request:?}: {text}");
        }

        // Lists leave out what the client may not see.
        commit(&own).await;
        let groups = Request::ListGroups(ListGroupsRequest::default());
        let text = answer(&member, 5, &groups).await;
        assert_eq!(text.contains("billing"), is_granted(Operation::Describe), "{granted:?}: {text}");

        let everything = OffsetFetchRequest { group_id: billing(), topics: None, ..Default::default() };
        let text = answer(&reader, 7, &Request::OffsetFetch(everything)).await;
        assert_eq!(text.contains("orders"), is_granted(Operation::Describe), "{granted:?}: {text}");
    }
}

/// Story: an answer repeats the metadata of an offset, up to 4 KiB, for each partition in the request.
/// A request that named one partition a million times used up the memory of the node.
#[tokio::test]
async fn a_repeated_partition_is_answered_once() {
    let (_node, broker) = start().await;
    commit(&broker).await;
    let topic = OffsetFetchRequestTopic { name: "orders".to_owned(), partition_indexes: vec![0; 1_000] };
    let group = OffsetFetchRequestGroup {
        group_id: "billing".to_owned(),
        topics: Some(vec![topic; 3]),
        ..OffsetFetchRequestGroup::default()
    };
    let request = OffsetFetchRequest { groups: vec![group; 3], ..OffsetFetchRequest::default() };
    let groups = offset_fetch::answer(broker.consumer_groups(), 8, request).await.groups;

    assert_eq!((groups.len(), groups[0].topics.len(), groups[0].topics[0].partitions.len()), (1, 1, 1));
    assert_eq!(groups[0].topics[0].partitions[0].committed_offset, 5);
    let groups = vec!["billing".to_owned(); 1_000];
    let request = DescribeGroupsRequest { groups, ..DescribeGroupsRequest::default() };
    assert_eq!(describe_groups::answer(&broker, 5, request).await.groups.len(), 1);
}

#[tokio::test]
async fn a_coordinator_is_named_with_its_address() {
    let (_node, broker) = start().await;
    let request = FindCoordinatorRequest { key: "billing".to_owned(), ..FindCoordinatorRequest::default() };
    let address = |node| (node == NodeId(0)).then(|| ("127.0.0.1".to_owned(), 9092));
    let found = find_coordinator::answer(&broker, 2, &request, address);
    assert_eq!((found.error_code, found.node_id, found.port), (ErrorCode::NONE, 0, 9092));
    let found = find_coordinator::answer(&broker, 2, &request, |_| None);
    assert_eq!(found.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

/// Story: a request that named one group a million times kept a thread busy, because the node looked for an
/// address each time.
#[tokio::test]
async fn one_request_finds_a_limited_number_of_coordinators() {
    let (_node, broker) = start().await;
    let looks = Cell::new(0);
    let address = |_| {
        looks.set(looks.get() + 1);
        Some(("127.0.0.1".to_owned(), 9092))
    };
    let find = |coordinator_keys| {
        let request = FindCoordinatorRequest { coordinator_keys, ..FindCoordinatorRequest::default() };
        find_coordinator::answer(&broker, 4, &request, address).coordinators
    };

    assert_eq!((find(vec!["billing".to_owned(); 5_000]).len(), looks.take()), (1, 1));
    let found = find((0..1_500).map(|number| format!("group-{number}")).collect());
    let later = found.iter().filter(|found| found.error_code == ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!((found.len(), later.count(), looks.get()), (1_500, 500, 1_000));
}

/// Story: librdkafka took the answer for a passing failure. `init_transactions` waited for ever.
#[tokio::test]
async fn a_producer_learns_at_once_that_its_transactional_id_is_too_long() {
    let (_node, broker) = start().await;
    let request =
        FindCoordinatorRequest { key: "x".repeat(256), key_type: 1, coordinator_keys: vec!["x".repeat(256)] };
    let found = find_coordinator::answer(&broker, 2, &request, |_| None);
    assert_eq!(found.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    assert!(found.error_message.unwrap().contains("256 bytes"));
    let found = find_coordinator::answer(&broker, 4, &request, |_| None).coordinators.remove(0);
    assert_eq!(found.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
}

/// A consumer must outlast a coordinator that still loads its groups, and must not wait for a permission for ever.
#[test]
fn librdkafka_asks_again_only_after_an_error_that_passes() {
    let answer = |error_code| {
        let partitions = vec![OffsetFetchResponsePartition { error_code, ..Default::default() }];
        let topics = vec![OffsetFetchResponseTopic { name: "orders".to_owned(), partitions }];
        let mut response = OffsetFetchResponse { topics, ..Default::default() };
        offset_fetch::make_librdkafka_retry(&mut response);
        let partition = &response.topics[0].partitions[0];
        (partition.error_code, partition.committed_offset)
    };
    for passing in [ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS] {
        assert_eq!(answer(passing), (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1000), "{passing:?}");
    }
    for lasting in [ErrorCode::NONE, ErrorCode::TOPIC_AUTHORIZATION_FAILED] {
        assert_eq!(answer(lasting), (lasting, -1));
    }
}
