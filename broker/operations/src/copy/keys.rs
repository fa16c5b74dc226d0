//! Copies batches into a cluster that encrypts, although the command has no master key.
//!
//! Each channel has keys of its own, which are stored only *wrapped*: encrypted with a master key of the nodes.
//! The command only passes wrapped channel keys on, and the nodes unwrap them.
//!
//! - An **encrypted** batch keeps its bytes and its *chain*, the running hash of the log's history. The channel
//!   first adopts the keys of its source, but only after the chain has shown that the log is a copy. Otherwise
//!   an unrelated channel of the same name could keep the keys of a deleted channel, whose records should be
//!   unreadable for good.
//! - The leader encrypts a **plain** batch. With the chain of the source, a thief of the disk could test
//!   guesses of the records. So from this batch on, the log stores a keyed hash of that chain. The keyed hash
//!   still proves that records are equal, whichever key has encrypted them, and also after their compaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tidelog_engine::encryption::KeyError;
use tidelog_messages::protocol::{CopyKeysRequest, Request, RequestError, typed};
use tidelog_wire::batch::key_id;
use tidelog_wire::ids::{Chain, Generation};
use tidelog_wire::keys::{KeyId, MasterKeyId, WrappedKey};

use super::changes::repeated;
use super::{Step, Target, chain_text};
use crate::client::AdminClient;
use crate::error::{OperationError, Result};

/// Keys that one request gives to a channel.
const KEYS_PER_REQUEST: usize = 64;

/// The keys of a source channel, for a cluster that encrypts.
#[derive(Debug)]
pub(crate) struct SourceKeys {
    /// Only those under a master key that the nodes have.
    wrapped: Vec<WrappedKey>,
    are_adopted: AtomicBool,
}

impl SourceKeys {
    /// Checks that the master keys `given` open each of the `wrapped` keys. `None` stands for a cluster that does not encrypt.
    pub(crate) fn new(
        wrapped: &[WrappedKey],
        given: Option<&BTreeSet<MasterKeyId>>,
    ) -> Result<Option<Arc<Self>>> {
        let is_given = |key: &&WrappedKey| given.is_some_and(|given| given.contains(&key.master));
        let usable: Vec<_> = wrapped.iter().filter(is_given).copied().collect();
        let needed = needed_masters(wrapped, &usable);
        match given {
            None if needed.is_empty() => Ok(None),
            None => {
                let needed: Vec<_> = needed.iter().map(ToString::to_string).collect();
                Err(OperationError::NotEncrypting { needed: needed.join(", ") })
            }
            Some(_) if needed.is_empty() => {
                Ok(Some(Arc::new(Self { wrapped: usable, are_adopted: false.into() })))
            }
            Some(given) => {
                Err(KeyError::MasterKeyMissing { needed, given: given.iter().copied().collect() }.into())
            }
        }
    }

    /// Gives the keys to a channel, once. It gets all of them, because its queues may need one that no batch names.
    pub(crate) async fn give_all(&self, client: &AdminClient, generation: Generation) -> Result<()> {
        if !self.are_adopted.load(Ordering::Acquire) {
            for keys in self.wrapped.chunks(KEYS_PER_REQUEST) {
                let request = Request::CopyKeys(CopyKeysRequest::Adopt { generation, keys: keys.to_vec() });
                repeated(client, || client.change(request.clone())).await?;
            }
            self.are_adopted.store(true, Ordering::Release);
        }
        Ok(())
    }
}

/// The master keys that open what is `wrapped` and not `usable`. A channel key may be wrapped by several master
/// keys. The last of them counts.
fn needed_masters(wrapped: &[WrappedKey], usable: &[WrappedKey]) -> Vec<MasterKeyId> {
    let mut seen: BTreeSet<_> = usable.iter().map(|key| key.id).collect();
    let needed: BTreeSet<_> =
        wrapped.iter().rev().filter(|key| seen.insert(key.id)).map(|key| key.master).collect();
    needed.into_iter().collect()
}

/// Puts the keys under the newest master key last, so that an error asks for that one. Each rotation adds a key, so a later
/// master key wraps more of them.
pub(crate) fn by_master(wrapped: &BTreeSet<WrappedKey>) -> Vec<WrappedKey> {
    let mut sorted: Vec<_> = wrapped.iter().copied().collect();
    sorted.sort_by_cached_key(|key| wrapped.iter().filter(|other| other.master == key.master).count());
    sorted
}

impl Target {
    /// Consecutive `steps` with the chains that they get in this log, which must have reached the first one. On return, the
    /// channel has their keys.
    pub(super) async fn prepared(&self, steps: &[Step]) -> Result<Vec<Step>> {
        let (Some(keys), Some(first)) = (&self.keys, steps.first()) else { return Ok(steps.to_vec()) };
        let mut before =
            self.client.call_leader(&self.channel, self.log, typed::chain_at(self.log, first.base)).await?;
        let mut is_keyed = before != first.before;
        let mut prepared = steps.to_vec();

        if is_keyed || steps.iter().any(|step| step.has_plain_records) {
            let chains = steps.iter().map(|step| step.chain).chain([first.before]).collect();
            let keyed = self
                .client
                .call_leader(&self.channel, self.log, typed::keyed_chains(self.log, chains))
                .await?;
            if is_keyed && keyed.last() != Some(&before) {
                let why = format!("its chain {} is not that of a copy", chain_text(before));
                return Err(OperationError::SourceMismatch {
                    channel: self.channel.clone(),
                    log: self.log,
                    offset: first.base,
                    why,
                });
            }

            for (step, chain) in prepared.iter_mut().zip(keyed) {
                is_keyed |= step.has_plain_records;
                if is_keyed {
                    step.before = before;
                    step.chain = chain;
                    step.has_gaps = true;
                }
                before = step.chain;
            }
        }

        let is_lost = |key: &KeyId| keys.wrapped.iter().all(|known| known.id != *key);
        if let Some(key) = steps.iter().filter_map(|step| key_id(&step.batch)).find(is_lost) {
            return Err(KeyError::UnknownKey { key }.into());
        }
        keys.give_all(&self.client, self.log.generation).await?;
        Ok(prepared)
    }

    /// Whether the chain `found` in this log proves the records behind which the source has `chain`.
    pub(super) async fn proves(&self, found: Chain, chain: Chain) -> Result<bool, RequestError> {
        if found == chain || self.keys.is_none() {
            return Ok(found == chain);
        }
        Ok(self
            .client
            .call_leader(&self.channel, self.log, typed::keyed_chains(self.log, vec![chain]))
            .await?
            == [found])
    }
}
