//! Searches: reads of a whole channel, in which the nodes filter and decode the records.
//!
//! A client sends a [`Search`] to any node, and gets one [`SearchPage`]. It sends the search again with the position of
//! that page until nothing is left. No node keeps any state of it, so another one can take the next step.
//! The other requests are those with which that node asks the leaders.

mod token;

use std::ops::Range;

use bincode::{Decode, Encode};
use tidelog_wire::codes::{Code, ErrorText};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;
use tidelog_wire::records::Record;

use super::excerpts::{BrowsedRecord, Excerpt};
pub use token::SearchTokenError;

/// Most records in one page.
pub const FOUND_RECORDS_MAX: u32 = 10_000;

/// A request of a search. Add new variants at the end only.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum SearchRequest {
    /// Takes one step. Any node answers.
    Step(Box<Search>),
    /// Returns the bounds of the logs that the node leads. If it `confirms` them, it asks a quorum first.
    Bounds { generation: Generation, partition: Option<Partition>, confirms: bool },
    /// Examines a part of one log. Its leader answers.
    Scan(Box<Scan>),
}

/// The answer to a [`SearchRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SearchAnswer {
    /// To `Step`.
    Page(Box<SearchPage>),
    /// To `Bounds`.
    Bounds(Vec<LogBounds>),
    /// To `Scan`.
    Scanned(ScanResult),
}

/// What to read from a channel.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Search {
    /// The channel.
    pub generation: Generation,
    /// Only this partition.
    pub partition: Option<Partition>,
    /// Which records.
    pub filter: RecordFilter,
    /// The lower end of the search, in each partition that has no position yet.
    pub start: SearchStart,
    /// Whether it begins at the ends of the logs, and returns the newest records first.
    pub backward: bool,
    /// Whether a forward search also reads what arrives after its first step. It then stops at damaged records until
    /// they are repaired, and skips none.
    pub follows: bool,
    /// Most records of this step, up to [`FOUND_RECORDS_MAX`]. With 0, the step only finds the position of the start.
    pub count: u32,
    /// Most bytes of this step, unless it has only one record. The node allows at most 2 MiB, and less under a quota.
    pub bytes_max: u32,
    /// A larger record comes as excerpts. The node allows at most 16 MiB.
    pub record_bytes_max: u32,
    /// That of the page before.
    pub position: Option<SearchPosition>,
}

impl Search {
    /// All committed records of a channel, whole, from the oldest on, in pages of 100.
    #[must_use]
    pub fn of(generation: Generation) -> Self {
        Self {
            generation,
            partition: None,
            filter: RecordFilter::default(),
            start: SearchStart::Earliest,
            backward: false,
            follows: false,
            count: 100,
            bytes_max: u32::MAX,
            record_bytes_max: u32::MAX,
            position: None,
        }
    }
}

/// The lower end of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SearchStart {
    /// The log start.
    Earliest,
    /// The end of the log.
    Latest,
    /// This offset. Removed offsets become a gap, and a log that ends earlier is unavailable.
    Offset(Offset),
}

/// A record matches if it meets all conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecordFilter {
    /// Its timestamp is this one or later.
    pub since: Option<TimestampMs>,
    /// Its timestamp is before this one.
    pub until: Option<TimestampMs>,
    /// Its key is exactly this, as bytes or decoded.
    pub key: Option<Vec<u8>>,
    /// It has a header of each name, with this value if there is one.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Its key or value contains this, as bytes or decoded.
    pub text: Option<Vec<u8>>,
    /// Whether records of open and aborted transactions match too.
    pub uncommitted: bool,
    /// Whether the nodes ignore schemas.
    pub raw: bool,
}

impl RecordFilter {
    /// The condition that a person writes as `NAME=VALUE`, or as `NAME` for any value.
    #[must_use]
    pub fn header(text: &str) -> (Vec<u8>, Option<Vec<u8>>) {
        text.split_once('=')
            .map_or_else(|| (text.into(), None), |(name, value)| (name.into(), Some(value.into())))
    }

    /// Whether it has a condition on key, value or headers.
    #[must_use]
    pub const fn tests_contents(&self) -> bool {
        self.key.is_some() || self.text.is_some() || !self.headers.is_empty()
    }
}

/// How far a search has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SearchPosition {
    /// By partition. `None` if the search has not begun there. A partition behind the list is new, and begins at its
    /// first record.
    pub partitions: Vec<Option<Remainder>>,
    /// Offsets that all steps have passed.
    pub examined: u64,
    /// Those of them that were in a [`SearchGap`].
    pub unread: u64,
    /// Whether a leader was missing in the last step. The next one then waits for no election.
    pub lacks_leader: bool,
}

impl SearchPosition {
    /// The position of a forward search with these next offsets, by partition.
    pub fn at(offsets: impl IntoIterator<Item = Option<Offset>>) -> Self {
        let partitions = offsets.into_iter().map(|next| next.map(Remainder::from)).collect();
        Self { partitions, ..Self::default() }
    }

    /// Lets a forward search continue at `next` in one partition.
    pub fn advance(&mut self, partition: Partition, next: Offset) {
        let place = tidelog_wire::lengths::narrow(partition.get().into());
        if self.partitions.len() <= place {
            self.partitions.resize(place + 1, Some(Offset::ZERO.into()));
        }
        if let Some(remainder) = self.partitions.get_mut(place) {
            *remainder = Some(next.into());
        }
    }

    /// The next offsets of a forward search.
    pub fn offsets(&self) -> impl Iterator<Item = (Partition, Offset)> {
        (0..)
            .zip(&self.partitions)
            .filter_map(|(number, rest)| Some((Partition(number), rest.as_ref()?.start)))
    }
}

/// The offsets of a log that a search has not passed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Remainder {
    /// The first one. A forward search raises it.
    pub start: Offset,
    /// The one after the last; `None` for the end of the log. A backward search lowers it.
    pub end: Option<Offset>,
    /// When the log has its turn.
    pub next: NextTime,
}

impl From<Offset> for Remainder {
    fn from(start: Offset) -> Self {
        Self { start, end: None, next: NextTime::Unknown }
    }
}

/// The time of the next record of a log. With it, a step need not read all logs to find the next record of the channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NextTime {
    /// The log comes before all others.
    Unknown,
    /// The time that the search has reached in the log.
    Near(TimestampMs),
    /// The last read has failed. The log comes after all others.
    Failed,
}

/// The result of one step. It may have no records although some are left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SearchPage {
    /// The partitions are merged by time. Each keeps its own order, whatever its times are.
    pub records: Vec<FoundRecord>,
    /// What this step has passed, but could not examine.
    pub gaps: Vec<SearchGap>,
    /// What cannot be read now. The position stays in front of it.
    pub unavailable: Option<UnavailablePartitions>,
    /// Where the next step continues.
    pub position: SearchPosition,
    /// Offsets that are left in the available partitions. The search has ended at 0.
    pub left: u64,
    /// Offsets that open transactions hide from the search.
    pub held: u64,
    /// The ends of the logs at this step, by partition.
    pub ends: Vec<Option<Offset>>,
    /// Whether the answering node has a schema registry.
    pub has_schemas: bool,
}

impl SearchPage {
    /// Whether the search has examined every record. Only then does no result mean that there is no such record.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.left == 0 && self.held == 0 && self.position.unread == 0 && self.unavailable.is_none()
    }
}

/// Partitions that a step could not read.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct UnavailablePartitions {
    /// Ascending.
    pub partitions: Vec<Partition>,
    /// The error of one of them.
    pub reason: ErrorText,
}

/// Records that a search could not examine: they are removed or damaged, or their schema does not decode them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SearchGap {
    /// Their partition.
    pub partition: Partition,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// How many offsets of this range are affected.
    pub count: u64,
    /// The error, with its code.
    pub reason: String,
    /// The code of that error.
    pub code: Option<Code>,
}

impl std::fmt::Display for SearchGap {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { partition, start, end, count, reason, .. } = self;
        write!(
            out,
            "{count} of the offsets {start}..{end} of partition {partition} could not be searched: {reason}"
        )
    }
}

/// A record that matches.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FoundRecord {
    /// Its partition.
    pub partition: Partition,
    /// Its bytes, as they are stored.
    pub record: BrowsedRecord,
    /// Its key, if that names a schema.
    pub key: Option<DecodedPart>,
    /// Its value, if that names a schema.
    pub value: Option<DecodedPart>,
}

impl FoundRecord {
    /// All bytes of `record`, not decoded.
    #[must_use]
    pub fn whole(partition: Partition, record: &Record) -> Self {
        let all = |bytes: &[u8]| Excerpt { bytes: bytes.to_vec(), length: wide(bytes.len()) };
        let headers =
            record.headers.iter().map(|header| (all(&header.key), header.value.as_deref().map(all)));
        let record = BrowsedRecord {
            offset: record.offset,
            time: record.timestamp,
            key: record.key.as_deref().map(all),
            value: record.value.as_deref().map(all),
            headers: headers.collect(),
            header_count: wide(record.headers.len()),
        };
        Self { partition, record, key: None, value: None }
    }

    /// The bytes of its memory. Its encoding is smaller.
    #[must_use]
    pub fn size(&self) -> usize {
        let decoded: usize = self.key.iter().chain(&self.value).map(DecodedPart::size).sum();
        size_of::<Self>() + size_of_val(self.record.headers.as_slice()) + self.record.bytes() + decoded
    }
}

/// A key or a value that names a schema.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DecodedPart {
    /// The bytes match the schema.
    Json {
        /// The format, the type and the id, such as `Avro shop.User, schema 1`.
        schema: String,
        /// One line of valid JSON, of at most 4 MiB.
        json: String,
    },
    /// Only the raw bytes are known.
    Failed(ErrorText),
}

impl DecodedPart {
    /// The bytes of its texts.
    #[must_use]
    pub const fn size(&self) -> usize {
        match self {
            Self::Json { schema, json } => schema.len() + json.len(),
            Self::Failed(ErrorText { message, .. }) => message.len(),
        }
    }
}

/// Where a log begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogBounds {
    /// Its partition.
    pub partition: Partition,
    /// The oldest offset kept.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

/// What to examine in one log. The node may stop earlier than the limits say.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Scan {
    /// The log.
    pub log: LogId,
    /// The offsets.
    pub offsets: Range<Offset>,
    /// Which records.
    pub filter: RecordFilter,
    /// Whether it begins at the end of the offsets.
    pub backward: bool,
    /// Whether damage is a gap, and no error.
    pub skips_damage: bool,
    /// Whether the search knows no time of this log yet. The node then looks up `since`, and reads only a little.
    pub is_first: bool,
    /// Most records.
    pub count: u32,
    /// Most bytes of items. The first one may be larger.
    pub bytes_max: u32,
    /// As [`Search::record_bytes_max`].
    pub record_bytes_max: u32,
}

/// The result of a [`Scan`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ScanResult {
    /// In the direction of the scan.
    pub items: Vec<ScanItem>,
    /// The offsets that are left.
    pub rest: Range<Offset>,
    /// The time that the scan has reached, if it has seen a record.
    pub time: Option<TimestampMs>,
}

/// What a scan finds.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ScanItem {
    /// A record that matches.
    Record(Box<FoundRecord>),
    /// Records that may match.
    Gap(SearchGap),
}

impl ScanItem {
    /// As [`FoundRecord::size`].
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Record(found) => found.size(),
            Self::Gap(gap) => size_of::<Self>() + gap.reason.len(),
        }
    }
}
