//! Checks that each key of a compacted log has the same last value in the source and in the copy.
//!
//! The two sides compact at different times. So a record that only one side has may be harmless, or may show
//! a lost record or tombstone. The keys of a whole log may not fit into memory, so only doubtful keys are
//! kept:
//!
//! 1. The pass over the batches collects *suspects*: keys whose latest record only one side has. Usually no
//!    suspect is left at the end.
//! 2. If suspects are left, both sides are read again for the last values of these keys. A tombstone counts
//!    as no record.
//! 3. A newer record after the compared range explains each difference of its key. So the second reading goes
//!    on to the current log ends.
//!
//! If the suspects do not fit into memory, the suspects with the highest hashes are left to another pass.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tidelog_broker::{Isolation, MemoryLimit};
use tidelog_wire::records::Record;
use xxhash_rust::xxh3::xxh3_128;

use super::batches::Comparison;
use crate::jobs::reader::Reader;
use crate::jobs::sides::{self, Side};
use crate::jobs::{JobError, Result};
use crate::source::Bound;

/// A job keeps one suspect for so many bytes of the node's memory. Each takes less than 128.
const MEMORY_BYTES_PER_SUSPECT: u64 = 8 << 10;
/// How often the reading continues to a new end. Compaction does not touch the newest records.
const ROUNDS: usize = 3;

/// The offset of a key's last value on each side.
#[derive(Clone, Copy, Debug, Default)]
struct Values {
    source: Option<u64>,
    copy: Option<u64>,
}

pub(super) struct Suspects {
    /// The hashes that this walk covers.
    covered: RangeInclusive<u128>,
    by_hash: BTreeMap<u128, Values>,
    count_max: usize,
}

fn hash(record: &Record) -> Option<u128> {
    record.key.as_deref().map(xxh3_128)
}

impl Suspects {
    pub(super) fn new(memory: MemoryLimit) -> Self {
        let fitting = usize::try_from(memory.bytes() / MEMORY_BYTES_PER_SUSPECT).unwrap_or(usize::MAX);
        // Tests need several walks with few keys.
        Self {
            covered: 0..=u128::MAX,
            by_hash: BTreeMap::new(),
            count_max: if cfg!(test) { 2 } else { fitting },
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_hash.is_empty()
    }

    /// Only one side has this record.
    pub(super) fn add(&mut self, record: &Record) {
        self.by_hash.extend(
            hash(record).filter(|hash| self.covered.contains(hash)).map(|hash| (hash, Values::default())),
        );
        if self.by_hash.len() > self.count_max
            && let Some((highest, _)) = self.by_hash.pop_last()
        {
            self.covered = *self.covered.start()..=highest.saturating_sub(1);
        }
    }

    /// Both sides have this record.
    pub(super) fn clear(&mut self, record: &Record) {
        if let Some(hash) = hash(record) {
            self.by_hash.remove(&hash);
        }
    }

    /// Fails if the last values of a suspect differ. Returns the table for another walk, if one is needed.
    pub(super) async fn judge(mut self, comparison: &Comparison<'_>, start: u64) -> Result<Option<Self>> {
        let end = comparison.own.end.min(comparison.own.stable).min(comparison.after.stable);
        let floor = self
            .read(comparison.source, start, end)
            .await?
            .max(self.read(comparison.copy, start, end).await?);
        let kept = |value: Option<u64>| value.filter(|offset| *offset >= floor);
        let values = self.by_hash.values().map(|values| (kept(values.source), kept(values.copy)));
        let Some((source, copy)) =
            values.filter(|(source, copy)| source != copy).min_by_key(|(source, copy)| *source.max(copy))
        else {
            let next = self.covered.end().checked_add(1);
            return Ok(next.map(|next| Self { covered: next..=u128::MAX, by_hash: BTreeMap::new(), ..self }));
        };

        let offset = source.max(copy).unwrap_or(start);
        if comparison.is_promoted
            && copy.is_none()
            && sides::compacted_to(comparison.job.mirrors, comparison.log) > comparison.own.end
        {
            return Err(comparison
                .copy
                .unreadable(offset, &"a client may have deleted this key after the promotion"));
        }

        let text = |value: Option<u64>| {
            value.map_or_else(|| "no value".to_owned(), |at| format!("its last value at {at}"))
        };
        Err(JobError::Differs {
            offset,
            what: format!("its key has {} at the source, and {} here", text(source), text(copy)),
        })
    }

    /// Notes the values below `end`, and drops the suspects with a later record. Returns the log start.
    async fn read(&mut self, side: Side<'_>, mut from: u64, end: u64) -> Result<u64> {
        let mut floor = from;
        for _ in 0..ROUNDS {
            if self.is_empty() {
                break;
            }

            let stable = side.bound(Bound::Stable).await?;
            let mut reader = Reader::new(side, Isolation::Committed, from..stable);
            while let Some(read) = reader.next_data().await? {
                for record in reader.records(&read).await? {
                    if record.offset.get() >= end {
                        self.clear(&record);
                    } else if let Some(values) = hash(&record).and_then(|hash| self.by_hash.get_mut(&hash)) {
                        let value = if matches!(side, Side::Local(..)) {
                            &mut values.copy
                        } else {
                            &mut values.source
                        };
                        *value = record.value.is_some().then_some(record.offset.get());
                    }
                }
            }

            from = from.max(stable);
            floor = floor.max(reader.log_start);
        }
        Ok(floor)
    }
}
