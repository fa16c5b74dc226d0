//! The election timer of a replica, with timeouts from our own seeded generator.
//!
//! Raft needs random election timeouts, so that candidates rarely split the votes (section 5.2 of the [Raft
//! paper](https://raft.github.io/raft.pdf)). raft-rs draws them from a thread-local generator, so the simulator
//! could not repeat a run. Therefore [`Timeouts::enforce`] overwrites raft's value after **every** call of raft
//! that may change it. It draws a new value whenever the term, role or leader has changed.
//!
//! If the connection to the leader is lost, a full timeout would only delay the failover. So
//! [`Timeouts::shorten`] makes the replica campaign within a few ticks. That disturbs no healthy leader,
//! because a pre-vote asks the other voters before any term increases. The first campaign may come before
//! another voter has noticed the loss, or may split the votes. So the next few campaigns follow as fast.
//!
//! raft's range of timeouts is fixed. To get a longer timeout, the timer skips ticks
//! ([`Timeouts::counts_tick`]). That stretches everything that raft counts with this timer: the wait for a
//! campaign and its random part, the time in which a follower refuses votes, a leader's check of its quorum,
//! and the limit of a transfer.
//!
//! Not here: how long a timeout is (`crate::core::delays`).

use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};

use crate::core::config::Ticks;
use crate::core::delays::Delays;

/// Term, role and leader for which the current timeout was drawn.
type ElectionState = (u64, StateRole, u64);

/// Draws and enforces the election timeout of one replica.
#[derive(Clone, Debug)]
pub(super) struct Timeouts {
    state: u64,
    min: usize,
    max: usize,
    current: usize,
    drawn_for: Option<ElectionState>,
    /// Number of further campaigns that do not wait for the full timeout.
    hurried: u32,
    /// Whether the current timeout is a shortened one. It is not stretched.
    is_shortened: bool,
    /// Campaigns with a full timeout since a leader was known. Pre-votes do not count, so an isolated replica does not back off.
    campaigns: u32,
    /// The part of a tick that the timer has not counted yet, as a share of the stretched timeout.
    uncounted: usize,
    disk_wait: DiskWait,
    /// `None` once a leader is known, or the connection to that voter is lost.
    late_vote: Option<LateVote>,
}

/// The last answer of a voter that has come too late for a campaign of this replica.
#[derive(Clone, Copy, Debug)]
struct LateVote {
    voter: u64,
    /// From the request to the answer.
    ticks: u32,
}

/// The ticks in which the timer has waited for disks.
#[derive(Clone, Copy, Debug, Default)]
struct DiskWait {
    /// Term, leader and transfer target. The wait begins again when they change.
    attempt: (u64, u64, Option<u64>),
    for_own_vote: u32,
    for_others: u32,
}

/// Limit of ticks between the loss of the leader's connection and a campaign.
const SHORTENED_TICKS: u64 = 6;
/// Steps of campaigns that follow each other as fast: pre-votes and votes. Two voters that draw from
/// [`SHORTENED_TICKS`] values split the votes in about one of six campaigns, so that six splits in a row are
/// as rare as one in 46,000 elections.
const HURRIED_STEPS: u32 = 10;

impl Timeouts {
    /// `salt` gives replicas with the same seed different timeouts.
    pub(super) fn new(seed: u64, salt: u64, ticks: &Ticks) -> Self {
        let min = usize::try_from(ticks.election_min).unwrap_or(usize::MAX);
        let max = usize::try_from(ticks.election_max).unwrap_or(usize::MAX);
        let state = seed ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self {
            state,
            min,
            max,
            current: min,
            drawn_for: None,
            hurried: 0,
            is_shortened: false,
            campaigns: 0,
            uncounted: 0,
            disk_wait: DiskWait::default(),
            late_vote: None,
        }
    }

    /// Sets raft's timeout to ours. Draws a new one if term, role or leader has changed.
    pub(super) fn enforce<S: Storage>(&mut self, raft: &mut Raft<S>) {
        let situation = (raft.term, raft.state, raft.leader_id);
        if self.drawn_for != Some(situation) {
            let span = u64::try_from(self.max.saturating_sub(self.min)).unwrap_or(0).saturating_add(1);
            let extra = usize::try_from(self.draw(span)).unwrap_or(0);
            self.current = self.min.saturating_add(extra);
            self.drawn_for = Some(situation);
            if !is_campaigning(raft) {
                self.hurried = 0;
            }
            if raft.leader_id != 0 {
                self.campaigns = 0;
                self.late_vote = None;
            } else if raft.state == StateRole::Candidate && self.hurried == 0 {
                self.campaigns = self.campaigns.saturating_add(1);
            }
        }

        self.is_shortened &= raft.election_elapsed > 0;
        raft.set_randomized_election_timeout(self.current);
        if self.hurried > 0 && is_campaigning(raft) && raft.election_elapsed == 0 {
            self.hurried = self.hurried.saturating_sub(1);
            self.hurry(raft);
        }
    }

    /// For a candidate, its failed campaigns since it last knew a leader. Otherwise 0.
    pub(super) fn failed_campaigns<S: Storage>(&self, raft: &Raft<S>) -> u32 {
        if raft.state == StateRole::Candidate { self.campaigns.saturating_sub(1) } else { 0 }
    }

    /// Measures a vote or a refusal that comes after this replica has given up its campaign, and each later one of that voter.
    /// So a quick refusal ends the wait. Call it before raft gets the `message`.
    pub(super) fn note_vote<S: Storage>(&mut self, raft: &Raft<S>, message: &Message) {
        if message.get_msg_type() != MessageType::MsgRequestVoteResponse || message.term != raft.term {
            return;
        }

        let was_late = self.late_vote.is_some_and(|late| late.voter == message.from);
        if was_late || raft.state == StateRole::PreCandidate {
            // Before the first tick of a term, the wait is still that of the previous one.
            let (waited_term, ..) = self.disk_wait.attempt;
            let ticks = if waited_term == raft.term { self.disk_wait.for_others } else { 0 };
            self.late_vote = Some(LateVote { voter: message.from, ticks });
        }
    }

    /// Ends the wait for `voter`, because its request may be lost. raft never repeats a request.
    pub(super) fn forget_late_vote_of(&mut self, voter: u64) {
        self.late_vote.take_if(|late| late.voter == voter);
    }

    /// For a candidate, the ticks that a late vote has taken. Otherwise 0.
    pub(super) fn late_vote<S: Storage>(&self, raft: &Raft<S>) -> u32 {
        self.late_vote.filter(|_| raft.state == StateRole::Candidate).map_or(0, |late| late.ticks)
    }

    /// Whether the timer stands still in this tick.
    ///
    /// In an election, it waits until this replica's term and vote are durable, because no message leaves before. The others
    /// then need a write like this one, or as long as a late vote has taken. In a transfer, the target needs writes like the
    /// last ones of this node.
    pub(super) fn waits_for_disks<S: Storage>(
        &mut self,
        raft: &Raft<S>,
        durable_vote: (u64, u64),
        delays: &Delays,
        ticks: &Ticks,
    ) -> bool {
        let attempt = (raft.term, raft.leader_id, raft.lead_transferee);
        if self.disk_wait.attempt != attempt {
            self.disk_wait = DiskWait { attempt, ..DiskWait::default() };
        }

        let for_slower_disks = Delays::wait_after_late_vote(ticks, self.late_vote(raft));
        let wait = &mut self.disk_wait;
        if raft.leader_id == 0 && (raft.term, raft.vote) != durable_vote {
            wait.for_own_vote = wait.for_own_vote.saturating_add(1);
            return true;
        }

        let for_equal_disks = match raft.lead_transferee {
            Some(_) => delays.write_wait(ticks),
            None => Delays::wait_for_write_of(ticks, wait.for_own_vote.saturating_sub(1)),
        };
        wait.for_others = wait.for_others.saturating_add(1);
        wait.for_others <= for_equal_disks.max(for_slower_disks)
    }

    /// Whether the timer counts this tick, so that the minimum timeout takes `timeout` ticks.
    pub(super) fn counts_tick(&mut self, timeout: u32) -> bool {
        let timeout = usize::try_from(timeout).unwrap_or(usize::MAX);
        let share = self.uncounted.saturating_add(self.min);
        self.uncounted = share.checked_rem(timeout).unwrap_or(0);
        share >= timeout || self.is_shortened
    }

    /// Makes a follower without a leader campaign within a few ticks.
    pub(super) fn shorten<S: Storage>(&mut self, raft: &mut Raft<S>) {
        self.hurried = HURRIED_STEPS;
        self.hurry(raft);
    }

    fn hurry<S: Storage>(&mut self, raft: &mut Raft<S>) {
        let wait = usize::try_from(1u64.saturating_add(self.draw(SHORTENED_TICKS))).unwrap_or(1);
        self.current = self.max;
        self.is_shortened = true;
        raft.set_randomized_election_timeout(self.current);
        // At least the minimum timeout. Below it this replica would refuse its vote to others.
        let elapsed = self.max.saturating_sub(wait).max(self.min);
        raft.election_elapsed = raft.election_elapsed.max(elapsed);
    }

    /// A random number less than `below`, by splitmix64.
    fn draw(&mut self, below: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)).checked_rem(below).unwrap_or(0)
    }
}

fn is_campaigning<S: Storage>(raft: &Raft<S>) -> bool {
    matches!(raft.state, StateRole::PreCandidate | StateRole::Candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_repeat_with_the_seed_and_differ_between_replicas() {
        let ticks = Ticks::default();
        let draws = |seed, salt| {
            let mut timeouts = Timeouts::new(seed, salt, &ticks);
            (0..100).map(|_| timeouts.draw(13)).collect::<Vec<_>>()
        };
        assert_eq!(draws(7, 1), draws(7, 1));
        assert_ne!(draws(7, 1), draws(7, 2));
        assert!(draws(7, 1).iter().all(|drawn| *drawn < 13));
        assert!((0..13).all(|value| draws(7, 1).contains(&value)), "the whole range is used");
    }

    #[test]
    fn the_timer_counts_the_minimum_within_a_stretched_timeout() {
        let ticks = Ticks::default();
        for timeout in [ticks.election_min, 13, 30, ticks.campaign_max] {
            let mut timeouts = Timeouts::new(7, 1, &ticks);
            let counted = (0..timeout).filter(|_| timeouts.counts_tick(timeout)).count();
            assert_eq!(counted, timeouts.min, "{timeout}");
        }
    }
}
