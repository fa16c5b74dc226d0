//! Predicts when the disk will be full, so that operators can act days before.
//!
//! 1. The free space is sampled every five minutes.
//! 2. The forecast looks at several windows of time, from 20 minutes to 4 days. Each window has four equal
//!    parts. The growth of a window is the rate that three of its parts reach, and at most the rate of the
//!    whole window. So a single import does not count as growth, but an import in every night does.
//! 3. A window looks ahead at most 24 times its own length, so a short trend gives no long forecast. The
//!    earliest prediction is the forecast.
//!
//! Not here: disks that are full (`super::full_disks`).

use std::collections::VecDeque;
use std::time::Duration;

/// Time between two samples.
const SAMPLE_EVERY: Duration = Duration::from_secs(300);
/// Samples in one part of each window. The windows have 20 min, 1 h, 3 h, 12 h and 4 days.
const PART_SAMPLES: [usize; 5] = [1, 3, 9, 36, 288];
/// Parts of a window. A short burst can touch two.
const PARTS: usize = 4;
/// Samples of the longest window.
const SAMPLES_MAX: usize = PARTS * 288 + 1;
/// How many of its own lengths a window looks ahead.
const REACH: u32 = 24;
/// A shorter forecast is a warning.
const WARN_BELOW: Duration = Duration::from_secs(3 * 86_400);
/// Time between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(6 * 3600);

/// The free space of the last days.
#[derive(Debug, Default)]
pub(super) struct DiskForecast {
    /// Times and free bytes, oldest first.
    samples: VecDeque<(Duration, u64)>,
    warned_at: Option<Duration>,
}

impl DiskForecast {
    /// Returns the time until the disk is full, if the free space falls steadily. `free` are the free bytes `now`.
    pub(super) fn update(&mut self, now: Duration, free: u64) -> Option<Duration> {
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= SAMPLE_EVERY) {
            self.samples.push_back((now, free));
            let old = self.samples.len().saturating_sub(SAMPLES_MAX);
            self.samples.drain(..old);
        }
        PART_SAMPLES.into_iter().filter_map(|part| self.of_window(part, free)).min()
    }

    /// The prediction of the window with `part` samples in each part.
    fn of_window(&self, part: usize, free: u64) -> Option<Duration> {
        // `Duration::MAX` without growth.
        let full_in = |end: &(Duration, u64), start: &(Duration, u64)| {
            let took = end.0.saturating_sub(start.0);
            let fallen = start.1.saturating_sub(end.1);
            let seconds = (u128::from(free) * u128::from(took.as_secs())).checked_div(fallen.into());
            seconds.and_then(|seconds| seconds.try_into().ok()).map_or(Duration::MAX, Duration::from_secs)
        };

        let borders = || self.samples.iter().rev().step_by(part);
        let newest = borders().next()?;
        let oldest = borders().nth(PARTS)?;
        let parts = borders().zip(borders().skip(1)).take(PARTS);
        let mut of_parts: Vec<Duration> = parts.map(|(end, start)| full_in(end, start)).collect();
        of_parts.sort_unstable();

        let forecast = full_in(newest, oldest).max(*of_parts.get(PARTS - 2)?);
        (forecast <= newest.0.saturating_sub(oldest.0).saturating_mul(REACH)).then_some(forecast)
    }

    /// Whether to warn of this forecast now. Records the warning.
    pub(super) fn is_warning_due(&mut self, now: Duration, full_in: Option<Duration>) -> bool {
        let due = full_in.is_some_and(|full_in| full_in < WARN_BELOW)
            && self.warned_at.is_none_or(|at| now.saturating_sub(at) >= WARN_EVERY);
        if due {
            self.warned_at = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// The forecast in each minute. `free` has the free MB in a minute.
    fn forecasts(minutes: u64, free: impl Fn(u64) -> u64) -> Vec<Option<Duration>> {
        let mut forecast = DiskForecast::default();
        let update =
            |minute: u64| forecast.update(Duration::from_secs(minute * 60), free(minute) * 1_000_000);
        let all = (0..=minutes).map(update).collect();
        assert!(forecast.samples.len() <= SAMPLES_MAX);
        all
    }

    /// Regression: one import of 100 MB into a nearly empty disk made the verdict say "full in 35 hours".
    #[test]
    fn one_import_is_no_growth() {
        for (start, minutes) in [(0, 1), (4, 2), (600, 10), (600, 25), (7_000, 60)] {
            let imported = |minute: u64| minute.saturating_sub(start).min(minutes) * 100 / minutes;
            let all = forecasts(8_000, |minute| 21_000 - imported(minute));
            assert_eq!(all.into_iter().flatten().min(), None, "{minutes} minutes from {start}");
        }
    }

    #[test]
    fn steady_growth_is_predicted_the_sooner_the_faster_it_is() {
        assert_eq!(forecasts(20, |minute| 80 - minute)[19..], [None, Some(HOUR)]);
        assert_eq!(forecasts(180, |minute| 75 * 60 - minute)[179..], [None, Some(HOUR * 72)]);
    }

    #[test]
    fn an_import_in_every_night_is_growth_unless_retention_removes_it() {
        assert_eq!(forecasts(6_000, |minute| 600 - minute / 1_440 * 100)[6_000], Some(HOUR * 48));
        assert!(forecasts(9_000, |minute| 600 - minute / 720 % 2 * 100).iter().all(Option::is_none));
    }

    #[test]
    fn growth_with_pauses_keeps_its_forecast() {
        let all = forecasts(3_000, |minute| 1_000 - minute / 240 * 30 - (minute % 240).min(30));
        assert!(all[720..].iter().all(Option::is_some));
    }

    #[test]
    fn a_larger_disk_is_predicted_as_soon_as_it_fills() {
        let all = forecasts(120, |minute| if minute < 60 { 100 } else { 1_260 - minute });
        assert_eq!((all[60], all[120]), (None, Some(HOUR * 19)));
    }

    #[test]
    fn warnings_begin_three_days_before_and_repeat_every_six_hours() {
        let mut forecast = DiskForecast::default();
        for hour in 0..100 {
            let warns = forecast.is_warning_due(HOUR * hour, Some(HOUR * (100 - hour)));
            assert_eq!(warns, hour >= 29 && (hour - 29) % 6 == 0, "hour {hour}");
        }
    }
}
