//! Compaction: keeps only the last record of each key, like [log compaction in
//! Kafka](https://kafka.apache.org/documentation/#compaction).
//!
//! A log that holds the current value of each key would grow forever, and retention would remove values that
//! are still current. So compaction removes a record if a later record has the same key. For example, of
//! `a=1, b=2, a=3` it keeps `b=2, a=3`, at their original offsets.
//!
//! The leader of a log proposes a [`CompactionGoal`]: the offsets up to which all replicas should compact.
//! Each replica then compacts its own segments, at its own pace, with a [`Compaction`]:
//! 1. It reads the records that were not compacted yet, and remembers the last offset of each key (`keys`).
//!    At most [`KEYS_MAX`] keys are in memory. If there are more, it does the other steps for the records so
//!    far, and then begins again.
//! 2. It reads each sealed (complete) segment with `frames`, the oldest first, and writes it again without
//!    the records whose key has a later record (`rewriting`, `output`). A small entry in the file, a gap,
//!    stands for the removed offsets.
//! 3. It replaces the segment by the new file, with one rename (`replacing`). So a crash leaves the old
//!    segment or the new segment.
//!
//! **The bytes of a compacted segment depend only on its records and on the goal.** It does not matter in how
//! many steps a replica got there, or what it had compacted before. So all replicas that had the same
//! segments and have reached the same goal have the same files.
//!
//! A record without a value, a tombstone, says that its key was deleted. It stays until every reader that may
//! have seen the key had time to read the tombstone, too ([`CompactionProgress::tombstones_due`]). A
//! tombstone is removed only in a later run than the older records of its key. So these records leave the
//! disk first, and a crash cannot bring the deleted key back.
//!
//! **Transactions.** A goal ends before the oldest open transaction, so each batch below the goal is
//! committed or aborted (`outcomes`). Aborted records are removed, and replace nothing. A batch that stays
//! loses the attribute of its transaction, so readers need no outcome for it. The control batch of a commit
//! is removed like a tombstone, in a later run.
//!
//! | what stays | reason |
//! |---|---|
//! | records without a key, and batches that this release cannot read | Compaction cannot tell that a later record replaces them. |
//! | the header of the last batch of each producer in a segment, until the tombstones there are removed | The header has the producer's last sequence number. |
//! | the control batch of each abort | The archive, or a reader of the old file, may still have the aborted records, and needs their outcome. |
//! | the newest segment | The last offset of the log must keep its record. |
//!
//! Keys are compared by a hash of 128 bits, which is only in memory.
//!
//! **Encryption.** A changed batch is encrypted again with the same key, and with a salt that is computed
//! from what is left. A batch that keeps only its header is stored plain. A batch that the reader's
//! [cipher](LogReader::with_cipher) cannot decrypt stops the run. Other replicas may be able to read that
//! batch, so keeping it whole would give different files.
//!
//! Damage stops a run. If the other replicas have compacted further by then, their files differ, and a
//! [`Merge`] repairs the damage.
//!
//! Not here: when a log is compacted, and how fast (`node`).

mod copy;
mod frames;
mod keys;
mod merging;
mod outcomes;
mod output;
mod replacing;
mod rewriting;

use std::ops::{ControlFlow, Range};

use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::encode_struct;
use tidelog_wire::ids::Offset;
use tidelog_wire::records::{RetainError, TransactionEnd};

use super::error::{LogError, ReadError};
use super::reading::reader::LogReader;
use crate::seeded;
pub use copy::{FetchedCopy, ServedCopy};
use frames::Frames;
use keys::Keys;
pub use merging::{Merge, MergedSegment};
use outcomes::{Lookup, Role};
use rewriting::{Rules, SegmentRewrite};

/// Most keys in memory at a time. One needs about 40 bytes.
pub const KEYS_MAX: usize = 1_800_000;

/// What all replicas of a log should compact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionGoal {
    /// Below this offset, only the last record of each key is kept. The beginning of a segment.
    pub keys: Offset,
    /// Below this offset, no tombstones are kept. At most `keys`.
    pub tombstones: Offset,
}

encode_struct!(CompactionGoal { keys, tombstones });

/// How far one replica has compacted a log. Checkpoints contain it.
///
/// If it is lost, the replica reads the whole log again, and then has the same files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionProgress {
    /// Below this offset, only the last record of each key is left.
    pub keys: Offset,
    /// Below this offset, no tombstones are left.
    pub tombstones: Offset,
    /// The tombstones below this offset are the next to be removed.
    pub waiting: Offset,
    /// For how long the older records of their keys have been gone, while this node was running.
    pub waited_ms: u64,
}

encode_struct!(CompactionProgress { keys, tombstones, waiting, waited_ms });

impl CompactionProgress {
    /// The offset below which tombstones may be removed now. Readers have `kept_ms` to read a tombstone after
    /// the older records of its key were removed.
    #[must_use]
    pub const fn tombstones_due(&self, kept_ms: u64) -> Offset {
        if self.waited_ms >= kept_ms { self.waiting } else { self.tombstones }
    }

    /// Whether this replica has reached `goal`.
    #[must_use]
    pub fn has_reached(&self, goal: CompactionGoal) -> bool {
        self.keys >= goal.keys && self.tombstones >= goal.tombstones
    }

    fn reach(&mut self, keys: Offset, tombstones: Offset) {
        self.keys = self.keys.max(keys);
        self.tombstones = self.tombstones.max(tombstones);
        if self.waiting <= self.tombstones {
            self.waiting = self.keys;
            self.waited_ms = 0;
        }
    }
}

/// Why a log cannot be compacted now. Nothing is lost: try again later.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// A record cannot be read, or the log was closed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A file operation failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The records of a batch cannot be compressed again.
    #[error(transparent)]
    Batch(#[from] RetainError),
}

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// More is left to do.
    Working {
        /// Bytes that it has read.
        read: u64,
        /// Bytes that it has written.
        written: u64,
    },
    /// The next segment cannot be replaced yet: a snapshot needs it, or a checkpoint does not have it as a
    /// sealed one. Or it has records of an open transaction. Or the log has not reached the goal.
    Waiting,
    /// This run has ended. [`LogReader::compacted`] shows what it has reached.
    Done,
}

/// One run over the segments of a log.
#[derive(Debug)]
pub struct Compaction {
    reader: LogReader,
    keys: Keys,
    lookup: Lookup,
    /// The offsets whose records are new to this run.
    new: Range<Offset>,
    /// Tombstones below this offset are removed.
    tombstones: Offset,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Reads the keys from this offset on.
    Keys(Offset, Option<Box<Frames>>),
    /// Rewrites the segment that contains this offset.
    Segments(Offset, Option<Box<SegmentRewrite>>),
}

impl Compaction {
    /// Begins a run toward `goal`. `None` if nothing is left to do. Tombstones at or above `tombstones_due` are
    /// kept, whatever the goal is.
    #[must_use]
    pub fn new(
        reader: LogReader,
        goal: CompactionGoal,
        tombstones_due: Offset,
        keys_max: usize,
    ) -> Option<Self> {
        let done = reader.compacted();
        // Also the records below the log start: other replicas may have compacted them before it rose.
        let from = done.keys.max(reader.first_base());
        let tombstones = goal.tombstones.min(tombstones_due).min(done.keys);
        let is_due = from < goal.keys || tombstones > done.tombstones;
        is_due.then(|| Self {
            lookup: Lookup::new(reader.clone()),
            reader,
            keys: Keys::new(keys_max, goal.keys.get().saturating_sub(from.get())),
            new: from..goal.keys.max(from),
            tombstones,
            stage: Stage::Keys(from, None),
        })
    }

    /// Does the next part of the work, about `bytes_max` bytes. Blocks on files.
    ///
    /// # Errors
    /// [`CompactionError`]: the run has to begin again. All segments are whole.
    pub fn step(&mut self, bytes_max: u64) -> Result<CompactionStep, CompactionError> {
        if let Some(step) = self.lookup.search(bytes_max)? {
            return Ok(step);
        }
        match &mut self.stage {
            Stage::Keys(next, _) if *next >= self.new.end || self.keys.is_full() => {
                debug_assert!(self.new.start <= *next, "a run reads the keys in the order of their offsets");
                self.new.end = self.new.end.min(*next);
                self.stage = Stage::Segments(Offset::ZERO, None);
                Ok(CompactionStep::Working { read: 0, written: 0 })
            }
            Stage::Keys(next, frames) => {
                let shared = &self.reader.shared;
                let Some(current) = started(frames, || Frames::begin(shared, *next))? else {
                    return Ok(CompactionStep::Waiting);
                };
                let keys = &mut self.keys;
                let lookup = &mut self.lookup;
                let read = current.read(shared, bytes_max, |walked, batch| {
                    // After the last key that fits, the other records wait for the next run.
                    if walked.ends() > *next && !keys.is_full() {
                        let Some(mut role) = lookup.role(walked.begins(), &batch) else {
                            return Ok(ControlFlow::Break(()));
                        };
                        if seeded!(CompactAborted) && role != Role::Outside {
                            role = Role::Ended(TransactionEnd::Committed);
                        }

                        *next = walked.ends();
                        if let Ok(stored) = StoredBatch::parse(batch, BatchLimits::CAP) {
                            keys.note(&self.reader.decrypt(stored)?, role)?;
                        }
                    }
                    Ok(ControlFlow::Continue(()))
                })?;

                if read == 0 {
                    *frames = None;
                }
                Ok(CompactionStep::Working { read, written: 0 })
            }
            Stage::Segments(at, rewriting) => {
                let shared = &self.reader.shared;
                let end = if self.keys.change_nothing() {
                    self.tombstones
                } else {
                    self.new.end.max(self.tombstones)
                };
                *at = (*at).max(self.reader.first_base());
                if *at >= end {
                    debug_assert!(
                        self.tombstones <= self.new.start,
                        "a tombstone is removed in a later run than the older records of its key"
                    );
                    shared.compacted().reach(self.new.end, self.tombstones);
                    return Ok(CompactionStep::Done);
                }

                let begin =
                    || Ok(Frames::begin(shared, *at)?.map(|frames| SegmentRewrite::new(shared, frames)));
                let Some(current) = started(rewriting, begin)? else { return Ok(CompactionStep::Waiting) };
                let rules = Rules { reader: &self.reader, keys: &self.keys, tombstones: self.tombstones };
                let step = current.step(shared, &rules, &mut self.lookup, bytes_max)?;
                if step == CompactionStep::Done {
                    *at = current.frames.end;
                    *rewriting = None;
                    return Ok(CompactionStep::Working { read: 0, written: 0 });
                }
                Ok(step)
            }
        }
    }
}

/// The current part of the work. Begins the next one if there is none.
fn started<T>(
    slot: &mut Option<Box<T>>,
    begin: impl FnOnce() -> Result<Option<T>, CompactionError>,
) -> Result<Option<&mut T>, CompactionError> {
    if slot.is_none() {
        *slot = begin()?.map(Box::new);
    }
    Ok(slot.as_deref_mut())
}

impl LogReader {
    /// First offset of the oldest segment. The log may start behind it.
    fn first_base(&self) -> Offset {
        let view = self.shared.view();
        view.segments.next_base_from(Offset::ZERO).unwrap_or(view.end)
    }

    /// How far this replica has compacted the log.
    #[must_use]
    pub fn compacted(&self) -> CompactionProgress {
        *self.shared.compacted()
    }

    /// Counts time during which readers could read the tombstones that are the next to be removed.
    pub fn add_waited(&self, ms: u64) {
        let mut compacted = self.shared.compacted();
        compacted.waited_ms = compacted.waited_ms.saturating_add(ms);
    }

    /// The highest goal up to `limit` that this replica could compact to now: the beginning of a segment. It
    /// leaves at least the newest segment.
    #[must_use]
    pub fn compactable_end(&self, limit: Offset) -> Offset {
        let sealed = self.shared.core.retention.sealed_end(self.log()).unwrap_or_default();
        self.complete_end(sealed.min(limit))
    }

    /// What [`LogReader::compactable_end`] returns once the kept checkpoints have all records.
    #[must_use]
    pub fn complete_end(&self, limit: Offset) -> Offset {
        let view = self.shared.view();
        let newest = view.segments.base_before(view.end).unwrap_or_default();
        view.segments.base_before(newest.min(limit).plus(1)).unwrap_or_default()
    }
}
