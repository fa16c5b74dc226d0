//! The header of a compacted segment does not follow from its frames.

use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::Chain;

use super::*;
use crate::world::empty_replica;
use crate::world::entry;

/// A log whose oldest segments have no batch left, and the first offsets of its segments.
fn compacted_replica() -> (Replica, Vec<u64>) {
    let (disk, state) = written_with(false);
    let replica = Replica::on(disk, &state);
    replica.compact(goal(&replica.reader()), KEYS_MAX, 1 << 20);
    let bases = replica.reader().segment_files().iter().map(|file| file.base.get()).collect();
    (replica, bases)
}

/// A restored copy of a compacted log. Its frames count as compacted, but its headers have no digest.
fn restored_copy() -> (SimDisk, LogState) {
    let (disk, engine, mut writer) = empty_replica(1);
    for index in 1..=LAST {
        let (batch, stamp) = entry(index);
        writer.append(&batch, AppendStamp { chain: Some(Chain(mixed(index))), ..stamp }).unwrap();
    }
    make_checkpoint(&engine, LAST - 1, &writer);
    let state = make_checkpoint(&engine, LAST, &writer);
    (disk, state)
}

/// Damages more bytes of a header than its checksum can correct.
fn damage_header(disk: &SimDisk, base: u64) {
    for position in 56..64 {
        disk.flip_bit(&segment_path(base), Position(position), 3).unwrap();
    }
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
/// Also, each failed export examined it again, and a merge gave up if it was the valid header of another segment.
#[test]
fn a_header_that_nothing_proves_is_reported_and_left_to_another_replica() {
    for is_misdirected in [false, true] {
        let (replica, bases) = compacted_replica();
        let reader = replica.reader();
        let whole = replica.files();
        let all = records(&reader, 0);
        if is_misdirected {
            let file = replica.disk.storage().open(&segment_path(bases[1]), OpenMode::ReadWrite).unwrap();
            let (_, Content(next)) = &whole[2];
            file.write_at(Position::ZERO, &[&next[..80]]).unwrap();
        } else {
            damage_header(&replica.disk, bases[1]);
        }

        let damaged = replica.files();

        let bad = reader.verify(Offset::ZERO, u64::MAX).unwrap().bad;
        let first = vec![Offset(bases[1])..Offset(bases[1] + 1); 1];
        assert_eq!(bad.into_iter().map(|bad| bad.offsets).collect::<Vec<_>>(), first);
        assert_eq!((reader.file_damage(), reader.damage()), (first, Vec::new()));
        assert_eq!(replica.engine.suspect_logs().logs(), [LOG]);
        assert_eq!((replica.files(), records(&reader, 0)), (damaged, all));

        replica.disk.note_calls();
        assert!(!replica.engine.inspect_again(LOG, Offset(bases[1])));
        assert!(replica.disk.calls().is_empty(), "a failed export does not examine it again");

        let (other, _) = compacted_replica();
        replica.merge(&other, goal(&reader)).unwrap();
        assert_eq!((replica.files(), reader.file_damage()), (whole, Vec::new()));
    }
}

/// Regression: without its own header, a merge gave the segment a digest that the other replicas lack.
#[test]
fn a_merge_gives_a_restored_copy_no_digest() {
    let (disk, state) = restored_copy();
    let other = Replica::on(disk.fork(), &state);
    let goal = goal(&other.reader());
    let base = other.reader().segment_files()[1].base;

    // The merge takes the other frames with the first goal, and its own ones with the second.
    for tombstones in [Offset::ZERO, goal.tombstones] {
        let replica = Replica::on(disk.fork(), &state);
        damage_header(&replica.disk, base.get());
        assert_eq!(replica.reader().verify(Offset::ZERO, u64::MAX).unwrap().bad.len(), 1);
        replica.merge(&other, CompactionGoal { tombstones, ..goal }).unwrap();
        assert_eq!(replica.files(), other.files(), "tombstones below {tombstones}");
    }
}

/// Regression: a restart forgot the damaged header of the active segment, because all its records were readable.
#[test]
fn a_damaged_header_of_the_active_segment_is_known_after_a_restart() {
    let (disk, state) = restored_copy();
    damage_header(&disk, state.active_base.get());
    let replica = Replica::on(disk.fork(), &state);
    replica.reader().verify(Offset::ZERO, u64::MAX).unwrap();
    let marked = replica.writer.file_damage();
    assert_eq!(marked, vec![state.active_base..state.active_base.plus(1); 1]);

    let restarted = Replica::on(disk, &state);
    restarted.writer.restore_damage(&marked);
    assert_eq!((restarted.writer.file_damage(), restarted.writer.damage()), (marked, Vec::new()));
}
