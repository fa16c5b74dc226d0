//! Kafka's tools manage a cluster through any of its nodes.

use tidelog_messages::protocol;
use tidelog_wire::ids::NodeId;

use super::administration::{create, topic};
use super::*;

pub(super) async fn elect(from: SocketAddr, election_type: i8, partition: i32) -> ErrorCode {
    let asked = ElectLeadersTopic { topic: TOPIC.to_owned(), partitions: vec![partition] };
    let request =
        ElectLeadersRequest { election_type, topic_partitions: Some(vec![asked]), timeout_ms: 30_000 };
    let found = ask!(Client::connect(from).await, 2, ElectLeaders, request);
    found
        .replica_election_results
        .first()
        .map_or(found.error_code, |topic| topic.partition_result[0].error_code)
}

async fn quorum(from: SocketAddr) -> Option<(QuorumPartition, Vec<QuorumNode>)> {
    let partitions = vec![DescribeQuorumPartition::default()];
    let topics = vec![DescribeQuorumTopic { topic_name: "__cluster_metadata".to_owned(), partitions }];
    let mut found = ask!(Client::connect(from).await, 2, DescribeQuorum, DescribeQuorumRequest { topics });
    Some((found.topics.pop()?.partitions.remove(0), found.nodes))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_brings_the_preferred_leader_back_and_is_never_unclean() {
    let (cluster, addresses) = start().await;
    create(&addresses, vec![topic(TOPIC, 1, &[])]).await;
    let is_preferred = async |from| (elect(from, 0, 0).await == ErrorCode::ELECTION_NOT_NEEDED).then_some(());
    eventually_async("the preferred leader", || is_preferred(addresses[0])).await;

    let partition = eventually_async("a node that knows that it leads", || async {
        let leader = leaders(addresses[0], TOPIC).await[0];
        let node = (0..3).find(|node| cluster.kafka(*node) == leader)?;
        let found = cluster.client(node).await.metadata().await.channels.remove(0).partitions.remove(0);
        (found.leader == Some(NodeId(node))).then_some(found)
    })
    .await;

    let group = partition.group;
    let preferred = partition.leader.unwrap().get();
    let to = NodeId((preferred + 1) % 3);
    let third = cluster.kafka((preferred + 2) % 3);

    // The cluster may move the leader back by itself, before the election.
    eventually_async("an election that moves the leader", || async {
        let transfer = protocol::Request::TransferLeader { group, to };
        cluster.client(preferred).await.ask(transfer, &[]).await.0.ok()?;
        assert_eq!(elect(third, 1, 0).await, ErrorCode::POLICY_VIOLATION);
        (elect(third, 0, 0).await == ErrorCode::NONE).then_some(())
    })
    .await;

    let found = cluster.client(preferred).await.metadata().await;
    assert_eq!(found.channels[0].partitions[0].leader, Some(NodeId(preferred)));
    assert_eq!(elect(third, 0, 1).await, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_takes_changes_and_describes_the_quorum_and_its_own_settings() {
    let (_cluster, addresses) = start().await;
    create(&addresses, vec![topic(TOPIC, 1, &[])]).await;
    let mut committed = 0;
    for (node, address) in addresses.iter().enumerate() {
        let mut client = Client::connect(*address).await;
        let creation = AclCreation {
            resource_type: 2,
            resource_name: TOPIC.to_owned(),
            resource_pattern_type: 3,
            principal: format!("User:{node}"),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        };

        eventually_async("a new rule", || async {
            let request = CreateAclsRequest { creations: vec![creation.clone()] };
            let found = ask!(Client::connect(*address).await, 3, CreateAcls, request);
            (found.results[0].error_code == ErrorCode::NONE).then_some(())
        })
        .await;

        // The leader publishes its status a moment after it has answered.
        let has_grown =
            || async { quorum(*address).await.filter(|(found, _)| found.high_watermark > committed) };
        let (found, nodes) = eventually_async("a quorum with the new rule", has_grown).await;
        let voters: Vec<_> = found.current_voters.iter().map(|voter| voter.replica_id).collect();
        assert_eq!((voters, nodes.len()), (vec![0, 1, 2], 3));

        let complete =
            found.current_voters.iter().filter(|voter| voter.log_end_offset >= found.high_watermark);
        assert!(complete.count() >= 2, "{found:?}");
        committed = found.high_watermark;

        let request = ListConfigResourcesRequest { resource_types: vec![2, 4, 32] };
        let listed = ask!(client, 1, ListConfigResources, request).config_resources;
        let names: Vec<_> = listed.iter().map(|resource| resource.resource_name.as_str()).collect();
        assert_eq!(names, [TOPIC, "0", "1", "2"]);

        let resource = DescribeConfigsResource {
            resource_type: 4,
            resource_name: node.to_string(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        let configs = ask!(client, 4, DescribeConfigs, request).results.remove(0).configs;
        let value =
            |name| configs.iter().find(|config| config.name == name).and_then(|config| config.value.clone());
        let names = ["node.id", "default.replication.factor", "min.insync.replicas", "log.retention.ms"];
        assert_eq!(names.map(|name| value(name).unwrap()), [&node.to_string(), "3", "2", "-1"]);
    }
}

/// The error code for each of these partitions of the topic, with its new replicas.
async fn reassign(from: SocketAddr, may_change: bool, asked: &[(i32, Option<&[i32]>)]) -> Vec<ErrorCode> {
    let partitions = asked.iter().map(|(partition_index, replicas)| ReassignablePartition {
        partition_index: *partition_index,
        replicas: replicas.map(<[i32]>::to_vec),
    });
    let request = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: may_change,
        topics: vec![ReassignableTopic { name: TOPIC.to_owned(), partitions: partitions.collect() }],
        ..Default::default()
    };
    let mut found = ask!(Client::connect(from).await, 1, AlterPartitionReassignments, request);
    found.responses.remove(0).partitions.into_iter().map(|partition| partition.error_code).collect()
}

/// Waits as a tool does, until no reassignment is listed. Then returns the replicas of each partition.
async fn reassigned(from: SocketAddr) -> Vec<Vec<i32>> {
    let mut client = Client::connect(from).await;
    eventually_async("the end of the reassignments", async || {
        let found = ask!(client, 0, ListPartitionReassignments, ListPartitionReassignmentsRequest::default());
        found.error_code == ErrorCode::NONE && found.topics.is_empty()
    })
    .await;
    let mut found = ask!(client, 9, Metadata, metadata_of(TOPIC));
    found.topics.remove(0).partitions.into_iter().map(|partition| partition.replica_nodes).collect()
}

/// Regression: a topic that asked for 2 replicas got 3, and no node served `AlterPartitionReassignments`. So Terraform's provider
/// deleted the topic and created it again, at each `apply` of an unchanged file.
#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_changes_the_number_of_replicas_but_never_below_the_minimum() {
    const OK: ErrorCode = ErrorCode::NONE;
    const REFUSED: ErrorCode = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    let (cluster, addresses) = start().await;
    let from = addresses[0];
    let new = protocol::NewChannel {
        name: TOPIC.to_owned(),
        partitions: 2,
        replicas: Some(1),
        segment_bytes: None,
    };

    eventually_async("a topic with one replica", async || {
        let request = protocol::Request::CreateChannels {
            channels: vec![new.clone()],
            options: protocol::ChannelOptions::default(),
        };
        let mut client = cluster.client(controller(&addresses).await.try_into().unwrap()).await;
        drop(client.ask(request, &[]).await);
        client.metadata().await.channels.iter().any(|channel| channel.state == protocol::ChannelState::Active)
    })
    .await;

    let before = reassigned(from).await;
    let first = before[0][0];
    let second = before[1][0];
    let [first_two, second_two] = [first, second].map(|node| [node, (node + 1) % 3]);
    let both = [(0, Some(&first_two[..])), (1, Some(&second_two[..]))];

    assert_eq!(reassign(from, true, &[(0, Some(&[first]))]).await, [OK], "its present node");
    for replicas in [&first_two[1..], &[], &[first, first], &[first, 7], &first_two] {
        assert_eq!(reassign(from, true, &[(0, Some(replicas))]).await, [REFUSED], "{replicas:?}");
    }

    assert_eq!(reassign(from, true, &[both[0], (1, Some(&[second]))]).await, [REFUSED, OK]);
    assert_eq!(reassign(from, false, &both).await, [ErrorCode::INVALID_REPLICATION_FACTOR; 2]);
    assert_eq!(
        reassign(from, true, &[(0, None), (2, Some(&[first]))]).await,
        [ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]
    );
    assert_eq!(reassigned(from).await, before);

    let numbers = async || reassigned(from).await.iter().map(Vec::len).collect::<Vec<_>>();
    assert_eq!(reassign(from, true, &both).await, [OK; 2]);
    assert_eq!(numbers().await, [3, 3], "2 is rounded up");
    assert_eq!(reassign(from, true, &[(0, Some(&[0])), (1, Some(&[0]))]).await, [OK; 2]);
    assert_eq!(numbers().await, [3, 3], "1 is below `kafka.replicas_min`");
}
