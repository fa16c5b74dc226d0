//! Copies the offsets of consumer groups and share groups, but only after the records that were written
//! before them.
//!
//! A pipeline reads topic A, writes its results to topic B, and then commits its offset in A. If that offset
//! reached this cluster before the results, the pipeline would skip work after a failover. The mirror cannot
//! know which topic is the output of which group, so the offsets wait for all topics:
//!
//! 1. Read the offsets of the source. If this cluster has them all, stop. Such a *round*, one comparison of
//!    both clusters, needs no requests about the partitions.
//! 2. Read the ends of all mirrored partitions at the source. The ends include what a consumer has written
//!    before its commit, even with `acks=1` above the high watermark.
//! 3. Wait until each copy has reached its end, unless the copy is *halted* (stopped by a fault) or is still
//!    making its first copy. That may take many rounds, and no newer offsets replace the waiting offsets. So a
//!    copy that is always behind only delays them.
//! 4. Wait for the open transactions below these ends. A source may show the offsets of a transaction before
//!    its markers, and a failover would then abort the transaction's output. A transaction that the source
//!    keeps open for 30 s is not awaited any longer.
//! 5. Store the offsets. An offset beyond the end of its copy is lowered to that end.
//!
//! So a pipeline may repeat work after a failover, but skips none, unless its output is among the exceptions of
//! steps 3 and 4. Before a planned promotion, step 3 has no exceptions.
//!
//! A copied commit is removed only if the group's coordinator answers without that commit, and the source
//! still has the topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tidelog_engine::seeded;
use tidelog_messages::kafka::{ApiKey, ErrorCode};
use tidelog_messages::protocol::{
    Answer, Commit, ConsumerRequest, CopyInfo, CopyState, ErrorReply, MirrorProblem, MirrorSpec,
    OFFSETS_PER_REQUEST_MAX, Request, typed,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{LogId, Partition, TimestampMs};
use xxhash_rust::xxh3::xxh3_64;

use super::groups::{Group, Kind, Listing, Offsets, Position, kind_name};
use super::problem::{Problem, Problems};
use super::topics::source_of;
use super::{Round, queues};
use crate::source::{Bound, Client, SourceError, TopicPartition};
use crate::{Mirrors, copies};

/// A copy that follows its source needs about this long to reach an end that was just read.
const CATCH_UP: Duration = Duration::from_millis(500);
/// A transaction that the source keeps open for so long was not about to commit. It may hang, and must not hold all offsets back.
const MARKERS_MS_MAX: i64 = 30_000;
/// Most groups that are stored at the same time. They leave one of the node's turns for forwarded requests free.
const GROUPS_AT_ONCE: usize = 3;

/// The logs in which a consumer group or share group has an offset here. `None` if that must be sent again.
pub(super) type StoredPositions = BTreeMap<LogId, Option<Position>>;
/// The new offsets of a consumer group or share group. `None` removes one.
pub(super) type Changes = Vec<(LogId, Option<Position>)>;
type GroupKey = (String, Kind);

#[derive(Debug, Default)]
pub(super) struct Memory {
    stored: BTreeMap<GroupKey, StoredPositions>,
    waiting: Option<Snapshot>,
}

impl Memory {
    /// The next round reads the groups of this cluster again.
    pub(super) fn forget(&mut self) {
        self.stored.clear();
    }
}

/// Offsets of the source, and the ends that it had afterwards.
#[derive(Debug)]
struct Snapshot {
    /// When they were read. `None` if some are missing.
    read_at: Option<TimestampMs>,
    /// By this time, the source has written the markers of their transactions.
    markers_due: TimestampMs,
    /// A hash of all offsets, for a promotion.
    hash: u64,
    changes: Vec<(GroupKey, Changes)>,
    ends: BTreeMap<LogId, (TopicPartition, Result<u64, String>)>,
}

/// Why a snapshot is not stored yet.
enum Delay {
    /// A copy is on its way to its end.
    Behind(Problem),
    /// It may never get there, so the offsets must be read again.
    Stuck(Problem),
}

/// Returns the time at which the source had the offsets that this cluster has now.
pub(super) async fn sync(
    round: &Round<'_>,
    memory: &mut Memory,
    problems: &mut Problems,
) -> Option<TimestampMs> {
    let mut read_at = None;
    if let Some(snapshot) = memory.waiting.take() {
        match store(round, &snapshot, memory, problems).await {
            Ok(stored) => read_at = stored,
            Err(Delay::Stuck(problem)) => problems.warn(problem),
            Err(Delay::Behind(problem)) => {
                problems.warn(problem);
                memory.waiting = Some(snapshot);
                return None;
            }
        }
    }

    let snapshot = read(round, memory, problems).await;
    let snapshot = problems.check(snapshot)?;
    let mut stored = store(round, &snapshot, memory, problems).await;
    if stored.is_err() {
        round.mirrors.effects().sleep(CATCH_UP).await;
        stored = store(round, &snapshot, memory, problems).await;
    }

    memory.waiting = stored.is_err().then_some(snapshot);
    stored.ok().flatten().or(read_at)
}

/// Copies the stable offsets now, and returns their hash.
pub(super) async fn finish(round: &Round<'_>, problems: &mut Problems) -> u64 {
    let mut memory = Memory::default();
    let snapshot = read(round, &mut memory, problems).await;
    let Some(snapshot) = problems.check(snapshot) else { return 0 };
    if let Err(Delay::Behind(problem) | Delay::Stuck(problem)) =
        store(round, &snapshot, &mut memory, problems).await
    {
        problems.fail(problem);
    }
    snapshot.hash
}

async fn read(
    round: &Round<'_>,
    memory: &mut Memory,
    problems: &mut Problems,
) -> Result<Snapshot, SourceError> {
    let client = round.client;
    let time = round.mirrors.broker.time();
    let is_last = round.promoted.is_some();
    let mut listing = Listing::read(client, &round.metadata, &round.mirror.spec).await?;
    add_unlisted(round, memory, &mut listing, problems).await;

    let catalogue = round.mirrors.catalogue();
    let mut hash = 0_u64;
    let mut changes = Vec::new();
    let mut shared = Vec::new();
    for (group, offsets) in listing.offsets(client, is_last).await {
        let Some(offsets) = problems.check(offsets) else { continue };
        let wanted = in_copies(round, &catalogue, group, offsets, problems);
        if is_last && !wanted.is_empty() {
            hash = hash.wrapping_add(xxh3_64(format!("{} {wanted:?}", group.name).as_bytes()));
            if problems.check(group.has_members(client).await) == Some(true) {
                problems.fail(Problem::Members { group: group.name.clone() });
            }
        }

        let key = (group.name.clone(), group.kind);
        let Some(stored) = problems.check(stored(round, memory, &key).await) else { continue };
        let mut new = Changes::new();
        match group.kind {
            Kind::Share => shared.extend((!wanted.is_empty()).then(|| group.name.clone())),
            Kind::Consumer => {
                new.extend(stored.keys().filter(|log| !wanted.contains_key(*log)).map(|log| (*log, None)));
            }
        }

        new.extend(wanted.into_iter().filter(|(log, at)| at.is_some() && stored.get(log) != Some(at)));
        changes.extend((!new.is_empty()).then_some((key, new)));
    }

    Box::pin(queues::configure(round, &shared, problems)).await;
    let ends = if changes.is_empty() { BTreeMap::new() } else { ends(round).await? };
    let markers_due = TimestampMs(round.mirrors.broker.time().get().saturating_add(MARKERS_MS_MAX));
    Ok(Snapshot { read_at: problems.failures.is_empty().then_some(time), markers_due, hash, changes, ends })
}

/// Adds the consumer groups that have offsets here, and that the source does not list. They may be deleted there, or
/// their coordinator may be down.
async fn add_unlisted(
    round: &Round<'_>,
    memory: &mut Memory,
    listing: &mut Listing,
    problems: &mut Problems,
) {
    let mut names: BTreeSet<String> = round.mirrors.catalogue().claimed_names().map(str::to_owned).collect();
    names.retain(|name| {
        round.mirror.spec.has_group(name) && !tidelog_state::groups::is_coordinator_name(name)
    });
    for group in &listing.groups {
        names.remove(&group.name);
    }

    for name in names {
        let key = (name, Kind::Consumer);
        if problems.check(stored(round, memory, &key).await).is_none_or(BTreeMap::is_empty) {
            continue;
        }
        match Group::unlisted(round.client, &key.0).await {
            Ok(group) => listing.groups.push(group),
            // The list has every group that exists, also those that the user may not describe.
            Err(error) if error.refusal() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {}
            Err(error) => return problems.fail(error),
        }
    }
}

/// The offsets in the logs of this round. `None` for one that the source does not tell.
fn in_copies(
    round: &Round<'_>,
    catalogue: &Catalogue,
    group: &Group,
    offsets: Offsets,
    problems: &mut Problems,
) -> BTreeMap<LogId, Option<Position>> {
    let mut wanted = BTreeMap::new();
    for (key, position) in offsets {
        let Some(log) = log_of(catalogue, &key).filter(|log| is_compared(round, catalogue, *log)) else {
            continue;
        };
        match position {
            Ok(_) => {}
            Err(ErrorCode::UNSTABLE_OFFSET_COMMIT) => {
                problems.fail(Problem::Unstable { group: group.name.clone(), topic: key.0 });
            }
            Err(code) => problems.fail(round.client.refused(ApiKey::OffsetFetch, &group.subject(), code)),
        }
        wanted.insert(log, position.ok());
    }
    wanted
}

fn log_of(catalogue: &Catalogue, (topic, partition): &TopicPartition) -> Option<LogId> {
    let channel = catalogue.channel(topic)?;
    let partition = Partition(u32::try_from(*partition).ok()?);
    channel.group(partition).map(|_| LogId { generation: channel.generation, partition })
}

fn is_compared(round: &Round<'_>, catalogue: &Catalogue, log: LogId) -> bool {
    catalogue.mirrored_by(log.generation) == Some(round.name)
        && catalogue
            .channel_of(log.generation)
            .is_some_and(|channel| channel.is_live() && round.has_topic(&channel.name))
}

/// What this cluster has of a group. It asks the coordinator only once.
async fn stored<'a>(
    round: &Round<'_>,
    memory: &'a mut Memory,
    key: &GroupKey,
) -> Result<&'a StoredPositions, Problem> {
    let catalogue = round.mirrors.catalogue();
    let (name, kind) = key;
    if !memory.stored.contains_key(key) {
        let found = match kind {
            Kind::Consumer => committed(round.mirrors, name).await,
            Kind::Share => queues::starts(round.mirrors, name).await,
        };
        memory.stored.insert(key.clone(), found.map_err(|error| not_stored(name, *kind, &error))?);
    }

    let stored = memory.stored.entry(key.clone()).or_default();
    stored.retain(|log, _| is_compared(round, &catalogue, *log));
    Ok(stored)
}

async fn committed(mirrors: &Mirrors, name: &str) -> Result<StoredPositions, ErrorReply> {
    let catalogue = mirrors.catalogue();
    if catalogue.claim(name).is_none() || catalogue.share_groups().has_subscribed(name) {
        return Ok(StoredPositions::new());
    }

    let Some(group) = mirrors.broker.ask(typed::consumer_group(name)).await? else {
        return Ok(StoredPositions::new());
    };
    Ok(group.partitions.iter().map(|partition| (partition.log, None)).collect())
}

async fn ends(
    round: &Round<'_>,
) -> Result<BTreeMap<LogId, (TopicPartition, Result<u64, String>)>, SourceError> {
    // Offsets are read by name. This shows that they are not those of a recreated topic.
    let metadata = round.client.metadata(None).await?;
    let catalogue = round.mirrors.catalogue();
    let mut ends = BTreeMap::new();
    let mut asked = Vec::new();

    for (channel, link) in
        catalogue.mirrored(round.name).filter(|(channel, _)| round.has_topic(&channel.name))
    {
        for (partition, (log, _)) in (0..).zip(channel.logs()) {
            let key = (channel.name.clone(), partition);
            match source_of(&metadata, channel, link) {
                Ok(_) => asked.push(key),
                Err(gone) => drop(ends.insert(log, (key, Err(gone.to_string())))),
            }
        }
    }

    for (key, end) in round.client.offsets(&metadata, &asked, Bound::LogEnd).await {
        ends.extend(log_of(&catalogue, &key).map(|log| (log, (key, end.map_err(|error| error.to_string())))));
    }
    Ok(ends)
}

/// The highest offset that a group may get in each log. A log without an entry keeps its offsets.
fn limits(
    round: &Round<'_>,
    snapshot: &Snapshot,
    copies: &BTreeMap<LogId, CopyInfo>,
) -> Result<BTreeMap<LogId, u64>, Delay> {
    let catalogue = round.mirrors.catalogue();
    let mut limits = BTreeMap::new();
    for (log, ((topic, partition), end)) in &snapshot.ends {
        let waiting = |cause: String| Problem::Waiting { topic: topic.clone(), partition: *partition, cause };
        let is_awaited = |copy: &CopyInfo| copy.complete_at.is_some() || round.promoted.is_some();
        let limit = match (copies.get(log), end) {
            _ if !is_compared(round, &catalogue, *log) => continue,
            (_, Ok(end)) if seeded!(MirrorEarlyOffsets) => *end,
            (None, _) => {
                return Err(Delay::Behind(waiting(
                    "its copy has no leader; run `tidelog doctor`".to_owned(),
                )));
            }
            (Some(copy), _) if copy.state == CopyState::Halted && round.promoted.is_none() => continue,
            (Some(copy), Err(cause)) if is_awaited(copy) => return Err(Delay::Stuck(waiting(cause.clone()))),
            (Some(_), Err(_)) => continue,
            (Some(copy), Ok(end)) if is_awaited(copy) && copy.end.get() < *end => {
                let problem = waiting(format!("its copy ends at {}, and must reach {end}", copy.end));
                // The source has lost the records up to that end if the copy is complete without them.
                let is_complete =
                    copy.source_end == Some(copy.end) || copy.complete_at >= Some(snapshot.markers_due);
                return Err(if is_complete { Delay::Stuck(problem) } else { Delay::Behind(problem) });
            }
            (Some(copy), Ok(end)) if is_awaited(copy) && may_lack_marker(copy, *end, snapshot) => {
                return Err(Delay::Behind(waiting(format!(
                    "a transaction is open at offset {}",
                    copy.stable
                ))));
            }
            // It may be about to halt, because the source has other records at its offsets.
            (Some(copy), _) if copy.state == CopyState::Retrying && round.promoted.is_none() => continue,
            (Some(copy), Ok(end)) => copy.end.get().min(*end),
        };
        limits.insert(*log, limit);
    }
    Ok(limits)
}

fn may_lack_marker(copy: &CopyInfo, end: u64, snapshot: &Snapshot) -> bool {
    copy.stable.get() < end && copy.complete_at < Some(snapshot.markers_due)
}

/// Returns when the offsets were read, unless some are missing, or a copy does not reach them yet.
async fn store(
    round: &Round<'_>,
    snapshot: &Snapshot,
    memory: &mut Memory,
    problems: &mut Problems,
) -> Result<Option<TimestampMs>, Delay> {
    if snapshot.changes.is_empty() {
        return Ok(snapshot.read_at);
    }

    // A deposed leader reports an end that is too low, and never one that is too high.
    let copies = Box::pin(copies::of_cluster(round.mirrors, Some(round.name), false)).await.logs;
    let limits = limits(round, snapshot, &copies)?;
    for groups in snapshot.changes.chunks(GROUPS_AT_ONCE) {
        let mut sending = Vec::new();
        for (key, changes) in groups {
            // After a failure, nobody knows what the group has.
            sending.push(send(round.mirrors, key, capped(changes, &limits), memory.stored.remove(key)));
        }
        for ((key, _), sent) in groups.iter().zip(join_all(sending).await) {
            let stored = problems.check(sent.map_err(|error| not_stored(&key.0, key.1, &error))).flatten();
            memory.stored.extend(stored.map(|stored| (key.clone(), stored)));
        }
    }

    let is_short = |log| match (copies.get(log), snapshot.ends.get(log)) {
        (Some(copy), Some((_, end))) if copy.state != CopyState::Halted => {
            !end.as_ref().is_ok_and(|end| limits.get(log) == Some(end))
        }
        _ => false,
    };

    Ok(snapshot
        .read_at
        .filter(|_| !snapshot.changes.iter().flat_map(|(_, changes)| changes).any(|(log, _)| is_short(log))))
}

fn capped(changes: &Changes, limits: &BTreeMap<LogId, u64>) -> Changes {
    let cap = |(log, position): (LogId, Option<Position>)| {
        let limit = i64::try_from(*limits.get(&log)?).unwrap_or(i64::MAX);
        Some((log, position.map(|at| Position { offset: at.offset.min(limit), ..at })))
    };
    changes.iter().cloned().filter_map(cap).collect()
}

/// Changes one group, and returns what it has then.
async fn send(
    mirrors: &Mirrors,
    (name, kind): &GroupKey,
    mut changes: Changes,
    mut stored: Option<StoredPositions>,
) -> Result<Option<StoredPositions>, ErrorReply> {
    if let Some(stored) = &mut stored {
        changes.retain(|(log, new)| match new {
            Some(_) => stored.insert(*log, new.clone()).as_ref() != Some(new),
            None => stored.remove(log).is_some(),
        });
    }
    if *kind == Kind::Share {
        return queues::store(mirrors, name, &changes).await.map(|()| stored);
    }

    let mut commits = Vec::new();
    let mut remove = Vec::new();
    for (log, position) in changes {
        match position {
            Some(Position { offset, metadata }) => commits.push(Commit { log, offset, metadata }),
            None => remove.push(log),
        }
    }

    for logs in remove.chunks(OFFSETS_PER_REQUEST_MAX) {
        call(
            mirrors,
            ConsumerRequest::CopyCommits { name: name.clone(), commits: Vec::new(), remove: logs.to_vec() },
        )
        .await?;
    }

    for commits in Commit::portions(&commits) {
        call(mirrors, ConsumerRequest::CopyCommits { name: name.clone(), commits, remove: Vec::new() })
            .await?;
    }
    Ok(stored)
}

/// Prepares the adoption of `topics`. Their commits are from before the clients have moved to the source. So the mirror may
/// replace each one for which the source has an offset. No offset changes.
pub(crate) async fn yield_commits(
    mirrors: &Mirrors,
    client: &Client,
    spec: &MirrorSpec,
    topics: &BTreeSet<String>,
) -> Result<(), MirrorProblem> {
    let metadata = client.metadata(None).await.map_err(MirrorProblem::of)?;
    let catalogue = mirrors.catalogue();
    let mut listing = Listing::read(client, &metadata, spec).await.map_err(MirrorProblem::of)?;
    for group in &listing.groups {
        if catalogue.share_groups().has_subscribed(&group.name) {
            queues::check_idle(mirrors, &group.name, topics).await?;
        }
    }

    listing.groups.retain(|group| group.kind == Kind::Consumer && catalogue.claim(&group.name).is_some());
    for (group, offsets) in listing.offsets(client, false).await {
        let mut offsets = offsets.map_err(MirrorProblem::of)?;
        offsets.retain(|((topic, _), _)| topics.contains(topic));
        for part in offsets.chunks(OFFSETS_PER_REQUEST_MAX) {
            let logs = part.iter().filter_map(|(key, _)| log_of(&catalogue, key)).collect();
            let yielded =
                call(mirrors, ConsumerRequest::YieldCommits { name: group.name.clone(), logs }).await;
            yielded.map_err(|error| MirrorProblem::of(not_stored(&group.name, group.kind, &error)))?;
        }
    }
    Ok(())
}

async fn call(mirrors: &Mirrors, request: ConsumerRequest) -> Result<Answer, ErrorReply> {
    Box::pin(mirrors.broker.call(Request::Consumers(request), Bytes::new())).await
}

fn not_stored(group: &str, kind: Kind, error: &ErrorReply) -> Problem {
    Problem::not_stored(format!("the offsets of {} {}", kind_name(kind == Kind::Share), quoted(group)), error)
}
