//! Idempotency keys: a log appends the batch of a repeated request only once.
//!
//! An HTTP client that gets no answer sends its request again. It has no producer id and no sequence numbers,
//! so it names the request by a key.
//!
//! 1. The first entry with a key binds the key to the hash of its request. It also stores the number of
//!    partitions, so that a retry sends each record to the same partition, even if the channel has grown.
//! 2. The entry that appends the batch also stores its offsets with the key. So no replica ever has the batch
//!    without the key.
//! 3. A later entry with the key gets these offsets, or a refusal if its request differs.
//! 4. Only [`Command::ExpireKeys`](crate::command::Command::ExpireKeys) removes keys of an open log, or a
//!    recovery that has lost their records. A full table evicts nothing. Instead, each *principal* (user or
//!    certificate) may use three quarters of the places that the others leave, and its further keys are
//!    refused.
//!
//! A key belongs to one principal and one log. It is deleted with that log, and moves with the log to another
//! raft group (a *split*). The age of a key is the raft index of its last entry. That stays valid after a
//! split, because the new raft group continues the raft indexes.
//!
//! Not here: when keys expire ([`Expiries`](crate::logs::Expiries)), and requests for several logs
//! (`tidelog-broker`).

use std::collections::BTreeMap;

use rpds::RedBlackTreeMapSync as PersistentMap;
use tidelog_engine::replica::EntryId;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Chain, LogId, Offset, RaftIndex, TimestampMs};
use tidelog_wire::lengths::wide;

use super::appends::Append;
use crate::command::Owner;
use crate::machine::data::DataMachine;
use crate::machine::error::ApplyError;
use crate::machine::table_sizes::{TableSizes, share};
use crate::outcome::{Outcome, Refusal};

/// An idempotency key, with the log and the principal to which it belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ScopedKey {
    log: LogId,
    owner: Owner,
    id: [u8; 16],
}

/// What a log knows of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeyBinding {
    content: u64,
    partitions: u32,
    /// The last entry of its request.
    used: RaftIndex,
    /// `None` while the key is only reserved.
    stored: Option<StoredOffsets>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StoredOffsets {
    base_offset: Offset,
    last_offset: Offset,
    chain: Chain,
    append_time: TimestampMs,
}

encode_struct! {
    ScopedKey { log, owner, id }
    KeyBinding { content, partitions, used, stored }
    StoredOffsets { base_offset, last_offset, chain, append_time }
}

/// The keys of all logs of a raft group. A clone copies none of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IdempotencyKeys {
    all: PersistentMap<ScopedKey, KeyBinding>,
    /// The number of keys of each owner that has any.
    counts: BTreeMap<Owner, usize>,
}

impl IdempotencyKeys {
    /// The number of keys.
    pub(crate) fn count(&self) -> usize {
        self.all.size()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Removes the keys of all logs for which `kept` is false.
    pub(crate) fn retain(&mut self, kept: impl Fn(LogId) -> bool) {
        self.remove(&|name, _| !kept(name.log));
    }

    /// Removes the keys that no entry after `last` has used.
    pub(crate) fn expire(&mut self, last: RaftIndex) {
        self.remove(&|_, known| known.used <= last);
    }

    /// Removes the keys whose records are beyond the `ends` of their logs, so that a repetition stores them again.
    pub(crate) fn continue_after_loss(&mut self, ends: &BTreeMap<LogId, Offset>) {
        self.remove(&|name, known| {
            known.stored.zip(ends.get(&name.log)).is_some_and(|(stored, end)| stored.last_offset >= *end)
        });
    }

    fn remove(&mut self, is_removed: &dyn Fn(&ScopedKey, &KeyBinding) -> bool) {
        let removed = self.all.iter().filter(|(name, known)| is_removed(name, known));
        let names: Vec<ScopedKey> = removed.map(|(name, _)| *name).collect();
        for name in names {
            self.all.remove_mut(&name);
            self.counts.entry(name.owner).and_modify(|count| *count -= 1);
        }
        self.counts.retain(|_, count| *count > 0);
        debug_assert_eq!(
            self.counts.values().sum::<usize>(),
            self.all.size(),
            "each key counts for one owner"
        );
    }

    /// What the table should know of `key` after the entry `used`. Changes nothing.
    fn check(&self, name: &ScopedKey, key: IdempotencyKey, used: RaftIndex) -> Result<KeyBinding, Refusal> {
        let own = self.counts.get(&name.owner).copied().unwrap_or(0);
        match self.all.get(name) {
            Some(known) if known.content == key.content => Ok(KeyBinding { used, ..*known }),
            Some(known) => Err(Refusal::KeyReused { content: known.content }),
            None if own >= share(TableSizes::current().keys_max, self.all.size() - own) => {
                Err(Refusal::TooManyKeys { kept: wide(own) })
            }
            None => Ok(KeyBinding { content: key.content, partitions: key.partitions, used, stored: None }),
        }
    }

    fn insert(&mut self, name: ScopedKey, known: KeyBinding) {
        debug_assert!(
            self.all.get(&name).is_none_or(|old| old.content == known.content),
            "a key stays bound to its first request"
        );
        debug_assert!(
            self.all.get(&name).and_then(|old| old.stored).is_none_or(|old| known.stored == Some(old)),
            "the batch of a key is stored once"
        );

        let before = self.all.size();
        self.all.insert_mut(name, known);
        *self.counts.entry(name.owner).or_default() += self.all.size() - before;
    }
}

impl Field for IdempotencyKeys {
    fn write(&self, out: &mut FieldWriter) {
        out.each(self.all.iter(), TableSizes::REAL.keys_max, |out, (name, known)| {
            out.put(name).put(known);
        });
    }

    fn read(from: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let mut keys = Self::default();
        for (name, known) in from.map(field, TableSizes::REAL.keys_max)? {
            keys.insert(name, known);
        }
        Ok(keys)
    }
}

impl DataMachine {
    pub(crate) fn reserve_key(
        &mut self,
        at: EntryId,
        log: LogId,
        owner: Owner,
        key: IdempotencyKey,
    ) -> Outcome {
        if !self.is_open(log) {
            return self.not_open(log);
        }

        let name = ScopedKey { log, owner, id: key.id };
        self.keys.check(&name, key, at.index).map_or_else(Outcome::Refused, |known| {
            self.keys.insert(name, known);
            Outcome::KeyReserved { partitions: known.partitions }
        })
    }

    /// Appends a batch, unless the log has one for this key, or ends elsewhere than at `expected_end`.
    ///
    /// # Errors
    /// This replica cannot write. The entry was not applied, and the key is as it was.
    pub(crate) fn append_once(
        &mut self,
        log: LogId,
        owner: Owner,
        key: IdempotencyKey,
        expected_end: Option<Offset>,
        append: Append,
    ) -> Result<Outcome, ApplyError> {
        if !self.is_open(log) {
            return Ok(self.not_open(log));
        }

        let name = ScopedKey { log, owner, id: key.id };
        let known = match self.keys.check(&name, key, append.at.index) {
            Ok(known) if known.partitions == key.partitions => known,
            Ok(KeyBinding { partitions, .. }) => {
                return Ok(Outcome::Refused(Refusal::OtherPartitions { partitions }));
            }
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };

        let outcome = match known.stored {
            Some(StoredOffsets { base_offset, last_offset, chain, append_time }) => {
                Outcome::Appended { base_offset, last_offset, chain, append_time, duplicate: true }
            }
            None => self.append(log, None, expected_end, append)?,
        };

        if let Outcome::Appended { base_offset, last_offset, chain, append_time, .. } = outcome {
            let stored = Some(StoredOffsets { base_offset, last_offset, chain, append_time });
            self.keys.insert(name, KeyBinding { stored, ..known });
        }
        Ok(outcome)
    }
}
