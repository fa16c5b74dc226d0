//! The offsets of a log that are damaged on this node.
//!
//! Readers must get an error for these offsets, and a repair must know what to fetch. The ranges are kept in
//! rising order, and ranges that touch or overlap are merged.

use std::ops::Range;

use tidelog_wire::ids::Offset;

use crate::storage::Position;

/// Offsets without a valid frame, and the bytes of the file where the frames would be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) offsets: Range<Offset>,
    pub(crate) bytes: Range<u64>,
}

impl Hole {
    /// The hole from the end of the last valid frame to the beginning of the next one.
    pub(crate) const fn between(from: (Offset, Position), to: (Offset, Position)) -> Self {
        Self { offsets: from.0..to.0, bytes: from.1.get()..to.1.get() }
    }
}

/// A set of damaged ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Damage {
    ranges: Vec<Range<Offset>>,
}

impl Damage {
    /// Adds a range. Returns whether any part of it was new.
    pub(crate) fn mark(&mut self, range: Range<Offset>) -> bool {
        if range.start >= range.end || self.covers(&range) {
            return false;
        }

        let mut merged = range;
        self.ranges.retain(|known| {
            let apart = known.end < merged.start || merged.end < known.start;
            if !apart {
                merged.start = merged.start.min(known.start);
                merged.end = merged.end.max(known.end);
            }
            apart
        });

        let at = self.ranges.partition_point(|known| known.start < merged.start);
        self.ranges.insert(at, merged);
        debug_assert!(
            self.ranges.is_sorted_by(|one, next| one.end < next.start),
            "damaged ranges are in rising order, and neither touch nor overlap"
        );
        true
    }

    fn covers(&self, range: &Range<Offset>) -> bool {
        self.ranges.iter().any(|known| known.start <= range.start && range.end <= known.end)
    }

    /// The range that contains `offset`.
    pub(crate) fn at(&self, offset: Offset) -> Option<Range<Offset>> {
        self.ranges.iter().find(|known| known.contains(&offset)).cloned()
    }

    /// Removes everything below `start`.
    pub(crate) fn forget_below(&mut self, start: Offset) {
        self.ranges.retain_mut(|known| {
            known.start = known.start.max(start);
            known.start < known.end
        });
    }

    /// Removes everything within `offsets`, and returns it.
    pub(crate) fn forget(&mut self, offsets: &Range<Offset>) -> Vec<Range<Offset>> {
        let mut forgotten = Self::default();
        for known in std::mem::take(&mut self.ranges) {
            self.mark(known.start..known.end.min(offsets.start));
            forgotten.mark(known.start.max(offsets.start)..known.end.min(offsets.end));
            self.mark(known.start.max(offsets.end)..known.end);
        }
        forgotten.ranges
    }

    pub(crate) fn ranges(&self) -> Vec<Range<Offset>> {
        self.ranges.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn touching_ranges_become_one() {
        let mut damage = Damage::default();
        assert!(damage.mark(Offset(10)..Offset(20)));
        assert!(damage.mark(Offset(30)..Offset(40)));
        assert!(!damage.mark(Offset(12)..Offset(20)), "already known");
        assert!(damage.mark(Offset(20)..Offset(30)));
        assert_eq!(damage.ranges(), [Offset(10)..Offset(40)]);
        damage.forget_below(Offset(35));
        assert_eq!(damage.ranges(), [Offset(35)..Offset(40)]);
        assert_eq!(damage.at(Offset(40)), None);
    }
}
