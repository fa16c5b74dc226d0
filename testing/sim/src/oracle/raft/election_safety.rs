//! **Election safety**: a raft group has at most one leader in a term.
//!
//! This is the first of the five properties that Raft guarantees (D. Ongaro and J. Ousterhout, "In
//! Search of an Understandable Consensus Algorithm", 2014, figure 3). The checker gets each new
//! leader as soon as its core reports the election.
//!
//! Members count only by the membership changes that they have applied. Two majorities of different
//! member lists need not overlap. So a candidate must have applied all changes that it knows to be
//! committed. The checker compares the commit index in each vote request with the applied entries.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use tidelog_wire::ids::{GroupId, NodeId, Term};

use super::raft_logs::GroupLog;
use crate::oracle::{Result, holds};

/// The leader of each term.
#[derive(Debug, Default)]
pub(crate) struct ElectionSafety {
    leaders: BTreeMap<(GroupId, Term), NodeId>,
    /// Index and term of the entries that change members.
    changes: BTreeMap<GroupId, BTreeSet<(u64, u64)>>,
}

impl ElectionSafety {
    /// Records that `node` leads `group` in `term`.
    ///
    /// # Errors
    /// Another node led the group in this term.
    pub(crate) fn leads(&mut self, group: GroupId, term: Term, node: NodeId) -> Result<()> {
        let first = *self.leaders.entry((group, term)).or_insert(node);
        holds("election safety", first == node, || {
            format!("group {group}, term {term}: nodes {first} and {node} both lead")
        })
    }

    /// Whether `node` is the last leader that `group` has elected, and that in `term`.
    pub(crate) fn is_newest(&self, group: GroupId, term: Term, node: NodeId) -> bool {
        self.leaders.range((group, term)..=(group, Term(u64::MAX))).next_back()
            == Some((&(group, term), &node))
    }

    /// Records entries that a replica of `group` writes to its raft log.
    pub(crate) fn writes(&mut self, group: GroupId, entries: &[Entry]) {
        let changes = entries.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        for entry in changes {
            self.changes.entry(group).or_default().insert((entry.index, entry.term));
        }
    }

    /// Checks a message that `node` sends. `log` is the group's raft log on this node.
    ///
    /// # Errors
    /// The sender is a candidate, and ignores a membership change that it knows to be committed.
    pub(crate) fn sent(
        &self,
        node: NodeId,
        group: GroupId,
        message: &Message,
        log: Option<&GroupLog>,
    ) -> Result<()> {
        let is_candidate =
            matches!(message.get_msg_type(), MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        let (Some(log), Some(changes)) = (log.filter(|_| is_candidate), self.changes.get(&group)) else {
            return Ok(());
        };
        let unapplied = changes.range((log.handed.saturating_add(1), 0)..);
        let mut known = unapplied.take_while(|(index, _)| *index <= message.commit);
        let ignored = known.find(|(index, term)| log.term(*index) == Some(*term));

        holds("election safety", ignored.is_none(), || {
            format!(
                "group {group}: node {node} asks for votes with outdated members: it knows that entry {} is \
                 committed, but has applied only the entries up to {}",
                ignored.map_or(0, |(index, _)| *index),
                log.handed
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_leader_of_a_term_is_a_violation() {
        let mut checker = ElectionSafety::default();
        assert_eq!(checker.leads(GroupId(1), Term(3), NodeId(0)), Ok(()));
        assert_eq!(checker.leads(GroupId(1), Term(3), NodeId(0)), Ok(()), "reported twice");
        assert_eq!(checker.leads(GroupId(2), Term(3), NodeId(1)), Ok(()), "another group");
        assert_eq!(checker.leads(GroupId(1), Term(4), NodeId(1)), Ok(()), "another term");
        assert!(checker.leads(GroupId(1), Term(3), NodeId(1)).is_err());
    }
}
