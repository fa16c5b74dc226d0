//! Errors that a node returns to a client: the cause, and whether and where to retry.

use std::fmt::Display;

use bincode::{Decode, Encode};
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::{Generation, NodeId, Offset};

use crate::enum_table::enum_table;

/// The error of a failed request.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error, Coded)]
#[error("{message}")]
#[code(number)]
pub struct ErrorReply {
    /// The cause, for programs.
    pub code: ErrorCode,
    /// The cause, for people: a stable error code, place, found and expected value, next step.
    pub message: String,
    /// Whether and where to retry, for programs.
    pub retry: Retry,
    /// The code that `message` begins with. It tells errors with the same `code` apart.
    pub number: Option<Code>,
}

impl ErrorReply {
    /// The reply with the message and the number of `error`.
    #[must_use]
    pub fn new(code: ErrorCode, error: &(impl Coded + Display), retry: Retry) -> Self {
        Self { code, message: error.to_string(), retry, number: error.code() }
    }

    /// The leader that should get the request instead, if known.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        if let ErrorCode::NotLeader { leader } = &self.code { *leader } else { None }
    }
}

/// Whether and where to retry a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Retry {
    /// Do not retry: the same request will fail again. The node changed nothing.
    Never,
    /// Retry on the same node later. The node changed nothing.
    Here {
        /// Earliest time of the retry, in milliseconds from now.
        after_ms: u32,
    },
    /// Retry on the leader, which the client may have to find first. The node changed nothing.
    Leader,
    /// The request may have taken effect, or may still do so. Retry only idempotent requests.
    MayHaveCommitted,
}

enum_table! {
    /// The cause of an error. Add new variants at the end only, because their order is the encoding.
    #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
    #[expect(missing_docs, reason = "the comments of the errors explain the fields")]
    pub enum ErrorCode {
        /// Another node leads the group; `None` if it is not known.
        NotLeader { leader: Option<NodeId> } => "another node leads",
        /// No channel has this name, or no log has this id.
        UnknownChannel => "no such channel or partition",
        /// The channel has another generation than the request names. It may have been deleted and created again.
        GenerationMismatch { asked: Generation, current: Generation }
            => "the channel has another generation",
        /// The offset in the request is outside of the log, which ends at the high watermark.
        OffsetOutOfRange { asked: Offset, start: Offset, end: Offset } => "the offset is outside of the log",
        /// The batch is larger than this node accepts.
        BatchTooLarge { bytes: u64, max: u64 } => "the batch is too large",
        /// The checksum of the batch is wrong: the batch changed in transit.
        CorruptBatch => "the batch was corrupted in transit",
        /// The batch breaks a rule of the format.
        InvalidBatch => "the batch is invalid",
        /// The producer's sequence has a gap, or a retry came too late to be recognised.
        OutOfOrderSequence => "an earlier batch of the producer is missing",
        /// A newer producer took over the producer id.
        ProducerFenced => "a newer producer has taken over",
        /// The group has no leader with a quorum.
        NoQuorum => "the group has no leader",
        /// The deadline passed. The request may still be committed.
        TimedOutMayHaveCommitted => "the group did not answer in time",
        /// A queue is full. Retry after this time at the earliest.
        Busy { retry_after_ms: u32 } => "too many requests are in progress",
        /// The node is starting.
        NotReady => "the node is not ready",
        /// This node cannot read the offsets from `start` up to `end`. Another replica may have them.
        DamagedRange { start: Offset, end: Offset } => "the records are damaged on this node",
        /// The client has no permission for the request.
        Unauthorized => "the client has no permission",
        /// This node does not support the request.
        Unsupported => "the node does not support the request",
        /// The request breaks a rule or a limit of the protocol.
        InvalidRequest => "the request breaks a rule",
        /// A channel with this name exists.
        ChannelExists => "the channel exists already",
        /// The disks of too many nodes are full.
        DiskFull => "the disks of a majority are full",
        /// The node is stopping.
        ShuttingDown => "the node is stopping",
        /// A bug, or a failure of this node only.
        Internal => "the node failed",
        /// The log does not know the producer, and the batch does not begin at sequence 0.
        UnknownProducer => "the log does not know the producer",
        /// The worker does not hold the lock of a record: it has expired, or belongs to another worker.
        LockLost => "the worker does not hold the lock",
        /// No share group has this name, or it does not subscribe to the channel.
        NotSubscribed => "the share group does not subscribe to the channel",
        /// An earlier request had the same idempotency key, but other records.
        KeyReused => "the idempotency key belongs to another request",
        /// A conditional append has `expected` another `end` of the partition.
        Conflict { expected: Offset, end: Offset } => "the partition ends at another offset",
    }

    /// A short description of the cause. It does not say whether the request took effect, unlike
    /// [`ErrorReply::message`]. So an error that covers several attempts can include it.
    pub const fn reason(&self);
}
