//! Administration by Kafka clients: settings, partitions, and the deletion of records.

use super::*;

pub(super) const TOPIC_RESOURCE: i8 = 2;

pub(super) fn topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> CreatableTopic {
    let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    });
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions,
        replication_factor: -1,
        configs: configs.collect(),
        ..Default::default()
    }
}

pub(super) async fn create(
    addresses: &[SocketAddr],
    topics: Vec<CreatableTopic>,
) -> Vec<CreatableTopicResult> {
    // Right after the start of a cluster, its nodes are still agreeing on their rules.
    eventually_async("topics", || async {
        let mut client = Client::connect(addresses[controller(addresses).await]).await;
        let request = CreateTopicsRequest { topics: topics.clone(), ..Default::default() };
        let created = ask!(client, 7, CreateTopics, request).topics;
        let retry = created.iter().any(|topic| topic.error_code == ErrorCode::NOT_CONTROLLER);
        (!retry).then_some(created)
    })
    .await
}

async fn described(from: SocketAddr, topic: &str) -> Vec<DescribeConfigsResourceResult> {
    let mut client = Client::connect(from).await;
    let resource = DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: topic.to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_documentation: true,
        ..Default::default()
    };
    let found = ask!(client, 4, DescribeConfigs, request).results.remove(0);
    assert_eq!(found.error_code, ErrorCode::NONE, "{found:?}");
    found.configs
}

/// The settings that a topic does not have by default.
async fn own_settings(from: SocketAddr, topic: &str) -> Vec<(String, String)> {
    let own = described(from, topic).await.into_iter().filter(|config| config.config_source == 1);
    own.map(|config| (config.name, config.value.unwrap())).collect()
}

fn texts(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(super) async fn alter(
    from: SocketAddr,
    name: &str,
    operation: i8,
    value: &str,
) -> AlterConfigsResourceResponse {
    let mut client = Client::connect(from).await;
    let config = IncrementalAlterableConfig {
        name: name.to_owned(),
        config_operation: operation,
        value: Some(value.to_owned()),
    };
    let resource = IncrementalAlterConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: TOPIC.to_owned(),
        configs: vec![config],
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    ask!(client, 1, IncrementalAlterConfigs, request).responses.remove(0)
}

/// Kafka Connect creates compacted topics, and refuses to use them if they say something else
/// later.
#[tokio::test(flavor = "multi_thread")]
async fn settings_are_stored_and_returned_by_every_node() {
    let (_cluster, addresses) = start().await;
    let created = create(
        &addresses,
        vec![
            topic(TOPIC, 2, &[("cleanup.policy", "compact"), ("segment.bytes", "1000000")]),
            topic("plain", 1, &[("retention.ms", "-1")]),
            topic("refused", 1, &[("min.insync.replicas", "3")]),
        ],
    )
    .await;

    let codes: Vec<_> = created.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::INVALID_CONFIG]);
    assert!(created[2].error_message.as_ref().unwrap().contains("min.insync.replicas"));
    for from in &addresses {
        let own = own_settings(*from, TOPIC).await;
        assert_eq!(own, texts(&[("cleanup.policy", "compact"), ("segment.bytes", "1000000")]));
    }

    // Each node forwards changes. The next answer of any node has them.
    for (place, from) in addresses.iter().enumerate() {
        let value = place.to_string();
        assert_eq!(alter(*from, "retention.ms", 0, &value).await.error_code, ErrorCode::NONE);
        let own = own_settings(addresses[(place + 1) % 3], TOPIC).await;
        assert!(own.contains(&("retention.ms".to_owned(), value)), "{own:?}");
    }

    assert_eq!(alter(addresses[0], "cleanup.policy", 2, "delete").await.error_code, ErrorCode::NONE);
    let refused = alter(addresses[0], "remote.log.copy.disable", 0, "true").await;
    assert_eq!(refused.error_code, ErrorCode::INVALID_CONFIG);
    assert!(refused.error_message.unwrap().contains("remote.log.copy.disable"));

    // The older request replaces all settings.
    let mut client = Client::connect(addresses[1]).await;
    let configs =
        vec![AlterableConfig { name: "retention.bytes".to_owned(), value: Some("1000000".to_owned()) }];
    let resource =
        AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name: TOPIC.to_owned(), configs };
    let request = AlterConfigsRequest { resources: vec![resource], validate_only: false };
    let replaced = ask!(client, 2, AlterConfigs, request);

    assert_eq!(replaced.responses[0].error_code, ErrorCode::NONE);
    let own = own_settings(addresses[2], TOPIC).await;
    assert_eq!(own, texts(&[("retention.bytes", "1000000")]));
}

/// The topic settings of Kafka 4.3.0, with their defaults and the numbers of their types.
const KAFKA_DEFAULTS: [(&str, &str, i8); 33] = [
    ("cleanup.policy", "delete", 7),
    ("compression.gzip.level", "-1", 3),
    ("compression.lz4.level", "9", 3),
    ("compression.type", "producer", 2),
    ("compression.zstd.level", "3", 3),
    ("delete.retention.ms", "86400000", 5),
    ("file.delete.delay.ms", "60000", 5),
    ("flush.messages", "9223372036854775807", 5),
    ("flush.ms", "9223372036854775807", 5),
    ("follower.replication.throttled.replicas", "", 7),
    ("index.interval.bytes", "4096", 3),
    ("leader.replication.throttled.replicas", "", 7),
    ("local.retention.bytes", "-2", 5),
    ("local.retention.ms", "-2", 5),
    ("max.compaction.lag.ms", "9223372036854775807", 5),
    ("max.message.bytes", "1048588", 3),
    ("message.timestamp.after.max.ms", "3600000", 5),
    ("message.timestamp.before.max.ms", "9223372036854775807", 5),
    ("message.timestamp.type", "CreateTime", 2),
    ("min.cleanable.dirty.ratio", "0.5", 6),
    ("min.compaction.lag.ms", "0", 5),
    ("min.insync.replicas", "1", 3),
    ("preallocate", "false", 1),
    ("remote.log.copy.disable", "false", 1),
    ("remote.log.delete.on.disable", "false", 1),
    ("remote.storage.enable", "false", 1),
    ("retention.bytes", "-1", 5),
    ("retention.ms", "604800000", 5),
    ("segment.bytes", "1073741824", 3),
    ("segment.index.bytes", "10485760", 3),
    ("segment.jitter.ms", "0", 5),
    ("segment.ms", "604800000", 5),
    ("unclean.leader.election.enable", "false", 1),
];

/// Story: the nodes refused 19 of these values. MirrorMaker only logs that and produces anyway, so its copy
/// was created by use: with another number of partitions, and without compaction.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_created_with_all_settings_of_kafka_and_described_with_them() {
    let (_cluster, addresses) = start_alone().await;
    let configs = KAFKA_DEFAULTS.map(|(name, value, _)| (name, value));
    let created = create(&addresses, vec![topic(TOPIC, 1, &configs)]).await.remove(0);
    assert_eq!((created.error_code, created.num_partitions), (ErrorCode::NONE, 1), "{created:?}");

    let described = described(addresses[0], TOPIC).await;
    let own = described.iter().filter(|config| config.config_source == 1);
    let own = own.map(|config| (config.name.as_str(), config.value.as_deref().unwrap(), config.config_type));
    assert_eq!(own.collect::<Vec<_>>(), KAFKA_DEFAULTS);

    let marked = described
        .iter()
        .filter(|config| config.documentation.as_ref().unwrap().starts_with("Stored without effect"));
    assert_eq!(marked.count(), 19);
}

/// Story: MirrorMaker resets each setting that its source does not set. The nodes refused the whole request for
/// a name that they did not know, so the copy never got a new retention.
#[tokio::test(flavor = "multi_thread")]
async fn any_name_can_be_reset_together_with_a_change() {
    let (_cluster, addresses) = start_alone().await;
    create(&addresses, vec![topic(TOPIC, 1, &[("retention.ms", "1"), ("segment.bytes", "1000000")])]).await;
    let names = KAFKA_DEFAULTS.iter().map(|(name, ..)| *name).chain(["of.a.newer.kafka", "last.used.ms"]);
    let configs = names.map(|name| IncrementalAlterableConfig {
        name: name.to_owned(),
        config_operation: i8::from(name != "retention.ms"),
        value: Some("2592000000".to_owned()),
    });
    let resource = IncrementalAlterConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: TOPIC.to_owned(),
        configs: configs.collect(),
    };
    let request = IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
    let mut client = Client::connect(addresses[0]).await;
    let changed = ask!(client, 1, IncrementalAlterConfigs, request).responses.remove(0);

    assert_eq!(changed.error_code, ErrorCode::NONE, "{changed:?}");
    assert_eq!(own_settings(addresses[0], TOPIC).await, texts(&[("retention.ms", "2592000000")]));
    assert_eq!(alter(addresses[0], "of.a.newer.kafka", 0, "1").await.error_code, ErrorCode::INVALID_CONFIG);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_number_of_partitions_gets_the_configured_one() {
    let (_cluster, addresses) = start_with(1, Tuning::Alone, &["--kafka-default-partitions", "2"]).await;
    assert_eq!(create(&addresses, vec![topic(TOPIC, -1, &[])]).await[0].num_partitions, 2);
    assert_eq!(leaders(addresses[0], "created-by-use").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_record_is_refused_as_an_invalid_timestamp() {
    let (_cluster, addresses) = start_alone().await;
    create(&addresses, vec![topic(TOPIC, 1, &[("message.timestamp.before.max.ms", "3600000")])]).await;
    let mut client = Client::connect(leaders(addresses[0], TOPIC).await[0]).await;
    let response = produced(client.ask(9, Request::Produce(produce(0, numbered(0..2), -1))).await);
    assert_eq!(response.error_code, ErrorCode::INVALID_TIMESTAMP);
}

/// Compaction needs keys. The response lists the records without one, and librdkafka fails only
/// these.
#[tokio::test(flavor = "multi_thread")]
async fn records_follow_the_settings_of_their_topic() {
    let (_cluster, addresses) = start().await;
    let configs = [("cleanup.policy", "compact"), ("message.timestamp.type", "LogAppendTime")];
    assert_eq!(create(&addresses, vec![topic(TOPIC, 1, &configs)]).await[0].error_code, ErrorCode::NONE);

    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut client = Client::connect(leader).await;
    let response = produced(client.ask(9, Request::Produce(produce(0, numbered(0..2), -1))).await);
    assert_eq!(response.error_code, ErrorCode::INVALID_RECORD);
    let refused: Vec<i32> = response.record_errors.iter().map(|record| record.batch_index).collect();
    assert_eq!(refused, [0, 1]);

    assert_eq!(alter(addresses[1], "cleanup.policy", 0, "delete").await.error_code, ErrorCode::NONE);
    let response = eventually_async("a batch without keys", || async {
        let mut client = Client::connect(leader).await;
        let response = produced(client.ask(9, Request::Produce(produce(0, numbered(0..2), -1))).await);
        (response.error_code == ErrorCode::NONE).then_some(response)
    })
    .await;

    // The records said that they were of the years 1970.
    assert!(response.log_append_time_ms > 1_700_000_000_000, "{response:?}");
    let partition = ListOffsetsPartition { timestamp: -3, ..Default::default() };
    let topic = ListOffsetsTopic { name: TOPIC.to_owned(), partitions: vec![partition] };
    let request = ListOffsetsRequest { topics: vec![topic], ..Default::default() };
    let newest = ask!(client, 9, ListOffsets, request).topics[0].partitions[0].timestamp;
    assert_eq!(newest, response.log_append_time_ms);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_added_and_usable_at_once() {
    let (_cluster, addresses) = start().await;
    create(&addresses, vec![topic(TOPIC, 2, &[])]).await;
    let first = leaders(addresses[0], TOPIC).await[0];
    let mut producer = Client::connect(first).await;
    producer.ask(9, Request::Produce(produce(0, numbered(0..5), -1))).await;

    let mut client = Client::connect(addresses[controller(&addresses).await]).await;
    let mut grow = async |name: &str, count, replicas: Option<&[i32]>| {
        let assignments =
            replicas.map(|nodes| vec![CreatePartitionsAssignment { broker_ids: nodes.to_vec() }]);
        let topics = vec![CreatePartitionsTopic { name: name.to_owned(), count, assignments }];
        let request = CreatePartitionsRequest { topics, ..Default::default() };
        ask!(client, 3, CreatePartitions, request).results.remove(0).error_code
    };

    assert_eq!(grow("nowhere", 9, None).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(grow(TOPIC, 2, None).await, ErrorCode::INVALID_PARTITIONS);
    assert_eq!(grow(TOPIC, 3, Some(&[0, 1])).await, ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    assert_eq!(grow(TOPIC, 3, Some(&[2, 1, 0])).await, ErrorCode::NONE);
    assert_eq!(grow(TOPIC, 7, None).await, ErrorCode::NONE);

    for from in &addresses {
        let all = eventually_async("all partitions", || async {
            let all = leaders(*from, TOPIC).await;
            (all.len() == 7).then_some(all)
        })
        .await;
        assert_eq!(all[0], first, "partitions that exist stay where they are");
        for (partition, leader) in all.into_iter().enumerate().skip(1) {
            let mut client = Client::connect(leader).await;
            let partition = i32::try_from(partition).unwrap();
            let response =
                produced(client.ask(9, Request::Produce(produce(partition, numbered(0..1), -1))).await);
            assert_eq!(response.error_code, ErrorCode::NONE, "{partition}");
        }
    }

    let response = produced(producer.ask(9, Request::Produce(produce(0, numbered(5..6), -1))).await);
    assert_eq!(response.base_offset, 5);
}

/// Story: a topic with one replica was created. Each node named a leader only for the partitions
/// that it had itself, so producers waited for ever.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_name_the_leaders_of_partitions_that_they_do_not_have() {
    let (_cluster, addresses) = start_with(3, Tuning::Steady, &["--kafka-replicas-min", "1"]).await;
    let single = CreatableTopic { replication_factor: 1, ..topic(TOPIC, 3, &[]) };
    assert_eq!(create(&addresses, vec![single]).await[0].error_code, ErrorCode::NONE);

    let expected = leaders(addresses[0], TOPIC).await;
    assert_eq!(expected.iter().collect::<std::collections::BTreeSet<_>>().len(), 3, "{expected:?}");
    for from in &addresses {
        assert_eq!(leaders(*from, TOPIC).await, expected);
    }

    for (partition, leader) in (0..).zip(expected) {
        eventually_async("the first leader of a new partition", || async {
            let mut client = Client::connect(leader).await;
            let request = Request::Produce(produce(partition, numbered(0..1), -1));
            (produced(client.ask(9, request).await).error_code == ErrorCode::NONE).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_before_an_offset_are_deleted() {
    let (_cluster, addresses) = start_alone().await;
    let leader = leaders(addresses[0], TOPIC).await[0];
    let mut client = Client::connect(leader).await;
    for range in [0..10, 10..20] {
        client.ask(9, Request::Produce(produce(0, numbered(range), -1))).await;
    }

    let partition = DescribableLogDirTopic { topic: TOPIC.to_owned(), partitions: vec![0] };
    let request = DescribeLogDirsRequest { topics: Some(vec![partition]) };
    let found = ask!(client, 4, DescribeLogDirs, request).results.remove(0);
    let [partition] = &found.topics[0].partitions[..] else { panic!("{found:?}") };
    assert!(partition.partition_size > 200 && found.usable_bytes > 0, "{found:?}");

    for (to, expected) in [
        (7, (7, ErrorCode::NONE)),
        (3, (7, ErrorCode::NONE)),
        (21, (-1, ErrorCode::OFFSET_OUT_OF_RANGE)),
        (-1, (20, ErrorCode::NONE)),
    ] {
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: to }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.to_owned(), partitions }];
        let request = DeleteRecordsRequest { topics, ..Default::default() };
        let deleted = ask!(client, 2, DeleteRecords, request).topics.remove(0).partitions.remove(0);
        assert_eq!((deleted.low_watermark, deleted.error_code), expected, "to {to}");
    }
}

/// A cluster cannot keep replicas where a client wants them, unless there is no other place.
#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_a_client_places_are_refused_unless_all_nodes_have_them() {
    let (_cluster, addresses) = start().await;
    let assigned = |name: &str, nodes: &[i32]| {
        let assignment =
            |partition_index| CreatableReplicaAssignment { partition_index, broker_ids: nodes.to_vec() };
        CreatableTopic { assignments: vec![assignment(0), assignment(1)], ..topic(name, -1, &[]) }
    };
    let wanted = [("even", &[0, 1][..]), ("some", &[0]), ("all", &[2, 0, 1]), ("unknown", &[0, 1, 9])];
    let topics = wanted.into_iter().map(|(name, nodes)| assigned(name, nodes)).collect();
    let created = create(&addresses, topics).await;
    let codes: Vec<_> = created.iter().map(|topic| topic.error_code).collect();
    let refused = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    assert_eq!(codes, [refused, refused, ErrorCode::NONE, refused]);
    assert_eq!((created[2].num_partitions, created[2].replication_factor), (2, 3));
}

/// The last committed entry of the meta group, as this node knows it.
async fn committed(cluster: &Cluster, node: u64) -> u64 {
    let (_, text) = get(cluster.nodes[&node].admin, "/v1/cluster").await.unwrap();
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    let groups = json["groups"].as_array().unwrap().iter();
    groups.filter(|group| group["group"] == 0).find_map(|group| group["committed"].as_u64()).unwrap()
}

/// Story: a client deleted 100 topics with one request. The node deleted one after the other, each
/// with several raft entries, and the client gave up.
/// A node that was no longer the controller also refused deletions, and librdkafka reported that to the
/// program.
#[tokio::test(flavor = "multi_thread")]
async fn topics_are_deleted_together() {
    let (cluster, addresses) = start().await;
    let names: Vec<String> = (0..50).map(|number| format!("run-{number}")).collect();
    let created = create(&addresses, names.iter().map(|name| topic(name, 1, &[])).collect()).await;
    assert!(created.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{created:?}");
    let node = controller(&addresses).await;
    let before = committed(&cluster, u64::try_from(node).unwrap()).await;

    let wanted = std::iter::once("missing".to_owned()).chain(names);
    let topics = wanted.map(|name| DeleteTopicState { name: Some(name), ..Default::default() }).collect();
    let request = DeleteTopicsRequest { topics, ..Default::default() };
    // Clients may still have the address of an earlier controller.
    let mut client = Client::connect(addresses[(node + 1) % addresses.len()]).await;
    let deleted = ask!(client, 6, DeleteTopics, request).responses;
    let (missing, deleted) = deleted.split_first().unwrap();
    assert_eq!(missing.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(deleted.len(), 50);
    assert!(deleted.iter().all(|topic| topic.error_code == ErrorCode::NONE), "{deleted:?}");

    let entries = committed(&cluster, u64::try_from(node).unwrap()).await - before;
    assert!(entries < 50, "{entries} entries for 50 topics");
}

/// Regression test. After another node had become the controller, librdkafka still sent the creation of a
/// topic to the earlier one, which refused it. The program got that error.
#[tokio::test(flavor = "multi_thread")]
async fn any_node_creates_topics_and_reports_the_result_of_each() {
    let (_cluster, addresses) = start().await;
    let settings = [("retention.ms", "60000")];
    assert_eq!(create(&addresses, vec![topic("first", 1, &settings)]).await[0].error_code, ErrorCode::NONE);

    let other = addresses[(controller(&addresses).await + 1) % addresses.len()];
    let mut client = Client::connect(other).await;
    let topics = vec![topic("new", 2, &settings), topic("first", 1, &settings)];
    let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let created = ask!(client, 7, CreateTopics, request).topics;
    let results: Vec<_> = created.iter().map(|topic| (topic.error_code, topic.num_partitions)).collect();
    assert_eq!(results[0], (ErrorCode::NONE, 2), "{created:?}");
    assert_eq!(results[1].0, ErrorCode::TOPIC_ALREADY_EXISTS, "{created:?}");
}

/// Story: the controller was killed. Until the other nodes had elected a new one, they refused to delete a
/// topic, and librdkafka reported that to the program.
#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_waits_for_an_election() {
    let (mut cluster, addresses) = start_for_failovers().await;
    let controller = controller(&addresses).await;
    let [last, other] = [1, 2].map(|place| (controller + place) % addresses.len());
    leaders(addresses[last], TOPIC).await;
    for node in [controller, other] {
        cluster.nodes.remove(&u64::try_from(node).unwrap()).unwrap().kill().await;
    }

    let mut client = Client::connect(addresses[last]).await;
    let topics = vec![DeleteTopicState { name: Some(TOPIC.to_owned()), ..Default::default() }];
    client.send(6, &Request::DeleteTopics(DeleteTopicsRequest { topics, ..Default::default() })).await;

    // Meanwhile the creation of a topic fails, because one node of three elects no leader.
    let mut creator = Client::connect(addresses[last]).await;
    let created = ask!(creator, 9, Metadata, metadata_of("new")).topics.remove(0);
    assert_eq!(created.error_code, ErrorCode::LEADER_NOT_AVAILABLE);
    cluster.start_node(u64::try_from(other).unwrap(), &[]).await;

    let Some((_, Response::DeleteTopics(deleted))) = client.receive(ApiKey::DeleteTopics, 6).await else {
        panic!("another answer")
    };
    assert_eq!(deleted.responses[0].error_code, ErrorCode::NONE, "{deleted:?}");
}
