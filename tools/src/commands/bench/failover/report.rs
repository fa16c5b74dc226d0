//! The result of `bench failover`.

use std::time::Duration;

use serde::Serialize;
use tidelog_tools::figures::{median, milliseconds};

use super::writer::Verdict;
use crate::error::{CliError, Result};
use crate::output::Answer;

/// The result of one run. Times are in milliseconds, with one decimal place.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) rounds: usize,
    /// Time from SIGKILL of the leader to the next acknowledged write.
    pub(super) p50_ms: f64,
    pub(super) max_ms: f64,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
    load_writers: u32,
    records_per_s: u64,
    /// The failover time of each round.
    failovers_ms: Vec<f64>,
    transfers: usize,
    /// The slowest write without a change of the cluster.
    undisturbed_slowest_ms: f64,
    /// The slowest write around a `transfer-leader`.
    transfer_slowest_ms: f64,
    /// The slowest write around a graceful stop (SIGTERM) of the leader.
    stop_slowest_ms: f64,
    /// For each window: its slowest write.
    undisturbed_ms: Vec<f64>,
    transfer_ms: Vec<f64>,
    stop_ms: Vec<f64>,
}

#[derive(Debug, Default)]
pub(crate) struct Measured {
    pub(crate) failovers: Vec<Duration>,
    /// The slowest write of each window: undisturbed, with a transfer, with a graceful stop.
    pub(crate) undisturbed: Vec<Duration>,
    pub(crate) transfer: Vec<Duration>,
    pub(crate) stop: Vec<Duration>,
    pub(crate) took: Duration,
}

fn slowest(times: &[Duration]) -> f64 {
    milliseconds(times.iter().max().copied().unwrap_or_default())
}

fn each(times: &[Duration]) -> Vec<f64> {
    times.iter().copied().map(milliseconds).collect()
}

impl Report {
    pub(super) fn new(measured: &Measured, verdict: Verdict, load_writers: u32) -> Self {
        let Measured { failovers, undisturbed, transfer, stop, .. } = measured;
        let seconds = measured.took.as_secs().max(1);
        Self {
            rounds: failovers.len(),
            p50_ms: milliseconds(median(failovers)),
            max_ms: slowest(failovers),
            load_writers,
            records_per_s: verdict.acknowledged / seconds,
            verdict,
            failovers_ms: each(failovers),
            transfers: undisturbed.len(),
            undisturbed_slowest_ms: slowest(undisturbed),
            transfer_slowest_ms: slowest(transfer),
            stop_slowest_ms: slowest(stop),
            undisturbed_ms: each(undisturbed),
            transfer_ms: each(transfer),
            stop_ms: each(stop),
        }
    }

    /// Returns an error if the check of the records found anything.
    pub(crate) fn verdict(&self) -> Result<()> {
        match self.verdict.findings.as_slice() {
            [] => Ok(()),
            findings => Err(CliError::GuaranteeBroken { broken: findings.join("; ") }),
        }
    }
}

impl Answer for Report {
    fn text(&self) -> String {
        format!(
            "{} kills of the leader: next acknowledged write after {} ms (p50), {} ms (max)\n\
             {} records acknowledged by {} writers ({}/s): {} lost, {} duplicated, {} reordered\n\
             slowest write of {} windows each: {} ms undisturbed, {} ms around a transfer, {} ms around a graceful stop",
            self.rounds,
            self.p50_ms,
            self.max_ms,
            self.verdict.acknowledged,
            self.load_writers + 1,
            self.records_per_s,
            self.verdict.lost,
            self.verdict.duplicated,
            self.verdict.reordered,
            self.transfers,
            self.undisturbed_slowest_ms,
            self.transfer_slowest_ms,
            self.stop_slowest_ms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_a_measured_value() {
        let measured = |milliseconds: &[u64]| Measured {
            failovers: milliseconds.iter().copied().map(Duration::from_millis).collect(),
            undisturbed: [3, 1, 2].map(Duration::from_millis).to_vec(),
            ..Measured::default()
        };
        let report = Report::new(&measured(&[300, 100, 200, 900]), Verdict::default(), 4);
        assert_eq!((report.p50_ms, report.max_ms, report.rounds), (200.0, 900.0, 4));
        let slowest = (report.undisturbed_slowest_ms, report.undisturbed_ms[1]);
        assert_eq!((report.transfers, slowest), (3, (3.0, 1.0)));
        assert!(report.verdict().is_ok());
        let lost = Verdict { findings: vec!["1 lost".to_owned()], ..Verdict::default() };
        let error = Report::new(&measured(&[]), lost, 4).verdict().unwrap_err();
        assert!(error.to_string().contains("1 lost"), "{error}");
    }
}
