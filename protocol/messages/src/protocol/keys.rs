//! Requests about encryption at rest. They name master keys by their ids, and never carry one.
//!
//! A change of keys may take long, so no request waits for its end. A tool begins it, and repeats
//! [`KeyRequest::Finish`] until nothing is left. The nodes complete it also without the tool.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{Generation, LogId, NodeId, Offset, Partition};
use tidelog_wire::keys::MasterKeyId;

/// A request about keys. Any node answers. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum KeyRequest {
    /// Begins to encrypt all channels. Without a `master`, the node takes its first key.
    Enable { master: Option<MasterKeyId> },
    /// Begins to move the keys of all channels to this master key, and gives each channel a fresh key.
    Rotate { to: MasterKeyId },
    /// Checks that all logs, nodes and the archive have completed the change to this master key.
    Finish { master: MasterKeyId },
    /// Marks a master key that no live channel needs, so that the cluster never uses it again.
    Retire { master: MasterKeyId },
    /// Returns what needs which key. Only `with_archive` it covers backups, and archived channels that were deleted.
    Status { with_archive: bool },
    /// Returns the problems of the answering node.
    Problems,
    /// Returns the starts of the node's logs that may have plain records.
    PlainStarts,
}

impl KeyRequest {
    /// Whether the request changes the cluster.
    #[must_use]
    pub const fn has_side_effects(self) -> bool {
        !matches!(self, Self::Status { .. } | Self::Problems | Self::PlainStarts)
    }
}

/// The answer to a [`KeyRequest`]. Add new variants at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the answers explain the fields")]
pub enum KeyAnswer {
    /// The change with this master key is committed. To `Finish`: it is complete.
    Done(MasterKeyId),
    /// To `Finish`, `Retire` and `Status`: ask this `node` again. `left` counts channels.
    Working { node: NodeId, left: u64, waits_for: String },
    /// To `Status`.
    Status(Box<KeyStatus>),
    /// To `Problems`.
    Problems(Box<KeyProblems>),
    /// To `PlainStarts`.
    PlainStarts(Vec<(LogId, Offset)>),
}

/// The state of encryption in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct KeyStatus {
    /// The master key for new channel keys. `None` if the cluster does not encrypt.
    pub current: Option<MasterKeyId>,
    /// What the last change still waits for, one line each.
    pub unfinished: Vec<String>,
    /// What could not be examined, one line each. The lists below lack those parts.
    pub unknown: Vec<String>,
    /// All master keys that anything has or needs, by id.
    pub keys: Vec<MasterKeyUse>,
    /// The channels of an encrypting cluster that may have plain records.
    pub plain_channels: Vec<PlainChannel>,
    /// The backups with plain records.
    pub plain_backups: Vec<String>,
}

/// What has and needs one master key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct MasterKeyUse {
    /// Its id.
    pub id: MasterKeyId,
    /// Whether an operator has retired it.
    pub retired: bool,
    /// The nodes that have it.
    pub loaded_by: Vec<NodeId>,
    /// The nodes that do not start without it.
    pub nodes: Vec<NodeId>,
    /// The number of live channels that need it.
    pub channels: u64,
    /// The deleted channels that need it.
    pub deleted_channels: Vec<DeletedChannel>,
    /// The backups of which some part needs it.
    pub backups: Vec<String>,
}

/// A deleted channel whose keys may still be in checkpoints or in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct DeletedChannel {
    /// Its generation.
    pub generation: Generation,
    /// Its name, if that is still known.
    pub name: Option<String>,
}

/// A channel with records from the time before encryption.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct PlainChannel {
    /// Its name.
    pub name: String,
    /// The partitions that have them.
    pub partitions: Vec<PlainRange>,
}

/// The offsets of a partition whose records may be plain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
pub struct PlainRange {
    /// The partition.
    pub partition: Partition,
    /// The lowest log start of its replicas. 0 if none has answered.
    pub start: Offset,
    /// The offset behind them. `None` while the partition may still take plain records.
    pub end: Option<Offset>,
}

/// What is wrong with the keys of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyProblems {
    /// The master keys that it needs and lacks.
    pub missing: Vec<MasterKeyId>,
    /// Why it could not load its master keys the last time.
    pub reload_error: Option<String>,
    /// The first logs with a batch that it cannot decrypt, each with the error.
    pub undecryptable: Vec<(LogId, String)>,
    /// For how long it has seen an unfinished change without progress.
    pub stalled_seconds: u64,
}
