//! Most outages begin with a node or its network. These rules of the health check report members that are down,
//! give no report, or cannot confirm their metadata with a majority. They also report broken links, wrong
//! clocks, and the removal of a node that may not end because other nodes are down.

use std::collections::BTreeSet;

use tidelog_messages::protocol::{
    Finding, FindingKind, GroupHealth, GroupState, Level, NodeHealth, NodeState, Presence,
};
use tidelog_node::runtime::{CLOCK_TOLERANCE_MS, TimeDoubt};
use tidelog_wire::ids::{GroupId, NodeId};

use super::directories;
use super::draft::{LISTED_MAX, duration, finding, named, person, wait};
use crate::monitoring::health::survey::Survey;

/// Clocks may differ by this much. Reports are less than 2 s apart.
const SKEW_MS_MAX: u64 = CLOCK_TOLERANCE_MS.unsigned_abs();

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let mut found: Vec<Finding> = survey.nodes.iter().filter_map(|node| absence(survey, node)).collect();
    found.extend(survey.nodes.iter().filter_map(|node| removal(survey, node)));
    found.extend(broken_links(survey));
    found.extend(clock_skew(survey));
    found.extend(time_in_doubt(survey));
    found
}

fn absence(survey: &Survey<'_>, member: &NodeHealth) -> Option<Finding> {
    let node = member.info.node;
    let has_majority = survey.may_have_majority();
    let seen_by = survey.reports.values().filter(|other| other.connected.contains(&node));
    let seen_by = named("node", seen_by.map(|other| other.node));
    let is_needed = |group: &GroupHealth| group.voters.contains(&node) && !group.state.is_served();
    let has_damage = survey.reports.values().any(|one| !one.damaged.is_empty() || !one.unreadable.is_empty());
    let risk = match !has_majority || has_damage || survey.groups.iter().any(is_needed) {
        true => "Unknown. Its disk may have acknowledged records that no running node can serve, so keep it.",
        false => "Its raft groups have a majority without it, but one working replica less.",
    };
    let draft = |kind, summary, evidence, next| {
        let evidence = vec![evidence];
        Finding { nodes: vec![node], evidence, ..finding(kind, Level::Degraded, summary, risk, next) }
    };
    let peer = survey.catalogue.node(node).map(|record| record.peer.as_str());
    let place = peer.map_or_else(String::new, |peer| format!(" ({peer})"));
    let found = match member.presence {
        Presence::Up => return None,
        // Without a majority every node is cut off, and another finding says why.
        Presence::CutOff if !has_majority => return None,
        Presence::CutOff => draft(
            FindingKind::NodeCutOff,
            format!("node {node} cannot confirm its catalogue, and refuses clients"),
            format!(
                "it is connected to {seen_by}, but is not registered yet, or has had no confirmation for 10 s"
            ),
            wait("it has caught up. If that takes more than a minute, read its log and its `/readyz`"),
        ),
        Presence::Silent => draft(
            FindingKind::NodeSilent,
            format!("node {node} is connected, but gives no report"),
            format!(
                "it is connected to {seen_by}; it starts, stops, or is overloaded{}",
                unknown_groups(survey, node)
            ),
            person(format!("Check the load and the log of node {node}{place}. Restart it if it hangs.")),
        ),
        Presence::Down { since } => {
            let witnesses = named("node", survey.reports.keys());
            let summary = match (peer, has_majority) {
                (None, _) => format!("node {node} has never started"),
                (Some(_), true) => format!("node {node} is down"),
                // This node may be the one that is isolated.
                (Some(_), false) => format!("node {node} is down, or {witnesses} cannot reach it"),
            };

            let task = format!(
                "Start tidelogd on node {node}{place}, or repair its network. If it refuses to start, run `tidelog \
                 doctor --config FILE` there. If its disk is lost, see docs/operations/replace.md."
            );
            let task = revoked_certificate(survey, node).unwrap_or_default() + &task;
            let evidence = format!("no connection from {witnesses}");
            let down = draft(FindingKind::NodeDown, summary, evidence, person(task));
            Finding { since, ..directories::explain(survey, node).unwrap_or(down) }
        }
    };

    let votes = survey.groups.iter().filter(|group| group.voters.contains(&node));
    let logs = survey.logs_on(&votes.map(|group| group.group).collect());
    Some(Finding { affected: survey.affected(&logs), ..found })
}

/// The end of a sentence about the raft groups that a silent node may lead.
fn unknown_groups(survey: &Survey<'_>, node: NodeId) -> String {
    let is_unknown =
        |group: &&GroupHealth| group.state == GroupState::Unknown && group.voters.contains(&node);
    let groups: Vec<GroupId> = survey.groups.iter().filter(is_unknown).map(|group| group.group).collect();
    if groups.is_empty() {
        return String::new();
    }
    format!("; it may lead {}, whose state is therefore unknown", named("raft group", groups))
}

/// The first step for a missing node that may run with a revoked certificate. The note of a revocation begins with
/// its holder.
fn revoked_certificate(survey: &Survey<'_>, node: NodeId) -> Option<String> {
    let holder = format!("node {node}");
    let own =
        survey.catalogue.revoked().iter().filter(|(_, one)| one.note.split(':').next() == Some(&holder));
    let (id, _) = own.max_by_key(|(_, one)| one.time)?;
    Some(format!(
        "Certificate {id} of node {node} is revoked. If its log has E1413, keep its disk, and give it a new one: \
         `tidelog certs issue --node {node}`. Otherwise: "
    ))
}

/// The cluster completes a removal by itself, unless it lacks the nodes that take the replicas over.
fn removal(survey: &Survey<'_>, member: &NodeHealth) -> Option<Finding> {
    let node = member.info.node;
    let is_down =
        |other: &&NodeHealth| other.info.node != node && matches!(other.presence, Presence::Down { .. });
    let down: Vec<NodeId> = survey.nodes.iter().filter(is_down).map(|other| other.info.node).collect();
    (member.membership == NodeState::Draining && !down.is_empty()).then(|| {
        let down = named("node", down);
        let next = wait(format!(
            "all other nodes run again. To keep node {node} instead: `tidelog cluster remove-node {node} --cancel`"
        ));
        let summary = format!("the removal of node {node} may not end without {down}");
        let risk = "None, as long as the node keeps its data directory until it has left.";
        let held = named("raft group", survey.catalogue.replicas_of(node).map(|(group, _, _)| group));
        Finding {
            nodes: vec![node],
            evidence: vec![format!("it is being removed, and still has replicas of {held}")],
            ..finding(FindingKind::RemovalStuck, Level::Degraded, summary, risk, next)
        }
    })
}

fn broken_links(survey: &Survey<'_>) -> Option<Finding> {
    let reports = || survey.nodes.iter().filter_map(|member| member.report.as_ref());
    let pairs = reports().flat_map(|one| reports().map(move |other| (one, other)));
    let broken: Vec<(NodeId, NodeId)> = pairs
        .filter(|(one, other)| one.node < other.node)
        .filter(|(one, other)| !one.connected.contains(&other.node) && !other.connected.contains(&one.node))
        .map(|(one, other)| (one.node, other.node))
        .collect();
    let summary = match broken.as_slice() {
        [] => return None,
        [(one, other)] => format!("nodes {one} and {other} run, but cannot reach each other"),
        more => format!("{} links between running nodes are broken", more.len()),
    };
    let address = |node| survey.catalogue.node(node).map_or("unknown", |record| record.peer.as_str());
    let line = |&(one, other): &(NodeId, NodeId)| {
        format!("no connection between node {one} ({}) and node {other} ({})", address(one), address(other))
    };
    let risk = "This loses no record. If one of these nodes leads a raft group, the other one gets none of its records.";
    let next = person("Let UDP pass between these addresses in both directions: check firewalls and routes.");
    let nodes: BTreeSet<NodeId> = broken.iter().flat_map(|(one, other)| [*one, *other]).collect();

    Some(Finding {
        nodes: nodes.into_iter().collect(),
        evidence: broken.iter().take(LISTED_MAX).map(line).collect(),
        ..finding(FindingKind::BrokenLink, Level::Degraded, summary, risk, next)
    })
}

fn clock_skew(survey: &Survey<'_>) -> Option<Finding> {
    let mut times: Vec<i64> = survey.reports.values().map(|report| report.time.get()).collect();
    times.sort_unstable();
    let median = *times.get(times.len() / 2)?;
    let off: Vec<_> =
        survey.reports.values().filter(|one| one.time.get().abs_diff(median) > SKEW_MS_MAX).collect();
    let nodes: Vec<NodeId> = off.iter().map(|report| report.node).collect();
    let evidence = off.iter().take(LISTED_MAX).map(|report| {
        let side = if report.time.get() > median { "ahead of" } else { "behind" };
        let by = duration(report.time.get().abs_diff(median) / 1000);
        format!("node {} is {by} {side} the median", report.node)
    });
    let summary = format!("the clock differs from the others on {}", named("node", &nodes));
    let risk = "This loses no record. The node may misjudge the validity of certificates, and an object store may refuse it.";
    let next = person("Set the clock, and keep it right with NTP.");
    let draft = finding(FindingKind::ClockSkew, Level::Degraded, summary, risk, next);
    (!nodes.is_empty()).then(|| Finding { nodes, evidence: evidence.collect(), ..draft })
}

fn time_in_doubt(survey: &Survey<'_>) -> Option<Finding> {
    let cause = match survey.time_doubt? {
        TimeDoubt::Jumped => "the clocks have jumped",
        // Another finding says which nodes are missing.
        TimeDoubt::Disputed if !survey.is_served(GroupId::META) => return None,
        TimeDoubt::Disputed => "no majority of the clocks agrees",
    };

    let evidence = survey.reports.values().take(LISTED_MAX).map(|report| {
        let side = if report.time > survey.stamp { "ahead of" } else { "behind" };
        let by = duration(report.time.get().abs_diff(survey.stamp.get()) / 1000);
        format!("the clock of node {} is {by} {side} the time of the cluster", report.node)
    });
    let summary = format!("removal by age pauses, because {cause}");
    let risk = "This loses no record, but the disks may fill. Append times and delays follow the time of the cluster.";
    let next = person(
        "Set the clocks that are wrong, and start the nodes that are down. If the clocks are right, run `tidelog \
         cluster confirm-time`.",
    );

    Some(Finding {
        nodes: survey.reports.keys().copied().collect(),
        evidence: evidence.collect(),
        ..finding(FindingKind::TimeInDoubt, Level::Degraded, summary, risk, next)
    })
}
