//! If a raft group has only one voter, the loss of that voter's disk stops the group. So before the disk of a
//! node is replaced, these commands move the vote to a learner on another node.

use std::collections::BTreeSet;

use tidelog_state::cluster::WantedRole;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::NodeId;

/// For each group whose only intended voter is on `node`, and that has a learner on another node in
/// `alive`: two commands, to be proposed together. They make that learner the voter, and the
/// replica on `node` a learner.
#[must_use]
pub fn move_votes(catalogue: &Catalogue, node: NodeId, alive: &BTreeSet<NodeId>) -> Vec<[MetaCommand; 2]> {
    let moved = catalogue.groups().filter_map(|(group, placement)| {
        let (own, _) = placement.on(node)?;
        let learner = |other: &NodeId| *other != node && alive.contains(other);
        let mut learners = placement.wanted().filter(|(_, replica)| replica.want == WantedRole::Learner);
        let (_, to) = learners.find(|(_, replica)| learner(&replica.node))?;
        let place = |node, want| MetaCommand::PlaceReplica { group, node, want };
        let moves = [place(to.node, WantedRole::Voter), place(node, WantedRole::Learner)];
        placement.is_last_voter(own).then_some(moves)
    });
    moved.collect()
}
