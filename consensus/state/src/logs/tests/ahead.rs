//! Frames that are written before their entries are committed: which ones, and that they change no result.

use proptest::prelude::*;
use tidelog_consensus::core::WriteAheadRequest;
use tidelog_consensus::raft_log::{GroupWrite, UnsyncedFrames};
use tidelog_engine::replica::PRODUCERS_MAX;
use tidelog_engine::segment::file_name;
use tidelog_testkit::sized;
use tidelog_wire::ids::{NodeId, Offset, ProducerId, TimestampMs};
use tidelog_wire::records::TransactionEnd::{Aborted, Committed};

use super::bundles::bundle;
use super::owners;
use crate::command::{Command, Owner};
use crate::logs::command::LogCommand;
use crate::machine::table_sizes::TableSizes;
use crate::machine::tests::world::{DATA_GROUP, World, append, batch_bytes, log, open, plain};
use crate::mirrors::{LogMode, LogsCommand, ModeChange};
use crate::test_transactions::{self, finish, permit};
use crate::versions::APPLY_VERSION;

const VOTERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Two logs. The first one has one record of producer 7, and no checkpoint has it yet.
fn with_one_record(apply_version: u16, voters: &[NodeId]) -> World {
    let mut world = World::of_voters(1, apply_version, voters);
    for command in [open(1), open(2), append(1, 7, 0, 0, 1)] {
        world.apply(command);
    }
    world
}

/// Two equal worlds that can write ahead.
fn twins() -> [World; 2] {
    let mut worlds = [(); 2].map(|()| with_one_record(APPLY_VERSION, &VOTERS));
    worlds.iter_mut().for_each(World::checkpoint);
    worlds
}

/// Writes the first log ahead, as the log writer does. Returns the places of the commands that became references.
fn write_ahead(world: &mut World, commands: &[Command]) -> Vec<usize> {
    let task = world.task_of(DATA_GROUP, commands.to_vec());
    let entries: Vec<_> = task.entries.into_iter().map(|committed| committed.entry).collect();
    let request = WriteAheadRequest { group: DATA_GROUP, logs: vec![log(1)], unapplied: entries.clone() };
    let mut written = UnsyncedFrames::default();
    world.machines.write_ahead(&request, &mut written).unwrap();
    let mut writes = [GroupWrite { entries, ..GroupWrite::new(DATA_GROUP) }];
    written.refer(&world.machines.engine, &mut writes).unwrap();
    (0..commands.len()).filter(|place| writes[0].entries[*place] != request.unapplied[*place]).collect()
}

/// Writes ahead for two appends with `between` between them, and expects references at these places. Then apply
/// must give the same outcomes and files as on a replica that wrote nothing ahead.
fn expect_references(what: &str, between: Command, expected: &[usize]) {
    expect_after(what, &[], &[append(1, 7, 0, 1, 1), between, plain(1, 1, 9)], expected);
}

/// The same for any `commands` that follow the `applied` ones.
fn expect_after(what: &str, applied: &[Command], commands: &[Command], expected: &[usize]) {
    let [mut world, mut other] = twins();
    for command in applied {
        assert_eq!(world.apply(command.clone()), other.apply(command.clone()));
    }

    assert_eq!(write_ahead(&mut world, commands), expected, "{what}");
    assert_ne!(world.state_bytes().1, other.state_bytes().1, "{what}: the file has the frames");
    assert_eq!(world.state_bytes().0, other.state_bytes().0, "{what}: no checkpoint has them");
    assert_eq!(world.reader(1).end(), other.reader(1).end(), "{what}: no reader sees them");

    let apply = |world: &mut World| {
        let task = world.task_of(DATA_GROUP, commands.to_vec());
        let applied = world.try_task(task);
        assert!(applied.stopped.is_none(), "{what}: {:?}", applied.stopped);
        applied.outcomes
    };
    assert_eq!(apply(&mut world), apply(&mut other), "{what}");
    assert_eq!(world.state_bytes(), other.state_bytes(), "{what}");
}

fn of_log(generation: u64, command: LogCommand) -> Command {
    Command::Log { log: log(generation), command }
}

#[test]
fn anything_but_a_certainly_new_batch_ends_what_is_written_ahead() {
    for (what, between) in [
        ("a duplicate of an applied batch", append(1, 7, 0, 0, 1)),
        ("a duplicate of a batch that is written ahead", append(1, 7, 0, 1, 1)),
        ("a sequence that is out of order", append(1, 7, 0, 5, 1)),
        ("a trim", of_log(1, LogCommand::SetLogStart { start: Offset(2) })),
        ("the first batch of a transactional producer", test_transactions::append(log(1), &permit(8, 10), 0)),
        ("the end of a transaction", finish(&permit(8, 10), Committed)),
        ("a bundle with this log", bundle(&[plain(2, 1, 9), plain(1, 1, 9)])),
        ("a batch that needs the next segment", plain(1, 95, 9)),
        ("the end of the segment", of_log(1, LogCommand::EndSegment { base: Offset(0) })),
    ] {
        expect_references(what, between, &[0]);
    }
}

#[test]
fn cursors_and_other_logs_do_not_end_what_is_written_ahead() {
    for (what, between) in [
        ("a cursor", of_log(1, LogCommand::SetCursor { name: "audit".to_owned(), offset: Offset(1) })),
        ("a batch of another log", plain(2, 1, 9)),
        ("a bundle of other logs", bundle(&[plain(2, 1, 9), plain(3, 1, 9)])),
        ("a transaction in another log", test_transactions::append(log(2), &permit(8, 10), 0)),
        ("a trim of another log", of_log(2, LogCommand::SetLogStart { start: Offset(0) })),
    ] {
        expect_references(what, between, &[0, 2]);
    }
    expect_references("the next batch of the producer", append(1, 7, 0, 2, 1), &[0, 1, 2]);
}

#[test]
fn the_first_entry_of_a_new_leader_cuts_the_frames_of_replaced_entries() {
    let [mut world, mut other] = twins();
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9), plain(1, 2, 9)]), [0, 1]);
    for world in [&mut world, &mut other] {
        world.term = 2;
        world.apply_nothing();
    }
    assert_eq!(world.state_bytes(), other.state_bytes());
}

#[test]
fn writing_ahead_needs_apply_version_2_another_voter_and_a_checkpoint_with_the_log() {
    for (apply_version, voters, has_checkpoint, references) in
        [(2, 2, true, 1), (1, 3, true, 0), (2, 1, true, 0), (2, 3, false, 0)]
    {
        let what = format!("version {apply_version}, {voters} voters, checkpoint: {has_checkpoint}");
        let mut world = with_one_record(apply_version, &VOTERS[..voters]);
        if has_checkpoint {
            world.checkpoint();
        }

        let before = world.state_bytes();
        assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]).len(), references, "{what}");
        assert_eq!(world.state_bytes() == before, references == 0, "{what}");
    }
}

/// Release 0.1 cannot read a reference. It refuses the directory only once a checkpoint has the newer version.
#[test]
fn nothing_is_written_ahead_before_a_checkpoint_has_apply_version_2() {
    let mut world = with_one_record(1, &VOTERS);
    world.checkpoint();
    world.apply(Command::RaiseApplyVersion { version: 2 });
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), Vec::<usize>::new());
    world.checkpoint();
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), [0]);
}

/// Each new segment waited for a checkpoint, and its first batches were written twice.
#[test]
fn a_new_segment_is_written_ahead_and_stays_until_both_checkpoints_cover_its_references() {
    let [mut world, _] = twins();
    for command in [of_log(1, LogCommand::EndSegment { base: Offset(0) }), plain(1, 1, 9)] {
        world.apply(command);
    }

    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), [0]);
    world.apply(plain(1, 1, 9));
    world.apply(of_log(1, LogCommand::SetLogStart { start: Offset(3) }));

    let has_segment =
        |world: &World| world.state_bytes().1.iter().any(|(path, _)| path.ends_with(&file_name(Offset(1))));
    for _ in 0..2 {
        assert!(has_segment(&world), "a start from a kept checkpoint needs its batch");
        world.apply_nothing();
        world.checkpoint();
    }
    assert!(!has_segment(&world));
}

/// Recovery would take the next segment for one behind a gap.
#[test]
fn nothing_is_written_ahead_behind_a_removed_segment_until_the_next_checkpoint() {
    let [mut world, _] = twins();
    for command in [of_log(1, LogCommand::SetLogStart { start: Offset(1) }), plain(1, 1, 9)] {
        world.apply(command);
    }
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), Vec::<usize>::new());
    world.checkpoint();
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), [0]);
}

/// The raft log may have no other copy of the batch, so a wrong prediction must not cut it.
#[test]
fn another_frame_of_the_same_leader_stops_the_group_and_cuts_nothing() {
    let [mut world, _] = twins();
    assert_eq!(write_ahead(&mut world, &[plain(1, 1, 9)]), [0]);
    let (_, files) = world.state_bytes();
    let task = world.task_of(DATA_GROUP, vec![plain(1, 2, 9)]);
    let stopped = world.try_task(task).stopped.unwrap();
    assert!(stopped.is_bug() && stopped.to_string().contains("written ahead"), "{stopped}");
    assert_eq!(world.state_bytes().1, files);
}

#[test]
fn a_batch_with_an_owner_is_written_ahead_unless_another_sender_has_just_used_its_producer_id() {
    expect_references("another producer", owners::append_as("user:bob", 8, 0, 0), &[0, 1, 2]);
    expect_references("the same id", owners::append_as("user:bob", 7, 0, 2), &[0]);
}

#[test]
fn no_new_producer_is_written_ahead_if_another_log_may_take_the_last_space_of_the_group() {
    let _sizes = TableSizes { group_producers_max: 1, ..TableSizes::REAL }.simulate();
    let [mut world, _] = twins();
    let first = owners::append_as("user:bob", 8, 0, 0);
    let commands = [owners::in_log(2, first.clone()), first];
    assert_eq!(write_ahead(&mut world, &commands), Vec::<usize>::new());
}

/// A log with a full table wrote every batch without an owner twice.
#[test]
fn a_full_producer_table_ends_what_is_written_ahead_only_after_a_new_producer() {
    let [mut world, _] = twins();
    let others = (100..).take(PRODUCERS_MAX - 1).map(|producer| append(1, producer, 0, 0, 1));
    let task = world.task_of(DATA_GROUP, others.collect());
    assert!(world.try_task(task).stopped.is_none());

    // This batch needs a segment of its own, so the next one begins an empty one.
    world.apply(plain(1, 100, 9));
    world.apply(plain(1, 1, 9));

    let known = [append(1, 100, 0, 1, 1), append(1, 100, 0, 2, 1)];
    // The new producer evicts producer 7.
    let commands = [&known[..], &[append(1, 99, 0, 0, 1), append(1, 7, 0, 1, 1)]].concat();
    assert_eq!(write_ahead(&mut world, &commands), [0, 1, 2]);
    let task = world.task_of(DATA_GROUP, commands);
    assert!(world.try_task(task).stopped.is_none());
}

/// A batch outside of transactions, from the owner of the transactional producers.
fn outside_transaction(producer: i64, sequence: i32) -> Command {
    let owner = Owner::NODES;
    let batch = batch_bytes(producer, 0, sequence, 1);
    Command::AppendAs { log: log(1), append_time: TimestampMs(5), owner, resumes: None, batch }
}

/// Large batches in transactions were written twice, and reached half the rate of others.
#[test]
fn a_transaction_is_written_ahead_until_it_may_end_another_one_or_be_refused() {
    let write = |generation, number, sequence| {
        test_transactions::append(log(generation), &permit(8, number), sequence)
    };
    let open = [write(1, 10, 0)];
    let finished = [write(1, 10, 0), finish(&permit(8, 10), Committed)];

    for (what, applied, unapplied, expected) in [
        ("an open transaction", &open[..], [write(1, 10, 1), write(1, 10, 2)], &[0, 1, 2][..]),
        ("the next transaction", &finished, [write(1, 11, 1), write(1, 11, 2)], &[0, 1, 2]),
        ("a newer one aborts it from another log", &finished, [write(1, 11, 1), write(2, 12, 0)], &[0]),
        ("it aborts an applied one", &open, [plain(1, 1, 9), write(2, 11, 0)], &[0]),
        ("it is finished", &finished, [plain(1, 1, 9), write(1, 10, 1)], &[0]),
        ("a duplicate", &open, [write(1, 10, 1), write(1, 10, 1)], &[0]),
        ("a plain batch inside it", &finished, [write(1, 11, 1), outside_transaction(8, 2)], &[0]),
        ("it follows a plain batch", &finished, [outside_transaction(8, 1), write(1, 11, 2)], &[0]),
    ] {
        expect_after(what, applied, &[&unapplied[..], &[plain(1, 1, 9)]].concat(), expected);
    }
}

/// The command of `kind` for a producer that is in the transaction `number`. It continues what `world` has applied.
fn next_command(world: &World, kind: u8, producer: i64, number: &mut u64) -> Command {
    *number += u64::from(kind < 3);
    let sequence = |generation| {
        let known = world.machines.readers().producers(log(generation)).unwrap();
        let last = known.last_batches().find(|(id, ..)| *id == ProducerId(producer));
        // A producer that the log has forgotten does not begin again.
        last.map_or(i32::from(*number % 4 == 3), |(.., last)| last.last_sequence + 1)
    };
    match kind {
        0 => finish(&permit(producer, *number - 1), Committed),
        1 => finish(&permit(producer, *number - 1), Aborted),
        2 | 3 => test_transactions::append(log(2), &permit(producer, *number), sequence(2)),
        4 => test_transactions::append(log(1), &permit(producer, *number - 1), sequence(1)),
        5 | 6 => outside_transaction(producer, sequence(1)),
        _ => test_transactions::append(log(1), &permit(producer, *number), sequence(1)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(8, 64)))]

    /// Three producers share a table for two.
    #[test]
    fn writing_ahead_changes_no_result_of_transactions(
        rounds in prop::collection::vec(prop::collection::vec((0..12_u8, 0..3_u8), 1..5), 30),
    ) {
        let _sizes = TableSizes { producers_kept: 2, finished_kept: 2, ..TableSizes::REAL }.simulate();
        let [mut world, mut other] = twins();
        let mut numbers = [10; 3];
        for round in rounds {
            let mut commands = Vec::new();
            for (kind, producer) in round {
                let number = &mut numbers[usize::from(producer)];
                commands.push(next_command(&other, kind, 20 + i64::from(producer), number));
                other.apply(commands.last().unwrap().clone());
            }
            (1..=commands.len()).for_each(|count| drop(write_ahead(&mut world, &commands[..count])));
            let stopped = world.try_task(world.task_of(DATA_GROUP, commands)).stopped;
            prop_assert!(stopped.is_none(), "{stopped:?}");
            prop_assert!(world.state_bytes() == other.state_bytes());
        }
    }
}

#[test]
fn a_log_that_becomes_read_only_writes_nothing_more_ahead() {
    let mode = LogMode::ReadOnly;
    let source_end = Offset(0);
    let changes = vec![ModeChange { log: log(1), revision: 1, mode, epoch_base: 100, gap: None, source_end }];
    let read_only = Command::Mirrors(LogsCommand::SetModes { open: Vec::new(), changes });
    expect_references("a change of the mode", read_only.clone(), &[0]);
    let [mut world, _] = twins();
    world.apply(read_only);
    assert!(write_ahead(&mut world, &[plain(1, 1, 9)]).is_empty());
}
