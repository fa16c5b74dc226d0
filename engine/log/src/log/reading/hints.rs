//! Remembers the file positions where the last reads of a log ended.
//!
//! Finding the frame (stored batch) of an offset needs a search in the index and in the file. Most readers
//! are sequential, and can continue at a remembered position without that search.

use std::collections::VecDeque;

use tidelog_wire::ids::Offset;

use crate::locks::{Mutex, locked};
use crate::storage::Position;

/// Limit of remembered read positions.
const HINTS_MAX: usize = 16;

/// The position of the frame that begins at a known offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hint {
    pub(crate) offset: Offset,
    pub(crate) base: Offset,
    pub(crate) position: Position,
}

/// The positions where the last reads ended. A sequential reader continues there without a search.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    recent: Mutex<VecDeque<Hint>>,
}

impl Hints {
    pub(crate) fn take(&self, offset: Offset, base: Offset) -> Option<Position> {
        let mut recent = locked(&self.recent);
        let at = recent.iter().position(|hint| hint.offset == offset && hint.base == base)?;
        recent.remove(at).map(|hint| hint.position)
    }

    pub(crate) fn put(&self, hint: Hint) {
        let mut recent = locked(&self.recent);
        if recent.len() >= HINTS_MAX {
            recent.pop_front();
        }
        recent.push_back(hint);
    }
}
