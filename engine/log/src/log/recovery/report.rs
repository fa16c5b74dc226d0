//! The report of the recovery of one log: what it found, and what it did.
//!
//! An operator must be able to see each change that recovery has made. Log messages, metrics, tests and the
//! report file all use this report.
//!
//! Every byte that recovery adds or removes is counted. `sealed_bytes` are rewritten indexes and footers,
//! `zero_bytes` are zeros that were cut off, and `quarantined_bytes` were moved to the quarantine directory:
//! `bytes before + sealed_bytes = bytes after + zero_bytes + quarantined_bytes`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidelog_wire::ids::{LogId, Offset, RaftIndex};

use crate::classifier::table::{MarkSide, Observation, RecoveryAction, Row};
use crate::clock::{Clock, micros};
use crate::storage::Position;

/// Limit of findings in the report of one log. Later ones are only counted.
pub const FINDINGS_MAX: usize = 1_000;

/// One finding of recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file, or the directory if a file is missing.
    pub path: PathBuf,
    /// Position in the file.
    pub position: Position,
    /// The side of the durable mark.
    pub place: MarkSide,
    /// What was observed.
    pub seen: Observation,
    /// The action taken.
    pub verdict: RecoveryAction,
    /// Name of the row in the decision table.
    pub row: &'static str,
    /// The operating system's error, if bytes were unreadable.
    pub error: Option<String>,
}

/// A file or range that recovery moved to quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedPiece {
    /// Original path.
    pub from: PathBuf,
    /// Path in the quarantine.
    pub piece: PathBuf,
    /// Size in bytes.
    pub bytes: u64,
}

/// Phases of recovery, for time measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Listing the directory, opening files and reading their headers.
    List,
    /// Segments below the durable mark: reading footers and sealing again.
    Below,
    /// Verifying the frames above the durable mark.
    Walk,
    /// Copying and moving to quarantine, and cutting.
    Quarantine,
    /// Syncing the kept data.
    Sync,
}

impl Phase {
    /// All phases, with their names in reports.
    pub const ALL: [(Self, &'static str); 5] = [
        (Self::List, "list"),
        (Self::Below, "below"),
        (Self::Walk, "walk"),
        (Self::Quarantine, "quarantine"),
        (Self::Sync, "sync"),
    ];
}

/// Microseconds spent in each phase. All zero if the engine has no clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PhaseTimes(pub BTreeMap<Phase, u64>);

impl PhaseTimes {
    /// Sum of all phases in microseconds.
    #[must_use]
    pub fn total_us(&self) -> u64 {
        self.0.values().copied().fold(0, u64::saturating_add)
    }
}

/// Result of the recovery of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogRecovery {
    /// The log.
    pub log: LogId,
    /// Verified frames above the durable mark that were kept.
    pub kept_frames: u64,
    /// Size of these frames in bytes.
    pub kept_bytes: u64,
    /// Raft index of the last kept frame.
    pub kept_to: Option<RaftIndex>,
    /// Kept frames that matched the entries applied again, so nothing was written.
    pub replayed_frames: u64,
    /// Kept frames that did not match, or that followed such a frame. They were moved to
    /// quarantine.
    pub differing_frames: u64,
    /// Bytes cut from files that remain. The quarantine has a copy of each.
    pub cut_bytes: u64,
    /// Zeros that were cut.
    pub zero_bytes: u64,
    /// Everything moved to quarantine: cut bytes and whole files. Limited to [`FINDINGS_MAX`]
    /// entries.
    pub quarantined: Vec<QuarantinedPiece>,
    /// Total size of everything moved to quarantine.
    pub quarantined_bytes: u64,
    /// Segments whose index and footer were rewritten.
    pub sealed_again: u64,
    /// Size of the rewritten headers, indexes and footers.
    pub sealed_bytes: u64,
    /// Segments below the log start that were released.
    pub trimmed: u64,
    /// Damaged ranges, in rising order.
    pub damage: Vec<Range<Offset>>,
    /// Ranges that are unreadable now, in rising order. They were not changed.
    pub unread: Vec<Range<Offset>>,
    /// The file that makes the log read-only, because its end cannot be read. `None` if the log
    /// takes appends.
    pub read_only: Option<PathBuf>,
    /// How often each row of the table applied.
    pub rows: BTreeMap<&'static str, u64>,
    /// Everything that was not simply intact.
    pub findings: Vec<Finding>,
    /// Number of findings beyond [`FINDINGS_MAX`].
    pub findings_left_out: u64,
    /// Duration.
    pub took: PhaseTimes,
}

impl LogRecovery {
    pub(crate) fn new(log: LogId) -> Self {
        Self { log, ..Self::default() }
    }

    /// Whether everything was simply intact.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty()
    }

    /// Counts a row, and adds a finding if something was not simply intact.
    pub(crate) fn decided(
        &mut self,
        row: &Row,
        path: &Path,
        position: Position,
        place: MarkSide,
        error: Option<String>,
    ) {
        *self.rows.entry(row.name).or_default() += 1;
        if !matches!(row.verdict, RecoveryAction::Intact | RecoveryAction::Unlink) {
            let path = path.to_path_buf();
            let seen = row.seen;
            let verdict = row.verdict;
            let row = row.name;
            self.name(Finding { path, position, place, seen, verdict, row, error });
        }
    }

    fn name(&mut self, finding: Finding) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding);
        } else {
            self.findings_left_out += 1;
        }
    }

    /// Adds later findings.
    pub(crate) fn add(&mut self, late: Self) {
        let sums = [
            (&mut self.replayed_frames, late.replayed_frames),
            (&mut self.differing_frames, late.differing_frames),
            (&mut self.cut_bytes, late.cut_bytes),
            (&mut self.zero_bytes, late.zero_bytes),
            (&mut self.quarantined_bytes, late.quarantined_bytes),
            (&mut self.sealed_again, late.sealed_again),
            (&mut self.sealed_bytes, late.sealed_bytes),
            (&mut self.findings_left_out, late.findings_left_out),
        ];

        for (sum, more) in sums {
            *sum = sum.saturating_add(more);
        }

        for (row, more) in late.rows {
            *self.rows.entry(row).or_default() += more;
        }

        for (phase, more) in late.took.0 {
            let spent = self.took.0.entry(phase).or_default();
            *spent = spent.saturating_add(more);
        }

        let left = FINDINGS_MAX - self.quarantined.len();
        self.quarantined.extend(late.quarantined.into_iter().take(left));
        for finding in late.findings {
            self.name(finding);
        }

        let lists = [(&mut self.damage, late.damage), (&mut self.unread, late.unread)];
        for (known, more) in lists {
            known.extend(more);
            known.sort_by_key(|range| range.start);
            known.dedup();
        }
    }

    /// Counts a verified frame.
    pub(crate) fn keep_frame(&mut self, bytes: u64) {
        self.kept_frames += 1;
        self.kept_bytes = self.kept_bytes.saturating_add(bytes);
    }

    /// Counts a file or range that was moved to quarantine.
    pub(crate) fn add_quarantined(&mut self, quarantined: QuarantinedPiece) {
        self.quarantined_bytes = self.quarantined_bytes.saturating_add(quarantined.bytes);
        if self.quarantined.len() < FINDINGS_MAX {
            self.quarantined.push(quarantined);
        }
    }
}

/// One line for the log of the process.
impl fmt::Display for LogRecovery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "log of {:#}: {} frames kept", self.log, self.kept_frames)?;
        let counts = [
            (self.cut_bytes, "bytes cut"),
            (self.quarantined_bytes, "bytes moved to quarantine"),
            (self.sealed_again, "segments sealed again"),
        ];
        for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
            write!(out, ", {count} {what}")?;
        }

        for (ranges, what) in [(&self.damage, "damaged"), (&self.unread, "unreadable")] {
            for range in ranges {
                write!(out, ", offsets {}..{} {what}", range.start, range.end)?;
            }
        }

        if let Some(path) = &self.read_only {
            write!(out, ", read-only because the end of {} cannot be read", path.display())?;
        }
        for (row, count) in self.rows.iter().filter(|(_, count)| **count > 0) {
            write!(out, "; {row} x{count}")?;
        }
        Ok(())
    }
}

/// Measures the phases of one recovery. Exactly one phase is active at any time.
#[derive(Debug)]
pub(crate) struct Stopwatch {
    clock: Option<Arc<dyn Clock>>,
    phase: Phase,
    since: u64,
    took: PhaseTimes,
}

impl Stopwatch {
    pub(crate) fn new(clock: Option<Arc<dyn Clock>>) -> Self {
        let since = micros(clock.as_deref());
        Self { clock, phase: Phase::List, since, took: PhaseTimes::default() }
    }

    /// Switches to `phase` and returns the previous one.
    pub(crate) fn enter(&mut self, phase: Phase) -> Phase {
        let now = micros(self.clock.as_deref());
        let spent = self.took.0.entry(self.phase).or_default();
        *spent = spent.saturating_add(now.saturating_sub(self.since));
        self.since = now;
        std::mem::replace(&mut self.phase, phase)
    }

    /// Returns the time spent in each phase.
    pub(crate) fn stop(&mut self) -> PhaseTimes {
        let phase = self.phase;
        self.enter(phase);
        std::mem::take(&mut self.took)
    }
}
