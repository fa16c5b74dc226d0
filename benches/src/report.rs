//! The report: percentiles of each operation, and their ratio to the hardware baseline of the same
//! rounds.
//!
//! Targets are shown and never asserted: the reader knows the machine.
//!
//! `tidelog bench append` has the same statistics in a report of its own. Its baseline is the sum of
//! a sync and two echoes, and not one row.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tidelog_tools::figures::{Percentiles, float, median, ratio};
use tidelog_wire::limits::KIB;

use crate::error::{Doing as _, Result};
use crate::rounds::Series;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    samples: usize,
    us: Percentiles,
    /// `None` for the baseline itself, and for operations that do other work.
    pub(crate) ratio_to_baseline: Option<Percentiles>,
}

/// The throughput of several writers that each wait for their own appends.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Shared {
    pub(crate) name: &'static str,
    pub(crate) writers: usize,
    appends: u64,
    seconds: f64,
    pub(crate) appends_per_second: f64,
    /// Ratio to one writer.
    ratio_to_one: Option<f64>,
    /// Syncs of files and directories, if they are counted.
    syncs: Option<u64>,
    appends_per_sync: Option<f64>,
}

impl Shared {
    pub(crate) fn none(name: &'static str, writers: usize) -> Self {
        Self {
            name,
            writers,
            appends: 0,
            seconds: 0.0,
            appends_per_second: 0.0,
            ratio_to_one: None,
            syncs: None,
            appends_per_sync: None,
        }
    }

    /// Adds the appends of one time slice.
    pub(crate) fn add(&mut self, appends: u64, took: Duration, syncs: Option<u64>) {
        self.appends += appends;
        self.seconds += took.as_secs_f64();
        self.appends_per_second = (float(self.appends) / self.seconds).round();
        self.syncs = syncs.map(|syncs| self.syncs.unwrap_or(0) + syncs);
        self.appends_per_sync = self.syncs.map(|syncs| ratio(float(self.appends), float(syncs.max(1))));
    }

    /// Sets the ratio to one writer of the same store, or of the first store if it has none.
    pub(crate) fn compare(all: &mut [Self]) {
        let ones: Vec<(&str, f64)> = all
            .iter()
            .filter(|shared| shared.writers == 1)
            .map(|shared| (shared.name, shared.appends_per_second))
            .collect();
        for shared in all {
            let own = ones.iter().find(|(name, _)| *name == shared.name).or(ones.first());
            shared.ratio_to_one = own.map(|(_, one)| ratio(shared.appends_per_second, *one));
        }
    }
}

/// Throughput in bytes, beside that of the plain system calls.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Rate {
    pub(crate) name: &'static str,
    samples: usize,
    mib_per_second: f64,
    /// Throughput of plain writes or reads.
    raw_mib_per_second: f64,
    /// Ratio of the two over all samples.
    pub(crate) ratio: f64,
    ratio_p50: f64,
    /// Ratio of the medians to plain reads with a checksum, if measured.
    ratio_checked_p50: Option<f64>,
}

impl Rate {
    /// From the series of one measurement with samples of about `bytes` and `raw_bytes`: the
    /// operation, the plain calls, and optionally the plain calls with a checksum.
    pub(crate) fn of(series: &[Series], bytes: f64, raw_bytes: f64) -> Result<Self> {
        let [ours, raw, checked @ ..] = series else {
            return Err("there are not two").doing("compare rates");
        };
        let rate = |series: &Series, bytes: f64| {
            let seconds: f64 = series.samples.iter().map(Duration::as_secs_f64).sum();
            bytes * float(series.samples.len()) / seconds
        };
        let (found, baseline) = (rate(ours, bytes), rate(raw, raw_bytes));
        let half = |series: &Series, bytes: f64| bytes / median(&series.samples).as_secs_f64();
        let beside = |baseline: &Series| ratio(half(ours, bytes), half(baseline, raw_bytes));
        let mib = |bytes: f64| (bytes / float(1 << 20)).round();
        Ok(Self {
            name: ours.name,
            samples: ours.samples.len(),
            mib_per_second: mib(found),
            raw_mib_per_second: mib(baseline),
            ratio: ratio(found, baseline),
            ratio_p50: beside(raw),
            ratio_checked_p50: checked.first().map(beside),
        })
    }
}

/// A target. It is shown and never asserted.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Target {
    name: String,
    found: f64,
    bound: f64,
    /// Whether the ratio should be at most `bound`; otherwise at least.
    at_most: bool,
    met: bool,
}

impl Target {
    pub(crate) fn at_most(name: &str, found: f64, bound: f64) -> Self {
        Self { name: name.to_owned(), found, bound, at_most: true, met: found <= bound }
    }

    pub(crate) fn at_least(name: &str, found: f64, bound: f64) -> Self {
        Self { name: name.to_owned(), found, bound, at_most: false, met: found >= bound }
    }
}

/// The figures of one batch size.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Section {
    /// Bytes of the record in each batch.
    payload_bytes: usize,
    /// Bytes of the whole batch, which the baseline writes.
    batch_bytes: usize,
    pub(crate) rows: Vec<Row>,
    /// Appends of several writers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shared: Vec<Shared>,
    /// Throughput in bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) rates: Vec<Rate>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) targets: Vec<Target>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Report {
    bench: &'static str,
    /// One section for each batch size.
    sections: Vec<Section>,
}

impl Report {
    pub(crate) const fn new(bench: &'static str) -> Self {
        Self { bench, sections: Vec::new() }
    }

    /// Adds the figures of one batch size. The first series is the baseline. Those in `unsynced` do other
    /// work, so they are not compared with it.
    pub(crate) fn add(
        &mut self,
        payload_bytes: usize,
        batch_bytes: usize,
        measured: &[Series],
        unsynced: &[&str],
    ) -> Result<&mut Section> {
        let (mut rows, mut baseline) = (Vec::new(), None);
        for Series { name, samples } in measured {
            let us = percentiles(samples)?;
            let compared = baseline.filter(|_| !unsynced.contains(name));
            let ratio_to_baseline = compared.map(|baseline| us.over(baseline));
            rows.push(Row { name, samples: samples.len(), us, ratio_to_baseline });
            baseline = baseline.or(Some(us));
        }
        self.sections.push(Section {
            payload_bytes,
            batch_bytes,
            rows,
            shared: Vec::new(),
            rates: Vec::new(),
            targets: Vec::new(),
            notes: Vec::new(),
        });
        self.sections.last_mut().ok_or("the section is gone").doing("add a section")
    }
}

pub(crate) fn percentiles(samples: &[Duration]) -> Result<Percentiles> {
    Percentiles::of(samples).ok_or("there are no samples").doing("compute percentiles")
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for section in &self.sections {
            let (bytes, batch) = (section.payload_bytes, section.batch_bytes);
            let payload = if bytes < KIB { format!("{bytes} bytes") } else { format!("{} KiB", bytes / KIB) };
            writeln!(
                out,
                "{}: records of {payload}, one a batch (of {batch} bytes), one in flight",
                self.bench
            )?;
            let width = section.rows.iter().map(|row| row.name.chars().count()).max().unwrap_or(0);
            writeln!(
                out,
                "  {:width$} {:>9} {:>9} {:>9} {:>9} {:>8}  {:>15}",
                "microseconds", "p50", "p99", "p99.9", "max", "samples", "x baseline p50/99"
            )?;
            for row in &section.rows {
                write!(out, "  {:width$} {}", row.name, row.us)?;
                write!(out, " {:>8}", row.samples)?;
                if let Some(ratio) = row.ratio_to_baseline {
                    write!(out, "  {:>7.2} {:>7.2}", ratio.p50, ratio.p99)?;
                }
                writeln!(out)?;
            }
            for shared in &section.shared {
                writeln!(out, "  {shared}")?;
            }
            for rate in &section.rates {
                writeln!(out, "  {rate}")?;
            }
            for note in &section.notes {
                writeln!(out, "  {note}")?;
            }
            for target in &section.targets {
                writeln!(out, "  {target}")?;
            }
            writeln!(out)?;
        }
        Ok(())
    }
}

impl fmt::Display for Shared {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, writers, appends_per_second, .. } = self;
        write!(out, "{name:16} {writers:>3} writers: {appends_per_second:>8} durable appends a second")?;
        if let Some(ratio) = self.ratio_to_one {
            write!(out, ", {ratio:>6.2} x one writer")?;
        }
        if let (Some(syncs), Some(each)) = (self.syncs, self.appends_per_sync) {
            write!(out, ", {syncs} syncs, {each} appends a sync")?;
        }
        Ok(())
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, samples, mib_per_second, raw_mib_per_second, ratio, .. } = self;
        write!(out, "{name:44} {mib_per_second:>6} MiB/s, raw {raw_mib_per_second:>6}: x {ratio:.2}")?;
        write!(out, " (medians x {:.2}, {samples} samples)", self.ratio_p50)?;
        self.ratio_checked_p50
            .map_or(Ok(()), |ratio| write!(out, "; raw with a checksum: medians x {ratio:.2}"))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, found, bound, .. } = self;
        let (bounds, met) =
            (if self.at_most { "at most" } else { "at least" }, if self.met { "pass" } else { "miss" });
        write!(out, "{met}: {name} {found:.2}, aimed at {bounds} {bound:.2}")
    }
}

#[cfg(test)]
mod tests;
