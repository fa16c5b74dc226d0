//! Removes single records from a batch, for compaction.
//!
//! The remaining records keep their offsets. All replicas of a log must get the same bytes, so the output of
//! a codec may change only with a new apply version (the version of the rules by which replicas apply
//! entries).

use bytes::{Bytes, BytesMut};

use super::{Record, Records, RetainError, compress};
use crate::batch::{AnyBatch, Codec};

/// Returns `batch` with only those records that `keep` accepts, at the same offsets. `None` if it accepts all
/// of them.
///
/// Everything but the records stays: codec, times, producer, and the offsets that the batch covers. A batch
/// without records has an empty body.
///
/// All replicas of a log must create the same bytes. So the output of a codec may change only with a new apply
/// version. A test compares it with fixed bytes.
///
/// # Errors
/// [`RetainError`]: a record is malformed, or the codec is not compiled in.
pub fn retain(
    batch: &AnyBatch,
    mut keep: impl FnMut(&Record) -> bool,
) -> Result<Option<AnyBatch>, RetainError> {
    let mut records = Records::of(batch)?;
    let mut kept = BytesMut::new();
    let mut count = 0_u32;
    loop {
        let before = records.body.clone();
        let Some(record) = records.next() else { break };
        if keep(&record?) {
            let bytes = before.slice(..before.len().saturating_sub(records.body.len()));
            kept.extend_from_slice(&bytes);
            count += 1;
        }
    }

    if count == batch.count() {
        return Ok(None);
    }

    let body = match batch.codec() {
        Codec::None => kept.freeze(),
        _ if count == 0 => Bytes::new(),
        codec @ (Codec::Gzip | Codec::Snappy | Codec::Lz4 | Codec::Zstd) => {
            compress::compress(codec, &kept)?.into()
        }
    };
    Ok(Some(batch.with_body(count, &body)))
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::batch::{BatchLimits, ProducerStamp};
    use crate::ids::{LeaderEpoch, Offset, ProducerId, TimestampMs};
    use crate::records::{BatchBuilder, BuilderLimits, PushOutcome};

    fn batch(codec: Codec) -> AnyBatch {
        let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
        for number in 0..200_u32 {
            let key = format!("key {}", number % 7);
            let value = format!("value {number} of some length");
            let time = TimestampMs(1_700_000_000_000 + i64::from(number));
            let pushed = builder.push(time, Some(key.as_bytes()), Some(value.as_bytes()), &[(b"h", None)]);
            assert_eq!(pushed, Ok(PushOutcome::Taken));
        }

        let producer = ProducerStamp { id: ProducerId(5), epoch: 1, first_sequence: 70 };
        let bytes = builder.build(Some(producer)).unwrap().stamped_bytes(Offset(1_000), LeaderEpoch(3));
        AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()
    }

    fn offsets(batch: &AnyBatch) -> Vec<u64> {
        Records::of(batch).unwrap().map(|record| record.unwrap().offset.get()).collect()
    }

    #[test]
    fn the_kept_records_stay_where_they_were() {
        for codec in Codec::ALL {
            let all = batch(codec);
            assert_eq!(retain(&all, |_| true), Ok(None));
            let some = retain(&all, |record| record.offset.get() % 50 == 3).unwrap().unwrap();
            assert_eq!(offsets(&some), [1_003, 1_053, 1_103, 1_153]);

            let read_again = AnyBatch::parse(some.bytes().clone(), BatchLimits::CAP);
            assert_eq!(read_again.as_ref(), Ok(&some), "{codec:?}");
            assert_eq!((some.last_offset(), some.codec()), (all.last_offset(), codec));

            let before = all.header();
            let after = some.header();
            assert_eq!((before.producer_id, before.base_sequence), (after.producer_id, after.base_sequence));
            let none = retain(&some, |_| false).unwrap().unwrap();
            assert_eq!((none.count(), none.last_offset(), none.body().len()), (0, all.last_offset(), 0));
            assert_eq!(offsets(&AnyBatch::parse(none.bytes().clone(), BatchLimits::CAP).unwrap()), [0; 0]);
        }
    }

    /// Removing records in one step or in two must lead to the same bytes on all replicas.
    #[test]
    fn the_order_of_removals_does_not_matter() {
        for codec in Codec::ALL {
            let all = batch(codec);
            let at_once = retain(&all, |record| record.offset.get() % 30 == 0).unwrap();
            let first = retain(&all, |record| record.offset.get() % 10 == 0).unwrap().unwrap();
            assert_eq!(retain(&first, |record| record.offset.get() % 30 == 0).unwrap(), at_once);
        }
    }

    /// If this fails after an update of a codec, replicas of different releases would create different
    /// segments. Keep the old version of the codec for old apply versions.
    #[test]
    fn the_codecs_never_change_their_output() {
        let hashes = Codec::ALL.map(|codec| {
            let some = retain(&batch(codec), |record| record.offset.get() % 3 > 0).unwrap().unwrap();
            (codec, xxh3_64(some.bytes()))
        });
        let expected = [
            (Codec::None, 1_437_823_837_392_199_678),
            (Codec::Gzip, 238_519_254_688_998_454),
            (Codec::Snappy, 8_392_421_994_313_654_913),
            (Codec::Lz4, 2_043_403_711_386_920_369),
            (Codec::Zstd, 1_102_390_517_613_857_223),
        ];
        assert_eq!(hashes, expected);
    }

    /// Regression: lz4_flex 1.0.1 writes another header than 0.11, and other blocks after the first one. The test above
    /// has only one block, so it would accept a fix of the header alone. The digests come from lz4_flex 0.11.6 and
    /// zstd 0.13.4.
    #[test]
    fn the_codecs_never_change_their_output_for_several_blocks() {
        let digest = |codec| {
            let compressed = |numbers: u64| {
                let text: String =
                    (0..numbers).map(|number| format!("value {}, ", number.pow(3) % 9_973)).collect();
                compress::compress(codec, text.as_bytes()).unwrap()
            };
            // About 95 and 475 kB.
            xxh3_64(&[compressed(8_000), compressed(40_000)].concat())
        };
        let expected = [
            (Codec::Gzip, 1_421_654_600_195_039_002),
            (Codec::Snappy, 3_181_075_672_464_665_651),
            (Codec::Lz4, 17_727_399_155_885_065_889),
            (Codec::Zstd, 848_928_257_143_794_642),
        ];
        assert_eq!(expected.map(|(codec, _)| (codec, digest(codec))), expected);
    }
}
