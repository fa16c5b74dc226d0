//! Checks an old segment when it is first used, instead of at the start.
//!
//! A log with 100,000 segments must still open quickly. A segment below the durable mark (the position up to
//! which the log is known to be synced) is synced and has its index and footer, so a crash has left nothing
//! to recover in it. Opening a log therefore reads only the directory entry of such a segment.
//!
//! But the file may have been damaged or replaced since then. So the checks of recovery are done here,
//! **before any byte of the segment is returned**:
//!
//! 1. The header, the first frame and the footer are read, through the cache of open files. The header must
//!    belong to this log and match the first frame. The footer must match the header of the next segment, by
//!    offset and chain (the running hash of the log's history). So each boundary between two segments is
//!    checked once, with a few small reads.
//! 2. If anything does not match, recovery examines the segment, with the same decision table and the same
//!    code as at a start. It rewrites a missing footer from the frames, moves a segment of another log to
//!    quarantine (a directory that keeps such data for the operator), marks damage as a range, and notes the
//!    frames that the disk refuses to read. The results are added to the recovery report. One thread at a
//!    time repairs. Users of other segments do not wait. After that, a replica also repairs a damaged header
//!    (`super::headers`).
//! 3. A segment may be unusable now: the disk returns read errors, or another cluster or a newer release
//!    wrote it. The read fails, nothing is changed, and the next use checks the segment again.
//!
//! If the chains of two neighboring segments do not match, the later segment counts as damaged: it belongs to
//! another history of the log.
//!
//! Not here: the batches. They are verified whenever they are read.

use std::io::{self, ErrorKind};

use tidelog_wire::ids::{Chain, Offset, TimestampMs};

use super::error::{LogError, ReadError};
use super::recovery::actions::Recovery;
use super::recovery::files::ListedFile;
use super::segments::{Inspection, Segment, SegmentFacts};
use super::shared::SharedLog;
use crate::classifier::table::{MarkSide, Observation, RecoveryAction};
use crate::segment;
use crate::segment::footer::Footer;
use crate::segment::frame::{FRAME_HEADER_BYTES, FrameHeader};
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::sealed::load_sealed;
use crate::segment::state::SegmentState;
use crate::segment::walk::{Continuation, Depth, Step, Walk};
use crate::storage::{File, OpenMode, Position};

/// How many earlier segments are searched for one that contains the offset in another file's name.
const COVERED_MAX: usize = 16;

/// The surroundings of a segment in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Neighbours {
    before: Option<Offset>,
    /// Base offset of the next segment, or the end of the log.
    next: Offset,
    next_is_segment: bool,
    /// Chain of the log, if this is the last segment.
    chain_at_end: Option<Chain>,
}

impl SharedLog {
    /// Checks `segment` if it was not used yet, so that its facts match its file. Afterwards this
    /// costs only a lock.
    ///
    /// # Errors
    /// - [`ReadError::Io`]: the file cannot be read.
    /// - [`ReadError::Unusable`]: another cluster or a newer release wrote it, or moving it to
    ///   quarantine failed.
    /// - [`ReadError::OutOfRange`], [`ReadError::Removed`], [`ReadError::Reopened`]: meanwhile the
    ///   segment was trimmed, or the log was removed or opened again.
    pub(crate) fn inspect(&self, segment: &Segment) -> Result<(), ReadError> {
        if segment.facts().inspection == Inspection::Done {
            return Ok(());
        }
        if let Ok(Some(facts)) = self.glance(segment, self.neighbours(segment)?) {
            let mut known = segment.facts();
            // Another thread may have been faster, and compaction may have replaced the file since then.
            if known.inspection != Inspection::Done {
                *known = facts;
            }
            return Ok(());
        }

        let mending = self.mending();
        if segment.facts().inspection == Inspection::Done {
            return Ok(());
        }

        self.quarantine_covered(segment.base)?;
        let examined = self.examine(segment, self.neighbours(segment)?);
        drop(mending);
        examined
    }

    /// The surroundings of a segment. Fails if it is no longer part of the log.
    fn neighbours(&self, segment: &Segment) -> Result<Neighbours, ReadError> {
        let view = self.view();
        self.not_ended(&view)?;
        if !view.segments.contains(segment.base) {
            let asked = segment.base;
            let start = view.start;
            let end = view.end;
            return Err(ReadError::OutOfRange { log: self.id, asked, start, end });
        }

        let next = view.segments.next_base(segment.base);
        Ok(Neighbours {
            before: view.segments.base_before(segment.base),
            next: next.unwrap_or(view.end),
            next_is_segment: next.is_some(),
            chain_at_end: if next.is_none() { Some(view.chain) } else { None },
        })
    }

    /// The facts of a segment that passes the quick check. `None` if recovery must examine it.
    fn glance(&self, segment: &Segment, near: Neighbours) -> io::Result<Option<SegmentFacts>> {
        let open = self.open_at(segment.base)?;
        let file = open.file.as_ref();
        let ours = |header: &SegmentHeader| self.is_header_of(segment, header);
        let Some(header) = segment::read_header(file)?.filter(ours) else { return Ok(None) };
        let Ok((footer, index)) = load_sealed(file, self.tag)? else { return Ok(None) };
        let begin = Continuation { offset: header.base, chain: header.chain_start };
        let whole = footer.last_offset.plus(1) == near.next
            && self.leads_in(file, begin, footer.index_position)?
            && self.leads_on(footer.chain_end, near);

        if !whole {
            return Ok(None);
        }
        // If another thread was faster, it has stored the same index.
        open.index.get_or_init(|| index);
        let time = Some(footer.max_timestamp);
        Ok(Some(sealed(near.next, footer.index_position, time)))
    }

    /// Whether the first frame continues the history at `begin`.
    fn leads_in(&self, file: &dyn File, begin: Continuation, frames_end: Position) -> io::Result<bool> {
        let mut head = [0; FRAME_HEADER_BYTES];
        file.read_at(FIRST_FRAME, &mut head)?;
        let Ok(header) = FrameHeader::decode(&head) else { return Ok(false) };
        // The walk checks the length against the limits before it reads that much.
        let limit = header.end(FIRST_FRAME).min(frames_end).get();
        let mut walk = Walk::new(file, self.tag, Depth::Full, FIRST_FRAME, limit, Some(begin));
        Ok(matches!(walk.step()?, Step::Frame(_)))
    }

    /// Whether the next segment, or the end of the log, continues the history at `chain_end`.
    fn leads_on(&self, chain_end: Chain, near: Neighbours) -> bool {
        if !near.next_is_segment {
            return near.chain_at_end == Some(chain_end);
        }

        let header = self.open_at(near.next).and_then(|next| segment::read_header(next.file.as_ref()));
        header.is_ok_and(|header| header.is_some_and(|header| header.chain_start == chain_end))
    }

    /// Examines a segment as recovery does: applies the decision table, repairs what can be
    /// repaired and marks the rest as damaged.
    fn examine(&self, segment: &Segment, near: Neighbours) -> Result<(), ReadError> {
        let before = near.before.and_then(|base| self.footer_of(base));
        let chain = before.filter(|own| own.last_offset.plus(1) == segment.base).map(|own| own.chain_end);
        let mut recovery = Recovery::new(&self.core, self.id);
        let listed = ListedFile { base: segment.base, path: segment.path(), place: MarkSide::BelowMark };
        let mut taken = recovery.take_sealed(&listed, near.next, chain).map(|_| ());

        if let Err(LogError::Io { source, .. }) = &taken
            && source.kind() == ErrorKind::NotFound
        {
            // Fails if the segment was just trimmed or the log removed.
            self.neighbours(segment)?;
            recovery.lost(&listed.path, segment.base, near.next);
            taken = Ok(());
        }

        // The bytes or the name of the file may have changed.
        self.core.open_files.close((self.id, segment.base));
        let facts = recovery.segments.last_used().map(|known| known.facts().clone());
        let report = recovery.report();
        for range in &report.damage {
            self.mark_damaged(range.clone());
        }

        self.note_unread(&report.unread);
        if report.unread.contains(&(segment.base..near.next)) {
            let said = report.findings.iter().find_map(|finding| finding.error.clone());
            let source = io::Error::other(said.unwrap_or_default());
            taken = Err(LogError::Io { path: listed.path, action: "read the header or footer of", source });
        }

        let mut known = segment.facts();
        let first = known.inspection == Inspection::Due;
        match &taken {
            // The segment was moved to quarantine or is missing.
            Ok(()) => *known = facts.unwrap_or_else(|| sealed(segment.base, Position::ZERO, None)),
            Err(_) => known.inspection = Inspection::Refused,
        }

        drop(known);
        let has_bad_header = report.findings.iter().any(|finding| finding.seen == Observation::BrokenHeader);
        if taken.is_ok() || first {
            self.core.reporter.found_late(report);
        }
        if has_bad_header {
            self.mend_header(segment);
        }
        taken.map_err(unusable)
    }

    /// Moves a foreign file to quarantine whose name is an offset inside the previous segment. If
    /// it stayed, that segment would seem to end where the file begins. Acts only if the valid
    /// footer of the previous segment ends beyond the file, at the base of another segment or the
    /// end of the log.
    pub(super) fn quarantine_covered(&self, base: Offset) -> Result<(), ReadError> {
        let mut holder = Some(base);
        for _ in 0..COVERED_MAX {
            let Some(at) = holder else { return Ok(()) };
            if let Some(end) = self.proven_end(at) {
                let covered: Vec<Offset> = self.view().segments.bases_within(at, end);
                // The writer's file is never foreign, even if an older one has the same records.
                for foreign in covered.into_iter().filter(|base| !self.is_active(*base)) {
                    self.displace(foreign)?;
                }
                return Ok(());
            }
            holder = self.view().segments.base_before(at);
        }
        Ok(())
    }

    fn is_active(&self, base: Offset) -> bool {
        let segment = self.view().segment_at(base);
        segment.is_some_and(|segment| segment.facts().state == SegmentState::Active)
    }

    /// End of the segment at `base` according to its own header and footer, if the log continues
    /// there.
    fn proven_end(&self, base: Offset) -> Option<Offset> {
        // Bypasses the cache of open files, since the caller may not want to read this file.
        let open = |base| {
            let path = self.path.join(segment::file_name(base));
            self.core.storage.open(&path, OpenMode::Read)
        };
        let file = open(base).ok()?;
        let header = segment::read_header(file.as_ref()).ok()??;
        let footer = load_sealed(file.as_ref(), self.tag).ok()?.ok()?.0;
        let end = footer.last_offset.plus(1);
        let goes_on = {
            let view = self.view();
            if end == view.end { Some(view.chain) } else { None }
        };
        let goes_on = goes_on.or_else(|| {
            let header = segment::read_header(open(end).ok()?.as_ref()).ok()??;
            (header.log == self.id && header.base == end).then_some(header.chain_start)
        });
        let ours = header.log == self.id && header.base == base;
        (ours && goes_on == Some(footer.chain_end)).then_some(end)
    }

    fn displace(&self, base: Offset) -> Result<(), ReadError> {
        let mut recovery = Recovery::new(&self.core, self.id);
        let path = self.path.join(segment::file_name(base));
        if recovery.judge(&path, Position::ZERO, MarkSide::BelowMark, Observation::Covered)
            == RecoveryAction::Quarantine
        {
            self.core.open_files.close((self.id, base));
            self.view().segments.remove(base);
            recovery.quarantine(&path, "its name is an offset inside another segment").map_err(unusable)?;
        }

        self.core.reporter.found_late(recovery.report());
        Ok(())
    }

    pub(super) fn footer_of(&self, base: Offset) -> Option<Footer> {
        let open = self.open_at(base).ok()?;
        load_sealed(open.file.as_ref(), self.tag).ok()?.ok().map(|(footer, _)| footer)
    }

    /// Checks again a segment that its writer could not seal because some frames could not be read.
    /// If a segment is active, unsynced or known to be damaged, checks only its header, unless that is
    /// already marked as damaged. Returns whether the segment was checked completely, or its header was
    /// rewritten.
    pub(crate) fn inspect_again(&self, base: Offset) -> Result<bool, ReadError> {
        let (segment, next) = {
            let mut view = self.view();
            (view.segment_at(base), view.next_base(base))
        };
        let Some(segment) = segment else { return Ok(false) };

        if self.file_damage().iter().any(|range| range.start < next && base < range.end) {
            // Exports fail several times a second, and trims wait for each attempt. So only scrubs retry.
            let is_marked = self.has_bad_header(base);
            return Ok(!is_marked && self.check_header(&segment));
        }

        {
            let mut facts = segment.facts();
            if facts.state != SegmentState::Sealed || facts.unsynced.is_some() || facts.replaced.is_some() {
                drop(facts);
                return Ok(self.check_header(&segment));
            }
            facts.inspection = Inspection::Due;
        }
        self.inspect(&segment)?;
        Ok(true)
    }

    /// Checks every segment that was not used yet. Returns the error of the first unusable one; all
    /// others are checked too.
    pub(crate) fn inspect_all(&self) -> Result<(), ReadError> {
        let mut outcome = Ok(());
        let mut at = self.view().start;
        loop {
            let (segment, next, end) = {
                let mut view = self.view();
                (view.segment_for(at), view.next_base(at), view.end)
            };
            outcome = outcome.and(segment.map_or(Ok(()), |segment| self.inspect(&segment)));
            if next >= end {
                return outcome;
            }
            at = next;
        }
    }
}

const fn sealed(end: Offset, end_position: Position, max_timestamp: Option<TimestampMs>) -> SegmentFacts {
    SegmentFacts::known(SegmentState::Sealed, end, end_position, max_timestamp)
}

fn unusable(error: LogError) -> ReadError {
    if let LogError::Io { path, action, source } = error {
        return ReadError::Io { path, action, source };
    }
    ReadError::Unusable(Box::new(error))
}
