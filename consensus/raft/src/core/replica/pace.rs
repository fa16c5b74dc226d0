//! Decides which followers have caught up.
//!
//! A learner (a replica without a vote) may become a voter only after it has caught up, or it could stop its
//! raft group from committing. But under load, even a healthy follower often lacks the newest entries. So the
//! leader compares with an older commit index. A follower has caught up if it has persisted all entries that
//! were committed one to two periods of [`Ticks::election_min`](crate::core::Ticks) ago.
//!
//! Not here: a leader whose own disk is behind (`slow_disk`).

use raft::ProgressState;
use tidelog_wire::ids::ReplicaId;

use super::raft_node::RaftNode;

/// Earlier commit indexes of a leader.
#[derive(Debug, Default)]
pub(super) struct CommitHistory {
    /// Index committed one to two periods ago.
    settled: u64,
    /// Index committed at the start of the current period.
    fresh: u64,
    /// Start of the current period.
    since: u64,
    /// Index committed at the last tick.
    ticked: u64,
}

impl CommitHistory {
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

    /// Updates the history of a leader, once per tick.
    pub(super) fn update(&mut self, raft: &RaftNode) {
        let log = &raft.state().raft_log;
        self.ticked = log.committed;
        if raft.clock.saturating_sub(self.since) >= u64::from(raft.ticks.election_min) {
            self.since = raft.clock;
            self.settled = self.fresh;
            self.fresh = log.committed;
        }
    }

    /// Clears the history: only a leader knows about the others.
    pub(super) fn reset(&mut self) {
        self.settled = 0;
        self.fresh = 0;
        self.ticked = 0;
    }
}
