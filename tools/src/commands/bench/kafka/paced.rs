//! Runs a load with a fixed rate: one producer for each partition, and consumers that follow it.
//!
//! 1. A thread announces each burst when it is due, see `schedule`. The timers of tokio round up to a
//!    millisecond, which would be part of every latency.
//! 2. A producer sends all due records in one batch as soon as it may, as a client without linger does.
//! 3. Each follower must receive each record. A lagging consumer reads each record a fixed time after it
//!    was due, so it gives each broker the same work.
//!
//! The first fault ends the run.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_kafka_client::{RESPONSE_TIMEOUT, Step};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::arguments::{Kafka, Pace};
use super::consumer::Consumer;
use super::fault::Fault;
use super::figures::{Figures, Meter};
use super::producer::Producer;
use super::schedule::{Recorder, Schedule};
use super::topic::{Leader, Topic};

/// Almost 1 MB, the default limit of brokers.
const BATCH_RECORDS_MAX: u64 = 960;

/// What the producers and consumers of a run share. They all run in one task.
struct Run<'a> {
    topic: &'a Topic<'a>,
    schedule: Schedule,
    recorder: RefCell<Recorder>,
    /// Whether the broker has acknowledged all records.
    is_written: Cell<bool>,
}

/// Warms up and measures. Each of `producers` has one partition, and has sent one request.
pub(super) async fn measure(
    topic: &Topic<'_>,
    producers: &mut [Producer],
    leaders: &[Leader],
    pace: Pace,
    asked: &Kafka,
) -> Result<Figures, Fault> {
    let mut followers = Consumer::open_all(topic, leaders, pace.followers).await?;
    let mut lagging = Consumer::open_all(topic, leaders, pace.lagging).await?;
    let schedule = Schedule::new(Instant::now(), topic.load, pace, asked);
    let window = schedule.window();
    let recorder = RefCell::new(Recorder::new(schedule.clone()));
    let run = Run { topic, schedule, recorder, is_written: Cell::new(false) };

    let lag = Duration::from_secs(asked.lag_seconds);
    let following = all(followers.iter_mut().map(|consumer| run.follow(consumer)));
    let trailing = all(lagging.iter_mut().map(|consumer| run.trail(consumer, lag)));
    let metering = async {
        sleep_until(window.start).await;
        let meter = Meter::start(asked.pids(&topic.cluster.name));
        sleep_until(window.end).await;
        Ok::<_, Fault>(meter)
    };

    let traffic = async { tokio::try_join!(run.write(producers), following, trailing, metering) };
    let ended = timeout_at(window.end + RESPONSE_TIMEOUT, Box::pin(traffic)).await;
    let ((), _, log_starts, meter) = ended.map_err(|_| Fault::Unfinished)??;

    let mut recorder = run.recorder.into_inner();
    recorder.finish(Instant::now());
    recorder.timeline.removed_records = log_starts.iter().sum();
    Ok(Figures { timeline: Some(recorder.timeline), ..meter.stop(recorder.tally, leaders) })
}

async fn all<T>(work: impl Iterator<Item = impl Future<Output = Result<T, Fault>>>) -> Result<Vec<T>, Fault> {
    work.collect::<FuturesUnordered<_>>().try_collect().await
}

/// Tells each partition the end of its due offsets, until the schedule ends or nobody listens.
#[expect(clippy::disallowed_methods, reason = "the schedule consists of times, and this is its own thread")]
fn announce(schedule: &Schedule, partitions: &[watch::Sender<u64>]) {
    for burst in 1..schedule.measured.end / schedule.burst {
        let offset = burst * schedule.burst;
        for (partition, due_end) in (0_i32..).zip(partitions) {
            std::thread::sleep(schedule.due(partition, offset) - Instant::now());
            if due_end.send(offset + schedule.burst).is_err() {
                return;
            }
        }
    }
}

impl Run<'_> {
    async fn write(&self, producers: &mut [Producer]) -> Result<(), Fault> {
        producers.sort_by_key(Producer::first_partition);
        let (senders, receivers): (Vec<_>, Vec<_>) =
            producers.iter().map(|producer| watch::channel(producer.acknowledged)).unzip();
        let schedule = self.schedule.clone();
        tokio::task::spawn_blocking(move || announce(&schedule, &senders));
        all(producers.iter_mut().zip(receivers).map(|(producer, due)| self.send(producer, due))).await?;
        self.is_written.set(true);
        Ok(())
    }

    async fn send(&self, producer: &mut Producer, mut announced: watch::Receiver<u64>) -> Result<(), Fault> {
        let partition = producer.first_partition();
        // The records that are due, and in no request yet.
        let mut waiting = producer.acknowledged..producer.acknowledged;
        let mut in_flight = VecDeque::<Range<u64>>::new();
        let mut unsent = BytesMut::new();

        while producer.acknowledged < self.schedule.measured.end {
            if unsent.is_empty() && !waiting.is_empty() && in_flight.len() < self.topic.load.depth {
                let offsets = waiting.start..waiting.end.min(waiting.start + BATCH_RECORDS_MAX);
                unsent = producer.request_for(&self.topic.name, &offsets);
                waiting.start = offsets.end;
                in_flight.push_back(offsets);
            }

            let step = tokio::select! {
                biased;
                Ok(()) = announced.changed() => None,
                step = producer.connection.exchange(&unsent) => Some(step?),
            };
            let mut recorder = self.recorder.borrow_mut();

            match step {
                Some(Step::Sent(bytes)) => unsent.advance(bytes),
                Some(Step::Received(frame)) => {
                    let Some(offsets) = in_flight.pop_front() else {
                        return Err(producer.connection.malformed("an unasked frame".to_owned()).into());
                    };
                    producer.accept(frame, offsets.end - offsets.start, &mut recorder.tally)?;
                    recorder.acknowledged(partition, offsets, Instant::now());
                }
                None => {
                    let due_end = *announced.borrow_and_update();
                    recorder.noticed(partition, waiting.end..due_end, Instant::now());
                    waiting.end = due_end;
                }
            }
        }
        Ok(())
    }

    async fn follow(&self, consumer: &mut Consumer) -> Result<(), Fault> {
        let measured = &self.schedule.measured;
        while consumer.offset < measured.end {
            let was_written = self.is_written.get();
            let fetched = consumer.fetch().await?;
            if was_written {
                // Otherwise the consumer would wait for a lost record until the deadline.
                consumer.check_end(&fetched, measured.end)?;
            }

            let mut recorder = self.recorder.borrow_mut();
            if fetched.offsets.end > measured.start {
                fetched.count_request(&mut recorder.tally);
            }
            recorder.received(consumer.partition, fetched.offsets, Instant::now());
        }
        Ok(())
    }

    /// Stays `lag` behind the schedule, until that ends. Returns the last log start of the partition.
    async fn trail(&self, consumer: &mut Consumer, lag: Duration) -> Result<u64, Fault> {
        let mut log_start = 0;
        loop {
            let due = self.schedule.due(consumer.partition, consumer.offset) + lag;
            if due >= self.schedule.window().end {
                return Ok(log_start);
            }

            sleep_until(due).await;
            let asked_at = Instant::now();
            let fetched = consumer.fetch().await?;
            let records = fetched.offsets.end - fetched.offsets.start;
            self.recorder.borrow_mut().lagging_fetch(records, asked_at..Instant::now());
            log_start = fetched.log_start;
        }
    }
}
