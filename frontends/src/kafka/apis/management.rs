//! The APIs with which Kafka's tools manage access and the cluster. Every node answers them, and takes changes to the
//! node that must make them.

mod acls;
mod bindings;
mod changes;
mod credentials;
mod describe_quorum;
mod elect_leaders;
mod list_partition_reassignments;
mod quotas;
#[cfg(test)]
mod tests;

use tidelog_broker::Broker;
use tidelog_wire::kafka::{ApiKey, Request, Response};

pub(super) const APIS: &[ApiKey] = &[
    ApiKey::DescribeAcls,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::ElectLeaders,
    ApiKey::ListPartitionReassignments,
    ApiKey::DescribeClientQuotas,
    ApiKey::AlterClientQuotas,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::AlterUserScramCredentials,
    ApiKey::DescribeQuorum,
];

/// Answers a request of [`APIS`], or returns `None`.
#[expect(clippy::wildcard_enum_match_arm, reason = "other files have the other requests")]
pub(super) async fn answer(broker: &Broker, request: Request) -> Option<Response> {
    use {Request as Q, Response as R};
    Some(match request {
        Q::DescribeAcls(asked) => R::DescribeAcls(acls::describe(broker, asked).await),
        Q::CreateAcls(asked) => R::CreateAcls(acls::create(broker, asked).await),
        Q::DeleteAcls(asked) => R::DeleteAcls(acls::delete(broker, asked).await),
        Q::ElectLeaders(asked) => R::ElectLeaders(elect_leaders::answer(broker, asked).await),
        Q::ListPartitionReassignments(asked) => {
            R::ListPartitionReassignments(list_partition_reassignments::answer(broker, asked).await)
        }
        Q::DescribeClientQuotas(asked) => R::DescribeClientQuotas(quotas::describe(broker, &asked).await),
        Q::AlterClientQuotas(asked) => R::AlterClientQuotas(quotas::alter(broker, asked).await),
        Q::DescribeUserScramCredentials(asked) => {
            R::DescribeUserScramCredentials(credentials::describe(broker, asked).await)
        }
        Q::AlterUserScramCredentials(asked) => {
            R::AlterUserScramCredentials(credentials::alter(broker, asked).await)
        }
        Q::DescribeQuorum(asked) => R::DescribeQuorum(describe_quorum::answer(broker, &asked).await),
        _ => return None,
    })
}
