//! A replica drops obsolete records, and then continues without the snapshot: by entries, or after an unsafe recovery.

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::Offset;

use super::super::*;
use super::site::{GROUP, LARGE_SEGMENTS, Leader, Site, entry, log};

/// A follower with 120 records in each log. It has dropped them in log 0, as if the snapshot had deleted that.
fn without_log_0(leader: &Leader) -> Site {
    let site = leader.follower(40);
    let mut fetcher = leader.fetcher(&site);
    let ask = fetcher.next_step().unwrap();
    leader.serve(&mut fetcher, &ask, u64::MAX).unwrap();
    remove_obsolete(&site.engine(), GROUP, leader.metadata.digest, &[log(0)]).unwrap();
    assert!(site.writers[0].reader().read(Offset(60), 1).is_err());
    site
}

fn restart(site: &mut Site) {
    site.close();
    site.disk.crash(Crash::LoseUnsynced);
    site.open();
    site.writers.clear();
    let engine = site.engine();
    remove_obsolete_again(&engine, GROUP);
    site.open_logs(&engine.load_checkpoint(GROUP).unwrap().unwrap().newest);
}

/// Regression: the record had the offsets of the snapshot. So a start removed records that the replica had appended later.
#[test]
fn records_behind_the_checkpoints_never_become_obsolete() {
    for leader in [Leader::new(), Leader::of(LARGE_SEGMENTS)] {
        let mut site = without_log_0(&leader);
        site.append(40, 80);
        for index in [81, 82] {
            site.checkpoint(entry(index, 1), entry(index, 1));
        }

        restart(&mut site);

        let ours = site.writers[0].reader();
        let theirs = leader.site.writers[0].reader();
        for offset in (120..240).map(Offset) {
            assert_eq!(ours.read(offset, 1).unwrap().batches, theirs.read(offset, 1).unwrap().batches);
        }
        assert_eq!(ours.file_damage(), []);
    }
}

#[test]
fn a_segment_with_a_hole_takes_appends_as_on_other_replicas_and_is_no_damage() {
    let leader = Leader::of(LARGE_SEGMENTS);
    let mut site = without_log_0(&leader);
    restart(&mut site);
    site.append(40, 80);
    assert_eq!(site.writers[0].state(), leader.site.writers[0].state());
    site.writers[0].end_segment(Offset::ZERO).unwrap();
    site.checkpoint(entry(81, 1), entry(81, 1));

    restart(&mut site);

    let reader = site.writers[0].reader();
    assert!(reader.read(Offset(60), 1).is_err());
    reader.read(Offset(120), 1).unwrap();
    assert_eq!((reader.file_damage(), site.engine().recovery_counts().damaged_offsets), (Vec::new(), 0));
}

/// Another leader may offer an older snapshot. A footer does not show that its segment has a hole.
#[test]
fn a_snapshot_that_has_obsolete_records_reuses_no_segment_with_a_hole() {
    let leader = Leader::of(tidelog_engine::replica::LogConfig { segment_bytes: 20 << 10, epoch_base: 0 });
    let mut site = without_log_0(&leader);
    site.append(40, 60);
    site.checkpoint(entry(60, 1), entry(60, 1));
    assert!(site.writers[0].state().active_base > Offset::ZERO, "the segment with the hole is sealed");

    let staged = leader.fetch(&site).unwrap();

    assert_eq!(staged.reused, [(log(1), Offset::ZERO)]);
}
