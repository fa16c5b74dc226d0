//! Logs may store encrypted batches, but readers need plain records. This module decrypts the batches that
//! readers get. Fetches, searches, queues and dead letters all reach it through `super::fetch`.
//!
//! 1. The thread that has read and verified stored batches decrypts them, only with the keys of their own
//!    channel.
//! 2. A read ends before a batch that it cannot decrypt, and the next read fails at that batch. No reader
//!    gets the batch or skips it.
//! 3. The catalogue (the cluster's replicated metadata) lists the keys, and this node's copy may lag behind
//!    the log. So a key counts as unknown only after a majority has confirmed that this copy is current.
//!
//! Neither an unknown key nor a failed decryption is damage: the checksums hold, so the node neither marks
//! the batch as damaged nor repairs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tidelog_engine::encryption::{ChannelKeys, KeyError};
use tidelog_engine::log::{LogReader, ReadBatches, ReadError};
use tidelog_node::keys::KeysError;
use tidelog_wire::batch::is_encrypted;
use tidelog_wire::ids::{LogId, Offset};

use super::Records;
use super::fetch::range_of;
use crate::context::CURRENT_MAX;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};

/// `tidelog health` shows a batch with a wrong authentication tag for this long after a read has met it.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// The last batch with a wrong tag in each log of this node.
#[derive(Debug, Default)]
pub(super) struct WrongTags(Mutex<BTreeMap<LogId, (Offset, KeyError, Deadline)>>);

/// Decrypts a read of `log` in place. The result ends before a failure, so only the first batch can fail the read.
pub(super) fn decrypt(
    log: LogId,
    keys: impl FnOnce() -> ChannelKeys,
    read: ReadBatches<BytesMut>,
) -> Result<ReadBatches, ReadError> {
    if !read.batches.iter().any(|batch| is_encrypted(batch)) {
        return Ok(read.freeze());
    }

    let keys = keys();
    let mut batches = Vec::with_capacity(read.batches.len());
    for stored in read.batches {
        let (offset, _) = range_of(&stored).unwrap_or_default();
        match keys.decrypt_in_place(stored) {
            Ok(plain) => batches.push(plain),
            Err(source) if batches.is_empty() => return Err(ReadError::Key { log, offset, source }),
            // A few batches would keep the whole read in memory.
            Err(_) => {
                let batches = batches.iter().map(|plain| Bytes::copy_from_slice(plain)).collect();
                return Ok(ReadBatches { batches, next: offset });
            }
        }
    }
    Ok(ReadBatches { batches, next: read.next })
}

/// As [`decrypt`], for batches that other readers share. Copies them only if one is encrypted.
pub(super) fn decrypt_copies(
    log: LogId,
    keys: impl FnOnce() -> ChannelKeys,
    read: ReadBatches,
) -> Result<ReadBatches, ReadError> {
    if encrypted_bytes(&read) == 0 {
        return Ok(read);
    }

    let batches = read.batches.iter().map(|batch| BytesMut::from(&**batch)).collect();
    decrypt(log, keys, ReadBatches { batches, next: read.next })
}

pub(super) fn encrypted_bytes(read: &ReadBatches) -> usize {
    read.batches.iter().filter(|batch| is_encrypted(batch)).map(Bytes::len).sum()
}

impl Records<'_> {
    /// The same reader, able to search encrypted batches by time.
    pub(super) fn with_keys(self, reader: LogReader) -> Result<LogReader, BrokerError> {
        let keys = self.context.attached()?.keyring().keys(reader.log().generation);
        Ok(reader.with_cipher(Arc::new(keys)))
    }

    /// Lets the client retry if a key was only missing in an old catalogue. Otherwise notes the failure for
    /// `tidelog health`. `deadline` begins as `None`, and limits the waits for all logs of a request.
    pub(super) async fn confirm_undecryptable(
        self,
        error: &mut BrokerError,
        deadline: &mut Option<Deadline>,
    ) {
        let (Ok(handle), effects) = (self.context.attached(), self.context.effects()) else { return };
        if let BrokerError::WrongTag { log, offset, key } = *error {
            let noted = (offset, KeyError::Forged { key }, effects.after(REPORTED_FOR));
            if self.shared.wrong_tags.0.lock().insert(log, noted).is_none() {
                tracing::error!("{error}");
            }
        } else if let BrokerError::UnknownKey { log, key, .. } = *error {
            let within =
                deadline.get_or_insert_with(|| effects.after(CURRENT_MAX)).0.saturating_sub(effects.now());
            let is_unknown = !within.is_zero()
                && matches!(
                    Box::pin(handle.keyring().keys_with(log.generation, key, within)).await,
                    Err(KeysError::Key(_))
                );
            // The keys of a deleted channel go before its logs.
            if !is_unknown || crate::place::group_of(&handle.catalogue(), log).is_err() {
                *error = not_ready!("key {key} of {log:#}");
            }
        }
    }

    /// The logs in which a recent read has met a wrong tag, if they still have that batch. The keyring lists the unknown keys.
    pub(crate) fn undecryptable(self) -> Vec<(LogId, KeyError)> {
        let Ok(handle) = self.context.attached() else { return Vec::new() };
        let mut noted = self.shared.wrong_tags.0.lock();
        noted.retain(|log, (offset, _, until)| {
            !self.context.effects().has_passed(*until)
                && handle.log_start(*log).is_some_and(|start| start <= *offset)
        });
        noted.iter().map(|(log, (_, error, _))| (*log, error.clone())).collect()
    }
}
