//! Work queues: the requests of workers and of operators. `docs/queues.md` explains them.
//!
//! Not here: the requests of Kafka's share consumers ([`crate::kafka`]).

use bincode::{Decode, Encode};
use serde::Serialize;

use super::request::OffsetSpec;
use crate::ids::{Generation, GroupId, LogId, Offset, QueueId, TimestampMs};

/// Most records that one request takes or retries, and most ranges that it acknowledges in one log.
pub const QUEUE_RECORDS_PER_REQUEST_MAX: usize = 65_536;

/// A request about work queues. `group` is the name of a share group. Add new variants at the end only, because their
/// order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum QueueRequest {
    /// Changes settings of a group, also before it subscribes to anything. Those in `reset` get their defaults back. With
    /// `only_new`, a group that exists stays as it is. Any node answers.
    Configure { group: String, set: Vec<(String, String)>, reset: Vec<String>, only_new: bool },
    /// Gives the group a queue for each log of `channel`, now and later. Changes nothing if it has them. Without
    /// `starts`, they begin where `share.auto.offset.reset` says. With them, all other logs begin at their first record.
    /// The group's coordinator answers.
    Subscribe { group: String, channel: String, starts: Vec<(LogId, Offset)> },
    /// Locks records in the logs that the answering node leads, and returns them.
    Take(TakeRequest),
    /// Acknowledges records of one log that `holder` has locked: all or none. The log's leader answers once a quorum
    /// has the change.
    Acknowledge { group: String, log: LogId, holder: u64, acknowledgements: Vec<Acknowledgement> },
    /// Returns the groups that the client may see. Any node answers.
    List,
    /// Describes one group with its queues. Its coordinator answers.
    Describe { group: String },
    /// Lets queues begin again at these offsets. Fails while the group has members, or locked or dead records in
    /// these logs. Its coordinator answers.
    Reset { group: String, starts: Vec<(LogId, Offset)> },
    /// Puts finished records back into their queue, with no failures. The log's leader answers.
    Retry { group: String, log: LogId, offsets: Vec<Offset> },
    /// Deletes the queues of one channel, or with `None` the whole group. Fails as `Reset` does. A missing group is
    /// not an error. Its coordinator answers.
    Delete { group: String, channel: Option<String> },
    /// The part of a coordinator's work that the leader of the raft group `stored_by` does.
    Manage { queue: QueueId, stored_by: GroupId, step: QueueStep },
    /// As [`Request::Cursors`](super::Request::Cursors) for one name, but with the position as it was set. If that is
    /// below the log start, a retry has missed dead letters.
    StoredCursor { log: LogId, name: String },
}

/// The parameters of [`QueueRequest::Take`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakeRequest {
    /// The share group.
    pub group: String,
    /// The channel.
    pub generation: Generation,
    /// Most records. With 0, the node locks nothing, and only tells whether it has a record.
    pub records_max: u32,
    /// Most bytes. The node returns a single larger record, too.
    pub bytes_max: u32,
    /// Longest wait for a record, in milliseconds.
    pub wait_ms: u32,
}

/// What [`QueueRequest::Manage`] does in at most 4,096 logs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueueStep {
    /// Opens the queues that do not exist.
    Open(Vec<(LogId, QueueStart)>),
    /// Replaces queues by new ones.
    Reset(Vec<(LogId, Offset)>),
    /// Returns their states.
    Describe(Vec<LogId>),
}

/// Where a new queue begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueueStart {
    /// At this position.
    Position(OffsetSpec),
    /// At this offset, or at the nearest one in the log.
    Offset(Offset),
}

/// What a worker says about the records `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// What is to happen with them.
    pub kind: AcknowledgeType,
}

/// What is to happen with a locked record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AcknowledgeType {
    /// It is finished, and never delivered again.
    Accept,
    /// It has failed. It is delivered again, unless this was its last failure.
    Release {
        /// Replaces the back-off of the group. At most 7 days count.
        delay_ms: Option<u32>,
    },
    /// It can never succeed, and becomes a dead letter.
    Reject,
    /// Its lock begins again.
    Renew,
    /// The worker has not begun with it. It is delivered again at once, and has not failed.
    Return,
}

/// The answer to a [`QueueRequest`], unless that is `Done`. Add new variants at the end only.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum QueueAnswer {
    /// To `Take`. The payload has the batches of the logs, in their order.
    Taken(Taken),
    /// To `List`, by name.
    Listed(Vec<ShareGroupSummary>),
    /// To `Describe`. `None` if there is no such group.
    Described(Option<Box<ShareGroupInfo>>),
    /// To `Retry`: the offsets that the log no longer has. All others are in the queue.
    Retried(Vec<Offset>),
    /// To [`QueueStep::Describe`].
    States(Vec<QueueInfo>),
}

/// The records that one request has locked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Taken {
    /// The token with which the worker acknowledges them. No other request gets the same one.
    pub holder: u64,
    /// How long the locks last, in milliseconds.
    pub lock_ms: u32,
    /// Whether the node has a record for the group. It matters only if `logs` is empty.
    pub has_work: bool,
    /// Whether this is one record that may have killed a worker. Run nothing else beside it.
    pub is_suspect: bool,
    /// The records, by log.
    pub logs: Vec<TakenLog>,
}

/// The locked records of one log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakenLog {
    /// The log.
    pub log: LogId,
    /// Size of its batches in the payload. They have exactly the locked records.
    pub bytes: u32,
    /// The locked records, in ascending order.
    pub acquired: Vec<Acquired>,
}

/// The locked records `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Acquired {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// How often each of them was delivered, including this time.
    pub deliveries: u32,
}

/// A share group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct ShareGroupSummary {
    /// Its name.
    pub name: String,
    /// The names to which it subscribes. A channel of such a name need not exist.
    pub channels: Vec<String>,
}

/// One share group. It has only the channels that the client may see.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShareGroupInfo {
    /// The names to which it subscribes.
    pub channels: Vec<String>,
    /// All its settings, or none if the client lacks `describe-configs` on the group.
    pub settings: Vec<super::SettingInfo>,
    /// Its Kafka clients. Native workers are no members.
    pub members: Vec<super::ConsumerMemberInfo>,
    /// Its queues, by log.
    pub queues: Vec<QueueInfo>,
    /// The logs whose leaders did not answer.
    pub unknown: Vec<LogId>,
}

/// The state of one queue. The counts are records.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct QueueInfo {
    /// Its log.
    pub log: LogId,
    /// No record below this offset is unfinished.
    pub start: Offset,
    /// The offsets that the queue has not reached yet. Some may have no record or a delayed one, or wait for an open
    /// transaction.
    pub ready: u64,
    /// A worker has them.
    pub locked: u64,
    /// They wait for a retry, or for an earlier record with their key.
    pub waiting: u64,
    /// The queue has passed them, and takes them at their delivery time.
    pub delayed: u64,
    /// They are given up, and their dead letters are not written yet.
    pub dead: u64,
    /// So many were given up and are finished, since the queue was opened or reset.
    pub given_up: u64,
    /// So many unfinished ones were removed by retention, a trim or compaction since then.
    pub removed: u64,
    /// The append time of the record at `start`, or of the oldest one on the nodes. `None` if all are finished, or if
    /// it cannot be read.
    pub oldest: Option<TimestampMs>,
    /// When the queue last locked a record, or else when it was opened.
    pub delivered_at: TimestampMs,
    /// When the next waiting or delayed record is due.
    pub due: Option<TimestampMs>,
    /// Why the queue delivers only retries, cannot read its log, or cannot write its dead letters.
    pub trouble: Option<String>,
}

impl QueueInfo {
    /// The number of records that are not finished.
    #[must_use]
    pub const fn unfinished(&self) -> u64 {
        let taken = self.locked.saturating_add(self.waiting).saturating_add(self.dead);
        self.ready.saturating_add(self.delayed).saturating_add(taken)
    }
}

impl QueueRequest {
    /// Name of the request in errors and logs.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Configure { .. } => "ConfigureShareGroup",
            Self::Subscribe { .. } => "Subscribe",
            Self::Take(_) => "Take",
            Self::Acknowledge { .. } => "Acknowledge",
            Self::List => "ListShareGroups",
            Self::Describe { .. } => "DescribeShareGroup",
            Self::Reset { .. } => "ResetQueues",
            Self::Retry { .. } => "RetryRecords",
            Self::Delete { .. } => "DeleteShareGroup",
            Self::Manage { .. } => "ManageQueues",
            Self::StoredCursor { .. } => "StoredCursor",
        }
    }

    /// Whether the request changes a group or a queue. A lost `Take` does not count: its locks expire.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        !matches!(
            self,
            Self::Take(_)
                | Self::List
                | Self::StoredCursor { .. }
                | Self::Describe { .. }
                | Self::Manage { step: QueueStep::Describe(_), .. }
        )
    }
}
