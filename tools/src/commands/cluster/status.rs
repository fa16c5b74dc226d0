//! `tidelog cluster status`: the health verdict, the intended state of the cluster, its actual state, and
//! the differences.
//!
//! The meta group replicates the catalogue, which has the intended members of each group. Each node
//! reports its own replicas. If the meta group has no leader, the command still shows what the
//! nodes report, and the last known catalogue if a node has one.

mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tidelog_client::{
    Client, ClientError, ClusterInfo, MemberGroup, MemberNode, NodeState, NodeStatus, Profile, WantedRole,
};
use tidelog_messages::protocol::{GroupInfo, ReplicaRole};
use tidelog_wire::ids::{GroupId, NodeId};

use crate::commands::health;
use crate::commands::status::leader_of;
use crate::error::{CliError, Result};
use crate::online::{self, Answers, Timeouts, ask};
use crate::output::Output;
use crate::times::rfc3339;
use view::{GroupView, MemberView, NodeView, ReplicaReport, Status, View};

/// Stands for the changes in progress if no catalogue is current.
const NO_META_LEADER: &str =
    "unknown, because the meta group has no leader: see docs/operations/lost-quorum.md";

/// Prints the status of the cluster.
///
/// # Errors
/// The client's error if no node answers. After the status was printed, if something is unavailable or the
/// health is unknown.
pub(super) async fn run(profile: Option<&Path>, output: &Output) -> Result<()> {
    let client = online::connect(profile, Timeouts::Look)?;
    let (health, mut view) = health::beside(&client, output, Box::pin(collect(&client, profile))).await?;
    if let health::Verdict::Known(health) = &health {
        view.nodes.iter_mut().for_each(|node| node.drained = Some(health.is_drained(node.id)));
    }

    let status = Status { health, view };
    output.print(&status);
    status.health.check_served()
}

async fn collect(client: &Client, profile: Option<&Path>) -> Result<View> {
    let answered = match online::wait_for_answer(client, profile).await {
        Ok(()) => client.admin().cluster().await,
        Err(CliError::Client(error)) => Err(error),
        Err(error) => return Err(error),
    };
    let (info, answers) = match answered {
        Ok(info) => {
            let members = info.nodes.iter().filter(|member| member.state != NodeState::Removed);
            let mut nodes: BTreeSet<NodeId> = members.map(|member| member.info.node).collect();
            if !info.current {
                // An old catalogue may lack nodes. On a new disk it is empty.
                nodes.extend(nodes_of(profile.ok_or(CliError::NoProfile)?)?);
            }

            let answers = ask(client, Vec::from_iter(nodes), false).await;
            (Some(info), answers)
        }
        Err(error @ (ClientError::Timeout { .. } | ClientError::Unreachable { .. })) => {
            let answers = ask_each(profile.ok_or(CliError::NoProfile)?).await?;
            if answers.values().all(Result::is_err) {
                return Err(error.into());
            }
            (None, answers)
        }
        Err(error) => return Err(error.into()),
    };

    // A change has several steps. Between two of them every group has its intended members, so only
    // a plan for the next step shows that the change goes on.
    let planned = match info.as_ref().is_some_and(|info| info.current) {
        true => client.admin().rebalance(true).await.map(|balance| balance.replicas),
        false => Ok(Vec::new()),
    };
    let planned = planned.unwrap_or_else(|error| vec![format!("unknown: {error}")]);
    Ok(view(info.as_ref(), &answers, &planned))
}

/// Asks every node of a profile for its report, all at once.
pub(super) async fn ask_each(profile: &Path) -> Result<Answers> {
    let client = online::connect(Some(profile), Timeouts::Look)?;
    Ok(ask(&client, Vec::from_iter(nodes_of(profile)?), false).await)
}

fn nodes_of(profile: &Path) -> Result<BTreeSet<NodeId>> {
    Ok(Profile::load(profile)?.nodes.iter().map(|node| node.id).collect())
}

fn view(info: Option<&ClusterInfo>, answers: &Answers, planned: &[String]) -> View {
    let (mut nodes, mut groups): (Vec<_>, Vec<_>) = match info {
        Some(info) => (
            info.nodes.iter().map(|member| member_view(info, member, answers)).collect(),
            info.groups.iter().map(|group| group_view(info, group, answers)).collect(),
        ),
        None => {
            (answers.keys().map(|node| reported_node(*node, answers)).collect(), reported_groups(answers))
        }
    };

    if info.is_some_and(|info| !info.current) {
        add_reported(&mut nodes, &mut groups, answers);
    }

    let in_progress = match info.filter(|info| info.current) {
        Some(info) => changes(info, answers, &nodes, &groups, planned),
        None => {
            let missing = answers.iter().filter_map(|(node, answer)| missing(*node, answer));
            std::iter::once(NO_META_LEADER.to_owned()).chain(missing).collect()
        }
    };

    let without_leader = groups.iter().filter(|group| group.leader.is_none()).map(|group| group.id);
    View {
        cluster_id: info.map(|info| info.cluster),
        without_leader: without_leader.collect(),
        nodes,
        groups,
        in_progress,
    }
}

/// Every change that is not complete, and every node that is not ready.
fn changes(
    info: &ClusterInfo,
    answers: &Answers,
    nodes: &[NodeView],
    groups: &[GroupView],
    planned: &[String],
) -> Vec<String> {
    let mut changes: Vec<String> = info
        .nodes
        .iter()
        .filter_map(|member| match member.state {
            NodeState::Joining => Some(format!("node {} is joining", member.info.node)),
            NodeState::Draining => {
                Some(format!("node {} is being removed: its replicas move to other nodes", member.info.node))
            }
            NodeState::Active | NodeState::Removed => None,
        })
        .collect();

    changes.extend(answers.iter().filter_map(|(node, answer)| missing(*node, answer)));
    changes.extend(upgrade(nodes));
    changes.extend(groups.iter().flat_map(open_steps));
    changes.extend(planned.iter().map(|step| format!("next: {step}")));
    changes
}

/// Why a node is not ready.
fn missing(node: NodeId, answer: &Result<NodeStatus, ClientError>) -> Option<String> {
    let status = match answer {
        Ok(status) if status.ready => return None,
        Ok(status) => status,
        Err(_) => return Some(format!("node {node} does not answer")),
    };
    let halted = status.groups.iter().filter(|group| group.role == ReplicaRole::Halted);
    let halted: Vec<String> = halted.map(|group| group.group.to_string()).collect();
    Some(match halted.is_empty() {
        true => format!("node {node} is not ready"),
        false => {
            format!("node {node} is not ready: its replicas of raft groups {} are halted", halted.join(", "))
        }
    })
}

/// A node of the catalogue, with its own report if it answered.
fn member_view(info: &ClusterInfo, member: &MemberNode, answers: &Answers) -> NodeView {
    let node = member.info.node;
    let reported = reported_node(node, answers);
    let wanted = info.groups.iter().flat_map(|group| &group.wanted);
    let replicas = wanted.filter(|replica| replica.node == node && replica.want != WantedRole::Gone).count();
    NodeView {
        state: Some(member.state),
        version: reported.version.or_else(|| Some(member.info.version.clone())),
        apply_version: Some(member.apply_version),
        replicas: Some(replicas),
        native: Some(member.info.native.clone()),
        peer: Some(member.peer.clone()),
        ..reported
    }
}

/// A node without its entry in the catalogue.
fn reported_node(node: NodeId, answers: &Answers) -> NodeView {
    let answer = answers.get(&node);
    let leads = |group: &&GroupInfo| {
        group.role == ReplicaRole::Leader && leader_of(group.group, answers) == Some(node)
    };
    let status = answer.and_then(|answer| answer.as_ref().ok());
    let expires =
        |status: &NodeStatus| status.certificate_expires.map_or_else(|| "never".to_owned(), rfc3339);
    NodeView {
        id: node,
        state: None,
        drained: None,
        ready: status.is_some_and(|status| status.ready),
        version: status.map(|status| status.info.version.clone()),
        apply_version: None,
        leads: status.map(|status| status.groups.iter().filter(leads).count()),
        replicas: None,
        certificate_expires: status.map(expires),
        native: status.map(|status| status.info.native.clone()),
        peer: None,
        error: answer.and_then(|answer| answer.as_ref().err()).map(ToString::to_string),
    }
}

/// A group of the catalogue, with the reports of its replicas.
fn group_view(info: &ClusterInfo, group: &MemberGroup, answers: &Answers) -> GroupView {
    let members = group.wanted.iter().map(|replica| {
        let status = answers.get(&replica.node).and_then(|answer| answer.as_ref().ok());
        let mut groups = status.into_iter().flat_map(|status| &status.groups);
        let found = groups.find(|found| found.group == group.group && found.replica == replica.replica);
        MemberView {
            node: replica.node,
            replica: replica.replica,
            is: Some(if group.voters.contains(&replica.replica) {
                "voter"
            } else if group.learners.contains(&replica.replica) {
                "learner"
            } else {
                "none"
            }),
            want: Some(match replica.want {
                WantedRole::Voter => "voter",
                WantedRole::Learner => "learner",
                WantedRole::Gone => "none",
            }),
            reported: found.map(ReplicaReport::of),
        }
    });
    // An old catalogue may name a leader that is down.
    let known = group.leader.filter(|_| info.current);
    GroupView {
        id: group.group,
        leader: leader_of(group.group, answers).or(known),
        members: members.collect(),
        settled: Some(group.is_settled()),
    }
}

/// The groups that nodes report, if no catalogue is available.
fn reported_groups(answers: &Answers) -> Vec<GroupView> {
    let mut groups: BTreeMap<GroupId, Vec<MemberView>> = BTreeMap::new();
    for (node, status) in answers.iter().filter_map(|(node, answer)| Some((node, answer.as_ref().ok()?))) {
        for group in &status.groups {
            let reported = Some(ReplicaReport::of(group));
            let member = MemberView { node: *node, replica: group.replica, is: None, want: None, reported };
            groups.entry(group.group).or_default().push(member);
        }
    }

    let view = |(id, members)| GroupView { id, leader: leader_of(id, answers), members, settled: None };
    groups.into_iter().map(view).collect()
}

/// Adds the nodes, groups and replicas that answered and that an old catalogue lacks.
fn add_reported(nodes: &mut Vec<NodeView>, groups: &mut Vec<GroupView>, answers: &Answers) {
    for node in answers.keys() {
        if nodes.iter().all(|known| known.id != *node) {
            nodes.push(reported_node(*node, answers));
        }
    }
    for reported in reported_groups(answers) {
        let Some(known) = groups.iter_mut().find(|known| known.id == reported.id) else {
            groups.push(reported);
            continue;
        };
        for member in reported.members {
            if known.members.iter().all(|old| old.replica != member.replica) {
                known.members.push(member);
            }
        }
    }
}

/// The nodes that delay the apply version of a newer release.
fn upgrade(nodes: &[NodeView]) -> Option<String> {
    let known =
        nodes.iter().filter_map(|node| Some((node.id, node.apply_version.filter(|known| *known > 0)?)));
    let newest = known.clone().map(|(_, version)| version).max()?;
    let behind: Vec<String> =
        known.filter(|(_, version)| *version < newest).map(|(node, _)| node.to_string()).collect();
    (!behind.is_empty()).then(|| {
        format!("upgrade: apply version {newest} starts once nodes {} support it", behind.join(", "))
    })
}

/// The differences between the members that a group has and those that it should have.
fn open_steps(group: &GroupView) -> impl Iterator<Item = String> {
    group.members.iter().filter_map(|member| {
        let MemberView { node, replica, .. } = member;
        let change = match (member.is?, member.want?) {
            (is, want) if is == want => return None,
            ("none", want) => format!("becomes a {want}"),
            (_, "none") => "leaves".to_owned(),
            (is, want) => format!("changes from {is} to {want}"),
        };
        Some(format!("raft group {}: replica {replica} on node {node} {change}", group.id))
    })
}

#[cfg(test)]
mod tests;
