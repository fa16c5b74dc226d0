//! The raft logs of all nodes, as their disks have them. Several checkers use this data.
//!
//! 1. The simulator reports each write after the raft log accepted it.
//! 2. It reports a sync only when the *disk* has no unsynced bytes of the file.
//! 3. When a node starts, it reports the entries that the raft log recovered.
//!
//! So an entry counts as durable only if it would survive a power failure. It is not enough that
//! the code under test says so.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Entry, HardState};
use tidelog_consensus::raft_log::GroupWrite;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};
use xxhash_rust::xxh3::Xxh3;

use crate::oracle::{Result, Violation, holds};

const PROPERTY: &str = "synced data survives";

/// An entry in a raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryDigest {
    pub(crate) term: u64,
    /// Hash of its type and bytes.
    pub(crate) hash: u64,
}

/// The part of a node's raft log that belongs to one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupLog {
    /// Replica id of the node in this group.
    pub(crate) replica: ReplicaId,
    /// The entries by index.
    pub(crate) entries: BTreeMap<u64, EntryDigest>,
    /// The node has a checkpoint that contains all entries up to this index.
    pub(crate) base: u64,
    /// Entries up to this index would survive a power failure.
    pub(crate) durable: u64,
    /// The last written term and vote.
    pub(crate) vote: (u64, u64),
    /// The term and vote that would survive a power failure.
    pub(crate) durable_vote: (u64, u64),
    /// The last written commit index.
    pub(crate) commit: u64,
    /// The replica has handed the entries up to this index to its state machine.
    pub(crate) handed: u64,
}

impl GroupLog {
    /// Index of the last entry in the log or the checkpoint.
    pub(crate) fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(self.base, |(index, _)| (*index).max(self.base))
    }

    /// Adds a write. It is not durable yet.
    pub(crate) fn take(&mut self, write: &GroupWrite) {
        if write.clear {
            // A running replica clears only entries that its checkpoint has.
            self.base = self.last();
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            drop(self.entries.split_off(&first.index));
            self.durable = self.durable.min(first.index.saturating_sub(1));
        }

        self.entries.extend(write.entries.iter().map(|entry| (entry.index, lies(entry))));
        if let Some(hard) = &write.hard_state {
            self.vote = (hard.term, hard.vote);
            self.commit = hard.commit;
        }
    }

    /// The term of an entry, if the log contains it.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        self.entries.get(&index).map(|entry| entry.term)
    }
}

/// The raft logs of all nodes.
#[derive(Debug, Default)]
pub(crate) struct RaftLogs {
    held: BTreeMap<(GroupId, NodeId), GroupLog>,
    /// The replicas that ever had an entry on disk, by index and term. Deleted once the entry is
    /// known to be committed.
    replica_evidence: BTreeMap<GroupId, BTreeMap<(u64, u64), BTreeSet<ReplicaId>>>,
    /// The last entry that each replica ever durably knew to be committed.
    known_commits: BTreeMap<(GroupId, ReplicaId), u64>,
}

impl RaftLogs {
    /// The part of a node's raft log that belongs to `group`.
    pub(crate) fn of(&self, node: NodeId, group: GroupId) -> Option<&GroupLog> {
        self.held.get(&(group, node))
    }

    /// Records a write to the raft log of `node`. It is not durable yet.
    pub(crate) fn wrote(&mut self, node: NodeId, replica: ReplicaId, write: &GroupWrite) {
        let held = self.held.entry((write.group, node)).or_default();
        held.replica = replica;
        held.take(write);
    }

    /// Records that a crash has interrupted a write. If it replaces entries, the disk may have the old or
    /// the new ones.
    pub(crate) fn interrupted(&mut self, node: NodeId, write: &GroupWrite) {
        let held = self.held.get_mut(&(write.group, node));
        if let (Some(held), Some(first)) = (held, write.entries.first()) {
            held.durable = held.durable.min(first.index.saturating_sub(1));
        }
    }

    /// Records that the disk of `node` has no unsynced bytes of the raft log.
    pub(crate) fn synced(&mut self, node: NodeId) {
        self.synced_groups(node, |_| true);
    }

    /// Records that the entries of some groups are durable on `node`.
    pub(crate) fn synced_groups(&mut self, node: NodeId, includes: impl Fn(GroupId) -> bool) {
        for ((group, _), held) in
            self.held.iter_mut().filter(|((group, of), _)| *of == node && includes(*group))
        {
            let last = held.last();
            if held.durable < last {
                let replica_evidence = self.replica_evidence.entry(*group).or_default();
                for (index, entry) in held.entries.range(held.durable.saturating_add(1)..) {
                    replica_evidence.entry((*index, entry.term)).or_default().insert(held.replica);
                }
            }

            held.durable = last;
            held.durable_vote = held.vote;
            let known = self.known_commits.entry((*group, held.replica)).or_default();
            *known = (*known).max(held.commit).max(held.base);
        }
    }

    /// The nodes on which this entry of a group would survive a power failure.
    pub(crate) fn that_store(&self, group: GroupId, index: u64, term: u64) -> BTreeSet<NodeId> {
        let all = self.held.range((group, NodeId(0))..=(group, NodeId(u64::MAX)));
        let storing = all.filter(|(_, held)| held.durable >= index && held.term(index) == Some(term));
        storing.map(|((_, node), _)| *node).collect()
    }

    /// The replicas of a group that ever durably knew that entry `index` is committed.
    #[must_use]
    pub(crate) fn that_know(&self, group: GroupId, index: u64) -> BTreeSet<ReplicaId> {
        let all = self.known_commits.range((group, ReplicaId::ZERO)..=(group, ReplicaId(u64::MAX)));
        all.filter(|(_, known)| **known >= index).map(|((_, replica), _)| *replica).collect()
    }

    /// Records that a replica has handed the entries up to `index` to its state machine.
    pub(crate) fn handed(&mut self, node: NodeId, group: GroupId, index: u64) {
        if let Some(held) = self.held.get_mut(&(group, node)) {
            held.handed = held.handed.max(index);
        }
    }

    /// Records that the node compacted its raft log. Its checkpoint contains the entries before
    /// `first_kept`.
    pub(crate) fn compacted(&mut self, node: NodeId, group: GroupId, first_kept: u64) {
        if let Some(held) = self.held.get_mut(&(group, node)) {
            let first = first_kept.min(held.entries.last_key_value().map_or(0, |(last, _)| *last));
            held.entries = held.entries.split_off(&first);
            held.base = held.base.max(first.saturating_sub(1));
        }
    }

    /// Records that the node installed a snapshot that ends with entry `index`. Its raft log is
    /// empty now.
    pub(crate) fn installed(&mut self, node: NodeId, group: GroupId, index: u64) {
        let held = self.held.entry((group, node)).or_default();
        held.entries.clear();
        held.base = index;
        held.handed = held.handed.max(index);
        held.durable = index;
        held.durable_vote = held.vote;
    }

    /// Records the data that a node recovered from its raft log at a start. Entries above the
    /// previous durable end may be only in the page cache, until the caller reports
    /// [`Self::synced`].
    ///
    /// # Errors
    /// The recovered log ends before the last durable entry, has another entry in place of a durable
    /// one, or an older vote.
    pub(crate) fn reopened(&mut self, node: NodeId, group: GroupId, found: ReopenedGroup<'_>) -> Result<()> {
        let before = self.held.remove(&(group, node)).filter(|held| held.replica == found.replica);
        let vote = (found.hard_state.term, found.hard_state.vote);
        let mut held = GroupLog {
            replica: found.replica,
            entries: found.entries.iter().map(|entry| (entry.index, lies(entry))).collect(),
            base: found.base,
            handed: found.base,
            vote,
            commit: found.hard_state.commit,
            ..GroupLog::default()
        };

        if let Some(before) = before {
            let last = held.last();
            holds(PROPERTY, last >= before.durable, || {
                let durable = before.durable;
                format!(
                    "group {group} on node {node}: entry {durable} was durable, but the log now ends at {last}"
                )
            })?;
            check_entries(node, group, &before, &held)?;

            let (durable_term, durable_vote) = before.durable_vote;
            let (term, vote) = held.vote;
            let has_vote = durable_vote == 0 || vote == durable_vote;
            holds(PROPERTY, term > durable_term || term == durable_term && has_vote, || {
                format!(
                    "group {group} on node {node}: term {durable_term} and vote {durable_vote} were durable, but the \
                     log now has term {term} and vote {vote}"
                )
            })?;
            held.durable = before.durable;
            held.durable_vote = before.durable_vote;
        }

        self.held.insert((group, node), held);
        Ok(())
    }

    /// Records that the node lost or replaced its disk. The checkers expect no earlier data on it.
    pub(crate) fn lost(&mut self, node: NodeId) {
        self.held.retain(|(_, of), _| *of != node);
    }

    pub(crate) fn replicas_on(&self, node: NodeId) -> Vec<(GroupId, ReplicaId)> {
        let held = self.held.iter().filter(|((_, of), _)| *of == node);
        held.map(|((group, _), held)| (*group, held.replica)).collect()
    }

    /// Records that the node has started, with replicas of these groups. Of its other replicas, the disk
    /// may have only what was durable.
    pub(crate) fn restarted(&mut self, node: NodeId, groups: &[GroupId]) {
        let others = self.held.iter_mut().filter(|((group, of), _)| *of == node && !groups.contains(group));
        for (_, held) in others {
            drop(held.entries.split_off(&held.durable.saturating_add(1)));
            held.vote = held.durable_vote;
        }
    }

    /// Records that the node has no replica of the group any more.
    pub(crate) fn left(&mut self, node: NodeId, group: GroupId) {
        self.held.remove(&(group, node));
    }

    /// The replicas that ever had this entry on disk.
    pub(crate) fn replica_evidence(&self, group: GroupId, index: u64, term: u64) -> BTreeSet<ReplicaId> {
        self.replica_evidence.get(&group).and_then(|of| of.get(&(index, term)).cloned()).unwrap_or_default()
    }

    /// Deletes the evidence for the entries up to `index`. They are committed, so no checker needs
    /// it.
    pub(crate) fn forget_evidence(&mut self, group: GroupId, index: u64) {
        if let Some(replica_evidence) = self.replica_evidence.get_mut(&group) {
            *replica_evidence = replica_evidence.split_off(&(index.saturating_add(1), 0));
        }
    }
}

/// Compares the entries that were durable before a crash with those that the start found.
fn check_entries(node: NodeId, group: GroupId, before: &GroupLog, found: &GroupLog) -> Result<()> {
    let durable = before.entries.range(..=before.durable);
    let changed = durable.filter(|(index, entry)| found.entries.get(index).is_some_and(|now| now != *entry));
    let Some((index, entry)) = changed.into_iter().next() else { return Ok(()) };
    let now = found.entries.get(index);
    Err(Violation::of(
        PROPERTY,
        format!("group {group} on node {node}: entry {index} was durable as {entry:?}, but is now {now:?}"),
    ))
}

/// The data of one group that a node recovered from its raft log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReopenedGroup<'a> {
    /// Replica id of the node in this group.
    pub(crate) replica: ReplicaId,
    pub(crate) entries: &'a [Entry],
    /// Term and vote.
    pub(crate) hard_state: &'a HardState,
    /// Index of the last entry in the checkpoint.
    pub(crate) base: u64,
}

/// The term and hash of an entry, which the checkers compare.
pub(crate) fn lies(entry: &Entry) -> EntryDigest {
    let mut hash = Xxh3::new();
    hash.update(&protobuf::ProtobufEnum::value(&entry.get_entry_type()).to_le_bytes());
    hash.update(&entry.context);
    hash.update(&[0xff]);
    hash.update(&entry.data);
    EntryDigest { term: entry.term, hash: hash.digest() }
}

#[cfg(test)]
pub(crate) fn entry(index: u64, term: u64, data: &'static [u8]) -> Entry {
    Entry { index, term, data: bytes::Bytes::from_static(data), ..Entry::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const NODE: NodeId = NodeId(2);
    const REPLICA: ReplicaId = ReplicaId(3);

    fn write(entries: Vec<Entry>) -> GroupWrite {
        GroupWrite { entries, ..GroupWrite::new(GROUP) }
    }

    /// A written entry becomes durable with the next sync. An overwritten entry is no longer
    /// durable.
    #[test]
    fn an_entry_is_durable_once_synced_and_until_overwritten() {
        let mut logs = RaftLogs::default();
        logs.wrote(NODE, REPLICA, &write(vec![entry(1, 1, b"a"), entry(2, 1, b"b")]));
        assert_eq!(logs.of(NODE, GROUP).unwrap().durable, 0);
        assert!(logs.replica_evidence(GROUP, 2, 1).is_empty());
        logs.synced(NODE);
        assert_eq!(logs.of(NODE, GROUP).unwrap().durable, 2);
        assert_eq!(logs.replica_evidence(GROUP, 2, 1), BTreeSet::from([REPLICA]));
        logs.wrote(NODE, REPLICA, &write(vec![entry(2, 2, b"c")]));
        assert_eq!(logs.of(NODE, GROUP).unwrap().durable, 1);
    }

    /// The next start detects synced data that was lost.
    #[test]
    fn a_recovered_log_without_a_durable_entry_is_a_violation() {
        let mut logs = RaftLogs::default();
        logs.wrote(NODE, REPLICA, &write(vec![entry(1, 1, b"a"), entry(2, 1, b"b")]));
        logs.synced(NODE);

        let hard_state = HardState::default();
        let entries = [entry(1, 1, b"a")];
        let found = ReopenedGroup { replica: REPLICA, entries: &entries, hard_state: &hard_state, base: 0 };
        assert!(logs.reopened(NODE, GROUP, found).is_err());

        // A new replica id has no earlier data.
        logs.wrote(NODE, REPLICA, &write(vec![entry(1, 1, b"a"), entry(2, 1, b"b")]));
        logs.synced(NODE);
        let found = ReopenedGroup { replica: ReplicaId(9), ..found };
        assert_eq!(logs.reopened(NODE, GROUP, found), Ok(()));
    }

    /// Past bug of this checker: a new leader had replaced an entry, and the power failed before the
    /// replica had synced that.
    #[test]
    fn an_interrupted_write_may_have_replaced_an_entry() {
        let recover = |interrupted: Option<&GroupWrite>| {
            let mut logs = RaftLogs::default();
            logs.wrote(NODE, REPLICA, &write(vec![entry(1, 1, b"a"), entry(2, 1, b"b")]));
            logs.synced(NODE);
            interrupted.into_iter().for_each(|write| logs.interrupted(NODE, write));
            let entries = [entry(1, 1, b"a"), entry(2, 2, b"c")];
            let hard_state = HardState::default();
            let found =
                ReopenedGroup { replica: REPLICA, entries: &entries, hard_state: &hard_state, base: 0 };
            logs.reopened(NODE, GROUP, found)
        };

        assert!(recover(None).is_err());
        assert!(recover(Some(&write(vec![entry(3, 1, b"c")]))).is_err(), "another entry");
        assert_eq!(recover(Some(&write(vec![entry(2, 2, b"c")]))), Ok(()));
    }

    /// A log of the same length may still lack synced data.
    #[test]
    fn another_entry_or_an_older_vote_in_a_recovered_log_is_a_violation() {
        let vote = HardState { term: 2, vote: 3, ..HardState::default() };
        let reopened = |entry: Entry, hard_state: &HardState| {
            let mut logs = RaftLogs::default();
            let synced = self::entry(1, 2, b"b");
            let write = GroupWrite { hard_state: Some(vote.clone()), ..write(vec![synced]) };
            logs.wrote(NODE, REPLICA, &write);
            logs.synced(NODE);
            let found = ReopenedGroup { replica: REPLICA, entries: &[entry], hard_state, base: 0 };
            logs.reopened(NODE, GROUP, found)
        };

        assert_eq!(reopened(entry(1, 2, b"b"), &vote), Ok(()));
        assert!(reopened(entry(1, 1, b"a"), &vote).is_err());
        assert!(reopened(entry(1, 2, b"b"), &HardState { vote: 0, ..vote.clone() }).is_err());
        assert!(reopened(entry(1, 2, b"b"), &HardState { term: 1, ..vote.clone() }).is_err());
    }
}
