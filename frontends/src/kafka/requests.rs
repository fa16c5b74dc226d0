//! The served APIs: which function answers which request.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_consensus::apply::catalogue::PARTITIONS_MAX;
use tidelog_wire::ids::{ChannelUuid, LogId};
use tidelog_wire::kafka::{
    ApiKey, ApiVersionsResponse, DecodeError, ErrorCode, InitProducerIdRequest, InitProducerIdResponse,
    Request, RequestHeader, Response, SaslAuthenticateResponse, SaslHandshakeResponse, api_versions_response,
    decode_header, decode_request, encode_response_parts,
};

use super::connection::{Broken, Client, Reply};
use super::groups::GroupCoordinator;
use super::{errors, fetch, log_dirs, metadata, offsets, produce, settings, topics};
use crate::budget::ResponseBudget;
use tidelog_broker::{Broker, BrokerError, ChannelRef, Later};

/// The APIs that the node serves and advertises, besides those of consumer groups. A request of
/// another API closes the connection, as in Kafka.
const SERVED: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::ApiVersions,
    ApiKey::CreateTopics,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::DeleteTopics,
    ApiKey::InitProducerId,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::DeleteRecords,
    ApiKey::DescribeConfigs,
    ApiKey::AlterConfigs,
    ApiKey::DescribeLogDirs,
    ApiKey::CreatePartitions,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::DescribeCluster,
];

/// The requests that a client may send before it has logged in.
pub(super) const BEFORE_LOGIN: [ApiKey; 3] =
    [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];

/// Decodes a request and starts it. Batches are verified and proposed before this function
/// completes. Everything else happens in the returned future.
///
/// # Errors
/// The bytes are no request of a served API, or the request names too much. The connection must be
/// closed.
pub(super) async fn begin(client: &Arc<Client>, frame: Bytes) -> Result<Later<Reply>, Broken> {
    let header = decode_header(&frame)?;
    let (api, version) = (header.api, header.version);
    if !is_served(api) {
        return Err(DecodeError::Unsupported { api: api.number(), version }.into());
    }
    let request = decode_request(frame)?;
    let named = named(&request);
    if !u32::try_from(named).is_ok_and(|named| named <= PARTITIONS_MAX) {
        return Err(Broken::NamesTooMuch(named));
    }
    if let Request::Produce(request) = request {
        let is_silent = request.acks == produce::ACKS_NONE;
        let answer = produce::begin(client, version, request).await;
        return Ok(Box::pin(async move {
            let response = answer.await;
            if !is_silent {
                return reply(&header, &Response::Produce(response), None);
            }
            // A closed connection is the only way to report a failed batch.
            let error = produce::first_error(&response);
            error.map_or(Reply::Nothing, |error| Reply::Close(Broken::Unacknowledged(error)))
        }));
    }
    let client = Arc::clone(client);
    Ok(Box::pin(async move {
        if let Request::Fetch(request) = request {
            let (response, budget) = fetch::fetch(&client, version, request).await;
            return reply(&header, &Response::Fetch(response), budget);
        }
        match answer(&client, &header, request).await {
            Some(response) => reply(&header, &response, None),
            None => Reply::Close(DecodeError::Unsupported { api: api.number(), version }.into()),
        }
    }))
}

/// The number of topics or of partitions in a request, whichever is larger. Each takes a few bytes there,
/// but some hundred in the answer, also for a client without any permission.
#[expect(clippy::wildcard_enum_match_arm, reason = "the decoder limits the elements of other requests")]
fn named(request: &Request) -> usize {
    fn most<T>(topics: &[T], partitions: impl Fn(&T) -> usize) -> usize {
        topics.iter().map(partitions).sum::<usize>().max(topics.len())
    }
    match request {
        Request::Produce(request) => most(&request.topic_data, |topic| topic.partition_data.len()),
        Request::Fetch(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::ListOffsets(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::OffsetForLeaderEpoch(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::DeleteRecords(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::OffsetCommit(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::Metadata(request) => request.topics.as_ref().map_or(0, Vec::len),
        Request::CreateTopics(request) => request.topics.len(),
        Request::CreatePartitions(request) => request.topics.len(),
        Request::DeleteTopics(request) => request.topics.len() + request.topic_names.len(),
        Request::DescribeConfigs(request) => request.resources.len(),
        Request::AlterConfigs(request) => request.resources.len(),
        Request::IncrementalAlterConfigs(request) => request.resources.len(),
        _ => 0,
    }
}

fn reply(header: &RequestHeader, response: &Response, budget: Option<ResponseBudget>) -> Reply {
    let parts = encode_response_parts(header.api, header.version, header.correlation_id, response);
    Reply::Send(parts, budget)
}

/// Answers every request without record batches. `None` if the API is not served.
#[expect(clippy::wildcard_enum_match_arm, reason = "only the listed APIs are served")]
async fn answer(client: &Client, header: &RequestHeader, request: Request) -> Option<Response> {
    let (broker, version) = (&client.broker, header.version);
    Some(match request {
        Request::ApiVersions(_) => Response::ApiVersions(api_versions(version)),
        Request::Metadata(request) => Response::Metadata(metadata::metadata(client, version, request).await),
        Request::DescribeCluster(request) => {
            Response::DescribeCluster(metadata::describe_cluster(client, &request))
        }
        Request::ListOffsets(request) => {
            Response::ListOffsets(offsets::list_offsets(broker, version, request).await)
        }
        Request::OffsetForLeaderEpoch(request) => {
            Response::OffsetForLeaderEpoch(offsets::epoch_ends(broker, request).await)
        }
        Request::InitProducerId(request) => {
            Response::InitProducerId(init_producer_id(broker, &request).await)
        }
        Request::CreateTopics(request) => Response::CreateTopics(
            topics::create(broker, client.shared.settings.default_partitions, request).await,
        ),
        Request::DeleteTopics(request) => {
            Response::DeleteTopics(topics::delete(broker, version, request).await)
        }
        Request::CreatePartitions(request) => {
            Response::CreatePartitions(topics::add_partitions(broker, request).await)
        }
        Request::DeleteRecords(request) => {
            Response::DeleteRecords(topics::delete_records(broker, request).await)
        }
        Request::DescribeConfigs(request) => {
            Response::DescribeConfigs(settings::describe(client, request).await)
        }
        Request::AlterConfigs(request) => Response::AlterConfigs(settings::replace(broker, request).await),
        Request::IncrementalAlterConfigs(request) => {
            Response::IncrementalAlterConfigs(settings::alter(broker, request).await)
        }
        Request::DescribeLogDirs(request) => {
            Response::DescribeLogDirs(log_dirs::describe(broker, request).await)
        }
        // The client has logged in, or the listener has no passwords.
        Request::SaslHandshake(_) => Response::SaslHandshake(SaslHandshakeResponse {
            error_code: ErrorCode::ILLEGAL_SASL_STATE,
            ..SaslHandshakeResponse::default()
        }),
        Request::SaslAuthenticate(_) => Response::SaslAuthenticate(SaslAuthenticateResponse {
            error_code: ErrorCode::ILLEGAL_SASL_STATE,
            error_message: Some("this listener needs no password, or the client has logged in".to_owned()),
            ..SaslAuthenticateResponse::default()
        }),
        other => {
            let host = format!("/{}", client.from.ip());
            let address_of = |node| metadata::address_of(client, node);
            return client.shared.groups.answer(broker, header, other, &host, address_of).await;
        }
    })
}

fn is_served(api: ApiKey) -> bool {
    SERVED.contains(&api) || GroupCoordinator::APIS.contains(&api)
}

/// The APIs and versions that the node serves.
pub(super) fn api_versions(version: i16) -> ApiVersionsResponse {
    let mut response = api_versions_response(version);
    response.api_keys.retain(|api| ApiKey::from_number(api.api_key).is_some_and(is_served));
    response
}

/// Returns an id that no other producer has, always with epoch 0. A producer that asks again gets a
/// new id, which fences nothing and needs no fencing: its sequence starts anew.
async fn init_producer_id(broker: &Broker, request: &InitProducerIdRequest) -> InitProducerIdResponse {
    let failed = |error_code| InitProducerIdResponse { error_code, ..InitProducerIdResponse::default() };
    if request.transactional_id.is_some() {
        return failed(ErrorCode::UNSUPPORTED_VERSION);
    }
    match broker.init_producer_from_any().await {
        Ok(producer) => InitProducerIdResponse {
            producer_id: producer.get(),
            producer_epoch: 0,
            ..InitProducerIdResponse::default()
        },
        Err(error @ BrokerError::Denied { .. }) => failed(errors::of_change(&error)),
        // Every client asks again after this code. Kafka uses it, too, while it has no ids to give out.
        Err(error) => {
            tracing::debug!(%error, "no producer id for a Kafka client");
            failed(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        }
    }
}

/// The channel that a request names: by id in new versions, by name in old ones.
pub(super) const fn topic_ref(name: &str, id: ChannelUuid, by_id: bool) -> ChannelRef<'_> {
    if by_id { ChannelRef::Uuid(id) } else { ChannelRef::Name(name) }
}

/// Compares the leader epoch that a client knows with the one of this node. -1 stands for unknown.
pub(super) fn check_epoch(broker: &Broker, log: LogId, known: i32) -> Result<(), ErrorCode> {
    match broker.leader_epoch(log) {
        Some(own) if known >= 0 && known < own.get() => Err(ErrorCode::FENCED_LEADER_EPOCH),
        Some(own) if known > own.get() => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::NodeId;

    use super::*;
    use tidelog_broker::test_node::LIMITS;

    /// Regression: after `COORDINATOR_NOT_AVAILABLE`, kafka-python 3.0.12 asks for the coordinator of a transactional
    /// id that it does not have, and never sends a record (`InitProducerIdHandler.handle_response`).
    #[tokio::test]
    async fn a_producer_without_an_id_is_not_sent_to_a_coordinator() {
        let starting =
            Broker::new(NodeId(0), LIMITS, [].into(), Arc::default(), tidelog_broker::Effects::system());
        let answer = init_producer_id(&starting, &InitProducerIdRequest::default()).await;
        assert_eq!(answer.error_code, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }

    /// librdkafka turns compression off unless Produce begins at version 0, and a client that finds
    /// an API in the list uses it.
    #[test]
    fn exactly_the_served_apis_are_advertised() {
        let advertised = api_versions(3).api_keys;
        assert_eq!(advertised.len(), SERVED.len() + GroupCoordinator::APIS.len());
        assert!(advertised.is_sorted_by_key(|api| api.api_key));
        assert_eq!(advertised.first().map(|api| (api.api_key, api.min_version)), Some((0, 0)));
        assert_eq!(api_versions(99).error_code, ErrorCode::UNSUPPORTED_VERSION);
    }
}
