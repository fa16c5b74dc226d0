//! Creates the batches that producers send. They are valid, have random sizes, and all differ.

use bytes::Bytes;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{Offset, ProducerId, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, DELIVER_AT, EXPECTED_OFFSET};

use super::Context;
use crate::chance::Chance;
use crate::keys::Marker;
use crate::oracle::history::FORGED_BEFORE_MS;

/// Number of keys in a compacted channel.
const KEYS: u64 = 12;
/// The earliest timestamp of a record that is not forged.
pub(super) const TIME_MS: i64 = 1_700_000_000_000;

/// What the records of a run have besides a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// Each record has one of a few keys. Some of these records have no value: they delete their key.
    has_keys: bool,
    /// Each record has the header `tag`: `a`, `b`, or rarely `c`.
    has_tags: bool,
    /// Most records have a delivery time near this one.
    pub(super) due_near: Option<TimestampMs>,
    /// Each record has it in a header and in its value, and some in their keys.
    marker: Option<Marker>,
    /// The first record names this offset in a header. Some of the others name theirs.
    pub(super) expected: Option<Offset>,
}

impl Shape {
    pub(super) fn of(context: &Context<'_>) -> Self {
        let settings = context.settings;
        let queues = &context.settings.queues;
        let has_keys =
            settings.tombstones_ms.is_some() || queues.groups.iter().any(|group| group.orders_by_key);
        Self {
            has_keys,
            has_tags: queues.has_filters(),
            due_near: queues.has_delays.then_some(context.wall),
            marker: context.oracles.encryption.marker,
            expected: None,
        }
    }
}

/// One of a few keys. Most have no marker, so encrypted records replace plain ones.
pub(super) fn key(marker: Option<Marker>, chance: &mut Chance) -> Vec<u8> {
    let number = chance.below(KEYS);
    let marker = marker.filter(|_| number < KEYS / 4).into_iter().flatten().copied();
    format!("key {number}").bytes().chain(marker).collect()
}

/// A delivery time: none, one that many records share, one that has passed, or any in the next two seconds.
fn delivery_time(now: TimestampMs, chance: &mut Chance) -> Option<i64> {
    match chance.below(6) {
        0 => None,
        1 | 2 => Some((now.get() / 1_000 + 2) * 1_000),
        3 => Some(now.get() - chance.below(300).cast_signed()),
        _ => Some(now.get() + chance.below(2_000).cast_signed()),
    }
}

/// Creates a batch of `producer` with up to six records, starting with `sequence`.
#[must_use]
pub(super) fn batch(producer: ProducerId, sequence: i32, shape: Shape, chance: &mut Chance) -> Option<Batch> {
    build(
        ProducerStamp { id: producer, epoch: 0, first_sequence: sequence },
        6,
        shape,
        TimestampMs(TIME_MS),
        chance,
    )
}

/// As [`batch`], for a transaction. It has one or two records, so two batches often have the same sequence numbers.
#[must_use]
pub(super) fn transactional(producer: ProducerStamp, shape: Shape, chance: &mut Chance) -> Option<Batch> {
    // Sequence numbers repeat, and batches with nothing but tombstones must differ too.
    let time = TimestampMs(TIME_MS + chance.below(1 << 30).cast_signed());
    Some(build(producer, 2, shape, time, chance)?.in_transaction())
}

/// As [`batch`], for a conditional append. It has up to three records.
#[must_use]
pub(super) fn conditional(producer: ProducerStamp, shape: Shape, chance: &mut Chance) -> Option<Batch> {
    // Sequence numbers repeat after a conflict.
    let time = TimestampMs(TIME_MS + chance.below(1 << 30).cast_signed());
    build(producer, 3, shape, time, chance)
}

/// As [`batch`], for the intruder. The checkers know these by their time.
#[must_use]
pub(super) fn forged(producer: ProducerStamp, shape: Shape, chance: &mut Chance) -> Option<Batch> {
    let time = TimestampMs(FORGED_BEFORE_MS - 1 - chance.below(1 << 30).cast_signed());
    build(producer, 2, shape, time, chance)
}

/// Three forged batches with the same producer and first sequence number: one, its retry with another time, and other records.
#[must_use]
pub(super) fn reusing(producer: ProducerStamp, shape: Shape, chance: &mut Chance) -> Option<[Batch; 3]> {
    let seed = chance.draw();
    let at = |age_ms: i64| {
        build(producer, 2, shape, TimestampMs(FORGED_BEFORE_MS - age_ms), &mut Chance::new(seed))
    };
    let age_ms = 1 + chance.below(1 << 30).cast_signed();
    Some([at(age_ms)?, at(age_ms + 1)?, forged(producer, shape, chance)?])
}

fn build(
    producer: ProducerStamp,
    records_max: u64,
    Shape { has_keys, has_tags, due_near, marker, expected }: Shape,
    time: TimestampMs,
    chance: &mut Chance,
) -> Option<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let words_max = if !has_keys && chance.one_in(20) { 40 } else { 6 };
    for number in 0..chance.between(1, records_max) {
        let key = has_keys.then(|| key(marker, chance));
        let mut value =
            chance.draw().to_le_bytes().repeat(usize::try_from(chance.between(1, words_max)).ok()?);
        value.extend(marker.into_iter().flatten());

        let value = (!has_keys || !chance.one_in(5)).then_some(value.as_slice());
        let due = due_near.and_then(|now| delivery_time(now, chance)).map(|time| time.to_string());
        let header = due.as_ref().map(|time| (DELIVER_AT.as_bytes(), Some(time.as_bytes())));
        let tag = has_tags.then(|| match chance.below(41) {
            0..20 => "a",
            20..40 => "b",
            _ => "c",
        });
        let tag = tag.map(|tag| (b"tag".as_slice(), Some(tag.as_bytes())));
        let marked = marker.map(|marker| (marker.as_slice(), None));
        let offset = expected.filter(|_| number == 0 || chance.one_in(2));
        let offset = offset.map(|first| first.plus(number).get().to_string());
        let condition = offset.as_ref().map(|offset| (EXPECTED_OFFSET.as_bytes(), Some(offset.as_bytes())));
        let headers: Vec<_> = tag.into_iter().chain(header).chain(marked).chain(condition).collect();
        // A batch of six small records is never full.
        let _taken = builder.push(time, key.as_deref(), value, &headers).ok()?;
    }
    builder.build(Some(producer)).ok()
}

/// The batch with a changed bit in its last record.
pub(super) fn corrupted(batch: &Bytes) -> Bytes {
    let mut bytes = batch.to_vec();
    bytes.last_mut().into_iter().for_each(|last| *last ^= 1);
    bytes.into()
}
