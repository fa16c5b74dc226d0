use proptest::prelude::*;

use super::*;

fn decoded(bytes: &[u8]) -> Result<ProducerTable, MalformedField> {
    FieldReader::new(bytes).get("producers")
}

fn stamp(epoch: i16, first_sequence: i32, count: u32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(7), epoch, first_sequence, count }
}

/// Checks a batch and records it if it is new, as apply does.
fn offer(table: &mut ProducerTable, stamp: ProducerStamp, end: &mut u64) -> SequenceCheck {
    let verdict = table.check(&stamp);
    if verdict == SequenceCheck::Append {
        table.record(&stamp, Offset(*end), Chain(*end), TimestampMs(1));
        *end += u64::from(stamp.count);
    }
    verdict
}

/// A retry of any of the last five batches returns the old offsets. A retry of the sixth is too
/// old.
#[test]
fn retries_within_the_window_are_duplicates() {
    let mut table = ProducerTable::new();
    let mut end = 0;
    for batch in 0..6 {
        assert_eq!(offer(&mut table, stamp(0, batch * 10, 10), &mut end), SequenceCheck::Append);
    }

    for batch in 1..6 {
        let SequenceCheck::Duplicate(kept) = table.check(&stamp(0, batch * 10, 10)) else {
            panic!("not a duplicate")
        };
        assert_eq!(kept.base_offset, Offset(u64::try_from(batch).unwrap() * 10));
        assert_eq!(kept.last_offset, Offset(u64::try_from(batch).unwrap() * 10 + 9));
    }

    assert_eq!(table.check(&stamp(0, 0, 10)), SequenceCheck::OutOfOrder { expected: 60 });
    assert_eq!(
        table.check(&stamp(0, 10, 9)),
        SequenceCheck::OutOfOrder { expected: 60 },
        "another batch, same start"
    );
}

/// With five batches in flight, a failed batch also makes the following ones fail.
#[test]
fn a_gap_is_out_of_order() {
    let mut table = ProducerTable::new();
    let mut end = 0;
    offer(&mut table, stamp(0, 0, 1), &mut end);
    assert_eq!(offer(&mut table, stamp(0, 2, 1), &mut end), SequenceCheck::OutOfOrder { expected: 1 });
    assert_eq!(offer(&mut table, stamp(0, 1, 1), &mut end), SequenceCheck::Append);
}

#[test]
fn an_old_epoch_is_fenced_and_a_new_one_begins_at_zero() {
    let mut table = ProducerTable::new();
    let mut end = 0;
    offer(&mut table, stamp(3, 0, 101), &mut end);
    assert_eq!(offer(&mut table, stamp(2, 101, 1), &mut end), SequenceCheck::Fenced { current: 3 });
    assert_eq!(offer(&mut table, stamp(4, 101, 1), &mut end), SequenceCheck::OutOfOrder { expected: 0 });
    assert_eq!(offer(&mut table, stamp(4, 0, 1), &mut end), SequenceCheck::Append);
    assert_eq!(
        offer(&mut table, stamp(4, 100, 1), &mut end),
        SequenceCheck::OutOfOrder { expected: 1 },
        "window reset"
    );
}

#[test]
fn sequences_go_round() {
    let mut table = ProducerTable::new();
    let mut end = 0;
    offer(&mut table, stamp(0, 0, (1 << 31) - 2), &mut end);
    assert_eq!(offer(&mut table, stamp(0, i32::MAX - 1, 4), &mut end), SequenceCheck::Append);
    assert_eq!(stamp(0, i32::MAX - 1, 4).last_sequence(), 1);
    assert_eq!(offer(&mut table, stamp(0, 2, 1), &mut end), SequenceCheck::Append);
}

/// Story: a node refused the first batch of a producer, and the log accepted its second one.
#[test]
fn an_unknown_producer_begins_at_zero() {
    let mut table = ProducerTable::new();
    let mut end = 0;
    assert_eq!(offer(&mut table, stamp(0, 1, 1), &mut end), SequenceCheck::Unknown);
    assert!(!table.may_have_forgotten(ProducerId(7)));
    assert_eq!(offer(&mut table, stamp(0, 0, 1), &mut end), SequenceCheck::Append);
    assert_eq!(offer(&mut table, stamp(0, 1, 1), &mut end), SequenceCheck::Append);
}

#[test]
fn a_silent_producer_expires_and_counts_as_forgotten() {
    let mut table = ProducerTable::new();
    table.record(&stamp(0, 0, 1), Offset(0), Chain(1), TimestampMs(10));
    assert_eq!(table.expire(TimestampMs(10)), 0);
    assert_eq!(table.expire(TimestampMs(11)), 1);
    assert_eq!(table.check(&stamp(0, 55, 1)), SequenceCheck::Unknown);
    assert!(table.may_have_forgotten(ProducerId(7)) && !table.may_have_forgotten(ProducerId(8)));
}

#[test]
fn the_producer_silent_longest_is_evicted() {
    let mut table = ProducerTable::new();
    for id in 0..=i64::try_from(PRODUCERS_MAX).unwrap() {
        let stamp = ProducerStamp { id: ProducerId(id), epoch: 0, first_sequence: 0, count: 1 };
        table.record(&stamp, Offset(0), Chain(0), TimestampMs(1_000 - (id % 7)));
    }

    assert_eq!(table.len(), PRODUCERS_MAX);
    assert_eq!(
        table.check(&ProducerStamp { id: ProducerId(6), epoch: 0, first_sequence: 9, count: 1 }),
        SequenceCheck::Unknown
    );
    assert!(table.may_have_forgotten(ProducerId(6)) && !table.may_have_forgotten(ProducerId(7)));
}

#[test]
fn a_producer_that_writes_again_is_no_longer_the_most_silent_one() {
    let mut table = ProducerTable::new();
    for (id, epoch, time) in [(1, 0, 10), (2, 0, 20), (3, 0, 30), (1, 0, 40), (2, 1, 50)] {
        let stamp = ProducerStamp { id: ProducerId(id), epoch, first_sequence: 0, count: 1 };
        table.record(&stamp, Offset(0), Chain(0), TimestampMs(time));
    }
    assert_eq!(table.oldest(), Some(TimestampMs(30)));
    assert_eq!(table.most_silent(|id| id == ProducerId(3)), Some(ProducerId(1)));
    assert_eq!(table.expire(TimestampMs(45)), 2);
    assert_eq!(table.last_batches().map(|(id, ..)| id.get()).collect::<Vec<_>>(), [2]);
}

proptest! {
    /// Whatever the client retries, each batch gets offsets only once, and every retry returns the
    /// same ones.
    #[test]
    fn no_batch_is_appended_twice(sends in prop::collection::vec((0_usize..20, 1_u32..4), 1..60)) {
        let mut table = ProducerTable::new();
        let mut end = 0;
        let mut first_sequences = vec![0_i32];
        let mut counts: Vec<u32> = Vec::new();
        let mut answers: Vec<Offset> = Vec::new();
        for (back, count) in sends {
            let number = answers.len().saturating_sub(back);
            if number == answers.len() {
                counts.push(count);
                let sent = stamp(0, first_sequences[number], count);
                let base = Offset(end);
                prop_assert_eq!(offer(&mut table, sent, &mut end), SequenceCheck::Append);
                answers.push(base);
                first_sequences.push(first_sequences[number] + i32::try_from(count).unwrap());
            } else {
                let before = end;
                match offer(&mut table, stamp(0, first_sequences[number], counts[number]), &mut end) {
                    SequenceCheck::Duplicate(kept) => prop_assert_eq!(kept.base_offset, answers[number]),
                    SequenceCheck::OutOfOrder { .. } => prop_assert!(answers.len() - number > BATCHES_KEPT),
                    other @ (SequenceCheck::Append | SequenceCheck::Unknown | SequenceCheck::Fenced { .. }) => prop_assert!(false, "{other:?}"),
                }
                prop_assert_eq!(end, before);
            }
        }
    }

    /// An encoded table decodes to the same table. Truncated bytes are rejected.
    #[test]
    fn a_table_survives_its_bytes(batches in prop::collection::vec((0_i64..9, 0_i16..3, 1_u32..5, 0_i64..99), 0..40)) {
        let mut table = ProducerTable::new();
        for (id, epoch, count, time) in batches {
            let stamp = ProducerStamp { id: ProducerId(id), epoch, first_sequence: 0, count };
            table.record(&stamp, Offset(5), Chain(6), TimestampMs(time));
        }

        let mut out = FieldWriter::new();
        out.put(&table);
        let bytes = out.into_bytes();
        prop_assert_eq!(decoded(&bytes), Ok(table));
        prop_assert!(decoded(&bytes[..bytes.len() - 1]).is_err());
    }
}

/// Regression: a table with a duplicate producer or in another order was accepted, so encoding it
/// again gave other bytes. Each table has exactly one encoding.
#[test]
fn producers_that_do_not_rise_are_refused() {
    let of = |ids: &[i64]| {
        let mut out = FieldWriter::new();
        // Each has epoch 0 and one batch of 40 zeros.
        out.each(ids.iter(), ids.len(), |out, id| {
            out.put(id).bytes(&[0, 0, 1, 0]).bytes(&[0; 40]);
        });
        out.put(&None::<ProducerId>);
        decoded(&out.into_bytes())
    };

    let refused = Err(MalformedField { field: "producers", problem: "not in ascending order" });
    assert!(of(&[3, 4]).is_ok());
    assert_eq!(of(&[4, 4]), refused);
    assert_eq!(of(&[4, 3]), refused);
}
