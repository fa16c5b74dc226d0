//! Uploads: the copy is exact, and another uploader continues one that died.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidelog_archive::{Archive, ArchiveError, MemoryObjects, Objects as _};
use tidelog_engine::storage::{OpenMode, Position, Storage as _};

use crate::store::{LastOutcome, TestStore};
use crate::world::{ARCHIVE, LARGE, LOG, Node, SMALL, downloaded, now};

#[test]
fn an_uploaded_segment_comes_back_byte_for_byte() {
    let node = Node::new(LARGE);
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    let file = node.sealed()[0];
    assert!(now(archive.segments(LOG)).unwrap().is_empty());

    let segment = now(node.upload(&archive, &file)).unwrap();
    assert_eq!(now(archive.segments(LOG)).unwrap(), [segment]);
    assert!(now(archive.stored_logs()).unwrap().into_keys().eq([LOG]));
    assert_eq!(now(Archive::all_in(&objects)).unwrap(), [ARCHIVE].into());
    assert_eq!(downloaded(&archive, &segment).unwrap(), node.bytes(&file));

    // A second upload does not even read the file.
    let reads = node.reads.load(Ordering::Relaxed);
    assert_eq!(reads, 2);
    now(node.upload(&archive, &file)).unwrap();
    assert_eq!(node.reads.load(Ordering::Relaxed), reads);

    now(archive.remove(&segment)).unwrap();
    now(archive.remove(&segment)).unwrap();
    assert!(now(archive.segments(LOG)).unwrap().is_empty());
    assert!(now(objects.list(&format!("{ARCHIVE}/"))).unwrap().is_empty(), "no piece is left");
}

/// Regression: a segment counted as archived if only its manifest existed. The node then removed the only whole
/// copy.
#[test]
fn a_truncated_or_missing_piece_is_stored_again() {
    let node = Node::new(LARGE);
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    let file = node.sealed()[0];
    let segment = now(node.upload(&archive, &file)).unwrap();
    let piece = now(objects.list(&format!("{ARCHIVE}/pieces/"))).unwrap().remove(0);

    for is_missing in [false, true] {
        let shorter = now(objects.get(&piece.name, piece.len)).unwrap().slice(..100);
        now(if is_missing { objects.delete(&piece.name) } else { objects.put(&piece.name, shorter) })
            .unwrap();
        now(node.upload(&archive, &file)).unwrap();
        assert_eq!(downloaded(&archive, &segment).unwrap(), node.bytes(&file));
    }
    assert_eq!(now(archive.bytes(LOG)).unwrap(), file.len);
}

/// The uploader dies at every single operation. Nothing counts as archived until it is complete, and the
/// next uploader stores only what is missing.
#[test]
fn another_uploader_continues_after_a_death_at_any_operation() {
    let first = Node::new(LARGE);
    let second = Node::new(LARGE);
    let file = first.sealed()[0];
    assert_eq!(second.sealed()[0], file, "segments are the same on all replicas");
    for last in [LastOutcome::Refused, LastOutcome::Unanswered] {
        let mut deaths = 0;
        loop {
            let objects = MemoryObjects::new();
            let dying = Arc::new(TestStore::dying(&objects, deaths + 1, last));
            let died = now(first.upload(&Archive::new(dying.clone(), ARCHIVE), &file));

            let healthy = Arc::new(TestStore::healthy(&objects));
            let archive = Archive::new(healthy.clone(), ARCHIVE);
            for segment in now(archive.segments(LOG)).unwrap() {
                assert_eq!(downloaded(&archive, &segment).unwrap(), first.bytes(&file));
            }

            if died.is_ok() {
                break;
            }

            deaths += 1;
            let segment = now(second.upload(&archive, &file)).unwrap();
            assert_eq!(downloaded(&archive, &segment).unwrap(), first.bytes(&file));

            let is_piece = |name: &&String| name.contains("/pieces/");
            let before = dying.stored();
            let after = healthy.stored();
            let repeated = before.iter().filter(is_piece).filter(|name| after.contains(name)).count();
            assert_eq!(repeated, 0, "operation {deaths}: a stored piece was stored again");
        }
        // Manifest, list, two pieces twice, manifest twice, list.
        assert_eq!(deaths, 9);
    }
}

/// A bad sector or a bug on one node must not replace good copies: the damaged file is refused, and
/// another replica archives the segment.
#[test]
fn a_damaged_file_is_not_archived() {
    let damaged = Node::new(SMALL);
    let intact = Node::new(SMALL);
    let file = damaged.sealed()[0];
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    for position in (0..file.len).step_by(7).chain(file.len - 64..file.len) {
        let flip = || damaged.disk.flip_bit(&damaged.path(&file), Position(position), 3).unwrap();
        flip();
        let refused = now(damaged.upload(&archive, &file));
        assert!(matches!(refused, Err(ArchiveError::Unfit { .. })), "byte {position}: {refused:?}");
        assert!(now(archive.segments(LOG)).unwrap().is_empty());
        flip();
    }

    let segment = now(intact.upload(&archive, &file)).unwrap();
    assert_eq!(downloaded(&archive, &segment).unwrap(), intact.bytes(&file));
}

#[test]
fn a_truncated_or_unreadable_file_is_not_archived() {
    let node = Node::new(SMALL);
    let file = node.sealed()[0];
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    node.disk.open(&node.path(&file), OpenMode::ReadWrite).unwrap().truncate(file.len - 1).unwrap();
    let refused = now(node.upload(&archive, &file));
    assert!(matches!(refused, Err(ArchiveError::Unreadable { .. })), "{refused:?}");

    // The caller may also name a length that the file had before it was sealed.
    let unsealed = tidelog_engine::replica::SegmentFile { len: file.len - 100, ..file };
    let refused = now(node.upload(&archive, &unsealed));
    assert!(matches!(refused, Err(ArchiveError::Unfit { .. })), "{refused:?}");
    assert!(now(archive.segments(LOG)).unwrap().is_empty());
}
