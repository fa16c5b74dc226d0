//! Which records the settings of a log allow to remove, by the true time.
//!
//! The age of a record begins when the test sends it, and only the monotonic clock of the test measures it. So this module
//! shares no rule and no clock with the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A node that is behind may act on a limit for this time after its removal.
const LIMIT_LINGERS: Duration = Duration::from_secs(15);
/// How far the time of a cluster may be from the true time: the nodes learn each other's clocks from messages.
const TOLERANCE: Duration = Duration::from_secs(3);
/// More bytes than a record of the test needs, even with a batch and a segment of its own.
const RECORD_BYTES_MAX: u64 = 4096;

/// What retention has to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    Records(u64),
    Bytes(u64),
    Milliseconds(u64),
}

/// The limits and the ages of one log.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// Each limit that the log has ever had, and when it was removed.
    limits: BTreeMap<Limit, Option<Instant>>,
    /// For each offset, a time before the append of the records right below it.
    sent: BTreeMap<u64, Instant>,
}

impl Retention {
    /// Notes that the records up to `end` that are not noted yet are appended after `time`.
    pub(super) fn send(&mut self, end: u64, time: Instant) {
        self.sent.entry(end).or_insert(time);
    }

    /// Notes the limits that the log has `now`.
    pub(super) fn set(&mut self, limits: impl Iterator<Item = Limit>, now: Instant) {
        self.limits.values_mut().for_each(|removed| *removed = removed.or(Some(now)));
        self.limits.extend(limits.map(|limit| (limit, None)));
    }

    /// Lets every earlier limit count again, because a restore may bring it back.
    pub(super) fn revive(&mut self) {
        self.limits.values_mut().for_each(|removed| *removed = None);
    }

    /// The offset below which a limit allows to remove records `now`.
    pub(super) fn removable(&self, now: Instant) -> u64 {
        self.allowed_by(|_| true, now)
    }

    /// The same for the limits of age alone.
    pub(super) fn too_old(&self, now: Instant) -> u64 {
        self.allowed_by(|limit| matches!(limit, Limit::Milliseconds(_)), now)
    }

    fn allowed_by(&self, counts: impl Fn(Limit) -> bool, now: Instant) -> u64 {
        let allowed = self.limits.iter().filter(|(limit, _)| counts(**limit)).map(|(limit, removed)| {
            let last = removed.map_or(now, |removed| now.min(removed + LIMIT_LINGERS));
            let end_by = |age: Duration| {
                self.sent.iter().rfind(|(_, sent)| **sent + age <= last).map_or(0, |(end, _)| *end)
            };
            match *limit {
                Limit::Records(count) => end_by(Duration::ZERO).saturating_sub(count),
                Limit::Bytes(bytes) => end_by(Duration::ZERO).saturating_sub(bytes / RECORD_BYTES_MAX),
                Limit::Milliseconds(age) => end_by(Duration::from_millis(age).saturating_sub(TOLERANCE)),
            }
        });
        allowed.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_may_go_only_at_its_age_and_only_while_the_limit_counts() {
        let began = Instant::now();
        let mut log = Retention::default();
        let at = |seconds| began + Duration::from_secs(seconds);
        log.set([Limit::Milliseconds(60_000)].into_iter(), at(0));
        log.send(10, at(0));
        log.send(20, at(50));
        assert_eq!([56, 60].map(|now| log.removable(at(now))), [0, 10]);

        log.set([Limit::Records(15)].into_iter(), at(70));
        assert_eq!(log.removable(at(500)), 10);
        log.revive();
        assert_eq!(log.removable(at(500)), 20);
    }
}
