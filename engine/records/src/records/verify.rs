//! Verifies that every consumer can read the records of a batch.
//!
//! The checksum of a batch only proves that it arrived as its producer wrote it. A consumer is stuck at a
//! batch whose records it cannot read, so a node verifies them before the append.
//!
//! [`verify`] has all rules of [`Records`](super::Records), but builds no records. It has three more rules,
//! because other clients need them:
//! - A varint other than the time has at most 5 bytes.
//! - An lz4 body is exactly one complete frame of independent blocks.
//! - A gzip body is exactly one member.

use super::condition::{EXPECTED_OFFSET, HeaderCondition};
use super::{LOG_APPEND_TIME, RecordsError, compress, varint};
use crate::batch::{AnyBatch, Codec};
use crate::ids::TimestampMs;
use crate::limits;

/// The header that delays a record in work queues. Its value is a time in ms since 1970, as decimal digits.
pub const DELIVER_AT: &str = "tidelog-deliver-at";

/// Most records without a key that a [`Summary`] lists.
const KEYLESS_LISTED_MAX: usize = 1_000;
/// The time of a record that has none.
const NO_TIME: TimestampMs = TimestampMs(-1);
/// Longest encoding of a 32-bit varint in bytes.
const INT_BYTES_MAX: usize = 5;

/// What the header of a batch does not tell reliably about its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The largest time of a record, if there is a record. Some producers write an earlier one into
    /// the header: kafkajs ignores records without an explicit time if others have one.
    pub latest: Option<TimestampMs>,
    /// The smallest time of a record. The time -1 does not count: it stands for none.
    pub earliest: Option<TimestampMs>,
    /// The numbers of the first 1,000 records without a key, from 0.
    pub keyless: Vec<u32>,
    /// The number of the first record with a header key that is not UTF-8. Some clients cannot read it.
    pub binary_header_key: Option<u32>,
    /// The largest time in a header [`DELIVER_AT`].
    pub latest_delivery: Option<TimestampMs>,
    /// The number of the first record in which that header is malformed.
    pub malformed_delivery: Option<u32>,
    /// What the headers [`EXPECTED_OFFSET`] demand, if a record has one.
    pub condition: Option<HeaderCondition>,
    /// Decompressed size of all records in bytes.
    pub bytes: usize,
}

/// Reads all records of `batch`, and returns their summary.
///
/// Decompresses at most `bytes_max` bytes into memory. The codec may need as much again.
///
/// # Errors
/// [`RecordsError`] for the first thing that a consumer could not read.
pub fn verify(batch: impl AsRef<AnyBatch>, bytes_max: usize) -> Result<Summary, RecordsError> {
    let batch = batch.as_ref();
    let header = batch.header();
    let count = batch.count();
    // Compaction may remove all records, and no codec accepts an empty input.
    let codec = if count == 0 { Codec::None } else { batch.codec() };
    if codec == Codec::Lz4 {
        let failed = |reason: &str| RecordsError::Decompress { codec, reason: reason.to_owned() };
        check_lz4_frame(&batch.body()).map_err(failed)?;
    }

    let body = compress::decompress_strictly(codec, &batch.body(), bytes_max)?;
    let mut summary = Summary {
        latest: None,
        earliest: None,
        keyless: Vec::new(),
        binary_header_key: None,
        latest_delivery: None,
        malformed_delivery: None,
        condition: None,
        bytes: body.len(),
    };

    let mut rest = body.as_ref();
    let mut delta_before = -1;
    for record in 0..count {
        let at = body.len() - rest.len();
        let malformed = |what| RecordsError::Malformed { record, at, what };
        let fields = take_record(&mut rest).map_err(malformed)?;
        // Each later record needs an offset too. So without gaps, only one delta is possible.
        let delta_max = i64::from(header.last_offset_delta) - i64::from(count - record - 1);
        if fields.offset_delta <= delta_before || fields.offset_delta > delta_max {
            return Err(malformed("offset delta"));
        }

        delta_before = fields.offset_delta;
        let time = header.base_timestamp.checked_add(fields.time_delta);
        let time = TimestampMs(time.ok_or_else(|| malformed("time delta"))?);
        summary.latest = summary.latest.max(Some(time));
        if time != NO_TIME {
            summary.earliest = Some(summary.earliest.map_or(time, |earliest| earliest.min(time)));
        }
        if fields.key.is_none() && summary.keyless.len() < KEYLESS_LISTED_MAX {
            summary.keyless.push(record);
        }

        if fields.has_binary_header_key {
            summary.binary_header_key.get_or_insert(record);
        }
        if fields.has_expected_offset {
            summary.condition = HeaderCondition::with_record(summary.condition, record, fields.headers);
        }

        match fields.deliver_at {
            Some(None) => _ = summary.malformed_delivery.get_or_insert(record),
            time => summary.latest_delivery = summary.latest_delivery.max(time.flatten()),
        }
    }

    if !rest.is_empty() {
        return Err(RecordsError::Trailing { count, extra: rest.len() });
    }
    if header.attributes & LOG_APPEND_TIME != 0 {
        summary.latest = summary.latest.map(|_| batch.max_timestamp());
        summary.earliest = summary.latest.filter(|time| *time != NO_TIME);
    }
    Ok(summary)
}

pub(super) struct Fields<'a> {
    time_delta: i64,
    pub(super) offset_delta: i64,
    pub(super) key: Option<&'a [u8]>,
    /// The value of the last header [`DELIVER_AT`]. `Some(None)` if it is malformed.
    pub(super) deliver_at: Option<Option<TimestampMs>>,
    /// The key and the value of each header, with their lengths.
    pub(super) headers: &'a [u8],
    has_binary_header_key: bool,
    has_expected_offset: bool,
}

/// Removes one record. Fails with the name of the malformed field.
pub(super) fn take_record<'a>(rest: &mut &'a [u8]) -> Result<Fields<'a>, &'static str> {
    let record = take_sized(rest).flatten().ok_or("length")?;
    let mut record = record.get(1..).ok_or("attributes")?;
    let time_delta = varint::take(&mut record).ok_or("time delta")?;
    let offset_delta = take_int(&mut record).ok_or("offset delta")?;
    let key = take_sized(&mut record).ok_or("key")?;
    take_sized(&mut record).ok_or("value")?;

    let count = take_int(&mut record).and_then(|count| usize::try_from(count).ok());
    let mut has_binary_header_key = false;
    let mut deliver_at = None;
    let headers = record;
    let mut has_expected_offset = false;

    for _ in 0..count.filter(|count| *count <= limits::RECORD_HEADERS_MAX).ok_or("header count")? {
        let key = take_sized(&mut record).flatten().ok_or("header key")?;
        has_binary_header_key |= std::str::from_utf8(key).is_err();
        let value = take_sized(&mut record).ok_or("header value")?;
        if key == DELIVER_AT.as_bytes() {
            deliver_at = Some(value.and_then(decimal_time));
        }
        has_expected_offset |= key == EXPECTED_OFFSET.as_bytes();
    }

    if !record.is_empty() {
        return Err("extra bytes after the headers");
    }

    Ok(Fields {
        time_delta,
        offset_delta,
        key,
        deliver_at,
        headers,
        has_binary_header_key,
        has_expected_offset,
    })
}

/// Reads 1 to 18 digits, which cannot overflow.
fn decimal_time(digits: &[u8]) -> Option<TimestampMs> {
    let is_valid = (1..=18).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    is_valid.then(|| TimestampMs(digits.iter().fold(0, |time, digit| time * 10 + i64::from(digit - b'0'))))
}

fn take_int(bytes: &mut &[u8]) -> Option<i64> {
    let before = bytes.len();
    varint::take(bytes).filter(|_| before - bytes.len() <= INT_BYTES_MAX)
}

/// Removes a length and that many bytes. `Some(None)` for length -1, `None` if it is malformed.
pub(super) fn take_sized<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match take_int(bytes)? {
        -1 => Some(None),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(Some),
    }
}

/// Checks the framing of lz4. Our decoder accepts a frame without its end, and ignores all bytes
/// after an empty block or the end. The decoders of other clients do not.
fn check_lz4_frame(body: &[u8]) -> Result<(), &'static str> {
    const INDEPENDENT: u8 = 1 << 5;
    const BLOCK_CHECKSUMS: u8 = 1 << 4;
    const CONTENT_SIZE: u8 = 1 << 3;
    const CONTENT_CHECKSUM: u8 = 1 << 2;
    const UNCOMPRESSED: u32 = 1 << 31;
    const CUT_SHORT: &str = "the frame is cut short";

    let [0x04, 0x22, 0x4d, 0x18, flags, _block_size, rest @ ..] = body else {
        return Err("the body is no frame");
    };
    if flags & INDEPENDENT == 0 {
        return Err("the blocks of the frame depend on each other");
    }

    let optional = |flag: u8, bytes: usize| if flags & flag == 0 { 0 } else { bytes };
    // The header ends with a checksum of one byte.
    let mut rest = rest.get(optional(CONTENT_SIZE, 8) + 1..).ok_or(CUT_SHORT)?;
    let mut was_empty = false;
    loop {
        let (size, behind) = rest.split_first_chunk().ok_or(CUT_SHORT)?;
        let size = u32::from_le_bytes(*size);
        if size == 0 {
            let is_whole = behind.len() == optional(CONTENT_CHECKSUM, 4);
            return if is_whole { Ok(()) } else { Err("the frame does not end with the batch") };
        }
        if was_empty {
            return Err("the frame continues after an empty block");
        }

        let bytes = usize::try_from(size & !UNCOMPRESSED).map_err(|_| CUT_SHORT)?;
        was_empty = bytes == 0;
        rest = behind.get(bytes + optional(BLOCK_CHECKSUMS, 4)..).ok_or(CUT_SHORT)?;
    }
}
