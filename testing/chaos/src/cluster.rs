//! Starts and stops a cluster of real `tidelogd` processes in one folder.
//!
//! ```text
//! DIR/tls/            certificates of the authority, of each node, and of the client
//! DIR/client.toml     client profile, for `tidelog --profile`
//! DIR/node-N/         config.toml, log, data/
//! ```
//! The nodes are child processes and end with this process. Checkpoints and segments are small, so
//! that even a short run creates many.
//!
//! `tidelog up` (`tools/src/local`) has the same folders, but cannot serve here. Its nodes outlive
//! the command, so nobody learns their exit status, which this test checks. They also share one
//! address, and the proxy needs one for each node.
//!
//! Not here: the faults (`crate::faults`).

mod layout;
mod process;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use tidelog_client::{Client, ClientOptions, Profile};
use tidelog_tools::admin::Page;
use tokio::time::Instant;

pub(crate) use layout::{Layout, new_authority};
pub(crate) use process::{Node, ProcessSignal};

use crate::error::{ChaosError, Result};

/// Timeout until a node is ready, including elections on a busy machine.
const READY: Duration = Duration::from_secs(90);
/// Timeout for a clean shutdown.
const STOP: Duration = Duration::from_secs(40);
/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// Creates a new cluster together with the other initial nodes.
    Bootstrap,
    /// Joins an existing cluster with an empty data directory.
    Join,
    /// Continues with its existing data directory.
    Resume,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    /// Files and addresses of the cluster.
    pub(crate) layout: Layout,
    server: PathBuf,
    nodes: BTreeMap<u64, Node>,
    /// Reports about nodes that exited unexpectedly or did not shut down cleanly.
    ended: Vec<String>,
}

impl Cluster {
    /// A cluster without running nodes.
    pub(crate) fn new(layout: Layout, server: &Path) -> Self {
        Self { layout, server: server.to_owned(), nodes: BTreeMap::new(), ended: Vec::new() }
    }

    /// Starts a stopped node without waiting for it.
    pub(crate) fn start(&mut self, node: u64, mode: StartMode) -> Result<()> {
        let folder = self.layout.folder(node);
        let process = Node::start(node, &self.server, &folder, mode)?;
        self.nodes.insert(node, process);
        Ok(())
    }

    /// Starts `nodes` and waits until all are ready.
    pub(crate) async fn start_all(&mut self, nodes: &[u64], mode: StartMode) -> Result<()> {
        for node in nodes {
            self.start(*node, mode)?;
        }
        self.ready(nodes).await
    }

    /// Waits until `node` reports that it is ready, without a timeout.
    pub(crate) async fn reports_ready(&self, node: u64) {
        while self.ask_ready(node).await.is_err() {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Waits until all `nodes` report that they are ready.
    ///
    /// # Errors
    /// [`ChaosError::Late`], or [`ChaosError::Ended`] if one of them has exited.
    pub(crate) async fn ready(&mut self, nodes: &[u64]) -> Result<()> {
        let deadline = Instant::now() + READY;
        for node in nodes {
            loop {
                self.check_running(*node)?;
                let said = match self.ask_ready(*node).await {
                    Ok(()) => break,
                    Err(said) => said,
                };
                if Instant::now() > deadline {
                    let what = format!("node {node} is ready; last answer: {said}");
                    return Err(ChaosError::Late { what, seconds: READY.as_secs() });
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Returns the reason as an error if `node` is not ready.
    async fn ask_ready(&self, node: u64) -> Result<(), String> {
        let page = Page::get(self.layout.admin(node), "/readyz").await.map_err(|error| error.to_string())?;
        if page.is_ok { Ok(()) } else { Err(page.body) }
    }

    /// Process id of a running node.
    pub(crate) fn process(&self, node: u64) -> Option<u32> {
        self.nodes.get(&node).and_then(Node::number)
    }

    fn check_running(&mut self, node: u64) -> Result<()> {
        match self.nodes.get_mut(&node).map(Node::status) {
            Some(Ok(None)) => Ok(()),
            Some(Ok(Some(status))) => {
                let (status, last_lines) = (status.to_string(), self.layout.last_lines(node));
                Err(ChaosError::Ended { node, status, last_lines })
            }
            Some(Err(error)) => Err(error),
            None => {
                Err(ChaosError::Ended { node, status: "never started".to_owned(), last_lines: String::new() })
            }
        }
    }

    /// Ends the processes of `nodes` at once and waits for their exit. Reports processes that had
    /// already exited, and those that did not shut down cleanly.
    ///
    /// # Errors
    /// [`ChaosError::Signal`]; [`ChaosError::Late`] for a process that does not shut down. All
    /// other processes are still ended.
    pub(crate) async fn end(&mut self, nodes: &[u64], how: ProcessSignal) -> Result<()> {
        for node in nodes {
            match self.status(*node)? {
                None => self.signal(*node, how)?,
                Some(status) => {
                    self.nodes.remove(node);
                    if how != ProcessSignal::PowerCut {
                        self.note(*node, &format!("exited unexpectedly ({status})"));
                    }
                }
            }
        }
        let mut outcome = Ok(());
        for node in nodes {
            // A second signal would interrupt the shutdown.
            outcome = outcome.and(self.gone(*node, how).await);
        }
        outcome
    }

    /// Waits until a process has exited after a signal.
    async fn gone(&mut self, node: u64, how: ProcessSignal) -> Result<()> {
        let Some(mut process) = self.nodes.remove(&node) else { return Ok(()) };
        if let Some(status) = process.ended_within(STOP).await? {
            if how == ProcessSignal::Terminate && !status.success() {
                self.note(node, &format!("did not shut down cleanly ({status})"));
            }
            return Ok(());
        }
        process.signal(ProcessSignal::Kill)?;
        process.ended_within(STOP).await?;
        Err(ChaosError::Late {
            what: format!("node {node} shuts down after SIGTERM"),
            seconds: STOP.as_secs(),
        })
    }

    /// Pauses or continues the process of a node.
    pub(crate) fn signal(&mut self, node: u64, how: ProcessSignal) -> Result<()> {
        self.nodes.get_mut(&node).map_or(Ok(()), |process| process.signal(how))
    }

    /// Exit status of a node's process. `None` if it is running or was never started.
    fn status(&mut self, node: u64) -> Result<Option<ExitStatus>> {
        self.nodes.get_mut(&node).map_or(Ok(None), Node::status)
    }

    /// Restarts nodes that exited unexpectedly, and reports them. This is a violation, but the run
    /// continues to show its consequences. Only `excused` may have exited.
    pub(crate) fn revive(&mut self, when: &str, excused: Option<u64>) -> Result<()> {
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            let Some(status) = self.status(node)? else { continue };
            if excused != Some(node) {
                self.note(node, &format!("exited unexpectedly {when} ({status})"));
            }
            self.start(node, StartMode::Resume)?;
        }
        Ok(())
    }

    fn note(&mut self, node: u64, what: &str) {
        let lines = self.layout.last_lines(node);
        self.ended.push(format!("node {node} {what}; last lines of its log:\n{lines}"));
    }

    /// The reports about unexpected exits.
    pub(crate) fn ended(&self) -> &[String] {
        &self.ended
    }

    /// A client of this cluster.
    ///
    /// # Errors
    /// [`ChaosError::Client`] if the profile cannot be read.
    pub(crate) fn client(&self) -> Result<Client> {
        let profile = Profile::load(&self.layout.profile())?;
        Ok(Client::new(profile, ClientOptions::default())?)
    }

    pub(crate) async fn stop_all(&mut self) -> Result<()> {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        self.end(&nodes, ProcessSignal::Terminate).await
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "writes a fake server")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use fastrand::Rng;

    use super::*;

    /// Regression test. The run ignored the exit status of the processes that it ended. So it
    /// accepted a node that had crashed just before, and one that lost its disk during the
    /// shutdown.
    #[tokio::test]
    async fn unexpected_exits_and_unclean_shutdowns_are_reported() {
        // Node 0 crashes after its start, node 1 fails during its shutdown, and node 2 works.
        const SERVER: &str = "#!/bin/sh\ncase $PWD in\n*node-0) echo runs; exit 7;;\n*node-1) trap 'exit 3' TERM;;\n\
             *node-2) trap 'exit 0' TERM;;\nesac\necho runs\nwhile :; do sleep 0.01; done\n";
        let folder = tempfile::tempdir().unwrap();
        let server = folder.path().join("server");
        fs::write(&server, SERVER).unwrap();
        fs::set_permissions(&server, Permissions::from_mode(0o755)).unwrap();
        let layout =
            Layout::make(folder.path(), 3, 0, None, &mut Rng::with_seed(std::process::id().into())).unwrap();
        let mut cluster = Cluster::new(layout, &server);
        let nodes = [0, 1, 2];
        for how in [ProcessSignal::Kill, ProcessSignal::PowerCut, ProcessSignal::Terminate] {
            for node in nodes {
                fs::write(cluster.layout.folder(node).join("log"), "").unwrap();
                cluster.start(node, StartMode::Resume).unwrap();
            }
            while cluster.status(0).unwrap().is_none()
                || nodes.iter().any(|node| cluster.layout.last_lines(*node).is_empty())
            {
                tokio::time::sleep(LOOK_EVERY).await;
            }
            cluster.end(&nodes, how).await.unwrap();
        }
        let ended: Vec<_> = cluster.ended().iter().filter_map(|note| note.split(';').next()).collect();
        let crashed = "node 0 exited unexpectedly (exit status: 7)";
        let stopped = "node 1 did not shut down cleanly (exit status: 3)";
        assert_eq!(ended, [crashed, crashed, stopped], "a power failure excuses every exit status");
    }
}
