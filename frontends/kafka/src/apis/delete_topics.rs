//! `DeleteTopics`: deletes topics by name or by id.

use tidelog_broker::{Broker, BrokerError, ChannelRef};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse, ErrorCode,
};
use tidelog_messages::protocol::CHANNELS_PER_REQUEST_MAX;
use tidelog_wire::ids::Generation;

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
    let topics: Vec<DeleteTopicState> = request.topics.into_iter().chain(named).collect();
    let mut responses = Vec::with_capacity(topics.len());
    for topics in topics.chunks(CHANNELS_PER_REQUEST_MAX) {
        for (topic, deleted) in topics.iter().zip(delete_together(broker, topics).await) {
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
                topic_id: topic.topic_id,
                name: topic.name.clone(),
            });
        }
    }
    DeleteTopicsResponse { responses, ..DeleteTopicsResponse::default() }
}

/// Deletes topics with one command, because each command takes a moment. Returns a result for each.
async fn delete_together(broker: &Broker, topics: &[DeleteTopicState]) -> Vec<Result<(), BrokerError>> {
    // Clients may still have the address of an earlier controller, so any node must do it. Another node
    // may have created a topic a moment ago.
    broker.catch_up_catalogue().await;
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
