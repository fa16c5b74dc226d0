//! Cursors, apply versions, and the expiry of producers.

use std::time::Duration;

use tidelog_wire::ids::NodeId;

use super::world::{World, append, close, log, open, plain};
use super::*;

fn set(generation: u64, name: &str, offset: u64) -> Command {
    Command::SetCursor { log: log(generation), name: name.to_owned(), offset: Offset(offset) }
}

fn at(world: &World, generation: u64, name: &str) -> Option<u64> {
    world.machines.readers().cursors(log(generation))?.get(name).map(|at| at.get())
}

/// A cursor keeps its position over crashes and checkpoints.
#[test]
fn a_cursor_survives_crashes_and_checkpoints() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 10, 1));
    assert_eq!(world.apply(set(1, "billing", 4)), Outcome::CursorSet { offset: Offset(4) });
    world.checkpoint();
    assert_eq!(world.apply(set(1, "audit", 9)), Outcome::CursorSet { offset: Offset(9) });
    assert_eq!(world.apply(set(1, "billing", 7)), Outcome::CursorSet { offset: Offset(7) });
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 3 }] {
        world.crash_and_replay(crash);
        assert_eq!((at(&world, 1, "billing"), at(&world, 1, "audit")), (Some(7), Some(9)), "{crash:?}");
    }
    let delete = |name: &str| Command::DeleteCursor { log: log(1), name: name.to_owned() };
    assert_eq!(world.apply(delete("audit")), Outcome::CursorDeleted);
    assert_eq!(world.apply(delete("audit")), Outcome::CursorDeleted, "repeated");
    assert_eq!(world.machines.readers().cursors(log(1)).unwrap(), [("billing".to_owned(), Offset(7))].into());
}

/// A cursor below the log start returns the log start. The cursors of a deleted channel are gone.
#[test]
fn a_cursor_returns_the_log_start_after_a_purge_and_ends_with_its_generation() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 10, 1));
    world.apply(set(1, "billing", 4));
    world.apply(Command::SetLogStart { log: log(1), start: Offset(10) });
    assert_eq!(at(&world, 1, "billing"), Some(10));
    assert_eq!(world.apply(set(1, "billing", 3)), Outcome::CursorSet { offset: Offset(3) }, "a late command");
    assert_eq!(at(&world, 1, "billing"), Some(10));
    // The next generation of the name has no cursors.
    world.apply(close(1));
    world.apply(open(2));
    assert_eq!((at(&world, 1, "billing"), at(&world, 2, "billing")), (None, None));
    let late = world.apply(set(1, "billing", 1));
    assert_eq!(late, Outcome::Refused(Refusal::LogClosed { log: log(1) }));
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(at(&world, 2, "billing"), None);
}

#[test]
fn cursors_are_bounded_in_number_name_and_place() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(plain(1, 2, 1));
    assert!(matches!(world.apply(set(1, "a b", 0)), Outcome::Refused(Refusal::InvalidName { .. })));
    assert!(matches!(world.apply(set(1, "a", 3)), Outcome::Refused(Refusal::OffsetOutOfRange { .. })));
    assert!(matches!(world.apply(set(9, "a", 0)), Outcome::Refused(Refusal::LogUnknown { .. })));
    for number in 0..CURSORS_PER_LOG_MAX {
        assert!(matches!(world.apply(set(1, &format!("c{number}"), 2)), Outcome::CursorSet { .. }));
    }
    assert!(matches!(world.apply(set(1, "more", 2)), Outcome::Refused(Refusal::TooManyCursors { .. })));
    assert_eq!(world.apply(set(1, "c0", 1)), Outcome::CursorSet { offset: Offset(1) }, "it is there already");
    world.apply(Command::DeleteCursor { log: log(1), name: "c0".to_owned() });
    assert_eq!(world.apply(set(1, "more", 2)), Outcome::CursorSet { offset: Offset(2) });
}

/// While a node has an older release, commands that it does not support are refused before they
/// reach the log.
#[test]
fn a_group_of_old_rules_takes_no_cursors_until_all_nodes_know_them() {
    let mut world = World::of_version(1, 1);
    world.apply(open(1));
    let refused = Refusal::ApplyVersionTooLow { group: DATA_GROUP, current: 1, needed: 2 };
    assert_eq!(world.apply(set(1, "billing", 0)), Outcome::Refused(refused));
    let raise = |world: &World| -> Vec<Command> {
        let proposals = world.machines.reconcile(&[DATA_GROUP].into());
        proposals.into_iter().map(|(_, command)| command).collect()
    };
    assert_eq!(raise(&world), [], "the node has not registered its version");
    world.register(1);
    assert_eq!(raise(&world), [], "the node supports only the old version");
    world.register(APPLY_VERSION);
    assert_eq!(raise(&world), [], "the meta group is first, so that no older node can join afterwards");
    let proposed = world.machines.reconcile(&[GroupId::META].into());
    assert_eq!(proposed, [(GroupId::META, Command::RaiseApplyVersion { version: APPLY_VERSION })]);
    world.apply_meta(proposed[0].1.clone());
    let proposed = raise(&world);
    assert_eq!(proposed, [Command::RaiseApplyVersion { version: APPLY_VERSION }]);
    let raised = Outcome::ApplyVersionRaised { version: APPLY_VERSION };
    assert_eq!(world.apply(proposed[0].clone()), raised);
    assert_eq!(world.apply(Command::RaiseApplyVersion { version: 1 }), raised, "it never decreases");
    assert_eq!(raise(&world), []);
    assert_eq!(world.apply(set(1, "billing", 0)), Outcome::CursorSet { offset: Offset(0) });
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(world.apply(set(1, "billing", 0)), Outcome::CursorSet { offset: Offset(0) });
}

/// Past bug: a node with an older release got replicas of groups whose apply version it did not
/// support, and apply of them stopped permanently. Such a node is refused.
#[test]
fn a_node_that_is_too_old_for_the_cluster_is_not_entered() {
    let mut world = World::new(1);
    let refused =
        |known| Outcome::Refused(Refusal::NodeTooOld { node: NodeId(0), known, needed: APPLY_VERSION });
    assert_eq!(world.register(1), refused(1));
    assert_eq!(world.machines.catalogue().node(NodeId(0)), None);
    assert_eq!(world.register(APPLY_VERSION), Outcome::NodeRegistered);
    assert_eq!(world.register(1), refused(1), "a member cannot be downgraded either");
    assert_eq!(world.register(APPLY_VERSION + 1), Outcome::NodeRegistered, "a newer release is accepted");
}

/// Entries and checkpoints with an unsupported apply version stop the group on a node with an older
/// release.
#[test]
fn a_node_that_holds_to_older_rules_goes_no_further_than_an_older_release() {
    let mut world = World::of_version(1, 1);
    world.machines = Machines::open(Arc::clone(&world.machines.engine), &[]).unwrap().knowing(1);
    world.machines.reopen(GroupId::META).unwrap();
    world.machines.reopen(DATA_GROUP).unwrap();
    world.apply(open(1));
    for command in [set(1, "billing", 0), Command::RaiseApplyVersion { version: 2 }] {
        let task = world.next_task(command);
        let stopped = world.machines.apply(task).stopped;
        let expected = Some(ApplyError::UnknownApplyVersion { group: DATA_GROUP, found: 2, known: 1 });
        assert_eq!(format!("{stopped:?}"), format!("{expected:?}"));
        world.machines.reopen(DATA_GROUP).unwrap();
        world.apply(open(1));
    }
}

/// An unsupported apply version stops the group here.
#[test]
fn unknown_rules_stop_apply() {
    let mut world = World::new(1);
    world.apply(open(1));
    let task = world.next_task(Command::RaiseApplyVersion { version: APPLY_VERSION + 1 });
    let stopped = world.machines.apply(task).stopped;
    assert!(matches!(stopped, Some(ApplyError::UnknownApplyVersion { .. })), "{stopped:?}");
}

const HOUR: i64 = 3_600_000;

fn append_at(producer: i64, sequence: i32, hours: i64) -> Command {
    let Command::Append { log, batch, .. } = append(1, producer, 0, sequence, 1) else { unreachable!() };
    Command::Append { log, batch, append_time: TimestampMs(hours * HOUR) }
}

/// The proposals of a leader that has waited for an hour.
fn due(world: &World) -> Vec<(GroupId, Command)> {
    let (leading, mut expiries) = ([DATA_GROUP].into(), Expiries::default());
    assert_eq!(expiries.due(&world.machines, &leading, Duration::ZERO), []);
    expiries.due(&world.machines, &leading, Duration::from_secs(3_600))
}

/// An entry removes a producer seven days after its last batch, measured in the log's own time. An
/// active producer stays, and a log without appends removes none.
#[test]
fn producers_that_were_silent_too_long_are_expired_by_an_entry() {
    let mut world = World::new(1);
    world.apply(open(1));
    world.apply(append_at(1, 0, 0));
    world.apply(append_at(2, 0, 1));
    world.apply(append_at(2, 1, 24 * 7 + 1));
    assert_eq!(due(&world), [], "one entry removes the producers of an hour");
    world.apply(append_at(2, 2, 24 * 7 + 2));
    let proposed = due(&world);
    let expire = Command::ExpireProducers { log: log(1), before: TimestampMs(2 * HOUR) };
    assert_eq!(proposed, [(DATA_GROUP, expire.clone())]);
    world.checkpoint();
    world.crash_and_replay(Crash::ProcessOnly);
    assert_eq!(due(&world), proposed, "a restart finds them too");
    assert_eq!(world.apply(expire), Outcome::ProducersExpired);
    assert_eq!(due(&world), []);
    // The removed producer is unknown. The other one must continue its sequence.
    let unknown = world.apply(append_at(1, 40, 24 * 8));
    assert!(matches!(unknown, Outcome::Refused(Refusal::UnknownProducer { .. })), "{unknown:?}");
    let jump = world.apply(append_at(2, 40, 24 * 8));
    assert!(matches!(jump, Outcome::Refused(Refusal::OutOfOrderSequence { .. })), "{jump:?}");
}

/// Past bug: the clock of a new leader was a month ahead. After its first append, all other
/// producers of the log seemed to be silent for a month and were removed at once. One of them
/// retried a batch, and it was appended twice.
#[test]
fn a_clock_jump_removes_no_producer_that_may_still_retry() {
    let (mut world, leading, mut expiries) =
        (World::new(1), BTreeSet::from([DATA_GROUP]), Expiries::default());
    let mut due = |world: &World, minutes: u64| {
        let now = Duration::from_secs(minutes * 60);
        expiries
            .due(&world.machines, &leading, now)
            .into_iter()
            .map(|(_, command)| command)
            .collect::<Vec<_>>()
    };
    world.apply(open(1));
    world.apply(append_at(1, 0, 0));
    // This producer is due. Another jump follows while the leader waits.
    world.apply(append_at(2, 0, 24 * 8));
    assert_eq!(due(&world, 0), []);
    world.apply(append_at(3, 0, 24 * 38));
    assert_eq!(due(&world, 59), []);
    let expired = due(&world, 60);
    assert_eq!(expired, [Command::ExpireProducers { log: log(1), before: TimestampMs(24 * HOUR) }]);
    assert_eq!(due(&world, 61), [], "the proposal is in flight");
    world.apply(expired[0].clone());
    let retry = world.apply(append_at(2, 0, 24 * 38));
    assert!(matches!(retry, Outcome::Appended { duplicate: true, .. }), "{retry:?}");
    // A new leader starts its own wait.
    let others = Expiries::default().due(&world.machines, &leading, Duration::from_secs(1 << 30));
    assert_eq!(others, []);
}
