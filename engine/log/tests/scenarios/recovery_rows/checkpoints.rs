//! The files in the checkpoint directory of a group.

use std::path::PathBuf;

use tidelog_engine::replica::{CheckpointError, CheckpointVerdict, Engine};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{Offset, TimestampMs};

use super::{Rows, pieces, rewrite};
use crate::world::{
    CONFIG, GROUP, LOG, append, batch, embedded_engine, empty_embedded, empty_replica, engine, formatted,
    make_checkpoint, read_file,
};

fn file(index: u64) -> PathBuf {
    crate::world::data().join("checkpoints/1").join(format!("{index:020}-{:020}.ckpt", 1))
}

/// Checkpoints at 1..=`last`, of which the two newest are kept.
fn checkpointed(last: u64) -> SimDisk {
    let (disk, engine, mut writer) = empty_replica(1);
    for index in 1..=last {
        append(&mut writer, index..=index);
        make_checkpoint(&engine, index, &writer);
    }
    disk.crash(Crash::ProcessOnly);
    disk
}

fn rows(engine: &Engine) -> Rows {
    engine.report().rows.into_keys().collect()
}

/// Index of the checkpoint that the start uses, and of the fallback.
fn loaded(engine: &Engine) -> (u64, Option<u64>) {
    let loaded = engine.load_checkpoint(GROUP).unwrap().unwrap();
    (loaded.newest.applied.index.get(), loaded.older.map(|older| older.index.get()))
}

/// The newest checkpoint is skipped and moved to quarantine. The older one is used.
fn falls_back(disk: &SimDisk) -> Rows {
    let engine = engine(disk);
    assert_eq!(loaded(&engine), (1, None));
    assert!(!disk.files().contains(&file(2)));
    assert_eq!(pieces(disk), 1);
    rows(&engine)
}

pub(super) fn checkpoint_newest() -> Rows {
    let engine = engine(&checkpointed(1));
    assert_eq!(loaded(&engine), (1, None));
    rows(&engine)
}

pub(super) fn checkpoint_older() -> Rows {
    let engine = engine(&checkpointed(3));
    assert_eq!(loaded(&engine), (3, Some(2)));
    rows(&engine)
}

/// Regression: a damaged checkpoint was overwritten or deleted without keeping a copy. The same happened to a
/// damaged copy of the identity file.
pub(super) fn checkpoint_bad() -> Rows {
    let disk = checkpointed(2);
    disk.flip_bit(&file(2), Position(40), 3).unwrap();
    falls_back(&disk)
}

pub(super) fn checkpoint_unreadable() -> Rows {
    let disk = checkpointed(2);
    disk.spoil(&file(2), 0..1).unwrap();
    falls_back(&disk)
}

pub(super) fn checkpoint_misplaced() -> Rows {
    let disk = checkpointed(2);
    let other = read_file(&disk, &file(1));
    rewrite(&disk, &file(2), |bytes| *bytes = other);
    falls_back(&disk)
}

/// A fallback would undo the work of the newer release.
pub(super) fn checkpoint_newer_format() -> Rows {
    let disk = checkpointed(2);
    rewrite(&disk, &file(2), |bytes| {
        bytes[8] = 2;
        let end = bytes.len() - 4;
        let crc = crc32c::crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&crc.to_le_bytes());
    });

    let engine = engine(&disk);
    assert!(matches!(engine.load_checkpoint(GROUP), Err(CheckpointError::Newer { .. })));
    assert!(disk.files().contains(&file(2)) && disk.files().contains(&file(1)));
    rows(&engine)
}

/// A crash happened after the third checkpoint was written and before the first was removed.
pub(super) fn checkpoint_surplus() -> Rows {
    let disk = checkpointed(3);
    disk.storage().open(&file(1), OpenMode::CreateNew).unwrap();
    let engine = engine(&disk);
    let verdict = engine.load_checkpoint(GROUP).unwrap().unwrap().verdict;
    assert_eq!((loaded(&engine), verdict), ((3, Some(2)), CheckpointVerdict::Newest));
    rows(&engine)
}

pub(super) fn checkpoint_unfinished() -> Rows {
    let disk = checkpointed(2);
    let unfinished = file(3).with_extension("ckpt.tmp");
    let half = disk.storage().open(&unfinished, OpenMode::CreateNew).unwrap();
    half.write_at(Position::ZERO, &[b"half"]).unwrap();

    let engine = engine(&disk);
    assert_eq!(loaded(&engine), (2, Some(1)));
    assert!(!disk.files().contains(&unfinished));
    let said = engine.report().findings.first().unwrap().said.clone();
    assert!(said.starts_with("removed 4 bytes"), "{said}");
    rows(&engine)
}

pub(super) fn checkpoint_unknown_name() -> Rows {
    let disk = checkpointed(2);
    disk.storage().open(&file(2).with_file_name("notes.txt"), OpenMode::CreateNew).unwrap();
    let engine = engine(&disk);
    assert_eq!((loaded(&engine), pieces(&disk)), ((2, Some(1)), 1));
    rows(&engine)
}

pub(super) fn checkpoint_done() -> Rows {
    checkpoint_older()
}

pub(super) fn checkpoint_none() -> Rows {
    let disk = formatted(1);
    disk.storage().create_dir(file(1).parent().unwrap()).unwrap();
    let engine = engine(&disk);
    assert_eq!(engine.load_checkpoint(GROUP).unwrap(), None);
    rows(&engine)
}

/// Nothing is guessed or changed: the replica does not start.
pub(super) fn checkpoint_none_valid() -> Rows {
    let disk = checkpointed(2);
    for index in [1, 2] {
        disk.flip_bit(&file(index), Position(40), 3).unwrap();
    }

    let engine = engine(&disk);
    assert!(matches!(engine.load_checkpoint(GROUP), Err(CheckpointError::AllBad { count: 2, .. })));
    assert!(disk.files().contains(&file(2)) && disk.files().contains(&file(1)));
    rows(&engine)
}

/// The segment files of embedded logs contain enough information. The logs open, and their starts
/// are recorded again.
pub(super) fn checkpoint_starts_lost() -> Rows {
    let (disk, log) = empty_embedded(1);
    log.append_durable(&batch(1, 2, 100), TimestampMs(1)).unwrap();
    log.trim(Offset(2)).unwrap();
    drop(log);
    disk.crash(Crash::ProcessOnly);

    let checkpoints = disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "ckpt"));
    for path in checkpoints {
        disk.flip_bit(&path, Position(40), 3).unwrap();
    }

    let engine = embedded_engine(&disk);
    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    assert_eq!((log.reader().start(), log.reader().end()), (Offset(2), Offset(2)));
    assert_eq!(pieces(&disk), 2);
    engine.report().findings.iter().map(|finding| finding.row).collect()
}
