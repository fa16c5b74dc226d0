//! An archive in a directory of this machine, through `remote`.

use std::sync::Arc;

use tidelog_archive::{Archive, ArchiveError, ObjectError, download, remote};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{Storage as _, read_whole};

use crate::world::{ARCHIVE, LARGE, LOG, Node};

#[tokio::test]
async fn a_directory_keeps_an_archive() {
    let root = tempfile::tempdir().unwrap();
    let url = format!("file://{}", root.path().display());
    let archive = Archive::new(remote::open(&url).unwrap(), ARCHIVE);
    archive.check().await.unwrap();
    let node = Node::new(LARGE);
    let file = node.sealed()[0];
    node.upload(&archive, &file).await.unwrap();

    // Another process opens the same directory.
    let objects = remote::open(&url).unwrap();
    assert_eq!(Archive::all_in(objects.as_ref()).await.unwrap(), [ARCHIVE].into());

    let archive = Archive::new(Arc::clone(&objects), ARCHIVE);
    let segments = archive.segments(LOG).await.unwrap();
    let manifest = archive.manifest(&segments[0]).await.unwrap();
    let disk = SimDisk::new(1);
    let path = std::path::Path::new("/copy.seg");
    download(&archive, &manifest, &disk, path).await.unwrap();
    assert_eq!(read_whole(&disk, path, 1 << 30).unwrap(), node.bytes(&file));

    let piece = objects.list(&format!("{ARCHIVE}/pieces/")).await.unwrap().remove(0);
    assert_eq!(objects.get_range(&piece.name, 100..200).await.unwrap(), node.bytes(&file)[100..200]);
    assert_eq!(objects.get_range(&piece.name, piece.len - 5..piece.len + 5).await.unwrap().len(), 5);

    archive.remove(&segments[0]).await.unwrap();
    assert!(archive.stored_logs().await.unwrap().is_empty());
    assert!(!root.path().join(ARCHIVE.to_string()).exists(), "empty directories are removed");
}

/// Otherwise a missing mount would silently become an empty archive.
#[tokio::test]
async fn a_missing_directory_is_not_created() {
    let root = tempfile::tempdir().unwrap();
    let url = format!("file://{}/missing", root.path().display());
    let archive = Archive::new(remote::open(&url).unwrap(), ARCHIVE);
    let error = archive.check().await.unwrap_err();
    assert!(matches!(error, ArchiveError::Object(ObjectError::NoBucket { .. })), "{error}");
    let error = archive.segments(LOG).await.unwrap_err();
    assert!(matches!(error, ArchiveError::Object(ObjectError::NoBucket { .. })), "{error}");
}

#[tokio::test]
async fn a_probe_leaves_nothing_in_the_store() {
    let root = tempfile::tempdir().unwrap();
    remote::probe(&format!("file://{}", root.path().display()), 7).await.unwrap();
    assert_eq!(OsStorage.list(root.path()).unwrap().len(), 0);
}
