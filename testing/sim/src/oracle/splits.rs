//! **A log has one owner**: a split gives logs to a child, and no other raft group uses them from then on.
//!
//! 1. Only the owner appends to a log.
//! 2. A child runs on a node only if no ancestor can return to a checkpoint from before its split there.
//! 3. No snapshot takes a split from a replica that had stored its entry at the commit. These are the majority with the records.
//! 4. Each leader of a child has the state of the split, and a later term.
//!
//! The checker gets each split when the first replica has applied it. The checkers of Raft take the first voters of a child
//! from their own members of its parent.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_engine::replica::EntryId;
use tidelog_state::splits::SplitPlan;
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex, Term};

use super::raft::raft_logs::{GroupLog, RaftLogs};
use super::{Result, holds};

const PROPERTY: &str = "a log has one owner";
const KEPT: &str = "a split keeps its records";

/// All splits of a run.
#[derive(Debug, Default)]
pub(crate) struct Splits {
    /// The parent of each child, and its entry with the split.
    parents: BTreeMap<GroupId, (GroupId, EntryId)>,
    /// For each child, the nodes that had stored that entry when the first one applied it.
    majorities: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// The group of each log that has moved.
    owners: BTreeMap<LogId, GroupId>,
}

impl Splits {
    /// Records a split. Fails if the child exists, or if a log belongs to another group.
    pub(crate) fn applied(
        &mut self,
        parent: GroupId,
        entry: EntryId,
        plan: &SplitPlan,
        logs: &RaftLogs,
    ) -> Result<()> {
        self.majorities.insert(plan.child, logs.that_store(parent, entry.index.get(), entry.term.get()));
        plan.logs.iter().try_for_each(|log| self.changed(*log, parent))?;
        self.owners.extend(plan.logs.iter().map(|log| (*log, plan.child)));
        let before = self.parents.insert(plan.child, (parent, entry));
        holds(PROPERTY, before.is_none(), || format!("group {parent} applies {plan:?}, after {before:?}"))
    }

    /// Whether a split has given `log` to another group than this one.
    pub(crate) fn has_left(&self, log: LogId, group: GroupId) -> bool {
        self.owners.get(&log).is_some_and(|owner| *owner != group)
    }

    pub(crate) fn is_child(&self, group: GroupId) -> bool {
        self.parents.contains_key(&group)
    }

    /// `first` and all its descendants.
    pub(crate) fn family(&self, first: GroupId) -> Vec<GroupId> {
        let descends = |child: &GroupId| self.ancestors(*child).any(|(ancestor, _)| *ancestor == first);
        self.parents.keys().copied().filter(descends).chain([first]).collect()
    }

    fn ancestors(&self, group: GroupId) -> impl Iterator<Item = &(GroupId, EntryId)> {
        std::iter::successors(self.parents.get(&group), |(parent, _)| self.parents.get(parent))
    }

    /// Checks that `group` may change `log`.
    pub(crate) fn changed(&self, log: LogId, group: GroupId) -> Result<()> {
        holds(PROPERTY, !self.has_left(log, group), || {
            format!("group {group} changes log {log} after its split")
        })
    }

    /// Checks a replica that starts. `oldest` returns the entry of the oldest checkpoint of a group on its node.
    pub(crate) fn starts(
        &self,
        node: NodeId,
        group: GroupId,
        oldest: impl Fn(GroupId) -> Option<RaftIndex>,
    ) -> Result<()> {
        self.ancestors(group).try_for_each(|(ancestor, split)| {
            holds(PROPERTY, oldest(*ancestor).is_none_or(|index| index >= split.index), || {
                format!("node {node} starts group {group}, but group {ancestor} has a checkpoint from before {split}")
            })
        })
    }

    /// Checks the raft log that a snapshot replaces.
    pub(crate) fn installed(&self, node: NodeId, group: GroupId, log: &GroupLog) -> Result<()> {
        let stored = self.majorities.iter().filter(|(_, nodes)| nodes.contains(&node));
        let splits = stored.filter_map(|(child, _)| self.parents.get(child));
        splits.filter(|(parent, _)| *parent == group).try_for_each(|(_, split)| {
            let index = split.index.get();
            holds(KEPT, log.handed >= index || log.term(index) != Some(split.term.get()), || {
                format!(
                    "node {node}, group {group}: a snapshot replaces the split {split}, which is not applied"
                )
            })
        })
    }

    /// Checks the raft log of a new leader.
    pub(crate) fn elected(&self, node: NodeId, group: GroupId, term: Term, log: &GroupLog) -> Result<()> {
        let Some((_, split)) = self.parents.get(&group) else { return Ok(()) };
        holds(KEPT, log.base >= split.index.get() && term > split.term, || {
            format!(
                "node {node} leads group {group} in term {term} from entry {}, but its split is {split}",
                log.base
            )
        })
    }
}
