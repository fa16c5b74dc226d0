//! Checks whether a removal has *overtaken* a running backup, that is, has removed records before the backup
//! could save them.
//!
//! A backup holds a *lease* on its records: a note in the leader's memory that they are still needed. But the
//! lease only delays a trim, and stops neither a removal for full disks nor another leader. So the leader
//! ends the backup of each raft group with this check, after it has stored the group's checkpoint. From then
//! on that checkpoint keeps the segments (`super::sweeping`).
//!
//! If no log start has risen since the checkpoint, no node has chosen a segment of the backup for deletion.
//! Otherwise both of these must hold:
//! - This node has had the lease and the leadership all the time. If not, a deletion may be on its way.
//! - The archive has the records that have left the log.

use std::ops::Range;

use tidelog_archive::CheckDepth;
use tidelog_state::archived::ArchivedState;
use tidelog_wire::ids::{GroupId, LogId, Offset, Term};

use super::uploading::Uploader;
use crate::runtime::ReplicaError;

impl Uploader {
    /// Whether `log` may have lost records that it has in `state`, which is of `term`. This node must lead the group, and
    /// must have applied all entries that were committed before the store had `state`.
    pub(super) async fn is_overtaken(
        &self,
        state: &ArchivedState,
        term: Term,
        lease @ (group, _): (GroupId, u64),
        log: LogId,
        check: CheckDepth,
    ) -> Result<bool, ReplicaError> {
        let saved = state.extent(log).unwrap_or_default();
        let removed = saved.log_start..self.node.log_start(log).unwrap_or(saved.end).min(saved.end);
        if removed.is_empty() {
            return Ok(false);
        }

        let was_protected = self.node.status(group).is_some_and(|status| status.term == term)
            && self.node.leases(|leases, now| leases.is_valid(lease, now)) == Some(true);
        Ok(!was_protected || !self.has_records(state, log, removed, check).await?)
    }

    async fn has_records(
        &self,
        state: &ArchivedState,
        log: LogId,
        mut wanted: Range<Offset>,
        check: CheckDepth,
    ) -> Result<bool, ReplicaError> {
        let all = self.archive.all_segments(log).await?;
        for segment in state.history(&self.archive, all, wanted.start, None).await? {
            if !wanted.is_empty() && (segment.base..segment.end).contains(&wanted.start) {
                match self.verify(segment, check).await {
                    Err(ReplicaError::Archive(loss)) if loss.is_loss() => break,
                    verified => wanted.start = verified?.segment.end,
                }
            }
        }
        Ok(wanted.is_empty())
    }
}
