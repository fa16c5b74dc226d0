//! The rules for the header of a batch.
//!
//! A node must be strict with the batches that producers send. But a reader must accept every batch that a
//! Kafka log may contain. So there are two sets of rules. The table shows what each set allows:
//!
//! | header field        | from a producer                       | in a log                                    |
//! |---------------------|---------------------------------------|---------------------------------------------|
//! | `attributes`        | codec and time of append              | also transactional, control, delete horizon |
//! | `record_count`      | at least 1                            | may be 0                                    |
//! | `last_offset_delta` | `record_count - 1`                    | at least `record_count - 1`                 |
//! | producer            | none, or id, epoch and sequence >= 0  | any                                         |
//!
//! A producer in a transaction also sets the attribute "transactional", and must have an id.
//!
//! A Kafka broker itself writes the batches that only the right column allows. It ends a transaction with a
//! control batch, which has a producer id but no sequence. Compaction removes records from a batch, sometimes
//! all, and keeps the offsets of the others.

use super::{BatchError, BatchHeader, CODEC_MASK, Codec, ENCRYPTION_BYTES, LOG_APPEND_TIME, ProducerStamp};
use crate::ids::ProducerId;
use crate::limits;

/// Attribute bit: the records belong to a transaction.
pub(super) const TRANSACTIONAL: u16 = 1 << 4;
/// Attribute bit: the record is for consumers' libraries and not for applications.
pub(super) const CONTROL: u16 = 1 << 5;
/// Attribute bit: the base timestamp is also the time from which compaction may remove deletions.
pub(super) const DELETE_HORIZON: u16 = 1 << 6;
/// Attribute bit: the records are encrypted. Kafka does not have it, and no client sends or receives it.
pub(super) const ENCRYPTED: u16 = 1 << 15;

/// The attributes and the size of the body that a stored batch has after decryption. The rules apply to these.
pub(super) fn decrypted(header: &BatchHeader, body_bytes: usize) -> Result<(BatchHeader, usize), BatchError> {
    if !header.is_encrypted() {
        return Ok((*header, body_bytes));
    }

    let plain_bytes =
        body_bytes.checked_sub(ENCRYPTION_BYTES).filter(|_| !header.is_control() && header.record_count > 0);
    let plain = BatchHeader { attributes: header.attributes & !ENCRYPTED, ..*header };
    Ok((plain, plain_bytes.ok_or(BatchError::Attributes { bits: ENCRYPTED })?))
}

/// Checks the header of a batch that a producer sends.
pub(super) fn from_producer(
    header: &BatchHeader,
    body_bytes: usize,
) -> Result<(u32, Codec, Option<ProducerStamp>), BatchError> {
    let (count, codec) = check(header, body_bytes, LOG_APPEND_TIME)?;
    if header.last_offset_delta.checked_add(1) != Some(header.record_count) {
        return Err(bad_count(header));
    }
    Ok((count, codec, producer(header)?))
}

/// Checks the header of a batch that a producer sends in a transaction.
pub(super) fn in_transaction(
    header: &BatchHeader,
    body_bytes: usize,
) -> Result<(u32, Codec, Option<ProducerStamp>), BatchError> {
    let flipped = BatchHeader { attributes: header.attributes ^ TRANSACTIONAL, ..*header };
    let (count, codec, producer) = from_producer(&flipped, body_bytes)?;
    if producer.is_none() {
        let id = header.producer_id;
        let epoch = header.producer_epoch;
        let sequence = header.base_sequence;
        return Err(BatchError::Producer { id, epoch, sequence });
    }
    Ok((count, codec, producer))
}

/// Checks the header of a batch in a log.
pub(super) fn in_log(header: &BatchHeader, body_bytes: usize) -> Result<(u32, Codec), BatchError> {
    check(header, body_bytes, LOG_APPEND_TIME | TRANSACTIONAL | CONTROL | DELETE_HORIZON)
}

/// The rules of both sets. `flags` are the permitted attributes besides the codec.
fn check(header: &BatchHeader, body_bytes: usize, flags: u16) -> Result<(u32, Codec), BatchError> {
    let codec = header.codec()?;
    let refused = header.attributes & !(CODEC_MASK | flags);
    if refused != 0 {
        return Err(BatchError::Attributes { bits: refused });
    }

    let count = usize::try_from(header.record_count).map_err(|_| bad_count(header))?;
    let fits = codec != Codec::None || count <= body_bytes / limits::RECORD_BYTES_MIN;
    let has_offsets = header.last_offset_delta >= 0 && header.record_count - 1 <= header.last_offset_delta;
    if !fits || !has_offsets || count > limits::RECORDS_MAX {
        return Err(bad_count(header));
    }
    Ok((u32::try_from(count).map_err(|_| bad_count(header))?, codec))
}

const fn bad_count(header: &BatchHeader) -> BatchError {
    BatchError::Count { count: header.record_count, last_delta: header.last_offset_delta }
}

/// The idempotent producer. Clients that have none set only the id to -1; epoch and sequence are
/// then -1 or 0.
fn producer(header: &BatchHeader) -> Result<Option<ProducerStamp>, BatchError> {
    match (header.producer_id, header.producer_epoch, header.base_sequence) {
        (-1, _, _) => Ok(None),
        (0.., 0.., 0..) => Ok(Some(ProducerStamp {
            id: ProducerId(header.producer_id),
            epoch: header.producer_epoch,
            first_sequence: header.base_sequence,
        })),
        (id, epoch, sequence) => Err(BatchError::Producer { id, epoch, sequence }),
    }
}
