//! Answers of the native protocol.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::certificates::{CertificateStatus, Revocation};
use tidelog_wire::ids::{
    BootEpoch, CertificateId, Chain, ChannelUuid, ClusterId, Generation, GroupId, Incarnation, LogId, NodeId,
    Offset, ProducerId, RaftIndex, ReplicaId, Term, TimestampMs,
};
use tidelog_wire::keys::MasterKeyId;

use super::appends::AppendedPart;
use super::backup::{ArchiveInfo, BackupProgress};
use super::balance::BalanceAnswer;
use super::cluster::ClusterInfo;
use super::consumers::{ConsumerGroupInfo, ConsumerGroupSummary};
use super::events::EventPage;
use super::failure::ErrorReply;
use super::health::{Health, NodeReport};
use super::keys::KeyAnswer;
use super::mirrors::MirrorAnswer;
use super::queues::QueueAnswer;
use super::search::SearchAnswer;
use super::settings::ConfigAnswer;
use super::tokens::{TokenError, TokenLogin};
use super::transactions::TransactionAnswer;
use super::usage::UsageAnswer;
use crate::access::Acl;
use crate::quotas::{Entity, Rates};

/// The answer to a request. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the answers explain the fields")]
pub enum Answer {
    /// To `Metadata`.
    Metadata(MetadataInfo),
    /// To `DeleteChannel`: the deleted generation.
    ChannelDeleted { generation: Generation },
    /// To `Trim`: the oldest offset kept.
    Trimmed { log_start: Offset },
    /// To `InitProducer`: the new producer.
    Producer { id: ProducerId, epoch: i16 },
    /// To `Produce`: the batch is durable on a quorum.
    Produced {
        /// Offset of the batch's first record.
        base_offset: Offset,
        /// Offset of the batch's last record.
        last_offset: Offset,
        /// Chain of the log up to and including the batch.
        chain: Chain,
        /// When the leader appended the batch.
        append_time: TimestampMs,
        /// The batch was a retry and was in the log already. Nothing was appended.
        duplicate: bool,
    },
    /// To `Fetch`. The payload holds the batches back to back.
    Fetched {
        /// First uncommitted offset, as far as this node knows.
        high_watermark: Offset,
        /// First offset of the oldest open transaction, or else the high watermark.
        last_stable_offset: Offset,
        /// Oldest offset kept.
        log_start: Offset,
        /// Offset of the next fetch: the one after the last returned batch, or the requested offset
        /// if the answer has no batch.
        next_offset: Offset,
        /// Below this offset there may be gaps between the batches: compaction has removed records, or the node has
        /// replaced aborted batches.
        compacted_to: Offset,
    },
    /// To `OffsetAt`.
    Offset { offset: Offset },
    /// To `NodeStatus`.
    NodeStatus(Box<NodeStatus>),
    /// To `ChainAt`: the chain of all batches before the offset.
    Chain { chain: Chain },
    /// To `TransferLeader`: the transfer has started. The metadata shows the new leader once it has
    /// taken over.
    TransferStarted,
    /// To `CreateChannels`: the result for each channel, in the order of the request.
    ChannelsCreated(Vec<Result<CreatedChannel, ErrorReply>>),
    /// To `Cluster`.
    Cluster(Box<ClusterInfo>),
    /// To `DrainNode`, `KeepNode`, `MoveVotes`, `ForgetNode`, `SetCursor`, `ConfigureChannel`, and
    /// changes of consumer groups, users and rules: the change is committed.
    Done,
    /// To `Rebalance`: the steps that were taken, or that a dry run would take, as text. They change
    /// the wanted replicas of groups, and the leaders.
    Balance { replicas: Vec<String>, leaders: Vec<String> },
    /// To `Cursors`.
    Cursors(Vec<CursorInfo>),
    /// To `Echo`. The payload equals the payload of the request. `peer_ns` is the round-trip time to
    /// the other node in nanoseconds, if the request named one.
    Echoed { peer_ns: Option<u64> },
    /// To `Verify`.
    Verified(VerifiedPart),
    /// To `ConsumerRequest::List`.
    ConsumerGroups(Vec<ConsumerGroupSummary>),
    /// To `ConsumerRequest::Describe`. `None` if there is no such consumer group.
    ConsumerGroup(Option<Box<ConsumerGroupInfo>>),
    /// To `Settings`: all settings, by name.
    Settings(Vec<SettingInfo>),
    /// To `AccessRequest::Users`: the names of all users.
    Users(Vec<String>),
    /// To `AccessRequest::Acls`: all rules.
    Acls(Vec<Acl>),
    /// To `AccessRequest::SaltCluster`.
    SaltCluster(ClusterId),
    /// To `Archive`.
    Archive(ArchiveInfo),
    /// To `Backup`.
    Backup(BackupProgress),
    /// To `HealthRequest::Verdict`.
    Health(Box<Health>),
    /// To `HealthRequest::Report`.
    Report(Box<NodeReport>),
    /// To `Events`.
    Events(EventPage),
    /// To `Usage`.
    Usage(UsageAnswer),
    /// To `AccessRequest::Revocations`, ascending by id. `current` says whether a majority has confirmed the list.
    Revocations { revoked: Vec<(CertificateId, Revocation)>, current: bool },
    /// To `AccessRequest::Certificates`.
    Certificates(Box<CertificateStatus>),
    /// To `Barrier`. For the step `Note`, it has the last entry in the copy.
    Barrier { noted: Option<(Term, RaftIndex)> },
    /// To `Transactions`, unless it aborts one.
    Transactions(TransactionAnswer),
    /// To `AccessRequest::Quotas`, ascending by entity.
    Quotas(Vec<(Entity, Rates)>),
    /// To `Queues`, unless it only changes something.
    Queues(QueueAnswer),
    /// To `AccessRequest::Restore`, instead of `Done`: all or a part of the item stays removed.
    StaysRemoved,
    /// To `Balance`, unless it changes something.
    Balancing(BalanceAnswer),
    /// To `ClusterName`. `None` if the cluster has none.
    ClusterName(Option<String>),
    /// To `Append`: a result for each batch, in order.
    Appended(Vec<Result<AppendedPart, ErrorReply>>),
    /// To `Search`.
    Search(SearchAnswer),
    /// To `Mirror`.
    Mirror(Box<MirrorAnswer>),
    /// To `AccessRequest::CheckToken`.
    Token(Result<TokenLogin, TokenError>),
    /// To `AccessRequest::TokenPrefixes`: one for each issuer. Empty if the node accepts no tokens.
    TokenPrefixes(Vec<String>),
    /// To `Keys`.
    Keys(KeyAnswer),
    /// To `CopyKeysRequest::MasterKeys`. `None` if the cluster does not encrypt.
    MasterKeys(Option<Vec<MasterKeyId>>),
    /// To `CopyKeysRequest::Chains`, in their order.
    KeyedChains(Vec<Chain>),
    /// To `Config`.
    Config(ConfigAnswer),
}

impl Answer {
    /// Whether a payload may come with it.
    #[must_use]
    pub const fn may_have_payload(&self) -> bool {
        matches!(self, Self::Fetched { .. } | Self::Echoed { .. } | Self::Queues(QueueAnswer::Taken(_)))
    }
}

/// The result of verifying one part of a log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct VerifiedPart {
    /// Start of the next part. Equals the high watermark after the last part.
    pub next: Offset,
    /// First uncommitted offset, as far as this node knows.
    pub high_watermark: Offset,
    /// Size of the batches that passed the check, in bytes.
    pub bytes: u64,
    /// Up to where the replica has only the last record of each key. 0 if the log is not compacted.
    pub compacted_to: Offset,
    /// Up to where it has no tombstones.
    pub tombstones_to: Offset,
    /// Sum of the hashes of the batches in this part below `compacted_to`. Over a whole log, it is the same on
    /// all replicas that have compacted equally far.
    pub contents: u64,
    /// Ranges that this node cannot read, in ascending order.
    pub bad: Vec<BadRange>,
    /// Number of offsets that this node has dropped to make space for a snapshot. They are not verified, and not in `bad`.
    pub dropped_offsets: u64,
}

/// A range of offsets that a node cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BadRange {
    /// First offset.
    pub start: Offset,
    /// Offset after the last one.
    pub end: Offset,
    /// The error of the operating system if the disk refused to read the bytes. `None` if the bytes
    /// failed the check.
    pub refused: Option<String>,
}

/// A setting of a channel or of a share group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SettingInfo {
    /// Its name, as in Kafka.
    pub name: String,
    /// Its value, as in Kafka.
    pub value: String,
    /// Whether the channel or the group has this value of its own. Otherwise it is a default of the nodes.
    pub is_set: bool,
    /// Whether users can change the value. Otherwise the nodes set it.
    pub can_change: bool,
    /// Whether the nodes act on the value. If `false`, they only store it.
    pub is_enforced: bool,
}

/// A new channel whose logs are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CreatedChannel {
    /// Generation of the channel.
    pub generation: Generation,
    /// UUID of the same generation.
    pub uuid: ChannelUuid,
}

/// A named position in a log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CursorInfo {
    /// Name of the cursor.
    pub name: String,
    /// Position of the cursor.
    pub offset: Offset,
}

/// The cluster, as the answering node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MetadataInfo {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// All registered nodes.
    pub nodes: Vec<NodeInfo>,
    /// The requested channels.
    pub channels: Vec<ChannelInfo>,
}

/// A node and its addresses. Addresses have the form `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeInfo {
    /// Id of the node.
    pub node: NodeId,
    /// Address of the native protocol.
    pub native: String,
    /// Address of the Kafka protocol, if the node serves it.
    pub kafka: Option<String>,
    /// Address of the admin HTTP server. It begins with `https://` if the server demands TLS.
    pub admin: String,
    /// Release that the node runs.
    pub version: String,
    /// Its zone, if it has one.
    pub zone: Option<String>,
}

/// A channel.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChannelInfo {
    /// Name of the channel.
    pub name: String,
    /// Generation of the channel.
    pub generation: Generation,
    /// UUID of the same generation.
    pub uuid: ChannelUuid,
    /// Whether the channel is ready for records.
    pub state: ChannelState,
    /// Intended number of replicas of each partition.
    pub replicas: u32,
    /// Size at which a segment is sealed.
    pub segment_bytes: u64,
    /// Largest batch in bytes. `None`: the limit in the welcome of the leader.
    pub batch_bytes_max: Option<u64>,
    /// The partitions, ordered by number.
    pub partitions: Vec<PartitionInfo>,
}

/// State of a channel's generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChannelState {
    /// The groups are opening its logs.
    Creating,
    /// It accepts records.
    Active,
    /// The groups are closing its logs.
    Deleting,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PartitionInfo {
    /// Log of the partition.
    pub log: LogId,
    /// Group that replicates the log.
    pub group: GroupId,
    /// Leader of the group, if known.
    pub leader: Option<NodeId>,
    /// Nodes that have a replica of the group.
    pub replicas: Vec<NodeId>,
}

/// State of the answering node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeStatus {
    /// Id, addresses and release of the node.
    pub info: NodeInfo,
    /// Incarnation of its data directory.
    pub incarnation: Incarnation,
    /// Counts its starts.
    pub boot_epoch: BootEpoch,
    /// Process id.
    pub pid: u32,
    /// Whether the node is ready.
    pub ready: bool,
    /// Progress of the recovery after a start.
    pub recovery: RecoveryProgress,
    /// State of its replicas.
    pub groups: Vec<GroupInfo>,
    /// State of its logs, if requested.
    pub logs: Vec<LogInfo>,
    /// When the node's certificate expires. `None` if it never does.
    pub certificate_expires: Option<TimestampMs>,
    /// The disk of its data directory.
    pub disk: DiskInfo,
    /// Old records that the node has removed since its start, as the leader of their log.
    pub removed: Vec<RemovedInfo>,
}

/// A disk with a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct DiskInfo {
    /// Free bytes.
    pub free_bytes: u64,
    /// Seconds until it is full, if usage grows as during the last day. `None` if it does not grow.
    pub full_in_seconds: Option<u64>,
}

/// Old records that one setting no longer kept.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct RemovedInfo {
    /// Name of the setting, such as `retention.ms`.
    pub setting: String,
    /// Number of records.
    pub records: u64,
    /// Bytes of their segment files, on one replica.
    pub bytes: u64,
}

/// Progress of the recovery after a start.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecoveryProgress {
    /// Name of the current phase.
    pub phase: String,
    /// Completed steps.
    pub done: u64,
    /// All steps, as far as known.
    pub total: u64,
}

/// State of one replica on this node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupInfo {
    /// Group of the replica.
    pub group: GroupId,
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Its raft role.
    pub role: ReplicaRole,
    /// Its current term.
    pub term: Term,
    /// Last index that it knows to be committed.
    pub committed: RaftIndex,
    /// Last index that it has applied.
    pub applied: RaftIndex,
    /// Last index in its raft log on disk.
    pub last: RaftIndex,
    /// Term of the entry at `last`.
    pub last_term: Term,
    /// Leader of the group, if known.
    pub leader: Option<NodeId>,
    /// The other replicas, if this one leads.
    pub peers: Vec<PeerInfo>,
}

/// Raft role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReplicaRole {
    /// Follows a leader, or waits for one.
    Follower,
    /// Candidate in an election or in a pre-vote.
    Candidate,
    /// Leads the group.
    Leader,
    /// Receives entries, but does not vote.
    Learner,
    /// Stopped on this node because of an error or lost state. It takes no part in the group.
    Halted,
    /// No longer a member of the group.
    Removed,
}

/// Another replica, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerInfo {
    /// Node of the replica.
    pub node: NodeId,
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Last index that is durable on the replica.
    pub match_index: RaftIndex,
    /// Whether the leader heard from it recently.
    pub active: bool,
    /// Whether it is a learner.
    pub learner: bool,
    /// Whether it has durably stored all entries that were committed a moment ago.
    pub caught_up: bool,
}

/// State of one log on this node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogInfo {
    /// Id of the log.
    pub log: LogId,
    /// Group that replicates the log.
    pub group: GroupId,
    /// Oldest offset kept.
    pub log_start: Offset,
    /// Next offset that this node assigns.
    pub end: Offset,
    /// Chain at `end`.
    pub chain: Chain,
    /// Ranges that this node cannot read.
    pub damaged: Vec<DamagedRange>,
    /// Bytes of its segment files. `None` if they were not measured.
    pub bytes: Option<u64>,
}

/// A range of offsets that this node cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DamagedRange {
    /// First offset.
    pub start: Offset,
    /// Offset after the last one.
    pub end: Offset,
}
