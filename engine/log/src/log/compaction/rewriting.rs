//! Rewrites one sealed (complete) segment without the records that a compaction removes.
//!
//! Each batch stays as it is, loses some records, or becomes a gap, which only states the removed offsets.
//! The remaining records keep their offsets. The parent module has the rules for what stays.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use tidelog_wire::batch::{AnyBatch, BatchLimits, StoredBatch};
use tidelog_wire::ids::{Offset, ProducerId};
use tidelog_wire::records::{ControlRecord, Record, RetainError, TransactionEnd, retain};

use super::frames::Frames;
use super::keys::{Keys, let_others_run};
use super::outcomes::{Lookup, Role};
use super::output::Output;
use super::replacing::ReplaceOutcome;
use super::{CompactionError, CompactionStep};
use crate::locks::Arc;
use crate::log::error::ReadError;
use crate::log::reading::locate::read_failed;
use crate::log::reading::reader::LogReader;
use crate::log::shared::SharedLog;
use crate::segment::LogTag;
use crate::segment::header::FIRST_FRAME;
use crate::segment::walk::{Depth, Step, VerifiedFrame, Walk};
use crate::storage::{File, Position};

/// Which records a run removes.
pub(super) struct Rules<'a> {
    /// The reader of the log, whose cipher decrypts and encrypts the batches.
    pub(super) reader: &'a LogReader,
    pub(super) keys: &'a Keys,
    /// Tombstones below this offset are removed.
    pub(super) tombstones: Offset,
}

/// What stays of a batch.
enum BatchRemainder {
    All,
    Some(Bytes),
    Nothing,
}

impl Rules<'_> {
    /// Adds the part of a batch that stays to `output`.
    pub(super) fn write(
        &self,
        output: &mut Output,
        walked: &VerifiedFrame,
        batch: &Bytes,
        role: Role,
        has_sequence: bool,
    ) -> Result<(), CompactionError> {
        match self.left_of(batch.clone(), role, has_sequence)? {
            BatchRemainder::All => output.frame(walked.header, batch)?,
            BatchRemainder::Some(changed) => {
                output.change()?;
                output.changed_frame(walked.header, &changed)?;
            }
            BatchRemainder::Nothing => {
                output.change()?;
                output.gap(walked.begins()..walked.ends(), walked.header);
            }
        }
        Ok(())
    }

    fn keeps(&self, record: &Record) -> bool {
        let_others_run(record);
        let Some(key) = &record.key else { return true };
        let is_old_tombstone = record.value.is_none() && record.offset < self.tombstones;
        !is_old_tombstone && !self.keys.has_later(key, record.offset)
    }

    /// A batch that `has_sequence` keeps its header for as long as tombstones are kept.
    fn left_of(
        &self,
        bytes: Bytes,
        role: Role,
        has_sequence: bool,
    ) -> Result<BatchRemainder, CompactionError> {
        let Ok(stored) = StoredBatch::parse(bytes, BatchLimits::CAP) else { return Ok(BatchRemainder::All) };
        let Some(last) = stored.last_offset() else { return Ok(BatchRemainder::All) };
        if stored.is_control() {
            let end = ControlRecord::of(stored.bytes()).map(|record| record.end);
            let is_old_commit = end == Some(TransactionEnd::Committed) && last < self.tombstones;
            return Ok(if is_old_commit { BatchRemainder::Nothing } else { BatchRemainder::All });
        }

        let plain = self.reader.decrypt(stored.clone())?;
        let settled = match role {
            Role::Outside => None,
            Role::Ended(TransactionEnd::Committed) => Some(plain.without_transaction()),
            Role::Ended(TransactionEnd::Aborted) => Some(plain.without_records().without_transaction()),
        };
        let batch = settled.as_ref().unwrap_or(&plain);
        let changed = match retain(batch, |record| self.keeps(record)) {
            Ok(changed) => changed,
            // Without a codec, this replica cannot know what the others keep.
            Err(RetainError::Read(error)) if !error.is_codec_missing() => None,
            Err(error) => return Err(error.into()),
        };

        let count = changed.as_ref().map_or(batch.count(), AnyBatch::count);
        if count == 0 && (last < self.tombstones || !has_sequence) {
            return Ok(BatchRemainder::Nothing);
        }

        // Another producer may have compressed it better. A batch above the limit could never be read again.
        let fits = |changed: &AnyBatch| changed.bytes().len() <= BatchLimits::CAP.batch_bytes_max;
        let Some(changed) = changed.filter(fits).or(settled) else { return Ok(BatchRemainder::All) };
        let failed = |source| ReadError::Key { log: self.reader.log(), offset: last, source };
        let rewritten = self.reader.cipher().encrypt_again(&stored, changed).map_err(failed)?;
        debug_assert!(
            count == 0 || rewritten.key_id() == stored.key_id(),
            "a changed batch with records keeps its key of encryption"
        );
        debug_assert!(
            stored.salt().is_none() || rewritten.salt() != stored.salt(),
            "a changed batch gets a new salt, so that no AES key encrypts two plaintexts"
        );
        Ok(BatchRemainder::Some(rewritten.into_bytes()))
    }
}

/// The last batch of each producer in the segment, up to a position. A segment has fewer producers than
/// batches, so this needs less memory than the segment.
#[derive(Debug)]
struct Producers {
    last: BTreeMap<ProducerId, Offset>,
    read_to: Position,
}

impl Producers {
    /// Reads the headers of the next frames. Returns how many bytes they cover.
    fn read_on(&mut self, file: &dyn File, tag: LogTag, end: Position, bytes_max: u64) -> io::Result<u64> {
        let from = self.read_to;
        let mut walk = Walk::new(file, tag, Depth::Headers, from, end.get(), None);
        while self.read_to.get().saturating_sub(from.get()) < bytes_max {
            // The rewriting verifies all frames, and reports what is wrong.
            let Step::Frame(walked) = walk.step()? else {
                self.read_to = end;
                break;
            };
            self.read_to = walked.end();
            if let Some(batch) = &walked.batch
                && let Some(producer) = &batch.producer
            {
                self.last.insert(producer.id, batch.base_offset);
            }
        }
        Ok(self.read_to.get().saturating_sub(from.get()))
    }

    /// Whether the batch has the last sequence number of its producer in this segment.
    fn ends_with(&self, walked: &VerifiedFrame) -> bool {
        let Some(batch) = &walked.batch else { return false };
        batch.producer.is_some_and(|producer| self.last.get(&producer.id) == Some(&batch.base_offset))
    }
}

/// One segment that is being rewritten.
#[derive(Debug)]
pub(super) struct SegmentRewrite {
    pub(super) frames: Frames,
    producers: Producers,
    output: Output,
}

impl SegmentRewrite {
    pub(super) fn new(shared: &SharedLog, frames: Frames) -> Self {
        let producers = Producers { last: BTreeMap::new(), read_to: FIRST_FRAME };
        Self { producers, output: Output::new(shared, &frames.header), frames }
    }

    /// Reads the next frames. At the end, replaces the segment, unless all of its records stay.
    pub(super) fn step(
        &mut self,
        shared: &SharedLog,
        rules: &Rules<'_>,
        lookup: &mut Lookup,
        bytes_max: u64,
    ) -> Result<CompactionStep, CompactionError> {
        let frames = &mut self.frames;
        let producers = &mut self.producers;
        let output = &mut self.output;
        let source = Arc::clone(&frames.source);
        let end = frames.left.end;

        if producers.read_to < end {
            let read = producers.read_on(source.file.as_ref(), shared.tag, end, bytes_max);
            let bytes = read.map_err(|error| read_failed(&frames.segment, "walk the segment", error))?;
            return Ok(CompactionStep::Working { read: bytes, written: 0 });
        }

        let copied = output.copy(source.file.as_ref(), bytes_max)?;
        if copied > 0 {
            return Ok(CompactionStep::Working { read: copied, written: copied });
        }

        let before = output.written();
        let read = frames.read(shared, bytes_max, |walked, batch| {
            let offsets = walked.begins()..walked.ends();
            if walked.batch.is_none() {
                // Replicas have no markers.
                output.gap(offsets, walked.header);
                return Ok(ControlFlow::Continue(()));
            }

            let Some(role) = lookup.role(offsets.start, &batch) else { return Ok(ControlFlow::Break(())) };
            rules.write(output, walked, &batch, role, producers.ends_with(walked))?;
            Ok(ControlFlow::Continue(()))
        })?;

        if read > 0 {
            let written = output.written() - before;
            return Ok(CompactionStep::Working { read, written });
        }

        let Some(path) = output.finish(&frames.header)? else { return Ok(CompactionStep::Done) };
        let old = (Arc::clone(&frames.segment), source);
        match shared.replace_segment(frames.segment.base..frames.end, Some(&old), path)? {
            ReplaceOutcome::Yes => output.replaced(),
            ReplaceOutcome::Waiting => return Ok(CompactionStep::Waiting),
            ReplaceOutcome::Gone => {}
        }
        Ok(CompactionStep::Done)
    }
}
