//! Permissions of clients for consumer groups.
//!
//! The coordinator serves all clients with the node's own broker, which may do everything. So each request
//! brings the broker of its client, and checks the groups and topics that it names. The needed permissions
//! are those of Kafka.

use tidelog_consensus::entry::TEXT_BYTES_MAX;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::kafka::ErrorCode;

use crate::kafka::errors;
use tidelog_broker::Broker;

/// Checks the name of a group, and whether the client may do this with the group.
pub(super) fn check_group(client: &Broker, operation: Operation, name: &str) -> Result<(), ErrorCode> {
    let checked = client.check(operation, ResourceKind::ConsumerGroup, name);
    checked.map_err(|error| errors::of_access(&error))?;
    // A raft entry cannot hold a longer name.
    if name.is_empty() || name.len() > TEXT_BYTES_MAX { Err(ErrorCode::INVALID_GROUP_ID) } else { Ok(()) }
}

pub(super) fn check_topic(client: &Broker, operation: Operation, name: &str) -> Result<(), ErrorCode> {
    let checked = client.check(operation, ResourceKind::Channel, name);
    checked.map_err(|error| errors::of_access(&error))
}
