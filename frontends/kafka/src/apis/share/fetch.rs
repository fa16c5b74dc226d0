//! `ShareFetch` and `ShareAcknowledge`, within a [session](crate::share_sessions).
//!
//! The acknowledgements of a fetch share one raft entry with its new locks. A closed session returns its records without a failure.
//!
//! Java and librdkafka raise most errors of a partition to the application, but retry `NOT_LEADER_OR_FOLLOWER` silently. So every
//! problem that passes gets that code, also an unknown outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::{
    BoxedFuture, Broker, BrokerError, ChannelRef, PendingAcknowledgements, TakeLimits, TakenRecords, Worker,
};
use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    AcknowledgementBatch, AcquiredRecords, Batches, ErrorCode, ShareAcknowledgePartitionResponse,
    ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
    ShareFetchPartitionResponse, ShareFetchRequest, ShareFetchResponse, ShareFetchTopicResponse, ShareTopic,
};
use tidelog_messages::protocol::{AcknowledgeType, Acknowledgement, QUEUE_RECORDS_PER_REQUEST_MAX};
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};

use super::ERROR_PAUSE;
use crate::brokers::{endpoints, leader_hint};
use crate::connection::Client;
use crate::errors::{Refusal, of_queue, refusal};
use crate::partitions::offset;
use crate::sessions::FAILED_MAX;
use crate::share_sessions::{CLOSE, OPEN, ShareSession};
use tidelog_server::session::ResponseBudget;

/// The first version with the record limit. Some clients of earlier ones ask one node at a time, as all do with that limit.
const RECORD_LIMIT_FROM: i16 = 2;
const RECORD_LIMIT: i8 = 1;

type TopicPartition = (ChannelUuid, i32);
/// The answers so far.
type Partitions = BTreeMap<TopicPartition, ShareFetchPartitionResponse>;

/// Answers a fetch. Returns the response with the budget for its records.
pub(in crate::apis) async fn answer(
    client: &Client,
    version: i16,
    request: ShareFetchRequest,
) -> (ShareFetchResponse, Option<ResponseBudget>) {
    let mut budget = client.session.response_memory();
    let mut response = ShareFetchResponse::default();
    match fetch(client, version, &request, &mut budget).await {
        Ok((lock, partitions)) => {
            let has_failed = partitions.values().any(|found| found.error_code != ErrorCode::NONE);
            if has_failed && partitions.values().all(|found| found.acquired_records.is_empty()) {
                client.broker().effects().sleep(ERROR_PAUSE).await;
            }

            response.acquisition_lock_timeout_ms = millis(lock);
            response.node_endpoints =
                endpoints(client, partitions.values().map(|found| &found.current_leader));
            let topics = by_topic(partitions).into_iter();
            response.responses = topics
                .map(|(topic_id, partitions)| ShareFetchTopicResponse { topic_id, partitions })
                .collect();
        }
        Err((error_code, message)) => {
            client.broker().effects().sleep(ERROR_PAUSE).await;
            response.error_code = error_code;
            response.error_message = Some(message);
        }
    }
    (response, Some(budget))
}

async fn fetch(
    client: &Client,
    version: i16,
    request: &ShareFetchRequest,
    budget: &mut ResponseBudget,
) -> Result<(Duration, Partitions), Refusal> {
    let broker = client.broker();
    let epoch = request.share_session_epoch;
    let (group, member, lock) = member(broker, &request.group_id, &request.member_id)?;
    let session = if epoch == OPEN {
        open(client, group, member, &request.topics)?
    } else {
        client.shared.share_sessions.resume(broker, group, member, epoch)?
    };
    let mut partitions = named(&request.topics);

    update(&session, &partitions, request)?;
    let mut pending = broker.queues().pending();
    let acknowledging = begin(broker, group, &session.worker, &request.topics, &mut pending);
    let size = |number: i32| usize::try_from(number).unwrap_or(0);
    if epoch != CLOSE && request.max_records > 0 && !request.is_renew_ack {
        let limits = TakeLimits {
            records_max: size(request.max_records),
            bytes_max: size(request.max_bytes),
            wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
            asks_in_turn: version < RECORD_LIMIT_FROM || request.share_acquire_mode == RECORD_LIMIT,
        };

        let logs = logs_of(broker, &session.partitions(), &mut partitions);
        // Already before the wait, during which other connections could repeat the work.
        limit_failures(&session, &partitions);

        let all: Vec<LogId> = logs.keys().copied().collect();
        let mut has_closed = client.has_closed.subscribe();
        let taken = tokio::select! {
            biased;
            // The wait of a dead worker would keep its locks, and take further records along.
            _ = has_closed.wait_for(|has_closed| *has_closed) => Ok(TakenRecords::default()),
            taken = broker.queues().take(group, &session.worker, &all, limits, pending, budget) => taken,
        };

        let failed = |error: BrokerError| all.iter().map(|log| (*log, Err(error.clone()))).collect();
        for (log, result) in taken.map_or_else(failed, |taken| taken.logs) {
            if let Some(place) = logs.get(&log) {
                note(broker, entry(&mut partitions, *place), Some(log), result);
            }
        }
        limit_failures(&session, &partitions);
    } else {
        drop(pending);
    }

    end(broker, acknowledging, &mut partitions).await;
    if epoch == CLOSE {
        session.worker.close().await;
    }
    Ok((lock, partitions))
}

pub(super) async fn acknowledge(
    client: &Client,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let broker = client.broker();
    let epoch = request.share_session_epoch;
    let mut partitions = named(&request.topics);
    let resumed = member(broker, &request.group_id, &request.member_id).and_then(|(group, member, lock)| {
        Ok((group, lock, client.shared.share_sessions.resume(broker, group, member, epoch)?))
    });
    let (group, lock, session) = match resumed {
        Ok(resumed) => resumed,
        Err(refused) => return refusal!(ShareAcknowledgeResponse, refused),
    };
    let acknowledging =
        begin(broker, group, &session.worker, &request.topics, &mut broker.queues().pending());

    end(broker, acknowledging, &mut partitions).await;
    if epoch == CLOSE {
        session.worker.close().await;
    }

    let node_endpoints = endpoints(client, partitions.values().map(|found| &found.current_leader));
    let result = |found: ShareFetchPartitionResponse| ShareAcknowledgePartitionResponse {
        partition_index: found.partition_index,
        error_code: found.acknowledge_error_code,
        error_message: found.acknowledge_error_message,
        current_leader: found.current_leader,
    };

    let topic = |(topic_id, found): (_, Vec<_>)| ShareAcknowledgeTopicResponse {
        topic_id,
        partitions: found.into_iter().map(result).collect(),
    };
    ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms: millis(lock),
        responses: by_topic(partitions).into_iter().map(topic).collect(),
        node_endpoints,
        ..ShareAcknowledgeResponse::default()
    }
}

/// An empty answer for each partition of a request.
fn named(topics: &[ShareTopic]) -> Partitions {
    let mut partitions = Partitions::new();
    for topic in topics {
        topic
            .partitions
            .iter()
            .for_each(|one| _ = entry(&mut partitions, (topic.topic_id, one.partition_index)));
    }
    partitions
}

/// Closes a session in which too many partitions have failed.
fn limit_failures(session: &ShareSession, partitions: &Partitions) {
    if partitions.values().filter(|found| found.error_code != ErrorCode::NONE).count() > FAILED_MAX {
        session.close();
    }
}

/// Brings the session up to date.
fn update(session: &ShareSession, named: &Partitions, request: &ShareFetchRequest) -> Result<(), Refusal> {
    let forgotten = request.forgotten_topics_data.iter();
    session.update(
        named.keys().copied(),
        forgotten.flat_map(|topic| topic.partitions.iter().map(|one| (topic.topic_id, *one))),
    )
}

/// Checks the group and the member of a request. Also returns how long their locks last.
fn member<'a>(
    broker: &Broker,
    group: &'a Option<String>,
    member: &'a Option<String>,
) -> Result<(&'a str, &'a str, Duration), Refusal> {
    let member = member.as_deref().filter(|member| (1..=TEXT_BYTES_MAX).contains(&member.len()));
    let invalid = || {
        (
            ErrorCode::INVALID_REQUEST,
            format!("a request names its group and a member of 1 to {TEXT_BYTES_MAX} bytes"),
        )
    };
    let (group, member) = group.as_deref().zip(member).ok_or_else(invalid)?;
    Ok((group, member, broker.queues().lock_duration(group).map_err(|error| of_request(&error))?))
}

/// The error of a whole request. After a lost session, clients open a new one.
fn of_request(error: &BrokerError) -> Refusal {
    let code = of_queue(error);
    (
        if code == ErrorCode::NOT_LEADER_OR_FOLLOWER { ErrorCode::SHARE_SESSION_NOT_FOUND } else { code },
        error.to_string(),
    )
}

fn open(
    client: &Client,
    group: &str,
    member: &str,
    topics: &[ShareTopic],
) -> Result<Arc<ShareSession>, Refusal> {
    if topics.iter().flat_map(|topic| &topic.partitions).any(|one| !one.acknowledgement_batches.is_empty()) {
        return Err((
            ErrorCode::INVALID_REQUEST,
            "the first request of a session has no acknowledgements".to_owned(),
        ));
    }

    let session = client
        .shared
        .share_sessions
        .open(client.broker(), group, member)
        .map_err(|error| of_request(&error))?;
    *client.share_session.lock() = Some(Arc::clone(&session));
    Ok(session)
}

/// The logs of sorted `places`. Notes the errors of the others.
fn logs_of(
    broker: &Broker,
    places: &[TopicPartition],
    partitions: &mut Partitions,
) -> BTreeMap<LogId, TopicPartition> {
    let mut logs = BTreeMap::new();
    for places in places.chunk_by(|one, next| one.0 == next.0) {
        let Some((topic, _)) = places.first() else { continue };
        let channel = broker.channels().find_channel(ChannelRef::Uuid(*topic), Operation::Read);
        for place in places {
            match channel.as_ref().map_err(Clone::clone).and_then(|channel| channel.log(place.1)) {
                Ok(log) => _ = logs.insert(log, *place),
                Err(error) => note(broker, entry(partitions, *place), None, Err(error)),
            }
        }
    }
    logs
}

/// Acknowledgements that wait for their result.
type AcknowledgementFutures = Vec<(TopicPartition, Option<LogId>, BoxedFuture<Result<(), BrokerError>>)>;

fn begin(
    broker: &Broker,
    group: &str,
    worker: &Worker,
    topics: &[ShareTopic],
    pending: &mut PendingAcknowledgements<'_>,
) -> AcknowledgementFutures {
    // A request may name a partition twice, and has one result for it.
    let mut batches: BTreeMap<TopicPartition, Vec<&AcknowledgementBatch>> = BTreeMap::new();
    for topic in topics {
        for one in topic.partitions.iter().filter(|one| !one.acknowledgement_batches.is_empty()) {
            batches
                .entry((topic.topic_id, one.partition_index))
                .or_default()
                .extend(&one.acknowledgement_batches);
        }
    }

    let begin = |(place, batches): (TopicPartition, Vec<_>)| {
        let log = broker.channels().find_log(ChannelRef::Uuid(place.0), place.1, Operation::Read);
        let sent = log.clone().and_then(|log| {
            Ok(broker.queues().acknowledge_with_take(group, worker, log, ranges(&batches)?, pending))
        });
        let result: BoxedFuture<_> = sent.unwrap_or_else(|error| Box::pin(std::future::ready(Err(error))));
        (place, log.ok(), result)
    };
    batches.into_iter().map(begin).collect()
}

async fn end(broker: &Broker, acknowledging: AcknowledgementFutures, partitions: &mut Partitions) {
    for (place, log, result) in acknowledging {
        if let Err(error) = result.await {
            let found = entry(partitions, place);
            found.acknowledge_error_code = of_queue(&error);
            found.acknowledge_error_message = Some(broker.with_channel_names(&error.to_string()));
            found.current_leader = leader_hint(broker, log, &error);
        }
    }
}

/// Kafka's batches as ranges with one type each.
fn ranges(batches: &[&AcknowledgementBatch]) -> Result<Vec<Acknowledgement>, BrokerError> {
    let invalid = || BrokerError::InvalidRequest {
        reason: format!(
            "an acknowledgement has one type from 0 to 4, or one for each of at most {QUEUE_RECORDS_PER_REQUEST_MAX} offsets"
        ),
    };
    let kind = |number: &i8| match number {
        1 => Ok(AcknowledgeType::Accept),
        // Every locked offset has a record. So a client that reports a gap has not seen it.
        0 | 2 => Ok(AcknowledgeType::Release { delay_ms: None }),
        3 => Ok(AcknowledgeType::Reject),
        4 => Ok(AcknowledgeType::Renew),
        _ => Err(invalid()),
    };

    let mut ranges = Vec::new();
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        let (first, last) =
            u64::try_from(*first_offset).ok().zip(u64::try_from(*last_offset).ok()).ok_or_else(invalid)?;
        let has_each =
            last.checked_sub(first).and_then(|more| usize::try_from(more).ok()) == types.len().checked_sub(1);
        match types.as_slice() {
            [one] => {
                ranges.push(Acknowledgement { first: Offset(first), last: Offset(last), kind: kind(one)? });
            }
            [_, ..] if has_each && ranges.len() + types.len() <= QUEUE_RECORDS_PER_REQUEST_MAX => {
                for (offset, number) in (first..).map(Offset).zip(types) {
                    ranges.push(Acknowledgement { first: offset, last: offset, kind: kind(number)? });
                }
            }
            _ => return Err(invalid()),
        }
    }
    Ok(ranges)
}

fn note(
    broker: &Broker,
    found: &mut ShareFetchPartitionResponse,
    log: Option<LogId>,
    result: Result<tidelog_broker::AcquiredRecords, BrokerError>,
) {
    match result {
        Ok(taken) => {
            let acquired = taken.ranges.iter().map(|range| AcquiredRecords {
                first_offset: offset(range.first.get()),
                last_offset: offset(range.last.get()),
                delivery_count: i16::try_from(range.deliveries).unwrap_or(i16::MAX),
            });
            found.acquired_records = acquired.collect();
            found.records = Batches(taken.batches);
        }
        Err(error) => {
            found.error_code = of_queue(&error);
            found.error_message = Some(broker.with_channel_names(&error.to_string()));
            found.current_leader = leader_hint(broker, log, &error);
        }
    }
}

fn entry(partitions: &mut Partitions, place: TopicPartition) -> &mut ShareFetchPartitionResponse {
    partitions
        .entry(place)
        .or_insert_with(|| ShareFetchPartitionResponse { partition_index: place.1, ..Default::default() })
}

fn by_topic(partitions: Partitions) -> BTreeMap<ChannelUuid, Vec<ShareFetchPartitionResponse>> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    partitions.into_iter().for_each(|((topic, _), found)| topics.entry(topic).or_default().push(found));
    topics
}

fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}
