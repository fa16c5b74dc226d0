//! Some nodes may lead or store much more than others, for example after a node has joined. This module plans
//! the next steps towards equal shares. `docs/design/balance.md` has the reasons.
//!
//! 1. Choose other leaders. That copies nothing.
//! 2. Split large raft groups that should move into two halves, but only as many as the balance needs.
//!    Nothing moves before these splits are done.
//! 3. Move replicas, within the rules for zones, and only to disks with space.
//! 4. If none of that helps, split off the logs whose move would help.
//! 5. If all voters of a busy group lead too much, move a replica to a node that can lead it.
//!
//! A step is taken only if a node is further from its fair share than the tolerance allows. The step must
//! also lower the *cost*, which sums the squared distances of the nodes from their fair shares
//! ([`super::shares`]). So with the same loads the steps end, and a balanced cluster moves nothing. Running
//! moves count as done, so any leader can continue from the catalogue (the cluster's replicated metadata).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::cluster::{Replication, WantedRole};
use tidelog_state::command::{LOGS_PER_ENTRY_MAX, MetaCommand};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};

use super::loads::Loads;
use super::plan::{plan, plan_by_load};
use super::redundancy::{misplaced_logs, redundancy};
use super::removal::voters_of;
use super::round::Round;
use super::shares::{Group, MEAN, Part};

/// A heavier group is halved before it moves, unless the balance is possible without that.
const MOVED_WEIGHT_MAX: i64 = MEAN * 2 / 5;
/// No split for the balance gives the cluster more groups with logs for each node.
const GROUPS_PER_NODE_MAX: usize = 12;
/// So many groups remain for new nodes and for changes of replicas.
const GROUPS_RESERVED: u32 = 128;
/// The smallest part of a group is halved so often.
const HALVINGS_MAX: usize = 5;
/// A move leaves so many percent of its target's disk free.
pub(super) const FREE_PERCENT_MIN: u64 = 10;
/// How often one round looks at the leader of each group.
const SWEEPS_MAX: usize = 4;
/// How often a trial looks at each group for a move.
const TRIAL_SWEEPS_MAX: usize = 16;
/// Nodes store three times what they lead. This factor makes the squares of both comparable.
const LEADER_FACTOR: i64 = 9;

/// A step for a group or a part of it. A lower value is a better step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shift {
    /// The change of the cost of what the nodes store.
    stored: i64,
    /// The same for what they lead.
    led: i64,
    logs: usize,
    /// The nodes from and to which a replica moves.
    copy: Option<(NodeId, NodeId)>,
    leader: NodeId,
}

/// The commands of one round, in the order in which to propose them. Repairs, removals and the redundancy come before the balance.
/// `asked_with` is the catalogue from before the last reports: newer partitions are still empty.
pub(crate) fn plan_round(
    asked_with: &Catalogue,
    catalogue: &Catalogue,
    connected: &BTreeSet<NodeId>,
    loads: &Loads,
) -> Vec<MetaCommand> {
    if !plan_by_load(catalogue, connected, loads).is_empty() {
        return Vec::new();
    }
    if !catalogue.supports_balance() {
        // The commands of the balance by load need a newer apply version. Only the number of groups counts.
        return balance(catalogue, connected, loads);
    }

    let alive: BTreeSet<NodeId> =
        connected.iter().copied().filter(|node| loads.disks.contains_key(node)).collect();
    let commands = redundancy(catalogue, &alive, loads);
    // A group with a voter that is down, halted or lost may never report. It does not move either.
    let will_report = |group: &GroupId| {
        let works = |node: &NodeId| connected.contains(node) && !loads.damaged.contains(&(*group, *node));
        catalogue.group(*group).is_some_and(|known| known.is_settled() && voters_of(known).iter().all(works))
    };
    let waits = catalogue.balance().paused
        || loads.awaits_rates()
        || loads.unknown_groups(asked_with).iter().any(will_report);
    if waits || !commands.is_empty() { commands } else { balance(catalogue, &alive, loads) }
}

/// The commands that improve the balance next.
pub(super) fn balance(catalogue: &Catalogue, alive: &BTreeSet<NodeId>, loads: &Loads) -> Vec<MetaCommand> {
    let mut round = Round::new(catalogue, alive, loads);
    // More nodes may follow, and then the same records would move again.
    if loads.nodes_change && !round.shares.measures.count_groups() {
        return Vec::new();
    }

    let has_new_leaders = round.shift_leaders();
    if !round.shares.stored.is_balanced() {
        round.halve_large_groups();
        if !round.changing.iter().any(|group| catalogue.is_splitting(*group)) && round.commands.is_empty() {
            round.shift_replicas();
        }
    }
    if !has_new_leaders && round.changing.is_empty() && !round.shares.led.is_balanced() {
        round.split_off_parts(Round::leader_shift);
    }

    if !has_new_leaders && round.changing.is_empty() && !round.shares.stored.is_balanced() {
        round.split_off_parts(Round::replica_shift);
    }
    if !has_new_leaders && round.changing.is_empty() {
        round.move_to_new_leader();
    }

    round.store_leaders(has_new_leaders);
    round.commands
}

/// What prevents a step that the planner would take otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the obstacles")]
pub enum Obstacle {
    #[error(
        "a repair, a removal or a change of replicas waits for a node with space, or for intact replicas"
    )]
    NoTarget,
    #[error("node {node} has no space for its share")]
    NoSpace { node: NodeId },
    #[error("a split would help, but the cluster has the most raft groups for its size")]
    NoGroups,
}

/// Why a cluster without a next step is not at its target. It looks at each partition.
#[must_use]
pub fn obstacles(catalogue: &Catalogue, alive: &BTreeSet<NodeId>, loads: &Loads) -> BTreeSet<Obstacle> {
    let round = Round::new(catalogue, alive, loads);
    let mut found = BTreeSet::new();
    if loads.disks.is_empty() || !round.changing.is_empty() {
        return found;
    }

    let is_due = !plan(catalogue, alive).is_empty() || !misplaced_logs(catalogue).is_empty();
    if is_due
        && plan_by_load(catalogue, alive, loads).is_empty()
        && redundancy(catalogue, alive, loads).is_empty()
    {
        found.insert(Obstacle::NoTarget);
    }

    let shares = &round.shares;
    if shares.led.is_balanced() && shares.stored.is_balanced() {
        return found;
    }

    for group in shares.groups.values() {
        let lacks_space = |to: NodeId, part: &Part| !shares.has_space(to, part.bytes, FREE_PERCENT_MIN);
        for node in round
            .nodes
            .iter()
            .copied()
            .filter(|to| !group.nodes.contains(to) && lacks_space(*to, &group.whole))
        {
            let is_prevented = |part: &Part| {
                let helps = |from: &NodeId| {
                    shares.stored.needs_shift(*from, node, &part.weight)
                        && round.keeps_zones(&group.voters, *from, node)
                };
                lacks_space(node, part) && group.voters.iter().any(helps)
            };
            if is_prevented(&group.whole) || round.parts(group).any(|part| is_prevented(&part)) {
                found.insert(Obstacle::NoSpace { node });
            }
        }
    }

    let should_split = |group: &Group| {
        round.parts(group).any(|part| {
            round.leader_shift(group, &part).or_else(|| round.replica_shift(group, &part)).is_some()
        })
    };
    if !round.has_groups_left() && round.splittable().any(|(_, group)| should_split(group)) {
        found.insert(Obstacle::NoGroups);
    }
    found
}

impl Round<'_> {
    pub(super) fn may_lead(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
            && !self.loads.is_full(node)
            && !self.catalogue.balance().without_leaders.contains(&node)
    }

    /// The best other leader for a `part` of a group. The choice of a node that cannot lead now stays for its return.
    fn leader_shift(&self, group: &Group, part: &Part) -> Option<Shift> {
        let from = group.leader.filter(|from| self.may_lead(*from))?;
        let tally = &self.shares.led;
        let others = group
            .voters
            .iter()
            .filter(|to| self.may_lead(**to) && tally.needs_shift(from, **to, &part.weight));
        let (led, leader) = others.map(|to| (tally.cost_of_shift(from, *to, &part.weight), *to)).min()?;
        (led < 0).then_some(Shift { stored: 0, led, logs: part.logs.len(), copy: None, leader })
    }

    /// The best move of one replica of a `part` of a group, with the best leader after it.
    fn replica_shift(&self, group: &Group, part: &Part) -> Option<Shift> {
        let shares = &self.shares;
        let weight = &part.weight;
        let before = group.leader?;
        let sources: Vec<_> =
            group.voters.iter().map(|from| (*from, shares.stored.cost(*from, weight, -1))).collect();
        let mut best: Option<Shift> = None;

        for to in self.nodes.iter().copied().filter(|to| !group.nodes.contains(to)) {
            let added = shares.stored.cost(to, weight, 1);
            for (from, stored) in sources.iter().map(|(from, removed)| (*from, added + removed)) {
                let is_candidate = stored <= best.map_or(-1, |best| best.stored)
                    && shares.stored.needs_shift(from, to, weight)
                    && shares.has_space(to, part.bytes, FREE_PERCENT_MIN)
                    && self.keeps_zones(&group.voters, from, to);
                if !is_candidate {
                    continue;
                }

                let voters = group.voters.iter().copied().filter(|node| *node != from).chain([to]);
                let able = voters.filter(|node| *node == before || self.may_lead(*node));
                let costs =
                    able.map(|node| (shares.led.cost_of_shift(before, node, weight), node != before, node));
                if let Some((led, _, leader)) =
                    costs.min().filter(|(led, _, _)| stored + LEADER_FACTOR * led < 0)
                {
                    let shift = Shift { stored, led, logs: part.logs.len(), copy: Some((from, to)), leader };
                    best = Some(best.map_or(shift, |best| best.min(shift)));
                }
            }
        }
        best
    }

    /// Returns whether a leader has changed.
    fn shift_leaders(&mut self) -> bool {
        let mut has_changed = false;
        for id in self.resting.iter().cycle().take(SWEEPS_MAX * self.resting.len()) {
            if let Some(shift) =
                self.shares.groups.get(id).and_then(|group| self.leader_shift(group, &group.whole))
            {
                self.shares.set_leader(*id, shift.leader);
                has_changed = true;
            }
        }
        has_changed
    }

    fn shift_of_whole(&self, id: GroupId) -> Option<Shift> {
        self.shares.groups.get(&id).and_then(|group| self.replica_shift(group, &group.whole))
    }

    /// Those of the `groups` that should move, the best one first. Also returns the highest cost that is worth a move now.
    fn ranked_moves<'g>(&self, groups: impl Iterator<Item = &'g GroupId>) -> (Vec<GroupId>, i64) {
        let ranked: BTreeSet<(Shift, GroupId)> =
            groups.filter_map(|id| Some((self.shift_of_whole(*id)?, *id))).collect();
        // A much smaller gain waits for the best one, even if that group is busy. It is often needless afterwards.
        let enough = ranked.first().map_or(0, |(best, _)| best.stored / 3);
        (ranked.into_iter().map(|(_, id)| id).collect(), enough)
    }

    fn shift_replicas(&mut self) {
        let groups = self.resting.iter().filter(|id| self.is_intact(**id)).chain(&self.changing);
        let (ranked, enough) = self.ranked_moves(groups);
        for group in ranked {
            if self.may_copy(group)
                && let Some(Shift { stored, copy: Some((from, to)), leader, .. }) = self.shift_of_whole(group)
                && stored <= enough
            {
                if self.catalogue.supports_balance() {
                    self.move_replica(group, from, to);
                    self.shares.set_leader(group, leader);
                } else if self.changing.is_empty() {
                    // The voter on the node with the most replicas leaves for it.
                    self.propose(
                        group,
                        MetaCommand::PlaceReplica { group, node: to, want: WantedRole::Voter },
                    );
                }
            }
        }
    }

    /// The best move of a replica to a node that then leads the group, if its leader has too high a rate.
    fn shift_to_new_leader(&self, group: &Group) -> Option<(i64, NodeId, NodeId)> {
        let shares = &self.shares;
        let Part { weight, bytes, .. } = &group.whole;
        let before = group.leader.filter(|node| self.may_lead(*node))?;
        let rate = weight.get(..1).filter(|_| shares.leads_too_high_a_rate(before))?;
        let targets = self.nodes.iter().copied().filter(|to| {
            !group.nodes.contains(to)
                && self.may_lead(*to)
                && shares.led.needs_shift(before, *to, rate)
                && shares.has_space(*to, *bytes, FREE_PERCENT_MIN)
        });

        let moves = targets.flat_map(|to| group.voters.iter().map(move |from| (*from, to)));
        let costs =
            moves.filter(|(from, to)| self.keeps_zones(&group.voters, *from, *to)).map(|(from, to)| {
                let led = shares.led.cost_of_shift(before, to, weight);
                (shares.stored.cost_of_shift(from, to, weight) + LEADER_FACTOR * led, from, to)
            });
        costs.min().filter(|(cost, _, _)| *cost < 0)
    }

    fn move_to_new_leader(&mut self) {
        let able = self.shares.groups.iter().filter(|(id, _)| self.may_copy(**id) && self.is_intact(**id));
        let best = able.filter_map(|(id, group)| Some((self.shift_to_new_leader(group)?, *id))).min();
        if let Some(((_, from, to), group)) = best {
            self.move_replica(group, from, to);
            self.shares.set_leader(group, to);
        }
    }

    /// The groups that may split for the balance.
    fn splittable(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        let groups = self.shares.groups.iter().map(|(id, group)| (*id, group));
        groups.filter(|(id, group)| {
            !self.shares.measures.count_groups()
                && group.nodes.len() < self.nodes.len()
                && self.may_split(*id)
                && self.is_intact(*id)
        })
    }

    fn has_groups_left(&self) -> bool {
        let with_logs = self.shares.groups.values().filter(|group| !group.whole.logs.is_empty()).count();
        with_logs + self.commands.len() < GROUPS_PER_NODE_MAX * self.nodes.len()
            && self.catalogue.groups_left() > GROUPS_RESERVED
    }

    /// A half of the group, a quarter, and so on, as far as they fit into a command.
    fn parts(&self, group: &Group) -> impl Iterator<Item = Part> {
        let measures = &self.shares.measures;
        let parts = std::iter::successors(measures.half(&group.whole), |part| measures.half(part));
        parts.filter(|part| part.logs.len() <= LOGS_PER_ENTRY_MAX).take(HALVINGS_MAX)
    }

    fn split_off(&mut self, group: GroupId, part: &Part) {
        if let Some(placement) =
            self.catalogue.group(group).filter(|_| self.may_split(group) && self.has_groups_left())
        {
            self.split(group, placement.replication, part.logs.iter().map(|log| log.id).collect());
        }
    }

    fn halve_large_groups(&mut self) {
        let large = self
            .splittable()
            .filter(|(_, group)| group.whole.weight.iter().any(|own| *own > MOVED_WEIGHT_MAX));
        let halves = large.filter_map(|(id, group)| {
            let should_move = |part: &Part| self.replica_shift(group, part).is_some();
            let mut parts = self.parts(group);
            // What remains beside one heavy log may not be worth a group.
            let half =
                parts.next().filter(|half| half.weight.iter().any(|own| *own > MOVED_WEIGHT_MAX / 8))?;
            (should_move(&group.whole) || should_move(&half) || parts.any(|part| should_move(&part)))
                .then_some((id, half))
        });
        let mut halves: Vec<(GroupId, Part)> = halves.collect();
        halves.sort_by_key(|(_, half)| Reverse(half.weight.iter().sum::<i64>()));

        // Groups never merge, so each needless split costs for ever.
        let counts: Vec<usize> = (0..halves.len()).collect();
        let needed = counts.partition_point(|count| !self.moves_suffice(halves.iter().take(*count)));
        for (group, half) in halves.iter().take(needed.min(self.changes_left())) {
            self.split_off(*group, half);
        }
    }

    /// Whether moves of whole groups would balance what the nodes store, after these `splits`. Tries that on a copy.
    fn moves_suffice<'p>(&self, splits: impl Iterator<Item = &'p (GroupId, Part)>) -> bool {
        let mut trial = self.clone();
        splits.for_each(|(group, part)| trial.shares.assume_split(*group, part));
        for _ in 0..TRIAL_SWEEPS_MAX {
            if !trial.assume_best_moves() {
                break;
            }
        }
        trial.shares.stored.is_balanced()
    }

    /// Counts the moves that [`Round::shift_replicas`] would begin as done. Returns whether there are any.
    fn assume_best_moves(&mut self) -> bool {
        let intact = self.shares.groups.keys().filter(|id| self.is_intact(**id));
        let (ranked, enough) = self.ranked_moves(intact);
        let mut has_moved = false;
        for group in ranked {
            if let Some(Shift { stored, copy: Some((from, to)), leader, .. }) = self.shift_of_whole(group)
                && stored <= enough
            {
                self.shares.assume_move(group, from, to);
                self.shares.set_leader(group, leader);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Splits off the parts for which there is a `shift`. A later round makes it.
    fn split_off_parts(&mut self, shift: fn(&Self, &Group, &Part) -> Option<Shift>) {
        let mut ranked = BTreeMap::new();
        for (id, group) in self.splittable().filter(|_| self.has_groups_left()) {
            let shifts = self.parts(group).filter_map(|part| Some(((shift(self, group, &part)?, id), part)));
            ranked.extend(shifts.min_by_key(|(rank, _)| *rank));
        }
        for ((_, id), part) in ranked {
            let found =
                self.shares.groups.get(&id).and_then(|group| shift(self, group, &part).zip(group.leader));
            let Some((Shift { copy, leader, .. }, before)) = found else { continue };
            self.shares.led.shift(before, leader, &part.weight);
            if let Some((from, to)) = copy {
                self.shares.stored.shift(from, to, &part.weight);
            }
            self.split_off(id, &part);
        }
    }

    /// With its first step the planner stores all leaders, because the default ones would change with each move.
    fn store_leaders(&mut self, has_new_leaders: bool) {
        let catalogue = self.catalogue;
        let stores = self.shares.measures.of_leaders() > 0 && (has_new_leaders || !self.commands.is_empty());
        let leaders = self.shares.groups.iter().filter_map(|(id, group)| Some((*id, group.leader?)));
        let new: BTreeMap<_, _> =
            leaders.filter(|(id, node)| stores && catalogue.chosen_leader(*id) != Some(*node)).collect();

        if !new.is_empty()
            || catalogue.supports_balance() && !catalogue.spreads_channels() && self.has_uneven_groups()
        {
            self.commands.push(MetaCommand::PreferLeaders(new));
        }
    }

    /// Whether the rule of apply version 1 would give some groups clearly more of a new channel than others.
    fn has_uneven_groups(&self) -> bool {
        let mut kinds: BTreeMap<Replication, (usize, usize)> = BTreeMap::new();
        for (id, placement) in self.catalogue.groups() {
            let Some(logs) = self.shares.groups.get(&id).map(|group| group.whole.logs.len()) else {
                continue;
            };
            let (fewest, most) = kinds.entry(placement.replication).or_insert((logs, logs));
            *fewest = logs.min(*fewest);
            *most = logs.max(*most);
        }
        kinds.values().any(|(fewest, most)| most - fewest > 1)
    }
}
