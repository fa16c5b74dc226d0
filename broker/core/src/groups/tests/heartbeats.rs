//! Members with `group.protocol=consumer` at the coordinator of a real node.

use std::collections::BTreeMap;

use tidelog_messages::kafka::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DescribedConsumerGroup, ErrorCode,
    TopicPartitions,
};
use tidelog_messages::protocol::{AccessRequest, Answer, ConsumerRequest};
use tidelog_testkit::eventually_async;

use super::node::{CLIENT, NO_MEMBER, at, commit, committed, create, described, fetch, join, start};
use crate::test_node::{LIMITS, acl, change_access};
use crate::{Broker, CHANNELS_MAX, Principal};

fn joining(member_id: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: "billing".to_owned(),
        member_id: member_id.to_owned(),
        rebalance_timeout_ms: 10_000,
        subscribed_topic_names: Some(vec!["orders".to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    }
}

fn unchanged(member_id: &str, member_epoch: i32) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest {
        group_id: "billing".to_owned(),
        member_id: member_id.to_owned(),
        member_epoch,
        ..ConsumerGroupHeartbeatRequest::default()
    }
}

async fn send(broker: &Broker, request: ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
    broker.consumer_groups().consumer_heartbeat(request, CLIENT).await
}

fn partitions(response: &ConsumerGroupHeartbeatResponse) -> Vec<TopicPartitions> {
    assert_eq!((response.error_code, &response.error_message), (ErrorCode::NONE, &None));
    response.assignment.clone().unwrap_or_default().topic_partitions
}

async fn describe(broker: &Broker) -> DescribedConsumerGroup {
    broker.consumer_groups().describe_consumers("billing").await.unwrap().unwrap()
}

#[tokio::test]
async fn a_member_gets_its_partitions_commits_and_leaves() {
    let (_node, broker) = start().await;
    let joined = send(&broker, joining("a")).await;
    let [topic] = &partitions(&joined)[..] else { panic!("{joined:?}") };
    assert_eq!((topic.partitions.as_slice(), joined.heartbeat_interval_ms), (&[0, 1][..], 3_000));

    let epoch = joined.member_epoch;
    assert_eq!(commit(&broker, (epoch, "a"), "orders", 5).await, ErrorCode::NONE);
    assert_eq!(commit(&broker, (epoch + 1, "a"), "orders", 6).await, ErrorCode::STALE_MEMBER_EPOCH);
    assert_eq!(commit(&broker, NO_MEMBER, "orders", 6).await, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(committed(&broker).await, at(5));
    assert_eq!(fetch(&broker, Some(("a", epoch))).await.error_code, ErrorCode::NONE);
    assert_eq!(fetch(&broker, Some(("a", epoch + 1))).await.error_code, ErrorCode::STALE_MEMBER_EPOCH);
    assert_eq!(fetch(&broker, Some(("removed", epoch))).await.error_code, ErrorCode::UNKNOWN_MEMBER_ID);

    // Tools see it in three ways.
    let group = describe(&broker).await;
    assert_eq!((group.group_state.as_str(), group.assignor_name.as_str()), ("Stable", "uniform"));

    let assignment = &group.members[0].assignment.topic_partitions;
    assert_eq!((assignment[0].topic_name.as_str(), &assignment[0].partitions), ("orders", &vec![0, 1]));
    let group = described(&broker).await;
    assert_eq!((group.group_state.as_str(), group.protocol_type.as_str()), ("Stable", "consumer"));

    let listed = broker.consumer_groups().list().unwrap();
    assert_eq!(listed[0].group_type, "consumer");
    let request = ConsumerRequest::Describe { name: "billing".to_owned() };
    let Ok(Answer::ConsumerGroup(Some(group))) = broker.consumer_groups().answer(request).await else {
        panic!("it exists")
    };
    assert_eq!(group.partitions.iter().filter(|partition| partition.member == Some(0)).count(), 2);

    // A member of the other type is refused until the group is empty.
    let refused = join(&broker, "").await;
    assert_eq!(refused.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(send(&broker, unchanged("a", -1)).await.member_epoch, -1);
    assert_eq!(broker.consumer_groups().describe_consumers("billing").await, Ok(None));
    assert_eq!(join(&broker, "").await.error_code, ErrorCode::NONE);

    let refused = send(&broker, joining("a")).await;
    assert_eq!(refused.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert!(refused.error_message.unwrap().contains("`group.protocol=classic`"));
}

/// A new coordinator has the offsets, and the members continue there.
#[tokio::test]
async fn a_lost_coordinator_costs_no_offset_and_no_rebalance() {
    let (mut node, broker) = start().await;
    let joined = send(&broker, joining("a")).await;
    let epoch = joined.member_epoch;
    let owned = partitions(&joined);
    assert_eq!(commit(&broker, (epoch, "a"), "orders", 5).await, ErrorCode::NONE);

    drop(broker);
    node.restart_after(|_| {}).await;
    let next = node.broker(LIMITS);
    assert_eq!(commit(&next, (epoch, "a"), "orders", 7).await, ErrorCode::NONE);

    let back = send(&next, unchanged("a", epoch)).await;
    assert_eq!((back.error_code, back.member_epoch, back.assignment), (ErrorCode::NONE, epoch, None));
    let all_fields = ConsumerGroupHeartbeatRequest {
        member_epoch: epoch,
        topic_partitions: Some(owned.clone()),
        ..joining("a")
    };
    assert_eq!(partitions(&send(&next, all_fields).await), owned);
    assert_eq!(committed(&next).await, at(7));
}

/// Story: a heartbeat of 7 MB named a million topics. The node counted 160 MB for it, so no other consumer
/// could join any group.
#[tokio::test]
async fn a_member_names_no_more_topics_than_can_exist() {
    let (_node, broker) = start().await;
    let names = (0..=CHANNELS_MAX).map(|number| number.to_string()).collect();
    let many = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(names), ..joining("a") };
    assert_eq!(send(&broker, many).await.error_code, ErrorCode::INVALID_REQUEST);
}

/// Story: a heartbeat waited for the search of another pattern. Then the group assigned the topics that had
/// existed before it.
#[tokio::test]
async fn a_topic_that_is_created_during_a_search_is_assigned() {
    let (_node, broker) = start().await;
    let turn = broker.consumer_groups().shared.coordinator.get().unwrap().patterns.turn.lock().await;
    let searching = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: Some(vec!["orders".to_owned(), "late".to_owned()]),
        subscribed_topic_regex: Some("none".to_owned()),
        ..joining("a")
    };
    let create_late = async {
        create(&broker, "late").await;
        drop(turn);
    };
    let (joined, ()) = tokio::join!(send(&broker, searching), create_late);
    assert_eq!(joined.error_code, ErrorCode::NONE);
    assert_eq!(describe(&broker).await.members[0].target_assignment.topic_partitions.len(), 2);
}

#[tokio::test]
async fn a_member_subscribes_to_a_pattern() {
    let (_node, broker) = start().await;
    let pattern = |text: &str| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some(text.to_owned()),
        ..joining("a")
    };
    let refused = send(&broker, pattern("(")).await;
    assert_eq!(refused.error_code, ErrorCode::INVALID_REGULAR_EXPRESSION);

    let joined = send(&broker, pattern("^orders(-new)?")).await;
    assert_eq!(partitions(&joined).len(), 1);
    create(&broker, "orders-new").await;
    create(&broker, "other").await;

    // The group looks for changes at most once in 200 ms.
    let mut epoch = joined.member_epoch;
    let mut found: BTreeMap<_, _> =
        partitions(&joined).into_iter().map(|topic| (topic.topic_id, topic.partitions)).collect();
    eventually_async("the member gets the new topic", async || {
        let heard = send(&broker, unchanged("a", epoch)).await;
        epoch = heard.member_epoch;
        found.extend(partitions(&heard).into_iter().map(|topic| (topic.topic_id, topic.partitions)));
        found.len() >= 2
    })
    .await;
    assert!(found.values().all(|partitions| partitions == &[0, 1]));
    assert_eq!(describe(&broker).await.members[0].subscribed_topic_regex.as_deref(), Some("^orders(-new)?"));
}

/// Story: a member that subscribed by pattern got partitions that it had no permission to read. No other
/// member read them.
#[tokio::test]
async fn a_pattern_selects_only_topics_that_the_member_may_read() {
    let (_node, broker) = start().await;
    create(&broker, "salaries").await;
    let allow = async |operations, resource| {
        change_access(&broker, AccessRequest::Allow(acl("user:alice", operations, resource))).await;
    };
    allow("read", "group:billing").await;
    allow("describe", "channel:*").await;

    let alice = broker.serve_as(Principal::User("alice".to_owned()));
    let everything = |member_id| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some(".*".to_owned()),
        ..joining(member_id)
    };
    let mut heard = send(&alice, everything("alice")).await;
    assert_eq!((heard.error_code, partitions(&heard)), (ErrorCode::NONE, Vec::new()));

    allow("read", "channel:orders").await;
    eventually_async("alice gets partitions", async || {
        heard = send(&alice, unchanged("alice", heard.member_epoch)).await;
        !partitions(&heard).is_empty()
    })
    .await;

    // The group assigns partitions at most once in 200 ms.
    eventually_async("bob gets partitions", async || {
        !partitions(&send(&broker, everything("bob")).await).is_empty()
    })
    .await;

    let topics = describe(&broker).await.members.into_iter().map(|member| {
        let assigned = member.target_assignment.topic_partitions.into_iter();
        assigned.map(|topic| (topic.topic_name, topic.partitions)).collect::<Vec<_>>()
    });
    let all_of = |name: &str| vec![(name.to_owned(), vec![0, 1])];
    assert_eq!(topics.collect::<Vec<_>>(), [all_of("orders"), all_of("salaries")]);
}
