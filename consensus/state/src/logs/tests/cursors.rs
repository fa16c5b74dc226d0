//! Cursors, and the expiry of producers.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{GroupId, Offset, TimestampMs};

use crate::command::Command;
use crate::logs::command::LogCommand;
use crate::logs::expiry_commands::Expiries;
use crate::logs::marks::CURSORS_PER_LOG_MAX;
use crate::machine::tests::world::{DATA_GROUP, World, append, close, log, open, plain};
use crate::outcome::{Outcome, Refusal};

fn set(generation: u64, name: &str, offset: u64) -> Command {
    Command::Log {
        log: log(generation),
        command: LogCommand::SetCursor { name: name.to_owned(), offset: Offset(offset) },
    }
}

fn at(world: &World, generation: u64, name: &str) -> Option<u64> {
    world.machines.readers().cursors(log(generation))?.get(name).map(|at| at.get())
}

/// A cursor keeps its position over crashes and checkpoints.
#[test]
fn a_cursor_survives_crashes_and_checkpoints() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 10, 1));
    assert_eq!(world.apply(set(1, "billing", 4)), Outcome::CursorSet { offset: Offset(4) });
    world.checkpoint();
    assert_eq!(world.apply(set(1, "audit", 9)), Outcome::CursorSet { offset: Offset(9) });
    assert_eq!(world.apply(set(1, "billing", 7)), Outcome::CursorSet { offset: Offset(7) });
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 3 }] {
        world.crash_and_replay(crash);
        assert_eq!((at(&world, 1, "billing"), at(&world, 1, "audit")), (Some(7), Some(9)), "{crash:?}");
    }

    let delete = |name: &str| Command::Log {
        log: log(1),
        command: LogCommand::DeleteCursor { name: name.to_owned() },
    };
    assert_eq!(world.apply(delete("audit")), Outcome::CursorDeleted);
    assert_eq!(world.apply(delete("audit")), Outcome::CursorDeleted, "repeated");
    assert_eq!(world.machines.readers().cursors(log(1)).unwrap(), [("billing".to_owned(), Offset(7))].into());
}

/// A cursor below the log start returns the log start. The cursors of a deleted channel are gone.
#[test]
fn a_cursor_returns_the_log_start_after_a_purge_and_ends_with_its_generation() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 10, 1));
    world.apply(set(1, "billing", 4));
    world.apply(Command::Log { log: log(1), command: LogCommand::SetLogStart { start: Offset(10) } });
    assert_eq!(at(&world, 1, "billing"), Some(10));
    assert_eq!(world.apply(set(1, "billing", 3)), Outcome::CursorSet { offset: Offset(3) }, "a late command");
    assert_eq!(at(&world, 1, "billing"), Some(10));

    // The next generation of the name has no cursors.
    world.apply(close(1));
    world.apply(open(2));
    assert_eq!((at(&world, 1, "billing"), at(&world, 2, "billing")), (None, None));

    let late = world.apply(set(1, "billing", 1));
    assert_eq!(late, Outcome::Refused(Refusal::LogClosed { log: log(1) }));
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(at(&world, 2, "billing"), None);
}

#[test]
fn cursors_are_bounded_in_number_name_and_place() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 2, 1));
    assert!(matches!(world.apply(set(1, "a b", 0)), Outcome::Refused(Refusal::InvalidName { .. })));
    assert!(matches!(world.apply(set(1, "a", 3)), Outcome::Refused(Refusal::OffsetOutOfRange { .. })));
    assert!(matches!(world.apply(set(9, "a", 0)), Outcome::Refused(Refusal::LogUnknown { .. })));
    for number in 0..CURSORS_PER_LOG_MAX {
        assert!(matches!(world.apply(set(1, &format!("c{number}"), 2)), Outcome::CursorSet { .. }));
    }

    assert!(matches!(world.apply(set(1, "more", 2)), Outcome::Refused(Refusal::TooManyCursors { .. })));
    assert_eq!(world.apply(set(1, "c0", 1)), Outcome::CursorSet { offset: Offset(1) }, "it is there already");
    world.apply(Command::Log { log: log(1), command: LogCommand::DeleteCursor { name: "c0".to_owned() } });
    assert_eq!(world.apply(set(1, "more", 2)), Outcome::CursorSet { offset: Offset(2) });
}

const HOUR: i64 = 3_600_000;

fn append_at(producer: i64, sequence: i32, hours: i64) -> Command {
    let Command::Append { log, batch, .. } = append(1, producer, 0, sequence, 1) else { unreachable!() };
    Command::Append { log, batch, append_time: TimestampMs(hours * HOUR) }
}

/// The proposals of a leader that has waited for an hour.
fn due(world: &World) -> Vec<(GroupId, Command)> {
    let leading = [DATA_GROUP].into();
    let mut expiries = Expiries::default();
    assert_eq!(expiries.due(&world.machines, &leading, Duration::ZERO), []);
    expiries.due(&world.machines, &leading, Duration::from_secs(3_600))
}

/// An entry removes a producer seven days after its last batch, measured in the log's own time. An
/// active producer stays, and a log without appends removes none.
#[test]
fn producers_that_were_silent_too_long_are_expired_by_an_entry() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(append_at(1, 0, 0));
    world.apply(append_at(2, 0, 1));
    world.apply(append_at(2, 1, 24 * 7 + 1));
    assert_eq!(due(&world), [], "one entry removes the producers of an hour");

    world.apply(append_at(2, 2, 24 * 7 + 2));
    let proposed = due(&world);
    let expire =
        Command::Log { log: log(1), command: LogCommand::ExpireProducers { before: TimestampMs(2 * HOUR) } };
    assert_eq!(proposed, [(DATA_GROUP, expire.clone())]);

    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(due(&world), proposed, "a restart finds them too");
    assert_eq!(world.apply(expire), Outcome::ProducersExpired);
    assert_eq!(due(&world), []);

    // The removed producer is unknown. The other one must continue its sequence.
    let unknown = world.apply(append_at(1, 40, 24 * 8));
    assert!(matches!(unknown, Outcome::Refused(Refusal::UnknownProducer { .. })), "{unknown:?}");
    let jump = world.apply(append_at(2, 40, 24 * 8));
    assert!(matches!(jump, Outcome::Refused(Refusal::OutOfOrderSequence { .. })), "{jump:?}");
}

/// Past bug: the clock of a new leader was a month ahead. After its first append, all other
/// producers of the log seemed to be silent for a month and were removed at once. One of them
/// retried a batch, and it was appended twice.
#[test]
fn a_clock_jump_removes_no_producer_that_may_still_retry() {
    let mut world = World::new(1);
    let leading = BTreeSet::from([DATA_GROUP]);
    let mut expiries = Expiries::default();
    let mut due = |world: &World, minutes: u64| {
        let now = Duration::from_secs(minutes * 60);
        expiries
            .due(&world.machines, &leading, now)
            .into_iter()
            .map(|(_, command)| command)
            .collect::<Vec<_>>()
    };

    world.apply(open(1));
    world.apply(append_at(1, 0, 0));
    // This producer is due. Another jump follows while the leader waits.
    world.apply(append_at(2, 0, 24 * 8));
    assert_eq!(due(&world, 0), []);

    world.apply(append_at(3, 0, 24 * 38));
    assert_eq!(due(&world, 59), []);
    let expired = due(&world, 60);
    assert_eq!(
        expired,
        [Command::Log {
            log: log(1),
            command: LogCommand::ExpireProducers { before: TimestampMs(24 * HOUR) }
        }]
    );
    assert_eq!(due(&world, 61), [], "the proposal is in flight");

    world.apply(expired[0].clone());
    let retry = world.apply(append_at(2, 0, 24 * 38));
    assert!(matches!(retry, Outcome::Appended { duplicate: true, .. }), "{retry:?}");
    // A new leader starts its own wait.
    let others = Expiries::default().due(&world.machines, &leading, Duration::from_secs(1 << 30));
    assert_eq!(others, []);
}
