//! `CreatePartitions`: adds partitions to topics.

use tidelog_broker::{Broker, BrokerError, Share, seeded};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
    ErrorCode,
};
use tidelog_wire::lengths::wide;

use super::create_topics::{check_assigned, nodes};
use super::repetitions::once_each;
use crate::errors::{self, Refusal};

pub(super) async fn answer(broker: &Broker, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    // Another node may have created a topic a moment ago.
    let is_current = broker.catch_up_catalogue().await;

    let mut results = Vec::with_capacity(request.topics.len());
    let mut promised = Vec::new();
    let only_check = request.validate_only && !seeded!(ValidationAddsPartitions);
    for (topic, once) in once_each("topic", request.topics, |topic| topic.name.clone()) {
        let added = match once {
            Ok(()) => add_to_one(broker, &topic, only_check, is_current).await,
            Err(refused) => Err(refused),
        };
        let (error_code, error_message) = errors::fields(added.map(|shares| promised.extend(shares)));
        results.push(CreatePartitionsTopicResult { name: topic.name, error_code, error_message });
    }
    CreatePartitionsResponse { results, ..CreatePartitionsResponse::default() }
}

/// With `only_check`, returns the shares that the partitions would take. They count for the next topics of the request.
async fn add_to_one(
    broker: &Broker,
    topic: &CreatePartitionsTopic,
    only_check: bool,
    is_current: bool,
) -> Result<Vec<Share>, Refusal> {
    let refused = |error: BrokerError| errors::of_cluster(&error);
    broker.check(Operation::Alter, ResourceKind::Channel, &topic.name).map_err(refused)?;
    let found = broker.cluster().metadata(Some(std::slice::from_ref(&topic.name))).map_err(refused)?;
    let unknown = || BrokerError::UnknownChannel { name: topic.name.clone() }.unless_outdated(is_current);
    let channel = found.channels.first().ok_or_else(unknown).map_err(refused)?;
    // The meta group checks a real change again. A validation has only this catalogue.
    if only_check && !is_current {
        return Err(refused(BrokerError::NotReady { what: "the list of channels".to_owned() }));
    }

    let present = channel.partitions.len();
    let wanted = u32::try_from(topic.count).ok();
    let more = wanted.and_then(|wanted| usize::try_from(wanted).ok()?.checked_sub(present));
    let (Some(wanted), Some(more @ 1..)) = (wanted, more) else {
        let message = format!("{} partitions: the topic has {present}, and can only get more", topic.count);
        return Err((ErrorCode::INVALID_PARTITIONS, message));
    };

    if let Some(assigned) = &topic.assignments {
        let replicas = assigned.iter().map(|partition| partition.broker_ids.as_slice());
        check_assigned(assigned.len() == more, replicas, &nodes(broker))?;
    }

    let added = match only_check {
        true => broker.channels().admit_partitions(0, wide(more)),
        false => broker.channels().set_partitions(&topic.name, wanted).await.map(|()| Vec::new()),
    };
    added.map_err(|error| {
        if matches!(error, BrokerError::InvalidRequest { .. }) {
            (ErrorCode::INVALID_PARTITIONS, error.to_string())
        } else {
            refused(error)
        }
    })
}
