//! Torn tails of the newest file are truncated; synced data never is.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use proptest::prelude::*;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{OpenMode, Position, Storage, read_whole};
use tidelog_testkit::sized;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::test_files::TestFiles;
use super::tests::{SMALL, append, entry, open_engine};
use super::torn_tail::{FileNumber, SummaryMark, unproven, was_synced};
use super::{AbortOnSyncFailure, EngineLog, EngineLogOptions, RaftLog, RaftLogError};

/// All entries fit into one file, so it is the newest.
const ONE_FILE: EngineLogOptions = EngineLogOptions { file_bytes: 1 << 20, purge_bytes: 4 << 20, ..SMALL };

fn open(dir: &Path) -> Result<EngineLog, RaftLogError> {
    EngineLog::open(Arc::new(OsStorage), &dir.join("raft"), ONE_FILE, Arc::new(AbortOnSyncFailure))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let names = OsStorage.list(&dir.join("raft")).unwrap();
    let logs = names.into_iter().filter(|entry| entry.name.ends_with(".raftlog"));
    logs.map(|entry| dir.join("raft").join(entry.name)).collect()
}

fn newest(dir: &Path) -> PathBuf {
    files(dir).into_iter().max().unwrap()
}

fn bytes(path: &Path) -> Vec<u8> {
    read_whole(&OsStorage, path, 1 << 30).unwrap()
}

fn put(path: &Path, bytes: &[u8]) {
    let file = OsStorage.open(path, OpenMode::ReadWrite).unwrap();
    file.truncate(0).unwrap();
    file.write_at(Position(0), &[bytes]).unwrap();
}

fn write(log: &EngineLog, index: u64) {
    let data = format!("entry {index} {}", "x".repeat(200));
    log.write(&[append(1, vec![entry(index, 1, data.as_bytes())])], true).unwrap();
}

fn last(log: &EngineLog) -> u64 {
    log.load(GroupId(1)).unwrap().span.map_or(0, |span| span.last.get())
}

/// Position of an entry's text in the newest file.
fn place_of(dir: &Path, index: u64) -> usize {
    let text = format!("entry {index} ");
    bytes(&newest(dir)).windows(text.len()).position(|window| window == text.as_bytes()).unwrap()
}

/// Regression: a bad block hid the batches which prove that a damaged one was synced. All of them were cut as a torn tail.
#[test]
fn a_damaged_batch_before_a_bad_block_is_not_cut() {
    const BAD_BLOCK: usize = 4096;
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    for index in 1..=30 {
        write(&log, index);
    }

    drop(log);
    let mut damaged = bytes(&newest(dir.path()));
    let end_of_readable_batches = unproven(&damaged[..BAD_BLOCK], FileNumber(1)).end;
    damaged[end_of_readable_batches - 1] ^= 1;
    put(&newest(dir.path()), &damaged);

    let opened = TestFiles::refusing(BAD_BLOCK.try_into().unwrap()).open(dir.path(), ONE_FILE);

    assert!(matches!(opened, Err(RaftLogError::Unreadable(_))), "{:?}", opened.err());
    assert_eq!(bytes(&newest(dir.path())), damaged);
}

/// Regression: a bad block in this file of 8 bytes kept the whole raft log closed.
#[test]
fn an_unreadable_summary_mark_is_replaced() {
    let disk = SimDisk::new(1);
    let storage = disk.storage();
    let dir = Path::new("/raft");
    storage.create_dir(dir).unwrap();
    let old = SummaryMark::of(storage.as_ref(), dir, Some(1)).unwrap();
    disk.spoil(&dir.join("summary-mark"), 0..1).unwrap();

    let new = SummaryMark::of(storage.as_ref(), dir, Some(2)).unwrap();

    assert_ne!(new.0, old.0);
    assert_eq!(SummaryMark::of(storage.as_ref(), dir, None).unwrap().0, new.0);
}

/// Regression: raft-engine truncated its newest file at the first bytes that did not verify. A
/// flipped bit in the middle silently removed all later entries, including acknowledged ones.
#[test]
fn a_flipped_bit_in_the_middle_of_the_newest_file_is_damage_and_nothing_is_cut() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    drop(log);

    let path = newest(dir.path());
    let whole = bytes(&newest(dir.path()));
    for index in [1, 10, 18] {
        // A batch ends with its items. raft-engine checks them when it opens.
        let mut flipped = whole.clone();
        flipped[place_of(dir.path(), index) + 220] ^= 4;
        put(&path, &flipped);
        let error = open(dir.path()).unwrap_err();
        let RaftLogError::Damaged { found, .. } = &error else { panic!("{error}") };
        assert!(found.contains("which was synced"), "{found}");
        assert_eq!(bytes(&path), flipped, "nothing is cut");
        put(&path, &whole);
    }
    assert_eq!(last(&open(dir.path()).unwrap()), 20);
}

/// Regression: a kill during the creation of the first file left it empty. raft-engine restarts
/// such a file in its older format, whose batches have no file number. So no batch counted as
/// evidence, and a flipped bit was treated as a torn tail.
#[test]
fn a_restarted_first_file_is_not_truncated_either() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    put(&newest(dir.path()), &[]);

    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    drop(log);
    let mut flipped = bytes(&newest(dir.path()));
    flipped[place_of(dir.path(), 10) + 220] ^= 4;
    put(&newest(dir.path()), &flipped);
    assert!(matches!(open(dir.path()), Err(RaftLogError::Damaged { .. })));
}

/// Not detectable: the last batch may have been unsynced. docs/design/recovery.md documents this.
#[test]
fn a_flip_in_the_last_batch_is_taken_for_a_torn_tail() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    drop(log);
    let path = newest(dir.path());
    let mut flipped = bytes(&path);
    flipped[place_of(dir.path(), 20) + 220] ^= 4;
    put(&path, &flipped);
    assert_eq!(last(&open(dir.path()).unwrap()), 19);
}

/// Regression: raft-engine truncated the last batch of an older file if its entries did not verify.
/// But that file was synced before the next one was created. Later, such an entry cost the whole raft log.
#[test]
fn nothing_of_an_older_file_is_cut() {
    let dir = tempfile::tempdir().unwrap();
    let log = open_engine(dir.path());
    (1..=200).for_each(|index| write(&log, index));
    drop(log);

    let older = files(dir.path()).into_iter().min().unwrap();
    let mut flipped = bytes(&older);
    let at = flipped.windows(6).rposition(|window| window == b"entry ").unwrap();
    flipped[at + 100] ^= 1;
    put(&older, &flipped);

    for _ in 0..2 {
        let found = open_engine(dir.path()).load(GroupId(1)).unwrap();
        let ((damaged, _), span) = found.damaged.zip(found.span).unwrap();
        assert!(flipped[at..].starts_with(format!("entry {damaged} ").as_bytes()));
        assert_eq!((span.first.get(), span.last.get()), (damaged.get() + 1, 200));
        assert!(bytes(&older).starts_with(&flipped));
    }
}

/// A checkpoint covered the last entry, and a bit of it flipped. It was cut as a torn tail, so the raft log
/// ended before the checkpoint.
#[test]
fn confirmed_entries_are_damaged_and_not_torn() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    log.confirm_entries().unwrap();
    drop(log);

    let mut flipped = bytes(&newest(dir.path()));
    for index in [7, 20] {
        flipped[place_of(dir.path(), index) + 100] ^= 4;
    }
    put(&newest(dir.path()), &flipped);
    let found = open(dir.path()).unwrap().load(GroupId(1)).unwrap();
    assert_eq!((found.damaged.map(|(index, _)| index), found.span), (Some(RaftIndex(20)), None));
}

/// A reused file has old batches after its end. They are signed with another file number.
#[test]
fn old_batches_in_a_recycled_file_prove_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    drop(log);

    let path = newest(dir.path());
    let whole = bytes(&path);
    let number: u64 = path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let again = path.with_file_name(format!("{:016}.raftlog", number + 1));
    let end = place_of(dir.path(), 3) + 100;
    OsStorage.rename(&path, &again).unwrap();

    let mut recycled = whole;
    // A torn new batch, which ends inside the old batch 3.
    recycled[..end].fill(0x5a);
    let was_synced = |number| was_synced(&recycled, FileNumber(number), SummaryMark(None));
    assert!(!was_synced(number + 1));
    assert!(was_synced(number));
}

/// A file system that copies on write needs space for each byte that a start writes again.
#[test]
fn only_the_last_batch_with_entries_or_a_lone_header_is_unproven() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path()).unwrap();
    (1..=20).for_each(|index| write(&log, index));
    drop(log);

    let whole = bytes(&newest(dir.path()));
    let end = unproven(&whole, FileNumber(1));
    assert!((place_of(dir.path(), 19)..place_of(dir.path(), 20)).contains(&end.start), "{end:?}");
    assert_eq!(end.end, whole.len());

    let header = bytes(&dir.path().join("raft/0000000000000001.rewrite"));
    assert!(!header.is_empty());
    assert_eq!(unproven(&header, FileNumber(1)), 0..header.len());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(24, 150)))]

    /// After the last sync follow unsynced compactions and one batch with entries. A power cut may
    /// keep any of their sectors. That must never look like damage, and all synced data must
    /// survive.
    #[test]
    fn a_power_cut_never_looks_like_damage(
        synced in 1..12_u64,
        compactions in 0..4_u64,
        kept in prop::collection::vec(any::<bool>(), 64),
        noise in any::<Option<u8>>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path()).unwrap();
        (1..=synced + 5).for_each(|index| write(&log, index));
        let before = bytes(&newest(dir.path()));
        for index in 0..compactions {
            log.compact(GroupId(1), RaftIndex(2 + index)).unwrap();
        }
        write(&log, synced + 6);
        let path = newest(dir.path());
        drop(log);
        let end = before.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        let mut torn = bytes(&path);
        for (number, sector) in torn.chunks_mut(64).enumerate() {
            let from = number * 64;
            if from >= end && !kept[number % kept.len()] {
                sector.fill(noise.unwrap_or(0));
            }
        }
        put(&path, &torn);
        let opened = open(dir.path());
        prop_assert!(opened.is_ok(), "{:?}", opened.err());
        let last = last(&opened.unwrap());
        prop_assert!((synced + 5..=synced + 6).contains(&last), "{last}");
    }
}
