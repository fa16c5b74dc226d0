//! One bad object must not stop all archiving. Each pass of the archiving task has many steps, such as an
//! upload or a removal. So if a step fails for one log or raft group, only that step pauses, longer after
//! each failure. All other steps continue.
//!
//! An error does not say whether it concerns one object or the whole store, because stores answer in too many
//! ways. So after a failure the pass probes the store, and the pass ends only if the probe fails too.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, LogId};

use crate::runtime::NodeHandle;

/// Longest pause after a failure.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A step that can fail alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ArchiveStep {
    Upload(LogId),
    /// From the nodes.
    Removal(LogId),
    /// From the archive.
    Expiry(LogId),
    Checkpoint(GroupId),
    /// Reading the backups, and deleting the expired ones.
    Backups,
    Drill,
}

impl ArchiveStep {
    /// Completes the sentence "cannot ...".
    pub(super) fn describe(self, node: &NodeHandle) -> String {
        match self {
            Self::Upload(log) => format!("archive {}", node.describe_log(log)),
            Self::Removal(log) => {
                format!("remove archived records of {} from the nodes", node.describe_log(log))
            }
            Self::Expiry(log) => format!("remove old records of {} from the archive", node.describe_log(log)),
            Self::Checkpoint(group) => format!("archive the checkpoint of raft group {group}"),
            Self::Backups => "read the backups and delete the expired ones".to_owned(),
            Self::Drill => "run a restore drill".to_owned(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Failures {
    first_pause: Duration,
    /// The end and the length of the last pause of each step.
    resting: BTreeMap<ArchiveStep, (Duration, Duration)>,
}

impl Failures {
    pub(super) const fn new(first_pause: Duration) -> Self {
        Self { first_pause, resting: BTreeMap::new() }
    }

    pub(super) fn may_try(&self, part: ArchiveStep, now: Duration) -> bool {
        self.resting.get(&part).is_none_or(|(until, _)| now >= *until)
    }

    /// Notes a failure. Returns for how long the step rests.
    pub(super) fn rest(&mut self, part: ArchiveStep, now: Duration) -> Duration {
        let pause = match self.resting.get(&part) {
            // Several uploads of one log fail together.
            Some((until, pause)) if now < *until => return *pause,
            Some((_, pause)) => pause.saturating_mul(2).min(PAUSE_MAX),
            None => self.first_pause,
        };
        self.resting.insert(part, (now.saturating_add(pause), pause));
        pause
    }

    /// Whether the last listing or upload of some log or checkpoint has failed.
    pub(super) fn has_upload(&self) -> bool {
        self.resting.keys().any(|part| matches!(part, ArchiveStep::Upload(_) | ArchiveStep::Checkpoint(_)))
    }

    /// Notes that the step has made progress.
    pub(super) fn clear(&mut self, part: ArchiveStep) {
        self.resting.remove(&part);
    }

    /// Forgets the steps that have not failed again for twice as long as they rested.
    pub(super) fn forget_old(&mut self, now: Duration) {
        self.resting.retain(|_, (until, pause)| now < until.saturating_add(pause.saturating_mul(2)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_rests_longer_after_each_failure_and_delays_no_other() {
        let mut failures = Failures::new(Duration::from_secs(5));
        let at = Duration::from_secs;
        let failing = ArchiveStep::Checkpoint(GroupId(1));
        let other = ArchiveStep::Checkpoint(GroupId(2));
        assert_eq!(failures.rest(failing, at(0)), at(5));
        assert!(!failures.may_try(failing, at(4)) && failures.may_try(other, at(4)));
        assert_eq!(failures.rest(failing, at(5)), at(10));
        failures.forget_old(at(35));
        assert_eq!(failures.rest(failing, at(35)), at(5));
    }
}
