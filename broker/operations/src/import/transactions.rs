//! Finds the aborted transactions in the files of a log, of Kafka or of tidelog, so that an import can leave
//! their records out.
//!
//! A producer has at most one open transaction (KIP-98). The transaction contains the producer's
//! transactional batches up to its next control batch, which commits or aborts them. So the records come
//! before the outcome, but an import must know the outcome first. It therefore reads the log once more, from
//! the first transaction on.
//!
//! A transaction without a control batch counts as aborted, as it would after its timeout. The control batch
//! may also be in a damaged range. A control batch of tidelog names the first offset of its transaction, so
//! it never decides about earlier records. In a Kafka log, the next control batch of the same producer
//! decides.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use serde::Serialize;
use tidelog_engine::offline::{DumpItem, LogFiles, OfflineError};
use tidelog_engine::storage::Storage;
use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::ids::Offset;
use tidelog_wire::records::{ControlRecord, TransactionEnd, transaction_end};

use super::source::Stretch;

/// What the files say about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fate {
    /// A control batch commits it.
    Committed,
    /// A control batch aborts it.
    Aborted,
    /// It is open, or its end is damaged or in other files.
    Unknown,
}

/// The transactions without a commit by producer id, each as a range of offsets.
#[derive(Debug, Default)]
pub struct UncommittedTransactions {
    ranges: BTreeMap<i64, Vec<(Range<Offset>, Fate)>>,
    /// First offset of each transaction whose end was not read yet.
    open: BTreeMap<i64, Offset>,
}

impl UncommittedTransactions {
    /// Reads the log from offset `from` on. Ignores damage, which the caller reports.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn find(storage: &dyn Storage, files: &LogFiles, from: Offset) -> Result<Self, OfflineError> {
        Self::find_in(storage, &[Stretch::new(files, from)], from, true)
    }

    /// The same for a log that is read from several copies. A transaction may end in a later copy. A control
    /// batch whose own commit is unproven ends a transaction only with `takes_unproven`. Otherwise the import
    /// would get only a part of the transaction's records.
    pub(super) fn find_in(
        storage: &dyn Storage,
        stretches: &[Stretch],
        from: Offset,
        takes_unproven: bool,
    ) -> Result<Self, OfflineError> {
        let mut found = Self::default();
        for stretch in stretches {
            let mut take = |dumped: DumpItem<'_>| {
                if let DumpItem::Batch { bytes, .. } = dumped
                    && let Ok(batch) = StoredBatch::parse(bytes, BatchLimits::CAP)
                    && (takes_unproven
                        || batch.base_offset().is_some_and(|base| !stretch.files.is_unproven(base)))
                {
                    found.add(&batch);
                }
                ControlFlow::Continue(())
            };
            stretch.dump(storage, from, &mut take)?;
        }

        for (producer, start) in std::mem::take(&mut found.open) {
            found.ranges.entry(producer).or_default().push((start..Offset(u64::MAX), Fate::Unknown));
        }
        Ok(found)
    }

    fn add(&mut self, batch: &StoredBatch) {
        let (Some(base), producer) = (batch.base_offset(), batch.header().producer_id) else { return };
        match batch.plain().map_or(Ok(None), transaction_end) {
            Ok(Some(end)) => {
                let Some(start) = self.open.remove(&producer) else { return };
                let first = ControlRecord::of(batch.bytes()).map_or(start, |record| record.first.max(start));
                let aborted = (end == TransactionEnd::Aborted).then_some((first..base, Fate::Aborted));
                let unknown = (start < first).then_some((start..first, Fate::Unknown));
                for range in unknown.into_iter().chain(aborted) {
                    self.ranges.entry(producer).or_default().push(range);
                }
            }
            Ok(None) if batch.is_transactional() && !batch.is_control() => {
                self.open.entry(producer).or_insert(base);
            }
            Ok(None) | Err(_) => {}
        }
    }

    /// Whether the records of a transactional batch count as aborted.
    pub(super) fn contains(&self, batch: &StoredBatch) -> bool {
        self.fate(batch) != Fate::Committed
    }

    /// The fate of a transactional batch.
    #[must_use]
    pub fn fate(&self, batch: &StoredBatch) -> Fate {
        let ranges = self.ranges.get(&batch.header().producer_id);
        let Some((ranges, base)) = ranges.zip(batch.base_offset()) else { return Fate::Committed };
        let behind = ranges.partition_point(|(range, _)| range.end <= base);
        ranges
            .get(behind)
            .filter(|(range, _)| range.contains(&base))
            .map_or(Fate::Committed, |(_, fate)| *fate)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use tidelog_engine::directory::{NewIdentity, Options};
    use tidelog_engine::embedded::{Engine, LogConfig};
    use tidelog_engine::offline;
    use tidelog_engine::storage::sim_disk::SimDisk;
    use tidelog_wire::batch::{Batch, BatchError};
    use tidelog_wire::ids::{
        ClusterId, Generation, Incarnation, LogId, NodeId, Partition, ProducerEpoch, ProducerId, TimestampMs,
    };

    use super::*;

    const RECORD: &[u8] =
        include_bytes!("../../../../engine/records/testdata/kafka-batches/java-4.3.0-transactional.bin");
    const COMMIT: &[u8] =
        include_bytes!("../../../../engine/records/testdata/kafka-batches/kafka-format-commit-marker.bin");
    const ABORT: &[u8] =
        include_bytes!("../../../../engine/records/testdata/kafka-batches/kafka-format-abort-marker.bin");

    /// The batch at another offset and of another producer.
    fn batch(bytes: &[u8], base: i64, producer: i64) -> StoredBatch {
        let mut bytes = bytes.to_vec();
        bytes[..8].copy_from_slice(&base.to_be_bytes());
        bytes[43..51].copy_from_slice(&producer.to_be_bytes());
        if let Err(BatchError::Crc { found, .. }) = StoredBatch::parse(bytes.clone().into(), BatchLimits::CAP)
        {
            bytes[17..21].copy_from_slice(&found.to_be_bytes());
        }
        StoredBatch::parse(bytes.into(), BatchLimits::CAP).unwrap()
    }

    #[test]
    fn each_transaction_ends_with_the_next_control_batch_of_its_producer() {
        let mut found = UncommittedTransactions::default();
        let log = [(RECORD, 1), (RECORD, 2), (COMMIT, 1), (RECORD, 1), (ABORT, 2), (ABORT, 1), (RECORD, 1)];
        let log: Vec<_> = (0..).zip(log).map(|(base, (bytes, of))| batch(bytes, base, of)).collect();
        for batch in &log {
            found.add(batch);
        }

        let aborted: Vec<_> = log.iter().map(|batch| found.contains(batch)).collect();
        assert_eq!(aborted, [false, true, false, true, false, false, false]);
        assert_eq!(found.open, BTreeMap::from([(1, Offset(6))]), "the last transaction has no end yet");
    }

    /// The control batch at offset 1 is damaged. It may have been an abort.
    #[test]
    fn a_commit_does_not_count_for_the_transaction_before_it() {
        let producer = ProducerEpoch { id: ProducerId(1), epoch: 0 };
        let end = TransactionEnd::Committed;
        let commit =
            ControlRecord { producer, end, first: Offset(2), stable: Offset(4) }.to_batch(TimestampMs(1));
        let log = [batch(RECORD, 0, 1), batch(RECORD, 2, 1), batch(commit.bytes(), 3, 1)];
        let mut found = UncommittedTransactions::default();
        for batch in &log {
            found.add(batch);
        }

        assert_eq!([found.fate(&log[0]), found.fate(&log[1])], [Fate::Unknown, Fate::Committed]);
        assert!(found.contains(&log[0]));
    }

    /// Regression: an import omitted the unproven end of a transaction, but took its first records for committed.
    #[test]
    fn a_commit_among_omitted_batches_does_not_count() {
        let storage = SimDisk::new(1).storage();
        let dir = Path::new("/data");
        let now = TimestampMs(1);
        let new = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(1) };
        let options = Options { reserve_bytes: 0, ..Options::new(now) };
        let engine = Engine::open_or_format(Arc::clone(&storage), dir, new, options).unwrap();
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let (log, _) = engine.open_log(log, LogConfig::default()).unwrap();
        let producer = ProducerEpoch { id: ProducerId(1), epoch: 0 };
        let end = TransactionEnd::Committed;
        let records = batch(RECORD, 0, 1);

        log.append(&Batch::copied(batch(RECORD, 0, 1)), now).unwrap();
        let commit = ControlRecord { producer, end, first: Offset(0), stable: Offset(9) }.to_batch(now);
        log.append(&commit, now).unwrap();
        log.sync().unwrap();
        let files = offline::find(storage.as_ref(), dir).unwrap().logs.remove(0);
        let files = LogFiles { unproven_from: Some(Offset(records.count().into())), ..files };

        let fates = [true, false].map(|takes_unproven| {
            let stretches = [Stretch::new(&files, Offset::ZERO)];
            UncommittedTransactions::find_in(storage.as_ref(), &stretches, Offset::ZERO, takes_unproven)
                .unwrap()
                .fate(&records)
        });

        assert_eq!(fates, [Fate::Committed, Fate::Unknown]);
    }
}
