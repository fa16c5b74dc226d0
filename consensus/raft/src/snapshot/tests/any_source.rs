//! A fetch continues with another node if the leader fails, has a damaged segment, or lags behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_engine::replica::LogConfig;
use tidelog_engine::storage::Position;
use tidelog_wire::ids::{NodeId, Offset};

use super::super::*;
use super::site::{CLUSTER, Leader, Site, log, serve};

/// The exports of a node that has not exported a snapshot.
fn exports_of(site: &Site) -> Exports {
    Exports::new(Arc::clone(&site.storage), &site.dir)
}

/// Fetches from the requested nodes and returns them in order. A node that is not in `nodes` is
/// down.
fn fetch_from(
    fetcher: &mut Fetcher,
    nodes: &BTreeMap<NodeId, &Exports>,
) -> Result<(StagedSnapshot, Vec<NodeId>), SnapshotError> {
    let mut asked = Vec::new();
    for _ in 0..1_000 {
        match fetcher.next_step()? {
            FetchStep::Staged(staged) => return Ok((staged, asked)),
            ask @ FetchStep::Ask { from, .. } => {
                asked.push(from);
                match nodes.get(&from) {
                    Some(exports) => serve(exports, fetcher, &ask, u64::MAX)?,
                    None => fetcher.ended(TransferEnd::Broken("it is down".to_owned()))?,
                }
            }
        }
    }
    panic!("the fetch never ends");
}

/// The leader fails during the transfer. Another node without an export, which has applied more
/// entries, has the rest. No byte is fetched twice.
#[test]
fn if_the_leader_fails_during_a_transfer_another_node_continues_it() {
    let leader = Leader::new();
    let ahead = leader.peer(2, 75);
    let other = exports_of(&ahead);
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2)]);

    for _ in 0..5 {
        let ask = fetcher.next_step().unwrap();
        assert!(matches!(ask, FetchStep::Ask { from: NodeId(0), .. }), "the leader is asked first");
        leader.serve(&mut fetcher, &ask, 1_500).unwrap();
    }

    let (staged, asked) = fetch_from(&mut fetcher, &BTreeMap::from([(NodeId(2), &other)])).unwrap();
    assert_eq!(asked[..2], [NodeId(0), NodeId(2)], "one attempt with the failed leader, then the other node");
    assert!(asked[1..].iter().all(|node| *node == NodeId(2)), "{asked:?}");
    assert_eq!(staged.fetched_bytes, leader.manifest.file_bytes() + leader.metadata.manifest_bytes);
}

/// A bit is flipped on the disk of the first node. The valid bytes before it are kept.
#[test]
fn a_segment_that_is_damaged_on_one_disk_is_fetched_from_another() {
    let leader = Leader::new();
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    leader.site.disk.flip_bit(&path, Position(3_000), 3).unwrap();

    let good = leader.peer(2, 60);
    let other = exports_of(&good);
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2)]);

    let nodes = BTreeMap::from([(NodeId(0), &leader.exports), (NodeId(2), &other)]);
    let (staged, asked) = fetch_from(&mut fetcher, &nodes).unwrap();
    assert!(asked.contains(&NodeId(2)));
    let once = leader.manifest.file_bytes() + leader.metadata.manifest_bytes;
    let (_, damaged) = leader.manifest.files().next().unwrap();
    let again = staged.fetched_bytes - once;
    assert!(again > 0 && again < damaged.length - 2_000, "{again} of {} bytes came twice", damaged.length);
}

/// A node that lags behind refuses a segment that it does not have, and the next node is asked.
#[test]
fn a_node_that_lags_behind_is_skipped() {
    let leader = Leader::new();
    let behind = leader.peer(2, 10);
    let ahead = leader.peer(3, 60);
    let behind = exports_of(&behind);
    let ahead = exports_of(&ahead);
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2), NodeId(3)]);

    let ask = fetcher.next_step().unwrap();
    leader.serve(&mut fetcher, &ask, u64::MAX).unwrap();
    let nodes = BTreeMap::from([(NodeId(2), &behind), (NodeId(3), &ahead)]);
    let (staged, _) = fetch_from(&mut fetcher, &nodes).unwrap();
    assert_eq!(staged.fetched_bytes, leader.manifest.file_bytes() + leader.metadata.manifest_bytes);
}

/// Each node has damaged another place of the segment, one of them two places. So every byte still exists.
///
/// Regression: the node never got its replica back, because a fetch kept the valid part of a segment only
/// once.
#[test]
fn a_segment_that_each_node_has_damaged_elsewhere_is_put_together() {
    let leader = Leader::new();
    let other = leader.peer(2, 60);
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    leader.site.disk.flip_bit(&path, Position(1_000), 3).unwrap();
    leader.site.disk.flip_bit(&path, Position(3_000), 3).unwrap();
    other.disk.flip_bit(&path, Position(2_000), 3).unwrap();

    let other = exports_of(&other);
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2)]);
    let nodes = BTreeMap::from([(NodeId(0), &leader.exports), (NodeId(2), &other)]);
    let (staged, _) = fetch_from(&mut fetcher, &nodes).unwrap();
    assert_eq!(staged.file_bytes, leader.manifest.file_bytes());
}

/// Regression: the fetch began with the local copy again and again, because that was longer than the part
/// that was already valid.
#[test]
fn a_damaged_local_copy_does_not_replace_a_valid_part() {
    let leader = Leader::of(LogConfig { segment_bytes: 256 << 20, epoch_base: 0 });
    let follower = leader.peer(1, 59);
    let other = leader.peer(2, 60);
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    for (site, position) in [(&follower, 500), (&leader.site, 1_000), (&other, 2_000)] {
        site.disk.flip_bit(&path, Position(position), 3).unwrap();
    }

    let other = exports_of(&other);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2)]);
    let nodes = BTreeMap::from([(NodeId(0), &leader.exports), (NodeId(2), &other)]);
    let (staged, _) = fetch_from(&mut fetcher, &nodes).unwrap();
    assert_eq!(staged.file_bytes, leader.manifest.file_bytes());
}

/// The same part of the segment is damaged on every node: the fetch fails, and the segment is not staged.
#[test]
fn a_segment_that_is_damaged_everywhere_fails_the_fetch() {
    let leader = Leader::new();
    let other = leader.peer(2, 60);
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    for site in [&leader.site, &other] {
        site.disk.flip_bit(&path, Position(500), 3).unwrap();
    }

    let other = exports_of(&other);
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.ask_also(&[NodeId(2)]);

    let nodes = BTreeMap::from([(NodeId(0), &leader.exports), (NodeId(2), &other)]);
    let error = fetch_from(&mut fetcher, &nodes).unwrap_err();
    assert!(matches!(error, SnapshotError::Unverified { .. }), "{error}");
    let staged = follower.storage.list(&follower.dir.join("staging/1")).unwrap();
    assert!(staged.iter().all(|entry| entry.name == "manifest"), "{staged:?}");
}

/// Regression: a leader with a damaged segment exported nothing. If only a follower that lagged had a whole
/// copy, this follower never caught up, and the leader was never repaired.
#[test]
fn a_damaged_leader_sends_a_snapshot_to_the_follower_with_the_only_whole_copy() {
    let leader = Leader::new();
    let follower = leader.follower(50);
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    leader.site.disk.flip_bit(&path, Position(3_000), 3).unwrap();

    let mut checkpoint = leader.manifest.checkpoint().unwrap();
    checkpoint.logs[0].damage = vec![Offset(3)..Offset(6)];
    let storage = Arc::clone(&leader.site.storage);
    let manifest = build_manifest(&*storage, &leader.site.dir, CLUSTER, &checkpoint, &[]).unwrap();
    assert_eq!(manifest, leader.manifest, "damage of one disk is not part of a snapshot");
    let staged = leader.fetch(&follower).unwrap();
    assert!(staged.reused.contains(&(log(0), Offset(0))), "{:?}", staged.reused);
}

/// One segment has all records, and the follower lacks its tail.
#[test]
fn of_an_active_segment_only_the_missing_tail_is_fetched() {
    let leader = Leader::of(LogConfig { segment_bytes: 256 << 20, epoch_base: 0 });
    for applied in [0, 1, 30, 59, 60] {
        let follower = leader.follower(applied);
        let staged = leader.fetch(&follower).unwrap();
        let held: u64 = follower.writers.iter().map(|writer| writer.state().active_position.get()).sum();
        let lacks = leader.manifest.file_bytes() - held;
        assert_eq!(staged.fetched_bytes, lacks + leader.metadata.manifest_bytes, "{applied} of 60 batches");
        assert_eq!(staged.file_bytes, leader.manifest.file_bytes());
    }
}
