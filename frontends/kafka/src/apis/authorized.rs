//! The authorized operations in descriptions: one bit for each operation that the client may do, at Kafka's number for it.
//!
//! The broker answers with the check that requests use. A resource has only the operations that mean something for its kind.

use tidelog_broker::Broker;
use tidelog_messages::access::Operation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read,
};
use tidelog_messages::access::ResourceKind;
use tidelog_messages::kafka::bindings;

/// The client has not asked.
const OMITTED: i32 = i32::MIN;

pub(super) fn on_topic(broker: &Broker, name: &str) -> i32 {
    bits(broker, ResourceKind::Channel, name, &Operation::ALL)
}

pub(super) fn on_group(broker: &Broker, name: &str, is_asked: bool) -> i32 {
    let operations = [Read, Delete, Describe, AlterConfigs, DescribeConfigs];
    if is_asked { bits(broker, ResourceKind::ConsumerGroup, name, &operations) } else { OMITTED }
}

/// As in Kafka, a client that may not describe the cluster gets none.
pub(super) fn on_cluster(broker: &Broker, is_asked: bool) -> i32 {
    if !is_asked {
        OMITTED
    } else if broker.may(Describe, ResourceKind::Cluster, "") {
        bits(broker, ResourceKind::Cluster, "", &[Create, Alter, Describe, AlterConfigs, DescribeConfigs])
    } else {
        0
    }
}

fn bits(broker: &Broker, kind: ResourceKind, name: &str, operations: &[Operation]) -> i32 {
    let allowed = operations.iter().filter(|operation| broker.may(**operation, kind, name));
    allowed.fold(0, |bits, operation| bits | (1 << bindings::number(*operation)))
}
