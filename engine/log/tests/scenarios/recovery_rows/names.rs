//! Foreign files, and files that must not be changed.

use tidelog_engine::log::LogError;
use tidelog_engine::replica::LogState;
use tidelog_engine::storage::sim_disk::{Operation, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::Offset;

use super::{
    Rows, bases, crashed, pieces, read_around, refuse, refused, reopen, rewrite, rewrite_footer,
    rewrite_header,
};
use crate::world::{append, log_files, read_file, segment_path};

/// A file and a directory that the engine did not create. Both are moved to quarantine and
/// reported.
pub(super) fn unknown_name() -> Rows {
    let (disk, state) = crashed(5, 5);
    let storage = disk.storage();
    storage.open(&segment_path(0).with_file_name("notes.txt"), OpenMode::CreateNew).unwrap();

    let dir = segment_path(0).with_file_name("old");
    storage.create_dir(&dir).unwrap();
    storage.open(&dir.join("inside"), OpenMode::CreateNew).unwrap();

    let log = reopen(&disk, &state);
    assert_eq!(log.recovery.quarantined.len(), 2);
    assert_eq!(bases(&disk), [0]);
    assert_eq!(read_around(&log.reader()).0.len(), 10);
    log.rows()
}

/// A crash has interrupted a compaction. Its file is removed, and the segment is still there.
pub(super) fn unfinished() -> Rows {
    let (disk, state) = crashed(60, 60);
    let unfinished = segment_path(0).with_extension("seg.tmp");
    disk.storage().open(&unfinished, OpenMode::CreateNew).unwrap();
    let log = reopen(&disk, &state);
    assert!(disk.storage().facts(&unfinished).is_err());
    assert_eq!((pieces(&disk), read_around(&log.reader()).0.len()), (0, 120));
    log.rows()
}

/// A copy of another segment with a wrong name.
pub(super) fn misplaced() -> Rows {
    let (disk, state) = crashed(3, 60);
    let first = read_file(&disk, &segment_path(0));
    rewrite(&disk, &segment_path(bases(&disk)[1]), |bytes| *bytes = first);
    let mut log = reopen(&disk, &state);
    assert_eq!(bases(&disk), [0]);
    append(&mut log.writer, 4..=60);
    assert_eq!(read_around(&log.reader()).0.len(), 120);
    log.rows()
}

/// Copies of a segment have names that are offsets inside it. The offsets after these names are not
/// lost. A trim to such an offset must not unlink a segment that contains kept records.
///
/// Regression: the engine assumed that the segment ended at such a name. It reported the rest as damaged, and
/// a trim deleted it.
pub(super) fn covered() -> Rows {
    let strays = |disk: &SimDisk| {
        let first = read_file(disk, &segment_path(0));
        for base in [3, 5] {
            let copy = disk.storage().open(&segment_path(base), OpenMode::CreateNew).unwrap();
            copy.write_at(Position::ZERO, &[&first]).unwrap();
        }
    };

    let (disk, state) = crashed(60, 60);
    strays(&disk);
    let log = reopen(&disk, &state);
    let (offsets, errors) = read_around(&log.reader());
    assert_eq!((offsets.len(), errors.len(), pieces(&disk)), (120, 0, 2));
    let rows = log.rows();

    // The log start is above both names, and inside the first segment.
    for start in [Offset(0), Offset(6)] {
        let (disk, state) = crashed(60, 60);
        strays(&disk);
        let mut log = reopen(&disk, &LogState { start, ..state });
        log.writer.set_log_start(Offset(6)).unwrap();
        let (offsets, errors) = read_around(&log.reader());
        assert_eq!((offsets.len(), errors.len()), (114, 0));
    }
    rows
}

/// Data of a newer release, in header, frame or footer, is neither read nor cut nor overwritten.
///
/// Regression: when recovery sealed a segment again, it overwrote the footer of a newer release and kept no
/// copy.
pub(super) fn newer_format() -> Rows {
    let (disk, state) = crashed(5, 5);
    rewrite_header(&disk, &segment_path(0), |header| header[8] = 2);
    let before = log_files(&disk);
    let (error, rows) = refused(&disk, &state);
    assert!(matches!(error, LogError::UnknownFormat { found: 2, .. }), "{error}");
    assert_eq!(log_files(&disk), before);

    let (disk, state) = crashed(3, 60);
    let second = segment_path(bases(&disk)[1]);
    rewrite_footer(&disk, &second, |footer| footer[8] = 2);

    let before = log_files(&disk);
    let (error, _) = refused(&disk, &state);
    assert!(matches!(error, LogError::UnknownFormat { found: 2, .. }), "{error}");
    assert_eq!(log_files(&disk), before);
    rows
}

pub(super) fn foreign_cluster() -> Rows {
    let (disk, state) = crashed(5, 5);
    rewrite_header(&disk, &segment_path(0), |header| header[16] ^= 0xff);
    let before = log_files(&disk);
    let (error, rows) = refused(&disk, &state);
    assert!(matches!(error, LogError::ForeignCluster { .. }), "{error}");
    assert_eq!(log_files(&disk), before);
    rows
}

/// If the directory of the log cannot be listed, nothing is known about the log and nothing is
/// changed.
pub(super) fn unlisted() -> Rows {
    let (disk, state) = crashed(5, 5);
    let before = log_files(&disk);
    let engine = crate::world::engine(&disk);
    refuse(&disk, Operation::List, "logs/7/3");
    let error = engine.open_log(crate::world::LOG, crate::world::CONFIG, Some(&state)).unwrap_err();
    assert!(matches!(error, LogError::Io { .. }), "{error}");
    disk.clear_faults();
    assert_eq!(log_files(&disk), before);
    super::all_rows(&engine)
}
