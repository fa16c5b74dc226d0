//! Checkpoints: the durable state of a raft group after one entry.
//!
//! Without checkpoints, the raft log would grow forever, and a restart would apply all of it (section 7 of
//! the Raft paper, <https://raft.github.io/raft.pdf>). Syncing is slow, and must not stop apply. So the apply
//! thread only copies the state, and other threads sync and write:
//!
//! 1. [`Machines::checkpoint_job`] copies the state of a raft group, lists the segments to sync, and pins the
//!    files that the checkpoint names. So retention or a trim in between does not delete these files.
//! 2. [`CheckpointJob::run`] syncs the segments, and then writes the checkpoint file. Apply continues
//!    meanwhile.
//! 3. [`Machines::checkpoint_done`] records the new checkpoint. Only then may the files of closed logs be
//!    deleted.
//!
//! Two checkpoints are kept, and the raft log must reach back to the **older** checkpoint. If the newer
//! checkpoint becomes unreadable, replay starts from the older checkpoint. There is one exception. A *split*
//! gives logs to a new raft group, which then changes their files. So a checkpoint from before a split is not
//! kept.
//!
//! | file | content |
//! |---|---|
//! | `catalogue`, `data` | the encoding of the cluster's metadata; that of a raft group with logs |
//! | `genesis` | the first checkpoint of a group |
//! | `early_syncs` | syncs busy logs in the background, so that a checkpoint has less to sync |
//! | `salvaged` | repairs the state after a recovery that has lost raft entries |
//! | `uncovered` | what the entries after a checkpoint have changed, for an import |

pub(crate) mod catalogue;
pub(crate) mod data;
pub(crate) mod early_syncs;
mod genesis;
mod salvaged;
mod uncovered;

use std::sync::Arc;

use bytes::Bytes;
use tidelog_consensus::core::CheckpointFacts;
use tidelog_consensus::invariants::{Contradiction, GroupInvariant, check, equal};
use tidelog_engine::log::SyncJob;
use tidelog_engine::replica::{Checkpoint, Engine, EntryId, Pin};
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, LogId, RaftIndex};

use crate::machine::catalogue::Catalogue;
use crate::machine::error::{ApplyError, contain};
use crate::machine::{Machine, Machines};
use crate::splits::FirstCheckpoint;
use data::DataState;
pub use data::{LOGS_PER_GROUP_MAX, Positions};
pub use early_syncs::EarlySync;
pub use genesis::{founded_checkpoint, genesis_checkpoint, group_genesis, rebuilt_state};
pub use salvaged::{continue_after_loss, follow_producers, follow_transactions, relies_on_lost_state};
pub use uncovered::UncoveredChanges;

/// A checkpoint to write. May run on any thread.
#[derive(Debug)]
pub struct CheckpointJob {
    engine: Arc<Engine>,
    checkpoint: Checkpoint,
    syncs: Vec<(LogId, SyncJob)>,
    /// They are stored first, because this checkpoint no longer has their logs.
    children: Vec<FirstCheckpoint>,
    previous: EntryId,
    taken: CapturedState,
    /// Held until the checkpoint is written. From then on, the checkpoint itself keeps its files.
    pin: Pin,
}

/// The state of a machine when its checkpoint was taken.
#[derive(Debug)]
enum CapturedState {
    Catalogue(Arc<Catalogue>),
    Logs {
        state: Box<DataState>,
        /// The machine's count of all cursors.
        cursors: usize,
    },
}

impl CapturedState {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Catalogue(catalogue) => catalogue.encode(),
            Self::Logs { state, .. } => state.encode(),
        }
    }

    /// Checks that a restart restores the same state from `bytes`, including all counts that are not
    /// stored. Two checkpoints are kept. So a state that cannot be restored must never replace one
    /// that can.
    fn check(&self, bytes: &[u8]) -> Result<(), Contradiction> {
        let same = match self {
            Self::Catalogue(catalogue) => {
                Catalogue::decode(bytes).is_ok_and(|restored| restored == **catalogue)
            }
            Self::Logs { state, cursors } => {
                let listed = state.marks.values().map(|marks| marks.cursors.len()).sum();
                equal(GroupInvariant::CursorsCounted, *cursors, listed)?;
                DataState::decode(bytes).is_ok_and(|restored| restored == **state)
            }
        };
        check(same, GroupInvariant::SurvivesRestart, u8::from(same), 1)
    }
}

/// A durable checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableCheckpoint {
    /// The group.
    pub group: GroupId,
    /// The last entry that the checkpoint covers.
    pub newest: EntryId,
    /// The raft log may drop entries up to this one and no later ones, because the older kept
    /// checkpoint covers only these.
    pub compact_to: RaftIndex,
}

impl CheckpointJob {
    /// The checkpoint to write.
    #[must_use]
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// Stores only the first checkpoints of the children that the group has split off. Durable on return.
    ///
    /// # Errors
    /// Those of [`CheckpointJob::run`].
    pub fn store_children(&self) -> Result<(), ApplyError> {
        let group = self.checkpoint.group;
        self.children.iter().try_for_each(|child| {
            child.store_once(|checkpoint, syncs| {
                self.engine.sync_logs(syncs).map_err(|(log, source)| ApplyError::CannotSync {
                    group,
                    log,
                    source,
                })?;
                self.engine
                    .write_checkpoint(checkpoint)
                    .map_err(|source| ApplyError::Checkpoint { group, source })
            })
        })
    }

    /// Checks that a restart can restore the state, syncs the segments that the checkpoint names, and
    /// writes the checkpoint. Durable on return.
    ///
    /// # Errors
    /// There is no new checkpoint, and the older ones are still valid. Do not retry this job:
    /// - [`ApplyError::is_bug`]: the state must not be written.
    /// - Any other error: the disk failed. After a failed sync, the state of those bytes on disk is
    ///   unknown.
    pub fn run(self) -> Result<DurableCheckpoint, ApplyError> {
        self.run_with(|| false)
    }

    /// As [`CheckpointJob::run`]. If the disk is full, calls `make_space`, and writes once more if that returns true.
    ///
    /// # Errors
    /// Those of [`CheckpointJob::run`].
    pub fn run_with(self, make_space: impl FnOnce() -> bool) -> Result<DurableCheckpoint, ApplyError> {
        let group = self.checkpoint.group;
        let at = self.checkpoint.applied.index;
        contain(group, || {
            let checked = self.taken.check(&self.checkpoint.state);
            Ok(checked.map_err(|found| found.of(group, at))?)
        })?;

        let dirty: Vec<_> = self.syncs.into_iter().filter(|(_, sync)| !sync.is_empty()).collect();
        let mut make_space = Some(make_space);
        let failed = |source| ApplyError::Checkpoint { group, source };
        let mut store = |checkpoint: &Checkpoint, syncs: &[(LogId, SyncJob)]| {
            // The seeded defect must reach the disk, because it proves the enumeration of crash states.
            debug_assert!(
                checkpoint.group != group
                    || self.children.iter().all(FirstCheckpoint::is_stored)
                    || seeded!(ParentBeforeChild),
                "the children of a split have their checkpoints before the parent drops their logs"
            );
            let synced = self.engine.sync_logs(syncs);
            synced.map_err(|(log, source)| ApplyError::CannotSync { group, log, source })?;
            let mut written = self.engine.write_checkpoint(checkpoint);
            if matches!(&written, Err(error) if error.is_full())
                && make_space.take().is_some_and(|make| make())
            {
                written = self.engine.write_checkpoint(checkpoint);
            }
            written.map_err(failed)
        };

        if seeded!(ParentBeforeChild) {
            store(&self.checkpoint, &dirty)?;
        }

        for child in &self.children {
            child.store_once(&mut store)?;
        }

        store(&self.checkpoint, &dirty)?;
        if let CapturedState::Logs { state, .. } = &self.taken {
            self.engine.remove_checkpoints_before(group, state.splits.last_index()).map_err(failed)?;
        }
        drop(self.pin);
        Ok(DurableCheckpoint { group, newest: self.checkpoint.applied, compact_to: self.previous.index })
    }
}

/// Removes all logs from the checkpoint of a data group for which `kept` is false, with their
/// positions.
///
/// # Errors
/// [`ApplyError::BadState`].
pub fn keep_logs(mut checkpoint: Checkpoint, kept: impl Fn(LogId) -> bool) -> Result<Checkpoint, ApplyError> {
    let group = checkpoint.group;
    let applied = checkpoint.applied;
    let bad_state = |what| ApplyError::BadState { group, applied, what };
    let mut state = DataState::decode(&checkpoint.state).map_err(bad_state)?;
    checkpoint.logs.retain(|log| kept(log.log));
    state.retain(kept);
    checkpoint.state = state.encode().into();
    Ok(checkpoint)
}

/// A copy of the state of a raft group: the checkpoint, the syncs that it needs, and the state before its
/// encoding.
type StateCopy = (Checkpoint, Vec<(LogId, SyncJob)>, CapturedState);

impl Machines {
    /// Returns the logs of the group to sync before its next checkpoint. Each is returned once.
    pub fn early_syncs(&mut self, group: GroupId) -> Vec<EarlySync> {
        match self.groups.get_mut(&group).map(|state| &mut state.machine) {
            Some(Machine::Logs(machine)) => machine.early_syncs(),
            Some(Machine::Catalogue) | None => Vec::new(),
        }
    }

    /// Prepares a checkpoint of the group's current state. Returns `None` if nothing was applied
    /// since the last one, if apply of the group has stopped or is [within a bundle](Machines::is_within_bundle), or until
    /// [`Machines::flush_buffers`] has succeeded.
    /// Only one job per group may exist at a time. `last_durable` is the last durable entry in the raft log.
    #[must_use]
    pub fn checkpoint_job(&self, group: GroupId, last_durable: EntryId) -> Option<CheckpointJob> {
        let previous =
            self.groups.get(&group).filter(|state| state.applied != state.checkpointed)?.checkpointed;
        let (checkpoint, syncs, taken) = self.copy(group, last_durable)?;
        let engine = Arc::clone(&self.engine);
        let pin = engine.pin_checkpoint(&checkpoint);
        let children = self.logs_of(group).map(|machine| machine.children.clone()).unwrap_or_default();
        Some(CheckpointJob { engine, checkpoint, syncs, children, previous, taken, pin })
    }

    /// The current state of the group, for a backup. All its entries are committed, but its segments may not be synced
    /// on this node. So it must not be written to the data directory. `None` if apply of the group has stopped, or until
    /// [`Machines::flush_buffers`] has succeeded.
    #[must_use]
    pub fn unsynced_checkpoint(&self, group: GroupId) -> Option<Checkpoint> {
        let (checkpoint, ..) = self.copy(group, self.groups.get(&group)?.applied)?;
        Some(checkpoint)
    }

    fn copy(&self, group: GroupId, last_durable: EntryId) -> Option<StateCopy> {
        let state = self.groups.get(&group).filter(|state| !state.has_stopped)?;
        let (logs, syncs, taken) = match &state.machine {
            Machine::Catalogue => {
                (Vec::new(), Vec::new(), CapturedState::Catalogue(Arc::clone(&self.catalogue)))
            }
            Machine::Logs(machine) if machine.has_buffers() || self.is_within_bundle(group) => return None,
            Machine::Logs(machine) => {
                let (logs, syncs) = machine.checkpoint();
                (
                    logs,
                    syncs,
                    CapturedState::Logs { state: Box::new(machine.state()), cursors: machine.cursors },
                )
            }
        };

        let checkpoint = Checkpoint {
            group,
            applied: state.applied,
            last_durable,
            apply_version: state.apply_version,
            members: state.members.clone(),
            logs,
            state: Bytes::from(taken.encode()),
        };
        Some((checkpoint, syncs, taken))
    }

    /// Makes the next checkpoint of the group necessary even if nothing is applied until then. The raft log
    /// is not compacted after it, because it may replace the newest checkpoint, and so keep the older one.
    pub fn distrust_checkpoints(&mut self, group: GroupId) {
        if let Some(state) = self.groups.get_mut(&group) {
            state.checkpointed = EntryId::default();
        }
    }

    /// Makes the checkpoint of an idle group necessary if its damage has changed. Otherwise a restart would forget that damage.
    /// Call it before [`Machines::checkpoint_job`].
    pub fn note_damage(&mut self, group: GroupId) {
        let Some(state) = self.groups.get_mut(&group) else { return };
        let Machine::Logs(machine) = &state.machine else { return };
        let has_changed = std::mem::replace(&mut state.damage, machine.damage()) != state.damage;
        if has_changed && state.applied == state.checkpointed {
            self.distrust_checkpoints(group);
        }
    }

    /// Stops apply of a group until its replica is restarted. Until then it writes no checkpoint.
    ///
    /// After a bug, the catalogue falls back to the newest checkpoint, as at a restart: nothing may act
    /// on a state that the bug may have changed.
    pub fn stop(&mut self, group: GroupId, error: &ApplyError) {
        let Some(state) = self.groups.get_mut(&group).filter(|state| !state.has_stopped) else { return };
        state.has_stopped = true;
        if group == GroupId::META
            && error.is_bug()
            && let Ok(Some(known)) = self.engine.load_checkpoint(group)
            && let Ok(catalogue) = Catalogue::decode(&known.newest.state)
        {
            self.catalogue = Arc::new(catalogue);
        }
    }

    /// The part of the checkpoint, from which the group's machine was restored, that the core
    /// needs.
    #[must_use]
    pub fn checkpoint_facts(&self, group: GroupId) -> Option<CheckpointFacts> {
        self.groups.get(&group).map(|state| state.restored_from.clone())
    }

    /// Records that a job of [`Machines::checkpoint_job`] is done. Deletes the files of closed logs
    /// that no kept checkpoint names.
    ///
    /// # Errors
    /// A file could not be deleted. The checkpoint is valid nevertheless.
    pub fn checkpoint_done(&mut self, done: &DurableCheckpoint) -> Result<(), ApplyError> {
        let Some(state) = self.groups.get_mut(&done.group) else { return Ok(()) };
        state.checkpointed = state.checkpointed.max(done.newest);
        match &mut state.machine {
            Machine::Catalogue => Ok(()),
            Machine::Logs(machine) => machine.remove_closed(),
        }
    }
}
