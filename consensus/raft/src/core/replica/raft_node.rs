//! A wrapper around raft that adds the members, the clock and the settings of one replica.
//!
//! The parts of a replica (proposals, snapshots, hibernation and others) all need this state, but the parts
//! must not depend on each other. So they share only [`RaftNode`].
//!
//! raft draws a random election timeout whenever its term, role or leader changes, and the simulator could
//! not repeat that. So each call that may change them goes through [`RaftNode::change`], which then sets our
//! own timeout.

use std::collections::BTreeMap;

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Raft, RawNode, StateRole};
use tidelog_engine::replica::Members;
use tidelog_engine::seeded;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::timeouts::Timeouts;
use crate::core::config::{CoreLimits, ReplicaStart, Ticks};
use crate::core::delays::Delays;
use crate::core::error::HaltReason;
use crate::core::io::{Lane, LogRead, OutgoingMessage};
use crate::core::members::{check_members, decode_entry, members_of};
use crate::core::membership::Membership;
use crate::core::memory::Memory;
use crate::core::propose_error::ProposeError;
use crate::core::status::Role;
use crate::core::store::ReplicaStore;
use crate::core::store::backlog::ReadResult;

/// raft of one replica.
pub(super) struct RaftNode {
    pub(super) group: GroupId,
    pub(super) id: ReplicaId,
    pub(super) membership: Membership,
    pub(super) limits: CoreLimits,
    /// What the other replicas of the node hold.
    pub(super) others: Memory,
    pub(super) ticks: Ticks,
    /// Ticks during which this replica was awake.
    pub(super) clock: u64,
    pub(super) raw: RawNode<ReplicaStore>,
    timeouts: Timeouts,
    /// When each member was last heard from, in ticks of `clock`.
    heard_at: BTreeMap<ReplicaId, u64>,
}

impl RaftNode {
    pub(super) fn new(
        start: &ReplicaStart,
        mut raw: RawNode<ReplicaStore>,
        members: BTreeMap<ReplicaId, NodeId>,
        seed: u64,
        ticks: Ticks,
        limits: CoreLimits,
    ) -> Self {
        let salt = start.group.get().wrapping_mul(1 << 20) ^ start.replica.get();
        let mut timeouts = Timeouts::new(seed, salt, &ticks);
        timeouts.enforce(&mut raw.raft);
        Self {
            group: start.group,
            id: start.replica,
            membership: Membership::new(members),
            limits,
            others: Memory::default(),
            ticks,
            clock: 0,
            raw,
            timeouts,
            heard_at: BTreeMap::new(),
        }
    }

    /// raft's own state.
    pub(super) const fn state(&self) -> &Raft<ReplicaStore> {
        &self.raw.raft
    }

    /// Changes raft, then sets the election timeout.
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut RawNode<ReplicaStore>) -> T) -> T {
        let done = change(&mut self.raw);
        self.timeouts.enforce(&mut self.raw.raft);
        done
    }

    /// Gives raft a tick. Returns whether the election timer has counted it.
    pub(super) fn tick(&mut self, delays: &Delays, durable_vote: (u64, u64)) -> bool {
        let awaited =
            self.leader_node().filter(|_| !self.is_leader()).or_else(|| self.last_of_quorum(delays));
        let timeout = delays.timeout(&self.ticks, awaited, self.failed_campaigns());
        let counts = !self.timeouts.waits_for_disks(&self.raw.raft, durable_vote, delays, &self.ticks)
            && self.timeouts.counts_tick(timeout);

        if counts {
            self.change(|raw| raw.tick());
        } else if self.is_leader() {
            // Heartbeats keep their pace. One tick from 0 reaches no election timeout.
            let elapsed = std::mem::take(&mut self.raw.raft.election_elapsed);
            self.raw.tick();
            self.raw.raft.election_elapsed = elapsed;
        }
        counts
    }

    /// The node of the voter whose answer completes a quorum. Silent voters come last.
    fn last_of_quorum(&self, delays: &Delays) -> Option<NodeId> {
        delays.peers().next()?;
        let voters = self.raw.raft.prs().conf().voters();
        let members = self.membership.members.iter();
        let mut others: Vec<(bool, u32, NodeId)> = members
            .filter(|(member, _)| **member != self.id && voters.contains(member.get()))
            .map(|(member, node)| {
                (!self.heard_within(*member, self.ticks.silence_max), delays.round_trip(*node), *node)
            })
            .collect();
        others.sort_unstable();
        others.iter().take(others.len().div_ceil(2)).next_back().map(|(.., node)| *node)
    }

    /// For a candidate, its failed campaigns since it last knew a leader. Otherwise 0.
    pub(super) fn failed_campaigns(&self) -> u32 {
        self.timeouts.failed_campaigns(&self.raw.raft)
    }

    /// For a candidate, the ticks that a late vote has taken. Otherwise 0.
    pub(super) fn late_vote(&self) -> u32 {
        self.timeouts.late_vote(&self.raw.raft)
    }

    /// Stops waiting for a vote from `node`, because the connection to it is lost.
    pub(super) fn forget_late_vote_from(&mut self, node: NodeId) {
        for (voter, _) in self.membership.members.iter().filter(|(_, at)| **at == node) {
            self.timeouts.forget_late_vote_of(voter.get());
        }
    }

    pub(super) fn step(&mut self, message: Message) {
        let kind = message.get_msg_type();
        self.timeouts.note_vote(&self.raw.raft, &message);
        if let Err(error) = self.change(|raw| raw.step(message)) {
            tracing::trace!(group = self.group.get(), ?kind, %error, "raft ignored a message");
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(super) fn leader_node(&self) -> Option<NodeId> {
        self.membership.node_of(ReplicaId(self.raw.raft.leader_id))
    }

    /// Only the leader takes proposals.
    pub(super) fn check_leads(&self) -> Result<(), ProposeError> {
        if self.is_leader() { Ok(()) } else { Err(ProposeError::not_leader(self.group, self.leader_node())) }
    }

    /// Whether a transfer of leadership is in progress. Until it ends, no proposals are taken.
    pub(super) fn is_transferring(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    pub(super) fn is_log_durable(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index()
    }

    /// Whether the next tick makes this replica campaign.
    pub(super) fn is_about_to_campaign(&self) -> bool {
        let raft = &self.raw.raft;
        raft.election_elapsed.saturating_add(1) >= raft.randomized_election_timeout()
    }

    /// Records that `replica` on `node` has sent a message.
    pub(super) fn heard_from(&mut self, replica: ReplicaId, node: NodeId) {
        self.membership.note_sender(replica, node);
        if self.membership.is_member(replica) {
            self.heard_at.insert(replica, self.clock);
            self.heard_at.retain(|replica, _| self.membership.is_member(*replica));
        }
    }

    /// Whether a member was heard from within the longest election timeout of fast machines. Readiness and changes of
    /// members use this, so it does not grow with the delays.
    ///
    /// raft's own flag is not used: each quorum check clears it, so right after one all members
    /// look inactive.
    pub(super) fn heard_lately(&self, member: ReplicaId) -> bool {
        self.heard_within(member, self.ticks.election_max)
    }

    /// Whether a member was heard from within so many ticks.
    pub(super) fn heard_within(&self, member: ReplicaId, ticks: u32) -> bool {
        self.heard_at.get(&member).is_some_and(|at| self.clock.saturating_sub(*at) <= u64::from(ticks))
    }

    /// Makes a follower campaign soon, because the connection to the leader is lost.
    pub(super) fn expect_election(&mut self) {
        self.timeouts.shorten(&mut self.raw.raft);
    }

    /// Takes the result of a [`LogRead`].
    pub(super) fn log_read(&mut self, read: &LogRead, found: ReadResult) {
        if let Some(context) = self.raw.mut_store().backlog().arrived(read, found) {
            self.raw.on_entries_fetched(context);
            self.raw.mut_store().backlog().forget_found();
        }
    }

    /// Destination and stream of a message. `None` if no node is known for the recipient.
    pub(super) fn outgoing(&self, message: Message) -> Option<OutgoingMessage> {
        let to = self.membership.node_of(ReplicaId(message.to))?;
        Some(OutgoingMessage { to, group: self.group, lane: lane_of(message.get_msg_type()), message })
    }
}

/// The stream that carries messages of this kind.
const fn lane_of(kind: MessageType) -> Lane {
    let is_append = matches!(kind, MessageType::MsgAppend | MessageType::MsgSnapshot);
    if is_append { Lane::Append } else { Lane::Control }
}

// Changing the members of a raft group: the leader proposes an entry, and every replica applies it.
//
// 1. The leader checks `Input::ChangeMembers` against the current members.
//    It refuses a change while an earlier one may still be unapplied in the log, because raft
//    would replace the second change by an empty entry.
// 2. When the committed entry goes to apply, raft learns the change. The new members go along
//    (`CommittedEntry::members`) for later checkpoints.
// 3. A replica that was removed no longer campaigns or takes part. A **leader** that removes
//    itself tells its most up-to-date voter to campaign, and becomes a follower. Otherwise raft
//    would still count it as a member and stop the process when it finds that it is none.
impl RaftNode {
    /// The members after all entries handed to apply.
    pub(super) fn members(&self) -> Members {
        members_of(&self.raw.raft.prs().conf().to_conf_state(), &self.membership.members)
    }

    /// Whether this replica leads, and a majority of voters would still know these members after a
    /// restart. This replica itself would then know the commit index `durable_commit`.
    pub(super) fn are_members_kept(&self, durable_commit: u64) -> bool {
        if seeded!(ReportMembersEarly) {
            return self.is_leader();
        }

        let since = self.raw.store().members_since().get();
        let progress = self.raw.raft.prs();
        let keeps = |voter: &&u64| match progress.get(**voter) {
            Some(_) if **voter == self.id.get() => durable_commit >= since,
            Some(peer) => peer.committed_index >= since,
            None => false,
        };
        let most_keep = |voters: &[u64]| {
            voters.is_empty() || voters.iter().filter(keeps).count().saturating_mul(2) > voters.len()
        };
        let conf = progress.conf().to_conf_state();
        self.is_leader() && most_keep(&conf.voters) && most_keep(&conf.voters_outgoing)
    }

    /// Whether this leader knows that a majority of the voters has persisted the entries up to `index`. A joint
    /// configuration needs a majority of the old voters too.
    pub(super) fn is_on_quorum(&self, index: u64) -> bool {
        let progress = self.raw.raft.prs();
        let has_entry = |voter: &&u64| progress.get(**voter).is_some_and(|peer| peer.matched >= index);
        let most_have =
            |voters: &[u64]| voters.is_empty() || voters.iter().filter(has_entry).count() * 2 > voters.len();

        let conf = progress.conf().to_conf_state();
        most_have(&conf.voters) && most_have(&conf.voters_outgoing)
    }

    /// Whether the replica is a former member.
    fn is_removed(&self) -> bool {
        !self.raw.store().is_blank() && !self.membership.is_member(self.id)
    }

    pub(super) fn role(&self) -> Role {
        let counts = self.raw.raft.prs().conf().voters().contains(self.id.get());
        match self.raw.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate => Role::Candidate,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Follower if counts => Role::Follower,
            StateRole::Follower if self.is_removed() => Role::Removed,
            StateRole::Follower => Role::Learner,
        }
    }

    /// Applies a committed membership change and returns the new members. `None` for other entries.
    pub(super) fn apply_change(&mut self, entry: &Entry) -> Result<Option<Members>, HaltReason> {
        if entry.get_entry_type() == EntryType::EntryNormal {
            return Ok(None);
        }

        let group = self.group;
        let bad = |found: String| HaltReason::BadMembers { group, found };
        let Some((change, added)) = decode_entry(entry) else {
            return Err(bad(format!("entry {} changes the members in an unknown format", entry.index)));
        };
        let conf = self
            .change(|raw| raw.apply_conf_change(&change))
            .map_err(|error| bad(format!("entry {} cannot change the members: {error}", entry.index)))?;
        let mut nodes = self.membership.members.clone();

        nodes.extend(added);
        let members = members_of(&conf, &nodes);
        check_members(&members).map_err(|fault| bad(fault.to_string()))?;
        self.membership.set_members(&members);
        self.raw.mut_store().members_changed(entry.index);
        tracing::info!(group = group.get(), index = entry.index, ?members, "membership changed");
        if self.is_leader() && !members.counts(self.id) {
            self.step_down();
        }
        Ok(Some(members))
    }

    /// Lets another voter lead after this leader lost its vote.
    fn step_down(&mut self) {
        let target = self.transfer_target(None);
        self.change(|raw| {
            if let Some(target) = target {
                raw.raft.send_timeout_now(target);
            }

            let term = raw.raft.term;
            raw.raft.become_follower(term, 0);
        });
    }
}
