//! Opens the logs of a replica on a running node, without losing a batch that the raft log refers to.
//!
//! A reference is a raft entry whose batch is only in a segment. Opening a log cuts all frames after a
//! damaged frame, and could so cut the only copy of such a batch.
//!
//! 1. The raft log stores the batches of the references if it has the space. Otherwise the frames are pinned,
//!    that is, protected from being cut.
//! 2. Apply opens the logs. A log that would lose a pinned frame stays closed, and the replica does not run.
//! 3. Only after such a failure, the raft log may store the batches in the disk reserve, which is the space
//!    that a node keeps for a full disk. The next restart of the replica can then open the log. Without
//!    damage, a full disk needs its reserve for trims and checkpoints.
//!
//! Not here: which frames are needed (`tidelog_consensus::raft_log`), and damaged entries
//! (`super::damaged_entries`).

use std::sync::Arc;

use tidelog_consensus::core::ReplicaStart;
use tidelog_consensus::raft_log::{GroupLog, protect_references, store_batches};
use tidelog_engine::log::LogError;
use tidelog_engine::replica::Pin;
use tidelog_engine::seeded;
use tidelog_state::machine::ApplyError;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::Replicas;
use super::error::ReplicaError;
use crate::runtime::threads::apply_queue::{ApplyInput, OpenRequest};

impl Replicas {
    /// Restores the state machine of a replica from its checkpoint. `is_halted`: the replica will not run.
    pub(super) async fn open_logs(&self, start: &ReplicaStart, is_halted: bool) -> Result<(), ReplicaError> {
        let opening =
            OpenRequest { group: start.group, is_halted, pin: self.protect_references(start).await? };
        let opened = self.ask_apply(|done| ApplyInput::Open(opening, done)).await?;
        if matches!(opened, Err(ApplyError::CannotChange { source: LogError::FramesNeeded { .. }, .. })) {
            self.store_in_reserve(start).await?;
        }
        Ok(opened?)
    }

    async fn protect_references(&self, start: &ReplicaStart) -> Result<Option<Pin>, ReplicaError> {
        if start.log.references.is_empty() && start.log.damaged.is_none() {
            return Ok(None);
        }

        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        let group = start.group;
        let log = start.log.clone();
        let covered = start.checkpoint.applied.index;
        self.blocking(move || Ok(protect_references(&engine, raft_log.as_ref(), group, &log, covered)?)).await
    }

    async fn store_in_reserve(&self, start: &ReplicaStart) -> Result<(), ReplicaError> {
        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        let group = start.group;
        let log = start.log.clone();
        let covered = start.checkpoint.applied.index;
        self.blocking(move || {
            let attempt = || match store_batches(&engine, raft_log.as_ref(), group, &log, covered) {
                Ok(true) => Ok(()),
                refused => Err(refused),
            };
            if let Err(Err(error)) = engine.with_raft_reserve(attempt, Result::is_ok) {
                return Err(error.into());
            }
            Ok(())
        })
        .await
    }

    /// Returns false if the raft log still refers to segments beyond the entry `covered`.
    pub(super) async fn store_batches(
        &self,
        group: GroupId,
        log: &GroupLog,
        covered: RaftIndex,
    ) -> Result<bool, ReplicaError> {
        if log.references.is_empty() || seeded!(RepairOverReferences) {
            return Ok(true);
        }

        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        let log = log.clone();
        self.blocking(move || Ok(store_batches(&engine, raft_log.as_ref(), group, &log, covered)?)).await
    }
}
