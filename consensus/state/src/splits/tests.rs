//! Splits in a data group and in the catalogue.

use std::path::Path;

use tidelog_consensus::core::ApplyTask;
use tidelog_engine::storage::Position;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{Generation, Offset};
use tidelog_wire::records::TransactionEnd::{Aborted, Committed};

use super::*;
use crate::channels::ChannelState;
use crate::command::{Command, MetaCommand};
use crate::logs::tests::idempotency::{BOB, key, once};
use crate::machine::Catalogue;
use crate::machine::catalogue::tests::{closed, created, delete, opened};
use crate::machine::tests::world::{DATA_GROUP, World, append, close, committed, log, open, plain};
use crate::outcome::{Outcome, Refusal};
use crate::test_transactions::{self, finish, permit};
use crate::transactions::TransactionRefusal;

const CHILD: GroupId = GroupId(2);

fn plan(logs: impl IntoIterator<Item = LogId>) -> SplitPlan {
    SplitPlan { child: CHILD, replication: Replication::Auto, logs: logs.into_iter().collect() }
}

/// Gives log 2 to the child, cuts the power after the checkpoint, and starts both groups.
fn split_and_restart(world: &mut World) {
    assert_eq!(world.apply(Command::Split(plan([log(2)]))), Outcome::GroupSplit { child: CHILD });
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    world.machines.reopen(CHILD).unwrap();
}

fn in_child(world: &mut World, command: Command) -> Outcome {
    let index = RaftIndex(world.machines.applied(CHILD).unwrap().index.get() + 1);
    let entries = vec![committed(index, Term(TERMS_SKIPPED + 2), command)];
    world.machines.apply(ApplyTask { group: CHILD, entries }).outcomes.pop().unwrap().1
}

#[test]
fn a_child_continues_offsets_chains_and_producers_as_if_nothing_had_happened() {
    let mut split = World::with_logs(2);
    let mut whole = World::with_logs(2);
    assert_eq!(split.apply(append(2, 7, 0, 0, 3)), whole.apply(append(2, 7, 0, 0, 3)));
    split_and_restart(&mut split);
    for command in [append(2, 7, 0, 0, 3), append(2, 7, 0, 3, 2), append(2, 7, 0, 9, 1)] {
        assert_eq!(in_child(&mut split, command.clone()), whole.apply(command));
    }
    assert_eq!(split.reader(2).end(), Offset(5));
}

#[test]
fn idempotency_keys_move_with_their_log() {
    let mut world = World::with_logs(2);
    world.apply(once(2, BOB, key(1)));
    split_and_restart(&mut world);
    assert!(matches!(in_child(&mut world, once(2, BOB, key(1))), Outcome::Appended { duplicate: true, .. }));
    assert!(world.machines.logs_of(DATA_GROUP).unwrap().keys.is_empty());
}

#[test]
fn a_parent_never_touches_a_log_that_it_has_given_away() {
    let mut world = World::with_logs(2);
    world.apply(plain(2, 3, 5));
    split_and_restart(&mut world);
    assert_eq!(world.apply(Command::Split(plan([log(1)]))), Outcome::Noted, "a repetition");
    for late in [open(2), close(2)] {
        world.apply(late);
        world.checkpoint();
        assert_eq!(
            world.apply(plain(2, 1, 5)),
            Outcome::Refused(Refusal::LogMoved { log: log(2), group: CHILD })
        );
    }

    world.machines.engine.remove_log_of(DATA_GROUP, log(2)).unwrap();
    assert_eq!(world.reader(2).read(Offset::ZERO, 1 << 20).unwrap().next, Offset(3));
    assert!(matches!(world.apply(plain(1, 1, 5)), Outcome::Appended { .. }));
}

/// Regression: a follower found damage, and then got snapshots of the parent and of the child, which used
/// the damaged file in place. Only the parent's closed machine knew the damage, so the child forgot it.
#[test]
fn a_child_that_comes_with_a_snapshot_knows_the_damage_that_its_parent_has_found() {
    let mut leader = World::with_logs(2);
    let mut follower = World::with_logs(2);
    for world in [&mut leader, &mut follower] {
        for _ in 0..8 {
            world.apply(plain(2, 40, 1));
        }
        world.checkpoint();
    }
    split_and_restart(&mut leader);

    let first = Path::new("/data/logs/2/0/00000000000000000000.seg");
    follower.disk.flip_bit(first, Position(200), 3).unwrap();
    follower.reader(2).verify(Offset(0), 1).unwrap();

    follower.machines.close(DATA_GROUP);
    for group in [CHILD, DATA_GROUP] {
        let snapshot = leader.machines.unsynced_checkpoint(group).unwrap();
        follower.machines.engine.adopt_checkpoint(&snapshot).unwrap();
    }

    follower.machines.reopen(DATA_GROUP).unwrap();
    follower.machines.reopen(CHILD).unwrap();
    assert_eq!(follower.reader(2).damage(), [Offset(0)..Offset(40)]);
}

#[test]
fn each_group_ends_its_own_part_of_an_open_transaction_and_knows_the_finished_ones() {
    let mut world = World::with_logs(2);
    let running = permit(7, 10);
    let ended = permit(8, 11);
    for generation in [1, 2] {
        world.apply(test_transactions::append(log(generation), &running, 0));
    }

    world.apply(finish(&ended, Aborted));
    split_and_restart(&mut world);
    let stable_ends = |world: &World| [1, 2].map(|generation| world.reader(generation).stable_end().get());
    world.apply(finish(&running, Committed));
    assert_eq!(stable_ends(&world), [2, 0]);

    in_child(&mut world, finish(&running, Committed));
    assert_eq!(stable_ends(&world), [2, 2]);
    let late = in_child(&mut world, test_transactions::append(log(2), &ended, 0));
    assert_eq!(late, TransactionRefusal::Finished.into());
}

#[test]
fn the_split_of_a_checkpoint_gives_the_same_states_as_apply() {
    let mut world = World::with_logs(2);
    for generation in [1, 2] {
        world.apply(test_transactions::append(log(generation), &permit(7, 10), 0));
    }

    world.checkpoint();
    let mut parent = world.machines.unsynced_checkpoint(DATA_GROUP).unwrap();
    split_and_restart(&mut world);
    let applied = [DATA_GROUP, CHILD].map(|group| world.machines.unsynced_checkpoint(group).unwrap());
    let child = split_checkpoint(&mut parent, &splits_in(&applied[0])[0]).unwrap();
    assert_eq!([parent.state, child.state], applied.map(|known| known.state));
}

fn members(group: GroupId, index: u64, voters: &[u64]) -> MetaCommand {
    let index = RaftIndex(index);
    let voters = voters.iter().copied().map(ReplicaId).collect();
    MetaCommand::ReportMembers { group, index, voters, outgoing: Vec::new(), learners: Vec::new() }
}

/// A catalogue that plans to give the only log of a channel to the child, and the report of that split at entry 40.
fn planned() -> (Catalogue, Generation, MetaCommand) {
    let mut catalogue = Catalogue::genesis(&[DATA_GROUP], &[0, 1, 2].map(NodeId));
    let generation = created(&mut catalogue, "orders", 1);
    let group = DATA_GROUP;
    let plan = plan([log(generation.get())]);
    catalogue.apply(members(group, 5, &[1, 2, 3]));

    let planning = MetaCommand::PlanSplit { group, plan: plan.clone() };
    assert_eq!(
        catalogue.apply(planning.clone()),
        Outcome::Refused(Refusal::CannotSplit { group }),
        "the log is not open"
    );

    opened(&mut catalogue, generation);
    assert_eq!(catalogue.apply(planning), Outcome::Noted);
    assert_eq!(Catalogue::decode(&catalogue.encode()).unwrap(), catalogue);
    let voters = (0..3).map(|node| (ReplicaId(node + 1), NodeId(node))).collect();
    let split = Split { plan, entry: EntryId { index: RaftIndex(40), term: Term(2) }, voters };
    (catalogue, generation, MetaCommand::ReportSplit { group, split })
}

#[test]
fn a_deletion_during_a_split_waits_for_the_child() {
    let (mut catalogue, generation, report) = planned();
    delete(&mut catalogue, generation).unwrap();
    closed(&mut catalogue, generation, 2);
    catalogue.apply(report);
    assert_eq!(catalogue.channel_of(generation).unwrap().state, ChannelState::Deleting);
    assert_eq!(catalogue.groups_pending(), [CHILD].into());
    assert_eq!(Catalogue::decode(&catalogue.encode()).unwrap(), catalogue);
    closed(&mut catalogue, generation, 1027);
    assert_eq!(catalogue.channel_of(generation), None);
}

#[test]
fn a_voter_that_leaves_the_parent_before_the_report_still_votes_in_the_child() {
    let (mut catalogue, _, report) = planned();
    catalogue.apply(MetaCommand::RetireReplica { group: DATA_GROUP, replica: ReplicaId(3) });
    catalogue.apply(members(DATA_GROUP, 41, &[1, 2]));
    catalogue.apply(report.clone());
    assert_eq!(catalogue.group(CHILD).unwrap().voters(), 3);
    assert_eq!(catalogue.genesis_of(CHILD, ReplicaId(3), NodeId(2)), None, "it never begins empty");
    assert!(catalogue.is_splitting(DATA_GROUP) && catalogue.is_splitting(CHILD));

    catalogue.apply(members(CHILD, 41, &[1, 2, 3]));
    catalogue.apply(report);
    assert!(!catalogue.is_splitting(DATA_GROUP) && !catalogue.is_splitting(CHILD));
}
