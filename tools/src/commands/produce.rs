//! `tidelog produce`: sends the records of an input, and counts the acknowledgements.
//!
//! One task passes lines to the client's producer, which batches, pipelines and retries. Another
//! task counts the acknowledgements in order. Sending ends with the input, with the first failure
//! or with Ctrl-C. Then the command waits for outstanding acknowledgements, up to a time limit. A
//! counted record is on the disks of a majority. A record that is not counted may be in the log or
//! not.

mod conditional;
pub(crate) mod input;
mod summary;
pub(crate) mod syntax;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use tidelog_client::{Client, ClientError, Delivery, NewRecord, Outcome, Producer, ProducerOptions};
use tidelog_wire::ids::Partition;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::online::{self, Timeouts};
use crate::output::{Failure, Output, warn};
use crate::progress::{self, signal_or};
use crate::signals::interrupted;
use crate::values::{channel_name, header, positive_duration};
use conditional::Condition;
use input::{InputError, Line, Problem, read_ahead};
pub(crate) use summary::Summary;
use syntax::{Format, Input, refuse_if};

/// Limit of records that wait for an acknowledgement.
const PENDING_MAX: usize = 64 * 1024;
/// Time limit for acknowledgements after Ctrl-C.
const AFTER_INTERRUPT: Duration = Duration::from_secs(3);

/// Lines of the input, in chunks.
pub(crate) type Chunks = mpsc::Receiver<Result<Vec<Line>, InputError>>;

#[derive(Debug, Args)]
pub(crate) struct Produce {
    /// Name of the channel.
    #[arg(value_parser = channel_name)]
    channel: String,
    #[command(flatten)]
    input: Input,
    #[command(flatten)]
    shape: Shape,
    #[command(flatten)]
    condition: Condition,
}

/// How lines are sent as records.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Shape {
    /// Deletes keys in a compacted channel: the records have no value. Without a flag for the key, each line is a key.
    #[arg(long)]
    pub(crate) tombstones: bool,
    /// Largest number of records per batch. A batch also ends when it is large, or when no more
    /// input is available.
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) batch_records: u32,
    /// Sends all records to this partition, whatever their keys are.
    #[arg(long, value_name = "P")]
    pub(crate) partition: Option<u32>,
    /// With --format json: chooses the partitions by key, instead of those in the input.
    #[arg(long, conflicts_with = "partition")]
    pub(crate) repartition: bool,
    /// Adds this header to each record. Can be repeated.
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(Bytes, Option<Bytes>)>,
    /// Workers get each record only after this time, such as 90s, 15m or 7d. Other consumers see it at
    /// once. The channel must have been created with `--set delivery.delay.enable=true`.
    #[arg(long, value_name = "D", value_parser = positive_duration)]
    pub(crate) delay: Option<Duration>,
    /// The source of a copy may have records that fit only because they are compressed.
    #[arg(skip)]
    pub(crate) is_copy: bool,
}

pub(crate) struct ProduceOutcome {
    pub(crate) summary: Summary,
    /// Why some records were not acknowledged.
    pub(crate) failure: Option<CliError>,
}

/// Sends the records and prints how many were acknowledged, also after a failure.
pub(crate) async fn run(produce: Produce, profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = &online::connect(profile, Timeouts::Work)?;
    let bar = bar_for(produce.input.file());
    let started = Instant::now();
    let sent = async {
        let is_copy = produce.input.format == Format::Json;
        refuse_if(is_copy && produce.shape.tombstones, "--format json takes no --tombstones")?;
        refuse_if(!is_copy && produce.shape.repartition, "--repartition needs --format json")?;

        let lines = produce.input.open()?;
        let mut signal = pin!(interrupted());
        signal_or(&mut signal, online::wait_for_answer(client, profile)).await?;
        if is_copy {
            signal_or(&mut signal, warn_of_new_timestamps(client, &produce.channel)).await?;
        }

        let mut chunks = read_ahead(lines, produce.shape.batch_records)?;
        let channel = &produce.channel;
        if let Some(sent) =
            produce.condition.send(client, channel, &produce.shape, &mut chunks, signal.as_mut()).await?
        {
            return Ok(sent);
        }

        let counted = |records| bar.set_position(records);
        send(client, channel, Shape { is_copy, ..produce.shape.clone() }, chunks, counted, signal).await
    };

    let ProduceOutcome { mut summary, failure } =
        Box::pin(sent).await.unwrap_or_else(|failure| ProduceOutcome {
            summary: Summary { seconds: started.elapsed().as_secs_f64(), ..Summary::default() },
            failure: Some(failure),
        });
    bar.finish_and_clear();

    let outcome = if summary.has_unknown { Outcome::Unknown } else { Outcome::NotCommitted };
    summary.failure = failure.as_ref().map(|error| Failure::new(error, outcome));
    output.print(&summary);
    failure.map_or(Ok(()), Err)
}

/// A client may write to a channel without the permission to see its settings.
async fn warn_of_new_timestamps(client: &Client, channel: &str) -> Result<()> {
    client.active_channel(channel).await?;
    match has_setting(client, channel, "message.timestamp.type", "LogAppendTime").await {
        Ok(false) => {}
        Ok(true) => {
            warn("the copies get new timestamps: the channel has `message.timestamp.type=LogAppendTime`");
        }
        Err(error) => warn(&format!("it is unknown whether the channel keeps the timestamps: {error}")),
    }
    Ok(())
}

async fn has_setting(client: &Client, channel: &str, name: &str, value: &str) -> Result<bool> {
    Ok(client.admin().settings(channel).await?.iter().any(|found| found.name == name && found.value == value))
}

/// Sends `chunks` to a channel. Calls `acknowledged` with the number of records that a majority has
/// on disk, each time it increases. `signal` comes from [`interrupted`], and ends the sending.
///
/// # Errors
/// Only errors before the first record. Later errors are in [`ProduceOutcome::failure`], next to the number
/// of acknowledged records.
pub(crate) async fn send(
    client: &Client,
    channel: &str,
    shape: Shape,
    chunks: Chunks,
    acknowledged: impl FnMut(u64),
    signal: impl Future<Output = io::Result<()>>,
) -> Result<ProduceOutcome> {
    let mut signal = pin!(signal);
    let options = ProducerOptions {
        batch_records: shape.batch_records,
        compresses_large: shape.is_copy,
        ..ProducerOptions::default()
    };
    let producer = signal_or(&mut signal, async { Ok(client.producer(channel, options).await?) }).await?;
    let started = Instant::now();
    let (pending, deliveries) = mpsc::channel(PENDING_MAX);
    let mut summary = Summary::default();
    let mut collecting = Box::pin(collect(&mut summary, deliveries, acknowledged));
    let feeding = Box::pin(feed(&producer, shape, chunks, pending));
    let sending = async {
        Ok(tokio::select! {
            fed = feeding => {
                let undelivered = (&mut collecting).await;
                // An error of the input promises that all earlier records are stored.
                undelivered.or(fed.err())
            }
            // This ends first only after a failure. Then `feeding` would wait for input that is no
            // longer needed.
            undelivered = &mut collecting => undelivered,
        })
    };

    let (failure, answered) = match signal_or(&mut signal, sending).await {
        Ok(failure) => (failure, true),
        Err(interrupted) => {
            // Count acknowledgements that arrive soon.
            let answered = tokio::time::timeout(AFTER_INTERRUPT, &mut collecting).await.is_ok();
            (Some(interrupted), answered)
        }
    };

    drop(collecting);
    summary.has_unknown |= !answered;
    summary.retries = producer.summary().retries();
    summary.seconds = started.elapsed().as_secs_f64();
    Ok(ProduceOutcome { summary, failure })
}

/// A record that the producer has accepted.
struct PendingRecord {
    delivery: Delivery,
    bytes: u64,
}

/// Passes lines to the producer until the input ends or sending fails.
async fn feed(
    producer: &Producer,
    shape: Shape,
    mut chunks: Chunks,
    pending: mpsc::Sender<PendingRecord>,
) -> Result<()> {
    while let Some(chunk) = chunks.recv().await {
        for line in chunk? {
            let bytes = u64::try_from(line.value().len()).unwrap_or(u64::MAX);
            let refused = |problem| Err(InputError { line: line.number, problem }.into());
            // Reserve the place first, so that every sent record has a receiver for its
            // acknowledgement.
            let Ok(place) = pending.reserve().await else { return Ok(()) };
            let delivery = match producer.send(shaped(line.record, &shape)).await {
                Err(ClientError::Record(source)) => return refused(Problem::NoRecord(source)),
                Err(ClientError::UnknownPartition { partition, partitions, .. })
                    if shape.partition.is_none() =>
                {
                    return refused(Problem::NoPartition { partition, partitions });
                }
                sent => sent?,
            };
            place.send(PendingRecord { delivery, bytes });
        }
    }
    Ok(())
}

fn shaped(mut record: NewRecord, shape: &Shape) -> NewRecord {
    if shape.tombstones {
        let line = record.value.take();
        record.key = record.key.or(line);
    }

    record.partition = shape.partition.or(record.partition.filter(|_| !shape.repartition));
    record.headers.extend_from_slice(&shape.headers);
    match shape.delay {
        Some(delay) => record.deliver_after(delay),
        None => record,
    }
}

/// Counts acknowledgements until every sent record has its result. Returns the first failure.
async fn collect(
    summary: &mut Summary,
    mut deliveries: mpsc::Receiver<PendingRecord>,
    mut acknowledged: impl FnMut(u64),
) -> Option<CliError> {
    let mut failure = None;
    while let Some(pending) = deliveries.recv().await {
        match pending.delivery.await {
            Ok(delivered) => {
                summary.acknowledged(Partition(delivered.partition), delivered.offset, pending.bytes);
                acknowledged(summary.records);
            }
            Err(error) => {
                // Accept no more records, but count those that are already sent.
                deliveries.close();
                summary.has_unknown |= error.may_have_committed();
                failure = failure.or(Some(CliError::from(error)));
            }
        }
    }
    failure
}

/// Shows the number of acknowledged records, unless the user types the input on this terminal.
fn bar_for(file: Option<&Path>) -> ProgressBar {
    if file.is_none() && io::stdin().is_terminal() {
        return ProgressBar::hidden();
    }

    let shape = "{spinner} {human_pos} records acknowledged, {per_sec} {elapsed}";
    progress::styled(ProgressBar::no_length(), shape)
}
