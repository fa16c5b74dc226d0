//! Collects what recovery has found and changed since the start, in memory and in the report file.
//!
//! A node may have very many logs. So only a limited number of logs get their own entry, and the other logs
//! count only in the totals.

use std::path::PathBuf;

use super::file::ReportFile;
use super::{DirectoryFinding, RecoveryCounts, RecoveryReport};
use crate::locks::{Mutex, locked};
use crate::log::LogRecovery;

/// Limit of logs with their own entry. Later ones are only part of the sums.
const REPORTS_MAX: usize = 10_000;

/// The report of this start.
#[derive(Debug)]
pub(crate) struct Reporter {
    report: Mutex<RecoveryReport>,
    file: ReportFile,
}

impl Reporter {
    pub(crate) const fn new(report: RecoveryReport, file: ReportFile) -> Self {
        Self { report: Mutex::new(report), file }
    }

    /// Everything found so far.
    pub(crate) fn report(&self) -> RecoveryReport {
        locked(&self.report).clone()
    }

    pub(crate) fn counts(&self) -> RecoveryCounts {
        locked(&self.report).counts
    }

    /// Adds a finding about the data directory as a whole.
    pub(crate) fn note(&self, row: &'static str, path: PathBuf, said: impl Into<String>) {
        let finding = DirectoryFinding { row, path, said: said.into() };
        tracing::warn!(row, path = %finding.path.display(), said = finding.said, "found in the data directory");
        locked(&self.report).found(finding);
    }

    /// Counts table rows that applied without a finding.
    pub(crate) fn decided(&self, rows: impl IntoIterator<Item = &'static str>) {
        let mut report = locked(&self.report);
        for row in rows {
            *report.rows.entry(row).or_default() += 1;
        }
    }

    /// Registers that the data directory is open. Writes its findings to the file, if there are any.
    pub(crate) fn opened(&self, took: Vec<(&'static str, u64)>) {
        let mut report = locked(&self.report);
        report.took = took;
        let is_clean = report.findings.is_empty();
        drop(report);
        if !is_clean {
            self.file.append(&[], false, || self.report());
        }
    }

    /// Registers an opened log.
    pub(crate) fn log_recovered(&self, recovery: &LogRecovery) {
        let mut report = locked(&self.report);
        report.logs_opened += 1;
        report.counts.add(recovery);
        if !recovery.is_clean() {
            add_log(&mut report, recovery.clone());
            drop(report);
            tracing::warn!("recovered {recovery}");
            self.file.append_log(recovery, || self.report());
        }
    }

    /// Adds findings about a log that is already open.
    pub(crate) fn found_late(&self, late: LogRecovery) {
        if !late.is_clean() {
            self.file.append_log(&late, || self.report());
        }

        let mut report = locked(&self.report);
        report.counts.add(&late);
        // The latest entry of that log, which may have been opened several times.
        match report.logs.iter_mut().rev().find(|known| known.log == late.log) {
            Some(known) => known.add(late),
            None if late.is_clean() => {}
            None => add_log(&mut report, late),
        }
    }

    /// Appends the sums so far to the file and syncs it. Returns its path, or `None` if it cannot
    /// be written.
    pub(crate) fn keep(&self) -> Option<PathBuf> {
        self.file.keep(&self.report())
    }
}

fn add_log(report: &mut RecoveryReport, recovery: LogRecovery) {
    report.counts.logs_unclean += 1;
    if report.logs.len() < REPORTS_MAX {
        report.logs.push(recovery);
    }
}
