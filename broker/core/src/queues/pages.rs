//! A worker often takes a few records of a large batch, and reading the batch again for each request would be
//! slow. So the leader of a queue keeps two *pages* of decoded records. One page is for new records, which
//! the queue reads in order. The other page is for single earlier records, such as retries, so that these do
//! not evict the first page.
//!
//! A page is read as a fetch reads: also from the archive in the object store, and without aborted records if
//! the share group reads only committed records. All kept pages of a node share one memory budget. A page for
//! which the budget has no space is dropped, and read again when it is needed. One *round* (the requests that
//! share one raft entry) reads only a limited amount, so that acknowledgements do not wait long.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::protocol::Isolation;
use tidelog_wire::batch::{AnyBatch, BatchLimits, Codec};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::limits::{KIB, MIB};
use tidelog_wire::records::{EncodedRecord, EncodedRecords, Record, Records, with_records};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::WorkQueues;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};
use crate::records::fetch::{FetchLimits, LogFetch, NoBudget};

/// Most bytes of kept pages on a node.
pub(super) const KEPT_BYTES_MAX: usize = 24 * MIB;
/// What one round may read into each of the two pages.
const ROUND_BYTES: usize = 8 * MIB;
/// A round begins no further read into a page after this time.
const ROUND_TIME: Duration = Duration::from_millis(100);
/// A smaller read counts as this much.
const READ_BYTES_MIN: usize = 32 * KIB;
/// Longest wait of a round for the archive. The store is read on, and a later round finds the records in the cache.
const ARCHIVE_WAIT: Duration = Duration::from_millis(200);

/// How the reader is expected to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// With the next record.
    Sequential,
    /// Anywhere.
    Single,
}

impl Access {
    /// The bytes to read, and the most records to decode.
    const fn size(self) -> (usize, usize) {
        match self {
            Self::Sequential => (512 * KIB, 8192),
            Self::Single => (16 * KIB, 64),
        }
    }
}

/// The records of the offsets `from..next`.
#[derive(Debug)]
pub(super) struct Page {
    from: Offset,
    pub(super) next: Offset,
    batches: Vec<AnyBatch>,
    /// Each with the place of its batch.
    pub(super) records: Vec<(EncodedRecord, usize)>,
    bytes: usize,
}

/// What a log has at an offset.
#[derive(Debug)]
pub(super) enum RecordLookup<'a> {
    Record(&'a EncodedRecord, &'a AnyBatch),
    /// No record for the queue, up to this offset.
    Nothing(Offset),
    /// Not known now: the archive is slow, or a transaction is open.
    Later,
    /// This round has read enough.
    Spent,
}

/// The two pages of one queue.
#[derive(Debug)]
pub(super) struct Pages {
    log: LogId,
    isolation: Isolation,
    sequential: Slot,
    single: Slot,
    /// Whether this round has waited for the archive in vain.
    is_archive_slow: bool,
}

#[derive(Debug, Default)]
struct Slot {
    page: Option<Page>,
    kept: Option<OwnedSemaphorePermit>,
    /// Bytes that this round has read.
    spent: usize,
    /// The end of this round's time for reads, once it has begun one.
    until: Option<Deadline>,
}

impl Pages {
    pub(super) fn new(log: LogId, isolation: Isolation) -> Self {
        Self { log, isolation, sequential: Slot::default(), single: Slot::default(), is_archive_slow: false }
    }

    pub(super) async fn find(
        &mut self,
        queues: WorkQueues<'_>,
        offset: Offset,
        access: Access,
    ) -> Result<RecordLookup<'_>, BrokerError> {
        let has =
            |slot: &Slot| slot.page.as_ref().is_some_and(|page| (page.from..page.next).contains(&offset));
        let is_sequential = has(&self.sequential) || access == Access::Sequential && !has(&self.single);
        let slot = if is_sequential { &mut self.sequential } else { &mut self.single };
        if !has(slot) {
            let effects = queues.context.effects();
            if slot.spent >= ROUND_BYTES || slot.until.is_some_and(|until| effects.has_passed(until)) {
                return Ok(RecordLookup::Spent);
            }

            slot.until.get_or_insert_with(|| effects.after(ROUND_TIME));
            let is_archived =
                queues.context.attached()?.reader(self.log).is_some_and(|reader| offset < reader.start());
            if is_archived && self.is_archive_slow {
                return Ok(RecordLookup::Later);
            }

            slot.page = None;
            slot.kept = None;
            slot.spent += READ_BYTES_MIN;

            let reading = Box::pin(queues.read_page(self.log, self.isolation, offset, access));
            let read =
                if is_archived { effects.timeout(ARCHIVE_WAIT, reading).await } else { Ok(reading.await) };
            self.is_archive_slow |= read.is_err();
            let Ok(page) = read else { return Ok(RecordLookup::Later) };
            slot.spent += slot.page.insert(page?).bytes.saturating_sub(READ_BYTES_MIN);
        }
        Ok(slot.page.as_ref().map_or(RecordLookup::Later, |page| page.find(offset)))
    }

    /// The record at `offset`, in a round of its own. `None` if the log has none there.
    pub(super) async fn decoded(
        &mut self,
        queues: WorkQueues<'_>,
        offset: Offset,
    ) -> Result<Option<Record>, BrokerError> {
        self.end_round(&queues.shared.table.pages);
        let log = self.log;
        let batch = match self.find(queues, offset, Access::Single).await? {
            RecordLookup::Record(record, batch) => with_records(batch, &[&record.bytes]),
            RecordLookup::Nothing(_) => return Ok(None),
            RecordLookup::Later | RecordLookup::Spent => {
                return Err(not_ready!("offset {offset} of {log:#}"));
            }
        };
        let record = Records::of(batch).and_then(|mut records| records.next().transpose());
        record.map_err(|error| BrokerError::ReadFailed { log, reason: error.to_string() })
    }

    /// Takes a batch whose only record is at `offset`, so that [`Pages::find`] need not read that one.
    pub(super) fn put(&mut self, offset: Offset, batch: Bytes) {
        let decode = |batch| Page::empty(offset, offset.plus(1)).decode(vec![batch], Access::Single).ok();
        self.single.page = AnyBatch::parse(batch, BatchLimits::CAP).ok().and_then(decode);
        self.single.kept = None;
    }

    /// Ends a round. Keeps the pages for which `budget` has space.
    pub(super) fn end_round(&mut self, budget: &Arc<Semaphore>) {
        self.is_archive_slow = false;
        for slot in [&mut self.sequential, &mut self.single] {
            let bytes = slot.page.as_ref().and_then(|page| u32::try_from(page.bytes).ok());
            slot.kept = slot.kept.take().or_else(|| Arc::clone(budget).try_acquire_many_owned(bytes?).ok());
            slot.page = slot.page.take().filter(|_| slot.kept.is_some());
            slot.spent = 0;
            slot.until = None;
        }
    }
}

impl Page {
    fn empty(from: Offset, next: Offset) -> Self {
        Self { from, next, batches: Vec::new(), records: Vec::new(), bytes: 0 }
    }

    pub(super) fn find(&self, offset: Offset) -> RecordLookup<'_> {
        let first = self.records.get(self.records.partition_point(|(record, _)| record.offset < offset));
        match first.and_then(|(record, place)| Some((record, self.batches.get(*place)?))) {
            Some((record, batch)) if record.offset == offset => RecordLookup::Record(record, batch),
            Some((record, _)) => RecordLookup::Nothing(record.offset),
            None if offset < self.next => RecordLookup::Nothing(self.next),
            None => RecordLookup::Later,
        }
    }

    /// Adds the records of `batches`. Ends the page early if it has become too large.
    fn decode(mut self, batches: Vec<AnyBatch>, access: Access) -> Result<Self, String> {
        let (bytes_max, records_max) = access.size();
        // The batches share one buffer.
        self.bytes = batches.iter().map(|batch| batch.bytes().len()).sum();

        let mut decompressed = 0;
        'batches: for batch in batches {
            if decompressed > 2 * bytes_max {
                self.next = batch.base_offset().unwrap_or(self.from);
                break;
            }

            let records = EncodedRecords::of(&batch, self.from).map_err(|error| error.to_string())?;
            decompressed += if batch.codec() == Codec::None { 0 } else { records.bytes() };
            self.batches.push(batch);
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                if self.records.len() == records_max {
                    self.next = record.offset;
                    break 'batches;
                }
                self.records.push((record, self.batches.len() - 1));
            }
        }

        self.bytes +=
            decompressed + size_of_val(self.records.as_slice()) + size_of_val(self.batches.as_slice());
        Ok(self)
    }
}

impl WorkQueues<'_> {
    /// Reads a page from the offset `from` on. It covers no offset if nothing can be read now.
    pub(super) async fn read_page(
        self,
        log: LogId,
        isolation: Isolation,
        from: Offset,
        access: Access,
    ) -> Result<Page, BrokerError> {
        let (bytes_max, _) = access.size();
        let request = LogFetch { log, offset: from, bytes_max, any_replica: true, isolation };
        let limits = FetchLimits { bytes_min: 0, bytes_max, wait: Duration::ZERO };
        // A page is small, except for a single large batch.
        let fetched = match self.records().read_logs(&[request], limits, &mut NoBudget).await.pop() {
            Some(Ok(fetched)) => fetched,
            Some(Err(BrokerError::OffsetOutOfRange { start, .. })) if from < start => {
                return Ok(Page::empty(from, start));
            }
            Some(Err(error)) => return Err(error),
            None => return Ok(Page::empty(from, from)),
        };

        let failed = |reason: String| BrokerError::ReadFailed { log, reason };
        let parsed = fetched.batches.into_iter().map(|bytes| AnyBatch::parse(bytes, BatchLimits::CAP));
        let batches = parsed.collect::<Result<Vec<_>, _>>().map_err(|error| failed(error.to_string()))?;
        let page = Page::empty(from, fetched.next_offset);
        if batches.iter().all(|batch| batch.codec() == Codec::None) {
            return page.decode(batches, access).map_err(failed);
        }

        let Some(turn) = self.context.turn(self.records().batch_checks(), self.context.deadline()).await
        else {
            return Ok(Page::empty(from, from));
        };
        let decoding = self.context.effects().blocking(async move { (page.decode(batches, access), turn).0 });
        decoding.await.map_err(|error| failed(error.to_string()))?.map_err(failed)
    }
}
