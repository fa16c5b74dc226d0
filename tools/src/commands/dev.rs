//! `tidelog dev`: a developer wants a broker that starts at once, needs no configuration, and leaves nothing behind.
//!
//! It is the cluster of `tidelog up`, tied to this command. The nodes sync as all nodes do.
//! 1. The command takes its ports and its directory, and starts a guard (`guard`).
//! 2. It starts the nodes with small files.
//! 3. It waits for a signal, or runs the user's command (`child`).
//! 4. It stops the nodes, and removes a temporary directory. If this command is killed, the guard does that.
//!
//! Not here: how other commands find the cluster ([`crate::profiles::dev`]).

mod child;
pub(crate) mod guard;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use clap::{Args, ValueHint};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use serde_json::json;

use super::local::server_program;
use crate::error::{CliError, Result};
use crate::files::{self, FolderLock};
use crate::local::{self, BlockClaim, Layout, Shape};
use crate::output::{Output, warn};
use crate::profiles::{self, NATIVE_PORT};
use crate::signals::next_signal;
use crate::values::Server;
use guard::{Guard, Leftovers};

/// The port that Kafka's clients try by default.
const KAFKA_PORT: u16 = 9092;
/// Time between two checks whether a node still runs.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// At most so many lines of its log are shown for a node that has ended.
const LOG_LINES: usize = 3;
/// They come from so many bytes at the end of the log.
const LOG_BYTES: u64 = 4 << 10;
/// A single node has no rival, so it need not wait before it elects itself.
const QUICK_ELECTION: [&str; 4] = [
    "--raft-tick-ms=5",
    "--raft-heartbeat-ticks=1",
    "--raft-election-ticks-min=2",
    "--raft-election-ticks-max=3",
];
/// The bytes of a path that would mean something else in a URL.
const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#');

#[derive(Debug, Args)]
pub(crate) struct Dev {
    /// Keeps the data in this directory, and continues with it the next time, on the same ports. Default: a temporary one.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(crate) dir: Option<PathBuf>,
    /// Number of nodes. Default: 1.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: Option<u64>,
    /// Port for Kafka clients. Node i uses K+i. Default: 9092, or a free one with a command or with `--base-port 0`.
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u16).range(1..=65_500))]
    kafka_port: Option<u16>,
    /// First port P for everything but Kafka: node i serves HTTP on P+10i+3. 0 chooses free ports. Default:
    /// 7400, or 0 with a command.
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(0..=65_300))]
    base_port: Option<u16>,
    #[command(flatten)]
    server: Server,
    /// A command to run while the cluster is ready, with its arguments.
    #[arg(last = true, value_name = "COMMAND", value_hint = ValueHint::CommandWithArguments)]
    command: Vec<OsString>,
}

pub(crate) async fn run(dev: Dev, output: &Output) -> Result<()> {
    // First, so that no signal ends the process while it has something to clean up.
    let interrupted = next_signal();
    let server = server_program(&dev.server, dev.dir.as_deref())?;
    let (shape, _claim) = dev.shape()?;
    let (leftovers, _lock) = take_directory(dev.dir.as_deref())?;

    match Guard::start(&leftovers) {
        Ok(guard) => {
            let served = Box::pin(serve(&dev, &leftovers.dir, shape, &server, interrupted, output)).await;
            let cleaned = leftovers.stop_and_remove().await;
            guard.dismiss();
            served.and(cleaned)
        }
        Err(error) => leftovers.stop_and_remove().await.and(Err(error)),
    }
}

impl Dev {
    /// The settings of the cluster, and the claim on its ports if it takes free ones. An existing cluster keeps what it has.
    fn shape(&self) -> Result<(Shape, Option<BlockClaim>)> {
        let asked = Shape {
            nodes: self.nodes,
            base_port: self.base_port,
            kafka_port: self.kafka_port,
            ..Shape::default()
        };

        if self.dir.as_deref().map(Layout::load).transpose()?.flatten().is_some() {
            return Ok((asked, None));
        }

        let nodes = self.nodes.unwrap_or(1);
        let base_port = self.base_port.unwrap_or(if self.command.is_empty() { NATIVE_PORT } else { 0 });
        let new = Shape { nodes: Some(nodes), has_small_files: true, ..asked };
        if base_port == 0 {
            let claim = BlockClaim::take(nodes)?;
            return Ok((Shape { base_port: Some(claim.base_port), ..new }, Some(claim)));
        }

        let kafka_port = self.kafka_port.or(self.command.is_empty().then_some(KAFKA_PORT));
        Ok((Shape { base_port: Some(base_port), kafka_port, ..new }, None))
    }
}

/// Creates the directory if needed, and locks it. It must have no running node, because the end of this command stops all nodes.
fn take_directory(named: Option<&Path>) -> Result<(Leftovers, FolderLock)> {
    let dir = named.map_or_else(|| files::scratch(&std::env::temp_dir(), "dev"), Path::to_owned);
    if named.is_none() {
        files::create_private_folder(&dir)?;
    }

    let lock = profiles::dev::lock(&dir)?;
    if Layout::load(&dir)?.is_some_and(|layout| layout.check_runs().is_ok()) {
        return Err(CliError::AlreadyRuns { dir });
    }
    Ok((Leftovers { dir: files::absolute(&dir)?, is_temporary: named.is_none() }, lock))
}

/// Starts the nodes, and returns when their time is over.
async fn serve(
    dev: &Dev,
    dir: &Path,
    shape: Shape,
    server: &Path,
    interrupted: impl Future<Output = std::io::Result<i32>>,
    output: &Output,
) -> Result<()> {
    let mut interrupted = pin!(interrupted);
    let existing = Layout::load(dir)?;
    existing.as_ref().map_or(Ok(()), Layout::check_ports).map_err(with_advice)?;
    let nodes = existing.map_or(shape.nodes, |layout| layout.nodes().count().try_into().ok());
    let flags = if nodes == Some(1) { QUICK_ELECTION.as_slice() } else { &[] };

    let starting = local::start_with(dir, shape, server, flags, dev.server.wait_seconds);
    let layout = tokio::select! {
        brought = starting => brought.map_err(with_advice)?.layout,
        _ = &mut interrupted => return Err(CliError::Interrupted),
    };
    let addresses = Addresses::of(&layout)?;

    if let Some((program, arguments)) = dev.command.split_first() {
        // Standard output belongs to the command.
        output.set_answered();
        let result = child::run(program, arguments, &addresses.variables(), interrupted).await;
        warn_of_ended_nodes(&layout, dev.dir.is_none());
        return result;
    }

    let is_found = profiles::dev::announce(dir).unwrap_or_else(|error| {
        warn(&format!("other commands will not find this cluster by themselves: {error}"));
        false
    });
    addresses.show(dir, dev.dir.is_none(), is_found, output);
    tokio::select! {
        signalled = interrupted => signalled.map(drop).map_err(|source| CliError::Runtime { source }),
        failure = all_nodes_ended(dir, dev.dir.is_none()) => Err(failure),
    }
}

/// A developer often has another broker on Kafka's port, and wants to keep it.
fn with_advice(error: CliError) -> CliError {
    let CliError::PortsTaken { first, last, .. } = error else { return error };
    let ports =
        if first == last { format!("port {first}") } else { format!("one of the ports {first} to {last}") };
    CliError::DevPortTaken { ports }
}

/// Completes when no node runs, and no command such as `restart-node` is about to start one.
async fn all_nodes_ended(dir: &Path, is_temporary: bool) -> CliError {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let layout = match Layout::existing(dir) {
            Ok(layout) => layout,
            Err(error) => return error,
        };
        let is_stopped = || matches!(layout.check_runs(), Err(CliError::ClusterStopped { .. }));
        if is_stopped() && matches!(files::is_locked(dir), Ok(false)) && is_stopped() {
            return ended(&layout, layout.nodes().next().unwrap_or(0), is_temporary);
        }
    }
}

/// The command may not notice that a node has crashed, and its log is about to be removed.
fn warn_of_ended_nodes(layout: &Layout, is_temporary: bool) {
    for node in layout.nodes().filter(|node| matches!(layout.process(*node).running(), Ok(None))) {
        warn(&ended(layout, node, is_temporary).to_string());
    }
}

/// Quotes the last lines of the log without those of level INFO. If none remains, it quotes the last line.
fn ended(layout: &Layout, node: u64, is_temporary: bool) -> CliError {
    let log = layout.process(node).log();
    let text = files::tail(&log, LOG_BYTES).unwrap_or_default();
    let last = text.lines().skip(text.lines().count().saturating_sub(LOG_LINES));
    let mut lines: Vec<&str> = last.filter(|line| line.split_whitespace().nth(1) != Some("INFO")).collect();
    if lines.is_empty() {
        lines.extend(text.lines().next_back());
    }

    let advice = if is_temporary {
        "repeat with --dir to keep the whole log".to_owned()
    } else {
        format!("the whole log is {}", log.display())
    };
    CliError::DevNodeEnded { node, last_lines: lines.join(" | "), advice }
}

/// How clients reach the cluster.
struct Addresses {
    /// Those of all nodes, separated by commas.
    kafka: String,
    /// The URL of the first node.
    http: String,
    profile: PathBuf,
}

impl Addresses {
    fn of(layout: &Layout) -> Result<Self> {
        let nodes = layout.nodes().map(|node| layout.addresses(node)).collect::<Result<Vec<_>>>()?;
        let kafka: Vec<String> = nodes.iter().map(|node| node.kafka.to_string()).collect();
        let http = nodes.first().map(|node| format!("http://{}", node.admin)).unwrap_or_default();
        Ok(Self { kafka: kafka.join(","), http, profile: layout.profile() })
    }

    /// The URL for the Rust client.
    fn url(&self) -> String {
        format!("file://{}", percent_encode(self.profile.as_os_str().as_encoded_bytes(), NOT_IN_URL))
    }

    fn variables(&self) -> [(&'static str, OsString); 4] {
        [
            ("KAFKA_BOOTSTRAP_SERVERS", self.kafka.clone().into()),
            ("TIDELOG_HTTP_URL", self.http.clone().into()),
            ("TIDELOG_URL", self.url().into()),
            ("TIDELOG_PROFILE", self.profile.clone().into()),
        ]
    }

    fn show(&self, dir: &Path, is_temporary: bool, is_found: bool, output: &Output) {
        let Self { kafka, http, profile } = self;
        let url = self.url();
        let fate = if is_temporary { "removed at the end" } else { "kept" };
        let commands = if is_found {
            "`tidelog channel list` and the others find this cluster".to_owned()
        } else {
            format!("export TIDELOG_PROFILE={}", profile.display())
        };
        let lines = [
            "tidelog is ready. Ctrl-C stops it.".to_owned(),
            format!("  Kafka clients     {kafka}"),
            format!("  HTTP and console  {http}"),
            format!("  Rust client       {url}"),
            format!("  commands          {commands}"),
            format!("  data              {} ({fate})", dir.display()),
        ];

        let json = json!({
            "bootstrap_servers": kafka, "http": http, "url": url, "profile": profile.display().to_string(),
            "dir": dir.display().to_string(), "temporary": is_temporary
        });
        output.show(&lines.join("\n"), &json);
    }
}
