//! The order in which threads get their turn to write.

#![expect(clippy::disallowed_methods, reason = "only /proc shows that a thread waits for a lock")]

use std::path::Path;
use std::sync::OnceLock;
use std::{fs, thread};

use tidelog_testkit::eventually;
use tidelog_wire::ids::{GroupId, RaftIndex};

use crate::raft_log::RaftLog as _;
use crate::raft_log::test_files::TestFiles;
use crate::raft_log::tests::{SMALL, append, entry};

/// `thread` is a path below `/proc`.
fn is_asleep(thread: &Path) -> bool {
    let status = fs::read_to_string(Path::new("/proc").join(thread).join("status")).unwrap();
    status.contains("State:\tS")
}

/// Regression: the `Mutex` of parking_lot 0.13 no longer hands itself to a thread that has waited for long (see its
/// changelog). A writer that holds its turn during each sync could then keep the checkpointer waiting without a limit.
#[test]
fn a_waiting_compaction_comes_before_the_next_write() {
    let dir = tempfile::tempdir().unwrap();
    let log = TestFiles::with_free_bytes(1 << 30).open(dir.path(), SMALL).unwrap();
    for index in 1..=20 {
        log.write(&[append(1, vec![entry(index, 1, b"entry")])], true).unwrap();
    }

    for first_kept in (2..=20).map(RaftIndex) {
        let checkpointer = OnceLock::new();
        thread::scope(|scope| {
            let write = log.turn();
            scope.spawn(|| {
                checkpointer.set(fs::read_link("/proc/thread-self").unwrap()).unwrap();
                log.compact(GroupId(1), first_kept).unwrap();
            });
            eventually("the compaction waits", || checkpointer.get().is_some_and(|thread| is_asleep(thread)));
            drop(write);

            let _next_write = log.turn();
            assert_eq!(log.span(GroupId(1)).unwrap().first, first_kept);
        });
    }
}
