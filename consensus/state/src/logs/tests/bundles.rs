//! A bundle has the effect of its appends, whatever interrupts it.

use bytes::Bytes;
use tidelog_consensus::core::{ApplyTask, Proposal};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::Offset;

use super::owners::{append_as, in_log};
use crate::command::{self, BundledAppend, Command};
use crate::machine::tests::world::{DATA_GROUP, World, append, close, open, plain};
use crate::outcome::{Outcome, Refusal};

const LOGS: u64 = 6;

pub(super) fn bundle(commands: &[Command]) -> Command {
    let proposal = |command: &Command| {
        let (context, data) = command::encode(command.clone());
        Proposal { context: context.into(), data }
    };
    let proposals: Vec<Proposal> = commands.iter().map(proposal).collect();
    let appends = proposals.iter().map(|proposal| BundledAppend::of(proposal).unwrap()).collect();
    let batches: Vec<&[u8]> = proposals.iter().map(|proposal| &*proposal.data).collect();
    Command::Bundle { appends, batches: Bytes::from(batches.concat()) }
}

/// Each log has two records of producer 7.
fn with_records() -> World {
    let mut world = World::new(1);
    for generation in 1..=LOGS {
        world.apply(open(generation));
        world.apply(append(generation, 7, 0, 0, 2));
    }
    world
}

/// The next batch of each log. A repetition would store those without a producer twice.
fn next_batches() -> Command {
    let next = |log| if log % 2 == 0 { append(log, 7, 0, 2, 50) } else { plain(log, 50, 9) };
    bundle(&(1..=LOGS).map(next).collect::<Vec<_>>())
}

#[test]
fn each_batch_has_the_outcome_that_an_entry_of_its_own_would_have() {
    let commands = [
        plain(1, 1, 9),
        append(2, 7, 0, 0, 2),
        append(3, 7, 0, 5, 1),
        in_log(4, append_as("user:ann", 8, 0, 0)),
        append(5, 7, 0, 2, 1),
        plain(6, 1, 9),
        plain(99, 1, 9),
    ];

    let mut bundled = with_records();
    let mut single = with_records();
    bundled.apply(close(6));
    single.apply(close(6));

    let expected = commands.clone().map(|command| single.apply(command));
    assert!(matches!(expected[1], Outcome::Appended { duplicate: true, .. }));
    assert!(matches!(expected[2], Outcome::Refused(Refusal::OutOfOrderSequence { .. })));
    assert_eq!(bundled.apply(bundle(&commands)), Outcome::Bundled(expected.into()));
    assert_eq!(bundle(&commands).into_parts(), commands);
}

/// Applies [`next_batches`] on a disk with space for only some of them. Returns the task that must be repeated.
fn stall_within_bundle(world: &mut World) -> ApplyTask {
    world.disk.set_free_bytes(5_000);
    let applied = world.try_task(world.next_task(next_batches()));
    assert!(applied.stopped.is_some_and(|error| error.is_transient()) && applied.outcomes.is_empty());
    assert_eq!([world.reader(1).end(), world.reader(LOGS).end()], [Offset(52), Offset(2)]);
    ApplyTask { group: DATA_GROUP, entries: applied.rest }
}

#[test]
fn a_disk_that_fills_up_within_a_bundle_repeats_and_loses_no_batch() {
    let mut world = with_records();
    let mut undisturbed = with_records();
    let expected = undisturbed.apply(next_batches());

    let task = stall_within_bundle(&mut world);
    assert!(world.machines.apply(task.clone()).stopped.is_some(), "the disk is still full");
    assert!(world.machines.is_within_bundle(DATA_GROUP));
    assert_eq!(world.state_bytes().0, None, "a restart from this state would repeat the first batches");
    assert_eq!(world.machines.unsynced_checkpoint(DATA_GROUP), None);

    world.disk.set_free_bytes(1 << 30);
    assert_eq!(world.machines.apply(task).outcomes, [(None, expected)]);
    assert_eq!(world.state_bytes(), undisturbed.state_bytes());
}

#[test]
fn a_crash_within_a_bundle_repeats_and_loses_no_batch() {
    let mut undisturbed = with_records();
    undisturbed.apply(next_batches());
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 1 }] {
        let mut world = with_records();
        world.checkpoint();
        stall_within_bundle(&mut world);

        world.disk.set_free_bytes(1 << 30);
        world.crash_and_replay(crash);
        assert_eq!(world.state_bytes(), undisturbed.state_bytes(), "{crash:?}");
    }
}
