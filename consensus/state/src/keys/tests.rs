//! The steps of an enabling and a rotation, with late and repeated commands.

use tidelog_engine::encryption::{ChannelKey, MasterKeys, SystemEntropy};
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_tls::scram;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::fields::Field;
use tidelog_wire::ids::{ChannelUuid, ClusterId, Generation, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::*;
use crate::access::AccessChange;
use crate::channels::{ChannelState, NewChannel};
use crate::checkpoint::data::DataState;
use crate::command::{Command, MetaCommand};
use crate::logs::{LogCommand, Marks};
use crate::machine::Catalogue;
use crate::machine::tests::world::{World, append, batch_bytes, log, open, plain};
use crate::outcome::{Outcome, Refusal};

const OLD: MasterKeyId = MasterKeyId(1);
const NEW: MasterKeyId = MasterKeyId(2);
const ORDERS: Generation = Generation(1);

fn wrapped(id: u64, master: MasterKeyId) -> WrappedKey {
    WrappedKey { id: KeyId(id), number: 0, master, sealed: [7; 72] }
}

fn real_key() -> ChannelKey {
    let masters = MasterKeys::from_bytes(&[[1; 32]]);
    masters.open(&masters.new_key(masters.ids()[0], 0, &SystemEntropy).unwrap()).unwrap()
}

fn change(world: &mut World, change: KeyChange) -> Outcome {
    world.apply_meta(Command::Meta(MetaCommand::ChangeKeys(change)))
}

fn create(world: &mut World) {
    let name = "orders".to_owned();
    let uuid = ChannelUuid(1);
    let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 1 << 20 };
    world.apply_meta(Command::Meta(MetaCommand::create(vec![new])));
    world.reconcile();
}

fn add(revision: u64, key: WrappedKey) -> KeyChange {
    KeyChange::Add { revision, keys: vec![(PASSWORDS, key), (ORDERS, key)] }
}

fn report(key: u64) -> KeyChange {
    KeyChange::Report(vec![(log(1), LogKey { key: KeyId(key), plain_end: Offset(3) })])
}

fn refused(reason: KeyRefusal) -> Outcome {
    Outcome::Refused(reason.into())
}

#[test]
fn a_rotation_keeps_each_key_and_ignores_late_commands() {
    let mut world = World::new(1);
    create(&mut world);
    let enable = [KeyChange::Use { master: OLD, revision: 0 }, add(1, wrapped(10, OLD)), report(10)];
    let rotate = [
        KeyChange::Use { master: NEW, revision: 1 },
        add(2, wrapped(11, NEW)),
        report(11),
        KeyChange::Wrap(vec![(PASSWORDS, wrapped(10, NEW)), (ORDERS, wrapped(10, NEW))]),
    ];

    let mut late = Vec::new();
    for (number, step) in enable.into_iter().chain(rotate).enumerate() {
        assert!(world.machines.catalogue().check_retire(OLD).is_err());
        assert_eq!(change(&mut world, step.clone()), Outcome::Noted);
        let after = world.machines.catalogue();
        assert_eq!(after.keys_pending().is_empty(), [2, 6].contains(&number), "{step:?}");
        assert_eq!(after.allows_plain(ORDERS), number < 2);

        late.push(step);
        if number == 1 {
            late.extend([add(1, wrapped(99, OLD)), KeyChange::Wrap(vec![(ORDERS, wrapped(10, OLD))])]);
        }

        for again in &late {
            change(&mut world, again.clone());
            assert_eq!(Catalogue::decode(&world.machines.catalogue().encode()).unwrap(), *after, "{again:?}");
        }
    }

    change(&mut world, KeyChange::Wrap(vec![(ORDERS, wrapped(5, NEW))]));
    let catalogue = world.machines.catalogue();
    assert_eq!(catalogue.keys_of(ORDERS), [10, 11, 5].map(|id| wrapped(id, NEW)));
    assert_eq!(catalogue.current_key(ORDERS), Some(KeyId(11)), "an adopted key serves only reads");
    assert_eq!(change(&mut world, KeyChange::Retire { master: OLD }), Outcome::Noted);
    let back = KeyChange::Use { master: OLD, revision: 2 };
    assert_eq!(change(&mut world, back), refused(KeyRefusal::Retired { master: OLD }));
}

#[test]
fn a_new_channel_waits_for_its_key_and_takes_it_along_when_deleted() {
    let mut world = World::new(1);
    change(&mut world, KeyChange::Use { master: OLD, revision: 0 });
    create(&mut world);

    let state = |world: &World| world.machines.catalogue().channel_of(ORDERS).unwrap().state;
    for step in [add(1, wrapped(10, OLD)), report(10)] {
        assert_eq!(state(&world), ChannelState::Creating);
        assert!(!world.machines.catalogue().allows_plain(ORDERS));
        change(&mut world, step);
        world.reconcile();
    }

    assert_eq!(state(&world), ChannelState::Active);
    world.apply_meta(Command::Meta(MetaCommand::DeleteChannels(vec![ORDERS])));
    world.reconcile();
    change(&mut world, add(1, wrapped(10, OLD)));

    let catalogue = world.machines.catalogue();
    assert_eq!(
        (catalogue.keys_of(ORDERS).len(), catalogue.deleted_needing(OLD)),
        (0, vec![(ORDERS, "orders")])
    );
}

#[test]
fn a_log_with_a_key_refuses_plain_batches_and_earlier_keys_also_after_a_crash() {
    let mut world = World::new(1);
    let first = real_key();
    let second = real_key();
    let with = |key: &ChannelKey| {
        let batch = AnyBatch::parse(batch_bytes(-1, -1, -1, 1), BatchLimits::CAP).unwrap();
        Command::Append {
            log: log(1),
            append_time: TimestampMs(5),
            batch: key.encrypt_computed(&batch).into_bytes(),
        }
    };

    let use_key = |key: &ChannelKey, replaces| Command::Log {
        log: log(1),
        command: LogCommand::UseKey { key: key.id(), replaces },
    };
    world.apply(open(1));
    world.apply(append(1, 7, 0, 0, 3));
    assert_eq!(world.apply(use_key(&first, None)), Outcome::SegmentEnded);
    assert!(
        matches!(world.apply(with(&second)), Outcome::Appended { .. }),
        "a leader may be ahead of its log"
    );

    world.apply(use_key(&second, Some(first.id())));
    world.apply(use_key(&first, None));
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    for late in [plain(1, 1, 5), append(1, 7, 0, 3, 1), with(&first)] {
        assert_eq!(world.apply(late), Outcome::Refused(Refusal::StaleKey { log: log(1) }));
    }

    assert!(matches!(world.apply(append(1, 7, 0, 0, 3)), Outcome::Appended { duplicate: true, .. }));
    assert!(matches!(world.apply(with(&second)), Outcome::Appended { base_offset: Offset(4), .. }));
    assert_eq!(
        world.machines.readers().log_key(log(1)),
        Some(LogKey { key: second.id(), plain_end: Offset(3) })
    );
    assert_eq!(world.state_bytes().1.len(), 3, "each key begins a segment");
}

#[test]
fn a_late_seal_brings_no_old_password_back() {
    let mut world = World::new(1);
    let key = real_key();
    let password = |text: &str| scram::user_keys(ClusterId(1), "alice", text);
    let sealed = |text: &str| {
        let mut keys = password(text);
        keys.sha256.iter_mut().chain(&mut keys.sha512).for_each(|keys| seal_password(&key, "alice", keys));
        keys
    };
    let set = |keys| {
        Command::Meta(MetaCommand::ChangeAccess(AccessChange::SetUser { name: "alice".to_owned(), keys }))
    };

    assert_eq!(world.apply_meta(set(password("old"))), Outcome::Noted);
    change(&mut world, KeyChange::Use { master: OLD, revision: 0 });
    assert_eq!(world.apply_meta(set(password("new"))), refused(KeyRefusal::PlainPassword));
    assert_eq!(world.apply_meta(set(sealed("new"))), Outcome::Noted);
    change(&mut world, KeyChange::Seal(vec![("alice".to_owned(), sealed("old"))]));

    let catalogue = Catalogue::decode(&world.machines.catalogue().encode()).unwrap();
    let mut stored = catalogue.user("alice").unwrap().sha512.clone().unwrap();
    let known = [key].into_iter().collect();
    assert!(open_password(&known, "bob", &mut stored).is_err());
    open_password(&known, "alice", &mut stored).unwrap();
    assert_eq!(Some(stored), password("new").sha512);
}

#[test]
fn the_bytes_of_keys_in_checkpoints_never_change() {
    let mut world = World::new(1);
    create(&mut world);
    for step in [KeyChange::Use { master: OLD, revision: 0 }, add(1, wrapped(10, OLD)), report(10)] {
        change(&mut world, step);
    }

    let catalogue = world.machines.catalogue();
    let golden = include_bytes!("../../testdata/format-2/catalogue-keys.bin");
    assert_eq!(catalogue.keys.to_bytes(), golden.as_slice());
    assert!(catalogue.encode().starts_with(&[10, 0]) && catalogue.encode().ends_with(golden));

    let key = Some(KeyMark { key: KeyId(11), superseded: vec![KeyId(10)], plain_end: Offset(3) });
    let state =
        DataState { marks: [(log(1), Marks { key, ..Marks::default() })].into(), ..DataState::default() };
    let bytes = state.encode();
    assert!(
        bytes.starts_with(&[8, 0]) && bytes.ends_with(include_bytes!("../../testdata/format-2/key-mark.bin"))
    );
    assert_eq!(DataState::decode(&bytes), Ok(state));
}

/// Regression: a forged checkpoint had the report of a partition that its channel lacks. The next report failed
/// a debug assertion.
#[test]
fn a_checkpoint_with_the_report_of_an_unknown_partition_is_rejected() {
    let mut world = World::new(1);
    create(&mut world);
    change(&mut world, KeyChange::Use { master: OLD, revision: 0 });
    change(&mut world, add(1, wrapped(10, OLD)));

    let mut forged = Catalogue::clone(&world.machines.catalogue());
    assert_eq!(forged.apply(MetaCommand::ChangeKeys(report(10))), Outcome::Noted);
    assert_eq!(Catalogue::decode(&forged.encode()).unwrap(), forged);

    let unknown = LogId { generation: ORDERS, partition: Partition(1) };
    let key = LogKey { key: KeyId(10), plain_end: Offset(3) };
    forged.channels.get_mut(&ORDERS).unwrap().groups.extend_from_within(..);
    forged.apply(MetaCommand::ChangeKeys(KeyChange::Report(vec![(unknown, key)])));
    forged.channels.get_mut(&ORDERS).unwrap().groups.truncate(1);

    assert_eq!(Catalogue::decode(&forged.encode()).unwrap_err().field, "keys");
}
