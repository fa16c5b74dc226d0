//! Nodes that send invalid data.

use bytes::Bytes;
use proptest::prelude::*;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{Chain, Generation, LogId, NodeId, Offset, Partition};

use super::super::*;
use super::site::{GROUP, Leader, Site, log};
use crate::transport::BulkSource;

#[test]
fn a_damaged_segment_is_fetched_again_and_never_staged() {
    let leader = Leader::new();
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    leader.site.disk.flip_bit(&path, Position(500), 3).unwrap();
    let follower = Site::format(1);
    let error = leader.fetch(&follower).unwrap_err();
    let SnapshotError::Unverified { base: Offset(0), .. } = error else { panic!("{error}") };
    let staged = follower.storage.list(&follower.dir.join("staging/1")).unwrap();
    assert!(staged.iter().all(|entry| entry.name == "manifest"), "{staged:?}");
}

/// Past bug: only the frames of a fetched segment were checked against the chain. Index and footer
/// needed a valid checksum but could have any content. A defective node could pass on, for example,
/// wrong times, and searches by time on the follower would have failed permanently.
#[test]
fn a_footer_that_does_not_follow_from_the_frames_is_refused() {
    let leader = Leader::new();
    let path = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    let mut bytes = leader.site.bytes(&path);
    let footer = bytes.len() - 64;
    let index = u64::from_le_bytes(bytes[footer + 48..footer + 56].try_into().unwrap());
    bytes[footer + 32] ^= 1;

    let crc = crc32c::crc32c(&bytes[usize::try_from(index).unwrap()..footer + 60]);
    bytes[footer + 60..].copy_from_slice(&crc.to_le_bytes());
    let file = leader.site.storage.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(0), &[&bytes]).unwrap();
    drop(file);

    let error = leader.fetch(&Site::format(1)).unwrap_err();
    let SnapshotError::Unverified { base: Offset(0), found, .. } = error else { panic!("{error}") };
    assert!(found.contains("number of valid footers"), "{found}");
}

#[test]
fn an_invalid_first_part_of_our_own_is_dropped_and_fetched_again() {
    let leader = Leader::new();
    let follower = leader.follower(40);
    let active = follower.writers[0].state().active_base;
    let path = follower.dir.join(format!("logs/7/0/{:020}.seg", active.get()));
    follower.disk.flip_bit(&path, Position(300), 0).unwrap();
    leader.fetch(&follower).unwrap();
}

/// The frames of another history have a valid chain among themselves, so truncating to the valid
/// part does not help. The next attempt uses no local data.
#[test]
fn a_first_part_of_another_history_is_dropped_and_fetched_again() {
    let leader = Leader::new();
    let mut follower = Site::format(1);
    follower.create_logs(3);
    follower.append(20, 30);
    let staged = leader.fetch(&follower).unwrap();
    assert!(staged.fetched_bytes >= leader.manifest.file_bytes(), "no local data was used");
}

/// A sealed local segment is reused if its footer matches, unless the segment is known to be
/// damaged.
#[test]
fn a_segment_with_a_damaged_range_is_not_reused() {
    let leader = Leader::new();
    let follower = leader.follower(40);
    let path = follower.dir.join("logs/7/0/00000000000000000000.seg");
    follower.disk.flip_bit(&path, Position(900), 1).unwrap();

    let mut fetcher = leader.fetcher(&follower);
    fetcher.distrust(vec![(log(0), Offset(2)..Offset(3))]);
    let staged = loop {
        match fetcher.next_step().unwrap() {
            FetchStep::Staged(staged) => break staged,
            ask @ FetchStep::Ask { .. } => leader.serve(&mut fetcher, &ask, u64::MAX).unwrap(),
        }
    };

    assert!(!staged.reused.contains(&(log(0), Offset(0))));
    let whole = follower.dir.join("staging/1/7-0-00000000000000000000.seg");
    let theirs = leader.site.dir.join("logs/7/0/00000000000000000000.seg");
    assert_eq!(follower.bytes(&whole), leader.site.bytes(&theirs));
}

#[test]
fn more_bytes_than_the_manifest_says_are_refused() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    let ask = fetcher.next_step().unwrap();
    leader.serve(&mut fetcher, &ask, u64::MAX).unwrap();
    fetcher.next_step().unwrap();
    let longest = leader.manifest.files().map(|(_, file)| file.length).max().unwrap();
    let flood = vec![0; usize::try_from(longest + 1).unwrap()];
    assert!(matches!(fetcher.arrived(&flood), Err(SnapshotError::Unverified { .. })));
}

#[test]
fn a_manifest_with_another_hash_or_group_is_refused() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let mut fetcher = leader.fetcher(&follower);
    fetcher.next_step().unwrap();

    let mut bytes = leader.manifest.encode().to_vec();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fetcher.arrived(&bytes).unwrap();
    fetcher.ended(TransferEnd::Complete).unwrap();
    let FetchStep::Ask { position: 0, attempt: 1, .. } = fetcher.next_step().unwrap() else { panic!() };

    let mut other = leader.manifest.clone();
    other.group = tidelog_wire::ids::GroupId(99);
    let bytes = other.encode();
    let mut metadata = leader.metadata;
    metadata.digest = digest(&bytes);
    metadata.manifest_bytes = u64::try_from(bytes.len()).unwrap();

    let storage = std::sync::Arc::clone(&follower.storage);
    let mut fetcher = Fetcher::new(storage, &follower.dir, super::site::CLUSTER, metadata).unwrap();
    fetcher.next_step().unwrap();
    fetcher.arrived(&bytes).unwrap();
    fetcher.ended(TransferEnd::Complete).unwrap();
    assert!(matches!(fetcher.next_step().unwrap(), FetchStep::Ask { position: 0, attempt: 1, .. }));
}

#[test]
fn only_the_requested_segment_is_served() {
    let leader = Leader::new();
    let ask = |part| {
        let request = SnapshotRequest { group: GROUP, digest: leader.metadata.digest, part };
        leader.exports.open(NodeId(1), request.encode())
    };
    let other = LogId { generation: Generation(8), partition: Partition(0) };
    let (_, first) = leader.manifest.files().next().unwrap();
    assert!(ask(SnapshotPart::Manifest).is_ok());
    assert!(ask(SnapshotPart::File { log: log(0), file: first }).is_ok());

    for changed in [
        SegmentFile { base: Offset(1), ..first },
        SegmentFile { length: first.length + 1, ..first },
        SegmentFile { chain_start: Chain(9), ..first },
        SegmentFile { chain_end: Chain(9), ..first },
        SegmentFile { end: Offset(first.end.get() + 1), ..first },
    ] {
        assert!(ask(SnapshotPart::File { log: log(0), file: changed }).is_err(), "{changed:?}");
    }

    assert!(ask(SnapshotPart::File { log: other, file: first }).is_err());
    let stale = SnapshotRequest { group: GROUP, digest: 1, part: SnapshotPart::Manifest };
    assert!(leader.exports.open(NodeId(1), stale.encode()).is_err());
}

#[test]
fn a_checkpoint_with_missing_segments_is_not_exported() {
    let mut site = Site::format(0);
    site.create_logs(2);
    site.append(0, 60);
    let checkpoint = site.checkpoint(super::site::entry(61, 1), super::site::entry(61, 1));
    site.storage.remove(&site.dir.join("logs/7/0/00000000000000000000.seg")).unwrap();
    let error =
        build_manifest(&*site.storage, &site.dir, super::site::CLUSTER, &checkpoint, &[]).unwrap_err();
    assert!(matches!(error, SnapshotError::NotExportable { .. }), "{error}");
}

#[test]
fn a_borrowed_description_counts_only_for_the_same_uncompacted_records() {
    let mut site = Site::format(0);
    site.create_logs(2);
    site.append(0, 60);

    let checkpoint = site.checkpoint(super::site::entry(61, 1), super::site::entry(61, 1));
    let build = |borrowed: &[_]| {
        build_manifest(&*site.storage, &site.dir, super::site::CLUSTER, &checkpoint, borrowed).ok()
    };
    let whole = build(&[]).unwrap();
    let (log, file) = whole.files().next().unwrap();
    let path = site.dir.join("logs/7/0/00000000000000000000.seg");
    let segment = site.storage.open(&path, OpenMode::ReadWrite).unwrap();
    segment.write_at(Position(0), &[&[0; 16]]).unwrap();

    assert_eq!(build(&[]), None);
    assert_eq!(build(&[(log, file)]), Some(whole));
    let other_history = SegmentFile { chain_end: file.chain_start, ..file };
    assert_eq!(build(&[(log, other_history)]), None);
    let digest = Some(tidelog_engine::segment::digest::Digest::default());
    assert_eq!(build(&[(log, SegmentFile { digest, ..file })]), None);
}

#[test]
fn unknown_names_in_staging_are_removed() {
    let leader = Leader::new();
    let follower = Site::format(1);
    let dir = follower.dir.join("staging/1");
    follower.storage.create_dir(&dir).unwrap();
    for name in ["9-9-00000000000000000000.seg", "strange", "7-0-x.part"] {
        follower.storage.open(&dir.join(name), OpenMode::CreateNew).unwrap();
    }

    leader.fetch(&follower).unwrap();
    let left = follower.storage.list(&dir).unwrap();
    assert!(left.iter().all(|entry| entry.name.starts_with("7-") || entry.name == "manifest"), "{left:?}");
}

proptest! {
    #[test]
    fn no_bytes_make_the_decoders_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let bytes = Bytes::from(bytes);
        prop_assert!(Manifest::decode(&bytes).is_err());
        let _decoded = SnapshotRequest::decode(&bytes);
    }

    /// Even with a valid checksum, the other fields must be consistent.
    #[test]
    fn a_manifest_with_a_changed_byte_is_refused_or_consistent(at in 16usize..400, bit in 0u8..8, fix in any::<bool>()) {
        static BYTES: std::sync::OnceLock<Bytes> = std::sync::OnceLock::new();
        let mut bytes = BYTES.get_or_init(|| Leader::new().manifest.encode()).to_vec();
        let at = at.min(bytes.len() - 1);
        bytes[at] ^= 1 << bit;
        if fix {
            let crc = crc32c::crc32c(&bytes[16..]);
            bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        }
        if let Ok(manifest) = Manifest::decode(&Bytes::from(bytes)) {
            prop_assert!(fix);
            drop(manifest.checkpoint());
        }
    }
}
