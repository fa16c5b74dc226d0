//! Power cuts and leftovers in a directory of objects.

use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, SimDisk};

use super::*;

const NAME: &str = "cluster/logs/7/3/segment.json";
const CONTENT: &[u8] = b"the only content that this name can have";

fn directory(disk: &SimDisk) -> Directory {
    Directory::new(disk.storage(), PathBuf::from("/archive"))
}

/// A disk with the root of an archive.
fn formatted(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir(Path::new("/archive")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

fn read(directory: &Directory, name: &str) -> Vec<u8> {
    read_whole(directory.storage.as_ref(), &directory.root.join(name), 1_000).unwrap()
}

/// The power fails after every single change of the disk. The object is then complete or missing, and
/// storing it again works.
#[test]
fn a_power_cut_leaves_a_complete_object_or_none() {
    for seed in 0..20 {
        for changes in 0.. {
            let disk = formatted(seed);
            disk.stop_at(disk.changes() + changes);
            let stored = directory(&disk).store(NAME, CONTENT);
            disk.crash(Crash::PowerCut { seed });

            let after = directory(&disk);
            let listed = after.files("").unwrap();
            assert!(stored.is_err() || !listed.is_empty(), "a stored object is durable");
            for object in &listed {
                assert_eq!((object.name.as_str(), read(&after, NAME).as_slice()), (NAME, CONTENT));
            }

            after.store(NAME, CONTENT).unwrap();
            assert_eq!(read(&after, NAME), CONTENT);
            if stored.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn a_removed_object_stays_removed_after_a_power_cut() {
    for seed in 0..50 {
        let disk = formatted(seed);
        directory(&disk).store(NAME, CONTENT).unwrap();
        directory(&disk).store("cluster/logs/7/4/other.json", CONTENT).unwrap();
        directory(&disk).remove(NAME).unwrap();
        directory(&disk).remove(NAME).unwrap();
        disk.crash(Crash::PowerCut { seed });
        let names: Vec<String> =
            directory(&disk).files("").unwrap().into_iter().map(|object| object.name).collect();
        assert_eq!(names, ["cluster/logs/7/4/other.json"]);
    }
}

/// Another process is killed while it writes the same object, or has just given it its final name.
#[test]
fn two_writers_of_one_object_do_not_disturb_each_other() {
    let disk = formatted(1);
    let one = directory(&disk);
    let piece = "cluster/pieces/7/3/segment/0000-digest";
    let unfinished = one.root.join(format!("{piece}.tmp"));
    disk.create_dir(parent(&unfinished)).unwrap();

    // The other writer has written half of the object, and stays alive with an open file.
    let other = disk.open(&unfinished, OpenMode::CreateNew).unwrap();
    other.write_at(Position::ZERO, &[&CONTENT[..20]]).unwrap();
    assert!(one.files("").unwrap().is_empty(), "an unfinished object is not listed");
    one.store(piece, CONTENT).unwrap();

    // It continues in what is now the finished object.
    other.write_at(Position(20), &[&CONTENT[20..]]).unwrap();
    other.truncate(wide(CONTENT.len())).unwrap();
    assert_eq!(disk.rename(&unfinished, &one.root.join(piece)).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(read(&one, piece), CONTENT);
}

/// Regression: two nodes stored different manifests of one segment through the same temporary file. The
/// slower node wrote into the manifest that the other had already finished and read back.
#[test]
fn a_slow_writer_of_other_content_does_not_change_a_finished_manifest() {
    let disk = formatted(1);
    let compacted = b"of a compacted copy";

    // The slow writer has opened its temporary file, and has not written yet.
    let unfinished = Path::new("/archive").join(unfinished_name(NAME, compacted));
    disk.create_dir(parent(&unfinished)).unwrap();
    let slow = disk.open(&unfinished, OpenMode::CreateNew).unwrap();

    let fast = directory(&disk);
    fast.store(NAME, CONTENT).unwrap();
    slow.write_at(Position::ZERO, &[compacted.as_slice()]).unwrap();
    assert_eq!(read(&fast, NAME), CONTENT);
    assert_eq!(fast.files("").unwrap().len(), 1, "an unfinished manifest is not listed");
}

/// Each coverage report has other content, and so another temporary name. On a full volume, each would leave a file.
#[test]
fn a_failed_write_of_a_report_leaves_no_file() {
    let disk = formatted(1);
    disk.inject(Fault::next(Operation::Write, Failure::Io));
    directory(&disk).store("cluster/coverage/0.json", CONTENT).unwrap_err();
    assert!(disk.files().is_empty(), "{:?}", disk.files());
}

#[test]
fn a_listing_is_sorted_and_limited_to_its_folder() {
    let disk = formatted(1);
    let directory = directory(&disk);
    for name in ["b/2", "a/x/1", "b/10", "ab/1"] {
        directory.store(name, CONTENT).unwrap();
    }

    let names = |prefix: &str| -> Vec<String> {
        directory.files(prefix).unwrap().into_iter().map(|object| object.name).collect()
    };
    assert_eq!(names(""), ["a/x/1", "ab/1", "b/10", "b/2"]);
    assert_eq!(names("a/"), ["a/x/1"]);
    assert_eq!(names("missing/"), [""; 0]);
}

/// Story: a network file system hung, and each read of old records took one more of the node's threads for ever.
#[tokio::test(start_paused = true)]
async fn an_operation_fails_while_too_many_others_hang() {
    let disk = formatted(1);
    let directory = directory(&disk);
    let hanging = directory.running.acquire_many(RUNNING_MAX.try_into().unwrap()).await.unwrap();
    assert!(directory.put(NAME, Bytes::from_static(CONTENT)).await.unwrap_err().is_worth_a_retry());
    drop(hanging);
    assert_eq!(directory.list("").await, Ok(Vec::new()));
}

/// Regression: a node booted without the volume of its archive, uploaded into the mount point, and removed its copies.
#[test]
fn an_empty_mount_point_is_not_the_archive() {
    let disk = formatted(0);
    for dir in ["/data", "/other"] {
        create_dir_durably(disk.storage().as_ref(), Path::new("/"), Path::new(dir)).unwrap();
    }

    let boot = |root: &str| Directory::new(disk.storage(), PathBuf::from(root)).bound_to(Path::new("/data"));
    let put = |node: &Directory, name: &str| node.checked(name, || node.store(name, CONTENT));
    put(&boot("/archive"), "clusters/one").unwrap();
    directory(&disk).remove("clusters/one").unwrap();
    disk.crash(Crash::PowerCut { seed: 0 });

    let node = boot("/archive");
    assert!(matches!(put(&node, "clusters/one"), Err(ObjectError::Vanished { .. })));
    assert!(directory(&disk).files("").unwrap().is_empty());
    put(&boot("/other"), NAME).unwrap();
    disk.create_dir(Path::new("/archive/clusters")).unwrap();
    put(&node, NAME).unwrap();
}

/// Regression: only its own data directory could tell a node that a mount point was not the archive.
#[test]
fn a_new_node_that_expects_an_archive_refuses_an_empty_mount_point() {
    let node = directory(&formatted(0)).bound_to(Path::new("/data"));
    assert_eq!(node.checked(NAME, || Ok(())), Ok(()));
    node.expect_archive();
    assert!(matches!(node.checked(NAME, || Ok(())), Err(ObjectError::Vanished { .. })));
}
