//! One user takes all that it can get, and another one still gets something.

use tidelog_consensus::entry::METADATA_BYTES_MAX;
use tidelog_wire::kafka::{
    ErrorCode, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, SyncGroupRequest, SyncGroupRequestAssignment,
};
use tidelog_wire::protocol::AccessRequest;

use super::*;
use crate::test_node::{acl, change_access};

/// The brokers of two users. Each has all rights on the channels and groups that begin with its name, and may read `orders`.
async fn tenants(own: &Arc<Broker>) -> [Arc<Broker>; 2] {
    for user in ["user:eve", "user:bob"] {
        let name = user.trim_start_matches("user:");
        for (operations, resource) in [
            ("create,alter", format!("channel:{name}-*")),
            ("read", format!("group:{name}-*")),
            ("read", "channel:orders".to_owned()),
        ] {
            change_access(own, AccessRequest::Allow(acl(user, operations, &resource))).await;
        }
    }
    ["eve", "bob"].map(|name| own.serve_as(Principal::User(name.to_owned())))
}

async fn is_named(own: &Broker, what: &str) -> bool {
    let health = own.health().await.unwrap();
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

async fn join(client: &Broker, (group, member): (&str, &str), bytes: usize) -> JoinGroupResponse {
    let protocol = JoinGroupRequestProtocol { name: "range".to_owned(), metadata: vec![0; bytes].into() };
    let request = JoinGroupRequest {
        group_id: group.to_owned(),
        member_id: member.to_owned(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol],
        ..Default::default()
    };
    let options = JoinOptions { id_required: false, may_skip: false };
    client.consumer_groups().join(request, options, ClientInfo { id: "test", host: "here" }).await
}

/// Story: one user committed offsets until the raft group was full. No other user could begin a consumer group.
#[tokio::test]
async fn a_user_gets_three_quarters_of_the_offsets_and_its_groups_go_on() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    own.create_channel(NewChannel { partitions: 250, ..new("orders") }).await.unwrap();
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
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let [eve, bob] = tenants(&own).await;
    let mut codes = Vec::new();
    for number in 0..5 {
        codes.push(join(&eve, (&format!("eve-{number}"), ""), 5 << 20).await.error_code);
    }
    assert_eq!(codes, [vec![ErrorCode::NONE; 4], vec![ErrorCode::GROUP_MAX_SIZE_REACHED]].concat());
    assert_eq!(join(&bob, ("bob-0", ""), 5 << 20).await.error_code, ErrorCode::NONE);
    assert!(is_named(&own, "bytes of members").await);
}

/// Regression: the subscription and the assignments of a rebalance counted as growth. So a user whose share had become
/// smaller lost its running groups at their next rebalance.
#[tokio::test]
async fn a_group_rebalances_after_another_user_has_made_its_share_smaller() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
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
    let first = join(&eve, ("eve-0", ""), 3 << 20).await;
    assert_eq!(sync(&first).await, ErrorCode::NONE);
    for (client, group) in [(&eve, "eve-1"), (&eve, "eve-2"), (&eve, "eve-3"), (&bob, "bob-0")] {
        assert_eq!(join(client, (group, ""), 5 << 20).await.error_code, ErrorCode::NONE);
    }
    assert_eq!(join(&eve, ("eve-4", ""), 0).await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);

    let again = join(&eve, ("eve-0", &first.member_id), 3 << 20).await;
    assert_eq!((again.error_code, again.generation_id), (ErrorCode::NONE, first.generation_id + 1));
    assert_eq!(sync(&again).await, ErrorCode::NONE);
}

#[tokio::test]
async fn a_user_cannot_create_or_add_all_partitions_of_the_cluster() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let [eve, bob] = tenants(&own).await;
    eve.create_channel(new("eve-first")).await.unwrap();
    let large = (0..10).map(|number| NewChannel { partitions: 3_750, ..new(&format!("eve-{number}")) });
    let refused = eve.create_channels(large.collect(), ChannelStart::Continue, &NewSettings::default()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.contains("would have 37502 partitions, but its share of the cluster is 37500"),
        "{refused}"
    );
    let refused = eve.set_partitions("eve-first", 40_000).await.unwrap_err().to_string();
    assert!(refused.contains("would have 40000 partitions"), "{refused}");
    bob.create_channel(new("bob-first")).await.unwrap();
    assert!(is_named(&own, "partitions").await);
}
