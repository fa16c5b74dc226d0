//! Writes frames (stored batches) to their segment before their raft entries are committed.
//!
//! A replica normally writes each batch twice: to the raft log, and after the commit to a segment. For large
//! batches that costs much disk bandwidth. So the replica can write the frame ahead, and store only a
//! reference to it in the raft log (`docs/design/write-once.md`):
//!
//! 1. [`LogWriter::write_ahead`] writes the frames behind the end of the log. Readers and checkpoints do not
//!    see them.
//! 2. The replica syncs the log, and then stores in its raft log where the batches are ([`BatchPlace`]).
//! 3. After the commit, the append finds its frame, and only makes it visible. If another leader has replaced
//!    the entry, the frame is cut.
//!
//! **The segment is now the only copy of the batch, so its file stays as long as a restart may need it.**
//! Frames are written ahead only if the newest checkpoint has the log, and no segment since that checkpoint
//! was removed. So recovery, which reads on from the checkpoint, reaches these frames without a gap. From
//! step 2 on, the engine deletes none of these files
//! ([`Engine::keep_referred`](crate::replica::Engine::keep_referred)). It compacts only segments that were
//! already complete at both kept checkpoints.
//!
//! After a restart these frames are like all other frames above the checkpoint (`super::replay`).
//!
//! Not here: which batches are certain to be appended (`state`).

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use tidelog_wire::batch::Batch;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, RaftIndex};
use tidelog_wire::lengths::{narrow, wide};

use super::plan::{self, HEAD_BYTES, PlannedFrame, WritePoint};
use super::writer::LogWriter;
use crate::invariants::{LogInvariant, check};
use crate::locks::Arc;
use crate::log::AppendStamp;
use crate::log::error::AppendError;
use crate::producers::ProducerStamp;
use crate::segment::file_name;
use crate::segment::frame::{FRAME_BYTES_MAX, FRAME_HEADER_BYTES};
use crate::storage::{OpenMode, Position, Storage};

/// Where a batch is stored in a segment. A read from there skips the first 21 bytes of the batch, which the
/// append has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPlace {
    log: LogId,
    /// Base offset of the segment.
    base: Offset,
    /// Position of the frame.
    position: u64,
    /// Length of the frame.
    frame_bytes: u32,
}

encode_struct!(BatchPlace { log, base, position, frame_bytes });

impl BatchPlace {
    /// The log, and where in it the frame begins.
    pub(crate) const fn frame(&self) -> (LogId, (Offset, Position)) {
        (self.log, (self.base, Position(self.position)))
    }

    /// The segment file in this data directory.
    #[must_use]
    pub fn path(&self, data_dir: &Path) -> PathBuf {
        data_dir.join("logs").join(self.log.to_string()).join(file_name(self.base))
    }

    /// Returns `prefix` and the stored bytes behind it. They are not verified, and the log need not be open.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short or no frame has this length, or the error of the operating system.
    pub fn read(&self, storage: &dyn Storage, data_dir: &Path, prefix: &[u8]) -> io::Result<Vec<u8>> {
        let file = storage.open(&self.path(data_dir), OpenMode::Read)?;
        let len = u64::from(self.frame_bytes);
        let head = wide(HEAD_BYTES);
        if !(head..=FRAME_BYTES_MAX).contains(&len) || self.position.saturating_add(len) > file.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut batch = prefix.to_vec();
        batch.resize(prefix.len() + narrow(len - head), 0);
        file.read_at(Position(self.position + head), batch.get_mut(prefix.len()..).unwrap_or_default())?;
        Ok(batch)
    }
}

/// A frame behind the end of the log.
#[derive(Clone, Copy, Debug)]
pub struct FrameAhead {
    /// The index of the raft entry that carries its batch.
    pub raft_index: RaftIndex,
    /// The epoch of that entry's leader.
    pub leader_epoch: LeaderEpoch,
    /// The producer of its batch, if that is idempotent.
    pub producer: Option<ProducerStamp>,
    /// Where its batch is.
    pub place: BatchPlace,
    header: [u8; FRAME_HEADER_BYTES],
    /// The state of the log behind it.
    after: WritePoint,
}

/// How many bytes of frames a log can write ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceAhead {
    /// The log can write this many bytes ahead now.
    Now(u64),
    /// The log can write this many bytes ahead after the next checkpoint. The newest checkpoint lacks the log,
    /// or ends in a segment that was removed.
    AfterCheckpoint(u64),
    /// None: the log has no active segment, has damage or frames of an earlier run, or the disk is full.
    None,
}

impl LogWriter {
    /// The frames that are written and not appended yet, oldest first.
    #[must_use]
    pub const fn ahead(&self) -> &VecDeque<FrameAhead> {
        &self.ahead
    }

    /// How much [`LogWriter::write_ahead`] can write.
    #[must_use]
    pub fn space_ahead(&self) -> SpaceAhead {
        let core = &self.shared.core;
        let is_usual = self.replay.is_empty() && core.reserve.holds() && self.file_damage().is_empty();
        if !is_usual || self.active.as_ref().is_none_or(|active| active.header.is_some()) {
            return SpaceAhead::None;
        }

        let bytes = self.config.segment_bytes.saturating_sub(self.place_ahead().position.get());
        let checkpointed = core.retention.newest_sealed_end(self.shared.id);
        if checkpointed.is_some_and(|end| self.shared.view().segments.base_before(end.plus(1)).is_some()) {
            SpaceAhead::Now(bytes)
        } else {
            SpaceAhead::AfterCheckpoint(bytes)
        }
    }

    /// Writes the frames of the first `batches`, as many as there is [space](LogWriter::space_ahead) for. They follow
    /// those of [`LogWriter::ahead`]. They are **not durable**: see [`LogWriter::sync_target`].
    ///
    /// Unless another leader replaces their entries, the next changes of this log must be the appends of these batches.
    ///
    /// # Errors
    /// As [`LogWriter::append`]. No frame was added.
    pub fn write_ahead(&mut self, batches: &[(&Batch, AppendStamp)]) -> Result<(), AppendError> {
        self.shared.takes_writes()?;
        let (SpaceAhead::Now(mut space), Some(active)) = (self.space_ahead(), &self.active) else {
            return Ok(());
        };
        let log = self.shared.id;
        let base = active.segment.base;
        let begin = self.place_ahead();
        let mut place = begin;
        let mut planned = Vec::new();
        let mut frames = Vec::new();

        for (batch, stamp) in batches {
            let bytes = plan::frame_bytes(batch);
            if bytes > space.min(FRAME_BYTES_MAX) {
                break;
            }

            space -= bytes;
            let frame = plan::frame(&place, batch, stamp);
            place.advance(&frame);

            let position = frame.position.get();
            let frame_bytes = frame.header.frame_len;
            frames.push(FrameAhead {
                raft_index: stamp.raft_index,
                leader_epoch: stamp.leader_epoch,
                producer: ProducerStamp::of(batch),
                place: BatchPlace { log, base, position, frame_bytes },
                header: frame.header.encode(),
                after: place,
            });
            planned.push(frame);
        }

        debug_assert!(
            planned.is_empty() || place.position.get() <= self.config.segment_bytes,
            "frames that are written ahead fit into the active segment"
        );
        if !planned.is_empty() {
            let parts = planned.iter().flat_map(|frame| [frame.head.as_slice(), &frame.rest]);
            self.put(begin.position, &parts.collect::<Vec<_>>())?;
            self.note_unsynced();
            self.ahead.extend(frames);
            self.assert_ahead_follows_end();
        }
        Ok(())
    }

    /// An entry of the leader with this epoch is applied. Cuts the frames that still wait for entries of an earlier
    /// leader, because these can no longer be committed.
    ///
    /// # Errors
    /// As [`LogWriter::append`].
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), AppendError> {
        if self.ahead.front().is_some_and(|frame| frame.leader_epoch < epoch) {
            return self.cut_ahead(0);
        }

        let Some(active) = &self.active else { return Ok(()) };
        if self.replay.is_outdated(active.segment.base, self.config.epoch_base, epoch) {
            self.cut_replay(active.position)?;
        }
        Ok(())
    }

    /// Returns how many of the first `planned` frames were written ahead, and takes them off the list. Cuts the
    /// frames that differ.
    pub(super) fn take_ahead(&mut self, planned: &[PlannedFrame]) -> Result<usize, AppendError> {
        let is_same = |(frame, next): &(&FrameAhead, &PlannedFrame)| frame.header == next.header.encode();
        let same = self.ahead.iter().zip(planned).take_while(is_same).count();
        if let (Some(frame), Some(next)) = (self.ahead.get(same), planned.get(same)) {
            // No leader replaces its own entries. So the raft log may still refer to this frame.
            let is_replaced = frame.leader_epoch != next.batch.leader_epoch;
            let found = next.header.raft_index.get();
            let expected = frame.raft_index.get();
            self.shared.holds(check(is_replaced, LogInvariant::AheadIsAppended, found, expected))?;
            self.cut_ahead(same)?;
        }

        self.ahead.drain(..same);
        Ok(same)
    }

    /// Cuts all but the first `kept` frames. Nobody has read them, so they need no quarantine.
    pub(super) fn cut_ahead(&mut self, kept: usize) -> Result<(), AppendError> {
        let (Some(first), Some(active)) = (self.ahead.get(kept), &self.active) else { return Ok(()) };
        self.shared.takes_writes()?;
        let cut = active.file.truncate(first.place.position);
        cut.map_err(|error| self.file_failed(&active.segment.path(), "cut replaced frames of", error))?;
        self.note_unsynced();
        self.ahead.truncate(kept);
        Ok(())
    }

    /// Checks in debug builds that the next append would find the oldest frame that was written ahead.
    pub(super) fn assert_ahead_follows_end(&self) {
        let Some(first) = self.ahead.front() else { return };
        debug_assert!(
            self.replay.is_empty(),
            "no frame is written ahead while frames of an earlier run wait"
        );
        debug_assert_eq!(
            self.active.as_ref().map(|active| (active.segment.base, active.position.get())),
            Some((first.place.base, first.place.position)),
            "the frames that were written ahead begin at the end of the active segment"
        );
    }

    fn place_ahead(&self) -> WritePoint {
        self.ahead.back().map_or_else(|| self.place(), |last| last.after)
    }

    /// Makes the next sync of the log cover the active segment.
    pub(super) fn note_unsynced(&self) {
        let Some(active) = &self.active else { return };
        let mut facts = active.segment.facts();
        facts.unsynced = Some(Arc::clone(&active.file));
        facts.writes = facts.writes.wrapping_add(1);
    }
}
