//! Decodes the producer table of a log from a checkpoint, and checks new batches against it.
//!
//! If the bytes decode, encoding the result must return the same bytes. With any valid table, a
//! retry must be recognised as a duplicate.
#![no_main]

use libfuzzer_sys::arbitrary::{self, Arbitrary};
use libfuzzer_sys::fuzz_target;
use tidelog_engine::fuzzing::producers;
use tidelog_engine::replica::{PRODUCERS_MAX, ProducerStamp, ProducerTable, SequenceCheck};
use tidelog_wire::ids::{Chain, Offset, ProducerId, TimestampMs};

#[derive(Arbitrary, Debug)]
struct Case<'a> {
    bytes: &'a [u8],
    sends: Vec<(i64, i16, i32, u16, i64)>,
}

fuzz_target!(|case: Case<'_>| {
    let mut table = ProducerTable::new();
    if let Some((decoded, bytes)) = producers(case.bytes) {
        assert_eq!(bytes, case.bytes[..bytes.len()], "the encoding is unique");
        table = decoded;
    }
    for (id, epoch, first_sequence, count, time) in case.sends.into_iter().take(256) {
        let stamp = ProducerStamp {
            id: ProducerId(id),
            epoch,
            first_sequence: first_sequence.max(0),
            count: u32::from(count).max(1),
        };
        if table.check(&stamp) == SequenceCheck::Append {
            table.record(&stamp, Offset(u64::from(count)), Chain(1), TimestampMs(time));
            assert!(matches!(table.check(&stamp), SequenceCheck::Duplicate(_)), "a retry is a duplicate");
        }
        assert!(table.len() <= PRODUCERS_MAX);
    }
});
