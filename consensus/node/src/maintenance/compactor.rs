//! The compactor rewrites the segments of this node until each log has reached the compaction *goal* that its
//! leader has set: the offsets up to which old records and tombstones are removed. It works on one log after
//! the other. Each replica does that at its own pace, within these limits, so that clients keep their share
//! of the disk.
//!
//! A replica compacts only segments that both of its checkpoints list as sealed, and each checkpoint needs a new
//! entry. So a replica whose checkpoints were late asks its leader for entries.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | disk and processor | half of the time of one thread. Logs up to 9 GiB get 8 MiB/s, larger logs more, and each further run over a log doubles the rate. No scrub reads at the same moment |
//! | memory | [`KEYS_MAX`] keys, about 52 MiB |
//! | disk space | one more segment |
//!
//! Not here: the goals (`super::compaction`), damaged segments (`super::merging`), and which records stay
//! ([`tidelog_engine::log::compaction`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::encryption::KeyError;
use tidelog_engine::log::compaction::{
    Compaction, CompactionError, CompactionGoal, CompactionProgress, CompactionStep, KEYS_MAX,
};
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_engine::replica::LogConfig;
use tidelog_engine::seeded;
use tidelog_state::channels::settings::Setting;
use tidelog_wire::ids::{LogId, Offset};

use super::compaction::{StalledLog, StalledLogs};
use super::merging::merge_damaged;
use super::scheduler::{Scheduler, Task};
use crate::runtime::{BATCH_COMPACTION, NodeHandle, NodeTuning, ReplicaError, note_attempt};

/// Bytes that are read at once. With 2 MiB, an append on a busy processor waited for several milliseconds.
const PIECE_BYTES: u64 = 256 << 10;
/// Bytes that are read and written in a second. So appends wait little longer than without a compaction.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// A run takes about this time at most: a longer log is read faster. If one run is not enough, each further one
/// has twice the pace of the one before. Otherwise a channel with many new keys would grow without a limit.
const RUN_MAX: Duration = Duration::from_secs(60 * 60);
/// How often a run reads a log: the keys, the headers and the records. If most records stay, writing them takes
/// longer than [`RUN_MAX`].
const READS: u64 = 3;
/// How often the pace can double.
const DOUBLINGS_MAX: u32 = 10;
/// Number of passes for which a log rests after a failure.
const REST: u32 = 12;
/// How often a run waits until a segment can be replaced, before it gives up.
const WAITS_MAX: u32 = 12;
/// How much longer a log then rests than after a failure.
const BUSY: u32 = 5;

/// The task and its memory.
pub(super) struct Compactor {
    node: NodeHandle,
    scheduler: Scheduler,
    /// Time between two passes.
    pause: Duration,
    /// Most keys in memory.
    keys_max: usize,
    /// The tombstones of each log that wait for their removal, and up to when that time was counted.
    waiting: BTreeMap<LogId, (Offset, Duration)>,
    /// Logs that cannot be compacted before this time.
    again_at: BTreeMap<LogId, Duration>,
    postponed: PostponedGoals,
    stalled: StalledLogs,
}

/// For each log, the oldest goal that waits for the checkpoints of this replica.
#[derive(Default)]
struct PostponedGoals(BTreeMap<LogId, CompactionGoal>);

impl PostponedGoals {
    /// The goal for this pass: the `newest` one, unless only a postponed one `is_possible`.
    ///
    /// A replica with slow checkpoints may never have those for the newest goal. An earlier goal of the group is
    /// safe, because the goal may also rise during any run.
    fn choose(
        &mut self,
        log: LogId,
        newest: CompactionGoal,
        is_possible: impl Fn(CompactionGoal) -> bool,
    ) -> CompactionGoal {
        if is_possible(newest) {
            self.0.remove(&log);
            return newest;
        }

        let postponed = self.0.entry(log).or_insert(newest);
        let is_earlier = postponed.keys <= newest.keys && postponed.tombstones <= newest.tombstones;
        if is_earlier && is_possible(*postponed) { std::mem::replace(postponed, newest) } else { newest }
    }
}

/// Whether both checkpoints of this replica have the segments below the goal as sealed ones.
fn has_checkpoints(reader: &LogReader, goal: CompactionGoal) -> bool {
    reader.compactable_end(goal.keys) >= goal.keys || reader.start() >= goal.keys
}

impl Task for Compactor {
    async fn run_pass(&mut self) {
        // A log keeps its goal after its channel has got another policy. So the catalogue cannot tell these logs.
        let logs = self.node.readers().logs_with_goal();
        self.count_waiting(&logs);
        self.ask_for_checkpoints(&logs).await;
        self.node.forget_healed_repairs();
        for log in logs {
            let goal = self.node.compaction_goal(log).filter(|goal| *goal != CompactionGoal::default());
            let clock_now = self.node.clock().now();
            let pause = self.pause.saturating_mul(REST);
            if self.again_at.get(&log).is_some_and(|again_at| clock_now < *again_at) {
                continue;
            }
            if let (Some(goal), Some(reader)) = (goal, self.node.reader(log)) {
                let reader = reader.with_cipher(Arc::new(self.node.keyring().keys(log.generation)));
                let is_merged = self.merge(&reader, goal).await;
                let goal = self.postponed.choose(log, goal, |goal| has_checkpoints(&reader, goal));
                let compacted = self.compact(reader, goal).await.map(|is_done| is_done && is_merged);
                note_run(log, compacted.as_ref().err());

                match compacted {
                    Ok(true) => drop(self.again_at.remove(&log)),
                    // A snapshot may need the segments for long. Every attempt reads the keys again.
                    Ok(false) => {
                        let now = self.node.clock().now();
                        let rest = pause.max(now.saturating_sub(clock_now)).saturating_mul(BUSY);
                        self.again_at.insert(log, now.saturating_add(rest));
                    }
                    Err(error) => {
                        let channel = self.node.channel_name(log);
                        tracing::warn!(%log, channel, %error, "cannot compact a log now; it stays as it is");
                        self.again_at.insert(log, clock_now.saturating_add(pause));
                    }
                }
            }
        }

        self.again_at.retain(|log, _| self.node.reader(*log).is_some());
        self.postponed.0.retain(|log, _| self.node.reader(*log).is_some());
    }
}

/// Tells the watchdog how a run has ended.
fn note_run(log: LogId, error: Option<&CompactionError>) {
    let is_of_batch = matches!(error, Some(CompactionError::Batch(_)));
    note_attempt("compaction", format_args!("{log:#}"), error.filter(|_| !is_of_batch));
    note_attempt(BATCH_COMPACTION, format_args!("{log:#}"), error.filter(|_| is_of_batch));
}

impl Compactor {
    pub(super) fn new(scheduler: Scheduler, tuning: &NodeTuning) -> Self {
        let pause = tuning.retention_pause;
        let keys_max = tuning.compaction_keys_max.min(KEYS_MAX);
        let node = scheduler.node.clone();
        let postponed = PostponedGoals::default();
        Self {
            node,
            scheduler,
            pause,
            keys_max,
            waiting: BTreeMap::new(),
            again_at: BTreeMap::new(),
            postponed,
            stalled: StalledLogs::default(),
        }
    }

    /// Counts for how long tombstones have waited. Uses the time since the start, which never jumps.
    fn count_waiting(&mut self, logs: &[LogId]) {
        let now = self.node.clock().now();
        let known = std::mem::take(&mut self.waiting);
        for reader in logs.iter().filter_map(|log| self.node.reader(*log)) {
            let CompactionProgress { waiting, tombstones, .. } = reader.compacted();
            if waiting <= tombstones {
                continue;
            }
            if let Some((_, counted_to)) = known.get(&reader.log()).filter(|(known, _)| *known == waiting) {
                let waited_ms = now.saturating_sub(*counted_to).as_millis();
                reader.add_waited(u64::try_from(waited_ms).unwrap_or(u64::MAX));
            }
            self.waiting.insert(reader.log(), (waiting, now));
        }
    }

    /// Asks the leaders for checkpoints, if logs have waited for them since an earlier pass.
    async fn ask_for_checkpoints(&mut self, logs: &[LogId]) {
        let stalled = logs.iter().filter_map(|log| self.stalled_log(*log)).collect();
        let groups = self.stalled.count_pass(stalled);
        self.node.ask_for_checkpoints(groups).await;
    }

    /// The log, if only checkpoints are missing to compact it to its goal.
    fn stalled_log(&self, log: LogId) -> Option<StalledLog> {
        let goal = self.node.compaction_goal(log)?;
        let reader = self.node.reader(log)?;
        let is_stalled = !reader.compacted().has_reached(goal)
            && !has_checkpoints(&reader, goal)
            && reader.complete_end(goal.keys) >= goal.keys;
        let group = self.node.group_of(log).filter(|_| is_stalled)?;
        Some((group, log, goal.keys))
    }

    /// Merges the damaged segments of a log, if the usual repair fails. Returns `false` if some of them stay damaged.
    async fn merge(&self, reader: &LogReader, goal: CompactionGoal) -> bool {
        let is_damaged = || !reader.file_damage().is_empty();
        let group = self.node.group_of(reader.log());
        let Some(group) = group.filter(|group| is_damaged() && self.node.is_repair_failing(*group)) else {
            return true;
        };

        // A replica merges or serves a segment only once both checkpoints have it as a sealed one, and each checkpoint needs a
        // new entry. If the leader were intact, the repair would not fail. So it gets here too, and its proposal succeeds.
        self.node.request_checkpoint(group);
        self.scheduler.propose_checkpoint(group);
        merge_damaged(&self.node, group, reader.clone(), goal).await;
        !is_damaged()
    }

    /// Compacts the segments of a log on this node, as far as that is possible now. Returns `false` if something
    /// still needs the old ones.
    async fn compact(&self, reader: LogReader, goal: CompactionGoal) -> Result<bool, CompactionError> {
        let log = reader.log();
        let catalogue = self.node.catalogue();
        // The setting also counts after the policy has changed. Tombstones stay while the channel is unknown.
        let tombstones_ms = catalogue.channel_of(log.generation).map_or(u64::MAX, |channel| {
            catalogue.settings(channel).number(Setting::DeleteRetentionMs).unsigned_abs()
        });
        let due = reader.compacted().tombstones_due(tombstones_ms);
        let goal = if seeded!(CompactBeyondGoal) {
            CompactionGoal { keys: goal.keys.max(reader.compactable_end(reader.end())), ..goal }
        } else {
            goal
        };
        let group = self.node.group_of(log);
        let mut runs = 0_u32;

        while let Some(run) = Compaction::new(reader.clone(), goal, due, self.keys_max) {
            if !has_checkpoints(&reader, goal) {
                group.into_iter().for_each(|group| self.node.request_checkpoint(group));
                return Ok(true);
            }

            let files = reader.clone();
            let measured = self
                .node
                .with_files(move |_, _| files.segment_files().iter().map(|file| file.bytes).sum::<u64>());

            // The node is stopping.
            let Ok(bytes) = measured.await else { return Ok(false) };
            let pace = BYTES_PER_SECOND.max(bytes.saturating_mul(READS) / RUN_MAX.as_secs());
            let pace = pace << runs.min(DOUBLINGS_MAX);
            if !self.complete(&reader, run, pace).await? {
                return Ok(false);
            }
            runs += 1;
        }

        if runs > 0 {
            self.node.metrics().compactions.inc_by(u64::from(runs));
            let CompactionProgress { keys, tombstones, .. } = reader.compacted();
            let channel = self.node.channel_name(log);
            tracing::info!(%log, channel, %keys, %tombstones, runs, "compacted a log");
            // The checkpoint has the progress. Without it, a restart would read the log again.
            group.into_iter().for_each(|group| self.node.renew_checkpoint(group));
        }
        Ok(true)
    }

    /// Completes one run over a log. Returns `false` if that is not possible now.
    async fn complete(
        &self,
        reader: &LogReader,
        mut run: Compaction,
        pace: u64,
    ) -> Result<bool, CompactionError> {
        let mut waits = 0;
        let group = self.node.group_of(reader.log());
        loop {
            // The node is stopping.
            let Ok((next, step)) = self.piece(run, pace).await else { return Ok(false) };
            run = next;
            match step {
                Ok(CompactionStep::Working { .. }) => {}
                Ok(CompactionStep::Done) => return Ok(true),
                Ok(CompactionStep::Waiting) if waits < WAITS_MAX => {
                    waits += 1;
                    if !group.is_some_and(|group| self.node.withdraw_export(group)) {
                        self.node.executor().sleep(self.pause).await;
                    }
                }
                // The replica restarts.
                Ok(CompactionStep::Waiting)
                | Err(CompactionError::Read(ReadError::Reopened { .. } | ReadError::Removed { .. })) => {
                    return Ok(false);
                }
                Err(CompactionError::Read(ReadError::Damaged { log, range })) => {
                    // Marks the damage, so that it is repaired.
                    let reader = reader.clone();
                    let verified = self.node.with_files(move |_, _| {
                        reader.scrub(range.start, LogConfig::SEGMENT_BYTES_MAX).is_ok()
                    });
                    let is_marked = verified.await.unwrap_or(false);
                    let channel = self.node.channel_name(log);
                    tracing::warn!(%log, channel, is_marked, "a damaged log is compacted after its repair");
                    return Ok(false);
                }
                Err(
                    error @ CompactionError::Read(ReadError::Key {
                        log,
                        source: KeyError::UnknownKey { key },
                        ..
                    }),
                ) => {
                    // The catalogue of this node may lag behind the log.
                    let keys = self.node.keyring().keys_with(log.generation, key, self.pause).await;
                    return keys.map(|_| false).map_err(|_| error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Does the next part of a run where it may block, then rests. `pace` is in bytes per second.
    async fn piece(
        &self,
        mut run: Compaction,
        pace: u64,
    ) -> Result<(Compaction, Result<CompactionStep, CompactionError>), ReplicaError> {
        let turn = self.node.scan_turn().await;
        let clock = self.node.clock();
        let begun = clock.now();
        let done = self.node.with_files(move |_, _| {
            let step = run.step(PIECE_BYTES);
            (run, step)
        });
        let (run, step) = done.await?;

        drop(turn);
        let (read, written) = match step {
            Ok(CompactionStep::Working { read, written }) => (read, written),
            _ => (0, 0),
        };
        self.node.metrics().compaction_bytes.inc_by(read);

        let took = clock.now().saturating_sub(begun);
        let least = Duration::from_micros(read.saturating_add(written).saturating_mul(1_000_000) / pace);
        self.node.executor().sleep(took.max(least.saturating_sub(took))).await;
        Ok((run, step))
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;

    /// Regression: the checkpoints of a follower were always one segment behind the goal, which rose with each
    /// segment. The follower compacted nothing for as long as records arrived.
    #[test]
    fn a_replica_with_slow_checkpoints_compacts_to_an_earlier_goal() {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let mut postponed = PostponedGoals::default();
        let mut pass = |keys: u64, sealed: u64| {
            let newest = CompactionGoal { keys: Offset(keys), tombstones: Offset::ZERO };
            postponed.choose(log, newest, |goal| goal.keys <= Offset(sealed)).keys.get()
        };
        assert_eq!(pass(10, 0), 10, "the pass only requests a checkpoint");
        assert_eq!(pass(20, 0), 20, "the same");
        assert_eq!(pass(30, 10), 10);
        assert_eq!(pass(40, 30), 30);
        assert_eq!(pass(50, 50), 50);
        assert!(postponed.0.is_empty());
    }
}
