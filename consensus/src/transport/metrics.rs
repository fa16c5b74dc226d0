//! Metrics of a transport.

use crate::metrics::{Counter, Counters, Gauge, Registry};

crate::metrics! {
    /// Metrics of a transport.
    pub struct TransportMetrics {
        /// Other nodes that this node is connected to.
        connected: Gauge = "tidelog_peers_connected",
        /// Failed connection attempts from and to other nodes, for example because of an expired certificate.
        handshakes_failed: Counter = "tidelog_peer_handshakes_failed_total",
        /// Connections closed because another node violated the protocol.
        violations: Counter = "tidelog_peer_violations_total",
        /// Connections to other nodes that a newer connection replaced.
        replaced: Counter = "tidelog_peer_connections_replaced_total",
        /// Messages sent to other nodes.
        frames_sent: Counter = "tidelog_peer_frames_sent_total",
        /// Bytes of messages sent to other nodes.
        bytes_sent: Counter = "tidelog_peer_sent_bytes_total",
        /// Messages received from other nodes.
        frames_received: Counter = "tidelog_peer_frames_received_total",
        /// Bytes of messages received from other nodes.
        bytes_received: Counter = "tidelog_peer_received_bytes_total",
        /// Bytes of files sent to other nodes.
        bulk_bytes_sent: Counter = "tidelog_peer_bulk_sent_bytes_total",
        /// Bytes of files received from other nodes.
        bulk_bytes_received: Counter = "tidelog_peer_bulk_received_bytes_total",
        /// Dropped messages to and from other nodes, by `reason`.
        dropped: Counters = "tidelog_peer_frames_dropped_total",
    }
}

impl TransportMetrics {
    /// Messages that were dropped because the queue was full.
    #[must_use]
    pub fn dropped_full(&self) -> Counter {
        self.dropped.get_or_create_owned(&[("reason", "queue_full")])
    }

    /// Messages that were dropped because the peer was not connected.
    #[must_use]
    pub fn dropped_down(&self) -> Counter {
        self.dropped.get_or_create_owned(&[("reason", "not_connected")])
    }

    /// Messages to and from guests.
    #[must_use]
    pub fn dropped_guest(&self) -> Counter {
        self.dropped.get_or_create_owned(&[("reason", "guest")])
    }

    /// Adds all metrics to a page.
    pub fn publish(&self, page: &mut Registry) {
        // Prometheus sees the first increase of a counter only if it has seen the zero.
        drop([self.dropped_full(), self.dropped_down(), self.dropped_guest()]);
        self.register(page);
    }
}
