//! A consumer of one partition: fetches batches, checks them, and returns their records in order.
//!
//! The consumer verifies the checksum of every batch again, and checks that batches follow each
//! other without a gap. Nodes serve whole batches, so the first batch of an answer may start before
//! the requested offset. The consumer drops its earlier records. The first batch may start after the
//! requested offset only if it is the oldest one of the log.
//!
//! Inside a batch, compaction in a Kafka log may have left gaps, or no records at all. The consumer
//! skips control batches.
//!
//! By default the consumer stops before the oldest open transaction, and the node leaves out the
//! records of aborted ones. [`ConsumerOptions::uncommitted`] returns all records.
//!
//! If a range is damaged on the leader, the consumer reads it from another replica. All replicas
//! hold the same bytes.
//!
//! A channel that is created again continues the offsets of its name. A new consumer can therefore
//! continue at the position that its predecessor had in the deleted channel, and misses no record.
//!
//! Small batches may decompress to a lot of data, so each poll returns a limited amount. The
//! remaining batches stay compressed until the next poll.
//!
//! While the caller processes records, the consumer already fetches the next ones. If the caller
//! cancels [`Consumer::poll`], the fetch continues, and the next call uses its answer.
//!
//! After an error the consumer keeps its position. It skips nothing, and the caller may poll again.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::{
    Answer, AnswerFrame, ErrorCode, FetchRequest, Isolation, OffsetSpec, Request, UnexpectedAnswer,
};
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::records::{Record, Records, RecordsError};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::client::{Call, Client, Target};
use crate::error::{ClientError, Outcome};
use crate::link::Lane;
use crate::options::ConsumerOptions;
use crate::requests::leader_of;

/// A poll returns no further batch after this many decompressed bytes.
const POLL_BYTES: usize = 32 << 20;
/// A poll returns no further batch after this many records.
const POLL_RECORDS: usize = 1 << 18;

/// Where a consumer starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest record.
    Earliest,
    /// After the newest record that the consumer can read now: at [`PollResult::end`].
    Latest,
    /// At this offset.
    Offset(Offset),
    /// At the first record at or after this time.
    Time(TimestampMs),
}

/// Result of one poll.
#[derive(Clone, Debug)]
pub struct PollResult {
    /// Records in order. Empty if no record arrived in time.
    pub records: Vec<Record>,
    /// First uncommitted offset, as far as the answering node knows.
    pub high_watermark: Offset,
    /// First offset that this consumer cannot read yet: that of the oldest open transaction, or else the
    /// high watermark. With [`ConsumerOptions::uncommitted`] it is always the high watermark.
    pub end: Offset,
    /// Oldest offset kept.
    pub log_start: Offset,
    /// Node that answered.
    pub node: NodeId,
}

/// Reads the records of one partition in order.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    channel: String,
    log: LogId,
    next: Offset,
    options: ConsumerOptions,
    prefetch: Option<Prefetch>,
    /// Fetched and verified batches that no poll has returned yet.
    buffered: VecDeque<(Offset, AnyBatch)>,
    /// The answer that contained them, without records.
    info: Option<PollResult>,
}

type FetchResult = Result<(NodeId, AnswerFrame), ClientError>;

/// A fetch in the background. Dropping it cancels the fetch.
#[derive(Debug)]
struct Prefetch {
    from: Offset,
    task: JoinHandle<FetchResult>,
}

impl Drop for Prefetch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Consumer {
    pub(crate) async fn start(
        client: Client,
        channel: String,
        log: LogId,
        start: Start,
        options: ConsumerOptions,
    ) -> Result<Self, ClientError> {
        let mut consumer = Self {
            client,
            channel,
            log,
            next: Offset::ZERO,
            options,
            prefetch: None,
            buffered: VecDeque::new(),
            info: None,
        };

        let spec = match start {
            Start::Offset(offset) => {
                consumer.next = offset;
                return Ok(consumer);
            }
            Start::Earliest => OffsetSpec::Earliest,
            Start::Latest if consumer.options.uncommitted => OffsetSpec::Latest,
            Start::Latest => OffsetSpec::Stable,
            Start::Time(time) => OffsetSpec::Time(time),
        };

        // Ask a node other than the leader only if the caller chose it: other replicas may be
        // behind.
        let target = match consumer.options.node {
            Some(node) => Target::Node(NodeId(node)),
            None => leader_of(&consumer.channel, log),
        };
        consumer.next = consumer.client.offset_from(target, log, spec).await?;
        Ok(consumer)
    }

    /// Offset of the next record.
    #[must_use]
    pub const fn position(&self) -> Offset {
        self.next
    }

    /// The name of the channel.
    #[must_use]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// The log of the partition.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log
    }

    /// Continues at another offset.
    pub fn seek(&mut self, offset: Offset) {
        self.next = offset;
        self.prefetch = None;
        self.buffered.clear();
    }

    /// Returns the next records as soon as there are any. Returns none if none arrive within
    /// `max_wait`, or if the log ends with batches that have no records. The call can be cancelled
    /// without losing records.
    ///
    /// # Errors
    /// - [`ClientError::Refused`]: for example
    ///   [`tidelog_messages::protocol::ErrorCode::OffsetOutOfRange`], which contains the available
    ///   range.
    /// - [`ClientError::BadBatch`], [`ClientError::BadRecords`], [`ClientError::Discontinuity`]:
    ///   the received data is not valid. Nothing was skipped.
    /// - [`ClientError::ChannelChanged`], [`ClientError::UnknownChannel`]: the channel was deleted.
    /// - [`ClientError::Timeout`], [`ClientError::Unreachable`]: no node answered in time.
    pub async fn poll(&mut self) -> Result<PollResult, ClientError> {
        loop {
            let before = self.next;
            let info = match self.info.clone().filter(|_| !self.buffered.is_empty()) {
                Some(info) => info,
                None => self.fetch_batches().await?,
            };
            let records = self.take_records()?;

            // Batches without records only move the position. The caller waits for records.
            if !records.is_empty() || self.next == before || self.next >= info.end {
                return Ok(PollResult { records, ..info });
            }
        }
    }

    /// Fetches, verifies and buffers the next batches.
    async fn fetch_batches(&mut self) -> Result<PollResult, ClientError> {
        let was_finished = self.prefetch.as_ref().is_some_and(|prefetch| prefetch.task.is_finished());
        let mut answered = self.await_fetch().await;
        if was_finished && answered.as_ref().map_or(true, |(_, found)| found.payload.is_empty()) {
            // The background fetch ended before this poll and without records. Fetch again, since
            // records may have arrived since then.
            answered = self.await_fetch().await;
        }

        let (node, answered) = answered?;
        let Ok(Answer::Fetched { high_watermark, last_stable_offset, log_start, next_offset, compacted_to }) =
            answered.answer
        else {
            let unexpected = UnexpectedAnswer {
                node: Some(node),
                what: "the request to fetch records",
                outcome: Outcome::NotCommitted,
            };
            return Err(ClientError::UnexpectedAnswer(unexpected));
        };

        let end = if self.options.uncommitted { high_watermark } else { last_stable_offset };
        let (batches, next) = check_batches(
            answered.payload,
            &self.channel,
            self.log,
            self.next,
            log_start,
            compacted_to,
            node,
        )?;
        if batches.is_empty() && next_offset <= compacted_to {
            // Compaction has removed all records up to there.
            self.next = self.next.max(next_offset);
        }
        if next > self.next && next < end {
            self.prefetch = Some(self.fetch(next));
        }

        let info = PollResult { records: Vec::new(), high_watermark, end, log_start, node };
        self.buffered = batches;
        self.info = Some(info.clone());
        Ok(info)
    }

    /// Waits for the background fetch, or starts a new one. The fetch continues if the caller is
    /// cancelled.
    async fn await_fetch(&mut self) -> FetchResult {
        let prefetch = match self.prefetch.take_if(|prefetch| prefetch.from == self.next) {
            Some(prefetch) => prefetch,
            None => self.fetch(self.next),
        };
        let answered = (&mut self.prefetch.insert(prefetch).task).await;
        self.prefetch = None;
        // The task ends without a result only if it panicked, which is a bug.
        answered.unwrap_or(Err(ClientError::Closed))
    }

    /// Returns the records of buffered batches, up to the limits of one poll. If a later batch
    /// cannot be read, the next call returns the error.
    fn take_records(&mut self) -> Result<Vec<Record>, ClientError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some((base, batch)) = self.buffered.front() {
            if bytes > POLL_BYTES || records.len() > POLL_RECORDS {
                break;
            }

            let base = *base;
            let last = batch.last_offset();
            match read_batch(batch, self.next) {
                Ok((mut read, read_bytes)) => {
                    records.append(&mut read);
                    bytes += read_bytes;
                }
                Err(_) if !records.is_empty() => break,
                Err(source) => {
                    let channel = self.channel.clone();
                    return Err(ClientError::BadRecords { channel, log: self.log, offset: base, source });
                }
            }

            self.next = last.map_or(self.next, |last| last.plus(1));
            self.buffered.pop_front();
        }
        Ok(records)
    }

    /// Starts a fetch from `offset` in the background.
    fn fetch(&self, offset: Offset) -> Prefetch {
        let request = FetchRequest {
            log: self.log,
            offset,
            max_bytes: self.options.max_bytes,
            min_bytes: self.options.min_bytes,
            max_wait_ms: u32::try_from(self.options.max_wait.as_millis()).unwrap_or(u32::MAX),
            any_replica: self.options.any_replica || self.options.node.is_some(),
            isolation: if self.options.uncommitted { Isolation::Uncommitted } else { Isolation::Committed },
        };

        let target = match self.options.node {
            Some(node) => Target::Node(NodeId(node)),
            None if self.options.any_replica => Target::Replica,
            None => leader_of(&self.channel, self.log),
        };
        let client = self.client.clone();
        let channel = self.channel.clone();
        let task = tokio::spawn(async move {
            let is_named = matches!(target, Target::Node(_));
            match fetch_at(&client, target, &request).await {
                Err(error) if !is_named => fetch_from_other_replica(&client, &channel, request, error).await,
                answered => answered,
            }
        });
        Prefetch { from: offset, task }
    }
}

async fn fetch_at(client: &Client, target: Target, request: &FetchRequest) -> FetchResult {
    let wait = Duration::from_millis(request.max_wait_ms.into());
    let call = Call {
        target,
        lane: Lane::Fetch,
        request: &Request::Fetch(request.clone()),
        payload: Bytes::new(),
        deadline: Instant::now() + wait + client.cluster.options.request_timeout,
        attempt: wait + client.attempt(),
        is_repeatable: true,
    };
    client.call(&call).await
}

/// If the range is damaged on one node, reads it from another replica. Otherwise returns the
/// original error.
async fn fetch_from_other_replica(
    client: &Client,
    channel: &str,
    request: FetchRequest,
    error: ClientError,
) -> FetchResult {
    let ClientError::Refused { node: damaged, reply, .. } = &error else { return Err(error) };
    if !matches!(reply.code, ErrorCode::DamagedRange { .. }) {
        return Err(error);
    }

    let request = FetchRequest { any_replica: true, ..request };
    // Ask only nodes with a replica: other nodes could not answer before the deadline.
    let replicas = client.cluster.known_replicas(channel, request.log);
    let others = client.cluster.nodes().into_iter();
    for node in others.filter(|node| node != damaged && replicas.contains(node)) {
        if let Ok(answered) = fetch_at(client, Target::Node(node), &request).await {
            return Ok(answered);
        }
    }
    Err(error)
}

/// Splits and checks the batches of an answer, which must continue at offset `from`. The log may start later,
/// and below `compacted_to` offsets may be missing. Returns the batches and the offset after them.
fn check_batches(
    mut payload: Bytes,
    channel: &str,
    log: LogId,
    from: Offset,
    log_start: Offset,
    compacted_to: Offset,
    node: NodeId,
) -> Result<(VecDeque<(Offset, AnyBatch)>, Offset), ClientError> {
    let mut batches = VecDeque::new();
    let mut next = from;
    let bad = |offset| {
        move |source| ClientError::BadBatch { channel: channel.to_owned(), log, offset, node, source }
    };
    while let Some(batch) = AnyBatch::take_first(&mut payload, BatchLimits::CAP).map_err(bad(next))? {
        let gap = |found| ClientError::Discontinuity {
            channel: channel.to_owned(),
            log,
            node,
            expected: next,
            found,
        };
        let base = batch.base_offset().ok_or_else(|| gap(Offset(u64::MAX)))?;
        let last = batch.last_offset().ok_or_else(|| gap(base))?;
        // Only the first batch may start before the requested offset, if it contains that offset.
        let is_first = batches.is_empty();
        let is_gap = base <= compacted_to || is_first && base == log_start;
        let may_begin = base == next || (is_first && base < next) || (base > next && is_gap);
        if last < next || !may_begin {
            return Err(gap(base));
        }

        batches.push_back((base, batch));
        next = last.plus(1);
    }
    Ok((batches, next))
}

/// Returns the records of `batch` from offset `from` on, and their size in bytes.
fn read_batch(batch: &AnyBatch, from: Offset) -> Result<(Vec<Record>, usize), RecordsError> {
    let records = Records::of(batch)?;
    let bytes = records.bytes();
    let wanted = records.filter(|record| record.as_ref().map_or(true, |record| record.offset >= from));
    Ok((wanted.collect::<Result<_, _>>()?, bytes))
}

#[cfg(test)]
mod tests {
    use tidelog_wire::batch::Codec;
    use tidelog_wire::ids::{Generation, LeaderEpoch, Partition};
    use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn batch_at(base: u64, records: usize) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for _ in 0..records {
            assert_eq!(builder.push(TimestampMs(1), None, Some(b"value"), &[]), Ok(PushOutcome::Taken));
        }
        builder.build(None).unwrap().stamped_bytes(Offset(base), LeaderEpoch(1)).to_vec()
    }

    fn read(batches: &[Vec<u8>], from: u64) -> Result<(Vec<u64>, u64), ClientError> {
        read_within(batches, from, 0, 0)
    }

    fn read_within(
        batches: &[Vec<u8>],
        from: u64,
        log_start: u64,
        compacted_to: u64,
    ) -> Result<(Vec<u64>, u64), ClientError> {
        let [from, log_start, compacted_to] = [from, log_start, compacted_to].map(Offset);
        let (batches, next) =
            check_batches(batches.concat().into(), "flights", LOG, from, log_start, compacted_to, NodeId(2))?;
        let records: Vec<_> =
            batches.iter().flat_map(|(_, batch)| read_batch(batch, from).unwrap().0).collect();
        Ok((records.iter().map(|record| record.offset.get()).collect(), next.get()))
    }

    #[test]
    fn records_before_the_requested_offset_are_dropped() {
        assert_eq!(read(&[batch_at(10, 5), batch_at(15, 1)], 13).unwrap(), (vec![13, 14, 15], 16));
        assert_eq!(read(&[], 13).unwrap(), (vec![], 13));
    }

    #[test]
    fn gaps_repetitions_and_wrong_starts_are_errors() {
        for (batches, from) in [
            (vec![batch_at(11, 2)], 10),
            (vec![batch_at(5, 2)], 10),
            (vec![batch_at(10, 2), batch_at(13, 2)], 10),
            (vec![batch_at(10, 2), batch_at(11, 2)], 10),
        ] {
            assert!(matches!(read(&batches, from), Err(ClientError::Discontinuity { node: NodeId(2), .. })));
        }
    }

    /// A channel that was created again continues the offsets of the deleted one. A consumer that
    /// was behind must get all records of the new log.
    #[test]
    fn a_consumer_below_the_log_start_continues_at_the_log_start() {
        assert_eq!(read_within(&[batch_at(100, 2)], 50, 100, 0).unwrap(), (vec![100, 101], 102));
        for (batches, log_start) in
            [(vec![batch_at(101, 2)], 100), (vec![batch_at(50, 1), batch_at(100, 2)], 100)]
        {
            let error = read_within(&batches, 50, log_start, 0).unwrap_err();
            assert!(matches!(error, ClientError::Discontinuity { .. }), "{error}");
        }
    }

    #[test]
    fn only_a_compacted_part_of_a_log_may_have_gaps() {
        let batches = [batch_at(12, 1), batch_at(20, 2)];
        assert_eq!(read_within(&batches, 10, 0, 20).unwrap(), (vec![12, 20, 21], 22));
        assert!(matches!(read_within(&batches, 10, 0, 19), Err(ClientError::Discontinuity { .. })));
    }

    /// A consumer refused batches with gaps, of transactions and without records. So it could not
    /// read a log that came from Kafka.
    #[test]
    fn batches_of_a_kafka_log_are_read() {
        let files: [(u64, &[u8]); 3] = [
            (0, include_bytes!("../../../engine/records/testdata/kafka-batches/kafka-format-compacted.bin")),
            (
                10,
                include_bytes!("../../../engine/records/testdata/kafka-batches/java-4.3.0-transactional.bin"),
            ),
            (
                11,
                include_bytes!(
                    "../../../engine/records/testdata/kafka-batches/kafka-format-commit-marker.bin"
                ),
            ),
        ];

        let at = |(base, bytes): (u64, &[u8])| [&base.to_be_bytes()[..], &bytes[8..]].concat();
        assert_eq!(read(&files.map(at), 0).unwrap(), (vec![2, 3, 7, 10], 12));
        assert_eq!(read(&files.map(at)[..1], 8).unwrap(), (vec![], 10), "the rest was compacted");
    }

    #[test]
    fn a_changed_byte_is_an_error() {
        let mut batch = batch_at(10, 2);
        let last = batch.len() - 1;
        batch[last] ^= 1;
        assert!(matches!(read(&[batch], 10), Err(ClientError::BadBatch { offset: Offset(10), .. })));
    }
}
