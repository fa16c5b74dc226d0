//! Lets a new mirror continue existing read-only channels, so that it need not copy their records again.
//!
//! A *mirror* copies the topics of another cluster, and a *promotion* makes these copies writable. Afterwards
//! the old primary still has most records, and can mirror the new primary. Below, "channel" means the data of
//! the old primary, and "source" and "topic" mean the new primary. The old primary may also have records
//! that were never copied. A mirror only appends, so it *adopts* a channel only if the channel's history is a
//! prefix of its topic's history:
//!
//! 1. Every log of the channel has applied `read.only`, and has no open transaction of its own. So the log
//!    end is final.
//! 2. The leader of each log compares its last batch with the source's batch at the same offset, including
//!    the leader epoch. A promoted channel writes with higher epochs than it has copied. So equal batches prove
//!    that the log ends within the records that were copied before the promotion. The log must not start above
//!    the source's log start either, because it would lack records.
//! 3. The raft entry that adopts the channel checks that the channel has been read-only all the time.
//!
//! A channel that differs from its topic stays as it is, and the mirror does not touch it. No log is
//! truncated.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_broker::{Isolation, NoBudget, current_group};
use tidelog_messages::kafka::{ApiKey, ErrorCode};
use tidelog_messages::protocol::{
    ErrorReply, FetchRequest, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorProblem, MirrorSpec, TypedRequest,
    typed,
};
use tidelog_state::channels::Channel;
use tidelog_state::mirrors::{AdoptedChannel, LogMode};
use tidelog_wire::batch::{AnyBatch, BatchLimits, PREFIX_BYTES};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::records::transaction_end;

use crate::error::{MirrorError, place};
use crate::lifecycle::{MirrorResult, next_epoch_base};
use crate::source::{Bound, Client, Metadata, SourceError, TopicPartition};
use crate::{Mirrors, copies};

/// Most logs in one request to the leaders.
const LOGS_PER_STEP: usize = 1024;
/// Most logs that are read at the same time.
const AT_ONCE: usize = 8;
/// Bytes of batches that are compared with one fetch from each leader of the source.
const FETCH_BYTES: i32 = 4 << 20;
/// How many more bytes a source may count for an equal batch.
const OVERHEAD_BYTES: i32 = 128;

/// The result of [`find`].
#[derive(Debug, Default)]
pub(crate) struct AdoptionCandidates {
    pub(crate) channels: Vec<AdoptedChannel>,
    pub(crate) names: BTreeSet<String>,
    /// The first reasons why other channels differ from their topics.
    pub(crate) refused: Vec<MirrorProblem>,
}

/// Compares each matching read-only channel with its topic. Fails if anything stays unknown.
pub(crate) async fn find(
    mirrors: &Mirrors,
    client: &Client,
    spec: &MirrorSpec,
) -> Result<AdoptionCandidates, ErrorReply> {
    let source = client.metadata(None).await?;
    let catalogue = mirrors.current_catalogue().await?;
    let mut candidates = Vec::new();
    for channel in catalogue.channels().filter(|channel| channel.is_live() && spec.has_topic(&channel.name)) {
        let is_released =
            catalogue.mirror(client.name()).is_some_and(|mirror| mirror.released.contains(&channel.name));
        let is_wanted = catalogue.mode_of(channel.generation) == LogMode::ReadOnly && !is_released;
        let Some(topic) = source.topics.get(&channel.name).filter(|_| is_wanted) else { continue };
        client.check(ApiKey::Metadata, &format!("topic `{}`", channel.name), topic.error_code)?;
        if !catalogue.is_mode_settled(channel.generation) {
            return Err(MirrorError::StillWritten { channel: channel.name.clone() }.into());
        }
        candidates.push((channel, topic));
    }

    let logs: Vec<LogId> =
        candidates.iter().flat_map(|(channel, _)| channel.logs()).map(|(log, _)| log).collect();
    let mut differences = BTreeMap::new();
    for logs in logs.chunks(LOGS_PER_STEP) {
        let request = typed::compare_with_source(client.name(), &source.cluster_id, logs.to_vec());
        differences.extend(ask_leaders(mirrors, request).await?);
    }

    let mut found = AdoptionCandidates::default();
    for (channel, topic) in candidates {
        let generation = channel.generation;
        let mut first = None;
        for (log, _) in channel.logs() {
            let unknown = || MirrorError::NotReported { place: place(&channel.name, log.partition) };
            first = first.or(differences.remove(&log).ok_or_else(unknown)?);
        }

        if let Some(reason) = first {
            found.refused.push(MirrorError::NotAdopted { channel: channel.name.clone(), reason }.into());
            continue;
        }

        let revision = catalogue.mode_revision(generation);
        let epoch_base = next_epoch_base(mirrors, channel, Some(topic));
        found.channels.push(AdoptedChannel { generation, revision, topic: topic.topic_id, epoch_base });
        found.names.insert(channel.name.clone());
    }

    found.refused.truncate(MIRROR_PROBLEMS_MAX);
    Ok(found)
}

async fn ask_leaders(
    mirrors: &Mirrors,
    request: TypedRequest<Vec<(LogId, Option<String>)>>,
) -> Result<Vec<(LogId, Option<String>)>, ErrorReply> {
    let mut calls = Vec::new();
    let mut all = Vec::new();
    for node in mirrors.broker.connected() {
        calls.push(mirrors.broker.ask_node(node, request.clone()));
    }
    for answer in join_all(calls).await {
        all.extend(answer?);
    }
    Ok(all)
}

/// Step 2 for those of `logs` that this node leads.
pub(crate) async fn compare(mirrors: &Mirrors, name: &str, cluster_id: &str, logs: &[LogId]) -> MirrorResult {
    let catalogue = mirrors.current_catalogue().await?;
    let group_of = |log: &LogId| current_group(&mirrors.handle, &catalogue, *log).ok();
    let groups = logs.iter().filter_map(group_of).collect();
    let led = copies::confirm(mirrors, &groups).await;
    let mut own = Vec::new();
    let mut topics = Vec::new();
    let mut differences = Vec::new();

    for log in
        logs.iter().take(LOGS_PER_STEP).filter(|log| group_of(log).is_some_and(|group| led.contains(&group)))
    {
        let Some(channel) = catalogue.channel_of(log.generation) else { continue };
        own.push((channel, *log));
        topics.push(channel.name.clone());
    }

    topics.dedup();
    let client = mirrors.client(name, Some(cluster_id));
    let source = client.metadata(Some(&topics)).await?;
    let keys: Vec<TopicPartition> = own.iter().map(|(channel, log)| key_of(channel, *log)).collect();
    let starts = client.offsets(&source, &keys, Bound::Start).await;
    let mut batches = Vec::new();

    for logs in own.chunks(AT_ONCE) {
        let mut read = Vec::new();
        for (channel, log) in logs {
            read.push(Box::pin(ending(mirrors, &source, &starts, channel, *log)));
        }

        for (ending, (_, log)) in join_all(read).await.into_iter().zip(logs) {
            match ending? {
                LogTail::Unfit(reason) => differences.push((*log, Some(reason))),
                LogTail::Empty => differences.push((*log, None)),
                LogTail::Batch(last) => batches.push(*last),
            }
        }

        if batches.iter().map(|last| last.bytes).fold(0, i32::saturating_add) >= FETCH_BYTES {
            differences.extend(compare_batches(&client, &source, std::mem::take(&mut batches)).await?);
        }
    }

    differences.extend(compare_batches(&client, &source, batches).await?);
    Ok(MirrorAnswer::Compared(differences))
}

fn key_of(channel: &Channel, log: LogId) -> TopicPartition {
    (channel.name.clone(), log.partition.get().cast_signed())
}

/// How a log ends.
enum LogTail {
    /// Why no source can continue the log.
    Unfit(String),
    Empty,
    Batch(Box<LastBatch>),
}

/// The batch at the last offset of a log.
struct LastBatch {
    log: LogId,
    key: TopicPartition,
    offset: Offset,
    batch: Option<AnyBatch>,
    /// How many bytes to fetch at the source.
    bytes: i32,
}

/// Each log, and why the source is not proven to continue it. Batches that did not fit are fetched again with more room.
async fn compare_batches(
    client: &Client,
    source: &Metadata,
    mut left: Vec<LastBatch>,
) -> Result<Vec<(LogId, Option<String>)>, ErrorReply> {
    let mut differences = Vec::new();
    while !left.is_empty() {
        let wanted: Vec<_> =
            left.iter().map(|last| (last.key.clone(), last.offset.get(), last.bytes)).collect();
        let mut found = BTreeMap::new();
        for (key, fetched) in client.peek_bytes(source, &wanted, FETCH_BYTES).await {
            match fetched {
                Err(error) if error.refusal() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {}
                fetched => drop(found.insert(key, first_batch(fetched?.records.joined()))),
            }
        }

        // A leader that has any of the batches returns at least one.
        let may_have_more = found.values().any(Option::is_some);
        for last in std::mem::take(&mut left) {
            let theirs = found.remove(&last.key);
            if may_have_more && matches!(theirs, Some(None)) {
                left.push(LastBatch { bytes: last.bytes.saturating_mul(4), ..last });
                continue;
            }

            let is_same =
                last.batch.zip(theirs.flatten()).is_some_and(|(ours, theirs)| is_same(&ours, &theirs));
            let partition = last.log.partition;
            let end = last.offset.plus(1);
            let reason = format!(
                "partition {partition} ends at offset {end} with a batch that the source does not have there"
            );
            differences.push((last.log, (!is_same).then_some(reason)));
        }
    }
    Ok(differences)
}

async fn ending(
    mirrors: &Mirrors,
    source: &Metadata,
    starts: &BTreeMap<TopicPartition, Result<u64, SourceError>>,
    channel: &Channel,
    log: LogId,
) -> Result<LogTail, ErrorReply> {
    let readers = mirrors.handle.readers();
    let partition = log.partition;
    let unknown = || MirrorError::NotReported { place: place(&channel.name, partition) };
    let (reader, marks) = readers.reader(log).zip(readers.mirror_marks(log)).ok_or_else(unknown)?;
    let has_only_copies = marks.is_copy && marks.cutover.is_none();

    if marks.mode != LogMode::ReadOnly
        || !has_only_copies && reader.transactions(|known| !known.open().is_empty())
    {
        return Err(MirrorError::StillWritten { channel: channel.name.clone() }.into());
    }

    let key = key_of(channel, log);
    let end = reader.end();
    if source.partition(&key.0, key.1).is_none() {
        return Ok(LogTail::Unfit(format!("the source has no partition {partition}")));
    }
    if marks.halt.is_some() && has_only_copies {
        return Ok(LogTail::Unfit(format!("partition {partition} is a halted copy")));
    }

    let start = readers.log_start(log).ok_or_else(unknown)?;
    let theirs = starts.get(&key).ok_or_else(unknown)?.clone()?;
    if theirs < start.get() {
        return Ok(LogTail::Unfit(format!(
            "partition {partition} starts at offset {start}, and the source at {theirs}"
        )));
    }
    if start == end {
        return Ok(LogTail::Empty);
    }

    let last = Offset(end.get().saturating_sub(1));
    let request = FetchRequest {
        log,
        offset: last,
        max_bytes: 1,
        min_bytes: 0,
        max_wait_ms: 0,
        any_replica: false,
        isolation: Isolation::Uncommitted,
    };

    let ours = Box::pin(mirrors.broker.records().fetch(&request, &mut NoBudget)).await?;
    let batch =
        ours.batches.into_iter().next().and_then(first_batch).filter(|ours| ours.last_offset() == Some(last));
    let length = batch.as_ref().map_or(0, |batch| batch.header().length);
    Ok(LogTail::Batch(Box::new(LastBatch {
        log,
        key,
        offset: last,
        batch,
        bytes: length.saturating_add(OVERHEAD_BYTES),
    })))
}

fn first_batch(mut bytes: Bytes) -> Option<AnyBatch> {
    AnyBatch::take_first(&mut bytes, BatchLimits::CAP).ok().flatten()
}

/// A copy has Kafka's markers in another form, and a restored log has epoch 0.
fn is_same(ours: &AnyBatch, theirs: &AnyBatch) -> bool {
    let own = ours.header();
    let other = theirs.header();
    let has_same_content = match ours.is_control() && theirs.is_control() {
        true => {
            own.producer_id == other.producer_id && transaction_end(ours).ok() == transaction_end(theirs).ok()
        }
        false => ours.bytes().get(PREFIX_BYTES..) == theirs.bytes().get(PREFIX_BYTES..),
    };

    has_same_content
        && own.base_offset == other.base_offset
        && [0, other.leader_epoch].contains(&own.leader_epoch)
}
