//! Requests about share groups and their work queues. `docs/applications/queues.md` explains them.
//!
//! A node that does not coordinate a group names the one that does, so the client needs to know nothing about
//! coordinators.
//!
//! Not here: taking and acknowledging records (`worker`).

use tidelog_messages::protocol::{
    DEAD_LETTERS_PER_REQUEST_MAX, DeadLetterAction, DeadLetterInfo, ErrorCode, NewChannel, QueueRequest,
    Request, SettleResult, ShareGroupInfo, ShareGroupSummary, WORKER_SETTINGS, typed,
};
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;
use crate::requests::leader_of;

/// The setting of a share group that names its dead-letter channel.
pub const DEAD_LETTER_CHANNEL: &str = "errors.deadletterqueue.topic.name";
/// Most offsets or ranges in one request. A node accepts 64 KiB.
pub(crate) const ITEMS_PER_REQUEST_MAX: usize = 2_048;
/// How often the client tries to create a dead-letter channel while the outcome is unknown.
const CREATIONS_MAX: u32 = 3;

impl Admin<'_> {
    /// Returns the share groups that this client may see, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn share_groups(self) -> Result<Vec<ShareGroupSummary>, ClientError> {
        self.client.ask(Target::Any, typed::share_groups()).await
    }

    /// Returns one share group with its settings and queues. `None` if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn share_group(self, group: &str) -> Result<Option<ShareGroupInfo>, ClientError> {
        self.client.ask(Target::Any, typed::share_group(group)).await
    }

    /// Sets the values in `set`, and the defaults of the settings in `reset`. Creates a missing group with Kafka's
    /// defaults: it starts at the end of a channel, and keeps no dead letters.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for an unknown setting; [`ClientError::MayHaveCommitted`];
    /// [`ClientError::Timeout`].
    pub async fn configure_share_group(
        self,
        group: &str,
        set: Vec<(String, String)>,
        reset: Vec<String>,
    ) -> Result<(), ClientError> {
        self.change_queues(QueueRequest::Configure { group: group.to_owned(), set, reset, only_new: false })
            .await
    }

    /// Creates a share group with safe settings. A group that exists stays as it is, and the permission to read it
    /// is enough.
    ///
    /// The new group starts at the first record, reads only committed records, backs off exponentially, and copies
    /// dead records to the channel `dlq.GROUP`. `settings` replace these choices. Unless they name another
    /// dead-letter channel or none, the client creates that channel first. So the group never exists without it.
    ///
    /// # Errors
    /// - [`ClientError::NoDeadLetterName`]: nothing was created.
    /// - [`ClientError::GroupNotCreated`]: the channel may exist. A repeated call completes the work.
    /// - Those of [`Admin::share_groups`].
    pub async fn create_share_group(
        self,
        group: &str,
        settings: &[(String, String)],
    ) -> Result<(), ClientError> {
        // The group could never subscribe under the name of a consumer group. `subscribe` says so.
        if self.share_groups().await?.iter().any(|found| found.name == group)
            || matches!(self.consumer_group(group).await, Ok(Some(_)))
        {
            return Ok(());
        }

        let failed =
            |source| ClientError::GroupNotCreated { group: group.to_owned(), source: Box::new(source) };
        let mut set: Vec<_> = WORKER_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        if !settings.iter().any(|(name, _)| name == DEAD_LETTER_CHANNEL) {
            let channel = dead_letter_channel(group)?;
            self.ensure_channel(&channel).await.map_err(failed)?;
            set.push((DEAD_LETTER_CHANNEL.to_owned(), channel));
        }

        set.retain(|(name, _)| !settings.iter().any(|(given, _)| given == name));
        set.extend_from_slice(settings);
        let request =
            QueueRequest::Configure { group: group.to_owned(), set, reset: Vec::new(), only_new: true };
        self.change_queues(request).await.map_err(failed)
    }

    /// Creates a channel with one partition, unless it exists.
    async fn ensure_channel(self, name: &str) -> Result<(), ClientError> {
        match self.client.active_channel(name).await {
            Err(ClientError::UnknownChannel { .. }) => {}
            found => return found.map(drop),
        }

        let new = NewChannel { name: name.to_owned(), partitions: 1, replicas: None, segment_bytes: None };
        let mut attempts = 1;
        loop {
            match self.create_channel(new.clone()).await {
                Err(ClientError::Refused { reply, .. }) if reply.code == ErrorCode::ChannelExists => {
                    return Ok(());
                }
                Err(ClientError::MayHaveCommitted { .. }) if attempts < CREATIONS_MAX => attempts += 1,
                created => return created.map(drop),
            }
        }
    }

    /// Gives a share group a queue for each log of the name `channel`, now and later. Changes nothing if it has them.
    ///
    /// Without `starts`, the queues begin where `share.auto.offset.reset` says. With them, all other logs begin at
    /// their first record. Starts must fit into one request of 64 KiB: 2,048 always do.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example for the name of a consumer group; [`ClientError::MayHaveCommitted`];
    /// [`ClientError::Timeout`]. A repeated call completes the work.
    pub async fn subscribe(
        self,
        group: &str,
        channel: &str,
        starts: &[(LogId, Offset)],
    ) -> Result<(), ClientError> {
        let group = group.to_owned();
        let channel = channel.to_owned();
        self.change_queues(QueueRequest::Subscribe { group, channel, starts: starts.to_vec(), tenant: None })
            .await
    }

    /// Lets queues begin again at these offsets. They forget their waiting records, their delivery counts, and the
    /// dead letters from there on.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the group has members, or locked or dead records in these logs;
    /// [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`]. Some queues may have been reset before the error.
    pub async fn reset_queues(self, group: &str, starts: &[(LogId, Offset)]) -> Result<(), ClientError> {
        for starts in starts.chunks(ITEMS_PER_REQUEST_MAX) {
            self.change_queues(QueueRequest::Reset { group: group.to_owned(), starts: starts.to_vec() })
                .await?;
        }
        Ok(())
    }

    /// Returns up to `count` dead letters of one log, from the offset `from` on. Only an empty list shows the end.
    ///
    /// With `with_reports`, each has what its worker has reported, if this client may read the dead-letter channel.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::Timeout`].
    pub async fn dead_letters(
        self,
        group: &str,
        channel: &str,
        log: LogId,
        from: Offset,
        count: u32,
        with_reports: bool,
    ) -> Result<Vec<DeadLetterInfo>, ClientError> {
        self.client
            .ask(leader_of(channel, log), typed::dead_letters(group, log, from, count, with_reports))
            .await
    }

    /// Retries or discards the dead letters of one log with these offsets. Other offsets stay as they are, so no accepted
    /// record comes back.
    ///
    /// The client does not repeat a request whose answer is lost, because it could not tell the result. You may.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::ChannelChanged`], [`ClientError::MayHaveCommitted`],
    /// [`ClientError::Timeout`], also while the queue has no space. With more than 2,048 offsets, some may be settled before
    /// the error.
    pub async fn settle_dead_letters(
        self,
        group: &str,
        channel: &str,
        log: LogId,
        offsets: &[Offset],
        action: DeadLetterAction,
    ) -> Result<SettleResult, ClientError> {
        let mut all = SettleResult::default();
        for offsets in offsets.chunks(DEAD_LETTERS_PER_REQUEST_MAX) {
            let request = typed::settle_dead_letters(group, log, offsets.to_vec(), action);
            let part = self.client.ask(leader_of(channel, log), request).await?;
            all.done.extend(part.done);
            all.gone.extend(part.gone);
        }
        Ok(all)
    }

    /// Deletes a group's queues for one channel, or with `None` the whole group. Succeeds if they do not exist. The
    /// dead-letter channel stays.
    ///
    /// # Errors
    /// As [`Admin::reset_queues`].
    pub async fn delete_share_group(self, group: &str, channel: Option<&str>) -> Result<(), ClientError> {
        let group = group.to_owned();
        let channel = channel.map(str::to_owned);
        self.change_queues(QueueRequest::Delete { group, channel }).await
    }

    async fn change_queues(self, request: QueueRequest) -> Result<(), ClientError> {
        self.client.ask(Target::Any, typed::done(Request::Queues(request))).await
    }
}

/// The name of a new group's dead-letter channel. Other characters are not replaced, because two groups could then
/// share a channel, and the readers of one would see the records of the other.
fn dead_letter_channel(group: &str) -> Result<String, ClientError> {
    let name = format!("dlq.{group}");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !group.is_empty() && name.len() <= CHANNEL_NAME_BYTES_MAX && name.bytes().all(is_allowed) {
        return Ok(name);
    }
    Err(ClientError::NoDeadLetterName { group: group.to_owned() })
}
