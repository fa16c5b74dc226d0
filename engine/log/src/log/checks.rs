//! Checks the invariants of an open log, in release builds too (`crate::invariants`).
//!
//! A bug or damaged memory must not put a wrong frame or footer into a file. So the writer compares the end
//! of the log with the end of its active segment before it writes. If a check fails, the log refuses all
//! further writes.

use tidelog_wire::ids::Offset;

use super::segments::SegmentFacts;
use super::shared::View;
use super::writing::plan::PlannedFrame;
use super::writing::writer::{ActiveSegment, LogWriter};
use crate::invariants::{BrokenLog, Contradiction, LogInvariant, at_most, check, equal};
use crate::segment::state::{SegmentEvent, SegmentState};
use crate::storage::Position;

impl View {
    /// Checks `start <= durable_end <= end`.
    pub(crate) fn check_bounds(&self) -> Result<(), Contradiction> {
        at_most(LogInvariant::StartWithinDurable, self.start.get(), self.durable_end.get())?;
        at_most(LogInvariant::DurableWithinEnd, self.durable_end.get(), self.end.get())
    }

    /// Checks that a segment that begins at `base` can follow the others.
    pub(crate) fn check_new_segment(&self, base: Offset) -> Result<(), Contradiction> {
        let last = self.segments.base_before(Offset(u64::MAX));
        last.map_or(Ok(()), |last| check(last < base, LogInvariant::NewSegmentIsLast, last.get(), base.get()))
    }
}

impl SegmentFacts {
    /// Ends the appends to the segment.
    pub(crate) fn fill(&mut self) -> Result<(), Contradiction> {
        let number = match self.state {
            SegmentState::Active => 0,
            SegmentState::Sealing => 1,
            SegmentState::Sealed => 2,
            SegmentState::Fenced => 3,
        };

        let filled = self.state.after(SegmentEvent::Filled);
        check(filled.is_some(), LogInvariant::SealsActive, number, 0)?;
        self.state = filled.unwrap_or(self.state);
        Ok(())
    }

    /// Checks that the synced part of the file has only frames.
    pub(crate) fn check_synced(&self) -> Result<(), Contradiction> {
        at_most(LogInvariant::SyncedWithinFrames, self.synced_to.get(), self.end_position.get())
    }
}

impl LogWriter {
    /// Checks that the `planned` frames continue the log, before they are written. The segment
    /// knows its end independently of the log.
    pub(crate) fn check_next(&self, planned: &[PlannedFrame]) -> Result<(), BrokenLog> {
        let (Some(next), Some(active)) = (planned.first(), &self.active) else { return Ok(()) };
        let (Offset(end), Position(position)) = active.segment.end();
        let view = self.shared.view();
        let last = view.segments.base_before(Offset(u64::MAX)).unwrap_or_default();
        let checked = view
            .check_bounds()
            .and_then(|()| equal(LogInvariant::OffsetsContinue, next.batch.base_offset.get(), end))
            .and_then(|()| equal(LogInvariant::PositionsContinue, next.position.get(), position))
            .and_then(|()| equal(LogInvariant::ActiveIsLast, active.segment.base.get(), last.get()));
        drop(view);
        self.shared.holds(checked)
    }

    /// Checks that the footer of the active segment would state the end of the log.
    pub(crate) fn check_footer(&self, active: &ActiveSegment) -> Result<(), BrokenLog> {
        let place = self.place();
        let facts = active.segment.facts();
        let Some(known) = facts.summary.as_ref().filter(|known| known.verified) else { return Ok(()) };
        let checked = equal(LogInvariant::FooterIsEnd, known.end.get(), place.end.get())
            .and_then(|()| equal(LogInvariant::FooterIsEnd, known.end_position.get(), place.position.get()))
            .and_then(|()| equal(LogInvariant::FooterIsEnd, known.chain.get(), place.chain.get()));
        drop(facts);
        self.shared.holds(checked)
    }
}
