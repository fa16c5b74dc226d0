//! The leader of a queue decides many requests before it writes one raft entry, and each decision must see
//! the earlier decisions. So the leader works on a copy of the queue, the *pending state*. This module makes
//! the decisions, and does no I/O.
//!
//! [`PendingState::change`] returns the difference to the last entry. If that difference is not applied, the
//! leader drops the pending state, and copies the stored queue again.
//!
//! **Failures.** A delivery fails by a release, an expired lock or a lost session. Any record of the delivery
//! may be the cause, and a poison message must not take other records along when the queue gives it up as a
//! *dead letter*. So after each failure, a record is delivered in a smaller batch. Only a delivery in which
//! the record was alone can be its last attempt. The exception is a record that its worker rejects: the queue
//! gives it up at once.
//!
//! After an expired lock or a lost session, the worker may have crashed on a record of another request. The
//! record is then a *suspect*. If it was no suspect before, this failure cannot be its last, so it gets at
//! least one more attempt, unless the share group allows only one attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::seeded;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, DeadLetterAction, FailureReport, Settled,
};
use tidelog_state::queues::{
    CHANGED_MAX, DeadLetter, DueRecord, Failure, FilterHistory, Holder, Letter, NEVER, Outbox, Progress,
    Queue, QueueChange, Queues, REPORT_WEIGHT, REPORTS_MAX, RecordState, SPANS_MAX, UNFINISHED_MAX,
    UnfinishedRecord,
};
use tidelog_wire::ids::{LogId, Offset, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::EncodedRecord;

use super::delays::Delays;
use super::keys::Keys;
use super::settings::{BACKOFF_MS_MAX, ShareSettings};
use super::space::Space;

/// A record that cannot be read is tried again after this time.
const POSTPONE_MS: u64 = 1_000;
/// After a round that took at least this long, its new locks start again, so that workers lose no lock time.
const SLOW_ROUND: Duration = Duration::from_millis(20);
/// A record that nobody has got yet.
const NEW: UnfinishedRecord = UnfinishedRecord {
    state: RecordState::Waiting(TimestampMs::ZERO),
    deliveries: 0,
    failures: 0,
    is_suspect: false,
    batch_max: None,
    copy: None,
};

/// The clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReadings {
    /// The clock that cannot jump. It ends locks.
    pub(super) clock: Duration,
    /// The time of the cluster, if it is known. Only this time makes a record due.
    pub(super) agreed: Option<TimestampMs>,
    /// The time for stamps, and the start of a back-off.
    pub(super) wall: TimestampMs,
}

impl ClockReadings {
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
    Waiting(DueRecord),
    /// The first offset that the queue has not reached.
    Next(Offset),
}

/// How a session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionEnd {
    /// Its client has closed it, and works on none of its records.
    Closed,
    /// Its client has disappeared. That is a failure of its records.
    Lost,
    /// The node has ended it. Its client may still work on the records.
    CutOff,
}

/// What the log of a queue has lost.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Removals {
    /// The log start.
    pub(super) start: Offset,
    /// The compaction goal. See [`Progress::lost_to`].
    pub(super) goal: CompactionGoal,
    /// Whether the channel has `retention.finished`.
    pub(super) removes_finished: bool,
}

/// The leader's copy of one queue, with the decisions that no raft entry has yet.
#[derive(Debug)]
pub(super) struct PendingState {
    pub(super) queue: Queue,
    pub(super) settings: ShareSettings,
    pub(super) delays: Delays,
    /// `None` without an order per key.
    pub(super) keys: Option<Keys>,
    pub(super) space: Space,
    pub(super) removals: Removals,
    /// Whether the channel has delayed records.
    has_delays: bool,
    /// The progress and the filters in the last entry.
    stored: Progress,
    stored_filters: FilterHistory,
    touched: BTreeSet<Offset>,
    touched_letters: BTreeSet<Offset>,
    new_outbox: Option<Outbox>,
    /// When each lock ends, and its duration.
    locks: BTreeMap<Offset, (Duration, Duration)>,
    /// The same ends by time.
    expiries: BTreeSet<(Duration, Offset)>,
    /// When to try the waiting records, except for those behind their key. An entry may be out of date.
    waiting: BTreeSet<DueRecord>,
    /// The same for the records that need a smaller batch.
    retries: BTreeSet<DueRecord>,
}

impl PendingState {
    /// Begins with a stored queue. All its locks begin again. The locks of sessions that do not exist here
    /// end at once, unless their workers could then overlap with others on one key.
    pub(super) fn of(
        queue: Queue,
        settings: ShareSettings,
        has_delays: bool,
        now: ClockReadings,
        exists: impl Fn(Holder) -> bool,
    ) -> Self {
        let records = queue.records().clone();
        let mut keys = settings.orders_by_key.then(Keys::default);
        keys.iter_mut().for_each(|keys| keys.unread.extend(records.keys()));

        let mut state = Self {
            delays: Delays::of(&queue, 0),
            stored: queue.progress,
            stored_filters: queue.filters.clone(),
            space: Space::of(None, queue.progress.tenant, &Queues::default(), UNFINISHED_MAX),
            removals: Removals::default(),
            queue,
            settings,
            keys,
            has_delays,
            touched: BTreeSet::new(),
            touched_letters: BTreeSet::new(),
            new_outbox: None,
            locks: BTreeMap::new(),
            expiries: BTreeSet::new(),
            waiting: BTreeSet::new(),
            retries: BTreeSet::new(),
        };

        for (offset, record) in records {
            match record.state {
                RecordState::Locked(holder) if exists(holder) || state.keys.is_some() => {
                    state.start_lock(offset, now);
                }
                RecordState::Locked(_) => state.hand_back(offset, record),
                RecordState::Waiting(_) => state.schedule(offset),
                RecordState::Dead(_) => {}
            }
        }
        state
    }

    pub(super) fn record(&self, offset: Offset) -> Option<UnfinishedRecord> {
        self.queue.records().get(&offset).copied()
    }

    /// Changes a record, or with `None` finishes it. Ends the timer of its lock.
    fn set(&mut self, offset: Offset, record: Option<UnfinishedRecord>) {
        self.touched.insert(offset);
        self.stop_lock(offset);
        if let Some(UnfinishedRecord { state: RecordState::Waiting(due), batch_max, .. }) =
            self.queue.set(offset, record)
        {
            self.index(batch_max.is_some()).remove(&(due, offset));
        }

        let to_try = match record {
            Some(_) => Some(offset),
            None => self.keys.as_mut().and_then(|keys| keys.finish(offset)),
        };
        to_try.into_iter().for_each(|offset| self.schedule(offset));
    }

    const fn index(&mut self, of_retries: bool) -> &mut BTreeSet<DueRecord> {
        if of_retries { &mut self.retries } else { &mut self.waiting }
    }

    /// Notes when to try the record, if it waits.
    pub(super) fn schedule(&mut self, offset: Offset) {
        if let Some(UnfinishedRecord { state: RecordState::Waiting(due), batch_max, .. }) =
            self.record(offset)
        {
            self.index(batch_max.is_some()).insert((due, offset));
        }
    }

    fn start_lock(&mut self, offset: Offset, now: ClockReadings) {
        debug_assert!(
            self.record(offset).is_some_and(|record| matches!(record.state, RecordState::Locked(_))),
            "only a locked record gets a timer"
        );

        // A worker renews at the pace of the duration that it was told. So a lower setting applies only to new locks.
        let duration = self.locks.get(&offset).map_or(Duration::ZERO, |lock| lock.1).max(self.settings.lock);
        self.stop_lock(offset);
        let end = now.clock.saturating_add(duration);
        self.locks.insert(offset, (end, duration));
        self.expiries.insert((end, offset));
    }

    fn stop_lock(&mut self, offset: Offset) {
        if let Some((end, _)) = self.locks.remove(&offset) {
            if seeded!(KeepOldTimer) {
                return;
            }
            self.expiries.remove(&(end, offset));
        }
    }

    /// The difference to the last entry. `None` if there is none, unless the leader `must_write` to prove that it leads.
    pub(super) fn change(&mut self, must_write: bool, now: ClockReadings) -> Option<QueueChange> {
        self.assert_consistent();
        if self.queue.progress.removed > self.stored.removed {
            self.queue.progress.removed_at = Some(now.wall);
        }

        let firsts = self.waiting.first().into_iter().chain(self.retries.first());
        self.queue.progress.wake =
            firsts.map(|(due, _)| *due).fold(NEVER, TimestampMs::min).min(self.delays.wake(&self.queue));

        let mut records: Vec<(Range<Offset>, Option<UnfinishedRecord>)> = Vec::new();
        let mut reports = BTreeMap::new();
        for offset in std::mem::take(&mut self.touched) {
            let record = self.record(offset);
            reports.extend(self.queue.reports.get(&offset).map(|report| (offset, report.clone())));
            match records.last_mut() {
                Some((range, last)) if range.end == offset && *last == record => range.end = offset.plus(1),
                _ => records.push((offset..offset.plus(1), record)),
            }
        }

        let spans = std::mem::take(&mut self.delays.touched).into_iter();
        let spans: BTreeMap<_, _> =
            spans.map(|start| (start, self.queue.spans.get(&start).copied())).collect();
        let letters = std::mem::take(&mut self.touched_letters).into_iter();
        let dead_letters: BTreeMap<_, _> =
            letters.map(|offset| (offset, self.queue.dead_letters.get(&offset).copied())).collect();
        let Queue { revision, progress, .. } = &self.queue;
        let outbox = self.new_outbox.take();
        let filters = (self.queue.filters != self.stored_filters).then(|| self.queue.filters.clone());

        filters.iter().for_each(|new| self.stored_filters.clone_from(new));
        let is_same = records.is_empty()
            && spans.is_empty()
            && dead_letters.is_empty()
            && outbox.is_none()
            && filters.is_none()
            && *progress == self.stored;

        (must_write || !is_same).then_some(QueueChange {
            revision: *revision,
            progress: *progress,
            records,
            spans,
            outbox,
            dead_letters,
            reports,
            filters,
        })
    }

    /// Checks what the decisions of every round must preserve.
    fn assert_consistent(&self) {
        let before = &self.stored;
        let after = &self.queue.progress;
        debug_assert_eq!(
            self.locks.len(),
            self.queue.counts().locked,
            "exactly the locked records have a timer"
        );
        debug_assert_eq!(self.expiries.len(), self.locks.len(), "each lock expires at exactly one time");
        debug_assert!(after.next >= before.next, "a leader never moves its queue back");
        debug_assert!(after.mark >= before.mark, "the mark of the delayed records never falls");
    }

    /// Whether the last applied entry has all decisions.
    pub(super) fn is_stored(&self) -> bool {
        self.touched.is_empty()
            && self.touched_letters.is_empty()
            && self.delays.touched.is_empty()
            && self.new_outbox.is_none()
            && self.queue.progress == self.stored
            && self.queue.filters == self.stored_filters
    }

    /// The last difference was applied. Returns the progress before it.
    pub(super) const fn applied(&mut self, revision: RaftIndex) -> Progress {
        self.queue.revision = revision;
        std::mem::replace(&mut self.stored, self.queue.progress)
    }
}

// The ends of locks.
impl PendingState {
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
                    (RecordState::Locked(_), AcknowledgeType::Release { .. }) if seeded!(ReleaseAnyLock) => {}
                    (RecordState::Dead(Failure::Rejected), AcknowledgeType::Reject) => {}
                    _ => return Err(offset),
                }
            }

            // An operator may still retry a dead letter, so its accept must not be confirmed.
            let given_up = self.queue.dead_letters.range(first..=last).next();
            if let Some((&offset, _)) = given_up.filter(|_| kind == AcknowledgeType::Accept) {
                return Err(offset);
            } else if last >= self.queue.progress.next {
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

    /// Whether `holder` has all locks that `acknowledgements` would end or renew.
    pub(super) fn has_all_locks(&self, holder: Holder, acknowledgements: &[Acknowledgement]) -> bool {
        let mut locks = acknowledgements.iter().flat_map(|one| self.locks.range(one.first..=one.last));
        locks.all(|(offset, _)| {
            self.record(*offset).is_some_and(|record| record.state == RecordState::Locked(holder))
        })
    }

    /// Carries out acknowledgements that have passed [`PendingState::check`].
    pub(super) fn acknowledge(
        &mut self,
        acknowledgements: &[Acknowledgement],
        report: Option<&FailureReport>,
        now: ClockReadings,
    ) {
        let locked = |one: &Acknowledgement| {
            let kind = one.kind;
            self.locks.range(one.first..=one.last).map(move |(offset, _)| (*offset, kind))
        };
        for (offset, kind) in acknowledgements.iter().flat_map(locked).collect::<Vec<_>>() {
            let Some(record) = self.record(offset) else { continue };
            match kind {
                AcknowledgeType::Accept => self.finish(offset, |progress| &mut progress.accepted),
                AcknowledgeType::Release { delay_ms } => {
                    self.fail(offset, record, Failure::Released, delay_ms, now);
                }
                AcknowledgeType::Reject => self.fail(offset, record, Failure::Rejected, None, now),
                AcknowledgeType::Renew => self.start_lock(offset, now),
                AcknowledgeType::Return => self.hand_back(offset, record),
            }

            let has_space = self.space.free >= REPORT_WEIGHT && self.queue.reports.len() < REPORTS_MAX;
            if let Some(report) = report.filter(|_| has_space && self.awaits_letter(offset)) {
                self.space.free -= REPORT_WEIGHT;
                self.queue.reports.insert(offset, report.clone());
            }
        }
    }

    /// Finishes a record, and adds it to a `count`.
    fn finish(&mut self, offset: Offset, count: fn(&mut Progress) -> &mut u64) {
        *count(&mut self.queue.progress) += 1;
        self.set(offset, None);
    }

    fn hand_back(&mut self, offset: Offset, record: UnfinishedRecord) {
        debug_assert!(matches!(record.state, RecordState::Locked(_)), "only a locked record is handed back");
        self.set(offset, Some(UnfinishedRecord { state: NEW.state, ..record }));
    }

    fn fail(
        &mut self,
        offset: Offset,
        record: UnfinishedRecord,
        failure: Failure,
        delay_ms: Option<u32>,
        now: ClockReadings,
    ) {
        debug_assert!(matches!(record.state, RecordState::Locked(_)), "only a delivered record can fail");

        let failures = record.failures.saturating_add(1);
        let max = self.settings.failures_max;
        let is_silent = matches!(failure, Failure::Expired | Failure::SessionEnded);
        let may_be_innocent = record.batch_max != Some(1) || is_silent && !record.is_suspect && max > 1;
        let state = if failure == Failure::Rejected || failures >= max && !may_be_innocent {
            RecordState::Dead(failure)
        } else {
            let delay_ms = delay_ms.map_or(self.settings.backoff_ms(failures), u64::from);
            RecordState::Waiting(now.after(delay_ms.min(BACKOFF_MS_MAX)))
        };
        let batch_max = self.settings.batch_max(failures).filter(|_| !matches!(state, RecordState::Dead(_)));
        self.set(
            offset,
            Some(UnfinishedRecord { state, failures, is_suspect: is_silent, batch_max, ..record }),
        );
    }

    /// Lets the locks of a slow round, which has `begun` earlier, begin `now`. Their workers get them only now.
    pub(super) fn extend_new_locks(&mut self, begun: ClockReadings, now: ClockReadings) {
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
    pub(super) fn expire(&mut self, now: ClockReadings) {
        while self.next_expiry().is_some_and(|end| end <= now.clock) {
            let offset = self.expiries.pop_first().map(|(_, offset)| offset);
            if let Some((offset, record)) = offset
                .filter(|offset| self.locks.contains_key(offset))
                .and_then(|offset| Some((offset, self.record(offset)?)))
            {
                self.fail(offset, record, Failure::Expired, None, now);
            }
        }
    }

    /// Ends all locks of `holder`.
    pub(super) fn end_session(&mut self, holder: Holder, end: SessionEnd, now: ClockReadings) {
        let locked = self.locks.keys().filter_map(|offset| Some((*offset, self.record(*offset)?)));
        let own: Vec<_> = locked.filter(|(_, record)| record.state == RecordState::Locked(holder)).collect();
        for (offset, record) in own {
            match end {
                SessionEnd::Lost => self.fail(offset, record, Failure::SessionEnded, None, now),
                SessionEnd::CutOff if self.keys.is_some() => {}
                SessionEnd::Closed | SessionEnd::CutOff => self.hand_back(offset, record),
            }
        }
    }
}

// Deliveries.
impl PendingState {
    /// The most records of a delivery that has this one.
    pub(super) fn batch_max(&self, offset: Offset) -> Option<u16> {
        self.settings.batch_max(0).or_else(|| self.record(offset)?.batch_max)
    }

    /// Whether a record waits for nothing but a worker: neither for its time, nor for its key.
    pub(super) fn is_deliverable(&self, offset: Offset, now: ClockReadings) -> bool {
        let Some(UnfinishedRecord { state: RecordState::Waiting(due), .. }) = self.record(offset) else {
            return false;
        };
        now.has_reached(due)
            && (self.waiting.contains(&(due, offset)) || self.retries.contains(&(due, offset)))
    }

    /// Where the next record is, in a log that is visible up to `end`. Retries come first, then delayed records.
    pub(super) fn source(&mut self, now: ClockReadings, end: Offset, takes_retries: bool) -> Option<Source> {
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
    pub(super) fn is_delayed(&self, record: &EncodedRecord) -> bool {
        self.has_delays
            && record.deliver_at.is_some_and(|time| (time, record.offset) > self.queue.progress.mark)
    }

    /// Whether the `record` of `source` may be delivered now. If not, the queue moves on.
    pub(super) fn offer(&mut self, source: Source, record: &EncodedRecord, now: ClockReadings) -> bool {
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
    pub(super) fn lock(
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
    pub(super) fn skip(&mut self, source: Source, end: Offset) {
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
    pub(super) fn postpone(&mut self, due: DueRecord, now: ClockReadings) {
        let is_retry = self.record(due.1).is_some_and(|record| record.batch_max.is_some());
        self.index(is_retry).remove(&due);
        self.index(is_retry).insert((now.after(POSTPONE_MS), due.1));
    }

    /// Follows the log. Locked records may still be acknowledged, dead ones still get a letter, and copies remain.
    pub(super) fn follow_log(&mut self, removals: Removals) {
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

// Dead records.
impl PendingState {
    fn awaits_letter(&self, offset: Offset) -> bool {
        self.record(offset).is_some_and(|record| matches!(record.state, RecordState::Dead(_)))
    }

    /// Finishes a dead record, which has this `letter`, and remembers it.
    pub(super) fn give_up(&mut self, offset: Offset, letter: Option<Letter>, has_copy: bool) {
        let Some(UnfinishedRecord { state: RecordState::Dead(failure), deliveries, copy, .. }) =
            self.record(offset)
        else {
            return;
        };

        // An earlier letter may have the only copy.
        let (letter, has_copy) = if has_copy || copy.is_none() { (letter, has_copy) } else { (copy, true) };
        self.set(offset, None);
        self.queue.progress.given_up += 1;
        self.queue.dead_letters.insert(offset, DeadLetter { deliveries, failure, letter, has_copy });
        self.touched_letters.insert(offset);

        if !has_copy && offset < self.removals.start {
            self.forget(offset);
        } else if let Some(&oldest) = self.queue.dead_letters.keys().next()
            && self.queue.dead_letters.len() > self.space.dead_letters_max
        {
            self.forget(oldest);
        }
    }

    /// Forgets a dead letter that no operator has settled, and counts it as removed.
    fn forget(&mut self, offset: Offset) {
        self.queue.progress.removed += u64::from(self.queue.dead_letters.remove(&offset).is_some());
        self.touched_letters.insert(offset);
    }

    /// Forgets the dead letters that are `lost`, unless they have changed since.
    pub(super) fn forget_lost(&mut self, lost: &[(Offset, DeadLetter)]) {
        for (offset, dead) in lost {
            if self.queue.dead_letters.get(offset) == Some(dead) {
                self.forget(*offset);
            }
        }
    }

    /// Points the queue to the restored `copies` of its dead-letter logs, but only for the offsets that each
    /// copy has. Behind the end of a copy, other letters get the offsets. Before its first offset, a lost
    /// letter would pass for an expired one, and keep no record.
    pub(super) fn relink(&mut self, copies: &BTreeMap<LogId, (LogId, Range<Offset>)>) {
        let moved = |(log, at): Letter| {
            copies.get(&log).filter(|(_, offsets)| offsets.contains(&at)).map(|(copy, _)| (*copy, at))
        };
        for (offset, dead) in &mut self.queue.dead_letters {
            let Some(letter) = dead.letter.and_then(moved) else { continue };
            dead.letter = Some(letter);
            self.touched_letters.insert(*offset);
        }
        for (offset, record) in self.queue.records().clone() {
            let Some(letter) = record.copy.and_then(moved) else { continue };
            self.queue.set(offset, Some(UnfinishedRecord { copy: Some(letter), ..record }));
            self.touched.insert(offset);
        }
    }

    pub(super) fn set_outbox(&mut self, outbox: Outbox) {
        self.queue.outbox = Some(self.new_outbox.insert(outbox).clone());
    }

    /// Whether one of these records waits for its letter.
    pub(super) fn awaits_letters(&self, offsets: &BTreeSet<Offset>) -> bool {
        offsets.iter().any(|offset| self.awaits_letter(*offset))
    }

    /// Retries or discards the dead records and letters among `offsets`. Changes nothing if the queue has no space for
    /// them. The log has lost the `compacted` ones. `is_kept` says whether a letter still exists.
    pub(super) fn settle(
        &mut self,
        mut offsets: BTreeSet<Offset>,
        compacted: &BTreeSet<Offset>,
        action: DeadLetterAction,
        is_kept: impl Fn(Letter) -> bool,
    ) -> Option<Settled> {
        offsets.retain(|offset| self.awaits_letter(*offset) || self.queue.dead_letters.contains_key(offset));
        let new = offsets
            .iter()
            .filter(|offset| action == DeadLetterAction::Retry && self.record(**offset).is_none())
            .count();

        if new > 0 && self.queue.records().len() + new > self.space.records_max
            || self.touched.len() + offsets.len() > UNFINISHED_MAX
        {
            return None;
        }
        if let Some(outbox) = self
            .queue
            .outbox
            .clone()
            .filter(|outbox| outbox.offsets.iter().any(|offset| offsets.contains(offset)))
        {
            // The target may have the batch with these sequence numbers.
            self.set_outbox(Outbox { producer: ProducerId::ZERO, offsets: Vec::new(), ..outbox });
        }

        let mut settled = Settled::default();
        for offset in offsets {
            let stored = self.queue.dead_letters.remove(&offset);
            self.touched_letters.insert(offset);
            self.queue.progress.given_up += u64::from(stored.is_none());

            let copy = stored.map_or_else(|| self.record(offset)?.copy, |dead| dead.copy());
            let copy = copy.filter(|letter| is_kept(*letter));
            let is_gone = action == DeadLetterAction::Retry
                && (offset < self.removals.start || compacted.contains(&offset))
                && copy.is_none();

            match action {
                DeadLetterAction::Discard => self.finish(offset, |progress| &mut progress.discarded),
                DeadLetterAction::Retry if is_gone => self.finish(offset, |progress| &mut progress.removed),
                DeadLetterAction::Retry => {
                    self.keys.iter_mut().for_each(|keys| _ = keys.unread.insert(offset));
                    self.set(offset, Some(UnfinishedRecord { copy, ..NEW }));
                }
            }

            if is_gone { &mut settled.gone } else { &mut settled.done }.push(offset);
            self.queue.progress.is_used = true;
        }
        Some(settled)
    }
}

#[cfg(test)]
mod tests {
    use tidelog_state::queues::goal_sum;

    use super::*;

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
