//! A cluster of real processes for tests. The tests use only the commands, as a user does.
//!
//! On a busy machine an election may happen at any time, a replica may be behind, and a node may
//! answer late. So a test never relies on a single look at the cluster. It waits until the cluster
//! shows what the test is about, and repeats a command as a user would.

#![expect(
    clippy::disallowed_methods,
    reason = "a test reads its input and waits for real processes, with a limit"
)]

mod kafka;
mod ports;
mod profile;
mod terminal;

use std::io::{Read as _, Write as _};
use std::ops::Deref;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

pub(crate) use kafka::Kafka;
pub(crate) use ports::Ports;
pub(crate) use profile::Profile;
use rustix::process::{Pid, Signal, kill_process};
pub(crate) use terminal::Terminal;

use serde_json::Value;

/// Time limit for all conditions that tests wait for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The program under test.
pub(crate) fn tidelog() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidelog"));
    // No test may reach the cluster that the developer has selected.
    command.env_remove("TIDELOG_PROFILE").env("XDG_CONFIG_HOME", "/nonexistent").stdin(Stdio::null());
    command
}

/// Runs `command` and returns its output, also after a failure.
pub(crate) fn output(command: &mut Command) -> Output {
    command.output().unwrap()
}

/// The first 2,000 flights of 2013, one per line.
pub(crate) fn flights() -> Vec<u8> {
    let packed = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/data/flights-extract.csv.gz");
    let mut text = Vec::new();
    flate2::read::GzDecoder::new(std::fs::File::open(packed).unwrap()).read_to_end(&mut text).unwrap();
    let header = text.iter().position(|byte| *byte == b'\n').unwrap();
    text.split_off(header + 1)
}

/// The first `count` lines, and the rest.
pub(crate) fn split_lines(text: &[u8], count: usize) -> (&[u8], &[u8]) {
    let end = text.iter().enumerate().filter(|(_, byte)| **byte == b'\n').nth(count - 1).unwrap().0;
    text.split_at(end + 1)
}

/// A cluster in a temporary directory. Dropping it kills the nodes.
pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    ports: Ports,
    profile: Profile,
}

/// All commands for a profile are commands for its cluster.
impl Deref for Cluster {
    type Target = Profile;

    fn deref(&self) -> &Profile {
        &self.profile
    }
}

impl Cluster {
    /// Starts a cluster of three nodes.
    pub(crate) fn start() -> Self {
        Self::of(3)
    }

    /// Starts a cluster with `nodes` nodes.
    pub(crate) fn of(nodes: u64) -> Self {
        Self::with(nodes, &[])
    }

    /// As [`Self::of`], with more arguments for `up`.
    pub(crate) fn with(nodes: u64, arguments: &[&str]) -> Self {
        let (cluster, up) = Self::first_up(nodes, arguments);
        let errors = String::from_utf8_lossy(&up.stderr);
        assert!(up.status.success(), "{errors}{}", cluster.logs());
        cluster
    }

    /// Starts a cluster of three nodes with `keys` in the configuration of each.
    pub(crate) fn configured(keys: &str) -> Self {
        // A server that exits at once leaves the files of a stopped cluster.
        let (cluster, up) = Self::first_up(3, &["--tidelogd", "/bin/false"]);
        assert_eq!(up.status.code(), Some(1));
        cluster.configure(keys);
        cluster.up();
        cluster
    }

    /// Adds `keys` to the configuration of each node. The nodes must be stopped.
    pub(crate) fn configure(&self, keys: &str) {
        let paths = (0..).map(|node| self.dir().join(format!("node-{node}/config.toml")));
        for path in paths.take_while(|path| path.exists()) {
            let config = std::fs::read_to_string(&path).unwrap();
            std::fs::write(&path, format!("{config}\n{keys}")).unwrap();
        }
    }

    /// Starts the cluster whose files `prepare` creates. It gets the directory and the base port.
    pub(crate) fn prepared(prepare: impl FnOnce(&Path, u16)) -> Self {
        let cluster = Self::empty();
        prepare(cluster.dir(), cluster.ports.first());
        cluster.up();
        cluster
    }

    fn empty() -> Self {
        let (dir, ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
        Self { profile: Profile(dir.path().join("client.toml")), dir, ports }
    }

    fn first_up(nodes: u64, arguments: &[&str]) -> (Self, Output) {
        let cluster = Self::empty();
        let (nodes, base_port) = (nodes.to_string(), cluster.ports.first().to_string());
        let up = ["up", "--nodes", &nodes, "--dir", cluster.text(), "--base-port", &base_port];
        let up = output(tidelog().args(up).args(arguments));
        (cluster, up)
    }

    /// A cluster of three nodes that several tests use at the same time, each with its own
    /// channels. It ends with the last of them.
    pub(crate) fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.upgrade().unwrap_or_else(|| {
            let cluster = Arc::new(Self::start());
            *shared = Arc::downgrade(&cluster);
            cluster
        })
    }

    /// The directory as an argument.
    pub(crate) fn text(&self) -> &str {
        self.dir().to_str().unwrap()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs `tidelog up`, which starts the nodes that are down.
    pub(crate) fn up(&self) -> Value {
        let server = Path::new(env!("CARGO_BIN_EXE_tidelog")).with_file_name("tidelogd");
        assert!(server.exists(), "build the server first: cargo build --workspace --bins");
        self.json(&["up", "--dir", self.text()])
    }

    /// Stops all nodes gracefully.
    pub(crate) fn down(&self) -> Value {
        self.json(&["down", "--dir", self.text()])
    }

    /// The log of `node`.
    pub(crate) fn log(&self, node: u64) -> String {
        std::fs::read_to_string(self.dir().join(format!("node-{node}/log"))).unwrap_or_default()
    }

    /// Kills the process of `node`, like a crash. When it returns, the process holds no files.
    pub(crate) fn kill(&self, node: u64) {
        self.end_with(node, Signal::KILL);
    }

    /// Signals the process of `node`, and waits until it has ended.
    pub(crate) fn end_with(&self, node: u64, signal: Signal) {
        let process = procfs::process::Process::new(self.pid(node).as_raw_pid()).unwrap();
        self.signal(node, signal);
        // A killed process is a zombie as soon as its first thread has ended. The others may still run.
        while process.stat().is_ok_and(|stat| stat.state != 'Z' || stat.num_threads != 1) {
            std::thread::yield_now();
        }
    }

    /// Signals the process of `node`.
    pub(crate) fn signal(&self, node: u64, signal: Signal) {
        kill_process(self.pid(node), signal).unwrap();
    }

    /// The process that a command started for `node`.
    pub(crate) fn pid(&self, node: u64) -> Pid {
        pid_in(&self.dir().join(format!("node-{node}"))).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let down = ["down", "--force", "--wait-seconds", "0", "--dir", self.text()];
        // The test may have failed already, and a second panic would end all tests.
        drop(tidelog().args(down).output());
    }
}

/// The process that `tidelog` recorded in the folder of a node.
pub(crate) fn pid_in(folder: &Path) -> Option<Pid> {
    let record = std::fs::read_to_string(folder.join("process.toml")).ok()?;
    let pid = record.lines().find_map(|line| line.strip_prefix("pid = "))?;
    Pid::from_raw(pid.parse().ok()?)
}

/// A running `tidelog produce`.
pub(crate) struct Producer {
    child: Child,
}

impl Producer {
    /// Writes more input.
    pub(crate) fn feed(&mut self, lines: &[u8]) {
        self.child.stdin.as_mut().unwrap().write_all(lines).unwrap();
    }

    /// Closes the input, and returns the summary and the exit code.
    pub(crate) fn finish(mut self) -> (Value, Option<i32>) {
        drop(self.child.stdin.take());
        let output = self.child.wait_with_output().unwrap();
        let answer = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        let summary =
            serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{error}: {answer}{errors}"));
        (summary, output.status.code())
    }

    /// Interrupts the command like Ctrl-C, then as [`Self::finish`].
    pub(crate) fn interrupt(self) -> (Value, Option<i32>) {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        // Keep the input open: the command must end without its end.
        let mut child = self.child;
        let stdin = child.stdin.take();
        let finished = Self { child }.finish();
        drop(stdin);
        finished
    }
}

/// A running command with `--follow`. Dropping it kills the command.
pub(crate) struct Follower {
    child: Child,
    lines: std::sync::mpsc::Receiver<String>,
}

impl Follower {
    /// Waits for the next line of its output.
    #[track_caller]
    pub(crate) fn line(&self) -> String {
        self.lines.recv_timeout(TIMEOUT).unwrap()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Ends the command with SIGTERM, and returns its exit code.
    pub(crate) fn terminate(mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.child.wait().unwrap().code()
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A number in a result.
#[track_caller]
pub(crate) fn number(answer: &Value, pointer: &str) -> u64 {
    answer.pointer(pointer).and_then(Value::as_u64).unwrap_or_else(|| panic!("no {pointer} in {answer}"))
}

/// The node that leads the only partition.
pub(crate) fn leader_of(status: &Value) -> Option<u64> {
    status.pointer("/channels/0/partitions/0/leader").and_then(Value::as_u64)
}

/// The high watermark of the only partition.
pub(crate) fn high_watermark(status: &Value) -> u64 {
    status.pointer("/channels/0/partitions/0/high_watermark").and_then(Value::as_u64).unwrap_or(0)
}

/// Whether all three replicas of the only partition have `offset` records and the same chain.
pub(crate) fn replicas_agree(status: &Value, offset: u64) -> bool {
    let replicas = status.pointer("/channels/0/partitions/0/replicas").and_then(Value::as_array);
    replicas.is_some_and(|replicas| {
        let chains: Vec<_> = replicas.iter().map(|replica| replica.get("chain")).collect();
        replicas.len() == 3
            && replicas.iter().all(|replica| replica.get("offset").and_then(Value::as_u64) == Some(offset))
            && chains.iter().all(|chain| chain.is_some_and(Value::is_string) && *chain == chains[0])
    })
}
