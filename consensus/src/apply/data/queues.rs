//! The work queues of a data group's logs.
//!
//! A queue is a position with holes: the first offset that it has not reached, and the unfinished records below that.
//! Finished records cost nothing. The leader decides every change. Apply reads no record, setting or clock, and checks
//! only that the change was decided for the current state and keeps the limits.
//!
//! Not here: the decisions (`tidelog-broker`), and which queues should exist ([`crate::apply::catalogue`]).

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{LogId, Offset, ProducerId, QueueId, RaftIndex, TimestampMs};

use crate::entry::queues::{
    CHANGED_MAX, Outbox, Progress, QueueChange, QueueCommand, QueueKey, RecordState, SPANS_MAX, Span,
    UNFINISHED_MAX, Unfinished,
};
use crate::outcome::{Outcome, QueueRefusal};

/// The limit of [`Queues::weight`]. A unit needs about 64 bytes of memory and 24 in a checkpoint.
pub const QUEUE_WEIGHT_MAX: usize = 1 << 20;
/// The weight of an empty queue.
const EMPTY_WEIGHT: usize = 4;
/// No subscription opens more queues in one raft group. Those of later logs may be as many again. So half of the weight
/// remains for records.
const OPENED_MAX: usize = QUEUE_WEIGHT_MAX / EMPTY_WEIGHT / 4;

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
    records: BTreeMap<Offset, Unfinished>,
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
    /// Those that wait to be delivered alone.
    pub suspects: usize,
}

impl RecordCounts {
    const fn of(&mut self, record: Unfinished) -> Option<&mut usize> {
        match record.state {
            RecordState::Locked(_) => Some(&mut self.locked),
            RecordState::Dead(_) => Some(&mut self.dead),
            RecordState::Waiting(_) if record.is_suspect => Some(&mut self.suspects),
            RecordState::Waiting(_) => None,
        }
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
            records: BTreeMap::new(),
            counts: RecordCounts::default(),
        }
    }

    /// Its unfinished records, without the delayed ones.
    #[must_use]
    pub const fn records(&self) -> &BTreeMap<Offset, Unfinished> {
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
    pub fn set(&mut self, offset: Offset, record: Option<Unfinished>) -> Option<Unfinished> {
        let before = match record {
            Some(record) => self.records.insert(offset, record),
            None => self.records.remove(&offset),
        };
        if let Some(count) = before.and_then(|before| self.counts.of(before)) {
            *count -= 1;
        }
        if let Some(count) = record.and_then(|record| self.counts.of(record)) {
            *count += 1;
        }
        before
    }

    /// Its part of [`QUEUE_WEIGHT_MAX`].
    #[must_use]
    pub fn weight(&self) -> usize {
        EMPTY_WEIGHT + self.records.len() + self.spans.len()
    }

    /// The weight after `change`. `None` if it breaks a rule of a queue whose log ends at `end`.
    fn weight_after(&self, change: &QueueChange, end: Offset) -> Option<usize> {
        let (next, mut records, mut changed, mut from) =
            (change.progress.next, self.records.len(), 0, Offset::ZERO);
        for (range, record) in &change.records {
            if range.start < from || range.is_empty() || range.end > next {
                return None;
            }
            let count = usize::try_from(range.end.get() - range.start.get()).ok()?;
            changed = count.checked_add(changed).filter(|changed| *changed <= CHANGED_MAX)?;
            records = records + record.map_or(0, |_| count) - self.records.range(range.clone()).count();
            from = range.end;
        }
        let mut spans = self.spans.len();
        for (start, span) in &change.spans {
            spans = spans + usize::from(span.is_some()) - usize::from(self.spans.contains_key(start));
        }
        let is_valid =
            (self.progress.next..=end).contains(&next) && change.progress.mark >= self.progress.mark;
        (is_valid && records <= UNFINISHED_MAX && spans <= SPANS_MAX)
            .then_some(EMPTY_WEIGHT + records + spans)
    }

    fn change(&mut self, at: RaftIndex, change: QueueChange) {
        (self.revision, self.progress) = (at, change.progress);
        for (range, record) in change.records {
            for offset in range.start.get()..range.end.get() {
                self.set(Offset(offset), record);
            }
        }
        for (start, span) in change.spans {
            match span {
                Some(span) => self.spans.insert(start, span),
                None => self.spans.remove(&start),
            };
        }
        self.outbox = change.outbox.or(self.outbox.take());
    }
}

impl Field for Queue {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.revision).put(&self.progress).map(&self.spans, SPANS_MAX).put(&self.outbox);
        #[cfg(feature = "defects")]
        if crate::defects::plays(crate::defects::Defect::CheckpointWithoutWaiting) {
            let mut records = self.records.clone();
            records.retain(|_, record| !matches!(record.state, RecordState::Waiting(_)));
            out.map(&records, UNFINISHED_MAX);
            return;
        }
        out.map(&self.records, UNFINISHED_MAX);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let mut queue = Self::at(Offset::ZERO, TimestampMs::ZERO);
        (queue.revision, queue.progress) = (from.get("revision")?, from.get("progress")?);
        (queue.spans, queue.outbox) = (from.map("spans", SPANS_MAX)?, from.get("outbox")?);
        for (offset, record) in from.map("records", UNFINISHED_MAX)? {
            if offset >= queue.progress.next {
                return Err(MalformedField {
                    field: "records",
                    problem: "an offset that the queue has not reached",
                });
            }
            queue.set(offset, Some(record));
        }
        Ok(queue)
    }
}

/// All queues of one raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    all: BTreeMap<QueueKey, Queue>,
    /// Derived from `all`.
    weight: usize,
}

impl Queues {
    /// The queues.
    #[must_use]
    pub const fn all(&self) -> &BTreeMap<QueueKey, Queue> {
        &self.all
    }

    /// The sum of their weights: one for each unfinished record and each span, and four for each queue.
    #[must_use]
    pub const fn weight(&self) -> usize {
        self.weight
    }

    /// Applies the command of the entry `at`. `end_of` returns the end of a log, if that is open.
    pub(super) fn apply(
        &mut self,
        at: RaftIndex,
        command: QueueCommand,
        end_of: impl Fn(LogId) -> Option<Offset>,
    ) -> Outcome {
        let applied = match command {
            QueueCommand::Open { queue, starts, replaces, time } => {
                // A log that is not open gets no queue. One that opens later begins at its first record.
                let starts =
                    starts.into_iter().filter_map(|(log, start)| Some((log, start.min(end_of(log)?))));
                self.open((at, time), queue, starts.collect(), replaces)
            }
            QueueCommand::Change { key, change } => self.change(at, key, *change, end_of(key.log)),
            QueueCommand::Delete { keys } => {
                keys.into_iter().for_each(|key| self.put(key, None));
                Ok(())
            }
        };
        applied.map_or_else(Outcome::from, |()| Outcome::QueuesChanged { revision: at })
    }

    fn open(
        &mut self,
        (at, time): (RaftIndex, TimestampMs),
        queue: QueueId,
        starts: BTreeMap<LogId, Offset>,
        replaces: bool,
    ) -> Result<(), QueueRefusal> {
        let existing = || starts.keys().filter_map(|&log| self.all.get(&QueueKey { log, queue }));
        if replaces && existing().any(|known| known.counts.locked + known.counts.dead > 0) {
            return Err(QueueRefusal::InUse);
        }
        let new = starts.len() - existing().count();
        if new > 0
            && (self.all.len() + new > OPENED_MAX || self.weight + new * EMPTY_WEIGHT > QUEUE_WEIGHT_MAX)
        {
            return Err(QueueRefusal::Full);
        }
        for (log, start) in starts {
            let key = QueueKey { log, queue };
            if replaces || !self.all.contains_key(&key) {
                self.put(key, Some(Queue { revision: at, ..Queue::at(start, time) }));
            }
        }
        Ok(())
    }

    fn change(
        &mut self,
        at: RaftIndex,
        key: QueueKey,
        change: QueueChange,
        end: Option<Offset>,
    ) -> Result<(), QueueRefusal> {
        let (known, new) = (self.all.get(&key), Queue::at(Offset::ZERO, TimestampMs::ZERO));
        let is_current = known.unwrap_or(&new).revision == change.revision;
        #[cfg(feature = "defects")]
        let is_current = is_current || crate::defects::plays(crate::defects::Defect::IgnoreRevision);
        let end = end.filter(|_| is_current).ok_or(QueueRefusal::Stale)?;
        let after = known.unwrap_or(&new).weight_after(&change, end).ok_or(QueueRefusal::Invalid)?;
        let weight = self.weight - known.map_or(0, Queue::weight) + after;
        if weight > QUEUE_WEIGHT_MAX || known.is_none() && self.all.len() >= 2 * OPENED_MAX {
            return Err(QueueRefusal::Full);
        }
        self.weight = weight;
        self.all.entry(key).or_insert(new).change(at, change);
        Ok(())
    }

    fn put(&mut self, key: QueueKey, queue: Option<Queue>) {
        self.weight += queue.as_ref().map_or(0, Queue::weight);
        let before = match queue {
            Some(queue) => self.all.insert(key, queue),
            None => self.all.remove(&key),
        };
        self.weight -= before.as_ref().map_or(0, Queue::weight);
    }

    /// Removes the queues of all logs for which `kept` is false.
    pub(in crate::apply) fn retain(&mut self, kept: impl Fn(LogId) -> bool) {
        self.all.retain(|key, _| kept(key.log));
        self.weight = self.all.values().map(Queue::weight).sum();
    }

    /// Continues after an unsafe recovery, which may have lost entries and the ends of logs.
    ///
    /// A lost entry may have used the next sequence numbers for dead letters, and the target would take other letters for
    /// their repetition. So the next batch gets a new producer. It may repeat letters, but hides none.
    pub(in crate::apply) fn continue_after_loss(&mut self, end_of: impl Fn(LogId) -> Option<Offset>) {
        for (key, queue) in &mut self.all {
            let end = end_of(key.log).unwrap_or(queue.progress.next).min(queue.progress.next);
            let lost: Vec<Offset> = queue.records.range(end..).map(|(offset, _)| *offset).collect();
            for offset in lost {
                queue.set(offset, None);
            }
            queue.progress.next = end;
            queue.spans.retain(|start, _| *start < end);
            queue.spans.values_mut().for_each(|span| span.end = span.end.min(end));
            if let Some(outbox) = &mut queue.outbox {
                (outbox.producer, outbox.offsets) = (ProducerId::ZERO, Vec::new());
            }
        }
        self.retain(|_| true);
    }
}

impl Field for Queues {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.all, QUEUE_WEIGHT_MAX / EMPTY_WEIGHT);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let all: BTreeMap<QueueKey, Queue> = from.map(field, QUEUE_WEIGHT_MAX / EMPTY_WEIGHT)?;
        Ok(Self { weight: all.values().map(Queue::weight).sum(), all })
    }
}

/// The queues of one raft group. Clones share them. Only apply changes them.
#[derive(Clone, Debug, Default)]
pub struct SharedQueues(Arc<RwLock<Queues>>);

impl SharedQueues {
    pub(super) fn new(queues: Queues) -> Self {
        Self(Arc::new(RwLock::new(queues)))
    }

    /// Returns what `read` returns for the current state. Apply waits meanwhile, so `read` must be quick.
    pub fn read<T>(&self, read: impl FnOnce(&Queues) -> T) -> T {
        read(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Queues) -> T) -> T {
        change(&mut self.0.write().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
    use crate::apply::data::encoding::DataState;
    use crate::entry::queues::{Failure, Holder};

    const KEY: QueueKey =
        QueueKey { log: LogId { generation: Generation(4), partition: Partition(1) }, queue: QueueId(6) };
    const TIME: TimestampMs = TimestampMs(1_000);
    const LOCKED: RecordState = RecordState::Locked(Holder::Session(77));

    /// Applies a command as the entry `index`, in a log that ends at offset 100,000.
    fn apply(queues: &mut Queues, index: u64, command: QueueCommand) -> Outcome {
        queues.apply(RaftIndex(index), command, |_| Some(Offset(100_000)))
    }

    fn open(start: u64, replaces: bool) -> QueueCommand {
        QueueCommand::Open { queue: KEY.queue, starts: vec![(KEY.log, Offset(start))], replaces, time: TIME }
    }

    /// Gives the records below `next`, from `from` on, this state.
    fn change(revision: u64, (from, next): (u64, u64), state: Option<RecordState>) -> QueueCommand {
        let record = state.map(|state| Unfinished { state, deliveries: 1, failures: 0, is_suspect: false });
        let (progress, records) =
            (Progress::at(Offset(next), TIME), vec![(Offset(from)..Offset(next), record)]);
        let change = QueueChange {
            revision: RaftIndex(revision),
            progress,
            records,
            spans: BTreeMap::new(),
            outbox: None,
        };
        QueueCommand::Change { key: KEY, change: Box::new(change) }
    }

    #[test]
    fn a_change_for_another_state_or_beyond_a_limit_changes_nothing() {
        let mut queues = Queues::default();
        apply(&mut queues, 1, open(10, false));
        apply(&mut queues, 2, change(1, (10, 12), Some(LOCKED)));
        let before = queues.clone();
        let refused = [
            (change(1, (10, 12), None), QueueRefusal::Stale),
            (change(0, (0, 12), None), QueueRefusal::Stale),
            (change(2, (10, 11), None), QueueRefusal::Invalid),
            (change(2, (100_000, 100_001), Some(LOCKED)), QueueRefusal::Invalid),
            (change(2, (12, 12 + 65_535), Some(LOCKED)), QueueRefusal::Invalid),
            (open(0, true), QueueRefusal::InUse),
        ];
        for (command, refusal) in refused {
            assert_eq!(apply(&mut queues, 3, command), refusal.into());
            assert_eq!(queues, before);
        }
        apply(&mut queues, 3, open(50, false));
        assert_eq!(queues, before, "a repeated opening moves no queue");
        apply(&mut queues, 4, change(2, (10, 12), None));
        assert_eq!((queues.all[&KEY].start(), queues.weight()), (Offset(12), EMPTY_WEIGHT));
    }

    /// Regression: a hundred subscriptions to a wide channel left no space for any record of any queue.
    #[test]
    fn empty_queues_leave_space_for_records() {
        let mut queues = Queues::default();
        let starts: Vec<_> =
            (0..4096).map(|number| (LogId { partition: Partition(number), ..KEY.log }, Offset(0))).collect();
        let open = |queue| QueueCommand::Open {
            queue: QueueId(queue),
            starts: starts.clone(),
            replaces: false,
            time: TIME,
        };
        assert!((0..100).any(|queue| apply(&mut queues, 1, open(queue)) == QueueRefusal::Full.into()));
        assert_eq!(queues.weight(), QUEUE_WEIGHT_MAX / 4);
    }

    fn with_dead_records() -> Queues {
        let mut queues = Queues::default();
        apply(&mut queues, 2, change(0, (10, 12), Some(RecordState::Dead(Failure::Rejected))));
        let outbox =
            Outbox { target: KEY.log, producer: ProducerId(8), sequence: 9, offsets: vec![Offset(10)] };
        queues.all.get_mut(&KEY).unwrap().outbox = Some(outbox);
        queues
    }

    /// New records get the lost offsets, and the target of dead letters may know later sequence numbers.
    #[test]
    fn after_a_loss_a_queue_skips_no_new_record_and_hides_no_letter() {
        let mut queues = with_dead_records();
        queues.continue_after_loss(|_| Some(Offset(11)));
        let queue = &queues.all[&KEY];
        assert_eq!((queue.progress.next, queue.counts().dead), (Offset(11), 1));
        assert_eq!(
            queue.outbox.as_ref().map(|outbox| (outbox.producer, outbox.offsets.len())),
            Some((ProducerId::ZERO, 0))
        );
    }

    #[test]
    fn the_bytes_of_queues_in_a_checkpoint_never_change() {
        let (queues, golden) = (with_dead_records(), include_bytes!("../../../testdata/format-2/queues.bin"));
        let state = DataState { queues, ..DataState::default() };
        let bytes = state.encode();
        assert!(bytes.starts_with(&[3, 0]) && bytes.ends_with(golden));
        assert_eq!(DataState::decode(&bytes), Ok(state));
    }
}
