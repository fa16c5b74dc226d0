//! Producers that a log does not know: new ones, and those that it has forgotten.

use crate::command::Command;
use crate::logs::command::LogCommand;
use crate::machine::tests::offsets;
use crate::machine::tests::world::{World, append, log, open};
use crate::outcome::{Outcome, Refusal};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{ProducerId, TimestampMs};

fn resume(producer: i64, sequence: i32, inherited: bool) -> Command {
    let Command::Append { log, append_time, batch } = append(1, producer, 0, sequence, 1) else { panic!() };
    Command::Resume { log, append_time, inherited, batch }
}

fn out_of_order(producer: i64, expected: i32, found: i32) -> Outcome {
    Outcome::Refused(Refusal::OutOfOrderSequence { producer: ProducerId(producer), expected, found })
}

/// Story: a node refused the first batch of a producer, and the log accepted the second one. librdkafka
/// then reported both as delivered.
#[test]
fn the_first_batch_of_a_new_producer_is_never_overtaken() {
    let mut world = World::new(1);
    world.apply(open(1));
    let unknown = Refusal::UnknownProducer { producer: ProducerId(7), found: 1 };
    assert_eq!(world.apply(append(1, 7, 0, 1, 1)), Outcome::Refused(unknown));
    assert_eq!(world.apply(resume(7, 1, false)), out_of_order(7, 0, 1));
    assert_eq!(offsets(&world.apply(append(1, 7, 0, 0, 1))), (0, 0, false));
    assert_eq!(offsets(&world.apply(append(1, 7, 0, 1, 1))), (1, 1, false));
}

#[test]
fn an_expired_producer_resumes_also_after_a_restart() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(append(1, 7, 0, 0, 3));
    world.apply(Command::Log {
        log: log(1),
        command: LogCommand::ExpireProducers { before: TimestampMs(i64::MAX) },
    });
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(world.apply(resume(8, 3, false)), out_of_order(8, 0, 3), "a newer producer");
    assert_eq!(offsets(&world.apply(resume(7, 3, false))), (3, 3, false));
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(offsets(&world.apply(append(1, 7, 0, 4, 1))), (4, 4, false));
}

#[test]
fn an_inherited_producer_resumes_once() {
    let mut world = World::new(1);
    world.apply(open(1));
    assert_eq!(offsets(&world.apply(resume(7, 40, true))), (0, 0, false));
    assert_eq!(offsets(&world.apply(resume(7, 40, true))), (0, 0, true));
    assert_eq!(world.apply(resume(7, 42, true)), out_of_order(7, 41, 42));
}
