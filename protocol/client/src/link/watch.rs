//! Detects dead nodes: a node is dead if it owes an answer and sends no datagram.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// Interval of the check.
const TICK: Duration = Duration::from_millis(25);

/// Number of unanswered requests on all lanes.
#[derive(Default)]
pub(super) struct UnansweredCount {
    count: AtomicUsize,
    first: Notify,
}

impl UnansweredCount {
    pub(super) fn more(&self) {
        if self.count.fetch_add(1, Ordering::Relaxed) == 0 {
            self.first.notify_one();
        }
    }

    pub(super) fn fewer(&self, count: usize) {
        self.count.fetch_sub(count, Ordering::Relaxed);
    }

    fn any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }
}

/// Returns true once the node has sent nothing for `silence` while answers are outstanding, and
/// false if the connection ends before. Counts in ticks.
pub(super) async fn falls_silent(
    connection: &quinn::Connection,
    owed: &UnansweredCount,
    silence: Duration,
) -> bool {
    let mut seen = connection.stats().udp_rx.datagrams;
    let mut silent_for = Duration::ZERO;
    while connection.close_reason().is_none() {
        if !owed.any() {
            tokio::select! {
                () = owed.first.notified() => {}
                _ = connection.closed() => return false,
            }
            silent_for = Duration::ZERO;
        }

        tokio::time::sleep(TICK).await;
        let now = connection.stats().udp_rx.datagrams;
        silent_for = if now == seen { silent_for + TICK } else { Duration::ZERO };
        seen = now;

        // On a slow network even the first answer takes one round trip. Ignore this if the round
        // trip is shorter than a tick.
        if silent_for + TICK > silence + connection.rtt() {
            return true;
        }
    }
    false
}
