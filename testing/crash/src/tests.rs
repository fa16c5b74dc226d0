//! Tests of the enumeration: it finds seeded defects, and every run has the same results.

use std::num::NonZeroUsize;

use tidelog_testkit::sized;

use crate::recorder::SkippedSyncs;
use crate::run::{Outcome, Plan};
use crate::states::Effort;
use crate::workloads::{replay, run_named};

fn plan(threads: usize) -> Plan {
    Plan {
        points_one_in: 1,
        first: Effort { exhaustive: 32, systematic: 4, seeds: 4 },
        again_one_in: 50,
        again: Effort { exhaustive: 4, systematic: 2, seeds: 1 },
        again_points: 4,
        threads: NonZeroUsize::new(threads).unwrap(),
        skipped_syncs: SkippedSyncs::Nothing,
    }
}

fn run(workload: &str, plan: &Plan) -> Outcome {
    run_named(workload, plan, false, &|_, _| ()).unwrap().unwrap()
}

/// The order of the threads does not affect which states are checked and which recoveries are
/// found.
///
/// Regression: the enumeration skipped a state after a second crash if it had seen that state after a first
/// one. But more records had been acknowledged by then.
#[test]
fn the_sums_do_not_depend_on_the_threads() {
    let one = run("first", &plan(1));
    let three = run("first", &plan(3));
    assert_eq!(one.tally.violations, []);
    assert_eq!(one.tally.tried, three.tally.tried);
    assert_eq!(one.tally.images, three.tally.images);
    assert_eq!(one.tally.images_again, three.tally.images_again);
    assert_eq!(one.tally.recoveries, three.tally.recoveries);
    assert!(one.tally.images.len() > 50, "{} images", one.tally.images.len());
    assert!(one.tally.images_again.len() > 50, "{} after a second crash", one.tally.images_again.len());
    assert!(one.tally.exhausted > 20, "{} exhausted points", one.tally.exhausted);
}

/// A disk that does not sync files loses acknowledged data, even the identity of the node.
/// Rebuilding the state shows each violation again.
#[test]
fn syncs_that_do_nothing_are_found() {
    let plan = Plan { skipped_syncs: SkippedSyncs::FileSyncs, ..plan(2) };
    let found = run("first", &plan).tally.violations;
    let first = found.first().expect("acknowledged data is lost");
    let again = replay(&first.state, SkippedSyncs::FileSyncs, false).unwrap().unwrap();
    assert_eq!(again.broken.as_ref(), Some(&first.broken));
    assert!(!again.operations.is_empty());
    let kept = replay(&first.state, SkippedSyncs::Nothing, false).unwrap().unwrap();
    assert_eq!(kept.broken, None, "the same point without the defect");
}

/// A disk that does not sync directories loses whole files.
#[test]
fn directory_syncs_that_do_nothing_are_found() {
    let plan = Plan { skipped_syncs: SkippedSyncs::DirectorySyncs, ..plan(2) };
    assert!(!run("first", &plan).tally.violations.is_empty());
}

/// The same for the syncs of the raft log.
#[test]
fn a_raft_log_whose_syncs_do_nothing_is_found() {
    let points_one_in = sized(11, 1);
    let plan = Plan { points_one_in, skipped_syncs: SkippedSyncs::FileSyncs, again_one_in: 0, ..plan(2) };
    assert!(!run("raft", &plan).tally.violations.is_empty());
}

/// After a crash of only the process, recovery reads data from the page cache and returns it to
/// clients. A later power failure must not lose this data.
#[test]
fn recovery_that_does_not_sync_what_it_keeps_is_found() {
    let found = run_named("first", &plan(2), true, &|_, _| ()).unwrap().unwrap().tally.violations;
    assert!(!found.is_empty());
}

/// Checks every point of a workload with a crash of only the process.
fn kills(workload: &str) -> Outcome {
    let none = Effort { exhaustive: 0, systematic: 1, seeds: 0 };
    let plan = Plan { first: none, again_one_in: u64::MAX, again: none, again_points: 30, ..plan(2) };
    run(workload, &plan)
}

/// Regression test. raft-engine had created its next file, and the process was killed before the
/// directory was synced. The next start found the file in the page cache and wrote entries to it,
/// which it synced and acknowledged. Nothing ever synced the name of the file, so a power failure
/// lost the file with the entries.
#[test]
fn a_raft_log_file_without_a_durable_name_is_synced_before_use() {
    for workload in ["raft", "recycled"] {
        assert_eq!(kills(workload).tally.violations, []);
    }
}

/// Regression test. One batch of entries was unsynced and the next one was being written when the
/// power failed. A sector of the first batch was lost. At the start, raft-engine checks only the
/// entries of the last batch, so it accepted the torn ones, and the group did not load.
#[test]
fn no_valid_batch_follows_torn_entries() {
    for workload in ["raft", "recycled"] {
        assert_eq!(run(workload, &Plan { again_one_in: 0, ..plan(2) }).tally.violations, []);
    }
}

/// On a full disk, a shrink copies the kept entries and votes, and then removes and truncates the files that had them. The power
/// may fail between any two of these operations.
#[test]
fn a_power_cut_during_a_shrink_loses_no_synced_entry_or_vote() {
    let first = Effort { exhaustive: 8, systematic: 1, seeds: 0 };
    let plan = Plan { points_one_in: sized(5, 1), first, again_one_in: 0, ..plan(2) };
    assert_eq!(run("shrink", &plan).tally.violations, []);
}

/// Regression test. A staged segment was renamed into its log, and the process was killed before
/// the directory was synced. The next start found the segment there and wrote the checkpoint that
/// names it. A power failure then moved the segment back to the staging directory, and its records
/// were reported as damaged.
#[test]
fn an_installed_segment_without_a_durable_name_is_synced_before_use() {
    assert_eq!(kills("install").tally.violations, []);
}
