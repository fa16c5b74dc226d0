use tidelog_engine::log::recovery::table::{Observation, RecoveryAction};
use tidelog_engine::log::{Limit, LogError, OldSegments, ReadError};
use tidelog_engine::replica::{LogState, ProducerStamp, SequenceCheck};
use tidelog_engine::segment::parse_file_name;
use tidelog_engine::storage::sim_disk::{Crash, Operation, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_testkit::sized;
use tidelog_wire::batch::{Codec, ProducerStamp as Claim};
use tidelog_wire::ids::{LeaderEpoch, Offset, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome};

use crate::world::{
    CONFIG, Content, LOG, append, batch, engine, entry, formatted, found_late, log_files, make_checkpoint,
    open, read_all, replica_with, segment_path,
};

/// A log with entries 1..=`last` and a checkpoint at `at`, after a crash.
fn crashed(at: u64, last: u64, crash: Crash) -> (SimDisk, LogState) {
    let (disk, engine, mut writer) = replica_with(1, 1..=at);
    let state = make_checkpoint(&engine, at, &writer);
    append(&mut writer, at + 1..=last);
    disk.crash(crash);
    (disk, state)
}

/// The files of a log with entries 1..=`last` that never crashed.
fn undisturbed(last: u64) -> Vec<(std::path::PathBuf, Content)> {
    let (disk, _engine, _writer) = replica_with(1, 1..=last);
    log_files(&disk)
}

/// Frames above the checkpoint are compared and not written again.
#[test]
fn replay_compares_valid_frames_and_writes_only_what_is_missing() {
    let (disk, state) = crashed(30, 60, Crash::ProcessOnly);
    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    assert_eq!(recovery.kept_frames, 30);
    assert_eq!(writer.reader().end(), state.end, "not applied again yet");
    assert_eq!(writer.replay_pending(), 30);

    append(&mut writer, 31..=60);
    assert_eq!(writer.replay_pending(), 0);
    append(&mut writer, 61..=70);
    assert_eq!(log_files(&disk), undisturbed(70));
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 70);
}

/// Whatever a power cut leaves of the frames above the checkpoint, applying the entries again gives
/// the same bytes.
#[test]
fn after_any_power_cut_replay_ends_in_the_same_bytes() {
    let expected = undisturbed(60);
    for seed in 0..sized(40, 300) {
        let (disk, state) = crashed(seed % 40, 60 - seed % 7, Crash::PowerCut { seed });
        let engine = engine(&disk);
        let (mut writer, recovery) = open(&engine, (seed % 40 > 0).then_some(&state));
        assert_eq!(recovery.damage, [], "seed {seed}");
        append(&mut writer, seed % 40 + 1..=60);
        writer.sync_target().run().unwrap();
        assert_eq!(log_files(&disk), expected, "seed {seed}");
        assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 60);
    }
}

/// Regression: the first append to a log synced three directories, and all groups of the node waited for that. Now the
/// checkpoint syncs them, or the recovery if the process is killed before.
#[test]
fn the_directory_of_a_new_log_is_synced_before_its_checkpoint_and_not_by_its_first_append() {
    for is_killed in [false, true] {
        let disk = formatted(1);
        let mut running = engine(&disk);
        let (mut writer, _) = open(&running, None);
        disk.note_calls();
        append(&mut writer, 1..=3);
        assert!(disk.calls().iter().all(|call| call.operation != Operation::SyncDir));

        if is_killed {
            disk.crash(Crash::ProcessOnly);
            running = engine(&disk);
            (writer, _) = open(&running, None);
            append(&mut writer, 1..=3);
        }

        let state = make_checkpoint(&running, 3, &writer);
        disk.crash(Crash::LoseUnsynced);
        let (writer, recovery) = open(&engine(&disk), Some(&state));
        assert!(recovery.is_clean(), "killed: {is_killed}");
        assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 3);
    }
}

/// If entries differ from the frames on disk, the entries win. The frames are moved to quarantine.
#[test]
fn frames_that_differ_from_the_entries_are_quarantined() {
    let (disk, state) = crashed(5, 40, Crash::ProcessOnly);
    let engine = engine(&disk);
    let (mut writer, _) = open(&engine, Some(&state));
    append(&mut writer, 6..=6);

    let (_, stamp) = entry(7);
    writer.append(&batch(99, 3, 10), stamp).unwrap();
    assert_eq!(writer.replay_pending(), 0);
    append(&mut writer, 8..=40);
    let read = read_all(&writer.reader(), Offset(0)).unwrap();
    assert_eq!(read.len(), 40);
    assert!(disk.files().iter().any(|path| path.starts_with("/data/quarantine")));
}

/// A flipped bit above the checkpoint is a torn tail: it is copied to quarantine, cut and written
/// again.
#[test]
fn broken_bytes_above_the_checkpoint_are_cut_with_a_copy() {
    let (disk, state) = crashed(3, 8, Crash::ProcessOnly);
    let broken = Position(state.active_position.get() + 400);
    disk.flip_bit(&segment_path(0), broken, 1).unwrap();

    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    assert_eq!(recovery.kept_frames, 1);
    assert!(recovery.cut_bytes > 0);
    assert!(
        recovery
            .findings
            .iter()
            .any(|one| one.seen == Observation::Broken && one.verdict == RecoveryAction::TornTail)
    );
    append(&mut writer, 4..=8);
    assert_eq!(log_files(&disk), undisturbed(8));
}

/// A flipped bit below the checkpoint affects only its batch, and only when it is read.
#[test]
fn damage_below_the_checkpoint_costs_exactly_its_batch() {
    let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
    disk.flip_bit(&segment_path(0), Position(80 + 48 + 150), 4).unwrap();
    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    assert!(recovery.is_clean(), "nothing below the checkpoint is read at start");

    let reader = writer.reader();
    let damaged = |at| match reader.read(at, 1_000) {
        Err(ReadError::Damaged { range, .. }) => range,
        other => panic!("{other:?}"),
    };
    assert_eq!(damaged(Offset(1)), Offset(0)..Offset(2));
    assert_eq!(read_all(&reader, Offset(2)).unwrap().len(), 59);

    append(&mut writer, 61..=70);
    assert_eq!(read_all(&reader, Offset(2)).unwrap().len(), 69, "the log stays open");
    assert_eq!(writer.damage(), [Offset(0)..Offset(2)]);
}

/// An invalid frame header hides the position of the next frame, which a search finds.
#[test]
fn a_broken_frame_header_costs_exactly_its_batch() {
    let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
    let frame = 48 + u64::try_from(entry(1).0.bytes().len()).unwrap();
    disk.flip_bit(&segment_path(0), Position(80 + frame * 2 + 5), 4).unwrap();

    let engine = engine(&disk);
    let (writer, _) = open(&engine, Some(&state));
    match writer.reader().read(Offset(4), 1_000) {
        Err(ReadError::Damaged { range, .. }) => assert_eq!(range, Offset(4)..Offset(6)),
        other => panic!("{other:?}"),
    }
    assert_eq!(read_all(&writer.reader(), Offset(6)).unwrap().len(), 57);
}

/// A missing footer is rewritten from the frames, with the same bytes.
#[test]
fn a_missing_footer_below_the_checkpoint_is_sealed_again() {
    let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
    let before = log_files(&disk);
    let len = u64::try_from(before[0].1.0.len()).unwrap();
    disk.flip_bit(&before[0].0, Position(len - 10), 0).unwrap();

    let engine = engine(&disk);
    let (writer, recovery) = open(&engine, Some(&state));
    assert!(recovery.is_clean(), "nothing below the checkpoint is read at start");
    assert_eq!(writer.reader().read(Offset(0), 10).unwrap().batches.len(), 1);

    let recovery = found_late(&engine);
    assert!(
        recovery
            .findings
            .iter()
            .any(|one| one.seen == Observation::NoFooter && one.verdict == RecoveryAction::SealAgain)
    );
    assert_eq!(recovery.damage, []);
    assert_eq!(log_files(&disk), before);
    drop(writer);
}

/// A missing segment affects only its range. The rest is readable and the log stays open.
#[test]
fn a_missing_segment_costs_its_range() {
    let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
    let files = log_files(&disk);
    disk.storage().remove(&files[1].0).unwrap();

    let engine = engine(&disk);
    let (mut writer, _) = open(&engine, Some(&state));
    writer.reader().inspect_all().unwrap();

    let recovery = found_late(&engine);
    let [range] = recovery.damage.as_slice() else { panic!("{:?}", recovery.damage) };
    assert_eq!(writer.damage(), recovery.damage);
    assert_eq!(segment_path(range.start.get()), files[1].0);
    assert_eq!(segment_path(range.end.get()), files[2].0);
    assert!(matches!(writer.reader().read(range.start, 10), Err(ReadError::Damaged { .. })));
    assert!(!read_all(&writer.reader(), range.end).unwrap().is_empty());
    append(&mut writer, 61..=62);
}

/// The active segment lost bytes that were durable according to the checkpoint. They are reported
/// as damaged, and the log continues in a new file.
#[test]
fn an_active_segment_shorter_than_the_checkpoint_is_damage() {
    let (disk, state) = crashed(5, 5, Crash::ProcessOnly);
    let storage = disk.storage();
    let file = storage.open(&segment_path(0), OpenMode::ReadWrite).unwrap();
    file.truncate(state.active_position.get() - 10).unwrap();

    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    assert_eq!(recovery.damage, [Offset(8)..Offset(10)]);
    append(&mut writer, 6..=9);
    assert_eq!(read_all(&writer.reader(), Offset(10)).unwrap().len(), 4);
    assert_eq!(writer.reader().read(Offset(0), 10_000).unwrap().next, Offset(8));
}

/// Files with foreign names and segments of other logs are moved to quarantine and reported. The
/// log opens.
#[test]
fn files_that_do_not_belong_here_are_quarantined() {
    let (disk, state) = crashed(5, 5, Crash::ProcessOnly);
    let storage = disk.storage();
    let stray = segment_path(0).with_file_name("notes.txt");
    storage.open(&stray, OpenMode::CreateNew).unwrap();

    let misplaced = segment_path(500);
    let copy = storage.open(&misplaced, OpenMode::CreateNew).unwrap();
    copy.write_at(Position(0), &[&log_files(&disk)[0].1.0]).unwrap();

    let engine = engine(&disk);
    let (writer, recovery) = open(&engine, Some(&state));
    let misplaced = recovery.findings.iter().filter(|one| one.verdict == RecoveryAction::Quarantine).count();
    assert_eq!(misplaced, 2);
    assert_eq!(log_files(&disk).len(), 1);
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 5);
}

/// Recovery syncs all data that it keeps, so a power cut after the replay loses none of it.
#[test]
fn what_recovery_keeps_survives_a_power_cut_after_the_next_checkpoint() {
    for seed in 0..sized(20, 100) {
        let (disk, state) = crashed(5, 30, Crash::ProcessOnly);
        let second = engine(&disk);
        let (mut writer, _) = open(&second, Some(&state));
        append(&mut writer, 6..=30);

        let state = make_checkpoint(&second, 30, &writer);
        disk.crash(Crash::PowerCut { seed });
        let third = engine(&disk);
        let (writer, recovery) = open(&third, Some(&state));
        assert!(recovery.is_clean(), "seed {seed}: {recovery:?}");
        assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 30, "seed {seed}");
    }
}

/// Recovering twice gives the same bytes as recovering once.
#[test]
fn recovering_twice_is_recovering_once() {
    for seed in 0..sized(20, 100) {
        let (disk, state) = crashed(seed % 20 + 1, 40, Crash::PowerCut { seed });
        drop(open(&engine(&disk), Some(&state)));
        let once = log_files(&disk);
        disk.crash(Crash::PowerCut { seed: seed + 1 });
        let (_, recovery) = open(&engine(&disk), Some(&state));
        assert!(recovery.is_clean(), "seed {seed}: {recovery:?}");
        assert_eq!(log_files(&disk), once, "seed {seed}");
    }
}

/// Overwrites bytes of a file.
fn overwrite(disk: &SimDisk, path: &std::path::Path, at: u64, bytes: &[u8]) {
    let file = disk.storage().open(path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(at), &[bytes]).unwrap();
}

fn sealed_header(header: &mut [u8]) {
    let crc = crc32c::crc32c(&header[..76]);
    header[76..80].copy_from_slice(&crc.to_le_bytes());
}

/// A segment of another cluster is neither changed nor used. The error contains both cluster ids.
#[test]
fn a_segment_of_another_cluster_refuses_the_log() {
    let (disk, state) = crashed(5, 5, Crash::ProcessOnly);
    let mut header = log_files(&disk)[0].1.0[..80].to_vec();
    header[16] ^= 0xff;
    sealed_header(&mut header);
    overwrite(&disk, &segment_path(0), 0, &header);
    let before = log_files(&disk);
    let refused = engine(&disk).open_log(LOG, CONFIG, Some(&state)).unwrap_err();
    assert!(matches!(refused, LogError::ForeignCluster { .. }), "{refused}");
    assert_eq!(log_files(&disk), before);
}

/// Data of a newer release is neither read nor cut, whether it is the whole file or a frame above
/// the checkpoint.
#[test]
fn a_newer_format_refuses_the_log_and_is_not_cut() {
    let (disk, state) = crashed(5, 5, Crash::ProcessOnly);
    let mut header = log_files(&disk)[0].1.0[..80].to_vec();
    header[8] = 2;
    sealed_header(&mut header);
    overwrite(&disk, &segment_path(0), 0, &header);
    let refused = engine(&disk).open_log(LOG, CONFIG, Some(&state)).unwrap_err();
    assert!(matches!(refused, LogError::UnknownFormat { found: 2, .. }), "{refused}");

    let (disk, state) = crashed(3, 5, Crash::ProcessOnly);
    let at = usize::try_from(state.active_position.get()).unwrap();
    let mut frame = log_files(&disk)[0].1.0[at..at + 48 + 21].to_vec();
    frame[44] = 2;

    let covered = [&frame[4..48], &state.active_position.get().to_le_bytes(), &frame[48..]].concat();
    frame[..4].copy_from_slice(&crc32c::crc32c(&covered).to_le_bytes());
    overwrite(&disk, &segment_path(0), state.active_position.get(), &frame);
    let before = log_files(&disk);
    let refused = engine(&disk).open_log(LOG, CONFIG, Some(&state)).unwrap_err();
    assert!(matches!(refused, LogError::UnknownFormat { found: 2, .. }), "{refused}");
    assert_eq!(log_files(&disk), before);
}

/// A damaged segment header below the checkpoint loses nothing, because the frames verify by
/// themselves.
#[test]
fn a_broken_header_below_the_checkpoint_costs_nothing() {
    let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
    for (path, _) in log_files(&disk) {
        disk.flip_bit(&path, Position(20), 1).unwrap();
    }

    let engine = engine(&disk);
    let (writer, _) = open(&engine, Some(&state));
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 60);
    let recovery = found_late(&engine);
    assert_eq!(recovery.damage, []);
    assert_eq!(recovery.findings.len(), log_files(&disk).len());
    assert!(recovery.findings.iter().all(|one| one.verdict == RecoveryAction::FramesOnly));
}

/// A damaged segment header above the checkpoint is a torn tail, like everything after it.
#[test]
fn a_broken_header_above_the_checkpoint_is_cut_with_all_behind_it() {
    let (disk, state) = crashed(3, 60, Crash::ProcessOnly);
    let second = log_files(&disk)[1].0.clone();
    disk.flip_bit(&second, Position(20), 1).unwrap();

    let engine = engine(&disk);
    let (mut writer, recovery) = open(&engine, Some(&state));
    let seen = |seen| recovery.findings.iter().filter(|one| one.seen == seen).count();
    assert_eq!(seen(Observation::BrokenHeader), 1);
    assert!(seen(Observation::BeyondCut) > 1);
    assert_eq!(log_files(&disk).len(), 1);
    append(&mut writer, 4..=60);
    assert_eq!(log_files(&disk), undisturbed(60));
}

/// The deliberate defect works: without the sync of the kept data, a checkpoint covers bytes that a
/// power cut then loses.
#[test]
fn skipping_the_sync_of_the_recovered_tail_loses_what_a_checkpoint_vouched_for() {
    use tidelog_engine::defects::{Defect, play};
    let (disk, state) = crashed(5, 30, Crash::ProcessOnly);
    let careless = engine(&disk);
    play(Some(Defect::SkipKeptDataSync));

    let (mut writer, _) = open(&careless, Some(&state));
    play(None);
    append(&mut writer, 6..=30);
    let state = make_checkpoint(&careless, 30, &writer);
    disk.crash(Crash::LoseUnsynced);
    let (_, recovery) = open(&engine(&disk), Some(&state));
    assert!(!recovery.damage.is_empty());
}

/// The segment files contain everything that a lost checkpoint recorded about a log, except for
/// leader epochs older than the newest file. A producer that retries a batch gets its first
/// offsets. Entries after the checkpoint are applied again, as after any start.
#[test]
fn what_a_lost_checkpoint_said_of_a_log_its_files_say_too() {
    for at in [1, 7, 30, 60] {
        let (disk, before, mut writer) = replica_with(1, 1..at);
        let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
        assert_eq!(builder.push(TimestampMs(0), None, Some(b"once"), &[]), Ok(PushOutcome::Taken));

        let once = builder.build(Some(Claim { id: ProducerId(9), epoch: 0, first_sequence: 4 })).unwrap();
        let appended = writer.append(&once, entry(at).1).unwrap();
        let state = writer.state();
        append(&mut writer, at + 1..=61);
        let all = read_all(&writer.reader(), Offset(0)).unwrap();
        drop((writer, before));
        disk.crash(Crash::ProcessOnly);

        let engine = engine(&disk);
        let known = engine.log_as_of(LOG, CONFIG, RaftIndex(at), 1_000_000).unwrap();
        assert_eq!(LogState { epochs: state.epochs.clone(), ..known.state }, state, "entry {at}");
        assert_eq!(known.state.epochs.last().unwrap().0, LeaderEpoch(5));

        let again = known.producers.check(&ProducerStamp::of(&once).unwrap());
        let SequenceCheck::Duplicate(first) = again else { panic!("{again:?}") };
        assert_eq!((first.base_offset, first.chain), (appended.base_offset, appended.chain));
        let (mut writer, _) = open(&engine, Some(&known.state));
        append(&mut writer, at + 1..=61);
        assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap(), all);
    }
}

/// Story: a leader had lost a segment file. It took the file for removed, or judged the age of its records by
/// older ones. Then all replicas would have removed the good copies of these records.
#[test]
fn a_lost_segment_file_makes_no_record_old() {
    let files = log_files(&crashed(60, 60, Crash::ProcessOnly).0).len();
    for lost in 0..files {
        let (disk, state) = crashed(60, 60, Crash::ProcessOnly);
        let bases: Vec<Offset> = log_files(&disk)
            .iter()
            .map(|(path, _)| parse_file_name(path.file_name().unwrap().to_str().unwrap()).unwrap())
            .collect();
        disk.storage().remove(&log_files(&disk)[lost].0).unwrap();

        let engine = engine(&disk);
        let (writer, _) = open(&engine, Some(&state));
        let reader = writer.reader();
        let first_kept = |limit| OldSegments::default().first_kept(&reader, limit);
        for limit in [Limit::Records(1_000), Limit::Bytes(1 << 40), Limit::AppendedSince(TimestampMs(0))] {
            assert_eq!(first_kept(limit), None, "file {lost} is lost, {limit:?}");
        }

        // The first record of the lost file is just young enough.
        let (_, stamp) = entry(bases[lost].get() / 2 + 1);
        let kept = first_kept(Limit::AppendedSince(stamp.append_time)).unwrap_or_default();
        assert!(kept <= bases[lost], "file {lost} is lost, and {kept} would be the new start");
    }
}
