//! The leader's copy of one queue, with the decisions that no entry has yet. It does no I/O.
//!
//! Every decision changes the copy at once, so the next one sees it. [`Draft::change`] returns the difference to the last
//! entry. If that is not applied, the leader drops the draft, and copies the stored queue again.
//!
//! **Failures** are a release, an expired lock and an ended session. After the last two, nobody knows which record has
//! stopped the worker. So each of its records becomes a *suspect*, which is delivered alone. Only such a delivery can be a
//! record's last one, unless the group allows just one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidelog_consensus::apply::{QUEUE_WEIGHT_MAX, Queue};
#[cfg(feature = "defects")]
use tidelog_consensus::defects::{Defect, plays};
use tidelog_consensus::entry::queues::{
    CHANGED_MAX, Due, Failure, Holder, NEVER, Outbox, Progress, QueueChange, RecordState, SPANS_MAX,
    UNFINISHED_MAX, Unfinished,
};
use tidelog_wire::ids::{Offset, RaftIndex, TimestampMs};
use tidelog_wire::protocol::{AcknowledgeType, Acknowledgement};
use tidelog_wire::records::EncodedRecord;

use super::delays::{Delays, span_of};
use super::keys::Keys;
use super::settings::{BACKOFF_MS_MAX, ShareSettings};

/// A record that cannot be read is tried again after this time.
const POSTPONE_MS: u64 = 1_000;
/// Most unfinished records of a queue whose raft group is three quarters full. So a few large queues stop no other.
const CROWDED_MAX: usize = 256;
/// A faster round may take its time from the locks that it begins.
const SLOW_ROUND: Duration = Duration::from_millis(20);
/// A record that nobody has got yet.
const NEW: Unfinished = Unfinished {
    state: RecordState::Waiting(TimestampMs::ZERO),
    deliveries: 0,
    failures: 0,
    is_suspect: false,
};

/// The clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    /// The clock that cannot jump. It ends locks.
    pub(super) clock: Duration,
    /// The time of the cluster, if it is known. Only this one makes a record due.
    pub(super) agreed: Option<TimestampMs>,
    /// The time for stamps, and the start of a back-off.
    pub(super) wall: TimestampMs,
}

impl Now {
    pub(super) fn has_reached(self, due: TimestampMs) -> bool {
        due <= self.agreed.unwrap_or(TimestampMs::ZERO)
    }

    fn after(self, ms: u64) -> TimestampMs {
        if ms == 0 { TimestampMs::ZERO } else { TimestampMs(self.wall.get().saturating_add_unsigned(ms)) }
    }
}

/// Where the next record for a worker may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// This waiting record. It is due.
    Waiting(Due),
    /// The first offset that the queue has not reached.
    Next(Offset),
}

/// What a worker holds in a queue, as far as that matters for suspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holding {
    /// It may get any record.
    Nothing,
    /// It gets no suspect.
    Records,
    /// It gets no record.
    Suspect,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) queue: Queue,
    pub(super) settings: ShareSettings,
    pub(super) delays: Delays,
    /// `None` without an order per key.
    pub(super) keys: Option<Keys>,
    /// The queue takes no new record while it has so many unfinished ones.
    pub(super) records_max: usize,
    /// Whether the channel has delayed records.
    has_delays: bool,
    /// The progress in the last entry.
    stored: Progress,
    touched: BTreeSet<Offset>,
    new_outbox: Option<Outbox>,
    /// When each lock ends, and its duration.
    locks: BTreeMap<Offset, (Duration, Duration)>,
    /// The same ends by time.
    expiries: BTreeSet<(Duration, Offset)>,
    /// When to try the waiting records, except for those behind their key. An entry may be out of date.
    waiting: BTreeSet<Due>,
    suspects: BTreeSet<Due>,
    locked_suspects: BTreeSet<Offset>,
}

/// Most unfinished records of a queue in a raft group whose queues have this weight. `alone` is its limit without them.
pub(super) fn records_max(weight: usize, alone: usize) -> usize {
    if weight >= QUEUE_WEIGHT_MAX - 16 * SPANS_MAX {
        0
    } else if weight >= QUEUE_WEIGHT_MAX / 4 * 3 {
        CROWDED_MAX.min(alone)
    } else {
        UNFINISHED_MAX.min(alone)
    }
}

impl Draft {
    /// Begins with a stored queue. All its locks begin again. Those of sessions that do not exist here end at once, unless
    /// their workers could then overlap with others on one key.
    pub(super) fn of(
        queue: Queue,
        (settings, has_delays): (ShareSettings, bool),
        now: Now,
        exists: impl Fn(Holder) -> bool,
    ) -> Self {
        let records = queue.records().clone();
        let mut keys = settings.orders_by_key.then(Keys::default);
        keys.iter_mut().for_each(|keys| keys.unread.extend(records.keys()));
        let mut draft = Self {
            delays: Delays::of(&queue, 0),
            stored: queue.progress,
            queue,
            settings,
            keys,
            records_max: UNFINISHED_MAX,
            has_delays,
            touched: BTreeSet::new(),
            new_outbox: None,
            locks: BTreeMap::new(),
            expiries: BTreeSet::new(),
            waiting: BTreeSet::new(),
            suspects: BTreeSet::new(),
            locked_suspects: BTreeSet::new(),
        };
        for (offset, record) in records {
            match record.state {
                RecordState::Locked(holder) if exists(holder) || draft.keys.is_some() => {
                    draft.start_lock(offset, now);
                }
                RecordState::Locked(_) => draft.hand_back(offset, record),
                RecordState::Waiting(_) => draft.schedule(offset),
                RecordState::Dead(_) => {}
            }
        }
        draft
    }

    fn record(&self, offset: Offset) -> Option<Unfinished> {
        self.queue.records().get(&offset).copied()
    }

    /// Changes a record, or with `None` finishes it. Ends the timer of its lock.
    fn set(&mut self, offset: Offset, record: Option<Unfinished>) {
        self.touched.insert(offset);
        self.stop_lock(offset);
        if let Some(Unfinished { state: RecordState::Waiting(due), is_suspect, .. }) =
            self.queue.set(offset, record)
        {
            self.index(is_suspect).remove(&(due, offset));
        }
        let to_try = match record {
            Some(_) => Some(offset),
            None => self.keys.as_mut().and_then(|keys| keys.finish(offset)),
        };
        to_try.into_iter().for_each(|offset| self.schedule(offset));
    }

    const fn index(&mut self, of_suspects: bool) -> &mut BTreeSet<Due> {
        if of_suspects { &mut self.suspects } else { &mut self.waiting }
    }

    /// Notes when to try the record, if it waits.
    fn schedule(&mut self, offset: Offset) {
        if let Some(Unfinished { state: RecordState::Waiting(due), is_suspect, .. }) = self.record(offset) {
            self.index(is_suspect).insert((due, offset));
        }
    }

    fn start_lock(&mut self, offset: Offset, now: Now) {
        // A worker renews at the pace of the duration that it was told. So a lower setting applies only to new locks.
        let duration = self.locks.get(&offset).map_or(Duration::ZERO, |lock| lock.1).max(self.settings.lock);
        self.stop_lock(offset);
        let end = now.clock.saturating_add(duration);
        self.locks.insert(offset, (end, duration));
        self.expiries.insert((end, offset));
        if self.record(offset).is_some_and(|record| record.is_suspect) {
            self.locked_suspects.insert(offset);
        }
    }

    fn stop_lock(&mut self, offset: Offset) {
        self.locked_suspects.remove(&offset);
        if let Some((end, _)) = self.locks.remove(&offset) {
            #[cfg(feature = "defects")]
            if plays(Defect::KeepOldTimer) {
                return;
            }
            self.expiries.remove(&(end, offset));
        }
    }

    /// The difference to the last entry. `None` if there is none, unless the leader `must_write` to prove that it leads.
    pub(super) fn change(&mut self, must_write: bool) -> Option<QueueChange> {
        let firsts = self.waiting.first().into_iter().chain(self.suspects.first());
        self.queue.progress.wake =
            firsts.map(|(due, _)| *due).fold(NEVER, TimestampMs::min).min(self.delays.wake(&self.queue));
        let mut records: Vec<(Range<Offset>, Option<Unfinished>)> = Vec::new();
        for offset in std::mem::take(&mut self.touched) {
            let record = self.record(offset);
            match records.last_mut() {
                Some((range, last)) if range.end == offset && *last == record => range.end = offset.plus(1),
                _ => records.push((offset..offset.plus(1), record)),
            }
        }
        let spans = std::mem::take(&mut self.delays.touched).into_iter();
        let spans: BTreeMap<_, _> =
            spans.map(|start| (start, self.queue.spans.get(&start).copied())).collect();
        let (Queue { revision, progress, .. }, outbox) = (&self.queue, self.new_outbox.take());
        let is_same = records.is_empty() && spans.is_empty() && outbox.is_none() && *progress == self.stored;
        (must_write || !is_same).then_some(QueueChange {
            revision: *revision,
            progress: *progress,
            records,
            spans,
            outbox,
        })
    }

    /// The last difference was applied. Returns the progress before it.
    pub(super) const fn applied(&mut self, revision: RaftIndex) -> Progress {
        self.queue.revision = revision;
        std::mem::replace(&mut self.stored, self.queue.progress)
    }
}

// The ends of locks.
impl Draft {
    /// Checks acknowledgements that do not overlap. Fails with the first offset that `holder` may not acknowledge. Returns the
    /// offsets that are finished unless their records are delayed ones.
    pub(super) fn check(
        &self,
        holder: Holder,
        acknowledgements: &[Acknowledgement],
    ) -> Result<Vec<Offset>, Offset> {
        let mut doubtful = Vec::new();
        for &Acknowledgement { first, last, kind } in acknowledgements {
            let mut unfinished = 0;
            for (&offset, record) in self.queue.records().range(first..=last) {
                match (record.state, kind) {
                    (RecordState::Locked(found), _) if found == holder => unfinished += 1,
                    #[cfg(feature = "defects")]
                    (RecordState::Locked(_), AcknowledgeType::Release { .. })
                        if plays(Defect::ReleaseAnyLock) => {}
                    (RecordState::Dead(Failure::Rejected), AcknowledgeType::Reject) => {}
                    _ => return Err(offset),
                }
            }
            if last >= self.queue.progress.next {
                return Err(first.max(self.queue.progress.next));
            } else if unfinished > last.get() - first.get() {
                continue;
            } else if kind == AcknowledgeType::Renew {
                return Err(first);
            }
            for (start, span) in
                self.queue.spans.range(..=last).rev().take_while(|(_, span)| span.end > first)
            {
                let offsets = (first.max(*start).get()..span.end.min(last.plus(1)).get()).map(Offset);
                doubtful.extend(offsets.filter(|offset| self.record(*offset).is_none()));
            }
        }
        Ok(doubtful)
    }

    /// Carries out acknowledgements that have passed [`Draft::check`].
    pub(super) fn acknowledge(&mut self, acknowledgements: &[Acknowledgement], now: Now) {
        let locked = |one: &Acknowledgement| {
            let kind = one.kind;
            self.locks.range(one.first..=one.last).map(move |(offset, _)| (*offset, kind))
        };
        for (offset, kind) in acknowledgements.iter().flat_map(locked).collect::<Vec<_>>() {
            let Some(record) = self.record(offset) else { continue };
            match kind {
                AcknowledgeType::Accept => self.set(offset, None),
                AcknowledgeType::Release { delay_ms } => {
                    self.fail((offset, record), Failure::Released, delay_ms, now);
                }
                AcknowledgeType::Reject => self.fail((offset, record), Failure::Rejected, None, now),
                AcknowledgeType::Renew => self.start_lock(offset, now),
                AcknowledgeType::Return => self.hand_back(offset, record),
            }
        }
    }

    fn hand_back(&mut self, offset: Offset, record: Unfinished) {
        self.set(offset, Some(Unfinished { state: NEW.state, ..record }));
    }

    fn fail(
        &mut self,
        (offset, record): (Offset, Unfinished),
        failure: Failure,
        delay_ms: Option<u32>,
        now: Now,
    ) {
        let (failures, max) = (record.failures.saturating_add(1), self.settings.failures_max);
        let is_silent = matches!(failure, Failure::Expired | Failure::SessionEnded);
        let may_be_innocent = is_silent && !record.is_suspect && max > 1;
        let state = if failure == Failure::Rejected || failures >= max && !may_be_innocent {
            RecordState::Dead(failure)
        } else {
            let delay_ms = delay_ms.map_or(self.settings.backoff_ms(failures), u64::from);
            RecordState::Waiting(now.after(delay_ms.min(BACKOFF_MS_MAX)))
        };
        self.set(offset, Some(Unfinished { state, failures, is_suspect: is_silent, ..record }));
    }

    /// Lets the locks of a slow round, which has `begun` earlier, begin `now`. Their workers get them only now.
    pub(super) fn extend_new_locks(&mut self, begun: Now, now: Now) {
        if now.clock >= begun.clock.saturating_add(SLOW_ROUND) {
            let end = begun.clock.saturating_add(self.settings.lock);
            let new: Vec<_> =
                self.expiries.range((end, Offset::ZERO)..=(end, Offset(u64::MAX))).copied().collect();
            new.into_iter().for_each(|(_, offset)| self.start_lock(offset, now));
        }
    }

    /// When the next lock ends.
    pub(super) fn next_expiry(&self) -> Option<Duration> {
        self.expiries.first().map(|(end, _)| *end)
    }

    /// Ends the locks whose time is over.
    pub(super) fn expire(&mut self, now: Now) {
        while self.next_expiry().is_some_and(|end| end <= now.clock) {
            let offset = self.expiries.pop_first().map(|(_, offset)| offset);
            if let Some(locked) = offset
                .filter(|offset| self.locks.contains_key(offset))
                .and_then(|offset| Some((offset, self.record(offset)?)))
            {
                self.fail(locked, Failure::Expired, None, now);
            }
        }
    }

    /// Ends all locks of `holder`.
    pub(super) fn end_session(&mut self, holder: Holder, is_failure: bool, now: Now) {
        let locked = self.locks.keys().filter_map(|offset| Some((*offset, self.record(*offset)?)));
        let own: Vec<_> = locked.filter(|(_, record)| record.state == RecordState::Locked(holder)).collect();
        for (offset, record) in own {
            if is_failure {
                self.fail((offset, record), Failure::SessionEnded, None, now);
            } else if self.keys.is_none() {
                self.hand_back(offset, record);
            }
        }
    }
}

// Deliveries.
impl Draft {
    /// Kafka's Java client may fetch again before its program has seen the last records. A suspect must stay alone even so.
    pub(super) fn holding(&self, holder: Holder) -> Holding {
        let holds = |offset: &Offset| {
            self.record(*offset).is_some_and(|record| record.state == RecordState::Locked(holder))
        };
        if matches!(holder, Holder::Worker(_)) {
            Holding::Nothing
        } else if self.locked_suspects.iter().any(holds) {
            Holding::Suspect
        } else if !self.suspects.is_empty() && self.locks.keys().any(holds) {
            Holding::Records
        } else {
            Holding::Nothing
        }
    }

    /// Where the next record is, in a log that is visible up to `end`. Retries come first, then delayed records.
    pub(super) fn source(&mut self, now: Now, end: Offset, takes_suspect: bool) -> Option<Source> {
        let fits_entry = self.touched.len() < CHANGED_MAX && self.delays.touched.len() + 4 < SPANS_MAX;
        if !fits_entry || self.queue.counts().locked >= self.settings.locks_max {
            return None;
        }
        let suspect = takes_suspect.then(|| self.first_due(true, now)).flatten();
        if let Some(due) = suspect.or_else(|| self.first_due(false, now)) {
            return Some(Source::Waiting(due));
        }
        if self.queue.records().len() >= self.records_max {
            return None;
        }
        while let Some(offset) = self.delays.take(&mut self.queue, |due| now.has_reached(due)) {
            // An operator's retry may have been earlier.
            if self.record(offset).is_none() {
                self.set(offset, Some(NEW));
                return Some(Source::Waiting((TimestampMs::ZERO, offset)));
            }
        }
        Some(self.queue.progress.next).filter(|next| *next < end).map(Source::Next)
    }

    fn first_due(&mut self, of_suspects: bool, now: Now) -> Option<Due> {
        loop {
            let first = self.index(of_suspects).first().copied().filter(|(due, _)| now.has_reached(*due))?;
            let is_current = |record: Unfinished| {
                record.is_suspect == of_suspects
                    && matches!(record.state, RecordState::Waiting(due) if now.has_reached(due))
            };
            if self.record(first.1).is_some_and(is_current) {
                return Some(first);
            }
            self.index(of_suspects).pop_first();
        }
    }

    /// Whether the record is delayed and not taken yet, once the queue has reached it.
    pub(super) fn is_delayed(&self, record: &EncodedRecord) -> bool {
        self.has_delays
            && record.deliver_at.is_some_and(|time| (time, record.offset) > self.queue.progress.mark)
    }

    /// Whether the `record` of `source` may be delivered now. If not, the queue moves on.
    pub(super) fn offer(&mut self, source: Source, record: &EncodedRecord, now: Now) -> bool {
        let EncodedRecord { offset, key_hash, deliver_at, .. } = *record;
        let is_new = matches!(source, Source::Next(_));
        let delayed = deliver_at.filter(|_| is_new && self.is_delayed(record));
        #[cfg(feature = "defects")]
        let delayed = delayed.filter(|time| !plays(Defect::SkipByClock) || !now.has_reached(*time));
        if let Some(time) = delayed {
            self.delays.pass(&mut self.queue, (time, offset));
            self.queue.progress.next = offset.plus(1);
            return false;
        }
        // An operator's retry has named a record that is still to come.
        if !is_new && self.is_delayed(record) && span_of(&self.queue.spans, offset).is_some() {
            self.set(offset, None);
            return false;
        }
        // The mark is in the future if the time was put back. No span can hold a record below it.
        let early = deliver_at.filter(|time| is_new && self.has_delays && !now.has_reached(*time));
        #[cfg(feature = "defects")]
        let early = early.filter(|_| !plays(Defect::FollowClockJump));
        if let Some(time) = early {
            self.admit(source, record);
            self.set(offset, Some(Unfinished { state: RecordState::Waiting(time), ..NEW }));
            return false;
        }
        if !self.keys.as_ref().is_some_and(|keys| keys.blocks(offset, key_hash)) {
            // A delayed record has just become an unfinished one.
            self.keys.iter_mut().filter(|_| !is_new).for_each(|keys| _ = keys.note(offset, key_hash));
            return true;
        }
        let due = self.admit(source, record);
        self.waiting.remove(&due);
        self.suspects.remove(&due);
        false
    }

    /// Makes the record of `source` a waiting one, if it is new. Returns its entry in the index.
    fn admit(&mut self, source: Source, record: &EncodedRecord) -> Due {
        self.keys.iter_mut().for_each(|keys| _ = keys.note(record.offset, record.key_hash));
        let Source::Waiting(due) = source else {
            self.queue.progress.next = record.offset.plus(1);
            self.set(record.offset, Some(NEW));
            return (TimestampMs::ZERO, record.offset);
        };
        due
    }

    /// Locks a record that [`Draft::offer`] has allowed. Returns its new state.
    pub(super) fn lock(&mut self, record: &EncodedRecord, holder: Holder, now: Now) -> Unfinished {
        let (offset, before) = (record.offset, self.record(record.offset).unwrap_or(NEW));
        let locked = Unfinished {
            state: RecordState::Locked(holder),
            deliveries: before.deliveries.saturating_add(1),
            ..before
        };
        self.keys.iter_mut().for_each(|keys| _ = keys.note(offset, record.key_hash));
        self.set(offset, Some(locked));
        self.start_lock(offset, now);
        let progress = &mut self.queue.progress;
        (progress.next, progress.delivered_at) = (progress.next.max(offset.plus(1)), now.wall);
        locked
    }

    /// The log has no record from the offset of `source` up to `end`.
    pub(super) fn skip(&mut self, source: Source, end: Offset) {
        match source {
            Source::Next(_) => self.queue.progress.next = end,
            Source::Waiting((_, offset)) => self.lose(offset),
        }
    }

    fn lose(&mut self, offset: Offset) {
        self.queue.progress.removed = self.queue.progress.removed.saturating_add(1);
        self.set(offset, None);
    }

    /// Tries a waiting record again later, because it cannot be read now.
    pub(super) fn postpone(&mut self, due: Due, now: Now) {
        let is_suspect = self.record(due.1).is_some_and(|record| record.is_suspect);
        self.index(is_suspect).remove(&due);
        self.index(is_suspect).insert((now.after(POSTPONE_MS), due.1));
    }

    /// Follows a log that begins at `start`. Locked records may still be acknowledged, and dead ones still get a letter.
    pub(super) fn follow_log_start(&mut self, start: Offset) {
        let waiting = self
            .queue
            .records()
            .range(..start)
            .filter(|(_, record)| matches!(record.state, RecordState::Waiting(_)));
        for offset in waiting.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.lose(offset);
        }
        let progress = &mut self.queue.progress;
        progress.removed = progress.removed.saturating_add(start.get().saturating_sub(progress.next.get()));
        progress.next = progress.next.max(start);
        self.delays.prune(&mut self.queue, start);
    }
}

// Dead records.
impl Draft {
    /// Finishes those of these records that are dead.
    pub(super) fn give_up(&mut self, offsets: &[Offset]) {
        for &offset in offsets {
            if self.record(offset).is_some_and(|record| matches!(record.state, RecordState::Dead(_))) {
                self.queue.progress.given_up = self.queue.progress.given_up.saturating_add(1);
                self.set(offset, None);
            }
        }
    }

    pub(super) fn set_outbox(&mut self, outbox: Outbox) {
        self.queue.outbox = Some(self.new_outbox.insert(outbox).clone());
    }

    /// Makes finished records waiting ones again: all, or none if one is still dead or the queue has no space.
    pub(super) fn retry(&mut self, mut offsets: BTreeSet<Offset>) -> Result<(), &'static str> {
        if offsets
            .iter()
            .filter_map(|offset| self.record(*offset))
            .any(|record| matches!(record.state, RecordState::Dead(_)))
        {
            return Err("a record whose dead letter is being written");
        }
        offsets.retain(|offset| *offset < self.queue.progress.next && self.record(*offset).is_none());
        let (records, touched) = (self.queue.records().len(), self.touched.len());
        if !offsets.is_empty()
            && (records + offsets.len() > self.records_max || touched + offsets.len() > UNFINISHED_MAX)
        {
            return Err("space for so many unfinished records");
        }
        self.keys.iter_mut().for_each(|keys| keys.unread.extend(&offsets));
        offsets.into_iter().for_each(|offset| self.set(offset, Some(NEW)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a clock was a day ahead while a queue took a delayed record. After its correction, the queue took each
    /// time below that mark for due.
    #[test]
    fn a_record_below_a_mark_in_the_future_waits_for_its_time() {
        let at = |ms| Now { clock: Duration::ZERO, agreed: Some(TimestampMs(ms)), wall: TimestampMs(ms) };
        let (offset, due) = (Offset(1), TimestampMs(500));
        let mut queue = Queue::at(offset, TimestampMs::ZERO);
        queue.progress.mark = (TimestampMs(9_000), Offset::ZERO);
        let mut draft = Draft::of(queue, (ShareSettings::of(&BTreeMap::new()), true), at(100), |_| true);
        let record =
            EncodedRecord { offset, key_hash: None, deliver_at: Some(due), bytes: bytes::Bytes::new() };
        assert!(!draft.offer(Source::Next(offset), &record, at(100)));
        assert_eq!(draft.source(at(499), Offset(2), true), None);
        assert_eq!(draft.source(at(500), Offset(2), true), Some(Source::Waiting((due, offset))));
        assert!(draft.offer(Source::Waiting((due, offset)), &record, at(500)));
    }
}
