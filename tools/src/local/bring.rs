//! Starts and stops the nodes of a cluster's directory.

use std::path::Path;
use std::time::Duration;

use super::layout::{Layout, Shape};
use super::process::{Identity, NODE_ARGUMENTS, StopMethod, kill_all_in};
use super::ready;
use crate::error::{CliError, Result};
use crate::files;

/// Time limit for the end of a killed process.
const KILL_SECONDS: u64 = 10;
/// Time limit for the nodes of a temporary cluster to stop.
const STOP_SECONDS: u64 = 30;

/// A cluster whose nodes are ready.
#[derive(Debug)]
pub struct ReadyCluster {
    /// Its files and addresses.
    pub layout: Layout,
    /// The nodes that this call started.
    pub(crate) started: Vec<u64>,
}

/// What happened to a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopOutcome {
    /// It was down.
    NotRunning,
    Gracefully,
    Killed,
    StillRunning,
    /// An unrecorded process holds the data directory. It got no signal.
    Unrecorded,
}

/// Creates the cluster in `dir` if there is none, starts the nodes that are down, and waits until
/// all are ready.
///
/// # Errors
/// Processes that were started keep running. `tidelog up` continues from there, `tidelog down`
/// stops them.
pub async fn start(dir: &Path, shape: Shape, server: &Path, seconds: u64) -> Result<ReadyCluster> {
    start_with(dir, shape, server, &[], seconds).await
}

/// As [`start`]. The nodes get more `flags`.
pub(crate) async fn start_with(
    dir: &Path,
    shape: Shape,
    server: &Path,
    flags: &[&str],
    seconds: u64,
) -> Result<ReadyCluster> {
    files::create_folder(dir)?;
    let _lock = files::lock_folder(dir)?;
    let mut layout = match Layout::load(dir)? {
        Some(layout) => layout,
        None => Layout::make(dir, shape.clone())?,
    };
    layout.check(&shape)?;

    let nodes: Vec<u64> = layout.nodes().collect();
    let mut started = Vec::new();
    loop {
        for node in &nodes {
            if layout.process(*node).running()?.is_none() {
                start_node(&layout, *node, server, flags)?;
                started.push(*node);
            }
        }
        match ready::wait(&layout, &nodes, seconds).await {
            // The process was already ending when this call began. Start the node once.
            Err(CliError::NodeEnded { node, .. }) if !started.contains(&node) => {}
            ready => break ready?,
        }
    }

    layout.set_formed()?;
    layout.keep_server(server)?;
    Ok(ReadyCluster { layout, started })
}

/// Stops all nodes of the cluster in `dir` at the same time.
///
/// With `force`, it kills nodes that still run after `seconds`. The result shows whether all nodes
/// have stopped. It fails only if a process cannot be signalled or watched.
pub(crate) async fn stop(dir: &Path, seconds: u64, force: bool) -> Result<Vec<(u64, StopOutcome)>> {
    let layout = Layout::existing(dir)?;
    let _lock = files::lock_folder(layout.dir())?;
    let mut signalled = Vec::new();
    for node in layout.nodes() {
        signalled.push((node, layout.process(node).signal(StopMethod::Graceful)?.is_some()));
    }

    let deadline = tokio::time::Instant::now() + Duration::from_secs(seconds);
    let mut stopped = Vec::new();
    for (node, was_running) in signalled {
        let process = layout.process(node);
        let left = deadline.saturating_duration_since(tokio::time::Instant::now());
        let outcome = if !was_running {
            match process.is_unrecorded()? {
                true => StopOutcome::Unrecorded,
                false => StopOutcome::NotRunning,
            }
        } else if process.ended_within(left).await? {
            StopOutcome::Gracefully
        } else if force {
            process.signal(StopMethod::Kill)?;
            match process.ended_within(Duration::from_secs(KILL_SECONDS)).await? {
                true => StopOutcome::Killed,
                false => StopOutcome::StillRunning,
            }
        } else {
            StopOutcome::StillRunning
        };
        stopped.push((node, outcome));
    }
    Ok(stopped)
}

/// Stops all nodes of a temporary cluster, if necessary by force.
pub async fn clear(dir: &Path) -> Result<()> {
    match stop(dir, STOP_SECONDS, true).await {
        Err(CliError::NoCluster { .. } | CliError::NotLocal { .. }) => Ok(()),
        stopped => check_stopped(&stopped?, STOP_SECONDS),
    }
}

/// Sends SIGKILL to all nodes of the cluster in `dir`, and returns their processes. No node starts before its cluster exists.
pub(crate) fn kill_all(dir: &Path) -> Result<Vec<Identity>> {
    let Some(layout) = Layout::load(dir)? else { return Ok(Vec::new()) };
    let folders: Vec<_> = layout.nodes().map(|node| layout.node_folder(node)).collect();
    kill_all_in(&folders)
}

/// Fails if nodes still run `seconds` after [`stop`] was called.
pub(crate) fn check_stopped(stopped: &[(u64, StopOutcome)], seconds: u64) -> Result<()> {
    let running = stopped.iter().filter(|(_, stopped)| *stopped == StopOutcome::StillRunning);
    let running: Vec<String> = running.map(|(node, _)| node.to_string()).collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(CliError::StillRunning { seconds, nodes: running.join(", ") })
}

/// What a restart waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartGoal {
    Ready,
    /// The node answers, although it may not be ready.
    Answering,
}

/// Stops one node, starts it again, and waits for it.
pub(crate) async fn restart_node(
    dir: &Path,
    node: u64,
    ending: StopMethod,
    until: RestartGoal,
    server: &Path,
    seconds: u64,
) -> Result<StopOutcome> {
    let _lock = files::lock_folder(Layout::existing(dir)?.dir())?;
    let mut layout = Layout::existing(dir)?;
    layout.check_node(node)?;

    let process = layout.process(node);
    let stopped = match (process.signal(ending)?, ending) {
        (None, _) => StopOutcome::NotRunning,
        (Some(_), StopMethod::Graceful) => StopOutcome::Gracefully,
        (Some(_), StopMethod::Kill) => StopOutcome::Killed,
    };
    process.end(seconds).await?;
    start_node(&layout, node, server, &[])?;
    match until {
        RestartGoal::Ready => ready::wait(&layout, &[node], seconds).await?,
        RestartGoal::Answering => ready::wait_for_answer(&layout, node, seconds).await?,
    }

    layout.keep_server(server)?;
    Ok(stopped)
}

/// Starts one node, with more `flags`.
///
/// Only a cluster that was never ready may format data directories. If a directory is emptied
/// later, its node must not return as a voter that has lost its votes. A node that joins asks the
/// other members, but without `--join`: it may have got records, and lost its volume since.
pub(super) fn start_node(layout: &Layout, node: u64, server: &Path, flags: &[&str]) -> Result<()> {
    // A node of a copy would take the place of a node that is down in the original.
    layout.nodes().try_for_each(|node| layout.process(node).check_original())?;
    let mut arguments = NODE_ARGUMENTS.to_vec();
    arguments.extend(flags);

    let peers = layout.peers();
    if layout.is_joining(node) {
        // Its configuration may be older than the current members, so name them here.
        arguments.extend(["--peers", &peers]);
    } else if !layout.is_formed() {
        arguments.push("--bootstrap");
    } else {
        arguments.push("--resume");
    }
    layout.process(node).start(server, &arguments).map(|_| ())
}
