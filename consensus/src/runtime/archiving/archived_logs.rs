//! Which segments the archive has, for the logs that this node leads.
//!
//! A segment is removed from the nodes, while its records stay in the log, only after its copy was verified.
//! A valid manifest with all its pieces proves that, and it must have the chains of the local segment. So
//! after an unsafe recovery, the copy of another history does not count.
//!
//! Another leader may remove segments from the archive. So the knowledge about a log ends with the term in
//! which this node leads it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tidelog_archive::ArchivedSegment;
use tidelog_engine::log::{LogReader, OldSegments};
use tidelog_wire::ids::{LogId, Offset, Term, TimestampMs};
use tokio::sync::Notify;

/// The archived segments of each log. Shared by the task that archives and the one that removes old
/// records.
#[derive(Debug, Default)]
pub(in crate::runtime) struct ArchivedLogs {
    logs: Mutex<BTreeMap<LogId, Known>>,
    asked: Notify,
}

#[derive(Debug, Default)]
struct Known {
    /// The term in which the archive was asked. `None`: not yet.
    term: Option<Term>,
    /// By first offset: verified to be copies of this node's segments.
    copied: BTreeMap<Offset, ArchivedSegment>,
    /// Found in the archive, and not compared yet.
    found: Vec<ArchivedSegment>,
}

impl ArchivedLogs {
    fn logs(&self) -> MutexGuard<'_, BTreeMap<LogId, Known>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the next pass begin now.
    pub(in crate::runtime) fn ask(&self) {
        self.asked.notify_one();
    }

    /// Completes when somebody wants the next pass to begin.
    pub(super) async fn asked(&self) {
        self.asked.notified().await;
    }

    /// Whether the archive was asked for this log in this term.
    pub(super) fn knows(&self, log: LogId, term: Term) -> bool {
        self.logs().get(&log).is_some_and(|known| known.term == Some(term))
    }

    /// Records what the archive lists for a log in this term, and forgets everything older.
    pub(super) fn learn(&self, log: LogId, term: Term, found: Vec<ArchivedSegment>) {
        self.logs().insert(log, Known { term: Some(term), copied: BTreeMap::new(), found });
    }

    /// Forgets all other logs.
    pub(super) fn retain(&self, led: &BTreeSet<LogId>) {
        self.logs().retain(|log, _| led.contains(log));
    }

    /// Has the archive asked again for this log.
    pub(super) fn forget_log(&self, log: LogId) {
        self.logs().remove(&log);
    }

    /// Records a segment that is the verified copy of a local one.
    pub(super) fn add(&self, segment: ArchivedSegment) {
        let mut logs = self.logs();
        let known = logs.entry(segment.log).or_default();
        known.found.retain(|found| *found != segment);
        known.copied.insert(segment.base, segment);
    }

    pub(super) fn forget(&self, segment: &ArchivedSegment) {
        if let Some(known) = self.logs().get_mut(&segment.log) {
            known.found.retain(|found| found != segment);
            known.copied.retain(|_, copied| copied != segment);
        }
    }

    /// Whether the archive has a verified copy of the segment `base`.
    pub(super) fn has(&self, log: LogId, base: Offset) -> bool {
        self.logs().get(&log).is_some_and(|known| known.copied.contains_key(&base))
    }

    /// The verified copies of the segments that have records at or above `start`.
    pub(super) fn above(&self, log: LogId, start: Offset) -> Vec<ArchivedSegment> {
        let logs = self.logs();
        let copied = logs.get(&log).into_iter().flat_map(|known| known.copied.values());
        copied.filter(|segment| segment.end > start).copied().collect()
    }

    /// Whether the archive lists this segment, with the same chains.
    pub(super) fn lists(&self, segment: &ArchivedSegment) -> bool {
        self.logs().get(&segment.log).is_some_and(|known| known.found.contains(segment))
    }

    /// The archived segments that have no record at or above `start`, in order.
    pub(super) fn below(&self, log: LogId, start: Offset) -> Vec<ArchivedSegment> {
        let logs = self.logs();
        let all = logs.get(&log).into_iter().flat_map(|known| known.copied.values().chain(&known.found));
        let mut below: Vec<_> = all.filter(|segment| segment.end <= start).copied().collect();
        below.sort_unstable_by_key(|segment| (segment.base, segment.end));
        below.dedup();
        below
    }

    /// The append time of the oldest record of a log that only the nodes have. May block on a file.
    pub(in crate::runtime) fn waits_since(
        &self,
        reader: &LogReader,
        segments: &mut OldSegments,
    ) -> Option<TimestampMs> {
        segments.appended_at(reader, self.safe_until(reader.log(), reader.start()))
    }

    /// The offset up to which the archive has all records of a log from `start` on. The nodes may remove
    /// them.
    pub(in crate::runtime) fn safe_until(&self, log: LogId, start: Offset) -> Offset {
        let logs = self.logs();
        let Some(known) = logs.get(&log) else { return start };
        let first = known.copied.range(..=start).next_back().map_or(start, |(base, _)| *base);
        known.copied.range(first..).fold(
            start,
            |until, (base, segment)| {
                if *base <= until { until.max(segment.end) } else { until }
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Chain, Generation, Partition};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn segment(base: u64, end: u64) -> ArchivedSegment {
        let (base, end) = (Offset(base), Offset(end));
        ArchivedSegment { log: LOG, base, end, chain_start: Chain(base.get()), chain_end: Chain(end.get()) }
    }

    #[test]
    fn records_are_safe_only_up_to_the_first_segment_that_is_missing() {
        let archived = ArchivedLogs::default();
        let until = |start| archived.safe_until(LOG, Offset(start)).get();
        assert_eq!(until(3), 3, "nothing is archived");
        archived.add(segment(0, 10));
        archived.add(segment(20, 30));
        assert_eq!((until(0), until(3), until(10)), (10, 10, 10));
        archived.add(segment(10, 20));
        assert_eq!((until(3), until(25), until(30)), (30, 30, 30));
        // Another leader may have removed segments, and the archive may have another history of these offsets.
        archived.learn(LOG, Term(1), vec![segment(30, 40)]);
        assert_eq!(until(30), 30, "found, but not compared with the local segment");
        assert_eq!(until(3), 3, "not compared in this term");
        assert!(archived.knows(LOG, Term(1)) && !archived.knows(LOG, Term(2)));
    }

    #[test]
    fn segments_below_the_log_start_are_removed_wherever_they_come_from() {
        let archived = ArchivedLogs::default();
        archived.learn(LOG, Term(1), vec![segment(0, 10), segment(10, 20)]);
        archived.add(segment(10, 20));
        assert_eq!(archived.below(LOG, Offset(19)), [segment(0, 10)]);
        assert_eq!(archived.below(LOG, Offset(20)), [segment(0, 10), segment(10, 20)]);
        archived.forget(&segment(0, 10));
        assert_eq!(archived.below(LOG, Offset(20)), [segment(10, 20)]);
    }
}
