//! Consumer groups: commits, members, limits, expiry.

use tidelog_engine::storage::sim_disk::Crash;
use tidelog_wire::ids::{LeaderEpoch, Offset, Term};

use super::command::{ConsumerCommand, ConsumerOffset, MembershipChange, OpaqueBytes};
use super::state::{CONSUMER_BYTES_MAX, CONSUMER_GROUPS_MAX, ConsumerGroup, MEMBERSHIP_BYTES_MAX};
use crate::command::Command;
use crate::machine::tests::world::{DATA_GROUP, World, log};
use crate::outcome::{Outcome, Refusal};

/// A commit of one offset for each generation, in partition 0.
pub(crate) fn commit(name: &str, claim: u64, offsets: &[(u64, u64)]) -> ConsumerCommand {
    let set = offsets.iter().map(|(generation, at)| (log(*generation), offset(*at, "")));
    let name = name.to_owned();
    let set = set.collect();
    ConsumerCommand::Commit { name, claim, set, remove: Vec::new() }
}

pub(crate) fn offset(at: u64, metadata: &str) -> ConsumerOffset {
    let metadata = metadata.to_owned();
    ConsumerOffset { offset: Offset(at).into(), leader_epoch: LeaderEpoch(-1), metadata }
}

/// Gives the only member of a group so many bytes, or removes it.
fn member(name: &str, bytes: Option<usize>) -> ConsumerCommand {
    let members = vec![("a".to_owned(), bytes.map(|bytes| OpaqueBytes(vec![0; bytes].into())))];
    let change = MembershipChange { epoch: 1, state: OpaqueBytes::default(), is_complete: false, members };
    ConsumerCommand::SetMembers { name: name.to_owned(), claim: 1, change }
}

impl World {
    /// Applies a command of the coordinator of this term.
    pub(crate) fn consumers(&mut self, command: ConsumerCommand) -> Outcome {
        self.apply(Command::Consumers { term: Term(self.term), command })
    }
}

fn age(hour: u64, active: &[&str]) -> ConsumerCommand {
    let active = active.iter().map(|name| (*name).to_owned()).collect();
    ConsumerCommand::Age { hour, hours_kept: 168, active, claims_expired: hour }
}

/// The committed offsets of a consumer group, by generation.
pub(crate) fn offsets(world: &World, name: &str) -> Option<Vec<(u64, u64)>> {
    let groups = world.machines.readers().consumer_groups(DATA_GROUP).unwrap();
    let of = |group: &ConsumerGroup| {
        group
            .offsets
            .iter()
            .map(|(log, offset)| (log.generation.get(), offset.offset.position().unwrap().get()))
            .collect()
    };
    groups.read(|state| state.group(name).map(of))
}

#[test]
fn a_mirror_replaces_and_removes_only_copied_offsets() {
    let copy = |set: &[(u64, u64)], remove: &[u64]| {
        let copied = |at| ConsumerOffset { leader_epoch: ConsumerOffset::COPIED, ..offset(at, "") };
        let set = set.iter().map(|(generation, at)| (log(*generation), copied(*at))).collect();
        let remove = remove.iter().map(|generation| log(*generation)).collect();
        ConsumerCommand::Copy { name: "billing".to_owned(), claim: 1, set, remove }
    };

    let groups = super::ConsumerGroups::default();
    groups.apply(copy(&[(1, 5), (2, 5), (3, 5), (4, 5)], &[]));
    groups.apply(commit("billing", 1, &[(1, 5), (2, 6)]));
    groups.apply(copy(&[(1, 9), (3, 2)], &[2, 4]));
    let stored = groups.all().group("billing").unwrap().offsets.clone();
    let stored: Vec<_> = stored.iter().map(|(log, commit)| (log.generation.get(), commit.offset.0)).collect();
    assert_eq!(stored, [(1, 5), (2, 6), (3, 2)]);
}

/// The offsets of a consumer group may be of logs that this raft group does not have.
#[test]
fn a_commit_survives_crashes_and_checkpoints() {
    let mut world = World::new(1);
    assert_eq!(world.consumers(commit("billing", 1, &[(1, 5), (2, 7)])), Outcome::ConsumersChanged);
    world.checkpoint();
    assert_eq!(world.consumers(commit("billing", 1, &[(2, 9)])), Outcome::ConsumersChanged);
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 3 }] {
        world.crash_and_replay(crash);
        assert_eq!(offsets(&world, "billing"), Some(vec![(1, 5), (2, 9)]), "{crash:?}");
    }

    let remove = |logs| {
        let name = "billing".to_owned();
        let set = Vec::new();
        ConsumerCommand::Commit { name, claim: 1, set, remove: logs }
    };
    world.consumers(remove(vec![log(1), log(3)]));
    assert_eq!(offsets(&world, "billing"), Some(vec![(2, 9)]));
    world.consumers(remove(vec![log(2)]));
    assert_eq!(offsets(&world, "billing"), Some(Vec::new()));
}

/// Another coordinator may have given the partition to another member in between.
#[test]
fn a_commit_that_was_checked_in_an_earlier_term_is_refused() {
    let mut world = World::new(1);
    let late = Command::Consumers { term: Term(world.term), command: commit("billing", 1, &[(1, 2)]) };
    world.term += 2;
    assert_eq!(world.apply(late), Outcome::Refused(Refusal::NotCoordinator));
    assert_eq!(offsets(&world, "billing"), None);
}

/// The catalogue may have forgotten the claim, and another raft group may store the name now.
#[test]
fn an_expired_claim_creates_no_group() {
    let mut world = World::new(1);
    world.consumers(commit("stored", 1, &[(1, 5)]));
    world.consumers(age(1, &[]));
    assert_eq!(world.consumers(commit("stored", 1, &[(1, 6)])), Outcome::ConsumersChanged);
    assert_eq!(world.consumers(commit("new", 1, &[(1, 6)])), Outcome::Refused(Refusal::NotCoordinator));
    assert_eq!(world.consumers(member("new", Some(1))), Outcome::Refused(Refusal::NotCoordinator));
    assert_eq!(world.consumers(commit("new", 2, &[(1, 6)])), Outcome::ConsumersChanged);
}

#[test]
fn a_group_stays_while_it_has_members_and_their_size_is_bounded() {
    let mut world = World::new(1);
    assert!(matches!(world.consumers(member("billing", Some(MEMBERSHIP_BYTES_MAX))), Outcome::Refused(_)));
    world.consumers(member("billing", Some(100)));
    world.checkpoint();
    world.crash_and_replay(Crash::LoseUnsynced);
    world.consumers(age(1_000, &[]));
    world.consumers(member("billing", None));
    world.consumers(age(1_001, &[]));
    assert_eq!(offsets(&world, "billing"), Some(Vec::new()));
    world.consumers(age(1_002, &[]));
    assert_eq!(offsets(&world, "billing"), None, "without offsets, it is kept for an hour or two");
}

#[test]
fn a_consumer_group_is_deleted_after_a_week_without_activity() {
    let mut world = World::new(1);
    world.consumers(commit("idle", 1, &[(1, 5)]));
    world.consumers(commit("active", 1, &[(1, 5)]));
    for hour in 1..=168 {
        world.consumers(age(hour, &["active", "without offsets"]));
    }

    assert!(offsets(&world, "idle").is_some());
    world.consumers(age(169, &["active"]));
    world.consumers(age(169, &[]));
    assert_eq!((offsets(&world, "idle"), offsets(&world, "active")), (None, Some(vec![(1, 5)])));
    let delete = ConsumerCommand::Delete { names: vec!["active".to_owned(), "unknown".to_owned()] };
    assert_eq!(world.consumers(delete), Outcome::ConsumersChanged);
    assert_eq!(offsets(&world, "active"), None);
}

#[test]
fn consumer_groups_are_bounded_in_number_and_bytes() {
    let mut world = World::new(1);
    for number in 0..CONSUMER_GROUPS_MAX {
        world.consumers(commit(&format!("g{number}"), 1, &[(1, 5)]));
    }

    let full = Refusal::ConsumersFull { groups_max: CONSUMER_GROUPS_MAX, bytes_max: CONSUMER_BYTES_MAX };
    assert_eq!(world.consumers(commit("more", 1, &[(1, 5)])), Outcome::Refused(full.clone()));
    assert_eq!(world.consumers(commit("g7", 1, &[(1, 6)])), Outcome::ConsumersChanged, "a known one goes on");

    let large = |first: u64| {
        let set = (first..first + 2000).map(|generation| (log(generation), offset(1, &"m".repeat(4096))));
        let name = "g7".to_owned();
        let set = set.collect();
        let remove = Vec::new();
        ConsumerCommand::Commit { name, claim: 1, set, remove }
    };

    assert_eq!(world.consumers(large(10)), Outcome::ConsumersChanged);
    assert_eq!(world.consumers(large(10_000)), Outcome::Refused(full));
    assert_eq!(world.consumers(large(10)), Outcome::ConsumersChanged, "the size does not grow");

    let name = "g8".to_owned();
    let set = Vec::new();
    world.consumers(ConsumerCommand::Commit { name, claim: 1, set, remove: vec![log(1)] });
    assert_eq!(
        world.consumers(commit("more", 1, &[(1, 5)])),
        Outcome::ConsumersChanged,
        "an empty one makes way"
    );
}
