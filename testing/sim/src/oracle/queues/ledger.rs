//! The history of each record in one queue, from the committed entries. Each change of a record must have a reason.
//!
//! An entry has only the result of a round. So one entry may end a lock and begin the next one, or end a lock and drop
//! the record because the log has lost it.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_state::queues::{
    DeadLetter, DueRecord, Failure, Letter, QueueChange, QueueOpening, RecordState, UnfinishedRecord,
};
use tidelog_wire::ids::{Generation, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::records::TransactionEnd;

use super::counts::Counts;
use super::letters::Death;
use super::locks::{ClusterTimes, Effect, Holders, Lock};
use super::records::{Log, due};
use super::{BOUNDS, COUNTS, Moment, NEVER_AGAIN, NONE_LOST, ONE_HOLDER, SAME_BYTES};
use crate::coverage::{Coverage, CoverageEvent};
use crate::node::LIMITS;
use crate::oracle::{Result, Violation, holds};
use crate::settings::ShareGroup;

pub(super) const NOT_EARLY: &str = "no record is delivered before its time";
pub(super) const KEY_ORDER: &str = "records with one key are delivered in order";

/// One queue.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Its last entry.
    pub(super) revision: RaftIndex,
    next: Offset,
    pub(super) unfinished: BTreeMap<Offset, UnfinishedRecord>,
    /// The delayed records that it has passed and not taken.
    delayed: BTreeSet<DueRecord>,
    /// The records that it has reached, and that do not pass its filter.
    pub(super) skipped: BTreeSet<Offset>,
    /// All records that it has taken.
    pub(super) histories: BTreeMap<Offset, RecordHistory>,
    pub(super) given_up: u64,
    pub(super) dead_letters: BTreeMap<Offset, DeadLetter>,
    /// The records of the batch of letters that it writes.
    pub(super) sending: Vec<Offset>,
    pub(super) counts: Counts,
}

/// What has happened to one record.
#[derive(Debug, Default)]
pub(super) struct RecordHistory {
    /// One for each delivery.
    pub(super) locks: Vec<Lock>,
    /// Its back-off ends no earlier than this time of the cluster.
    pub(super) resumes_ms: Option<i64>,
    /// When a node first confirmed that it was accepted.
    pub(super) confirmed_ms: Option<i64>,
    pub(super) deaths: Vec<Death>,
    /// Its letters, and whether each has the whole record.
    pub(super) letters: BTreeMap<Letter, bool>,
    /// The requests to retry it that have had no effect yet.
    pub(super) retries_asked: u32,
    pub(super) is_discard_asked: bool,
    /// Whether its queue has ever forgotten or retried it.
    pub(super) was_settled: bool,
    /// The entries that have done so, and that no response has confirmed. One entry settles a record for at most one request.
    pub(super) unconfirmed_settlements: u32,
}

/// The circumstances of one entry.
#[derive(Debug)]
pub(super) struct Entry<'a> {
    pub(super) group: &'a ShareGroup,
    pub(super) log: Log<'a>,
    pub(super) holders: &'a Holders,
    pub(super) times: &'a ClusterTimes,
    /// The deleted channels.
    pub(super) deleted: &'a BTreeSet<Generation>,
    /// See [`super::letters::Rights::denial`].
    pub(super) denial: Option<u64>,
    pub(super) at: Moment,
    pub(super) seen: &'a mut Coverage,
}

impl Entry<'_> {
    pub(super) fn holds(
        &self,
        property: &'static str,
        it: bool,
        offset: Offset,
        seen: impl Fn() -> String,
    ) -> Result<()> {
        holds(property, it, || {
            let group = &self.group.name;
            let log = self.log.id;
            let index = self.at.index;
            format!("group {group}, log {log}, offset {offset}, entry {index}: {}", seen())
        })
    }
}

/// Whether a group may finish a record without delivering it.
fn may_skip(group: &ShareGroup, log: Log<'_>, offset: Offset) -> bool {
    group.reads_committed && log.outcome(offset) == Some(TransactionEnd::Aborted) || log.may_lack(offset)
}

/// Whether the group may get a record.
fn is_visible(entry: &Entry<'_>, offset: Offset) -> bool {
    !entry.group.reads_committed || entry.log.outcome(offset) == Some(TransactionEnd::Committed)
}

impl Ledger {
    /// The queue is opened, unless it exists.
    pub(super) fn opens(&mut self, opening: &QueueOpening, entry: &Entry<'_>) -> Result<()> {
        if self.revision != RaftIndex::ZERO {
            return Ok(());
        }

        let start = opening.unseen.end;
        self.revision = entry.at.index;
        self.next = start;
        self.counts.jobs_from = start.max(entry.log.compaction.may_lack(entry.log.id));
        self.counts.unseen = opening.unseen.clone();
        self.counts.trimmed(entry.log.written.start, false);
        entry.log.records(Offset::ZERO..start).try_for_each(|record| {
            let is_right = entry.group.starts_at_end || entry.log.may_lack(record.offset);
            entry.holds(NONE_LOST, is_right, record.offset, || format!("the queue begins at {start}"))
        })
    }

    /// The first record that the queue has not finished. Those that the log has lost count only if the queue stores them.
    pub(super) fn first_unfinished(&self, group: &ShareGroup, log: Log<'_>) -> Option<Offset> {
        let is_due = |offset: &Offset| !may_skip(group, log, *offset);
        let new = log.records(self.next..Offset(u64::MAX)).map(|record| record.offset).find(is_due);
        let delayed = self.delayed.iter().map(|(_, offset)| *offset).filter(is_due);
        self.unfinished.keys().next().copied().into_iter().chain(new).chain(delayed).min()
    }

    /// An entry changes the queue.
    pub(super) fn changes(&mut self, change: &QueueChange, entry: &mut Entry<'_>) -> Result<()> {
        let mut records = BTreeMap::new();
        let mut locked = Vec::new();
        for (range, after) in &change.records {
            records.extend((range.start.get()..range.end.get()).map(|offset| (Offset(offset), *after)));
        }

        for (offset, letter) in &change.dead_letters {
            let after = records.remove(offset).flatten();
            self.changes_letter(*offset, *letter, after, entry)?;
            records.extend(after.map(|after| (*offset, Some(after))));
        }

        for (offset, after) in records {
            locked.extend(self.changes_record(offset, after, entry)?.then_some(offset));
        }

        change.outbox.iter().for_each(|outbox| self.sending.clone_from(&outbox.offsets));
        self.moves(change, entry)?;
        locked.iter().try_for_each(|offset| self.check_order(*offset, entry))?;

        let locks = self.unfinished.values().filter(|record| matches!(record.state, RecordState::Locked(_)));
        let locks = locks.count();
        entry.holds(BOUNDS, locks <= entry.group.locks_max, self.next, || format!("{locks} locks"))?;
        entry.seen.add(CoverageEvent::LocksAtLimit, u64::from(locks == entry.group.locks_max));
        entry.seen.add(CoverageEvent::LaterLog, u64::from(self.revision == RaftIndex::ZERO));

        let before = std::mem::replace(&mut self.revision, entry.at.index);
        entry.holds(
            "a queue changes only from its current state",
            change.revision == before,
            self.next,
            || format!("it was decided after entry {}, but entry {before} came between", change.revision),
        )?;

        let given_up = self.given_up;
        let kept = wide(self.unfinished.len() + self.dead_letters.len());
        let problem = self.counts.problem(change, kept, entry.log.intact_from()).or_else(|| {
            (change.progress.given_up != given_up).then(|| format!("it has given up {given_up} records"))
        });
        entry.holds(NONE_LOST, problem.is_none(), self.next, || problem.clone().unwrap_or_default())
    }

    /// The position and the mark of the queue may pass only the records that it stores, or that are not for it.
    fn moves(&mut self, change: &QueueChange, entry: &mut Entry<'_>) -> Result<()> {
        let next = change.progress.next;
        let mark = change.progress.mark;
        let reached = entry.log.records(self.next.max(self.counts.jobs_from)..next);
        self.counts.jobs += wide(reached.filter(|record| is_visible(entry, record.offset)).count());
        for record in
            entry.log.records(self.next..next).filter(|new| !self.histories.contains_key(&new.offset))
        {
            let offset = record.offset;
            let time = due(record);
            if entry.group.skips(record) {
                self.counts.filtered.add(is_visible(entry, offset), may_skip(entry.group, entry.log, offset));
                self.skipped.insert(offset);
                entry.seen.note(CoverageEvent::RecordFiltered);
                continue;
            }

            self.delayed.extend(time.map(|time| (time, offset)));
            let is_right = time.is_some() || may_skip(entry.group, entry.log, offset);
            entry.holds(NONE_LOST, is_right, offset, || {
                format!("the queue has moved on to {next} without it")
            })?;

            if time.is_none() {
                entry.seen.note(if entry.log.may_lack(offset) {
                    CoverageEvent::RecordRemoved
                } else {
                    CoverageEvent::AbortedSkipped
                });
            }
        }

        self.next = next;
        while let Some((_, offset)) = self.delayed.first().copied().filter(|first| *first <= mark) {
            self.delayed.pop_first();
            let is_right = may_skip(entry.group, entry.log, offset);
            entry.holds(NONE_LOST, is_right, offset, || format!("the mark {mark:?} has passed it"))?;
        }
        Ok(())
    }

    /// Returns whether the record gets a new lock.
    fn changes_record(
        &mut self,
        offset: Offset,
        after: Option<UnfinishedRecord>,
        entry: &mut Entry<'_>,
    ) -> Result<bool> {
        let before = match after {
            Some(after) => self.unfinished.insert(offset, after),
            None => self.unfinished.remove(&offset),
        };
        let seen = || format!("{before:?} becomes {after:?}");
        if before.is_none() {
            self.takes(offset, entry, seen)?;
        }

        let history = self.histories.entry(offset).or_default();
        let (deliveries, failures) = before.map_or((0, 0), |before| (before.deliveries, before.failures));
        let new_holder = after.and_then(|after| match after.state {
            RecordState::Locked(holder) if before != Some(after) => Some(holder),
            RecordState::Locked(_) | RecordState::Waiting(_) | RecordState::Dead(_) => None,
        });
        let is_counted =
            after.is_none_or(|after| after.deliveries == deliveries + u32::from(new_holder.is_some()));

        entry.holds(COUNTS, is_counted, offset, seen)?;
        let copy = before.and_then(|before| before.copy);
        entry.holds(NONE_LOST, after.is_none_or(|after| after.copy == copy), offset, seen)?;
        match (before, after) {
            _ if before.is_some() && before == after => {}
            (Some(locked @ UnfinishedRecord { state: RecordState::Locked(_), .. }), _) => {
                history.ends_lock(offset, locked, after, &mut self.counts, entry)?;
            }
            (Some(UnfinishedRecord { state: RecordState::Dead(_), .. }), _) => {
                entry.holds(NONE_LOST, false, offset, || format!("no dead letter, and {}", seen()))?;
            }
            (_, None) => {
                let is_lost = entry.log.may_lack(offset) && !history.survives_in(copy, entry);
                entry.holds(NONE_LOST, is_lost, offset, seen)?;
                entry.seen.note(CoverageEvent::RecordRemoved);
            }
            (_, Some(after)) => {
                let is_right = after.failures == failures && !matches!(after.state, RecordState::Dead(_));
                entry.holds(COUNTS, is_right, offset, seen)?;
                entry.seen.add(
                    CoverageEvent::KeyWaited,
                    u64::from(entry.group.orders_by_key && new_holder.is_none()),
                );
            }
        }

        let Some((holder, after)) = new_holder.zip(after) else { return Ok(false) };
        history.check_delivery(offset, entry)?;
        history.locks.push(Lock { holder, term: entry.at.term, record: after, since_ms: None });
        Ok(true)
    }

    /// The queue stores a record that it did not have. That must be a new or a delayed one.
    fn takes(&mut self, offset: Offset, entry: &mut Entry<'_>, seen: impl Fn() -> String) -> Result<()> {
        let record = entry.log.record(offset);
        let delayed = self.delayed.len();
        entry.holds(SAME_BYTES, record.is_some(), offset, || "the log has no such record".to_owned())?;

        let is_skipped = record.is_some_and(|record| entry.group.skips(record));
        entry.holds("a worker gets only records that pass its filter", !is_skipped, offset, &seen)?;
        let was_delayed = record.and_then(due).is_some_and(|time| self.delayed.remove(&(time, offset)));
        entry.seen.add(CoverageEvent::DelayedTaken, u64::from(was_delayed));
        entry
            .seen
            .add(CoverageEvent::DelayedSearched, u64::from(was_delayed && delayed > LIMITS.delayed_cached));
        let is_first = !self.histories.contains_key(&offset) && (was_delayed || offset >= self.next);
        entry.holds(NEVER_AGAIN, is_first, offset, || format!("it was finished, and {}", seen()))
    }

    fn check_order(&self, offset: Offset, entry: &Entry<'_>) -> Result<()> {
        let key = |offset| entry.log.record(offset).and_then(|record| record.key.as_ref());
        let Some(own) = key(offset).filter(|_| entry.group.orders_by_key) else { return Ok(()) };
        let mut earlier = self.unfinished.range(..offset);
        let first =
            earlier.find(|(earlier, _)| key(**earlier) == Some(own) && !entry.log.may_lack(**earlier));
        entry
            .holds(KEY_ORDER, first.is_none(), offset, || format!("it is locked before the end of {first:?}"))
    }
}

impl RecordHistory {
    /// The lock of a record ends, and leaves it as `after`.
    pub(super) fn ends_lock(
        &mut self,
        offset: Offset,
        UnfinishedRecord { deliveries, failures, is_suspect, copy, .. }: UnfinishedRecord,
        after: Option<UnfinishedRecord>,
        counts: &mut Counts,
        entry: &mut Entry<'_>,
    ) -> Result<()> {
        let group = entry.group;
        let Moment { term, now_ms, .. } = entry.at;
        let lock = self
            .locks
            .last()
            .copied()
            .ok_or_else(|| Violation::of(COUNTS, format!("{offset} has no lock")))?;
        let backoff_ms = group.backoff_ms(failures + 1);
        let mut reasons = entry.holders.reasons(entry.log.id, offset, &lock, group, backoff_ms, entry.at);
        let seen = format!("{lock:?} ends at {now_ms} with {after:?}, and its reasons are {reasons:?}");
        let death = after.and_then(|after| match after.state {
            RecordState::Dead(failure) => Some(failure),
            RecordState::Locked(_) | RecordState::Waiting(_) => None,
        });
        let is_dead = death.is_some();
        let is_told = matches!(death, Some(Failure::Rejected | Failure::Released));

        // Another job may have killed the worker, unless this record was a suspect already.
        let is_last =
            failures + 1 >= group.failures_max && (is_told || is_suspect || group.failures_max == 1);
        reasons.retain(|(effect, _)| match (effect, after) {
            (Effect::Accepts, _) => after.is_none(),
            (Effect::Rejects, _) => death == Some(Failure::Rejected),
            (Effect::Fails { .. } | Effect::Returns, None) => {
                entry.log.may_lack(offset) && !self.survives_in(copy, entry)
            }
            (Effect::Fails { .. }, Some(after)) => {
                after.failures == failures + 1
                    && death.is_none_or(|death| death != Failure::Rejected && is_last)
            }
            (Effect::Returns, Some(after)) => after.failures == failures && !is_dead,
        });
        entry.holds(
            if after.is_none() { NONE_LOST } else { ONE_HOLDER },
            !reasons.is_empty(),
            offset,
            || seen.clone(),
        )?;

        let is_bounded = is_dead || after.is_none_or(|after| after.failures <= group.failures_max);
        entry.holds(BOUNDS, is_bounded, offset, || seen.clone())?;
        reasons.first().into_iter().for_each(|(_, seen)| entry.seen.note(*seen));

        let is_accepted = reasons.iter().any(|(effect, _)| *effect == Effect::Accepts);
        counts.accepted.add(is_accepted, reasons.iter().any(|(effect, _)| *effect != Effect::Accepts));
        if is_dead {
            let report = entry.holders.reports.get(&(lock.holder, entry.log.id)).filter(|_| is_told).cloned();
            let denial = entry.denial;
            let channels = BTreeSet::new();
            self.deaths.push(Death { deliveries, report, denial, channels, repetitions: 0 });
            entry.seen.add(CoverageEvent::LettersDenied, u64::from(denial.is_some()));
        }

        entry.seen.add(CoverageEvent::AcceptedAtNewLeader, u64::from(is_accepted && term != lock.term));
        let resumes = reasons.iter().map(|(effect, _)| match *effect {
            Effect::Fails { from_ms, pause_ms: pause_ms @ 1.. } => {
                Some(from_ms + entry.times.lowest(from_ms) + pause_ms)
            }
            Effect::Fails { .. } | Effect::Accepts | Effect::Rejects | Effect::Returns => None,
        });
        self.resumes_ms = resumes.min().flatten();
        Ok(())
    }

    /// The record is locked now.
    fn check_delivery(&mut self, offset: Offset, entry: &mut Entry<'_>) -> Result<()> {
        let time = entry.log.record(offset).and_then(due);
        let resumes_ms = self.resumes_ms.take();
        let latest = entry.at.latest;
        entry.holds(NOT_EARLY, time.max(resumes_ms.map(TimestampMs)) <= Some(latest), offset, || {
            format!("it is due at {time:?}, its back-off ends at {resumes_ms:?}, and it is at most {latest}")
        })?;
        entry.seen.add(CoverageEvent::BackedOff, u64::from(resumes_ms.is_some()));
        entry.holds(
            "a queue of committed records delivers no other",
            is_visible(entry, offset),
            offset,
            || format!("its transaction is {:?}", entry.log.outcome(offset)),
        )
    }
}
