//! During a rolling restart, an operator must know when it is safe to stop or replace the next node. This
//! module reports whether this node is *ready*: the node has registered in the catalogue (the replicated
//! metadata of the cluster) since it last started, and the leaders of its raft groups confirm that its replicas
//! have caught up.

use schemars::JsonSchema;
use serde::Serialize;
use tidelog_consensus::core::GroupStatus;
use tidelog_node::metrics::NodeMetrics;
use tidelog_node::placement::{ReplicaReadiness, UnreadyReason};
use tidelog_node::runtime;
use tidelog_wire::ids::{GroupId, RaftIndex, ReplicaId};

use super::ClusterAdmin;

/// Most replicas that one answer lists in `waiting_for`.
const WAITING_MAX: usize = 50;

/// The phase of a node between start and stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Opens the data directory and recovers its files.
    Recovering,
    /// Has recovered. Some replica does not count yet, or the catalogue does not know this start of
    /// the node.
    Joining,
    /// Is ready.
    Serving,
    /// Was told to stop.
    Stopping,
}

impl Stage {
    /// The name in JSON and on the admin page.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::Joining => "joining",
            Self::Serving => "serving",
            Self::Stopping => "stopping",
        }
    }
}

/// Whether a node is ready: all its replicas count, so another node may be stopped or replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Readiness {
    /// Whether all its replicas count.
    pub ready: bool,
    /// Its phase.
    pub stage: Stage,
    /// Number of its replicas.
    pub groups: usize,
    /// Number of groups whose leader it knows.
    pub groups_with_leader: usize,
    /// Groups whose leader it does not know.
    pub waiting_for_leader: Vec<GroupId>,
    /// Number of replicas that the node should have and that its groups need.
    pub replicas_wanted: usize,
    /// Number of those replicas that count: they vote, or learn if that is the target, and have
    /// every committed entry.
    pub replicas_ready: usize,
    /// The first 50 of the others, with their progress.
    pub waiting_for: Vec<WaitingReplica>,
    /// Bytes of snapshots that were received, or reused from this disk, since this start.
    pub snapshot_bytes: u64,
    /// Replicas that have stopped, with the reason.
    pub halted: Vec<HaltedReplica>,
    /// Whether the catalogue knows this start of the node, so that clients can find it.
    pub registered: bool,
    /// Why it does not know it yet, in the words of the node that was asked last.
    pub unregistered_because: Option<String>,
    /// Number of entries in all groups that are committed and not applied on this node yet.
    pub entries_to_apply: u64,
    /// Progress of the recovery of local files.
    pub recovery: Recovery,
    /// What recovery found and repaired.
    pub recovery_notes: Vec<String>,
}

/// A replica that does not count yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct WaitingReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// What it lacks.
    pub missing: &'static str,
    /// Last entry that is durable and applied on this node.
    pub held: RaftIndex,
    /// Commit index that the leader reported; `null` if it did not answer.
    pub committed: Option<RaftIndex>,
}

/// Progress of the recovery of local files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Recovery {
    /// Groups whose log and state are recovered.
    pub groups_done: u64,
    /// Groups of this node; 0 until that is known.
    pub groups: u64,
    /// Logs that were opened, or that could not be opened.
    pub logs_done: u64,
    /// Logs to open, in the groups whose recovery has begun.
    pub logs: u64,
    /// Segments of the opened logs.
    pub segments: u64,
    /// Bytes of log tails that were verified.
    pub bytes_walked: u64,
}

fn recovery(metrics: &NodeMetrics) -> Recovery {
    Recovery {
        groups_done: metrics.recovered_groups.get(),
        groups: metrics.groups.get(),
        logs_done: metrics.logs_opened.get(),
        logs: metrics.logs_to_open.get(),
        segments: metrics.segments_found.get(),
        bytes_walked: metrics.bytes_walked.get(),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct HaltedReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// The error, which begins with its code.
    pub reason: String,
}

impl ClusterAdmin<'_> {
    /// Checks whether this node is ready: the catalogue knows this start, and the leaders of its
    /// groups confirm that its replicas count. Asks the leaders, which takes up to 1.3 s if one
    /// does not answer.
    pub async fn readiness(self) -> Readiness {
        let handle = self.context.handle();
        let found = match handle {
            Some(handle) => handle.readiness().await,
            None => runtime::Readiness::default(),
        };
        let groups = handle.map(runtime::NodeHandle::group_status).unwrap_or_default();
        let waiting_for_leader: Vec<_> =
            groups.iter().filter(|status| status.leader.is_none()).map(|status| status.group).collect();
        let hangs = handle.and_then(runtime::NodeHandle::apply_hangs);
        let waiting_for: Vec<_> = found.replicas.iter().filter_map(waiting).collect();
        let stage = if self.context.is_stopping() {
            Stage::Stopping
        } else if groups.is_empty() && !handle.is_some_and(runtime::NodeHandle::is_empty) {
            Stage::Recovering
        } else if found.ready {
            Stage::Serving
        } else {
            Stage::Joining
        };

        let fetched = &self.context.metrics().snapshot_bytes_fetched;
        let reused = &self.context.metrics().snapshot_bytes_reused;
        Readiness {
            ready: stage == Stage::Serving,
            stage,
            groups: groups.len(),
            groups_with_leader: groups.len() - waiting_for_leader.len(),
            waiting_for_leader,
            replicas_wanted: found.replicas.len(),
            replicas_ready: found.replicas.len() - waiting_for.len(),
            waiting_for: waiting_for.into_iter().take(WAITING_MAX).collect(),
            snapshot_bytes: fetched.get().saturating_add(reused.get()),
            halted: groups.iter().filter_map(|status| halted(status, hangs)).collect(),
            registered: found.registered,
            unregistered_because: handle
                .and_then(|handle| handle.unknown_because())
                .filter(|_| !found.registered),
            entries_to_apply: groups.iter().map(|status| lag(status)).sum(),
            recovery: recovery(self.context.metrics()),
            recovery_notes: handle.map(|handle| handle.recovery_notes().to_vec()).unwrap_or_default(),
        }
    }
}

fn waiting(replica: &ReplicaReadiness) -> Option<WaitingReplica> {
    let missing = match replica.missing? {
        UnreadyReason::NotStarted => "it has not started on this node",
        UnreadyReason::Halted => "it has stopped because of an error",
        UnreadyReason::NoLeader => "no leader confirms its state",
        UnreadyReason::NotVoter => "it does not vote yet",
        UnreadyReason::NotLearner => "it still votes, and should be a learner",
        UnreadyReason::MembersChange => "a change of its group's members is not finished",
        UnreadyReason::Behind => "it lacks committed entries",
    };
    let ReplicaReadiness { group, replica, held, committed, .. } = *replica;
    Some(WaitingReplica { group, replica, missing, held, committed })
}

fn lag(status: &GroupStatus) -> u64 {
    status.committed.get().saturating_sub(status.applied.get())
}

fn halted(status: &GroupStatus, hangs: Option<runtime::ApplyHangs>) -> Option<HaltedReplica> {
    let reason = status.halted.as_ref().map(ToString::to_string).or_else(|| Some(hangs?.to_string()))?;
    Some(HaltedReplica { group: status.group, replica: status.replica, reason })
}
