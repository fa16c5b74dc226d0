//! `JoinGroup`.

use tidelog_broker::{ClientInfo, ConsumerGroups, JoinOptions};
use tidelog_messages::kafka::{ErrorCode, JoinGroupRequest, JoinGroupResponse};

/// Since this version, a new member joins twice, the second time with its id.
const ID_REQUIRED: i16 = 4;
/// Since this version, a refusal has null as its protocol, instead of an empty name.
const NULL_PROTOCOL: i16 = 7;
/// Since this version, a restarted leader may be told to keep the assignments.
const MAY_SKIP: i16 = 9;

pub(super) async fn answer(
    groups: ConsumerGroups<'_>,
    version: i16,
    mut request: JoinGroupRequest,
    client: ClientInfo<'_>,
) -> JoinGroupResponse {
    // Version 0 has no timeout of its own for rebalances.
    if version == 0 {
        request.rebalance_timeout_ms = request.session_timeout_ms;
    }

    let options = JoinOptions { id_required: version >= ID_REQUIRED, may_skip: version >= MAY_SKIP };
    let mut response = groups.join(request, options, client).await;
    response.protocol_name.take_if(|_| version >= NULL_PROTOCOL && response.error_code != ErrorCode::NONE);
    response
}
