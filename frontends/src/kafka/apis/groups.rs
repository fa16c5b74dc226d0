//! The APIs of consumer groups. The broker takes their messages as they are. So an API has a file here only if its
//! versions differ, or if one request names several groups.

mod consumer_group_describe;
mod delete_groups;
mod describe_groups;
mod find_coordinator;
mod heartbeat;
mod join_group;
mod leave_group;
mod list_groups;
mod offset_fetch;
#[cfg(test)]
mod tests;

use tidelog_broker::{Broker, ClientInfo};
use tidelog_wire::ids::NodeId;
use tidelog_wire::kafka::{ApiKey, OffsetDeleteResponse, Request, Response};

pub(super) const APIS: &[ApiKey] = &[
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::FindCoordinator,
    ApiKey::JoinGroup,
    ApiKey::Heartbeat,
    ApiKey::LeaveGroup,
    ApiKey::SyncGroup,
    ApiKey::DescribeGroups,
    ApiKey::ListGroups,
    ApiKey::DeleteGroups,
    ApiKey::OffsetDelete,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ConsumerGroupDescribe,
];

/// Answers a request of [`APIS`], or returns `None`. `address_of` returns the host and port that the client uses for a
/// node.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other requests are not about groups")]
pub(super) async fn answer(
    broker: &Broker,
    version: i16,
    request: Request,
    client: ClientInfo<'_>,
    address_of: impl Fn(NodeId) -> Option<(String, i32)>,
) -> Option<Response> {
    use {Request as Q, Response as R};
    let groups = broker.consumer_groups();
    Some(match request {
        Q::FindCoordinator(asked) => {
            R::FindCoordinator(find_coordinator::answer(broker, version, &asked, address_of))
        }
        Q::JoinGroup(asked) => R::JoinGroup(join_group::answer(groups, version, asked, client).await),
        Q::SyncGroup(asked) => R::SyncGroup(groups.sync(asked).await),
        Q::Heartbeat(asked) => R::Heartbeat(heartbeat::answer(groups, asked).await),
        Q::LeaveGroup(asked) => R::LeaveGroup(leave_group::answer(groups, version, asked).await),
        Q::OffsetCommit(asked) => R::OffsetCommit(groups.commit_offsets(asked).await),
        Q::OffsetFetch(asked) => R::OffsetFetch(offset_fetch::answer(groups, version, asked).await),
        Q::OffsetDelete(asked) => {
            let failed = |error_code| OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() };
            R::OffsetDelete(groups.delete_offsets(asked).await.unwrap_or_else(failed))
        }
        Q::DescribeGroups(asked) => R::DescribeGroups(describe_groups::answer(groups, version, asked).await),
        Q::ConsumerGroupHeartbeat(asked) => {
            R::ConsumerGroupHeartbeat(groups.consumer_heartbeat(asked, client).await)
        }
        Q::ConsumerGroupDescribe(asked) => {
            R::ConsumerGroupDescribe(consumer_group_describe::answer(groups, asked).await)
        }
        Q::ListGroups(asked) => R::ListGroups(list_groups::answer(broker, &asked)),
        Q::DeleteGroups(asked) => R::DeleteGroups(delete_groups::answer(broker, asked).await),
        _ => return None,
    })
}
