//! A client that fails in a loop could fill the log. So lines of one kind appear at most once a second.

use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_engine::directory::{Clock as _, SystemClock};

/// Least time between two lines of one kind that clients cause.
const LINE_EVERY_MS: u64 = 1_000;

/// Limits the log lines that clients can cause.
#[derive(Debug, Default)]
pub struct Lines {
    clock: SystemClock,
    /// The time of the next line, in milliseconds.
    next_ms: AtomicU64,
    hidden: AtomicU64,
}

impl Lines {
    /// Whether a line may be written now: `Some` with the number of lines left out since the last
    /// one.
    pub fn next(&self) -> Option<u64> {
        let now = u64::try_from(self.clock.now().as_millis()).unwrap_or(u64::MAX);
        let next = self.next_ms.load(Ordering::Relaxed);
        let after = now.saturating_add(LINE_EVERY_MS);
        let is_time = now >= next
            && self.next_ms.compare_exchange(next, after, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if is_time {
            return Some(self.hidden.swap(0, Ordering::Relaxed));
        }

        self.hidden.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_broken_connections_writes_one_line() {
        let lines = Lines::default();
        let written: Vec<_> = (0..1_000).filter_map(|_| lines.next()).collect();
        assert!(written.len() <= 2, "{written:?}");
        assert_eq!(written.first(), Some(&0));
    }
}
