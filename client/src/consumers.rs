//! Consumer groups of Kafka clients: list, describe, reset and delete them.
//!
//! Only the coordinator of a consumer group answers. Every other node names it, so the client needs to
//! know nothing about coordinators.

use tidelog_wire::ids::{GroupId, LogId, Offset};
use tidelog_wire::protocol::{
    Answer, Commit, ConsumerGroupInfo, ConsumerGroupSummary, ConsumerRequest, OFFSETS_PER_REQUEST_MAX,
    Request,
};

use crate::admin::ask;
use crate::client::{Client, Target};
use crate::error::ClientError;

/// Most bytes of commits in one request. A node accepts 64 KiB with the name of the consumer group.
const COMMITS_BYTES_MAX: usize = 48 << 10;
/// Upper limit for the bytes of a commit without its metadata.
const COMMIT_BYTES: usize = 48;

impl Client {
    /// Returns all consumer groups, ordered by name.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if the leader of a raft group does not answer.
    pub async fn consumer_groups(&self) -> Result<Vec<ConsumerGroupSummary>, ClientError> {
        let mut groups = Vec::new();
        let raft_groups = self.cluster().await?.groups.into_iter().map(|group| group.group);
        for stored_by in raft_groups.filter(|group| *group != GroupId::META) {
            let request = Request::Consumers(ConsumerRequest::List { stored_by });
            ask!(self, Target::Any, request, Answer::ConsumerGroups(found) => groups.extend(found))?;
        }
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(groups)
    }

    /// Returns one consumer group with its members and committed offsets. `None` if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn consumer_group(&self, name: &str) -> Result<Option<ConsumerGroupInfo>, ClientError> {
        let request = Request::Consumers(ConsumerRequest::Describe { name: name.to_owned() });
        ask!(self, Target::Any, request, Answer::ConsumerGroup(group) => group.map(|group| *group))
    }

    /// Sets committed offsets of a consumer group without members. On return they are durable on a
    /// quorum. Creates the consumer group if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the consumer group has members; [`ClientError::Timeout`]. With more
    /// than [`OFFSETS_PER_REQUEST_MAX`] offsets, some of them may have been set before the error.
    pub async fn set_consumer_offsets(
        &self,
        name: &str,
        offsets: &[(LogId, Offset)],
    ) -> Result<(), ClientError> {
        for offsets in offsets.chunks(OFFSETS_PER_REQUEST_MAX) {
            let (name, offsets) = (name.to_owned(), offsets.to_vec());
            let request = Request::Consumers(ConsumerRequest::SetOffsets { name, offsets });
            self.done(Target::Any, request).await?;
        }
        Ok(())
    }

    /// Gives a consumer group commits from a backup, for those logs for which it has none. On return it has
    /// a durable commit for each of the logs. Creates the consumer group if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if a member reads a log that would get a commit; [`ClientError::Timeout`].
    /// Some commits may have been added before the error, and a repeated call adds the others.
    pub async fn add_commits(&self, name: &str, commits: &[Commit]) -> Result<(), ClientError> {
        let mut left = commits.iter().peekable();
        while let Some(first) = left.next() {
            let bytes_of = |commit: &Commit| commit.metadata.len().saturating_add(COMMIT_BYTES);
            let (mut commits, mut bytes) = (vec![first.clone()], bytes_of(first));
            while commits.len() < OFFSETS_PER_REQUEST_MAX
                && let Some(next) =
                    left.next_if(|next| bytes.saturating_add(bytes_of(next)) <= COMMITS_BYTES_MAX)
            {
                bytes = bytes.saturating_add(bytes_of(next));
                commits.push(next.clone());
            }
            let request = Request::Consumers(ConsumerRequest::AddCommits { name: name.to_owned(), commits });
            self.done(Target::Any, request).await?;
        }
        Ok(())
    }

    /// Deletes a consumer group without members. Succeeds if it does not exist.
    ///
    /// # Errors
    /// [`ClientError::Refused`] if the consumer group has members; [`ClientError::Timeout`].
    pub async fn delete_consumer_group(&self, name: &str) -> Result<(), ClientError> {
        let request = Request::Consumers(ConsumerRequest::Delete { name: name.to_owned() });
        self.done(Target::Any, request).await
    }
}
