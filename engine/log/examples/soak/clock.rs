//! The only file of the soak that reads a clock and waits.

#![expect(clippy::disallowed_methods, reason = "owns the clock of the soak")]

use std::time::{Duration, Instant};

use tidelog_wire::ids::TimestampMs;

/// A point in time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    /// The current time.
    pub(crate) fn now() -> Self {
        Self(Instant::now())
    }

    /// Time since then.
    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    /// The current time for the engine, which has no clock.
    pub(crate) fn time(self) -> TimestampMs {
        TimestampMs(i64::try_from(self.elapsed().as_millis()).unwrap_or(i64::MAX))
    }
}

/// Waits while other threads work.
pub(crate) fn pause(length: Duration) {
    std::thread::sleep(length);
}
