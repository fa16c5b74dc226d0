//! Starts a node from its data directory. After a crash or damage, no replica may vote before its files were
//! checked. So a start has three steps:
//!
//! 1. Identity (`directory`): formats a new directory if the configuration allows it. Otherwise compares the
//!    directory with the configuration, and gives it a new incarnation (a new random id, which gives up its
//!    old replicas) if that is necessary.
//! 2. Engine, raft log (`raft_log`) and replicas (`recover`): writes the first checkpoints of a new cluster,
//!    finishes interrupted snapshot installations, and finds each replica on the disk. If an error prevents
//!    the start of a single replica, the error is noted with its code and the next step, and the other
//!    replicas start.
//! 3. Threads, transport, and the tasks that keep the node registered and its replicas as intended.
//!
//! No peer can reach the node before step 3. So until then no replica votes or acknowledges.
//!
//! Not here: whether the raft log continues a replica's checkpoint (`tidelog_consensus::core`).

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::Mutex;
use tidelog_consensus::core::{GroupStatus, LogRead, NodeCore};
use tidelog_consensus::raft_log::RaftLog;
use tidelog_consensus::transport::{
    BulkSource, Directory, Network, Receivers, SystemResolver, Transport, TransportConfig,
};
use tidelog_consensus::votes::Votes;
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::replica::Engine;
use tidelog_state::cluster::NodeRecord;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Machines;
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::archive_link::{ArchiveInUse, ArchiveLink};
use super::cluster::cluster_time::ClusterTime;
use super::cluster::cluster_time::memory::TimeMemory;
use super::cluster::member_state::{LastConfirmation, LastReadiness, LoadState, PeerViews};
use super::cluster::membership::{Membership, MembershipState, directory};
use super::cluster::meta_requests::RequestHandler;
use super::cluster::peers::{PeerReceiver, PeerSender};
use super::cluster::recent_peers::RecentPeers;
use super::cluster::register::Registration;
use super::cluster::retirement;
use super::config::{NodeConfig, Start, StartError};
use super::events::lookout::Lookout;
use super::events::outbox::Outbox;
use super::executor::watchdog::{Pace, Watchdog};
use super::executor::{Executor, NodeThread, ShutdownSignal};
use super::full_disks::FullDisks;
use super::handle::{HandleState, NodeHandle, Threads, ThreadsAndTasks, WeakHandle};
use super::replicas::Replicas;
use super::snapshots::{SnapshotManager, SnapshotWiring};
use super::threads::apply_queue::ApplyQueue;
use super::threads::apply_thread::{ApplyLoop, ApplyState, ApplyThread};
use super::threads::bundler::Bundler;
use super::threads::checkpointer::{Checkpointer, CheckpointerInput, DiskMeasurements};
use super::threads::inbox::Inbox;
use super::threads::log_reader::LogReader;
use super::threads::pool::{POOL_THREAD, Pool};
use super::threads::published::PublishedState;
use super::threads::raft_thread::{RaftLoop, RaftThread};
use super::threads::waiters::Waiters;
use super::threads::writer::Writer;
use super::threads::writer_queue::{WriterInputs, WriterSender};
use crate::keys::KeyStore;

mod directory;
mod raft_log;
mod recover;
#[cfg(test)]
mod tests;

use recover::{RecoveredNode, recover};

/// Limit of reports of the apply thread that wait for the leader of the meta group.
const REPORTS_MAX: usize = 256;

/// The queues and the shared state that connect the threads.
struct Wiring {
    published: Arc<PublishedState>,
    inbox: Arc<Inbox>,
    recent_peers: Arc<RecentPeers>,
    full_disks: Arc<FullDisks>,
    time: Arc<ClusterTime>,
    waiters: Arc<Waiters>,
    apply: Arc<ApplyQueue>,
    writer: (WriterSender, WriterInputs),
    checkpointer: (Sender<CheckpointerInput>, Receiver<CheckpointerInput>),
    log_reader: (Sender<LogRead>, Receiver<LogRead>),
    ending: (Sender<Infallible>, ShutdownSignal),
}

impl Wiring {
    fn new(
        machines: &Machines,
        absent: Vec<GroupStatus>,
        here: NodeId,
        config: &NodeConfig,
        memory: TimeMemory,
    ) -> Self {
        let clock = &config.clock;
        let executor = &config.executor;
        let published = PublishedState::new(machines.catalogue(), absent);
        for (group, applied) in machines.all_applied() {
            published.set_applied(group, applied.index);
        }

        Self {
            published: Arc::new(published),
            inbox: Arc::new(Inbox::with_limit(Arc::clone(executor), config.tuning.input_bytes_max)),
            recent_peers: Arc::new(RecentPeers::new(Arc::clone(clock))),
            full_disks: Arc::new(FullDisks::new(here, Arc::clone(clock))),
            time: Arc::new(ClusterTime::new(Arc::clone(clock), memory)),
            waiters: Arc::new(Waiters::default()),
            apply: Arc::new(ApplyQueue::new()),
            writer: WriterSender::new(),
            // Unbounded, because the core and apply limit what they request.
            checkpointer: unbounded(),
            log_reader: unbounded(),
            ending: bounded(0),
        }
    }
}

/// Recovers the data directory, and starts transport, threads and tasks. Blocks its thread.
pub(crate) fn start(config: &NodeConfig, watchdog: Arc<Watchdog>) -> Result<NodeHandle, StartError> {
    let RecoveredNode {
        engine,
        identity,
        raft_log,
        votes,
        found,
        machines,
        core,
        absent,
        loss,
        notes,
        founding,
    } = recover(config)?;
    config.fatal.writes_buffers_of(&engine);

    let is_unreadable = raft_log::is_unreadable(raft_log.as_ref());
    let retired = retirement::is_noted(&engine)?.into();
    let memory = TimeMemory::load(config.storage.as_ref(), &config.data_dir);
    let keys = KeyStore::load(config);
    let wiring = Wiring::new(&machines, absent, identity.node, config, memory.clone());

    // The handle shows all replicas from the beginning, including those that did not start.
    wiring.published.publish(core.statuses());
    let readers = machines.readers();
    let this = Arc::new(OnceLock::new());
    let snapshots =
        SnapshotManager::new(Arc::clone(&engine), Arc::clone(&raft_log), wiring.snapshots(config));

    // The transport needs the catalogue before the first message. Otherwise it would treat nodes as
    // members that the catalogue does not list.
    let as_of = machines.applied(GroupId::META).map(|applied| applied.index).unwrap_or_default();
    let known = directory(identity, as_of, &machines.catalogue());
    let transport = start_transport(config, identity, known, &wiring, &this, &snapshots)?;
    if let Some(transport) = &transport {
        snapshots.connect(Arc::clone(transport));
    }

    let replicas =
        wiring.replicas(&config.executor, Arc::clone(&engine), Arc::clone(&raft_log), found, &snapshots);
    let (reports, reported) = mpsc::channel(REPORTS_MAX);
    let work = Work { engine, raft_log, votes, machines, core };
    let threads = start_threads(config, work, &wiring, reports, &snapshots, transport.clone())?;
    let shared = HandleState {
        identity,
        published: wiring.published,
        inbox: wiring.inbox,
        recent_peers: wiring.recent_peers,
        apply: wiring.apply,
        waiters: wiring.waiters,
        readers,
        full_disks: wiring.full_disks,
        metrics: Arc::clone(&config.metrics),
        time: wiring.time,
        uses: Mutex::default(),
        checked_letters: Mutex::default(),
        archive: watch::Sender::new(ArchiveInUse {
            link: config.archive.clone().map(ArchiveLink::new),
            revision: 0,
        }),
        keys,
        watchdog,
        outbox: Outbox::default(),
        unrecorded_recoveries: Mutex::default(),
        snapshots,
        scan_turn: Arc::clone(&replicas.scan_turn),
        clock: Arc::clone(&config.clock),
        executor: Arc::clone(&config.executor),
        transport,
        notes,
        lost_state: loss.is_some(),
        retired,
        joined: matches!(config.start, Start::ByRule(_) | Start::Join | Start::Rejoin { .. }),
        founding,
        reformat: watch::Sender::new(None),
        readiness: LastReadiness::default(),
        confirmed: LastConfirmation::default(),
        peer_views: PeerViews::default(),
        load: LoadState::new(config.tuning.free_bytes_min),
        broker: Mutex::default(),
        running: Mutex::new(None),
    };

    let node = NodeHandle { shared: Arc::new(shared) };
    node.note_start(&config.addresses.version);
    assert!(this.set(node.downgrade()).is_ok(), "the handle is set only once");

    let tasks = start_membership(&node, config, replicas, loss, reported);
    let running = ThreadsAndTasks { threads, ending: wiring.ending.0, tasks };
    *node.shared.running.lock() = Some(running);
    start_tasks(&node, config, memory);
    if is_unreadable {
        let retries = raft_log::restart_when_readable(node.clone(), config.clone());
        node.spawn("opening the raft log", Pace::OnDemand, retries);
    }
    Ok(node)
}

/// Starts the tasks that keep the node registered and its replicas as intended.
fn start_membership(
    node: &NodeHandle,
    config: &NodeConfig,
    replicas: Replicas,
    loss: Option<String>,
    reports: mpsc::Receiver<MetaCommand>,
) -> Vec<oneshot::Receiver<()>> {
    let replicas = Arc::new(tokio::sync::Mutex::new(replicas));
    let record = record(node.identity(), config);
    let start = config.start.clone();
    let registration =
        Registration { node: node.clone(), replicas: Arc::clone(&replicas), record, loss, start };
    let transport = node.shared.transport.clone();
    let state = MembershipState::new(config.tuning.leader_delay);
    let membership = Membership { node: node.clone(), replicas, transport, reports, state };
    let registration = node.watchdog().watch("registration", Pace::Regular, registration.run());
    let membership = node.watchdog().watch("membership", Pace::Regular, membership.run());
    vec![node.executor().start(registration), node.executor().start(membership)]
}

/// Starts the tasks that need only the handle.
fn start_tasks(node: &NodeHandle, config: &NodeConfig, memory: TimeMemory) {
    node.spawn("balancing", Pace::Regular, node.clone().balance_regularly(config.tuning.balance));
    node.spawn("confirmation", Pace::Regular, node.clone().confirm_regularly());
    node.spawn("peer views", Pace::Regular, node.clone().exchange_views(config.tuning.tick));
    node.spawn("cluster time", Pace::Regular, node.clone().sync_time());
    node.spawn("saving the time", Pace::Regular, node.clone().remember_time(memory));
    node.spawn("recovery reports", Pace::OnDemand, node.clone().report_recoveries());
    node.spawn("events", Pace::OnDemand, node.clone().send_notes());
    node.spawn("event detection", Pace::Regular, Lookout::new(node.clone()).run());
}

impl Wiring {
    fn snapshots(&self, config: &NodeConfig) -> SnapshotWiring {
        SnapshotWiring {
            inbox: Arc::clone(&self.inbox),
            apply: Arc::clone(&self.apply),
            metrics: Arc::clone(&config.metrics),
            executor: Arc::clone(&config.executor),
            clock: Arc::clone(&config.clock),
            fatal: config.fatal.clone(),
        }
    }

    fn checkpointer(
        &self,
        config: &NodeConfig,
        engine: &Arc<Engine>,
        raft_log: &Arc<dyn RaftLog>,
        snapshots: &Arc<SnapshotManager>,
    ) -> Checkpointer {
        Checkpointer {
            inputs: self.checkpointer.1.clone(),
            apply: Arc::clone(&self.apply),
            raft_log: Arc::clone(raft_log),
            engine: Arc::clone(engine),
            snapshots: Arc::clone(snapshots),
            catalogue: self.published.catalogue.subscribe(),
            full_disks: Arc::clone(&self.full_disks),
            free_bytes_min: config.tuning.free_bytes_min,
            metrics: Arc::clone(&config.metrics),
            clock: Arc::clone(&config.clock),
            fatal: config.fatal.clone(),
            measured: DiskMeasurements::default(),
        }
    }

    fn log_reader(&self, raft_log: &Arc<dyn RaftLog>) -> LogReader {
        LogReader {
            reads: self.log_reader.1.clone(),
            ending: self.ending.1.clone(),
            raft_log: Arc::clone(raft_log),
            raft: Arc::clone(&self.inbox),
        }
    }

    /// What is needed to start and stop replicas.
    fn replicas(
        &self,
        executor: &Arc<dyn Executor>,
        engine: Arc<Engine>,
        raft_log: Arc<dyn RaftLog>,
        votes: std::collections::BTreeMap<GroupId, tidelog_consensus::votes::Vote>,
        snapshots: &Arc<SnapshotManager>,
    ) -> Replicas {
        Replicas {
            executor: Arc::clone(executor),
            engine,
            raft_log,
            votes,
            published: Arc::clone(&self.published),
            inbox: Arc::clone(&self.inbox),
            writer: self.writer.0.clone(),
            apply: Arc::clone(&self.apply),
            checkpointer: self.checkpointer.0.clone(),
            snapshots: Arc::clone(snapshots),
            scan_turn: Arc::default(),
        }
    }
}

/// The state that moves to the threads.
struct Work {
    engine: Arc<Engine>,
    raft_log: Arc<dyn RaftLog>,
    votes: Votes,
    machines: Machines,
    core: NodeCore,
}

fn start_threads(
    config: &NodeConfig,
    work: Work,
    wiring: &Wiring,
    reports: mpsc::Sender<MetaCommand>,
    snapshots: &Arc<SnapshotManager>,
    transport: Option<Arc<dyn Network>>,
) -> Result<Threads, StartError> {
    let Work { engine, raft_log, votes, machines, core } = work;
    let checkpointer = wiring.checkpointer(config, &engine, &raft_log, snapshots);
    let groups: Vec<_> = machines.all_applied().into_iter().map(|(group, _)| group).collect();
    let pool = Pool::start(config.tuning.apply.threads, config.executor.as_ref(), &config.fatal);
    let bundler = Bundler::new(machines.readers(), Arc::clone(&wiring.waiters), &config.tuning.limits);
    let apply = ApplyThread {
        machines,
        reports,
        mailbox: Arc::clone(&wiring.apply),
        raft: Arc::clone(&wiring.inbox),
        checkpointer: wiring.checkpointer.0.clone(),
        waiters: Arc::clone(&wiring.waiters),
        published: Arc::clone(&wiring.published),
        clock: Arc::clone(&config.clock),
        observer: config.observer.clone(),
        pool: pool.map_err(|source| StartError::Thread { name: POOL_THREAD, source })?,
        bandwidth: Arc::clone(&snapshots.bandwidth),
        state: ApplyState::new(&config.tuning, &groups, config.clock.now()),
    };

    let log_reader = wiring.log_reader(&raft_log);
    let writer = Writer {
        inputs: wiring.writer.1.clone(),
        ending: wiring.ending.1.clone(),
        raft_log,
        votes,
        raft: Arc::clone(&wiring.inbox),
        metrics: Arc::clone(&config.metrics),
        fatal: config.fatal.clone(),
        refused: None,
        segments: Some((Arc::clone(&wiring.apply), engine)),
        delayed: None,
    };

    let raft = RaftThread {
        core,
        bundler,
        inbox: Arc::clone(&wiring.inbox),
        writer: wiring.writer.0.clone(),
        apply: Arc::clone(&wiring.apply),
        checkpointer: wiring.checkpointer.0.clone(),
        log_reader: wiring.log_reader.0.clone(),
        peers: Arc::new(PeerSender { transport, snapshots: Arc::clone(snapshots) }),
        waiters: Arc::clone(&wiring.waiters),
        published: Arc::clone(&wiring.published),
        metrics: Arc::clone(&config.metrics),
        clock: Arc::clone(&config.clock),
        tick: config.tuning.tick,
        observer: config.observer.clone(),
        installs: VecDeque::new(),
        settling: BTreeSet::new(),
    };

    let start = |name, thread: Box<dyn NodeThread>| {
        let started = config.executor.spawn_thread(name, thread, &config.fatal);
        started.map_err(|source| StartError::Thread { name, source })
    };
    Ok(Threads {
        checkpointer: start("checkpointer", Box::new(checkpointer))?,
        log_reader: start("log-reader", Box::new(log_reader))?,
        apply: start("apply", Box::new(ApplyLoop::new(apply)))?,
        writer: start("log-writer", Box::new(writer))?,
        raft: start("raft", Box::new(RaftLoop::new(raft)))?,
    })
}

fn record(identity: Identity, config: &NodeConfig) -> NodeRecord {
    let addresses = config.addresses.clone();
    NodeRecord {
        node: identity.node,
        incarnation: identity.incarnation,
        boot_epoch: identity.boot_epoch,
        session: config.session,
        native: addresses.native,
        kafka: addresses.kafka,
        admin: addresses.admin,
        peer: addresses.peer,
        version: addresses.version,
        apply_version_max: config.tuning.apply_version_max,
        zone: addresses.zone,
        zones: addresses.zones,
    }
}

fn start_transport(
    config: &NodeConfig,
    identity: Identity,
    directory: Directory,
    wiring: &Wiring,
    this: &Arc<OnceLock<WeakHandle>>,
    snapshots: &Arc<SnapshotManager>,
) -> Result<Option<Arc<dyn Network>>, StartError> {
    let events = Arc::new(PeerReceiver {
        inbox: Arc::clone(&wiring.inbox),
        metrics: Arc::clone(&config.metrics),
        recent_peers: Arc::clone(&wiring.recent_peers),
        full_disks: Arc::clone(&wiring.full_disks),
        time: Arc::clone(&wiring.time),
    });

    let bulk: Arc<dyn BulkSource> = Arc::<SnapshotManager>::clone(snapshots);
    let asks = Arc::new(RequestHandler { node: Arc::clone(this) });
    if let Some(connector) = &config.connector {
        return Ok(Some(connector.connect(identity, directory, Receivers { events, bulk, asks })));
    }

    let Some(credentials) = config.credentials.clone() else {
        return match config.peers.keys().filter(|peer| **peer != config.node).count() {
            0 => Ok(None),
            peers => Err(StartError::NoCredentials { node: config.node, peers }),
        };
    };

    let settings = TransportConfig {
        listen: config.listen,
        hello: identity,
        session: config.session,
        credentials,
        peers: config.peers.clone(),
        resolver: Arc::new(SystemResolver),
        directory,
        tuning: config.tuning.transport,
    };
    let transport = Transport::start(settings, events, bulk, asks, &Handle::current())?;
    Ok(Some(Arc::new(transport)))
}
