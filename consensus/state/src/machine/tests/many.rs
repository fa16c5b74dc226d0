//! Groups with many logs, and many entries that are committed together.

use tidelog_engine::storage::sim_disk::Call;

use super::world::{World, append, log, open, plain};
use super::*;
use crate::logs;

/// Number of segment syncs since the calls were last reset.
fn syncs(world: &World) -> usize {
    let of_segment = |call: &&Call| call.operation == Operation::Sync && call.path.starts_with("/data/logs");
    world.disk.calls().iter().filter(of_segment).count()
}

/// A checkpoint of a group with many logs syncs only the logs that were written since the previous
/// checkpoint.
#[test]
fn a_checkpoint_syncs_only_what_changed() {
    const LOGS: u64 = 300;
    let mut world = World::new(1);
    let logs = (1..=LOGS).map(|generation| logs::OpenLog::first(log(generation), 1 << 20)).collect();
    world.apply(Command::OpenLogs { logs });
    for generation in 1..=LOGS {
        world.apply(append(generation, 7, 0, 0, 1));
    }

    world.disk.note_calls();
    world.checkpoint();
    assert_eq!(syncs(&world), usize::try_from(LOGS).unwrap());
    world.disk.note_calls();
    for generation in [3, 77, 250] {
        world.apply(plain(generation, 1, 9));
    }

    world.checkpoint();
    assert_eq!(syncs(&world), 3);
}

/// For a small batch, a write costs more than all other work. So batches that are committed together
/// share one, also several of one producer.
#[test]
fn batches_that_are_committed_together_share_one_write() {
    let mut world = World::new(1);
    world.apply(Command::OpenLogs { logs: vec![logs::OpenLog::first(log(1), 1 << 20)] });
    world.apply(plain(1, 1, 1));
    let batches = (0..64).map(|number| append(1, number % 16, 0, i32::try_from(number).unwrap() / 16, 1));
    world.disk.note_calls();
    let applied = world.machines.apply(world.task_of(DATA_GROUP, batches.collect()));
    let writes = world.disk.calls().iter().filter(|call| call.operation == Operation::Write).count();
    assert_eq!((applied.outcomes.len(), world.reader(1).end(), writes), (64, Offset(65), 1));
}

/// The disk gets full in the middle of a group of batches. Those that were written have outcomes, and
/// the others are applied later.
#[test]
fn a_disk_that_gets_full_between_batches_repeats_and_loses_none() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 1, 1));

    // A segment has 4 KiB, so the group needs several.
    let task = world.task_of(DATA_GROUP, (0..40).map(|number| append(1, 7, 0, number * 5, 5)).collect());
    world.disk.set_free_bytes(6_000);

    let mut applied = world.machines.apply(task);
    let before = applied.outcomes.len();
    assert!(
        applied.stopped.is_some_and(|error| error.is_transient()) && (1..40).contains(&before),
        "{before}"
    );
    assert_eq!(world.reader(1).end(), Offset(1 + 5 * u64::try_from(before).unwrap()));

    world.disk.set_free_bytes(1 << 30);
    let again = world.machines.apply(ApplyTask { group: DATA_GROUP, entries: applied.rest });
    applied.outcomes.extend(again.outcomes);
    let bases = applied.outcomes.iter().map(|(_, outcome)| offsets(outcome).0);
    assert!(bases.eq((0..40).map(|number| 1 + 5 * number)), "each batch is there once");
}
