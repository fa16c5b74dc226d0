//! Creates the batches that producers send. They are valid, have random sizes, and all differ.

use bytes::Bytes;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits};

use crate::chance::Chance;

/// Number of keys in a compacted channel.
const KEYS: u64 = 12;
/// The earliest timestamp of a record.
const TIME_MS: i64 = 1_700_000_000_000;

/// Creates a batch of `producer` with up to six records, starting with `sequence`.
///
/// With `has_keys`, each record has one of a few keys. Some of these records have no value: they delete their key.
#[must_use]
pub(super) fn batch(
    producer: ProducerId,
    sequence: i32,
    has_keys: bool,
    chance: &mut Chance,
) -> Option<Batch> {
    build(
        ProducerStamp { id: producer, epoch: 0, first_sequence: sequence },
        (6, has_keys),
        TimestampMs(TIME_MS),
        chance,
    )
}

/// As [`batch`], for a transaction. It has one or two records, so two batches often have the same sequence numbers.
#[must_use]
pub(super) fn transactional(producer: ProducerStamp, has_keys: bool, chance: &mut Chance) -> Option<Batch> {
    // Sequence numbers repeat, and batches with nothing but tombstones must differ too.
    let time = TimestampMs(TIME_MS + chance.below(1 << 30).cast_signed());
    Some(build(producer, (2, has_keys), time, chance)?.in_transaction())
}

fn build(
    producer: ProducerStamp,
    (records_max, has_keys): (u64, bool),
    time: TimestampMs,
    chance: &mut Chance,
) -> Option<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let words_max = if !has_keys && chance.one_in(20) { 40 } else { 6 };
    for _ in 0..chance.between(1, records_max) {
        let key = has_keys.then(|| format!("key {}", chance.below(KEYS)));
        let value = chance.draw().to_le_bytes().repeat(usize::try_from(chance.between(1, words_max)).ok()?);
        let value = (!has_keys || !chance.one_in(5)).then_some(value.as_slice());
        // A batch of six small records is never full.
        let _taken = builder.push(time, key.as_deref().map(str::as_bytes), value, &[]).ok()?;
    }
    builder.build(Some(producer)).ok()
}

/// The batch with a changed bit in its last record.
pub(super) fn corrupted(batch: &Bytes) -> Bytes {
    let mut bytes = batch.to_vec();
    bytes.last_mut().into_iter().for_each(|last| *last ^= 1);
    bytes.into()
}
