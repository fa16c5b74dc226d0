//! A replica lost segments and has its raft log. It gets the files and the checkpoint of another
//! replica, with a crash at each step.

use std::path::Path;

use tidelog_engine::replica::Checkpoint;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::Offset;

use super::super::*;
use super::installation::assert_same_as;
use super::site::{CONFIG, GROUP, Leader, Site, entry};

/// A follower with a checkpoint of 50 batches. Then it lost all segments of its first log.
fn with_lost_segments(leader: &Leader) -> Site {
    let mut site = leader.follower(50);
    site.close();
    let dir = Path::new("/data/logs/7/0");
    for path in site.disk.files().iter().filter(|path| path.starts_with(dir)) {
        site.storage.remove(path).unwrap();
    }

    site.storage.sync_dir(dir).unwrap();
    site.open();
    assert!(!site.writers[0].damage().is_empty());
    leader.fetch(&site).unwrap();
    site
}

fn repaired(site: &mut Site, leader: &Leader) -> Result<Checkpoint, SnapshotError> {
    site.writers.clear();
    repair(&site.engine(), GROUP, leader.metadata.snapshot, leader.metadata.digest)
}

/// Checks that all served records are those of the other replica. Returns the number of refused
/// offsets.
fn refused(site: &Site, leader: &Leader) -> usize {
    let mut refused = 0;
    for (ours, theirs) in site.writers.iter().zip(&leader.site.writers) {
        let ours = ours.reader();
        let theirs = theirs.reader();
        for offset in (ours.start().max(theirs.start()).get()..ours.end().get()).map(Offset) {
            match ours.read(offset, 1) {
                Ok(read) => assert_eq!(read.batches, theirs.read(offset, 1).unwrap().batches, "{offset}"),
                Err(_) => refused += 1,
            }
        }
    }
    refused
}

#[test]
fn lost_segments_are_restored_and_later_batches_have_the_same_result() {
    let leader = Leader::new();
    let mut site = with_lost_segments(&leader);
    assert!(refused(&site, &leader) > 0);
    let checkpoint = repaired(&mut site, &leader).unwrap();
    site.open_logs(&checkpoint);
    assert_same_as(&site, &leader);
    assert_eq!(refused(&site, &leader), 0);
    site.append(60, 80);
    assert_eq!(site.writers[0].state(), leader.site.writers[0].state());
}

/// A crash may leave files of the other replica between its own. The next start never serves wrong records,
/// and completes the repair before the group runs.
///
/// Regression: the log had segments of two replicas that were compacted to different goals, so a deleted key
/// could come back.
#[test]
fn a_crash_during_a_repair_serves_nothing_wrong_and_the_next_start_completes_it() {
    let leader = Leader::new();
    let mut before = with_lost_segments(&leader);
    before.close();
    before.disk.crash(Crash::LoseUnsynced);

    let cuts = (0..3).map(|seed| Crash::PowerCut { seed });
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced].into_iter().chain(cuts) {
        let mut old = 0;
        let mut new = 0;
        for change in 0.. {
            let disk = before.disk.fork();
            let storage = disk.storage();
            let dir = Path::new("/data").to_owned();
            let mut site = Site { disk, storage, dir, engine: None, writers: Vec::new(), config: CONFIG };
            site.open();
            site.disk.stop_at(site.disk.changes() + change);

            let done = repaired(&mut site, &leader).is_ok() && !site.disk.is_stopped();
            site.close();
            site.disk.crash(crash);

            site.open();
            refused(&site, &leader);
            site.writers.clear();

            let finished = finish_repair(&site.engine(), GROUP).unwrap();
            let mut checkpoint = site.engine().load_checkpoint(GROUP).unwrap().unwrap().newest;
            if checkpoint.applied == leader.metadata.snapshot {
                new += 1;
            } else {
                // It had not begun.
                old += 1;
                assert_eq!((finished, checkpoint.applied), (None, entry(51, 1)));
                leader.fetch(&site).unwrap();
                checkpoint = repaired(&mut site, &leader).unwrap();
            }

            site.open_logs(&checkpoint);
            assert_same_as(&site, &leader);
            if done {
                break;
            }
        }
        assert!(old > 0 && new > 0, "{crash:?}: {old} times the old checkpoint, {new} times the new one");
    }
}
