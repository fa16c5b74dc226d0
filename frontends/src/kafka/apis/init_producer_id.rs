//! `InitProducerId`: ids for idempotent producers.

use tidelog_broker::{Broker, BrokerError};
use tidelog_wire::kafka::{ErrorCode, InitProducerIdRequest, InitProducerIdResponse};

use crate::kafka::errors;

/// Returns an id that no other producer has, always with epoch 0. A producer that asks again gets a
/// new id, which fences nothing and needs no fencing: its sequence starts anew.
pub(super) async fn answer(broker: &Broker, request: &InitProducerIdRequest) -> InitProducerIdResponse {
    let failed = |error_code| InitProducerIdResponse { error_code, ..InitProducerIdResponse::default() };
    if request.transactional_id.is_some() {
        return failed(ErrorCode::UNSUPPORTED_VERSION);
    }
    match broker.init_producer().await {
        Ok(producer) => InitProducerIdResponse {
            producer_id: producer.get(),
            producer_epoch: 0,
            ..InitProducerIdResponse::default()
        },
        Err(error @ BrokerError::Denied { .. }) => failed(errors::of_change(&error)),
        // Every client asks again after this code. Kafka uses it, too, while it has no ids to give out.
        Err(error) => {
            tracing::debug!(%error, "no producer id for a Kafka client");
            failed(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidelog_broker::test_node::LIMITS;
    use tidelog_wire::ids::NodeId;

    use super::*;

    /// Regression: after `COORDINATOR_NOT_AVAILABLE`, kafka-python 3.0.12 asks for the coordinator of a transactional
    /// id that it does not have, and never sends a record (`InitProducerIdHandler.handle_response`).
    #[tokio::test]
    async fn a_producer_without_an_id_is_not_sent_to_a_coordinator() {
        let starting =
            Broker::new(NodeId(0), LIMITS, [].into(), Arc::default(), tidelog_broker::Effects::system());
        let answer = answer(&starting, &InitProducerIdRequest::default()).await;
        assert_eq!(answer.error_code, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
}
