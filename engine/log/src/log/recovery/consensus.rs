//! Recovers the log of a replica, from its checkpoint.
//!
//! A replica does not sync its segments at each append, so a crash can tear everything above the checkpoint.
//! The log end in the checkpoint is therefore the durable mark: only the data below it is known to be synced.
//! Recovery keeps the valid frames (stored batches) above the mark, and cuts from the first invalid byte on.
//! Applying the raft log again restores what was cut.
//!
//! There is one exception. The raft log may only refer to a frame instead of storing its batch
//! (`crate::log::writing::ahead`). The raft log cannot restore such a frame. So the caller pins these frames,
//! that is, names them to the engine in advance, and recovery fails rather than cut a pinned frame.

use std::io;
use std::path::Path;

use tidelog_wire::ids::{LeaderEpoch, LogId, Offset};

use super::actions::{OwnSegment, RecoveredLog, RecoveredState, Recovery, failed};
use super::files::{FileVerdict, ListedFile, missing_path, next_of};
use super::report::Phase;
use crate::checkpoint::LogState;
use crate::classifier::scan::Scan;
use crate::classifier::table::{MarkSide, Observation, RecoveryAction};
use crate::classifier::{Context, DurableMark};
use crate::core::Core;
use crate::locks::Arc;
use crate::log::error::LogError;
use crate::log::segments::SegmentFacts;
use crate::log::writing::replay::KeptFrame;
use crate::log::writing::writer::ActiveSegment;
use crate::segment::header::FIRST_FRAME;
use crate::segment::state::SegmentState;
use crate::segment::walk::Continuation;
use crate::storage::io_errors::{is_full, is_refusal};
use crate::storage::salvage::BLOCK;
use crate::storage::{File as _, OpenMode, Position};

/// A block counts as bad after this many failed reads in a row.
const READS_OF_BAD_BLOCK: u32 = 3;

/// Opens the files of a log with the checkpoint state `state`.
pub(crate) fn recover_under_consensus(
    core: &Arc<Core>,
    id: LogId,
    state: &LogState,
) -> Result<RecoveredLog, LogError> {
    let mut recovery = Recovery::new(core, id);
    let done = recovery.at_checkpoint(state);
    recovery.finish(done)
}

impl Recovery<'_> {
    fn at_checkpoint(
        &mut self,
        state: &LogState,
    ) -> Result<(RecoveredState, Option<ActiveSegment>), LogError> {
        let has_active = state.active_position > Position::ZERO;
        let sealed_end = if has_active { state.active_base } else { state.end };
        let mark = if has_active { state.active_base.plus(1) } else { state.end };
        let files = self.list(mark)?;
        let (sealed, rest): (Vec<ListedFile>, Vec<ListedFile>) =
            files.into_iter().partition(|listed| listed.base < sealed_end);
        self.below_the_mark(&sealed, state, sealed_end);

        self.stopwatch.enter(Phase::Walk);
        let mut rest = rest.into_iter().peekable();
        let here = |listed: &ListedFile| has_active && listed.base == state.active_base;
        let mut active = None;
        let mut going = Some(Continuation { offset: state.end, chain: state.chain });

        if has_active {
            let listed = rest.next_if(here);
            let examined = listed.as_ref().map(|listed| self.examine(listed)).transpose()?;
            match examined {
                Some(FileVerdict::Found(found))
                    if self.ends_in_bad_block(&found, state.active_position)? =>
                {
                    self.leave_unread(state, Offset(state.end.get().saturating_sub(1)));
                }
                Some(FileVerdict::Found(found)) => {
                    (active, going) = self.take_active(&found, state)?;
                }
                Some(FileVerdict::Unread) => {
                    self.may_leave(state)?;
                    self.leave_unread(state, state.active_base);
                }
                Some(FileVerdict::Gone) | None => {
                    let path = missing_path(&self.core.log_dir(self.id), state.active_base);
                    self.lost(&path, state.active_base, state.end);
                }
            }
        }

        let above = rest.peek().is_some();
        for listed in rest {
            going = match going {
                Some(expected) => self.take_above(&listed, expected)?,
                None => {
                    self.beyond(&listed)?;
                    None
                }
            };
        }

        // The names of all other files were synced before the checkpoint was written.
        if above {
            self.sync_kept_names()?;
        }

        // The directory may be newer than the checkpoint, too.
        if above && !has_active {
            self.sync_kept_dir()?;
        }

        let standing = RecoveredState {
            start: state.start,
            end: state.end,
            chain: state.chain,
            append_time: state.append_time,
            epochs: state.epochs.clone(),
        };
        Ok((standing, active))
    }

    /// Segments that end below the checkpoint. Only their names are used now; their content is
    /// checked on first use.
    fn below_the_mark(&mut self, files: &[ListedFile], state: &LogState, end: Offset) {
        let mut cursor = state.start;
        for (at, listed) in files.iter().enumerate() {
            let next = next_of(files, at, end);
            if next <= state.start && self.trim(listed, next, state.start) {
                continue;
            }
            if listed.base > cursor {
                self.lost(&listed.path, cursor, listed.base);
            }
            self.segments.defer(listed.base);
            cursor = cursor.max(next);
        }
        if cursor < end {
            let path = missing_path(&self.core.log_dir(self.id), cursor);
            self.lost(&path, cursor, end);
        }
    }

    /// Whether the checkpointed frames of the active segment end inside a bad block, where the file can neither be cut nor
    /// continued. A read error alone does not show that, so this tries to append a byte. It never overwrites one: the error may
    /// pass, and the frames above the mark may be the only copy.
    fn ends_in_bad_block(&mut self, found: &OwnSegment, mark: Position) -> Result<bool, LogError> {
        let io = |action| move |source| failed(&found.path, action, source);
        if found.len < mark.get() || mark.get().is_multiple_of(BLOCK) {
            return Ok(false);
        }

        let last = Position(mark.get() - 1);
        let Some(said) = self.lasting_refusal(&found.path, last).map_err(io("read"))? else {
            return Ok(false);
        };
        if self.may_cut(&found.path, found.base, mark).is_err() {
            return Ok(false);
        }
        if found.len == mark.get() {
            let append_byte = || found.file.write_at(mark, &[&[0]]);
            match self.core.reserve.with_reserve(append_byte, is_full) {
                Ok(()) => return found.file.truncate(found.len).map(|()| false).map_err(io("cut to size")),
                Err(source) if is_full(&source) => return Err(failed(&found.path, "write to", source)),
                Err(_) => {}
            }
        }

        let place = MarkSide::BelowMark;
        let seen = Observation::Unreadable;
        Ok(self.judge_with(&found.path, last, place, seen, Some(said)) == RecoveryAction::Unread)
    }

    /// The operating system's error, if the disk refuses each of several reads of the byte at `position`.
    fn lasting_refusal(&self, path: &Path, position: Position) -> io::Result<Option<String>> {
        let file = self.core.storage.open(path, OpenMode::Read)?;
        let mut said = None;
        for _ in 0..READS_OF_BAD_BLOCK {
            match file.read_at(position, &mut [0]) {
                Err(error) if is_refusal(&error) => said = Some(error.to_string()),
                read => return read.map(|()| None),
            }
        }
        Ok(said)
    }

    /// Fails if the last pinned frame is in the segment that was active at the checkpoint. Sealing it there would cut that frame.
    fn may_leave(&self, state: &LogState) -> Result<(), LogError> {
        let base = state.active_base;
        if self.core.retention.pinned_frame(self.id).is_none_or(|(pinned, _)| pinned != base) {
            return Ok(());
        }
        self.may_cut(&self.core.segment_path(self.id, base), base, state.active_position)
    }

    /// The segment that was active at the checkpoint cannot be read from the offset `from` on. It is not changed, and the
    /// next append creates a new file. If the error passes, `Recovery::seal_before` ends the old one there.
    fn leave_unread(&mut self, state: &LogState, from: Offset) {
        self.mark_unread(from, state.end);
        let known = SegmentFacts::known(SegmentState::Sealed, state.end, state.active_position, None);
        self.segments.add(state.active_base, known);
    }

    /// Takes the segment that was active at the checkpoint. Returns it as the active one, unless
    /// bytes below the durable mark were lost. Also returns the state after it, unless something
    /// was cut.
    fn take_active(
        &mut self,
        found: &OwnSegment,
        state: &LogState,
    ) -> Result<(Option<ActiveSegment>, Option<Continuation>), LogError> {
        let at_mark = Continuation { offset: state.end, chain: state.chain };
        if found.header.is_none() && found.len > 0 {
            self.judge(&found.path, Position::ZERO, MarkSide::BelowMark, Observation::BrokenHeader);
        }
        if found.len < state.active_position.get() {
            let context = Context {
                chain_start: found.header.map(|header| header.chain_start),
                end: Some(state.end),
                mark: DurableMark::Exactly(state.active_position),
                ..self.context(found.base)
            };

            let mut scan = Scan::new(found.file.as_ref(), self.tag, &context, None)
                .map_err(|source| failed(&found.path, "walk", source))?;
            self.read_frames(found, &mut scan, |_, _| {})?;
            let known = SegmentFacts::known(SegmentState::Sealed, state.end, Position(found.len), None);
            self.segments.add(found.base, known);
            return Ok((None, Some(at_mark)));
        }

        let goes_on = self.walk_above(found, state.active_position, at_mark)?;
        let known = SegmentFacts::known(SegmentState::Active, state.end, state.active_position, None);
        let segment = self.segments.add(found.base, known);
        let active = ActiveSegment {
            segment,
            file: self.core.writer_file(self.segments.dir(), found.base),
            position: state.active_position,
            header: None,
            prefilled_to: 0,
            marked: false,
        };
        Ok((Some(active), goes_on))
    }

    /// Takes a segment above the checkpoint, which must continue the log at `expected`.
    fn take_above(
        &mut self,
        listed: &ListedFile,
        expected: Continuation,
    ) -> Result<Option<Continuation>, LogError> {
        if listed.base != expected.offset {
            self.beyond(listed)?;
            return Ok(None);
        }

        let found = match self.examine(listed)? {
            FileVerdict::Found(found) => found,
            FileVerdict::Gone => return Ok(None),
            FileVerdict::Unread => {
                self.may_cut(&listed.path, listed.base, Position::ZERO)?;
                self.quarantine(&listed.path, "it cannot be read; the raft log restores it")?;
                return Ok(None);
            }
        };

        let seen = match &found.header {
            None => Observation::BrokenHeader,
            Some(header) if header.chain_start != expected.chain => Observation::OtherHistory,
            Some(_) => Observation::Valid,
        };

        if self.judge(&found.path, Position::ZERO, MarkSide::AboveMark, seen) != RecoveryAction::Intact {
            self.may_cut(&found.path, found.base, Position::ZERO)?;
            self.quarantine(
                &found.path,
                "its header is torn or of another history; the raft log restores it",
            )?;
            return Ok(None);
        }

        let kept_before = self.report.kept_frames;
        let goes_on = self.walk_above(&found, FIRST_FRAME, expected)?;
        if self.report.kept_frames == kept_before {
            self.quarantine(&found.path, "none of its frames verifies; the raft log restores it")?;
            return Ok(None);
        }
        Ok(goes_on)
    }

    /// Keeps the valid frames from `from` on for replay and cuts at the first byte that does not
    /// verify. Returns the state after the segment if it is complete and sealed.
    fn walk_above(
        &mut self,
        found: &OwnSegment,
        from: Position,
        expected: Continuation,
    ) -> Result<Option<Continuation>, LogError> {
        let footer = self.sealed(found, MarkSide::AboveMark)?.map(|(footer, _)| footer);
        let footer = footer.filter(|footer| footer.index_position >= from);
        let mut scan = Scan::behind_checkpoint(found.file.as_ref(), self.tag, from, expected, footer)
            .map_err(|source| failed(&found.path, "walk", source))?;
        let gaps = self.read_frames(found, &mut scan, |recovery, walked| {
            recovery.keep_frame(walked);
            recovery.replay.keep(KeptFrame {
                base: found.base,
                position: walked.position,
                raft_index: walked.header.raft_index,
                leader_epoch: walked
                    .batch
                    .map(|batch| batch.leader_epoch)
                    .filter(|epoch| *epoch > LeaderEpoch::ZERO),
                header: walked.header.encode(),
            });
        })?;

        let (summary, _) = scan.finish();
        let Some(gap) = gaps.first() else {
            self.sync_kept(found, from, Position(found.len))?;
            return Ok(Some(Continuation { offset: summary.end, chain: summary.chain }));
        };
        self.may_cut(&found.path, found.base, Position(gap.bytes.start))?;
        self.cut(found, Position(gap.bytes.start))?;
        self.sync_kept(found, from, summary.end_position)?;
        Ok(None)
    }

    /// Fails if the log would lose a pinned frame by ending at `position` of the segment `base`.
    fn may_cut(&self, path: &Path, base: Offset, position: Position) -> Result<(), LogError> {
        if self.core.retention.pinned_frame(self.id).is_some_and(|frame| (base, position) <= frame) {
            return Err(LogError::FramesNeeded { path: path.to_path_buf(), position });
        }
        Ok(())
    }

    /// Moves a segment after a cut to quarantine. The raft log restores it.
    fn beyond(&mut self, listed: &ListedFile) -> Result<(), LogError> {
        self.may_cut(&listed.path, listed.base, Position::ZERO)?;
        let seen = Observation::BeyondCut;
        if self.judge(&listed.path, Position::ZERO, MarkSide::AboveMark, seen) == RecoveryAction::Quarantine {
            self.quarantine(&listed.path, "it follows bytes that were cut; the raft log restores it")?;
        }
        Ok(())
    }
}
