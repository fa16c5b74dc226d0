//! A worker often locks only a few records of a large batch, and should not have to download the whole batch.
//! So this module packs the records that one request has locked in one log into new batches.
//!
//! The worker gets exactly these records, with the header of their batch and without compression. The
//! exception is a record that is too large for any response in this form. It comes with its whole compressed
//! batch.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_messages::protocol::AcquiredRange;
use tidelog_state::queues::{Holder, UnfinishedRecord};
use tidelog_wire::batch::{AnyBatch, HEADER_BYTES};
use tidelog_wire::ids::Offset;
use tidelog_wire::limits::FETCH_BYTES_MAX;
use tidelog_wire::records::{EncodedRecord, with_records};

/// What a request may lock in one log.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockRequest {
    pub(super) holder: Holder,
    pub(super) records_max: usize,
    /// The records never exceed this size, not even the first record. So with 0, the answer only tells
    /// whether there is a record.
    pub(super) bytes_max: usize,
    pub(super) company: OtherWork,
}

/// What else the worker has, or may get with the same request. That decides which retries it can take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OtherWork {
    /// The worker has nothing else, so it can take any retry.
    Nothing,
    /// It holds earlier records, so it takes no retry that must be delivered alone.
    EarlierRecords,
    /// The request asks other logs too, so it takes no retry.
    OtherLogs,
}

/// Records of different kinds are never delivered together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    /// A new record must not fail with a retry.
    is_retry: bool,
    /// The record comes from its dead letter. The offsets of its batch may overlap a batch of the log.
    is_copy: bool,
}

/// The records that one request has locked in one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcquiredRecords {
    /// Batches with these records, in order.
    pub batches: Vec<Bytes>,
    /// Their offsets, in order.
    pub ranges: Vec<AcquiredRange>,
    /// Set if a record may have killed a worker: the most jobs that should run at once with it.
    pub jobs_max: Option<u16>,
    /// The bytes that the next record needs, if not even that one has fitted.
    pub(super) needs: Option<usize>,
}

impl AcquiredRecords {
    /// The size of its batches.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }
}

/// The bytes and the deliveries of records.
type Records = BTreeMap<Offset, (Bytes, u32)>;

/// Collects locked records, and packs them into [`AcquiredRecords`].
#[derive(Debug)]
pub(super) struct RecordPacker {
    ask: LockRequest,
    /// By base offset.
    batches: BTreeMap<i64, (AnyBatch, Records)>,
    records: usize,
    bytes: usize,
    /// The kind of its records, once it has admitted one.
    kind: Option<Kind>,
    acquired: AcquiredRecords,
}

impl RecordPacker {
    pub(super) fn new(ask: LockRequest) -> Self {
        Self {
            ask,
            batches: BTreeMap::new(),
            records: 0,
            bytes: 0,
            kind: None,
            acquired: AcquiredRecords::default(),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub(super) const fn is_full(&self) -> bool {
        self.records >= self.ask.records_max
    }

    pub(super) fn takes_retries(&self) -> bool {
        self.ask.company != OtherWork::OtherLogs && self.kind.is_none_or(|kind| kind.is_retry)
    }

    /// Whether a record may join, whose deliveries have at most `batch_max` records.
    pub(super) fn admits(&mut self, batch_max: Option<u16>, is_copy: bool) -> bool {
        let kind = Kind { is_retry: batch_max.is_some(), is_copy };
        let has_place = |max| {
            self.records < usize::from(max)
                && match self.ask.company {
                    OtherWork::Nothing => true,
                    OtherWork::EarlierRecords => max > 1,
                    OtherWork::OtherLogs => false,
                }
        };
        batch_max.is_none_or(has_place) && *self.kind.get_or_insert(kind) == kind
    }

    /// Whether it has space for the record.
    pub(super) fn fits(&mut self, record: &EncodedRecord, batch: &AnyBatch) -> bool {
        let needs =
            if is_huge(&record.bytes) { batch.bytes().len() } else { HEADER_BYTES + record.bytes.len() };
        let fits = self.bytes + needs <= self.ask.bytes_max && (self.is_empty() || !is_huge(&record.bytes));
        self.acquired.needs = (!fits && self.is_empty()).then_some(needs);
        fits
    }

    pub(super) fn add(&mut self, record: &EncodedRecord, batch: &AnyBatch, locked: UnfinishedRecord) {
        let (_, records) = self.batches.entry(batch.header().base_offset).or_insert_with(|| {
            self.bytes += HEADER_BYTES;
            (batch.clone(), BTreeMap::new())
        });
        records.insert(record.offset, (record.bytes.clone(), locked.deliveries));
        self.records += 1;
        self.bytes += record.bytes.len();
        self.ask.records_max = self.ask.records_max.min(locked.batch_max.map_or(usize::MAX, usize::from));

        let jobs_max = locked.batch_max.filter(|_| locked.is_suspect);
        self.acquired.jobs_max = self.acquired.jobs_max.into_iter().chain(jobs_max).min();

        debug_assert!(
            self.records <= self.ask.records_max,
            "a delivery has no more records than its request and each of its records allow"
        );
        debug_assert!(
            is_huge(&record.bytes) || self.bytes <= self.ask.bytes_max,
            "a delivery has no more bytes than its request allows"
        );
        debug_assert!(
            locked.batch_max != Some(1) || self.ask.company == OtherWork::Nothing,
            "a record that must be alone goes only to a worker without other records"
        );
    }

    pub(super) fn finish(self) -> AcquiredRecords {
        let mut acquired = self.acquired;
        for (batch, records) in self.batches.into_values() {
            let parts: Vec<&[u8]> = records.values().map(|(bytes, _)| bytes.as_ref()).collect();
            let batch =
                if parts.iter().any(|part| is_huge(part)) { batch } else { with_records(&batch, &parts) };
            acquired.batches.push(batch.bytes().clone());
            for (offset, (_, deliveries)) in records {
                match acquired.ranges.last_mut() {
                    Some(before) if before.last.plus(1) == offset && before.deliveries == deliveries => {
                        before.last = offset;
                    }
                    _ => acquired.ranges.push(AcquiredRange { first: offset, last: offset, deliveries }),
                }
            }
        }
        acquired
    }
}

const fn is_huge(record: &[u8]) -> bool {
    HEADER_BYTES + record.len() > FETCH_BYTES_MAX
}
