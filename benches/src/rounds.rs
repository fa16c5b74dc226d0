//! The measuring loop: each round runs every operation once.
//!
//! - Disks have fast and slow phases, and processors are shared. So the operations take turns one
//!   by one, never in blocks.
//! - Every second round runs in reverse order, so that no operation always follows the same one.
//! - A pause as long as the previous operation precedes each one, so that no operation pays for
//!   what the one before it left to do.
//! - The first rounds warm up and do not count.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sync_baseline::SyncBaseline;
use tidelog_tools::measure::figures::{Percentiles, ratio};
use tidelog_tools::measure::report::Report;

use crate::clock::{self, Limit};

const WARM_UP: u64 = 50;
/// Bounds of the pause before an operation.
const PAUSE_MIN: Duration = Duration::from_micros(300);
const PAUSE_MAX: Duration = Duration::from_millis(20);
/// Name of [`sync_baseline`] in reports.
pub(crate) const SYNC: &str = "write + fdatasync";

/// An operation that can be repeated. It measures the relevant part of itself.
pub(crate) type Operation<'a> = Box<dyn FnMut() -> Result<Duration> + Send + 'a>;

/// The hardware baseline of a disk: writes and syncs `bytes` in a prefilled file at `path`.
pub(crate) fn sync_baseline(path: &Path, bytes: Bytes) -> Result<Operation<'static>> {
    let mut file = SyncBaseline::prepare(&OsStorage, path).context(format!("prefill {}", path.display()))?;
    Ok(Box::new(move || clock::time_of(|| file.write_and_sync(&bytes)).context("write and sync")))
}

/// The times of one operation, round by round.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(crate) samples: Vec<Duration>,
}

impl Series {
    /// The ratios of its p50 and its p99 to those of `baseline`.
    pub(crate) fn over(&self, baseline: &Self) -> Option<[f64; 2]> {
        let own = Percentiles::of(&self.samples)?;
        let baseline = Percentiles::of(&baseline.samples)?;
        Some([ratio(own.p50, baseline.p50), ratio(own.p99, baseline.p99)])
    }

    /// Its row in a report. An operation that does other work than the baseline is compared with none.
    pub(crate) fn row(&self, baseline: Option<&Self>) -> Report {
        let ratios = baseline.and_then(|baseline| self.over(baseline));
        Report::latency(self.name, &self.samples)
            .with("p50_ratio", ratios.map(|[p50, _]| p50))
            .with("p99_ratio", ratios.map(|[_, p99]| p99))
    }
}

/// How much to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Rounds after the warm-up.
    pub(crate) samples: u64,
    /// Time limit. On a slow disk there are fewer samples, and the report says so.
    pub(crate) time_max: Duration,
    /// Whether to pause before each operation.
    pub(crate) pause: bool,
}

/// The order of `turns` in a round: forwards and backwards alternate.
pub(crate) fn in_order<T>(round: u64, turns: impl Iterator<Item = T>) -> Vec<T> {
    let mut turns: Vec<T> = turns.collect();
    if round % 2 == 1 {
        turns.reverse();
    }
    turns
}

/// Runs the named operations in turns until each has `plan.samples` samples or the time is over.
///
/// The series have the order of `operations` and equal lengths.
pub(crate) fn measure(
    mut operations: Vec<(&'static str, Operation<'_>)>,
    plan: &Plan,
) -> Result<Vec<Series>> {
    let mut measured: Vec<_> =
        operations.iter().map(|(name, _)| Series { name, samples: Vec::new() }).collect();
    let limit = Limit::of(plan.time_max);
    let warm_up = WARM_UP.min(plan.samples);
    let mut last = Duration::ZERO;

    for round in 0..warm_up + plan.samples {
        if limit.is_over() && round > warm_up {
            break;
        }
        for ((_, once), series) in in_order(round, operations.iter_mut().zip(&mut measured)) {
            if plan.pause {
                clock::pause(last.clamp(PAUSE_MIN, PAUSE_MAX));
            }
            last = once()?;
            if round >= warm_up {
                series.samples.push(last);
            }
        }
    }
    Ok(measured)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn operations_take_turns_forwards_and_backwards_and_the_warm_up_is_not_counted() {
        let order = Mutex::new(Vec::new());
        let note = |name| {
            order.lock().unwrap().push(name);
            Ok(Duration::from_nanos(1))
        };
        let plan = Plan { samples: 2, time_max: Duration::from_secs(60), pause: true };
        let measured =
            measure(vec![("one", Box::new(|| note("one"))), ("two", Box::new(|| note("two")))], &plan)
                .unwrap();
        assert_eq!(*order.lock().unwrap(), ["one", "two", "two", "one", "one", "two", "two", "one"]);
        assert!(measured.iter().all(|series| series.samples.len() == 2), "{measured:?}");
    }

    #[test]
    fn equal_percentiles_are_divided_by_those_of_the_baseline() {
        let series = |name, step: u64| Series {
            name,
            samples: (1..=100).map(|us| Duration::from_micros(us * step)).collect(),
        };
        let sync = series("sync", 1);
        let append = series("append", 2);
        let row = serde_json::to_value(append.row(Some(&sync))).unwrap();
        assert!(row["operation"] == "append" && row["p50_ratio"] == 2.0 && row["p99_ratio"] == 2.0, "{row}");
        assert!(serde_json::to_value(append.row(None)).unwrap()["p50_ratio"].is_null());
    }
}
