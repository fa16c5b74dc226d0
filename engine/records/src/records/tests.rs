//! Tests of building batches and reading their records.

use proptest::prelude::*;
use tidelog_testkit::sized;

use super::*;
use crate::batch::{Batch, BatchHeader, BatchLimits, HEADER_BYTES, PREFIX_BYTES, ProducerStamp};
use crate::ids::{LeaderEpoch, ProducerId};

type Headers = Vec<(Vec<u8>, Option<Vec<u8>>)>;
type PlainRecord = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Headers);

fn plain() -> impl Strategy<Value = PlainRecord> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..200);
    let headers = proptest::collection::vec((bytes(), proptest::option::of(bytes())), 0..4);
    (0..1_i64 << 45, proptest::option::of(bytes()), proptest::option::of(bytes()), headers)
}

fn codec() -> impl Strategy<Value = Codec> {
    proptest::sample::select(Codec::ALL.to_vec())
}

fn push(
    builder: &mut BatchBuilder,
    (time, key, value, headers): &PlainRecord,
) -> Result<PushOutcome, BuildError> {
    let headers: Vec<_> = headers.iter().map(|(key, value)| (key.as_slice(), value.as_deref())).collect();
    builder.push(TimestampMs(*time), key.as_deref(), value.as_deref(), &headers)
}

fn build(codec: Codec, records: &[PlainRecord]) -> Batch {
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for record in records {
        assert_eq!(push(&mut builder, record), Ok(PushOutcome::Taken));
    }
    builder.build(Some(ProducerStamp { id: ProducerId(7), epoch: 1, first_sequence: 41 })).unwrap()
}

fn read(batch: &Batch) -> Result<Vec<PlainRecord>, RecordsError> {
    Records::of(batch)?.map(|record| record.map(to_plain)).collect()
}

fn to_plain(record: Record) -> PlainRecord {
    let vec = |bytes: Bytes| bytes.to_vec();
    let headers = record.headers.into_iter().map(|header| (vec(header.key), header.value.map(vec))).collect();
    (record.timestamp.get(), record.key.map(vec), record.value.map(vec), headers)
}

fn has_binary_key(headers: &[(Vec<u8>, Option<Vec<u8>>)]) -> bool {
    headers.iter().any(|(key, _)| std::str::from_utf8(key).is_err())
}

/// A batch with the given body and otherwise valid fields.
fn around(codec: Codec, count: i32, body: &[u8]) -> Batch {
    let mut header = BatchHeader {
        base_offset: 0,
        length: i32::try_from(HEADER_BYTES - 12 + body.len()).unwrap(),
        leader_epoch: -1,
        magic: 2,
        crc: 0,
        attributes: codec.number(),
        last_offset_delta: count - 1,
        base_timestamp: 0,
        max_timestamp: 0,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        record_count: count,
    };
    header.crc = crc32c::crc32c(&[&header.encode()[PREFIX_BYTES..], body].concat());
    Batch::parse([&header.encode()[..], body].concat().into(), BatchLimits::CAP).unwrap()
}

fn golden_records() -> Vec<PlainRecord> {
    let text = |text: &str| Some(text.as_bytes().to_vec());
    let long = "the same words again and again, ".repeat(20);
    vec![
        (1_700_000_000_000, text("AA11"), text("JFK,LAX,2475"), vec![]),
        (
            1_700_000_000_005,
            None,
            text(&long),
            vec![(b"trace".to_vec(), None), (b"trace".to_vec(), text("2"))],
        ),
        (1_699_999_999_999, text(""), None, vec![]),
    ]
}

/// The files in testdata were written once. Every later build must read them, even if its
/// compressors write other bytes.
#[test]
fn format_1_batches_stay_readable() {
    let kept: [(Codec, &[u8]); 5] = [
        (Codec::None, include_bytes!("../../testdata/format-1/batch-none.bin")),
        (Codec::Gzip, include_bytes!("../../testdata/format-1/batch-gzip.bin")),
        (Codec::Snappy, include_bytes!("../../testdata/format-1/batch-snappy.bin")),
        (Codec::Lz4, include_bytes!("../../testdata/format-1/batch-lz4.bin")),
        (Codec::Zstd, include_bytes!("../../testdata/format-1/batch-zstd.bin")),
    ];
    for (codec, bytes) in kept {
        let batch = Batch::parse(Bytes::from_static(bytes), BatchLimits::default()).unwrap();
        assert_eq!(batch.codec(), codec);
        assert_eq!(read(&batch), Ok(golden_records()), "{codec:?}");
    }
    assert_eq!(build(Codec::None, &golden_records()).bytes().as_ref(), kept[0].1);
}

#[test]
fn offsets_follow_the_stamp_and_largest_time_is_found() {
    let batch = build(Codec::Zstd, &golden_records());
    assert_eq!(batch.max_timestamp(), TimestampMs(1_700_000_000_005));
    let stamped = batch.stamped_bytes(Offset(1000), LeaderEpoch(3));
    let batch = Batch::parse(stamped, BatchLimits::default()).unwrap();
    let offsets: Vec<_> = Records::of(&batch).unwrap().map(|record| record.unwrap().offset.get()).collect();
    assert_eq!(offsets, [1000, 1001, 1002]);
}

#[test]
fn a_full_batch_refuses_the_next_record_and_keeps_the_others() {
    let limits = BuilderLimits { batch_bytes_max: 200, records_max: 3, ..BuilderLimits::default() };
    let mut builder = BatchBuilder::new(Codec::None, limits);
    let value = |len: usize| (0, None, Some(vec![7; len]), vec![]);
    assert!(matches!(push(&mut builder, &value(140)), Err(BuildError::RecordTooLarge { max: 139, .. })));
    assert_eq!(push(&mut builder, &value(60)), Ok(PushOutcome::Taken));
    assert_eq!(push(&mut builder, &value(90)), Ok(PushOutcome::Full));
    assert_eq!(push(&mut builder, &value(1)), Ok(PushOutcome::Taken));
    assert!(!builder.is_full());
    assert_eq!(push(&mut builder, &value(1)), Ok(PushOutcome::Taken));
    assert!(builder.is_full());
    assert_eq!(push(&mut builder, &value(1)), Ok(PushOutcome::Full), "the limit is three records");
    assert_eq!(read(&builder.build(None).unwrap()).unwrap().len(), 3);
    assert_eq!(BatchBuilder::new(Codec::None, limits).build(None), Err(BuildError::Empty));
}

/// Regression test. A record that fitted into an empty batch was rejected after other records,
/// because its timestamp and position took more bytes there.
#[test]
fn a_record_that_fits_alone_is_never_rejected_after_others() {
    let limits = BuilderLimits { batch_bytes_max: 200, records_max: 9, ..BuilderLimits::default() };
    let largest =
        (0..).take_while(|len| limits.check(None, Some(&vec![7; *len]), &[]).is_ok()).last().unwrap();
    for time in [0, 1 << 40, i64::MIN] {
        let mut builder = BatchBuilder::new(Codec::None, limits);
        assert_eq!(push(&mut builder, &(1, None, Some(vec![1]), vec![])), Ok(PushOutcome::Taken));
        let record = (time, None, Some(vec![7; largest]), vec![]);
        assert_eq!(push(&mut builder, &record), Ok(PushOutcome::Full), "time {time}");
        assert_eq!(push(&mut BatchBuilder::new(Codec::None, limits), &record), Ok(PushOutcome::Taken));
    }
}

/// A record above the batch size gets its own batch, up to the limit of the nodes.
#[test]
fn a_record_that_is_larger_than_a_batch_of_several_gets_one_of_its_own() {
    let limits = BuilderLimits { batch_bytes_max: 200, lone_bytes_max: 1000, records_max: 9 };
    let record = |len: usize| (0, None, Some(vec![7; len]), vec![]);
    let mut builder = BatchBuilder::new(Codec::None, limits);
    assert_eq!(push(&mut builder, &record(1)), Ok(PushOutcome::Taken));
    assert_eq!(
        push(&mut builder, &record(900)),
        Ok(PushOutcome::Full),
        "a large record does not join others"
    );

    let mut builder = BatchBuilder::new(Codec::None, limits);
    assert_eq!(push(&mut builder, &record(900)), Ok(PushOutcome::Taken));
    assert!(builder.is_full());
    assert_eq!(push(&mut builder, &record(1)), Ok(PushOutcome::Full), "no record joins a large one");
    assert!(matches!(push(&mut builder, &record(1000)), Err(BuildError::RecordTooLarge { max: 939, .. })));
}

#[test]
fn incompressible_records_stay_uncompressed() {
    let one = [(0, None, Some(vec![1]), vec![])];
    assert_eq!(build(Codec::Gzip, &one).codec(), Codec::None);
}

#[test]
fn snappy_without_framing_is_read_too() {
    let plain = build(Codec::None, &golden_records());
    let raw = compress::raw_snappy(&plain.body());
    let read_back: Vec<_> =
        Records::of(around(Codec::Snappy, 3, &raw)).unwrap().map(Result::unwrap).collect();
    assert_eq!(read_back.len(), 3);
}

#[test]
fn a_decompression_bomb_is_rejected_at_the_limit() {
    let zeros = vec![0; 1 << 20];
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let bomb = around(codec, 1, &compress::compress(codec, &zeros).unwrap());
        let error = Records::of_at_most(&bomb, 1 << 16).unwrap_err();
        assert_eq!(error, RecordsError::TooLarge { codec, max: 1 << 16 });
    }

    let lie = around(Codec::Snappy, 1, &[0xff, 0xff, 0xff, 0x1f, 0]); // declares 64 MiB - 1
    assert!(matches!(Records::of(&lie), Err(RecordsError::Decompress { .. })));
}

#[test]
fn a_malformed_record_is_reported_and_ends_the_iteration() {
    let good = [0x0e, 0, 0, 0, 0x01, 0x02, b'v', 0];
    let with = |at: usize, byte: u8| {
        let mut body = good;
        body[at] = byte;
        let mut records = Records::of(around(Codec::None, 1, &body)).unwrap();
        let error = records.next().unwrap().unwrap_err();
        assert!(records.next().is_none());
        error
    };

    assert!(matches!(with(0, 0x7e), RecordsError::Malformed { what: "length", record: 0, at: 0 }));
    assert!(matches!(with(0, 1), RecordsError::Malformed { what: "length", .. }));
    assert!(matches!(with(3, 2), RecordsError::Malformed { what: "offset delta", .. }));
    assert!(matches!(with(4, 0x7e), RecordsError::Malformed { what: "key", .. }));
    assert!(matches!(with(5, 3), RecordsError::Malformed { what: "value", .. }));
    assert!(matches!(with(7, 0x7e), RecordsError::Malformed { what: "header count", .. }));

    let longer = [&good[..], &[9]].concat();
    let last = Records::of(around(Codec::None, 1, &longer)).unwrap().last().unwrap();
    assert_eq!(last, Err(RecordsError::Trailing { count: 1, extra: 1 }));
}

#[test]
fn verification_decompresses_no_more_than_its_limit() {
    let record = |time| (time, None, Some(vec![0; 4_000]), Headers::new());
    let records: Vec<PlainRecord> = (0..10).map(record).collect();
    for codec in Codec::ALL {
        let batch = build(codec, &records);
        assert_eq!(verify(&batch, 50_000).unwrap().latest, Some(TimestampMs(9)));
        assert_eq!(verify(&batch, 30_000), Err(RecordsError::TooLarge { codec, max: 30_000 }));
    }
}

/// One record without a key, whose value is `x`.
const RECORD: [u8; 8] = [14, 0, 0, 0, 1, 2, b'x', 0];

/// Our own reader accepts all of these, so it alone would be too weak a check.
#[test]
fn verification_refuses_what_only_other_clients_cannot_read() {
    use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};

    let frame = compress::compress(Codec::Lz4, &RECORD).unwrap();
    let without_end = &frame[..frame.len() - 4];
    let mut linked =
        FrameEncoder::with_frame_info(FrameInfo::new().block_mode(BlockMode::Linked), Vec::new());
    std::io::Write::write_all(&mut linked, &RECORD).unwrap();

    let hidden = [without_end, &[0, 0, 0, 0x80], &frame[7..]].concat();
    let long_length = [&[0x8e, 0x80, 0x80, 0x80, 0x80, 0], &RECORD[1..]].concat();
    let gzip = |part: &[u8]| compress::compress(Codec::Gzip, part).unwrap();
    let members = [&RECORD[..4], &RECORD[4..]].map(gzip);
    assert!(verify(around(Codec::Lz4, 1, &frame), 100).is_ok());

    for (what, codec, body) in [
        ("no end", Codec::Lz4, without_end.to_vec()),
        ("bytes after the end", Codec::Lz4, [&frame[..], b"junk"].concat()),
        ("a record after an empty block", Codec::Lz4, hidden),
        ("linked blocks", Codec::Lz4, linked.finish().unwrap()),
        ("two members", Codec::Gzip, members.concat()),
        ("an empty second member", Codec::Gzip, [&RECORD[..], &[]].map(gzip).concat()),
        ("a length of 6 bytes", Codec::None, long_length),
    ] {
        let batch = around(codec, 1, &body);
        assert_eq!(read(&batch).map(|records| records.len()), Ok(1), "{what}");
        assert!(verify(&batch, 100).is_err(), "{what}");
    }
}

/// A producer that compresses a stream at the highest level declares a window of 128 MiB.
///
/// Regression: native consumers could not read such a stream.
#[test]
fn the_largest_window_of_zstd_is_readable() {
    let mut encoder = zstd::stream::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(27).unwrap();
    std::io::Write::write_all(&mut encoder, &RECORD).unwrap();
    assert_eq!(verify(around(Codec::Zstd, 1, &encoder.finish().unwrap()), 100).unwrap().keyless, [0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(16, 64)))]

    #[test]
    fn built_batches_are_readable(codec in codec(), records in proptest::collection::vec(plain(), 1..40)) {
        prop_assert_eq!(read(&build(codec, &records)), Ok(records));
    }

    /// A node must accept no batch that a consumer cannot read, and must summarize it correctly.
    #[test]
    fn verification_agrees_with_the_reader(
        records in proptest::collection::vec(plain(), 1..4), byte in any::<u8>(), miscount in -1..=1_i32,
    ) {
        let good = build(Codec::None, &records);
        prop_assert!(verify(&good, 1 << 20).is_ok());
        let count = (good.count().cast_signed() + miscount).max(1);
        for at in 0..good.body().len() {
            let mut body = good.body().to_vec();
            body[at] = byte;
            let batch = around(Codec::Snappy, count, &compress::raw_snappy(&body));
            let expected = read(&batch).ok().map(|read| Summary {
                condition: None,
                latest: read.iter().map(|record| TimestampMs(record.0)).max(),
                earliest: read.iter().map(|record| record.0).filter(|time| *time != -1).min().map(TimestampMs),
                keyless: (0..).zip(&read).filter(|(_, record)| record.1.is_none()).map(|(at, _)| at).collect(),
                binary_header_key: (0..).zip(&read).find(|(_, record)| has_binary_key(&record.3)).map(|(at, _)| at),
                latest_delivery: None,
                malformed_delivery: None,
                bytes: body.len(),
            });
            prop_assert_eq!(verify(&batch, 1 << 20).ok(), expected, "byte {}", at);
        }
    }

    #[test]
    fn every_flipped_bit_is_detected(codec in codec(), records in proptest::collection::vec(plain(), 1..4)) {
        let good = build(codec, &records).into_bytes();
        for at in 16..good.len() {
            for bit in 0..8_u8 {
                let mut bytes = good.to_vec();
                bytes[at] ^= 1_u8 << bit;
                prop_assert!(Batch::parse(bytes.into(), BatchLimits::CAP).is_err(), "byte {}, bit {}", at, bit);
            }
        }
    }

    #[test]
    fn arbitrary_bodies_only_cause_errors(
        codec in codec(), body in proptest::collection::vec(any::<u8>(), 70..400), framed in any::<bool>(),
    ) {
        let starts: &[u8] = match codec {
            Codec::None => &[],
            Codec::Gzip => &[0x1f, 0x8b, 8, 0],
            Codec::Snappy => &[0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0],
            Codec::Lz4 => &[0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82],
            Codec::Zstd => &[0x28, 0xb5, 0x2f, 0xfd],
        };
        let body = if framed { [starts, &body].concat() } else { body };
        if let Ok(records) = Records::of_at_most(around(codec, 10, &body), 1 << 16) {
            prop_assert!(records.body_bytes <= 1 << 16 || codec == Codec::None);
            for record in records {
                drop(record);
            }
        }
    }

    #[test]
    fn arbitrary_bytes_are_rejected(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(Batch::parse(bytes.into(), BatchLimits::CAP).is_err());
    }
}
