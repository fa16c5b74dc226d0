//! Test clusters: setup and faults.

#[path = "nodes/clock.rs"]
pub(crate) mod clock;
#[path = "nodes/records.rs"]
pub(crate) mod records;
#[path = "nodes/waits.rs"]
pub(crate) mod waits;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI16, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use clock::TestClock;
use tempfile::TempDir;
use tidelog_consensus::raft_log::{EngineLogOptions, open_engine_log};
use tidelog_engine::directory::OpenError;
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::Node;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{
    Addresses, CheckpointPace, FatalHook, NodeConfig, NodeHandle, NodeTuning, ParallelApply, Reformat, Start,
    StartError, TokioExecutor,
};
use tidelog_state::channels::{ChannelState, NewChannel};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_testkit::{eventually, eventually_async};
use tidelog_tls::{Authority, Credentials, PemFile};
use tidelog_wire::ids::{
    ChannelUuid, ClusterId, Generation, GroupId, Incarnation, LogId, NodeId, Offset, Partition,
};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Deadline for a condition. After that the test fails. A loaded machine needs much more time than
/// an idle one.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

const CLUSTER: ClusterId = ClusterId(0x51de_1069);

/// Nodes on the loopback interface, each with its own directory.
pub(crate) struct Cluster {
    configs: Vec<NodeConfig>,
    nodes: Vec<Option<NodeHandle>>,
    dirs: Vec<TempDir>,
    pub(crate) authority: Authority,
    /// Number of incarnations created so far.
    incarnations: u128,
    /// The clock of all nodes.
    pub(crate) clock: Arc<TestClock>,
    /// Number of appends so far.
    appends: AtomicI16,
    /// End of the acknowledged records of each log.
    acknowledged: Mutex<BTreeMap<LogId, Offset>>,
}

impl Cluster {
    /// Starts a new cluster of `count` nodes and waits until it serves.
    pub(crate) async fn bootstrap(count: usize) -> Self {
        Self::bootstrap_with(count, |_| {}).await
    }

    /// The same with a changed configuration of each node.
    pub(crate) async fn bootstrap_with(count: usize, change: impl Fn(&mut NodeConfig)) -> Self {
        let dirs: Vec<_> = (0..count).map(|_| tempfile::tempdir().unwrap()).collect();
        let addresses = free_addresses(count);
        let authority = Authority::create(CLUSTER).unwrap();
        let clock = Arc::<TestClock>::default();
        let configs: Vec<_> = (0..count)
            .map(|number| {
                let mut config = config(number, &addresses, dirs[number].path(), &authority, &clock);
                change(&mut config);
                config
            })
            .collect();

        let nodes = (0..count).map(|_| None).collect();
        let incarnations = 1000;
        let appends = AtomicI16::new(0);
        let acknowledged = Mutex::default();
        let mut cluster =
            Self { configs, nodes, dirs, authority, incarnations, clock, appends, acknowledged };
        for number in 0..count {
            cluster.start(number).await;
        }

        cluster.ready().await;
        cluster
    }

    /// The configuration for the next start of a node.
    pub(crate) fn config_mut(&mut self, number: usize) -> &mut NodeConfig {
        &mut self.configs[number]
    }

    /// Starts a stopped node.
    pub(crate) async fn start(&mut self, number: usize) {
        let start = self.configs[number].start.clone();
        self.start_as(number, start).await;
    }

    /// The same with another start mode than configured.
    pub(crate) async fn start_as(&mut self, number: usize, start: Start) {
        let mut config = self.configs[number].clone();
        self.incarnations += 1;
        config.incarnation = Incarnation(self.incarnations);
        config.session = u64::try_from(self.incarnations).unwrap();
        config.metrics = Arc::new(NodeMetrics::default());
        config.start = start;
        port_is_free(config.listen).await;

        let started = eventually_async("the directory is free", async || {
            match Box::pin(Node::start(config.clone())).await {
                // A task that the end of the last run has cancelled still holds the directory.
                Err(held @ StartError::Engine(OpenError::Lock(_))) => Err(held),
                started => Ok(started.unwrap()),
            }
        });
        self.nodes[number] = Some(started.await);
    }

    /// Starts an additional node, which joins the others. Returns its number.
    pub(crate) async fn join(&mut self) -> usize {
        let number = self.configs.len();
        let dir = tempfile::tempdir().unwrap();
        let mut addresses: Vec<_> = self.configs.iter().map(|config| config.listen).collect();
        addresses.extend(free_addresses(1));

        let mut config = config(number, &addresses, dir.path(), &self.authority, &self.clock);
        config.start = Start::Join;
        config.tuning = self.configs[0].tuning;
        config.archive.clone_from(&self.configs[0].archive);
        self.configs.push(config);
        self.dirs.push(dir);
        self.nodes.push(None);
        self.start(number).await;
        number
    }

    /// Starts another machine with an empty directory, and with the id and certificate of node
    /// `number`. Returns its position in this cluster.
    pub(crate) async fn start_twin_of(&mut self, number: usize) -> usize {
        let dir = tempfile::tempdir().unwrap();
        let mut config = self.configs[number].clone();
        config.data_dir = dir.path().join("data");
        config.listen = free_addresses(1)[0];
        config.addresses.peer = config.listen.to_string();
        config.start = Start::Join;
        self.configs.push(config);
        self.dirs.push(dir);
        self.nodes.push(None);

        let place = self.nodes.len() - 1;
        self.start(place).await;
        place
    }

    /// Restarts a node that requests a new incarnation, like `tidelogd` does. Returns the reason.
    pub(crate) async fn begin_anew(&mut self, number: usize) -> String {
        let mut demanded = self.node(number).watch_reformat();
        let demanded = timeout(TIMEOUT, demanded.wait_for(Option::is_some));
        let Reformat { given_up, why } = demanded.await.expect("it demands one").unwrap().clone().unwrap();
        self.kill(number).await;
        self.start_as(number, Start::Rejoin { given_up }).await;
        why
    }

    /// The data directory of a node.
    pub(crate) fn data(&self, number: usize) -> PathBuf {
        self.data_dir(number).to_owned()
    }

    /// Stops a node like a kill.
    pub(crate) async fn kill(&mut self, number: usize) {
        self.nodes[number].take().unwrap().abandon().await;
    }

    /// Stops a node like an operator.
    pub(crate) async fn stop(&mut self, number: usize) {
        self.nodes[number].take().unwrap().stop().await;
    }

    /// The data directory of a node. The caller may change that of a stopped node.
    ///
    /// The end of a node does not wait for the disk operations of its cancelled tasks, because the process of a server ends with
    /// it. Here they continue, so this waits until the last one has closed the raft log.
    pub(crate) fn data_dir(&self, number: usize) -> &Path {
        let dir = &self.configs[number].data_dir;
        if self.nodes[number].is_none() {
            eventually("the stopped node closes its raft log", || is_raft_log_closed(dir));
        }
        dir
    }

    /// A running node.
    pub(crate) fn node(&self, number: usize) -> &NodeHandle {
        self.nodes[number].as_ref().unwrap()
    }

    /// Handles to all running nodes. A handle keeps the directory of its node locked.
    pub(crate) fn handles(&self) -> Vec<NodeHandle> {
        self.running().cloned().collect()
    }

    fn running(&self) -> impl Iterator<Item = &NodeHandle> {
        self.nodes.iter().flatten()
    }

    /// The group of a log.
    pub(crate) fn group_of(&self, log: LogId) -> GroupId {
        self.known_group(log).expect("the channel is known")
    }

    /// The group of a log, as known by a running node.
    fn known_group(&self, log: LogId) -> Option<GroupId> {
        let known = |node: &NodeHandle| node.catalogue().channel_of(log.generation)?.group(log.partition);
        self.running().find_map(known)
    }

    /// Creates a channel, waits until it is active for every running node, and returns the first
    /// log.
    pub(crate) async fn create_channel(&self, name: &str, partitions: u32) -> LogId {
        self.create_channel_with(name, partitions, 1).await
    }

    /// The same with a given UUID.
    pub(crate) async fn create_channel_with(&self, name: &str, partitions: u32, uuid: u128) -> LogId {
        let name = name.to_owned();
        let uuid = ChannelUuid(uuid);
        let new = NewChannel { name, uuid, partitions, replicas: None, segment_bytes: 1 << 20 };
        LogId { generation: self.create(new).await, partition: Partition(0) }
    }

    /// Creates a channel, and waits until it is active for every running node.
    pub(crate) async fn create(&self, new: NewChannel) -> Generation {
        let command = || Command::Meta(MetaCommand::create(vec![new.clone()]));
        let outcome = self.propose(GroupId::META, command).await;
        let Outcome::ChannelsCreated(created) = outcome else { panic!("{outcome:?}") };
        // It exists if the answer to an earlier attempt was lost.
        let [Ok(generation) | Err(Refusal::ChannelExists { generation })] = created[..] else {
            panic!("{created:?}")
        };

        for number in (0..self.nodes.len()).filter(|number| self.nodes[*number].is_some()) {
            self.knows(number, "the channel is active", |catalogue| {
                let channel = catalogue.channel_of(generation);
                channel.is_some_and(|channel| channel.state == ChannelState::Active)
            })
            .await;
        }
        generation
    }
}

/// Ends all nodes. Otherwise their threads load the machine until the last test of the program has
/// ended.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }

        let nodes: Vec<_> = self.nodes.iter_mut().filter_map(Option::take).collect();
        let ended = async {
            let ending = nodes.into_iter().map(|node| async move { node.abandon().await });
            ending.collect::<JoinSet<()>>().join_all().await
        };
        tokio::task::block_in_place(|| Handle::current().block_on(ended));
    }
}

#[expect(clippy::disallowed_methods, reason = "raft-engine locks a file of the operating system")]
fn is_raft_log_closed(data_dir: &Path) -> bool {
    let Ok(lock) = std::fs::File::open(data_dir.join("raft/LOCK")) else { return true };
    lock.try_lock().is_ok()
}

/// A batch with one record.
pub(crate) fn batch(value: &str) -> Bytes {
    records::batch_of(value, None)
}

/// Waits until the port is free. A killed node's connections may keep it for a short time.
async fn port_is_free(address: SocketAddr) {
    eventually_async(&format!("{address} is free"), async || UdpSocket::bind(address).map(drop)).await;
}

/// Free addresses on an IP address of their own. So no other test can take them while a node is
/// stopped.
fn free_addresses(count: usize) -> Vec<SocketAddr> {
    static CALLS: AtomicU16 = AtomicU16::new(1);
    let [_, call] = CALLS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let [.., high, low] = std::process::id().to_be_bytes();
    // 127.0.0.0/16 has the nodes of other tests, and 127.255.255.255 is for broadcasts.
    let ip = Ipv4Addr::new(127, high.clamp(1, 254), low, call);
    let sockets: Vec<_> = (0..count).map(|_| UdpSocket::bind((ip, 0)).unwrap()).collect();
    sockets.iter().map(|socket| socket.local_addr().unwrap()).collect()
}

fn config(
    number: usize,
    addresses: &[SocketAddr],
    dir: &Path,
    authority: &Authority,
    clock: &Arc<TestClock>,
) -> NodeConfig {
    let node = NodeId(u64::try_from(number).unwrap());
    let ids: Vec<_> = (0..u64::try_from(addresses.len()).unwrap()).map(NodeId).collect();
    let all: BTreeMap<_, _> = ids.iter().copied().zip(addresses.iter().copied()).collect();
    let issued = authority.issue_node(node).unwrap();
    let pem = |text| PemFile { path: Path::new("test.pem"), text };
    let credentials =
        Credentials::parse(&pem(authority.cert_pem()), &pem(&issued.cert), &pem(&issued.key)).unwrap();
    let tuning = NodeTuning {
        raft_log: EngineLogOptions {
            file_bytes: 4 << 20,
            purge_bytes: 16 << 20,
            prefill_bytes: 0,
            ..EngineLogOptions::default()
        },
        // Checkpoints do not depend on how long a test takes.
        checkpoints: CheckpointPace { interval: Duration::from_secs(3_600), ..CheckpointPace::default() },
        apply: ParallelApply { threads: 3, bytes_min: 0 },
        reserve_bytes: 1 << 20,
        ..NodeTuning::default()
    };

    NodeConfig {
        data_dir: dir.join("data"),
        raft_dir: None,
        storage: Arc::new(OsStorage),
        cluster: CLUSTER,
        node,
        start: Start::Bootstrap { voters: ids },
        incarnation: Incarnation(u128::from(node.get()) + 1),
        listen: addresses[number],
        peers: all.into_iter().filter(|(id, _)| *id != node).map(|(id, at)| (id, at.into())).collect(),
        credentials: Some(credentials),
        data_groups: 3, // a cluster with fewer groups than nodes makes more
        addresses: Addresses {
            native: format!("127.0.0.1:{number}"),
            peer: addresses[number].to_string(),
            ..Addresses::default()
        },
        tuning,
        session: 7 + node.get(),
        seed: 7 + node.get(),
        clock: Arc::<TestClock>::clone(clock),
        executor: Arc::new(TokioExecutor::current()),
        open_raft_log: open_engine_log,
        observer: None,
        connector: None,
        metrics: Arc::new(NodeMetrics::default()),
        archive: None,
        encryption: tidelog_node::keys::Encryption::default(),
        fatal: FatalHook::new(|message| panic!("fatal: {message}")),
    }
}
