use tidelog_client::{NodeInfo, WantedReplica};
use tidelog_messages::protocol::{DiskInfo, RecoveryProgress};
use tidelog_wire::ids::{BootEpoch, ClusterId, Incarnation, RaftIndex, ReplicaId, Term};

use super::*;
use crate::output::Answer as _;

fn member(number: u64, state: NodeState) -> MemberNode {
    let info = NodeInfo {
        node: NodeId(number),
        native: String::new(),
        kafka: None,
        admin: String::new(),
        version: "0.1.0".to_owned(),
        zone: None,
    };
    MemberNode {
        info,
        peer: String::new(),
        incarnation: Incarnation(1),
        boot_epoch: BootEpoch(1),
        state,
        apply_version: if number == 2 { 1 } else { 2 },
    }
}

fn cluster(nodes: Vec<MemberNode>, groups: Vec<MemberGroup>) -> ClusterInfo {
    ClusterInfo { cluster: ClusterId(1), current: true, nodes, groups, zones: Vec::new() }
}

/// The report of a node.
fn report(node: &MemberNode, ready: bool, groups: Vec<GroupInfo>) -> NodeStatus {
    NodeStatus {
        info: node.info.clone(),
        incarnation: Incarnation(1),
        boot_epoch: BootEpoch(1),
        pid: 1,
        ready,
        recovery: RecoveryProgress { phase: String::new(), done: 0, total: 0 },
        groups,
        logs: Vec::new(),
        certificate_expires: None,
        disk: DiskInfo::default(),
        removed: Vec::new(),
    }
}

fn replica(group: u64, role: ReplicaRole) -> GroupInfo {
    GroupInfo {
        group: GroupId(group),
        replica: ReplicaId(1),
        role,
        term: Term(7),
        committed: RaftIndex(40),
        applied: RaftIndex(40),
        last: RaftIndex(42),
        last_term: Term(6),
        leader: None,
        peers: Vec::new(),
    }
}

fn no_answer() -> Result<NodeStatus, ClientError> {
    Err(ClientError::Unreachable { tried: "node".to_owned() })
}

#[test]
fn differences_between_intended_and_actual_members_are_in_progress() {
    let wanted =
        |replica, node, want| WantedReplica { replica: ReplicaId(replica), node: NodeId(node), want };
    let group = MemberGroup {
        group: GroupId(1),
        leader: Some(NodeId(0)),
        wanted: vec![
            wanted(1, 0, WantedRole::Voter),
            wanted(2, 1, WantedRole::Gone),
            wanted(3, 2, WantedRole::Voter),
        ],
        voters: vec![ReplicaId(1), ReplicaId(2)],
        learners: vec![ReplicaId(3)],
    };

    let nodes =
        vec![member(0, NodeState::Active), member(1, NodeState::Draining), member(2, NodeState::Joining)];
    let found = view(Some(&cluster(nodes, vec![group])), &Answers::new(), &[]);
    assert_eq!(
        found.in_progress,
        [
            "node 1 is being removed: its replicas move to other nodes",
            "node 2 is joining",
            "upgrade: apply version 2 starts once nodes 2 support it",
            "raft group 1: replica 2 on node 1 leaves",
            "raft group 1: replica 3 on node 2 changes from learner to voter",
        ]
    );
    assert!(found.groups.iter().all(|group| group.settled == Some(false)));
}

/// Operators continue a procedure once no change is in progress. The command reported that while a
/// node was down or not ready, and between two steps of a move. It also reported that the
/// certificate of a node that was down never expires.
#[test]
fn a_node_that_is_down_or_not_ready_and_a_planned_step_are_in_progress() {
    let nodes =
        vec![member(0, NodeState::Active), member(1, NodeState::Active), member(3, NodeState::Active)];
    let halted = vec![replica(4, ReplicaRole::Halted)];
    let answers = Answers::from([
        (NodeId(0), Ok(report(&nodes[0], true, Vec::new()))),
        (NodeId(1), Ok(report(&nodes[1], false, halted))),
        (NodeId(3), no_answer()),
    ]);
    let planned = ["group 4: a new replica on node 3".to_owned()];
    let found = view(Some(&cluster(nodes, Vec::new())), &answers, &planned);

    assert_eq!(
        found.in_progress,
        [
            "node 1 is not ready: its replicas of raft groups 4 are halted",
            "node 3 does not answer",
            "next: group 4: a new replica on node 3",
        ]
    );

    let expires = found.nodes.iter().map(|node| node.certificate_expires.as_deref());
    assert_eq!(expires.collect::<Vec<_>>(), [Some("never"), Some("never"), None]);
}

/// Without a majority of the meta group the command failed with a timeout, although the operator's
/// page for that case starts with it.
#[test]
fn without_a_meta_leader_the_reports_of_the_nodes_are_shown() {
    let node = member(0, NodeState::Active);
    let groups = vec![replica(0, ReplicaRole::Candidate), replica(3, ReplicaRole::Leader)];
    let answers = Answers::from([
        (NodeId(0), Ok(report(&node, false, groups))),
        (NodeId(1), no_answer()),
        (NodeId(2), no_answer()),
    ]);
    let found = view(None, &answers, &[]);

    assert_eq!(found.without_leader, [GroupId(0)]);
    assert_eq!(found.groups.get(1).and_then(|group| group.leader), Some(NodeId(0)));
    let text = found.text();
    for expected in ["lost-quorum.md", "42 (term 6)", "candidate", "node 2 does not answer"] {
        assert!(text.contains(expected), "{expected}: {text}");
    }

    let with_error: Vec<&str> = text.lines().filter(|line| line.contains("E3104")).collect();
    assert!(
        with_error.len() == 2 && with_error.iter().all(|line| line.starts_with("node ")),
        "no cell: {text}"
    );
}

/// A node without a majority returns its old catalogue, which may name a leader that is down.
#[test]
fn an_old_catalogue_names_no_leader() {
    let nodes = vec![member(0, NodeState::Active), member(1, NodeState::Active)];
    let wanted = WantedReplica { replica: ReplicaId(1), node: NodeId(0), want: WantedRole::Voter };
    let meta = MemberGroup {
        group: GroupId::META,
        leader: Some(NodeId(1)),
        wanted: vec![wanted],
        voters: vec![ReplicaId(1)],
        learners: Vec::new(),
    };

    let answers = Answers::from([
        (NodeId(0), Ok(report(&nodes[0], false, vec![replica(0, ReplicaRole::Follower)]))),
        (NodeId(1), no_answer()),
    ]);
    let old = ClusterInfo { current: false, ..cluster(nodes, vec![meta]) };
    let found = view(Some(&old), &answers, &[]);
    assert_eq!(found.without_leader, [GroupId::META]);
    assert!(found.text().contains("42 (term 6)"), "{}", found.text());
}

/// Two of three nodes got new disks, and one of them answered with its empty catalogue. The command
/// then showed neither nodes nor groups. The operator's page for that case needs the last entry of
/// each log.
#[test]
fn an_old_catalogue_hides_no_reports() {
    let answers = Answers::from([
        (
            NodeId(0),
            Ok(report(&member(0, NodeState::Active), false, vec![replica(0, ReplicaRole::Follower)])),
        ),
        (NodeId(1), no_answer()),
    ]);

    let empty = ClusterInfo { current: false, ..cluster(Vec::new(), Vec::new()) };
    let found = view(Some(&empty), &answers, &[]);
    assert_eq!(found.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [NodeId(0), NodeId(1)]);
    assert_eq!(found.without_leader, [GroupId::META]);

    // The old catalogue knows an earlier replica of the group.
    let wanted = WantedReplica { replica: ReplicaId(7), node: NodeId(0), want: WantedRole::Voter };
    let wanted = vec![wanted];
    let voters = vec![ReplicaId(7)];
    let meta = MemberGroup { group: GroupId::META, leader: None, wanted, voters, learners: Vec::new() };
    let old = ClusterInfo { current: false, ..cluster(vec![member(0, NodeState::Active)], vec![meta]) };
    let found = view(Some(&old), &answers, &[]);
    assert!(found.text().contains("42 (term 6)"), "{}", found.text());
}
