//! Parses a record batch from an arbitrary client.
//!
//! Corrects the checksum first, so that the input reaches the other checks. If the batch is
//! accepted, its bytes must be unchanged, and stamping may change only the 12 bytes that belong to
//! the node. Batches in a log may break the rules for producers, so readers get every input.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits};
use tidelog_wire::ids::{LeaderEpoch, Offset};
use tidelog_wire::records::{ControlRecord, Records, instead_of_aborted, retain, transaction_end};

fuzz_target!(|input: &[u8]| {
    let mut bytes = input.to_vec();
    if let Some(covered) = bytes.get(21..) {
        let crc = crc32c::crc32c(covered).to_be_bytes();
        bytes[17..21].copy_from_slice(&crc);
    }

    let bytes = Bytes::from(bytes);
    let any = AnyBatch::parse(bytes.clone(), BatchLimits::default());
    if let Ok(any) = &any {
        // Reading returns the records, or an error for the first invalid one. It never exceeds the
        // memory limit or the declared number of records.
        if let Ok(records) = Records::of_at_most(any, 1 << 20) {
            assert!(records.take_while(Result::is_ok).count() <= any.count() as usize);
        }
        if bytes.len() < 1 << 10 {
            drop((transaction_end(any), retain(any, |record| record.offset.get() % 2 == 0)));
        }
        assert!(ControlRecord::of(&bytes).is_none() || any.is_control());
        let instead = instead_of_aborted(any.header());
        assert!(AnyBatch::parse(instead, BatchLimits::default()).is_ok_and(|batch| batch.is_control()));
    }
    if let Ok(batch) = Batch::parse_transactional(bytes.clone(), BatchLimits::default()) {
        assert!(
            batch.producer().is_some() && batch.header().is_transactional() && !batch.header().is_control()
        );
        assert_eq!(any.as_ref(), Ok(batch.as_ref()), "readers accept every batch of a transaction");
    }

    let Ok(batch) = Batch::parse(bytes.clone(), BatchLimits::default()) else { return };
    assert_eq!(any.as_ref(), Ok(batch.as_ref()), "readers accept every batch of a producer");
    assert_eq!(batch.bytes(), &bytes);
    let stamped = batch.stamped_bytes(Offset(7), LeaderEpoch(3));
    let again = Batch::parse(stamped.clone(), BatchLimits::default()).expect("a stamped batch is valid");
    assert_eq!(again.base_offset(), Some(Offset(7)));
    assert_eq!(stamped.slice(16..), bytes.slice(16..));
});
