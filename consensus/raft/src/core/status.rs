//! The status of a replica: its role, its indices and its members.
//!
//! The rest of the node cannot look into the raft core. It gets these values as a copy.

use tidelog_engine::replica::{EntryId, Members};
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId, Term};

use super::error::HaltReason;

/// Current status of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// This node's replica.
    pub replica: ReplicaId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The node that leads, if known.
    pub leader: Option<NodeId>,
    /// The oldest entry it can still send.
    pub first: RaftIndex,
    /// The newest entry.
    pub last: RaftIndex,
    /// The newest entry that is durable here.
    pub durable: EntryId,
    /// The commit index known here.
    pub committed: RaftIndex,
    /// The last entry applied here.
    pub applied: RaftIndex,
    /// Whether it leads **and** has applied an entry of its own term. Only then does it know
    /// everything that was acknowledged before.
    pub serves: bool,
    /// Bytes of entries in memory.
    pub tail_bytes: u64,
    /// State of a snapshot installation.
    pub snapshot: SnapshotPhase,
    /// Members of the group, after the entries handed to apply here.
    pub members: Members,
    /// Whether it leads, and a majority of the voters would still know these members after a
    /// restart. Before that, removed replicas may still be needed.
    pub members_kept: bool,
    /// The members as the leader sees them. Empty if this replica does not lead.
    pub peers: Vec<PeerStatus>,
    /// Whether the group is hibernated: it is idle and its clock is stopped.
    pub hibernated: bool,
    /// Why it is halted, if it is.
    pub halted: Option<HaltReason>,
}

impl GroupStatus {
    /// Status of a halted replica. Only the reason is known.
    #[must_use]
    pub fn halted(group: GroupId, replica: ReplicaId, reason: HaltReason) -> Self {
        Self { group, replica, role: Role::Halted, halted: Some(reason), ..Self::default() }
    }
}

/// Role of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Requests pre-votes.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Leads.
    Leader,
    /// Receives entries but has no vote. Also a replica that has no data yet.
    Learner,
    /// Was removed from the group, and can be stopped.
    Removed,
    /// Does not take part in the group because of an error.
    Halted,
}

/// State of a snapshot installation on a follower.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SnapshotPhase {
    /// No snapshot.
    #[default]
    None,
    /// The files are being staged.
    Fetching,
    /// The snapshot is being installed.
    Installing,
}

/// A member as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
    /// Last entry that is durable there.
    pub matched: RaftIndex,
    /// Whether it was heard from recently.
    pub active: bool,
    /// Whether it has no vote.
    pub learner: bool,
    /// Whether all entries committed shortly before are durable there. Then it can be promoted, or
    /// lead.
    pub caught_up: bool,
}
