//! Appends existing record batches unchanged, for programs that copy a log. No batching, no
//! producer id, no retries.

use bytes::Bytes;
use tidelog_wire::ids::{Chain, LogId, Offset};
use tidelog_wire::protocol::{Answer, Request};

use crate::admin::{leader_of, unexpected};
use crate::client::{Call, Client};
use crate::error::ClientError;
use crate::link::Lane;

/// Position of an appended batch. The batch is durable on a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the batch's first record.
    pub base_offset: Offset,
    /// Offset of the batch's last record.
    pub last_offset: Offset,
    /// Chain of the log up to and including the batch.
    pub chain: Chain,
}

impl Client {
    /// Appends one record batch. Only base offset and leader epoch change, which the log assigns.
    /// If the outcome is unknown, the client does not retry: compare the end and the chain of the
    /// log before you append the batch again.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`]: nothing was appended.
    /// [`ClientError::MayHaveCommitted`]: the batch may have been appended, or may still be.
    pub async fn append(&self, channel: &str, log: LogId, batch: Bytes) -> Result<Appended, ClientError> {
        self.append_with(channel, &Request::Produce { log }, log, batch).await
    }

    /// Appends one record batch unchanged, if the log ends at `base` with `chain`. So this call can be
    /// repeated, and the client repeats it after a lost answer. `after` is the chain behind the batch in the
    /// source, if compaction has removed records of it there.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the log ends elsewhere;
    /// [`ClientError::ChannelChanged`]: nothing was appended. [`ClientError::Timeout`]: repeat the call.
    pub async fn copy(
        &self,
        channel: &str,
        log: LogId,
        (base, chain, after): (Offset, Chain, Option<Chain>),
        batch: Bytes,
    ) -> Result<Appended, ClientError> {
        self.append_with(channel, &Request::Copy { log, base, chain, after }, log, batch).await
    }

    async fn append_with(
        &self,
        channel: &str,
        request: &Request,
        log: LogId,
        payload: Bytes,
    ) -> Result<Appended, ClientError> {
        let call = Call { lane: Lane::Produce, payload, ..self.call_of(leader_of(channel, log), request) };
        match self.answer(call).await? {
            (_, Answer::Produced { base_offset, last_offset, chain, .. }) => {
                Ok(Appended { base_offset, last_offset, chain })
            }
            (node, _) => Err(unexpected(node, request)),
        }
    }
}
