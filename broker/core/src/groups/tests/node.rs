//! Requests to the coordinator of a real node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    DescribedGroup, ErrorCode, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponse, MemberIdentity, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
    OffsetFetchRequestGroup, OffsetFetchResponseGroup, SyncGroupRequest, SyncGroupRequestAssignment,
};
use tidelog_messages::protocol::{
    Answer, Commit, ConsumerGroupSummary, ConsumerPartitionInfo, ConsumerRequest, NewChannel,
};
use tidelog_testkit::eventually_async;
use tidelog_wire::ids::{Offset, RaftIndex};

use crate::test_node::{GROUP, LIMITS, TestNode};
use crate::{Broker, BrokerError, ChannelRef, ClientInfo, JoinOptions};

pub(super) const CLIENT: ClientInfo<'_> = ClientInfo { id: "test", host: "/127.0.0.1" };

/// Both partitions of the topic `orders`.
const EVERYTHING: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x02\0\0\0\0\0\0\0\x01\xff\xff\xff\xff";

/// A node with the topic `orders`.
pub(super) async fn start() -> (TestNode, Arc<Broker>) {
    let (node, broker) = TestNode::start_with_broker().await;
    create(&broker, "orders").await;
    (node, broker)
}

pub(super) async fn create(broker: &Broker, name: &str) {
    let new = NewChannel { name: name.to_owned(), partitions: 2, replicas: None, segment_bytes: None };
    broker.channels().create_channel(new).await.unwrap();
}

/// Joins the group `billing` and gets all partitions.
pub(super) async fn join(broker: &Broker, member_id: &str) -> JoinGroupResponse {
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

    let options = JoinOptions { id_required: true, may_skip: true };
    let joined = broker.consumer_groups().join(request.clone(), options, CLIENT).await;
    if joined.error_code != ErrorCode::MEMBER_ID_REQUIRED {
        return joined;
    }

    let request = JoinGroupRequest { member_id: joined.member_id, ..request };
    broker.consumer_groups().join(request, options, CLIENT).await
}

async fn sync(broker: &Broker, joined: &JoinGroupResponse) -> Bytes {
    let member_id = joined.member_id.clone();
    let assignment = Bytes::from_static(EVERYTHING);
    let request = SyncGroupRequest {
        group_id: "billing".to_owned(),
        generation_id: joined.generation_id,
        member_id: member_id.clone(),
        assignments: vec![SyncGroupRequestAssignment { member_id, assignment }],
        ..SyncGroupRequest::default()
    };

    let synced = broker.consumer_groups().sync(request).await;
    assert_eq!(synced.error_code, ErrorCode::NONE);
    synced.assignment
}

async fn heartbeat(broker: &Broker, joined: &JoinGroupResponse) -> ErrorCode {
    let request = HeartbeatRequest {
        group_id: "billing".to_owned(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        ..HeartbeatRequest::default()
    };
    broker.consumer_groups().heartbeat(request).await.err().unwrap_or(ErrorCode::NONE)
}

async fn leave(broker: &Broker, joined: &JoinGroupResponse) {
    let member = MemberIdentity { member_id: joined.member_id.clone(), ..MemberIdentity::default() };
    assert_eq!(broker.consumer_groups().leave("billing", &[member]).await, Ok(vec![Ok(())]));
}

/// Commits an offset for partition 0 of a topic.
pub(super) async fn commit(broker: &Broker, sender: (i32, &str), topic: &str, offset: i64) -> ErrorCode {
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
    broker.consumer_groups().commit_offsets(request).await.topics[0].partitions[0].error_code
}

pub(super) const NO_MEMBER: (i32, &str) = (-1, "");

/// Fetches all offsets of the group, as this member and in this epoch.
pub(super) async fn fetch(broker: &Broker, member: Option<(&str, i32)>) -> OffsetFetchResponseGroup {
    let (member_id, member_epoch) = member.map_or((None, -1), |(id, epoch)| (Some(id.to_owned()), epoch));
    let request =
        OffsetFetchRequestGroup { group_id: "billing".to_owned(), member_id, member_epoch, topics: None };
    broker.consumer_groups().fetch_offsets(request).await
}

/// All committed offsets of the group: topic, partition, offset.
pub(super) async fn committed(broker: &Broker) -> Vec<(String, i32, i64)> {
    let fetched = fetch(broker, None).await;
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

pub(super) async fn described(broker: &Broker) -> DescribedGroup {
    broker.consumer_groups().describe("billing").await.unwrap().unwrap()
}

/// The last raft entry of the group. The published status may be older.
async fn last_entry(node: &TestNode) -> RaftIndex {
    node.handle().read_index(GROUP, Duration::from_secs(10)).await.unwrap()
}

#[tokio::test]
async fn a_member_reads_commits_and_leaves() {
    let (_node, broker) = start().await;
    let joined = join(&broker, "").await;
    assert_eq!((joined.error_code, joined.members.len()), (ErrorCode::NONE, 1));
    assert_eq!(sync(&broker, &joined).await, EVERYTHING);
    assert_eq!(heartbeat(&broker, &joined).await, ErrorCode::NONE);

    let member = (joined.generation_id, joined.member_id.as_str());
    assert_eq!(commit(&broker, member, "orders", 5).await, ErrorCode::NONE);
    assert_eq!(commit(&broker, member, "unknown", 5).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 6).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&broker).await, at(5));

    let group = described(&broker).await;
    assert_eq!((group.group_state.as_str(), group.protocol_data.as_str()), ("Stable", "range"));
    assert_eq!(group.members[0].member_assignment, EVERYTHING);

    let groups = broker.consumer_groups();
    assert_eq!(groups.delete("billing").await, Err(ErrorCode::NON_EMPTY_GROUP));
    leave(&broker, &joined).await;
    assert_eq!(described(&broker).await.group_state, "Empty");

    let listed = groups.list().unwrap();
    assert_eq!((listed.len(), listed[0].group_id.as_str()), (1, "billing"));
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 6).await, ErrorCode::NONE);
    assert_eq!(groups.delete("billing").await, Ok(()));
    assert_eq!(committed(&broker).await, []);
    assert_eq!(groups.describe("billing").await, Ok(None));
    assert_eq!(groups.delete("billing").await, Err(ErrorCode::GROUP_ID_NOT_FOUND));
}

/// Story: a group was forgotten when its last member left without a commit. So tests of kafka-go and franz-go could
/// not delete it.
#[tokio::test]
async fn a_group_that_has_never_committed_can_be_deleted() {
    let (_node, broker) = start().await;
    leave(&broker, &join(&broker, "").await).await;
    assert_eq!(broker.consumer_groups().delete("billing").await, Ok(()));
}

/// Java, kafka-python and aiokafka repeat their last commit every 5 s.
#[tokio::test]
async fn a_repeated_commit_costs_no_raft_entry() {
    let (node, broker) = start().await;
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    let before = last_entry(&node).await;
    for _ in 0..10 {
        assert_eq!(commit(&broker, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    }
    assert_eq!(last_entry(&node).await, before);
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 4).await, ErrorCode::NONE);
    assert_eq!(committed(&broker).await, at(4));
}

/// Story: after a restart of its coordinator, a group counted as empty until its next heartbeat. A reset of its offsets
/// was acknowledged, and the next commit of the member undid it.
#[tokio::test]
async fn a_group_keeps_its_member_when_its_coordinator_restarts() {
    let (mut node, broker) = start().await;
    let joined = join(&broker, "").await;
    sync(&broker, &joined).await;
    drop(broker);
    node.restart_after(|_| {}).await;
    let broker = node.broker(LIMITS);

    let log = broker.channels().find_log(ChannelRef::Name("orders"), 0, Operation::Read).unwrap();
    let reset = ConsumerRequest::SetOffsets { name: "billing".to_owned(), offsets: vec![(log, Offset(0))] };
    assert!(matches!(broker.consumer_groups().answer(reset).await, Err(BrokerError::ConsumersActive { .. })));
    assert_eq!(broker.consumer_groups().delete("billing").await, Err(ErrorCode::NON_EMPTY_GROUP));

    let before = last_entry(&node).await;
    assert_eq!(heartbeat(&broker, &joined).await, ErrorCode::NONE);
    assert_eq!(last_entry(&node).await, before, "a heartbeat costs no entry");
    let member = (joined.generation_id, joined.member_id.as_str());
    assert_eq!(commit(&broker, member, "orders", 5).await, ErrorCode::NONE);
    assert_eq!(described(&broker).await.members[0].member_assignment, EVERYTHING);
}

/// The group has read the earlier topic. It must not skip the first records of the new one.
#[tokio::test]
async fn the_offset_of_a_topic_that_was_created_again_is_its_first_one() {
    let (_node, broker) = start().await;
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 100).await, ErrorCode::NONE);
    broker.channels().delete_channel("orders", None).await.unwrap();
    assert_eq!(committed(&broker).await, []);
    create(&broker, "orders").await;
    assert_eq!(committed(&broker).await, at(0));
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 3).await, ErrorCode::NONE);
    assert_eq!(committed(&broker).await, at(3));

    let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
    let topics = vec![OffsetDeleteRequestTopic { name: "orders".to_owned(), partitions }];
    let request = OffsetDeleteRequest { group_id: "billing".to_owned(), topics };
    let deleted = broker.consumer_groups().delete_offsets(request).await.unwrap();
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::NONE);
    assert_eq!(committed(&broker).await, [], "nothing of the earlier topic is left");
}

/// The requests of `tidelog group`.
#[tokio::test]
async fn an_operator_changes_only_groups_without_members() {
    let (_node, broker) = start().await;
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    let joined = join(&broker, "").await;
    sync(&broker, &joined).await;

    let name = || "billing".to_owned();
    let describe =
        async || match broker.consumer_groups().answer(ConsumerRequest::Describe { name: name() }).await {
            Ok(Answer::ConsumerGroup(group)) => group,
            other => panic!("{other:?}"),
        };
    let offsets = async || {
        let partitions = describe().await.unwrap().partitions.into_iter();
        let at = |partition: ConsumerPartitionInfo| (partition.committed.map(Offset::get), partition.member);
        partitions.map(at).collect::<Vec<_>>()
    };

    assert_eq!(offsets().await, [(Some(5), Some(0)), (None, Some(0))]);
    let log = broker.channels().find_log(ChannelRef::Name("orders"), 1, Operation::Read).unwrap();
    let set = || ConsumerRequest::SetOffsets { name: name(), offsets: vec![(log, Offset(3))] };
    let active = Err(BrokerError::ConsumersActive { name: name() });
    assert_eq!(broker.consumer_groups().answer(set()).await, active);
    assert_eq!(broker.consumer_groups().answer(ConsumerRequest::Delete { name: name() }).await, active);

    leave(&broker, &joined).await;
    assert_eq!(broker.consumer_groups().answer(set()).await, Ok(Answer::Done));
    assert_eq!(offsets().await, [(Some(5), None), (Some(3), None)]);

    let summary = ConsumerGroupSummary { name: name(), state: "Empty".to_owned(), members: 0 };
    let list = ConsumerRequest::List { stored_by: GROUP };
    assert_eq!(broker.consumer_groups().answer(list).await, Ok(Answer::ConsumerGroups(vec![summary])));
    assert_eq!(
        broker.consumer_groups().answer(ConsumerRequest::Delete { name: name() }).await,
        Ok(Answer::Done)
    );
    assert_eq!(describe().await, None);
}

/// Story: a restore gave no offsets to a group that existed, also if the group had never read the restored
/// channel. It must still neither overwrite a commit, nor add one that a member would ignore.
#[tokio::test]
async fn a_restore_adds_only_commits_that_are_missing_and_that_no_member_reads() {
    let (_node, broker) = start().await;
    create(&broker, "restored").await;
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);
    sync(&broker, &join(&broker, "").await).await;

    let name = || "billing".to_owned();
    let add = async |partitions: &[(&str, i32)]| {
        let commits = partitions.iter().map(|(topic, partition)| {
            let log =
                broker.channels().find_log(ChannelRef::Name(topic), *partition, Operation::Read).unwrap();
            Commit { log, offset: 3, metadata: "restored".to_owned() }
        });
        broker
            .consumer_groups()
            .answer(ConsumerRequest::AddCommits { name: name(), commits: commits.collect() })
            .await
    };
    assert_eq!(add(&[("orders", 1)]).await, Err(BrokerError::ConsumersActive { name: name() }));
    assert_eq!(add(&[("orders", 0), ("restored", 1)]).await, Ok(Answer::Done));

    let fetched = fetch(&broker, None).await;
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
    let (_node, broker) = start().await;
    let first = join(&broker, "").await;
    assert_eq!(first.error_code, ErrorCode::NONE);

    // The second member waits until the first one joins again.
    let waiting = {
        let broker = Arc::clone(&broker);
        tokio::spawn(async move { join(&broker, "").await })
    };
    eventually_async("a rebalance", async || {
        heartbeat(&broker, &first).await == ErrorCode::REBALANCE_IN_PROGRESS
    })
    .await;
    broker.begin_stop();
    assert_eq!(waiting.await.unwrap().error_code, ErrorCode::NOT_COORDINATOR);
}

/// Story: a kafkajs consumer fell behind the log start, and committed -2 for "earliest". The node
/// refused that, so the consumer stopped, again after each start.
#[tokio::test]
async fn a_negative_commit_is_stored_and_is_no_position() {
    let (_node, broker) = start().await;
    for offset in [5, -1, i64::MIN, -2] {
        assert_eq!(commit(&broker, NO_MEMBER, "orders", offset).await, ErrorCode::NONE);
        assert_eq!(committed(&broker).await, at(offset));
    }

    let described =
        broker.consumer_groups().answer(ConsumerRequest::Describe { name: "billing".to_owned() }).await;
    let Ok(Answer::ConsumerGroup(Some(group))) = described else { panic!("{described:?}") };
    assert_eq!(group.partitions[0].committed, None);
    broker.channels().delete_channel("orders", None).await.unwrap();
    create(&broker, "orders").await;
    assert_eq!(committed(&broker).await, at(-2));
}

/// Story: a consumer that hung before its first commit showed a lag of 0, although records waited.
#[tokio::test]
async fn a_member_without_a_commit_is_behind_by_all_records() {
    let (_node, broker) = start().await;
    let log = broker.channels().find_log(ChannelRef::Name("orders"), 1, Operation::Write).unwrap();
    broker.records().produce(log, crate::test_node::batch_of(&["a", "b", "c"])).await.unwrap();
    sync(&broker, &join(&broker, "").await).await;

    let listed = &broker.monitoring().own_lags(broker.attached().unwrap()).await.groups;
    let shown: Vec<_> =
        listed.iter().map(|lag| (&*lag.name, &*lag.state, lag.members, lag.records)).collect();
    assert_eq!(shown, [("billing", "Stable", 1, Some(3))]);

    // Regression: Karapace 6.2.0 never commits, and the alert for lag could not tell it from a group that is behind.
    assert!(
        broker.monitoring().own_lags(broker.attached().unwrap()).await.without_commits.contains("billing")
    );
}

/// Regression: a consumer read one partition to its end, and stopped. The lag was 0, although the others had records.
#[tokio::test]
async fn a_group_without_members_is_behind_in_the_partitions_that_it_has_never_read() {
    let (_node, broker) = start().await;
    create(&broker, "unrelated").await;
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 5).await, ErrorCode::NONE);

    let listed = broker.consumer_groups().read_positions(|_| true).groups;

    let positions = listed[0].1.iter().map(|position| (position.log.partition.get(), position.committed));
    assert_eq!(Vec::from_iter(positions), [(0, Some(Offset(5))), (1, None)]);
}
