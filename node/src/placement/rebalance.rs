//! Dry run of the placement, as text. It applies the plan to a copy of the catalogue, and assumes
//! that every group carries out its intent at once.

use std::collections::BTreeSet;

use tidelog_state::cluster::Want;
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::plan::plan;

/// Maximum number of simulated steps.
const STEPS_MAX: usize = 4096;

/// The moves that the cluster will make, one per line, if the nodes stay as they are. Empty if the
/// cluster is balanced.
#[must_use]
pub fn rebalance(catalogue: &Catalogue, alive: &BTreeSet<NodeId>) -> Vec<String> {
    let mut ahead = catalogue.clone();
    let mut words = Vec::new();
    for _ in 0..STEPS_MAX {
        carry_out(&mut ahead, catalogue.next_group());
        let commands = plan(&ahead, alive);
        if commands.is_empty() {
            break;
        }
        for command in commands {
            words.extend(in_words(&ahead, &command));
            ahead.apply(command);
        }
    }
    words
}

/// Reports the intended members as actual ones, for each group that has ever reported and for each
/// group from `made` on. The plan creates the latter during the dry run.
fn carry_out(catalogue: &mut Catalogue, made: GroupId) {
    let reports: Vec<MetaCommand> = catalogue
        .groups()
        .filter_map(|(group, placement)| {
            let reported = placement.reported.as_ref().map(|reported| reported.index);
            let reported = reported.or_else(|| (group >= made).then_some(RaftIndex::ZERO))?;
            let of_kind = |kind: Want| -> Vec<ReplicaId> {
                placement.wanted().filter(|(_, replica)| replica.want == kind).map(|(id, _)| id).collect()
            };
            let index = RaftIndex(reported.get().saturating_add(1));
            let (voters, learners) = (of_kind(Want::Voter), of_kind(Want::Learner));
            Some(MetaCommand::ReportMembers { group, index, voters, outgoing: Vec::new(), learners })
        })
        .collect();
    for report in reports {
        catalogue.apply(report);
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "a plan has no other commands")]
fn in_words(catalogue: &Catalogue, command: &MetaCommand) -> Option<String> {
    let name = |group: &GroupId| {
        if *group == GroupId::META { "the meta group".to_owned() } else { format!("group {group}") }
    };
    match command {
        MetaCommand::PlaceReplica { group, node, want } => {
            let present = catalogue.group(*group).is_some_and(|placement| placement.on(*node).is_some());
            Some(match (want, present) {
                (Want::Voter, false) => format!("{}: add a voter on node {node}", name(group)),
                (Want::Voter, true) => {
                    format!("{}: promote the learner on node {node} to voter", name(group))
                }
                (Want::Learner, false) => format!("{}: add a learner on node {node}", name(group)),
                (Want::Learner | Want::Gone, _) => {
                    format!("{}: demote the voter on node {node} to learner", name(group))
                }
            })
        }
        MetaCommand::RetireReplica { group, replica } => {
            let node = catalogue.group(*group)?.replicas.get(replica)?.node;
            Some(format!("{}: remove the replica on node {node}", name(group)))
        }
        MetaCommand::ForgetNode { node } => Some(format!("remove the drained node {node} from the cluster")),
        MetaCommand::CreateGroup { group, nodes, .. } => {
            let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            Some(format!("group {group}: create it for new channels, on nodes {}", nodes.join(", ")))
        }
        _ => None,
    }
}
