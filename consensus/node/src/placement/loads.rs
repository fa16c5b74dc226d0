//! To balance the cluster, the leader of the meta group (the raft group that replicates the cluster's
//! metadata) must know the load of each log and node. It keeps these loads in memory.
//!
//! In each round, every node reports its disk, and the size and rate of each log that it leads. A log without
//! a report keeps its last values. The load of a log that never had a report is unknown.
//!
//! The planner uses **steady rates**. The steady rate of a log changes only if all of its last [`PERIODS`]
//! periods were above that rate, or all below it. So noise, a burst and a short pause change nothing. The
//! periods of all logs end together, so a load that begins on all nodes never looks like an imbalance.
//!
//! Not here: measuring and asking (`crate::runtime`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_state::channels::{ALL_PARTITIONS_MAX, ChannelState};
use tidelog_state::command::items;
use tidelog_state::machine::Catalogue;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{GroupId, LogId, NodeId};
use tidelog_wire::lengths::wide;

use super::leaders::preferred_leaders;

/// The periods in one [window](BalancePace::window).
const PERIODS_PER_WINDOW: u32 = 4;
/// The periods that a log remembers. A burst within one window cannot touch all of them.
const PERIODS: usize = 6;

/// How soon and from which load on the cluster balances itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BalancePace {
    /// Time between two rounds of reports and plans. Each 10,000 partitions add it once more.
    pub interval: Duration,
    /// No node may have joined, left, failed or returned for this time.
    pub settle: Duration,
    /// A shorter change of a rate moves nothing.
    pub window: Duration,
    /// Rates count once the mean node leads so many bytes per second.
    pub bytes_per_second_min: u64,
    /// Sizes count once the mean node leads so many bytes.
    pub bytes_min: u64,
}

impl Default for BalancePace {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2),
            settle: Duration::from_secs(10),
            window: Duration::from_secs(60),
            bytes_per_second_min: 1 << 20,
            bytes_min: 256 << 20,
        }
    }
}

/// The data disk of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Disk {
    /// The segments of all its replicas.
    pub stored_bytes: u64,
    pub free_bytes: u64,
    /// The node refuses appends below this free space.
    pub free_bytes_min: u64,
    pub is_full: bool,
}

impl Disk {
    /// How many bytes of segments it can have.
    pub(super) const fn usable_bytes(self) -> u64 {
        self.stored_bytes.saturating_add(self.free_bytes).saturating_sub(self.free_bytes_min)
    }
}

/// What a leader reports of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogReport {
    pub log: LogId,
    pub bytes: u64,
    /// Since the last report. `None` in the first one.
    pub bytes_per_second: Option<u64>,
}

/// What a node reports in one round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LoadReport {
    pub disk: Disk,
    pub led: BTreeSet<GroupId>,
    /// The groups of its replicas that are halted, have not opened the logs of a split, or have records that it cannot read.
    pub damaged: BTreeSet<GroupId>,
    /// The logs of the groups that it leads.
    pub logs: Vec<LogReport>,
}

encode_struct! {
    Disk { stored_bytes, free_bytes, free_bytes_min, is_full }
    LogReport { log, bytes, bytes_per_second }
    LoadReport { disk, led, damaged, logs: list items(ALL_PARTITIONS_MAX) }
}

/// The load of one log. Rates are in bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogLoad {
    pub bytes: u64,
    pub steady_rate: u64,
    last_rate: Option<u64>,
    /// The sum of its rates in the rounds of the current period.
    sum: u64,
    /// Its mean rates, newest first.
    periods: [u64; PERIODS],
}

impl LogLoad {
    fn end_period(&mut self, rounds: u64) {
        self.periods.rotate_right(1);
        self.periods[0] = std::mem::take(&mut self.sum) / rounds;
        let (low, high) =
            self.periods.iter().fold((u64::MAX, 0), |(low, high), rate| (low.min(*rate), high.max(*rate)));

        // The middle leaves room for noise on both sides. A burst must not raise it.
        if self.steady_rate < low {
            self.steady_rate = low.midpoint(high.min(low.saturating_mul(2)));
        } else if self.steady_rate > high {
            self.steady_rate = low.midpoint(high);
        }
    }
}

/// What the leader of the meta group knows beyond the catalogue.
#[derive(Clone, Debug, Default)]
pub struct Loads {
    pub(super) pace: BalancePace,
    pub(super) logs: BTreeMap<LogId, LogLoad>,
    /// The disks of the nodes that have answered in the last round.
    pub(super) disks: BTreeMap<NodeId, Disk>,
    /// The usable bytes of each disk. They follow only changes of more than a tenth.
    pub(super) sizes: BTreeMap<NodeId, u64>,
    pub(super) leaders: BTreeMap<GroupId, NodeId>,
    pub(super) damaged: BTreeSet<(GroupId, NodeId)>,
    /// The nodes that are down for so long that their replicas are rebuilt.
    pub(crate) dead: BTreeSet<NodeId>,
    /// Whether a node has joined, left, failed or returned a moment ago.
    pub(crate) nodes_change: bool,
    /// When the current period began, and its rounds so far.
    period: Option<(Duration, u64)>,
    ended_periods: usize,
    /// For so many periods, the steady rates are those of an earlier load.
    idle_periods: usize,
}

impl Loads {
    pub(crate) fn new(pace: BalancePace) -> Self {
        Self { pace, ..Self::default() }
    }

    /// The node that has led `group` in the last round.
    #[must_use]
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.leaders.get(&group).copied()
    }

    /// Whether each open partition has had a report.
    #[must_use]
    pub fn covers(&self, catalogue: &Catalogue) -> bool {
        self.unknown_groups(catalogue).is_empty()
    }

    /// The groups with an open partition that never had a report.
    pub(super) fn unknown_groups(&self, catalogue: &Catalogue) -> BTreeSet<GroupId> {
        let open = catalogue.channels().filter(|one| one.state == ChannelState::Active && !one.is_growing());
        // Both are in the order of the logs.
        let mut known = self.logs.keys().peekable();
        let unknown = open.flat_map(|channel| channel.logs()).filter(|(log, _)| {
            while known.next_if(|other| *other < log).is_some() {}
            known.next_if(|other| *other == log).is_none()
        });
        unknown.map(|(_, group)| group).collect()
    }

    /// Whether the cluster is busy, but it is too early for steady rates. They are not zero then, but unknown.
    #[must_use]
    pub fn awaits_rates(&self) -> bool {
        let highest = |log: &LogLoad| log.periods.into_iter().chain(log.last_rate).max().unwrap_or(0);
        self.ended_periods < PERIODS && self.is_busy(total(self.logs.values().map(highest)), self.disks.len())
    }

    /// Whether so many bytes per second matter to so many nodes.
    pub(super) fn is_busy(&self, rate: u64, nodes: usize) -> bool {
        rate > self.pace.bytes_per_second_min.saturating_mul(wide(nodes))
    }

    pub(super) fn is_full(&self, node: NodeId) -> bool {
        self.disks.get(&node).is_some_and(|disk| disk.is_full)
    }

    /// The time until the next round.
    pub(crate) fn interval(&self) -> Duration {
        self.pace.interval.saturating_mul(u32::try_from(self.logs.len() / 10_000 + 1).unwrap_or(1))
    }

    /// Adds the reports of one round.
    pub(crate) fn add_round(
        &mut self,
        catalogue: &Catalogue,
        reports: BTreeMap<NodeId, LoadReport>,
        now: Duration,
    ) {
        self.disks.clear();
        self.leaders.clear();
        self.damaged.clear();
        for (node, LoadReport { disk, led, damaged, logs }) in reports {
            self.disks.insert(node, disk);
            let size = self.sizes.entry(node).or_default();
            if size.abs_diff(disk.usable_bytes()) > *size / 10 {
                *size = disk.usable_bytes();
            }

            self.leaders.extend(led.into_iter().map(|group| (group, node)));
            self.damaged.extend(damaged.into_iter().map(|group| (group, node)));
            for LogReport { log, bytes, bytes_per_second } in logs {
                let known = self.logs.entry(log).or_default();
                known.bytes = bytes;
                known.last_rate = bytes_per_second.or(known.last_rate);
            }
        }

        self.logs
            .retain(|log, _| catalogue.channel_of(log.generation).is_some_and(|channel| channel.is_live()));
        let (began, rounds) = self.period.map_or((now, 1), |(began, rounds)| (began, rounds + 1));
        let ends = now.saturating_sub(began) >= self.pace.window / PERIODS_PER_WINDOW;
        for log in self.logs.values_mut() {
            log.sum = log.sum.saturating_add(log.last_rate.unwrap_or(0));
        }

        if ends {
            self.end_period(rounds);
        }
        self.period = Some(if ends { (now, 0) } else { (began, rounds) });
    }

    /// A cluster that falls idle keeps its steady rates. Otherwise it would move replicas each evening, and back each morning.
    fn end_period(&mut self, rounds: u64) {
        let is_busy = |rate: u64| self.is_busy(rate, self.disks.len());
        let rests = is_busy(total(self.logs.values().map(|log| log.steady_rate)))
            && !is_busy(total(self.logs.values().map(|log| log.sum)) / rounds);
        for log in self.logs.values_mut() {
            if rests {
                log.sum = 0;
            } else {
                log.end_period(rounds);
            }
        }

        self.idle_periods = if rests { self.idle_periods + 1 } else { 0 };
        self.ended_periods += 1;
    }

    /// The sums of each group with partitions.
    pub(super) fn of_groups(&self, catalogue: &Catalogue) -> BTreeMap<GroupId, GroupLoad> {
        let mut groups = BTreeMap::new();
        for (log, group) in
            catalogue.channels().filter(|channel| channel.is_live()).flat_map(|channel| channel.logs())
        {
            let known = self.logs.get(&log);
            let bytes = known.map(|known| known.bytes);
            let rate = known.and_then(|known| known.last_rate);
            groups.entry(group).or_insert(GroupLoad::EMPTY).add(GroupLoad { partitions: 1, bytes, rate });
        }
        groups
    }
}

pub(super) fn total(values: impl Iterator<Item = u64>) -> u64 {
    values.fold(0, u64::saturating_add)
}

/// The sums of some partitions. A sum is unknown if one of its parts is.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupLoad {
    partitions: u32,
    pub bytes: Option<u64>,
    rate: Option<u64>,
}

impl GroupLoad {
    pub(super) const EMPTY: Self = Self { partitions: 0, bytes: Some(0), rate: Some(0) };

    fn add(&mut self, other: Self) {
        let sum = |one: Option<u64>, other: Option<u64>| Some(one?.saturating_add(other?));
        self.partitions += other.partitions;
        self.bytes = sum(self.bytes, other.bytes);
        self.rate = sum(self.rate, other.rate);
    }
}

/// The load of one node in the last round. `None` means unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLoad {
    /// The node.
    pub node: NodeId,
    /// The partitions that it leads. If it has not answered, those that it should lead and no other node does.
    pub partitions_led: u32,
    /// The partitions of which it has a replica, or gets one.
    pub partitions_stored: u32,
    /// The appends to the partitions that it leads.
    pub led_bytes_per_second: Option<u64>,
    /// The appends to all its replicas.
    pub written_bytes_per_second: Option<u64>,
    /// The size of its segments.
    pub stored_bytes: Option<u64>,
    /// The free space of its data disk.
    pub free_bytes: Option<u64>,
}

/// The load of each registered node.
#[must_use]
pub fn node_loads(catalogue: &Catalogue, loads: &Loads) -> Vec<NodeLoad> {
    let groups = loads.of_groups(catalogue);
    let preferred = preferred_leaders(catalogue);
    let of_node = |node: NodeId| {
        let disk = loads.disks.get(&node);
        let mut led = GroupLoad::EMPTY;
        let mut stored = GroupLoad::EMPTY;
        for (group, load) in &groups {
            if loads.leader(*group).or(preferred.get(group).copied().filter(|_| disk.is_none())) == Some(node)
            {
                led.add(*load);
            }
            if catalogue
                .group(*group)
                .is_some_and(|known| known.replicas.values().any(|one| one.node == node))
            {
                stored.add(*load);
            }
        }

        NodeLoad {
            node,
            partitions_led: led.partitions,
            partitions_stored: stored.partitions,
            led_bytes_per_second: disk.and(led.rate),
            written_bytes_per_second: disk.and(stored.rate),
            stored_bytes: disk.map(|disk| disk.stored_bytes),
            free_bytes: disk.map(|disk| disk.free_bytes),
        }
    };
    catalogue.nodes().map(|record| of_node(record.node)).collect()
}

/// A partition that alone gives its leader more than 1.2 times the mean load. No move can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotPartition {
    /// Its log.
    pub log: LogId,
    /// Its steady rate.
    pub bytes_per_second: u64,
    /// What the mean node leads.
    pub mean_bytes_per_second: u64,
}

/// The partitions that are too hot to balance. None while the load is low.
#[must_use]
pub fn hot_partitions(catalogue: &Catalogue, loads: &Loads) -> Vec<HotPartition> {
    let nodes = catalogue.leading_nodes().count().max(1);
    let all = total(loads.logs.values().map(|log| log.steady_rate));
    let mean = all / wide(nodes);
    let is_busy = loads.is_busy(all, nodes) && loads.idle_periods < PERIODS;
    let hot =
        loads.logs.iter().filter(|(_, load)| is_busy && load.steady_rate > mean.saturating_add(mean / 5));
    hot.map(|(log, load)| HotPartition {
        log: *log,
        bytes_per_second: load.steady_rate,
        mean_bytes_per_second: mean,
    })
    .collect()
}
