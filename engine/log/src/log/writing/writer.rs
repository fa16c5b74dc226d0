//! The writer of a log: appends batches, and raises the log start.
//!
//! Readers must never see a batch whose write has failed. So an append first writes all its frames (stored
//! batches) for one segment with one call, or copies them into the write buffer (`buffer`). Only then does it
//! make them visible.
//!
//! If the disk is full, the file is truncated to its previous length, and the batches may be retried. They
//! may also be retried if no file descriptor was left to open the file. Any other failed write fences the
//! log: it refuses all appends until it is opened again.
//!
//! The file may already have a frame: a replica applies its raft entries again after a restart (`replay`),
//! and writes large batches before their commit (`ahead`). The writer compares such a frame, and does not
//! write it again.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;

use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};

use super::ahead::FrameAhead;
use super::plan::{self, PlannedFrame, WritePoint};
use super::replay::Replay;
use super::sync::SyncJob;
use crate::checkpoint::{LogConfig, LogState};
use crate::classifier::table::Mode;
use crate::locks::Arc;
use crate::log::compaction::CompactionProgress;
use crate::log::error::{AppendError, AppendManyError, LogError, OutOfHandles};
use crate::log::reading::reader::LogReader;
use crate::log::reading::watch::Visibility;
use crate::log::segments::{Segment, SegmentFacts};
use crate::log::shared::SharedLog;
use crate::log::{AppendStamp, AppendedBatch};
use crate::segment;
use crate::segment::frame::FRAME_BYTES_MAX;
use crate::segment::header::{FIRST_FRAME, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment::state::SegmentState;
use crate::segment::summary::Summary;
use crate::storage::io_errors::{is_full, is_out_of_handles};
use crate::storage::{File, Position};
use crate::transactions::LogTransactions;

/// Up to this number of frames, the writer reuses its buffer.
const PLANNED_KEPT: usize = 16;

/// The segment that takes appends.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) file: Arc<dyn File>,
    /// End of the last frame.
    pub(crate) position: Position,
    /// The encoded header until it is written, together with the first frame.
    pub(crate) header: Option<[u8; SEGMENT_HEADER_BYTES]>,
    /// The file was filled with zeros up to here (embedded).
    pub(crate) prefilled_to: u64,
    /// The last frame is a marker (embedded).
    pub(crate) marked: bool,
}

/// Appends to a log. Each log has at most one writer. Dropping it closes the log for appends.
#[derive(Debug)]
pub struct LogWriter {
    pub(crate) shared: Arc<SharedLog>,
    pub(crate) config: LogConfig,
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) append_time: TimestampMs,
    pub(crate) replay: Replay,
    /// Empty as long as `replay` is not.
    pub(crate) ahead: VecDeque<FrameAhead>,
    /// The log's directory exists, durably.
    pub(crate) dir_made: bool,
    /// See [`LogWriter::start_in_next_batch`].
    pub(crate) next_start: Offset,
    /// Buffers that are reused, so that an append allocates nothing.
    pub(crate) planned: Vec<PlannedFrame>,
    pub(crate) done: Vec<AppendedBatch>,
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.shared.core.sessions.closed(self.shared.id, self.shared.session);
        if self.shared.is_removed() {
            // The removal kept the directories, since this writer might have used them.
            self.shared.core.remove_empty_dirs(self.shared.id);
        }
    }
}

impl LogWriter {
    /// Appends `batch` and returns its offsets and chain.
    ///
    /// On return the batch is visible to readers, but **not durable**: see
    /// [`LogWriter::sync_target`]. If an earlier run already wrote the same frame, nothing is
    /// written.
    ///
    /// # Errors
    /// - [`AppendError::Fenced`], [`AppendError::Broken`], [`AppendError::Io`]: reopen the log, which
    ///   recovers it.
    /// - [`AppendError::DiskFull`], [`AppendError::OutOfHandles`]: nothing was written; retry
    ///   later.
    /// - [`AppendError::TooLarge`], [`AppendError::Removed`]: nothing was written.
    ///
    /// # Invariants
    /// `start <= durable_end <= end`; `end` never falls.
    pub fn append(&mut self, batch: &Batch, stamp: AppendStamp) -> Result<AppendedBatch, AppendError> {
        let mut done = std::mem::take(&mut self.done);
        let outcome = self.append_all(&[(batch, stamp)], &mut done);
        let appended = done.pop();
        self.done = done;
        outcome?;
        debug_assert!(appended.is_some() && self.done.is_empty(), "one result for each batch");
        appended.ok_or(AppendError::Fenced { log: self.shared.id })
    }

    /// Appends several batches in order. Uses one write for all batches of the same segment.
    ///
    /// # Errors
    /// As [`LogWriter::append`], for the first batch that was not appended.
    pub fn append_many(
        &mut self,
        batches: &[(&Batch, AppendStamp)],
    ) -> Result<Vec<AppendedBatch>, AppendManyError> {
        let mut done = Vec::with_capacity(batches.len());
        match self.append_all(batches, &mut done) {
            Ok(()) => Ok(done),
            Err(error) => Err(AppendManyError { done, error }),
        }
    }

    /// Whether an earlier write or sync failed. Only reopening the log helps.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.shared.is_fenced()
    }

    /// The log.
    #[must_use]
    pub fn log(&self) -> LogId {
        self.shared.id
    }

    /// Changes the size at which segments are sealed, from the next append on. Touches no file. `bytes`
    /// is limited to the range of [`LogConfig::segment_bytes`].
    ///
    /// Not durable by itself: the next checkpoint has the new configuration, or the raft entry is applied
    /// again.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        self.config.segment_bytes = bytes.clamp(LogConfig::SEGMENT_BYTES_MIN, LogConfig::SEGMENT_BYTES_MAX);
        self.shared.view().segment_bytes = self.config.segment_bytes;
    }

    /// Raises [`LogConfig::epoch_base`]. No frame may be written ahead. Not durable by itself, as [`LogWriter::set_segment_bytes`].
    pub fn raise_epoch_base(&mut self, base: i32) {
        self.config.epoch_base = self.config.epoch_base.max(base);
    }

    /// If the log is empty and its next batch contains the offset `start`, the log starts there as soon as readers see that batch.
    pub const fn start_in_next_batch(&mut self, start: Offset) {
        self.next_start = start;
    }

    /// The configuration.
    #[must_use]
    pub const fn config(&self) -> LogConfig {
        self.config
    }

    /// The state of the log for a checkpoint, which also needs a [`LogWriter::sync_target`] of the
    /// same moment.
    #[must_use]
    pub fn state(&self) -> LogState {
        let view = self.shared.view();
        let (active_base, active_position) = match &self.active {
            // A segment with only a header contains nothing that a checkpoint could name.
            Some(active) if active.position > FIRST_FRAME => (active.segment.base, active.position),
            Some(_) | None => (view.end, Position::ZERO),
        };
        LogState {
            start: view.start,
            end: view.end,
            active_base,
            active_position,
            chain: view.chain,
            epochs: view.epochs.clone(),
            append_time: self.append_time,
        }
    }

    /// Number of segment files.
    pub(crate) fn segments(&self) -> usize {
        self.shared.view().segments.len()
    }

    /// The ranges known to be damaged on this node.
    #[must_use]
    pub fn damage(&self) -> Vec<Range<Offset>> {
        self.shared.damage()
    }

    /// As [`LogReader::file_damage`].
    #[must_use]
    pub fn file_damage(&self) -> Vec<Range<Offset>> {
        self.shared.file_damage()
    }

    /// How far this replica has compacted the log, for a checkpoint.
    #[must_use]
    pub fn compacted(&self) -> CompactionProgress {
        *self.shared.compacted()
    }

    /// Continues with the progress from a checkpoint.
    pub fn restore_compacted(&self, compacted: CompactionProgress) {
        *self.shared.compacted() = compacted;
    }

    /// Returns what `read` returns for the transactions of the log. Readers wait meanwhile.
    pub fn transactions<T>(&self, read: impl FnOnce(&LogTransactions) -> T) -> T {
        read(&self.shared.view().transactions)
    }

    /// Continues with the transactions from a checkpoint. Call it before the log has readers.
    pub fn restore_transactions(&self, transactions: LogTransactions) {
        self.shared.view().transactions = transactions;
    }

    /// Returns a reader. It sees all appended records, or only durable ones if embedded.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        let visible = match self.shared.core.mode {
            Mode::Consensus => Visibility::Appended,
            Mode::Embedded => Visibility::Durable,
        };
        LogReader { shared: Arc::clone(&self.shared), visible, cipher: None }
    }

    /// Number of frames of an earlier run that have not been compared yet.
    #[must_use]
    pub fn replay_pending(&self) -> usize {
        self.replay.len()
    }

    /// Returns a job that makes everything durable that was written so far, on any thread. That does not include the frames
    /// of a [buffer](LogWriter::has_buffer).
    pub fn sync_target(&self) -> SyncJob {
        SyncJob::new(Arc::clone(&self.shared))
    }

    fn append_all(
        &mut self,
        batches: &[(&Batch, AppendStamp)],
        done: &mut Vec<AppendedBatch>,
    ) -> Result<(), AppendError> {
        self.shared.takes_writes()?;
        let mut group = std::mem::take(&mut self.planned);
        group.reserve(batches.len());
        let outcome = self.append_planned(batches, &mut group, done);
        debug_assert!(
            outcome.is_err() || done.len() == batches.len(),
            "an append succeeds only if each of its batches has a result"
        );

        group.clear();
        if group.capacity() <= PLANNED_KEPT {
            self.planned = group;
        }
        outcome
    }

    /// Builds the frame of each batch, and collects the frames in `group`. Writes them whenever a segment ends.
    fn append_planned(
        &mut self,
        batches: &[(&Batch, AppendStamp)],
        group: &mut Vec<PlannedFrame>,
        done: &mut Vec<AppendedBatch>,
    ) -> Result<(), AppendError> {
        let mut place = self.place();
        for (batch, stamp) in batches {
            let bytes = plan::frame_bytes(batch);
            if bytes > FRAME_BYTES_MAX {
                self.flush(group, done)?;
                return Err(AppendError::TooLarge { log: self.shared.id, bytes, max: FRAME_BYTES_MAX });
            }
            if place.position > FIRST_FRAME
                && place.position.get().saturating_add(bytes) > self.config.segment_bytes
            {
                self.flush(group, done)?;
                self.roll()?;
                place = self.place();
            }

            if self.active.is_none() {
                self.begin(&place, stamp.append_time.max(place.append_time))?;
                place.position = FIRST_FRAME;
            }

            let planned = plan::frame(&place, batch, stamp);
            place.advance(&planned);
            group.push(planned);
        }
        self.flush(group, done)
    }

    /// Position and state for the next frame. Position 0 if there is no active segment.
    pub(crate) fn place(&self) -> WritePoint {
        let view = self.shared.view();
        let position = self.active.as_ref().map_or(Position::ZERO, |active| active.position);
        let synced_to = match (self.shared.core.mode, &self.active) {
            (Mode::Embedded, Some(active)) => active.segment.facts().synced_to.min(active.position),
            // Replicas have equal bytes, whenever each of them syncs.
            (Mode::Consensus, _) | (Mode::Embedded, None) => Position::ZERO,
        };
        WritePoint {
            position,
            end: view.end,
            chain: view.chain,
            append_time: self.append_time,
            synced_to,
            tag: self.shared.tag,
        }
    }

    /// Creates the segment whose first offset is the end of the log.
    pub(super) fn begin(&mut self, place: &WritePoint, append_time: TimestampMs) -> Result<(), AppendError> {
        debug_assert!(
            self.active.is_none() && self.ahead.is_empty() && !self.has_buffer(),
            "a segment begins only after the previous segment has ended, with all of its frames in its file"
        );

        let base = place.end;
        let follows = self.shared.view().check_new_segment(base);
        self.shared.holds(follows)?;

        let path = self.shared.path.join(segment::file_name(base));
        let storage = &self.shared.core.storage;
        let file = self.shared.core.writer_file(&self.shared.path, base);
        let header = if self.replay.has_file(base) {
            file.ready().map_err(|e| self.failed(&path, "open", e))?;
            None
        } else {
            let header = SegmentHeader {
                cluster: self.shared.core.identity.cluster,
                log: self.shared.id,
                base,
                chain_start: place.chain,
                append_time,
                digest: None,
            };

            if !self.dir_made {
                let made = self.shared.core.reserve.with_reserve(|| self.shared.create_dir(), is_full);
                made.map_err(|e| self.failed(&path, "make the directory of", e))?;
                self.dir_made = true;
            }

            let created = self.shared.core.reserve.with_reserve(|| file.create(), is_full);
            created.map_err(|e| self.failed(&path, "create", e))?;
            if self.shared.is_removed() {
                // The removal may have listed the files of the log before this one was created.
                if let Err(error) = storage.remove(&path) {
                    tracing::debug!(path = %path.display(), %error, "cannot unlink the new segment of a removed log");
                }
                return Err(AppendError::Removed { log: self.shared.id });
            }

            self.shared.file_created();
            Some(header.encode())
        };

        let mut facts = SegmentFacts::known(SegmentState::Active, base, FIRST_FRAME, None);
        facts.summary = Some(Box::new(Summary::new(base, place.chain)));
        self.shared.core.open_files.close((self.shared.id, base));
        let segment = self.shared.view().segments.add(base, facts);
        self.active = Some(ActiveSegment {
            segment,
            file,
            position: FIRST_FRAME,
            header,
            prefilled_to: 0,
            marked: false,
        });
        Ok(())
    }

    /// Writes the planned frames and makes them visible.
    fn flush(
        &mut self,
        group: &mut Vec<PlannedFrame>,
        done: &mut Vec<AppendedBatch>,
    ) -> Result<(), AppendError> {
        let planned = group.as_slice();
        self.check_next(planned)?;
        let ahead = self.take_ahead(planned)?;
        let mut known = ahead;
        while !self.replay.is_empty() && known < planned.len() {
            let base = self.active.as_ref().map_or(Offset::ZERO, |active| active.segment.base);
            match planned.get(known) {
                Some(next) if self.replay.matches(base, next) => known += 1,
                Some(next) => self.cut_replay(next.position)?,
                None => break,
            }
        }

        let (there, missing) = planned.split_at_checked(known).unwrap_or((&[], planned));
        // Frames that were written ahead may still be unsynced.
        self.commit(there, ahead > 0, done);
        self.replay.settle(&self.shared);

        debug_assert!(
            missing.is_empty() || (self.replay.is_empty() && self.ahead.is_empty()),
            "a new frame never overwrites a frame that still waits for its raft entry"
        );
        let written = if missing.is_empty() || self.buffer(missing) { Ok(()) } else { self.write(missing) };
        if written.is_ok() {
            self.commit(missing, true, done);
        }

        self.assert_ahead_follows_end();

        // Also after a failure: the frames that already existed can be read now.
        self.publish();
        group.clear();
        written
    }

    /// Writes all frames of the active segment with one call.
    fn write(&mut self, planned: &[PlannedFrame]) -> Result<(), AppendError> {
        let Some(active) = &self.active else { return Err(AppendError::Fenced { log: self.shared.id }) };
        let header = active.header;
        let (at, header) = match &header {
            Some(header) => (Position::ZERO, header.as_slice()),
            None => (active.position, [].as_slice()),
        };
        if let [one] = planned {
            return self.put(at, &[header, &one.head, &one.rest]);
        }

        let mut parts: Vec<&[u8]> = Vec::with_capacity(planned.len() * 2 + 1);
        parts.push(header);
        for frame in planned {
            parts.push(&frame.head);
            parts.push(&frame.rest);
        }
        self.put(at, &parts)
    }

    /// Writes at the end of the active segment's file. If the disk is full, truncates the file to `at`.
    pub(super) fn write_file(&mut self, at: Position, parts: &[&[u8]]) -> Result<(), AppendError> {
        let Some(active) = &mut self.active else { return Err(AppendError::Fenced { log: self.shared.id }) };
        let core = &self.shared.core;
        let written = match active.file.ready() {
            Ok(()) => core.reserve.with_reserve(|| active.file.write_at(at, parts), is_full),
            Err(error) => {
                let path = active.segment.path();
                return Err(self.failed(&path, "open", error));
            }
        };

        let Err(error) = written else { return Ok(()) };
        let path = active.segment.path();
        if !is_full(&error) {
            return Err(self.file_failed(&path, "write", error));
        }

        active.prefilled_to = at.get();
        match active.file.truncate(at.get()) {
            Ok(()) => Err(AppendError::DiskFull { path }),
            Err(error) => Err(self.fenced(&path, "cut back a full file", error)),
        }
    }

    /// Adds the frames to the summary and the shared state, also those of an earlier run.
    fn commit(&mut self, planned: &[PlannedFrame], written: bool, done: &mut Vec<AppendedBatch>) {
        let Some(active) = &mut self.active else { return };
        let Some(last) = planned.last() else { return };
        debug_assert!(
            planned.first().is_some_and(|first| first.position == active.position),
            "frames follow each other in the file, without a gap or an overlap"
        );
        debug_assert!(
            last.position <= FIRST_FRAME || last.end().get() <= self.config.segment_bytes,
            "only a segment with a single frame is longer than the segment size"
        );

        active.position = last.end();
        active.header = None;
        active.marked = false;
        {
            let mut facts = active.segment.facts();
            for frame in planned {
                if let Some(summary) = &mut facts.summary {
                    summary.add(frame.position, frame.end(), &frame.batch, frame.header.chain);
                }
                done.push(frame.appended);
            }

            facts.end = last.batch.end();
            facts.end_position = last.end();
            if written {
                facts.unsynced = Some(Arc::clone(&active.file));
                facts.writes = facts.writes.wrapping_add(1);
            }
        }
        debug_assert!(self.append_time <= last.header.append_time, "the append time never falls");

        self.append_time = last.header.append_time;
        self.shared.core.tail_cache.add(self.shared.session, &self.shared.following, planned);
        let mut view = self.shared.view();
        debug_assert!(
            planned.first().is_some_and(|first| first.batch.base_offset == view.end),
            "readers get the batches in order, without a gap between their offsets"
        );
        if view.start == view.end
            && planned.first().is_some_and(|first| (view.end..first.batch.end()).contains(&self.next_start))
        {
            view.start = self.next_start;
            view.durable_end = view.durable_end.max(self.next_start);
        }

        for frame in planned {
            view.appended_bytes += frame.end().get() - frame.position.get();
            if view.epochs.last().is_none_or(|(epoch, _)| *epoch < frame.batch.leader_epoch) {
                view.epochs.push((frame.batch.leader_epoch, frame.batch.base_offset));
            }
            if let Some(step) = frame.step {
                view.transactions.note(frame.batch.base_offset, step);
            }
        }

        debug_assert!(view.end <= last.batch.end(), "the log end never falls");
        view.end = last.batch.end();
        view.chain = last.header.chain;
    }

    fn publish(&self) {
        let (end, stable) = {
            let view = self.shared.view();
            (view.end, view.end_for(Visibility::Stable))
        };
        self.shared.grown(Visibility::Appended, end);
        self.shared.grown(Visibility::Stable, stable);
    }

    pub(super) fn cut_replay(&mut self, position: Position) -> Result<(), AppendError> {
        let active =
            self.active.as_ref().map(|active| (Arc::clone(&active.segment), Arc::clone(&active.file)));
        // Locked because this syncs a file that a job on another thread may also sync.
        let syncing = self.shared.syncing();
        if self.shared.is_fenced() {
            return Err(AppendError::Fenced { log: self.shared.id });
        }

        let cut = self.replay.cut(&self.shared, active, position);
        let cut = match cut {
            Err(AppendError::Io { path, action, source }) => Err(self.file_failed(&path, action, source)),
            cut => cut,
        };
        drop(syncing);
        cut
    }

    /// The error for a failure that has changed nothing. Temporary errors do not fence the log.
    pub(super) fn failed(&self, path: &Path, action: &'static str, source: io::Error) -> AppendError {
        if is_full(&source) {
            AppendError::DiskFull { path: path.to_path_buf() }
        } else if is_out_of_handles(&source) {
            AppendError::OutOfHandles(OutOfHandles { path: path.to_path_buf(), source })
        } else {
            self.fenced(path, action, source)
        }
    }

    /// The error for a directory sync. Only a sync that did not start may be retried.
    pub(super) fn not_synced(&self, source: io::Error) -> AppendError {
        let path = &self.shared.path;
        if is_out_of_handles(&source) {
            AppendError::OutOfHandles(OutOfHandles { path: path.to_path_buf(), source })
        } else {
            self.fenced(path, "sync the directory", source)
        }
    }

    pub(crate) fn fenced(&self, path: &Path, action: &'static str, source: io::Error) -> AppendError {
        if self.shared.is_removed() {
            // The files were removed with the log, so this is not a disk failure.
            return AppendError::Removed { log: self.shared.id };
        }
        self.shared.fence();
        AppendError::Io { path: path.to_path_buf(), action, source }
    }
}

// Raises the log start: trims up to an offset, or purges everything.
//
// Only whole sealed segments are removed, and only once no kept checkpoint and no pin names them. This module
// releases them to `crate::directory::retention`. A purge first ends the active segment, so that its file can
// be removed too. Offsets and chain continue. A log that is rarely appended to would keep its active segment
// for long, so the caller may end that segment, too (`LogWriter::end_segment`).
impl LogWriter {
    /// Raises the log start to `to`. Does nothing if the start is already at or above it.
    ///
    /// Not durable by itself: the next checkpoint contains the new start, or the raft entry is
    /// applied again.
    ///
    /// # Errors
    /// - [`LogError::Removed`]: the log was removed. Nothing was changed.
    /// - [`LogError::OutOfRange`]: `to` is above the log end. Nothing was changed.
    /// - [`LogError::DiskFull`], [`LogError::OutOfHandles`]: a purge could not end the active
    ///   segment. Nothing was changed; try again.
    /// - [`LogError::Io`], [`LogError::Fenced`]: a purge could not end the active segment.
    pub fn set_log_start(&mut self, to: Offset) -> Result<(), LogError> {
        self.raise_start(to)?;
        self.shared.core.unlink_unnamed_of(self.log());
        Ok(())
    }

    /// Like [`LogWriter::set_log_start`], but leaves the released files on disk until the next
    /// unlinking.
    pub(crate) fn raise_start(&mut self, to: Offset) -> Result<(), LogError> {
        let (start, end) = {
            let view = self.shared.view();
            (view.start, view.end)
        };
        if self.shared.is_removed() {
            return Err(LogError::Removed { log: self.shared.id });
        }
        if to > end {
            return Err(LogError::OutOfRange { log: self.shared.id, asked: to, start, end });
        }

        if to <= start {
            return Ok(());
        }
        if to == end {
            self.roll().map_err(|error| self.as_log_error(error))?;
        }

        // A foreign file between two segments would make the segment that contains `to` seem to end
        // earlier.
        let holder = self.shared.view().segments.base_before(to.plus(1));
        if let Some(holder) = holder {
            let mending = self.shared.mending();
            if let Err(error) = self.shared.quarantine_covered(holder) {
                tracing::warn!(log = %self.shared.id, %error, "cannot move a foreign file out of the log");
            }
            drop(mending);
        }

        let gone: Vec<(Offset, Offset)> = {
            let mut view = self.shared.view();
            debug_assert!(
                view.start < to && to <= view.end,
                "the log start only rises, and never passes the log end"
            );
            view.start = to;
            view.durable_end = view.durable_end.max(to);

            let active = self.active.as_ref().map(|active| active.segment.base);
            let mut gone = view.segments.ended_by(to, view.end);
            gone.retain(|(base, _)| active != Some(*base));
            debug_assert!(gone.iter().all(|(_, end)| *end <= to), "only whole segments are removed");
            for (base, _) in &gone {
                view.segments.remove(*base);
            }
            gone
        };

        // Wakes readers that wait for an offset below the new start.
        self.shared.grown(Visibility::Durable, to);
        self.shared.grown(Visibility::Stable, to);
        self.shared.forget_damage_of_removed_segments();
        self.shared.core.retention.release_files(self.shared.id, &gone);
        Ok(())
    }

    /// Ends the active segment if it begins at `base`, so that it can be removed as a whole later. The
    /// next append begins a new one. Does nothing if another segment is active.
    ///
    /// # Errors
    /// As for a purge in [`LogWriter::set_log_start`].
    pub fn end_segment(&mut self, base: Offset) -> Result<(), LogError> {
        if self.active.as_ref().is_some_and(|active| active.segment.base == base) {
            self.roll().map_err(|error| self.as_log_error(error))?;
        }
        Ok(())
    }

    pub(crate) fn as_log_error(&self, error: AppendError) -> LogError {
        match error {
            AppendError::Io { path, action, source } => LogError::Io { path, action, source },
            AppendError::OutOfHandles(error) => LogError::OutOfHandles(error),
            AppendError::DiskFull { path } => LogError::DiskFull { path },
            AppendError::Quarantine(error) => LogError::Quarantine(error),
            AppendError::Removed { log } => LogError::Removed { log },
            AppendError::Broken(broken) => LogError::Broken(broken),
            AppendError::Fenced { .. } | AppendError::TooLarge { .. } => {
                LogError::Fenced { log: self.shared.id }
            }
        }
    }
}
