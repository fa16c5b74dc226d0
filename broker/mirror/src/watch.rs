//! A *promotion* or a failover makes a mirror's copies writable, and ends the copying. This module then looks
//! for records that are left behind at the source cluster, until the mirror is deleted.
//!
//! A forgotten producer may still write to the source, and no consumer of this cluster would see its records.
//! So every 5 s, the leader of the meta group compares the source's log ends with the ends of the copied
//! records. It stores what it finds in the replicated metadata, so the warning stays after the source is
//! switched off.
//!
//! These cases cause no such warning:
//!
//! - The source is down. Operators switch it off in the end.
//! - The source now mirrors this cluster, so its ends rise with our own records. Such a partition says that
//!   it is mirrored, and has a leader epoch above ours.
//! - The records come from `mirror copy-tail`, which sends this cluster's new records back, or from clients
//!   that have moved back after `copy-tail`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tidelog_messages::kafka::ApiKey;
use tidelog_messages::protocol::{ErrorReply, MirrorProblem, MirrorState, SyncInfo};
use tidelog_state::channels::check_name;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{LEFT_BEHIND_MAX, Mirror, MirrorChange};
use tidelog_wire::ids::{GroupId, LogId, Offset, Partition};

use crate::Mirrors;
use crate::error::{MirrorError, place};
use crate::source::{Bound, Client, Metadata, TopicPartition};
use crate::tail::receipts;

/// Pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(5);

/// The last round of each mirror, by id.
#[derive(Debug, Default)]
pub(crate) struct WatchRounds(Mutex<BTreeMap<u64, SyncInfo>>);

impl WatchRounds {
    pub(crate) fn report(&self, id: u64) -> Option<SyncInfo> {
        self.lock().get(&id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, SyncInfo>> {
        self.0.lock()
    }
}

/// What a partition of the source may have.
#[derive(Clone, Copy)]
enum ExpectedContent {
    /// The records below `end`, which are copied to `log` or were reported before. It `may_follow` us if its epoch is above ours.
    UpTo { log: LogId, end: Offset, may_follow: bool },
    /// No record, because it has no copy.
    Nothing,
}

pub(crate) async fn run(mirrors: Arc<Mirrors>) {
    let mut clients: BTreeMap<(u64, String), Client> = BTreeMap::new();
    loop {
        mirrors.effects().sleep(INTERVAL).await;
        let catalogue = mirrors.catalogue();
        let mut before = std::mem::take(&mut clients);
        let mut rounds = Vec::new();
        for (name, mirror) in catalogue.mirrors() {
            if mirrors.leads(GroupId::META)
                && (mirror.state == MirrorState::Promoted || !mirror.released.is_empty())
            {
                let key = (mirror.id, mirror.cluster_id.clone());
                let client =
                    before.remove(&key).unwrap_or_else(|| mirrors.client(name, Some(&mirror.cluster_id)));
                clients.insert(key, client.clone());
                rounds.push(round(&mirrors, &catalogue, mirror, client));
            }
        }

        mirrors.watch.lock().retain(|id, _| clients.keys().any(|(watched, _)| watched == id));
        join_all(rounds).await;
    }
}

async fn round(mirrors: &Mirrors, catalogue: &Catalogue, mirror: &Mirror, client: Client) {
    let began = mirrors.broker.time();
    let result = Box::pin(look(mirrors, catalogue, mirror, &client)).await;
    let mut reports = mirrors.watch.lock();
    let report = reports.entry(mirror.id).or_default();
    match result {
        Ok(()) => *report = SyncInfo { synced_at: Some(began), problems: Vec::new() },
        Err(error) => report.problems = vec![MirrorProblem::of(error)],
    }
}

/// Stores what the answering partitions have. Then fails if any other has not answered.
async fn look(
    mirrors: &Mirrors,
    catalogue: &Catalogue,
    mirror: &Mirror,
    client: &Client,
) -> Result<(), ErrorReply> {
    let source = client.metadata(None).await?;
    let expected = expectations(catalogue, client.name(), mirror, &source);
    let all: Vec<TopicPartition> = expected.keys().cloned().collect();
    let without_copy: Vec<_> = expected
        .iter()
        .filter(|(_, one)| matches!(one, ExpectedContent::Nothing))
        .map(|(key, _)| key.clone())
        .collect();
    let found = client.offsets(&source, &all, Bound::LogEnd).await;
    let mut starts = client.offsets(&source, &without_copy, Bound::Start).await;
    let mut suspects = Vec::new();
    let mut failure = None;

    for (key, found) in found {
        let Some(expected) = expected.get(&key).copied() else { continue };
        let allowed = match expected {
            ExpectedContent::UpTo { end, .. } => Ok(end.get()),
            ExpectedContent::Nothing => starts.remove(&key).unwrap_or(Ok(0)),
        };
        match (found, allowed) {
            (Ok(found), Ok(allowed)) => {
                suspects.extend((found > allowed).then_some((key, expected, allowed..found)));
            }
            (Err(error), _) | (_, Err(error)) => failure = Some(error),
        }
    }

    let (suspects, unknown) = unexplained(mirrors, catalogue, &source, suspects).await;
    let keys: Vec<TopicPartition> = suspects.iter().map(|(key, ..)| key.clone()).collect();
    let mirrored = client.are_mirrored(&source, &keys).await;
    let mut ends = Vec::new();
    let mut topics = BTreeSet::new();

    for (key, expected, found) in suspects {
        match (expected, mirrored.get(&key)) {
            (ExpectedContent::UpTo { log, may_follow: false, .. }, _)
            | (ExpectedContent::UpTo { log, .. }, Some(false)) => ends.push((log, found)),
            (ExpectedContent::Nothing, Some(false)) => drop(topics.insert(key.0)),
            (_, Some(true)) => {}
            (_, None) => {
                failure =
                    Some(client.unanswered(ApiKey::OffsetForLeaderEpoch, &format!("topic `{}`", key.0)));
            }
        }
    }

    let topics: Vec<String> =
        topics.into_iter().take(LEFT_BEHIND_MAX.saturating_sub(mirror.left_behind.len())).collect();
    if !ends.is_empty() || !topics.is_empty() {
        mirrors.change(client.name(), mirror, MirrorChange::NoteWritten { ends, topics }).await?;
    }
    failure.map(ErrorReply::from).or(unknown).map_or(Ok(()), Err)
}

/// Those partitions whose new offsets `copy-tail` does not explain, with their ends. The error is about one that stays unknown.
/// A run stores each batch before it sends it, so its cursors cover all that the source has shown before this call.
async fn unexplained(
    mirrors: &Mirrors,
    catalogue: &Catalogue,
    source: &Metadata,
    suspects: Vec<(TopicPartition, ExpectedContent, Range<u64>)>,
) -> (Vec<(TopicPartition, ExpectedContent, Offset)>, Option<ErrorReply>) {
    let log_of = |key: &TopicPartition| {
        let channel = catalogue.channel(&key.0)?;
        let partition = Partition(key.1.cast_unsigned());
        channel.group(partition).map(|_| (channel, LogId { generation: channel.generation, partition }))
    };
    let logs: Vec<LogId> = suspects.iter().filter_map(|(key, ..)| Some(log_of(key)?.1)).collect();
    let tails = receipts::of_cluster(mirrors, &logs).await;
    let mut left = Vec::new();
    let mut unknown = None;

    for (key, expected, new) in suspects {
        if let Some((channel, log)) = log_of(&key) {
            let Some(tail) = tails.get(&log) else {
                unknown = Some(MirrorError::NotReported { place: place(&key.0, log.partition) }.into());
                continue;
            };
            if new.end - new.start <= receipts::explained(mirrors, tail, channel, source) {
                continue;
            }
        }
        left.push((key, expected, Offset(new.end)));
    }
    (left, unknown)
}

/// The partitions of the source that the mirror no longer copies, and never will.
fn expectations(
    catalogue: &Catalogue,
    name: &str,
    mirror: &Mirror,
    source: &Metadata,
) -> BTreeMap<TopicPartition, ExpectedContent> {
    let mut all = BTreeMap::new();
    for (topic_name, topic) in
        source.topics.iter().filter(|(name, topic)| !topic.is_internal && check_name(name).is_ok())
    {
        let promoted = catalogue.channel(topic_name).and_then(|channel| {
            let link = catalogue.link(channel.generation).filter(|link| link.mirror == name)?;
            Some((channel, link, link.promotion.as_ref()?))
        });
        let is_new = mirror.state == MirrorState::Promoted
            && mirror.spec.has_topic(topic_name)
            && !mirror.released.contains(topic_name);
        for partition in topic.partitions.iter().filter(|_| is_new || promoted.is_some()) {
            let index = partition.partition_index;
            let same = promoted.filter(|(_, link, _)| link.topic.0 == 0 || link.topic == topic.topic_id);
            let copied = same.and_then(|(channel, _, promotion)| {
                Some((channel, promotion.logs.get(usize::try_from(index).ok()?)?))
            });
            let expected = match copied {
                // The promotion point is final only once the log has reported.
                Some((channel, known)) => {
                    known.first_new.and(known.end.max(known.source_written)).map(|end| {
                        ExpectedContent::UpTo {
                            log: LogId {
                                generation: channel.generation,
                                partition: Partition(index.cast_unsigned()),
                            },
                            end,
                            may_follow: partition.leader_epoch > channel.epoch_base,
                        }
                    })
                }
                None => (!mirror.left_behind.contains(topic_name)).then_some(ExpectedContent::Nothing),
            };
            all.extend(expected.map(|expected| ((topic_name.clone(), index), expected)));
        }
    }
    all
}
