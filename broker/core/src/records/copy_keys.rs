//! A restore or an import may bring plain or encrypted batches, but it must leave no plain record in a
//! cluster that encrypts. Each copy also carries a *chain*, the running hash of the log's history. The leader
//! normally verifies the chain, but an administrator may state the value instead. The leader treats each
//! batch as follows:
//!
//! | the batch of a restore or an import | the leader |
//! |---|---|
//! | is encrypted | decrypts it to run the usual checks, and stores the encrypted bytes as they came |
//! | is encrypted, belongs to a transaction, and comes from an import that states the chain | removes the transactional flag, and encrypts the batch again |
//! | is plain | encrypts it. The request must state the chain, because the client cannot compute the chain of the ciphertext |
//!
//! Only an administrator may send ciphertext or a wrapped key (a channel's key, encrypted with a master key).
//! Otherwise a writer with a stolen disk could copy the records of any channel into its own channel, and read
//! them decrypted there. A key is valid only in a channel that has *adopted* it: an administrator has added
//! the wrapped key to that channel.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::encryption::ChannelKey;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{Answer, CopyKeysRequest};
use tidelog_wire::batch::{BatchLimits, StoredBatch, key_id};
use tidelog_wire::ids::{Chain, LogId};
use tidelog_wire::keys::{KeyId, MasterKeyId};

use super::Records;
use super::batches::{CheckedBatch, refusal};
use super::checks::{BatchSource, Destination};
use crate::error::{BrokerError, invalid_request, not_ready};

/// Longest wait for the master keys of the other nodes.
const REPORTS_WAIT: Duration = Duration::from_secs(2);
/// Most keys or chains in one request.
const ITEMS_MAX: usize = 1024;

/// The batch of a copy after its verification.
pub(super) struct CheckedCopy {
    plain: CheckedBatch,
    /// The encrypted bytes, if they are stored as they came.
    unchanged: Option<Bytes>,
}

impl Records<'_> {
    pub(crate) async fn answer_copy_keys(self, request: CopyKeysRequest) -> Result<Answer, BrokerError> {
        let keyring = self.context.open()?.keyring();
        let within = self.context.retry_time();
        match request {
            CopyKeysRequest::MasterKeys => self.common_master_keys().await.map(Answer::MasterKeys),
            CopyKeysRequest::Adopt { generation, keys } => {
                self.context.confirmed_catalogue(Operation::Alter).await?;
                check_count(keys.len())?;
                keyring.adopt(generation, &keys, within).await?;
                Ok(Answer::Done)
            }
            CopyKeysRequest::Chains { log, chains } => {
                self.context.check_cluster(Operation::Alter)?;
                check_count(chains.len())?;
                let append = keyring.wait_for_append_key(log, within).await?;
                let first = append.as_ref().and_then(|append| append.first.iter().next());
                let first = first.ok_or_else(|| not_ready!("the first key of {log:#}"))?;
                Ok(Answer::KeyedChains(chains.into_iter().map(|chain| keyed(first, chain)).collect()))
            }
        }
    }

    /// Any node may get the request to adopt a key, so a master key counts only if all that answer have it.
    async fn common_master_keys(self) -> Result<Option<Vec<MasterKeyId>>, BrokerError> {
        let keyring = self.context.open()?.keyring();
        let mut given: BTreeSet<_> = keyring.master_keys().ids().into_iter().collect();
        if !given.is_empty() && !self.context.catch_up_catalogue().await {
            return Err(not_ready!("the meta group"));
        }
        if !keyring.is_encrypted() {
            return Ok(None);
        }

        self.context.check_cluster(Operation::Alter)?;
        if self.context.open()?.catalogue().master_key().is_none() {
            return Err(not_ready!("the encryption of the new cluster"));
        }

        for report in
            keyring.reports(REPORTS_WAIT.min(self.context.retry_time())).await.into_values().flatten()
        {
            given.retain(|master| report.given.contains(master));
        }
        Ok(Some(given.into_iter().collect()))
    }

    /// Verifies the batch of a copy into `log`, which may be encrypted. The proposal reports all errors.
    pub(super) async fn check_stored_copy(
        self,
        log: LogId,
        batch: Bytes,
        source: BatchSource,
    ) -> CheckedCopy {
        let has_gaps = matches!(
            source,
            BatchSource::Import { has_gaps: true } | BatchSource::Restore { has_gaps: true }
        );
        if !self.takes_batches(log) {
            return CheckedCopy { plain: CheckedBatch::skipped(), unchanged: None };
        }

        let opened = match key_id(&batch) {
            Some(key) => Box::pin(self.decrypt_copy(log, key, batch, source)).await,
            None => Ok((batch, None)),
        };
        match opened {
            Ok((plain, unchanged)) => {
                CheckedCopy { plain: self.check_copy(plain, has_gaps).await, unchanged }
            }
            Err(error) => CheckedCopy { plain: CheckedBatch::refused(error), unchanged: None },
        }
    }

    /// Returns the plain batch, and the given one if the log stores that. On return, this node has a durable copy of `key`.
    async fn decrypt_copy(
        self,
        log: LogId,
        key: KeyId,
        batch: Bytes,
        source: BatchSource,
    ) -> Result<(Bytes, Option<Bytes>), BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let stored = StoredBatch::parse(batch.clone(), BatchLimits::CAP).map_err(refusal)?;
        let handle = self.context.open()?;
        let within = self.context.retry_time();

        // The keyring would report an unknown key as a fault of the channel.
        let is_adopted = || handle.catalogue().keys_of(log.generation).iter().any(|known| known.id == key);
        if !is_adopted() {
            self.context.confirmed_catalogue(Operation::Alter).await?;
        }
        if !is_adopted() {
            return Err(BrokerError::InvalidBatch {
                reason: format!("it is encrypted with key {key}, which is no key of its channel"),
            });
        }

        handle.keyring().wait_durable(log.generation, key, within).await?;
        let plain = handle.keyring().keys(log.generation).decrypt(stored);
        let plain = plain.map_err(|error| BrokerError::InvalidBatch { reason: error.to_string() })?;
        if matches!(source, BatchSource::Import { has_gaps: true }) && plain.is_transactional() {
            return Ok((plain.without_transaction().bytes().clone(), None));
        }
        Ok((plain.bytes().clone(), Some(batch)))
    }

    /// The bytes to store of a copy, and their number of records.
    pub(super) fn stored_copy(
        self,
        to: &Destination,
        CheckedCopy { plain, unchanged }: CheckedCopy,
        source: BatchSource,
        names_chain: bool,
    ) -> Result<(Bytes, u64), BrokerError> {
        let key = to.encryptor.key().filter(|_| plain.has_records());
        let batch = self.permitted(to, plain, source)?;
        let records = u64::from(batch.count());
        match (unchanged, key) {
            (Some(encrypted), _) => Ok((encrypted, records)),
            (None, Some(key)) if names_chain => {
                Ok((key.encrypt_computed(batch.as_ref()).into_bytes(), records))
            }
            (None, Some(_)) => Err(invalid_request!(
                "the channel encrypts, and this copy expects plain records: repeat the command with the `tidelog` of this release"
            )),
            // The cluster has just begun to encrypt, and this batch may have come encrypted.
            (None, None) if self.encrypts() && to.encryptor.key().is_none() => {
                Err(not_ready!("the first key of the channel"))
            }
            (None, None) => Ok((batch.into_bytes(), records)),
        }
    }
}

fn check_count(count: usize) -> Result<(), BrokerError> {
    if count > ITEMS_MAX {
        return Err(invalid_request!("it has {count} keys or chains, expected at most {ITEMS_MAX}"));
    }
    Ok(())
}

/// A keyed hash of `chain`: the beginning of the salt that the `first` key of a channel computes for it. Logs store the result,
/// so it never changes.
fn keyed(first: &ChannelKey, chain: Chain) -> Chain {
    let sealed = first.seal(b"chain of a source", &chain.get().to_be_bytes());
    let salt = sealed.get(size_of::<KeyId>()..).and_then(<[u8]>::first_chunk);
    Chain(salt.copied().map(u64::from_be_bytes).unwrap_or_default())
}
