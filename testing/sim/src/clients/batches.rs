//! Creates the batches that producers send. They are valid, have random sizes, and all differ.

use bytes::{BufMut, Bytes, BytesMut};
use tidelog_wire::batch::{Batch, BatchHeader, BatchLimits, Codec, MAGIC, ProducerStamp};
use tidelog_wire::ids::{ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

use crate::chance::Chance;

/// Bytes of a batch header after its length field.
const HEADER_AFTER_LENGTH: usize = 49;
/// Minimum number of bytes for each record.
const RECORD_BYTES: usize = 16;

/// Number of keys in a compacted channel.
const KEYS: u64 = 12;

/// Creates a batch of `producer` with a random number of records, starting with `sequence`.
///
/// The records are random bytes, because nothing between a producer and a consumer decodes them.
#[must_use]
pub(crate) fn batch(producer: ProducerId, sequence: i32, chance: &mut Chance) -> Option<Batch> {
    let count = chance.between(1, 6);
    let noise = if chance.one_in(20) { 2_000 } else { 120 };
    let extra = usize::try_from(chance.below(noise)).ok()?;
    let records = usize::try_from(count).ok()?.checked_mul(RECORD_BYTES)?.checked_add(extra)?;
    let mut body = BytesMut::with_capacity(records);
    while body.len() < records {
        body.put_u64(chance.draw());
    }
    body.truncate(records);
    let count = i32::try_from(count).ok()?;
    let mut header = BatchHeader {
        base_offset: 0,
        length: i32::try_from(HEADER_AFTER_LENGTH.checked_add(records)?).ok()?,
        leader_epoch: -1,
        magic: MAGIC,
        crc: 0,
        attributes: 0,
        last_offset_delta: count.checked_sub(1)?,
        base_timestamp: 1_700_000_000_000,
        max_timestamp: 1_700_000_000_000,
        producer_id: producer.get(),
        producer_epoch: 0,
        base_sequence: sequence,
        record_count: count,
    };
    let head = header.encode();
    let (_, covered) = head.split_at_checked(21)?;
    header.crc = crc32c::crc32c_append(crc32c::crc32c(covered), &body);
    let mut bytes = BytesMut::from(header.encode().as_slice());
    bytes.extend_from_slice(&body);
    Batch::parse(Bytes::from(bytes), BatchLimits::CAP).ok()
}

/// Like [`batch`], but each record has one of a few keys. Some records have no value: they delete their key.
#[must_use]
pub(crate) fn keyed(producer: ProducerId, sequence: i32, chance: &mut Chance) -> Option<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for _ in 0..chance.between(1, 6) {
        let key = format!("key {}", chance.below(KEYS));
        let value = chance.draw().to_le_bytes().repeat(usize::try_from(chance.between(1, 8)).ok()?);
        let value = (!chance.one_in(5)).then_some(value.as_slice());
        // A batch of six small records is never full.
        let _taken = builder.push(TimestampMs(1_700_000_000_000), Some(key.as_bytes()), value, &[]).ok()?;
    }
    builder.build(Some(ProducerStamp { id: producer, epoch: 0, first_sequence: sequence })).ok()
}
