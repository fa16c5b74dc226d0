//! Hibernated groups: when they hibernate, what wakes them, and that nothing is lost.

use raft::eraftpb::MessageType;
use tidelog_wire::ids::{NodeId, ReplicaId};

use super::super::*;
use super::cluster::{Cluster, GROUP};
use super::members::{adds, node, with_learner};

fn asleep(cluster: &Cluster) -> bool {
    cluster
        .machines
        .iter()
        .flat_map(|machine| &machine.core)
        .all(|core| core.status(GROUP).is_some_and(|status| status.hibernated))
}

/// Three voters with a record, all hibernated.
fn sleeping() -> (Cluster, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.propose(leader, 1, "before");
    cluster.run_until("asleep", asleep);
    (cluster, leader)
}

#[test]
fn an_idle_group_hibernates_and_sends_nothing() {
    let (mut cluster, leader) = sleeping();
    let term = cluster.status(leader).term;
    cluster.wire.clear();
    for _ in 0..1_000 {
        cluster.tick_all();
        assert!(cluster.wire.is_empty(), "{:?}", cluster.wire);
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.status(leader).term, term);
}

#[test]
fn a_record_wakes_all_and_is_acknowledged_as_fast_as_ever() {
    let (mut cluster, leader) = sleeping();
    cluster.propose(leader, 2, "good morning");
    cluster.settle();
    assert!(cluster.acked.contains_key(&Token(2)), "no tick is needed");
    assert!((0..3).all(|node| !cluster.status(node).hibernated));
    cluster.run_until("asleep again", asleep);
    assert_eq!(cluster.texts(leader), ["before", "good morning"]);
}

#[test]
fn a_read_at_a_sleeping_follower_is_answered() {
    let (mut cluster, leader) = sleeping();
    let follower = (leader + 1) % 3;
    cluster.input(follower, Input::ReadIndex { group: GROUP, token: Token(3) });
    cluster.settle();
    assert!(matches!(cluster.replies[&Token(3)], Answer::ReadIndex(_)));
}

#[test]
fn a_hibernated_group_elects_a_leader_after_the_connection_to_the_old_one_is_lost() {
    let (mut cluster, leader) = sleeping();
    cluster.crash(leader);
    let followers: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    for follower in &followers {
        cluster.input(*follower, Input::PeerDown { node: node(leader) });
    }
    cluster.run_until("another leads", |cluster| cluster.leader().is_some());
}

/// Only one of two followers notices the lost connection. It has no quorum alone, so it must wake
/// the other one.
#[test]
fn one_follower_that_wakes_wakes_the_others() {
    let (mut cluster, leader) = sleeping();
    cluster.crash(leader);
    cluster.input((leader + 1) % 3, Input::PeerDown { node: node(leader) });
    cluster.run_until("another leads", |cluster| cluster.leader().is_some());
}

/// Regression: a learner restarted in a running node while its group was hibernated. No connection
/// was lost, and learners do not campaign, so no replica woke. The node knew no leader until the
/// next record.
#[test]
fn a_learner_restarted_in_a_hibernated_group_finds_its_leader() {
    let (mut cluster, leader) = with_learner();
    cluster.run_until("asleep", asleep);
    let term = cluster.status(leader).term;
    cluster.restart_replica(3);
    assert_eq!(cluster.status(3).leader, None);
    cluster.run_until("it knows its leader", |cluster| cluster.status(3).leader == Some(node(leader)));
    cluster.run_until("asleep again", asleep);
    assert_eq!((cluster.leader(), cluster.status(leader).term), (Some(leader), term), "nobody was deposed");
}

#[test]
fn a_leader_that_loses_a_follower_wakes_and_stays_awake_until_it_is_back() {
    let (mut cluster, leader) = sleeping();
    let lost = (leader + 1) % 3;
    cluster.crash(lost);
    cluster.input(leader, Input::PeerDown { node: node(lost) });
    for _ in 0..300 {
        cluster.tick_all();
        cluster.settle();
        assert!(!cluster.status(leader).hibernated);
    }

    cluster.start(lost);
    cluster.run_until("asleep again", asleep);
    assert_eq!(cluster.leader(), Some(leader), "nobody was deposed");
}

/// A follower that missed the proposal still waits for heartbeats. It must neither replace the
/// leader nor keep the group awake forever.
#[test]
fn a_follower_that_misses_the_proposal_to_hibernate_is_asked_again() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let deaf = node((leader + 1) % 3);
    let term = cluster.status(leader).term;
    let question = |to: NodeId| {
        move |(_, sent): &(NodeId, OutgoingMessage)| sent.to == to && !sent.message.context.is_empty()
    };
    cluster.propose(leader, 2, "awake");
    cluster.settle();

    let mut dropped = 0;
    for _ in 0..400 {
        cluster.tick_all();
        while let Some(next) = cluster.wire.front() {
            if dropped < 3 && question(deaf)(next) {
                cluster.wire.pop_front();
                dropped += 1;
            } else {
                cluster.deliver(0);
            }
        }
    }

    assert_eq!(dropped, 3);
    assert!(asleep(&cluster));
    assert_eq!((cluster.leader(), cluster.status(leader).term), (Some(leader), term));
}

/// A follower ignores a proposal from a replica that does not lead, or for a different log.
#[test]
fn only_the_leader_can_propose_hibernation_and_only_for_the_same_log() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.propose(leader, 1, "a record");
    cluster.settle();

    let follower = (leader + 1) % 3;
    let status = cluster.status(follower);
    let last = status.last.get();
    let id = |node: usize| u64::try_from(node).unwrap() + 1;
    let beat = |from: usize, index: u64| {
        let mut beat = raft::eraftpb::Message { from: id(from), to: id(follower), ..Default::default() };
        beat.set_msg_type(MessageType::MsgHeartbeat);
        beat.term = status.term.get();
        beat.commit = last;
        beat.context = [b"sleep1".as_slice(), &index.to_le_bytes()].concat().into();
        Input::Message { from: node(from), group: GROUP, message: Box::new(beat) }
    };

    cluster.input(follower, beat(leader, last - 1));
    cluster.input(follower, beat(leader, last + 1));
    assert!(!cluster.status(follower).hibernated);
    assert!(cluster.wire.iter().all(|(_, sent)| sent.message.context.is_empty()), "and none agrees");
    cluster.input(follower, beat(leader, last));
    assert!(cluster.status(follower).hibernated);
}

/// A removed replica that missed its removal requests votes all the time. That must not wake the
/// group.
#[test]
fn a_removed_replica_wakes_nobody() {
    let (mut cluster, leader) = sleeping();
    let gone = (leader + 1) % 3;
    cluster.isolate(gone, true);

    let id = ReplicaId(u64::try_from(gone).unwrap() + 1);
    let change = MemberChange { remove: vec![id], ..MemberChange::default() };
    cluster.change(leader, 2, change);

    let others: Vec<_> = (0..3).filter(|node| *node != gone).collect();
    cluster
        .run_until("the others sleep", |cluster| others.iter().all(|node| cluster.status(*node).hibernated));
    cluster.isolate(gone, false);
    cluster.input(gone, Input::PeerDown { node: node(leader) });

    for _ in 0..200 {
        cluster.input(gone, Input::Tick);
        cluster.settle();
        assert!(others.iter().all(|node| cluster.status(*node).hibernated));
    }
    assert!(!cluster.refusals.is_empty(), "it did ask");
}

#[test]
fn learners_sleep_too_and_a_change_of_members_wakes() {
    let mut cluster = Cluster::of_voters(4, 3, 7);
    cluster.auto_snapshots = true;
    let leader = cluster.elect();
    cluster.replace(3, ReplicaId(9));
    cluster.change(leader, 1, adds(ReplicaId(9), 3));
    cluster.run_until("all sleep", asleep);
    assert_eq!(cluster.status(3).role, Role::Learner);

    let change = MemberChange { promote: vec![ReplicaId(9)], ..MemberChange::default() };
    cluster.change(leader, 2, change);
    cluster.settle();
    assert!(cluster.status(leader).members.voters.contains(&ReplicaId(9)), "{:?}", cluster.replies);
}

/// The leader's disk is slow, the other disks are not.
#[test]
fn a_leader_with_a_slow_disk_transfers_leadership_once() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.settle();
    cluster.auto_persist = false;

    let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
    cluster.propose(leader, 1, "slow here");
    let mut leaders = vec![leader];
    for _ in 0..1_000 {
        cluster.tick_all();
        for _ in 0..20 {
            cluster.settle();
            for other in &others {
                while cluster.persist(*other) {}
            }
        }
        if let Some(now) = cluster.leader()
            && leaders.last() != Some(&now)
        {
            leaders.push(now);
        }
    }

    assert_eq!(leaders.len(), 2, "{leaders:?}");
    let now = cluster.leader().unwrap();
    cluster.propose(now, 2, "fast there");
    for _ in 0..20 {
        cluster.settle();
        for other in &others {
            while cluster.persist(*other) {}
        }
    }

    assert!(cluster.acked.contains_key(&Token(2)) && !cluster.acked.contains_key(&Token(1)));
    cluster.auto_persist = true;
    while cluster.persist(leader) {}
    cluster.run_until("the first is answered too", |cluster| cluster.acked.contains_key(&Token(1)));
}

/// Regression: the proposal overtook a heartbeat of the same tick, which then woke the followers of a hibernated leader.
/// So an idle group changed its leader again and again.
#[test]
fn an_idle_group_keeps_its_leader_if_messages_overtake_each_other() {
    for delay in 0..usize::try_from(Ticks::default().heartbeat).unwrap() {
        let (mut cluster, leader) = Cluster::with_leader(3, 7);
        cluster.run_for(delay);
        cluster.propose(leader, 1, "before");
        cluster.settle();

        let term = cluster.status(leader).term;
        for _ in 0..200 {
            cluster.tick_all();
            cluster.wire.make_contiguous().reverse();
            cluster.settle();
        }

        assert_eq!(cluster.status(leader).term, term);
        assert!(asleep(&cluster));
    }
}
