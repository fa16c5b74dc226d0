//! **Compaction keeps the last record of each key**: a record disappears only if its key has a later one, or if
//! it says that the key was deleted and readers had time to read that. A record of an aborted transaction disappears, and
//! replaces none.
//!
//! The checker knows every record from the entries that were applied, and the goals up to which the replicas
//! compact. At the end of a run, each replica must have exactly the records that follow from both. Until then,
//! a read may return any of them, but no other one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::records::{Record, Records};

use super::{Result, Violation, holds};

const PROPERTY: &str = "compaction keeps the last record of each key";

/// Records by offset.
type RecordsByOffset = BTreeMap<Offset, Record>;

/// All records and goals of the logs that are compacted.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    /// How long tombstones stay. `None`: the channels of this run are not compacted.
    tombstones_ms: Option<i64>,
    written: BTreeMap<LogId, RecordsByOffset>,
    /// The records of aborted transactions.
    aborted: BTreeSet<(LogId, Offset)>,
    /// The goals of each log, and when they were set.
    goals: BTreeMap<LogId, Vec<(CompactionGoal, TimestampMs)>>,
    /// The start of each trimmed log. Nobody reads the tombstones below it.
    starts: BTreeMap<LogId, Offset>,
}

impl Compaction {
    /// Channels are compacted, and keep tombstones for this time.
    pub(crate) const fn keeping(&mut self, tombstones_ms: Option<i64>) {
        self.tombstones_ms = tombstones_ms;
    }

    /// Records a batch that was appended at `base`.
    pub(crate) fn appended(&mut self, log: LogId, base: Offset, batch: &Bytes) {
        if self.tombstones_ms.is_none() {
            return;
        }

        let written = self.written.entry(log).or_default();
        for record in records(batch) {
            let offset = base.plus(record.offset.get());
            written.insert(offset, Record { offset, ..record });
        }
    }

    /// Records that the transaction of these batches was aborted.
    pub(crate) fn aborted(&mut self, log: LogId, batches: &[RangeInclusive<Offset>]) {
        let Some(written) = self.written.get(&log) else { return };
        let records = batches.iter().flat_map(|batch| written.range(batch.clone()));
        self.aborted.extend(records.map(|(offset, _)| (log, *offset)));
    }

    /// Records that a log was trimmed.
    pub(crate) fn trimmed(&mut self, log: LogId, start: Offset) {
        let known = self.starts.entry(log).or_default();
        *known = start.max(*known);
    }

    /// Records a new goal.
    ///
    /// # Errors
    /// Readers did not have enough time to read the tombstones that it removes.
    pub(crate) fn aims(&mut self, log: LogId, goal: CompactionGoal, now: TimestampMs) -> Result<()> {
        let goals = self.goals.entry(log).or_default();
        let last = goals.last().map(|(last, _)| *last).unwrap_or_default();
        // Each replica applies it.
        if last.keys >= goal.keys && last.tombstones >= goal.tombstones {
            return Ok(());
        }

        let start = self.starts.get(&log).copied().unwrap_or_default();
        let is_new = last.tombstones.max(start) < goal.tombstones;
        let since = goals.iter().find(|(known, _)| known.keys >= goal.tombstones).map_or(now, |(_, at)| *at);
        let waited_ms = now.get().saturating_sub(since.get());
        let least_ms = self.tombstones_ms.unwrap_or(0);
        goals.push((goal, now));
        holds(PROPERTY, !is_new || waited_ms >= least_ms, || {
            format!(
                "log {log}: {goal:?} removes tombstones after {waited_ms} ms, they stay for {least_ms} ms"
            )
        })
    }

    /// Below this offset, records may be missing.
    pub(crate) fn may_lack(&self, log: LogId) -> Offset {
        self.goals.get(&log).and_then(|goals| goals.last()).map_or(Offset::ZERO, |(goal, _)| goal.keys)
    }

    /// Checks a batch that lacks some of its records.
    ///
    /// # Errors
    /// The log is not compacted there, or a record is not the one that was appended.
    pub(crate) fn changed(&self, node: NodeId, log: LogId, first: Offset, batch: &Bytes) -> Result<()> {
        holds(PROPERTY, first < self.may_lack(log), || {
            format!("log {log} on node {node}: the batch at {first} lacks records")
        })?;

        let written = self.written.get(&log);
        for record in records(batch) {
            let known = written.and_then(|written| written.get(&record.offset));
            holds(PROPERTY, known == Some(&record), || {
                format!("log {log} on node {node}: {record:?}, but {known:?} was appended")
            })?;
        }
        Ok(())
    }

    /// Compares all records of a replica, from `start` on, with those that must be left.
    ///
    /// # Errors
    /// A record is missing, or should be gone.
    pub(crate) fn left(&self, node: NodeId, log: LogId, start: Offset, batches: &[Bytes]) -> Result<()> {
        let goal =
            self.goals.get(&log).and_then(|goals| goals.last()).map(|(goal, _)| *goal).unwrap_or_default();
        let Some(written) = self.written.get(&log) else { return Ok(()) };
        let is_aborted = |offset: Offset| self.aborted.contains(&(log, offset));
        let below = written.range(..goal.keys).filter(|(offset, _)| !is_aborted(**offset));
        let last: BTreeMap<&Option<Bytes>, Offset> =
            below.map(|(offset, record)| (&record.key, *offset)).collect();
        let stays = |record: &&Record| {
            let is_old_tombstone = record.value.is_none() && record.offset < goal.tombstones;
            let is_hidden = is_aborted(record.offset) && record.offset < goal.keys;
            !is_old_tombstone && !is_hidden && last.get(&record.key).is_none_or(|last| *last <= record.offset)
        };
        let expected: Vec<Offset> = written
            .range(start..)
            .map(|(_, record)| record)
            .filter(stays)
            .map(|record| record.offset)
            .collect();

        let found = batches.iter().flat_map(records).map(|record| record.offset);
        let found: Vec<Offset> = found.filter(|offset| *offset >= start).collect();
        if found == expected {
            return Ok(());
        }

        let missing = expected.iter().find(|offset| !found.contains(offset));
        let extra = found.iter().find(|offset| !expected.contains(offset));
        let seen =
            format!("log {log} on node {node}, {goal:?}: {missing:?} is missing, {extra:?} should be gone");
        Err(Violation::of(PROPERTY, seen))
    }
}

/// The records of one batch.
pub(crate) fn records(batch: &Bytes) -> Vec<Record> {
    let parsed = AnyBatch::parse(batch.clone(), BatchLimits::CAP);
    let records = parsed.ok().and_then(|batch| Records::of(batch).ok());
    records.into_iter().flatten().filter_map(std::result::Result::ok).collect()
}

#[cfg(test)]
mod tests {
    use tidelog_wire::batch::Codec;
    use tidelog_wire::ids::{Generation, LeaderEpoch, Partition};
    use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

    use super::*;

    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn batch(base: u64, key: &str, value: Option<&str>) -> Bytes {
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        let pushed = builder.push(TimestampMs(1), Some(key.as_bytes()), value.map(str::as_bytes), &[]);
        assert_eq!(pushed, Ok(PushOutcome::Taken));
        builder.build(None).unwrap().stamped_bytes(Offset(base), LeaderEpoch(1))
    }

    #[test]
    fn a_lost_key_and_a_key_that_came_back_are_violations() {
        let mut checker = Compaction::default();
        checker.keeping(Some(5_000));
        let all =
            [batch(0, "a", Some("1")), batch(1, "b", Some("2")), batch(2, "a", None), batch(3, "c", None)];
        for (base, batch) in (0..).zip(&all) {
            checker.appended(LOG, Offset(base), &batch_without_offset(batch));
        }

        let goal = |keys, tombstones| CompactionGoal { keys: Offset(keys), tombstones: Offset(tombstones) };
        assert_eq!(checker.aims(LOG, goal(3, 0), TimestampMs(0)), Ok(()));
        let [a, b, a_deleted, c_deleted] = all;
        let left = |checker: &Compaction, left: &[&Bytes]| {
            let left: Vec<Bytes> = left.iter().copied().cloned().collect();
            checker.left(NodeId(0), LOG, Offset(0), &left)
        };
        assert_eq!(left(&checker, &[&b, &a_deleted, &c_deleted]), Ok(()));
        assert!(left(&checker, &[&a, &b, &a_deleted, &c_deleted]).is_err(), "not compacted");
        assert!(left(&checker, &[&a_deleted, &c_deleted]).is_err(), "`b` is lost");
        assert!(checker.aims(LOG, goal(3, 3), TimestampMs(1_000)).is_err(), "too early");
        assert_eq!(left(&checker, &[&b, &c_deleted]), Ok(()));
        assert!(left(&checker, &[&a, &b, &c_deleted]).is_err(), "`a` came back");
        checker.trimmed(LOG, Offset(4));
        assert_eq!(checker.aims(LOG, goal(4, 4), TimestampMs(1_000)), Ok(()), "nobody reads them");
    }

    /// An appended batch has no offset yet.
    fn batch_without_offset(batch: &Bytes) -> Bytes {
        [&[0; 8], &batch[8..]].concat().into()
    }
}
