//! Reads records as their encoded bytes, and builds a batch from some of them.
//!
//! A work queue sends single records of a batch to its workers, and should not decode and encode them for
//! that. [`EncodedRecords`] reads only the fields that a work queue needs, and allocates nothing for a
//! record. [`with_records`] puts some of the records behind the header of their batch again, as compaction
//! does, but without compression.

use bytes::Bytes;

use super::verify::{take_record, take_sized};
use super::{Records, RecordsError};
use crate::batch::AnyBatch;
use crate::ids::{Offset, TimestampMs};

/// A record, not decoded. It shares the memory of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedRecord {
    /// Offset in the log.
    pub offset: Offset,
    /// The hash of its key, if it has one.
    pub key_hash: Option<u32>,
    /// The time in its header [`DELIVER_AT`](super::DELIVER_AT), if it has a valid one.
    pub deliver_at: Option<TimestampMs>,
    /// The whole record, with its length.
    pub bytes: Bytes,
}

impl EncodedRecord {
    /// Whether the key and the value of one of its headers are wanted.
    pub fn has_header(&self, is_wanted: impl Fn(&[u8], Option<&[u8]>) -> bool) -> bool {
        let mut rest = take_record(&mut &*self.bytes).map(|fields| fields.headers).unwrap_or_default();
        std::iter::from_fn(|| Some((take_sized(&mut rest)??, take_sized(&mut rest)?)))
            .any(|(key, value)| is_wanted(key, value))
    }
}

/// Iterator over the records of one batch. It ends after an error.
#[derive(Clone, Debug)]
pub struct EncodedRecords(Records);

impl EncodedRecords {
    /// The records of `batch` from the offset `from` on: none if it is a control batch.
    ///
    /// # Errors
    /// As [`Records::of`].
    pub fn of(batch: &AnyBatch, from: Offset) -> Result<Self, RecordsError> {
        let mut records = Records::of(batch)?;
        // A record is at most as many offsets behind its number as the batch has gaps.
        let gaps = (records.delta_last + 1).unsigned_abs().saturating_sub(records.count.into());
        let below = from.get().saturating_sub(records.base_offset).saturating_sub(gaps);
        let mut rest = records.body.as_ref();

        while u64::from(records.next) < below && records.next < records.count {
            let mut after = rest;
            let Some(Some(_)) = take_sized(&mut after) else { break };
            rest = after;
            records.next += 1;
        }

        records.body = records.body.slice(records.body.len() - rest.len()..);
        let mut all = Self(records);
        while all.clone().next().is_some_and(|record| record.is_ok_and(|record| record.offset < from)) {
            all.next();
        }
        Ok(all)
    }

    /// Decompressed size of all records of the batch in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.0.bytes()
    }
}

impl Iterator for EncodedRecords {
    type Item = Result<EncodedRecord, RecordsError>;

    fn next(&mut self) -> Option<Self::Item> {
        let records = &mut self.0;
        if records.failed || records.next >= records.count {
            return None;
        }

        let mut rest = records.body.as_ref();
        let at = records.body_bytes - records.body.len();
        let read = take_record(&mut rest).and_then(|fields| {
            let is_valid = (records.delta_before + 1..=records.delta_last).contains(&fields.offset_delta);
            let offset = records.base_offset.checked_add_signed(fields.offset_delta).filter(|_| is_valid);
            let key_hash = fields.key.map(crate::murmur2::murmur2);
            Ok((fields.offset_delta, offset.ok_or("offset delta")?, key_hash, fields.deliver_at.flatten()))
        });

        let length = records.body.len() - rest.len();
        Some(match read {
            Ok((delta, offset, key_hash, deliver_at)) => {
                records.delta_before = delta;
                records.next += 1;
                Ok(EncodedRecord {
                    offset: Offset(offset),
                    key_hash,
                    deliver_at,
                    bytes: records.body.split_to(length),
                })
            }
            Err(what) => {
                records.failed = true;
                Err(RecordsError::Malformed { record: records.next, at, what })
            }
        })
    }
}

/// Returns `batch` with only these of its records, which must be in order. It covers the same offsets.
#[must_use]
pub fn with_records(batch: &AnyBatch, records: &[&[u8]]) -> AnyBatch {
    batch.without_records().with_body(u32::try_from(records.len()).unwrap_or(u32::MAX), &records.concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchLimits, Codec};
    use crate::ids::LeaderEpoch;
    use crate::records::{BatchBuilder, BuilderLimits, DELIVER_AT, PushOutcome, retain};

    fn batch(codec: Codec) -> AnyBatch {
        let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
        for number in 0..20 {
            let time = number.to_string();
            let headers = [(DELIVER_AT.as_bytes(), Some(time.as_bytes()))];
            let pushed = builder.push(TimestampMs(number), Some(b"key"), Some(time.as_bytes()), &headers);
            assert_eq!(pushed.unwrap(), PushOutcome::Taken);
        }

        let bytes = builder.build(None).unwrap().stamped_bytes(Offset(100), LeaderEpoch(3));
        AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()
    }

    #[test]
    fn a_part_of_a_batch_has_the_same_records_also_after_compaction() {
        for codec in Codec::ALL {
            let all = batch(codec);
            let compacted = retain(&all, |record| record.offset.get() % 3 == 0).unwrap().unwrap();
            for (whole, from) in [&all, &compacted]
                .into_iter()
                .flat_map(|whole| (99..122).map(move |from| (whole, Offset(from))))
            {
                let found: Vec<_> = EncodedRecords::of(whole, from).unwrap().map(Result::unwrap).collect();
                assert!(found.iter().all(
                    |record| record.deliver_at.unwrap().get().unsigned_abs() + 100 == record.offset.get()
                ));

                let part =
                    with_records(whole, &found.iter().map(|record| &*record.bytes).collect::<Vec<_>>());
                let part = AnyBatch::parse(part.bytes().clone(), BatchLimits::CAP).unwrap();
                let records = |batch| Records::of(batch).unwrap().map(Result::unwrap);
                assert!(
                    records(&part).eq(records(whole).filter(|record| record.offset >= from)),
                    "{codec:?} {from}"
                );
            }
        }
    }
}
