//! Metadata, produce, fetch, and offsets of partitions.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use bytes::Bytes;
use tidelog_wire::ids::ChannelUuid;

use crate::kafka::ErrorCode;
use crate::kafka::table::messages;

/// Record batches back to back, in pieces that need not be copied together. A decoded message has them
/// in one piece, or in none if there are no batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batches(pub Vec<Bytes>);

impl Batches {
    /// The batches in one piece. Copies them if there are several pieces.
    #[must_use]
    pub fn joined(mut self) -> Bytes {
        if self.0.len() <= 1 {
            return self.0.pop().unwrap_or_default();
        }
        self.0.concat().into()
    }
}

messages! {
    /// Asks for brokers, and for topics with their leaders.
    pub struct MetadataRequest {
        /// `None` asks for all topics, an empty list for none. In version 0 an empty list asks for
        /// all.
        topics: Option<Vec<MetadataRequestTopic>>,
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }

    /// A topic, by name or by id.
    pub struct MetadataRequestTopic {
        topic_id: ChannelUuid [10..],
        /// May be `None` from version 10 on, if the id is set.
        name: Option<String>,
    }

    /// Brokers and topics.
    pub struct MetadataResponse {
        throttle_time_ms: i32 [3..],
        brokers: Vec<MetadataResponseBroker>,
        cluster_id: Option<String> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<MetadataResponseTopic>,
        cluster_authorized_operations: i32 [8..=10] = i32::MIN,
        error_code: ErrorCode [13..],
    }

    /// A broker and its address for clients.
    pub struct MetadataResponseBroker {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String> [1..],
    }

    /// A topic and its partitions.
    pub struct MetadataResponseTopic {
        error_code: ErrorCode,
        /// Must be `Some` before version 12.
        name: Option<String>,
        topic_id: ChannelUuid [10..],
        is_internal: bool [1..],
        partitions: Vec<MetadataResponsePartition>,
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }

    /// Leader and replicas of a partition.
    pub struct MetadataResponsePartition {
        error_code: ErrorCode,
        partition_index: i32,
        leader_id: i32 = -1,
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5..],
    }

    /// Appends one batch to each partition.
    pub struct ProduceRequest {
        transactional_id: Option<String>,
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }

    /// The batches for one topic.
    pub struct TopicProduceData {
        name: String [..=12],
        topic_id: ChannelUuid [13..],
        partition_data: Vec<PartitionProduceData>,
    }

    /// The batch for one partition.
    pub struct PartitionProduceData {
        index: i32,
        /// A slice of the frame.
        records: Option<Bytes>,
    }

    /// Where the batches were appended.
    pub struct ProduceResponse {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32,
    }
    tagged {
        0 => node_endpoints: Vec<NodeEndpoint> [10..],
    }

    /// Results for one topic.
    pub struct TopicProduceResponse {
        name: String [..=12],
        topic_id: ChannelUuid [13..],
        partition_responses: Vec<PartitionProduceResponse>,
    }

    /// Result for one partition.
    pub struct PartitionProduceResponse {
        index: i32,
        error_code: ErrorCode,
        base_offset: i64 = -1,
        log_append_time_ms: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [8..],
        error_message: Option<String> [8..],
    }
    tagged {
        0 => current_leader: LeaderIdAndEpoch [10..],
    }

    /// A record that made the node reject its batch.
    pub struct BatchIndexAndErrorMessage {
        batch_index: i32,
        batch_index_error_message: Option<String>,
    }

    /// The leader of a partition, as a hint with an error.
    pub struct LeaderIdAndEpoch {
        leader_id: i32 = -1,
        leader_epoch: i32 = -1,
    }

    /// Address of a leader that the response names.
    pub struct NodeEndpoint {
        node_id: i32,
        host: String,
        port: i32,
        rack: Option<String>,
    }

    /// Reads batches from partitions, and can wait for them.
    pub struct FetchRequest {
        replica_id: i32 [..=14] = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> [7..],
        rack_id: String [11..],
    }

    /// The partitions of one topic to fetch from.
    pub struct FetchTopic {
        topic: String [..=12],
        topic_id: ChannelUuid [13..],
        partitions: Vec<FetchPartition>,
    }

    /// Start and limit for one partition.
    pub struct FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32,
    }

    /// Partitions to remove from a fetch session.
    pub struct ForgottenTopic {
        topic: String [..=12],
        topic_id: ChannelUuid [13..],
        partitions: Vec<i32>,
    }

    /// The batches that were read.
    pub struct FetchResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode [7..],
        session_id: i32 [7..],
        responses: Vec<FetchableTopicResponse>,
    }
    tagged {
        0 => node_endpoints: Vec<NodeEndpoint> [16..],
    }

    /// The batches of one topic.
    pub struct FetchableTopicResponse {
        topic: String [..=12],
        topic_id: ChannelUuid [13..],
        partitions: Vec<PartitionData>,
    }

    /// The batches of one partition.
    pub struct PartitionData {
        partition_index: i32,
        error_code: ErrorCode,
        /// Leave it at -1 if there is an error: librdkafka looks at it first.
        high_watermark: i64 = -1,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Option<Vec<AbortedTransaction>>,
        preferred_read_replica: i32 [11..] = -1,
        /// Never encoded as null, because librdkafka 2.0 rejects that.
        records: Batches,
    }
    tagged {
        0 => diverging_epoch: EpochEndOffset [12..],
        1 => current_leader: LeaderIdAndEpoch [12..],
    }

    /// A transaction whose records the client must skip.
    pub struct AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }

    /// Where the log of a leader epoch ends.
    pub struct EpochEndOffset {
        epoch: i32 = -1,
        end_offset: i64 = -1,
    }

    /// Finds offsets by time, or the first or last offset.
    pub struct ListOffsetsRequest {
        replica_id: i32 = -1,
        isolation_level: i8 [2..],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 [10..],
    }

    /// The partitions of one topic.
    pub struct ListOffsetsTopic {
        name: String,
        partitions: Vec<ListOffsetsPartition>,
    }

    /// The time to find in one partition. Negative times have special meanings.
    pub struct ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 [4..] = -1,
        timestamp: i64,
    }

    /// The offsets that were found.
    pub struct ListOffsetsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<ListOffsetsTopicResponse>,
    }

    /// The offsets of one topic.
    pub struct ListOffsetsTopicResponse {
        name: String,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    /// The offset in one partition.
    pub struct ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: ErrorCode,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// Asks where the log of a leader epoch ends.
    pub struct OffsetForLeaderEpochRequest {
        replica_id: i32 [3..] = -2,
        topics: Vec<OffsetForLeaderTopic>,
    }

    /// The partitions of one topic.
    pub struct OffsetForLeaderTopic {
        topic: String,
        partitions: Vec<OffsetForLeaderPartition>,
    }

    /// The leader epoch to find in one partition.
    pub struct OffsetForLeaderPartition {
        partition: i32,
        current_leader_epoch: i32 = -1,
        leader_epoch: i32,
    }

    /// Where the logs of the leader epochs end.
    pub struct OffsetForLeaderEpochResponse {
        throttle_time_ms: i32,
        topics: Vec<OffsetForLeaderTopicResult>,
    }

    /// Results for one topic.
    pub struct OffsetForLeaderTopicResult {
        topic: String,
        partitions: Vec<OffsetForLeaderPartitionResult>,
    }

    /// Result for one partition.
    pub struct OffsetForLeaderPartitionResult {
        error_code: ErrorCode,
        partition: i32,
        leader_epoch: i32 = -1,
        end_offset: i64 = -1,
    }

    /// Asks for the id of an idempotent producer.
    pub struct InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// Id and epoch of the producer.
    pub struct InitProducerIdResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 = -1,
        producer_epoch: i16 = -1,
    }
}
