//! Checkpoints of raft groups in the archive.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, MemoryObjects, ObjectInfo, Objects as _};
use tidelog_engine::replica::EntryId;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use crate::store::{LastOutcome, TestStore};
use crate::world::{ARCHIVE, now};

const GROUP: GroupId = GroupId(4);

fn content(index: u64) -> Bytes {
    format!("state at {index}").into()
}

fn stored(objects: &MemoryObjects) -> Vec<ObjectInfo> {
    now(objects.list(&format!("{ARCHIVE}/groups/"))).unwrap()
}

#[test]
fn the_newest_three_checkpoints_are_kept() {
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    assert_eq!(now(archive.newest_checkpoint(GROUP)).unwrap().whole, None);
    // An old leader stores an old one between the others.
    for index in [90, 100, 7, 1_000, 2_000] {
        now(archive.store_checkpoint(None, GROUP, at(index), content(index))).unwrap();
    }
    assert_eq!(stored(&objects).len(), 3);
    assert_eq!(now(archive.newest_checkpoint(GROUP)).unwrap().whole, Some((at(2_000), content(2_000))));
}

#[test]
fn a_backup_keeps_its_checkpoint_until_it_is_deleted() {
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    let name = "monday".parse().unwrap();
    now(archive.store_checkpoint(Some(&name), GROUP, at(1), content(1))).unwrap();
    for index in 2..9 {
        now(archive.store_checkpoint(None, GROUP, at(index), content(index))).unwrap();
    }

    let indexes =
        || now(archive.checkpoints()).unwrap().iter().map(|kept| kept.index.get()).collect::<Vec<_>>();
    assert_eq!(indexes(), [1, 6, 7, 8]);
    now(archive.remove_backup(&name)).unwrap();
    assert_eq!(indexes(), [6, 7, 8]);
}

#[test]
fn a_damaged_checkpoint_is_replaced_by_the_one_before_it() {
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    for index in [1, 2, 3] {
        now(archive.store_checkpoint(None, GROUP, at(index), content(index))).unwrap();
    }

    for expected in [Some(2), Some(1), None] {
        let newest = stored(&objects).into_iter().rev().find(|object| object.len > 1).unwrap();
        now(objects.put(&newest.name, Bytes::from_static(b"x"))).unwrap();
        let found = now(archive.newest_checkpoint(GROUP)).unwrap();
        assert_eq!(found.whole, expected.map(|index| (at(index), content(index))));
        assert!(matches!(found.loss, Some(ArchiveError::Damaged { .. })), "a restore must report it");
    }
}

#[test]
fn a_death_at_any_operation_leaves_a_usable_checkpoint() {
    for last in [LastOutcome::Refused, LastOutcome::Unanswered] {
        for operations in 1.. {
            let objects = MemoryObjects::new();
            let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
            for index in [1, 2, 3] {
                now(archive.store_checkpoint(None, GROUP, at(index), content(index))).unwrap();
            }

            let dying = Archive::new(Arc::new(TestStore::dying(&objects, operations, last)), ARCHIVE);
            let died = now(dying.store_checkpoint(None, GROUP, at(4), content(4)));
            let (index, bytes) = now(archive.newest_checkpoint(GROUP)).unwrap().whole.unwrap();
            assert!(index >= at(3) && bytes == content(index.index.get()));
            if died.is_ok() {
                assert_eq!(index, at(4));
                break;
            }
        }
    }
}

fn at(index: u64) -> EntryId {
    EntryId { index: RaftIndex(index), term: Term(1) }
}

/// An unsafe recovery restarts a group from an old checkpoint, in a higher term.
#[test]
fn the_checkpoints_after_an_unsafe_recovery_are_the_newest() {
    let archive = Archive::new(Arc::new(MemoryObjects::new()), ARCHIVE);
    for index in [7, 8, 9] {
        now(archive.store_checkpoint(None, GROUP, at(index), content(index))).unwrap();
    }

    let recovered = EntryId { index: RaftIndex(3), term: Term(2) };
    now(archive.store_checkpoint(None, GROUP, recovered, content(3))).unwrap();
    assert_eq!(now(archive.newest_checkpoint(GROUP)).unwrap().whole, Some((recovered, content(3))));
}
