//! The queue of apply. Waking another thread costs more than applying a few small entries. So a thread that
//! learns of committed entries applies them itself if that is quick. Otherwise the apply thread applies them.
//!
//! Applying is quick if the entries are few, only append, and fit into existing segments, and if the disk is
//! not suspected to be slow. Everything else may create files, sync or wait for the disk. The thread that
//! learned of the entries may also read heartbeats, so it must not wait.
//!
//! The disk is suspected
//! - while segments are being synced, because a write may then wait for the same pages,
//! - if it finished no write of the raft log between two ticks,
//! - if apply took long to write.
//!
//! The apply thread trusts the disk again after it has worked for some rounds without a delay.
//!
//! Not here: how entries are applied (`super::apply_thread`), and the lock (`super::combining_queue`).

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tidelog_consensus::core::{ApplyTask, SnapshotInstallation, WriteAheadRequest};
use tidelog_consensus::raft_log::UnsyncedFrames;
use tidelog_engine::replica::{Checkpoint, Pin};
use tidelog_state::checkpoint::DurableCheckpoint;
use tidelog_state::machine::ApplyError;
use tidelog_wire::ids::{GroupId, LogId};
use tokio::sync::oneshot;

use super::combining_queue::{CombiningQueue, WorkOutcome, Worker};
use crate::runtime::replicas::error::ReplicaError;

/// Maximum bytes of entries that a thread other than the apply thread applies at once.
const HERE_BYTES_MAX: usize = 256 << 10;
/// Rounds that such a thread works before it wakes the apply thread.
pub(super) const ROUNDS_MAX: u32 = 4;
/// Rounds of the apply thread without a delay, after which it trusts the disk again.
const SLOW_ROUNDS: u32 = 16;

/// An input of apply.
pub(in crate::runtime) enum ApplyInput {
    /// Apply these entries.
    Apply(ApplyTask),
    /// Whether this node leads the group.
    Leads { group: GroupId, here: bool },
    /// A checkpoint is durable, and the disk of the raft log has so many bytes to spare.
    Checkpointed(DurableCheckpoint, u64),
    /// A checkpoint could not be written. The older ones are still valid. A bug halts the replica.
    CheckpointFailed(GroupId, Option<Box<ApplyError>>),
    /// The raft log cannot delete old files until these groups have new checkpoints.
    CheckpointSoon(Vec<GroupId>),
    /// Write a checkpoint of the group, even if it has applied nothing since its last one.
    RenewCheckpoint(GroupId),
    /// Copy the state of the group for a backup.
    Note(GroupId, oneshot::Sender<Option<Checkpoint>>),
    /// Stop (`true`) or allow (`false`) checkpoints of the group.
    HoldCheckpoints(GroupId, bool, oneshot::Sender<()>),
    /// Install a staged snapshot.
    Install(SnapshotInstallation),
    /// The result of installing the snapshot's files and checkpoint.
    Installed(SnapshotInstallation, Result<(), ReplicaError>),
    /// Restore the state machine of a group whose replica starts.
    Open(OpenRequest, oneshot::Sender<Result<(), ApplyError>>),
    /// Close the state machine and the logs of a group. The answer lists these logs.
    Close(GroupId, oneshot::Sender<Vec<LogId>>),
    /// Take a last checkpoint of every group, then answer.
    Finish(oneshot::Sender<()>),
    /// Do everything that is due.
    Round,
}

/// A group whose state machine is restored.
pub(in crate::runtime) struct OpenRequest {
    pub(in crate::runtime) group: GroupId,
    /// The replica will not run, so no entry creates the logs again that its checkpoint lacks.
    pub(in crate::runtime) is_halted: bool,
    /// The frames that must not be cut. Apply has the pin, because the sender may stop waiting.
    pub(in crate::runtime) pin: Option<Pin>,
}

/// Processes the inputs of apply.
pub(super) trait Applier: Worker<ApplyInput, Remainder = ()> + Send {
    /// Whether these entries only append, and fit into existing segments.
    fn is_quick(&self, task: &ApplyTask) -> bool;

    /// Writes the frames of large batches before their entries are committed.
    fn write_ahead(&mut self, requests: &[WriteAheadRequest]) -> UnsyncedFrames;
}

/// The inputs of apply, and the worker that processes them.
#[derive(Debug)]
pub(in crate::runtime) struct ApplyQueue {
    pub(super) queue: CombiningQueue<ApplyInput, Box<dyn Applier>>,
    /// Rounds until the disk is trusted again.
    slow_rounds: AtomicU32,
    /// Number of running syncs of segments.
    syncing: AtomicU32,
}

impl ApplyQueue {
    pub(in crate::runtime) fn new() -> Self {
        // The limits are for offered items only. The core bounds the committed entries.
        Self { queue: CombiningQueue::new(0, 0), slow_rounds: AtomicU32::new(0), syncing: AtomicU32::new(0) }
    }

    /// Queues an input and wakes the apply thread.
    pub(in crate::runtime) fn push(&self, input: ApplyInput) {
        self.queue.put(input);
        self.queue.call();
    }

    /// Queues an input. Call [`ApplyQueue::work_here`] once the core's lock is released.
    pub(in crate::runtime) fn put(&self, input: ApplyInput) {
        self.queue.put(input);
    }

    /// Processes the queued inputs if that is quick. Otherwise wakes the apply thread.
    pub(super) fn work_here(&self) {
        let worked =
            self.queue.work_if(ROUNDS_MAX, |thread, items| self.is_quick(thread.as_ref(), items), |()| {});
        if worked == WorkOutcome::Left {
            self.queue.call();
        }
    }

    fn is_quick(&self, thread: &dyn Applier, items: &[ApplyInput]) -> bool {
        if self.is_slow() {
            return false;
        }

        let mut bytes = 0_usize;
        items.iter().all(|item| {
            let ApplyInput::Apply(task) = item else { return false };
            let sizes = task.entries.iter().map(|committed| committed.entry.data.len());
            bytes = bytes.saturating_add(sizes.sum());
            bytes <= HERE_BYTES_MAX && thread.is_quick(task)
        })
    }

    /// Writes frames ahead on this thread. `None` while another thread applies.
    pub(super) fn write_ahead(&self, requests: &[WriteAheadRequest]) -> Option<UnsyncedFrames> {
        self.queue.visit(|applier| applier.write_ahead(requests))
    }

    fn is_slow(&self) -> bool {
        self.syncing.load(Ordering::Relaxed) > 0 || self.slow_rounds.load(Ordering::Relaxed) > 0
    }

    /// Records that the disk was slow.
    pub(super) fn mark_slow(&self) {
        self.slow_rounds.store(SLOW_ROUNDS, Ordering::Relaxed);
    }

    /// Records a round of the apply thread without a delay.
    pub(super) fn trust_disk(&self) {
        let less = |slow_rounds: u32| Some(slow_rounds.saturating_sub(1));
        // `less` returns a value in every case, so the update cannot fail.
        let _before = self.slow_rounds.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Runs `sync`, which syncs segments. The disk is suspected to be slow meanwhile.
    pub(in crate::runtime) fn while_syncing<T>(&self, sync: impl FnOnce() -> T) -> T {
        self.syncing.fetch_add(1, Ordering::Relaxed);
        let synced = sync();
        self.syncing.fetch_sub(1, Ordering::Relaxed);
        synced
    }

    /// Wakes the apply thread.
    pub(super) fn call(&self) {
        self.queue.call();
    }

    /// Closes the queue. Drops all later inputs.
    pub(in crate::runtime) fn close(&self) {
        self.queue.close();
    }

    /// Whether the queue is closed and empty.
    pub(in crate::runtime) fn has_ended(&self) -> bool {
        self.queue.has_ended()
    }

    /// Takes all queued inputs.
    #[cfg(test)]
    pub(in crate::runtime) fn taken(&self) -> Vec<ApplyInput> {
        self.queue.taken()
    }

    /// Waits for inputs like the apply thread.
    pub(in crate::runtime) fn wait(&self, limit: Duration) -> bool {
        self.queue.wait(limit)
    }
}
