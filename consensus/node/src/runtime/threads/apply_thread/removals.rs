//! Frees the disk space of removed records in raft groups that get no more entries.
//!
//! A removed segment stays on disk until neither of the two kept checkpoints names it, and each checkpoint
//! needs a new entry. An idle group gets no new entries. Neither does a group whose disks are full, and that
//! group would then never accept appends again. So the leader proposes two entries that only request a
//! checkpoint.
//!
//! Every replica counts these entries, so a new leader continues. A replica that lags may apply both before
//! it takes one checkpoint. That replica gets more entries if its disk becomes full
//! (`crate::maintenance::full_groups`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::GroupId;

/// Checkpoints after a removal until no kept one names the files.
const CHECKPOINTS: u8 = 2;
/// A group without entries for this time is idle.
const IDLE: Duration = Duration::from_secs(2);

/// The groups that have removed files.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<GroupId, Removal>);

#[derive(Debug)]
struct Removal {
    checkpoints_left: u8,
    /// The time of the last entry or proposal.
    idle_since: Duration,
}

impl Removals {
    /// Records the outcome of an applied entry.
    pub(super) fn applied(&mut self, group: GroupId, outcome: &Outcome, now: Duration) {
        if matches!(
            outcome,
            Outcome::LogStartSet { .. }
                | Outcome::Mirrored { trimmed: true, .. }
                | Outcome::LogsClosed
                | Outcome::GroupSplit { .. }
        ) {
            self.0.insert(group, Removal { checkpoints_left: CHECKPOINTS, idle_since: now });
        }

        let Some(removal) = self.0.get_mut(&group) else { return };
        removal.idle_since = now;
        if *outcome == Outcome::CheckpointDue {
            removal.checkpoints_left -= 1;
        }
        if removal.checkpoints_left == 0 {
            self.0.remove(&group);
        }
    }

    /// The groups of `leading` that need an entry now. A group is returned again if its entry gets lost.
    pub(super) fn due(&mut self, leading: &BTreeSet<GroupId>, now: Duration) -> Vec<GroupId> {
        let mut due = Vec::new();
        for (group, removal) in self.0.iter_mut().filter(|(group, _)| leading.contains(group)) {
            if now.saturating_sub(removal.idle_since) >= IDLE {
                removal.idle_since = now;
                due.push(*group);
            }
        }
        due
    }
}
