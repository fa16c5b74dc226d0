//! The result of `bench kafka`: each round, and a summary for each load and cluster.
//!
//! A summary has only the rounds that succeeded, and says how many failed.

use serde::Serialize;

use super::arguments::{Kafka, Load, RECORD_BYTES};
use super::chart;
use super::producer::Tally;
use super::round::{Figures, Round};
use crate::error::{CliError, Result};
use crate::measure::figures::{float, ratio};
use crate::measure::report::Report;
use crate::output::Answer;

/// The name of each percentile, and among how many requests one exceeds it.
const PERCENTILES: [(&str, u64); 3] = [("p50_us", 2), ("p99_us", 100), ("p999_us", 1000)];
/// A percentile is reported only if at least this many requests rank above it.
const ABOVE_MIN: u64 = 10;
/// The benchmark has one thread. If that is busier, the brokers may be faster than the result.
const CLIENT_CORES_MAX: f64 = 0.9;

/// All rounds of one load on one cluster.
pub(super) struct Summary {
    pub(super) cluster: String,
    /// Records per second of each round that succeeded, lowest first.
    pub(super) rates: Vec<u64>,
    failed: usize,
    /// Whether the benchmark has limited the rate of a round.
    is_limited: bool,
    replicas: Option<usize>,
    /// Its median, divided by that of the first cluster.
    ratio: Option<f64>,
    tally: Tally,
}

impl Summary {
    fn new(cluster: &str, load: Load, rounds: &[Round]) -> Self {
        let (mut rates, mut failed, mut replicas, mut tally) = (Vec::new(), 0, None, Tally::empty());
        let mut is_limited = false;
        for round in rounds.iter().filter(|round| round.load == load && round.cluster == cluster) {
            match &round.result {
                Ok(figures) => {
                    rates.push(figures.records_per_s());
                    is_limited |= client_cores(figures).is_some_and(|cores| cores > CLIENT_CORES_MAX);
                    replicas = Some(figures.replicas);
                    tally.merge(&figures.tally);
                }
                Err(_) => failed += 1,
            }
        }
        rates.sort_unstable();
        Self { cluster: cluster.to_owned(), rates, failed, is_limited, replicas, ratio: None, tally }
    }

    /// The rate of the middle round. Of two middle rounds, that of the slower.
    pub(super) fn median(&self) -> Option<u64> {
        self.rates.get(self.rates.len().saturating_sub(1) / 2).copied()
    }

    /// The text of its bar. A chart travels without its report, so it names failures, quotas and its own limit.
    pub(super) fn caption(&self) -> String {
        let rounds = self.failed + self.rates.len();
        let parts = [
            Some(self.median().map_or_else(|| "no figure".to_owned(), |rate| format!("{rate} records/s"))),
            self.ratio.map(|ratio| format!("{ratio:.2} x")),
            self.replicas.map(|replicas| format!("replicas: {replicas}")),
            (self.failed > 0).then(|| format!("{} of {rounds} rounds failed", self.failed)),
            (self.tally.throttled > 0).then(|| "throttled".to_owned()),
            self.is_limited.then(|| "limited by the benchmark".to_owned()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn row(&self, load: Load) -> Report {
        let mut row = Report::of("load", load.name)
            .with("cluster", self.cluster.as_str())
            .with("replicas", self.replicas)
            .with("failed", self.failed)
            .with("records_per_s", self.median())
            .with("min_per_s", self.rates.first().copied())
            .with("max_per_s", self.rates.last().copied())
            .with("ratio", self.ratio);
        let latencies = &self.tally.latencies;
        for (name, one_in) in PERCENTILES {
            let us = latencies.value_at_quantile(1.0 - 1.0 / float(one_in));
            row = row.with(name, (latencies.len() / one_in >= ABOVE_MIN).then_some(us));
        }
        row
    }
}

/// The rounds with their report.
#[derive(Serialize)]
pub(super) struct Measured {
    #[serde(flatten)]
    report: Report,
    /// The conditions in one line.
    #[serde(skip)]
    pub(super) title: String,
    /// Each load with its clusters, in the order of the command line.
    #[serde(skip)]
    pub(super) loads: Vec<(Load, Vec<Summary>)>,
}

impl Measured {
    pub(super) fn new(asked: &Kafka, rounds: &[Round]) -> Self {
        let (mut loads, mut results) = (Vec::new(), Vec::new());
        for &load in &asked.loads {
            let mut summaries: Vec<Summary> =
                asked.servers.iter().map(|servers| Summary::new(&servers.name, load, rounds)).collect();
            let reference = summaries.first().and_then(Summary::median);
            let reference = reference.filter(|rate| *rate > 0 && summaries.len() > 1);
            for summary in &mut summaries {
                let both = summary.median().zip(reference);
                summary.ratio = both.map(|(own, reference)| ratio(float(own), float(reference)));
                results.push(summary.row(load));
            }
            loads.push((load, summaries));
        }
        let clusters = asked.servers.iter().map(|servers| {
            let settings = asked.settings(&servers.name);
            let settings: Vec<String> =
                settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
            Report::of("cluster", servers.name.as_str())
                .with("servers", servers.addresses.join(","))
                .with("settings", settings.join(" "))
        });
        let report = Report::of("record_bytes", RECORD_BYTES)
            .with("warm_up_seconds", asked.warm_up_seconds)
            .with("seconds", asked.requests.is_none().then_some(asked.seconds))
            .with("requests_per_connection", asked.requests)
            .table("clusters", clusters)
            .table("rounds", rounds.iter().map(row))
            .table("results", results);
        let length = match asked.requests {
            Some(requests) => format!("{requests} requests per connection"),
            None => format!("{} s", asked.seconds),
        };
        // After a signal, only some loads or clusters may have the last round.
        let each = (asked.loads.len() * asked.servers.len()).max(1);
        let (count, rest) = (rounds.len() / each, rounds.len() % each);
        let unfinished = if rest > 0 { ", and one unfinished" } else { "" };
        let title = format!(
            "Records of {RECORD_BYTES} bytes, acks=all; medians; rounds: {count} of {length} each{unfinished}"
        );
        Self { report, title, loads }
    }
}

impl Answer for Measured {
    fn text(&self) -> String {
        format!("{}\n\n{}", self.report.text(), chart::text(&self.title, &self.loads))
    }
}

fn client_cores(figures: &Figures) -> Option<f64> {
    figures.cpu.map(|cpu| ratio(cpu.as_secs_f64(), figures.took.as_secs_f64()))
}

fn row(round: &Round) -> Report {
    let figures = round.result.as_ref().ok();
    Report::of("round", round.number)
        .with("load", round.load.name)
        .with("cluster", round.cluster.as_str())
        .with("records_per_s", figures.map(|one| one.records_per_s()))
        .with("records", figures.map(|one| one.tally.records))
        .with("requests", figures.map(|one| one.tally.latencies.len()))
        .with("throttled", figures.map(|one| one.tally.throttled))
        .with("client_cores", figures.and_then(client_cores))
        .with("error", round.result.as_ref().err().map(ToString::to_string))
}

/// Returns an error if a round has failed.
pub(super) fn verdict(rounds: &[Round]) -> Result<()> {
    let Some(first) = rounds.iter().find_map(Round::failure) else { return Ok(()) };
    let failed = rounds.iter().filter(|round| round.result.is_err()).count();
    Err(CliError::RoundsFailed { failed, rounds: rounds.len(), first })
}
