//! Decides which clocks to believe, because any clock may be wrong or may jump. No I/O: the caller passes the
//! clocks of this node and the answers of the other nodes.
//!
//! We assume that every majority of the nodes has a correct clock. So the true time is at least the time that
//! a majority has reached (the lower bound), and at most the time that a majority has not passed (the upper
//! bound). The clocks *support* a time between these bounds, if one clock shows that time.
//!
//! For example, three clocks show 12:00, 12:00 and 18:00. Both bounds are 12:00, so the third clock has no
//! effect.
//!
//! If all clocks have really changed, an operator can declare their time to be right. That is a
//! *confirmation*, and the nodes count these confirmations.
//!
//! | the node | after a round of answers, the node |
//! |---|---|
//! | has a time that the clocks support | keeps that time, and moves it into the bounds |
//! | hears of a supported time from another node | takes that time. So an operator's confirmation spreads, and a suspended machine catches up |
//! | knows two supported times that differ | doubts both, unless one time has a later confirmation. One of the machines was suspended, and no majority of the clocks says which |
//! | has missed a confirmation, or hears of a node that has | takes the lower bound, if the clocks still show the confirmed time |
//! | has or hears of a time that the clocks do not support | continues with that time: the clocks have jumped |
//! | knows no time | takes the lower bound. That stays a guess while the bounds are wide, or a node remembers a jump |
//!
//! Each time is kept as an *origin*: its value in ms when the monotonic clock of this node was zero. So a
//! stored time need not be updated as time passes.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::seeded;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{NodeId, TimestampMs};

use super::memory::{Corrections, TimeMemory};

/// The time lags by the delay of answers. So a stamp follows the own clock if that is up to this many ms later.
const LAG_MS_MAX: i64 = 1_000;
/// A new record is at most this many ms old when it reaches a follower, unless the time of its leader is behind.
const FLIGHT_MS_MAX: i64 = 60_000;
/// The other nodes have this many ms to answer after a start.
const START_MS: i64 = 10_000;
/// After a jump, a longer downtime may as well be another jump.
const DOWNTIME_MS_MAX: i64 = 3_600_000;
/// The clock of an operator may differ from those of the nodes by this many ms.
const CONFIRMED_MS_MAX: u64 = 60_000;

/// Clocks agree if they differ by at most this many ms. A larger step against the monotonic clock is a jump.
pub const CLOCK_TOLERANCE_MS: i64 = 10_000;

/// Why a node removes nothing by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeDoubt {
    /// The clocks have left the time of the cluster.
    Jumped,
    /// No majority of the clocks has agreed since the node started.
    Disputed,
}

/// An operator has confirmed a time that the nodes do not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the clocks of the nodes differ from the confirmed time by {seconds} s, and at most 60 s are allowed: set the \
     clocks of the nodes, or that of the machine that confirms"
)]
pub struct OtherTime {
    seconds: u64,
}

/// The clocks of this node, in ms.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct Moment {
    pub(super) wall: i64,
    pub(super) monotonic: i64,
}

impl Moment {
    const fn time(self, origin: i64) -> TimestampMs {
        TimestampMs(origin.saturating_add(self.monotonic))
    }

    const fn origin(self, time: TimestampMs) -> i64 {
        time.0.saturating_sub(self.monotonic)
    }

    const fn own(self) -> i64 {
        self.origin(TimestampMs(self.wall))
    }
}

/// What a node tells the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::runtime) struct TimeReport {
    clock: TimestampMs,
    /// The time of the cluster if it `is_known`. Otherwise the clock, corrected by the memory. A guess from other clocks
    /// would count one of them twice.
    pub(super) time: TimestampMs,
    is_known: bool,
    memory: TimeMemory,
}

encode_struct!(TimeReport { clock, time, is_known, memory });

impl TimeReport {
    /// Whether the node has just started, and its clock continues an agreed time after a short downtime.
    fn resumes(&self) -> bool {
        let downtime = self.memory.reached.map(|reached| self.clock.0.saturating_sub(reached.0));
        !self.is_known
            && agree(self.memory.jump_ms, 0)
            && downtime.is_some_and(|ms| (-CLOCK_TOLERANCE_MS..=DOWNTIME_MS_MAX).contains(&ms))
    }
}

/// A report that was made between two moments of the monotonic clock here.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct Reading {
    pub(in crate::runtime) report: TimeReport,
    pub(in crate::runtime) asked: i64,
    pub(in crate::runtime) answered: i64,
}

impl Reading {
    /// The lowest origin of a time in the report. All clocks are rounded down, which may add 1 ms.
    const fn low(&self, time: TimestampMs) -> i64 {
        time.0.saturating_sub(self.answered).saturating_sub(1)
    }

    const fn high(&self, time: TimestampMs) -> i64 {
        time.0.saturating_sub(self.asked).saturating_add(1)
    }
}

/// The answers to one question to all nodes.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct Round {
    /// The answers of the other nodes.
    pub(in crate::runtime) readings: BTreeMap<NodeId, Reading>,
    /// The number of nodes, with this one.
    pub(in crate::runtime) nodes: usize,
    /// Whether that number is from a catalogue that lists this start of the node.
    pub(in crate::runtime) is_current: bool,
}

/// The origins of some clocks, and their bounds for the true one.
struct Bounds {
    all: Vec<i64>,
    lower: i64,
    upper: i64,
}

impl Bounds {
    /// With fewer readings than a majority of the `nodes`, the bounds include all of them.
    fn of(readings: &[Reading], nodes: usize, time: impl Fn(&TimeReport) -> TimestampMs) -> Self {
        let (mut all, mut highs): (Vec<i64>, Vec<i64>) =
            readings.iter().map(|one| (one.low(time(&one.report)), one.high(time(&one.report)))).unzip();
        all.sort_unstable_by(|left, right| right.cmp(left));
        highs.sort_unstable();
        let last_of_majority = |sorted: &[i64]| sorted.get(nodes / 2).or(sorted.last()).copied().unwrap_or(0);
        let lower = last_of_majority(&all);
        Self { lower, upper: last_of_majority(&highs).max(lower), all }
    }

    fn nearest(&self, origin: i64) -> i64 {
        origin.clamp(self.lower, self.upper)
    }

    fn support(&self, origin: i64) -> bool {
        agree(origin, self.nearest(origin)) && self.all.iter().any(|clock| agree(*clock, origin))
    }

    /// The origins that the clocks support, and that no later confirmation contradicts. Each comes with its number of
    /// confirmations.
    fn supported(&self, known: impl Iterator<Item = (u32, i64)>) -> Vec<i64> {
        let all: Vec<(u32, i64)> = known.filter(|(_, origin)| self.support(*origin)).collect();
        let (most, newest) = all.iter().copied().max().unwrap_or_default();
        let valid = all.into_iter().filter(|(count, origin)| *count == most || agree(*origin, newest));
        valid.map(|(_, origin)| origin).collect()
    }
}

const fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= CLOCK_TOLERANCE_MS.unsigned_abs()
}

/// The most confirmations that one of these nodes knows.
fn confirmations<'a>(readings: impl IntoIterator<Item = &'a Reading>) -> u32 {
    readings.into_iter().map(|one| one.report.memory.confirmations).max().unwrap_or(0)
}

/// Whether some nodes have missed a confirmation, and all others resume the confirmed time with this origin.
fn is_confirmed(origin: i64, readings: &[Reading]) -> bool {
    let newest = confirmations(readings);
    let has_missed = |one: &Reading| one.report.memory.confirmations < newest;
    let resumes = |one: &Reading| one.report.resumes() && agree(one.low(one.report.clock), origin);
    readings.iter().any(has_missed) && readings.iter().all(|one| has_missed(one) || resumes(one))
}

/// What a node knows about its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certainty {
    /// Too few nodes have answered. It may be early or late.
    Unknown,
    /// The true time is not earlier.
    LowerBound,
    /// The clocks support it.
    Agreed,
    /// The clocks did support it, and now support another time.
    Jumped,
}

/// The state of one node.
#[derive(Debug)]
pub(in crate::runtime) struct TimeState {
    origin: i64,
    certainty: Certainty,
    /// The monotonic clock at the start.
    started: i64,
    /// From the memory at the start: the origin if the node had been down for no time, and the jump of its clock.
    remembered: Option<(i64, i64)>,
    /// The lowest origin with which records may have been stamped since the time was last agreed.
    doubted: Option<i64>,
    corrections: Corrections,
    confirmations: u32,
    /// The other nodes that have answered in the last round.
    heard: BTreeSet<NodeId>,
}

impl TimeState {
    pub(super) fn new(memory: TimeMemory, now: Moment) -> Self {
        let mut state = Self {
            origin: 0,
            certainty: Certainty::Unknown,
            started: now.monotonic,
            remembered: memory.reached.map(|reached| (now.origin(reached), memory.jump_ms)),
            doubted: memory.doubted.map(|doubted| now.origin(doubted)),
            corrections: memory.corrections,
            confirmations: memory.confirmations,
            heard: BTreeSet::new(),
        };
        state.origin = state.corrected_clock(now);
        state
    }

    /// The own clock without a remembered jump, unless it has returned. Downtime is never negative.
    fn corrected_clock(&self, now: Moment) -> i64 {
        let Some((reached, jump_ms)) = self.remembered else { return now.own() };
        let candidates = [now.own().saturating_sub(jump_ms.max(0)), now.own()];
        let downtime_max = if agree(jump_ms, 0) { i64::MAX } else { DOWNTIME_MS_MAX };
        let downtimes = -CLOCK_TOLERANCE_MS..=downtime_max;
        candidates
            .into_iter()
            .find(|origin| downtimes.contains(&origin.saturating_sub(reached)))
            .unwrap_or(reached)
    }

    pub(in crate::runtime) const fn is_known(&self) -> bool {
        matches!(self.certainty, Certainty::Agreed | Certainty::Jumped)
    }

    const fn has_waited(&self, now: Moment) -> bool {
        now.monotonic.saturating_sub(self.started) >= START_MS
    }

    pub(in crate::runtime) fn memory(&self, now: Moment) -> TimeMemory {
        let known = match self.certainty {
            Certainty::Unknown | Certainty::LowerBound => self.remembered,
            Certainty::Agreed => Some((self.origin, 0)),
            Certainty::Jumped => Some((self.origin, now.own().saturating_sub(self.origin))),
        };
        TimeMemory {
            reached: known.map(|(origin, _)| now.time(origin)),
            jump_ms: known.map_or(0, |(_, jump_ms)| jump_ms),
            doubted: self.doubted.map(|origin| now.time(origin)),
            corrections: self.corrections.clone(),
            confirmations: self.confirmations,
        }
    }

    pub(in crate::runtime) fn report(&self, now: Moment) -> TimeReport {
        let is_known = self.is_known();
        let time = now.time(if is_known { self.origin } else { self.corrected_clock(now) });
        TimeReport { clock: TimestampMs(now.wall), time, is_known, memory: self.memory(now) }
    }

    fn with_own(&self, round: &Round, now: Moment) -> Vec<Reading> {
        let own = Reading { report: self.report(now), asked: now.monotonic, answered: now.monotonic };
        [own].into_iter().chain(round.readings.values().cloned()).collect()
    }

    /// Applies the table at the top of this file.
    pub(in crate::runtime) fn update(&mut self, round: &Round, now: Moment) {
        let readings = self.with_own(round, now);
        self.heard = round.readings.keys().copied().collect();
        readings.iter().for_each(|one| self.corrections.merge(&one.report.memory.corrections));

        let clocks = Bounds::of(&readings, round.nodes, |report| report.clock);
        let has_half = readings.len() * 2 >= round.nodes;
        let has_majority = readings.len() * 2 > round.nodes;
        let follows = seeded!(FollowClockJump) && agree(clocks.lower, clocks.upper)
            || seeded!(FollowLowerClock) && !agree(clocks.lower, clocks.upper);

        if has_half && follows {
            self.origin = clocks.lower;
            self.certainty = Certainty::Agreed;
            return;
        }

        let own = self.is_known().then_some(self.origin);
        // A time from before a confirmation must not replace the memory of the confirmed one.
        let needed = if self.report(now).resumes() { self.confirmations } else { 0 };
        let knowing = round
            .readings
            .values()
            .filter(|one| one.report.is_known && one.report.memory.confirmations >= needed);
        let told = knowing.clone().map(|one| one.low(one.report.time));
        let others = knowing.clone().map(|one| one.report.memory.confirmations).zip(told.clone());
        let supported = clocks.supported(own.map(|own| (self.confirmations, own)).into_iter().chain(others));

        if let Some(&origin) = supported.first() {
            if supported.iter().any(|other| !agree(*other, origin)) {
                let lowest = supported.into_iter().fold(origin, i64::min);
                self.origin = own.unwrap_or(lowest);
                self.certainty = Certainty::Jumped;
                self.doubted = self.doubted.into_iter().chain([lowest, self.origin]).min();
                return;
            }
            return self.settle(if has_half { clocks.nearest(origin) } else { origin }, &readings, now);
        }

        if seeded!(FollowLowerClock)
            && has_majority
            && clocks.all.iter().any(|one| !agree(*one, clocks.lower))
        {
            return self.settle(clocks.lower, &readings, now);
        }

        let clocks_agree = round.is_current && has_majority && agree(clocks.lower, clocks.upper);
        if clocks_agree && is_confirmed(clocks.lower, &readings) {
            return self.settle(clocks.lower, &readings, now);
        }
        if let Some(origin) = own.or_else(|| told.min()) {
            if own.is_none() {
                self.confirmations = self.confirmations.max(confirmations(knowing));
            }
            self.origin = origin;
            self.certainty = Certainty::Jumped;
            return self.begin_doubt();
        }

        let guess = Bounds::of(&readings, round.nodes, |report| report.time).lower;
        if clocks_agree && agree(guess, clocks.lower) {
            return self.settle(clocks.lower, &readings, now);
        }

        let is_bound = round.is_current && (has_majority || has_half && self.has_waited(now));
        self.origin = guess;
        self.certainty = if is_bound { Certainty::LowerBound } else { Certainty::Unknown };
        // A leader may stamp records with this guess, and never come back to say so.
        if is_bound {
            self.begin_doubt();
        }
    }

    /// A leader waits for this node to store a record with this `stamp`. If it is far too low, the leader may have been
    /// suspended, and may crash before it knows. So the next round notes a correction here.
    pub(super) fn check_stamp(&mut self, stamp: TimestampMs, now: Moment) {
        let origin = now.origin(stamp);
        if self.is_known() && origin < self.origin.saturating_sub(FLIGHT_MS_MAX) {
            if self.doubted.is_none() {
                let seconds = self.origin.abs_diff(origin) / 1_000;
                tracing::warn!(
                    seconds,
                    "a leader has stamped a new record too low; older records stay that much longer"
                );
            }
            self.doubted = Some(self.doubted.map_or(origin, |doubted| doubted.min(origin)));
        }
    }

    fn begin_doubt(&mut self) {
        self.doubted = Some(self.doubted.map_or(self.origin, |doubted| doubted.min(self.origin)));
    }

    /// Takes `origin` as the agreed one. Notes a correction if any node may have stamped records with a lower one.
    fn settle(&mut self, origin: i64, readings: &[Reading], now: Moment) {
        let doubted = readings.iter().filter_map(|one| Some(one.low(one.report.memory.doubted?)));
        let lowest = doubted.chain(self.is_known().then_some(self.origin)).fold(origin, i64::min);
        let step_ms = if seeded!(FollowLowerClock) { 0 } else { origin.saturating_sub(lowest) };
        if step_ms > LAG_MS_MAX {
            self.corrections.add(now.time(origin), step_ms);
        }

        self.origin = origin;
        self.certainty = Certainty::Agreed;
        self.doubted = None;
        self.confirmations = confirmations(readings);
    }

    /// An operator says that it is about `time`. Takes the nearest clock that the others support. Returns whether that
    /// has ended a doubt.
    pub(in crate::runtime) fn confirm(
        &mut self,
        time: TimestampMs,
        round: &Round,
        now: Moment,
    ) -> Result<bool, OtherTime> {
        self.update(round, now);
        let readings = self.with_own(round, now);
        let is_agreed = self.certainty == Certainty::Agreed;
        let clocks = Bounds::of(&readings, round.nodes, |report| report.clock);
        let distance = |origin: &i64| origin.abs_diff(now.origin(time));
        let nearest = clocks.all.iter().map(|clock| clocks.nearest(*clock)).min_by_key(distance);
        let origin = nearest.filter(|_| !is_agreed).unwrap_or(self.origin);
        if distance(&origin) > CONFIRMED_MS_MAX {
            return Err(OtherTime { seconds: distance(&origin) / 1_000 });
        }

        self.settle(origin, &readings, now);
        self.confirmations = self.confirmations.saturating_add(u32::from(!is_agreed));
        Ok(!is_agreed)
    }
}

// The answers.
impl TimeState {
    pub(in crate::runtime) fn for_stamping(&self, now: Moment) -> TimestampMs {
        if seeded!(StampByOwnClock) {
            return now.time(now.own().max(self.origin));
        }
        now.time(now.own().clamp(self.origin, self.origin.saturating_add(LAG_MS_MAX)))
    }

    /// Whether the time rests on so few clocks that [`TimeState::has_heard`] decides about stamps.
    pub(in crate::runtime) fn is_unknown(&self) -> bool {
        self.certainty == Certainty::Unknown
    }

    /// Whether the time rests on all `connected` nodes, and on as many as a majority of the `voters` of a group.
    pub(in crate::runtime) fn has_heard(&self, connected: &BTreeSet<NodeId>, voters: usize) -> bool {
        self.heard.is_superset(connected) && self.heard.len() >= voters / 2
    }

    /// As [`TimeState::for_stamping`], for a stamp that gives records their age.
    pub(in crate::runtime) fn stamp(&mut self, now: Moment) -> TimestampMs {
        if self.is_unknown() {
            self.begin_doubt();
        }

        let stamp = self.for_stamping(now);
        debug_assert!(
            stamp <= now.time(self.origin.saturating_add(LAG_MS_MAX)),
            "a wrong clock of this node moves no stamp far ahead of the time of the cluster"
        );
        stamp
    }

    pub(in crate::runtime) fn for_delivering(&self, now: Moment) -> Option<TimestampMs> {
        (!self.is_unknown()).then(|| now.time(self.origin))
    }

    pub(in crate::runtime) fn for_removing(&self, age_ms: u64, now: Moment) -> Option<TimestampMs> {
        if seeded!(ExpireByOwnClock) {
            return Some(TimestampMs(now.wall.saturating_sub_unsigned(age_ms)));
        }

        let since = TimestampMs(now.time(self.origin).get().saturating_sub_unsigned(age_ms));
        self.is_settled().then(|| self.corrections.lowest_stamp(since))
    }

    pub(in crate::runtime) fn doubt(&self, now: Moment) -> Option<TimeDoubt> {
        let remembers_jump = !agree(self.corrected_clock(now), now.own());
        match self.certainty {
            Certainty::Agreed => None,
            Certainty::Jumped => Some(TimeDoubt::Jumped),
            Certainty::LowerBound if remembers_jump => Some(TimeDoubt::Jumped),
            Certainty::LowerBound => Some(TimeDoubt::Disputed),
            Certainty::Unknown => self.has_waited(now).then_some(TimeDoubt::Disputed),
        }
    }

    /// Whether the time is agreed, and the corrections cover all stamps that this node has seen.
    fn is_settled(&self) -> bool {
        self.certainty == Certainty::Agreed && self.doubted.is_none()
    }

    /// Whether the time is settled, and the own clock shows it.
    pub(in crate::runtime) fn is_steady(&self, now: Moment) -> bool {
        self.is_settled() && agree(self.origin, now.own())
    }
}
