//! Regular scrubs. Damage in data that nobody reads could stay unnoticed until the other replicas have lost
//! that data too. So a task reads and verifies all data of the node once per interval.
//!
//! 1. From time to time, the task lists the *parts* of this node's data, and stores the progress
//!    (`progress`). A part is one segment, or the checkpoints and the raft log of one raft group.
//! 2. It verifies one part after the other (`reading`), from the disk instead of the page cache, in small
//!    pieces with pauses. If the runtime scrubs a log because a read has found damage there, this task waits.
//!
//! Not here: the order and the pace (`schedule`).

mod progress;
mod reading;
mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::log::LogReader;
use tidelog_engine::seeded;
use tidelog_wire::ids::LogId;

use crate::runtime::{NodeHandle, NodeTuning};
use progress::Progress;
use reading::PartReader;
use schedule::{Part, Schedule};

/// Pause after a start.
const START_PAUSE: Duration = Duration::from_secs(60);
/// Time between two lists of all parts.
const LIST_EVERY: Duration = Duration::from_secs(3600);
/// Time between two writes of the progress.
const SAVE_EVERY: Duration = Duration::from_secs(600);
/// The metric with the age of the oldest part is updated at least this often.
const PUBLISH_EVERY: Duration = Duration::from_secs(60);
/// Longest rest after a slow read. The disk may have hung only once.
const REST_MAX: Duration = Duration::from_secs(60);
/// Each of the times above is at most the scrub interval divided by this number.
const PART_OF_INTERVAL: u32 = 20;

/// The task and its memory.
pub(super) struct RegularScrubs {
    reader: PartReader,
    interval: Duration,
    schedule: Schedule,
}

impl RegularScrubs {
    /// Scrubs that verify all data once in the interval of `tuning`.
    pub(super) fn new(node: NodeHandle, tuning: &NodeTuning) -> Self {
        let interval = tuning.scrub_interval;
        let rest_max = REST_MAX.min(interval / PART_OF_INTERVAL);
        let reader = PartReader { node, pace: tuning.scrub_pace, rest_max };
        Self { reader, interval, schedule: Schedule::new(interval) }
    }

    /// Works for ever. The interval must not be zero.
    pub(super) async fn run(mut self) {
        let node = self.reader.node.clone();
        let clock = node.clock();
        let executor = node.executor();
        executor.sleep(self.at_most(START_PAUSE)).await;
        self.load().await;

        let mut list_at = clock.now();
        let mut next_at = clock.now();
        let mut save_at = clock.now().saturating_add(self.at_most(SAVE_EVERY));
        let mut is_saved = false;
        loop {
            let now = clock.now();
            if now >= list_at {
                self.list(now).await;
                list_at = now.saturating_add(self.at_most(LIST_EVERY));
            }
            if now >= save_at && !is_saved {
                self.save(now).await;
                save_at = now.saturating_add(self.at_most(SAVE_EVERY));
                is_saved = true;
            }

            let part = self.schedule.next(now).filter(|_| now >= next_at);
            if let Some(part) = part {
                let (outcome, bytes) = self.reader.verify(part, self.schedule.was_refused(part)).await;
                next_at = self.schedule.ended(part, outcome, bytes, now);
                is_saved = false;
            }

            let now = clock.now();
            node.metrics().unverified_seconds.set(self.schedule.oldest(now).as_secs());
            let publish_at = now.saturating_add(self.at_most(PUBLISH_EVERY));
            // If no part can be read now, `next_at` has passed.
            let wake_at = if part.is_none() && next_at <= now { publish_at } else { next_at.min(publish_at) };
            executor.sleep(wake_at.saturating_sub(now)).await;
        }
    }

    fn at_most(&self, pause: Duration) -> Duration {
        pause.min(self.interval / PART_OF_INTERVAL)
    }

    /// Continues with the progress of the last run.
    async fn load(&mut self) {
        let loaded =
            self.reader.node.with_files(|engine, _| Progress::load(engine.storage().as_ref(), engine.dir()));
        let Ok(Some(progress)) = loaded.await else { return };
        let clock = self.reader.node.clock();
        let now = clock.now();
        progress.ages(clock.wall()).for_each(|(part, age)| self.schedule.restore(part, age, now));
    }

    async fn save(&self, now: Duration) {
        let written_at = self.reader.node.clock().wall();
        let progress = Progress { written_at, parts: self.schedule.ages(now).collect() };
        let saved = self
            .reader
            .node
            .with_files(move |engine, _| progress.save(engine.storage().as_ref(), engine.dir()));
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "cannot store the progress of the scrubs; a restart repeats some of them");
        }
    }

    /// Lists all parts of the node.
    async fn list(&mut self, now: Duration) {
        let node = &self.reader.node;
        let open: BTreeSet<LogId> = node.readers().logs().into_iter().collect();
        let readers: Vec<LogReader> = open.iter().filter_map(|log| node.reader(*log)).collect();
        let listed =
            node.with_files(move |_, _| readers.iter().flat_map(segments).collect::<BTreeMap<_, _>>());
        let Ok(mut found) = listed.await else { return };
        let groups = node.groups();
        found.extend(groups.iter().map(|group| (Part::Group(*group), 0)));

        // The logs of a replica that restarts are closed for a moment.
        self.schedule.update(&found, now, |part| match part {
            Part::Segment(log, _) => {
                !open.contains(&log) && node.group_of(log).is_some_and(|group| groups.contains(&group))
            }
            Part::Group(_) => false,
        });
    }
}

/// The segments of a log, with the size of each file.
fn segments(reader: &LogReader) -> Vec<(Part, u64)> {
    let segments = reader.segment_files();
    let skipped = if seeded!(ScrubOnlyNewest) { segments.len().saturating_sub(1) } else { 0 };
    let parts = segments.iter().skip(skipped);
    parts.map(|segment| (Part::Segment(reader.log(), segment.base), segment.bytes)).collect()
}
