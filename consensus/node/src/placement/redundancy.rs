//! A raft group needs other replicas if a node stays dead, or if its channels get another number of replicas.
//! This module plans these changes, which need the load reports of the nodes. They continue while the
//! balancing is paused.
//!
//! 1. **Rebuild.** A voter of a dead node moves to another node, if its group has a majority and the zones
//!    allow it. A node counts as dead once it has been down for the time that the operator has set. The old
//!    voter stays a member until the new one votes.
//! 2. **Another number of replicas.** If a group stores only channels that want the new number, the group
//!    gets that number. From any other group, the logs of these channels are first split off into a new
//!    group. A split never lowers the number of replicas. That is a separate, later step, which can choose
//!    intact copies to keep.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::cluster::{Replication, WantedRole};
use tidelog_state::command::{LOGS_PER_ENTRY_MAX, MetaCommand, items};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, NodeId};

use super::balance::FREE_PERCENT_MIN;
use super::loads::Loads;
use super::removal::voters_of;
use super::round::Round;

/// The next commands, in the order in which to propose them. `alive` are the nodes whose damage is known.
pub(super) fn redundancy(catalogue: &Catalogue, alive: &BTreeSet<NodeId>, loads: &Loads) -> Vec<MetaCommand> {
    let misplaced = misplaced_logs(catalogue);
    if misplaced.is_empty() && loads.dead.is_empty() {
        return Vec::new();
    }

    let mut round = Round::new(catalogue, alive, loads);
    round.commands.extend(round.meta_successor());
    for group in round.resting.clone() {
        if let Some((from, to)) = round.successor(group).filter(|_| round.may_copy(group)) {
            round.move_replica(group, from, to);
        }
    }

    let mut unfit = BTreeMap::new();
    for ((group, copies), logs) in misplaced {
        if !unfit.entry(copies).or_insert_with(|| catalogue.groups_unfit_for(copies)).contains(&group) {
            round.set_replication(group, copies);
        } else if let Some(placement) = catalogue.group(group).filter(|_| round.may_split(group)) {
            let at_first = copies.max(u32::try_from(placement.voters()).unwrap_or(copies));
            if items(at_first) == placement.voters() || round.may_copy(group) {
                round.split(
                    group,
                    Replication::fixed(at_first),
                    logs.into_iter().take(LOGS_PER_ENTRY_MAX).collect(),
                );
            }
        }
    }
    round.commands
}

/// The logs whose channel asks for another number of replicas than their group has, by that group and that number.
pub(super) fn misplaced_logs(catalogue: &Catalogue) -> BTreeMap<(GroupId, u32), Vec<LogId>> {
    let mut misplaced: BTreeMap<_, Vec<LogId>> = BTreeMap::new();
    for channel in catalogue.channels().filter(|channel| channel.is_live()) {
        let wanted @ Replication::Fixed(copies) = catalogue.replication(channel) else { continue };
        for (log, group) in channel.logs() {
            if catalogue.group(group).is_some_and(|known| known.replication != wanted)
                && !catalogue.is_group_lost(group)
            {
                misplaced.entry((group, copies)).or_default().push(log);
            }
        }
    }
    misplaced
}

impl Round<'_> {
    /// A dead voter of a data group, and the best node for its successor.
    fn successor(&self, group: GroupId) -> Option<(NodeId, NodeId)> {
        let known = self.shares.groups.get(&group)?;
        let intact = known.voters.iter().filter(|node| self.is_intact_on(group, **node)).count();
        let mut dead = known
            .voters
            .iter()
            .filter(|node| self.loads.dead.contains(node) && 2 * intact > known.voters.len());
        dead.find_map(|from| {
            let free = self
                .nodes
                .iter()
                .filter(|to| !known.nodes.contains(to) && self.keeps_zones(&known.voters, *from, **to));
            // A rebuild must not fill the disks of a cluster that still works.
            let free = free.filter(|to| self.shares.has_space(**to, known.whole.bytes, FREE_PERCENT_MIN));
            let (_, to) =
                free.filter_map(|to| Some((self.shares.cost_of_replica(group, *to)?, *to))).min()?;
            Some((*from, to))
        })
    }

    /// Promotes a learner of the meta group for a dead voter, which then is the surplus.
    fn meta_successor(&self) -> Option<MetaCommand> {
        let group = GroupId::META;
        let placement = self
            .catalogue
            .group(group)
            .filter(|meta| meta.is_settled() && !meta.voters().is_multiple_of(2))?;
        let voters: Vec<NodeId> = placement
            .wanted()
            .filter(|(_, one)| one.want == WantedRole::Voter)
            .map(|(_, one)| one.node)
            .collect();
        let mut dead = voters.iter().filter(|node| self.loads.dead.contains(node));
        let node = dead.find_map(|from| {
            self.nodes
                .iter()
                .copied()
                .find(|to| !voters.contains(to) && self.keeps_zones(&voters, *from, *to))
        })?;
        Some(MetaCommand::PlaceReplica { group, node, want: WantedRole::Voter })
    }

    /// Fewer replicas wait until enough intact voters can stay, in the zones that they need. A group with an unfinished change
    /// does not wait for other groups, because that change may never end.
    fn set_replication(&mut self, group: GroupId, copies: u32) {
        let (Some(known), Some(placement)) = (self.shares.groups.get(&group), self.catalogue.group(group))
        else {
            return;
        };
        let voters = known.voters.clone();
        let mut nodes = known.voters.clone();
        let complete = voters_of(placement);
        let is_unfinished = !placement.is_settled();
        let may_begin = if items(copies) < voters.len() {
            // A report from before a split names the damage of these logs under an ancestor.
            let owners = || self.catalogue.ancestors(group).map(|parent| parent.group).chain([group]);
            nodes.retain(|node| owners().all(|owner| self.is_intact_on(owner, *node)));
            // The leaders are balanced already.
            nodes.sort_by_key(|node| {
                (
                    !complete.contains(node),
                    !self.may_lead(*node),
                    Some(*node) != known.leader,
                    self.shares.stored.cost(*node, &known.whole.weight, 1),
                )
            });
            nodes = self.catalogue.zone_layout().choose(nodes, items(copies));
            nodes.len() == items(copies) && (is_unfinished || self.may_change(group))
        } else if items(copies) == voters.len() {
            is_unfinished || self.may_change(group)
        } else {
            is_unfinished || self.may_copy(group)
        };

        let staying: BTreeSet<_> = nodes.iter().filter_map(|node| Some(placement.on(*node)?.0)).collect();
        if may_begin && self.catalogue.may_set_replication(group, copies, &staying) {
            voters
                .iter()
                .filter(|node| !nodes.contains(node))
                .for_each(|node| self.shares.remove_replica(group, *node));
            self.propose(group, MetaCommand::SetReplication { group, copies, staying });
        }
    }
}
