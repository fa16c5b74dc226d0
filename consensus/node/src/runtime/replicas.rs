//! Starts, restarts, repairs and removes the replicas of a running node. A crash at any step must not leave a
//! replica that has forgotten its votes or entries, so the order of the steps matters.
//!
//! **Start.** The earlier replica of the raft group on this node is stopped, and its state machine is closed.
//! Then one write clears the group's raft log and records the new replica id. That write is durable, and
//! comes after all earlier writes. Only then the new replica takes part: empty, or with the first checkpoint
//! of its group. So a crash leaves either nothing, or a replica that the next start finds. If the raft log
//! already names this replica, the log is not cleared, and the replica continues from it. If the raft log
//! names a newer replica, the request comes from an outdated catalogue (the cluster's replicated metadata),
//! and the newer replica stays.
//!
//! **Restart.** A replica that a disk error has halted (taken out of service) restarts as it would with the
//! node: a started installation of a snapshot is finished, the logs are recovered, and the entries after the
//! checkpoint are applied again. If the replica has lost segments, it first gets them from another node. If
//! entries after its checkpoint are damaged, it stays halted until they are repaired.
//!
//! **Removal.** The caller has checked that the group no longer needs the replica. The replica is stopped,
//! and its state machine is closed. Then its checkpoints, its logs and its raft log are removed, in this
//! order. After a crash in between, the raft group still does not need the replica, and the removal is
//! repeated.
//!
//! | file | content |
//! |---|---|
//! | `beginning` | with which data a replica starts |
//! | `splits` | when a raft group that was split off another group may open its logs |
//! | `opening` | opens its logs, and keeps the frames that its raft log needs |
//! | `resuming` | when a halted replica restarts |
//! | `repair` | when a damaged replica is repaired |
//! | `damaged_entries` | rewrites a raft log with damaged entries |
//! | `scrubbing` | finds all damage in a damaged log |
//! | `error` | why an operation failed, and whether a restart can help |
//!
//! Not here: which replicas this node should have (`crate::placement`), and when to start them
//! (`super::cluster::membership`).

pub(super) mod beginning;
mod damaged_entries;
pub(super) mod error;
mod opening;
pub(super) mod repair;
pub(super) mod resuming;
pub(super) mod scrubbing;
pub(super) mod splits;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;
use tidelog_consensus::core::{GroupStatus, Input, Remedy, ReplicaStart, Role, vouch};
use tidelog_consensus::raft_log::{GroupWrite, RaftLog};
use tidelog_consensus::snapshot::forget_repair;
use tidelog_consensus::votes::Vote;
use tidelog_engine::replica::{Checkpoint, Engine};
use tidelog_engine::seeded;
use tidelog_state::cluster::GroupPlacement;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex, ReplicaId};
use tokio::sync::oneshot;

use super::executor::Executor;
use super::snapshots::repair::Repair;
use super::snapshots::{SnapshotManager, logs_named};
use super::threads::apply_queue::{ApplyInput, ApplyQueue};
use super::threads::checkpointer::CheckpointerInput;
use super::threads::inbox::Inbox;
use super::threads::published::{PublishedState, Statuses};
use super::threads::writer_queue::{WriterInput, WriterSender};
use crate::unsafe_recovery::Remains;
use beginning::{ReplicaSetup, StoredGroup};
use error::ReplicaError;

/// Time limit for the answer of a thread. On a full disk, the log writer waits for free space.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for a transfer of leadership.
const TRANSFER_MAX: Duration = Duration::from_secs(2);

/// The connections that operations on replicas need.
pub(super) struct Replicas {
    pub(super) executor: Arc<dyn Executor>,
    pub(super) engine: Arc<Engine>,
    pub(super) raft_log: Arc<dyn RaftLog>,
    /// The votes that the start of the node found.
    pub(super) votes: BTreeMap<GroupId, Vote>,
    pub(super) published: Arc<PublishedState>,
    pub(super) inbox: Arc<Inbox>,
    pub(super) writer: WriterSender,
    pub(super) apply: Arc<ApplyQueue>,
    pub(super) checkpointer: Sender<CheckpointerInput>,
    pub(super) snapshots: Arc<SnapshotManager>,
    /// Locked by the scrub or the compaction that reads now.
    pub(super) scan_turn: Arc<tokio::sync::Mutex<()>>,
}

impl Replicas {
    /// Starts `replica` of `group` on this node. `genesis` is the placement of the group if the
    /// replica is one of its first members. For a data group, [`Replicas::claim_logs`] must have succeeded.
    ///
    /// # Errors
    /// The reason why the replica was not started. The caller may retry.
    pub(super) async fn begin(
        &self,
        group: GroupId,
        replica: ReplicaId,
        genesis: Option<&GroupPlacement>,
    ) -> Result<(), ReplicaError> {
        if let Some(successor) = self.successor(group, replica) {
            // If the newer replica is recorded but did not start, it starts now.
            return match self.published.status(group) {
                Some(_) => Err(ReplicaError::Replaced { group, replica, successor }),
                None => self.restart(group, successor).await,
            };
        }

        self.halt(group).await?;
        let mut held = self.held(group, replica).await?;
        if held.log.replica.is_none() && held.checkpoint.is_none() && group != GroupId::META {
            held.checkpoint = self.first_checkpoint(group).await?;
        }

        let ReplicaSetup { named, first, start } = held.begin(group, replica, genesis);
        if let Some(named) = named {
            let engine = Arc::clone(&self.engine);
            self.blocking(move || Ok(forget_repair(&engine, group)?)).await?;
            self.note(named).await?;
        }
        if let Some(first) = first {
            self.write_first_checkpoint(first).await?;
        }
        self.run(start).await
    }

    /// The replica in the group's raft log, if it is newer than `replica`.
    fn successor(&self, group: GroupId, replica: ReplicaId) -> Option<ReplicaId> {
        if seeded!(RestartReplacedReplica) {
            return None;
        }
        self.raft_log.replica(group).ok().flatten().filter(|named| *named > replica)
    }

    async fn run(&self, start: ReplicaStart) -> Result<(), ReplicaError> {
        let group = start.group;
        let replica = start.replica;
        let blank = start.is_blank();
        if let Some(halted) = self.closed_status(&start).await? {
            self.published.publish([halted]);
            return Ok(());
        }

        let halted = vouch(&start).err().map(|reason| GroupStatus::halted(group, replica, reason));
        if !blank {
            self.keep_logs_of_children(group).await?;
            self.open_logs(&start, halted.is_some()).await?;
        }

        // The core shows that too, but later. Meanwhile `resume` would take all replicas for running.
        self.published.publish(halted);
        tracing::info!(%group, %replica, blank, "starting a replica");
        self.inbox.push_input(Input::Start(Box::new(start)));
        Ok(())
    }

    /// Restarts a replica that a disk error has halted. If that fails, the replica is shown as
    /// halted, with the reason, and the result is its remedy.
    pub(super) async fn resume(&self, group: GroupId, replica: ReplicaId) -> Option<Remedy> {
        if self.successor(group, replica).is_some() {
            return None;
        }
        if let Err(error) = self.restart(group, replica).await {
            self.published.publish([GroupStatus::halted(group, replica, error.halt_reason(group))]);
            return Some(error.remedy());
        }
        if self.published.statuses.borrow().iter().all(|status| status.halted.is_none()) {
            // Only a halted replica needs files that no checkpoint names.
            self.engine.hold_unopened(false);
        }
        None
    }

    async fn restart(&self, group: GroupId, replica: ReplicaId) -> Result<(), ReplicaError> {
        self.halt(group).await?;
        self.wait_for_disk(group).await?;
        self.snapshots.run(move |snapshots| async move { snapshots.finish(group) }).await?;
        let held = self.held(group, replica).await?;
        match held.log.replica {
            Some(named) if named == replica => self.run(held.start_of(group, replica)).await,
            found => Err(ReplicaError::OtherReplica { group, expected: replica, found }),
        }
    }

    /// Stops or allows checkpoints of the group. On return, no checkpoint is running.
    pub(super) async fn hold_checkpoints(&self, group: GroupId, held: bool) -> Result<(), ReplicaError> {
        self.ask_apply(|done| ApplyInput::HoldCheckpoints(group, held, done)).await?;
        self.wait_for_checkpointer().await
    }

    /// Installs the staged segments of a replica, and restarts it. If they no longer fit its raft
    /// log, it restarts without them.
    pub(super) async fn repair(&self, replica: ReplicaId, staged: Repair) {
        let group = staged.group;
        if self.successor(group, replica).is_some() {
            return;
        }

        let digest = staged.digest;
        let can_apply = self.published.status(group).is_some_and(|status| status.halted.is_none());
        let check =
            move |snapshots: Arc<SnapshotManager>| async move { Ok(snapshots.check_splits(group, digest)?) };
        if can_apply && let Err(reason) = self.snapshots.run(check).await {
            return tracing::warn!(%group, "cannot repair damaged segments yet: {reason}");
        }

        let put = async {
            self.transfer_leadership(group).await;
            self.halt(group).await?;
            self.wait_for_disk(group).await?;

            let held = self.held(group, replica).await?;
            if held.log.replica != Some(replica)
                || held.log.install.is_some()
                || !held.continues_from(staged.snapshot)
                // The raft log may refer to frames before that entry, and cannot store them yet.
                || held.log.damaged.as_ref().is_some_and(|(index, _)| *index > staged.snapshot.index)
                || !self.store_batches(group, &held.log, staged.snapshot.index).await?
            {
                let last = held.log.span.map_or(RaftIndex::ZERO, |span| span.last);
                return Err(ReplicaError::Outdated { group, snapshot: staged.snapshot.index, last });
            }

            let catalogue = Arc::clone(&self.published.catalogue.borrow());
            self.snapshots
                .run(move |snapshots| async move { snapshots.put_repair(&staged, &catalogue).await })
                .await
        };

        if let Err(reason) = put.await {
            tracing::warn!(%group, "cannot repair damaged segments yet: {reason}");
        }
        self.resume(group, replica).await;
    }

    /// Transfers the leadership of the group, and waits until the callers on this node have their
    /// outcomes. Gives up after [`TRANSFER_MAX`].
    async fn transfer_leadership(&self, group: GroupId) {
        let leads = |status: &GroupStatus| status.role == Role::Leader;
        if !self.published.status(group).is_some_and(|status| leads(&status)) {
            return;
        }

        self.inbox.push_input(Input::TransferLeader { group, to: None });
        let shown = |statuses: &Statuses| statuses.iter().find(|status| status.group == group).cloned();
        let handed = async {
            let mut statuses = self.published.statuses.subscribe();
            let follows = statuses.wait_for(|now| shown(now).is_none_or(|status| !leads(&status))).await;
            let last = follows.ok().and_then(|now| shown(&now)).map_or(RaftIndex::ZERO, |status| status.last);
            let settled = |now: &Statuses| shown(now).is_none_or(|status| status.applied >= last);
            statuses.wait_for(settled).await.is_ok()
        };

        if self.executor.timeout(TRANSFER_MAX, handed).await.is_err() {
            tracing::warn!(%group, "leadership was not transferred in time; the other nodes elect a leader");
        }
    }

    /// Stops this node's replica of `group`, and removes all of its data.
    ///
    /// # Errors
    /// The reason why the removal is not complete. The caller may retry.
    pub(super) async fn end(&self, group: GroupId) -> Result<(), ReplicaError> {
        let logs = self.halt(group).await?;
        self.wait_for_disk(group).await?;
        let engine = Arc::clone(&self.engine);
        self.blocking(move || {
            // Logs that have stayed closed since the start are only in the checkpoint.
            let logs = if logs.is_empty() { logs_named(&engine, group) } else { logs };
            engine.forget_group(group)?;
            for log in logs {
                engine.remove_log_of(group, log)?;
            }
            Ok(())
        })
        .await?;
        self.note(GroupWrite { clear: true, ..GroupWrite::new(group) }).await?;
        tracing::info!(%group, "stopped the replica");
        Ok(())
    }

    /// Stops the replica of the group, and closes its state machine. Returns the logs that it had.
    async fn halt(&self, group: GroupId) -> Result<Vec<LogId>, ReplicaError> {
        let mut statuses = self.published.statuses.subscribe();
        self.inbox.push_input(Input::Stop { group });
        let gone = statuses.wait_for(|shown| shown.iter().all(|status| status.group != group));
        self.answered(gone).await?;
        self.snapshots.release_fetch(group);
        if seeded!(ForgetFetch) {
            self.snapshots.forget_fetch(group);
        }
        self.ask_apply(|done| ApplyInput::Close(group, done)).await
    }

    /// Waits until all earlier writes of a stopped replica have ended, both entries and
    /// checkpoints. Otherwise they could overwrite what the caller writes next.
    async fn wait_for_disk(&self, group: GroupId) -> Result<(), ReplicaError> {
        self.wait_for_checkpointer().await?;
        self.note(GroupWrite::new(group)).await
    }

    async fn wait_for_checkpointer(&self) -> Result<(), ReplicaError> {
        let (done, written) = oneshot::channel();
        // If the checkpointer has ended, `done` is dropped, and the answer is an error.
        self.checkpointer.send(CheckpointerInput::Barrier(done)).unwrap_or_default();
        self.answered(written).await
    }

    async fn held(&self, group: GroupId, replica: ReplicaId) -> Result<StoredGroup, ReplicaError> {
        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        let vote = self.votes.get(&group).copied();
        let load = move || Ok(StoredGroup::load(&engine, raft_log.as_ref(), vote.as_ref(), group, replica)?);
        self.blocking(load).await
    }

    /// What the files of a halted replica still have. `None` if they show no loss, so that the replica may run
    /// again after a restart of the node. `is_forgotten`: the node has lost its raft log.
    pub(super) async fn remains(
        &self,
        group: GroupId,
        replica: ReplicaId,
        catalogue: Arc<Catalogue>,
        is_forgotten: bool,
    ) -> Result<Option<Remains>, ReplicaError> {
        let may_run = |held: StoredGroup| vouch(&held.start_of(group, replica)).is_ok();
        if !is_forgotten && self.held(group, replica).await.is_ok_and(may_run) {
            return Ok(None);
        }

        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        self.blocking(move || Remains::of(&engine, Some(raft_log.as_ref()), &catalogue, group).map(Some))
            .await
    }

    async fn write_first_checkpoint(&self, checkpoint: Checkpoint) -> Result<(), ReplicaError> {
        let engine = Arc::clone(&self.engine);
        self.blocking(move || Ok(engine.write_checkpoint(&checkpoint)?)).await
    }

    /// Writes to the raft log, after all earlier writes. Durable on return.
    async fn note(&self, write: GroupWrite) -> Result<(), ReplicaError> {
        let (done, noted) = oneshot::channel();
        self.writer.put(WriterInput::Note(write, done));
        self.writer.wake();
        self.answered(noted).await
    }

    async fn ask_apply<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> ApplyInput,
    ) -> Result<T, ReplicaError> {
        let (done, told) = oneshot::channel();
        self.apply.push(input(done));
        self.answered(told).await
    }

    /// Waits for a thread. `answer` fails if that has ended.
    async fn answered<T, E>(&self, answer: impl Future<Output = Result<T, E>>) -> Result<T, ReplicaError> {
        match self.executor.timeout(TIMEOUT, answer).await {
            Ok(Ok(told)) => Ok(told),
            Ok(Err(_)) => Err(ReplicaError::Stopping),
            Err(_) => Err(ReplicaError::NoAnswer { limit: TIMEOUT }),
        }
    }

    /// Runs `work` where it may block its thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ReplicaError> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let done = self.executor.start_blocking(async move { work() });
        // There is no result if the node is stopping or if the work panicked.
        done.await.unwrap_or(Err(ReplicaError::Stopping))
    }
}
