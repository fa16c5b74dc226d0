//! Tests of a single batch: parsing, stamping and each rule.

use super::*;

/// One record with value `v` and no key, from an idempotent producer.
fn sample() -> Vec<u8> {
    let body = [0x0e, 0, 0, 0, 0x01, 0x02, b'v', 0];
    let mut header = BatchHeader {
        base_offset: 0,
        length: 49 + 8,
        leader_epoch: -1,
        magic: MAGIC,
        crc: 0,
        attributes: 0,
        last_offset_delta: 0,
        base_timestamp: 1_700_000_000_000,
        max_timestamp: 1_700_000_000_000,
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: 41,
        record_count: 1,
    };

    let mut bytes = header.encode().to_vec();
    bytes.extend_from_slice(&body);
    header.crc = crc32c::crc32c(&bytes[PREFIX_BYTES..]);
    bytes[..HEADER_BYTES].copy_from_slice(&header.encode());
    bytes
}

fn resealed(mut bytes: Vec<u8>) -> Bytes {
    let crc = crc32c::crc32c(&bytes[PREFIX_BYTES..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    Bytes::from(bytes)
}

fn parse(bytes: Vec<u8>) -> Result<Batch, BatchError> {
    Batch::parse(Bytes::from(bytes), BatchLimits::default())
}

#[test]
fn a_valid_batch_is_parsed_without_a_copy() {
    let bytes = Bytes::from(sample());
    let batch = Batch::parse(bytes.clone(), BatchLimits::default()).unwrap();
    assert_eq!(batch.bytes().as_ptr(), bytes.as_ptr(), "shared");
    assert_eq!(batch.count(), 1);
    assert_eq!(batch.codec(), Codec::None);
    assert_eq!(batch.producer(), Some(ProducerStamp { id: ProducerId(7), epoch: 0, first_sequence: 41 }));
}

#[test]
fn stamping_changes_twelve_bytes_and_neither_the_checksum_nor_the_chain() {
    let batch = parse(sample()).unwrap();
    let stamped = batch.stamped_bytes(Offset(5), LeaderEpoch(3));
    let again = Batch::parse(stamped, BatchLimits::default()).unwrap();
    assert_eq!(again.base_offset(), Some(Offset(5)));
    assert_eq!(again.last_offset(), Some(Offset(5)));
    assert_eq!(again.leader_epoch(), LeaderEpoch(3));
    assert_eq!(again.chain_input(), batch.chain_input());
    assert_eq!(again.header().crc, batch.header().crc);

    let (prefix, rest) = batch.stamped(Offset(5), LeaderEpoch(3));
    assert_eq!(prefix, again.bytes()[..PREFIX_BYTES]);
    assert_eq!(rest.as_ptr(), batch.bytes()[PREFIX_BYTES..].as_ptr(), "not copied");
}

/// As in topics with `message.timestamp.type=LogAppendTime`.
#[test]
fn all_records_of_a_batch_can_get_the_time_of_its_append() {
    let batch = parse(sample()).unwrap();
    let stamped = batch.with_append_time(TimestampMs(1_800_000_000_000));
    assert_eq!(Batch::parse(stamped.bytes().clone(), BatchLimits::default()).as_ref(), Ok(&stamped));
    assert_eq!((stamped.producer(), stamped.body()), (batch.producer(), batch.body()));
    let times = crate::records::Records::of(&stamped).unwrap().map(|record| record.unwrap().timestamp);
    assert_eq!(times.collect::<Vec<_>>(), [TimestampMs(1_800_000_000_000)]);
}

#[test]
fn a_batch_outside_of_its_transaction_has_the_same_records_and_a_valid_checksum() {
    let mut bytes = sample();
    bytes[22] |= 1 << 4;
    let batch = AnyBatch::parse(resealed(bytes), BatchLimits::default()).unwrap();
    let plain = batch.without_transaction();
    assert_eq!(AnyBatch::parse(plain.bytes().clone(), BatchLimits::default()).as_ref(), Ok(&plain));
    let BatchHeader { attributes, crc, .. } = *plain.header();
    assert_eq!(attributes, batch.header().attributes & !(1 << 4));
    assert_eq!(*plain.header(), BatchHeader { attributes, crc, ..*batch.header() }, "nothing else changed");
    assert_eq!(plain.bytes()[HEADER_BYTES..], batch.bytes()[HEADER_BYTES..]);
}

/// Compaction leaves the header of a batch whose records are all gone. It keeps the offsets and the
/// sequence of the producer.
#[test]
fn a_reader_accepts_a_batch_without_records_and_a_node_does_not() {
    let mut bytes = sample();
    bytes.truncate(HEADER_BYTES);
    bytes[8..12].copy_from_slice(&49_i32.to_be_bytes());
    bytes[23..27].copy_from_slice(&9_i32.to_be_bytes());
    bytes[57..61].copy_from_slice(&0_i32.to_be_bytes());

    for attributes in [0, 1 << 4, 1 << 6, 1 << 4 | 1 << 5, Codec::Zstd.number()] {
        bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
        let bytes = resealed(bytes.clone());
        let batch = AnyBatch::parse(bytes.clone(), BatchLimits::default()).unwrap();
        assert_eq!((batch.count(), batch.last_offset()), (0, Some(Offset(9))));
        assert_eq!(crate::records::Records::of(&batch).unwrap().count(), 0);
        assert!(Batch::parse(bytes, BatchLimits::default()).is_err());
    }
}

#[test]
fn a_reader_refuses_what_no_log_contains() {
    type Change = fn(&mut Vec<u8>);
    type ErrorTest = fn(&BatchError) -> bool;
    let cases: [(Change, ErrorTest); 5] = [
        (|b| b[22] = 0x80, |e| matches!(e, BatchError::Attributes { bits: 0x80 })),
        (|b| b[22] = 7, |e| matches!(e, BatchError::Codec { number: 7 })),
        (|b| b[57] = 0xff, |e| matches!(e, BatchError::Count { .. })),
        (|b| b[60] = 2, |e| matches!(e, BatchError::Count { count: 2, last_delta: 0 })),
        (
            |b| b[23..27].copy_from_slice(&(-1_i32).to_be_bytes()),
            |e| matches!(e, BatchError::Count { last_delta: -1, .. }),
        ),
    ];

    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut bytes = sample();
        change(&mut bytes);
        let error = AnyBatch::parse(resealed(bytes), BatchLimits::default()).unwrap_err();
        assert!(expected(&error), "case {number}: {error}");
    }
}

#[test]
fn every_flipped_bit_under_the_checksum_is_detected() {
    let good = sample();
    for at in 16..good.len() {
        for bit in 0..8 {
            let mut bytes = good.clone();
            bytes[at] ^= 1 << bit;
            assert!(parse(bytes).is_err(), "byte {at}, bit {bit}");
        }
    }
}

#[test]
fn every_truncation_and_every_extra_byte_is_detected() {
    let good = sample();
    for len in 0..good.len() {
        assert!(matches!(parse(good[..len].to_vec()), Err(BatchError::Truncated { .. })), "{len} bytes");
    }

    let mut longer = good;
    longer.push(0);
    assert!(matches!(parse(longer), Err(BatchError::Trailing { .. })));
}

#[test]
fn each_rule_has_its_own_error() {
    type Change = fn(&mut Vec<u8>);
    type ErrorTest = fn(&BatchError) -> bool;
    let cases: [(Change, ErrorTest); 11] = [
        (
            |b| b[8..12].copy_from_slice(&48_i32.to_be_bytes()),
            |e| matches!(e, BatchError::Length { length: 48 }),
        ),
        (|b| b[8..12].copy_from_slice(&(-1_i32).to_be_bytes()), |e| matches!(e, BatchError::Length { .. })),
        (|b| b[8..12].copy_from_slice(&i32::MAX.to_be_bytes()), |e| matches!(e, BatchError::TooLarge { .. })),
        (|b| b[16] = 1, |e| matches!(e, BatchError::Magic { found: 1 })),
        (|b| b[22] = 5, |e| matches!(e, BatchError::Codec { number: 5 })),
        (|b| b[22] = 0x20, |e| matches!(e, BatchError::Attributes { bits: 0x20 })),
        (|b| b[22] = 0x10, |e| matches!(e, BatchError::Attributes { bits: 0x10 })),
        (|b| b[60] = 0, |e| matches!(e, BatchError::Count { count: 0, .. })),
        (|b| b[60] = 2, |e| matches!(e, BatchError::Count { count: 2, .. })),
        (
            |b| {
                b[57..61].copy_from_slice(&100_i32.to_be_bytes());
                b[23..27].copy_from_slice(&99_i32.to_be_bytes());
            },
            |e| matches!(e, BatchError::Count { count: 100, .. }),
        ),
        (
            |b| b[53..57].copy_from_slice(&(-1_i32).to_be_bytes()),
            |e| matches!(e, BatchError::Producer { .. }),
        ),
    ];

    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut bytes = sample();
        change(&mut bytes);
        let error = Batch::parse(resealed(bytes), BatchLimits::default()).unwrap_err();
        assert!(expected(&error), "case {number}: {error}");
    }
}

#[test]
fn batches_back_to_back_are_read_one_by_one() {
    let one = sample();
    let mut two = Bytes::from([one.clone(), one.clone()].concat());
    for _ in 0..2 {
        let batch = Batch::take_first(&mut two, BatchLimits::default()).unwrap().unwrap();
        assert_eq!(batch.bytes(), &one);
    }

    assert_eq!(Batch::take_first(&mut two, BatchLimits::default()), Ok(None));
    let mut cut = Bytes::copy_from_slice(&one[..one.len() - 1]);
    assert!(Batch::take_first(&mut cut, BatchLimits::default()).is_err());
    assert_eq!(cut.len(), one.len() - 1, "unchanged after the error");
}
