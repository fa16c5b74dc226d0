//! The APIs with which Kafka's tools manage access and the cluster. Every node answers them, and takes changes to the
//! node that must make them.

mod acls;
pub(super) mod alter_partition_reassignments;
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
use tidelog_messages::kafka::{ApiKey, Request, Response};

super::answers! {
    /// Answers a request about access or the cluster.
    async fn answer(broker: &Broker, request: Request) {
        match request {
            DescribeAcls(asked) => acls::describe(broker, asked).await,
            CreateAcls(asked) => acls::create(broker, asked).await,
            DeleteAcls(asked) => acls::delete(broker, asked).await,
            ElectLeaders(asked) => elect_leaders::answer(broker, asked).await,
            ListPartitionReassignments(asked) => list_partition_reassignments::answer(broker, asked).await,
            DescribeClientQuotas(asked) => quotas::describe(broker, &asked).await,
            AlterClientQuotas(asked) => quotas::alter(broker, asked).await,
            DescribeUserScramCredentials(asked) => credentials::describe(broker, asked).await,
            AlterUserScramCredentials(asked) => credentials::alter(broker, asked).await,
            DescribeQuorum(asked) => describe_quorum::answer(broker, &asked).await,
        }
    }
}
