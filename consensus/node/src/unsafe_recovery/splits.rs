//! After a loss, the catalogue (the cluster's replicated metadata) and the checkpoints may disagree about
//! whether a raft group was split, that is, whether this parent has given some logs to a new child group. A
//! recovery undoes no split that the catalogue or a checkpoint knows, and afterwards each log belongs to one
//! group.
//!
//! | this node has | the recovery |
//! |---|---|
//! | a split that the catalogue lacks | adds it to the catalogue |
//! | a child with only its first checkpoint | counts it as intact |
//! | a parent that continues here, and lacks a split | splits its checkpoint. The child keeps its own checkpoint, if it has one |
//! | a parent that does not continue here, and lacks a split | does not continue the child either: both would open its logs |
//! | the older logs of a child, after a snapshot of its parent | may continue the child with them |
//! | a split only in the raft log | applies it. The child continues with its parent, unless another node has more of it |
//!
//! Not here: changing checkpoints and the catalogue (`tidelog_state::splits`).

use std::collections::BTreeMap;

use tidelog_consensus::raft_log::{RaftLog, RaftLogError};
use tidelog_consensus::votes::Vote;
use tidelog_engine::replica::{Checkpoint, EntryId, Members};
use tidelog_state::machine::Catalogue;
use tidelog_state::splits::{Parent, first_entry, is_first_checkpoint, splits_in};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::Remains;
use super::evidence::{Condition, ReplicaEvidence, SurvivingReplica};
use super::intact::unless_damaged;
use super::rebuild::only_voter;
use super::state::RecoveryState;

/// Whether a split has left `checkpoint`, and no replica has run with it.
pub(super) fn is_unstarted(
    raft_log: &dyn RaftLog,
    votes: &BTreeMap<GroupId, Vote>,
    checkpoint: &Checkpoint,
) -> Result<bool, RaftLogError> {
    Ok(is_first_checkpoint(&checkpoint.into())
        && votes.get(&checkpoint.group).is_none_or(|vote| !checkpoint.members.contains(vote.replica))
        && unless_damaged(raft_log.replica(checkpoint.group))? == Some(None))
}

/// Whether `parent` has applied the split that made `child`.
pub(super) fn has_split(parent: &Checkpoint, child: GroupId) -> bool {
    splits_in(parent).iter().any(|split| split.plan.child == child)
}

/// The oldest replica of `child` on `node`. A later one would replace it.
pub(super) fn placed_replica(catalogue: &Catalogue, child: GroupId, node: NodeId) -> Option<ReplicaId> {
    let mut replicas = catalogue.group(child)?.replicas.iter();
    replicas
        .find(|(_, replica)| replica.node == node && !catalogue.is_retired(replica.incarnation))
        .map(|(id, _)| *id)
}

/// Whether another node has more of `child` than its first checkpoint.
pub(super) fn has_run_elsewhere(catalogue: &Catalogue, child: GroupId, evidence: &[ReplicaEvidence]) -> bool {
    let first = catalogue.parent(child).map_or(RaftIndex::ZERO, |parent| parent.entry.index);
    evidence.iter().any(|other| {
        other.group == child && (other.condition == Condition::Leads || other.last.index > first)
    })
}

impl RecoveryState {
    /// Counts the first checkpoint of a child as unreadable if it is missing, and the only voter has had no election since.
    pub(super) fn add_missing_children(&mut self, votes: &BTreeMap<GroupId, Vote>) {
        for split in self.checkpoints.values().flat_map(splits_in) {
            let child = split.plan.child;
            let first = first_entry(split.entry);
            if !self.checkpoints.contains_key(&child)
                && only_voter(&self.catalogue, child, self.node)
                    .is_some_and(|only| split.voters.keys().eq([&only]))
                && votes.get(&child).is_none_or(|vote| vote.term <= first.term)
            {
                self.unreadable.entry(child).or_insert(first);
            }
        }
    }

    /// The nearest ancestor of `group` whose checkpoint here lacks their split, and so still has the logs.
    pub(super) fn unsplit_ancestor(&self, group: GroupId) -> Option<Parent> {
        let mut child = group;
        self.catalogue.ancestors(group).find(|parent| {
            let child = std::mem::replace(&mut child, parent.group);
            self.checkpoints.get(&parent.group).is_some_and(|known| !has_split(known, child))
        })
    }

    /// The split of `group` and the older entry of its checkpoint, if a snapshot of its parent has skipped that split here.
    pub(super) fn skipped_split(&self, group: GroupId) -> Option<(EntryId, EntryId)> {
        let split = self.catalogue.parent(group)?.entry;
        let known = self.checkpoints.get(&group)?;
        (known.members.is_empty() && known.applied.index < split.index).then_some((split, known.applied))
    }

    /// What this node has of a `child` that it has never been a member of: the entries of an `ancestor` up to the `split`. The
    /// checkpoint of that covers `applied`.
    pub(super) fn inherited(
        &self,
        child: GroupId,
        ancestor: Remains,
        applied: EntryId,
        split: EntryId,
    ) -> Option<SurvivingReplica> {
        let placement = self.catalogue.group(child)?;
        let is_voter = |id: ReplicaId| match &placement.reported {
            Some(reported) => reported.voters.contains(&id),
            None => placement.genesis.iter().any(|(first, _)| *first == id),
        };
        let voters = placement
            .replicas
            .iter()
            .map(|(id, replica)| (*id, replica.node))
            .filter(|(id, _)| is_voter(*id));

        Some(SurvivingReplica {
            group: child,
            replica: placed_replica(&self.catalogue, child, self.node).unwrap_or_default(),
            last: ancestor.last.min(split),
            // So a node with the first checkpoint of the child has more.
            gapless: ancestor.gapless.min(RaftIndex(split.index.get().saturating_sub(1))),
            committed: split.index,
            applied,
            is_whole: false,
            configurations: vec![Members::of_voters(voters.collect())],
        })
    }
}
