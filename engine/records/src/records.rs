//! The records inside a batch: varints, headers and compression.
//!
//! Producers build batches with [`BatchBuilder`], consumers read records with [`Records`]. Nodes [`verify()`]
//! the records before the append, and answer an ordinary fetch without parsing the records.
//!
//! 1. [`Records::of`] decompresses the body. It stops at [`limits::DECOMPRESSED_BYTES_MAX`],
//!    whatever size the body declares. It does not copy an uncompressed body.
//! 2. The iterator returns one record after the other. Keys, values and headers share the memory of
//!    the body. Each length is checked against the remaining bytes before use.
//! 3. The iterator returns an error if the number of records differs from the batch's header. So a
//!    consumer never skips a record silently.
//!
//! Offsets rise within a batch. They may have gaps only if the header says so, which happens after
//! compaction in a Kafka log. [`Records`] skips control batches; [`transaction_end`] reads them.
//!
//! Integers inside records are zigzag varints, low seven bits first.

use bytes::{Buf, Bytes};

use crate::batch::{AnyBatch, Codec};
use crate::ids::{Offset, TimestampMs};
use crate::limits;

mod borrowed;
mod builder;
mod compress;
mod condition;
mod encoded;
mod error;
mod retain;
#[cfg(test)]
mod tests;
mod transaction;
mod varint;
mod verify;

pub use borrowed::BorrowedRecord;
pub use builder::{BatchBuilder, BuilderLimits, PushOutcome};
pub use condition::{EXPECTED_OFFSET, HeaderCondition};
pub use encoded::{EncodedRecord, EncodedRecords, with_records};
pub use error::{BuildError, CodecMissing, RecordsError, RetainError};
pub use retain::retain;
pub use transaction::{
    ControlRecord, TransactionEnd, instead_of_aborted, instead_of_removed, transaction_end,
};
pub use verify::{DELIVER_AT, Summary, verify};

/// Attribute bit: all records have the batch's largest timestamp.
const LOG_APPEND_TIME: u16 = 0b1000;

/// A record as a consumer receives it. Key, value and headers share the memory of their batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Offset in the log, if the batch was stamped.
    pub offset: Offset,
    /// Timestamp set by the producer.
    pub timestamp: TimestampMs,
    /// Its key, if it has one.
    pub key: Option<Bytes>,
    /// Its value, if it has one.
    pub value: Option<Bytes>,
    /// Headers in order. Keys may repeat.
    pub headers: Vec<RecordHeader>,
}

/// A header of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// Key, by convention UTF-8.
    pub key: Bytes,
    /// Value, if there is one.
    pub value: Option<Bytes>,
}

/// Iterator over the records of one batch.
#[derive(Clone, Debug)]
pub struct Records {
    body: Bytes,
    body_bytes: usize,
    base_offset: u64,
    base_timestamp: i64,
    append_time: Option<TimestampMs>,
    count: u32,
    next: u32,
    /// Offset deltas of the record before the next one, and of the last one that is possible.
    delta_before: i64,
    delta_last: i64,
    failed: bool,
}

impl Records {
    /// The records of `batch` for applications: none if it is a control batch. Decompresses them if
    /// they are compressed.
    ///
    /// # Errors
    /// [`RecordsError::Decompress`], [`RecordsError::TooLarge`], [`RecordsError::CodecMissing`].
    pub fn of(batch: impl AsRef<AnyBatch>) -> Result<Self, RecordsError> {
        Self::of_at_most(batch, limits::DECOMPRESSED_BYTES_MAX)
    }

    /// Like [`Records::of`], with the caller's limit for the decompressed size.
    ///
    /// # Errors
    /// As [`Records::of`].
    pub fn of_at_most(batch: impl AsRef<AnyBatch>, bytes_max: usize) -> Result<Self, RecordsError> {
        let batch = batch.as_ref();
        if batch.is_control() {
            return Ok(Self::new(batch, Bytes::new(), 0));
        }
        Self::with_control(batch, bytes_max)
    }

    /// Like [`Records::of_at_most`], also for control batches.
    fn with_control(batch: &AnyBatch, bytes_max: usize) -> Result<Self, RecordsError> {
        batch.check_plain()?;
        // Compaction may remove all records, and no codec accepts an empty input.
        let codec = if batch.count() == 0 { Codec::None } else { batch.codec() };
        let body = match codec {
            Codec::None => batch.body(),
            codec @ (Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd) => {
                compress::decompress(codec, &batch.body(), bytes_max)?
            }
        };
        Ok(Self::new(batch, body, batch.count()))
    }

    fn new(batch: &AnyBatch, body: Bytes, count: u32) -> Self {
        let header = batch.header();
        Self {
            body_bytes: body.len(),
            body,
            base_offset: batch.base_offset().unwrap_or_default().get(),
            base_timestamp: header.base_timestamp,
            append_time: (header.attributes & LOG_APPEND_TIME != 0).then_some(batch.max_timestamp()),
            count,
            next: 0,
            delta_before: -1,
            delta_last: header.last_offset_delta.into(),
            failed: false,
        }
    }

    /// Decompressed size of all records in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.body_bytes
    }

    fn next_record(&mut self) -> Result<Record, RecordsError> {
        let at = self.body_bytes - self.body.len();
        let malformed = |what| RecordsError::Malformed { record: self.next, at, what };
        let mut rest = self.body.clone();
        let bytes = take_sized(&mut rest).map_err(malformed)?.ok_or_else(|| malformed("length"))?;
        let (delta, record) = read_record(bytes, self.base_timestamp).map_err(malformed)?;

        // Each later record needs an offset too. So without gaps, only one delta is possible.
        let later = i64::from(self.count.saturating_sub(self.next).saturating_sub(1));
        if delta <= self.delta_before || delta > self.delta_last - later {
            return Err(malformed("offset delta"));
        }

        let offset = u64::try_from(delta).ok().and_then(|delta| self.base_offset.checked_add(delta));
        let offset = offset.ok_or_else(|| malformed("offset delta"))?;
        self.body = rest;
        self.next += 1;
        self.delta_before = delta;
        let timestamp = self.append_time.unwrap_or(record.timestamp);
        Ok(Record { offset: Offset(offset), timestamp, ..record })
    }
}

impl Iterator for Records {
    type Item = Result<Record, RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }

        let item = if self.next < self.count {
            self.next_record()
        } else if self.body.is_empty() {
            return None;
        } else {
            Err(RecordsError::Trailing { count: self.count, extra: self.body.len() })
        };
        self.failed = item.is_err();
        Some(item)
    }
}

/// Decodes the fields of one record after its length. Returns the offset delta and the record, or
/// the name of the malformed field.
fn read_record(mut bytes: Bytes, base_timestamp: i64) -> Result<(i64, Record), &'static str> {
    if bytes.is_empty() {
        return Err("attributes");
    }

    let _unused_attributes = bytes.get_u8();
    let time_delta = varint::take(&mut bytes).ok_or("time delta")?;
    let offset_delta = varint::take(&mut bytes).ok_or("offset delta")?;
    let key = take_sized(&mut bytes).map_err(|_| "key")?;
    let value = take_sized(&mut bytes).map_err(|_| "value")?;
    let headers = read_headers(&mut bytes)?;
    if !bytes.is_empty() {
        return Err("extra bytes after the headers");
    }

    let timestamp = TimestampMs(base_timestamp.checked_add(time_delta).ok_or("time delta")?);
    Ok((offset_delta, Record { offset: Offset::ZERO, timestamp, key, value, headers }))
}

fn read_headers(bytes: &mut Bytes) -> Result<Vec<RecordHeader>, &'static str> {
    let count = varint::take(bytes).and_then(|count| usize::try_from(count).ok()).ok_or("header count")?;
    // A header takes at least two bytes, so the received bytes bound the reservation.
    if count > limits::RECORD_HEADERS_MAX || count > bytes.len() / 2 {
        return Err("header count");
    }

    let mut headers = Vec::with_capacity(count);
    for _ in 0..count {
        let key = take_sized(bytes).map_err(|_| "header key")?.ok_or("header key")?;
        let value = take_sized(bytes).map_err(|_| "header value")?;
        headers.push(RecordHeader { key, value });
    }
    Ok(headers)
}

/// Reads a varint length and that many bytes. Returns `None` for length -1.
fn take_sized(bytes: &mut Bytes) -> Result<Option<Bytes>, &'static str> {
    let length = varint::take(bytes).ok_or("length")?;
    if length == -1 {
        return Ok(None);
    }

    let length = usize::try_from(length).map_err(|_| "length")?;
    if length > bytes.len() {
        return Err("length");
    }
    Ok(Some(bytes.split_to(length)))
}
