//! A node of the simulated cluster: a machine with a disk and a clock, and the process that runs on it.
//!
//! [`SimNode::start`] starts the node that ships, with [`Node::start`] and a [`Broker`]. Only what it runs on is
//! simulated ([`crate::environment`]), and its raft log: raft-engine needs real files, so
//! [`SimLog`] takes its place. Both pass the same conformance tests.
//!
//! The process reports its steps to the simulation ([`Report`]). It is restarted as a server does it:
//! with the same data directory, or with a new incarnation if the node demands that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidelog_broker::{Broker, Effects, GroupSettings, Limits, LocalSettings, Principal, Random};
use tidelog_consensus::core::{CommittedEntry, CoreLimits, GroupStatus, Input, PersistTask, Ticks};
use tidelog_consensus::raft_log::{
    EngineLogOptions, RaftLog, RaftLogError, ResolvingLog, SimLog, SimLogOptions,
};
use tidelog_engine::directory::Options;
use tidelog_engine::encryption::{Entropy, KeyError, MasterKeys};
use tidelog_engine::replica::{Checkpoint, Engine};
use tidelog_engine::segment::file_name;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_node::Node;
use tidelog_node::keys::Encryption;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::runtime::{
    Addresses, ArchiveConfig, CheckpointPace, DiscardedState, DiskFullPolicy, Executor, FatalHook,
    NodeConfig, NodeHandle, NodeTuning, ParallelApply, Readiness, Reformat, Start, StartError, WriteBuffers,
};
use tidelog_state::machine::{Catalogue, Machines};
use tidelog_state::outcome::Outcome;
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::ids::{
    ClusterId, GroupId, Incarnation, LogId, NodeId, Offset, RaftIndex, ReplicaId, TimestampMs,
};
use tidelog_wire::keys::KeyId;
use tokio::sync::mpsc::UnboundedSender;

use crate::chance::Chance;
use crate::clients::protocol::{Call, METERED, Response};
use crate::environment::configuration::{Configuration, STORE};
use crate::environment::network::{Link, Links};
use crate::environment::observer::{Demands, Steps};
use crate::environment::processes::{Process, Processes};
use crate::environment::store::Store;
use crate::keys::master_keys;
use crate::schedule::Micros;
use crate::settings::Settings;

/// Data directory of each node.
pub const DATA: &str = "/data";
/// Id of the simulated cluster.
pub const CLUSTER: ClusterId = ClusterId(0x7469_6465);
/// A member of a consumer group is removed if it is silent for this long, or late in a rebalance.
pub(crate) const SESSION_MICROS: u64 = 2_500_000;
/// The same time, as members send it.
pub(crate) const SESSION_MS: i32 = 2_500;
/// The free space of a disk that is not full.
pub const FREE_BYTES: u64 = 1 << 40;

/// The limits of the broker. Times are short, so that runs reach them.
pub(crate) const LIMITS: Limits = Limits {
    memory: tidelog_broker::MemoryLimit::FULL,
    transaction_timeout: Duration::from_secs(3600),
    // So few that short logs need searches.
    delayed_cached: 8,
    unfinished_records: tidelog_broker::UNFINISHED_MAX,
    admins_when_cut_off: true,
    batch_bytes: 1 << 20,
    fetch_bytes: 4 << 20,
    fetch_wait: Duration::from_millis(100),
    request: Duration::from_secs(2),
    segment_bytes: 1 << 20,
    groups: GroupSettings {
        initial_delay: Duration::from_millis(100),
        session: Duration::from_micros(SESSION_MICROS),
        session_min: Duration::from_micros(SESSION_MICROS),
        ..GroupSettings::DEFAULT
    },
};

/// The random numbers of one process.
#[derive(Debug)]
pub struct SeededRandom(Mutex<Chance>);

impl SeededRandom {
    /// Takes its numbers from `chance`.
    #[must_use]
    pub const fn new(chance: Chance) -> Self {
        Self(Mutex::new(chance))
    }
}

impl Entropy for SeededRandom {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), KeyError> {
        let mut chance = self.0.lock();
        let drawn = std::iter::repeat_with(|| chance.draw()).flat_map(u64::to_le_bytes);
        bytes.iter_mut().zip(drawn).for_each(|(byte, drawn)| *byte = drawn);
        Ok(())
    }
}

impl Random for SeededRandom {
    fn number(&self) -> std::io::Result<u128> {
        let mut chance = self.0.lock();
        Ok(u128::from(chance.draw()) << 64 | u128::from(chance.draw()))
    }
}

/// Something that a process of a node reports.
#[derive(Debug)]
pub enum Report {
    /// The node runs.
    Started(NodeHandle),
    /// The node did not start.
    NotStarted(StartError),
    /// The node ended its process, for this reason.
    Fatal(String),
    /// The node must start again with a new incarnation.
    Rejoins(Reformat),
    /// The node has stopped as requested.
    Stopped,
    /// The core begins with these replicas.
    Begins(Vec<GroupStatus>),
    /// The core received an input that matters to the checkers.
    Receives(Box<Input>),
    /// The core demands these effects.
    Demands(Box<Demands>),
    /// Entries were applied.
    Applies {
        /// Their group.
        group: GroupId,
        /// The entries.
        entries: Vec<CommittedEntry>,
        /// One outcome for each entry with a command.
        outcomes: Vec<Outcome>,
    },
    /// The node accepted a message. Only reported if the network is watched.
    Accepts {
        /// The process that sent it.
        session: u64,
        /// Its group.
        group: GroupId,
        /// The encoded message.
        message: Bytes,
    },
    /// The node fetches a part of a snapshot.
    Fetches {
        /// The node that serves it.
        from: NodeId,
    },
    /// A request of a client has waited for its quota.
    Throttled,
    /// The node begins a request of a client.
    Serves(Arc<Call>),
    /// The node responds to it.
    Responds(Arc<Call>, Response),
    /// The node has dropped the unfinished requests of a connection that its client has closed.
    HangsUp {
        /// The number of the connection.
        connection: u64,
    },
    /// The node says whether it is ready.
    IsReady(Readiness),
}

/// [`Processes::run`] for other crates. They would otherwise compile this loop again, without optimization.
#[must_use]
#[inline(never)]
pub fn run_nodes(processes: &Processes<Report>, until: Micros) -> Vec<(u64, Report)> {
    processes.run(until)
}

/// A node, running or down.
#[derive(Debug)]
pub struct SimNode {
    /// The node id.
    pub id: NodeId,
    /// The id of its cluster.
    pub cluster: ClusterId,
    /// The limits of its broker.
    pub limits: Limits,
    /// The address that it advertises to Kafka clients.
    pub kafka_address: Option<String>,
    /// Whether its processes report each step of their raft groups.
    pub is_observed: bool,
    /// The disk. It survives a crash.
    pub disk: SimDisk,
    /// Number of processes of the node so far.
    pub sessions: u64,
    /// The running process. `None` while the node is down.
    pub running: Option<NodeProcess>,
    /// How the next process treats the data directory.
    pub start: Start,
    /// Whether its file lacks the archive of the run, so that it needs the cluster settings.
    pub lacks_archive: bool,
    /// Its master keys. `None`: those of the settings.
    pub master_keys: Option<MasterKeys>,
    /// Milliseconds by which the clock of the node is ahead of the virtual time.
    pub ahead_ms: Arc<AtomicI64>,
    /// Virtual time between two ticks. It would be 25 ms if the node measured time exactly.
    pub tick_micros: u64,
    /// Time after the start of another node in which it gets no leadership back.
    pub leader_delay: Duration,
    /// Replicas whose state the simulation has removed, or that were stopped. They are expected to
    /// halt.
    pub forgot: BTreeSet<(GroupId, ReplicaId)>,
    /// Sealed segments that the checkers have read since the last start.
    pub looked_at: BTreeSet<(LogId, Offset)>,
    /// The newest apply version that the installed release supports. A later start may raise it.
    pub apply_version_max: u16,
    /// Groups whose installation of a snapshot was interrupted by the last crash.
    pub unfinished: Vec<GroupId>,
    /// Whether the disk has refused an operation. Replicas may then halt, but have lost nothing.
    pub refuses: bool,
    /// Whether another program has filled the disk.
    pub is_full: bool,
    /// Whether the disk refuses to read something that all groups need. Then a start may fail.
    pub may_fail_to_start: bool,
    /// Whether the disk has lost the raft log, or is an old copy. The node may then give up its state.
    pub has_lost: bool,
    /// Logs with damaged segments.
    pub damaged: BTreeSet<LogId>,
    /// Each segment that was ever damaged, with the position and the value of each changed byte.
    pub damaged_files: BTreeMap<(LogId, Offset), Vec<(u64, u8)>>,
    /// Each segment that ever had an unreadable block. A write into a part of that block fails.
    pub spoiled_files: BTreeSet<PathBuf>,
}

/// A process of a node.
#[derive(Debug)]
pub struct NodeProcess {
    /// The process.
    pub process: Process<Report>,
    /// Its metrics.
    pub metrics: Arc<NodeMetrics>,
    /// Set once the node has started.
    pub handle: Option<NodeHandle>,
    /// Its broker, which is ready once the node has started.
    pub broker: Arc<Broker>,
    /// The way to the task of each connection of a client, by its number.
    pub connections: BTreeMap<u64, UnboundedSender<Arc<Call>>>,
    /// What the core wants to persist, until it is durable.
    pub persists: VecDeque<PersistTask>,
    /// Groups that were hibernated when the simulation looked last.
    pub hibernated: BTreeSet<GroupId>,
    /// The node that each group fetches a snapshot from first.
    pub fetches: BTreeMap<GroupId, NodeId>,
    /// The damaged ranges that the node knew when the simulation looked last.
    pub damage: BTreeMap<LogId, Vec<Range<Offset>>>,
    /// The keys with which it has encrypted.
    pub used_keys: BTreeSet<KeyId>,
    /// Whether the simulation has damaged key files since its start.
    pub has_lost_key_files: bool,
}

/// The nodes archive everything quickly, and have drills.
fn archive(store: &Arc<Store>, settings: &Settings) -> ArchiveConfig {
    ArchiveConfig {
        url: STORE.to_owned(),
        objects: Arc::<Store>::clone(store),
        segment_age: Duration::from_secs(2),
        bytes_per_second: None,
        pause: Duration::from_millis(300),
        cache_bytes: settings.archive_cache_bytes,
        // So a segment of a few KiB has several ranges.
        range_bytes_min: 256,
        drill_every: Some(Duration::from_micros(settings.drill_micros)),
        when_disk_full: DiskFullPolicy::Refuse,
        backup_schedule: settings.backups.schedule,
    }
}

impl SimNode {
    /// A node with this disk, which is not running.
    #[must_use]
    pub fn new(id: NodeId, disk: SimDisk, start: Start) -> Self {
        Self {
            id,
            cluster: CLUSTER,
            limits: LIMITS,
            kafka_address: None,
            is_observed: true,
            disk,
            sessions: 0,
            running: None,
            start,
            lacks_archive: false,
            master_keys: None,
            ahead_ms: Arc::default(),
            tick_micros: 25_000,
            leader_delay: Duration::ZERO,
            forgot: BTreeSet::new(),
            looked_at: BTreeSet::new(),
            apply_version_max: TEST_APPLY_VERSION,
            unfinished: Vec::new(),
            refuses: false,
            is_full: false,
            may_fail_to_start: false,
            has_lost: false,
            damaged: BTreeSet::new(),
            damaged_files: BTreeMap::new(),
            spoiled_files: BTreeSet::new(),
        }
    }

    /// Starts a process on the data directory. It reports whether the node runs.
    pub fn start(
        &mut self,
        settings: &Settings,
        processes: &Arc<Processes<Report>>,
        links: &Arc<Links>,
        store: &Arc<Store>,
    ) {
        self.looked_at.clear();
        self.unfinished = self.installs_begun();
        self.sessions = self.sessions.saturating_add(1);

        let process = processes.begin(Arc::clone(&self.ahead_ms));
        let metrics = Arc::<NodeMetrics>::default();
        let has_archive = settings.archived_beyond.is_some() && !self.lacks_archive;
        let file = Configuration { has_archive, usual: archive(store, settings), store: Arc::clone(store) };
        let local = settings.has_cluster_settings.then(|| -> Arc<dyn LocalSettings> { Arc::new(file) });
        let config = NodeConfig {
            archive: has_archive.then(|| archive(store, settings)),
            storage: match settings.encryption.is_used() {
                true => store.scanner.watch(&format!("node {}", self.id), &self.disk),
                false => self.disk.storage(),
            },
            ..self.config(settings, links, &process, &metrics)
        };

        let effects = Effects {
            executor: Arc::clone(&config.executor),
            clock: Arc::clone(&config.clock),
            random: Arc::new(SeededRandom::new(Chance::new(settings.seed).fork(process.number))),
            processors: 1,
        };

        let admins = BTreeSet::from([Principal::User(METERED.to_owned())]);
        let unfinished_records = settings.queues.unfinished_max.unwrap_or(self.limits.unfinished_records);
        let limits = Limits { unfinished_records, ..self.limits };
        let broker = Arc::new(Broker::new(self.id, limits, admins, Arc::clone(&metrics), effects));
        let starting = process.clone();
        let attaching = Arc::clone(&broker);
        let audits = settings.audits;
        process.spawn(Box::pin(async move {
            match Node::start(config).await {
                Ok(handle) => {
                    let mut demanded = handle.watch_reformat();
                    attaching.attach(handle.clone());
                    if let Some(local) = &local {
                        attaching.follow_settings(local);
                    }
                    if audits {
                        attaching.start_audit_log(true);
                    }

                    starting.report(Report::Started(handle));
                    // An error means that the node has stopped.
                    let demanded = demanded.wait_for(Option::is_some).await.map(|reformat| reformat.clone());
                    if let Ok(Some(reformat)) = demanded {
                        starting.report(Report::Rejoins(reformat));
                    }
                }
                Err(error) => starting.report(Report::NotStarted(error)),
            }
        }));
        self.running = Some(NodeProcess {
            process,
            metrics,
            handle: None,
            broker,
            connections: BTreeMap::new(),
            persists: VecDeque::new(),
            hibernated: BTreeSet::new(),
            fetches: BTreeMap::new(),
            damage: BTreeMap::new(),
            used_keys: BTreeSet::new(),
            has_lost_key_files: false,
        });
    }

    /// The master keys that its next start or reload gets.
    #[must_use]
    pub fn given_keys(&self, settings: &Settings) -> MasterKeys {
        self.master_keys.clone().unwrap_or_else(|| master_keys(settings.encryption.masters.clone()))
    }

    /// Starts a copy of the machine with these master keys, apart from the cluster. Returns its error.
    ///
    /// # Errors
    /// It has started, has failed for another reason than its keys, or has changed its disk.
    pub fn refused_start(&self, settings: &Settings, keys: MasterKeys) -> Result<StartError, String> {
        let mut chance = Chance::new(settings.seed);
        let disk = copy_of(&self.disk, false);
        let processes = Processes::new(chance.fork(1), 100);
        let links = Links::new(chance.fork(2), settings.network);
        let keeps_all = matches!(self.start, Start::Rejoin { given_up: DiscardedState::Nothing });
        let start = if keeps_all { self.start.clone() } else { Start::Resume };
        let mut copy = Self {
            cluster: self.cluster,
            master_keys: Some(keys),
            ..Self::new(self.id, disk.clone(), start)
        };
        let before = disk.changes();

        copy.start(settings, &processes, &links, &Arc::new(Store::new(chance)));
        let report = processes.run(Micros(10_000_000)).pop();
        let changes = disk.changes() - before;
        links.leave(self.id);
        drop(copy.running.map(|running| processes.kill(running.process.number)));
        match report {
            Some((_, Report::NotStarted(error @ StartError::MasterKey(_)))) if changes == 0 => Ok(error),
            report => Err(format!("{changes} changes of the disk, and then {report:?}")),
        }
    }

    fn config(
        &self,
        settings: &Settings,
        links: &Arc<Links>,
        process: &Process<Report>,
        metrics: &Arc<NodeMetrics>,
    ) -> NodeConfig {
        let node = self.id;
        let session = self.sessions;
        let link = Link { links: Arc::clone(links), process: process.clone(), node, session };
        let dying = process.clone();
        let address = format!("127.0.0.1:{}", node.get().saturating_mul(10));
        NodeConfig {
            data_dir: PathBuf::from(DATA),
            raft_dir: None,
            storage: self.disk.storage(),
            cluster: self.cluster,
            node,
            start: self.start.clone(),
            incarnation: Incarnation(u128::from(node.get().saturating_add(1)) << 64 | u128::from(session)),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            peers: BTreeMap::new(),
            credentials: None,
            data_groups: u32::try_from(settings.data_groups).unwrap_or(1),
            addresses: Addresses {
                peer: address.clone(),
                native: address,
                kafka: self.kafka_address.clone(),
                zone: settings.zone_of(node).map(String::from),
                zones: settings.zones.chars().filter(|zone| *zone != '-').map(String::from).collect(),
                ..Addresses::default()
            },
            tuning: self.tuning(settings),
            session,
            seed: settings.seed ^ node.get().rotate_left(32) ^ session.rotate_left(16),
            clock: Arc::new(process.clone()),
            executor: Arc::new(process.clone()),
            open_raft_log: |storage, dir, options, _| {
                let options = SimLogOptions::rewriting_at(options.purge_bytes);
                Ok::<_, RaftLogError>(Arc::new(SimLog::open(storage, dir, options)?))
            },
            connector: Some(Arc::new(link)),
            observer: if self.is_observed { Some(Arc::new(Steps::of(process.clone()))) } else { None },
            metrics: Arc::clone(metrics),
            archive: None,
            encryption: Encryption {
                master_keys: self.given_keys(settings),
                // The nodes of a restore have the same seed and process numbers, but other sessions.
                entropy: Arc::new(SeededRandom::new(
                    Chance::new(settings.seed).fork(process.number).fork(session),
                )),
                required: settings.encryption.from_start,
            },
            fatal: FatalHook::new(move |message| dying.report(Report::Fatal(message.to_owned()))),
        }
    }

    fn tuning(&self, settings: &Settings) -> NodeTuning {
        let ticks = Ticks::default();
        NodeTuning {
            tick: Duration::from_micros(self.tick_micros),
            ticks: if settings.tolerates_pauses { ticks } else { Ticks { silence_max: 0, ..ticks } },
            limits: CoreLimits {
                write_ahead_bytes: settings.write_ahead_bytes,
                ..limits(settings.little_memory)
            },
            checkpoints: CheckpointPace {
                bytes: settings.checkpoint_bytes,
                interval: Duration::from_micros(settings.checkpoint_micros),
            },
            write_buffers: WriteBuffers { logs_max: settings.write_buffers, entries_per_second_min: 0 },
            // A quarter of the processes evicts batches that their readers still need.
            tail_cache_bytes: if self.sessions % 4 == 2 { 16 << 10 } else { 1 << 20 },
            // Replicas must agree, whether they have a pool or not.
            apply: ParallelApply { threads: 1 + usize::from(self.id.get().is_multiple_of(2)), bytes_min: 0 },
            producer_expiry_delay: Duration::from_micros(settings.expiry_micros),
            leader_delay: self.leader_delay,
            retention_pause: Duration::from_micros(settings.maintenance_micros),
            // One of four nodes needs several runs.
            compaction_keys_max: if self.sessions.is_multiple_of(4) { KEYS_MAX } else { usize::MAX },
            scrub_interval: Duration::from_micros(settings.scrub_micros),
            reserve_bytes: settings.reserve_bytes,
            free_bytes_min: settings.free_bytes_min,
            raft_log: EngineLogOptions { purge_bytes: settings.purge_bytes, ..EngineLogOptions::SERVER },
            balance: settings.scaling.pace,
            // So that a seed always gives the same run.
            open_threads: 1,
            apply_version_max: self.apply_version_max,
            ..NodeTuning::default()
        }
    }

    /// The handle of the running node. `None` while it is down or starting.
    #[must_use]
    pub fn handle(&self) -> Option<&NodeHandle> {
        self.running.as_ref()?.handle.as_ref()
    }

    /// The status of each replica on the running node.
    #[must_use]
    pub fn statuses(&self) -> Vec<Arc<GroupStatus>> {
        self.handle().map(|handle| handle.group_status().to_vec()).unwrap_or_default()
    }

    /// Whether a damaged segment lies completely before the log start. Nobody repairs it, and its file is deleted.
    #[must_use]
    pub fn stays_damaged(&self, log: LogId, base: Offset) -> bool {
        let reader = self.handle().and_then(|handle| handle.reader(log));
        self.damaged_files.contains_key(&(log, base))
            && reader.is_some_and(|reader| reader.segment_end(base) <= reader.start())
    }

    /// Whether the disk still has a changed or unreadable byte of a segment. The node has not read it for this.
    #[must_use]
    pub fn is_damaged(&self, log: LogId, base: Offset) -> bool {
        let Some(changed) = self.damaged_files.get(&(log, base)) else { return false };
        let dir = PathBuf::from(DATA).join("logs").join(log.generation.to_string());
        let path = dir.join(log.partition.to_string()).join(file_name(base));
        let Ok(file) = self.disk.storage().open(&path, OpenMode::Read) else { return false };
        changed.iter().any(|(position, value)| match file.read(Position(*position), 1) {
            Ok(found) => found.first() == Some(value),
            Err(error) => error.raw_os_error().is_some(),
        })
    }

    /// The raft log as the disk has it now. `None` if it does not exist or cannot be read.
    #[must_use]
    pub fn raft_log(&self) -> Option<ResolvingLog> {
        Self::raft_log_on(&copy_of(&self.disk, false))
    }

    /// Whether a power cut would leave the entries, the term and the vote of `group` as they are now.
    #[must_use]
    pub fn has_synced(&self, group: GroupId) -> bool {
        let [now, after_cut] = [false, true].map(|cuts_power| {
            let log = Self::raft_log_on(&copy_of(&self.disk, cuts_power))?.load(group).ok()?;
            Some((log.span, log.hard_state.term, log.hard_state.vote))
        });
        now.is_some() && now == after_cut
    }

    fn raft_log_on(disk: &SimDisk) -> Option<ResolvingLog> {
        let stored =
            SimLog::open(disk.storage(), &Path::new(DATA).join("raft"), SimLogOptions::default()).ok()?;
        Some(ResolvingLog::new(Arc::new(stored), disk.storage(), Path::new(DATA)))
    }

    /// The raft groups that are installing a snapshot, according to the disk.
    #[must_use]
    pub fn installs_begun(&self) -> Vec<GroupId> {
        let Some(log) = self.raft_log() else { return Vec::new() };
        let has_begun = |group: &GroupId| log.load(*group).is_ok_and(|log| log.install.is_some());
        log.groups().into_iter().filter(has_begun).collect()
    }

    /// The newest checkpoint of each raft group on the disk. With `after_power_cut`, only what would
    /// survive one.
    #[must_use]
    pub fn checkpoints(&self, after_power_cut: bool) -> BTreeMap<GroupId, Checkpoint> {
        let Some(engine) = self.open_copy(after_power_cut) else { return BTreeMap::new() };
        let groups = engine.groups_with_checkpoints().unwrap_or_default().into_iter();
        let newest = |group| Some((group, engine.load_checkpoint(group).ok()??.newest));
        groups.filter_map(newest).collect()
    }

    /// The last entry in the oldest checkpoint of a raft group that a start could find, also after a power cut.
    #[must_use]
    pub fn oldest_checkpoint(&self, group: GroupId) -> Option<RaftIndex> {
        let oldest = |is_cut| Some(self.open_copy(is_cut)?.oldest_checkpoint(group).ok()??.index);
        [false, true].into_iter().filter_map(oldest).min()
    }

    /// The catalogue that the node would have after a power cut.
    #[must_use]
    pub fn durable_catalogue(&self) -> Option<Arc<Catalogue>> {
        let machines = Machines::open(self.open_copy(true)?, &[GroupId::META]).ok()?;
        machines.applied(GroupId::META).map(|_| machines.catalogue())
    }

    /// Opens a copy of the data directory.
    fn open_copy(&self, after_power_cut: bool) -> Option<Arc<Engine>> {
        let disk = copy_of(&self.disk, after_power_cut);
        let options = Options { reserve_bytes: 0, open_threads: 1, ..Options::new(TimestampMs(0)) };
        Engine::open(disk.storage(), Path::new(DATA), options).ok()
    }
}

/// A copy of a disk for a checker. It has no faults, and does not stop if the machine is to stop soon or has stopped.
pub(crate) fn copy_of(disk: &SimDisk, after_power_cut: bool) -> SimDisk {
    let disk = disk.fork();
    disk.crash(if after_power_cut { Crash::LoseUnsynced } else { Crash::ProcessOnly });
    disk.set_free_bytes(FREE_BYTES);
    disk
}

/// Fewer keys than a compacted channel has, so that compaction needs several runs.
const KEYS_MAX: usize = 11;

/// Small limits, so that runs reach them. With little memory all limits are small: there is space
/// for one batch of the largest size and a few others.
fn limits(little_memory: bool) -> CoreLimits {
    let some = CoreLimits {
        message_bytes_max: 8 << 10,
        inflight_max: 16,
        inflight_bytes_max: 16 << 10,
        tail_bytes_kept: 4 << 10,
        ..CoreLimits::default()
    };
    let little = CoreLimits {
        entry_bytes_max: 3 << 10,
        catch_up_bytes_max: 64 << 10,
        message_bytes_max: 2 << 10,
        inflight_bytes_max: 2 << 10,
        uncommitted_bytes_max: 2 << 10,
        committed_bytes_per_ready_max: 2 << 10,
        applying_bytes_max: 4 << 10,
        tail_bytes_max: 3 << 10,
        tail_bytes_kept: 1 << 10,
        read_bytes_per_tick_max: 2 << 10,
        tokens_max: 6,
        reads_max: 2,
        ..some
    };
    if little_memory { little } else { some }
}
