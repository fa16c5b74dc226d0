//! What only the operating system's files do.
//!
//! Not here: the behavior that every storage must have (`tidelog-disk-contracts`).

use std::fs::FileTimes;
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::storage::os::OsStorage;
use crate::storage::*;

/// Story: on ext4 with `relatime`, a read changed the access time, which goes through the journal.
#[test]
#[expect(clippy::disallowed_methods, reason = "asks the operating system itself")]
fn a_read_changes_nothing_on_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a");
    std::fs::write(&path, b"abc").unwrap();
    let plain = std::fs::File::open(&path).unwrap();
    plain.set_times(FileTimes::new().set_accessed(UNIX_EPOCH)).unwrap();

    let file = OsStorage.open(&path, OpenMode::Read).unwrap();
    assert_eq!(file.read(Position(1), 2).unwrap(), b"bc");
    assert_eq!(plain.metadata().unwrap().accessed().unwrap(), UNIX_EPOCH);
}

/// Regression: `tidelog up` held the lock briefly to see whether a node ran. A node that started at
/// that moment failed with E0207.
#[test]
fn a_lock_that_is_held_for_a_moment_is_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("lock");
    let is_waited_for = |_| {
        let held = OsStorage.lock(&path).unwrap();
        let holder = std::thread::current();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| {
                holder.unpark();
                OsStorage.lock(&path).map(drop)
            });
            std::thread::park();
            drop(held);
            waiting.join().unwrap().is_ok()
        })
    };
    // A busy machine may keep this thread from dropping the lock in time, but not again and again.
    assert!((0..10).any(is_waited_for));
}

/// Regression: clients needed a certificate, but every user of the machine could read the records
/// from the files.
#[test]
fn other_users_are_kept_out_of_what_is_made() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    let below = dir.path().join("data/logs");
    OsStorage.create_dir(&below).unwrap();
    assert_eq!((mode(&dir.path().join("data")), mode(&below)), (0o700, 0o700));

    let _file = OsStorage.open(&below.join("a"), OpenMode::CreateNew).unwrap();
    replace_file(&OsStorage, &below.join("key"), b"secret").unwrap();
    let _lock = OsStorage.lock(&below.join("lock")).unwrap();
    for name in ["a", "key", "lock"] {
        assert_eq!(mode(&below.join(name)), 0o600, "{name}");
    }
}

/// The facts are put together from the fields of `statx`. A wrong one would hide that a file of the raft log was replaced or cut,
/// or that a volume is not mounted.
#[test]
fn the_facts_of_a_file_a_directory_and_a_link_are_those_of_the_standard_library() {
    use std::os::unix::fs::{MetadataExt as _, symlink};
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    let link = dir.path().join("link");
    let file = OsStorage.open(&path, OpenMode::CreateNew).unwrap();
    file.write_at(Position(1 << 20), &[b"after a hole"]).unwrap();
    file.sync().unwrap();
    symlink(&path, &link).unwrap();

    for path in [&path, dir.path(), &link] {
        let facts = OsStorage.facts(path).unwrap();
        let known = path.metadata().unwrap();
        assert_eq!(
            (facts.device, facts.inode, facts.len, facts.disk_bytes),
            (known.dev(), known.ino(), known.len(), known.blocks() * 512),
            "{}",
            path.display()
        );
    }
}
