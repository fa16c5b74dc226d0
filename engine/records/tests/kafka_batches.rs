//! Record batches of ten Kafka producers and of a Kafka log: the reader returns exactly their
//! records, the rules for producers refuse exactly the batches of a broker, and damage gives errors.
//!
//! `testdata/kafka-batches/README.md` describes the files.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests may panic, also in shared functions"
)]

use bytes::Bytes;
use tidelog_wire::batch::{AnyBatch, Batch, BatchError, BatchLimits, HEADER_BYTES, PREFIX_BYTES};
use tidelog_wire::records::{Record, Records, RecordsError, TransactionEnd, transaction_end, verify};

/// Offset, timestamp, key, value and headers.
type ExpectedRecord = (u64, i64, Option<String>, Option<String>, Vec<Header>);
type Header = (String, Option<String>);

/// Names the file and includes its bytes.
macro_rules! file {
    ($name:literal) => {
        ($name, include_bytes!(concat!("../testdata/kafka-batches/", $name)).as_slice())
    };
}
type File = (&'static str, &'static [u8]);

const COMMIT: File = file!("kafka-format-commit-marker.bin");
const ABORT: File = file!("kafka-format-abort-marker.bin");
const COMPACTED: File = file!("kafka-format-compacted.bin");
const TRANSACTIONAL: File = file!("java-4.3.0-transactional.bin");

/// The headers of the third record, from a client that supports repeated keys and null values.
const HEADERS: [(&str, Option<&str>); 5] =
    [("a", Some("1")), ("e", Some("")), ("n", None), ("many", Some("x")), ("many", Some("y"))];
/// From a client without null values in headers.
const NO_NULL: [(&str, Option<&str>); 4] =
    [("a", Some("1")), ("e", Some("")), ("many", Some("x")), ("many", Some("y"))];

fn record(offset: u64, time: i64, key: Option<&str>, value: Option<&str>) -> ExpectedRecord {
    (offset, time, key.map(str::to_owned), value.map(str::to_owned), Vec::new())
}

fn headers(of: &[(&str, Option<&str>)]) -> Vec<Header> {
    of.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned))).collect()
}

/// The three records that most clients sent. Only the third one differs between them.
fn three(third: Option<&str>, third_headers: &[(&str, Option<&str>)]) -> Vec<ExpectedRecord> {
    vec![
        record(0, 3000, Some("k1"), Some(&"v1 ".repeat(40))),
        record(1, 1000, Some(""), Some("")),
        (2, 2000, None, third.map(str::to_owned), headers(third_headers)),
    ]
}

/// Records that are larger than one block of a codec.
fn large(count: u64) -> Vec<ExpectedRecord> {
    let value = "0123456789".repeat(100);
    let times = 1000..;
    (0..count).zip(times).map(|(at, time)| record(at, time, Some(&at.to_string()), Some(&value))).collect()
}

/// Files with the same records, whatever client and codec wrote them.
fn of_shared_records() -> Vec<(File, Vec<ExpectedRecord>)> {
    let same = |files: &[File], records: Vec<ExpectedRecord>| -> Vec<(File, Vec<ExpectedRecord>)> {
        files.iter().map(|file| (*file, records.clone())).collect()
    };
    [
        same(
            &[
                file!("java-4.3.0-none.bin"),
                file!("java-4.3.0-gzip.bin"),
                file!("java-4.3.0-snappy.bin"),
                file!("java-4.3.0-lz4.bin"),
                file!("java-4.3.0-zstd.bin"),
                file!("java-4.3.0-not-idempotent.bin"),
                file!("confluent-kafka-2.16.2-none.bin"),
                file!("confluent-kafka-2.16.2-gzip.bin"),
                file!("confluent-kafka-2.16.2-snappy.bin"),
                file!("confluent-kafka-2.16.2-lz4.bin"),
                file!("confluent-kafka-2.16.2-zstd.bin"),
            ],
            three(None, &HEADERS),
        ),
        same(
            &[
                file!("kafka-python-3.0.13-snappy.bin"),
                file!("kafka-python-3.0.13-lz4.bin"),
                file!("kafka-python-3.0.13-zstd.bin"),
            ],
            three(Some("x"), &NO_NULL),
        ),
        same(&[file!("aiokafka-0.14.0-none.bin")], three(Some("x"), &HEADERS)),
        same(
            &[
                file!("kafkajs-2.2.4-none.bin"),
                file!("kafkajs-2.2.4-snappy.bin"),
                file!("kafkajs-2.2.4-lz4.bin"),
                file!("kafkajs-2.2.4-zstd.bin"),
            ],
            three(None, &NO_NULL),
        ),
        same(
            &[
                file!("platformatic-2.15.0-snappy.bin"),
                file!("platformatic-2.15.0-lz4.bin"),
                file!("platformatic-2.15.0-zstd.bin"),
            ],
            three(None, &HEADERS[..3]),
        ),
        same(&[file!("rskafka-0.6.0-snappy.bin")], three(None, &HEADERS[..2])),
        same(&[file!("java-4.3.0-snappy-two-blocks.bin")], large(60)),
        same(
            &[
                file!("java-4.3.0-lz4-three-blocks.bin"),
                file!("java-4.3.0-zstd-large.bin"),
                file!("kafka-python-3.0.13-lz4-three-blocks.bin"),
                file!("aiokafka-0.14.0-lz4-three-blocks.bin"),
                file!("aiokafka-0.14.0-zstd-large.bin"),
                file!("rskafka-0.6.0-lz4-three-blocks.bin"),
            ],
            large(130),
        ),
    ]
    .concat()
}

/// Files with records of their own.
fn of_own_records() -> Vec<(File, Vec<ExpectedRecord>)> {
    let kcat = |offset, key: &str, value: &str| {
        (offset, 1_797_849_601_668, Some(key.to_owned()), Some(value.to_owned()), headers(&HEADERS[..3]))
    };
    let syslog = |number: u64| {
        let text = format!(" message {number} with some text with some text");
        record(number, 1_797_847_200_000, None, Some(&text))
    };
    let compacted =
        |offset: u64, time| record(offset, time, Some(&format!("k{offset}")), Some(&format!("v{offset}")));
    let append_time = 1_700_000_777_777;

    vec![
        (TRANSACTIONAL, vec![record(0, 1_797_849_552_137, Some("k"), Some("aborted"))]),
        (
            file!("java-4.3.0-odd-times.bin"),
            vec![
                record(0, 0, Some("0"), Some("t")),
                record(1, 253_402_300_799_999, Some("253402300799999"), Some("t")),
                record(2, 1, Some("1"), Some("t")),
            ],
        ),
        (file!("confluent-kafka-2.16.2-idempotent.bin"), vec![record(0, 1_797_849_558_857, None, Some("v"))]),
        (
            file!("kcat-1.7.1-lz4.bin"),
            vec![kcat(0, "k1", &"v1 ".repeat(40)), kcat(1, "", ""), kcat(2, "k3", "")],
        ),
        (
            file!("kcat-1.7.1-nulls.bin"),
            vec![
                record(0, 1_797_849_601_800, Some("k1"), Some("v")),
                record(1, 1_797_849_601_801, None, None),
                record(2, 1_797_849_601_801, Some("k3"), None),
            ],
        ),
        (file!("rsyslog-8.2302.0-lz4.bin"), (0..5).map(syslog).collect()),
        (COMMIT, Vec::new()),
        (ABORT, Vec::new()),
        (
            COMPACTED,
            vec![
                compacted(2, 1_700_000_000_002),
                compacted(3, 1_700_000_000_003),
                compacted(7, 1_700_000_000_007),
            ],
        ),
        (
            file!("kafka-format-log-append-time.bin"),
            vec![
                record(0, append_time, Some("k"), Some("v0")),
                record(1, append_time, Some("k"), Some("v1")),
                record(2, append_time, Some("k"), Some("v2")),
            ],
        ),
    ]
}

fn all() -> Vec<(File, Vec<ExpectedRecord>)> {
    let all = [of_shared_records(), of_own_records()].concat();
    assert_eq!(all.len(), 40, "every file once");
    all
}

/// One file for each codec and framing, and those of a Kafka log. All are short.
fn samples() -> Vec<(File, Vec<ExpectedRecord>)> {
    let names = [
        "java-4.3.0-none.bin",
        "java-4.3.0-gzip.bin",
        "java-4.3.0-snappy.bin",
        "java-4.3.0-zstd.bin",
        "confluent-kafka-2.16.2-snappy.bin",
        "kafka-python-3.0.13-lz4.bin",
        "kafka-python-3.0.13-zstd.bin",
        "kafkajs-2.2.4-lz4.bin",
        TRANSACTIONAL.0,
        COMMIT.0,
        COMPACTED.0,
    ];

    let samples: Vec<_> = all().into_iter().filter(|((name, _), _)| names.contains(name)).collect();
    assert_eq!(samples.len(), names.len());
    samples
}

fn any(bytes: &[u8]) -> Result<AnyBatch, BatchError> {
    AnyBatch::parse(Bytes::copy_from_slice(bytes), BatchLimits::default())
}

fn strict(bytes: &[u8]) -> Result<Batch, BatchError> {
    Batch::parse(Bytes::copy_from_slice(bytes), BatchLimits::default())
}

fn plain(record: Record) -> ExpectedRecord {
    let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let headers = record.headers.into_iter().map(|header| (text(header.key), header.value.map(text)));
    let headers = headers.collect();
    (record.offset.get(), record.timestamp.get(), record.key.map(text), record.value.map(text), headers)
}

fn read(batch: impl AsRef<AnyBatch>) -> Result<Vec<ExpectedRecord>, RecordsError> {
    Records::of(batch)?.map(|record| record.map(plain)).collect()
}

/// Sets length and checksum to match the bytes, so that damage reaches the later checks.
fn resealed(mut bytes: Vec<u8>) -> Vec<u8> {
    let length = i32::try_from(bytes.len() - 12).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[PREFIX_BYTES..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes
}

/// Regression: consumers, `segment dump` and `import` used the rules for producers. So they refused control
/// batches, batches of transactions, and batches that compaction had left with gaps or without records.
#[test]
fn every_batch_has_exactly_the_expected_records() {
    for ((name, bytes), expected) in all() {
        assert_eq!(read(any(bytes).unwrap()), Ok(expected), "{name}");
    }
}

#[test]
fn a_producer_may_send_all_but_the_batches_of_a_broker_and_of_transactions() {
    for ((name, bytes), expected) in all() {
        let refusal = match name {
            name if name == TRANSACTIONAL.0 => Some(BatchError::Attributes { bits: 0x10 }),
            name if name == COMMIT.0 || name == ABORT.0 => Some(BatchError::Attributes { bits: 0x30 }),
            name if name == COMPACTED.0 => Some(BatchError::Count { count: 3, last_delta: 9 }),
            _ => None,
        };
        match (strict(bytes), refusal) {
            (Ok(batch), None) => assert_eq!(read(&batch), Ok(expected), "{name}"),
            (Err(error), Some(refusal)) => assert_eq!(error, refusal, "{name}"),
            (found, refusal) => panic!("{name}: {found:?}, expected {refusal:?}"),
        }
    }
}

#[test]
fn a_control_batch_tells_how_its_transaction_ended() {
    let end = |(_, bytes): File| transaction_end(&any(bytes).unwrap());
    assert_eq!(end(COMMIT), Ok(Some(TransactionEnd::Committed)));
    assert_eq!(end(ABORT), Ok(Some(TransactionEnd::Aborted)));
    assert_eq!(end(TRANSACTIONAL), Ok(None));
    let (_, bytes) = COMMIT;
    let key = bytes.windows(4).rposition(|four| four == [0, 0, 0, 1]).unwrap();
    let mut other = bytes.to_vec();
    other[key + 3] = 2;
    assert_eq!(transaction_end(&any(&resealed(other)).unwrap()), Ok(None), "not the end of a transaction");
}

#[test]
fn every_flipped_bit_that_the_checksum_covers_is_an_error() {
    for ((name, bytes), _) in samples() {
        // The node sets base offset and leader epoch, so the checksum does not cover them.
        for at in (8..12).chain(16..bytes.len()) {
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1 << bit;
                assert!(any(&damaged).is_err(), "{name}: byte {at}, bit {bit}");
                assert!(strict(&damaged).is_err(), "{name}: byte {at}, bit {bit}");
            }
        }
    }
}

/// A broken client computes a valid checksum over invalid bytes.
#[test]
fn a_flipped_bit_under_a_valid_checksum_causes_no_panic() {
    for ((name, bytes), _) in samples() {
        for at in PREFIX_BYTES..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 1 << bit;
                let Ok(batch) = any(&resealed(damaged)) else { continue };
                let declared = usize::try_from(batch.count()).unwrap();
                let valid = Records::of_at_most(&batch, 1 << 20)
                    .map_or(0, |records| records.take_while(Result::is_ok).count());
                assert!(valid <= declared, "{name}: byte {at}, bit {bit}");
                drop(transaction_end(&batch));
            }
        }
    }
}

#[test]
fn a_truncated_batch_is_an_error_even_with_a_valid_length_and_checksum() {
    for ((name, bytes), expected) in samples() {
        for len in 0..bytes.len() {
            let truncated = &bytes[..len];
            assert!(matches!(any(truncated), Err(BatchError::Truncated { .. })), "{name}: {len} bytes");
            if len < HEADER_BYTES || name == COMMIT.0 {
                continue;
            }

            let Ok(batch) = any(&resealed(truncated.to_vec())) else { continue };
            // Only the end of a compressed stream may be missing without losing a record.
            if let Ok(records) = read(&batch) {
                assert_eq!(records, expected, "{name}: {len} bytes");
            }
        }
    }
}

/// A node verifies more than its own reader needs. That must refuse no batch of a real client.
#[test]
fn the_records_of_every_client_pass_the_verification() {
    for ((name, bytes), expected) in all() {
        let summary = verify(any(bytes).unwrap(), 1 << 20);
        assert!(summary.is_ok(), "{name}: {summary:?}");
        if let Some(latest) = expected.iter().map(|record| record.1).max() {
            assert_eq!(summary.unwrap().latest.unwrap().get(), latest, "{name}");
        }
    }
}
