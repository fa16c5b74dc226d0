//! The result of `bench failover`.

use std::time::Duration;

use serde::Serialize;

use super::writer::ReadBack;
use crate::error::{CliError, Result};
use crate::measure::figures::{median, milliseconds};
use crate::measure::report::Report;
use crate::output::Answer;

#[derive(Debug, Default)]
pub(super) struct Measurements {
    /// Time from SIGKILL of the leader to the next acknowledged write, for each round.
    pub(super) failovers: Vec<Duration>,
    /// The slowest write of each window: undisturbed, with a `transfer-leader`, with a graceful stop.
    pub(super) undisturbed: Vec<Duration>,
    pub(super) transfer: Vec<Duration>,
    pub(super) stop: Vec<Duration>,
    pub(super) took: Duration,
}

/// The report of one run, and what the check of its records has found.
#[derive(Debug, Serialize)]
pub(super) struct CheckedReport {
    #[serde(flatten)]
    report: Report,
    findings: Vec<String>,
}

fn pauses(around: &str, times: &[Duration]) -> Report {
    Report::of("pause", around)
        .with("p50_ms", milliseconds(median(times)))
        .with("max_ms", milliseconds(times.iter().max().copied().unwrap_or_default()))
        .with("each_ms", Vec::from_iter(times.iter().copied().map(milliseconds)))
}

impl CheckedReport {
    pub(super) fn new(measured: &Measurements, verdict: ReadBack, load_writers: u32) -> Self {
        let rows = [
            pauses("from a kill to the next acknowledged write", &measured.failovers),
            pauses("slowest write, undisturbed", &measured.undisturbed),
            pauses("slowest write around a transfer", &measured.transfer),
            pauses("slowest write around a graceful stop", &measured.stop),
        ];
        let report = Report::of("rounds", measured.failovers.len())
            .with("transfers", measured.transfer.len())
            .with("load_writers", load_writers)
            .with("acknowledged", verdict.acknowledged)
            .with("records_per_s", verdict.acknowledged / measured.took.as_secs().max(1))
            .with("lost", verdict.lost)
            .with("duplicated", verdict.duplicated)
            .with("reordered", verdict.reordered)
            .table("pauses", rows);
        Self { report, findings: verdict.findings }
    }

    /// Returns an error if the check of the records found anything.
    pub(super) fn verdict(&self) -> Result<()> {
        match self.findings.as_slice() {
            [] => Ok(()),
            findings => Err(CliError::GuaranteeBroken { broken: findings.join("; ") }),
        }
    }
}

impl Answer for CheckedReport {
    fn text(&self) -> String {
        self.report.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_a_measured_value() {
        let measured = |milliseconds: &[u64]| Measurements {
            failovers: milliseconds.iter().copied().map(Duration::from_millis).collect(),
            undisturbed: [3, 1, 2].map(Duration::from_millis).to_vec(),
            ..Measurements::default()
        };
        let checked = CheckedReport::new(&measured(&[300, 100, 200, 900]), ReadBack::default(), 4);
        let json = serde_json::to_value(&checked).unwrap();
        let kills = &json["pauses"][0];
        let undisturbed = &json["pauses"][1];

        assert!(json["rounds"] == 4 && kills["p50_ms"] == 200.0 && kills["max_ms"] == 900.0, "{json}");
        assert!(undisturbed["max_ms"] == 3.0 && undisturbed["each_ms"][1] == 1.0, "{json}");
        assert!(checked.verdict().is_ok());
        let lost = ReadBack { findings: vec!["1 lost".to_owned()], ..ReadBack::default() };
        let error = CheckedReport::new(&measured(&[]), lost, 4).verdict().unwrap_err();
        assert!(error.to_string().contains("1 lost"), "{error}");
    }
}
