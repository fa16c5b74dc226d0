//! The control record, which commits or aborts a transaction in a log (Kafka's KIP-98).
//!
//! Consumers need it to know whether the earlier records of the transaction count. [`transaction_end`] reads
//! the control record of any Kafka log. [`ControlRecord`] is the control record that tidelog writes. It has
//! further fields, which Kafka's clients ignore.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::{Records, RecordsError, varint};
use crate::batch::{AnyBatch, Batch, BatchHeader, HEADER_BYTES};
use crate::encode_enum;
use crate::ids::{Offset, ProducerEpoch, ProducerId, TimestampMs};

/// Bytes of a control record, decompressed. Kafka writes less than 100.
const CONTROL_BYTES_MAX: usize = 4096;

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionEnd {
    /// Its records are not valid.
    Aborted,
    /// Its records are valid.
    Committed,
}

encode_enum!(TransactionEnd { 1 = Aborted, 2 = Committed });

/// The end of a transaction in one log. It is the only record of an uncompressed control batch, big-endian:
///
/// | part  | size | field             | meaning                                                  |
/// |-------|-----:|-------------------|----------------------------------------------------------|
/// | key   |    2 | version           | 0                                                        |
/// | key   |    2 | type              | 0 for an abort, 1 for a commit                           |
/// | value |    2 | version           | 0                                                        |
/// | value |    4 | coordinator epoch | 0                                                        |
/// | value |    8 | `first`           | offset of the transaction's first record in this log     |
/// | value |    8 | `stable`          | the last stable offset after this record                 |
///
/// Kafka's value ends after the coordinator epoch, and its clients ignore the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlRecord {
    /// The producer of the transaction. It is in the header of the batch.
    pub producer: ProducerEpoch,
    /// The outcome.
    pub end: TransactionEnd,
    /// Offset of the transaction's first record in this log.
    pub first: Offset,
    /// Every transaction that began below this offset has ended with this record or before it.
    pub stable: Offset,
}

impl ControlRecord {
    /// The control batch of a transaction that was decided at `time`.
    #[must_use]
    pub fn to_batch(&self, time: TimestampMs) -> Batch {
        Batch::copied(AnyBatch::control(self.producer, time, &self.body()))
    }

    /// The record of a batch. `None` unless it is a control batch that tidelog wrote. The caller has verified the
    /// checksum.
    #[must_use]
    pub fn of(batch: &[u8]) -> Option<Self> {
        let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_control)?;
        let body = batch.get(HEADER_BYTES..)?;
        let (_, tail) = body.split_last_chunk::<17>()?;
        let mut tail = tail.as_slice();
        let first = Offset(tail.get_u64());
        let stable = Offset(tail.get_u64());
        let producer = ProducerEpoch { id: ProducerId(header.producer_id), epoch: header.producer_epoch };
        let candidates = [TransactionEnd::Committed, TransactionEnd::Aborted].into_iter();
        candidates.map(|end| Self { producer, end, first, stable }).find(|record| record.body() == body)
    }

    fn body(&self) -> BytesMut {
        body(self.end, &[self.first, self.stable])
    }
}

/// What a reader of committed records gets instead of an aborted batch: an abort at that batch's last offset. So the
/// reader advances, and needs no list of aborted transactions.
#[must_use]
pub fn instead_of_aborted(aborted: &BatchHeader) -> Bytes {
    let producer = ProducerEpoch { id: ProducerId(aborted.producer_id), epoch: aborted.producer_epoch };
    let last = aborted.base_offset.saturating_add(aborted.last_offset_delta.into());
    abort_at(last, aborted.leader_epoch, producer, TimestampMs(aborted.max_timestamp))
}

/// What a reader of committed records gets if compaction has removed all that it may read: an abort at the `last` of these
/// offsets. Otherwise it would stay before the end of the log. No producer has the id 0, and the leader epoch is unknown.
#[must_use]
pub fn instead_of_removed(last: i64) -> Bytes {
    abort_at(last, -1, ProducerEpoch { id: ProducerId(0), epoch: 0 }, TimestampMs(0))
}

fn abort_at(base_offset: i64, leader_epoch: i32, producer: ProducerEpoch, time: TimestampMs) -> Bytes {
    let control = AnyBatch::control(producer, time, &body(TransactionEnd::Aborted, &[]));
    // The checksum covers neither field.
    let header = BatchHeader { base_offset, leader_epoch, ..*control.header() };
    [header.encode().as_slice(), &control.body()].concat().into()
}

/// One record with Kafka's key and value. `offsets` follow in the value.
fn body(end: TransactionEnd, offsets: &[Offset]) -> BytesMut {
    let length = |bytes: usize| i64::try_from(bytes).unwrap_or(i64::MAX);
    let mut record = BytesMut::with_capacity(32);
    // Attributes, and the deltas of time and offset.
    record.put_bytes(0, 3);
    varint::put(4, &mut record);
    record.put_u32(u32::from(end == TransactionEnd::Committed));
    varint::put(length(6 + 8 * offsets.len()), &mut record);
    record.put_bytes(0, 6);
    offsets.iter().for_each(|offset| record.put_u64(offset.get()));

    // No headers.
    record.put_u8(0);
    let mut body = BytesMut::with_capacity(record.len() + 1);
    varint::put(length(record.len()), &mut body);
    body.extend_from_slice(&record);
    body
}

/// Returns how `batch` ends the transaction of its producer. `None` if the batch ends none: it
/// contains application records, or a control record of another type.
///
/// # Errors
/// As the items of [`Records`]: the control record is malformed.
pub fn transaction_end(batch: &AnyBatch) -> Result<Option<TransactionEnd>, RecordsError> {
    if !batch.is_control() {
        return Ok(None);
    }

    let Some(record) = Records::with_control(batch, CONTROL_BYTES_MAX)?.next().transpose()? else {
        return Ok(None);
    };
    let mut key = record.key.unwrap_or_default();
    if key.len() < 4 {
        return Err(RecordsError::Malformed { record: 0, at: 0, what: "key of the control record" });
    }

    let _version = key.get_i16();
    Ok(match key.get_i16() {
        0 => Some(TransactionEnd::Aborted),
        1 => Some(TransactionEnd::Committed),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchError, BatchLimits, Codec, ProducerStamp};
    use crate::ids::LeaderEpoch;
    use crate::records::{BatchBuilder, BuilderLimits, PushOutcome};

    const PRODUCER: ProducerEpoch = ProducerEpoch { id: ProducerId(7), epoch: 3 };

    fn parsed(bytes: Bytes) -> AnyBatch {
        AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()
    }

    fn three_records(producer: Option<ProducerEpoch>) -> Batch {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for _ in 0..3 {
            assert_eq!(builder.push(TimestampMs(9), None, Some(b"paid"), &[]), Ok(PushOutcome::Taken));
        }

        let stamp = |ProducerEpoch { id, epoch }| ProducerStamp { id, epoch, first_sequence: 0 };
        builder.build(producer.map(stamp)).unwrap()
    }

    /// A commit, and then an abort.
    #[test]
    fn format_2_control_batch_bytes_never_change() {
        let mut written = Vec::new();
        for end in [TransactionEnd::Committed, TransactionEnd::Aborted] {
            let record = ControlRecord { producer: PRODUCER, end, first: Offset(70), stable: Offset(65) };
            let bytes =
                record.to_batch(TimestampMs(1_700_000_000_123)).stamped_bytes(Offset(77), LeaderEpoch(5));
            assert_eq!(ControlRecord::of(&bytes), Some(record));
            assert_eq!(transaction_end(&parsed(bytes.clone())), Ok(Some(end)), "as a Kafka client reads it");
            written.extend(bytes);
        }
        assert_eq!(written, include_bytes!("../../testdata/format-2/batch-control.bin"));
    }

    /// Otherwise a producer could end the transactions of others with a record that looks like a control record.
    #[test]
    fn only_a_control_batch_of_tidelog_has_a_control_record() {
        let of_kafka = include_bytes!("../../testdata/kafka-batches/kafka-format-abort-marker.bin");
        assert_eq!(ControlRecord::of(of_kafka), None);
        let end = TransactionEnd::Aborted;
        let first = Offset(1);
        let stable = Offset(2);
        let control = ControlRecord { producer: PRODUCER, end, first, stable };
        let forged = three_records(Some(PRODUCER)).in_transaction().as_ref().with_body(1, &control.body());
        assert_eq!(ControlRecord::of(forged.bytes()), None);
    }

    #[test]
    fn an_aborted_batch_is_replaced_by_an_abort_at_its_last_offset() {
        let aborted =
            three_records(Some(PRODUCER)).in_transaction().stamped_bytes(Offset(70), LeaderEpoch(5));
        let instead = parsed(instead_of_aborted(parsed(aborted).header()));
        assert_eq!((instead.base_offset(), instead.last_offset()), (Some(Offset(72)), Some(Offset(72))));
        assert_eq!((instead.header().producer_id, instead.header().leader_epoch), (7, 5));
        assert_eq!(transaction_end(&instead), Ok(Some(TransactionEnd::Aborted)));
        assert_eq!(Records::of(&instead).unwrap().count(), 0);
    }

    #[test]
    fn a_batch_of_a_transaction_needs_the_attribute_and_a_producer() {
        let parse = |batch: Batch| Batch::parse_transactional(batch.into_bytes(), BatchLimits::CAP);
        let valid = three_records(Some(PRODUCER)).in_transaction();
        assert_eq!(parse(valid.clone()), Ok(valid.clone()));
        assert!(matches!(
            Batch::parse(valid.into_bytes(), BatchLimits::CAP),
            Err(BatchError::Attributes { .. })
        ));
        assert!(matches!(parse(three_records(Some(PRODUCER))), Err(BatchError::Attributes { .. })));
        assert!(matches!(parse(three_records(None).in_transaction()), Err(BatchError::Producer { .. })));

        let end = TransactionEnd::Committed;
        let first = Offset(1);
        let stable = Offset(2);
        let control = ControlRecord { producer: PRODUCER, end, first, stable }.to_batch(TimestampMs(1));
        assert!(matches!(parse(control), Err(BatchError::Attributes { .. })));
    }
}
