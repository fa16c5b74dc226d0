//! A leader has more work than a follower, so each node should lead about the same number of raft groups.
//! This module computes the preferred leader of each group.
//!
//! Every node computes the same result. If the balancing (`super::balance`) has stored a leader for a group
//! in the catalogue (the cluster's replicated metadata), that choice counts instead. In a cluster that
//! balances by load, the meta group (the raft group that replicates the catalogue) prefers its candidate with
//! the lowest node id, because its leader keeps the history of the loads in memory. An operator can keep
//! leaders off a node. That node is preferred only if the group has no other voter.
//!
//! 1. The groups are assigned in the order of their ids. Candidates are the active nodes with a voter that is
//!    not about to leave. The candidate with the fewest groups so far wins. Ties are broken by the group id,
//!    so most groups keep their leader when a node joins or leaves.
//! 2. A node with few groups takes a group from a node that leads at least two more. If the two nodes share
//!    no group, the exchange goes through other nodes, each of which takes one group and gives one away.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidelog_state::cluster::{GroupPlacement, NodeState, WantedRole};
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};

use super::removal::voters_of;

/// The preferred leader of each group. A group without a voter that stays has none.
#[must_use]
pub fn preferred_leaders(catalogue: &Catalogue) -> BTreeMap<GroupId, NodeId> {
    let mut spread = LeaderAssignment::default();
    for (group, placement) in catalogue.groups() {
        spread.give(group, candidates(catalogue, group, placement));
    }

    // Each exchange makes the distribution more even, so the number of groups limits their number.
    for _ in 0..spread.leaders.len() {
        if !spread.exchange() {
            break;
        }
    }
    spread.leaders
}

/// The node to ask for the leader of each group, for a node that does not hear of the group's elections:
/// the preferred leader, or another voter while that one is not `connected`. Every voter knows the leader.
/// Without a connected voter, there is nobody to ask.
#[must_use]
pub fn expected_leaders(catalogue: &Catalogue, connected: &BTreeSet<NodeId>) -> BTreeMap<GroupId, NodeId> {
    let mut leaders = preferred_leaders(catalogue);
    leaders.retain(|group, leader| {
        if !connected.contains(leader) {
            let voters = catalogue.group(*group).map(|placement| staying(catalogue, placement));
            let Some(other) = voters.into_iter().flatten().find(|voter| connected.contains(voter)) else {
                return false;
            };
            *leader = other;
        }
        true
    });
    leaders
}

/// The nodes that may be the preferred leader of the group, ascending.
fn candidates(catalogue: &Catalogue, group: GroupId, placement: &GroupPlacement) -> Vec<NodeId> {
    let mut nodes = staying(catalogue, placement);
    let mut prefer = |is_better: &dyn Fn(&NodeId) -> bool| {
        if nodes.iter().any(is_better) {
            nodes.retain(is_better);
        }
    };
    prefer(&|node| !catalogue.balance().without_leaders.contains(node));

    if let Some(chosen) = catalogue.chosen_leader(group) {
        // Clients ask the preferred leader, and one that still gets its copy cannot answer.
        let voters = voters_of(placement);
        prefer(&|node| voters.contains(node));
        prefer(&|node| *node == chosen);
    }
    if group == GroupId::META && catalogue.supports_balance() {
        // Its leader has the history of the loads, so it stays while other groups move.
        nodes.truncate(1);
    }
    nodes
}

/// The nodes with a voter of the group that stays, ascending.
fn staying(catalogue: &Catalogue, placement: &GroupPlacement) -> Vec<NodeId> {
    let voters = placement.wanted().filter(|(_, replica)| replica.want == WantedRole::Voter);
    let nodes = voters.map(|(_, replica)| replica.node);
    let mut staying: Vec<NodeId> =
        nodes.filter(|node| catalogue.node_state(*node) == Some(NodeState::Active)).collect();
    staying.sort_unstable();
    staying.dedup();
    staying
}

#[derive(Default)]
struct LeaderAssignment {
    leaders: BTreeMap<GroupId, NodeId>,
    /// Number of groups that each node leads. Includes every node that could lead one.
    led: BTreeMap<NodeId, usize>,
    /// The groups that each node could lead.
    able: BTreeMap<NodeId, Vec<GroupId>>,
}

impl LeaderAssignment {
    fn led(&self, node: NodeId) -> usize {
        self.led.get(&node).copied().unwrap_or(0)
    }

    fn give(&mut self, group: GroupId, mut nodes: Vec<NodeId>) {
        for node in &nodes {
            self.able.entry(*node).or_default().push(group);
            self.led.entry(*node).or_insert(0);
        }

        let count = u64::try_from(nodes.len()).unwrap_or(u64::MAX);
        let turn = group.get().checked_rem(count).and_then(|turn| usize::try_from(turn).ok());
        nodes.rotate_left(turn.unwrap_or(0));
        // `min_by_key` returns the first minimum.
        if let Some(node) = nodes.into_iter().min_by_key(|node| self.led(*node)) {
            self.lead(group, node);
        }
    }

    fn lead(&mut self, group: GroupId, node: NodeId) {
        if let Some(count) = self.leaders.insert(group, node).and_then(|before| self.led.get_mut(&before)) {
            *count = count.saturating_sub(1);
        }
        self.led.entry(node).and_modify(|count| *count = count.saturating_add(1));
    }

    /// One node takes a group from a node that leads at least two more, directly or through other
    /// nodes. Returns whether there was such a pair.
    fn exchange(&mut self) -> bool {
        let most = self.led.values().max().copied().unwrap_or(0);
        let poor: Vec<NodeId> =
            self.led.iter().filter(|(_, led)| led.saturating_add(2) <= most).map(|(node, _)| *node).collect();
        poor.into_iter().any(|node| self.take_for(node))
    }

    fn take_for(&mut self, poor: NodeId) -> bool {
        let enough = self.led(poor).saturating_add(2);
        // The group that each node would give away, and the receiver.
        let mut gives: BTreeMap<NodeId, (GroupId, NodeId)> = BTreeMap::new();
        let mut asking = VecDeque::from([poor]);
        while let Some(taker) = asking.pop_front() {
            for group in self.able.get(&taker).into_iter().flatten() {
                let Some(leader) = self.leaders.get(group).copied() else { continue };
                if leader == poor || gives.contains_key(&leader) {
                    continue;
                }

                gives.insert(leader, (*group, taker));
                if self.led(leader) >= enough {
                    self.hand_on(leader, &gives);
                    return true;
                }
                asking.push_back(leader);
            }
        }
        false
    }

    /// Each node on the path gives its group to the next one, beginning with the node that leads
    /// the most.
    fn hand_on(&mut self, rich: NodeId, gives: &BTreeMap<NodeId, (GroupId, NodeId)>) {
        let mut giver = rich;
        for _ in 0..gives.len() {
            let Some((group, taker)) = gives.get(&giver) else { return };
            self.lead(*group, *taker);
            giver = *taker;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Story: a node without a replica of a partition named its preferred leader to clients, also while
    /// that one was down.
    #[test]
    fn a_leader_that_is_down_is_not_named_to_clients() {
        let nodes = [0, 1, 2].map(NodeId);
        let catalogue = Catalogue::genesis(&[GroupId(1)], &nodes);
        let group = GroupId(1);
        let preferred = preferred_leaders(&catalogue)[&group];
        let all: BTreeSet<NodeId> = nodes.into();
        assert_eq!(expected_leaders(&catalogue, &all).get(&group), Some(&preferred));
        let others: BTreeSet<NodeId> = all.into_iter().filter(|node| *node != preferred).collect();
        assert!(others.contains(&expected_leaders(&catalogue, &others)[&group]));
        assert_eq!(expected_leaders(&catalogue, &BTreeSet::new()).get(&group), None);
    }
}
