//! When nodes join or leave, raft groups have too few replicas, too many, or replicas in the wrong zones.
//! This module plans the changes that correct this, whatever the balance of the cluster is. It changes only
//! the *intent*: the replicas that each group should have according to the catalogue (the cluster's
//! replicated metadata). The leader of each group then changes the members.
//!
//! For each group, the plan has the first of these steps that is needed:
//! 1. Add a replica of the meta group (the raft group that replicates the catalogue) on every active node.
//! 2. Add voters up to the [`target`](super::target::target()): promote a learner, or add a replica on the
//!    least loaded node that has space.
//! 3. Add learners up to the target.
//! 4. Move a replica that was placed on a node and never became a voter before the node failed.
//! 5. Remove replicas from draining nodes (nodes that an operator is removing), once enough other replicas
//!    are intended. The replica of the meta group is removed last, because through it the node receives the
//!    intent for its other replicas.
//! 6. Remove a surplus voter: the voter that moves, or the voter on the node with the most replicas. Do so
//!    once all other voters are actual members. With zones the voter is removed at once, and the group swaps
//!    it for its successor.
//! 7. If a zone has more than its share of the voters, add a voter in another zone. Step 6 follows.
//!
//! **Zones come before the balance.** Steps 2 and 6 choose a node by its zone first. A move for the balance
//! never takes a zone above its share. So each move reduces either the voters above the shares or the
//! imbalance, and the moves end.
//!
//! If both 5 and 6 are due, as when three nodes become two, both commands are returned together. The group
//! then makes one change and never has two voters, of which it would need both.
//!
//! If no group is changing, a cluster with more nodes than groups gets a new group, until there are as many
//! groups as nodes for each replication setting in use. So each node can lead a group. An empty draining node
//! is removed.
//!
//! **A failed node is not replaced.** The node may restart. An operator decides that it will not return, by
//! removing the node or by starting it with an empty data directory. Moving all replicas off a node that only
//! reboots would cost more than it saves. The operator can also set a time after which the replicas of a
//! failed node are rebuilt (`super::redundancy`).
//!
//! **Limited concurrency.** A group whose members match its intent starts to change only while fewer than
//! [`UNSETTLED_MAX`] groups are changing. A missing voter is added regardless of this limit. But no step is
//! planned for a group that is splitting, or that has never reported its members.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::seeded;
use tidelog_state::cluster::{
    GROUPS_MAX, GroupPlacement, NodeState, Replica, Replication, UNBOUND, WantedRole, ZoneLayout,
};
use tidelog_state::command::{MetaCommand, items};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::loads::Loads;
use super::removal::voters_of;
use super::shares::Shares;
use super::target::{Target, swaps_voters, target};

/// Maximum number of commands in one result.
pub const PLAN_MAX: usize = 64;
/// Number of changing groups at which no other group starts to change.
pub const UNSETTLED_MAX: usize = 16;

/// The commands that the leader of the meta group should propose next. `alive` are the nodes that
/// it can reach, including itself. Returns at most [`PLAN_MAX`] commands and at most two per group;
/// none if the intent is final.
#[must_use]
pub fn plan(catalogue: &Catalogue, alive: &BTreeSet<NodeId>) -> Vec<MetaCommand> {
    run(Planner::new(catalogue, alive))
}

/// As [`plan`], but chooses the nodes of new replicas by their shares and their space. That looks at each partition.
pub(crate) fn plan_by_load(
    catalogue: &Catalogue,
    alive: &BTreeSet<NodeId>,
    loads: &Loads,
) -> Vec<MetaCommand> {
    let commands = plan(catalogue, alive);
    if !needs_loads(&commands) {
        return commands;
    }
    run(Planner { shares: Some(Shares::new(catalogue, loads)), ..Planner::new(catalogue, alive) })
}

/// Whether [`plan_by_load`] may differ from this result of [`plan`].
pub(crate) fn needs_loads(commands: &[MetaCommand]) -> bool {
    commands
        .iter()
        .any(|command| matches!(command, MetaCommand::PlaceReplica { group, .. } if *group != GroupId::META))
}

fn run(mut planner: Planner<'_>) -> Vec<MetaCommand> {
    let catalogue = planner.catalogue;
    let mut commands = Vec::new();
    for (group, placement) in catalogue.groups() {
        if commands.len() >= PLAN_MAX {
            return commands;
        }
        for command in planner.for_group(group, placement).into_iter().flatten() {
            planner.note(&command);
            commands.push(command);
        }
    }

    commands.extend(planner.forgotten());
    if commands.is_empty() && planner.unsettled == 0 {
        commands.extend(planner.missing_group());
    }
    commands.truncate(PLAN_MAX);
    commands
}

/// Whether the actual members of a group are those that the catalogue intends.
#[must_use]
pub fn is_settled(placement: &GroupPlacement) -> bool {
    placement.is_settled()
}

/// Whether a group cannot get more voters without another node. New voters begin to vote in pairs, so a single one stays a learner.
pub(super) fn waits_for_node(catalogue: &Catalogue, group: GroupId, alive: &BTreeSet<NodeId>) -> bool {
    let Some(placement) = catalogue.group(group) else { return false };
    let Some(reported) = &placement.reported else { return false };
    let coming =
        placement.wanted().filter(|(id, one)| !reported.voters.contains(id) && alive.contains(&one.node));
    placement.replication != Replication::Auto
        && !placement.is_settled()
        && placement.replicas.values().all(|one| one.want == WantedRole::Voter)
        && !reported.voters.len().is_multiple_of(2)
        && coming.count() < 2
        && reported.voters.len() < target(group, placement.replication, &catalogue.zone_layout()).voters
}

/// Whether a new voter is on a node that does not run. Such a move may never end, so no other group waits for it.
fn moves_to_failed_node(placement: &GroupPlacement, alive: &BTreeSet<NodeId>) -> bool {
    let voters = voters_of(placement);
    let mut new =
        placement.wanted().filter(|(_, one)| one.want == WantedRole::Voter && !voters.contains(&one.node));
    new.any(|(_, one)| !alive.contains(&one.node))
}

struct Planner<'a> {
    catalogue: &'a Catalogue,
    alive: &'a BTreeSet<NodeId>,
    /// The active nodes, including failed ones.
    layout: ZoneLayout<'a>,
    /// Intended number of data replicas on each active node.
    load: BTreeMap<NodeId, usize>,
    shares: Option<Shares>,
    unsettled: usize,
}

impl<'a> Planner<'a> {
    fn new(catalogue: &'a Catalogue, alive: &'a BTreeSet<NodeId>) -> Self {
        let active = catalogue.members().filter(|(_, node)| node.state == NodeState::Active);
        let mut load: BTreeMap<NodeId, usize> = active.map(|(id, _)| (id, 0)).collect();
        let counts = |group: GroupId| group != GroupId::META && !catalogue.is_group_lost(group);
        for (_, placement) in catalogue.groups().filter(|(group, _)| counts(*group)) {
            for (_, replica) in placement.wanted() {
                if let Some(count) = load.get_mut(&replica.node) {
                    *count = count.saturating_add(1);
                }
            }
        }

        // A group that was created while one of its nodes was down starts once that node is up.
        // Other groups do not wait for it.
        let begins = |placement: &GroupPlacement| {
            if seeded!(RemoveNodeOfUnstartedGroup) {
                return true;
            }

            let voters = voters_of(placement);
            let heard = voters.iter().filter(|node| alive.contains(node)).count();
            placement.reported.is_some() || heard.saturating_mul(2) > voters.len()
        };

        let moves = |(group, placement): &(GroupId, &GroupPlacement)| {
            !is_settled(placement)
                && begins(placement)
                && !moves_to_failed_node(placement, alive)
                && !catalogue.is_group_lost(*group)
                && !waits_for_node(catalogue, *group, alive)
        };
        let unsettled = catalogue.groups().filter(moves).count();
        Self { catalogue, alive, layout: catalogue.zone_layout(), load, shares: None, unsettled }
    }

    /// Counts a proposed replica at once, so that one result does not place everything on one node.
    fn note(&mut self, command: &MetaCommand) {
        if let MetaCommand::PlaceReplica { group, node, .. } = command
            && *group != GroupId::META
            && self.catalogue.group(*group).is_some_and(|placement| placement.on(*node).is_none())
            && let Some(count) = self.load.get_mut(node)
        {
            *count = count.saturating_add(1);
            if let Some(shares) = &mut self.shares {
                shares.add_replica(*group, *node);
            }
        }
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.load.contains_key(&node)
    }

    fn for_group(&mut self, group: GroupId, placement: &GroupPlacement) -> [Option<MetaCommand>; 2] {
        // A group without a report may never have started. Its intent does not change before the
        // first report.
        if placement.reported.is_none() || self.catalogue.is_splitting(group) {
            return [None, None];
        }

        let want = target(group, placement.replication, &self.layout);
        if let Some(command) = self
            .missing_meta_replica(group, placement)
            .or_else(|| self.missing_voter(group, placement, want))
            .or_else(|| self.stranded(group, placement, want))
        {
            return [Some(command), None];
        }

        // Draining replicas stay while no other node can take them, as when all remaining nodes are
        // down.
        let has_voters = self.staying(placement, WantedRole::Voter).count() >= want.voters;
        let settled = is_settled(placement);
        if settled && self.unsettled >= UNSETTLED_MAX {
            return [None, None];
        }

        let commands = match self.missing_learner(group, placement, want) {
            Some(command) => [Some(command), None],
            None => {
                let leaving = self.leaving(group, placement).filter(|_| has_voters);
                // Removing a replica from a draining node also reduces the surplus, so the surplus
                // waits for it.
                let waits = leaving.is_none() && placement.wanted().any(|(_, one)| !self.is_active(one.node));
                let may_spread = settled && leaving.is_none();
                let spread = || self.spread(group, placement, want).filter(|_| may_spread);
                [leaving, self.surplus(group, placement, want).or_else(spread).filter(|_| !waits)]
            }
        };

        if settled && commands.iter().any(Option::is_some) {
            self.unsettled = self.unsettled.saturating_add(1);
        }
        commands
    }

    fn missing_meta_replica(&self, group: GroupId, placement: &GroupPlacement) -> Option<MetaCommand> {
        let mut active = self.load.keys().copied();
        let without = active.find(|node| placement.on(*node).is_none());
        let node = without.filter(|_| group == GroupId::META)?;
        Some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Learner })
    }

    /// Intended replicas of one kind on active nodes.
    fn staying<'p>(
        &self,
        placement: &'p GroupPlacement,
        kind: WantedRole,
    ) -> impl Iterator<Item = (ReplicaId, &'p Replica)> {
        placement.wanted().filter(move |(_, replica)| replica.want == kind && self.is_active(replica.node))
    }

    fn missing_voter(&self, group: GroupId, placement: &GroupPlacement, want: Target) -> Option<MetaCommand> {
        if self.staying(placement, WantedRole::Voter).count() >= want.voters {
            return None;
        }
        // If a zone is down, a voter in a full zone is better than none. It moves later.
        let (node, _) = self.next_voter(group, placement, self.share(group, want))?;
        Some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Voter })
    }

    /// The best node for another voter, and whether its zone has less than `share` voters.
    fn next_voter(&self, group: GroupId, placement: &GroupPlacement, share: usize) -> Option<(NodeId, bool)> {
        let voters = self.voter_nodes(placement);
        let fits = |node: NodeId| self.layout.in_zone_of(node, &voters) < share;
        let learners = self.staying(placement, WantedRole::Learner).map(|(_, replica)| replica.node);
        let candidates =
            learners.filter(|node| self.alive.contains(node)).chain(self.free_nodes(group, placement));
        let node = candidates
            .min_by_key(|node| (!fits(*node), placement.on(*node).is_none(), self.rank(group, *node)))?;
        Some((node, fits(node)))
    }

    /// Adds a voter in another zone, if one zone has more than its share.
    fn spread(&self, group: GroupId, placement: &GroupPlacement, want: Target) -> Option<MetaCommand> {
        let voters = self.voter_nodes(placement);
        let share = self.share(group, want);
        if voters.len() != want.voters
            || voters.iter().all(|node| self.layout.in_zone_of(*node, &voters) <= share)
        {
            return None;
        }

        let (node, fits) = self.next_voter(group, placement, share)?;
        fits.then_some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Voter })
    }

    /// The most voters that the group should have in one zone.
    fn share(&self, group: GroupId, want: Target) -> usize {
        if group != GroupId::META && seeded!(SpreadOnlyMetaGroup) {
            return want.voters;
        }
        self.layout.share(want.voters)
    }

    fn voter_nodes(&self, placement: &GroupPlacement) -> Vec<NodeId> {
        self.staying(placement, WantedRole::Voter).map(|(_, replica)| replica.node).collect()
    }

    fn missing_learner(
        &self,
        group: GroupId,
        placement: &GroupPlacement,
        want: Target,
    ) -> Option<MetaCommand> {
        let copies = |kind| self.staying(placement, kind).count();
        // If there is one voter too many, `surplus` makes it the missing learner.
        let all = copies(WantedRole::Voter).saturating_add(copies(WantedRole::Learner));
        if group == GroupId::META || all >= want.voters.saturating_add(want.learners) {
            return None;
        }

        let node = self.free_node(group, placement)?;
        Some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Learner })
    }

    /// The best of the [free nodes](Self::free_nodes).
    fn free_node(&self, group: GroupId, placement: &GroupPlacement) -> Option<NodeId> {
        self.free_nodes(group, placement).min_by_key(|node| self.rank(group, *node))
    }

    /// The reachable nodes that have no replica of this group, and space for one.
    fn free_nodes(&self, group: GroupId, placement: &GroupPlacement) -> impl Iterator<Item = NodeId> {
        self.load.keys().copied().filter(move |node| {
            self.can_take(*node)
                && placement.replicas.values().all(|replica| replica.node != *node)
                && self.rank(group, *node).0.is_some()
        })
    }

    /// The best node for a new replica has the lowest rank. A node without space has no cost.
    fn rank(&self, group: GroupId, node: NodeId) -> (Option<i64>, (usize, NodeId)) {
        (
            self.shares.as_ref().map_or(Some(0), |shares| shares.cost_of_replica(group, node)),
            self.weight(node),
        )
    }

    fn can_take(&self, node: NodeId) -> bool {
        let bound = self.catalogue.member(node).is_some_and(|node| node.incarnation != UNBOUND);
        bound && self.alive.contains(&node)
    }

    fn weight(&self, node: NodeId) -> (usize, NodeId) {
        (self.load.get(&node).copied().unwrap_or(0), node)
    }

    /// Removes a replica that never became a voter, if its node is unreachable and another node can
    /// take it.
    fn stranded(&self, group: GroupId, placement: &GroupPlacement, want: Target) -> Option<MetaCommand> {
        let reported = placement.reported.as_ref()?;
        let stranded = |(id, replica): &(ReplicaId, &Replica)| {
            let counted = reported.voters.contains(id) || reported.outgoing.contains(id);
            !counted && !self.alive.contains(&replica.node)
        };
        let (replica, known) = placement.wanted().find(stranded).filter(|_| group != GroupId::META)?;
        let is_successor = swaps_voters(want, &self.layout)
            || placement.replicas.values().any(|one| one.want == WantedRole::Gone);

        if known.want == WantedRole::Voter && self.is_active(known.node) && is_successor {
            return self.instead_of_stranded(group, placement, want, known.node);
        }
        self.free_node(group, placement)?;
        Some(MetaCommand::RetireReplica { group, replica })
    }

    /// Adds a voter in place of the intended voter on the failed node `stranded`, which then becomes the
    /// surplus voter. The old voter that the stranded voter was to replace may still vote. That old voter
    /// must not leave without a successor, nor for a successor in a full zone.
    fn instead_of_stranded(
        &self,
        group: GroupId,
        placement: &GroupPlacement,
        want: Target,
        stranded: NodeId,
    ) -> Option<MetaCommand> {
        let mut others = self.voter_nodes(placement);
        others.retain(|node| *node != stranded);
        if others.len() >= want.voters {
            return None;
        }

        let share = self.share(group, want);
        let fits = |node: &NodeId| self.layout.in_zone_of(*node, &others) < share;
        let voters = &placement.reported.as_ref()?.voters;
        let still_votes = placement.replicas.iter().any(|(id, replica)| {
            replica.want == WantedRole::Gone
                && voters.contains(id)
                // The voters of a zone that is down stay.
                && (self.alive.contains(&replica.node) || self.is_active(replica.node))
                && !self.catalogue.is_lost(group, *id)
        });

        let able = self.free_nodes(group, placement).filter(|node| fits(node) || !still_votes);
        let node = able.min_by_key(|node| (!fits(node), self.rank(group, *node)))?;
        Some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Voter })
    }

    /// Removes a replica from a draining node. The caller has checked that enough others are
    /// intended.
    fn leaving(&self, group: GroupId, placement: &GroupPlacement) -> Option<MetaCommand> {
        let active =
            |node| matches!(self.catalogue.node_state(node), Some(NodeState::Active | NodeState::Joining));
        // The leader of a group on this node needs the catalogue until the group has left the node.
        let hears_for_nothing = |node| {
            let others = self.catalogue.replicas_of(node).filter(|(other, _, _)| *other != GroupId::META);
            group != GroupId::META || others.count() == 0
        };
        let (replica, _) = placement.wanted().find(|(id, replica)| {
            !active(replica.node) && !placement.is_last_voter(*id) && hears_for_nothing(replica.node)
        })?;
        Some(MetaCommand::RetireReplica { group, replica })
    }

    fn surplus(&self, group: GroupId, placement: &GroupPlacement, want: Target) -> Option<MetaCommand> {
        let reported = placement.reported.as_ref()?;
        let voters: Vec<(ReplicaId, &Replica)> = self.staying(placement, WantedRole::Voter).collect();
        let learners = self.staying(placement, WantedRole::Learner).count();
        let moving = self.catalogue.moving_replica(group);
        let most = |(id, replica): &(ReplicaId, &Replica)| {
            (!self.alive.contains(&replica.node), Some(*id) == moving, self.weight(replica.node))
        };

        if voters.len() > want.voters {
            let nodes = self.voter_nodes(placement);
            let share = self.share(group, want);
            let (id, replica) = voters.iter().max_by_key(|voter| {
                let (id, Replica { node, .. }) = voter;
                let is_stranded = !reported.voters.contains(id) && !self.alive.contains(node);
                (is_stranded, self.layout.in_zone_of(*node, &nodes) > share, most(voter))
            })?;
            let rest_counts = voters.iter().all(|(other, _)| other == id || reported.voters.contains(other));

            if !rest_counts && !swaps_voters(want, &self.layout) {
                return None;
            }

            return Some(if learners < want.learners {
                MetaCommand::PlaceReplica { group, node: replica.node, want: WantedRole::Learner }
            } else {
                MetaCommand::RetireReplica { group, replica: *id }
            });
        }

        let surplus = self.staying(placement, WantedRole::Learner).max_by_key(most)?;
        (group != GroupId::META && learners > want.learners && voters.len() >= want.voters)
            .then_some(MetaCommand::RetireReplica { group, replica: surplus.0 })
    }

    fn forgotten(&self) -> Vec<MetaCommand> {
        let draining = self.catalogue.members().filter(|(_, node)| node.state == NodeState::Draining);
        let empty = draining.filter(|(id, _)| self.catalogue.replicas_of(*id).next().is_none());
        empty.map(|(node, _)| MetaCommand::ForgetNode { node }).collect()
    }

    /// Creates a group if a kind has fewer groups than there are nodes. So a new channel can use
    /// every node from its first record on.
    fn missing_group(&self) -> Option<MetaCommand> {
        let mut kinds: BTreeMap<Replication, usize> = BTreeMap::new();
        for (_, placement) in self.catalogue.groups().filter(|(group, _)| *group != GroupId::META) {
            kinds
                .entry(placement.replication)
                .and_modify(|count| *count = count.saturating_add(1))
                .or_insert(1);
        }

        let all = kinds.values().fold(1_usize, |sum, count| sum.saturating_add(*count));
        if all >= items(GROUPS_MAX) {
            return None;
        }

        let group = self.catalogue.next_group();
        let mut nodes: Vec<NodeId> = self.load.keys().copied().filter(|node| self.can_take(*node)).collect();
        nodes.sort_by_key(|node| self.weight(*node));

        let possible = |replication: &Replication| match replication {
            Replication::Auto => true,
            Replication::Fixed(copies) => items(*copies) <= self.layout.nodes(),
        };
        let few = kinds.into_iter().filter(|(kind, count)| *count < self.layout.nodes() && possible(kind));
        few.into_iter().find_map(|(replication, _)| {
            let replicas = target(group, replication, &self.layout).replicas();
            let nodes = self.layout.choose(nodes.iter().copied(), replicas);
            (nodes.len() == replicas).then_some(MetaCommand::CreateGroup { group, replication, nodes })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Past bug: a group that was created while one of its nodes was down never had a leader, and
    /// this blocked all balancing.
    #[test]
    fn a_group_that_cannot_start_blocks_no_other() {
        let catalogue = Catalogue::genesis(&[GroupId(1)], &[NodeId(0), NodeId(1), NodeId(2)]);
        let unsettled = |alive: u64| Planner::new(&catalogue, &(0..alive).map(NodeId).collect()).unsettled;
        assert_eq!((unsettled(1), unsettled(2)), (0, 2));
    }
}
