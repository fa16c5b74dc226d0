//! Reads a range of one log or remote partition for `mirror verify` or `mirror copy-tail`, with only one fetch
//! in memory.
//!
//! The *copier* is the task that has made the copy. A check that used the copier's method could repeat the
//! copier's mistake. So this reader learns the outcomes of transactions as a consumer does: from Kafka's list
//! of aborted transactions, or from the abort marker that tidelog sends instead of an aborted batch. The copier
//! uses neither.
//!
//! The reader skips offsets only with a proof that they have no record: a later batch, the log start, or the
//! next offset that a local read returns. An empty answer of another cluster proves nothing, so the reader asks
//! again, and finally fails.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use futures_util::FutureExt as _;
use tidelog_broker::Isolation;
use tidelog_wire::batch::{AnyBatch, BatchError, BatchLimits, CHAIN_FROM};
use tidelog_wire::records::{Record, Records, TransactionEnd, transaction_end};

use super::Result;
use super::sides::{PAUSE, Page, Side};

/// Most fetches in a row that bring nothing.
const EMPTY_FETCHES_MAX: u32 = 60;

/// A batch with a correct checksum.
#[derive(Clone, Debug)]
pub(crate) struct CheckedBatch {
    pub(crate) batch: AnyBatch,
    pub(crate) base: u64,
    pub(crate) last: u64,
    /// Only a reader of committed records knows this.
    pub(crate) is_aborted: bool,
}

impl CheckedBatch {
    /// Whether a consumer gets records from it.
    pub(crate) const fn has_records(&self) -> bool {
        !self.is_aborted && !self.batch.is_control() && self.batch.count() > 0
    }

    /// Whether both have the same offsets and bytes. Their leader epochs may differ.
    pub(crate) fn equals(&self, other: &Self) -> bool {
        self.base == other.base
            && self.batch.bytes().get(CHAIN_FROM..) == other.batch.bytes().get(CHAIN_FROM..)
    }
}

pub(crate) struct Reader<'a> {
    side: Side<'a>,
    isolation: Isolation,
    /// The offsets that it has not fetched yet.
    left: Range<u64>,
    /// The highest log start that it has seen.
    pub(crate) log_start: u64,
    fetched: VecDeque<CheckedBatch>,
}

impl<'a> Reader<'a> {
    /// The log must have reached the end of `range` for this kind of reader.
    pub(crate) const fn new(side: Side<'a>, isolation: Isolation, range: Range<u64>) -> Self {
        Self { side, isolation, left: range, log_start: 0, fetched: VecDeque::new() }
    }

    /// The next batch of any kind. The first one may begin before the range.
    pub(crate) async fn next_batch(&mut self) -> Result<Option<CheckedBatch>> {
        self.fill().await?;
        Ok(self.fetched.pop_front())
    }

    /// The next batch with records for a consumer.
    pub(crate) async fn next_data(&mut self) -> Result<Option<CheckedBatch>> {
        loop {
            let read = self.next_batch().await?;
            if read.as_ref().is_none_or(CheckedBatch::has_records) {
                return Ok(read);
            }
        }
    }

    /// Skips everything before `last`, and returns the batch that ends with this offset.
    pub(crate) async fn ending_at(&mut self, last: u64) -> Result<Option<CheckedBatch>> {
        while self.fetched.front().is_some_and(|read| read.last < last) {
            self.fetched.pop_front();
        }
        self.left.start = self.left.start.max(last);
        self.fill().await?;
        Ok(self.fetched.front().filter(|read| read.last == last).cloned())
    }

    /// The records of a batch of this log.
    pub(crate) async fn records(&self, read: &CheckedBatch) -> Result<Vec<Record>> {
        /// Decoding more than this would delay the other tasks of the thread.
        const INLINE_BYTES_MAX: usize = 4 << 10;
        let batch = read.batch.clone();
        let decoding = async move { Records::of(batch)?.collect::<Result<Vec<_>, _>>() };
        let decoded = if read.batch.bytes().len() <= INLINE_BYTES_MAX {
            decoding.await
        } else {
            self.side
                .effects()
                .blocking(decoding)
                .await
                .map_err(|error| self.side.unreadable(read.base, &error))?
        };
        decoded.map_err(|error| self.side.unreadable(read.base, &error))
    }

    async fn fill(&mut self) -> Result<()> {
        let mut empty = 0;
        while self.fetched.is_empty() && !self.left.is_empty() {
            let from = self.left.start;
            let page = self.side.fetch(from, self.isolation).boxed().await?;
            self.take(page)?;
            if self.left.start == from {
                empty += 1;
                if empty == EMPTY_FETCHES_MAX {
                    let why =
                        format!("it returns no batch, although it has reached offset {}", self.left.end);
                    return Err(self.side.unreadable(from, &why));
                }
                self.side.effects().sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    fn take(&mut self, Page { batches, mut aborted, start, next }: Page) -> Result<()> {
        aborted.sort_by_key(|transaction| transaction.first_offset);
        let mut later = aborted.iter().peekable();
        let mut aborting = BTreeSet::new();
        for mut bytes in batches {
            while !self.left.is_empty() {
                let batch = match AnyBatch::take_first(&mut bytes, BatchLimits::CAP) {
                    Ok(Some(batch)) => batch,
                    Ok(None) | Err(BatchError::Truncated { .. }) => break,
                    Err(error) => return Err(self.side.unreadable(self.left.start, &error)),
                };
                let offsets =
                    batch.base_offset().zip(batch.last_offset()).map(|(base, last)| (base.get(), last.get()));
                let (base, last) = offsets
                    .ok_or_else(|| self.side.unreadable(self.left.start, &"a batch has a negative offset"))?;

                while let Some(begun) = later.next_if(|one| one.first_offset <= last.cast_signed()) {
                    aborting.insert(begun.producer_id);
                }

                let producer = batch.header().producer_id;
                let is_abort = transaction_end(&batch).map_err(|error| self.side.unreadable(base, &error))?
                    == Some(TransactionEnd::Aborted);
                if is_abort {
                    aborting.remove(&producer);
                }

                let is_aborted = self.isolation == Isolation::Committed
                    && (is_abort || batch.is_transactional() && aborting.contains(&producer));
                if last >= self.left.start && base < self.left.end {
                    self.fetched.push_back(CheckedBatch { batch, base, last, is_aborted });
                }
                self.left.start = self.left.start.max(last.saturating_add(1));
            }
        }

        self.log_start = self.log_start.max(start);
        self.left.start = self.left.start.max(start).max(next);
        Ok(())
    }
}
