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
        if self.weight + (starts.len() - existing().count()) * EMPTY_WEIGHT > QUEUE_WEIGHT_MAX {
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
        if weight > QUEUE_WEIGHT_MAX {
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
