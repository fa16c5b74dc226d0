//! The statistics of all measurements, so that equal names mean the same in every report.
//!
//! A percentile is always a measured value: the smallest sample that the given share of all samples
//! does not exceed.

use std::time::Duration;

/// Microseconds with one decimal place.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Percentiles {
    /// The median.
    pub p50: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The largest sample.
    pub max: f64,
}

impl Percentiles {
    /// `None` if there are no samples.
    #[must_use]
    pub fn of(samples: &[Duration]) -> Option<Self> {
        let [p50, p99, p999, max] =
            ranked(samples, [500, 990, 999, 1000])?.map(|time| rounded(time.as_secs_f64() * 1e6, 1));
        Some(Self { p50, p99, p999, max })
    }
}

/// The median, or 0 if there are no samples.
#[must_use]
pub fn median(samples: &[Duration]) -> Duration {
    ranked(samples, [500]).map_or(Duration::ZERO, |[median]| median)
}

/// The samples at the given ranks, in thousandths.
fn ranked<const N: usize>(samples: &[Duration], ranks: [usize; N]) -> Option<[Duration; N]> {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    let last = *sorted.last()?;
    Some(ranks.map(|rank| *sorted.get((sorted.len() * rank).div_ceil(1000) - 1).unwrap_or(&last)))
}

/// Milliseconds with one decimal place.
#[must_use]
pub fn milliseconds(time: Duration) -> f64 {
    rounded(time.as_secs_f64() * 1e3, 1)
}

/// `above / below` with two decimal places. If `below` is 0, it is not finite, and `null` in JSON.
#[must_use]
pub fn ratio(above: f64, below: f64) -> f64 {
    rounded(above / below, 2)
}

/// `number` with `places` decimal places.
#[must_use]
pub fn rounded(number: f64, places: i32) -> f64 {
    let scale = 10_f64.powi(places);
    (number * scale).round() / scale
}

/// A count for a division.
#[must_use]
#[expect(clippy::as_conversions, reason = "exact up to 2^53, which is more than any count of a run")]
pub fn float(count: impl TryInto<u64>) -> f64 {
    count.try_into().map_or(f64::NAN, |count: u64| count as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_measured_values_in_microseconds() {
        let samples: Vec<Duration> = (1..=1000).rev().map(Duration::from_micros).collect();
        let expected = Percentiles { p50: 500.0, p99: 990.0, p999: 999.0, max: 1000.0 };
        assert_eq!(Percentiles::of(&samples), Some(expected));
        assert_eq!(Percentiles::of(&[]), None);
        assert_eq!(milliseconds(median(&[300, 100, 200].map(Duration::from_millis))), 200.0);
    }

    #[test]
    fn ratios_have_two_decimal_places() {
        assert_eq!(ratio(333.0, 200.0), 1.67);
        assert_eq!(float(u64::from(u32::MAX) + 2), 4_294_967_297.0);
    }
}
