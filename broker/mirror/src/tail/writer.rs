//! `mirror copy-tail` sends the records that only this cluster has to another cluster. This module writes each
//! record exactly once, however often the command is interrupted or repeated.
//!
//! After an interruption, nobody knows whether the last batch has arrived, or is still on its way. So the
//! writer records each batch before it sends the batch:
//!
//! 1. It stores the batch's range of offsets, producer id and sequence number in a *cursor*, a named offset
//!    that is replicated with the log.
//! 2. It sends the batch as an idempotent producer (KIP-98), and waits for all replicas.
//! 3. A later run looks for that batch at the destination. If the batch is missing, the run sends the same
//!    range with the same producer id and sequence number. If the first batch was only late, the destination
//!    drops one of the two as a duplicate.
//!
//! Only the leader can store a cursor, and a node runs only one job for a log. So no two jobs send different
//! batches.

use tidelog_broker::Isolation;
use tidelog_messages::kafka::{
    ApiKey, ErrorCode, InitProducerIdRequest, PartitionProduceData, ProduceRequest, TopicProduceData,
};
use tidelog_state::channels::Channel;
use tidelog_wire::batch::{Batch, ProducerStamp};
use tidelog_wire::ids::{ChannelUuid, LogId, Offset, ProducerId};
use tidelog_wire::limits::BATCH_BYTES_CAP;
use xxhash_rust::xxh3::xxh3_64;

use super::Kind;
use super::records::Tail;
use crate::jobs::reader::Reader;
use crate::jobs::sides::{self, RemotePartition, Side, retried};
use crate::jobs::{Job, JobError, Result};
use crate::source::{Bound, Client, SourceError};

/// Size of a batch before compression, unless the topic takes less.
const BATCH_BYTES: usize = 900_000;
/// Where sequences wrap.
const SEQUENCES: u64 = 1 << 31;

/// How far a tail is copied. A cursor has `next` as its offset, and the other numbers in its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Progress {
    /// Counts the stored states. The highest one holds.
    serial: u64,
    /// The destination has the tail below this offset.
    pub(super) next: u64,
    /// If this is above `next`, a batch with that range may have been sent.
    sent_to: u64,
    /// The number of records below `next`.
    pub(super) records: u64,
    /// The end of the destination before the first record.
    pub(super) first_there: u64,
    /// The offset after the last record there.
    pub(super) next_there: u64,
    producer: u64,
    epoch: u64,
    sequence: u64,
    /// Below this offset, this cluster may have removed records before they were sent. 0 if it has not.
    pub(super) missed_to: u64,
}

impl Progress {
    fn name(&self, prefix: &str) -> String {
        let Self {
            serial,
            next: _,
            sent_to,
            records,
            first_there,
            next_there,
            producer,
            epoch,
            sequence,
            missed_to,
        } = self;
        format!(
            "{prefix}{serial}.{sent_to}.{records}.{first_there}.{next_there}.{producer}.{epoch}.{sequence}.{missed_to}"
        )
    }

    pub(super) fn parse(numbers: &str, next: u64) -> Option<Self> {
        let numbers: Vec<u64> =
            numbers.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [serial, sent_to, records, first_there, next_there, producer, epoch, sequence, missed_to] =
            numbers.try_into().ok()?;
        Some(Self {
            serial,
            next,
            sent_to,
            records,
            first_there,
            next_there,
            producer,
            epoch,
            sequence,
            missed_to,
        })
    }

    /// The records that the destination may have got.
    pub(super) const fn sent_at_most(&self) -> u64 {
        self.records.saturating_add(self.sent_to.saturating_sub(self.next))
    }

    fn stamp(&self) -> ProducerStamp {
        ProducerStamp {
            id: ProducerId(self.producer.cast_signed()),
            epoch: self.epoch.try_into().unwrap_or(0),
            first_sequence: self.sequence.try_into().unwrap_or(0),
        }
    }

    /// The destination has the batch at `base`.
    const fn arrive(&mut self, base: u64, count: u64) {
        self.next = self.sent_to;
        self.next_there = base.saturating_add(count);
        self.records = self.records.saturating_add(count);
        self.sequence = self.sequence.wrapping_add(count) % SEQUENCES;
    }
}

/// How the names of the cursors begin for the tail from `first` on, and this topic. A channel inherits the names of its
/// predecessor's cursors, so its id is a part of them.
pub(super) fn cursor_prefix(
    channel: &Channel,
    first: u64,
    cluster_id: &str,
    topic: &str,
    id: ChannelUuid,
) -> String {
    let route = format!("{} {first} {cluster_id} {topic} {}", channel.uuid.0, id.0);
    format!("copy-tail.{:016x}.", xxh3_64(route.as_bytes()))
}

pub(super) struct Writer<'a> {
    job: Job<'a>,
    pub(super) log: LogId,
    pub(super) destination: &'a RemotePartition<'a>,
    /// How the names of its cursors begin.
    prefix: String,
    pub(super) progress: Progress,
}

impl<'a> Writer<'a> {
    /// Continues an earlier run to the same topic, or begins at the offset `first`.
    pub(super) async fn resume(
        job: Job<'a>,
        channel: &Channel,
        log: LogId,
        destination: &'a RemotePartition<'a>,
        first: u64,
    ) -> Result<Self> {
        let prefix =
            cursor_prefix(channel, first, &destination.cluster_id, &destination.key.0, destination.id);
        let mut writer = Self { job, log, destination, prefix, progress: Progress::default() };
        if destination.id == channel.uuid {
            return Err(
                writer.unfit("it is this channel itself: name another cluster, or use --prefix".to_owned())
            );
        }

        // This entry changes nothing. But it follows each one that a dropped job has proposed.
        job.mirrors.broker.channels().set_cursor(log, writer.prefix.clone(), None).await?;
        let stored = writer.stored().await?.into_iter().max();
        let end = Side::Remote(destination).bound(Bound::End).await?;
        writer.progress = stored.unwrap_or(Progress {
            next: first,
            first_there: end,
            next_there: end,
            ..Progress::default()
        });

        if end < writer.progress.next_there {
            let had = writer.progress.next_there;
            return Err(writer.unfit(format!(
                "it ends at {end}, but had reached {had}: copy to a new topic with --prefix"
            )));
        }

        Box::pin(writer.check_last_batch()).await?;
        Ok(writer)
    }

    /// A destination that has lost records may have grown again. Retention and compaction put no other record in their place.
    async fn check_last_batch(&self) -> Result<()> {
        let Progress { next_there, sequence, producer, .. } = self.progress;
        if sequence == 0 {
            return Ok(());
        }

        let last = next_there.saturating_sub(1);
        let mut reader =
            Reader::new(Side::Remote(self.destination), Isolation::Uncommitted, last..next_there);
        let Some(read) = reader.next_data().await? else { return Ok(()) };
        let header = read.batch.header();
        let next = (u64::from(header.base_sequence.unsigned_abs()) + read.last - read.base + 1) % SEQUENCES;
        if (read.last, header.producer_id, next) == (last, producer.cast_signed(), sequence) {
            return Ok(());
        }

        Err(self.unfit(format!(
            "it has another record at offset {last} than it had got: copy to a new topic with --prefix"
        )))
    }

    /// Fails if the destination has records before the first run. They would be those of a deleted channel with this name.
    pub(super) async fn check_is_empty(&self) -> Result<()> {
        let start = Side::Remote(self.destination).bound(Bound::Start).await?;
        if self.progress.serial > 0 || start >= self.progress.first_there {
            return Ok(());
        }

        let why = "it has the records of a channel that was deleted here: delete that topic too, and repeat the command";
        Err(self.unfit(why.to_owned()))
    }

    /// On success, the destination has the tail below `end`.
    pub(super) async fn write(&mut self, tail: Tail<'a>, end: u64) -> Result<()> {
        if self.progress.sent_to > self.progress.next {
            Box::pin(self.settle(tail)).await?;
            self.store().await?;
        }

        let mut reader = tail.read(self.progress.next..end).await?;
        let Some(first) = reader.peek().await?.map(|record| record.offset.get()) else {
            return self.finish(tail, end).await;
        };
        if self.progress.serial == 0 && tail.kind == Kind::Promoted {
            Box::pin(self.check_lacks(tail, first)).await?;
        }

        let remote = self.destination.remote;
        // The destination may have forgotten the producer of an earlier run.
        let (producer, epoch) = retried!(remote, new_producer(&remote.client))?;
        self.progress = Progress { producer, epoch, sequence: 0, ..self.progress };

        let bytes_max = self.batch_bytes().await;
        while let Some((batch, sent_to)) = reader.batch(bytes_max).await? {
            self.note_removals(tail, sent_to).await?;
            self.progress.sent_to = sent_to;
            self.store().await?;
            self.send(&batch).await?;
        }
        self.finish(tail, end).await
    }

    /// Passes the markers and aborted records before `end`, so that no later run misses them.
    async fn finish(&mut self, tail: Tail<'a>, end: u64) -> Result<()> {
        self.note_removals(tail, end).await?;
        if tail.kind == Kind::Promoted {
            self.progress.next = self.progress.next.max(end);
        }
        if self.progress.serial == 0 { Ok(()) } else { self.store().await }
    }

    /// Call it after the unsent records below `end` were read. A value that a later one has replaced is no loss.
    async fn note_removals(&mut self, tail: Tail<'a>, end: u64) -> Result<()> {
        let expired = self.job.mirrors.handle.compaction_goal(self.log).unwrap_or_default().tombstones;
        let removed_to = tail.local.bound(Bound::Start).await?.max(expired.get()).min(end);
        if tail.kind == Kind::Promoted && removed_to > self.progress.next {
            self.progress.missed_to = removed_to;
        }
        Ok(())
    }

    /// A mirror in the other direction, or a run whose cursor is lost, may have brought the tail there.
    async fn check_lacks(&self, tail: Tail<'a>, first: u64) -> Result<()> {
        let lacking = Tail { unless_in: Some(Side::Remote(self.destination)), ..tail };
        let is_there = lacking.read(first..first + 1).await?.peek().await?.is_none();
        if is_there {
            return Err(self.unfit(format!(
                "it has the record of offset {first} already: if it lacks others, use --prefix"
            )));
        }
        Ok(())
    }

    /// Decides about the batch that an earlier run may have sent.
    async fn settle(&mut self, tail: Tail<'a>) -> Result<()> {
        if self.has_arrived().await? {
            return Ok(());
        }

        let mut reader = tail.read(self.progress.next..self.progress.sent_to).await?;
        let batch = reader.batch(BATCH_BYTES_CAP).await?;
        self.note_removals(tail, self.progress.sent_to).await?;

        let Some((batch, end)) = batch else {
            self.progress.next = self.progress.sent_to;
            return Ok(());
        };
        if reader.peek().await?.is_some() {
            // The other log has lost records since then, so the range has more now.
            self.progress.sent_to = end;
            self.store().await?;
        }

        let Err(error) = self.send(&batch).await else { return Ok(()) };
        // Then the first batch has arrived by now, or never will.
        let final_codes = [
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            ErrorCode::DUPLICATE_SEQUENCE_NUMBER,
            ErrorCode::UNKNOWN_PRODUCER_ID,
        ];
        if !matches!(&error, JobError::Source(cause) if cause.refusal().is_some_and(|code| final_codes.contains(&code)))
        {
            return Err(error);
        }

        if !self.has_arrived().await? {
            self.progress.sent_to = self.progress.next;
        }
        Ok(())
    }

    async fn has_arrived(&mut self) -> Result<bool> {
        let side = Side::Remote(self.destination);
        let stamp = self.progress.stamp();
        let mut reader = Reader::new(
            side,
            Isolation::Uncommitted,
            self.progress.next_there..side.bound(Bound::End).await?,
        );

        while let Some(read) = reader.next_batch().await? {
            let header = read.batch.header();
            if (header.producer_id, header.base_sequence) == (stamp.id.get(), stamp.first_sequence) {
                self.progress.arrive(read.base, read.last - read.base + 1);
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn send(&mut self, batch: &Batch) -> Result<()> {
        let batch = batch.with_producer(self.progress.stamp());
        let destination = self.destination;
        let sent = retried!(destination.remote, produce(destination, &batch));
        let next_step = match sent.as_ref().err().and_then(SourceError::refusal) {
            Some(ErrorCode::MESSAGE_TOO_LARGE) => {
                format!("raise its `max.message.bytes` to {}", batch.bytes().len())
            }
            Some(ErrorCode::INVALID_TIMESTAMP) => "raise its limits `message.timestamp.*.max.ms`".to_owned(),
            Some(ErrorCode::NOT_ENOUGH_REPLICAS) => "make it writable, or bring back its replicas".to_owned(),
            Some(_) | None => {
                let base = u64::try_from(sent?).unwrap_or(self.progress.next_there);
                self.progress.arrive(base, batch.count().into());
                return Ok(());
            }
        };

        Err(self.unfit(format!(
            "it refuses the records from offset {}: {next_step}, and repeat the command",
            self.progress.next
        )))
    }

    async fn batch_bytes(&self) -> usize {
        let remote = self.destination.remote;
        let names = [self.destination.key.0.clone()];
        let found = retried!(remote, remote.client.settings(Client::TOPIC, &names)).unwrap_or_default();
        let limit = found.values().flatten().flatten().find(|one| one.name == "max.message.bytes");
        limit.and_then(|one| one.value.as_ref()?.parse().ok()).unwrap_or(BATCH_BYTES).min(BATCH_BYTES)
    }

    /// A cursor that rose to the log start would count removed records as sent.
    async fn stored(&self) -> Result<Vec<Progress>> {
        let cursors = self.job.mirrors.broker.channels().cursors_as_set(self.log).await?;
        Ok(cursors
            .iter()
            .filter_map(|cursor| {
                Progress::parse(cursor.name.strip_prefix(&self.prefix)?, cursor.offset.get())
            })
            .collect())
    }

    /// Adds the new cursor before it deletes the old one.
    async fn store(&mut self) -> Result<()> {
        let channels = self.job.mirrors.broker.channels();
        let earlier = self.stored().await?;
        if earlier.iter().any(|other| other.serial > self.progress.serial) {
            return Err(sides::not_ready("a tail that another leader has continued"));
        }

        self.progress.serial = self.progress.serial.saturating_add(1);
        channels
            .set_cursor(self.log, self.progress.name(&self.prefix), Some(Offset(self.progress.next)))
            .await?;
        for old in earlier {
            channels.set_cursor(self.log, old.name(&self.prefix), None).await?;
        }
        Ok(())
    }

    fn unfit(&self, why: String) -> JobError {
        JobError::Destination {
            to: self.destination.remote.client.name().to_owned(),
            topic: self.destination.key.0.clone(),
            why,
        }
    }
}

/// An id and its epoch.
async fn new_producer(client: &Client) -> Result<(u64, u64), SourceError> {
    let given = client
        .ask(None, InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() })
        .await?;
    client.check(ApiKey::InitProducerId, "a new producer", given.error_code)?;
    let valid = u64::try_from(given.producer_id).ok().zip(u64::try_from(given.producer_epoch).ok());
    valid.ok_or_else(|| client.unanswered(ApiKey::InitProducerId, "a producer id"))
}

/// Returns the offset of the batch.
async fn produce(destination: &RemotePartition<'_>, batch: &Batch) -> Result<i64, SourceError> {
    let (_, leader) = destination.leader().await?;
    let (name, index) = destination.key.clone();
    let client = &destination.remote.client;
    let partition_data = vec![PartitionProduceData { index, records: Some(batch.bytes().clone()) }];
    let topic_data = vec![TopicProduceData { name, topic_id: destination.id, partition_data }];
    let request = ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 30_000, topic_data };
    let response = client.ask(Some(&leader), request).await?;
    destination.remote.throttle(response.throttle_time_ms).await;

    let result =
        response.responses.iter().flat_map(|topic| &topic.partition_responses).find(|one| one.index == index);
    let result = result.ok_or_else(|| client.unanswered(ApiKey::Produce, &destination.subject()))?;
    client.check(ApiKey::Produce, &destination.subject(), result.error_code)?;
    Ok(result.base_offset)
}
