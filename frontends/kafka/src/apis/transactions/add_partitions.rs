//! `AddPartitionsToTxn`: adds all partitions of a request to a transaction, or none.

use tidelog_broker::{Broker, ChannelRef, TransactionSession};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic, AddPartitionsToTxnTopicResult, ErrorCode,
};
use tidelog_wire::ids::LogId;

use crate::errors::{self, KnownCodes};

pub(super) async fn answer(
    broker: &Broker,
    session: &TransactionSession,
    knows: KnownCodes,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut codes = Vec::new().into_iter();
    let rest = match add(broker, session, knows, &request).await {
        Ok(()) => ErrorCode::NONE,
        Err(PartitionErrors::All(error_code)) => error_code,
        Err(PartitionErrors::Each(each)) => {
            codes = each.into_iter();
            ErrorCode::OPERATION_NOT_ATTEMPTED
        }
    };

    let topics =
        request.v3_and_below_topics.into_iter().map(|AddPartitionsToTxnTopic { name, partitions }| {
            let result = |partition_index| AddPartitionsToTxnPartitionResult {
                partition_index,
                partition_error_code: codes.next().flatten().unwrap_or(rest),
            };
            AddPartitionsToTxnTopicResult {
                name,
                results_by_partition: partitions.into_iter().map(result).collect(),
            }
        });
    AddPartitionsToTxnResponse { results_by_topic_v3_and_below: topics.collect(), throttle_time_ms: 0 }
}

enum PartitionErrors {
    All(ErrorCode),
    /// The error of each partition that has one.
    Each(Vec<Option<ErrorCode>>),
}

async fn add(
    broker: &Broker,
    session: &TransactionSession,
    knows: KnownCodes,
    request: &AddPartitionsToTxnRequest,
) -> Result<(), PartitionErrors> {
    let id = &request.v3_and_below_transactional_id;
    let all = |error| PartitionErrors::All(errors::of_coordinator(&error, knows));
    broker.check(Operation::Write, ResourceKind::Transaction, id).map_err(all)?;

    let mut logs = find(broker, knows, &request.v3_and_below_topics);
    if logs.iter().any(Result::is_err) {
        // The client may have created the topic a moment ago, and librdkafka aborts after such an error.
        if !broker.catch_up_catalogue().await {
            return Err(PartitionErrors::All(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        }
        logs = find(broker, knows, &request.v3_and_below_topics);
    }

    let Ok(found) = logs.iter().copied().collect::<Result<Vec<LogId>, _>>() else {
        return Err(PartitionErrors::Each(logs.into_iter().map(Result::err).collect()));
    };
    let producer = super::run(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
    broker.transactions().add_logs(session, id.as_str(), producer, &found).await.map_err(all)
}

fn find(
    broker: &Broker,
    knows: KnownCodes,
    topics: &[AddPartitionsToTxnTopic],
) -> Vec<Result<LogId, ErrorCode>> {
    let mut logs = Vec::new();
    for topic in topics {
        let channel = broker.channels().find_channel(ChannelRef::Name(&topic.name), Operation::Write);
        logs.extend(topic.partitions.iter().map(|partition| {
            let channel = channel.as_ref().map_err(|error| errors::of_coordinator(error, knows))?;
            channel.log(*partition).map_err(|error| errors::of_coordinator(&error, knows))
        }));
    }
    logs
}
