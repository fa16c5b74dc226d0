//! Up to which time a copy is complete.
//!
//! Each response shows that the source ended at some offset, or before it, when the request was sent. Once the copy
//! has reached that offset, it is complete up to that time. So the time also advances under a load that never lets
//! the copy reach the current end.

use std::sync::{Arc, Mutex, Weak};

use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::feed::Subscription;
use super::{Fault, locked};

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
pub(super) struct Seen {
    pub(super) end: Offset,
    pub(super) at: TimestampMs,
}

/// The progress of one log.
#[derive(Debug, Default)]
pub(super) struct Tracker(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    progress: Progress,
    /// The end of the copy.
    end: Offset,
    /// The oldest end of the source that the copy has not reached.
    goal: Option<Seen>,
    /// Knows for how long the source has been silent about the partition.
    subscription: Weak<Subscription>,
}

impl Known {
    fn see(&mut self, seen: Seen) {
        self.progress.source_end = self.progress.source_end.max(Some(seen.end));
        if seen.end <= self.end {
            self.progress.complete_at = self.progress.complete_at.max(Some(seen.at));
        } else {
            self.goal.get_or_insert(seen);
        }
    }
}

impl Tracker {
    pub(super) fn progress(&self) -> Progress {
        let mut known = locked(&self.0);
        if let Some(seen) = known.subscription.upgrade().and_then(|subscription| subscription.seen()) {
            known.see(seen);
        }
        known.progress.clone()
    }

    pub(super) fn watch(&self, subscription: &Arc<Subscription>) {
        locked(&self.0).subscription = Arc::downgrade(subscription);
    }

    /// Notes the `end` of the copy and an end of the source. Returns up to which time the copy is complete.
    pub(super) fn note(&self, end: Offset, seen: Option<Seen>) -> Option<TimestampMs> {
        let mut known = locked(&self.0);
        known.end = end;
        for seen in [known.goal.take(), seen].into_iter().flatten() {
            known.see(seen);
        }
        known.progress.complete_at
    }

    pub(super) fn set_fault(&self, fault: Option<&Fault>) {
        locked(&self.0).progress.error = fault.map(ErrorText::of);
    }
}
