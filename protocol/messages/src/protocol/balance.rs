//! The balance of a cluster: the load of its nodes, the moves that even it out, and what operators decide about them.
//!
//! The cluster balances by itself. These requests only show that, or change its settings. Each can be repeated.
//!
//! Not here: the planner (`tidelog_node::placement`), and the removal of nodes (`Request::DrainNode`).

use bincode::{Decode, Encode};
use serde::Serialize;
use tidelog_wire::ids::{Generation, GroupId, LogId, NodeId};

/// A request about the balance. The leader of the meta group answers, and any node answers `Replicas`. Add new variants
/// at the end only, because their order is the encoding.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the fields")]
pub enum BalanceRequest {
    /// Returns the state of the balance and the coming moves.
    Plan,
    /// Returns only the load of each node, which is cheaper.
    Loads,
    /// Returns what the verdict needs to know about the balance.
    Concerns,
    /// Returns how many partitions of a channel have its number of replicas.
    Replicas { channel: String },
    /// Pauses or resumes balancing. Repairs, removals and moves that have begun go on.
    Pause { paused: bool },
    /// Limits what each node sends for copies of replicas. `None` removes the limit.
    LimitCopies { bytes_per_second: Option<u64> },
    /// Rebuilds the replicas of a node on the others once it has been down so long. Never if `None`.
    RebuildAfter { ms: Option<u64> },
    /// Drains a node of its leaders, or undoes that. It keeps its replicas.
    KeepLeadersOff { node: NodeId, off: bool },
    /// Sets the number of replicas of a channel to 1, 3 or 5. With a generation, only that one is changed.
    SetReplicas { channel: String, generation: Option<Generation>, count: u32 },
}

impl BalanceRequest {
    /// Whether the request changes the cluster. Its answer is then `Done`, once the change is committed.
    #[must_use]
    pub const fn has_side_effects(&self) -> bool {
        !matches!(self, Self::Plan | Self::Loads | Self::Concerns | Self::Replicas { .. })
    }
}

/// The answer to the [`BalanceRequest`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(missing_docs, reason = "the comments of the requests explain the answers")]
pub enum BalanceAnswer {
    Plan(Box<BalancePlan>),
    Loads(Vec<NodeLoad>),
    Concerns(Box<BalanceConcerns>),
    Replicas(ReplicaProgress),
}

/// What the cluster will move if its nodes and their loads stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BalancePlan {
    /// Whether the cluster is balanced.
    pub state: BalanceState,
    /// What delays or prevents moves, one line each.
    pub reasons: Vec<String>,
    /// What operators have set.
    pub settings: BalanceSettings,
    /// The moves, as if balancing were not paused.
    pub moves: Vec<PlannedMove>,
    /// Bytes that remain to be copied. `None` if it is unknown.
    pub bytes_left: Option<u64>,
    /// An estimate for these copies, at the assumed rate of a node. `None` if it is unknown.
    pub seconds_left: Option<u64>,
    /// That rate: the limit for copies, or else 100 MiB per second. It is not measured.
    pub assumed_bytes_per_second: u64,
    /// The load of each member, ordered by number.
    pub nodes: Vec<NodeLoad>,
}

/// Whether a cluster is balanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum BalanceState {
    /// All loads are known, and no move would improve them enough.
    Balanced,
    /// Replicas or leaders move now.
    Moving,
    /// Moves are planned. They begin once the nodes have stayed the same for a while.
    Settling,
    /// Some loads are unknown, so the plan may be incomplete.
    Measuring,
    /// Moves are planned, but an operator has paused balancing.
    Paused,
    /// The cluster cannot become balanced without help.
    Blocked,
}

/// What operators have set for the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BalanceSettings {
    /// Whether balancing is paused.
    pub paused: bool,
    /// What each node may send for copies of replicas. `None` is no limit.
    pub copy_bytes_per_second: Option<u64>,
    /// How long a node is down before the others rebuild its replicas. `None` is never.
    pub rebuild_after_ms: Option<u64>,
}

/// One step of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PlannedMove {
    /// The raft group.
    pub group: GroupId,
    /// One line for people.
    pub text: String,
    /// Whether only the leader changes.
    pub is_leader_change: bool,
    /// The node that gets a copy or the leadership.
    pub to: Option<NodeId>,
    /// Bytes to copy. `None` if it is unknown.
    pub bytes: Option<u64>,
    /// Those of them that have arrived.
    pub bytes_done: u64,
    /// Whether it has begun.
    pub under_way: bool,
}

/// The load of a node. A number that is unknown is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeLoad {
    /// The node.
    pub node: NodeId,
    /// Partitions that it leads.
    pub partitions_led: u32,
    /// Partitions of which it has a replica.
    pub partitions_stored: u32,
    /// The rate of the partitions that it leads.
    pub led_bytes_per_second: Option<u64>,
    /// The rate at which all its replicas write.
    pub written_bytes_per_second: Option<u64>,
    /// Size of its replicas.
    pub stored_bytes: Option<u64>,
    /// Free space on its disk.
    pub free_bytes: Option<u64>,
}

/// What the leader of the meta group has observed over time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BalanceConcerns {
    /// Partitions that no move can balance.
    pub hot: Vec<HotPartition>,
    /// Groups whose split or move makes no progress, and for how many seconds.
    pub stuck: Vec<(GroupId, u64)>,
    /// Why the cluster stays unbalanced, one line each.
    pub unbalanced: Vec<String>,
}

/// A partition that alone has more load than a node should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HotPartition {
    /// Its log.
    pub log: LogId,
    /// Its rate.
    pub bytes_per_second: u64,
    /// The mean rate of a node.
    pub mean_bytes_per_second: u64,
}

/// How far a channel is from its number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaProgress {
    /// The intended number of replicas.
    pub replicas: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Those that have exactly so many complete replicas, of which none moves.
    pub partitions_done: u32,
}
