//! A gauge whose value may be unknown.
//!
//! An ordinary gauge would show 0 for an unknown value, and an alert would believe that. So this gauge has no
//! sample while its value is unknown.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;

/// A value that may be unknown, as it is at first. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct OptionalGauge(
    /// One more than the value, or 0.
    Arc<AtomicU64>,
);

impl OptionalGauge {
    /// The value, if it is known.
    #[must_use]
    pub fn get(&self) -> Option<u64> {
        self.0.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Replaces the value.
    pub fn set(&self, value: Option<u64>) {
        self.0.store(value.map_or(0, |value| value.saturating_add(1)), Ordering::Relaxed);
    }
}

impl EncodeMetric for OptionalGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.get().map_or(Ok(()), |value| encoder.encode_gauge(&value))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}
