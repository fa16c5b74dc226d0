use super::{NAMES, Task, named};
use crate::check;
use crate::recorder::SkippedSyncs;
use crate::scenario::Scenario;
use crate::states::Choice;

/// How often to record each recovery again.
const AGAIN: usize = 2;

/// Records a workload, and at each of its points the recovery from a killed process, several times.
struct Repeat;

impl Task for Repeat {
    type Output = ();

    fn with<S: Scenario>(&self, scenario: &S) {
        let name = scenario.name();
        let first = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        let again = check::record(scenario, SkippedSyncs::Nothing).unwrap();
        assert!(first.operations == again.operations, "the workload {name} differs between runs");
        for point in first.points() {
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

/// Regression test. raft-engine read its two queues on two threads, and the faster thread truncated
/// its torn tail first. The name of a second crash counts the operations of the recovery before it.
/// So two runs had different results, and the printed command could rebuild a state without the
/// violation.
#[test]
#[ignore = "slow: cargo xtask slow-tests"]
fn workloads_and_recoveries_are_deterministic() {
    for name in NAMES {
        named(name, &Repeat, false).unwrap();
    }
}
