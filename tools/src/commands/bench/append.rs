//! `tidelog bench append`: measures latency and throughput of acknowledged appends, and the
//! hardware baseline in the same run.
//!
//! 1. It starts one or three nodes in a folder of their own, or uses the cluster that --profile
//!    names. Checkpoints are frequent enough that some happen during the run.
//! 2. Clients append one record per batch, each as soon as one of its own is acknowledged. They
//!    share one connection to a node, as the tasks of a program do, unless --connections sets
//!    another number.
//! 3. The baseline is measured in between, while no append is in progress, see `baseline`. With one
//!    append in flight, the measurements alternate with single appends, otherwise they follow each
//!    fifth of a second of load.
//! 4. The result has percentiles, rates and ratios, see `report`.
//!
//! The measurement runs on one thread, because passing work to another thread costs about a tenth
//! of an append here.

mod arguments;
mod baseline;
mod pages;
mod quorum;
mod report;

use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use tidelog_client::{Client, ClientOptions, NewChannel, Profile};
use tidelog_operations::concurrently::each;
use tidelog_wire::ids::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::commands::demo::on_own_cluster;
use crate::error::{CliError, Result};
use crate::files;
use crate::local::Shape;
use crate::measure::load::{Load, OPENED_AT_ONCE};
use crate::measure::payload::Payload;
use crate::measure::report::Report;
use crate::online::{self, Timeouts};
use crate::output::Output;
use crate::progress::{self, interrupted_or};
pub(crate) use arguments::Append;
use baseline::Baseline;

/// Length of a period of load between two measurements of the baseline.
const BASELINE_EVERY: Duration = Duration::from_millis(200);
/// Samples of each baseline after a period of load.
const BASELINE_SAMPLES: u32 = 8;
/// Pause after each operation with one append in flight. The slowest of three nodes still writes
/// when two have acknowledged, and must not delay the next operation.
const PAUSE: Duration = Duration::from_millis(1);

/// Measures the cluster of `profile`, or else a new one, which it stops at the end.
pub(crate) async fn run(append: Append, profile: Option<&Path>, output: &Output) -> Result<()> {
    if let Some(profile) = profile {
        return on_named(append, profile, output).await;
    }

    let dir = append.cluster.folder()?;
    let keep = append.cluster.keep;
    let measuring = async {
        let checkpoints = append.checkpoint_seconds.unwrap_or_else(|| (append.seconds / 3).max(1));
        let shape =
            Shape { nodes: Some(append.nodes), checkpoint_seconds: Some(checkpoints), ..Shape::default() };
        let layout = append.cluster.start(&dir, shape).await?;
        let sharing = usize::try_from(append.nodes).unwrap_or(1);
        measure(Some(&dir), layout.profile(), sharing, append).await
    };
    on_own_cluster(&dir, keep, output, measuring, None).await
}

/// Measures the cluster of `profile`. Only --dir shows on which disk its data is; without it there
/// is no baseline for the disk.
async fn on_named(append: Append, profile: &Path, output: &Output) -> Result<()> {
    online::reach(Some(profile), Timeouts::Work).await?;
    let dir = append.cluster.dir.is_some().then(|| append.cluster.folder()).transpose()?;
    dir.as_deref().map_or(Ok(()), files::create_folder)?;
    let measured = interrupted_or(measure(dir.as_deref(), profile.to_owned(), 1, append)).await;
    if let Ok(report) = &measured {
        output.print(report);
    }

    let removed = dir.as_deref().map_or(Ok(()), files::remove_folder);
    measured.and(removed)
}

/// Measures on a separate thread, with the disk baseline in `dir`. `sharing` is the number of nodes
/// that are known to use this machine's disk.
async fn measure(dir: Option<&Path>, profile: PathBuf, sharing: usize, append: Append) -> Result<Report> {
    let (sender, receiver) = oneshot::channel();
    let sync_file = dir.map(|dir| dir.join("sync-baseline"));
    let measuring = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let measured = runtime.map_err(|source| CliError::Runtime { source }).and_then(|runtime| {
            runtime.block_on(Box::pin(measured(sync_file.as_deref(), &profile, sharing, append)))
        });
        // After an interruption nothing receives the result.
        drop(sender.send(measured));
    };

    let thread = std::thread::Builder::new().name("bench".to_owned()).spawn(measuring);
    thread.map_err(|source| CliError::Runtime { source })?;
    receiver.await.unwrap_or(Err(CliError::Interrupted))
}

async fn measured(sync_file: Option<&Path>, profile: &Path, sharing: usize, asked: Append) -> Result<Report> {
    let profile = Profile::load(profile)?;
    let nodes = profile.nodes.clone();
    let mut clients = Vec::new();
    for _ in 0..asked.connections {
        clients.push(Client::new(profile.clone(), ClientOptions::default())?);
    }

    let client = clients.first().cloned().ok_or(CliError::Interrupted)?;
    let prefix = format!("bench-{}", std::process::id());
    let channels: Vec<String> = (0..asked.channels).map(|number| format!("{prefix}-{number}")).collect();
    let create = |name| {
        client.admin().create_channel(NewChannel { name, partitions: 1, replicas: None, segment_bytes: None })
    };
    each(channels.clone(), OPENED_AT_ONCE, create).await?;

    let Payload { value, batch } =
        Payload::new(1, usize::try_from(asked.record_bytes).unwrap_or(usize::MAX))?;
    let mut load = Load::open(&clients, &channels, asked.slots(), &value).await?;
    let leader = leader(&client, channels.first()).await?;
    let peer = nodes.iter().map(|node| node.id).find(|node| *node != leader);
    let mut baseline =
        Baseline::prepare(sync_file, sharing, client.clone(), leader, peer, batch.into_bytes())?;
    load.warm_up().await?;
    baseline.warm_up().await?;

    let appends = Box::pin(alternate(&asked, &mut load, &mut baseline));
    let seen = pages::around(&nodes, asked.slots() > 1, appends).await?;
    let report = report::report(&asked, nodes.len(), &load.take(), &baseline, &seen);
    load.close().await;

    let client = &client;
    let delete = |name: String| async move { client.admin().delete_channel(&name, None).await };
    each(channels, OPENED_AT_ONCE, delete).await?;
    Ok(report)
}

/// Measures the load and the baseline in turn, for the time of the run.
async fn alternate(asked: &Append, load: &mut Load, baseline: &mut Baseline) -> Result<()> {
    let begun = Instant::now();
    let end = begun + Duration::from_secs(asked.seconds);
    let bar = progress::styled(ProgressBar::new(asked.seconds), "{wide_bar} {pos} of {len} s");
    while Instant::now() < end {
        bar.set_position(begun.elapsed().as_secs());
        if asked.slots() == 1 {
            baseline.sample_around(PAUSE, load).await?;
        } else {
            load.stretch(BASELINE_EVERY).await?;
            for _ in 0..BASELINE_SAMPLES {
                baseline.sample().await?;
            }
        }
    }

    bar.finish_and_clear();
    Ok(())
}

/// The leader of the first channel.
async fn leader(client: &Client, channel: Option<&String>) -> Result<NodeId> {
    let channel = client.channel(channel.map_or("", String::as_str)).await?;
    let leader = channel.partitions.first().and_then(|partition| partition.leader);
    leader.ok_or(CliError::NoLeader { seconds: 0 })
}
