//! Finds the frame (a batch with the header under which a segment stores it) that contains an offset.
//!
//! The index of a segment is sparse: it lists only some of the frames. So the search takes the last index
//! entry at or below the offset, and then walks over a few frame headers.

use std::io;

use tidelog_wire::ids::{Offset, TimestampMs};

use crate::locks::Arc;
use crate::log::damage::Hole;
use crate::log::error::ReadError;
use crate::log::segments::Segment;
use crate::log::shared::SharedLog;
use crate::log::writing::buffer::BufferedFile;
use crate::segment::file_name;
use crate::segment::footer::IndexEntry;
use crate::segment::header::FIRST_FRAME;
use crate::segment::sealed::load_sealed;
use crate::segment::state::SegmentState;
use crate::segment::stored::BatchFacts;
use crate::segment::summary::{Summary, entry_for_offset, entry_for_time};
use crate::segment::walk::{Depth, Step, VerifiedFrame, Walk};
use crate::storage::open_files::OpenSegment;
use crate::storage::salvage::Salvage;
use crate::storage::{File, OpenMode, Position};

/// How often a reader that summarizes a segment tries to catch up with the writer. With several
/// rounds, the writer itself always gets a complete summary.
const CATCH_UP_ROUNDS: usize = 4;

/// Result of locating an offset.
pub(crate) enum OffsetLocation {
    /// The frame whose batch contains the offset.
    Frame(VerifiedFrame),
    /// Compaction has removed the record. The frame is the gap that contains its offset.
    Removed(VerifiedFrame),
    /// The offset is damaged. The hole ends at the next valid batch or at the end of the segment.
    Damaged(Hole),
}

impl SharedLog {
    pub(crate) fn open_segment(&self, segment: &Segment) -> Result<Arc<OpenSegment>, ReadError> {
        let key = (self.id, segment.base);
        let replaced = || segment.facts().replaced.clone();
        if let Some(old) = replaced() {
            return Ok(old);
        }

        let opened = self.open_at(segment.base);
        // The file at this path may be the new one, which does not match the facts of this segment.
        if let Some(old) = replaced() {
            return Ok(old);
        }
        if let Err(gone) = self.still_there(segment) {
            // Another thread may have unlinked the file and closed its handle before this one was
            // opened.
            self.core.open_files.close(key);
            return Err(gone);
        }
        opened.map_err(|source| read_failed(segment, "open the segment", source))
    }

    /// The file of the segment `base`, followed by its frames in the write buffer.
    pub(crate) fn open_at(&self, base: Offset) -> io::Result<Arc<OpenSegment>> {
        self.core.open_files.open((self.id, base), self.session, || {
            let file = self.core.storage.open(&self.path.join(file_name(base)), OpenMode::Read)?;
            Ok(Arc::new(BufferedFile { file, buffer: Arc::clone(&self.buffer), base }))
        })
    }

    /// Checks that the log session and `segment` are still current.
    fn still_there(&self, segment: &Segment) -> Result<(), ReadError> {
        let view = self.view();
        self.not_ended(&view)?;
        if view.segments.contains(segment.base) {
            return Ok(());
        }
        Err(ReadError::OutOfRange { log: self.id, asked: segment.base, start: view.start, end: view.end })
    }

    /// The index entry from which to search for `offset`.
    fn entry_for(
        &self,
        segment: &Segment,
        open: &OpenSegment,
        key: Key,
    ) -> Result<Option<IndexEntry>, ReadError> {
        let pick = |index: &[IndexEntry]| match key {
            Key::Offset(offset) => entry_for_offset(index, offset),
            Key::Time(time) => entry_for_time(index, time),
        };
        let (state, end, end_position) = {
            let facts = segment.facts();
            if let Some(summary) = &facts.summary {
                return Ok(pick(&summary.index));
            }
            (facts.state, facts.end, facts.end_position)
        };
        match state {
            SegmentState::Sealed => {
                if let Some(index) = open.index.get() {
                    return Ok(pick(index));
                }

                let loaded = match load_sealed(open.file.as_ref(), self.tag) {
                    Ok(Ok((_, index))) => index,
                    Ok(Err(_)) => {
                        let file = open.file.as_ref();
                        self.summarize(segment, file, None, end, end_position)?.index
                    }
                    Err(source) => return Err(read_failed(segment, "read the index", source)),
                };
                Ok(pick(open.index.get_or_init(|| loaded)))
            }
            SegmentState::Active | SegmentState::Sealing | SegmentState::Fenced => {
                self.with_summary(segment, open.file.as_ref(), |summary| pick(&summary.index))
            }
        }
    }

    /// Passes the summary of an unsealed segment to a closure. If there is none yet, walks the
    /// frame headers first, without a lock. The writer may append meanwhile, so this tries to catch
    /// up with it. If that fails, the summary still covers what this caller asked for; the next
    /// caller tries again. A summary with gaps from unreadable bytes is also used only for this
    /// caller.
    fn with_summary<T>(
        &self,
        segment: &Segment,
        file: &Salvage,
        look: impl Fn(&Summary) -> T,
    ) -> Result<T, ReadError> {
        let mut known: Option<Summary> = None;
        let mut rounds = 0_usize;
        loop {
            let refused = file.refused(0..u64::MAX).is_some();
            let (end, end_position) = {
                let mut facts = segment.facts();
                if let Some(summary) = &facts.summary {
                    return Ok(look(summary));
                }

                let now = facts.end_position;
                if let Some(partial) = known.take_if(|_| refused) {
                    return Ok(look(&partial));
                }
                if let Some(whole) = known.take_if(|known| known.end_position == now) {
                    let answer = look(&whole);
                    if !facts.state.is_immutable() {
                        facts.summary = Some(Box::new(whole));
                    }
                    return Ok(answer);
                }
                (facts.end, now)
            };

            let summary = self.summarize(segment, file, known, end, end_position)?;
            rounds += 1;
            if rounds >= CATCH_UP_ROUNDS {
                return Ok(look(&summary));
            }
            known = Some(summary);
        }
    }

    /// Summarizes the frames of a segment up to offset `end` at `end_position`. Walks the headers
    /// after those already in `known`. Marks damaged frames and skips them. Timestamps and counts
    /// inside batches are not verified, so the result is only good for searching.
    fn summarize(
        &self,
        segment: &Segment,
        file: &Salvage,
        known: Option<Summary>,
        end: Offset,
        end_position: Position,
    ) -> Result<Summary, ReadError> {
        let failed = |source| read_failed(segment, "walk the segment", source);
        let mut summary = match known {
            Some(known) => known,
            None => {
                let header = crate::segment::read_header(file).map_err(failed)?;
                Summary::new(segment.base, header.map(|header| header.chain_start).unwrap_or_default())
            }
        };

        summary.verified = false;
        let from = summary.end_position;
        let mut walk = Walk::new(file, self.tag, Depth::Headers, from, end_position.get(), None);
        let mark = |from, to| {
            let hole = Hole::between(from, to);
            self.mark_hole(&hole, file.refused(hole.bytes.clone()).as_deref());
        };

        while let Some(walked) = walk.next_valid().map_err(failed)? {
            if summary.end < walked.begins() {
                mark((summary.end, summary.end_position), (walked.begins(), walked.position));
            }
            summary.take(&walked);
        }

        if summary.end < end {
            mark((summary.end, summary.end_position), (end, end_position));
        }
        summary.end_position = end_position;
        Ok(summary)
    }

    /// Finds the frame of `segment` whose batch contains `offset`.
    pub(crate) fn locate(
        &self,
        segment: &Segment,
        open: &OpenSegment,
        offset: Offset,
    ) -> Result<OffsetLocation, ReadError> {
        let entry = self.entry_for(segment, open, Key::Offset(offset))?;
        let mut good = entry.map_or((segment.base, FIRST_FRAME), |entry| (entry.offset, entry.position));
        let (segment_end, limit) = segment.end();
        let failed = |source| read_failed(segment, "find an offset in the segment", source);
        let file = open.file.as_ref();
        let verifies = |at: Position| {
            let mut whole = Walk::new(file, self.tag, Depth::Full, at, limit.get(), None);
            whole.step().map(|step| matches!(step, Step::Frame(_)))
        };
        let mut walk = Walk::new(file, self.tag, Depth::Headers, good.1, limit.get(), None);

        // End of the batch before `good`, according to its unverified record count.
        let mut passed: Option<(Offset, Position)> = None;
        let next_begins = loop {
            let Some(walked) = walk.next_valid().map_err(failed)? else { break (segment_end, limit) };
            let Some(batch) = walked.batch else {
                if walked.is_gap() && walked.begins() > offset {
                    break (walked.begins(), walked.position);
                }
                if walked.is_gap() && walked.ends() > offset {
                    return Ok(OffsetLocation::Removed(walked));
                }
                if walked.is_gap() {
                    passed = None;
                    good = (walked.ends(), walked.end());
                }
                continue;
            };

            let begins = (batch.base_offset, walked.position);
            if batch.base_offset > offset {
                break begins;
            }
            if batch.end() <= offset {
                passed = Some(begins);
                good = (batch.end(), walked.end());
                continue;
            }

            // The batch's own checksum covers its record count, so verify it.
            if verifies(walked.position).map_err(failed)? {
                return Ok(OffsetLocation::Frame(walked));
            }

            let to = self.damage_end(segment, file, walked.position)?;
            let hole = Hole::between(begins, to);
            if to.0 > offset {
                return Ok(OffsetLocation::Damaged(hole));
            }

            self.mark_hole(&hole, open.file.refused(hole.bytes.clone()).as_deref());
            passed = None;
            good = to;
            walk = Walk::new(file, self.tag, Depth::Headers, walked.end(), limit.get(), None);
        };

        // A batch with too few records is itself where the damage begins.
        if let Some(last) = passed
            && !verifies(last.1).map_err(failed)?
        {
            good = last;
        }
        Ok(OffsetLocation::Damaged(Hole::between(good, next_begins)))
    }

    /// The batches of `segment` with a record at or after `time`, in order.
    pub(crate) fn batches_at_time<'a>(
        &self,
        segment: &'a Segment,
        open: &'a OpenSegment,
        time: TimestampMs,
    ) -> Result<NewerBatches<'a>, ReadError> {
        let from =
            self.entry_for(segment, open, Key::Time(time))?.map_or(FIRST_FRAME, |entry| entry.position);
        let limit = segment.facts().end_position.get();
        let walk = Walk::new(open.file.as_ref(), self.tag, Depth::Headers, from, limit, None);
        Ok(NewerBatches { segment, walk, time })
    }

    /// Offset and position where the next valid batch after the damaged frame at `position` begins,
    /// or where the segment ends.
    pub(crate) fn damage_end(
        &self,
        segment: &Segment,
        file: &dyn File,
        position: Position,
    ) -> Result<(Offset, Position), ReadError> {
        let (segment_end, limit) = segment.end();
        let failed = |source| read_failed(segment, "look behind damage", source);
        // The record count of the damaged batch is unreliable, so it is not used.
        let mut walk = Walk::new(file, self.tag, Depth::Full, position, limit.get(), None);
        let mut next = walk.resync().map_err(failed)?;

        while let Some(walked) = next {
            if let Some(batch) = walked.batch {
                return Ok((batch.base_offset, walked.position));
            }
            // A marker: examine the frame after it.
            next = walk.next_valid().map_err(failed)?;
        }
        Ok((segment_end, limit))
    }
}

/// A walk that returns only batches that may have a record at or after a time.
pub(crate) struct NewerBatches<'a> {
    segment: &'a Segment,
    walk: Walk<'a>,
    time: TimestampMs,
}

impl NewerBatches<'_> {
    pub(crate) fn next(&mut self) -> Result<Option<BatchFacts>, ReadError> {
        let failed = |source| read_failed(self.segment, "find a time in the segment", source);
        loop {
            let Some(walked) = self.walk.next_valid().map_err(failed)? else { return Ok(None) };
            if let Some(batch) = walked.batch.filter(|batch| batch.max_timestamp >= self.time) {
                return Ok(Some(batch));
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Key {
    Offset(Offset),
    Time(TimestampMs),
}

pub(crate) fn read_failed(segment: &Segment, action: &'static str, source: io::Error) -> ReadError {
    ReadError::Io { path: segment.path(), action, source }
}
