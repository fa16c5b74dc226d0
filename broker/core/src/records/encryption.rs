//! In an encrypted channel, no plain record may reach a raft entry or a segment. So the leader encrypts each
//! new batch after the last change of its header, right before the proposal. This module does that for
//! producers, mirrors and dead letters. Control batches and batches without records stay plain.
//!
//! 1. Once for the batches that are proposed together, the node's keyring (its store of keys) says whether
//!    the channel encrypts, and with which key.
//! 2. Each batch gets a random salt. If the batch has a producer, the last four bytes of the salt are a keyed
//!    checksum of its records. Two attempts of a batch have different ciphertexts, so the replicas recognize
//!    a retry by that checksum.
//! 3. The network thread usually encrypts the batches itself. Another thread encrypts the large batches of a
//!    large request in advance, so that they delay no other connection. That is not possible if the channel
//!    stamps append times, because the time is a part of the ciphertext.
//!
//! Limits, quotas, shares and counters see the plain size.
//!
//! Not here: reading (`super::decryption`), restores and imports (`super::copy_keys`), and the cipher
//! ([`tidelog_engine::encryption`]).

use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use tidelog_consensus::core::ProposeError;
use tidelog_engine::encryption::ChannelKey;
use tidelog_engine::replica::RecordedBatch;
use tidelog_messages::protocol::IdempotencyKey;
use tidelog_node::keys::{AppendKey, KeysError};
use tidelog_state::transactions::Transaction;
use tidelog_wire::batch::{AnyBatch, Batch, BatchHeader, BatchLimits, HEADER_BYTES};
use tidelog_wire::ids::{GroupId, LogId};
use tidelog_wire::keys::{KeyId, Salt};
use tidelog_wire::limits::{KIB, MIB};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Records;
use super::batches::CheckedBatch;
use super::checks::BatchSource;
use super::produce::{AcknowledgedBatch, Append};
use crate::effects::{Deadline, Random};
use crate::error::{BrokerError, not_ready};
use crate::place;

/// A network thread encrypts all batches of a request up to this size.
const INLINE_REQUEST_BYTES_MAX: usize = 2 * MIB;
/// In a larger request, it encrypts batches up to this size, because a change of the thread would cost more.
const INLINE_BATCH_BYTES_MAX: usize = 128 * KIB;

/// Makes the stored bytes of new batches for one channel.
#[derive(Clone)]
pub(crate) struct Encryptor(Option<(AppendKey, Arc<dyn Random>)>);

/// A batch that has passed the checks of its channel, and was encrypted on another thread.
#[derive(Clone)]
pub(super) struct PreEncryptedBatch {
    pub(super) key: KeyId,
    pub(super) plain: BatchHeader,
    pub(super) stored: Bytes,
}

impl Encryptor {
    /// `None` if the channel stores plain batches.
    pub(crate) fn key(&self) -> Option<&ChannelKey> {
        self.0.as_ref().map(|(key, _)| &key.key)
    }

    /// The bytes to propose. Control batches and those without records stay plain.
    pub(crate) fn encrypt(&self, batch: &AnyBatch) -> Result<Bytes, BrokerError> {
        let Some((AppendKey { key, first }, random)) = &self.0 else { return Ok(batch.bytes().clone()) };
        let number = || random.number().map_err(|error| not_ready!("the source of random numbers ({error})"));
        let mut salt = Salt::default();
        for part in salt.chunks_mut(size_of::<u128>()) {
            part.iter_mut().zip(number()?.to_le_bytes()).for_each(|(byte, drawn)| *byte = drawn);
        }

        if batch.header().producer_id >= 0
            && let (Some(end), Some(checksum)) = (salt.last_chunk_mut(), first.checksum(attempt_hash(batch)))
        {
            *end = checksum.to_le_bytes();
        }
        Ok(key.encrypt(batch, salt).into_bytes())
    }

    /// As [`Encryptor::encrypt`]. Uses the work done in `advance` on this batch, unless the key or the header has changed since.
    pub(super) fn stored(
        &self,
        batch: Batch,
        advance: Option<Box<PreEncryptedBatch>>,
    ) -> Result<Bytes, BrokerError> {
        match (self.key(), advance) {
            (None, _) => Ok(batch.into_bytes()),
            (Some(key), Some(done)) if done.key == key.id() && done.plain == *batch.header() => {
                Ok(done.stored)
            }
            (Some(_), _) => self.encrypt(batch.as_ref()),
        }
    }
}

/// The same for all attempts of a batch, whatever append time they get. It differs for equal records in two batches, so a disk
/// does not show that they are equal. It never changes, because a node of another release may get the retry.
fn attempt_hash(batch: &AnyBatch) -> u64 {
    let header = batch.header();
    let mut fields = [0_u8; 22];
    let mut out = fields.as_mut_slice();
    out.put_u64(xxh3_64(batch.bytes().get(HEADER_BYTES..).unwrap_or_default()));
    out.put_i64(header.producer_id);
    out.put_i16(header.producer_epoch);
    out.put_i32(header.base_sequence);
    xxh3_64(&fields)
}

impl Records<'_> {
    /// Whether any channel may have keys.
    pub(super) fn encrypts(self) -> bool {
        self.context.attached().is_ok_and(|handle| handle.keyring().is_encrypted())
    }

    /// Fails while this node has no durable copy of the key that `log` needs.
    pub(crate) fn encryptor(self, log: LogId) -> Result<Encryptor, BrokerError> {
        let handle = self.context.attached()?;
        match handle.keyring().append_key(log) {
            Ok(key) => Ok(Encryptor(key.map(|key| (key, Arc::clone(&self.context.effects().random))))),
            // After this error, the node repeats the batch of a client that cannot retry.
            Err(KeysError::NotReady { .. }) => {
                Err(ProposeError::NotReady { group: self.context.led_group(handle, log)? }.into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Does what would delay or fail the proposal of a run: waits for the key of a new channel, and encrypts large batches.
    /// The proposal reports all errors.
    pub(super) async fn prepare_encryption(
        self,
        run: &mut [Append],
        request_bytes: usize,
        deadline: Deadline,
    ) {
        let Some(log) = run.iter().find(|append| append.batch.has_records()).map(|append| append.log) else {
            return;
        };
        if let Ok(handle) = self.context.attached()
            && handle.keyring().append_key(log).is_err()
            && !self.context.effects().has_passed(deadline)
        {
            let within = deadline.0.saturating_sub(self.context.effects().now());
            drop(Box::pin(handle.keyring().wait_for_append_key(log, within)).await);
        }
        for append in run {
            if request_bytes > INLINE_REQUEST_BYTES_MAX && append.batch.len() > INLINE_BATCH_BYTES_MAX {
                append.encrypted =
                    Box::pin(self.encrypt_on_thread(append.log, append.batch.clone(), deadline)).await;
            }
        }
    }

    async fn encrypt_on_thread(
        self,
        log: LogId,
        batch: CheckedBatch,
        deadline: Deadline,
    ) -> Option<Box<PreEncryptedBatch>> {
        // The append time is a part of the ciphertext, and is known only at the proposal.
        let to = self.destination(log).ok().filter(|to| !to.stamps_append_time())?;
        let key = to.encryptor.key()?.id();
        let batch = self.permitted(&to, batch, BatchSource::Producer).ok()?;
        let turn = self.context.turn(&self.shared.batch_checks, deadline).await?;
        let encrypting = self.context.effects().blocking(async move {
            let _turn = turn;
            let stored = to.encryptor.encrypt(batch.as_ref()).ok()?;
            Some(Box::new(PreEncryptedBatch { key, plain: *batch.header(), stored }))
        });
        encrypting.await.ok()?
    }

    /// Turns the refusal of an encrypted retry into its acknowledgement, if the log got the same `records` before it encrypted.
    pub(super) fn confirm_plain_attempt(
        self,
        log: LogId,
        records: &Bytes,
        transaction: Option<(GroupId, &Transaction)>,
        result: &mut Result<AcknowledgedBatch, BrokerError>,
    ) {
        if matches!(result, Err(BrokerError::OutOfOrderSequence { .. }))
            && self.encrypts()
            && let Ok(handle) = self.context.attached()
            && let Ok(batch) = Batch::parse_stored(records.clone(), BatchLimits::CAP, transaction.is_some())
            && let Some(known) = handle.readers().plain_attempt(log, self.context.owner, &batch, transaction)
        {
            let RecordedBatch { base_offset, last_offset, chain, append_time, .. } = known;
            self.context.counts().append_duplicates.inc();
            *result = Ok(AcknowledgedBatch { base_offset, last_offset, chain, append_time, duplicate: true });
        }
    }

    /// The idempotency key as `log` stores it. In an encrypted channel, the hash of its records is keyed.
    pub(super) async fn stored_key(
        self,
        log: LogId,
        key: IdempotencyKey,
    ) -> Result<IdempotencyKey, BrokerError> {
        let handle = self.context.attached()?;
        // A deleted channel never gets a key.
        place::group_of(&handle.catalogue(), log)?;
        let keyring = handle.keyring();
        let append_key = Box::pin(keyring.wait_for_append_key(log, self.context.retry_time())).await?;
        let keyed =
            append_key.and_then(|append| append.first.checksum(xxh3_64_with_seed(&key.id, key.content)));
        Ok(IdempotencyKey { content: keyed.map_or(key.content, u64::from), ..key })
    }
}
