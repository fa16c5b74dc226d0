//! The marks of a log: its start if only the archive has the oldest records, and its compaction goal.

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::Offset;

use crate::checkpoint::rebuilt_state;
use crate::command::Command;
use crate::logs::command::LogCommand;
use crate::machine::tests::world::{World, close, log, open, plain};
use crate::outcome::{Outcome, Refusal};
use crate::versions::APPLY_VERSION;

fn local_start(start: u64) -> Command {
    Command::Log { log: log(1), command: LogCommand::SetLocalStart { start: Offset(start) } }
}

fn log_start(start: u64) -> Command {
    Command::Log { log: log(1), command: LogCommand::SetLogStart { start: Offset(start) } }
}

/// The log start, and the first record on the node.
fn starts(world: &World) -> (u64, u64) {
    let start = world.machines.readers().log_start(log(1)).unwrap();
    (start.get(), world.reader(1).start().get())
}

#[test]
fn the_log_start_stays_when_only_the_nodes_remove_records() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    world.apply(open(1));
    for _ in 0..4 {
        world.apply(plain(1, 10, 1));
    }

    assert_eq!(starts(&world), (0, 0));
    assert_eq!(world.apply(local_start(20)), Outcome::LogStartSet { start: Offset(20) });
    assert_eq!(starts(&world), (0, 20));
    // Some replicas restart from a checkpoint, and others apply the entries again.
    world.crash_and_replay(Crash::PowerCut { seed: 3 });
    assert_eq!(starts(&world), (0, 20));

    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    assert_eq!(starts(&world), (0, 20));

    assert_eq!(world.apply(log_start(10)), Outcome::LogStartSet { start: Offset(10) });
    assert_eq!(starts(&world), (10, 20), "retention has removed archived records");
    world.apply(local_start(15));
    assert_eq!(starts(&world), (10, 20), "late, so without effect");
    world.apply(log_start(30));
    assert_eq!(starts(&world), (30, 30));

    world.apply(local_start(40));
    assert_eq!(starts(&world), (30, 40));
    let beyond = world.apply(local_start(41));
    assert!(matches!(beyond, Outcome::Refused(Refusal::OffsetOutOfRange { .. })), "{beyond:?}");
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(starts(&world), (30, 40));
}

/// Regression: in a forged checkpoint, the log start was above the first record on the node. The
/// next command for the log failed a debug assertion.
#[test]
fn a_checkpoint_with_a_log_start_above_the_local_start_is_rejected() {
    for (first, expected) in [(0, None), (10, None), (11, Some("archived_from"))] {
        let mut world = World::new(1);
        world.register(APPLY_VERSION);
        world.apply(open(1));
        world.apply(plain(1, 10, 1));
        world.apply(plain(1, 10, 1));
        world.apply(local_start(10));

        let state = rebuilt_state([(log(1), Offset(first))].into());
        assert_eq!(world.rejected_field(|checkpoint| checkpoint.state = state), expected, "{first}");
    }
}

#[test]
fn the_archive_keeps_its_records_before_a_gap_until_a_trim_names_them() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    world.apply(open(1));
    for _ in 0..6 {
        world.apply(plain(1, 10, 1));
    }

    let skip =
        |start| Command::Log { log: log(1), command: LogCommand::SkipArchive { start: Offset(start) } };
    let kept_from = |world: &World| world.machines.readers().archive_start(log(1)).unwrap().get();
    world.apply(local_start(20));
    world.apply(skip(20));
    assert_eq!(starts(&world), (0, 20), "late, so without effect");

    assert_eq!(world.apply(skip(30)), Outcome::LogStartSet { start: Offset(30) });
    assert_eq!((kept_from(&world), starts(&world)), (0, (30, 30)));
    world.apply(skip(40));
    world.apply(local_start(50));
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    assert_eq!((kept_from(&world), starts(&world)), (0, (40, 50)), "two gaps");

    world.apply(log_start(10));
    assert_eq!((kept_from(&world), starts(&world)), (10, (40, 50)));
    world.apply(log_start(40));
    assert_eq!((kept_from(&world), starts(&world)), (40, (40, 50)));
}

#[test]
fn only_logs_with_a_compaction_goal_are_listed_for_the_compactor() {
    let mut world = World::new(1);
    for generation in [1, 2] {
        world.apply(open(generation));
        world.apply(plain(generation, 10, 1));
    }

    let goal = CompactionGoal { keys: Offset(10), tombstones: Offset::ZERO };
    world.apply(Command::Log { log: log(2), command: LogCommand::Compact { goal } });
    assert_eq!(world.machines.readers().logs_with_goal(), [log(2)]);
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(world.machines.readers().logs_with_goal(), [log(2)]);
    world.apply(close(2));
    assert_eq!(world.machines.readers().logs_with_goal(), []);
}
