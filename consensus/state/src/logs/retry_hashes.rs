//! The hash by which apply tells the retry of a batch from another batch with the same sequence numbers.
//!
//! If apply confirmed other records as a duplicate, these records would be acknowledged and lost. Sequence
//! numbers are no proof if the stored batch was copied from another cluster, was found by a recovery, or is
//! the first batch of a transaction after an abort. In these cases apply compares a hash.
//!
//! The hash of a plain (unencrypted) batch covers its records. That does not work for an encrypted batch:
//! each attempt has other bytes, and a plain hash would reveal short records. So the leader puts a keyed
//! checksum of the records at the end of the batch's encryption salt. Raft entries and segments then have
//! this checksum, and apply needs no key.
//!
//! If the first attempt was plain and its retry is encrypted, apply cannot compare them, and refuses the
//! retry. The leader still has the plain records, and asks [`LogReaders::plain_attempt`] whether they are a
//! retry.

use tidelog_engine::replica::{ProducerStamp, RecordedBatch, SequenceCheck};
use tidelog_engine::seeded;
use tidelog_wire::batch::{Batch, HEADER_BYTES, is_encrypted};
use tidelog_wire::ids::{GroupId, LogId};
use tidelog_wire::keys::{KeyId, Salt};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::command::Owner;
use crate::machine::LogReaders;
use crate::transactions::Transaction;

/// The hash of the records in a stored batch.
pub(super) fn records_hash(batch: &[u8]) -> u64 {
    hash(batch, 0)
}

/// Covers the records and the base of their times, so the same work done again differs. Leaves out the rest of the header,
/// in which a leader may have set the time.
pub(crate) fn records_checksum(batch: &Batch) -> u32 {
    u32::try_from(hash(batch.bytes(), batch.header().base_timestamp.cast_unsigned()) >> 32).unwrap_or(0)
}

fn hash(batch: &[u8], seed: u64) -> u64 {
    let body = batch.get(HEADER_BYTES..).unwrap_or_default();
    let keyed = body
        .get(size_of::<KeyId>() + size_of::<Salt>() - size_of::<u32>()..)
        .and_then(<[u8]>::first_chunk::<4>);
    let keyed = keyed.filter(|_| is_encrypted(batch) && !seeded!(RetryHashesCiphertext));
    xxh3_64_with_seed(keyed.map_or(body, <[u8; 4]>::as_slice), seed)
}

impl LogReaders {
    /// The copied or recovered batch that has the sequence numbers of `plain`, but another hash. Apply has refused `plain` for
    /// that, although only its times or its compression may differ.
    #[must_use]
    pub fn copy_with_other_hash(&self, log: LogId, owner: Owner, plain: &Batch) -> Option<RecordedBatch> {
        let stamp = ProducerStamp::of(plain)?;
        let producers = self.producers(log)?;
        let SequenceCheck::Duplicate(known) = producers.check(Some(owner), &stamp) else { return None };
        let is_same = producers.equals_salvaged(stamp.id, known.base_offset, plain)?;
        (!is_same).then_some(known)
    }

    /// The batch that apply would confirm as a duplicate of the `plain` one, because the log has the hash of the same records. A
    /// batch of a transaction also names that, and the group of the log.
    #[must_use]
    pub fn plain_attempt(
        &self,
        log: LogId,
        owner: Owner,
        plain: &Batch,
        transaction: Option<(GroupId, &Transaction)>,
    ) -> Option<RecordedBatch> {
        let stamp = ProducerStamp::of(plain)?;
        let producers = self.producers(log)?;
        let SequenceCheck::Duplicate(known) = producers.check(Some(owner), &stamp) else { return None };
        let is_salvaged_same = producers.equals_salvaged(stamp.id, known.base_offset, plain);
        let Some((group, transaction)) = transaction else { return is_salvaged_same?.then_some(known) };
        let first = self.reader(log)?.transactions(|all| all.open().get(&stamp.id).map(|open| open.first))?;

        // If the transaction is still open now, then `first` is its own.
        let checksum = self
            .transactions(group)?
            .read(|state| state.participant.part(transaction)?.logs.get(&log).copied())?;
        let is_same = first == known.base_offset && checksum == Some(records_checksum(plain));
        (is_same && is_salvaged_same != Some(false)).then_some(known)
    }
}
