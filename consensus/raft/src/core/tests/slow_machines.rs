//! Elections and transfers while disks or processes are slow.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};
use tidelog_wire::lengths::wide;

use super::super::*;
use super::cluster::{Cluster, GROUP};
use super::members::node;

/// Disks that write all waiting persists together, and take so many ticks for that.
struct Disks<const NODES: usize> {
    ticks: [usize; NODES],
    /// For each node, one item for each remaining tick of its write. The last one has the number of persists.
    writing: [VecDeque<usize>; NODES],
}

impl<const NODES: usize> Disks<NODES> {
    fn of(cluster: &mut Cluster, ticks: [usize; NODES]) -> Self {
        cluster.settle();
        cluster.auto_persist = false;
        Self { ticks, writing: ticks.map(|_| VecDeque::new()) }
    }

    fn tick(&mut self, cluster: &mut Cluster) {
        for (at, writing) in self.writing.iter_mut().enumerate() {
            let waiting = cluster.machines[at].persists.len();
            if writing.is_empty() && waiting > 0 {
                writing.resize(self.ticks[at], 0);
                writing.push_back(waiting);
            }
            for _ in 0..writing.pop_front().unwrap_or(0) {
                cluster.persist(at);
            }
            cluster.settle();
        }
        cluster.run_for(1);
    }

    /// The ticks until a leader serves, or `None` after a minute.
    fn elect(&mut self, cluster: &mut Cluster) -> Option<usize> {
        (0..2_400).find(|_| {
            self.tick(cluster);
            cluster.leader().is_some()
        })
    }
}

fn kill(cluster: &mut Cluster, leader: usize) {
    cluster.crash(leader);
    for other in 0..cluster.machines.len() {
        cluster.input(other, Input::PeerEnded { node: node(leader) });
    }
}

fn election_ticks(cluster: &Cluster, at: usize) -> u32 {
    cluster.machines[at].core.as_ref().unwrap().election_ticks()
}

/// Regression: a vote needs one write of the candidate and one of the voter. If these took longer than the timeout, each
/// campaign ended before its vote arrived.
#[test]
fn an_election_on_slow_disks_takes_a_few_writes() {
    let mut split_votes = 0;
    for (seed, write) in (0..30).zip([16, 40, 80].into_iter().cycle()) {
        let (mut cluster, leader) = Cluster::with_leader(3, seed);
        let mut disks = Disks::of(&mut cluster, [write; 3]);
        let before = cluster.status(leader).term.get();
        kill(&mut cluster, leader);

        let ticks = disks.elect(&mut cluster).expect("no leader");
        let term = cluster.status(cluster.leader().unwrap()).term.get();
        let campaigns = usize::try_from(term - before).unwrap();
        assert!(
            ticks < 5 * write * campaigns,
            "seed {seed}: {ticks} ticks, {campaigns} campaigns, writes of {write}"
        );
        split_votes += campaigns - 1;
    }
    // Two voters that campaign in the same tick split the votes, on fast disks too.
    assert!(split_votes < 15, "{split_votes}");
}

/// Kills the leader while half of its followers lack an entry, and need `write` ticks for each write. So only a node with a
/// fast disk can win, and it needs a slow voter. Returns the ticks until it serves.
fn ticks_to_elect_with_slow_voters<const NODES: usize>(seed: u64, write: usize) -> Option<usize> {
    let (mut cluster, leader) = Cluster::with_leader(wide(NODES), seed);
    let slow: Vec<usize> = (1..=NODES / 2).map(|next| (leader + next) % NODES).collect();
    slow.iter().for_each(|at| cluster.isolate(*at, true));
    cluster.propose(leader, 1, "the slow voters lack this");

    let writes: [usize; NODES] = std::array::from_fn(|at| if slow.contains(&at) { write } else { 0 });
    let mut disks = Disks::of(&mut cluster, writes);
    kill(&mut cluster, leader);
    slow.iter().for_each(|at| cluster.isolate(*at, false));

    let ticks = disks.elect(&mut cluster)?;

    let elected = cluster.leader().unwrap();
    assert_eq!(election_ticks(&cluster, elected), Ticks::default().election_min, "the long waits have ended");
    Some(ticks)
}

/// The voter writes twice for its votes, and twice for the entries.
///
/// Regression: one follower needed 5 s for a write, and the election took two minutes. The fast candidate gave up many
/// campaigns before its timeout was long enough, and each of them cost the voter a write.
#[test]
fn a_candidate_waits_for_a_voter_whose_vote_has_come_too_late() {
    for (seed, write) in (0..12).zip([40, 80, 240].into_iter().cycle()) {
        let ticks = ticks_to_elect_with_slow_voters::<3>(seed, write);
        assert!(ticks.is_some_and(|ticks| ticks < 5 * write), "seed {seed}: {ticks:?}, writes of {write}");
    }
}

/// The fast node that has voted for the other one times out, and asks for pre-votes while the slow voters write.
#[test]
fn two_fast_candidates_do_not_take_turns_for_ever_while_the_voters_are_slow() {
    for (seed, write) in (0..12).zip([40, 80, 240].into_iter().cycle()) {
        let ticks = ticks_to_elect_with_slow_voters::<5>(seed, write);
        assert!(ticks.is_some_and(|ticks| ticks < 8 * write), "seed {seed}: {ticks:?}, writes of {write}");
    }
}

/// Returns a cluster without a leader, a candidate that waits because of a late vote, and its voter. The voter has no request yet.
fn candidate_after_late_vote() -> (Cluster, usize, usize) {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let candidate = (leader + 1) % 3;
    let voter = (leader + 2) % 3;
    cluster.isolate(voter, true);
    cluster.propose(leader, 1, "the voter lacks this");
    cluster.settle();
    cluster.auto_persist = false;
    kill(&mut cluster, leader);
    cluster.isolate(voter, false);
    cluster.run_until("the first campaign", |cluster| cluster.status(candidate).role == Role::Candidate);

    for _ in 0..240 {
        while cluster.persist(candidate) {}
        cluster.run_for(1);
    }

    cluster.auto_persist = true;
    while cluster.persist(voter) {}
    cluster.cut.insert((node(candidate), node(voter)));
    cluster.settle();
    cluster.cut.clear();
    assert_eq!(cluster.status(candidate).role, Role::Candidate);
    assert!(election_ticks(&cluster, candidate) > 2 * 240);
    (cluster, candidate, voter)
}

/// Otherwise a voter that was only paused would make the next lost request or split vote cost 20 s.
#[test]
fn a_candidate_stops_waiting_for_a_late_voter_that_refuses_quickly_or_loses_its_connection() {
    for is_refused in [true, false] {
        let (mut cluster, candidate, voter) = candidate_after_late_vote();
        if is_refused {
            let mut refusal = Message::default();
            refusal.set_msg_type(MessageType::MsgRequestVoteResponse);
            refusal.from = cluster.status(voter).replica.get();
            refusal.to = cluster.status(candidate).replica.get();
            refusal.term = cluster.status(candidate).term.get();
            refusal.reject = true;
            let message = Box::new(refusal);
            cluster.input(candidate, Input::Message { from: node(voter), group: GROUP, message });
        } else {
            cluster.input(candidate, Input::PeerDown { node: node(voter) });
        }

        cluster.run_for(100);
        assert_eq!(cluster.leader(), Some(candidate), "refused: {is_refused}");
    }
}

/// Pre-votes succeed, so each timeout begins a term. Without a back-off, that would be about a hundred terms in a minute.
#[test]
fn candidates_back_off_while_their_votes_get_lost() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let survivor = (leader + 1) % 3;
    let before = cluster.status(survivor).term.get();
    kill(&mut cluster, leader);

    let mut longest = 0;
    for _ in 0..2_400 {
        cluster.tick_all();
        while let Some((from, outgoing)) = cluster.wire.pop_front() {
            if outgoing.message.get_msg_type() != MessageType::MsgRequestVote {
                cluster.deliver_to(from, outgoing);
            }
        }
        longest = longest.max(election_ticks(&cluster, survivor));
    }

    let terms = cluster.status(survivor).term.get() - before;
    assert!(terms < 50, "{terms} terms");
    assert_eq!(longest, Ticks::default().campaign_max);

    let elected = cluster.elect();
    assert_eq!(election_ticks(&cluster, elected), Ticks::default().election_min, "the back-off has ended");
}

/// Only the write of the vote shows how fast the disks are now.
#[test]
fn an_earlier_slow_write_delays_no_election() {
    for seed in 0..40 {
        let (mut cluster, leader) = Cluster::with_leader(3, seed);
        let mut disks = Disks::of(&mut cluster, [80; 3]);
        cluster.propose(leader, 1, "slow");
        (0..90).for_each(|_| disks.tick(&mut cluster));
        disks.ticks = [0; 3];
        kill(&mut cluster, leader);
        let ticks = disks.elect(&mut cluster);
        assert!(ticks.is_some_and(|ticks| ticks < 40), "seed {seed}: {ticks:?}");
    }
}

/// The ticks until a leader steps down that hears nobody any more, after long round trips to so many of its two followers.
fn ticks_to_step_down(slow: usize) -> u32 {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.settle();
    for follower in (1..=slow).map(|next| node((leader + next) % 3)) {
        cluster.round(leader, vec![Input::Delayed(Delay::RoundTrip { node: follower, ticks: 1_000 }); 2]);
    }

    cluster.isolate(leader, true);
    cluster.propose(leader, 1, "keeps it awake");
    let stepped_down = (0..1_000).find(|_| {
        cluster.run_for(1);
        cluster.status(leader).role != Role::Leader
    });
    stepped_down.unwrap()
}

#[test]
fn a_leader_waits_only_for_the_followers_that_its_quorum_needs() {
    let ticks = Ticks::default();
    assert!(ticks_to_step_down(1) <= 2 * ticks.election_min);
    assert!((ticks.silence_max..=2 * ticks.silence_max).contains(&ticks_to_step_down(2)));
}

/// So the return of a majority is followed by an election at once.
#[test]
fn a_replica_that_reaches_nobody_does_not_back_off() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.isolate(leader, true);
    cluster.run_for(500);
    assert_eq!(cluster.status(leader).role, Role::PreCandidate);
    assert_eq!(election_ticks(&cluster, leader), Ticks::default().election_min);
}

/// Regression: the leader gave the transfer up while the target wrote its vote, and took new entries. Then it refused its
/// vote, because the target lacked them.
#[test]
fn a_transfer_on_slow_disks_reaches_its_target() {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    let target = (leader + 1) % 3;
    let mut disks = Disks::of(&mut cluster, [40; 3]);
    let term = cluster.status(leader).term;
    for token in 0..500 {
        cluster.propose(leader, token, "record");
        if token == 100 {
            cluster.input(leader, Input::TransferLeader { group: GROUP, to: Some(node(target)) });
        }
        disks.tick(&mut cluster);
    }

    assert_eq!(cluster.leader(), Some(target));
    assert_eq!(cluster.status(target).term.get(), term.get() + 1);
}

/// The ticks until the followers replace a leader that has often been slow, and is silent after `loss`.
fn ticks_to_replace_slow_leader(loss: impl Fn(usize) -> Input) -> u32 {
    let (mut cluster, leader) = Cluster::with_leader(3, 7);
    cluster.settle();
    cluster.crash(leader);

    let slow = Input::Delayed(Delay::RoundTrip { node: node(leader), ticks: 1_000 });
    for other in 0..3 {
        cluster.round(other, vec![slow.clone(), slow.clone(), loss(leader)]);
    }

    let replaced = (0..1_000).find(|_| {
        cluster.run_for(1);
        cluster.leader().is_some()
    });
    replaced.unwrap()
}

#[test]
fn a_slow_leader_gets_time_to_connect_again_unless_its_process_has_ended() {
    let ticks = Ticks::default();
    let silent = ticks_to_replace_slow_leader(|leader| Input::PeerDown { node: node(leader) });
    assert!((ticks.silence_max - ticks.election_min..=2 * ticks.silence_max).contains(&silent), "{silent}");
    let ended = ticks_to_replace_slow_leader(|leader| Input::PeerEnded { node: node(leader) });
    assert!(ended < ticks.election_min, "{ended}");
}
