//! Compaction keeps the last record of each key, and creates the same files on all replicas.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_engine::log::compaction::{Compaction, CompactionGoal, CompactionStep};
use tidelog_engine::log::{AppendStamp, LogReader, LogWriter, ReadError};
use tidelog_engine::offline;
use tidelog_engine::replica::{Engine, LogState};
use tidelog_engine::storage::sim_disk::{
    Call, Crash, Failure, Fault, Operation, Recurrence, SimDisk, WrittenPart,
};
use tidelog_testkit::sized;
use tidelog_wire::batch::{AnyBatch, Batch, BatchHeader, BatchLimits, Codec, ProducerStamp};
use tidelog_wire::ids::{LeaderEpoch, Offset, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, Records};

use crate::world::{
    Content, LOG, data, empty_replica, engine, formatted, log_files, make_checkpoint, open, segment_path,
    verify_segment,
};

mod headers;
mod merges;
mod transactions;

const LAST: u64 = 150;
const KEYS_MAX: usize = 1_000;

/// Offset, key and value of a record.
type RecordParts = (u64, Bytes, Option<Bytes>);

/// A repeatable number that looks random.
fn mixed(number: u64) -> u64 {
    let mixed = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

/// One to four records with some of 12 keys. One of five is a tombstone.
fn keyed(number: u64, has_producers: bool) -> Batch {
    let codec = if number.is_multiple_of(3) { Codec::Lz4 } else { Codec::None };
    let mut builder = BatchBuilder::new(codec, BuilderLimits::default());
    for record in 0..=mixed(number) % 4 {
        let random = mixed(number * 10 + record);
        let key = format!("key {}", random % 12);
        let value = format!("{number}.{record} {random:060}");
        let value = (!(random / 12).is_multiple_of(5)).then_some(value.as_bytes());
        let pushed = builder.push(TimestampMs(1), Some(key.as_bytes()), value, &[]);
        assert_eq!(pushed, Ok(PushOutcome::Taken));
    }

    let id = ProducerId(i64::try_from(number % 3).unwrap());
    let producer = ProducerStamp { id, epoch: 0, first_sequence: i32::try_from(number).unwrap() };
    builder.build((has_producers && !number.is_multiple_of(4)).then_some(producer)).unwrap()
}

/// A disk with a log of several segments, and two checkpoints at its end.
fn written() -> (SimDisk, LogState) {
    written_with(true)
}

fn written_with(has_producers: bool) -> (SimDisk, LogState) {
    let (disk, engine, mut writer) = empty_replica(1);
    for index in 1..=LAST {
        let append_time = TimestampMs(i64::try_from(10 * index).unwrap());
        let stamp = AppendStamp {
            raft_index: RaftIndex(index),
            append_time,
            leader_epoch: LeaderEpoch(5),
            chain: None,
        };
        writer.append(&keyed(index, has_producers), stamp).unwrap();
    }

    make_checkpoint(&engine, LAST - 1, &writer);
    let state = make_checkpoint(&engine, LAST, &writer);
    (disk, state)
}

struct Replica {
    disk: SimDisk,
    engine: Arc<Engine>,
    writer: LogWriter,
}

impl Replica {
    fn on(disk: SimDisk, state: &LogState) -> Self {
        let engine = engine(&disk);
        let (writer, _) = open(&engine, Some(state));
        Self { disk, engine, writer }
    }

    fn reader(&self) -> LogReader {
        self.writer.reader()
    }

    /// Compacts until nothing is left to do.
    fn compact(&self, goal: CompactionGoal, keys_max: usize, bytes: u64) {
        while let Some(mut run) = Compaction::new(self.reader(), goal, Offset(u64::MAX), keys_max) {
            while run.step(bytes).unwrap() != CompactionStep::Done {}
        }
        assert!(self.reader().compacted().has_reached(goal));
    }

    fn files(&self) -> Vec<(PathBuf, Content)> {
        log_files(&self.disk)
    }
}

/// All records from `from` on.
fn records(reader: &LogReader, from: u64) -> Vec<RecordParts> {
    let mut at = Offset(from);
    let mut seen = Vec::new();
    while at < reader.end() {
        let read = reader.read(at, 700).unwrap();
        assert!(read.next > at && !read.batches.is_empty(), "at {at}");
        for batch in read.batches {
            let batch = AnyBatch::parse(batch, BatchLimits::CAP).unwrap();
            let records = Records::of(&batch).unwrap().map(Result::unwrap);
            let wanted = records.filter(|record| record.offset.get() >= from);
            seen.extend(wanted.map(|record| (record.offset.get(), record.key.unwrap(), record.value)));
        }
        at = read.next;
    }
    seen
}

/// The records that must be left of `all`.
fn compacted(all: &[RecordParts], goal: CompactionGoal) -> Vec<RecordParts> {
    let covered = all.iter().filter(|(offset, ..)| *offset < goal.keys.get());
    let last: BTreeMap<&Bytes, u64> = covered.map(|(offset, key, _)| (key, *offset)).collect();
    let stays = |(offset, key, value): &&RecordParts| {
        let is_old_tombstone = value.is_none() && *offset < goal.tombstones.get();
        !is_old_tombstone && last.get(key).is_none_or(|last| last <= offset)
    };
    all.iter().filter(stays).cloned().collect()
}

/// The beginnings of two segments.
fn goal(reader: &LogReader) -> CompactionGoal {
    let bases: Vec<Offset> = reader.segment_files().iter().map(|file| file.base).collect();
    let keys = reader.compactable_end(reader.end());
    assert_eq!(bases.last(), Some(&keys), "only the newest segment is left out");
    CompactionGoal { keys, tombstones: bases[bases.len() / 2] }
}

#[test]
fn replicas_that_compact_in_different_steps_have_the_same_files() {
    let (disk, state) = written();
    let first = Replica::on(disk.fork(), &state);
    let all = records(&first.reader(), 0);
    let goal = goal(&first.reader());
    first.compact(goal, KEYS_MAX, 1 << 20);

    let left = records(&first.reader(), 0);
    assert_eq!(left, compacted(&all, goal));
    assert!(left.len() < all.len() / 3, "{} of {} records", left.len(), all.len());

    let bases: Vec<u64> = first.reader().segment_files().iter().map(|file| file.base.get()).collect();
    for (keys_max, bytes) in [(1, 100), (3, 1_000), (7, 1 << 20)] {
        let other = Replica::on(disk.fork(), &state);
        for (number, base) in bases.iter().enumerate().filter(|(_, base)| **base < goal.keys.get()) {
            let keys = Offset(*base);
            let tombstones = if number % 2 == 1 { keys.min(goal.tombstones) } else { Offset::ZERO };
            other.compact(CompactionGoal { keys, tombstones }, keys_max, bytes);
        }
        other.compact(goal, keys_max, bytes);
        assert_eq!(first.files(), other.files(), "with {keys_max} keys in memory");
    }

    first.compact(CompactionGoal { tombstones: goal.keys, ..goal }, KEYS_MAX, 1 << 20);
    let left = records(&first.reader(), 0);
    assert!(left.iter().all(|(offset, _, value)| value.is_some() || *offset >= goal.keys.get()));
}

/// The headers of all stored batches. A reader would skip those without records.
fn headers(disk: &SimDisk) -> Vec<BatchHeader> {
    let storage = disk.storage();
    let mut headers = Vec::new();
    let mut take = |dumped: offline::DumpItem<'_>| {
        if let offline::DumpItem::Batch { bytes, .. } = dumped {
            headers.push(BatchHeader::parse(&bytes).unwrap());
        }
        ControlFlow::Continue(())
    };

    for files in offline::find(storage.as_ref(), data()).unwrap().logs {
        let all = Offset::ZERO..Offset(u64::MAX);
        offline::dump(storage.as_ref(), &files, &all, &mut |_| {}, &mut take).unwrap();
    }
    headers
}

#[test]
fn the_last_sequence_of_a_producer_stays_although_its_records_are_removed() {
    let (disk, state) = written();
    let replica = Replica::on(disk, &state);
    let first_end = i64::try_from(replica.reader().segment_files()[1].base.get()).unwrap();
    let in_first_segment =
        || headers(&replica.disk).into_iter().filter(|header| header.base_offset < first_end);
    let last_sequences = || {
        let of_producers = in_first_segment().filter(|header| header.producer_id >= 0);
        of_producers.map(|header| (header.producer_id, header.base_sequence)).collect::<BTreeMap<_, _>>()
    };
    let before = last_sequences();
    assert_eq!(before.len(), 3);

    replica.compact(CompactionGoal { tombstones: Offset(0), ..goal(&replica.reader()) }, KEYS_MAX, 1 << 20);
    assert!(in_first_segment().all(|header| header.record_count == 0));
    assert_eq!(last_sequences(), before);
}

/// A record that comes from a read at any offset is the next one that is left. Chains stay at the ends of
/// segments.
#[test]
fn a_compacted_log_is_read_verified_and_opened_like_any_other() {
    let (disk, state) = written();
    let replica = Replica::on(disk, &state);
    let reader = replica.reader();
    let all = records(&reader, 0);
    let goal = goal(&reader);
    let bases: Vec<Offset> = reader.segment_files().iter().map(|file| file.base).collect();
    let chains =
        |reader: &LogReader| bases.iter().map(|at| reader.chain_at(*at).unwrap()).collect::<Vec<_>>();
    let before = chains(&reader);

    replica.compact(goal, KEYS_MAX, 1 << 20);
    let expected = compacted(&all, goal);
    let check = |replica: &Replica| {
        let reader = replica.reader();
        for from in 0..reader.end().get() {
            let next = expected.iter().position(|(offset, ..)| *offset >= from).unwrap();
            assert_eq!(records(&reader, from), expected[next..], "from offset {from}");
        }

        assert_eq!(chains(&reader), before);
        let gap = (1..goal.keys.get()).find(|at| {
            let is_left = |offset: u64| expected.iter().any(|(left, ..)| *left == offset);
            !is_left(*at - 1) && !is_left(*at) && !bases.contains(&Offset(*at))
        });
        assert!(matches!(reader.chain_at(Offset(gap.unwrap())), Err(ReadError::InsideBatch { .. })));

        let verified = reader.verify(Offset(0), u64::MAX).unwrap();
        assert_eq!((verified.next, verified.bad), (reader.end(), Vec::new()));
        for file in replica.engine.segment_files(LOG, &state).unwrap() {
            assert_eq!(file.digest.is_some(), file.base < goal.keys);
            verify_segment(&replica.engine, &segment_path(file.base.get()), &file).unwrap();
        }
    };

    check(&replica);
    let Replica { disk, engine, writer } = replica;
    drop((reader, writer, engine));

    let target = offline::find(disk.storage().as_ref(), data()).unwrap();
    let verdict = offline::verify(disk.storage().as_ref(), &target, &mut |_| {});
    assert_eq!((verdict.damage, verdict.torn), (Vec::new(), Vec::new()));
    let again = Replica::on(disk, &state);
    check(&again);
    assert!(again.engine.report().logs.iter().all(|log| log.findings.is_empty()));
}

#[test]
fn a_pinned_segment_and_one_of_an_older_checkpoint_stay() {
    let (disk, state) = written();
    let replica = Replica::on(disk, &state);
    let files = replica.files();
    let goal = goal(&replica.reader());
    let pin = replica.engine.pin(vec![(LOG, Offset(0))]);
    let mut run = Compaction::new(replica.reader(), goal, Offset(0), KEYS_MAX).unwrap();
    let mut step = || {
        let mut last = CompactionStep::Working { read: 0, written: 0 };
        while matches!(last, CompactionStep::Working { .. }) {
            last = run.step(1 << 20).unwrap();
        }
        last
    };

    assert_eq!(step(), CompactionStep::Waiting);
    let now = replica.files();
    assert!(files.iter().all(|file| now.contains(file)), "only an unfinished file was added");
    drop(pin);
    assert_eq!(step(), CompactionStep::Done);
    assert!(replica.files().len() == files.len() && replica.files() != files);
}

/// Regression: if the newest segment was sealed, a run toward a goal beyond the log end read that segment again
/// and again. Each step reported more work, so the caller never stopped.
#[test]
fn a_run_waits_for_a_goal_beyond_the_log_end() {
    let (disk, state) = written();
    let mut replica = Replica::on(disk, &state);
    let newest = replica.reader().compactable_end(state.end);
    replica.writer.end_segment(newest).unwrap();
    make_checkpoint(&replica.engine, LAST + 1, &replica.writer);
    let sealed = make_checkpoint(&replica.engine, LAST + 2, &replica.writer);
    assert_eq!(sealed.sealed_end(), state.end);

    let goal = CompactionGoal { keys: state.end.plus(1), tombstones: Offset::ZERO };
    let mut run = Compaction::new(replica.reader(), goal, Offset::ZERO, KEYS_MAX).unwrap();
    let mut steps = (0..1_000).map(|_| run.step(1 << 20).unwrap());
    let last = steps.find(|step| !matches!(step, CompactionStep::Working { .. }));
    assert_eq!(last, Some(CompactionStep::Waiting));
}

/// The log was compacted up to its start, in the middle of a segment. And tombstones that were due below the
/// start were never counted as removed.
#[test]
fn a_trimmed_log_is_compacted_up_to_the_beginning_of_a_segment() {
    let (disk, state) = written();
    let mut replica = Replica::on(disk, &state);
    let bases: Vec<Offset> = replica.reader().segment_files().iter().map(|file| file.base).collect();
    let start = bases[3].plus(1);
    replica.writer.set_log_start(start).unwrap();
    assert_eq!(replica.reader().compactable_end(start), bases[3]);

    let goal = CompactionGoal {
        keys: replica.reader().compactable_end(replica.reader().end()),
        tombstones: bases[1],
    };
    replica.compact(goal, KEYS_MAX, 1 << 20);
}

/// A run that ended early could leave a gap across the offset at which the next run begins. That one read the
/// segment again without end.
#[test]
fn runs_that_end_early_do_not_stop_the_next_ones() {
    // The header of the last batch of a producer would end the gap.
    let (disk, state) = written_with(false);
    let undisturbed = Replica::on(disk.fork(), &state);
    let goal = goal(&undisturbed.reader());
    undisturbed.compact(goal, KEYS_MAX, 1 << 20);

    for keys_max in 1..=12 {
        let replica = Replica::on(disk.fork(), &state);
        for steps_max in 1..=400 {
            let run = Compaction::new(replica.reader(), goal, Offset(u64::MAX), keys_max);
            let Some(mut run) = run else { break };
            for _ in 0..steps_max {
                if run.step(1 << 20).unwrap() == CompactionStep::Done {
                    break;
                }
            }
        }

        assert!(replica.reader().compacted().has_reached(goal), "with {keys_max} keys in memory");
        assert_eq!(undisturbed.files(), replica.files(), "with {keys_max} keys in memory");
    }
}

/// The machine stops at any point of a compaction. Each segment is the old one or the new one, and the
/// compaction ends with the same files.
#[test]
fn a_crash_at_any_point_leaves_whole_segments() {
    let (clean, state) = written();
    let undisturbed = Replica::on(clean.fork(), &state);
    let all = records(&undisturbed.reader(), 0);
    let goal = goal(&undisturbed.reader());
    undisturbed.compact(goal, KEYS_MAX, 1 << 20);

    let expected = undisturbed.files();
    let must_stay = compacted(&all, goal);
    let mut points = 0;
    loop {
        let disk = clean.fork();
        let replica = Replica::on(disk.fork(), &state);
        replica.disk.stop_at(replica.disk.changes() + points);

        let run = || {
            while let Some(mut run) = Compaction::new(replica.reader(), goal, Offset(u64::MAX), KEYS_MAX) {
                while run.step(2_000).ok()? != CompactionStep::Done {}
            }
            Some(())
        };

        if run().is_some() && !replica.disk.is_stopped() {
            break;
        }

        let Replica { disk: stopped, engine, writer } = replica;
        drop((writer, engine));
        let crashes = [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: points }];
        for crash in crashes {
            let disk = stopped.fork();
            disk.crash(crash);
            let again = Replica::on(disk, &state);
            let left = records(&again.reader(), 0);
            assert!(must_stay.iter().all(|record| left.contains(record)), "point {points}, {crash:?}");
            assert!(left.iter().all(|record| all.contains(record)), "point {points}, {crash:?}");
            again.compact(goal, KEYS_MAX, 1 << 20);
            assert_eq!(again.files(), expected, "point {points}, {crash:?}");
        }
        points += sized(3, 1);
    }
    assert!(points > 40, "{points} points");
}

/// Each call of a compaction fails once: reads, writes, syncs and renames. No record is lost, and the
/// compaction ends with the same files.
#[test]
fn a_fault_at_any_call_leaves_whole_segments() {
    let (clean, state) = written();
    let undisturbed = Replica::on(clean.fork(), &state);
    let goal = goal(&undisturbed.reader());
    let must_stay = compacted(&records(&undisturbed.reader(), 0), goal);
    undisturbed.disk.note_calls();
    undisturbed.compact(goal, KEYS_MAX, 2_000);

    let calls = undisturbed.disk.calls();
    let expected = undisturbed.files();
    let mut done: BTreeMap<(Operation, PathBuf), u32> = BTreeMap::new();
    let mut failures = 0;
    let one_in = sized(5, 1);

    for (number, Call { operation, path, .. }) in calls.into_iter().enumerate() {
        let nth = done.entry((operation, path.clone())).or_default();
        let after = std::mem::replace(nth, *nth + 1);
        if number % one_in != 0 {
            continue;
        }

        for (failure, written) in [(Failure::Io, WrittenPart::Half), (Failure::NoSpace, WrittenPart::Nothing)]
        {
            let replica = Replica::on(clean.fork(), &state);
            let path_contains = path.to_string_lossy().into_owned();
            let lasting = Recurrence::Once;
            replica.disk.inject(Fault { operation, path_contains, after, failure, lasting, written });
            for _ in 0..3 {
                let Some(mut run) = Compaction::new(replica.reader(), goal, Offset(u64::MAX), KEYS_MAX)
                else {
                    break;
                };
                while let Ok(step) = run.step(2_000).inspect_err(|_| failures += 1)
                    && step != CompactionStep::Done
                {}
            }

            let place = format!("{operation:?} number {after} of {}", path.display());
            replica.disk.clear_faults();
            assert_eq!(records(&replica.reader(), 0), must_stay, "{place}");
            assert_eq!(replica.files(), expected, "{place}");

            let Replica { disk, engine, writer } = replica;
            drop((writer, engine));
            disk.crash(Crash::LoseUnsynced);
            let again = Replica::on(disk, &state);
            assert_eq!(records(&again.reader(), 0), must_stay, "{place}, after a power cut");
        }
    }
    assert!(failures > 100 / one_in, "{failures} calls failed");
}

#[test]
fn the_append_time_of_a_removed_record_is_that_of_the_next_one_that_is_left() {
    let (disk, state) = written_with(false);
    let replica = Replica::on(disk, &state);
    let reader = replica.reader();
    let end = state.end;

    // A value begins with the number of its batch, and the append time is 10 times that number.
    let before = records(&reader, 0);
    let time_of = |offset: u64| reader.append_time_from(Offset(offset)).unwrap();
    let times: Vec<_> = (0..end.get()).map(time_of).collect();
    for (offset, _, value) in &before {
        let number = value.as_ref().map(|value| str::from_utf8(value).unwrap().split('.').next().unwrap());
        let expected = number.map(|number| TimestampMs(10 * number.parse::<i64>().unwrap()));
        assert!(expected.is_none() || time_of(*offset) == expected, "{offset}");
    }

    replica.compact(CompactionGoal { keys: state.active_base, tombstones: Offset::ZERO }, KEYS_MAX, u64::MAX);
    let first_left = usize::try_from(records(&reader, 0)[0].0).unwrap();
    assert!(times[first_left] > times[0]);
    assert_eq!((time_of(0), time_of(end.get())), (times[first_left], None));
}
