//! Verifying a whole log piece by piece finds at once everything that a reader would find one by
//! one.

use tidelog_engine::log::{BadRange, LogReader};
use tidelog_engine::replica::LogConfig;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Failure, Fault, Operation, Recurrence, SimDisk};
use tidelog_wire::ids::Offset;

use crate::world::{
    CONFIG, GROUP, LOG, append, empty_replica, engine, formatted, log_files, make_checkpoint, open,
    read_file, replica_with, segment_path,
};

/// Verifies the log in small pieces. Returns the bad ranges and the number of pieces.
fn verify(reader: &LogReader, bytes_max: u64) -> (Vec<BadRange>, usize) {
    let mut next = Offset(0);
    let mut bad = Vec::new();
    let mut pieces = 0;
    while next < reader.end() {
        let piece = reader.verify(next, bytes_max).unwrap();
        assert!(piece.next > next, "it must make progress after {next}");
        bad.extend(piece.bad);
        next = piece.next;
        pieces += 1;
    }
    (bad, pieces)
}

/// Base offsets of the log's segments.
fn bases(disk: &SimDisk) -> Vec<u64> {
    let files = log_files(disk);
    files.iter().map(|(path, _)| path.file_stem().unwrap().to_str().unwrap().parse().unwrap()).collect()
}

/// One batch is damaged in each of several sealed segments. A reader would find them one after the
/// other.
#[test]
fn all_damage_of_a_log_is_found_and_is_in_the_next_checkpoint() {
    let (disk, engine, writer) = replica_with(4, 1..=120);
    let state = make_checkpoint(&engine, 120, &writer);
    let segments = bases(&disk);
    let harmed: Vec<u64> = segments[..segments.len() - 1].iter().copied().step_by(2).collect();
    assert!(harmed.len() > 2, "{segments:?}");
    for base in &harmed {
        disk.flip_bit(&segment_path(*base), Position(80 + 48 + 70), 2).unwrap();
    }

    let (bad, pieces) = verify(&writer.reader(), 500);
    assert!(pieces > segments.len(), "in pieces: {pieces}");
    // Each batch has two records, and the first batch of each of these segments is damaged.
    let expected: Vec<_> = harmed.iter().map(|base| Offset(*base)..Offset(base + 2)).collect();
    assert_eq!(bad.iter().map(|bad| bad.offsets.clone()).collect::<Vec<_>>(), expected);
    assert!(bad.iter().all(|bad| bad.refused.is_none()));
    assert_eq!(writer.damage(), expected);

    drop(writer);
    let (writer, _) = open(&engine, Some(&state));
    writer.restore_damage(&expected);
    assert_eq!(writer.damage(), expected, "as after a restart");
}

/// A trim made the log forget damage in a segment that it kept.
#[test]
fn damage_before_the_log_start_is_known_until_its_segment_is_removed() {
    let (disk, engine, mut writer) = replica_with(4, 1..=120);
    disk.flip_bit(&segment_path(0), Position(80 + 48 + 70), 2).unwrap();
    let damaged = vec![Offset(0)..Offset(2); 1];
    assert_eq!(engine.suspect_logs().logs(), []);
    verify(&writer.reader(), 500);
    assert_eq!(engine.suspect_logs().logs(), [LOG]);

    writer.set_log_start(Offset(4)).unwrap();
    assert_eq!((writer.damage(), writer.file_damage()), (Vec::new(), damaged.clone()));
    let state = make_checkpoint(&engine, 120, &writer);
    drop(writer);

    let (mut writer, _) = open(&engine, Some(&state));
    writer.restore_damage(&damaged);
    assert_eq!(writer.file_damage(), damaged, "as after a restart");
    writer.set_log_start(Offset(bases(&disk)[1])).unwrap();
    assert_eq!(writer.file_damage(), []);
}

/// Unreadable bytes may become readable again. They are reported but not marked as damaged.
#[test]
fn what_the_disk_refuses_is_named_and_not_called_damaged() {
    let (disk, _engine, writer) = replica_with(5, 1..=20);
    disk.spoil(&segment_path(0), 80 + 48 + 70..80 + 48 + 71).unwrap();
    let (bad, _) = verify(&writer.reader(), 1 << 20);
    assert!(bad.iter().any(|bad| bad.refused.is_some() && bad.offsets.contains(&Offset(0))), "{bad:?}");
    assert_eq!(writer.damage(), []);
}

/// Regression: the footer of a segment was checked only on its first use. Later damage was found
/// only after the next start.
#[test]
fn a_damaged_footer_is_written_again_while_the_log_is_used() {
    let (disk, engine, writer) = replica_with(6, 1..=40);
    make_checkpoint(&engine, 40, &writer);
    let whole = read_file(&disk, &segment_path(0));
    let last = u64::try_from(whole.len()).unwrap() - 1;
    disk.flip_bit(&segment_path(0), Position(last), 1).unwrap();
    assert_eq!(verify(&writer.reader(), 1 << 20).0, []);
    assert!(read_file(&disk, &segment_path(0)) == whole, "the same bytes as before");
}

/// Regression: the archive got a read error for such a segment again and again, and the node learned nothing of it.
#[test]
fn a_sealed_segment_with_a_bad_block_at_an_end_is_noted_for_a_repair() {
    let (disk, engine, writer) = replica_with(6, 1..=40);
    make_checkpoint(&engine, 40, &writer);
    disk.spoil(&segment_path(0), 0..1).unwrap();

    assert!(engine.sealed_segment(LOG, Offset(0)).unwrap().is_none());
    let _may_be_repaired = engine.inspect_again(LOG, Offset(0));

    assert_eq!(writer.reader().refusals().first().map(|range| range.start), Some(Offset(0)));
    assert_eq!(engine.suspect_logs().logs(), [LOG]);
    assert_eq!(writer.damage(), []);
}

/// Regression: a bad block that had only index and footer was never repaired. Each read of the segment's first record
/// ended the refusal, and the footer could not be written over a part of the block.
#[test]
fn an_unreadable_footer_is_written_again_if_all_frames_are_readable() {
    let ends_with_block_of_seal = |entries: u64| {
        let disk = formatted(6);
        let engine = engine(&disk);
        let config = LogConfig { segment_bytes: entries * 200, ..CONFIG };
        let (mut writer, _) = engine.open_log(LOG, config, None).unwrap();
        append(&mut writer, 1..=2 * entries);
        make_checkpoint(&engine, 2 * entries, &writer);

        let whole = read_file(&disk, &segment_path(0));
        // The footer has the position of the index at its byte 48.
        let frames_end = u64::from_le_bytes(whole[whole.len() - 16..][..8].try_into().unwrap());
        let last = u64::try_from(whole.len()).unwrap() - 1;
        (frames_end <= last - last % 4_096).then_some((disk, engine, writer, whole, last))
    };

    let (disk, _engine, writer, whole, last) = (21..400).find_map(ends_with_block_of_seal).unwrap();
    disk.spoil(&segment_path(0), last..last + 1).unwrap();
    assert_eq!(verify(&writer.reader(), 1 << 20).0, []);
    assert!(read_file(&disk, &segment_path(0)) == whole, "the same bytes as before");
}

/// Regression: a verification neither reported nor repaired a damaged header, of a sealed segment or of the
/// active one. The replica could then export no snapshot.
#[test]
fn a_header_that_follows_from_the_frames_is_written_again() {
    let (disk, engine, writer) = replica_with(6, 1..=40);
    make_checkpoint(&engine, 40, &writer);
    let whole = log_files(&disk);
    let damage_all = |positions: std::ops::Range<u64>| {
        for (path, _) in &whole {
            positions.clone().for_each(|position| disk.flip_bit(path, Position(position), 1).unwrap());
        }
    };

    for positions in [25..26, 0..80] {
        damage_all(positions.clone());
        assert_eq!(verify(&writer.reader(), 500).0, []);
        assert_eq!(log_files(&disk), whole, "after a verification");

        damage_all(positions);
        assert!(bases(&disk).into_iter().all(|base| engine.inspect_again(LOG, Offset(base))));
        assert_eq!(log_files(&disk), whole, "after a failed export");
    }
}

/// A disk has lost all writes to one segment, and confirmed them. As long as the page cache has the bytes,
/// every reader gets them. A scrub must find the damage before the cache is gone.
#[test]
fn a_scrub_reads_the_disk_and_not_the_page_cache() {
    let written = |lost: Option<Offset>| {
        let disk = formatted(7);
        if let Some(lost) = lost {
            let fault = Fault::next(Operation::Write, Failure::Lost).on_path(&format!("/{lost:020}.seg"));
            disk.inject(Fault { lasting: Recurrence::Always, ..fault });
        }

        let engine = engine(&disk);
        let (mut writer, _) = open(&engine, None);
        append(&mut writer, 1..=60);
        make_checkpoint(&engine, 60, &writer);
        (engine, writer)
    };

    let segments = written(None).1.reader().segment_files();
    assert!(segments.len() > 3 && segments.iter().all(|segment| segment.bytes > 0), "{segments:?}");
    let (_engine, writer) = written(Some(segments[1].base));
    let reader = writer.reader();
    assert_eq!(verify(&reader, 1 << 20).0, [], "the page cache has them");

    let mut next = Offset(0);
    while next < reader.end() {
        let piece = reader.scrub(next, 500).unwrap();
        let end = reader.segment_end(next);
        assert!(piece.next > next && piece.next <= end, "it stays within the segment, which ends at {end}");
        next = piece.next;
    }
    assert_eq!(writer.damage(), [segments[1].base..segments[1].end]);
}

/// The disk cannot read a sector any more. Another replica has the records, so the node gives its own copy
/// up. An error that has passed costs nothing.
#[test]
fn only_what_the_disk_still_refuses_is_given_up() {
    let (disk, _engine, writer) = replica_with(8, 1..=20);
    let reader = writer.reader();
    assert!(!reader.give_up_unreadable(Offset(0)));
    disk.spoil(&segment_path(0), 80 + 48 + 70..80 + 48 + 71).unwrap();
    assert!(reader.give_up_unreadable(Offset(0)));
    assert!(writer.damage().first().is_some_and(|range| range.contains(&Offset(0))));
}

#[test]
fn damaged_checkpoints_are_found_while_the_node_runs() {
    let (disk, engine, mut writer) = empty_replica(9);
    for index in 1..=3 {
        append(&mut writer, index..=index);
        make_checkpoint(&engine, index, &writer);
    }

    let whole = engine.verify_checkpoints(GROUP).unwrap();
    assert!(whole.bytes > 0 && whole.bad.is_empty(), "{whole:?}");
    let files = disk.files();
    let kept: Vec<_> =
        files.iter().filter(|path| path.extension().is_some_and(|end| end == "ckpt")).collect();
    assert_eq!(kept.len(), 2);

    disk.flip_bit(kept[0], Position(40), 1).unwrap();
    let found = engine.verify_checkpoints(GROUP).unwrap();
    assert_eq!(found.bad.iter().map(|(path, _)| path).collect::<Vec<_>>(), [kept[0]]);
}
