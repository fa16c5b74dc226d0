//! **Records are deleted only on request**: the start of a log never rises above the highest
//! requested start, or above the records that the retention of its channel keeps.
//!
//! The checker gets all trim requests and appends, and the start of each log that a node shows. It knows
//! the error of each clock. A record is old enough only if a second node could think so too.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, TimestampMs};

use super::{Result, holds};
use crate::settings::Kept;

/// Most bytes that a segment has for a batch besides the batch: the headers of segment and frame, an entry
/// of the index, and the footer.
const OVERHEAD_BYTES: u64 = 80 + 48 + 24 + 64;

/// The highest requested start of each log, and its appends.
#[derive(Debug, Default)]
pub(crate) struct LogStart {
    asked: BTreeMap<LogId, Offset>,
    /// The queues of a log with `retention.finished` have finished the records below this offset.
    finished: BTreeMap<LogId, Offset>,
    kept: Kept,
    /// The generations whose channel has these limits.
    limited: BTreeSet<Generation>,
    /// The append time and the bytes of each batch, by the offset after it.
    appended: BTreeMap<LogId, BTreeMap<Offset, (TimestampMs, u64)>>,
    /// The highest error of each clock in milliseconds.
    ahead_ms: BTreeMap<NodeId, i64>,
    /// The cluster may have only one or two nodes. Then one clock may decide.
    is_small: bool,
}

impl LogStart {
    /// Channels with limits keep this.
    pub(crate) const fn keeping(&mut self, kept: Kept, is_small: bool) {
        (self.kept, self.is_small) = (kept, is_small);
    }

    /// A channel of this generation has limits.
    pub(crate) fn limited(&mut self, generation: Generation) {
        self.limited.insert(generation);
    }

    /// The clock of `node` is ahead by this time.
    pub(crate) fn clock(&mut self, node: NodeId, ahead_ms: i64) {
        let highest = self.ahead_ms.entry(node).or_insert(ahead_ms);
        *highest = ahead_ms.max(*highest);
    }

    /// The highest error that any clock has had.
    pub(crate) fn highest_error_ms(&self) -> i64 {
        self.ahead_ms.values().copied().max().unwrap_or(0)
    }

    /// The latest time that the cluster may have agreed on, if a correct clock shows `now`.
    pub(crate) fn latest_time(&self, now: TimestampMs) -> TimestampMs {
        let mut errors: Vec<i64> = self.ahead_ms.values().copied().collect();
        errors.sort_unstable();
        let ahead = errors.iter().rev().nth(usize::from(!self.is_small));
        ahead.map_or(TimestampMs(i64::MIN), |ahead| TimestampMs(now.get().saturating_add(*ahead)))
    }

    /// The queues of `log` have finished the records below `start`, and its channel does not keep such records.
    pub(crate) fn finished(&mut self, log: LogId, start: Offset) {
        self.finished.insert(log, start);
    }

    /// Records an append up to offset `end`.
    pub(crate) fn appended(&mut self, log: LogId, end: Offset, time: TimestampMs, bytes: usize) {
        if self.kept != Kept::default() {
            let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
            self.appended.entry(log).or_default().entry(end).or_insert((time, bytes));
        }
    }

    /// Records a request to raise the start of `log` to `start`. It may take effect at any later
    /// time.
    pub(crate) fn asked(&mut self, log: LogId, start: Offset) {
        let highest = self.asked.entry(log).or_insert(start);
        *highest = start.max(*highest);
    }

    /// Whether somebody has requested a start that high.
    pub(crate) fn is_asked(&self, log: LogId, start: Offset) -> bool {
        self.asked.get(&log).is_some_and(|highest| start <= *highest)
    }

    /// Checks the start of `log` on `node` at the time `now`. `first` is the offset at which the log
    /// began.
    ///
    /// # Errors
    /// No client has requested a start that high, and the channel keeps more.
    pub(crate) fn is(
        &self,
        node: NodeId,
        log: LogId,
        start: Offset,
        first: Offset,
        now: TimestampMs,
    ) -> Result<()> {
        let highest = self.asked.get(&log).copied().unwrap_or(first).max(first);
        let may_expire =
            start <= highest || Some(&start) <= self.finished.get(&log) || start <= self.expired(log, now);
        holds("records are deleted only on request", may_expire, || {
            format!(
                "log {log} on node {node} starts at {start}, but the highest requested start is {highest}, and \
                 its channel keeps all records from {} on",
                self.expired(log, now)
            )
        })
    }

    /// The highest start with which a log has all records that its channel keeps.
    fn expired(&self, log: LogId, now: TimestampMs) -> Offset {
        let appended = self.appended.get(&log).filter(|_| self.limited.contains(&log.generation));
        let Some(appended) = appended else { return Offset::ZERO };
        let end = appended.keys().next_back().copied().unwrap_or_default();
        let by_count = self.kept.records.map(|kept| Offset(end.get().saturating_sub(kept)));
        let by_age = self.kept.age_ms.and_then(|kept| {
            let time = self.latest_time(now).get().saturating_sub(kept);
            // Append times never fall.
            appended.iter().take_while(|(_, (at, _))| at.get() < time).last().map(|(end, _)| *end)
        });
        let by_size = self.kept.bytes.and_then(|kept| {
            let mut newer = 0_u64;
            let removable = appended.iter().rev().find(|(_, (_, bytes))| {
                let is_removable = newer >= kept;
                newer = newer.saturating_add(*bytes).saturating_add(OVERHEAD_BYTES);
                is_removable
            });
            removable.map(|(end, _)| *end)
        });
        by_count.max(by_age).max(by_size).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::Partition;

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn is(checker: &LogStart, start: u64, first: u64, now: i64) -> bool {
        checker.is(NodeId(0), LOG, Offset(start), Offset(first), TimestampMs(now)).is_ok()
    }

    #[test]
    fn a_start_above_the_requested_one_is_a_violation() {
        let mut checker = LogStart::default();
        assert!(!is(&checker, 1, 0, 0));
        checker.asked(LOG, Offset(4));
        checker.asked(LOG, Offset(2));
        assert!(is(&checker, 4, 0, 0));
        assert!(!is(&checker, 5, 0, 0));
        assert!(is(&checker, 5, 5, 0), "the log began at offset 5");
    }

    #[test]
    fn retention_may_remove_only_what_the_channel_does_not_keep() {
        let mut checker = LogStart::default();
        checker.keeping(Kept { records: Some(10), ..Kept::default() }, false);
        checker.appended(LOG, Offset(15), TimestampMs(0), 1);
        assert!(!is(&checker, 5, 0, 0), "this channel has no limit");
        checker.limited(LOG.generation);
        assert!(is(&checker, 5, 0, 0));
        assert!(!is(&checker, 6, 0, 0));
    }

    #[test]
    fn a_limit_in_bytes_keeps_the_newest_batches() {
        let mut checker = LogStart::default();
        checker.keeping(Kept { bytes: Some(2_000), ..Kept::default() }, false);
        checker.limited(LOG.generation);
        for end in 1..=5 {
            checker.appended(LOG, Offset(end), TimestampMs(0), 1_000);
        }
        assert!(is(&checker, 3, 0, 0));
        assert!(!is(&checker, 4, 0, 0));
    }

    #[test]
    fn one_wrong_clock_may_not_remove_young_records() {
        let mut checker = LogStart::default();
        checker.keeping(Kept { age_ms: Some(1_000), ..Kept::default() }, false);
        checker.limited(LOG.generation);
        checker.appended(LOG, Offset(5), TimestampMs(0), 1);
        checker.appended(LOG, Offset(9), TimestampMs(500), 1);
        for (node, ahead_ms) in [(0, 90_000), (1, 100), (2, -50)] {
            checker.clock(NodeId(node), ahead_ms);
        }
        assert!(!is(&checker, 5, 0, 900));
        assert!(is(&checker, 5, 0, 901));
        assert!(!is(&checker, 9, 0, 1_400));
        assert!(is(&checker, 9, 0, 1_401));
    }
}
