//! The recovery report: what the engine found and did when it opened a data directory and its logs.
//!
//! After a crash, an operator needs to know whether anything was cut or is damaged. Not everything is known
//! at the start. So the report grows when logs are opened, when a replica applies its raft entries again and
//! compares them with its segments, and when an old segment is checked at its first use.

pub mod file;
pub(crate) mod progress;
pub(crate) mod reporter;

use std::collections::BTreeMap;
use std::path::PathBuf;

use tidelog_wire::lengths::wide;

use crate::clock::{Clock, micros};
use crate::directory::identity::OpenedIdentity;
use crate::locks::Arc;
use crate::log::LogRecovery;
use crate::log::recovery::report::FINDINGS_MAX;

/// Findings of opening the engine and its logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The copy of the identity that was rewritten.
    pub healed_identity: Option<PathBuf>,
    /// How often each row of the identity and checkpoint tables applied.
    pub rows: BTreeMap<&'static str, u64>,
    /// Findings about the directory as a whole.
    pub findings: Vec<DirectoryFinding>,
    /// Duration of opening the directory, by part, in microseconds.
    pub took: Vec<(&'static str, u64)>,
    /// Number of logs opened so far.
    pub logs_opened: u64,
    /// Sums over all logs, including those without their own entry.
    pub counts: RecoveryCounts,
    /// The recoveries with findings, oldest first.
    pub logs: Vec<LogRecovery>,
}

/// A finding about the data directory that concerns no single log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryFinding {
    /// Name of the row in the decision table.
    pub row: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// What was found and done.
    pub said: String,
}

impl RecoveryReport {
    pub(crate) fn of_identity(opened: &OpenedIdentity, findings: Vec<DirectoryFinding>) -> Self {
        let mut report = Self { healed_identity: opened.healed.clone(), ..Self::default() };
        if findings.is_empty() {
            report.rows.insert(opened.row, 1);
        }
        for finding in findings {
            report.found(finding);
        }
        report
    }

    /// The findings as readable lines.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let directory = self.findings.iter();
        let directory =
            directory.map(|found| format!("{}: {}: {}", found.row, found.path.display(), found.said));
        directory.chain(self.logs.iter().map(|log| format!("recovered {log}"))).collect()
    }

    pub(crate) fn found(&mut self, finding: DirectoryFinding) {
        *self.rows.entry(finding.row).or_default() += 1;
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        }
    }
}

/// Measures consecutive parts of an operation. The clock is optional.
pub(crate) struct Laps {
    clock: Option<Arc<dyn Clock>>,
    since: u64,
    parts: Vec<(&'static str, u64)>,
}

impl Laps {
    pub(crate) fn new(clock: Option<Arc<dyn Clock>>) -> Self {
        let since = micros(clock.as_deref());
        Self { clock, since, parts: Vec::new() }
    }

    /// Ends the current part.
    pub(crate) fn lap(&mut self, part: &'static str) {
        let now = micros(self.clock.as_deref());
        self.parts.push((part, now.saturating_sub(self.since)));
        self.since = now;
    }

    pub(crate) fn finish(self) -> Vec<(&'static str, u64)> {
        self.parts
    }
}

/// Sums over all recoveries, for metrics. All but `took_us` are counts since the engine was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecoveryCounts {
    /// Logs that were not simply intact.
    pub logs_unclean: u64,
    /// Logs that are read-only because their end cannot be read.
    pub logs_read_only: u64,
    /// Findings that were not simply intact.
    pub findings: u64,
    /// Verified frames above the durable mark that were kept.
    pub kept_frames: u64,
    /// Size of these frames in bytes.
    pub kept_bytes: u64,
    /// Kept frames that matched the entries applied again.
    pub replayed_frames: u64,
    /// Kept frames that did not match.
    pub differing_frames: u64,
    /// Bytes cut from files. The quarantine has a copy of each.
    pub cut_bytes: u64,
    /// Zeros cut from files.
    pub zero_bytes: u64,
    /// Bytes moved to quarantine, including the cut ones.
    pub quarantined_bytes: u64,
    /// Segments whose index and footer were rewritten.
    pub sealed_again: u64,
    /// Number of damaged offsets.
    pub damaged_offsets: u64,
    /// Number of unreadable offsets.
    pub unread_offsets: u64,
    /// Total duration of all recoveries in microseconds. Parallel recoveries are added up.
    pub took_us: u64,
}

impl RecoveryCounts {
    pub(crate) fn add(&mut self, log: &LogRecovery) {
        let offsets = |ranges: &[std::ops::Range<tidelog_wire::ids::Offset>]| {
            ranges.iter().fold(0_u64, |sum, range| {
                sum.saturating_add(range.end.get().saturating_sub(range.start.get()))
            })
        };
        let sums = [
            (&mut self.findings, wide(log.findings.len()).saturating_add(log.findings_left_out)),
            (&mut self.kept_frames, log.kept_frames),
            (&mut self.kept_bytes, log.kept_bytes),
            (&mut self.replayed_frames, log.replayed_frames),
            (&mut self.differing_frames, log.differing_frames),
            (&mut self.cut_bytes, log.cut_bytes),
            (&mut self.zero_bytes, log.zero_bytes),
            (&mut self.quarantined_bytes, log.quarantined_bytes),
            (&mut self.sealed_again, log.sealed_again),
            (&mut self.damaged_offsets, offsets(&log.damage)),
            (&mut self.unread_offsets, offsets(&log.unread)),
            (&mut self.took_us, log.took.total_us()),
            (&mut self.logs_read_only, u64::from(log.read_only.is_some())),
        ];
        for (sum, more) in sums {
            *sum = sum.saturating_add(more);
        }
    }
}
