//! Data directories in practice: separate volumes, foreign files, few file descriptors, and deleted
//! files.

use std::path::{Path, PathBuf};

use tidelog_engine::directory::{NewIdentity, OpenError, Options};
use tidelog_engine::log::SyncError;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::storage::{OpenMode, Position, replace_file};
use tidelog_wire::ids::{ClusterId, Generation, Incarnation, LogId, NodeId, Offset, Partition};

use crate::world::{
    CONFIG, LOG, append, data, engine, entry, formatted, log_files, make_checkpoint, open, options, read_all,
    read_file, replica_with, segment_path,
};

const NEW: NewIdentity = NewIdentity { cluster: ClusterId(1), node: NodeId(0), incarnation: Incarnation(2) };

/// Regression: a new ext4 volume contains `lost+found` and was refused as a data directory.
#[test]
fn a_new_volume_is_formatted_with_all_that_file_systems_put_there() {
    let disk = SimDisk::new(1);
    for own in ["lost+found", ".snapshot"] {
        disk.storage().create_dir(&data().join(own)).unwrap();
        replace_file(&disk, &data().join(own).join("#12"), b"the system's").unwrap();
    }
    Engine::format(&disk.storage(), data(), NEW).unwrap();
    open(&engine(&disk), None);
    assert!(disk.files().contains(&data().join("lost+found/#12")), "it is not changed");
}

/// Regression: the data directory of a running node was deleted, and the node created some
/// directories again before it ended. The next start refused the directory because it was not
/// empty.
#[test]
fn directories_without_any_file_do_not_keep_a_directory_from_being_formatted() {
    let disk = SimDisk::new(1);
    disk.storage().create_dir(&data().join("checkpoints/0")).unwrap();
    Engine::format(&disk.storage(), data(), NEW).unwrap();
    let other = SimDisk::new(1);
    other.storage().create_dir(&data().join("checkpoints/0")).unwrap();
    replace_file(&other, &data().join("checkpoints/0/file"), b"somebody's").unwrap();
    let refused = Engine::format(&other.storage(), data(), NEW);
    assert!(matches!(refused, Err(OpenError::NotEmpty { name, .. }) if name == "checkpoints"));
}

/// A log with a checkpoint, in a directory on another disk.
fn on_its_own_disk() -> (SimDisk, tidelog_engine::replica::LogState) {
    let (disk, engine, writer) = replica_with(1, 1..=40);
    let state = make_checkpoint(&engine, 40, &writer);
    drop((writer, engine));
    disk.crash(Crash::ProcessOnly);
    disk.mount(&data().join("logs"));
    (disk, state)
}

/// Regression: `logs` was on another disk. An empty foreign file in the directory of a log could
/// not be renamed into quarantine, and the replica could not start.
#[test]
fn a_foreign_file_on_another_disk_is_quarantined_and_does_not_block_a_log() {
    let foreign = segment_path(0).with_file_name("notes.txt");
    let quarantined = |disk: &SimDisk| -> Vec<PathBuf> {
        disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "piece")).collect()
    };
    let (disk, state) = on_its_own_disk();
    replace_file(&disk, &foreign, b"of a person").unwrap();

    let (writer, _) = open(&engine(&disk), Some(&state));
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 40);
    let pieces = quarantined(&disk);
    assert_eq!((pieces.len(), disk.files().contains(&foreign)), (1, false));
    assert_eq!(read_file(&disk, &pieces[0]), b"of a person");

    // The same if there is no space for a copy.
    let (disk, state) = on_its_own_disk();
    replace_file(&disk, &foreign, b"of a person").unwrap();
    disk.inject(Fault {
        lasting: Recurrence::Always,
        ..Fault::next(Operation::Write, Failure::NoSpace).on_path(".piece")
    });

    let (writer, _) = open(&engine(&disk), Some(&state));
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 40);
    assert_eq!(read_file(&disk, &foreign), b"of a person");
}

/// Fetched segments are in `staging`, and `logs` is on another disk.
#[test]
fn a_staged_segment_is_adopted_on_another_disk() {
    let (disk, state) = on_its_own_disk();
    let own = segment_path(0);
    let staged = data().join("staged");
    let bytes = read_file(&disk, &own);
    replace_file(&disk, &staged, &bytes).unwrap();
    disk.storage().remove(&own).unwrap();

    let again = engine(&disk);
    again.adopt_segment(LOG, Offset(0), &staged).unwrap();
    assert!(!disk.files().contains(&staged));
    drop(again);
    disk.crash(Crash::LoseUnsynced);

    let (writer, recovery) = open(&engine(&disk), Some(&state));
    assert_eq!(recovery.damage, []);
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 40);
}

/// Regression: files of a running node were deleted. Its checkpoint synced segments that no longer
/// had a name, and reported everything as durable.
#[test]
fn a_sync_of_a_deleted_segment_fails_and_one_of_a_trimmed_segment_does_not() {
    let (disk, engine, mut writer) = replica_with(1, 1..=60);
    let before = writer.sync_target();
    writer.set_log_start(Offset(50)).unwrap();
    engine.write_checkpoint(&crate::world::checkpoint(60, &writer)).unwrap();
    assert!(!log_files(&disk).iter().any(|(path, _)| *path == segment_path(0)), "unlinked before its sync");

    before.run().unwrap();
    append(&mut writer, 61..=62);
    let active = log_files(&disk).pop().unwrap().0;
    disk.storage().remove(&active).unwrap();
    let lost = writer.sync_target().run().unwrap_err();
    assert!(matches!(&lost, SyncError::Gone { path } if *path == active), "{lost}");
    assert!(lost.leaves_disk_unknown() && writer.is_fenced());
}

/// Regression: more channels were written to than the process could have files open. One more
/// channel stopped all channels of its group.
#[test]
fn more_logs_take_records_than_files_may_be_open() {
    let disk = formatted(1);
    let engine =
        Engine::open(disk.storage(), data(), Options { writer_files_max: 4, open_files_max: 4, ..options() })
            .unwrap();
    let log = |number| LogId { generation: Generation(number), partition: Partition(0) };
    let mut writers: Vec<_> =
        (1..=20).map(|number| engine.open_log(log(number), CONFIG, None).unwrap().0).collect();

    for index in 1..=30 {
        for writer in &mut writers {
            append(writer, [index]);
            assert!(engine.writer_files() <= 4 && engine.open_files() <= 4);
        }
    }

    for writer in &writers {
        writer.sync_target().run().unwrap();
        assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 30);
    }

    let states: Vec<_> = writers.iter().map(tidelog_engine::log::LogWriter::state).collect();
    drop((writers, engine));
    disk.crash(Crash::LoseUnsynced);

    let engine = crate::world::engine(&disk);
    for (state, number) in states.iter().zip(1..) {
        let (writer, recovery) = engine.open_log(log(number), CONFIG, Some(state)).unwrap();
        assert_eq!((recovery.damage, read_all(&writer.reader(), Offset(0)).unwrap().len()), (vec![], 30));
    }
}

/// The kernel reports lost bytes only once. After a failed sync of an idle file, another handle may
/// sync the same file successfully, for example during the installation of a snapshot.
#[test]
fn no_checkpoint_is_written_after_the_sync_of_an_idle_file_has_failed() {
    let (disk, engine, writer) = replica_with(1, 1..=3);
    let checkpoint = crate::world::checkpoint(3, &writer);
    disk.inject(Fault::next(Operation::Sync, Failure::Io).on_path(".seg"));
    assert!(!engine.storage().close_idle(), "the file stays open");
    engine.storage().open(&segment_path(0), OpenMode::ReadWrite).unwrap().sync().unwrap();
    let refused = engine.write_checkpoint(&checkpoint).unwrap_err();
    assert!(refused.to_string().starts_with("E0220") && !refused.is_transient(), "{refused}");
}

/// The machine may have no file descriptor left although this process is below its limit. Closing a
/// file helps then too.
#[test]
fn an_append_without_a_handle_closes_an_idle_file_and_goes_on() {
    let (disk, engine, mut writer) = replica_with(1, 1..=3);
    let other = LogId { generation: Generation(9), partition: Partition(0) };
    let (mut another, _) = engine.open_log(other, CONFIG, None).unwrap();
    disk.inject(Fault::next(Operation::Create, Failure::NoHandles).on_path("logs/9"));
    let (batch, stamp) = entry(1);
    another.append(&batch, stamp).unwrap();
    assert_eq!(engine.writer_files(), 1, "the file of the idle log was closed");
    append(&mut writer, 4..=5);
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 5);
}

#[test]
fn a_deleted_or_replaced_lock_file_says_that_the_directory_is_another() {
    let disk = formatted(1);
    let engine = engine(&disk);
    assert!(engine.is_in_place().unwrap());
    let lock = Path::new("/data/lock");
    disk.storage().remove(lock).unwrap();
    assert!(!engine.is_in_place().unwrap());
    disk.storage().open(lock, OpenMode::CreateNew).unwrap().write_at(Position(0), &[]).unwrap();
    assert!(!engine.is_in_place().unwrap());
}
