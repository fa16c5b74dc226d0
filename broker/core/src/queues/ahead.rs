//! A delayed record has a time before which no worker may get it. Delayed records that become due together
//! may lie all over the log, and reading one record reads its whole batch. Reading them only when they are
//! due would be slow.
//!
//! So the leader reads the delayed records of the next minute in advance, in one pass, in the order of their
//! offsets. It keeps each record with the header of its batch.
//!
//! This cache decides nothing. If it lacks a record, the leader reads that record when it is due.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidelog_messages::protocol::Isolation;
use tidelog_state::queues::DueRecord;
use tidelog_wire::ids::{LogId, Offset, TimestampMs};
use tidelog_wire::limits::MIB;
use tidelog_wire::records::with_records;

use super::WorkQueues;
use super::delays::Delays;
use super::pages::{Access, Page, RecordLookup};

/// Most bytes that the queues of a node have read ahead. The queues divide these bytes in the same proportion
/// as the cache of delivery times.
pub(super) const AHEAD_BYTES_MAX: usize = 16 * MIB;
/// A pass reads the records of so long a time. The next one begins when half of it is left.
const WINDOW_MS: i64 = 60_000;
/// The memory for a kept record, beside its batch.
const ENTRY_BYTES: usize = 128;

/// Batches with one record each.
#[derive(Debug, Default)]
struct BatchCache {
    batches: BTreeMap<DueRecord, Bytes>,
    bytes: usize,
}

impl BatchCache {
    fn insert(&mut self, due: DueRecord, batch: Bytes) {
        debug_assert!(!self.batches.contains_key(&due), "a record is kept once, so its bytes count once");
        self.bytes += ENTRY_BYTES + batch.len();
        self.batches.insert(due, batch);
    }

    fn remove(&mut self, due: DueRecord) -> Option<Bytes> {
        self.batches.remove(&due).inspect(|batch| self.bytes -= ENTRY_BYTES + batch.len())
    }
}

/// What the leader of one queue has read ahead.
#[derive(Debug, Default)]
pub(super) struct ReadAheadCache {
    kept: BatchCache,
    /// The next pass begins here.
    next: DueRecord,
    is_reading: bool,
}

/// One pass over the log.
#[derive(Debug)]
pub(super) struct Pass {
    /// In the order of their offsets.
    wanted: Vec<DueRecord>,
    found: BatchCache,
    bytes_max: usize,
    /// It has left out the records from here on.
    end: DueRecord,
}

impl ReadAheadCache {
    /// Returns the batch for the delayed record that the queue has just taken. Forgets the earlier ones.
    pub(super) fn take(&mut self, mark: DueRecord) -> Option<Bytes> {
        while let Some(&due) = self.kept.batches.keys().next().filter(|due| **due < mark) {
            self.kept.remove(due);
        }
        self.kept.remove(mark)
    }

    /// Begins a pass, if a record that no pass has read is due soon, and half of `bytes_max` is free.
    pub(super) fn begin(&mut self, delays: &Delays, now: TimestampMs, bytes_max: usize) -> Option<Pass> {
        let after = |ms| (TimestampMs(now.get().saturating_add(ms)), Offset::ZERO);
        let first = delays.known_from(self.next).next()?;
        if self.is_reading || first >= after(WINDOW_MS / 2) || self.kept.bytes > bytes_max / 2 {
            return None;
        }

        let bytes_max = bytes_max - self.kept.bytes;
        let due_soon = delays.known_from(first).take_while(|due| *due < after(WINDOW_MS));
        let mut wanted: Vec<DueRecord> = due_soon.take(bytes_max / ENTRY_BYTES).collect();
        let end = wanted.last().map(|(time, offset)| (*time, offset.plus(1)))?;
        wanted.sort_unstable_by_key(|(_, offset)| *offset);
        self.is_reading = true;
        Some(Pass { wanted, found: BatchCache::default(), bytes_max, end })
    }

    /// Takes the result of the pass, except for the records up to `mark`.
    pub(super) fn end(&mut self, pass: Pass, mark: DueRecord) {
        debug_assert!(self.is_reading, "only the running pass has a result");
        debug_assert!(pass.end >= self.next, "the passes never go back");

        self.next = pass.end;
        self.is_reading = false;
        for (due, batch) in pass.found.batches.into_iter().filter(|(due, _)| *due > mark) {
            self.kept.insert(due, batch);
        }
    }
}

impl Pass {
    /// The first offset that it reads.
    pub(super) fn start(&self) -> Option<Offset> {
        self.wanted.first().map(|(_, offset)| *offset)
    }

    /// Reads the wanted records, and keeps the earliest ones that fit. Ends at the first read that fails.
    pub(super) async fn read(&mut self, queues: WorkQueues<'_>, log: LogId, isolation: Isolation) {
        let mut page = None::<Page>;
        for due in std::mem::take(&mut self.wanted) {
            let (_, offset) = due;
            if due >= self.end {
                continue;
            }
            if page.as_ref().is_none_or(|page| offset >= page.next) {
                page = queues.read_page(log, isolation, offset, Access::Sequential).await.ok();
            }

            match page.as_ref().map_or(RecordLookup::Later, |page| page.find(offset)) {
                RecordLookup::Record(record, batch) if record.bytes.len() < self.bytes_max => {
                    self.keep(due, with_records(batch, &[&record.bytes]).bytes());
                }
                RecordLookup::Record(..) | RecordLookup::Nothing(_) => {}
                RecordLookup::Later | RecordLookup::Spent => return,
            }
        }
    }

    fn keep(&mut self, due: DueRecord, batch: &[u8]) {
        // A record that never fits must not end the pass, or the next pass would begin with it again.
        if ENTRY_BYTES + batch.len() <= self.bytes_max {
            self.found.insert(due, Bytes::copy_from_slice(batch));
        }
        while self.found.bytes > self.bytes_max
            && let Some(&last) = self.found.batches.keys().next_back()
        {
            self.found.remove(last);
            self.end = last;
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_state::queues::Queue;

    use super::*;

    const fn due(second: i64) -> DueRecord {
        (TimestampMs(second * 1000), Offset(1000 - second.unsigned_abs()))
    }

    /// Runs a pass at this second, in which each batch has 128 bytes. Returns the seconds that it has wanted.
    fn pass(ahead: &mut ReadAheadCache, delays: &Delays, second: i64, records_max: usize) -> Vec<i64> {
        let Some(mut pass) = ahead.begin(delays, due(second).0, records_max * 256) else { return Vec::new() };
        let wanted = pass.wanted.clone();
        wanted.iter().for_each(|due| pass.keep(*due, &[0; 128]));
        ahead.end(pass, DueRecord::default());
        wanted.iter().map(|(time, _)| time.get() / 1000).collect()
    }

    #[test]
    fn each_record_is_read_ahead_once_in_the_order_of_the_log_and_within_the_budget() {
        let mut queue = Queue::at(Offset::ZERO, TimestampMs::ZERO);
        let mut delays = Delays::of(&queue, 100);
        let mut ahead = ReadAheadCache::default();
        for second in [140, 120, 110, 100] {
            delays.pass(&mut queue, due(second));
        }

        assert_eq!(pass(&mut ahead, &delays, 60, 10), [0; 0], "too early");
        assert_eq!(pass(&mut ahead, &delays, 75, 2), [120, 110, 100]);
        assert_eq!(pass(&mut ahead, &delays, 100, 2), [0; 0], "no space");
        assert!(ahead.take(due(110)).is_some() && ahead.kept.bytes == 0);
        assert_eq!(pass(&mut ahead, &delays, 110, 2), [140, 120]);
        assert_eq!(pass(&mut ahead, &delays, 120, 10), [0; 0], "all are read");
    }
}
