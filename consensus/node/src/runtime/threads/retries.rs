//! Remembers why apply has halted a replica (taken it out of service after an error), until the restarted
//! replica has got past the entry that failed.
//!
//! A restarted replica votes and stores entries at once, so its leader counts it as in sync. But its disk may
//! fail again at the same entry. So the health report keeps the error until the replica has applied and
//! written the entries that it had at the failure.
//!
//! Not here: when a replica restarts (`crate::runtime::replicas::resuming`).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_consensus::core::{GroupStatus, HaltReason};
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId};

/// The last failure of each group that apply has not got past.
#[derive(Debug, Default)]
pub(in crate::runtime) struct Retries(Mutex<BTreeMap<GroupId, Retry>>);

#[derive(Debug)]
struct Retry {
    replica: ReplicaId,
    reason: HaltReason,
    /// The entry that the replica must apply, unless its raft log ends before.
    until: RaftIndex,
    machine: Machine,
}

/// The state machine that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Machine {
    /// Its applied index proves nothing: the frames may have been in a write buffer.
    Open,
    Closed,
}

impl Retries {
    /// Notes that the replica with this `status` has failed after the entry `applied`.
    pub(super) fn failed(&self, status: &GroupStatus, applied: RaftIndex, reason: HaltReason) {
        let mut all = self.0.lock();
        let earlier = all.get(&status.group).map_or(RaftIndex::ZERO, |retry| retry.until);
        // The published status may lack the newest entries.
        let until = status.last.max(RaftIndex(applied.get() + 1)).max(earlier);
        all.insert(status.group, Retry { replica: status.replica, reason, until, machine: Machine::Open });
    }

    /// Notes that the state machine of the group was closed.
    pub(super) fn closed(&self, group: GroupId) {
        if let Some(retry) = self.0.lock().get_mut(&group) {
            retry.machine = Machine::Closed;
        }
    }

    /// Forgets the failures that are overcome. `progress` returns the last written entry of a running replica, and the last
    /// entry of its raft log.
    pub(super) fn forget_overcome(&self, progress: impl Fn(GroupId) -> Option<(RaftIndex, RaftIndex)>) {
        self.0.lock().retain(|group, retry| {
            let is_past = progress(*group).is_some_and(|(written, last)| written >= retry.until.min(last));
            retry.machine == Machine::Open || !is_past
        });
    }

    /// The failure that the replica with this `status` has not overcome yet.
    pub(in crate::runtime) fn reason(&self, status: &GroupStatus) -> Option<HaltReason> {
        let all = self.0.lock();
        let retry = all.get(&status.group).filter(|retry| retry.replica == status.replica)?;
        Some(retry.reason.clone())
    }
}
