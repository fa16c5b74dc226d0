//! Too many moves at once would overload the cluster. This module has the state of one round in which the
//! leader of the meta group (the raft group that replicates the cluster's metadata) plans moves from the
//! measured loads: which raft groups may change, how many at once, and the commands so far.
//!
//! Not here: the reasons for a change (`super::balance`, `super::redundancy`).

use std::collections::BTreeSet;

use tidelog_state::channels::ChannelState;
use tidelog_state::cluster::{Replication, UNBOUND, ZoneLayout};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::{GroupId, LogId, NodeId};

use super::loads::Loads;
use super::plan::{UNSETTLED_MAX, waits_for_node};
use super::shares::Shares;

/// Copies that one leader sends at a time. It can send three, and a voter that lags may need one.
const COPIES_PER_LEADER_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Round<'a> {
    pub catalogue: &'a Catalogue,
    pub loads: &'a Loads,
    pub shares: Shares,
    /// The active nodes that are alive.
    pub nodes: BTreeSet<NodeId>,
    /// The data groups that may begin a change.
    pub resting: BTreeSet<GroupId>,
    /// The data groups that are changing, without those that are stuck. Other groups may wait for them.
    pub changing: BTreeSet<GroupId>,
    pub commands: Vec<MetaCommand>,
    zones: ZoneLayout<'a>,
    splits: u32,
}

impl<'a> Round<'a> {
    pub(super) fn new(catalogue: &'a Catalogue, alive: &BTreeSet<NodeId>, loads: &'a Loads) -> Self {
        let bound =
            catalogue.members().filter(|(_, known)| known.takes_part() && known.incarnation != UNBOUND);
        let nodes: BTreeSet<NodeId> =
            bound.map(|(node, _)| node).filter(|node| alive.contains(node)).collect();
        let shares = Shares::new(catalogue, loads);
        let (resting, mut changing): (BTreeSet<GroupId>, BTreeSet<GroupId>) =
            shares.groups.keys().copied().partition(|group| catalogue.group_at_rest(*group).is_some());
        changing.retain(|id| {
            let works = |node: &NodeId| {
                alive.contains(node) && !loads.is_full(*node) && !loads.damaged.contains(&(*id, *node))
            };
            shares.groups.get(id).is_some_and(|group| group.nodes.iter().all(works))
                && !waits_for_node(catalogue, *id, alive)
        });

        let zones = catalogue.zone_layout();
        Self { catalogue, loads, shares, nodes, resting, changing, commands: Vec::new(), zones, splits: 0 }
    }

    /// Whether the replica of `group` on `node` runs, and has no known damage.
    pub(super) fn is_intact_on(&self, group: GroupId, node: NodeId) -> bool {
        self.nodes.contains(&node) && !self.loads.damaged.contains(&(group, node))
    }

    /// Whether all replicas of `group` run, and have no known damage. Without that check, a move might give
    /// up the only intact copy of a record.
    pub(super) fn is_intact(&self, group: GroupId) -> bool {
        self.shares
            .groups
            .get(&group)
            .is_some_and(|known| known.nodes.iter().all(|node| self.is_intact_on(group, *node)))
    }

    /// Whether the move of one of these `voters` takes no zone above its share.
    pub(super) fn keeps_zones(&self, voters: &[NodeId], from: NodeId, to: NodeId) -> bool {
        self.zones.in_zone_of(to, &[from]) == 1
            || self.zones.in_zone_of(to, voters) < self.zones.share(voters.len())
    }

    pub(super) fn changes_left(&self) -> usize {
        UNSETTLED_MAX.saturating_sub(self.changing.len())
    }

    pub(super) fn may_change(&self, group: GroupId) -> bool {
        self.resting.contains(&group) && self.changes_left() > 0
    }

    pub(super) fn may_copy(&self, group: GroupId) -> bool {
        let sender =
            |group: GroupId| self.loads.leader(group).or_else(|| self.shares.groups.get(&group)?.leader);
        self.may_change(group)
            && self.changing.iter().filter(|other| sender(**other) == sender(group)).count()
                < COPIES_PER_LEADER_MAX
    }

    /// A voter that misses a split needs a copy of the child. A full disk may not take its checkpoint.
    pub(super) fn may_split(&self, group: GroupId) -> bool {
        let works = |node: &NodeId| self.nodes.contains(node) && !self.loads.is_full(*node);
        self.may_change(group)
            && self.splits < self.catalogue.groups_left()
            && self.catalogue.pending_on(group).next().is_none()
            && self.shares.groups.get(&group).is_some_and(|known| known.voters.iter().all(works))
    }

    pub(super) fn propose(&mut self, group: GroupId, command: MetaCommand) {
        self.resting.remove(&group);
        self.changing.insert(group);
        self.commands.push(command);
    }

    pub(super) fn move_replica(&mut self, group: GroupId, from: NodeId, to: NodeId) {
        if let Some((replica, _)) = self.catalogue.group(group).and_then(|placement| placement.on(from)) {
            self.shares.remove_replica(group, from);
            self.shares.add_replica(group, to);
            self.propose(group, MetaCommand::MoveReplica { group, replica, to });
        }
    }

    /// Leaves out the logs of channels that are still being created, which the catalogue would refuse.
    pub(super) fn split(&mut self, group: GroupId, replication: Replication, mut logs: BTreeSet<LogId>) {
        logs.retain(|log| {
            self.catalogue.channel_of(log.generation).is_some_and(|one| one.state == ChannelState::Active)
        });
        if !logs.is_empty() {
            let child = GroupId(self.catalogue.next_group().get().saturating_add(self.splits.into()));
            self.splits += 1;
            self.propose(
                group,
                MetaCommand::PlanSplit { group, plan: SplitPlan { child, replication, logs } },
            );
        }
    }
}
