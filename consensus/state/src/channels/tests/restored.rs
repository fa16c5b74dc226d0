//! A restored log has the offsets and the chains of its source.

use bytes::Bytes;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{Chain, ChannelUuid, LogId, Offset, TimestampMs};

use crate::channels::command::{ChannelStart, NewChannel};
use crate::channels::ends::LogBeginning;
use crate::channels::settings::Settings;
use crate::command::{Command, MetaCommand};
use crate::machine::tests::offsets;
use crate::machine::tests::world::{World, append, log, open, plain};
use crate::outcome::{Outcome, Refusal};
use crate::versions::APPLY_VERSION;

/// A batch of the source, with the end and the chain of the log before it.
struct SourceBatch {
    base: Offset,
    before: Chain,
    batch: Bytes,
}

/// Appends `counts` batches to log 1 and trims it to the second one. Returns the batches from there on.
fn source(world: &mut World, counts: &[i32]) -> Vec<SourceBatch> {
    world.apply(open(1));
    let mut copied = Vec::new();
    let mut base = Offset(0);
    let mut before = Chain(0);
    for (sequence, count) in (0..).zip(counts) {
        // Each batch has a producer that the target never learns.
        let command = append(1, 7 + i64::from(sequence), 0, 0, *count);
        let Command::Append { batch, .. } = command.clone() else { panic!() };
        let Outcome::Appended { last_offset, chain, .. } = world.apply(command) else { panic!() };
        copied.push(SourceBatch { base, before, batch });
        base = last_offset.plus(1);
        before = chain;
    }

    copied.remove(0);
    copied
}

/// Creates the channel `restored`, whose log begins at `first`.
fn restore(world: &mut World, first: &SourceBatch) -> LogId {
    let channel = NewChannel {
        name: "restored".to_owned(),
        uuid: ChannelUuid(9),
        partitions: 1,
        replicas: None,
        segment_bytes: 4096,
    };

    let begins = vec![LogBeginning { offset: first.base, chain: first.before }];
    let start = ChannelStart::Restored { begins, epoch_base: 0 };
    let command = MetaCommand::CreateChannels { channels: vec![channel], settings: Settings::new(), start };
    let Outcome::ChannelsCreated(created) = world.apply_meta(Command::Meta(command)) else { panic!() };
    world.reconcile();
    log(created[0].as_ref().unwrap().get())
}

fn copy(log: LogId, SourceBatch { base, before, batch }: &SourceBatch) -> Command {
    let base = *base;
    let chain = *before;
    let batch = batch.clone();
    Command::Copy { log, append_time: TimestampMs(9), base, chain, after: None, batch }
}

#[test]
fn a_restored_log_has_the_offsets_and_chains_of_its_source() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    // The generations of the source and of other channels must not collide.
    let batches = source(&mut world, &[5, 3, 4, 2]);
    for uuid in [1, 2] {
        let name = format!("other-{uuid}");
        let uuid = ChannelUuid(uuid);
        let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 4096 };
        world.apply_meta(Command::Meta(MetaCommand::create(vec![new])));
    }

    let target = restore(&mut world, &batches[0]);
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced] {
        world.crash_and_replay(crash);
        let reader = world.machines.readers().reader(target).unwrap();
        assert_eq!((reader.start(), reader.end()), (Offset(5), Offset(5)), "{crash:?}");
    }

    for batch in &batches {
        world.apply(copy(target, batch));
        world.crash_and_replay(Crash::LoseUnsynced);
    }

    let from = world.reader(1);
    let to = world.machines.readers().reader(target).unwrap();
    assert_eq!(to.end(), Offset(14));
    for offset in [5, 8, 12, 14] {
        assert_eq!(to.chain_at(Offset(offset)).unwrap(), from.chain_at(Offset(offset)).unwrap());
    }
}

/// The tool repeats a copy if it got no answer. Another writer may append in between.
#[test]
fn a_repeated_or_misplaced_copy_changes_nothing() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    let batches = source(&mut world, &[5, 3, 4]);
    let create = |uuid| NewChannel {
        name: "other".to_owned(),
        uuid: ChannelUuid(uuid),
        partitions: 1,
        replicas: None,
        segment_bytes: 4096,
    };

    world.apply_meta(Command::Meta(MetaCommand::create(vec![create(1)])));
    let target = restore(&mut world, &batches[0]);
    let early = world.apply(copy(target, &batches[1]));
    assert!(matches!(early, Outcome::Refused(Refusal::OtherHistory { end: Offset(5), .. })), "{early:?}");
    assert_eq!(offsets(&world.apply(copy(target, &batches[0]))), (5, 7, false));
    assert_eq!(offsets(&world.apply(copy(target, &batches[0]))), (5, 7, true), "the answer was lost");

    world.apply(plain(target.generation.get(), 1, 1));
    let after = world.apply(copy(target, &batches[1]));
    assert!(matches!(after, Outcome::Refused(Refusal::OtherHistory { end: Offset(9), .. })), "{after:?}");
    assert_eq!(world.machines.readers().reader(target).unwrap().end(), Offset(9));
}
