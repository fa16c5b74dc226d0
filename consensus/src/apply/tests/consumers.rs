//! Consumer groups: commits, limits, expiry.

use tidelog_wire::ids::LeaderEpoch;

use super::world::{World, log};
use super::*;
use crate::entry::{ConsumerCommand, ConsumerOffset};

/// A commit of one offset for each generation, in partition 0.
pub(super) fn commit(name: &str, group_epoch: i32, offsets: &[(u64, u64)]) -> Command {
    let set = offsets.iter().map(|(generation, at)| (log(*generation), offset(*at, "")));
    let (name, set) = (name.to_owned(), set.collect());
    Command::Consumers(ConsumerCommand::Commit { name, group_epoch, set, remove: Vec::new() })
}

fn offset(at: u64, metadata: &str) -> ConsumerOffset {
    let metadata = metadata.to_owned();
    ConsumerOffset { offset: Offset(at).into(), leader_epoch: LeaderEpoch(-1), metadata }
}

fn age(hour: u64, active: &[&str]) -> Command {
    let active = active.iter().map(|name| (*name).to_owned()).collect();
    Command::Consumers(ConsumerCommand::Age { hour, hours_kept: 168, active })
}

/// The committed offsets of a consumer group, by generation.
fn offsets(world: &World, name: &str) -> Option<Vec<(u64, u64)>> {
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

/// The offsets of a consumer group may be of logs that this raft group does not have.
#[test]
fn a_commit_survives_crashes_and_checkpoints() {
    let mut world = World::new(1);
    assert_eq!(world.apply(commit("billing", 1, &[(1, 5), (2, 7)])), Outcome::ConsumersChanged);
    world.checkpoint();
    assert_eq!(world.apply(commit("billing", 1, &[(2, 9)])), Outcome::ConsumersChanged);
    for crash in [Crash::ProcessOnly, Crash::LoseUnsynced, Crash::PowerCut { seed: 3 }] {
        world.crash_and_replay(crash);
        assert_eq!(offsets(&world, "billing"), Some(vec![(1, 5), (2, 9)]), "{crash:?}");
    }
    let remove = |logs| {
        let (name, set) = ("billing".to_owned(), Vec::new());
        Command::Consumers(ConsumerCommand::Commit { name, group_epoch: -1, set, remove: logs })
    };
    world.apply(remove(vec![log(1), log(3)]));
    assert_eq!(offsets(&world, "billing"), Some(vec![(2, 9)]));
    world.apply(remove(vec![log(2)]));
    assert_eq!(offsets(&world, "billing"), None, "a consumer group without offsets is not stored");
}

/// A member that was removed by a rebalance cannot overwrite the offsets of its successor.
#[test]
fn a_commit_of_an_older_epoch_is_refused() {
    let mut world = World::new(1);
    world.apply(commit("billing", 4, &[(1, 5)]));
    let name = "billing".to_owned();
    let fenced = Refusal::ConsumerFenced { name, current: 4, found: 3 };
    assert_eq!(world.apply(commit("billing", 3, &[(1, 2)])), Outcome::Refused(fenced));
    assert_eq!(offsets(&world, "billing"), Some(vec![(1, 5)]));
    // A consumer that is not a member has no epoch.
    assert_eq!(world.apply(commit("billing", -1, &[(1, 2)])), Outcome::ConsumersChanged);
    assert_eq!(world.apply(commit("billing", 4, &[(1, 6)])), Outcome::ConsumersChanged);
}

#[test]
fn a_consumer_group_is_deleted_after_a_week_without_activity() {
    let mut world = World::new(1);
    world.apply(commit("idle", 1, &[(1, 5)]));
    world.apply(commit("active", 1, &[(1, 5)]));
    for hour in 1..=168 {
        world.apply(age(hour, &["active", "without offsets"]));
    }
    assert!(offsets(&world, "idle").is_some());
    world.apply(age(169, &["active"]));
    world.apply(age(169, &[]));
    assert_eq!((offsets(&world, "idle"), offsets(&world, "active")), (None, Some(vec![(1, 5)])));
    let delete = ConsumerCommand::Delete { names: vec!["active".to_owned(), "unknown".to_owned()] };
    assert_eq!(world.apply(Command::Consumers(delete)), Outcome::ConsumersChanged);
    assert_eq!(offsets(&world, "active"), None);
}

#[test]
fn consumer_groups_are_bounded_in_number_and_bytes() {
    let mut world = World::new(1);
    for number in 0..CONSUMER_GROUPS_MAX {
        world.apply(commit(&format!("g{number}"), 1, &[(1, 5)]));
    }
    let full = Refusal::ConsumersFull { groups_max: CONSUMER_GROUPS_MAX, bytes_max: CONSUMER_BYTES_MAX };
    assert_eq!(world.apply(commit("more", 1, &[(1, 5)])), Outcome::Refused(full.clone()));
    assert_eq!(world.apply(commit("g7", 1, &[(1, 6)])), Outcome::ConsumersChanged, "a known one goes on");
    let large = |first: u64| {
        let set = (first..first + 2000).map(|generation| (log(generation), offset(1, &"m".repeat(4096))));
        let (name, set, remove) = ("g7".to_owned(), set.collect(), Vec::new());
        Command::Consumers(ConsumerCommand::Commit { name, group_epoch: 1, set, remove })
    };
    assert_eq!(world.apply(large(10)), Outcome::ConsumersChanged);
    assert_eq!(world.apply(large(10_000)), Outcome::Refused(full));
    assert_eq!(world.apply(large(10)), Outcome::ConsumersChanged, "the size does not grow");
}
