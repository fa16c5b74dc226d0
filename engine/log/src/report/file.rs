//! Writes the recovery report of a start to `DATA/recovery/<boot epoch, 20 digits>.jsonl`.
//!
//! An operator may want to know much later what a start has changed. The file is only for people and their
//! programs, and tidelog never reads it. So an incomplete or missing file is harmless. If the file cannot be
//! written, the engine logs that once and continues.
//!
//! 1. The findings about a log, such as cut or damaged bytes, are appended when they occur, without a sync.
//!    Nothing is appended beyond 16 MiB.
//! 2. [`keep_report`](crate::directory::DataDirectory::keep_report) appends the totals of all logs and syncs
//!    the whole file. If everything was intact and that function was never called, there is no file.
//! 3. Only the reports of the latest starts are kept.
//!
//! `docs/formats/recovery-report.md` describes the lines.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::{RecoveryCounts, RecoveryReport};
use crate::classifier::table::Mode;
use crate::directory::identity::Identity;
use crate::locks::{Arc, Mutex, locked};
use crate::log::LogRecovery;
use crate::log::recovery::report::Phase;
use crate::storage::{File, OpenMode, Position, Storage, create_dir_durably};

/// Format of the lines.
pub const FORMAT: u16 = 1;

/// Number of reports that are kept.
pub const REPORTS_KEPT: usize = 16;

/// Size limit of a report. Later findings are only in the log of the process.
const BYTES_MAX: u64 = 16 << 20;

/// The report file. Created when there is something to report.
#[derive(Debug)]
pub(crate) struct ReportFile {
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) data_dir: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) mode: Mode,
    pub(crate) opened_at: TimestampMs,
    pub(crate) state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    file: Option<Arc<dyn File>>,
    len: u64,
    /// Writing failed. Never retried.
    failed: bool,
}

impl ReportFile {
    fn dir(&self) -> PathBuf {
        self.data_dir.join("recovery")
    }

    fn path(&self) -> PathBuf {
        self.dir().join(file_name(self.identity.boot_epoch.get()))
    }

    /// Appends the sums in `report` and syncs the file. Returns its path, or `None` if it cannot be
    /// written.
    pub(crate) fn keep(&self, report: &RecoveryReport) -> Option<PathBuf> {
        self.log_summary(report);
        let is_written = self.append(&[summary_line(report, report.counts)], true, || report.clone());
        is_written.then(|| self.path())
    }

    /// Appends the findings about a log.
    pub(crate) fn append_log(&self, recovery: &LogRecovery, report: impl FnOnce() -> RecoveryReport) {
        self.append(&[log_line(recovery)], false, report);
    }

    /// Appends lines. A new file begins with the line about the directory, for which `report`
    /// returns the findings. Returns whether there is a file.
    pub(crate) fn append(
        &self,
        lines: &[Value],
        durably: bool,
        report: impl FnOnce() -> RecoveryReport,
    ) -> bool {
        let mut state = locked(&self.state);
        if !state.failed
            && let Err(error) = self.write(&mut state, lines, durably, report)
        {
            state.failed = true;
            tracing::warn!(path = %self.path().display(), %error, "cannot write the recovery report; further findings are only logged");
        }
        state.file.is_some()
    }

    fn write(
        &self,
        state: &mut State,
        lines: &[Value],
        durably: bool,
        report: impl FnOnce() -> RecoveryReport,
    ) -> io::Result<()> {
        let mut text = String::new();
        let file = match &state.file {
            Some(file) => Arc::clone(file),
            None => {
                create_dir_durably(self.storage.as_ref(), &self.data_dir, &self.dir())?;
                prune(self.storage.as_ref(), &self.dir())?;
                let file = self.storage.open(&self.path(), OpenMode::CreateNew)?;
                text = format!("{}\n", self.directory_line(&report()));
                state.file = Some(Arc::clone(&file));
                file
            }
        };

        for line in lines {
            text.push_str(&line.to_string());
            text.push('\n');
        }

        let bytes = wide(text.len());
        if state.len + bytes <= BYTES_MAX {
            file.write_at(Position(state.len), &[text.as_bytes()])?;
            state.len += bytes;
        }
        if durably {
            file.sync()?;
            self.storage.sync_dir(&self.dir())?;
        }
        Ok(())
    }

    fn directory_line(&self, report: &RecoveryReport) -> Value {
        let findings: Vec<Value> = report
            .findings
            .iter()
            .map(|finding| json!({ "row": finding.row, "path": shown(&finding.path), "said": finding.said }))
            .collect();
        let took: serde_json::Map<String, Value> =
            report.took.iter().map(|(part, us)| ((*part).to_owned(), json!(us))).collect();
        let mode = match self.mode {
            Mode::Consensus => "consensus",
            Mode::Embedded => "embedded",
        };

        json!({
            "kind": "directory",
            "format": FORMAT,
            "boot_epoch": self.identity.boot_epoch.get(),
            "opened_at_ms": self.opened_at.get(),
            "version": env!("CARGO_PKG_VERSION"),
            "mode": mode,
            "cluster": self.identity.cluster.to_string(),
            "node": self.identity.node.get(),
            "data": shown(&self.data_dir),
            "rows": report.rows,
            "findings": findings,
            "took_us": took,
        })
    }

    fn log_summary(&self, report: &RecoveryReport) {
        let counts = report.counts;
        tracing::info!(
            logs = report.logs_opened,
            unclean = counts.logs_unclean,
            read_only = counts.logs_read_only,
            kept_frames = counts.kept_frames,
            cut_bytes = counts.cut_bytes,
            quarantined_bytes = counts.quarantined_bytes,
            damaged_offsets = counts.damaged_offsets,
            unread_offsets = counts.unread_offsets,
            sealed_again = counts.sealed_again,
            took_us = counts.took_us,
            report = %self.path().display(),
            "recovered"
        );
    }
}

/// File name of the report of a start.
fn file_name(boot_epoch: u64) -> String {
    format!("{boot_epoch:020}.jsonl")
}

/// Removes the oldest reports, so that with a new one there are [`REPORTS_KEPT`].
fn prune(storage: &dyn Storage, dir: &Path) -> io::Result<()> {
    let mut epochs: Vec<u64> = storage
        .list(dir)?
        .iter()
        .filter_map(|entry| entry.name.strip_suffix(".jsonl")?.parse().ok())
        .collect();
    epochs.sort_unstable();

    let surplus = epochs.len().saturating_add(1).saturating_sub(REPORTS_KEPT);
    for epoch in epochs.into_iter().take(surplus) {
        storage.remove(&dir.join(file_name(epoch)))?;
    }
    Ok(())
}

fn shown(path: &Path) -> String {
    path.display().to_string()
}

fn ranges(ranges: &[std::ops::Range<Offset>]) -> Vec<[u64; 2]> {
    ranges.iter().map(|range| [range.start.get(), range.end.get()]).collect()
}

fn log_line(log: &LogRecovery) -> Value {
    let findings: Vec<Value> = log
        .findings
        .iter()
        .map(|finding| {
            json!({
                "row": finding.row,
                "path": shown(&finding.path),
                "position": finding.position.get(),
                "verdict": format!("{:?}", finding.verdict),
                "error": finding.error,
            })
        })
        .collect();

    let quarantined: Vec<Value> = log
        .quarantined
        .iter()
        .map(
            |quarantined| json!({ "from": shown(&quarantined.from), "piece": shown(&quarantined.piece), "bytes": quarantined.bytes }),
        )
        .collect();

    let took: serde_json::Map<String, Value> = Phase::ALL
        .iter()
        .filter_map(|(phase, name)| Some(((*name).to_owned(), json!(log.took.0.get(phase)?))))
        .collect();
    json!({
        "kind": "log",
        "generation": log.log.generation.get(),
        "partition": log.log.partition.get(),
        "kept_frames": log.kept_frames,
        "kept_bytes": log.kept_bytes,
        "kept_to": log.kept_to.map(|index| index.get()),
        "replayed_frames": log.replayed_frames,
        "differing_frames": log.differing_frames,
        "cut_bytes": log.cut_bytes,
        "zero_bytes": log.zero_bytes,
        "quarantined_bytes": log.quarantined_bytes,
        "quarantined": quarantined,
        "sealed_again": log.sealed_again,
        "sealed_bytes": log.sealed_bytes,
        "trimmed": log.trimmed,
        "damage": ranges(&log.damage),
        "unread": ranges(&log.unread),
        "read_only": log.read_only.as_deref().map(shown),
        "rows": log.rows,
        "findings": findings,
        "findings_left_out": log.findings_left_out,
        "took_us": took,
    })
}

fn summary_line(report: &RecoveryReport, counts: RecoveryCounts) -> Value {
    json!({
        "kind": "summary",
        "logs_opened": report.logs_opened,
        "logs_unclean": counts.logs_unclean,
        "logs_read_only": counts.logs_read_only,
        "findings": counts.findings,
        "kept_frames": counts.kept_frames,
        "kept_bytes": counts.kept_bytes,
        "replayed_frames": counts.replayed_frames,
        "differing_frames": counts.differing_frames,
        "cut_bytes": counts.cut_bytes,
        "zero_bytes": counts.zero_bytes,
        "quarantined_bytes": counts.quarantined_bytes,
        "sealed_again": counts.sealed_again,
        "damaged_offsets": counts.damaged_offsets,
        "unread_offsets": counts.unread_offsets,
        "took_us": counts.took_us,
    })
}
