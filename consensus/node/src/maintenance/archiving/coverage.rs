//! After the loss of a cluster, a restore must know how current the archive is. Coverage reports say up to
//! which time the archive has each raft group, and which groups nobody has archived.
//!
//! Every node with an archive replaces its coverage report every [`REPORT_EVERY`]:
//! - **As the leader** of a raft group, the node notes its applied index and the time. Once the store has a
//!   checkpoint with that index, the archive has the group up to that time.
//! - **As a witness** for all groups, the node expects a report from the leader of each group. Otherwise the
//!   group is *overdue*. The node first waits for [`PATIENCE_MS`], during which it must, without a break,
//!   reach a majority of the nodes, agree with them on the time, and reach the store. So a restart, or an
//!   outage that stops all nodes, makes no group overdue, unless no leader has ever reported that group.
//!
//! A node continues its stored report after a restart, so a group stays overdue until a leader archives it. A
//! node that stops using an archive marks all groups as overdue in that archive.
//!
//! Not here: the stored object (`tidelog-archive`), and copying checkpoints (`super`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tidelog_archive::{Coverage, CurrentCheckpoint, GroupCoverage};
use tidelog_engine::replica::EntryId;
use tidelog_state::versions::COVERAGE_VERSION;
use tidelog_wire::ids::{GroupId, RaftIndex, TimestampMs};

use super::uploading::Uploader;
use crate::maintenance::scheduler::Scheduler;
use crate::runtime::{ArchiveLink, Confirmation, ReplicaError};

/// Time between two reports.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// A longer time between two reports is a break, in ms.
const BREAK_MS: i64 = 25_000;
/// How long a group may go without archiving, in ms. A leader needs up to 35 s for its next checkpoint, and 10 s for its
/// report. The rest is for a failover.
const PATIENCE_MS: i64 = 75_000;
/// All nodes apply a change of the archive within this time, in ms.
const DEPARTURE_MS: i64 = 5_000;
/// A node tries for an hour to mark the archive that it has left.
const DEPARTURE_ATTEMPTS: u32 = 360;
/// Applied indexes of one group that wait for their checkpoint.
const WAITING_MAX: usize = 16;

/// The store had the newest checkpoint of this node at a time.
#[derive(Clone, Copy, Debug)]
pub(super) struct CopiedCheckpoint {
    pub(super) at: EntryId,
    pub(super) time: Option<TimestampMs>,
}

/// A group that this node leads.
#[derive(Clone, Copy, Debug)]
struct LedGroup {
    applied: RaftIndex,
    copied: Option<CopiedCheckpoint>,
}

/// The report of this node, and what the next one follows from.
#[derive(Debug, Default)]
struct Tracker {
    report: Coverage,
    /// When the store has last taken it.
    stored_at: Option<TimestampMs>,
    /// Since when this node has known each group in use, without a break.
    watched_since: BTreeMap<GroupId, TimestampMs>,
    /// The same, also across breaks.
    known_since: BTreeMap<GroupId, TimestampMs>,
    /// The applied indexes of each led group with their times, the oldest first.
    waiting: BTreeMap<GroupId, VecDeque<(RaftIndex, TimestampMs)>>,
}

impl Tracker {
    /// Forgets the times of a clock that was ahead.
    fn forget_future(&mut self, now: TimestampMs) {
        let limit = Some(TimestampMs(now.get().saturating_add(BREAK_MS)));
        self.report.retain(|_, known| known.archived.max(known.expected) <= limit);
    }

    fn lead(&mut self, led: &BTreeMap<GroupId, LedGroup>, now: TimestampMs) {
        self.waiting.retain(|group, _| led.contains_key(group));
        for (group, LedGroup { applied, copied }) in led {
            let waiting = self.waiting.entry(*group).or_default();
            if waiting.len() == WAITING_MAX || waiting.back().is_some_and(|(index, _)| index == applied) {
                waiting.pop_back();
            }

            waiting.push_back((*applied, now));
            let Some(CopiedCheckpoint { at, time }) = *copied else { continue };
            let included = waiting.partition_point(|(index, _)| *index <= at.index);
            let until = waiting.drain(..included).next_back().map(|(_, until)| until);
            let current = until.map(|time| CurrentCheckpoint { time, term: at.term, index: at.index });
            let found = GroupCoverage { current, archived: time.max(until), expected: None };
            self.report.entry(*group).or_default().merge(found);
        }
    }

    fn watch(&mut self, groups: &BTreeSet<GroupId>, now: TimestampMs) {
        let passed = self.stored_at.map(|last| now.get().saturating_sub(last.get()));
        let is_unbroken = passed.is_some_and(|passed| (0..=BREAK_MS).contains(&passed));
        self.watched_since.retain(|group, _| is_unbroken && groups.contains(group));
        self.known_since.retain(|group, _| groups.contains(group));

        let expected = TimestampMs(now.get().saturating_sub(PATIENCE_MS));
        for group in groups {
            if *self.known_since.entry(*group).or_insert(now) <= expected {
                // Any report of a leader meets this expectation. Without a report, a restore could not tell
                // when the archive of the group ends.
                self.report.entry(*group).or_default().expected.get_or_insert(TimestampMs(0));
            }
            if *self.watched_since.entry(*group).or_insert(now) <= expected {
                self.report.entry(*group).or_default().expected = Some(expected);
            }
        }
    }
}

/// The task and its memory.
pub(super) struct Reporter {
    scheduler: Scheduler,
    uploader: Uploader,
    /// `None` until the node has read its last report.
    tracker: Option<Tracker>,
}

impl Reporter {
    pub(super) const fn new(scheduler: Scheduler, uploader: Uploader) -> Self {
        Self { scheduler, uploader, tracker: None }
    }

    /// Reports until the node gives `link` up.
    pub(super) async fn run(mut self, link: Arc<ArchiveLink>) {
        let node = self.uploader.node.clone();
        tokio::select! {
            biased;
            () = node.archive_replaced(&link) => {}
            () = self.keep_reporting() => {}
        }
        // An outage of the store is a common reason to leave it.
        for attempt in 0..DEPARTURE_ATTEMPTS {
            if node.archive_url().is_some_and(|url| url == link.config.url) {
                return;
            }

            let Err(error) = self.report_departure().await else { return };
            if attempt == 0 {
                tracing::warn!(%error, "cannot mark the previous archive as left; a restore from it may not say that it lacks newer records");
            }
            node.executor().sleep(REPORT_EVERY).await;
        }
    }

    /// All nodes leave an archive together, so no witness would be left to miss their reports.
    async fn report_departure(&self) -> Result<(), ReplicaError> {
        let node = &self.uploader.node;
        let own = node.identity().node;
        let Some(now) = node.cluster_time() else { return Ok(()) };
        let mut groups = node.catalogue().groups_in_use();
        groups.insert(GroupId::META);

        let archive = self.uploader.archive.isolating();
        let storing = async move {
            let mut report = archive.coverage_of(own).await?;
            for group in groups {
                // Later than the last report of a node that leaves a moment after this one.
                report.entry(group).or_default().expected =
                    Some(TimestampMs(now.get().saturating_add(DEPARTURE_MS)));
            }
            Ok(archive.store_coverage(own, &report).await?)
        };
        self.uploader.blocking(storing).await
    }

    async fn keep_reporting(&mut self) {
        loop {
            self.uploader.node.executor().sleep(REPORT_EVERY).await;
            if let Err(error) = self.report().await {
                // The passes report a store that does not work.
                tracing::debug!(%error, "cannot store the coverage report");
            }
        }
    }

    async fn report(&mut self) -> Result<(), ReplicaError> {
        let node = &self.uploader.node;
        let own = node.identity().node;
        let tracker = if let Some(tracker) = &mut self.tracker {
            tracker
        } else {
            let archive = self.uploader.archive.isolating();
            let report = self.uploader.blocking(async move { Ok(archive.coverage_of(own).await?) }).await?;
            self.tracker.insert(Tracker { report, ..Tracker::default() })
        };

        // A leader that is cut off may have a successor.
        let Some(now) = node.cluster_time().filter(|_| node.confirmation() != Confirmation::Missing) else {
            return Ok(());
        };
        let state = |group: &GroupId| {
            let copied = self.uploader.archived.checkpoint(*group);
            (*group, LedGroup { applied: node.applied(*group), copied })
        };
        let mut watched = BTreeSet::new();

        // A leader of an older release archives, but writes no report.
        if node.time_doubt().is_none() && node.readers().apply_version(GroupId::META) >= COVERAGE_VERSION {
            watched = node.catalogue().groups_in_use();
            watched.insert(GroupId::META);
        }

        tracker.forget_future(now);
        tracker.lead(&self.scheduler.led_logs().groups.keys().map(state).collect(), now);
        tracker.watch(&watched, now);

        let archive = self.uploader.archive.clone();
        let report = tracker.report.clone();
        self.uploader.blocking(async move { Ok(archive.store_coverage(own, &report).await?) }).await?;
        tracker.stored_at = Some(now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Term;

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn at(seconds: i64) -> TimestampMs {
        TimestampMs(seconds * 1000)
    }

    #[test]
    fn a_checkpoint_is_current_until_the_last_time_at_which_it_had_all_entries() {
        let mut tracker = Tracker::default();
        let mut current = |seconds, applied, copied| {
            let entry = EntryId { index: RaftIndex(copied), term: Term(1) };
            let copied = Some(CopiedCheckpoint { at: entry, time: None });
            tracker.lead(&[(GROUP, LedGroup { applied: RaftIndex(applied), copied })].into(), at(seconds));
            tracker.report[&GROUP].current.map(|current| current.time)
        };

        assert_eq!(current(10, 5, 4), None);
        assert_eq!(current(20, 7, 4), None);
        assert_eq!(current(30, 9, 6), Some(at(10)));
        assert_eq!(current(40, 9, 9), Some(at(40)));
        assert_eq!(current(50, 9, 9), Some(at(50)), "an idle group");
        assert_eq!(current(60, 10, 9), Some(at(50)));
    }

    /// Regression: all nodes lost the store before the first report about a new group. One of them reached it again shortly
    /// before the loss of the cluster, and a restore was "verified" without the records of that group.
    #[test]
    fn a_group_without_any_report_is_overdue_after_an_outage() {
        let mut tracker = Tracker::default();
        for seconds in [1000, 2000] {
            tracker.watch(&[GROUP].into(), at(seconds));
        }

        let mut known = tracker.report[&GROUP];
        assert!(known.is_overdue());
        known.merge(GroupCoverage { archived: Some(at(990)), ..GroupCoverage::default() });
        assert!(!known.is_overdue());
    }

    #[test]
    fn a_witness_expects_nothing_for_the_time_of_its_own_break() {
        let mut tracker = Tracker::default();
        let mut expected_after = |seconds: std::ops::RangeInclusive<i64>| {
            for now in seconds.step_by(10).map(at) {
                tracker.forget_future(now);
                tracker.watch(&[GROUP].into(), now);
                tracker.stored_at = Some(now);
            }
            tracker.report.get(&GROUP).and_then(|known| known.expected)
        };

        assert_eq!(expected_after(1000..=1070), None);
        assert_eq!(expected_after(1080..=1100), Some(at(1025)));
        assert_eq!(expected_after(2000..=2070), Some(at(1025)), "after an outage");
        assert_eq!(expected_after(2080..=2080), Some(at(2005)));
        assert_eq!(expected_after(500..=510), None, "the time was set back");
    }
}
