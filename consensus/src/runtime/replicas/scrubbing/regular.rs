//! Regular scrubs: a task that reads and verifies all data of the node once per interval, so that damage
//! is found while other replicas still have the data.
//!
//! 1. From time to time, the task lists the segments and groups of this node, and stores the progress
//!    (`super::progress`).
//! 2. It verifies one part after the other (`super::reading`), from the disk instead of the page cache,
//!    in small pieces with pauses. A scrub of a damaged log (`super`) goes first.
//!
//! Not here: the order and the pace (`super::schedule`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::LogReader;
use tidelog_wire::ids::LogId;

use super::progress::Progress;
use super::reading::PartReader;
use super::schedule::{Part, Schedule};
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::runtime::config::NodeTuning;
use crate::runtime::handle::NodeHandle;
use crate::runtime::replicas::Replicas;
use crate::runtime::replicas::error::ReplicaError;
use crate::runtime::replicas::repair::group_of;

/// Pause after a start.
const START_PAUSE: Duration = Duration::from_secs(60);
/// Time between two lists of all parts.
const LIST_EVERY: Duration = Duration::from_secs(3600);
/// Time between two writes of the progress.
const SAVE_EVERY: Duration = Duration::from_secs(600);
/// The metric with the age of the oldest part is updated at least this often.
const SHOW_EVERY: Duration = Duration::from_secs(60);
/// All of these are at most this part of the interval.
const PART_OF_INTERVAL: u32 = 20;

/// The task and its memory.
pub(in crate::runtime) struct RegularScrubs {
    reader: PartReader,
    interval: Duration,
    schedule: Schedule,
}

impl RegularScrubs {
    /// Scrubs that verify all data once in the interval of `tuning`.
    pub(in crate::runtime) fn new(node: NodeHandle, replicas: &Replicas, tuning: &NodeTuning) -> Self {
        let (snapshots, turn) = (Arc::clone(&replicas.snapshots), Arc::clone(&replicas.scrub_turn));
        let (reader, interval) =
            (PartReader { node, snapshots, turn, pace: tuning.scrub_pace }, tuning.scrub_interval);
        Self { reader, interval, schedule: Schedule::new(interval) }
    }

    /// Works until the node stops. Does nothing if the interval is zero.
    pub(in crate::runtime) async fn keep(mut self) {
        if self.interval.is_zero() || self.reader.node.needs_rejoin() {
            return;
        }
        let mut stopping = self.reader.node.watch_stopping();
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = self.run() => {}
        }
    }

    async fn run(&mut self) {
        let shared = Arc::clone(&self.reader.node.shared);
        let (clock, executor) = (&shared.clock, &shared.executor);
        executor.sleep(self.at_most(START_PAUSE)).await;
        self.load().await;
        let (mut list_at, mut next_at) = (clock.now(), clock.now());
        let (mut save_at, mut is_saved) = (clock.now().saturating_add(self.at_most(SAVE_EVERY)), false);
        loop {
            let now = clock.now();
            if now >= list_at {
                self.list(now).await;
                list_at = now.saturating_add(self.at_most(LIST_EVERY));
            }
            if now >= save_at && !is_saved {
                self.save(now).await;
                (save_at, is_saved) = (now.saturating_add(self.at_most(SAVE_EVERY)), true);
            }
            let part = self.schedule.next(now).filter(|_| now >= next_at);
            if let Some(part) = part {
                let (outcome, bytes) = self.reader.verify(part, self.schedule.was_refused(part)).await;
                next_at = self.schedule.ended(part, outcome, bytes, now);
                is_saved = false;
            }
            let now = clock.now();
            shared.metrics.unverified_seconds.set(self.schedule.oldest(now).as_secs());
            let show_at = now.saturating_add(self.at_most(SHOW_EVERY));
            // If no part can be read now, `next_at` has passed.
            let wake_at = if part.is_none() && next_at <= now { show_at } else { next_at.min(show_at) };
            executor.sleep(wake_at.saturating_sub(now)).await;
        }
    }

    fn at_most(&self, pause: Duration) -> Duration {
        pause.min(self.interval / PART_OF_INTERVAL)
    }

    /// Continues with the progress of the last run.
    async fn load(&mut self) {
        let loaded = self.reader.snapshots.run(|snapshots| async move {
            let (engine, _) = snapshots.open_files().ok_or(ReplicaError::Stopping)?;
            Ok(Progress::load(engine.storage().as_ref(), engine.dir()))
        });
        let Ok(Some(progress)) = loaded.await else { return };
        let clock = self.reader.node.clock();
        let now = clock.now();
        progress.ages(clock.wall()).for_each(|(part, age)| self.schedule.restore(part, age, now));
    }

    async fn save(&self, now: Duration) {
        let written_at = self.reader.node.clock().wall();
        let progress = Progress { written_at, parts: self.schedule.ages(now).collect() };
        let saved = self.reader.snapshots.run(move |snapshots| async move {
            let (engine, _) = snapshots.open_files().ok_or(ReplicaError::Stopping)?;
            Ok(progress.save(engine.storage().as_ref(), engine.dir()))
        });
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "cannot store the progress of the scrubs; a restart repeats some of them");
        }
    }

    /// Lists all parts of the node.
    async fn list(&mut self, now: Duration) {
        let node = &self.reader.node;
        let (readers, open) = (node.shared.readers.clone(), node.logs());
        let open: BTreeSet<LogId> = open.into_iter().collect();
        let logs = open.clone();
        let listed = self.reader.snapshots.run(move |snapshots| async move {
            let _files = snapshots.open_files().ok_or(ReplicaError::Stopping)?;
            let readers = logs.iter().filter_map(|log| readers.reader(*log));
            Ok(readers.flat_map(|reader| segments(&reader)).collect::<BTreeMap<_, _>>())
        });
        let Ok(mut found) = listed.await else { return };
        let (catalogue, groups) = (node.catalogue(), node.groups());
        found.extend(groups.iter().map(|group| (Part::Group(*group), 0)));
        // The logs of a replica that restarts are closed for a moment.
        self.schedule.update(&found, now, |part| match part {
            Part::Segment(log, _) => {
                !open.contains(&log) && group_of(log, &catalogue).is_some_and(|group| groups.contains(&group))
            }
            Part::Group(_) => false,
        });
    }
}

/// The segments of a log, with the size of each file.
fn segments(reader: &LogReader) -> Vec<(Part, u64)> {
    let segments = reader.segment_files();
    #[cfg(feature = "defects")]
    let skipped = if plays(Defect::ScrubOnlyNewest) { segments.len().saturating_sub(1) } else { 0 };
    #[cfg(not(feature = "defects"))]
    let skipped = 0;
    let parts = segments.iter().skip(skipped);
    parts.map(|segment| (Part::Segment(reader.log(), segment.base), segment.bytes)).collect()
}
