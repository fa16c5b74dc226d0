//! The last segment of an embedded log, of which there is no other copy.

use tidelog_engine::embedded::{BatchLog, EmbeddedError};
use tidelog_engine::log::AppendError;
use tidelog_engine::storage::sim_disk::{Crash, Operation, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{LogId, Offset, Partition, TimestampMs};

use super::{Rows, bases, pieces, read_around, refuse, rewrite, rewrite_header};
use crate::world::{
    CONFIG, LOG, append_durably, batch, embedded_engine, empty_embedded, log_files, read_file, segment_path,
    shared,
};

const NOW: TimestampMs = TimestampMs(5);

/// Sixty batches in several segments, after the death of the process.
fn stopped() -> SimDisk {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..60, 1, 300, NOW);
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk
}

/// The log is readable below `end` and assigns no offsets.
fn is_read_only(log: &BatchLog, end: u64) {
    assert_eq!(log.reader().end(), Offset(end));
    let (offsets, errors) = read_around(&log.reader());
    assert_eq!((offsets, errors.len()), ((0..end).collect(), 0));
    let refused = log.append_durable(&batch(1, 1, 1), NOW).unwrap_err();
    assert!(matches!(refused, EmbeddedError::Append(AppendError::Fenced { .. })), "{refused}");
}

/// The end of the log is unreadable, but may have been acknowledged. Nothing is cut and no offset
/// is assigned again. The log continues when the disk can read it again.
///
/// Regression: recovery filled an unreadable range with a pattern in memory, and then wrote that pattern to
/// the disk.
pub(super) fn unreadable_above_embedded() -> Rows {
    let disk = stopped();
    let before = log_files(&disk);
    let last = *bases(&disk).last().unwrap();
    let mut rows = Rows::new();
    for operation in [Operation::Open, Operation::Read] {
        refuse(&disk, operation, &format!("/{last:020}.seg"));
        let (log, recovery) = shared(&disk);
        is_read_only(&log, last);
        assert_eq!(recovery.read_only, Some(segment_path(last)));
        rows.extend(recovery.rows.keys());
        drop(log);
        disk.crash(Crash::ProcessOnly);
        assert_eq!((log_files(&disk), pieces(&disk)), (before.clone(), 0));
    }

    let (log, recovery) = shared(&disk);
    assert!(recovery.is_clean(), "{recovery:?}");
    assert_eq!(log.append_durable(&batch(60, 1, 1), NOW).unwrap().base_offset, Offset(60));
    rows
}

/// The last segment is valid but continues another history, as after a restore from two backups. An
/// operator must decide which one is right.
pub(super) fn other_history_above_embedded() -> Rows {
    let disk = stopped();
    let last = *bases(&disk).last().unwrap();
    rewrite_header(&disk, &segment_path(last), |header| header[48] ^= 1);
    let before = log_files(&disk);
    let (log, recovery) = shared(&disk);
    is_read_only(&log, last);
    assert_eq!(log_files(&disk), before);
    recovery.rows.into_keys().collect()
}

/// Regression: a copy of another segment was in the place of the last one, and nothing of that one
/// was left. The copy was moved to quarantine as misplaced, no damage was reported, and offsets of
/// acknowledged records were assigned again.
pub(super) fn replaced() -> Rows {
    let disk = stopped();
    let first = read_file(&disk, &segment_path(0));
    let last = *bases(&disk).last().unwrap();
    rewrite(&disk, &segment_path(last), |bytes| *bytes = first.clone());

    let before = log_files(&disk);
    let (log, recovery) = shared(&disk);
    is_read_only(&log, last);
    assert_eq!((log_files(&disk), recovery.read_only), (before, Some(segment_path(last))));
    drop(log);
    disk.crash(Crash::ProcessOnly);

    // In a position where the log cannot have a segment, such a copy proves nothing.
    let moved = disk.storage();
    moved.remove(&segment_path(last)).unwrap();

    let stray = moved.open(&segment_path(1_000), OpenMode::CreateNew).unwrap();
    stray.write_at(Position::ZERO, &[&first]).unwrap();
    let (log, strayed) = shared(&disk);
    assert_eq!((strayed.read_only, strayed.damage, pieces(&disk)), (None, vec![], 1));
    assert_eq!(log.append_durable(&batch(1, 1, 1), NOW).unwrap().base_offset, Offset(last));
    recovery.rows.into_keys().collect()
}

/// Regression: a misdirected write of another log overwrote the beginning of the last segment.
/// Because of that header the whole file was moved away, and the offsets of the acknowledged frames
/// after it were assigned again.
#[test]
fn a_foreign_header_over_the_last_segment_loses_only_what_it_covers() {
    for covered in [80, 200] {
        let (disk, log) = empty_embedded(7);
        let count = 8;
        // One group according to the frames: none of them proves that another was durable.
        for number in 0..count {
            log.append(&batch(number, 1, 100), NOW).unwrap();
        }

        log.sync().unwrap();
        drop(log);
        let engine = embedded_engine(&disk);
        let other = LogId { partition: Partition(4), ..LOG };
        let (log, _) = engine.open_log(other, CONFIG).unwrap();
        log.append_durable(&batch(9, 1, 100), NOW).unwrap();
        drop((log, engine));
        disk.crash(Crash::ProcessOnly);

        let theirs = segment_path(0).to_str().unwrap().replace("/7/3/", "/7/4/");
        let theirs = read_file(&disk, std::path::Path::new(&theirs));
        rewrite(&disk, &segment_path(0), |bytes| bytes[..covered].copy_from_slice(&theirs[..covered]));

        let (log, recovery) = shared(&disk);
        let lost = u64::from(covered > 80);
        assert_eq!(recovery.damage.iter().map(|range| range.end.get()).sum::<u64>(), lost);
        let (offsets, errors) = read_around(&log.reader());
        assert_eq!((offsets, errors.len()), ((lost..count).collect(), recovery.damage.len()));
        assert_eq!(log.append_durable(&batch(10, 1, 1), NOW).unwrap().base_offset, Offset(count));
    }
}
