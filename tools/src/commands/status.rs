//! `tidelog status`: asks one node for the list of nodes and channels, each node for its own state,
//! and each replica for its chain.
//!
//! The chains of a partition are compared at the smallest log end of its replicas. So a replica
//! that is behind only lowers this offset. Different chains always mean different histories.
//!
//! If a node does not answer, the result names the reason and shows the rest.

pub(crate) mod view;

use std::collections::BTreeMap;

use tidelog_client::{Client, ClientError};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex};
use tidelog_wire::protocol::{
    ChannelInfo, GroupInfo, MetadataInfo, NodeStatus, PartitionInfo, RemovedInfo, ReplicaRole,
};

use crate::commands::local::TWO_NODES;
use crate::error::Result;
use crate::online::{Answers, ask};
use crate::output::Output;
use view::{ChannelView, GroupReplica, GroupView, LogReplica, NodeView, PartitionView, Status};

pub(crate) async fn run(client: &Client, output: &Output) -> Result<()> {
    let metadata = client.metadata(None).await?;
    let answers = ask_all(client, &metadata).await;
    let mut channels = Vec::new();
    for channel in &metadata.channels {
        channels.push(channel_view(client, channel, &answers).await);
    }
    output.print(&Status {
        cluster_id: metadata.cluster,
        nodes: metadata.nodes.iter().map(|node| node_view(node, answers.get(&node.node))).collect(),
        groups: group_views(&answers),
        channels,
        removed: removed(&answers),
        warning: (metadata.nodes.len() == 2).then_some(TWO_NODES),
    });
    Ok(())
}

/// Returns the current state of one channel.
pub(crate) async fn channel(client: &Client, name: &str) -> Result<ChannelView> {
    let metadata = client.metadata(None).await?;
    let answers = ask_all(client, &metadata).await;
    let channel = client.channel(name).await?;
    Ok(channel_view(client, &channel, &answers).await)
}

/// Asks all nodes for their reports with the state of their logs.
pub(crate) async fn ask_all(client: &Client, metadata: &MetadataInfo) -> Answers {
    ask(client, metadata.nodes.iter().map(|node| node.node), true).await
}

fn node_view(
    node: &tidelog_wire::protocol::NodeInfo,
    answer: Option<&Result<NodeStatus, ClientError>>,
) -> NodeView {
    let status = answer.and_then(|answer| answer.as_ref().ok());
    NodeView {
        id: node.node,
        pid: status.map(|status| status.pid),
        ready: status.is_some_and(|status| status.ready),
        native: node.native.clone(),
        kafka: node.kafka.clone(),
        admin: Some(node.admin.clone()),
        version: Some(status.map_or(&node.version, |status| &status.info.version).clone()),
        disk: status.map(|status| status.disk),
        error: answer.and_then(|answer| answer.as_ref().err()).map(ToString::to_string),
    }
}

/// What the nodes have removed since they started, by setting.
fn removed(answers: &Answers) -> Vec<RemovedInfo> {
    let mut sums: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for info in answers.values().flatten().flat_map(|status| &status.removed) {
        let (records, bytes) = sums.entry(&info.setting).or_default();
        *records = records.saturating_add(info.records);
        *bytes = bytes.saturating_add(info.bytes);
    }
    let info =
        |(setting, (records, bytes)): (&str, _)| RemovedInfo { setting: setting.to_owned(), records, bytes };
    sums.into_iter().map(info).collect()
}

fn group_views(answers: &Answers) -> Vec<GroupView> {
    let mut groups: BTreeMap<GroupId, Vec<(NodeId, &GroupInfo)>> = BTreeMap::new();
    for (node, answer) in answers {
        for group in answer.iter().flat_map(|status| &status.groups) {
            groups.entry(group.group).or_default().push((*node, group));
        }
    }
    groups.into_iter().filter_map(|(id, replicas)| group_view(id, &replicas)).collect()
}

/// The state of a group as its leader reports it. Without a leader, the replica with the highest
/// term and commit index reports it.
fn group_view(id: GroupId, replicas: &[(NodeId, &GroupInfo)]) -> Option<GroupView> {
    let leading = replicas.iter().filter(|(_, group)| group.role == ReplicaRole::Leader);
    let leader = leading.max_by_key(|(_, group)| group.term);
    let furthest = replicas.iter().max_by_key(|(_, group)| (group.term, group.committed));
    let (_, reported) = leader.or(furthest)?;
    let mut members: BTreeMap<NodeId, GroupReplica> = replicas
        .iter()
        .map(|(node, group)| {
            let is_leader = leader.is_some_and(|(leader, _)| leader == node);
            let match_index = is_leader.then_some(group.committed.max(group.applied));
            let role = role(group.role).to_owned();
            (*node, GroupReplica { node: *node, replica_id: group.replica, role, match_index })
        })
        .collect();
    for peer in leader.iter().flat_map(|(_, group)| &group.peers) {
        let unreachable = GroupReplica {
            node: peer.node,
            replica_id: peer.replica,
            role: "unreachable".to_owned(),
            match_index: None,
        };
        // A leader that has not heard from a replica yet counts from 0.
        let known = Some(peer.match_index).filter(|index| *index > RaftIndex::ZERO);
        members.entry(peer.node).or_insert(unreachable).match_index = known;
    }
    Some(GroupView {
        id,
        leader: leader.map(|(node, _)| *node),
        term: reported.term,
        committed: reported.committed,
        applied: reported.applied,
        replicas: members.into_values().collect(),
    })
}

pub(crate) fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Follower => "follower",
        ReplicaRole::Candidate => "candidate",
        ReplicaRole::Leader => "leader",
        ReplicaRole::Learner => "learner",
        ReplicaRole::Halted => "halted",
        ReplicaRole::Removed => "removed",
    }
}

async fn channel_view(client: &Client, channel: &ChannelInfo, answers: &Answers) -> ChannelView {
    let mut partitions = Vec::new();
    for partition in &channel.partitions {
        partitions.push(partition_view(client, partition, answers).await);
    }
    ChannelView { name: channel.name.clone(), generation: channel.generation, partitions }
}

async fn partition_view(client: &Client, partition: &PartitionInfo, answers: &Answers) -> PartitionView {
    let ends = ends(partition.log, answers);
    let leader = leader_of(partition.group, answers);
    let of_leader = leader.and_then(|leader| ends.get(&leader));
    let common = ends.values().map(|(_, end)| *end).min();
    let mut replicas = Vec::new();
    for node in ends.keys() {
        let Some(offset) = common else { continue };
        let chain = client.chain_at(*node, partition.log, offset).await.ok();
        replicas.push(LogReplica { node: *node, offset, chain });
    }
    PartitionView {
        partition: partition.log.partition,
        group: partition.group,
        leader,
        log_start: of_leader.or(ends.values().next()).map(|(start, _)| *start),
        bytes: bytes_of(partition.log, leader, answers),
        high_watermark: of_leader.map(|(_, end)| *end).or_else(|| ends.values().map(|(_, end)| *end).max()),
        replicas,
    }
}

/// Size of the log on its leader, or else on the node where it is largest.
fn bytes_of(log: LogId, leader: Option<NodeId>, answers: &Answers) -> Option<u64> {
    let sizes = answers.iter().filter_map(|(node, answer)| {
        let info = answer.as_ref().ok()?.logs.iter().find(|info| info.log == log)?;
        Some((Some(*node) == leader, info.bytes?))
    });
    sizes.max().map(|(_, bytes)| bytes)
}

/// Log start and log end on each node that answered.
fn ends(log: LogId, answers: &Answers) -> BTreeMap<NodeId, (Offset, Offset)> {
    answers
        .iter()
        .filter_map(|(node, answer)| {
            let status = answer.as_ref().ok()?;
            let found = status.logs.iter().find(|info| info.log == log)?;
            Some((*node, (found.log_start, found.end)))
        })
        .collect()
}

/// The node that reports to lead a group, with the highest term. The metadata may be older than these
/// reports.
pub(crate) fn leader_of(group: GroupId, answers: &Answers) -> Option<NodeId> {
    let leads = |found: &&GroupInfo| found.group == group && found.role == ReplicaRole::Leader;
    let leading = answers
        .iter()
        .filter_map(|(node, answer)| Some((answer.as_ref().ok()?.groups.iter().find(leads)?.term, *node)));
    leading.max().map(|(_, node)| node)
}
