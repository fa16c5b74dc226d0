//! `Heartbeat` of a member of a classic consumer group.

use tidelog_broker::ConsumerGroups;
use tidelog_messages::kafka::{ErrorCode, HeartbeatRequest, HeartbeatResponse};

pub(super) async fn answer(groups: ConsumerGroups<'_>, request: HeartbeatRequest) -> HeartbeatResponse {
    HeartbeatResponse { error_code: code(groups.heartbeat(request).await), ..HeartbeatResponse::default() }
}

/// A new coordinator that cannot answer yet accepts all members, as Kafka does: aiokafka ends its consumer at an
/// error that tells it to wait.
fn code(heard: Result<(), ErrorCode>) -> ErrorCode {
    heard.err().filter(|error| *error != ErrorCode::COORDINATOR_LOAD_IN_PROGRESS).unwrap_or(ErrorCode::NONE)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The coordinator of a group changed, and an aiokafka consumer ended.
    #[test]
    fn a_new_coordinator_that_is_not_ready_accepts_heartbeats() {
        assert_eq!(code(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)), ErrorCode::NONE);
        assert_eq!(code(Err(ErrorCode::NOT_COORDINATOR)), ErrorCode::NOT_COORDINATOR);
        assert_eq!(code(Err(ErrorCode::REBALANCE_IN_PROGRESS)), ErrorCode::REBALANCE_IN_PROGRESS);
    }
}
