//! How long the loop keeps to the limit of a suspect that it has returned.
//!
//! 1. The limit lets running jobs end without successors, so that the suspect fits when it comes again.
//! 2. Another worker may take the suspect, and only a take shows that. So the limit ends after [`FIRST_WAIT`]. If the
//!    suspect is still there, the loop gets it again, and the limit begins anew.
//! 3. The loop may get records of other partitions first, and fill its slots. Then the next wait is twice as long. So a wait
//!    finally outlasts the jobs, and the suspect runs.

use std::time::Duration;

use tokio::time::Instant;

/// How long a limit holds at first.
const FIRST_WAIT: Duration = Duration::from_secs(3);
/// How long it holds at most.
const WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// A limit also ends after so many takes of other records.
const LIMITED_TAKES_MAX: u32 = 16;
/// After so many takes of other records, the next suspect begins with [`FIRST_WAIT`].
const REMEMBERED_TAKES_MAX: u32 = 1_024;

/// A suspect that did not fit.
#[derive(Clone, Copy, Debug)]
pub(super) struct AwaitedSuspect {
    limit: u32,
    wait: Duration,
    /// The takes of other records since its return.
    takes: u32,
    /// When it was returned.
    since: Instant,
}

impl AwaitedSuspect {
    /// Begins to keep to `limit`. `last` is the state before the take.
    pub(super) fn begin(limit: u32, last: Option<Self>, now: Instant) -> Self {
        let wait = last.map_or(FIRST_WAIT, |last| if last.takes == 0 { last.wait } else { last.wait * 2 });
        Self { limit, wait: wait.min(WAIT_MAX), takes: 0, since: now }
    }

    /// The state after a take of other records.
    pub(super) fn after_take(self) -> Option<Self> {
        (self.takes < REMEMBERED_TAKES_MAX).then_some(Self { takes: self.takes + 1, ..self })
    }

    /// The most jobs that may run. `None` once the limit has ended.
    pub(super) fn limit(self, now: Instant) -> Option<u32> {
        (self.takes < LIMITED_TAKES_MAX && now < self.since + self.wait).then_some(self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With a fixed wait, long jobs of other partitions would keep a suspect out for ever.
    #[test]
    fn the_wait_for_a_suspect_doubles_only_if_other_records_came_before_it() {
        let now = Instant::now();
        let again = |last| AwaitedSuspect::begin(1, last, now);
        let after = |last, takes: u32| (0..takes).try_fold(last, |last: AwaitedSuspect, _| last.after_take());
        let first = again(None);

        assert_eq!((first.limit(now), first.limit(now + FIRST_WAIT)), (Some(1), None));
        assert_eq!(again(Some(first)).wait, FIRST_WAIT);
        let second = again(after(first, 1));
        assert_eq!((second.limit(now + FIRST_WAIT), second.limit(now + FIRST_WAIT * 2)), (Some(1), None));

        let overtaken = after(second, LIMITED_TAKES_MAX);
        assert_eq!(overtaken.unwrap().limit(now), None);
        assert_eq!(again(overtaken).wait, FIRST_WAIT * 4);
        assert_eq!(again(after(second, REMEMBERED_TAKES_MAX + 1)).wait, FIRST_WAIT);
    }
}
