//! A channel that is created again continues the offsets and cursors of its name.

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{ChannelUuid, LogId, Offset};

use crate::channels::command::{ChannelStart, NewChannel};
use crate::channels::settings::Settings;
use crate::command::{Command, MetaCommand};
use crate::logs::LogCommand;
use crate::machine::tests::offsets;
use crate::machine::tests::world::{World, log, plain};
use crate::outcome::Outcome;
use crate::versions::APPLY_VERSION;

fn create(world: &mut World, command: impl Fn(Vec<NewChannel>) -> MetaCommand, uuid: u128) -> LogId {
    let name = "orders".to_owned();
    let uuid = ChannelUuid(uuid);
    let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 4096 };
    let created = world.apply_meta(Command::Meta(command(vec![new])));
    let Outcome::ChannelsCreated(created) = created else { panic!("{created:?}") };
    world.reconcile();
    log(created[0].as_ref().unwrap().get())
}

fn delete(world: &mut World, log: LogId) {
    world.apply_meta(Command::Meta(MetaCommand::DeleteChannels(vec![log.generation])));
    world.reconcile();
    assert_eq!(world.machines.catalogue().channel_of(log.generation), None);
}

fn set(log: LogId, name: &str, offset: u64) -> Command {
    Command::Log { log, command: LogCommand::SetCursor { name: name.to_owned(), offset: Offset(offset) } }
}

/// The end goes from the closed log through the catalogue to the new log. It survives a crash at
/// every step.
#[test]
fn a_log_begins_where_the_one_of_the_previous_generation_ended() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    let first = create(&mut world, MetaCommand::create, 1);
    world.apply(plain(first.generation.get(), 100, 1));
    world.apply(set(first, "billing", 40));
    delete(&mut world, first);

    // An empty generation in between changes nothing.
    let empty = create(&mut world, MetaCommand::create, 2);
    delete(&mut world, empty);

    let next = create(&mut world, MetaCommand::create, 3);
    assert_eq!(world.machines.catalogue().first_offset(next), Some(Offset(100)));
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced] {
        world.crash_and_replay(crash);
        let reader = world.machines.readers().reader(next).unwrap();
        assert_eq!((reader.start(), reader.end()), (Offset(100), Offset(100)), "{crash:?}");
        assert_eq!(world.machines.readers().cursors(next).unwrap()["billing"], Offset(100));
        if crash == Crash::ProcessOnly {
            world.checkpoint();
        }
    }

    assert_eq!(offsets(&world.apply(plain(next.generation.get(), 2, 3))), (100, 101, false));
    world.crash_and_replay(Crash::LoseUnsynced);
    let reader = world.machines.readers().reader(next).unwrap();
    assert_eq!((reader.start(), reader.end()), (Offset(100), Offset(102)));
    assert_eq!(reader.read(Offset(100), 1 << 20).unwrap().next, Offset(102));
}

#[test]
fn a_start_offset_replaces_the_end_of_the_previous_generation() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    let mut before = create(&mut world, MetaCommand::create, 1);
    world.apply(set(before, "billing", 0));
    for (uuid, start) in [(2, 70), (3, 0)] {
        world.apply(plain(before.generation.get(), 10, 1));
        delete(&mut world, before);
        let at = |channels| MetaCommand::CreateChannels {
            start: ChannelStart::At(Offset(start)),
            settings: Settings::new(),
            channels,
        };
        before = create(&mut world, at, uuid);
        assert_eq!(world.machines.readers().reader(before).unwrap().start(), Offset(start));
        assert!(world.machines.readers().cursors(before).unwrap().is_empty());
    }
}
