//! Bytes in flight to a follower.

use raft::eraftpb::MessageType;
use tidelog_wire::ids::NodeId;

use super::cluster::Cluster;
use crate::core::{Input, OutgoingMessage};

const INFLIGHT_BYTES: u64 = 8_000;

/// Three nodes with small limits, their leader and a follower.
fn cluster() -> (Cluster, usize, usize) {
    let mut cluster = Cluster::new(3, 7);
    cluster.limits.message_bytes_max = 1_000;
    cluster.limits.inflight_bytes_max = INFLIGHT_BYTES;
    for node in 0..3 {
        cluster.crash(node);
        cluster.start(node);
    }

    let leader = cluster.elect();
    cluster.settle();
    (cluster, leader, (leader + 1) % 3)
}

/// Appends 200 entries of nearly a message, one in each tick. The disk of `slow` finishes nothing meanwhile.
fn append_beside(cluster: &mut Cluster, leader: usize, slow: usize) {
    cluster.auto_persist = false;
    for token in 0..200 {
        cluster.propose(leader, token, &"y".repeat(900));
        cluster.tick_all();
        cluster.settle();
        while (0..3).any(|node| node != slow && cluster.persist(node)) {
            cluster.settle();
        }
    }

    cluster.auto_persist = true;
    assert_eq!(cluster.acked.len(), 200, "a slow follower delays no append");
}

/// Regression: a follower with a slow disk got large batches as fast as the other two nodes wrote them, and used 383 MiB.
/// A limit of messages alone does not help: raft-rs 0.7 sends one more for each heartbeat response.
#[test]
fn a_follower_with_a_slow_disk_gets_only_what_may_be_in_flight() {
    let (mut cluster, leader, slow) = cluster();
    append_beside(&mut cluster, leader, slow);
    let held = cluster.status(slow).tail_bytes;
    assert!((INFLIGHT_BYTES / 2..=INFLIGHT_BYTES).contains(&held), "{held}");
    while cluster.persist(slow) {}
    cluster.run_until("it has everything", |cluster| cluster.texts(slow).len() == 200);
    assert_eq!(cluster.refusals, []);
}

#[test]
fn a_follower_at_the_limit_continues_after_its_responses_were_lost() {
    let (mut cluster, leader, slow) = cluster();
    append_beside(&mut cluster, leader, slow);
    while cluster.persist(slow) {}
    cluster.wire.clear();
    cluster.run_until("it has everything", |cluster| cluster.texts(slow).len() == 200);
}

#[test]
fn a_follower_at_the_limit_continues_after_its_appends_were_lost() {
    let (mut cluster, leader, away) = cluster();
    cluster.isolate(away, true);
    for token in 0..50 {
        cluster.propose(leader, token, &"y".repeat(900));
        cluster.settle();
    }
    cluster.isolate(away, false);
    cluster.run_until("it has everything", |cluster| cluster.texts(away).len() == 50);
}

/// Regression: raft-rs 0.7 repeats an unanswered probe with each heartbeat response. Behind a slow link, these copies of one
/// message filled the queue of a returning follower.
#[test]
fn a_probe_on_a_slow_link_is_sent_once_and_repeated_only_if_it_was_lost() {
    for is_lost in [false, true] {
        let (mut cluster, leader, away) = cluster();
        let node = NodeId(u64::try_from(away).unwrap());
        cluster.crash(away);
        cluster.input(leader, Input::PeerDown { node });
        for token in 0..50 {
            cluster.propose(leader, token, &"y".repeat(900));
            cluster.settle();
        }
        cluster.start(away);

        let is_slow =
            |sent: &OutgoingMessage| sent.to == node && sent.message.get_msg_type() == MessageType::MsgAppend;
        for _ in 0..100 {
            cluster.tick_all();
            while let Some(place) = cluster.wire.iter().position(|(_, sent)| !is_slow(sent)) {
                cluster.deliver(place);
            }
        }

        let with_entries = cluster.wire.iter().filter(|(_, sent)| !sent.message.entries.is_empty()).count();
        assert!(with_entries <= 1, "{with_entries} probes wait for the link");

        if is_lost {
            cluster.wire.clear();
        }
        cluster.run_until("it has everything", |cluster| cluster.texts(away).len() == 50);
    }
}

/// Small appends to a distant follower need many messages in flight. Bytes that arrive together must not use them all.
#[test]
fn the_limit_counts_bytes_and_not_messages() {
    for (entry_bytes, expected) in [(1, 60), (900, 8)] {
        let (mut cluster, leader, _) = cluster();
        for token in 0..60 {
            cluster.propose(leader, token, &"y".repeat(entry_bytes));
        }

        let sent = cluster.wire.iter().map(|(_, outgoing)| &outgoing.message);
        let appends = sent.filter(|message| message.get_msg_type() == MessageType::MsgAppend);
        assert_eq!(appends.count(), 2 * expected);
    }
}
