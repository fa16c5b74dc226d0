//! Faults of one node: a pause, a slow disk, links that work in one direction only, a return.

use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_testkit::sized;

use super::super::*;
use super::cluster::{Cluster, GROUP};
use super::members::node;

/// Three voters: the cluster, its leader, the other two.
fn three(seed: u64) -> (Cluster, usize, [usize; 2]) {
    let (mut cluster, leader) = Cluster::with_leader(3, seed);
    cluster.settle();
    (cluster, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

/// One tick for `nodes`. Messages between them are delivered, messages to others go to `kept`.
fn pass(
    cluster: &mut Cluster,
    nodes: &[usize],
    kept: &mut Vec<(tidelog_wire::ids::NodeId, OutgoingMessage)>,
) {
    for at in nodes {
        cluster.input(*at, Input::Tick);
    }
    while let Some((from, outgoing)) = cluster.wire.pop_front() {
        if nodes.iter().any(|at| node(*at) == outgoing.to) {
            cluster.deliver_to(from, outgoing);
        } else {
            kept.push((from, outgoing));
        }
    }
}

/// A paused process (SIGSTOP) keeps its connections, and finds all waiting messages when it
/// resumes. It still believes that it leads then, but its requests must fail.
#[test]
fn a_paused_leader_is_replaced_and_steps_down_when_it_goes_on() {
    for seed in 0..10 {
        let (mut cluster, paused, others) = three(seed);
        let mut kept = Vec::new();
        let mut ticks = 0;
        while !others.iter().any(|at| cluster.status(*at).serves) {
            pass(&mut cluster, &others, &mut kept);
            ticks += 1;
            assert!(ticks < 200, "nobody took over");
        }

        let next = cluster.leader().unwrap();
        cluster.propose(next, 1, "meanwhile");
        pass(&mut cluster, &others, &mut kept);
        assert!(cluster.acked.contains_key(&Token(1)));

        // It resumes, and takes the messages of its clients first, then those of its peers.
        cluster.propose(paused, 2, "too late");
        cluster.input(paused, Input::ReadIndex { group: GROUP, token: Token(3) });
        for (from, outgoing) in kept {
            cluster.deliver_to(from, outgoing);
        }

        cluster.run_until("it follows", |cluster| cluster.status(paused).leader == Some(node(next)));
        cluster.run_until("all have the same", |cluster| (0..3).all(|at| cluster.texts(at) == ["meanwhile"]));
        assert_eq!(cluster.leader(), Some(next), "it disturbs nobody");
        assert_eq!(cluster.replies[&Token(2)], Answer::Failed(ProposeError::Superseded { group: GROUP }));
        assert!(!matches!(cluster.replies.get(&Token(3)), Some(Answer::ReadIndex(_))), "a stale read");
    }
}

/// Regression: a replica that restarted within a running node counted its reads from 0 again. The
/// leader confused the first one with an older, unanswered read, and answered with the old commit
/// index.
#[test]
fn a_read_of_a_restarted_replica_is_not_confused_with_an_older_one() {
    let (mut cluster, leader, [follower, _]) = three(7);
    cluster.input(follower, Input::ReadIndex { group: GROUP, token: Token(1) });
    cluster.deliver(0);
    // The leader asks for a quorum, and all its messages are lost.
    cluster.wire.clear();
    cluster.restart_replica(follower);
    cluster.propose(leader, 2, "acknowledged since");
    cluster.settle();
    cluster.input(follower, Input::ReadIndex { group: GROUP, token: Token(3) });
    cluster.run_until("the read is answered", |cluster| cluster.replies.contains_key(&Token(3)));

    let acknowledged = cluster.acked[&Token(2)].0;
    let answer = cluster.replies[&Token(3)];
    assert!(matches!(answer, Answer::ReadIndex(index) if index.get() >= acknowledged), "{answer:?}");
}

#[test]
fn repeated_numbers_of_reads_are_caught() {
    assert_caught(Defect::RepeatReadNumbers, a_read_of_a_restarted_replica_is_not_confused_with_an_older_one);
}

#[test]
fn a_slow_disk_on_a_follower_delays_no_acknowledgement() {
    let (mut cluster, leader, [fast, slow]) = three(7);
    cluster.auto_persist = false;
    for token in 1..=20 {
        cluster.propose(leader, token, "record");
        cluster.settle();
        for at in [leader, fast] {
            while cluster.persist(at) {}
        }
        cluster.settle();
        while cluster.persist(leader) {}
        assert!(cluster.acked.contains_key(&Token(token)), "{token} waits for the disk of node {slow}");
    }

    assert_eq!(cluster.leader(), Some(leader));
    assert!(!cluster.machines[slow].persists.is_empty(), "it has none of them yet");
}

/// Each link may fail in one direction. In every case records are acknowledged, and elections end.
#[test]
fn any_one_way_partition_settles() {
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        for seed in 0..sized(1, 5) {
            let (mut cluster, _, _) = three(seed);
            cluster.cut.insert((node(from), node(to)));
            let mut token = 0;
            let mut terms = Vec::new();
            for _ in 0..600 {
                cluster.tick_all();
                cluster.settle();
                if let Some(leader) = cluster.leader() {
                    token += 1;
                    cluster.propose(leader, token, "record");
                    cluster.settle();
                }
                terms.push((0..3).map(|at| cluster.status(at).term).max());
            }

            assert!(
                cluster.acked.contains_key(&Token(token)),
                "{from} to {to}, seed {seed}: the last is not"
            );
            assert_eq!(terms[300], terms[599], "{from} to {to}, seed {seed}: elections go on");
        }
    }
}

/// A leader that can send but not receive must not prevent the election of another one.
#[test]
fn a_leader_that_hears_nobody_steps_down_and_another_is_elected() {
    for seed in 0..10 {
        let (mut cluster, deaf, others) = three(seed);
        cluster.cut.extend(others.map(|other| (node(other), node(deaf))));
        cluster.run_until("another leads", |cluster| cluster.leader().is_some_and(|leader| leader != deaf));
        let next = cluster.leader().unwrap();
        cluster.propose(next, 1, "heard");
        cluster.settle();
        assert!(cluster.acked.contains_key(&Token(1)));
    }
}

/// An isolated node campaigns all the time. After its return no term rises and no record waits.
#[test]
fn an_isolated_node_that_returns_disrupts_nobody() {
    for seed in 0..10 {
        let (mut cluster, leader, [away, _]) = three(seed);
        cluster.isolate(away, true);
        cluster.run_for(500);

        let term = cluster.status(leader).term;
        cluster.isolate(away, false);
        for token in 0..100 {
            cluster.propose(leader, token, "record");
            cluster.settle();
            assert!(cluster.acked.contains_key(&Token(token)), "record {token}, seed {seed}");
            cluster.tick_all();
        }

        cluster.run_until("it has caught up", |cluster| cluster.texts(away).len() == 100);
        assert_eq!((cluster.leader(), cluster.status(leader).term), (Some(leader), term));
    }
}

/// A write takes `of_leader` ticks on the first leader, and `of_others` on the other nodes, which finish none before the tick
/// `others_from`. Returns whether the leader changes.
fn leader_changes(of_leader: usize, of_others: usize, others_from: usize) -> bool {
    leader_changes_with(1, |begun| begun + of_leader, |begun| others_from.max(begun + of_others))
}

/// Proposes a record every `interval` of 300 ticks, and returns whether the leader changes. The functions give the tick at
/// which a write ends, from the one at which it began.
fn leader_changes_with(
    interval: usize,
    on_leader: impl Fn(usize) -> usize,
    on_others: impl Fn(usize) -> usize,
) -> bool {
    let (mut cluster, leader, _) = three(7);
    cluster.auto_persist = false;
    // For each node, the tick at which each of its writes began.
    let mut begun = [(); 3].map(|()| std::collections::VecDeque::new());
    for (tick, token) in (0..300).enumerate() {
        if tick % interval == 0 {
            cluster.propose(leader, token, "record");
        }

        for (at, begun) in begun.iter_mut().enumerate() {
            cluster.settle();
            begun.resize(cluster.machines[at].persists.len(), tick);
            let end = |since| if at == leader { on_leader(since) } else { on_others(since) };
            while begun.pop_front_if(|since| end(*since) <= tick).is_some() {
                cluster.persist(at);
            }
        }

        cluster.settle();
        cluster.tick_all();
        if cluster.leader() != Some(leader) {
            return true;
        }
    }
    false
}

/// Regression: three nodes shared a disk that took 600 ms for each write under load. The leader was a little later than the
/// others, and stepped down. Its producers got errors.
#[test]
fn a_leader_stays_if_the_other_disks_are_busy_too() {
    assert!(!leader_changes(26, 22, 0));
    assert!(!leader_changes(30, 8, 0));
}

#[test]
fn a_leader_steps_down_if_each_write_takes_much_longer_than_on_the_others() {
    assert!(leader_changes(30, 0, 0));
    assert!(leader_changes(80, 8, 0));
}

/// The others may be late because one of them was down. That is no reason to wait four times as long for a disk that hangs.
#[test]
fn a_leader_whose_disk_hangs_steps_down_soon_after_a_late_commit() {
    assert!(leader_changes(1_000, 0, 120));
}

/// A disk that finishes nothing in the first `stalled` ticks of each `period`.
fn stalling(stalled: usize, period: usize) -> impl Fn(usize) -> usize {
    move |begun| begun.max(begun / period * period + stalled)
}

/// Regression: three nodes shared a busy disk. One sync of the leader took a second while those of the others ended, and
/// it stepped down. Its producers got errors.
#[test]
fn a_leader_stays_if_its_disk_stalls_now_and_then() {
    assert!(!leader_changes_with(1, stalling(48, 100), |begun| begun + 2));
    assert!(!leader_changes_with(1, stalling(100, 300), |begun| begun));
}

#[test]
fn a_leader_steps_down_if_its_disk_stalls_most_of_the_time() {
    assert!(leader_changes_with(1, stalling(70, 75), |begun| begun));
}

/// A pause of the producer does not show that the disk is fast again.
#[test]
fn a_leader_steps_down_if_its_writes_are_rare_and_all_slow() {
    assert!(leader_changes_with(65, |begun| begun + 35, |begun| begun));
}
