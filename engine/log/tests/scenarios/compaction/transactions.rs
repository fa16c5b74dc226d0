//! A log with transactions: its stable end, its compaction, and what its frames alone show.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_engine::log::Visibility;
use tidelog_engine::storage::Position;
use tidelog_engine::transactions::{ABORTS_LISTED, LogTransactions, Outcomes};
use tidelog_wire::records::{ControlRecord, TransactionEnd};

use super::*;
use crate::world::empty_replica;

const STEPS: u64 = 400;

/// A replica's log, and the truth about its transactions.
struct LogWithTransactions {
    disk: SimDisk,
    state: LogState,
    known: LogTransactions,
    /// The offsets of the aborted records.
    aborted: BTreeSet<u64>,
}

fn put(writer: &mut LogWriter, batch: &Batch) -> std::ops::RangeInclusive<u64> {
    let raft_index = RaftIndex(writer.reader().end().get() + 1);
    let stamp =
        AppendStamp { raft_index, append_time: TimestampMs(1), leader_epoch: LeaderEpoch(5), chain: None };
    let appended = writer.append(batch, stamp).unwrap();
    appended.base_offset.get()..=appended.last_offset.get()
}

fn of_transaction(number: u64, producer: i64) -> Batch {
    let first_sequence = i32::try_from(number).unwrap();
    keyed(number, false)
        .with_producer(ProducerStamp { id: ProducerId(producer), epoch: 0, first_sequence })
        .in_transaction()
}

/// Ends the transaction of `producer`, if it has one.
fn finish(writer: &mut LogWriter, producer: i64, end: TransactionEnd) {
    let at = writer.reader().end();
    if let Some(record) = writer.transactions(|known| known.ending(ProducerId(producer), end, at)) {
        put(writer, &record.to_batch(TimestampMs(1)));
    }
}

impl LogWithTransactions {
    /// Three producers overlap, and plain batches are in between. A fourth one aborts a transaction that began with the log.
    fn mixed() -> Self {
        Self::by(|writer, aborted| {
            aborted.extend(put(writer, &of_transaction(0, 3)));
            let mut open: BTreeMap<i64, Vec<u64>> = BTreeMap::new();
            for step in 1..=STEPS {
                let random = mixed(step * 7);
                let producer = i64::try_from(step % 3).unwrap();
                if random.is_multiple_of(7) {
                    put(writer, &keyed(step, false));
                }
                if !open.contains_key(&producer) || random.is_multiple_of(5) {
                    open.entry(producer).or_default().extend(put(writer, &of_transaction(step, producer)));
                } else if random.is_multiple_of(3) {
                    finish(writer, producer, TransactionEnd::Committed);
                    open.remove(&producer);
                } else {
                    finish(writer, producer, TransactionEnd::Aborted);
                    aborted.extend(open.remove(&producer).unwrap());
                }

                if step == STEPS / 4 {
                    finish(writer, 3, TransactionEnd::Aborted);
                }
            }
        })
    }

    fn by(write: impl FnOnce(&mut LogWriter, &mut BTreeSet<u64>)) -> Self {
        let disk = formatted(1);
        let mut aborted = BTreeSet::new();
        let engine = engine(&disk);
        let (mut writer, _) = open(&engine, None);
        write(&mut writer, &mut aborted);
        make_checkpoint(&engine, 10_000, &writer);
        let state = make_checkpoint(&engine, 10_001, &writer);
        Self { disk, state, known: writer.transactions(LogTransactions::clone), aborted }
    }

    fn replica(&self, disk: SimDisk) -> Replica {
        let replica = Replica::on(disk, &self.state);
        replica.writer.restore_transactions(self.known.clone());
        replica
    }

    /// The records below the last stable offset that were not aborted.
    fn valid(&self) -> Vec<RecordParts> {
        let replica = self.replica(self.disk.fork());
        let mut all = records(&replica.reader(), 0);
        let stable = replica.reader().stable_end();
        all.retain(|(offset, ..)| !self.aborted.contains(offset) && *offset < stable.get());
        all
    }
}

/// What a reader of committed records gets.
fn committed(reader: &LogReader) -> Vec<RecordParts> {
    let mut at = Offset::ZERO;
    let mut seen = Vec::new();
    let stable = reader.seeing(Visibility::Stable);
    while at < stable.end() {
        let read = stable.read(at, 1 << 20).unwrap();
        for batch in read.batches.into_iter().map(|bytes| AnyBatch::parse(bytes, BatchLimits::CAP).unwrap()) {
            let producer = ProducerId(batch.header().producer_id);
            let base = batch.base_offset().unwrap();
            let mut search = Outcomes::search(base);
            while batch.is_transactional() && !batch.is_control() && search.of(producer, base).is_none() {
                assert!(search.next() < reader.end(), "nothing proves the outcome at {base}");
                reader.search_outcomes(&mut search, 4_000).unwrap();
            }

            if !batch.is_transactional() || search.of(producer, base) == Some(TransactionEnd::Committed) {
                let records = Records::of(&batch).unwrap().map(Result::unwrap);
                seen.extend(records.map(|record| (record.offset.get(), record.key.unwrap(), record.value)));
            }
        }
        at = read.next;
    }
    seen
}

fn stable_goal(reader: &LogReader) -> CompactionGoal {
    let keys = reader.compactable_end(reader.stable_end());
    CompactionGoal { keys, tombstones: reader.compactable_end(Offset(keys.get() / 2)) }
}

/// The offsets of the control batches with this outcome.
fn ends(reader: &LogReader, end: TransactionEnd) -> Vec<u64> {
    let mut at = Offset::ZERO;
    let mut found = Vec::new();
    while at < reader.end() {
        let read = reader.read(at, 1 << 20).unwrap();
        let ending =
            read.batches.iter().filter(|batch| ControlRecord::of(batch).is_some_and(|of| of.end == end));
        found.extend(ending.map(|batch| BatchHeader::parse(batch).unwrap().base_offset.unsigned_abs()));
        at = read.next;
    }
    found
}

#[test]
fn aborted_records_are_removed_and_replace_nothing() {
    let written = LogWithTransactions::mixed();
    let replica = written.replica(written.disk.fork());
    let reader = replica.reader();
    let valid = written.valid();
    let commits = ends(&reader, TransactionEnd::Committed);
    let aborts = ends(&reader, TransactionEnd::Aborted);
    assert!(aborts.len() > ABORTS_LISTED, "{} aborts need no search", aborts.len());
    assert_eq!(committed(&reader), valid);
    let goal = stable_goal(&reader);

    replica.compact(goal, KEYS_MAX, 1 << 20);

    assert_eq!(committed(&reader), compacted(&valid, goal));
    let below = |offset: u64| offset < goal.keys.get();
    assert!(
        records(&reader, 0).iter().all(|(offset, ..)| !below(*offset) || !written.aborted.contains(offset))
    );

    let mut stored =
        headers(&replica.disk).into_iter().filter(|header| below(header.base_offset.unsigned_abs()));
    assert!(stored.all(|header| header.is_control() || !header.is_transactional()));

    let young: Vec<_> = commits.iter().copied().filter(|at| *at >= goal.tombstones.get()).collect();
    assert!(young.len() < commits.len());
    assert_eq!(
        (ends(&reader, TransactionEnd::Committed), ends(&reader, TransactionEnd::Aborted)),
        (young, aborts)
    );
}

#[test]
fn replicas_that_compact_transactions_in_different_steps_have_the_same_files() {
    let written = LogWithTransactions::mixed();
    let first = written.replica(written.disk.fork());
    let goal = stable_goal(&first.reader());
    first.compact(goal, KEYS_MAX, 1 << 20);
    for (keys_max, bytes) in [(9, 300), (KEYS_MAX, 1_000)] {
        let other = written.replica(written.disk.fork());
        for part in [5, 3, 2] {
            let keys = other.reader().compactable_end(Offset(goal.keys.get() / part));
            other.compact(CompactionGoal { keys, tombstones: Offset::ZERO }, keys_max, bytes);
        }
        other.compact(goal, keys_max, bytes);
        assert_eq!(first.files(), other.files(), "with {keys_max} keys in memory");
    }
}

#[test]
fn a_crash_during_a_compaction_changes_no_outcome() {
    let written = LogWithTransactions::mixed();
    let undisturbed = written.replica(written.disk.fork());
    let valid = written.valid();
    let goal = stable_goal(&undisturbed.reader());
    let before = undisturbed.disk.changes();
    undisturbed.compact(goal, KEYS_MAX, 1 << 20);

    // The existing enumeration covers each call. Here it matters which segments were replaced.
    for point in (0..undisturbed.disk.changes() - before).step_by(23) {
        let replica = written.replica(written.disk.fork());
        replica.disk.stop_at(replica.disk.changes() + point);
        'stopped: while let Some(mut run) =
            Compaction::new(replica.reader(), goal, Offset(u64::MAX), KEYS_MAX)
        {
            loop {
                match run.step(1 << 20) {
                    Ok(CompactionStep::Done) => break,
                    Ok(_) => {}
                    Err(_) => break 'stopped,
                }
            }
        }

        let Replica { disk, engine, writer } = replica;
        drop((writer, engine));
        disk.crash(Crash::PowerCut { seed: point });

        let again = written.replica(disk);
        let left = committed(&again.reader());
        assert!(compacted(&valid, goal).iter().all(|record| left.contains(record)), "point {point}");
        assert!(left.iter().all(|record| valid.contains(record)), "point {point}");
        again.compact(goal, KEYS_MAX, 1 << 20);
        assert_eq!(again.files(), undisturbed.files(), "point {point}");
    }
}

/// Such a run finds no key that replaces another one.
#[test]
fn a_compaction_waits_for_an_open_transaction_and_removes_it_after_its_abort() {
    let written = LogWithTransactions::by(|writer, aborted| {
        aborted.extend((0..40).flat_map(|number| put(writer, &of_transaction(number, 1))));
    });
    let mut replica = written.replica(written.disk.fork());
    let reader = replica.reader();
    let files = replica.files();
    let goal = CompactionGoal { keys: reader.compactable_end(reader.end()), tombstones: Offset::ZERO };
    let mut run = Compaction::new(reader.clone(), goal, Offset::ZERO, KEYS_MAX).unwrap();
    assert!((0..10).any(|_| run.step(1 << 20).unwrap() == CompactionStep::Waiting));
    assert_eq!(replica.files(), files);

    finish(&mut replica.writer, 1, TransactionEnd::Aborted);
    while run.step(1 << 20).unwrap() != CompactionStep::Done {}
    assert_eq!(records(&reader, 0)[0].0, goal.keys.get());
}

#[test]
fn the_oldest_open_transaction_holds_back_a_stable_reader() {
    let (_disk, _engine, mut writer) = empty_replica(1);
    let stable = writer.reader().seeing(Visibility::Stable);
    put(&mut writer, &keyed(0, false));

    let [older, newer] =
        [1, 2].map(|producer| Offset(*put(&mut writer, &of_transaction(1, producer)).start()));
    put(&mut writer, &keyed(2, false));
    assert_eq!(stable.read(Offset::ZERO, 1 << 20).unwrap().next, older);

    let woken = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&woken);
    let _waiting = stable.on_advance(older, Box::new(move || flag.store(true, Ordering::SeqCst)));
    put(&mut writer, &of_transaction(3, 1));
    assert!(!woken.load(Ordering::SeqCst));

    finish(&mut writer, 1, TransactionEnd::Committed);
    assert_eq!((stable.end(), woken.load(Ordering::SeqCst)), (newer, true));
    let end = writer.reader().end();
    writer.set_log_start(end).unwrap();
    assert_eq!(stable.end(), end, "a trim passes it");
}

#[test]
fn the_frames_show_the_transactions_and_damage_proves_no_commit() {
    let written = LogWithTransactions::by(|writer, _| {
        put(writer, &of_transaction(0, 1));
        finish(writer, 1, TransactionEnd::Aborted);
        put(writer, &of_transaction(1, 2));
        finish(writer, 2, TransactionEnd::Committed);
        put(writer, &of_transaction(2, 3));
    });

    let engine = engine(&written.disk);
    let end = written.state.end;
    let followed = || {
        let mut known = LogTransactions::default();
        engine.follow_transactions(LOG, Offset::ZERO..end, &mut known, drop).unwrap();
        known
    };
    assert_eq!(followed(), written.known);

    let file = crate::world::read_file(&written.disk, &segment_path(0));
    let first = of_transaction(0, 1);
    let at = file.windows(first.body().len()).position(|bytes| bytes == first.body()).unwrap()
        + first.body().len();
    written.disk.flip_bit(&segment_path(0), Position(u64::try_from(at).unwrap()), 0).unwrap();
    assert_eq!(followed().open(), written.known.open());
    assert_eq!(followed().outcomes(end).of(ProducerId(1), Offset::ZERO), None, "its abort is damaged");
}

/// The replica that is behind has lost commit markers, and the other one has removed them.
#[test]
fn a_merge_changes_no_outcome() {
    let written = LogWithTransactions::mixed();
    let ahead = written.replica(written.disk.fork());
    let valid = written.valid();
    let goal = stable_goal(&ahead.reader());
    ahead.compact(goal, KEYS_MAX, 1 << 20);

    for file in ahead.reader().segment_files().iter().filter(|file| file.base < goal.keys) {
        let behind = written.replica(written.disk.fork());
        behind.disk.flip_bit(&segment_path(file.base.get()), Position(500), 1).unwrap();
        behind.reader().verify(Offset::ZERO, u64::MAX).unwrap();

        behind.merge(&ahead, goal).unwrap();

        let served = committed(&behind.reader());
        assert!(served.iter().all(|record| valid.contains(record)), "segment {}", file.base);
        assert!(
            compacted(&valid, goal).iter().all(|record| served.contains(record)),
            "segment {}",
            file.base
        );
        behind.compact(goal, KEYS_MAX, 1 << 20);
        assert_eq!(behind.files(), ahead.files(), "segment {}", file.base);
    }
}
