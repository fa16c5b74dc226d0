//! A batch as a reader may find it in a log.
//!
//! A log that a Kafka broker wrote or compacted has batches that no producer may send: with gaps between the
//! offsets, without records, or with the end of a transaction. [`AnyBatch`] accepts them too.

use bytes::{Buf as _, Bytes, BytesMut};

use super::rules::{self, CONTROL, ENCRYPTED, TRANSACTIONAL};
use super::{
    Batch, BatchError, BatchHeader, BatchLimits, CODEC_MASK, Codec, HEADER_BYTES, LENGTH_FROM, MAGIC,
};
use crate::ids::{Offset, ProducerEpoch, TimestampMs};

/// A complete, plain batch from a log, with a correct checksum. Readers use this type.
///
/// Every [`Batch`] is also an `AnyBatch`. The reverse is not true, because a Kafka log contains
/// batches that no producer may send: with gaps between the offsets, without records, of a
/// transaction, or with the end of a transaction.
///
/// Cheap to clone: the bytes are shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnyBatch {
    pub(super) bytes: Bytes,
    pub(super) header: BatchHeader,
    pub(super) count: u32,
    pub(super) codec: Codec,
}

impl AnyBatch {
    /// Checks that `bytes` hold exactly one batch that a log may contain. Does not copy them.
    ///
    /// # Errors
    /// [`BatchError`] of the first broken rule.
    pub fn parse(bytes: Bytes, limits: BatchLimits) -> Result<Self, BatchError> {
        let (header, body_bytes) = super::intact(&bytes, limits)?;
        let (count, codec) = rules::in_log(&header, body_bytes)?;
        Ok(Self { bytes, header, count, codec })
    }

    /// Removes the first batch from `bytes`, which hold batches back to back, as in a log or in the
    /// answer to a fetch.
    ///
    /// Returns `None` if `bytes` is empty. On an error `bytes` is unchanged.
    ///
    /// # Errors
    /// As for [`AnyBatch::parse`].
    pub fn take_first(bytes: &mut Bytes, limits: BatchLimits) -> Result<Option<Self>, BatchError> {
        let Some(first) = super::first(bytes, limits)? else { return Ok(None) };
        let batch = Self::parse(first, limits)?;
        bytes.advance(batch.bytes.len());
        Ok(Some(batch))
    }

    /// A batch without records that covers this many offsets. Stands for records that compaction has removed.
    ///
    /// # Panics
    /// If there is no offset, or more than `i32::MAX`. No segment has so many.
    #[must_use]
    pub fn removed(offsets: u64) -> Self {
        let last = offsets.checked_sub(1).and_then(|last| i32::try_from(last).ok());
        assert!(last.is_some(), "{offsets} removed offsets");
        let header = BatchHeader {
            base_offset: 0,
            length: i32::try_from(HEADER_BYTES.saturating_sub(LENGTH_FROM)).unwrap_or(i32::MAX),
            leader_epoch: -1,
            magic: MAGIC,
            crc: 0,
            attributes: 0,
            last_offset_delta: last.unwrap_or(i32::MAX),
            base_timestamp: -1,
            max_timestamp: -1,
            producer_id: -1,
            producer_epoch: -1,
            base_sequence: -1,
            record_count: 0,
        };
        let (header, bytes) = super::sealed(header, BytesMut::zeroed(HEADER_BYTES));
        Self { bytes, header, count: 0, codec: Codec::None }
    }

    /// A control batch of `producer`, with the one record in `body`.
    pub(crate) fn control(producer: ProducerEpoch, time: TimestampMs, body: &[u8]) -> Self {
        let empty = Self::removed(1);
        let header = BatchHeader {
            attributes: TRANSACTIONAL | CONTROL,
            base_timestamp: time.get(),
            max_timestamp: time.get(),
            producer_id: producer.id.get(),
            producer_epoch: producer.epoch,
            ..empty.header
        };
        Self { header, ..empty }.with_body(1, body)
    }

    /// The bytes of the whole batch.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The decoded header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Number of records. 0 if compaction removed all of them.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// The codec of the records.
    #[must_use]
    pub const fn codec(&self) -> Codec {
        self.codec
    }

    /// Whether the records belong to a transaction, which may have been aborted.
    #[must_use]
    pub const fn is_transactional(&self) -> bool {
        self.header.is_transactional()
    }

    /// Whether this is a control batch, such as the end of a transaction. Its record is not for
    /// applications.
    #[must_use]
    pub const fn is_control(&self) -> bool {
        self.header.is_control()
    }

    /// Largest timestamp of a record, as the producer set it; -1 if the producer set none.
    #[must_use]
    pub const fn max_timestamp(&self) -> TimestampMs {
        TimestampMs(self.header.max_timestamp)
    }

    /// First offset that the batch covers. `None` if the encoded number is negative.
    #[must_use]
    pub fn base_offset(&self) -> Option<Offset> {
        u64::try_from(self.header.base_offset).ok().map(Offset)
    }

    /// Last offset that the batch covers. Its record may have been removed by compaction.
    #[must_use]
    pub fn last_offset(&self) -> Option<Offset> {
        let delta = u64::try_from(self.header.last_offset_delta).ok()?;
        self.base_offset()?.get().checked_add(delta).map(Offset)
    }

    /// The records, compressed or not: all bytes after the header.
    #[must_use]
    pub fn body(&self) -> Bytes {
        self.bytes.slice(HEADER_BYTES.min(self.bytes.len())..)
    }

    /// The same records outside of a transaction, for one that was committed. Computes the checksum.
    #[must_use]
    pub fn without_transaction(&self) -> Self {
        self.with_header(BatchHeader { attributes: self.header.attributes & !TRANSACTIONAL, ..self.header })
    }

    /// The same header without any record, and so without a codec. Computes the checksum.
    #[must_use]
    pub fn without_records(&self) -> Self {
        let header =
            BatchHeader { attributes: self.header.attributes & !(CODEC_MASK | ENCRYPTED), ..self.header };
        Self { header, codec: Codec::None, ..self.clone() }.with_body(0, &[])
    }

    /// Refuses the encrypted batch that a [`Batch`] may carry to its log.
    pub(crate) const fn check_plain(&self) -> Result<(), BatchError> {
        if self.header.is_encrypted() { Err(BatchError::Attributes { bits: ENCRYPTED }) } else { Ok(()) }
    }

    /// The same header before other records, of which there are `count`. Computes the checksum.
    pub(crate) fn with_body(&self, count: u32, body: &[u8]) -> Self {
        let mut bytes = BytesMut::zeroed(HEADER_BYTES);
        bytes.extend_from_slice(body);
        let length = i32::try_from(bytes.len().saturating_sub(LENGTH_FROM)).unwrap_or(i32::MAX);
        let header = BatchHeader { length, record_count: count.cast_signed(), ..self.header };
        let (header, bytes) = super::sealed(header, bytes);
        Self { bytes, header, count, codec: self.codec }
    }

    /// The same records after another header. Computes the checksum.
    pub(super) fn with_header(&self, header: BatchHeader) -> Self {
        assert!(!self.header.is_encrypted(), "nobody could decrypt a batch with another header");
        let (header, bytes) = super::sealed(header, BytesMut::from(self.bytes.as_ref()));
        Self { bytes, header, ..*self }
    }
}

impl AsRef<Self> for AnyBatch {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl AsRef<AnyBatch> for Batch {
    fn as_ref(&self) -> &AnyBatch {
        &self.any
    }
}

impl From<Batch> for AnyBatch {
    fn from(batch: Batch) -> Self {
        batch.any
    }
}
