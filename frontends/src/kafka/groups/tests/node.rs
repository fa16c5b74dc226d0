//! Requests to the coordinator of a real node.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{NodeId, Offset, RaftIndex};
use tidelog_wire::kafka::{
    DeleteGroupsRequest, DescribeGroupsRequest, DescribedGroup, ErrorCode, FindCoordinatorRequest,
    HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, LeaveGroupRequest,
    ListGroupsRequest, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, SyncGroupRequest, SyncGroupRequestAssignment,
};
use tidelog_wire::protocol::{
    Answer, Commit, ConsumerGroupSummary, ConsumerPartitionInfo, ConsumerRequest, NewChannel,
};

use crate::kafka::groups::{GroupCoordinator, GroupSettings};
use tidelog_broker::test_node::{GROUP, LIMITS, TestNode};
use tidelog_broker::{Broker, BrokerError, ChannelRef};

pub(super) const SETTINGS: GroupSettings = GroupSettings {
    initial_delay: Duration::ZERO,
    session: Duration::from_secs(45),
    session_min: Duration::from_secs(6),
    session_max: Duration::from_secs(1_800),
    members_max: 10,
    offsets_kept: Duration::from_secs(7 * 24 * 3_600),
};

/// Both partitions of the topic `orders`.
const EVERYTHING: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\0\0\0\0\x01\xff\xff\xff\xff";

/// A node with the topic `orders`.
pub(super) async fn start() -> (TestNode, Arc<Broker>, Arc<GroupCoordinator>) {
    let node = TestNode::start().await;
    let broker = node.broker(LIMITS);
    create(&broker, "orders").await;
    let coordinator = GroupCoordinator::start(Arc::clone(&broker), SETTINGS);
    (node, broker, coordinator)
}

pub(super) async fn create(broker: &Broker, name: &str) {
    let new = NewChannel { name: name.to_owned(), partitions: 2, replicas: None, segment_bytes: None };
    broker.create_channel(new).await.unwrap();
}

/// Joins the group `billing` and gets all partitions.
pub(super) async fn join(coordinator: &GroupCoordinator, member_id: &str) -> JoinGroupResponse {
    let subscription = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
    let request = JoinGroupRequest {
        group_id: "billing".to_owned(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 10_000,
        member_id: member_id.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata: subscription }],
        ..JoinGroupRequest::default()
    };
    let joined =
        coordinator.join_group(&coordinator.broker, request.clone(), 9, ("test", "/127.0.0.1")).await;
    if joined.error_code != ErrorCode::MEMBER_ID_REQUIRED {
        return joined;
    }
    let request = JoinGroupRequest { member_id: joined.member_id, ..request };
    coordinator.join_group(&coordinator.broker, request, 9, ("test", "/127.0.0.1")).await
}

async fn sync(coordinator: &GroupCoordinator, joined: &JoinGroupResponse) -> Bytes {
    let (member_id, assignment) = (joined.member_id.clone(), Bytes::from_static(EVERYTHING));
    let request = SyncGroupRequest {
        group_id: "billing".to_owned(),
        generation_id: joined.generation_id,
        member_id: member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment { member_id, assignment }],
        ..SyncGroupRequest::default()
    };
    let synced = coordinator.sync_group(&coordinator.broker, request).await;
    assert_eq!(synced.error_code, ErrorCode::NONE);
    synced.assignment
}

fn heartbeat(coordinator: &GroupCoordinator, joined: &JoinGroupResponse) -> ErrorCode {
    let request = HeartbeatRequest {
        group_id: "billing".to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        ..HeartbeatRequest::default()
    };
    coordinator.heartbeat(&coordinator.broker, &request).error_code
}

/// Commits an offset for partition 0 of a topic.
pub(super) async fn commit(
    coordinator: &GroupCoordinator,
    sender: (i32, &str),
    topic: &str,
    offset: i64,
) -> ErrorCode {
    let partition = OffsetCommitRequestPartition {
        partition_index: 0,
        committed_offset: offset,
        committed_leader_epoch: 3,
        committed_metadata: Some("note".to_owned()),
    };
    let request = OffsetCommitRequest {
        group_id: "billing".to_owned(),
        generation_id_or_member_epoch: sender.0,
        member_id: sender.1.to_owned(),
        topics: vec![OffsetCommitRequestTopic { name: topic.to_owned(), partitions: vec![partition] }],
        ..OffsetCommitRequest::default()
    };
    loop {
        let response = coordinator.commit_offsets(&coordinator.broker, request.clone()).await;
        let code = response.topics[0].partitions[0].error_code;
        // A new cluster adopts the apply version of consumer groups within moments.
        if ![ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, ErrorCode::COORDINATOR_NOT_AVAILABLE].contains(&code) {
            return code;
        }
        tokio::task::yield_now().await;
    }
}

pub(super) const NO_MEMBER: (i32, &str) = (-1, "");

/// All committed offsets of the group: topic, partition, offset.
pub(super) async fn committed(coordinator: &GroupCoordinator) -> Vec<(String, i32, i64)> {
    let request = OffsetFetchRequest { group_id: "billing".to_owned(), ..OffsetFetchRequest::default() };
    let fetched = coordinator
        .fetch_offsets(&coordinator.broker, OffsetFetchRequest { topics: None, ..request }, 7)
        .await;
    assert_eq!(fetched.error_code, ErrorCode::NONE);
    let topics = fetched.topics.into_iter();
    topics
        .flat_map(|topic| {
            let name = topic.name;
            topic.partitions.into_iter().map(move |found| {
                assert_eq!((found.metadata.as_deref(), found.committed_leader_epoch), (Some("note"), 3));
                (name.clone(), found.partition_index, found.committed_offset)
            })
        })
        .collect()
}

pub(super) fn at(offset: i64) -> Vec<(String, i32, i64)> {
    vec![("orders".to_owned(), 0, offset)]
}

pub(super) async fn described(coordinator: &GroupCoordinator) -> DescribedGroup {
    let request = DescribeGroupsRequest { groups: vec!["billing".to_owned()], ..Default::default() };
    coordinator.describe_groups(&coordinator.broker, request, 5).await.groups.remove(0)
}

/// The last raft entry of the group. The published status may be older.
async fn last_entry(node: &TestNode) -> RaftIndex {
    node.handle().read_index(GROUP, Duration::from_secs(10)).await.unwrap()
}

#[tokio::test]
async fn a_member_reads_commits_and_leaves() {
    let (_node, _broker, coordinator) = start().await;
    let joined = join(&coordinator, "").await;
    assert_eq!((joined.error_code, joined.members.len()), (ErrorCode::NONE, 1));
    assert_eq!(sync(&coordinator, &joined).await, EVERYTHING);
    assert_eq!(heartbeat(&coordinator, &joined), ErrorCode::NONE);
    let member = (joined.generation_id, joined.member_id.as_str());
    assert_eq!(commit(&coordinator, member, "orders", 5).await, ErrorCode::NONE);
    assert_eq!(commit(&coordinator, member, "unknown", 5).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 6).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&coordinator).await, at(5));
    let group = described(&coordinator).await;
    assert_eq!((group.group_state.as_str(), group.protocol_data.as_str()), ("Stable", "range"));
    assert_eq!(group.members[0].member_assignment, EVERYTHING);
    let delete = || DeleteGroupsRequest { groups_names: vec!["billing".to_owned()] };
    let deleted = coordinator.delete_groups(&coordinator.broker, delete()).await.results.remove(0);
    assert_eq!(deleted.error_code, ErrorCode::NON_EMPTY_GROUP);
    let leave = LeaveGroupRequest {
        group_id: "billing".to_owned(),
        member_id: joined.member_id.clone(),
        ..LeaveGroupRequest::default()
    };
    assert_eq!(coordinator.leave_group(&coordinator.broker, leave, 1).error_code, ErrorCode::NONE);
    assert_eq!(described(&coordinator).await.group_state, "Empty");
    let listed = coordinator.list_groups(&coordinator.broker, &ListGroupsRequest::default()).groups;
    assert_eq!((listed.len(), listed[0].group_id.as_str()), (1, "billing"));
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 6).await, ErrorCode::NONE);
    let deleted = coordinator.delete_groups(&coordinator.broker, delete()).await.results.remove(0);
    assert_eq!(deleted.error_code, ErrorCode::NONE);
    assert_eq!(committed(&coordinator).await, []);
    assert_eq!(described(&coordinator).await.group_state, "Dead");
}

/// Java, kafka-python and aiokafka repeat their last commit every 5 s.
#[tokio::test]
async fn a_repeated_commit_costs_no_raft_entry() {
    let (node, _broker, coordinator) = start().await;
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    let before = last_entry(&node).await;
    for _ in 0..10 {
        assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    }
    assert_eq!(last_entry(&node).await, before);
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 4).await, ErrorCode::NONE);
    assert_eq!(committed(&coordinator).await, at(4));
}

/// A new coordinator has the offsets, and accepts the members of the old one.
#[tokio::test]
async fn a_lost_coordinator_costs_a_rejoin_and_no_offset() {
    let (_node, broker, coordinator) = start().await;
    let joined = join(&coordinator, "").await;
    sync(&coordinator, &joined).await;
    let member = (joined.generation_id, joined.member_id.as_str());
    assert_eq!(commit(&coordinator, member, "orders", 5).await, ErrorCode::NONE);
    let next = GroupCoordinator::start(broker, SETTINGS);
    assert_eq!(heartbeat(&next, &joined), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(commit(&next, member, "orders", 7).await, ErrorCode::NONE);
    let again = join(&next, &joined.member_id).await;
    assert_eq!((again.error_code, &again.member_id), (ErrorCode::NONE, &joined.member_id));
    assert!(again.generation_id > joined.generation_id);
    assert_eq!(committed(&next).await, at(7));
}

/// Story: five seconds after the start of a cluster, its leaders moved. A group that had committed
/// nothing yet lost its members and their positions.
#[tokio::test]
async fn the_first_commit_of_a_group_may_come_after_a_change_of_the_coordinator() {
    let (mut node, broker, coordinator) = start().await;
    let joined = join(&coordinator, "").await;
    sync(&coordinator, &joined).await;
    drop((broker, coordinator));
    node.restart_after(|_| {}).await;
    let next = GroupCoordinator::start(node.broker(LIMITS), SETTINGS);
    assert_eq!(heartbeat(&next, &joined), ErrorCode::REBALANCE_IN_PROGRESS);
    let member = (joined.generation_id, joined.member_id.as_str());
    assert_eq!(commit(&next, member, "orders", 5).await, ErrorCode::NONE);
    assert_eq!(committed(&next).await, at(5));
}

/// The group has read the earlier topic. It must not skip the first records of the new one.
#[tokio::test]
async fn the_offset_of_a_topic_that_was_created_again_is_its_first_one() {
    let (_node, broker, coordinator) = start().await;
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 100).await, ErrorCode::NONE);
    broker.delete_channel("orders", None).await.unwrap();
    assert_eq!(committed(&coordinator).await, []);
    create(&broker, "orders").await;
    assert_eq!(committed(&coordinator).await, at(0));
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 3).await, ErrorCode::NONE);
    assert_eq!(committed(&coordinator).await, at(3));
    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".to_owned(), partitions }];
    let deleted = coordinator
        .delete_offsets(&coordinator.broker, OffsetDeleteRequest { group_id: "billing".to_owned(), topics })
        .await;
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(committed(&coordinator).await, [], "nothing of the earlier topic is left");
}

/// Story: an answer repeats the metadata of an offset, up to 4 KiB, for each partition in the request.
/// A request that named one partition a million times used up the memory of the node.
#[tokio::test]
async fn a_repeated_partition_is_answered_once() {
    let (_node, _broker, coordinator) = start().await;
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    let topic = OffsetFetchRequestTopic { name: "orders".to_owned(), partition_indexes: vec![0; 1_000] };
    let group = OffsetFetchRequestGroup {
        group_id: "billing".to_owned(),
        topics: Some(vec![topic; 3]),
        ..OffsetFetchRequestGroup::default()
    };
    let request = OffsetFetchRequest { groups: vec![group; 3], ..OffsetFetchRequest::default() };
    let groups = coordinator.fetch_offsets(&coordinator.broker, request, 8).await.groups;
    assert_eq!((groups.len(), groups[0].topics.len(), groups[0].topics[0].partitions.len()), (1, 1, 1));
    assert_eq!(groups[0].topics[0].partitions[0].committed_offset, 5);
    let groups = vec!["billing".to_owned(); 1_000];
    let request = DescribeGroupsRequest { groups, ..DescribeGroupsRequest::default() };
    assert_eq!(coordinator.describe_groups(&coordinator.broker, request, 5).await.groups.len(), 1);
}

/// The requests of `tidelog group`.
#[tokio::test]
async fn an_operator_changes_only_groups_without_members() {
    let (_node, broker, coordinator) = start().await;
    let weak = Arc::downgrade(&coordinator);
    broker.attach_coordinator(weak);
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    let joined = join(&coordinator, "").await;
    sync(&coordinator, &joined).await;
    let name = || "billing".to_owned();
    let describe = async || match broker.consumers(ConsumerRequest::Describe { name: name() }).await {
        Ok(Answer::ConsumerGroup(group)) => group,
        other => panic!("{other:?}"),
    };
    let offsets = async || {
        let partitions = describe().await.unwrap().partitions.into_iter();
        let at = |partition: ConsumerPartitionInfo| (partition.committed.map(Offset::get), partition.member);
        partitions.map(at).collect::<Vec<_>>()
    };
    assert_eq!(offsets().await, [(Some(5), Some(0)), (None, Some(0))]);
    let log = broker.find_log(ChannelRef::Name("orders"), 1, Operation::Read).unwrap();
    let set = || ConsumerRequest::SetOffsets { name: name(), offsets: vec![(log, Offset(3))] };
    let active = Err(BrokerError::ConsumersActive { name: name() });
    assert_eq!(broker.consumers(set()).await, active);
    assert_eq!(broker.consumers(ConsumerRequest::Delete { name: name() }).await, active);

    let (group_id, member_id) = (name(), joined.member_id.clone());
    let leave = LeaveGroupRequest { group_id, member_id, ..LeaveGroupRequest::default() };
    assert_eq!(coordinator.leave_group(&coordinator.broker, leave, 1).error_code, ErrorCode::NONE);
    assert_eq!(broker.consumers(set()).await, Ok(Answer::Done));
    assert_eq!(offsets().await, [(Some(5), None), (Some(3), None)]);
    let summary = ConsumerGroupSummary { name: name(), state: "Empty".to_owned(), members: 0 };
    let list = ConsumerRequest::List { stored_by: GROUP };
    assert_eq!(broker.consumers(list).await, Ok(Answer::ConsumerGroups(vec![summary])));
    assert_eq!(broker.consumers(ConsumerRequest::Delete { name: name() }).await, Ok(Answer::Done));
    assert_eq!(describe().await, None);
}

/// Story: a restore gave no offsets to a group that existed, also if the group had never read the restored
/// channel. It must still neither overwrite a commit, nor add one that a member would ignore.
#[tokio::test]
async fn a_restore_adds_only_commits_that_are_missing_and_that_no_member_reads() {
    let (_node, broker, coordinator) = start().await;
    let weak = Arc::downgrade(&coordinator);
    broker.attach_coordinator(weak);
    create(&broker, "restored").await;
    assert_eq!(commit(&coordinator, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    sync(&coordinator, &join(&coordinator, "").await).await;
    let name = || "billing".to_owned();
    let add = async |partitions: &[(&str, i32)]| {
        let commits = partitions.iter().map(|(topic, partition)| {
            let log = broker.find_log(ChannelRef::Name(topic), *partition, Operation::Read).unwrap();
            Commit { log, offset: 3, metadata: "restored".to_owned() }
        });
        broker.consumers(ConsumerRequest::AddCommits { name: name(), commits: commits.collect() }).await
    };
    assert_eq!(add(&[("orders", 1)]).await, Err(BrokerError::ConsumersActive { name: name() }));
    assert_eq!(add(&[("orders", 0), ("restored", 1)]).await, Ok(Answer::Done));

    let request = OffsetFetchRequest { group_id: name(), topics: None, ..OffsetFetchRequest::default() };
    let fetched = coordinator.fetch_offsets(&broker, request, 7).await;
    let partitions = fetched.topics.iter().flat_map(|topic| &topic.partitions);
    let found: Vec<_> = partitions
        .map(|at| {
            (at.partition_index, at.committed_offset, at.committed_leader_epoch, at.metadata.as_deref())
        })
        .collect();
    assert_eq!(found, [(0, 5, 3, Some("note")), (1, 3, -1, Some("restored"))]);
}

#[tokio::test]
async fn a_stopping_node_releases_waiting_members() {
    let (_node, broker, coordinator) = start().await;
    let first = join(&coordinator, "").await;
    assert_eq!(first.error_code, ErrorCode::NONE);
    // The second member waits until the first one joins again.
    let waiting = {
        let coordinator = Arc::clone(&coordinator);
        tokio::spawn(async move { join(&coordinator, "").await })
    };
    while heartbeat(&coordinator, &first) != ErrorCode::REBALANCE_IN_PROGRESS {
        tokio::task::yield_now().await;
    }
    broker.begin_stop();
    assert_eq!(waiting.await.unwrap().error_code, ErrorCode::NOT_COORDINATOR);
}

#[tokio::test]
async fn a_coordinator_is_named_with_its_address() {
    let (_node, _broker, coordinator) = start().await;
    let request = FindCoordinatorRequest { key: "billing".to_owned(), ..FindCoordinatorRequest::default() };
    let address = |node| (node == NodeId(0)).then(|| ("127.0.0.1".to_owned(), 9092));
    let found = coordinator.find_coordinator(&coordinator.broker, &request, 2, address);
    assert_eq!((found.error_code, found.node_id, found.port), (ErrorCode::NONE, 0, 9092));
    let found = coordinator.find_coordinator(&coordinator.broker, &request, 2, |_| None);
    assert_eq!(found.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

/// Story: a request that named one group a million times kept a thread busy, because the node looked for an
/// address each time.
#[tokio::test]
async fn one_request_finds_a_limited_number_of_coordinators() {
    let (_node, _broker, coordinator) = start().await;
    let looks = Cell::new(0);
    let address = |_| {
        looks.set(looks.get() + 1);
        Some(("127.0.0.1".to_owned(), 9092))
    };
    let find = |coordinator_keys| {
        let request = FindCoordinatorRequest { coordinator_keys, ..FindCoordinatorRequest::default() };
        coordinator.find_coordinator(&coordinator.broker, &request, 4, address).coordinators
    };
    assert_eq!((find(vec!["billing".to_owned(); 5_000]).len(), looks.take()), (1, 1));
    let found = find((0..1_500).map(|number| format!("group-{number}")).collect());
    let later = found.iter().filter(|found| found.error_code == ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!((found.len(), later.count(), looks.get()), (1_500, 500, 1_000));
}

/// Story: librdkafka took the answer for a passing failure. `init_transactions` waited for ever.
#[tokio::test]
async fn a_producer_learns_at_once_that_there_are_no_transactions() {
    let (_node, _broker, coordinator) = start().await;
    let request = FindCoordinatorRequest {
        key: "billing".to_owned(),
        key_type: 1,
        coordinator_keys: vec!["billing".to_owned()],
    };
    let found = coordinator.find_coordinator(&coordinator.broker, &request, 2, |_| None);
    assert_eq!(found.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    assert!(found.error_message.unwrap().contains("transactions"));
    let found =
        coordinator.find_coordinator(&coordinator.broker, &request, 4, |_| None).coordinators.remove(0);
    assert_eq!(found.error_code, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
}

/// Story: a kafkajs consumer fell behind the log start, and committed -2 for "earliest". The node
/// refused that, so the consumer stopped, again after each start.
#[tokio::test]
async fn a_negative_commit_is_stored_and_is_no_position() {
    let (_node, broker, coordinator) = start().await;
    for offset in [5, -1, i64::MIN, -2] {
        assert_eq!(commit(&coordinator, NO_MEMBER, "orders", offset).await, ErrorCode::NONE);
        assert_eq!(committed(&coordinator).await, at(offset));
    }
    let weak = Arc::downgrade(&coordinator);
    broker.attach_coordinator(weak);
    let described = broker.consumers(ConsumerRequest::Describe { name: "billing".to_owned() }).await;
    let Ok(Answer::ConsumerGroup(Some(group))) = described else { panic!("{described:?}") };
    assert_eq!(group.partitions[0].committed, None);
    broker.delete_channel("orders", None).await.unwrap();
    create(&broker, "orders").await;
    assert_eq!(committed(&coordinator).await, at(-2));
}
