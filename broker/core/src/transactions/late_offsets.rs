//! The offsets of a finished transaction may arrive late, and must not join the next transaction. They would
//! move the consumer group back, or past the input of an aborted transaction. But with the old protocol
//! (before KIP-890), a `TxnOffsetCommit` does not say to which transaction it belongs.
//!
//! Once a client has abandoned a request, it sends its later offsets on a new connection. So the node trusts
//! a connection that has *staged* (stored, but not yet committed) offsets of the producer's open or last
//! transaction in this raft group. It also trusts every connection if this raft group has never finished a
//! transaction of the producer. The node refuses the request of any other connection once. A live client
//! repeats the request, and an abandoned connection never does.
//!
//! This rule does not catch a late request that follows a successful request of the same transaction on its
//! connection.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use parking_lot::Mutex;
use tidelog_engine::seeded;
use tidelog_state::transactions::Transaction;
use tidelog_wire::ids::{GroupId, ProducerId};

/// Most producers, and most refused requests, that a connection remembers. Forgetting one costs another retry.
const KNOWN_MAX: usize = 1024;

/// The last transaction of a producer that a raft group has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastTransaction {
    Never,
    Number(u64),
    /// The raft group may have forgotten one.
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
        finished: LastTransaction,
    ) -> bool {
        if seeded!(AcceptLateOffsets) {
            return true;
        }

        let mut known = self.0.lock();
        let staged = known.staged.get(&(open.producer.id, group)).copied();
        let has_staged = |number| finished == LastTransaction::Number(number) || number == open.number;
        if finished == LastTransaction::Never || staged.is_some_and(has_staged) {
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
