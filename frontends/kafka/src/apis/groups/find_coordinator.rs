//! `FindCoordinator`: the nodes that coordinate groups and transactional ids.

use std::collections::BTreeSet;

use tidelog_broker::{Broker, BrokerError};
use tidelog_messages::kafka::{Coordinator, ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse};
use tidelog_wire::ids::NodeId;

/// Since this version, one request asks for several coordinators.
const FIND_MANY: i16 = 4;
/// One answer names this many coordinators.
const COORDINATORS_MAX: usize = 1_000;
/// `key_type` of consumer groups, and of transactions.
const KEY_GROUP: i8 = 0;
const KEY_TRANSACTION: i8 = 1;

/// `address_of` returns the host and port that the client uses for a node.
pub(super) fn answer(
    broker: &Broker,
    version: i16,
    request: &FindCoordinatorRequest,
    address_of: impl Fn(NodeId) -> Option<(String, i32)>,
) -> FindCoordinatorResponse {
    let failed =
        |key: &String, error_code| Coordinator { key: key.clone(), error_code, ..Coordinator::default() };
    let found = |key: &String, node: NodeId| match address_of(node) {
        Some((host, port)) => {
            let node_id = i32::try_from(node.get()).unwrap_or(-1);
            Coordinator { key: key.clone(), node_id, host, port, ..Coordinator::default() }
        }
        None => failed(key, ErrorCode::COORDINATOR_NOT_AVAILABLE),
    };

    let find = |key: &String| match request.key_type {
        KEY_GROUP => match broker.consumer_groups().coordinator_of(key) {
            Ok(node) => found(key, node),
            Err(error_code) => failed(key, error_code),
        },
        KEY_TRANSACTION => match broker.transactions().coordinator_of(key) {
            Ok(node) => found(key, node),
            Err(error) => {
                Coordinator { error_message: Some(error.to_string()), ..failed(key, code_of(&error)) }
            }
        },
        _ => failed(key, ErrorCode::INVALID_REQUEST),
    };

    if version >= FIND_MANY {
        // Each key once. Clients ask again for the rest.
        let keys: BTreeSet<&String> = request.coordinator_keys.iter().collect();
        let rest =
            keys.iter().skip(COORDINATORS_MAX).map(|key| failed(key, ErrorCode::COORDINATOR_NOT_AVAILABLE));
        let coordinators = keys.iter().take(COORDINATORS_MAX).map(|key| find(key)).chain(rest).collect();
        return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
    }

    let Coordinator { node_id, host, port, error_code, error_message, .. } = find(&request.key);
    FindCoordinatorResponse {
        error_code,
        error_message,
        node_id,
        host,
        port,
        ..FindCoordinatorResponse::default()
    }
}

/// librdkafka gives up only at a denial. After any other code, it asks again for ever. So an invalid id is denied, too.
const fn code_of(error: &BrokerError) -> ErrorCode {
    if matches!(error, BrokerError::Denied { .. } | BrokerError::InvalidRequest { .. }) {
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    } else {
        ErrorCode::COORDINATOR_NOT_AVAILABLE
    }
}
