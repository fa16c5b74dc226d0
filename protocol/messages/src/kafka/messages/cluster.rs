//! The state of the cluster for tools: leaders, replicas, the quorum, and resources with settings.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use tidelog_wire::ids::ChannelUuid;

use crate::kafka::ErrorCode;
use crate::kafka::table::messages;

messages! {
    /// Elects leaders. Without partitions, for all of them.
    pub struct ElectLeadersRequest {
        election_type: i8 [1..],
        topic_partitions: Option<Vec<ElectLeadersTopic>>,
        timeout_ms: i32 = 60_000,
    }

    /// Partitions of one topic.
    pub struct ElectLeadersTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    /// The results of elections.
    pub struct ElectLeadersResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode [1..],
        replica_election_results: Vec<ReplicaElectionResult>,
    }

    /// The results for one topic.
    pub struct ReplicaElectionResult {
        topic: String,
        partition_result: Vec<PartitionElectionResult>,
    }

    /// The result for one partition.
    pub struct PartitionElectionResult {
        partition_id: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Asks for other replicas of partitions.
    pub struct AlterPartitionReassignmentsRequest {
        timeout_ms: i32 = 60_000,
        allow_replication_factor_change: bool [1..] = true,
        topics: Vec<ReassignableTopic>,
    }

    /// Partitions of one topic.
    pub struct ReassignableTopic {
        name: String,
        partitions: Vec<ReassignablePartition>,
    }

    /// One partition. Without `replicas`, its reassignment is to be cancelled.
    pub struct ReassignablePartition {
        partition_index: i32,
        replicas: Option<Vec<i32>>,
    }

    /// The result for each partition of the request.
    pub struct AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool [1..] = true,
        error_code: ErrorCode,
        error_message: Option<String>,
        responses: Vec<ReassignableTopicResponse>,
    }

    /// The results for one topic.
    pub struct ReassignableTopicResponse {
        name: String,
        partitions: Vec<ReassignablePartitionResponse>,
    }

    /// The result for one partition.
    pub struct ReassignablePartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Asks which replicas move. Without topics, for all of them.
    pub struct ListPartitionReassignmentsRequest {
        timeout_ms: i32 = 60_000,
        topics: Option<Vec<ListPartitionReassignmentsTopics>>,
    }

    /// Partitions of one topic.
    pub struct ListPartitionReassignmentsTopics {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The partitions whose replicas move.
    pub struct ListPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        topics: Vec<OngoingTopicReassignment>,
    }

    /// Such partitions of one topic.
    pub struct OngoingTopicReassignment {
        name: String,
        partitions: Vec<OngoingPartitionReassignment>,
    }

    /// One partition. `replicas` includes those that are added and removed.
    pub struct OngoingPartitionReassignment {
        partition_index: i32,
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }

    /// Asks for the state of the quorum that replicates the metadata.
    pub struct DescribeQuorumRequest {
        topics: Vec<DescribeQuorumTopic>,
    }

    /// The topic of the metadata.
    pub struct DescribeQuorumTopic {
        topic_name: String,
        partitions: Vec<DescribeQuorumPartition>,
    }

    /// Its only partition.
    pub struct DescribeQuorumPartition {
        partition_index: i32,
    }

    /// The state of the quorum.
    pub struct DescribeQuorumResponse {
        error_code: ErrorCode,
        error_message: Option<String> [2..],
        topics: Vec<QuorumTopic>,
        nodes: Vec<QuorumNode> [2..],
    }

    /// The topic of the metadata.
    pub struct QuorumTopic {
        topic_name: String,
        partitions: Vec<QuorumPartition>,
    }

    /// Leader and members of the quorum.
    pub struct QuorumPartition {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String> [2..],
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<QuorumReplica>,
        observers: Vec<QuorumReplica>,
    }

    /// A member of the quorum. A time of -1 is unknown.
    pub struct QuorumReplica {
        replica_id: i32,
        replica_directory_id: ChannelUuid [2..],
        log_end_offset: i64,
        last_fetch_timestamp: i64 [1..] = -1,
        last_caught_up_timestamp: i64 [1..] = -1,
    }

    /// The addresses of a member.
    pub struct QuorumNode {
        node_id: i32,
        listeners: Vec<QuorumListener>,
    }

    /// One address.
    pub struct QuorumListener {
        name: String,
        host: String,
        port: u16,
    }

    /// Asks for the resources that have settings. Version 0 asks for subscriptions to metrics of clients.
    pub struct ListConfigResourcesRequest {
        resource_types: Vec<i8> [1..],
    }

    /// The resources that have settings.
    pub struct ListConfigResourcesResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        config_resources: Vec<ListedConfigResource>,
    }

    /// One resource.
    pub struct ListedConfigResource {
        resource_name: String,
        resource_type: i8 [1..] = 16,
    }

    /// Asks for a page of partitions. Without topics, of all of them.
    pub struct DescribeTopicPartitionsRequest {
        topics: Vec<DescribeTopicPartitionsTopic>,
        response_partition_limit: i32 = 2000,
        cursor: Option<PartitionCursor>,
    }

    /// A topic.
    pub struct DescribeTopicPartitionsTopic {
        name: String,
    }

    /// The first partition of a page.
    pub struct PartitionCursor {
        topic_name: String,
        partition_index: i32,
    }

    /// A page of partitions, ordered by topic. The last page has no cursor.
    pub struct DescribeTopicPartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<DescribedTopic>,
        next_cursor: Option<PartitionCursor>,
    }

    /// The partitions of one topic in a page.
    pub struct DescribedTopic {
        error_code: ErrorCode,
        name: Option<String>,
        topic_id: ChannelUuid,
        is_internal: bool,
        partitions: Vec<DescribedPartition>,
        topic_authorized_operations: i32 = i32::MIN,
    }

    /// Leader and replicas of a partition.
    pub struct DescribedPartition {
        error_code: ErrorCode,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Option<Vec<i32>>,
        last_known_elr: Option<Vec<i32>>,
        offline_replicas: Vec<i32>,
    }
}
