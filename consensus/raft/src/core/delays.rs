//! Decides how long an election timeout is. No other file decides that.
//!
//! A fixed timeout is too long for fast machines, or too short for slow machines. If a vote takes longer than
//! the timeout, no election succeeds. If a process pauses for longer, a healthy leader is replaced. So the
//! timeout follows the delays that this node measures:
//!
//! | delay | effect | upper limit of the effect |
//! |---|---|---|
//! | This process pauses, or a round trip to a peer is slow. | The timeout is [`MARGIN`] times that delay. | [`Ticks::silence_max`] |
//! | This node's disk is slow to write a vote. For a transfer of leadership, its latest writes count. | Before the timeout begins, the replica gives the other disks [`MARGIN`] times as long. | [`Ticks::campaign_max`] |
//! | A vote arrives after this replica has given up its campaign. | Before their timeouts begin, the next campaigns wait [`MARGIN`] times as long as that vote took. | [`Ticks::late_vote_max`] |
//! | A campaign fails. | The next campaign gets twice the timeout. | [`Ticks::campaign_max`] |
//!
//! A pause or a round trip counts only if it recurs, and is forgotten after at most twice [`WINDOW_TICKS`]. So
//! a single hiccup does not delay a later failover. Heartbeats wait for no disk, so slow writes do not delay
//! the detection of a dead leader.
//!
//! Raft is safe with any timeouts, even if each node has a different timeout (section 5.6 of the
//! [Raft paper](https://raft.github.io/raft.pdf)). Reads ask a quorum, and use no lease.
//!
//! Not here: the timer of a replica, and its random part (`super::replica::timeouts`).

use std::collections::{BTreeMap, VecDeque};

use tidelog_wire::ids::NodeId;

use super::config::Ticks;

/// A timeout is this many times as long as the delay that it must outlast.
const MARGIN: u32 = 3;
/// A delay is remembered for the rest of its window, and for the next one.
const WINDOW_TICKS: u64 = 600;
/// The most open writes that are timed. A further write is not timed, so the disk may seem faster than it is.
const WRITES_MAX: usize = 1024;

/// A delay that the runtime has measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// This process did not run.
    Pause {
        /// The whole ticks that it has missed.
        ticks: u32,
    },
    /// This node has waited for a connected peer, with or without an answer.
    RoundTrip {
        /// The peer.
        node: NodeId,
        /// The whole ticks that have passed.
        ticks: u32,
    },
}

/// The two longest delays of this window and of the one before, the longer one first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LongestDelays {
    current: [u32; 2],
    previous: [u32; 2],
}

impl LongestDelays {
    fn note(&mut self, ticks: u32) {
        let [first, second] = self.current;
        self.current = [first.max(ticks), second.max(first.min(ticks))];
    }

    /// The longest delay that has occurred twice.
    fn recurring(mut self) -> u32 {
        for ticks in self.previous {
            self.note(ticks);
        }

        let [_, second] = self.current;
        second
    }

    fn next_window(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}

/// A persist that is not durable yet.
#[derive(Clone, Copy, Debug)]
struct OpenWrite {
    number: u64,
    since: u64,
}

/// The recent delays of a node, and the timeouts that follow from them. All times are ticks.
#[derive(Debug, Default)]
pub(super) struct Delays {
    now: u64,
    pauses: LongestDelays,
    round_trips: BTreeMap<NodeId, LongestDelays>,
    /// The first persist of each tick, oldest first.
    open_writes: VecDeque<OpenWrite>,
    /// The duration of the last writes. Each faster write halves it.
    write: u32,
    written_at: u64,
}

impl Delays {
    /// Lets one tick pass, and forgets old delays.
    pub(super) fn tick(&mut self) {
        self.now += 1;
        if self.now.is_multiple_of(WINDOW_TICKS) {
            self.pauses.next_window();
            self.round_trips.values_mut().for_each(LongestDelays::next_window);
            self.round_trips.retain(|_, longest| *longest != LongestDelays::default());
        }
        if self.now - self.written_at >= WINDOW_TICKS {
            self.write = 0;
        }
    }

    pub(super) fn note(&mut self, delay: Delay) {
        match delay {
            Delay::Pause { ticks } => self.pauses.note(ticks),
            Delay::RoundTrip { node, ticks } => self.round_trips.entry(node).or_default().note(ticks),
        }
    }

    /// Forgets the round trips to a process that has ended.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.round_trips.remove(&node);
    }

    /// The core has asked for the persist `number`.
    pub(super) fn write_begins(&mut self, number: u64) {
        let is_first = self.open_writes.back().is_none_or(|last| last.since < self.now);
        if is_first && self.open_writes.len() < WRITES_MAX {
            self.open_writes.push_back(OpenWrite { number, since: self.now });
        }
    }

    /// All persists up to `number` are durable.
    pub(super) fn writes_end(&mut self, number: u64) {
        let Some(oldest) = self.open_writes.front().copied().filter(|open| open.number <= number) else {
            return;
        };
        self.open_writes.retain(|open| open.number > number);
        // Even the fastest write may begin before a tick, and end after it.
        let whole_ticks = (self.now - oldest.since).saturating_sub(1);
        self.write = u32::try_from(whole_ticks).unwrap_or(u32::MAX).max(self.write / 2);
        self.written_at = self.now;
    }

    /// The peers whose round trips are known.
    pub(super) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.round_trips.keys().copied()
    }

    /// The longest round trip to `peer` that recurs.
    pub(super) fn round_trip(&self, peer: NodeId) -> u32 {
        self.round_trips.get(&peer).map_or(0, |longest| longest.recurring())
    }

    /// The minimum election timeout of a replica that waits for `peers`, after so many failed campaigns in a row. It is at
    /// least [`Ticks::election_min`].
    pub(super) fn timeout(&self, ticks: &Ticks, peers: impl IntoIterator<Item = NodeId>, failed: u32) -> u32 {
        let silence =
            peers.into_iter().map(|peer| self.round_trip(peer)).fold(self.pauses.recurring(), u32::max);
        let first = silence.saturating_mul(MARGIN).min(ticks.silence_max).max(ticks.election_min);
        first.saturating_mul(2_u32.saturating_pow(failed)).min(ticks.campaign_max).max(first)
    }

    /// How long a replica waits for the disks of the others before its timeout begins, if its own has needed `write` ticks. If
    /// theirs are slower, their votes come too late: see [`Self::wait_after_late_vote`].
    pub(super) fn wait_for_write_of(ticks: &Ticks, write: u32) -> u32 {
        write.saturating_mul(MARGIN).min(ticks.campaign_max)
    }

    /// [`Self::wait_for_write_of`] for the duration of the last writes of this node.
    pub(super) fn write_wait(&self, ticks: &Ticks) -> u32 {
        Self::wait_for_write_of(ticks, self.write)
    }

    /// How long a replica waits for the disks of the others, after one of them has needed `vote` ticks to answer its campaign.
    ///
    /// Each failed campaign costs a write of that voter. So doubling a timeout of a few ticks would take many such writes.
    pub(super) fn wait_after_late_vote(ticks: &Ticks, vote: u32) -> u32 {
        vote.saturating_mul(MARGIN).min(ticks.late_vote_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(1);

    fn timeout(delays: &Delays, failed: u32) -> u32 {
        delays.timeout(&Ticks::default(), [PEER], failed)
    }

    fn pass(delays: &mut Delays, ticks: u64) {
        (0..ticks).for_each(|_| delays.tick());
    }

    fn write(delays: &mut Delays, number: u64, ticks: u64) -> u32 {
        delays.write_begins(number);
        pass(delays, ticks);
        delays.writes_end(number);
        delays.write_wait(&Ticks::default())
    }

    #[test]
    fn short_delays_and_single_long_ones_change_nothing() {
        let mut delays = Delays::default();
        for ticks in [4, 4, 1_000, 4] {
            delays.note(Delay::Pause { ticks });
            delays.note(Delay::RoundTrip { node: PEER, ticks });
        }
        assert_eq!(timeout(&delays, 0), Ticks::default().election_min);
        assert_eq!(write(&mut delays, 1, 1), 0);
    }

    #[test]
    fn recurring_pauses_count_until_the_end_of_the_next_window() {
        let mut delays = Delays::default();
        delays.note(Delay::Pause { ticks: 20 });
        pass(&mut delays, WINDOW_TICKS);
        delays.note(Delay::Pause { ticks: 25 });
        pass(&mut delays, WINDOW_TICKS - 1);
        assert_eq!(timeout(&delays, 0), 60);
        pass(&mut delays, 1);
        assert_eq!(timeout(&delays, 0), Ticks::default().election_min);
    }

    #[test]
    fn round_trips_count_only_for_their_peer() {
        let mut delays = Delays::default();
        (0..2).for_each(|_| delays.note(Delay::RoundTrip { node: PEER, ticks: 10 }));
        assert_eq!(timeout(&delays, 0), 30);
        assert_eq!(delays.timeout(&Ticks::default(), [NodeId(2)], 0), Ticks::default().election_min);
        pass(&mut delays, 2 * WINDOW_TICKS);
        assert_eq!(delays.peers().count(), 0);
    }

    #[test]
    fn each_failed_campaign_doubles_the_timeout() {
        let delays = Delays::default();
        assert_eq!([0, 1, 2, 3].map(|failed| timeout(&delays, failed)), [12, 24, 48, 96]);
    }

    #[test]
    fn the_wait_for_writes_grows_at_once_and_shrinks_with_faster_writes_or_with_time() {
        let mut delays = Delays::default();
        assert_eq!(write(&mut delays, 1, 41), 120);
        assert_eq!(timeout(&delays, 0), Ticks::default().election_min, "heartbeats wait for no disk");
        assert_eq!(write(&mut delays, 2, 0), 60);
        pass(&mut delays, WINDOW_TICKS);
        assert_eq!(delays.write_wait(&Ticks::default()), 0);
    }

    #[test]
    fn the_time_of_a_write_includes_its_wait_behind_others() {
        let mut delays = Delays::default();
        delays.write_begins(1);
        pass(&mut delays, 1);
        delays.write_begins(2);
        pass(&mut delays, 10);
        delays.writes_end(1);
        pass(&mut delays, 11);
        delays.writes_end(2);
        assert_eq!(delays.write_wait(&Ticks::default()), 60);
    }

    #[test]
    fn all_times_have_limits_and_none_is_below_the_configured_one() {
        let ticks = Ticks::default();
        let mut delays = Delays::default();
        assert_eq!(write(&mut delays, 1, 10_000), ticks.campaign_max);
        (0..2).for_each(|_| delays.note(Delay::Pause { ticks: u32::MAX }));
        assert_eq!(timeout(&delays, 0), ticks.silence_max);
        assert_eq!(timeout(&delays, u32::MAX), ticks.campaign_max);
        assert_eq!(Delays::wait_after_late_vote(&ticks, u32::MAX), ticks.late_vote_max);
        let patient = Ticks { election_min: 1_000, ..ticks };
        assert_eq!(delays.timeout(&patient, [PEER], 5), 1_000);
    }
}
