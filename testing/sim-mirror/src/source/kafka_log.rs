//! A partition as Kafka would have it. It takes its batches from a log of tidelog, and keeps their offsets.
//!
//! | Kafka | here |
//! |---|---|
//! | a marker has no offsets, and readers get a list of aborts | the same |
//! | the cleaner leaves empty batches, and later removes markers and tombstones | [`KafkaLog::clean`] |
//! | an unclean election loses the tail, and uses its offsets again | [`KafkaLog::add_doomed_tail`], then [`KafkaLog::elect`] |
//! | `acks=1` needs no follower, but the high watermark does | [`KafkaLog::stall_followers`] |
//! | a new replica learns only the epochs of the batches that are left | [`KafkaLog::reassign`] |
//! | after a crash, or at another replica, the log start is an earlier one | [`KafkaLog::forget_start`] |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use tidelog_messages::kafka::{
    AbortedTransaction, Batches, EpochEndOffset, ErrorCode, FetchPartition, PartitionData,
};
use tidelog_wire::batch::{AnyBatch, BatchHeader, BatchLimits};
use tidelog_wire::ids::LogId;
use tidelog_wire::records::{Record, TransactionEnd, retain, transaction_end, with_records};

use crate::contents::{Contents, records_of};
use crate::journal::{CoverageEvent, Journal};
use crate::ledger::foreign_batch;

/// A partition of Kafka.
#[derive(Debug, Default)]
pub struct KafkaLog {
    start: i64,
    pub(super) end: i64,
    batches: Vec<AnyBatch>,
    /// The first offset of each leader epoch.
    epochs: BTreeMap<i32, i64>,
    /// The first offset of each producer's open transaction.
    open: BTreeMap<i64, i64>,
    /// The producer of each aborted transaction, and the offsets from its first record to its marker.
    aborted: Vec<(i64, Range<i64>)>,
    /// When the cleaner has first kept a tombstone, or a marker without records.
    kept_since: BTreeMap<i64, u64>,
    /// The next election loses the records from this offset on.
    pub(super) doomed: Option<i64>,
    /// The end of the followers, while they copy nothing.
    stalled_at: Option<i64>,
    /// The batches below the log start.
    deleted: Vec<AnyBatch>,
    /// The log has got all batches of the real one from this offset on.
    intact_from: i64,
    /// The start that clients see, while the log has forgotten a deletion.
    earlier_start: Option<i64>,
}

fn end_of(batch: &AnyBatch) -> i64 {
    batch.header().base_offset + i64::from(batch.header().last_offset_delta) + 1
}

/// The batch at another place. The checksum covers neither field.
pub(crate) fn placed(batch: &AnyBatch, base_offset: i64, leader_epoch: i32) -> Option<AnyBatch> {
    let header = BatchHeader { base_offset, leader_epoch, ..*batch.header() };
    AnyBatch::parse([header.encode().as_slice(), &batch.body()].concat().into(), BatchLimits::CAP).ok()
}

impl KafkaLog {
    pub(super) fn new(epoch: i32) -> Self {
        Self { epochs: [(epoch, 0)].into(), ..Self::default() }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.epochs.keys().next_back().copied().unwrap_or(0)
    }

    /// The end of the decided records, also of those that no client sees yet.
    fn decided(&self) -> i64 {
        self.open.values().copied().min().unwrap_or(self.end).max(self.start)
    }

    pub(super) fn log_start(&self) -> i64 {
        self.earlier_start.map_or(self.start, |earlier| earlier.max(self.intact_from).min(self.start))
    }

    /// Kafka deletes nothing above it. So it passes each batch of which the real log has deleted a part.
    pub(crate) fn high_watermark(&self) -> i64 {
        let cut = self.batches.first().filter(|first| first.header().base_offset < self.start);
        let lowest = cut.map_or(self.start, end_of);
        self.stalled_at.map_or(self.end, |end| end.max(lowest).min(self.end))
    }

    pub(super) fn stable(&self) -> i64 {
        self.decided().min(self.high_watermark())
    }

    /// Whether clients see another end than that of the real log.
    pub(super) const fn has_own_end(&self) -> bool {
        self.doomed.is_some() || self.stalled_at.is_some()
    }

    /// Holds the high watermark, while the leader acknowledges further records.
    pub fn stall_followers(&mut self) {
        self.stalled_at.get_or_insert(self.end);
    }

    /// Lets the high watermark follow the log end again.
    pub const fn resume_followers(&mut self) {
        self.stalled_at = None;
    }

    /// Shows the deleted records from `start` on again. The log must not be compacted.
    pub const fn forget_start(&mut self, start: i64) {
        self.earlier_start = Some(start);
    }

    /// Deletes the records that [`Self::forget_start`] has brought back.
    pub const fn delete_again(&mut self) {
        self.earlier_start = None;
    }

    /// Takes the log start and the new batches of the real log.
    pub(crate) fn follow(&mut self, start: u64, batches: Vec<AnyBatch>) {
        if self.doomed.is_some() {
            return;
        }

        let next = batches.first().map_or(start.cast_signed(), |first| first.header().base_offset);
        if next > self.end {
            self.open.clear();
            self.intact_from = next;
        }

        for batch in batches {
            if end_of(&batch) > self.end {
                self.append(batch);
            }
        }

        self.start = self.start.max(start.cast_signed());
        self.end = self.end.max(self.start);
        let count = self.batches.partition_point(|batch| end_of(batch) <= self.start);
        self.deleted.extend(self.batches.drain(..count));
    }

    fn append(&mut self, mut batch: AnyBatch) {
        let BatchHeader { base_offset, producer_id, .. } = *batch.header();
        if let Ok(Some(end)) = transaction_end(&batch) {
            let first = self.open.remove(&producer_id).filter(|_| end == TransactionEnd::Aborted);
            self.aborted.extend(first.map(|first| (producer_id, first..base_offset)));
            // Length, attributes and deltas; a key with the type; a value with the coordinator's epoch; no headers.
            let record = [
                32,
                0,
                0,
                0,
                8,
                0,
                0,
                0,
                u8::from(end == TransactionEnd::Committed),
                12,
                0,
                0,
                0,
                0,
                0,
                0,
                0,
            ];
            batch = with_records(&batch, &[&record]);
        } else if batch.is_transactional() {
            self.open.entry(producer_id).or_insert(base_offset);
        }

        self.end = end_of(&batch);
        self.batches.extend(placed(&batch, base_offset, self.epoch()));
    }

    /// Appends records that only the leader has. The log takes no others until the next election.
    pub fn add_doomed_tail(&mut self, records: u32) {
        self.doomed.get_or_insert(self.end);
        if let Some(batch) = foreign_batch(records).and_then(|batch| placed(&batch, self.end, 0)) {
            self.append(batch);
        }
    }

    /// Begins a leader epoch.
    pub fn elect(&mut self) {
        self.end = self.doomed.take().unwrap_or(self.end);
        self.batches.retain(|batch| end_of(batch) <= self.end);
        self.epochs.insert(self.epoch() + 1, self.end);
    }

    /// Moves the partition to a broker that has just copied it.
    pub fn reassign(&mut self) {
        self.elect();
        let mut epochs = BTreeMap::from([(self.epoch(), self.end)]);
        for batch in &self.batches {
            epochs.entry(batch.header().leader_epoch).or_insert(batch.header().base_offset);
        }
        self.epochs = epochs;
        self.deleted.clear();
        self.intact_from = self.intact_from.max(self.start);
    }

    fn is_aborted(&self, batch: &AnyBatch) -> bool {
        let BatchHeader { base_offset, producer_id, .. } = batch.header();
        self.aborted
            .iter()
            .any(|(producer, offsets)| producer == producer_id && offsets.contains(base_offset))
    }

    /// Compacts the stable batches, except the last batch of the log. That of a producer keeps its header.
    pub fn clean(&mut self, now_ms: u64, retention_ms: u64, journal: &Journal) {
        let limit = self.stable().min(self.end - 1);
        let old: Vec<_> =
            self.batches.drain(..self.batches.partition_point(|batch| end_of(batch) <= limit)).collect();
        let valid = records_of(old.iter().filter(|batch| !self.is_aborted(batch)));
        let newest: BTreeMap<_, _> = valid.into_values().map(|record| (record.key, record.offset)).collect();
        let last_of: BTreeMap<_, _> = old
            .iter()
            .chain(&self.batches)
            .map(|batch| (batch.header().producer_id, end_of(batch)))
            .collect();
        let mut kept = Vec::new();
        let mut with_data = BTreeSet::new();
        let mut expires = |offset: i64, seen| {
            let expires = *self.kept_since.entry(offset).or_insert(now_ms) + retention_ms < now_ms;
            if expires {
                journal.note(seen, &offset);
            }
            expires
        };

        for batch in old {
            let BatchHeader { base_offset, producer_id, .. } = *batch.header();
            let left = if batch.count() == 0 {
                None
            } else if batch.is_control() {
                (with_data.remove(&producer_id) || !expires(base_offset, CoverageEvent::ExpiredMarker))
                    .then(|| batch.clone())
            } else {
                let stays = |record: &Record| {
                    newest.get(&record.key) == Some(&record.offset)
                        && (record.value.is_some()
                            || !expires(record.offset.get().cast_signed(), CoverageEvent::ExpiredTombstone))
                };
                let left = retain(&batch, stays)
                    .ok()
                    .flatten()
                    .or_else(|| Some(batch.clone()))
                    .filter(|left| left.count() > 0);
                with_data.extend(left.as_ref().map(|_| producer_id));
                left
            };
            kept.extend(left.or_else(|| {
                (last_of.get(&producer_id) == Some(&end_of(&batch))).then(|| batch.without_records())
            }));
        }

        self.batches.splice(..0, kept);
        let has_marker =
            |at: i64| self.batches.iter().any(|batch| batch.header().base_offset == at && batch.count() > 0);
        self.aborted.retain(|(_, offsets)| has_marker(offsets.end));
    }

    /// The largest epoch up to `epoch`, and where it ends.
    pub(super) fn epoch_end(&self, epoch: i32) -> EpochEndOffset {
        EpochEndOffset {
            epoch: self.epochs.range(..=epoch).next_back().map_or(epoch, |(found, _)| *found),
            end_offset: self
                .epochs
                .range(epoch + 1..)
                .next()
                .map_or(self.end, |(_, first)| *first)
                .max(self.start),
        }
    }

    pub(super) fn fetch(
        &self,
        asked: &FetchPartition,
        only_committed: bool,
    ) -> Result<PartitionData, ErrorCode> {
        let FetchPartition { fetch_offset: from, last_fetched_epoch: last, .. } = *asked;
        let mut data = PartitionData {
            log_start_offset: self.log_start(),
            last_stable_offset: self.stable(),
            high_watermark: self.high_watermark(),
            ..PartitionData::default()
        };

        if from < self.log_start() || last > self.epoch() {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }

        let diverging_epoch = self.epoch_end(last);
        if last >= 0 && (diverging_epoch.epoch < last || diverging_epoch.end_offset < from) {
            return Ok(PartitionData { diverging_epoch, ..data });
        }
        if from > self.end {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }

        let limit = if only_committed { self.stable() } else { self.high_watermark() };
        let mut left = usize::try_from(asked.partition_max_bytes).unwrap_or(0);
        let mut batches = Vec::<Bytes>::new();
        for batch in self
            .deleted
            .iter()
            .chain(&self.batches)
            .filter(|batch| (from + 1..=limit).contains(&end_of(batch)))
        {
            if left > 0 || batches.is_empty() {
                left = left.saturating_sub(batch.bytes().len());
                batches.push(batch.bytes().clone());
            }
        }

        let aborted = self.aborted.iter().filter(|(_, offsets)| offsets.end >= from);
        let aborted =
            aborted.map(|(id, offsets)| AbortedTransaction { producer_id: *id, first_offset: offsets.start });
        data.records = Batches(batches);
        data.aborted_transactions = only_committed.then(|| aborted.collect());
        Ok(data)
    }

    pub(crate) fn contents(&self, log: LogId) -> Contents {
        let [start, stable, end] = [self.start, self.decided(), self.end].map(i64::cast_unsigned);
        let valid = records_of(self.batches.iter().filter(|batch| !self.is_aborted(batch)));
        Contents {
            log,
            start,
            stable,
            end,
            epoch: self.epoch(),
            batches: self.batches.clone(),
            records: records_of(&self.batches).split_off(&start),
            committed: valid.into_keys().filter(|offset| (start..stable).contains(offset)).collect(),
        }
    }
}
