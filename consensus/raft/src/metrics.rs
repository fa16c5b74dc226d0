//! A macro that declares metrics, and the metrics of the transport.
//!
//! A metric needs a field, a name and a help text, and separate lists of them would drift apart. So
//! [`metrics!`](crate::metrics!) declares all three in one place. Counters, gauges and the text format come
//! from the crate `prometheus-client`.
//!
//! Not here: the other metrics of a node (`tidelog_node::metrics`), and the page that shows all metrics (the
//! broker).

mod histogram;
mod optional_gauge;

use std::sync::atomic::AtomicU64;

pub use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Metric;
pub use prometheus_client::registry::Registry;

pub use histogram::{Buckets, Histogram};
pub use optional_gauge::OptionalGauge;

/// A value that rises and falls.
pub type Gauge = prometheus_client::metrics::gauge::Gauge<u64, AtomicU64>;

/// A time in seconds that rises and falls, with fractions.
pub type Seconds = prometheus_client::metrics::gauge::Gauge<f64, AtomicU64>;

/// One counter for each value of a label.
pub type Counters = Family<[(&'static str, &'static str); 1], Counter>;

/// One histogram for each pair of values of two labels.
pub type Histograms = Family<[(&'static str, &'static str); 2], Histogram>;

/// Adds a metric to a page, with `name` and `help` as the page shows them.
pub fn register(page: &mut Registry, name: &str, help: &str, metric: impl Metric) {
    // The library adds the suffix of a counter, and the last full stop.
    page.register(name.trim_end_matches("_total"), help.trim_start().trim_end_matches('.'), metric);
}

/// Declares a struct of metrics. The comment of a field is its help text. The fields after `private` are no
/// metrics.
#[macro_export]
macro_rules! metrics {
    (
        $(#[$about:meta])*
        pub struct $set:ident {
            $( $(#[doc = $help:literal])+ $field:ident: $kind:ty = $name:literal, )+
        }
        $( private { $( $(#[$purpose:meta])* $private:ident: $type:ty, )+ } )?
    ) => {
        $(#[$about])*
        #[derive(Debug, Default)]
        pub struct $set {
            $( $(#[doc = $help])+ pub $field: $kind, )+
            $($( $(#[$purpose])* $private: $type, )+)?
        }

        impl $set {
            /// Adds the declared metrics to a page.
            pub(crate) fn register(&self, page: &mut $crate::metrics::Registry) {
                $( $crate::metrics::register(page, $name, concat!($($help),+), self.$field.clone()); )+
            }
        }
    };
}

metrics! {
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
