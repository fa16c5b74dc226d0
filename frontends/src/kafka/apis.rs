//! The served APIs. Each has a file that translates its requests into calls of the broker, and the results into its
//! response. This file passes each request to its API. The two APIs of the login are in `super::login`.

mod configs;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_log_dirs;
mod describe_topic_partitions;
mod fetch;
mod groups;
mod init_producer_id;
mod list_offsets;
mod management;
mod metadata;
mod node_configs;
mod offset_for_leader_epoch;
mod produce;
mod share;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tidelog_broker::{Broker, ClientInfo, Later, PARTITIONS_MAX};
use tidelog_wire::kafka::{
    ApiKey, ApiVersionsResponse, DecodeError, ErrorCode, Request, RequestHeader, Response,
    SaslAuthenticateResponse, SaslHandshakeResponse, api_versions_response, decode_header, decode_request,
    encode_response_parts,
};

use super::brokers;
use super::connection::{Broken, Client, Reply};
use super::throttling::{self, Admission};
use crate::budget::ResponseBudget;

/// The APIs that the node serves and advertises, besides those of `groups`, `management`, `share` and `transactions`. A
/// request of another API closes the connection, as in Kafka.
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
    ApiKey::ListConfigResources,
    ApiKey::DescribeTopicPartitions,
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
pub(super) async fn begin(
    client: &Arc<Client>,
    frame: Bytes,
    mut admission: Admission,
) -> Result<(ApiKey, Later<Reply>), Broken> {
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
    let client = Arc::clone(client);
    if let Request::Produce(request) = request {
        if let Admission::Admitted(admitted) = &mut admission {
            admitted.settle_produce();
        }
        let is_silent = request.acks == produce::ACKS_NONE;
        if is_silent && !matches!(admission, Admission::Free) {
            client.is_held.store(true, Ordering::Relaxed);
        }
        let is_held = is_silent && client.is_held.load(Ordering::Relaxed);
        let answer = produce::begin(&client, version, request, is_held).await;
        let later = Box::pin(async move {
            let mut response = answer.await;
            if !is_silent {
                response.throttle_time_ms = throttling::time_ms(&client.meter, &admission);
                return reply(&header, &Response::Produce(response), None);
            }
            // A closed connection is the only way to report a failed batch.
            match produce::first_error(&response).map(Broken::Unacknowledged) {
                None => Reply::Nothing,
                // A full close would drop the requests that wait behind this one.
                Some(broken) if is_held && client.broker.may_write() => Reply::CloseSending(broken),
                Some(broken) => Reply::Close(broken),
            }
        });
        return Ok((api, later));
    }
    let later = Box::pin(async move {
        if let Request::Fetch(mut request) = request {
            throttling::limit(&client.meter, &admission, &mut request);
            let (mut response, budget) = if matches!(admission, Admission::Postponed) {
                (fetch::postponed(&client, version, &request).await, None)
            } else {
                fetch::answer(&client, version, request).await
            };
            let batches =
                response.responses.iter().flat_map(|topic| &topic.partitions).map(|found| &found.records);
            response.throttle_time_ms = throttling::settle(&client.meter, &mut admission, batches);
            return reply(&header, &Response::Fetch(response), budget);
        }
        if let Request::ShareFetch(mut request) = request {
            throttling::limit_shared(&client.meter, &admission, &mut request);
            let (mut response, budget) = Box::pin(share::fetch::answer(&client, version, request)).await;
            let batches =
                response.responses.iter().flat_map(|topic| &topic.partitions).map(|found| &found.records);
            response.throttle_time_ms = throttling::settle(&client.meter, &mut admission, batches);
            return reply(&header, &Response::ShareFetch(response), budget);
        }
        // Boxed, so that each fetch need not copy the largest state of any request.
        match Box::pin(answer(&client, &header, request)).await {
            Some(response) => reply(&header, &response, None),
            None => Reply::Close(DecodeError::Unsupported { api: api.number(), version }.into()),
        }
    });
    Ok((api, later))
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
        Request::Fetch(request) => most(&request.topics, |topic| topic.partitions.len())
            .max(most(&request.forgotten_topics_data, |topic| topic.partitions.len())),
        Request::ShareFetch(request) => most(&request.topics, |topic| topic.partitions.len())
            .max(most(&request.forgotten_topics_data, |topic| topic.partitions.len())),
        Request::ShareAcknowledge(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::ShareGroupDescribe(request) => request.group_ids.len(),
        Request::DescribeShareGroupOffsets(request) => most(&request.groups, |group| {
            most(group.topics.as_deref().unwrap_or_default(), |topic| topic.partitions.len())
        }),
        Request::AlterShareGroupOffsets(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::DeleteShareGroupOffsets(request) => request.topics.len(),
        Request::ListOffsets(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::OffsetForLeaderEpoch(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::DeleteRecords(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::OffsetCommit(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::TxnOffsetCommit(request) => most(&request.topics, |topic| topic.partitions.len()),
        Request::AddPartitionsToTxn(request) => {
            most(&request.v3_and_below_topics, |topic| topic.partitions.len())
        }
        Request::DescribeProducers(request) => most(&request.topics, |topic| topic.partition_indexes.len()),
        Request::DescribeTransactions(request) => request.transactional_ids.len(),
        Request::Metadata(request) => request.topics.as_ref().map_or(0, Vec::len),
        Request::CreateTopics(request) => request.topics.len(),
        Request::CreatePartitions(request) => request.topics.len(),
        Request::DeleteTopics(request) => request.topics.len() + request.topic_names.len(),
        Request::DescribeConfigs(request) => request.resources.len(),
        Request::AlterConfigs(request) => request.resources.len(),
        Request::IncrementalAlterConfigs(request) => request.resources.len(),
        Request::DescribeTopicPartitions(request) => request.topics.len(),
        Request::CreateAcls(request) => request.creations.len(),
        Request::DeleteAcls(request) => request.filters.len(),
        Request::DescribeUserScramCredentials(request) => request.users.as_ref().map_or(0, Vec::len),
        Request::AlterUserScramCredentials(request) => request.deletions.len() + request.upsertions.len(),
        Request::AlterClientQuotas(request) => request.entries.len(),
        Request::ElectLeaders(request) => {
            most(request.topic_partitions.as_deref().unwrap_or_default(), |topic| topic.partitions.len())
        }
        Request::ListPartitionReassignments(request) => {
            most(request.topics.as_deref().unwrap_or_default(), |topic| topic.partition_indexes.len())
        }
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
        Request::ApiVersions(request) => {
            client.introduce(&request.client_software_name);
            Response::ApiVersions(api_versions(broker, version))
        }
        Request::Metadata(request) => Response::Metadata(metadata::answer(client, version, request).await),
        Request::DescribeCluster(request) => {
            Response::DescribeCluster(describe_cluster::answer(client, &request))
        }
        Request::ListOffsets(request) => {
            Response::ListOffsets(list_offsets::answer(broker, version, request).await)
        }
        Request::OffsetForLeaderEpoch(request) => {
            Response::OffsetForLeaderEpoch(offset_for_leader_epoch::answer(broker, request).await)
        }
        Request::InitProducerId(request) => {
            Response::InitProducerId(init_producer_id::answer(broker, version, &request).await)
        }
        Request::CreateTopics(request) => {
            Response::CreateTopics(create_topics::answer(broker, &client.shared.settings, request).await)
        }
        Request::DeleteTopics(request) => {
            Response::DeleteTopics(delete_topics::answer(broker, version, request).await)
        }
        Request::CreatePartitions(request) => {
            Response::CreatePartitions(create_partitions::answer(broker, request).await)
        }
        Request::DeleteRecords(request) => {
            Response::DeleteRecords(delete_records::answer(broker, request).await)
        }
        Request::DescribeConfigs(request) => {
            Response::DescribeConfigs(configs::describe(client, request).await)
        }
        Request::AlterConfigs(request) => Response::AlterConfigs(configs::replace(broker, request).await),
        Request::IncrementalAlterConfigs(request) => {
            Response::IncrementalAlterConfigs(configs::alter(broker, request).await)
        }
        Request::DescribeLogDirs(request) => {
            Response::DescribeLogDirs(describe_log_dirs::answer(broker, request).await)
        }
        Request::ListConfigResources(request) => {
            Response::ListConfigResources(configs::list(client, version, &request).await)
        }
        Request::DescribeTopicPartitions(request) => {
            Response::DescribeTopicPartitions(describe_topic_partitions::answer(client, request).await)
        }
        other if management::APIS.contains(&other.api()) => {
            return Box::pin(management::answer(broker, other)).await;
        }
        other if transactions::APIS.contains(&other.api()) => {
            return Box::pin(transactions::answer(broker, &client.transactions, version, other)).await;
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
        other => return answer_about_groups(client, header, other).await,
    })
}

async fn answer_about_groups(client: &Client, header: &RequestHeader, request: Request) -> Option<Response> {
    let host = format!("/{}", client.from.ip());
    let address_of = |node| brokers::address_of(client, node);
    let info = ClientInfo { id: header.client_id.as_deref().unwrap_or_default(), host: &host };
    if share::APIS.contains(&request.api()) {
        return Box::pin(share::answer(client, request, info)).await;
    }
    groups::answer(&client.broker, header.version, request, info, address_of).await
}

fn is_served(api: ApiKey) -> bool {
    [SERVED, groups::APIS, management::APIS, share::APIS, transactions::APIS]
        .iter()
        .any(|apis| apis.contains(&api))
}

/// The APIs, versions and features that the node serves.
pub(super) fn api_versions(broker: &Broker, version: i16) -> ApiVersionsResponse {
    let mut response = api_versions_response(version);
    response.api_keys.retain(|api| ApiKey::from_number(api.api_key).is_some_and(is_served));
    transactions::add_feature(broker, &mut response);
    response
}

#[cfg(test)]
mod tests {
    use tidelog_broker::Effects;
    use tidelog_broker::test_node::LIMITS;
    use tidelog_wire::ids::NodeId;

    use super::*;

    /// librdkafka turns compression off unless Produce begins at version 0, and a client that finds
    /// an API in the list uses it.
    #[tokio::test]
    async fn exactly_the_served_apis_are_advertised() {
        let starting = Broker::new(NodeId(0), LIMITS, [].into(), Arc::default(), Effects::system());
        let ApiVersionsResponse { api_keys: advertised, finalized_features, .. } = api_versions(&starting, 3);
        assert_eq!(finalized_features, [], "it does not know the other nodes yet");
        let others =
            groups::APIS.len() + management::APIS.len() + share::APIS.len() + transactions::APIS.len();
        assert_eq!(advertised.len(), SERVED.len() + others);
        assert!(advertised.is_sorted_by_key(|api| api.api_key));
        assert_eq!(advertised.first().map(|api| (api.api_key, api.min_version)), Some((0, 0)));
        assert_eq!(api_versions(&starting, 99).error_code, ErrorCode::UNSUPPORTED_VERSION);
    }
}
