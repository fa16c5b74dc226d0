//! Why a proposal or a read has failed.
//!
//! A client must learn whether its request may have taken effect, and where to retry. So one error type goes
//! all the way from the raft core, where most failures arise, to the clients of a node. A front-end passes
//! these errors on unchanged. Their codes are E21xx because clients see them.

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, NodeId};

use super::members::ChangeRefusal;

/// Suggested pause when nothing is known about the load; also the shortest one.
pub const RETRY_MS: u32 = 20;

/// Why a proposal or a read has no outcome.
///
/// After [`ProposeError::MayHaveCommitted`] the command may still be applied. After every other
/// error it never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ProposeError {
    /// Another node leads the group.
    #[error(
        "E2101 raft group {group} is led by node {leader}, not by this node; nothing was done: send the request to that node"
    )]
    NotLeader { group: GroupId, leader: NodeId },
    /// No leader is known, or the leader is handing over.
    #[error(
        "E2102 this node knows no leader of raft group {group}; nothing was done: an election is running, or a majority of the \
         group's nodes cannot be reached; retry shortly"
    )]
    NoLeader { group: GroupId },
    /// A later leader's entry was committed at the same raft index.
    #[error("E2124 raft group {group} changed its leader and dropped the request; nothing was done: retry")]
    Superseded { group: GroupId },
    /// A limit on waiting requests is reached. Half of them should be done after `retry_after_ms`.
    #[error(
        "E2113 raft group {group} has too many requests waiting; nothing was done: retry after {retry_after_ms} ms"
    )]
    Busy { group: GroupId, retry_after_ms: u32 },
    /// This node has no running replica of the group, or the leader is new and has not committed an
    /// entry yet.
    #[error("E2127 raft group {group} is not ready on this node; nothing was done: retry shortly")]
    NotReady { group: GroupId },
    /// The entry is larger than the limit for raft entries.
    #[error(
        "E2125 the request is larger than an entry of raft group {group} may be; nothing was done: send less at once"
    )]
    TooLarge { group: GroupId },
    /// Too many disks are full. Reads, trims and deletions go on.
    #[error(
        "E2117 the disks of a majority of raft group {group}, or of its leader, are full; nothing was done: trim or delete \
         channels, or add disk space; writes resume without a restart"
    )]
    DiskFull { group: GroupId },
    /// The node is stopping.
    #[error("E2118 this node is stopping; nothing was done: send the request to another node")]
    Stopping,
    /// The change of members is not allowed, or not now.
    #[error("E2126 the members of raft group {group} do not change: {reason}; the leader tries again")]
    Members { group: GroupId, reason: ChangeRefusal },
    /// The deadline passed, or this node can no longer see the result. **The command may or may not
    /// be applied.**
    #[error(
        "E2112 raft group {group} gave no answer in time, or its replica on this node stopped; the request may have been carried \
         out, or may still be: retry with the same producer id and sequence, or check the result before you retry"
    )]
    MayHaveCommitted { group: GroupId },
}

impl ProposeError {
    /// [`ProposeError::NotLeader`] if a leader is known, otherwise [`ProposeError::NoLeader`].
    #[must_use]
    pub const fn not_leader(group: GroupId, leader: Option<NodeId>) -> Self {
        match leader {
            Some(leader) => Self::NotLeader { group, leader },
            None => Self::NoLeader { group },
        }
    }

    /// [`ProposeError::Busy`] with a default pause, for queues whose speed is not measured.
    #[must_use]
    pub const fn busy(group: GroupId) -> Self {
        Self::Busy { group, retry_after_ms: RETRY_MS }
    }

    /// The node that leads the group, if the error names it.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        if let Self::NotLeader { leader, .. } = self { Some(*leader) } else { None }
    }
}
