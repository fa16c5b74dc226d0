//! Conditional appends.

use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::idempotency::{BOB, key};
use crate::command::Command;
use crate::machine::tests::world::{World, batch_bytes, close, log};
use crate::outcome::{Outcome, Refusal};

/// One record of an idempotent producer, for a log that ends at `end`.
fn append_if(end: u64, producer: i64, sequence: i32) -> Command {
    let batch = batch_bytes(producer, 0, sequence, 1);
    let end = Offset(end);
    Command::AppendIf {
        log: log(1),
        append_time: TimestampMs(5),
        owner: BOB,
        end,
        key: None,
        resumes: None,
        batch,
    }
}

fn append_once_if(end: u64, key: IdempotencyKey) -> Command {
    let batch = batch_bytes(-1, -1, -1, 1);
    let end = Offset(end);
    Command::AppendIf {
        log: log(1),
        append_time: TimestampMs(5),
        owner: BOB,
        end,
        key: Some(key),
        resumes: None,
        batch,
    }
}

/// The offset of the batch and whether it is a duplicate, or the end that a conflict names.
fn result(world: &mut World, command: Command) -> Result<(u64, bool), u64> {
    let outcome = world.apply(command);
    if let Outcome::Refused(Refusal::Conflict { end, .. }) = outcome {
        return Err(end.get());
    }

    let Outcome::Appended { base_offset, duplicate, .. } = outcome else { panic!("{outcome:?}") };
    Ok((base_offset.get(), duplicate))
}

#[test]
fn only_the_first_batch_for_an_end_is_stored_and_its_retry_succeeds() {
    let mut world = World::with_logs(1);
    assert_eq!(result(&mut world, append_if(1, 7, 0)), Err(0));
    assert_eq!(result(&mut world, append_if(0, 7, 0)), Ok((0, false)));
    assert_eq!(result(&mut world, append_if(0, 8, 0)), Err(1));
    assert_eq!(result(&mut world, append_if(1, 8, 0)), Ok((1, false)));

    assert_eq!(result(&mut world, append_if(0, 7, 0)), Ok((0, true)));
}

#[test]
fn a_condition_that_is_tested_before_the_duplicate_is_noticed() {
    assert_caught(
        Defect::ConditionBeforeDuplicate,
        only_the_first_batch_for_an_end_is_stored_and_its_retry_succeeds,
    );
}

/// librdkafka reports all earlier batches as delivered when one is acknowledged.
#[test]
fn no_batch_overtakes_one_that_has_met_a_conflict() {
    let mut world = World::with_logs(1);
    world.apply(append_if(0, 7, 0));
    assert_eq!(result(&mut world, append_if(0, 7, 1)), Err(1));

    let behind = world.apply(append_if(1, 7, 2));

    assert!(
        matches!(behind, Outcome::Refused(Refusal::OutOfOrderSequence { expected: 1, .. })),
        "{behind:?}"
    );
}

#[test]
fn a_conflict_leaves_an_idempotency_key_unused() {
    let mut world = World::with_logs(1);
    assert_eq!(result(&mut world, append_once_if(5, IdempotencyKey { content: 1, ..key(1) })), Err(0));
    assert_eq!(result(&mut world, append_once_if(0, key(1))), Ok((0, false)));
    assert_eq!(result(&mut world, append_once_if(0, key(1))), Ok((0, true)));
    assert_eq!(result(&mut world, append_once_if(0, key(2))), Err(1));
}

/// The segment has later frames when the replay tests a condition again.
#[test]
fn a_replay_decides_as_the_first_apply_did() {
    for crash in [Crash::LoseUnsynced, Crash::ProcessOnly] {
        let mut world = World::with_logs(1);
        world.checkpoint();
        for (end, producer) in [(2, 7), (0, 8), (0, 9), (1, 10)] {
            world.apply(append_if(end, producer, 0));
        }

        world.crash_and_replay(crash);

        assert_eq!(result(&mut world, append_if(0, 8, 0)), Ok((0, true)));
        assert_eq!(result(&mut world, append_if(0, 9, 0)), Err(2));
        assert_eq!(result(&mut world, append_if(2, 7, 0)), Ok((2, false)));
    }
}

#[test]
fn a_deleted_generation_is_no_conflict() {
    let mut world = World::with_logs(1);
    world.apply(close(1));
    assert_eq!(world.apply(append_if(0, 7, 0)), Outcome::Refused(Refusal::LogClosed { log: log(1) }));
}
