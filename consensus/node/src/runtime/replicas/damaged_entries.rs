//! A replica with damaged raft entries waits for copies from other nodes. This module reads its raft log to
//! find the damage, and rewrites the raft log with the copies.
//!
//! The caller has the lock of [`Replicas`], so no other task starts, repairs or removes a replica meanwhile.
//! The caller does not keep the lock while it asks other nodes. So a write first checks that the files have
//! not changed.
//!
//! Not here: the rules (`crate::entry_repair`), and asking other nodes
//! (`crate::runtime::cluster::entry_repairs`).

use std::sync::Arc;

use tidelog_consensus::core::{GroupStatus, ReplicaStart};
use tidelog_consensus::raft_log::{GroupWrite, RaftLog, RaftLogError};
use tidelog_wire::ids::{GroupId, ReplicaId};

use super::Replicas;
use super::error::ReplicaError;
use crate::entry_repair::{DamagedLog, awaits_repair, closed_status};

impl Replicas {
    /// The status of a replica whose logs must stay closed because of damaged entries.
    pub(super) async fn closed_status(
        &self,
        start: &ReplicaStart,
    ) -> Result<Option<GroupStatus>, ReplicaError> {
        if start.log.damaged.is_none() {
            return Ok(None);
        }

        let raft_log = Arc::clone(&self.raft_log);
        let start = start.clone();
        self.blocking(move || Ok(closed_status(raft_log.as_ref(), &start)?)).await
    }

    fn is_waiting(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.published.status(group).is_some_and(|status| status.replica == replica && awaits_repair(&status))
    }

    /// The damaged log of a replica that waits for its repair. If the files show something else now, the replica
    /// restarts, and so gets the status that fits them.
    pub(in crate::runtime) async fn damaged_log(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Option<DamagedLog> {
        if !self.is_waiting(group, replica) {
            return None;
        }

        let damaged = self.read_damaged(group, replica).await.ok().flatten();
        if damaged.is_none() {
            self.resume(group, replica).await;
        }
        damaged
    }

    async fn read_damaged(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<Option<DamagedLog>, ReplicaError> {
        let start = self.held(group, replica).await?.start_of(group, replica);
        let raft_log = Arc::clone(&self.raft_log);
        self.blocking(move || Ok(DamagedLog::read(raft_log.as_ref(), &start)?)).await
    }

    /// Makes the result of `write` durable, and restarts the replica. Returns false, and writes nothing, if the
    /// replica has changed since `damaged` was read.
    ///
    /// # Errors
    /// The disk is full or refuses. The log is as before or as written, and the replica still waits.
    pub(in crate::runtime) async fn rewrite(
        &self,
        damaged: Arc<DamagedLog>,
        write: fn(&DamagedLog, &dyn RaftLog) -> Result<GroupWrite, RaftLogError>,
    ) -> Result<bool, ReplicaError> {
        let (group, replica) = damaged.replica();
        let now = self.held(group, replica).await?.start_of(group, replica);
        if !self.is_waiting(group, replica) || !damaged.is_of(&now) {
            return Ok(false);
        }

        let engine = Arc::clone(&self.engine);
        let raft_log = Arc::clone(&self.raft_log);
        self.blocking(move || {
            let writes = [write(&damaged, raft_log.as_ref())?];
            // The group may need this replica for the trims that free the disk.
            let is_full = |error: &RaftLogError| matches!(error, RaftLogError::Full { .. });
            engine.with_raft_reserve(|| raft_log.write(&writes, true), is_full)?;
            if damaged.has_refusals()
                && let Err(error) = raft_log.purge()
            {
                tracing::warn!("cannot replace the file of the raft log that has a bad block yet: {error}");
            }
            Ok(())
        })
        .await?;
        self.resume(group, replica).await;
        Ok(true)
    }
}
