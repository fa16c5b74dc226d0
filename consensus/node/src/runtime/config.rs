//! What a caller must provide to start a node: its configuration, with the defaults for a server. This file
//! also has the errors with which a start can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::Objects;
use tidelog_consensus::core::{CoreError, CoreLimits, Ticks};
use tidelog_consensus::raft_log::{EngineLogOptions, OpenRaftLog, RaftLogError};
use tidelog_consensus::transport::{Connector, TransportError, TransportTuning};
use tidelog_consensus::votes::VotesError;
use tidelog_engine::directory::Clock;
use tidelog_engine::directory::identity::IdentityError;
use tidelog_engine::directory::quarantine::QuarantineError;
use tidelog_engine::directory::{OPEN_THREADS_DEFAULT, OpenError, RESERVE_BYTES_DEFAULT};
use tidelog_engine::encryption::KeyError;
use tidelog_engine::log::compaction::KEYS_MAX;
use tidelog_engine::replica::CheckpointError;
use tidelog_engine::storage::Storage;
use tidelog_state::logs::PRODUCER_EXPIRY_DELAY;
use tidelog_state::versions::APPLY_VERSION;
use tidelog_tls::Credentials;
use tidelog_wire::address::Address;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ClusterId, Incarnation, NodeId};

use super::executor::Executor;
use super::fatal::FatalHook;
use super::founding::{FoundingError, FoundingPlan};
use super::observer::Observer;
use super::threads::checkpoint_pace::CheckpointPace;
use crate::keys::Encryption;
use crate::metrics::NodeMetrics;
use crate::placement::BalancePace;

/// Configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The volume of the raft log, if it has one of its own. It must be the one that the data
    /// directory has recorded.
    pub raft_dir: Option<PathBuf>,
    /// Access to the files of the operating system. raft-engine opens its files without it.
    pub storage: Arc<dyn Storage>,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The id of this node.
    pub node: NodeId,
    /// What to do with the data directory.
    pub start: Start,
    /// A random id. The data directory gets it when it is formatted or needs a new incarnation.
    pub incarnation: Incarnation,
    /// UDP address for connections from other nodes.
    pub listen: SocketAddr,
    /// Addresses of the other nodes.
    pub peers: BTreeMap<NodeId, Address>,
    /// This node's certificate and key, and the authority that it trusts. Only a node without peers
    /// can do without. It then opens no port.
    pub credentials: Option<Credentials>,
    /// Number of groups for logs in a new cluster. Has no effect after the cluster was
    /// bootstrapped.
    pub data_groups: u32,
    /// Addresses, zone and version of this node, for the catalogue.
    pub addresses: Addresses,
    /// Limits and timing.
    pub tuning: NodeTuning,
    /// A random number of this process. It distinguishes two processes with the same boot epoch.
    pub session: u64,
    /// Seed of the election timeouts, and the secret of a new raft log. It must be random.
    pub seed: u64,
    /// Source of time.
    pub clock: Arc<dyn Clock>,
    /// Runs the tasks and threads of the node.
    pub executor: Arc<dyn Executor>,
    /// Opens the raft log. Servers use [`open_engine_log`](tidelog_consensus::raft_log::open_engine_log).
    pub open_raft_log: OpenRaftLog,
    /// Replaces the connections to other nodes, which `listen`, `peers` and `credentials` configure.
    pub connector: Option<Arc<dyn Connector>>,
    /// Sees each step of the node. Servers have none.
    pub observer: Option<Arc<dyn Observer>>,
    /// Metrics. They are updated from the beginning of the start, so that recovery can be watched.
    pub metrics: Arc<NodeMetrics>,
    /// Where to archive segments and checkpoints, if anywhere. [`NodeHandle::use_archive`](super::NodeHandle::use_archive)
    /// changes it.
    pub archive: Option<ArchiveConfig>,
    /// The master keys, if any.
    pub encryption: Encryption,
    /// Ends the process after an error that leaves the durable state unknown.
    pub fatal: FatalHook,
}

/// What to do with the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum Start {
    /// Continue with it. A directory that was never formatted is refused.
    Resume,
    /// Follow the founding rule: format a new directory, then found a cluster if all hosts are empty, and
    /// join if one is not. Continue with a formatted directory.
    ByRule(FoundingPlan),
    /// Format a new directory, as that of a voter in a new cluster. Continue with a formatted one.
    /// `voters` are all nodes of the new cluster. The list must be the same on each of them.
    Bootstrap { voters: Vec<NodeId> },
    /// Format a new directory, and ask the peers to add the node to their cluster. Continue with a
    /// formatted one. Only this start replaces an old directory of the node that a group still needs.
    Join,
    /// Give the directory a new incarnation, and ask the peers to add the node again. The state
    /// that is given up moves to quarantine.
    Rejoin { given_up: DiscardedState },
}

/// The state that a data directory gives up with its old incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardedState {
    /// Nothing, and the directory keeps its incarnation: its raft log is readable again.
    Nothing,
    /// Votes, raft log and the checkpoints of the meta group. The other checkpoints and all
    /// segments stay and are reused.
    Promises,
    /// Everything, including all checkpoints and logs.
    Everything,
}

/// Why a node must start again, and what it then gives up with its incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reformat {
    /// What is given up.
    pub given_up: DiscardedState,
    /// The evidence for it.
    pub why: String,
}

/// Addresses, zone and version of a node, for the catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// Address of the native protocol.
    pub native: String,
    /// Address of the Kafka protocol, if the node serves it.
    pub kafka: Option<String>,
    /// Address of admin HTTP.
    pub admin: String,
    /// Address for other nodes.
    pub peer: String,
    /// Release of the program.
    pub version: String,
    /// Zone of the node.
    pub zone: Option<String>,
    /// The zones that a new cluster declares.
    pub zones: BTreeSet<String>,
}

/// Limits and timing. The defaults are for a server.
#[derive(Clone, Copy, Debug)]
pub struct NodeTuning {
    /// Length of a tick.
    pub tick: Duration,
    /// Timing in ticks.
    pub ticks: Ticks,
    /// Limits of the core.
    pub limits: CoreLimits,
    /// Most bytes of messages and proposals that wait for the core. A single larger one is still taken.
    pub input_bytes_max: usize,
    /// When to take checkpoints.
    pub checkpoints: CheckpointPace,
    /// When small frames of a log share one write call.
    pub write_buffers: WriteBuffers,
    /// Most bytes of new batches that the consumers at the ends of logs share.
    pub tail_cache_bytes: usize,
    /// When several groups are applied at once.
    pub apply: ParallelApply,
    /// How soon the cluster balances itself while this node leads the meta group.
    pub balance: BalancePace,
    /// Options of the raft log.
    pub raft_log: EngineLogOptions,
    /// Limits and timing of the transport.
    pub transport: TransportTuning,
    /// The newest apply version that the node supports: at most [`APPLY_VERSION`], except in tests of an upgrade.
    pub apply_version_max: u16,
    /// How long a leader waits before it removes idle producers. Clients must give up a batch earlier.
    pub producer_expiry_delay: Duration,
    /// Time after the start of another node in which it gets no leadership back.
    pub leader_delay: Duration,
    /// Time between two passes of retention and compaction, and between two updates of the cluster's time.
    pub retention_pause: Duration,
    /// The node verifies all of its data once in this time. Zero: it only verifies what it reads.
    pub scrub_interval: Duration,
    /// The share of the disk and of a processor that this may take.
    pub scrub_pace: ScrubPace,
    /// Most keys that compaction has in memory. Fewer keys need more runs over a log.
    pub compaction_keys_max: usize,
    /// Bytes of the disk reserve, which a full disk needs for its recovery.
    pub reserve_bytes: u64,
    /// The node refuses appends while its data disk has less free space. That space takes the appends that are under way,
    /// and the dead letter of the largest job, for which retention may wait.
    pub free_bytes_min: u64,
    /// Threads that open and sync several logs at once.
    pub open_threads: usize,
}

/// Limits of the regular scrubs. If they are too low for the data, a round takes longer than its interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPace {
    /// Highest speed.
    pub bytes_per_second_max: u64,
    /// The disk and one processor are busy for at most this part of the time: 1 to 100.
    pub busy_percent_max: u32,
}

impl Default for ScrubPace {
    fn default() -> Self {
        Self { bytes_per_second_max: 16 << 20, busy_percent_max: 5 }
    }
}

/// The threads of apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParallelApply {
    /// Most groups that are applied at the same time.
    pub threads: usize,
    /// No thread is woken for less work. An entry counts as its data and 2 KiB.
    pub bytes_min: usize,
}

impl Default for ParallelApply {
    fn default() -> Self {
        Self { threads: 1, bytes_min: 64 << 10 }
    }
}

/// Limits of the write buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteBuffers {
    /// Most logs that have one at a time. Each takes [`WRITE_BUFFER_BYTES`](tidelog_engine::log::WRITE_BUFFER_BYTES). All
    /// together must fit into the disk reserve.
    pub logs_max: usize,
    /// A node that applies fewer entries writes each at once.
    pub entries_per_second_min: u32,
}

impl WriteBuffers {
    /// The entries that a node must apply in `time`.
    pub(super) fn entries_in(self, time: Duration) -> u32 {
        u32::try_from(time.saturating_mul(self.entries_per_second_min).as_secs()).unwrap_or(u32::MAX)
    }
}

impl Default for WriteBuffers {
    fn default() -> Self {
        Self { logs_max: 256, entries_per_second_min: 4_000 }
    }
}

impl Default for NodeTuning {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(25),
            ticks: Ticks::default(),
            limits: CoreLimits::default(),
            input_bytes_max: 256 << 20,
            checkpoints: CheckpointPace::default(),
            write_buffers: WriteBuffers::default(),
            tail_cache_bytes: 32 << 20,
            apply: ParallelApply::default(),
            balance: BalancePace::default(),
            raft_log: EngineLogOptions::default(),
            transport: TransportTuning::default(),
            apply_version_max: APPLY_VERSION,
            producer_expiry_delay: PRODUCER_EXPIRY_DELAY,
            leader_delay: Duration::ZERO,
            retention_pause: Duration::from_secs(5),
            scrub_interval: Duration::from_secs(14 * 86_400),
            scrub_pace: ScrubPace::default(),
            compaction_keys_max: KEYS_MAX,
            reserve_bytes: RESERVE_BYTES_DEFAULT,
            free_bytes_min: 2 * RESERVE_BYTES_DEFAULT,
            open_threads: OPEN_THREADS_DEFAULT,
        }
    }
}

/// Where and how to archive.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The URL of the store, for tools.
    pub url: String,
    /// The store.
    pub objects: Arc<dyn Objects>,
    /// A segment ends at this age, so that its records get into the archive.
    pub segment_age: Duration,
    /// Limit of this node in bytes per second. `None`: there is none.
    pub bytes_per_second: Option<u64>,
    /// Time between two passes.
    pub pause: Duration,
    /// Limit of the disk space for ranges of segments that clients read from the archive.
    pub cache_bytes: u64,
    /// Shortest of those ranges: [`tidelog_archive::RANGE_BYTES_MIN`], or less in a test with small segments.
    pub range_bytes_min: u64,
    /// Time between two restore drills. `None`: there are none.
    pub drill_every: Option<Duration>,
    /// What happens if records that are not archived fill the disks.
    pub when_disk_full: DiskFullPolicy,
    /// When the cluster takes backups by itself. `None`: never.
    pub backup_schedule: Option<BackupSchedule>,
}

/// A backup is due whenever the time since 1970, less `offset`, is a multiple of `every`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    /// Time between two backups, in whole minutes.
    pub every: Duration,
    /// Time from midnight in UTC to one of them.
    pub offset: Duration,
    /// The cluster deletes each one at this age. `None`: never.
    pub keep: Option<Duration>,
    /// Whether the nodes read all archived bytes. Otherwise they check only manifests and lengths.
    pub reads_back: bool,
}

/// What a leader does if the disks of its group are full, and the local limits of a log wait for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFullPolicy {
    /// It refuses appends until the archive has the records. Nothing is lost.
    Refuse,
    /// It removes the records beyond the local limits, and reports the gap in the archive. They are lost.
    Remove,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum StartError {
    /// The engine cannot open the data directory.
    #[error(transparent)]
    Engine(#[from] OpenError),
    /// The identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A checkpoint of a new cluster cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The raft log cannot be opened.
    #[error(transparent)]
    RaftLog(#[from] RaftLogError),
    /// A file or directory cannot be moved to quarantine.
    #[error(transparent)]
    Quarantine(#[from] QuarantineError),
    /// The votes file cannot be opened.
    #[error(transparent)]
    Votes(#[from] VotesError),
    /// The state of the founding cannot be read or written.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// The core refuses its configuration.
    #[error(transparent)]
    Core(#[from] CoreError),
    /// The transport cannot start.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The data directory belongs to another node or cluster.
    #[error(
        "E1120 {dir}: belongs to node {found_node} of cluster {found_cluster}, but this is node {node} of \
         cluster {cluster}: configure the right directory; a new node needs an empty one"
    )]
    Foreign { dir: PathBuf, node: NodeId, cluster: ClusterId, found_node: NodeId, found_cluster: ClusterId },
    /// The node has peers but no certificate.
    #[error(
        "E1124 node {node} has {peers} peers but no certificate: create one with `tidelog certs`, and add \
         it to the configuration"
    )]
    NoCredentials { node: NodeId, peers: usize },
    /// The list of voters is invalid.
    #[error(
        "E1121 invalid voters [{}] for the new cluster, expected distinct nodes including node \
         {node}: correct the list, and use the same one on every node",
        voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    BadVoters { voters: Vec<NodeId>, node: NodeId },
    /// A thread cannot be started.
    #[error("E1122 cannot start thread {name}: {source}: raise the limit for threads, then restart")]
    Thread { name: &'static str, source: io::Error },
    /// Recovery ended before it was complete.
    #[error("E1123 recovery was interrupted: {reason}: restart the node")]
    Interrupted { reason: String },
    /// The data directory needs another master key. No file was changed.
    #[error(transparent)]
    MasterKey(#[from] KeyError),
}
