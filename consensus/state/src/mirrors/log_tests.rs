//! Mirrored and read-only logs in a data group.

use bytes::Bytes;
use tidelog_consensus::core::ApplyTask;
use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::replica::{Checkpoint, EntryId};
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence};
use tidelog_wire::batch::{AnyBatch, BatchHeader, BatchLimits, HEADER_BYTES};
use tidelog_wire::ids::{Chain, GroupId, LeaderEpoch, Offset, ProducerId, RaftIndex, TimestampMs};
use tidelog_wire::limits::{BATCH_BYTES_CAP, ENTRY_BYTES_MAX};
use tidelog_wire::records::TransactionEnd::{self, Aborted, Committed};
use tidelog_wire::records::{ControlRecord, instead_of_removed};

use super::{
    CopyNote, Cutover, GAP_PRODUCER, Gaps, Halt, LogMode, LogsCommand, MirrorMarks, ModeChange, ModeRefusal,
    SourceFetch,
};
use crate::checkpoint::data::DataState;
use crate::checkpoint::{follow_transactions, rebuilt_state};
use crate::cluster::Replication;
use crate::command::{Command, Owner};
use crate::logs::tests::idempotency::{BOB, key, once};
use crate::logs::{LogCommand, Marks, OpenLog};
use crate::machine::tests::world::{DATA_GROUP, World, append, batch_bytes, close, engine, log, plain};
use crate::outcome::{Outcome, Refusal};
use crate::splits::SplitPlan;
use crate::test_transactions::{self, TIME, finish, permit, run};
use crate::transactions::TransactionCommand;

/// An id that a tidelog may have minted.
const OURS: i64 = 1 << 40;

/// Each revision raises the epoch base by 100.
fn change(revision: u8, mode: LogMode, gap: Option<u64>) -> Command {
    let log = log(1);
    let epoch_base = 100 * i32::from(revision);
    let change = ModeChange { log, revision: revision.into(), mode, epoch_base, gap, source_end: Offset(0) };
    Command::Mirrors(LogsCommand::SetModes { open: vec![OpenLog::first(log, 512)], changes: vec![change] })
}

fn mirrored() -> World {
    let mut world = World::new(1);
    assert_eq!(world.apply(change(1, LogMode::Mirrored, None)), Outcome::LogsOpened);
    world
}

/// The batch after `edit`, with a correct checksum.
fn edited(batch: &[u8], edit: impl FnOnce(&mut BatchHeader, &mut [u8])) -> Bytes {
    let mut header = BatchHeader::parse(batch).unwrap();
    let mut body = batch[HEADER_BYTES..].to_vec();
    edit(&mut header, &mut body);
    header.crc = crc32c::crc32c_append(crc32c::crc32c(&header.encode()[21..]), &body);
    [&header.encode()[..], &body].concat().into()
}

fn at(base: i64, epoch: i32, batch: &[u8]) -> Bytes {
    edited(batch, |header, _| (header.base_offset, header.leader_epoch) = (base, epoch))
}

fn records(base: i64, count: i32) -> Bytes {
    at(base, 4, &batch_bytes(-1, -1, -1, count))
}

fn in_transaction(base: i64, producer: i64) -> Bytes {
    at(base, 4, test_transactions::batch(run(producer, 0), 0, b"paid").bytes())
}

/// A control batch of Kafka. Kind 0 is an abort, and 1 a commit.
fn marker(base: i64, producer: i64, kind: u8) -> Bytes {
    edited(&instead_of_removed(base), |header, body| {
        header.producer_id = producer;
        header.leader_epoch = 4;
        body[8] = kind;
    })
}

fn emptied(batch: Bytes) -> Bytes {
    AnyBatch::parse(batch, BatchLimits::CAP).unwrap().without_records().bytes().clone()
}

fn fetch(world: &World, fetched: SourceFetch, batches: &[Bytes]) -> Command {
    let (end, chain) = world.reader(1).end_and_chain();
    let copy = Box::new(SourceFetch { end, chain, ..fetched });
    Command::Mirror { log: log(1), append_time: TIME, copy, batches: batches.concat().into() }
}

fn from(start: u64, source_end: u64) -> SourceFetch {
    SourceFetch { start: Offset(start), source_end: Offset(source_end), ..SourceFetch::default() }
}

fn copy(world: &mut World, batches: &[Bytes]) -> Outcome {
    world.apply(fetch(world, SourceFetch::default(), batches))
}

fn note(world: &mut World, note: CopyNote) {
    let notes = vec![(log(9), CopyNote::Unproven), (log(1), note)];
    assert_eq!(world.apply(Command::Mirrors(LogsCommand::Note { notes })), Outcome::Recorded);
}

fn marks(world: &World) -> MirrorMarks {
    world.machines.readers().mirror_marks(log(1)).unwrap()
}

/// Start, last stable offset and end.
fn bounds(world: &World) -> [u64; 3] {
    let reader = world.reader(1);
    [reader.start(), reader.stable_end(), reader.end()].map(Offset::get)
}

fn stored(world: &World) -> Vec<Bytes> {
    let reader = world.reader(1);
    let mut next = reader.start();
    let mut all = Vec::new();
    while next < reader.end() {
        let read = reader.read(next, 1 << 20).unwrap();
        next = read.next;
        all.extend(read.batches);
    }
    all
}

/// The outcome of each control batch, with its `first` and `stable`.
fn controls(world: &World) -> Vec<(TransactionEnd, u64, u64)> {
    let records = stored(world).into_iter().filter_map(|batch| ControlRecord::of(&batch));
    records.map(|record| (record.end, record.first.get(), record.stable.get())).collect()
}

/// The base offset of a client's batch, and whether it is a duplicate.
fn send(world: &mut World, resumes: Option<bool>, batch: Bytes) -> Result<(u64, bool), Outcome> {
    let outcome =
        world.apply(Command::AppendAs { log: log(1), append_time: TIME, owner: Owner(5), resumes, batch });
    let Outcome::Appended { base_offset, duplicate, .. } = outcome else { return Err(outcome) };
    Ok((base_offset.get(), duplicate))
}

fn restart(world: &mut World) {
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
}

#[test]
fn no_client_appends_unless_the_log_is_writable() {
    for (mode, refusal) in
        [(LogMode::Mirrored, ModeRefusal::Mirrored), (LogMode::ReadOnly, ModeRefusal::ReadOnly)]
    {
        let mut world = World::new(1);
        world.apply(change(2, mode, None));
        restart(&mut world);
        world.apply(change(1, LogMode::Writable, None));

        let resume = Command::Resume {
            log: log(1),
            append_time: TIME,
            inherited: true,
            batch: batch_bytes(7, 0, 5, 1),
        };

        let transactional = test_transactions::append(log(1), &permit(8, 10), 0);
        for command in [plain(1, 1, 5), append(1, 7, 0, 0, 1), resume, once(1, BOB, key(1)), transactional] {
            assert_eq!(world.apply(command), refusal.clone().of(log(1)));
        }
        assert_eq!(bounds(&world), [0, 0, 0]);
    }
}

#[test]
fn only_the_mirror_trims_its_log_or_ends_a_transaction_in_it() {
    let mut world = mirrored();
    copy(&mut world, &[in_transaction(0, 7)]);
    let log = log(1);
    let (base, chain) = world.reader(1).end_and_chain();
    for command in [
        Command::Log { log, command: LogCommand::SetLogStart { start: base } },
        Command::Transactions(TransactionCommand::EndCopied {
            log,
            producer: ProducerId(7),
            end: Aborted,
            time: TIME,
        }),
        Command::Copy { log, append_time: TIME, base, chain, after: None, batch: records(1, 1) },
        test_transactions::append(log, &permit(7, 10), 0),
    ] {
        assert_eq!(world.apply(command), ModeRefusal::Mirrored.of(log));
    }
    assert_eq!(bounds(&world), [0, 0, 1]);
}

#[test]
fn a_read_only_log_confirms_retries_and_ends_transactions() {
    let mut world = World::with_logs(1);
    let open = permit(8, 10);
    let first = test_transactions::append(log(1), &open, 0);
    world.apply(first.clone());
    world.apply(change(1, LogMode::ReadOnly, None));
    assert!(matches!(world.apply(first), Outcome::Appended { duplicate: true, .. }));
    assert_eq!(world.apply(test_transactions::append(log(1), &open, 1)), ModeRefusal::ReadOnly.of(log(1)));

    world.apply(finish(&open, Committed));
    world.apply(change(2, LogMode::Writable, None));
    assert_eq!((controls(&world), marks(&world).cutover), (vec![(Committed, 0, 2)], None));
}

#[test]
fn a_repeated_or_late_copy_changes_nothing() {
    let mut world = mirrored();
    let first = fetch(&world, SourceFetch::default(), &[records(0, 2)]);
    assert!(matches!(world.apply(first.clone()), Outcome::Mirrored { end: Offset(2), trimmed: false, .. }));
    assert!(matches!(world.apply(first), Outcome::Refused(Refusal::OtherHistory { .. })));
    world.apply(change(2, LogMode::Writable, None));
    assert_eq!(copy(&mut world, &[records(2, 1)]), ModeRefusal::NotMirrored.of(log(1)));
    assert_eq!(send(&mut world, None, records(0, 1)), Ok((2, false)));
}

#[test]
fn copies_keep_their_bytes_and_epochs_and_all_later_epochs_are_higher() {
    let mut world = mirrored();
    let mut batches: Vec<_> = (0..600).map(|base| records(base, 1)).collect();
    batches.push(at(600, 101, &records(0, 2)));
    assert_eq!(copy(&mut world, &batches), ModeRefusal::EpochTooHigh { epoch: LeaderEpoch(101) }.of(log(1)));
    world.apply(change(2, LogMode::Mirrored, None));
    copy(&mut world, &batches);
    assert!(stored(&world) == batches);

    world.apply(change(3, LogMode::Writable, None));
    restart(&mut world);
    world.apply(plain(1, 1, 5));
    for (asked, found, end) in [(9, 4, 600), (300, 101, 602), (301, 301, 603)] {
        assert_eq!(world.reader(1).epoch_end(LeaderEpoch(asked)), (LeaderEpoch(found), Offset(end)));
    }

    world.apply(close(1));
    assert_eq!(
        crate::channels::GroupProgress::closed(&world.machines, DATA_GROUP, log(1).generation),
        Some(LeaderEpoch(301))
    );
}

#[test]
fn the_largest_batch_fits_into_an_entry() {
    let mut world = mirrored();
    let mut bytes = vec![0; BATCH_BYTES_CAP];
    bytes[..HEADER_BYTES].copy_from_slice(&records(0, 1)[..HEADER_BYTES]);
    let batch = edited(&bytes, |header, _| header.length = i32::try_from(BATCH_BYTES_CAP - 12).unwrap());
    let command = fetch(&world, SourceFetch::default(), &[batch]);
    let (context, data) = crate::command::encode(command.clone());
    assert!(context.len() + data.len() <= ENTRY_BYTES_MAX);
    assert!(matches!(world.apply(command), Outcome::Mirrored { end: Offset(1), .. }));
}

/// Their epochs are below that of the leader, as are those of replaced entries.
#[test]
fn a_replay_over_a_change_of_the_leader_cuts_no_copies() {
    let mut world = mirrored();
    copy(&mut world, &[records(0, 1)]);
    world.checkpoint();
    world.term = 5;
    world.apply(change(2, LogMode::Mirrored, None));
    copy(&mut world, &[at(1, 101, &records(0, 1))]);
    world.crash_and_replay(Crash::ProcessOnly);
    assert!(!world.disk.files().iter().any(|path| path.starts_with("/data/quarantine")));
}

#[test]
fn markers_of_kafka_get_their_first_and_stable_offsets() {
    let mut world = mirrored();
    copy(&mut world, &[in_transaction(0, 0), in_transaction(1, 8), marker(2, 9, 0)]);
    assert_eq!(bounds(&world), [0, 0, 3]);
    copy(&mut world, &[marker(3, 0, 0), in_transaction(4, 0), marker(5, 8, 1), marker(6, 0, 1)]);
    assert_eq!(controls(&world), [(Aborted, 2, 0), (Aborted, 0, 1), (Committed, 1, 4), (Committed, 4, 7)]);
    let mut chained = mirrored();
    copy(&mut chained, &stored(&world));
    assert_eq!(chained.reader(1).end_and_chain(), world.reader(1).end_and_chain());
}

#[test]
fn a_log_never_ends_with_a_gap_and_no_gap_ends_a_transaction() {
    let mut world = mirrored();
    let batches = [
        in_transaction(2, 0),
        emptied(in_transaction(3, 8)),
        instead_of_removed(5),
        emptied(marker(6, 8, 1)),
    ];

    copy(&mut world, &batches);
    world.apply(fetch(&world, SourceFetch { gap_to: Offset(20), ..SourceFetch::default() }, &[]));
    assert_eq!((bounds(&world), controls(&world)), ([0, 2, 20], vec![(Aborted, 6, 2), (Aborted, 19, 2)]));
    assert_eq!(ControlRecord::of(stored(&world).last().unwrap()).unwrap().producer.id, GAP_PRODUCER);
    restart(&mut world);
    world.reader(1).inspect_all().unwrap();
    assert_eq!(world.reader(1).file_damage(), []);
}

#[test]
fn a_batch_that_cannot_be_copied_refuses_its_whole_entry() {
    let mut world = mirrored();
    copy(&mut world, &[in_transaction(0, 7)]);
    let before = (marks(&world), bounds(&world));
    let crowd: Vec<_> = (10..1_034).map(|number| in_transaction(number, number)).collect();
    for wrong in [
        marker(3, 7, 2),
        emptied(marker(3, 7, 0)),
        records(2, 5),
        records(-5, 1),
        records(1 << 50, 1),
        in_transaction(3, i64::MAX),
        edited(&records(3, 1), |header, _| header.attributes = 1 << 9),
        crowd.concat().into(),
    ] {
        let outcome = world.apply(fetch(&world, from(1, 9), &[records(1, 2), wrong]));
        assert!(
            matches!(outcome, Outcome::Refused(Refusal::Mode { reason: ModeRefusal::BadCopy { .. }, .. })),
            "{outcome:?}"
        );
        assert_eq!((marks(&world), bounds(&world)), before);
    }
}

#[test]
fn a_copy_follows_the_start_of_its_source_also_into_a_batch() {
    let mut world = mirrored();
    copy(&mut world, &[in_transaction(0, 7), records(1, 4)]);
    assert!(matches!(world.apply(fetch(&world, from(2, 5), &[])), Outcome::Mirrored { trimmed: true, .. }));
    assert_eq!(bounds(&world), [2, 2, 5]);
    world.apply(fetch(&world, from(36, 40), &[]));
    assert_eq!(bounds(&world), [5, 5, 5], "the base of the next batch is unknown");

    world.apply(fetch(&world, from(36, 40), &[records(30, 10)]));
    restart(&mut world);
    assert_eq!((bounds(&world), stored(&world)), ([36, 40, 40], vec![records(30, 10)]));
    world.apply(fetch(&world, from(1 << 34, 1 << 34), &[]));
    assert_eq!(bounds(&world), [1 << 34; 3]);
}

fn with_open_transactions() -> World {
    let mut world = mirrored();
    world.apply(fetch(&world, from(0, 10), &[in_transaction(0, 7), in_transaction(1, 8)]));
    world
}

#[test]
fn a_failover_aborts_behind_its_gap_and_happens_once() {
    let mut world = with_open_transactions();
    world.apply(change(2, LogMode::Writable, Some(1_000)));
    assert_eq!(controls(&world), [(Aborted, 0, 1), (Aborted, 1, 1_010)]);
    assert_eq!(send(&mut world, None, records(0, 3)), Ok((1_010, false)));
    world.apply(change(3, LogMode::Writable, Some(1_000)));

    let Cutover { end, source_end, next, aborted, .. } = marks(&world).cutover.unwrap();
    assert_eq!(([end, source_end, next].map(Offset::get), aborted), ([2, 10, 1_010], 2));
    assert_eq!(bounds(&world), [0, 1_013, 1_013]);
    assert_eq!([5, 6].map(|records| marks(&world).gaps.offsets_with(records, Offset(1_013))), [5, 1_012]);

    let mut without_gap = with_open_transactions();
    without_gap.apply(change(2, LogMode::Writable, Some(0)));
    assert_eq!(bounds(&without_gap), [0, 12, 12]);
}

/// Regression: a rebuilt checkpoint had no gaps, so `retention.records` removed all records before one.
#[test]
fn an_unsafe_recovery_finds_the_gaps_in_the_frames() {
    let mut world = mirrored();
    copy(&mut world, &[records(0, 2), records(500, 2)]);
    world.apply(change(2, LogMode::Writable, Some(1_000)));

    let job = world.machines.checkpoint_job(DATA_GROUP, EntryId::default()).unwrap();
    let mut checkpoint = Checkpoint { state: rebuilt_state([].into()), ..job.checkpoint().clone() };
    world.disk.crash(Crash::ProcessOnly);

    let engine = engine(&world.disk);
    for (first, gaps) in [(502, 1), (0, 2)] {
        let firsts = [(log(1), Offset(first))].into();
        follow_transactions::<Box<dyn std::error::Error>>(&engine, &mut checkpoint, &firsts).unwrap();
        let found = DataState::decode(&checkpoint.state).unwrap().marks.remove(&log(1)).unwrap().mirror.gaps;
        assert_eq!(found.ranges, [Offset(2)..Offset(500), Offset(502)..Offset(1_501)][2 - gaps..]);
    }
}

/// The disk is full from any write on. The node may take a checkpoint then, and crash.
#[test]
fn an_entry_that_a_full_disk_interrupts_ends_like_any_other() {
    let batches = [
        at(30, 4, &batch_bytes(9, 0, 0, 4)),
        in_transaction(40, 7),
        at(41, 6, &batch_bytes(9, 0, 4, 4)),
        marker(45, 7, 0),
        emptied(records(50, 5)),
    ];

    let [follows, jumps] = [0, 32].map(|start| fetch(&with_open_transactions(), from(start, 55), &batches));
    let result = |world: &World| (world.state_bytes().0, stored(world));
    for command in [follows, jumps, change(2, LogMode::Writable, Some(1_000))] {
        let mut undisturbed = with_open_transactions();
        let outcome = undisturbed.apply(command.clone());
        for (after, crashes) in (0..).flat_map(|after| [(after, false), (after, true)]) {
            let mut world = with_open_transactions();
            let fault = Fault::next(Operation::Write, Failure::NoSpace).on_path("logs/1/");
            world.disk.inject(Fault { after, lasting: Recurrence::Always, ..fault });

            let applied = world.try_task(world.next_task(command.clone()));
            if applied.stopped.is_none() {
                assert!(after > 1, "the entry has several writes");
                break;
            }

            assert_ne!(
                bounds(&world).map(|offset| offset.min(31)),
                [30, 31, 31],
                "deleted records are visible"
            );

            world.disk.clear_faults();
            if crashes {
                restart(&mut world);
            } else {
                let again = world.machines.apply(ApplyTask { group: DATA_GROUP, entries: applied.rest });
                assert_eq!(again.outcomes[0].1, outcome);
            }
            assert!(result(&world) == result(&undisturbed), "{outcome:?}: write {after}, {crashes}");
        }
    }
}

#[test]
fn a_copied_producer_retries_and_resumes_but_swallows_no_other_records() {
    for producer in [0, OURS] {
        let mut world = mirrored();
        let batch = |sequence| batch_bytes(producer, 0, sequence, 2);
        copy(&mut world, &[at(0, 4, &batch(10))]);
        world.apply(change(2, LogMode::Writable, None));
        restart(&mut world);
        assert_eq!(send(&mut world, None, batch(10)), Ok((0, true)));
        assert!(send(&mut world, None, edited(&batch(10), |_, body| body[0] = 0)).is_err());

        let other_codec = edited(&batch(10), |header, body| (header.attributes, body[0]) = (4, 0));
        assert_eq!(send(&mut world, None, other_codec).is_ok(), producer == 0, "only Kafka compresses anew");
        assert!(send(&mut world, Some(true), batch(2)).is_err());
        assert!(matches!(
            send(&mut world, None, batch(20)),
            Err(Outcome::Refused(Refusal::UnknownProducer { .. }))
        ));
        assert_eq!(send(&mut world, Some(false), batch(20)), Ok((2, false)));
        assert!(send(&mut world, Some(true), batch(30)).is_err(), "it has resumed");
    }
}

#[test]
fn an_adopted_log_learns_what_its_own_producers_have_written_elsewhere() {
    let mut world = World::with_logs(1);
    let batch = |sequence| batch_bytes(OURS, 0, sequence, 1);
    send(&mut world, None, batch(0)).unwrap();
    world.apply(change(1, LogMode::Mirrored, None));
    copy(&mut world, &[at(1, 4, &batch(1))]);
    world.apply(change(2, LogMode::Writable, None));
    assert_eq!(
        [1, 2].map(|sequence| send(&mut world, None, batch(sequence))),
        [Ok((1, true)), Ok((2, false))]
    );
}

#[test]
fn an_adopted_log_with_an_open_transaction_of_its_own_halts() {
    let mut world = World::with_logs(1);
    world.apply(test_transactions::append(log(1), &permit(8, 10), 0));
    world.apply(change(1, LogMode::Mirrored, None));
    assert_eq!(marks(&world).halt.unwrap().code, 1801);
    world.apply(finish(&permit(8, 10), Committed));
    assert_eq!(controls(&world), [(Committed, 0, 2)]);
}

#[test]
fn a_full_table_of_producers_refuses_no_copy() {
    let mut world = World::with_logs(1);
    world.apply(Command::Log { log: log(1), command: LogCommand::SetSegmentBytes { bytes: 1 << 24 } });
    world.apply(change(1, LogMode::Mirrored, None));
    let batches: Vec<_> = (0..8_200).map(|id| at(id, 4, &batch_bytes(id, 0, 0, 1))).collect();
    copy(&mut world, &batches);
    restart(&mut world);
    assert_eq!(send(&mut world, None, batch_bytes(8_199, 0, 0, 1)), Ok((8_199, true)));
}

#[test]
fn facts_take_no_late_proof_and_move_with_their_log() {
    let mut world = mirrored();
    world.apply(fetch(&world, SourceFetch { is_unproven: true, ..from(0, 5) }, &[records(0, 5)]));
    for (end, time) in [(5, 70), (6, 80)] {
        note(
            &mut world,
            CopyNote::Progress { source_end: Offset(end), complete_at: Some(TimestampMs(time)) },
        );
    }

    note(&mut world, CopyNote::Proven { end: Offset(4) });
    let known = marks(&world);
    assert_eq!((known.began_at, known.complete_at), (Some(TIME), Some(TimestampMs(70))));
    assert_eq!((known.source_end, known.unproven), (Offset(6), Some(Offset(5))));
    note(&mut world, CopyNote::Proven { end: Offset(5) });
    note(&mut world, CopyNote::Halt(Halt::new(1, &"€".repeat(500))));
    assert_eq!(copy(&mut world, &[records(5, 1)]), ModeRefusal::Halted.of(log(1)));

    let before = marks(&world);
    let child = GroupId(2);
    world.apply(Command::Split(SplitPlan { child, replication: Replication::Auto, logs: [log(1)].into() }));
    restart(&mut world);
    world.machines.reopen(child).unwrap();
    assert_eq!((before.unproven, marks(&world)), (None, before));
}

#[test]
fn format_2_mirror_marks_bytes_never_change() {
    let end = Offset(70);
    let source_end = Offset(77);
    let next = Offset(1_077);
    let mut gaps = Gaps::default();
    gaps.add(end..Offset(1_076), Offset(0));

    let mirror = MirrorMarks {
        mode: LogMode::ReadOnly,
        revision: 9,
        is_copy: true,
        copied_to: end,
        source_end,
        began_at: Some(TimestampMs(5)),
        complete_at: Some(TIME),
        unproven: Some(Offset(60)),
        halt: Some(Halt::new(1801, "why")),
        cutover: Some(Cutover { end, chain: Chain(3), source_end, next, aborted: 1, complete_at: None }),
        gaps,
        accepted: (RaftIndex(40), true),
    };

    let state =
        DataState { marks: [(log(1), Marks { mirror, ..Marks::default() })].into(), ..DataState::default() };
    let bytes = state.encode();
    assert!(
        bytes.starts_with(&[7, 0])
            && bytes.ends_with(include_bytes!("../../testdata/format-2/mirror-marks.bin"))
    );
    assert_eq!(DataState::decode(&bytes), Ok(state));
}

#[test]
fn these_tests_catch_the_seeded_defects() {
    assert_caught(Defect::MirrorLateCopy, a_repeated_or_late_copy_changes_nothing);
    assert_caught(Defect::MirrorWrongMarker, markers_of_kafka_get_their_first_and_stable_offsets);
    assert_caught(Defect::MirrorLowEpoch, copies_keep_their_bytes_and_epochs_and_all_later_epochs_are_higher);
    assert_caught(
        Defect::MirrorForgetsProducers,
        a_copied_producer_retries_and_resumes_but_swallows_no_other_records,
    );
}

/// Regression: no abort covered them. They were served as committed if a recovery lost the trim.
#[test]
fn transactions_whose_ends_the_source_has_deleted_do_not_count_as_committed() {
    for start in [4, 50] {
        let mut world = with_open_transactions();
        world.apply(fetch(&world, from(start, start), &[]));
        let known = world.reader(1).transactions(|known| known.outcomes(Offset(start)));
        assert_eq!([(7, 0), (8, 1)].map(|(id, at)| known.of(ProducerId(id), Offset(at))), [Some(Aborted); 2]);
        assert_eq!(bounds(&world), [start; 3]);
    }
}
