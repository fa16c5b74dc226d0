//! The groups of one raft group, without a node.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_messages::kafka::ErrorCode;
use tidelog_state::groups::{MEMBERSHIP_BYTES_MAX, Membership, OpaqueBytes};

use super::{LIMITS, join, sender};
use crate::groups::messages::{Reply, Ticket};
use crate::groups::shard::{HOUR, Output, Shard};

const NOW: Duration = Duration::from_secs(1);
/// After the initial delay of a group.
const LATER: Duration = Duration::from_secs(2);

fn empty() -> Shard {
    Shard::load(LIMITS, NOW, [].into_iter(), &mut Output::default())
}

/// The member `a` has joined `billing`, and the join phase has ended.
fn joined() -> (Shard, Output) {
    let mut shard = empty();
    let mut out = Output::default();
    let member = join(sender("", None), "a");
    shard
        .change(NOW, "billing", 0, &mut out, |group, out| {
            group.classic().unwrap().join(NOW, 1, member, out);
        })
        .unwrap();
    shard.advance(LATER, &mut out);
    (shard, out)
}

fn leave(shard: &mut Shard, ticket: Ticket, out: &mut Output) {
    let left = shard.change(LATER, "billing", 0, out, |group, out| {
        let results = group.leave(LATER, &[sender("a", None)], out);
        out.push((ticket, Reply::Left(results)));
    });
    left.unwrap();
}

fn answered(out: &mut Output) -> Vec<(Ticket, Result<(), ErrorCode>)> {
    out.answers.drain(..).map(|(ticket, reply)| (ticket, reply.map(drop))).collect()
}

#[test]
fn an_answer_waits_until_the_changes_before_it_are_durable() {
    let (mut shard, mut out) = joined();
    leave(&mut shard, 2, &mut out);
    assert_eq!((answered(&mut out), out.writes.len()), (vec![], 1), "one write at a time");
    shard.saved(LATER, "billing", Ok(()), &mut out);
    assert_eq!((answered(&mut out), out.writes.len()), (vec![(1, Ok(()))], 2));
    assert!(shard.is_emptying("billing"), "so nobody resets its offsets yet");

    shard.saved(LATER, "billing", Ok(()), &mut out);
    assert_eq!(answered(&mut out), [(2, Ok(()))]);
    assert!(shard.group("billing").is_none());
    assert_eq!((shard.bytes(), shard.deadline()), (0, None));
}

/// Story: a member left, and the coordinator was killed before the others had joined again. The next one had
/// the member back, and nobody read its partitions until its session ended.
#[test]
fn a_member_that_has_left_does_not_return_with_the_next_coordinator() {
    let mut shard = empty();
    let mut out = Output::default();
    for (ticket, id) in [(1, "a"), (2, "b")] {
        let member = join(sender("", None), id);
        let joined = shard.change(NOW, "billing", 0, &mut out, |group, out| {
            group.classic().unwrap().join(NOW, ticket, member, out);
        });
        joined.unwrap();
    }

    let now = LATER + LATER;
    shard.advance(now, &mut out);
    shard.saved(now, "billing", Ok(()), &mut out);
    leave(&mut shard, 3, &mut out);

    let mut stored = Membership::default();
    out.writes.drain(..).for_each(|(_, write)| stored.apply(write));
    assert_eq!(stored.members.keys().collect::<Vec<_>>(), ["b"]);
    let next = Shard::load(LIMITS, now, [("billing", &stored)].into_iter(), &mut out);
    assert_eq!(next.group("billing").unwrap().members(), 1);
}

#[test]
fn after_a_failed_write_the_whole_group_is_written_again() {
    let (mut shard, mut out) = joined();
    let failed = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
    shard.saved(LATER, "billing", failed, &mut out);
    assert_eq!((answered(&mut out), out.writes.len()), (vec![(1, failed)], 1));
    shard.advance(shard.deadline().unwrap(), &mut out);
    assert_eq!(out.writes[1], out.writes[0]);
}

/// Story: a raft group refused the members of a group because of their size. The coordinator replicated them again
/// twice a second, beside the records of that raft group.
#[test]
fn a_write_that_keeps_failing_is_repeated_less_often() {
    let (mut shard, mut out) = joined();
    let mut pauses = Vec::new();
    let mut now = LATER;
    for _ in 0..2 {
        shard.saved(now, "billing", Err(ErrorCode::COORDINATOR_NOT_AVAILABLE), &mut out);
        let retry = shard.deadline().unwrap();
        pauses.push(retry.saturating_sub(std::mem::replace(&mut now, retry)));
        shard.advance(now, &mut out);
    }
    assert_eq!((pauses, out.writes.len()), ([500, 1000].map(Duration::from_millis).to_vec(), 3));
}

#[test]
fn members_that_cannot_be_read_join_again() {
    let members = [("a".to_owned(), OpaqueBytes::default())].into();
    let stored = Membership { epoch: 7, state: OpaqueBytes("junk".into()), members };
    let mut out = Output::default();
    let shard = Shard::load(LIMITS, NOW, [("billing", &stored)].into_iter(), &mut out);
    assert_eq!(shard.group("billing").unwrap().members(), 0);
    let [(_, write)] = &out.writes[..] else { panic!("{out:?}") };
    assert!(write.is_complete && write.members.is_empty() && write.epoch == 7);
}

#[test]
fn a_group_has_a_limit_of_its_own() {
    let (shard, _) = joined();
    assert!(!shard.has_space("billing", MEMBERSHIP_BYTES_MAX));
    assert!(shard.has_space("audit", MEMBERSHIP_BYTES_MAX));
}

/// Story: the client disconnected before its commit was answered, so the coordinator did not know
/// whether raft applies it. It kept the group to remember that, until another node took over. After
/// 16,384 such groups, no further one could start.
#[test]
fn a_commit_without_an_answer_leaves_no_group_in_memory() {
    let mut shard = empty();
    let lost = shard.begin_commit("billing");
    shard.settle("billing", lost, false);
    assert!(shard.group("billing").is_none());

    // Raft may still apply the lost commit. So the next one is proposed, even if it seems to change
    // nothing. Its answer also decides the lost one.
    assert!(!shard.is_settled("billing"));
    let next = shard.begin_commit("billing");
    shard.settle("billing", next, true);
    assert!(shard.is_settled("billing"));
}

/// Story: the coordinator remembered who repeats a commit, and forgot a name only if the group still
/// had offsets at the end of the hour. The names of deleted groups stayed for ever.
#[test]
fn names_of_groups_are_kept_for_an_hour_at_most() {
    let mut shard = empty();
    assert_eq!(shard.end_hour(LATER), None);
    shard.note_repeated("billing");
    assert_eq!(shard.end_hour(NOW + HOUR), Some(["billing".to_owned()].into()));
    assert_eq!(shard.end_hour(NOW + 2 * HOUR), Some(BTreeSet::new()));
}
