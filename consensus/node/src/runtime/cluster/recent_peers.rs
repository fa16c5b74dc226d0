//! Prevents two machines from using one node id.
//!
//! A node whose data directory was lost returns with a new directory. It joins again by itself if no raft
//! group needs the old directory (`super::replacement`), and its old replicas are given up. A second machine
//! with the certificate of a running node looks the same. So a new directory may take over a node id only
//! after the old node has been disconnected for 5 s. This is longer than a restart takes.
//!
//! Each node judges by its own connections. After a start it has not seen any other node yet, so it
//! also waits for 5 s.
//!
//! Not here: how a connection proves the id of a peer (`tidelog_consensus::transport`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_engine::directory::Clock;
use tidelog_wire::ids::NodeId;

/// A node must be disconnected for this time before another directory may take over its id.
const AWAY: Duration = Duration::from_secs(5);

/// When each member was last connected.
pub(in crate::runtime) struct RecentPeers {
    clock: Arc<dyn Clock>,
    begun: Duration,
    /// When each member disconnected; `None` while it is connected.
    left: Mutex<BTreeMap<NodeId, Option<Duration>>>,
}

impl RecentPeers {
    pub(in crate::runtime) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { begun: clock.now(), clock, left: Mutex::default() }
    }

    pub(super) fn came(&self, node: NodeId) {
        self.left.lock().insert(node, None);
    }

    pub(super) fn left(&self, node: NodeId) {
        let now = self.clock.now();
        self.left.lock().insert(node, Some(now));
    }

    /// Whether `node` may have lost its data directory: it has been disconnected for long enough.
    pub(super) fn may_be_lost(&self, node: NodeId) -> bool {
        let left = self.left.lock();
        let away_since = left.get(&node).copied().unwrap_or(Some(self.begun));
        away_since.is_some_and(|since| self.clock.now().saturating_sub(since) >= AWAY)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::TimestampMs;

    use super::*;

    #[derive(Debug)]
    struct HandClock(Mutex<Duration>);

    impl Clock for HandClock {
        fn now(&self) -> Duration {
            *self.0.lock()
        }

        fn wall(&self) -> TimestampMs {
            TimestampMs(0)
        }
    }

    #[test]
    fn a_node_id_can_be_taken_over_only_after_a_disconnection_longer_than_a_restart() {
        let clock = Arc::new(HandClock(Mutex::new(Duration::from_secs(100))));
        let recent_peers = RecentPeers::new(Arc::<HandClock>::clone(&clock));
        let advance = |time: Duration| *clock.0.lock() += time;
        let almost = AWAY - Duration::from_millis(1);
        advance(almost);
        assert!(!recent_peers.may_be_lost(NodeId(1)), "this node has just started");

        recent_peers.came(NodeId(1));
        advance(AWAY * 9);
        assert!(!recent_peers.may_be_lost(NodeId(1)), "connected");
        assert!(recent_peers.may_be_lost(NodeId(2)), "never connected");
        recent_peers.left(NodeId(1));
        advance(almost);
        assert!(!recent_peers.may_be_lost(NodeId(1)), "may be restarting");
        advance(AWAY - almost);
        assert!(recent_peers.may_be_lost(NodeId(1)));
    }
}
