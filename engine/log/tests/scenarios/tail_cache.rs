//! Readers that keep up share the newest batches, and get exactly what the files would give them.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_engine::directory::Options;
use tidelog_engine::log::{LogReader, LogWriter, Visibility};
use tidelog_engine::replica::{Engine, LogConfig};
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_wire::ids::{LogId, Offset, Partition};

use crate::world::{CONFIG, LOG, append, data, formatted, log_files, options, read_file, segment_path};

const CACHE_BYTES: usize = 32 << 10;
const ALL: usize = 1 << 20;
const ONE_SEGMENT: LogConfig = LogConfig { segment_bytes: 1 << 20, ..CONFIG };

fn engine_with_cache() -> (SimDisk, Arc<Engine>) {
    let disk = formatted(1);
    let options = Options { tail_cache_bytes: CACHE_BYTES, ..options() };
    let engine = Engine::open(disk.storage(), data(), options).unwrap();
    (disk, engine)
}

/// An empty log, and a reader that has been at its end.
fn followed(engine: &Engine, log: LogId, config: LogConfig) -> (LogWriter, LogReader) {
    let (writer, _) = engine.open_log(log, config, None).unwrap();
    let reader = writer.reader();
    assert!(reader.read_cached(Offset::ZERO, ALL).unwrap().batches.is_empty());
    (writer, reader)
}

#[test]
fn a_follower_needs_the_disk_only_for_the_rest_of_a_sealed_segment() {
    let (disk, engine) = engine_with_cache();
    let (mut writer, reader) = followed(&engine, LOG, CONFIG);
    let mut next = Offset::ZERO;
    let mut rounds_with_disk = BTreeSet::new();
    for round in 0..50 {
        append(&mut writer, 5 * round + 1..=5 * round + 5);
        let durable = reader.seeing(Visibility::Durable).read_cached(next, ALL);
        assert!(durable.is_none_or(|read| read.batches.is_empty()), "nothing is synced");

        let max_bytes = if round % 2 == 0 { 1 } else { ALL };
        while next < reader.end() {
            let cached = reader.read_cached(next, max_bytes);
            let read = reader.read(next, max_bytes).unwrap();
            rounds_with_disk.extend(cached.is_none().then_some(round));
            assert!(cached.is_none_or(|cached| cached == read));
            next = read.next;
        }
    }
    assert!((1..log_files(&disk).len()).contains(&rounds_with_disk.len()), "{rounds_with_disk:?}");
}

#[test]
fn a_cached_read_stops_at_the_end_that_its_reader_may_see() {
    let (_, engine) = engine_with_cache();
    let (mut writer, reader) = followed(&engine, LOG, ONE_SEGMENT);
    append(&mut writer, 1..=2);
    writer.sync_target().run().unwrap();
    append(&mut writer, 3..=4);

    let durable = reader.seeing(Visibility::Durable);
    assert!(durable.end() < reader.end());
    assert_eq!(durable.read_cached(Offset::ZERO, ALL).unwrap().next, durable.end());
}

#[test]
fn a_hundred_followers_share_one_copy_without_the_disk() {
    let (disk, engine) = engine_with_cache();
    let (mut writer, reader) = followed(&engine, LOG, ONE_SEGMENT);
    append(&mut writer, 1..=3);
    let stored = reader.read(Offset(3), ALL).unwrap();
    disk.spoil(&segment_path(0), 0..4096).unwrap();

    let reads: Vec<_> = (0..100).map(|_| reader.read_cached(Offset(3), ALL).unwrap()).collect();
    assert!(reads.iter().all(|read| *read == stored));
    assert!(reads.iter().all(|read| read.batches[0].as_ptr() == reads[0].batches[0].as_ptr()));
}

#[test]
fn a_log_without_followers_copies_nothing() {
    let (_disk, engine) = engine_with_cache();
    let (mut writer, reader) = followed(&engine, LOG, ONE_SEGMENT);
    append(&mut writer, 1..=100);
    assert_eq!(reader.read_cached(Offset(198), ALL), None, "its reader has left long ago");

    reader.read(Offset(198), ALL).unwrap();
    append(&mut writer, 101..=101);
    assert_eq!(reader.read_cached(Offset(200), ALL).unwrap().next, Offset(202));
}

#[test]
fn all_logs_share_the_limit_and_none_gets_the_batches_of_another() {
    let (_disk, engine) = engine_with_cache();
    let mut readers = Vec::new();
    for number in 0..100 {
        let log = LogId { partition: Partition(number), ..LOG };
        let (mut writer, reader) = followed(&engine, log, ONE_SEGMENT);
        let first = 3 * u64::from(number) + 1;
        append(&mut writer, first..=first + 2);
        readers.push(reader);
    }

    let mut cached_bytes = 0;
    for reader in &readers {
        let Some(cached) = reader.read_cached(Offset::ZERO, ALL) else { continue };
        assert_eq!(cached, reader.read(Offset::ZERO, ALL).unwrap());
        cached_bytes += cached.batches.iter().map(|batch| batch.len()).sum::<usize>();
    }

    assert!((CACHE_BYTES / 2..=CACHE_BYTES).contains(&cached_bytes), "{cached_bytes}");
    assert_eq!(readers[0].read_cached(Offset::ZERO, ALL), None, "the oldest batches leave first");
}

#[test]
fn a_cached_read_leaves_each_problem_to_an_ordinary_one() {
    type Cause = fn(&SimDisk, &Engine, LogWriter);
    let problems: [(&str, Cause); 4] = [
        ("known damage", |disk, _, writer| {
            let file = read_file(disk, &segment_path(0));
            let value = file.windows(5).position(|bytes| bytes == b"2.1.x").unwrap();
            disk.flip_bit(&segment_path(0), Position(u64::try_from(value).unwrap()), 0).unwrap();
            writer.reader().read(Offset(2), ALL).unwrap_err();
        }),
        ("trimmed", |_, _, mut writer| writer.set_log_start(Offset(4)).unwrap()),
        ("removed", |_, engine, writer| {
            drop(writer);
            engine.remove_log(LOG).unwrap();
        }),
        ("reopened", |_, engine, writer| {
            drop(writer);
            engine.open_log(LOG, ONE_SEGMENT, None).unwrap();
        }),
    ];
    for (name, cause) in problems {
        let (disk, engine) = engine_with_cache();
        let (mut writer, reader) = followed(&engine, LOG, ONE_SEGMENT);
        append(&mut writer, 1..=3);
        assert!(reader.read_cached(Offset(2), ALL).is_some());

        cause(&disk, &engine, writer);
        assert_eq!(reader.read_cached(Offset(2), ALL), None, "{name}");
        assert!(reader.read(Offset(2), ALL).is_err(), "{name}");
    }
}
