use super::*;
use crate::storage::read_whole;
use crate::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};

const DATA: &str = "/data";
const SEGMENT: &str = "/data/logs/7/0/00000000000000000000.seg";
const DAY: i64 = 24 * 3_600_000;

fn disk() -> SimDisk {
    let disk = SimDisk::new(3);
    create_dir_durably(&disk, Path::new("/"), Path::new("/data/logs/7/0")).unwrap();
    let file = disk.open(Path::new(SEGMENT), OpenMode::CreateNew).unwrap();
    file.write_at(Position(0), &[b"kept, then a torn tail"]).unwrap();
    file.sync().unwrap();
    disk.sync_dir(Path::new("/data/logs/7/0")).unwrap();
    disk
}

fn quarantine(bytes_max: u64) -> Quarantine {
    Quarantine::new(Path::new(DATA), Limits { bytes_max, is_permanent: false })
}

fn cut_tail(disk: &SimDisk, to: &Quarantine, now: i64) -> NewPiece {
    let path = Path::new(SEGMENT);
    to.quarantine_range(disk, path, Position(6), Position(1 << 40), "checksum differs", TimestampMs(now))
        .unwrap()
}

fn text(disk: &SimDisk, path: &Path) -> String {
    String::from_utf8(read_whole(disk, path, 4096).unwrap()).unwrap()
}

#[test]
fn a_quarantined_range_survives_a_power_cut_after_the_cut() {
    for seed in 0..100 {
        let disk = disk();
        let quarantined = cut_tail(&disk, &quarantine(1000), DAY);
        disk.open(Path::new(SEGMENT), OpenMode::ReadWrite).unwrap().truncate(6).unwrap();
        disk.crash(Crash::PowerCut { seed });
        assert_eq!(text(&disk, &quarantined.path), "then a torn tail");
        let note = text(&disk, &note_of(&quarantined.path));
        assert!(note.contains("bytes 6..22 of /data/logs/7/0/00000000000000000000.seg"), "{note}");
        assert!(note.contains("why: checksum differs"), "{note}");
    }
}

/// Names and notes are a format. Tools and people use them to find what was cut.
#[test]
fn format_1_names_and_notes_never_change() {
    let disk = disk();
    let to = quarantine(1000);
    let cut = cut_tail(&disk, &to, DAY);
    let name = "/data/quarantine/0000000001-00000086400000-logs-7-0-00000000000000000000.seg.piece";
    assert_eq!(cut.path, Path::new(name));
    let note = include_str!("../../../testdata/format-1/quarantine-range.note");
    assert_eq!(text(&disk, &note_of(&cut.path)), note);

    let moved =
        to.quarantine_file(&disk, Path::new(SEGMENT), "its name is not ours", TimestampMs(DAY + 1)).unwrap();
    let name = "/data/quarantine/0000000002-00000086400001-logs-7-0-00000000000000000000.seg.piece";
    assert_eq!(moved.path, Path::new(name));

    let note = include_str!("../../../testdata/format-1/quarantine-file.note");
    assert_eq!(text(&disk, &note_of(&moved.path)), note);
    // Files with such names are recognized as pieces, oldest first.
    let pieces = to.pieces(&disk).unwrap();
    let found: Vec<_> = pieces.iter().map(|piece| (piece.number, piece.path.clone())).collect();
    assert_eq!(found, [(1, cut.path), (2, moved.path)]);
}

#[test]
fn a_file_or_a_directory_is_moved_whole_and_durably() {
    for path in [SEGMENT, "/data/logs/7"] {
        let disk = disk();
        let path = Path::new(path);
        let quarantined = quarantine(1000).quarantine_file(&disk, path, "misplaced", TimestampMs(5)).unwrap();
        disk.crash(Crash::LoseUnsynced);
        assert_eq!(quarantined.bytes, 22);
        assert_eq!(disk.open(path, OpenMode::Read).unwrap_err().kind(), ErrorKind::NotFound);
        assert_eq!(disk.files().iter().filter(|file| file.starts_with(&quarantined.path)).count(), 1);
    }
}

/// Regression: the copy lacked the unreadable bytes, and the original was removed although the disk
/// could have returned them later.
#[test]
fn an_original_with_unreadable_bytes_stays_on_its_file_system() {
    let disk = disk();
    disk.mount(Path::new("/data/logs"));
    disk.spoil(Path::new(SEGMENT), 0..4).unwrap();

    let quarantined =
        quarantine(1000).quarantine_file(&disk, Path::new(SEGMENT), "misplaced", TimestampMs(5));
    let piece = quarantined.unwrap().path;
    disk.crash(Crash::LoseUnsynced);

    let kept = Path::new("/data/logs/unread").join(piece.file_name().unwrap());
    let files = disk.files();
    assert!(files.contains(&piece) && files.contains(&kept), "{files:?}");
    assert!(!files.contains(&PathBuf::from(SEGMENT)), "{files:?}");
    let note = text(&disk, &note_of(&piece));
    assert!(note.contains(&format!("did not give 0..22 of {SEGMENT}")), "{note}");
    assert!(note.contains(&format!("kept as {}", kept.display())), "{note}");
}

#[test]
fn too_many_bytes_evict_the_oldest_and_say_so() {
    let disk = disk();
    let first = cut_tail(&disk, &quarantine(40), 1);
    let second = cut_tail(&disk, &quarantine(40), 2);
    assert_eq!((&first.evicted, &second.evicted), (&vec![], &vec![]));

    let third = cut_tail(&disk, &quarantine(40), 3);
    let gone = EvictedPiece { path: first.path.clone(), bytes: 16 };
    assert_eq!(third.evicted, [gone]);
    let left = disk.files();
    assert!(!left.contains(&first.path) && !left.contains(&note_of(&first.path)));
    assert!(left.contains(&second.path) && left.contains(&third.path));
}

#[test]
fn a_piece_larger_than_the_limit_is_kept_alone() {
    let disk = disk();
    let first = cut_tail(&disk, &quarantine(3), 1);
    let second = cut_tail(&disk, &quarantine(3), 2);
    assert_eq!(second.evicted.len(), 1);
    assert_eq!(second.evicted[0].path, first.path);
    assert_eq!(text(&disk, &second.path), "then a torn tail");
}

#[test]
fn a_directory_is_evicted_whole() {
    let disk = disk();
    let first = quarantine(20).quarantine_file(&disk, Path::new("/data/logs/7"), "unknown", TimestampMs(1));
    let second = quarantine(20).quarantine_file(&disk, Path::new("/data/logs"), "unknown", TimestampMs(2));
    let first = first.unwrap().path;
    assert_eq!(second.unwrap().evicted, [EvictedPiece { path: first.clone(), bytes: 22 }]);
    assert!(!disk.files().iter().any(|file| file.starts_with(&first)));
}

/// Regression: pieces expired after 30 days by the clock of their node. So one start with a wrong clock removed them all.
#[test]
fn a_start_with_a_clock_that_is_ahead_evicts_nothing() {
    let disk = disk();
    let start = || Quarantine::new(Path::new(DATA), Limits::default());
    let first = cut_tail(&disk, &start(), DAY);
    assert_eq!(cut_tail(&disk, &start(), 400 * DAY).evicted, []);
    assert_eq!(text(&disk, &first.path), "then a torn tail");
}

#[test]
fn a_full_disk_is_an_error_before_anything_is_cut() {
    let disk = disk();
    let before = text(&disk, Path::new(SEGMENT));
    disk.inject(Fault::next(Operation::Write, Failure::NoSpace).on_path(".piece"));

    let at = (Position(6), Position(22));
    let error = quarantine(1000)
        .quarantine_range(&disk, Path::new(SEGMENT), at.0, at.1, "torn", TimestampMs(1))
        .unwrap_err();
    assert!(error.to_string().starts_with("E0209 /data/quarantine/"), "{error}");
    assert_eq!(text(&disk, Path::new(SEGMENT)), before);
    assert_eq!(cut_tail(&disk, &quarantine(1000), 2).bytes, 16);
}

#[test]
fn strange_files_in_quarantine_are_left_alone() {
    let disk = disk();
    create_dir_durably(&disk, Path::new(DATA), Path::new("/data/quarantine")).unwrap();
    for name in ["notes of mine", "x-1-2", "0-0", "-"] {
        drop(disk.open(&Path::new("/data/quarantine").join(name), OpenMode::CreateNew).unwrap());
    }
    cut_tail(&disk, &quarantine(1), 1).evicted.is_empty().then_some(()).unwrap();
    assert_eq!(cut_tail(&disk, &quarantine(1), 2).evicted.len(), 1);
    assert_eq!(disk.list(Path::new("/data/quarantine")).unwrap().len(), 6, "with the new piece and its note");
}

/// Regression: the size of a dangling link or a pipe among the pieces could not be determined. From
/// then on nothing could be moved to quarantine, and the logs that needed it did not open. Opening
/// the pipe would even have blocked until its other end was open.
#[test]
fn a_piece_that_cannot_be_sized_does_not_keep_others_out() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path();
    let disk = crate::storage::os::OsStorage;
    let dir = data.join("quarantine");
    disk.create_dir(&dir).unwrap();
    rustix::fs::symlink("nowhere", dir.join("0000000001-00000000000001-link.piece")).unwrap();

    let pipe = dir.join("0000000002-00000000000001-pipe.piece");
    let mode = rustix::fs::Mode::RUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &pipe, rustix::fs::FileType::Fifo, mode, 0).unwrap();

    let file = disk.open(&data.join("torn.seg"), OpenMode::CreateNew).unwrap();
    file.write_at(Position(0), &[b"torn"]).unwrap();
    let quarantine = Quarantine::new(data, Limits { bytes_max: 3, is_permanent: false });
    let moved = quarantine.quarantine_file(&disk, &data.join("torn.seg"), "torn", TimestampMs(5)).unwrap();
    assert_eq!(moved.bytes, 4);
    assert_eq!(moved.evicted.iter().map(|gone| gone.bytes).collect::<Vec<_>>(), [0, 0]);
}

/// If a piece is durable, the operation succeeds even if old pieces cannot be removed.
#[test]
fn a_failed_eviction_does_not_fail_the_new_piece() {
    let disk = disk();
    let first = cut_tail(&disk, &quarantine(20), 1);
    disk.inject(Fault::next(Operation::Remove, Failure::Io).on_path(".piece"));
    let second = cut_tail(&disk, &quarantine(20), 2);
    assert_eq!(second.evicted, []);
    assert_eq!(text(&disk, &second.path), "then a torn tail");
    assert_eq!(cut_tail(&disk, &quarantine(20), 3).evicted[0].path, first.path);
}

/// Regression: a start that quarantined more than the limit evicted pieces that it had created
/// seconds before. The cut bytes were lost completely.
#[test]
fn a_start_keeps_all_its_pieces_and_the_next_one_enforces_the_limit() {
    let disk = disk();
    let start = quarantine(20);
    let own: Vec<NewPiece> = (1..=3).map(|now| cut_tail(&disk, &start, now)).collect();
    assert!(own.iter().all(|quarantined| quarantined.evicted.is_empty()));
    assert!(own.iter().all(|quarantined| text(&disk, &quarantined.path) == "then a torn tail"));
    let next = cut_tail(&disk, &quarantine(20), 4);
    let gone: Vec<&Path> = next.evicted.iter().map(|evicted| evicted.path.as_path()).collect();
    assert_eq!(gone, own.iter().map(|quarantined| quarantined.path.as_path()).collect::<Vec<_>>());
}

/// Regression: several threads opened logs. One evicted an unfinished piece of another, whose copy
/// was then synced without a name while its original was cut. Two pieces could also get the same
/// number.
#[cfg(not(feature = "interleave"))]
#[test]
fn concurrent_threads_get_one_piece_each_and_evict_none() {
    let disk = disk();
    let start = quarantine(20);
    let mut pieces: Vec<PathBuf> = std::thread::scope(|scope| {
        let cut = || (0..10).map(|_| cut_tail(&disk, &start, DAY).path).collect::<Vec<_>>();
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(cut)).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(pieces.iter().all(|piece| text(&disk, piece) == "then a torn tail"));

    pieces.sort();
    pieces.dedup();
    assert_eq!(pieces.len(), 80);
}

/// Regression: after a power cut thousands of logs had a torn tail each. Every new piece opened all
/// earlier ones to determine their total size, so the start took minutes.
#[test]
fn a_piece_does_not_look_at_all_others() {
    let disk = disk();
    let start = quarantine(1000);
    let first = cut_tail(&disk, &start, 1);
    disk.inject(Fault::next(Operation::Open, Failure::Io).on_path("0000000001-"));
    assert!((2..10).all(|now| cut_tail(&disk, &start, now).evicted.is_empty()));
    assert!(disk.open(&first.path, OpenMode::Read).is_err(), "not opened since");
}
