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
//!
//! Not here: which record a worker gets next (`deliveries`).

mod deliveries;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::seeded;
use tidelog_messages::protocol::{
    AcknowledgeType, Acknowledgement, DeadLetterAction, FailureReport, SettleResult,
};
use tidelog_state::queues::{
    DeadLetter, DueRecord, Failure, FilterHistory, Holder, Letter, NEVER, Outbox, Progress, Queue,
    QueueChange, Queues, REPORT_WEIGHT, REPORTS_MAX, RecordState, UNFINISHED_MAX, UnfinishedRecord,
};
use tidelog_wire::ids::{LogId, Offset, ProducerId, RaftIndex, TimestampMs};

use super::delays::Delays;
use super::keys::Keys;
use super::settings::{BACKOFF_MS_MAX, ShareSettings};
use super::space::Space;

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
    ) -> Option<SettleResult> {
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

        let mut settled = SettleResult::default();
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
