//! Breaks each invariant of apply by a change in memory. The group must stop with the name of the
//! invariant, the other group must continue, and a restart must restore everything from the disk.

use tidelog_consensus::invariants::{BrokenGroup, GroupInvariant};

use super::*;

/// A data group with a checkpoint, and one entry after it.
fn world() -> World {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(append(1, 7, 0, 0, 3));
    world.checkpoint();
    world.apply(append(1, 7, 0, 3, 1));
    world
}

fn mint() -> Command {
    Command::Meta(MetaCommand::MintProducer)
}

/// Checks the error of the data group, and what must hold after it.
fn stops(mut world: World, error: Option<&ApplyError>, expected: GroupInvariant) {
    let Some(ApplyError::Broken(BrokenGroup { group: DATA_GROUP, invariant, .. })) = error else {
        panic!("{expected:?}: {error:?}")
    };
    assert_eq!(*invariant, expected);

    let again = world.machines.apply(world.next_task(plain(1, 1, 1))).stopped;
    assert!(matches!(again, Some(ApplyError::Stopped { .. })), "{again:?}");
    assert!(world.machines.checkpoint_job(DATA_GROUP, EntryId::default()).is_none());
    assert_eq!(world.apply_meta(mint()), Outcome::ProducerMinted(ProducerId(1)), "the other group continues");
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(offsets(&world.apply(plain(1, 1, 1))), (4, 4, false));
}

fn breaks_with(expected: GroupInvariant, command: Command, change: impl FnOnce(&mut Machines)) {
    let mut world = world();
    change(&mut world.machines);
    let stopped = world.machines.apply(world.next_task(command)).stopped;
    stops(world, stopped.as_ref(), expected);
}

#[test]
fn append_times_never_fall() {
    breaks_with(GroupInvariant::AppendTimesRise, plain(1, 1, 1), |machines| {
        let Machine::Logs(logs) = &mut machines.groups.get_mut(&DATA_GROUP).unwrap().machine else {
            panic!()
        };
        logs.spoil_time(log(1));
    });
}

#[test]
fn a_checkpoint_covers_only_applied_entries() {
    breaks_with(GroupInvariant::CheckpointIsApplied, plain(1, 1, 1), |machines| {
        machines.groups.get_mut(&DATA_GROUP).unwrap().checkpointed.index = RaftIndex(99);
    });
}

#[test]
fn a_group_keeps_a_voter() {
    let mut world = world();
    let mut task = world.next_task(mint());
    task.entries[0].members = Some(Members::default());
    let stopped = world.machines.apply(task).stopped;
    stops(world, stopped.as_ref(), GroupInvariant::HasVoter);
}

/// A catalogue that a bug has changed must not be used: the node would open and delete logs by it.
#[test]
fn no_generation_is_assigned_twice() {
    let mut world = World::new(1);
    let new = |name: &str, uuid| {
        let name = name.to_owned();
        let uuid = ChannelUuid(uuid);
        let new = NewChannel { name, uuid, partitions: 1, replicas: None, segment_bytes: 4096 };
        Command::Meta(MetaCommand::create(vec![new]))
    };

    world.apply_meta(new("orders", 1));
    let good = world.machines.catalogue();
    let job = world.machines.checkpoint_job(GroupId::META, EntryId::default()).unwrap();
    world.machines.checkpoint_done(&job.run().unwrap()).unwrap();
    Arc::make_mut(&mut world.machines.catalogue).next_generation = Generation(1);

    let task = world.task_of(GroupId::META, vec![mint()]);
    let stopped = world.machines.apply(task).stopped;
    let Some(ApplyError::Broken(found)) = stopped else { panic!("{stopped:?}") };
    assert_eq!((found.invariant, found.left, found.right), (GroupInvariant::IdsRise, 1, 1));
    assert_eq!(world.machines.catalogue(), good, "from the checkpoint");
    world.machines.reopen(GroupId::META).unwrap();
    assert_eq!(world.apply_meta(mint()), Outcome::ProducerMinted(ProducerId(1)));
}

/// The counts of a catalogue are not stored. If a bug changed one, restarted replicas would place
/// channels differently.
#[test]
fn a_state_that_a_restart_would_change_is_not_written() {
    let mut world = World::new(1);
    world.apply_meta(mint());
    Arc::make_mut(&mut world.machines.catalogue).load.insert(DATA_GROUP, 7);
    let job = world.machines.checkpoint_job(GroupId::META, EntryId::default()).unwrap();
    let failed = job.run().unwrap_err();
    let ApplyError::Broken(found) = &failed else { panic!("{failed}") };
    assert_eq!(found.invariant, GroupInvariant::SurvivesRestart);
    world.machines.stop(GroupId::META, &failed);
    assert_eq!(world.machines.catalogue().load.get(&DATA_GROUP), Some(&0), "from the checkpoint");
}

mod seeded {
    use super::*;
    use tidelog_engine::defects::{Defect, play};

    /// Applies a command with a seeded bug.
    fn with(defect: Defect, command: Command) -> (World, Option<ApplyError>) {
        let mut world = world();
        play(Some(defect));
        let stopped = world.machines.apply(world.next_task(command)).stopped;
        play(None);
        (world, stopped)
    }

    #[test]
    fn no_batch_is_appended_twice() {
        let (world, stopped) = with(Defect::AppendUnchecked, append(1, 7, 0, 3, 1));
        stops(world, stopped.as_ref(), GroupInvariant::ProducerContinues);
    }

    /// Without the check, apply would repeat the entry forever.
    #[test]
    fn each_append_has_one_outcome() {
        let (world, stopped) = with(Defect::LoseOutcome, plain(1, 1, 1));
        stops(world, stopped.as_ref(), GroupInvariant::OutcomePerAppend);
    }

    #[test]
    fn cursors_are_counted() {
        let mut world = world();
        let log = log(1);
        let name = "audit".to_owned();
        world.apply(Command::Log {
            log,
            command: LogCommand::SetCursor { name: name.clone(), offset: Offset(1) },
        });
        play(Some(Defect::MiscountCursors));
        world.apply(Command::Log { log, command: LogCommand::DeleteCursor { name } });
        play(None);

        let job = world.machines.checkpoint_job(DATA_GROUP, EntryId::default()).unwrap();
        let failed = job.run().unwrap_err();
        world.machines.stop(DATA_GROUP, &failed);
        stops(world, Some(&failed), GroupInvariant::CursorsCounted);
    }

    #[test]
    fn a_panic_stops_only_its_group() {
        let delete =
            Command::Log { log: log(1), command: LogCommand::DeleteCursor { name: "audit".to_owned() } };
        let (mut world, stopped) = with(Defect::PanicInApply, delete);
        assert!(matches!(stopped, Some(ApplyError::Panicked { group: DATA_GROUP })), "{stopped:?}");
        assert_eq!(world.apply_meta(mint()), Outcome::ProducerMinted(ProducerId(1)));
        world.crash_and_replay(Crash::ProcessOnly);
        assert_eq!(offsets(&world.apply(plain(1, 1, 1))), (4, 4, false));
    }
}
