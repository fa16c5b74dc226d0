//! A cluster that a test operates only with commands, as a user does.
//!
//! On a busy machine an election may happen at any time, a replica may be behind, and a node may
//! answer late. So a test never relies on a single look at the cluster. It waits until the cluster
//! shows what the test is about, and repeats a command as a user would.

mod profile;
mod running;
mod terminal;

use std::ops::Deref;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tidelog_testkit::eventually;
use toml::Table;

pub use profile::{Profile, leader_of};
pub use running::{Follower, Producer};
pub use terminal::Terminal;

use crate::process::has_ended;
use crate::{Sandbox, Tuning, program};

/// The command line.
pub fn tidelog() -> Command {
    let mut command = Command::new(program("tidelog"));
    // No test may reach the cluster that the developer has selected.
    command.env_remove("TIDELOG_PROFILE").env("XDG_CONFIG_HOME", "/nonexistent").stdin(Stdio::null());
    command
}

/// The server, with small files and without output, for a node that a test starts by hand.
pub fn tidelogd() -> Command {
    let mut command = Command::new(program("tidelogd"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Tuning::Failovers.apply(&mut command);
    command
}

/// Runs `command` and returns its output, also after a failure.
pub fn output(command: &mut Command) -> Output {
    command.output().unwrap()
}

/// A cluster in a [`Sandbox`]. Dropping it kills the nodes, and the commands that still run.
pub struct Cluster {
    sandbox: Sandbox,
    profile: Profile,
    tuning: Tuning,
}

/// All commands for a profile are commands for its cluster.
impl Deref for Cluster {
    type Target = Profile;

    fn deref(&self) -> &Profile {
        &self.profile
    }
}

impl Cluster {
    /// Starts three nodes.
    pub fn start() -> Self {
        Self::of(3)
    }

    /// Starts so many nodes.
    pub fn of(nodes: u64) -> Self {
        Self::tuned(nodes, Tuning::for_nodes(nodes))
    }

    /// As [`Self::of`], with another tuning.
    pub fn tuned(nodes: u64, tuning: Tuning) -> Self {
        let cluster = Self::stopped(nodes, tuning);
        cluster.up();
        cluster
    }

    /// As [`Self::of`], with `keys` in the configuration of each node.
    pub fn configured(nodes: u64, keys: &str) -> Self {
        let cluster = Self::stopped(nodes, Tuning::for_nodes(nodes));
        cluster.configure(keys);
        cluster.up();
        cluster
    }

    /// As [`Self::of`], but `tidelog up` creates the files, with more `arguments`.
    pub fn with(nodes: u64, arguments: &[&str]) -> Self {
        let cluster = Self::empty(Tuning::for_nodes(nodes));
        let mut create = tidelog();
        create.args(["up", "--dir", cluster.text(), "--nodes", &nodes.to_string()]).args(arguments);
        // A server that exits at once leaves the files of a stopped cluster.
        create.args(["--base-port", &cluster.sandbox.base_port().to_string(), "--tidelogd", "/bin/false"]);

        let created = output(&mut create);
        assert!(cluster.dir().join("cluster.toml").exists(), "{created:?}");
        cluster.configure(&cluster.tuning.toml());
        cluster.json(&[&["up", "--dir", cluster.text()], arguments].concat());
        cluster
    }

    /// Starts the single node whose files `prepare` creates. It gets the directory and the base port.
    pub fn prepared(prepare: impl FnOnce(&Path, u16)) -> Self {
        let cluster = Self::empty(Tuning::Alone);
        prepare(cluster.dir(), cluster.sandbox.base_port());
        cluster.configure(&cluster.tuning.toml());
        cluster.up();
        cluster
    }

    /// Creates the files of a cluster. Starts no node.
    pub fn stopped(nodes: u64, tuning: Tuning) -> Self {
        let cluster = Self::empty(tuning);
        cluster.sandbox.create_cluster(nodes);
        cluster.configure(&tuning.toml());
        cluster
    }

    fn empty(tuning: Tuning) -> Self {
        let sandbox = Sandbox::default();
        Self { profile: Profile(sandbox.path().join("client.toml")), sandbox, tuning }
    }

    /// Sets `keys`, a text in TOML, in the configuration of each node. It counts from the next start.
    pub fn configure(&self, keys: &str) {
        let paths = (0..).map(|node| self.dir().join(format!("node-{node}/config.toml")));
        for path in paths.take_while(|path| path.exists()) {
            let text = std::fs::read_to_string(&path).unwrap();
            let mut config: Table = text.parse().unwrap();
            merge(&mut config, keys.parse().unwrap());
            // Commands recognize their files by the first comment.
            let comment = text.lines().find(|line| line.starts_with('#')).unwrap_or_default();
            std::fs::write(&path, format!("{comment}\n{config}")).unwrap();
        }
    }

    /// The directory as an argument.
    pub fn text(&self) -> &str {
        self.dir().to_str().unwrap()
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        self.sandbox.path()
    }

    /// The address of the first node for Kafka clients.
    pub fn kafka_address(&self) -> String {
        let properties = std::fs::read_to_string(self.dir().join("kafka.properties")).unwrap();
        let servers = properties.lines().find_map(|line| line.strip_prefix("bootstrap.servers=")).unwrap();
        servers.split(',').next().unwrap().to_owned()
    }

    /// Runs `tidelog up`, which starts the nodes that are down.
    #[track_caller]
    pub fn up(&self) -> Value {
        self.json(&["up", "--dir", self.text()])
    }

    /// Adds a node with the tuning of the others.
    #[track_caller]
    pub fn add_node(&self) -> Value {
        self.json(&["cluster", "add-node", "--dir", self.text(), "--tidelogd", &self.server("tuned", "")])
    }

    /// Writes a program for `--tidelogd`, and returns its path. It runs the shell commands of
    /// `prelude` in the folder of its node, and then the server with the tuning of this cluster.
    pub fn server(&self, name: &str, prelude: &str) -> String {
        let exports = self.tuning.variables().map(|(variable, value)| format!("export {variable}={value}\n"));
        let exports: String = exports.collect();
        let text =
            format!("#!/bin/sh\n{prelude}\n{exports}exec '{}' \"$@\"\n", program("tidelogd").display());
        let source = self.dir().join("script");
        std::fs::write(&source, text).unwrap();

        // Another process writes the program. If this one did, a command that another test starts at
        // the same time could keep the file open for a moment, and nothing could run it.
        let path = format!("{}/tidelogd-{name}", self.text());
        let installed = output(Command::new("install").args(["-m", "755"]).arg(&source).arg(&path));
        assert!(installed.status.success(), "{installed:?}");
        path
    }

    /// Stops all nodes gracefully.
    #[track_caller]
    pub fn down(&self) -> Value {
        self.json(&["down", "--dir", self.text()])
    }

    /// The log of `node`.
    pub fn log(&self, node: u64) -> String {
        std::fs::read_to_string(self.dir().join(format!("node-{node}/log"))).unwrap_or_default()
    }

    /// Kills the process of `node`, like a crash. When it returns, the process holds no files.
    pub fn kill(&self, node: u64) {
        self.end_with(node, Signal::KILL);
    }

    /// Signals the process of `node`, and waits until it has ended.
    pub fn end_with(&self, node: u64, signal: Signal) {
        let process = procfs::process::Process::new(self.pid(node).as_raw_pid()).unwrap();
        self.signal(node, signal);
        eventually("the node ends", || has_ended(&process));
    }

    /// Signals the process of `node`.
    pub fn signal(&self, node: u64, signal: Signal) {
        kill_process(self.pid(node), signal).unwrap();
    }

    /// The process that a command started for `node`.
    pub fn pid(&self, node: u64) -> Pid {
        let record = std::fs::read_to_string(self.dir().join(format!("node-{node}/process.toml"))).unwrap();
        let pid = record.lines().find_map(|line| line.strip_prefix("pid = ")).unwrap();
        Pid::from_raw(pid.parse().unwrap()).unwrap()
    }
}

/// Sets all keys of `changes`, and keeps the other keys of their tables.
fn merge(config: &mut Table, changes: Table) {
    for (name, change) in changes {
        match (config.get_mut(&name), change) {
            (Some(toml::Value::Table(table)), toml::Value::Table(changes)) => merge(table, changes),
            (_, value) => {
                config.insert(name, value);
            }
        }
    }
}
