//! One of the two clusters: its nodes, and the ways of clients to them.
//!
//! A request runs in the process of its node, so it ends with that process. Not here: the requests of mirrors
//! ([`crate::source`]).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::Broker;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_kafka::direct::DirectListener;
use tidelog_messages::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_messages::protocol::{
    AccessRequest, Answer, ChannelOptions, ChannelStart, Cluster as _, NewChannel, Request, RequestError,
};
use tidelog_node::runtime::{NodeHandle, Start};
use tidelog_sim::backups::Tool;
use tidelog_sim::chance::Chance;
use tidelog_sim::environment::network::Links;
use tidelog_sim::environment::processes::{Process, Processes};
use tidelog_sim::environment::store::Store;
use tidelog_sim::node::{Report, SimNode};
use tidelog_sim::settings::{EncryptionSettings, QueueSettings, ScalingSettings, Settings};
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::{ClusterId, LogId, NodeId, Offset};
use tokio::sync::oneshot;

use crate::Place;
use crate::journal::Journal;
use crate::source::{self, Behaviour, Product};
use crate::world::Time;

/// Four times the tick of a server. Ticks would otherwise take most of the processor time.
const TICK_MICROS: u64 = 100_000;
/// Time that a request of a client takes to its node.
const TRAVEL_MICROS: u64 = 500;

/// What a cluster consists of.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Number of nodes.
    pub nodes: u64,
    /// How it answers mirrors.
    pub product: Product,
    /// Whether it has an archive.
    pub has_archive: bool,
    /// When it encrypts its records.
    pub encrypts: EncryptionStart,
}

/// When a cluster encrypts its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptionStart {
    /// It has no master key.
    Never,
    /// After `keys enable`.
    Later,
    /// From its first record on.
    Always,
}

impl Shape {
    /// One node of tidelog.
    pub const SINGLE: Self =
        Self { nodes: 1, product: Product::Tidelog, has_archive: false, encrypts: EncryptionStart::Never };
}

/// A cluster.
pub struct Cluster {
    /// `old` or `new`.
    pub name: &'static str,
    /// What it consists of.
    pub shape: Shape,
    /// The network between its nodes.
    pub links: Arc<Links>,
    /// Its command line.
    pub tool: Arc<Tool>,
    pub(crate) other: OnceLock<Weak<Self>>,
    pub(crate) processes: Arc<Processes<Report>>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) time: Time,
    tool_process: u64,
    pub(crate) settings: Settings,
    pub(crate) store: Arc<Store>,
    nodes: Mutex<BTreeMap<u64, SimNode>>,
    /// The Kafka front-end of each node that has started.
    front_ends: Mutex<BTreeMap<u64, DirectListener>>,
    behaviour: Mutex<Behaviour>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name)
    }
}

/// A node that has started.
#[derive(Clone, Debug)]
pub struct Server {
    /// Its process.
    pub process: Process<Report>,
    /// Its broker.
    pub broker: Arc<Broker>,
    /// The node.
    pub handle: NodeHandle,
    /// Its Kafka front-end.
    pub(crate) kafka: DirectListener,
}

impl Server {
    /// Runs `work` in this process, even if nobody waits for it. The receiver fails if the process ends first.
    pub fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Broker>) -> F,
    ) -> oneshot::Receiver<T> {
        let (done, result) = oneshot::channel();
        let work = Box::pin(work(Arc::clone(&self.broker)));
        self.process.spawn_after(TRAVEL_MICROS, Box::pin(async move { drop(done.send(work.await)) }));
        result
    }
}

fn settings(shape: Shape, chance: &mut Chance) -> Settings {
    Settings {
        nodes: shape.nodes,
        zones: "-",
        data_groups: chance.between(1, 2),
        queues: QueueSettings::default(),
        scaling: ScalingSettings::default(),
        encryption: EncryptionSettings::default(),
        archived_beyond: shape.has_archive.then_some(0),
        archive_cache_bytes: 1 << 20,
        little_memory: false,
        reserve_bytes: 64 << 10,
        maintenance_micros: 1_000_000,
        checkpoint_bytes: chance.between(3_000, 30_000),
        checkpoint_micros: chance.between(3_000_000, 10_000_000),
        expiry_micros: 3_600_000_000,
        scrub_micros: 600_000_000,
        drill_micros: 600_000_000,
        has_cluster_settings: false,
        audits: false,
        ..Settings::of(chance.draw())
    }
}

impl Cluster {
    pub(crate) fn new(
        name: &'static str,
        shape: Shape,
        mut chance: Chance,
        processes: &Arc<Processes<Report>>,
        journal: &Arc<Journal>,
        time: &Time,
    ) -> Self {
        let mut settings = settings(shape, &mut chance);
        let id = ClusterId(chance.draw().into());
        if shape.encrypts != EncryptionStart::Never {
            settings.encryption.masters = if name == "old" { 0..2 } else { 2..4 };
            settings.encryption.from_start = shape.encrypts == EncryptionStart::Always;
        }

        let network = &mut settings.network;
        network.loss_permille = network.loss_permille.min(10);
        network.late_one_in = 2_000;
        network.answer_loss_permille = 10;
        network.delay_micros = network.delay_micros.min(3_000);

        let voters: Vec<NodeId> = (0..shape.nodes).map(NodeId).collect();
        let mut nodes = BTreeMap::new();
        for voter in &voters {
            let mut node = SimNode::new(
                *voter,
                SimDisk::new(chance.draw()),
                Start::Bootstrap { voters: voters.clone() },
            );
            node.cluster = id;
            node.is_observed = false;
            node.tick_micros = TICK_MICROS;

            // The incarnation follows from this number, and the producer ids of a cluster from its first incarnation.
            node.sessions = chance.draw() >> 1;
            node.limits.fetch_wait = Duration::from_secs(5);
            node.kafka_address = Some(source::address(name, *voter));
            nodes.insert(voter.get(), node);
        }

        let store = Arc::new(Store::new(chance.fork(1)));
        let process = processes.begin(Arc::default());
        store.calm_down();
        Self {
            name,
            shape,
            links: Links::new(chance.fork(2), settings.network),
            tool_process: process.number,
            tool: Tool::new(process, chance.fork(3), TRAVEL_MICROS),
            other: OnceLock::new(),
            processes: Arc::clone(processes),
            journal: Arc::clone(journal),
            time: time.clone(),
            settings,
            store,
            nodes: Mutex::new(nodes),
            front_ends: Mutex::default(),
            behaviour: Mutex::new(Behaviour::new(chance.fork(4))),
        }
    }

    /// Starts all nodes, and lets the mirrors of the other cluster in.
    pub(crate) async fn begin(&self) {
        (0..self.shape.nodes).for_each(|node| self.start(node));
        let is_upgraded = |Server { handle, .. }: Server| {
            let groups = handle.groups();
            groups.len() > 1
                && groups.into_iter().all(|group| handle.readers().apply_version(group) == TEST_APPLY_VERSION)
        };
        let are_upgraded = || (0..self.shape.nodes).all(|node| self.server(node).is_some_and(is_upgraded));
        self.time.until("a cluster starts", async || are_upgraded().then_some(()).ok_or(self)).await;
        for kind in [ResourceKind::Cluster, ResourceKind::Channel, ResourceKind::ConsumerGroup] {
            self.done(Request::Access(AccessRequest::Allow(rule_of_mirrors(kind)))).await;
        }
    }

    pub(crate) fn end(&self) {
        drop(self.processes.kill(self.tool_process));
        (0..self.shape.nodes).for_each(|node| self.kill(node, Crash::ProcessOnly));
    }

    /// Starts a node, unless it runs.
    pub fn start(&self, node: u64) {
        if let Some(node) = self.nodes.lock().get_mut(&node).filter(|node| node.running.is_none()) {
            node.start(&self.settings, &self.processes, &self.links, &self.store);
        }
    }

    /// If `process` belongs to this cluster, starts its Kafka front-end and its mirrors as `tidelogd` does.
    pub(crate) fn note_start(&self, process: u64, handle: &NodeHandle) {
        let mut nodes = self.nodes.lock();
        let Some(node) = nodes.get_mut(&handle.identity().node.get()) else { return };
        let Some(running) = node.running.as_mut().filter(|running| running.process.number == process) else {
            return;
        };
        running.handle = Some(handle.clone());
        self.front_ends.lock().insert(node.id.get(), source::front_end(&running.broker));

        let sources = Arc::new(source::OtherCluster(self.other.get().cloned().unwrap_or_default()));
        drop(tidelog_mirror::start(Arc::clone(&running.broker), handle.clone(), sources));
        self.tool.add(node);
    }

    /// Ends the process of a node, and crashes its disk.
    pub fn kill(&self, node: u64, crash: Crash) {
        let Some((Some(running), disk)) = self.machine(node, |node| (node.running.take(), node.disk.clone()))
        else {
            return;
        };
        self.links.leave(NodeId(node));
        let remains = self.processes.kill(running.process.number);
        disk.crash(crash);
        drop(remains);
        self.front_ends.lock().remove(&node);
    }

    /// Changes the machine of a node, for example its disk or its clock.
    pub fn machine<T>(&self, node: u64, change: impl FnOnce(&mut SimNode) -> T) -> Option<T> {
        self.nodes.lock().get_mut(&node).map(change)
    }

    /// How it answers the mirrors of the other cluster.
    pub fn behaviour(&self) -> MutexGuard<'_, Behaviour> {
        self.behaviour.lock()
    }

    /// A node, if it has started.
    pub fn server(&self, node: u64) -> Option<Server> {
        let nodes = self.nodes.lock();
        let running = nodes.get(&node)?.running.as_ref()?;
        let process = running.process.clone();
        let broker = Arc::clone(&running.broker);
        let kafka = self.front_ends.lock().get(&node)?.clone();
        Some(Server { process, broker, handle: running.handle.clone()?, kafka })
    }

    /// A random node that has started.
    pub fn any_server(&self) -> Option<Server> {
        let first = self.behaviour().chance.below(self.shape.nodes);
        (0..self.shape.nodes).find_map(|step| self.server((first + step) % self.shape.nodes))
    }

    /// The log of a partition and its leader, as a random node knows them.
    pub fn leader(&self, (topic, partition): Place) -> Option<(LogId, Server)> {
        let handle = self.any_server()?.handle;
        let (log, group) =
            handle.catalogue().channel(topic)?.logs().find(|(log, _)| log.partition.get() == partition)?;
        Some((log, self.server(handle.leader(group)?.get())?))
    }

    /// The coordinator of a group, as a random node knows it.
    pub fn coordinator(&self, group: &str) -> Option<Server> {
        self.server(self.any_server()?.broker.consumer_groups().coordinator_of(group).ok()?.get())
    }

    /// Sends a request as the command line does.
    pub async fn call(&self, request: Request) -> Result<Answer, RequestError> {
        self.tool.call(request, Bytes::new()).await
    }

    /// Repeats a request until it succeeds.
    pub async fn done(&self, request: Request) -> Answer {
        self.time.until(request.name(), async || self.call(request.clone()).await).await
    }

    /// Creates a channel with small segments. As in Kafka, it begins at offset 0.
    pub async fn create(&self, topic: &'static str, partitions: u32, settings: &[(&str, &str)]) {
        let channels = vec![NewChannel {
            name: topic.to_owned(),
            partitions,
            replicas: None,
            segment_bytes: Some(4096),
        }];

        let options = ChannelOptions { start: ChannelStart::At(Offset::ZERO), settings: owned(settings) };
        let request = Request::CreateChannels { channels, options };
        let create = async || {
            let answer = self.call(request.clone()).await;
            self.try_read((topic, partitions - 1)).await.map_err(|error| (error, answer))
        };
        self.time.until("a channel is created", create).await;
    }

    /// Changes settings of a channel.
    pub async fn configure(&self, topic: &str, settings: &[(&str, &str)]) {
        let channel = topic.to_owned();
        let set = owned(settings);
        self.done(Request::ConfigureChannel { channel, partitions: None, set, reset: Vec::new() }).await;
    }
}

/// The rule that allows the user of mirrors everything on resources of this kind.
pub(crate) fn rule_of_mirrors(kind: ResourceKind) -> Acl {
    let name = if kind == ResourceKind::Cluster { "" } else { "*" };
    Acl::allow(
        Principal::User(source::USER.to_owned()),
        Resource { kind, name: name.to_owned() },
        Operation::ALL.into(),
    )
}

fn owned(settings: &[(&str, &str)]) -> Vec<(String, String)> {
    settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}
