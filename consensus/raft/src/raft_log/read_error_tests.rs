//! Read errors of the disk while the raft log opens.

use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::{OpenMode, Storage};
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::test_files::TestFiles;
use super::tests::{SMALL, append, entry, open_engine};
use super::{RaftLog, RaftLogError};

/// Regression: the disk failed to read a sector of the newest file at a start. raft-engine treated
/// this as a torn tail, and truncated the file there. Synced and acknowledged entries were lost,
/// and the replica ran without them.
#[test]
fn a_file_that_cannot_be_read_is_not_cut() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_engine(dir.path());
    for index in 1..=6 {
        log.write(&[append(1, vec![entry(index, 1, &[7; 1000])])], true).unwrap();
    }

    drop(log);
    let raft = dir.path().join("raft");
    let sizes = || -> Vec<(String, u64)> {
        let names = OsStorage.list(&raft).unwrap().into_iter().map(|found| found.name);
        let size = |name: &String| OsStorage.open(&raft.join(name), OpenMode::Read).unwrap().len().unwrap();
        names.map(|name| (name.clone(), size(&name))).collect()
    };
    let before = sizes();

    for from in [300, 2_500, 5_900] {
        let opened = TestFiles::refusing(from).open(dir.path(), SMALL);
        assert!(
            matches!(opened, Err(RaftLogError::Unreadable(_))),
            "refused from {from} on: {:?}",
            opened.err()
        );
        assert_eq!(sizes(), before, "refused from {from} on");
    }
    assert_eq!(open_engine(dir.path()).load(GroupId(1)).unwrap().span.unwrap().last, RaftIndex(6));
}
