//! Splits in the catalogue (the cluster's metadata): the planned splits, and the parent of each child. In a
//! *split*, a raft group (the *parent*) gives some of its logs to a new raft group (the *child*).
//!
//! The catalogue plans a split, the parent applies it, and the leader of the parent then reports it. Between
//! the plan and that report, the catalogue does not know whether the parent or the child has the logs. So
//! during that time it ignores reports that the parent has opened or closed logs. It also keeps all replicas
//! of the parent, because each replica may be a voter of the child.

use std::collections::BTreeMap;

use tidelog_engine::replica::EntryId;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{GroupId, LogId, ReplicaId};

use super::{Split, SplitPlan};
use crate::channels::ChannelState;
use crate::cluster::{GROUPS_MAX, GroupPlacement, Replica, ReportedMembers, WantedRole};
use crate::command::items;
use crate::machine::catalogue::{Catalogue, count, next_id};
use crate::outcome::{Outcome, Refusal};

/// The group from which another one was split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parent {
    /// The parent.
    pub group: GroupId,
    /// The split in its raft log.
    pub entry: EntryId,
    /// Its replicas from this id on became members after the split. So none of their snapshots has a log of the child.
    pub later_replicas: ReplicaId,
}

/// The splits of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// The splits without a report, by parent.
    planned: BTreeMap<GroupId, SplitPlan>,
    /// By child.
    parents: BTreeMap<GroupId, Parent>,
}

encode_struct! {
    Parent { group, entry, later_replicas }
    Lineage { planned: map items(GROUPS_MAX), parents: map items(GROUPS_MAX) }
}

impl Catalogue {
    /// The split of `group` that is planned and not reported. The group may have applied it.
    #[must_use]
    pub fn planned_split(&self, group: GroupId) -> Option<&SplitPlan> {
        self.lineage.planned.get(&group)
    }

    /// The parent of `group`, if a split has made it. Such a group never begins empty.
    #[must_use]
    pub fn parent(&self, group: GroupId) -> Option<Parent> {
        self.lineage.parents.get(&group).copied().filter(|parent| parent.group < group)
    }

    /// The parent of `group`, then the parent of that, and so on.
    pub fn ancestors(&self, group: GroupId) -> impl Iterator<Item = Parent> {
        std::iter::successors(self.parent(group), |parent| self.parent(parent.group))
    }

    /// Whether a split has made `group`, and no leader of it has reported yet.
    #[must_use]
    pub fn awaits_first_leader(&self, group: GroupId) -> bool {
        let reported = self.group(group).and_then(|placement| placement.reported.as_ref());
        self.parent(group)
            .zip(reported)
            .is_some_and(|(parent, reported)| reported.index <= parent.entry.index)
            && !self.is_group_lost(group)
    }

    /// Whether `group` is the parent or the child of an unfinished split. Its replicas must then stay where they are.
    #[must_use]
    pub fn is_splitting(&self, group: GroupId) -> bool {
        let mut children = self.lineage.parents.iter().filter(|(_, parent)| parent.group == group);
        self.planned_split(group).is_some()
            || self.awaits_first_leader(group)
            || children.any(|(child, _)| self.awaits_first_leader(*child))
    }

    /// How many more groups the cluster may get.
    #[must_use]
    pub fn groups_left(&self) -> u32 {
        GROUPS_MAX.saturating_sub(count(self.groups.len() + self.lineage.planned.len()))
    }

    pub(crate) fn plan_split(&mut self, group: GroupId, plan: SplitPlan) -> Result<Outcome, Refusal> {
        if plan.child != self.next_group {
            return Err(Refusal::GroupOutOfTurn { asked: plan.child, next: self.next_group });
        }
        if self.groups_left() == 0 {
            return Err(Refusal::TooManyGroups { max: GROUPS_MAX });
        }

        let is_open = |log: &LogId| {
            self.channel_of(log.generation).is_some_and(|channel| {
                channel.state == ChannelState::Active
                    && channel.group(log.partition) == Some(group)
                    && !channel.pending_reports.contains(&group)
            })
        };

        let has_reported = self.group(group).is_some_and(|placement| placement.reported.is_some());
        let is_ready = has_reported && !self.is_splitting(group) && !self.is_group_lost(group);
        if !is_ready || plan.logs.is_empty() || !plan.logs.iter().all(is_open) {
            return Err(Refusal::CannotSplit { group });
        }

        self.next_group = GroupId(next_id(plan.child.get(), "group ids")?);
        debug_assert!(
            !self.groups.contains_key(&plan.child),
            "the child of a planned split is a new raft group"
        );
        self.lineage.planned.insert(group, plan);
        Ok(Outcome::Noted)
    }

    /// Adds the child of a split that `group` has applied. That needs no plan, because a recovered catalogue may lack it.
    pub(crate) fn report_split(&mut self, group: GroupId, split: &Split) -> Result<Outcome, Refusal> {
        let child = split.plan.child;
        if self.groups.contains_key(&child) {
            return Ok(Outcome::Noted);
        }

        let parent = self.groups.get(&group).filter(|_| GroupId::META < group && group < child);
        let placement = self.placement_of_child(group, parent.ok_or(Refusal::UnknownGroup { group })?, split);
        let is_planned = self.planned_split(group).is_some_and(|plan| plan.child == child);
        if !is_planned && self.groups_left() == 0 {
            return Err(Refusal::TooManyGroups { max: GROUPS_MAX });
        }

        let last_voter = split.voters.keys().next_back().map_or(0, |voter| voter.get());
        let next_group = next_id(child.get(), "group ids")?;
        let next_replica = next_id(last_voter, "replica ids")?;
        self.next_group = self.next_group.max(GroupId(next_group));
        self.next_replica = self.next_replica.max(ReplicaId(next_replica));
        self.lineage.planned.retain(|_, plan| plan.child != child);

        let later_replicas = self.next_replica;
        self.lineage.parents.insert(child, Parent { group, entry: split.entry, later_replicas });
        self.groups.insert(child, placement);
        self.load.insert(child, 0);
        if let Some(leader) = self.chosen_leader(group) {
            self.prefer_leaders([(child, leader)].into());
        }

        let logs_before = self.load.get(&group).copied();
        for log in &split.plan.logs {
            self.move_log(*log, group, child);
        }
        debug_assert_eq!(
            self.load.get(&group).zip(self.load.get(&child)).map(|(kept, given)| kept + given),
            logs_before,
            "a split neither adds nor drops a log"
        );
        Ok(Outcome::GroupCreated { group: child })
    }

    /// The voters of the split. A lost one leaves as it leaves the parent, and has the same successor.
    fn placement_of_child(&self, group: GroupId, parent: &GroupPlacement, split: &Split) -> GroupPlacement {
        let mut replicas = BTreeMap::new();
        for (id, replica) in parent.replicas.iter().filter(|(id, _)| split.voters.contains_key(id)) {
            let is_lost = self.is_lost(group, *id);
            replicas.insert(
                *id,
                Replica { want: if is_lost { replica.want } else { WantedRole::Voter }, ..*replica },
            );
            replicas
                .extend(parent.on(replica.node).filter(|_| is_lost).map(|(id, successor)| (id, *successor)));
        }

        let voters = split.voters.keys().copied().collect();
        let reported =
            ReportedMembers { index: split.entry.index, voters, outgoing: Vec::new(), learners: Vec::new() };
        let mut placement = GroupPlacement {
            replication: split.plan.replication,
            genesis: split.voters.clone().into_iter().collect(),
            genesis_version: self.version_known(),
            replicas,
            reported: Some(reported),
        };

        if placement.replicas.is_empty() {
            placement.abandon();
        }
        placement
    }

    /// The `child` also owes each report that its `parent` owes for the channel.
    fn move_log(&mut self, log: LogId, parent: GroupId, child: GroupId) {
        let Some(channel) = self.channels.get_mut(&log.generation) else { return };
        let place = channel.groups.get_mut(items(log.partition.get()));
        let Some(group) = place.filter(|group| **group == parent) else { return };
        *group = child;
        self.load.entry(parent).and_modify(|logs| *logs -= 1);
        self.load.entry(child).and_modify(|logs| *logs += 1);

        if channel.pending_reports.contains(&parent) {
            channel.pending_reports.insert(child);
            self.pending_reports.entry(child).or_default().insert(log.generation);
            if !channel.groups.contains(&parent) {
                let state = channel.state;
                let was_last = self.record_report(parent, log.generation, state);
                debug_assert!(!was_last, "the channel still waits for the report of the child");
            }
        }
    }

    /// Drops the plans of groups that can never report.
    pub(crate) fn drop_abandoned_splits(&mut self) {
        let has_replicas =
            |group: &GroupId| self.groups.get(group).is_some_and(|known| !known.replicas.is_empty());
        self.lineage.planned.retain(|group, _| has_replicas(group));
    }
}

#[cfg(test)]
mod tests {
    use tidelog_wire::ids::{Generation, NodeId, RaftIndex, Term};

    use super::*;
    use crate::checkpoint::data::DataState;
    use crate::cluster::{Balance, BalanceState, Replication};
    use crate::machine::catalogue::tests::golden_catalogue;
    use crate::machine::tests::world::log;
    use crate::splits::Splits;

    const ENTRY: EntryId = EntryId { index: RaftIndex(40), term: Term(2) };

    fn plan() -> SplitPlan {
        SplitPlan { child: GroupId(5), replication: Replication::Fixed(3), logs: [log(7)].into() }
    }

    #[test]
    fn the_splits_of_a_data_group_have_golden_bytes() {
        let all = vec![Split { plan: plan(), entry: ENTRY, voters: [(ReplicaId(1), NodeId(4))].into() }];
        let state = DataState { splits: Splits { all }, ..DataState::default() };
        let bytes = state.encode();
        let golden = include_bytes!("../../testdata/format-2/data-machine-splits.bin");
        assert!(bytes.starts_with(&[5, 0]) && bytes.ends_with(golden), "{bytes:?}");
        assert_eq!(DataState::decode(&bytes), Ok(state));
    }

    #[test]
    fn the_splits_and_the_balance_of_a_catalogue_have_golden_bytes() {
        let mut catalogue = golden_catalogue();
        let parent = Parent { group: GroupId(1), entry: ENTRY, later_replicas: ReplicaId(9) };
        catalogue.lineage =
            Lineage { planned: [(GroupId(1), plan())].into(), parents: [(GroupId(2), parent)].into() };

        let older = catalogue.encode();
        let golden = include_bytes!("../../testdata/format-2/catalogue-splits.bin");
        assert!(older.starts_with(&[6, 0]) && older.ends_with(golden), "{older:?}");
        assert_eq!(Catalogue::decode(&older).as_ref(), Ok(&catalogue));

        catalogue.balance = BalanceState {
            settings: Balance {
                paused: true,
                copy_bytes_per_second: Some(1 << 20),
                rebuild_after_ms: Some(60_000),
                without_leaders: [NodeId(1)].into(),
            },
            leaders: Some([(GroupId(2), NodeId(0))].into()),
            moving: [(GroupId(1), ReplicaId(3))].into(),
            replicas: [(Generation(2), 5)].into(),
        };

        let bytes = catalogue.encode();
        let golden = include_bytes!("../../testdata/format-2/catalogue-balance.bin");
        assert_eq!(bytes, [[7_u8, 0].as_slice(), &older[2..], golden.as_slice()].concat());
        assert_eq!(Catalogue::decode(&bytes), Ok(catalogue));
    }
}
