//! The parameters and bodies of requests. The comments are the descriptions in the OpenAPI document.
//!
//! One type has the parameters of both path and query. An `Option` may be missing, unless `required` lists it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_messages::access::Operation;
use tidelog_messages::quotas::RATE_MAX;
use tidelog_wire::ids::{Generation, NodeId, Offset, Partition, TimestampMs};

use crate::operations::{COMPARED_MAX, QueuedRecord};

#[derive(JsonSchema)]
pub(super) struct NoParameters {}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct NewName {
    /// 1 to 63 letters, digits, `.`, `_` and `-`.
    pub(super) name: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ConnectionsQuery {
    /// Only the connections to this node.
    pub(super) node: Option<NodeId>,
    /// Only those of this principal, such as `user:alice`.
    pub(super) principal: Option<String>,
    /// Only those whose protocol, principal, address, client id or software contains this text, in any case.
    pub(super) contains: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct LossPath {
    /// Its number in the verdict.
    pub(super) loss: u64,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct EventsQuery {
    /// The oldest events with a higher number. Default: the newest events.
    pub(super) after: Option<u64>,
    /// Default: 100.
    #[schemars(range(min = 1, max = 1000))]
    pub(super) count: Option<u32>,
    /// How long the node waits if there is no event.
    #[serde(default)]
    #[schemars(range(max = 30_000))]
    pub(super) wait_ms: u32,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct NodePath {
    /// Id of the node.
    pub(super) node: NodeId,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["bytes_per_second"]))]
pub(super) struct Bandwidth {
    /// At least 65536, or `None` for no limit.
    pub(super) bytes_per_second: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["after_ms"]))]
pub(super) struct Rebuild {
    /// At least 10000, or `None` for never.
    pub(super) after_ms: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Replication {
    /// The generation that you saw. The request fails if the channel was created again.
    pub(super) generation: Generation,
    /// 1, 3 or 5.
    pub(super) replicas: u32,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ChannelPath {
    /// Name of the channel.
    pub(super) channel: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeletionQuery {
    /// Name of the channel.
    pub(super) channel: String,
    /// The generation that you saw. The request fails if the channel was created again.
    pub(super) generation: Generation,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ReplicasQuery {
    /// Name of the channel.
    pub(super) channel: String,
    /// The first partition.
    #[serde(default)]
    pub(super) first: u32,
    /// Number of partitions. Default: 100.
    #[schemars(range(min = 1, max = COMPARED_MAX))]
    pub(super) count: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["value"]))]
pub(super) struct RecordBody {
    /// The generation that you saw. The request fails if the channel was created again.
    pub(super) generation: Option<Generation>,
    /// Default: by the key, as Kafka's clients do it, or at random without one.
    pub(super) partition: Option<Partition>,
    /// Of the key, the value and the values of headers. Default: text.
    #[serde(default)]
    pub(super) encoding: Encoding,
    pub(super) key: Option<String>,
    /// `None` is a tombstone.
    pub(super) value: Option<String>,
    #[serde(default)]
    pub(super) headers: Vec<HeaderBody>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["name", "value"]))]
pub(super) struct HeaderBody {
    pub(super) name: String,
    pub(super) value: Option<String>,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Encoding {
    #[default]
    Text,
    Base64,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct RecordsQuery {
    /// Name of the channel.
    pub(super) channel: String,
    /// Number of the partition, from 0.
    pub(super) partition: Partition,
    /// That of the page before. The request fails if the channel was created again.
    pub(super) generation: Option<Generation>,
    /// The first offset. Without it and without time: the newest records.
    pub(super) offset: Option<Offset>,
    /// Begins at the first record with this timestamp or a later one, in ms since 1970.
    pub(super) time: Option<TimestampMs>,
    /// Default: 50. The values of a page share 1 MiB equally.
    #[schemars(range(min = 1, max = 500))]
    pub(super) count: Option<u32>,
    /// Only records whose key or value contains this text of at most 1024 bytes.
    pub(super) search: Option<String>,
    /// With committed: no open or aborted transactions, and `high_watermark` is the last stable offset.
    /// Default: committed.
    #[serde(default)]
    pub(super) isolation: IsolationName,
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum IsolationName {
    Uncommitted,
    #[default]
    Committed,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct PartitionPath {
    /// Name of the channel.
    pub(super) channel: String,
    /// Number of the partition, from 0.
    pub(super) partition: Partition,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Trim {
    /// The generation that you saw. The request fails if the channel was created again.
    pub(super) generation: Generation,
    /// The first offset to keep.
    pub(super) to: Offset,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct GroupPath {
    /// Name of the consumer group.
    pub(super) group: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ResetQuery {
    /// Name of the consumer group.
    pub(super) group: String,
    /// Where the group continues.
    pub(super) to: ResetTarget,
    /// The time in ms since 1970, or the offset.
    #[schemars(range(min = 0))]
    pub(super) at: Option<i64>,
    /// Default: all partitions that the group has read.
    pub(super) channel: Option<String>,
    /// Only this partition of the channel.
    pub(super) partition: Option<Partition>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ResetTarget {
    Earliest,
    Latest,
    Time,
    Offset,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct MirrorPath {
    /// Name of the mirror.
    pub(super) mirror: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct ShareGroupPath {
    /// Name of the share group.
    pub(super) group: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct DeadLettersQuery {
    /// Name of the share group.
    pub(super) group: String,
    /// The page begins in this channel. Default: in the first one.
    #[serde(default)]
    pub(super) channel: String,
    /// It begins in this partition of that channel.
    #[serde(default)]
    pub(super) partition: Partition,
    /// It begins at this offset of that partition.
    #[serde(default)]
    pub(super) offset: Offset,
    /// Default: 50.
    #[schemars(range(min = 1, max = 500))]
    pub(super) count: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[schemars(extend("required" = ["record"]))]
pub(super) struct Selection {
    /// One dead letter of the list, or `None` for all of the group.
    pub(super) record: Option<QueuedRecord>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct UserPath {
    /// Name of the user.
    pub(super) user: String,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Password {
    /// 1 to 1024 bytes.
    pub(super) password: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct Permission {
    /// `user:NAME`, `role:NAME`, `client:NAME` or `anonymous`. `*` at the end stands for any rest.
    pub(super) principal: String,
    #[schemars(extend("items" = { "type": "string", "enum": operation_names() }))]
    pub(super) operations: Vec<String>,
    /// `channel:NAME`, `group:NAME`, `transaction:NAME` or `cluster`. `*` at the end stands for any rest.
    pub(super) resource: String,
    /// The rule holds only for clients at this IP address, or in a network such as `10.0.0.0/8`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) from: Option<String>,
}

fn operation_names() -> Vec<&'static str> {
    std::iter::once("all").chain(Operation::ALL.map(Operation::name)).collect()
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct Quota {
    /// The name of a user or a certificate, `ANONYMOUS`, or `*` for the default.
    pub(super) user: Option<String>,
    /// The id of a Kafka client, or `*` for the default.
    pub(super) client_id: Option<String>,
    /// Bytes per second that each node accepts.
    #[schemars(range(min = 1, max = RATE_MAX))]
    pub(super) producer_byte_rate: Option<u64>,
    /// Bytes per second that each node serves.
    #[schemars(range(min = 1, max = RATE_MAX))]
    pub(super) consumer_byte_rate: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct QuotaQuery {
    /// The user of the quota, if it has one.
    pub(super) user: Option<String>,
    /// The client id of the quota, if it has one.
    pub(super) client_id: Option<String>,
}
