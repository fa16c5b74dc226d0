//! The storage that raft reads: terms and recent entries from memory, older entries from the raft log.
//!
//! raft (the crate raft-rs) stops the process on most storage errors, but an unreadable entry must stop
//! (*halt*) only its own replica. So a read of entries or of a snapshot returns only the three errors that raft
//! handles:
//! - `Compacted`: raft then sends a snapshot.
//! - `SnapshotTemporarilyUnavailable`: raft asks for the snapshot again later.
//! - `LogTemporarilyUnavailable`, only for the entries of a follower: raft waits until they are read.
//!
//! Any other failure returns **no entries**, which all callers in raft accept. The store records
//! the failure. The replica halts right after, before any message based on that result leaves.
//!
//! Another thread reads the entries for lagging followers (`backlog`). Two other reads block the core: the
//! entries for apply after a start, and the search for membership changes when leadership changes.
//!
//! | file | content |
//! |---|---|
//! | `tail` | the newest entries, in memory |
//! | `terms` | the term of every entry |
//! | `backlog` | entries that lagging followers need and memory no longer has |

pub(super) mod backlog;
pub(super) mod tail;
pub(super) mod terms;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};
use tidelog_engine::replica::EntryId;
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, RaftIndex};

use super::error::{HaltReason, Remedy};
use crate::invariants::{GroupInvariant, check};
use crate::raft_log::{RaftLog, RaftLogError};
use backlog::{Backlog, ReadResult};
use tail::{Tail, entry_bytes};
use terms::Terms;

/// The raft storage of one replica.
pub(super) struct ReplicaStore {
    group: GroupId,
    log: Arc<dyn RaftLog>,
    pub(super) conf: ConfState,
    hard_state: HardState,
    pub(super) terms: Terms,
    pub(super) tail: Tail,
    /// Bytes of all entries that were added since the start.
    pub(super) appended_bytes: u64,
    pub(super) exported: Option<Snapshot>,
    wants_snapshot: Cell<bool>,
    /// The last entry that changed the members. An older snapshot may lack a member.
    members_since: RaftIndex,
    failure: RefCell<Option<HaltReason>>,
    backlog: RefCell<Backlog>,
    /// While it is set, an append for a follower gets no entries.
    pub(super) withholds_entries: bool,
}

impl ReplicaStore {
    pub(super) fn new(
        group: GroupId,
        log: Arc<dyn RaftLog>,
        conf: ConfState,
        hard_state: HardState,
        terms: Terms,
    ) -> Self {
        let tail = Tail::new(terms.last_index().saturating_add(1));
        let members_since = terms.base().index;
        Self {
            group,
            log,
            conf,
            hard_state,
            terms,
            tail,
            appended_bytes: 0,
            exported: None,
            wants_snapshot: Cell::new(false),
            members_since,
            failure: RefCell::new(None),
            backlog: RefCell::default(),
            withholds_entries: false,
        }
    }

    /// Adds the entries of a ready. From now on they are served from memory.
    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), HaltReason> {
        let Some(first) = entries.first() else { return Ok(()) };
        let base = self.terms.base().index;
        let last = self.terms.last().index;
        let next = last.get().saturating_add(1).min(self.tail.next());
        let continues = (base.get()..next).contains(&first.index.saturating_sub(1));
        check(continues, GroupInvariant::EntriesContinue, first.index, next)
            .map_err(|found| found.of(self.group, last))?;
        self.terms.replace(entries);
        self.tail.replace(entries);
        debug_assert_eq!(
            self.tail.next(),
            self.terms.last_index() + 1,
            "the entries in memory and the terms end with the same entry"
        );

        let bytes: u64 = entries.iter().map(entry_bytes).sum();
        self.appended_bytes += bytes;
        self.backlog().raise_budget(bytes);
        Ok(())
    }

    /// Restarts the log after a snapshot.
    pub(super) fn restart_at(&mut self, snapshot: EntryId, conf: ConfState) {
        self.terms = Terms::new(snapshot);
        self.tail = Tail::new(snapshot.index.get().saturating_add(1));
        self.conf = conf;
        self.exported = None;
        self.members_since = snapshot.index;
    }

    /// Records that the entry at `index` changed the members.
    pub(super) const fn members_changed(&mut self, index: u64) {
        self.members_since = RaftIndex(index);
    }

    /// The current members are valid at this entry and after it.
    pub(super) const fn members_since(&self) -> RaftIndex {
        self.members_since
    }

    /// Whether the replica has no data yet: it never had a checkpoint.
    pub(super) fn is_blank(&self) -> bool {
        self.terms.base().index == RaftIndex::ZERO
    }

    /// Takes the recorded read failure.
    pub(super) fn take_failure(&self) -> Option<HaltReason> {
        self.failure.take()
    }

    /// If raft needed a snapshot and none was suitable: the entry that a new one must include.
    pub(super) fn take_wanted_snapshot(&self) -> Option<RaftIndex> {
        let at_least = self.terms.base().index.max(self.members_since);
        self.wants_snapshot.replace(false).then_some(at_least)
    }

    /// Entries that lagging followers wait for.
    pub(super) fn backlog(&mut self) -> &mut Backlog {
        self.backlog.get_mut()
    }

    fn first(&self) -> u64 {
        self.terms.base().index.get().saturating_add(1)
    }

    /// Reads from the raft log, and continues in memory where that starts. raft's synchronous reads
    /// search for membership changes and need all entries.
    fn read_in_place(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>, HaltReason> {
        let tail = self.tail.first();
        let found = self.log.entries(self.group, RaftIndex(low), RaftIndex(high.min(tail)), bytes_max);
        let mut entries = self.check(found.map_err(Arc::new), low)?;
        if seeded!(SearchOnlyOldEntries) {
            return Ok(entries);
        }
        if high > tail && entries.last().is_some_and(|last| last.index.saturating_add(1) == tail) {
            let read = entries.iter().map(entry_bytes).fold(0, u64::saturating_add);
            let left = bytes_max.saturating_sub(read);
            entries.extend(self.tail.slice(tail, high, left).filter(|_| left > 0).unwrap_or_default());
        }
        Ok(entries)
    }

    /// Checks that the result has at least one entry and matches the known terms from `low` on.
    fn check(&self, found: ReadResult, low: u64) -> Result<Vec<Entry>, HaltReason> {
        let unreadable =
            |message| HaltReason::LogUnreadable { group: self.group, low: RaftIndex(low), message };
        let entries = found.map_err(|error| match *error {
            // The disk may accept the read later. A restart finds all damage, and decides about its repair.
            RaftLogError::Io { .. } | RaftLogError::Damaged { .. } => {
                HaltReason::Outside { group: self.group, remedy: Remedy::Restart, message: error.to_string() }
            }
            RaftLogError::Full { .. }
            | RaftLogError::Unreadable(_)
            | RaftLogError::Compacted { .. }
            | RaftLogError::Missing { .. }
            | RaftLogError::Gap { .. } => unreadable(error.to_string()),
        })?;

        if entries.is_empty() {
            return Err(unreadable("no entry was returned".to_owned()));
        }

        for (entry, index) in entries.iter().zip(low..) {
            let expected = self.terms.term(index);
            if entry.index != index || expected.is_none_or(|term| term.get() != entry.term) {
                return Err(unreadable(format!(
                    "found entry {} of term {}, expected entry {index} of term {expected:?}",
                    entry.index, entry.term
                )));
            }
        }
        Ok(entries)
    }
}

/// Whether `replica` is a member in this snapshot. Replicas refuse a snapshot without them.
fn names(conf: &ConfState, replica: u64) -> bool {
    let lists = [&conf.voters, &conf.voters_outgoing, &conf.learners];
    lists.iter().any(|list| list.contains(&replica))
}

impl Storage for ReplicaStore {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(StorageError::Compacted.into());
        }
        if self.withholds_entries && context.can_async() {
            return Ok(Vec::new());
        }

        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        if let Some(entries) = self.tail.slice(low, high, bytes_max) {
            return Ok(entries);
        }

        let tail = self.tail.first();
        let read = if context.can_async() {
            let mut backlog = self.backlog.borrow_mut();
            let Some(found) = backlog.take_found(low) else {
                backlog.want(low, high.min(tail), bytes_max, context);
                return Err(StorageError::LogTemporarilyUnavailable.into());
            };
            self.check(found, low)
        } else {
            self.read_in_place(low, high, bytes_max).inspect(|entries| {
                let end = entries.last().map_or(low, |last| last.index + 1);
                debug_assert!(
                    bytes_max < u64::MAX || end < tail || end == high,
                    "a read without a size limit continues in memory where the raft log's part ends"
                );
            })
        };

        Ok(read.unwrap_or_else(|reason| {
            self.failure.borrow_mut().get_or_insert(reason);
            Vec::new()
        }))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.terms.term(index) {
            Some(term) => Ok(term.get()),
            None if index < self.first() => Err(StorageError::Compacted.into()),
            None => Err(StorageError::Unavailable.into()),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.terms.last_index())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let base = self.terms.base().index.get();
        if let Some(snapshot) = &self.exported
            && snapshot.get_metadata().index >= base.max(request_index)
            && names(snapshot.get_metadata().get_conf_state(), to)
        {
            return Ok(snapshot.clone());
        }
        self.wants_snapshot.set(true);
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
