//! Parameters of a run, drawn from its seed: the cluster, the kinds of faults and their frequency.
//!
//! Each kind of fault is active in some seeds only, because a permanent fault hides the cases that
//! need its absence. With constant crashes, no follower lags far enough to need a snapshot. With
//! constant message loss, no leader pipelines its entries.
//!
//! Each feature has its own random numbers, and none excludes another. Records are lost where features meet.

use tidelog_wire::ids::NodeId;

use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::environment::processes::Slowness;
use crate::faults::operator::NODES_MAX;

mod channels;
mod encryption;
mod focus;
mod queues;
mod scaling;

pub use channels::RetentionSettings;
pub use encryption::EncryptionSettings;
pub use focus::Focus;
#[cfg(test)]
pub(crate) use queues::Backoff;
pub(crate) use queues::{DEAD_LETTERS, Letters};
pub use queues::{QueueSettings, ShareGroup};
pub(crate) use scaling::ScalingKind;
pub use scaling::ScalingSettings;

/// Conditions of the network between nodes.
#[derive(Clone, Copy, Debug)]
pub struct NetworkSettings {
    /// Lost messages per thousand.
    pub loss_permille: u64,
    /// Messages per thousand that arrive twice.
    pub repeat_permille: u64,
    /// Usual delay of a message.
    pub delay_micros: u64,
    /// One of so many messages is late by seconds.
    pub late_one_in: u64,
    /// RPCs per thousand whose connection ends after the server has executed them.
    pub answer_loss_permille: u64,
    /// The bandwidth of each direction of a link. `None`: no limit.
    pub bytes_per_second: Option<u64>,
    /// The node whose links lose a tenth of their packets. QUIC repeats those, so they only arrive later.
    pub lossy_node: Option<u64>,
}

/// Longest timeout of a transaction, in milliseconds.
pub(crate) const TRANSACTION_MS_MAX: u64 = 3_000;

/// The transactional producers of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionSettings {
    /// Their number. 0 in most runs.
    pub clients: u64,
    /// Longest pause between two transactions.
    pub pause_micros: u64,
    /// A client aborts one of so many transactions.
    pub abort_one_in: u64,
    /// A client stalls in one of so many, for up to twice its timeout.
    pub stall_one_in: u64,
    /// Whether all clocks jump ahead by days again and again, so that producers expire.
    pub clocks_race: bool,
}

/// The backups of a run. Each complete one is restored at its end.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupSettings {
    /// No backup begins once so many are complete. 0 in most runs.
    pub count: usize,
    /// Longest pause before a backup.
    pub pause_micros: u64,
    /// Number of nodes that a backup is restored to.
    pub new_nodes: u64,
    /// The schedule in the configuration of the nodes. Half of the runs with the focus [`Focus::Backups`] have one.
    pub schedule: Option<tidelog_node::runtime::BackupSchedule>,
}

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed.
    pub seed: u64,
    /// The one kind of trouble that this run is about. `None` if it has a mixture of faults.
    pub focus: Option<Focus>,
    /// Number of nodes of the new cluster.
    pub nodes: u64,
    /// The zones of the nodes, one letter each. The pattern repeats. `-` stands for no zone.
    pub zones: &'static str,
    /// Whether the nodes of the new cluster begin with different releases.
    pub mixes_releases: bool,
    /// Whether the cluster has an audit log.
    pub audits: bool,
    /// Number of its groups that have logs.
    pub data_groups: u64,
    /// Number of producers.
    pub producers: u64,
    /// Number of readers.
    pub readers: u64,
    /// One of so many reads is linearizable.
    pub current_one_in: u64,
    /// Number of members in each of two consumer groups, one for each protocol.
    pub members: u64,
    /// A member leaves, crashes or stalls at one of so many steps.
    pub restart_one_in: u64,
    /// The transactional producers.
    pub transactions: TransactionSettings,
    /// The work queues.
    pub queues: QueueSettings,
    /// The backups.
    pub backups: BackupSettings,
    /// Splits and moves.
    pub scaling: ScalingSettings,
    /// Encryption at rest.
    pub encryption: EncryptionSettings,
    /// Whether a user reads whose permission comes and goes.
    pub has_guest: bool,
    /// The quota of all producers together, on each node. `None` in most runs.
    pub quota_bytes_per_second: Option<u64>,
    /// A client waits this long for a response.
    pub request_micros: u64,
    /// One of so many reads of the object store fails.
    pub store_read_fails_one_in: u64,
    /// Whether the nodes follow cluster settings, and an operator changes them.
    pub has_cluster_settings: bool,
    /// Size of a node's cache of the archive.
    pub archive_cache_bytes: u64,
    /// Time between two restore drills.
    pub drill_micros: u64,
    /// Time between two passes of retention, and of compaction.
    pub maintenance_micros: u64,
    /// One of so many requests of clients is late by seconds.
    pub late_request_one_in: u64,
    /// One of so many produce requests has a batch that was damaged on its way.
    pub corrupt_request_one_in: u64,
    /// Number of batches that a producer may have in flight for each partition.
    pub in_flight: usize,
    /// Usual pause of a producer between two batches.
    pub pause_micros: u64,
    /// Number of channel names.
    pub channels: u64,
    /// Number of partitions of each channel.
    pub partitions: u32,
    /// Size at which a segment is sealed.
    pub segment_bytes: u64,
    /// What some of the channels keep.
    pub kept: RetentionSettings,
    /// How long the channels keep tombstones. `None`: they are not compacted.
    pub tombstones_ms: Option<i64>,
    /// Bytes that the nodes keep of each log. The archive keeps the others. `None`: there is no archive.
    pub archived_beyond: Option<i64>,
    /// Usual time between two changes by the admin client, which deletes, creates and trims
    /// channels. 0 disables these changes.
    pub admin_micros: u64,
    /// Conditions of the network.
    pub network: NetworkSettings,
    /// Disk space that a node keeps for the time when its disk is full.
    pub reserve_bytes: u64,
    /// A node refuses appends with less free space. 0 in random runs, so that their writes reach the last byte.
    pub free_bytes_min: u64,
    /// From this size on, a raft log frees the space of its compacted entries.
    pub purge_bytes: u64,
    /// Usual duration of a sync of the raft log.
    pub disk_micros: u64,
    /// What is slow on all machines during the faults. `None` in most runs.
    pub slowness: Option<Slowness>,
    /// Whether election timeouts follow pauses and round trips, as on servers. Then short faults that recur cause no
    /// elections, so most runs do without.
    pub tolerates_pauses: bool,
    /// A group is checkpointed after this many bytes of applied entries.
    pub checkpoint_bytes: u64,
    /// A group is checkpointed after this time, if it has applied entries.
    pub checkpoint_micros: u64,
    /// Time that a leader waits before it expires idle producers. A client retries a batch for at
    /// most half of this time, and a process is paused for at most a tenth of it.
    pub expiry_micros: u64,
    /// Whether the nodes have little memory, so that their cores reject excess input.
    pub little_memory: bool,
    /// From this size on, batches are written only into segments. `None` in most runs.
    pub write_ahead_bytes: Option<u64>,
    /// So many logs of a node may have a write buffer, however idle it is.
    pub write_buffers: usize,
    /// Usual time between two faults.
    pub fault_micros: u64,
    /// The active kinds of faults, each with its relative frequency.
    pub faults: Vec<(FaultKind, u64)>,
    /// Usual time between two moments at which raft entries are damaged on several nodes. 0 disables that.
    pub entry_damage_micros: u64,
    /// Usual time between two actions of the operator. 0 disables the operator.
    pub operator_micros: u64,
    /// The actions that the operator may take.
    pub operator: Vec<OperatorKind>,
    /// Whether the nodes follow the founding rule, instead of flags that say whether to bootstrap or to join.
    pub founds_by_rule: bool,
    /// Whether machines boot without their volumes, and with retired ones.
    pub unmounts: bool,
    /// Whether the run continues for some minutes without faults, so that left-over files must be gone.
    pub lingers: bool,
    /// Duration of the phase with faults.
    pub storm_micros: u64,
    /// After this phase, the maximum time until the cluster works again and all replicas agree.
    pub calm_micros: u64,
    /// Each node verifies all of its data in this time.
    pub scrub_micros: u64,
}

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Cuts a link in both directions.
    CutLink,
    /// Cuts a link in one direction.
    CutOneWay,
    /// Cuts all links of a node.
    Isolate,
    /// Kills a process. The page cache remains.
    KillProcess,
    /// Cuts the power of a machine. All unsynced data is lost.
    LoseUnsynced,
    /// Cuts the power of a machine. Unsynced data is lost, torn or kept at random.
    CutPower,
    /// Cuts the power of a machine during one of its next disk operations.
    DieInOperation,
    /// Crashes all nodes at once. In one of three cases only the process dies, otherwise the
    /// machine loses its power.
    CutAllPower,
    /// Kills a process that has unsynced writes, and restarts it at once. It answers, and then
    /// loses its power while the leader is unreachable.
    ReviveThenCut,
    /// Stops a node as a server stops: it transfers its leadership and takes its last checkpoints.
    StopNode,
    /// Makes a disk refuse some operations of one group for a while.
    RefuseDisk,
    /// Makes a disk slow for a while.
    SlowDisk,
    /// Asks a leader to transfer its leadership.
    Transfer,
    /// Pauses a process for a while (SIGSTOP). It then continues as if no time had passed.
    Pause,
    /// Sets a clock forwards or backwards.
    JumpClock,
    /// Takes the free space of a disk for a while.
    FillDisk,
    /// Cuts the power of all machines in one zone.
    LoseZone,
}

/// Actions of the operator, and permanent losses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorKind {
    /// Adds a new node.
    AddNode,
    /// Drains a node, so that it leaves the cluster.
    RemoveNode,
    /// Replaces the disk of a node with an empty one. The node joins again with its old id.
    Wipe,
    /// Replaces the disks of several nodes in turn, each as soon as all nodes are ready.
    ReplaceInTurn,
    /// Deletes the raft log of a node.
    LoseRaftLog,
    /// Damages the raft log of one replica.
    DamageRaftLog,
    /// Damages a segment.
    DamageSegment,
    /// Removes a failed machine for good.
    RemoveFailed,
    /// Replaces the disk of a node with an old copy of it.
    PutBack,
    /// Creates a group.
    AddGroup,
}

impl OperatorKind {
    /// All actions.
    pub const ALL: [Self; 10] = [
        Self::AddNode,
        Self::RemoveNode,
        Self::Wipe,
        Self::ReplaceInTurn,
        Self::LoseRaftLog,
        Self::DamageRaftLog,
        Self::DamageSegment,
        Self::RemoveFailed,
        Self::PutBack,
        Self::AddGroup,
    ];
}

impl FaultKind {
    /// The kinds of faults that need no zones.
    pub const ALL: [Self; 16] = [
        Self::CutLink,
        Self::CutOneWay,
        Self::Isolate,
        Self::KillProcess,
        Self::LoseUnsynced,
        Self::CutPower,
        Self::DieInOperation,
        Self::CutAllPower,
        Self::ReviveThenCut,
        Self::StopNode,
        Self::RefuseDisk,
        Self::SlowDisk,
        Self::Transfer,
        Self::Pause,
        Self::JumpClock,
        Self::FillDisk,
    ];

    /// The coverage counter of this kind of fault.
    #[must_use]
    pub const fn seen(self) -> CoverageEvent {
        match self {
            Self::CutLink => CoverageEvent::CutLink,
            Self::CutOneWay => CoverageEvent::CutOneWay,
            Self::Isolate => CoverageEvent::Isolate,
            Self::KillProcess => CoverageEvent::KillProcess,
            Self::LoseUnsynced => CoverageEvent::LoseUnsynced,
            Self::CutPower => CoverageEvent::CutPower,
            Self::DieInOperation => CoverageEvent::DieInOperation,
            Self::CutAllPower => CoverageEvent::CutAllPower,
            Self::ReviveThenCut => CoverageEvent::ReviveThenCut,
            Self::StopNode => CoverageEvent::StopNode,
            Self::RefuseDisk => CoverageEvent::RefuseDisk,
            Self::SlowDisk => CoverageEvent::SlowDisk,
            Self::Transfer => CoverageEvent::Transfer,
            Self::Pause => CoverageEvent::Pause,
            Self::JumpClock => CoverageEvent::JumpClock,
            Self::FillDisk => CoverageEvent::FillDisk,
            Self::LoseZone => CoverageEvent::LoseZone,
        }
    }

    /// The name in traces.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.seen().name()
    }
}

impl NetworkSettings {
    fn draw(chance: &mut Chance, mut of_links: Chance) -> Self {
        Self {
            loss_permille: if chance.one_in(2) { 0 } else { chance.between(1, 60) },
            repeat_permille: if chance.one_in(2) { 0 } else { chance.between(1, 60) },
            delay_micros: chance.between(100, 3_000),
            late_one_in: 2_000,
            answer_loss_permille: 0,
            bytes_per_second: of_links.sometimes(4, 50_000..=500_000),
            lossy_node: of_links.sometimes(6, 0..=2),
        }
    }
}

/// Some kinds of faults, each with its relative frequency. With few kinds, each of them is frequent.
fn some_faults(chance: &mut Chance) -> Vec<(FaultKind, u64)> {
    let share = if chance.one_in(2) { 600 } else { 150 };
    let drawn = FaultKind::ALL.map(|kind| chance.permille(share).then(|| (kind, chance.between(1, 6))));
    drawn.into_iter().flatten().collect()
}

/// In a quarter of the runs without a focus, raft entries are damaged.
fn entry_damage_micros(mut chance: Chance) -> u64 {
    if chance.one_in(4) { chance.between(200_000, 1_500_000) } else { 0 }
}

impl Settings {
    /// Draws the parameters of `seed`.
    #[must_use]
    pub fn of(seed: u64) -> Self {
        let mut chance = Chance::new(seed).fork(1);
        // Without other faults, all nodes are ready more often, and the operator replaces more disks.
        let has_faults = !chance.one_in(4);
        let faults = if has_faults { some_faults(&mut chance) } else { Vec::new() };
        let operator_share = if chance.one_in(2) { 600 } else { 200 };
        let settings = Self {
            seed,
            focus: None,
            nodes: if chance.one_in(2) { 3 } else { chance.between(1, NODES_MAX) },
            zones: "-",
            mixes_releases: chance.one_in(4),
            audits: false,
            data_groups: if chance.one_in(4) { chance.between(4, 12) } else { chance.between(1, 3) },
            producers: chance.between(1, 3),
            readers: 2,
            current_one_in: 3,
            members: if chance.one_in(2) { 0 } else { chance.between(1, 3) },
            restart_one_in: chance.between(10, 100),
            transactions: TransactionSettings::default(),
            queues: QueueSettings::default(),
            backups: BackupSettings::default(),
            scaling: ScalingSettings::default(),
            encryption: EncryptionSettings::default(),
            has_guest: chance.one_in(4),
            quota_bytes_per_second: Chance::new(seed).fork(170).sometimes(5, 4_000..=30_000),
            // Longer than the broker's own limit, or much shorter.
            request_micros: if chance.one_in(4) { 2_500_000 } else { 400_000 },
            late_request_one_in: if chance.one_in(2) { 2_000 } else { chance.between(50, 300) },
            corrupt_request_one_in: 100,
            store_read_fails_one_in: 12,
            has_cluster_settings: Chance::new(seed).fork(851).one_in(3),
            archive_cache_bytes: 64 << 20,
            drill_micros: 3_000_000,
            maintenance_micros: 400_000,
            in_flight: chance.pick(&[1, 2, 3, 5, 5]).unwrap_or(5),
            pause_micros: chance.between(300, 10_000),
            channels: chance.between(1, 3),
            partitions: chance.pick(&[1, 2, 3]).unwrap_or(1),
            segment_bytes: chance.between(4096, 16_384),
            kept: RetentionSettings::default(),
            tombstones_ms: None,
            archived_beyond: None,
            admin_micros: if chance.one_in(3) { 0 } else { chance.between(200_000, 2_000_000) },
            network: NetworkSettings::draw(&mut chance, Chance::new(seed).fork(820)),
            reserve_bytes: 0,
            free_bytes_min: 0,
            purge_bytes: 1 << 20,
            disk_micros: chance.between(50, 3_000),
            slowness: None,
            tolerates_pauses: Chance::new(seed).fork(811).one_in(4),
            checkpoint_bytes: chance
                .sometimes(3, 10_000..=50_000)
                .unwrap_or_else(|| chance.between(500, 8_000)),
            checkpoint_micros: chance.between(300_000, 4_000_000),
            fault_micros: chance.between(200_000, 2_500_000),
            faults,
            entry_damage_micros: entry_damage_micros(Chance::new(seed).fork(6)),
            operator_micros: match has_faults {
                true if chance.one_in(3) => 0,
                true => chance.between(500_000, 3_000_000),
                false => chance.between(200_000, 1_000_000),
            },
            operator: OperatorKind::ALL.into_iter().filter(|_| chance.permille(operator_share)).collect(),
            founds_by_rule: false,
            unmounts: false,
            lingers: chance.one_in(20),
            storm_micros: chance.between(5_000_000, 12_000_000),
            little_memory: chance.one_in(4),
            write_ahead_bytes: None,
            write_buffers: 0,
            expiry_micros: if chance.one_in(3) { 3_000_000 } else { 3_600_000_000 },
            calm_micros: 30_000_000,
            scrub_micros: 20_000_000,
        };
        settings.with_features()
    }

    /// Draws what only some runs have. Each has its own random numbers, so a new one changes no other run.
    fn with_features(self) -> Self {
        let seed = self.seed;
        self.with_limits()
            .focused(Chance::new(seed).fork(2))
            .with_damaged_entries(Chance::new(seed).fork(61))
            .with_backups(Chance::new(seed).fork(572))
            .with_queues(Chance::new(seed).fork(132))
            .with_slow_machines(Chance::new(seed).fork(810))
            .with_zones(Chance::new(seed).fork(7))
            .with_transactions(Chance::new(seed).fork(32))
            .with_reserve()
            .with_write_ahead(Chance::new(seed).fork(33))
            .with_write_buffers(Chance::new(seed).fork(58))
            .with_founding()
            .with_volumes(Chance::new(seed).fork(43))
            .with_scaling(Chance::new(seed).fork(590))
            .with_encryption(Chance::new(seed).fork(620))
            .with_audit_log(Chance::new(seed).fork(850))
    }

    /// Half of the runs have an audit log. With little memory none has, because an entry is then smaller than a record of the audit log.
    fn with_audit_log(self, mut chance: Chance) -> Self {
        Self { audits: chance.one_in(2) && !self.little_memory, ..self }
    }

    /// In a third of the runs, a client appends with idempotency keys.
    pub(crate) fn posts(&self) -> bool {
        Chance::new(self.seed).fork(600).one_in(3)
    }

    /// Half of the runs have conditional appends.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        Chance::new(self.seed).fork(870).one_in(2)
    }

    /// A quarter of the runs has a few transactions beside its other clients.
    fn with_transactions(mut self, mut chance: Chance) -> Self {
        if self.transactions.clients == 0 && chance.one_in(4) {
            let clients = chance.between(2, 4);
            let pause_micros = chance.between(50_000, 300_000);
            self.transactions = TransactionSettings {
                clients,
                pause_micros,
                abort_one_in: 3,
                stall_one_in: 15,
                clocks_race: false,
            };
            // The coordinator may delay a batch, and its log must still know the producer then.
            self.expiry_micros = 3_600_000_000;
        }
        self
    }

    /// Half of the runs have write buffers. In some of them, not all logs get one.
    fn with_write_buffers(self, mut chance: Chance) -> Self {
        let logs = if chance.one_in(4) { 2 } else { 256 };
        Self { write_buffers: if chance.one_in(2) { logs } else { 0 }, ..self }
    }

    /// A third of the runs writes some batches only once, or all of them. So do most runs that damage entries.
    fn with_write_ahead(self, mut chance: Chance) -> Self {
        let bytes = if chance.one_in(2) { 1 } else { chance.between(200, 600) };
        let is_on = chance.one_in(3) || self.focus == Some(Focus::DamagedEntries) && chance.one_in(2);
        Self { write_ahead_bytes: is_on.then_some(bytes), ..self }
    }

    /// A quarter of the runs without a focus has zones.
    fn with_zones(mut self, mut chance: Chance) -> Self {
        if self.focus.is_none() && chance.one_in(4) {
            self.zones = chance.pick(&["abc", "abc", "aabc", "ab", "abcd", "abc-"]).unwrap_or("abc");
            self.faults.push((FaultKind::LoseZone, chance.between(1, 3)));
        }
        self
    }

    /// The zone of a node.
    #[must_use]
    pub fn zone_of(&self, node: NodeId) -> Option<char> {
        self.zones.chars().cycle().nth(usize::try_from(node.get()).ok()?).filter(|zone| *zone != '-')
    }

    /// A quarter of the clusters follows the founding rule, unless their focus has nothing to do with empty disks. A
    /// single host would found a new cluster on each of them.
    fn with_founding(self) -> Self {
        let fits =
            self.nodes > 1 && matches!(self.focus, None | Some(Focus::SecondMachine | Focus::DisksInTurn));
        Self { founds_by_rule: fits && Chance::new(self.seed).fork(31).one_in(4), ..self }
    }

    /// In a third of the runs without a focus, machines boot with wrong volumes. That needs a longer run, because no
    /// directory is replaced within 5 s.
    fn with_volumes(mut self, mut chance: Chance) -> Self {
        if self.nodes > 1 && self.focus.is_none() && chance.one_in(3) {
            self.unmounts = true;
            self.storm_micros = chance.between(14_000_000, 20_000_000);
            self.pause_micros *= 2;
        }
        self
    }

    /// Only nodes whose disks become full have a reserve, because each copy of a disk takes time.
    fn with_reserve(self) -> Self {
        let fills = self.faults.iter().any(|(kind, _)| *kind == FaultKind::FillDisk);
        Self { reserve_bytes: if fills { 64 << 10 } else { 0 }, ..self }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_pairs::Pairs;

    use super::*;

    /// Regression: no seed had compaction together with retention or an archive, queues together with consumer groups
    /// or permissions, or delays together with a limit of age.
    #[test]
    fn no_feature_excludes_another_one_or_a_fault() {
        let mut pairs = Pairs::default();
        for settings in (1..=3_000).map(Settings::of) {
            let features = [
                ("backups", settings.backups.count > 0),
                ("changes", settings.kept.change_micros.is_some()),
                ("conditions", settings.has_conditions()),
                ("consumer groups", settings.members > 0),
                ("defaults", !settings.kept.by_prefix.is_empty()),
                ("delays", settings.queues.has_delays),
                ("encryption", settings.encryption.rotations > 0),
                ("filters", settings.queues.has_filters()),
                ("founding", settings.founds_by_rule),
                ("little memory", settings.little_memory),
                ("more partitions", settings.queues.grows_from_micros.is_some()),
                ("permissions", settings.has_guest),
                ("idempotency keys", settings.posts()),
                ("queues", !settings.queues.groups.is_empty()),
                ("quotas", settings.quota_bytes_per_second.is_some()),
                ("recreation", settings.admin_micros > 0),
                ("releases", settings.mixes_releases),
                ("transactions", settings.transactions.clients > 0),
                ("write buffers", settings.write_buffers > 0),
                ("write once", settings.write_ahead_bytes.is_some()),
            ];

            let features = features.into_iter().filter_map(|(name, is_drawn)| is_drawn.then_some(name));
            let limits = settings.limits().into_iter().map(|(setting, _)| setting.name());
            pairs.add(features.chain(limits).chain(settings.faults.iter().map(|(kind, _)| kind.name())));
        }
        assert!(pairs.never().is_empty(), "{pairs}");
    }
}
