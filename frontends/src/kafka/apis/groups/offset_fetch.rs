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
    let OffsetFetchRequest { group_id, topics, groups: many, require_stable } = request;
    if version < FETCH_MANY {
        let asked = OffsetFetchRequestGroup { group_id, topics, member_id: None, member_epoch: -1 };
        let found = fetch(groups, vec![asked], require_stable).await.pop();
        let OffsetFetchResponseGroup { topics, error_code, .. } = found.unwrap_or_default();
        return OffsetFetchResponse { topics, error_code, ..OffsetFetchResponse::default() };
    }
    // Each group once. Otherwise a small request could have an answer of any size.
    let asked: BTreeMap<_, _> = many.into_iter().map(|group| (group.group_id.clone(), group)).collect();
    let groups = fetch(groups, asked.into_values().collect(), require_stable).await;
    OffsetFetchResponse { groups, ..OffsetFetchResponse::default() }
}

async fn fetch(
    groups: ConsumerGroups<'_>,
    asked: Vec<OffsetFetchRequestGroup>,
    require_stable: bool,
) -> Vec<OffsetFetchResponseGroup> {
    if require_stable {
        return groups.fetch_stable_offsets(asked).await;
    }
    let mut found = Vec::with_capacity(asked.len());
    for group in asked {
        found.push(groups.fetch_offsets(group).await);
    }
    found
}
