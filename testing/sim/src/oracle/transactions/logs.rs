//! What each log must have of transactions: their batches, and a control batch where a participant has finished one.
//!
//! The checker computes that from the committed entries, and compares it with what nodes store and serve:
//! - A committed read has each batch of a committed transaction, a replacement for each aborted one, and no other.
//! - Each control batch is at its offset, with the right outcome, first offset and last stable offset.
//! - A replica has exactly the transactions open that are open at its log end. So its last stable offset never falls.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

use tidelog_engine::transactions::{ABORTS_LISTED, OpenTransaction};
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, ProducerEpoch, ProducerId};
use tidelog_wire::records::{ControlRecord, TransactionEnd};

use super::Key;
use super::ledger::Ledger;
use crate::oracle::{Result, holds};

const COMMITTED_READS: &str = "a committed read has exactly the committed batches";

/// A batch of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredBatch {
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// Hash of the bytes that no node may change.
    pub(crate) content: u64,
    pub(crate) transaction: Key,
}

/// What a committed read has returned for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedContent {
    Records,
    Replacement,
}

#[derive(Debug, Default)]
struct Log {
    /// By their last offset.
    batches: BTreeMap<Offset, StoredBatch>,
    open: BTreeMap<ProducerId, OpenTransaction>,
    controls: BTreeMap<Offset, ControlRecord>,
    /// The offsets of the control batches that abort.
    aborts: Vec<Offset>,
}

/// The logs with batches of transactions.
#[derive(Debug, Default)]
pub(crate) struct Logs {
    all: BTreeMap<LogId, Log>,
    closed: BTreeSet<Generation>,
}

impl Logs {
    /// Those whose channel still exists.
    pub(crate) fn ids(&self) -> Vec<LogId> {
        self.all.keys().copied().filter(|log| !self.closed.contains(&log.generation)).collect()
    }

    /// The channels of these generations are deleted.
    pub(crate) fn closed(&mut self, generations: &[Generation]) {
        self.closed.extend(generations);
    }

    /// The batch of a transaction that contains `offset`.
    pub(crate) fn batch_at(&self, log: LogId, offset: Offset) -> Option<StoredBatch> {
        let (_, batch) = self.all.get(&log)?.batches.range(offset..).next()?;
        Some(*batch).filter(|batch| batch.first <= offset)
    }

    /// First offset of the oldest transaction that no replica has finished.
    pub(crate) fn oldest(&self, log: LogId) -> Option<Offset> {
        self.all.get(&log)?.open.values().map(|open| open.first).min()
    }

    /// Whether the outcome at `offset` may be older than the aborts that the log lists.
    pub(crate) fn needs_search(&self, log: LogId, offset: Offset) -> bool {
        let dropped = self.all.get(&log).and_then(|log| log.aborts.iter().rev().nth(ABORTS_LISTED));
        dropped.is_some_and(|dropped| offset < *dropped)
    }

    /// A batch of `producer` was appended.
    pub(crate) fn appended(&mut self, log: LogId, producer: ProducerEpoch, batch: StoredBatch) {
        let log = self.all.entry(log).or_default();
        log.batches.insert(batch.last, batch);
        log.open.entry(producer.id).or_insert(OpenTransaction { first: batch.first, epoch: producer.epoch });
    }

    /// The transaction `key` of `producer` ends at offset `at`. Returns the offsets of its batches.
    pub(crate) fn ends(
        &mut self,
        log: LogId,
        at: Offset,
        key: Key,
        producer: ProducerEpoch,
        end: TransactionEnd,
    ) -> Vec<RangeInclusive<Offset>> {
        let log = self.all.entry(log).or_default();
        let first = log.open.remove(&producer.id).map_or(at, |open| open.first);
        let stable = log.open.values().map(|open| open.first).min().unwrap_or(at.plus(1));
        log.controls.insert(at, ControlRecord { producer, end, first, stable });
        log.aborts.extend((end == TransactionEnd::Aborted).then_some(at));
        let own = log.batches.range(first..).map(|(_, batch)| batch).filter(|batch| batch.transaction == key);
        own.map(|batch| batch.first..=batch.last).collect()
    }

    /// `node` has a control batch at offset `at`.
    ///
    /// # Errors
    /// The log must have another batch there.
    pub(crate) fn control(&self, node: NodeId, log: LogId, at: Offset, found: ControlRecord) -> Result<()> {
        let expected = self.all.get(&log).and_then(|log| log.controls.get(&at));
        holds("control batches agree with the decisions", expected == Some(&found), || {
            format!("log {log} on node {node}, offset {at}: {found:?}, expected {expected:?}")
        })
    }

    /// The replica on `node` has these `offsets`, open transactions, and last stable offset.
    ///
    /// # Errors
    /// They disagree with its batches.
    pub(crate) fn replica(
        &self,
        node: NodeId,
        log: LogId,
        offsets: Range<Offset>,
        open: &BTreeMap<ProducerId, OpenTransaction>,
        stable: Offset,
    ) -> Result<()> {
        let Some(known) = self.all.get(&log) else { return Ok(()) };
        let ended_later =
            known.controls.range(offsets.end..).map(|(_, ControlRecord { producer, first, .. })| {
                (producer.id, OpenTransaction { first: *first, epoch: producer.epoch })
            });
        let all = known.open.iter().map(|(id, open)| (*id, *open)).chain(ended_later);
        let expected: BTreeMap<_, _> = all.filter(|(_, open)| open.first < offsets.end).collect();
        let oldest = expected.values().map(|open| open.first.max(offsets.start)).min().unwrap_or(offsets.end);

        holds("open transactions agree with the frames", *open == expected && stable == oldest, || {
            format!(
                "log {log} on node {node}, {offsets:?}: {open:?}, stable to {stable}; expected {expected:?}"
            )
        })
    }

    /// A committed read has covered `offsets`, and returned these batches of transactions, by their last offset. Below
    /// `may_lack`, compaction may have removed some.
    ///
    /// # Errors
    /// A batch is visible or hidden against the outcome of its transaction, or has none yet.
    pub(crate) fn read_committed(
        &self,
        node: NodeId,
        log: LogId,
        offsets: Range<Offset>,
        may_lack: Offset,
        served: &BTreeMap<Offset, ServedContent>,
        ledger: &Ledger,
    ) -> Result<()> {
        let batches = self.all.get(&log).into_iter().flat_map(|log| log.batches.range(offsets.start..));
        for (last, batch) in batches.take_while(|(_, batch)| batch.first.max(offsets.start) < offsets.end) {
            let found = served.get(last);
            let outcome = ledger.outcome(batch.transaction);
            let is_right = match found {
                Some(ServedContent::Records) => outcome == Some(TransactionEnd::Committed),
                Some(ServedContent::Replacement) => outcome == Some(TransactionEnd::Aborted),
                None => batch.first < may_lack,
            };
            holds(COMMITTED_READS, is_right, || {
                format!(
                    "log {log} on node {node}, {offsets:?}: {found:?} for {batch:?}, which is {outcome:?}"
                )
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{GroupId, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };
    const KEY: Key = (GroupId(1), 10);

    #[test]
    fn a_committed_read_of_an_open_or_aborted_batch_is_a_violation() {
        let mut logs = Logs::default();
        let mut ledger = Ledger::default();
        let batch = StoredBatch { first: Offset(2), last: Offset(4), content: 0, transaction: KEY };
        logs.appended(LOG, ProducerEpoch::default(), batch);

        let is_right = |ledger: &Ledger, served: Option<ServedContent>| {
            let served = served.map(|served| (Offset(4), served)).into_iter().collect();
            logs.read_committed(NodeId(0), LOG, Offset(0)..Offset(5), Offset(0), &served, ledger).is_ok()
        };
        ledger.changed("id", Some(KEY), TransactionEnd::Aborted);
        assert!(!is_right(&ledger, Some(ServedContent::Records)), "open");

        ledger.changed("id", None, TransactionEnd::Aborted);
        assert!(!is_right(&ledger, Some(ServedContent::Records)), "aborted");
        assert!(!is_right(&ledger, None), "a gap");
        assert!(is_right(&ledger, Some(ServedContent::Replacement)));
    }
}
