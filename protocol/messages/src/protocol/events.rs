//! Events: what happened in a cluster, and who caused it. The meta group replicates the newest ones.

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{NodeId, TimestampMs};
use tidelog_wire::{encode_enum, encode_struct};

use super::health::{AffectedChannel, AffectedPartitions};
use crate::enum_table::enum_table;

/// Most events in one answer.
pub const EVENTS_PER_ANSWER_MAX: u32 = 1000;
/// Longest text of an event, in bytes.
pub const EVENT_TEXT_BYTES_MAX: usize = 1024;
/// Most channels that an [`AffectedPartitions`] lists, and most partitions of each.
pub const AFFECTED_LISTED_MAX: usize = 20;

// The encodings in entries and checkpoints of the meta group.
encode_enum!(EventKind {
    1 = Leader, 2 = Member, 3 = Repair, 4 = Backup, 5 = Drill, 6 = Channel, 7 = Group, 8 = Access, 9 = Loss,
    10 = Trim,
});
encode_struct! {
    Event { number, time, node, kind, actor, text: text EVENT_TEXT_BYTES_MAX }
    AffectedPartitions { channel_count, partition_count, channels: list AFFECTED_LISTED_MAX }
    AffectedChannel { name, partition_count, partitions: list AFFECTED_LISTED_MAX }
}

/// Which events to return. Any node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EventsRequest {
    /// The oldest events with a number above this one. `None`: the newest events.
    pub after: Option<u64>,
    /// How many; at most [`EVENTS_PER_ANSWER_MAX`].
    pub count: u32,
    /// How long the node waits if there is none, in milliseconds.
    pub wait_ms: u32,
}

/// A part of the list of events.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EventPage {
    /// The events, the oldest first. Each kind keeps its own newest events, so old numbers may have gaps.
    pub events: Vec<Event>,
    /// Number of requested events that the list no longer has.
    pub dropped: u64,
    /// Whether a majority has confirmed the node's catalogue. If not, newer events may be missing.
    pub current: bool,
}

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Event {
    /// Its place in the list, from 1.
    pub number: u64,
    /// When it happened, by the clock of `node`.
    pub time: TimestampMs,
    /// The node that saw it.
    pub node: NodeId,
    /// What it is about.
    pub kind: EventKind,
    /// The principal who caused it, such as `user:alice`. `None` if the cluster did it by itself.
    pub actor: Option<String>,
    /// One line for people, without a full stop.
    pub text: String,
}

enum_table! {
    /// What an event is about. Add new variants at the end only, because their order is the encoding.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
    #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
    #[serde(rename_all = "snake_case")]
    pub enum EventKind {
        /// Raft groups have a new leader.
        Leader => "leader",
        /// A node started, joined or left, or was missed.
        Member => "member",
        /// A damaged range was repaired, or a replica was copied.
        Repair => "repair",
        /// A backup ended.
        Backup => "backup",
        /// A restore drill ended.
        Drill => "drill",
        /// A channel was created, changed or deleted.
        Channel => "channel",
        /// The offsets of a consumer group were reset or deleted.
        Group => "group",
        /// A user or a permission changed.
        Access => "access",
        /// Records were lost, or an operator acknowledged that.
        Loss => "loss",
        /// A client deleted the oldest records of a partition, or an operator aborted a transaction.
        Trim => "trim",
    }

    /// The name for people, and in JSON.
    pub const fn name(self);

    /// All kinds.
    pub const ALL: [Self; 10];
}
