use std::path::PathBuf;

use tidelog_engine::log::LogError;
use tidelog_engine::replica::{Engine, SegmentFile};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{GroupId, Offset};

use crate::world::{
    LOG, append, checkpoint, data, engine, formatted, log_files, make_checkpoint, open, read_all, read_file,
    replica_with, segment_path, verify_segment,
};

fn staging() -> PathBuf {
    PathBuf::from("/data/staging")
}

/// Copies the files of a manifest from one engine into the staging directory of another.
fn fetch(from: &Engine, to: &SimDisk, manifest: &[SegmentFile]) {
    let storage = to.storage();
    storage.create_dir(&staging()).unwrap();
    for file in manifest {
        let name = tidelog_engine::segment::file_name(file.base);
        let copy = storage.open(&staging().join(name), OpenMode::CreateNew).unwrap();
        let original = from.storage().open(&from.segment_path(LOG, file.base), OpenMode::Read).unwrap();
        let bytes = original.read(Position(0), usize::try_from(file.len).unwrap()).unwrap();
        copy.write_at(Position(0), &[&bytes]).unwrap();
        copy.sync().unwrap();
    }
}

/// Moves the staged files into the directory of the log.
fn adopt(replica: &Engine, manifest: &[SegmentFile]) {
    for file in manifest {
        let staged = staging().join(tidelog_engine::segment::file_name(file.base));
        replica.adopt_segment(LOG, file.base, &staged).unwrap();
    }
}

/// A replica that copies the files of another one up to a checkpoint continues with the same bytes.
#[test]
fn a_log_moves_by_copying_its_files() {
    let (source_disk, source, mut writer) = replica_with(1, 1..=50);
    let state = make_checkpoint(&source, 50, &writer);
    append(&mut writer, 51..=70);
    let manifest = source.segment_files(LOG, &state).unwrap();
    let pin = source.pin(manifest.iter().map(|file| (file.log, file.base)).collect());

    let target_disk = formatted(2);
    let target = engine(&target_disk);
    fetch(&source, &target_disk, &manifest);
    for file in &manifest {
        let staged = staging().join(tidelog_engine::segment::file_name(file.base));
        verify_segment(&target, &staged, file).unwrap();
    }

    adopt(&target, &manifest);
    let (mut copy, recovery) = open(&target, Some(&state));
    assert!(recovery.is_clean(), "{recovery:?}");
    assert_eq!(read_all(&copy.reader(), Offset(0)).unwrap().len(), 50);
    append(&mut copy, 51..=70);
    assert_eq!(log_files(&target_disk), log_files(&source_disk));

    make_checkpoint(&target, 70, &copy);
    drop((pin, copy));
    target_disk.crash(Crash::LoseUnsynced);
}

/// A staged file with any different byte is refused.
#[test]
fn a_staged_file_that_differs_is_refused() {
    let (_source_disk, source, writer) = replica_with(1, 1..=30);
    let state = make_checkpoint(&source, 30, &writer);
    let manifest = source.segment_files(LOG, &state).unwrap();
    assert!(manifest.len() > 1);
    for file in [manifest[0], *manifest.last().unwrap()] {
        for at in (0..file.len).step_by(97) {
            let target_disk = formatted(2);
            let target = engine(&target_disk);
            fetch(&source, &target_disk, &[file]);
            let path = staging().join(tidelog_engine::segment::file_name(file.base));
            target_disk.flip_bit(&path, Position(at), 5).unwrap();
            assert!(verify_segment(&target, &path, &file).is_err(), "byte {at}");
        }
    }
}

/// Damaged data is not sent to other nodes.
#[test]
fn a_damaged_log_is_not_served() {
    let (disk, engine, writer) = replica_with(1, 1..=30);
    let state = make_checkpoint(&engine, 30, &writer);
    let (path, whole) = log_files(&disk).remove(0);
    // Index and footer can be computed from the frames, so they are rewritten first.
    disk.flip_bit(&path, Position(u64::try_from(whole.0.len()).unwrap() - 3), 0).unwrap();

    let files = engine.segment_files(LOG, &state).unwrap();
    verify_segment(&engine, &path, &files[0]).unwrap();
    assert_eq!(log_files(&disk)[0], (path.clone(), whole));
    // Nothing proves what this header was, because the first frame is damaged too.
    for position in [56, 57, 90] {
        disk.flip_bit(&path, Position(position), 0).unwrap();
    }
    assert!(matches!(engine.segment_files(LOG, &state), Err(LogError::CannotServe { .. })));
}

/// Regression: a file of a snapshot replaced a local one of the same name, and data that only the
/// local file contained was lost without a copy. No copy is needed if the new file begins with the
/// same bytes.
#[test]
fn a_replaced_file_is_quarantined_unless_the_snapshot_contains_its_bytes() {
    let (_source_disk, source, writer) = replica_with(1, 1..=6);
    let state = make_checkpoint(&source, 6, &writer);
    let manifest = source.segment_files(LOG, &state).unwrap();
    let pieces = |disk: &SimDisk| -> Vec<PathBuf> {
        let quarantined = disk.files().into_iter().filter(|path| path.starts_with(data().join("quarantine")));
        quarantined.filter(|path| path.extension().is_some_and(|it| it == "piece")).collect()
    };

    // The replica fell behind, or has its own history, or has a damaged file.
    for (entries, harm) in [(3, None), (60, None), (3, Some(Position(150)))] {
        let (disk, replica, own) = replica_with(2, 1..=entries);
        own.sync_target().run().unwrap();
        drop(own);
        if let Some(at) = harm {
            disk.flip_bit(&segment_path(0), at, 1).unwrap();
        }

        let before = read_file(&disk, &segment_path(0));
        fetch(&source, &disk, &manifest);
        adopt(&replica, &manifest);
        disk.crash(Crash::LoseUnsynced);

        let kept = pieces(&disk);
        let kept = kept.iter().any(|piece| read_file(&disk, piece) == before);
        assert_ne!(read_file(&disk, &segment_path(0)), before, "replaced");
        assert_eq!(kept, entries > 6 || harm.is_some(), "{entries} entries, harm at {harm:?}");
    }
}

/// Regression: at a start the directory of a log existed, but nothing named it. Then a snapshot
/// installation moved files into it. Before its checkpoint was written, the checkpoint of another
/// group treated the log as unknown and unlinked these files.
#[test]
fn files_that_an_installation_puts_in_place_stay_when_another_group_checkpoints() {
    let (_source_disk, source, writer) = replica_with(1, 1..=50);
    let state = make_checkpoint(&source, 50, &writer);
    let manifest = source.segment_files(LOG, &state).unwrap();
    let mut of_another = checkpoint(50, &writer);
    of_another.group = GroupId(9);
    of_another.logs.clear();

    let disk = formatted(2);
    disk.storage().create_dir(segment_path(0).parent().unwrap()).unwrap();
    let target = engine(&disk);
    fetch(&source, &disk, &manifest);
    adopt(&target, &manifest);
    target.write_checkpoint(&of_another).unwrap();

    let (copy, _) = open(&target, Some(&state));
    assert_eq!(read_all(&copy.reader(), Offset(0)).unwrap().len(), 50);
}
