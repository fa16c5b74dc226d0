//! The time that decides how old records are. One wrong clock among three or more nodes does not change it.
//!
//! 1. A node regularly asks the others for their time. A time counts once half of the clocks have reached
//!    it ([`agreed`]). So a clock that is ahead makes no record old.
//! 2. Between two questions, the time continues with the monotonic clock.
//! 3. A leader appends records with the later one of its own time and this time. So a clock that is behind
//!    gives no record an age.
//!
//! If the leader's clock is ahead, the records of its logs stay longer.
//!
//! Not here: asking the nodes (`super::time_sync`), and what is removed (`crate::maintenance`).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use tidelog_engine::directory::Clock;
use tidelog_wire::ids::TimestampMs;

/// No node has been asked yet.
const UNKNOWN: i64 = i64::MIN;

/// A clock that is ahead makes a pause longer by at most this many ms.
const LAG_MS_MAX: i64 = 1_000;

/// The time of a node when the monotonic clock here was zero, in ms. So it does not age while other answers are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Reading(i64);

/// The last agreed time.
#[derive(Debug)]
pub(in crate::runtime) struct ClusterTime {
    clock: Arc<dyn Clock>,
    /// The agreed time when the monotonic clock was zero, in ms. Or [`UNKNOWN`].
    at_zero: AtomicI64,
}

impl ClusterTime {
    pub(in crate::runtime) const fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, at_zero: AtomicI64::new(UNKNOWN) }
    }

    /// The current time. `None` before half of the nodes have told theirs.
    pub(in crate::runtime) fn now(&self) -> Option<TimestampMs> {
        let at_zero = self.at_zero.load(Ordering::Relaxed);
        (at_zero != UNKNOWN).then(|| TimestampMs(at_zero.saturating_add(self.since_zero())))
    }

    /// The append time of a record that arrives now.
    pub(in crate::runtime) fn of_append(&self) -> TimestampMs {
        let own = self.clock.wall();
        self.now().map_or(own, |now| now.max(own))
    }

    /// When a pause begins that must not end early.
    ///
    /// The agreed time lags by the delay of the last answers, and steps forward with faster ones. So the own clock counts
    /// if it is a little later.
    pub(in crate::runtime) fn of_pause(&self) -> TimestampMs {
        let own = self.clock.wall();
        self.now().map_or(own, |now| own.clamp(now, TimestampMs(now.get().saturating_add(LAG_MS_MAX))))
    }

    /// The reading of a clock that has just told its `time`.
    pub(super) fn reading(&self, time: TimestampMs) -> Reading {
        // Both are rounded down, so the difference could be too large by 1 ms.
        Reading(time.get().saturating_sub(self.since_zero()).saturating_sub(1))
    }

    /// Takes the `readings` of some of the `nodes`.
    pub(super) fn update(&self, readings: Vec<Reading>, nodes: usize) {
        if let Some(Reading(at_zero)) = agreed(readings, nodes) {
            self.at_zero.store(at_zero, Ordering::Relaxed);
        }
    }

    fn since_zero(&self) -> i64 {
        i64::try_from(self.clock.now().as_millis()).unwrap_or(i64::MAX)
    }
}

/// The latest time that half of the clocks in `times` have reached. `None` if they are fewer than half of
/// the `nodes`. Of two clocks, the lower one counts.
fn agreed(mut times: Vec<Reading>, nodes: usize) -> Option<Reading> {
    if times.len().saturating_mul(2) < nodes {
        return None;
    }
    times.sort_unstable_by(|left, right| right.cmp(left));
    times.get(times.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::time::Duration;

    use super::*;

    #[derive(Debug, Default)]
    struct TestClock(Mutex<(u64, i64)>);

    impl Clock for TestClock {
        fn now(&self) -> Duration {
            Duration::from_millis(self.0.lock().unwrap().0)
        }

        fn wall(&self) -> TimestampMs {
            TimestampMs(self.0.lock().unwrap().1)
        }
    }

    fn cluster_time() -> (ClusterTime, impl Fn(u64, i64)) {
        let clock = Arc::new(TestClock::default());
        let shared: Arc<dyn Clock> = Arc::<TestClock>::clone(&clock);
        (ClusterTime::new(shared), move |monotonic, wall| *clock.0.lock().unwrap() = (monotonic, wall))
    }

    /// Regression: a node waited 2 s for the time of a silent one, and then took the earlier answers for the present.
    #[test]
    fn a_missing_answer_does_not_put_the_time_back() {
        let (time, set_clock) = cluster_time();
        set_clock(100, 50_000);
        let readings = vec![time.reading(TimestampMs(50_000)); 2];
        set_clock(2_100, 52_000);
        time.update(readings, 3);
        assert_eq!(time.now(), Some(TimestampMs(51_999)));
    }

    /// Regression: on busy nodes, the back-off of a work queue began at an agreed time that lagged. The next answers were
    /// faster, and a worker of confluent-kafka got its record too early.
    #[test]
    fn slow_answers_do_not_shorten_a_pause() {
        let (time, set_clock) = cluster_time();
        set_clock(100, 50_000);
        time.update(vec![time.reading(TimestampMs(49_701))], 1);
        for (own, begins) in [(50_000, 50_000), (5, 49_700), (900_000, 50_700)] {
            set_clock(100, own);
            assert_eq!(time.of_pause(), TimestampMs(begins));
        }
    }

    #[test]
    fn one_wrong_clock_does_not_count() {
        let agreed = |times: &[i64], nodes| {
            agreed(times.iter().copied().map(Reading).collect(), nodes).map(|agreed| agreed.0)
        };
        assert_eq!(agreed(&[7], 1), Some(7));
        assert_eq!(agreed(&[7, 900], 2), Some(7));
        assert_eq!(agreed(&[900], 2), Some(900), "the other node is down");
        assert_eq!(agreed(&[900, 7, 8], 3), Some(8));
        assert_eq!(agreed(&[0, 7, 8], 3), Some(7));
        assert_eq!(agreed(&[900, 8], 3), Some(8));
        assert_eq!(agreed(&[900], 3), None);
    }

    /// A leader whose clock was 8 days behind gave its records an age of 8 days. Then a retention of 7 days
    /// removed them seconds after their acknowledgement.
    #[test]
    fn a_leader_whose_clock_is_behind_appends_no_old_records() {
        let (time, set_clock) = cluster_time();
        set_clock(100, 5);
        assert_eq!((time.now(), time.of_append()), (None, TimestampMs(5)));
        time.update(vec![time.reading(TimestampMs(900_000))], 1);
        set_clock(350, 255);
        assert_eq!(time.of_append(), TimestampMs(900_249), "the time continues without an answer");
        set_clock(350, 950_000);
        assert_eq!(time.of_append(), TimestampMs(950_000), "its own time is later");
        assert_eq!(time.now(), Some(TimestampMs(900_249)), "and no record expires earlier");
    }
}
