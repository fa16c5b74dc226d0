//! `DescribeGroups`: consumer groups of both types, as classic ones.

use std::collections::BTreeSet;

use tidelog_broker::Broker;
use tidelog_messages::kafka::{DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, ErrorCode};

use crate::apis::authorized;

/// Since this version, an unknown group is an error, and not a dead group.
const UNKNOWN_IS_ERROR: i16 = 6;

pub(super) async fn answer(
    broker: &Broker,
    version: i16,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let dead = || DescribedGroup { group_state: "Dead".to_owned(), ..DescribedGroup::default() };
    let mut response = DescribeGroupsResponse::default();
    // Each group once. Otherwise a small request could have an answer of any size.
    for group_id in BTreeSet::from_iter(request.groups) {
        let described = match broker.consumer_groups().describe(&group_id).await {
            Ok(Some(described)) => described,
            Ok(None) if version >= UNKNOWN_IS_ERROR => DescribedGroup {
                error_code: ErrorCode::GROUP_ID_NOT_FOUND,
                error_message: Some(format!("Group {group_id} not found.")),
                ..dead()
            },
            Ok(None) => dead(),
            Err(error_code) => DescribedGroup { error_code, ..DescribedGroup::default() },
        };

        let is_asked = request.include_authorized_operations && described.error_code == ErrorCode::NONE;
        let authorized_operations = authorized::on_group(broker, &group_id, is_asked);
        response.groups.push(DescribedGroup { group_id, authorized_operations, ..described });
    }
    response
}
