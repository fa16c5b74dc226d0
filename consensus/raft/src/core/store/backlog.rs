//! Reads old entries for lagging followers, without blocking the core.
//!
//! A lagging follower needs entries that are no longer in memory. If the core read them from the disk, all
//! raft groups of the node would wait. So another thread reads them:
//!
//! 1. raft asks for entries to send. The store records the request and tells raft to wait.
//! 2. The core emits the requests as [`LogRead`]s until the bytes that it may read in one tick, its *budget*,
//!    are used up. The budget keeps disk and network free for followers that are up to date. New entries add
//!    their size to the budget, so that a follower can catch up under any load.
//! 3. A result arrives, and the core notifies raft. raft asks for the same entries again and gets them. The
//!    store keeps the result only during that call.
//!
//! **A failed read is a failure of the raft log**, and never the effect of an outdated request. raft asks again
//! only if this replica still leads in the same term, and a leader replaces no entry in its own term. raft does
//! not ask for entries that were compacted in the meantime. A result with an older term is dropped. So a failed
//! read halts the replica, unless it began with an applied entry. Then the applied entries count as compacted,
//! and the follower gets a snapshot (`crate::core::replica`).
//!
//! Each start index has at most one open request. Other followers that need the same entries get
//! them after their next heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::GetEntriesContext;
use raft::eraftpb::Entry;
use tidelog_wire::ids::{GroupId, RaftIndex, Term};

use super::tail::entry_bytes;
use crate::core::io::LogRead;
use crate::raft_log::RaftLogError;

/// Limit of open requests.
const PLACES_MAX: usize = 64;

/// Result of a read: the entries, or the error.
pub(in crate::core) type ReadResult = Result<Vec<Entry>, Arc<RaftLogError>>;

/// Open requests of lagging followers.
#[derive(Debug, Default)]
pub(in crate::core) struct Backlog {
    /// Open requests by their first index.
    open: BTreeMap<u64, BacklogRequest>,
    /// Start index and result of a read, while raft is notified.
    found: Option<(u64, ReadResult)>,
    /// Bytes that may still be read in this tick.
    budget: u64,
}

#[derive(Debug)]
struct BacklogRequest {
    /// One past the last entry.
    high: u64,
    bytes_max: u64,
    /// Token that raft needs for the notification.
    context: GetEntriesContext,
    /// The term in which the read was emitted, if it was.
    asked: Option<Term>,
}

impl Backlog {
    /// Renews the budget, once per tick.
    pub(in crate::core) const fn renew_budget(&mut self, bytes: u64) {
        self.budget = bytes;
    }

    /// Adds the `bytes` of new entries to the budget of this tick.
    pub(super) const fn raise_budget(&mut self, bytes: u64) {
        self.budget = self.budget.saturating_add(bytes);
    }

    /// Records that raft waits for the entries from `low` to `high` (exclusive).
    pub(super) fn want(&mut self, low: u64, high: u64, bytes_max: u64, context: GetEntriesContext) {
        if self.open.len() < PLACES_MAX {
            self.open.entry(low).or_insert(BacklogRequest { high, bytes_max, context, asked: None });
        }
    }

    /// The reads to emit now.
    pub(in crate::core) fn ask(&mut self, group: GroupId, term: Term) -> Vec<LogRead> {
        if self.budget == 0 {
            return Vec::new();
        }

        let unasked = self.open.iter_mut().filter(|(_, question)| question.asked.is_none());
        unasked
            .map(|(low, question)| {
                question.asked = Some(term);
                let low = RaftIndex(*low);
                let high = RaftIndex(question.high);
                LogRead { group, term, low, high, bytes_max: question.bytes_max }
            })
            .collect()
    }

    /// Stores a result until [`Backlog::forget_found`]. Returns raft's token if raft still waits.
    pub(in crate::core) fn arrived(
        &mut self,
        read: &LogRead,
        found: ReadResult,
    ) -> Option<GetEntriesContext> {
        let low = read.low.get();
        if self.open.get(&low)?.asked != Some(read.term) {
            return None;
        }

        let bytes = found.iter().flatten().map(entry_bytes).fold(0, u64::saturating_add);
        self.budget = self.budget.saturating_sub(bytes);
        self.found = Some((low, found));
        self.open.remove(&low).map(|question| question.context)
    }

    /// Takes the result that starts at `low`.
    pub(super) fn take_found(&mut self, low: u64) -> Option<ReadResult> {
        self.found.take_if(|(at, _)| *at == low).map(|(_, found)| found)
    }

    /// Drops the result after raft was notified.
    pub(in crate::core) fn forget_found(&mut self) {
        self.found = None;
    }
}
