//! Requests of the native protocol.

use bincode::{Decode, Encode};
use tidelog_wire::ids::{Chain, Generation, GroupId, LogId, NodeId, Offset, TimestampMs};

use super::access::AccessRequest;
use super::appends::{AppendRequest, Condition};
use super::backup::{BackupStep, BarrierStep, CopyKeysRequest};
use super::balance::BalanceRequest;
use super::consumers::ConsumerRequest;
use super::events::EventsRequest;
use super::health::HealthRequest;
use super::keys::KeyRequest;
use super::mirrors::MirrorRequest;
use super::queues::QueueRequest;
use super::search::SearchRequest;
use super::settings::ConfigRequest;
use super::transactions::TransactionRequest;
use super::usage::UsageRequest;

/// A request to a node. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum Request {
    /// Returns nodes, channels and the leaders of their partitions. Any node answers. `None` asks for
    /// all channels. The answer omits names that do not exist. If the node lacks a name and cannot confirm
    /// its catalogue, the whole request fails with `NotReady`.
    Metadata { channels: Option<Vec<String>> },
    /// Creates at most [`CHANNELS_PER_REQUEST_MAX`] channels with one command. The node answers when
    /// the logs of all are open. Each channel has its own result.
    CreateChannels { channels: Vec<NewChannel>, options: ChannelOptions },
    /// Deletes one generation of a channel; the current one if `None`. The node answers when the
    /// deletion is committed. Nodes delete the files later.
    DeleteChannel { name: String, generation: Option<Generation> },
    /// Moves the log start to the offset `to` and deletes all records before it. A trim to the log
    /// end is a purge.
    Trim { log: LogId, to: Offset },
    /// Returns a new producer id for an idempotent producer. No producer ever had this id.
    InitProducer,
    /// Appends the batch in the payload. The node answers when the batch is durable on a quorum.
    Produce { log: LogId },
    /// Returns batches from an offset on.
    Fetch(FetchRequest),
    /// Returns the offset of a position in a log. With `any_replica`, any replica answers from its own
    /// copy; otherwise only the leader answers.
    OffsetAt { log: LogId, at: OffsetSpec, any_replica: bool },
    /// Returns the state of the node that answers, and of each log if `with_logs`.
    NodeStatus { with_logs: bool },
    /// Returns the chain of all records before an offset. It must be between log start and log end,
    /// at the start or end of a batch.
    ChainAt { log: LogId, offset: Offset },
    /// Transfers the leadership of a group to another node.
    TransferLeader { group: GroupId, to: NodeId },
    /// Returns the nodes and groups with their membership. Any node answers.
    Cluster,
    /// Moves all replicas off a node, so that it can leave. The node answers when the removal is
    /// committed. The cluster then moves the replicas in the background. Without `force`, the node refuses
    /// if the cluster would no longer survive the loss of a zone.
    DrainNode { node: NodeId, force: bool },
    /// Ends the membership of a node that holds no replicas any more.
    ForgetNode { node: NodeId },
    /// Returns the steps of repairs and removals, and the changes of leaders. Unless `dry_run`, the node hands its
    /// groups over to their preferred leaders at once. `Balance` has the whole plan.
    Rebalance { dry_run: bool },
    /// Moves a cursor to an offset, or deletes it if `None`.
    SetCursor { log: LogId, name: String, offset: Option<Offset> },
    /// Returns one cursor of a log, or all if `None`.
    Cursors { log: LogId, name: Option<String> },
    /// Returns the payload unchanged. Clients use it to measure the round-trip time, and to find
    /// out which node answers. The node first sends the payload to the node `through` and back, over
    /// the connection between the two nodes.
    Echo { through: Option<NodeId> },
    /// Cancels `DrainNode`. Replicas that are still on the node stay there. Fails if the node holds
    /// none any more.
    KeepNode { node: NodeId },
    /// Moves single votes off a node. In each group where only this node votes, a replica on
    /// another node becomes a voter. The node answers when the change is committed. The cluster
    /// then completes it in the background.
    MoveVotes { node: NodeId },
    /// Reads and verifies one part of this node's replica of a log. The part starts at `from`, or at
    /// the log start if that is higher. To verify the whole log, repeat the request from `next` of
    /// each answer.
    Verify { log: LogId, from: Offset },
    /// Returns the settings of a channel. Any node answers.
    Settings { channel: String },
    /// Changes a channel: its number of partitions unless `None`, and settings, by name. Those in
    /// `reset` get their defaults back. Any node accepts the request.
    ConfigureChannel {
        channel: String,
        partitions: Option<u32>,
        set: Vec<(String, String)>,
        reset: Vec<String>,
    },
    /// Reads or changes consumer groups.
    Consumers(ConsumerRequest),
    /// Reads or changes users and the rules for access.
    Access(AccessRequest),
    /// Appends the batch in the payload, unchanged, if the log ends at `base` with `chain`. If the log
    /// has just this batch more, it was appended before, and nothing happens. The node answers as to
    /// `Produce`. If compaction has removed records of the batch in the source, `after` is the chain behind
    /// it there.
    Copy { log: LogId, base: Offset, chain: Chain, after: Option<Chain>, purpose: CopyPurpose },
    /// Returns the name and the URL of the cluster's archive. Any node answers.
    Archive,
    /// Begins or continues the part of one group in a backup, and returns how far it is. The leader of the
    /// group answers. If the step completes the backup, the cluster deletes the backup at the age `keep_ms`.
    Backup { step: BackupStep, keep_ms: Option<u64> },
    /// Returns the health verdict or a node's report, or acknowledges a loss.
    Health(HealthRequest),
    /// Returns events.
    Events(EventsRequest),
    /// Returns sizes, rates or lags.
    Usage(UsageRequest),
    /// Declares a zone, so that nodes may use it. A declared one is not an error.
    AddZone { zone: String },
    /// Removes a zone that no node is in. A missing one is not an error.
    RemoveZone { zone: String },
    /// Takes a step of the barrier of the backup with this token. The leader of the group answers.
    Barrier { token: u64, group: GroupId, step: BarrierStep },
    /// Reads or aborts transactions.
    Transactions(TransactionRequest),
    /// Takes or acknowledges records of work queues, or reads or changes share groups.
    Queues(QueueRequest),
    /// Shows or steers the balance of the cluster, or changes a channel's number of replicas.
    Balance(BalanceRequest),
    /// Returns the name of the cluster, as the node knows it. With `new`, changes it first. Any node answers.
    ClusterName { new: Option<String> },
    /// Appends batches to several partitions of a channel. Only nodes may send it.
    Append(AppendRequest),
    /// Reads the records of a channel that match a filter.
    Search(SearchRequest),
    /// Reads or changes mirrors.
    Mirror(Box<MirrorRequest>),
    /// Shows or changes the keys of encryption at rest.
    Keys(KeyRequest),
    /// Prepares a `Copy` into an encrypted channel.
    CopyKeys(CopyKeysRequest),
    /// Shows or changes the cluster settings.
    Config(ConfigRequest),
    /// As `Produce`, but the log stores the batch only if the condition holds.
    ProduceIf { log: LogId, condition: Condition },
}

/// Most channels in one request.
pub const CHANNELS_PER_REQUEST_MAX: usize = 1000;

/// Properties of a new channel.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NewChannel {
    /// Name of the channel.
    pub name: String,
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// Replicas of each partition; the cluster's default if `None`.
    pub replicas: Option<u32>,
    /// Size at which a segment is sealed unless a setting decides it; the node's default if `None`.
    pub segment_bytes: Option<u64>,
}

/// What several new channels have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ChannelOptions {
    /// Where the logs begin.
    pub start: ChannelStart,
    /// Names and values of settings, as in Kafka: `retention.ms` and others.
    pub settings: Vec<(String, String)>,
}

/// Where the logs of a new channel begin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum ChannelStart {
    /// Where the logs of the name's previous generation ended, or at 0. So a consumer that continues by name
    /// skips no record.
    #[default]
    Continue,
    /// At this offset. An earlier generation leaves no cursors. Offset 0 is what Kafka does.
    At(Offset),
    /// For records that are copied from elsewhere: the first offset of each partition and the chain before it,
    /// as in the source.
    Restored(Vec<(Offset, Chain)>),
}

/// Parameters of a fetch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FetchRequest {
    /// Log to read.
    pub log: LogId,
    /// First wanted offset. The first batch of the answer contains it. An offset below the first one
    /// that the log ever had is not an error: the answer then begins with the first record, as long
    /// as the log was not trimmed.
    pub offset: Offset,
    /// Largest answer in bytes. The node returns at least one batch, even if it is larger.
    pub max_bytes: u32,
    /// The node waits until this many bytes are available, or until `max_wait_ms` has passed.
    pub min_bytes: u32,
    /// Longest wait in milliseconds.
    pub max_wait_ms: u32,
    /// If `true`, any replica answers with its committed batches; otherwise only the leader
    /// answers.
    pub any_replica: bool,
    /// Whether the answer hides open and aborted transactions.
    pub isolation: Isolation,
}

/// Which records a reader gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Isolation {
    /// All batches as they are stored, up to the high watermark.
    #[default]
    Uncommitted,
    /// The batches up to the last stable offset. Each aborted one is replaced by a control batch at its last offset.
    Committed,
}

/// Why a client copies a batch. That decides whether the limits of the channel hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CopyPurpose {
    /// The limits hold, as for a producer.
    Import,
    /// No limit holds for a client with `alter` on the cluster. For any other client, a restore is an import.
    Restore,
}

/// A position in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum OffsetSpec {
    /// The log start.
    Earliest,
    /// The high watermark.
    Latest,
    /// The first record at or after a time, by record timestamps. The high watermark if there is
    /// none.
    Time(TimestampMs),
    /// The last stable offset: the first offset of the oldest open transaction, or else the high watermark.
    Stable,
}

impl Request {
    /// Name of the request in metrics and logs.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Metadata { .. } => "Metadata",
            Self::DeleteChannel { .. } => "DeleteChannel",
            Self::Trim { .. } => "Trim",
            Self::InitProducer => "InitProducer",
            Self::Produce { .. } | Self::ProduceIf { .. } => "Produce",
            Self::Fetch(_) => "Fetch",
            Self::OffsetAt { .. } => "OffsetAt",
            Self::NodeStatus { .. } => "NodeStatus",
            Self::ChainAt { .. } => "ChainAt",
            Self::TransferLeader { .. } => "TransferLeader",
            Self::CreateChannels { .. } => "CreateChannels",
            Self::Cluster => "Cluster",
            Self::ClusterName { .. } => "ClusterName",
            Self::DrainNode { .. } => "DrainNode",
            Self::ForgetNode { .. } => "ForgetNode",
            Self::Rebalance { .. } => "Rebalance",
            Self::Balance(_) => "Balance",
            Self::SetCursor { .. } => "SetCursor",
            Self::Cursors { .. } => "Cursors",
            Self::Echo { .. } => "Echo",
            Self::KeepNode { .. } => "KeepNode",
            Self::MoveVotes { .. } => "MoveVotes",
            Self::Verify { .. } => "Verify",
            Self::Settings { .. } => "Settings",
            Self::ConfigureChannel { .. } => "ConfigureChannel",
            Self::Consumers(request) => request.name(),
            Self::Access(request) => request.name(),
            Self::Copy { .. } => "Copy",
            Self::CopyKeys(_) => "CopyKeys",
            Self::Append(_) => "Append",
            Self::Archive => "Archive",
            Self::Backup { .. } => "Backup",
            // Metrics and logs have always had this name.
            Self::Barrier { .. } => "Cut",
            Self::Health(_) => "Health",
            Self::Events(_) => "Events",
            Self::Usage(_) => "Usage",
            Self::Search(_) => "Search",
            Self::Mirror(_) => "Mirror",
            Self::Keys(_) => "Keys",
            Self::Config(_) => "Config",
            Self::Transactions(request) => request.name(),
            Self::Queues(request) => request.name(),
            Self::AddZone { .. } => "AddZone",
            Self::RemoveZone { .. } => "RemoveZone",
        }
    }

    /// The request in words, for error messages: "the request to delete a channel".
    #[must_use]
    pub const fn description(&self) -> &'static str {
        match self {
            Self::Metadata { .. } => "the request for metadata",
            Self::DeleteChannel { .. } => "the request to delete a channel",
            Self::Trim { .. } => "the request to delete records",
            Self::InitProducer => "the request for a producer id",
            Self::Produce { .. } | Self::ProduceIf { .. } => "the request to append records",
            Self::Fetch(_) => "the request to fetch records",
            Self::OffsetAt { .. } => "the request to look up an offset",
            Self::NodeStatus { .. } => "the request for the status of a node",
            Self::ChainAt { .. } => "the request for the chain of a partition",
            Self::TransferLeader { .. } => "the request to transfer a leadership",
            Self::CreateChannels { .. } => "the request to create channels",
            Self::Cluster => "the request for the members of the cluster",
            Self::ClusterName { .. } => "the request about the name of the cluster",
            Self::DrainNode { .. } => "the request to remove a node",
            Self::ForgetNode { .. } => "the request to finish the removal of a node",
            Self::Rebalance { .. } => "the request to rebalance",
            Self::Balance(_) => "the request about the balance of the cluster",
            Self::SetCursor { .. } => "the request to change a cursor",
            Self::Cursors { .. } => "the request for cursors",
            Self::Echo { .. } => "the request for an echo",
            Self::KeepNode { .. } => "the request to cancel the removal of a node",
            Self::MoveVotes { .. } => "the request to move the votes off a node",
            Self::Verify { .. } => "the request to verify a partition",
            Self::Settings { .. } => "the request for the settings of a channel",
            Self::ConfigureChannel { .. } => "the request to configure a channel",
            Self::Consumers(_) => "the request about consumer groups",
            Self::Access(_) => "the request about access control",
            Self::Copy { .. } => "the request to append copied records",
            Self::CopyKeys(_) => "the request about the keys of copied records",
            Self::Append(_) => "the forwarded request to append records",
            Self::Archive => "the request about the archive",
            Self::Backup { .. } => "the request for a step of a backup",
            Self::Barrier { .. } => "the request to prepare a backup",
            Self::Health(_) => "the request about the health of the cluster",
            Self::Events(_) => "the request for events",
            Self::Usage(UsageRequest::Preview(_)) => "the preview of the change",
            Self::Usage(_) => "the request about usage",
            Self::Search(_) => "the request to search records",
            Self::Mirror(_) => "the request about a mirror",
            Self::Keys(_) => "the request about encryption keys",
            Self::Config(_) => "the request about cluster settings",
            Self::Transactions(_) => "the request about transactions",
            Self::Queues(_) => "the request about share groups",
            Self::AddZone { .. } => "the request to add a zone",
            Self::RemoveZone { .. } => "the request to remove a zone",
        }
    }

    /// Whether the request changes the cluster. Such a request may have taken effect even if no
    /// answer arrived.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        match self {
            Self::CreateChannels { .. }
            | Self::DeleteChannel { .. }
            | Self::Trim { .. }
            | Self::Produce { .. }
            | Self::ProduceIf { .. }
            | Self::TransferLeader { .. }
            | Self::ConfigureChannel { .. }
            | Self::DrainNode { .. }
            | Self::KeepNode { .. }
            | Self::MoveVotes { .. }
            | Self::ForgetNode { .. }
            | Self::AddZone { .. }
            | Self::RemoveZone { .. }
            | Self::SetCursor { .. }
            | Self::Copy { .. }
            | Self::Append(_)
            | Self::Barrier { .. }
            | Self::Backup { .. } => true,
            Self::CopyKeys(request) => matches!(request, CopyKeysRequest::Adopt { .. }),
            Self::Rebalance { dry_run } => !*dry_run,
            Self::ClusterName { new } => new.is_some(),
            Self::Balance(request) => request.has_side_effects(),
            Self::Health(request) => {
                matches!(request, HealthRequest::Acknowledge { .. } | HealthRequest::ConfirmTime { .. })
            }
            Self::Consumers(request) => request.has_side_effects(),
            Self::Access(request) => request.has_side_effects(),
            Self::Transactions(request) => request.has_side_effects(),
            Self::Queues(request) => request.has_side_effects(),
            Self::Mirror(request) => request.has_side_effects(),
            Self::Keys(request) => request.has_side_effects(),
            Self::Config(request) => request.has_side_effects(),
            // A producer id that no producer uses changes nothing.
            Self::InitProducer
            | Self::Metadata { .. }
            | Self::Fetch(_)
            | Self::OffsetAt { .. }
            | Self::NodeStatus { .. }
            | Self::ChainAt { .. }
            | Self::Verify { .. }
            | Self::Settings { .. }
            | Self::Cluster
            | Self::Archive
            | Self::Cursors { .. }
            | Self::Events(_)
            | Self::Usage(_)
            | Self::Search(_)
            | Self::Echo { .. } => false,
        }
    }

    /// Whether a client may send the request again if its outcome is unknown.
    #[must_use]
    pub const fn is_repeatable(&self) -> bool {
        if let Self::Mirror(request) = self {
            return request.is_repeatable();
        }
        // A second revert would undo the first.
        if let Self::Config(request) = self {
            return !request.has_side_effects();
        }

        let changes_channel = matches!(
            self,
            Self::CreateChannels { .. } | Self::DeleteChannel { .. } | Self::ConfigureChannel { .. }
        );

        // A second retry would bring back the records that workers have accepted since the first.
        !changes_channel
            && !matches!(
                self,
                Self::Produce { .. }
                    | Self::ProduceIf { .. }
                    | Self::Append(_)
                    | Self::Queues(QueueRequest::Settle { .. })
            )
    }

    /// Whether the request or its answer may contain generations, which are valid in one cluster only.
    #[must_use]
    pub const fn names_generations(&self) -> bool {
        !matches!(
            self,
            Self::NodeStatus { with_logs: false }
                | Self::Cluster
                | Self::Echo { .. }
                | Self::Health(HealthRequest::Verdict)
        )
    }

    /// Whether the request appends its payload to a log.
    #[must_use]
    pub const fn appends_batch(&self) -> bool {
        matches!(self, Self::Produce { .. } | Self::ProduceIf { .. } | Self::Copy { .. })
    }

    /// Whether the request needs a payload. All other requests must have none.
    #[must_use]
    pub const fn takes_payload(&self) -> bool {
        self.appends_batch()
            || matches!(
                self,
                Self::Echo { .. }
                    | Self::Queues(QueueRequest::Restore { .. } | QueueRequest::WriteLetters { .. })
            )
    }
}
