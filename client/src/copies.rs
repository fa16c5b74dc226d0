//! Requests of imports and restores.

use bytes::Bytes;
use tidelog_wire::ids::{Chain, LogId, Offset};
use tidelog_wire::protocol::{AccessRequest, Answer, ArchivedAccess, Request};

use crate::admin::{Appended, unexpected};
use crate::client::{Client, Target};
use crate::error::ClientError;

impl Client {
    /// Appends one record batch unchanged, if the log ends at `base` with `chain`. So this call can be
    /// repeated, and the client repeats it after a lost answer. `after` is the chain behind the batch in the
    /// source, if compaction has removed records of it there. The limits of the channel do not hold for a client
    /// with `alter` on the cluster.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the log ends elsewhere;
    /// [`ClientError::ChannelChanged`]: nothing was appended. [`ClientError::Timeout`]: repeat the call.
    pub async fn copy(
        &self,
        channel: &str,
        log: LogId,
        base: Offset,
        chain: Chain,
        after: Option<Chain>,
        batch: Bytes,
    ) -> Result<Appended, ClientError> {
        self.append_with(channel, &Request::Copy { log, base, chain, after }, log, batch).await
    }

    /// As [`Client::copy`], but the limits of the channel hold for every client.
    ///
    /// # Errors
    /// As [`Client::copy`].
    pub async fn import(
        &self,
        channel: &str,
        log: LogId,
        base: Offset,
        chain: Chain,
        after: Option<Chain>,
        batch: Bytes,
    ) -> Result<Appended, ClientError> {
        self.append_with(channel, &Request::Import { log, base, chain, after }, log, batch).await
    }

    /// Adds what the cluster lacks of `item`. Returns `false` if somebody has removed all or a part of it since the first
    /// restore. That part stays removed.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also until every node runs release 0.2; [`ClientError::Timeout`].
    pub async fn restore_access(&self, item: ArchivedAccess) -> Result<bool, ClientError> {
        let request = Request::Access(AccessRequest::Restore(Box::new(item)));
        match self.answer(self.call_of(Target::Any, &request)).await? {
            (_, Answer::Done) => Ok(true),
            (_, Answer::StaysRemoved) => Ok(false),
            (node, _) => Err(unexpected(node, &request)),
        }
    }
}
