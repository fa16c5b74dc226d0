//! Data above the durable mark was never acknowledged, and under consensus the raft log restores
//! it.

use tidelog_engine::replica::LogConfig;
use tidelog_engine::storage::sim_disk::{Crash, Operation, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};

use super::{
    ReopenedLog, Rows, bases, crashed, pieces, read_around, refuse, reopen, rewrite_footer, rewrite_header,
    shift_last_offset,
};
use crate::world::{CONFIG, LOG, append, engine, formatted, log_files, make_checkpoint, segment_path};

/// After the entries are applied again, the files must equal those of an undisturbed log.
fn heals(mut log: ReopenedLog, disk: &SimDisk, from: u64, last: u64) -> Rows {
    append(&mut log.writer, from..=last);
    let (untouched, _) = crashed(last, last);
    assert_eq!(log_files(disk), log_files(&untouched));
    let (offsets, errors) = read_around(&log.reader());
    assert_eq!((offsets.len(), errors.len()), (usize::try_from(2 * last).unwrap(), 0));
    log.rows()
}

pub(super) fn valid() -> Rows {
    let (disk, state) = crashed(3, 60);
    let log = reopen(&disk, &state);
    assert_eq!((log.recovery.kept_frames, pieces(&disk)), (57, 0));
    heals(log, &disk, 4, 60)
}

pub(super) fn end_above() -> Rows {
    let (disk, state) = crashed(3, 5);
    let log = reopen(&disk, &state);
    assert_eq!((log.recovery.kept_frames, log.recovery.cut_bytes), (2, 0));
    heals(log, &disk, 4, 5)
}

pub(super) fn no_footer_above() -> Rows {
    let (disk, state) = crashed(3, 5);
    heals(reopen(&disk, &state), &disk, 4, 5)
}

pub(super) fn broken_above() -> Rows {
    let (disk, state) = crashed(3, 8);
    disk.flip_bit(&segment_path(0), Position(state.active_position.get() + 400), 1).unwrap();
    let log = reopen(&disk, &state);
    assert_eq!((log.recovery.kept_frames, pieces(&disk)), (1, 1));
    assert_eq!(log.recovery.cut_bytes, log.recovery.quarantined_bytes);
    heals(log, &disk, 4, 8)
}

/// A bad sector in the tail is cut like any torn byte. The copy has a pattern in its place. A file
/// that cannot be opened is moved completely, without reading it.
pub(super) fn unreadable_above_consensus() -> Rows {
    let disk = formatted(1);
    let config = LogConfig { segment_bytes: 1 << 20, ..CONFIG };
    let first = engine(&disk);
    let (mut writer, _) = first.open_log(LOG, config, None).unwrap();
    append(&mut writer, 1..=3);

    let state = make_checkpoint(&first, 3, &writer);
    append(&mut writer, 4..=60);
    writer.sync_target().run().unwrap();

    let untouched = log_files(&disk);
    disk.crash(Crash::ProcessOnly);
    disk.spoil(&segment_path(0), 5_000..5_001).unwrap();

    let second = engine(&disk);
    let (mut writer, recovery) = second.open_log(LOG, config, Some(&state)).unwrap();
    assert_eq!(pieces(&disk), 1);
    assert!(recovery.findings.first().unwrap().error.is_some(), "{recovery:?}");
    append(&mut writer, 4..=60);
    writer.sync_target().run().unwrap();
    assert_eq!(log_files(&disk), untouched);

    let (disk, state) = crashed(3, 60);
    let second = bases(&disk)[1];
    refuse(&disk, Operation::Open, &format!("/{second:020}.seg"));
    let log = reopen(&disk, &state);
    assert!(!disk.files().contains(&segment_path(second)));
    disk.clear_faults();
    heals(log, &disk, 4, 60)
}

pub(super) fn empty_above() -> Rows {
    let (disk, state) = crashed(3, 60);
    disk.storage().open(&segment_path(bases(&disk)[1]), OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
    let log = reopen(&disk, &state);
    assert_eq!(bases(&disk), [0]);
    heals(log, &disk, 4, 60)
}

pub(super) fn footer_contradicts_above() -> Rows {
    let (disk, state) = crashed(3, 60);
    rewrite_footer(&disk, &segment_path(bases(&disk)[1]), |footer| shift_last_offset(footer, 5));
    let log = reopen(&disk, &state);
    assert_eq!(bases(&disk).len(), 2, "everything after the cut is moved to quarantine");
    heals(log, &disk, 4, 60)
}

pub(super) fn broken_header_above() -> Rows {
    let (disk, state) = crashed(3, 60);
    disk.flip_bit(&segment_path(bases(&disk)[1]), Position(20), 1).unwrap();
    let log = reopen(&disk, &state);
    assert_eq!(bases(&disk), [0]);
    heals(log, &disk, 4, 60)
}

pub(super) fn other_history_above_consensus() -> Rows {
    let (disk, state) = crashed(3, 60);
    rewrite_header(&disk, &segment_path(bases(&disk)[1]), |header| header[48] ^= 1);
    let log = reopen(&disk, &state);
    assert_eq!(bases(&disk), [0]);
    heals(log, &disk, 4, 60)
}

pub(super) fn beyond_cut() -> Rows {
    let (disk, state) = crashed(3, 60);
    let files = bases(&disk).len();
    disk.flip_bit(&segment_path(0), Position(state.active_position.get() + 400), 1).unwrap();
    let log = reopen(&disk, &state);
    assert_eq!(bases(&disk), [0]);
    assert_eq!(pieces(&disk), files, "each later file, and the tail that was cut");
    heals(log, &disk, 4, 60)
}
