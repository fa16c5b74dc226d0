//! A replica with damaged raft entries needs copies from other nodes. This file has the request for these
//! copies, and its answer.
//!
//! The answering node does not decide whether a copy is right. It reads its raft log, even if its own replica
//! is halted (out of service) or has lost votes or entries. That is safe, because an entry with a valid
//! checksum is the entry that its index and term identify. The sender may still have a *reference*: an entry
//! whose batch is only in a segment. If the answering node's raft log lacks that entry, the node looks for
//! the batch in its own segments, which are equal on all replicas.
//!
//! The commit index helps the sender to judge a copy. Only a replica that runs, or that only waits for such a
//! repair itself, reports which entries are committed. It reads the commit index **before** the entries, and
//! from the same raft log. No later write changes the entries up to that index, unless another replica takes
//! over the log.

use raft::eraftpb::{Entry, EntryType};
use tidelog_consensus::core::{EntryId, GroupStatus};
use tidelog_consensus::raft_log::{RaftLog, RaftLogError, resolve};
use tidelog_engine::replica::Engine;
use tidelog_state::groups::OpaqueBytes;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};
use tidelog_wire::limits::MIB;
use tidelog_wire::{encode_enum, encode_struct};

use super::{awaits_repair, intact, next};

/// Most entries in one request.
pub(super) const WANTED_MAX: usize = 256;
/// Most bytes of the entries in one answer, unless the first one is larger.
const ANSWER_BYTES: usize = 4 * MIB;

/// The damaged entries of a replica, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyRequest {
    pub(super) group: GroupId,
    /// Each index, with the sender's reference if only its batch is damaged.
    pub(super) wanted: Vec<(RaftIndex, Option<SentEntry>)>,
}

/// What a node has of the wanted entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Copies {
    /// Whole entries. An entry that was built from the sender's reference is the sender's own entry, so
    /// `commit` says nothing about it.
    pub(super) entries: Vec<SentEntry>,
    /// The entries up to this index are committed.
    pub(super) commit: RaftIndex,
    /// Index and term of a committed entry. Zeros if the node knows none.
    pub(super) newest_committed: (RaftIndex, Term),
}

/// A raft entry in a request or an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SentEntry {
    pub(super) index: RaftIndex,
    pub(super) term: Term,
    kind: Kind,
    context: OpaqueBytes,
    data: OpaqueBytes,
}

encode_enum! {
    /// The type of a raft entry.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Kind {
        0 = Normal,
        1 = ConfChange,
        2 = ConfChangeV2,
    }
}

encode_struct! {
    CopyRequest { group, wanted: list WANTED_MAX }
    Copies { entries: list WANTED_MAX, commit, newest_committed }
    SentEntry { index, term, kind, context, data }
}

impl SentEntry {
    pub(super) fn of(entry: &Entry) -> Self {
        let kind = match entry.get_entry_type() {
            EntryType::EntryNormal => Kind::Normal,
            EntryType::EntryConfChange => Kind::ConfChange,
            EntryType::EntryConfChangeV2 => Kind::ConfChangeV2,
        };
        let context = OpaqueBytes(entry.context.clone());
        let data = OpaqueBytes(entry.data.clone());
        Self { index: RaftIndex(entry.index), term: Term(entry.term), kind, context, data }
    }

    pub(super) fn to_entry(&self) -> Entry {
        let context = self.context.0.clone();
        let data = self.data.0.clone();
        let mut entry =
            Entry { index: self.index.get(), term: self.term.get(), context, data, ..Entry::default() };
        entry.set_entry_type(match self.kind {
            Kind::Normal => EntryType::EntryNormal,
            Kind::ConfChange => EntryType::EntryConfChange,
            Kind::ConfChangeV2 => EntryType::EntryConfChangeV2,
        });
        entry
    }
}

impl CopyRequest {
    pub(crate) const fn group(&self) -> GroupId {
        self.group
    }

    /// Answers from the files of this node. `status` is that of its replica of the group.
    ///
    /// # Errors
    /// The disk refuses a read. So the node does not know whether it has an entry.
    pub(crate) fn answer(
        &self,
        engine: &Engine,
        raft_log: &dyn RaftLog,
        status: Option<&GroupStatus>,
    ) -> Result<Copies, RaftLogError> {
        let whole = status.filter(|status| status.halted.is_none() || awaits_repair(status));
        let committed = whole.and_then(|status| committed(raft_log, status));
        let mut entries = Vec::new();
        let mut bytes = 0_usize;
        for (index, reference) in &self.wanted {
            let Some(entry) = self.find(engine, raft_log, *index, reference.as_ref())? else { continue };
            bytes = bytes.saturating_add(entry.context.len()).saturating_add(entry.data.len());
            if bytes > ANSWER_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(SentEntry::of(&entry));
        }

        let is_same_replica =
            raft_log.replica(self.group).ok().flatten() == whole.map(|status| status.replica);
        let (commit, newest) = committed.filter(|_| is_same_replica).unwrap_or_default();
        Ok(Copies { entries, commit, newest_committed: (newest.index, newest.term) })
    }

    fn find(
        &self,
        engine: &Engine,
        raft_log: &dyn RaftLog,
        index: RaftIndex,
        reference: Option<&SentEntry>,
    ) -> Result<Option<Entry>, RaftLogError> {
        let own = match raft_log.entries(self.group, index, next(index), 0) {
            Err(RaftLogError::Compacted { .. } | RaftLogError::Missing { .. }) => None,
            read => intact(read)?,
        };
        let Some(reference) = reference.filter(|_| own.is_none()) else { return Ok(own) };
        let resolved = resolve(engine.storage().as_ref(), engine.dir(), self.group, reference.to_entry());
        intact(resolved.map(|entry| vec![entry]))
    }
}

/// The commit index in the raft log, and the newest entry that the replica knows to be committed.
fn committed(raft_log: &dyn RaftLog, status: &GroupStatus) -> Option<(RaftIndex, EntryId)> {
    let group = status.group;
    if raft_log.replica(group).ok()? != Some(status.replica) {
        return None;
    }

    let commit = raft_log.commit_index(group).ok()??;
    let entries = raft_log.stored_entries(group, commit, next(commit), 0).unwrap_or_default();
    let stored = entries.first().map(|entry| EntryId { index: commit, term: Term(entry.term) });
    // The raft log gets a new commit index only with the next entries.
    let in_memory = (status.durable.index <= status.committed).then_some(status.durable);
    Some((commit, stored.max(in_memory).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::test_messages::encode_all;

    #[test]
    fn version_2_bytes_of_copies_and_their_request_never_change() {
        let entry = |index, kind| SentEntry {
            index: RaftIndex(index),
            term: Term(2),
            kind,
            context: OpaqueBytes(Bytes::from_static(b"context")),
            data: OpaqueBytes(Bytes::from_static(b"data")),
        };
        let wanted = vec![(RaftIndex(3), Some(entry(3, Kind::Normal))), (RaftIndex(4), None)];
        let request = CopyRequest { group: GroupId(1), wanted };
        let copies = Copies {
            entries: vec![entry(3, Kind::Normal), entry(4, Kind::ConfChange), entry(5, Kind::ConfChangeV2)],
            commit: RaftIndex(6),
            newest_committed: (RaftIndex(7), Term(8)),
        };

        let bytes = [encode_all(&[request]), encode_all(&[copies, Copies::default()])].concat();
        assert_eq!(bytes, include_bytes!("../../testdata/format-2/peer-copies.bin"));
    }
}
