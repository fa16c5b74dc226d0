//! **Leader completeness**: if an entry is committed in a term, the leaders of all later terms have
//! it in their logs.
//!
//! This is the fourth property of Raft (Ongaro and Ousterhout 2014, figure 3). The checker gets
//! each entry that a core passes on to be applied, because such an entry is committed. It also gets
//! the raft log of each new leader.

use std::collections::BTreeMap;

use tidelog_wire::ids::{GroupId, NodeId, Term};

use super::raft_logs::GroupLog;
use crate::oracle::{Result, holds};

/// The committed entries of all groups.
#[derive(Debug, Default)]
pub(crate) struct LeaderCompleteness {
    groups: BTreeMap<GroupId, BTreeMap<u64, CommittedEntry>>,
}

#[derive(Clone, Copy, Debug)]
struct CommittedEntry {
    term: u64,
    /// The lowest term in which a replica is known to have considered the entry committed.
    by: u64,
}

impl LeaderCompleteness {
    /// Records that a replica in term `now` considers an entry committed.
    pub(crate) fn committed(&mut self, group: GroupId, index: u64, term: u64, now: Term) {
        let entries = self.groups.entry(group).or_default();
        let known = entries.entry(index).or_insert(CommittedEntry { term, by: now.get() });
        known.by = known.by.min(now.get());
    }

    /// Checks the raft log of `node`, which was elected leader of `term`.
    ///
    /// # Errors
    /// The log lacks an entry that was committed in an earlier term.
    pub(crate) fn elected(
        &self,
        group: GroupId,
        node: NodeId,
        term: Term,
        log: Option<&GroupLog>,
    ) -> Result<()> {
        let base = log.map_or(0, |log| log.base);
        let first = log.and_then(|log| log.entries.first_key_value()).map_or(base, |(first, _)| *first);
        let from = first.min(base.saturating_add(1));
        let committed = self.groups.get(&group).into_iter().flat_map(|all| all.range(from..));
        for (index, committed) in committed.filter(|(_, committed)| committed.by < term.get()) {
            let found = log.and_then(|log| log.term(*index));
            let covered = found.is_none() && *index <= base;
            holds("leader completeness", found == Some(committed.term) || covered, || {
                format!(
                    "node {node} leads group {group} in term {term} and has term {found:?} at entry {index}, \
                     but an entry of term {} was committed there in term {}",
                    committed.term, committed.by
                )
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::raft_logs::EntryDigest;
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn log(terms: &[(u64, u64)]) -> GroupLog {
        let entries =
            terms.iter().map(|(index, term)| (*index, EntryDigest { term: *term, hash: 0 })).collect();
        GroupLog { entries, ..GroupLog::default() }
    }

    #[test]
    fn a_leader_without_a_committed_entry_is_a_violation() {
        let mut checker = LeaderCompleteness::default();
        checker.committed(GROUP, 1, 1, Term(1));
        checker.committed(GROUP, 2, 1, Term(2));

        let elected = |term, held: &GroupLog| checker.elected(GROUP, NodeId(0), Term(term), Some(held));
        assert_eq!(elected(3, &log(&[(1, 1), (2, 1), (3, 2)])), Ok(()));
        assert!(elected(3, &log(&[(1, 1)])).is_err(), "entry 2 is missing");
        assert!(elected(3, &log(&[(1, 1), (2, 2)])).is_err(), "entry 2 has another term");
        assert_eq!(elected(2, &log(&[(1, 1)])), Ok(()), "entry 2 may have been committed after the election");

        let compacted = GroupLog { base: 2, ..GroupLog::default() };
        assert_eq!(elected(3, &compacted), Ok(()), "the checkpoint contains both entries");
        assert!(checker.elected(GROUP, NodeId(0), Term(3), None).is_err(), "the log is missing");
    }
}
