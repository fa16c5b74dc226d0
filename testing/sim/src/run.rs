//! Simulates seeds and collects the results.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tidelog_engine::defects::{self, Defect};
use tidelog_pairs::Pairs;

use crate::assertions::{self, Panic};
use crate::coverage::{Coverage, CoverageEvent};
use crate::oracle::Violation;
use crate::pairs;
use crate::settings::{Focus, Settings};
use crate::world::{Counts, World};

/// Result of one seed.
#[derive(Debug)]
pub struct SeedReport {
    /// The seed.
    pub seed: u64,
    /// Hash of the trace. It is the same in every simulation of the seed.
    pub trace_hash: u64,
    /// Lines of the trace, if requested.
    pub lines: Vec<String>,
    /// Counters of the run.
    pub counts: Counts,
    /// The violated property, if any.
    pub violation: Option<Violation>,
}

/// Simulates one seed. The report contains the lines of the trace if `lines` is set.
#[must_use]
pub fn play(seed: u64, defect: Option<Defect>, lines: bool) -> SeedReport {
    defects::play(defect);
    let _sizes = crate::clients::intruder::table_sizes(seed).simulate();
    let mut world = World::new(Settings::of(seed), lines);
    // A panic is a violation too: it is reported with its seed, and the other seeds continue.
    assertions::watch();
    let checked = catch_unwind(AssertUnwindSafe(|| world.run()));
    // A seeded defect must prove a checker. So a panic that the node has survived does not count then.
    let panic = assertions::first_panic().filter(|_| defect.is_none() || checked.is_err());
    let panic = panic.map(|panic| Violation::of("no panic", panic.to_string()));
    let violation = panic.or_else(|| checked.ok()?.err());

    defects::play(None);
    let counts = world.counts();
    let trace = world.into_trace();
    SeedReport { seed, trace_hash: trace.hash(), counts, violation, lines: trace.into_lines() }
}

/// Simulates one seed with `defect`, and with all checkers off. Returns the assertion of the product that has failed.
#[must_use]
pub fn play_without_checkers(seed: u64, defect: Defect) -> Option<Panic> {
    defects::play(Some(defect));
    let _sizes = crate::clients::intruder::table_sizes(seed).simulate();
    let mut world = World::new(Settings::of(seed), false);
    assertions::watch();
    drop(catch_unwind(AssertUnwindSafe(|| world.run_without_checkers())));
    let panic = assertions::first_panic();

    defects::play(None);
    drop(catch_unwind(AssertUnwindSafe(|| world.into_trace())));
    panic.filter(Panic::is_in_product)
}

/// Parses a range of seeds, `A..B`.
///
/// # Errors
/// A message with an example.
pub fn parse_seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let wrong = || format!("`{text}` is not a range of seeds: write A..B, both included, such as 1..500");
    let (first, last) = text.split_once("..").ok_or_else(wrong)?;
    let first = first.parse().map_err(|_| wrong())?;
    let last = last.parse().map_err(|_| wrong())?;
    if first <= last { Ok(first..=last) } else { Err(wrong()) }
}

/// The text of a caught panic.
#[must_use]
pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a message").to_owned()
}

/// Results of many seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// First seed of the range.
    pub first: u64,
    /// Last seed of the range. With a seeded defect, the run ends at the first violation.
    pub last: u64,
    /// Number of simulated seeds.
    pub played: u64,
    /// Number of those that have stored encrypted records.
    pub encrypted: u64,
    /// Number of node crashes.
    pub crashes: u64,
    /// Number of simulated events.
    pub events: u64,
    /// How often each expected event occurred.
    pub coverage: Coverage,
    /// The features and faults that have met in a seed.
    pub pairs: Pairs,
    /// Combined hash of the traces of all seeds.
    pub trace_hash: u64,
    /// The violated property of each failing seed.
    pub violations: BTreeMap<u64, Violation>,
}

impl Summary {
    fn add(&mut self, report: &SeedReport) {
        let counts = &report.counts;
        self.played = self.played.saturating_add(1);
        self.encrypted += u64::from(counts.coverage.of(CoverageEvent::Encrypted) > 0);
        self.crashes = self.crashes.saturating_add(counts.crashes);
        self.events = self.events.saturating_add(counts.events);
        self.coverage.merge(&counts.coverage);
        self.pairs.add(pairs::happened(&counts.coverage));

        // The result does not depend on the order in which the threads finish the seeds.
        self.trace_hash ^= report.trace_hash.rotate_left(u32::try_from(report.seed % 64).unwrap_or(0));
        if let Some(violation) = &report.violation {
            self.violations.insert(report.seed, violation.clone());
        }
    }

    /// Simulated seeds per second.
    #[must_use]
    pub fn rate(&self, seconds: f64) -> f64 {
        f64::from(u32::try_from(self.played).unwrap_or(u32::MAX)) / seconds.max(0.001)
    }

    /// Returns the JSON form.
    #[must_use]
    pub fn json(&self, seconds: f64) -> serde_json::Value {
        let violations: BTreeMap<_, _> =
            self.violations.iter().map(|(seed, broken)| (*seed, broken.to_string())).collect();
        serde_json::json!({
            "first": self.first,
            "last": self.last,
            "played": self.played,
            "encrypted": self.encrypted,
            "seconds": seconds,
            "seeds_per_second": self.rate(seconds),
            "crashes": self.crashes,
            "events": self.events,
            "coverage": self.coverage.by_name(),
            "never": self.coverage.never(),
            "never_met": self.pairs.never(),
            "trace_hash": format!("{:016x}", self.trace_hash),
            "violations": violations,
        })
    }
}

/// Whether a seed has this focus. `None` matches all seeds.
#[must_use]
pub fn has_focus(seed: u64, focus: Option<Focus>) -> bool {
    focus.is_none() || Settings::of(seed).focus == focus
}

/// Simulates `seeds` on `threads` threads, or only those with a certain focus. With a seeded defect, it
/// stops at the first violation.
#[must_use]
pub fn play_all(
    seeds: &RangeInclusive<u64>,
    focus: Option<Focus>,
    defect: Option<Defect>,
    threads: usize,
) -> Summary {
    play_chosen(seeds, &|seed| has_focus(seed, focus), defect, threads)
}

/// As [`play_all`], for the seeds that are `chosen`.
#[must_use]
pub fn play_chosen(
    seeds: &RangeInclusive<u64>,
    chosen: &(dyn Fn(u64) -> bool + Sync),
    defect: Option<Defect>,
    threads: usize,
) -> Summary {
    let next = AtomicU64::new(*seeds.start());
    let stop = AtomicBool::new(false);
    let first = *seeds.start();
    let last = *seeds.end();
    let summary = Mutex::new(Summary { first, last, pairs: pairs::none_met(), ..Summary::default() });
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > *seeds.end() {
                        return;
                    }
                    if !chosen(seed) {
                        continue;
                    }

                    let report = play(seed, defect, false);
                    if report.violation.is_some() && defect.is_some() {
                        stop.store(true, Ordering::Relaxed);
                    }
                    summary.lock().add(&report);
                }
            });
        }
    });
    summary.into_inner()
}
