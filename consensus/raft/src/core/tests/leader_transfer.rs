//! Leadership transfers: they need no timeout, and redirect proposals.

use super::super::*;
use super::cluster::{Cluster, GROUP, proposal};
use super::members::node;

#[test]
fn leadership_is_transferred_on_request() {
    let mut cluster = Cluster::new(3, 7);
    let old = cluster.elect();
    cluster.settle();

    let target = (old + 2) % 3;
    cluster.input(old, Input::TransferLeader { group: GROUP, to: Some(node(target)) });
    cluster.settle();
    assert_eq!(cluster.leader(), Some(target), "without waiting for any timeout");
    cluster.input(target, Input::TransferLeader { group: GROUP, to: None });
    cluster.settle();
    assert_ne!(cluster.leader(), Some(target), "anyone but itself");
}

/// Regression: a record that arrived together with the transfer request failed with `Busy`. Its
/// client then retried on a node that no longer led.
#[test]
fn proposals_during_a_leadership_transfer_are_redirected() {
    let mut cluster = Cluster::new(3, 7);
    let old = cluster.elect();
    cluster.settle();

    let propose = |token| Input::Propose { group: GROUP, token: Token(token), entry: proposal("late") };
    let transfer = Input::TransferLeader { group: GROUP, to: None };
    cluster.round(old, vec![propose(1), transfer, propose(2)]);
    for token in [Token(1), Token(2)] {
        let expected = Answer::Failed(ProposeError::NoLeader { group: GROUP });
        assert_eq!(cluster.replies[&token], expected, "{token:?}");
    }

    cluster.settle();
    assert!(cluster.leader().is_some_and(|leader| leader != old));
}

/// Regression: leadership was transferred to a lagging follower. raft took no proposals until the
/// follower had caught up or an election timeout had passed, again and again.
#[test]
fn a_lagging_transfer_target_blocks_no_writes() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let lagging = (leader + 1) % 3;
    cluster.isolate(lagging, true);
    cluster.propose(leader, 1, "it lacks this");
    cluster.run_until("a tick later", |cluster| cluster.acked.contains_key(&Token(1)));
    cluster.tick_all();

    let transfer = Input::TransferLeader { group: GROUP, to: Some(node(lagging)) };
    cluster.input(leader, transfer);
    for token in 2..12 {
        cluster.propose(leader, token, "taken as ever");
        cluster.settle();
        assert!(cluster.acked.contains_key(&Token(token)), "{:?}", cluster.replies);
        cluster.tick_all();
    }

    cluster.isolate(lagging, false);
    cluster.run_until("it leads", |cluster| cluster.leader() == Some(lagging));
    assert_eq!(cluster.texts(lagging).len(), 11);
}
