//! Transactions: the requests of producers, and those of tools. `InitProducerId` is with the produce requests.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use super::groups::OffsetCommitResponseTopic;
use crate::kafka::ErrorCode;
use crate::kafka::table::messages;

messages! {
    /// Adds partitions to a transaction. Kafka's names of the fields begin with `v3_and_below`, because later versions
    /// are for brokers.
    pub struct AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: String,
        v3_and_below_producer_id: i64,
        v3_and_below_producer_epoch: i16,
        v3_and_below_topics: Vec<AddPartitionsToTxnTopic>,
    }

    /// The partitions of one topic.
    pub struct AddPartitionsToTxnTopic {
        name: String,
        partitions: Vec<i32>,
    }

    /// Result for each partition.
    pub struct AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult>,
    }

    /// Results for one topic.
    pub struct AddPartitionsToTxnTopicResult {
        name: String,
        results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
    }

    /// Result for one partition.
    pub struct AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: ErrorCode,
    }

    /// Adds a consumer group to a transaction.
    pub struct AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    /// Whether the group was added.
    pub struct AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
    }

    /// Commits or aborts a transaction.
    pub struct EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    /// Whether it has ended, and the id and epoch for the next one.
    pub struct EndTxnResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        producer_id: i64 [5..] = -1,
        producer_epoch: i16 [5..] = -1,
    }

    /// Stores offsets of a group that count only if the transaction commits.
    pub struct TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    /// The offsets for one topic.
    pub struct TxnOffsetCommitRequestTopic {
        name: String,
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    /// The offset for one partition.
    pub struct TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String>,
    }

    /// Result for each partition.
    pub struct TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<OffsetCommitResponseTopic>,
    }

    /// Asks for the producers that partitions know.
    pub struct DescribeProducersRequest {
        topics: Vec<DescribeProducersTopic>,
    }

    /// The partitions of one topic.
    pub struct DescribeProducersTopic {
        name: String,
        partition_indexes: Vec<i32>,
    }

    /// The producers of each partition.
    pub struct DescribeProducersResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicProducers>,
    }

    /// Results for one topic.
    pub struct TopicProducers {
        name: String,
        partitions: Vec<PartitionProducers>,
    }

    /// Result for one partition.
    pub struct PartitionProducers {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<String>,
        active_producers: Vec<ActiveProducer>,
    }

    /// A producer in one partition.
    pub struct ActiveProducer {
        producer_id: i64,
        producer_epoch: i32,
        last_sequence: i32 = -1,
        last_timestamp: i64 = -1,
        coordinator_epoch: i32,
        current_txn_start_offset: i64 = -1,
    }

    /// Asks the coordinator for the state of transactional ids.
    pub struct DescribeTransactionsRequest {
        transactional_ids: Vec<String>,
    }

    /// The state of each id.
    pub struct DescribeTransactionsResponse {
        throttle_time_ms: i32,
        transaction_states: Vec<DescribedTransaction>,
    }

    /// One transactional id.
    pub struct DescribedTransaction {
        error_code: ErrorCode,
        transactional_id: String,
        transaction_state: String,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<TransactionTopic>,
    }

    /// The partitions of one topic in a transaction.
    pub struct TransactionTopic {
        topic: String,
        partitions: Vec<i32>,
    }

    /// Asks for the transactional ids that one node coordinates. An empty filter selects all.
    pub struct ListTransactionsRequest {
        state_filters: Vec<String>,
        producer_id_filters: Vec<i64>,
        /// Selects the transactions that have run for longer than so many milliseconds.
        duration_filter: i64 [1..] = -1,
        transactional_id_pattern: Option<String> [2..],
    }

    /// The selected ids.
    pub struct ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        unknown_state_filters: Vec<String>,
        transaction_states: Vec<ListedTransaction>,
    }

    /// One transactional id.
    pub struct ListedTransaction {
        transactional_id: String,
        producer_id: i64,
        transaction_state: String,
    }
}
