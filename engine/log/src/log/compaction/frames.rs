//! Reads and verifies the frames (stored batches) of one sealed (complete) segment for compaction.
//!
//! A segment is large, and the caller must be able to pause a compaction. So each call reads only a part of
//! the segment. A damaged frame stops the compaction with an error.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use tidelog_wire::ids::Offset;

use super::CompactionError;
use crate::locks::Arc;
use crate::log::error::ReadError;
use crate::log::reading::locate::read_failed;
use crate::log::segments::Segment;
use crate::log::shared::SharedLog;
use crate::segment;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::walk::{Continuation, Depth, Step, VerifiedFrame, Walk};
use crate::storage::Position;
use crate::storage::open_files::OpenSegment;

/// The frames of a segment that were not read yet.
#[derive(Debug)]
pub(super) struct Frames {
    pub(super) segment: Arc<Segment>,
    /// First offset of the next segment.
    pub(super) end: Offset,
    pub(super) source: Arc<OpenSegment>,
    pub(super) header: SegmentHeader,
    pub(super) left: Range<Position>,
    expected: Continuation,
}

impl Frames {
    /// Begins with the segment that contains `at`. `None` if the log has not reached `at`, or if a checkpoint
    /// does not have the segment as a sealed one.
    pub(super) fn begin(shared: &SharedLog, at: Offset) -> Result<Option<Self>, CompactionError> {
        let (segment, end) = {
            let mut view = shared.view();
            shared.not_ended(&view)?;
            (view.segment_for(at).filter(|_| at < view.end), view.next_base(at))
        };
        let sealed_end = shared.core.retention.sealed_end(shared.id);
        let Some(segment) = segment.filter(|_| sealed_end.is_some_and(|sealed| end <= sealed)) else {
            return Ok(None);
        };

        shared.inspect(&segment)?;
        let source = shared.open_segment(&segment)?;
        let header = segment::read_header(source.file.as_ref())
            .map_err(|error| read_failed(&segment, "read the segment header", error))?;
        let Some(header) = header else {
            return Err(ReadError::Damaged { log: shared.id, range: segment.base..end }.into());
        };
        let left = FIRST_FRAME..segment.facts().end_position;
        let expected = Continuation { offset: header.base, chain: header.chain_start };
        Ok(Some(Self { segment, end, source, header, left, expected }))
    }

    /// Passes the next frames to `take`, with their batches: about `bytes_max` bytes. Returns their size, and 0
    /// after the last one. If `take` breaks, it gets the same frame in the next call.
    pub(super) fn read(
        &mut self,
        shared: &SharedLog,
        bytes_max: u64,
        mut take: impl FnMut(&VerifiedFrame, Bytes) -> Result<ControlFlow<()>, CompactionError>,
    ) -> Result<u64, CompactionError> {
        let source = Arc::clone(&self.source);
        let from = self.left.start;
        let limit = self.left.end.get();
        let mut walk =
            Walk::new(source.file.as_ref(), shared.tag, Depth::Full, from, limit, Some(self.expected));
        let failed = |error| read_failed(&self.segment, "walk the segment", error);
        let damaged = |at: Offset| ReadError::Damaged { log: shared.id, range: at..self.end };
        let mut bytes = 0;

        while self.left.start < self.left.end && bytes < bytes_max.max(1) {
            let Step::Frame(walked) = walk.step().map_err(failed)? else {
                return Err(damaged(self.expected.offset).into());
            };
            bytes = walked.end().get() - from.get();
            if take(&walked, walk.batch_bytes(&walked).map_err(failed)?)?.is_break() {
                break;
            }
            self.left.start = walked.end();
            self.expected = Continuation { offset: walked.ends(), chain: walked.header.chain };
        }

        if bytes == 0 && self.expected.offset != self.end {
            return Err(damaged(self.expected.offset).into());
        }
        Ok(bytes)
    }
}
