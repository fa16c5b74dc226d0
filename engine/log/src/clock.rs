//! The clock of the engine and of nodes.
//!
//! Tests and the simulator must control the time. So the logs never read the time themselves, and the caller
//! of the engine provides a clock. Logs that are embedded in a program use [`SystemClock`] unless they are
//! opened with another clock.
#![expect(clippy::disallowed_methods, reason = "this is the file that owns the clock")]

use std::fmt;
use std::time::{Duration, Instant, SystemTime};

use tidelog_wire::ids::TimestampMs;

/// Source of time.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Time since a fixed moment in the past. Never decreases.
    fn now(&self) -> Duration;
    /// The time of day, which may jump.
    fn wall(&self) -> TimestampMs;
}

/// The clock of the operating system.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    started: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { started: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn wall(&self) -> TimestampMs {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        TimestampMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    }
}

/// The time of `clock` in microseconds, for reports. 0 without a clock.
pub(crate) fn micros(clock: Option<&dyn Clock>) -> u64 {
    clock.map_or(0, |clock| u64::try_from(clock.now().as_micros()).unwrap_or(u64::MAX))
}
