//! The conditions of appends, and appends that one node passes to another for a client that knows neither batches nor leaders.

use bincode::{Decode, Encode};
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{Generation, Offset, Partition};

/// Identifies a request of a principal to one channel, so that the logs recognize its repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IdempotencyKey {
    /// Hash of the text that the client has chosen.
    pub id: [u8; 16],
    /// Hash of all records of the request.
    pub content: u64,
    /// The records are distributed over so many partitions.
    pub partitions: u32,
}

encode_struct!(IdempotencyKey { id, content, partitions });

/// What must hold for a log to store a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Condition {
    /// The log ends at this offset.
    EndsAt(Offset),
    /// Each record gets the offset in its header [`EXPECTED_OFFSET`](tidelog_wire::records::EXPECTED_OFFSET), if the channel
    /// has the setting `conditional.append.enable`. Each batch of a Kafka client has this condition.
    InHeaders,
}

/// The parts of a request whose logs one node leads.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AppendRequest {
    /// The channel.
    pub generation: Generation,
    /// The key of the request, if it has one.
    pub key: Option<IdempotencyKey>,
    /// The offset at which the log must end, for a conditional append.
    pub expected_end: Option<Offset>,
    /// A batch for each of some partitions. A single empty one only reserves the key.
    pub batches: Vec<(Partition, Vec<u8>)>,
}

/// What a log has done with its part of an [`AppendRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the variants explain the fields")]
pub enum AppendedPart {
    /// A majority has the batch. If it is a `duplicate`, an earlier request has stored it.
    Stored { base_offset: Offset, duplicate: bool },
    /// The key is reserved for these records, and for this number of partitions.
    Reserved { partitions: u32 },
}
