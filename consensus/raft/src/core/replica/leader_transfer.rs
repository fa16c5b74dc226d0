//! Transfers leadership to another voter, with only a short pause of writes.
//!
//! While raft transfers leadership, it takes no proposals until the target has the whole log and is elected
//! (section 3.10 of [Ongaro's thesis](https://github.com/ongardie/dissertation)). A lagging target would block
//! writes until it has caught up, or until raft gives up after an election timeout. So the leader continues to
//! work. It starts the transfer only after the target has all entries that were committed before the last tick.
//! If the target does not get that far within an election timeout, the request expires.
//!
//! A proposal during the transfer fails with `NoLeader`. The proposer learns the new leader when it is known.

use raft::ProgressState;
use raft::eraftpb::MessageType;
use tidelog_wire::ids::NodeId;

use super::raft_node::RaftNode;
use crate::core::io::OutgoingMessage;

/// A transfer that waits for its target to catch up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderTransfer {
    /// Node of the target, or `None` for the most up-to-date voter.
    to: Option<NodeId>,
    /// The tick after which the request expires.
    until: u64,
}

impl LeaderTransfer {
    /// A transfer to the voter on `to`, or to the most up-to-date voter. It expires after the longest
    /// election timeout of fast machines.
    pub(super) fn new(raft: &RaftNode, to: Option<NodeId>) -> Self {
        Self { to, until: raft.clock.saturating_add(raft.ticks.election_max.into()) }
    }

    /// Starts the transfer if the target has all entries up to `committed`. Returns whether the
    /// request is done: started, or expired.
    pub(super) fn proceed(self, raft: &mut RaftNode, committed: u64) -> bool {
        let in_time = raft.is_leader() && raft.clock <= self.until;
        let target = raft.transfer_target(self.to).filter(|_| in_time);
        let keeps_up = |target| {
            raft.state().prs().get(target).is_some_and(|progress| {
                progress.state != ProgressState::Snapshot && progress.matched >= committed
            })
        };
        if target.is_some_and(|target| !keeps_up(target)) {
            return false;
        }

        raft.transfer(target);
        true
    }
}

impl RaftNode {
    fn transfer(&mut self, target: Option<u64>) {
        if let Some(target) = target {
            self.change(|raw| raw.transfer_leader(target));
        }
    }

    /// Last message of a leader that stops: tells the most up-to-date voter to campaign at once.
    /// `None` if this replica does not lead, or if that voter lacks entries. Then the election
    /// timeout decides.
    pub(super) fn final_message(&mut self) -> Option<OutgoingMessage> {
        if self.is_leader() {
            self.transfer(self.transfer_target(None));
        }

        let last = self.raw.raft.msgs.iter().rfind(|told| told.get_msg_type() == MessageType::MsgTimeoutNow);
        self.outgoing(last?.clone())
    }

    /// The most up-to-date voter, on node `to` if given. Prefers voters that were heard from
    /// recently.
    pub(super) fn transfer_target(&self, to: Option<NodeId>) -> Option<u64> {
        let progress = self.raw.raft.prs();
        let voters = progress.conf().to_conf_state().voters;
        self.membership
            .members
            .iter()
            .filter(|(id, _)| **id != self.id && voters.contains(&id.get()))
            .filter(|(_, node)| to.is_none_or(|to| to == **node))
            .filter_map(|(id, _)| {
                let peer = progress.get(id.get())?;
                Some((self.heard_lately(*id), peer.matched, id.get()))
            })
            .max()
            .map(|(_, _, target)| target)
    }
}
