//! `OffsetFetch`: the committed offsets of one or several consumer groups.

use std::collections::BTreeMap;

use tidelog_broker::ConsumerGroups;
use tidelog_messages::kafka::{
    ErrorCode, OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse, OffsetFetchResponseGroup,
};

/// Since this version, one request asks for several groups.
const FETCH_MANY: i16 = 8;
/// To librdkafka, this offset means "the committed one".
const OFFSET_STORED: i64 = -1000;
/// The errors of a partition whose offset a later request can get.
const PASSING: [ErrorCode; 4] = [
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::UNSTABLE_OFFSET_COMMIT,
];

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

/// Makes librdkafka ask again for the offsets that this node cannot name yet. The error of the group stays.
///
/// librdkafka gives up a partition whose coordinator has moved, but not one with `UNSTABLE_OFFSET_COMMIT`. If its
/// assignment has changed meanwhile, it continues with the offset beside that code, and -1 would reset its position.
/// Other clients must not get this: sarama finds a new coordinator only after the error of a partition.
pub(in crate::apis) fn make_librdkafka_retry(response: &mut OffsetFetchResponse) {
    let of_groups = response.groups.iter_mut().flat_map(|group| &mut group.topics);
    let partitions = response.topics.iter_mut().chain(of_groups).flat_map(|topic| &mut topic.partitions);
    for partition in partitions.filter(|partition| PASSING.contains(&partition.error_code)) {
        partition.error_code = ErrorCode::UNSTABLE_OFFSET_COMMIT;
        partition.committed_offset = OFFSET_STORED;
    }
}
