//! A histogram of durations whose counts the node itself can read.
//!
//! The console's plots of the last hour need the counts, but the histogram of `prometheus-client` can only be
//! encoded as text. All histograms here have the same buckets, so the histograms of several nodes can be added.
//! An observation takes no lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

/// Upper bounds of the buckets in microseconds. One more bucket has all longer durations.
const BOUNDS_US: [u32; 22] = [
    50, 75, 100, 150, 200, 300, 500, 750, 1_000, 1_500, 2_000, 3_000, 5_000, 7_500, 10_000, 20_000, 50_000,
    100_000, 250_000, 500_000, 1_000_000, 5_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// Counts durations by their length. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Histogram(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    buckets: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

/// The counts of a [`Histogram`] at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets([u64; BUCKETS]);

impl Histogram {
    /// Counts one duration.
    pub fn observe(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(bucket) = self.0.buckets.get(BOUNDS_US.partition_point(|bound| u64::from(*bound) < us)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.0.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// The counts so far.
    #[must_use]
    pub fn buckets(&self) -> Buckets {
        Buckets(self.0.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed)))
    }
}

impl Buckets {
    /// The durations that were counted after `earlier`.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        self.0.iter_mut().zip(earlier.0).for_each(|(count, earlier)| *count = count.saturating_sub(earlier));
        self
    }

    /// Estimates a percentile in microseconds, as if the durations of a bucket were evenly spread. It is at most
    /// the last bound, 5 s. `None` without durations.
    #[must_use]
    pub fn percentile_us(&self, percent: u64) -> Option<u64> {
        let all = self.count();
        // In hundredths of an observation.
        let mut rank = all.saturating_mul(percent);
        let mut lower = 0;
        for (count, upper) in self.0.iter().zip(BOUNDS_US.map(u64::from)) {
            let count = count.saturating_mul(100);
            if count > 0 && rank <= count {
                return Some(lower + (upper - lower).saturating_mul(rank) / count);
            }
            rank = rank.saturating_sub(count);
            lower = upper;
        }
        (all > 0).then_some(lower)
    }

    fn count(&self) -> u64 {
        self.0.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }
}

impl TypedMetric for Histogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Histogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let counts = self.buckets();
        let sum = Duration::from_micros(self.0.sum_us.load(Ordering::Relaxed));
        let bounds = BOUNDS_US.into_iter().map(|bound| f64::from(bound) / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.0).collect();
        encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), counts.count(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_those_of_the_interval_and_unknown_without_durations() {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_secs(60));
        let earlier = histogram.buckets();
        assert_eq!(earlier.percentile_us(50), Some(5_000_000));
        assert_eq!(histogram.buckets().since(&earlier).percentile_us(50), None);
        (0..80).for_each(|_| histogram.observe(Duration::from_micros(1_200)));
        (0..20).for_each(|_| histogram.observe(Duration::from_millis(15)));
        let interval = histogram.buckets().since(&earlier);
        assert_eq!((interval.percentile_us(50), interval.percentile_us(99)), (Some(1_312), Some(19_500)));
    }
}
