//! When each record is due, and how late it was. Times count from the start of the warm-up.
//!
//! 1. Record `n` is due after `n / rate` seconds. No answer and no delay changes that.
//! 2. [`generate`] sends each record when it is due. After a delay it sends all overdue records at
//!    once, and skips none.
//! 3. A [`Recorder`] subtracts the due time from the time at which a record reached a [`Stage`].
//! 4. Percentiles rank all records that were due. A missing record ranks above all others.
//!
//! So there is no coordinated omission: a stall shows in every record that was due during it.
//!
//! Not here: clocks and clients. They are behind [`Sink`].

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::error::Result;
use crate::measure::figures::float;

/// A percentile is reported only if at least this many records rank above it.
pub(super) const ABOVE_MIN: u64 = 10;
/// Precision of the histograms: a percentile is never below the exact one, and at most 1 % or 1 µs above.
const SIGNIFICANT_DIGITS: u8 = 2;
/// A backlog up to this size holds the rate, also in a short run.
const BACKLOG_TOLERATED: Duration = Duration::from_millis(100);

/// The records of a run, numbered from 0. Those of the warm-up come first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    /// Records per second, at least 1.
    pub(super) rate: u64,
    pub(super) warm_up_seconds: u64,
    pub(super) seconds: u64,
}

impl Schedule {
    /// The number of records after the warm-up.
    pub(super) const fn measured(self) -> u64 {
        self.rate * self.seconds
    }

    /// The number of all records.
    pub(super) const fn records(self) -> u64 {
        self.rate * (self.warm_up_seconds + self.seconds)
    }

    pub(super) const fn length(self) -> Duration {
        Duration::from_secs(self.warm_up_seconds + self.seconds)
    }

    fn due(self, number: u64) -> Duration {
        let nanoseconds = (number % self.rate) * 1_000_000_000 / self.rate;
        Duration::from_secs(number / self.rate) + Duration::from_nanos(nanoseconds)
    }
}

/// The records that were sent, those that were acknowledged, or those that were received.
#[derive(Clone, Debug)]
pub(super) struct Stage {
    schedule: Schedule,
    /// Records that reached this stage, including those of the warm-up.
    pub(super) count: u64,
    /// Records that were repeated, out of order, or not from this run. No other field has them.
    pub(super) unexpected: u64,
    /// Latencies of the records after the warm-up, in microseconds.
    pub(super) latencies: Histogram<u64>,
    /// The highest of them, which the histogram knows only roughly.
    slowest: Duration,
    /// When the last record reached this stage.
    pub(super) ended: Duration,
    /// The lowest latency of the run.
    fastest: Duration,
    /// The lowest latency in the last tenth, in the worst partition.
    fastest_at_end: Duration,
    pub(super) first_error: Option<String>,
}

impl Stage {
    #[expect(clippy::expect_used, reason = "the precision is a constant")]
    pub(super) fn empty(schedule: Schedule) -> Self {
        Self {
            schedule,
            count: 0,
            unexpected: 0,
            latencies: Histogram::new(SIGNIFICANT_DIGITS).expect("at most 5 digits"),
            slowest: Duration::ZERO,
            ended: Duration::ZERO,
            fastest: Duration::MAX,
            fastest_at_end: Duration::ZERO,
            first_error: None,
        }
    }

    /// Adds the records of another partition.
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.count += other.count;
        self.unexpected += other.unexpected;
        self.latencies += &other.latencies;
        self.slowest = self.slowest.max(other.slowest);
        self.ended = self.ended.max(other.ended);
        self.fastest = self.fastest.min(other.fastest);
        self.fastest_at_end = self.fastest_at_end.max(other.fastest_at_end);
        self.first_error = self.first_error.or(other.first_error);
        self
    }

    /// By how much the run has become slower at its end. A stall that has ended leaves no backlog.
    const fn backlog(&self) -> Duration {
        self.fastest_at_end.saturating_sub(self.fastest)
    }

    /// Records that never reached this stage, including those of the warm-up.
    pub(super) const fn missing(&self) -> u64 {
        self.schedule.records() - self.count
    }

    /// The latency of the record that has `above` records above it. `None` if that record is missing.
    pub(super) fn below(&self, above: u64) -> Option<Duration> {
        let rank = self.schedule.measured().saturating_sub(above);
        let count = self.latencies.len();
        // The histogram rounds ranks up. Half a rank less keeps the error of the division from adding one.
        let at_rank = || self.latencies.value_at_quantile((float(rank) - 0.5) / float(count));
        (1..=count).contains(&rank).then(|| Duration::from_micros(at_rank()).min(self.slowest))
    }

    /// The latency that one in `one_in` records exceeds: 100 gives p99. `None` if the run has too few
    /// records for that, or if too many are missing.
    pub(super) fn percentile(&self, one_in: u64) -> Option<Duration> {
        let above = self.schedule.measured() / one_in;
        self.below(above).filter(|_| above >= ABOVE_MIN)
    }
}

/// Records one stage of one partition, which gets every `partitions`-th record.
pub(super) struct Recorder {
    stage: Stage,
    partitions: u64,
    next: u64,
    fastest_at_end: Option<Duration>,
    last: Duration,
}

impl Recorder {
    pub(super) fn new(schedule: Schedule, partition: u32, partitions: u32) -> Self {
        Self {
            stage: Stage::empty(schedule),
            partitions: partitions.into(),
            next: partition.into(),
            fastest_at_end: None,
            last: Duration::ZERO,
        }
    }

    /// Notes that record `number` has reached the stage at `now`. Any number is safe.
    pub(super) fn record(&mut self, number: u64, now: Duration) {
        let schedule = self.stage.schedule;
        let is_own = number % self.partitions == self.next % self.partitions;
        if !is_own || !(self.next..schedule.records()).contains(&number) {
            self.stage.unexpected += 1;
            return;
        }

        let latency = now.saturating_sub(schedule.due(number));
        self.next = number + self.partitions;
        self.stage.count += 1;
        self.stage.ended = now;
        self.stage.fastest = self.stage.fastest.min(latency);
        self.last = latency;

        let remaining = schedule.records() - number;
        if remaining <= schedule.measured() {
            self.stage.latencies += u64::try_from(latency.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX);
            self.stage.slowest = self.stage.slowest.max(latency);
        }
        if remaining <= schedule.measured() / 10 {
            self.fastest_at_end = Some(self.fastest_at_end.unwrap_or(latency).min(latency));
        }
    }

    pub(super) fn fail(&mut self, error: &impl ToString) {
        self.stage.first_error.get_or_insert_with(|| error.to_string());
    }

    /// Whether the last record of the partition has reached the stage.
    pub(super) const fn is_done(&self) -> bool {
        self.next >= self.stage.schedule.records()
    }

    pub(super) fn finish(self) -> Stage {
        Stage { fastest_at_end: self.fastest_at_end.unwrap_or(self.last), ..self.stage }
    }
}

/// The clock of the generator, and the producer that takes its records.
pub(super) trait Sink {
    fn now(&self) -> Duration;
    /// Returns after `time` or later.
    fn pause(&mut self, time: Duration);
    /// Queues a record. It does not wait for the acknowledgement.
    fn send(&mut self, number: u64) -> Result<SendOutcome>;
}

/// The answer of a [`Sink`].
pub(super) enum SendOutcome {
    /// The record is queued, after it has waited this long for space in the producer.
    Queued { waited: Duration },
    /// The run is over, and the record was not queued.
    TimeUp,
}

/// Sends all records of `schedule`, none before it is due. Returns when they were sent, and how long they
/// waited for space in total.
pub(super) fn generate(schedule: Schedule, sink: &mut impl Sink) -> Result<(Stage, Duration)> {
    let mut sent = Recorder::new(schedule, 0, 1);
    let mut blocked = Duration::ZERO;
    for number in 0..schedule.records() {
        if let Some(early) = schedule.due(number).checked_sub(sink.now()) {
            sink.pause(early);
        }

        let now = sink.now();
        match sink.send(number)? {
            SendOutcome::Queued { waited } => blocked += waited,
            SendOutcome::TimeUp => break,
        }
        sent.record(number, now);
    }
    Ok((sent.finish(), blocked))
}

/// The part that did not hold the rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Limit {
    /// This program was too slow, although the producer had space.
    Generator,
    /// Acknowledgements fell behind, or are missing.
    Cluster,
    /// Acknowledgements kept up, but the consumers fell behind, or lack records.
    Consumers,
}

/// All that a run has recorded.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) schedule: Schedule,
    pub(super) sent: Stage,
    /// How long the generator waited for space in the producer.
    pub(super) blocked: Duration,
    pub(super) acknowledged: Stage,
    pub(super) received: Stage,
}

impl Run {
    /// The first part on the path of a record that did not hold the rate, or `None` if all held it.
    pub(super) fn limit(&self) -> Option<Limit> {
        let tolerated = BACKLOG_TOLERATED.max(self.schedule.length() / 100);
        let is_behind = |stage: &Stage| stage.backlog() > tolerated || stage.missing() > 0;
        // A full producer delays the generator too, but that is the cluster's doing.
        if self.sent.backlog().saturating_sub(self.blocked) > tolerated {
            Some(Limit::Generator)
        } else if is_behind(&self.acknowledged) {
            Some(Limit::Cluster)
        } else {
            is_behind(&self.received).then_some(Limit::Consumers)
        }
    }
}
