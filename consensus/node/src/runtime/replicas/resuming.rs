//! A disk error *halts* a replica: it no longer takes part in its raft group. The replica should continue
//! without an operator if the error passes. This module decides when such a replica restarts.
//!
//! A disk that refuses a write, or has too little space for a snapshot, may accept it later. A restart of the
//! node would then continue with the data on disk. The same works for a single replica: it is stopped,
//! recovered and started again. The first attempt comes after one second. Then the pauses double, up to a
//! minute. If the cause persists, the replica halts at the same place, and no data is lost.
//!
//! A restart cannot help in these cases:
//! - The replica may have lost votes or entries. It is replaced (`crate::runtime::cluster::membership`).
//! - It waits for copies of its damaged entries (`crate::entry_repair`).
//! - Two committed histories differ. An operator must decide.
//! - A sync has failed. That ends the process.
//! - The cluster has removed or replaced this data directory.
//!
//! **Bugs.** If an invariant did not hold (`tidelog_consensus::invariants`), one restart helps if the memory
//! was damaged. After that, the same entries would lead to the same error. So the replica stays halted, until
//! the cluster can replace it or the node runs another release. It has all votes and entries. The raft group
//! may need them, so the cluster replaces it only while the group has a leader and a majority without it. If
//! the bug affects all replicas, there is no such leader, and nothing is given up.
//!
//! **Unreadable checkpoints.** A restart helps if the error passes, but a bad block stays. So after
//! [`REFUSED_MAX`], the cluster may replace the replica under the same condition. As long as the group needs
//! it, the restarts go on.
//!
//! Not here: how a replica restarts (`crate::runtime::replicas`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, HaltReason, Remedy};
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, ReplicaId};

/// The shortest and the longest pause.
const PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// A disk that refuses to read the state of a replica for so long has probably lost it.
const REFUSED_MAX: Duration = Duration::from_secs(12);

/// Halted replicas, and those that were restarted recently.
#[derive(Debug, Default)]
pub(in crate::runtime) struct HaltedReplicas {
    groups: BTreeMap<GroupId, Attempt>,
    /// Replicas that were restarted after a bug.
    restarted: BTreeSet<(GroupId, ReplicaId)>,
    /// Since when the disk has refused to read the state of each replica, without a break.
    refused_since: BTreeMap<(GroupId, ReplicaId), Duration>,
}

/// What to do about a halted replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum HaltAction {
    /// Restart it.
    Restart,
    /// Restart it. If the disk still refuses to read its state, replace it, if its group works without it.
    RestartOrReplace,
    /// Replace it, if its group works without it.
    Replace,
}

/// The time of the last attempt, or the time when the replica was found halted. The next attempt
/// comes after `pause`.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    at: Duration,
    pause: Duration,
}

impl HaltedReplicas {
    /// Returns the replicas to help now, and counts that as an attempt.
    pub(in crate::runtime) fn due(
        &mut self,
        statuses: &[Arc<GroupStatus>],
        now: Duration,
    ) -> Vec<(GroupId, ReplicaId, HaltAction)> {
        if seeded!(LeaveHaltedReplica) {
            return Vec::new();
        }

        self.note_refusals(statuses, now);
        let waits = |status: &&Arc<GroupStatus>| status.halted.as_ref().is_some_and(is_transient);
        let mut due = Vec::new();
        for status in statuses.iter().filter(waits) {
            let first = Attempt { at: now, pause: PAUSE.0 };
            let attempt = self.groups.entry(status.group).or_insert(first);
            if now.saturating_sub(attempt.at) >= attempt.pause {
                *attempt = Attempt { at: now, pause: attempt.pause.saturating_mul(2).min(PAUSE.1) };
                due.push((status.group, status.replica, self.next_help(status, now)));
            }
        }

        // A replica that soon halts again continues with the longer pause.
        self.groups.retain(|_, attempt| now.saturating_sub(attempt.at) <= PAUSE.1.saturating_mul(2));
        due
    }

    fn note_refusals(&mut self, statuses: &[Arc<GroupStatus>], now: Duration) {
        let before = std::mem::take(&mut self.refused_since);
        for status in statuses.iter().filter(|status| has_remedy(status, Remedy::RestartForAWhile)) {
            let replica = (status.group, status.replica);
            self.refused_since.insert(replica, before.get(&replica).copied().unwrap_or(now));
        }
    }

    fn next_help(&mut self, status: &GroupStatus, now: Duration) -> HaltAction {
        let replica = (status.group, status.replica);
        if has_remedy(status, Remedy::RestartOnce) && !self.restarted.insert(replica) {
            return HaltAction::Replace;
        }
        match self.refused_since.get(&replica) {
            Some(since) if now.saturating_sub(*since) >= REFUSED_MAX => HaltAction::RestartOrReplace,
            Some(_) | None => HaltAction::Restart,
        }
    }
}

fn has_remedy(status: &GroupStatus, wanted: Remedy) -> bool {
    matches!(status.halted, Some(HaltReason::Outside { remedy, .. }) if remedy == wanted)
}

/// Whether the cause of the halt may go away, so that a restart can help.
fn is_transient(reason: &HaltReason) -> bool {
    match reason {
        HaltReason::InstallUnfinished { .. } | HaltReason::Outside { .. } => !reason.lost_state(),
        HaltReason::CommittedConflict { .. }
        | HaltReason::VotesAhead { .. }
        | HaltReason::DurableEntryMissing { .. }
        | HaltReason::LogBeginsLate { .. }
        | HaltReason::HardStateMismatch { .. }
        | HaltReason::LeaderKnowsMore { .. }
        | HaltReason::LogUnreadable { .. }
        | HaltReason::AwaitsRepair { .. }
        | HaltReason::OthersLog { .. }
        | HaltReason::Retired
        | HaltReason::BadMembers { .. } => false,
    }
}

#[cfg(test)]
mod tests;
