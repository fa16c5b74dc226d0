//! Clusters that lost all copies of a group, and the maximum number of nodes.

use super::command::NodeRecord;
use super::nodes;
use crate::channels::NewChannel;
use crate::command::MetaCommand;
use crate::machine::catalogue::tests::{catalogue, create, creation, node};
use crate::outcome::{Outcome, Refusal};
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex};

fn joined(number: u64, incarnation: u128) -> MetaCommand {
    let MetaCommand::RegisterNode(record) = node(1, incarnation) else { unreachable!() };
    MetaCommand::JoinNode(NodeRecord { node: NodeId(number), ..record })
}

/// Past bug: channels with one copy on a lost disk are lost. But new channels were still placed in
/// their groups, and waited for a leader forever.
#[test]
fn nothing_is_placed_on_a_group_that_lost_its_last_copy() {
    let mut catalogue = catalogue();
    catalogue.apply(node(5, 1));
    let with = |number: u32| NewChannel { replicas: Some(1), ..creation(&format!("one-{number}"), 1) };
    create(&mut catalogue, with(0)).unwrap();
    for group in 5..=7 {
        let group = GroupId(group);
        let voters = catalogue.group(group).unwrap().genesis.iter().map(|(id, _)| *id).collect();
        let members = [voters, Vec::new(), Vec::new()];
        catalogue.report_members(group, RaftIndex(9), members).unwrap();
    }

    assert_eq!(catalogue.apply(joined(1, 2)), Outcome::NodeRegistered);
    let died: Vec<GroupId> =
        catalogue.data_groups().filter(|group| catalogue.is_group_lost(*group)).collect();
    assert_eq!(died.len(), 1);
    for number in 1..20 {
        create(&mut catalogue, with(number)).unwrap();
        assert!(!catalogue.channel(&format!("one-{number}")).unwrap().groups.contains(&died[0]));
    }
}

#[test]
fn a_channel_on_a_lost_group_is_caught() {
    assert_caught(Defect::PlaceOnLostGroup, nothing_is_placed_on_a_group_that_lost_its_last_copy);
}

/// Past bug: the meta group has a replica on every node and at most 64 members. One more node was
/// accepted, and its join never finished.
#[test]
fn no_more_nodes_join_than_the_meta_group_can_have() {
    let mut catalogue = catalogue();
    for number in 3..63 {
        assert_eq!(catalogue.apply(joined(number, 100 + u128::from(number))), Outcome::NodeRegistered);
    }

    let max = nodes::NODES_AT_A_TIME_MAX;
    assert_eq!(catalogue.apply(joined(63, 700)), Outcome::Refused(Refusal::TooManyNodes { max }));
    assert_eq!(
        catalogue.apply(joined(62, 701)),
        Outcome::NodeRegistered,
        "a node that lost its disk may rejoin"
    );
}
