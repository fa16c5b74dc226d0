//! Positions in a partition: where it begins and ends, and where a reader has stopped.

use tidelog_messages::protocol::{
    ConsumerRequest, CursorInfo, OFFSETS_PER_REQUEST_MAX, OffsetSpec, Request, typed,
};
use tidelog_wire::ids::{LogId, Offset};

use crate::client::{Client, Target};
use crate::error::ClientError;
use crate::requests::leader_of;

impl Client {
    /// Returns the offset of a position in a partition, as its leader knows it.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`].
    pub async fn offset_at(&self, channel: &str, log: LogId, at: OffsetSpec) -> Result<Offset, ClientError> {
        self.offset_from(leader_of(channel, log), log, at).await
    }

    pub(crate) async fn offset_from(
        &self,
        target: Target,
        log: LogId,
        at: OffsetSpec,
    ) -> Result<Offset, ClientError> {
        let any_replica = matches!(target, Target::Node(_));
        let request = if any_replica { typed::offset_in_replica(log, at) } else { typed::offset_at(log, at) };
        self.ask(target, request).await
    }

    /// Stores the progress of a reader in a consumer group without members, and creates the group if needed. On return the
    /// offsets are durable on a quorum. Without `offsets` it only checks that the client may commit and that the group has no members.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the consumer group has members; [`ClientError::Timeout`]. With more
    /// than [`OFFSETS_PER_REQUEST_MAX`] offsets, some of them may have been set before the error.
    pub async fn commit_offsets(&self, name: &str, offsets: &[(LogId, Offset)]) -> Result<(), ClientError> {
        for offsets in offsets.chunks(OFFSETS_PER_REQUEST_MAX).chain(offsets.is_empty().then_some(offsets)) {
            let name = name.to_owned();
            let offsets = offsets.to_vec();
            self.done(Target::Any, Request::Consumers(ConsumerRequest::CommitOffsets { name, offsets }))
                .await?;
        }
        Ok(())
    }

    /// Sets a cursor of a partition. On return the cursor is durable on a quorum.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`].
    pub async fn set_cursor(
        &self,
        channel: &str,
        log: LogId,
        name: &str,
        offset: Offset,
    ) -> Result<(), ClientError> {
        self.ask(leader_of(channel, log), typed::set_cursor(log, name, Some(offset))).await
    }

    /// Deletes a cursor of a partition. Succeeds if the cursor does not exist.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn delete_cursor(&self, channel: &str, log: LogId, name: &str) -> Result<(), ClientError> {
        self.ask(leader_of(channel, log), typed::set_cursor(log, name, None)).await
    }

    /// Returns the position of a cursor, including every change made before the call. `None` if the
    /// cursor does not exist.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn cursor(&self, channel: &str, log: LogId, name: &str) -> Result<Option<Offset>, ClientError> {
        let found = self.cursors_of(channel, log, Some(name)).await?;
        Ok(found.into_iter().find(|cursor| cursor.name == name).map(|cursor| cursor.offset))
    }

    /// Returns all cursors of a partition, ordered by name.
    ///
    /// # Errors
    /// As [`Client::set_cursor`].
    pub async fn cursors(&self, channel: &str, log: LogId) -> Result<Vec<CursorInfo>, ClientError> {
        self.cursors_of(channel, log, None).await
    }

    async fn cursors_of(
        &self,
        channel: &str,
        log: LogId,
        name: Option<&str>,
    ) -> Result<Vec<CursorInfo>, ClientError> {
        self.ask(leader_of(channel, log), typed::cursors(log, name)).await
    }
}
