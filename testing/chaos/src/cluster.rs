//! Starts and stops a cluster of real `tidelogd` processes.
//!
//! Its directory is that of `tidelog up` ([`tidelog_tools::local`]), and flags add the settings of the test.
//! The nodes are child processes, so the test learns their exit status, and they end with this process.
//!
//! Not here: the faults (`crate::faults`).

mod clock;
mod data;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use fastrand::Rng;
use rustix::process::Signal;
use tidelog_client::{Client, ClientOptions, Profile};
use tidelog_harness::Process;
use tidelog_tls::Authority;
use tidelog_tools::files;
use tidelog_tools::local::{Layout, PORTS, Page, Shape, free_block_in};
use tidelog_wire::ids::ClusterId;
use tokio::process::{Child, Command};

use crate::error::{ChaosError, Result};
use crate::network::{NodeAddresses, Relay};
use crate::wait;

/// Timeout until a node is ready, including elections on a busy machine.
const READY: Duration = Duration::from_secs(90);
/// Timeout for a clean shutdown.
const STOP: Duration = Duration::from_secs(40);
/// Interval between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Interval between two checks for an exit. It is short, because a restart may follow at once.
const EXIT_PAUSE: Duration = Duration::from_millis(2);
/// Log lines to show in an error.
const LINES_SHOWN: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// Creates a new cluster together with the other initial nodes.
    Bootstrap,
    /// Joins an existing cluster with an empty data directory.
    Join,
    /// Continues with its existing data directory.
    Resume,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessSignal {
    /// SIGKILL: the process ends at once.
    Kill,
    /// SIGKILL after its disk has stopped. The process may have exited before.
    PowerCut,
    /// SIGTERM: the process transfers its leaderships, syncs and exits.
    Terminate,
    /// SIGSTOP: the process stops running, but keeps its connections.
    Pause,
    Continue,
    /// SIGHUP: the process reads its master keys again.
    Reload,
}

/// What differs between the clusters of the tests.
#[derive(Debug)]
pub(crate) struct Setup {
    /// Number of nodes that create the cluster.
    pub(crate) founders: u64,
    /// Number of nodes that may join later.
    pub(crate) spare: u64,
    /// Whether nodes reach each other through the proxy.
    pub(crate) is_proxied: bool,
    pub(crate) ports: Range<u16>,
    /// Flags of every node.
    pub(crate) flags: Vec<String>,
    /// Whether nodes with an even id write small batches only once, too. Older programs do not know the setting.
    pub(crate) writes_once: bool,
}

impl Setup {
    pub(crate) fn new(founders: u64, flags: &[&str]) -> Self {
        let flags = flags.iter().copied().map(str::to_owned).collect();
        Self { founders, spare: 0, is_proxied: false, ports: PORTS, flags, writes_once: false }
    }

    /// Numbers of all nodes, including those that may join later.
    pub(crate) const fn nodes(&self) -> Range<u64> {
        0..self.founders + self.spare
    }
}

/// Creates the certificate authority of a cluster with a new id.
pub(crate) fn new_authority(rng: &mut Rng) -> Result<Authority> {
    Ok(Authority::create(ClusterId(u128::from(rng.u64(..)) | 1 << 100))?)
}

#[derive(Debug)]
pub(crate) struct Cluster {
    /// Files and addresses of the cluster.
    pub(crate) layout: Layout,
    pub(crate) setup: Setup,
    /// The members that a node knew when it joined. All other nodes know the founders.
    pub(crate) joined_with: BTreeMap<u64, Vec<u64>>,
    server: PathBuf,
    dir: PathBuf,
    /// A library that the nodes load.
    preload: Option<PathBuf>,
    /// The relays through which native clients reach the nodes, if any.
    pub(crate) relays: BTreeMap<u64, Relay>,
    /// Dropping a process kills it.
    nodes: BTreeMap<u64, Process>,
    /// Reports about nodes that exited unexpectedly or did not shut down cleanly.
    ended: Vec<String>,
}

impl Cluster {
    /// Creates the files of a cluster in `dir`. Starts no node.
    pub(crate) fn create(dir: &Path, server: &Path, authority: &Authority, setup: Setup) -> Result<Self> {
        let count = setup.nodes().end;
        let base_port = Some(free_block_in(setup.ports.clone(), count, fastrand::u32(..))?);
        let shape = Shape { nodes: Some(count), base_port, has_own_hosts: true, ..Shape::default() };
        files::create_folder(dir)?;

        let mut layout = Layout::make_with(dir, shape, authority)?;
        // The spare nodes keep their files, but are not in the profile.
        for node in setup.founders..count {
            layout.forget_node(node)?;
        }

        let joined_with = Default::default();
        let preload = Default::default();
        let relays = Default::default();
        let nodes = Default::default();
        let ended = Default::default();
        Ok(Self {
            layout,
            setup,
            joined_with,
            server: server.to_owned(),
            dir: dir.to_owned(),
            preload,
            relays,
            nodes,
            ended,
        })
    }

    /// Puts a relay between each node and its native clients. Call it before the nodes start.
    pub(crate) fn start_relays(&mut self) -> Result<()> {
        for node in self.setup.nodes() {
            let advertised = self.layout.addresses(node)?.native;
            let relay = Relay::start(NodeAddresses { advertised, own: on_localhost(advertised) });
            self.relays.insert(node, relay.map_err(ChaosError::Proxy)?);
        }
        Ok(())
    }

    /// The advertised address and the real address that a node has for other nodes.
    pub(crate) fn peer_addresses(&self, node: u64) -> Result<NodeAddresses> {
        let advertised = self.layout.addresses(node)?.peers;
        let own = if self.setup.is_proxied { on_localhost(advertised) } else { advertised };
        Ok(NodeAddresses { advertised, own })
    }

    /// The addresses of a node for Kafka clients: without a login, and with a password. The second one is
    /// on `localhost`, where the search for free ports of other clusters notices it.
    pub(crate) fn kafka(&self, node: u64) -> Result<(SocketAddr, SocketAddr)> {
        let open = self.layout.addresses(node)?.kafka;
        Ok((open, on_localhost(open)))
    }

    fn flags(&self, node: u64, mode: StartMode) -> Result<Vec<String>> {
        let mut known =
            self.joined_with.get(&node).cloned().unwrap_or_else(|| (0..self.setup.founders).collect());
        if !known.contains(&node) {
            known.push(node);
        }

        let peer = |node| Ok(format!("{node}={}", self.peer_addresses(node)?.advertised));
        let peers: Vec<String> = known.into_iter().map(peer).collect::<Result<_>>()?;
        let NodeAddresses { advertised, own } = self.peer_addresses(node)?;
        let (open, login) = self.kafka(node)?;
        let mut flags = vec![
            "--config=config.toml".to_owned(),
            format!("--peers={}", peers.join(",")),
            format!("--listen-peers={own}"),
            format!("--advertise-host={}", advertised.ip()),
            format!("--kafka-listen={open},login={login}"),
            "--kafka-security=login=sasl_plaintext".to_owned(),
        ];

        flags.extend(self.setup.flags.iter().cloned());
        if self.relays.contains_key(&node) {
            flags.push(format!("--listen-native={}", on_localhost(self.layout.addresses(node)?.native)));
        }
        if self.setup.writes_once && node.is_multiple_of(2) {
            flags.push("--raft-write-ahead-bytes=1".to_owned());
        }

        flags.extend(match mode {
            StartMode::Bootstrap => Some("--bootstrap".to_owned()),
            StartMode::Join => Some("--join".to_owned()),
            StartMode::Resume => None,
        });
        Ok(flags)
    }

    /// Starts a stopped node without waiting for it.
    pub(crate) fn start(&mut self, node: u64, mode: StartMode) -> Result<()> {
        let mut command = self.layout.process(node).command(&self.server)?;
        command.envs(self.preload.iter().map(|library| ("LD_PRELOAD", library)));
        let child = Process::spawn(command.args(self.flags(node, mode)?));
        let child = child.map_err(|source| ChaosError::Start { path: self.server.clone(), source })?;
        self.nodes.insert(node, child);
        Ok(())
    }

    /// Starts `nodes` and waits until all are ready.
    pub(crate) async fn start_all(&mut self, nodes: &[u64], mode: StartMode) -> Result<()> {
        for node in nodes {
            self.start(*node, mode)?;
        }
        self.ready(nodes).await
    }

    /// Waits until all `nodes` report that they are ready.
    ///
    /// # Errors
    /// [`ChaosError::Late`], or [`ChaosError::Ended`] if one of them has exited.
    pub(crate) async fn ready(&mut self, nodes: &[u64]) -> Result<()> {
        let mut waiting = nodes.iter().copied().peekable();
        wait::until("all nodes are ready", READY, LOOK_EVERY, async || {
            while let Some(&node) = waiting.peek() {
                if let Err(ended) = self.check_running(node) {
                    return Ok(Err(ended));
                }
                self.ask_ready(node).await.map_err(|said| format!("node {node}: {said}"))?;
                waiting.next();
            }
            Ok::<_, String>(Ok(()))
        })
        .await?
    }

    /// Returns the reason as an error if `node` is not ready.
    pub(crate) async fn ask_ready(&self, node: u64) -> Result<(), String> {
        let page = self.page(node, "/readyz").await?;
        if page.is_ok { Ok(()) } else { Err(page.body) }
    }

    /// Reads a page of a node's admin HTTP.
    pub(crate) async fn page(&self, node: u64, path: &str) -> Result<Page, String> {
        let admin = self.layout.addresses(node).map_err(|error| error.to_string())?.admin;
        Page::get(admin, path).await.map_err(|error| error.to_string())
    }

    /// Process id of a running node.
    pub(crate) fn process(&self, node: u64) -> Option<u32> {
        self.nodes.get(&node).map(Process::id)
    }

    fn check_running(&mut self, node: u64) -> Result<()> {
        let status = match self.status(node)? {
            None if self.nodes.contains_key(&node) => return Ok(()),
            None => "never started".to_owned(),
            Some(status) => status.to_string(),
        };
        Err(ChaosError::Ended { node, status, last_lines: self.last_lines(node) })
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
        let what = format!("node {node} exits after its signal");
        let exited = async || process.status().transpose().ok_or("it still runs");
        let status = wait::until(&what, STOP, EXIT_PAUSE, exited).await?;
        let status = status.map_err(|source| ChaosError::Signal { node, source })?;
        if how == ProcessSignal::Terminate && !status.success() {
            self.note(node, &format!("did not shut down cleanly ({status})"));
        }
        Ok(())
    }

    /// Signals the process of a node without waiting for it.
    pub(crate) fn signal(&self, node: u64, how: ProcessSignal) -> Result<()> {
        let Some(process) = self.nodes.get(&node) else { return Ok(()) };
        let signal = match how {
            ProcessSignal::Kill | ProcessSignal::PowerCut => Signal::KILL,
            ProcessSignal::Terminate => Signal::TERM,
            ProcessSignal::Pause => Signal::STOP,
            ProcessSignal::Continue => Signal::CONT,
            ProcessSignal::Reload => Signal::HUP,
        };
        process.signal(signal).map_err(|source| ChaosError::Signal { node, source })
    }

    /// Exit status of a node's process. `None` if it is running or was never started.
    fn status(&mut self, node: u64) -> Result<Option<ExitStatus>> {
        let status = self.nodes.get_mut(&node).map_or(Ok(None), Process::status);
        status.map_err(|source| ChaosError::Signal { node, source })
    }

    fn last_lines(&self, node: u64) -> String {
        files::last_lines(&self.layout.process(node).log(), LINES_SHOWN)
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
        let lines = self.last_lines(node);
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

    /// Starts `tidelog ARGUMENTS --json`. Dropping the result kills the command.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Result<Child> {
        let path = self.server.with_file_name("tidelog");
        Command::new(&path)
            .args(arguments)
            .arg("--json")
            .env_clear()
            .env("TIDELOG_PROFILE", self.layout.profile())
            .env("TMPDIR", &self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| ChaosError::Start { path, source })
    }

    pub(crate) async fn stop_all(&mut self) -> Result<()> {
        let nodes: Vec<u64> = self.nodes.keys().copied().collect();
        self.end(&nodes, ProcessSignal::Terminate).await
    }
}

fn on_localhost(address: SocketAddr) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, address.port()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "writes a fake server")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use tidelog_testkit::eventually_async;

    use super::*;

    pub(super) fn cluster(dir: &Path, setup: Setup) -> Cluster {
        Cluster::create(dir, &dir.join("server"), &new_authority(&mut Rng::new()).unwrap(), setup).unwrap()
    }

    /// Nodes advertise an address of the proxy, and listen on another one.
    #[test]
    fn nodes_advertise_the_proxy_and_listen_elsewhere() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = cluster(folder.path(), Setup { spare: 1, is_proxied: true, ..Setup::new(3, &[]) });
        for node in 0..4 {
            let NodeAddresses { advertised, own } = cluster.peer_addresses(node).unwrap();
            assert_ne!(advertised.ip(), own.ip());
            assert_eq!(advertised.port(), own.port(), "an advertised host keeps the port");

            let flags = cluster.flags(node, StartMode::Resume).unwrap().join(" ");
            assert!(flags.contains(&format!("--listen-peers={own}")), "{flags}");
            assert!(
                flags.contains(&format!("0={}", cluster.peer_addresses(0).unwrap().advertised)),
                "{flags}"
            );
            assert_eq!(flags.contains(",3="), node == 3, "initial nodes do not know later nodes");
        }
        assert_eq!(Profile::load(&cluster.layout.profile()).unwrap().nodes.len(), 3);
    }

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

        let mut cluster = cluster(folder.path(), Setup::new(3, &[]));
        let nodes = [0, 1, 2];
        for how in [ProcessSignal::Kill, ProcessSignal::PowerCut, ProcessSignal::Terminate] {
            for node in nodes {
                fs::write(cluster.layout.process(node).log(), "").unwrap();
                cluster.start(node, StartMode::Resume).unwrap();
            }
            eventually_async("node 0 has crashed, and the others run", async || {
                cluster.status(0).unwrap().is_some()
                    && nodes.iter().all(|node| !cluster.last_lines(*node).is_empty())
            })
            .await;
            cluster.end(&nodes, how).await.unwrap();
        }

        let ended: Vec<_> = cluster.ended().iter().filter_map(|note| note.split(';').next()).collect();
        let crashed = "node 0 exited unexpectedly (exit status: 7)";
        let stopped = "node 1 did not shut down cleanly (exit status: 3)";
        assert_eq!(ended, [crashed, crashed, stopped], "a power failure excuses every exit status");
    }
}
