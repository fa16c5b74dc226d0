//! The header of a compacted segment does not follow from its frames.

use tidelog_engine::storage::Position;

use super::*;

/// A log whose oldest segments have no batch left, and the first offsets of its segments.
fn compacted_replica() -> (Replica, Vec<u64>) {
    let (disk, state) = written_with(false);
    let replica = Replica::on(disk, &state);
    replica.compact(goal(&replica.reader()), KEYS_MAX, 1 << 20);
    let bases = replica.reader().segment_files().iter().map(|file| file.base.get()).collect();
    (replica, bases)
}

/// Regression: a damaged header was never repaired. Also, a verification skipped header and footer of a
/// segment that followed one without batches.
#[test]
fn any_damaged_byte_of_a_header_and_a_damaged_footer_are_repaired() {
    let (replica, bases) = compacted_replica();
    let whole = replica.files();
    assert!(records(&replica.reader(), 0)[0].0 >= bases[2], "the first read passes two segments");
    let (path, Content(bytes)) = &whole[1];
    let last = u64::try_from(bytes.len()).unwrap() - 1;
    for position in (0..80).chain([last]) {
        replica.disk.flip_bit(path, Position(position), 3).unwrap();
        assert_eq!(replica.reader().verify(Offset::ZERO, u64::MAX).unwrap().bad, [], "byte {position}");
        assert_eq!(replica.files(), whole, "byte {position}");
    }
}

/// Regression: such a header was not reported. The replica must not guess it, and must still serve the records.
#[test]
fn a_header_that_nothing_proves_is_reported_and_left_to_another_replica() {
    let (replica, bases) = compacted_replica();
    let (reader, whole) = (replica.reader(), replica.files());
    let all = records(&reader, 0);
    for position in 56..64 {
        replica.disk.flip_bit(&segment_path(bases[1]), Position(position), 3).unwrap();
    }
    let damaged = replica.files();

    let bad = reader.verify(Offset::ZERO, u64::MAX).unwrap().bad;
    let first = vec![Offset(bases[1])..Offset(bases[1] + 1); 1];
    assert_eq!(bad.into_iter().map(|bad| bad.offsets).collect::<Vec<_>>(), first);
    assert_eq!((reader.file_damage(), reader.damage()), (first, Vec::new()));
    assert_eq!((replica.files(), records(&reader, 0)), (damaged, all));

    let (other, _) = compacted_replica();
    replica.merge(&other, goal(&reader)).unwrap();
    assert_eq!((replica.files(), reader.file_damage()), (whole, Vec::new()));
}
