//! **Acknowledged durability**: committed entries are on the disks of a quorum. Clients can read
//! every acknowledged batch at its offset until its log is trimmed.
//!
//! This is the main promise of the project (ARCHITECTURE.md: a leader acknowledges a batch only
//! after a majority has fsynced it). The checker verifies it in three places:
//! 1. **Messages**: a replica acknowledges an entry to its leader only after the entry is on its
//!    disk. Leaders count these acknowledgements to find a quorum.
//! 2. **Applied entries**: when the first replica applies an entry, a majority of the voters must
//!    have had the entry on disk. The checker finds this out from the raft logs
//!    ([`super::raft::raft_logs`]), not from the core. The voters are those of the last membership change
//!    before the entry. For a membership entry, and for the first entry of a new leader, a majority
//!    of the voters before that change is sufficient too: the leader may not know yet that the
//!    change is committed.
//! 3. **Acknowledged batches**: the checker compares acknowledgements to clients with all reads. At
//!    the end of a run, all acknowledged batches must be readable.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Message, MessageType};
use tidelog_consensus::core::CommittedEntry;
use tidelog_engine::replica::Members;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex, ReplicaId};

use super::history::{BatchName, History, ReadBatch};
use super::raft::raft_logs::{GroupLog, RaftLogs};
use super::{Result, Violation, holds};

const PROPERTY: &str = "acknowledged durability";
/// Membership entries that are kept for each group: the last one and the one before it.
const MEMBERS_KEPT: usize = 2;

/// The place and content of an acknowledged batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchPlacement {
    pub(crate) first: Offset,
    pub(crate) last: Offset,
    /// Hash of the bytes that no node may change.
    pub(crate) content: u64,
}

impl BatchPlacement {
    fn is(&self, name: BatchName, read: &ReadBatch) -> bool {
        read.name == Some(name) && read.last == self.last && read.content == self.content
    }
}

/// The voters of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// The current voters.
    pub(crate) voters: BTreeSet<ReplicaId>,
    /// The previous voters during a membership change. A majority of them is needed too.
    pub(crate) outgoing: BTreeSet<ReplicaId>,
}

impl From<&Members> for Quorum {
    fn from(members: &Members) -> Self {
        let set = |of: &[ReplicaId]| of.iter().copied().collect();
        Self { voters: set(&members.voters), outgoing: set(&members.outgoing) }
    }
}

impl Quorum {
    /// Whether the replica is a current or a previous voter.
    pub(super) fn has(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.outgoing.contains(&replica)
    }

    pub(super) fn is_met_by(&self, have: &BTreeSet<ReplicaId>) -> bool {
        let majority =
            |of: &BTreeSet<ReplicaId>| of.is_empty() || of.intersection(have).count() > of.len() / 2;
        !self.voters.is_empty() && majority(&self.voters) && majority(&self.outgoing)
    }
}

/// All acknowledgements of a run, and the voters of all groups.
#[derive(Debug, Default)]
pub(crate) struct AcknowledgedDurability {
    batches: BTreeMap<LogId, BTreeMap<BatchName, BatchPlacement>>,
    by_offset: BTreeMap<LogId, BTreeMap<Offset, BatchName>>,
    /// The voters of each group, by the index of the membership entry that set them.
    quorums: BTreeMap<GroupId, BTreeMap<RaftIndex, Quorum>>,
    count: u64,
}

impl AcknowledgedDurability {
    /// Sets the first voters of `group`. Does nothing if its voters are already known.
    pub(crate) fn begins(&mut self, group: GroupId, quorum: Quorum) {
        self.quorums.entry(group).or_insert_with(|| BTreeMap::from([(RaftIndex::ZERO, quorum)]));
    }

    /// Checks a message that `node` sends. `log` is the group's raft log on the disk of `node`.
    ///
    /// # Errors
    /// The message acknowledges entries that a power failure would delete.
    pub(crate) fn sent(
        &self,
        node: NodeId,
        group: GroupId,
        message: &Message,
        log: Option<&GroupLog>,
    ) -> Result<()> {
        if message.get_msg_type() != MessageType::MsgAppendResponse || message.reject {
            return Ok(());
        }

        let durable = log.map_or(0, |log| log.durable.max(log.base));
        // An answer may wait so long for the disk that a later leader replaces its entries in the same write. Its own leader has
        // then lost its quorum, so it is as harmless as one that the network delays.
        let is_overtaken = log.and_then(|log| log.term(durable)).is_some_and(|term| term > message.term);
        holds(PROPERTY, message.index <= durable || is_overtaken, || {
            format!(
                "group {group}: replica {} acknowledged entry {}, but the raft log on the disk of node \
                 {node} ends at {durable}",
                message.from, message.index
            )
        })
    }

    /// Checks an entry when the first replica applies it.
    ///
    /// # Errors
    /// No quorum has had the entry on disk.
    pub(crate) fn committed(
        &mut self,
        group: GroupId,
        committed: &CommittedEntry,
        logs: &RaftLogs,
    ) -> Result<()> {
        let CommittedEntry { index, term, members, entry, .. } = committed;
        let have = logs.replica_evidence(group, index.get(), term.get());
        let Some(quorums) = self.quorums.get_mut(&group) else { return Ok(()) };
        let first_of_leader = entry.context.is_empty() && entry.data.is_empty();
        let valid_quorums = if members.is_some() || first_of_leader { MEMBERS_KEPT } else { 1 };
        let mut may_decide = quorums.range(..index).rev().take(valid_quorums);
        holds(PROPERTY, may_decide.any(|(_, quorum)| quorum.is_met_by(&have)), || {
            format!(
                "group {group}: entry {index} of term {term} is applied, but only on the disks of replicas \
                 {have:?}; the voters, by membership entry, are {quorums:?}"
            )
        })?;

        if let Some(members) = members {
            quorums.insert(*index, Quorum::from(members));
            if quorums.len() > MEMBERS_KEPT {
                quorums.pop_first();
            }
        }
        Ok(())
    }

    /// Records that a client received an acknowledgement for the batch `name`.
    ///
    /// # Errors
    /// It contradicts an earlier acknowledgement or an earlier read.
    pub(crate) fn acknowledged(
        &mut self,
        log: LogId,
        name: BatchName,
        stands: BatchPlacement,
        history: &History,
    ) -> Result<()> {
        let broken = |seen: String| Err(Violation::of(PROPERTY, seen));
        let before = self.batches.entry(log).or_default().insert(name, stands);
        if let Some(before) = before.filter(|before| *before != stands) {
            return broken(format!(
                "log {log}: {name:?} was acknowledged first as {before:?}, then as {stands:?}"
            ));
        }

        self.by_offset.entry(log).or_default().insert(stands.first, name);
        self.count = self.count.saturating_add(1);
        match history.at(log, stands.first).filter(|read| !stands.is(name, read)) {
            Some(read) => broken(format!(
                "log {log}: {name:?} was acknowledged as {stands:?}, but {read:?} was read there"
            )),
            None => Ok(()),
        }
    }

    /// Checks a batch that was read.
    ///
    /// # Errors
    /// A different batch was acknowledged at this offset.
    pub(crate) fn read(&self, log: LogId, read: &ReadBatch) -> Result<()> {
        let acknowledged = self.by_offset.get(&log).and_then(|names| names.get(&read.first));
        let stands = acknowledged.and_then(|name| Some((*name, *self.batches.get(&log)?.get(name)?)));
        match stands.filter(|(name, stands)| !stands.is(*name, read)) {
            None => Ok(()),
            Some((name, stands)) => Err(Violation::of(
                PROPERTY,
                format!("log {log}: {name:?} was acknowledged as {stands:?}, but the log has {read:?} there"),
            )),
        }
    }

    /// The offset after the last acknowledged batch of a log, or 0.
    pub(crate) fn end(&self, log: LogId) -> Offset {
        let last = self.batches.get(&log).and_then(|batches| batches.values().map(|at| at.last).max());
        last.map_or(Offset(0), |last| last.plus(1))
    }

    /// The number of acknowledgements, including repeated ones.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Checks that `history` contains all acknowledged batches from `start` on. Call it after the
    /// whole log was read, from `start` to `end`.
    ///
    /// # Errors
    /// An acknowledged batch is missing or different.
    pub(crate) fn all_read(&self, log: LogId, start: Offset, end: Offset, history: &History) -> Result<()> {
        for (name, stands) in self.batches.get(&log).into_iter().flatten() {
            if stands.first < start {
                continue;
            }

            let read = history.at(log, stands.first).filter(|_| stands.last < end);
            holds(PROPERTY, read.is_some_and(|read| stands.is(*name, &read)), || {
                format!(
                    "log {log}, read from {start} to {end}: {name:?} was acknowledged as {stands:?}, but the \
                     log has {read:?}"
                )
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tidelog_consensus::raft_log::GroupWrite;
    use tidelog_wire::ids::{Generation, Partition, RaftIndex, Term};

    use super::super::history::example;
    use super::super::raft::raft_logs::entry;
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const LOG: LogId = LogId { generation: Generation(1), partition: Partition(0) };

    fn stands(read: &ReadBatch) -> BatchPlacement {
        BatchPlacement { first: read.first, last: read.last, content: read.content }
    }

    /// An entry of term 1, and raft logs of `replicas` that have it on disk.
    fn on_disk(index: u64, data: &'static [u8], replicas: &[u64]) -> (CommittedEntry, RaftLogs) {
        let mut logs = RaftLogs::default();
        for replica in replicas {
            let write = GroupWrite { entries: vec![entry(index, 1, data)], ..GroupWrite::new(GROUP) };
            logs.wrote(NodeId(*replica), ReplicaId(*replica), &write);
            logs.synced(NodeId(*replica));
        }

        let entry = entry(index, 1, data);
        let index = RaftIndex(index);
        let term = Term(1);
        (CommittedEntry { index, term, token: None, members: None, entry }, logs)
    }

    fn with_voters(voters: &[u64], outgoing: &[u64]) -> AcknowledgedDurability {
        let set = |of: &[u64]| of.iter().copied().map(ReplicaId).collect();
        let mut checker = AcknowledgedDurability::default();
        checker.begins(GROUP, Quorum { voters: set(voters), outgoing: set(outgoing) });
        checker
    }

    #[test]
    fn an_entry_applied_before_a_quorum_has_it_on_disk_is_a_violation() {
        let (at, mut logs) = on_disk(2, b"a", &[1]);
        let write = GroupWrite { entries: vec![at.entry.clone()], ..GroupWrite::new(GROUP) };
        logs.wrote(NodeId(2), ReplicaId(2), &write);

        let mut three = with_voters(&[1, 2, 3], &[]);
        assert!(three.committed(GROUP, &at, &logs).is_err(), "the second copy is only in a page cache");
        logs.synced(NodeId(2));
        assert_eq!(three.committed(GROUP, &at, &logs), Ok(()));

        let mut joint = with_voters(&[1, 2, 3], &[4, 5, 6]);
        assert!(joint.committed(GROUP, &at, &logs).is_err(), "none of the outgoing voters has it");
        let mut two = with_voters(&[1, 9], &[]);
        assert!(two.committed(GROUP, &at, &logs).is_err(), "both voters are needed");
    }

    /// Story: the checker accepted an entry if a majority of any of the last four member sets had
    /// it. So it missed entries that were committed by the voters before a membership change.
    #[test]
    fn an_entry_after_a_membership_change_that_only_the_previous_voters_have_is_a_violation() {
        let mut checker = with_voters(&[1], &[]);
        let (change, logs) = on_disk(2, b"change", &[1]);
        let both = [1, 2].map(|id| (ReplicaId(id), NodeId(id)));
        let change = CommittedEntry { members: Some(Members::of_voters(both.into())), ..change };
        assert_eq!(checker.committed(GROUP, &change, &logs), Ok(()));

        let (first, logs) = on_disk(3, b"", &[1]);
        assert_eq!(checker.committed(GROUP, &first, &logs), Ok(()), "a new leader's first entry");
        let (append, logs) = on_disk(4, b"append", &[1]);
        assert!(checker.committed(GROUP, &append, &logs).is_err());
        let (append, logs) = on_disk(4, b"append", &[1, 2]);
        assert_eq!(checker.committed(GROUP, &append, &logs), Ok(()));
    }

    #[test]
    fn an_acknowledged_entry_that_is_not_on_disk_is_a_violation() {
        let checker = AcknowledgedDurability::default();
        let mut message = Message { from: 1, index: 5, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        let held = |durable| GroupLog { durable, ..GroupLog::default() };
        assert_eq!(checker.sent(NodeId(0), GROUP, &message, Some(&held(5))), Ok(()));
        assert!(checker.sent(NodeId(0), GROUP, &message, Some(&held(4))).is_err());
        assert!(checker.sent(NodeId(0), GROUP, &message, None).is_err());
    }

    /// Regression: the checker took an answer of an earlier term for the acknowledgement of a lost entry.
    #[test]
    fn an_answer_may_name_entries_that_a_later_leader_has_replaced() {
        let mut held = GroupLog::default();
        held.take(&GroupWrite { entries: vec![entry(4, 2, b"")], ..GroupWrite::new(GROUP) });
        held.durable = 4;

        let sent = |term| {
            let mut message = Message { from: 1, index: 5, term, ..Message::default() };
            message.set_msg_type(MessageType::MsgAppendResponse);
            AcknowledgedDurability::default().sent(NodeId(0), GROUP, &message, Some(&held))
        };
        assert_eq!(sent(1), Ok(()));
        assert!(sent(2).is_err(), "an answer to the leader of the last entry");
    }

    #[test]
    fn an_acknowledged_batch_that_cannot_be_read_back_is_a_violation() {
        let mut checker = AcknowledgedDurability::default();
        let mut history = History::default();
        let read = example(1, 0, 0, 3);
        let other = example(2, 0, 0, 3);
        let name = read.name.unwrap();
        assert_eq!(checker.acknowledged(LOG, name, stands(&read), &history), Ok(()));
        assert!(checker.all_read(LOG, Offset(0), Offset(4), &history).is_err(), "the batch was not read");
        assert_eq!(checker.all_read(LOG, Offset(4), Offset(4), &history), Ok(()), "the batch was trimmed");
        assert!(checker.read(LOG, &other).is_err(), "the log has another batch there");

        history.note(LOG, read);
        assert_eq!(checker.all_read(LOG, Offset(0), Offset(4), &history), Ok(()));
        assert!(
            checker.all_read(LOG, Offset(0), Offset(2), &history).is_err(),
            "the log ends before the last record of the batch"
        );

        let elsewhere = BatchPlacement { first: Offset(8), ..stands(&read) };
        assert!(checker.acknowledged(LOG, name, elsewhere, &history).is_err(), "acknowledged at two offsets");
        let taken = other.name.unwrap();
        assert!(
            checker.acknowledged(LOG, taken, stands(&other), &history).is_err(),
            "another batch was read there"
        );
    }
}
