//! Passes each request about consumer groups to its function.

use tidelog_wire::ids::NodeId;
use tidelog_wire::kafka::{ApiKey, Request, RequestHeader, Response};

use super::GroupCoordinator;
use tidelog_broker::Broker;

impl GroupCoordinator {
    /// The APIs of consumer groups.
    pub(in crate::kafka) const APIS: &[ApiKey] = &[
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

    /// Answers a request of [`Self::APIS`], or returns `None`. `client` knows the permissions of the
    /// client and `host` is its address. `address_of` returns the host and port that Kafka clients use for
    /// a node.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests are not about groups")]
    pub(in crate::kafka) async fn answer(
        &self,
        client: &Broker,
        header: &RequestHeader,
        request: Request,
        host: &str,
        address_of: impl Fn(NodeId) -> Option<(String, i32)>,
    ) -> Option<Response> {
        use {Request as Q, Response as R};
        let version = header.version;
        let names = (header.client_id.as_deref().unwrap_or_default(), host);
        Some(match request {
            Q::FindCoordinator(asked) => {
                R::FindCoordinator(self.find_coordinator(client, &asked, version, address_of))
            }
            Q::JoinGroup(asked) => R::JoinGroup(self.join_group(client, asked, version, names).await),
            Q::SyncGroup(asked) => R::SyncGroup(self.sync_group(client, asked).await),
            Q::Heartbeat(asked) => R::Heartbeat(self.heartbeat(client, &asked)),
            Q::LeaveGroup(asked) => R::LeaveGroup(self.leave_group(client, asked, version)),
            Q::OffsetCommit(asked) => R::OffsetCommit(self.commit_offsets(client, asked).await),
            Q::OffsetFetch(asked) => R::OffsetFetch(self.fetch_offsets(client, asked, version).await),
            Q::OffsetDelete(asked) => R::OffsetDelete(self.delete_offsets(client, asked).await),
            Q::DescribeGroups(asked) => R::DescribeGroups(self.describe_groups(client, asked, version).await),
            Q::ConsumerGroupHeartbeat(asked) => {
                R::ConsumerGroupHeartbeat(self.balanced_heartbeat(client, asked, names).await)
            }
            Q::ConsumerGroupDescribe(asked) => {
                R::ConsumerGroupDescribe(self.describe_balanced(client, asked))
            }
            Q::ListGroups(asked) => R::ListGroups(self.list_groups(client, &asked)),
            Q::DeleteGroups(asked) => R::DeleteGroups(self.delete_groups(client, asked).await),
            _ => return None,
        })
    }
}
