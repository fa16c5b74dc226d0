//! Recovers an embedded log (a log in a user's own program, without raft).
//!
//! An embedded log has no raft log that could restore what recovery cuts. So recovery must find out from the
//! file itself whether invalid bytes were ever durable. For this purpose, each frame (stored batch) records
//! up to which position the file was synced (`synced_to`).
//!
//! 1. A segment that has a successor was completed and synced first. Recovery reads the header and the footer
//!    of the second-last segment. Older segments are checked when they are first used.
//! 2. The last segment is read from its first frame. If bytes do not verify, the frames after them are
//!    searched for evidence: a `synced_to` above these bytes proves that they were durable once. Then they
//!    are corruption, their range is marked as damaged, and reading continues. Without such evidence they are
//!    a torn tail (an unsynced write that a crash left incomplete), which is copied to the quarantine
//!    directory and cut.
//! 3. The remaining data is synced before the log is used.
//!
//! A last segment with only a header marks the end of a log whose records were all removed, or was just
//! created when the process crashed. In both cases it takes the next append.
//!
//! One risk remains: after a crash under load, no later frame proves that the last group of appends was
//! synced. Damage to that group looks like a torn tail. The marker written by `BatchLog::idle` removes this
//! risk. If the newest file is lost completely, recovery notices that only if a checkpoint, which a trim
//! writes, shows that the log was longer.

use std::io;
use std::path::Path;

use tidelog_wire::ids::{Chain, LeaderEpoch, LogId, Offset, TimestampMs};

use super::actions::{OwnSegment, RecoveredLog, RecoveredState, Recovery, failed};
use super::files::{FileVerdict, ListedFile, missing_path};
use super::report::Phase;
use crate::checkpoint::LogState;
use crate::classifier::scan::Scan;
use crate::classifier::table::{MarkSide, Observation, RecoveryAction};
use crate::classifier::{Context, DurableMark};
use crate::core::Core;
use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::segments::SegmentFacts;
use crate::log::writing::writer::ActiveSegment;
use crate::segment::LogTag;
use crate::segment::footer::{Footer, IndexEntry};
use crate::segment::header::FIRST_FRAME;
use crate::segment::sealed::load_sealed;
use crate::segment::state::SegmentState;
use crate::segment::walk::{Depth, Step, VerifiedFrame, Walk};
use crate::storage::{File, Position};

/// Opens the files of an embedded log. `known` is the state recorded by the last trim.
pub(crate) fn recover_embedded(
    core: &Arc<Core>,
    id: LogId,
    known: &LogState,
) -> Result<RecoveredLog, LogError> {
    let mut recovery = Recovery::new(core, id);
    let done = recovery.by_its_frames(known);
    recovery.finish(done)
}

/// The last segment of a log.
enum LastSegment {
    Found(OwnSegment),
    /// The file cannot be read.
    Unread(ListedFile),
}

impl LastSegment {
    const fn base(&self) -> Offset {
        match self {
            Self::Found(found) => found.base,
            Self::Unread(listed) => listed.base,
        }
    }
}

impl RecoveredState {
    /// Continues the log with a frame.
    fn take(&mut self, walked: &VerifiedFrame) {
        let Some(batch) = &walked.batch else { return };
        self.append_time = self.append_time.max(walked.header.append_time);
        if self.epochs.last().is_none_or(|(epoch, _)| *epoch < batch.leader_epoch) {
            self.epochs.push((batch.leader_epoch, batch.base_offset));
        }
    }
}

impl Recovery<'_> {
    fn by_its_frames(
        &mut self,
        known: &LogState,
    ) -> Result<(RecoveredState, Option<ActiveSegment>), LogError> {
        let mut files = self.list(known.end)?;
        let mut standing = RecoveredState {
            start: known.start,
            end: known.start,
            chain: known.chain,
            append_time: known.append_time,
            epochs: known.epochs.clone(),
        };

        let (last, foreign) = self.examine_last(&mut files)?;
        let mut chain = None;
        let mut alone = last.is_none();
        for (at, listed) in files.iter().enumerate() {
            let next = files.get(at + 1).map(|next| next.base);
            let next = next.or(last.as_ref().map(LastSegment::base)).unwrap_or(listed.base);
            if next <= known.start && self.trim(listed, next, known.start) {
                continue;
            }

            alone = false;
            self.gap(listed.base, &listed.path, &mut standing);
            // Only the last sealed segment is opened, for the chain at its end. For the others the
            // name is enough.
            if at + 1 == files.len() {
                chain = self.take_sealed(listed, next, None)?;
            } else {
                self.segments.defer(listed.base);
            }

            standing.end = next;
            standing.chain = chain.unwrap_or(standing.chain);
        }

        self.stopwatch.enter(Phase::Walk);
        let active = match last {
            None => None,
            Some(LastSegment::Unread(listed)) => {
                self.gap(listed.base, &listed.path, &mut standing);
                self.report.read_only = Some(listed.path);
                None
            }
            Some(LastSegment::Found(found)) => {
                if self.gap(found.base, &found.path, &mut standing) {
                    chain = None;
                }
                self.take_last(&found, known, chain, &mut standing)?
            }
        };

        self.judge_foreign(&foreign, alone, active.is_some(), &mut standing)?;
        if standing.end < known.end && self.report.read_only.is_none() {
            let path = missing_path(&self.core.log_dir(self.id), standing.end);
            self.lost(&path, standing.end, known.end);
            standing.end = known.end;
            standing.chain = known.chain;
            if active.is_some() {
                self.close_behind(known.end);
            }
            return Ok((standing, None));
        }
        Ok((standing, active))
    }

    /// Removes the last segment that belongs to this log from `files` and returns it. Also returns
    /// the later files, which contain nothing of this log.
    fn examine_last(
        &mut self,
        files: &mut Vec<ListedFile>,
    ) -> Result<(Option<LastSegment>, Vec<ListedFile>), LogError> {
        let mut foreign = Vec::new();
        while let Some(mut listed) = files.pop() {
            // Without a successor there is no proof that this segment was synced.
            listed.place = MarkSide::AboveMark;
            match self.identify(&listed)? {
                Some(FileVerdict::Found(found)) if self.says_nothing(&found)? => self.drop_empty(&found)?,
                Some(FileVerdict::Found(found)) => return Ok((Some(LastSegment::Found(found)), foreign)),
                Some(FileVerdict::Unread) => return Ok((Some(LastSegment::Unread(listed)), foreign)),
                Some(FileVerdict::Gone) => {}
                None => foreign.insert(0, listed),
            }
        }
        Ok((None, foreign))
    }

    /// Judges files of other logs after the last segment. Such a file may have replaced the last
    /// segment of this log, whose end is then unknown. That is so if it begins where the previous
    /// segments end, or if it is the only file (`alone`). It is not so if there is an `active`
    /// segment.
    fn judge_foreign(
        &mut self,
        foreign: &[ListedFile],
        alone: bool,
        active: bool,
        standing: &mut RecoveredState,
    ) -> Result<(), LogError> {
        for listed in foreign {
            if self.report.read_only.is_some() {
                break;
            }

            let instead = alone || (!active && listed.base == standing.end);
            if instead
                && self.judge(&listed.path, Position::ZERO, listed.place, Observation::Replaced)
                    == RecoveryAction::ReadOnly
            {
                self.gap(listed.base, &listed.path, standing);
                self.report.read_only = Some(listed.path.clone());
            } else {
                self.quarantine_misplaced(listed)?;
            }
        }
        Ok(())
    }

    /// Whether nothing in the file verifies at its base offset or above. In that case the name does
    /// not prove that the log ever reached that offset.
    fn says_nothing(&self, found: &OwnSegment) -> Result<bool, LogError> {
        let io = |source| failed(&found.path, "look into", source);
        let file = found.file.as_ref();
        if found.header.is_some()
            || found.overwritten_to > Position::ZERO
            || file.refused(0..found.len).is_some()
        {
            return Ok(false);
        }

        let mut walk = Walk::new(file, self.tag, Depth::Full, FIRST_FRAME, found.len, None);
        let frame = walk.next_valid().map_err(io)?;
        let footer = load_sealed(file, self.tag).map_err(io)?.ok();
        let by_frame = frame.is_some_and(|walked| walked.begins() >= found.base);
        Ok(!by_frame && footer.is_none_or(|(footer, _)| footer.last_offset < found.base))
    }

    /// Handles a gap before a segment: the offsets between the end so far and `base` are lost.
    /// Returns whether there was one.
    fn gap(&mut self, base: Offset, path: &Path, standing: &mut RecoveredState) -> bool {
        let gap = base > standing.end;
        if gap {
            self.lost(path, standing.end, base);
            standing.end = base;
        }
        gap
    }

    /// Takes the last segment, which is either sealed or takes appends.
    fn take_last(
        &mut self,
        found: &OwnSegment,
        known: &LogState,
        chain: Option<Chain>,
        standing: &mut RecoveredState,
    ) -> Result<Option<ActiveSegment>, LogError> {
        if let (Some(header), Some(chain)) = (&found.header, chain)
            && header.chain_start != chain
            && self.judge(&found.path, Position::ZERO, MarkSide::AboveMark, Observation::OtherHistory)
                == RecoveryAction::ReadOnly
        {
            self.report.read_only = Some(found.path.clone());
            return Ok(None);
        }
        if let Some((footer, index)) = self.sealed(found, MarkSide::AboveMark)? {
            self.take_last_sealed(found, &footer, &index, standing)?;
            return Ok(None);
        }

        let is_known = known.active_base == found.base && known.active_position > Position::ZERO;
        let known_position = if is_known { known.active_position } else { Position::ZERO };
        let context = Context {
            chain_start: found.header.map(|header| header.chain_start).or(chain),
            end: is_known.then_some(known.end),
            mark: DurableMark::AtLeast(known_position.max(found.overwritten_to)),
            ..self.context(found.base)
        };

        if let Some(header) = found.header {
            standing.append_time = standing.append_time.max(header.append_time);
        }
        self.take_unsealed(found, known, &context, standing)
    }

    /// Takes the frames of the last segment, which takes appends afterwards.
    fn take_unsealed(
        &mut self,
        found: &OwnSegment,
        known: &LogState,
        context: &Context,
        standing: &mut RecoveredState,
    ) -> Result<Option<ActiveSegment>, LogError> {
        let mut scan = Scan::new(found.file.as_ref(), self.tag, context, None)
            .map_err(|source| failed(&found.path, "walk", source))?;
        let mut marked = false;
        let gaps = self.read_frames(found, &mut scan, |recovery, walked| {
            recovery.keep_frame(walked);
            standing.take(walked);
            marked = walked.batch.is_none();
        })?;
        let (summary, mark) = scan.finish();
        let end = summary.end_position;

        standing.end = summary.end;
        if end > FIRST_FRAME || context.chain_start.is_some() {
            standing.chain = summary.chain;
        }

        // Unreadable bytes may contain acknowledged records. To continue here would cut them, or
        // treat the file as empty.
        if gaps.iter().any(|gap| matches!(gap.row.verdict, RecoveryAction::Unread | RecoveryAction::ReadOnly))
        {
            self.report.read_only = Some(found.path.clone());
            let time = Some(summary.max_timestamp);
            self.segments.add(found.base, SegmentFacts::known(SegmentState::Sealed, standing.end, end, time));
            self.sync_kept(found, mark.min(end), end)?;
            return Ok(None);
        }

        // A segment with only a header records the end of the log, unless another source proves a
        // later end: see `crate::embedded::starts`.
        if summary.end == found.base && (found.header.is_none() || found.base < known.end) {
            self.drop_empty(found)?;
            return Ok(None);
        }
        if found.header.is_none() {
            self.judge(&found.path, Position::ZERO, MarkSide::BelowMark, Observation::BrokenHeader);
        }

        // Damage at the end that was durable once stays in the file.
        if let Some(tail) = gaps.iter().find(|gap| gap.place == MarkSide::AboveMark) {
            self.cut(found, Position(tail.bytes.start))?;
        }

        // Data that a later frame records as synced needs no second sync.
        self.sync_kept(found, mark.min(end), end)?;
        self.sync_kept_names()?;

        let time = Some(summary.max_timestamp);
        let mut facts = SegmentFacts::known(SegmentState::Active, standing.end, end, time);
        facts.summary = Some(Box::new(summary));
        facts.synced_to = end;
        let segment = self.segments.add(found.base, facts);
        let file = self.core.writer_file(self.segments.dir(), found.base);
        Ok(Some(ActiveSegment { segment, file, position: end, header: None, prefilled_to: 0, marked }))
    }

    /// Takes a sealed last segment. The next append begins a new one.
    fn take_last_sealed(
        &mut self,
        found: &OwnSegment,
        footer: &Footer,
        index: &[IndexEntry],
        standing: &mut RecoveredState,
    ) -> Result<(), LogError> {
        let from = index.last().map_or(FIRST_FRAME, |entry| entry.position);
        let times = last_times(found.file.as_ref(), self.tag, from, footer.index_position)
            .map_err(|source| failed(&found.path, "read", source))?;
        standing.append_time = standing.append_time.max(times.0);
        for (epoch, from) in times.1 {
            if standing.epochs.last().is_none_or(|(known, _)| *known < epoch) {
                standing.epochs.push((epoch, from));
            }
        }

        standing.end = footer.last_offset.plus(1);
        standing.chain = footer.chain_end;
        let time = Some(footer.max_timestamp);
        let sealed = SegmentFacts::known(SegmentState::Sealed, standing.end, footer.index_position, time);
        self.segments.add(found.base, sealed);

        // The frames were synced before the footer was written.
        self.sync_kept(found, footer.index_position, Position(found.len))?;
        self.sync_kept_names()
    }

    /// Removes a last segment without frames that has no header, or that is known to have had
    /// frames. The caller marks the lost range from the known end of the log.
    fn drop_empty(&mut self, found: &OwnSegment) -> Result<(), LogError> {
        if found.header.is_none() {
            self.judge(&found.path, Position::ZERO, MarkSide::AboveMark, Observation::BrokenHeader);
        }
        self.quarantine(&found.path, "segment without a valid frame")
    }

    /// The last segment ends below the known durable end, so it takes no more appends.
    fn close_behind(&mut self, end: Offset) {
        if let Some(last) = self.segments.last_used() {
            let mut facts = last.facts();
            facts.state = SegmentState::Sealed;
            facts.end = end;
            facts.summary = None;
        }
    }
}

type Times = (TimestampMs, Vec<(LeaderEpoch, Offset)>);

/// Append times and epochs of the frames from `from` on.
fn last_times(file: &dyn File, tag: LogTag, from: Position, limit: Position) -> io::Result<Times> {
    let mut times = (TimestampMs(i64::MIN), Vec::new());
    let mut walk = Walk::new(file, tag, Depth::Headers, from, limit.get(), None);
    while let Step::Frame(walked) = walk.step()? {
        times.0 = times.0.max(walked.header.append_time);
        if let Some(batch) = walked.batch {
            times.1 = vec![(batch.leader_epoch, batch.base_offset)];
        }
    }
    Ok(times)
}
