//! `DeleteTopics`: deletes topics by name or by id.

use tidelog_broker::{Broker, BrokerError, ChannelRef};
use tidelog_messages::access::{Operation, ResourceKind};
use tidelog_messages::kafka::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse, ErrorCode,
};
use tidelog_messages::protocol::CHANNELS_PER_REQUEST_MAX;
use tidelog_wire::ids::{ChannelUuid, Generation};

use super::repetitions::once_each;
use crate::errors;

/// First version of `DeleteTopics` that names topics by id.
const TOPIC_IDS_FROM: i16 = 6;

pub(super) async fn answer(
    broker: &Broker,
    version: i16,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let named = request
        .topic_names
        .into_iter()
        .map(|name| DeleteTopicState { name: Some(name), ..DeleteTopicState::default() });
    let asked: Vec<DeleteTopicState> = request.topics.into_iter().chain(named).collect();
    let mut responses = Vec::new();
    let mut topics = Vec::new();

    for (topic, once) in once_each("topic", asked, |topic| (topic.name.clone(), topic.topic_id)) {
        match once {
            Ok(()) => topics.push(topic),
            Err(refused) => responses.push(DeletableTopicResult {
                name: topic.name,
                topic_id: topic.topic_id,
                ..errors::refusal!(DeletableTopicResult, refused)
            }),
        }
    }

    for topics in topics.chunks(CHANNELS_PER_REQUEST_MAX) {
        // Clients may still have the address of an earlier controller, so any node must do it. Another node
        // may have created a topic a moment ago.
        broker.catch_up_catalogue().await;

        let known: Vec<_> = topics.iter().map(|topic| name_and_id(broker, topic)).collect();
        let deleted = delete_together(broker, topics).await;
        for ((topic, (name, topic_id)), deleted) in topics.iter().zip(known).zip(deleted) {
            let code = |error: &BrokerError| match (error, &topic.name) {
                (BrokerError::UnknownChannel { .. }, None) if version >= TOPIC_IDS_FROM => {
                    ErrorCode::UNKNOWN_TOPIC_ID
                }
                (error, _) => errors::of_change(error),
            };
            let error = deleted.err();
            responses.push(DeletableTopicResult {
                error_code: error.as_ref().map_or(ErrorCode::NONE, code),
                error_message: error.map(|error| error.to_string()),
                topic_id,
                name,
            });
        }
    }
    DeleteTopicsResponse { responses, ..DeleteTopicsResponse::default() }
}

/// A request has the name or the id of a topic. Its answer has both, if the client may delete or see the topic.
fn name_and_id(broker: &Broker, topic: &DeleteTopicState) -> (Option<String>, ChannelUuid) {
    let Some(name) = &topic.name else {
        return (broker.channels().channel_name(topic.topic_id), topic.topic_id);
    };
    // A refusal here would count as a second denied request.
    let is_allowed = broker.may(Operation::Delete, ResourceKind::Channel, name);
    let found = is_allowed.then(|| broker.channels().find_channel(ChannelRef::Name(name), Operation::Delete));
    let id = found.and_then(|found| found.ok()?.id_and_partitions()).map_or(topic.topic_id, |(id, _)| id);
    (Some(name.clone()), id)
}

/// Deletes topics with one command, because each command takes a moment. Returns a result for each.
async fn delete_together(broker: &Broker, topics: &[DeleteTopicState]) -> Vec<Result<(), BrokerError>> {
    let found = topics.iter().map(|topic| match &topic.name {
        Some(name) => Ok((name.clone(), None)),
        None => {
            let log = broker.channels().find_log(ChannelRef::Uuid(topic.topic_id), 0, Operation::Delete)?;
            Ok((broker.channels().channel_name(topic.topic_id).unwrap_or_default(), Some(log.generation)))
        }
    });

    let found: Vec<Result<(String, Option<Generation>), BrokerError>> = found.collect();
    let wanted: Vec<_> =
        found.iter().flatten().map(|(name, generation)| (name.as_str(), *generation)).collect();
    let mut deleted = match broker.channels().delete_channels(&wanted).await {
        Ok(deleted) => deleted.into_iter(),
        Err(error) => return topics.iter().map(|_| Err(error.clone())).collect(),
    };
    let missing = || Err(BrokerError::Unexpected { outcome: "no result".to_owned() });
    let result = |found: &Result<_, BrokerError>| match found {
        Ok(_) => deleted.next().unwrap_or_else(missing).map(drop),
        Err(error) => Err(error.clone()),
    };
    found.iter().map(result).collect()
}
