//! A page of the records of one partition.
//!
//! The node asks the leader for the bounds of the log, and then for one scan of a search. The records of a page share
//! [`VALUE_BYTES_MAX`] equally, and keys and headers get a quarter of that each. So large records never shorten a page,
//! and the answer stays below 2 MiB.

#[cfg(test)]
mod tests;

use tidelog_broker::{Broker, BrokerError, Isolation};
use tidelog_messages::protocol::{BrowsedRecord, LogBounds, OffsetSpec, RecordFilter, Scan, ScanItem, typed};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};

use super::call;
use super::channels::{find_channel, log_of};
use crate::caller::HttpCaller;
use crate::problem::Problem;

/// Most records in one page.
const RECORDS_MAX: u32 = 500;
/// Bytes of all values in a page.
const VALUE_BYTES_MAX: u32 = 1 << 20;
const SEARCH_BYTES_MAX: usize = 1024;

/// Where a page begins. An offset outside of the log stands for its nearest end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecordPageStart {
    Offset(Offset),
    /// At the first record with this timestamp or a later one.
    Time(TimestampMs),
    /// As many offsets before the high watermark as the page has records.
    Newest,
}

/// Which records to read.
#[derive(Clone, Debug)]
pub(crate) struct RecordQuery {
    /// The generation of the page before. `None`: the current one.
    pub(crate) generation: Option<Generation>,
    pub(crate) partition: Partition,
    pub(crate) from: RecordPageStart,
    /// The more records a page may have, the shorter their excerpts. A single value is whole up to 1 MiB.
    pub(crate) count: u32,
    /// Only records whose key or value contains these bytes; at most 1024.
    pub(crate) search: Option<Vec<u8>>,
    /// A page of committed records has the last stable offset as its high watermark.
    pub(crate) isolation: Isolation,
}

/// Records in the order of their log.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RecordPage {
    pub(crate) records: Vec<BrowsedRecord>,
    /// The first offset that was examined.
    pub(crate) from: Offset,
    /// The first offset that was not. The next page begins there.
    pub(crate) next: Offset,
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
}

/// A page of the records of one partition, and the log that has them.
///
/// The page may end early, also without a record. It also ends before a range that cannot be read, and the request for
/// the next page fails.
pub(crate) async fn browse(
    caller: &HttpCaller,
    channel: &str,
    query: RecordQuery,
) -> Result<(LogId, RecordPage), Problem> {
    let broker = caller.acting()?;
    let log = log_of(&find_channel(&broker, channel, query.generation).await?, query.partition)?;
    Ok((log, read_page(&broker, log, query).await?))
}

async fn read_page(broker: &Broker, log: LogId, query: RecordQuery) -> Result<RecordPage, Problem> {
    let is_search_too_long = query.search.as_ref().is_some_and(|text| text.len() > SEARCH_BYTES_MAX);
    if !(1..=RECORDS_MAX).contains(&query.count) || is_search_too_long {
        let reason =
            format!("a page has 1 to {RECORDS_MAX} records, and a search at most {SEARCH_BYTES_MAX} bytes");
        return Err(BrokerError::InvalidRequest { reason }.into());
    }

    let mut page = empty_page(broker, log, &query).await?;
    if page.from >= page.high_watermark {
        return Ok(page);
    }

    let uncommitted = query.isolation == Isolation::Uncommitted;
    let scan = Scan {
        log,
        offsets: page.from..page.high_watermark,
        filter: RecordFilter { text: query.search, uncommitted, raw: true, ..RecordFilter::default() },
        backward: false,
        skips_damage: false,
        is_first: false,
        count: query.count,
        bytes_max: u32::MAX,
        record_bytes_max: VALUE_BYTES_MAX / query.count,
    };

    let scanned = call(broker, typed::scan(scan)).await?;
    for item in scanned.items {
        match item {
            ScanItem::Record(found) => page.records.push(found.record),
            // Retention or a trim has just removed the first records.
            ScanItem::Gap(gap) => {
                page = RecordPage { records: Vec::new(), from: gap.end, log_start: gap.end, ..page };
            }
        }
    }
    Ok(RecordPage { next: scanned.rest.start, ..page })
}

/// A page without records that begins at the right offset.
async fn empty_page(broker: &Broker, log: LogId, query: &RecordQuery) -> Result<RecordPage, Problem> {
    let LogBounds { start: log_start, stable, end, .. } = bounds(broker, log).await?;
    let high_watermark = match query.isolation {
        Isolation::Committed => stable,
        Isolation::Uncommitted => end,
    };
    let wanted = match query.from {
        RecordPageStart::Offset(offset) => offset,
        RecordPageStart::Time(time) => offset_at_time(broker, log, time).await?,
        RecordPageStart::Newest => Offset(high_watermark.get().saturating_sub(query.count.into())),
    };
    let from = wanted.min(high_watermark).max(log_start);
    Ok(RecordPage { records: Vec::new(), from, next: from, log_start, high_watermark })
}

/// The leader asks no quorum, because a client that follows a log asks often.
async fn bounds(broker: &Broker, log: LogId) -> Result<LogBounds, Problem> {
    let found = call(broker, typed::log_bounds(log.generation, Some(log.partition), false)).await?;
    found.first().copied().ok_or_else(|| BrokerError::NotReady { what: format!("{log:#}") }.into())
}

async fn offset_at_time(broker: &Broker, log: LogId, time: TimestampMs) -> Result<Offset, Problem> {
    call(broker, typed::offset_at(log, OffsetSpec::Time(time))).await
}
