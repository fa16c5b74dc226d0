//! The clock of all nodes of a test cluster. A test can stop it.
//!
//! Elections take time on this clock. So do the transfer to a preferred leader and the replacement
//! of a lost node. While the clock stands still, none of them happens, however long a loaded
//! machine takes for the steps of a test. Messages, disks and requests continue.

use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tidelog_node::runtime::{Clock, SystemClock};
use tidelog_wire::ids::TimestampMs;

/// A clock that can be stopped.
#[derive(Debug, Default)]
pub(crate) struct TestClock {
    system: SystemClock,
    stops: Mutex<Stops>,
    /// Milliseconds by which the time of day is ahead.
    ahead_ms: AtomicI64,
}

#[derive(Debug, Default)]
struct Stops {
    /// Time on the system's clock at which this clock stopped. `None` while it runs.
    since: Option<Duration>,
    /// Length of all earlier stops.
    earlier: Duration,
    /// Length of all jumps.
    jumped: Duration,
}

impl TestClock {
    /// Stops the clock until [`TestClock::run`].
    pub(crate) fn stop(&self) {
        self.stops.lock().unwrap().since.get_or_insert_with(|| self.system.now());
    }

    /// Lets the clock continue from the time at which it stopped.
    pub(crate) fn run(&self) {
        let mut stops = self.stops.lock().unwrap();
        if let Some(since) = stops.since.take() {
            stops.earlier += self.system.now() - since;
        }
    }

    /// Moves the time since the start forward, as if the process had been paused.
    pub(crate) fn jump(&self, time: Duration) {
        self.stops.lock().unwrap().jumped += time;
        self.skip(time);
    }

    /// Moves the time of day forward, as if some time had passed while all nodes were stopped.
    pub(crate) fn skip(&self, time: Duration) {
        self.ahead_ms.fetch_add(time.as_millis().try_into().unwrap(), Ordering::Relaxed);
    }
}

impl Clock for TestClock {
    fn now(&self) -> Duration {
        let stops = self.stops.lock().unwrap();
        stops.since.unwrap_or_else(|| self.system.now()) + stops.jumped - stops.earlier
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(self.system.wall().get() + self.ahead_ms.load(Ordering::Relaxed))
    }
}
