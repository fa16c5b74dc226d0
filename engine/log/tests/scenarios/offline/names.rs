//! Segments that a person or a file system renamed.

use std::path::{Path, PathBuf};

use tidelog_engine::offline::DamageCause;
use tidelog_engine::offline::repair::{Action, Step};
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{Offset, TimestampMs};

use crate::offline::doubts::{embedded, mend, verify};
use crate::offline::repair::{bases, frames, other, stopped};
use crate::world::{batch, data, make_checkpoint, read_file, replica_with, segment_path, shared};

/// Regression: a segment had the name of another one, and its own name was free, so it was the only
/// copy of its records. It was not renamed back. A file without a segment name was even moved to
/// quarantine. Both have their correct name in the header.
#[test]
fn a_renamed_segment_gets_its_name_back() {
    let renamed_to = |disk: &SimDisk, name: &str| segment_path(bases(disk)[1]).with_file_name(name);
    let number = bases(&stopped())[1];
    for name in
        [format!("{:020}.seg", number + 1), format!("{number:020}.seg.bak"), "copy of 5.seg".to_owned()]
    {
        for at in [0, 1, bases(&stopped()).len() - 1] {
            let disk = stopped();
            let own = segment_path(bases(&disk)[at]);
            let strange = renamed_to(&disk, &name);
            let healthy = disk.fingerprint_of(&|path| path.starts_with(data().join("logs")));
            disk.storage().rename(&own, &strange).unwrap();

            let done = mend(&disk, data(), None);
            assert_eq!(done.left, [], "{name}");
            let renamed =
                |step: &Step| step.path == strange && step.action == Action::Rename { to: own.clone() };
            assert!(matches!(&done.steps[..], [step] if renamed(step)), "{name}: {done:#?}");
            assert_eq!(disk.fingerprint_of(&|path| path.starts_with(data().join("logs"))), healthy, "{name}");
            assert!(verify(&disk, data()).is_empty() && mend(&disk, data(), None).steps.is_empty());
        }
    }
}

/// All names are shifted by one, and the last segment is also damaged inside. One repair fixes
/// everything.
#[test]
fn renamed_segments_free_each_others_names_and_are_repaired_too() {
    let disk = stopped();
    let bases = bases(&disk);
    let strange = segment_path(*bases.last().unwrap() + 1);
    let healthy = disk.fingerprint_of(&|path| path.starts_with(data().join("logs")));
    let names: Vec<PathBuf> = bases.iter().map(|base| segment_path(*base)).chain([strange]).collect();
    for pair in names.windows(2).rev() {
        disk.storage().rename(&pair[0], &pair[1]).unwrap();
    }

    disk.flip_bit(names.last().unwrap(), Position(120), 2).unwrap();
    disk.flip_bit(&names[1], Position(120), 2).unwrap();
    let done = mend(&disk, data(), Some(other()));
    assert_eq!(done.left, [], "{done:#?}");
    assert_eq!(disk.fingerprint_of(&|path| path.starts_with(data().join("logs"))), healthy, "{done:#?}");
    assert!(mend(&disk, data(), Some(other())).steps.is_empty());
}

/// An old copy of a segment does not replace the existing one, and is not used where its neighbors
/// contradict it.
#[test]
fn a_file_that_does_not_fit_its_place_does_not_get_the_name() {
    let disk = stopped();
    let path = segment_path(bases(&disk)[1]);
    let copy = path.with_file_name("old.seg");
    let file = disk.storage().open(&copy, OpenMode::CreateNew).unwrap();
    file.write_at(Position(0), &[&read_file(&disk, &path)]).unwrap();
    file.sync().unwrap();

    let done = mend(&disk, data(), None);
    assert!(matches!(&done.steps[..], [Step { action: Action::Quarantine, .. }]), "{done:#?}");

    // The same position in another history.
    let disk = stopped();
    let (other_disk, engine, writer) = replica_with(1, 7..=60);
    make_checkpoint(&engine, 60, &writer);
    drop((writer, engine));
    assert_eq!(bases(&other_disk)[1], bases(&disk)[1]);

    let foreign = read_file(&other_disk, &path);
    disk.storage().remove(&path).unwrap();
    let file = disk.storage().open(&copy, OpenMode::CreateNew).unwrap();
    file.write_at(Position(0), &[&foreign]).unwrap();
    file.sync().unwrap();

    let done = mend(&disk, data(), None);
    let renamed = |step: &Step| matches!(step.action, Action::Rename { .. });
    assert!(!done.steps.iter().any(renamed), "{done:#?}");
}

fn put(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    let file = disk.storage().open(path, OpenMode::CreateNew).unwrap();
    file.write_at(Position(0), &[bytes]).unwrap();
    file.sync().unwrap();
}

/// Regression: of two files that claimed the same name, the first one got it. Here it was a stale
/// copy of the last segment, which nothing contradicted. The complete file was moved to quarantine,
/// the log ended too early and assigned offsets again.
#[test]
fn of_two_files_that_claim_one_place_neither_gets_it() {
    for (stale, full) in [("a", "b"), ("b", "a")] {
        let disk = embedded();
        let own = segment_path(*bases(&disk).last().unwrap());
        let bytes = read_file(&disk, &own);
        let first = frames(&disk, &own)[0].clone();
        let stale = own.with_extension(stale);
        let full = own.with_extension(full);
        put(&disk, &stale, &bytes[..usize::try_from(first.end).unwrap()]);
        disk.storage().rename(&own, &full).unwrap();

        for _ in 0..2 {
            let done = mend(&disk, data(), None);
            assert_eq!(done.steps, [], "{done:#?}");
            for path in [&stale, &full] {
                let is_named =
                    done.left.iter().any(|left| left.path == *path && left.why == DamageCause::Name);
                assert!(is_named && disk.files().contains(path), "{done:#?}");
            }
        }

        // After an operator has removed one, the other is renamed.
        disk.storage().remove(&stale).unwrap();
        let done = mend(&disk, data(), None);
        assert!(done.left.is_empty() && read_file(&disk, &own) == bytes, "{done:#?}");
    }
}

/// Two files claim the same name, and the copy has the right segment. Neither file is needed then,
/// and one repair is enough.
#[test]
fn files_that_claim_a_place_which_the_copy_fills_are_quarantined() {
    let disk = stopped();
    let own = segment_path(bases(&disk)[1]);
    let healthy = disk.fingerprint_of(&|path| path.starts_with(data().join("logs")));
    put(&disk, &own.with_extension("a"), &read_file(&disk, &own));
    disk.storage().rename(&own, &own.with_extension("b")).unwrap();
    let done = mend(&disk, data(), Some(other()));
    assert_eq!(done.left, [], "{done:#?}");
    assert_eq!(disk.fingerprint_of(&|path| path.starts_with(data().join("logs"))), healthy, "{done:#?}");
    assert!(mend(&disk, data(), Some(other())).steps.is_empty());
}

/// Regression: a copy of a trimmed segment got its name back, because that name was free, and the
/// next start unlinked it.
#[test]
fn a_copy_of_a_trimmed_segment_does_not_get_its_name_back() {
    let disk = embedded();
    let first = segment_path(0);
    let second = bases(&disk)[1];
    let bytes = read_file(&disk, &first);
    let (log, _) = shared(&disk);
    for number in 0..2 {
        log.trim(Offset(second)).unwrap();
        log.append_durable(&batch(100 + number, 1, 10), TimestampMs(1)).unwrap();
    }

    drop(log);
    assert!(!disk.files().contains(&first));
    put(&disk, &first.with_extension("seg.bak"), &bytes);
    let done = mend(&disk, data(), None);
    assert!(matches!(&done.steps[..], [Step { action: Action::Quarantine, .. }]), "{done:#?}");
    assert!(done.left.is_empty() && verify(&disk, data()).is_empty());
}

/// Regression: two segments had swapped names. Each was in the place of the other, so both were
/// moved to quarantine as if better ones existed. Now they are left until one of them is renamed.
#[test]
fn segments_with_each_others_names_are_left() {
    let disk = stopped();
    let one = segment_path(bases(&disk)[0]);
    let two = segment_path(bases(&disk)[1]);
    let healthy = disk.fingerprint_of(&|path| path.starts_with(data().join("logs")));
    let renamed = one.with_extension("x");
    for (from, to) in [(&one, &renamed), (&two, &one), (&renamed, &two)] {
        disk.storage().rename(from, to).unwrap();
    }

    let done = mend(&disk, data(), None);
    assert_eq!(done.steps, [], "{done:#?}");
    for path in [&one, &two] {
        assert!(done.left.iter().any(|left| left.path == *path), "{done:#?}");
    }

    disk.storage().rename(&one, &renamed).unwrap();
    assert_eq!(mend(&disk, data(), None).left, []);
    assert_eq!(disk.fingerprint_of(&|path| path.starts_with(data().join("logs"))), healthy);
}
