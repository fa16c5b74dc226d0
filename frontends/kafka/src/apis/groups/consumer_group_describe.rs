//! `ConsumerGroupDescribe`. Clients ask for other groups than consumer protocol groups with `DescribeGroups`.

use std::collections::BTreeSet;

use tidelog_broker::Broker;
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedConsumerGroup, ErrorCode,
};

use crate::apis::authorized;

pub(super) async fn answer(
    broker: &Broker,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let failed = |error_code| DescribedConsumerGroup { error_code, ..DescribedConsumerGroup::default() };
    let mut response = ConsumerGroupDescribeResponse::default();
    // Each group once. Otherwise a small request could have an answer of any size.
    for group_id in BTreeSet::from_iter(request.group_ids) {
        let described = match broker.consumer_groups().describe_consumers(&group_id).await {
            Ok(Some(described)) if may_see_topics(broker, &described) => described,
            Ok(Some(_)) => failed(ErrorCode::TOPIC_AUTHORIZATION_FAILED),
            Ok(None) => DescribedConsumerGroup {
                error_message: Some(format!(
                    "no member of consumer group `{group_id}` uses `group.protocol=consumer`"
                )),
                ..failed(ErrorCode::GROUP_ID_NOT_FOUND)
            },
            Err(error_code) => failed(error_code),
        };

        let is_asked = request.include_authorized_operations && described.error_code == ErrorCode::NONE;
        let authorized_operations = authorized::on_group(broker, &group_id, is_asked);
        response.groups.push(DescribedConsumerGroup { group_id, authorized_operations, ..described });
    }
    response
}

/// Assignments name topics that exist, and tell their ids and partitions.
fn may_see_topics(broker: &Broker, group: &DescribedConsumerGroup) -> bool {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    let mut topics = assignments.flat_map(|assignment| &assignment.topic_partitions);
    topics.all(|topic| broker.may(Operation::Describe, ResourceKind::Channel, &topic.topic_name))
}
