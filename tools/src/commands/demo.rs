//! `tidelog demo`: demonstrates a failover on real processes and verifies every record.
//!
//! 1. Three nodes start in a temporary directory, with the channel `flights`.
//! 2. The demo sends the input. When a third of it is acknowledged, it kills the leader of the
//!    partition with SIGKILL. If the input is short, the last third waits for the kill, so that the
//!    leader always dies during the stream.
//! 3. When another node leads and acknowledges records, the demo starts the killed node again.
//! 4. When all replicas have all records, it compares their chains at one offset. Then it reads
//!    each replica and compares it with the input, byte for byte.
//! 5. It stops all nodes, whatever happened.
//!
//! All printed figures are counted or measured in this run.

mod comparison;
mod report;
mod source;
pub(crate) mod timing;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use tidelog_client::{Client, ConsumerOptions, NewChannel};
use tidelog_operations::OperationError;
use tidelog_wire::ids::{NodeId, Offset};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::arguments::Demo;
use crate::commands::consume::reading::{joined, read_available};
use crate::commands::local::server_program;
use crate::commands::produce;
use crate::commands::produce::input::{Line, Lines, read_ahead};
use crate::commands::produce::syntax::Key;
use crate::commands::produce::{Chunks, Summary};
use crate::commands::status;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::{self, Layout, Shape, StopMethod};
use crate::online::{self, Timeouts};
use crate::output::{Answer, Output};
use crate::progress::{self, interrupted_or};
use crate::signals::interrupted;
use comparison::Comparison;
use report::{NodeReport, Report};
use source::{Extent, Source};
use timing::Failover;

const CHANNEL: &str = "flights";
/// Largest number of records per batch. Short inputs use smaller batches, so that the kill happens
/// during the stream.
const BATCH_RECORDS_MAX: u32 = 500;
/// Smallest number of batches per input.
const BATCHES_MIN: u64 = 100;
/// The column with the airline, which is the key of a flight.
const KEY: Key = Key::Column(10);
/// Time limit for an election and for replicas to catch up.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Runs the demo and stops its cluster. Fails if a record was lost, duplicated or changed.
pub(crate) async fn run(demo: Demo, output: &Output) -> Result<()> {
    let server = server_program(&demo.server, None)?;
    let source = Source::find(demo.data)?;
    let dir = files::scratch(&std::env::temp_dir(), "demo");
    let run = Run { dir: dir.clone(), server, seconds: demo.server.wait_seconds, source };
    on_own_cluster(&dir, demo.keep, output, run.show(), Some(Report::verdict)).await
}

/// Runs `work`, which starts a cluster in `dir`. Then it stops the cluster, prints the result and
/// removes the directory, unless `keep` is set. A run with a `verdict` also keeps it after a failure, because
/// the directory is needed to find the cause.
pub(crate) async fn on_own_cluster<R: Answer>(
    dir: &Path,
    keep: bool,
    output: &Output,
    work: impl Future<Output = Result<R>>,
    verdict: Option<fn(&R) -> Result<()>>,
) -> Result<()> {
    let done = interrupted_or(work).await;
    let stopped = local::clear(dir).await;
    if let Ok(result) = &done {
        output.print(result);
    }

    let kept = done.and_then(|result| verdict.map_or(Ok(()), |verdict| verdict(&result)));
    if keep || stopped.is_err() || (verdict.is_some() && kept.is_err()) {
        eprintln!("the cluster's directory remains: {}", dir.display());
    } else if files::exists(dir) {
        files::remove_folder(dir)?;
    }
    kept.and(stopped)
}

struct Run {
    dir: PathBuf,
    server: PathBuf,
    seconds: u64,
    source: Source,
}

struct Kill {
    node: NodeId,
    /// Time since the start of the stream.
    at: Duration,
    /// Number of records acknowledged before.
    acknowledged: u64,
}

impl Run {
    async fn show(&self) -> Result<Report> {
        let extent = self.source.extent()?;
        say(&format!(
            "input: {} records, {} bytes, from {}",
            extent.records,
            extent.bytes,
            self.source.path.display()
        ));

        let layout = self.up().await?;
        let profile = layout.profile();
        let client = online::connect(Some(&profile), Timeouts::Work)?;
        let channel =
            NewChannel { name: CHANNEL.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        client.admin().create_channel(channel).await?;
        say("three nodes are ready; sending the records");

        let (sent, kill, failover) = self.stream(&client, &layout, extent).await?;
        let records = sent.records;
        say("all records are acknowledged; waiting until all replicas have them");

        let chains = agreed(&profile, records).await?;
        let mut nodes = Vec::new();
        for (node, chain) in chains {
            say(&format!("reading all records from node {node}"));
            let verdict = self.read_back(&client, node).await?;
            nodes.push(NodeReport { node, chain, verdict });
        }

        Ok(Report {
            source: self.source.path.clone(),
            sent: extent,
            acknowledged: records,
            acknowledged_bytes: sent.bytes,
            retries: sent.retries,
            seconds: sent.seconds,
            killed: kill.node,
            killed_at: kill.acknowledged,
            failover,
            nodes,
        })
    }

    /// Starts the nodes that are down.
    async fn up(&self) -> Result<Layout> {
        let shape = Shape { nodes: Some(3), ..Shape::default() };
        Ok(local::start(&self.dir, shape, &self.server, self.seconds).await?.layout)
    }

    /// Sends the whole input. Meanwhile it kills the leader and starts it again.
    async fn stream(
        &self,
        client: &Client,
        layout: &Layout,
        size: Extent,
    ) -> Result<(Summary, Kill, Option<Failover>)> {
        let batch_records =
            u32::try_from(size.records / BATCHES_MIN).unwrap_or(u32::MAX).clamp(1, BATCH_RECORDS_MAX);
        let (acknowledged, watched) = watch::channel(0);
        let (killed, held) = watch::channel(false);
        let chunks = hold_back(self.source.lines(Some(KEY))?, batch_records, size.records * 2 / 3, held)?;
        let mut times = Vec::new();
        let shape = "{wide_bar} {human_pos} of {human_len} records acknowledged, {per_sec}";
        let bar = progress::styled(ProgressBar::new(size.records), shape);
        let started = Instant::now();
        let counted = {
            let times = &mut times;
            let bar = &bar;
            move |records| {
                times.push(started.elapsed());
                bar.set_position(records);
                acknowledged.send_replace(records);
            }
        };

        let shape = produce::Shape { batch_records, ..produce::Shape::default() };
        let sending = produce::send(client, CHANNEL, shape, chunks, counted, interrupted());
        let dying = async {
            let acknowledged = watched.clone();
            let kill = self.kill_leader(client, layout, size.records / 3, started, acknowledged, &bar).await;
            // Release the rest of the input, also after a failure.
            killed.send_replace(true);
            let kill = kill?;
            self.revive(client, &kill, watched, &bar).await?;
            Ok::<Kill, CliError>(kill)
        };

        let (sent, kill) = tokio::join!(Box::pin(sending), Box::pin(dying));
        bar.finish_and_clear();
        let sent = sent?;
        if let Some(failure) = sent.failure {
            return Err(failure);
        }

        let kill = kill?;
        let failover = Failover::find(&times, kill.at);
        Ok((sent.summary, kill, failover))
    }

    /// Kills the leader when `records` are acknowledged. Returns when its process has ended.
    async fn kill_leader(
        &self,
        client: &Client,
        layout: &Layout,
        records: u64,
        started: Instant,
        mut acknowledged: watch::Receiver<u64>,
        bar: &ProgressBar,
    ) -> Result<Kill> {
        // The channel closes when the stream ends. Here that means that sending failed, and the
        // caller reports that error instead.
        if acknowledged.wait_for(|count| *count >= records).await.is_err() {
            return Err(CliError::Interrupted);
        }

        // An election may be in progress.
        let node = next_leader(client, None).await?;
        let process = layout.process(node.get());
        process.signal(StopMethod::Kill)?;

        let kill = Kill { node, at: started.elapsed(), acknowledged: *acknowledged.borrow() };
        process.end(TIMEOUT.as_secs()).await?;
        bar.suspend(|| {
            say(&format!("killed the leader, node {node}, after {} acknowledged records", kill.acknowledged));
        });
        Ok(kill)
    }

    /// Starts the killed node again once another node leads and acknowledges records.
    async fn revive(
        &self,
        client: &Client,
        kill: &Kill,
        mut acknowledged: watch::Receiver<u64>,
        bar: &ProgressBar,
    ) -> Result<()> {
        next_leader(client, Some(kill.node)).await?;
        // If the stream has ended, there is no further acknowledgement to wait for.
        let seen = *acknowledged.borrow_and_update();
        drop(acknowledged.wait_for(|count| *count > seen).await);
        self.up().await?;
        bar.suspend(|| say(&format!("node {} is ready again", kill.node)));
        Ok(())
    }

    /// Compares the replica on `node` with the input.
    async fn read_back(&self, client: &Client, node: NodeId) -> Result<comparison::Differences> {
        let options =
            ConsumerOptions { node: Some(node.get()), uncommitted: true, ..ConsumerOptions::default() };
        // The log starts at 0, because nothing is trimmed here. Followers accept only offsets.
        let start = tidelog_client::Start::Offset(Offset::ZERO);
        let consumer = client.consumer(CHANNEL, 0, start, options).await?;
        let (chunks, mut received) = mpsc::channel(4);
        let reading =
            tokio::spawn(Box::pin(async move { read_available(consumer, &chunks).await.map(drop) }));
        let mut comparison = Comparison::new(self.source.lines(None)?);

        while let Some(chunk) = received.recv().await {
            for record in &chunk.records {
                comparison.value(record.value.as_deref().unwrap_or_default())?;
            }
        }
        joined(reading.await)?;
        Ok(comparison.finish()?)
    }
}

/// Returns the lines in chunks. Lines after the first `open` wait until `killed` is true.
fn hold_back(
    lines: Lines<Box<dyn std::io::Read + Send>>,
    batch_records: u32,
    open: u64,
    mut killed: watch::Receiver<bool>,
) -> Result<Chunks> {
    let mut chunks = read_ahead(lines, batch_records)?;
    let (sender, held) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut passed = 0;
        while let Some(chunk) = chunks.recv().await {
            passed += chunk.as_ref().map_or(0, |lines: &Vec<Line>| u64::try_from(lines.len()).unwrap_or(0));
            if passed > open && killed.wait_for(|killed| *killed).await.is_err() {
                return;
            }
            if sender.send(chunk).await.is_err() {
                return;
            }
        }
    });
    Ok(held)
}

/// Waits until another node than `former` leads the only partition.
async fn next_leader(client: &Client, former: Option<NodeId>) -> Result<NodeId> {
    let elected = async || {
        let channel = client.channel(CHANNEL).await?;
        let leader = channel.partitions.first().and_then(|partition| partition.leader);
        Ok(leader.filter(|leader| Some(*leader) != former))
    };
    wait_for(elected, CliError::NoLeader { seconds: TIMEOUT.as_secs() }).await
}

/// Waits until all replicas have `records` records. Returns their chains at that offset.
async fn agreed(profile: &Path, records: u64) -> Result<Vec<(NodeId, Option<tidelog_wire::ids::Chain>)>> {
    let client = online::connect(Some(profile), Timeouts::Work)?;
    let caught_up = async || {
        let channel = status::channel(&client, CHANNEL).await?;
        let replicas = channel.partitions.first().map(|partition| partition.replicas.as_slice());
        let replicas = replicas.unwrap_or_default();
        let have_all = replicas.len() == 3 && replicas.iter().all(|replica| replica.offset.get() >= records);
        Ok(have_all.then(|| replicas.iter().map(|replica| (replica.node, replica.chain)).collect()))
    };
    wait_for(caught_up, OperationError::NotCaughtUp { seconds: TIMEOUT.as_secs(), records }.into()).await
}

/// Repeats `check` until it finds a result or fails. Returns `late` after [`TIMEOUT`].
pub(crate) async fn wait_for<T>(
    mut check: impl AsyncFnMut() -> Result<Option<T>>,
    late: CliError,
) -> Result<T> {
    let found = async {
        loop {
            if let Some(found) = check().await? {
                return Ok(found);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    };
    tokio::time::timeout(TIMEOUT, found).await.unwrap_or(Err(late))
}

/// Reports a step. Ignores a closed terminal, because the nodes must still be stopped.
fn say(line: &str) {
    drop(writeln!(std::io::stderr(), "{line}"));
}
