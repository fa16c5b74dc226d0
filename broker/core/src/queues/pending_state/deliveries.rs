//! A worker must get only records that are due, pass the filter, and wait for no earlier record with their key.
//! So the pending state chooses each record in three steps:
//!
//! 1. [`PendingState::source`] names the next offset: a retry, another waiting or delayed record, or a new one.
//! 2. The leader reads that record, and [`PendingState::offer`] decides whether a worker may get it now.
//! 3. [`PendingState::lock`] locks it for the worker.
//!
//! The log may have lost the record. Then the queue moves on, and counts it as removed or skipped.
//!
//! Not here: the ends of locks, and dead records (`super`).

use tidelog_engine::seeded;
use tidelog_state::queues::{CHANGED_MAX, DueRecord, Holder, RecordState, SPANS_MAX, UnfinishedRecord};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::records::EncodedRecord;

use super::{ClockReadings, NEW, PendingState, Removals, Source};

/// A record that cannot be read is tried again after this time.
const POSTPONE_MS: u64 = 1_000;

impl PendingState {
    /// The most records of a delivery that has this one.
    pub(in crate::queues) fn batch_max(&self, offset: Offset) -> Option<u16> {
        self.settings.batch_max(0).or_else(|| self.record(offset)?.batch_max)
    }

    /// Whether a record waits for nothing but a worker: neither for its time, nor for its key.
    pub(in crate::queues) fn is_deliverable(&self, offset: Offset, now: ClockReadings) -> bool {
        let Some(UnfinishedRecord { state: RecordState::Waiting(due), .. }) = self.record(offset) else {
            return false;
        };
        now.has_reached(due)
            && (self.waiting.contains(&(due, offset)) || self.retries.contains(&(due, offset)))
    }

    /// Where the next record is, in a log that is visible up to `end`. Retries come first, then delayed records.
    pub(in crate::queues) fn source(
        &mut self,
        now: ClockReadings,
        end: Offset,
        takes_retries: bool,
    ) -> Option<Source> {
        let fits_entry = self.touched.len() < CHANGED_MAX && self.delays.touched.len() + 4 < SPANS_MAX;
        if !fits_entry || self.queue.counts().locked >= self.settings.locks_max {
            return None;
        }

        let retry = takes_retries.then(|| self.first_due(true, now)).flatten();
        if let Some(due) = retry.or_else(|| self.first_due(false, now)) {
            return Some(Source::Waiting(due));
        }
        if self.queue.records().len() >= self.space.records_max {
            return None;
        }
        if let Some(offset) = self.delays.take(&mut self.queue, |due| now.has_reached(due)) {
            self.set(offset, Some(NEW));
            return Some(Source::Waiting((TimestampMs::ZERO, offset)));
        }

        let next = self.queue.progress.next;
        (next < end && self.queue.can_apply(self.settings.filter.as_ref())).then_some(Source::Next(next))
    }

    fn first_due(&mut self, of_retries: bool, now: ClockReadings) -> Option<DueRecord> {
        loop {
            let first = self.index(of_retries).first().copied().filter(|(due, _)| now.has_reached(*due))?;
            let is_current = |record: UnfinishedRecord| {
                record.batch_max.is_some() == of_retries
                    && matches!(record.state, RecordState::Waiting(due) if now.has_reached(due))
            };
            if self.record(first.1).is_some_and(is_current) {
                return Some(first);
            }
            self.index(of_retries).pop_first();
        }
    }

    /// Whether the record is delayed and not taken yet, once the queue has reached it.
    pub(in crate::queues) fn is_delayed(&self, record: &EncodedRecord) -> bool {
        self.has_delays
            && record.deliver_at.is_some_and(|time| (time, record.offset) > self.queue.progress.mark)
    }

    /// Whether the `record` of `source` may be delivered now. If not, the queue moves on.
    pub(in crate::queues) fn offer(
        &mut self,
        source: Source,
        record: &EncodedRecord,
        now: ClockReadings,
    ) -> bool {
        let EncodedRecord { offset, key_hash, deliver_at, .. } = *record;
        let is_new = matches!(source, Source::Next(_));
        if is_new && self.queue.apply_filter(self.settings.filter.as_ref(), record) {
            return false;
        }

        let delayed = deliver_at.filter(|_| is_new && self.is_delayed(record));
        let delayed = delayed.filter(|time| !seeded!(SkipByClock) || !now.has_reached(*time));
        if let Some(time) = delayed {
            self.delays.pass(&mut self.queue, (time, offset));
            self.queue.progress.next = offset.plus(1);
            return false;
        }

        // The mark is in the future if the time was put back. No span can hold a record below it.
        let early = deliver_at.filter(|time| is_new && self.has_delays && !now.has_reached(*time));
        let early = early.filter(|_| !seeded!(FollowClockJump));
        if let Some(time) = early {
            self.admit(source, record);
            self.set(offset, Some(UnfinishedRecord { state: RecordState::Waiting(time), ..NEW }));
            return false;
        }
        if !self.keys.as_ref().is_some_and(|keys| keys.blocks(offset, key_hash)) {
            // A delayed record has just become an unfinished one.
            self.keys.iter_mut().filter(|_| !is_new).for_each(|keys| _ = keys.note(offset, key_hash));
            return true;
        }

        let due = self.admit(source, record);
        self.waiting.remove(&due);
        self.retries.remove(&due);
        false
    }

    /// Makes the record of `source` a waiting one, if it is new. Returns its entry in the index.
    fn admit(&mut self, source: Source, record: &EncodedRecord) -> DueRecord {
        self.keys.iter_mut().for_each(|keys| _ = keys.note(record.offset, record.key_hash));
        let Source::Waiting(due) = source else {
            self.queue.progress.next = record.offset.plus(1);
            self.set(record.offset, Some(NEW));
            return (TimestampMs::ZERO, record.offset);
        };
        due
    }

    /// Checks the promises of a queue about each record that a worker gets.
    fn assert_may_deliver(&self, record: &EncodedRecord, now: ClockReadings) {
        let known = self.record(record.offset);
        debug_assert!(
            known.is_none_or(|known| matches!(known.state, RecordState::Waiting(_))),
            "a locked or dead record is not delivered"
        );
        debug_assert!(
            known.is_some() || !self.is_delayed(record),
            "a delayed record is delivered only after the mark has reached it"
        );
        debug_assert!(
            known.is_some() || !self.has_delays || record.deliver_at.is_none_or(|time| now.has_reached(time)),
            "a new record is not delivered before its time"
        );
        debug_assert!(
            self.keys.as_ref().is_none_or(|keys| keys.unread.is_empty()),
            "a leader knows the keys of all unfinished records before it delivers a record"
        );
        debug_assert!(
            self.keys.as_ref().is_none_or(|keys| !keys.blocks(record.offset, record.key_hash)),
            "a record waits while an earlier record with its key is unfinished"
        );
        debug_assert!(
            self.queue.counts().locked < self.settings.locks_max,
            "a queue stays within its limit of locks"
        );
    }

    /// Locks a record that [`PendingState::offer`] has allowed. Returns its new state.
    pub(in crate::queues) fn lock(
        &mut self,
        record: &EncodedRecord,
        holder: Holder,
        now: ClockReadings,
    ) -> UnfinishedRecord {
        self.assert_may_deliver(record, now);

        let offset = record.offset;
        let before = self.record(record.offset).unwrap_or(NEW);
        let locked = UnfinishedRecord {
            state: RecordState::Locked(holder),
            deliveries: before.deliveries.saturating_add(1),
            batch_max: self.batch_max(offset),
            ..before
        };

        self.keys.iter_mut().for_each(|keys| _ = keys.note(offset, record.key_hash));
        self.set(offset, Some(locked));
        self.start_lock(offset, now);

        let progress = &mut self.queue.progress;
        progress.next = progress.next.max(offset.plus(1));
        progress.delivered_at = now.wall;
        progress.is_used = true;
        locked
    }

    /// The log has no record from the offset of `source` up to `end`.
    pub(in crate::queues) fn skip(&mut self, source: Source, end: Offset) {
        let goal = self.removals.goal;
        let progress = &mut self.queue.progress;
        if let Source::Waiting((_, offset)) = source {
            return self.lose(offset);
        }

        let gap = end.get().saturating_sub(progress.next.get());
        let lost = progress.lost_to(goal).get().saturating_sub(progress.next.get()).min(gap);
        let lost = if seeded!(SkipCompactedJobs) { 0 } else { lost };
        progress.removed += lost;
        progress.skipped = progress.skipped + gap - lost;
        progress.next = progress.next.max(end);
    }

    /// Counts a record as removed, unless [`PendingState::follow_log`] has just done that.
    fn lose(&mut self, offset: Offset) {
        if self.record(offset).is_some() {
            self.finish(offset, |progress| &mut progress.removed);
        }
    }

    /// Tries a waiting record again later, because it cannot be read now.
    pub(in crate::queues) fn postpone(&mut self, due: DueRecord, now: ClockReadings) {
        let is_retry = self.record(due.1).is_some_and(|record| record.batch_max.is_some());
        self.index(is_retry).remove(&due);
        self.index(is_retry).insert((now.after(POSTPONE_MS), due.1));
    }

    /// Follows the log. Locked records may still be acknowledged, dead ones still get a letter, and copies remain.
    pub(in crate::queues) fn follow_log(&mut self, removals: Removals) {
        let start = removals.start;
        let before = std::mem::replace(&mut self.removals, removals).start;
        // A record that becomes a waiting one later is missed when it is due.
        let new = before.min(start)..start;
        let waiting = self.queue.records().range(new.clone());
        let waiting = waiting
            .filter(|(_, record)| matches!(record.state, RecordState::Waiting(_)) && record.copy.is_none());
        waiting
            .map(|(offset, _)| *offset)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|offset| self.lose(offset));

        let without_copy = self.queue.dead_letters.range(new).filter(|(_, dead)| !dead.has_copy);
        for offset in without_copy.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.forget(offset);
        }

        let progress = &mut self.queue.progress;
        let (first, end) = progress.unseen;
        progress.unseen.0 = start.min(end).max(first);

        // The channel keeps records until its queues have finished them, and this one has never seen these.
        let unseen = if removals.removes_finished { progress.unseen.0.get() - first.get() } else { 0 }
            .min(progress.skipped);
        progress.skipped -= unseen;
        progress.removed += unseen + start.get().saturating_sub(progress.next.get());
        progress.next = progress.next.max(start);
        self.delays.prune(&mut self.queue, start);
        self.queue.release_skipped(start);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use tidelog_engine::log::compaction::CompactionGoal;
    use tidelog_state::queues::{Queue, goal_sum};

    use super::*;
    use crate::queues::settings::ShareSettings;

    /// Regression: compaction removed 99 of 101 jobs before the queue had reached them, and nothing counted them. Nor did
    /// anything count the tombstones that a later step removed below the same offset.
    #[test]
    fn a_gap_counts_as_removed_only_if_compaction_has_moved_since_the_queue_was_opened() {
        let now = ClockReadings { clock: Duration::ZERO, agreed: None, wall: TimestampMs::ZERO };
        let goal = |(keys, tombstones)| CompactionGoal { keys: Offset(keys), tombstones: Offset(tombstones) };
        for (at_opening, removed) in [((0, 0), 90), ((90, 0), 90), ((90, 90), 0)] {
            let mut queue = Queue::at(Offset::ZERO, TimestampMs::ZERO);
            queue.progress.goal_sum = goal_sum(goal(at_opening));
            let mut state =
                PendingState::of(queue, ShareSettings::of(&BTreeMap::new()), false, now, |_| true);
            state.follow_log(Removals { goal: goal((90, 90)), ..Removals::default() });
            state.skip(Source::Next(Offset::ZERO), Offset(99));
            assert!(state.queue.progress.removed == removed && state.queue.is_balanced());
        }
    }

    /// Regression: a clock was a day ahead while a queue took a delayed record. After its correction, the queue took each
    /// time below that mark for due.
    #[test]
    fn a_record_below_a_mark_in_the_future_waits_for_its_time() {
        let at = |ms| ClockReadings {
            clock: Duration::ZERO,
            agreed: Some(TimestampMs(ms)),
            wall: TimestampMs(ms),
        };
        let offset = Offset(1);
        let due = TimestampMs(500);
        let mut queue = Queue::at(offset, TimestampMs::ZERO);
        queue.progress.mark = (TimestampMs(9_000), Offset::ZERO);

        let mut state = PendingState::of(queue, ShareSettings::of(&BTreeMap::new()), true, at(100), |_| true);
        let record =
            EncodedRecord { offset, key_hash: None, deliver_at: Some(due), bytes: bytes::Bytes::new() };
        assert!(!state.offer(Source::Next(offset), &record, at(100)));
        assert_eq!(state.source(at(499), Offset(2), true), None);
        assert_eq!(state.source(at(500), Offset(2), true), Some(Source::Waiting((due, offset))));
        assert!(state.offer(Source::Waiting((due, offset)), &record, at(500)));
    }
}
