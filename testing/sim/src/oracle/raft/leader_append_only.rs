//! **Leader append-only**: a leader never overwrites or deletes entries of its log. It only
//! appends.
//!
//! This is the second property of Raft (Ongaro and Ousterhout 2014, figure 3). The checker gets
//! each change of leadership, and in order each write that a core requests for its raft log. It
//! ignores compaction, because a checkpoint contains the compacted entries.

use std::collections::BTreeMap;

use tidelog_consensus::raft_log::{GroupWrite, InstallChange};
use tidelog_wire::ids::{GroupId, NodeId, Term};

use crate::oracle::{Result, holds};

/// The last entry of each replica's log, and whether the replica leads.
#[derive(Debug, Default)]
pub(crate) struct LeaderAppendOnly {
    replicas: BTreeMap<(GroupId, NodeId), Writer>,
}

#[derive(Clone, Copy, Debug)]
struct Writer {
    last: u64,
    /// The term in which the replica leads.
    leads: Option<Term>,
}

impl LeaderAppendOnly {
    /// Records that a replica starts. `last` is the last entry of its log.
    pub(crate) fn begins(&mut self, node: NodeId, group: GroupId, last: u64) {
        self.replicas.insert((group, node), Writer { last, leads: None });
    }

    /// Records that a replica became the leader of `term`, or is no longer the leader (`None`).
    pub(crate) fn leads(&mut self, node: NodeId, group: GroupId, term: Option<Term>) {
        if let Some(writer) = self.replicas.get_mut(&(group, node)) {
            writer.leads = term;
        }
    }

    /// Checks a write that a core requests for its raft log.
    ///
    /// # Errors
    /// The replica leads, and the write does not continue its log, deletes entries, or contains
    /// entries of another term.
    pub(crate) fn writes(&mut self, node: NodeId, write: &GroupWrite) -> Result<()> {
        let Some(writer) = self.replicas.get_mut(&(write.group, node)) else { return Ok(()) };
        if let InstallChange::Set(mark) = write.install {
            writer.last = mark.index.get();
        }

        let (Some(first), Some(last)) = (write.entries.first(), write.entries.last()) else { return Ok(()) };
        if let Some(term) = writer.leads {
            let own = write.entries.iter().all(|entry| entry.term == term.get());
            let appends = first.index == writer.last.saturating_add(1) && own && !write.clear;
            holds("leader append-only", appends, || {
                format!(
                    "node {node} leads group {} in term {term}, its log ends at {}, but it writes {}..={}",
                    write.group, writer.last, first.index, last.index
                )
            })?;
        }

        writer.last = last.index;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::raft_logs::entry;
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const NODE: NodeId = NodeId(0);

    fn write(first: u64, last: u64, term: u64) -> GroupWrite {
        let entries = (first..=last).map(|index| entry(index, term, b"x")).collect();
        GroupWrite { entries, ..GroupWrite::new(GROUP) }
    }

    #[test]
    fn a_leader_that_overwrites_an_entry_is_a_violation() {
        let mut checker = LeaderAppendOnly::default();
        checker.begins(NODE, GROUP, 4);
        assert_eq!(checker.writes(NODE, &write(3, 5, 2)), Ok(()), "a follower may overwrite entries");
        checker.leads(NODE, GROUP, Some(Term(3)));
        assert_eq!(checker.writes(NODE, &write(6, 7, 3)), Ok(()));
        assert!(checker.writes(NODE, &write(7, 7, 3)).is_err(), "entry 7 exists already");
        assert!(checker.writes(NODE, &write(8, 8, 2)).is_err(), "the entry has an older term");
        checker.leads(NODE, GROUP, None);
        assert_eq!(checker.writes(NODE, &write(7, 7, 4)), Ok(()), "the replica is a follower again");
    }
}
