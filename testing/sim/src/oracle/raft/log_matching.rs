//! **Log matching**: if two logs have an entry with the same index and term, they are equal up to
//! that entry.
//!
//! This is the third property of Raft (Ongaro and Ousterhout 2014, figure 3). The checker gets each
//! entry that is durable in a raft log or that a restart recovered, together with the term of the
//! entry before it. It verifies that the same index and term always have the same bytes and the
//! same previous term. The property then follows by induction.
//!
//! Entries that were never synced do not count. A single node leads before its own vote is on disk.
//! After a power failure it may lead in the same term again, and write other entries.

use std::collections::BTreeMap;

use raft::eraftpb::Entry;
use tidelog_wire::ids::{GroupId, NodeId};

use super::raft_logs::lies;
use crate::oracle::{Result, holds};

/// Every entry that was ever durable in a raft log.
#[derive(Debug, Default)]
pub(crate) struct LogMatching {
    /// The first report of each entry, by group, index and term.
    entries: BTreeMap<(GroupId, u64, u64), FirstSighting>,
    /// The entries of each node that are written, but not synced yet.
    written: BTreeMap<NodeId, Vec<WrittenEntries>>,
}

#[derive(Debug)]
struct WrittenEntries {
    group: GroupId,
    /// The term of the previous entry, if known.
    before: Option<u64>,
    entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug)]
struct FirstSighting {
    hash: u64,
    /// The term of the previous entry, if known.
    before: Option<u64>,
    node: NodeId,
}

impl LogMatching {
    /// Records entries that `node` wrote to its log, but has not synced yet. `before` is the term
    /// of the entry before them, if known.
    pub(crate) fn wrote(&mut self, node: NodeId, group: GroupId, before: Option<u64>, entries: &[Entry]) {
        let entries = entries.to_vec();
        self.written.entry(node).or_default().push(WrittenEntries { group, before, entries });
    }

    /// Checks all entries that `node` wrote, because they are on its disk now.
    pub(crate) fn synced(&mut self, node: NodeId) -> Result<()> {
        for WrittenEntries { group, before, entries } in self.written.remove(&node).unwrap_or_default() {
            self.lie(node, group, before, &entries)?;
        }
        Ok(())
    }

    /// Forgets the unsynced entries of `node`, because it restarts. The caller then passes the
    /// recovered entries to [`Self::lie`].
    pub(crate) fn begins(&mut self, node: NodeId) {
        self.written.remove(&node);
    }

    /// Checks entries in the log of `node`. `before` is the term of the entry before them, if
    /// known.
    ///
    /// # Errors
    /// Another log has an entry with the same index and term, but with other bytes or another
    /// previous term.
    pub(crate) fn lie(
        &mut self,
        node: NodeId,
        group: GroupId,
        before: Option<u64>,
        entries: &[Entry],
    ) -> Result<()> {
        let mut before = before;
        for entry in entries {
            let hash = lies(entry).hash;
            let first = self.entries.entry((group, entry.index, entry.term)).or_insert(FirstSighting {
                hash,
                before,
                node,
            });
            first.before = first.before.or(before);

            let same = first.before.is_none() || before.is_none() || first.before == before;
            holds("log matching", first.hash == hash && same, || {
                format!(
                    "group {group}, entry {} of term {}: node {} has hash {:016x} after term {:?}, node \
                     {node} has {hash:016x} after {before:?}",
                    entry.index, entry.term, first.node, first.hash, first.before
                )
            })?;
            before = Some(entry.term);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::raft_logs::entry;
    use super::*;

    const GROUP: GroupId = GroupId(1);

    #[test]
    fn different_bytes_with_the_same_index_and_term_are_a_violation() {
        let mut checker = LogMatching::default();
        assert_eq!(checker.lie(NodeId(0), GROUP, Some(1), &[entry(5, 2, b"a")]), Ok(()));
        assert_eq!(checker.lie(NodeId(1), GROUP, Some(1), &[entry(5, 2, b"a")]), Ok(()));
        assert_eq!(checker.lie(NodeId(1), GROUP, Some(1), &[entry(5, 3, b"b")]), Ok(()), "another term");
        assert!(checker.lie(NodeId(2), GROUP, Some(1), &[entry(5, 2, b"b")]).is_err());
    }

    /// Story: a single node was elected and wrote an entry. A power failure deleted both, and the
    /// node was elected in the same term again. The checker reported its next entry as a violation.
    #[test]
    fn entries_that_were_never_synced_do_not_count() {
        let mut checker = LogMatching::default();
        checker.wrote(NodeId(0), GROUP, Some(1), &[entry(5, 2, b"lost")]);
        checker.begins(NodeId(0));
        checker.wrote(NodeId(0), GROUP, Some(1), &[entry(5, 2, b"kept")]);
        assert_eq!(checker.synced(NodeId(0)), Ok(()));
        checker.wrote(NodeId(1), GROUP, Some(1), &[entry(5, 2, b"lost")]);
        assert!(checker.synced(NodeId(1)).is_err());
    }

    #[test]
    fn a_different_term_before_an_entry_is_a_violation() {
        let mut checker = LogMatching::default();
        let log = [entry(5, 2, b"a"), entry(6, 4, b"b")];
        assert_eq!(checker.lie(NodeId(0), GROUP, None, &log), Ok(()));
        assert!(checker.lie(NodeId(1), GROUP, Some(3), &[entry(6, 4, b"b")]).is_err());
    }
}
