//! `ListGroups`: the groups that this node coordinates.

use tidelog_broker::Broker;
use tidelog_messages::kafka::{ErrorCode, ListGroupsRequest, ListGroupsResponse};

pub(super) fn answer(broker: &Broker, request: &ListGroupsRequest) -> ListGroupsResponse {
    let is_wanted = |wanted: &[String], name: &str| {
        wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
    };
    let shared = broker.queues().coordinated().map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    match broker.consumer_groups().list().and_then(|groups| Ok([groups, shared?].concat())) {
        Ok(mut groups) => {
            groups.retain(|group| {
                is_wanted(&request.states_filter, &group.group_state)
                    && is_wanted(&request.types_filter, &group.group_type)
            });
            ListGroupsResponse { groups, ..ListGroupsResponse::default() }
        }
        Err(error_code) => ListGroupsResponse { error_code, ..ListGroupsResponse::default() },
    }
}
