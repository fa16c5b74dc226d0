//! Appends with idempotency keys.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_engine::defects::{Defect, assert_caught};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::owners::append_as;
use crate::checkpoint::data::DataState;
use crate::command::{Command, Owner};
use crate::logs::{Expiries, IdempotencyKeys};
use crate::machine::table_sizes::TableSizes;
use crate::machine::tests::world::{DATA_GROUP, World, batch_bytes, close, log, plain};
use crate::outcome::{Outcome, Refusal};

pub(crate) const BOB: Owner = Owner(1);
const EVE: Owner = Owner(2);

pub(crate) const fn key(id: u8) -> IdempotencyKey {
    IdempotencyKey { id: [id; 16], content: 9, partitions: 3 }
}

/// A batch with one record.
pub(crate) fn once(generation: u64, owner: Owner, key: IdempotencyKey) -> Command {
    let batch = batch_bytes(-1, -1, -1, 1);
    Command::AppendOnce { log: log(generation), append_time: TimestampMs(5), owner, key, batch }
}

/// The offset of the batch, and whether it is a duplicate.
fn stored(world: &mut World, command: Command) -> (u64, bool) {
    let outcome = world.apply(command);
    let Outcome::Appended { base_offset, duplicate, .. } = outcome else { panic!("{outcome:?}") };
    (base_offset.get(), duplicate)
}

#[test]
fn keys_survive_in_the_checkpoint_and_in_the_raft_log() {
    let mut world = World::with_logs(1);
    world.apply(once(1, BOB, key(1)));
    world.checkpoint();
    world.apply(once(1, BOB, key(2)));
    world.crash_and_replay(Crash::LoseUnsynced);
    assert_eq!([1, 2].map(|id| stored(&mut world, once(1, BOB, key(id)))), [(0, true), (1, true)]);
}

#[test]
fn a_restore_without_keys_is_noticed() {
    assert_caught(Defect::RestoreWithoutKeys, keys_survive_in_the_checkpoint_and_in_the_raft_log);
}

#[test]
fn a_key_is_bound_to_its_first_request_for_one_principal_and_log() {
    let mut world = World::with_logs(2);
    let reserve = |key| Command::ReserveKey { log: log(1), owner: BOB, key };
    let grown = IdempotencyKey { partitions: 5, ..key(1) };
    let other = IdempotencyKey { content: 8, ..key(1) };
    for key in [key(1), grown] {
        assert_eq!(world.apply(reserve(key)), Outcome::KeyReserved { partitions: 3 });
    }

    assert_eq!(
        world.apply(once(1, BOB, grown)),
        Outcome::Refused(Refusal::OtherPartitions { partitions: 3 })
    );
    for command in [reserve(other), once(1, BOB, other)] {
        assert_eq!(world.apply(command), Outcome::Refused(Refusal::KeyReused { content: 9 }));
    }

    assert_eq!(stored(&mut world, once(1, BOB, key(1))), (0, false));
    assert_eq!(stored(&mut world, once(1, EVE, other)), (1, false));
    assert_eq!(stored(&mut world, once(2, BOB, other)), (0, false));
    world.apply(close(1));
    assert_eq!(world.apply(once(1, BOB, key(1))), Outcome::Refused(Refusal::LogClosed { log: log(1) }));
}

#[test]
fn a_full_table_refuses_only_the_new_keys_of_the_principal_that_has_filled_it() {
    let _sizes = TableSizes { keys_max: 4, ..TableSizes::REAL }.simulate();
    let mut world = World::with_logs(2);
    for id in 0..3 {
        world.apply(once(1, EVE, key(id)));
    }

    assert_eq!(world.apply(once(2, EVE, key(3))), Outcome::Refused(Refusal::TooManyKeys { kept: 3 }));
    assert_eq!(stored(&mut world, once(1, EVE, key(0))), (0, true));
    assert_eq!(stored(&mut world, once(1, BOB, key(0))), (3, false));
    assert_eq!(stored(&mut world, append_as("user:eve", 7, 0, 0)), (4, false));
    world.apply(close(1));
    assert_eq!(stored(&mut world, once(2, EVE, key(3))), (0, false));
}

#[test]
fn a_key_expires_ten_minutes_after_its_last_use_whatever_the_clocks_show_and_whoever_has_led() {
    let mut world = World::with_logs(1);
    let mut expiries = Expiries::default();
    let mut pass = |world: &mut World, minute: u64, leading: BTreeSet<_>| {
        for (_, command) in expiries.due(&world.machines, &leading, Duration::from_secs(60 * minute)) {
            world.apply(command);
        }
    };
    for command in [once(1, BOB, key(1)), once(1, BOB, key(2)), plain(1, 1, i64::MAX / 2)] {
        world.apply(command);
    }

    pass(&mut world, 0, BTreeSet::new());
    pass(&mut world, 9, [DATA_GROUP].into());
    assert_eq!(stored(&mut world, once(1, BOB, key(1))), (0, true));
    pass(&mut world, 10, [DATA_GROUP].into());
    assert_eq!([1, 2].map(|id| stored(&mut world, once(1, BOB, key(id)))), [(0, true), (3, false)]);
}

#[test]
fn the_bytes_of_keys_never_change_and_a_recovery_drops_those_of_lost_records() {
    let golden = include_bytes!("../../../testdata/format-2/data-machine-keys.bin");
    let mut state = DataState { keys: IdempotencyKeys::from_bytes(golden).unwrap(), ..DataState::default() };
    state.keys.continue_after_loss(&[(log(1), Offset(8))].into());
    let bytes = state.encode();
    assert!(bytes.starts_with(&[6, 0]) && bytes.ends_with(golden), "it has one key, for the offsets 5 to 7");
    state.keys.continue_after_loss(&[(log(1), Offset(7))].into());
    assert_eq!(state, DataState::default());
}
