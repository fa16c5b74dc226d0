//! Apply: a committed raft entry has no effect until it is applied. This module executes the committed
//! entries of all raft groups, in order, on the logs and the catalogue (the cluster's replicated metadata).
//!
//! 1. Apply executes the entries from the core, publishes the applied index, and sends each proposer its
//!    outcome. Apply does not sync: the raft log is the durable copy until the next checkpoint. A busy node
//!    writes many small frames of a log together ([`buffering`]), and applies several groups at once
//!    ([`parallel`]).
//! 2. If a checkpoint of a group is due, the checkpointer syncs and writes it while apply continues. A group
//!    has at most one running checkpoint.
//! 3. After a change of the catalogue, the logs or the leaders, apply proposes the commands that bring its
//!    groups closer to what the catalogue intends, such as opening the logs of a new channel. It also expires
//!    producers of the logs that it leads, and frees the disk space of removed records ([`proposing`]).
//!
//! If the disk is full or no file descriptor is free, the group's entries wait and are retried, and another
//! node should lead. So writes continue without an operator. After any other write error, the replica is
//! halted (it stops taking part in its group), and the other groups continue.
//!
//! If a committed entry is not applied here, only the other replicas know its outcome. Its proposer gets an
//! answer at once ([`Waiters::release`]), so it need not wait for its deadline.
//!
//! Not here: which thread applies (`super::apply_queue`), what entries mean (`tidelog_state::machine`), when
//! a checkpoint is due (`super::checkpoint_pace`), and writing it (`super::checkpointer`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;
use tidelog_consensus::core::{
    ApplyTask, CommittedEntry, Input, SnapshotInstallation, Token, WriteAheadRequest,
};
use tidelog_consensus::raft_log::{STORED_BYTES_MAX, UnsyncedFrames};
use tidelog_engine::directory::Clock;
use tidelog_state::checkpoint::DurableCheckpoint;
use tidelog_state::command::MetaCommand;
use tidelog_state::logs::Expiries;
use tidelog_state::machine::{ApplyError, ApplyResult, Machines};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, LogId};
use tidelog_wire::lengths::wide;
use tokio::sync::{mpsc, oneshot};

use buffering::{ApplyRateMeter, FlushOutcome};
use removals::Removals;

use super::apply_queue::{Applier, ApplyInput, ApplyQueue, OpenRequest, ROUNDS_MAX};
use super::checkpoint_pace::Pacer;
use super::checkpointer::CheckpointerInput;
use super::combining_queue::{WorkOutcome, Worker};
use super::inbox::Inbox;
use super::pool::Pool;
use super::published::PublishedState;
use super::waiters::Waiters;
use crate::runtime::config::{NodeTuning, ParallelApply};
use crate::runtime::executor::watchdog::failures::note_attempt;
use crate::runtime::executor::{NextStep, NodeThread};
use crate::runtime::observer::Observer;
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::snapshots::bandwidth::Bandwidth;

/// Entries that did not fit on the disk are applied again after this time.
const STALL_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval of the apply thread's rounds if there are no inputs.
const IDLE_WAIT: Duration = Duration::from_millis(100);
/// If the inputs take this long, the disk counts as slow.
const SLOW: Duration = Duration::from_millis(2);

/// The state and the connections of apply.
pub(in crate::runtime) struct ApplyThread {
    pub(in crate::runtime) machines: Machines,
    pub(in crate::runtime) mailbox: Arc<ApplyQueue>,
    pub(in crate::runtime) raft: Arc<Inbox>,
    pub(in crate::runtime) checkpointer: Sender<CheckpointerInput>,
    pub(in crate::runtime) waiters: Arc<Waiters>,
    pub(in crate::runtime) published: Arc<PublishedState>,
    pub(in crate::runtime) clock: Arc<dyn Clock>,
    /// Sends reports to the meta group if another node leads it.
    pub(in crate::runtime) reports: mpsc::Sender<MetaCommand>,
    pub(in crate::runtime) observer: Option<Arc<dyn Observer>>,
    /// `None` if one thread applies all groups.
    pub(in crate::runtime) pool: Option<Pool>,
    pub(in crate::runtime) bandwidth: Arc<Bandwidth>,
    pub(in crate::runtime) state: ApplyState,
}

/// What apply remembers between two inputs.
#[derive(Default)]
pub(in crate::runtime) struct ApplyState {
    leading: BTreeSet<GroupId>,
    pacer: Pacer,
    buffering: ApplyRateMeter,
    parallel: ParallelApply,
    /// A group takes an early checkpoint if a log can then write this many bytes ahead.
    worth_a_checkpoint: u64,
    /// Entries that do not fit on the disk now. The core bounds them.
    stalled: BTreeMap<GroupId, StalledGroup>,
    reconcile_due: bool,
    /// Proposals of `reconcile` without an answer, and the time when they were made.
    reconciling: BTreeSet<Token>,
    reconciled_at: Duration,
    /// Whether reports were sent to another node. They may get lost.
    reported: bool,
    expiries: Expiries,
    removals: Removals,
    /// Snapshots that wait for a running checkpoint of their group, which could count as newer.
    installs: BTreeMap<GroupId, SnapshotInstallation>,
    /// Groups that need a checkpoint even without new entries. One that has already begun does not count.
    renewals: BTreeSet<GroupId>,
    /// Groups that install a snapshot, and the requests to close them afterwards.
    switching: BTreeMap<GroupId, Vec<oneshot::Sender<Vec<LogId>>>>,
    /// The request for the last checkpoints.
    finish: Option<oneshot::Sender<()>>,
}

/// A group that waits for free disk space.
struct StalledGroup {
    entries: Vec<CommittedEntry>,
    again_at: Duration,
}

/// A task that its machine has applied.
struct ExecutedTask {
    applied: ApplyResult,
    /// The size of its entries.
    bytes: u64,
    /// Whether one of them [leaves several voters](leaves_several_voters).
    several: bool,
    /// The entries, for an observer.
    observed: Option<Vec<CommittedEntry>>,
}

impl ExecutedTask {
    fn by(machines: &mut Machines, task: ApplyTask, is_observed: bool) -> Self {
        let size = |entry: &raft::eraftpb::Entry| wide(entry.data.len().saturating_add(entry.context.len()));
        let bytes = task.entries.iter().map(|committed| size(&committed.entry)).sum();
        let several = task.entries.iter().any(leaves_several_voters);
        let observed = is_observed.then(|| task.entries.clone());
        Self { applied: machines.apply(task), bytes, several, observed }
    }
}

impl ApplyState {
    pub(in crate::runtime) fn new(tuning: &NodeTuning, groups: &[GroupId], now: Duration) -> Self {
        Self {
            pacer: Pacer::new(tuning.checkpoints, groups, now),
            buffering: ApplyRateMeter::new(tuning.write_buffers, now),
            parallel: tuning.apply,
            worth_a_checkpoint: (tuning.checkpoints.bytes / 2).max(1),
            expiries: Expiries::after(tuning.producer_expiry_delay),
            ..Self::default()
        }
    }
}

/// The loop of the apply thread: processes the inputs that no other thread processes.
pub(in crate::runtime) struct ApplyLoop {
    mailbox: Arc<ApplyQueue>,
}

impl ApplyLoop {
    /// Makes `thread` the worker of its queue.
    pub(in crate::runtime) fn new(thread: ApplyThread) -> Self {
        let mailbox = Arc::clone(&thread.mailbox);
        mailbox.queue.set_worker(Box::new(thread));
        Self { mailbox }
    }
}

impl NodeThread for ApplyLoop {
    fn step(&mut self) -> NextStep {
        if self.mailbox.has_ended() {
            return NextStep::Never;
        }
        // A round is needed even without inputs: it starts due checkpoints and retries stalled
        // groups.
        self.mailbox.queue.put(ApplyInput::Round);
        let worked = self.mailbox.queue.work(ROUNDS_MAX, |()| {});
        assert!(worked != WorkOutcome::Broken, "a thread panicked while it applied entries");
        if worked == WorkOutcome::Left { NextStep::Now } else { NextStep::Within(IDLE_WAIT) }
    }

    fn wait(&mut self, limit: Duration) -> bool {
        self.mailbox.wait(limit)
    }
}

/// Removes apply from its queue when the apply thread ends, even if it panicked.
impl Drop for ApplyLoop {
    fn drop(&mut self) {
        drop(self.mailbox.queue.leave());
    }
}

impl Applier for ApplyThread {
    fn is_quick(&self, task: &ApplyTask) -> bool {
        !self.state.stalled.contains_key(&task.group) && self.machines.is_quick(task)
    }

    fn write_ahead(&mut self, requests: &[WriteAheadRequest]) -> UnsyncedFrames {
        let mut written = UnsyncedFrames::default();
        for request in requests {
            let space = self.machines.write_ahead(request, &mut written);
            // A start and a repair store all entries after the checkpoint in one write, whatever the pace is.
            let is_long = written.has_frames_of(request.group)
                && self.state.pacer.has_applied(request.group, STORED_BYTES_MAX / 2);
            match space {
                Ok(after_checkpoint) if is_long || after_checkpoint >= self.state.worth_a_checkpoint => {
                    self.state.pacer.soon(request.group);
                    self.mailbox.call();
                }
                Ok(_) => {}
                Err(error) => self.halt(request.group, &error.into()),
            }
        }
        written
    }
}

impl Worker<ApplyInput> for ApplyThread {
    type Remainder = ();

    fn work(&mut self, inputs: &mut Vec<ApplyInput>) {
        let begun = self.clock.now();
        let round = inputs.iter().any(|input| matches!(input, ApplyInput::Round));
        let mut tasks = Vec::new();
        for input in inputs.drain(..) {
            if self.pool.is_some()
                && let ApplyInput::Apply(task) = input
            {
                tasks.push(task);
                continue;
            }
            self.apply_together(&mut tasks);
            self.published.set_apply_began(self.clock.now());
            self.take(input);
        }

        self.apply_together(&mut tasks);
        let slow = self.clock.now().saturating_sub(begun) >= SLOW;
        match (slow, round) {
            (true, _) => self.mailbox.mark_slow(),
            (false, true) => self.mailbox.trust_disk(),
            (false, false) => {}
        }

        if round {
            self.bandwidth.update(self.machines.catalogue().balance().copy_bytes_per_second, begun);
            self.flush_due_buffers();
            self.try_stalled();
            self.reconcile();
            self.expire();
            self.free_space();
            self.checkpoint();
        } else if self.state.reconcile_due {
            self.mailbox.call();
        }
    }
}

impl ApplyThread {
    fn take(&mut self, input: ApplyInput) {
        match input {
            ApplyInput::Apply(task) => self.apply(task),
            ApplyInput::Leads { group, here } => {
                if here {
                    self.state.leading.insert(group);
                } else {
                    self.state.leading.remove(&group);
                    if let Some(stalled) = self.state.stalled.get(&group) {
                        self.waiters.release(group, &stalled.entries);
                    }
                }
                self.state.reconcile_due = true;
            }
            // The group was closed during the checkpoint. The core may run another replica of it by now.
            ApplyInput::Checkpointed(DurableCheckpoint { group, .. }, _)
            | ApplyInput::CheckpointFailed(group, _)
                if !self.state.pacer.is_running(group) => {}
            ApplyInput::Checkpointed(done, spare_bytes) => self.checkpointed(&done, spare_bytes),
            ApplyInput::CheckpointFailed(group, bug) => {
                if let Some(error) = bug {
                    self.machines.stop(group, &error);
                    self.halt(group, &(*error).into());
                }
                self.checkpoint_ended(group);
            }
            ApplyInput::CheckpointSoon(groups) => {
                groups.into_iter().for_each(|group| self.state.pacer.soon(group));
            }
            ApplyInput::RenewCheckpoint(group) => {
                self.state.renewals.insert(group);
                self.state.pacer.soon(group);
            }
            ApplyInput::Note(group, done) => {
                self.flush_buffers(group);
                answer(done, self.machines.unsynced_checkpoint(group));
            }
            ApplyInput::HoldCheckpoints(group, held, done) => {
                self.state.pacer.hold(group, held, self.clock.now());
                answer(done, ());
            }
            ApplyInput::Install(install) if self.state.pacer.is_running(install.group) => {
                self.state.installs.insert(install.group, install);
            }
            ApplyInput::Install(install) => self.install(install),
            ApplyInput::Installed(install, result) => self.installed(&install, result),
            ApplyInput::Open(opening, done) => answer(done, self.open(opening)),
            ApplyInput::Close(group, done) => match self.state.switching.get_mut(&group) {
                Some(waiting) => waiting.push(done),
                None => answer(done, self.close(group)),
            },
            ApplyInput::Finish(done) => {
                self.machines.end_write_buffers();
                self.state.pacer.finish();
                self.state.finish = Some(done);
            }
            ApplyInput::Round => {}
        }
    }

    fn open(&mut self, opening: OpenRequest) -> Result<(), ApplyError> {
        let OpenRequest { group, is_halted, pin } = opening;
        if is_halted && group != GroupId::META {
            // Otherwise the machine deletes these logs, which may be the only copy of their records.
            self.machines.forget(group);
        }

        self.machines.reopen(group)?;
        drop(pin);
        self.begin(group);
        self.publish_catalogue();
        Ok(())
    }

    fn publish_catalogue(&self) {
        self.published.set_catalogue(self.machines.catalogue(), true);
    }

    /// Publishes a group that now has a state machine, and schedules its checkpoints.
    fn begin(&mut self, group: GroupId) {
        self.state.pacer.add(group, self.clock.now());
        if let Some(applied) = self.machines.applied(group) {
            self.published.set_applied(group, applied.index);
        }
        self.state.reconcile_due = true;
    }

    fn close(&mut self, group: GroupId) -> Vec<LogId> {
        self.machines.close(group);
        self.state.pacer.remove(group);
        self.drop_stalled(group);
        self.state.installs.remove(&group);
        self.state.leading.remove(&group);
        self.published.forget(group);
        self.published.retries.closed(group);
        self.machines.closed_logs(group)
    }

    fn apply(&mut self, task: ApplyTask) {
        let leads = self.state.leading.contains(&task.group);
        match self.state.stalled.get_mut(&task.group) {
            Some(stalled) => {
                if !leads {
                    self.waiters.release(task.group, &task.entries);
                }
                stalled.entries.extend(task.entries);
            }
            None => self.apply_now(task),
        }
    }

    fn drop_stalled(&mut self, group: GroupId) {
        if let Some(stalled) = self.state.stalled.remove(&group) {
            self.waiters.release(group, &stalled.entries);
        }
    }

    fn apply_now(&mut self, task: ApplyTask) {
        let group = task.group;
        let executed = ExecutedTask::by(&mut self.machines, task, self.observer.is_some());
        self.report(group, executed);
    }

    /// Publishes the result of a task, and answers its proposers. Uses the machine of no other data group.
    fn report(&mut self, group: GroupId, executed: ExecutedTask) {
        let ExecutedTask { applied, bytes, several, observed } = executed;
        self.state.buffering.applied(applied.outcomes.iter().map(|(_, outcome)| outcome.parts().len()).sum());
        debug_assert!(
            applied.stopped.is_some() || applied.rest.is_empty(),
            "only an error leaves committed entries unapplied"
        );
        self.bandwidth.applied(group, bytes);
        if let (Some(observer), Some(entries)) = (&self.observer, observed) {
            debug_assert!(applied.rest.len() <= entries.len(), "the rest is a part of the task");
            let done = entries.len().saturating_sub(applied.rest.len());
            observer.applies(group, entries.get(..done).unwrap_or_default(), &applied.outcomes);
        }
        if several {
            // If the raft log is lost, only the checkpoint tells whether this node may continue
            // alone.
            self.state.pacer.soon(group);
        }

        if self.state.pacer.applied(group, bytes) || several {
            self.mailbox.call();
        }

        for sync in self.machines.early_syncs(group) {
            self.checkpointer.send(CheckpointerInput::Sync(sync)).unwrap_or_default();
        }

        // Before the answers, so that a proposer finds the effect of its entry in the catalogue.
        if applied.outcomes.iter().any(|(_, outcome)| outcome.changes_intent()) {
            self.state.reconcile_due = true;
            self.publish_catalogue();
        } else if applied.outcomes.iter().any(|(_, outcome)| *outcome == Outcome::Recorded) {
            self.published.set_catalogue(self.machines.catalogue(), false);
        }

        self.published.set_applied(group, applied.applied.index);
        let mut told = Vec::with_capacity(applied.outcomes.len());
        let now = self.clock.now();
        for (token, outcome) in applied.outcomes {
            self.state.removals.applied(group, &outcome, now);
            // An older release learns from the checkpoint that it must not start: see `crate::downgrade`.
            if matches!(outcome, Outcome::CheckpointDue | Outcome::ApplyVersionRaised { .. }) {
                self.state.pacer.soon(group);
            }
            if let Outcome::GroupSplit { .. } = outcome {
                self.state.pacer.soon(group);
                self.mailbox.call();
            }

            match token {
                // A refused proposal is not repeated until something else changes.
                Some(token) if self.state.reconciling.remove(&token) => {}
                Some(token) => told.push((token, outcome)),
                None => {}
            }
        }

        self.raft.answer(&self.waiters, told);
        self.raft.push_input(Input::Applied { group, index: applied.applied.index });
        if self.state.stalled.contains_key(&group) {
            note_attempt("apply", format_args!("raft group {group}"), applied.stopped.as_ref());
        }

        match applied.stopped {
            None => {
                if self.state.stalled.remove(&group).is_some() {
                    tracing::info!(%group, "the disk has free space again: apply continues");
                }
            }
            Some(error) if error.is_transient() => self.stall(group, applied.rest, &error),
            Some(error) => {
                self.halt(group, &error.into());
                self.drop_stalled(group);
                self.waiters.release(group, &applied.rest);
            }
        }
    }

    /// Keeps entries until the disk has free space, and asks another node to lead.
    fn stall(&mut self, group: GroupId, entries: Vec<CommittedEntry>, error: &ApplyError) {
        if !self.state.stalled.contains_key(&group) {
            tracing::error!(%group, "apply waits for disk space or a file descriptor: {error}");
            if self.state.leading.contains(&group) {
                self.raft.push_input(Input::TransferLeader { group, to: None });
            }
        }
        if !self.state.leading.contains(&group) {
            self.waiters.release(group, &entries);
        }

        let again_at = self.clock.now().saturating_add(STALL_RETRY_INTERVAL);
        self.state.stalled.insert(group, StalledGroup { entries, again_at });
    }

    /// Retries the stalled entries that are due.
    fn try_stalled(&mut self) {
        let now = self.clock.now();
        let mut due = Vec::new();
        for (group, stalled) in self.state.stalled.iter_mut().filter(|(_, stalled)| stalled.again_at <= now) {
            due.push(ApplyTask { group: *group, entries: std::mem::take(&mut stalled.entries) });
        }

        for task in due {
            if self.machines.is_within_bundle(task.group) {
                self.finish_bundle(task);
            } else {
                self.apply_now(task);
            }
        }
    }

    /// Applies only the rest of a bundle, which is the first of `entries`, so that the group can take a checkpoint. Otherwise
    /// later bundles would use all space that becomes free, and only a checkpoint frees more.
    fn finish_bundle(&mut self, ApplyTask { group, mut entries }: ApplyTask) {
        let later = entries.split_off(entries.len().min(1));
        let before = self.machines.applied(group);
        self.apply_now(ApplyTask { group, entries });
        if let Some(stalled) = self.state.stalled.get_mut(&group) {
            stalled.entries.extend(later);
        } else if self.machines.applied(group) == before {
            // The replica is halted.
            self.waiters.release(group, &later);
        } else if !later.is_empty() {
            self.state.pacer.soon(group);
            let again_at = self.clock.now().saturating_add(STALL_RETRY_INTERVAL);
            self.state.stalled.insert(group, StalledGroup { entries: later, again_at });
        }
    }

    fn halt(&self, group: GroupId, error: &ReplicaError) {
        let reason = error.halt_reason(group);
        if let Some(status) = self.published.status(group) {
            let applied = self.machines.applied(group).unwrap_or_default();
            self.published.retries.failed(&status, applied.index, reason.clone());
        }
        self.raft.push_input(Input::Halt { group, reason });
    }

    /// Closes the group, then lets the checkpointer install the snapshot. That may move thousands
    /// of files, and the other groups continue meanwhile. The core sends no entries of this group
    /// until then.
    fn install(&mut self, install: SnapshotInstallation) {
        let group = install.group;
        debug_assert!(
            !self.state.pacer.is_running(group),
            "a snapshot is installed only after the running checkpoint of its raft group has ended"
        );

        // The snapshot includes every entry that was committed here, and so the stalled ones.
        self.drop_stalled(group);
        self.state.pacer.remove(group);
        self.machines.close(group);
        self.state.switching.insert(group, Vec::new());
        self.checkpointer.send(CheckpointerInput::Install(install)).unwrap_or_default();
    }

    fn installed(&mut self, install: &SnapshotInstallation, result: Result<(), ReplicaError>) {
        let group = install.group;
        let snapshot =
            tidelog_consensus::core::EntryId { index: install.mark.index, term: install.mark.term };
        let closing = self.state.switching.remove(&group).unwrap_or_default();
        match result.and_then(|()| Ok(self.machines.reopen(group)?)) {
            Ok(()) => {
                self.begin(group);
                self.published.catalogue.send_replace(self.machines.catalogue());
                self.publish_catalogue();
                self.state.reconcile_due = true;
                self.raft.push_input(Input::SnapshotInstalled { group, snapshot });
            }
            // The node is ending. The install mark stays, and the next start continues from it.
            Err(ReplicaError::Stopping) => {}
            Err(error) => self.halt(group, &error),
        }

        if !closing.is_empty() {
            let logs = self.close(group);
            closing.into_iter().for_each(|done| answer(done, logs.clone()));
        }
    }

    /// Starts due checkpoints, and answers the request for the last ones once they are done.
    fn checkpoint(&mut self) {
        for group in self.state.pacer.due(self.clock.now()) {
            if self.flush_buffers(group) == FlushOutcome::NotYet {
                self.state.pacer.soon(group);
                continue;
            }

            let status = self.published.status(group);
            // A halted replica knows no durable entry. Its checkpoint may be the only proof that it has lost some.
            if status.as_ref().is_some_and(|status| status.halted.is_none()) {
                if self.state.renewals.remove(&group) {
                    self.machines.distrust_checkpoints(group);
                }
                self.machines.note_damage(group);
            }

            let durable = status.map(|status| status.durable).unwrap_or_default();
            if let Some(job) = self.machines.checkpoint_job(group, durable) {
                self.state.pacer.began(group);
                self.checkpointer.send(CheckpointerInput::Checkpoint(Box::new(job))).unwrap_or_default();
            }
        }
        if self.state.pacer.is_finished()
            && let Some(finish) = self.state.finish.take()
            && finish.send(()).is_err()
        {
            tracing::debug!("the caller no longer waits for the last checkpoints");
        }
    }

    /// A checkpoint was written or has failed. Starts the installation that waited for it.
    fn checkpoint_ended(&mut self, group: GroupId) {
        self.state.pacer.ended(group);
        if let Some(install) = self.state.installs.remove(&group) {
            self.install(install);
        }
    }

    fn checkpointed(&mut self, done: &DurableCheckpoint, spare_bytes: u64) {
        let removed = self.machines.checkpoint_done(done);
        note_attempt("deleting files", format_args!("raft group {}", done.group), removed.as_ref().err());
        if let Err(error) = removed {
            tracing::warn!("{error}");
        }

        let group = done.group;
        let newest = done.newest;
        let compact_to = done.compact_to;
        self.raft.push_input(Input::Checkpointed { group, newest, compact_to, spare_bytes });
        self.checkpoint_ended(group);
    }
}

/// Sends an answer. The caller may no longer wait for it.
fn answer<T>(asked: oneshot::Sender<T>, with: T) {
    drop(asked.send(with));
}

/// Whether the entry changes the members and leaves more than one voter.
fn leaves_several_voters(committed: &CommittedEntry) -> bool {
    let members = committed.members.as_ref();
    members.is_some_and(|members| members.voters.len().saturating_add(members.outgoing.len()) > 1)
}

mod buffering;
mod parallel;
mod proposing;
mod removals;
#[cfg(test)]
mod tests;
