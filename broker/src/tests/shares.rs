//! One user takes all that it can get, and another one still gets something.

use tidelog_consensus::entry::METADATA_BYTES_MAX;
use tidelog_wire::ids::{LogId, Partition};
use tidelog_wire::kafka::{
    ConsumerGroupHeartbeatRequest, ErrorCode, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, SyncGroupRequest,
    SyncGroupRequestAssignment,
};
use tidelog_wire::protocol::AccessRequest;

use super::*;
use crate::test_node::{acl, change_access};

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

fn join_request((group, member): (&str, &str), bytes: usize) -> JoinGroupRequest {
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

async fn join(client: &Broker, member: (&str, &str), bytes: usize) -> JoinGroupResponse {
    let options = JoinOptions { id_required: false, may_skip: false };
    client.consumer_groups().join(join_request(member, bytes), options, CLIENT).await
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

/// Regression: a join got credit for an instance id that it does not replace, and a heartbeat for the overhead of its topic
/// names. So a member could grow step by step, beyond its share and all limits.
#[tokio::test]
async fn a_member_of_a_user_at_its_share_cannot_grow_in_small_steps() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let [eve, bob] = tenants(&own).await;
    change_access(&own, AccessRequest::Allow(acl("user:eve", "describe", "channel:eve-*"))).await;
    let options = JoinOptions { id_required: false, may_skip: false };
    let fixed =
        JoinGroupRequest { group_instance_id: Some("i".repeat(200)), ..join_request(("eve-0", ""), 0) };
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
        assert_eq!(join(client, (group, ""), 7 << 20).await.error_code, ErrorCode::NONE);
    }

    assert_eq!(
        join(&eve, ("eve-0", &fixed.member_id), 100).await.error_code,
        ErrorCode::GROUP_MAX_SIZE_REACHED
    );
    assert_eq!(beat(epoch, "eve-longer").await.error_code, ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(beat(epoch, "eve-b").await.error_code, ErrorCode::NONE);
}

/// Story: one user opened 531 transactions with 1,000 partitions each. For an hour, no other user could begin one.
#[tokio::test]
async fn a_user_gets_three_quarters_of_the_space_for_open_transactions() {
    let node = TestNode::start().await;
    let own = node.broker(LIMITS);
    let generation =
        own.create_channel(NewChannel { partitions: 2_000, ..new("orders") }).await.unwrap().generation;
    let logs: Vec<_> =
        (0..2_000).map(|partition| LogId { generation, partition: Partition(partition) }).collect();
    let ([eve, bob], session) = (tenants(&own).await, TransactionSession::default());
    let open = async |client: &Broker, id: &str| {
        let producer = client.transactions().init(id, 600_000, None).await?;
        client.transactions().add_logs(&session, (id, producer), &logs).await.map(|()| producer)
    };
    let first = open(&eve, "eve-0").await.unwrap();
    for number in 1..65 {
        open(&eve, &format!("eve-{number}")).await.unwrap();
    }
    assert!(open(&eve, "eve-65").await.unwrap_err().to_string().contains("E2410"));
    eve.transactions().add_logs(&session, ("eve-0", first), &logs).await.expect("these have joined");
    open(&bob, "bob-0").await.unwrap();
    assert!(is_named(&own, "bytes of open transactions").await);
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
