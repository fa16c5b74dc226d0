//! One thread cannot apply the entries of a busy node fast enough. So apply works on several data groups at
//! the same time.
//!
//! 1. Apply collects the tasks (runs of committed entries) that follow each other in its queue, and joins the
//!    tasks of each raft group.
//! 2. Apply lends the state machine of each group to one job of the [pool](crate::runtime::threads::pool).
//! 3. Whenever a job ends, apply takes the machine back, and answers the proposers.
//! 4. Apply takes the next input only after all jobs have ended.
//!
//! **Why it is safe.** An outcome depends only on the entries of its group, and a job owns that machine.
//! Checkpoints, snapshots and the writes of large batches before their commit never overlap a running job,
//! because of step 4. The meta group (the raft group that replicates the cluster's metadata) is applied
//! before the jobs begin.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::core::{ApplyTask, CommittedEntry};
use tidelog_state::machine::Machines;
use tidelog_wire::ids::GroupId;

use super::{ApplyThread, ExecutedTask};

/// An entry counts as this many bytes of work, besides its data.
const ENTRY_BYTES: usize = 2 << 10;

impl ApplyThread {
    /// Applies `tasks`, and leaves the vector empty.
    pub(super) fn apply_together(&mut self, tasks: &mut Vec<ApplyTask>) {
        if tasks.is_empty() {
            return;
        }

        let is_worth_it = self.shared_bytes(tasks) >= self.state.parallel.bytes_min.max(1);
        let mut joined: BTreeMap<GroupId, Vec<CommittedEntry>> = BTreeMap::new();
        for task in tasks.drain(..) {
            self.published.set_apply_began(self.clock.now());
            if is_worth_it && self.may_lend(task.group) {
                joined.entry(task.group).or_default().extend(task.entries);
            } else {
                self.apply(task);
            }
        }

        let is_observed = self.observer.is_some();
        self.in_parallel(
            joined.into_iter().collect(),
            move |machines, group, entries| {
                ExecutedTask::by(machines, ApplyTask { group, entries }, is_observed)
            },
            Self::report,
        );
    }

    fn may_lend(&self, group: GroupId) -> bool {
        group != GroupId::META && !self.state.stalled.contains_key(&group)
    }

    /// The work that other threads could take: that of all groups but the busiest.
    fn shared_bytes(&self, tasks: &[ApplyTask]) -> usize {
        let mut bytes: BTreeMap<GroupId, usize> = BTreeMap::new();
        for task in tasks.iter().filter(|task| tasks.len() > 1 && self.may_lend(task.group)) {
            let sizes = task.entries.iter().map(|committed| committed.entry.data.len() + ENTRY_BYTES);
            *bytes.entry(task.group).or_default() += sizes.sum::<usize>();
        }
        bytes.values().sum::<usize>() - bytes.values().max().unwrap_or(&0)
    }

    /// Runs `work` for each of these distinct data groups on any thread, and then `done` on this one. The machines of the other
    /// groups may be absent during `done`.
    pub(super) fn in_parallel<I: Send + 'static, T: Send + 'static>(
        &mut self,
        inputs: Vec<(GroupId, I)>,
        work: impl Fn(&mut Machines, GroupId, I) -> T + Copy + Send + 'static,
        mut done: impl FnMut(&mut Self, GroupId, T),
    ) {
        debug_assert!(
            inputs.iter().map(|(group, _)| *group).collect::<BTreeSet<_>>().len() == inputs.len(),
            "at most one job has the state machine of a raft group"
        );

        let Some(pool) = self.pool.as_ref().filter(|_| inputs.len() > 1) else {
            for (group, input) in inputs {
                let result = work(&mut self.machines, group, input);
                done(self, group, result);
            }
            return;
        };

        let mut jobs = Vec::with_capacity(inputs.len());
        for (group, input) in inputs {
            let mut lent = self.machines.lend(group);
            jobs.push(move || (group, work(&mut lent, group, input), lent));
        }

        for (group, result, lent) in pool.run(jobs) {
            self.machines.take_back(lent);
            self.published.set_apply_began(self.clock.now());
            done(self, group, result);
        }
    }
}
