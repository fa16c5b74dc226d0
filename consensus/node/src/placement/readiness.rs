//! Readiness: in a rolling restart, the next node may stop only after the replicas of this node have caught
//! up. Otherwise a raft group could lose its majority.
//!
//! A node is **ready** once each replica that the catalogue (the cluster's replicated metadata) assigns to it
//! is the voter or learner that it should be, and has all entries up to the commit index that the group's
//! leader reports. Only the leader knows that index. A replica that was down knows neither the newer commits
//! nor whether it was replaced.
//!
//! 1. Each node asks the leaders of its groups for [`reports`], with one request per other node.
//! 2. [`replicas_ready`] compares the reports with the catalogue and with the node's own replicas.
//!
//! A replica that is only added by a rebalance, or for a new group, is ignored: its group has enough replicas
//! without it. There is one exception. If the only voter of a group moves to another node, the group needs
//! both the old and the new voter for a moment. If one of their disks were lost then, the group would never
//! have a leader again. So the new voter is not ready until the move is complete.
//!
//! In a cluster with zones, the old voter is marked as leaving as soon as its move begins. Its node must
//! still have that voter ready until the successor votes.
//!
//! The new replicas of a channel that gets more replicas are ignored too, until they vote. The group is as
//! safe as before, and all nodes may get such a replica at once.
//!
//! Not here: sending the requests, and when (`crate::runtime`).

use std::borrow::Borrow;
use std::collections::BTreeMap;

use tidelog_consensus::core::{GroupStatus, PeerStatus};
use tidelog_engine::directory::identity::Identity;
use tidelog_engine::seeded;
use tidelog_state::cluster::{GroupPlacement, NodeState, Replica, Replication, WantedRole};
use tidelog_state::machine::Catalogue;
use tidelog_wire::encode_struct;
use tidelog_wire::ids::{GroupId, NodeId, RaftIndex, ReplicaId};

use super::target::target;

/// The leader's report about one member of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderReport {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub replica: ReplicaId,
    /// Whether it is a voter. Otherwise it is a learner.
    pub voter: bool,
    /// Whether the group's members are final: no change is in progress or due, and a majority has
    /// persisted the current members. With an even number of voters, a change is due. A group with
    /// two voters, as in a new cluster of two nodes, needs both until then.
    pub settled: bool,
    /// Whether the group needs this member to accept records: without it, fewer than a majority of
    /// the voters are up to date.
    pub needed: bool,
    /// The leader's commit index.
    pub committed: RaftIndex,
}

encode_struct!(LeaderReport { group, replica, committed, voter, settled, needed });

/// The reports of the leaders among `statuses` about the members on `node`.
#[must_use]
pub(crate) fn reports<S: Borrow<GroupStatus>>(node: NodeId, statuses: &[S]) -> Vec<LeaderReport> {
    let leading = statuses.iter().map(Borrow::borrow).filter(|status| status.serves);
    let report = |status: &GroupStatus| {
        let on_node = status.members.replicas.iter().filter(|(_, on)| *on == node);
        let of = |(replica, _): &(ReplicaId, NodeId)| LeaderReport {
            group: status.group,
            replica: *replica,
            voter: status.members.voters.contains(replica),
            settled: status.members_kept
                && !status.members.is_joint()
                && !status.members.voters.len().is_multiple_of(2),
            needed: is_needed_now(status, *replica),
            committed: status.committed,
        };
        // While a replica is being replaced, both the old and the new one are members.
        on_node.map(of).collect::<Vec<_>>()
    };
    leading.flat_map(report).collect()
}

/// Whether the group would lose its majority without `replica`, counting only reachable voters that
/// have every committed entry.
fn is_needed_now(leader: &GroupStatus, replica: ReplicaId) -> bool {
    let voters = &leader.members.voters;
    let current = |peer: &&PeerStatus| {
        !peer.learner
            && peer.replica != replica
            && peer.active
            && peer.caught_up
            && voters.contains(&peer.replica)
    };
    voters.contains(&replica) && leader.peers.iter().filter(current).count().saturating_mul(2) <= voters.len()
}

/// The readiness of one intended replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaReadiness {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The last entry that is durable and applied on this node.
    pub held: RaftIndex,
    /// The leader's commit index, if the leader answered.
    pub committed: Option<RaftIndex>,
    /// The reason why it is not ready; `None` if it is.
    pub missing: Option<UnreadyReason>,
}

/// The reason why a replica is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreadyReason {
    /// It has not started on this node.
    NotStarted,
    /// It has halted; its status has the reason.
    Halted,
    /// No leader is known, or the leader did not answer.
    NoLeader,
    /// It is not a voter yet, but should be.
    NotVoter,
    /// It is still a voter, but should be a learner.
    NotLearner,
    /// A member change of the group is in progress.
    MembersChange,
    /// It lacks committed entries.
    Behind,
}

/// Returns the readiness of each replica that `own` should have and that its group needs.
/// `statuses` are the node's replicas. `reports` are the leaders' answers.
#[must_use]
pub(crate) fn replicas_ready<S: Borrow<GroupStatus>>(
    catalogue: &Catalogue,
    own: Identity,
    statuses: &[S],
    reports: &[LeaderReport],
) -> Vec<ReplicaReadiness> {
    let running: BTreeMap<GroupId, &GroupStatus> =
        statuses.iter().map(|status| (status.borrow().group, status.borrow())).collect();
    let reports: BTreeMap<(GroupId, ReplicaId), &LeaderReport> =
        reports.iter().map(|report| ((report.group, report.replica), report)).collect();
    let mut found = Vec::new();

    for (group, placement) in catalogue.groups() {
        let wanted = catalogue.replica_on(group, own.node, own.incarnation);
        let wanted = wanted.filter(|replica| is_needed(catalogue, group, placement, *replica));
        let is_here = |one: &Replica| (one.node, one.incarnation) == (own.node, own.incarnation);
        let swapped = swapped_voters(catalogue, group, placement).find(|(_, one)| is_here(one));
        let Some(replica) = wanted.or(swapped.map(|(id, _)| id)) else { continue };
        let status = running.get(&group).copied().filter(|status| status.replica == replica);
        let report = reports.get(&(group, replica)).copied();
        let voter = placement.replicas.get(&replica).is_some_and(|known| known.want != WantedRole::Learner);
        let held = status.map_or(RaftIndex::ZERO, |status| status.applied.min(status.durable.index));
        let reason = missing(status, report, voter, held);
        debug_assert!(
            reason.is_some() || report.is_some_and(|report| held >= report.committed),
            "a ready replica has all entries that its leader reports as committed"
        );

        found.push(ReplicaReadiness {
            group,
            replica,
            held,
            committed: report.map(|report| report.committed),
            missing: reason,
        });
    }
    found
}

fn missing(
    status: Option<&GroupStatus>,
    report: Option<&LeaderReport>,
    should_vote: bool,
    held: RaftIndex,
) -> Option<UnreadyReason> {
    let Some(status) = status else { return Some(UnreadyReason::NotStarted) };
    if status.halted.is_some() {
        return Some(UnreadyReason::Halted);
    }
    if seeded!(ReadyWithoutData) {
        return status.leader.is_none().then_some(UnreadyReason::NoLeader);
    }

    match report {
        // A blank replica is not a member yet and knows no leader.
        None if status.members.is_empty() && should_vote => Some(UnreadyReason::NotVoter),
        None => Some(UnreadyReason::NoLeader),
        Some(report) if should_vote && !report.voter => Some(UnreadyReason::NotVoter),
        Some(report) if !should_vote && report.voter => Some(UnreadyReason::NotLearner),
        Some(report) if !report.settled => Some(UnreadyReason::MembersChange),
        Some(report) => (held < report.committed).then_some(UnreadyReason::Behind),
    }
}

/// The intact voters that leave a node for the balance, and whose successor does not vote yet.
fn swapped_voters<'a>(
    catalogue: &'a Catalogue,
    group: GroupId,
    placement: &'a GroupPlacement,
) -> impl Iterator<Item = (ReplicaId, &'a Replica)> {
    let votes = |id: &ReplicaId| placement.reported.as_ref().is_some_and(|known| known.voters.contains(id));
    placement.replicas.iter().map(|(id, one)| (*id, one)).filter(move |(id, one)| {
        one.want == WantedRole::Gone
            && votes(id)
            && !catalogue.is_lost(group, *id)
            && catalogue.node_state(one.node) == Some(NodeState::Active)
            && placement.wanted().any(|(id, other)| other.want == WantedRole::Voter && !votes(&id))
    })
}

/// Whether the group has too few replicas until this one is ready.
fn is_needed(catalogue: &Catalogue, group: GroupId, placement: &GroupPlacement, replica: ReplicaId) -> bool {
    // A group without a report has no records yet, with three exceptions: the groups of a bootstrap,
    // for which the first start waits; groups from before a recovery, whose leaders have not
    // reported since; and groups whose first members have changed. Such a group has lost a voter. If
    // it loses another one before this replica votes, it never has a leader again.
    let Some(reported) = &placement.reported else {
        let is_wanted = |id: &ReplicaId| placement.wanted().any(|(wanted, _)| wanted == *id);
        return placement.is_of_bootstrap()
            || !catalogue.assigned_since_recovery(replica)
            || !placement.genesis.iter().all(|(first, _)| is_wanted(first));
    };

    let Some(own) = placement.replicas.get(&replica) else { return false };
    let is_there = |id: &ReplicaId, want: WantedRole| match want {
        WantedRole::Voter => reported.voters.contains(id),
        WantedRole::Learner => reported.learners.contains(id),
        WantedRole::Gone => false,
    };
    if is_there(&replica, own.want) {
        return true;
    }

    let others = placement.wanted().filter(|(id, other)| *id != replica && is_there(id, other.want));
    let (voters, all) = others.fold((0_usize, 0_usize), |(voters, all), (_, other)| {
        (voters.saturating_add(usize::from(other.want == WantedRole::Voter)), all.saturating_add(1))
    });
    let voters = voters.saturating_add(swapped_voters(catalogue, group, placement).count());
    let target = target(group, placement.replication, &catalogue.zone_layout());

    match own.want {
        WantedRole::Voter => {
            target.voters == 1 || (voters < target.voters && !only_grows(catalogue, group, placement))
        }
        WantedRole::Learner => all < target.replicas(),
        WantedRole::Gone => false,
    }
}

/// Whether a group that has too few voters was asked to have more, and has lost none. After a loss, a replica
/// is lost or leaves, the number of voters is even, or they are the survivors of a recovery.
fn only_grows(catalogue: &Catalogue, group: GroupId, placement: &GroupPlacement) -> bool {
    let Some(reported) = &placement.reported else { return false };
    let is_intact = |id: &ReplicaId| {
        placement.is_voter(*id) && !catalogue.is_lost(group, *id) && catalogue.assigned_since_recovery(*id)
    };
    group != GroupId::META
        && placement.replication != Replication::Auto
        && !reported.voters.len().is_multiple_of(2)
        && reported.voters.iter().all(is_intact)
        && placement.replicas.values().all(|replica| replica.want != WantedRole::Gone)
}
