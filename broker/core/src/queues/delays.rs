//! A queue may have millions of delayed records (records with a delivery time), too many to store a state for
//! each. So delayed records stay in the log, and the queue stores only a mark and some ranges of offsets.
//!
//! 1. When delayed records become due, the queue *takes* them for delivery in the order of (time, offset).
//!    Its *mark* is the last record that it has taken.
//! 2. When the queue reaches a delayed record above the mark, it moves on without storing the record. It only
//!    widens a *span*, a range of offsets that contains such records. A record below the mark is an ordinary
//!    record, which waits if it is not due. So a delayed record in a span is still to be delivered exactly if
//!    it is above the mark.
//! 3. The leader caches the earliest records above the mark. The cache has *all* such records below a
//!    *cutoff* in (time, offset), and the queue takes records only from there. So the mark never skips a
//!    record.
//! 4. Before the cache runs out, a search reads the spans for the next records, while the queue goes on.
//!
//! For example, offsets 5, 6 and 7 are due at 12:00, 10:00 and 11:00. The queue stores one span, `5..8`. At
//! 10:00 it takes offset 6, and the mark becomes (10:00, 6). Offsets 7 and 5 are above the mark, so they are
//! still to come.
//!
//! Not here: reading the log for a search (`super::leader`).

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use tidelog_engine::seeded;
use tidelog_state::queues::{DueRecord, NEVER, Progress, Queue, SPANS_MAX, Span};
use tidelog_wire::ids::{Offset, TimestampMs};

/// Above every delayed record.
const LAST: DueRecord = (NEVER, Offset(u64::MAX));
/// A span is widened only up to so many offsets, until there are too many spans.
const SPAN_OFFSETS: u64 = 4096;
/// A search begins so long before the cache runs out.
const LOOK_AHEAD_MS: i64 = 60_000;

/// What a leader knows of the delayed records of one queue.
#[derive(Debug)]
pub(super) struct Delays {
    cache: BTreeSet<DueRecord>,
    /// The cache takes only records below it.
    cutoff: DueRecord,
    /// While a search runs, the cache is complete only below this.
    searching_from: Option<DueRecord>,
    /// Most records in the cache.
    pub(super) capacity: usize,
    /// The spans that have changed since the last entry.
    pub(super) touched: BTreeSet<Offset>,
}

/// A search for the earliest delayed records from `floor` on.
#[derive(Debug)]
pub(super) struct Search {
    /// The spans that it has not read, the earliest one last.
    spans: Vec<(Offset, Span)>,
    floor: DueRecord,
    mark: DueRecord,
    found: BinaryHeap<DueRecord>,
    /// It has left out the records from here on.
    cutoff: DueRecord,
    capacity: usize,
}

impl Search {
    /// The next offsets to read. `None` once no span can have an earlier record than those found.
    pub(super) fn next_span(&mut self) -> Option<(Offset, Offset)> {
        let (start, span) = self.spans.pop()?;
        ((span.lowest, start) < self.cutoff).then_some((start, span.end))
    }

    /// The first offset that it may read.
    pub(super) fn start(&self) -> Option<Offset> {
        self.spans.iter().map(|(start, _)| *start).min()
    }

    /// Takes a delayed record of a span.
    pub(super) fn note(&mut self, due: DueRecord) {
        if due >= self.floor && due > self.mark && due < self.cutoff {
            self.found.push(due);
            if self.found.len() > self.capacity {
                self.cutoff = self.found.pop().unwrap_or(self.cutoff);
            }
        }
    }
}

impl Delays {
    /// The knowledge of a new leader: no delayed record is due before the queue's time to wake.
    pub(super) fn of(queue: &Queue, capacity: usize) -> Self {
        let wake = queue.progress.wake;
        let cutoff = if queue.spans.is_empty() || wake == NEVER { LAST } else { (wake, Offset::ZERO) };
        Self { cache: BTreeSet::new(), cutoff, searching_from: None, capacity, touched: BTreeSet::new() }
    }

    /// Whether a search runs.
    pub(super) const fn is_searching(&self) -> bool {
        self.searching_from.is_some()
    }

    fn complete_below(&self) -> DueRecord {
        self.searching_from.map_or(self.cutoff, |from| from.min(self.cutoff))
    }

    /// The cached records from `first` on, as far as none is missing among them.
    pub(super) fn known_from(&self, first: DueRecord) -> impl Iterator<Item = DueRecord> {
        self.cache.range(first..).copied().take_while(|due| *due < self.complete_below())
    }

    /// No delayed record is due before this time.
    pub(super) fn wake(&self, queue: &Queue) -> TimestampMs {
        let first = self.cache.first().map_or(LAST, |first| *first).min(self.complete_below());
        if queue.spans.is_empty() { NEVER } else { first.0 }
    }

    /// Passes the delayed record at the queue's next offset. It must be above the mark.
    pub(super) fn pass(&mut self, queue: &mut Queue, due: DueRecord) {
        debug_assert!(due > queue.progress.mark, "a span can hold only records above the mark");

        let (time, offset) = due;
        let own = Span { end: offset.plus(1), lowest: time, last: due, count: 1 };
        let last = queue.spans.last_key_value().filter(|(start, _)| offset < start.plus(SPAN_OFFSETS));
        let (start, span) = last.map_or((offset, own), |(start, span)| (*start, merged(*span, own)));
        self.set(queue, start, Some(span));
        if queue.spans.len() > SPANS_MAX {
            self.merge_nearest(queue);
        }
        debug_assert!(queue.spans.len() <= SPANS_MAX, "one merge keeps the number of spans within its limit");

        if due < self.cutoff {
            self.cache.insert(due);
        }
        self.shrink();
    }

    fn merge_nearest(&mut self, queue: &mut Queue) {
        // The last span must grow first. Otherwise it would be merged again for each record.
        let pairs = queue.spans.iter().zip(queue.spans.iter().skip(1)).take(SPANS_MAX - 1);
        let nearest = pairs.min_by_key(|((start, _), (_, second))| second.end.get() - start.get());
        if let Some(((&start, &first), (&next, &second))) = nearest {
            self.set(queue, start, Some(merged(first, second)));
            self.set(queue, next, None);
        }
    }

    fn shrink(&mut self) {
        while self.cache.len() > self.capacity {
            self.cutoff = self.cache.pop_last().unwrap_or(self.cutoff);
        }
    }

    /// Moves the mark to the earliest delayed record, if that `is_due`, and returns its offset.
    pub(super) fn take(&mut self, queue: &mut Queue, is_due: impl Fn(TimestampMs) -> bool) -> Option<Offset> {
        loop {
            let due =
                self.cache.first().copied().filter(|due| *due < self.complete_below() && is_due(due.0))?;
            self.cache.pop_first();

            // Without a span, retention has removed the record.
            let Some((start, span)) = span_of(&queue.spans, due.1) else { continue };
            debug_assert!(
                due > queue.progress.mark,
                "the mark never passes a delayed record that was not taken"
            );
            queue.progress.mark = due;
            if seeded!(MarkWithoutOffset) {
                queue.progress.mark = (due.0, Offset(u64::MAX));
            }
            if span.count == 0 {
                // An earlier leader had compacted further than this one, and has counted a record of the span as a gap.
                let Progress { removed, skipped, .. } = &mut queue.progress;
                let count = if *removed > 0 { removed } else { skipped };
                *count = count.saturating_sub(1);
            }

            self.set(queue, start, Some(Span { count: span.count.saturating_sub(1), ..span }));
            if span.last <= due {
                self.remove(queue, start);
            }
            return Some(due.1);
        }
    }

    /// Removes the spans that have no record left, in a log that begins at `log_start`.
    pub(super) fn prune(&mut self, queue: &mut Queue, log_start: Offset) {
        let is_empty = self.cache.is_empty() && self.complete_below() == LAST;
        while let Some((&start, _)) =
            queue.spans.first_key_value().filter(|(_, span)| is_empty || span.end <= log_start)
        {
            self.remove(queue, start);
        }

        self.shrink();
        if queue.spans.is_empty() && !self.is_searching() {
            self.cache.clear();
            self.cutoff = LAST;
        }
    }

    /// Removes a span. The log has lost the records that were not taken from it.
    fn remove(&mut self, queue: &mut Queue, start: Offset) {
        let lost = queue.spans.get(&start).map_or(0, |span| span.count);
        queue.progress.removed = queue.progress.removed.saturating_add(lost);
        self.set(queue, start, None);
    }

    fn set(&mut self, queue: &mut Queue, start: Offset, span: Option<Span>) {
        self.touched.insert(start);
        match span {
            Some(span) => queue.spans.insert(start, span),
            None => queue.spans.remove(&start),
        };
    }

    /// Begins a search, if the cache would run out soon after `now`.
    pub(super) fn begin_search(&mut self, queue: &Queue, now: TimestampMs) -> Option<Search> {
        debug_assert!(
            self.cache.last().is_none_or(|last| *last < self.cutoff),
            "the cache ends below its cutoff"
        );

        let is_soon = self.cutoff != LAST && self.cutoff.0.get() <= now.get().saturating_add(LOOK_AHEAD_MS);
        if !is_soon || self.is_searching() || self.cache.len() > self.capacity / 2 {
            return None;
        }

        let floor = std::mem::replace(&mut self.cutoff, LAST);
        let mark = queue.progress.mark;
        self.searching_from = Some(floor);

        let spans = queue.spans.iter().filter(|(_, span)| span.last >= floor && span.last > mark);
        let mut spans: Vec<_> = spans.map(|(start, span)| (*start, *span)).collect();
        spans.sort_unstable_by_key(|(start, span)| std::cmp::Reverse((span.lowest, *start)));
        let capacity = self.capacity - self.cache.len();
        Some(Search { spans, floor, mark, found: BinaryHeap::new(), cutoff: LAST, capacity })
    }

    /// Takes the result of the search. `None` if it has failed.
    pub(super) fn end_search(&mut self, search: Option<Search>) {
        debug_assert!(self.is_searching(), "only the running search has a result");

        let Some(from) = self.searching_from.take() else { return };
        self.cutoff = self.cutoff.min(search.as_ref().map_or(from, |search| search.cutoff));
        // Single inserts in ascending order would leave each node of the tree half empty.
        let found = search.map(|search| search.found.into_sorted_vec()).unwrap_or_default();
        self.cache.append(&mut found.into_iter().collect());
        self.cache.split_off(&self.cutoff);
        self.shrink();
    }
}

/// The span that has this offset, with its first offset.
pub(super) fn span_of(spans: &BTreeMap<Offset, Span>, offset: Offset) -> Option<(Offset, Span)> {
    spans
        .range(..=offset)
        .next_back()
        .filter(|(_, span)| offset < span.end)
        .map(|(start, span)| (*start, *span))
}

fn merged(first: Span, second: Span) -> Span {
    let lowest = first.lowest.min(second.lowest);
    let last = first.last.max(second.last);
    Span { end: second.end, lowest, last, count: first.count.saturating_add(second.count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From four million delayed records on, each further one began a span and merged it at once. That searched all spans.
    #[test]
    fn a_new_span_stays_open_when_there_are_too_many() {
        let mut queue = Queue::at(Offset::ZERO, TimestampMs::ZERO);
        let mut delays = Delays::of(&queue, 0);
        let firsts = (0..).step_by(2 * 4096).take(SPANS_MAX);
        let last = firsts
            .inspect(|offset| delays.pass(&mut queue, (TimestampMs(1), Offset(*offset))))
            .max()
            .unwrap();
        for offset in last + SPAN_OFFSETS..last + SPAN_OFFSETS + 3 {
            delays.pass(&mut queue, (TimestampMs(1), Offset(offset)));
        }
        assert_eq!((queue.spans.len(), queue.spans.values().last().unwrap().count), (SPANS_MAX, 3));
    }
}
