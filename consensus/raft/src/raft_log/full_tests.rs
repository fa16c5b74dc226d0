//! A full disk, and its consequences for the next start.

use std::path::Path;

use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Storage};
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::test_files::{TestFiles, killed};
use super::tests::{SMALL, append, entry, open_engine};
use super::{EngineLogOptions, GroupWrite, RaftLog, RaftLogError};

const PLENTY: usize = 1 << 30;

fn write(log: &dyn RaftLog, index: u64) -> Result<(), RaftLogError> {
    log.write(&[append(1, vec![entry(index, 1, &[7; 900])])], true)
}

/// Forty entries of another group that is then compacted, so that files can be deleted.
fn fill(log: &dyn RaftLog, from: u64) {
    for index in from..from + 40 {
        log.write(&[append(7, vec![entry(index, 1, &[7; 1500])])], true).unwrap();
    }
    log.compact(GroupId(7), RaftIndex(from + 39)).unwrap();
}

/// Checks that the log in `dir` opens after a kill and has all entries up to `last`.
fn assert_survives(dir: &Path, last: u64, when: &str) {
    let left = killed(dir);
    let log = TestFiles::with_free_bytes(PLENTY).open(left.path(), SMALL);
    let log = log.unwrap_or_else(|error| panic!("{when}: {error}"));
    let loaded = log.load(GroupId(1)).unwrap_or_else(|error| panic!("{when}: {error}"));
    assert_eq!(loaded.span.map(|span| span.last), Some(RaftIndex(last)), "{when}");
}

/// Regression: the disk became full in the middle of a file. raft-engine created the next file,
/// could not write to it, and later continued in the old one. Then the node was killed. The
/// unfinished end of the old file was reported as damage, and the whole raft log went to
/// quarantine.
#[test]
fn a_kill_after_a_full_disk_loses_nothing() {
    for (used_again, prefill_bytes) in [(false, 0), (false, 16 << 10), (true, 0)] {
        for (before, free) in [0, 2, 5, 8].into_iter().flat_map(|before| [(before, 0), (before, 700)]) {
            let when =
                format!("files used again: {used_again}, {prefill_bytes} ahead, {free} left after {before}");
            let dir = tempfile::tempdir().unwrap();
            let files = TestFiles::with_free_bytes(PLENTY);
            let log = files.open(dir.path(), EngineLogOptions { prefill_bytes, ..SMALL }).unwrap();
            let mut last = 0;

            if used_again {
                (1..=60).for_each(|index| write(&log, index).unwrap());
                log.compact(GroupId(1), RaftIndex(60)).unwrap();
                log.purge().unwrap();
                last = 60;
            }

            (last + 1..=last + before).for_each(|index| write(&log, index).unwrap());
            last += before;
            files.set_free_bytes(free);
            for _ in 0..3 {
                let refused = write(&log, last + 1);
                assert!(matches!(refused, Err(RaftLogError::Full { .. })), "{when}: {refused:?}");
            }

            files.set_free_bytes(PLENTY);
            for index in last + 1..last + 4 {
                write(&log, index).unwrap();
                assert_survives(dir.path(), index, &when);
            }
        }
    }
}

/// Regression: the same happened to the files that a purge writes.
#[test]
fn a_kill_after_a_purge_on_a_full_disk_loses_nothing() {
    for free in (0..4_000).step_by(400) {
        let when = format!("{free} left");
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::with_free_bytes(PLENTY);
        let log = files.open(dir.path(), SMALL).unwrap();
        (1..=2).for_each(|index| write(&log, index).unwrap());
        fill(&log, 1);
        log.purge().unwrap();
        (3..=5).for_each(|index| write(&log, index).unwrap());
        fill(&log, 41);
        files.set_free_bytes(free);
        match log.purge() {
            Ok(_) | Err(RaftLogError::Full { .. }) => {}
            Err(error) => panic!("{when}: {error}"),
        }

        files.set_free_bytes(PLENTY);
        assert_survives(dir.path(), 5, &when);
        log.purge().unwrap();
        assert_survives(dir.path(), 5, &when);
    }
}

/// Regression: a group was cleared for a snapshot, and then the disk was full during a purge.
/// raft-engine forgot that the group was cleared. After the next start the old entries existed
/// again, and the replica was reported as damaged.
#[test]
fn a_cleared_group_stays_cleared_over_a_full_disk() {
    for (free, further) in (0..500).step_by(20).flat_map(|free| [(free, None), (free, Some(4))]) {
        let when = format!("{free} left, entries from {further:?} on");
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::with_free_bytes(PLENTY);
        let log = files.open(dir.path(), SMALL).unwrap();
        (1..=5).for_each(|index| write(&log, index).unwrap());
        fill(&log, 1);
        log.purge().unwrap();
        log.write(&[GroupWrite { clear: true, ..GroupWrite::new(GroupId(1)) }], true).unwrap();
        if let Some(first) = further {
            write(&log, first).unwrap();
        }

        fill(&log, 41);
        files.set_free_bytes(free);
        drop(log.purge());
        files.set_free_bytes(PLENTY);
        fill(&log, 81);
        log.purge().unwrap();

        let left = killed(dir.path());
        let found = open_engine(left.path()).load(GroupId(1)).unwrap();
        assert_eq!(
            found.span.map(|span| (span.first, span.last)),
            further.map(|at| (RaftIndex(at), RaftIndex(at))),
            "{when}"
        );
    }
}

/// Regression: a first start on a full disk panicked in raft-engine. The node neither used its disk
/// reserve nor reported what to do.
#[test]
fn a_first_start_on_a_full_disk_reports_it_and_can_be_retried() {
    let options = EngineLogOptions { prefill_bytes: 16 << 10, ..SMALL };
    let mut refused = 0;
    for free in (0..400).step_by(40).chain((24 << 10..25 << 10).step_by(100)) {
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::with_free_bytes(free);
        match files.open(dir.path(), options) {
            Ok(_) => {}
            Err(RaftLogError::Full { .. }) => refused += 1,
            Err(error) => panic!("{free} left: {error}"),
        }

        files.set_free_bytes(PLENTY);
        write(&files.open(dir.path(), options).unwrap(), 1).unwrap();
        assert_eq!(open_engine(dir.path()).load(GroupId(1)).unwrap().span.unwrap().last, RaftIndex(1));
    }
    assert!(refused > 5, "{refused} were refused");
}

/// Checks that a log with the entries up to `last` still begins new files, and opens after a kill and after a stop.
fn assert_goes_on(log: impl RaftLog, dir: &Path, last: u64) {
    assert_survives(dir, last, "at once");
    (last + 1..=last + 12).for_each(|index| write(&log, index).unwrap());
    assert_survives(dir, last + 12, "with new files");
    drop(log);
    let span = open_engine(dir).load(GroupId(1)).unwrap().span.unwrap();
    assert_eq!((span.first, span.last), (RaftIndex(1), RaftIndex(last + 12)));
}

/// Regression: no checkpoint fitted on the disk, while the raft log kept prefilled files and the end of its newest one.
#[test]
fn the_space_for_future_writes_can_be_released() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(PLENTY);
    let log = files.open(dir.path(), EngineLogOptions { prefill_bytes: 16 << 10, ..SMALL }).unwrap();
    write(&log, 1).unwrap();
    let before = log.disk_bytes();

    log.release_spare().unwrap();

    assert!(log.disk_bytes() + (16 << 10) < before, "{} of {before}", log.disk_bytes());
    assert_goes_on(log, dir.path(), 1);
}

/// Regression: below the size for a purge, the log kept all compacted entries. Above it, it kept their files for reuse.
#[test]
fn a_shrink_frees_the_space_of_compacted_entries() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(PLENTY);
    let log = files.open(dir.path(), EngineLogOptions { purge_bytes: 1 << 20, ..SMALL }).unwrap();
    (1..=3).for_each(|index| write(&log, index).unwrap());
    fill(&log, 1);

    let oldest = OsStorage.open(&dir.path().join("raft/0000000000000001.raftlog"), OpenMode::Read).unwrap();
    log.shrink(4_000).unwrap();
    assert!(log.disk_bytes() > 60_000, "the other entries are too large for a copy");

    for from in [41, 81, 121] {
        fill(&log, from);
        log.shrink(5_000).unwrap();
        assert!(log.disk_bytes() < 40_000, "{}", log.disk_bytes());
    }

    assert_eq!(oldest.len().unwrap(), 0, "an open file keeps its space");
    assert_goes_on(log, dir.path(), 3);
}

/// Regression: while a disk stayed nearly full, each compaction copied all entries again, and all writes waited.
#[test]
fn a_shrink_copies_nothing_if_that_frees_little() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(PLENTY);
    let log = files.open(dir.path(), SMALL).unwrap();
    (1..=3).for_each(|index| write(&log, index).unwrap());
    fill(&log, 1);
    log.shrink(5_000).unwrap();
    log.compact(GroupId(1), RaftIndex(2)).unwrap();

    // Enough for the start of a copy, and for no entry.
    files.set_free_bytes(500);
    log.shrink(5_000).unwrap();
}

/// Regression: after a shrink, the log continued in a prefilled file, which kept its whole size.
#[test]
fn a_shrink_keeps_no_prefilled_file() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(PLENTY);
    let options =
        EngineLogOptions { file_bytes: 8 << 20, purge_bytes: 64 << 20, prefill_bytes: 16 << 20, ..SMALL };
    let log = files.open(dir.path(), options).unwrap();
    write(&log, 1).unwrap();

    log.shrink(5_000).unwrap();

    assert!(log.disk_bytes() < 5 << 20, "{}", log.disk_bytes());
    assert_goes_on(log, dir.path(), 1);
}

#[test]
fn a_kill_after_a_shrink_on_a_full_disk_loses_nothing() {
    for free in (0..6_000).step_by(150) {
        let dir = tempfile::tempdir().unwrap();
        let files = TestFiles::with_free_bytes(PLENTY);
        let log = files.open(dir.path(), SMALL).unwrap();
        (1..=3).for_each(|index| write(&log, index).unwrap());
        fill(&log, 1);
        files.set_free_bytes(free);
        for result in [log.shrink(5_000), log.release_spare()] {
            assert!(matches!(result, Ok(()) | Err(RaftLogError::Full { .. })), "{free} left: {result:?}");
        }

        files.set_free_bytes(PLENTY);
        assert_goes_on(log, dir.path(), 3);
    }
}
