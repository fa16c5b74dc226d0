//! The transactions of one log: which are open, and which were aborted. They follow the model of Kafka's
//! KIP-98.
//!
//! A log stores the batches of a transaction before their outcome is known. A reader of committed records
//! must stop before the oldest open transaction, and must skip aborted batches.
//!
//! A producer has at most one open transaction in a log. The transaction begins with the producer's first
//! transactional batch, and ends with its next control batch, which says commit or abort. The writer passes
//! each appended batch to [`LogTransactions`], under the lock that publishes the log end. So a reader never
//! sees a record without knowing its open transaction.
//!
//! **The control batches are the only complete record of the outcomes.** Segments, the archive, snapshots and
//! repairs therefore need no further format. A reader learns the outcome of a batch in one of two ways:
//! 1. The log lists its newest [`ABORTS_LISTED`] aborts. The list gives the outcome of every batch after the
//!    last abort that was dropped from the list. In most logs, no abort was ever dropped.
//! 2. For an older batch, the reader searches the control batches after that batch ([`Outcomes`]). Each
//!    control batch names the last stable offset of its time, below which all transactions had ended. So the
//!    search ends soon after the transaction.
//!
//! A batch counts as committed only if the list or the search proves that no abort covers it.
//!
//! Not here: who may append to a transaction, and who ends it (`state`).

use std::collections::BTreeMap;

use tidelog_wire::batch::BatchHeader;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{Offset, ProducerEpoch, ProducerId};
use tidelog_wire::records::{ControlRecord, TransactionEnd};

/// Most open transactions in one log.
pub const OPEN_TRANSACTIONS_MAX: usize = 1024;
/// Number of aborts that a log lists.
pub const ABORTS_LISTED: usize = 64;
/// Most aborts that one search keeps. More than can cover one offset, so each search proves something.
const ABORTS_FOUND_MAX: usize = 2 * OPEN_TRANSACTIONS_MAX;

/// A transaction with records in the log, and without its control batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// Offset of its first record in the log.
    pub first: Offset,
    /// Epoch of its producer.
    pub epoch: i16,
}

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Abort {
    producer: ProducerId,
    first: Offset,
    /// Offset of its control batch.
    last: Offset,
}

/// What a batch does to the transaction of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// It adds records.
    Records(ProducerEpoch),
    /// It ends the transaction.
    End(ControlRecord),
}

impl TransactionStep {
    /// The step of a whole, verified batch. `None` if it belongs to no transaction.
    #[must_use]
    pub fn of(header: &BatchHeader, batch: &[u8]) -> Option<Self> {
        if header.is_control() {
            return ControlRecord::of(batch).map(Self::End);
        }

        let producer = ProducerEpoch { id: ProducerId(header.producer_id), epoch: header.producer_epoch };
        header.is_transactional().then_some(Self::Records(producer))
    }
}

/// The open transactions of a log, and its newest aborts. The same on every replica; checkpoints contain it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogTransactions {
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// In the order of their control batches.
    aborts: Vec<Abort>,
    /// `aborts` has all whose control batch is at or above this offset.
    listed_from: Offset,
}

encode_struct! {
    OpenTransaction { first, epoch }
    Abort { producer, first, last }
    LogTransactions { open: map OPEN_TRANSACTIONS_MAX, aborts: list ABORTS_LISTED, listed_from }
}

impl LogTransactions {
    /// Notes the batch at offset `base`. The caller keeps the number of open transactions within its limit.
    pub fn note(&mut self, base: Offset, step: TransactionStep) {
        match step {
            TransactionStep::Records(ProducerEpoch { id, epoch }) => {
                self.open.entry(id).or_insert(OpenTransaction { first: base, epoch });
            }
            TransactionStep::End(ControlRecord { producer, end, first, stable }) => {
                // A copied log may lack commits, because compaction removes them.
                self.open.retain(|id, open| *id != producer.id && open.first >= stable);
                if end == TransactionEnd::Aborted {
                    if self.aborts.len() >= ABORTS_LISTED {
                        self.listed_from = self.aborts.remove(0).last.plus(1);
                    }
                    self.aborts.push(Abort { producer: producer.id, first, last: base });
                    debug_assert!(
                        self.aborts.len() <= ABORTS_LISTED,
                        "the list of aborts fits into a checkpoint"
                    );
                }
            }
        }
    }

    /// Notes that the batches before `offset` are missing, so the list may lack their aborts.
    pub fn skip_to(&mut self, offset: Offset) {
        self.aborts.clear();
        self.listed_from = offset;
    }

    /// The open transactions, by producer.
    #[must_use]
    pub const fn open(&self) -> &BTreeMap<ProducerId, OpenTransaction> {
        &self.open
    }

    /// First offset of the oldest open transaction.
    #[must_use]
    pub fn oldest(&self) -> Option<Offset> {
        self.open.values().map(|open| open.first).min()
    }

    /// The record that ends the transaction of `producer` at offset `at`. `None` if it has none open.
    #[must_use]
    pub fn ending(&self, producer: ProducerId, end: TransactionEnd, at: Offset) -> Option<ControlRecord> {
        let OpenTransaction { first, epoch } = *self.open.get(&producer)?;
        let others = self.open.iter().filter(|(id, _)| **id != producer);
        let stable = others.map(|(_, open)| open.first).min().unwrap_or(at.plus(1));
        Some(ControlRecord { producer: ProducerEpoch { id: producer, epoch }, end, first, stable })
    }

    /// The outcomes that the list proves, in a log that ends at `end`.
    #[must_use]
    pub fn outcomes(&self, end: Offset) -> Outcomes {
        let from = self.listed_from;
        let aborts = self.aborts.clone();
        Outcomes { from, next: end, stable: self.oldest().unwrap_or(end), dropped_from: None, aborts }
    }
}

/// What the control batches in a range of a log say about the batches in that range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcomes {
    from: Offset,
    /// End of the range.
    next: Offset,
    /// Each transaction that began below this offset has ended below `next`.
    stable: Offset,
    /// The lowest first offset of the aborts that did not fit into `aborts`.
    dropped_from: Option<Offset>,
    aborts: Vec<Abort>,
}

impl Outcomes {
    /// Begins a search for the outcomes of the batches from offset `from` on.
    #[must_use]
    pub const fn search(from: Offset) -> Self {
        Self { from, next: from, stable: from, dropped_from: None, aborts: Vec::new() }
    }

    /// The outcome of the transactional batch of `producer` at offset `base`, if it is proven.
    #[must_use]
    pub fn of(&self, producer: ProducerId, base: Offset) -> Option<TransactionEnd> {
        let covers = |abort: &Abort| abort.producer == producer && (abort.first..abort.last).contains(&base);
        if self.aborts.iter().any(covers) {
            return Some(TransactionEnd::Aborted);
        }
        (self.reaches(base) && base < self.stable).then_some(TransactionEnd::Committed)
    }

    /// Whether this search can prove the outcome at `base`, if it continues.
    #[must_use]
    pub fn reaches(&self, base: Offset) -> bool {
        (self.from..=self.next).contains(&base) && self.dropped_from.is_none_or(|dropped| base < dropped)
    }

    /// The offset at which the search continues.
    #[must_use]
    pub const fn next(&self) -> Offset {
        self.next
    }

    /// Continues with all batches of the log from [`Outcomes::next`] up to the offset `next`. They are verified.
    pub fn read(&mut self, batches: &[impl AsRef<[u8]>], next: Offset) {
        for batch in batches.iter().map(AsRef::as_ref) {
            let Some(record) = ControlRecord::of(batch) else { continue };
            let base =
                BatchHeader::parse(batch).ok().and_then(|header| u64::try_from(header.base_offset).ok());
            let Some(last) = base.map(Offset).filter(|last| *last >= self.next) else { continue };
            self.stable = self.stable.max(record.stable);
            if record.end == TransactionEnd::Aborted {
                self.add(Abort { producer: record.producer.id, first: record.first, last });
            }
        }
        self.next = self.next.max(next);
    }

    /// Continues with `later` without a read, if its range begins within this one. Returns whether it does.
    pub fn join(&mut self, later: &Self) -> bool {
        if later.from > self.next || later.dropped_from.is_some() {
            return false;
        }

        let known_to = self.next;
        later.aborts.iter().filter(|abort| abort.last >= known_to).for_each(|abort| self.add(*abort));
        self.next = self.next.max(later.next);
        self.stable = self.stable.max(later.stable);
        true
    }

    fn add(&mut self, abort: Abort) {
        if self.dropped_from.is_some_and(|dropped| abort.first >= dropped) {
            return;
        }
        self.aborts.push(abort);
        if self.aborts.len() > ABORTS_FOUND_MAX {
            self.dropped_from = self.aborts.iter().map(|abort| abort.first).max();
            self.aborts.retain(|abort| Some(abort.first) < self.dropped_from);
        }
        debug_assert!(self.aborts.len() <= ABORTS_FOUND_MAX, "a search keeps a limited number of aborts");
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tidelog_wire::ids::{LeaderEpoch, TimestampMs};

    use super::*;

    /// A log with one batch at each offset. Only the control batches have bytes.
    #[derive(Default)]
    struct History {
        known: LogTransactions,
        batches: Vec<Bytes>,
    }

    impl History {
        fn end(&self) -> Offset {
            Offset(u64::try_from(self.batches.len()).unwrap())
        }

        fn write(&mut self, producer: i64) -> Offset {
            let base = self.end();
            self.known
                .note(base, TransactionStep::Records(ProducerEpoch { id: ProducerId(producer), epoch: 0 }));
            self.batches.push(Bytes::new());
            base
        }

        fn finish(&mut self, producer: i64, end: TransactionEnd) {
            let base = self.end();
            let record = self.known.ending(ProducerId(producer), end, base).unwrap();
            self.known.note(base, TransactionStep::End(record));
            self.batches.push(record.to_batch(TimestampMs(1)).stamped_bytes(base, LeaderEpoch(1)));
        }

        /// Continues a search, as a reader does, until it proves the outcome or reaches the log end.
        fn outcome(&self, search: &mut Outcomes, producer: i64, base: Offset) -> Option<TransactionEnd> {
            let listed = self.known.outcomes(self.end());
            while search.of(ProducerId(producer), base).is_none() {
                if !search.reaches(base) {
                    *search = Outcomes::search(base);
                } else if search.next() == self.end() {
                    break;
                } else if !search.join(&listed) {
                    let from = usize::try_from(search.next().get()).unwrap();
                    search.read(&self.batches[from..=from], search.next().plus(1));
                }
            }
            search.of(ProducerId(producer), base)
        }
    }

    /// Five producers overlap, and abort more often than the log lists.
    #[test]
    fn list_and_search_prove_the_true_outcome_or_none() {
        let mut history = History::default();
        let mut ended = Vec::new();
        let mut open = BTreeMap::<_, Vec<_>>::new();
        for step in 0..1_500_u64 {
            let random = xxhash_rust::xxh3::xxh3_64(&step.to_le_bytes());
            let producer = i64::try_from(random % 5).unwrap();
            if !(random >> 8).is_multiple_of(3) {
                open.entry(producer).or_default().push(history.write(producer));
            } else if let Some(bases) = open.remove(&producer) {
                let end = if (random >> 16).is_multiple_of(2) {
                    TransactionEnd::Aborted
                } else {
                    TransactionEnd::Committed
                };
                history.finish(producer, end);
                ended.extend(bases.into_iter().map(|base| (base, producer, end)));
            }
        }

        let stable = history.known.oldest().unwrap();
        let listed = history.known.outcomes(history.end());
        assert_eq!(Some(&stable), open.values().flatten().min());
        assert!(history.known.listed_from > Offset::ZERO, "the list has dropped aborts");
        ended.sort_by_key(|(base, ..)| *base);

        let mut continued = Outcomes::search(Offset::ZERO);
        for (base, producer, end) in ended.into_iter().filter(|(base, ..)| *base < stable) {
            assert!(listed.of(ProducerId(producer), base).is_none_or(|found| found == end), "{base}");
            assert_eq!(history.outcome(&mut continued, producer, base), Some(end), "{base}");
            assert_eq!(history.outcome(&mut Outcomes::search(base), producer, base), Some(end), "{base}");
        }

        for (producer, bases) in open {
            assert_eq!(
                history.outcome(&mut Outcomes::search(bases[0]), producer, bases[0]),
                None,
                "it is open"
            );
        }
    }

    #[test]
    fn a_search_that_drops_aborts_takes_none_of_them_for_a_commit() {
        let mut history = History::default();
        let long = history.write(0);
        let mut short = Vec::new();
        for _ in 0..ABORTS_FOUND_MAX + 2 * ABORTS_LISTED {
            short.push(history.write(1));
            history.finish(1, TransactionEnd::Aborted);
        }

        history.finish(0, TransactionEnd::Committed);
        let mut search = Outcomes::search(long);
        assert_eq!(history.outcome(&mut search, 0, long), Some(TransactionEnd::Committed));
        assert!(search.aborts.len() <= ABORTS_FOUND_MAX);
        for base in short {
            assert_eq!(history.outcome(&mut search, 1, base), Some(TransactionEnd::Aborted), "{base}");
        }
    }
}
