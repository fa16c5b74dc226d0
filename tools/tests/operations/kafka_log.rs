//! A log with batches as a Kafka broker stores them: transactions, their ends, and gaps.

use std::path::Path;

use serde_json::{Value, json};
use tidelog_engine::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, chain_after};
use tidelog_engine::segment::header::SegmentHeader;
use tidelog_engine::segment::{FORMAT, LogTag, file_name};
use tidelog_engine::storage::Position;
use tidelog_wire::batch::{AnyBatch, BatchError, BatchLimits, PREFIX_BYTES};
use tidelog_wire::ids::{Chain, ClusterId, Generation, LogId, Offset, Partition, RaftIndex, TimestampMs};

use crate::cluster::{Cluster, number, output, tidelog};

const COMPACTED: &[u8] =
    include_bytes!("../../../engine/records/testdata/kafka-batches/kafka-format-compacted.bin");
const IN_TRANSACTION: &[u8] =
    include_bytes!("../../../engine/records/testdata/kafka-batches/java-4.3.0-transactional.bin");
const COMMIT: &[u8] =
    include_bytes!("../../../engine/records/testdata/kafka-batches/kafka-format-commit-marker.bin");
const ABORT: &[u8] =
    include_bytes!("../../../engine/records/testdata/kafka-batches/kafka-format-abort-marker.bin");
const PLAIN: &[u8] = include_bytes!("../../../engine/records/testdata/kafka-batches/kcat-1.7.1-nulls.bin");

/// The batch as written by another producer.
fn by_producer(bytes: &[u8], producer: i64) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[43..51].copy_from_slice(&producer.to_be_bytes());
    if let Err(BatchError::Crc { found, .. }) = AnyBatch::parse(bytes.clone().into(), BatchLimits::CAP) {
        bytes[17..21].copy_from_slice(&found.to_be_bytes());
    }
    bytes
}

/// Writes a segment with these batches below the data directory `dir`.
fn write_log(dir: &Path, batches: &[Vec<u8>]) {
    let log = LogId { generation: Generation(1), partition: Partition(0) };
    let cluster = ClusterId(1);
    let append_time = TimestampMs(1_700_000_000_000);
    let mut chain = Chain(0);
    let mut end = Offset::ZERO;
    let header = SegmentHeader { cluster, log, base: end, chain_start: chain, append_time, digest: None };
    let mut file = header.encode().to_vec();

    for bytes in batches {
        let batch = [&end.get().to_be_bytes()[..], &bytes[8..]].concat();
        chain = chain_after(chain, end, &[&batch[16..]]);
        let header = FrameHeader {
            crc32c: 0,
            frame_len: u32::try_from(FRAME_HEADER_BYTES + batch.len()).unwrap(),
            raft_index: RaftIndex(0),
            append_time,
            chain,
            synced_to: Position::ZERO,
            log_tag: LogTag::of(cluster, log),
            format: FORMAT,
            kind: 0,
        };

        let position = Position(u64::try_from(file.len()).unwrap());
        file.extend(header.sealed(position, &batch[..PREFIX_BYTES]).encode());
        file.extend(&batch);
        end = AnyBatch::parse(batch.into(), BatchLimits::CAP).unwrap().last_offset().unwrap().plus(1);
    }

    let dir = dir.join("logs/1/0");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(dir.join(file_name(Offset::ZERO)), file).unwrap();
}

/// Offsets 0 to 9 were compacted, 10 was committed, 12 was aborted, and 14 to 16 are in no
/// transaction.
fn kafka_log(dir: &Path) {
    let batches = [
        COMPACTED.to_vec(),
        by_producer(IN_TRANSACTION, 1),
        by_producer(COMMIT, 1),
        by_producer(IN_TRANSACTION, 1),
        by_producer(ABORT, 1),
        PLAIN.to_vec(),
    ];
    write_log(dir, &batches);
}

/// The dump reported such batches as unreadable.
#[test]
fn a_dump_prints_the_records_of_a_kafka_log() {
    let dir = tempfile::tempdir().unwrap();
    kafka_log(dir.path());
    let dumped = output(tidelog().args(["segment", "dump", dir.path().to_str().unwrap()]));
    assert_eq!((dumped.status.code(), dumped.stderr.as_slice()), (Some(0), &b""[..]));
    let lines = dumped.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let offsets: Vec<Value> = lines
        .map(|line| serde_json::from_slice::<Value>(line).unwrap().pointer("/offset").cloned().unwrap())
        .collect();
    assert_eq!(offsets, [2, 3, 7, 10, 12, 14, 15, 16]);
}

#[test]
fn a_dump_says_how_the_transaction_of_a_record_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let log = [(IN_TRANSACTION, 1), (IN_TRANSACTION, 2), (IN_TRANSACTION, 3), (ABORT, 2), (COMMIT, 1)];
    let mut batches = log.map(|(batch, producer)| by_producer(batch, producer)).to_vec();
    batches.push(PLAIN.to_vec());
    write_log(dir.path(), &batches);
    let dumped = output(tidelog().args(["segment", "dump", dir.path().to_str().unwrap(), "--max", "4"]));
    let lines = dumped.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let fate = |line| serde_json::from_slice::<Value>(line).unwrap().get("transaction").cloned();
    assert_eq!(json!(lines.map(fate).collect::<Vec<_>>()), json!(["committed", "aborted", "unknown", null]));
}

/// Such a log could not be imported.
#[test]
fn an_import_of_a_kafka_log_omits_aborted_records_and_keeps_offsets() {
    let cluster = Cluster::of(1);
    let dir = tempfile::tempdir().unwrap();
    kafka_log(dir.path());

    let import = ["import", "copy", "--data-dir", dir.path().to_str().unwrap()];
    let imported = cluster.json(&import);
    assert_eq!(number(&imported, "/aborted"), 1, "{imported}");
    assert_eq!(imported.pointer("/partitions/0/offsets"), Some(&json!([0, 17])), "{imported}");

    let again = cluster.json(&import);
    assert_eq!(number(&again, "/partitions/0/resumed_at"), 17, "{again}");
    let read = output(&mut cluster.command(&["consume", "copy", "--until-end", "--json"]));
    let lines = read.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let lines: Vec<Value> = lines.map(|line| serde_json::from_slice(line).unwrap()).collect();
    let all = |pointer| lines.iter().map(|line| line.pointer(pointer).cloned().unwrap()).collect::<Value>();
    assert_eq!(all("/offset"), json!([2, 3, 7, 10, 14, 15, 16]));
    assert_eq!(all("/value"), json!(["v2", "v3", "v7", "aborted", "v", null, null]));
}
