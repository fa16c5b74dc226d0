//! Finds the idempotent producers of a log that have expired.
//!
//! Producers do not say goodbye, so a log must forget idle producers. Every replica must forget a producer at
//! the same entry, and apply has no clock. So the leader of the raft group proposes an entry that removes
//! them.
//!
//! A producer expires if it has not appended for [`EXPIRY_MS`] of the log's own time. The time of a log is
//! the append time of its newest batch. This time advances only by appends. So only appends check for expiry,
//! and an idle log costs nothing. A producer with an open transaction in the log never expires.
//!
//! A check over all producers takes time proportional to their number. So the log caches a lower bound of
//! their last append times, and recomputes the bound only when it could be due. Removal is due only an hour
//! after the first producer has expired, so that one entry removes many producers.
//!
//! Not here: when the leader proposes the entry ([`Expiries`](crate::logs::Expiries)).

use tidelog_wire::ids::TimestampMs;

use super::producers::Producers;

/// A producer expires this long after its last append: seven days.
pub const EXPIRY_MS: i64 = 7 * 24 * 3_600_000;
/// Additional time before producers are removed, so that one entry removes many.
const SLACK_MS: i64 = 3_600_000;

/// Tells whether any producer of a log has expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Expiry {
    /// A lower bound of the producers' last append times.
    oldest: Option<TimestampMs>,
}

impl Expiry {
    pub(crate) fn of(producers: &Producers) -> Self {
        Self { oldest: producers.oldest() }
    }

    /// Whether any producer has expired after an append at `now` in the log's time.
    pub(crate) fn is_due(&mut self, producers: &Producers, now: TimestampMs) -> bool {
        let due =
            |oldest: TimestampMs| now.get().saturating_sub(oldest.get()) > EXPIRY_MS.saturating_add(SLACK_MS);
        if self.oldest.is_none_or(due) {
            self.oldest = producers.oldest();
        }
        self.oldest.is_some_and(due)
    }
}

/// Producers whose last append is older than this expire when the log's time is `now`.
pub(crate) fn expire_before(now: TimestampMs) -> TimestampMs {
    TimestampMs(now.get().saturating_sub(EXPIRY_MS))
}
