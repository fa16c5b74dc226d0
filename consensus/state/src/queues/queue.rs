//! The state of one work queue: which records of a log the workers of one share group have finished. It
//! includes the *dead letters*, the records that were given up.
//!
//! Workers finish records in any order, so one offset cannot describe their progress. A state for each record
//! of the log would be too large. So a queue stores its position, the first offset that it has not reached,
//! and the unfinished records below that position. Accepted records cost nothing.
//!
//! For example, workers have got the offsets 0 to 9, and have accepted all but 3 and 7. The queue stores the
//! position 10, and the states of 3 and 7.
//!
//! The queue also counts its finished and skipped records. [`Queue::is_balanced`] checks that these counts
//! and the stored records add up to the position, so that no record has vanished.
//!
//! Not here: the limits that the queues of a raft group share (`super::state`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Add, Sub};

use tidelog_engine::seeded;
use tidelog_messages::protocol::FailureReport;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{LogId, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;

use super::command::{
    CHANGED_MAX, DEAD_LETTERS_MAX, DeadLetter, Letter, Outbox, Progress, QueueChange, REPORTS_MAX,
    RecordState, SPANS_MAX, Span, UNFINISHED_MAX, UnfinishedRecord,
};
use super::filters::{FILTERS_MAX, FilterHistory};

/// The weight of an empty queue.
pub(super) const EMPTY_WEIGHT: usize = 4;
/// The weight of an entry in the history of filters.
const FILTER_WEIGHT: usize = 4;
/// The weight of a worker's report.
pub const REPORT_WEIGHT: usize = 16;

/// What queues store. The two parts have separate limits, so dead letters stop no delivery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weight {
    /// One for each unfinished record and each span, 4 for each queue and each filter, and [`REPORT_WEIGHT`] for each report.
    pub unfinished: usize,
    /// One for each dead letter.
    pub dead_letters: usize,
}

impl Weight {
    const fn of([records, spans, reports, dead_letters, filters]: [usize; 5]) -> Self {
        let texts = REPORT_WEIGHT * reports + FILTER_WEIGHT * filters;
        Self { unfinished: EMPTY_WEIGHT + records + spans + texts, dead_letters }
    }
}

impl Add for Weight {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            unfinished: self.unfinished + other.unfinished,
            dead_letters: self.dead_letters + other.dead_letters,
        }
    }
}

impl Sub for Weight {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            unfinished: self.unfinished - other.unfinished,
            dead_letters: self.dead_letters - other.dead_letters,
        }
    }
}

/// The state of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The entry that changed it last. 0 if it is not stored.
    pub revision: RaftIndex,
    /// Its position.
    pub progress: Progress,
    /// Where its delayed records are, by first offset.
    pub spans: BTreeMap<Offset, Span>,
    /// Its producer of dead letters, once it has had one.
    pub outbox: Option<Outbox>,
    /// The records that are given up, and that an operator can retry.
    pub dead_letters: BTreeMap<Offset, DeadLetter>,
    /// What workers have reported of the dead records, until their letters are written.
    pub reports: BTreeMap<Offset, FailureReport>,
    /// Which records it has skipped.
    pub filters: FilterHistory,
    records: BTreeMap<Offset, UnfinishedRecord>,
    /// Derived from `records`.
    counts: RecordCounts,
}

/// Numbers of a queue's unfinished records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Those that a worker has.
    pub locked: usize,
    /// Those that wait for their dead letter.
    pub dead: usize,
    /// Those that have failed, and wait for a smaller batch.
    pub retries: usize,
    /// Those that wait to be delivered alone, or are.
    pub alone: usize,
}

impl RecordCounts {
    fn of(&mut self, record: UnfinishedRecord) -> impl Iterator<Item = &mut usize> {
        let of_state = match record.state {
            RecordState::Locked(_) => Some(&mut self.locked),
            RecordState::Dead(_) => Some(&mut self.dead),
            RecordState::Waiting(_) => record.batch_max.map(|_| &mut self.retries),
        };
        of_state.into_iter().chain((record.batch_max == Some(1)).then_some(&mut self.alone))
    }
}

impl Queue {
    /// A queue that begins at `start`, and is not stored.
    #[must_use]
    pub fn at(start: Offset, time: TimestampMs) -> Self {
        Self {
            revision: RaftIndex::ZERO,
            progress: Progress::at(start, time),
            spans: BTreeMap::new(),
            outbox: None,
            dead_letters: BTreeMap::new(),
            reports: BTreeMap::new(),
            filters: FilterHistory::default(),
            records: BTreeMap::new(),
            counts: RecordCounts::default(),
        }
    }

    /// Its unfinished records, without the delayed ones.
    #[must_use]
    pub const fn records(&self) -> &BTreeMap<Offset, UnfinishedRecord> {
        &self.records
    }

    /// How many of them are in each state.
    #[must_use]
    pub const fn counts(&self) -> RecordCounts {
        self.counts
    }

    /// No record below this offset is unfinished.
    #[must_use]
    pub fn start(&self) -> Offset {
        let firsts = self.records.keys().next().into_iter().chain(self.spans.keys().next());
        firsts.copied().fold(self.progress.next, Offset::min)
    }

    /// Changes a record, or with `None` finishes it. Returns its earlier state.
    pub fn set(&mut self, offset: Offset, record: Option<UnfinishedRecord>) -> Option<UnfinishedRecord> {
        let before = match record {
            Some(record) => self.records.insert(offset, record),
            None => self.records.remove(&offset),
        };
        before.into_iter().for_each(|before| self.counts.of(before).for_each(|count| *count -= 1));
        record.into_iter().for_each(|record| self.counts.of(record).for_each(|count| *count += 1));
        debug_assert!(
            self.counts.locked + self.counts.dead + self.counts.retries <= self.records.len(),
            "an unfinished record is in one state"
        );
        self.reports.remove(&offset);
        before
    }

    /// Its dead letters and retried records whose letters have the whole record.
    pub fn copies(&self) -> impl Iterator<Item = (Offset, Letter)> {
        let dead = self.dead_letters.iter().map(|(offset, dead)| (*offset, dead.copy()));
        let retried = self.records.iter().map(|(offset, record)| (*offset, record.copy));
        dead.chain(retried).filter_map(|(offset, letter)| Some((offset, letter?)))
    }

    /// The number of its delayed records.
    #[must_use]
    pub fn delayed(&self) -> u64 {
        self.spans.values().map(|span| span.count).fold(0, u64::saturating_add)
    }

    /// Whether each offset that it has reached is in exactly one of the places that [`Progress`] names.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        let Progress { next, accepted, discarded, removed, skipped, filtered, .. } = self.progress;
        [accepted, discarded, removed, skipped, filtered].into_iter().try_fold(self.kept(), u64::checked_add)
            == Some(next.get())
    }

    /// The offsets for which it stores more than a count.
    fn kept(&self) -> u64 {
        self.delayed().saturating_add(wide(self.records.len() + self.dead_letters.len()))
    }

    /// Forgets the offsets from `end` on, because its log has lost them. Its counts become estimates then.
    pub fn truncate(&mut self, end: Offset) {
        self.progress.source_lost_to = self.progress.source_lost_to.min(end);
        let end = end.min(self.progress.next);
        let lost: Vec<Offset> = self.records.range(end..).map(|(offset, _)| *offset).collect();
        lost.into_iter().for_each(|offset| _ = self.set(offset, None));
        self.dead_letters.split_off(&end);
        self.spans.split_off(&end);
        self.filters.applied.split_off(&end);
        for (start, span) in &mut self.spans {
            span.end = span.end.min(end);
            span.count = span.count.min(span.end.get().saturating_sub(start.get()));
        }

        let mut left = end.get().saturating_sub(self.kept());
        let Progress { next, unseen, accepted, discarded, removed, skipped, filtered, .. } =
            &mut self.progress;
        for count in [&mut *skipped, removed, discarded, filtered, accepted] {
            *count = left.min(*count);
            left -= *count;
        }

        *next = end;
        *skipped += left;
        *unseen = (unseen.0.min(end), unseen.1.min(end));
        debug_assert!(
            self.kept() > end.get() || self.is_balanced(),
            "each offset that is left is in exactly one place"
        );
    }

    /// The queue for another cluster. Its locks end without a failure. `log_here` names the copy of a log with letters.
    #[must_use]
    pub fn restored(mut self, log_here: impl Fn(LogId) -> Option<LogId>) -> Self {
        let here = |letter: Option<Letter>| letter.and_then(|(log, offset)| Some((log_here(log)?, offset)));
        let reports = std::mem::take(&mut self.reports);
        for (offset, mut record) in self.records.clone() {
            if matches!(record.state, RecordState::Locked(_)) {
                record.state = RecordState::Waiting(TimestampMs::ZERO);
                self.progress.wake = TimestampMs::ZERO;
            }
            self.set(offset, Some(UnfinishedRecord { copy: here(record.copy), ..record }));
        }

        for dead in self.dead_letters.values_mut() {
            dead.letter = here(dead.letter);
            dead.has_copy &= dead.letter.is_some();
        }
        self.progress.is_used = false;
        Self { revision: RaftIndex::ZERO, outbox: None, reports, ..self }
    }

    /// The change that makes this queue from nothing.
    #[must_use]
    pub fn into_change(self) -> QueueChange {
        QueueChange {
            revision: RaftIndex::ZERO,
            progress: self.progress,
            records: self
                .records
                .into_iter()
                .map(|(offset, record)| (offset..offset.plus(1), Some(record)))
                .collect(),
            spans: self.spans.into_iter().map(|(start, span)| (start, Some(span))).collect(),
            outbox: self.outbox,
            dead_letters: self.dead_letters.into_iter().map(|(offset, dead)| (offset, Some(dead))).collect(),
            reports: self.reports,
            filters: Some(self.filters),
        }
    }

    /// Its part of the limits of its raft group.
    #[must_use]
    pub fn weight(&self) -> Weight {
        let Self { records, spans, reports, dead_letters, filters, .. } = self;
        Weight::of([records.len(), spans.len(), reports.len(), dead_letters.len(), filters.applied.len()])
    }

    /// The weight after `change`. `None` if it breaks a rule of a queue whose log ends at `end`.
    pub(super) fn weight_after(&self, change: &QueueChange, end: Offset) -> Option<Weight> {
        let mut reports = self.reports.len();
        let next = change.progress.next;
        let mut records = self.records.len();
        let mut changed = 0;
        let mut from = Offset::ZERO;

        for (range, record) in &change.records {
            if range.start < from || range.is_empty() || range.end > next {
                return None;
            }

            let count = usize::try_from(range.end.get() - range.start.get()).ok()?;
            changed = count.checked_add(changed).filter(|changed| *changed <= CHANGED_MAX)?;
            records = records + record.map_or(0, |_| count) - self.records.range(range.clone()).count();
            reports -= self.reports.range(range.clone()).count();
            from = range.end;
        }

        let is_dead = |offset: &Offset| {
            let place = change.records.partition_point(|(range, _)| range.end <= *offset);
            matches!(change.records.get(place), Some((range, Some(UnfinishedRecord { state: RecordState::Dead(_), .. })))
                if range.contains(offset))
        };
        let is_valid = (self.progress.next..=end).contains(&next)
            && change.progress.mark >= self.progress.mark
            && change.reports.keys().all(is_dead)
            && change.dead_letters.keys().all(|offset| *offset < next);
        let spans = len_after(&self.spans, &change.spans);
        let dead = len_after(&self.dead_letters, &change.dead_letters);
        let filters = change.filters.as_ref().unwrap_or(&self.filters).applied.len();
        let sizes = [records, spans, reports + change.reports.len(), dead, filters];
        let limits = [UNFINISHED_MAX, SPANS_MAX, REPORTS_MAX, DEAD_LETTERS_MAX, FILTERS_MAX];
        (is_valid && sizes.into_iter().zip(limits).all(|(size, max)| size <= max)).then(|| Weight::of(sizes))
    }

    pub(super) fn change(&mut self, at: RaftIndex, change: QueueChange) {
        debug_assert!(change.progress.next >= self.progress.next, "a change never moves a queue back");
        debug_assert!(
            change.progress.mark >= self.progress.mark,
            "a queue takes delayed records in ascending order"
        );

        self.revision = at;
        self.progress = change.progress;
        for (range, record) in change.records {
            for offset in range.start.get()..range.end.get() {
                self.set(Offset(offset), record);
            }
        }

        debug_assert!(
            self.records.last_key_value().is_none_or(|(last, _)| *last < self.progress.next),
            "the queue has reached each unfinished record"
        );
        update(&mut self.spans, change.spans);
        update(&mut self.dead_letters, change.dead_letters);
        self.reports.extend(change.reports);
        self.outbox = change.outbox.or(self.outbox.take());
        if let Some(filters) = change.filters {
            self.filters = filters;
        }
    }
}

fn len_after<T>(known: &BTreeMap<Offset, T>, changes: &BTreeMap<Offset, Option<T>>) -> usize {
    changes.values().flatten().count() + known.len()
        - changes.keys().filter(|key| known.contains_key(key)).count()
}

fn update<T>(known: &mut BTreeMap<Offset, T>, changes: BTreeMap<Offset, Option<T>>) {
    for (key, value) in changes {
        match value {
            Some(value) => known.insert(key, value),
            None => known.remove(&key),
        };
    }
}

impl Field for Queue {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.revision).put(&self.progress).map(&self.spans, SPANS_MAX).put(&self.outbox);
        let mut records = Cow::Borrowed(&self.records);
        if seeded!(CheckpointWithoutWaiting) {
            records.to_mut().retain(|_, record| !matches!(record.state, RecordState::Waiting(_)));
        }
        out.map(&*records, UNFINISHED_MAX).map(&self.dead_letters, DEAD_LETTERS_MAX);
        out.map(&self.reports, REPORTS_MAX).put(&self.filters);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let mut queue = Self::at(Offset::ZERO, TimestampMs::ZERO);
        queue.revision = from.get("revision")?;
        queue.progress = from.get("progress")?;
        queue.spans = from.map("spans", SPANS_MAX)?;
        queue.outbox = from.get("outbox")?;

        for (offset, record) in from.map("records", UNFINISHED_MAX)? {
            if offset >= queue.progress.next {
                return Err(MalformedField {
                    field: "records",
                    problem: "an offset that the queue has not reached",
                });
            }
            queue.set(offset, Some(record));
        }

        queue.dead_letters = from.map("dead letters", DEAD_LETTERS_MAX)?;
        queue.reports = from.map("reports", REPORTS_MAX)?;
        queue.filters = from.get("filters")?;
        Ok(queue)
    }
}
