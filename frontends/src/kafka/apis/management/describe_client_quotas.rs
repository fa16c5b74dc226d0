//! `DescribeClientQuotas`: nobody has a quota. Kafka's tool asks for them before it lists users.

use tidelog_broker::Broker;
use tidelog_wire::access::{Operation, ResourceKind};
use tidelog_wire::kafka::DescribeClientQuotasResponse;

use crate::kafka::errors;

pub(super) fn answer(broker: &Broker) -> DescribeClientQuotasResponse {
    let allowed = broker.check(Operation::DescribeConfigs, ResourceKind::Cluster, "");
    let entries = allowed.is_ok().then(Vec::new);
    let (error_code, error_message) = errors::fields(allowed.map_err(|error| errors::of_cluster(&error)));
    DescribeClientQuotasResponse { error_code, error_message, entries, ..Default::default() }
}
