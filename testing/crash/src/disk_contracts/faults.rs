//! The contracts of a disk with faults. Each ends its faults, except for bad blocks.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::storage::{File, OpenMode, Position, WHOLE_FILE, read_whole, replace_file, write_again};
use tidelog_wire::lengths::{narrow, wide};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::disks::{Disk, Event, REFUSED_TEXT};

const BLOCK: u64 = 4 << 10;
const MIB: u64 = 1 << 20;
const EIO: Option<i32> = Some(5);

/// Each gets an empty directory, whose name is durable.
type Contract = fn(&dyn Disk, &Path);

pub(crate) const CONTRACTS: &[(&str, Contract)] = named![
    a_power_cut_keeps_synced_bytes_and_lengths,
    a_power_cut_keeps_synced_names,
    the_bytes_of_a_failed_sync_are_readable_but_no_later_sync_writes_them,
    the_bytes_of_a_failed_sync_become_durable_if_they_are_written_again,
    a_bad_block_is_unreadable_as_a_whole_and_distant_blocks_are_not,
    only_a_write_of_the_whole_bad_block_succeeds,
    a_file_continues_only_after_a_cut_before_its_bad_block,
    a_write_that_fills_the_disk_leaves_its_first_part,
    a_change_on_a_full_disk_succeeds_or_reports_that_it_is_full,
    a_removed_file_frees_its_space_when_it_is_closed,
    a_read_only_disk_serves_reads_and_refuses_changes,
];

/// Bytes that no file system can compress, and that differ for each path.
fn noise(path: &Path, len: u64) -> Vec<u8> {
    let name = path.as_os_str().as_encoded_bytes();
    (0..len.div_ceil(8))
        .flat_map(|word| xxh3_64_with_seed(name, word).to_le_bytes())
        .take(narrow(len))
        .collect()
}

/// Creates a durable file of `len` bytes of [`noise`].
fn create(disk: &dyn Disk, path: &Path, len: u64) -> Arc<dyn File> {
    replace_file(disk.storage(), path, &noise(path, len)).unwrap();
    disk.storage().open(path, OpenMode::ReadWrite).unwrap()
}

fn content(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    read_whole(disk.storage(), path, u64::MAX).unwrap()
}

fn names(disk: &dyn Disk, dir: &Path) -> Vec<String> {
    disk.storage().list(dir).unwrap().into_iter().map(|entry| entry.name).collect()
}

fn error_number<T>(result: io::Result<T>) -> Option<i32> {
    result.err()?.raw_os_error()
}

fn error_kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

fn a_power_cut_keeps_synced_bytes_and_lengths(disk: &dyn Disk, dir: &Path) {
    let grown = dir.join("grown");
    let cut = dir.join("cut");
    let file = create(disk, &cut, 9_000);
    file.truncate(5_000).unwrap();
    file.sync().unwrap();
    drop(file);

    let file = create(disk, &grown, 100);
    file.write_at(Position(50), &[&[7; 9_000]]).unwrap();
    file.sync().unwrap();
    // It shares a block with synced bytes.
    file.write_at(Position(9_050), &[b"unsynced"]).unwrap();
    drop(file);

    disk.cause(Event::PowerCut);

    assert!(content(disk, &cut) == noise(&cut, 5_000));
    assert!(content(disk, &grown).starts_with(&[noise(&grown, 50), vec![7; 9_000]].concat()));
}

fn a_power_cut_keeps_synced_names(disk: &dyn Disk, dir: &Path) {
    let storage = disk.storage();
    let below = dir.join("below");
    for name in ["moved", "removed", "replaced"] {
        create(disk, &dir.join(name), 10);
    }

    storage.create_dir(&below).unwrap();
    storage.rename(&dir.join("moved"), &below.join("arrived")).unwrap();
    storage.remove(&dir.join("removed")).unwrap();
    storage.sync_dir(&below).unwrap();
    replace_file(storage, &dir.join("replaced"), b"new").unwrap();

    disk.cause(Event::PowerCut);

    assert_eq!(names(disk, dir), ["below", "replaced"]);
    assert_eq!(content(disk, &below.join("arrived")), noise(&dir.join("moved"), 10));
    assert_eq!(content(disk, &dir.join("replaced")), b"new");
}

/// Leaves a file with one durable block, and three more whose sync has failed. Returns what was written.
fn fail_a_sync(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let file = create(disk, path, BLOCK);
    let refused = REFUSED_TEXT.repeat(narrow(3 * BLOCK) / REFUSED_TEXT.len()).into_bytes();
    disk.cause(Event::WritesFail { text: REFUSED_TEXT });
    file.write_at(Position(BLOCK), &[&refused]).unwrap();
    assert_eq!(error_number(file.sync()), EIO);
    drop(file);
    disk.cause(Event::Healed);
    [noise(path, BLOCK), refused].concat()
}

fn the_bytes_of_a_failed_sync_are_readable_but_no_later_sync_writes_them(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("a");
    let written = fail_a_sync(disk, &path);
    assert!(content(disk, &path) == written);
    disk.storage().open(&path, OpenMode::ReadWrite).unwrap().sync().unwrap();

    disk.cause(Event::PowerCut);

    // XFS also loses the length.
    let left = content(disk, &path);
    assert!(left.starts_with(&noise(&path, BLOCK)));
    assert!(left[narrow(BLOCK)..].iter().all(|byte| *byte == 0));
}

fn the_bytes_of_a_failed_sync_become_durable_if_they_are_written_again(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("a");
    let written = fail_a_sync(disk, &path);
    let file = disk.storage().open(&path, OpenMode::ReadWrite).unwrap();
    write_again(file.as_ref(), 0..wide(written.len())).unwrap();
    file.sync().unwrap();
    drop(file);

    disk.cause(Event::PowerCut);

    assert!(content(disk, &path) == written);
}

/// Where the bad block of [`with_bad_block`] begins.
const BAD: u64 = 3 * MIB;

/// Creates a file of 6 MiB with a bad block in its middle.
fn with_bad_block(disk: &dyn Disk, dir: &Path) -> Arc<dyn File> {
    let path = dir.join("a");
    let file = create(disk, &path, 2 * BAD);
    disk.cause(Event::BadBlock { path: &path, position: BAD + 100 });
    file.drop_cached(WHOLE_FILE);
    file
}

/// The page cache may read up to 2 MiB as a unit. So the blocks near a bad one may fail with it.
fn a_bad_block_is_unreadable_as_a_whole_and_distant_blocks_are_not(disk: &dyn Disk, dir: &Path) {
    let file = with_bad_block(disk, dir);
    let whole = noise(&dir.join("a"), 2 * BAD);
    for (position, len) in [(BAD, 1), (BAD + BLOCK - 1, 1), (0, 2 * BAD)] {
        assert_eq!(error_number(file.read(Position(position), narrow(len))), EIO, "at {position}");
    }
    for position in [0, 4 * MIB] {
        let read = file.read(Position(position), narrow(2 * MIB)).unwrap();
        assert!(whole[narrow(position)..].starts_with(&read), "at {position}");
    }
}

fn only_a_write_of_the_whole_bad_block_succeeds(disk: &dyn Disk, dir: &Path) {
    let file = with_bad_block(disk, dir);
    let block = vec![7; narrow(BLOCK)];
    assert_eq!(error_number(file.write_at(Position(BAD), &[&block[1..]])), EIO);
    assert_eq!(error_number(file.write_at(Position(BAD + 1), &[&block[1..]])), EIO);

    file.write_at(Position(BAD), &[&block]).unwrap();
    file.sync().unwrap();

    file.drop_cached(WHOLE_FILE);
    assert!(file.read(Position(BAD), block.len()).unwrap() == block);
}

fn a_file_continues_only_after_a_cut_before_its_bad_block(disk: &dyn Disk, dir: &Path) {
    let file = with_bad_block(disk, dir);
    let continue_at = |end| file.truncate(end).and_then(|()| file.write_at(Position(end), &[b"more"]));
    // ext4 and XFS refuse the cut, and btrfs refuses the write.
    assert_eq!(error_number(continue_at(BAD + 100)), EIO);

    continue_at(BAD).unwrap();
    file.sync().unwrap();

    file.drop_cached(WHOLE_FILE);
    assert_eq!(file.read(Position(BAD), 4).unwrap(), b"more");
}

/// Fills the disk up to its last block with a write to a new file, which it returns.
fn exhaust(disk: &dyn Disk, path: &Path) -> Arc<dyn File> {
    let file = create(disk, path, 0);
    disk.cause(Event::Filled { free_bytes: 16 * MIB });
    assert_eq!(
        error_kind(file.write_at(Position::ZERO, &[&noise(path, 64 * MIB)])),
        Some(ErrorKind::StorageFull)
    );
    file
}

fn a_write_that_fills_the_disk_leaves_its_first_part(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("a");
    let file = exhaust(disk, &path);
    let len = file.len().unwrap();
    assert!(len > 0);
    file.sync().unwrap();
    drop(file);

    disk.cause(Event::PowerCut);

    assert!(content(disk, &path) == noise(&path, len));
    disk.cause(Event::Healed);
}

/// ext4 refuses the directory, and btrfs refuses the overwrite. Cuts and removals always work.
fn a_change_on_a_full_disk_succeeds_or_reports_that_it_is_full(disk: &dyn Disk, dir: &Path) {
    let storage = disk.storage();
    let path = dir.join("a");
    let file = create(disk, &path, MIB);
    create(disk, &dir.join("old"), 10);
    exhaust(disk, &dir.join("filler"));

    let is_done = |result: io::Result<()>| {
        let kind = error_kind(result);
        assert!(matches!(kind, None | Some(ErrorKind::StorageFull)), "{kind:?}");
        kind.is_none()
    };
    let exists = |name| storage.facts(&dir.join(name)).is_ok();

    assert_eq!(is_done(storage.open(&dir.join("file"), OpenMode::CreateNew).map(drop)), exists("file"));
    assert_eq!(is_done(storage.create_dir(&dir.join("dir"))), exists("dir"));
    assert_eq!(is_done(storage.rename(&dir.join("old"), &dir.join("new"))), exists("new"));
    assert_ne!(exists("old"), exists("new"));
    is_done(file.write_at(Position::ZERO, &[&noise(&path, MIB)]));

    // The write reports a lack of space, not its sync.
    file.sync().unwrap();
    assert!(content(disk, &path) == noise(&path, MIB));

    file.truncate(BLOCK).unwrap();
    storage.remove(&dir.join("filler")).unwrap();
    storage.sync_dir(dir).unwrap();
    drop(file);
    disk.cause(Event::Healed);
}

fn a_removed_file_frees_its_space_when_it_is_closed(disk: &dyn Disk, dir: &Path) {
    let reserve = create(disk, &dir.join("reserve"), 16 * MIB);
    let file = exhaust(disk, &dir.join("a"));
    let end = Position(file.len().unwrap());
    let more = noise(dir, 8 * MIB);
    disk.storage().remove(&dir.join("reserve")).unwrap();
    assert_eq!(error_kind(file.write_at(end, &[&more])), Some(ErrorKind::StorageFull));

    drop(reserve);

    file.write_at(end, &[&more]).unwrap();
    file.sync().unwrap();
    drop(file);
    disk.cause(Event::Healed);
}

fn a_read_only_disk_serves_reads_and_refuses_changes(disk: &dyn Disk, dir: &Path) {
    let storage = disk.storage();
    let path = dir.join("a");
    let new = dir.join("new");
    create(disk, &path, 10);

    disk.cause(Event::ReadOnly);

    let changes = [
        storage.open(&path, OpenMode::ReadWrite).map(drop),
        storage.open(&new, OpenMode::CreateNew).map(drop),
        storage.lock(&path).map(drop),
        storage.create_dir(&new),
        storage.rename(&path, &new),
        storage.remove(&path),
    ];

    assert_eq!(changes.map(error_kind), [Some(ErrorKind::ReadOnlyFilesystem); 6]);
    assert_eq!(content(disk, &path), noise(&path, 10));
    assert_eq!(names(disk, dir), ["a"]);
    disk.cause(Event::Healed);
}
