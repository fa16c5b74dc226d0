//! How a cluster is used: sizes and rates of channels, the lag of consumer groups, work queues, and the last hour.
//!
//! Any node answers for the whole cluster, and leaves out what the client may not see. `None` always means
//! "unknown", never "zero".
//!
//! The requests whose names begin with `Node` return one node's part. The node that a client has asked
//! collects these parts. They need the permission to describe the cluster.

use std::fmt;

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId, Offset, Partition, QueueId, TimestampMs};

use super::clients::{ChannelReaders, ConnectionFilter, ConnectionList, NodeReaders};
use super::preview::{ChangePreview, Losses, ProposedChange};
use crate::enum_table::enum_table;

/// Seconds between two [samples](Sample) of the last hour.
pub const SAMPLE_SECONDS: u64 = 5;
/// Seconds between two values of a [trend](GroupLag::trend).
pub const TREND_SECONDS: u64 = 10;
/// Most positions in [`UsageRequest::NodeUnread`].
pub const POSITIONS_PER_REQUEST_MAX: usize = 20_000;

/// A request about usage. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum UsageRequest {
    /// Size and rates of all channels.
    Channels,
    /// The lag of all consumer groups.
    Groups,
    /// The lag of one consumer group, for each partition.
    Group { name: String },
    /// Rates and latencies of the last hour.
    History,
    /// Sizes of the node's replicas, and the rates that it serves.
    NodeChannels,
    /// The consumer groups that the node coordinates, from the name `from` on. With `only`, no other name.
    NodeGroups { from: String, only: bool },
    /// What lies behind each position, in the logs that the node leads.
    NodeUnread(Vec<ReadPosition>),
    /// The node's own last hour.
    NodeHistory,
    /// The work queues of all share groups, by channel.
    Queues,
    /// The work queues of the logs that the node leads. Without `with_ages`, it reads no record.
    NodeQueues { with_ages: bool },
    /// What holds the start of each log of a channel.
    Starts { channel: String },
    /// The same for the logs that the node leads.
    NodeStarts(Generation),
    /// Who reads a channel.
    Readers { channel: String },
    /// The node's part of that.
    NodeReaders(Generation),
    /// The connections of clients to all nodes.
    Connections(ConnectionFilter),
    /// Those to the node.
    NodeConnections(ConnectionFilter),
    /// The channels that take no records of clients.
    Unwritable,
    /// What a change would destroy. It needs the permissions of the change, and is refused as the change would be.
    Preview(Box<ProposedChange>),
    /// The same for the logs that the node leads.
    NodePreview(Box<ProposedChange>),
}

/// Where a log starts, and why the cluster removes no more of it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogStarts {
    /// The partition.
    pub partition: Partition,
    /// The first offset that clients can read.
    pub log: HeldStart,
    /// The first offset on the nodes. Only with an archive and a local limit.
    pub nodes: Option<HeldStart>,
    /// The first offset that a backup keeps in the archive. Only if a backup may have records of the log.
    pub archive: Option<HeldStart>,
}

/// A first offset, and what holds it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HeldStart {
    /// The offset.
    pub offset: Offset,
    /// The reason.
    pub held_by: Holder,
    /// The settings, the share group or the backup, if there is one and the client may see it.
    pub name: Option<String>,
}

/// A reason to keep records. Add new variants at the end only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The limits of the channel keep them, or it has none.
    Retention,
    /// An open transaction begins there.
    Transaction,
    /// A work queue has not finished them.
    Queue,
    /// The archive has no copy yet.
    Archive,
    /// A backup is saving them.
    RunningBackup,
    /// A backup has them.
    Backup,
    /// A backup may have them: the node has not been able to read it.
    UnknownBackup,
    /// A work queue has skipped one of them, and no other is known to have finished it.
    Filter,
}

impl fmt::Display for HeldStart {
    /// The reason, without the offset.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self.held_by {
            Holder::Retention if self.name.is_none() => "retention: no limit",
            Holder::Retention => "retention",
            Holder::Transaction => "open transaction",
            Holder::Queue => "queue",
            Holder::Archive => "not archived yet",
            Holder::RunningBackup => "running backup",
            Holder::Backup => "backup",
            Holder::UnknownBackup => "backup of unknown contents",
            Holder::Filter => "skipped by a filter",
        })?;
        self.name.iter().try_for_each(|name| write!(out, ": {}", name.escape_debug()))
    }
}

/// The answer to the [`UsageRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the answers explain the fields")]
pub enum UsageAnswer {
    /// Ordered by name.
    Channels(Vec<ChannelUsage>),
    /// All that could be reached.
    Groups(GroupLags),
    /// `None` if there is no such consumer group.
    Group(Option<Box<GroupLagDetail>>),
    /// The oldest first.
    History(Vec<Sample>),
    /// `rates` leaves out idle channels.
    NodeChannels { sizes: Vec<ReplicaSize>, rates: Vec<(Generation, Traffic)> },
    /// One page.
    NodeGroups(CoordinatedGroups),
    /// One for each position. `None` if the node does not lead its log.
    NodeUnread(Vec<Option<UnreadRecords>>),
    /// The oldest sample first, and the time of the node's clock.
    NodeHistory { samples: Vec<Sample>, now: TimestampMs },
    /// As many as fit into one answer, the stuck ones first.
    Queues(QueueUsage),
    /// By subscription; as many as fit into one answer.
    NodeQueues(Vec<(QueueId, QueueTotals)>),
    /// Also to `NodeStarts`. Ordered by partition, without those whose leader has not answered.
    Starts(Vec<LogStarts>),
    /// As far as the client may see them.
    Readers(Box<ChannelReaders>),
    /// Without consumer groups, which `NodeGroups` lists.
    NodeReaders(Box<NodeReaders>),
    /// Also to `NodeConnections`.
    Connections(ConnectionList),
    /// To `Unwritable`: each channel, with its mirror if it has one.
    Unwritable(Vec<(String, Option<String>)>),
    /// The whole cluster.
    Preview(ChangePreview),
    /// Each log that the change affects, also if it loses nothing. A log that the node cannot examine is missing.
    NodePreview(Vec<(LogId, Losses)>),
}

/// Size and rates of a channel. A rate is the mean of the last 15 s or so, rounded up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChannelUsage {
    /// Its name.
    pub name: String,
    /// Bytes of one replica of each partition. `None` if no replica of some partition has answered.
    pub bytes: Option<u64>,
    /// Offsets between log start and high watermark, of all partitions.
    pub records: Option<u64>,
    /// Acknowledged records per second.
    pub records_in_per_second: Option<u64>,
    /// Acknowledged bytes per second.
    pub bytes_in_per_second: Option<u64>,
    /// Fetched records per second.
    pub records_out_per_second: Option<u64>,
    /// Fetched bytes per second.
    pub bytes_out_per_second: Option<u64>,
}

/// The consumer groups of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupLags {
    /// Ordered by name.
    pub groups: Vec<GroupLag>,
    /// Whether every coordinator has answered. If not, consumer groups may be missing.
    pub complete: bool,
}

/// How far a consumer group is behind. A partition that a member reads without a commit counts from its log
/// start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupLag {
    /// Its name.
    pub name: String,
    /// Its state, with the name that Kafka's protocol uses.
    pub state: String,
    /// Number of its members.
    pub members: u32,
    /// Its coordinator.
    pub coordinator: NodeId,
    /// Unread records of all partitions. `None` if that of any partition is unknown.
    pub records: Option<u64>,
    /// Age of the oldest unread record, by its append time; 0 if there is none.
    pub seconds: Option<u64>,
    /// Earlier values of `records`, [`TREND_SECONDS`] apart, the oldest first; at most 60.
    pub trend: Vec<Option<u64>>,
}

/// The lag of a consumer group with its parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct GroupLagDetail {
    /// The whole.
    pub lag: GroupLag,
    /// The partitions that have a commit or a member, ordered by channel and number.
    pub partitions: Vec<PartitionLag>,
}

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct PartitionLag {
    /// Name of the channel.
    pub channel: String,
    /// Number of the partition.
    pub partition: u32,
    /// The committed offset. `None` before the first commit.
    pub committed: Option<Offset>,
    /// The high watermark.
    pub end: Option<Offset>,
    /// Unread records.
    pub records: Option<u64>,
    /// Age of the oldest of them in seconds.
    pub seconds: Option<u64>,
}

/// One interval of the last hour, for the nodes that have answered. Intervals without any are missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Sample {
    /// The end of the interval.
    pub time: TimestampMs,
    /// Acknowledged records per second.
    pub records_in_per_second: u64,
    /// Acknowledged bytes per second.
    pub bytes_in_per_second: u64,
    /// Fetched records per second.
    pub records_out_per_second: u64,
    /// Fetched bytes per second.
    pub bytes_out_per_second: u64,
    /// Median time from a batch to its acknowledgement in microseconds, on the slowest node. `None` without
    /// appends.
    pub append_us_p50: Option<u64>,
    /// Its 99th percentile.
    pub append_us_p99: Option<u64>,
    /// Median time of a sync of the raft log in microseconds, on the slowest node. `None` without syncs.
    pub fsync_us_p50: Option<u64>,
    /// Its 99th percentile.
    pub fsync_us_p99: Option<u64>,
}

/// The partitions of one channel in one replica of a raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaSize {
    /// The channel.
    pub generation: Generation,
    /// The raft group.
    pub group: GroupId,
    /// Whether the replica leads it.
    pub leads: bool,
    /// Number of the partitions that are open in the replica.
    pub partitions: u32,
    /// Bytes of their segments.
    pub bytes: u64,
    /// Offsets between their log starts and high watermarks.
    pub records: u64,
}

/// What clients have written and read: in total, or per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Traffic {
    /// Acknowledged records.
    pub records_in: u64,
    /// Acknowledged bytes.
    pub bytes_in: u64,
    /// Fetched records.
    pub records_out: u64,
    /// Fetched bytes.
    pub bytes_out: u64,
}

impl Traffic {
    /// Combines each number with the same one of `other`.
    #[must_use]
    pub fn combined(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            records_in: combine(self.records_in, other.records_in),
            bytes_in: combine(self.bytes_in, other.bytes_in),
            records_out: combine(self.records_out, other.records_out),
            bytes_out: combine(self.bytes_out, other.bytes_out),
        }
    }
}

/// A page of the consumer groups that one node coordinates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CoordinatedGroups {
    /// The raft groups whose consumer groups the node lists.
    pub stored_by: Vec<GroupId>,
    /// The consumer groups by name, still without `records` and `seconds`, and their positions.
    pub groups: Vec<(GroupLag, Vec<ReadPosition>)>,
    /// The first name of the next page, if there is one.
    pub next: Option<String>,
}

/// Where a consumer group continues to read a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct ReadPosition {
    /// The log.
    pub log: LogId,
    /// The committed offset. `None` stands for the log start.
    pub committed: Option<Offset>,
}

/// The records behind a [`ReadPosition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnreadRecords {
    /// The high watermark.
    pub end: Offset,
    /// Offsets from the position, or from the log start if that is higher, to the high watermark.
    pub records: u64,
    /// Age of the first record among them in seconds; 0 if there is none.
    pub seconds: Option<u64>,
}

/// The work queues of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueUsage {
    /// Ordered by group and channel.
    pub subscriptions: Vec<SubscriptionUsage>,
    /// Whether the list has all subscriptions that the client may see. If there are too many for one answer, the
    /// stuck ones have priority.
    pub complete: bool,
}

/// The queues of one share group for one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SubscriptionUsage {
    /// The share group.
    pub group: String,
    /// The channel. It need not exist.
    pub channel: String,
    /// The sums of all its partitions. `None` if the leader of one has not answered.
    pub totals: Option<QueueTotals>,
    /// The stuck queues of the partitions whose leaders have answered; one entry for each cause.
    pub stuck: Vec<StuckQueues>,
}

/// The sums of some queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueueTotals {
    /// Number of these queues.
    pub partitions: u64,
    /// Offsets that the queues have not reached. Some may have no record.
    pub ready: u64,
    /// Records that workers hold.
    pub locked: u64,
    /// Records that wait for a retry, or for an earlier one with their key.
    pub waiting: u64,
    /// Records that wait for their delivery time.
    pub delayed: u64,
    /// Records whose dead letters are not written yet.
    pub dead: u64,
    /// Finished records that an operator can retry or discard.
    pub dead_letters: u64,
    /// So many of the queues stop `retention.finished` with a dead letter that lacks its copy.
    #[serde(skip)]
    pub holding_retention: u64,
    /// Records that were given up, since the opening or the last reset.
    pub given_up: u64,
    /// Records that the filter of the group has skipped since then.
    pub skipped: u64,
    /// The first skipped record that `retention.finished` keeps because no group has finished it, in the lowest such partition.
    #[serde(skip)]
    pub unclaimed: Option<(Partition, Offset)>,
    /// Unfinished records that retention, a trim or compaction removed since then.
    pub removed: u64,
    /// When the last of them was counted.
    pub removed_at: Option<TimestampMs>,
    /// Age of the oldest unfinished record, by its append time; 0 if there is none.
    pub oldest_seconds: Option<u64>,
    /// Time since any of the queues has delivered or skipped a record for a worker, or was opened.
    pub idle_seconds: u64,
    /// The longest time for which one of them has had a deliverable record and has delivered none.
    pub stalled_seconds: Option<u64>,
    /// Only in the part of a node; see [`SubscriptionUsage::stuck`].
    #[serde(skip)]
    pub stuck: Vec<StuckQueues>,
}

/// Queues of one subscription that are stuck for the same cause.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StuckQueues {
    /// Why.
    pub cause: StuckCause,
    /// Their partitions, in ascending order.
    pub partitions: Vec<Partition>,
    /// What the leader of one of them says, for people.
    pub reason: String,
}

enum_table! {
    /// Why a work queue is stuck. Add new variants at the end only.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum StuckCause {
        /// It cannot write its dead letters.
        DeadLetters => "dead_letters",
        /// It cannot read its log.
        Unreadable => "unreadable",
        /// It is at its limit of unfinished records.
        Full => "full",
        /// Workers have held all its locks for minutes, while other records were deliverable.
        AllLocked => "all_locked",
        /// No worker has taken or held a record of its subscription for minutes, while records were deliverable.
        NoWorker => "no_worker",
    }

    /// The stable name in JSON and in the labels of metrics.
    pub const fn name(self);

    /// All causes.
    pub const ALL: [Self; 5];
}
