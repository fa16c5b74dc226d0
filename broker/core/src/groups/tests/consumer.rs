//! Rebalances of one consumer protocol group, step by step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::kafka::ErrorCode;
use tidelog_wire::ids::{Generation, LogId, Partition};

use super::{LIMITS, fail_over, join, sender};
use crate::groups::consumer::ConsumerProtocolGroup;
use crate::groups::consumer::assignors::Assignor;
use crate::groups::group::Group;
use crate::groups::messages::{Answers, Heartbeat, HeartbeatAnswer};
use crate::groups::patterns::Pattern;
use crate::groups::positions::Topic;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn logs(numbers: &[u32]) -> BTreeSet<LogId> {
    let log = |number: &u32| LogId { generation: Generation(1), partition: Partition(*number) };
    numbers.iter().map(log).collect()
}

/// The topic `orders` with 4 partitions.
fn orders(name: &str) -> Option<Topic> {
    (name == "orders").then_some(Topic { generation: Generation(1), partitions: 4 })
}

/// A heartbeat with all fields, as clients send it when they join, and after an error.
fn all_fields(id: &str, epoch: i32, owned: &[u32]) -> Heartbeat {
    Heartbeat {
        sender: sender(id, None),
        epoch,
        rebalance_timeout: Some(ms(30_000)),
        names: Some(["orders".to_owned()].into()),
        owned: Some(logs(owned)),
        ..Heartbeat::default()
    }
}

/// A heartbeat of a member that has confirmed its assignment.
fn unchanged(id: &str, epoch: i32) -> Heartbeat {
    Heartbeat { sender: sender(id, None), epoch, ..Heartbeat::default() }
}

fn owning(id: &str, epoch: i32, owned: &[u32]) -> Heartbeat {
    Heartbeat { owned: Some(logs(owned)), ..unchanged(id, epoch) }
}

fn heard(
    id: &str,
    epoch: i32,
    next_after: u64,
    assignment: Option<&[u32]>,
) -> Result<HeartbeatAnswer, ErrorCode> {
    let member_id = id.to_owned();
    let next_after = Duration::from_secs(next_after);
    Ok(HeartbeatAnswer { member_id, epoch, next_after, assignment: assignment.map(logs) })
}

/// A group whose only member `a` has all partitions in epoch 2.
fn alone() -> ConsumerProtocolGroup {
    let mut group = ConsumerProtocolGroup::new(LIMITS, 0);
    assert_eq!(
        group.heartbeat(ms(0), all_fields("a", 0, &[]), &orders),
        heard("a", 2, 3, Some(&[0, 1, 2, 3]))
    );
    assert_eq!(group.heartbeat(ms(10), owning("a", 2, &[0, 1, 2, 3]), &orders), heard("a", 2, 3, None));
    assert_eq!(group.state(), "Stable");
    group
}

/// The members `a` and `b` share the partitions in epoch 3.
fn shared() -> ConsumerProtocolGroup {
    let mut group = alone();
    group.heartbeat(ms(1_000), all_fields("b", 0, &[]), &orders).unwrap();
    group.heartbeat(ms(1_100), unchanged("a", 2), &orders).unwrap();
    group.heartbeat(ms(1_200), owning("a", 2, &[0, 1]), &orders).unwrap();
    assert_eq!(group.heartbeat(ms(1_300), unchanged("b", 3), &orders), heard("b", 3, 3, Some(&[2, 3])));
    assert_eq!(group.state(), "Stable");
    group
}

#[test]
fn a_partition_moves_after_its_member_has_released_it() {
    let mut group = alone();
    // `b` has to wait, so it comes back soon.
    assert_eq!(group.heartbeat(ms(1_000), all_fields("b", 0, &[]), &orders), heard("b", 3, 1, Some(&[])));
    assert_eq!(group.heartbeat(ms(2_000), unchanged("b", 3), &orders), heard("b", 3, 1, None));

    // `a` keeps its epoch until it has released the partitions.
    assert_eq!(group.heartbeat(ms(3_000), unchanged("a", 2), &orders), heard("a", 2, 3, Some(&[0, 1])));
    assert_eq!(group.heartbeat(ms(3_010), unchanged("b", 3), &orders), heard("b", 3, 1, None));
    assert_eq!(group.state(), "Reconciling");
    assert_eq!(group.heartbeat(ms(3_020), owning("a", 2, &[0, 1]), &orders), heard("a", 3, 3, None));
    assert_eq!(group.heartbeat(ms(4_010), unchanged("b", 3), &orders), heard("b", 3, 3, Some(&[2, 3])));

    // `b` leaves, and `a` takes over at its next heartbeat.
    assert_eq!(group.heartbeat(ms(5_000), unchanged("b", -1), &orders), heard("b", -1, 0, None));
    assert_eq!(group.heartbeat(ms(6_020), unchanged("a", 3), &orders), heard("a", 4, 3, Some(&[0, 1, 2, 3])));
}

#[test]
fn a_member_that_does_not_release_its_partitions_is_removed() {
    let mut group = alone();
    group.heartbeat(ms(1_000), all_fields("b", 0, &[]), &orders).unwrap();
    group.heartbeat(ms(1_000), unchanged("a", 2), &orders).unwrap();
    // It is alive, but its application hangs.
    for second in 2..31 {
        assert_eq!(group.heartbeat(ms(second * 1_000), unchanged("a", 2), &orders), heard("a", 2, 3, None));
        group.heartbeat(ms(second * 1_000), unchanged("b", 3), &orders).unwrap();
    }

    assert_eq!(group.deadline(), Some(ms(31_000)));
    group.advance(ms(31_000));
    assert_eq!(group.heartbeat(ms(31_000), unchanged("a", 2), &orders), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(
        group.heartbeat(ms(31_000), unchanged("b", 3), &orders),
        heard("b", 4, 3, Some(&[0, 1, 2, 3]))
    );

    // A silent member is removed after its session.
    assert_eq!(group.deadline(), Some(ms(31_000) + LIMITS.session));
    group.advance(ms(31_000) + LIMITS.session);
    assert_eq!((group.members.len(), group.state()), (0, "Empty"));
}

/// The new process of a static member gets its old partitions, and the other members notice nothing.
#[test]
fn a_static_member_restarts_without_a_rebalance() {
    let mut group = alone();
    let instance = Some("host-s");
    let join = |id: &str| Heartbeat { sender: sender(id, instance), ..all_fields(id, 0, &[]) };
    let beat = |id: &str, epoch| Heartbeat { sender: sender(id, instance), ..unchanged(id, epoch) };
    group.heartbeat(ms(1_000), join("s1"), &orders).unwrap();
    group.heartbeat(ms(1_000), unchanged("a", 2), &orders).unwrap();
    group.heartbeat(ms(1_000), owning("a", 2, &[0, 1]), &orders).unwrap();
    assert_eq!(group.heartbeat(ms(2_000), beat("s1", 3), &orders), heard("s1", 3, 3, Some(&[2, 3])));
    assert_eq!(group.heartbeat(ms(2_000), join("s2"), &orders), Err(ErrorCode::UNRELEASED_INSTANCE_ID));
    assert_eq!(group.heartbeat(ms(3_000), beat("s1", -2), &orders), heard("s1", -2, 0, None));
    assert_eq!(group.heartbeat(ms(3_000), unchanged("a", 3), &orders), heard("a", 3, 3, None));
    assert_eq!(group.heartbeat(ms(4_000), join("s2"), &orders), heard("s2", 3, 3, Some(&[2, 3])));
    assert_eq!(group.heartbeat(ms(4_000), beat("s1", 3), &orders), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(group.heartbeat(ms(4_000), unchanged("a", 3), &orders), heard("a", 3, 3, None));

    // An administrator removes it by its instance id.
    assert_eq!(group.remove(&sender("", instance)), Ok(()));
    assert_eq!(group.heartbeat(ms(5_000), beat("s2", 3), &orders), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

/// The member repeats its heartbeat, with all fields and the epoch before.
#[test]
fn a_lost_answer_is_given_again() {
    let mut group = shared();
    group.heartbeat(ms(2_000), unchanged("b", -1), &orders).unwrap();
    assert_eq!(group.heartbeat(ms(3_000), unchanged("a", 3), &orders), heard("a", 4, 3, Some(&[0, 1, 2, 3])));
    assert_eq!(group.heartbeat(ms(3_000), unchanged("a", 3), &orders), Err(ErrorCode::FENCED_MEMBER_EPOCH));

    let again = group.heartbeat(ms(4_000), all_fields("a", 3, &[0, 1]), &orders);
    assert_eq!(again, heard("a", 4, 3, Some(&[0, 1, 2, 3])));
    assert_eq!(
        group.heartbeat(ms(4_000), all_fields("a", 2, &[0, 1]), &orders),
        Err(ErrorCode::FENCED_MEMBER_EPOCH)
    );
}

#[test]
fn only_members_that_know_their_epoch_commit() {
    let group = shared();
    let check = |group: &ConsumerProtocolGroup, id, epoch, numbers: &[u32]| {
        group.check(&sender(id, None), epoch, &logs(numbers))
    };
    assert_eq!(check(&group, "a", 3, &[0]), Ok(()));

    // The answer with epoch 3 may be on its way. But partition 2 belongs to `b` now.
    assert_eq!(check(&group, "a", 2, &[0, 1]), Ok(()));
    assert_eq!(check(&group, "a", 2, &[2]), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(check(&group, "a", 4, &[0]), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(check(&group, "c", 3, &[0]), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(check(&group, "", -1, &[0]), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}

/// Story: a new coordinator knew no members, and had to believe what they said. A new member waited 40 s for those
/// that might still come.
#[test]
fn members_keep_their_partitions_after_a_change_of_the_coordinator() {
    let mut group = fail_over(Group::Consumer(shared()), ms(60_000));
    let group = group.consumer().unwrap();
    assert_eq!(group.check(&sender("b", None), 3, &logs(&[2])), Ok(()));
    assert_eq!(group.heartbeat(ms(60_000), unchanged("a", 3), &orders), heard("a", 3, 3, None));
    assert_eq!(group.state(), "Stable");
    assert_eq!(group.heartbeat(ms(60_000), unchanged("c", 3), &orders), Err(ErrorCode::UNKNOWN_MEMBER_ID));

    group.heartbeat(ms(61_000), unchanged("a", -1), &orders).unwrap();
    // `b` has not returned, and may still read its partitions.
    assert_eq!(
        group.heartbeat(ms(62_000), all_fields("c", 0, &[]), &orders),
        heard("c", 4, 3, Some(&[0, 1]))
    );
    assert_eq!(group.deadline(), Some(ms(60_000) + LIMITS.session));
}

#[test]
fn the_next_coordinator_notices_topics_that_have_changed() {
    let mut group = fail_over(Group::Consumer(alone()), ms(60_000));
    let grown = |_: &str| Some(Topic { generation: Generation(1), partitions: 5 });
    let found = group.consumer().unwrap().heartbeat(ms(60_000), unchanged("a", 2), &grown);
    assert_eq!(found, heard("a", 3, 3, Some(&[0, 1, 2, 3, 4])));
}

/// The topics of a pattern are not saved. Until the group knows them again, they must not count as none.
#[test]
fn the_next_coordinator_assigns_nothing_until_it_knows_the_topics_of_all_patterns() {
    let pattern = Pattern { text: "o.*".to_owned(), reader: None };
    let matching = || vec![(pattern.clone(), Arc::new(BTreeSet::from(["orders".to_owned()])))];
    let mut group = alone();
    let join = all_fields("b", 0, &[]);
    let join = Heartbeat { names: None, pattern: Some(pattern.clone()), matching: matching(), ..join };
    group.heartbeat(ms(1_000), join, &orders).unwrap();
    group.heartbeat(ms(1_100), unchanged("a", 2), &orders).unwrap();
    group.heartbeat(ms(1_200), owning("a", 2, &[0, 1]), &orders).unwrap();

    let mut group = fail_over(Group::Consumer(group), ms(60_000));
    let group = group.consumer().unwrap();
    assert_eq!(group.heartbeat(ms(60_000), unchanged("a", 3), &orders), heard("a", 3, 3, None));
    assert_eq!(group.unmatched().collect::<Vec<_>>(), [&pattern]);
    let with_topics = Heartbeat { matching: matching(), ..unchanged("a", 3) };
    assert_eq!(group.heartbeat(ms(61_000), with_topics, &orders), heard("a", 3, 3, None));
}

#[test]
fn new_topics_and_partitions_are_noticed_within_a_second() {
    let mut group = alone();
    let topic = |generation, partitions| {
        move |name: &str| {
            (name == "orders").then_some(Topic { generation: Generation(generation), partitions })
        }
    };
    let grown = group.heartbeat(ms(1_000), unchanged("a", 2), &topic(1, 5));
    assert_eq!(grown, heard("a", 3, 3, Some(&[0, 1, 2, 3, 4])));
    assert_eq!(group.heartbeat(ms(2_000), unchanged("a", 3), &|_| None), heard("a", 3, 3, Some(&[])));

    let recreated = group.heartbeat(ms(3_000), owning("a", 3, &[]), &topic(2, 1));
    let first = LogId { generation: Generation(2), partition: Partition(0) };
    assert_eq!(recreated.unwrap().assignment, Some([first].into()));
}

#[test]
fn an_empty_group_takes_members_of_both_types() {
    let mut group = Group::Consumer(shared());
    let mut out = Answers::new();
    assert!(group.classic().is_none());
    assert_eq!(group.leave(ms(2_000), &[sender("a", None), sender("b", None)], &mut out), [Ok(()), Ok(())]);
    let classic = group.classic().unwrap();
    classic.join(ms(2_000), 1, join(sender("", None), "c"), &mut out);
    assert!(classic.epoch >= 3, "epochs do not begin again");
    assert!(group.consumer().is_none());
}

#[test]
fn the_assignor_that_most_members_prefer_is_used() {
    let mut group = ConsumerProtocolGroup::new(LIMITS, 0);
    for (id, assignor) in [("a", Some(Assignor::Range)), ("b", None), ("c", Some(Assignor::Range))] {
        let join = Heartbeat { assignor, ..all_fields(id, 0, &[]) };
        group.heartbeat(ms(0), join, &orders).unwrap();
    }
    assert_eq!(group.assignor(), Assignor::Range);
}

/// Regression: a topic was deleted, and its member dropped the partitions before the group noticed that. Then it had
/// nothing to confirm. It got no other partitions until its rebalance timeout had passed. The simulation found it.
#[test]
fn nobody_waits_for_the_release_of_a_deleted_topic() {
    let mut group = alone();
    assert_eq!(group.heartbeat(ms(20), owning("a", 2, &[]), &orders), heard("a", 2, 3, None));
    assert_eq!(group.heartbeat(ms(2_000), unchanged("a", 2), &|_| None), heard("a", 2, 3, Some(&[])));
    group.release_deleted("a", |_| false);
    assert_eq!(group.heartbeat(ms(2_100), unchanged("a", 2), &|_| None), heard("a", 3, 3, None));
}

/// Regression: a member that had released only some partitions kept its epoch. Another member got these, and a late
/// commit of the first one could undo its commits.
#[test]
fn a_partition_moves_only_when_its_last_member_cannot_commit_for_it_any_more() {
    let mut group = alone();
    group.heartbeat(ms(1_000), all_fields("b", 0, &[]), &orders).unwrap();
    group.heartbeat(ms(1_100), unchanged("a", 2), &orders).unwrap();
    group.heartbeat(ms(1_200), owning("a", 2, &[0, 1, 2]), &orders).unwrap();
    assert_eq!(group.check(&sender("a", None), 2, &logs(&[3])), Ok(()));
    assert_eq!(group.heartbeat(ms(1_300), unchanged("b", 3), &orders), heard("b", 3, 1, None));
    group.heartbeat(ms(1_400), owning("a", 2, &[0, 1]), &orders).unwrap();
    assert_eq!(group.check(&sender("a", None), 2, &logs(&[3])), Err(ErrorCode::STALE_MEMBER_EPOCH));
    assert_eq!(group.heartbeat(ms(1_500), unchanged("b", 3), &orders), heard("b", 3, 3, Some(&[2, 3])));
}
