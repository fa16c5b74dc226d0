//! Requests of clients and responses of nodes: what a front-end passes to the broker, and gets back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_broker::{
    AppendedRecords, BrokerError, FetchedBatches, ProduceOutcome, Protocol, Setting, SettingChange,
};
use tidelog_messages::kafka::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ErrorCode, JoinGroupRequest,
    JoinGroupResponse, SyncGroupRequest,
};
use tidelog_messages::protocol::{
    AccessRequest, AcknowledgeType, Acknowledgement, AcquiredRange, ChannelInfo, DeadLetterAction,
    DeadLetterInfo, FailureReport, NewChannel, SettleResult, ShareGroupInfo, TakeRequest,
};
use tidelog_wire::batch::Batch;
use tidelog_wire::ids::{ChannelUuid, Generation, LogId, NodeId, Offset, ProducerEpoch, ProducerId};
use tidelog_wire::records::TransactionEnd;

use super::appender::Attempt;
use super::poster::Post;

/// The user whose permission comes and goes. All other clients are administrators.
pub(crate) const GUEST: &str = "guest";
/// The user whose quota counts for all producers.
pub(crate) const METERED: &str = "metered";

/// The name of a channel.
pub(crate) fn channel_name(number: u64) -> String {
    format!("channel-{number}")
}

/// Identifies a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientId(pub(crate) u64);

/// A request on its way.
#[derive(Debug)]
pub struct Call {
    /// Counts the requests of all clients.
    pub(crate) number: u64,
    pub(crate) client: ClientId,
    pub(crate) node: NodeId,
    /// The number of its connection.
    pub(crate) connection: u64,
    pub(crate) request: Request,
}

/// A request of a client.
#[derive(Debug)]
pub(crate) enum Request {
    Metadata {
        name: String,
    },
    InitProducer,
    /// One batch for each of some partitions.
    Produce {
        topic: Topic,
        batches: Vec<(u32, Bytes)>,
    },
    AppendIf(Attempt),
    Post(Post),
    /// Without an offset, reads from the log start.
    Fetch {
        log: LogId,
        from: Option<Offset>,
        is_linearizable: bool,
        /// Otherwise only the leader answers.
        any_replica: bool,
    },
    Create {
        channel: NewChannel,
        settings: Vec<(Setting, String)>,
    },
    Delete {
        name: String,
        generation: Generation,
    },
    /// Changes settings of a channel, or of a prefix with `*` at its end.
    Configure {
        name: String,
        changes: BTreeMap<String, SettingChange>,
    },
    AddPartitions {
        name: String,
        partitions: u32,
    },
    Trim {
        log: LogId,
        start: Offset,
    },
    /// Without a `place`, deletes the cursor.
    Cursor {
        log: LogId,
        name: String,
        place: Option<Offset>,
    },
    Access(AccessRequest),
    /// Reads a channel as the user [`GUEST`].
    GuestFetch {
        name: String,
    },
    /// A request about the consumer group of this name.
    Group(String, GroupRequest),
    Transaction(TransactionRequest),
    /// A request about the share group of this name.
    Queue(String, QueueRequest),
}

/// A request of a worker, or of the operator of its group.
#[derive(Clone, Debug)]
pub(crate) enum QueueRequest {
    Configure(Vec<(&'static str, String)>),
    Subscribe {
        channel: String,
    },
    Describe,
    /// With `logs`, the session of the connection acknowledges, and takes records of these. Otherwise a native worker asks.
    Take {
        request: TakeRequest,
        logs: Option<Vec<LogId>>,
    },
    /// Without a `token`, for the session of the connection.
    Acknowledge {
        log: LogId,
        token: Option<u64>,
        kinds: Vec<(Offset, AcknowledgeType)>,
        report: Option<FailureReport>,
    },
    /// The worker of the session has disappeared.
    EndSession,
    /// It has stopped cleanly.
    CloseSession,
    DeadLetters {
        log: LogId,
        from: Offset,
    },
    Settle {
        log: LogId,
        offsets: Vec<Offset>,
        action: DeadLetterAction,
    },
}

/// The ranges for what a worker says about single records.
pub(crate) fn ranges_of(kinds: &[(Offset, AcknowledgeType)]) -> Vec<Acknowledgement> {
    let mut ranges: Vec<Acknowledgement> = Vec::new();
    for &(offset, kind) in kinds {
        match ranges.last_mut() {
            Some(range) if range.last.plus(1) == offset && range.kind == kind => range.last = offset,
            _ => ranges.push(Acknowledgement { first: offset, last: offset, kind }),
        }
    }
    ranges
}

/// The reverse of [`ranges_of`].
pub(crate) fn kinds_of(ranges: &[Acknowledgement]) -> Vec<(Offset, AcknowledgeType)> {
    let kinds = |&Acknowledgement { first, last, kind }| {
        (first.get()..=last.get()).map(move |offset| (Offset(offset), kind))
    };
    ranges.iter().flat_map(kinds).collect()
}

/// The result of a take.
#[derive(Debug, Default)]
pub struct Delivery {
    /// `None` for a session.
    pub(crate) token: Option<u64>,
    pub(crate) logs: Vec<LockedRecords>,
    /// The errors of other logs.
    pub(crate) errors: Vec<BrokerError>,
    /// Whether a quorum has the acknowledgements of the request.
    pub(crate) is_acknowledged: bool,
    /// Set if a record may have killed a worker.
    pub(crate) jobs_max: Option<u32>,
}

/// The records of one log that a take has locked.
#[derive(Debug)]
pub(crate) struct LockedRecords {
    pub(crate) log: LogId,
    pub(crate) acquired: Vec<AcquiredRange>,
    pub(crate) batches: Vec<Bytes>,
}

impl LockedRecords {
    /// Each offset with its number of deliveries.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = (Offset, u32)> {
        self.acquired.iter().flat_map(|range| {
            (range.first.get()..=range.last.get()).map(|offset| (Offset(offset), range.deliveries))
        })
    }
}

/// A request of a transactional producer, or of a consumer of its results.
///
/// Offsets are those of the read-process-write client, for the first partition of the first channel.
#[derive(Debug)]
pub(crate) enum TransactionRequest {
    Init {
        id: String,
        timeout_ms: i32,
        named: Option<ProducerEpoch>,
    },
    AddLogs(Writer, Vec<LogId>),
    Produce(Writer, Vec<Write>),
    AddGroup(Writer),
    Stage(Writer, Position),
    End(Writer, TransactionEnd),
    /// Reads committed records from any replica. Without an offset, from the log start.
    Read {
        log: LogId,
        from: Option<Offset>,
    },
    /// `is_stable`: waits for staged offsets.
    ReadOffset {
        is_stable: bool,
    },
}

/// A transactional producer.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(crate) id: String,
    pub(crate) producer: ProducerEpoch,
    pub(crate) protocol: Protocol,
    /// It tells the nodes that it never skips a sequence number.
    pub(crate) reuses_sequences: bool,
}

/// A batch of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) channel: ChannelUuid,
    pub(crate) log: LogId,
    pub(crate) batch: Batch,
}

/// How a produce request names its channel.
#[derive(Clone, Debug)]
pub(crate) enum Topic {
    Name(String),
    Id(ChannelUuid, Generation),
}

/// A request about a consumer group.
#[derive(Debug)]
pub(crate) enum GroupRequest {
    FindCoordinator,
    Join(JoinGroupRequest),
    Sync(SyncGroupRequest),
    Heartbeat(Sender),
    Leave(Sender),
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest),
    /// Commits the same position for some partitions.
    Commit {
        sender: Sender,
        topic: String,
        partitions: Vec<Share>,
        position: Position,
    },
    FetchOffsets {
        topic: String,
    },
}

/// A member of a group. A tool has no id and the epoch -1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sender {
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) epoch: i32,
}

/// A partition as a member knows it. Only the members of consumer protocol groups know the id of their topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share {
    pub(crate) topic: Option<ChannelUuid>,
    pub(crate) partition: i32,
}

impl Share {
    /// The assignment in the answer to a heartbeat, if it has one.
    pub(crate) fn all_in(heard: &ConsumerGroupHeartbeatResponse) -> Option<BTreeSet<Self>> {
        let topics = heard.assignment.as_ref()?.topic_partitions.iter();
        let shares = topics.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| Self { topic: Some(topic.topic_id), partition: *partition })
        });
        Some(shares.collect())
    }
}

/// A committed offset. Its metadata tells which client has made it up, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub(crate) offset: i64,
    pub(crate) metadata: String,
}

/// What a client gets for its request.
#[derive(Debug)]
pub enum Response {
    /// The connection has ended. The request may have taken effect, or may still do so.
    Disconnected,
    /// The broker has refused the request, or does not know its outcome.
    Failed(BrokerError),
    /// The same, for a request about a consumer group.
    Refused(ErrorCode),
    /// The request has taken effect.
    Done,
    /// The channel with the requested name, if the node knows one.
    Channel(Option<ChannelInfo>),
    /// A new producer id.
    Producer(ProducerId),
    /// The id and the epoch with which a transactional producer continues.
    Run(ProducerEpoch),
    /// A result for each batch.
    Produced(Vec<ProduceOutcome>),
    /// The places of the records of a request with an idempotency key.
    Posted(AppendedRecords),
    /// The batches from this offset on.
    Fetched(Offset, FetchedBatches),
    /// The coordinator of a group.
    Coordinator(NodeId),
    /// A member of a classic group has joined, or must do so with a new id.
    Joined(JoinGroupResponse),
    /// The assignment of a member of a classic group.
    Synced(Bytes),
    /// A consumer protocol group has accepted a heartbeat.
    Heard(ConsumerGroupHeartbeatResponse),
    /// The committed offsets, by partition.
    Offsets(BTreeMap<i32, Position>),
    /// The records that a worker has locked.
    Taken(Delivery),
    /// A share group, if it exists.
    Described(Option<Box<ShareGroupInfo>>),
    /// Some dead letters of a queue.
    DeadLetters(Vec<DeadLetterInfo>),
    /// The dead letters that were retried or discarded.
    Settled(SettleResult),
}

impl Response {
    /// The node to which the response refers its client.
    pub(crate) const fn leader(&self) -> Option<NodeId> {
        if let Self::Failed(error) = self { leader_in(error) } else { None }
    }
}

/// The node to which an error refers its client.
pub(crate) const fn leader_in(error: &BrokerError) -> Option<NodeId> {
    if let BrokerError::Propose(tidelog_broker::ProposeError::NotLeader { leader, .. }) = error {
        Some(*leader)
    } else {
        None
    }
}

/// Whether the error says that the channel of a request is gone, as far as the node knows.
pub(crate) const fn is_gone(error: &BrokerError) -> bool {
    matches!(
        error,
        BrokerError::UnknownChannel { .. }
            | BrokerError::UnknownLog { .. }
            | BrokerError::GenerationMismatch { .. }
    )
}
