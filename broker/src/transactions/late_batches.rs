//! Keeps the late batches of an aborted transaction out of the next one.
//!
//! With the old protocol, both transactions may have the same epoch, and no batch says to which one it belongs. But a
//! client that waits for an answer retries, and a request on an abandoned connection does not. So in a log with an abort, a
//! connection is refused until it has gone back to its first sequence number.
//!
//! **Some clients never skip a sequence number**, and use those of unanswered batches again. One connection of such a
//! client needs no repetition: the one with the batch that begins the transaction in the log. If that batch is a late one,
//! the client's own first batch has the same number and other records. Apply refuses that, so the client cannot commit.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "defects")]
use tidelog_consensus::defects::{Defect, plays};
use tidelog_consensus::entry::Permit;
use tidelog_consensus::outcome::TransactionRefusal;
use tidelog_consensus::runtime::NodeHandle;
use tidelog_engine::replica::{self, ProducerVerdict};
use tidelog_engine::transactions::LogTransactions;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{LogId, ProducerId};

/// Most logs that a connection remembers. Forgetting one costs another retry.
const KNOWN_MAX: usize = 16_384;
/// Half of all sequence numbers. They wrap around at twice this value.
const HALF: i32 = 1 << 30;

/// What one connection has proven, for the number of a transaction.
#[derive(Debug, Default)]
pub(crate) struct LateBatches(Mutex<BTreeMap<(ProducerId, LogId), (u64, Proof)>>);

#[derive(Clone, Copy, Debug)]
enum Proof {
    /// The first batch had this sequence number, and was refused.
    Refused(i32),
    Trusted,
}

impl LateBatches {
    /// Checks the batch with this `sequence`. Must be called in the order of the requests. `is_exempt` is asked for the
    /// first batch of the connection.
    pub(crate) fn check(
        &self,
        (log, permit): (LogId, &Permit),
        sequence: i32,
        is_exempt: impl FnOnce() -> bool,
    ) -> Result<(), TransactionRefusal> {
        if !permit.follows_abort {
            return Ok(());
        }
        #[cfg(feature = "defects")]
        if plays(Defect::AcceptLateBatch) {
            return Ok(());
        }
        let (key, number) = ((permit.transaction.producer.id, log), permit.transaction.number);
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let proof = match known.remove(&key).filter(|(of, _)| *of == number) {
            Some((_, Proof::Refused(first))) if first.wrapping_sub(sequence) & HALF == 0 => Proof::Trusted,
            Some((_, proof)) => proof,
            None if is_exempt() => Proof::Trusted,
            None => Proof::Refused(sequence),
        };
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        known.insert(key, (number, proof));
        if matches!(proof, Proof::Trusted) { Ok(()) } else { Err(TransactionRefusal::FollowsAbort) }
    }
}

/// The last transaction of each producer and log for which a connection of this node has needed no repetition.
#[derive(Debug, Default)]
pub(crate) struct Exemptions(Mutex<BTreeMap<(ProducerId, LogId), u64>>);

impl Exemptions {
    /// Whether the batch would begin its transaction in `log`, and no other connection has had such a batch.
    pub(crate) fn claim(
        &self,
        node: &NodeHandle,
        (log, permit): (LogId, &Permit),
        stamp: &ProducerStamp,
    ) -> bool {
        let ProducerStamp { id, epoch, first_sequence } = *stamp;
        let batch = replica::ProducerStamp { id, epoch, first_sequence, count: 1 };
        let has_none = |known: &LogTransactions| !known.open().contains_key(&id);
        let is_next = |table: replica::ProducerTable| table.check(&batch) == ProducerVerdict::Append;
        let begins = node.reader(log).is_some_and(|reader| reader.transactions(has_none))
            && node.readers().producers(log).is_some_and(is_next);
        let (mut known, number) =
            (self.0.lock().unwrap_or_else(PoisonError::into_inner), permit.transaction.number);
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        begins && known.insert((id, log), number) != Some(number)
    }
}
