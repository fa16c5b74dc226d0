//! A replica cannot read its active segment during a recovery, and then the error passes.

use tidelog_engine::log::{BatchPlace, LogError};
use tidelog_engine::storage::sim_disk::{Call, Failure, Fault, Operation};
use tidelog_wire::fields::{FieldReader, FieldWriter};
use tidelog_wire::ids::Offset;

use crate::recovery_rows::{bases, crashed, read_around, refuse, reopen};
use crate::world::{CONFIG, LOG, append, engine, log_files, make_checkpoint, segment_path, verify_segment};

/// Regression: recovery tested the block with a write. That destroyed the first frame above the checkpoint, and all others were cut.
#[test]
fn read_errors_at_the_checkpointed_end_change_no_later_frame() {
    for errors in 1..=3 {
        let (disk, state) = crashed(3, 8);
        let before = log_files(&disk);
        let path = segment_path(0);
        let rehearsal = disk.fork();
        rehearsal.note_calls();
        drop(reopen(&rehearsal, &state));

        let is_read = |call: &Call| call.operation == Operation::Read && call.path == path;
        let is_last_byte = |call: Call| call.position.get() + 1 == state.active_position.get();
        let reads_before = rehearsal.calls().into_iter().filter(is_read).position(is_last_byte).unwrap();
        for _ in 0..errors {
            let fault = Fault::next(Operation::Read, Failure::Io).on_path(path.to_str().unwrap());
            disk.inject(Fault { after: u32::try_from(reads_before).unwrap(), ..fault });
        }

        let log = reopen(&disk, &state);

        assert_eq!(log_files(&disk), before, "{errors} errors");
        assert_eq!(log.recovery.kept_frames, if errors < 3 { 5 } else { 0 });
    }
}

/// Regression: the old file kept the frames that the raft log restored in a new one. It never got a fitting footer and was not
/// marked, so the replica could export and archive nothing. If it had a footer, the new file could go to quarantine.
#[test]
fn a_segment_that_was_left_unread_is_sealed_where_the_next_one_begins() {
    let in_first_segment = bases(&crashed(3, 40).0)[1] / 2;
    // The old file has no footer; it has one that ends in the new file; it has one that ends with the log.
    for (written, restored) in [(8, 8), (40, 40), (40, in_first_segment)] {
        let (disk, state) = crashed(3, written);
        refuse(&disk, Operation::Open, segment_path(0).to_str().unwrap());
        let mut log = reopen(&disk, &state);
        disk.clear_faults();
        append(&mut log.writer, 4..=restored);
        let state = make_checkpoint(&log.engine, restored, &log.writer);

        let files = log.engine.segment_files(LOG, &state).unwrap();

        assert_eq!((files[0].end, files[1].base), (Offset(6), Offset(6)), "{written}, {restored}");
        for file in &files {
            verify_segment(&log.engine, &segment_path(file.base.get()), file).unwrap();
        }

        let (offsets, errors) = read_around(&log.writer.reader());
        assert_eq!((offsets.len(), errors.len()), (usize::try_from(2 * restored).unwrap(), 0));
    }
}

/// Regression: the raft log only referred to a frame above the checkpoint. Recovery left its unreadable file and went on in
/// a new one, so the seal of the old file would have cut that frame.
#[test]
fn a_segment_with_a_pinned_frame_is_not_left_unread() {
    let (disk, state) = crashed(3, 8);
    let before = log_files(&disk);
    let mut reference = FieldWriter::new();
    let frame_bytes = 100_u32;
    reference.put(&LOG).put(&state.active_base).put(&state.active_position.get()).put(&frame_bytes);

    let place: BatchPlace = FieldReader::new(reference.as_slice()).get("place").unwrap();
    let engine = engine(&disk);
    let _pin = engine.pin_frames(&[place]);
    refuse(&disk, Operation::Open, segment_path(0).to_str().unwrap());

    let opened = engine.open_log(LOG, CONFIG, Some(&state));

    assert!(matches!(opened, Err(LogError::FramesNeeded { .. })), "{:?}", opened.err());
    disk.clear_faults();
    let (_, recovery) = engine.open_log(LOG, CONFIG, Some(&state)).unwrap();
    assert_eq!(recovery.kept_frames, 5);
    assert_eq!(log_files(&disk), before);
}
