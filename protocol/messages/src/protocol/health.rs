//! The health verdict of a cluster, and the report of one node from which it is computed.
//!
//! Any node computes the verdict from its catalogue and the reports of the nodes that it reaches. So it
//! needs no majority. `None` always means "unknown", never "zero".
//!
//! Not here: the rules that turn reports into findings (`tidelog_broker`, `docs/operations/health.md`).

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::codes::Code;
use tidelog_wire::ids::{GroupId, LogId, NodeId, ReplicaId, Term, TimestampMs};

use super::answer::{DamagedRange, NodeInfo, ReplicaRole};
use super::cluster::NodeState;
use crate::enum_table::enum_table;

/// A request about health. Any node answers. Add new variants at the end only, because their order is the
/// encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum HealthRequest {
    /// Returns the verdict for the whole cluster.
    Verdict,
    /// Returns what the answering node knows about itself.
    Report,
    /// Acknowledges the [loss](Finding::loss) with this number, so that the verdict no longer shows it.
    Acknowledge { loss: u64 },
    /// Returns the report of another node, to which the sender has no link.
    ReportOf { node: NodeId },
    /// Confirms that it is about `time`, which ends [`FindingKind::TimeInDoubt`].
    ConfirmTime { time: TimestampMs },
}

enum_table! {
    /// How bad a finding is, in ascending order.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum Level {
        /// The cluster needs no attention. A finding of this level is a notice: a tenant has caused it, or it is about the balance.
        Healthy => "healthy",
        /// Everything is served, but with less safety, or not for long.
        Degraded => "degraded",
        /// Some partitions, or changes of the catalogue, are not served.
        Unavailable => "unavailable",
        /// Acknowledged records are gone, or may be. Stays until an operator acknowledges it.
        DataLost => "data lost",
    }

    /// The name for people.
    pub const fn name(self);

    /// All levels, in ascending order.
    pub const ALL: [Self; 4];
}

impl Level {
    /// The name in JSON and in the labels of metrics.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Healthy | Self::Degraded | Self::Unavailable => self.name(),
            Self::DataLost => "data_lost",
        }
    }
}

/// The verdict for a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Health {
    /// The worst level of all findings.
    pub level: Level,
    /// The node that computed the verdict.
    pub node: NodeId,
    /// When it did so, by its clock.
    pub time: TimestampMs,
    /// Whether a majority has confirmed its catalogue. If not, newer channels and nodes may be missing.
    pub current: bool,
    /// How many more nodes may fail.
    pub loss_budget: LossBudget,
    /// What is wrong, the worst first.
    pub findings: Vec<Finding>,
    /// All members, ordered by number.
    pub nodes: Vec<NodeHealth>,
    /// The meta group, and the data groups that carry partitions or consumer groups, ordered by number.
    pub groups: Vec<GroupHealth>,
}

impl Health {
    /// Whether something is not served now. A loss has a higher level, and would hide that.
    #[must_use]
    pub fn has_unavailable(&self) -> bool {
        let is_unserved = |group: &GroupHealth| group.state.is_unavailable();
        self.groups.iter().any(is_unserved) || self.findings.iter().any(|one| one.level == Level::Unavailable)
    }

    /// Whether an operator keeps leaders off this node.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.findings.iter().any(|one| one.kind == FindingKind::NodeDrained && one.nodes.contains(&node))
    }

    /// The state of a raft group, and so of its partitions.
    #[must_use]
    pub fn group(&self, group: GroupId) -> Option<&GroupHealth> {
        self.groups.binary_search_by_key(&group, |found| found.group).ok().and_then(|at| self.groups.get(at))
    }
}

/// How many more nodes may fail in the worst case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LossBudget {
    /// Nodes that may stop while everything is still served. `None` if something is not known to be served.
    pub before_unavailable: Option<u32>,
    /// Disks that may be lost without the loss of an acknowledged record. `None` if it is unknown.
    pub before_loss: Option<u32>,
    /// Whole zones that may be lost while everything is still served, and no acknowledged record is lost. `None`
    /// if the cluster has no zones, or if something is not served already.
    pub zones: Option<u32>,
}

impl std::fmt::Display for LossBudget {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.before_unavailable {
            None => out.write_str("something is unavailable already, or may be")?,
            Some(0) => out.write_str("the next node that fails can make something unavailable")?,
            Some(1) => out.write_str("1 more node may fail before something is unavailable")?,
            Some(nodes) => write!(out, "{nodes} more nodes may fail before something is unavailable")?,
        }
        match self.before_loss {
            None => out.write_str("; it is unknown how many may fail before records are lost")?,
            Some(0) => out.write_str("; the next lost disk can lose records")?,
            Some(nodes) => write!(out, "; {nodes} more may fail before records can be lost")?,
        }
        match self.zones {
            None => Ok(()),
            Some(0) => out.write_str("; the loss of a zone can stop partitions or lose records"),
            Some(1) => out.write_str("; any 1 zone may be lost"),
            Some(zones) => write!(out, "; any {zones} zones may be lost"),
        }
    }
}

enum_table! {
    /// What a finding is about. Add new variants at the end only, because their order is the encoding.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum FindingKind {
        /// No node that answers is connected to a member.
        NodeDown => "node_down",
        /// A member runs, but gave no report.
        NodeSilent => "node_silent",
        /// A member runs, but cannot confirm its catalogue, so it refuses clients.
        NodeCutOff => "node_cut_off",
        /// Two members that run are not connected to each other.
        BrokenLink => "broken_link",
        /// The meta group has no leader.
        NoMajority => "no_majority",
        /// Partitions have no leader.
        PartitionsOffline => "partitions_offline",
        /// Partitions have no replica left.
        PartitionsLost => "partitions_lost",
        /// Partitions are served, but some voters lack their records.
        UnderReplicated => "under_replicated",
        /// A replica has stopped because of an error.
        ReplicaHalted => "replica_halted",
        /// A node cannot read a range of records.
        DamagedRange => "damaged_range",
        /// A loss that no operator has acknowledged yet.
        RecordsLost => "records_lost",
        /// A node is being removed, and the cluster cannot complete that.
        RemovalStuck => "removal_stuck",
        /// A disk is full, or will be soon.
        DiskFilling => "disk_filling",
        /// A certificate expires soon, or has expired.
        CertificateExpiring => "certificate_expiring",
        /// The archive lacks records that it should have by now.
        ArchiveLagging => "archive_lagging",
        /// The last restore drill failed.
        DrillFailed => "drill_failed",
        /// The clocks of the nodes differ.
        ClockSkew => "clock_skew",
        /// A limit is reached, or nearly.
        LimitNear => "limit_near",
        /// The cluster has three zones or more, but a raft group needs the voters of one of them.
        ZoneMajority => "zone_majority",
        /// An open transaction has held readers of committed records back for too long.
        TransactionOpen => "transaction_open",
        /// A work queue cannot write its dead letters, cannot read its log, or is at its limit.
        QueueStuck => "queue_stuck",
        /// A thread or a background task of a node makes no progress.
        TaskStalled => "task_stalled",
        /// Removal by age pauses, because the clocks have jumped or no majority of them agrees.
        TimeInDoubt => "time_in_doubt",
        /// Work queues have dead letters that nobody has retried or discarded.
        DeadLetters => "dead_letters",
        /// Work queues have lost unfinished records within the last 24 hours.
        JobsRemoved => "jobs_removed",
        /// The split of a raft group, or the move of a replica, makes no progress.
        MoveStuck => "move_stuck",
        /// The load stays uneven, because balancing is paused or blocked.
        Unbalanced => "unbalanced",
        /// One partition has more load than a node should have.
        HotPartition => "hot_partition",
        /// An operator keeps leaders off a node.
        NodeDrained => "node_drained",
        /// `retention.finished` keeps a record that every share group has skipped.
        UnclaimedRecords => "unclaimed_records",
        /// The source of a mirror has records behind the promotion point.
        MirrorSourceWritten => "mirror_source_written",
        /// A mirror cannot continue some partitions.
        MirrorHalted => "mirror_halted",
        /// The source of a mirror may have compacted away something that the copy needs.
        MirrorUnproven => "mirror_unproven",
        /// A mirror has not been complete for 5 minutes.
        MirrorBehind => "mirror_behind",
        /// A node cannot refresh the keys of the OIDC provider.
        OidcKeysStale => "oidc_keys_stale",
        /// A node cannot decrypt records that a client has asked for.
        RecordsUndecryptable => "records_undecryptable",
        /// A node lacks a master key, or would lack one after a restart.
        MasterKeyMissing => "master_key_missing",
        /// `tidelog keys enable` or `rotate` makes no progress.
        KeyChangeStuck => "key_change_stuck",
        /// A link between two members loses many packets, or is much slower than the others.
        BadLink => "bad_link",
        /// The operating system limits the socket buffers of a node, and packets to it are lost.
        SmallSocketBuffers => "small_socket_buffers",
        /// A node has repaired unreadable data several times.
        DiskFailing => "disk_failing",
        /// The store lacks a backup that the schedule demands.
        BackupMissed => "backup_missed",
        /// Nodes use different values of a cluster setting, or different administrators.
        SettingsDiffer => "settings_differ",
        /// A node cannot use the cluster settings, for example because it lacks a secret.
        SettingUnusable => "setting_unusable",
    }

    /// The stable name in JSON, in the labels of metrics, and in `docs/operations/health.md`.
    pub const fn name(self);

    /// All kinds.
    pub const ALL: &[Self];
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Finding {
    /// What it is about.
    pub kind: FindingKind,
    /// How bad it is.
    pub level: Level,
    /// One line, without a full stop.
    pub summary: String,
    /// Since when it is so, at the latest. `None` if no node knows.
    pub since: Option<TimestampMs>,
    /// The nodes that cause it, or that need attention.
    pub nodes: Vec<NodeId>,
    /// The affected partitions.
    pub affected: AffectedPartitions,
    /// What the nodes have seen, one line each.
    pub evidence: Vec<String>,
    /// Which data is at risk, in one or two sentences.
    pub risk: String,
    /// What to do.
    pub next: NextStep,
    /// The number that acknowledges it, for [`FindingKind::RecordsLost`]. `None` until the loss is recorded.
    pub loss: Option<u64>,
}

impl Finding {
    /// The name of its level for people.
    #[must_use]
    pub const fn level_name(&self) -> &'static str {
        if matches!(self.level, Level::Healthy) { "notice" } else { self.level.name() }
    }
}

/// The partitions that a finding is about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AffectedPartitions {
    /// Number of their channels.
    pub channel_count: u64,
    /// Their number.
    pub partition_count: u64,
    /// The first 20 channels, by name.
    pub channels: Vec<AffectedChannel>,
}

/// A channel with affected partitions.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AffectedChannel {
    /// Its name.
    pub name: String,
    /// Number of its affected partitions.
    pub partition_count: u64,
    /// The first 20 of them.
    pub partitions: Vec<u32>,
}

/// `orders (0, 2), audit (1) and 3 more channels`
impl std::fmt::Display for AffectedPartitions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use tidelog_wire::lengths::wide;
        for (place, channel) in self.channels.iter().enumerate() {
            let numbers: Vec<String> = channel.partitions.iter().map(u32::to_string).collect();
            write!(out, "{}{} ({}", if place == 0 { "" } else { ", " }, channel.name, numbers.join(", "))?;
            match channel.partition_count.saturating_sub(wide(numbers.len())) {
                0 => out.write_str(")")?,
                more => write!(out, " and {more} more)")?,
            }
        }
        match self.channel_count.saturating_sub(wide(self.channels.len())) {
            0 => Ok(()),
            more => write!(out, " and {more} more channels"),
        }
    }
}

/// What an operator does about a finding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "action", rename_all = "snake_case")]
#[expect(missing_docs, reason = "the comments of the steps explain the fields")]
pub enum NextStep {
    /// Run this shell command. `effect` says what it does, and what it gives up.
    Run { command: String, effect: String },
    /// Only a person can act, for example on a machine or a network.
    Person { task: String },
    /// The cluster corrects it by itself, or the step of another finding does.
    Wait { until: String },
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeHealth {
    /// Its id, addresses and release.
    pub info: NodeInfo,
    /// The state of its membership.
    pub membership: NodeState,
    /// Whether it runs.
    pub presence: Presence,
    /// What it has reported.
    pub report: Option<NodeReport>,
}

enum_table! {
    /// Whether a member runs.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(tag = "state", rename_all = "snake_case")]
    #[expect(missing_docs, reason = "the comments of the states explain the fields")]
    pub enum Presence {
        /// It has reported, and serves clients.
        Up => "up",
        /// It has reported, but cannot confirm its catalogue.
        CutOff => "cut off",
        /// Some node is connected to it, but it gave no report.
        Silent => "no answer",
        /// No node that has reported is connected to it, since this time at the latest.
        Down { since: Option<TimestampMs> } => "down",
    }

    /// The name for people.
    pub const fn name(self);
}

/// A raft group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupHealth {
    /// Its id.
    pub group: GroupId,
    /// Its state.
    pub state: GroupState,
    /// Its leader, if one serves.
    pub leader: Option<NodeId>,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// Those of them that run and have all committed records. Empty if it is not served.
    pub in_sync: Vec<NodeId>,
}

enum_table! {
    /// The state of a raft group, and so of its partitions.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum GroupState {
        /// All voters have all records.
        Replicated => "replicated",
        /// It is served, but some voters lack records.
        UnderReplicated => "under-replicated",
        /// No leader is known.
        Offline => "offline",
        /// No replica is left.
        Lost => "lost",
        /// Its leader may be a node whose report is late.
        Unknown => "unknown",
    }

    /// The name for people.
    pub const fn name(self);
}

impl GroupState {
    /// Whether clients are known to be unable to write and read.
    #[must_use]
    pub const fn is_unavailable(self) -> bool {
        matches!(self, Self::Offline | Self::Lost)
    }

    /// Whether clients are known to be able to write and read.
    #[must_use]
    pub const fn is_served(self) -> bool {
        matches!(self, Self::Replicated | Self::UnderReplicated)
    }
}

/// What a node knows about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeReport {
    /// The node.
    pub node: NodeId,
    /// The time of its clock.
    pub time: TimestampMs,
    /// When it started.
    pub started: TimestampMs,
    /// Whether it cannot confirm its catalogue with a majority.
    pub cut_off: bool,
    /// The other members that it is connected to.
    pub connected: Vec<NodeId>,
    /// The members that it misses, and for how many milliseconds.
    pub absent_ms: Vec<(NodeId, u64)>,
    /// Its replicas.
    pub replicas: Vec<ReplicaReport>,
    /// The first 256 logs with ranges that it cannot read.
    pub damaged: Vec<DamagedLog>,
    /// The first 256 logs with ranges that its disk has refused, and nobody has read since. They may be intact.
    pub unreadable: Vec<DamagedLog>,
    /// Repairs and copies that it receives now.
    pub transfers: Vec<Transfer>,
    /// Its disk.
    pub disk: DiskReport,
    /// When its certificates expire. Those that never do are missing.
    pub certificates: Vec<CertificateReport>,
    /// Its part in archiving. `None` if it has no archive.
    pub archive: Option<ArchiveReport>,
    /// Its limits that can be reached, and how near they are.
    pub limits: Vec<LimitUse>,
    /// Its threads and background tasks that make no progress.
    pub stalled: Vec<StalledTask>,
    /// Why it cannot refresh the keys of the OIDC provider. `None` if it can, or if it has no provider.
    pub stale_keys: Option<StaleKeys>,
    /// Its links to the other members. One that is younger than 12 s is missing.
    pub links: Vec<LinkReport>,
    /// The buffer of its socket for these links in bytes, if the operating system has granted less than it asked for.
    pub small_socket_buffer_bytes: Option<u64>,
}

/// One direction of a link between two members, over about the last 20 s.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LinkReport {
    /// The receiver.
    pub node: NodeId,
    /// The lowest estimate of the round trip, in microseconds.
    pub round_trip_us: u64,
    /// Lost packets per million, without the worst quarter of the time.
    pub loss_ppm: u64,
}

impl LinkReport {
    /// From this loss on, a link is lossy. A full link loses less.
    pub const LOSSY_PPM: u64 = 20_000;
    /// From this round trip on, a link is far.
    pub const FAR_US: u64 = 100_000;

    /// Whether the link loses so many packets that it carries little.
    #[must_use]
    pub const fn is_lossy(&self) -> bool {
        self.loss_ppm >= Self::LOSSY_PPM
    }

    /// Whether the round trip is that between continents.
    #[must_use]
    pub const fn is_far(&self) -> bool {
        self.round_trip_us >= Self::FAR_US
    }

    /// The loss for people: `2.5 %`.
    #[must_use]
    pub fn loss_text(&self) -> String {
        format!("{}.{} %", self.loss_ppm / 10_000, self.loss_ppm / 1_000 % 10)
    }
}

/// A replica, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaReport {
    /// Its group.
    pub group: GroupId,
    /// Its id.
    pub replica: ReplicaId,
    /// Its role.
    pub role: ReplicaRole,
    /// Its term.
    pub term: Term,
    /// If it leads, serves and hears from a majority: the nodes that vote. Otherwise empty.
    pub voters: Vec<NodeId>,
    /// Those of them that it hears from, and that have all committed entries.
    pub in_sync: Vec<NodeId>,
    /// Why it has stopped. The text begins with an error code.
    pub halted: Option<String>,
    /// The code of that error.
    pub halt_code: Option<Code>,
    /// Whether it has stopped because it lost entries or votes.
    pub lost_state: bool,
    /// Whether it waits for its first snapshot, and its node has no old files of the group's logs.
    pub is_empty: bool,
}

/// A log with ranges that one node cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DamagedLog {
    /// The log.
    pub log: LogId,
    /// The first 16 ranges, in ascending order.
    pub ranges: Vec<DamagedRange>,
}

/// Data that a node receives from another replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Transfer {
    /// The raft group.
    pub group: GroupId,
    /// The log whose damaged range is repaired. `None` for a copy of the whole group.
    pub repaired: Option<LogId>,
    /// The node that sends, if one is chosen.
    pub source: Option<NodeId>,
    /// Bytes that have arrived, or that were on the disk already.
    pub bytes_done: u64,
    /// All bytes, if known.
    pub bytes: Option<u64>,
}

/// The disk of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskReport {
    /// Bytes of raft log and segments.
    pub used_bytes: u64,
    /// Free bytes. `None` before the first measurement.
    pub free_bytes: Option<u64>,
    /// Seconds until it is full, if its steady growth continues. `None` if it does not grow.
    pub full_in_seconds: Option<u64>,
    /// Whether the node refuses records because of it.
    pub is_full: bool,
    /// How often since its start the node has repaired data that the disk refused to read.
    pub unreadable_repairs: u64,
}

/// A certificate of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CertificateReport {
    /// Who checks it.
    pub purpose: CertificatePurpose,
    /// When it expires.
    pub expires: TimestampMs,
}

/// What a node archives: the logs that it leads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ArchiveReport {
    /// The store.
    pub url: String,
    /// Age of the oldest record that is not archived, in seconds. `None` while it is unknown.
    pub lag_seconds: Option<u64>,
    /// The age that the configuration allows, in seconds.
    pub lag_seconds_max: u64,
    /// Since when every attempt has failed, and the last error.
    pub failing: Option<(TimestampMs, String)>,
    /// A failed restore drill of a log that the node leads. Otherwise the last one since the node's start.
    pub drill: Option<Drill>,
    /// A scheduled backup that the store lacks. Only the leader of the meta group reports it.
    pub missed_backup: Option<MissedBackup>,
}

/// A scheduled backup that is overdue.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MissedBackup {
    /// When it was due.
    pub due: TimestampMs,
    /// The name of the newest complete scheduled backup.
    pub newest: Option<String>,
    /// Why the last attempt has failed. `None` while the first one runs.
    pub error: Option<String>,
}

/// A restore drill: a node reads a part of the archive back, and compares it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Drill {
    /// When it ended.
    pub time: TimestampMs,
    /// Why it failed. `None` if it succeeded.
    pub error: Option<String>,
    /// The log that it read.
    pub log: Option<LogId>,
}

/// How near a limit is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LimitUse {
    /// What is counted, in the plural: `Kafka connections`.
    pub what: String,
    /// Whom the limit concerns.
    pub scope: LimitScope,
    /// The count.
    pub used: u64,
    /// The limit.
    pub max: u64,
    /// What lowers the count.
    pub next: NextStep,
}

/// Whom a limit concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum LimitScope {
    /// All clients together.
    Common,
    /// One principal, which has a share of a common limit.
    Principal,
}

/// A thread or a background task that makes no progress.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StalledTask {
    /// Its name, such as `log-writer`.
    pub task: String,
    /// The cause. The text begins with an error code.
    pub error: String,
}

/// A node cannot refresh the keys of the OIDC provider.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StaleKeys {
    /// The last error.
    pub cause: String,
    /// Whether the node still accepts tokens.
    pub has_keys: bool,
}
