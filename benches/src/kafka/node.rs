//! The measured node: a real `tidelogd` process, as `tidelog up` starts it.
//!
//! Dropping [`Node`] stops it: at the end of a run, after an error or a panic, and after Ctrl-C. If this
//! process is killed, the node keeps running until `tidelog down` is called on its folder.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tidelog_client::{Client, ClientOptions, NewChannel, ProducerOptions, Profile};
use tidelog_tools::local::{self, Shape};
use tidelog_tools::measure::usage;
use tidelog_tools::signals::interrupted;
use tidelog_wire::ids::NodeId;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::new_folder;

/// Longest time without progress while the node starts.
const START_SECONDS: u64 = 60;
/// Beginnings of the variables that cargo sets for a benchmark only. Build scripts of dependencies read
/// them, so a build with them would compile these dependencies again each time.
const OF_THIS_PACKAGE: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// Builds the programs in the release profile, below `target`. Returns the path of `tidelogd`.
pub(super) fn build(target: &Path) -> Result<PathBuf> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .args(["build", "--release", "--locked", "--bins"])
        .args(["-p", "tidelogd", "-p", "tidelog-tools"])
        .args(["--message-format", "json-render-diagnostics", "--manifest-path"])
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .arg("--target-dir")
        .arg(target)
        .stderr(Stdio::inherit());

    for (name, _) in std::env::vars_os() {
        if OF_THIS_PACKAGE.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }

    let built = cargo.output().context("run cargo")?;
    ensure!(built.status.success(), "run {cargo:?}: {}", built.status);
    let messages = serde_json::Deserializer::from_slice(&built.stdout).into_iter::<serde_json::Value>();
    let mut programs =
        messages.filter_map(|message| message.ok()?.get("executable")?.as_str().map(PathBuf::from));
    programs.find(|path| path.ends_with("tidelogd")).context("cargo has built no tidelogd")
}

pub(super) struct Node {
    /// A native client, which all callers share.
    pub(super) client: Client,
    pub(super) profile: Profile,
    pub(super) kafka: SocketAddr,
    pub(super) pid: u32,
    pub(super) host: Host,
}

/// The folder of the node, and the runtime of its clients.
pub(super) struct Host {
    pub(super) runtime: Runtime,
    folder: TempDir,
    /// Ends at a signal that would otherwise end this process, and leave the node running.
    signal: JoinHandle<std::io::Result<()>>,
}

impl Host {
    fn new(parent: &Path) -> Result<Self> {
        let runtime = Runtime::new().context("start a runtime")?;
        let signal = {
            let _inside = runtime.enter();
            tokio::spawn(interrupted())
        };
        Ok(Self { runtime, folder: new_folder(parent)?, signal })
    }

    fn check_signals(&self) -> Result<()> {
        ensure!(!self.signal.is_finished(), "stopped by a signal");
        Ok(())
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if let Err(error) = self.runtime.block_on(local::clear(self.folder.path())) {
            // The folder stays: the command that the message names needs it.
            self.folder.disable_cleanup(true);
            eprintln!(
                "the node may still run; `tidelog down --force --dir {}`: {error}",
                self.folder.path().display()
            );
        }
    }
}

impl Node {
    /// Starts `server` with its data below `parent`. It is ready on return.
    pub(super) fn start(server: &Path, parent: &Path) -> Result<Self> {
        let host = Host::new(parent)?;
        let shape = Shape { nodes: Some(1), ..Shape::default() };
        let layout =
            host.runtime.block_on(local::start(host.folder.path(), shape, server, START_SECONDS))?.layout;
        let profile = Profile::load(&layout.profile())?;
        let client =
            host.runtime.block_on(async { Client::new(profile.clone(), ClientOptions::default()) })?;
        let pid = host.runtime.block_on(client.admin().node_status(NodeId(0), false))?.pid;
        Ok(Self { client, profile, kafka: layout.addresses(0)?.kafka, pid, host })
    }

    /// Creates a channel and waits until it takes records.
    pub(super) fn create(&self, name: &str, partitions: u32) -> Result<()> {
        let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
        let created = self.host.runtime.block_on(async {
            self.client.admin().create_channel(new).await?;
            self.client.producer(name, ProducerOptions::default()).await
        });
        created.map(drop).context(format!("make the channel {name}"))
    }

    /// Makes the system write everything to the disk. Fails after a signal, which ends the run.
    pub(super) fn settle(&self) -> Result<()> {
        self.host.check_signals()?;
        rustix::fs::sync();
        Ok(())
    }

    /// Files and connections that the node has open.
    pub(super) fn open_files(&self) -> Result<usize> {
        usage::open_files(self.pid).context("ask for the open files of the node")
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, getpid, kill_process};
    use tidelog_testkit::eventually;

    use super::*;

    /// A signal ended the benchmark at once, and the nodes kept running.
    #[test]
    fn a_signal_ends_the_run_and_not_the_process() {
        let host = Host::new(&std::env::temp_dir()).unwrap();
        host.check_signals().unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        eventually("the signal arrives", || host.check_signals().is_err());
    }
}
