//! The final report, as text and as JSON.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use crate::run::{Outcome, Violation};

/// Most violations to print per workload.
const SHOWN: usize = 5;

/// Results of all workloads.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) workloads: Vec<Line>,
    /// The totals. Counts an image only once, even if several workloads produce it.
    pub(crate) all: Line,
    pub(crate) seconds: f64,
    /// Violations, limited per workload.
    pub(crate) broken: Vec<Violation>,
    /// Value of `--defect` for the command that rebuilds a state.
    pub(crate) defect: Option<String>,
}

/// Results of one workload, or of all.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    pub(crate) workload: String,
    /// File operations that can affect a crash.
    pub(crate) operations: usize,
    /// Points at which every possible state was checked.
    pub(crate) points_exhausted: u64,
    /// States after a first crash, with all checks.
    pub(crate) states_tried: u64,
    /// Distinct disk images among them.
    pub(crate) distinct_states: usize,
    /// States after a crash of the recovery, with the short check.
    pub(crate) second_states_tried: u64,
    /// Distinct disk images among those.
    pub(crate) second_distinct_states: usize,
    /// Distinct results of recovery: logs, raft log and checkpoints.
    pub(crate) distinct_recoveries: usize,
    pub(crate) violations: usize,
}

impl Report {
    /// Creates the report with its totals. `defect` is the value of `--defect`.
    pub(crate) fn new(outcomes: &[Outcome], seconds: f64, defect: Option<String>) -> Self {
        let line = |name: &str, outcomes: &[Outcome]| {
            let union = |set: fn(&Outcome) -> &BTreeSet<u64>| {
                outcomes.iter().flat_map(|outcome| set(outcome).iter()).collect::<BTreeSet<_>>().len()
            };
            Line {
                workload: name.to_owned(),
                operations: outcomes.iter().map(|outcome| outcome.operations).sum(),
                points_exhausted: outcomes.iter().map(|outcome| outcome.tally.exhausted).sum(),
                states_tried: outcomes.iter().map(|outcome| outcome.tally.tried).sum(),
                distinct_states: union(|outcome| &outcome.tally.images),
                second_states_tried: outcomes.iter().map(|outcome| outcome.tally.tried_again).sum(),
                second_distinct_states: union(|outcome| &outcome.tally.images_again),
                distinct_recoveries: union(|outcome| &outcome.tally.recoveries),
                violations: outcomes.iter().map(|outcome| outcome.tally.violations.len()).sum(),
            }
        };
        Self {
            workloads: outcomes
                .iter()
                .map(|outcome| line(outcome.workload, std::slice::from_ref(outcome)))
                .collect(),
            all: line("all", outcomes),
            seconds,
            broken: outcomes
                .iter()
                .flat_map(|outcome| outcome.tally.violations.iter().take(SHOWN))
                .cloned()
                .collect(),
            defect,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "workload     operations  exhausted      tried   distinct  2nd tried  2nd dist. recoveries violations"
        )?;
        for line in self.workloads.iter().chain([&self.all]) {
            write!(out, "{:<12} {:>10} {:>10}", line.workload, line.operations, line.points_exhausted)?;
            write!(out, " {:>10} {:>10}", line.states_tried, line.distinct_states)?;
            write!(out, " {:>10} {:>10}", line.second_states_tried, line.second_distinct_states)?;
            writeln!(out, " {:>10} {:>10}", line.distinct_recoveries, line.violations)?;
        }

        writeln!(
            out,
            "workloads {}, operations {}, states tried {}, distinct states {}, after a second crash {} and {}, \
             distinct recoveries {}, violations {}, in {:.1} s",
            self.workloads.len(),
            self.all.operations,
            self.all.states_tried,
            self.all.distinct_states,
            self.all.second_states_tried,
            self.all.second_distinct_states,
            self.all.distinct_recoveries,
            self.all.violations,
            self.seconds
        )?;

        let defect = self.defect.as_ref().map(|defect| format!(" --defect {defect}")).unwrap_or_default();
        for found in &self.broken {
            writeln!(out, "\nBROKEN: {}", found.broken)?;
            writeln!(out, "  after the operation: {}", found.operation)?;
            writeln!(out, "  repeat: cargo xtask crash-states{defect} --replay '{}'", found.state)?;
        }
        Ok(())
    }
}
