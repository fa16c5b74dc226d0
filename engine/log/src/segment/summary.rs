//! The summary of a segment: its sparse index, its end and its largest timestamp.
//!
//! Sealing, which writes the index and the footer of a full segment, needs these facts, and should not have
//! to read the segment again. So the writer adds each frame (stored batch) to the summary when it appends the
//! frame. After a restart, a walk over the file builds the same summary.

use std::io;

use tidelog_wire::ids::{Chain, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::LogTag;
use super::footer::{Footer, INDEX_EVERY, IndexEntry};
use super::header::FIRST_FRAME;
use super::stored::BatchFacts;
use super::walk::{Continuation, Depth, Step, VerifiedFrame, Walk};
use crate::storage::{File, Position};

/// Summary of the frames of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) base: Offset,
    /// Next offset after the last frame.
    pub(crate) end: Offset,
    /// End of the last frame or marker.
    pub(crate) end_position: Position,
    pub(crate) chain: Chain,
    pub(crate) max_timestamp: TimestampMs,
    pub(crate) index: Vec<IndexEntry>,
    /// Number of markers.
    pub(crate) markers: u64,
    /// Every frame was fully verified. Only then may the segment be sealed from this summary.
    pub(crate) verified: bool,
}

impl Summary {
    /// Summary of a segment that begins at `base` and has no frame yet.
    pub(crate) const fn new(base: Offset, chain_start: Chain) -> Self {
        Self {
            base,
            end: base,
            end_position: FIRST_FRAME,
            chain: chain_start,
            max_timestamp: TimestampMs(i64::MIN),
            index: Vec::new(),
            markers: 0,
            verified: true,
        }
    }

    /// Summarizes the frames of a file from the first one up to the first fault, and returns what
    /// ended them. Verifies them completely.
    pub(crate) fn of_file(
        file: &dyn File,
        tag: LogTag,
        expected: Continuation,
        limit: u64,
    ) -> io::Result<(Self, Step)> {
        let mut summary = Self::new(expected.offset, expected.chain);
        let mut walk = Walk::new(file, tag, Depth::Full, FIRST_FRAME, limit, Some(expected));
        loop {
            match walk.step()? {
                Step::Frame(walked) => summary.take(&walked),
                end @ (Step::End | Step::Fault(_)) => return Ok((summary, end)),
            }
        }
    }

    /// Adds a frame.
    pub(crate) fn take(&mut self, walked: &VerifiedFrame) {
        match &walked.batch {
            Some(batch) => self.add(walked.position, walked.end(), batch, walked.header.chain),
            None => {
                self.reach(walked.end(), walked.ends(), walked.header.chain);
                self.markers += u64::from(!walked.is_gap());
            }
        }
    }

    /// Adds the batch whose frame begins at `position` and ends at `end_position`.
    pub(crate) fn add(
        &mut self,
        position: Position,
        end_position: Position,
        batch: &BatchFacts,
        chain: Chain,
    ) {
        let due = self
            .index
            .last()
            .is_none_or(|last| position.get().saturating_sub(last.position.get()) >= INDEX_EVERY);
        if due {
            self.index.push(IndexEntry {
                offset: batch.base_offset,
                position,
                max_before: self.max_timestamp,
            });
        }

        self.end = batch.end();
        self.end_position = end_position;
        self.chain = chain;
        self.max_timestamp = self.max_timestamp.max(batch.max_timestamp);
    }

    /// Adds a marker, which states the end offset and the chain of the log.
    pub(crate) fn add_marker(&mut self, end_position: Position, end: Offset, chain: Chain) {
        self.reach(end_position, end, chain);
        self.markers += 1;
    }

    const fn reach(&mut self, end_position: Position, end: Offset, chain: Chain) {
        self.end_position = end_position;
        self.end = end;
        self.chain = chain;
    }

    /// Encodes the index and the footer that follow the frames.
    pub(crate) fn seal_bytes(&self, tag: LogTag) -> Vec<u8> {
        let footer = Footer {
            index_entries: u32::try_from(self.index.len()).unwrap_or(u32::MAX),
            record_count: self.end.get().saturating_sub(self.base.get()),
            last_offset: Offset(self.end.get().saturating_sub(1)),
            max_timestamp: self.max_timestamp,
            chain_end: self.chain,
            index_position: self.end_position,
            log_tag: tag,
        };
        footer.encode(&self.index)
    }

    /// Length of the sealed file.
    pub(crate) fn sealed_len(&self) -> u64 {
        let index = wide(self.index.len()) * 24;
        self.end_position.get().saturating_add(index).saturating_add(64)
    }
}

/// The last entry whose frame begins at or below `offset`.
pub(crate) fn entry_for_offset(index: &[IndexEntry], offset: Offset) -> Option<IndexEntry> {
    let behind = index.partition_point(|entry| entry.offset <= offset);
    index.get(behind.checked_sub(1)?).copied()
}

/// The last entry before which all records are older than `time`.
pub(crate) fn entry_for_time(index: &[IndexEntry], time: TimestampMs) -> Option<IndexEntry> {
    let behind = index.partition_point(|entry| entry.max_before < time);
    index.get(behind.checked_sub(1)?).copied()
}
