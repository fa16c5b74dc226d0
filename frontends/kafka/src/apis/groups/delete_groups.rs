//! `DeleteGroups`.

use tidelog_broker::Broker;
use tidelog_messages::kafka::{DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, ErrorCode};

use crate::errors::of_share_group;

pub(super) async fn answer(broker: &Broker, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    for group_id in request.groups_names {
        // The first call has confirmed the catalogue if it finds nothing.
        let error_code = match broker.consumer_groups().delete(&group_id).await {
            Err(ErrorCode::GROUP_ID_NOT_FOUND) if broker.queues().exists(&group_id) => broker
                .queues()
                .delete(&group_id, None)
                .await
                .map_or_else(|error| of_share_group(&error).0, |_| ErrorCode::NONE),
            deleted => deleted.err().unwrap_or(ErrorCode::NONE),
        };
        response.results.push(DeletableGroupResult { group_id, error_code });
    }
    response
}
