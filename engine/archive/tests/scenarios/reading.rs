//! Old records are read directly from the archive, and are the same as on the disk of a node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, ArchiveReader, MemoryObjects, Objects as _, PIECE_BYTES};
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_engine::storage::{Position, Storage as _};
use tidelog_wire::ids::{LeaderEpoch, Offset, TimestampMs};

use crate::races::{Task, interleaved};
use crate::store::TestStore;
use crate::world::{ARCHIVE, LARGE, LOG, Load, Node, SMALL, now};

/// Three sealed segments with two pieces each.
const LONG: Load = Load { batches: 30, ..LARGE };

/// Two sealed segments with two pieces and hundreds of batches each.
const MANY: Load = Load { batches: 1_000, record_bytes: 10_000, ..LARGE };

/// An archive with all sealed segments of a node, and a reader of it.
struct World {
    node: Node,
    objects: MemoryObjects,
    store: Arc<TestStore>,
    archive: Archive,
    disk: SimDisk,
    reader: ArchiveReader,
    end: Offset,
    downloaded: Arc<AtomicU64>,
}

impl World {
    fn new(load: Load, cached_pieces: u64) -> Self {
        let objects = MemoryObjects::new();
        let store = Arc::new(TestStore::healthy(&objects));
        Self::with(load, cached_pieces, objects, store)
    }

    fn with(load: Load, cached_pieces: u64, objects: MemoryObjects, store: Arc<TestStore>) -> Self {
        Self::of(Node::new(load), cached_pieces, objects, store)
    }

    fn of(node: Node, cached_pieces: u64, objects: MemoryObjects, store: Arc<TestStore>) -> Self {
        let plain = Archive::new(Arc::new(objects.clone()), ARCHIVE);
        for file in node.sealed() {
            now(node.upload(&plain, &file)).unwrap();
        }

        let (archive, downloaded) = counted(&store);
        let disk = SimDisk::new(3);
        let reader = reader(&archive, &disk, cached_pieces);
        let end = node.sealed().last().unwrap().end;
        Self { node, objects, store, archive, disk, reader, end, downloaded }
    }

    /// Bytes that were downloaded since the last call.
    fn take_downloaded(&self) -> u64 {
        self.downloaded.swap(0, Ordering::Relaxed)
    }

    /// Requests for pieces or their ranges since the last call.
    fn pieces_read(&self) -> usize {
        self.store.take_read().iter().filter(|name| name.contains("/pieces/")).count()
    }

    /// The single file in the cache.
    fn cached(&self) -> PathBuf {
        let files = self.disk.files();
        assert_eq!(files.len(), 1);
        files[0].clone()
    }
}

/// The archive in `store`, and the bytes that it has downloaded.
pub(crate) fn counted(store: &Arc<TestStore>) -> (Archive, Arc<AtomicU64>) {
    let downloaded = Arc::new(AtomicU64::new(0));
    let sum = Arc::clone(&downloaded);
    let archive = Archive::new(store.clone(), ARCHIVE).counting(move |bytes| {
        sum.fetch_add(bytes, Ordering::Relaxed);
    });
    (archive, downloaded)
}

pub(crate) fn reader(archive: &Archive, disk: &SimDisk, cached_pieces: u64) -> ArchiveReader {
    let dir = Path::new("/data/cache").to_path_buf();
    ArchiveReader::new(archive.clone(), disk.storage(), dir, cached_pieces * PIECE_BYTES).unwrap()
}

fn first_piece(objects: &MemoryObjects) -> String {
    now(objects.list(&format!("{ARCHIVE}/pieces/"))).unwrap().remove(0).name
}

fn always(operation: Operation, failure: Failure) -> Fault {
    Fault { lasting: Recurrence::Always, ..Fault::next(operation, failure) }
}

/// All batches up to `end`, from the disk of the node.
fn on_disk(node: &Node, end: Offset) -> Vec<Bytes> {
    let reader = node.reader();
    let mut at = Offset::ZERO;
    let mut all = Vec::new();
    while at < end {
        let read = reader.read(at, 1).unwrap();
        all.extend(read.batches);
        at = read.next;
    }
    all
}

#[test]
fn a_log_is_read_in_order_and_each_byte_is_downloaded_once() {
    for bytes_max in [1, 3_000_000, usize::MAX] {
        let world = World::new(LONG, 4);
        let mut at = Offset::ZERO;
        let mut all = Vec::new();
        while at < world.end {
            let read = now(world.reader.read(LOG, at, bytes_max)).unwrap();
            assert!(!read.batches.is_empty() && read.next > at);
            all.extend(read.batches);
            at = read.next;
            let cached: u64 = world.disk.files().iter().map(|path| world.disk.facts(path).unwrap().len).sum();
            assert!(cached <= 4 * PIECE_BYTES, "{cached} bytes are cached");
        }

        assert!(all == on_disk(&world.node, world.end));
        let stored: u64 = world.node.sealed().iter().map(|file| file.len).sum();
        assert!(world.take_downloaded() < stored + 4_000, "the rest are manifests");
        assert!(now(world.reader.read(LOG, at, bytes_max)).unwrap().batches.is_empty());
    }
}

/// Regression: a lookup of the largest time of a partition ignored records that only the archive has.
#[test]
fn any_offset_and_any_time_give_the_same_as_on_the_disk() {
    let world = World::new(Load { batches: 400, ..SMALL }, 100);
    let local = world.node.reader();
    for offset in (0..world.end.get()).rev().map(Offset) {
        let read = now(world.reader.read(LOG, offset, 1)).unwrap();
        let expected = local.read(offset, 1).unwrap();
        assert_eq!((read.batches, read.next), (expected.batches, expected.next), "{offset}");
    }

    for time in (-5..4_100).step_by(5).map(TimestampMs) {
        let expected = local.offset_at_time(time).unwrap();
        let found = now(world.reader.offset_at_time(LOG, Offset::ZERO..world.end, time)).unwrap();
        assert_eq!(found, expected.filter(|(offset, _)| *offset < world.end), "{time}");
    }

    let at_time =
        |time| now(world.reader.offset_at_time(LOG, Offset::ZERO..world.end, TimestampMs(time))).unwrap();
    let newest = (0..4_100).rev().find_map(at_time);
    assert_eq!(
        (now(world.reader.newest_record(LOG, Offset::ZERO..world.end)).unwrap(), newest.is_some()),
        (newest, true)
    );
}

/// Story: after a trim, a lookup in the archive found a deleted record, and answered with the log start and the
/// time of that record. The search for the largest time ignored the rest of the trimmed segment.
#[test]
fn after_any_trim_a_lookup_by_time_finds_the_first_record_that_is_left() {
    // Times rise and fall within batches and segments, some repeat, and the largest ones come early.
    let times: Vec<i64> = (0..150).map(|offset| (offset * 37 % 23) * 100 - offset / 4 * 45).collect();
    let mut node = Node::empty(Load { segment_bytes: 24 << 10, ..SMALL });
    for (number, times) in (1..).zip(times.chunks(3)) {
        node.append_at(number, times);
    }

    let objects = MemoryObjects::new();
    let mut world = World::of(node, 100, objects.clone(), Arc::new(TestStore::healthy(&objects)));
    assert!(world.node.sealed().len() > 2);

    let records: Vec<_> =
        (0..world.end.get()).map(Offset).zip(times.iter().copied().map(TimestampMs)).collect();
    for (trimmed, start) in (0..world.end.get()).map(Offset).enumerate() {
        world.node.trim(start);
        let first_at = |time| records[trimmed..].iter().copied().find(|(_, own)| *own >= time);
        for time in (-1_800..2_400).step_by(300).map(TimestampMs) {
            let archived = now(world.reader.offset_at_time(LOG, start..world.end, time)).unwrap();
            let local =
                world.node.reader().offset_at_time(time).unwrap().filter(|(offset, _)| *offset < world.end);
            assert_eq!((archived, local), (first_at(time), first_at(time)), "{time} from {start}");
        }

        let largest = records[trimmed..].iter().map(|(_, time)| *time).max().unwrap();
        let newest = now(world.reader.newest_record(LOG, start..world.end)).unwrap();
        assert_eq!(newest, first_at(largest), "from {start}");
    }
}

/// Story: the store had lost the oldest segment. A lookup answered with a later record, as if none were missing.
#[test]
fn a_lookup_by_time_fails_if_the_archive_lacks_records_of_the_log() {
    let world = World::new(SMALL, 100);
    let oldest = now(world.archive.segments(LOG)).unwrap()[0];
    now(world.archive.remove(&oldest)).unwrap();
    let first = |start| now(world.reader.offset_at_time(LOG, start..world.end, TimestampMs(0)));
    assert!(matches!(first(Offset::ZERO), Err(ArchiveError::NotArchived { .. })));
    assert_eq!(first(oldest.end).unwrap().unwrap().0, oldest.end);
}

/// Story: the store lost one segment that the node no longer had. Consumers could read no older record either.
#[test]
fn a_lost_segment_costs_readers_only_its_own_records() {
    for lost in [1, 3] {
        let mut world = World::new(Load { batches: 120, ..SMALL }, 100);
        let segments = now(world.archive.segments(LOG)).unwrap();
        let gap = segments[lost].base..segments[lost].end;
        let local = segments[4].base;
        let on_node = |from| world.node.reader().read(Offset(from), 1).unwrap().batches;
        let expected: Vec<_> = (0..local.get()).map(on_node).collect();
        world.node.trim(local);
        now(world.archive.remove(&segments[lost])).unwrap();

        let reader = world.reader.before(&world.node.reader()).unwrap();
        for (from, expected) in (0..).map(Offset).zip(expected) {
            let read = now(reader.read(LOG, from, 1));
            if gap.contains(&from) {
                assert!(
                    matches!(read, Err(ArchiveError::Lost { start, end, .. }) if (start..end) == gap),
                    "{read:?}"
                );
            } else {
                assert_eq!(read.unwrap().batches, expected);
            }
        }

        let at = |time| now(reader.offset_at_time(LOG, Offset::ZERO..local, TimestampMs(time)));
        assert_eq!(at(10).unwrap(), Some((Offset(2), TimestampMs(10))));
        assert!(matches!(at(i64::MAX), Err(ArchiveError::Lost { .. })), "the result may be in the gap");
    }
}

/// Story: a recovery discarded the second segment, and the store lost the two that followed it in the new history. No
/// chain tells the first segment from the discarded one. Restored records have no leader epoch that would.
#[test]
fn only_segments_with_the_leader_epoch_of_the_log_are_read_before_a_gap() {
    for (epoch, is_proven) in [(1, true), (0, false)] {
        let [mut old, mut new] = [(); 2].map(|()| Node::empty(SMALL));
        old.epoch = LeaderEpoch(epoch);
        new.epoch = LeaderEpoch(epoch);
        old.append(0..SMALL.batches, SMALL, 0);

        let common = old.sealed()[0].end;
        new.append(0..common.get() / 2, SMALL, 0);
        new.epoch = LeaderEpoch(1_001);
        new.append(common.get() / 2..120, SMALL, 7);

        let objects = MemoryObjects::new();
        let world = World::of(old, 100, objects.clone(), Arc::new(TestStore::healthy(&objects)));
        let local = new.sealed().last().unwrap().base;
        assert!(local > world.end);
        new.trim(local);

        let reader = world.reader.before(&new.reader()).unwrap();
        assert_eq!(now(reader.read(LOG, Offset::ZERO, 1)).is_ok(), is_proven);
        assert!(now(reader.read(LOG, common, 1)).is_err(), "a discarded record");
    }
}

/// Many consumers begin at the same old offset. Some of them give up.
#[test]
fn readers_of_the_same_offset_share_their_downloads() {
    let objects = MemoryObjects::new();
    let store = Arc::new(TestStore::yielding(&objects));
    let world = World::with(LARGE, 4, objects, store);
    let alone: Task<'_, _> = Box::pin(world.reader.read(LOG, Offset(3), 1));
    interleaved(0, vec![alone]).remove(0).unwrap();

    let needed = world.pieces_read();
    for seed in 0..20 {
        let reader = reader(&world.archive, &world.disk, 4);
        world.pieces_read();
        // One reader begins and gives up later.
        let mut given_up = Some(Box::pin(reader.read(LOG, Offset(3), 1)));
        for _ in 0..seed % 6 {
            let mut context = Context::from_waker(Waker::noop());
            given_up = given_up.take_if(|read| read.as_mut().poll(&mut context).is_pending());
        }

        let mut tasks: Vec<Task<'_, _>> = Vec::new();
        for _ in 0..10 {
            tasks.push(Box::pin(reader.read(LOG, Offset(3), 1)));
        }

        tasks.push(Box::pin(async {
            drop(given_up);
            reader.read(LOG, Offset(3), 1).await
        }));

        let results = interleaved(seed, tasks);
        let first = results[0].as_ref().unwrap();
        assert!(results.iter().all(|read| read.as_ref().unwrap() == first));
        assert!(world.pieces_read() <= needed + 1, "a repeated read also downloads ahead");
    }
}

#[test]
fn a_sequential_reader_finds_its_next_batches_in_the_cache() {
    let world = World::new(MANY, 4);
    let mut at = now(world.reader.read(LOG, Offset::ZERO, 1 << 20)).unwrap().next;
    while at < world.end {
        now(world.reader.cache_only().read(LOG, at, 1)).unwrap();
        at = now(world.reader.read(LOG, at, 1 << 20)).unwrap().next;
    }
}

/// Regression: a lookup by time downloaded 8 MiB for the index, and 8 MiB for one record. That was the whole segment, for each
/// partition of the request.
#[test]
fn a_lookup_by_time_downloads_only_an_index_and_the_frames_behind_one_entry() {
    let world = World::new(MANY, 4);
    let found = now(world.reader.offset_at_time(LOG, Offset::ZERO..world.end, TimestampMs(6_000))).unwrap();
    assert_eq!(found, Some((Offset(1_200), TimestampMs(6_000))));
    let downloaded = world.take_downloaded();
    assert!(downloaded < 400 << 10, "{downloaded} bytes");

    let newest = now(world.reader.newest_record(LOG, Offset::ZERO..world.end)).unwrap();
    assert_eq!(newest.unwrap().0, Offset(world.end.get() - 2));
    let downloaded = world.take_downloaded();
    assert!(downloaded < 400 << 10, "{downloaded} bytes");
}

#[test]
fn a_range_that_arrives_damaged_is_replaced_by_its_whole_piece() {
    let world = World::new(LARGE, 4);
    world.store.damages_ranges.store(true, Ordering::Relaxed);
    let expected = world.node.reader().read(Offset::ZERO, 1).unwrap().batches;
    assert!(now(world.reader.read(LOG, Offset::ZERO, 1)).unwrap().batches == expected);
    assert!(now(world.reader.cache_only().read(LOG, Offset::ZERO, 1)).unwrap().batches == expected);
}

#[test]
fn a_range_of_a_changed_or_truncated_piece_is_never_returned() {
    let changes: [fn(&mut Vec<u8>); 2] = [|piece| piece[700_000] ^= 1, |piece| piece.truncate(700_000)];
    for change in changes {
        let world = World::new(LARGE, 4);
        let name = first_piece(&world.objects);
        let mut piece = now(world.objects.get(&name, PIECE_BYTES)).unwrap().to_vec();
        change(&mut piece);
        now(world.objects.put(&name, piece.into())).unwrap();
        let error = now(world.reader.read(LOG, Offset::ZERO, 1)).unwrap_err();
        assert!(matches!(error, ArchiveError::Damaged { .. }), "{error}");
    }
}

/// Regression: a search took zeros for the end of the segment, and believed a largest time that no checksum had covered.
/// So a consumer began at a later record.
#[test]
fn a_lookup_by_time_does_not_pass_a_damaged_batch() {
    const FRAME_HEADER_BYTES: usize = 48;
    const MAX_TIMESTAMP: std::ops::Range<usize> = 35..43;
    let changes: [fn(&mut [u8]); 2] = [
        |frame| frame[..FRAME_HEADER_BYTES].fill(0),
        |frame| frame[FRAME_HEADER_BYTES..][MAX_TIMESTAMP].fill(0),
    ];

    for change in changes {
        let world = World::new(Load { batches: 400, segment_bytes: 128 << 10, ..SMALL }, 4);
        let batch = world.node.reader().read(Offset(10), 1).unwrap().batches.remove(0);
        let name = first_piece(&world.objects);
        let mut piece = now(world.objects.get(&name, PIECE_BYTES)).unwrap().to_vec();
        let position = piece.windows(batch.len()).position(|bytes| bytes == batch).unwrap();
        change(&mut piece[position - FRAME_HEADER_BYTES..]);
        now(world.objects.put(&name, piece.into())).unwrap();

        let found = now(world.reader.offset_at_time(LOG, Offset::ZERO..world.end, TimestampMs(50)));
        assert!(matches!(found, Err(ArchiveError::Damaged { .. })), "{found:?}");
    }
}

/// An unsafe recovery has discarded records, and somebody copies their piece over that of the new history. Its frames have
/// the right positions, offsets and checksums, and their chains continue the common start.
#[test]
fn a_range_of_a_piece_of_another_history_is_never_returned() {
    let [discarded, mut world] = [(1, 0), (1_001, 7)].map(|(epoch, delay)| {
        let mut node = Node::empty(LARGE);
        node.append(0..1, LARGE, 0);
        node.epoch = LeaderEpoch(epoch);
        node.append(1..LARGE.batches, LARGE, delay);
        let objects = MemoryObjects::new();
        World::of(node, 4, objects.clone(), Arc::new(TestStore::healthy(&objects)))
    });

    let piece = now(discarded.objects.get(&first_piece(&discarded.objects), PIECE_BYTES)).unwrap();
    now(world.objects.put(&first_piece(&world.objects), piece)).unwrap();
    world.node.trim(world.end);
    let reader = world.reader.before(&world.node.reader()).unwrap();

    assert_eq!(now(reader.read(LOG, Offset::ZERO, 1)).unwrap().next, Offset(2), "both histories have it");
    let read = now(reader.read(LOG, Offset(2), 1)).map(|read| read.next);
    assert!(matches!(read, Err(ArchiveError::Damaged { .. })), "{read:?}");
    let found = now(reader.offset_at_time(LOG, Offset::ZERO..world.end, TimestampMs(30)));
    assert!(matches!(found, Err(ArchiveError::Damaged { .. })), "{found:?}");
}

#[test]
fn a_damaged_cached_piece_is_fetched_again() {
    let world = World::new(SMALL, 4);
    let last = Offset(3);
    let intact = now(world.reader.read(LOG, last, 1)).unwrap();
    for position in [300, 700, 1_500] {
        world.disk.flip_bit(&world.cached(), Position(position), 2).unwrap();
    }
    assert_eq!(now(world.reader.read(LOG, last, 1)).unwrap(), intact);
    world.disk.inject(always(Operation::Read, Failure::Io));
    assert_eq!(now(world.reader.read(LOG, last, 1)).unwrap(), intact);
}

/// A full disk makes reads slower, not impossible.
#[test]
fn reads_work_without_a_cache() {
    let world = World::new(SMALL, 4);
    world.disk.inject(always(Operation::Write, Failure::NoSpace));
    let expected = world.node.reader().read(Offset(5), 1).unwrap().batches;
    assert_eq!(now(world.reader.read(LOG, Offset(5), 1)).unwrap().batches, expected);
    assert!(world.disk.files().is_empty());
    let none = reader(&world.archive, &world.disk, 0);
    assert_eq!(now(none.read(LOG, Offset(5), 1)).unwrap().batches, expected);
}

#[test]
fn a_restart_empties_the_cache() {
    let world = World::new(SMALL, 4);
    now(world.reader.read(LOG, Offset(5), 1)).unwrap();
    assert!(!world.disk.files().is_empty());
    reader(&world.archive, &world.disk, 4);
    assert!(world.disk.files().is_empty());
}

#[test]
fn a_read_works_again_after_the_store_was_unavailable() {
    for operations in 0.. {
        let world = World::new(LONG, 4);
        world.store.die_after(operations);
        let failed = now(world.reader.read(LOG, Offset(9), 1));
        world.store.die_after(usize::MAX - 1);

        let read = now(world.reader.read(LOG, Offset(9), 1)).unwrap();
        assert_eq!(read.batches, world.node.reader().read(Offset(9), 1).unwrap().batches);
        match failed {
            Ok(_) => break,
            Err(error) => assert!(error.is_worth_a_retry(), "{error}"),
        }
    }
}

#[test]
fn the_start_follows_retention_and_new_uploads() {
    let world = World::new(LONG, 4);
    let segments = now(world.archive.segments(LOG)).unwrap();
    let reader = &world.reader;
    let end = world.end;
    assert_eq!(now(reader.start(LOG, end)).unwrap(), Some(Offset::ZERO));
    assert_eq!(now(reader.start(LOG, Offset(end.get() + 1))).unwrap(), None, "there would be a gap");
    assert_eq!(now(reader.start(LOG, Offset::ZERO)).unwrap(), None, "the node has all records");

    // Retention removes the oldest segment.
    now(world.archive.remove(&segments[0])).unwrap();
    let error = now(reader.read(LOG, Offset(2), 1)).unwrap_err();
    let expected = segments[1].base;
    assert!(matches!(error, ArchiveError::NotArchived { start, .. } if start == expected), "{error}");
    assert_eq!(now(reader.start(LOG, end)).unwrap(), Some(expected));

    // Another node archives a further segment, and this node removes its own copy.
    let later = Node::new(Load { batches: LONG.batches + 20, ..LONG });
    let file = later.sealed().into_iter().find(|file| file.base == end).unwrap();
    let plain = Archive::new(Arc::new(world.objects.clone()), ARCHIVE);
    now(later.upload(&plain, &file)).unwrap();
    assert_eq!(now(reader.start(LOG, file.end)).unwrap(), Some(expected));
    assert_eq!(
        now(reader.read(LOG, file.base, 1)).unwrap().batches,
        later.reader().read(file.base, 1).unwrap().batches
    );
}

#[test]
fn a_damaged_object_is_never_returned() {
    let world = World::new(SMALL, 4);
    for object in now(world.objects.list(&format!("{ARCHIVE}/pieces/"))).unwrap() {
        now(world.objects.put(&object.name, Bytes::from_static(b"damaged"))).unwrap();
    }

    let error = now(world.reader.read(LOG, Offset(2), 1)).unwrap_err();
    assert!(matches!(error, ArchiveError::Damaged { .. }), "{error}");
}

#[test]
fn the_begin_of_a_segment_is_the_append_time_of_its_first_batch_and_needs_no_piece() {
    let world = World::new(Load { batches: 400, ..SMALL }, 100);
    for file in world.node.sealed() {
        let begun = now(world.reader.segment_begun(LOG, Offset(file.end.get() - 1))).unwrap();
        assert_eq!(Some(begun), world.node.reader().append_time_from(file.base).unwrap());
    }
    assert_eq!(world.pieces_read(), 0);
    assert!(now(world.reader.segment_begun(LOG, world.end)).is_err());
}
