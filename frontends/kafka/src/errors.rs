//! Kafka's error codes for the errors of the broker.
//!
//! Clients retry a batch without a duplicate only if the code says that it was not appended. So a
//! batch whose fate is unknown always gets [`ErrorCode::REQUEST_TIMED_OUT`], and no other error of a
//! produce request does.

#![expect(clippy::wildcard_enum_match_arm, reason = "other errors have the code of `of_any`")]

use tidelog_messages::access::ResourceKind;
use tidelog_messages::kafka::ErrorCode;
use tidelog_messages::protocol::{self, ErrorReply, Retry};

use tidelog_broker::{BrokerError, ProposeError, TransactionRefusal};

/// Why a request is refused.
pub(super) type Refusal = (ErrorCode, String);

/// The newer codes of transactions that the version of a request has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownCodes {
    /// [`ErrorCode::PRODUCER_FENCED`]
    pub(super) fenced: bool,
    /// [`ErrorCode::TRANSACTION_ABORTABLE`]
    pub(super) abortable: bool,
}

/// The code for a request to the coordinator of a transactional id. All these requests can be repeated, so an unknown
/// outcome gets a code after which clients retry.
pub(super) const fn of_coordinator(error: &BrokerError, knows: KnownCodes) -> ErrorCode {
    use {ProposeError as P, TransactionRefusal as T};
    match error {
        BrokerError::Transaction(T::Ending | T::Held | T::NeedsProducerId) => {
            ErrorCode::CONCURRENT_TRANSACTIONS
        }
        BrokerError::Transaction(refusal) => {
            of_transaction(*refusal, knows, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        }
        BrokerError::Propose(
            P::NotLeader { .. } | P::NoLeader { .. } | P::Superseded { .. } | P::Stopping,
        ) => ErrorCode::NOT_COORDINATOR,
        BrokerError::Propose(P::MayHaveCommitted { .. }) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        // Clients keep their connection, and so the transaction that it has seen.
        BrokerError::Propose(_)
        | BrokerError::NotReady { .. }
        | BrokerError::TooManyChanges { .. }
        | BrokerError::AuditLogBehind { .. } => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        error => of_any(error),
    }
}

/// The code for a refusal of a transaction. After the code `retry`, clients repeat the request.
pub(super) const fn of_transaction(
    refusal: TransactionRefusal,
    knows: KnownCodes,
    retry: ErrorCode,
) -> ErrorCode {
    use TransactionRefusal as T;
    match refusal {
        T::UnknownProducer => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
        T::Fenced if knows.fenced => ErrorCode::PRODUCER_FENCED,
        T::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        T::NotJoined | T::TooLarge if knows.abortable => ErrorCode::TRANSACTION_ABORTABLE,
        T::NotJoined | T::OtherEnd | T::InsideTransaction | T::NotCopied | T::NotHeld => {
            ErrorCode::INVALID_TXN_STATE
        }
        // Clients abort after it. `INVALID_TXN_STATE` would end the producer.
        T::TooLarge => ErrorCode::POLICY_VIOLATION,
        T::Timeout { .. } => ErrorCode::INVALID_TRANSACTION_TIMEOUT,
        T::Ending
        | T::OtherOpen { .. }
        | T::NeedsProducerId
        | T::Held
        | T::Finished
        | T::Full
        | T::TooManyIds
        | T::FollowsAbort => retry,
    }
}

/// The code for a batch that was not acknowledged.
pub(super) fn of_produce(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Propose(error) => of_proposal(*error),
        // Nothing was appended, and the same node will accept the batch soon.
        BrokerError::NotReady { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
        // Clients keep their records and their order, and continue after a promotion. Other codes lose one or the other.
        BrokerError::Mirrored { .. } | BrokerError::ReadOnly { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
        // Apply did something else than to append.
        BrokerError::Unexpected { .. } => ErrorCode::REQUEST_TIMED_OUT,
        error => of_any(error),
    }
}

/// The code for a read that failed. `knows_not_available`: the version of the request has the code
/// for a new leader that does not know the high watermark yet. Older clients look for a new leader,
/// which finds the same one.
pub(super) fn of_read(error: &BrokerError, knows_not_available: bool) -> ErrorCode {
    match error {
        BrokerError::NotReady { .. } if knows_not_available => ErrorCode::OFFSET_NOT_AVAILABLE,
        BrokerError::Propose(_) | BrokerError::NotReady { .. } => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        error => of_any(error),
    }
}

/// The code for a change of topics that failed.
pub(super) fn of_change(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Propose(ProposeError::MayHaveCommitted { .. }) => ErrorCode::REQUEST_TIMED_OUT,
        BrokerError::Propose(_) | BrokerError::NotReady { .. } => ErrorCode::NOT_CONTROLLER,
        error => of_any(error),
    }
}

/// The code and the message for a change that the leader of the meta group did not confirm.
pub(super) fn of_reply(reply: ErrorReply) -> Refusal {
    let code = match (reply.code, reply.retry) {
        (_, Retry::MayHaveCommitted) => ErrorCode::REQUEST_TIMED_OUT,
        (protocol::ErrorCode::DiskFull, _) => ErrorCode::KAFKA_STORAGE_ERROR,
        (_, Retry::Here { .. } | Retry::Leader) => ErrorCode::NOT_CONTROLLER,
        (protocol::ErrorCode::Unauthorized, _) => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        (protocol::ErrorCode::InvalidRequest, _) => ErrorCode::INVALID_REQUEST,
        (_, Retry::Never) => ErrorCode::UNKNOWN_SERVER_ERROR,
    };
    (code, reply.message)
}

/// The code and the message for a change of topics, or for a request about the whole cluster that was not begun.
pub(super) fn of_cluster(error: &BrokerError) -> Refusal {
    (of_change(error), error.to_string())
}

/// The two fields in which a response has a result.
pub(super) fn fields(result: Result<(), Refusal>) -> (ErrorCode, Option<String>) {
    result.map_or_else(|(code, message)| (code, Some(message)), |()| (ErrorCode::NONE, None))
}

/// A response of this type that has only the code and the message of a [`Refusal`].
macro_rules! refusal {
    ($response:ident, $refused:expr) => {{
        let (error_code, message) = $refused;
        $response { error_code, error_message: Some(message), ..Default::default() }
    }};
}
pub(super) use refusal;

/// The code and the message for settings that cannot be read or changed.
pub(super) fn of_settings(error: &BrokerError) -> Refusal {
    match error {
        BrokerError::InvalidRequest { .. } => (ErrorCode::INVALID_CONFIG, error.to_string()),
        error => of_cluster(error),
    }
}

/// The code for one partition of a share consumer.
pub(super) fn of_queue(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Mirrored { .. } => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        // The next heartbeat subscribes the group again.
        BrokerError::Propose(_) | BrokerError::NotReady { .. } | BrokerError::NotSubscribed { .. } => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        BrokerError::UnknownChannel { .. } | BrokerError::GenerationMismatch { .. } => {
            ErrorCode::UNKNOWN_TOPIC_ID
        }
        error => of_any(error),
    }
}

/// The code and the message for a request to the coordinator of a share group. All these requests can be repeated.
pub(super) fn of_share_group(error: &BrokerError) -> Refusal {
    let code = match error {
        BrokerError::Forwarded(ErrorReply { code: protocol::ErrorCode::InvalidRequest, .. }) => {
            ErrorCode::INVALID_REQUEST
        }
        BrokerError::Forwarded(_) | BrokerError::NotSubscribed { .. } => {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        }
        error => of_coordinator(error, KnownCodes::default()),
    };
    (code, error.to_string())
}

const fn of_proposal(error: ProposeError) -> ErrorCode {
    match error {
        // The batch was rejected, or a new leader has removed it. Another node may accept it.
        ProposeError::NotLeader { .. }
        | ProposeError::NoLeader { .. }
        | ProposeError::Superseded { .. }
        | ProposeError::Stopping => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ProposeError::Busy { .. } | ProposeError::NotReady { .. } | ProposeError::Members { .. } => {
            ErrorCode::NOT_ENOUGH_REPLICAS
        }
        ProposeError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        ProposeError::DiskFull { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        ProposeError::MayHaveCommitted { .. } => ErrorCode::REQUEST_TIMED_OUT,
    }
}

/// The codes that do not depend on the request.
pub(super) const fn of_any(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Propose(error) => of_proposal(*error),
        BrokerError::UnknownChannel { .. }
        | BrokerError::UnknownLog { .. }
        | BrokerError::GenerationMismatch { .. } => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        BrokerError::OffsetOutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        BrokerError::BatchTooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        BrokerError::CorruptBatch { .. } => ErrorCode::CORRUPT_MESSAGE,
        BrokerError::InvalidBatch { .. } | BrokerError::KeyMissing { .. } => ErrorCode::INVALID_RECORD,
        BrokerError::InvalidDeliveryTime { .. }
        | BrokerError::NoDelays { .. }
        | BrokerError::KeyReused { .. } => ErrorCode::INVALID_RECORD,
        // Clients fail the batch without a retry, and no other refusal of a batch has this code.
        BrokerError::Conflict { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        BrokerError::InvalidCondition { .. } => ErrorCode::INVALID_RECORD,
        // Clients fail the batch. After `DUPLICATE_SEQUENCE_NUMBER` they would report a success, and
        // `OUT_OF_ORDER_SEQUENCE_NUMBER` ends some producers, while others hide it.
        BrokerError::OtherRecords { .. } => ErrorCode::INVALID_RECORD,
        BrokerError::LockLost { .. } => ErrorCode::INVALID_RECORD_STATE,
        BrokerError::NotSubscribed { .. } | BrokerError::ConsumerGroupExists { .. } => {
            ErrorCode::GROUP_ID_NOT_FOUND
        }
        BrokerError::TooManyMembers { .. } => ErrorCode::GROUP_MAX_SIZE_REACHED,
        BrokerError::InvalidTimestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
        BrokerError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        // Every client sends the batch again. Most of them stop after `UNKNOWN_PRODUCER_ID`.
        BrokerError::UnknownProducer { .. } | BrokerError::TooManyProducers { .. } => {
            ErrorCode::NOT_ENOUGH_REPLICAS
        }
        BrokerError::ProducerFenced { .. } => ErrorCode::INVALID_PRODUCER_EPOCH,
        BrokerError::DamagedRange { .. }
        | BrokerError::UnreadableRange { .. }
        | BrokerError::NotArchived { .. }
        | BrokerError::ReadFailed { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        // Consumers keep their position and retry. After `CORRUPT_MESSAGE`, applications often skip the batch.
        BrokerError::UnknownKey { .. } | BrokerError::WrongTag { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        BrokerError::ChannelExists { .. } => ErrorCode::TOPIC_ALREADY_EXISTS,
        BrokerError::Mirrored { .. } | BrokerError::ReadOnly { .. } | BrokerError::Mirror(_) => {
            ErrorCode::POLICY_VIOLATION
        }
        BrokerError::AuditLogProtected => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        BrokerError::ReservedName { .. } => ErrorCode::INVALID_TOPIC_EXCEPTION,
        BrokerError::ConsumersActive { .. } | BrokerError::QueuesInUse { .. } => ErrorCode::NON_EMPTY_GROUP,
        BrokerError::Denied { kind, .. } => match kind {
            ResourceKind::Channel => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceKind::ConsumerGroup => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceKind::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ResourceKind::Transaction => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        },
        BrokerError::Transaction(refusal) => of_transaction(
            *refusal,
            KnownCodes { fenced: false, abortable: false },
            ErrorCode::NOT_ENOUGH_REPLICAS,
        ),
        BrokerError::InvalidRequest { .. } | BrokerError::Unsafe { .. } => ErrorCode::INVALID_REQUEST,
        // The connection ends at the same time, and the next handshake names the cause.
        BrokerError::Revoked { .. } => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        BrokerError::TakesMajority { .. }
        | BrokerError::OwnCertificate { .. }
        | BrokerError::NotRevocable { .. } => ErrorCode::INVALID_REQUEST,
        BrokerError::NotAborted { .. }
        | BrokerError::HasCoordinator { .. }
        | BrokerError::UserExists { .. }
        | BrokerError::OtherSalt { .. } => ErrorCode::INVALID_REQUEST,
        BrokerError::NotReady { .. } => ErrorCode::LEADER_NOT_AVAILABLE,
        BrokerError::NoAnswer { .. }
        | BrokerError::PartlyReset { .. }
        | BrokerError::Forwarded(_)
        | BrokerError::TooManyKeys { .. }
        | BrokerError::PartlyAppended { .. }
        | BrokerError::RetryUnverified { .. }
        | BrokerError::TooManyChanges { .. }
        | BrokerError::AuditLogBehind { .. }
        | BrokerError::OverQuota { .. } => ErrorCode::REQUEST_TIMED_OUT,
        BrokerError::Unexpected { .. } => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{GroupId, NodeId};

    use super::*;

    /// librdkafka sorts the codes into "not persisted" and "possibly persisted". It sends a batch of
    /// the first kind again also without idempotence.
    #[test]
    fn only_an_unknown_fate_is_reported_as_unknown() {
        let group = GroupId(1);
        let all = [
            ProposeError::NotLeader { group, leader: NodeId(1) },
            ProposeError::NoLeader { group },
            ProposeError::Superseded { group },
            ProposeError::Busy { group, retry_after_ms: 1 },
            ProposeError::NotReady { group },
            ProposeError::TooLarge { group },
            ProposeError::DiskFull { group },
            ProposeError::Stopping,
            ProposeError::MayHaveCommitted { group },
        ];
        for error in all {
            let is_unknown = matches!(error, ProposeError::MayHaveCommitted { .. });
            let code = of_produce(&error.into());
            assert_eq!(code == ErrorCode::REQUEST_TIMED_OUT, is_unknown, "{error}");
        }
    }
}
