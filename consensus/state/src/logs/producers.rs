//! The idempotent producers of one log: who owns them, and when the log may forget a producer.
//!
//! A log recognises a retry by the producer id and the sequence numbers of the batch, as in
//! [KIP-98](https://cwiki.apache.org/confluence/display/KAFKA/KIP-98+-+Exactly+Once+Delivery+and+Transactional+Messaging).
//! That fails if another client uses the same id, or if the log forgets a producer that still retries.
//!
//! **Each principal has its own producers.** A *principal* is the user or certificate that sends a batch.
//! Producer ids are easy to guess, and every reader sees them. So a batch is compared only with earlier
//! batches of the same principal, the [`Owner`] of the producer. The same id of another principal is another
//! producer, whichever principal writes first and with whatever epoch.
//!
//! **Some producers have no known owner:** producers from entries of release 0.1 (apply version 1), and
//! producers that a recovery has found in segments, which name no owner. A principal that continues such a
//! producer gets a copy of its state. The original stays, because the true owner may come later. A batch from
//! a segment may belong to another principal, so only a batch with the same records counts as its retry.
//!
//! **Batches that a mirror copies from another cluster also give producers without an owner.** The log uses
//! them only to recognise a retry. The other cluster may have taken later batches. So if a copied producer
//! skips sequence numbers, it counts as forgotten, and may continue at any sequence number.
//!
//! **An append evicts no owned producer that may retry.** Only the table of producers without an owner drops
//! its oldest producer when it is full.
//! 1. A log with more than [`TableSizes::producers_kept`] producers is *crowded*. Its leader notes the log
//!    end and waits. It then proposes to evict producers that have not appended since. No wall clock is
//!    involved.
//! 2. Until then the table grows. A principal may use three quarters of what the others leave of
//!    [`TableSizes::producers_max`]. Its further producers are refused.
//! 3. A batch of a finished transaction is never a duplicate. So a principal with many transactional
//!    producers replaces the oldest of them at once.
//!
//! Not here: sequences and epochs ([`ProducerTable`]), the limit of a raft group ([`GroupProducers`]), and
//! the wait ([`Expiries`](crate::logs::Expiries)).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use tidelog_engine::replica::{
    BATCHES_KEPT, BatchLocation, PRODUCERS_MAX, ProducerStamp, ProducerTable, RecordedBatch, SequenceCheck,
};
use tidelog_engine::seeded;
use tidelog_wire::batch::Batch;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Offset, ProducerId, TimestampMs};
use xxhash_rust::xxh3::xxh3_64;

use super::group_producers::GroupProducers;
use super::retry_hashes::records_hash;
use crate::cluster::JUMP;
use crate::command::Owner;
use crate::machine::table_sizes::{OWNED_PRODUCERS_MAX, TableSizes, share};
use crate::shared::SharedState;

/// The producers of one principal. Each is in the table for the kind of its last batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProducersOfOwner {
    plain: ProducerTable,
    transactional: ProducerTable,
}

impl ProducersOfOwner {
    const fn tables(&self) -> [&ProducerTable; 2] {
        [&self.plain, &self.transactional]
    }

    fn table_of(&self, id: ProducerId) -> Option<&ProducerTable> {
        self.tables().into_iter().find(|table| table.contains(id))
    }

    fn count(&self) -> usize {
        self.plain.len() + self.transactional.len()
    }
}

/// The producers of one log that have an owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnedProducers {
    /// Only owners with a producer.
    owners: BTreeMap<Owner, ProducersOfOwner>,
    /// The sum over all owners.
    count: usize,
    /// For each producer, its last batches that a recovery has found in frames, or a mirror has copied: the hash of the
    /// records or the [`fingerprint`], by base offset.
    salvaged: Arc<BTreeMap<ProducerId, BTreeMap<Offset, u64>>>,
}

impl OwnedProducers {
    /// The number of producers of all owners.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 && self.salvaged.is_empty()
    }

    /// Notes the records of a `batch` that a recovery has found in a frame.
    pub(crate) fn note_salvaged(&mut self, id: ProducerId, base: Offset, batch: &[u8]) {
        self.note_hash(id, base, records_hash(batch));
    }

    fn note_hash(&mut self, id: ProducerId, base: Offset, hash: u64) {
        let hashes = Arc::make_mut(&mut self.salvaged).entry(id).or_default();
        hashes.insert(base, hash);
        if hashes.len() > BATCHES_KEPT {
            hashes.pop_first();
        }
    }

    /// Adds the later batches that a recovery has `found` in frames. Frames name no owner.
    pub(crate) fn catch_up(&mut self, found: &ProducerTable) {
        for table in self.owners.values_mut().flat_map(|own| [&mut own.plain, &mut own.transactional]) {
            let ids: Vec<ProducerId> = table.last_batches().map(|(id, ..)| id).collect();
            for id in ids {
                table.catch_up(id, found);
            }
        }

        let has_owner = |id| self.owners.values().any(|own| own.table_of(id).is_some());
        Arc::make_mut(&mut self.salvaged).retain(|id, _| found.contains(*id) || has_owner(*id));
    }
}

/// All producers of one log. A clone is cheap.
#[derive(Clone, Debug, Default)]
pub struct Producers {
    /// Those without a known owner. It also has the highest id that any table has forgotten.
    pub(crate) unowned: ProducerTable,
    pub(crate) owned: OwnedProducers,
    /// A producer without a batch from this offset on may have continued at the source of a mirror. The marks of the log store it.
    pub(crate) copied_to: Offset,
}

impl Producers {
    /// Decides about a batch of `owner`, without a change.
    #[must_use]
    pub fn check(&self, owner: Option<Owner>, stamp: &ProducerStamp) -> SequenceCheck {
        let own = owner.and_then(|owner| self.owned.owners.get(&owner)?.table_of(stamp.id));
        let table = own.unwrap_or(&self.unowned);
        let verdict = table.check(stamp);
        let SequenceCheck::OutOfOrder { expected } = verdict else { return verdict };
        // Sequences wrap at 2^31, so half of them count as later ones.
        let is_later = stamp.first_sequence.wrapping_sub(expected) & (1 << 30) == 0;
        let is_copied = table.last_offset(stamp.id).is_some_and(|last| last < self.copied_to);
        if is_later && is_copied { SequenceCheck::Unknown } else { verdict }
    }

    /// Records the producer of a batch that a mirror has copied. A new producer replaces the oldest producers
    /// without an owner, so that the log has at most `kept` of them.
    pub(crate) fn record_copy(&mut self, batch: &Batch, stored: BatchLocation, kept: usize) {
        let header = batch.header();
        let id = ProducerId(header.producer_id);
        let epoch = header.producer_epoch;
        let first_sequence = header.base_sequence;

        // No transaction continues on another cluster.
        if id < ProducerId::ZERO || epoch < 0 || first_sequence < 0 || header.is_transactional() {
            return;
        }

        // If the mirror copies back to the original cluster, the log has older batches of the same producer.
        // They would hide this batch.
        while let Some(owner) =
            self.owned.owners.iter().find_map(|(owner, own)| own.table_of(id).map(|_| *owner))
        {
            self.forget(Some(owner), id);
        }

        while self.unowned.len() >= kept
            && !self.unowned.contains(id)
            && let Some(oldest) = self.unowned.most_silent(|_| false)
        {
            self.forget(None, oldest);
        }

        let count = header.last_offset_delta.unsigned_abs() + 1;
        self.unowned.add(&ProducerStamp { id, epoch, first_sequence, count }, stored);
        let hash = match is_of_kafka(id) {
            _ if batch.count() < count => hash_after_compaction(id, batch),
            true => fingerprint(batch),
            false => records_hash(batch.bytes()),
        };
        self.owned.note_hash(id, stored.base_offset, hash);
    }

    /// Each producer id with the epoch of its last batch and that batch, by id.
    pub fn last_batches(&self) -> impl Iterator<Item = (ProducerId, i16, RecordedBatch)> {
        let mut all: Vec<_> = self.tables().flat_map(ProducerTable::last_batches).collect();
        all.sort_by_key(|(id, _, last)| (*id, Reverse(last.last_offset)));
        all.dedup_by_key(|(id, ..)| *id);
        all.into_iter()
    }

    fn tables(&self) -> impl Iterator<Item = &ProducerTable> {
        once(&self.unowned).chain(self.owned.owners.values().flat_map(ProducersOfOwner::tables))
    }

    /// Whether any principal has a producer with this id.
    pub(super) fn has_owner(&self, id: ProducerId) -> bool {
        self.owned.owners.values().any(|own| own.table_of(id).is_some())
    }

    /// Whether the last batch of this producer of `owner` was transactional. Then its next one replaces no producer.
    pub(super) fn is_transactional(&self, owner: Owner, id: ProducerId) -> bool {
        self.owned.owners.get(&owner).is_some_and(|own| own.transactional.contains(id))
    }

    /// Whether a producer that is unknown for its owner may have written here: the log has forgotten it or has only
    /// copies of it, or its client has had other credentials.
    pub(super) fn may_have_written(&self, id: ProducerId) -> bool {
        self.unowned.may_have_forgotten(id) || self.unowned.contains(id) || self.has_owner(id)
    }

    pub(super) fn count_of(&self, owner: Owner) -> usize {
        self.owned.owners.get(&owner).map_or(0, ProducersOfOwner::count)
    }

    /// The number of producers of each owner.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Owner, usize)> {
        self.owned.owners.iter().map(|(owner, own)| (*owner, own.count()))
    }

    /// Whether the batch at `base` has the records of `batch`. `None` unless it is a copy or comes from a recovery.
    pub(super) fn equals_salvaged(&self, id: ProducerId, base: Offset, batch: &Batch) -> Option<bool> {
        let hash = self.owned.salvaged.get(&id)?.get(&base)?;
        let is_same = [records_hash(batch.bytes()), hash_after_compaction(id, batch)].contains(hash);
        Some(is_same || is_of_kafka(id) && is_retry(*hash, fingerprint(batch)))
    }

    /// `None` if `owner` has or can get this producer, also after `pending` other batches of any principal. Otherwise the
    /// number of its producers in this log or in the `group`, whichever is full.
    pub(super) fn at_share(
        &self,
        group: &GroupProducers,
        owner: Owner,
        id: ProducerId,
        pending: usize,
    ) -> Option<usize> {
        let own = self.owned.owners.get(&owner);
        if own.is_some_and(|own| own.table_of(id).is_some()) {
            return None;
        }

        let count = own.map_or(0, ProducersOfOwner::count);
        let is_full = count + pending >= share(TableSizes::current().producers_max, self.owned.count - count);
        if is_full { Some(count) } else { group.at_share(owner, pending) }
    }

    /// Whether a batch without an owner may evict a producer, after `pending` others.
    pub(super) fn may_evict_unowned(&self, pending: usize) -> bool {
        self.unowned.len().saturating_add(pending) >= PRODUCERS_MAX
    }

    /// Records a batch that was appended. Evicts no producer whose transaction `is_open`.
    pub(super) fn record(
        &mut self,
        owner: Option<Owner>,
        is_transactional: bool,
        stamp: &ProducerStamp,
        stored: BatchLocation,
        is_open: impl Fn(ProducerId) -> bool,
    ) {
        let Some(owner) = owner else { return self.unowned.record_keeping(stamp, stored, is_open) };
        let ProducersOfOwner { plain, transactional } = self.owned.owners.entry(owner).or_default();
        let (table, other) = if is_transactional { (transactional, plain) } else { (plain, transactional) };
        if table.contains(stamp.id) {
            return table.add(stamp, stored);
        }

        let replaces = is_transactional || seeded!(EvictActiveProducer);
        let is_full = replaces && table.len() >= TableSizes::current().producers_kept;
        let replaced = is_full.then(|| table.most_silent(is_open)).flatten();
        table.catch_up(stamp.id, if other.contains(stamp.id) { &*other } else { &self.unowned });
        table.add(stamp, stored);
        self.owned.count += usize::from(!other.remove(stamp.id));
        if let Some(replaced) = replaced {
            debug_assert!(
                self.is_transactional(owner, replaced),
                "an append evicts no producer that may retry"
            );
            self.forget(Some(owner), replaced);
        }
    }

    /// Append time of the last batch of the producer that has been silent longest.
    pub(super) fn oldest(&self) -> Option<TimestampMs> {
        self.tables().filter_map(ProducerTable::oldest).min()
    }

    /// Removes the producers whose last batch was appended before `before`, unless their transaction `is_open`.
    pub(super) fn expire(&mut self, before: TimestampMs, is_open: impl Fn(ProducerId) -> bool) {
        for (owner, producers) in self.by_owner() {
            let is_expired = |(id, _, last): &LastBatch| last.append_time < before && !is_open(*id);
            for (id, ..) in producers.into_iter().filter(is_expired) {
                self.forget(owner, id);
            }
        }
        self.assert_consistent();
    }

    /// Whether the log should evict idle producers, because it has more than `kept`.
    pub(crate) fn is_crowded(&self, kept: usize) -> bool {
        self.owned.count > 0 && self.owned.count + self.unowned.len() > kept
    }

    /// Evicts producers without a batch from `below` on, until the log is not crowded. The principal with the most
    /// producers loses its oldest one, and each principal keeps an equal part.
    pub(super) fn evict(&mut self, below: Offset, kept: usize, is_open: impl Fn(ProducerId) -> bool) {
        let owners = self.by_owner();
        let part = kept.checked_div(owners.len()).unwrap_or(0);
        let mut idle = Vec::new();
        for (owner, mut producers) in owners {
            let left = (part..producers.len()).rev();
            producers.retain(|(id, _, last)| last.last_offset < below && !is_open(*id));
            producers.sort_by_key(|(_, _, last)| last.last_offset);
            idle.extend(left.zip(producers).map(|(left, (id, ..))| (left, owner, id)));
        }

        idle.sort_unstable();
        while self.is_crowded(kept)
            && let Some((_, owner, id)) = idle.pop()
        {
            self.forget(owner, id);
        }
        self.assert_consistent();
    }

    /// Checks the count of the owned producers, in builds with debug assertions.
    fn assert_consistent(&self) {
        debug_assert_eq!(
            self.counts().map(|(_, count)| count).sum::<usize>(),
            self.owned.count,
            "each producer with an owner is counted once"
        );
    }

    /// The producers of each owner that has any.
    fn by_owner(&self) -> Vec<(Option<Owner>, Vec<LastBatch>)> {
        let unowned = (!self.unowned.is_empty()).then(|| (None, self.unowned.last_batches().collect()));
        let owned = self.owned.owners.iter().map(|(owner, own)| {
            (Some(*owner), own.tables().into_iter().flat_map(ProducerTable::last_batches).collect())
        });
        owned.chain(unowned).collect()
    }

    /// Removes a producer. A producer without an owner and with the same id goes too, because its older state
    /// would take the place of the removed state.
    fn forget(&mut self, owner: Option<Owner>, id: ProducerId) {
        self.unowned.forget(id);
        if let Some(owner) = owner
            && let Some(own) = self.owned.owners.get_mut(&owner)
        {
            self.owned.count -= usize::from(own.plain.remove(id) || own.transactional.remove(id));
            if own.count() == 0 {
                self.owned.owners.remove(&owner);
            }
        }
        if self.owned.salvaged.contains_key(&id) && !self.has_owner(id) {
            Arc::make_mut(&mut self.owned.salvaged).remove(&id);
        }
    }
}

/// Kafka counts its ids from 0. No tidelog mints one so low.
fn is_of_kafka(id: ProducerId) -> bool {
    id.get() < i64::from(JUMP)
}

/// The bits of a [`fingerprint`] with the codec, and those with the time of the first record. The others are a hash of the records.
const CODEC_BITS: u64 = 0b111;
const TIME_BITS: u64 = 0xffff_fff8;

/// Identifies a batch that a Kafka broker may have compressed anew.
fn fingerprint(batch: &Batch) -> u64 {
    let time = (batch.header().base_timestamp.cast_unsigned() << 3) & TIME_BITS;
    (records_hash(batch.bytes()) << 32) | time | u64::from(batch.codec().number())
}

/// Identifies a batch of which the source's compaction has removed some records. tidelog keeps the time of its first
/// record. Kafka does not, so only the sequence numbers count, as they do there.
fn hash_after_compaction(id: ProducerId, batch: &Batch) -> u64 {
    let time = if is_of_kafka(id) { 0 } else { batch.header().base_timestamp };
    !xxh3_64(&time.to_le_bytes())
}

/// Whether two fingerprints have the same records, or the same time in different codecs.
const fn is_retry(stored: u64, sent: u64) -> bool {
    let differing = stored ^ sent;
    differing >> 32 == 0 || differing & CODEC_BITS != 0 && differing & TIME_BITS == 0
}

/// A producer with its epoch and its last batch.
type LastBatch = (ProducerId, i16, RecordedBatch);

impl Field for ProducersOfOwner {
    fn write(&self, out: &mut FieldWriter) {
        self.plain.write_list(out, OWNED_PRODUCERS_MAX);
        self.transactional.write_list(out, OWNED_PRODUCERS_MAX);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let plain = ProducerTable::read_list(from, field, OWNED_PRODUCERS_MAX)?;
        let transactional = ProducerTable::read_list(from, field, OWNED_PRODUCERS_MAX)?;
        if plain.last_batches().any(|(id, ..)| transactional.contains(id)) {
            return Err(MalformedField { field, problem: "a producer that is both plain and transactional" });
        }
        Ok(Self { plain, transactional })
    }
}

impl Field for OwnedProducers {
    fn write(&self, out: &mut FieldWriter) {
        out.map(&self.owners, OWNED_PRODUCERS_MAX).map(&self.salvaged, OWNED_PRODUCERS_MAX + PRODUCERS_MAX);
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let owners: BTreeMap<Owner, ProducersOfOwner> = from.map(field, OWNED_PRODUCERS_MAX)?;
        let salvaged = Arc::new(from.map(field, OWNED_PRODUCERS_MAX + PRODUCERS_MAX)?);
        Ok(Self { count: owners.values().map(ProducersOfOwner::count).sum(), owners, salvaged })
    }
}

/// The producers of one log.
pub(crate) type SharedProducers = SharedState<Producers>;
