//! Derives the state of a log after a given raft entry from its segment files. For a single-node
//! cluster whose checkpoints are lost, and for replicas that have lost entries of their raft log.
//!
//! Under consensus each frame contains the raft index of its entry. The state after an entry is
//! therefore the position after the last frame with the same or a lower index. Later entries are in
//! the raft log. They are applied again and compared with the existing frames, as after any start.
//!
//! Nothing is changed. A frame that does not verify is skipped; opening the log finds it later. If
//! it was the last frame in question, the result is as if it never existed.
//!
//! Some facts are only in checkpoints: the start of a log that was trimmed inside its oldest file,
//! and the end of a log whose files were all trimmed.

use std::io;

use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, RaftIndex};

use super::engine::Engine;
use crate::checkpoint::{LogCheckpoint, LogConfig, LogState};
use crate::log::compaction::Compacted;
use crate::log::error::LogError;
use crate::producers::ProducerTable;
use crate::segment::header::{FIRST_FRAME, SegmentHeader};
use crate::segment::walk::{Depth, Walk, Walked};
use crate::segment::{LogTag, read_header};
use crate::storage::{File, OpenMode};

impl Engine {
    /// Returns the state of `log` in a checkpoint at entry `last`, except for the facts that only a
    /// checkpoint has: see the module documentation. A log without files is at offset 0. The
    /// producer table contains the producers that appended within the last `kept_ms` of the log.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read.
    pub fn log_as_of(
        &self,
        log: LogId,
        config: LogConfig,
        last: RaftIndex,
        kept_ms: i64,
    ) -> Result<LogCheckpoint, LogError> {
        let mut bases: Vec<Offset> = self.files_of(log)?.into_iter().map(|(base, _)| base).collect();
        bases.sort_unstable();
        let mut state = LogState::default();
        if let Some(first) = bases.first() {
            (state.start, state.end, state.active_base) = (*first, *first, *first);
            state.chain = self.header_of(log, *first)?.map(|header| header.chain_start).unwrap_or_default();
        }
        while let Some(base) = bases.last().copied() {
            self.frames_up_to(log, base, last, |frame| stand_behind(&mut state, base, frame))?;
            if state.active_base == base && state.active_position > FIRST_FRAME {
                break;
            }
            // This segment was created after entry `last`.
            bases.pop();
        }
        let since = state.append_time.0.saturating_sub(kept_ms);
        let mut from = bases.len().saturating_sub(1);
        while let Some(base) = bases.get(from).filter(|_| from > 0) {
            if self.header_of(log, *base)?.is_some_and(|header| header.append_time.0 < since) {
                break;
            }
            from -= 1;
        }
        let mut producers = ProducerTable::after_loss();
        for base in bases.iter().skip(from) {
            self.frames_up_to(log, *base, last, |frame| {
                if let Some(batch) = frame.batch
                    && let Some(stamp) = &batch.producer
                {
                    let (chain, append_time) = (frame.header.chain, frame.header.append_time);
                    producers.record(stamp, batch.base_offset, chain, append_time);
                }
            })?;
        }
        Ok(LogCheckpoint {
            log,
            config,
            state,
            producers,
            damage: Vec::new(),
            compacted: Compacted::default(),
            closed: false,
        })
    }

    /// Moves `known`, a log in a checkpoint at entry `applied`, behind the frames of later entries that
    /// continue it without a gap. Returns the entry and the leader epoch of the last one, if there is one.
    ///
    /// Only committed entries have frames. The frames may not be durable before the log was opened.
    ///
    /// # Errors
    /// [`LogError::Io`]: a file cannot be read. `known` may have some of the frames.
    pub fn follow_frames(
        &self,
        known: &mut LogCheckpoint,
        applied: RaftIndex,
    ) -> Result<Option<(RaftIndex, LeaderEpoch)>, LogError> {
        let LogCheckpoint { log, state, producers, .. } = known;
        let (tag, mut newest) = (LogTag::of(self.core.identity.cluster, *log), None);
        let mut bases: Vec<Offset> = self.files_of(*log)?.into_iter().map(|(base, _)| base).collect();
        bases.retain(|base| *base >= state.active_base);
        bases.sort_unstable();
        for base in bases {
            let is_active = base == state.active_base;
            let from = if is_active { state.active_position.max(FIRST_FRAME) } else { FIRST_FRAME };
            self.look_into(*log, base, "walk", |file| {
                let mut walk = Walk::new(file, tag, Depth::Full, from, file.len()?.max(from.get()), None);
                while let Some(frame) = walk.next_valid()? {
                    let Some(batch) = frame.batch.filter(|batch| batch.base_offset == state.end) else {
                        break;
                    };
                    // An earlier recovery has discarded such an entry.
                    if frame.header.raft_index <= applied {
                        break;
                    }
                    stand_behind(state, base, &frame);
                    if let Some(stamp) = &batch.producer {
                        producers.record(stamp, batch.base_offset, state.chain, state.append_time);
                    }
                    newest = Some((frame.header.raft_index, batch.leader_epoch));
                }
                Ok(())
            })?;
        }
        Ok(newest)
    }

    fn header_of(&self, log: LogId, base: Offset) -> Result<Option<SegmentHeader>, LogError> {
        self.look_into(log, base, "read the header of", read_header)
    }

    /// Visits the valid frames of a segment whose entries are not after `last`.
    fn frames_up_to(
        &self,
        log: LogId,
        base: Offset,
        last: RaftIndex,
        mut take: impl FnMut(&Walked),
    ) -> Result<(), LogError> {
        let tag = LogTag::of(self.core.identity.cluster, log);
        self.look_into(log, base, "walk", |file| {
            let mut walk = Walk::new(file, tag, Depth::Full, FIRST_FRAME, file.len()?, None);
            // A gap has no raft index. Compacted records are older than all entries of the raft log.
            let is_known = |frame: &Walked| frame.batch.is_none() || frame.header.raft_index <= last;
            while let Some(frame) = walk.next_valid()?.filter(is_known) {
                take(&frame);
            }
            Ok(())
        })
    }

    fn look_into<T>(
        &self,
        log: LogId,
        base: Offset,
        action: &'static str,
        look: impl FnOnce(&dyn File) -> io::Result<T>,
    ) -> Result<T, LogError> {
        let path = self.segment_path(log, base);
        let looked = self.core.storage.open(&path, OpenMode::Read).and_then(|file| look(file.as_ref()));
        looked.map_err(|source| LogError::Io { path, action, source })
    }
}

/// Sets the state to the position after `frame` of the segment at `base`.
fn stand_behind(state: &mut LogState, base: Offset, frame: &Walked) {
    if let Some(batch) = frame.batch
        && state.epochs.last().is_none_or(|(epoch, _)| *epoch < batch.leader_epoch)
    {
        state.epochs.push((batch.leader_epoch, batch.base_offset));
    }
    (state.end, state.chain, state.append_time) =
        (frame.ends(), frame.header.chain, frame.header.append_time);
    (state.active_base, state.active_position) = (base, frame.end());
}
