//! A batch of an aborted transaction may arrive late, on a connection that its client has abandoned. The
//! batch must not join the next transaction. But with the old protocol (before KIP-890), both transactions
//! may have the same epoch, and no batch says to which transaction it belongs.
//!
//! The rule: a client that waits for an answer retries, and a request on an abandoned connection does not. So
//! if the producer has aborted a transaction in this log, the node refuses the batches of a connection until
//! the connection repeats a batch that was refused in this transaction.
//!
//! For example, batch 5 is delayed on connection A. The client aborts, and begins a new transaction on
//! connection B. The node refuses the first batch on both connections. Only B sends its batch again, so only
//! B is trusted.
//!
//! **Some clients never skip a sequence number**, and reuse the numbers of unanswered batches. For such a
//! client, the node saves the retry on one connection: the connection whose batch begins the transaction in
//! the log. If that batch is a late batch, the client's own first batch has the same number and other bytes.
//! The log refuses the client's batch, so the client cannot commit.
//!
//! **Late batches arrive in order.** If the first late batch does not fit the sequence, the next late batch
//! may fit, because the client has reused the numbers before it. So a connection must also repeat a batch
//! after any batch that was not acknowledged.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_engine::replica::{self, SequenceCheck};
use tidelog_engine::seeded;
use tidelog_engine::transactions::LogTransactions;
use tidelog_node::runtime::NodeHandle;
use tidelog_state::command::Owner;
use tidelog_state::transactions::{Permit, TransactionRefusal};
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{GroupId, LogId, ProducerId};
use tokio::sync::Notify;

/// Most logs that a connection remembers. Forgetting one costs another retry.
const KNOWN_MAX: usize = 16_384;
/// From this many on, a connection forgets what has been proven for its earlier producers.
const KNOWN_OF_EARLIER_MAX: usize = 256;
/// Half of all sequence numbers. They wrap around at twice this value.
const HALF: i32 = 1 << 30;

/// A producer, and the hash of a partition as requests name it. The node may not know that partition yet.
pub(crate) type Key = (ProducerId, u64);

/// What one connection has proven.
#[derive(Debug, Default)]
pub(crate) struct LateBatches {
    known: Mutex<BTreeMap<Key, StreamProof>>,
    settled: Notify,
}

/// The proof for the last transaction in which a connection had a batch of a producer for a log.
#[derive(Clone, Copy, Debug)]
struct StreamProof {
    epoch: i16,
    number: u64,
    proof: Proof,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Proof {
    /// The first batch had this sequence number, and needed no repetition. Its outcome is not known yet.
    Exempt(i32),
    /// The batch with this sequence number was not appended. The same one again is judged anew.
    Doubtful(i32),
    /// The batches from the first to the last of these sequence numbers were refused.
    Refused(i32, i32),
    Trusted,
}

/// What became of a batch that has passed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOutcome {
    Appended,
    Duplicate,
    Unacknowledged,
}

/// How a batch relates to the batches of its producer that a node has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SequenceFit {
    /// It is the next one, and the producer has no open transaction in the log.
    Begins,
    /// It is the next one in the open transaction, or repeats a batch of that.
    Continues,
    /// Neither, or the node does not know.
    Misfit,
}

impl SequenceFit {
    pub(crate) fn of(node: &NodeHandle, log: LogId, owner: Owner, stamp: &ProducerStamp, count: u32) -> Self {
        let ProducerStamp { id, epoch, first_sequence } = *stamp;
        let batch = replica::ProducerStamp { id, epoch, first_sequence, count };
        let first = |known: &LogTransactions| known.open().get(&id).map(|open| open.first);
        let open = node.reader(log).map(|reader| reader.transactions(first));
        match (node.readers().producers(log).map(|table| table.check(Some(owner), &batch)), open) {
            (Some(SequenceCheck::Append), Some(None)) => Self::Begins,
            (Some(SequenceCheck::Append), Some(Some(_))) => Self::Continues,
            (Some(SequenceCheck::Duplicate(stored)), Some(Some(first))) if stored.base_offset >= first => {
                Self::Continues
            }
            _ => Self::Misfit,
        }
    }
}

impl LateBatches {
    /// Checks the batch with this `sequence`. Must be called in the order of the requests. `fit` is asked for the first
    /// batch of the connection in a transaction, and `is_exempt` if that begins the transaction after an abort.
    pub(crate) fn check(
        &self,
        key: Key,
        permit: &Permit,
        sequence: i32,
        fit: impl FnOnce() -> SequenceFit,
        is_exempt: impl FnOnce() -> bool,
    ) -> Result<(), TransactionRefusal> {
        if seeded!(AcceptLateBatch) {
            return Ok(());
        }

        let producer = permit.transaction.producer;
        let number = permit.transaction.number;
        let mut known = self.known.lock();
        let last = known.remove(&key).filter(|last| last.epoch == producer.epoch);
        let last = last.filter(|last| last.proof != Proof::Doubtful(sequence));
        let refused = Proof::Refused(sequence, sequence);
        let proof = match last.map(|last| (last.proof, last.number == number)) {
            // The client may have stored the refused batches on another node, and go forward.
            Some((Proof::Refused(first, last), true)) if is_at_most(first, sequence) => {
                match is_at_most(sequence, last) {
                    true => Proof::Trusted,
                    false => Proof::Refused(first, sequence),
                }
            }
            Some((Proof::Trusted, true)) => Proof::Trusted,
            // A late batch may go back too, as the retry of one that was answered long ago.
            Some((_, true)) => refused,
            _ if permit.follows_abort => match fit() == SequenceFit::Begins && is_exempt() {
                true => Proof::Exempt(sequence),
                false => refused,
            },
            Some((proof, false)) if proof != Proof::Trusted => refused,
            _ if fit() == SequenceFit::Misfit => Proof::Doubtful(sequence),
            _ => Proof::Trusted,
        };
        debug_assert!(
            proof != Proof::Trusted
                || !permit.follows_abort
                || last.is_some_and(|last| last.number == number),
            "after an abort, a connection is not trusted with its first batch of a transaction"
        );

        remember(&mut known, key, StreamProof { epoch: producer.epoch, number, proof });
        if matches!(proof, Proof::Refused(..)) { Err(TransactionRefusal::FollowsAbort) } else { Ok(()) }
    }

    /// Notes a batch that was refused before the check, for whatever reason.
    pub(crate) fn unchecked(&self, key: Key, epoch: i16, sequence: i32) {
        // Without a number, so that the next transaction is a new one for this connection.
        let known = StreamProof { epoch, number: u64::MAX, proof: Proof::Doubtful(sequence) };
        insert(&mut self.known.lock(), key, known);
    }

    /// Notes the outcome of a batch that has passed the check.
    pub(crate) fn settle(&self, key: Key, sequence: i32, fate: BatchOutcome) {
        let mut all = self.known.lock();
        let Some(known) = all.get_mut(&key) else { return };
        if known.proof == Proof::Exempt(sequence) {
            known.proof =
                if fate == BatchOutcome::Appended { Proof::Trusted } else { Proof::Doubtful(sequence) };
            self.settled.notify_one();
        } else if known.proof == Proof::Trusted && fate == BatchOutcome::Unacknowledged {
            known.proof = Proof::Doubtful(sequence);
        }
    }

    /// Completes once the connection knows the outcome of its exempt batch, if it has one.
    pub(crate) async fn settled(&self, key: Key) {
        while self.known.lock().get(&key).is_some_and(|known| matches!(known.proof, Proof::Exempt(_))) {
            self.settled.notified().await;
        }
    }
}

/// Compares sequence numbers, which wrap around.
const fn is_at_most(sequence: i32, other: i32) -> bool {
    other.wrapping_sub(sequence) & HALF == 0
}

/// May visit all entries. So it is only for producers with a permit, which a client cannot invent.
fn remember(all: &mut BTreeMap<Key, StreamProof>, key: Key, known: StreamProof) {
    let (producer, _) = key;
    let is_of_producer = |(id, _): &Key| *id == producer;
    let neighbours = || all.range(..key).next_back().into_iter().chain(all.range(key..).next());
    if all.len() >= KNOWN_OF_EARLIER_MAX && !neighbours().any(|(key, _)| is_of_producer(key)) {
        // The entries of untrusted connections stay, because they keep late batches out.
        all.retain(|_, known| known.proof != Proof::Trusted);
    }
    insert(all, key, known);
}

fn insert(all: &mut BTreeMap<Key, StreamProof>, key: Key, known: StreamProof) {
    if all.len() >= KNOWN_MAX {
        all.pop_first();
    }
    all.insert(key, known);
}

/// The last transaction of each producer and log for which a connection of this node has needed no repetition.
#[derive(Debug, Default)]
pub(crate) struct Exemptions(Mutex<BTreeMap<(ProducerId, LogId), u64>>);

impl Exemptions {
    /// Whether no other connection has had a batch that begins this transaction in `log`. A new leader of its `group`
    /// knows that only once it has applied the entries of the last one.
    pub(crate) fn claim(&self, node: &NodeHandle, group: GroupId, log: LogId, permit: &Permit) -> bool {
        let id = permit.transaction.producer.id;
        let number = permit.transaction.number;
        let mut known = self.0.lock();
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        node.status(group).is_some_and(|status| status.serves)
            && known.insert((id, log), number) != Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a connection remembered 16,384 producers. With a new id for each transaction on 64 connections, a
    /// node grew by 150 MB.
    #[test]
    fn a_connection_forgets_earlier_producers_but_no_doubt_and_no_log_of_its_current_one() {
        let known = |proof| StreamProof { epoch: 0, number: 1, proof };
        let mut all = BTreeMap::new();
        let doubted = (ProducerId(0), 0);
        remember(&mut all, doubted, known(Proof::Refused(7, 7)));
        for producer in 1..20_000 {
            remember(&mut all, (ProducerId(producer), 0), known(Proof::Trusted));
            assert!(all.len() <= KNOWN_OF_EARLIER_MAX);
        }
        assert!(all.contains_key(&doubted));

        let current = ProducerId(20_000);
        for partition in 0..4_096 {
            remember(&mut all, (current, partition), known(Proof::Trusted));
        }
        assert_eq!(all.keys().filter(|(producer, _)| *producer == current).count(), 4_096);
    }
}
