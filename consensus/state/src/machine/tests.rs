//! Group machines on a simulated disk: determinism, restarts, producers, and the generations of a
//! channel.

mod invariants;
mod many;
mod random;
pub(crate) mod world;

use std::path::Path;

use super::*;
use crate::channels::{self, NewChannel};
use crate::command::{self, MetaCommand};
use crate::logs::{self, LogCommand};
use bytes::Bytes;
use tidelog_engine::log::LogError;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::{Crash, Failure, Fault, Operation, Recurrence};
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, Offset, ProducerId, TimestampMs};
use world::{DATA_GROUP, World, append, close, log, open, plain};

pub(crate) fn offsets(outcome: &Outcome) -> (u64, u64, bool) {
    let Outcome::Appended { base_offset, last_offset, duplicate, .. } = outcome else {
        panic!("{outcome:?}")
    };
    (base_offset.get(), last_offset.get(), *duplicate)
}

/// Offsets have no gaps, whatever other entries the raft log has. Append times never decrease.
#[test]
fn batches_get_dense_offsets_and_times_that_never_fall() {
    let mut world = World::new(1);
    world.apply(open(1));
    assert_eq!(offsets(&world.apply(plain(1, 3, 100))), (0, 2, false));
    world.apply_nothing();
    world
        .apply(Command::Log { log: log(1), command: LogCommand::ExpireProducers { before: TimestampMs(0) } });

    let outcome = world.apply(plain(1, 2, 50));
    assert_eq!(offsets(&outcome), (3, 4, false));
    let Outcome::Appended { append_time, .. } = outcome else { panic!() };
    assert_eq!(append_time, TimestampMs(100), "the leader's clock went back");
}

/// A producer's retry gets the offsets of the original batch.
#[test]
fn a_retry_is_answered_and_not_appended() {
    let mut world = World::new(1);
    world.apply(open(1));
    let first = world.apply(append(1, 7, 0, 0, 3));
    world.apply(append(1, 7, 0, 3, 2));

    let retry = world.apply(append(1, 7, 0, 0, 3));
    assert_eq!(offsets(&retry), (0, 2, true));
    let (Outcome::Appended { chain: one, .. }, Outcome::Appended { chain: other, .. }) = (first, retry)
    else {
        panic!()
    };
    assert_eq!(one, other);
    assert_eq!(world.reader(1).end(), Offset(5));
}

#[test]
fn gaps_are_refused_and_older_epochs_are_fenced() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(append(1, 7, 0, 0, 3));
    assert_eq!(
        world.apply(append(1, 7, 0, 4, 1)),
        Outcome::Refused(Refusal::OutOfOrderSequence { producer: ProducerId(7), expected: 3, found: 4 })
    );

    world.apply(append(1, 7, 1, 0, 1));
    assert_eq!(
        world.apply(append(1, 7, 0, 3, 1)),
        Outcome::Refused(Refusal::ProducerFenced { producer: ProducerId(7), current: 1, found: 0 })
    );
    assert_eq!(world.reader(1).end(), Offset(4));
}

/// A late entry of a deleted generation is refused. A late `OpenLogs` does not open its logs again.
#[test]
fn a_closed_generation_stays_closed_while_the_next_one_is_open() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 2, 1));
    world.apply(close(1));
    world.apply(open(2));

    // Late entries of the first generation.
    assert_eq!(world.apply(plain(1, 2, 2)), Outcome::Refused(Refusal::LogClosed { log: log(1) }));
    assert_eq!(world.apply(open(1)), Outcome::LogsOpened, "a repeated command is harmless");
    assert_eq!(world.apply(plain(1, 2, 2)), Outcome::Refused(Refusal::LogClosed { log: log(1) }));
    assert_eq!(world.apply(close(1)), Outcome::LogsClosed);

    // The second generation starts at offset 0.
    assert_eq!(offsets(&world.apply(plain(2, 1, 3))), (0, 0, false));
    assert_eq!(world.machines.closed(DATA_GROUP, Generation(1)), Some(LeaderEpoch(1)));
    assert!(world.machines.readers().reader(log(1)).is_none());
}

#[test]
fn an_unknown_log_and_a_trim_beyond_the_end_are_refused() {
    let mut world = World::new(1);
    assert_eq!(world.apply(plain(9, 1, 1)), Outcome::Refused(Refusal::LogUnknown { log: log(9) }));
    world.apply(open(1));
    world.apply(plain(1, 4, 1));
    let trim =
        |start| Command::Log { log: log(1), command: LogCommand::SetLogStart { start: Offset(start) } };
    assert_eq!(world.apply(trim(3)), Outcome::LogStartSet { start: Offset(3) });
    assert_eq!(world.apply(trim(1)), Outcome::LogStartSet { start: Offset(3) });
    assert!(matches!(world.apply(trim(5)), Outcome::Refused(Refusal::OffsetOutOfRange { .. })));
}

#[test]
fn groups_take_only_their_own_kind_of_command() {
    let mut world = World::new(1);
    let mint = || Command::Meta(MetaCommand::MintProducer);
    assert_eq!(world.apply(mint()), Outcome::Refused(Refusal::WrongGroup { group: DATA_GROUP }));
    assert_eq!(world.apply_meta(open(1)), Outcome::Refused(Refusal::WrongGroup { group: GroupId::META }));
    assert_eq!(world.apply_meta(mint()), Outcome::ProducerMinted(ProducerId(1)));
}

/// After a crash without a newer checkpoint, all entries are applied again over the existing
/// frames. The result has the same bytes.
#[test]
fn replay_over_frames_that_are_there_gives_the_same_bytes() {
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 5 }] {
        let mut world = World::new(1);
        world.apply(open(1));
        for number in 0..10 {
            world.apply(append(1, 7, 0, number * 2, 2));
        }

        world.checkpoint();
        for number in 10..40 {
            world.apply(append(1, 7, 0, number * 2, 2));
        }

        let before = world.state_bytes();
        let outcomes = world.outcomes.clone();
        world.crash_and_replay(crash);
        assert_eq!(world.state_bytes(), before, "{crash:?}");
        assert_eq!(world.outcomes, outcomes, "{crash:?}");
        assert_eq!(world.reader(1).end(), Offset(80));
    }
}

/// If a replica cannot write, apply stops. It neither skips the entry nor continues after it.
#[test]
fn a_replica_that_cannot_write_stands_still() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 1, 1));

    let fault = Fault::next(Operation::Write, Failure::Io).on_path("logs");
    world.disk.inject(Fault { lasting: Recurrence::Always, ..fault });
    let at = world.machines.applied(DATA_GROUP).unwrap();
    let applied = world.machines.apply(world.next_task(plain(1, 1, 2)));
    assert!(matches!(applied.stopped, Some(ApplyError::CannotWrite { .. })), "{:?}", applied.stopped);
    assert_eq!(applied.applied, at);

    world.disk.clear_faults();
    let again = world.machines.apply(world.next_task(plain(1, 1, 2)));
    assert!(matches!(again.stopped, Some(ApplyError::Stopped { .. })), "{:?}", again.stopped);
    assert!(world.machines.checkpoint_job(DATA_GROUP, at).is_none(), "it does not count in checkpoints");
}

/// After a full disk, the same entry is passed again and applied.
#[test]
fn a_full_disk_stops_apply_until_it_has_free_space() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 1, 1));
    world.disk.set_free_bytes(0);

    let task = world.next_task(plain(1, 1, 2));
    let applied = world.machines.apply(task.clone());
    assert!(applied.stopped.is_some_and(|error| error.is_transient()));
    world.disk.set_free_bytes(1 << 30);
    let again = world.machines.apply(task);
    assert!(again.stopped.is_none());
    assert_eq!(offsets(&again.outcomes[0].1), (1, 1, false));
}

/// Past bug: emptying a log seals its segment. If the disk was too full for that, the group stopped
/// permanently. Now apply continues once there is space, as for a batch.
#[test]
fn a_disk_too_full_to_empty_a_log_stops_apply_until_it_has_free_space() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 1, 1));
    world.disk.set_free_bytes(0);

    let task =
        world.next_task(Command::Log { log: log(1), command: LogCommand::SetLogStart { start: Offset(1) } });
    let stopped = world.machines.apply(task.clone()).stopped.unwrap();
    assert!(
        matches!(stopped, ApplyError::CannotChange { source: LogError::DiskFull { .. }, .. }),
        "{stopped}"
    );
    assert!(stopped.is_transient());

    world.disk.set_free_bytes(1 << 30);
    let again = world.machines.apply(task);
    assert!(again.stopped.is_none());
    assert_eq!(again.outcomes[0].1, Outcome::LogStartSet { start: Offset(1) });
    assert_eq!(world.reader(1).start(), Offset(1));
}

/// Past bug: only written checkpoints kept files. A trim that was applied while a checkpoint was
/// being written unlinked files that it was about to name, and the next start found gaps. Now the
/// job keeps them, and releases them if it is dropped.
#[test]
fn a_trim_unlinks_nothing_that_a_checkpoint_under_way_names() {
    for finished in [true, false] {
        let mut world = World::new(1);
        world.apply(open(1));
        for number in 0..100 {
            world.apply(plain(1, 2, number));
        }

        let durable = world.machines.applied(DATA_GROUP).unwrap();
        let job = world.machines.checkpoint_job(DATA_GROUP, durable).unwrap();
        let first = Path::new("/data/logs/1/0/00000000000000000000.seg").to_path_buf();
        world.apply(Command::Log { log: log(1), command: LogCommand::SetLogStart { start: Offset(200) } });
        assert!(world.disk.files().contains(&first), "the job names it");

        if finished {
            world.machines.checkpoint_done(&job.run().unwrap()).unwrap();
            assert!(world.disk.files().contains(&first), "the checkpoint names it");
            let before = world.state_bytes().0;
            world.crash_and_replay(Crash::PowerCut { seed: 1 });
            assert_eq!(world.state_bytes().0, before);
        } else {
            drop(job);
            assert!(!world.disk.files().contains(&first), "nothing names it any more");
        }
    }
}

/// An entry of an unknown version stops apply. A gap in the entries is rejected as a bug.
#[test]
fn unknown_and_misplaced_entries_stop_apply() {
    let mut world = World::new(1);
    world.apply(open(1));
    let mut task = world.next_task(plain(1, 1, 1));
    task.entries[0].entry.set_context(Bytes::from_static(&[9, 0, 1, 0]));
    let applied = world.machines.apply(task);
    assert!(matches!(applied.stopped, Some(ApplyError::Entry(command::EntryError::UnknownVersion { .. }))));

    let mut world = World::new(2);
    let mut task = world.next_task(open(1));
    task.entries[0].index = RaftIndex(99);
    assert!(matches!(world.machines.apply(task).stopped, Some(ApplyError::OutOfOrder { .. })));
}

/// A damaged batch stops apply here, because a refusal could make this replica diverge. An intact
/// batch that breaks a rule is refused on every replica.
#[test]
fn a_damaged_batch_stops_apply_and_a_bad_one_is_refused() {
    let mut world = World::new(1);
    world.apply(open(1));
    let batch = |bytes: Vec<u8>| Command::Append {
        log: log(1),
        append_time: TimestampMs(1),
        batch: Bytes::from(bytes),
    };
    let mut bad = world::batch_bytes(-1, -1, -1, 2).to_vec();

    bad[22] |= 0b10_0000; // A control batch, with a corrected checksum.
    let crc = crc32c::crc32c(&bad[21..]);
    bad[17..21].copy_from_slice(&crc.to_be_bytes());
    assert!(matches!(world.apply(batch(bad)), Outcome::Refused(Refusal::InvalidBatch { .. })));

    let mut damaged = world::batch_bytes(-1, -1, -1, 2).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let applied = world.machines.apply(world.next_task(batch(damaged)));
    assert!(matches!(applied.stopped, Some(ApplyError::DamagedBatch { .. })));
}

/// Creates and deletes a channel through the machines.
#[test]
fn reconcile_brings_logs_to_what_the_catalogue_intends() {
    let mut world = World::new(1);
    let created = world.apply_meta(Command::Meta(MetaCommand::create(vec![NewChannel {
        name: "orders".to_owned(),
        uuid: ChannelUuid(1),
        partitions: 2,
        replicas: None,
        segment_bytes: 1 << 20,
    }])));

    let Outcome::ChannelsCreated(created) = created else { panic!("{created:?}") };
    let generation = created[0].clone().unwrap();
    world.reconcile();
    assert_eq!(world.machines.catalogue().channel("orders").unwrap().state, channels::ChannelState::Active);
    assert_eq!(world.machines.readers().logs().len(), 2);

    world.apply_meta(Command::Meta(MetaCommand::DeleteChannels(vec![generation])));
    world.reconcile();
    assert!(world.machines.catalogue().channel("orders").is_none());
    assert!(world.machines.readers().logs().is_empty());
}

/// The files of a deleted channel are deleted once no kept checkpoint names them.
#[test]
fn files_of_a_closed_log_go_when_no_kept_checkpoint_names_them() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 2, 1));
    world.checkpoint();
    world.apply(close(1));

    let files =
        |world: &World| world.disk.files().iter().filter(|path| path.starts_with("/data/logs")).count();
    assert_eq!(files(&world), 1);
    world.checkpoint();
    assert_eq!(files(&world), 1, "the older checkpoint still names it");

    world.apply_nothing();
    world.checkpoint();
    assert_eq!(files(&world), 0);
}

/// The leader epoch is the epoch base plus the term, and is refused beyond its maximum.
#[test]
fn the_term_of_an_entry_decides_the_leader_epoch() {
    let mut world = World::new(1);
    world.apply(Command::OpenLogs {
        logs: vec![logs::OpenLog { epoch_base: 40, ..logs::OpenLog::first(log(1), 1 << 20) }],
    });
    world.term = 3;
    world.apply(plain(1, 2, 1));

    let read = world.reader(1).read(Offset(0), 1 << 20).unwrap();
    let header = tidelog_wire::batch::BatchHeader::parse(&read.batches[0]).unwrap();
    assert_eq!(header.leader_epoch, 43);
    world.term = u64::from(u32::MAX);
    assert_eq!(world.apply(plain(1, 1, 1)), Outcome::Refused(Refusal::EpochExhausted { log: log(1) }));
}

/// Regression: a replica had found damaged segments, and then installed a snapshot that used these files
/// in place. It forgot the damage, because only its own next checkpoint would have listed it.
#[test]
fn a_reopened_group_still_knows_the_damage_that_no_checkpoint_lists() {
    let mut world = World::new(1);
    world.apply(open(1));
    for _ in 0..8 {
        world.apply(plain(1, 40, 1));
    }

    world.checkpoint();
    let first = Path::new("/data/logs/1/0/00000000000000000000.seg");
    world.disk.flip_bit(first, Position(200), 3).unwrap();
    let known = [Offset(0)..Offset(40)];
    world.reader(1).verify(Offset(0), 1).unwrap();
    assert_eq!(world.reader(1).damage(), known);

    world.machines.close(DATA_GROUP);
    world.machines.reopen(DATA_GROUP).unwrap();
    assert_eq!(world.reader(1).damage(), known);
    world.machines.forget(DATA_GROUP);
    world.machines.reopen(DATA_GROUP).unwrap();
    assert_eq!(world.reader(1).damage(), known, "a halted replica keeps the same files");

    // The file is replaced while the group is closed.
    world.machines.close(DATA_GROUP);
    world.disk.flip_bit(first, Position(200), 3).unwrap();
    world.machines.reopen(DATA_GROUP).unwrap();
    assert_eq!(world.reader(1).damage(), []);
}
