//! **A record is gone only if a client or a setting allowed that, by the true time.**
//!
//! | what removes records | what allows it |
//! |---|---|
//! | a higher log start | a trim, `retention.ms`, `retention.bytes`, `retention.records` or `retention.finished` |
//! | a goal of compaction | `compact` in `cleanup.policy`, after `min.compaction.lag.ms` |
//! | the deletion of a channel | a request, or `delete.unused.ms` |
//!
//! 1. The checker gets the requests of clients, the committed appends, and the committed changes of settings.
//! 2. It works out the settings of each channel itself ([`policies`]), and measures ages in virtual time.
//! 3. It checks each committed removal, and the start of each log that a node shows.
//!
//! A proposal may be committed long after its decision. So what a setting has allowed stays allowed after the setting
//! has changed, but nothing more.
//!
//! Not here: which records compaction keeps below its goal ([`super::compaction`]).

mod policies;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_state::channels::settings::{Setting, Settings};
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, TimestampMs};

use self::policies::Policies;
pub(crate) use self::policies::Subject;
use super::{Result, holds};
use crate::coverage::{Coverage, CoverageEvent};

const PROPERTY: &str = "a record is gone only if a client or a setting allowed that";
/// Most bytes that a segment has for a batch besides the batch: the headers of segment and frame, an entry
/// of the index, and the footer.
const OVERHEAD_BYTES: u64 = 80 + 48 + 24 + 64;
/// Bytes of a control batch.
const CONTROL_BYTES: u64 = 94;
/// A leader with a wrong clock learns the time from the answers of others. So its append times may lag this much.
const LAG_MS_MAX: i64 = 3_100;
/// A use may come too late to prevent the deletion of an unused channel within this time.
const LATE_USE_MS: i64 = 5_000;

/// What the clients and the settings have allowed.
#[derive(Debug, Default)]
pub(crate) struct LogStart {
    policies: Policies,
    logs: BTreeMap<LogId, Log>,
    /// When a node first got each batch, by the hash of its content.
    arrivals: BTreeMap<u64, i64>,
    /// When each channel was created, written or read.
    uses: BTreeMap<Generation, BTreeSet<i64>>,
    /// The channels whose deletion is allowed.
    deletable: BTreeSet<Generation>,
    /// The lowest and the highest error of each clock in milliseconds.
    errors_ms: BTreeMap<NodeId, (i64, i64)>,
    /// This many clocks cannot move the time of the cluster ahead.
    pub(crate) minority: usize,
    /// The events that the checker has seen.
    pub(crate) seen: Coverage,
}

/// The batches of one log, and the offsets below which its records may be gone.
#[derive(Debug, Default)]
struct Log {
    batches: Vec<Batch>,
    /// By trims.
    asked: Offset,
    /// By `retention.finished`.
    finished: Offset,
    /// By earlier limits.
    expired: Offset,
    /// By compaction under earlier settings.
    compactable: Offset,
    /// By the starts and the goals of compaction that the log has had.
    removed: Offset,
}

#[derive(Debug)]
struct Batch {
    offsets: Range<Offset>,
    /// Its age counts from this true time.
    since_ms: i64,
    bytes: u64,
}

impl Log {
    fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |last| last.offsets.end)
    }

    /// The end of the first batches, as far as none of them is newer than `time_ms`.
    fn older_than(&self, time_ms: i64) -> Offset {
        let old = self.batches.iter().take_while(|batch| batch.since_ms <= time_ms);
        old.last().map_or(Offset::ZERO, |batch| batch.offsets.end)
    }

    /// The highest start that leaves `bytes`.
    fn leaving(&self, bytes: u64) -> Offset {
        let mut newer = 0;
        let removable = self.batches.iter().rev().find(|batch| {
            let is_removable = newer >= bytes;
            newer += batch.bytes + OVERHEAD_BYTES;
            is_removable
        });
        removable.map_or(Offset::ZERO, |batch| batch.offsets.end)
    }
}

impl LogStart {
    /// The clock of `node` is ahead by this time, and the cluster may believe it.
    pub(crate) fn clock(&mut self, node: NodeId, ahead_ms: i64) {
        let (lowest, highest) = self.errors_ms.entry(node).or_insert((ahead_ms, ahead_ms));
        *lowest = ahead_ms.min(*lowest);
        *highest = ahead_ms.max(*highest);
    }

    /// The highest error that any such clock has had.
    pub(crate) fn highest_error_ms(&self) -> i64 {
        self.errors_ms.values().map(|(_, highest)| *highest).max().unwrap_or(0)
    }

    /// The highest error that more clocks than a minority have reached. They need not have had it at once, because
    /// a node compares answers from different moments.
    fn agreed_error_ms(&self) -> i64 {
        let mut errors: Vec<i64> = self.errors_ms.values().map(|(_, highest)| *highest).collect();
        errors.sort_unstable();
        errors.into_iter().nth_back(self.minority).unwrap_or(0)
    }

    /// The latest time that the cluster may have agreed on, if a correct clock shows `now`.
    pub(crate) fn latest_time(&self, now: TimestampMs) -> TimestampMs {
        TimestampMs(now.get() + self.agreed_error_ms())
    }

    /// The latest true time that may seem to be `age_ms` before `now`.
    fn before(&self, now: TimestampMs, age_ms: i64) -> i64 {
        let lowest = self.errors_ms.values().map(|(lowest, _)| *lowest).min().unwrap_or(0);
        now.get() - age_ms + (self.agreed_error_ms() - lowest)
    }

    /// A channel was created with its `own` settings.
    pub(crate) fn created(&mut self, generation: Generation, name: &str, own: &Settings, now: TimestampMs) {
        self.policies.created(generation, name, own);
        self.used(generation, now);
    }

    /// Settings have changed.
    pub(crate) fn configured(
        &mut self,
        subject: Subject,
        set: &Settings,
        reset: &[Setting],
        now: TimestampMs,
    ) {
        for id in self.logs() {
            let expired = self.expired(id, now).into_iter().map(|(.., start)| start).max();
            let compactable = self.compactable(id, now);
            let log = self.logs.entry(id).or_default();
            log.expired = log.expired.max(expired.unwrap_or_default());
            log.compactable = compactable;
        }

        let unused: Vec<_> = self.uses.keys().copied().filter(|known| self.is_unused(*known, now)).collect();
        let before = self.policies.clone();
        self.policies.change(subject, set, reset);

        let limit =
            |policies: &Policies, known: Generation| policies.of(known).limit(Setting::DeleteUnusedMs);
        let policies = &self.policies;
        self.deletable
            .extend(unused.into_iter().filter(|known| limit(&before, *known) != limit(policies, *known)));
        let differs = |id: &LogId| before.of(id.generation) != self.policies.of(id.generation);
        self.seen.add(CoverageEvent::SettingChanged, u64::from(self.logs.keys().any(differs)));
    }

    /// The logs that have got a batch or a trim.
    pub(crate) fn logs(&self) -> Vec<LogId> {
        self.logs.keys().copied().collect()
    }

    /// A node has got a batch with this content.
    pub(crate) fn arrived(&mut self, content: u64, now: TimestampMs) {
        self.arrivals.entry(content).or_insert(now.get());
    }

    /// A batch was appended. A `stamp` in the past makes it older by at most [`LAG_MS_MAX`].
    pub(crate) fn appended(
        &mut self,
        log: LogId,
        offsets: Range<Offset>,
        content: u64,
        bytes: u64,
        stamp: TimestampMs,
        now: TimestampMs,
    ) {
        let arrived = self.arrivals.get(&content).copied().unwrap_or(now.get());
        let since_ms = (stamp.get() - self.highest_error_ms()).clamp(arrived - LAG_MS_MAX, arrived);
        self.logs.entry(log).or_default().batches.push(Batch { offsets, since_ms, bytes });
        self.used(log.generation, TimestampMs(arrived));
    }

    /// A control batch was appended. It has no records to keep, so it may expire with the batch before it.
    pub(crate) fn ended_transaction(&mut self, log: LogId, at: Offset) {
        let batch = Batch { offsets: at..at.plus(1), since_ms: i64::MIN, bytes: CONTROL_BYTES };
        self.logs.entry(log).or_default().batches.push(batch);
    }

    /// A client has used a channel.
    pub(crate) fn used(&mut self, generation: Generation, now: TimestampMs) {
        self.uses.entry(generation).or_default().insert(now.get());
    }

    /// All queues of a log have finished the records below `start`.
    pub(crate) fn finished(&mut self, id: LogId, start: Offset) {
        if self.policies.of(id.generation).retention(Setting::RetentionFinished) == Some(1) {
            let log = self.logs.entry(id).or_default();
            log.finished = log.finished.max(start.min(log.end()));
        }
    }

    /// Records a request to raise the start of `log` to `start`. It may take effect at any later time.
    pub(crate) fn asked(&mut self, log: LogId, start: Offset) {
        let log = self.logs.entry(log).or_default();
        log.asked = log.asked.max(start);
    }

    /// Whether somebody has requested a start that high.
    pub(crate) fn is_asked(&self, log: LogId, start: Offset) -> bool {
        self.logs.get(&log).is_some_and(|log| start <= log.asked)
    }

    /// Whether a log start or a goal of compaction has passed `offset`.
    pub(crate) fn may_be_removed(&self, log: LogId, offset: Offset) -> bool {
        self.logs.get(&log).is_some_and(|log| offset < log.removed)
    }

    fn removes(&mut self, log: LogId, end: Offset) {
        if let Some(log) = self.logs.get_mut(&log) {
            log.removed = log.removed.max(end);
        }
    }

    /// Whether nothing but `retention.finished` explains a log start now.
    pub(crate) fn is_by_finished(&self, log: LogId, start: Offset) -> bool {
        let policy = self.policies.of(log.generation);
        let limits = [Setting::RetentionMs, Setting::RetentionBytes, Setting::RetentionRecords];
        policy.retention(Setting::RetentionFinished) == Some(1)
            && limits.into_iter().all(|limit| policy.retention(limit).is_none())
            && !self.is_asked(log, start)
    }

    /// Whether the deletion of a channel needs no further reason.
    pub(crate) fn is_deletable(&self, generation: Generation) -> bool {
        self.deletable.contains(&generation)
    }

    /// Records a request to delete a channel.
    pub(crate) fn asked_to_delete(&mut self, generation: Generation) {
        self.deletable.insert(generation);
    }

    /// Checks the start of a log at the true time `now`.
    ///
    /// # Errors
    /// No client has requested a start that high, and the channel has always kept more.
    pub(crate) fn starts(&mut self, id: LogId, start: Offset, now: TimestampMs) -> Result<()> {
        self.removes(id, start);
        let is_new = |log: &&Log| {
            log.asked.max(log.expired) < start
                && log.batches.first().is_some_and(|first| first.offsets.start < start)
        };
        let Some(log) = self.logs.get(&id).filter(is_new) else { return Ok(()) };
        let mut reasons = self.expired(id, now);
        reasons.push((Setting::RetentionFinished, CoverageEvent::FinishedRemoved, log.finished));
        holds(PROPERTY, reasons.iter().any(|(.., allowed)| start <= *allowed), || {
            let last = log.batches.iter().rfind(|batch| batch.offsets.start < start);
            format!(
                "log {id} starts at {start} at the time {now}, after {last:?}. Trims allow {}, earlier settings {}, \
                 and {:?} allows {reasons:?}",
                log.asked,
                log.expired,
                self.policies.of(id.generation)
            )
        })?;
        for (setting, seen, _) in reasons.into_iter().filter(|(.., allowed)| start <= *allowed) {
            self.count(id.generation, setting, seen);
        }

        self.logs.entry(id).or_default().expired = start;
        Ok(())
    }

    /// Checks a goal of compaction.
    ///
    /// # Errors
    /// The channel was never compacted with these records, or they are too young.
    pub(crate) fn compacts(&mut self, id: LogId, end: Offset, now: TimestampMs) -> Result<()> {
        self.removes(id, end);
        // Nobody reads the records below the log start.
        let gone = self
            .logs
            .get(&id)
            .and_then(|log| Some(log.batches.first()?.offsets.start.max(log.asked).max(log.expired)));
        let allowed = self.compactable(id, now).max(gone.unwrap_or(end));
        self.count(id.generation, Setting::CleanupPolicy, CoverageEvent::CompactionBegun);
        holds(PROPERTY, end <= allowed, || {
            format!(
                "log {id} is compacted up to {end}, but {:?} allows {allowed}",
                self.policies.of(id.generation)
            )
        })
    }

    /// Checks the deletion of a channel.
    ///
    /// # Errors
    /// No client has requested it, and the channel was not unused for long enough.
    pub(crate) fn deleted(&mut self, generation: Generation, now: TimestampMs) -> Result<()> {
        if !self.deletable.insert(generation) {
            return Ok(());
        }
        self.count(generation, Setting::DeleteUnusedMs, CoverageEvent::UnusedDeleted);
        holds(PROPERTY, self.is_unused(generation, now), || {
            let policy = self.policies.of(generation);
            let used = self.uses.get(&generation).and_then(BTreeSet::last);
            format!("generation {generation} with {policy:?} is deleted at {now}, and was used at {used:?}")
        })
    }

    fn count(&mut self, generation: Generation, setting: Setting, seen: CoverageEvent) {
        self.seen.note(seen);
        self.seen
            .add(CoverageEvent::RemovedByDefault, u64::from(self.policies.is_inherited(generation, setting)));
    }

    /// The highest start that each limit of the channel allows now.
    fn expired(&self, id: LogId, now: TimestampMs) -> Vec<(Setting, CoverageEvent, Offset)> {
        let (Some(log), policy) = (self.logs.get(&id), self.policies.of(id.generation)) else {
            return Vec::new();
        };
        let by = |setting, seen, start: &dyn Fn(i64) -> Offset| {
            Some((setting, seen, start(policy.retention(setting)?)))
        };
        let starts = [
            by(Setting::RetentionMs, CoverageEvent::ExpiredByAge, &|ms| log.older_than(self.before(now, ms))),
            by(Setting::RetentionBytes, CoverageEvent::ExpiredBySize, &|bytes| {
                log.leaving(bytes.unsigned_abs())
            }),
            by(Setting::RetentionRecords, CoverageEvent::ExpiredByCount, &|records| {
                Offset(log.end().get().saturating_sub(records.unsigned_abs()))
            }),
        ];
        starts.into_iter().flatten().collect()
    }

    fn compactable(&self, id: LogId, now: TimestampMs) -> Offset {
        let (Some(log), policy) = (self.logs.get(&id), self.policies.of(id.generation)) else {
            return Offset::ZERO;
        };
        let old = log.older_than(self.before(now, policy.limit(Setting::MinCompactionLagMs).unwrap_or(0)));
        if policy.compacts() { old.max(log.compactable) } else { log.compactable }
    }

    fn is_unused(&self, generation: Generation, now: TimestampMs) -> bool {
        let Some(limit_ms) = self.policies.of(generation).limit(Setting::DeleteUnusedMs) else {
            return false;
        };
        let last = self
            .uses
            .get(&generation)
            .and_then(|uses| uses.range(..now.get() - LATE_USE_MS).next_back().or(uses.first()));
        last.is_some_and(|last| *last <= self.before(now, limit_ms))
    }
}
