//! Latencies of a run that is too long to keep each sample.
//!
//! Samples that differ by less than 1 % share a bucket, which remembers the largest of them. So a
//! percentile is still a measured value. It is never below the exact one, and less than 1 % above.

use std::collections::BTreeMap;
use std::time::Duration;

/// Samples share a bucket if this many leading bits of their nanoseconds are equal.
const PRECISION_BITS: u32 = 8;

/// Buckets by their lower bound in nanoseconds. There are at most 128 for each power of two.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram(BTreeMap<u64, Bucket>);

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    count: u64,
    largest: Duration,
}

impl Histogram {
    pub(crate) fn record(&mut self, sample: Duration) {
        let nanoseconds = u64::try_from(sample.as_nanos()).unwrap_or(u64::MAX);
        let dropped = (u64::BITS - nanoseconds.leading_zeros()).saturating_sub(PRECISION_BITS);
        self.add((nanoseconds >> dropped) << dropped, Bucket { count: 1, largest: sample });
    }

    /// Adds all samples of `other`.
    pub(crate) fn merge(&mut self, other: Self) {
        for (bound, bucket) in other.0 {
            self.add(bound, bucket);
        }
    }

    fn add(&mut self, bound: u64, added: Bucket) {
        let bucket = self.0.entry(bound).or_default();
        bucket.count += added.count;
        bucket.largest = bucket.largest.max(added.largest);
    }

    /// The number of samples.
    pub(crate) fn count(&self) -> u64 {
        self.0.values().map(|bucket| bucket.count).sum()
    }

    /// The sample at `rank`, where the smallest has rank 1. `None` if there are fewer samples.
    pub(crate) fn at_rank(&self, rank: u64) -> Option<Duration> {
        let mut seen = 0;
        for bucket in self.0.values() {
            seen += bucket.count;
            if seen >= rank {
                return Some(bucket.largest);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_histograms_err_upwards_by_less_than_one_percent() {
        let sample = |rank: u64| Duration::from_nanos(rank * rank * 7);
        let (mut all, mut even) = (Histogram::default(), Histogram::default());
        for rank in (1..=1000).rev() {
            all.record(sample(2 * rank - 1));
            even.record(sample(2 * rank));
        }
        all.merge(even);
        for rank in 1..=2000 {
            let (found, exact) = (all.at_rank(rank).unwrap(), sample(rank));
            assert!(exact <= found && found <= exact + exact / 100, "{found:?} instead of {exact:?}");
        }
        assert_eq!((all.count(), all.at_rank(2000), all.at_rank(2001)), (2000, Some(sample(2000)), None));
    }
}
