//! `LeaveGroup`: a member leaves, or an administrator removes members.

use tidelog_broker::ConsumerGroups;
use tidelog_messages::kafka::{
    ErrorCode, LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};

/// Since this version, one request removes several members.
const LEAVE_MANY: i16 = 3;

pub(super) async fn answer(
    groups: ConsumerGroups<'_>,
    version: i16,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let only = |error_code| LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() };
    let code = |result: Result<(), ErrorCode>| result.err().unwrap_or(ErrorCode::NONE);
    if version < LEAVE_MANY {
        let member = MemberIdentity { member_id: request.member_id, ..MemberIdentity::default() };
        let left = groups.leave(&request.group_id, &[member]).await;
        return only(code(left.and_then(|results| results.into_iter().collect())));
    }

    let results = match groups.leave(&request.group_id, &request.members).await {
        Ok(results) => results,
        Err(error_code) => return only(error_code),
    };
    let members = request.members.into_iter().zip(results).map(|(member, result)| MemberResponse {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: code(result),
    });
    LeaveGroupResponse { members: members.collect(), ..LeaveGroupResponse::default() }
}
