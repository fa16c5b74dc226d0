//! `DeleteGroups`.

use tidelog_broker::ConsumerGroups;
use tidelog_wire::kafka::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, ErrorCode};

pub(super) async fn answer(groups: ConsumerGroups<'_>, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        let error_code = groups.delete(&group_id).await.err().unwrap_or(ErrorCode::NONE);
        response.results.push(DeletableGroupResult { group_id, error_code });
    }
    response
}
