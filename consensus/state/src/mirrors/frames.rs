//! Turns the batches that a mirror has fetched from another cluster, the *source*, into the batches of the
//! copy. Nothing is written here.
//!
//! A source may lack offsets after compaction, and Kafka's control batches have fewer fields than tidelog's.
//! The copy still needs a stored batch (a *frame*) for every offset. So it fills missing offsets with a
//! *gap*, a batch without records:
//!
//! | the source has | the copy gets |
//! |---|---|
//! | a batch with records, or a control batch of tidelog | the same batch, which the leader may have encrypted |
//! | a control batch of Kafka | a control batch of tidelog with the same outcome. It adds the first offset of the transaction, and the last stable offset |
//! | a batch without records, or missing offsets | a gap |
//! | offsets without records at the end of the fetch | a gap, and at the last offset an abort marker of the made-up [`GAP_PRODUCER`]. Some clients do not advance over a gap unless a batch follows it |
//!
//! Each batch keeps its leader epoch, unless the epoch would fall. Missing offsets get the epoch before them,
//! so that no epoch ends earlier than at the source.
//!
//! A frame depends only on the log before it. So if a write stops after some frames, the same batches give
//! the remaining frames.

use std::ops::Range;

use tidelog_engine::seeded;
use tidelog_engine::transactions::{LogTransactions, OPEN_TRANSACTIONS_MAX, TransactionStep};
use tidelog_wire::batch::{AnyBatch, Batch, BatchHeader, Codec, StoredBatch};
use tidelog_wire::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};
use tidelog_wire::records::{ControlRecord, TransactionEnd, instead_of_removed, transaction_end};

use super::log_command::ModeRefusal;
use super::log_state::length;

/// The producer of the abort that ends a gap. It has no records.
pub const GAP_PRODUCER: ProducerId = ProducerId(i64::MAX);
const OF_GAPS: ProducerEpoch = ProducerEpoch { id: GAP_PRODUCER, epoch: 0 };
/// Most offsets in the frame of a gap.
const FRAME_OFFSETS_MAX: u64 = (1 << 31) - 1;

/// The highest end to which one entry may move a log that ends at `end`. This limits the frames of its gaps.
pub(super) fn furthest(end: Offset) -> Offset {
    Offset(end.get().saturating_add(1 << 46).min(1 << 62)).max(end)
}

/// The offsets of a batch of the source. A negative base gives offsets beyond every log.
pub(super) fn offsets(header: &BatchHeader) -> Range<Offset> {
    let base = header.base_offset.cast_unsigned();
    let delta = header.last_offset_delta;
    Offset(base)..Offset(base.saturating_add(u64::from(delta.unsigned_abs()) + 1))
}

/// Whether the batch only stands for offsets whose records are gone.
pub(super) fn is_gap(batch: &StoredBatch) -> bool {
    batch.count() == 0
        || batch.is_control() && *batch.bytes() == instead_of_removed(batch.header().base_offset)
}

pub(super) fn bad(offset: Offset, problem: &str) -> ModeRefusal {
    ModeRefusal::BadCopy { offset, problem: problem.chars().take(200).collect() }
}

/// A batch to append.
pub(super) struct Frame {
    pub(super) batch: Batch,
    pub(super) epoch: LeaderEpoch,
}

/// The next frames of a log, and its state behind them.
pub(super) struct Frames {
    all: Vec<Frame>,
    end: Offset,
    epoch: LeaderEpoch,
    transactions: LogTransactions,
}

impl Frames {
    pub(super) const fn behind(end: Offset, epoch: LeaderEpoch, transactions: LogTransactions) -> Self {
        Self { all: Vec::new(), end, epoch, transactions }
    }

    /// Removes the frames so far.
    pub(super) fn take(&mut self) -> Vec<Frame> {
        std::mem::take(&mut self.all)
    }

    /// Adds a batch of the source, in an entry after which the log ends at `entry_end`.
    pub(super) fn copy(&mut self, batch: StoredBatch, entry_end: Offset) -> Result<(), ModeRefusal> {
        let Range { start: base, end } = offsets(batch.header());
        let header = *batch.header();
        let producer = ProducerEpoch { id: ProducerId(header.producer_id), epoch: header.producer_epoch };
        let open = self.transactions.open();
        let is_open = open.contains_key(&producer.id);
        let is_full = open.len() >= OPEN_TRANSACTIONS_MAX;
        self.gap(base);
        self.epoch = self.epoch.max(LeaderEpoch(header.leader_epoch));

        if batch.is_control() && batch.count() == 0 && is_open {
            return Err(bad(
                base,
                "compaction has removed the outcome of a transaction that is open in the copy",
            ));
        }
        if is_gap(&batch) {
            if end < entry_end { self.gap(end) } else { self.last_gap(end) }
        } else if base < self.end {
            return Err(bad(base, "its batch overlaps the one before"));
        } else if let Some(control) = batch.plain().filter(|batch| batch.is_control()) {
            self.control(control, producer)?;
        } else if batch.is_transactional() && !(ProducerId::ZERO..GAP_PRODUCER).contains(&producer.id) {
            return Err(bad(base, "its transaction has no valid producer"));
        } else if batch.is_transactional() && is_full && !is_open {
            return Err(bad(base, "the log has its maximum number of open transactions"));
        } else {
            self.push(Batch::copied(batch));
            debug_assert_eq!(self.end, end, "a copy has the offsets of its source");
        }
        Ok(())
    }

    fn control(&mut self, batch: &AnyBatch, producer: ProducerEpoch) -> Result<(), ModeRefusal> {
        let at = self.end;
        let is_plain = batch.codec() == Codec::None && batch.header().last_offset_delta == 0;
        let end = is_plain.then(|| transaction_end(batch).ok().flatten()).flatten();
        let end = end.ok_or_else(|| bad(at, "its control record is neither a commit nor an abort"))?;

        // Only the original tells of earlier commits that compaction has removed.
        let mut record = ControlRecord::of(batch.bytes()).unwrap_or_else(|| self.ending(producer, end));
        if record.first > at || record.stable > at.plus(1) {
            return Err(bad(at, "its control record names later offsets"));
        }
        if seeded!(MirrorWrongMarker) {
            record.first = at;
        }

        debug_assert!(
            ControlRecord::of(batch.bytes()).is_some()
                || self.transactions.open().get(&producer.id).is_none_or(|open| open.first == record.first),
            "the copy of a Kafka marker covers its whole transaction"
        );
        self.push(record.to_batch(batch.max_timestamp()));
        Ok(())
    }

    /// The record that ends the transaction of `producer` at the next offset, also if that has no records here.
    fn ending(&self, producer: ProducerEpoch, end: TransactionEnd) -> ControlRecord {
        let (first, stable) = match self.transactions.ending(producer.id, end, self.end) {
            Some(record) => (record.first, record.stable),
            None => (self.end, self.transactions.oldest().unwrap_or(self.end.plus(1))),
        };
        ControlRecord { producer, end, first, stable }
    }

    /// Adds an abort that the source does not have. Its time is 0, so that it changes no search by time.
    pub(super) fn abort(&mut self, producer: ProducerEpoch) {
        self.push(self.ending(producer, TransactionEnd::Aborted).to_batch(TimestampMs::ZERO));
    }

    /// Adds a gap up to `end`. Another batch must follow.
    pub(super) fn gap(&mut self, end: Offset) {
        while self.end < end {
            self.push(Batch::copied(AnyBatch::removed(length(&(self.end..end)).min(FRAME_OFFSETS_MAX))));
        }
    }

    /// Adds a gap up to `end`, with which the log may end.
    pub(super) fn last_gap(&mut self, end: Offset) {
        if self.end < end {
            self.gap(Offset(end.get() - 1));
            self.abort(OF_GAPS);
        }
    }

    /// As [`Frames::last_gap`], over offsets that the source has deleted. No transaction stays open, because its end may be among them.
    /// As far as there are offsets, each gets an abort: an unsafe recovery may undo the removal of its records.
    pub(super) fn skip(&mut self, end: Offset) {
        for (id, open) in self.transactions.open().clone() {
            // The last offset must end all that are left.
            if self.end.plus(u64::from(self.transactions.open().len() > 1)) < end {
                self.abort(ProducerEpoch { id, epoch: open.epoch });
            }
        }
        if self.end < end {
            self.transactions = LogTransactions::default();
            self.last_gap(end);
        }
    }

    fn push(&mut self, batch: Batch) {
        if let Some(step) = TransactionStep::of(batch.header(), batch.bytes()) {
            self.transactions.note(self.end, step);
        }
        self.end = self.end.plus(length(&offsets(batch.header())));
        self.all.push(Frame { batch, epoch: self.epoch });
    }
}
