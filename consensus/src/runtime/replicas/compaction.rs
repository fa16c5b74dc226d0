//! Compaction: keeps only the last record of each key, in the channels whose `cleanup.policy` has `compact`.
//!
//! | setting | effect |
//! |---|---|
//! | `min.cleanable.dirty.ratio` | a log is compacted once this part of it is new |
//! | `min.compaction.lag.ms`, `max.compaction.lag.ms` | younger records wait, and older ones do not |
//! | `delete.retention.ms` | how long readers can read a tombstone after the older records of its key are gone |
//!
//! In each pass, a task does this:
//! 1. For the logs that this node leads, it proposes up to where they are compacted. So all replicas have the
//!    same goal. It first confirms that the settings are current, because a goal cannot be taken back.
//!    A goal ends at segments that both kept checkpoints have as sealed ones. An idle group writes no checkpoints, so
//!    the task proposes them.
//! 2. It compacts the segments of this node toward the goals, one log after the other
//!    ([`tidelog_engine::log::compaction`]). Each replica does that at its own pace.
//!
//! # Limits
//! | resource | limit |
//! |---|---|
//! | disk and processor | half of the time of one thread, and 8 MiB/s for logs up to 9 GiB. Scrubs wait meanwhile |
//! | memory | [`KEYS_MAX`] keys, about 52 MiB |
//! | disk space | one more segment |
//!
//! With an archive, a segment is compacted only after it was copied. So the archive has all records as they
//! were written.
//!
//! Not here: which records stay, and in which order files are replaced (the engine).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_engine::log::compaction::{
    Compacted, Compaction, CompactionError, CompactionGoal, CompactionStep, KEYS_MAX,
};
use tidelog_engine::log::{Limit, LogReader, OldSegments, ReadError};
use tidelog_engine::replica::LogConfig;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};
use tokio::sync::Mutex;

use super::Replicas;
use super::error::ReplicaError;
use super::repair::group_of;
use crate::apply::catalogue::channel::{Channel, ChannelState};
use crate::apply::{Catalogue, LogReaders};
use crate::core::Role;
#[cfg(feature = "defects")]
use crate::defects::{Defect, plays};
use crate::entry::settings::RATIO_MAX;
use crate::entry::{Command, LogCommand, Setting, Settings};
use crate::runtime::archiving::ArchivedLogs;
use crate::runtime::config::NodeTuning;
use crate::runtime::handle::NodeHandle;
use crate::runtime::snapshots::SnapshotManager;
use crate::runtime::threads::apply_thread::ApplyInput;

/// How long the task waits for the outcome of a proposal.
const ANSWER_MAX: Duration = Duration::from_secs(2);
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
/// Number of passes before the second proposal of a goal, and after a failure.
const REST: u32 = 12;
/// How often a run waits until a segment can be replaced, before it gives up.
const WAITS_MAX: u32 = 12;
/// How much longer a log then rests than after a failure.
const BUSY: u32 = 5;

/// The task and its memory.
pub(in crate::runtime) struct CompactionTask {
    node: NodeHandle,
    snapshots: Arc<SnapshotManager>,
    /// Locked while a piece is read, as by scrubs.
    turn: Arc<Mutex<()>>,
    /// Time between two passes.
    pause: Duration,
    /// Most keys in memory.
    keys_max: usize,
    /// The segment files of the compacted logs that this node leads.
    segments: BTreeMap<LogId, OldSegments>,
    /// The goals that this node has proposed: the time until the next proposal, and the time of the last one.
    proposed: BTreeMap<LogId, (CompactionGoal, Duration, Duration)>,
    /// The logs whose next goal waits for checkpoints: its end, and for how many passes it has waited.
    stalled: BTreeMap<LogId, (Offset, u64)>,
    /// The tombstones of each log that wait for their removal, and up to when that time was counted.
    waiting: BTreeMap<LogId, (Offset, Duration)>,
    /// Logs that cannot be compacted before this time.
    again_at: BTreeMap<LogId, Duration>,
}

/// The settings of one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rules {
    /// In thousandths.
    dirty_ratio: i64,
    tombstones_ms: u64,
    /// The nodes remove records that the archive keeps. Its readers need the tombstones.
    keeps_tombstones: bool,
    lag_min_ms: i64,
    lag_max_ms: i64,
}

/// The goal that a log should have.
type Goal = (GroupId, LogId, CompactionGoal);

/// A log that would be compacted up to this offset, if its group had newer checkpoints.
type Stalled = (GroupId, LogId, Offset);

/// A log that this node leads.
struct Led {
    group: GroupId,
    log: LogId,
    rules: Rules,
}

impl CompactionTask {
    pub(in crate::runtime) fn new(node: NodeHandle, replicas: &Replicas, tuning: &NodeTuning) -> Self {
        let (snapshots, turn) = (Arc::clone(&replicas.snapshots), Arc::clone(&replicas.scrub_turn));
        Self {
            node,
            snapshots,
            turn,
            pause: tuning.retention_pause,
            keys_max: tuning.compaction_keys_max.min(KEYS_MAX),
            segments: BTreeMap::new(),
            proposed: BTreeMap::new(),
            stalled: BTreeMap::new(),
            waiting: BTreeMap::new(),
            again_at: BTreeMap::new(),
        }
    }

    /// Works until the node stops.
    pub(in crate::runtime) async fn keep(mut self) {
        let mut stopping = self.node.watch_stopping();
        let executor = Arc::clone(&self.node.shared.executor);
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = self.run_pass() => {}
            }
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = executor.sleep(self.pause) => {}
            }
        }
    }

    async fn run_pass(&mut self) {
        let readers = self.node.shared.readers.clone();
        self.count_waiting(&readers);
        if let Some(now) = self.node.shared.time.now() {
            self.propose(now).await;
        }
        for log in readers.logs() {
            let goal = readers.compaction_goal(log).filter(|goal| *goal != CompactionGoal::default());
            let (clock_now, pause) = (self.node.clock().now(), self.pause.saturating_mul(REST));
            if self.again_at.get(&log).is_some_and(|again_at| clock_now < *again_at) {
                continue;
            }
            if let (Some(goal), Some(reader)) = (goal, readers.reader(log)) {
                match self.compact(reader, goal).await {
                    Ok(true) => drop(self.again_at.remove(&log)),
                    // A snapshot may need the segments for long. Every attempt reads the keys again.
                    Ok(false) => {
                        self.again_at.insert(log, clock_now.saturating_add(pause.saturating_mul(BUSY)));
                    }
                    Err(error) => {
                        tracing::warn!(%log, %error, "cannot compact a log now; it stays as it is");
                        self.again_at.insert(log, clock_now.saturating_add(pause));
                    }
                }
            }
        }
        self.again_at.retain(|log, _| readers.reader(*log).is_some());
    }

    /// Counts for how long tombstones have waited. Uses the time since the start, which never jumps.
    fn count_waiting(&mut self, readers: &LogReaders) {
        let (now, known) = (self.node.clock().now(), std::mem::take(&mut self.waiting));
        for reader in readers.logs().into_iter().filter_map(|log| readers.reader(log)) {
            let Compacted { waiting, tombstones, .. } = reader.compacted();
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

    /// Proposes new goals for the logs that this node leads.
    async fn propose(&mut self, now: TimestampMs) {
        let catalogue = self.node.catalogue();
        let statuses = self.node.group_status();
        let leads = statuses.iter().filter(|status| status.role == Role::Leader && status.serves);
        let groups: BTreeSet<GroupId> = leads.map(|status| status.group).collect();
        let active = catalogue.channels().filter(|channel| channel.state == ChannelState::Active);
        let with_rules = active.filter_map(|channel| Some((channel, Rules::of(&catalogue, channel)?)));
        let of_channel = |(channel, rules): (&Channel, Rules)| {
            let logs = channel.logs().filter(|(_, group)| groups.contains(group));
            logs.map(|(log, group)| Led { group, log, rules }).collect::<Vec<_>>()
        };
        let led: Vec<Led> = with_rules.flat_map(of_channel).collect();
        self.proposed.retain(|log, _| led.iter().any(|led| led.log == *log));
        if led.is_empty() {
            self.segments.clear();
            self.stalled.clear();
            return;
        }
        let (known, readers) = (std::mem::take(&mut self.segments), self.node.shared.readers.clone());
        let archived = self.node.archived_logs();
        let looked = self
            .node
            .shared
            .executor
            .start_blocking(async move { look(&led, known, (&readers, archived.as_deref()), now) });
        let Ok((segments, goals, stalled)) = looked.await else { return };
        self.segments = segments;
        self.request_checkpoints(stalled);
        if goals.is_empty() || !self.node.knows_settings().await {
            return;
        }
        let current = self.node.catalogue();
        let rules = |known: &Catalogue, log: LogId| Rules::of(known, known.channel_of(log.generation)?);
        for (group, log, goal) in goals {
            if rules(&catalogue, log) != rules(&current, log) || !self.is_due(log, goal) {
                continue;
            }
            let command = Command::Log { log, command: LogCommand::Compact { goal } };
            let outcome = self.node.submit(group, command, ANSWER_MAX).await;
            tracing::debug!(%log, ?goal, ?outcome, "proposed a compaction");
        }
    }

    /// Proposes a checkpoint for the logs that have waited for 1, 2, 4, 8 and so on passes. Two are usually enough.
    fn request_checkpoints(&mut self, stalled: Vec<Stalled>) {
        let (known, mut groups) = (std::mem::take(&mut self.stalled), BTreeSet::new());
        for (group, log, end) in stalled {
            let known = known.get(&log).filter(|(known, _)| *known == end);
            let passes = known.map_or(0, |(_, passes)| passes.saturating_add(1));
            self.stalled.insert(log, (end, passes));
            groups.extend(passes.is_power_of_two().then_some(group));
        }
        for group in groups {
            let submitted = self.node.submit(group, Command::Checkpoint, ANSWER_MAX);
            self.node.shared.executor.spawn(Box::pin(async move { drop(submitted.await) }));
        }
    }

    /// Whether to propose the goal now. A goal is proposed again and again, after twice the time of the one
    /// before: a replica begins when two checkpoints have the sealed segments, and it writes a checkpoint only
    /// after a new entry.
    fn is_due(&mut self, log: LogId, goal: CompactionGoal) -> bool {
        let now = self.node.clock().now();
        let known = self.proposed.get(&log).filter(|(known, ..)| *known == goal);
        let (rest, is_due) = known.map_or((self.pause.saturating_mul(REST), true), |(_, rest, last)| {
            (rest.saturating_mul(2), now.saturating_sub(*last) >= *rest)
        });
        if is_due {
            self.proposed.insert(log, (goal, rest, now));
        }
        is_due
    }

    /// Compacts the segments of a log on this node, as far as that is possible now. Returns `false` if something
    /// still needs the old ones.
    async fn compact(&self, reader: LogReader, goal: CompactionGoal) -> Result<bool, CompactionError> {
        let (log, catalogue) = (reader.log(), self.node.catalogue());
        let rules = catalogue.channel_of(log.generation).and_then(|channel| Rules::of(&catalogue, channel));
        let default_ms = || Settings::new().number(Setting::DeleteRetentionMs).unsigned_abs();
        let tombstones_ms = rules.map_or_else(default_ms, |rules| rules.tombstones_ms);
        let due = reader.compacted().tombstones_due(tombstones_ms);
        #[cfg(feature = "defects")]
        let goal = match plays(Defect::CompactBeyondGoal) {
            true => CompactionGoal { keys: goal.keys.max(reader.compactable_end(reader.end())), ..goal },
            false => goal,
        };
        let group = group_of(log, &catalogue);
        let mut runs = 0_u32;
        while let Some(run) = Compaction::new(reader.clone(), goal, due, self.keys_max) {
            if reader.compactable_end(goal.keys) < goal.keys && reader.start() < goal.keys {
                // The older checkpoint of this replica does not have all of these segments as sealed ones.
                let groups = group.into_iter().collect();
                self.node.shared.apply.push(ApplyInput::CheckpointSoon(groups));
                return Ok(true);
            }
            let files = reader.clone();
            let measure =
                move |_| async move { Ok(files.segment_files().iter().map(|file| file.bytes).sum()) };
            // The node is stopping.
            let Ok(bytes) = self.snapshots.run::<u64, _>(measure).await else { return Ok(false) };
            let pace = BYTES_PER_SECOND.max(bytes.saturating_mul(READS) / RUN_MAX.as_secs());
            let pace = pace << runs.min(DOUBLINGS_MAX);
            if !self.complete(&reader, run, pace).await? {
                return Ok(false);
            }
            runs += 1;
        }
        if runs > 0 {
            self.node.shared.metrics.compactions.add(u64::from(runs));
            let Compacted { keys, tombstones, .. } = reader.compacted();
            tracing::info!(%log, %keys, %tombstones, runs, "compacted a log");
            // The checkpoint has the progress. Without it, a restart would read the log again.
            let groups = group.into_iter();
            groups.for_each(|group| self.node.shared.apply.push(ApplyInput::RenewCheckpoint(group)));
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
        loop {
            // The node is stopping.
            let Ok((next, step)) = self.piece(run, pace).await else { return Ok(false) };
            run = next;
            match step {
                Ok(CompactionStep::Working { .. }) => {}
                Ok(CompactionStep::Done) => return Ok(true),
                Ok(CompactionStep::Waiting) if waits < WAITS_MAX => {
                    waits += 1;
                    self.node.shared.executor.sleep(self.pause).await;
                }
                // The replica restarts.
                Ok(CompactionStep::Waiting)
                | Err(CompactionError::Read(ReadError::Reopened { .. } | ReadError::Removed { .. })) => {
                    return Ok(false);
                }
                Err(CompactionError::Read(ReadError::Damaged { log, range })) => {
                    // Marks the damage, so that it is repaired.
                    let reader = reader.clone();
                    let verify = move |_| async move {
                        Ok(reader.scrub(range.start, LogConfig::SEGMENT_BYTES_MAX).is_ok())
                    };
                    let is_marked = self.snapshots.run(verify).await.unwrap_or(false);
                    tracing::warn!(%log, is_marked, "a damaged log is compacted after its repair");
                    return Ok(false);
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
        let shared = &self.node.shared;
        let turn = self.turn.lock().await;
        let begun = shared.clock.now();
        let done = self.snapshots.run(move |snapshots| async move {
            // After the node has ended, no file may be accessed.
            let _files = snapshots.open_files().ok_or(ReplicaError::Stopping)?;
            let step = run.step(PIECE_BYTES);
            Ok((run, step))
        });
        let (run, step) = done.await?;
        drop(turn);
        let (read, written) = match step {
            Ok(CompactionStep::Working { read, written }) => (read, written),
            _ => (0, 0),
        };
        shared.metrics.compaction_bytes.add(read);
        let took = shared.clock.now().saturating_sub(begun);
        let least = Duration::from_micros(read.saturating_add(written).saturating_mul(1_000_000) / pace);
        shared.executor.sleep(took.max(least.saturating_sub(took))).await;
        Ok((run, step))
    }
}

impl Rules {
    /// `None` if the channel is not compacted.
    fn of(catalogue: &Catalogue, channel: &Channel) -> Option<Self> {
        let settings = catalogue.settings(channel);
        settings.compacts().then(|| Self {
            dirty_ratio: settings.number(Setting::DirtyRatio),
            tombstones_ms: settings.number(Setting::DeleteRetentionMs).unsigned_abs(),
            keeps_tombstones: settings.number(Setting::LocalRetentionMs) >= 0
                || settings.number(Setting::LocalRetentionBytes) >= 0,
            lag_min_ms: settings.number(Setting::MinCompactionLagMs),
            lag_max_ms: settings.number(Setting::MaxCompactionLagMs),
        })
    }

    /// The goal of a log now, or `None` if it is not compacted yet. Also the end of its next goal, if only checkpoints
    /// are missing for that.
    fn due(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
        goal: CompactionGoal,
        (now, archived, log_start): (TimestampMs, Option<Offset>, Offset),
    ) -> (Option<CompactionGoal>, Option<Offset>) {
        let before = |ms: i64| TimestampMs(now.get().saturating_sub(ms));
        let mut end = archived.unwrap_or_else(|| reader.end());
        if self.lag_min_ms > 0 {
            let old = segments.first_kept(reader, Limit::AppendedSince(before(self.lag_min_ms)));
            end = end.min(old.unwrap_or_default());
        }
        let part = |bytes: u64, of: i64| u128::from(bytes).saturating_mul(u128::from(of.unsigned_abs()));
        let mut is_due = |end: &Offset| {
            let (clean, all) = (segments.bytes_below(reader, goal.keys), segments.bytes_below(reader, *end));
            part(all.saturating_sub(clean), RATIO_MAX) >= part(all, self.dirty_ratio)
                || segments.appended_at(reader, goal.keys).is_some_and(|at| at < before(self.lag_max_ms))
        };
        let next = Some(reader.compactable_end(end)).filter(|end| *end > goal.keys && is_due(end));
        let stalled =
            Some(reader.complete_end(end)).filter(|end| next.is_none() && *end > goal.keys && is_due(end));
        let keys = next.unwrap_or(goal.keys);
        let done = reader.compacted();
        let due = done.tombstones_due(self.tombstones_ms);
        #[cfg(feature = "defects")]
        let due = if plays(Defect::RemoveTombstonesEarly) { done.keys } else { due };
        let needs_tombstones = archived.is_some() && self.keeps_tombstones || log_start < reader.start();
        let due = if needs_tombstones { Offset::ZERO } else { due };
        let tombstones = due.min(done.keys).max(goal.tombstones);
        let new = CompactionGoal { keys, tombstones: tombstones.min(keys) };
        ((new != CompactionGoal::default()).then_some(new), stalled)
    }
}

/// What is known about the segments now, the goals of all logs, and the logs that wait for checkpoints.
fn look(
    led: &[Led],
    mut known: BTreeMap<LogId, OldSegments>,
    (readers, archived): (&LogReaders, Option<&ArchivedLogs>),
    now: TimestampMs,
) -> (BTreeMap<LogId, OldSegments>, Vec<Goal>, Vec<Stalled>) {
    let (mut looked, mut all_due, mut all_stalled) = (BTreeMap::new(), Vec::new(), Vec::new());
    for Led { group, log, rules } in led {
        let (Some(reader), Some(goal)) = (readers.reader(*log), readers.compaction_goal(*log)) else {
            continue;
        };
        let mut segments = known.remove(log).unwrap_or_default();
        let archived = archived.map(|known| known.safe_until(*log, reader.start()));
        let log_start = readers.log_start(*log).unwrap_or_default();
        let (due, stalled) = rules.due(&reader, &mut segments, goal, (now, archived, log_start));
        looked.insert(*log, segments);
        all_due.extend(due.map(|due| (*group, *log, due)));
        all_stalled.extend(stalled.map(|end| (*group, *log, end)));
    }
    (looked, all_due, all_stalled)
}
