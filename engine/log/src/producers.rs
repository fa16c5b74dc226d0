//! The idempotent producers of one log, as in Kafka's KIP-98.
//!
//! A producer that gets no answer sends its batch again, and the log must not store the batch twice. So a
//! producer numbers its records with sequences, and this table remembers its last batches. For example, after
//! a batch with the sequences 0 to 4, the same batch again is a duplicate. A batch from sequence 5 on is new,
//! and a batch from sequence 7 on is out of order. Every replica comes to the same result.
//!
//! The table is a pure state machine without clock, log or I/O. For each committed batch, a replica calls
//! [`ProducerTable::check`], appends the batch if it is new, and calls [`ProducerTable::record`]. Checkpoints
//! and snapshots contain the table. It is never rebuilt from segments, since retention may remove a segment
//! before or after a producer expires.
//!
//! 1. For each producer the table keeps the epoch and the last [`BATCHES_KEPT`] batches.
//! 2. A batch with the epoch and the exact sequences of a kept batch is a duplicate and is answered with the
//!    old offsets. A batch that follows the last batch is new. Any other batch is out of order.
//! 3. A batch with a lower producer epoch is refused, because a newer instance of its producer has taken
//!    over. A higher epoch must begin at sequence 0 and clears the kept batches.
//! 4. An unknown producer must begin at sequence 0. Otherwise its second batch could be stored although a
//!    node has refused its first batch. The client would take that acknowledgement as proof that the first
//!    batch is stored too.
//! 5. If the table has [`PRODUCERS_MAX`] producers, the producer with the oldest append time is evicted.
//!    Append times are part of the log, so all replicas evict the same producer. A producer with an open
//!    transaction stays. A caller with its own rule of eviction uses [`ProducerTable::add`].
//! 6. The table keeps the highest id that it has evicted or expired. Ids rise, so a producer with a higher id
//!    is certainly new. A producer with a lower id may have been forgotten in the middle of its sequence
//!    ([`ProducerTable::may_have_forgotten`]).
//!
//! Not here: a retry of a batch that is still in flight. The leader handles that before it proposes the
//! batch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_wire::batch::Batch;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Chain, Offset, ProducerId, TimestampMs};

/// Batches kept for each producer: the limit of batches that a client may have in flight.
pub const BATCHES_KEPT: usize = 5;

/// Limit of producers in the table that a checkpoint stores with a log.
pub const PRODUCERS_MAX: usize = 8192;

/// Sequences wrap around at this value.
const SEQUENCES: i64 = 1 << 31;

/// An appended batch, with the values that were returned to the producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordedBatch {
    /// Sequence of the first record.
    pub first_sequence: i32,
    /// Sequence of the last record.
    pub last_sequence: i32,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record.
    pub last_offset: Offset,
    /// Chain up to and including the batch.
    pub chain: Chain,
    /// Append time, from the leader's clock.
    pub append_time: TimestampMs,
}

encode_struct!(RecordedBatch { first_sequence, last_sequence, base_offset, last_offset, chain, append_time });

/// The producer fields of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// Producer id.
    pub id: ProducerId,
    /// Producer epoch.
    pub epoch: i16,
    /// Sequence of the first record.
    pub first_sequence: i32,
    /// Number of records, at least 1.
    pub count: u32,
}

impl ProducerStamp {
    /// The producer fields of `batch`. `None` if its producer is not idempotent.
    #[must_use]
    pub fn of(batch: &Batch) -> Option<Self> {
        let claim = batch.producer()?;
        Some(Self {
            id: claim.id,
            epoch: claim.epoch,
            first_sequence: claim.first_sequence,
            count: batch.count(),
        })
    }

    /// Sequence of the last record. Sequences wrap from 2^31 - 1 to 0.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        let sum = (i64::from(self.first_sequence) + i64::from(self.count) - 1).rem_euclid(SEQUENCES);
        i32::try_from(sum).unwrap_or(0)
    }

    /// Whether this batch is the next one of the same producer after the batch `before`. Then it is
    /// new as soon as `before` is in the log.
    #[must_use]
    pub fn follows(&self, before: &Self) -> bool {
        (self.id, self.epoch) == (before.id, before.epoch)
            && self.first_sequence == following(before.last_sequence())
    }
}

/// Where and when a batch was appended.
#[derive(Clone, Copy, Debug)]
pub struct BatchLocation {
    /// The offset of its first record.
    pub base_offset: Offset,
    /// The chain of the log after it.
    pub chain: Chain,
    /// The append time of its frame.
    pub append_time: TimestampMs,
}

/// The decision about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch is new: append it, then record it.
    Append,
    /// The batch is already in the log: answer with these values.
    Duplicate(RecordedBatch),
    /// The batch neither follows the last one nor repeats a kept one.
    OutOfOrder {
        /// The next sequence.
        expected: i32,
    },
    /// The table does not have the producer, and the batch does not begin at sequence 0.
    Unknown,
    /// The producer has already written with a higher epoch.
    Fenced {
        /// The current epoch.
        current: i16,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Producer {
    epoch: i16,
    /// Oldest first; 1..=[`BATCHES_KEPT`] entries.
    batches: Vec<RecordedBatch>,
}

impl Producer {
    fn last(&self) -> Option<&RecordedBatch> {
        self.batches.last()
    }

    fn last_time(&self) -> TimestampMs {
        self.last().map_or(TimestampMs(i64::MIN), |batch| batch.append_time)
    }
}

/// The producers of one log. Copy-on-write: a clone for a checkpoint is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerTable {
    producers: Arc<BTreeMap<ProducerId, Producer>>,
    /// The same producers in the order of eviction: by the append time of their last batch, then by id.
    by_silence: Arc<BTreeSet<(TimestampMs, ProducerId)>>,
    /// The highest id of a producer that was removed.
    forgotten_to: Option<ProducerId>,
}

impl ProducerTable {
    /// An empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty table for a log whose table was lost. Any producer may have written to the log.
    #[must_use]
    pub fn after_loss() -> Self {
        Self { forgotten_to: Some(ProducerId(i64::MAX)), ..Self::default() }
    }

    /// Notes that the log has lost records. Any producer may have written them.
    pub const fn note_loss(&mut self) {
        self.forgotten_to = Some(ProducerId(i64::MAX));
    }

    /// Whether the table may have had this producer and removed it.
    #[must_use]
    pub fn may_have_forgotten(&self, id: ProducerId) -> bool {
        Some(id) <= self.forgotten_to
    }

    /// Number of producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether the table has no producer.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// Whether the table has this producer.
    #[must_use]
    pub fn contains(&self, id: ProducerId) -> bool {
        self.producers.contains_key(&id)
    }

    /// The offset of the last record of a producer.
    #[must_use]
    pub fn last_offset(&self, id: ProducerId) -> Option<Offset> {
        Some(self.producers.get(&id)?.last()?.last_offset)
    }

    /// Each producer with its epoch and its last batch, by id.
    pub fn last_batches(&self) -> impl Iterator<Item = (ProducerId, i16, RecordedBatch)> {
        self.producers.iter().filter_map(|(id, producer)| Some((*id, producer.epoch, *producer.last()?)))
    }

    /// Decides about a batch without changing the table.
    #[must_use]
    pub fn check(&self, stamp: &ProducerStamp) -> SequenceCheck {
        let known = self.producers.get(&stamp.id).and_then(|producer| Some((producer, producer.last()?)));
        let Some((producer, last)) = known else {
            return if stamp.first_sequence == 0 { SequenceCheck::Append } else { SequenceCheck::Unknown };
        };
        if stamp.epoch < producer.epoch {
            return SequenceCheck::Fenced { current: producer.epoch };
        }
        if stamp.epoch > producer.epoch {
            return if stamp.first_sequence == 0 {
                SequenceCheck::Append
            } else {
                SequenceCheck::OutOfOrder { expected: 0 }
            };
        }

        let last_sequence = stamp.last_sequence();
        let same = producer
            .batches
            .iter()
            .find(|kept| kept.first_sequence == stamp.first_sequence && kept.last_sequence == last_sequence);
        if let Some(kept) = same {
            return SequenceCheck::Duplicate(*kept);
        }

        let expected = following(last.last_sequence);
        if stamp.first_sequence == expected {
            SequenceCheck::Append
        } else {
            SequenceCheck::OutOfOrder { expected }
        }
    }

    /// Records a batch that was appended after [`ProducerTable::check`] returned
    /// [`SequenceCheck::Append`], or the batch with which a forgotten producer resumes.
    pub fn record(
        &mut self,
        stamp: &ProducerStamp,
        base_offset: Offset,
        chain: Chain,
        append_time: TimestampMs,
    ) {
        self.record_keeping(stamp, BatchLocation { base_offset, chain, append_time }, |_| false);
    }

    /// As [`ProducerTable::record`], but evicts no producer that `stays`. Those must be fewer than [`PRODUCERS_MAX`].
    pub fn record_keeping(
        &mut self,
        stamp: &ProducerStamp,
        stored: BatchLocation,
        stays: impl Fn(ProducerId) -> bool,
    ) {
        if self.producers.len() >= PRODUCERS_MAX
            && !self.contains(stamp.id)
            && let Some(silent) = self.most_silent(stays)
        {
            self.forget(silent);
        }
        self.add(stamp, stored);
    }

    /// As [`ProducerTable::record`], but evicts no producer. The caller limits the size of the table.
    pub fn add(
        &mut self,
        stamp: &ProducerStamp,
        BatchLocation { base_offset, chain, append_time }: BatchLocation,
    ) {
        let batch = RecordedBatch {
            first_sequence: stamp.first_sequence,
            last_sequence: stamp.last_sequence(),
            base_offset,
            last_offset: base_offset.plus(u64::from(stamp.count.saturating_sub(1))),
            chain,
            append_time,
        };
        self.push(stamp.id, stamp.epoch, batch);
    }

    /// Adds the batches that `other` has of a producer, as far as they come after those in this table.
    pub fn catch_up(&mut self, id: ProducerId, other: &Self) {
        let Some(producer) = other.producers.get(&id) else { return };
        let known = self.producers.get(&id).and_then(Producer::last).map(|last| last.last_offset);
        for batch in producer.batches.iter().filter(|batch| Some(batch.last_offset) > known) {
            self.push(id, producer.epoch, *batch);
        }
    }

    fn push(&mut self, id: ProducerId, epoch: i16, batch: RecordedBatch) {
        let producer = Arc::make_mut(&mut self.producers)
            .entry(id)
            .or_insert_with(|| Producer { epoch, batches: Vec::new() });
        if producer.batches.is_empty() || producer.last_time() != batch.append_time {
            let by_silence = Arc::make_mut(&mut self.by_silence);
            by_silence.remove(&(producer.last_time(), id));
            by_silence.insert((batch.append_time, id));
        }
        if producer.epoch != epoch {
            producer.epoch = epoch;
            producer.batches.clear();
        }

        if producer.batches.len() >= BATCHES_KEPT {
            producer.batches.remove(0);
        }
        producer.batches.push(batch);
        debug_assert!(producer.batches.len() <= BATCHES_KEPT, "a producer keeps only its last batches");
        debug_assert!(
            self.by_silence.len() == self.producers.len()
                && self.by_silence.contains(&(batch.append_time, id)),
            "the order of eviction has each producer once, with the time of its last batch"
        );
    }

    /// Removes the producers whose last batch was appended before `before`. Returns their number.
    pub fn expire(&mut self, before: TimestampMs) -> usize {
        let silent = self.by_silence.iter().take_while(|(time, _)| *time < before);
        let expired: Vec<_> = silent.map(|(_, id)| *id).collect();
        expired.iter().for_each(|id| self.forget(*id));
        debug_assert!(self.oldest().is_none_or(|oldest| oldest >= before), "no expired producer remains");
        expired.len()
    }

    /// Append time of the last batch of the producer that has been silent longest.
    #[must_use]
    pub fn oldest(&self) -> Option<TimestampMs> {
        self.by_silence.first().map(|(time, _)| *time)
    }

    /// The producer that has been silent longest, except for each one that `stays`.
    pub fn most_silent(&self, stays: impl Fn(ProducerId) -> bool) -> Option<ProducerId> {
        self.by_silence.iter().map(|(_, id)| *id).find(|id| !stays(*id))
    }

    /// Removes a producer if the table has it, and notes its id as forgotten.
    pub fn forget(&mut self, id: ProducerId) {
        self.remove(id);
        self.forgotten_to = self.forgotten_to.max(Some(id));
    }

    /// Removes a producer without a trace. Returns whether the table had it.
    pub fn remove(&mut self, id: ProducerId) -> bool {
        let Some(time) = self.producers.get(&id).map(Producer::last_time) else { return false };
        Arc::make_mut(&mut self.producers).remove(&id);
        let was_listed = Arc::make_mut(&mut self.by_silence).remove(&(time, id));
        debug_assert!(was_listed, "the order of eviction has each producer");
        was_listed
    }

    /// Encodes only the producers, which must not be more than `max`.
    pub fn write_list(&self, out: &mut FieldWriter, max: usize) {
        out.map(&self.producers, max);
    }

    /// Decodes the bytes of [`ProducerTable::write_list`].
    ///
    /// # Errors
    /// The invalid field.
    pub fn read_list(
        from: &mut FieldReader<'_>,
        field: &'static str,
        max: usize,
    ) -> Result<Self, MalformedField> {
        let producers: Arc<BTreeMap<ProducerId, Producer>> = Arc::new(from.map(field, max)?);
        let by_silence =
            Arc::new(producers.iter().map(|(id, producer)| (producer.last_time(), *id)).collect());
        Ok(Self { producers, by_silence, forgotten_to: None })
    }
}

/// The table as part of a checkpoint: see `docs/formats/checkpoint.md`.
impl Field for ProducerTable {
    fn write(&self, out: &mut FieldWriter) {
        self.write_list(out, PRODUCERS_MAX);
        out.put(&self.forgotten_to);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let listed = Self::read_list(from, field, PRODUCERS_MAX)?;
        Ok(Self { forgotten_to: from.get("forgotten_to")?, ..listed })
    }
}

impl Field for Producer {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.epoch).put(&u16::try_from(self.batches.len()).unwrap_or(0));
        self.batches.iter().for_each(|batch| batch.write(out));
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let epoch = from.get("epoch")?;
        let kept = from.get::<u16>("batches")?;
        if !(1..=BATCHES_KEPT).contains(&usize::from(kept)) {
            return Err(MalformedField { field: "batches", problem: "none, or more than are kept" });
        }

        let batches: Result<_, _> = (0..kept).map(|_| from.get("batches")).collect();
        Ok(Self { epoch, batches: batches? })
    }
}

/// The sequence after `sequence`.
const fn following(sequence: i32) -> i32 {
    match sequence.checked_add(1) {
        Some(next) => next,
        None => 0,
    }
}

#[cfg(test)]
mod tests;
