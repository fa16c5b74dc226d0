use std::sync::Arc;

use tidelog_engine::directory::Options;
use tidelog_engine::log::LogWriter;
use tidelog_engine::replica::{CheckpointError, CheckpointVerdict, Engine};
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};
use tidelog_wire::ids::{LogId, Offset, Partition, RaftIndex};

use crate::world::{
    CONFIG, GROUP, LOG, append, checkpoint, data, empty_replica, engine, formatted, log_files,
    make_checkpoint, options, replica_with,
};

fn file(index: u64) -> std::path::PathBuf {
    data().join("checkpoints/1").join(format!("{index:020}-{:020}.ckpt", 1))
}

/// Of three checkpoints the two newest are kept. The raft log may be compacted up to the older one.
#[test]
fn the_two_newest_checkpoints_are_kept() {
    let (disk, engine, mut writer) = empty_replica(1);
    assert!(engine.load_checkpoint(GROUP).unwrap().is_none());
    for index in 1..=3 {
        append(&mut writer, index..=index);
        make_checkpoint(&engine, index, &writer);
    }

    let loaded = engine.load_checkpoint(GROUP).unwrap().unwrap();
    assert_eq!(loaded.newest, checkpoint(3, &writer));
    assert_eq!(loaded.older.unwrap().index, RaftIndex(2));
    assert_eq!(loaded.verdict, CheckpointVerdict::Newest);
    assert!(!disk.files().contains(&file(1)));
}

/// If the newest checkpoint is damaged, the replay is longer. If both are damaged, the start is
/// refused.
///
/// Regression: a flipped bit in the format number made a checkpoint look like one of a newer release, which a
/// start refuses.
#[test]
fn a_bad_checkpoint_falls_back_to_the_older_one() {
    let (disk, engine, mut writer) = empty_replica(1);
    for index in 1..=2 {
        append(&mut writer, index..=index);
        make_checkpoint(&engine, index, &writer);
    }

    disk.flip_bit(&file(2), Position(40), 3).unwrap();
    let loaded = engine.load_checkpoint(GROUP).unwrap().unwrap();
    assert_eq!(loaded.newest.applied.index, RaftIndex(1));
    assert_eq!(loaded.older, None);
    assert!(matches!(loaded.verdict, CheckpointVerdict::FellBack { bad } if bad.len() == 1));
    disk.flip_bit(&file(1), Position(9), 0).unwrap();
    assert!(matches!(engine.load_checkpoint(GROUP), Err(CheckpointError::AllBad { count: 2, .. })));
}

/// After a power cut during the writing of a checkpoint, one of the two is present and valid.
#[test]
fn a_power_cut_while_writing_leaves_a_valid_checkpoint() {
    for seed in 0..200 {
        let (disk, first, mut writer) = replica_with(seed, 1..=3);
        make_checkpoint(&first, 3, &writer);
        append(&mut writer, 4..=6);
        writer.sync_target().run().unwrap();
        disk.stop_at(disk.changes() + seed % 8);

        let written = first.write_checkpoint(&checkpoint(6, &writer));
        disk.crash(Crash::PowerCut { seed });
        drop((writer, first));
        let loaded = engine(&disk).load_checkpoint(GROUP).unwrap().unwrap();
        let index = loaded.newest.applied.index.get();
        assert!(index == 6 || index == 3 && written.is_err(), "seed {seed}: {index}");
    }
}

/// A trimmed segment is kept as long as a kept checkpoint may need it.
///
/// Regression: a checkpoint of another group deleted segments that a new replica was about to reuse, before
/// they were pinned. The installation of its snapshot failed.
#[test]
fn nothing_that_a_kept_checkpoint_names_is_unlinked() {
    let (disk, engine, mut writer) = replica_with(1, 1..=40);
    make_checkpoint(&engine, 40, &writer);
    let files = log_files(&disk).len();
    writer.set_log_start(Offset(60)).unwrap();
    assert_eq!(writer.reader().start(), Offset(60));
    assert_eq!(log_files(&disk).len(), files, "the checkpoint names them");

    make_checkpoint(&engine, 41, &writer);
    assert_eq!(log_files(&disk).len(), files, "the older checkpoint names them");
    let pin = engine.pin(vec![(LOG, Offset(0))]);
    make_checkpoint(&engine, 42, &writer);
    assert!(log_files(&disk).len() < files);
    assert!(disk.files().contains(&crate::world::segment_path(0)), "pinned");

    let again = engine.pin_existing(vec![(LOG, Offset(0))]);
    drop(pin);
    assert!(again.is_some() && disk.files().contains(&crate::world::segment_path(0)));
    drop(again);
    assert!(!disk.files().contains(&crate::world::segment_path(0)));
    assert!(engine.pin_existing(vec![(LOG, Offset(0))]).is_none(), "a snapshot must fetch the file");
}

/// The files of a removed log are unlinked with the last checkpoint that names it, also if the node
/// restarts in between.
#[test]
fn a_removed_log_is_unlinked_even_after_a_restart() {
    let (disk, first, writer) = replica_with(1, 1..=5);
    make_checkpoint(&first, 5, &writer);
    let mut without = checkpoint(6, &writer);
    without.logs.clear();
    drop(writer);
    first.remove_log(LOG).unwrap();
    first.write_checkpoint(&without).unwrap();
    assert!(!log_files(&disk).is_empty(), "the older checkpoint names it");
    assert_eq!(first.checkpoints_naming(LOG).len(), 1);

    drop(first);
    disk.crash(Crash::LoseUnsynced);
    let second = engine(&disk);
    without.applied.index = RaftIndex(7);
    second.write_checkpoint(&without).unwrap();
    assert!(log_files(&disk).is_empty());
}

/// Ten logs with unsynced batches. Log `number` has one batch more than its number.
fn unsynced(disk: &SimDisk, open_threads: usize) -> (Arc<Engine>, Vec<(LogId, LogWriter)>) {
    let engine = Engine::open(disk.storage(), data(), Options { open_threads, ..options() }).unwrap();
    let write = |number| {
        let log = LogId { partition: Partition(number), ..LOG };
        let (mut writer, _) = engine.open_log(log, CONFIG, None).unwrap();
        append(&mut writer, 1..=u64::from(number) + 1);
        (log, writer)
    };
    let writers = (0..10).map(write).collect();
    (engine, writers)
}

/// A checkpoint syncs the logs of its group in parallel. Each is then as durable as after its own
/// sync.
#[test]
fn logs_synced_together_survive_a_power_cut() {
    for open_threads in [1, 4] {
        let disk = formatted(1);
        let (engine, writers) = unsynced(&disk, open_threads);
        let jobs: Vec<_> = writers.iter().map(|(log, writer)| (*log, writer.sync_target())).collect();
        engine.sync_logs(&jobs).unwrap();

        let states: Vec<_> = writers.into_iter().map(|(log, writer)| (log, writer.state())).collect();
        drop(engine);
        disk.crash(Crash::LoseUnsynced);

        let engine = crate::world::engine(&disk);
        for (log, state) in states {
            let (writer, recovery) = engine.open_log(log, CONFIG, Some(&state)).unwrap();
            assert_eq!((recovery.damage.as_slice(), writer.state()), ([].as_slice(), state));
        }
    }
}

/// A failed sync is reported with its log, and no checkpoint may be written after it.
#[test]
fn of_logs_synced_together_the_one_that_failed_is_named() {
    for open_threads in [1, 4] {
        let disk = formatted(1);
        let (engine, writers) = unsynced(&disk, open_threads);
        disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path("logs/7/6/"));
        let jobs: Vec<_> = writers.iter().map(|(log, writer)| (*log, writer.sync_target())).collect();
        let (log, _) = engine.sync_logs(&jobs).unwrap_err();
        assert_eq!(log.partition, Partition(6));
    }
}
