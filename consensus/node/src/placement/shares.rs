//! The planner needs one number that says whether a move improves the balance. This module computes how far
//! each node is from its fair share, once all intended moves are done.
//!
//! A raft group has a [`Weight`]: one number for each [`Measure`] that matters now, such as its append rate,
//! its partitions or its bytes. One [`Tally`] sums the weights that each node leads, and a second tally sums
//! the weights that each node stores. The **cost** of a tally is the sum of the squared distances from the
//! fair shares. A distance beyond the tolerance counts much more, most of all for rates and bytes.
//!
//! Not here: the steps that lower the cost (`super::balance`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::channels::AUTO_COPIES;
use tidelog_state::command::items;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId};
use tidelog_wire::lengths::wide;

use super::leaders::preferred_leaders;
use super::loads::{Loads, total};

/// The weight that the mean node leads, in each measure.
pub(super) const MEAN: i64 = 100_000;
/// A node is balanced within so many percent of its fair share.
const TOLERANCE_PERCENT: i64 = 15;
/// The same for numbers of partitions while rates matter.
const BUSY_TOLERANCE_PERCENT: i64 = 28;
/// So many of the widest channels are balanced each by itself.
const CHANNELS_MAX: usize = 8;

/// What the nodes should have equal shares of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    /// Bytes per second. It comes first.
    Rate,
    /// The partitions of all channels.
    Partitions,
    /// The partitions of one channel.
    Channel(Generation),
    /// Bytes on disk. It comes last, because leaders do not have it.
    Bytes,
    /// The groups, also empty ones. Only if nothing else matters, and not for leaders.
    Groups,
}

/// One number for each measure.
pub(super) type Weight = Vec<i64>;

/// A log with its load. That is zero if it is unknown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Log {
    pub id: LogId,
    rate: u64,
    bytes: u64,
}

/// Some logs of one group, or all of them.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub logs: Vec<Log>,
    pub weight: Weight,
    pub bytes: u64,
}

/// The measures that matter, each with its sum over the cluster.
#[derive(Clone, Debug)]
pub(super) struct Measures {
    sums: Vec<(Measure, u64)>,
    nodes: u64,
}

impl Measures {
    fn new(catalogue: &Catalogue, loads: &Loads, nodes: usize) -> Self {
        let live = || catalogue.channels().filter(|channel| channel.is_live());
        // If each node has a replica of everything, the default leaders are good enough for an idle cluster.
        let has_chosen = catalogue.data_groups().any(|group| catalogue.chosen_leader(group).is_some());
        let may_spread = |copies: u32| items(copies) < nodes || has_chosen;
        let rate = total(loads.logs.values().map(|log| log.steady_rate));
        let bytes = total(loads.logs.values().map(|log| log.bytes));
        let partitions: usize = live().map(|channel| channel.groups.len()).sum();
        let wide_ones =
            live().filter(|one| one.groups.len() >= 4 * nodes && may_spread(catalogue.copies(one)));
        let widest: BTreeSet<_> = wide_ones.map(|one| (Reverse(one.partitions()), one.generation)).collect();
        let mut sums = Vec::new();

        sums.extend(loads.is_busy(rate, nodes).then_some((Measure::Rate, rate)));
        sums.extend(
            (partitions >= 2 * nodes && may_spread(AUTO_COPIES))
                .then_some((Measure::Partitions, wide(partitions))),
        );
        sums.extend(
            widest
                .into_iter()
                .take(CHANNELS_MAX)
                .map(|(count, one)| (Measure::Channel(one), u64::from(count.0))),
        );
        sums.extend(
            (bytes > loads.pace.bytes_min.saturating_mul(wide(nodes))).then_some((Measure::Bytes, bytes)),
        );
        if sums.is_empty() || !catalogue.supports_balance() {
            sums = vec![(Measure::Groups, wide(nodes))];
        }
        Self { sums, nodes: wide(nodes) }
    }

    fn has(&self, wanted: Measure) -> bool {
        self.sums.iter().any(|(measure, _)| *measure == wanted)
    }

    /// Whether the cluster has too little of everything else, so that only the number of groups counts.
    pub(super) fn count_groups(&self) -> bool {
        self.has(Measure::Groups)
    }

    /// How many of the measures apply to leaders.
    pub(super) fn of_leaders(&self) -> usize {
        self.sums.iter().filter(|(measure, _)| !matches!(measure, Measure::Bytes | Measure::Groups)).count()
    }

    fn weigh(&self, logs: &[Log]) -> Weight {
        let of = |&(measure, sum): &(Measure, u64)| {
            let own = match measure {
                Measure::Rate => total(logs.iter().map(|log| log.rate)),
                Measure::Partitions => wide(logs.len()),
                Measure::Channel(generation) => {
                    let end = logs.partition_point(|log| log.id.generation <= generation);
                    wide(end - logs.partition_point(|log| log.id.generation < generation))
                }
                Measure::Bytes => total(logs.iter().map(|log| log.bytes)),
                Measure::Groups => 1,
            };
            fraction(MEAN * self.nodes.cast_signed(), own, sum)
        };
        self.sums.iter().map(of).collect()
    }

    /// `logs` must be in ascending order.
    fn part(&self, logs: Vec<Log>) -> Part {
        Part { weight: self.weigh(&logs), bytes: total(logs.iter().map(|log| log.bytes)), logs }
    }

    /// About half of `whole` in each measure, without its heaviest log. `None` for less than two logs.
    pub(super) fn half(&self, whole: &Part) -> Option<Part> {
        let mut logs: Vec<(Weight, Log)> = whole.logs.iter().map(|log| (self.weigh(&[*log]), *log)).collect();
        logs.sort_by_cached_key(|(weight, _)| Reverse(weight.iter().sum::<i64>()));
        // What stays, minus what leaves.
        let mut difference = vec![0_i64; self.sums.len()];
        let mut leaving = Vec::new();

        for (dealt, (weight, log)) in logs.into_iter().enumerate() {
            let lead: i64 = weight.iter().zip(&difference).map(|(own, difference)| own * difference).sum();
            let leaves = lead > 0 || lead == 0 && 2 * leaving.len() < dealt;
            difference.iter_mut().zip(weight).for_each(|(sum, own)| *sum += if leaves { -own } else { own });
            leaving.extend(leaves.then_some(log));
        }

        leaving.sort_unstable_by_key(|log| log.id);
        (!leaving.is_empty()).then(|| self.part(leaving))
    }
}

/// `value` times `part`, divided by `whole`.
fn fraction(value: i64, part: u64, whole: u64) -> i64 {
    i64::try_from(i128::from(value) * i128::from(part.min(whole)) / i128::from(whole.max(1))).unwrap_or(value)
}

/// What one node has in one measure.
#[derive(Clone, Copy, Debug)]
struct Share {
    /// How much more than its fair share.
    excess: i64,
    tolerance: i64,
    /// How much more a distance costs beyond the tolerance.
    penalty: i64,
}

impl Share {
    fn cost_with(self, more: i64) -> i64 {
        let distance = (self.excess + more).abs();
        let beyond = (distance - self.tolerance).max(0);
        distance * distance + self.penalty * beyond * beyond
    }
}

/// What each node leads, or stores.
#[derive(Clone, Debug)]
pub(super) struct Tally(BTreeMap<NodeId, Vec<Share>>);

impl Tally {
    /// The fair shares are in proportion to the `sizes` of the nodes.
    fn new(measures: &[(Measure, u64)], sizes: &BTreeMap<NodeId, u64>, held: &[(NodeId, &Weight)]) -> Self {
        let sums: Weight = (0..measures.len())
            .map(|at| held.iter().filter_map(|(_, weight)| weight.get(at)).sum())
            .collect();
        let has_rates = measures.iter().any(|(measure, _)| *measure == Measure::Rate);
        let all = total(sizes.values().copied());
        let shares = |size: u64| -> Vec<Share> {
            let share = |((measure, _), sum): (&(Measure, u64), &i64)| {
                let fair = fraction(*sum, size, all);
                let (percent, penalty) = match measure {
                    Measure::Rate | Measure::Bytes => (TOLERANCE_PERCENT, 1024),
                    // A node with one busy partition must be free to have few others.
                    Measure::Partitions | Measure::Channel(_) if has_rates => (BUSY_TOLERANCE_PERCENT, 1),
                    Measure::Partitions | Measure::Channel(_) => (TOLERANCE_PERCENT, 16),
                    Measure::Groups => (0, 0),
                };
                Share { excess: -fair, tolerance: fair * percent / 100, penalty }
            };
            measures.iter().zip(&sums).map(share).collect()
        };

        let mut tally = Self(sizes.iter().map(|(node, size)| (*node, shares(*size))).collect());
        held.iter().for_each(|(node, weight)| tally.add(*node, weight, 1));
        tally
    }

    fn of(&self, node: NodeId) -> &[Share] {
        self.0.get(&node).map_or(&[], Vec::as_slice)
    }

    fn add(&mut self, node: NodeId, weight: &[i64], sign: i64) {
        for (share, own) in self.0.get_mut(&node).into_iter().flatten().zip(weight) {
            share.excess += sign * own;
        }
    }

    pub(super) fn shift(&mut self, from: NodeId, to: NodeId, weight: &[i64]) {
        self.add(from, weight, -1);
        self.add(to, weight, 1);
    }

    /// How the cost changes if `node` gets `weight`, or loses it with the `sign` -1.
    pub(super) fn cost(&self, node: NodeId, weight: &[i64], sign: i64) -> i64 {
        self.of(node)
            .iter()
            .zip(weight)
            .map(|(share, own)| share.cost_with(sign * own) - share.cost_with(0))
            .sum()
    }

    pub(super) fn cost_of_shift(&self, from: NodeId, to: NodeId, weight: &[i64]) -> i64 {
        if from == to { 0 } else { self.cost(from, weight, -1) + self.cost(to, weight, 1) }
    }

    pub(super) fn is_balanced(&self) -> bool {
        self.0.values().flatten().all(|share| share.excess.abs() <= share.tolerance)
    }

    /// Whether one of the nodes is beyond its tolerance, and the shift brings both clearly closer together in that measure.
    pub(super) fn needs_shift(&self, from: NodeId, to: NodeId, weight: &[i64]) -> bool {
        self.of(from).iter().zip(self.of(to)).zip(weight).any(|((from, to), own)| {
            let gap = from.excess - to.excess;
            let tolerance = from.tolerance.min(to.tolerance);
            let is_due = from.excess > from.tolerance && gap > tolerance / 3
                || to.excess < -to.tolerance && gap > tolerance;
            is_due && *own > tolerance / 16 && gap - own > tolerance.max(*own) / 8
        })
    }
}

/// A data group, as it will be after its move.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub whole: Part,
    /// The nodes of its voters and learners.
    pub nodes: Vec<NodeId>,
    pub voters: Vec<NodeId>,
    pub leader: Option<NodeId>,
}

/// The groups and the shares of the nodes.
#[derive(Clone, Debug)]
pub(super) struct Shares {
    pub measures: Measures,
    pub groups: BTreeMap<GroupId, Group>,
    pub led: Tally,
    pub stored: Tally,
    /// The bytes that each known disk can still take after the running copies, and all its usable bytes.
    space: BTreeMap<NodeId, (Option<u64>, u64)>,
}

impl Shares {
    pub(super) fn new(catalogue: &Catalogue, loads: &Loads) -> Self {
        let active =
            catalogue.members().filter(|(node, known)| known.takes_part() && !loads.dead.contains(node));
        let equal: BTreeMap<NodeId, u64> = active.map(|(node, _)| (node, 1)).collect();
        let measures = Measures::new(catalogue, loads, equal.len());
        let groups = groups(catalogue, loads, &measures);
        let led: Vec<_> = groups.values().filter_map(|one| Some((one.leader?, &one.whole.weight))).collect();
        let stored: Vec<_> = groups
            .values()
            .flat_map(|one| one.nodes.iter().map(move |node| (*node, &one.whole.weight)))
            .collect();
        let sizes = disk_sizes(loads, &equal).filter(|_| measures.has(Measure::Bytes));
        let led = Tally::new(measures.sums.get(..measures.of_leaders()).unwrap_or_default(), &equal, &led);
        let stored = Tally::new(&measures.sums, sizes.as_ref().unwrap_or(&equal), &stored);
        let space = loads.disks.iter().map(|(node, disk)| {
            let held: BTreeSet<GroupId> = catalogue.replicas_of(*node).map(|(group, _, _)| group).collect();
            let needed = total(held.iter().filter_map(|group| groups.get(group)).map(|one| one.whole.bytes));
            let left =
                disk.usable_bytes().checked_sub(needed.max(disk.stored_bytes)).filter(|_| !disk.is_full);
            (*node, (left, disk.usable_bytes()))
        });
        let space = space.collect();
        Self { measures, groups, led, stored, space }
    }

    /// Whether `node` can take `bytes`, and keep so many percent of its disk free. A repair also tries an unknown disk.
    pub(super) fn has_space(&self, node: NodeId, bytes: u64, percent: u64) -> bool {
        self.space
            .get(&node)
            .is_none_or(|(left, usable)| *left >= Some(bytes.saturating_add(usable / 100 * percent)))
    }

    pub(super) fn leads_too_high_a_rate(&self, node: NodeId) -> bool {
        self.measures.has(Measure::Rate)
            && self.led.of(node).first().is_some_and(|rate| rate.excess > rate.tolerance)
    }

    /// The cost of another replica of `group` on `node`. `None` if it does not fit.
    pub(super) fn cost_of_replica(&self, group: GroupId, node: NodeId) -> Option<i64> {
        let Some(Group { whole, .. }) = self.groups.get(&group) else { return Some(0) };
        self.has_space(node, whole.bytes, 0).then(|| self.stored.cost(node, &whole.weight, 1))
    }

    /// Counts a new replica of `group`.
    pub(super) fn add_replica(&mut self, group: GroupId, node: NodeId) {
        let Some(Group { whole, .. }) = self.groups.get(&group) else { return };
        self.stored.add(node, &whole.weight, 1);
        if let Some((left, _)) = self.space.get_mut(&node) {
            *left = left.and_then(|left| left.checked_sub(whole.bytes));
        }
    }

    /// Counts a replica of `group` as gone. Its space is not free yet.
    pub(super) fn remove_replica(&mut self, group: GroupId, node: NodeId) {
        if let Some(Group { whole, .. }) = self.groups.get(&group) {
            self.stored.add(node, &whole.weight, -1);
        }
    }

    /// Counts the move of a voter of `group` as done.
    pub(super) fn assume_move(&mut self, group: GroupId, from: NodeId, to: NodeId) {
        self.remove_replica(group, from);
        self.add_replica(group, to);
        let Some(Group { nodes, voters, .. }) = self.groups.get_mut(&group) else { return };
        nodes.iter_mut().chain(voters).filter(|node| **node == from).for_each(|node| *node = to);
    }

    /// Counts the split of `group` as done. The `part` gets a group with an unused id.
    pub(super) fn assume_split(&mut self, group: GroupId, part: &Part) {
        let Some(parent) = self.groups.get_mut(&group) else { return };
        let child = Group { whole: part.clone(), ..parent.clone() };
        let stays = |log: &&Log| part.logs.binary_search_by_key(&log.id, |moved| moved.id).is_err();
        parent.whole = self.measures.part(parent.whole.logs.iter().filter(stays).copied().collect());

        let last = self.groups.last_key_value().map_or(group, |(last, _)| *last);
        self.groups.insert(GroupId(last.get().saturating_add(1)), child);
    }

    pub(super) fn set_leader(&mut self, group: GroupId, to: NodeId) {
        if let Some(known) = self.groups.get_mut(&group)
            && let Some(from) = known.leader.replace(to)
        {
            self.led.shift(from, to, &known.whole.weight);
        }
    }
}

/// The sizes of the disks, unless they are about equal. An unknown one counts as the mean.
fn disk_sizes(loads: &Loads, nodes: &BTreeMap<NodeId, u64>) -> Option<BTreeMap<NodeId, u64>> {
    let known = || nodes.keys().filter_map(|node| loads.sizes.get(node)).copied();
    let smallest = known().min()?;
    let largest = known().max()?;
    let mean = total(known()) / wide(known().count());
    let sizes = nodes.keys().map(|node| (*node, loads.sizes.get(node).copied().unwrap_or(mean)));
    (smallest < largest / 4 * 3).then(|| sizes.collect())
}

fn groups(catalogue: &Catalogue, loads: &Loads, measures: &Measures) -> BTreeMap<GroupId, Group> {
    let mut logs: BTreeMap<GroupId, Vec<Log>> = BTreeMap::new();
    // Both are in the order of the logs.
    let mut known = loads.logs.iter().peekable();
    for (id, group) in
        catalogue.channels().filter(|channel| channel.is_live()).flat_map(|channel| channel.logs())
    {
        while known.next_if(|(log, _)| **log < id).is_some() {}
        let (rate, bytes) =
            known.next_if(|(log, _)| **log == id).map_or((0, 0), |(_, load)| (load.steady_rate, load.bytes));
        logs.entry(group).or_default().push(Log { id, rate, bytes });
    }

    let preferred = preferred_leaders(catalogue);
    let mut groups = BTreeMap::new();
    for (group, placement) in
        catalogue.groups().filter(|(group, _)| *group != GroupId::META && !catalogue.is_group_lost(*group))
    {
        let moving = catalogue.moving_replica(group);
        let staying = || placement.wanted().filter(move |(id, _)| Some(*id) != moving);
        let nodes = staying().map(|(_, replica)| replica.node).collect();
        let voters: Vec<NodeId> =
            staying().filter(|(id, _)| placement.is_voter(*id)).map(|(_, one)| one.node).collect();
        let mut leaders = catalogue.chosen_leader(group).into_iter().chain(preferred.get(&group).copied());
        let leader = leaders.find(|node| voters.contains(node)).or(voters.first().copied());
        groups.insert(
            group,
            Group { whole: measures.part(logs.remove(&group).unwrap_or_default()), nodes, voters, leader },
        );
    }
    groups
}
