//! The commands for mirrored and read-only logs, and their refusals. A *mirrored* log takes only copies from
//! another cluster, its *source*. The *mode* of a log says whether it is writable, read-only or mirrored.
//!
//! Each command may be late or repeated, and must do no harm then. So a copy names the end at which it
//! expects its log, and a change of the mode has a rising number, its *revision*. A log refuses a copy for
//! another end, and ignores an older revision.
//!
//! Not here: their effects (`super::copies`, `super::log_modes`).

use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

use super::log_state::{Halt, LogMode};
use crate::logs::OpenLog;
use crate::outcome::{Outcome, Refusal};

/// Most offsets that a failover leaves out above the last known end of the source.
pub const GAP_MAX: u64 = 1 << 30;

/// The epoch base for a log whose source has reached `epoch`. It lasts for many further elections there. `None` if too few epochs
/// would be left for this cluster.
#[must_use]
pub fn epoch_base_above(epoch: LeaderEpoch) -> Option<i32> {
    epoch.get().max(0).checked_add(1 << 16).filter(|base| *base <= i32::MAX - (1 << 27))
}

/// What a leader has learnt from one fetch, besides the batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceFetch {
    /// The log must end here.
    pub end: Offset,
    /// It must have this chain there.
    pub chain: Chain,
    /// The log start of the source. If it is above `end`, the log moves there. A batch may contain it, so that needs a batch
    /// above it, or a `source_end` or `gap_to` that shows that there is none.
    pub start: Offset,
    /// The source has no records between the batches and this offset.
    pub gap_to: Offset,
    /// The high watermark of the source.
    pub source_end: Offset,
    /// With these batches, the log has all that the source had at this time.
    pub complete_at: Option<TimestampMs>,
    /// Compaction at the source may have removed tombstones before this fetch.
    pub is_unproven: bool,
}

/// The mode that the catalogue wants for a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModeChange {
    /// The log.
    pub log: LogId,
    /// The change is ignored unless this number is above that of the last one.
    pub revision: u64,
    /// The new mode.
    pub mode: LogMode,
    /// The log raises its epoch base to this one.
    pub epoch_base: i32,
    /// For a failover: new records begin so many offsets above the last known end of the source.
    pub gap: Option<u64>,
    /// The source has reached at least this end.
    pub source_end: Offset,
}

encode_struct! {
    SourceFetch { end, chain, start, gap_to, source_end, complete_at, is_unproven }
    ModeChange { log, revision, mode, epoch_base, gap, source_end }
}

encode_enum! {
    /// A fact about a mirrored log that a new leader needs.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the notes explain the fields")]
    pub enum CopyNote {
        /// The source had this end. The time counts only if the log has reached it, and is not halted.
        1 = Progress { source_end: Offset, complete_at: Option<TimestampMs> },
        /// The log takes no more copies. The first reason stays.
        2 = Halt(halt: Halt),
        /// It takes copies again.
        3 = Resume,
        /// It may have keys that the source has deleted.
        4 = Unproven,
        /// A comparison has found no difference below `end`.
        5 = Proven { end: Offset },
    }
}

encode_enum! {
    /// A change of many logs of one group. It skips those that are not open.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum LogsCommand {
        /// Opens logs, and then changes modes. So no append finds a new log without its mode.
        1 = SetModes { open: Vec<OpenLog>, changes: Vec<ModeChange> },
        /// Stores facts about those logs that are mirrored.
        2 = Note { notes: Vec<(LogId, CopyNote)> },
    }
}

encode_enum! {
    /// Why a log has not taken a client's batch or a copy.
    #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
    #[expect(missing_docs, reason = "the messages explain the refusals")]
    pub enum ModeRefusal {
        #[error("its channel is read-only; `tidelog channel configure --writable` changes that")]
        1 = ReadOnly,
        #[error("only its mirror may change it; use the source, or run `tidelog mirror promote`")]
        2 = Mirrored,
        #[error("it is not mirrored, so it takes no copy")]
        3 = NotMirrored,
        #[error("its copy is halted; `tidelog mirror status` has the reason")]
        4 = Halted,
        #[error("a copy has leader epoch {epoch}, which is above the epoch base of the log")]
        5 = EpochTooHigh { epoch: LeaderEpoch },
        #[error("offset {offset} of the source cannot be copied: {problem}")]
        6 = BadCopy { offset: Offset, problem: String },
    }
}

impl ModeRefusal {
    pub(crate) const fn of(self, log: LogId) -> Outcome {
        Outcome::Refused(Refusal::Mode { log, reason: self })
    }
}
