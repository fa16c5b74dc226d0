//! `InitProducerId`: ids for idempotent and transactional producers.

use tidelog_broker::{Broker, BrokerError};
use tidelog_messages::kafka::{ErrorCode, InitProducerIdRequest, InitProducerIdResponse};
use tidelog_wire::ids::ProducerId;

use super::transactions::run;
use crate::errors::{self, KnownCodes};

/// First version with [`ErrorCode::PRODUCER_FENCED`].
const FENCED_FROM: i16 = 4;

pub(super) async fn answer(
    broker: &Broker,
    version: i16,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let Some(id) = &request.transactional_id else { return idempotent(broker).await };
    // A new producer of @platformatic/kafka names the id 0, which no producer has.
    let named = (request.producer_id > 0).then(|| run(request.producer_id, request.producer_epoch));
    let knows = KnownCodes { fenced: version >= FENCED_FROM, abortable: false };
    let begun = broker.transactions().init(id, request.transaction_timeout_ms, named).await;

    match begun.map_err(|error| errors::of_coordinator(&error, knows)) {
        Ok(producer) => granted(producer.id, producer.epoch),
        // sarama does not retry after this code.
        Err(ErrorCode::CONCURRENT_TRANSACTIONS) => failed(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
        Err(error_code) => failed(error_code),
    }
}

fn granted(id: ProducerId, producer_epoch: i16) -> InitProducerIdResponse {
    InitProducerIdResponse { producer_id: id.get(), producer_epoch, ..InitProducerIdResponse::default() }
}

fn failed(error_code: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse { error_code, ..InitProducerIdResponse::default() }
}

/// Returns an id that no other producer has, always with epoch 0. A producer that asks again gets a
/// new id, which fences nothing and needs no fencing: its sequence starts anew.
async fn idempotent(broker: &Broker) -> InitProducerIdResponse {
    match broker.channels().init_producer().await {
        Ok(producer) => granted(producer, 0),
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
        let answer = answer(&starting, 4, &InitProducerIdRequest::default()).await;
        assert_eq!(answer.error_code, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
}
