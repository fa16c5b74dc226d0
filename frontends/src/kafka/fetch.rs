//! Fetch: committed batches of several partitions.
//!
//! The node keeps no fetch sessions. It answers with session id 0, and clients then name all their
//! partitions in every request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};
use tidelog_wire::kafka::{
    Batches, EpochEndOffset, ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchableTopicResponse,
    PartitionData,
};

use super::connection::Client;
use super::errors;
use super::metadata::{endpoints, leader_hint};
use super::produce::offset;
use super::requests::{check_epoch, topic_ref};
use crate::budget::ResponseBudget;
use tidelog_broker::{Broker, BrokerError, ChannelRef, FetchLimits, Fetched, LogFetch};

/// First version that names topics by id.
const TOPIC_IDS_FROM: i16 = 13;
/// First version whose clients know [`ErrorCode::OFFSET_NOT_AVAILABLE`].
const NOT_AVAILABLE_FROM: i16 = 11;

/// With these session epochs, a request names all of its partitions, whatever its session id: -1 wants
/// no session, and 0 asks for a new one (KIP-227).
const FULL_FETCH_EPOCHS: [i32; 2] = [-1, 0];

/// What the node knows of a partition before it reads.
enum Asked {
    /// Read from here.
    Read(LogFetch),
    /// Answer this.
    Known(PartitionData),
}

/// Waits for records, and returns the response with the budget for its batches.
pub(super) async fn fetch(
    client: &Client,
    version: i16,
    request: FetchRequest,
) -> (FetchResponse, Option<ResponseBudget>) {
    if !FULL_FETCH_EPOCHS.contains(&request.session_epoch) {
        // The client then begins a new session, and learns that there are none.
        let error_code = ErrorCode::FETCH_SESSION_ID_NOT_FOUND;
        return (FetchResponse { error_code, ..FetchResponse::default() }, None);
    }
    let broker = &client.broker;
    let mut asked = Vec::new();
    for topic in &request.topics {
        let channel = topic_ref(&topic.topic, topic.topic_id, version >= TOPIC_IDS_FROM);
        for partition in &topic.partitions {
            asked.push(look(broker, version, channel, partition).await);
        }
    }
    let is_known = asked.iter().any(|asked| matches!(asked, Asked::Known(_)));
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let limits = FetchLimits {
        bytes_min: size(request.min_bytes),
        bytes_max: size(request.max_bytes),
        // An error is answered at once.
        wait: Duration::from_millis(if is_known {
            0
        } else {
            u64::try_from(request.max_wait_ms).unwrap_or(0)
        }),
    };
    let mut budget = ResponseBudget::new(Arc::clone(&client.budget));
    let data = read(client, version, asked, limits, &mut budget).await;
    let node_endpoints = endpoints(client, data.iter().map(|partition| &partition.current_leader));
    let mut data = data.into_iter();
    let responses = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| PartitionData {
            partition_index: partition.partition,
            ..data.next().unwrap_or_default()
        });
        FetchableTopicResponse {
            partitions: partitions.collect(),
            topic: topic.topic,
            topic_id: topic.topic_id,
        }
    });
    let responses = responses.collect();
    (FetchResponse { responses, node_endpoints, ..FetchResponse::default() }, Some(budget))
}

/// Reads the partitions, each time beginning with another one. So a busy partition does not fill
/// every response.
async fn read(
    client: &Client,
    version: i16,
    asked: Vec<Asked>,
    limits: FetchLimits,
    budget: &mut ResponseBudget,
) -> Vec<PartitionData> {
    let mut data: Vec<PartitionData> = Vec::with_capacity(asked.len());
    let mut places = Vec::new();
    for (place, asked) in asked.into_iter().enumerate() {
        match asked {
            Asked::Read(fetch) => {
                places.push((place, fetch));
                data.push(PartitionData::default());
            }
            Asked::Known(known) => data.push(known),
        }
    }
    let turn = client.fetches.fetch_add(1, Ordering::Relaxed);
    let first = turn.checked_rem(places.len()).unwrap_or(0);
    places.rotate_left(first);
    let requests: Vec<LogFetch> = places.iter().map(|(_, fetch)| *fetch).collect();
    let fetched = client.broker.fetch_many(&requests, limits, budget).await;
    for ((place, LogFetch { log, .. }), fetched) in places.into_iter().zip(fetched) {
        if let Some(slot) = data.get_mut(place) {
            *slot = match fetched {
                Ok(fetched) => found(fetched),
                Err(error) => PartitionData {
                    current_leader: leader_hint(&client.broker, Some(log), &error),
                    ..failed(errors::of_read(&error, version >= NOT_AVAILABLE_FROM))
                },
            };
        }
    }
    data
}

async fn look(broker: &Broker, version: i16, channel: ChannelRef<'_>, partition: &FetchPartition) -> Asked {
    let log = match broker.find_log(channel, partition.partition, Operation::Read) {
        Ok(log) => log,
        Err(BrokerError::UnknownChannel { .. }) if version >= TOPIC_IDS_FROM => {
            return Asked::Known(failed(ErrorCode::UNKNOWN_TOPIC_ID));
        }
        Err(error) => return Asked::Known(failed(errors::of_read(&error, version >= NOT_AVAILABLE_FROM))),
    };
    if let Err(error_code) = check_epoch(broker, log, partition.current_leader_epoch) {
        return Asked::Known(failed(error_code));
    }
    let Ok(from) = u64::try_from(partition.fetch_offset).map(Offset) else {
        return Asked::Known(failed(ErrorCode::OFFSET_OUT_OF_RANGE));
    };
    match diverging(broker, log, from, partition.last_fetched_epoch).await {
        Ok(None) => {}
        Ok(Some(diverging_epoch)) => {
            return Asked::Known(PartitionData { diverging_epoch, ..PartitionData::default() });
        }
        Err(error) => return Asked::Known(failed(errors::of_read(&error, true))),
    }
    let bytes_max = usize::try_from(partition.partition_max_bytes).unwrap_or(0);
    Asked::Read(LogFetch { log, offset: from, bytes_max, any_replica: false })
}

/// Where the client's log and this one part, if the client has read records that this log does not
/// have. That needs a lost disk or an unsafe recovery, because clients read committed records only.
async fn diverging(
    broker: &Broker,
    log: LogId,
    from: Offset,
    last_epoch: i32,
) -> Result<Option<EpochEndOffset>, BrokerError> {
    if last_epoch < 0 {
        return Ok(None);
    }
    let (epoch, end) = broker.epoch_end(log, LeaderEpoch(last_epoch)).await?;
    // Compaction may have removed the records of the last epoch.
    let parts = end < from || epoch.get() < last_epoch && from > broker.compacted_to(log)?;
    Ok(parts.then(|| EpochEndOffset { epoch: epoch.get(), end_offset: offset(end.get()) }))
}

fn found(fetched: Fetched) -> PartitionData {
    let Fetched { high_watermark, log_start, batches, .. } = fetched;
    PartitionData {
        high_watermark: offset(high_watermark.get()),
        // Without transactions every committed record is stable.
        last_stable_offset: offset(high_watermark.get()),
        log_start_offset: offset(log_start.get()),
        records: Batches(batches),
        ..PartitionData::default()
    }
}

fn failed(error_code: ErrorCode) -> PartitionData {
    PartitionData { error_code, ..PartitionData::default() }
}
