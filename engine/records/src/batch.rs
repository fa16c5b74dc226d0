//! The record batch: the unit that a client sends, a log stores and a consumer receives, byte for byte.
//!
//! A node should pass records on without encoding them again, and a consumer should be able to verify the
//! checksum of the producer. So all use one format: Kafka's [RecordBatch
//! v2](https://kafka.apache.org/documentation/#recordbatch) from KIP-98, which is big-endian. Its CRC-32C
//! covers bytes 21 to the end. A node sets the base offset and the leader epoch, which are before byte 21, so
//! it can patch both without breaking the producer's checksum.
//!
//! 1. [`BatchHeader::parse`] reads the 61 bytes of the header. It checks only their presence and the magic.
//! 2. [`Batch::parse`] checks a whole batch once: lengths, checksum, and the rules for a batch from a
//!    producer. Code that receives a [`Batch`] need not check it again.
//! 3. [`Batch::stamped`] returns the batch as a log stores it: 21 new bytes with the base offset and the
//!    leader epoch, and the rest of the batch without a copy.
//! 4. [`AnyBatch::parse`] is for readers of a log. It accepts everything that a Kafka log may contain.
//! 5. [`StoredBatch::parse`] also accepts an encrypted batch, which the other two parsers refuse.
//!
//! Each rule has its own error: exactly one batch; size within the limit; magic 2; correct checksum; a known
//! codec; and the rules for attributes, records and producer, which differ between producers and readers. The
//! table is in `batch/rules.rs`.
//!
//! Not here: the records inside, see [`crate::records`].

use bytes::{Buf, BufMut as _, Bytes, BytesMut};

use crate::ids::{LeaderEpoch, Offset, ProducerId, TimestampMs};
use crate::limits;

mod any;
mod error;
mod rules;
mod stored;
#[cfg(test)]
mod tests;

pub use any::AnyBatch;
pub use error::BatchError;
pub use stored::{ENCRYPTION_BYTES, StoredBatch, decrypt_with, is_encrypted, key_id, plain_len};

/// Bytes of a batch before its records.
pub const HEADER_BYTES: usize = 61;
/// Bytes at the start of a batch that its CRC does not cover. They include the CRC itself.
pub const PREFIX_BYTES: usize = 21;
/// First byte that the chain covers: the one after base offset, length and leader epoch.
pub const CHAIN_FROM: usize = 16;
/// The only supported magic.
pub const MAGIC: u8 = 2;
/// `length` counts from byte 12 on.
const LENGTH_FROM: usize = 12;
const CODEC_MASK: u16 = 0b0111;
const LOG_APPEND_TIME: u16 = 0b1000;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Codec {
    /// Uncompressed.
    None,
    /// gzip.
    Gzip,
    /// snappy, in the framing of Kafka's Java client, or a raw block.
    Snappy,
    /// lz4 frame.
    Lz4,
    /// zstd.
    Zstd,
}

impl Codec {
    /// Every codec, in the order of their numbers.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Its number in the batch's attributes.
    #[must_use]
    pub const fn number(self) -> u16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// The name, which is also that of the cargo feature that compiles it in.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    const fn from_attributes(attributes: u16) -> Option<Self> {
        match attributes & CODEC_MASK {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }
}

/// Limits that a batch is checked against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// Largest batch accepted, header included. What encryption adds does not count.
    pub batch_bytes_max: usize,
}

impl BatchLimits {
    /// The largest limits that any configuration may set. Use them for batches that a node accepted
    /// before, such as batches read from disk.
    pub const CAP: Self = Self { batch_bytes_max: limits::BATCH_BYTES_CAP };
}

impl Default for BatchLimits {
    fn default() -> Self {
        Self { batch_bytes_max: limits::BATCH_BYTES_DEFAULT }
    }
}

/// Identifies a batch of an idempotent producer, so that a retry is not appended twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerStamp {
    /// Id of the producer.
    pub id: ProducerId,
    /// Epoch of the producer, from 0.
    pub epoch: i16,
    /// Sequence number of the batch's first record, from 0, wrapping after `i32::MAX`.
    pub first_sequence: i32,
}

/// Header of a batch: 61 bytes, big-endian, then the records or one compressed blob of them.
///
/// | at | size | field              | in CRC | meaning                                                        |
/// |---:|-----:|--------------------|--------|----------------------------------------------------------------|
/// |  0 |    8 | `base_offset`      | no     | offset of the first record; set by the node that appends       |
/// |  8 |    4 | `length`           | no     | bytes from 12 to the end                                       |
/// | 12 |    4 | `leader_epoch`     | no     | epoch of the append; set by the node that appends              |
/// | 16 |    1 | `magic`            | no     | 2                                                              |
/// | 17 |    4 | `crc`              | -      | CRC-32C of bytes 21 to the end                                 |
/// | 21 |    2 | `attributes`       | yes    | bits 0-2 codec, 3 time of append; the others are for brokers   |
/// | 23 |    4 | `last_offset_delta`| yes    | offset of the last record minus `base_offset`                  |
/// | 27 |    8 | `base_timestamp`   | yes    | ms since 1970 that the records' times are relative to          |
/// | 35 |    8 | `max_timestamp`    | yes    | largest time of a record                                       |
/// | 43 |    8 | `producer_id`      | yes    | -1 if none                                                     |
/// | 51 |    2 | `producer_epoch`   | yes    | -1 if none                                                     |
/// | 53 |    4 | `base_sequence`    | yes    | -1 if none                                                     |
/// | 57 |    4 | `record_count`     | yes    | at least 1, unless the log was compacted                       |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record, as encoded.
    pub base_offset: i64,
    /// Bytes from 12 to the end.
    pub length: i32,
    /// Epoch of the append.
    pub leader_epoch: i32,
    /// Format version, always 2.
    pub magic: u8,
    /// CRC-32C of bytes 21 to the end.
    pub crc: u32,
    /// Codec and flags.
    pub attributes: u16,
    /// Offset of the last record minus the offset of the first.
    pub last_offset_delta: i32,
    /// Base of the records' timestamps, in ms since 1970.
    pub base_timestamp: i64,
    /// Largest timestamp of a record.
    pub max_timestamp: i64,
    /// -1 if none.
    pub producer_id: i64,
    /// -1 if none.
    pub producer_epoch: i16,
    /// -1 if none.
    pub base_sequence: i32,
    /// Number of records.
    pub record_count: i32,
}

impl BatchHeader {
    /// Reads the first 61 bytes, field by field. Checks only their presence and the magic.
    ///
    /// # Errors
    /// [`BatchError::Truncated`], [`BatchError::Magic`].
    // A fetch asks each batch for one or two fields. Inlined, it reads only those.
    #[inline]
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(head) = bytes.first_chunk() else {
            return Err(BatchError::Truncated { found: bytes.len(), expected: HEADER_BYTES });
        };
        let header = Self::decode(head);
        if header.magic != MAGIC {
            return Err(BatchError::Magic { found: header.magic });
        }
        Ok(header)
    }

    /// Reads the header field by field, without any check.
    #[inline]
    #[must_use]
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Self {
        let mut at = bytes.as_slice();
        Self {
            base_offset: at.get_i64(),
            length: at.get_i32(),
            leader_epoch: at.get_i32(),
            magic: at.get_u8(),
            crc: at.get_u32(),
            attributes: at.get_u16(),
            last_offset_delta: at.get_i32(),
            base_timestamp: at.get_i64(),
            max_timestamp: at.get_i64(),
            producer_id: at.get_i64(),
            producer_epoch: at.get_i16(),
            base_sequence: at.get_i32(),
            record_count: at.get_i32(),
        }
    }

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut at = bytes.as_mut_slice();
        let out: &mut dyn bytes::BufMut = &mut at;
        out.put_i64(self.base_offset);
        out.put_i32(self.length);
        out.put_i32(self.leader_epoch);
        out.put_u8(self.magic);
        out.put_u32(self.crc);
        out.put_u16(self.attributes);
        out.put_i32(self.last_offset_delta);
        out.put_i64(self.base_timestamp);
        out.put_i64(self.max_timestamp);
        out.put_i64(self.producer_id);
        out.put_i16(self.producer_epoch);
        out.put_i32(self.base_sequence);
        out.put_i32(self.record_count);
        bytes
    }

    /// Size of the whole batch in bytes, checked against `limits`. Call it before allocating memory
    /// for the batch.
    ///
    /// # Errors
    /// [`BatchError::Length`], [`BatchError::TooLarge`].
    pub fn total_bytes(&self, limits: BatchLimits) -> Result<usize, BatchError> {
        let total = usize::try_from(self.length)
            .ok()
            .and_then(|length| length.checked_add(LENGTH_FROM))
            .filter(|total| *total >= HEADER_BYTES)
            .ok_or(BatchError::Length { length: self.length })?;
        let plain = if self.is_encrypted() { total - ENCRYPTION_BYTES } else { total };
        if plain > limits.batch_bytes_max {
            return Err(BatchError::TooLarge { bytes: plain, max: limits.batch_bytes_max });
        }
        Ok(total)
    }

    /// Whether the records are encrypted: see [`StoredBatch`].
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.attributes & rules::ENCRYPTED != 0
    }

    /// Whether the batch belongs to a transaction: it has records of one, or ends one.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.attributes & rules::TRANSACTIONAL != 0
    }

    /// Whether this is a control batch, whose record is not for applications.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.attributes & rules::CONTROL != 0
    }

    /// The codec of the records.
    ///
    /// # Errors
    /// [`BatchError::Codec`]: the codec number is unknown.
    pub const fn codec(&self) -> Result<Codec, BatchError> {
        match Codec::from_attributes(self.attributes) {
            Some(codec) => Ok(codec),
            None => Err(BatchError::Codec { number: self.attributes & CODEC_MASK }),
        }
    }
}

/// A complete batch that a producer may send: it passed all checks of lengths, checksum and rules.
///
/// A log appends this type. So [`Batch::copied`] and [`Batch::parse_stored`] can also put an encrypted batch into it,
/// which gives no records, and whose header must not change.
///
/// Cheap to clone: the bytes are shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    any: AnyBatch,
    producer: Option<ProducerStamp>,
}

/// Checks lengths, magic and checksum of exactly one batch. Returns its header and the size of its
/// body.
fn intact(bytes: &Bytes, limits: BatchLimits) -> Result<(BatchHeader, usize), BatchError> {
    let header = BatchHeader::parse(bytes)?;
    let total = header.total_bytes(limits)?;
    if bytes.len() < total {
        return Err(BatchError::Truncated { found: bytes.len(), expected: total });
    }
    if bytes.len() > total {
        return Err(BatchError::Trailing { found: bytes.len(), expected: total });
    }

    let covered = bytes.get(PREFIX_BYTES..).unwrap_or_default();
    let crc = crc_fast::crc32_iscsi(covered);
    if crc != header.crc {
        return Err(BatchError::Crc { found: crc, expected: header.crc });
    }
    Ok((header, total - HEADER_BYTES))
}

/// Puts `header` with its checksum into the first [`HEADER_BYTES`] of a batch.
fn sealed(mut header: BatchHeader, mut bytes: BytesMut) -> (BatchHeader, Bytes) {
    let put = |header: &BatchHeader, bytes: &mut BytesMut| {
        if let Some(head) = bytes.first_chunk_mut() {
            *head = header.encode();
        }
    };
    put(&header, &mut bytes);
    header.crc = crc_fast::crc32_iscsi(bytes.get(PREFIX_BYTES..).unwrap_or_default());
    put(&header, &mut bytes);
    (header, bytes.freeze())
}

/// The bytes of the first of several batches back to back. `None` if there are no bytes.
fn first(bytes: &Bytes, limits: BatchLimits) -> Result<Option<Bytes>, BatchError> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let total = BatchHeader::parse(bytes)?.total_bytes(limits)?;
    if bytes.len() < total {
        return Err(BatchError::Truncated { found: bytes.len(), expected: total });
    }
    Ok(Some(bytes.slice(..total)))
}

impl Batch {
    /// Builds a batch of space for the header, and the records. Sets the checksum.
    ///
    /// # Errors
    /// [`BatchError`] of the first rule that the header breaks.
    pub(crate) fn build(header: BatchHeader, bytes: BytesMut) -> Result<Self, BatchError> {
        header.total_bytes(BatchLimits::CAP)?;
        let (count, codec, producer) =
            rules::from_producer(&header, bytes.len().saturating_sub(HEADER_BYTES))?;
        let (header, bytes) = sealed(header, bytes);
        Ok(Self { any: AnyBatch { bytes, header, count, codec }, producer })
    }

    /// Checks that `bytes` hold exactly one batch that a producer may send. Does not copy them.
    ///
    /// # Errors
    /// [`BatchError`] of the first broken rule.
    pub fn parse(bytes: Bytes, limits: BatchLimits) -> Result<Self, BatchError> {
        let (header, body_bytes) = intact(&bytes, limits)?;
        let (count, codec, producer) = rules::from_producer(&header, body_bytes)?;
        Ok(Self { any: AnyBatch { bytes, header, count, codec }, producer })
    }

    /// As [`Batch::parse`], for a batch in a transaction. It must have a producer, and the attribute.
    ///
    /// # Errors
    /// [`BatchError`] of the first broken rule.
    pub fn parse_transactional(bytes: Bytes, limits: BatchLimits) -> Result<Self, BatchError> {
        let (header, body_bytes) = intact(&bytes, limits)?;
        let (count, codec, producer) = rules::in_transaction(&header, body_bytes)?;
        Ok(Self { any: AnyBatch { bytes, header, count, codec }, producer })
    }

    /// As [`Batch::parse`] or [`Batch::parse_transactional`], for a batch that a leader may have encrypted. Never use it
    /// for the bytes of a client.
    ///
    /// # Errors
    /// [`BatchError`] of the first broken rule.
    pub fn parse_stored(
        bytes: Bytes,
        limits: BatchLimits,
        is_transactional: bool,
    ) -> Result<Self, BatchError> {
        let (header, body_bytes) = intact(&bytes, limits)?;
        let (plain, body_bytes) = rules::decrypted(&header, body_bytes)?;
        let check = if is_transactional { rules::in_transaction } else { rules::from_producer };
        let (count, codec, producer) = check(&plain, body_bytes)?;
        Ok(Self { any: AnyBatch { bytes, header, count, codec }, producer })
    }

    /// The same records as a part of their producer's transaction. Copies the batch.
    #[must_use]
    pub fn in_transaction(&self) -> Self {
        let attributes = self.header().attributes | rules::TRANSACTIONAL;
        Self {
            any: self.any.with_header(BatchHeader { attributes, ..*self.header() }),
            producer: self.producer,
        }
    }

    /// Removes the first batch from `bytes`, which hold batches back to back.
    ///
    /// Returns `None` if `bytes` is empty. On an error `bytes` is unchanged.
    ///
    /// # Errors
    /// As for [`Batch::parse`].
    pub fn take_first(bytes: &mut Bytes, limits: BatchLimits) -> Result<Option<Self>, BatchError> {
        let Some(first) = first(bytes, limits)? else { return Ok(None) };
        let batch = Self::parse(first, limits)?;
        bytes.advance(batch.bytes().len());
        Ok(Some(batch))
    }

    /// The bytes of the whole batch.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        self.any.bytes()
    }

    /// The bytes of the whole batch, without cloning.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.any.bytes
    }

    /// The decoded header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        self.any.header()
    }

    /// Number of records, at least 1.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.any.count()
    }

    /// The codec of the records.
    #[must_use]
    pub const fn codec(&self) -> Codec {
        self.any.codec()
    }

    /// Id, epoch and sequence of the idempotent producer, if there is one.
    #[must_use]
    pub const fn producer(&self) -> Option<ProducerStamp> {
        self.producer
    }

    /// Largest timestamp of a record, as the producer set it; -1 if the producer set none.
    #[must_use]
    pub const fn max_timestamp(&self) -> TimestampMs {
        self.any.max_timestamp()
    }

    /// Offset of the first record. Valid only after stamping. `None` if the encoded number is
    /// negative.
    #[must_use]
    pub fn base_offset(&self) -> Option<Offset> {
        self.any.base_offset()
    }

    /// Offset of the last record. See [`Batch::base_offset`].
    #[must_use]
    pub fn last_offset(&self) -> Option<Offset> {
        self.any.last_offset()
    }

    /// Leader epoch of the append. Valid only after stamping.
    #[must_use]
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.header().leader_epoch)
    }

    /// The records, compressed or not: all bytes after the header.
    #[must_use]
    pub fn body(&self) -> Bytes {
        self.any.body()
    }

    /// Takes a batch of another log, whatever its records are. Only a log that continues the chain of the other one
    /// may append it, because no producer may send such a batch.
    #[must_use]
    pub fn copied(batch: impl Into<StoredBatch>) -> Self {
        Self { any: batch.into().0, producer: None }
    }

    /// The bytes that the chain covers: from byte 16 on. They are equal in every log that stores
    /// this batch.
    #[must_use]
    pub fn chain_input(&self) -> &[u8] {
        self.bytes().get(CHAIN_FROM..).unwrap_or_default()
    }

    /// The batch as a log stores it at offset `base`: a new prefix of 21 bytes, and the rest, which
    /// is shared and not copied.
    ///
    /// # Panics
    /// If `base` is beyond `i64::MAX`: the format cannot encode it, and no log reaches it.
    #[must_use]
    pub fn stamped(&self, base: Offset, epoch: LeaderEpoch) -> ([u8; PREFIX_BYTES], Bytes) {
        let base_offset = i64::try_from(base.get());
        assert!(base_offset.is_ok(), "offset {base} beyond i64");
        let mut prefix = [0; PREFIX_BYTES];
        let mut at = prefix.as_mut_slice();
        at.put_i64(base_offset.unwrap_or(i64::MAX));
        at.put_i32(self.header().length);
        at.put_i32(epoch.get());
        at.put_u8(self.header().magic);
        at.put_u32(self.header().crc);
        (prefix, self.bytes().slice(PREFIX_BYTES.min(self.bytes().len())..))
    }

    /// The same records with the time `time` for all of them. Copies the batch.
    #[must_use]
    pub fn with_append_time(&self, time: TimestampMs) -> Self {
        let attributes = self.header().attributes | LOG_APPEND_TIME;
        let header = BatchHeader { attributes, max_timestamp: time.get(), ..*self.header() };
        Self { any: self.any.with_header(header), producer: self.producer }
    }

    /// The same records with `time` as the largest time in the header. Copies the batch.
    #[must_use]
    pub fn with_max_timestamp(&self, time: TimestampMs) -> Self {
        let header = BatchHeader { max_timestamp: time.get(), ..*self.header() };
        Self { any: self.any.with_header(header), producer: self.producer }
    }

    /// The same records from the producer in `stamp`, whose numbers are not negative. Copies the batch.
    #[must_use]
    pub fn with_producer(&self, stamp: ProducerStamp) -> Self {
        let ProducerStamp { id, epoch: producer_epoch, first_sequence: base_sequence } = stamp;
        let header = BatchHeader { producer_id: id.get(), producer_epoch, base_sequence, ..*self.header() };
        Self { any: self.any.with_header(header), producer: Some(stamp) }
    }

    /// Like [`Batch::stamped`], but in one buffer. Copies the batch, so use it for tests and small
    /// batches.
    ///
    /// # Panics
    /// As [`Batch::stamped`].
    #[must_use]
    pub fn stamped_bytes(&self, base: Offset, epoch: LeaderEpoch) -> Bytes {
        let (prefix, rest) = self.stamped(base, epoch);
        let mut whole = BytesMut::with_capacity(self.bytes().len());
        whole.extend_from_slice(&prefix);
        whole.extend_from_slice(&rest);
        whole.freeze()
    }
}
