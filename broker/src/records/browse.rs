//! A page of one log, as release 0.1 has defined it. It is one scan of a [search](super::search).
//!
//! The records of a page share [`VALUE_BYTES_MAX`] equally, and keys and headers get a quarter of that each. So large
//! records never shorten a page, and the answer stays below 2 MiB.

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    BROWSED_RECORDS_MAX, BrowseFrom, BrowseRequest, Browsed, OffsetSpec, RecordFilter, Scan, ScanItem,
};
use tidelog_wire::ids::{LogId, Offset};

use super::Records;
use super::committed::Isolation;
use crate::error::{BrokerError, invalid_request};

/// Bytes of all values in a page.
const VALUE_BYTES_MAX: u32 = 1 << 20;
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
        let mut found = self.first_page(log, from, count, isolation).await?;
        if found.next >= found.high_watermark {
            return Ok(found);
        }
        let uncommitted = isolation == Isolation::Uncommitted;
        let scan = Scan {
            log,
            offsets: found.from..found.high_watermark,
            filter: RecordFilter { text: search, uncommitted, raw: true, ..RecordFilter::default() },
            backward: false,
            skips_damage: false,
            is_first: false,
            count,
            bytes_max: u32::MAX,
            record_bytes_max: VALUE_BYTES_MAX / count,
        };
        let scanned = Box::pin(self.scan(scan)).await?;
        for item in scanned.items {
            match item {
                ScanItem::Record(record) => found.records.push(record.record),
                // Retention or a trim has just removed the first records.
                ScanItem::Gap(gap) => {
                    found = Browsed { records: Vec::new(), from: gap.end, log_start: gap.end, ..found }
                }
            }
        }
        Ok(Browsed { next: scanned.rest.start, ..found })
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
}
