//! Keeps the late batches of an aborted transaction out of the next one.
//!
//! With the old protocol, both transactions may have the same epoch, and no batch says to which one it belongs. But a
//! client that waits for an answer retries, and a request on an abandoned connection does not. So in a log with an abort, a
//! connection is refused until it has gone back to its first sequence number.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "defects")]
use tidelog_consensus::defects::{Defect, plays};
use tidelog_consensus::entry::Permit;
use tidelog_consensus::outcome::TransactionRefusal;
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
    Retried,
}

impl LateBatches {
    /// Checks the batch with this `sequence`. Must be called in the order of the requests.
    pub(crate) fn check(&self, log: LogId, permit: &Permit, sequence: i32) -> Result<(), TransactionRefusal> {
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
            Some((_, Proof::Refused(first))) if first.wrapping_sub(sequence) & HALF == 0 => Proof::Retried,
            Some((_, proof)) => proof,
            None => Proof::Refused(sequence),
        };
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        known.insert(key, (number, proof));
        if matches!(proof, Proof::Retried) { Ok(()) } else { Err(TransactionRefusal::FollowsAbort) }
    }
}
