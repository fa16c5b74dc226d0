//! Errors of the client, and the outcome of the failed request.

use std::path::PathBuf;
use std::sync::Arc;

pub use tidelog_messages::protocol::Outcome;
use tidelog_messages::protocol::{ErrorReply, ProtocolError, UnexpectedAnswer};
use tidelog_tls::TlsError;
use tidelog_wire::batch::BatchError;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{ClusterId, Generation, Incarnation, LogId, NodeId, Offset};
use tidelog_wire::records::{BuildError, RecordsError};

/// Why an operation of the client failed. Cheap to clone, because all records of a batch share one
/// error.
#[derive(Clone, Debug, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ClientError {
    /// The profile, or a file that it names, cannot be read.
    #[error("E3101 {}: cannot be read: {source}; `tidelog up` writes a profile and its certificates", path.display())]
    ProfileFile { path: PathBuf, source: Arc<std::io::Error> },
    /// The profile is invalid.
    #[error("E3102 {}: {reason}; expected cluster_id, nodes = [{{ id, native }}], ca, cert, key", path.display())]
    Profile { path: PathBuf, reason: String },
    /// The certificates or the key cannot be used.
    #[error("E3103 {0}")]
    Tls(Arc<TlsError>),
    /// No node answered. Nothing was done.
    #[error(
        "E3104 no node of the cluster answers: {tried}; nothing was done: start the nodes (a local cluster with \
         `tidelog up --dir D`), correct the addresses in the profile, or ask `tidelog health` why a node is not ready"
    )]
    Unreachable { tried: String },
    /// A certificate or a clock prevents a secure connection to the nodes. Nothing was done.
    #[error(
        "E3130 no secure connection to the cluster ({tried}); nothing was done: check the \
         certificate or the clock in this message"
    )]
    Untrusted { tried: String },
    /// No node completed the request in time. Nothing was done.
    #[error(
        "E3105 {what}: not done within {waited_ms} ms (last error: {last}); nothing was done: try \
         again, or check `tidelog status`"
    )]
    Timeout { what: String, waited_ms: u64, last: String },
    /// The request was sent, but its outcome is unknown.
    #[error(
        "E3106 {what}: outcome unknown (last error: {last}); the request may have taken effect, \
         or may still do so: check before you repeat it"
    )]
    MayHaveCommitted { what: String, last: String },
    /// The channel does not exist.
    #[error(
        "E3107 channel `{channel}` does not exist, or this client has no permission to see it; nothing was done: create it with \
         `tidelog channel create {channel}`, or ask an administrator for the permission"
    )]
    UnknownChannel { channel: String },
    /// The partition does not exist.
    #[error(
        "E3108 channel `{channel}` has {partitions} partitions, numbered from 0, but not \
         partition {partition}; nothing was done"
    )]
    UnknownPartition { channel: String, partition: u32, partitions: u32 },
    /// A node rejected the request. Retries would fail too. Nothing was done.
    #[error("E3109 node {node} rejected {what}: {reply}")]
    Refused { node: NodeId, what: String, reply: ErrorReply },
    /// The node belongs to another cluster. Nothing was done.
    #[error(
        "E3110 node {node} belongs to cluster {found}, but the profile names cluster {expected}; \
         nothing was done: correct the profile"
    )]
    WrongCluster { node: NodeId, expected: ClusterId, found: ClusterId },
    /// The node belongs to a new cluster with the same certificates. Nothing was done.
    #[error(
        "E3140 node {node} belongs to a cluster with origin {found}, but this client has used one with origin \
         {expected}; nothing was done: if the cluster was created again, start the client again"
    )]
    ClusterReplaced { node: NodeId, expected: Incarnation, found: Incarnation },
    /// The node violates the protocol.
    #[error("E3111 node {node}: {source}")]
    Protocol { node: NodeId, source: ProtocolError },
    /// The batch that the node sent for this offset is damaged.
    #[error(
        "E3112 partition {} of channel `{channel}`, offset {offset}, from node {node}: {source}; read it from \
         another replica (`--node`)",
        log.partition
    )]
    BadBatch { channel: String, log: LogId, offset: Offset, node: NodeId, source: BatchError },
    /// The batch at this offset is intact, but its records cannot be read.
    #[error(
        "E3113 partition {} of channel `{channel}`, offset {offset}: {source}; the producer sent the batch this \
         way: continue after it",
        log.partition
    )]
    BadRecords { channel: String, log: LogId, offset: Offset, source: RecordsError },
    /// The offsets of fetched batches have a gap or overlap.
    #[error(
        "E3114 partition {} of channel `{channel}`, from node {node}: expected offset {expected}, found {found}; \
         nothing was skipped: read from another replica (`--node`), and run `tidelog status`",
        log.partition
    )]
    Discontinuity { channel: String, log: LogId, node: NodeId, expected: Offset, found: Offset },
    /// The record does not fit into a batch. It was not sent.
    #[error("E3115 {0}; it was not sent")]
    Record(#[from] BuildError),
    /// The producer was closed. The record was not sent.
    #[error("E3116 the producer was closed; the record was not sent: create a new producer")]
    Closed,
    /// The channel has another generation than expected, for example because it was deleted and created again. Nothing was done.
    #[error(
        "E3117 channel `{channel}` has generation {found}, expected generation {expected}; it may have been deleted and \
         created again; nothing was done: if you mean this channel, open it again or name generation {found}"
    )]
    ChannelChanged { channel: String, expected: Generation, found: Generation },
    /// The node sent the wrong kind of answer.
    #[error(transparent)]
    UnexpectedAnswer(UnexpectedAnswer),
    /// An earlier record of the partition failed. The client did not send this one, to keep the
    /// order.
    #[error(
        "E3119 not appended, because an earlier record of the same partition failed: {cause}; \
         send the records again in order"
    )]
    EarlierFailed { cause: String },
    /// An option is out of range.
    #[error("E3120 option {name}: {found}, expected {allowed}")]
    Option { name: &'static str, found: String, allowed: &'static str },
    /// The operating system provides no UDP socket.
    #[error("E3121 cannot open a UDP socket: {source}; check the limits for open files and ports")]
    Socket { source: Arc<std::io::Error> },
    /// The URL of the cluster is not valid. Nothing was done.
    #[error(
        "E3122 the URL of the cluster is not valid: {reason}; expected tidelog://USER:PASSWORD@HOST:PORT?ca=FILE, \
         tidelog://HOST:PORT?ca=FILE&token_file=FILE or file:///PATH/client.toml"
    )]
    Url { reason: &'static str },
    /// A node has refused the password or the token. Nothing was done.
    #[error("E3123 node {node} has refused the login: {reason}")]
    LoginRefused { node: NodeId, reason: String },
    /// The partition does not end where a conditional append has expected. Nothing was appended.
    #[error(
        "E3124 partition {partition} of channel `{channel}` ends at offset {end}, but the append expects {expected}; \
         nothing was appended: read the partition up to its end, and decide again"
    )]
    Conflict { channel: String, partition: u32, expected: Offset, end: Offset },
    /// The records of an atomic append do not make one batch. None was sent.
    #[error(
        "E3125 the records do not make one batch: {reason}; none was sent: change the records, or append fewer at once"
    )]
    NoBatch { reason: String },
    /// Records of a producer have failed. `unknown` of them may still be in the log.
    #[error(
        "E3126 {failed} records of this producer are not acknowledged, and {unknown} of them may be stored all the same: the \
         delivery of each record tells its outcome; the first failed with: {first}"
    )]
    Undelivered { failed: u64, unknown: u64, first: Box<ClientError> },
    /// The worker no longer holds a lock. No record of this request was acknowledged.
    #[error("E3150 node {node} refused an acknowledgement: {reply}")]
    LockLost { node: NodeId, reply: ErrorReply },
    /// A new share group or its dead-letter channel was not created.
    #[error(
        "E3151 cannot create share group `{group}` with its dead-letter channel; no record was taken: correct the cause, \
         or let an administrator run `tidelog group configure`; cause: {source}"
    )]
    GroupNotCreated { group: String, source: Box<ClientError> },
    /// `dlq.GROUP` is no valid channel name. Nothing was done.
    #[error(
        "E3152 share group `{group}` cannot have the dead-letter channel `dlq.{group}`: expected a group name of 1 to 245 \
         letters, digits, `.`, `_` or `-`; nothing was done: choose such a name, or create the group with another \
         `errors.deadletterqueue.topic.name`"
    )]
    NoDeadLetterName { group: String },
    /// The records in the answer to a take are not those that the node has locked.
    #[error(
        "E3153 node {node} sent an invalid answer to Take: {why}; the records come back when their locks expire: use \
         matching releases for client and nodes, and report this error"
    )]
    WrongRecords { node: NodeId, why: String },
}

impl ClientError {
    /// Whether the request may have taken effect, or may still do so, despite the error.
    #[must_use]
    pub const fn may_have_committed(&self) -> bool {
        !matches!(self.outcome(), Outcome::NotCommitted)
    }

    /// Whether the request took effect.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::MayHaveCommitted { .. } => Outcome::Unknown,
            Self::UnexpectedAnswer(error) => error.outcome,
            Self::Refused { reply, .. } => Outcome::of(reply),
            Self::GroupNotCreated { source, .. } => source.outcome(),
            Self::Undelivered { unknown: 1.., .. } => Outcome::Unknown,
            Self::LockLost { .. }
            | Self::Undelivered { .. }
            | Self::Url { .. }
            | Self::LoginRefused { .. }
            | Self::Conflict { .. }
            | Self::NoBatch { .. }
            | Self::NoDeadLetterName { .. }
            | Self::WrongRecords { .. }
            | Self::ProfileFile { .. }
            | Self::Profile { .. }
            | Self::Tls(_)
            | Self::Unreachable { .. }
            | Self::Untrusted { .. }
            | Self::Timeout { .. }
            | Self::UnknownChannel { .. }
            | Self::UnknownPartition { .. }
            | Self::WrongCluster { .. }
            | Self::ClusterReplaced { .. }
            | Self::Protocol { .. }
            | Self::BadBatch { .. }
            | Self::BadRecords { .. }
            | Self::Discontinuity { .. }
            | Self::Record(_)
            | Self::Closed
            | Self::ChannelChanged { .. }
            | Self::EarlierFailed { .. }
            | Self::Option { .. }
            | Self::Socket { .. } => Outcome::NotCommitted,
        }
    }

    /// Describes the error without the outcome, for use in an error that states the outcome itself.
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Timeout { waited_ms, last, .. } => format!("no answer within {waited_ms} ms: {last}"),
            Self::MayHaveCommitted { last, .. } => last.clone(),
            Self::Refused { node, reply, .. } | Self::LockLost { node, reply } => {
                format!("node {node}: {}", reply.code.reason())
            }
            Self::GroupNotCreated { source, .. } => source.reason(),
            Self::Undelivered { first, .. } => first.reason(),
            Self::LoginRefused { node, .. } => format!("node {node} has refused the login"),
            Self::Conflict { end, .. } => format!("the partition ends at offset {end}"),
            Self::WrongRecords { node, why } => format!("node {node}: {why}"),
            Self::UnexpectedAnswer(UnexpectedAnswer { node: Some(node), .. }) => {
                format!("node {node} sent an unexpected answer")
            }
            Self::UnexpectedAnswer(_) => "a node sent an unexpected answer".to_owned(),
            Self::Protocol { node, source } => format!("node {node}: {source}"),
            Self::WrongCluster { node, .. } | Self::ClusterReplaced { node, .. } => {
                format!("node {node} belongs to another cluster")
            }
            Self::UnknownChannel { channel } => format!("channel `{channel}` was deleted"),
            Self::ChannelChanged { channel, expected, found } => {
                format!("channel `{channel}` has generation {found}, expected generation {expected}")
            }
            Self::EarlierFailed { cause } => cause.clone(),
            Self::Unreachable { .. } => "no node answers".to_owned(),
            Self::Untrusted { tried } => tried.clone(),
            Self::Closed => "the producer was closed".to_owned(),
            // These errors occur before the client sends a request.
            Self::ProfileFile { .. }
            | Self::Profile { .. }
            | Self::Tls(_)
            | Self::UnknownPartition { .. }
            | Self::BadBatch { .. }
            | Self::BadRecords { .. }
            | Self::Discontinuity { .. }
            | Self::Record(_)
            | Self::Option { .. }
            | Self::Url { .. }
            | Self::NoBatch { .. }
            | Self::NoDeadLetterName { .. }
            | Self::Socket { .. } => self.to_string(),
        }
    }

    /// The error of the node, if a node rejected the request.
    #[must_use]
    pub const fn reply(&self) -> Option<&ErrorReply> {
        if let Self::Refused { reply, .. } | Self::LockLost { reply, .. } = self { Some(reply) } else { None }
    }
}

impl From<TlsError> for ClientError {
    fn from(error: TlsError) -> Self {
        Self::Tls(Arc::new(error))
    }
}
