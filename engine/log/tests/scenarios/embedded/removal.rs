//! The removal of an embedded log either succeeds completely, or fails and can be repeated.

use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};
use tidelog_wire::ids::{Offset, TimestampMs};

use crate::world::{CONFIG, LOG, append_durably, embedded_engine, empty_embedded, read_all, shared};

const NOW: TimestampMs = TimestampMs(5);

/// A log of several files, trimmed inside the first one, so the checkpoints name it. The process
/// has died.
fn trimmed() -> SimDisk {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..8, 1, 1_500, NOW);
    log.trim(Offset(1)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk
}

/// Number of files of the log, wherever they are.
fn left(disk: &SimDisk) -> usize {
    disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "seg")).count()
}

/// Whether the complete log exists. Otherwise it must be empty.
fn is_there(disk: &SimDisk) -> bool {
    let (log, recovery) = shared(disk);
    assert_eq!(recovery.damage, []);
    let reader = log.reader();
    let found = (reader.start(), reader.end());
    if found != (Offset(1), Offset(8)) {
        assert_eq!((found, left(disk)), ((Offset(0), Offset(0)), 0));
        return false;
    }

    assert_eq!(read_all(&reader, Offset(1)).unwrap().len(), 7);
    true
}

/// Regression: a power cut after a removal restored files whose log start was already forgotten,
/// and part of the log was reported as damaged. Or the complete log existed again although it was
/// reported as removed.
#[test]
fn a_removal_that_is_cut_short_anywhere_leaves_all_of_the_log_or_nothing() {
    cut_short_anywhere(&trimmed());
}

/// Regression: the logs were on their own disk. Their directories could not be renamed into the
/// data directory, so no log could be removed.
#[test]
fn so_does_one_of_logs_that_lie_on_another_disk() {
    let disk = trimmed();
    disk.mount(&crate::world::data().join("logs"));
    cut_short_anywhere(&disk);
}

fn cut_short_anywhere(clean: &SimDisk) {
    let mut points = 0;
    let mut whole = 0;
    loop {
        let stopped = clean.fork();
        let engine = embedded_engine(&stopped);
        stopped.stop_at(stopped.changes() + points);

        let done = engine.remove_log(LOG).is_ok();
        drop(engine);
        let cuts = (1..10).map(|seed| Crash::PowerCut { seed: 100 * points + seed });
        for crash in [Crash::ProcessOnly].into_iter().chain(cuts) {
            let disk = stopped.fork();
            disk.crash(crash);
            let there = is_there(&disk);
            assert!(!(done && there), "point {points}, {crash:?}: a removed log exists again");
            whole += u64::from(there);
            disk.crash(Crash::LoseUnsynced);
            assert_eq!(is_there(&disk), there, "point {points}, {crash:?}: the second opening differs");
        }

        if done {
            break;
        }
        points += 1;
    }
    assert!(points > 15 && whole > 10, "{points} points, the log still existed at {whole}");
}

/// Regression: a log was removed to free space on a full disk. The checkpoints could not be
/// written, so they still named its files and no space was freed. The call reported success, and
/// after a restart the log existed again.
#[test]
fn a_removal_frees_space_on_a_full_disk() {
    let disk = trimmed();
    let engine = embedded_engine(&disk);
    disk.set_free_bytes(0);
    engine.remove_log(LOG).unwrap();
    assert_eq!((left(&disk), engine.disk_space().free_bytes > 8 * 1_500), (0, true));
    drop(engine);
    disk.crash(Crash::LoseUnsynced);
    assert!(!is_there(&disk));
}

/// Whichever call fails, the log is complete or absent, whether it is opened next, removed again,
/// or found by the next start.
#[test]
fn a_removal_that_fails_can_be_made_again() {
    let faults =
        [Operation::Rename, Operation::SyncDir, Operation::Remove, Operation::Create, Operation::RemoveDir];
    for operation in faults {
        for after in 0..3 {
            let disk = trimmed();
            let engine = embedded_engine(&disk);
            disk.inject(Fault { after, ..Fault::next(operation, Failure::Io) });

            let failed = engine.remove_log(LOG);
            disk.clear_faults();
            let context = format!("{operation:?} after {after}: {failed:?}");
            let (log, recovery) = engine.open_log(LOG, CONFIG).unwrap();
            let end = log.reader().end();
            assert_eq!(recovery.damage, [], "{context}");
            assert!(end == Offset(0) || (failed.is_err() && end == Offset(8)), "{context}: {end}");
            engine.remove_log(LOG).unwrap();
            assert_eq!(left(&disk), 0, "{context}");
        }
    }
}

/// The newest checkpoint no longer names the log, and is damaged. The one before it does not name
/// the log either.
#[test]
fn no_kept_checkpoint_names_a_removed_log() {
    let disk = trimmed();
    embedded_engine(&disk).remove_log(LOG).unwrap();
    disk.crash(Crash::ProcessOnly);
    let newest =
        disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "ckpt")).max();
    disk.flip_bit(&newest.unwrap(), Position(40), 3).unwrap();
    assert!(!is_there(&disk));
}
