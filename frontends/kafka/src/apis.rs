//! The served APIs. Each has a file that translates its requests into calls of the broker, and the results into its
//! response. This file passes each request to its API. The two APIs of the login are in `super::login`.
//!
//! The simulation runs these files without a tokio runtime. So they take time and random numbers only from the
//! [`Effects`](tidelog_broker::Effects) of the broker, spawn no task of tokio, and each `select!` is `biased`.

mod authorized;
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
mod repetitions;
mod share;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tidelog_broker::{BoxedFuture, Broker, ClientInfo, PARTITIONS_MAX};
use tidelog_messages::kafka::{
    ApiKey, ApiVersionsResponse, DecodeError, ErrorCode, Request, RequestHeader, Response,
    SaslAuthenticateResponse, SaslHandshakeResponse, api_versions_response, decode_header, decode_request,
    encode_response_parts,
};

use super::brokers;
use super::connection::{Client, CloseReason, Reply};
use super::throttling::{self, Admission};
use tidelog_server::session::ResponseBudget;

/// The APIs with record batches, which [`begin`] answers itself. The node also serves and advertises those in the tables
/// of [`answers`]. A request of another API closes the connection, as in Kafka.
const WITH_BATCHES: &[ApiKey] = &[ApiKey::Produce, ApiKey::Fetch, ApiKey::ShareFetch];

/// Declares a table of APIs: the list `APIS`, and the function `answer`, which returns `None` for any other API. Each
/// row has an API, a name for its request, and its response.
macro_rules! answers {
    (
        $(#[$doc:meta])*
        async fn answer($($parameter:ident: $type:ty),+ $(,)?) {
            $(let $name:ident = $value:expr;)*
            match $request:ident { $($api:ident($asked:pat) => $response:expr,)+ }
        }
    ) => {
        pub(super) const APIS: &[ApiKey] = &[$(ApiKey::$api),+];

        $(#[$doc])*
        pub(super) async fn answer($($parameter: $type),+) -> Option<Response> {
            $(let $name = $value;)*
            match $request {
                $(Request::$api($asked) => Some(Response::$api($response)),)+
                _ => None,
            }
        }
    };
}
pub(super) use answers;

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
) -> Result<(ApiKey, BoxedFuture<Reply>), CloseReason> {
    let header = decode_header(&frame)?;
    let api = header.api;
    let version = header.version;
    if !is_served(api) {
        return Err(DecodeError::Unsupported { api: api.number(), version }.into());
    }

    client.listed.set_client_id(header.client_id.as_deref().unwrap_or_default());
    let request = decode_request(frame)?;
    let named = named(&request);
    if !u32::try_from(named).is_ok_and(|named| named <= PARTITIONS_MAX) {
        return Err(CloseReason::NamesTooMuch(named));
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
        let answer = produce::begin(&client, &header, request, is_held).await;
        let later = Box::pin(async move {
            let mut response = answer.await;
            if !is_silent {
                response.throttle_time_ms = throttling::time_ms(client.session.meter(), &admission);
                return reply(&header, &Response::Produce(response), None);
            }
            // A closed connection is the only way to report a failed batch.
            match produce::first_error(&response).map(CloseReason::Unacknowledged) {
                None => Reply::Nothing,
                // A full close would drop the requests that wait behind this one.
                Some(broken) if is_held && client.broker().may_write() => Reply::CloseSending(broken),
                Some(broken) => Reply::Close(broken),
            }
        });
        return Ok((api, later));
    }

    let later = Box::pin(async move {
        if let Request::Fetch(mut request) = request {
            throttling::limit(client.session.meter(), &admission, &mut request);
            let (mut response, budget) = if matches!(admission, Admission::Postponed) {
                (fetch::postponed(&client, version, &request).await, None)
            } else {
                fetch::answer(&client, version, request).await
            };
            let batches =
                response.responses.iter().flat_map(|topic| &topic.partitions).map(|found| &found.records);
            response.throttle_time_ms = throttling::settle(client.session.meter(), &mut admission, batches);
            return reply(&header, &Response::Fetch(response), budget);
        }
        if let Request::ShareFetch(mut request) = request {
            throttling::limit_shared(client.session.meter(), &admission, &mut request);
            let (mut response, budget) = Box::pin(share::fetch::answer(&client, version, request)).await;
            let batches =
                response.responses.iter().flat_map(|topic| &topic.partitions).map(|found| &found.records);
            response.throttle_time_ms = throttling::settle(client.session.meter(), &mut admission, batches);
            return reply(&header, &Response::ShareFetch(response), budget);
        }
        // Boxed, so that each fetch need not copy the largest state of any request.
        match Box::pin(dispatch(&client, &header, request)).await {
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
        Request::AlterPartitionReassignments(request) => {
            most(&request.topics, |topic| topic.partitions.len())
        }
        Request::ListPartitionReassignments(request) => {
            most(request.topics.as_deref().unwrap_or_default(), |topic| topic.partition_indexes.len())
        }
        _ => 0,
    }
}

fn reply(header: &RequestHeader, response: &Response, budget: Option<ResponseBudget>) -> Reply {
    let mut parts = encode_response_parts(header.api, header.version, header.correlation_id, response);
    let budget = budget.and_then(|budget| budget.attach_to(&mut parts));
    Reply::Send(parts, budget)
}

answers! {
    /// Answers the requests that no other table has.
    async fn answer(client: &Client, version: i16, request: Request) {
        let broker = client.broker();
        match request {
            ApiVersions(asked) => {
                client.introduce(&asked);
                api_versions(broker, version)
            },
            Metadata(asked) => metadata::answer(client, version, asked).await,
            DescribeCluster(asked) => describe_cluster::answer(client, &asked),
            ListOffsets(asked) => list_offsets::answer(broker, version, asked).await,
            OffsetForLeaderEpoch(asked) => offset_for_leader_epoch::answer(broker, asked).await,
            InitProducerId(asked) => init_producer_id::answer(broker, version, &asked).await,
            CreateTopics(asked) => create_topics::answer(broker, &client.shared.settings, asked).await,
            DeleteTopics(asked) => delete_topics::answer(broker, version, asked).await,
            CreatePartitions(asked) => create_partitions::answer(broker, asked).await,
            AlterPartitionReassignments(asked) => {
                management::alter_partition_reassignments::answer(broker, &client.shared.settings, asked).await
            },
            DeleteRecords(asked) => delete_records::answer(broker, asked).await,
            DescribeConfigs(asked) => configs::describe(client, asked).await,
            AlterConfigs(asked) => configs::replace(broker, asked).await,
            IncrementalAlterConfigs(asked) => configs::alter(broker, asked).await,
            DescribeLogDirs(asked) => describe_log_dirs::answer(broker, asked).await,
            ListConfigResources(asked) => configs::list(client, version, &asked).await,
            DescribeTopicPartitions(asked) => describe_topic_partitions::answer(client, asked).await,
            // The client has logged in, or the listener has no passwords.
            SaslHandshake(_) => SaslHandshakeResponse {
                error_code: ErrorCode::ILLEGAL_SASL_STATE,
                ..SaslHandshakeResponse::default()
            },
            SaslAuthenticate(_) => SaslAuthenticateResponse {
                error_code: ErrorCode::ILLEGAL_SASL_STATE,
                error_message: Some("this listener needs no password, or the client has logged in".to_owned()),
                ..SaslAuthenticateResponse::default()
            },
        }
    }
}

/// Passes a request without record batches to the table that has its API. `None` if the API is not served.
async fn dispatch(client: &Client, header: &RequestHeader, request: Request) -> Option<Response> {
    let broker = client.broker();
    let api = request.api();
    let version = header.version;
    if APIS.contains(&api) {
        return Box::pin(answer(client, version, request)).await;
    }
    if management::APIS.contains(&api) {
        return Box::pin(management::answer(broker, request)).await;
    }
    if transactions::APIS.contains(&api) {
        return Box::pin(transactions::answer(broker, &client.transactions, version, request)).await;
    }

    let host = format!("/{}", client.from.ip());
    let address_of = |node| brokers::address_of(client, node);
    let info = ClientInfo { id: header.client_id.as_deref().unwrap_or_default(), host: &host };
    if share::APIS.contains(&api) {
        return Box::pin(share::answer(client, request, info)).await;
    }

    let mut response = groups::answer(broker, version, request, info, address_of).await;
    if let Some(Response::OffsetFetch(offsets)) = &mut response
        && client.is_librdkafka.load(Ordering::Relaxed)
    {
        groups::offset_fetch::make_librdkafka_retry(offsets);
    }
    response
}

fn is_served(api: ApiKey) -> bool {
    [WITH_BATCHES, APIS, groups::APIS, management::APIS, share::APIS, transactions::APIS]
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
        assert_eq!(advertised.len(), WITH_BATCHES.len() + APIS.len() + others);
        assert!(advertised.is_sorted_by_key(|api| api.api_key));
        assert_eq!(advertised.first().map(|api| (api.api_key, api.min_version)), Some((0, 0)));
        assert_eq!(api_versions(&starting, 99).error_code, ErrorCode::UNSUPPORTED_VERSION);
    }
}
