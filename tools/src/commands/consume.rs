//! `tidelog consume`: prints committed records in the order of their partition.
//!
//! 1. A task reads the partitions, at most [`ANSWERS_WAITING`] answers ahead of printing (`reading`).
//! 2. The command prints the records, and notes which of them its reader has taken (`printer`).
//! 3. With `--group` it commits the offsets behind these records: every second, and at the end. So a crash
//!    at any moment repeats records in the next run, and never skips one.
//!
//! With `--node` it reads only the replica on that node, so that replicas can be compared.
//! With conditions or `--last`, the nodes choose the records (`search`). They also decode those with schemas (`decoding`).

mod decoding;
pub(crate) mod format;
mod printer;
pub(crate) mod reading;
pub(crate) mod search;

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tidelog_client::{ChannelInfo, Client, ClientError, ConsumerOptions, Start};
use tidelog_wire::ids::{LogId, NodeId, Offset};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use crate::arguments::Consume;
use crate::error::{CliError, Result};
use crate::output::Output;
use crate::signals::interrupted;
use format::Format;
use printer::Printer;
use reading::{ChannelReader, Chunk, Extent, Source, WAIT, joined};

/// Limit of answers that wait to be printed, over all partitions.
const ANSWERS_WAITING: usize = 4;
/// Time between two commits.
const COMMIT_EVERY: Duration = Duration::from_secs(1);
/// How long a write may still take after a signal.
const AFTER_INTERRUPT: Duration = Duration::from_secs(1);

/// Why printing has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndReason {
    /// No more records come.
    Read,
    /// The requested number is reached, or nothing reads the output any more.
    Enough,
    Interrupted,
}

/// A consumer group whose offsets the command commits.
struct Committer<'a> {
    client: &'a Client,
    name: String,
    due: Instant,
}

pub(crate) async fn run(consume: Consume, client: &Client, output: &Output) -> Result<()> {
    let info = client.active_channel(&consume.channel).await?;
    if consume.search != search::SearchFlags::default() {
        return Box::pin(search::run(&consume, info.generation, client, output)).await;
    }

    let committed = match &consume.group {
        Some(name) => committed(client, name).await?,
        None => BTreeMap::new(),
    };

    // Otherwise each partition without new records would delay the next one.
    let max_wait = if consume.follow { WAIT } else { Duration::ZERO };
    let node = consume.node;
    let uncommitted = consume.uncommitted;
    let options = ConsumerOptions { max_wait, node, uncommitted, ..ConsumerOptions::default() };
    let reading =
        ChannelReader::new(client.clone(), info.name.clone(), options, sources(&consume, &info, &committed)?);
    let format = Format::of(output.is_json(), consume.headers);
    let mut printer = Printer::of_standard_output(format, consume.max, consume.group.is_some())?;
    let mut group = consume.group.map(|name| Committer { client, name, due: Instant::now() + COMMIT_EVERY });
    let (chunks, received) = mpsc::channel(ANSWERS_WAITING);
    let is_raw = consume.raw || node.is_some();
    let received = if is_raw { received } else { decoding::decoded(client.clone(), uncommitted, received) };
    let extent = match consume.follow {
        true if consume.partition.is_some() => Extent::FollowPartition,
        true => Extent::FollowChannel,
        // A group gets the rest in its next run.
        false if output.is_json() && group.is_none() => Extent::Whole,
        false => Extent::Stable,
    };

    let task = tokio::spawn(Box::pin(Arc::clone(&reading).run(extent, chunks)));
    // Otherwise a signal ends the process at once, which loses nothing.
    let mut signal: Pin<Box<dyn Future<Output = io::Result<()>>>> = match consume.follow || group.is_some() {
        true => Box::pin(interrupted()),
        false => Box::pin(std::future::pending()),
    };
    let ended = tokio::select! {
        ended = Box::pin(print(received, &mut printer, group.as_mut(), output)) => ended,
        signal = &mut signal => signal.map(|()| EndReason::Interrupted).map_err(|source| CliError::Runtime { source }),
    };
    let read = match ended {
        Ok(EndReason::Read) => joined(task.await),
        // The reader was ahead, so its errors do not matter.
        Ok(EndReason::Enough) => Ok(()),
        Ok(EndReason::Interrupted) => {
            // Avoids a part of a record at the end of the output, unless its reader stalls.
            drop(timeout(AFTER_INTERRUPT, printer.finish_write()).await);
            if consume.follow { reading.check_all_read() } else { Err(CliError::Interrupted) }
        }
        Err(error @ CliError::NotCommitted { .. }) => return Err(error),
        Err(error) => Err(error),
    };

    match &mut group {
        Some(group) => read.and(group.commit(&mut printer).await),
        None => read,
    }
}

/// The committed offsets of a consumer group. Fails before a record is printed if a commit would.
async fn committed(client: &Client, name: &str) -> Result<BTreeMap<LogId, Offset>> {
    client.commit_offsets(name, &[]).await?;
    let partitions =
        client.admin().consumer_group(name).await?.into_iter().flat_map(|group| group.partitions);
    Ok(partitions.filter_map(|partition| Some((partition.log, partition.committed?))).collect())
}

/// The partitions to read, each with its start.
fn sources(
    consume: &Consume,
    info: &ChannelInfo,
    committed: &BTreeMap<LogId, Offset>,
) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    for found in &info.partitions {
        if consume.partition.is_some_and(|partition| partition != found.log.partition.get()) {
            continue;
        }
        if let Some(node) = consume.node.map(NodeId).filter(|node| !found.replicas.contains(node)) {
            return Err(CliError::NoReplica {
                channel: info.name.clone(),
                partition: found.log.partition,
                node,
            });
        }

        let start = committed.get(&found.log).copied().map_or(consume.from, Start::Offset);
        sources.push(Source {
            log: found.log,
            group: found.group,
            start,
            is_commit: committed.contains_key(&found.log),
        });
    }

    if let Some(partition) = consume.partition.filter(|_| sources.is_empty()) {
        let partitions = u32::try_from(info.partitions.len()).unwrap_or(u32::MAX);
        return Err(
            ClientError::UnknownPartition { channel: info.name.clone(), partition, partitions }.into()
        );
    }
    Ok(sources)
}

/// Prints the chunks and commits regularly. With a consumer group, it then waits until the reader of the
/// output has taken the records or is gone. The caller may cancel it at any time.
async fn print(
    mut received: mpsc::Receiver<Chunk>,
    printer: &mut Printer,
    mut group: Option<&mut Committer<'_>>,
    output: &Output,
) -> Result<EndReason> {
    let mut ended = None;
    loop {
        let step = async {
            match ended {
                Some(_) => printer.until_taken().await.map(|()| Step::Done),
                None => advance(&mut received, printer, output).await,
            }
        };

        let step: Option<Result<Step>> = match &group {
            Some(group) => timeout_at(group.due, step).await.ok(),
            None => Some(step.await),
        };
        match (step.transpose()?, ended) {
            (Some(Step::Done), Some(ended)) => return Ok(ended),
            (Some(Step::Ended(how)), _) => ended = Some(how),
            (Some(Step::Done) | None, _) => {}
        }

        if let Some(group) = group.as_mut().filter(|group| Instant::now() >= group.due) {
            group.commit(printer).await?;
        }
    }
}

enum Step {
    Done,
    Ended(EndReason),
}

/// Writes the next piece of the output, or takes the next chunk. Cancelling it loses nothing.
async fn advance(
    received: &mut mpsc::Receiver<Chunk>,
    printer: &mut Printer,
    output: &Output,
) -> Result<Step> {
    if printer.write_next().await? {
        return Ok(Step::Done);
    }
    if printer.has_enough() {
        return Ok(Step::Ended(EndReason::Enough));
    }

    let Some(chunk) = received.recv().await else { return Ok(Step::Ended(EndReason::Read)) };
    output.set_answered();
    printer.accept(chunk);
    Ok(Step::Done)
}

impl Committer<'_> {
    /// Commits the offsets behind the records that the reader of the output has taken.
    async fn commit(&mut self, printer: &mut Printer) -> Result<()> {
        let offsets = printer.taken().await?;
        if !offsets.is_empty() {
            let failed =
                |source| CliError::NotCommitted { name: self.name.clone(), source: Box::new(source) };
            self.client.commit_offsets(&self.name, &offsets).await.map_err(failed)?;
            printer.forget_taken();
        }
        self.due = Instant::now() + COMMIT_EVERY;
        Ok(())
    }
}
