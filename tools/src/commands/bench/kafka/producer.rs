//! The connection of an idempotent producer to one leader, which sends requests as fast as it may.
//!
//! It reads while it writes, so a large request does not delay the clock reading of an earlier one. It never
//! retries: the first error ends it.
//!
//! Not here: sending at a fixed rate, see `paced`.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hdrhistogram::Histogram;
use tidelog_kafka_client::{Connection, RESPONSE_TIMEOUT, Step};
use tidelog_messages::kafka::{ApiKey, PartitionProduceData, Response};
use tidelog_wire::ids::ProducerEpoch;
use tidelog_wire::lengths::wide;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::arguments::Load;
use super::fault::Fault;
use super::template::{self, Template};
use super::topic::{CLIENT_ID, Topic};
use crate::times;

/// The longest throttle time that extends the wait for a response.
const THROTTLE_MAX: Duration = Duration::from_secs(600);

/// When a connection starts no further request.
#[derive(Clone, Copy, Debug)]
pub(super) enum StopCondition {
    Time(Instant),
    Requests(u64),
}

impl StopCondition {
    /// Whether a connection that has started so many `requests` may start another one.
    pub(super) fn allows(self, now: Instant, requests: u64) -> bool {
        match self {
            Self::Time(end) => now < end,
            Self::Requests(count) => requests < count,
        }
    }
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// The answered requests of a load: its fetches if it has consumers, and otherwise its writes.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) records: u64,
    pub(super) requests: u64,
    /// Responses in which the broker asks for a pause.
    pub(super) throttled: u64,
    /// Microseconds from the first byte of each request to its response. At a fixed rate, from the due time
    /// of each record to each follower. A percentile is at most 1 % high.
    pub(super) latencies: Histogram<u64>,
}

impl Tally {
    #[expect(clippy::expect_used, reason = "the precision is a constant")]
    pub(super) fn empty() -> Self {
        Self {
            records: 0,
            requests: 0,
            throttled: 0,
            latencies: Histogram::new(2).expect("at most 5 digits"),
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.records += other.records;
        self.requests += other.requests;
        self.throttled += other.throttled;
        self.latencies += &other.latencies;
    }
}

pub(super) struct Producer {
    pub(super) connection: Connection,
    id: ProducerEpoch,
    version: i16,
    template: Template,
    load: Load,
    pub(super) partitions: Vec<i32>,
    /// The acknowledged records in each of these partitions, from the first request on.
    pub(super) acknowledged: u64,
    /// The time of the last response plus its throttle time. Until then, a broker may read no request.
    muted_until: Instant,
}

impl Producer {
    /// Connects to `address`, which leads `partitions`.
    pub(super) async fn open(
        topic: &Topic<'_>,
        id: ProducerEpoch,
        address: &str,
        partitions: Vec<i32>,
    ) -> Result<Self, Fault> {
        let connection = Connection::open(address, CLIENT_ID, &topic.cluster.security).await?;
        let version = connection.version(ApiKey::Produce)?;
        let template = Template::new(version, &topic.name, &partitions, topic.load.records, id);
        Ok(Self {
            connection,
            id,
            version,
            template,
            load: topic.load,
            partitions,
            acknowledged: 0,
            muted_until: Instant::now(),
        })
    }

    pub(super) fn first_partition(&self) -> i32 {
        self.partitions.first().copied().unwrap_or(0)
    }

    /// A new request with the records at `offsets`, for a partition that has no other producer.
    #[expect(clippy::expect_used, reason = "the caller keeps the batch below the limit")]
    pub(super) fn request_for(&mut self, topic: &str, offsets: &Range<u64>) -> BytesMut {
        let batch = template::random_batch(offsets, self.id, times::now()).expect("a valid batch");
        let data = PartitionProduceData { index: self.first_partition(), records: Some(batch.into_bytes()) };
        template::encode(self.version, self.connection.next_id(), topic, vec![data])
    }

    /// Returns when all of its requests are acknowledged.
    async fn send(mut self, until: StopCondition) -> Result<(Self, Tally), Fault> {
        let mut tally = Tally::empty();
        let mut in_flight = VecDeque::<Instant>::new();
        let mut written = self.template.bytes().len();
        // A timer for each request would cost more.
        let mut watchdog = pin!(sleep(RESPONSE_TIMEOUT));

        loop {
            if written == self.template.bytes().len() && in_flight.len() < self.load.depth {
                let now = Instant::now();
                if until.allows(now, tally.requests + wide(in_flight.len())) {
                    self.template.advance(self.connection.next_id(), times::now());
                    in_flight.push_back(now);
                    written = 0;
                }
            }

            let Some(&oldest) = in_flight.front() else { return Ok((self, tally)) };
            let unsent = self.template.bytes().get(written..).unwrap_or_default();
            let step = tokio::select! {
                biased;
                step = self.connection.exchange(unsent) => Some(step?),
                () = watchdog.as_mut() => None,
            };

            match step {
                Some(Step::Sent(bytes)) => written += bytes,
                Some(Step::Received(frame)) => {
                    let now = Instant::now();
                    tally.latencies += micros(now - oldest);
                    in_flight.pop_front();
                    self.muted_until = now + self.accept(frame, self.load.records, &mut tally)?;
                    tally.records += self.load.records * wide(self.partitions.len());
                    tally.requests += 1;
                }
                None => {
                    // Under a quota, the oldest request also waits for the throttle times of those before it.
                    let deadline = oldest.max(self.muted_until) + RESPONSE_TIMEOUT;
                    if Instant::now() >= deadline {
                        return Err(self.connection.silent().into());
                    }
                    watchdog.as_mut().reset(deadline);
                }
            }
        }
    }

    /// Fails unless the response acknowledges `records` in each partition. Returns its throttle time, and
    /// notes in `tally` if there is one.
    pub(super) fn accept(
        &mut self,
        frame: Bytes,
        records: u64,
        tally: &mut Tally,
    ) -> Result<Duration, Fault> {
        let mut batches = 0;
        let mut throttle_ms = 0;
        if let Response::Produce(response) = self.connection.decode(ApiKey::Produce, self.version, frame)? {
            for result in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
                self.connection.check(ApiKey::Produce, result.error_code, result.error_message.as_deref())?;
                batches += 1;
            }
            throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
            tally.throttled += u64::from(throttle_ms > 0);
        }

        let expected = self.partitions.len();
        if batches != expected {
            return Err(self
                .connection
                .malformed(format!("{batches} results for {expected} batches"))
                .into());
        }

        self.acknowledged += records;
        Ok(Duration::from_millis(throttle_ms).min(THROTTLE_MAX))
    }
}

/// Runs all producers at the same time. The first fault closes all connections.
pub(super) async fn send_all(
    producers: Vec<Producer>,
    until: StopCondition,
) -> Result<(Vec<Producer>, Tally), Fault> {
    let mut tasks = JoinSet::new();
    for producer in producers {
        tasks.spawn(producer.send(until));
    }

    let mut producers = Vec::new();
    let mut sum = Tally::empty();
    while let Some(joined) = tasks.join_next().await {
        let (producer, tally) =
            joined.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?;
        producers.push(producer);
        sum.merge(&tally);
    }
    Ok((producers, sum))
}
