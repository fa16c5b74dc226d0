//! Runs a schedule with a real producer and real consumers, all with the client's default options.
//!
//! 1. One probe record goes through each partition. That opens the connections, and finds a missing
//!    permission or a record that is too large before the run.
//! 2. The generator has its own thread. The timers of tokio round up to a millisecond, which would
//!    be part of every latency.
//! 3. Each partition has one task that awaits its acknowledgements, and one that follows it. So a slow
//!    partition does not delay the clock readings of another.
//! 4. The tasks end with their last record, or at the deadline. The generator ends with them.
//!
//! A value starts with the number of its record, which gives the due time. All times come from one
//! clock in this process.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use tidelog_client::{
    Client, Consumer, ConsumerOptions, Delivery, NewRecord, Producer, ProducerOptions, RecordMetadata, Start,
};
use tidelog_operations::concurrently::each;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::arguments::Latency;
use super::schedule::{Recorder, Run, Schedule, SendOutcome, Sink, Stage, generate};
use crate::error::{CliError, Result};
use crate::measure::load::OPENED_AT_ONCE;
use crate::measure::payload::Payload;
use crate::progress;

/// Most unanswered records of one partition. The producer's own limits are lower.
const UNANSWERED_MAX: usize = 1 << 17;
/// A number that no schedule has.
const NO_NUMBER: u64 = u64::MAX;
/// Pause of a consumer after an error.
const AFTER_FAILURE: Duration = Duration::from_millis(20);

/// The start of the schedule, and the time after which records count as missing.
#[derive(Clone, Copy)]
struct Window {
    start: Instant,
    deadline: Instant,
}

/// Writes to `channel` with `writer`, and reads it with `reader`.
///
/// # Errors
/// If a probe fails, or the producer refuses to queue a record. Other errors are in the result.
pub(super) async fn run(asked: &Latency, writer: &Client, reader: &Client, channel: &str) -> Result<Run> {
    let schedule =
        Schedule { rate: asked.rate, warm_up_seconds: asked.warm_up_seconds, seconds: asked.seconds };
    let size = usize::try_from(asked.record_bytes).unwrap_or(usize::MAX);
    let filler = Payload::new(1, size.saturating_sub(size_of::<u64>()))?.value;
    let producer = writer.producer(channel, ProducerOptions::default()).await?;
    let mut probes = Vec::new();
    for partition in 0..asked.partitions {
        probes.push(producer.send(numbered(NO_NUMBER, partition, &filler)).await?);
    }

    let open = |probe: Delivery| consumer_after(probe, reader.clone(), channel.to_owned());
    let consumers = each(probes, OPENED_AT_ONCE, open).await?;

    let start = Instant::now();
    let deadline = start + schedule.length() + Duration::from_secs(asked.drain_seconds);
    let window = Window { start, deadline };
    let mut queues = Vec::new();
    let mut acknowledging = JoinSet::new();
    let mut following = JoinSet::new();

    for (partition, consumer) in (0..asked.partitions).zip(consumers) {
        let recorder = || Recorder::new(schedule, partition, asked.partitions);
        let (queue, unanswered) = mpsc::channel(UNANSWERED_MAX);
        queues.push(queue);
        acknowledging.spawn(acknowledge(unanswered, recorder(), window));
        following.spawn(follow(consumer, recorder(), window));
    }

    let mut sender = Sender { runtime: Handle::current(), start, producer, filler, queues };
    let generating = tokio::task::spawn_blocking(move || generate(schedule, &mut sender));
    let merged = |stages: Vec<Stage>| stages.into_iter().fold(Stage::empty(schedule), Stage::merge);
    let running = async {
        let generated = generating.await;
        let (sent, blocked) =
            generated.map_err(|error| CliError::Runtime { source: io::Error::other(error) })??;
        let acknowledged = merged(acknowledging.join_all().await);
        let received = merged(following.join_all().await);
        Ok::<_, CliError>(Run { schedule, sent, blocked, acknowledged, received })
    };
    with_progress(schedule, start, running).await
}

fn numbered(number: u64, partition: u32, filler: &[u8]) -> NewRecord {
    let value = [number.to_le_bytes().as_slice(), filler].concat();
    NewRecord { partition: Some(partition), ..NewRecord::value(value) }
}

/// A consumer that has fetched from the partition of `probe`, and continues after it.
async fn consumer_after(probe: Delivery, reader: Client, channel: String) -> Result<Consumer> {
    let RecordMetadata { partition, offset, .. } = probe.await?;
    let mut consumer =
        reader.consumer(&channel, partition, Start::Offset(offset), ConsumerOptions::default()).await?;
    consumer.poll().await?;
    consumer.seek(offset.plus(1));
    Ok(consumer)
}

async fn with_progress<T>(schedule: Schedule, start: Instant, work: impl Future<Output = T>) -> T {
    let length = schedule.length().as_secs();
    let bar = progress::styled(ProgressBar::new(length), "{msg:9} {wide_bar} {pos} of {len} s");
    let mut work = Box::pin(work);
    loop {
        let second = start.elapsed().as_secs();
        bar.set_position(second.min(length));
        bar.set_message(if second < schedule.warm_up_seconds {
            "warm-up"
        } else if second < length {
            "measuring"
        } else {
            "draining"
        });
        if let Ok(done) = tokio::time::timeout(Duration::from_secs(1), &mut work).await {
            bar.finish_and_clear();
            return done;
        }
    }
}

/// Awaits the deliveries of one partition. They complete in the order of their records.
async fn acknowledge(
    mut unanswered: mpsc::Receiver<(u64, Delivery)>,
    mut recorder: Recorder,
    window: Window,
) -> Stage {
    let awaiting = async {
        while let Some((number, delivery)) = unanswered.recv().await {
            match delivery.await {
                Ok(_) => recorder.record(number, window.start.elapsed()),
                Err(error) => recorder.fail(&error),
            }
        }
    };
    // After the deadline the remaining records count as missing.
    let _in_time = timeout_at(window.deadline, awaiting).await;
    recorder.finish()
}

/// Reads one partition up to its last record.
async fn follow(mut consumer: Consumer, mut recorder: Recorder, window: Window) -> Stage {
    let reading = async {
        while !recorder.is_done() {
            match consumer.poll().await {
                Ok(fetched) => {
                    let now = window.start.elapsed();
                    for record in &fetched.records {
                        let head = record.value.as_deref().and_then(|value| value.first_chunk::<8>());
                        recorder.record(head.copied().map_or(NO_NUMBER, u64::from_le_bytes), now);
                    }
                }
                Err(error) => {
                    recorder.fail(&error);
                    tokio::time::sleep(AFTER_FAILURE).await;
                }
            }
        }
    };
    let _in_time = timeout_at(window.deadline, reading).await;
    recorder.finish()
}

/// The producer, for the thread of the generator.
struct Sender {
    runtime: Handle,
    start: Instant,
    producer: Producer,
    filler: Bytes,
    /// The queue to [`acknowledge`] of each partition. Never empty.
    queues: Vec<mpsc::Sender<(u64, Delivery)>>,
}

impl Sender {
    /// Queues a record. Returns `false` if the task of its partition has ended.
    async fn queue(&self, number: u64) -> Result<bool> {
        let index = usize::try_from(number).unwrap_or(0) % self.queues.len();
        let (Some(queue), Ok(partition)) = (self.queues.get(index), u32::try_from(index)) else {
            return Ok(false);
        };
        let delivery = tokio::select! {
            biased;
            () = queue.closed() => return Ok(false),
            delivery = self.producer.send(numbered(number, partition, &self.filler)) => delivery?,
        };
        Ok(queue.send((number, delivery)).await.is_ok())
    }
}

impl Sink for Sender {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    #[expect(clippy::disallowed_methods, reason = "a fixed time is the purpose; no simulation runs it")]
    fn pause(&mut self, time: Duration) {
        std::thread::sleep(time);
    }

    fn send(&mut self, number: u64) -> Result<SendOutcome> {
        let mut queueing = pin!(self.queue(number));
        // The first poll is the generator's own work. Only a full producer makes it wait.
        let first = queueing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let (queued, waited) = match first {
            Poll::Ready(queued) => (queued, Duration::ZERO),
            Poll::Pending => {
                let begun = Instant::now();
                (self.runtime.block_on(queueing), begun.elapsed())
            }
        };
        Ok(if queued? { SendOutcome::Queued { waited } } else { SendOutcome::TimeUp })
    }
}
