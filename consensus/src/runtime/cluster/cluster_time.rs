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

    /// Takes the `times` that some of the `nodes` have told.
    pub(super) fn update(&self, times: Vec<TimestampMs>, nodes: usize) {
        if let Some(now) = agreed(times, nodes) {
            self.set(now);
        }
    }

    fn set(&self, now: TimestampMs) {
        // Both are rounded down, so the difference could be too large by 1 ms.
        let at_zero = now.get().saturating_sub(self.since_zero()).saturating_sub(1);
        self.at_zero.store(at_zero, Ordering::Relaxed);
    }

    fn since_zero(&self) -> i64 {
        i64::try_from(self.clock.now().as_millis()).unwrap_or(i64::MAX)
    }
}

/// The latest time that half of the clocks in `times` have reached. `None` if they are fewer than half of
/// the `nodes`. Of two clocks, the lower one counts.
fn agreed(mut times: Vec<TimestampMs>, nodes: usize) -> Option<TimestampMs> {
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

    #[test]
    fn one_wrong_clock_does_not_count() {
        let agreed = |times: &[i64], nodes| {
            agreed(times.iter().copied().map(TimestampMs).collect(), nodes).map(TimestampMs::get)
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
        let clock = Arc::new(TestClock::default());
        let shared: Arc<dyn Clock> = Arc::<TestClock>::clone(&clock);
        let time = ClusterTime::new(shared);
        *clock.0.lock().unwrap() = (100, 5);
        assert_eq!((time.now(), time.of_append()), (None, TimestampMs(5)));
        time.set(TimestampMs(900_000));
        *clock.0.lock().unwrap() = (350, 255);
        assert_eq!(time.of_append(), TimestampMs(900_249), "the time continues without an answer");
        *clock.0.lock().unwrap() = (350, 950_000);
        assert_eq!(time.of_append(), TimestampMs(950_000), "its own time is later");
        assert_eq!(time.now(), Some(TimestampMs(900_249)), "and no record expires earlier");
    }
}
