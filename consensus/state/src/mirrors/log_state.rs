//! Who may append to a log, and what a mirrored log knows about its *source*, the log in another cluster that
//! it copies.
//!
//! A new leader must continue a copy where the old leader stopped, and must know the state of the copy. A
//! copy is *complete* if it has all that the source had at some time. It is *unproven* if it may have missed
//! a tombstone that the source has compacted away. It is *halted* if it cannot continue.
//!
//! So these facts are replicated with the log, among its [marks](crate::logs::Marks). Checkpoints and
//! snapshots store them, and they move with the log to another raft group.
//!
//! Not here: whether a log should be writable, read-only or mirrored (`super::intent`).

use std::fmt::Display;
use std::ops::Range;

use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{Chain, Offset, RaftIndex, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

use super::log_command::CopyNote;

/// Longest reason of a halt.
const HALT_BYTES_MAX: usize = 1024;
/// The code of the halt after which a transaction of this cluster may end in a mirrored log. So that halt is never lifted.
pub(super) const OWN_TRANSACTION: u16 = 1801;
/// A log remembers its longest gaps.
const GAPS_KEPT: usize = 16;

/// Who may append to a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogMode {
    /// Clients.
    #[default]
    Writable,
    /// Only a restore. Open transactions may end.
    ReadOnly,
    /// Only its mirror.
    Mirrored,
}

encode_enum!(LogMode { 1 = Writable, 2 = ReadOnly, 3 = Mirrored });

/// Why a mirrored log takes no more copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Halt {
    /// The number of the error code.
    pub code: u16,
    /// The cause and the next step.
    pub message: String,
}

impl Halt {
    /// The halt for `error`.
    pub fn of(error: &(impl Coded + Display)) -> Self {
        Self::new(error.code().map_or(0, Code::number), &error.to_string())
    }

    /// Keeps the first 1,024 bytes of `message`.
    #[must_use]
    pub fn new(code: u16, message: &str) -> Self {
        let fitting = (0..=message.len().min(HALT_BYTES_MAX)).rev().find_map(|end| message.get(..end));
        Self { code, message: fitting.unwrap_or_default().to_owned() }
    }
}

/// Where a copy has ended, and the log has become writable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cutover {
    /// The end of the copy.
    pub end: Offset,
    /// The chain there.
    pub chain: Chain,
    /// The last known end of the source. At least `end`.
    pub source_end: Offset,
    /// The offset of the first new record.
    pub next: Offset,
    /// The number of copied transactions that were open, and are aborted.
    pub aborted: u32,
    /// When the copy was last known to be complete.
    pub complete_at: Option<TimestampMs>,
}

/// The longest ranges of offsets that were copied or left out without records, in rising order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    pub(crate) ranges: Vec<Range<Offset>>,
}

impl Gaps {
    /// Adds a gap, and joins it with those that it touches.
    pub(crate) fn add(&mut self, mut gap: Range<Offset>, log_start: Offset) {
        self.ranges.retain(|known| known.end > log_start);
        let first = self.ranges.partition_point(|known| known.end < gap.start);
        let behind = self.ranges.partition_point(|known| known.start <= gap.end);
        for known in self.ranges.drain(first..behind.max(first)) {
            gap = gap.start.min(known.start)..gap.end.max(known.end);
        }

        self.ranges.insert(first, gap);
        if self.ranges.len() > GAPS_KEPT {
            let shortest = self.ranges.iter().min_by_key(|known| length(known)).cloned();
            self.ranges.retain(|known| Some(known) != shortest.as_ref());
        }
    }

    /// How many offsets below `end` it takes to have so many `records`.
    #[must_use]
    pub fn offsets_with(&self, records: u64, end: Offset) -> u64 {
        self.ranges.iter().rev().fold(records, |offsets, gap| {
            if length(&(gap.end..end)) < offsets { offsets.saturating_add(length(gap)) } else { offsets }
        })
    }
}

pub(super) const fn length(offsets: &Range<Offset>) -> u64 {
    offsets.end.get().saturating_sub(offsets.start.get())
}

/// The mode of a log, and the state of its copy. An ordinary log has the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorMarks {
    /// Who may append.
    pub mode: LogMode,
    /// The revision of the last [`ModeChange`](super::ModeChange).
    pub revision: u64,
    /// Whether the log is or was mirrored.
    pub is_copy: bool,
    /// The end of the last copy.
    pub copied_to: Offset,
    /// The highest end of the source that a leader has stored.
    pub source_end: Offset,
    /// The time of the first copy, if the log had no records then.
    pub began_at: Option<TimestampMs>,
    /// The log has all that the source had at this time.
    pub complete_at: Option<TimestampMs>,
    /// Tombstones of the source may be missing below this offset.
    pub unproven: Option<Offset>,
    /// Why the log takes no copies.
    pub halt: Option<Halt>,
    /// Where it has become writable.
    pub cutover: Option<Cutover>,
    /// Offsets that `retention.records` does not count.
    pub gaps: Gaps,
    /// The last entry whose copy was accepted, and whether it raises the log start.
    pub(super) accepted: (RaftIndex, bool),
}

encode_struct! {
    Halt { code, message: text HALT_BYTES_MAX }
    Cutover { end, chain, source_end, next, aborted, complete_at }
    Gaps { ranges: list GAPS_KEPT }
    MirrorMarks {
        mode,
        revision,
        is_copy,
        copied_to,
        source_end,
        began_at,
        complete_at,
        unproven,
        halt,
        cutover,
        gaps,
        accepted,
    }
}

impl MirrorMarks {
    /// Sets the mode of a log that ends at `end`. A new mirror knows nothing of an earlier source, but a doubt about the records stays.
    pub(super) fn enter(&mut self, mode: LogMode, revision: u64, end: Offset) {
        debug_assert!(self.revision < revision, "a log takes only a newer revision of its mode");
        if mode == LogMode::Mirrored && self.mode != mode {
            let gaps = std::mem::take(&mut self.gaps);
            let unproven = self.unproven;
            *self = Self { is_copy: true, copied_to: end, gaps, unproven, ..Self::default() };
        }
        self.mode = mode;
        self.revision = revision;
    }

    /// Stores a fact about a log that ends at `log_end`.
    pub(super) fn note(&mut self, note: CopyNote, log_end: Offset) {
        match note {
            CopyNote::Progress { source_end, complete_at } => {
                self.source_end = self.source_end.max(source_end);
                // The time may fall, or a wrong clock would leave one in the future.
                if log_end >= source_end && self.halt.is_none() {
                    self.complete_at = complete_at.or(self.complete_at);
                }
            }
            CopyNote::Halt(halt) => self.halt = self.halt.take().or(Some(halt)),
            CopyNote::Resume => self.halt = self.halt.take().filter(|halt| halt.code == OWN_TRANSACTION),
            CopyNote::Unproven => self.unproven = Some(log_end),
            CopyNote::Proven { end } => self.unproven = self.unproven.filter(|below| *below > end),
        }
    }
}
