//! Reads the partitions of `tidelog consume`, and passes their records on in chunks.
//!
//! Without `--follow` it reads one partition after the other, each up to the end in its first
//! answer. With `--follow` it reads all of them in parallel, and looks for added ones.
//!
//! A partition that is unavailable does not hide the others. The command names it, goes on, and fails at the
//! end. With `--follow` it keeps trying, unless all partitions are unavailable. The partitions of one raft
//! group share that fate, so the command waits for one timeout, not for one for each partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tidelog_client::{Client, ClientError, Consumer, ConsumerOptions, PollResult, Record, Start};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, Partition};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::format::Decodings;
use crate::error::{CliError, Result};
use crate::output::warn;

/// How long to wait for records before asking again.
pub(super) const WAIT: Duration = Duration::from_millis(500);
/// Limit of consecutive empty answers although records are known to exist.
const EMPTY_MAX: u32 = 60;
/// Most partitions that a message names.
const NAMED_MAX: usize = 20;

/// Time between two looks for added partitions.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// How far the command reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// Up to the first open transaction, with a warning.
    Stable,
    /// The same, with an error. A program that copies the records sees no warning.
    Whole,
    /// One partition, for ever.
    FollowPartition,
    /// For ever, also the partitions that are added.
    FollowChannel,
}

/// Records of one log, in order. It may have none, if only the position has changed.
pub(crate) struct Chunk {
    pub(crate) log: LogId,
    pub(crate) records: Vec<Record>,
    /// Where a reader continues that has all of them.
    pub(crate) next: Offset,
    /// What schemas say about some of the records.
    pub(super) decoded: BTreeMap<Offset, Decodings>,
}

/// A partition to read.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub(super) log: LogId,
    pub(super) group: GroupId,
    pub(super) start: Start,
    /// Whether `start` is the commit of a consumer group, which retention may have passed.
    pub(super) is_commit: bool,
}

pub(super) struct ChannelReader {
    client: Client,
    channel: String,
    options: ConsumerOptions,
    /// Those at the start.
    sources: Vec<Source>,
    added: Mutex<Vec<Source>>,
    /// The partitions that are unavailable, with the cause.
    unread: Mutex<BTreeMap<Partition, ClientError>>,
}

impl ChannelReader {
    pub(super) fn new(
        client: Client,
        channel: String,
        options: ConsumerOptions,
        sources: Vec<Source>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client,
            channel,
            options,
            sources,
            added: Mutex::default(),
            unread: Mutex::default(),
        })
    }

    /// Sends the records to `chunks`, until the end or until the receiver is dropped.
    pub(super) async fn run(self: Arc<Self>, extent: Extent, chunks: mpsc::Sender<Chunk>) -> Result<()> {
        if matches!(extent, Extent::Stable | Extent::Whole) {
            return self.one_by_one(extent, &chunks).await;
        }

        // Dropping the set stops its tasks.
        let mut readers = JoinSet::new();
        let mut turns = BTreeMap::<GroupId, Arc<tokio::sync::Mutex<()>>>::new();
        let mut new = self.sources.clone();
        loop {
            for source in new {
                let turn = Arc::clone(turns.entry(source.group).or_default());
                readers.spawn(Box::pin(Arc::clone(&self).follow(source, turn, chunks.clone())));
            }
            new = tokio::select! {
                ended = readers.join_next() => return ended.map_or(Ok(()), joined),
                found = Box::pin(self.find_added()), if extent == Extent::FollowChannel => found?,
            };
            self.added().extend(&new);
        }
    }

    /// Waits a moment, and returns the partitions that have no reader yet. The readers report outages and a deletion.
    async fn find_added(&self) -> Result<Vec<Source>> {
        tokio::time::sleep(LOOK_EVERY).await;
        let Ok(info) = self.client.channel(&self.channel).await else { return Ok(Vec::new()) };
        if self.sources.first().is_none_or(|first| first.log.generation != info.generation) {
            return Ok(Vec::new());
        }

        let known = self.sources.len() + self.added().len();
        let mut new = Vec::new();
        for found in info.partitions.iter().skip(known) {
            if let Some(node) = self.options.node.map(NodeId).filter(|node| !found.replicas.contains(node)) {
                return Err(CliError::NoReplica {
                    channel: info.name.clone(),
                    partition: found.log.partition,
                    node,
                });
            }

            let source =
                Source { log: found.log, group: found.group, start: Start::Earliest, is_commit: false };
            match self.open(source).await {
                Ok(_) => new.push(source),
                // After a refusal, the next look tries again: the leader may not know the partition yet.
                Err(error) => {
                    new.extend(is_outage(&error).then_some(source));
                    break;
                }
            }
        }
        Ok(new)
    }

    fn added(&self) -> MutexGuard<'_, Vec<Source>> {
        self.added.lock()
    }

    /// Fails if a partition is unavailable.
    pub(super) fn check_all_read(&self) -> Result<()> {
        let unread = self.unread();
        let Some(cause) = unread.values().next() else { return Ok(()) };
        let channel = self.channel.clone();
        let partitions = named(&unread.keys().copied().collect::<Vec<_>>());
        Err(CliError::PartitionsUnread { channel, partitions, source: Box::new(cause.clone()) })
    }

    async fn one_by_one(self: Arc<Self>, extent: Extent, chunks: &mpsc::Sender<Chunk>) -> Result<()> {
        self.probe().await?;
        let mut held = Vec::new();
        for source in &self.sources {
            if self.unread().contains_key(&source.log.partition) {
                continue;
            }

            let read = async { read_available(self.open(*source).await?, chunks).await };
            match Box::pin(read).await {
                Err(CliError::Client(error)) => {
                    self.note_outage(source.group, source.log.partition, error)?;
                }
                read => held.extend(read?.then_some(source.log.partition)),
            }
        }

        if !held.is_empty() {
            let channel = &self.channel;
            let held = named(&held);
            if extent == Extent::Whole {
                self.check_all_read()?;
                return Err(CliError::RecordsHeld { channel: channel.clone(), partitions: held });
            }

            warn(&format!(
                "channel `{channel}`: an open transaction holds the newest records of {held} back: see `tidelog channel \
                 describe`, or add --uncommitted"
            ));
        }
        self.check_all_read()
    }

    /// Asks all raft groups at once, so that their timeouts do not add up.
    async fn probe(&self) -> Result<()> {
        let groups: BTreeMap<GroupId, Source> =
            self.sources.iter().map(|source| (source.group, *source)).collect();
        if groups.len() < 2 {
            return Ok(());
        }

        let open = |source: Source| async move {
            (source.group, self.open(Source { start: Start::Earliest, ..source }).await.err())
        };
        // Any other error comes again when its partition is read.
        for (group, error) in join_all(groups.into_values().map(open)).await {
            if let Some(error) = error.filter(is_outage) {
                self.note_outage(group, Partition::ZERO, error)?;
            }
        }
        Ok(())
    }

    /// Reads one partition for ever. The partitions of a raft group take a `turn` to open, so that thousands
    /// do not overload its leader.
    async fn follow(
        self: Arc<Self>,
        source: Source,
        turn: Arc<tokio::sync::Mutex<()>>,
        chunks: mpsc::Sender<Chunk>,
    ) -> Result<()> {
        let mut consumer = loop {
            let _turn = turn.lock().await;
            match self.open(source).await {
                Ok(consumer) => break consumer,
                Err(error) => self.note_outage(source.group, Partition::ZERO, error)?,
            }
        };
        let mut sent = None;
        loop {
            let records = match consumer.poll().await {
                Ok(fetched) => fetched.records,
                Err(error) => {
                    self.note_outage(source.group, Partition::ZERO, error)?;
                    continue;
                }
            };

            self.unread().remove(&source.log.partition);
            let chunk =
                Chunk { log: source.log, records, next: consumer.position(), decoded: BTreeMap::new() };
            if sent.replace(chunk.next) != Some(chunk.next) && chunks.send(chunk).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn open(&self, mut source: Source) -> Result<Consumer, ClientError> {
        if let (Start::Offset(commit), true) = (source.start, source.is_commit) {
            let first = self.client.offset_at(&self.channel, source.log, OffsetSpec::Earliest).await?;
            if commit < first {
                let channel = &self.channel;
                let partition = source.log.partition;
                warn(&format!(
                    "channel `{channel}`, partition {partition}: the offsets {commit}..{first} were removed before the \
                     group had read them; it continues after them"
                ));
                source.start = Start::Earliest;
            }
        }
        self.client.consumer_of_log(&self.channel, source.log, source.start, self.options.clone()).await
    }

    /// Notes that the partitions of a raft group are unavailable, those from `first` on.
    ///
    /// # Errors
    /// `error` itself if it is no outage. [`CliError::PartitionsUnread`] if no partition is left.
    fn note_outage(&self, group: GroupId, first: Partition, error: ClientError) -> Result<()> {
        if !is_outage(&error) {
            return Err(error.into());
        }

        let added = self.added().clone();
        let sources = self.sources.iter().chain(&added).filter(|source| source.group == group);
        let partitions = sources.map(|source| source.log.partition).filter(|partition| *partition >= first);
        let new: Vec<Partition> = {
            let mut unread = self.unread();
            let new: Vec<_> = partitions.filter(|partition| !unread.contains_key(partition)).collect();
            unread.extend(new.iter().map(|partition| (*partition, error.clone())));
            new
        };

        if self.unread().len() == self.sources.len() + added.len() {
            return self.check_all_read();
        }
        if !new.is_empty() {
            warn(&format!("channel `{}`: cannot read {} now; the others go on", self.channel, named(&new)));
        }
        Ok(())
    }

    fn unread(&self) -> MutexGuard<'_, BTreeMap<Partition, ClientError>> {
        self.unread.lock()
    }
}

const fn is_outage(error: &ClientError) -> bool {
    matches!(error, ClientError::Timeout { .. } | ClientError::Unreachable { .. })
}

/// `partition 2`, or `partitions 2, 5 and 80 more`. A search names none if it may not know all.
pub(super) fn named(partitions: &[Partition]) -> String {
    let first: Vec<String> = partitions.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    match (partitions.len(), first.join(", ")) {
        (0, _) => "the list of partitions".to_owned(),
        (1, first) => format!("partition {first}"),
        (..=NAMED_MAX, first) => format!("partitions {first}"),
        (all, first) => format!("partitions {first} and {} more", all - NAMED_MAX),
    }
}

/// Sends the records of `consumer` to `chunks`, up to the end in the first answer, or until the
/// receiver is dropped. Returns whether an open transaction has held further records back.
pub(crate) async fn read_available(mut consumer: Consumer, chunks: &mpsc::Sender<Chunk>) -> Result<bool> {
    let log = consumer.log();
    let mut end = None;
    let mut empty = 0;
    loop {
        let before = consumer.position();
        let mut fetched = consumer.poll().await?;
        // A start behind an open transaction must not move the commit of a consumer group back.
        let readable = fetched.end.max(before.min(fetched.high_watermark));
        let (end, is_held) = *end.get_or_insert((readable, readable < fetched.high_watermark));
        fetched.records.retain(|record| record.offset < end);
        empty = if consumer.position() == before { empty + 1 } else { 0 };

        let chunk = Chunk {
            log,
            records: fetched.records,
            next: consumer.position().min(end),
            decoded: BTreeMap::new(),
        };

        if chunks.send(chunk).await.is_err() {
            return Ok(false);
        }
        if consumer.position() >= end {
            return Ok(is_held);
        }
        if empty > EMPTY_MAX {
            let channel = consumer.channel().to_owned();
            return Err(CliError::Stalled { channel, log, offset: consumer.position(), end });
        }
        if empty > 0 {
            tokio::time::sleep(WAIT).await;
        }
    }
}

/// Polls, and repeats empty polls before the end of the partition, such as those over a quota. The result is empty at
/// that end, or after [`EMPTY_MAX`] repetitions.
pub(crate) async fn next_records(consumer: &mut Consumer) -> Result<PollResult> {
    for _ in 0..EMPTY_MAX {
        let fetched = consumer.poll().await?;
        if !fetched.records.is_empty() || consumer.position() >= fetched.end {
            return Ok(fetched);
        }
        tokio::time::sleep(WAIT).await;
    }
    Ok(consumer.poll().await?)
}

/// Returns the result of a task. A panic in the task continues here.
pub(crate) fn joined(ended: Result<Result<()>, tokio::task::JoinError>) -> Result<()> {
    match ended {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_cancelled) => Ok(()),
    }
}
