//! Makes checkpoints of different ages agree about splits, for a recovery, a restore and an import. In a
//! *split*, a raft group (the *parent*) gives some of its logs to a new raft group.
//!
//! Raft groups take their checkpoints at different moments. So one checkpoint may be from before a split and
//! another from after it, and they disagree on which raft group has a log.
//!
//! The newer state always wins, because no split is undone. If the catalogue (the cluster's metadata) is
//! behind, it learns the splits of the checkpoints ([`Catalogue::learn_splits`]). If the checkpoint of a
//! parent is behind, the logs are taken out of that older checkpoint, as a checkpoint of the new raft group
//! ([`split_checkpoint`]).
//!
//! Not here: which of the results a node may run (`tidelog_node::unsafe_recovery`).

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::{Checkpoint, EntryId, Members};
use tidelog_wire::ids::{GroupId, LogId};

use super::{Split, SplitPlan, Splits, is_first_checkpoint};
use crate::channels::Channel;
use crate::checkpoint::data::DataState;
use crate::command::{LOGS_PER_ENTRY_MAX, MetaCommand};
use crate::machine::catalogue::Catalogue;
use crate::machine::error::ApplyError;

/// The splits that a checkpoint has applied. None if it is not a valid one of a data group.
#[must_use]
pub fn splits_in(checkpoint: &Checkpoint) -> Vec<Split> {
    Splits::of_checkpoint(&checkpoint.state).unwrap_or_default().all
}

/// Takes the logs of `split` and their state out of a checkpoint that lacks this split. Returns them as a checkpoint of the child,
/// at the same entry. No other replica has these two states.
///
/// # Errors
/// [`ApplyError::BadState`]. The checkpoint is unchanged.
pub fn split_checkpoint(parent: &mut Checkpoint, split: &Split) -> Result<Checkpoint, ApplyError> {
    let Checkpoint { group, applied, last_durable, apply_version, .. } = *parent;
    let logs = &split.plan.logs;
    let mut state =
        DataState::decode(&parent.state).map_err(|what| ApplyError::BadState { group, applied, what })?;
    let moved = state.clone().into_child(logs);
    drop(state.transactions.participant.split_off(logs));
    state.retain(|log| !logs.contains(&log));

    // Further logs are newer than the split, so the parent never had them.
    let plan = SplitPlan { logs: logs.iter().copied().take(LOGS_PER_ENTRY_MAX).collect(), ..split.plan };
    let place = state.splits.all.partition_point(|known| known.plan.child < plan.child);
    state.splits.all.insert(place, Split { plan, ..split.clone() });
    parent.state = state.encode().into();
    Ok(Checkpoint {
        group: split.plan.child,
        applied,
        last_durable,
        apply_version,
        members: Members::of_voters(split.voters.clone().into_iter().collect()),
        logs: parent.logs.extract_if(.., |known| logs.contains(&known.log)).collect(),
        state: moved.encode().into(),
    })
}

impl Catalogue {
    /// The reported splits of `group`, oldest first. Each has the logs that its child and the descendants of that have now.
    #[must_use]
    pub fn splits_of(&self, group: GroupId) -> Vec<Split> {
        let splits = self.groups().filter_map(|(child, placement)| {
            let entry = self.parent(child).filter(|parent| parent.group == group)?.entry;
            let descends =
                |owner: GroupId| owner == child || self.ancestors(owner).any(|parent| parent.group == child);
            let logs = self.channels().flat_map(Channel::logs).filter(|(_, owner)| descends(*owner));
            let plan = SplitPlan {
                child,
                replication: placement.replication,
                logs: logs.map(|(log, _)| log).collect(),
            };
            Some(Split { plan, entry, voters: placement.genesis.iter().copied().collect() })
        });
        splits.collect()
    }

    /// Adds the children that the `checkpoints` of one node show. Apply does not use this.
    pub fn learn_splits(&mut self, checkpoints: &BTreeMap<GroupId, Checkpoint>) {
        for (&group, checkpoint) in checkpoints {
            if let Some((group, split)) = self.origin_of(checkpoint, checkpoints) {
                self.apply(MetaCommand::ReportSplit { group, split });
            }
            for split in splits_in(checkpoint) {
                self.apply(MetaCommand::ReportSplit { group, split });
            }
        }
    }

    /// An unknown group with logs of a known one is its child, also if no checkpoint of that parent says so.
    fn origin_of(&self, child: &Checkpoint, all: &BTreeMap<GroupId, Checkpoint>) -> Option<(GroupId, Split)> {
        if self.group(child.group).is_some() || child.members.is_empty() {
            return None;
        }

        let passed_on = splits_in(child).into_iter().flat_map(|split| split.plan.logs);
        let logs: BTreeSet<LogId> = child.logs.iter().map(|known| known.log).chain(passed_on).collect();
        let group = logs.iter().find_map(|log| self.channel_of(log.generation)?.group(log.partition))?;
        // Then an earlier recovery has continued the parent without this split.
        let later = all.get(&group).filter(|parent| parent.applied.index > child.applied.index);
        if later.is_some_and(|parent| parent.logs.iter().any(|known| logs.contains(&known.log))) {
            return None;
        }

        let planned = self.planned_split(group).filter(|plan| plan.child == child.group);
        let replication = planned.map_or(self.group(group)?.replication, |plan| plan.replication);
        // A child that has run here waits for no checkpoint of its parent.
        let entry = if is_first_checkpoint(&child.into()) { child.last_durable } else { EntryId::default() };
        let voters =
            child.members.replicas.iter().filter(|(replica, _)| child.members.voters.contains(replica));
        let plan = SplitPlan { child: child.group, replication, logs };
        Some((group, Split { plan, entry, voters: voters.copied().collect() }))
    }
}
