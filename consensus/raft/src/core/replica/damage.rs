//! Lets a replica continue although applied entries in its raft log are damaged.
//!
//! The replica itself no longer needs the entries that it has applied. So damage in these entries must not
//! halt the replica. But it can no longer send them to a follower.
//!
//! 1. A start, a scrub (the background check of the disk) or a read for a follower finds the damage. From then
//!    on, raft treats all applied entries as compacted. A follower that needs such an entry gets a snapshot.
//! 2. As soon as a durable checkpoint covers these entries, the raft log drops them. Otherwise the raft log
//!    could never delete their files. Until then the entries stay, so that a start sees that entries after
//!    its checkpoint are lost.
//!
//! A replica keeps two checkpoints, so that it can fall back on the older one. After step 2, the raft log may
//! lack the entries that follow the older checkpoint. That checkpoint is then unusable until the next
//! checkpoint replaces it.
//!
//! Not here: damaged entries that are not applied. Reading them halts the replica (`crate::core::store`), and the
//! node repairs them from other replicas.

use raft::eraftpb::HardState;
use tidelog_wire::ids::RaftIndex;

use super::raft_node::RaftNode;
use crate::core::config::ReplicaStart;
use crate::core::io::{Compaction, Effects, LogRead};
use crate::core::store::backlog::ReadResult;
use crate::raft_log::GroupWrite;

/// Entries that the raft log must still drop.
#[derive(Debug)]
pub(super) struct Damage {
    /// The last entry to drop.
    last: Option<RaftIndex>,
    /// The last entry in the newest durable checkpoint.
    covered: RaftIndex,
}

impl Damage {
    /// The damage that a start has found.
    pub(super) fn of(start: &ReplicaStart) -> Self {
        let last = start.log.damaged.as_ref().map(|(index, message)| {
            tracing::warn!(group = %start.group, "a checkpoint covers damaged entries, so nothing is lost: {message}");
            *index
        });
        Self { last, covered: start.checkpoint.applied.index }
    }

    /// A checkpoint up to this entry is durable.
    pub(super) fn checkpointed(&mut self, index: RaftIndex) {
        self.covered = self.covered.max(index);
    }

    /// A snapshot replaces all entries.
    pub(super) const fn replaced(&mut self) {
        self.last = None;
    }

    /// Makes raft treat all applied entries as compacted.
    pub(super) fn skip_applied(&mut self, raft: &mut RaftNode) {
        let applied = RaftIndex(raft.state().raft_log.applied);
        if raft.raw.mut_store().terms.compact(applied) {
            self.last = Some(applied);
        }
    }

    /// Calls [`Self::skip_applied`] if a read for a follower began with an applied entry, and has failed because
    /// of damage or an unreadable block.
    pub(super) fn check_read(&mut self, raft: &mut RaftNode, read: &LogRead, found: &ReadResult) {
        let Err(error) = found else { return };
        let log = &raft.state().raft_log;
        if error.needs_repair() && (log.first_index()..=log.applied).contains(&read.low.get()) {
            tracing::warn!(group = %read.group, "a follower gets a snapshot instead of damaged entries: {error}");
            self.skip_applied(raft);
        }
    }

    /// Drops the entries from the raft log if a checkpoint covers them. `write` is the next write of the
    /// replica, and `hard_state` its newest one.
    pub(super) fn drop_covered(
        &mut self,
        raft: &RaftNode,
        write: &mut GroupWrite,
        hard_state: &HardState,
        effects: &mut Effects,
    ) {
        let Some(last) = self.last.filter(|last| *last <= self.covered) else { return };
        let log = &raft.state().raft_log;
        debug_assert!(
            last.get() <= log.applied,
            "the raft log drops damaged entries only if they are applied"
        );

        if log.persisted > last.get() {
            let first_kept = RaftIndex(last.get().saturating_add(1));
            effects.compactions.push(Compaction { group: raft.group, first_kept });
            self.last = None;
        } else if log.last_index() == last.get() {
            // A compaction always keeps the last entry.
            write.clear = true;
            write.hard_state = Some(hard_state.clone());
            self.last = None;
        }
    }
}
