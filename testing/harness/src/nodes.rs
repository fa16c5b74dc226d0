//! Nodes that are child processes of a test. The test chooses their flags, and learns their exit status.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};

use rustix::process::{Resource, Rlimit, Signal, WaitId, WaitIdOptions, prlimit, waitid};
use serde_json::Value;
use tidelog_testkit::{TIMEOUT, eventually_async};
use tidelog_tools::local::{Layout, Page};

use crate::{Ports, Process, Sandbox, Tuning, program};

/// Runs `tidelogd` until it exits.
pub async fn run(arguments: &[&str]) -> Output {
    let mut command = Command::new(program("tidelogd"));
    Tuning::Failovers.apply(command.args(arguments));
    let output = tokio::process::Command::from(command).kill_on_drop(true).output();
    tokio::time::timeout(TIMEOUT, output).await.expect("tidelogd ends").unwrap()
}

/// A running `tidelogd`. Dropping it kills the process.
pub struct Node {
    process: Process,
    /// Its address for native clients.
    pub native: SocketAddr,
    /// Its address for admin HTTP.
    pub admin: SocketAddr,
    log: PathBuf,
    /// The ports of a node that belongs to no [`Cluster`].
    ports: Option<Ports>,
}

impl Node {
    /// Starts a cluster of one node with `more` flags, and waits until it is ready.
    pub async fn alone(data: &Path, more: &[&str]) -> Self {
        let ports = Ports::reserve();
        let base_port = ports.first().to_string();
        let mut node = Self::start(data, &[&["--base-port", base_port.as_str()], more].concat()).await;
        node.ports = Some(ports);
        node
    }

    /// As [`Self::alone`], on the ports that the `flags` name.
    pub async fn start(data: &Path, flags: &[&str]) -> Self {
        let log = data.with_extension("log");
        // The process inherits the ignored signal. So a write above the limit of the file size
        // fails instead of ending the process, see `Node::refuse_writes`.
        let mut command = Command::new("sh");
        command.args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\""]).arg(program("tidelogd"));
        command.arg("--data-dir").arg(data).args(flags).stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::options().create(true).append(true).open(&log).unwrap());

        let node = Self::spawn(command, Tuning::Alone, data, log).await;
        node.ready().await;
        node
    }

    /// Starts the process, and waits until it has written its addresses.
    async fn spawn(mut command: Command, tuning: Tuning, data: &Path, log: PathBuf) -> Self {
        tuning.apply(&mut command);
        // So the budgets do not depend on this machine.
        command.env("TIDELOG_LIMITS_MEMORY", "2GiB");

        let mut process = Process::spawn(&mut command).unwrap();
        let addresses = eventually_async("the node writes its addresses", async || {
            if let Some(status) = process.status().unwrap() {
                panic!("the node has ended with {status}: {}", std::fs::read_to_string(&log).unwrap());
            }

            let addresses: Value =
                serde_json::from_slice(&std::fs::read(data.join("addresses.json")).ok()?).ok()?;
            (addresses.get("pid")?.as_u64()? == u64::from(process.id())).then_some(addresses)
        })
        .await;
        let address = |name: &str| addresses.get(name).and_then(Value::as_str).unwrap().parse().unwrap();
        Self { process, native: address("native"), admin: address("admin"), log, ports: None }
    }

    /// Waits until `/readyz` returns 200.
    pub async fn ready(&self) {
        eventually_async("the node is ready", async || match Page::get(self.admin, "/readyz").await {
            Ok(page) if page.is_ok => Ok(()),
            answer => Err(format!("{answer:?}\n{}", self.logged())),
        })
        .await;
    }

    /// Sends SIGKILL and waits for the exit.
    pub async fn kill(mut self) {
        self.signal(Signal::KILL);
        self.ended().await;
    }

    /// Sends a signal. After SIGSTOP, it waits until all threads have stopped: on a busy machine, some run on.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(self.process.pid()), options).unwrap();
        }
    }

    /// Sends SIGTERM and waits for the exit.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.ended().await
    }

    /// Lets every further write to a file fail, as on a broken disk. Only for a node without a [`Cluster`].
    pub fn refuse_writes(&self) {
        let limit = Rlimit { current: Some(1), maximum: Some(1) };
        prlimit(Some(self.process.pid()), Resource::Fsize, limit).unwrap();
    }

    /// Waits until the process exits.
    pub async fn ended(&mut self) -> ExitStatus {
        self.process.ended().await
    }

    /// The log of the process.
    pub fn logged(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }
}

/// The nodes of one cluster.
pub struct Cluster {
    /// The nodes that run.
    pub nodes: BTreeMap<u64, Node>,
    layout: Layout,
    tuning: Tuning,
    sandbox: Sandbox,
}

impl Cluster {
    /// Starts `count` new nodes, each with its own `flags`, and waits until all are ready.
    pub async fn start<'a>(count: u64, tuning: Tuning, flags: impl Fn(usize) -> Vec<&'a str>) -> Self {
        let sandbox = Sandbox::default();
        let layout = sandbox.create_cluster(count);
        let mut cluster = Self { nodes: BTreeMap::new(), layout, tuning, sandbox };
        for (place, node) in (0..count).enumerate() {
            cluster.start_node(node, &[vec!["--bootstrap"], flags(place)].concat()).await;
        }
        cluster.ready().await;
        cluster
    }

    /// Waits until all nodes that run are ready.
    pub async fn ready(&self) {
        for node in self.nodes.values() {
            node.ready().await;
        }
    }

    /// Starts a node that does not run. It may not be ready yet.
    pub async fn start_node(&mut self, node: u64, flags: &[&str]) {
        let files = self.layout.process(node);
        let mut command = files.command(&program("tidelogd")).unwrap();
        command.args(["--config", "config.toml"]).args(flags);
        let started = Node::spawn(command, self.tuning, &self.layout.data_dir(node), files.log()).await;
        self.nodes.insert(node, started);
    }

    /// The address of a node for Kafka clients.
    pub fn kafka(&self, node: u64) -> SocketAddr {
        self.layout.addresses(node).unwrap().kafka
    }

    /// The directory. Its folder `tls` has the certificate of a client.
    pub fn dir(&self) -> &Path {
        self.sandbox.path()
    }
}
