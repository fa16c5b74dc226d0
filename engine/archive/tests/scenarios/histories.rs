//! After an unsafe recovery, a log may have two histories in the archive.

use std::sync::Arc;

use tidelog_archive::{Archive, ArchivedSegment, Inclusion, MemoryObjects, history_up_to};
use tidelog_wire::ids::Offset;

use crate::world::{ARCHIVE, LOG, Load, Node, SMALL, downloaded, now};

fn upload_all(node: &Node, archive: &Archive) -> Vec<ArchivedSegment> {
    let files = node.sealed();
    files.iter().map(|file| now(node.upload(archive, file)).unwrap()).collect()
}

/// Regression: a segment of a discarded history covered a gap, and nothing contradicted it. A restore took its records, also
/// in place of intact ones behind the gap.
#[test]
fn a_segment_that_overlaps_counts_only_with_a_proof() {
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    let longer = Load { segment_bytes: 10 << 10, ..SMALL };
    let mut ours = Node::empty(SMALL);
    let mut theirs = Node::empty(longer);
    ours.append(0..200, SMALL, 0);
    theirs.append(0..200, longer, 100_000);

    let other = upload_all(&theirs, &archive)[0];
    let mut later = upload_all(&ours, &archive);
    later.remove(0);
    assert!(later[0].base < other.end);

    let last = later.last().map(|last| (last.end, last.chain_end));
    let history = |inclusion| {
        let all = [&[other], &later[..]].concat();
        now(archive.history(all, Offset::ZERO, last, None, move |_| inclusion)).unwrap()
    };

    assert_eq!(history(Inclusion::Take), later);
    let proven = history(Inclusion::Proven);
    assert_eq!(proven[0], other);
    assert!(proven.is_sorted_by(|one, next| one.base < next.base && one.end < next.end), "{proven:?}");
}

/// The first leader's records from batch 30 on are lost in an unsafe recovery. The log then gets other
/// records. Their history is the newer one, although it is shorter.
///
/// Regression: clients could read the discarded history, and retention counted the bytes of both.
#[test]
fn the_history_with_the_latest_record_is_returned() {
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    let mut old = Node::empty(SMALL);
    let mut new = Node::empty(SMALL);
    old.append(0..90, SMALL, 0);
    new.append(0..30, SMALL, 0);
    new.append(30..70, SMALL, 100_000);

    let lost = upload_all(&old, &archive);
    assert_eq!(now(archive.segments(LOG)).unwrap(), lost);
    let kept = upload_all(&new, &archive);
    assert!(kept.len() < lost.len() && kept[0] == lost[0] && kept.last() != lost.get(kept.len() - 1));
    assert_eq!(now(archive.segments(LOG)).unwrap(), kept);

    // Readers with records of their own node follow its history, whatever is newest.
    for (node, kept) in [(&old, &lost), (&new, &kept)] {
        let end = kept.last().unwrap();
        let all = now(archive.all_segments(LOG)).unwrap();
        assert_eq!(&history_up_to(all, (end.end, end.chain_end)), kept);
        assert_eq!(node.reader().chain_at(end.end).unwrap(), end.chain_end);
    }

    // Removing the lost history does not touch the other one.
    let all = now(archive.all_segments(LOG)).unwrap();
    for segment in all.iter().filter(|segment| !kept.contains(segment)) {
        now(archive.remove(segment)).unwrap();
    }

    assert_eq!(now(archive.all_segments(LOG)).unwrap(), kept);
    for (segment, file) in kept.iter().zip(new.sealed()) {
        assert_eq!(downloaded(&archive, segment).unwrap(), new.bytes(&file));
    }
}

/// Without a segment in the middle, only the newer part is one history without gaps.
#[test]
fn segments_before_a_gap_are_left_out() {
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    let mut node = Node::empty(SMALL);
    node.append(0..90, SMALL, 0);

    let segments = upload_all(&node, &archive);
    assert!(segments.len() >= 4);
    now(archive.remove(&segments[1])).unwrap();
    assert_eq!(now(archive.segments(LOG)).unwrap(), segments[2..]);

    let all = now(archive.all_segments(LOG)).unwrap();
    let last = segments.last().unwrap();
    let restored =
        now(archive.history(all, Offset::ZERO, Some((last.end, last.chain_end)), None, |_| Inclusion::Take))
            .unwrap();
    assert_eq!(restored, [&segments[..1], &segments[2..]].concat(), "a restore gets both parts");

    // The next upload closes the gap.
    assert_eq!(upload_all(&node, &archive), segments);
    assert_eq!(now(archive.segments(LOG)).unwrap(), segments);
}
