//! Compaction: keeps only the last record of each key, in the channels whose `cleanup.policy` has `compact`.
//!
//! All replicas must remove the same records. So the leader proposes a *goal* for each log: the offsets up to
//! which old records and tombstones are removed. This file chooses the goals.
//!
//! | setting | effect |
//! |---|---|
//! | `min.cleanable.dirty.ratio` | a log is compacted once this part of it is new |
//! | `min.compaction.lag.ms`, `max.compaction.lag.ms` | records younger than the minimum are not compacted; a record older than the maximum starts a compaction, whatever the ratio is |
//! | `delete.retention.ms` | how long readers can read a tombstone after the older records of its key are gone |
//!
//! In each pass, a task proposes the goals of the logs that this node leads. The task first confirms that the
//! settings are current, because a goal cannot be taken back.
//!
//! A replica keeps its last two checkpoints, and a start may use either. So a goal includes only segments
//! that both checkpoints list as sealed. An idle raft group writes no checkpoints, so the task proposes
//! checkpoints.
//!
//! A goal ends at or below the last stable offset, because an open transaction may still be aborted.
//!
//! With an archive, a segment is compacted only after it was copied. So the archive has all records as they
//! were written, unless a copy is lost later and is replaced by the compacted segment.
//!
//! Not here: the work on the segments of each replica (`super::compactor`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::log::{Limit, LogReader, OldSegments};
use tidelog_engine::seeded;
use tidelog_messages::protocol::Holder;
use tidelog_state::channels::Channel;
use tidelog_state::channels::settings::{RATIO_MAX, Setting};
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, LogId, Offset, TimestampMs};

use super::scheduler::{LedLog, Rotation, Scheduler, Selection, Task};
use crate::runtime::{Holds, Remover};

/// Number of passes before the second proposal of a goal.
const REST: u32 = 12;
/// Most passes between two requests for the checkpoints that a log waits for: 85 minutes by default.
const STALLED_REST_MAX: u64 = 1_024;

/// The task and its memory.
pub(super) struct CompactionGoals {
    scheduler: Scheduler,
    /// Time between two passes.
    pause: Duration,
    compacted: Selection<Rules>,
    rotation: Rotation,
    /// The goals that this node has proposed: the time until the next proposal, and the time of the last one.
    proposed: BTreeMap<LogId, (CompactionGoal, Duration, Duration)>,
    /// The logs whose next goal waits for checkpoints.
    stalled: StalledLogs,
}

/// The logs that wait for checkpoints: up to which offset, and for how many passes each has waited.
#[derive(Default)]
pub(super) struct StalledLogs(BTreeMap<LogId, (Offset, u64)>);

impl StalledLogs {
    /// Counts a pass in which exactly these logs wait. Returns the raft groups of those that have waited for
    /// 1, 2, 4, 8 and so on passes, up to [`STALLED_REST_MAX`] apart. Two checkpoints are usually enough.
    pub(super) fn count_pass(&mut self, stalled: Vec<StalledLog>) -> BTreeSet<GroupId> {
        let known = std::mem::take(&mut self.0);
        let mut groups = BTreeSet::new();
        for (group, log, end) in stalled {
            let known = known.get(&log).filter(|(known, _)| *known == end);
            let passes = known.map_or(0, |(_, passes)| passes.saturating_add(1));
            self.0.insert(log, (end, passes));

            let has_rested = passes > 0 && passes.is_multiple_of(STALLED_REST_MAX);
            groups.extend((passes.is_power_of_two() || has_rested).then_some(group));
        }
        groups
    }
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

/// The goal that a log should have under these rules.
type Goal = (LedLog, Rules, CompactionGoal);

/// A log that would be compacted up to this offset, if its group had newer checkpoints.
pub(super) type StalledLog = (GroupId, LogId, Offset);

impl Task for CompactionGoals {
    /// Proposes new goals for the logs that this node leads.
    async fn run_pass(&mut self) {
        let node = self.scheduler.node.clone();
        let logs = self.compacted.of(&self.scheduler.led_logs(), Rules::of);
        self.proposed.retain(|log, _| logs.binary_search_by_key(log, |(led, _)| led.log).is_ok());
        if logs.is_empty() {
            self.stalled = StalledLogs::default();
            return;
        }

        let scheduler = self.scheduler.clone();
        let scanned = node.with_files(move |_, _| scan(&logs, &scheduler));
        let Ok((mut goals, stalled)) = scanned.await else { return };
        for group in self.stalled.count_pass(stalled) {
            self.scheduler.propose_checkpoint(group);
        }

        let clock_now = node.clock().now();
        goals.retain(|(led, _, goal)| self.is_due(led.log, *goal, clock_now));
        if goals.is_empty() {
            return;
        }

        let Some(catalogue) = self.scheduler.current_catalogue().await else { return };
        let current = |log: LogId| Rules::of(&catalogue, catalogue.channel_of(log.generation)?);
        goals.retain(|(led, rules, _)| current(led.log) == Some(*rules));
        self.rotation.limit(&mut goals, |(led, ..)| ((), led.log));

        let mut outcomes = Vec::new();
        for (LedLog { group, log, .. }, _, goal) in goals {
            self.note_proposal(log, goal, clock_now);
            outcomes.push(self.scheduler.propose(group, log, LogCommand::Compact { goal }));
        }

        for outcome in outcomes {
            outcome.await;
        }
    }
}

impl CompactionGoals {
    pub(super) fn new(scheduler: Scheduler, pause: Duration) -> Self {
        Self {
            scheduler,
            pause,
            compacted: Selection::new(),
            rotation: Rotation::default(),
            proposed: BTreeMap::new(),
            stalled: StalledLogs::default(),
        }
    }

    /// Whether to propose the goal now. A goal is proposed again and again, after twice the time of the one
    /// before: a replica begins when two checkpoints have the sealed segments, and it writes a checkpoint only
    /// after a new entry.
    fn is_due(&self, log: LogId, goal: CompactionGoal, now: Duration) -> bool {
        let known = self.proposed.get(&log).filter(|(known, ..)| *known == goal);
        known.is_none_or(|(_, rest, last)| now.saturating_sub(*last) >= *rest)
    }

    fn note_proposal(&mut self, log: LogId, goal: CompactionGoal, now: Duration) {
        let known = self.proposed.get(&log).filter(|(known, ..)| *known == goal);
        let rest = known.map_or(self.pause.saturating_mul(REST), |(_, rest, _)| rest.saturating_mul(2));
        self.proposed.insert(log, (goal, rest, now));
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
        expired_before: impl Fn(u64) -> Option<TimestampMs>,
        holds: &Holds,
        log_start: Offset,
    ) -> (Option<CompactionGoal>, Option<Offset>) {
        let before = |ms: i64| expired_before(ms.unsigned_abs()).unwrap_or(TimestampMs(i64::MIN));
        let mut end = holds.removable(Remover::Compaction, reader.start()..reader.end()).end;
        if self.lag_min_ms > 0 {
            let old = segments.first_kept(reader, Limit::AppendedSince(before(self.lag_min_ms)));
            end = end.min(old.unwrap_or_default());
        }

        let part = |bytes: u64, of: i64| u128::from(bytes).saturating_mul(u128::from(of.unsigned_abs()));
        let mut is_due = |end: &Offset| {
            let clean = segments.bytes_below(reader, goal.keys);
            let all = segments.bytes_below(reader, *end);
            part(all.saturating_sub(clean), RATIO_MAX) >= part(all, self.dirty_ratio)
                || segments.appended_at(reader, goal.keys).is_some_and(|at| at < before(self.lag_max_ms))
        };

        let next = Some(reader.compactable_end(end)).filter(|end| *end > goal.keys && is_due(end));
        let stalled =
            Some(reader.complete_end(end)).filter(|end| next.is_none() && *end > goal.keys && is_due(end));
        let keys = next.unwrap_or(goal.keys);
        let done = reader.compacted();
        let due =
            if seeded!(RemoveTombstonesEarly) { done.keys } else { done.tombstones_due(self.tombstones_ms) };
        let needs_tombstones =
            holds.first(Holder::Archive).is_some() && self.keeps_tombstones || log_start < reader.start();
        let due = if needs_tombstones { Offset::ZERO } else { due };
        let tombstones = due.min(done.keys).max(goal.tombstones);
        let new = CompactionGoal { keys, tombstones: tombstones.min(keys) };
        ((new != CompactionGoal::default()).then_some(new), stalled)
    }
}

/// The goals of all logs, and the logs that wait for checkpoints. May block on files.
fn scan(logs: &[(LedLog, Rules)], scheduler: &Scheduler) -> (Vec<Goal>, Vec<StalledLog>) {
    let node = &scheduler.node;
    let mut all_due = Vec::new();
    let mut all_stalled = Vec::new();
    for &(led @ LedLog { group, log, .. }, rules) in logs {
        let (Some(reader), Some(goal)) = (node.reader(log), node.compaction_goal(log)) else { continue };
        let holds = node.holds(&reader);
        let log_start = node.log_start(log).unwrap_or_default();
        let (due, stalled) = scheduler.with_segments(log, |segments| {
            rules.due(&reader, segments, goal, |ms| node.expired_before(ms), &holds, log_start)
        });
        all_due.extend(due.map(|due| (led, rules, due)));
        all_stalled.extend(stalled.map(|end| (group, log, end)));
    }
    (all_due, all_stalled)
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, Partition};

    use super::*;
    use crate::maintenance::test_log::held_back;
    use crate::test_transactions::TIME;

    /// A disk may be full for days. Afterwards its replica must not wait as long again.
    #[test]
    fn a_stalled_log_asks_for_checkpoints_more_and_more_seldom_up_to_a_limit() {
        let log = LogId { generation: Generation(1), partition: Partition(0) };
        let mut stalled = StalledLogs::default();
        let asks = |_: &u64| !stalled.count_pass(vec![(GroupId(1), log, Offset(10))]).is_empty();
        let passes: Vec<u64> = (0..5_000).filter(asks).collect();
        assert_eq!(passes, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 2_048, 3_072, 4_096]);
    }

    #[test]
    fn a_goal_ends_before_an_open_transaction() {
        let (_engine, writer) = held_back();
        let rules =
            Rules { dirty_ratio: 0, tombstones_ms: 0, keeps_tombstones: false, lag_min_ms: 0, lag_max_ms: 0 };
        for archived in [None, Some(Offset(10))] {
            let holds = Holds::of(&writer.reader(), archived);
            let goal = CompactionGoal::default();
            let mut segments = OldSegments::default();
            let due = rules.due(&writer.reader(), &mut segments, goal, |_| Some(TIME), &holds, Offset::ZERO);
            assert_eq!(due, (None, Some(Offset(4))), "the goal only waits for checkpoints");
        }
    }
}
