//! `ListGroups`: the groups that this node coordinates.

use tidelog_broker::ConsumerGroups;
use tidelog_wire::kafka::{ListGroupsRequest, ListGroupsResponse};

pub(super) fn answer(groups: ConsumerGroups<'_>, request: &ListGroupsRequest) -> ListGroupsResponse {
    let is_wanted = |wanted: &[String], name: &str| {
        wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
    };
    match groups.list() {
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
