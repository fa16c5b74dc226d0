//! Permissions of clients for consumer groups. The coordinator uses the node's own broker, which may do
//! everything. So nothing but the checks before it stops a client.

use tidelog_wire::access::{Operation, Principal};
use tidelog_wire::kafka::{
    ApiKey, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest,
    DescribeGroupsRequest, ErrorCode, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, ListGroupsRequest, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, Request, RequestHeader,
    SyncGroupRequest,
};
use tidelog_wire::protocol::AccessRequest;

use super::node::{NO_MEMBER, commit, start};
use crate::kafka::groups::GroupCoordinator;
use tidelog_broker::Broker;
use tidelog_broker::test_node::{acl, change_access};

fn billing() -> String {
    "billing".to_owned()
}

/// Requests about the group `billing` and the topic `orders`, with their version and the operations that
/// they need on the group and on the topic.
fn requests() -> Vec<(i16, Request, Operation, Option<Operation>)> {
    use Operation::{Delete, Describe, Read};
    let name = || "orders".to_owned();
    let committed = vec![OffsetCommitRequestTopic {
        name: name(),
        partitions: vec![OffsetCommitRequestPartition { committed_offset: 1, ..Default::default() }],
    }];
    let fetched = || Some(vec![OffsetFetchRequestTopic { name: name(), partition_indexes: vec![0] }]);
    let deleted = vec![OffsetDeleteRequestTopic {
        name: name(),
        partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
    }];
    let commit = OffsetCommitRequest {
        group_id: billing(),
        generation_id_or_member_epoch: -1,
        topics: committed,
        ..Default::default()
    };
    let group = OffsetFetchRequestGroup { group_id: billing(), topics: fetched(), ..Default::default() };
    let one = OffsetFetchRequest { group_id: billing(), topics: fetched(), ..Default::default() };
    let many = OffsetFetchRequest { groups: vec![group], ..Default::default() };
    let find = FindCoordinatorRequest { key: billing(), ..Default::default() };
    let find_many = FindCoordinatorRequest { coordinator_keys: vec![billing()], ..Default::default() };
    let join = JoinGroupRequest { group_id: billing(), ..Default::default() };
    let sync = SyncGroupRequest { group_id: billing(), ..Default::default() };
    let heartbeat = HeartbeatRequest { group_id: billing(), ..Default::default() };
    let leave = LeaveGroupRequest { group_id: billing(), ..Default::default() };
    let balanced = ConsumerGroupHeartbeatRequest {
        group_id: billing(),
        member_id: "unknown".to_owned(),
        member_epoch: 7,
        subscribed_topic_names: Some(vec![name()]),
        ..Default::default()
    };
    let describe_balanced = ConsumerGroupDescribeRequest { group_ids: vec![billing()], ..Default::default() };
    let describe = DescribeGroupsRequest { groups: vec![billing()], ..Default::default() };
    let delete_offsets = OffsetDeleteRequest { group_id: billing(), topics: deleted };
    vec![
        (2, Request::FindCoordinator(find), Describe, None),
        (4, Request::FindCoordinator(find_many), Describe, None),
        (9, Request::JoinGroup(join), Read, None),
        (5, Request::SyncGroup(sync), Read, None),
        (4, Request::Heartbeat(heartbeat), Read, None),
        (1, Request::LeaveGroup(leave), Read, None),
        (1, Request::ConsumerGroupHeartbeat(balanced), Read, Some(Describe)),
        (1, Request::ConsumerGroupDescribe(describe_balanced), Describe, None),
        (8, Request::OffsetCommit(commit), Read, Some(Read)),
        (7, Request::OffsetFetch(one), Describe, Some(Describe)),
        (8, Request::OffsetFetch(many), Describe, Some(Describe)),
        (0, Request::OffsetDelete(delete_offsets), Delete, Some(Read)),
        (5, Request::DescribeGroups(describe), Describe, None),
        (2, Request::DeleteGroups(DeleteGroupsRequest { groups_names: vec![billing()] }), Delete, None),
    ]
}

/// The answer to a client, as text.
async fn answer(coordinator: &GroupCoordinator, client: &Broker, version: i16, request: &Request) -> String {
    // The coordinator only looks at the version.
    let header = RequestHeader { api: ApiKey::ListGroups, version, correlation_id: 0, client_id: None };
    let address = |_| Some(("127.0.0.1".to_owned(), 9092));
    let answer = coordinator.answer(client, &header, request.clone(), "/127.0.0.1", address).await;
    format!("{:?}", answer.unwrap())
}

#[tokio::test]
async fn each_request_needs_its_operations_on_the_group_and_on_the_topic() {
    let (_node, own, coordinator) = start().await;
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
        let (member, reader) = (client("member"), client("reader"));
        let is_granted = |needed: Operation| needed.is_in(&[granted].into());
        for (version, request, on_group, on_topic) in requests() {
            let text = answer(&coordinator, &member, version, &request).await;
            assert_eq!(text.contains(&no_group), !is_granted(on_group), "{granted:?}: {request:?}: {text}");
            assert!(!text.contains(&no_topic), "{granted:?}: {request:?}: {text}");
            // The deletion of offsets needs a group that has some.
            assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
            let text = answer(&coordinator, &reader, version, &request).await;
            let is_denied = on_topic.is_some_and(|needed| !is_granted(needed));
            assert_eq!(text.contains(&no_topic), is_denied, "{granted:?}: {request:?}: {text}");
            assert!(!text.contains(&no_group), "{granted:?}: {request:?}: {text}");
        }
        // Lists leave out what the client may not see.
        assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
        let groups = Request::ListGroups(ListGroupsRequest::default());
        let text = answer(&coordinator, &member, 5, &groups).await;
        assert_eq!(text.contains("billing"), is_granted(Operation::Describe), "{granted:?}: {text}");
        let everything = OffsetFetchRequest { group_id: billing(), topics: None, ..Default::default() };
        let text = answer(&coordinator, &reader, 7, &Request::OffsetFetch(everything)).await;
        assert_eq!(text.contains("orders"), is_granted(Operation::Describe), "{granted:?}: {text}");
    }
}
