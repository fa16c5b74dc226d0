//! Finds out whether a removal has overtaken a running backup, and has cost it records.
//!
//! The lease of a backup only delays a trim, and stops neither full disks nor another leader. So a step ends with this
//! check, after it has stored its checkpoint. From then on that checkpoint keeps the segments (`super::sweeping`).
//!
//! If no log start has risen since the checkpoint, no node has chosen one of its segments for deletion. Otherwise:
//! - This node must have had the lease and the leadership all the time. Else a deletion may be on its way.
//! - The archive must have the records that have left the log.

use std::ops::Range;

use tidelog_archive::Check;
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
        check: Check,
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
        check: Check,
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
