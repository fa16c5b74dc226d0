//! Both checkpoints with the starts of the embedded logs are damaged. Every log is recovered from
//! its own files, and no offset is assigned twice.

use std::path::PathBuf;

use tidelog_engine::offline;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{Chain, LogId, Offset, Partition, TimestampMs};

use crate::world::{
    CONFIG, LOG, append_durably, batch, data, embedded_engine, empty_embedded, formatted, log_files,
    read_all, segment_path, shared, try_shared,
};

const NOW: TimestampMs = TimestampMs(5);
const PURGED: LogId = LogId { partition: Partition(4), ..LOG };
const UNTOUCHED: LogId = LogId { partition: Partition(5), ..LOG };

fn starts(disk: &SimDisk) -> Vec<PathBuf> {
    let checkpoints = disk.files().into_iter().filter(|path| path.starts_with("/data/checkpoints"));
    checkpoints.filter(|path| path.extension().is_some_and(|it| it == "ckpt")).collect()
}

fn spoil_starts(disk: &SimDisk) {
    for path in starts(disk) {
        disk.flip_bit(&path, Position(40), 3).unwrap();
    }
}

/// A disk with [`logs`] whose valid checkpoints were damaged.
fn lost() -> (SimDisk, Chain) {
    let (disk, chain) = logs();
    spoil_starts(&disk);
    (disk, chain)
}

/// Three logs: one trimmed inside its third segment, one purged at offset 6, one never trimmed.
/// Also returns the chain at the end of the purged log.
fn logs() -> (SimDisk, Chain) {
    let disk = formatted(7);
    let engine = embedded_engine(&disk);
    let logs = [LOG, PURGED, UNTOUCHED].map(|log| engine.open_log(log, CONFIG).unwrap().0);
    for log in &logs {
        append_durably(log, 0..6, 1, 1_500, NOW);
    }

    // Twice, because files named by the older checkpoint are kept.
    for _ in 0..2 {
        logs[0].trim(Offset(5)).unwrap();
        logs[1].trim(Offset(6)).unwrap();
    }

    for log in [LOG, PURGED, UNTOUCHED] {
        // The unlinking must survive every crash.
        disk.storage().sync_dir(&data().join(format!("logs/7/{}", log.partition))).unwrap();
    }

    let chain = logs[1].reader().end_and_chain().1;
    drop((logs, engine));
    disk.crash(Crash::ProcessOnly);
    assert_eq!(starts(&disk).len(), 2);
    (disk, chain)
}

/// Checks the start and the end of each of the three logs.
fn check(disk: &SimDisk, chain: Chain) {
    let engine = embedded_engine(disk);
    let found = [LOG, PURGED, UNTOUCHED].map(|log| {
        let (log, recovery) = engine.open_log(log, CONFIG).unwrap();
        assert_eq!((recovery.damage, recovery.read_only), (vec![], None));
        let reader = log.reader();
        assert_eq!(
            read_all(&reader, reader.start()).unwrap().len(),
            usize::try_from(reader.end().get() - reader.start().get()).unwrap()
        );
        if log.reader().log() == PURGED {
            assert_eq!(reader.end_and_chain().1, chain);
        }
        (reader.start(), reader.end())
    });
    let expected = [(Offset(4), Offset(6)), (Offset(6), Offset(6)), (Offset(0), Offset(6))];
    assert_eq!(found, expected, "the first log begins at its oldest file");
}

/// Regression: after two damaged files no log of the engine opened any more. A log without files
/// might have been purged, and would have started again at offset 0. Now a purged log has a file
/// that records its end.
#[test]
fn every_log_comes_back_by_itself_and_goes_on_where_it_ended() {
    let (disk, chain) = lost();
    let engine = embedded_engine(&disk);
    assert!(engine.report().findings.iter().any(|finding| finding.row == "checkpoint_starts_lost"));
    drop(engine);
    assert_eq!(starts(&disk).len(), 2, "two checkpoints exist again");

    let quarantined = disk.files().into_iter().filter(|path| path.starts_with("/data/quarantine"));
    assert_eq!(quarantined.filter(|path| path.extension().is_some_and(|it| it == "piece")).count(), 2);
    check(&disk, chain);
    disk.crash(Crash::LoseUnsynced);
    check(&disk, chain);

    let engine = embedded_engine(&disk);
    assert!(engine.report().findings.is_empty(), "{:?}", engine.report().findings);
    let new = LogId { partition: Partition(9), ..LOG };
    for (log, next) in [(LOG, 6), (PURGED, 6), (UNTOUCHED, 6), (new, 0)] {
        let (log, _) = engine.open_log(log, CONFIG).unwrap();
        assert_eq!(log.append_durable(&batch(7, 1, 10), NOW).unwrap().base_offset, Offset(next));
        log.trim(Offset(next)).unwrap();
        assert_eq!(log.reader().start(), Offset(next));
    }
}

#[test]
fn a_crash_anywhere_on_the_way_back_is_recovered_from() {
    let (lost, chain) = lost();
    let mut points = 0;
    loop {
        let stopped = lost.fork();
        stopped.stop_at(lost.changes() + points);
        let log = try_shared(&stopped);
        if log.is_some() && !stopped.is_stopped() {
            break;
        }

        drop(log);
        for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: points }] {
            let disk = stopped.fork();
            disk.crash(crash);
            check(&disk, chain);
            check(&disk, chain);
        }
        points += 1;
    }
    assert!(points > 15, "{points} points");
}

/// A purge is interrupted at any point, and then both checkpoints are damaged. Durable records keep
/// their offsets.
#[test]
fn a_crash_anywhere_in_a_purge_and_lost_starts_hand_out_no_offset_twice() {
    let clean = formatted(7);
    let (log, _) = shared(&clean);
    append_durably(&log, 0..6, 1, 1_500, NOW);
    log.trim(Offset(1)).unwrap();
    drop(log);
    clean.crash(Crash::ProcessOnly);

    let mut points = 0;
    loop {
        let stopped = clean.fork();
        stopped.stop_at(clean.changes() + points);
        let done = try_shared(&stopped)
            .is_some_and(|log| log.trim(Offset(6)).is_ok() && log.trim(Offset(6)).is_ok());
        for seed in 0..4 {
            let disk = stopped.fork();
            disk.crash(if seed == 0 {
                Crash::LoseUnsynced
            } else {
                Crash::PowerCut { seed: points * 10 + seed }
            });
            spoil_starts(&disk);

            for next in [6, 7] {
                let (log, _) = shared(&disk);
                let appended = log.append_durable(&batch(9, 1, 10), NOW).unwrap();
                assert_eq!(appended.base_offset, Offset(next), "point {points}, seed {seed}");
                drop(log);
                disk.crash(Crash::ProcessOnly);
            }
        }

        if done {
            break;
        }
        points += 1;
    }
    assert!(points > 20, "{points} points");
}

/// The older checkpoint still named a file of a log that was purged later. That file ends below the
/// offsets that were already assigned.
#[test]
fn a_file_that_outlived_its_purge_does_not_say_where_the_log_ends() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..2, 1, 1_500, NOW);
    log.trim(Offset(1)).unwrap();
    append_durably(&log, 2..6, 1, 1_500, NOW);
    log.trim(Offset(6)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    assert_eq!(log_files(&disk).len(), 2, "{:?}", log_files(&disk));

    spoil_starts(&disk);
    let (log, _) = shared(&disk);
    let reader = log.reader();
    assert_eq!((reader.start(), reader.end()), (Offset(0), Offset(6)));
    assert_eq!(reader.read(Offset(0), 10_000).unwrap().next, Offset(2));
    assert!(reader.read(Offset(2), 1).is_err(), "trimmed or lost; this is unknown");
    assert_eq!(log.append_durable(&batch(9, 1, 10), NOW).unwrap().base_offset, Offset(6));
    log.trim(Offset(6)).unwrap();
    assert_eq!(read_all(&reader, Offset(6)).unwrap().len(), 1);
}

/// Only the checkpoint recorded that a log had lost its end. The files of the log then record it
/// too, so losing the checkpoint does no harm.
#[test]
fn an_end_that_only_the_checkpoint_knew_is_written_down_in_the_log() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..6, 1, 1_500, NOW);
    log.trim(Offset(1)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk.storage().remove(&segment_path(4)).unwrap();

    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, [Offset(4)..Offset(6)]);
    drop(log);
    disk.crash(Crash::LoseUnsynced);
    spoil_starts(&disk);

    let (log, recovery) = shared(&disk);
    assert_eq!(recovery.damage, [Offset(4)..Offset(6)], "according to the second to last file");
    assert_eq!(log.append_durable(&batch(9, 1, 10), NOW).unwrap().base_offset, Offset(6));
}

/// Even the header that recorded the end of the log is damaged. The name of its file also states
/// the end. A file of zeros proves nothing.
#[test]
fn the_name_of_a_damaged_end_marker_counts_but_not_that_of_a_zero_file() {
    let (disk, _) = lost();
    let end_marker = PathBuf::from("/data/logs/7/4").join(segment_path(6).file_name().unwrap());
    disk.flip_bit(&end_marker, Position(30), 3).unwrap();

    let zeros = disk.storage().open(&segment_path(900), OpenMode::CreateNew).unwrap();
    zeros.write_at(Position::ZERO, &[&[0; 200]]).unwrap();
    let engine = embedded_engine(&disk);
    for log in [PURGED, LOG] {
        let (log, _) = engine.open_log(log, CONFIG).unwrap();
        assert_eq!(log.append_durable(&batch(9, 1, 10), NOW).unwrap().base_offset, Offset(6));
    }
}

/// The offline tools accept such a file: a purged log is sound and needs no repair.
#[test]
fn a_purged_log_is_sound_to_the_offline_tools() {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..6, 1, 1_500, NOW);
    for _ in 0..2 {
        log.trim(Offset(6)).unwrap();
    }

    drop(log);
    disk.crash(Crash::ProcessOnly);
    assert_eq!(log_files(&disk).len(), 1);

    let target = offline::find(disk.storage().as_ref(), data()).unwrap();
    let verified = offline::verify(disk.storage().as_ref(), &target, &mut |_| {});
    assert!(
        verified.damage.is_empty() && verified.torn.is_empty() && verified.below_start.is_empty(),
        "{verified:?}"
    );
}

fn quarantined(disk: &SimDisk) -> usize {
    let quarantined = disk.files().into_iter().filter(|path| path.starts_with("/data/quarantine"));
    quarantined.filter(|path| path.extension().is_some_and(|it| it == "piece")).count()
}

/// Regression: both checkpoints were temporarily unreadable, so the starts were derived from the
/// files. When the checkpoints were readable again, they were unlinked and not moved to quarantine,
/// and the trimmed files with them.
#[test]
fn checkpoints_that_the_disk_refuses_for_a_moment_are_used_when_it_gives_them() {
    for refused in 0..=7 {
        let (disk, _) = logs();
        for _ in 0..refused {
            disk.inject(Fault::next(Operation::Open, Failure::NoHandles).on_path(".ckpt"));
        }

        let engine = embedded_engine(&disk);
        disk.clear_faults();
        // The start tries to read each of the two three times.
        let (start, lost) = if refused < 6 { (Offset(5), 0) } else { (Offset(4), 2) };
        assert_eq!(engine.open_log(LOG, CONFIG).unwrap().0.reader().start(), start, "{refused} refused");

        let (other, _) = engine.open_log(UNTOUCHED, CONFIG).unwrap();
        for _ in 0..3 {
            other.trim(Offset(1)).unwrap();
        }

        let doubted = match refused {
            1 | 3 => 1,
            _ => lost,
        };
        assert_eq!(
            quarantined(&disk),
            doubted,
            "{refused} refused reads: unused checkpoints must not be unlinked"
        );

        drop((other, engine));
        disk.crash(Crash::LoseUnsynced);
        for (log, start) in [(LOG, start), (UNTOUCHED, Offset(1)), (PURGED, Offset(6))] {
            let (log, recovery) = embedded_engine(&disk).open_log(log, CONFIG).unwrap();
            assert_eq!((log.reader().start(), log.reader().end()), (start, Offset(6)), "{refused} refused");
            assert_eq!(recovery.damage, []);
        }
    }
}

/// Regression: the new checkpoint could not be written. The next trim wrote one and unlinked the
/// damaged ones together with the old files.
#[test]
fn bad_checkpoints_go_to_quarantine_also_if_the_first_new_one_fails() {
    let (disk, _) = lost();
    disk.inject(Fault::next(Operation::Create, Failure::Io).on_path("checkpoints"));
    let engine = embedded_engine(&disk);
    assert_eq!((starts(&disk).len(), quarantined(&disk)), (2, 0));

    // If moving them to quarantine fails, they are not unlinked either.
    let full = Fault::next(Operation::Rename, Failure::Io).on_path("quarantine");
    let bad = starts(&disk);
    let (log, _) = engine.open_log(UNTOUCHED, CONFIG).unwrap();
    disk.inject(Fault { lasting: Recurrence::Always, ..full });
    log.trim(Offset(1)).unwrap();

    let moved = |disk: &SimDisk| bad.iter().filter(|path| !disk.files().contains(path)).count();
    assert_eq!(moved(&disk), quarantined(&disk), "none was unlinked");
    disk.clear_faults();
    log.trim(Offset(2)).unwrap();
    assert_eq!((starts(&disk).len(), quarantined(&disk)), (2, 2));
}

/// Regression: a log whose directory could not be listed for a moment was recorded as never
/// trimmed. The next start assumed that it began at 0 and marked the trimmed records as damaged.
#[test]
fn nothing_is_recorded_while_a_log_cannot_be_listed() {
    let (disk, chain) = lost();
    let unlisted = || {
        let fault = Fault::next(Operation::List, Failure::Io).on_path("logs/7/3");
        disk.inject(Fault { lasting: Recurrence::Always, ..fault });
    };
    unlisted();

    let bad = starts(&disk);
    let engine = embedded_engine(&disk);
    assert_eq!(starts(&disk), bad);
    assert!(engine.open_log(LOG, CONFIG).is_err());

    let (other, _) = engine.open_log(UNTOUCHED, CONFIG).unwrap();
    assert!(other.trim(Offset(3)).is_err(), "it would record all logs except one");
    assert_eq!((other.reader().start(), starts(&disk)), (Offset(0), bad));
    drop((other, engine));
    disk.clear_faults();
    check(&disk.fork(), chain);

    // Opening this log, and a trim of another one, check again.
    unlisted();
    let engine = embedded_engine(&disk);
    disk.clear_faults();

    let (log, recovery) = engine.open_log(LOG, CONFIG).unwrap();
    assert_eq!((log.reader().start(), recovery.damage), (Offset(4), vec![]));
    engine.open_log(UNTOUCHED, CONFIG).unwrap().0.trim(Offset(0)).unwrap();
    assert_eq!((starts(&disk).len(), quarantined(&disk)), (2, 2));
    drop((log, engine));
    check(&disk, chain);
}
