mod full_disk;
mod lost_starts;
mod removal;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidelog_engine::embedded::EmbeddedError;
use tidelog_engine::log::recovery::table::{Observation, RecoveryAction};
use tidelog_engine::log::{AppendError, ReadError, Visibility};
use tidelog_engine::replica::LogConfig;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation};
use tidelog_engine::storage::{OpenMode, Position, Storage};
use tidelog_wire::ids::{GroupId, LogId, Offset, Partition, TimestampMs};

use crate::world::{
    CONFIG, LOG, append_durably, batch, embedded_engine, empty_embedded, formatted, log_files, read_all,
    read_file, segment_path, shared,
};

const NOW: TimestampMs = TimestampMs(5);

/// Acknowledged records are durable. Records that were only appended are lost, and their offsets
/// are assigned again.
#[test]
fn crash_before_sync_loses_only_the_unsynced_batch() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 1, 10), NOW).unwrap();
    let lost = log.append(&batch(2, 1, 10), NOW).unwrap();
    assert_eq!(log.reader().end(), Offset(1), "readers see only durable records");
    assert_eq!(log.reader().seeing(Visibility::Appended).end(), Offset(2));

    disk.crash(Crash::LoseUnsynced);
    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, []);
    assert_eq!(read_all(&log.reader(), Offset(0)).unwrap().len(), 1);
    assert_eq!(log.append_durable(&batch(3, 1, 10), NOW).unwrap().base_offset, lost.base_offset);
}

/// A few syncs serve many waiting threads, and each gets its correct result.
#[test]
fn one_sync_serves_all_threads_that_wait() {
    let (disk, log) = empty_embedded(7);
    let appended = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let log = log.clone();
            let appended = &appended;
            scope.spawn(move || {
                for number in 0..25 {
                    let sent = batch(thread * 100 + number, 1, 50);
                    let at = log.append_durable(&sent, NOW).unwrap();
                    assert!(log.reader().durable_end() > at.last_offset);
                    appended.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    disk.crash(Crash::LoseUnsynced);

    let (log, _) = shared(&disk);
    assert_eq!(read_all(&log.reader(), Offset(0)).unwrap().len(), 200);
    assert_eq!(appended.into_inner(), 200);
}

/// A failed sync fences the log. From then on nothing is acknowledged as durable.
#[test]
fn a_failed_sync_fences_and_is_not_retried() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 1, 10), NOW).unwrap();
    disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path(".seg"));
    assert!(matches!(log.append_durable(&batch(2, 1, 10), NOW), Err(EmbeddedError::Sync(_))));
    let fenced = log.append_durable(&batch(3, 1, 10), NOW);
    assert!(matches!(fenced, Err(EmbeddedError::Append(AppendError::Fenced { .. }))));
    assert!(matches!(log.sync(), Err(EmbeddedError::Sync(_))));
    assert_eq!(log.reader().end(), Offset(1));
}

/// If a later frame proves that damaged bytes were durable, they are a damaged range and not a torn
/// tail. The log stays open.
#[test]
fn damage_below_the_synced_mark_is_corruption() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..3, 2, 10, NOW);
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk.flip_bit(&segment_path(0), Position(80 + 48 + 70), 2).unwrap();

    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, [Offset(0)..Offset(2)]);
    assert!(
        recovery
            .findings
            .iter()
            .any(|one| one.seen == Observation::Broken && one.verdict == RecoveryAction::Corrupt)
    );
    assert!(
        matches!(log.reader().read(Offset(0), 10), Err(ReadError::Damaged { range, .. }) if range == (Offset(0)..Offset(2)))
    );
    assert_eq!(read_all(&log.reader(), Offset(2)).unwrap().len(), 2);
    assert_eq!(log.append_durable(&batch(9, 1, 10), NOW).unwrap().base_offset, Offset(6));
}

/// No later frame proves that the last group was durable. A marker written by `idle` does.
#[test]
fn a_marker_proves_that_the_last_group_was_durable() {
    for marked in [false, true] {
        let (disk, log) = empty_embedded(7);
        log.append_durable(&batch(1, 2, 10), NOW).unwrap();
        let last = log.append_durable(&batch(2, 2, 10), NOW).unwrap();
        if marked {
            log.idle().unwrap();
            let before = log_files(&disk);
            log.idle().unwrap();
            assert_eq!(log_files(&disk), before, "one marker is enough");
        }

        drop(log);
        disk.crash(Crash::ProcessOnly);
        let frame = 48 + u64::try_from(batch(1, 2, 10).bytes().len()).unwrap();
        disk.flip_bit(&segment_path(0), Position(80 + frame + 48 + 70), 2).unwrap();

        let (log, recovery) = shared(&disk);
        if marked {
            assert_eq!(recovery.damage, [last.base_offset..last.last_offset.plus(1)]);
            assert_eq!(log.append_durable(&batch(3, 1, 1), NOW).unwrap().base_offset, Offset(4));
        } else {
            assert_eq!(recovery.damage, []);
            assert!(recovery.cut_bytes > 0, "the documented gap: it looks like a torn tail");
        }
    }
}

/// The file ends with preallocated zeros. Recovery does not treat them as damage.
#[test]
fn prefilled_zeros_are_not_a_torn_tail() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 1, 10), NOW).unwrap();
    let file = read_file(&disk, &segment_path(0));
    assert!(file.ends_with(&[0; 512]), "{} bytes without zeros at the end", file.len());
    drop(log);
    disk.crash(Crash::PowerCut { seed: 3 });
    let (_, recovery) = shared(&disk);
    assert!(recovery.is_clean(), "{recovery:?}");
}

/// A trim is durable before anything is unlinked, and survives a restart.
#[test]
fn a_trim_survives_a_restart() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..60, 1, 300, NOW);
    let files = log_files(&disk).len();
    for to in [20, 30, 41] {
        log.trim(Offset(to)).unwrap();
    }

    assert!(log_files(&disk).len() < files);
    assert!(matches!(log.trim(Offset(61)), Err(EmbeddedError::Log(_))));
    drop(log);
    disk.crash(Crash::LoseUnsynced);

    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, []);
    assert_eq!(log.reader().start(), Offset(41));
    assert_eq!(read_all(&log.reader(), Offset(41)).unwrap().len(), 19);
    assert!(matches!(log.reader().read(Offset(40), 1), Err(ReadError::OutOfRange { .. })));
}

/// A purge leaves a header without frames. Offsets and chain continue.
#[test]
fn after_a_purge_offsets_and_chain_go_on() {
    let (disk, log) = empty_embedded(7);
    let last = log.append_durable(&batch(1, 3, 10), NOW).unwrap();
    for _ in 0..3 {
        log.trim(Offset(3)).unwrap();
    }

    assert_eq!(log_files(&disk).iter().map(|(_, content)| content.0.len()).collect::<Vec<_>>(), [80]);
    drop(log);
    disk.crash(Crash::LoseUnsynced);
    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, []);
    assert_eq!(log.reader().end_and_chain(), (Offset(3), last.chain));
    assert_eq!(log.append_durable(&batch(2, 1, 10), NOW).unwrap().base_offset, Offset(3));
}

/// Regression: all readers of a log waited together, whatever they could see. A reader of appended
/// records was not woken before a sync. A reader of durable records was woken once without a
/// reason, when the other one checked.
#[test]
fn each_reader_is_woken_by_what_it_sees_itself() {
    let (_disk, log) = empty_embedded(7);
    let woken = [AtomicU64::new(0), AtomicU64::new(0)].map(Arc::new);
    let wait = |number: usize, visible, offset| {
        let woken = Arc::clone(&woken[number]);
        let wake = move || {
            woken.fetch_add(1, Ordering::SeqCst);
        };
        log.reader().seeing(visible).on_advance(Offset(offset), Box::new(wake))
    };

    let counts = || [0, 1].map(|number: usize| woken[number].load(Ordering::SeqCst));
    let _durable = wait(0, Visibility::Durable, 0);
    let _early = wait(1, Visibility::Appended, 0);
    log.append(&batch(1, 1, 10), NOW).unwrap();
    assert_eq!(counts(), [0, 1], "by the append");

    let _early = wait(1, Visibility::Appended, 0);
    assert_eq!(counts(), [0, 2], "already visible to this reader");
    log.sync().unwrap();
    assert_eq!(counts(), [1, 2], "by the sync");
}

/// Regression: the end of a segment makes it durable. If creating the next segment failed, the
/// waiting readers were not woken.
#[test]
fn who_waits_is_woken_by_the_end_of_a_segment_even_without_a_next_one() {
    let (disk, log) = empty_embedded(7);
    log.append(&batch(1, 1, 3_000), NOW).unwrap();
    let woken = Arc::new(AtomicU64::new(0));
    let counts = Arc::clone(&woken);
    let wake = move || {
        counts.fetch_add(1, Ordering::SeqCst);
    };
    let _waiting = log.reader().on_advance(Offset(0), Box::new(wake));

    disk.inject(Fault::next(Operation::Create, Failure::NoSpace).on_path(".seg"));
    let refused = log.append(&batch(2, 1, 3_000), NOW);
    assert!(matches!(refused, Err(EmbeddedError::Append(AppendError::DiskFull { .. }))));
    assert_eq!((log.reader().end(), woken.load(Ordering::SeqCst)), (Offset(1), 1));
}

/// Regression: every later checkpoint named a log that was once trimmed. After its removal its
/// files were never unlinked, and each deleted channel made later checkpoints longer.
#[test]
fn a_removed_log_gives_its_files_back_though_it_was_trimmed() {
    let disk = formatted(7);
    let engine = embedded_engine(&disk);
    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    append_durably(&log, 0..40, 1, 500, NOW);
    log.trim(Offset(5)).unwrap();
    assert!(!log_files(&disk).is_empty());

    drop(log);
    engine.remove_log(LOG).unwrap();
    assert_eq!(log_files(&disk), []);
    drop(engine);
    let kept = crate::world::engine(&disk).load_checkpoint(GroupId::META).unwrap().unwrap();
    assert!(kept.newest.logs.is_empty(), "its start is no longer recorded");
}

/// Regression: if a restart found the last segment sealed, the state of the log contained its
/// leader epoch twice. The next two trims wrote this into both kept checkpoints. They could not be
/// decoded, and no log opened any more.
#[test]
fn what_a_trim_records_after_a_restart_on_a_sealed_segment_can_be_read() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..20, 1, 500, NOW);
    log.trim(Offset(1)).unwrap();
    drop(log);

    // The next segment is missing, as after a crash just before its creation.
    disk.crash(Crash::ProcessOnly);
    let last = log_files(&disk).into_iter().map(|(path, _)| path).max().unwrap();
    disk.remove(&last).unwrap();
    for start in 2..5 {
        let (log, _) = shared(&disk);
        log.trim(Offset(start)).unwrap();
        drop(log);
        disk.crash(Crash::ProcessOnly);
    }
    assert_eq!(shared(&disk).0.reader().start(), Offset(4));
}

/// Regression: a file with foreign content had the name of a much later segment. The log continued
/// at that offset, and everything before was reported as damaged. After the file was moved to
/// quarantine, the next start assigned these offsets again.
#[test]
fn a_file_in_which_nothing_verifies_says_nothing_about_the_log() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 2, 100), NOW).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let file = disk.open(&segment_path(139), OpenMode::CreateNew).unwrap();
    file.write_at(Position::ZERO, &[&[9; 300]]).unwrap();
    for next in 2..5 {
        let (log, recovery) = shared(&disk);
        assert_eq!(recovery.damage, []);
        assert_eq!(log.append_durable(&batch(next, 1, 100), NOW).unwrap().base_offset, Offset(next));
        drop(log);
        disk.crash(Crash::ProcessOnly);
    }
}

/// Regression: only a header showed that offsets were lost. Its file was moved to quarantine,
/// because none of its frames was valid. The next start did not know about the loss and assigned
/// the offsets again.
#[test]
fn damage_shown_only_by_a_quarantined_file_is_remembered() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..20, 1, 500, NOW);
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let mut files: Vec<_> = log_files(&disk).into_iter().map(|(path, _)| path).collect();
    files.sort();
    let last = files.pop().unwrap();
    for path in &files {
        disk.remove(path).unwrap();
    }

    disk.open(&last, OpenMode::ReadWrite).unwrap().truncate(100).unwrap();
    let (log, recovery) = shared(&disk);
    let end = log.reader().seeing(Visibility::Appended).end();
    let damage = recovery.damage;
    assert!(end > Offset(0) && damage == [Offset(0)..end], "{end} {damage:?}");

    drop(log);
    disk.crash(Crash::ProcessOnly);
    let (log, recovery) = shared(&disk);
    assert_eq!((log.reader().seeing(Visibility::Appended).end(), recovery.damage), (end, damage));
}

/// Regression: at every hole in the last segment, all data after it was searched and verified
/// again. Opening a segment with many holes needed as many passes. Now one search determines how
/// far the file was durable.
#[test]
fn a_last_segment_with_many_holes_is_read_twice_and_not_once_for_each() {
    let disk = formatted(7);
    let config = LogConfig { segment_bytes: 64 << 20, ..CONFIG };
    let (log, _) = embedded_engine(&disk).open_log(LOG, config).unwrap();
    for number in 0..400 {
        log.append(&batch(number, 1, 20_000), NOW).unwrap();
    }

    log.sync().unwrap();
    log.idle().unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let frame = 48 + u64::try_from(batch(0, 1, 20_000).bytes().len()).unwrap();
    let holes: Vec<u64> = (5..400).step_by(20).collect();
    for hole in &holes {
        disk.flip_bit(&segment_path(0), Position(80 + hole * frame + 48 + 70), 2).unwrap();
    }

    let len = u64::try_from(read_file(&disk, &segment_path(0)).len()).unwrap();
    disk.note_calls();
    let (log, recovery) = embedded_engine(&disk).open_log(LOG, config).unwrap();
    drop(log);

    let lost: Vec<_> = holes.iter().map(|hole| Offset(*hole)..Offset(hole + 1)).collect();
    assert_eq!(recovery.damage, lost);
    let reads = disk.calls().into_iter().filter(|call| call.operation == Operation::Read);
    let read: u64 = reads.filter(|call| call.path == segment_path(0)).map(|call| call.bytes).sum();
    assert!(read < 4 * len, "{read} bytes were read of {len}, zeros ahead included");
}

/// Regression: preallocating zeros failed after the frames were written. The first caller was told
/// that its batch was not in the log.
#[test]
fn when_zeros_cannot_be_written_ahead_the_batch_is_not_called_unwritten() {
    let (disk, log) = empty_embedded(7);
    // The first write is that of the batch.
    disk.inject(Fault { after: 1, ..Fault::next(Operation::Write, Failure::Io).on_path(".seg") });
    let told = log.append_durable(&batch(1, 1, 10), NOW);
    assert!(matches!(told, Err(EmbeddedError::Sync(_))), "{told:?}");
}

/// Regression: a trim could not record its start and reported that nothing was removed. The start
/// stayed in memory, was recorded by the next trim of another log, and was in force after a
/// restart.
#[test]
fn a_trim_that_failed_does_not_take_effect_with_another_logs_trim() {
    let disk = formatted(7);
    let other = LogId { partition: Partition(4), ..LOG };
    let engine = embedded_engine(&disk);
    let logs = [LOG, other].map(|log| engine.open_log(log, CONFIG).unwrap().0);
    for log in &logs {
        append_durably(log, 0..60, 1, 300, NOW);
    }

    disk.inject(Fault::next(Operation::Create, Failure::Io).on_path("checkpoints"));
    assert!(matches!(logs[0].trim(Offset(40)), Err(EmbeddedError::Checkpoint(_))));
    logs[1].trim(Offset(5)).unwrap();
    drop((logs, engine));
    disk.crash(Crash::ProcessOnly);
    let (log, _) = shared(&disk);
    assert_eq!((log.reader().start(), read_all(&log.reader(), Offset(0)).unwrap().len()), (Offset(0), 60));
}

/// Regression: a purge recorded the new start, but could not end the active segment. It returned an
/// error, and the next start had purged the log.
#[test]
fn a_purge_that_cannot_end_its_segment_records_nothing() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 3, 10), NOW).unwrap();
    disk.inject(Fault::next(Operation::Write, Failure::Io).on_path(".seg"));
    assert!(matches!(log.trim(Offset(3)), Err(EmbeddedError::Log(_))));
    drop(log);
    disk.crash(Crash::ProcessOnly);
    assert_eq!(shared(&disk).0.reader().start(), Offset(0));
}

/// Regression: after a restart, the engine did not know that the last frame was a marker, and the
/// next idle call wrote another one.
#[test]
fn one_mark_is_enough_across_restarts() {
    let (disk, log) = empty_embedded(7);
    log.append_durable(&batch(1, 1, 10), NOW).unwrap();
    log.idle().unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    let (log, _) = shared(&disk);
    let before = log_files(&disk);
    log.idle().unwrap();
    assert_eq!(log_files(&disk), before);
}

/// Regression: after the first trim there was only one checkpoint of log starts. One flipped bit in
/// it prevented all logs of the engine from opening.
#[test]
fn one_damaged_checkpoint_of_log_starts_does_no_harm() {
    for trims in 1..4 {
        let (disk, log) = empty_embedded(7);
        append_durably(&log, 0..60, 1, 300, NOW);
        for to in 1..=trims {
            log.trim(Offset(10 * to)).unwrap();
        }

        drop(log);
        disk.crash(Crash::ProcessOnly);
        let damage_newest = || {
            let starts =
                disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "ckpt"));
            disk.flip_bit(&starts.max().unwrap(), Position(40), 3).unwrap();
        };
        damage_newest();

        let (log, recovery) = shared(&disk);
        assert_eq!(recovery.damage, []);
        let start = log.reader().start();
        assert!(start >= Offset(10 * trims.saturating_sub(1).max(1)), "{start}");

        // One checkpoint remains. The next trim makes it two again.
        log.trim(Offset(45)).unwrap();
        drop(log);
        disk.crash(Crash::ProcessOnly);
        damage_newest();
        assert_eq!(shared(&disk).0.reader().start(), Offset(45));
    }
}

/// Regression: the last segment of a log was unreadable, so the log opened read-only and was then
/// trimmed. The trim recorded the temporary end of the log in place of the real one. After the file
/// was moved away, the log assigned its offsets again.
#[test]
fn a_trim_of_a_log_whose_end_is_refused_keeps_where_it_ended() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..6, 1, 1_500, NOW);
    log.trim(Offset(1)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk.inject(Fault::next(Operation::Open, Failure::Io).on_path("00000000000000000004.seg"));

    let (log, recovery) = shared(&disk);
    assert_eq!((recovery.read_only, log.reader().end()), (Some(segment_path(4)), Offset(4)));
    log.trim(Offset(3)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk.remove(&segment_path(4)).unwrap();

    let (log, recovery) = shared(&disk);
    assert_eq!((log.reader().start(), recovery.damage), (Offset(3), vec![Offset(4)..Offset(6)]));
    assert_eq!(log.append_durable(&batch(6, 1, 10), NOW).unwrap().base_offset, Offset(6));
}
