//! Which proposals share a round, and their order in it.

use bytes::Bytes;
use raft::eraftpb::MessageType;
use tidelog_wire::lengths::narrow;

use super::super::{Input, Proposal, Token};
use super::cluster::{Cluster, GROUP};

/// Three nodes whose disks wait for the test, and their leader. It has sent "first", and "a" to "c" wait.
fn behind_a_round() -> (Cluster, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.auto_persist = false;
    (0..).zip(["first", "a", "b", "c"]).for_each(|(token, text)| cluster.propose(leader, token, text));
    assert_eq!(deliver_appends(&mut cluster), [1, 1]);
    (cluster, leader)
}

/// Delivers all messages. Returns the number of entries in each append that was on its way.
fn deliver_appends(cluster: &mut Cluster) -> Vec<usize> {
    let sent = cluster.wire.iter().map(|(_, outgoing)| &outgoing.message);
    let appends = sent.filter(|message| message.get_msg_type() == MessageType::MsgAppend);
    let entries = appends.map(|message| message.entries.len()).collect();
    cluster.settle();
    entries
}

#[test]
fn proposals_that_arrive_during_a_sync_share_a_message_and_do_not_wait_for_the_followers() {
    let (mut cluster, leader) = behind_a_round();
    cluster.persist(leader);
    assert_eq!(deliver_appends(&mut cluster), [3, 3]);
}

#[test]
fn a_leader_whose_disk_hangs_commits_the_next_round_with_its_followers() {
    let (mut cluster, leader) = behind_a_round();
    while (0..3).any(|node| node != leader && cluster.persist(node)) {
        cluster.settle();
    }
    assert_eq!(cluster.texts((leader + 1) % 3), ["first", "a", "b", "c"]);
}

#[test]
fn a_large_proposal_waits_for_no_round() {
    let (mut cluster, leader) = behind_a_round();
    cluster.propose(leader, 9, &"y".repeat(narrow(cluster.limits.round_bytes)));
    assert_eq!(deliver_appends(&mut cluster), [4, 4]);
}

/// A client with `acks=0` would never learn of their refusal.
#[test]
fn a_transfer_of_leadership_refuses_no_proposal_that_waits() {
    let (mut cluster, leader) = behind_a_round();
    cluster.input(leader, Input::TransferLeader { group: GROUP, to: None });
    cluster.auto_persist = true;
    cluster.run_until("another leader", |cluster| cluster.leader().is_some_and(|now| now != leader));
    assert_eq!(cluster.texts(cluster.leader().unwrap()), ["first", "a", "b", "c"]);
}

#[test]
fn appends_are_sorted_by_log_but_pass_no_append_to_their_log_and_no_other_command() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let propose = |(token, text): (u64, &'static str)| {
        let context = text.split_once(' ').map_or(text, |(log, _)| log);
        let entry = Proposal { context: Bytes::from(context), data: Bytes::from(text) };
        Input::Propose { group: GROUP, token: Token(token), entry }
    };
    let texts = ["2 z", "1 y", "2 x", "1 w", "trim", "2 v", "1 u"];
    cluster.round(leader, (0..).zip(texts).map(propose).collect());
    cluster.settle();
    assert_eq!(cluster.texts(leader), ["1 y", "1 w", "2 z", "2 x", "trim", "1 u", "2 v"]);
    assert!((0..).zip(texts).all(|(token, text)| cluster.acked[&Token(token)].1 == text));
}
