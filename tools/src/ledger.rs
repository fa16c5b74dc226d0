//! All records that a load has sent, and their outcomes. [`crate::checker`] compares logs with them.
//!
//! Each producer is a *writer* with its own number. It numbers its records from 0, over all
//! partitions. The value of a record contains its number, its writer and the generation of the
//! channel. These determine the rest of the record, so the check can compare all of it.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use tidelog_client::{ClientError, NewRecord, RecordMetadata};
use tidelog_wire::ids::{Generation, LogId, Offset, Partition};

/// Identifies a record: its writer, and its number among the records of that writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// Number of the writer.
    pub writer: u64,
    /// Number of the record, from 0, over all partitions.
    pub number: u64,
}

#[derive(Clone, Copy, Debug)]
struct Writer {
    generation: Generation,
    /// Number of its next record.
    next: u64,
}

/// The sizes of the records.
#[derive(Clone, Copy, Debug, Default)]
pub enum Sizes {
    /// Most records are short, and half of them have a key.
    #[default]
    Mixed,
    /// Values of this many bytes, unless their numbers need more. No keys.
    Fixed(usize),
}

/// All sent records with their outcomes.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    sizes: Sizes,
    writers: BTreeMap<u64, Writer>,
    acknowledged: BTreeMap<LogId, Vec<(Offset, RecordId)>>,
    refused: BTreeSet<RecordId>,
    deleted: BTreeSet<Generation>,
    unknown: u64,
}

impl RecordId {
    /// Parses a value. Returns `None` if the load did not write it.
    pub(crate) fn read(value: &[u8]) -> Option<(Generation, Self)> {
        let mut words = value.split(|byte| *byte == b' ');
        let mut number = || std::str::from_utf8(words.next()?).ok()?.parse().ok();
        Some((Generation(number()?), Self { writer: number()?, number: number()? }))
    }
}

impl Ledger {
    /// An empty ledger.
    #[must_use]
    pub fn new(sizes: Sizes) -> Self {
        Self { sizes, ..Self::default() }
    }

    /// Returns the content of a record for a generation. It is always the same.
    #[must_use]
    pub fn record(&self, RecordId { writer, number }: RecordId, generation: Generation) -> NewRecord {
        let mut rng = Rng::with_seed(Rng::with_seed(writer).u64(..) ^ number);
        let (bytes, has_key) = match self.sizes {
            Sizes::Mixed => {
                let longest = if rng.u8(..100) < 5 { 8 << 10 } else { 400 };
                (rng.usize(..longest), rng.bool())
            }
            Sizes::Fixed(bytes) => (bytes, false),
        };

        let mut value = format!("{generation} {writer} {number} ").into_bytes();
        let bytes = bytes.max(value.len());
        while value.len() < bytes {
            value.extend(rng.u64(..).to_le_bytes());
        }

        value.truncate(bytes);
        let key = has_key.then(|| format!("key-{}", rng.u16(..1000)).into());
        NewRecord { key, ..NewRecord::value(value) }
    }

    /// Returns the number of a new writer.
    pub fn add_writer(&mut self, generation: Generation) -> u64 {
        let writer = self.writers.last_key_value().map_or(0, |(last, _)| last.saturating_add(1));
        self.writers.insert(writer, Writer { generation, next: 0 });
        writer
    }

    /// Returns the next record of a writer. The caller is about to send it.
    pub fn send(&mut self, writer: u64) -> RecordId {
        let number = self.writers.get_mut(&writer).map_or(0, |writer| {
            let number = writer.next;
            writer.next = number.saturating_add(1);
            number
        });
        RecordId { writer, number }
    }

    /// The record is durable at this offset.
    pub fn acknowledged(&mut self, written: RecordId, log: LogId, offset: Offset) {
        self.acknowledged.entry(log).or_default().push((offset, written));
    }

    /// The producer reported that the record is not in the log and never will be.
    pub fn refused(&mut self, written: RecordId) {
        self.refused.insert(written);
    }

    /// Stores the outcome that the producer of `generation` reported for a record.
    pub fn delivered(
        &mut self,
        written: RecordId,
        generation: Generation,
        outcome: &Result<RecordMetadata, ClientError>,
    ) {
        match outcome {
            Ok(RecordMetadata { partition, offset, .. }) => {
                self.acknowledged(written, LogId { generation, partition: Partition(*partition) }, *offset);
            }
            Err(error) if error.may_have_committed() => self.unknown += 1,
            Err(_) => self.refused(written),
        }
    }

    /// The generation was deleted, or its deletion was requested. Its records may be missing.
    pub fn deleted(&mut self, generation: Generation) {
        self.deleted.insert(generation);
    }

    /// Whether [`Self::deleted`] was called for the generation.
    #[must_use]
    pub fn is_deleted(&self, generation: Generation) -> bool {
        self.deleted.contains(&generation)
    }

    /// Returns the acknowledged records of a log, ordered by offset.
    pub(crate) fn acknowledged_in(&self, log: LogId) -> Vec<(Offset, RecordId)> {
        let mut all = self.acknowledged.get(&log).cloned().unwrap_or_default();
        all.sort_unstable();
        all
    }

    /// Returns the end of the acknowledged records in deleted generations of a partition. Only one
    /// channel is deleted, again and again, so these are the earlier generations of its name.
    #[must_use]
    pub fn end_before(&self, log: LogId) -> Offset {
        let is_earlier = |other: &LogId| {
            other.generation < log.generation
                && other.partition == log.partition
                && self.is_deleted(other.generation)
        };
        let earlier = self.acknowledged.iter().filter(|(other, _)| is_earlier(other));
        let last = earlier.flat_map(|(_, records)| records).map(|(offset, _)| *offset).max();
        last.map_or(Offset::ZERO, |last| last.plus(1))
    }

    /// Returns all logs with acknowledged records.
    pub fn logs(&self) -> impl Iterator<Item = LogId> {
        self.acknowledged.keys().copied()
    }

    /// Returns the number of acknowledged records of a log.
    #[must_use]
    pub fn count_in(&self, log: LogId) -> u64 {
        self.acknowledged.get(&log).map_or(0, |all| u64::try_from(all.len()).unwrap_or(u64::MAX))
    }

    /// Returns the number of acknowledged records, of rejected ones, and of those with an unknown
    /// outcome.
    #[must_use]
    pub fn counts(&self) -> (u64, u64, u64) {
        let refused = u64::try_from(self.refused.len()).unwrap_or(u64::MAX);
        (self.logs().map(|log| self.count_in(log)).sum(), refused, self.unknown)
    }

    /// Returns the generation for which a record was sent. `None` if it was never sent.
    pub(crate) fn generation_of(&self, written: RecordId) -> Option<Generation> {
        let writer = self.writers.get(&written.writer)?;
        (written.number < writer.next).then_some(writer.generation)
    }

    pub(crate) fn was_refused(&self, written: RecordId) -> bool {
        self.refused.contains(&written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_contains_its_writer_and_generation() {
        for number in 0..100 {
            let written = RecordId { writer: 7, number };
            let value = Ledger::default().record(written, Generation(3)).value.unwrap();
            assert_eq!(RecordId::read(&value), Some((Generation(3), written)));
        }
        for noise in [&b""[..], b"3 7", b"3 7 x ....", &[0xff, 0x20]] {
            assert_eq!(RecordId::read(noise), None);
        }
    }

    #[test]
    fn a_fixed_size_is_exact_unless_the_numbers_need_more() {
        let written = RecordId { writer: 7, number: 12_345 };
        for (asked, expected) in [(1021, 1021), (11, 11), (8, "3 7 12345 ".len())] {
            let value = Ledger::new(Sizes::Fixed(asked)).record(written, Generation(3)).value.unwrap();
            assert_eq!((value.len(), RecordId::read(&value)), (expected, Some((Generation(3), written))));
        }
    }
}
