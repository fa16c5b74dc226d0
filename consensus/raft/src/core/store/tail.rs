//! The newest entries of a raft group, in memory.
//!
//! Followers and apply need an entry at once, perhaps before it is on disk. So an entry is here from the
//! moment raft emits it. The entry may be evicted only after it is durable **and** applied. An applied entry
//! is committed and never changes again, so the raft log on disk can serve the evicted entries.
//!
//! Not here: the memory limit. At that limit, the core refuses proposals with `Busy`, and drops the leader's
//! appends.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

/// Approximate memory of an entry in addition to its two byte strings.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Capacity that an empty tail keeps, in entries.
const ENTRIES_SPARE: usize = 64;

/// Size of an entry in memory: context, data and overhead.
pub(in crate::core) fn entry_bytes(entry: &Entry) -> u64 {
    let lengths = entry.data.len().saturating_add(entry.context.len());
    u64::try_from(lengths).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD_BYTES)
}

/// Entries without gaps, up to the last entry of the log.
#[derive(Debug)]
pub(in crate::core) struct Tail {
    first: u64,
    /// Each entry, and the value of `end` before it was added.
    entries: VecDeque<(Entry, u64)>,
    /// Bytes of the entries here and of the evicted ones.
    end: u64,
}

impl Tail {
    /// An empty tail. The next entry has the index `next`.
    pub(super) const fn new(next: u64) -> Self {
        Self { first: next, entries: VecDeque::new(), end: 0 }
    }

    /// Index of the oldest entry here, or of the next one if the tail is empty.
    pub(in crate::core) const fn first(&self) -> u64 {
        self.first
    }

    pub(in crate::core) fn bytes(&self) -> u64 {
        self.entries.front().map_or(0, |(_, start)| self.end - start)
    }

    /// The lowest index here from which all entries together have at most `bytes_max`.
    pub(in crate::core) fn first_within(&self, bytes_max: u64) -> u64 {
        let before = self.entries.partition_point(|(_, start)| self.end - start > bytes_max);
        self.entries.get(before).map_or(self.next(), |(entry, _)| entry.index)
    }

    /// Adds `entries`. They replace everything from the index of the first one. There must be no gap
    /// before them.
    pub(super) fn replace(&mut self, entries: &[Entry]) {
        let Some(head) = entries.first() else { return };
        if head.index <= self.first {
            self.entries.clear();
            self.first = head.index;
        }

        while let Some((_, start)) = self.entries.pop_back_if(|(entry, _)| entry.index >= head.index) {
            self.end = start;
        }

        debug_assert_eq!(self.next(), head.index, "the new entries leave no gap");
        for entry in entries {
            self.entries.push_back((entry.clone(), self.end));
            self.end += entry_bytes(entry);
        }
    }

    /// The entries from `low` to `high` (exclusive): at least one, then as many as fit into
    /// `bytes_max`. `None` if `low` is not in memory.
    pub(in crate::core) fn slice(&self, low: u64, high: u64, bytes_max: u64) -> Option<Vec<Entry>> {
        let skip = usize::try_from(low.checked_sub(self.first)?).ok()?;
        if low >= self.next() {
            return None;
        }

        let count = usize::try_from(high.checked_sub(low)?).ok()?;
        let mut out = Vec::new();
        let mut bytes = 0u64;
        for (entry, _) in self.entries.iter().skip(skip).take(count) {
            bytes += entry_bytes(entry);
            if !out.is_empty() && bytes > bytes_max {
                break;
            }
            out.push(entry.clone());
        }
        Some(out)
    }

    /// Evicts the oldest entries up to `up_to`, while the tail is larger than `keep_bytes`.
    pub(in crate::core) fn evict(&mut self, up_to: u64, keep_bytes: u64) {
        while self.bytes() > keep_bytes && self.first <= up_to {
            self.entries.pop_front();
            self.first = self.first.saturating_add(1);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(ENTRIES_SPARE);
        }
    }

    /// Index after the newest entry.
    pub(super) fn next(&self) -> u64 {
        self.first.saturating_add(u64::try_from(self.entries.len()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(from: u64, to: u64, term: u64) -> Vec<Entry> {
        (from..to).map(|index| Entry { index, term, data: vec![7; 100].into(), ..Entry::default() }).collect()
    }

    #[test]
    fn a_new_suffix_replaces_the_old_one_even_below_the_first_entry_here() {
        let mut tail = Tail::new(5);
        tail.replace(&entries(5, 9, 1));
        tail.replace(&entries(7, 8, 2));
        assert_eq!(tail.slice(5, 8, u64::MAX).unwrap().iter().map(|e| e.term).collect::<Vec<_>>(), [1, 1, 2]);
        tail.replace(&entries(3, 4, 3));
        assert_eq!((tail.first(), tail.bytes()), (3, entry_bytes(&entries(3, 4, 3)[0])));
        assert_eq!(tail.slice(2, 4, u64::MAX), None);
        assert_eq!(tail.slice(4, 5, u64::MAX), None);
    }

    #[test]
    fn eviction_stops_at_what_is_not_durable_or_not_applied() {
        let mut tail = Tail::new(1);
        tail.replace(&entries(1, 11, 1));
        tail.evict(4, 0);
        assert_eq!(tail.first(), 5);
        tail.evict(20, entry_bytes(&entries(1, 2, 1)[0]) * 2);
        assert_eq!(tail.first(), 9);
    }

    #[test]
    fn sizes_follow_replacement_and_eviction() {
        let mut tail = Tail::new(1);
        let one = entry_bytes(&entries(1, 2, 1)[0]);
        tail.replace(&entries(1, 11, 1));
        tail.replace(&entries(7, 9, 2));
        tail.evict(2, 0);
        assert_eq!(tail.bytes(), 6 * one);
        assert_eq!([0, 2 * one - 1, 2 * one, u64::MAX].map(|bytes| tail.first_within(bytes)), [9, 8, 7, 3]);
    }

    #[test]
    fn a_slice_holds_at_least_one_entry_and_then_keeps_its_limit() {
        let mut tail = Tail::new(1);
        tail.replace(&entries(1, 11, 1));
        assert_eq!(tail.slice(1, 11, 0).unwrap().len(), 1);
        assert_eq!(tail.slice(1, 11, 330).unwrap().len(), 2);
        assert_eq!(tail.slice(1, 4, u64::MAX).unwrap().len(), 3);
    }
}
