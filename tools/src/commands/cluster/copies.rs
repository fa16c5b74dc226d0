//! Checks whether a node may be stopped or replaced. The leaders of its raft groups report which
//! replicas would remain and how current they are.
//!
//! - A **restart** keeps the disk. It is refused if fewer than a majority of a group's voters would
//!   remain with every committed record: the group would accept no records until the node is back.
//!   The same check comes before a **removal**, because a node that leaves first moves its replicas
//!   away.
//! - A **replacement** gives the disk up. It is refused for the same reason, and also if this node
//!   has the only vote of a group.
//!
//! Each refusal names the replica to wait for. Elections take a moment, so the check is repeated
//! for some time.

use std::time::Duration;

use tidelog_client::{Client, ClusterInfo, NodeState, WantedRole};
use tidelog_messages::protocol::{GroupInfo, PeerInfo, ReplicaRole};
use tidelog_wire::ids::{GroupId, NodeId};
use tokio::time::Instant;

use crate::error::{CliError, Result};
use crate::local::Layout;
use crate::online::ask;

/// Time limit until the other nodes have leaders and have caught up.
const SUFFICE_MAX: Duration = Duration::from_secs(15);
/// The same while another node is down. It does not return by itself, but an election may help.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// Time between two requests.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The planned change of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It stops and returns with its disk.
    Restart,
    Disk,
}

/// Why a group needs a node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Lack {
    /// An election may be in progress.
    #[error("raft group {0} has no leader that answers")]
    NoLeader(GroupId),
    /// Too few current replicas would remain.
    #[error("{0}")]
    Replicas(String),
}

/// Returns once every group can do without `node`. `layout` is the cluster of the node, if it is on
/// this machine.
///
/// # Errors
/// [`CliError::UnsafeChange`] if a group still needs the node after 15 s, or after 3 s if another
/// node of `layout` is down. Nothing was changed.
pub(crate) async fn suffice(
    client: &Client,
    layout: Option<&Layout>,
    node: NodeId,
    change: Change,
) -> Result<()> {
    let is_one_down = layout.is_some_and(|layout| layout.is_another_down(node.get()));
    let deadline = Instant::now() + if is_one_down { ELECTION_MAX } else { SUFFICE_MAX };
    loop {
        let info = client.admin().cluster().await?;
        match lacking(&info, &reported(client, &info).await, node, change) {
            None => return Ok(()),
            // The group accepts no records anyway, so a restart does not change that.
            Some(Lack::NoLeader(_)) if change == Change::Restart && Instant::now() >= deadline => {
                return Ok(());
            }
            Some(lack) if Instant::now() >= deadline => {
                return Err(CliError::UnsafeChange { node: node.get(), reason: lack.to_string() });
            }
            Some(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

/// Moves the vote to another node in groups where only `node` votes. Groups without a second
/// replica stay as they are.
///
/// # Errors
/// As [`suffice`].
pub(crate) async fn move_votes(client: &Client, node: NodeId) -> Result<()> {
    let info = client.admin().cluster().await?;
    if !info.groups.iter().any(|group| has_only_vote(group, node)) {
        return Ok(());
    }

    let unsafe_change = |reason: String| CliError::UnsafeChange { node: node.get(), reason };
    client.admin().move_votes(node).await.map_err(|error| {
        unsafe_change(format!("only this node votes in some groups, and the vote cannot move: {error}"))
    })
}

fn has_only_vote(group: &tidelog_client::MemberGroup, node: NodeId) -> bool {
    let mut voters = group.wanted.iter().filter(|replica| replica.want == WantedRole::Voter);
    voters.next().is_some_and(|voter| voter.node == node) && voters.next().is_none()
}

/// The replicas that the members report. Members that do not answer are omitted.
async fn reported(client: &Client, info: &ClusterInfo) -> Vec<GroupInfo> {
    let members = info.nodes.iter().filter(|member| member.state != NodeState::Removed);
    let answers = ask(client, members.map(|member| member.info.node).collect(), false).await;
    answers.into_values().flatten().flat_map(|status| status.groups).collect()
}

/// The first reason why a group needs `node`.
fn lacking(info: &ClusterInfo, known: &[GroupInfo], node: NodeId, change: Change) -> Option<Lack> {
    let on_node = info.groups.iter().filter(|group| group.wanted.iter().any(|replica| replica.node == node));
    on_node.into_iter().find_map(|group| {
        let leaders =
            known.iter().filter(|found| found.group == group.group && found.role == ReplicaRole::Leader);
        match leaders.max_by_key(|leader| leader.term) {
            Some(leader) => lacking_in(leader, node, change).map(Lack::Replicas),
            None => Some(Lack::NoLeader(group.group)),
        }
    })
}

/// Why the group of `leader` needs `node`, if it does.
fn lacking_in(leader: &GroupInfo, node: NodeId, change: Change) -> Option<String> {
    let group: GroupId = leader.group;
    let voters: Vec<&PeerInfo> = leader.peers.iter().filter(|peer| !peer.learner).collect();
    if !voters.iter().any(|voter| voter.node == node) {
        return None;
    }
    if voters.len() == 1 {
        let learner = leader.peers.iter().find(|peer| peer.learner && peer.node != node);
        return match (change, learner) {
            (Change::Restart, _) => None,
            (Change::Disk, Some(PeerInfo { node, replica, .. })) => Some(format!(
                "it has the only vote of raft group {group} until replica {replica} on node {node} has caught up"
            )),
            (Change::Disk, None) => Some(format!("it has the only replica of raft group {group}")),
        };
    }

    let is_current = |voter: &&&PeerInfo| voter.node != node && voter.active && voter.caught_up;
    let current = voters.iter().filter(is_current).count();
    if current > voters.len() / 2 {
        return None;
    }

    let behind = voters.iter().find(|voter| voter.node != node && !is_current(voter));
    let why = match behind {
        None => "its members are changing".to_owned(),
        Some(PeerInfo { node, replica, active: true, .. }) => {
            format!("replica {replica} on node {node} lacks committed records")
        }
        Some(PeerInfo { node, replica, .. }) => format!("replica {replica} on node {node} does not answer"),
    };

    let count = voters.len();
    Some(format!(
        "raft group {group} has {count} voters, and without node {node} only {current} of them have every committed record: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use tidelog_client::{MemberGroup, WantedReplica};
    use tidelog_wire::ids::{ClusterId, RaftIndex, ReplicaId, Term};

    use super::*;

    /// A group with its leader on node 0. Each member has a node, whether it is a learner, and
    /// whether it is current.
    fn group(members: &[(u64, bool, bool)]) -> (ClusterInfo, Vec<GroupInfo>) {
        let replica = |node: u64| ReplicaId(node + 1);
        let peer = |(node, learner, caught_up): &(u64, bool, bool)| PeerInfo {
            node: NodeId(*node),
            replica: replica(*node),
            match_index: RaftIndex(1),
            active: true,
            learner: *learner,
            caught_up: *caught_up,
        };

        let wanted = |(node, learner, _): &(u64, bool, bool)| WantedReplica {
            replica: replica(*node),
            node: NodeId(*node),
            want: if *learner { WantedRole::Learner } else { WantedRole::Voter },
        };
        let leader = GroupInfo {
            group: GroupId(1),
            replica: replica(0),
            role: ReplicaRole::Leader,
            term: Term(1),
            committed: RaftIndex(1),
            applied: RaftIndex(1),
            last: RaftIndex(1),
            last_term: Term(1),
            leader: Some(NodeId(0)),
            peers: members.iter().map(peer).collect(),
        };

        let member = MemberGroup {
            group: GroupId(1),
            leader: Some(NodeId(0)),
            wanted: members.iter().map(wanted).collect(),
            voters: Vec::new(),
            learners: Vec::new(),
        };

        let info = ClusterInfo {
            cluster: ClusterId(1),
            current: true,
            nodes: Vec::new(),
            groups: vec![member],
            zones: Vec::new(),
        };
        (info, vec![leader])
    }

    /// Node 2 had just returned and was still empty. `replace-node 1` was accepted, because a
    /// majority answered.
    #[test]
    fn a_replica_that_lacks_records_does_not_count() {
        let (info, reported) = group(&[(0, false, true), (1, false, true), (2, false, false)]);
        for change in [Change::Disk, Change::Restart] {
            let reason = lacking(&info, &reported, NodeId(1), change).unwrap().to_string();
            assert!(reason.contains("replica 3 on node 2 lacks committed records"), "{reason}");
            assert_eq!(lacking(&info, &reported, NodeId(2), change), None, "node 2 itself lacks the records");
        }

        let (info, reported) = group(&[(0, false, true), (1, false, true), (2, false, true)]);
        assert_eq!(lacking(&info, &reported, NodeId(1), Change::Disk), None);
    }

    #[test]
    fn the_only_voter_may_restart_but_not_lose_its_disk() {
        for members in [&[(0, false, true), (1, true, true)][..], &[(0, false, true)]] {
            let (info, reported) = group(members);
            assert!(lacking(&info, &reported, NodeId(0), Change::Disk).is_some());
            assert_eq!(lacking(&info, &reported, NodeId(0), Change::Restart), None);
            assert_eq!(lacking(&info, &reported, NodeId(1), Change::Disk), None, "a learner");
        }
    }

    /// While the vote moved between two nodes, both voted and both were needed. The first node's
    /// disk was replaced at that moment, and no leader could be elected.
    #[test]
    fn neither_of_two_voters_may_be_replaced() {
        let (info, reported) = group(&[(0, false, true), (1, false, true)]);
        for node in [0, 1].map(NodeId) {
            assert!(lacking(&info, &reported, node, Change::Disk).is_some());
        }
    }

    #[test]
    fn a_group_without_a_leader_is_a_reason_to_wait() {
        let (info, _) = group(&[(0, false, true), (1, false, true), (2, false, true)]);
        for change in [Change::Disk, Change::Restart] {
            assert_eq!(lacking(&info, &[], NodeId(1), change), Some(Lack::NoLeader(GroupId(1))));
        }
    }
}
