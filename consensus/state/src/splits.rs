//! Splits: a raft group, the *parent*, gives some of its logs to a new raft group on the same nodes, its
//! *child*.
//!
//! All logs of a raft group have the same replicas and the same leader. So some of these logs can move to
//! other nodes only if they get a raft group of their own. A split does that, and copies no record. The idea
//! is TiKV's split of a region.
//!
//! 1. The catalogue (the cluster's metadata) plans the split, and reserves the id of the child.
//! 2. One entry of the parent is the split. Each replica that applies this entry derives the first checkpoint
//!    of the child, and stores it before the next checkpoint of the parent. The parent refuses all later
//!    commands for these logs.
//! 3. The leader of the parent reports the split. The catalogue then has the child, and sends clients there.
//!
//! The child continues the raft indexes and terms of its parent, so the indexes and terms in the frames of a
//! log never fall. Each step can be repeated, and no step is undone. `docs/design/splits.md` has the reasons.
//!
//! | file | content |
//! |---|---|
//! | `catalogue` | steps 1 and 3 |
//! | `apply` | step 2 |
//! | `checkpoints` | makes checkpoints from before and after a split agree, in a recovery or a restore |
//!
//! Not here: when to split (`tidelog_node::placement`), and when a node starts the child
//! (`tidelog_node::runtime`).

mod apply;
mod catalogue;
mod checkpoints;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use tidelog_consensus::core::CheckpointFacts;
use tidelog_engine::replica::EntryId;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::MalformedField;
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, ReplicaId, Term};

use crate::checkpoint::data::DataState;
use crate::cluster::{GROUPS_MAX, MEMBERS_MAX, Replication};
use crate::command::{LOGS_PER_ENTRY_MAX, items};
pub(crate) use apply::FirstCheckpoint;
pub(crate) use catalogue::Lineage;
pub use catalogue::Parent;
pub use checkpoints::{split_checkpoint, splits_in};

/// How far the first term of a child is above that of its split. A node that has not applied the split may still tell clients a
/// later term of the parent as their leader epoch, and they would ignore a lower one.
pub const TERMS_SKIPPED: u64 = 1024;

/// What a split gives to its child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPlan {
    /// The new group. Its id is above that of its parent.
    pub child: GroupId,
    /// Its intended number of copies. It begins with the voters of its parent.
    pub replication: Replication,
    /// At most [`LOGS_PER_ENTRY_MAX`].
    pub logs: BTreeSet<LogId>,
}

/// A split that its parent has applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// Its plan, without the logs that were not open.
    pub plan: SplitPlan,
    /// Its entry in the raft log of the parent.
    pub entry: EntryId,
    /// The voters of the parent at that entry. They keep their ids in the child.
    pub voters: BTreeMap<ReplicaId, NodeId>,
}

/// All splits of one group, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Splits {
    all: Vec<Split>,
}

encode_struct! {
    SplitPlan { child, replication, logs: set LOGS_PER_ENTRY_MAX }
    Split { plan, entry, voters: map MEMBERS_MAX }
    Splits { all: list items(GROUPS_MAX) }
}

impl Splits {
    /// The splits in the state of a data group's checkpoint.
    ///
    /// # Errors
    /// The invalid field.
    pub fn of_checkpoint(state: &[u8]) -> Result<Self, MalformedField> {
        DataState::decode(state).map(|state| state.splits)
    }

    /// All of them, oldest first.
    #[must_use]
    pub fn all(&self) -> &[Split] {
        &self.all
    }

    /// The group to which this one has given `log`, if any. That may have passed it on.
    #[must_use]
    pub fn child_with(&self, log: LogId) -> Option<GroupId> {
        self.all.iter().find(|split| split.plan.logs.contains(&log)).map(|split| split.plan.child)
    }

    /// The entry of the newest split, or 0. Older checkpoints name logs of another group.
    pub(crate) fn last_index(&self) -> RaftIndex {
        self.all.last().map_or(RaftIndex::ZERO, |split| split.entry.index)
    }
}

/// The entry that the first checkpoint of a child covers, if `split` is the entry of its parent.
#[must_use]
pub const fn first_entry(split: EntryId) -> EntryId {
    EntryId { index: split.index, term: Term(split.term.0.saturating_add(TERMS_SKIPPED)) }
}

/// Whether a split has made this checkpoint. Its last durable entry is then the split itself.
#[must_use]
pub fn is_first_checkpoint(checkpoint: &CheckpointFacts) -> bool {
    checkpoint.applied == first_entry(checkpoint.last_durable)
}
