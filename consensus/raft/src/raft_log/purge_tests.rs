//! Purges: reads at the same time, and files that remain after a kill.

use std::path::Path;
use std::sync::Arc;

use tidelog_engine::storage::Storage;
use tidelog_engine::storage::os::OsStorage;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::test_files::{TestFiles, killed};
use super::tests::{SMALL, append, entry, open_engine};
use super::{GroupWrite, RaftLog, RaftLogError};

/// Writes entries of group 1, and then enough of group 7 that all older files can be deleted.
fn fill(log: &dyn RaftLog) {
    (1..=3).for_each(|index| log.write(&[append(1, vec![entry(index, 1, b"kept")])], true).unwrap());
    fill_seven(log);
}

/// Writes entries of group 7, and keeps only the last one.
fn fill_seven(log: &dyn RaftLog) {
    for index in 1..=100 {
        log.write(&[append(7, vec![entry(index, 1, &[7; 1500])])], true).unwrap();
    }
    log.compact(GroupId(7), RaftIndex(100)).unwrap();
}

/// Numbers of the files with new batches.
fn numbers(dir: &Path) -> Vec<u64> {
    let names = OsStorage.list(&dir.join("raft")).unwrap().into_iter().map(|entry| entry.name);
    let mut numbers: Vec<u64> =
        names.filter_map(|name| name.strip_suffix(".raftlog")?.parse().ok()).collect();
    numbers.sort_unstable();
    numbers
}

fn has_gap(numbers: &[u64]) -> bool {
    numbers.windows(2).any(|pair| pair[0] + 1 != pair[1])
}

/// Regression: entries were read for a lagging follower during a purge. raft-engine had looked up
/// their position, and then the file was gone. This was reported as damage, and a healthy replica
/// halted.
#[test]
fn entries_are_readable_during_a_purge() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(1 << 30);
    let log = Arc::new(files.open(dir.path(), SMALL).unwrap());
    fill(log.as_ref());

    let purging = Arc::clone(&log);
    let before = numbers(dir.path());
    files.before_the_next_read(move || drop(purging.purge().unwrap()));
    let found = log.entries(GroupId(1), RaftIndex(1), RaftIndex(4), u64::MAX).unwrap();
    assert_eq!(found, [1, 2, 3].map(|index| entry(index, 1, b"kept")));
    assert!(numbers(dir.path()).len() < before.len(), "files were given back");
}

/// Regression: a snapshot replaced a group's entries while a purge was moving them. raft-engine
/// found unexpected entries and panicked, which stopped the node.
#[test]
fn clearing_a_group_during_a_purge_does_not_stop_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let files = TestFiles::with_free_bytes(1 << 30);
    let log = Arc::new(files.open(dir.path(), SMALL).unwrap());
    (1..=30).for_each(|index| log.write(&[append(1, vec![entry(index, 1, &[7; 8000])])], true).unwrap());
    fill_seven(log.as_ref());

    let clearing = Arc::clone(&log);
    files.before_the_next_read(move || {
        clearing.write(&[GroupWrite { clear: true, ..GroupWrite::new(GroupId(1)) }], true).unwrap();
        (10..=25)
            .for_each(|index| clearing.write(&[append(1, vec![entry(index, 2, b"new")])], true).unwrap());
    });

    let panicked = log.purge();
    assert!(matches!(panicked, Err(RaftLogError::Io { .. })), "{panicked:?}");
    let assert_new = |log: &dyn RaftLog| {
        let found = log.entries(GroupId(1), RaftIndex(10), RaftIndex(26), u64::MAX).unwrap();
        assert!(found.iter().all(|entry| entry.term == 2), "{found:?}");
        assert_eq!(log.load(GroupId(1)).unwrap().span.unwrap().first, RaftIndex(10));
    };
    assert_new(log.as_ref());
    log.purge().unwrap();
    assert_new(&open_engine(killed(dir.path()).path()));
}

/// Regression: purged files kept their old names for reuse. After a kill they were ignored forever,
/// and each kill left some more.
#[test]
fn a_start_removes_files_purged_before_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_engine(dir.path());
    fill(&log);
    log.purge().unwrap();
    let left = killed(dir.path());
    assert!(has_gap(&numbers(left.path())), "{:?}", numbers(left.path()));
    let log = open_engine(left.path());
    assert!(!has_gap(&numbers(left.path())), "{:?}", numbers(left.path()));
    assert_eq!(log.load(GroupId(1)).unwrap().span.unwrap().last, RaftIndex(3));
}

/// A gap without a purge: the lost file may be found again, and needs the files before it.
#[test]
fn nothing_is_removed_where_a_file_was_lost() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_engine(dir.path());
    (1..=40).for_each(|index| log.write(&[append(1, vec![entry(index, 1, &[7; 1500])])], true).unwrap());
    drop(log);

    let before = numbers(dir.path());
    OsStorage.remove(&dir.path().join("raft").join(format!("{:016}.raftlog", before[2]))).unwrap();
    for _ in 0..2 {
        drop(open_engine(dir.path()));
        assert_eq!(numbers(dir.path())[..2], before[..2]);
    }
}
