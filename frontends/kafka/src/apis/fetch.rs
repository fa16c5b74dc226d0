//! `Fetch`: committed batches of several partitions, with or without a [session](crate::sessions).
//!
//! For `read_committed`, the broker has replaced the aborted batches. So the list of aborted transactions is empty.
//!
//! A consumer with `client.rack` reads from a replica in that zone. [`tidelog_broker::ZoneReads`] chooses it. A follower
//! answers every problem with `NOT_LEADER_OR_FOLLOWER`, after which clients ask the leader and keep their offset.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::kafka::{
    Batches, EpochEndOffset, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic,
    FetchableTopicResponse, PartitionData,
};
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::records::instead_of_removed;

use crate::brokers::{address_of, endpoints, leader_hint};
use crate::connection::Client;
use crate::errors;
use crate::partitions::{check_epoch, isolation, offset, topic_ref};
use crate::sessions::{self, Ends, FAILED_MAX, Key, Session, Topic};
use tidelog_broker::{
    Broker, BrokerError, FetchLimits, FetchPosition, FetchedBatches, FoundChannel, Isolation, LogFetch,
    Source,
};
use tidelog_server::session::ResponseBudget;

/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;
/// First version whose clients know [`ErrorCode::OFFSET_NOT_AVAILABLE`].
const NOT_AVAILABLE_FROM: i16 = 11;

/// With these two session epochs, a request names all of its partitions, whatever its session id.
const NO_SESSION: i32 = -1;
const NEW_SESSION: i32 = 0;

/// What the partitions of a request have in common.
#[derive(Clone, Copy)]
struct Fetcher<'a> {
    client: &'a Client,
    version: i16,
    /// The zone of the consumer. Empty if it names none.
    rack: &'a str,
    isolation: Isolation,
}

/// What the node knows of a partition before it reads.
enum PartitionPlan {
    /// Read from here.
    Read(LogFetch),
    /// Answer this.
    Answered(PartitionData),
}

/// The answer for a partition, and its log and next offset if it was read without an error.
type PartitionRead = (Key, Option<(LogId, Offset)>, PartitionData);

/// Waits for records, and returns the response with the budget for its batches.
pub(super) async fn answer(
    client: &Client,
    version: i16,
    request: FetchRequest,
) -> (FetchResponse, Option<ResponseBudget>) {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let limits = FetchLimits { bytes_min: size(request.min_bytes), bytes_max: size(request.max_bytes), wait };
    let mut budget = client.session.response_memory();

    // The fetches of a connection run one after the other.
    let mut slot = client.fetch_session.lock().await;
    client.fetches.fetch_add(1, Ordering::Relaxed);

    let session = match session_of(client, &mut slot, version, &request) {
        Ok(session) => session,
        Err(error_code) => return (FetchResponse { error_code, ..FetchResponse::default() }, None),
    };
    let fetcher =
        Fetcher { client, version, rack: &request.rack_id, isolation: isolation(request.isolation_level) };
    let (mut session, found) = match session {
        Some(mut session) if request.session_epoch != NEW_SESSION => {
            let found = read_changes(fetcher, &mut session, limits, &mut budget).await;
            (Some(session), found)
        }
        mut session => {
            let found = read(fetcher, sessions::named(&request), limits, &mut budget).await;
            if let Some(session) = &mut session {
                for (key, read, data) in &found {
                    session.note(key, *read, data);
                }
            }
            (session, found)
        }
    };

    let failures = found.iter().filter(|(_, read, _)| read.is_none()).count();
    let node_endpoints = endpoints(client, found.iter().map(|(_, _, data)| &data.current_leader));
    let mut responses = match &session {
        Some(session) if session.is_implicit() => with_idle(&request, session, found),
        _ => by_topic(found),
    };
    if fetcher.isolation == Isolation::Committed {
        let partitions = responses.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions.for_each(|data| data.aborted_transactions = Some(Vec::new()));
    }

    session.take_if(|_| failures > FAILED_MAX);
    let session_id = session.as_ref().map_or(0, Session::id);
    if session.is_some() {
        *slot = session;
    }
    (FetchResponse { session_id, responses, node_endpoints, ..FetchResponse::default() }, Some(budget))
}

/// An answer without partitions, for a fetch that is over its quota. It opens no session, but continues an open one: the
/// client does not repeat the changes in this request.
pub(super) async fn postponed(client: &Client, version: i16, request: &FetchRequest) -> FetchResponse {
    if matches!(request.session_epoch, NO_SESSION | NEW_SESSION) {
        return FetchResponse::default();
    }

    let mut slot = client.fetch_session.lock().await;
    match session_of(client, &mut slot, version, request) {
        Ok(session) => {
            *slot = session;
            FetchResponse { session_id: request.session_id, ..FetchResponse::default() }
        }
        Err(error_code) => FetchResponse { error_code, ..FetchResponse::default() },
    }
}

/// The session for a request. Takes that of the connection from `slot`, unless the request does not concern it.
fn session_of(
    client: &Client,
    slot: &mut Option<Session>,
    version: i16,
    request: &FetchRequest,
) -> Result<Option<Session>, ErrorCode> {
    let sessions = &client.shared.sessions;
    let broker = client.broker();
    match request.session_epoch {
        NO_SESSION => {
            let last = slot.take_if(|session| session.is_implicit() || session.id() == request.session_id);
            Ok(slot.is_none().then(|| sessions.implicit(broker, last, version, request)).flatten())
        }
        NEW_SESSION => {
            *slot = None;
            Ok(sessions.open(broker, version, request))
        }
        _ => slot.take().ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?.resume(version, request).map(Some),
    }
}

/// Waits until partitions of a session have changed, and returns those.
async fn read_changes(
    fetcher: Fetcher<'_>,
    session: &mut Session,
    limits: FetchLimits,
    budget: &mut ResponseBudget,
) -> Vec<PartitionRead> {
    session.watch.begin_wait(if limits.bytes_min == 0 { Duration::ZERO } else { limits.wait });
    loop {
        // This does not wait for new records, but it does wait for the archive.
        let present = FetchLimits { bytes_min: 0, ..limits };
        let due = session.due();
        let read_first = tokio::select! {
            biased;
            found = read(fetcher, due, present, budget) => Some(found),
            () = session.watch.overtaken() => None,
        };
        let Some(mut found) = read_first else {
            tidelog_broker::ResponseBudget::shrink(budget, 0);
            // With all partitions, nothing overtakes the next read.
            session.watch.expire();
            continue;
        };

        let bytes: usize =
            found.iter().flat_map(|(_, _, data)| &data.records.0).map(|batch| batch.len()).sum();
        let wait = session.watch.wait_left();
        if (1..limits.bytes_min).contains(&bytes) && !wait.is_zero() {
            // The client wants more, and any partition may bring it.
            found.clear();
            session.watch.expire();
            found = read(fetcher, session.due(), FetchLimits { wait, ..limits }, budget).await;
        }

        found.retain(|(key, read, data)| session.note(key, *read, data));
        if !found.is_empty() || !session.watch.wait().await {
            return found;
        }
    }
}

/// Keeps the order of the partitions.
fn by_topic(found: Vec<PartitionRead>) -> Vec<FetchableTopicResponse> {
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    for (Key { topic: Topic { name: topic, id: topic_id }, partition }, _, data) in found {
        let data = PartitionData { partition_index: partition, ..data };
        match topics.last_mut().filter(|last| last.topic_id == topic_id && *last.topic == *topic) {
            Some(last) => last.partitions.push(data),
            None => topics.push(FetchableTopicResponse {
                topic: topic.to_string(),
                topic_id,
                partitions: vec![data],
            }),
        }
    }
    topics
}

/// Answers for each partition of the request: with what was `found`, or with the ends that the session knows.
fn with_idle(
    request: &FetchRequest,
    session: &Session,
    found: Vec<PartitionRead>,
) -> Vec<FetchableTopicResponse> {
    let mut by_topic: BTreeMap<Topic, BTreeMap<i32, PartitionData>> = BTreeMap::new();
    for (key, _, data) in found {
        by_topic.entry(key.topic).or_default().insert(key.partition, data);
    }

    let answer = |asked: &FetchTopic| {
        let topic = Topic { name: asked.topic.as_str().into(), id: asked.topic_id };
        let ends = session.ends(&topic);
        let found = by_topic.entry(topic.clone()).or_default();
        let partitions = asked.partitions.iter().map(|asked| {
            let data = found.remove(&asked.partition);
            // The session has read each of its partitions.
            let idle = || {
                ends(asked.partition).map_or_else(|| failed(ErrorCode::UNKNOWN_SERVER_ERROR), without_records)
            };
            PartitionData { partition_index: asked.partition, ..data.unwrap_or_else(idle) }
        });
        let partitions = partitions.collect();
        FetchableTopicResponse { topic: asked.topic.clone(), topic_id: asked.topic_id, partitions }
    };
    request.topics.iter().map(answer).collect()
}

/// Reads the partitions, for each request beginning with another one. So a busy partition does not
/// fill every response.
async fn read(
    fetcher: Fetcher<'_>,
    partitions: Vec<(Key, FetchPartition)>,
    mut limits: FetchLimits,
    budget: &mut ResponseBudget,
) -> Vec<PartitionRead> {
    let Fetcher { client, version, .. } = fetcher;
    let mut data: Vec<PartitionRead> = Vec::with_capacity(partitions.len());
    let mut places = Vec::with_capacity(partitions.len());
    let starts = starts(client.broker(), version, &partitions);
    let mut sources = sources(fetcher, &starts).await.into_iter();

    for (place, ((key, partition), start)) in partitions.into_iter().zip(starts).enumerate() {
        let asked = match start {
            Ok(start) => resolve(fetcher, start, sources.next().unwrap_or(Source::Leader), &partition).await,
            Err(error_code) => Err(error_code),
        };
        match asked.unwrap_or_else(|error_code| PartitionPlan::Answered(failed(error_code))) {
            PartitionPlan::Read(fetch) => {
                places.push((place, fetch, partition.current_leader_epoch));
                data.push((key, None, PartitionData::default()));
            }
            PartitionPlan::Answered(known) => {
                // An error or a referral is answered at once.
                limits.wait = Duration::ZERO;
                data.push((key, None, known));
            }
        }
    }

    let turn = client.fetches.load(Ordering::Relaxed);
    let first = turn.checked_rem(places.len()).unwrap_or(0);
    places.rotate_left(first);

    let requests: Vec<LogFetch> = places.iter().map(|(_, fetch, _)| *fetch).collect();
    let fetched = client.broker().records().fetch_many(&requests, limits, budget).await;
    for ((place, LogFetch { log, offset: from, any_replica, .. }, epoch), fetched) in
        places.into_iter().zip(fetched)
    {
        let Some((_, read, slot)) = data.get_mut(place) else { continue };
        // A fetch from a follower waits across a change of the leader. If it brought records of the new epoch
        // while librdkafka validates its position in the old one, librdkafka could report a truncation.
        if !fetcher.rack.is_empty()
            && fetched.as_ref().is_ok_and(|fetched| !fetched.batches.is_empty())
            && let Err(error_code) = check_epoch(client.broker().channels().leader_epoch(log), epoch)
        {
            *slot = failed(error_code);
            continue;
        }

        *read = fetched.as_ref().ok().map(|fetched| (log, fetched.next_offset));
        *slot = fetched.map_or_else(
            |error| PartitionData {
                current_leader: leader_hint(client.broker(), Some(log), &error),
                ..failed(match any_replica {
                    true => ErrorCode::NOT_LEADER_OR_FOLLOWER,
                    false => errors::of_read(&error, version >= NOT_AVAILABLE_FROM),
                })
            },
            |fetched| found(fetched, from, fetcher.isolation),
        );
    }
    data
}

/// The channel of a partition, if the client may read it.
fn find(broker: &Broker, version: i16, key: &Key) -> Result<FoundChannel, ErrorCode> {
    let channel = topic_ref(&key.topic.name, key.topic.id, version >= TOPIC_IDS_FROM);
    match broker.channels().find_channel(channel, Operation::Read) {
        Err(BrokerError::UnknownChannel { .. }) if version >= TOPIC_IDS_FROM => {
            Err(ErrorCode::UNKNOWN_TOPIC_ID)
        }
        found => found.map_err(|error| errors::of_read(&error, version >= NOT_AVAILABLE_FROM)),
    }
}

/// Where the client continues in each partition.
fn starts(
    broker: &Broker,
    version: i16,
    partitions: &[(Key, FetchPartition)],
) -> Vec<Result<FetchPosition, ErrorCode>> {
    let mut starts = Vec::with_capacity(partitions.len());
    // The partitions of a topic follow each other.
    for topic in partitions.chunk_by(|(one, _), (next, _)| one.topic == next.topic) {
        let Some(channel) = topic.first().map(|(key, _)| find(broker, version, key)) else { continue };
        starts.extend(topic.iter().map(|(_, partition)| {
            start(version, channel.as_ref().map_err(|error_code| *error_code)?, partition)
        }));
    }
    starts
}

fn start(
    version: i16,
    channel: &FoundChannel,
    partition: &FetchPartition,
) -> Result<FetchPosition, ErrorCode> {
    let log = channel.log(partition.partition);
    let log = log.map_err(|error| errors::of_read(&error, version >= NOT_AVAILABLE_FROM))?;
    check_epoch(channel.leader_epoch(log.partition), partition.current_leader_epoch)?;
    let offset =
        u64::try_from(partition.fetch_offset).map(Offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?;
    let last_epoch = (partition.last_fetched_epoch >= 0).then_some(LeaderEpoch(partition.last_fetched_epoch));
    Ok(FetchPosition { log, offset, last_epoch })
}

/// The replica for each start that is no error. Empty for a consumer without a zone.
async fn sources(
    Fetcher { client, rack, isolation, .. }: Fetcher<'_>,
    starts: &[Result<FetchPosition, ErrorCode>],
) -> Vec<Source> {
    if rack.is_empty() {
        return Vec::new();
    }

    let reads: Vec<FetchPosition> = starts.iter().flatten().copied().collect();
    let has_address = |node| address_of(client, node).is_some();
    client
        .zone_reads
        .lock()
        .await
        .route(client.broker().records(), rack, isolation, has_address, &reads)
        .await
}

async fn resolve(
    Fetcher { client, isolation, .. }: Fetcher<'_>,
    start: FetchPosition,
    source: Source,
    partition: &FetchPartition,
) -> Result<PartitionPlan, ErrorCode> {
    let any_replica = source == Source::ThisFollower;
    if !any_replica {
        let diverged = diverging(client.broker(), start).await;
        if let Some(diverging_epoch) = diverged.map_err(|error| errors::of_read(&error, true))? {
            return Ok(PartitionPlan::Answered(PartitionData {
                diverging_epoch,
                ..PartitionData::default()
            }));
        }
    }
    if let Source::OtherFollower { node, log_start, last_stable_offset, high_watermark } = source
        && let Ok(preferred_read_replica) = i32::try_from(node.get())
    {
        let ends = Ends::of(log_start, last_stable_offset, high_watermark);
        return Ok(PartitionPlan::Answered(PartitionData {
            preferred_read_replica,
            ..without_records(ends)
        }));
    }

    let bytes_max = usize::try_from(partition.partition_max_bytes).unwrap_or(0);
    Ok(PartitionPlan::Read(LogFetch {
        log: start.log,
        offset: start.offset,
        bytes_max,
        any_replica,
        isolation,
    }))
}

/// Where the client's log and this one part, if they do.
async fn diverging(broker: &Broker, start: FetchPosition) -> Result<Option<EpochEndOffset>, BrokerError> {
    let FetchPosition { log, offset: from, last_epoch: Some(last_epoch) } = start else { return Ok(None) };
    let parts = broker.records().divergence(log, from, last_epoch).await?;
    Ok(parts.map(|(epoch, end)| EpochEndOffset { epoch: epoch.get(), end_offset: offset(end.get()) }))
}

fn found(fetched: FetchedBatches, from: Offset, isolation: Isolation) -> PartitionData {
    let FetchedBatches { log_start, last_stable_offset, high_watermark, next_offset, mut batches, .. } =
        fetched;
    // Compaction removes old commits, also the one before an open transaction.
    if isolation == Isolation::Committed && batches.is_empty() && (log_start..next_offset).contains(&from) {
        batches.push(instead_of_removed(offset(next_offset.get()) - 1));
    }

    let ends = Ends::of(log_start, last_stable_offset, high_watermark);
    PartitionData { records: Batches(batches), ..without_records(ends) }
}

fn without_records(Ends { log_start_offset, last_stable_offset, high_watermark }: Ends) -> PartitionData {
    PartitionData { high_watermark, last_stable_offset, log_start_offset, ..PartitionData::default() }
}

fn failed(error_code: ErrorCode) -> PartitionData {
    PartitionData { error_code, ..PartitionData::default() }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::batch::{AnyBatch, BatchLimits};

    use super::*;

    /// Compaction had removed the commit before an open transaction. `kcat -e` never reached the end.
    #[test]
    fn a_reader_of_committed_records_passes_removed_offsets_before_the_last_stable_one() {
        let sent = |from| {
            let fetched = FetchedBatches {
                log_start: Offset(0),
                last_stable_offset: Offset(3),
                high_watermark: Offset(4),
                next_offset: Offset(3),
                compacted_to: Offset(3),
                batches: Vec::new(),
            };
            found(fetched, Offset(from), Isolation::Committed).records.0
        };

        let control = AnyBatch::parse(sent(2).remove(0), BatchLimits::CAP).unwrap();
        assert_eq!((control.is_control(), control.last_offset()), (true, Some(Offset(2))));
        assert!(sent(3).is_empty());
    }
}
