//! Rebalances of one group, step by step.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tidelog_messages::kafka::{ErrorCode, JoinGroupResponse};
use tidelog_state::groups::Membership;

use super::{LIMITS, fail_over, join, save, sender};
use crate::groups::classic::ClassicGroup;
use crate::groups::group::Group;
use crate::groups::messages::{Answers, JoinRequest, Reply, Sender, SyncRequest, Ticket, not_joined};
use crate::groups::state::GroupState;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The answer, or its error.
fn checked<T>(answer: T, error_code: ErrorCode) -> Result<T, ErrorCode> {
    if error_code == ErrorCode::NONE { Ok(answer) } else { Err(error_code) }
}

fn joined(out: &mut Answers) -> Vec<(Ticket, Result<JoinGroupResponse, ErrorCode>)> {
    let joined = |(ticket, reply)| match reply {
        Reply::Joined(joined) => (ticket, checked(joined.clone(), joined.error_code)),
        Reply::Synced(_) | Reply::Heard(_) | Reply::Left(_) => panic!("{ticket} asked for an assignment"),
    };
    out.drain(..).map(joined).collect()
}

fn synced(out: &mut Answers) -> Vec<(Ticket, Result<Bytes, ErrorCode>)> {
    let synced = |(ticket, reply)| match reply {
        Reply::Synced(synced) => (ticket, checked(synced.assignment, synced.error_code)),
        Reply::Joined(_) | Reply::Heard(_) | Reply::Left(_) => panic!("{ticket} joined"),
    };
    out.drain(..).map(synced).collect()
}

fn sync(sender: Sender, epoch: i32, assignments: &[(&str, &'static str)]) -> SyncRequest {
    let assignments = assignments.iter().map(|(id, partitions)| ((*id).to_owned(), Bytes::from(*partitions)));
    SyncRequest { sender, epoch, assignments: assignments.collect(), ..SyncRequest::default() }
}

/// A group with the members `a` and `b` in epoch 1. `b` is static.
fn stable() -> ClassicGroup {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    group.join(ms(0), 1, join(sender("", None), "a"), &mut out);
    group.join(ms(100), 2, join(sender("", Some("host-b")), "b"), &mut out);
    assert_eq!(out, [], "the coordinator waits for more members");
    assert_eq!(group.deadline(), Some(ms(600)));

    group.advance(ms(600), &mut out);
    let joined = joined(&mut out);
    let leader = joined[0].1.as_ref().unwrap();
    assert_eq!((leader.generation_id, leader.leader.as_str(), leader.members.len()), (1, "a", 2));
    assert!(joined[1].1.as_ref().unwrap().members.is_empty(), "only the leader needs the members");

    group.sync(ms(700), 3, sync(sender("b", Some("host-b")), 1, &[]), &mut out);
    assert_eq!((out.len(), group.state), (0, GroupState::CompletingRebalance));
    group.sync(ms(700), 4, sync(sender("a", None), 1, &[("a", "0"), ("b", "1")]), &mut out);
    assert_eq!(synced(&mut out), [(4, Ok("0".into())), (3, Ok("1".into()))]);
    assert_eq!(group.state, GroupState::Stable);
    group
}

#[test]
fn a_new_member_makes_the_others_join_again() {
    let mut group = stable();
    let mut out = Answers::new();
    let a = sender("a", None);
    let b = sender("b", Some("host-b"));
    assert_eq!(group.heartbeat(ms(1_000), &a, 1), Ok(()));

    group.join(ms(1_000), 5, join(sender("", None), "c"), &mut out);
    assert_eq!(group.heartbeat(ms(1_100), &a, 1), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(group.check_commit(ms(1_100), &a, 1), Ok(()), "members commit before they join again");
    group.join(ms(1_200), 6, join(a.clone(), "-"), &mut out);
    assert_eq!(out, []);

    group.join(ms(1_300), 7, join(b, "-"), &mut out);
    let joined = joined(&mut out);
    assert_eq!(joined.iter().map(|(ticket, _)| *ticket).collect::<Vec<_>>(), [6, 7, 5]);
    assert!(joined.iter().all(|(_, joined)| joined.as_ref().is_ok_and(|joined| joined.generation_id == 2)));
    assert_eq!(group.heartbeat(ms(1_400), &a, 1), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(group.check_commit(ms(1_400), &a, 1), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(group.check_commit(ms(1_400), &a, 2), Err(ErrorCode::REBALANCE_IN_PROGRESS));
}

/// Story: the members were in the order of their ids. If static and dynamic ones took turns, the
/// assignors of kafka-python 3.0.12 gave some static members no partition.
#[test]
fn the_leader_gets_static_members_before_dynamic_ones() {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    for (ticket, id, instance) in [(1, "a", Some("host-a")), (2, "b", None), (3, "c", Some("host-c"))] {
        group.join(ms(0), ticket, join(sender("", instance), id), &mut out);
    }
    group.advance(ms(500), &mut out);
    let joined = joined(&mut out);
    let members = &joined[0].1.as_ref().unwrap().members;
    assert_eq!(members.iter().map(|each| each.member_id.as_str()).collect::<Vec<_>>(), ["a", "c", "b"]);
}

/// The members have a rebalance timeout of 30 s and a session timeout of 10 s.
#[test]
fn silent_members_delay_a_rebalance_only_for_their_session() {
    let mut group = stable();
    let mut out = Answers::new();
    group.join(ms(1_000), 5, join(sender("", None), "c"), &mut out);
    assert_eq!(group.deadline(), Some(ms(10_700)));
    group.advance(ms(10_700), &mut out);
    let joined = joined(&mut out);
    assert_eq!((joined.len(), joined[0].0), (1, 5));
    assert_eq!(joined[0].1.as_ref().unwrap().members.len(), 1);
}

#[test]
fn a_leader_that_sends_no_assignment_is_removed() {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    group.join(ms(0), 1, join(sender("", None), "a"), &mut out);
    group.join(ms(0), 2, join(sender("", None), "b"), &mut out);
    group.advance(ms(500), &mut out);
    out.clear();
    group.sync(ms(500), 3, sync(sender("b", None), 1, &[]), &mut out);
    for second in 1..30 {
        assert_eq!(group.heartbeat(ms(second * 1_000), &sender("a", None), 1), Ok(()));
        group.advance(ms(second * 1_000), &mut out);
    }

    assert_eq!(out, []);
    group.advance(ms(30_500), &mut out);
    assert_eq!(synced(&mut out), [(3, Err(ErrorCode::REBALANCE_IN_PROGRESS))]);
    group.join(ms(30_600), 4, join(sender("b", None), "-"), &mut out);
    assert_eq!(joined(&mut out)[0].1.as_ref().unwrap().leader, "b");
}

/// A restarted static member gets its old assignment, and the other members notice nothing.
#[test]
fn a_static_member_restarts_without_a_rebalance() {
    let mut group = stable();
    let mut out = Answers::new();
    let old = sender("b", Some("host-b"));
    group.join(ms(2_000), 5, join(sender("", Some("host-b")), "b2"), &mut out);

    let joined = joined(&mut out).remove(0).1.unwrap();
    assert_eq!((joined.generation_id, joined.member_id.as_str(), joined.leader.as_str()), (1, "b2", "a"));
    let new = sender("b2", Some("host-b"));
    group.sync(ms(2_100), 6, sync(new.clone(), 1, &[]), &mut out);
    assert_eq!(synced(&mut out), [(6, Ok("1".into()))]);
    assert_eq!(group.heartbeat(ms(2_200), &old, 1), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(group.check_commit(ms(2_200), &old, 1), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(group.heartbeat(ms(2_200), &sender("a", None), 1), Ok(()));

    // An administrator removes it by its instance id.
    assert_eq!(group.leave(ms(2_300), &[sender("", Some("host-b"))], &mut out), [Ok(())]);
    assert_eq!(group.heartbeat(ms(2_400), &new, 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(group.state, GroupState::PreparingRebalance);
}

/// kafkajs calls its assignor `RoundRobinAssigner`, which no other client knows.
#[test]
fn a_member_without_a_common_assignor_is_refused() {
    let mut group = stable();
    let mut out = Answers::new();
    let other = JoinRequest {
        protocols: vec![("RoundRobinAssigner".to_owned(), Bytes::new())],
        ..join(sender("", None), "c")
    };
    group.join(ms(1_000), 5, other, &mut out);

    let connect = JoinRequest { protocol_type: "connect".to_owned(), ..join(sender("", None), "c") };
    group.join(ms(1_000), 6, connect, &mut out);
    let refused = Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    assert_eq!(joined(&mut out), [(5, refused.clone()), (6, refused)]);
    assert_eq!(group.state, GroupState::Stable);
}

#[test]
fn the_assignor_that_most_members_prefer_is_chosen() {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    for (ticket, protocols) in [(1, ["sticky", "range"]), (2, ["range", "sticky"]), (3, ["range", "sticky"])]
    {
        let protocols = protocols.map(|name| (name.to_owned(), Bytes::new())).to_vec();
        let join = JoinRequest { protocols, ..join(sender("", None), &format!("m{ticket}")) };
        group.join(ms(0), ticket, join, &mut out);
    }

    group.advance(ms(500), &mut out);
    assert!(
        joined(&mut out)
            .iter()
            .all(|(_, joined)| joined.as_ref().unwrap().protocol_name.as_deref() == Some("range"))
    );
}

/// A client that never sees its id leaves no member behind.
#[test]
fn a_new_member_joins_with_the_id_that_it_was_given() {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    let first = |id: &str| JoinRequest { id_required: true, ..join(sender(id, None), "a") };
    group.join(ms(0), 1, first(""), &mut out);

    let required = not_joined(ErrorCode::MEMBER_ID_REQUIRED, "a".to_owned());
    assert_eq!(out, [(1, Reply::Joined(required))]);
    assert!(group.members.is_empty());
    out.clear();
    group.join(ms(10), 2, first("a"), &mut out);
    group.advance(ms(600), &mut out);
    assert_eq!(joined(&mut out)[0].1.as_ref().unwrap().member_id, "a");
    group.join(ms(700), 3, first("unknown"), &mut out);
    assert_eq!(joined(&mut out), [(3, Err(ErrorCode::UNKNOWN_MEMBER_ID))]);
}

/// Story: a new coordinator knew no members. So each failover caused a rebalance, and static members lost their
/// partitions.
#[test]
fn members_notice_nothing_of_a_change_of_the_coordinator() {
    let mut group = fail_over(Group::Classic(stable()), ms(60_000));
    let mut out = Answers::new();
    assert_eq!(group.check_empty(), Err(ErrorCode::NON_EMPTY_GROUP));

    let group = group.classic().unwrap();
    let a = sender("a", None);
    assert_eq!(group.deadline(), Some(ms(70_000)), "their sessions begin anew");
    assert_eq!(group.heartbeat(ms(61_000), &a, 1), Ok(()));
    assert_eq!(group.check_commit(ms(61_000), &a, 1), Ok(()));
    assert_eq!(group.check_commit(ms(61_000), &sender("c", None), 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));

    group.join(ms(62_000), 1, join(sender("", Some("host-b")), "b2"), &mut out);
    assert_eq!(joined(&mut out)[0].1.as_ref().unwrap().generation_id, 1);
    group.sync(ms(62_000), 2, sync(sender("b2", Some("host-b")), 1, &[]), &mut out);
    assert_eq!(synced(&mut out), [(2, Ok("1".into()))]);
}

#[test]
fn the_next_coordinator_completes_a_rebalance() {
    let mut group = ClassicGroup::new(LIMITS, 0);
    let mut out = Answers::new();
    group.join(ms(0), 1, join(sender("", None), "a"), &mut out);
    group.advance(ms(500), &mut out);
    out.clear();
    let mut group = fail_over(Group::Classic(group), ms(1_000));
    group.classic().unwrap().sync(ms(1_000), 2, sync(sender("a", None), 1, &[("a", "01")]), &mut out);
    assert_eq!(synced(&mut out), [(2, Ok("01".into()))]);
}

/// Regression: a join phase timed out before any member had joined, and a static member remained. The coordinator
/// removed the dynamic members, but did not save that. So the next coordinator accepted their commits again.
#[test]
fn a_member_that_misses_the_join_phase_stays_removed_after_a_failover() {
    let mut group = Group::Classic(stable());
    let mut stored = Membership::default();
    let mut out = Answers::new();
    let a = sender("a", None);
    let b = sender("b", Some("host-b"));
    group.classic().unwrap().join(ms(1_000), 5, join(sender("", None), "c"), &mut out);
    group.classic().unwrap().leave(ms(1_000), &[sender("c", None)], &mut out);
    save(&mut group, &mut stored);

    // Both members keep their sessions for the whole rebalance timeout, and do not join.
    let first = group.classic().unwrap();
    for second in 1..=30 {
        for member in [&a, &b] {
            assert_eq!(first.heartbeat(ms(second * 1_000), member, 1), Err(ErrorCode::REBALANCE_IN_PROGRESS));
        }
    }

    first.advance(ms(31_000), &mut out);
    assert_eq!(first.check_commit(ms(31_000), &a, 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    save(&mut group, &mut stored);

    let mut group = Group::load(LIMITS, ms(32_000), &stored).unwrap();
    let next = group.classic().unwrap();
    assert_eq!(next.check_commit(ms(32_000), &a, 1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(next.check_commit(ms(32_000), &b, 1), Ok(()));
}

#[test]
fn only_an_empty_group_takes_offsets_of_a_consumer_that_is_no_member() {
    let check = |mut group: Group, member_id: &str, epoch| {
        group.check_commit(ms(60_000), &sender(member_id, None), epoch, &BTreeSet::new())
    };
    let empty = || Group::Classic(ClassicGroup::new(LIMITS, 0));
    assert_eq!(check(empty(), "", -1), Ok(()));
    assert_eq!(check(empty(), "a", -1), Ok(()));
    assert_eq!(check(empty(), "a", 3), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(check(Group::Classic(stable()), "", -1), Err(ErrorCode::UNKNOWN_MEMBER_ID));
}
