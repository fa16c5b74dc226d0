//! Injects every possible fault at every call site of the storage trait.
//!
//! The workload runs once and all of its calls are recorded. It then runs again for each call site
//! and each fault, which occurs once or permanently. Afterwards the disk is repaired, the power is
//! cut, and the remaining data is compared with the acknowledged data.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use tidelog_engine::storage::sim_disk::{Call, Recurrence, SimDisk};
use tidelog_testkit::sized;

use super::outcome::{Outcomes, Table, missing_from, rendered};
use super::promise::Harm;
use super::sites::{Kind, Role, Site, Target, targets};
use super::{consensus, embedded};

/// Result of one run of a workload.
#[derive(Debug, Default)]
pub(crate) struct RunResult {
    /// The results that callers got for the neighbor log, and for all other logs.
    pub(crate) told: Outcomes,
    pub(crate) neighbour_told: Outcomes,
    pub(crate) violations: Vec<String>,
    /// Number of calls before each phase.
    pub(crate) phases: Vec<(&'static str, usize)>,
    /// The calls recorded until the disk was repaired.
    pub(crate) calls: Vec<Call>,
}

/// Runs on a disk, repairs it and checks the result.
type Workload = fn(&SimDisk, Harm, bool, Recurrence) -> RunResult;

/// Runs a workload with a fault at one call.
fn strike(
    workload: Workload,
    target: &Target,
    kind: Kind,
    lasting: Recurrence,
) -> Result<Outcomes, Vec<String>> {
    let disk = SimDisk::new(3);
    disk.inject(kind.fault(&target.call, target.nth, lasting));
    let mut run = workload(&disk, kind.harm(), target.site.role == Role::Checkpoint, lasting);
    if !run.neighbour_told.is_empty() && !kind.may_reach_the_neighbour(&target.call.path) {
        run.violations.push(format!("a call for the neighbour log returned {:?}", run.neighbour_told));
    }
    if run.violations.is_empty() {
        run.told.append(&mut run.neighbour_told);
        Ok(run.told)
    } else {
        Err(run.violations)
    }
}

/// Makes one in `one_in` of the runs that inject a fault into a call. The calls of one site may have different results, so the
/// table shows those of the first, the second and the last call.
fn enumerate(workload: Workload, targets: &[Target], one_in: usize) -> (Table, Vec<String>, usize) {
    let mut table = Table::new();
    let mut violations = Vec::new();
    let mut runs = 0;
    let mut by_site: BTreeMap<&Site, Vec<&Target>> = BTreeMap::new();
    for target in targets {
        by_site.entry(&target.site).or_default().push(target);
    }

    let calls = by_site.values().flat_map(|calls| {
        let of = calls.len();
        calls.iter().enumerate().map(move |(place, target)| (target, place < 2 || place + 1 == of))
    });
    for (target, is_shown) in calls {
        for kind in Kind::of(target.site.operation) {
            for lasting in [Recurrence::Once, Recurrence::Always] {
                if lasting == Recurrence::Always && kind.harm() == Harm::Destroys {
                    continue;
                }

                runs += 1;
                if runs % one_in != 0 {
                    continue;
                }

                let place = format!(
                    "{kind} {lasting:?} at {:?} #{} {}",
                    target.site,
                    target.nth,
                    target.call.path.display()
                );

                match catch_unwind(AssertUnwindSafe(|| strike(workload, target, *kind, lasting))) {
                    Ok(Ok(mut told)) if is_shown => {
                        table.entry((target.site.clone(), *kind)).or_default().append(&mut told);
                    }
                    Ok(Ok(_)) => {}
                    Ok(Err(found)) => violations.push(format!("{place}: {}", found.join(" | "))),
                    Err(_) => violations.push(format!("{place}: panicked")),
                }
            }
        }
    }
    (table, violations, runs / one_in)
}

/// Runs the workload without a fault and records its calls.
fn recorded(workload: Workload) -> Vec<Target> {
    let disk = SimDisk::new(3);
    disk.note_calls();
    let run = workload(&disk, Harm::None, false, Recurrence::Once);
    assert_eq!(run.violations, [""; 0], "without any fault");
    targets(&run.calls, &run.phases)
}

/// The table of a workload in the document, between its markers.
fn documented(name: &str) -> &'static str {
    let all = include_str!("../../../../../docs/testing/faults.md");
    let from = all.split_once(&format!("<!-- table: {name} -->")).map_or("", |(_, from)| from);
    from.split_once("<!-- end of table -->").map_or("", |(table, _)| table).trim()
}

/// Injects faults into the calls of a workload. The document must show the results.
fn holds_at_every_call(name: &str, workload: Workload) {
    // A prime number, so that the sample has each fault of an operation.
    let one_in = sized(37, 1);
    let (table, violations, runs) = enumerate(workload, &recorded(workload), one_in);
    println!("{name}: {runs} runs, {} sites and faults", table.len());
    assert!(violations.is_empty(), "{}", violations.join("\n"));

    let shown = rendered(&table);
    assert!(
        one_in > 1 || documented(name) == shown,
        "docs/testing/faults.md differs from the results; put this between its markers:\n\n{shown}"
    );

    let missing = missing_from(documented(name), &table);
    assert!(
        missing.is_empty(),
        "docs/testing/faults.md lacks {missing:?}; the full size prints the new table"
    );
}

#[test]
fn no_fault_at_any_call_breaks_a_promise_of_an_embedded_log() {
    holds_at_every_call("embedded", embedded::run);
}

#[test]
fn no_fault_at_any_call_breaks_a_promise_under_consensus() {
    holds_at_every_call("consensus", consensus::run);
}
