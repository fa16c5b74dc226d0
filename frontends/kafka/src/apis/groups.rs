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
pub(super) mod offset_fetch;
#[cfg(test)]
mod tests;

use tidelog_broker::{Broker, ClientInfo};
use tidelog_messages::kafka::{ApiKey, OffsetDeleteResponse, Request, Response};
use tidelog_wire::ids::NodeId;

super::answers! {
    /// `address_of` returns the host and port that the client uses for a node.
    async fn answer(
        broker: &Broker,
        version: i16,
        request: Request,
        client: ClientInfo<'_>,
        address_of: impl Fn(NodeId) -> Option<(String, i32)>,
    ) {
        let groups = broker.consumer_groups();
        match request {
            FindCoordinator(asked) => find_coordinator::answer(broker, version, &asked, address_of),
            JoinGroup(asked) => join_group::answer(groups, version, asked, client).await,
            SyncGroup(asked) => groups.sync(asked).await,
            Heartbeat(asked) => heartbeat::answer(groups, asked).await,
            LeaveGroup(asked) => leave_group::answer(groups, version, asked).await,
            OffsetCommit(asked) => groups.commit_offsets(asked).await,
            OffsetFetch(asked) => offset_fetch::answer(groups, version, asked).await,
            OffsetDelete(asked) => {
                let failed = |error_code| OffsetDeleteResponse { error_code, ..Default::default() };
                groups.delete_offsets(asked).await.unwrap_or_else(failed)
            },
            DescribeGroups(asked) => describe_groups::answer(broker, version, asked).await,
            ConsumerGroupHeartbeat(asked) => groups.consumer_heartbeat(asked, client).await,
            ConsumerGroupDescribe(asked) => consumer_group_describe::answer(broker, asked).await,
            ListGroups(asked) => list_groups::answer(broker, &asked),
            DeleteGroups(asked) => delete_groups::answer(broker, asked).await,
        }
    }
}
