use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tidelog_engine::log::AppendStamp;
use tidelog_engine::log::{AppendError, ReadError};
use tidelog_engine::replica::LogConfig;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_wire::ids::{Chain, LeaderEpoch, Offset, TimestampMs};

use crate::world::{
    CONFIG, LOG, append, append_durably, batch, embedded_engine, empty_embedded, empty_replica, engine,
    entry, formatted, log_files, make_checkpoint, open, read_all, read_file, replica_with, segment_path,
    shared,
};

/// Appended batches are read back byte for byte, except for offset and epoch, from any offset.
#[test]
fn batches_come_back_whole_from_any_offset_across_segments() {
    let disk = formatted(1);
    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, None);
    assert!(recovery.is_clean());

    let appended = append(&mut writer, 1..=100);
    let reader = writer.reader();
    assert!(log_files(&disk).len() > 5, "many segments");

    let all = read_all(&reader, Offset::ZERO).unwrap();
    assert_eq!(all.len(), 100);
    for (number, ((base, bytes), appended)) in all.iter().zip(&appended).enumerate() {
        let (sent, stamp) = entry(u64::try_from(number).unwrap() + 1);
        assert_eq!(*base, appended.base_offset);
        assert_eq!(*bytes, sent.stamped_bytes(*base, stamp.leader_epoch));
    }

    for offset in 0..200 {
        let read = reader.read(Offset(offset), 1).unwrap();
        assert_eq!(read.batches, [all[usize::try_from(offset / 2).unwrap()].1.clone()], "offset {offset}");
        assert_eq!(read.next, Offset(offset / 2 * 2 + 2));
    }
    assert!(reader.read(Offset(200), 1).unwrap().batches.is_empty());
    assert!(matches!(reader.read(Offset(201), 1), Err(ReadError::OutOfRange { .. })));
}

/// One write for many batches gives the same files as one write for each batch.
#[test]
fn many_at_once_leave_the_same_bytes_as_one_at_a_time() {
    let one = formatted(1);
    let many = formatted(1);
    let engine_one = engine(&one);
    let engine_many = engine(&many);
    let (mut writer, _) = open(&engine_one, None);
    let singly = append(&mut writer, 1..=60);
    let (mut writer, _) = open(&engine_many, None);
    let entries: Vec<_> = (1..=60).map(entry).collect();
    let at_once: Vec<_> = entries.iter().map(|(batch, stamp)| (batch, *stamp)).collect();
    assert_eq!(writer.append_many(&at_once).unwrap(), singly);
    assert_eq!(log_files(&one), log_files(&many));
}

/// The chain depends only on the batches, so every replica has the same chain at the same offset.
#[test]
fn the_chain_is_known_at_every_batch_end() {
    let (_disk, _engine, mut writer) = empty_replica(1);
    let appended = append(&mut writer, 1..=50);
    let reader = writer.reader();
    assert_eq!(reader.chain_at(Offset::ZERO).unwrap(), Chain::ZERO);
    for one in &appended {
        assert_eq!(reader.chain_at(one.last_offset.plus(1)).unwrap(), one.chain);
    }
    assert!(matches!(reader.chain_at(Offset(51)), Err(ReadError::InsideBatch { .. })));
    assert!(matches!(reader.chain_at(Offset(101)), Err(ReadError::OutOfRange { .. })));
}

#[test]
fn a_time_leads_to_the_first_batch_that_is_not_older() {
    let (_disk, _engine, writer) = replica_with(1, 1..=50);
    let reader = writer.reader();
    for number in 1..=50_u64 {
        let time = TimestampMs(i64::try_from(1_000 * number).unwrap());
        let before = TimestampMs(time.get() - 500);
        assert_eq!(reader.offset_at_time(time).unwrap(), Some((Offset(number * 2 - 2), time)));
        assert_eq!(reader.offset_at_time(before).unwrap(), Some((Offset(number * 2 - 2), time)));
    }
    assert_eq!(reader.offset_at_time(TimestampMs(50_001)).unwrap(), None);
}

/// The append time never falls within a log, whatever the clocks of successive leaders.
#[test]
fn append_time_never_falls() {
    let (_disk, _engine, mut writer) = empty_replica(1);
    let (first, mut stamp) = entry(9);
    assert_eq!(writer.append(&first, stamp).unwrap().append_time, TimestampMs(90));
    stamp.append_time = TimestampMs(20);
    assert_eq!(writer.append(&first, stamp).unwrap().append_time, TimestampMs(90));
}

/// A waiting reader is woken once, by the append that it waits for, and not after it was dropped.
#[test]
fn readers_are_woken_by_what_they_wait_for() {
    let (_disk, engine, mut writer) = empty_replica(1);
    let reader = writer.reader();
    let woken = Arc::new(AtomicUsize::new(0));
    let wake = |woken: &Arc<AtomicUsize>| {
        let woken = Arc::clone(woken);
        Box::new(move || {
            woken.fetch_add(1, Ordering::SeqCst);
        })
    };

    let _first = reader.on_advance(Offset(0), wake(&woken));
    let _third = reader.on_advance(Offset(3), wake(&woken));
    drop(reader.on_advance(Offset(0), wake(&woken)));
    assert_eq!(woken.load(Ordering::SeqCst), 0);
    append(&mut writer, 1..=1);
    assert_eq!(woken.load(Ordering::SeqCst), 1);

    append(&mut writer, 2..=3);
    assert_eq!(woken.load(Ordering::SeqCst), 2);
    let _late = reader.on_advance(Offset(5), wake(&woken));
    assert_eq!(woken.load(Ordering::SeqCst), 3, "the record already exists");
    let _never = reader.on_advance(Offset(6), wake(&woken));
    drop(writer);
    engine.remove_log(LOG).unwrap();
}

/// A batch larger than a segment gets its own segment.
#[test]
fn a_large_batch_gets_a_segment_of_its_own() {
    let (disk, _engine, mut writer) = replica_with(1, 1..=1);
    let (_, stamp) = entry(2);
    let large = batch(2, 1, 100_000);
    writer.append(&large, stamp).unwrap();
    append(&mut writer, 3..=3);
    assert_eq!(log_files(&disk).len(), 3);
    assert_eq!(read_all(&writer.reader(), Offset::ZERO).unwrap().len(), 3);
}

/// The bytes of the segments do not depend on when a replica syncs.
#[test]
fn syncing_leaves_no_trace_in_the_frames() {
    let often = formatted(1);
    let never = formatted(1);
    let engine_often = engine(&often);
    let engine_never = engine(&never);
    let (mut writer, _) = open(&engine_often, None);
    for index in 1..=30 {
        append(&mut writer, [index]);
        writer.sync_target().run().unwrap();
    }

    let (mut writer, _) = open(&engine_never, None);
    append(&mut writer, 1..=30);
    assert_eq!(log_files(&often), log_files(&never));
}

/// An append that fails on a full disk leaves nothing behind. A retry gives the same bytes as an
/// undisturbed append.
#[test]
fn a_batch_refused_by_a_full_disk_is_appended_later_as_if_nothing_had_been() {
    let undisturbed = formatted(1);
    let (mut writer, _) = open(&engine(&undisturbed), None);
    append(&mut writer, 1..=40);
    for free in (0..16_000).step_by(331) {
        let (disk, _engine, mut writer) = empty_replica(1);
        disk.set_free_bytes(free);
        let mut refused = 0;
        for index in 1..=40 {
            let (batch, stamp) = entry(index);
            while let Err(error) = writer.append(&batch, stamp) {
                assert!(matches!(error, AppendError::DiskFull { .. }), "{error}");
                assert!(refused < 3, "appends must resume");
                refused += 1;
                assert_eq!(
                    read_all(&writer.reader(), Offset::ZERO).unwrap().len(),
                    usize::try_from(index).unwrap() - 1
                );
                disk.set_free_bytes(1 << 30);
            }
        }
        assert_eq!(log_files(&disk), log_files(&undisturbed), "{free} bytes free");
    }
}

/// Readers of a reopened log build its index while its writer continues.
#[test]
fn a_reopened_segment_is_indexed_while_it_is_written() {
    let disk = formatted(1);
    let state = {
        let first = engine(&disk);
        let (mut writer, _) = open(&first, None);
        append(&mut writer, 1..=9);
        make_checkpoint(&first, 9, &writer)
    };

    let engine = engine(&disk);
    let (mut writer, _) = open(&engine, Some(&state));
    let reader = writer.reader();
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || {
            for round in 0..200 {
                let at = Offset(round % 18);
                assert_eq!(reader.read(at, 1).unwrap().batches.len(), 1);
            }
        });
        append(&mut writer, 10..=200);
        reading.join().unwrap();
    });
    assert_eq!(read_all(&writer.reader(), Offset::ZERO).unwrap().len(), 200);
}

/// Regression: a flipped bit changed the record count of a batch. The count was used before the
/// checksum of the batch was verified. Damage was then reported far beyond the batch, even beyond
/// the end of the log.
#[test]
fn a_batch_with_a_wrong_count_affects_only_itself() {
    for bit in 0..8 {
        let (disk, log) = empty_embedded(3);
        append_durably(&log, 0..4, 2, 100, TimestampMs(5));
        let file = read_file(&disk, &segment_path(0));
        let second = 80 + u64::from(u32::from_le_bytes(file[84..88].try_into().unwrap()));

        // Low byte of lastOffsetDelta, after the frame header.
        disk.flip_bit(&segment_path(0), Position(second + 48 + 26), bit).unwrap();
        for offset in 2..4 {
            let error = log.reader().read(Offset(offset), 1 << 20).unwrap_err();
            assert!(
                matches!(&error, ReadError::Damaged { range, .. } if (range.start, range.end) == (Offset(2), Offset(4))),
                "{error}"
            );
        }

        assert_eq!(log.reader().read(Offset(4), 1 << 20).unwrap().batches.len(), 2, "bit {bit}");
        assert_eq!(log.reader().damage(), [Offset(2)..Offset(4)]);
    }
}

/// Regression: a segment was renamed to an offset inside the last batch of its predecessor. Reading
/// that batch returned neither data nor an error.
#[test]
fn a_batch_that_reaches_into_the_next_segment_is_named_not_passed_over() {
    let (disk, log) = empty_embedded(3);
    append_durably(&log, 0..12, 4, 400, TimestampMs(5));
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let bases: Vec<u64> =
        (0..48).filter(|base| disk.open(&segment_path(*base), OpenMode::Read).is_ok()).collect();
    disk.rename(&segment_path(bases[1]), &segment_path(bases[1] - 2)).unwrap();

    let (log, _) = shared(&disk);
    let mut at = Offset(0);
    while at < Offset(48) {
        match log.reader().read(at, 1 << 20) {
            Ok(read) => {
                assert!(!read.batches.is_empty() && read.next > at, "something is visible at {at}");
                at = read.next;
            }
            Err(ReadError::Damaged { range, .. }) => {
                assert!(range.contains(&at), "{at} is in {range:?}");
                at = range.end;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Regression: a damaged batch was followed by a marker and an intact batch. The intact batch was
/// reported as damaged too, because the search after the marker began one byte too late.
#[test]
fn a_batch_behind_a_mark_is_not_named_with_the_damage_before_it() {
    let (disk, log) = empty_embedded(7);
    for number in 0..3 {
        log.append_durable(&batch(number, 2, 100), TimestampMs(5)).unwrap();
        log.idle().unwrap();
    }

    disk.flip_bit(&segment_path(0), Position(80 + 48 + 61 + 20), 1).unwrap();
    let error = log.reader().read(Offset(0), 1).unwrap_err();
    assert!(
        matches!(&error, ReadError::Damaged { range, .. } if *range == (Offset(0)..Offset(2))),
        "{error}"
    );
    assert_eq!(read_all(&log.reader(), Offset(2)).unwrap().len(), 2);
}

/// Regression: one unreadable block in a segment made corrupt bytes elsewhere in it count as
/// unreadable. A read of the chain did the opposite: it permanently marked unreadable bytes as
/// damaged. Now only the bytes of the hole decide, and only the handle that read them is asked.
#[test]
fn refused_and_broken_bytes_of_one_segment_are_told_apart() {
    let disk = formatted(3);
    let config = LogConfig { segment_bytes: 1 << 20, ..CONFIG };
    let (log, _) = embedded_engine(&disk).open_log(LOG, config).unwrap();
    append_durably(&log, 0..60, 1, 1_000, TimestampMs(5));

    let path = segment_path(0);
    let whole = read_file(&disk, &segment_path(0));
    let frame = 48 + u64::try_from(batch(0, 1, 1_000).bytes().len()).unwrap();
    let refused = 80 + 10 * frame + 200;
    disk.spoil(&path, refused..refused + 1).unwrap();
    disk.flip_bit(&path, Position(80 + 50 * frame + 48 + 70), 2).unwrap();

    let reader = log.reader();
    assert!(matches!(reader.chain_at(Offset(11)), Err(ReadError::Unreadable { .. })));
    assert!(matches!(reader.read(Offset(10), 10), Err(ReadError::Unreadable { .. })));

    let broken = Offset(50)..Offset(51);
    let error = reader.read(Offset(50), 10).unwrap_err();
    assert!(matches!(&error, ReadError::Damaged { range, .. } if *range == broken), "{error}");
    assert_eq!(reader.damage(), [broken]);

    let block = refused / 4_096 * 4_096;
    let given = &whole[usize::try_from(block).unwrap()..][..4_096];
    disk.open(&path, OpenMode::ReadWrite).unwrap().write_at(Position(block), &[given]).unwrap();
    assert!(reader.refusals().iter().any(|range| range.contains(&Offset(10))), "until a read succeeds");
    assert_eq!(reader.read(Offset(10), 10).unwrap().batches.len(), 1, "it is readable again");
    reader.scrub(Offset(0), 1 << 20).unwrap();
    assert_eq!(reader.refusals(), []);
}

/// Regression: a batch stated too few records. The damaged range then began after that count, so
/// some offsets of the batch itself were missing from it.
#[test]
fn damage_begins_where_a_batch_begins_that_says_too_few_records() {
    let (disk, log) = empty_embedded(3);
    append_durably(&log, 0..4, 2, 100, TimestampMs(5));
    let file = read_file(&disk, &segment_path(0));
    let second = 80 + u64::from(u32::from_le_bytes(file[84..88].try_into().unwrap()));
    disk.flip_bit(&segment_path(0), Position(second + 48 + 26), 0).unwrap();
    let error = log.reader().read(Offset(3), 1 << 20).unwrap_err();
    let lost = Offset(2)..Offset(4);
    assert!(matches!(&error, ReadError::Damaged { range, .. } if *range == lost), "{error}");
    assert_eq!(log.reader().damage(), [lost]);
}

/// Story: the broker searched the batches on disk for the end of an epoch. kafka-python asks with each fetch, so the
/// node read 17,000 bytes for each one that it sent.
#[test]
fn an_epoch_ends_where_the_next_one_begins() {
    let engine = engine(&formatted(1));
    let (mut writer, _) = open(&engine, None);
    // Each batch has two records.
    for (index, epoch) in (1..).zip([2, 5, 5, 7]) {
        let (batch, stamp) = entry(index);
        writer.append(&batch, AppendStamp { leader_epoch: LeaderEpoch(epoch), ..stamp }).unwrap();
    }

    let reader = writer.reader();
    let ends = || {
        [1, 2, 6, 7, 9]
            .map(|epoch| reader.epoch_end(LeaderEpoch(epoch)))
            .map(|(epoch, end)| (epoch.get(), end.get()))
    };
    assert_eq!(ends(), [(1, 0), (2, 2), (5, 6), (7, 8), (7, 8)]);
    writer.set_log_start(Offset(4)).unwrap();
    assert_eq!(ends(), [(1, 4), (2, 4), (5, 6), (7, 8), (7, 8)]);
}
