//! Consumer groups as tools see them: members, committed offsets, and the changes that an operator
//! makes.
//!
//! Not here: the requests of members, which use Kafka's protocol ([`crate::kafka`]).

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{GroupId, LogId, Offset};

use crate::enum_table::enum_table;

enum_table! {
    /// A request about consumer groups. Add new variants at the end only, because their order is the
    /// encoding.
    #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
    #[expect(missing_docs, reason = "the comments of the requests explain the fields")]
    pub enum ConsumerRequest {
        /// Lists the consumer groups whose offsets a raft group stores. Its leader answers.
        List { stored_by: GroupId } => "ListConsumerGroups",
        /// Describes one consumer group. Its coordinator answers.
        Describe { name: String } => "DescribeConsumerGroup",
        /// Sets at most [`OFFSETS_PER_REQUEST_MAX`] committed offsets. Others stay as they are. Creates the
        /// consumer group if it does not exist, and fails while it has members.
        SetOffsets { name: String, offsets: Vec<(LogId, Offset)> } => "SetConsumerOffsets",
        /// Deletes a consumer group with its offsets. Fails while it has members. A missing one is not
        /// an error.
        Delete { name: String } => "DeleteConsumerGroup",
        /// Adds at most [`OFFSETS_PER_REQUEST_MAX`] commits from a backup, for those logs for which the consumer
        /// group has none. So a repetition changes nothing. Creates the consumer group if it does not exist.
        /// Fails if a member reads a log that would get a commit.
        AddCommits { name: String, commits: Vec<Commit> } => "AddCommits",
        /// As `SetOffsets`, for a reader that stores its progress. It is no reset, so it causes no event.
        CommitOffsets { name: String, offsets: Vec<(LogId, Offset)> } => "CommitOffsets",
        /// Deletes those of at most [`DELETIONS_PER_REQUEST_MAX`] consumer groups of one raft group that have no
        /// members. Its leader answers with a list of those that no longer exist.
        DeleteEmpty { stored_by: GroupId, names: Vec<String> } => "DeleteEmptyConsumerGroups",
        /// Sets and removes at most [`OFFSETS_PER_REQUEST_MAX`] commits for a mirror. Leaves out the logs that no mirror
        /// follows, and those in which a client has committed. Needs `alter` on the cluster.
        CopyCommits { name: String, commits: Vec<Commit>, remove: Vec<LogId> } => "CopyCommits",
        /// Lets a mirror replace the commits in at most [`OFFSETS_PER_REQUEST_MAX`] logs, until a client commits there
        /// again. Needs `alter` on the cluster.
        YieldCommits { name: String, logs: Vec<LogId> } => "YieldCommits",
        /// Returns the commits of one consumer group with their metadata, for the commands of a mirror. Needs `alter` on
        /// the cluster.
        Commits { name: String } => "ReadCommits",
    }

    /// Name of the request in errors and logs.
    pub const fn name(&self);
}

/// A commit of a consumer group, as it moves to another log. It has no leader epoch, because that log counts
/// its own: a client that knows a higher epoch than the leader's would never fetch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Commit {
    /// Log of the partition.
    pub log: LogId,
    /// The number that the client has committed: usually the next offset that the consumer group reads.
    pub offset: i64,
    /// Text of the client.
    pub metadata: String,
}

impl Commit {
    /// Splits commits into portions that each fit into one [`ConsumerRequest::AddCommits`].
    #[must_use]
    pub fn portions(commits: &[Self]) -> Vec<Vec<Self>> {
        let bytes_of = |commit: &Self| commit.metadata.len().saturating_add(COMMIT_BYTES);
        let mut left = commits.iter().peekable();
        let mut portions = Vec::new();
        while let Some(first) = left.next() {
            let mut portion = vec![first.clone()];
            let mut bytes = bytes_of(first);
            while portion.len() < OFFSETS_PER_REQUEST_MAX
                && let Some(next) =
                    left.next_if(|next| bytes.saturating_add(bytes_of(next)) <= COMMITS_BYTES_MAX)
            {
                bytes = bytes.saturating_add(bytes_of(next));
                portion.push(next.clone());
            }
            portions.push(portion);
        }
        portions
    }
}

/// Most bytes of commits in one request. A node accepts 64 KiB with the name of the consumer group.
const COMMITS_BYTES_MAX: usize = 48 << 10;
/// Upper limit for the bytes of a commit without its metadata.
const COMMIT_BYTES: usize = 48;
/// Most offsets in one request.
pub const OFFSETS_PER_REQUEST_MAX: usize = 1000;
/// Most consumer groups that one request deletes.
pub const DELETIONS_PER_REQUEST_MAX: usize = 500;

/// A consumer group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerGroupSummary {
    /// Name of the consumer group.
    pub name: String,
    /// Its state, with the name that Kafka's protocol uses.
    pub state: String,
    /// Number of its members.
    pub members: u32,
}

/// One consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerGroupInfo {
    /// Its state, with the name that Kafka's protocol uses.
    pub state: String,
    /// How the members share the partitions. Empty while they have not agreed on it.
    pub assignor: String,
    /// Its members.
    pub members: Vec<ConsumerMemberInfo>,
    /// The partitions that have a committed offset or a member, ordered by channel.
    pub partitions: Vec<ConsumerPartitionInfo>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ConsumerMemberInfo {
    /// Id that the coordinator chose.
    pub id: String,
    /// Id from the configuration of a static member.
    pub instance: Option<String>,
    /// Name that the client gave itself.
    pub client: String,
    /// Address of the client.
    pub host: String,
}

/// A partition that a consumer group reads.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ConsumerPartitionInfo {
    /// Log of the partition.
    pub log: LogId,
    /// The next offset that the consumer group reads after a restart. `None` before its first commit.
    pub committed: Option<Offset>,
    /// The member that reads the partition: its place in [`ConsumerGroupInfo::members`].
    pub member: Option<u32>,
}

impl ConsumerRequest {
    /// Whether the request changes consumer groups.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        match self {
            Self::List { .. } | Self::Describe { .. } | Self::Commits { .. } => false,
            Self::SetOffsets { .. }
            | Self::Delete { .. }
            | Self::AddCommits { .. }
            | Self::CommitOffsets { .. }
            | Self::CopyCommits { .. }
            | Self::YieldCommits { .. }
            | Self::DeleteEmpty { .. } => true,
        }
    }
}

/// One message of each kind, for the tests of the protocol.
#[cfg(test)]
pub(super) mod samples {
    use super::*;
    use crate::protocol::Answer;
    use tidelog_wire::ids::{Generation, Partition};

    const LOG: LogId = LogId { generation: Generation(3), partition: Partition(1) };

    pub(in crate::protocol) fn requests() -> [ConsumerRequest; 5] {
        let name = || "billing".to_owned();
        [
            ConsumerRequest::List { stored_by: GroupId(2) },
            ConsumerRequest::Describe { name: name() },
            ConsumerRequest::SetOffsets { name: name(), offsets: vec![(LOG, Offset(7))] },
            ConsumerRequest::Delete { name: name() },
            ConsumerRequest::AddCommits {
                name: name(),
                commits: vec![Commit { log: LOG, offset: 7, metadata: "note".to_owned() }],
            },
        ]
    }

    pub(in crate::protocol) fn answers() -> [Answer; 2] {
        let name = "billing".to_owned();
        let state = "Stable".to_owned();
        let summary = ConsumerGroupSummary { name, state: state.clone(), members: 1 };
        let member = ConsumerMemberInfo {
            id: "kcat-1".to_owned(),
            instance: Some("host-1".to_owned()),
            client: "kcat".to_owned(),
            host: "127.0.0.1".to_owned(),
        };

        let partition = ConsumerPartitionInfo { log: LOG, committed: Some(Offset(7)), member: Some(0) };
        let assignor = "range".to_owned();
        let members = vec![member];
        let info = ConsumerGroupInfo { state, assignor, members, partitions: vec![partition] };
        [Answer::ConsumerGroups(vec![summary]), Answer::ConsumerGroup(Some(Box::new(info)))]
    }
}
