//! Compares the recovery report with the actual changes to the directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proptest::prelude::*;
use tidelog_engine::directory::report_file::REPORTS_KEPT;
use tidelog_engine::directory::{Clock, Options};
use tidelog_engine::replica::{Engine, LogState};
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk, WrittenPart};
use tidelog_engine::storage::{OpenMode, Position, read_whole};
use tidelog_wire::ids::{Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::recovery_rows::{bases, crashed, read_around, refuse, reopen};
use crate::world::{
    CONFIG, LOG, append, append_durably, data, embedded_engine, empty_embedded, formatted, open, options,
    read_file, segment_path, shared,
};

/// A clock that advances by one at each read.
#[derive(Debug, Default)]
struct Ticks(AtomicU64);

impl Clock for Ticks {
    fn now(&self) -> Duration {
        Duration::from_micros(self.0.fetch_add(1, Ordering::Relaxed))
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(1_000)
    }
}

fn timed(disk: &SimDisk) -> Arc<Engine> {
    let options = Options { clock: Some(Arc::new(Ticks::default())), ..options() };
    Engine::open(disk.storage(), data(), options).unwrap()
}

/// A clock that is set by the test.
#[derive(Debug, Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        Duration::from_micros(1_000 * self.0.load(Ordering::Relaxed))
    }

    fn wall(&self) -> TimestampMs {
        TimestampMs(i64::try_from(self.0.load(Ordering::Relaxed)).unwrap())
    }
}

/// Regression: quarantined files were dated with the start of the process. After 40 days a node
/// moved a file to quarantine. The next start removed it at once, because it seemed older than 30
/// days.
#[test]
fn a_quarantined_file_has_the_current_date_not_that_of_the_start() {
    const DAYS_40_MS: u64 = 40 * 24 * 3_600_000;
    let (disk, state) = crashed(3, 8);
    disk.flip_bit(&segment_path(0), Position(state.active_position.get() + 400), 1).unwrap();

    let clock = Arc::new(ManualClock::default());
    let lent: Arc<dyn Clock> = clock.clone();
    let options = Options { clock: Some(lent), ..options() };
    let engine = Engine::open(disk.storage(), data(), options).unwrap();
    clock.0.store(1_000 + DAYS_40_MS, Ordering::Relaxed);

    let (_writer, recovery) = open(&engine, Some(&state));
    let name = recovery.quarantined[0].piece.to_string_lossy().into_owned();
    assert!(name.contains(&format!("-{:014}-", 1_000 + DAYS_40_MS)), "{name}");
}

fn report_of_start(number: u64) -> PathBuf {
    data().join("recovery").join(format!("{number:020}.jsonl"))
}

fn lines(disk: &SimDisk, path: &Path) -> Vec<serde_json::Value> {
    let text = String::from_utf8(read_file(disk, path)).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The report file contains each finding with its file, its row and the duration.
#[test]
fn the_report_beside_the_data_tells_what_happened() {
    let (disk, state) = crashed(3, 60);
    let broken = state.active_position.get() + 400;
    disk.flip_bit(&segment_path(0), Position(broken), 1).unwrap();

    let engine = timed(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    append(&mut writer, 4..=60);
    let kept = engine.keep_report().unwrap();
    assert_eq!(kept, report_of_start(2));
    disk.crash(Crash::LoseUnsynced);

    let lines = lines(&disk, &kept);
    let kinds: Vec<_> = lines.iter().map(|line| line["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["directory", "log", "summary"]);
    assert_eq!(lines[0]["boot_epoch"], 2);

    let finding = &lines[1]["findings"][0];
    assert_eq!(finding["row"], "broken_above");
    assert_eq!(finding["path"], segment_path(0).to_str().unwrap());
    assert_eq!(lines[1]["quarantined_bytes"], recovery.quarantined_bytes);
    assert!(lines[1]["took_us"]["walk"].as_u64().unwrap() > 0);
    assert_eq!(lines[2]["replayed_frames"], recovery.kept_frames);
    assert_eq!(lines[2]["logs_unclean"], 1);

    for quarantined in lines[1]["quarantined"].as_array().unwrap() {
        let piece = PathBuf::from(quarantined["piece"].as_str().unwrap());
        let bytes = u64::try_from(read_file(&disk, &piece).len()).unwrap();
        assert_eq!(bytes, quarantined["bytes"].as_u64().unwrap());
    }
}

/// A start without findings writes a report only on request. Only the newest reports are kept.
#[test]
fn the_newest_reports_are_kept() {
    let disk = formatted(1);
    let starts = u64::try_from(REPORTS_KEPT).unwrap() + 4;
    for start in 1..=starts {
        let engine = timed(&disk);
        assert!(!disk.files().contains(&report_of_start(start)));
        engine.keep_report().unwrap();
        drop(engine);
    }

    let reports = disk.files().into_iter().filter(|path| path.starts_with(data().join("recovery")));
    let expected: Vec<_> = (5..=starts).map(report_of_start).collect();
    assert_eq!(reports.collect::<Vec<_>>(), expected);
}

/// If the report cannot be written, everything still opens.
#[test]
fn a_report_that_cannot_be_written_costs_nothing() {
    let (disk, state) = crashed(3, 8);
    disk.flip_bit(&segment_path(0), Position(state.active_position.get() + 400), 1).unwrap();
    refuse(&disk, Operation::CreateDir, "recovery");
    let log = reopen(&disk, &state);
    assert_eq!(log.engine.keep_report(), None);
    assert_eq!(log.engine.report().counts.logs_unclean, 1);
}

/// On a full disk, recovery uses the space of the reserve for identity, quarantine and checkpoint.
#[test]
fn recovery_of_a_full_disk_succeeds() {
    let (disk, state) = crashed(3, 60);
    let with_reserve = Options { reserve_bytes: 1 << 20, ..options() };
    drop(Engine::open(disk.storage(), data(), with_reserve.clone()).unwrap());
    disk.crash(Crash::ProcessOnly);
    disk.flip_bit(&segment_path(0), Position(state.active_position.get() + 400), 1).unwrap();
    disk.set_free_bytes(0);

    let engine = Engine::open(disk.storage(), data(), with_reserve).unwrap();
    let (mut writer, recovery) = open(&engine, Some(&state));
    assert!(recovery.quarantined_bytes > 0);
    append(&mut writer, 4..=8);
    crate::world::make_checkpoint(&engine, 8, &writer);
    assert!(engine.disk_space().refuses_writes, "the reserve was released");
}

/// Regression: on a full btrfs, an overwrite needs space too. Recovery could not write the frames behind the checkpoint
/// again, and did not release the reserve. So a raft group stayed halted on all nodes, and the nodes never became ready.
#[test]
fn recovery_uses_the_reserve_to_write_frames_again_on_a_full_disk_that_copies_on_write() {
    let (disk, state) = crashed(3, 8);
    let with_reserve = Options { reserve_bytes: 1 << 20, ..options() };
    let engine = Engine::open(disk.storage(), data(), with_reserve).unwrap();
    assert!(engine.disk_space().reserve_held);
    disk.set_copy_on_write(true);
    disk.set_free_bytes(0);

    let (_, recovery) = open(&engine, Some(&state));

    assert_eq!(recovery.kept_frames, 5);
    assert!(!engine.disk_space().reserve_held, "the reserve was released");
}

/// Regression: recovery appends a byte to find out whether a segment ends in a bad block. That write did not use the
/// reserve, so the log stayed closed on a full disk.
#[test]
fn recovery_uses_the_reserve_to_probe_a_bad_block_on_a_full_disk() {
    let (disk, state) = crashed(3, 3);
    let with_reserve = Options { reserve_bytes: 1 << 20, ..options() };
    let engine = Engine::open(disk.storage(), data(), with_reserve).unwrap();
    let path = segment_path(state.active_base.get());
    let length = wide(read_file(&disk, &path).len());
    disk.spoil(&path, length - 1..length).unwrap();
    disk.drop_caches();
    disk.set_free_bytes(0);
    let probe = Fault::next(Operation::Write, Failure::NoSpace).on_path(".seg");
    disk.inject(Fault { written: WrittenPart::Nothing, ..probe });

    open(&engine, Some(&state));

    assert!(!engine.disk_space().reserve_held, "the reserve was released");
}

/// Damage to a directory, as after an accident.
#[derive(Clone, Debug)]
enum Accident {
    Flip { file: usize, at: u64, bit: u8 },
    Cut { file: usize, keep: u64 },
    Spoil { file: usize, at: u64 },
    Garbage { file: usize, bytes: Vec<u8> },
    Remove { file: usize },
    Copy { file: usize, to: u64 },
    Stray { bytes: Vec<u8> },
}

fn accident() -> impl Strategy<Value = Accident> {
    let file = 0..8_usize;
    let at = 0..4_500_u64;
    prop_oneof![
        (file.clone(), at.clone(), 0..8_u8).prop_map(|(file, at, bit)| Accident::Flip { file, at, bit }),
        (file.clone(), at.clone()).prop_map(|(file, keep)| Accident::Cut { file, keep }),
        (file.clone(), at).prop_map(|(file, at)| Accident::Spoil { file, at }),
        (file.clone(), prop::collection::vec(any::<u8>(), 1..300))
            .prop_map(|(file, bytes)| Accident::Garbage { file, bytes }),
        file.clone().prop_map(|file| Accident::Remove { file }),
        (file, 0..200_u64).prop_map(|(file, to)| Accident::Copy { file, to }),
        prop::collection::vec(any::<u8>(), 0..100).prop_map(|bytes| Accident::Stray { bytes }),
    ]
}

impl Accident {
    fn happen(&self, disk: &SimDisk) {
        let bases = bases(disk);
        let path = |file: usize| bases.get(file % bases.len().max(1)).map(|base| segment_path(*base));
        let create = |path: &Path, bytes: &[u8]| {
            if let Ok(file) = disk.storage().open(path, OpenMode::CreateNew) {
                file.write_at(Position::ZERO, &[bytes]).unwrap();
            }
        };
        let open = |path: &Path| disk.storage().open(path, OpenMode::ReadWrite).unwrap();

        match self {
            Self::Flip { file, at, bit } => {
                let Some(path) = path(*file) else { return };
                // Positions beyond the end cannot be flipped.
                drop(disk.flip_bit(&path, Position(*at), *bit));
            }
            Self::Cut { file, keep } => {
                let Some(path) = path(*file) else { return };
                let file = open(&path);
                let len = file.len().unwrap();
                // A cut inside a bad block fails.
                drop(file.truncate(len.min(*keep)));
            }
            Self::Spoil { file, at } => {
                let Some(path) = path(*file) else { return };
                disk.spoil(&path, *at..*at + 1).unwrap();
            }
            Self::Garbage { file, bytes } => {
                let Some(path) = path(*file) else { return };
                let file = open(&path);
                let len = file.len().unwrap();
                // So does a write there.
                drop(file.write_at(Position(len), &[bytes]));
            }
            Self::Remove { file } => {
                let Some(path) = path(*file) else { return };
                disk.storage().remove(&path).unwrap();
            }
            Self::Copy { file, to } => {
                let Some(path) = path(*file) else { return };
                // A file with unreadable bytes cannot be copied.
                let Ok(bytes) = read_whole(disk.storage().as_ref(), &path, 1 << 30) else { return };
                create(&segment_path(*to), &bytes);
            }
            Self::Stray { bytes } => create(&segment_path(0).with_file_name("stray"), bytes),
        }
    }
}

fn bytes_below(disk: &SimDisk, dir: &Path, keep: impl Fn(&Path) -> bool) -> u64 {
    let len = |path: PathBuf| disk.storage().open(&path, OpenMode::Read).unwrap().len().unwrap();
    disk.files().into_iter().filter(|path| path.starts_with(dir) && keep(path)).map(len).sum()
}

fn log_bytes(disk: &SimDisk) -> u64 {
    bytes_below(disk, &data().join("logs"), |_| true)
}

fn piece_bytes(disk: &SimDisk) -> u64 {
    bytes_below(disk, &data().join("quarantine"), |path| path.extension().is_some_and(|it| it == "piece"))
}

/// Opens the log, reads everything and compares the byte counts. Returns whether the log opened.
fn nothing_is_unaccounted_for(disk: &SimDisk, embedded: bool, state: &LogState) -> bool {
    let before = log_bytes(disk);
    let quarantined_before = piece_bytes(disk);
    let (opened, report) = if embedded {
        let engine = embedded_engine(disk);
        let opened = engine.open_log(LOG, CONFIG).map(|(log, _)| read_around(&log.reader()));
        (opened.is_ok(), engine.report())
    } else {
        let engine = crate::world::engine(disk);
        let opened =
            engine.open_log(LOG, CONFIG, Some(state)).map(|(writer, _)| read_around(&writer.reader()));
        (opened.is_ok(), engine.report())
    };

    let sum =
        |field: fn(&tidelog_engine::log::LogRecovery) -> u64| report.logs.iter().map(field).sum::<u64>();
    let zeros = report.counts.zero_bytes;
    let sealed = sum(|log| log.sealed_bytes);
    let quarantined = sum(|log| log.quarantined_bytes);
    assert_eq!(before + sealed, log_bytes(disk) + zeros + quarantined, "{report:?}");
    assert_eq!(piece_bytes(disk) - quarantined_before, quarantined, "{report:?}");
    opened
}

/// An embedded log of a few segments, optionally closed cleanly.
fn embedded_log(orderly: bool) -> SimDisk {
    let (disk, log) = empty_embedded(7);
    append_durably(&log, 0..60, 2, 100, TimestampMs(5));
    if orderly {
        log.idle().unwrap();
    }
    drop(log);
    disk.crash(Crash::ProcessOnly);
    disk
}

proptest! {
    /// Whatever happened to the files: the bytes before plus rewritten headers, indexes and footers
    /// equal the bytes after plus cut zeros plus quarantined bytes. Opening again changes nothing more.
    ///
    /// Regression: recovery cut off bytes after the zeroed part of an embedded log and moved them to
    /// quarantine, but did not report it.
    #[test]
    fn every_byte_is_kept_or_quarantined_or_was_zero(
        accidents in prop::collection::vec(accident(), 1..5),
        embedded in any::<bool>(),
        at in 1..60_u64,
    ) {
        let (disk, state) =
            if embedded { (embedded_log(at % 2 == 0), LogState::default()) } else { crashed(at, 60) };
        for accident in &accidents {
            accident.happen(&disk);
        }
        nothing_is_unaccounted_for(&disk, embedded, &state);
        disk.crash(Crash::ProcessOnly);
        let files = bases(&disk);
        nothing_is_unaccounted_for(&disk, embedded, &state);
        prop_assert_eq!(bases(&disk), files);
    }
}

/// Regression: the report counted the old header in the quarantine, but not the new one in the file.
#[test]
fn a_rewritten_header_is_accounted_for() {
    let (disk, state) = crashed(13, 60);
    disk.flip_bit(&segment_path(0), Position::ZERO, 0).unwrap();
    assert!(nothing_is_unaccounted_for(&disk, false, &state));
    assert_eq!(piece_bytes(&disk), 80);
}

/// Regression: a copy of a segment had the name of an offset inside a batch of another one. A
/// reader at that offset got neither data nor an error, and could not continue.
#[test]
fn a_copy_named_for_an_offset_inside_a_batch_blocks_no_reader() {
    for (at, to) in [(13, 5), (13, 6), (13, 7), (14, 5), (1, 5)] {
        for embedded in [false, true] {
            let (disk, state) =
                if embedded { (embedded_log(at % 2 == 0), LogState::default()) } else { crashed(at, 60) };
            Accident::Copy { file: 0, to }.happen(&disk);
            nothing_is_unaccounted_for(&disk, embedded, &state);
            disk.crash(Crash::ProcessOnly);
            let files = bases(&disk);
            nothing_is_unaccounted_for(&disk, embedded, &state);
            assert_eq!(bases(&disk), files);
        }
    }
}

/// Missing files below the log start are not reported: a completely trimmed log without files opens
/// clean.
#[test]
fn a_log_that_was_emptied_opens_clean() {
    let disk = embedded_log(true);
    let (log, _) = shared(&disk);
    for _ in 0..3 {
        log.trim(Offset(120)).unwrap();
    }

    drop(log);
    disk.crash(Crash::LoseUnsynced);
    let (log, recovery) = shared(&disk);
    assert!(recovery.is_clean(), "{recovery:?}");
    assert_eq!(log.reader().end(), Offset(120));
}
