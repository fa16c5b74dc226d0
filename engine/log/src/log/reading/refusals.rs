//! Refusals: the offset ranges of a log for which the disk has returned a read error.
//!
//! A node must report and repair such ranges. But a read error may be temporary, so the range is not marked
//! as damaged, and later reads try again.
//!
//! A refusal ends when a read of its first offset succeeds, when the range is marked as damaged, or when its
//! segment is removed. Time alone does not end it. A log remembers at most 16 refusals.

use std::collections::BTreeMap;
use std::ops::Range;

use tidelog_wire::ids::Offset;

use crate::locks::{Mutex, locked};

/// Most ranges of one log. The next read of a further one notes it again.
const RANGES_MAX: usize = 16;

/// The end of each refused range, by its first offset.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<Offset, Offset>>);

impl Refusals {
    pub(crate) fn note(&self, range: Range<Offset>) {
        let mut known = locked(&self.0);
        if known.len() < RANGES_MAX {
            known.insert(range.start, range.end);
        }
    }

    /// Ends the refusals that begin in `settled`.
    pub(crate) fn end(&self, settled: &Range<Offset>) {
        locked(&self.0).retain(|start, _| !settled.contains(start));
    }

    /// The refusals in rising order. Forgets those that begin below `first`, which nobody can read again.
    pub(crate) fn since(&self, first: Offset) -> Vec<Range<Offset>> {
        let mut known = locked(&self.0);
        known.retain(|start, _| *start >= first);
        known.iter().map(|(start, end)| *start..*end).collect()
    }
}
