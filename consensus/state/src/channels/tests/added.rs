//! Partitions that are added to a channel with records.

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, Offset, Partition};

use crate::channels::command::{ChannelChange, NewChannel};
use crate::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand};
use crate::logs::CLOSED_MAX;
use crate::machine::tests::world::{World, plain};
use crate::versions::APPLY_VERSION;

/// The group has closed so many channels that it treats the old generation as closed, too. Only its
/// open log proves the opposite.
#[test]
fn an_old_channel_with_records_gets_a_new_log() {
    let mut world = World::new(1);
    world.register(APPLY_VERSION);
    let name = "orders".to_owned();
    let uuid = ChannelUuid(1);
    let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 4096 };
    world.apply_meta(Command::Meta(MetaCommand::create(vec![new])));
    world.reconcile();
    world.apply(plain(1, 5, 1));

    let others: Vec<Generation> =
        (2..).map(Generation).take(CLOSED_MAX.saturating_add(LOGS_PER_ENTRY_MAX)).collect();
    for generations in others.chunks(LOGS_PER_ENTRY_MAX) {
        world.apply(Command::CloseLogs { generations: generations.to_vec() });
    }

    let change = ChannelChange::Partitions { count: 2 };
    world.apply_meta(Command::Meta(MetaCommand::ChangeChannel { generation: Generation(1), change }));
    world.reconcile();
    assert!(!world.machines.catalogue().channel("orders").unwrap().is_growing());
    world.crash_and_replay(Crash::LoseUnsynced);

    let added = LogId { generation: Generation(1), partition: Partition(1) };
    assert_eq!(world.machines.readers().reader(added).map(|reader| reader.end()), Some(Offset(0)));
    assert_eq!(world.reader(1).end(), Offset(5));
}
