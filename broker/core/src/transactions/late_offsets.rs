//! Keeps the late offsets of a finished transaction out of the next one.
//!
//! With the old protocol, a `TxnOffsetCommit` does not say to which transaction it belongs. A late one would move the
//! consumer group back, or past the input of an aborted transaction. A client sends its later offsets on a new connection
//! once it has abandoned a request. So a connection is trusted if it has staged the offsets of the producer's last
//! transaction in this raft group. Any other connection must repeat its request, which an abandoned one never does.
//!
//! This does not catch a late request that follows a successful one of the same transaction on its connection.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use tidelog_engine::seeded;
use tidelog_state::transactions::Transaction;
use tidelog_wire::ids::{GroupId, ProducerId};

use crate::mutex::Mutex;

/// Most producers, and most refused requests, that a connection remembers. Forgetting one costs another retry.
const KNOWN_MAX: usize = 1024;

/// The last transaction of a producer that a raft group has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastFinished {
    Never,
    Number(u64),
    /// The group may have forgotten one.
    Unknown,
}

/// What one connection has proven.
#[derive(Debug, Default)]
pub(crate) struct LateOffsets(Mutex<SeenRequests>);

#[derive(Debug, Default)]
struct SeenRequests {
    /// The number of the last transaction whose offsets it has staged.
    staged: BTreeMap<(ProducerId, GroupId), u64>,
    /// Hashes of the refused requests with their transactions, oldest first.
    refused: VecDeque<u64>,
}

impl LateOffsets {
    /// Whether a `request` with offsets for `group` belongs to the `open` transaction. If not, it does once it is repeated.
    pub(crate) fn admits(
        &self,
        group: GroupId,
        request: impl Hash,
        open: &Transaction,
        finished: LastFinished,
    ) -> bool {
        if seeded!(AcceptLateOffsets) {
            return true;
        }

        let mut known = self.0.lock();
        let staged = known.staged.get(&(open.producer.id, group)).copied();
        let has_staged = |number| finished == LastFinished::Number(number) || number == open.number;
        if finished == LastFinished::Never || staged.is_some_and(has_staged) {
            return true;
        }

        let mut hasher = DefaultHasher::new();
        (open.producer.id, open.number, request).hash(&mut hasher);
        let is_repeated = known.refused.contains(&hasher.finish());
        if !is_repeated {
            if known.refused.len() >= KNOWN_MAX {
                known.refused.pop_front();
            }
            known.refused.push_back(hasher.finish());
        }
        is_repeated
    }

    /// The connection has staged offsets of the `open` transaction in `group`.
    pub(crate) fn staged(&self, group: GroupId, open: &Transaction) {
        let key = (open.producer.id, group);
        let staged = &mut self.0.lock().staged;
        if staged.len() >= KNOWN_MAX && !staged.contains_key(&key) {
            staged.pop_first();
        }
        staged.insert(key, open.number);
    }
}
