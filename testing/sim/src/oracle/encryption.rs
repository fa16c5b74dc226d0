//! **Encryption hides records, and loses none** (docs/design/encryption.md).
//!
//! The other checkers compare what clients send and get. So this one decrypts each batch that the simulation takes
//! from an entry, a segment or the archive. It never decrypts a response: a client that gets ciphertext is a violation.
//! Chains and sealed segments are still compared as they are stored.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_engine::encryption::ChannelKeys;
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_wire::batch::{AnyBatch, BatchLimits, CHAIN_FROM, StoredBatch, is_encrypted};
use tidelog_wire::ids::{Generation, LogId};
use tidelog_wire::keys::{KeyId, Salt, WrappedKey};
use xxhash_rust::xxh3::xxh3_64;

use super::{Result, Violation, holds};
use crate::keys::{MASTERS_MAX, Marker, master_keys};

pub(crate) const HIDDEN: &str = "no file or object has a plain record from after `enable`";
pub(crate) const DURABLE: &str = "a key file is durable before its key is used";
pub(crate) const ARCHIVED: &str = "the archive has a key before its segments";
pub(crate) const REFUSED: &str = "a start without the master key fails, and changes nothing";
pub(crate) const FRESH: &str = "a rotation ends the use of the earlier keys";
pub(crate) const KEPT: &str = "a rotation keeps the earlier keys";
const SALTS: &str = "no key and salt cover two plaintexts";
const READABLE: &str = "a stored batch decrypts with a key of its channel";

/// Whether a channel exists, and its deletion has not begun. Only such a channel takes part in a rotation.
pub(crate) fn is_live(catalogue: &Catalogue, generation: Generation) -> bool {
    catalogue.channel_of(generation).is_some_and(Channel::is_live)
}

/// The keys and salts that batches have used.
#[derive(Debug, Default)]
pub(crate) struct Encryption {
    /// What clients put into new records. `None` in a run without encryption.
    pub(crate) marker: Option<Marker>,
    keys: BTreeMap<(Generation, KeyId), ChannelKeys>,
    /// The hash of each ciphertext. With equal keys and salts, it is equal only for equal plaintexts.
    salts: BTreeMap<(KeyId, Salt), u64>,
}

impl Encryption {
    /// A batch uses this key.
    pub(crate) fn uses(&mut self, generation: Generation, key: WrappedKey) -> Result<()> {
        let opened = master_keys(0..MASTERS_MAX).open_all(&[key]);
        let opened = opened.map_err(|error| Violation::of(READABLE, error.to_string()))?;
        self.keys.insert((generation, key.id), opened);
        Ok(())
    }

    /// The keys that batches have used so far.
    pub(crate) fn used(&self) -> BTreeSet<(Generation, KeyId)> {
        self.keys.keys().copied().collect()
    }

    /// Records the salt of a batch. Returns whether it is a new one.
    pub(crate) fn salted(&mut self, log: LogId, batch: &StoredBatch) -> Result<bool> {
        let Some(pair) = batch.key_id().zip(batch.salt()) else { return Ok(false) };
        let hash = xxh3_64(batch.bytes().get(CHAIN_FROM..).unwrap_or_default());
        let first = self.salts.get(&pair).copied();
        holds(SALTS, first.is_none_or(|first| first == hash), || {
            format!("log {log}: the batch at {:?} has the key and salt of another one", batch.base_offset())
        })?;
        Ok(self.salts.insert(pair, hash).is_none())
    }

    /// The batch that a client must get for a stored one.
    pub(crate) fn decrypt(&mut self, log: LogId, batch: StoredBatch) -> Result<AnyBatch> {
        self.salted(log, &batch)?;
        let keys = batch.key_id().and_then(|id| self.keys.get(&(log.generation, id)));
        let plain = keys.cloned().unwrap_or_default().decrypt(batch);
        plain.map_err(|error| Violation::of(READABLE, format!("log {log}: {error}")))
    }

    /// The same for the bytes of one batch.
    pub(crate) fn decrypt_bytes(&mut self, log: LogId, batch: &Bytes) -> Result<Bytes> {
        if !is_encrypted(batch) {
            return Ok(batch.clone());
        }

        let stored = StoredBatch::parse(batch.clone(), BatchLimits::CAP)
            .map_err(|error| Violation::of(READABLE, format!("log {log}: {error}")))?;
        Ok(self.decrypt(log, stored)?.bytes().clone())
    }

    /// The same for the result of a read.
    pub(crate) fn decrypt_all(&mut self, log: LogId, batches: &[Bytes]) -> Result<Vec<Bytes>> {
        batches.iter().map(|batch| self.decrypt_bytes(log, batch)).collect()
    }
}
