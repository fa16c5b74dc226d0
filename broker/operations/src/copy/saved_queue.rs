//! Fits the saved state of a queue to the copy of its log. This module does no I/O.
//!
//! A *queue* is the state of a share group for one log. The saved queue comes from a checkpoint, and may refer
//! to records that the copy lacks. For a record that was given up, the queue has a *dead letter*, which points
//! to a *letter*: a record in the dead-letter channel. That letter may be missing too.
//!
//! | the saved queue has | the copied queue has |
//! |---|---|
//! | offsets beyond the end of the copied log | none of these offsets, because new records get them |
//! | unfinished records before the start of the copied log | the same records. The node counts them as removed |
//! | gaps (offsets without records) that the queue has not reached, and that may have had records for it | the same gaps, and the gaps of lost records. The node counts them as removed when the queue gets there |
//! | a record that waits for its letter to be written | the same record, which is delivered to a worker again |
//! | a dead letter whose letter is not in this cluster | a dead letter without a letter. It counts as removed if the log lacks the record, too |
//! | a dead letter whose letter is lost | a dead letter without a letter, too. If it kept pointing below the log start, the nodes would take the lost letter for an expired letter |
//!
//! A restored queue must write no letter by itself. The letter would take an offset in a dead-letter channel
//! that a later or repeated restore still has to fill.
//!
//! Not here: share groups, and sending the queues (`super::queues`).

use std::collections::BTreeSet;
use std::ops::Range;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_state::machine::Catalogue;
use tidelog_state::queues::{Letter, Queue, RecordState, UnfinishedRecord};
use tidelog_wire::ids::{Generation, LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use super::target::{CopiedLog, Copies};

/// Where the letters of the source are in this cluster.
pub(super) struct Letters<'a> {
    pub(super) source: &'a Catalogue,
    pub(super) copies: &'a Copies,
    /// The channels that still exist, if the source is an earlier state of this cluster.
    pub(super) originals: BTreeSet<Generation>,
}

/// A queue for the copy of its log.
#[derive(Clone, Debug)]
pub(super) struct FittedQueue {
    pub(super) queue: Queue,
    /// Its first unfinished offset, or the nearest one in the copy.
    pub(super) start: Offset,
    /// The offsets before the copy, from the first job on that is lost with them.
    pub(super) removed: Option<Range<Offset>>,
    /// The number of records that waited for their letters.
    pub(super) unwritten: usize,
    /// The number of dead letters that have lost their letters in the copying, and still have their records
    /// in the log.
    pub(super) without_letter: usize,
    /// The number of dead letters that have neither their letter nor their record.
    pub(super) gone: usize,
    /// The dead letters and retried records that the source can deliver from their letters, and the copy cannot.
    pub(super) dropped: BTreeSet<Offset>,
}

impl Letters<'_> {
    fn log_here(&self, log: LogId) -> Option<LogId> {
        let original = self.originals.contains(&log.generation).then_some(log);
        self.copies.get(&log).map(|copy| copy.log).or(original)
    }

    /// Whether a letter is here, or has expired. Other letters will get the offsets behind the end of a copy.
    fn has(&self, (log, offset): Letter) -> bool {
        let lacks = |copy: &CopiedLog| {
            offset >= copy.offsets.end || copy.lost.iter().any(|lost| lost.contains(&offset))
        };
        self.log_here(log).is_some() && !self.copies.get(&log).is_some_and(lacks)
    }

    fn was_deleted(&self, (log, _): Letter) -> bool {
        self.source.was_minted(log.generation)
            && self.source.channel_of(log.generation).is_none_or(|channel| !channel.is_live())
    }
}

impl FittedQueue {
    /// Fits a `saved` queue to a copy with these offsets. Without one, the queue begins at the first record.
    pub(super) fn new(
        saved: Option<&Queue>,
        copied: &Range<Offset>,
        letters: &Letters<'_>,
        now: TimestampMs,
    ) -> Self {
        let mut queue = saved.cloned().unwrap_or_else(|| Queue::at(copied.start, now));
        queue.truncate(copied.end);
        let unwritten = queue.counts().dead;
        let lacking =
            queue.copies().filter(|(_, letter)| !letters.has(*letter) && !letters.was_deleted(*letter));
        let dropped = lacking.map(|(offset, _)| offset).filter(|offset| *offset < copied.start).collect();

        for (offset, record) in queue.records().clone() {
            let mut record =
                UnfinishedRecord { copy: record.copy.filter(|letter| letters.has(*letter)), ..record };
            if matches!(record.state, RecordState::Dead(_)) {
                // The record is delivered alone, so that its next failure can give it up again.
                record.state = RecordState::Waiting(TimestampMs::ZERO);
                record.batch_max = Some(1);
                queue.progress.wake = TimestampMs::ZERO;
            }
            queue.set(offset, Some(record));
        }

        let mut without_letter = 0;
        let mut gone = 0;
        queue.dead_letters.retain(|offset, dead| {
            let Some(letter) = dead.letter.take_if(|letter| !letters.has(*letter)) else { return true };
            let has_record = *offset >= copied.start;
            without_letter += usize::from(has_record && !letters.was_deleted(letter));
            gone += usize::from(!has_record);
            has_record
        });
        if gone > 0 {
            queue.progress.removed = queue.progress.removed.saturating_add(wide(gone));
            queue.progress.removed_at = Some(now);
        }

        let queue = queue.restored(|log| letters.log_here(log));
        let in_log = queue.records().iter().find(|(_, record)| record.copy.is_none());
        let firsts = in_log.map(|(offset, _)| offset).into_iter().chain(queue.spans.keys().next());
        let first = firsts.copied().fold(queue.progress.next, Offset::min);
        let removed = Some(first..copied.start).filter(|removed| !removed.is_empty());
        Self {
            start: queue.start().max(copied.start),
            queue,
            removed,
            unwritten,
            without_letter,
            gone,
            dropped,
        }
    }

    /// Notes which gaps of the `copy` may have had jobs. The checkpoint of the source has this compaction `goal`, and the copy
    /// began without one. So each compaction of the copy counts, also if it comes before the queue is back.
    pub(super) fn note_gaps(&mut self, goal: CompactionGoal, copy: &CopiedLog) {
        // Segments that have reached the goal may be newer than the checkpoint. Nothing says which tombstones they have lost.
        let keys = copy.compacted_to;
        let tombstones = copy.compacted_to;
        let goal = if keys < goal.keys { goal } else { CompactionGoal { keys, tombstones } };
        let gap_ends = copy.lost.iter().map(|lost| lost.end).filter(|end| *end <= copy.offsets.end);
        let progress = &mut self.queue.progress;
        progress.source_lost_to = gap_ends.fold(progress.lost_to(goal), Offset::max).min(copy.offsets.end);
        progress.goal_sum = 0;
    }

    /// Its dead letters below `end`, and the records there that are retried from their letters. Includes the dropped ones.
    pub(super) fn given_up_below(&self, end: Offset) -> BTreeSet<Offset> {
        let retried = self.queue.records().range(..end).filter(|(_, record)| record.copy.is_some());
        let dead = self.queue.dead_letters.range(..end).map(|(offset, _)| *offset);
        dead.chain(retried.map(|(offset, _)| *offset)).chain(self.dropped.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_state::queues::{DeadLetter, Failure, goal_sum};
    use tidelog_wire::ids::{GroupId, NodeId, Partition};

    use super::*;

    const NOW: TimestampMs = TimestampMs(1_000);

    const fn log(generation: u64) -> LogId {
        LogId { generation: Generation(generation), partition: Partition(0) }
    }

    fn copy(offsets: Range<Offset>, lost_to: Offset) -> CopiedLog {
        let lost = Vec::from_iter((offsets.start < lost_to).then_some(offsets.start..lost_to));
        CopiedLog { channel: "copy".to_owned(), log: log(81), offsets, lost, compacted_to: Offset::ZERO }
    }

    /// The copy has the offsets 10..20. Log 71 is copied up to offset 5, as log 81. Log 72 still exists, and 73 does not.
    fn fitted(queue: &Queue) -> FittedQueue {
        let copy = copy(Offset(0)..Offset(5), Offset::ZERO);
        let letters = Letters {
            source: &Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]),
            copies: &[(log(71), copy)].into(),
            originals: [Generation(72)].into(),
        };
        FittedQueue::new(Some(queue), &(Offset(10)..Offset(20)), &letters, NOW)
    }

    fn record(state: RecordState, copy: Option<Letter>) -> Option<UnfinishedRecord> {
        Some(UnfinishedRecord { state, deliveries: 5, failures: 5, is_suspect: false, batch_max: None, copy })
    }

    #[test]
    fn a_dead_letter_keeps_only_a_letter_that_is_here_and_none_vanishes() {
        let mut queue = Queue::at(Offset(30), NOW);
        let places = [(1, 71, 4), (2, 72, 9), (3, 71, 5), (4, 73, 0), (10, 71, 6), (11, 73, 1), (20, 71, 0)];
        for (offset, generation, at) in places {
            let letter = Some((log(generation), Offset(at)));
            let dead = DeadLetter { deliveries: 1, failure: Failure::Rejected, letter, has_copy: true };
            queue.dead_letters.insert(Offset(offset), dead);
            queue.progress.skipped -= 1;
        }

        let FittedQueue { queue, without_letter, gone, .. } = fitted(&queue);
        let kept = queue.dead_letters.iter().map(|(offset, dead)| (offset.get(), dead.letter, dead.has_copy));
        let copy = Some((log(81), Offset(4)));
        let original = Some((log(72), Offset(9)));
        assert_eq!(
            Vec::from_iter(kept),
            [(1, copy, true), (2, original, true), (10, None, false), (11, None, false)]
        );
        assert_eq!((without_letter, gone, queue.progress.removed), (2, 2, 2));
        assert!(queue.progress.removed_at == Some(NOW) && queue.is_balanced());
    }

    /// Regression: a lost letter below the start of its copy passed for an expired one, so nothing kept its record.
    #[test]
    fn a_lost_letter_is_no_copy_and_an_expired_one_stays() {
        let lost = vec![Offset(1)..Offset(2), Offset(3)..Offset(4)];
        let letters = Letters {
            source: &Catalogue::genesis(&[GroupId(1)], &[NodeId(0)]),
            copies: &[(log(71), CopiedLog { lost, ..copy(Offset(2)..Offset(5), Offset::ZERO) })].into(),
            originals: BTreeSet::new(),
        };
        let found = [0, 1, 2, 3, 4, 5].map(|offset| letters.has((log(71), Offset(offset))));
        assert_eq!(found, [true, false, true, false, true, false]);
    }

    /// Regression: a restored queue passed the offsets of compacted and of lost jobs, and counted none.
    #[test]
    fn gaps_of_a_copy_count_unless_they_are_older_than_the_queue() {
        let goal = |keys| CompactionGoal { keys: Offset(keys), tombstones: Offset::ZERO };
        let mut queue = Queue::at(Offset(10), NOW);
        queue.progress.goal_sum = 15;
        for (compacted_to, lost_to, counted_to) in [(15, 0, 0), (15, 12, 12), (18, 12, 18), (25, 0, 20)] {
            let mut fitted = fitted(&queue);
            fitted.note_gaps(goal(compacted_to), &copy(Offset(10)..Offset(20), Offset(lost_to)));
            let progress = fitted.queue.progress;
            assert_eq!(progress.lost_to(goal(0)), Offset(counted_to));
            assert!(progress.lost_to(goal(15)) >= Offset(15), "a compaction of the copy");
        }
    }

    /// Regression: the source compacted jobs after its last checkpoint. The goal in that checkpoint was still the one from before
    /// the queue, so no gap counted.
    #[test]
    fn gaps_count_if_the_segments_may_be_compacted_further_than_the_checkpoint_says() {
        for (tombstones, compacted_to, counted_to) in [(15, 18, 18), (12, 15, 15), (15, 15, 0), (12, 14, 0)] {
            let goal = CompactionGoal { keys: Offset(15), tombstones: Offset(tombstones) };
            let mut queue = Queue::at(Offset(10), NOW);
            queue.progress.goal_sum = goal_sum(goal);
            let mut fitted = fitted(&queue);
            let copy = copy(Offset(10)..Offset(20), Offset::ZERO);
            fitted.note_gaps(goal, &CopiedLog { compacted_to: Offset(compacted_to), ..copy });
            assert_eq!(fitted.queue.progress.source_lost_to, Offset(counted_to), "{goal:?}, {compacted_to}");
        }
    }

    #[test]
    fn a_record_that_waits_for_its_letter_is_delivered_again() {
        let mut queue = Queue::at(Offset(15), NOW);
        queue.set(Offset(12), record(RecordState::Dead(Failure::Released), None));
        let FittedQueue { queue, unwritten, .. } = fitted(&queue);
        let found = queue.records()[&Offset(12)];
        assert_eq!((found.state, found.deliveries), (RecordState::Waiting(TimestampMs::ZERO), 5));
        assert_eq!((unwritten, queue.progress.wake), (1, TimestampMs::ZERO));
    }

    #[test]
    fn a_retried_record_before_the_copy_is_lost_only_without_its_letter() {
        let mut queue = Queue::at(Offset(15), NOW);
        let waiting = RecordState::Waiting(TimestampMs::ZERO);
        queue.set(Offset(2), record(waiting, Some((log(71), Offset(0)))));
        assert_eq!(fitted(&queue).removed, None);
        queue.set(Offset(3), record(waiting, Some((log(73), Offset(0)))));
        assert_eq!(fitted(&queue).removed, Some(Offset(3)..Offset(10)));
    }
}
