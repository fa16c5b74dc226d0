use tidelog_consensus::raft_log::EngineLogOptions;
use tidelog_engine::defects::{Defect, play};
use tidelog_testkit::sized;

use super::{NAMES, Task, named, raft};
use crate::recorder::SkippedSyncs;
use crate::scenario::{Breach, Scenario, data, formatted};
use crate::states::Choice;
use crate::{check, raft_files};

/// How often to record each recovery again.
const AGAIN: usize = 2;

/// Records a workload, and at its points the recovery from a killed process, several times.
struct RepeatTask;

impl Task for RepeatTask {
    type Output = ();

    fn with<S: Scenario>(&self, scenario: &S) {
        let name = scenario.name();
        let first = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        let again = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        assert!(first.operations == again.operations, "the workload {name} differs between runs");
        for point in first.points().into_iter().step_by(sized(17, 1)) {
            let crashed = Choice::Process.crash(&first.disk_at(point).unwrap());
            let guarantee = first.guarantee_at(point).unwrap();
            let record = || {
                check::record_recovery(scenario, &crashed, guarantee, SkippedSyncs::Nothing)
                    .unwrap()
                    .operations
            };
            let recovery = record();

            for _ in 0..AGAIN {
                assert!(recovery == record(), "the recovery at point {point} of {name} differs between runs");
            }
        }
    }
}

/// Lets one in so many syncs of a workload fail, and returns the points whose recovery breaks a guarantee.
struct SyncFailureTask {
    one_in: usize,
}

impl Task for SyncFailureTask {
    type Output = Vec<(usize, Breach)>;

    fn with<S: Scenario>(&self, scenario: &S) -> Self::Output {
        let trace = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        let points: Vec<usize> =
            trace.points().into_iter().filter(|point| trace.syncs_after(*point)).collect();
        assert!(!points.is_empty(), "{} syncs no file", scenario.name());

        let violation = |point| {
            let crashed = Choice::FailedSyncs.crash(&trace.disk_at(point).unwrap());
            let checked = check::check_all(scenario, &crashed, trace.guarantee_at(point).unwrap());
            checked.err().map(|broken| (point, broken))
        };
        points.into_iter().step_by(self.one_in).filter_map(violation).collect()
    }
}

/// The first violation that `defect` causes, which the same points must not have without it. To be quick, this checks one
/// state at each point.
fn violation_of(defect: Defect, scenario: &impl Scenario) -> Breach {
    let first_violation = |defect, points: usize| {
        play(defect);
        let trace = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        play(None);
        trace.points().into_iter().take(points).enumerate().find_map(|(checked, point)| {
            let crashed = Choice::Lose.crash(&trace.disk_at(point).unwrap());
            let opened = check::check_open(scenario, &crashed, trace.guarantee_at(point).unwrap());
            opened.err().map(|broken| (checked, broken))
        })
    };

    let (checked, broken) = first_violation(Some(defect), usize::MAX).expect("something is lost");
    assert_eq!(first_violation(None, checked + 10), None, "the same points without the defect");
    broken
}

/// A power failure loses a frame that is not synced, and with it the acknowledged entry that refers to it.
#[test]
fn a_reference_to_an_unsynced_frame_is_found() {
    let broken = violation_of(Defect::ReferBeforeSync, &super::NODE_ONCE);
    assert!(broken.0.contains("the raft log"), "{broken}");
}

#[test]
fn a_checkpoint_of_frames_that_are_only_in_a_buffer_is_found() {
    let broken = violation_of(Defect::CheckpointOfBuffer, &super::BUFFERS);
    assert!(broken.0.contains("log"), "{broken}");
}

#[test]
fn a_checkpoint_of_a_parent_before_that_of_its_child_is_found() {
    let broken = violation_of(Defect::ParentBeforeChild, &super::SPLIT);
    assert!(broken.0.contains("open the child"), "{broken}");
}

/// Regression test. raft-engine read its two queues on two threads, and the faster thread truncated
/// its torn tail first. The name of a second crash counts the operations of the recovery before it.
/// So two runs had different results, and the printed command could rebuild a state without the
/// violation.
#[test]
fn workloads_and_recoveries_are_deterministic() {
    for name in NAMES {
        named(name, &RepeatTask, false).unwrap();
    }
}

/// Regression: a sync of the raft log failed, and the node was restarted as its error says. The start found the batch
/// in the page cache, from which Linux never writes it. A power cut then left a hole there, and all entries
/// that were acknowledged behind it were lost.
#[test]
fn a_start_after_a_failed_sync_of_the_raft_log_keeps_later_entries() {
    for name in ["raft", "recycled", "shrink"] {
        assert_eq!(named(name, &SyncFailureTask { one_in: 1 }, false).unwrap(), [], "{name}");
    }
}

#[test]
fn no_start_trusts_the_pages_of_a_failed_sync() {
    for name in NAMES {
        assert_eq!(named(name, &SyncFailureTask { one_in: sized(5, 1) }, false).unwrap(), [], "{name}");
    }
}

/// Regression: a start filled the rest of an almost full XFS volume with spare files for the raft log. XFS then refused
/// to create any file, so this start and all later ones failed.
#[test]
fn a_raft_log_prefills_files_only_if_the_disk_has_ample_space() {
    const PREFILL_BYTES: u64 = 1 << 20;
    let options = EngineLogOptions {
        file_bytes: PREFILL_BYTES / 2,
        purge_bytes: 4 * PREFILL_BYTES,
        prefill_bytes: PREFILL_BYTES,
        ..raft::OPTIONS
    };

    let taken_of = |free_bytes| {
        let disk = formatted().unwrap();
        disk.set_free_bytes(free_bytes);
        let _running = raft_files::open(&disk.storage(), raft::dir(), options).unwrap();
        free_bytes - disk.storage().free_bytes(data()).unwrap()
    };
    assert!(taken_of(100 * PREFILL_BYTES) >= PREFILL_BYTES);
    assert!(taken_of(PREFILL_BYTES + PREFILL_BYTES / 8) < PREFILL_BYTES * 3 / 4);
}
