//! One running cluster with its store, its clients and its command line.

#![expect(clippy::disallowed_methods, reason = "writes the file with a password")]

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tidelog_client::{Client, ClientOptions, Profile};
use tidelog_tls::Authority;
use tidelog_tools::files::failed;
use tidelog_tools::local::Layout;
use tokio::process::Child;

use super::kafka::{Kafka, retry};
use super::plan::{Feature, Plan};
use super::store::Store;
use crate::cluster::{Cluster, ProcessSignal, Setup, StartMode};
use crate::error::{ChaosError, Result};
use crate::keys::CONTROL;
use crate::run::RunFlags;

/// Longest run of a command.
const COMMAND_MAX: Duration = Duration::from_secs(180);
/// Settings of every node. Slow ticks save processor time, and avoid elections on a busy machine. No disk gets full here, and a
/// small reserve shortens the search for plain records.
const SETTINGS: [&str; 3] = ["--segment-bytes=64KiB", "--raft-tick-ms=50", "--disk-reserve=1MiB"];

/// A command that has ended.
#[derive(Debug)]
pub(super) struct CommandOutput {
    pub(super) code: Option<i32>,
    stdout: Vec<u8>,
    stderr: String,
}

impl CommandOutput {
    pub(super) async fn of(child: Child) -> Result<Self> {
        let late = |_| ChaosError::Late { what: "a command ends".to_owned(), seconds: COMMAND_MAX.as_secs() };
        let output = tokio::time::timeout(COMMAND_MAX, child.wait_with_output()).await.map_err(late)?;
        let output = output.map_err(|source| ChaosError::Start { path: "tidelog".into(), source })?;
        let stderr = String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ");
        Ok(Self { code: output.status.code(), stdout: output.stdout, stderr })
    }

    /// Its result, if it has printed one.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.stdout).ok()
    }

    /// Its exit code and its errors.
    pub(super) fn text(&self) -> String {
        let code = self.code.map_or_else(|| "a signal".to_owned(), |code| format!("exit code {code}"));
        format!("{code} {}", self.stderr)
    }

    /// The violation if this is a backup that had no reason to fail.
    pub(super) fn failed_backup(&self) -> ChaosError {
        ChaosError::broken(format!("a backup failed without a reason: {}", self.text()))
    }
}

/// The output of `tidelog backup list --json`.
#[derive(Debug, Deserialize)]
pub(super) struct BackupList {
    cluster: String,
    pub(super) backups: Vec<ListedBackup>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ListedBackup {
    pub(super) name: String,
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) cluster: Cluster,
    dir: PathBuf,
    pub(super) nodes: Vec<u64>,
    pub(super) client: Client,
    pub(super) kafka: Kafka,
    pub(super) store: Store,
    /// Name of the cluster in the archive.
    pub(super) name: String,
}

impl Site {
    /// Bootstraps a cluster, and waits until it is ready.
    pub(super) async fn start(
        place: RunFlags,
        nodes: u64,
        flags: Vec<String>,
        plan: &Plan,
        ports: Range<u16>,
        authority: &Authority,
        store: Store,
    ) -> Result<Self> {
        let RunFlags { dir, server, .. } = place;
        let mut setup = Setup { ports, ..Setup::new(nodes, &SETTINGS) };
        setup.flags.push(format!("--archive-url={}", store.url()));
        setup.flags.extend(flags);
        setup.flags.extend(plan.flags().flat_map(|(_, flags)| flags).map(|flag| (*flag).to_owned()));

        let mut cluster = Cluster::create(&dir, &server, authority, setup)?;
        if plan.has(Feature::RaftVolume) {
            cluster.add_raft_volumes()?;
        }
        if plan.has(Feature::SlowLink) && nodes > 1 {
            cluster.start_relays()?;
        }
        if plan.has(Feature::WrongClock) || plan.has(Feature::ClockJump) {
            cluster.allow_wrong_clocks(&dir).await?;
        }

        let nodes: Vec<u64> = (0..nodes).collect();
        let (open, login) = nodes.iter().map(|node| cluster.kafka(*node)).collect::<Result<_>>()?;
        let client = client(&cluster.layout)?;
        let kafka = Kafka { marker: CONTROL, open, login };
        cluster.start_all(&nodes, StartMode::Bootstrap).await?;

        let mut site = Self { cluster, dir, nodes, client, kafka, store, name: String::new() };
        site.name = site.ask::<BackupList>(&["backup", "list"]).await?.cluster;
        Ok(site)
    }

    /// Waits until the cluster has no change of members in progress.
    pub(super) async fn settle(&self) -> Result<()> {
        retry("finishes its changes of members", async || {
            let status: serde_json::Value =
                self.ask(&["cluster", "status"]).await.map_err(|error| error.to_string())?;
            let changes = status.get("in_progress").and_then(serde_json::Value::as_array);
            changes.is_some_and(Vec::is_empty).then_some(()).ok_or_else(|| format!("{changes:?}"))
        })
        .await
    }

    /// Starts stopped nodes, and waits until all nodes are ready.
    pub(super) async fn resume(&mut self, nodes: &[u64]) -> Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.start(*node, StartMode::Resume))?;
        self.client = client(&self.cluster.layout)?;
        self.cluster.ready(&self.nodes).await
    }

    /// Kills all nodes. Fails if a node has ever exited by itself.
    pub(super) async fn kill(&mut self) -> Result<()> {
        self.cluster.end(&self.nodes, ProcessSignal::Kill).await?;
        while let Some((_, relay)) = self.cluster.relays.pop_first() {
            relay.stop().await;
        }
        match self.cluster.ended() {
            [] => Ok(()),
            ended => Err(ChaosError::Broken { violations: ended.to_vec() }),
        }
    }

    pub(super) async fn run(&self, arguments: &[&str]) -> Result<CommandOutput> {
        CommandOutput::of(self.cluster.spawn(arguments)?).await
    }

    /// Repeats a command until it succeeds, and returns its result.
    pub(super) async fn ask<T: DeserializeOwned>(&self, arguments: &[&str]) -> Result<T> {
        retry(&format!("answers `tidelog {}`", arguments.join(" ")), async || {
            let ran = self.run(arguments).await.map_err(|error| error.to_string())?;
            ran.json().filter(|_| ran.code == Some(0)).ok_or_else(|| ran.text())
        })
        .await
    }

    pub(super) async fn set_password(&self, user: &str, password: &str) -> Result<()> {
        let path = self.dir.join("password");
        let file = path.to_string_lossy().into_owned();
        std::fs::write(&path, password).map_err(failed(&path, "write it"))?;
        self.ask::<serde_json::Value>(&["user", "set", user, "--password-file", &file]).await.map(drop)
    }
}

/// A client that tolerates a busy machine, and sends few packets while it is idle.
fn client(layout: &Layout) -> Result<Client> {
    let options = ClientOptions {
        silence: Duration::from_secs(3),
        connect_timeout: Duration::from_secs(3),
        keep_alive: Duration::from_millis(500),
        idle: Duration::from_secs(10),
        ..ClientOptions::default()
    };
    Ok(Client::new(Profile::load(&layout.profile())?, options)?)
}
