//! The connection of a consumer to the leader of one partition, with one fetch in flight.
//!
//! A real client spends more time on a record than the broker does, and would limit the rate. So this one
//! reads only the headers of batches. Each batch must start where the last one has ended. It never retries.

use std::ops::Range;

use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_kafka_client::Connection;
use tidelog_messages::kafka::{ApiKey, FetchPartition, FetchRequest, FetchTopic, Request, Response};
use tidelog_wire::batch::{BatchHeader, BatchLimits};
use tokio::time::Instant;

use super::fault::Fault;
use super::producer::{StopCondition, Tally, micros};
use super::topic::{CLIENT_ID, Leader, Topic};

/// Later versions need the id of the topic.
const VERSION_MAX: i16 = 12;
/// The defaults of Java's client and of librdkafka.
const WAIT_MS_MAX: i32 = 500;
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// The response to one fetch.
pub(super) struct FetchOutcome {
    /// The records in its complete batches.
    pub(super) offsets: Range<u64>,
    pub(super) log_start: u64,
    high_watermark: i64,
    is_throttled: bool,
}

impl FetchOutcome {
    /// Counts the fetch, but neither its records nor a latency.
    pub(super) fn count_request(&self, tally: &mut Tally) {
        tally.requests += 1;
        tally.throttled += u64::from(self.is_throttled);
    }
}

pub(super) struct Consumer {
    connection: Connection,
    version: i16,
    topic: String,
    pub(super) partition: i32,
    /// The offset of the next fetch.
    pub(super) offset: u64,
}

impl Consumer {
    /// Opens `count` consumers for each partition of `leaders`. They start at offset 0.
    pub(super) async fn open_all(
        topic: &Topic<'_>,
        leaders: &[Leader],
        count: usize,
    ) -> Result<Vec<Self>, Fault> {
        let mut consumers = Vec::new();
        for &Leader { partition, ref address, .. } in leaders {
            for _ in 0..count {
                let connection = Connection::open(address, CLIENT_ID, &topic.cluster.security).await?;
                let version = connection.version(ApiKey::Fetch)?.min(VERSION_MAX);
                consumers.push(Self { connection, version, topic: topic.name.clone(), partition, offset: 0 });
            }
        }
        Ok(consumers)
    }

    /// Fetches the next records, and moves past them. Returns none if the broker had none in time.
    pub(super) async fn fetch(&mut self) -> Result<FetchOutcome, Fault> {
        let Response::Fetch(response) = self.connection.ask_in(self.version, &self.request()).await? else {
            unreachable!("the decoder gets the API of the request");
        };
        self.connection.check(ApiKey::Fetch, response.error_code, None)?;

        let mut results = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let Some(result) = results.find(|result| result.partition_index == self.partition) else {
            let found = format!("no result for partition {}", self.partition);
            return Err(self.connection.malformed(found).into());
        };
        self.connection.check(ApiKey::Fetch, result.error_code, None)?;

        let first = self.offset;
        self.pass(&result.records.joined())?;
        Ok(FetchOutcome {
            offsets: first..self.offset,
            log_start: u64::try_from(result.log_start_offset).unwrap_or(0),
            high_watermark: result.high_watermark,
            is_throttled: response.throttle_time_ms > 0,
        })
    }

    fn request(&self) -> Request {
        let partition = FetchPartition {
            partition: self.partition,
            fetch_offset: i64::try_from(self.offset).unwrap_or(i64::MAX),
            partition_max_bytes: FETCH_BYTES_MAX,
            ..Default::default()
        };
        let topic =
            FetchTopic { topic: self.topic.clone(), partitions: vec![partition], ..Default::default() };
        Request::Fetch(FetchRequest {
            max_wait_ms: WAIT_MS_MAX,
            min_bytes: 1,
            topics: vec![topic],
            ..Default::default()
        })
    }

    /// Moves past the complete batches in `bytes`. Apache Kafka cuts the last one off at the size limit.
    fn pass(&mut self, mut bytes: &[u8]) -> Result<(), Fault> {
        while let Some(head) = bytes.first_chunk() {
            let header = BatchHeader::decode(head);
            let size = header.total_bytes(BatchLimits::CAP).ok();
            // Each record takes at least a byte.
            let records = u64::try_from(header.record_count).ok();
            let Some((size, records)) = size.zip(records).filter(|_| header.record_count <= header.length)
            else {
                let found = format!("a batch of {} bytes and {} records", header.length, header.record_count);
                return Err(self.connection.malformed(found).into());
            };
            let Some(rest) = bytes.get(size..) else { break };

            if u64::try_from(header.base_offset) != Ok(self.offset) {
                let found = header.base_offset;
                return Err(Fault::Gap { partition: self.partition, found, expected: self.offset });
            }
            self.offset += records;
            bytes = rest;
        }
        Ok(())
    }

    /// Fails unless the broker had exactly the `expected` records when it answered.
    pub(super) fn check_end(&self, fetched: &FetchOutcome, expected: u64) -> Result<(), Fault> {
        if u64::try_from(fetched.high_watermark) == Ok(expected) {
            return Ok(());
        }
        Err(Fault::EndOffset { partition: self.partition, found: fetched.high_watermark, expected })
    }

    /// Reads a partition of `end` records again and again.
    async fn replay(&mut self, end: u64, until: StopCondition) -> Result<Tally, Fault> {
        let mut tally = Tally::empty();
        loop {
            let asked_at = Instant::now();
            if !until.allows(asked_at, tally.requests) {
                return Ok(tally);
            }

            let fetched = self.fetch().await?;
            self.check_end(&fetched, end)?;
            fetched.count_request(&mut tally);
            tally.records += fetched.offsets.end - fetched.offsets.start;
            tally.latencies += micros(asked_at.elapsed());
            if self.offset == end {
                self.offset = 0;
            }
        }
    }
}

/// Lets all consumers replay their partitions, which have `end` records each. The first fault ends all.
pub(super) async fn replay_all(
    consumers: &mut [Consumer],
    end: u64,
    until: StopCondition,
) -> Result<Tally, Fault> {
    let mut replays: FuturesUnordered<_> =
        consumers.iter_mut().map(|consumer| consumer.replay(end, until)).collect();
    let mut sum = Tally::empty();
    while let Some(tally) = replays.try_next().await? {
        sum.merge(&tally);
    }
    Ok(sum)
}
