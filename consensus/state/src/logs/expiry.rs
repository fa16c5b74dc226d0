//! Expiry of a log's idempotent producers.
//!
//! A producer expires if it has not appended for [`EXPIRY_MS`] of the log's own time. This time
//! advances only by appends, so expiry is checked only on appends, and a log without appends costs
//! nothing. Apply has no clock, and every replica must remove a producer at the same entry. So the
//! group's leader proposes an entry that removes the producers.
//!
//! A check over all producers costs time proportional to their number. So the log caches a lower
//! bound of their last append times and recomputes it only when this bound could be due. One entry
//! removes the producers of about an hour.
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
