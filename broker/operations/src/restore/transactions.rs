//! Ends the transactions that a restore has copied without their commit or abort.
//!
//! No producer and no timer of the new cluster would end them, so they would block readers of committed
//! records forever.
//!
//! | the transaction is open | it is committed if | otherwise |
//! |---|---|---|
//! | at the end of the copy, or before lost records | the checkpoint proves its commit, and the restore has no `--until` | it is aborted |
//! | where `--until` ends the copy | its next batch in the archive is a commit. If `--until` is a time, the commit must be decided before it | it is aborted |
//!
//! So no aborted record becomes visible. This is also why transactions must end before lost records. Their
//! abort may be among the lost records, and a log takes a transaction for committed once a later control
//! batch has passed it.
//!
//! Each end is a control batch that depends only on the archive. It is copied like every other batch. So a
//! repeated restore recognizes it by its chain (the running hash of the log), and ends no transaction twice.
//!
//! Not here: why a backup tears no transaction (`crate::backup`).

use std::collections::BTreeSet;

use serde::Serialize;
use tidelog_engine::seeded;
use tidelog_engine::transactions::{LogTransactions, TransactionStep};
use tidelog_wire::batch::{Batch, StoredBatch};
use tidelog_wire::ids::{Offset, ProducerId, TimestampMs};
use tidelog_wire::records::{ControlRecord, TransactionEnd};

use super::RestoreLimit;

/// What the archived checkpoint says about the transactions of a log.
#[derive(Clone, Debug, Default)]
pub(super) struct CheckpointTransactions {
    /// The log end in the checkpoint. 0 without one.
    pub(super) end: Offset,
    pub(super) transactions: LogTransactions,
    /// Whether any checkpoint of the cluster shows a transaction.
    pub(super) is_used: bool,
}

/// The transactions that a restore has ended. One counts once for each of its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[expect(missing_docs, reason = "the names explain the fields")]
pub struct EndedTransactions {
    pub committed: usize,
    pub aborted: usize,
}

/// Follows the transactions of one log through its copy.
#[derive(Debug)]
pub(super) struct Tracker {
    recorded: CheckpointTransactions,
    until: Option<RestoreLimit>,
    /// The transactions of the copy.
    copy: LogTransactions,
    /// The time of its last batch in a transaction.
    time: Option<TimestampMs>,
    /// A transaction that began in skipped segments below this offset may be open.
    unknown_below: Option<Offset>,
    /// Of the transactions that are open at `--until`: those whose next batch is still unknown, and those to commit.
    undecided: BTreeSet<ProducerId>,
    to_commit: BTreeSet<ProducerId>,
    pub(super) ended: EndedTransactions,
}

impl CheckpointTransactions {
    /// Whether the transaction of `producer` that has a batch at `base` was committed before the checkpoint.
    fn is_committed(&self, producer: ProducerId, base: Offset) -> bool {
        let outcomes = self.transactions.outcomes(self.end);
        let is_open = self.transactions.open().get(&producer).is_some_and(|open| open.first <= base);
        let is_aborted = outcomes.of(producer, base) == Some(TransactionEnd::Aborted);
        base < self.end && outcomes.reaches(base) && !is_open && !is_aborted
    }
}

impl Tracker {
    pub(super) fn new(recorded: CheckpointTransactions, until: Option<RestoreLimit>) -> Self {
        let copy = Default::default();
        let undecided = Default::default();
        let to_commit = Default::default();
        let ended = Default::default();
        Self { recorded, until, copy, time: None, unknown_below: None, undecided, to_commit, ended }
    }

    /// Passes over the batches up to `end`. Returns `false` if they must be read, because a transaction that begins in
    /// them may outlast the checkpoint.
    pub(super) fn skip_to(&mut self, end: Offset) -> bool {
        let is_stable = end <= self.recorded.transactions.oldest().unwrap_or(self.recorded.end);
        let skips = is_stable && !self.has_open();
        if skips && self.recorded.is_used {
            self.unknown_below = Some(end);
        }
        skips
    }

    /// Whether it knows all open transactions of a copy that ends at `end`.
    pub(super) fn knows_all(&self, end: Offset) -> bool {
        self.unknown_below.is_none() || end >= self.recorded.end
    }

    /// Notes a batch of the copy.
    pub(super) fn note(&mut self, base: Offset, batch: &StoredBatch) {
        let Some(step) = TransactionStep::of(batch.header(), batch.bytes()) else { return };
        if let TransactionStep::End(record) = step {
            self.unknown_below.take_if(|below| *below <= record.stable);
        }
        self.copy.note(base, step);
        self.time = Some(batch.max_timestamp());
    }

    /// Whether the copy has a batch of a transaction.
    pub(super) const fn has_any(&self) -> bool {
        self.time.is_some()
    }

    pub(super) fn has_open(&self) -> bool {
        self.copy.oldest().is_some()
    }

    /// The copy ends here. With `--until`, the batches behind it decide about its open transactions.
    pub(super) fn stop(&mut self) {
        if self.until.is_some() {
            self.undecided = self.copy.open().keys().copied().collect();
        }
    }

    pub(super) fn looks_ahead(&self) -> bool {
        !self.undecided.is_empty()
    }

    /// Takes the next batch behind the copy.
    pub(super) fn look_at(&mut self, batch: &StoredBatch) {
        let producer = ProducerId(batch.header().producer_id);
        let is_commit = |record: ControlRecord| record.end == TransactionEnd::Committed;
        // The time of a control batch is that of the decision, so it is the same in all logs.
        let is_late = matches!(self.until, Some(RestoreLimit::Time(time)) if batch.max_timestamp() >= time);
        if self.undecided.remove(&producer)
            && ControlRecord::of(batch.bytes()).is_some_and(is_commit)
            && !is_late
        {
            self.to_commit.insert(producer);
        }
    }

    /// The next batch behind the copy is lost, or newer than the backup.
    pub(super) fn stop_looking(&mut self) {
        self.undecided.clear();
    }

    /// Ends the oldest open transaction at offset `at`. Returns its control batch, or `None` if none is open.
    pub(super) fn end_oldest(&mut self, at: Offset) -> Option<Batch> {
        let (&producer, open) = self.copy.open().iter().min_by_key(|(_, open)| open.first)?;
        let copied_first = open.first;
        let recorded = self.recorded.transactions.open().get(&producer);
        let was_committed = self.until.is_none() && self.recorded.is_committed(producer, copied_first);

        // Compaction may have removed the commit between that transaction and the next one, which is open.
        let next_first = recorded.map(|next| next.first).filter(|first| was_committed && *first < at);
        let is_committed = self.to_commit.contains(&producer) || was_committed && next_first.is_none();
        let (end, count) = match is_committed || seeded!(CommitOpenTransactions) {
            true => (TransactionEnd::Committed, &mut self.ended.committed),
            false => (TransactionEnd::Aborted, &mut self.ended.aborted),
        };
        *count += 1;

        let record = ControlRecord {
            first: next_first.unwrap_or(copied_first),
            ..self.copy.ending(producer, end, at)?
        };
        self.copy.note(at, TransactionStep::End(record));
        Some(record.to_batch(self.time?))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::batch::{Codec, ProducerStamp};
    use tidelog_wire::ids::ProducerEpoch;
    use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

    use super::*;

    fn records(producer: i64) -> Batch {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(builder.push(TimestampMs(1), None, None, &[]), Ok(PushOutcome::Taken));
        let stamp = ProducerStamp { id: ProducerId(producer), epoch: 0, first_sequence: 0 };
        builder.build(Some(stamp)).unwrap().in_transaction()
    }

    fn commit(producer: i64, stable: u64, time: i64) -> Batch {
        let producer = ProducerEpoch { id: ProducerId(producer), epoch: 0 };
        let record = ControlRecord {
            producer,
            end: TransactionEnd::Committed,
            first: Offset(0),
            stable: Offset(stable),
        };
        record.to_batch(TimestampMs(time))
    }

    /// In another log, the same control batch may be the last one before the time.
    #[test]
    fn the_time_of_the_decision_counts_for_until() {
        for (decided, end) in [(99, TransactionEnd::Committed), (100, TransactionEnd::Aborted)] {
            let mut tracker =
                Tracker::new(CheckpointTransactions::default(), Some(RestoreLimit::Time(TimestampMs(100))));
            tracker.note(Offset(0), &records(7).into());
            tracker.stop();
            tracker.look_at(&records(8).into());
            assert!(tracker.looks_ahead());
            tracker.look_at(&commit(7, 1, decided).into());
            let control = tracker.end_oldest(Offset(1)).unwrap();
            assert_eq!(ControlRecord::of(control.bytes()).unwrap().end, end, "decided at {decided}");
        }
    }

    /// Compaction had removed the commit between two transactions of a producer. The restore took both for the first one,
    /// and so committed the records of the open one.
    #[test]
    fn an_open_transaction_is_aborted_although_the_commit_before_it_is_gone() {
        let mut transactions = LogTransactions::default();
        transactions.note(Offset(2), TransactionStep::Records(ProducerEpoch { id: ProducerId(7), epoch: 0 }));
        let mut tracker =
            Tracker::new(CheckpointTransactions { end: Offset(3), transactions, is_used: true }, None);
        tracker.note(Offset(0), &records(7).into());
        tracker.note(Offset(2), &records(7).into());
        let control = ControlRecord::of(tracker.end_oldest(Offset(3)).unwrap().bytes()).unwrap();
        assert_eq!((control.end, control.first), (TransactionEnd::Aborted, Offset(2)));
    }

    #[test]
    fn skipped_segments_hide_open_transactions_until_a_control_batch_or_the_checkpoint_has_passed_them() {
        let mut tracker = Tracker::new(
            CheckpointTransactions { end: Offset(50), is_used: true, ..CheckpointTransactions::default() },
            None,
        );
        assert!(!tracker.skip_to(Offset(51)) && tracker.skip_to(Offset(20)));
        tracker.note(Offset(20), &commit(7, 19, 1).into());
        assert!(!tracker.knows_all(Offset(49)) && tracker.knows_all(Offset(50)));
        tracker.note(Offset(21), &commit(8, 22, 1).into());
        assert!(tracker.knows_all(Offset(22)));
    }
}
