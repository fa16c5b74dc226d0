//! The result of an applied command, which its proposer waits for. It is the same on every replica, because
//! apply is deterministic.
//!
//! A [`Refusal`] is an outcome too: the command was committed, but not carried out. A refusal normally
//! changes nothing. The main exception is a refused write of a transaction, which may already have aborted an
//! older transaction of its producer. The reason depends only on the entries and the state of the raft group.
//! A local failure, such as a full disk, is not an outcome. It stops apply: see
//! [`crate::machine::ApplyError`].
//!
//! Outcomes are never stored. They have an encoding, because a node that forwards a command gets its outcome
//! over the network.

use std::collections::BTreeSet;
use std::fmt;

use tidelog_engine::log::compaction::CompactionGoal;
use tidelog_wire::codes::Coded;
use tidelog_wire::encode_enum;
use tidelog_wire::fields::{FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{
    BootEpoch, Chain, Generation, GroupId, Incarnation, LogId, NodeId, Offset, ProducerEpoch, ProducerId,
    RaftIndex, ReplicaId, TimestampMs,
};
use tidelog_wire::zones::{ZONE_NAME_RULE, ZONES_MAX, instead_of};

use crate::channels::NameProblem;
use crate::cluster::NodeState;
use crate::keys::KeyRefusal;
use crate::mirrors::MirrorRefusal;
use crate::mirrors::ModeRefusal;
use crate::queues::QueueRefusal;
use crate::transactions::TransactionRefusal;

encode_enum! {
    /// The result of an applied command.
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the outcomes explain the fields")]
    pub enum Outcome {
        /// The log has the batch. A `duplicate` is a batch that a producer retried and that the log
        /// already has: nothing was appended, and `chain` is that after the original batch.
        1 = Appended {
            base_offset: Offset,
            last_offset: Offset,
            chain: Chain,
            append_time: TimestampMs,
            duplicate: bool,
        },
        /// All the logs are open.
        2 = LogsOpened,
        /// All logs of the generations are closed.
        3 = LogsClosed,
        /// The log starts here now, or already did.
        4 = LogStartSet { start: Offset },
        /// The replicas compact the log up to this goal, or already have.
        5 = CompactionGoalSet(goal: CompactionGoal),
        /// The segment takes no more appends.
        6 = SegmentEnded,
        /// The replicas take a checkpoint.
        7 = CheckpointDue,
        /// The producers were removed.
        8 = ProducersExpired,
        /// The cursor is set.
        9 = CursorSet { offset: Offset },
        /// The cursor does not exist any more, or never did.
        10 = CursorDeleted,
        /// The consumer groups have the change, or already had it.
        11 = ConsumersChanged,
        /// The apply version of the raft group.
        12 = ApplyVersionRaised { version: u16 },
        /// The catalogue has the node's record.
        13 = NodeRegistered,
        /// The raft group has the change, or already had it.
        14 = Noted,
        /// The catalogue has the raft group.
        15 = GroupCreated { group: GroupId },
        /// The catalogue has a replica of the raft group on the node.
        16 = ReplicaPlaced { replica: ReplicaId },
        /// One result for each channel, in the order of the command: its generation.
        17 = ChannelsCreated(results: Vec<Result<Generation, Refusal>>),
        /// One result for each deletion, in the order of the command.
        18 = ChannelsDeleted(results: Vec<Result<(), Refusal>>),
        /// A new producer id, never assigned before.
        19 = ProducerMinted(producer: ProducerId),
        /// The command was committed, but not carried out.
        20 = Refused(refusal: Refusal),
        /// The catalogue has the notes of a node, or already had them.
        21 = Recorded,
        /// The coordinator has the change, or already had it. `producer` is the current run of the transactional id,
        /// and `open` the number of its open transaction.
        22 = Transactional { producer: ProducerEpoch, open: Option<u64> },
        /// The transactions of the raft group have the change, or already had it.
        23 = TransactionsChanged,
        /// The queues have the change. It is their new revision.
        24 = QueuesChanged { revision: RaftIndex },
        /// The raft group has given logs to this new one.
        25 = GroupSplit { child: GroupId },
        /// The idempotency key belongs to this request, whose records are distributed over so many partitions.
        26 = KeyReserved { partitions: u32 },
        /// The idempotency keys were removed.
        27 = KeysExpired,
        /// The mirrored log has the batches, and ends here. `trimmed`: the source starts above its previous start.
        28 = Mirrored { end: Offset, chain: Chain, trimmed: bool },
        /// One outcome for each append of a bundle, in order. No node forwards a bundle, so none sends this outcome.
        29 = Bundled(outcomes: Vec<Outcome> as elsewhere OmittedField),
    }
}

/// Marks a field that the encoding leaves out. An outcome within an outcome would need a recursive decoder.
struct OmittedField;

trait MarkedFieldWriter {
    fn elsewhere(&mut self, _: &[Outcome], _: OmittedField) {}
}

trait MarkedFieldReader {
    fn elsewhere(&mut self, field: &'static str, _: OmittedField) -> Result<Vec<Outcome>, MalformedField> {
        Err(MalformedField { field, problem: "is never sent" })
    }
}

impl MarkedFieldWriter for FieldWriter {}
impl MarkedFieldReader for FieldReader<'_> {}

/// The kind of the outcome in words, for the message about an outcome that its receiver did not expect.
impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Refused(refusal) => return write!(out, "refused: {refusal}"),
            Self::Appended { .. } => "records were appended",
            Self::LogsOpened => "logs were opened",
            Self::LogsClosed => "logs were closed",
            Self::LogStartSet { .. } => "the log start was set",
            Self::CompactionGoalSet(_) => "the goal of compaction was set",
            Self::SegmentEnded => "a segment was ended",
            Self::CheckpointDue => "a checkpoint is due",
            Self::ProducersExpired => "producers have expired",
            Self::CursorSet { .. } => "a cursor was set",
            Self::CursorDeleted => "a cursor was deleted",
            Self::ConsumersChanged => "consumer groups were changed",
            Self::ApplyVersionRaised { .. } => "the apply version was raised",
            Self::NodeRegistered => "a node was registered",
            Self::Noted => "the command was noted",
            Self::GroupCreated { .. } => "a raft group was created",
            Self::ReplicaPlaced { .. } => "a replica was placed",
            Self::ChannelsCreated(_) => "results of creating channels",
            Self::ChannelsDeleted(_) => "results of deleting channels",
            Self::ProducerMinted(_) => "a producer id was issued",
            Self::Recorded => "the command was recorded",
            Self::Transactional { .. } => "the state of a transactional id",
            Self::TransactionsChanged => "transactions were changed",
            Self::QueuesChanged { .. } => "work queues were changed",
            Self::GroupSplit { .. } => "a raft group was split",
            Self::KeyReserved { .. } => "a key was reserved",
            Self::KeysExpired => "keys have expired",
            Self::Mirrored { .. } => "records were mirrored",
            Self::Bundled(_) => "results of several commands",
        };
        out.write_str(text)
    }
}

impl Outcome {
    /// The outcome of each [part](crate::command::Command::into_parts) of its command.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        if let Self::Bundled(outcomes) = self { outcomes } else { std::slice::from_ref(self) }
    }

    /// Whether the command may have changed the catalogue, or the work that remains for its intent.
    #[must_use]
    pub const fn changes_intent(&self) -> bool {
        match self {
            Self::LogsOpened
            | Self::LogsClosed
            | Self::ApplyVersionRaised { .. }
            | Self::NodeRegistered
            | Self::Noted
            | Self::GroupCreated { .. }
            | Self::GroupSplit { .. }
            | Self::ReplicaPlaced { .. }
            | Self::ChannelsCreated(_)
            | Self::ChannelsDeleted(_) => true,
            Self::Appended { .. }
            | Self::CursorSet { .. }
            | Self::CursorDeleted
            | Self::ConsumersChanged
            | Self::LogStartSet { .. }
            | Self::CompactionGoalSet(_)
            | Self::SegmentEnded
            | Self::CheckpointDue
            | Self::ProducersExpired
            | Self::KeyReserved { .. }
            | Self::KeysExpired
            | Self::Mirrored { .. }
            | Self::Bundled(_)
            | Self::ProducerMinted(_)
            | Self::Recorded
            | Self::Transactional { .. }
            | Self::TransactionsChanged
            | Self::QueuesChanged { .. }
            | Self::Refused(_) => false,
        }
    }
}

encode_enum! {
    /// The reason why a command was not carried out.
    #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
    #[expect(missing_docs, reason = "the messages explain the fields")]
    pub enum Refusal {
        /// This raft group never opened the log.
        #[error("{log:#} is not open in this raft group")]
        1 = LogUnknown { log: LogId },
        /// The channel of the log was deleted.
        #[error("{log:#} is closed: its channel was deleted")]
        2 = LogClosed { log: LogId },
        /// The bytes are not exactly one valid record batch.
        #[error("the batch is not valid: {reason}")]
        3 = InvalidBatch { reason: String },
        /// The sequence number does not follow the producer's last one, or the retried batch is too old
        /// to be remembered.
        #[error("producer {producer}: sequence {found}, expected {expected}")]
        4 = OutOfOrderSequence { producer: ProducerId, expected: i32, found: i32 },
        /// The log does not know the producer, and the sequence number is not 0. Either an earlier batch is
        /// missing, or the log has forgotten the producer.
        #[error("producer {producer}: sequence {found}, but the log has no earlier batch of it")]
        5 = UnknownProducer { producer: ProducerId, found: i32 },
        /// A newer epoch of the same producer has already appended.
        #[error("producer {producer}: epoch {found} is fenced by epoch {current}")]
        6 = ProducerFenced { producer: ProducerId, current: i16, found: i16 },
        /// The leader epoch reached its maximum. The channel must be created again with another name.
        #[error("{log:#}: the leader epochs are exhausted; create a channel with another name")]
        7 = EpochExhausted { log: LogId },
        /// The offset is outside the log.
        #[error("{log:#}: offset {asked} is outside {start}..={end}")]
        8 = OffsetOutOfRange { log: LogId, asked: Offset, start: Offset, end: Offset },
        /// A copied batch does not continue the log: another writer has appended, or the batch was copied
        /// before.
        #[error("{log:#}: the batch is for offset {asked}, but the log ends at {end} with chain {chain}")]
        9 = OtherHistory { log: LogId, asked: Offset, end: Offset, chain: Chain },
        /// The raft group has the maximum number of logs.
        #[error("the raft group already has {max} logs, the maximum")]
        10 = TooManyLogs { max: u32 },
        /// A catalogue command reached a data group, or a data command the meta group.
        #[error("raft group {group} does not accept this command")]
        11 = WrongGroup { group: GroupId },
        /// The record comes from an older start of the node.
        #[error("node {node}: boot epoch {found} is older than the known one, {known}")]
        12 = StaleNode { node: NodeId, found: BootEpoch, known: BootEpoch },
        /// The record has another incarnation than the catalogue: the data directory was formatted
        /// again.
        #[error(
            "node {node} is registered with another data directory (incarnation {known}, found {found}); if its \
             volume is not mounted, mount it"
        )]
        13 = OtherIncarnation { node: NodeId, found: Incarnation, known: Incarnation },
        /// The data directory is retired permanently: the node continued with another one, or was
        /// removed.
        #[error(
            "incarnation {incarnation} of node {node} is retired and cannot rejoin: keep its data directory, \
             and read the log of that node"
        )]
        14 = IncarnationRetired { node: NodeId, incarnation: Incarnation },
        /// No node with this id has joined.
        #[error("node {node} is not a member of the cluster: start it with --join")]
        15 = UnknownNode { node: NodeId },
        /// The command is not allowed in the node's current state.
        #[error("node {node} is {state}")]
        16 = NodeState { node: NodeId, state: NodeState },
        /// The drain can no longer be cancelled.
        #[error("node {node} is drained and is leaving the cluster: wait until it has left, then add it again")]
        17 = NodeLeaves { node: NodeId },
        /// The node still has replicas, so it cannot be removed.
        #[error("node {node} still has {replicas} replicas")]
        18 = NodeNotEmpty { node: NodeId, replicas: u32 },
        /// The command needs more nodes than are available, or than would remain after it.
        #[error("{nodes} nodes are not enough: {needed} are needed")]
        19 = TooFewNodes { nodes: u32, needed: u32 },
        /// The cluster has fewer nodes than the requested number of replicas, rounded up to an odd
        /// number.
        #[error("{asked} replicas need {needed} nodes, since a channel has 1, 3 or 5; there are {nodes}")]
        20 = TooFewNodesForReplicas { asked: u32, needed: u32, nodes: u32 },
        /// The raft group does not exist.
        #[error("there is no raft group {group}")]
        21 = UnknownGroup { group: GroupId },
        /// The new raft group does not have the next free group id.
        #[error("raft group {asked} cannot be created: the next id is {next}")]
        22 = GroupOutOfTurn { asked: GroupId, next: GroupId },
        /// The cluster has the maximum number of raft groups.
        #[error("the cluster already has {max} raft groups, the maximum")]
        23 = TooManyGroups { max: u32 },
        /// The raft group does not have this replica.
        #[error("raft group {group} has no replica {replica}")]
        24 = UnknownReplica { group: GroupId, replica: ReplicaId },
        /// The raft group would lose its only voter.
        #[error("replica {replica} is the only voter of raft group {group}")]
        25 = LastVoter { group: GroupId, replica: ReplicaId },
        /// The log has the maximum number of cursors.
        #[error("{log:#} already has {max} cursors, the maximum")]
        26 = TooManyCursors { log: LogId, max: u32 },
        /// The raft group cannot store more consumer groups or offsets.
        #[error(
            "consumer groups reach a limit: {groups_max} consumer groups or {bytes_max} bytes in one raft group; \
             delete consumer groups that are not in use"
        )]
        27 = ConsumersFull { groups_max: u32, bytes_max: u64 },
        /// The catalogue has its maximum number of consumer groups.
        #[error(
            "the cluster has {max} consumer groups, which is the limit; delete unused ones, and wait for an hour"
        )]
        28 = ClaimsFull { max: u32 },
        /// The command comes from an earlier term, or its claim for a new consumer group has expired.
        #[error(
            "this node may no longer coordinate the consumer group; find its coordinator, then repeat the request"
        )]
        51 = NotCoordinator,
        /// A node does not support this command yet, so it was not proposed.
        #[error(
            "a node supports only apply version {supported}, this command needs {needed}: upgrade all nodes and start them"
        )]
        29 = UpgradeIncomplete { supported: u16, needed: u16 },
        /// All nodes support the command, but the raft group has not adopted its apply version yet. Retry
        /// shortly.
        #[error("raft group {group} still uses apply version {current}, this command needs {needed}; retry shortly")]
        30 = ApplyVersionTooLow { group: GroupId, current: u16, needed: u16 },
        /// The node's release does not support the apply version of the cluster.
        #[error(
            "node {node} supports apply version {known}, the cluster uses {needed}: install the release of the other nodes \
             on it, and leave `raft.apply_version_max` unset"
        )]
        31 = NodeTooOld { node: NodeId, known: u16, needed: u16 },
        /// The catalogue has the maximum number of nodes.
        #[error("the catalogue already has {max} nodes, the maximum")]
        32 = TooManyNodes { max: u32 },
        /// The name is not a valid name of a channel or cursor.
        #[error("name: {reason}; allowed are 1 to 249 of A-Z a-z 0-9 . _ -, but neither `.` nor `..`")]
        33 = InvalidName { reason: NameProblem },
        /// A channel with this name exists.
        #[error("the channel exists, as generation {generation}")]
        34 = ChannelExists { generation: Generation },
        /// The previous channel with this name is still being deleted. Retry shortly.
        #[error("the channel is being deleted, as generation {generation}; retry shortly")]
        35 = ChannelBeingDeleted { generation: Generation },
        /// Another channel has this UUID. Choose another UUID.
        #[error("another channel, with generation {generation}, already has this UUID")]
        36 = UuidTaken { generation: Generation },
        /// No channel has this generation, or no longer.
        #[error("no channel has generation {generation}")]
        37 = UnknownGeneration { generation: Generation },
        /// The number of partitions is out of range.
        #[error("{asked} partitions; allowed are 1 to {max}")]
        38 = PartitionsOutOfRange { asked: u32, max: u32 },
        /// A channel cannot lose partitions.
        #[error("{asked} partitions are fewer than the {present} that the channel has")]
        39 = FewerPartitions { asked: u32, present: u32 },
        /// The logs of the channel are not open yet. Retry shortly.
        #[error("the partitions of channel generation {generation} are not open yet; retry shortly")]
        40 = ChannelNotOpen { generation: Generation },
        /// The catalogue has the maximum number of default settings.
        #[error("there are already default settings for {max} name prefixes such as `logs.*`, the maximum")]
        41 = TooManyDefaults { max: u32 },
        /// A value that the setting cannot have.
        #[error("setting {name}: the value {value} is not allowed")]
        42 = SettingOutOfRange { name: String, value: String },
        /// The cluster has the maximum number of channels.
        #[error("the cluster already has {max} channels, the maximum")]
        43 = TooManyChannels { max: u32 },
        /// The new partitions would exceed the cluster's limit on the partitions of all channels
        /// together.
        #[error("{asked} more partitions would exceed the cluster's limit of {max}")]
        44 = TooManyPartitions { asked: u32, max: u32 },
        /// The number of replicas is out of range.
        #[error("{asked} replicas; allowed are 1, 3 and 5")]
        45 = ReplicasOutOfRange { asked: u32, max: u32 },
        /// The segment size is out of range.
        #[error("segments of {asked} bytes; allowed are {min} to {max}")]
        46 = SegmentBytesOutOfRange { asked: u64, min: u64, max: u64 },
        /// The first offset of a new channel is too high.
        #[error("start offset {asked}; the highest one allowed is {max}")]
        47 = StartOffsetOutOfRange { asked: Offset, max: Offset },
        /// A user or a rule that cannot be stored.
        #[error("{problem}")]
        #[code(none)]
        48 = InvalidAccess { problem: String },
        /// The cluster has the maximum number of users or rules.
        #[error("the cluster already has {max} {what}, the maximum: remove some that are not in use")]
        49 = TooMuchAccess { what: String, max: u32 },
        /// No more ids of this kind are left.
        #[error("the maximum number of {counter} is reached")]
        50 = Exhausted { counter: String },
        /// The zone of a node is not declared.
        #[error(
            "E1290 node {node} is configured for zone `{zone}`, but in the cluster {}: correct `zone` and restart the \
             node, or declare a new zone with `tidelog cluster zone add {zone}`",
            instead_of(zone, declared)
        )]
        52 = UndeclaredZone { node: NodeId, zone: String, declared: BTreeSet<String> },
        /// A node is still in the zone.
        #[error("node {node} is in zone `{zone}`: remove the node first, or restart it with another zone")]
        53 = ZoneInUse { zone: String, node: NodeId },
        /// The name of a zone is not valid, or the cluster has the maximum number of zones.
        #[error("a zone has a name of {ZONE_NAME_RULE}, and a cluster has at most {ZONES_MAX} zones")]
        54 = InvalidZone,
        /// The state of a transaction does not allow the command.
        #[error("{reason}")]
        55 = Transaction { reason: TransactionRefusal },
        /// The state of a queue or a share group does not allow the command.
        #[error("{reason}")]
        56 = Queue { reason: QueueRefusal },
        /// The owner of the batch has its share of the log's producers. Retry later.
        #[error("{log:#}: this principal has {active} active producers, which is its share")]
        57 = TooManyProducers { log: LogId, active: u64 },
        /// A new leader has proposed the batch before it knew the apply version of its raft group. Retry.
        #[error("producer {producer} has an owner, but the entry names none")]
        58 = OwnerMissing { producer: ProducerId },
        /// The plan of a split is out of date.
        #[error("raft group {group} cannot be split now: it is changing, or does not have all of these logs open")]
        59 = CannotSplit { group: GroupId },
        /// A split has given the log to another raft group. Nothing was changed.
        #[error("{log:#} has moved to raft group {group}; retry there")]
        60 = LogMoved { log: LogId, group: GroupId },
        /// No other node could take the leaders.
        #[error("node {node} is the last one that may lead: add a node, or undo the drain of another one")]
        61 = LastLeadingNode { node: NodeId },
        /// A setting of the balance is too low.
        #[error("{asked} {what}; allowed are at least {min}")]
        62 = BalanceOutOfRange { what: String, asked: u64, min: u64 },
        /// The plan for the replicas of a raft group is out of date.
        #[error("raft group {group} has changed since this step was planned")]
        63 = StalePlan { group: GroupId },
        /// An earlier request had the same idempotency key, but records with the hash `content`.
        #[error("the idempotency key belongs to another request")]
        64 = KeyReused { content: u64 },
        /// The owner has its share of the raft group's idempotency keys. Retry later.
        #[error("this principal has {kept} idempotency keys, which is its share")]
        65 = TooManyKeys { kept: u64 },
        /// An earlier attempt of the request has distributed its records differently.
        #[error("the first request with this idempotency key has found {partitions} partitions")]
        66 = OtherPartitions { partitions: u32 },
        /// The log is read-only or mirrored, or cannot take a copy.
        #[error("{log:#}: {reason}")]
        67 = Mode { log: LogId, reason: ModeRefusal },
        /// The mirrors of the cluster do not allow the command.
        #[error("{reason}")]
        68 = Mirror { reason: Box<MirrorRefusal> },
        /// The keys of the cluster do not allow the command.
        #[error("{reason}")]
        69 = Keys { reason: KeyRefusal },
        /// The batch is plain or has an earlier key, because the log got its key while the batch was on its way. Retry.
        #[error("{log:#} has got a new key; retry")]
        70 = StaleKey { log: LogId },
        /// The trial of cluster settings has ended, or is out of date.
        #[error("another change of the cluster settings has come between, or the trial has timed out; repeat the command")]
        71 = StaleSettings,
        /// The log does not end where a conditional append has expected.
        #[error("the log ends at offset {end}, but the append expects {expected}")]
        72 = Conflict { expected: Offset, end: Offset },
    }
}

#[cfg(test)]
mod tests;
