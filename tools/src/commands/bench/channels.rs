//! `tidelog bench channels`: measures how fast many channels are created, how much memory the nodes
//! use for them, and how much CPU time while idle.
//!
//! 1. It starts a cluster in a folder of its own and reads the memory use of each node.
//! 2. It creates the channels, as many per request as allowed, and measures the time until all logs
//!    are open.
//! 3. It waits until the nodes have finished their work. Then it measures the CPU time of each node
//!    without any request.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use tidelog_client::{ChannelOptions, NewChannel};
use tokio::time::Instant;

use super::ClusterFlags;
use crate::commands::demo::on_own_cluster;
use crate::error::{CliError, Result};
use crate::local::{Layout, Shape};
use crate::measure::figures::{float, rounded};
use crate::measure::report::Report;
use crate::measure::usage::{cpu_time, resident_kib};
use crate::online::{self, Timeouts};
use crate::output::Output;

/// How long the nodes get to finish their work.
const SETTLE: Duration = Duration::from_secs(5);

/// The flags of the benchmark.
#[derive(Clone, Debug, Args)]
pub(crate) struct Channels {
    /// Number of channels with one partition each.
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=50_000))]
    channels: u32,
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: u64,
    /// Number of raft groups over which the channels are spread. Default: as in `tidelog up`.
    #[arg(long, value_name = "G", value_parser = clap::value_parser!(u64).range(1..=1000))]
    groups: Option<u64>,
    /// Seconds during which the CPU time is measured.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle_seconds: u64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Memory and CPU time of a process.
#[derive(Clone, Copy, Debug)]
struct Usage {
    resident_kib: u64,
    cpu: Duration,
}

/// Runs the benchmark and stops its cluster.
pub(crate) async fn run(channels: Channels, output: &Output) -> Result<()> {
    let dir = channels.cluster.folder()?;
    let keep = channels.cluster.keep;
    on_own_cluster(&dir, keep, output, measure(&dir, channels), None).await
}

async fn measure(dir: &Path, channels: Channels) -> Result<Report> {
    let shape = Shape { nodes: Some(channels.nodes), groups: channels.groups, ..Shape::default() };
    let layout = channels.cluster.start(dir, shape).await?;
    let client = online::connect(Some(&layout.profile()), Timeouts::Work)?;
    let before = usages(&layout)?;
    let names = (0..channels.channels).map(|number| format!("bench-{number}"));
    let new = names.map(|name| NewChannel { name, partitions: 1, replicas: None, segment_bytes: None });
    let begun = Instant::now();
    let made = client.admin().create_channels(new.collect(), &ChannelOptions::default()).await?;
    let create_s = begun.elapsed().as_secs_f64();
    let refused = u64::try_from(made.iter().filter(|made| made.is_err()).count()).unwrap_or(u64::MAX);

    tokio::time::sleep(SETTLE).await;
    let idle = usages(&layout)?;
    let watched = Instant::now();
    tokio::time::sleep(Duration::from_secs(channels.idle_seconds)).await;

    let after = usages(&layout)?;
    let idle_s = watched.elapsed().as_secs_f64();
    let nodes = layout.nodes().zip(before).zip(idle).zip(after).map(|(((node, before), idle), after)| {
        let cpu = after.cpu.saturating_sub(idle.cpu);
        Report::of("node", node)
            .with("resident_kib_before", before.resident_kib)
            .with("resident_kib", idle.resident_kib)
            // Percent of one processor.
            .with("idle_cpu_percent", rounded(cpu.as_secs_f64() / idle_s * 100.0, 1))
    });

    let created = u64::from(channels.channels).saturating_sub(refused);
    Ok(Report::of("channels", channels.channels)
        .with("created", created)
        .with("refused", refused)
        .with("create_s", rounded(create_s, 3))
        .with("channels_per_s", rounded(float(created) / create_s, 1))
        .table("nodes", nodes))
}

fn usages(layout: &Layout) -> Result<Vec<Usage>> {
    layout.nodes().map(|node| usage(layout, node)).collect()
}

/// Reads memory and CPU time of a node from the kernel.
fn usage(layout: &Layout, node: u64) -> Result<Usage> {
    let process = layout.process(node);
    let pid = process.running()?.ok_or_else(|| process.ended())?.pid;
    let failed = |error| CliError::Process {
        node,
        pid,
        action: "read its memory and CPU time",
        source: std::io::Error::other(error),
    };
    Ok(Usage { resident_kib: resident_kib(pid).map_err(failed)?, cpu: cpu_time(pid).map_err(failed)? })
}
