//! The filter of a share group, and how a queue remembers the records that its filter has skipped. A *share
//! group* is a set of workers, and its filter names the header values of the records that they take. A
//! *queue* is the state of a share group for one log.
//!
//! A skipped record may be a job that no share group has taken yet, so retention must keep it. But skipped
//! records and jobs may alternate, so a list of skipped ranges would have no bound.
//!
//! So a queue stores a *history*: which filter it has applied from which offset on. The record itself then
//! says whether it was skipped. For example, the history has `region=eu` from offset 10 on. Then record 12
//! with the header `region=us` was skipped.
//!
//! 1. The history begins at the first skipped record, and gets an entry for each change of the filter.
//! 2. The setting `retention.finished` removes records that all queues have finished. It removes nothing from
//!    the start of the history on.
//! 3. That start advances over the records that the log has lost, or that some queue has finished.
//! 4. In a full history, two entries are merged. The merged filter passes only what both filters have passed.
//!    That keeps more records, never fewer.
//! 5. If an operator resets a queue to a later offset, the history also covers the records that the queue
//!    jumps over. A deleted queue leaves its history to a queue that has begun behind the skipped records,
//!    and so will never read them. Otherwise nothing would keep them from retention.
//! 6. The log remembers the histories that deletions and resets drop. If a queue later begins behind such
//!    records, that queue keeps them.
//!
//! A queue stores delayed records only as *spans*, ranges of offsets that it reads again later. It then needs
//! the exact filter to tell which records of a span are its jobs. So steps 3 and 4 leave the history of these
//! offsets alone.
//!
//! Not here: reading the log for step 3 (`tidelog-broker`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::Offset;
use tidelog_wire::records::EncodedRecord;
use tidelog_wire::{encode_newtype, encode_struct};

use super::queue::Queue;

/// Most entries in the history of one queue.
pub const FILTERS_MAX: usize = 64;

/// Passes the records that have a header with one of some values. Its text is `NAME=VALUE,VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter(String);

/// The filters that a queue has applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterHistory {
    /// Each applies from its offset up to the next entry. `None` passes all records.
    pub applied: BTreeMap<Offset, Option<Filter>>,
}

encode_newtype!(Filter);
encode_struct!(FilterHistory { applied: map FILTERS_MAX });

impl Filter {
    /// Ignores white space around the name and the values. `None` if one of them is empty.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (name, values) = text.split_once('=')?;
        let name = name.trim();
        let values = values.split(',').map(str::trim).collect::<Vec<_>>();
        (!name.is_empty() && !values.contains(&"")).then(|| Self::of(name, &values))
    }

    fn of(name: &str, values: &[&str]) -> Self {
        Self(format!("{name}={}", values.join(",")))
    }

    /// Its name with each of its values.
    fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let (name, values) = self.0.split_once('=').unwrap_or_default();
        values.split_terminator(',').map(move |value| (name, value))
    }

    fn passes(&self, record: &EncodedRecord) -> bool {
        record.has_header(|key, found| {
            self.headers().any(|(name, value)| name.as_bytes() == key && Some(value.as_bytes()) == found)
        })
    }

    /// A filter that passes no record that one of the two skips.
    fn narrowed(one: Option<&Self>, other: Option<&Self>) -> Option<Self> {
        let Some((one, other)) = one.zip(other) else { return one.or(other).cloned() };
        let common = one.headers().filter(|own| other.headers().any(|header| header == *own));
        let (names, values): (Vec<_>, Vec<_>) = common.unzip();
        Some(Self::of(names.first().unwrap_or(&""), &values))
    }
}

impl FilterHistory {
    /// Each skipped record below this offset is gone, or another queue has finished it. `None` if that holds for all.
    #[must_use]
    pub fn start(&self) -> Option<Offset> {
        self.applied.keys().next().copied()
    }

    /// Whether the queue has skipped a record that it has reached. `false` below [`FilterHistory::start`].
    #[must_use]
    pub fn has_skipped(&self, record: &EncodedRecord) -> bool {
        self.at(record.offset).is_some_and(|filter| !filter.passes(record))
    }

    fn at(&self, offset: Offset) -> Option<&Filter> {
        self.applied.range(..=offset).next_back()?.1.as_ref()
    }
}

impl Queue {
    /// Whether its history has space for `filter`. If not, it must not go on to new records.
    #[must_use]
    pub fn can_apply(&self, filter: Option<&Filter>) -> bool {
        self.filters.applied.len() < FILTERS_MAX
            || self.filters.at(self.progress.next) == filter
            || self.mergeable_filters().is_some()
    }

    /// Applies `filter` to the record at its next offset. Returns whether it has skipped that.
    pub fn apply_filter(&mut self, filter: Option<&Filter>, record: &EncodedRecord) -> bool {
        debug_assert!(self.can_apply(filter) && record.offset == self.progress.next);
        let skips = filter.is_some_and(|filter| !filter.passes(record));
        if (skips || self.filters.start().is_some()) && self.filters.at(record.offset) != filter {
            self.shorten_history(FILTERS_MAX - 1);
            self.filters.applied.insert(record.offset, filter.cloned());
        }
        if skips {
            self.progress.next = record.offset.plus(1);
            self.progress.filtered += 1;
        }
        skips
    }

    /// Holds the records that `other` skips below `end`, as far as this queue has begun behind them. Returns `false`, and
    /// changes nothing, if delayed records leave no space in its history.
    pub fn hold_skipped(&mut self, other: &FilterHistory, end: Offset) -> bool {
        let own = std::mem::take(&mut self.filters);
        let end = end.min(self.progress.unseen.1);
        let starts = own.applied.keys().chain(other.applied.keys()).copied().chain([end]);
        for start in starts.collect::<BTreeSet<_>>() {
            let filter = Filter::narrowed(own.at(start), other.at(start).filter(|_| start < end));
            if self.filters.at(start) != filter.as_ref() {
                self.filters.applied.insert(start, filter);
            }
        }

        self.shorten_history(FILTERS_MAX);
        let fits = self.filters.applied.len() <= FILTERS_MAX;
        if !fits {
            self.filters = own;
        }
        fits
    }

    /// Merges entries until at most `max` are left, or until delayed records prevent it.
    fn shorten_history(&mut self, max: usize) {
        while self.filters.applied.len() > max
            && let Some((first, second)) = self.mergeable_filters()
        {
            let merged = Filter::narrowed(self.filters.at(first), self.filters.at(second));
            self.filters.applied.remove(&second);
            self.filters.applied.insert(first, merged);
        }
    }

    /// The oldest two neighbours in the history that have ended, and have no delayed record.
    fn mergeable_filters(&self) -> Option<(Offset, Offset)> {
        let starts = || self.filters.applied.keys().copied();
        starts().zip(starts().skip(1)).zip(starts().skip(2)).find_map(|((first, second), end)| {
            let last_span = self.spans.range(..end).next_back();
            last_span.is_none_or(|(_, span)| span.end <= first).then_some((first, second))
        })
    }

    /// Each record that it has skipped below `end` is gone, or another queue has finished it.
    pub fn release_skipped(&mut self, end: Offset) {
        let end = self.spans.keys().next().map_or(end, |first| end.min(*first));
        if self.filters.start().is_none_or(|start| start >= end) {
            return;
        }

        let current = self.filters.at(end).filter(|_| end < self.progress.next).cloned();
        self.filters.applied.retain(|start, _| *start > end);
        self.filters.applied.extend(current.map(|filter| (end, Some(filter))));
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::TimestampMs;

    use super::*;
    use crate::queues::Span;

    /// A record without key and value, whose header `t` has this letter.
    fn record(offset: u64, tag: u8) -> EncodedRecord {
        let bytes = vec![20, 0, 0, 0, 1, 1, 2, 2, b't', 2, tag].into();
        EncodedRecord { offset: Offset(offset), key_hash: None, deliver_at: None, bytes }
    }

    /// A queue that has had another filter for each of its records, and has skipped them all.
    fn after_changes(count: u64) -> Queue {
        let mut queue = Queue::at(Offset::ZERO, TimestampMs::ZERO);
        for (offset, (filter, tag)) in
            (0..count).zip([("t=a,c", b'b'), (" t = b, c", b'a')].into_iter().cycle())
        {
            assert!(queue.apply_filter(Filter::parse(filter).as_ref(), &record(offset, tag)));
        }
        queue
    }

    #[test]
    fn a_full_history_forgets_no_skipped_record() {
        let queue = after_changes(200);
        assert!(queue.filters.applied.len() == FILTERS_MAX && queue.is_balanced());
        for (offset, tag) in (0..200).zip(b"ba".iter().cycle()) {
            assert!(queue.filters.has_skipped(&record(offset, *tag)));
            assert!(!queue.filters.has_skipped(&record(offset, b'c')));
        }
    }

    #[test]
    fn a_queue_holds_the_skipped_records_of_another_only_before_its_own_start() {
        let other = after_changes(200);
        let mut heir = Queue::at(Offset(199), TimestampMs::ZERO);
        assert!(!heir.apply_filter(None, &record(199, b'a')));
        heir.progress.next = Offset(200);
        assert!(heir.apply_filter(Filter::parse("t=a").as_ref(), &record(200, b'b')));
        assert!(heir.hold_skipped(&other.filters, Offset(200)) && heir.filters.applied.len() == FILTERS_MAX);
        for (offset, tag) in (0..=200).zip(b"ba".iter().cycle()) {
            assert_eq!(heir.filters.has_skipped(&record(offset, *tag)), offset != 199, "{offset}");
        }
    }

    #[test]
    fn the_filters_of_delayed_records_stay_as_they_are() {
        let mut queue = after_changes(64);
        let time = TimestampMs(9);
        queue
            .spans
            .insert(Offset(0), Span { end: Offset(64), lowest: time, last: (time, Offset(63)), count: 2 });
        queue.release_skipped(Offset(10));
        assert!(!queue.can_apply(None) && queue.can_apply(Filter::parse("t=b,c").as_ref()));

        queue.spans.clear();
        assert!(queue.can_apply(None));
        for (end, start) in [(10, Some(Offset(10))), (64, None)] {
            queue.release_skipped(Offset(end));
            assert_eq!(queue.filters.start(), start);
        }
    }
}
