//! Objects that someone changed, shortened, replaced or deleted: the error names the object, and nothing
//! of it is used.

use std::sync::Arc;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveError, CheckDepth, MemoryObjects, ObjectError, Objects as _};

use crate::world::{ARCHIVE, LARGE, LOG, Node, downloaded, now};

#[test]
fn every_damaged_object_is_named_and_nothing_is_accepted() {
    let node = Node::new(LARGE);
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    let file = node.sealed()[0];
    let segment = now(node.upload(&archive, &file)).unwrap();
    let all = now(objects.list(&format!("{ARCHIVE}/"))).unwrap();
    assert_eq!(all.len(), 3, "two pieces and a manifest");

    for object in all {
        let intact = now(objects.get(&object.name, u64::MAX)).unwrap();
        let mut changed = intact.to_vec();
        let middle = changed.len() / 2;
        changed[middle] ^= 1;

        let longer = [intact.as_ref(), b"\n"].concat();
        let variants = [
            ("changed", Some(Bytes::from(changed))),
            ("shorter", Some(intact.slice(..intact.len() - 1))),
            ("empty", Some(Bytes::new())),
            ("longer", Some(longer.into())),
            ("deleted", None),
        ];

        for (what, content) in variants {
            match content {
                Some(content) => now(objects.put(&object.name, content)).unwrap(),
                None => now(objects.delete(&object.name)).unwrap(),
            }

            let error = downloaded(&archive, &segment).unwrap_err().to_string();
            assert!(error.contains(&object.name), "{what} {}: {error}", object.name);
            assert!(now(archive.verify(&segment, CheckDepth::Contents)).unwrap_err().is_loss());
        }

        now(objects.put(&object.name, intact)).unwrap();
        assert_eq!(downloaded(&archive, &segment).unwrap(), node.bytes(&file));
    }
}

/// An upload of the same segment repairs a damaged manifest, and then also damaged pieces.
#[test]
fn a_new_upload_repairs_a_damaged_copy() {
    let node = Node::new(LARGE);
    let objects = MemoryObjects::new();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    let file = node.sealed()[0];
    let segment = now(node.upload(&archive, &file)).unwrap();
    for object in now(objects.list(&format!("{ARCHIVE}/"))).unwrap() {
        now(objects.put(&object.name, Bytes::from_static(b"damaged"))).unwrap();
    }

    assert!(matches!(downloaded(&archive, &segment), Err(ArchiveError::Manifest { .. })));
    now(node.upload(&archive, &file)).unwrap();
    assert_eq!(downloaded(&archive, &segment).unwrap(), node.bytes(&file));
}

#[test]
fn unknown_objects_are_ignored() {
    let objects = MemoryObjects::new();
    for name in ["readme", "clusters/readme", "photos/2026/tide.jpg"] {
        now(objects.put(name, Bytes::from_static(b"hello"))).unwrap();
    }

    assert!(now(Archive::all_in(&objects)).unwrap().is_empty());
    now(objects.put(&format!("{ARCHIVE}/logs/7/3/readme.json"), Bytes::from_static(b"hello"))).unwrap();
    let archive = Archive::new(Arc::new(objects.clone()), ARCHIVE);
    assert!(now(archive.segments(LOG)).unwrap().is_empty());
    assert!(now(archive.stored_logs()).unwrap().is_empty());

    // Another program's object in place of the marker.
    now(archive.check()).unwrap();
    now(objects.put(&format!("clusters/{ARCHIVE}"), Bytes::from_static(b"hello"))).unwrap();
    now(archive.check()).unwrap();
    assert_eq!(now(Archive::all_in(&objects)).unwrap(), [ARCHIVE].into());
    let missing = now(objects.get("nothing", 1));
    assert_eq!(missing, Err(ObjectError::Missing { object: "nothing".to_owned() }));
}
