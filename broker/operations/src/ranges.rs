//! A list of offset ranges for the results of operations, such as the lost offsets of a restore.
//!
//! People get it as `3..5, 8..9`, and JSON has pairs of start and end.

use std::fmt;
use std::ops::Range;

use serde::Serialize;
use tidelog_wire::ids::Offset;

/// Ranges of offsets: `3..5, 8..9` or `-` in text, and pairs of start and end in JSON.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Ranges(Vec<[u64; 2]>);

impl Ranges {
    pub(crate) fn of(ranges: impl IntoIterator<Item = Range<Offset>>) -> Self {
        Self(ranges.into_iter().map(|range| [range.start.get(), range.end.get()]).collect())
    }

    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no range.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges: Vec<String> = self.0.iter().map(|[start, end]| format!("{start}..{end}")).collect();
        if self.is_empty() { out.pad("-") } else { out.pad(&ranges.join(", ")) }
    }
}
