//! The result of `bench latency`.

use std::time::Duration;

use serde::Serialize;

use super::arguments::Latency;
use super::schedule::{Limit, Run, Stage};
use crate::error::{CliError, Result};
use crate::measure::figures::{float, rounded};
use crate::measure::report::Report;
use crate::output::{Answer, json_name};

/// The name of each percentile, and among how many records one exceeds it.
const PERCENTILES: [(&str, u64); 5] =
    [("p50_us", 2), ("p90_us", 10), ("p99_us", 100), ("p999_us", 1000), ("p9999_us", 10_000)];

/// A run with its report.
#[derive(Debug, Serialize)]
pub(super) struct Measurements {
    #[serde(flatten)]
    report: Report,
    /// The load in one line.
    #[serde(skip)]
    pub(super) title: String,
    #[serde(skip)]
    pub(super) run: Run,
}

impl Measurements {
    pub(super) fn new(asked: &Latency, replicas: usize, run: Run) -> Self {
        let took = run.schedule.length().max(run.acknowledged.ended);
        let limit = run.limit();
        let latencies = [
            row("end to end", &run.received),
            row("acknowledged", &run.acknowledged),
            row("sent", &run.sent),
        ];
        let mut report = Report::of("replicas", replicas)
            .with("partitions", asked.partitions)
            .with("record_bytes", asked.record_bytes)
            .with("warm_up_seconds", asked.warm_up_seconds)
            .with("seconds", asked.seconds)
            .with("due_per_s", asked.rate)
            .with("acknowledged_per_s", rounded(float(run.acknowledged.count) / took.as_secs_f64(), 1))
            .with("due", run.schedule.records())
            .with("never_sent", run.sent.missing())
            .with("never_acknowledged", run.acknowledged.missing())
            .with("never_received", run.received.missing())
            .with("unexpected", run.received.unexpected)
            .with("rate_held", limit.is_none())
            .with("limited_by", limit.map(json_name));

        if let Some(limit) = limit {
            report = report.with("note", note(limit));
        }

        let Latency { rate, record_bytes, seconds, partitions, .. } = asked;
        let title = format!(
            "{rate} records/s of {record_bytes} bytes for {seconds} s; partitions: {partitions}, replicas: {replicas}"
        );
        Self { report: report.table("latencies", latencies), title, run }
    }

    /// Returns an error unless every record was acknowledged, and received once and in order.
    pub(super) fn verdict(&self) -> Result<()> {
        let Run { schedule, acknowledged, received, .. } = &self.run;
        if received.unexpected > 0 {
            let count = received.unexpected;
            let broken = format!("consumers got {count} records twice, out of order, or from another writer");
            return Err(CliError::GuaranteeBroken { broken });
        }

        let unacknowledged = acknowledged.missing();
        let unreceived = received.missing();
        if unacknowledged == 0 && unreceived == 0 {
            return Ok(());
        }

        let first_error = acknowledged.first_error.as_deref().or(received.first_error.as_deref());
        let cause = first_error.unwrap_or("the time of --drain-seconds has passed").to_owned();
        Err(CliError::RecordsMissing { due: schedule.records(), unacknowledged, unreceived, cause })
    }
}

impl Answer for Measurements {
    fn text(&self) -> String {
        self.report.text()
    }
}

fn row(operation: &str, stage: &Stage) -> Report {
    let us = |time: Option<Duration>| time.map(|time| rounded(time.as_secs_f64() * 1e6, 1));
    let mut row = Report::of("operation", operation);
    for (name, one_in) in PERCENTILES {
        row = row.with(name, us(stage.percentile(one_in)));
    }
    row.with("max_us", us(stage.below(0))).with("samples", stage.latencies.len())
}

const fn note(limit: Limit) -> &'static str {
    match limit {
        Limit::Generator => {
            "this program could not send so fast, so the latencies do not describe the cluster: lower --rate"
        }
        Limit::Cluster => "acknowledgements fell behind, so the latencies describe a backlog: lower --rate",
        Limit::Consumers => {
            "the consumers fell behind, so the end-to-end latencies describe a backlog: lower --rate"
        }
    }
}
