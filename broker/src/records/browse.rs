//! Decoded records for people: a page of one log, with an optional search.
//!
//! 1. Find the first offset, inside of the log.
//! 2. Fetch batches as a consumer does. So archived records, gaps and permissions need no code here.
//! 3. Decode and search them on a thread that may block. Repeat until the page is full or a limit is reached.
//!
//! A producer chooses the records, so everything has a limit: the bytes that are read and decompressed, the time,
//! and the requests that run at once. The records of a page share [`VALUE_BYTES_MAX`] equally, and keys and headers
//! get a quarter of that each. So large records never shorten a page, and the answer stays below 2 MiB.

use std::time::Duration;

use bytes::Bytes;
use memchr::memmem::Finder;
use tidelog_wire::access::Operation;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::lengths::{narrow, wide};
use tidelog_wire::limits::MIB;
use tidelog_wire::protocol::{
    BROWSED_RECORDS_MAX, BrowseFrom, BrowseRequest, Browsed, BrowsedRecord, Excerpt, FetchRequest, OffsetSpec,
};
use tidelog_wire::records::Record;

use super::Records;
use super::committed::Isolation;
use super::fetch::{Fetched, NoBudget};
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::fairness::FairPermit;

/// Requests that run at once. Each holds one fetch, and one decompressed batch.
pub(crate) const BROWSING_MAX: usize = 4;
/// Bytes of one fetch, and the number of fetches for a page. A fetch has at least one batch, even a larger one.
const FETCH_BYTES: u32 = 1 << 20;
const FETCHES_MAX: usize = 16;
/// A page ends with the batch that exceeds these decompressed bytes, or with the fetch that exceeds this time.
const DECODED_BYTES_MAX: usize = 16 * MIB;
const TIME_MAX: Duration = Duration::from_millis(500);
/// Bytes of all values in a page.
const VALUE_BYTES_MAX: usize = MIB;
/// Most headers of a record, and the memory that one needs besides its bytes.
const HEADERS_MAX: usize = 64;
const HEADER_OVERHEAD: usize = size_of::<(Excerpt, Option<Excerpt>)>();
const SEARCH_BYTES_MAX: usize = 1024;

impl Records<'_> {
    /// Returns a page of records. Only the leader of the log answers.
    ///
    /// The page may end early, also without a record. Then [`Browsed::next`] is below the high watermark. It also
    /// ends before a range that cannot be read, and the request for the next page fails.
    /// A page of committed records has the last stable offset as its high watermark.
    pub async fn browse(self, request: BrowseRequest, isolation: Isolation) -> Result<Browsed, BrokerError> {
        let BrowseRequest { log, from, count, search } = request;
        self.context.check_log(Operation::Read, log)?;
        if !(1..=BROWSED_RECORDS_MAX).contains(&count)
            || search.as_ref().is_some_and(|bytes| bytes.len() > SEARCH_BYTES_MAX)
        {
            return Err(invalid_request!(
                "a page has 1 to {BROWSED_RECORDS_MAX} records, and a search at most {SEARCH_BYTES_MAX} bytes"
            ));
        }
        let found = self.first_page(log, from, count, isolation).await?;
        if found.next >= found.high_watermark {
            return Ok(found);
        }
        let turn = self.context.turn(&self.shared.browsing, self.context.deadline()).await;
        let turn = turn.ok_or_else(|| not_ready!("a thread for browsing"))?;
        let search = search.map(|bytes| Box::new(Finder::new(&bytes).into_owned()));
        let count = narrow(count.into());
        self.fill(log, Page { found, isolation, count, search, decoded_bytes: 0, _turn: turn }).await
    }

    /// A page without records that begins at the right offset.
    async fn first_page(
        self,
        log: LogId,
        from: BrowseFrom,
        count: u32,
        isolation: Isolation,
    ) -> Result<Browsed, BrokerError> {
        let log_start = self.offset_at(log, OffsetSpec::Earliest, false).await?;
        let wanted = match from {
            BrowseFrom::Offset(offset) => Some(offset),
            BrowseFrom::Time(time) => Some(self.offset_at(log, OffsetSpec::Time(time), false).await?),
            BrowseFrom::Newest => None,
        };
        // Without a quorum round, because a page that follows a log asks often.
        let end = if isolation == Isolation::Committed { OffsetSpec::Stable } else { OffsetSpec::Latest };
        let high_watermark = self.offset_at(log, end, true).await?;
        let wanted = wanted.unwrap_or(Offset(high_watermark.get().saturating_sub(count.into())));
        let from = wanted.min(high_watermark).max(log_start);
        Ok(Browsed { records: Vec::new(), from, next: from, log_start, high_watermark })
    }

    async fn fill(self, log: LogId, mut page: Page) -> Result<Browsed, BrokerError> {
        let deadline = self.context.effects().after(TIME_MAX);
        for _ in 0..FETCHES_MAX {
            let (offset, is_first) = (page.found.next, page.found.next == page.found.from);
            let request = FetchRequest {
                log,
                offset,
                max_bytes: FETCH_BYTES,
                min_bytes: 0,
                max_wait_ms: 0,
                any_replica: false,
            };
            // The limit of requests bounds the memory already.
            let fetched = match Box::pin(self.fetch(&request, page.isolation, &mut NoBudget)).await {
                Ok(fetched) => fetched,
                // Retention or a trim has just removed the first records.
                Err(BrokerError::OffsetOutOfRange { start, .. }) if is_first && start > offset => {
                    page.found = Browsed { from: start, next: start, log_start: start, ..page.found };
                    continue;
                }
                Err(error) if is_first => return Err(error),
                Err(_) => break,
            };
            let decoded = self.context.effects().blocking(async move { (page.add(fetched), page) }).await;
            let failed = |reason| BrokerError::ReadFailed { log, reason };
            let added;
            (added, page) = decoded.map_err(|error| failed(error.to_string()))?;
            match added {
                Err(reason) if page.found.next == page.found.from => {
                    return Err(failed(format!("the batch at offset {offset} cannot be decoded: {reason}")));
                }
                Ok(()) if !page.is_complete() && !self.context.effects().has_passed(deadline) => {}
                Ok(()) | Err(_) => break,
            }
        }
        Ok(page.found)
    }
}

/// A page that is being filled.
struct Page {
    found: Browsed,
    isolation: Isolation,
    count: usize,
    search: Option<Box<Finder<'static>>>,
    decoded_bytes: usize,
    /// The page has it, because its thread goes on if the client has gone.
    _turn: FairPermit,
}

impl Page {
    fn is_full(&self) -> bool {
        self.found.records.len() >= self.count
    }

    fn is_complete(&self) -> bool {
        self.is_full()
            || self.decoded_bytes >= DECODED_BYTES_MAX
            || self.found.next >= self.found.high_watermark
    }

    /// Examines the records of a fetch, as far as the limits allow.
    fn add(&mut self, fetched: Fetched) -> Result<(), String> {
        self.found.log_start = fetched.log_start;
        self.found.high_watermark = match self.isolation {
            Isolation::Uncommitted => fetched.high_watermark,
            Isolation::Committed => fetched.last_stable_offset,
        };
        for bytes in fetched.batches {
            if self.is_complete() {
                return Ok(());
            }
            let batch = AnyBatch::parse(bytes, BatchLimits::CAP).map_err(|error| error.to_string())?;
            let records = tidelog_wire::records::Records::of(&batch).map_err(|error| error.to_string())?;
            self.decoded_bytes = self.decoded_bytes.saturating_add(records.bytes());
            for record in records {
                let record = record.map_err(|error| error.to_string())?;
                if self.is_full() {
                    return Ok(());
                }
                // The first batch may begin before the page.
                if record.offset >= self.found.next {
                    self.examine(&record);
                }
            }
            // The last offsets of a batch, and of the log, may have no records.
            self.found.next = self.found.next.max(batch.last_offset().unwrap_or_default().plus(1));
        }
        self.found.next = self.found.next.max(fetched.next_offset);
        Ok(())
    }

    fn examine(&mut self, record: &Record) {
        self.found.next = record.offset.plus(1);
        let mut texts = [&record.key, &record.value].into_iter().flatten();
        if self.search.as_ref().is_none_or(|search| texts.any(|text| search.find(text).is_some())) {
            self.found.records.push(shorten(record, VALUE_BYTES_MAX / self.count));
        }
    }
}

/// The record with at most `share` bytes of its value, and a quarter of that for its key and for its headers.
fn shorten(record: &Record, share: usize) -> BrowsedRecord {
    let (mut headers, mut left) = (Vec::new(), share / 4);
    for header in record.headers.iter().take(HEADERS_MAX) {
        let Some(bytes_max) = left.checked_sub(HEADER_OVERHEAD) else { break };
        let name = excerpt(&header.key, bytes_max / 2);
        let value = header.value.as_ref().map(|value| excerpt(value, bytes_max / 2));
        left = bytes_max - name.bytes.len() - value.as_ref().map_or(0, |value| value.bytes.len());
        headers.push((name, value));
    }
    BrowsedRecord {
        offset: record.offset,
        time: record.timestamp,
        key: record.key.as_ref().map(|key| excerpt(key, share / 4)),
        value: record.value.as_ref().map(|value| excerpt(value, share)),
        headers,
        header_count: wide(record.headers.len()),
    }
}

fn excerpt(bytes: &Bytes, max: usize) -> Excerpt {
    Excerpt { bytes: bytes.get(..max).unwrap_or(bytes).to_vec(), length: wide(bytes.len()) }
}
