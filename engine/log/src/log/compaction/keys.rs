//! The last offset of each key, by which compaction recognizes the records that a later record replaces.
//!
//! A log may have more keys than fit into memory. So the table has only a hash of each key, and takes a
//! limited number of keys. When it is full, the run compacts with the keys so far, and a later run continues.

use std::hash::{BuildHasherDefault, DefaultHasher};

use tidelog_wire::batch::AnyBatch;
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::narrow;
use tidelog_wire::records::{Record, Records, RetainError, TransactionEnd};
use xxhash_rust::xxh3::xxh3_128;

use super::KEYS_MAX;
use super::outcomes::Role;

/// Hashes of keys, and the last offset of each. With a B-tree, most of the time of a compaction went into its
/// lookups.
#[expect(clippy::disallowed_types, reason = "nothing iterates over it")]
type Offsets = std::collections::HashMap<[u64; 2], Offset, BuildHasherDefault<DefaultHasher>>;

/// The last offset of each key.
#[derive(Debug)]
pub(super) struct Keys {
    last: Offsets,
    max: usize,
    /// Whether one of the batches has records of a transaction.
    has_transactions: bool,
}

impl Keys {
    /// Is full with `max` keys. The log has `records` new records.
    pub(super) fn new(max: usize, records: u64) -> Self {
        // Growing a large table would take long. The system provides its memory on first use.
        let last = Offsets::with_capacity_and_hasher(
            max.min(narrow(records)).min(KEYS_MAX),
            BuildHasherDefault::default(),
        );
        Self { last, max, has_transactions: false }
    }

    /// Adds the keys of a batch, also if there are already too many. Adds none if the batch was aborted, or if
    /// one of its records is malformed.
    ///
    /// # Errors
    /// Its codec is not compiled in. Other replicas can read its keys.
    pub(super) fn note(&mut self, batch: &AnyBatch, role: Role) -> Result<(), RetainError> {
        self.has_transactions |= role != Role::Outside;
        if role == Role::Ended(TransactionEnd::Aborted) {
            return Ok(());
        }

        let records = match Records::of(batch).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
            Ok(records) => records,
            Err(error) if error.is_codec_missing() => return Err(error.into()),
            Err(_) => return Ok(()),
        };

        for record in records {
            let_others_run(&record);
            if let Some(key) = &record.key {
                self.last.insert(hash(key), record.offset);
            }
        }
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.last.len() >= self.max
    }

    /// Whether the batches so far leave every segment as it is.
    pub(super) fn change_nothing(&self) -> bool {
        self.last.is_empty() && !self.has_transactions
    }

    /// Whether a later record has the key.
    pub(super) fn has_later(&self, key: &[u8], offset: Offset) -> bool {
        self.last.get(&hash(key)).is_some_and(|last| *last > offset)
    }
}

/// Two keys with the same hash would be taken for one. With 128 bits, that never happens.
fn hash(key: &[u8]) -> [u64; 2] {
    let hash = xxh3_128(key);
    [hash, hash >> 64].map(|half| u64::try_from(half & u128::from(u64::MAX)).unwrap_or(0))
}

/// Gives the processor to threads that wait for it. Without this, an append on a busy node waited until the whole
/// batch was done, which takes a millisecond or more.
pub(super) fn let_others_run(record: &Record) {
    if record.offset.get().is_multiple_of(32) {
        std::thread::yield_now();
    }
}
