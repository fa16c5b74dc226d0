//! `OffsetFetch`: the committed offsets of one or several groups.

use std::collections::BTreeMap;

use tidelog_broker::ConsumerGroups;
use tidelog_wire::kafka::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse, OffsetFetchResponseGroup,
};

/// Since this version, one request asks for several groups.
const FETCH_MANY: i16 = 8;

pub(super) async fn answer(
    groups: ConsumerGroups<'_>,
    version: i16,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    if version < FETCH_MANY {
        let OffsetFetchRequest { group_id, topics, .. } = request;
        let asked = OffsetFetchRequestGroup { group_id, topics, member_id: None, member_epoch: -1 };
        let OffsetFetchResponseGroup { topics, error_code, .. } = groups.fetch_offsets(asked).await;
        return OffsetFetchResponse { topics, error_code, ..OffsetFetchResponse::default() };
    }
    // Each group once. Otherwise a small request could have an answer of any size.
    let asked: BTreeMap<_, _> =
        request.groups.into_iter().map(|group| (group.group_id.clone(), group)).collect();
    let mut response = OffsetFetchResponse::default();
    for group in asked.into_values() {
        response.groups.push(groups.fetch_offsets(group).await);
    }
    response
}
