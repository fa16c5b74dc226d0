//! When each record of a load with a fixed rate is due, and how late it was.
//!
//! A producer that waits for a stalled broker sends nothing, so the stall would show in only a few
//! records: coordinated omission. Therefore the offset of a record alone gives its due time, and each
//! latency starts then, also if the record was sent later.
//!
//! Records become due in bursts of equal size. The partitions get the bursts in turn.
//!
//! Not here: the connections, see `paced`.

use std::ops::Range;
use std::time::Duration;

use serde::Serialize;
use tidelog_wire::lengths::narrow;
use tokio::time::Instant;

use super::arguments::{Kafka, Load, Pace};
use super::producer::{Tally, micros};
use crate::times;

/// A run may end so late without a backlog, or 1 % of its duration if that is more.
const LATE_END_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub(super) struct Schedule {
    start: Instant,
    /// Records per second, of all partitions together.
    rate: u64,
    pub(super) burst: u64,
    partitions: u64,
    /// The offsets that count, in each partition. Those before are the warm-up.
    pub(super) measured: Range<u64>,
}

impl Schedule {
    /// The first burst of each partition is the request with which its producer has started.
    pub(super) fn new(start: Instant, load: Load, pace: Pace, asked: &Kafka) -> Self {
        let rate = asked.rate.unwrap_or(pace.rate);
        let burst = load.records;
        let partitions = u64::from(load.partitions.unsigned_abs());
        let bursts_in = |seconds: u64| (seconds * rate).div_ceil(burst * partitions);
        let first = (1 + bursts_in(asked.warm_up_seconds)) * burst;
        let count = asked.requests.unwrap_or_else(|| bursts_in(asked.seconds)) * burst;
        Self { start, rate, burst, partitions, measured: first..first + count }
    }

    pub(super) fn due(&self, partition: i32, offset: u64) -> Instant {
        let bursts = offset / self.burst * self.partitions + u64::from(partition.unsigned_abs());
        let records = bursts * self.burst;
        let fraction = Duration::from_nanos(records % self.rate * 1_000_000_000 / self.rate);
        self.start + Duration::from_secs(records / self.rate) + fraction
    }

    /// The time of the measurement.
    pub(super) fn window(&self) -> Range<Instant> {
        self.due(0, self.measured.start)..self.due(0, self.measured.end)
    }
}

/// The longest waits of the records that were due in one second, in microseconds from their due times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Second {
    /// Until the benchmark noticed that they were due. The broker has no part in this.
    pub(super) noticed_us: u64,
    pub(super) acknowledged_us: u64,
    pub(super) received_us: u64,
    /// The longest fetch that a lagging consumer began in this second.
    pub(super) lagging_fetch_us: u64,
}

/// The course of a measurement.
#[derive(Debug, Default, Serialize)]
pub(super) struct Timeline {
    /// The start of second 0, in ms since 1970.
    pub(super) start_ms: i64,
    pub(super) seconds: Vec<Second>,
    /// The records that lagging consumers have read.
    pub(super) lagging_records: u64,
    /// The records that retention had removed at the end.
    pub(super) removed_records: u64,
    /// Whether the last record arrived too late to say that the broker has held the rate.
    pub(super) has_backlog: bool,
}

/// Collects the figures of a schedule, without those of the warm-up.
pub(super) struct Recorder {
    schedule: Schedule,
    pub(super) tally: Tally,
    pub(super) timeline: Timeline,
}

impl Recorder {
    pub(super) fn new(schedule: Schedule) -> Self {
        let wait = schedule.window().start.saturating_duration_since(Instant::now());
        let start_ms = times::now().get().saturating_add_unsigned(micros(wait) / 1_000);
        Self { schedule, tally: Tally::empty(), timeline: Timeline { start_ms, ..Timeline::default() } }
    }

    pub(super) fn noticed(&mut self, partition: i32, offsets: Range<u64>, now: Instant) {
        self.note(partition, offsets, now, |second| &mut second.noticed_us);
    }

    pub(super) fn acknowledged(&mut self, partition: i32, offsets: Range<u64>, now: Instant) {
        self.note(partition, offsets, now, |second| &mut second.acknowledged_us);
    }

    pub(super) fn received(&mut self, partition: i32, offsets: Range<u64>, now: Instant) {
        for offset in self.measured(&offsets) {
            self.tally.records += 1;
            self.tally.latencies += micros(now - self.schedule.due(partition, offset));
        }
        self.note(partition, offsets, now, |second| &mut second.received_us);
    }

    pub(super) fn lagging_fetch(&mut self, records: u64, time: Range<Instant>) {
        if let Some(second) = self.second(time.start) {
            second.lagging_fetch_us = second.lagging_fetch_us.max(micros(time.end - time.start));
            self.timeline.lagging_records += records;
        }
    }

    /// Notes that all records have arrived.
    pub(super) fn finish(&mut self, now: Instant) {
        let Range { start, end } = self.schedule.window();
        self.timeline.has_backlog = now - end > LATE_END_MAX.max((end - start) / 100);
    }

    fn measured(&self, offsets: &Range<u64>) -> Range<u64> {
        offsets.start.max(self.schedule.measured.start)..offsets.end.min(self.schedule.measured.end)
    }

    fn note(&mut self, partition: i32, offsets: Range<u64>, now: Instant, wait: fn(&mut Second) -> &mut u64) {
        for offset in self.measured(&offsets).step_by(narrow(self.schedule.burst)) {
            let due = self.schedule.due(partition, offset);
            if let Some(longest) = self.second(due).map(wait) {
                *longest = micros(now - due).max(*longest);
            }
        }
    }

    /// `None` outside of the measurement.
    fn second(&mut self, time: Instant) -> Option<&mut Second> {
        let window = self.schedule.window();
        if !window.contains(&time) {
            return None;
        }

        let number = narrow((time - window.start).as_secs());
        let seconds = &mut self.timeline.seconds;
        seconds.resize(seconds.len().max(number + 1), Second::default());
        seconds.get_mut(number)
    }
}
