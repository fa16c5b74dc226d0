//! `tidelog status`: asks one node for the health verdict and the list of nodes and channels, each node for
//! its own state, and each replica for its chain.
//!
//! The chains of a partition are compared at the smallest log end of its replicas. So a replica
//! that is behind only lowers this offset. Different chains always mean different histories.
//!
//! If a node does not answer, the result names the reason and shows the rest.

pub(crate) mod view;

use std::collections::BTreeMap;
use std::path::Path;

use tidelog_client::{Client, ClientError};
use tidelog_messages::protocol::{
    ChannelInfo, GroupInfo, LogInfo, MetadataInfo, NodeStatus, PartitionInfo, RemovedInfo, ReplicaRole,
};
use tidelog_operations::replicas::{self, ComparedLog, ComparedReplica, Limits, Replica};
use tidelog_wire::ids::{GroupId, LogId, NodeId, RaftIndex};

use crate::commands::health;
use crate::commands::local::TWO_NODES;
use crate::error::Result;
use crate::online::{self, Answers, Timeouts, ask};
use crate::output::{Output, json_name};
use view::{ChannelView, GroupReplica, GroupView, LogReplica, NodeView, PartitionView, Status};

/// Limits of the requests for chains.
pub(crate) const CHAIN_LIMITS: Limits = Limits { open_per_node: 64, duration: None };

/// Prints the status. `with_groups`: its text shows the raft groups too.
///
/// # Errors
/// After the status was printed, if something is unavailable or the health is unknown.
pub(crate) async fn run(with_groups: bool, profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = &online::connect(profile, Timeouts::Look)?;
    let collecting = async {
        online::wait_for_answer(client, profile).await?;
        let metadata = client.metadata(None).await?;
        let (answers, name) =
            tokio::join!(ask_all(client, &metadata), Box::pin(client.admin().cluster_name()));
        let channels = channel_views(client, &metadata.channels, &answers).await;
        Ok((metadata, name.unwrap_or_default(), answers, channels))
    };

    let (health, (metadata, cluster_name, answers, channels)) =
        health::beside(client, output, Box::pin(collecting)).await?;
    let status = Status {
        health,
        cluster_id: metadata.cluster,
        cluster_name,
        nodes: metadata.nodes.iter().map(|node| node_view(node, answers.get(&node.node))).collect(),
        groups: group_views(&answers),
        channels,
        removed: removed(&answers),
        warning: (metadata.nodes.len() == 2).then_some(TWO_NODES),
        with_groups,
    };
    output.print(&status);
    status.health.check_served()
}

/// Returns the current state of one channel.
pub(crate) async fn channel(client: &Client, name: &str) -> Result<ChannelView> {
    let metadata = client.metadata(Some(Vec::new())).await?;
    let answers = ask_all(client, &metadata).await;
    let channel = client.channel(name).await?;
    let view = channel_views(client, std::slice::from_ref(&*channel), &answers).await.pop();
    view.ok_or_else(|| ClientError::UnknownChannel { channel: name.to_owned() }.into())
}

/// Asks all nodes for their reports with the state of their logs.
pub(crate) async fn ask_all(client: &Client, metadata: &MetadataInfo) -> Answers {
    ask(client, metadata.nodes.iter().map(|node| node.node).collect(), true).await
}

fn node_view(
    node: &tidelog_messages::protocol::NodeInfo,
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
            let role = json_name(group.role);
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

/// The replicas of one log that nodes have reported.
type Replicas<'a> = BTreeMap<NodeId, &'a LogInfo>;

async fn channel_views(client: &Client, channels: &[ChannelInfo], answers: &Answers) -> Vec<ChannelView> {
    let mut logs: BTreeMap<LogId, Replicas<'_>> = BTreeMap::new();
    for (node, answer) in answers {
        for info in answer.iter().flat_map(|status| &status.logs) {
            logs.entry(info.log).or_default().insert(*node, info);
        }
    }

    let partitions: Vec<_> = channels.iter().flat_map(|channel| &channel.partitions).collect();
    let mut reported = Vec::new();
    for partition in &partitions {
        // A report has the chain at the log end. So only a replica that is ahead of the others is asked.
        let replica = |(node, info): (&NodeId, &&LogInfo)| Replica {
            node: *node,
            end: Ok(info.end),
            chain_at_end: Some(info.chain),
        };
        reported.push((partition.log, logs.get(&partition.log).into_iter().flatten().map(replica).collect()));
    }

    let compared = replicas::compare(&online::admin(client), reported, CHAIN_LIMITS, &()).await;
    let mut views = partitions.into_iter().zip(compared).map(|(partition, compared)| {
        let found = logs.remove(&partition.log).unwrap_or_default();
        partition_view(partition, leader_of(partition.group, answers), &found, compared)
    });
    let view = |channel: &ChannelInfo| ChannelView {
        name: channel.name.clone(),
        generation: channel.generation,
        partitions: views.by_ref().take(channel.partitions.len()).collect(),
    };
    channels.iter().map(view).collect()
}

/// A partition as its leader reports it, or else as the replica with most records does.
fn partition_view(
    partition: &PartitionInfo,
    leader: Option<NodeId>,
    found: &Replicas<'_>,
    compared: ComparedLog,
) -> PartitionView {
    let reported =
        leader.and_then(|leader| found.get(&leader)).or(found.values().max_by_key(|info| info.end));
    let offset = compared.offset.unwrap_or_default();
    let replica = |ComparedReplica { node, chain, .. }| LogReplica { node, offset, chain: chain.ok() };
    PartitionView {
        partition: partition.log.partition,
        group: partition.group,
        leader,
        bytes: reported.and_then(|info| info.bytes).or(found.values().filter_map(|info| info.bytes).max()),
        log_start: reported.map(|info| info.log_start),
        high_watermark: reported.map(|info| info.end),
        replicas: compared.replicas.into_iter().map(replica).collect(),
        missing: partition.replicas.iter().copied().filter(|node| !found.contains_key(node)).collect(),
    }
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
