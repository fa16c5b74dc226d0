//! Work queues: the requests of workers and of operators. `docs/applications/queues.md` explains them.
//!
//! Not here: the requests of Kafka's share consumers ([`crate::kafka`]).

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, QueueId, TimestampMs};

use super::request::OffsetSpec;
use crate::enum_table::enum_table;

/// The settings of a new share group, unless a Kafka client creates it. With these and a dead-letter channel, a group skips no record and drops none.
pub const WORKER_SETTINGS: [(&str, &str); 4] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.isolation.level", "read_committed"),
    ("share.release.backoff.mode", "exponential"),
    ("errors.deadletterqueue.copy.record.enable", "true"),
];
/// Most records that one request takes or retries, and most ranges that it acknowledges in one log.
pub const QUEUE_RECORDS_PER_REQUEST_MAX: usize = 65_536;
/// Most dead letters that one request lists, retries or discards.
pub const DEAD_LETTERS_PER_REQUEST_MAX: usize = 2_048;
/// Most bytes of [`FailureReport::message`].
pub const FAILURE_MESSAGE_BYTES_MAX: usize = 255;
/// Most bytes of [`FailureReport::output`].
pub const FAILURE_OUTPUT_BYTES_MAX: usize = 1_024;
/// The same in a queue. There it may be a whole report, encrypted and in base64.
const STORED_OUTPUT_BYTES_MAX: usize = 1_800;

enum_table! {
    /// A request about work queues. `group` is the name of a share group. Add new variants at the end only, because their
    /// order is the encoding.
    #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
    #[expect(missing_docs, reason = "the comments of the requests explain the fields")]
    pub enum QueueRequest {
        /// Changes settings of a group, also before it subscribes to anything. Those in `reset` get their defaults back. With
        /// `only_new`, a group that exists stays as it is. Any node answers.
        Configure { group: String, set: Vec<(String, String)>, reset: Vec<String>, only_new: bool }
            => "ConfigureShareGroup",
        /// Gives the group a queue for each log of `channel`, now and later. Changes nothing if it has them. Without
        /// `starts`, they begin where `share.auto.offset.reset` says. With them, all other logs begin at their first record.
        /// A restore names the `tenant` of its source, which needs `alter` on the cluster. The group's coordinator answers.
        Subscribe { group: String, channel: String, starts: Vec<(LogId, Offset)>, tenant: Option<u64> }
            => "Subscribe",
        /// Locks records in the logs that the answering node leads, and returns them.
        Take(TakeRequest) => "Take",
        /// Acknowledges records of one log: all or none. Its leader answers once a quorum has the change. The records that
        /// are given up by it have the `report` in their dead letters.
        Acknowledge { group: String, records: Acknowledgements, report: Option<FailureReport> }
            => "Acknowledge",
        /// Returns the groups that the client may see. Any node answers.
        List => "ListShareGroups",
        /// Describes one group with its queues. Its coordinator answers.
        Describe { group: String } => "DescribeShareGroup",
        /// Lets queues begin again at these offsets. Fails while the group has members, or locked or dead records in
        /// these logs. Its coordinator answers.
        Reset { group: String, starts: Vec<(LogId, Offset)> } => "ResetQueues",
        /// Retries or discards the dead letters with these offsets. Other offsets stay as they are. The log's leader answers.
        Settle { group: String, log: LogId, offsets: Vec<Offset>, action: DeadLetterAction }
            => "SettleDeadLetters",
        /// Deletes the queues of one channel, or with `None` the whole group. Fails as `Reset` does. A missing group is
        /// not an error. Its coordinator answers.
        Delete { group: String, channel: Option<String> } => "DeleteShareGroup",
        /// The part of a coordinator's work that the leader of the raft group `stored_by` does.
        Manage { queue: QueueId, stored_by: GroupId, step: QueueStep } => "ManageQueues",
        /// Lists up to `count` dead letters of one queue, from an offset on. Only an empty list shows the end. With
        /// `with_reports`, the node reads the letters, if the client may. The log's leader answers.
        DeadLetters { group: String, log: LogId, from: Offset, count: u32, with_reports: bool }
            => "ListDeadLetters",
        /// Replaces a queue by the encoded one in the payload, unless somebody has used it. Needs `alter` on the cluster. The
        /// log's leader answers.
        Restore { group: String, log: LogId } => "RestoreQueue",
        /// Between nodes: appends the batch of dead letters in the payload. With `frees_space`, retention waits for it, so
        /// full disks take a few. With `exceeds_limit`, `max.message.bytes` does not apply.
        WriteLetters { log: LogId, frees_space: bool, exceeds_limit: bool } => "WriteLetters",
        /// Between nodes: reads the first of these letters, or without `with_records` only their notices.
        ReadLetters { log: LogId, offsets: Vec<Offset>, with_records: bool } => "ReadLetters",
        /// Between nodes: gives a Kafka client no records, because another node has one for it that must be alone.
        Reserve(Reservation) => "ReserveMember",
        /// Points the dead letters of one queue to the `copies` of deleted logs: each has the deleted log, its copy, and the end
        /// of what was copied. Needs `alter` on the cluster. The log's leader answers.
        Relink { group: String, log: LogId, copies: Vec<(LogId, (LogId, Offset))> } => "RelinkLetters",
        /// Between nodes: asks where a log with letters may have gaps, and whether it has the letters at `offsets`. `known` is
        /// the last answer. The log's leader answers.
        CheckLetters { log: LogId, known: Option<LetterGaps>, offsets: Vec<Offset> } => "CheckLetters",
    }

    /// Name of the request in errors and logs.
    pub const fn name(&self);
}

/// The parameters of [`QueueRequest::Reserve`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Reservation {
    /// The share group.
    pub group: String,
    /// The hash of the member's principal, and its id.
    pub member: String,
    /// The node with the record.
    pub node: NodeId,
    /// Of several nodes, that with the lowest ticket is first.
    pub ticket: u64,
    /// Ends the reservation with this ticket.
    pub is_over: bool,
}

/// What a worker says about the records that one take has locked in one log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Acknowledgements {
    /// The log.
    pub log: LogId,
    /// The token of the take.
    pub holder: u64,
    /// They must not overlap.
    pub ranges: Vec<Acknowledgement>,
}

/// What a worker knows about a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FailureReport {
    /// Why the job has failed. Nodes keep the first [`FAILURE_MESSAGE_BYTES_MAX`] bytes.
    pub message: String,
    /// The exit code of its process.
    pub exit_code: Option<i32>,
    /// Its error output. Nodes keep the last 1024 bytes ([`FAILURE_OUTPUT_BYTES_MAX`]).
    pub output: String,
}

tidelog_wire::encode_struct!(FailureReport {
    message: text FAILURE_MESSAGE_BYTES_MAX,
    exit_code,
    output: text STORED_OUTPUT_BYTES_MAX,
});

impl FailureReport {
    /// The part that nodes keep.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        self.message.truncate(self.message.floor_char_boundary(FAILURE_MESSAGE_BYTES_MAX));
        let surplus = self.output.len().saturating_sub(FAILURE_OUTPUT_BYTES_MAX);
        self.output.drain(..self.output.ceil_char_boundary(surplus));
        self
    }
}

/// What an operator does with dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum DeadLetterAction {
    /// The queue delivers their records again, with no deliveries and failures.
    Retry,
    /// The queue forgets them. The dead-letter channel stays as it is.
    Discard,
}

/// The result of [`QueueRequest::Settle`]. An offset in neither list was no dead letter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SettleResult {
    /// These were retried or discarded.
    pub done: Vec<Offset>,
    /// Neither the log nor a letter has their records any more. They now count as removed.
    pub gone: Vec<Offset>,
}

/// A record that was given up, and that nobody has retried or discarded.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct DeadLetterInfo {
    /// The offset of the record.
    pub offset: Offset,
    /// How often it was delivered.
    pub deliveries: u32,
    /// How the last delivery has failed, for people.
    pub reason: String,
    /// Its letter in the dead-letter channel. `None` if the group has no such channel, or the letter is not written yet.
    pub letter: Option<(LogId, Offset)>,
    /// When the letter was written. `None` if it was not read.
    pub written_at: Option<TimestampMs>,
    /// What the worker has reported. `None` if it has reported nothing, or if the letter was not read.
    pub report: Option<FailureReport>,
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
    /// Acknowledgements for at most 64 logs that the node leads. Each shares one raft entry with the new locks in its log.
    pub acknowledgements: Vec<Acknowledgements>,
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
    /// Fails if `Reset` would drop a job, and changes nothing.
    CheckReset(Vec<(LogId, Offset)>),
    /// As `Reset`, for a mirror. Leaves out the logs that no mirror follows.
    Copy(Vec<(LogId, Offset)>),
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
    Taken(TakeResult),
    /// To `List`, by name.
    Listed(Vec<ShareGroupSummary>),
    /// To `Describe`. `None` if there is no such group.
    Described(Option<Box<ShareGroupInfo>>),
    /// To `Settle`.
    Settled(SettleResult),
    /// To [`QueueStep::Describe`].
    States(Vec<QueueInfo>),
    /// To `DeadLetters`, by offset.
    DeadLetters(Vec<DeadLetterInfo>),
    /// To `Restore`: whether the queue was replaced.
    Restored(bool),
    /// To `ReadLetters`: a batch for each of the first offsets, or `None` if the log no longer has that letter.
    Letters(Vec<Option<Vec<u8>>>),
    /// To `Reserve`: whether the member has no record of this node.
    Reserved(bool),
    /// To `Relink`: the number of records that still depend on a letter in a deleted log.
    Relinked(u64),
    /// To `CheckLetters`: whether the log has each of the first offsets. The list may be empty.
    CheckedLetters(LetterGaps, Vec<bool>),
    /// To a `Take` that a node has forwarded. Such an answer has no payload, so the batches are here.
    TakenWithBatches(TakeResult, Vec<Vec<u8>>),
}

/// Where a log with dead letters may have gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LetterGaps {
    /// It has no letter below this offset.
    pub log_start: Offset,
    /// It has each letter from this offset on. The earlier ones are compacted, or copied from another log.
    pub end: Offset,
    /// The sum of the two offsets of its compaction goal, once the leader has reached that. No gap appears while it stays the same.
    pub reached: Option<u64>,
}

/// The records that one request has locked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TakeResult {
    /// The token with which the worker acknowledges them. No other request gets the same one.
    pub holder: u64,
    /// How long the locks last, in milliseconds.
    pub lock_ms: u32,
    /// Whether the node has a record for the group. It matters only if `logs` is empty.
    pub has_work: bool,
    /// Set if one of the records may have killed a worker. Run at most so many jobs at once while they run.
    pub jobs_max: Option<u32>,
    /// Whether a quorum has all acknowledgements of the request. If not, send them again by themselves.
    pub is_acknowledged: bool,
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
    pub acquired: Vec<AcquiredRange>,
}

/// The locked records `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AcquiredRange {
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueInfo {
    /// Its log.
    pub log: LogId,
    /// No record below this offset is unfinished.
    pub start: Offset,
    /// The offsets that the queue has not reached yet. Some may have no record or a delayed one, wait for an open
    /// transaction, or not pass the filter.
    pub ready: u64,
    /// A worker has them.
    pub locked: u64,
    /// They wait for a retry, or for an earlier record with their key.
    pub waiting: u64,
    /// The queue has passed them, and takes them at their delivery time.
    pub delayed: u64,
    /// They are given up, and their dead letters are not written yet.
    pub dead: u64,
    /// They are given up and finished, and an operator can retry or discard them.
    pub dead_letters: u64,
    /// So many were accepted since the queue was opened or reset.
    pub accepted: u64,
    /// So often a record was given up since then.
    pub given_up: u64,
    /// So many dead letters were discarded since then.
    pub discarded: u64,
    /// So many were skipped by the filter of the group since then.
    pub skipped: u64,
    /// The first record that it has skipped and that no other group has finished. Only with `retention.finished`, which keeps it.
    pub unclaimed: Option<Offset>,
    /// At most so many unfinished ones were removed by retention, a trim or compaction since then.
    pub removed: u64,
    /// When the last of them was removed.
    pub removed_at: Option<TimestampMs>,
    /// The append time of the record at `start`, or of the oldest one on the nodes. `None` if all are finished, or if
    /// it cannot be read.
    pub oldest: Option<TimestampMs>,
    /// When the queue last locked or skipped a record for a worker, or else when it was opened.
    pub delivered_at: TimestampMs,
    /// When the next waiting or delayed record is due.
    pub due: Option<TimestampMs>,
    /// Why the queue delivers only retries, cannot read its log, or cannot write its dead letters.
    pub trouble: Option<String>,
    /// The channels with the letters of its dead letters and retried records. Some may be deleted.
    #[serde(skip)]
    pub letter_channels: Vec<Generation>,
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
    /// Whether the request changes a group or a queue. A lost `Take` does not count: its locks expire, and its
    /// acknowledgements can be repeated.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        !matches!(
            self,
            Self::Take(_)
                | Self::List
                | Self::DeadLetters { .. }
                | Self::ReadLetters { .. }
                | Self::CheckLetters { .. }
                | Self::Reserve(_)
                | Self::Describe { .. }
                | Self::Manage { step: QueueStep::Describe(_) | QueueStep::CheckReset(_), .. }
        )
    }
}
