//! Appends the batches that a mirror has got with one fetch from its *source*, the cluster that it copies.
//!
//! The copy must get each batch once, at the offsets of the source, although entries can be late or repeated.
//!
//! 1. Check that the log is mirrored, that its copy has not been stopped by an error, and that the log ends
//!    where the fetch began. So a late or repeated entry changes nothing.
//! 2. Compute all *frames*, the batches to store (`super::frames`). If one batch cannot be copied, nothing
//!    has changed.
//! 3. Raise the log start to the log start of the source. If that is above the log end, first append a *gap*
//!    (a batch without records) up to there.
//! 4. Append the frames, and record their producers. If the source starts in the middle of the first batch,
//!    no reader sees the records before that start.
//!
//! A full disk may stop the entry after any write. The entry is then applied again, perhaps from a checkpoint
//! that was taken in between. The log stores the index of the last entry that has passed step 1. So this
//! entry skips that check, and continues at the log end.

use bytes::Bytes;
use tidelog_engine::log::AppendStamp;
use tidelog_engine::replica::{BatchLocation, EntryId, PRODUCERS_MAX};
use tidelog_engine::seeded;
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::batch::{BatchError, BatchLimits, StoredBatch};
use tidelog_wire::ids::{LeaderEpoch, LogId, Offset, ProducerId, TimestampMs};

use super::frames::{Frame, Frames, bad, furthest, is_gap, offsets};
use super::log_command::{CopyNote, ModeRefusal, SourceFetch};
use super::log_state::LogMode;
use crate::logs::{Append, Candidate, is_damage};
use crate::machine::data::{DataMachine, OpenedLog};
use crate::machine::error::ApplyError;
use crate::outcome::{Outcome, Refusal};

/// Most frames in one write.
const TOGETHER_MAX: usize = 256;
/// The logs of a group keep equal parts of so many copied producers, so that its checkpoint can always be written.
const GROUP_PRODUCERS_KEPT: usize = 1 << 19;

impl DataMachine {
    /// Applies a [`Command::Mirror`](crate::command::Command::Mirror).
    pub(crate) fn mirror(
        &mut self,
        log: LogId,
        fetched: &SourceFetch,
        append: Append,
    ) -> Result<Outcome, ApplyError> {
        let group = self.group;
        let Append { at, append_time, batch, .. } = append;
        let Some(opened) = self.logs.get(&log) else { return Ok(self.not_open(log)) };
        let marks = opened.marks.clone();
        let reader = opened.writer.reader();
        let continues = marks.view().mirror.accepted.0 == at.index;
        if !continues && let Some(refusal) = opened.refuse_copy(log, fetched) {
            return Ok(refusal);
        }

        let planned = match parse(batch) {
            Ok(batches) => opened.plan_copy(fetched, batches),
            Err(source) if is_damage(&source) => {
                return Err(ApplyError::DamagedBatch { group, log, index: at.index, source });
            }
            Err(error) => Err(bad(fetched.end, &error.to_string())),
        };

        let (skipped, frames) = match planned {
            Ok(planned) => planned,
            Err(refusal) => return Ok(refusal.of(log)),
        };
        if let Some(refusal) = frames.iter().find_map(|frame| opened.refuse_stale_key(log, &frame.batch)) {
            return Ok(refusal);
        }
        if !continues {
            debug_assert_eq!(opened.mode(), LogMode::Mirrored, "only a mirrored log takes copies");
            debug_assert_eq!(reader.end(), fetched.end, "a copy begins at the log end");
            let start = marks.log_start(&reader);
            let began_at = (start.max(fetched.start) >= reader.end()).then_some(append_time);
            let mirror = &mut marks.write().mirror;
            mirror.accepted = (at.index, fetched.start > start);
            mirror.began_at = mirror.began_at.or(began_at);
        }

        for frames in [skipped, frames] {
            self.follow_start(log, fetched.start)?;
            self.write_frames(log, at, append_time, &frames, fetched.start)?;
        }

        self.watch_producers(log);
        let (end, chain) = reader.end_and_chain();
        let SourceFetch { source_end, complete_at, .. } = *fetched;
        if let Some(opened) = self.logs.get(&log) {
            opened.producers.write().copied_to = end;
        }

        let mirror = &mut marks.write().mirror;
        mirror.copied_to = end;
        mirror.note(CopyNote::Progress { source_end, complete_at }, end);
        if fetched.is_unproven {
            mirror.note(CopyNote::Unproven, end);
        }
        Ok(Outcome::Mirrored { end, chain, trimmed: mirror.accepted.1 })
    }

    /// Raises the log start to that of the source, at most to the log end.
    fn follow_start(&mut self, log: LogId, start: Offset) -> Result<(), ApplyError> {
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(()) };
        let group = self.group;
        let start = start.min(opened.writer.reader().end());
        let raised = opened.set_log_start(start).map(drop);
        raised.map_err(|source| ApplyError::CannotChange {
            group,
            log,
            action: "set the log's start",
            source,
        })
    }

    /// Appends `frames`. If the first one has records below `start`, the log then starts there.
    pub(super) fn write_frames(
        &mut self,
        log: LogId,
        at: EntryId,
        append_time: TimestampMs,
        frames: &[Frame],
        start: Offset,
    ) -> Result<(), ApplyError> {
        let kept = (GROUP_PRODUCERS_KEPT / self.logs.len().max(1)).min(PRODUCERS_MAX);
        let Some(opened) = self.logs.get_mut(&log) else { return Ok(()) };
        let candidate = |frame: &Frame| {
            let leader_epoch = if seeded!(MirrorLowEpoch) { LeaderEpoch::ZERO } else { frame.epoch };
            let stamp = AppendStamp { raft_index: at.index, append_time, leader_epoch, chain: None };
            Candidate { batch: frame.batch.clone(), stamp, owner: None, producer: None, resumes: false }
        };
        opened.writer.start_in_next_batch(start);

        for frames in frames.chunks(TOGETHER_MAX) {
            let mut together = frames.iter().map(candidate).collect();
            let mut outcomes = Vec::new();
            let written = opened.write(
                self.group,
                log,
                &mut together,
                &mut self.to_sync,
                &mut self.producers,
                &mut outcomes,
            );

            self.producers.subtract(opened.producers.view().counts());
            opened.learn(frames, &outcomes, kept);
            self.producers.add(opened.producers.view().counts());
            written?;
            debug_assert!(
                {
                    let newest =
                        opened.writer.state().epochs.last().map_or(LeaderEpoch::ZERO, |(epoch, _)| *epoch);
                    frames.iter().all(|frame| frame.epoch <= newest)
                },
                "the log has reached the leader epoch of each copy"
            );
        }

        opened.writer.start_in_next_batch(Offset::ZERO);
        Ok(())
    }
}

fn parse(mut batches: Bytes) -> Result<Vec<StoredBatch>, BatchError> {
    std::iter::from_fn(|| StoredBatch::take_first(&mut batches, BatchLimits::CAP).transpose()).collect()
}

impl OpenedLog {
    fn refuse_copy(&self, log: LogId, fetched: &SourceFetch) -> Option<Outcome> {
        let (end, chain) = self.writer.reader().end_and_chain();
        if seeded!(MirrorLateCopy) {
            None
        } else if self.mode() != LogMode::Mirrored {
            Some(ModeRefusal::NotMirrored.of(log))
        } else if self.marks.read(|marks| marks.mirror.halt.is_some()) {
            Some(ModeRefusal::Halted.of(log))
        } else {
            let other = Refusal::OtherHistory { log, asked: fetched.end, end, chain };
            ((end, chain) != (fetched.end, fetched.chain)).then_some(Outcome::Refused(other))
        }
    }

    /// The frames over the offsets that the source has deleted, and those behind them.
    fn plan_copy(
        &self,
        fetched: &SourceFetch,
        mut batches: Vec<StoredBatch>,
    ) -> Result<(Vec<Frame>, Vec<Frame>), ModeRefusal> {
        let reader = self.writer.reader();
        let SourceFetch { start, gap_to, source_end, .. } = *fetched;
        let end = reader.end();
        let known = batches.iter().take_while(|batch| offsets(batch.header()).end <= end.max(start)).count();
        batches.drain(..known);

        let entry_end = batches.iter().map(|batch| offsets(batch.header()).end).fold(gap_to, Offset::max);
        if entry_end.max(start) > furthest(end) {
            return Err(bad(entry_end.max(start), "it is too far above the end of the copy"));
        }

        let highest = batches.iter().map(|batch| batch.header().leader_epoch).max().unwrap_or(0);
        if highest > self.writer.config().epoch_base {
            return Err(ModeRefusal::EpochTooHigh { epoch: LeaderEpoch(highest) });
        }

        let epoch = reader.epoch_at(Offset(end.get().saturating_sub(1))).unwrap_or_default();
        let mut frames = Frames::behind(end, epoch, reader.transactions(LogTransactions::clone));
        frames.skip(match batches.first() {
            Some(first) if !is_gap(first) => offsets(first.header()).start.min(start),
            None if source_end != start && gap_to < start => return Ok((Vec::new(), Vec::new())),
            Some(_) | None => start,
        });

        let skipped = frames.take();
        for batch in batches {
            frames.copy(batch, entry_end)?;
        }
        frames.last_gap(entry_end);
        Ok((skipped, frames.take()))
    }

    /// Notes the gaps and the producers of those frames that have an outcome.
    fn learn(&self, frames: &[Frame], outcomes: &[Outcome], producers_kept: usize) {
        for (frame, outcome) in frames.iter().zip(outcomes) {
            let Outcome::Appended { base_offset, last_offset, chain, append_time, .. } = *outcome else {
                continue;
            };
            if frame.batch.count() == 0 {
                self.note_gap(base_offset..last_offset.plus(1));
            } else if !seeded!(MirrorForgetsProducers) {
                let stored = BatchLocation { base_offset, chain, append_time };
                self.producers.write().record_copy(&frame.batch, stored, producers_kept);
            }

            let header = frame.batch.header();
            debug_assert!(
                frame.batch.count() == 0
                    || header.is_transactional()
                    || header.producer_epoch < 0
                    || header.base_sequence < 0
                    || header.producer_id < 0
                    || self.producers.view().unowned.contains(ProducerId(header.producer_id)),
                "the log knows the idempotent producer of a copy"
            );
        }
    }
}
