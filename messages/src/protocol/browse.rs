//! Decoded records for people: a bounded page of one log, with an optional search.

use bincode::{Decode, Encode};
use tidelog_wire::ids::{LogId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

/// Most records in one page.
pub const BROWSED_RECORDS_MAX: u32 = 500;

/// Which records to return. The leader of the log answers.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BrowseRequest {
    /// The log.
    pub log: LogId,
    /// Where the page begins.
    pub from: BrowseFrom,
    /// How many records; at most [`BROWSED_RECORDS_MAX`].
    pub count: u32,
    /// Only records whose key or value contains these bytes.
    pub search: Option<Vec<u8>>,
}

/// Where a page begins. An offset outside of the log stands for its nearest end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum BrowseFrom {
    /// At this offset.
    Offset(Offset),
    /// At the first record with this timestamp or a later one.
    Time(TimestampMs),
    /// As many offsets before the high watermark as the page has records.
    Newest,
}

/// A page of records. It ends early at a limit of bytes that were read or returned.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Browsed {
    /// The records, in the order of the log.
    pub records: Vec<BrowsedRecord>,
    /// The first offset that was examined.
    pub from: Offset,
    /// The first offset that was not. The next page begins there.
    pub next: Offset,
    /// The oldest offset kept.
    pub log_start: Offset,
    /// The first offset that is not committed.
    pub high_watermark: Offset,
}

/// A record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BrowsedRecord {
    /// Its offset.
    pub offset: Offset,
    /// Its timestamp.
    pub time: TimestampMs,
    /// Its key.
    pub key: Option<Excerpt>,
    /// Its value; `None` for a tombstone.
    pub value: Option<Excerpt>,
    /// Its first headers: name and value.
    pub headers: Vec<(Excerpt, Option<Excerpt>)>,
    /// Number of all its headers.
    pub header_count: u64,
}

impl BrowsedRecord {
    /// The bytes of its key, its value and its headers that it has.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.excerpts().map(|excerpt| excerpt.bytes.len()).sum()
    }

    /// Whether it has all of them.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        wide(self.headers.len()) == self.header_count
            && self.excerpts().all(|excerpt| wide(excerpt.bytes.len()) == excerpt.length)
    }

    fn excerpts(&self) -> impl Iterator<Item = &Excerpt> {
        let headers = self.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
        self.key.iter().chain(&self.value).chain(headers)
    }
}

/// The first bytes of a key, a value or a header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Excerpt {
    /// The first bytes, or all.
    pub bytes: Vec<u8>,
    /// Number of all bytes.
    pub length: u64,
}
