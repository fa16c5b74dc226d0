//! What the producers have sent, and what they were told. The timestamp of each record is its number in the ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_sim::chance::Chance;
use tidelog_sim::keys::MARKER;
use tidelog_wire::batch::{AnyBatch, Batch, Codec, ProducerStamp};
use tidelog_wire::ids::TimestampMs;
use tidelog_wire::records::{BatchBuilder, BuilderLimits, Record};

use crate::Place;
use crate::contents::Contents;

/// The timestamp of the first record.
const FIRST_MS: i64 = 1_700_000_000_000;
/// So many records in a row choose from the same few keys. Then a deleted key stays deleted.
const RECORDS_PER_KEY: i64 = 25;

/// How far a transaction has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// Nobody has asked for its commit.
    NotCommitted,
    Unknown,
    Committed,
}

/// One record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentRecord {
    pub(crate) place: Place,
    pub(crate) fate: Fate,
    pub(crate) acknowledged: Option<Acknowledgement>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) offset: u64,
    /// When the producer got it, or later if Kafka has [hidden](Ledger::reveal) the record.
    pub(crate) time: TimestampMs,
}

/// All records of a run, by their timestamps.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) sent: BTreeMap<i64, SentRecord>,
}

/// A batch that no producer of a run has sent.
pub(crate) fn foreign_batch(records: u32) -> Option<AnyBatch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    for _ in 0..records {
        let _taken = builder.push(TimestampMs(1), Some(b"foreign"), Some(b"foreign"), &[]).ok()?;
    }
    builder.build(None).ok().map(AnyBatch::from)
}

impl Ledger {
    /// A new batch, and the timestamps of its records. Some of them are tombstones.
    pub(crate) fn batch(
        &mut self,
        place: Place,
        producer: ProducerStamp,
        fate: Fate,
        records_max: u64,
        chance: &mut Chance,
    ) -> Option<(Batch, Range<i64>)> {
        let first = self.sent.keys().next_back().map_or(FIRST_MS, |last| last + 1);
        let times = first..first + chance.between(1, records_max).cast_signed();
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        for time in times.clone() {
            let key = ((time - FIRST_MS) / RECORDS_PER_KEY + chance.below(4).cast_signed()).to_string();
            let value = (!chance.one_in(3)).then(|| format!("{}{:92}", MARKER.escape_ascii(), chance.draw()));
            let _taken = builder
                .push(TimestampMs(time), Some(key.as_bytes()), value.as_deref().map(str::as_bytes), &[])
                .ok()?;
            self.sent.insert(time, SentRecord { place, fate, acknowledged: None });
        }
        Some((builder.build(Some(producer)).ok()?, times))
    }

    pub(crate) fn acknowledge(&mut self, times: Range<i64>, first: Acknowledgement) {
        for (offset, (_, sent)) in (first.offset..).zip(self.sent.range_mut(times)) {
            sent.acknowledged = Some(Acknowledgement { offset, ..first });
        }
    }

    /// Kafka has hidden the records of `place` from the offset `from` on, and serves them since `time`. A mirror cannot know
    /// of them earlier, also if its source fails right afterwards.
    pub(crate) fn reveal(&mut self, place: Place, from: u64, time: TimestampMs) {
        let of_place = self.sent.values_mut().filter(|sent| sent.place == place);
        for hidden in of_place.filter_map(|sent| sent.acknowledged.as_mut()).filter(|at| at.offset >= from) {
            hidden.time = hidden.time.max(time);
        }
    }

    pub(crate) fn decide(&mut self, batches: &[Range<i64>], fate: Fate) {
        for times in batches {
            self.sent.range_mut(times.clone()).for_each(|(_, sent)| sent.fate = fate);
        }
    }

    /// The offset after the newest acknowledged record of a partition.
    pub(crate) fn end(&self, place: Place) -> u64 {
        let newest =
            self.sent.values().rev().filter(|sent| sent.place == place).find_map(|sent| sent.acknowledged);
        newest.map_or(0, |newest| newest.offset + 1)
    }

    /// Checks a record that a reader of committed records has got.
    pub(crate) fn check_read(&self, place: Place, record: &Record) {
        let sent = self.sent.get(&record.timestamp.get());
        let offset = record.offset.get();
        let fits =
            |sent: &SentRecord| sent.place == place && sent.acknowledged.is_none_or(|at| at.offset == offset);
        assert!(
            sent.is_some_and(fits),
            "each offset has the source's record or none: {place:?} at {offset} has {sent:?}"
        );
        assert!(
            sent.is_some_and(|sent| sent.fate != Fate::NotCommitted),
            "no aborted record is served as committed: {place:?} at {offset}"
        );
    }

    /// Checks what holds for each log, also for a copy that is behind or halted.
    pub(crate) fn check_records(&self, place: Place, log: &Contents) {
        let mut seen = BTreeSet::new();
        for (offset, record) in &log.records {
            assert!(
                seen.insert(record.timestamp),
                "a retry is stored once: {place:?} repeats a record at {offset}"
            );
        }
        log.committed
            .iter()
            .filter_map(|offset| log.records.get(offset))
            .for_each(|record| self.check_read(place, record));
    }

    /// Checks that a log without compaction has all acknowledged records from its start on.
    pub(crate) fn check_complete(&self, place: Place, log: &Contents) {
        for (time, sent) in self.sent.iter().filter(|(_, sent)| sent.place == place) {
            let Some(Acknowledgement { offset, .. }) = sent.acknowledged.filter(|at| at.offset >= log.start)
            else {
                continue;
            };
            let is_there = log.records.get(&offset).is_some_and(|record| record.timestamp.get() == *time);
            let is_hidden =
                sent.fate == Fate::Committed && offset < log.stable && !log.committed.contains(&offset);
            assert!(
                is_there && !is_hidden,
                "only the stated records are lost: {sent:?} is there: {is_there}, hidden: {is_hidden}"
            );
        }
    }
}
