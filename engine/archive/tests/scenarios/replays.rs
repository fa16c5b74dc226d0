//! A consumer replays many partitions through a cache that is much smaller than their pieces.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use tidelog_archive::{Archive, ArchiveReader, MemoryObjects};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_testkit::sized;
use tidelog_wire::ids::{LogId, Offset, Partition};
use tidelog_wire::lengths::wide;

use crate::reading::{counted, reader};
use crate::store::TestStore;
use crate::world::{ARCHIVE, LOG, Load, Node, now};

const PARTITIONS: usize = 200;

/// Archives one segment of about `segment_bytes` for each partition. The partitions take turns with the `record_sizes`.
/// Returns each log with its end.
fn archive_logs(
    objects: &MemoryObjects,
    segment_bytes: usize,
    record_sizes: &[usize],
) -> Vec<(LogId, Offset)> {
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    let archive_log = |(partition, &record_bytes): (u32, &usize)| {
        let log = LogId { partition: Partition(partition), ..LOG };
        let batches = wide(segment_bytes / (2 * record_bytes) + 1);
        let load = Load { batches, record_bytes, segment_bytes: wide(segment_bytes) };
        let mut node = Node::with_log(log, load);
        node.append(0..batches, load, 0);
        (log, now(node.upload(&archive, &node.sealed()[0])).unwrap().end)
    };
    (0..).zip(record_sizes.iter().cycle()).take(PARTITIONS).map(archive_log).collect()
}

/// Reads all logs as Kafka's fetches do, and returns the bytes that the consumer gets. Each fetch begins with the next
/// partition. After `answered` partitions its time is over: the node still reads one more, but drops the batches.
fn replay(reader: &ArchiveReader, logs: &[(LogId, Offset)], answered: usize, bytes_max: usize) -> u64 {
    let mut next = vec![Offset::ZERO; logs.len()];
    let mut received = 0;
    for first in 0.. {
        let in_turn = (first..first + logs.len()).map(|place| place % logs.len());
        let behind: Vec<_> =
            in_turn.filter(|place| next[*place] < logs[*place].1).take(answered + 1).collect();
        if behind.is_empty() {
            break;
        }

        for (number, place) in behind.into_iter().enumerate() {
            let read = now(reader.read(logs[place].0, next[place], bytes_max)).unwrap();
            if number < answered {
                next[place] = read.next;
                received += read.batches.iter().map(|batch| wide(batch.len())).sum::<u64>();
            }
        }
    }
    received
}

/// Regression: each fetch took a small part of a piece, and the other partitions evicted the piece before the next fetch.
/// A replay of 12 partitions downloaded 794 MB for 96 MB.
#[test]
fn a_replay_of_200_partitions_downloads_each_byte_about_once() {
    let objects = MemoryObjects::new();
    let record_sizes = [2_000, 8_000, 50_000, sized(100_000, 300_000)];
    let logs = archive_logs(&objects, sized(640 << 10, 4 << 20), &record_sizes);
    for answered in [PARTITIONS, 10, 1] {
        let (archive, downloaded) = counted(&Arc::new(TestStore::healthy(&objects)));
        let reader = reader(&archive, &SimDisk::new(3), sized(2, 8));
        let received = replay(&reader, &logs, answered, sized(128 << 10, 1 << 20));
        let downloaded = downloaded.load(Ordering::Relaxed);
        println!("{answered} partitions in a fetch: {downloaded} bytes for {received}");
        assert!(downloaded * 10 <= received * 11, "{answered} in a fetch: {downloaded} bytes for {received}");
    }
}

#[test]
fn a_slow_store_gets_a_limited_number_of_requests_and_none_is_wasted_if_its_reader_gives_up() {
    let objects = MemoryObjects::new();
    let logs = archive_logs(&objects, 200 << 10, &[10_000]);
    let store = Arc::new(TestStore::healthy(&objects));
    let reader = reader(&counted(&store).0, &SimDisk::new(3), 8);

    store.holds_ranges.store(true, Ordering::Relaxed);
    for (log, _) in &logs {
        let mut given_up = Box::pin(reader.read(*log, Offset::ZERO, 1));
        assert!(given_up.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    assert_eq!(store.take_read().iter().filter(|name| name.contains("/pieces/")).count(), 64);

    store.holds_ranges.store(false, Ordering::Relaxed);
    now(reader.read(logs[0].0, Offset::ZERO, 1)).unwrap();
    for (log, _) in &logs[..64] {
        now(reader.cache_only().read(*log, Offset::ZERO, 1)).unwrap();
    }
}
