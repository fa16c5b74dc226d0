//! The workloads. For small ones all crash states are checked, for larger ones a sample.

mod archive;
mod embedded;
mod install;
mod node;
mod raft;
mod records;
#[cfg(test)]
mod tests;
mod transactions;

use tidelog_consensus::raft_log::EngineLogOptions;

use crate::recorder::SkippedSyncs;
use crate::replay::{ReplayReport, State};
use crate::run::{Outcome, Plan, run};
use crate::scenario::{Result, Scenario};
use archive::{ArchiveWorkload, Step as S};
use embedded::{EmbeddedWorkload, Step, log};
use node::Node;
use raft::{Raft, Step as R};
use transactions::{BUFFERS, BUNDLES, SPLIT, TRANSACTIONS};

/// Names of all workloads, in the order of execution.
pub(crate) const NAMES: [&str; 15] = [
    "first",
    "sizes",
    "rolls",
    "generations",
    "raft",
    "recycled",
    "shrink",
    "node",
    "node-once",
    "install",
    "archive",
    "transactions",
    "buffers",
    "split",
    "bundles",
];

/// Workloads whose states take much longer to check.
const COSTLY: [&str; 8] =
    ["sizes", "node", "node-once", "install", "transactions", "buffers", "split", "bundles"];
/// For all other workloads, check this many times as many states.
const CHEAPER: u32 = 4;

const A: tidelog_wire::ids::LogId = log(7, 0);
const B: tidelog_wire::ids::LogId = log(7, 1);
const A_AGAIN: tidelog_wire::ids::LogId = log(9, 0);

/// The first batches of a log. There are few enough states to check all of them.
const FIRST: EmbeddedWorkload = EmbeddedWorkload::small(
    "first",
    &[
        Step::Open(A),
        Step::Append(A, 1, 20),
        Step::Append(A, 2, 300),
        Step::Durable(A, 1, 700),
        Step::Append(A, 1, 1),
        Step::Idle(A),
        Step::Append(A, 1, 1_500),
        Step::Append(A, 3, 100),
    ],
);

/// Batches from one byte to more than the preallocated space.
const SIZES: EmbeddedWorkload = EmbeddedWorkload {
    segment_bytes: 4 << 20,
    ..EmbeddedWorkload::small(
        "sizes",
        &[
            Step::Open(A),
            Step::Durable(A, 1, 1),
            Step::Append(A, 1, 400),
            Step::Append(A, 1, 512),
            Step::Durable(A, 4, 5_000),
            Step::Append(A, 1, 60_000),
            Step::Durable(A, 1, 900_000),
            Step::Append(A, 1, 700_000),
            Step::Durable(A, 1, 3),
            Step::Idle(A),
        ],
    )
};

/// Two logs with many small segments: sealed, marked, trimmed, purged and restarted.
const ROLLS: EmbeddedWorkload = EmbeddedWorkload::small(
    "rolls",
    &[
        Step::Open(A),
        Step::Open(B),
        Step::Append(A, 3, 600),
        Step::Append(B, 1, 2_500),
        Step::Durable(A, 3, 600),
        Step::Append(A, 1, 3_500),
        Step::Durable(B, 1, 2_500),
        Step::Append(A, 2, 500),
        Step::Idle(A),
        Step::Trim(A),
        Step::Append(B, 1, 10),
        Step::Durable(A, 1, 3_900),
        Step::Append(A, 1, 200),
        Step::Restart,
        Step::Append(A, 1, 3_000),
        Step::Append(B, 5, 300),
        Step::Purge(B),
        Step::Durable(B, 1, 100),
        Step::Append(A, 1, 3_000),
        Step::Durable(A, 1, 100),
        Step::Trim(A),
        Step::Append(A, 1, 50),
        Step::Append(B, 1, 50),
    ],
);

/// A log is removed, and the next generation of the same name starts while old files remain.
const GENERATIONS: EmbeddedWorkload = EmbeddedWorkload::small(
    "generations",
    &[
        Step::Open(A),
        Step::Open(B),
        Step::Durable(A, 2, 1_000),
        Step::Durable(A, 2, 1_500),
        Step::Append(B, 1, 300),
        Step::Trim(A),
        Step::Remove(A),
        Step::Open(A_AGAIN),
        Step::Append(A_AGAIN, 1, 800),
        Step::Durable(A_AGAIN, 1, 30),
        Step::Restart,
        Step::Durable(A_AGAIN, 3, 1_200),
        Step::Append(A_AGAIN, 1, 2_000),
        Step::Durable(B, 1, 60),
    ],
);

const RAFT_STEPS: &[R] = &[
    R::All { bytes: 20, sync: true },
    R::Write { group: 1, entries: 2, bytes: 500, sync: false },
    R::Write { group: 2, entries: 3, bytes: 200, sync: true },
    R::Write { group: 1, entries: 1, bytes: 2_000, sync: false },
    R::Replace { group: 1, back: 2, entries: 1, sync: true },
    R::Mark { group: 2, set: true },
    R::All { bytes: 1_500, sync: false },
    R::Compact { group: 1, left: 2 },
    R::Write { group: 2, entries: 2, bytes: 1_200, sync: true },
    R::Full { group: 1, bytes: 14_000 },
    R::Mark { group: 2, set: false },
    R::Compact { group: 2, left: 1 },
    R::Compact { group: 0, left: 1 },
    R::Purge,
    R::All { bytes: 1_000, sync: true },
    R::Clear { group: 0 },
    R::Write { group: 0, entries: 1, bytes: 50, sync: false },
    R::Write { group: 1, entries: 2, bytes: 1_800, sync: true },
    R::Restart,
    R::All { bytes: 2_500, sync: false },
    R::Compact { group: 1, left: 1 },
    R::Replace { group: 2, back: 1, entries: 3, sync: false },
    R::Compact { group: 2, left: 1 },
    R::Purge,
    R::All { bytes: 3_000, sync: true },
    R::Full { group: 0, bytes: 14_000 },
    R::Write { group: 1, entries: 1, bytes: 10, sync: false },
];

/// The raft log with new files only.
const RAFT: Raft = Raft { name: "raft", steps: RAFT_STEPS, options: raft::OPTIONS };

/// The raft log with the options of a server: preallocated and reused files.
const RECYCLED: Raft = Raft {
    name: "recycled",
    steps: RAFT_STEPS,
    options: EngineLogOptions { prefill_bytes: 12 << 10, ..raft::OPTIONS },
};

/// Fills a file with one entry.
const FILL: R = R::Write { group: 1, entries: 1, bytes: 4_200, sync: true };

/// Two forced purges, as on a full disk. The first one purges more files than raft-engine keeps for reuse, which leaves a gap in
/// their numbers. The second one leaves none, and meets copied entries that were replaced or cleared since.
const SHRINK: Raft = Raft {
    name: "shrink",
    steps: &[
        R::All { bytes: 20, sync: true },
        R::Mark { group: 2, set: true },
        FILL,
        FILL,
        FILL,
        FILL,
        R::Write { group: 1, entries: 1, bytes: 100, sync: true },
        R::Compact { group: 1, left: 1 },
        R::Write { group: 2, entries: 2, bytes: 100, sync: false },
        R::Shrink,
        R::Replace { group: 2, back: 1, entries: 2, sync: true },
        R::Clear { group: 0 },
        R::Write { group: 0, entries: 1, bytes: 50, sync: true },
        R::Write { group: 1, entries: 1, bytes: 7_000, sync: true },
        R::Write { group: 1, entries: 1, bytes: 7_000, sync: true },
        R::Write { group: 1, entries: 1, bytes: 100, sync: false },
        R::Compact { group: 1, left: 1 },
        R::Shrink,
        R::All { bytes: 30, sync: true },
        R::Restart,
        R::All { bytes: 30, sync: false },
    ],
    ..RECYCLED
};

/// Raft log, segments, checkpoints and votes together.
const NODE: Node = Node { name: "node", rounds: 15, installs: None, writes_once: false };

/// The same with references in the raft log, and with an entry that the next leader replaces.
const NODE_ONCE: Node = Node { name: "node-once", rounds: 11, writes_once: true, ..NODE };

/// A node that is far behind installs a snapshot. The snapshot lacks a log that the node has, and
/// contains a new one.
const INSTALL: Node = Node { name: "install", rounds: 7, installs: Some((5, 30)), ..NODE };

/// Nodes upload segments and checkpoints to a directory, and remove a segment.
const ARCHIVE: ArchiveWorkload = ArchiveWorkload {
    name: "archive",
    steps: &[
        S::Upload(0),
        S::Checkpoint,
        S::Upload(1),
        S::Checkpoint,
        S::Restart,
        S::Upload(1),
        S::Remove(0),
        S::Checkpoint,
        S::Checkpoint,
        S::Upload(2),
    ],
};

/// An operation on any workload.
trait Task {
    type Output;
    fn with<S: Scenario>(&self, scenario: &S) -> Self::Output;
}

fn named<T: Task>(name: &str, task: &T, defect: bool) -> Option<T::Output> {
    if let Some(embedded) = [FIRST, SIZES, ROLLS, GENERATIONS].into_iter().find(|known| known.name == name) {
        return Some(task.with(&EmbeddedWorkload { skips_recovered_sync: defect, ..embedded }));
    }
    if let Some(raft) = [RAFT, RECYCLED, SHRINK].into_iter().find(|known| known.name == name) {
        return Some(task.with(&raft));
    }
    if name == ARCHIVE.name {
        return Some(task.with(&ARCHIVE));
    }
    if let Some(scenario) =
        [TRANSACTIONS, BUFFERS, SPLIT, BUNDLES].iter().find(|scenario| scenario.name() == name)
    {
        return Some(task.with(scenario));
    }
    [NODE, NODE_ONCE, INSTALL].into_iter().find(|known| known.name == name).map(|node| task.with(&node))
}

struct RunTask<'a> {
    plan: &'a Plan,
    done: &'a (dyn Fn(usize, usize) + Sync),
}

impl Task for RunTask<'_> {
    type Output = Result<Outcome>;

    fn with<S: Scenario>(&self, scenario: &S) -> Self::Output {
        let costly = COSTLY.contains(&scenario.name());
        let first = if costly { self.plan.first } else { self.plan.first.times(CHEAPER) };
        run(scenario, &Plan { first, ..*self.plan }, self.done)
    }
}

struct ReplayTask<'a> {
    state: &'a State,
    skipped_syncs: SkippedSyncs,
}

impl Task for ReplayTask<'_> {
    type Output = Result<ReplayReport>;

    fn with<S: Scenario>(&self, scenario: &S) -> Self::Output {
        self.state.replay(scenario, self.skipped_syncs)
    }
}

/// Checks the workload `name`; see [`run`]. Returns `None` if it does not exist. With `defect`,
/// recovery does not sync the tail that it keeps.
pub(crate) fn run_named(
    name: &str,
    plan: &Plan,
    defect: bool,
    done: &(dyn Fn(usize, usize) + Sync),
) -> Option<Result<Outcome>> {
    named(name, &RunTask { plan, done }, defect)
}

/// Rebuilds a state; see [`State::replay`]. Returns `None` if the workload does not exist.
pub(crate) fn replay(
    state: &State,
    skipped_syncs: SkippedSyncs,
    defect: bool,
) -> Option<Result<ReplayReport>> {
    named(&state.workload, &ReplayTask { state, skipped_syncs }, defect)
}
