//! Tracks the time up to which a copy is *complete*: the copy has all records that the source had at that
//! time.
//!
//! Under a steady load, a copy never reaches the current end of the source. Yet operators need to know how
//! much a failover would lose. Each fetch response shows that the source ended at some offset, or before it,
//! when the request was sent. Once the copy has reached that offset, the copy is complete up to the time of
//! the request.
//!
//! For example, a request at 12:00:00 shows the end 500. When the copy reaches offset 500, it is complete up
//! to 12:00:00, even if the source is at 600 by then.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::Fault;
use super::feed::Subscription;
use crate::status::AHEAD_MS_MAX;

/// Whether the clock was set back between the readings `earlier` and `later`. Then `earlier` may be a time that has not come.
pub(super) fn was_set_back(earlier: TimestampMs, later: TimestampMs) -> bool {
    earlier.get().saturating_sub(later.get()) > AHEAD_MS_MAX
}

/// Whether the `known` time of completeness should replace the `stored` one. A failover would believe a stored time that has
/// not come, and state too small a loss.
pub(super) fn is_outdated(
    stored: Option<TimestampMs>,
    known: Option<TimestampMs>,
    interval: Duration,
) -> bool {
    let Some(known) = known else { return false };
    let stored = stored.unwrap_or_default();
    let gain_ms = known.get().saturating_sub(stored.get()).max(0);
    Duration::from_millis(gain_ms.unsigned_abs()) > interval / 2 || was_set_back(stored, known)
}

/// What the leader of a log knows beyond the stored facts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last high watermark that the source has told.
    pub source_end: Option<Offset>,
    /// The copy has all that the source had at this time.
    pub complete_at: Option<TimestampMs>,
    /// Why the last attempt has failed. It begins with a code.
    pub error: Option<ErrorText>,
}

/// The source had no record from `end` on at this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObservedEnd {
    pub(super) end: Offset,
    /// `None` if the node did not know the time of its cluster yet.
    pub(super) at: Option<TimestampMs>,
}

/// The progress of one log.
#[derive(Debug, Default)]
pub(super) struct Tracker(Mutex<TrackerState>);

#[derive(Debug, Default)]
struct TrackerState {
    progress: Progress,
    /// The end of the copy.
    end: Offset,
    /// The oldest end of the source that the copy has not reached. An end without a time gives way to each later one.
    goal: Option<ObservedEnd>,
    /// Knows for how long the source has been silent about the partition.
    subscription: Weak<Subscription>,
}

impl TrackerState {
    fn see(&mut self, seen: ObservedEnd) {
        self.progress.source_end = self.progress.source_end.max(Some(seen.end));
        let is_ahead = |time: TimestampMs| seen.at.is_some_and(|at| was_set_back(time, at));
        self.progress.complete_at.take_if(|known| is_ahead(*known));
        self.goal.take_if(|goal| goal.at.is_none_or(is_ahead));

        if seen.end <= self.end {
            self.progress.complete_at = self.progress.complete_at.max(seen.at);
        } else {
            self.goal.get_or_insert(seen);
        }
    }
}

impl Tracker {
    pub(super) fn progress(&self) -> Progress {
        let mut known = self.0.lock();
        if let Some(seen) = known.subscription.upgrade().and_then(|subscription| subscription.seen()) {
            known.see(seen);
        }
        known.progress.clone()
    }

    pub(super) fn watch(&self, subscription: &Arc<Subscription>) {
        self.0.lock().subscription = Arc::downgrade(subscription);
    }

    /// Notes the `end` of the copy and an end of the source. Returns up to which time the copy is complete.
    pub(super) fn note(&self, end: Offset, seen: Option<ObservedEnd>) -> Option<TimestampMs> {
        let mut known = self.0.lock();
        known.end = end;
        for seen in [known.goal.take(), seen].into_iter().flatten() {
            known.see(seen);
        }
        known.progress.complete_at
    }

    pub(super) fn set_fault(&self, fault: Option<&Fault>) {
        self.0.lock().progress.error = fault.map(ErrorText::of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a copy kept the time of a clock that had been ten minutes ahead.
    #[test]
    fn a_copy_forgets_a_time_that_is_far_ahead_of_a_later_reading() {
        let tracker = Tracker::default();
        let complete_after = |ms| {
            let seen = ObservedEnd { end: Offset(3), at: Some(TimestampMs(ms)) };
            tracker.note(Offset(3), Some(seen)).map(TimestampMs::get)
        };

        assert_eq!(complete_after(600_000), Some(600_000));
        assert_eq!(complete_after(2_000), Some(2_000));
        assert_eq!(complete_after(1_000), Some(2_000), "an answer that is only late takes nothing back");
    }

    /// Regression: a copy that was catching up took the time of the wrong clock when it reached the end that it had seen then.
    #[test]
    fn a_copy_that_catches_up_forgets_such_a_time_too() {
        let tracker = Tracker::default();
        let seen = |end, ms| Some(ObservedEnd { end: Offset(end), at: Some(TimestampMs(ms)) });
        tracker.note(Offset(100), seen(100, 599_000));
        tracker.note(Offset(100), seen(500, 600_000));

        assert_eq!(tracker.note(Offset(200), seen(700, 2_000)), None);
        assert_eq!(tracker.note(Offset(500), None), None);
        assert_eq!(tracker.note(Offset(700), None), Some(TimestampMs(2_000)));
    }

    /// Otherwise a node that starts with a backlog would have to catch up twice before its copy counts as complete.
    #[test]
    fn an_end_without_a_time_gives_way_to_one_with_a_time() {
        let tracker = Tracker::default();
        let at = Some(TimestampMs(2_000));
        tracker.note(Offset(0), Some(ObservedEnd { end: Offset(500), at: None }));
        tracker.note(Offset(100), Some(ObservedEnd { end: Offset(510), at }));

        assert_eq!(tracker.note(Offset(510), None), at);
    }

    /// Regression: an idle log kept such a time in its raft group, because only a later time was stored.
    #[test]
    fn a_stored_time_far_ahead_is_replaced() {
        let replaces = |stored, known| {
            is_outdated(Some(TimestampMs(stored)), Some(TimestampMs(known)), Duration::from_secs(60))
        };

        assert!(replaces(600_000, 2_000));
        assert!(replaces(2_000, 40_000));
        assert!(!replaces(2_000, 1_000));
        assert!(!replaces(2_000, 3_000));
    }
}
