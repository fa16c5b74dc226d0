//! Maintenance needs the disk of a node: its files, its free space, and checkpoints. These methods of the
//! handle give that access.
//!
//! No thread may access a file after the node has ended, because another process may have the directory by
//! then. So work on files runs through [`NodeHandle::run_blocking`], and the end of the node waits for it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tidelog_consensus::core::{GroupStatus, Input, Members, Role};
use tidelog_consensus::raft_log::RaftLog;
use tidelog_engine::replica::Engine;
use tidelog_messages::protocol::Transfer;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset};
use tokio::sync::MutexGuard;

use super::NodeHandle;
use crate::runtime::executor::watchdog::behind_other_task;
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::replicas::repair::group_of;
use crate::runtime::threads::apply_queue::ApplyInput;

impl NodeHandle {
    /// The repairs and copies that this node receives now, by group. A repair names the first of its damaged logs.
    #[must_use]
    pub fn transfers(&self) -> Vec<Transfer> {
        self.shared.snapshots.transfers.running()
    }

    /// Whether this replica has no record at all. One that waits for its first snapshot may still reuse old files.
    #[must_use]
    pub fn is_empty_replica(&self, status: &GroupStatus) -> bool {
        if status.role != Role::Learner || !status.members.is_empty() {
            return false;
        }

        let Ok((engine, _)) = self.files() else { return false };
        let catalogue = self.catalogue();
        let mut logs = catalogue.channels().flat_map(|channel| channel.logs_on(status.group));
        !logs.any(|log| engine.may_have_files(log))
    }

    /// Runs `work` where it may block its thread. It continues if the caller stops waiting, and the end of the
    /// node waits for it.
    ///
    /// # Errors
    /// The error of `work`, or [`ReplicaError::Stopping`] if it did not complete.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ReplicaError>> + Send + 'static,
    ) -> Result<T, ReplicaError> {
        self.shared.snapshots.run(|_| work).await
    }

    /// The engine and the raft log. Use them inside [`NodeHandle::run_blocking`].
    ///
    /// # Errors
    /// [`ReplicaError::Stopping`]: the node has ended.
    pub(crate) fn files(&self) -> Result<(Arc<Engine>, Arc<dyn RaftLog>), ReplicaError> {
        self.shared.snapshots.open_files().ok_or(ReplicaError::Stopping)
    }

    /// Runs `work` with the files of the node, where it may block its thread.
    ///
    /// # Errors
    /// [`ReplicaError::Stopping`]: the node has ended.
    pub(crate) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Engine, &dyn RaftLog) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let done = self.shared.snapshots.run(|snapshots| async move {
            let (engine, raft_log) = snapshots.open_files().ok_or(ReplicaError::Stopping)?;
            Ok(work(&engine, raft_log.as_ref()))
        });
        done.await
    }

    /// Waits until no other scrub or compaction reads. Hold the result while you read one piece. The scrub of
    /// a damaged log holds it until it ends.
    pub(crate) async fn scan_turn(&self) -> MutexGuard<'_, ()> {
        behind_other_task(self.shared.scan_turn.lock()).await
    }

    /// The group of a log, if the catalogue has it.
    pub(crate) fn group_of(&self, log: LogId) -> Option<GroupId> {
        group_of(log, &self.catalogue(), self.readers())
    }

    /// Whether this node's replica has damage, and its last repair has failed.
    pub(crate) fn is_repair_failing(&self, group: GroupId) -> bool {
        self.shared.snapshots.failed_repairs(group) > 0
            && self.shared.readers.damaged_logs().into_iter().any(|log| self.group_of(log) == Some(group))
    }

    /// Forgets the failed repairs of the replicas that a merge or a snapshot has healed.
    pub(crate) fn forget_healed_repairs(&self) {
        let damaged: Vec<_> =
            self.shared.readers.logs_to_repair().into_iter().map(|log| self.group_of(log)).collect();
        self.shared.snapshots.keep_failed_repairs(|group| damaged.contains(&Some(group)));
    }

    /// Ends the export of a replica whose repair fails, and returns whether there was one. Other damaged replicas request
    /// it again and again, so its pin would prevent each change of a segment.
    pub(crate) fn withdraw_export(&self, group: GroupId) -> bool {
        self.is_repair_failing(group) && self.shared.snapshots.withdraw_export(group)
    }

    /// Reports records that a merge has repaired with the segment of the node `from`.
    pub(crate) fn note_repair(&self, group: GroupId, repaired: Vec<(LogId, Range<Offset>)>, from: NodeId) {
        self.shared.snapshots.transfers.merged(group, repaired, from);
    }

    /// Requests a checkpoint of this node's replica, if it has applied entries since its last one.
    pub(crate) fn request_checkpoint(&self, group: GroupId) {
        self.shared.apply.push(ApplyInput::CheckpointSoon(vec![group]));
    }

    /// Requests a checkpoint of this node's replica, even if it has applied nothing since its last one.
    pub(crate) fn renew_checkpoint(&self, group: GroupId) {
        self.shared.apply.push(ApplyInput::RenewCheckpoint(group));
    }

    /// Lets a replica do without its damaged entries: it takes a checkpoint, and the raft log drops them.
    pub(crate) fn drop_damaged_entries(&self, group: GroupId) {
        self.push_input(Input::LogDamaged { group });
        self.request_checkpoint(group);
    }

    /// Whether the disk of `node` is full, as far as this node knows.
    #[must_use]
    pub fn is_disk_full(&self, node: NodeId) -> bool {
        self.shared.full_disks.is_full(node)
    }

    /// Whether a majority of the voters has free disk space.
    pub(crate) fn has_space_on_majority(&self, members: &Members) -> bool {
        self.shared.full_disks.has_majority(members)
    }

    /// Whether no majority of the group's intended replicas has free disk space. This node need not have one of them.
    #[must_use]
    pub fn has_full_disks(&self, group: GroupId) -> bool {
        self.catalogue().group(group).is_some_and(|placement| {
            let full = placement.wanted().filter(|(_, replica)| self.is_disk_full(replica.node)).count();
            full > 0 && full * 2 >= placement.wanted().count()
        })
    }

    /// The groups that this node has let take dead letters on full disks since the last call.
    pub(crate) fn take_groups_with_letters(&self) -> BTreeSet<GroupId> {
        self.shared.full_disks.take_groups_with_letters()
    }

    /// Whether this node leads the group, and the disks are too full even for the work of its queues.
    #[must_use]
    pub fn is_exhausted(&self, group: GroupId) -> bool {
        self.shared.full_disks.is_exhausted(self.shared.published.status(group).as_deref())
    }

    /// Whether full disks make the group refuse appends.
    pub(crate) fn is_out_of_space(&self, group: GroupId) -> bool {
        self.shared.full_disks.refuses(self.status(group).as_deref())
    }
}
