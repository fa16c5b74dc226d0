//! An application wants the records of a channel, and not one consumer for each partition. A [`ChannelStream`] merges them.
//!
//! - Each partition keeps its order. There is no order between partitions.
//! - The stream knows the offset behind the last record that it has returned from each partition. A commit stores these offsets, so
//!   it never skips a record that the stream has only fetched.
//! - A partition that is added later begins at its first record, whatever [`StreamOptions::start`] says. That also holds if it was
//!   added between two runs. Otherwise its first records would be lost.
//!
//! Not here: sharing partitions between several programs. That needs a Kafka consumer, or a [`Worker`](crate::Worker).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{BoxStream, SelectAll, Stream, StreamExt as _, unfold};
use tidelog_messages::protocol::{ChannelInfo, ChannelState, ErrorCode, ErrorReply};
use tidelog_wire::ids::{Generation, LogId, Offset};
use tidelog_wire::records::Record;

use crate::client::Client;
use crate::consumer::{Consumer, Start};
use crate::error::ClientError;
use crate::options::{ConsumerOptions, StreamOptions};

/// The fetches of all partitions together ask for about so many bytes.
const FETCH_BYTES: u32 = 64 << 20;
/// Each of them asks for at least so many, unless the options ask for fewer.
const FETCH_BYTES_MIN: u32 = 16 << 10;
/// A node with default limits serves so many fetches of one client at a time. Further ones wait for their turn.
const FETCHES_AT_ONCE: u32 = 128;
/// Shortest wait of a fetch whose partition must take turns.
const TURN_MIN: Duration = Duration::from_millis(25);
/// Most partitions whose first offset the client asks for at a time.
const STARTS_AT_ONCE: usize = 64;
/// A partition waits so long after an error, so that a lasting one does not keep the caller busy.
const ERROR_PAUSE: Duration = Duration::from_secs(1);

/// A record, and the partition that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelRecord {
    /// Number of the partition.
    pub partition: u32,
    /// The record, with its offset.
    pub record: Record,
}

/// The records of all partitions of a channel, as a [`Stream`] that waits for new ones.
///
/// An error does not end the stream: poll it again, and it continues at the same record. There are two exceptions:
/// - If retention has removed the next records of a partition, the error has [`ErrorCode::OffsetOutOfRange`]. The stream then
///   continues at the oldest record.
/// - After [`ClientError::ChannelChanged`], [`ClientError::UnknownChannel`] or [`ErrorCode::UnknownChannel`], the channel is
///   deleted, and the stream ends.
///
/// Each partition has a fetch of its own. Beyond 128 partitions on one node they take turns, so a record may be late by
/// [`ConsumerOptions::max_wait`], or by 25 ms for each 128 partitions if that is more.
///
/// Polling can be cancelled without losing a record.
#[must_use = "a stream does nothing unless you poll it"]
pub struct ChannelStream {
    client: Client,
    channel: String,
    options: StreamOptions,
    /// The consumer of each partition, and the search for added ones.
    sources: SelectAll<BoxStream<'static, Event>>,
    /// For each log that has a consumer, the offset behind the last record that the caller has got.
    positions: BTreeMap<LogId, Offset>,
    /// The offsets that the consumer group is known to have.
    committed: BTreeMap<LogId, Offset>,
    /// The last poll of a consumer, as far as the caller has not got it.
    buffered: Option<PolledRecords>,
}

enum Event {
    Polled(PolledRecords),
    Failed(ClientError),
    /// These consumers are of added partitions.
    Added(Vec<Consumer>),
}

struct PolledRecords {
    log: LogId,
    records: std::vec::IntoIter<Record>,
    /// The position of the consumer behind them. Control batches and gaps move it too.
    position: Offset,
}

impl std::fmt::Debug for ChannelStream {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = out.debug_struct("ChannelStream");
        shown.field("channel", &self.channel).field("positions", &self.positions).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a stream of all partitions of a channel. With a group, it begins at the committed offsets.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the client may not commit, or the group has members; [`ClientError::Option`]; and those of
    /// [`Client::consumer`].
    pub async fn stream(&self, channel: &str, options: StreamOptions) -> Result<ChannelStream, ClientError> {
        options.check()?;
        let info = self.active_channel(channel).await?;
        let committed = match &options.group {
            Some(group) => self.committed(group, info.generation).await?,
            None => BTreeMap::new(),
        };

        let without_commit = if committed.is_empty() { options.start } else { Start::Earliest };
        let start_of = |log| committed.get(&log).copied().map_or(without_commit, Start::Offset);
        let consumers = self.consumers(&info, 0, &options.consumer, &start_of).await?;
        let watcher = PartitionWatcher { client: self.clone(), known: info, options: options.clone() };

        let mut stream = ChannelStream {
            client: self.clone(),
            channel: channel.to_owned(),
            options,
            sources: SelectAll::from_iter([watcher.into_events()]),
            positions: BTreeMap::new(),
            committed,
            buffered: None,
        };
        stream.add(consumers);
        Ok(stream)
    }

    /// The offsets of a group in one generation. Fails if a commit would, so that the caller processes no record in vain.
    async fn committed(
        &self,
        group: &str,
        generation: Generation,
    ) -> Result<BTreeMap<LogId, Offset>, ClientError> {
        self.commit_offsets(group, &[]).await?;
        let partitions =
            self.admin().consumer_group(group).await?.into_iter().flat_map(|group| group.partitions);
        let of_channel = partitions.filter(|partition| partition.log.generation == generation);
        Ok(of_channel.filter_map(|partition| Some((partition.log, partition.committed?))).collect())
    }

    /// How long a fetch may wait for records. If the partitions take turns, a fetch must get its turn before its time is over.
    fn fetch_wait(&self, max_wait: Duration, partitions: u32) -> Duration {
        let turns = partitions.div_ceil(FETCHES_AT_ONCE);
        if turns == 1 {
            return max_wait;
        }

        let all_turns = max_wait.min(self.attempt() / 2);
        (all_turns / turns).max(TURN_MIN)
    }

    /// A consumer for each partition of the channel from the number `first` on.
    async fn consumers(
        &self,
        info: &ChannelInfo,
        first: usize,
        options: &ConsumerOptions,
        start_of: &(dyn Fn(LogId) -> Start + Sync),
    ) -> Result<Vec<Consumer>, ClientError> {
        let partitions = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX).max(1);
        let max_bytes = options.max_bytes.min((FETCH_BYTES / partitions).max(FETCH_BYTES_MIN));
        let max_wait = self.fetch_wait(options.max_wait, partitions);
        let logs: Vec<LogId> = info.partitions.iter().skip(first).map(|partition| partition.log).collect();

        let mut consumers = Vec::with_capacity(logs.len());
        for logs in logs.chunks(STARTS_AT_ONCE) {
            let mut starting = Vec::with_capacity(logs.len());
            for &log in logs {
                let options = ConsumerOptions { max_bytes, max_wait, ..options.clone() };
                starting.push(self.consumer_of_log(&info.name, log, start_of(log), options));
            }
            consumers.extend(try_join_all(starting).await?);
        }
        Ok(consumers)
    }
}

impl ChannelStream {
    /// Stores that the caller has processed each record that the stream has returned. On return the offsets are durable on a
    /// quorum, and the next stream of the group begins there.
    ///
    /// # Errors
    /// [`ClientError::Option`] if the stream has no group, and those of [`Client::commit_offsets`]. You may repeat the call.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let Some(group) = &self.options.group else {
            return Err(ClientError::Option {
                name: "group",
                found: "none".to_owned(),
                allowed: "a name, for a commit",
            });
        };

        let positions = self.positions.iter().map(|(log, offset)| (*log, *offset));
        let changed: Vec<_> =
            positions.filter(|(log, offset)| self.committed.get(log) != Some(offset)).collect();
        if !changed.is_empty() {
            self.client.commit_offsets(group, &changed).await?;
            self.committed.extend(changed);
        }
        Ok(())
    }

    /// The offset behind the last record that the stream has returned, for each partition.
    pub fn positions(&self) -> impl Iterator<Item = (LogId, Offset)> {
        self.positions.iter().map(|(log, offset)| (*log, *offset))
    }

    fn add(&mut self, consumers: Vec<Consumer>) {
        for consumer in consumers {
            self.positions.insert(consumer.log(), consumer.position());
            self.sources.push(events_of(consumer));
        }
    }

    /// Takes the next buffered record, and moves the position of its partition.
    fn next_buffered(&mut self) -> Option<ChannelRecord> {
        let PolledRecords { log, records, position } = self.buffered.as_mut()?;
        let record = records.next();
        let behind =
            record.as_ref().filter(|_| records.len() > 0).map_or(*position, |record| record.offset.plus(1));
        self.positions.insert(*log, behind);
        Some(ChannelRecord { partition: log.partition.get(), record: record? })
    }
}

impl Stream for ChannelStream {
    type Item = Result<ChannelRecord, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(record) = self.next_buffered() {
                return Poll::Ready(Some(Ok(record)));
            }
            match ready!(self.sources.poll_next_unpin(context)) {
                Some(Event::Polled(polled)) => self.buffered = Some(polled),
                Some(Event::Added(consumers)) => self.add(consumers),
                Some(Event::Failed(error)) => {
                    if is_deletion(&error) {
                        self.sources.clear();
                    }
                    return Poll::Ready(Some(Err(error)));
                }
                None => return Poll::Ready(None),
            }
        }
    }
}

/// Whether the error shows that the channel of the stream is gone.
fn is_deletion(error: &ClientError) -> bool {
    matches!(error, ClientError::ChannelChanged { .. } | ClientError::UnknownChannel { .. })
        || error.reply().is_some_and(|reply| reply.code == ErrorCode::UnknownChannel)
}

/// Polls a consumer for ever.
fn events_of(consumer: Consumer) -> BoxStream<'static, Event> {
    let next = async |(mut consumer, has_failed): (Consumer, bool)| {
        if has_failed {
            tokio::time::sleep(ERROR_PAUSE).await;
        }

        let event = match consumer.poll().await {
            Ok(fetched) => {
                let records = fetched.records.into_iter();
                Event::Polled(PolledRecords { log: consumer.log(), records, position: consumer.position() })
            }
            Err(error) => {
                if let Some(&ErrorReply { code: ErrorCode::OffsetOutOfRange { asked, start, .. }, .. }) =
                    error.reply()
                    && asked < start
                {
                    consumer.seek(start);
                }
                Event::Failed(error)
            }
        };
        let has_failed = matches!(event, Event::Failed(_));
        Some((event, (consumer, has_failed)))
    };
    unfold((consumer, false), next).boxed()
}

/// Looks for added partitions.
struct PartitionWatcher {
    client: Client,
    /// The channel with the partitions that have a consumer.
    known: Arc<ChannelInfo>,
    options: StreamOptions,
}

impl PartitionWatcher {
    fn into_events(self) -> BoxStream<'static, Event> {
        let next = async |mut watcher: Self| {
            tokio::time::sleep(watcher.options.metadata_max_age).await;
            let event = watcher.added().await.map_or_else(Event::Failed, Event::Added);
            Some((event, watcher))
        };
        unfold(self, next).boxed()
    }

    async fn added(&mut self) -> Result<Vec<Consumer>, ClientError> {
        // The consumers report a deletion and an outage themselves.
        let Ok(info) = self.client.channel(&self.known.name).await else { return Ok(Vec::new()) };
        let count = self.known.partitions.len();
        if info.generation != self.known.generation
            || info.state != ChannelState::Active
            || info.partitions.len() <= count
        {
            return Ok(Vec::new());
        }

        let consumers =
            self.client.consumers(&info, count, &self.options.consumer, &|_| Start::Earliest).await?;
        self.known = info;
        Ok(consumers)
    }
}
