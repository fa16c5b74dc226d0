//! A channel name may have several generations. Handles of an earlier generation or session get
//! typed errors. Files of an earlier generation are recognized by header and tag, and never used
//! for the current one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tidelog_engine::embedded::EmbeddedError;
use tidelog_engine::log::recovery::table::Observation;
use tidelog_engine::log::{AppendError, LogError, LogReader, LogRecovery, LogWriter, ReadError};
use tidelog_engine::replica::{Engine, LogState};
use tidelog_engine::segment;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_engine::storage::{OpenMode, Position};
use tidelog_wire::ids::{Generation, LogId, Offset, RaftIndex, TimestampMs};

use crate::world::{
    CONFIG, GROUP, LOG, append, batch, checkpoint, data, embedded_engine, empty_embedded, empty_replica,
    engine, entry, formatted, log_files, make_checkpoint, open, read_all, read_file, replica_with,
    segment_path,
};

const NEXT_GENERATION: LogId = LogId { generation: Generation(8), ..LOG };

fn waker() -> (Arc<AtomicUsize>, Box<dyn FnOnce() + Send>) {
    let woken = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&woken);
    let wake = move || {
        count.fetch_add(1, Ordering::SeqCst);
    };
    (woken, Box::new(wake))
}

fn next_generation(engine: &Engine) -> LogWriter {
    engine.open_log(NEXT_GENERATION, CONFIG, None).unwrap().0
}

fn assert_removed(reader: &LogReader) {
    assert!(matches!(reader.read(Offset(0), 1), Err(ReadError::Removed { .. })));
    assert!(matches!(reader.read(reader.end(), 1), Err(ReadError::Removed { .. })));
    assert!(matches!(reader.chain_at(Offset(2)), Err(ReadError::Removed { .. })));
    assert!(matches!(reader.offset_at_time(TimestampMs(0)), Err(ReadError::Removed { .. })));
}

/// Regression: if a log was closed before its removal, the engine forgot its readers. They were
/// never told about the removal. Waiting readers waited forever, and others got an error about a
/// lost file.
#[test]
fn readers_of_a_removed_log_are_told_also_when_its_writer_went_first() {
    let (_disk, engine, writer) = replica_with(1, 1..=30);
    let reader = writer.reader();
    let (woken, callback) = waker();
    let _waiting = reader.on_advance(reader.end(), callback);
    drop(writer);
    assert_eq!(read_all(&reader, Offset(0)).unwrap().len(), 30, "a closed log can still be read");

    engine.remove_log(LOG).unwrap();
    assert_eq!(woken.load(Ordering::SeqCst), 1);
    assert_removed(&reader);

    let mut next = next_generation(&engine);
    append(&mut next, 1..=3);
    assert_removed(&reader);
    assert_eq!(read_all(&next.reader(), Offset(0)).unwrap().len(), 3);
    let (woken, callback) = waker();
    let _late = reader.on_advance(Offset(99), callback);
    assert_eq!(woken.load(Ordering::SeqCst), 1, "woken because the log was removed");
}

/// Regression: a writer continued to append to a removed log, into files without a name.
#[test]
fn a_writer_of_a_removed_log_is_refused() {
    let (_disk, engine, mut writer) = replica_with(1, 1..=3);
    engine.remove_log(LOG).unwrap();
    let (batch, stamp) = entry(4);
    assert!(matches!(writer.append(&batch, stamp), Err(AppendError::Removed { log: LOG })));
    assert!(matches!(writer.set_log_start(Offset(2)), Err(LogError::Removed { log: LOG })));

    let again = engine.open_log(LOG, CONFIG, None);
    assert!(matches!(again, Err(LogError::AlreadyOpen { .. })), "the old writer still exists");
    let mut next = next_generation(&engine);
    append(&mut next, 1..=1);
    assert!(matches!(writer.append(&batch, stamp), Err(AppendError::Removed { log: LOG })));
    assert_eq!(read_all(&next.reader(), Offset(0)).unwrap().len(), 1);
}

#[test]
fn handles_of_a_removed_embedded_log_are_refused() {
    let disk = formatted(1);
    let engine = embedded_engine(&disk);
    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    log.append_durable(&batch(1, 1, 10), TimestampMs(1)).unwrap();
    engine.remove_log(LOG).unwrap();
    let refused = log.append_durable(&batch(2, 1, 10), TimestampMs(1));
    assert!(matches!(refused, Err(EmbeddedError::Append(AppendError::Removed { .. }))));
    assert_removed(&log.reader());
    assert!(log_files(&disk).is_empty());
}

/// Regression: a log was removed together with its directory while a sync job was waiting. The job
/// then reported a disk failure, which stops a node.
#[test]
fn a_sync_job_of_a_removed_log_has_nothing_to_fail_at() {
    let (disk, engine, writer) = replica_with(1, 1..=30);
    let job = writer.sync_target();
    drop(writer);
    engine.remove_log(LOG).unwrap();
    assert!(log_files(&disk).is_empty());
    let mut next = next_generation(&engine);
    append(&mut next, 1..=1);
    job.run().unwrap();
    assert_eq!(next.reader().durable_end(), Offset(0), "the job must not affect the next generation");
}

/// Handles of an earlier session of the same generation: the files may have been cut or replaced
/// since.
#[test]
fn handles_of_an_earlier_opening_are_refused() {
    let (_disk, engine, writer) = replica_with(1, 1..=3);
    let reader = writer.reader();
    let job = writer.sync_target();
    let (woken, callback) = waker();
    let _waiting = reader.on_advance(reader.end(), callback);
    let state = make_checkpoint(&engine, 3, &writer);
    drop(writer);

    let (mut writer, _) = open(&engine, Some(&state));
    assert_eq!(woken.load(Ordering::SeqCst), 1);
    assert!(matches!(reader.read(Offset(0), 1), Err(ReadError::Reopened { log: LOG })));
    append(&mut writer, 4..=5);
    job.run().unwrap();
    assert_eq!(writer.reader().durable_end(), state.end, "the old job affects only the old session");
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 5);
}

fn copy(disk: &SimDisk, bytes: &[u8], to: &std::path::Path) {
    let file = disk.storage().open(to, OpenMode::CreateNew).unwrap();
    file.write_at(Position::ZERO, &[bytes]).unwrap();
    file.sync().unwrap();
    disk.storage().sync_dir(to.parent().unwrap()).unwrap();
}

/// A file of the previous generation is in the directory of the next one, under a matching name.
/// Its header shows its generation. In an embedded log it may have replaced a segment, so an
/// operator has to examine it, and no offset is assigned before.
#[test]
fn a_file_of_an_earlier_generation_is_quarantined() {
    let (disk, first, writer) = replica_with(1, 1..=5);
    drop((writer, first));
    let dir = data().join("logs/8/3");
    disk.storage().create_dir(&dir).unwrap();
    copy(&disk, &read_file(&disk, &segment_path(0)), &dir.join(segment::file_name(Offset(0))));

    let seen = |recovery: &LogRecovery| recovery.findings.iter().map(|one| one.seen).collect::<Vec<_>>();
    {
        let disk = disk.fork();
        let (next, recovery) = embedded_engine(&disk).open_log(NEXT_GENERATION, CONFIG).unwrap();
        assert_eq!(seen(&recovery), [Observation::Replaced]);
        assert_eq!(recovery.read_only, Some(dir.join(segment::file_name(Offset(0)))));
        let refused = next.append(&batch(1, 1, 1), TimestampMs(1));
        assert!(matches!(refused, Err(EmbeddedError::Append(AppendError::Fenced { .. }))));
        assert_eq!((next.reader().start(), next.reader().end()), (Offset(0), Offset(0)));
    }

    let (next, recovery) = engine(&disk).open_log(NEXT_GENERATION, CONFIG, None).unwrap();
    assert_eq!((seen(&recovery), next.replay_pending()), (vec![Observation::Misplaced], 0));
    assert_eq!((next.reader().start(), next.reader().end()), (Offset(0), Offset(0)));
    assert!(disk.files().iter().all(|path| !path.starts_with(&dir)));
    assert!(disk.files().iter().any(|path| path.starts_with(data().join("quarantine"))));
}

/// Frames of the previous generation follow those of the current one. Their tag differs.
#[test]
fn frames_of_an_earlier_generation_are_cut() {
    let (disk, first, writer) = replica_with(1, 1..=5);
    let mut next = next_generation(&first);
    append(&mut next, 1..=3);

    let old = read_file(&disk, &segment_path(0));
    let state = make_checkpoint(&first, 3, &next);
    drop((writer, next, first));

    let path = data().join("logs/8/3").join(segment::file_name(Offset(0)));
    let before = read_file(&disk, &path);
    // The position of the fourth frame contains the fourth frame of the previous generation,
    // complete and at its own position.
    let file = disk.storage().open(&path, OpenMode::ReadWrite).unwrap();
    file.write_at(Position(file.len().unwrap()), &[&old[before.len()..]]).unwrap();

    let second = engine(&disk);
    let (next, recovery) = second.open_log(NEXT_GENERATION, CONFIG, Some(&state)).unwrap();
    assert_eq!(recovery.findings.iter().map(|one| one.seen).collect::<Vec<_>>(), [Observation::Broken]);
    assert_eq!(next.replay_pending(), 0);
    assert_eq!(read_all(&next.reader(), Offset(0)).unwrap().len(), 3);
    assert_eq!(read_file(&disk, &path), before);
}

/// A pin and a kept checkpoint of the previous generation keep only its files. With these the log
/// can be restored to that generation.
#[test]
fn a_pin_of_an_earlier_generation_keeps_only_its_files() {
    let (disk, first, writer) = replica_with(1, 1..=30);
    make_checkpoint(&first, 30, &writer);
    let pin = first.pin(vec![(LOG, Offset(0))]);
    drop(writer);
    first.remove_log(LOG).unwrap();

    let mut next = next_generation(&first);
    append(&mut next, 1..=5);
    next.sync_target().run().unwrap();
    let mut of_next = checkpoint(35, &next);
    of_next.logs.first_mut().unwrap().log = NEXT_GENERATION;
    first.write_checkpoint(&of_next).unwrap();
    drop((next, first, pin));

    // The newest checkpoint is damaged. The older one names the previous generation, which is
    // complete.
    let fork = disk.fork();
    let newest = fork.files().into_iter().rfind(|path| path.starts_with(data().join("checkpoints"))).unwrap();
    fork.flip_bit(&newest, Position(30), 1).unwrap();

    let second = engine(&fork);
    let older = second.load_checkpoint(GROUP).unwrap().unwrap().newest;
    let (writer, recovery) = second.open_log(LOG, CONFIG, Some(&older.logs[0].state)).unwrap();
    assert_eq!(recovery.damage, []);
    assert_eq!(read_all(&writer.reader(), Offset(0)).unwrap().len(), 30);

    // Otherwise its files are unlinked with the last checkpoint that names it.
    let second = engine(&disk);
    of_next.applied.index = RaftIndex(36);
    let next = second.open_log(NEXT_GENERATION, CONFIG, Some(&of_next.logs[0].state)).unwrap().0;
    second.write_checkpoint(&of_next).unwrap();
    assert!(log_files(&disk).iter().all(|(path, _)| path.starts_with(data().join("logs/8"))));
    assert_eq!(read_all(&next.reader(), Offset(0)).unwrap().len(), 5);
}

/// The log start is raised into the middle of a segment and of a batch while readers are open.
#[test]
fn a_trim_inside_a_segment_refuses_what_is_below_and_serves_the_rest() {
    let (disk, _engine, mut writer) = replica_with(1, 1..=5);
    let reader = writer.reader();
    assert_eq!(reader.read(Offset(2), 1).unwrap().next, Offset(4), "this read stores a position hint");
    writer.set_log_start(Offset(5)).unwrap();
    assert_eq!(log_files(&disk).len(), 1, "the segment contains later records");
    for below in [0, 4] {
        let refused = reader.read(Offset(below), 1);
        assert!(matches!(refused, Err(ReadError::OutOfRange { start: Offset(5), .. })));
    }

    let read = reader.read(Offset(5), 1).unwrap();
    assert_eq!((read.batches.len(), read.next), (1, Offset(6)), "the whole batch that contains it");
    assert_eq!(reader.offset_at_time(TimestampMs(0)).unwrap(), Some((Offset(5), TimestampMs(3_000))));
    assert_eq!(reader.offset_until_time(TimestampMs(2_999)).unwrap(), None);
}

/// A purge removes every file. Offsets, chain and readers continue.
#[test]
fn a_purged_log_goes_on_under_its_readers() {
    let (disk, engine, mut writer) = empty_replica(1);
    let last = append(&mut writer, 1..=5).pop().unwrap();
    let reader = writer.reader();
    let (woken, callback) = waker();
    let _waiting = reader.on_advance(Offset(10), callback);
    writer.set_log_start(Offset(10)).unwrap();
    assert!(log_files(&disk).is_empty());
    assert_eq!(reader.read(Offset(10), 1).unwrap().batches.len(), 0);
    assert_eq!(reader.end_and_chain(), (Offset(10), last.chain));
    assert_eq!(woken.load(Ordering::SeqCst), 0, "no new record");

    let next = append(&mut writer, [6]).pop().unwrap();
    assert_eq!(woken.load(Ordering::SeqCst), 1);
    assert_eq!(next.base_offset, Offset(10));
    assert_eq!(reader.chain_at(Offset(10)).unwrap(), last.chain, "the header of the new segment contains it");
    assert_eq!(read_all(&reader, Offset(10)).unwrap().len(), 1);

    drop(reader);
    let state = writer.state();
    let job = writer.sync_target();
    job.run().unwrap();
    drop((writer, engine));
    disk.crash(Crash::LoseUnsynced);

    let second = crate::world::engine(&disk);
    let (writer, recovery) = open(&second, Some(&state));
    assert_eq!(recovery.damage, []);
    assert_eq!(writer.reader().end_and_chain(), (Offset(12), next.chain));
}

/// An embedded log without handles may be opened again at once.
#[test]
fn a_log_is_free_when_its_last_handle_is_dropped() {
    let (disk, log) = empty_embedded(1);
    log.append_durable(&batch(1, 1, 10), TimestampMs(1)).unwrap();
    drop(log);

    let engine = embedded_engine(&disk);
    let (log, _) = engine.open_log(LOG, CONFIG).unwrap();
    let reader = log.reader();
    assert!(matches!(engine.open_log(LOG, CONFIG), Err(EmbeddedError::Log(LogError::AlreadyOpen { .. }))));
    drop(log);
    let (_log, _) = engine.open_log(LOG, CONFIG).unwrap();
    assert!(matches!(reader.read(Offset(0), 1), Err(ReadError::Reopened { .. })));
}

/// The log continues the offsets of the previous generation. It is empty at first, and no file has
/// its first offset yet, so the caller names it at each start.
#[test]
fn a_log_can_begin_above_offset_0() {
    let begin = LogState::starting_at(Offset(100));
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 3 }] {
        let disk = formatted(1);
        let before = engine(&disk);
        let (mut writer, recovery) = open(&before, Some(&begin));
        assert_eq!((recovery.damage, writer.state()), (Vec::new(), begin.clone()));
        assert!(matches!(writer.reader().read(Offset(99), 1), Err(ReadError::OutOfRange { .. })));
        assert_eq!(make_checkpoint(&before, 1, &writer), begin);

        let appended = append(&mut writer, 2..=20);
        assert_eq!(appended[0].base_offset, Offset(100));
        let files = log_files(&disk);
        let all = read_all(&writer.reader(), Offset(100)).unwrap();
        drop((writer, before));
        disk.crash(crash);

        let after = engine(&disk);
        let (mut writer, recovery) = open(&after, Some(&begin));
        assert_eq!(recovery.damage, []);
        append(&mut writer, 2..=20);
        assert_eq!(log_files(&disk), files, "{crash:?}");
        assert_eq!(read_all(&writer.reader(), Offset(100)).unwrap(), all);

        let known = after.log_as_of(LOG, CONFIG, RaftIndex(20), 1_000_000).unwrap().state;
        let state = writer.state();
        assert_eq!((known.start, known.end, known.chain), (state.start, state.end, state.chain));
    }
}
