//! Requests that show and abort the transactions of Kafka clients. This client cannot begin one.

use tidelog_messages::protocol::{
    ChannelInfo, OpenRecords, OpenSelection, Request, TRANSACTIONS_PER_ANSWER_MAX, TransactionInfo,
    TransactionRequest, TransactionSummary, typed,
};
use tidelog_wire::ids::{GroupId, LogId, ProducerId};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;
use crate::requests::leader_of;

/// Number of raft groups that are asked at the same time.
const ASKED_AT_ONCE: usize = 32;

impl Admin<'_> {
    /// Returns the transactional ids that the client may see, by name. Without `with_idle`, only those whose
    /// transaction is open or ending. Needs the permission to describe the cluster.
    ///
    /// # Errors
    /// [`ClientError::Refused`]; [`ClientError::Timeout`] if a raft group does not answer.
    pub async fn transactions(self, with_idle: bool) -> Result<Vec<TransactionSummary>, ClientError> {
        let mut all: Vec<TransactionSummary> = Vec::new();
        for coordinator in self.data_groups().await? {
            let mut after = None;
            loop {
                let page =
                    self.client.ask(Target::Any, typed::transactions(coordinator, with_idle, after)).await?;
                after = page.get(TRANSACTIONS_PER_ANSWER_MAX - 1).map(|last| last.id.clone());
                all.extend(page);
                if after.is_none() {
                    break;
                }
            }
        }

        all.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(all)
    }

    /// Returns one transactional id. `None` if it does not exist, or has expired.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn transaction(self, id: &str) -> Result<Option<TransactionInfo>, ClientError> {
        self.client.ask(Target::Any, typed::transaction(id)).await
    }

    /// Aborts the transaction of `id` with this [number](TransactionSummary::number), and fences its producer. On
    /// return, all its partitions have the outcome.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if it is no longer open; [`ClientError::MayHaveCommitted`]; [`ClientError::Timeout`].
    pub async fn abort_transaction(self, id: &str, number: u64) -> Result<(), ClientError> {
        let request = Request::Transactions(TransactionRequest::Abort { id: id.to_owned(), number });
        self.client.ask(Target::Any, typed::done(request)).await
    }

    /// Returns the oldest open transaction of each partition that has one, by partition.
    ///
    /// # Errors
    /// [`ClientError::Refused`]; [`ClientError::Timeout`] if a partition has no leader.
    pub async fn held_partitions(self, channel: &ChannelInfo) -> Result<Vec<OpenRecords>, ClientError> {
        self.open_records(Some(&channel.name), OpenSelection::OldestOf(channel.generation)).await
    }

    /// Returns the transactions that a restore has copied and not ended yet, by log. Needs the permission to describe
    /// the cluster.
    ///
    /// # Errors
    /// As [`Admin::held_partitions`].
    pub async fn copied_transactions(self) -> Result<Vec<OpenRecords>, ClientError> {
        self.open_records(None, OpenSelection::Copied).await
    }

    /// Aborts a copied transaction in one log. A missing one is not an error.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the transaction has a transactional id; [`ClientError::MayHaveCommitted`]: repeat
    /// the call; [`ClientError::Timeout`].
    pub async fn abort_copied_transaction(
        self,
        channel: &str,
        log: LogId,
        producer: ProducerId,
    ) -> Result<(), ClientError> {
        let request = Request::Transactions(TransactionRequest::AbortCopied { log, producer });
        self.client.ask(leader_of(channel, log), typed::done(request)).await
    }

    pub(crate) async fn data_groups(self) -> Result<Vec<GroupId>, ClientError> {
        let groups = self.cluster().await?.groups.into_iter().map(|group| group.group);
        Ok(groups.filter(|group| *group != GroupId::META).collect())
    }

    /// The raft groups of a channel, or all data groups.
    async fn groups_of(self, channel: Option<&str>) -> Result<Vec<GroupId>, ClientError> {
        let Some(channel) = channel else { return self.data_groups().await };
        let found = self.client.metadata(Some(vec![channel.to_owned()])).await?.channels.pop();
        let found = found.ok_or_else(|| ClientError::UnknownChannel { channel: channel.to_owned() })?;
        let mut groups: Vec<GroupId> = found.partitions.iter().map(|partition| partition.group).collect();
        groups.sort_unstable();
        groups.dedup();
        Ok(groups)
    }

    /// Begins again if a split has moved logs meanwhile.
    async fn open_records(
        self,
        channel: Option<&str>,
        selection: OpenSelection,
    ) -> Result<Vec<OpenRecords>, ClientError> {
        let deadline = self.client.deadline();
        let mut groups = self.groups_of(channel).await?;
        while Instant::now() < deadline {
            let found = self.open_in_all(&groups, selection).await?;
            let now = self.groups_of(channel).await?;
            if now == groups {
                return Ok(found);
            }
            groups = now;
        }
        Err(self.client.timed_out("Transactions", "raft groups are being split"))
    }

    async fn open_in_all(
        self,
        groups: &[GroupId],
        selection: OpenSelection,
    ) -> Result<Vec<OpenRecords>, ClientError> {
        let mut all = Vec::new();
        for groups in groups.chunks(ASKED_AT_ONCE) {
            let mut asked = JoinSet::new();
            for &group in groups {
                let client = self.client.clone();
                asked.spawn(Box::pin(async move { client.admin().open_in(group, selection).await }));
            }
            for found in asked.join_all().await {
                all.extend(found?);
            }
        }

        all.sort_by_key(|open| (open.log, open.first));
        Ok(all)
    }

    async fn open_in(
        self,
        group: GroupId,
        selection: OpenSelection,
    ) -> Result<Vec<OpenRecords>, ClientError> {
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let page = self.client.ask(Target::Any, typed::open_records(group, selection, after)).await?;
            after = page.get(TRANSACTIONS_PER_ANSWER_MAX - 1).map(|last| (last.log, last.first));
            all.extend(page);
            if after.is_none() {
                return Ok(all);
            }
        }
    }
}
