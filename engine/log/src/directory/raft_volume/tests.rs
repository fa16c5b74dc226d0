//! A data directory and a raft volume on two file systems of a simulated disk.

use tidelog_wire::ids::{ClusterId, NodeId, TimestampMs};

use super::*;
use crate::data_directory::NewIdentity;
use crate::replica::engine::Engine;
use crate::storage::moving::{UnreadablePolicy, copy_to};
use crate::storage::sim_disk::{Crash, SimDisk};
use crate::storage::{Position, create_dir_durably, read_whole, replace_file};

const NOW: TimestampMs = TimestampMs(0);
const RESERVE_BYTES: u64 = 4096;
const NODE: NewIdentity = NewIdentity { cluster: ClusterId(1), node: NodeId(2), incarnation: Incarnation(3) };

fn data() -> &'static Path {
    Path::new("/data")
}

fn volume() -> &'static Path {
    Path::new("/fast/tidelog")
}

fn disk() -> SimDisk {
    let disk = SimDisk::new(1);
    create_dir_durably(&disk, Path::new("/"), volume()).unwrap();
    disk.mount(Path::new("/fast"));
    disk
}

fn open(disk: &SimDisk, dir: &Path) -> Result<Arc<Engine>, OpenError> {
    Engine::open(disk.storage(), dir, Options { reserve_bytes: RESERVE_BYTES, ..Options::new(NOW) })
}

/// The steps of a node's start.
fn start(disk: &SimDisk, dir: &Path, new: NewIdentity, set: Option<&Path>) -> Result<Arc<Engine>, OpenError> {
    if identity(disk, dir)?.is_none() {
        check(disk, dir, set)?;
        Engine::format(&disk.storage(), dir, new)?;
    }
    attach(disk, dir, set)?;
    open(disk, dir)
}

/// The disk of a stopped node that has a raft log of two files.
fn used(set: Option<&Path>) -> SimDisk {
    let disk = disk();
    let log = start(&disk, data(), NODE, set).unwrap().raft_log_dir();
    create_dir_durably(&disk, Path::new("/"), &log).unwrap();
    for name in ["1", "2"] {
        replace_file(&disk, &log.join(name), name.as_bytes()).unwrap();
    }
    disk
}

/// Opens the data directory, checks that it has the raft log of [`used`], and returns its path.
fn complete_log(disk: &SimDisk) -> PathBuf {
    let log = open(disk, data()).unwrap().raft_log_dir();
    for name in ["1", "2"] {
        assert_eq!(read_whole(disk, &log.join(name), 1).unwrap(), name.as_bytes());
    }
    log
}

fn refuses<T: std::fmt::Debug>(disk: &SimDisk, code: &str, work: impl FnOnce() -> Result<T, OpenError>) {
    let before = disk.fingerprint();
    let error = work().unwrap_err().to_string();
    assert!(error.starts_with(code), "{error}");
    assert_eq!(disk.fingerprint(), before, "{error}");
}

/// The directories that have a raft log of [`used`], or a copy of it.
fn copies(disk: &SimDisk) -> Vec<PathBuf> {
    let files = disk.files().into_iter().filter(|path| path.ends_with("1"));
    files.map(|path| path.parent().unwrap().to_path_buf()).collect()
}

/// Whether `path` is a piece in the quarantine of `dir` that no start evicts.
fn is_kept(path: &Path, dir: &Path) -> bool {
    path.starts_with(dir.join("quarantine")) && path.to_str().unwrap().contains("-kept-")
}

/// Calls `verify` with the states that a crash at each point of `work` leaves.
fn after_each_crash(clean: &SimDisk, work: impl Fn(&SimDisk) -> bool, verify: impl Fn(&SimDisk)) {
    let whole = clean.fork();
    assert!(work(&whole));
    for stop in clean.changes()..=whole.changes() {
        let cuts = (0..4).map(|seed| Crash::PowerCut { seed: stop * 4 + seed });
        for crash in cuts.chain([Crash::ProcessOnly, Crash::LoseUnsynced]) {
            let disk = clean.fork();
            disk.stop_at(stop);
            work(&disk);
            disk.crash(crash);
            verify(&disk);
        }
    }
}

#[test]
fn format_1_binding_bytes_never_change() {
    let identity = Identity {
        cluster: ClusterId(1),
        incarnation: Incarnation(3),
        node: NodeId(2),
        boot_epoch: BootEpoch(5),
    };

    let new = Binding::new(&identity, volume().to_path_buf());
    let golden = Binding { renewed: Incarnation(4), previous: BootEpoch(4), ..new };
    let bytes = include_bytes!("../../../testdata/format-1/raft-volume.bin");
    assert_eq!(&golden.encode(), bytes);
    assert_eq!(Binding::decode(bytes), Ok(golden));
}

#[test]
fn a_first_start_recovers_from_every_crash() {
    let first = |disk: &SimDisk| start(disk, data(), NODE, Some(volume())).is_ok();
    after_each_crash(&disk(), first, |disk| {
        let again = NewIdentity { incarnation: Incarnation(9), ..NODE };
        assert_eq!(start(disk, data(), again, Some(volume())).unwrap().raft_log_dir(), volume().join(LOG));
    });
}

#[test]
fn a_setting_that_was_added_removed_or_changed_is_refused() {
    let other = Path::new("/fast/other");
    for (before, now) in [(None, Some(volume())), (Some(volume()), None), (Some(volume()), Some(other))] {
        let disk = used(before);
        disk.create_dir(other).unwrap();
        refuses(&disk, "E0230", || start(&disk, data(), NODE, now));
    }
}

#[test]
fn a_missing_or_empty_volume_is_refused_until_it_is_back() {
    let disk = used(Some(volume()));
    let away = Path::new("/fast/away");
    disk.rename(volume(), away).unwrap();
    refuses(&disk, "E0231", || start(&disk, data(), NODE, Some(volume())));
    disk.create_dir(volume()).unwrap();
    refuses(&disk, "E0231", || open(&disk, data()));
    refuses(&disk, "E0231", || moves::back(&disk, data(), NOW));
    disk.remove_dir(volume()).unwrap();
    disk.rename(away, volume()).unwrap();
    complete_log(&disk);
}

#[test]
fn a_new_data_directory_needs_an_empty_volume_of_its_own() {
    let disk = used(Some(volume()));
    let new = Path::new("/new");
    refuses(&disk, "E0232", || start(&disk, new, NODE, Some(volume())));
    for dir in ["/fast/missing", "/fast", "/new/raft", "/data"] {
        refuses(&disk, "E0234", || start(&disk, new, NODE, Some(Path::new(dir))));
    }
}

#[test]
fn the_volume_of_another_cluster_node_or_incarnation_is_refused() {
    let disk = used(Some(volume()));
    let own = recorded(&disk, data()).unwrap().unwrap();
    for other in [
        Binding { cluster: ClusterId(9), ..own.clone() },
        Binding { node: NodeId(9), ..own.clone() },
        Binding { incarnation: Incarnation(9), renewed: Incarnation(9), ..own },
    ] {
        other.write(&disk, volume(), OWNER).unwrap();
        refuses(&disk, "E0232", || open(&disk, data()));
    }
}

#[test]
fn a_damaged_binding_is_refused_until_the_other_one_is_copied() {
    let one = data().join(LOG);
    let other = volume().join(OWNER);
    for (damaged, intact) in [(&one, &other), (&other, &one)] {
        let disk = used(Some(volume()));
        disk.flip_bit(damaged, Position(85), 0).unwrap();
        refuses(&disk, "E0233", || open(&disk, data()));
        replace_file(&disk, damaged, &read_whole(&disk, intact, 4096).unwrap()).unwrap();
        complete_log(&disk);
    }
}

#[test]
fn a_new_incarnation_keeps_the_volume_after_every_crash_and_refuses_an_older_copy() {
    let disk = used(Some(volume()));
    let renewed = |disk: &SimDisk| Engine::renew(disk, data(), Incarnation(4)).is_ok();
    after_each_crash(&disk, renewed, |disk| drop(complete_log(disk)));
    let old = recorded(&disk, data()).unwrap().unwrap();
    assert!(renewed(&disk));
    old.write(&disk, volume(), OWNER).unwrap();
    refuses(&disk, "E0232", || open(&disk, data()));
}

#[test]
fn a_move_leaves_a_complete_raft_log_after_every_crash_and_can_be_repeated() {
    for (from, to) in [(None, volume()), (Some(volume()), data())] {
        let moved = |disk: &SimDisk| match from {
            None => moves::to_volume(disk, data(), volume(), NOW).is_ok(),
            Some(_) => moves::back(disk, data(), NOW).is_ok(),
        };
        after_each_crash(&used(from), moved, |disk| {
            complete_log(&disk.fork());
            assert!(moved(disk));
            assert_eq!(complete_log(disk), to.join(LOG));
        });
    }
}

#[test]
fn an_opening_recovers_from_every_crash_and_outdates_each_earlier_copy_of_either_directory() {
    let opened = |disk: &SimDisk| open(disk, data()).is_ok();
    after_each_crash(&used(Some(volume())), opened, |crashed| {
        for (dir, name) in [(volume(), OWNER), (data(), LOG)] {
            let disk = crashed.fork();
            let path = dir.join(name);
            let old = read_whole(&disk, &path, 4096).unwrap();
            complete_log(&disk);
            replace_file(&disk, &path, &old).unwrap();
            refuses(&disk, &format!("E0235 {}:", dir.display()), || open(&disk, data()));
        }
    });
}

#[test]
fn an_opening_uses_the_reserve_of_a_full_disk_or_volume() {
    let disk = used(Some(volume()));
    disk.set_free_bytes(0);
    let engine = open(&disk, data()).unwrap();
    // Both share their free space here, so the reserve of the data directory was enough.
    disk.set_free_bytes(0);
    engine.raft_volume().unwrap().advance(&disk, data(), BootEpoch(9)).unwrap();
    assert!(!exists(&disk, &volume().join("reserve")).unwrap());
}

#[test]
fn a_move_back_of_a_copied_data_directory_keeps_the_raft_log_of_the_original() {
    let disk = used(Some(volume()));
    let copy = Path::new("/copy");
    copy_to(&disk, data(), copy, UnreadablePolicy::Refuse).unwrap();
    moves::back(&disk, copy, NOW).unwrap();
    refuses(&disk, "E0231", || open(&disk, data()));

    // The steps of docs/errors/E0231.md.
    let piece = copies(&disk).into_iter().find(|path| is_kept(path, volume())).unwrap();
    disk.rename(&piece, &volume().join(LOG)).unwrap();
    copy_to(&disk, &data().join(LOG), &volume().join(OWNER), UnreadablePolicy::Refuse).unwrap();
    complete_log(&disk);
}

#[test]
fn the_copy_of_an_interrupted_move_is_kept_if_the_volume_or_its_raft_log_is_lost() {
    for lost in [volume().to_path_buf(), volume().join(LOG)] {
        let disk = used(Some(volume()));
        copy_to(&disk, &volume().join(LOG), &data().join(COPY), UnreadablePolicy::Refuse).unwrap();
        rename(&disk, data(), LOG, MOVING).unwrap();
        remove_if_there(&disk, &lost).unwrap();
        if lost == volume() {
            refuses(&disk, "E0231", || moves::back(&disk, data(), NOW));
            refuses(&disk, "E0231", || moves::to_volume(&disk, data(), volume(), NOW));
            moves::give_up(&disk, data(), NOW).unwrap();
        }

        open(&disk, data()).unwrap();
        let left = copies(&disk);
        assert!(matches!(left.as_slice(), [piece] if is_kept(piece, data())), "{left:?}");
    }
}

#[test]
fn an_opening_removes_the_copy_of_an_interrupted_move_back() {
    let moved = |disk: &SimDisk| moves::back(disk, data(), NOW).is_ok();
    after_each_crash(&used(Some(volume())), moved, |disk| {
        complete_log(disk);
        assert!(!exists(disk, &data().join(COPY)).unwrap());
    });
}

#[test]
fn a_move_frees_the_old_place() {
    let disk = used(None);
    moves::to_volume(&disk, data(), volume(), NOW).unwrap();
    assert_eq!(copies(&disk), [volume().join(LOG)]);
    moves::back(&disk, data(), NOW).unwrap();
    let other = NewIdentity { node: NodeId(7), ..NODE };
    start(&disk, Path::new("/new"), other, Some(volume())).unwrap();
}

#[test]
fn only_a_volume_that_is_gone_can_be_given_up_and_it_does_not_return() {
    let disk = used(Some(volume()));
    let away = Path::new("/fast/away");
    refuses(&disk, "E0234", || moves::give_up(&disk, data(), NOW));
    disk.rename(volume(), away).unwrap();
    moves::give_up(&disk, data(), NOW).unwrap();
    refuses(&disk, "E0234", || moves::to_volume(&disk, data(), away, NOW));
    disk.create_dir(volume()).unwrap();
    moves::to_volume(&disk, data(), volume(), NOW).unwrap();
    start(&disk, data(), NODE, Some(volume())).unwrap();
    disk.rename(&away.join(OWNER), &volume().join(OWNER)).unwrap();
    refuses(&disk, "E0235", || open(&disk, data()));
}

#[test]
fn a_raft_log_moves_to_the_quarantine_of_its_volume() {
    let disk = used(Some(volume()));
    let engine = open(&disk, data()).unwrap();
    let piece = engine.quarantine(&engine.raft_log_dir(), "damaged").unwrap().piece;
    assert!(piece.starts_with(volume().join("quarantine")), "{}", piece.display());
    assert_eq!(read_whole(&disk, &piece.join("1"), 1).unwrap(), b"1");
    drop(engine);
    start(&disk, data(), NODE, Some(volume())).unwrap();
}

#[test]
fn a_full_volume_releases_its_reserve_and_refuses_appends_until_it_has_space() {
    let disk = used(Some(volume()));
    let engine = open(&disk, data()).unwrap();
    let space = || engine.raft_volume().unwrap().space();
    assert!(!space().refuses_writes);
    disk.set_free_bytes(0);
    let full = space();
    assert!(full.refuses_writes && !full.reserve_held && full.free_bytes > 0, "{full:?}");
    disk.set_free_bytes(2 * RESERVE_BYTES);
    assert!(!space().refuses_writes);
}
