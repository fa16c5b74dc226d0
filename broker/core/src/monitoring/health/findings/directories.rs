//! A member may run with another data directory than the cluster has registered for it. The directory is either
//! empty, for example because a volume is not mounted, or *retired*: the cluster has replaced the directory or
//! removed the node. These rules of the health check report such members.
//!
//! Such a member is down for the cluster, but the usual advice for a node that is down is wrong for it: the
//! node runs already, and replacing it may lose records.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{Finding, FindingKind, Level};
use tidelog_node::runtime::OtherDirectory;
use tidelog_wire::ids::{GroupId, NodeId};

use super::draft::{finding, named, person, wait};
use crate::monitoring::health::survey::Survey;

/// Why `node` is down, if its directory is the reason.
pub(super) fn explain(survey: &Survey<'_>, node: NodeId) -> Option<Finding> {
    Some(match survey.directories.get(&node)? {
        OtherDirectory::New => without_volume(survey, node),
        OtherDirectory::Retired => retired(node),
    })
}

fn without_volume(survey: &Survey<'_>, node: NodeId) -> Finding {
    let is_damaged = |leader: NodeId, group: GroupId| {
        let mut logs =
            survey.reports.get(&leader).into_iter().flat_map(|one| one.damaged.iter().chain(&one.unreadable));
        logs.any(|one| survey.group_of(one.log) == Some(group))
    };
    let has_intact_leader = |group: GroupId| {
        survey.replicas(group).any(|(at, replica)| !replica.voters.is_empty() && !is_damaged(at, group))
    };
    let groups = survey.catalogue.replicas_at_stake(node).into_keys();
    let needed: BTreeSet<GroupId> = groups.filter(|group| !has_intact_leader(*group)).collect();
    let (risk, next) = if needed.is_empty() {
        let risk = "This loses no record. Each of its raft groups has a majority without it.".to_owned();
        (risk, wait("it has replaced its old directory. If that takes more than a minute, read its log"))
    } else {
        let task = format!(
            "Mount the volume of node {node} and restart it, and start all other nodes. Only if the volume is lost \
             for good, see `tidelog explain E1164`."
        );
        let content = survey.catalogue.content_of(&needed);
        (format!("If its old volume is gone, these may be lost: {content}."), person(task))
    };

    let summary = format!("node {node} runs with an empty data directory: a volume may be missing");
    Finding {
        nodes: vec![node],
        evidence: vec![format!("its old directory is needed by {}", named("raft group", &needed))],
        ..finding(FindingKind::NodeDown, Level::Degraded, summary, &risk, next)
    }
}

pub(super) fn retired(node: NodeId) -> Finding {
    let summary = format!("node {node} runs with a data directory that the cluster has retired");
    let risk = "The node acknowledges nothing. Its directory may have records that the cluster lacks.";
    let next = person(format!(
        "Keep this directory. Start node {node} with its newer one, or once with `tidelogd --rejoin`: see \
         `tidelog explain E1127`."
    ));
    Finding {
        nodes: vec![node],
        evidence: vec!["another directory has replaced this one, or the node was removed".to_owned()],
        ..finding(FindingKind::NodeDown, Level::Degraded, summary, risk, next)
    }
}
