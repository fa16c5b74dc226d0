//! A checkpoint costs syncs, but without checkpoints the raft log grows and a start takes long. This module
//! decides when a raft group takes its next checkpoint.
//!
//! A checkpoint is due after a number of bytes, after a time, on request, and once before a stop. A group
//! never takes two checkpoints at once.
//!
//! Before a stop, each group takes exactly one last checkpoint. Later entries are in the raft log, and a
//! failed checkpoint is not retried. So a stop ends, no matter how fast entries arrive.
//!
//! Not here: the content of a checkpoint (`tidelog_state::checkpoint`), and writing it
//! (`super::checkpointer`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::seeded;
use tidelog_wire::ids::GroupId;

/// A hold on the checkpoints of a group expires after this time.
const HELD_MAX: Duration = Duration::from_secs(60);

/// When a group takes a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPace {
    /// After this many bytes of entries.
    pub bytes: u64,
    /// After this time, if entries were applied.
    pub interval: Duration,
}

impl Default for CheckpointPace {
    fn default() -> Self {
        Self { bytes: 64 << 20, interval: Duration::from_secs(30) }
    }
}

/// How close one raft group is to its next checkpoint.
#[derive(Debug, Default)]
struct Progress {
    bytes: u64,
    since: Duration,
    soon: bool,
    running: bool,
    /// A hold prevents checkpoints until this time.
    held_until: Duration,
}

/// The progress of all groups towards their next checkpoints.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    pace: CheckpointPace,
    groups: BTreeMap<GroupId, Progress>,
    /// After [`Pacer::finish`]: the groups that have not started their last checkpoint.
    pending: Option<BTreeSet<GroupId>>,
}

impl Pacer {
    pub(super) fn new(pace: CheckpointPace, groups: &[GroupId], now: Duration) -> Self {
        let begin = |group: &GroupId| (*group, Progress { since: now, ..Progress::default() });
        Self { pace, groups: groups.iter().map(begin).collect(), pending: None }
    }

    /// Adds a group.
    pub(in crate::runtime) fn add(&mut self, group: GroupId, now: Duration) {
        self.groups.entry(group).or_insert_with(|| Progress { since: now, ..Progress::default() });
    }

    /// Removes a group. It then needs no last checkpoint.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.groups.remove(&group);
        if let Some(pending) = &mut self.pending {
            pending.remove(&group);
        }
    }

    /// Counts applied bytes. Returns whether they have made the group's checkpoint due.
    pub(in crate::runtime) fn applied(&mut self, group: GroupId, bytes: u64) -> bool {
        let Some(progress) = self.groups.get_mut(&group) else { return false };
        let before = progress.bytes;
        progress.bytes = progress.bytes.saturating_add(bytes);
        before < self.pace.bytes && progress.bytes >= self.pace.bytes && !progress.running
    }

    /// Makes the next checkpoint of the group due now.
    pub(super) fn soon(&mut self, group: GroupId) {
        if let Some(progress) = self.groups.get_mut(&group) {
            progress.soon = true;
        }
    }

    /// Whether the group has applied at least `bytes` since its last checkpoint began.
    pub(super) fn has_applied(&self, group: GroupId, bytes: u64) -> bool {
        self.groups.get(&group).is_some_and(|progress| progress.bytes >= bytes)
    }

    /// Prevents checkpoints of the group, or allows them again. The caller may fail to release a
    /// hold, and a group without checkpoints fills the disk. So a hold expires after [`HELD_MAX`].
    /// It does not prevent the last checkpoint before a stop.
    pub(in crate::runtime) fn hold(&mut self, group: GroupId, held: bool, now: Duration) {
        if let Some(progress) = self.groups.get_mut(&group) {
            let until =
                if seeded!(HoldCheckpointsForever) { Duration::MAX } else { now.saturating_add(HELD_MAX) };
            progress.held_until = if held { until } else { Duration::ZERO };
        }
    }

    /// Makes each group take one last checkpoint.
    pub(in crate::runtime) fn finish(&mut self) {
        self.pending = Some(self.groups.keys().copied().collect());
    }

    /// Returns the groups whose checkpoint is due, and resets their progress. The caller reports
    /// with [`Pacer::began`] for which of them there was something to write.
    pub(in crate::runtime) fn due(&mut self, now: Duration) -> Vec<GroupId> {
        let mut due = Vec::new();
        for (group, progress) in &mut self.groups {
            debug_assert!(
                progress.held_until <= now.saturating_add(HELD_MAX),
                "a hold on checkpoints expires, even if nobody releases it"
            );
            let paced = progress.soon
                || progress.bytes >= self.pace.bytes
                || now.saturating_sub(progress.since) >= self.pace.interval;
            let waits = progress.running || now < progress.held_until && self.pending.is_none();
            if waits || !self.pending.as_mut().map_or(paced, |pending| pending.remove(group)) {
                continue;
            }
            *progress = Progress { since: now, held_until: progress.held_until, ..Progress::default() };
            due.push(*group);
        }
        due
    }

    /// Records that a checkpoint of the group has started.
    pub(super) fn began(&mut self, group: GroupId) {
        if let Some(progress) = self.groups.get_mut(&group) {
            debug_assert!(!progress.running, "a raft group never takes two checkpoints at once");
            progress.running = true;
        }
    }

    /// Whether a checkpoint of the group is running.
    pub(in crate::runtime) fn is_running(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|progress| progress.running)
    }

    /// Records that the checkpoint was written or has failed.
    pub(in crate::runtime) fn ended(&mut self, group: GroupId) {
        if let Some(progress) = self.groups.get_mut(&group) {
            progress.running = false;
        }
    }

    /// Whether every group has taken its last checkpoint, or had nothing to write.
    pub(super) fn is_finished(&self) -> bool {
        self.pending.as_ref().is_some_and(BTreeSet::is_empty)
            && self.groups.values().all(|progress| !progress.running)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
    const PACE: CheckpointPace = CheckpointPace { bytes: 100, interval: Duration::from_secs(30) };

    fn pacer() -> Pacer {
        Pacer::new(PACE, &GROUPS, Duration::ZERO)
    }

    #[test]
    fn a_checkpoint_is_due_after_bytes_or_time_or_on_request() {
        let mut pacer = pacer();
        assert_eq!(pacer.due(Duration::from_secs(1)), []);
        assert!(!pacer.applied(GROUPS[0], 99), "not yet");
        assert!(pacer.applied(GROUPS[0], 1), "now");
        assert!(!pacer.applied(GROUPS[0], 1), "it was due before");
        assert_eq!(pacer.due(Duration::from_secs(2)), [GROUPS[0]]);

        pacer.soon(GROUPS[1]);
        assert_eq!(pacer.due(Duration::from_secs(3)), [GROUPS[1]]);
        assert_eq!(pacer.due(Duration::from_secs(31)), []);
        assert_eq!(pacer.due(Duration::from_secs(32)), [GROUPS[0]]);
    }

    #[test]
    fn a_group_takes_one_checkpoint_at_a_time() {
        let mut pacer = pacer();
        pacer.soon(GROUPS[0]);
        assert_eq!(pacer.due(Duration::ZERO), [GROUPS[0]]);
        pacer.began(GROUPS[0]);
        pacer.soon(GROUPS[0]);
        assert_eq!(pacer.due(Duration::ZERO), []);
        pacer.ended(GROUPS[0]);
        assert_eq!(pacer.due(Duration::ZERO), [GROUPS[0]]);
    }

    #[test]
    fn a_held_group_takes_only_its_last_checkpoint() {
        let mut pacer = pacer();
        pacer.hold(GROUPS[0], true, Duration::ZERO);
        GROUPS.iter().for_each(|group| pacer.soon(*group));
        assert_eq!(pacer.due(Duration::ZERO), [GROUPS[1]]);
        pacer.hold(GROUPS[0], false, Duration::ZERO);
        assert_eq!(pacer.due(Duration::ZERO), [GROUPS[0]]);
        pacer.hold(GROUPS[0], true, Duration::ZERO);
        pacer.finish();
        assert_eq!(pacer.due(Duration::ZERO), GROUPS);
    }

    /// Regression: a repair requested a hold and gave up while the checkpointer was busy. The hold
    /// was never released, so the group took no checkpoint until the next start. Its raft log
    /// filled the disk.
    #[test]
    fn a_hold_that_is_not_released_expires() {
        let mut pacer = pacer();
        pacer.hold(GROUPS[0], true, Duration::from_secs(1));
        pacer.soon(GROUPS[0]);
        assert_eq!(pacer.due(HELD_MAX), [GROUPS[1]]);
        assert_eq!(pacer.due(HELD_MAX + Duration::from_secs(1)), [GROUPS[0]]);
    }

    /// Regression: when a node stopped under load, another checkpoint was due whenever the last one
    /// was written. The node was killed after its time limit.
    #[test]
    fn under_load_a_stop_takes_one_last_checkpoint_of_each_group() {
        let mut pacer = pacer();
        pacer.soon(GROUPS[0]);
        assert_eq!(pacer.due(Duration::ZERO), [GROUPS[0]]);
        pacer.began(GROUPS[0]);
        pacer.finish();

        let mut taken = Vec::new();
        for round in 0..10 {
            for group in GROUPS {
                pacer.applied(group, 10 * PACE.bytes);
            }

            for group in pacer.due(Duration::from_secs(round * 60)) {
                pacer.began(group);
                taken.push(group);
            }

            assert_eq!(pacer.is_finished(), round > 2, "round {round}");
            if round < 2 {
                pacer.ended(GROUPS[0]);
            }
            if round == 2 {
                GROUPS.iter().for_each(|group| pacer.ended(*group));
            }
        }

        taken.sort();
        assert_eq!(taken, GROUPS);
    }
}
