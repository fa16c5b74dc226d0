//! Some applications need the records of one key in order, although many workers run at once. With order per
//! key, a record waits while an earlier record with its key is unfinished.
//!
//! The keys are not replicated. A new leader reads the keys of all unfinished records again, before it
//! delivers any record. It keeps only hashes of the keys, so in rare cases two different keys wait for each
//! other.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_wire::ids::Offset;

/// The keys of a queue's unfinished records.
#[derive(Debug, Default)]
pub(super) struct Keys {
    by_offset: BTreeMap<Offset, u32>,
    by_key: BTreeSet<(u32, Offset)>,
    /// The records whose keys are not known yet.
    pub(super) unread: BTreeSet<Offset>,
}

impl Keys {
    /// Notes the key of an unfinished record. Returns whether the record must wait.
    pub(super) fn note(&mut self, offset: Offset, key: Option<u32>) -> bool {
        self.unread.remove(&offset);
        let Some(key) = key else { return false };
        self.by_offset.insert(offset, key);
        self.by_key.insert((key, offset));
        self.blocks(offset, Some(key))
    }

    /// Whether an earlier record with this key is unfinished.
    pub(super) fn blocks(&self, offset: Offset, key: Option<u32>) -> bool {
        key.and_then(|key| self.first(key)).is_some_and(|first| first < offset)
    }

    /// Forgets a finished record. Returns the oldest other one with its key.
    pub(super) fn finish(&mut self, offset: Offset) -> Option<Offset> {
        self.unread.remove(&offset);
        let key = self.by_offset.remove(&offset)?;
        self.by_key.remove(&(key, offset));
        self.first(key)
    }

    fn first(&self, key: u32) -> Option<Offset> {
        self.by_key
            .range((key, Offset::ZERO)..)
            .next()
            .filter(|(found, _)| *found == key)
            .map(|(_, offset)| *offset)
    }
}
