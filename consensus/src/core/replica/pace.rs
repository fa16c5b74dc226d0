//! How far the followers and the leader's own disk are behind.
//!
//! A slow disk of a follower delays no write, because a quorum acknowledges without it. A slow disk
//! of the **leader** delays every write: the leader applies, and so acknowledges, only entries that
//! are durable on its own disk. Therefore a leader with a slow disk transfers leadership.
//!
//! Under load, writes wait on all nodes, and another leader would be no faster. So a disk is slow only compared with
//! the others: they have committed an entry, and its write still waits here after
//! [`Ticks::slow_disk`](crate::core::Ticks) ticks plus [`SLOWER_FACTOR`] times the time that they needed.
//! The next transfer for this reason comes at the earliest after 20 times `slow_disk`.
//!
//! This file also decides which followers have caught up. Such a follower has on disk all entries
//! that were committed one to two periods of [`Ticks::election_min`](crate::core::Ticks) ago.

use std::collections::VecDeque;

use raft::ProgressState;
use tidelog_wire::ids::ReplicaId;

use super::raft_node::RaftNode;

/// Minimum time between two transfers because of a slow disk, as a multiple of `slow_disk`.
const TRANSFER_PAUSE_FACTOR: u64 = 20;
/// Equal disks under load differ by less than this factor.
const SLOWER_FACTOR: u64 = 4;
/// The time of the others counts up to this multiple of `slow_disk`. It may include a time without a quorum.
const OTHERS_FACTOR_MAX: u64 = 2;
/// The most commits that are remembered. Later ones count as later, which only delays a transfer.
const OVERTAKEN_MAX: usize = 256;

/// The others have committed the entries up to `index` at the tick `at`, before they were durable here.
#[derive(Clone, Copy, Debug)]
struct Overtaken {
    index: u64,
    at: u64,
}

/// Earlier commit indexes of a leader.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Index committed one to two periods ago.
    settled: u64,
    /// Index committed at the start of the current period.
    fresh: u64,
    /// Start of the current period.
    since: u64,
    /// Index committed at the last tick.
    ticked: u64,
    /// The commits whose entries are not durable here, oldest first.
    overtaken: VecDeque<Overtaken>,
    /// No transfer before this tick.
    next_transfer_at: u64,
}

impl Pace {
    /// The leader's commit index at the last tick.
    pub(super) const fn committed_before(&self) -> u64 {
        self.ticked
    }

    /// Whether a member has all entries that were committed shortly before. Only a leader knows
    /// this. While the group is hibernated (`asleep`), nothing is committed.
    pub(super) fn is_caught_up(&self, raft: &RaftNode, asleep: bool, member: ReplicaId) -> bool {
        let Some(progress) = raft.state().prs().get(member.get()) else { return false };
        let settled = if asleep { raft.state().raft_log.committed } else { self.settled };
        settled > 0 && progress.matched >= settled && progress.state != ProgressState::Snapshot
    }

    /// Updates the history of a leader, once per tick. Returns whether it must transfer leadership
    /// now, because its disk is slow. `oldest_write` is the tick of its oldest write that is not
    /// durable.
    pub(super) fn update(&mut self, raft: &RaftNode, oldest_write: Option<u64>) -> bool {
        let log = &raft.state().raft_log;
        self.ticked = log.committed;
        if raft.clock.saturating_sub(self.since) >= u64::from(raft.ticks.election_min) {
            self.since = raft.clock;
            self.settled = self.fresh;
            self.fresh = log.committed;
        }
        self.overtaken.retain(|commit| commit.index > log.persisted);
        let known = self.overtaken.back().map_or(log.persisted, |commit| commit.index);
        if log.committed > known && self.overtaken.len() < OVERTAKEN_MAX {
            self.overtaken.push_back(Overtaken { index: log.committed, at: raft.clock });
        }
        let (Some(since), Some(commit)) = (oldest_write, self.overtaken.front()) else { return false };
        let (waits, others) = (raft.clock.saturating_sub(since), commit.at.saturating_sub(since));
        let slow_disk = u64::from(raft.ticks.slow_disk);
        let usual = others.min(slow_disk * OTHERS_FACTOR_MAX);
        let is_slow = waits.saturating_sub(others) >= slow_disk + usual * (SLOWER_FACTOR - 1);
        if !is_slow || raft.clock < self.next_transfer_at {
            return false;
        }
        self.next_transfer_at = raft.clock.saturating_add(slow_disk.saturating_mul(TRANSFER_PAUSE_FACTOR));
        tracing::warn!(
            group = raft.group.get(),
            ticks_here = waits,
            ticks_of_others = others,
            "slow disk on the leader: transferring leadership"
        );
        true
    }

    /// Clears the history: only a leader knows about the others.
    pub(super) fn reset(&mut self) {
        self.overtaken.clear();
        self.settled = 0;
        self.fresh = 0;
        self.ticked = 0;
    }
}
