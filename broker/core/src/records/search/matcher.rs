//! A search may examine millions of records, so rejecting a record must be cheap. This module decides whether
//! a record matches, and copies the matching records.
//!
//! The cheap tests come first: the bytes of a whole batch, then time, headers and raw bytes. The matcher
//! decodes a record with its schema only if these tests leave the result open, or if the record is returned.

use memchr::memmem::Finder;
use tidelog_messages::protocol::{BrowsedRecord, DecodedPart, Excerpt, FoundRecord, RecordFilter};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::Partition;
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::{BATCH_BYTES_CAP, KIB, MIB};
use tidelog_wire::records::BorrowedRecord;

use super::error::SearchError;
use crate::error::{BrokerError, invalid_request};
use crate::records::schemas::{Decoder, RecordPart};

/// Limits of a filter.
const FILTER_BYTES_MAX: usize = 16 * KIB;
const FILTER_HEADERS_MAX: usize = 16;
/// Most headers of a shortened record, and the memory that one needs besides its bytes.
const HEADERS_MAX: usize = 64;
const HEADER_OVERHEAD: usize = size_of::<(Excerpt, Option<Excerpt>)>();

/// Fails if the filter is too large.
pub(super) fn check(filter: &RecordFilter) -> Result<(), BrokerError> {
    let headers = filter.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));
    let bytes: usize = headers.chain(&filter.key).chain(&filter.text).map(Vec::len).sum();
    if bytes > FILTER_BYTES_MAX || filter.headers.len() > FILTER_HEADERS_MAX {
        return Err(invalid_request!(
            "the conditions of a search have at most {FILTER_BYTES_MAX} bytes and {FILTER_HEADERS_MAX} headers"
        ));
    }
    Ok(())
}

/// Whether a record matches.
pub(super) enum Match {
    Yes,
    No,
    /// Its bytes do not, and its schema has failed for this reason.
    Unknown(ErrorText),
}

pub(super) struct Matcher {
    filter: RecordFilter,
    text: Option<Finder<'static>>,
    /// Bytes that each matching record contains.
    required: Option<Finder<'static>>,
    decoder: Option<Box<dyn Decoder>>,
}

impl Matcher {
    pub(super) fn new(filter: RecordFilter, decoder: Option<Box<dyn Decoder>>) -> Self {
        let finder = |bytes: &Vec<u8>| Finder::new(bytes).into_owned();
        let decoder = decoder.filter(|_| !filter.raw);
        // Decoded text need not be a part of the raw bytes.
        let raw = filter.key.iter().chain(&filter.text).filter(|_| decoder.is_none());
        let headers = filter.headers.iter().map(|(name, value)| value.as_ref().unwrap_or(name));
        let required = raw.chain(headers).max_by_key(|bytes| bytes.len()).map(finder);
        Self { text: filter.text.as_ref().map(finder), required, decoder, filter }
    }

    /// Whether a record in these decompressed bytes can match.
    pub(super) fn may_match(&self, body: &[u8]) -> bool {
        self.required.as_ref().is_none_or(|required| required.find(body).is_some())
    }

    pub(super) async fn test(&mut self, record: BorrowedRecord<'_>) -> Match {
        let Self { filter, text, decoder, .. } = self;
        if !has_time_and_headers(filter, record) {
            return Match::No;
        }

        let mut by_key = Match::Yes;
        if let Some(key) = filter.key.as_deref()
            && record.key != Some(key)
        {
            match decode(decoder, RecordPart::Key, record).await {
                Some(DecodedPart::Json { json, .. }) if is_key(&json, key) => {}
                Some(DecodedPart::Failed(reason)) => by_key = Match::Unknown(reason),
                Some(DecodedPart::Json { .. }) | None => return Match::No,
            }
        }

        let Some(text) = text else { return by_key };
        if record.key.into_iter().chain(record.value).any(|bytes| text.find(bytes).is_some()) {
            return by_key;
        }

        let mut by_text = Match::No;
        for part in [RecordPart::Value, RecordPart::Key] {
            match decode(decoder, part, record).await {
                Some(DecodedPart::Json { json, .. }) if text.find(json.as_bytes()).is_some() => {
                    return by_key;
                }
                Some(DecodedPart::Failed(reason)) => by_text = Match::Unknown(reason),
                Some(DecodedPart::Json { .. }) | None => {}
            }
        }
        by_text
    }

    /// Copies and decodes a record. Its bytes and its JSON each get `bytes_max`, and together fit into an answer.
    pub(super) async fn found(
        &mut self,
        partition: Partition,
        record: BorrowedRecord<'_>,
        bytes_max: usize,
    ) -> FoundRecord {
        let copied = copy(record, bytes_max.min(BATCH_BYTES_CAP));
        let mut found = FoundRecord { partition, record: copied, key: None, value: None };
        let mut left = bytes_max.min(BATCH_BYTES_CAP.saturating_sub(found.size()));
        let mut limited = |decoded: DecodedPart| match &decoded {
            DecodedPart::Json { schema, json } if json.len() > left => {
                let error = SearchError::JsonTooLarge { schema: schema.clone(), bytes: json.len(), left };
                DecodedPart::Failed(ErrorText::of(&error))
            }
            DecodedPart::Json { .. } | DecodedPart::Failed(_) => {
                left = left.saturating_sub(decoded.size());
                decoded
            }
        };

        found.key = decode(&mut self.decoder, RecordPart::Key, record).await.map(&mut limited);
        found.value = decode(&mut self.decoder, RecordPart::Value, record).await.map(limited);
        found
    }
}

fn has_time_and_headers(filter: &RecordFilter, record: BorrowedRecord<'_>) -> bool {
    filter.since.is_none_or(|since| record.timestamp >= since)
        && filter.until.is_none_or(|until| record.timestamp < until)
        && filter.headers.iter().all(|(name, wanted)| {
            record
                .headers()
                .any(|(found, value)| found == name && (wanted.is_none() || value == wanted.as_deref()))
        })
}

/// A string also matches without its quotes.
fn is_key(json: &str, key: &[u8]) -> bool {
    json.as_bytes() == key
        || json.starts_with('"')
            && serde_json::from_str::<String>(json).is_ok_and(|text| text.as_bytes() == key)
}

async fn decode(
    decoder: &mut Option<Box<dyn Decoder>>,
    part: RecordPart,
    record: BorrowedRecord<'_>,
) -> Option<DecodedPart> {
    let decoder = decoder.as_mut()?;
    let bytes = if part == RecordPart::Key { record.key? } else { record.value? };
    let header =
        record.headers().filter(|(name, _)| *name == part.schema_header()).last().and_then(|(_, id)| id);
    // A call of the decoder allocates.
    if header.is_none() && bytes.first() != Some(&0) {
        return None;
    }
    decoder.decode(part, bytes, header).await
}

/// The whole record if it has at most `bytes_max`. Otherwise so many bytes of its value, but at most 1 MiB, and a
/// quarter of that for its key and for its headers.
fn copy(record: BorrowedRecord<'_>, bytes_max: usize) -> BrowsedRecord {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let of_headers: usize =
        record.headers().map(|(name, value)| HEADER_OVERHEAD + name.len() + length(value)).sum();
    let is_whole = length(record.key) + length(record.value) + of_headers <= bytes_max;
    let (share, headers_max) =
        if is_whole { (usize::MAX, usize::MAX) } else { (bytes_max.min(MIB), HEADERS_MAX) };
    let mut headers = Vec::new();
    let mut left = share / 4;

    for (name, value) in record.headers().take(headers_max) {
        let Some(room) = left.checked_sub(HEADER_OVERHEAD) else { break };
        let name = excerpt(name, room / 2);
        let value = value.map(|value| excerpt(value, room / 2));
        left = room - name.bytes.len() - value.as_ref().map_or(0, |value| value.bytes.len());
        headers.push((name, value));
    }

    BrowsedRecord {
        offset: record.offset,
        time: record.timestamp,
        key: record.key.map(|key| excerpt(key, share / 4)),
        value: record.value.map(|value| excerpt(value, share)),
        headers,
        header_count: wide(record.headers().count()),
    }
}

fn excerpt(bytes: &[u8], max: usize) -> Excerpt {
    Excerpt { bytes: bytes.get(..max).unwrap_or(bytes).to_vec(), length: wide(bytes.len()) }
}
