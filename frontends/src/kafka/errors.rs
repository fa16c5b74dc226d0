//! Kafka's error codes for the errors of the broker.
//!
//! Clients retry a batch without a duplicate only if the code says that it was not appended. So a
//! batch whose fate is unknown always gets [`ErrorCode::REQUEST_TIMED_OUT`], and no other error of a
//! produce request does.

#![expect(clippy::wildcard_enum_match_arm, reason = "other errors have the code of `of_any`")]

use tidelog_wire::access::ResourceKind;
use tidelog_wire::kafka::ErrorCode;
use tidelog_wire::protocol::{self, ErrorReply, Retry};

use tidelog_broker::{BrokerError, ProposeError};

/// Why a request is refused.
pub(super) type Refused = (ErrorCode, String);

/// The code for a batch that was not acknowledged.
pub(super) fn of_produce(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::Propose(error) => of_proposal(*error),
        // Nothing was appended, and the same node will accept the batch soon.
        BrokerError::NotReady { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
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
pub(super) fn of_reply(reply: ErrorReply) -> Refused {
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

/// The code and the message for a request about the whole cluster that was not begun.
pub(super) fn of_cluster(error: &BrokerError) -> Refused {
    (of_change(error), error.to_string())
}

/// The two fields in which a response has a result.
pub(super) fn fields(result: Result<(), Refused>) -> (ErrorCode, Option<String>) {
    result.map_or_else(|(code, message)| (code, Some(message)), |()| (ErrorCode::NONE, None))
}

/// The code for settings that cannot be read or changed.
pub(super) fn of_settings(error: &BrokerError) -> ErrorCode {
    match error {
        BrokerError::InvalidRequest { .. } => ErrorCode::INVALID_CONFIG,
        error => of_change(error),
    }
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
        BrokerError::InvalidTimestamp { .. } => ErrorCode::INVALID_TIMESTAMP,
        BrokerError::OutOfOrderSequence { .. } => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        // Every client sends the batch again. Most of them stop after `UNKNOWN_PRODUCER_ID`.
        BrokerError::UnknownProducer { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
        BrokerError::ProducerFenced { .. } => ErrorCode::INVALID_PRODUCER_EPOCH,
        BrokerError::DamagedRange { .. }
        | BrokerError::UnreadableRange { .. }
        | BrokerError::NotArchived { .. }
        | BrokerError::ReadFailed { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        BrokerError::ChannelExists { .. } => ErrorCode::TOPIC_ALREADY_EXISTS,
        BrokerError::ReservedName { .. } => ErrorCode::INVALID_TOPIC_EXCEPTION,
        BrokerError::ConsumersActive { .. } => ErrorCode::NON_EMPTY_GROUP,
        BrokerError::Denied { kind, .. } => match kind {
            ResourceKind::Channel => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceKind::ConsumerGroup => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceKind::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        },
        BrokerError::InvalidRequest { .. } | BrokerError::Unsafe { .. } => ErrorCode::INVALID_REQUEST,
        // The connection ends at the same time, and the next handshake names the cause.
        BrokerError::Revoked { .. } => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        BrokerError::TakesMajority { .. }
        | BrokerError::OwnCertificate { .. }
        | BrokerError::NotRevocable { .. } => ErrorCode::INVALID_REQUEST,
        BrokerError::UserExists { .. } | BrokerError::OtherSalt { .. } => ErrorCode::INVALID_REQUEST,
        BrokerError::NotReady { .. } => ErrorCode::LEADER_NOT_AVAILABLE,
        BrokerError::NoAnswer { .. } => ErrorCode::REQUEST_TIMED_OUT,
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
