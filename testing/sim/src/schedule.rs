//! Virtual time, and the schedule of future events. Events of the same microsecond occur in the
//! order in which they were scheduled.

use std::collections::BTreeMap;
use std::fmt;

/// Microseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Micros(pub u64);

impl Micros {
    /// The time `micros` later.
    #[must_use]
    pub const fn after(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }
}

impl fmt::Display for Micros {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}.{:06} s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Future events, ordered by time.
#[derive(Debug)]
pub struct Schedule<E> {
    now: Micros,
    number: u64,
    events: BTreeMap<(Micros, u64), E>,
}

impl<E> Default for Schedule<E> {
    fn default() -> Self {
        Self { now: Micros(0), number: 0, events: BTreeMap::new() }
    }
}

impl<E> Schedule<E> {
    /// The current virtual time.
    #[must_use]
    pub const fn now(&self) -> Micros {
        self.now
    }

    /// Schedules `event` for `micros` from now.
    pub fn after(&mut self, micros: u64, event: E) {
        self.number = self.number.saturating_add(1);
        self.events.insert((self.now.after(micros), self.number), event);
    }

    /// The time of the next event.
    #[must_use]
    pub fn next(&self) -> Option<Micros> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Advances the time, but not beyond the next event.
    pub fn advance(&mut self, to: Micros) {
        self.now = self.now.max(to).min(self.next().unwrap_or(to));
    }

    /// Removes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<E> {
        let ((at, _), event) = self.events.pop_first()?;
        self.now = at;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_occur_by_time_and_then_in_the_order_of_scheduling() {
        let mut schedule = Schedule::default();
        schedule.after(5, "late");
        schedule.after(2, "first of two");
        schedule.after(2, "second of two");
        assert_eq!(schedule.pop(), Some("first of two"));
        assert_eq!(schedule.now(), Micros(2));

        schedule.after(1, "soon");
        assert_eq!(schedule.pop(), Some("second of two"));
        assert_eq!(schedule.pop(), Some("soon"));
        assert_eq!(schedule.pop(), Some("late"));
        assert_eq!(schedule.pop(), None);
    }
}
