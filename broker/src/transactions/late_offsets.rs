//! Keeps the late offsets of a finished transaction out of the next one.
//!
//! With the old protocol, a `TxnOffsetCommit` does not say to which transaction it belongs. A late one would move the
//! consumer group back, or past the input of an aborted transaction. A client sends its later offsets on a new connection
//! once it has abandoned a request. So a connection is trusted if it has staged the offsets of the producer's last
//! transaction in this raft group. Any other connection must repeat its request, which an abandoned one never does.
//!
//! This does not catch a late request that follows a successful one of the same transaction on its connection.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(feature = "defects")]
use tidelog_consensus::defects::{Defect, plays};
use tidelog_consensus::entry::Transaction;
use tidelog_wire::ids::{GroupId, ProducerId};

/// Most producers that a connection remembers. Forgetting one costs another retry.
const KNOWN_MAX: usize = 1024;

/// What one connection has done last for each producer and raft group.
#[derive(Debug, Default)]
pub(crate) struct LateOffsets(Mutex<BTreeMap<(ProducerId, GroupId), Last>>);

/// Each has the number of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Last {
    Refused(u64),
    Staged(u64),
}

impl LateOffsets {
    /// Whether offsets for `group` belong to the `open` transaction. If not, they do once they are repeated. `finished` is
    /// the last transaction of the producer that `group` has finished.
    pub(crate) fn admits(&self, group: GroupId, open: &Transaction, finished: Option<u64>) -> bool {
        #[cfg(feature = "defects")]
        if plays(Defect::AcceptLateOffsets) {
            return true;
        }
        let (Some(finished), last) = (finished, self.lock().get(&(open.producer.id, group)).copied()) else {
            return true;
        };
        let trusted = [Last::Staged(finished), Last::Staged(open.number), Last::Refused(open.number)];
        let is_trusted = last.is_some_and(|last| trusted.contains(&last));
        if !is_trusted {
            self.note((open.producer.id, group), Last::Refused(open.number));
        }
        is_trusted
    }

    /// The connection has staged offsets of the `open` transaction in `group`.
    pub(crate) fn staged(&self, group: GroupId, open: &Transaction) {
        self.note((open.producer.id, group), Last::Staged(open.number));
    }

    fn note(&self, key: (ProducerId, GroupId), last: Last) {
        let mut known = self.lock();
        if known.len() >= KNOWN_MAX && !known.contains_key(&key) {
            known.pop_first();
        }
        known.insert(key, last);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(ProducerId, GroupId), Last>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
