//! The answers that have no type of their own in the protocol or among the operations. The comments are the
//! descriptions in the OpenAPI document.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::Serialize;
use tidelog_broker::Readiness;
use tidelog_messages::protocol::{
    self, BrowsedRecord, ChannelState, ChannelUsage, ConsumerMemberInfo, FailureReport, GroupLag, QueueInfo,
    Sample, SettingInfo, SubscriptionUsage,
};
use tidelog_wire::ids::{Generation, NodeId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;

use super::requests::{Permission, Quota};
use crate::operations::QueuedRecord;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Alive")]
pub(super) struct NodeLiveness {
    #[schemars(extend("const" = "alive"))]
    pub(super) status: &'static str,
    pub(super) node: NodeId,
    pub(super) version: &'static str,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct NodeReadiness {
    /// The id of the process. So a tool that has started a node notices if another one has its port.
    pub(super) pid: u32,
    #[serde(flatten)]
    pub(super) readiness: Readiness,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Session {
    /// `None` without a login.
    pub(super) user: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct History {
    /// The oldest first.
    pub(super) samples: Vec<Sample>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Mirrors {
    /// Ordered by name.
    pub(super) mirrors: Vec<protocol::MirrorStatus>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Channels {
    /// Ordered by name.
    pub(super) channels: Vec<ChannelSummary>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ChannelSummary {
    pub(super) name: String,
    pub(super) generation: Generation,
    pub(super) state: ChannelState,
    pub(super) partitions: usize,
    pub(super) replicas: u32,
    pub(super) usage: ChannelUsage,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CreatedChannel {
    pub(super) name: String,
    pub(super) generation: Generation,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Trimmed")]
pub(super) struct TrimResult {
    pub(super) log_start: Offset,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Comparison {
    pub(super) generation: Generation,
    /// Number of all partitions of the channel.
    pub(super) partition_count: usize,
    pub(super) partitions: Vec<PartitionChains>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct PartitionChains {
    pub(super) partition: Partition,
    pub(super) leader: Option<NodeId>,
    /// `equal` needs several replicas, and all must answer.
    #[schemars(extend("enum" = ["equal", "differ", "unknown"]))]
    pub(super) chains: &'static str,
    /// Why it is unknown.
    pub(super) reason: Option<String>,
    /// The compared offset: the smallest end of all replicas.
    pub(super) offset: Option<Offset>,
    pub(super) replicas: Vec<ReplicaChain>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ReplicaChain {
    pub(super) node: NodeId,
    /// The next offset that it assigns.
    pub(super) end: Option<Offset>,
    /// Its chain at the compared offset, in hexadecimal.
    pub(super) chain: Option<String>,
    /// Why the chain is unknown.
    pub(super) error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Records {
    pub(super) generation: Generation,
    pub(super) records: Vec<Record>,
    /// The first offset that was examined.
    pub(super) from: Offset,
    /// The next page begins here. A page may end early, also without records.
    pub(super) next: Offset,
    pub(super) log_start: Offset,
    pub(super) high_watermark: Offset,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Record {
    pub(super) offset: Offset,
    pub(super) time: TimestampMs,
    pub(super) key: Option<Excerpt>,
    /// `None` is a tombstone.
    pub(super) value: Option<Excerpt>,
    /// The first ones.
    pub(super) headers: Vec<Header>,
    /// Number of all headers.
    pub(super) header_count: u64,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Header {
    pub(super) name: Excerpt,
    pub(super) value: Option<Excerpt>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Excerpt {
    /// The first bytes, or all.
    pub(super) base64: String,
    /// The same bytes, if they are UTF-8.
    pub(super) text: Option<String>,
    /// Number of all bytes.
    pub(super) length: u64,
    /// Whether these are all bytes.
    pub(super) whole: bool,
}

impl From<BrowsedRecord> for Record {
    fn from(BrowsedRecord { offset, time, key, value, headers, header_count }: BrowsedRecord) -> Self {
        let headers = headers
            .into_iter()
            .map(|(name, value)| Header { name: name.into(), value: value.map(Excerpt::from) });
        let key = key.map(Excerpt::from);
        let value = value.map(Excerpt::from);
        Self { offset, time, key, value, headers: headers.collect(), header_count }
    }
}

impl From<protocol::Excerpt> for Excerpt {
    fn from(protocol::Excerpt { bytes, length }: protocol::Excerpt) -> Self {
        let base64 = STANDARD.encode(&bytes);
        let whole = wide(bytes.len()) == length;
        Self { base64, text: String::from_utf8(bytes).ok(), length, whole }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Group {
    pub(super) name: String,
    pub(super) state: String,
    /// Empty while the members have not agreed on one.
    pub(super) assignor: String,
    pub(super) lag: Option<GroupLag>,
    pub(super) members: Vec<ConsumerMemberInfo>,
    pub(super) partitions: Vec<GroupPartition>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct GroupPartition {
    pub(super) channel: String,
    pub(super) generation: Generation,
    pub(super) partition: Partition,
    /// `None` before the first commit.
    pub(super) committed: Option<Offset>,
    /// The id of the member that reads it.
    pub(super) member: Option<String>,
    /// The high watermark.
    pub(super) end: Option<Offset>,
    /// Unread records.
    pub(super) records: Option<u64>,
    /// Age of the oldest of them.
    pub(super) seconds: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ShareGroup {
    pub(super) name: String,
    /// Ordered by channel.
    pub(super) subscriptions: Vec<SubscriptionUsage>,
    /// Ordered by channel and partition.
    pub(super) queues: Vec<Queue>,
    /// Its Kafka clients. Native workers are no members.
    pub(super) members: Vec<ConsumerMemberInfo>,
    /// `None` without the permission `describe-configs`.
    pub(super) settings: Option<Vec<SettingInfo>>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Queue {
    pub(super) channel: String,
    pub(super) partition: Partition,
    /// `None` if the leader has not answered.
    pub(super) state: Option<QueueInfo>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DeadLetters {
    /// Ordered by channel, partition and offset.
    pub(super) dead_letters: Vec<DeadLetter>,
    /// The first one of the next page.
    pub(super) next: Option<QueuedRecord>,
    /// `false` if it skips a queue without a leader, or in a channel that you may not read.
    pub(super) complete: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DeadLetter {
    pub(super) record: QueuedRecord,
    pub(super) deliveries: u32,
    /// How the last delivery has failed.
    pub(super) reason: String,
    /// When its letter was written. `None` if none was read.
    pub(super) written_at: Option<TimestampMs>,
    /// What a native worker has reported. It needs `read` on the dead-letter channel.
    pub(super) report: Option<FailureReport>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Users {
    pub(super) users: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Permissions {
    /// The rules that allow.
    pub(super) permissions: Vec<Permission>,
    /// The rules that deny. Each wins over all that allow.
    pub(super) denials: Vec<Permission>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Quotas {
    pub(super) quotas: Vec<Quota>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ClusterName {
    /// `None` if the cluster has none.
    pub(super) name: Option<String>,
}
