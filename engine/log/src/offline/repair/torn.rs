//! Examines a torn tail (an unsynced write that a crash left incomplete) and decides whether it may be cut.
//!
//! By the rule of recovery, a tail is torn from the first byte above the durable mark (the position up to
//! which the log is known to be synced) that does not verify, whatever follows. That may cut valid frames
//! (stored batches). A starting node has to decide this way, but a repair has more time. So a tail is
//! examined before it is cut:
//!
//! 1. Its invalid ranges are filled from another copy of the log, if the operator gives one. The chain (the
//!    running hash of the log's history) of the frames after a range proves the filled bytes. The last frame
//!    of a file has no frame after it. But its header states the chain, so a frame of the other copy with the
//!    same header is the same frame. If the local header is damaged too, the frame is filled only if a raft
//!    log may refer to it without storing its batch. The damaged header then counts as the header of the other
//!    copy if their checksum fields are equal, or if all their other fields are equal.
//! 2. If a checkpoint shows that a raft log contains the whole tail, the tail is cut and reported with its
//!    offsets. A raft log that may only refer to these frames, without storing their batches, does not count.
//! 3. Otherwise the tail is cut only if nothing valid follows its first bytes, and if the other copy, if it
//!    exists, does not continue there. A tail that remains is reported.
//! 4. A tail that may be damage to frames that were written before their commit, and that the raft log only
//!    refers to (`crate::offline::verify`), is never cut. Only the raft log shows whether it was
//!    acknowledged.
//!
//! A file that is torn from its first byte is moved to the quarantine in the place of steps 2 to 4. The one
//! exception is a file that has a valid frame, and that a raft log may refer to.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use tidelog_wire::ids::Offset;

use super::Action;
use super::file::{FileRepair, HOLES_MAX, OtherCopy};
use super::patched::Source;
use crate::classifier::evidence::{frame_header, was_header};
use crate::classifier::label::{DamageCause, Label, Part, SegmentMap};
use crate::classifier::map::map;
use crate::classifier::{Context, DurableMark};
use crate::offline::verify::may_have_whole_frame;
use crate::segment::LogTag;

impl FileRepair<'_> {
    fn torn_tail(&self) -> Option<Range<u64>> {
        let torn = self.map.parts.last().filter(|part| matches!(part.label, Label::TornTail { .. }));
        torn.map(|part| part.bytes.clone())
    }

    /// Whether a raft log contains everything above the durable mark.
    const fn is_covered(&self) -> bool {
        matches!(self.context.mark, DurableMark::Exactly(_)) && !self.may_be_referred
    }

    /// The context for examining a torn tail: treats the whole file as durable.
    const fn laid_open(&self) -> Context {
        Context { mark: DurableMark::WholeFile, end: None, ..*self.context }
    }

    /// Fills the holes of the torn tail.
    pub(super) fn fill_torn(&mut self, other: &OtherCopy) -> io::Result<()> {
        if self.is_covered() || self.torn_tail().is_none() {
            return Ok(());
        }

        let context = self.laid_open();
        let mut open = FileRepair {
            context: &context,
            // A checkpoint before the tail proves nothing about it. Any history continues its chain.
            goal: self.goal.filter(|(end, _)| *end > self.map.end),
            may_be_referred: self.may_be_referred,
            map: map(&self.patched, &context)?,
            patched: self.patched.clone(),
            actions: Vec::new(),
            undecided: None,
        };

        let end = open.map.end;
        open.fill(other)?;
        // The offsets of a hole at the end are known only after it is filled.
        if end < open.map.end
            && let Some(Action::Fill { offsets, .. }) = open.actions.last_mut()
        {
            *offsets = Some(end..open.map.end);
        }

        for _ in 0..HOLES_MAX {
            if !open.last_frame(other)? {
                break;
            }
        }

        let patched = open.patched;
        let actions = open.actions;
        if !actions.is_empty() {
            self.map = map(&patched, self.context)?;
            self.patched = patched;
            self.actions.extend(actions);
        }
        Ok(())
    }

    /// Fills the frame at the beginning of the last hole, if its own header shows that the other
    /// copy has the same frame.
    fn last_frame(&mut self, other: &OtherCopy) -> io::Result<bool> {
        let (Some(cluster), Some(log)) = (self.context.cluster, self.context.log) else { return Ok(false) };
        let tag = LogTag::of(cluster, log);
        let Some(hole) = self.map.parts.iter().rfind(|part| part.label.is_bad()) else { return Ok(false) };
        let start = hole.bytes.start;
        if records(&self.map, start).is_some() {
            return Ok(false);
        }

        let Some(header) = frame_header(other.file.as_ref(), start, tag)? else { return Ok(false) };
        let is_same = match frame_header(&self.patched, start, tag)? {
            Some(own) => own == header,
            None => self.may_be_referred && was_header(&self.patched, start, &header)?,
        };
        if !is_same {
            return Ok(false);
        }

        let bytes = start..start.saturating_add(u64::from(header.frame_len));
        let (patched, map) = self.with(&bytes, Source::Copy(Arc::clone(&other.file)))?;
        if map.end <= self.map.end {
            return Ok(false);
        }

        let offsets = Some(self.map.end..map.end);
        self.patched = patched;
        self.map = map;
        self.actions.push(Action::Fill { bytes, offsets, from: other.path.clone() });
        Ok(true)
    }

    /// Cuts the torn tail, or reports why it remains.
    pub(super) fn tail(&mut self, other: Option<&OtherCopy>) -> io::Result<()> {
        let Some(bytes) = self.torn_tail() else { return Ok(()) };
        if bytes.start == 0 && !self.may_be_referred {
            self.actions.push(Action::Quarantine);
            return Ok(());
        }

        let laid = map(&self.patched, &self.laid_open())?;
        let behind = records(&laid, bytes.start);
        if bytes.start == 0 && behind.is_none() {
            self.actions.push(Action::Quarantine);
            return Ok(());
        }
        if self.is_covered() {
            self.actions.push(Action::CutTail { bytes, offsets: behind });
            return Ok(());
        }

        let goes_on = match other {
            Some(other) => self.goes_on(other, &bytes)?,
            None => None,
        };
        let is_unjudged = self.may_be_referred && may_have_whole_frame(&self.patched, &self.map, &laid)?;
        let (why, offsets) = match (behind, goes_on) {
            (Some(behind), _) => {
                let lost = Some(self.map.end..behind.start).filter(|lost| lost.start < lost.end);
                (DamageCause::FramesBehind { behind }, lost)
            }
            (None, _) if is_unjudged => (DamageCause::MayBeAcknowledged, None),
            (None, Some(end)) => (DamageCause::CopyGoesOn { end }, None),
            (None, None) => {
                self.actions.push(Action::CutTail { bytes, offsets: None });
                return Ok(());
            }
        };
        self.undecided = Some(Part { bytes, label: Label::Damage { why, offsets } });
        Ok(())
    }

    /// End offset of the other copy, if its frames continue those before the tail.
    fn goes_on(&self, other: &OtherCopy, tail: &Range<u64>) -> io::Result<Option<Offset>> {
        let frames_end = other.frames_end().filter(|end| *end > tail.start);
        let Some(end) = frames_end else { return Ok(None) };
        let mut patched = self.patched.clone();
        patched.put(&(tail.start..end), Source::Copy(Arc::clone(&other.file)));

        let filled = map(&patched, &self.laid_open())?;
        let follows = filled.parts.iter().any(|part| {
            matches!(part.label, Label::Frames { .. })
                && part.bytes.start <= tail.start
                && part.bytes.end > tail.start
        });
        Ok(follows.then_some(filled.end))
    }
}

/// Offsets of the valid frames after a position.
fn records(map: &SegmentMap, behind: u64) -> Option<Range<Offset>> {
    let mut found: Option<Range<Offset>> = None;
    for part in map.parts.iter().filter(|part| part.bytes.start > behind) {
        if let Label::Frames { records, .. } = &part.label {
            let start = found.map_or(records.start, |found| found.start);
            found = Some(start..records.end);
        }
    }
    found
}
