//! **State machine safety**: if a replica has applied an entry at an index, no other replica
//! applies a different entry there.
//!
//! This is the fifth property of Raft (Ongaro and Ousterhout 2014, figure 3). The checker also
//! verifies its purpose: the same entry must have the same outcome on every replica, also when it
//! is applied again after a restart. Outcomes contain offsets and the chain of the log, so equal
//! outcomes prove equal histories.

use std::collections::BTreeMap;

use tidelog_wire::ids::{GroupId, NodeId, RaftIndex};

use crate::oracle::{Result, Violation};

/// The applied entries and their outcomes, as first reported.
#[derive(Debug, Default)]
pub(crate) struct StateMachineSafety {
    entries: BTreeMap<(GroupId, RaftIndex), AppliedEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AppliedEntry {
    entry: u64,
    outcome: u64,
    node: NodeId,
}

impl StateMachineSafety {
    /// Checks an entry that `node` applied. `entry` and `outcome` are hashes. Returns whether this
    /// is the first time that any replica applied the entry.
    ///
    /// # Errors
    /// A replica applied another entry at this index before, or the outcome was different.
    pub(crate) fn applied(
        &mut self,
        node: NodeId,
        group: GroupId,
        index: RaftIndex,
        entry: u64,
        outcome: u64,
    ) -> Result<bool> {
        let mut new = false;
        let first = *self.entries.entry((group, index)).or_insert_with(|| {
            new = true;
            AppliedEntry { entry, outcome, node }
        });
        let what = match (first.entry == entry, first.outcome == outcome) {
            (true, true) => return Ok(new),
            (false, _) => "a different entry",
            (true, false) => "a different outcome",
        };

        Err(Violation::of(
            "state machine safety",
            format!(
                "group {group}, entry {index}: node {node} has {what} than node {} had before",
                first.node
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_entry_or_outcome_is_a_violation() {
        let mut checker = StateMachineSafety::default();
        let mut applied =
            |node, entry, outcome| checker.applied(NodeId(node), GroupId(1), RaftIndex(7), entry, outcome);
        assert_eq!(applied(0, 1, 1), Ok(true));
        assert_eq!(applied(1, 1, 1), Ok(false));
        assert!(applied(1, 2, 1).is_err());
        assert!(applied(1, 1, 2).is_err());
    }
}
