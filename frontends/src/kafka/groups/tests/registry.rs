//! All groups of a node, without a node.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_wire::ids::{GroupId, Term};

use super::{LIMITS, join, sender};
use crate::kafka::groups::group::Answers;
use crate::kafka::groups::registry::{HOUR, Missing, Registry};
use tidelog_broker::ConsumerHome;

const HOME: ConsumerHome = ConsumerHome { group: GroupId(1), term: Term(3) };
const NOW: Duration = Duration::from_secs(1);
/// The limit of the registry.
const BYTES_MAX: usize = 64 << 20;

/// Commits an offset that differs from the stored one, or repeats it. Returns the number of the commit
/// if it has to be proposed.
fn commit(registry: &mut Registry, name: &str, differs: bool) -> Option<u64> {
    let group = (HOME, name, Some(-1));
    let changes = |is_settled: bool| differs || !is_settled;
    registry.commit(NOW, group, &mut Answers::new(), |_| Ok(()), changes).unwrap()
}

/// Story: the client disconnected before its commit was answered, so the coordinator did not know
/// whether raft applies it. It kept the group to remember that, until another node took over. After
/// 16,384 such groups, no further one could start.
#[test]
fn a_commit_without_an_answer_leaves_no_group_in_memory() {
    let mut registry = Registry::new(LIMITS);
    let lost = commit(&mut registry, "billing", true).unwrap();
    assert!(registry.group(HOME, "billing").is_some());
    registry.settle(HOME, "billing", lost, false);
    assert!(registry.group(HOME, "billing").is_none());
    // Raft may still apply the lost commit. So the next one is proposed, even if it seems to change
    // nothing. Its answer also decides the lost one.
    let next = commit(&mut registry, "billing", false).unwrap();
    registry.settle(HOME, "billing", next, true);
    assert_eq!(commit(&mut registry, "billing", false), None);
}

/// Story: the coordinator remembered who repeats a commit, and forgot a name only if the group still
/// had offsets at the end of the hour. The names of deleted groups stayed for ever.
#[test]
fn names_of_groups_are_kept_for_an_hour_at_most() {
    let mut registry = Registry::new(LIMITS);
    let (homes, mut out) = (BTreeSet::from([HOME]), Answers::new());
    assert_eq!(registry.lead(NOW, &homes, &mut out), []);
    registry.note_repeated(NOW, HOME, "billing");
    let repeated = BTreeSet::from(["billing".to_owned()]);
    assert_eq!(registry.lead(NOW + HOUR, &homes, &mut out), [(HOME, repeated)]);
    assert_eq!(registry.lead(NOW + 2 * HOUR, &homes, &mut out), [(HOME, BTreeSet::new())]);
}

/// Story: a member may bring its id from the coordinator before this one. The limit of memory did not
/// count these ids, so members with ids of 32 KiB could use 4 GiB.
#[test]
fn the_memory_of_a_member_includes_its_id() {
    let mut registry = Registry::new(LIMITS);
    let (id, mut out) = ("x".repeat(32 << 10), Answers::new());
    let group = || (HOME, "billing", Missing::Create(Some(1)));
    let member = join(sender(&id, None), "-");
    registry
        .change(NOW, group(), &mut out, |group, out| {
            group.classic().unwrap().join(NOW, 1, member, out);
        })
        .unwrap();
    assert!(!registry.has_space(BYTES_MAX - id.len()));
    registry
        .change(NOW, group(), &mut out, |group, out| group.leave(NOW, &[sender(&id, None)], out))
        .unwrap();
    assert!(registry.has_space(BYTES_MAX), "nothing is left");
}
