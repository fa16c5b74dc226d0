//! Answers that once differed from those of Apache Kafka. `cargo xtask kafka-differences` has found them.

use tidelog_messages::access::{Acl, Operation, Principal};
use tidelog_messages::protocol::{self, AccessRequest};

use super::administration::{create, topic};
use super::*;

const GROUP: &str = "billing";

/// A node that has the topic, with one partition. Returns a client, too.
async fn start_with_topic() -> (Cluster, Client) {
    let (cluster, addresses) = start_alone().await;
    assert_eq!(create(&addresses, vec![topic(TOPIC, 1, &[])]).await[0].error_code, ErrorCode::NONE);
    (cluster, Client::connect(addresses[0]).await)
}

/// A node whose Kafka clients may do only this.
async fn start_with_rules(rules: &[(&str, Operation)]) -> (Cluster, Vec<SocketAddr>) {
    let (cluster, addresses) = start_with(1, Tuning::Alone, &["--access-admins", "client:*"]).await;
    for (resource, operation) in rules {
        let rule = Acl::allow(Principal::Anonymous, resource.parse().unwrap(), [*operation].into());
        change_access(&cluster, AccessRequest::Allow(rule)).await;
    }
    (cluster, addresses)
}

async fn change_access(cluster: &Cluster, change: AccessRequest) {
    eventually_async("a changed rule", || async {
        cluster.client(0).await.ask(protocol::Request::Access(change.clone()), &[]).await.0.ok()
    })
    .await;
}

/// Regression: an assignment won over the numbers beside it, and a setting without a value was dropped. So the client got
/// another topic than it had asked for.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_an_unclear_description_is_not_created() {
    let (_cluster, addresses) = start_alone().await;
    let assignments = vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![0] }];
    let configs = vec![CreatableTopicConfig { name: "retention.ms".to_owned(), value: None }];
    let topics = vec![
        CreatableTopic { assignments, ..topic("assigned", 3, &[]) },
        CreatableTopic { configs, ..topic("null", 1, &[]) },
    ];
    let created = create(&addresses, topics).await;
    let codes: Vec<_> = created.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [ErrorCode::INVALID_REQUEST, ErrorCode::INVALID_CONFIG]);
    assert_eq!(created[0].configs, Some(Vec::new()));
}

/// Regression: the answer to the creation of a topic had all its settings, also for a client that may not see them.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_that_may_see_the_settings_of_its_new_topic_gets_them() {
    let rules = [("channel:*", Operation::Create), ("channel:shown", Operation::DescribeConfigs)];
    let (_cluster, addresses) = start_with_rules(&rules).await;
    let created = create(&addresses, vec![topic("hidden", 1, &[]), topic("shown", 1, &[])]).await;
    assert!(created.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{created:?}");
    assert_eq!(created[0].topic_config_error_code, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    assert_eq!(created[0].configs, Some(Vec::new()));
    assert_eq!(created[1].topic_config_error_code, ErrorCode::NONE);
    assert_ne!(created[1].configs, Some(Vec::new()));
}

/// Regression: of two changes of one setting, the first was dropped without an error. A topic that was named twice was
/// changed, and got two answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_changes_something_twice_changes_nothing() {
    let (_cluster, mut client) = start_with_topic().await;
    let name = || "retention.ms".to_owned();
    let values = [Some("1000".to_owned()), Some("2000".to_owned())];
    let configs =
        values.clone().map(|value| IncrementalAlterableConfig { name: name(), config_operation: 0, value });
    let resource = IncrementalAlterConfigsResource {
        resource_type: 2,
        resource_name: TOPIC.to_owned(),
        configs: configs.into(),
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };

    assert_eq!(
        ask!(client, 1, IncrementalAlterConfigs, request).responses[0].error_code,
        ErrorCode::INVALID_REQUEST
    );

    let configs = values.map(|value| AlterableConfig { name: name(), value }).into();
    let resource = AlterConfigsResource { resource_type: 2, resource_name: TOPIC.to_owned(), configs };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    assert_eq!(ask!(client, 2, AlterConfigs, request).responses[0].error_code, ErrorCode::INVALID_REQUEST);

    let topics =
        [2, 3].map(|count| CreatePartitionsTopic { name: TOPIC.to_owned(), count, assignments: None });
    let request = CreatePartitionsRequest { topics: topics.into(), ..Default::default() };
    let results = ask!(client, 3, CreatePartitions, request).results;
    assert_eq!(
        results.iter().map(|topic| topic.error_code).collect::<Vec<_>>(),
        [ErrorCode::INVALID_REQUEST]
    );

    let request = DeleteTopicsRequest { topic_names: vec![TOPIC.to_owned(); 2], ..Default::default() };
    let results = ask!(client, 5, DeleteTopics, request).responses;
    assert_eq!(
        results.iter().map(|topic| topic.error_code).collect::<Vec<_>>(),
        [ErrorCode::INVALID_REQUEST]
    );

    let request = MetadataRequest { allow_auto_topic_creation: false, ..metadata_of(TOPIC) };
    assert_eq!(ask!(client, 9, Metadata, request).topics[0].partitions.len(), 1);
}

/// Regression: the answer only repeated what the request had, either the name or the id.
#[tokio::test(flavor = "multi_thread")]
async fn the_answer_to_a_deletion_has_the_name_and_the_id_of_the_topic() {
    let (_cluster, addresses) = start_alone().await;
    let created = create(&addresses, vec![topic("by-id", 1, &[]), topic("by-name", 1, &[])]).await;
    let by_id = DeleteTopicState { name: None, topic_id: created[0].topic_id };
    let by_name = DeleteTopicState { name: Some("by-name".to_owned()), ..Default::default() };
    let request = DeleteTopicsRequest { topics: vec![by_id, by_name], ..Default::default() };
    let deleted = ask!(Client::connect(addresses[0]).await, 6, DeleteTopics, request).responses;
    let found: Vec<_> = deleted.into_iter().map(|topic| (topic.name, topic.topic_id)).collect();
    let expected: Vec<_> = created.into_iter().map(|topic| (Some(topic.name), topic.topic_id)).collect();
    assert_eq!(found, expected);
}

/// A consumer that subscribes to the topic.
fn join(member_id: &str) -> JoinGroupRequest {
    let metadata = [b"\0\0\0\0\0\x01\0\x06".as_slice(), TOPIC.as_bytes(), b"\0\0\0\0"].concat().into();
    JoinGroupRequest {
        group_id: GROUP.to_owned(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        member_id: member_id.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".to_owned(), metadata }],
        ..Default::default()
    }
}

async fn joined(client: &mut Client) -> JoinGroupResponse {
    eventually_async("a member", async || {
        let joined = ask!(client, 3, JoinGroup, join(""));
        (joined.error_code == ErrorCode::NONE).then_some(joined)
    })
    .await
}

/// Regression: a member could send any instance id that no other member had.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_an_instance_id_that_the_group_lacks_is_unknown() {
    let (_cluster, mut client) = start_with_topic().await;
    let JoinGroupResponse { member_id, generation_id, .. } = joined(&mut client).await;
    let own =
        HeartbeatRequest { group_id: GROUP.to_owned(), generation_id, member_id, group_instance_id: None };
    let other = HeartbeatRequest { group_instance_id: Some("other".to_owned()), ..own.clone() };
    assert_eq!(ask!(client, 4, Heartbeat, own).error_code, ErrorCode::NONE);
    assert_eq!(ask!(client, 4, Heartbeat, other).error_code, ErrorCode::UNKNOWN_MEMBER_ID);
}

/// Regression: all versions had an empty name, although the newer ones have null for "no protocol".
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_member_gets_no_protocol() {
    let (_cluster, mut client) = start_with_topic().await;
    assert_eq!(ask!(client, 6, JoinGroup, join("nobody")).protocol_name.as_deref(), Some(""));
    assert_eq!(ask!(client, 7, JoinGroup, join("nobody")).protocol_name, None);
}

/// Regression: a partition that does not exist got the error that the group reads it.
#[tokio::test(flavor = "multi_thread")]
async fn the_offset_of_a_partition_that_does_not_exist_is_unknown_although_the_group_reads_the_topic() {
    let (_cluster, mut client) = start_with_topic().await;
    joined(&mut client).await;
    let partitions = [0, 1].map(|partition_index| OffsetDeleteRequestPartition { partition_index }).into();
    let topics = vec![OffsetDeleteRequestTopic { name: TOPIC.to_owned(), partitions }];
    let found = ask!(client, 0, OffsetDelete, OffsetDeleteRequest { group_id: GROUP.to_owned(), topics });
    let codes: Vec<_> = found.topics[0].partitions.iter().map(|partition| partition.error_code).collect();
    assert_eq!(codes, [ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}

/// Regression: the permission for a group was enough to learn the ids and the partitions of its topics.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_that_may_see_the_assigned_topics_gets_the_description_of_a_group() {
    let rules =
        [("channel:*", Operation::Create), ("channel:*", Operation::Read), ("group:*", Operation::Read)];
    let (cluster, addresses) = start_with_rules(&rules).await;
    create(&addresses, vec![topic(TOPIC, 1, &[])]).await;

    let mut client = Client::connect(addresses[0]).await;
    let join = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.to_owned(),
        member_id: "member".to_owned(),
        rebalance_timeout_ms: 600_000,
        subscribed_topic_names: Some(vec![TOPIC.to_owned()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };

    eventually_async("an assignment", async || {
        let assignment = ask!(client, 1, ConsumerGroupHeartbeat, join.clone()).assignment;
        assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty())
    })
    .await;
    let describe = ConsumerGroupDescribeRequest { group_ids: vec![GROUP.to_owned()], ..Default::default() };
    assert_eq!(ask!(client, 1, ConsumerGroupDescribe, describe.clone()).groups[0].members.len(), 1);

    let denial = Acl::deny(Principal::Anonymous, "channel:*".parse().unwrap(), [Operation::Describe].into());
    change_access(&cluster, AccessRequest::Allow(denial)).await;
    let found = ask!(client, 1, ConsumerGroupDescribe, describe).groups.remove(0);
    assert_eq!((found.error_code, found.members.len()), (ErrorCode::TOPIC_AUTHORIZATION_FAILED, 0));
}
