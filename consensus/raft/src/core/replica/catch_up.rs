//! Compacts the raft log, but keeps the entries that a follower needs after its snapshot.
//!
//! A follower may need a long time to fetch and install a snapshot, and to catch up. Meanwhile the leader
//! writes many checkpoints. If the leader compacted its raft log at each checkpoint, the follower would need
//! the next snapshot as soon as it has installed the first.
//!
//! 1. A leader remembers the first snapshot that it sends to a follower. The follower finishes this snapshot,
//!    even if the leader stops offering it meanwhile.
//! 2. The leader keeps the later entries that the follower lacks, until the follower has caught up or is
//!    silent for long.
//! 3. The leader drops these entries if all raft groups of the node would keep more than
//!    [`catch_up_bytes_max`](crate::core::CoreLimits), or more than the disk has left. The follower then gets
//!    another snapshot, and fetches only the bytes that it does not have yet.
//!
//! These rules only delay a compaction, so no record depends on them. The leader measures sizes only at
//! checkpoints. So the limit may be off by the entries between two checkpoints.
//!
//! Not here: which snapshot a follower gets (`super::exports`).

use std::collections::{BTreeMap, VecDeque};

use raft::ProgressState;
use tidelog_wire::ids::{RaftIndex, ReplicaId};

use super::raft_node::RaftNode;
use crate::core::io::{Compaction, Effects};

/// A follower may be silent for this many times `snapshot_retry`.
const SILENT_RETRIES: u32 = 4;
/// Small entries count with this size, because each takes memory in the index of the raft log.
const ENTRY_BYTES_MIN: u64 = 1024;

/// The followers that catch up after a snapshot.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// For each follower, the index after which it needs entries.
    followers: BTreeMap<u64, u64>,
    /// At each checkpoint: the last index, and the bytes that were appended until then.
    sizes: VecDeque<(u64, u64)>,
    /// The bytes that the last compaction has kept for these followers.
    bytes: u64,
}

impl CatchUp {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes which followers catch up, and which entries each of them needs.
    pub(super) fn update(&mut self, raft: &RaftNode) {
        let base = raft.raw.store().terms.base().index.get();
        let state = raft.state();
        let silence = raft.ticks.snapshot_retry.saturating_mul(SILENT_RETRIES);
        let before = std::mem::take(&mut self.followers);
        for (id, progress) in state.prs().iter().filter(|_| raft.is_leader()) {
            let sent = (progress.state == ProgressState::Snapshot).then_some(progress.pending_snapshot);
            let known = before.get(id).map(|index| progress.matched.max(*index));
            if let Some(index) = known.into_iter().chain(sent).find(|index| *index >= base)
                && progress.matched < state.raft_log.committed
                && raft.heard_within(ReplicaId(*id), silence)
            {
                self.followers.insert(*id, index);
            }
        }

        if self.followers.is_empty() {
            self.bytes = 0;
        }
    }

    /// Drops the entries up to `compact_to`, except for those that followers need and the limits allow.
    pub(super) fn compact(
        &mut self,
        raft: &mut RaftNode,
        compact_to: RaftIndex,
        spare_bytes: u64,
        effects: &mut Effects,
    ) {
        self.update(raft);
        self.note_size(raft);
        let covered = compact_to.get().min(raft.state().raft_log.applied);
        let bytes_max = raft.limits.catch_up_bytes_max.min(spare_bytes).saturating_sub(raft.others.catch_up);
        let mut to = covered;

        for (replica, index) in &self.followers {
            if self.bytes_between(*index, covered) <= bytes_max {
                to = to.min(*index);
            } else {
                tracing::info!(group = %raft.group, replica, bytes_max, "a follower is too far behind, and needs another snapshot");
            }
        }

        self.bytes = self.bytes_between(to, covered);
        let terms = &mut raft.raw.mut_store().terms;
        if to > terms.base().index.get() && terms.compact(RaftIndex(to)) {
            let first_kept = RaftIndex(to.saturating_add(1));
            effects.compactions.push(Compaction { group: raft.group, first_kept });
        }
    }

    fn note_size(&mut self, raft: &RaftNode) {
        let store = raft.raw.store();
        let base = store.terms.base().index.get();
        let last = store.terms.last().index.get();
        self.sizes.retain(|(index, _)| (base..last).contains(index));
        self.sizes.push_back((last, store.appended_bytes));
    }

    /// The size of the entries after `after`, up to `last`.
    fn bytes_between(&self, after: u64, last: u64) -> u64 {
        let until = |index: u64| self.sizes.iter().find(|(at, _)| *at >= index).map(|(_, bytes)| *bytes);
        let bytes = until(last).zip(until(after)).map_or(0, |(end, start)| end.saturating_sub(start));
        bytes.max(last.saturating_sub(after).saturating_mul(ENTRY_BYTES_MIN))
    }
}
