//! Share groups (KIP-932): the requests of share consumers, and those of tools.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use tidelog_wire::ids::ChannelUuid;

use super::groups::{Assignment, NamedAssignment, TopicPartitions};
use super::produce_fetch::{LeaderIdAndEpoch, NodeEndpoint};
use crate::kafka::table::messages;
use crate::kafka::{Batches, ErrorCode};

messages! {
    /// Adds a member to a share group, keeps it there or removes it.
    pub struct ShareGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        /// 0 joins the group, -1 leaves it.
        member_epoch: i32,
        rack_id: Option<String>,
        /// `None` if they did not change.
        subscribed_topic_names: Option<Vec<String>>,
    }

    /// The epoch of the member, and its partitions if they changed.
    pub struct ShareGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }

    /// Asks for share groups with their members.
    pub struct ShareGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    /// The groups.
    pub struct ShareGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedShareGroup>,
    }

    /// State and members of one share group.
    pub struct DescribedShareGroup {
        error_code: ErrorCode,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<DescribedShareMember>,
        authorized_operations: i32 = i32::MIN,
    }

    /// A member with its subscription and its partitions.
    pub struct DescribedShareMember {
        member_id: String,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        assignment: NamedAssignment,
    }

    /// Acknowledges records, and locks further ones.
    pub struct ShareFetchRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        /// 0 opens the session, -1 closes it.
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        /// 1 is the record limit of KIP-1206.
        share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        /// Partitions that join the session, or have acknowledgements.
        topics: Vec<ShareTopic>,
        forgotten_topics_data: Vec<TopicPartitions>,
    }

    /// Partitions of one topic in a request of a share consumer.
    pub struct ShareTopic {
        topic_id: ChannelUuid,
        partitions: Vec<SharePartition>,
    }

    /// A partition with its acknowledgements.
    pub struct SharePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// A range of offsets with one type, or with one for each offset: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
    pub struct AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Vec<i8>,
    }

    /// The locked records, and the results of the acknowledgements.
    pub struct ShareFetchResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchTopicResponse>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    /// The partitions of one topic.
    pub struct ShareFetchTopicResponse {
        topic_id: ChannelUuid,
        partitions: Vec<ShareFetchPartitionResponse>,
    }

    /// The records of one partition.
    pub struct ShareFetchPartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        acknowledge_error_code: ErrorCode,
        acknowledge_error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
        records: Batches,
        acquired_records: Vec<AcquiredRecords>,
    }

    /// Locked offsets.
    pub struct AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// Acknowledges records.
    pub struct ShareAcknowledgeRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
    }

    /// The results of the acknowledgements.
    pub struct ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<ShareAcknowledgeTopicResponse>,
        node_endpoints: Vec<NodeEndpoint>,
    }

    /// The partitions of one topic.
    pub struct ShareAcknowledgeTopicResponse {
        topic_id: ChannelUuid,
        partitions: Vec<ShareAcknowledgePartitionResponse>,
    }

    /// The result for one partition.
    pub struct ShareAcknowledgePartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
    }

    /// Asks where the queues of groups begin.
    pub struct DescribeShareGroupOffsetsRequest {
        groups: Vec<ShareOffsetsGroup>,
    }

    /// One group. Without topics, the request is for all its topics.
    pub struct ShareOffsetsGroup {
        group_id: String,
        topics: Option<Vec<ShareOffsetsTopic>>,
    }

    /// Partitions of one topic.
    pub struct ShareOffsetsTopic {
        topic_name: String,
        partitions: Vec<i32>,
    }

    /// The groups.
    pub struct DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<ShareOffsetsGroupResponse>,
    }

    /// The queues of one group.
    pub struct ShareOffsetsGroupResponse {
        group_id: String,
        topics: Vec<ShareOffsetsTopicResponse>,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// The queues of one topic.
    pub struct ShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: ChannelUuid,
        partitions: Vec<ShareOffsetsPartitionResponse>,
    }

    /// One queue.
    pub struct ShareOffsetsPartitionResponse {
        partition_index: i32,
        start_offset: i64 = -1,
        leader_epoch: i32 = -1,
        lag: i64 [1..] = -1,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Resets queues.
    pub struct AlterShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<AlterShareOffsetsTopic>,
    }

    /// The queues of one topic.
    pub struct AlterShareOffsetsTopic {
        topic_name: String,
        partitions: Vec<AlterShareOffsetsPartition>,
    }

    /// The new start of one queue.
    pub struct AlterShareOffsetsPartition {
        partition_index: i32,
        start_offset: i64,
    }

    /// The results of the resets.
    pub struct AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        responses: Vec<AlterShareOffsetsTopicResponse>,
    }

    /// The results for one topic.
    pub struct AlterShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: ChannelUuid,
        partitions: Vec<AlterShareOffsetsPartitionResponse>,
    }

    /// The result for one queue.
    pub struct AlterShareOffsetsPartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
    }

    /// Deletes the queues of topics.
    pub struct DeleteShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<DeleteShareOffsetsTopic>,
    }

    /// One topic.
    pub struct DeleteShareOffsetsTopic {
        topic_name: String,
    }

    /// The results of the deletions.
    pub struct DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        responses: Vec<DeleteShareOffsetsTopicResponse>,
    }

    /// The result for one topic.
    pub struct DeleteShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: ChannelUuid,
        error_code: ErrorCode,
        error_message: Option<String>,
    }
}
