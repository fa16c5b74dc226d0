//! Verifies the frames (stored batches) of a segment one by one, and classifies the bytes between them.
//!
//! One damaged frame must not hide the intact frames behind it. But after a write that a crash left
//! incomplete (a torn tail), no frame counts. The durable mark, below which all data was synced, separates
//! the two cases:
//!
//! 1. A frame must continue the offsets and the chain (the running hash of the log's history) of the frame
//!    before it.
//! 2. If it does not, the file is searched for the next frame of this segment. Stale frames of lower offsets
//!    do not count. The bytes in between are a [`Gap`].
//! 3. The decision table classifies each gap. Below the durable mark, the gap is damage and affects only its
//!    own records. Above the mark, a torn tail begins and the scan ends.
//! 4. The durable mark of an embedded log (a log in a user's own program, without raft) is in its frames:
//!    each frame states how far the file was synced. So the first gap is judged after the frames behind it
//!    were searched once. A file is read at most twice, however many gaps it has.

use std::io;
use std::ops::Range;

use tidelog_wire::ids::Offset;

use super::table::{MarkSide, Observation, RecoveryAction, Row, decide};
use super::{Context, DurableMark};
use crate::segment::LogTag;
use crate::segment::footer::Footer;
use crate::segment::frame::FrameFault;
use crate::segment::summary::Summary;
use crate::segment::walk::{Continuation, Depth, Step, VerifiedFrame, Walk};
use crate::storage::{File, Position, is_zeros};

/// The next piece of a segment.
#[derive(Clone, Debug)]
pub(crate) enum Piece {
    /// A verified frame of this segment.
    Frame(VerifiedFrame),
    /// Bytes without such a frame.
    Gap(Gap),
}

/// Bytes in which no frame of this segment begins at its correct place.
#[derive(Clone, Debug)]
pub(crate) struct Gap {
    /// The byte range. It reaches beyond the end of the file if durable bytes are missing there.
    pub(crate) bytes: Range<u64>,
    /// Offsets of the durable records that were there, if any.
    pub(crate) offsets: Option<Range<Offset>>,
    /// The side of the durable mark.
    pub(crate) place: MarkSide,
    /// The row of the table that decided.
    pub(crate) row: &'static Row,
    /// Why the first bytes are not a frame. `None`: they are zeros, or there are none.
    pub(crate) fault: Option<FrameFault>,
    /// The operating system's error, if some of the bytes are unreadable.
    pub(crate) error: Option<String>,
}

/// Reads the pieces of one segment in order.
pub(crate) struct Scan<'a> {
    file: &'a dyn File,
    tag: LogTag,
    walk: Walk<'a>,
    mark: DurableMark,
    /// End of the durable records, if known.
    end: Option<Offset>,
    footer: Option<Footer>,
    /// Upper bound for the end of the frames.
    limit: u64,
    summary: Summary,
    /// The first frame after the last gap.
    behind: Option<VerifiedFrame>,
    /// The last gap continues here, above the durable mark.
    above: Option<u64>,
    has_searched: bool,
    is_done: bool,
}

impl<'a> Scan<'a> {
    /// Begins at the first frame. `footer` is the valid footer of the file, if it has one.
    pub(crate) fn new(
        file: &'a dyn File,
        tag: LogTag,
        context: &Context,
        footer: Option<Footer>,
    ) -> io::Result<Self> {
        let base = context.base.unwrap_or_default();
        let summary = Summary::new(base, context.chain_start.unwrap_or_default());
        let expected = context.chain_start.map(|chain| Continuation { offset: base, chain });
        let (mark, end) = match (footer, context.mark) {
            // All frames were durable before the footer was written.
            (Some(footer), DurableMark::WholeFile | DurableMark::AtLeast(_)) => {
                (DurableMark::WholeFile, Some(footer.last_offset.plus(1)))
            }
            (Some(_) | None, mark) => (mark, context.end),
        };
        Self::begin(file, tag, mark, end, footer, summary, expected)
    }

    /// Begins at `position`, where a checkpoint ends. Everything from there on is in a raft log.
    pub(crate) fn behind_checkpoint(
        file: &'a dyn File,
        tag: LogTag,
        position: Position,
        expected: Continuation,
        footer: Option<Footer>,
    ) -> io::Result<Self> {
        let summary = Summary { end_position: position, ..Summary::new(expected.offset, expected.chain) };
        Self::begin(file, tag, DurableMark::Exactly(position), None, footer, summary, Some(expected))
    }

    fn begin(
        file: &'a dyn File,
        tag: LogTag,
        mark: DurableMark,
        end: Option<Offset>,
        footer: Option<Footer>,
        summary: Summary,
        expected: Option<Continuation>,
    ) -> io::Result<Self> {
        let limit = footer.map_or(file.len()?, |footer| footer.index_position.get());
        Ok(Self {
            file,
            tag,
            walk: Walk::new(file, tag, Depth::Full, summary.end_position, limit, expected),
            mark,
            end,
            footer,
            limit,
            summary,
            behind: None,
            above: None,
            has_searched: false,
            is_done: false,
        })
    }

    /// The summary of all frames so far. It is not `verified` if there is a gap between them.
    pub(crate) const fn summary(&self) -> &Summary {
        &self.summary
    }

    /// The summary of all frames, and the position up to which the file was durable.
    pub(crate) fn finish(self) -> (Summary, Position) {
        let mark = match self.mark {
            DurableMark::WholeFile => self.summary.end_position,
            DurableMark::Exactly(mark) | DurableMark::AtLeast(mark) => mark,
        };
        (self.summary, mark)
    }

    /// The next piece. `None` after a torn tail, or if no bytes are left. The index and the footer
    /// of a sealed segment are not part of any piece, unless they contradict its frames.
    pub(crate) fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        if let Some(behind) = self.behind.take() {
            return Ok(Some(self.take(behind)));
        }
        if let Some(from) = self.above.take() {
            let seen = self.seen_in(from..self.limit)?;
            return Ok(Some(self.gap(from..self.limit, MarkSide::AboveMark, seen, None, None)));
        }
        if self.is_done {
            return Ok(None);
        }

        match self.walk.step()? {
            Step::Frame(walked) if walked.begins() == self.summary.end => Ok(Some(self.take(walked))),
            step @ (Step::Frame(_) | Step::End | Step::Fault(_)) => self.behind_fault(step),
        }
    }

    fn take(&mut self, walked: VerifiedFrame) -> Piece {
        if let DurableMark::AtLeast(mark) = &mut self.mark {
            *mark = (*mark).max(walked.header.durable_to());
        }
        self.summary.take(&walked);
        Piece::Frame(walked)
    }

    /// Looks for the next frame of this segment, and judges the bytes before it.
    fn behind_fault(&mut self, step: Step) -> io::Result<Option<Piece>> {
        let from = self.summary.end_position.get();
        let (fault, mut next) = match step {
            Step::End if is_zeros(self.file, Position(from), self.limit)? => {
                return self.behind_frames(None, Observation::End);
            }
            Step::End => (None, self.walk.resync()?),
            Step::Fault(fault) => (Some(fault), self.walk.resync()?),
            // Only possible for the first frame, if the chain before it is unknown.
            Step::Frame(walked) => {
                let expected = self.summary.end;
                let found = walked.begins();
                (Some(FrameFault::BaseOffset { expected, found }), Some(walked))
            }
        };

        self.search_mark(from)?;
        while let Some(stale) = next.filter(|walked| !self.is_own(walked)) {
            self.walk = self.walk_from(stale.end());
            next = self.walk.next_valid()?;
        }

        let Some(next) = next else { return self.behind_frames(fault, Observation::Broken) };
        let lost = Some(self.summary.end..next.begins()).filter(|lost| lost.start < lost.end);
        let to = next.position.get();
        let place = self.mark.place_of(from);
        let mut gap = self.judge(from..to, place, Observation::Broken, fault, lost);

        if matches!(gap.row.verdict, RecoveryAction::Corrupt | RecoveryAction::Unread) {
            self.summary.verified = false;
            self.behind = Some(next);
        } else {
            gap.bytes.end = self.limit;
            self.is_done = true;
        }
        Ok(Some(Piece::Gap(gap)))
    }

    /// Walks on at `position`, whatever was before it.
    fn walk_from(&self, position: Position) -> Walk<'a> {
        Walk::new(self.file, self.tag, Depth::Full, position, self.limit, None)
    }

    /// Whether a frame found behind a gap belongs to this segment. A misdirected write may have put
    /// another frame of the log here.
    fn is_own(&self, walked: &VerifiedFrame) -> bool {
        let is_beyond = |end: Offset| self.mark == DurableMark::WholeFile && walked.ends() > end;
        walked.begins() >= self.summary.end && !self.end.is_some_and(is_beyond)
    }

    /// Raises the mark to what the frames after `from` state.
    fn search_mark(&mut self, from: u64) -> io::Result<()> {
        let DurableMark::AtLeast(mut mark) = self.mark else { return Ok(()) };
        if std::mem::replace(&mut self.has_searched, true) {
            return Ok(());
        }

        let mut rest = self.walk_from(Position(from));
        while let Some(walked) = rest.next_valid()? {
            if self.is_own(&walked) {
                mark = mark.max(walked.header.durable_to());
            } else {
                rest = self.walk_from(walked.end());
            }
        }

        self.mark = DurableMark::AtLeast(mark);
        Ok(())
    }

    /// Judges the bytes after the last frame.
    fn behind_frames(&mut self, fault: Option<FrameFault>, seen: Observation) -> io::Result<Option<Piece>> {
        self.is_done = true;
        let from = self.summary.end_position.get();
        let end = self.summary.end;
        let limit = self.limit;
        if from >= limit
            && let Some(footer) = self.footer
        {
            let leads_to = footer.chain_end == self.summary.chain && footer.last_offset.plus(1) == end;
            let place = self.mark.place_of(limit);
            let seen = Observation::FooterContradicts;
            return Ok((!leads_to).then(|| self.gap(limit..limit, place, seen, None, None)));
        }

        let lost = self.end.filter(|durable| *durable > end).map(|durable| end..durable);
        let durable_to = match (self.mark, self.end) {
            // No record is missing. Index and footer follow, or what is left of them.
            (DurableMark::WholeFile, Some(_)) if lost.is_none() => return Ok(None),
            (DurableMark::WholeFile, None) if seen == Observation::End => None,
            (DurableMark::WholeFile, _) => Some(limit),
            // If no record is missing, the durable bytes were a marker.
            (DurableMark::Exactly(mark) | DurableMark::AtLeast(mark), durable) => {
                Some(mark.get()).filter(|mark| *mark > from && durable != Some(end))
            }
        };

        let Some(durable_to) = durable_to else {
            return Ok(Some(self.gap(from..limit, MarkSide::AboveMark, seen, fault, None)));
        };
        if durable_to < limit {
            self.above = Some(durable_to);
        }

        // A file that is too short has lost its end.
        let seen = if durable_to > limit { Observation::End } else { self.seen_in(from..durable_to)? };
        Ok(Some(self.gap(from.min(durable_to)..durable_to, MarkSide::BelowMark, seen, fault, lost)))
    }

    fn seen_in(&self, bytes: Range<u64>) -> io::Result<Observation> {
        let zeros = is_zeros(self.file, Position(bytes.start), bytes.end)?;
        Ok(if zeros { Observation::End } else { Observation::Broken })
    }

    fn gap(
        &self,
        bytes: Range<u64>,
        place: MarkSide,
        seen: Observation,
        fault: Option<FrameFault>,
        offsets: Option<Range<Offset>>,
    ) -> Piece {
        Piece::Gap(self.judge(bytes, place, seen, fault, offsets))
    }

    /// Decides about a gap. Unreadable bytes and a newer format take precedence over `seen`.
    fn judge(
        &self,
        bytes: Range<u64>,
        place: MarkSide,
        seen: Observation,
        fault: Option<FrameFault>,
        offsets: Option<Range<Offset>>,
    ) -> Gap {
        let error = self.file.refused(bytes.clone());
        let seen = match fault {
            Some(FrameFault::UnknownFormat { .. }) => Observation::NewerFormat,
            Some(_) | None if error.is_some() => Observation::Unreadable,
            Some(_) | None => seen,
        };
        Gap { bytes, offsets, place, row: decide(self.mark.mode(), place, seen), fault, error }
    }
}
