//! The result of `bench kafka`: each round, and a summary for each load and cluster.
//!
//! A summary has only the rounds that succeeded, and says how many failed. Clusters are compared
//! by their scores: the records per second of a round, or at a fixed rate its median latency.

use std::time::Duration;

use serde::Serialize;

use super::arguments::{Kafka, Load, RECORD_BYTES};
use super::chart;
use super::figures::Figures;
use super::producer::Tally;
use super::round::Round;
use super::schedule::Timeline;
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
    load: Load,
    /// The score of each round that succeeded, lowest first.
    pub(super) scores: Vec<u64>,
    /// Their records per second, lowest first.
    rates: Vec<u64>,
    failed: usize,
    /// Rounds at a fixed rate that ended with a backlog.
    backlogs: usize,
    /// Whether the benchmark has limited the rate of a round.
    is_limited: bool,
    replicas: Option<usize>,
    /// Its median score, divided by that of the first cluster.
    ratio: Option<f64>,
    tally: Tally,
    /// Processor time of the servers in all rounds that succeeded.
    server_cpu: Option<Duration>,
}

impl Summary {
    fn new(cluster: &str, load: Load, rounds: &[Round]) -> Self {
        let own = || rounds.iter().filter(|round| round.load == load && round.cluster == cluster);
        let succeeded = || own().filter_map(|round| round.result.as_ref().ok());
        let sorted = |figure: fn(&Figures) -> u64| {
            let mut values: Vec<u64> = succeeded().map(figure).collect();
            values.sort_unstable();
            values
        };
        let mut tally = Tally::empty();

        succeeded().for_each(|figures| tally.merge(&figures.tally));
        Self {
            cluster: cluster.to_owned(),
            load,
            scores: sorted(if load.is_paced() { p50_us } else { Figures::records_per_s }),
            rates: sorted(Figures::records_per_s),
            failed: own().filter(|round| round.result.is_err()).count(),
            backlogs: succeeded().flat_map(|one| &one.timeline).filter(|one| one.has_backlog).count(),
            is_limited: succeeded().filter_map(client_cores).any(|cores| cores > CLIENT_CORES_MAX),
            replicas: succeeded().map(|figures| figures.replicas).next_back(),
            ratio: None,
            tally,
            server_cpu: succeeded().map(|figures| figures.server_cpu).sum(),
        }
    }

    /// The score of the middle round. Of two middle rounds, that of the slower.
    pub(super) fn median(&self) -> Option<u64> {
        if self.load.is_paced() {
            return self.scores.get(self.scores.len() / 2).copied();
        }
        self.median_rate()
    }

    fn median_rate(&self) -> Option<u64> {
        self.rates.get(self.rates.len().saturating_sub(1) / 2).copied()
    }

    /// The latency that one in `one_in` exceeds, over all rounds.
    fn percentile(&self, one_in: u64) -> Option<u64> {
        let latencies = &self.tally.latencies;
        let us = latencies.value_at_quantile(1.0 - 1.0 / float(one_in));
        (latencies.len() / one_in >= ABOVE_MIN).then_some(us)
    }

    /// The text of its bar. A chart travels without its report, so it names failures, quotas and its own limit.
    pub(super) fn caption(&self) -> String {
        let rounds = self.failed + self.rates.len();
        let unit = if self.load.is_paced() { "us" } else { "records/s" };
        let parts = [
            Some(self.median().map_or_else(|| "no figure".to_owned(), |score| format!("{score} {unit}"))),
            self.ratio.map(|ratio| format!("{ratio:.2} x")),
            self.percentile(100).filter(|_| self.load.is_paced()).map(|us| format!("p99: {us} us")),
            self.replicas.map(|replicas| format!("replicas: {replicas}")),
            (self.failed > 0).then(|| format!("{} of {rounds} rounds failed", self.failed)),
            (self.backlogs > 0).then(|| format!("backlog in {} of {rounds} rounds", self.backlogs)),
            (self.tally.throttled > 0).then(|| "throttled".to_owned()),
            self.is_limited.then(|| "limited by the benchmark".to_owned()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn row(&self) -> Report {
        let mut row = Report::of("load", self.load.name)
            .with("cluster", self.cluster.as_str())
            .with("replicas", self.replicas)
            .with("failed", self.failed)
            .with("records_per_s", self.median_rate())
            .with("min_per_s", self.rates.first().copied())
            .with("max_per_s", self.rates.last().copied())
            .with("ratio", self.ratio);
        for (name, one_in) in PERCENTILES {
            row = row.with(name, self.percentile(one_in));
        }
        row.with("server_us_per_record", us_for_each(self.server_cpu, self.tally.records))
            .with("server_us_per_request", us_for_each(self.server_cpu, self.tally.requests))
    }
}

/// The rounds with their report.
#[derive(Serialize)]
pub(super) struct Measurements<'a> {
    #[serde(flatten)]
    report: Report,
    /// One for each round, in their order. Too long for the text.
    timelines: Vec<Option<&'a Timeline>>,
    /// The conditions in one line.
    #[serde(skip)]
    pub(super) title: String,
    /// Each load with its clusters, in the order of the command line.
    #[serde(skip)]
    pub(super) loads: Vec<(Load, Vec<Summary>)>,
}

impl<'a> Measurements<'a> {
    pub(super) fn new(asked: &Kafka, rounds: &'a [Round]) -> Self {
        let mut loads = Vec::new();
        let mut results = Vec::new();
        for &load in &asked.loads {
            let mut summaries: Vec<Summary> =
                asked.servers.iter().map(|servers| Summary::new(&servers.name, load, rounds)).collect();
            let reference = summaries.first().and_then(Summary::median);
            let reference = reference.filter(|score| *score > 0 && summaries.len() > 1);
            for summary in &mut summaries {
                let both = summary.median().zip(reference);
                summary.ratio = both.map(|(own, reference)| ratio(float(own), float(reference)));
                results.push(summary.row());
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
            .with("idle_connections", u64::from(asked.idle_connections))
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
        let count = rounds.len() / each;
        let rest = rounds.len() % each;
        let unfinished = if rest > 0 { ", and one unfinished" } else { "" };
        let title = format!(
            "Records of {RECORD_BYTES} bytes, acks=all; medians; rounds: {count} of {length} each{unfinished}"
        );
        let timelines = rounds.iter().map(|round| round.result.as_ref().ok()?.timeline.as_ref()).collect();
        Self { report, timelines, title, loads }
    }
}

impl Answer for Measurements<'_> {
    fn text(&self) -> String {
        format!("{}\n\n{}", self.report.text(), chart::text(&self.title, &self.loads))
    }
}

fn client_cores(figures: &Figures) -> Option<f64> {
    figures.cpu.map(|cpu| ratio(cpu.as_secs_f64(), figures.took.as_secs_f64()))
}

fn p50_us(figures: &Figures) -> u64 {
    figures.tally.latencies.value_at_quantile(0.5)
}

fn us_for_each(cpu: Option<Duration>, count: u64) -> Option<f64> {
    cpu.filter(|_| count > 0).map(|cpu| ratio(cpu.as_secs_f64() * 1e6, float(count)))
}

fn row(round: &Round) -> Report {
    let figures = round.result.as_ref().ok();
    let server_cores = |one: &Figures| Some(ratio(one.server_cpu?.as_secs_f64(), one.took.as_secs_f64()));
    Report::of("round", round.number)
        .with("load", round.load.name)
        .with("cluster", round.cluster.as_str())
        .with("records_per_s", figures.map(|one| one.records_per_s()))
        .with("records", figures.map(|one| one.tally.records))
        .with("requests", figures.map(|one| one.tally.requests))
        .with("p50_us", figures.map(p50_us))
        .with("throttled", figures.map(|one| one.tally.throttled))
        .with("client_cores", figures.and_then(client_cores))
        .with("server_cores", figures.and_then(server_cores))
        .with("error", round.result.as_ref().err().map(ToString::to_string))
}

/// Returns an error if a round has failed.
pub(super) fn verdict(rounds: &[Round]) -> Result<()> {
    let Some(first) = rounds.iter().find_map(Round::failure) else { return Ok(()) };
    let failed = rounds.iter().filter(|round| round.result.is_err()).count();
    Err(CliError::RoundsFailed { failed, rounds: rounds.len(), first })
}
