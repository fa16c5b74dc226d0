//! The installation of a snapshot, with a crash at each step.

use std::path::Path;
use std::sync::Arc;

use raft::eraftpb::{Entry, HardState};
use tidelog_engine::replica::Checkpoint;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_testkit::sized;
use tidelog_wire::ids::Term;

use super::super::*;
use super::site::{CONFIG, GROUP, Leader, Site, entry};
use crate::core::SnapshotInstallation;
use crate::raft_log::{GroupWrite, InstallChange, InstallMark, RaftLog, SimLog, SimLogOptions};

fn raft_log(site: &Site) -> SimLog {
    SimLog::open(Arc::clone(&site.storage), &site.dir.join("raft"), SimLogOptions::default()).unwrap()
}

fn mark(leader: &Leader) -> InstallMark {
    let snapshot = leader.metadata.snapshot;
    InstallMark { index: snapshot.index, term: snapshot.term, digest: leader.metadata.digest }
}

fn hard_state(leader: &Leader) -> HardState {
    let snapshot = leader.metadata.snapshot;
    HardState { term: snapshot.term.get(), vote: 0, commit: snapshot.index.get(), ..HardState::default() }
}

/// A follower with 40 batches, a raft log, and the staged snapshot.
fn staged(leader: &Leader) -> Site {
    let site = leader.follower(40);
    let entries = (42..=45).map(|index| Entry { index, term: 1, ..Entry::default() }).collect();
    let state = HardState { term: 1, commit: 41, ..HardState::default() };
    let log = raft_log(&site);
    let write = GroupWrite { entries, hard_state: Some(state), ..GroupWrite::new(GROUP) };
    log.write(&[write], true).unwrap();
    leader.fetch(&site).unwrap();
    site
}

/// Writes the install mark and installs the snapshot, as the runtime does.
fn install_snapshot(site: &mut Site, leader: &Leader) -> Result<(), SnapshotError> {
    let log = raft_log(site);
    let checkpoint = install_with(site, leader, &log)?;
    site.open_logs(&checkpoint);
    Ok(())
}

fn install_with(site: &mut Site, leader: &Leader, log: &SimLog) -> Result<Checkpoint, SnapshotError> {
    site.writers.clear();
    let set = GroupWrite {
        hard_state: Some(hard_state(leader)),
        install: InstallChange::Set(mark(leader)),
        ..GroupWrite::new(GROUP)
    };
    log.write(&[set], true)?;
    let switch = SnapshotInstallation { group: GROUP, mark: mark(leader), hard_state: hard_state(leader) };
    install(&site.engine(), log, &switch)
}

/// Restarts, and finishes an interrupted installation. Returns whether the new state is there.
fn restart(site: &mut Site) -> bool {
    site.open();
    let log = raft_log(site);
    let held = log.load(GROUP).unwrap();
    if let Some(mark) = held.install {
        site.writers.clear();
        let switch = SnapshotInstallation { group: GROUP, mark, hard_state: held.hard_state };
        let checkpoint = install(&site.engine(), &log, &switch).unwrap();
        site.open_logs(&checkpoint);
    }

    let held = log.load(GROUP).unwrap();
    assert_eq!(held.install, None);
    let applied = site.engine().load_checkpoint(GROUP).unwrap().unwrap().newest.applied;
    if applied == entry(61, 3) {
        assert_eq!(held.span, None, "the old entries are removed");
        assert_eq!(held.hard_state.commit, 61);
        true
    } else {
        assert_eq!(applied, entry(41, 1));
        assert_eq!(held.span.unwrap().last.get(), 45, "the old entries are complete");
        assert_eq!(held.term(held.span.unwrap().last), Some(Term(1)));
        false
    }
}

pub(super) fn assert_same_as(site: &Site, leader: &Leader) {
    for number in 0..2 {
        let ours = &site.writers[number];
        assert_eq!(ours.state().end.get(), 180);
        let theirs = leader.site.writers[number].reader().chain_at(ours.state().end).unwrap();
        assert_eq!(ours.state().chain, theirs);
        assert_eq!(site.read_all(number), leader.site.read_all(number)[..site.read_all(number).len()]);
    }
    for (log, file) in leader.manifest.files() {
        let path = format!("logs/{}/{}/{:020}.seg", log.generation, log.partition, file.base.get());
        let length = usize::try_from(file.length).unwrap();
        let ours = site.bytes(&site.dir.join(&path));
        let theirs = leader.site.bytes(&leader.site.dir.join(&path));
        assert_eq!(ours[..length], theirs[..length], "{path}");
    }
}

/// Regression: the checkpoint from before the snapshot kept the trimmed segments until the group took a new entry. On a full
/// disk, the snapshots of other groups waited for that space.
#[test]
fn the_installation_frees_the_segments_that_the_snapshot_has_trimmed() {
    let leader = Leader::new();
    let mut site = staged(&leader);
    let trimmed = site.dir.join(format!("logs/7/1/{:020}.seg", 0));
    assert!(site.disk.files().contains(&trimmed));
    install_snapshot(&mut site, &leader).unwrap();
    assert!(!site.disk.files().contains(&trimmed));
}

#[test]
fn after_the_installation_segments_and_chains_are_those_of_the_leader() {
    let leader = Leader::new();
    let mut site = staged(&leader);
    install_snapshot(&mut site, &leader).unwrap();
    assert_same_as(&site, &leader);
    // Later batches have the same result as on the leader.
    site.append(60, 80);
    assert_eq!(site.writers[0].state(), leader.site.writers[0].state());
    assert!(!site.disk.files().iter().any(|path| path.starts_with("/data/staging")));
}

#[test]
fn an_empty_replica_gets_the_whole_snapshot() {
    let leader = Leader::new();
    let mut site = Site::format(1);
    leader.fetch(&site).unwrap();
    install_snapshot(&mut site, &leader).unwrap();
    assert_same_as(&site, &leader);
}

/// Regression: a node got a new replica of a group. The checkpoints of the earlier replica were newer than
/// the snapshot, so the node opened the group from one of them. Then the next entry did not fit.
#[test]
fn newer_checkpoints_of_an_earlier_replica_are_removed() {
    let leader = Leader::new();
    let mut site = leader.follower(70);
    site.append(70, 75);
    site.checkpoint(entry(76, 3), entry(76, 3));
    leader.fetch(&site).unwrap();
    install_snapshot(&mut site, &leader).unwrap();

    let loaded = site.engine().load_checkpoint(GROUP).unwrap().unwrap();
    assert_eq!((loaded.newest.applied, loaded.older), (entry(61, 3), None));
    assert_same_as(&site, &leader);
    site.append(60, 80);
    assert_eq!(site.writers[0].state(), leader.site.writers[0].state());

    site.close();
    site.disk.crash(Crash::LoseUnsynced);
    site.open();
    assert_same_as(&site, &leader);
}

fn crashed_at(before: &SimDisk, leader: &Leader, change: u64, crash: Crash) -> (Site, bool) {
    let disk = before.fork();
    let storage = disk.storage();
    let mut site = Site {
        disk,
        storage,
        dir: Path::new("/data").to_owned(),
        engine: None,
        writers: Vec::new(),
        config: CONFIG,
    };

    site.open();
    let log = raft_log(&site);
    site.disk.stop_at(site.disk.changes() + change);

    let done = install_with(&mut site, leader, &log).is_ok() && !site.disk.is_stopped();
    drop(log);
    site.close();
    site.disk.crash(crash);
    (site, done)
}

/// The node crashes at the first, second, and every later disk change of the installation. A
/// restart finds the complete old state or the complete new one, and from some change on always the
/// new one.
#[test]
fn a_crash_at_any_step_leaves_the_old_state_or_the_new_one() {
    let leader = Leader::new();
    let mut site = staged(&leader);
    site.close();
    site.disk.crash(Crash::LoseUnsynced);

    let crashes = [Crash::ProcessOnly, Crash::LoseUnsynced]
        .into_iter()
        .chain((0..sized(2, 12)).map(|seed| Crash::PowerCut { seed }));
    for crash in crashes {
        let mut old = 0;
        let mut new = 0;
        for change in 0.. {
            let (mut site, done) = crashed_at(&site.disk, &leader, change, crash);
            if restart(&mut site) {
                new += 1;
                assert_same_as(&site, &leader);
            } else {
                old += 1;
                assert_eq!(site.read_all(0).len(), 40);
            }
            if done {
                break;
            }
        }
        assert!(old > 0 && new > 3, "{crash:?}: {old} times the old state, {new} times the new one");
    }
}

/// The node crashes again while a restart finishes the installation.
#[test]
fn a_crash_while_finishing_an_installation_is_recovered_too() {
    let leader = Leader::new();
    let mut site = staged(&leader);
    site.close();
    site.disk.crash(Crash::LoseUnsynced);
    for first in (0..40).step_by(4) {
        for second in (0..30).step_by(4) {
            let (mut site, _) = crashed_at(&site.disk, &leader, first, Crash::PowerCut { seed: first });
            site.open();
            let log = raft_log(&site);
            let Some(mark) = log.load(GROUP).unwrap().install else { continue };
            site.writers.clear();
            site.disk.stop_at(site.disk.changes() + second);

            let switch = SnapshotInstallation { group: GROUP, mark, hard_state: hard_state(&leader) };
            drop(install(&site.engine(), &log, &switch));
            drop(log);
            site.close();
            site.disk.crash(Crash::PowerCut { seed: second });
            assert!(restart(&mut site), "once the mark is written, the installation is finished");
            assert_same_as(&site, &leader);
        }
    }
}

#[test]
fn an_installation_without_its_staged_files_fails_with_an_error() {
    let leader = Leader::new();
    let mut site = staged(&leader);
    site.storage.remove(&site.dir.join("staging/1/manifest")).unwrap();
    let error = install_snapshot(&mut site, &leader).unwrap_err();
    assert!(matches!(error, SnapshotError::StagingLost { .. }), "{error}");
}
