//! A raft group must keep its majority while its members change. This module returns the next safe change of
//! the members towards the members that the catalogue (the cluster's replicated metadata) intends, one step
//! at a time.
//!
//! Voters change by joint consensus: see section 6 of the Raft paper, <https://raft.github.io/raft.pdf>.
//!
//! The group's leader calls this, because it knows the actual members. The first step that applies is taken:
//! 1. Leave a joint configuration.
//! 2. Report the members, if the catalogue does not know them. This waits until a majority of the voters has
//!    persisted the members. The reason: a removed replica may stop after the report, and a voter that does
//!    not know of the removal might still need its vote to become leader.
//! 3. Remove learners that are to leave. Add new replicas as learners.
//! 4. Promote learners that have caught up, and remove or demote voters in the same change. So a voter never
//!    leaves before its replacement votes. A change that would make the number of voters even is postponed,
//!    unless that number is intended. An even number needs one more vote for a majority and tolerates no more
//!    failures. A number does not count as intended while the catalogue still has to choose voters.
//! 5. If the leader itself is to leave or become a learner, it transfers the leadership first. If no other
//!    voter can take the leadership, a learner is promoted first.
//!
//! A change is made only if the leader can reach a majority of the new voters.

use std::collections::BTreeSet;

use tidelog_consensus::core::{GroupStatus, MemberChange, Role};
use tidelog_state::cluster::{GroupPlacement, NodeState, Replication, UNBOUND, WantedRole};
use tidelog_state::command::MetaCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use super::target::{swaps_voters, target};

/// The next step of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Propose this member change.
    Change(MemberChange),
    /// Transfer the leadership to this node.
    HandOver(NodeId),
    /// Send this report to the meta group.
    Report(MetaCommand),
    /// Wait for a follower to catch up, or to be reachable again.
    Wait,
    /// The members are as intended, as far as this node knows, or this node does not lead the
    /// group.
    Settled,
}

/// The next step for the group with this status. `hands_back` says whether a node would give a leadership
/// away again. Such a node gets none.
#[must_use]
pub fn next_step(catalogue: &Catalogue, status: &GroupStatus, hands_back: impl Fn(NodeId) -> bool) -> Step {
    let group = status.group;
    let Some(placement) = catalogue.group(group) else { return Step::Settled };
    if status.role != Role::Leader || !status.serves {
        return Step::Settled;
    }
    if status.members.is_joint() {
        return Step::Change(MemberChange::default());
    }

    let view = View::new(catalogue, placement, status);
    if let Some(report) = view.report(group, catalogue.awaits_first_leader(group)) {
        return if status.members_kept { Step::Report(report) } else { Step::Wait };
    }
    view.learners().or_else(|| view.voters(hands_back)).unwrap_or(Step::Settled)
}

/// The actual and the intended members.
struct View<'a> {
    catalogue: &'a Catalogue,
    placement: &'a GroupPlacement,
    status: &'a GroupStatus,
    /// Members that are to leave: the catalogue says so, or no longer has them.
    gone: BTreeSet<ReplicaId>,
    /// The catalogue will soon intend another number of voters.
    is_provisional: bool,
}

impl<'a> View<'a> {
    fn new(catalogue: &'a Catalogue, placement: &'a GroupPlacement, status: &'a GroupStatus) -> Self {
        // The catalogue here may be too old to know this replica. Then the replica stays.
        let gone = |replica: &ReplicaId| match placement.replicas.get(replica) {
            Some(known) => known.want == WantedRole::Gone,
            None => catalogue.was_replica_minted(*replica),
        };
        let gone = status.members.all().filter(gone).collect();
        let layout = catalogue.zone_layout();
        let target = target(status.group, placement.replication, &layout);
        let is_active = |node| catalogue.node_state(node) == Some(NodeState::Active);
        let staying =
            placement.wanted().filter(|(_, one)| one.want == WantedRole::Voter && is_active(one.node));
        let shrinks = swaps_voters(target, &layout) && staying.count() > target.voters;

        Self {
            catalogue,
            placement,
            status,
            gone,
            is_provisional: shrinks || placement.voters() < target.voters,
        }
    }

    fn report(&self, group: GroupId, is_awaited: bool) -> Option<MetaCommand> {
        let members = &self.status.members;
        let sorted = |replicas: &[ReplicaId]| {
            let mut replicas = replicas.to_vec();
            replicas.sort_unstable();
            replicas
        };
        let voters = sorted(&members.voters);
        let learners = sorted(&members.learners);
        let known = self.placement.reported.as_ref().is_some_and(|reported| {
            reported.voters == voters && reported.learners == learners && reported.outgoing.is_empty()
        });

        // Also report a replica that has left while the catalogue still lists it as leaving.
        let pending = self
            .placement
            .replicas
            .iter()
            .any(|(id, replica)| replica.want == WantedRole::Gone && !members.contains(*id));
        let index = self.status.applied;
        (!known || pending || is_awaited).then_some(MetaCommand::ReportMembers {
            group,
            index,
            voters,
            outgoing: Vec::new(),
            learners,
        })
    }

    fn wants(&self, replica: ReplicaId, kind: WantedRole) -> bool {
        self.placement.replicas.get(&replica).is_some_and(|known| known.want == kind)
    }

    fn learners(&self) -> Option<Step> {
        let members = &self.status.members;
        if let Some(replica) = members.learners.iter().find(|learner| self.gone.contains(learner)) {
            return Some(Step::Change(MemberChange { remove: vec![*replica], ..MemberChange::default() }));
        }

        let comes = |(id, incarnation): (ReplicaId, _)| !members.contains(id) && incarnation != UNBOUND;
        let mut wanted = self.placement.wanted();
        let (id, replica) = wanted.find(|(id, replica)| comes((*id, replica.incarnation)))?;
        Some(Step::Change(MemberChange { add: vec![(id, replica.node)], ..MemberChange::default() }))
    }

    fn voters(&self, hands_back: impl Fn(NodeId) -> bool) -> Option<Step> {
        let members = &self.status.members;
        let promised: Vec<ReplicaId> =
            members.learners.iter().copied().filter(|id| self.wants(*id, WantedRole::Voter)).collect();
        let demote: Vec<ReplicaId> =
            members.voters.iter().copied().filter(|id| self.wants(*id, WantedRole::Learner)).collect();
        let remove: Vec<ReplicaId> =
            members.voters.iter().copied().filter(|id| self.gone.contains(id)).collect();
        if promised.is_empty() && demote.is_empty() && remove.is_empty() {
            return None;
        }

        let own = self.status.replica;
        let leaves = remove.contains(&own) || demote.contains(&own);
        if let Some(to) = self.successor(hands_back).filter(|_| leaves) {
            return Some(Step::HandOver(to));
        }

        let ready: Vec<ReplicaId> = promised.iter().copied().filter(|id| self.is_ready(*id)).collect();
        let mut change = MemberChange { add: Vec::new(), promote: ready, demote, remove };
        // If only some voters can leave now, those with a successor in their zone go first.
        let zone = |id: &ReplicaId| members.node_of(*id).and_then(|node| self.catalogue.zone_of(node));
        change.remove.sort_by_key(|id| change.promote.iter().all(|new| zone(new) != zone(id)));

        if leaves {
            // No other voter can lead yet, so promote one first. Remove only as many of the others
            // as are promoted.
            change.demote.clear();
            change.remove.retain(|id| *id != own);
            change.remove.truncate(change.promote.len());
        } else if change.promote.len() < promised.len() {
            self.put_off(&mut change);
        } else if self.is_provisional && self.voters_after(&change).is_multiple_of(2) {
            change.promote.pop();
        }

        let nothing = change.is_empty() || self.shrinks_too_early(&change);
        Some(if nothing || !self.keeps_quorum(&change) { Step::Wait } else { Step::Change(change) })
    }

    /// While some learners are still behind, remove only as many voters as are promoted. So the
    /// number of voters stays odd.
    fn put_off(&self, change: &mut MemberChange) {
        let pairs = change.promote.len().min(change.remove.len());
        if pairs > 0 {
            change.promote.truncate(pairs);
            change.remove.truncate(pairs);
        } else {
            change.remove.clear();
            change.demote.clear();
            if self.voters_after(change).is_multiple_of(2) {
                change.promote.pop();
            }
        }
        change.demote.clear();
    }

    /// Whether a group with a lower number of replicas would give up complete copies while one that stays still lags.
    fn shrinks_too_early(&self, change: &MemberChange) -> bool {
        let complete = change.remove.iter().filter(|id| self.is_ready(**id)).count();
        let mut staying = self
            .status
            .members
            .voters
            .iter()
            .filter(|id| **id != self.status.replica && self.wants(**id, WantedRole::Voter));
        self.placement.replication != Replication::Auto
            && change.remove.len() > change.promote.len() + 1
            && complete > 0
            && staying.any(|id| self.is_heard(*id) && !self.is_ready(*id))
    }

    fn voters_after(&self, change: &MemberChange) -> usize {
        let come = self.status.members.voters.len().saturating_add(change.promote.len());
        come.saturating_sub(change.remove.len().saturating_add(change.demote.len()))
    }

    fn is_ready(&self, replica: ReplicaId) -> bool {
        self.status.peers.iter().any(|peer| peer.replica == replica && peer.active && peer.caught_up)
    }

    fn is_heard(&self, replica: ReplicaId) -> bool {
        replica == self.status.replica
            || self.status.peers.iter().any(|peer| peer.replica == replica && peer.active)
    }

    /// Another voter that stays and could lead at once.
    fn successor(&self, hands_back: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let voters = self.status.members.voters.iter().copied();
        let staying = voters.filter(|id| *id != self.status.replica && self.wants(*id, WantedRole::Voter));
        let ready = staying.filter(|id| self.is_ready(*id));
        ready.filter_map(|id| self.status.members.node_of(id)).find(|node| !hands_back(*node))
    }

    fn keeps_quorum(&self, change: &MemberChange) -> bool {
        let leaves = |id: &ReplicaId| change.remove.contains(id) || change.demote.contains(id);
        let staying = self.status.members.voters.iter().filter(|id| !leaves(id));
        let after: Vec<ReplicaId> = staying.chain(&change.promote).copied().collect();
        let heard = after.iter().filter(|id| self.is_heard(**id)).count();
        heard.saturating_mul(2) > after.len()
    }
}
