//! Builds a record batch from single records.
//!
//! A node refuses a batch that is too large. So the builder has limits for bytes and records, and tells its
//! caller when the next record needs a new batch.

use bytes::{BufMut, BytesMut};

use super::error::BuildError;
use super::{compress, varint};
use crate::batch::{Batch, BatchHeader, Codec, HEADER_BYTES, MAGIC, ProducerStamp};
use crate::ids::TimestampMs;
use crate::limits;

/// Size limits of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuilderLimits {
    /// Largest batch with several records in bytes, header included, before compression. At most
    /// [`limits::BATCH_BYTES_CAP`].
    pub batch_bytes_max: usize,
    /// Largest batch with a single record. A record that exceeds [`BuilderLimits::batch_bytes_max`]
    /// gets its own batch, up to this size. No effect if it is below `batch_bytes_max`.
    pub lone_bytes_max: usize,
    /// Most records in a batch.
    pub records_max: u32,
}

impl Default for BuilderLimits {
    fn default() -> Self {
        let batch_bytes_max = limits::BATCH_BYTES_DEFAULT;
        let lone_bytes_max = 0;
        Self { batch_bytes_max, lone_bytes_max, records_max: 100_000 }
    }
}

impl BuilderLimits {
    /// Checks that a record fits into an empty batch. If so, [`BatchBuilder::push`] takes it at the
    /// latest when the batch is empty.
    ///
    /// # Errors
    /// [`BuildError::RecordTooLarge`], [`BuildError::TooManyHeaders`].
    pub fn check(
        &self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Result<(), BuildError> {
        if headers.len() > limits::RECORD_HEADERS_MAX {
            return Err(BuildError::TooManyHeaders { found: headers.len(), max: limits::RECORD_HEADERS_MAX });
        }

        let (_, bytes) = record_len(0, 0, key, value, headers);
        let batch = self.batch_bytes_max.max(self.lone_bytes_max);
        let max = batch.clamp(HEADER_BYTES, limits::BATCH_BYTES_CAP) - HEADER_BYTES;
        if bytes > max { Err(BuildError::RecordTooLarge { bytes, max }) } else { Ok(()) }
    }
}

/// Result of [`BatchBuilder::push`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum PushOutcome {
    /// The record is in the batch.
    Taken,
    /// The batch has no space left for it. Add the record to the next batch.
    Full,
}

/// Collects records for one batch.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    codec: Codec,
    limits: BuilderLimits,
    /// Space for the header, then the records. Empty until the first record.
    bytes: BytesMut,
    count: i32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// An empty builder.
    #[must_use]
    pub fn new(codec: Codec, limits: BuilderLimits) -> Self {
        let batch_bytes_max = limits.batch_bytes_max.clamp(HEADER_BYTES, limits::BATCH_BYTES_CAP);
        let lone_bytes_max = limits.lone_bytes_max.clamp(batch_bytes_max, limits::BATCH_BYTES_CAP);
        let records_max = limits.records_max.max(1);
        let limits = BuilderLimits { batch_bytes_max, lone_bytes_max, records_max };
        Self { codec, limits, bytes: BytesMut::new(), count: 0, base_timestamp: 0, max_timestamp: 0 }
    }

    /// Changes the codec with which [`BatchBuilder::build`] compresses.
    pub const fn set_codec(&mut self, codec: Codec) {
        self.codec = codec;
    }

    /// Appends a record if it fits.
    ///
    /// # Errors
    /// As [`BuilderLimits::check`]: the record fits into no batch. Nothing was added.
    pub fn push(
        &mut self,
        time: TimestampMs,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Result<PushOutcome, BuildError> {
        self.limits.check(key, value, headers)?;
        let first = if self.is_empty() { time.get() } else { self.base_timestamp };
        // The timestamps are too far apart for one batch.
        let Some(time_delta) = time.get().checked_sub(first) else { return Ok(PushOutcome::Full) };
        let (fields, whole) = record_len(time_delta, self.count, key, value, headers);
        let max = if self.is_empty() { self.limits.lone_bytes_max } else { self.limits.batch_bytes_max };
        if self.bytes() + whole > max || self.count() >= self.limits.records_max {
            return Ok(PushOutcome::Full);
        }
        if self.is_empty() {
            // Many batches have one record. It then needs one allocation instead of three.
            self.bytes.reserve(HEADER_BYTES + whole);
            self.bytes.put_bytes(0, HEADER_BYTES);
        }

        varint::put(length(fields), &mut self.bytes);
        self.bytes.put_u8(0);
        varint::put(time_delta, &mut self.bytes);
        varint::put(i64::from(self.count), &mut self.bytes);
        self.put_sized(key);
        self.put_sized(value);
        varint::put(length(headers.len()), &mut self.bytes);
        for (key, value) in headers {
            self.put_sized(Some(key));
            self.put_sized(*value);
        }

        self.max_timestamp = if self.is_empty() { time.get() } else { self.max_timestamp.max(time.get()) };
        self.base_timestamp = first;
        self.count += 1;
        Ok(PushOutcome::Taken)
    }

    /// Number of records.
    #[must_use]
    pub fn count(&self) -> u32 {
        u32::try_from(self.count).unwrap_or_default()
    }

    /// Whether the batch has no records.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Whether the batch has no space for even the smallest record.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.count() >= self.limits.records_max
            || self.bytes() + limits::RECORD_BYTES_MIN > self.limits.batch_bytes_max
    }

    /// Size of the batch in bytes, before compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len().max(HEADER_BYTES)
    }

    /// Returns the batch with its checksum. Compresses it if that makes it smaller. The batch is
    /// not stamped: base offset 0, leader epoch -1.
    ///
    /// # Errors
    /// [`BuildError::Empty`], [`BuildError::Compress`], [`BuildError::CodecMissing`], [`BuildError::Rules`].
    pub fn build(self, producer: Option<ProducerStamp>) -> Result<Batch, BuildError> {
        let Some(last_offset_delta) = self.count.checked_sub(1).filter(|last| *last >= 0) else {
            return Err(BuildError::Empty);
        };
        let records = self.bytes.get(HEADER_BYTES..).unwrap_or_default();
        let compressed = match self.codec {
            Codec::None => None,
            codec @ (Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd) => {
                Some(compress::compress(codec, records)?).filter(|bytes| bytes.len() < records.len())
            }
        };

        let (codec, bytes) = match compressed {
            Some(compressed) => {
                let mut bytes = BytesMut::with_capacity(HEADER_BYTES + compressed.len());
                bytes.put_bytes(0, HEADER_BYTES);
                bytes.put_slice(&compressed);
                (self.codec, bytes)
            }
            None => (Codec::None, self.bytes),
        };

        let too_large = BuildError::RecordTooLarge { bytes: bytes.len(), max: limits::BATCH_BYTES_CAP };
        let header = BatchHeader {
            base_offset: 0,
            length: i32::try_from(bytes.len() - 12).map_err(|_| too_large)?,
            leader_epoch: -1,
            magic: MAGIC,
            crc: 0,
            attributes: codec.number(),
            last_offset_delta,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
            producer_id: producer.map_or(-1, |stamp| stamp.id.get()),
            producer_epoch: producer.map_or(-1, |stamp| stamp.epoch),
            base_sequence: producer.map_or(-1, |stamp| stamp.first_sequence),
            record_count: self.count,
        };
        Ok(Batch::build(header, bytes)?)
    }

    fn put_sized(&mut self, bytes: Option<&[u8]>) {
        varint::put(bytes.map_or(-1, |bytes| length(bytes.len())), &mut self.bytes);
        self.bytes.put_slice(bytes.unwrap_or_default());
    }
}

/// Encoded size of a record, first without and then with its length field. The timestamp and
/// position are relative to the first record of the batch.
fn record_len(
    time_delta: i64,
    place: i32,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &[(&[u8], Option<&[u8]>)],
) -> (usize, usize) {
    let fields = 1
        + varint::len(time_delta)
        + varint::len(i64::from(place))
        + sized_len(key)
        + sized_len(value)
        + varint::len(length(headers.len()))
        + headers.iter().map(|(key, value)| sized_len(Some(key)) + sized_len(*value)).sum::<usize>();
    (fields, varint::len(length(fields)) + fields)
}

fn sized_len(bytes: Option<&[u8]>) -> usize {
    bytes.map_or(1, |bytes| varint::len(length(bytes.len())) + bytes.len())
}

/// Converts the length of a buffer, which always fits.
fn length(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
