//! A link between two nodes can work and still slow the cluster down. These rules of the health check report
//! links that lose packets, and links with long round trips unless all links have them. They also report small
//! socket buffers, but only on a node to which packets are lost.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{Finding, FindingKind, Level, LinkReport};
use tidelog_tls::BUFFER_BYTES;
use tidelog_wire::ids::NodeId;

use super::draft::{LISTED_MAX, NOTICE, finding, named, person};
use crate::monitoring::health::survey::Survey;

/// One direction of a link, with its sender.
type Direction<'a> = (NodeId, &'a LinkReport);

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let all = survey.reports.values().flat_map(|report| report.links.iter().map(|link| (report.node, link)));
    // Another finding is about a node that does not report.
    let links: Vec<Direction<'_>> = all.filter(|(_, link)| survey.reports.contains_key(&link.node)).collect();
    [lossy(&links), far(&links), small_buffers(survey, &links)].into_iter().flatten().collect()
}

fn lossy(links: &[Direction<'_>]) -> Option<Finding> {
    let lossy: Vec<Direction<'_>> = links.iter().copied().filter(|(_, link)| link.is_lossy()).collect();
    let nodes = suspects(&lossy);
    let summary = format!("the links of {} lose packets", named("node", &nodes));
    let risk = "This loses no record, but such a link carries little. Replicas behind it may lag, and leaders avoid it.";
    let next =
        person("Check the cables, network cards and switches on these links, and the load of the receivers.");
    let draft = finding(FindingKind::BadLink, Level::Degraded, summary, risk, next);
    (!nodes.is_empty()).then(|| Finding { nodes, evidence: evidence(&lossy), ..draft })
}

/// If all links are far, somebody has planned that.
fn far(links: &[Direction<'_>]) -> Option<Finding> {
    let far: Vec<Direction<'_>> = links.iter().copied().filter(|(_, link)| link.is_far()).collect();
    if far.is_empty() || far.len() == links.len() {
        return None;
    }

    let nodes = suspects(&far);
    let summary = format!("the links of {} are slower than the others", named("node", &nodes));
    let risk = "None. Leaders avoid a node that needs such a link for a majority.";
    let next = person("Unless these nodes are far apart, check the routes and the load of the links.");
    Some(Finding {
        nodes,
        evidence: evidence(&far),
        ..finding(FindingKind::BadLink, NOTICE, summary, risk, next)
    })
}

/// The nodes that are an end of most of these links. For a single link, these are both of its ends.
fn suspects(links: &[Direction<'_>]) -> Vec<NodeId> {
    let mut partners: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (from, link) in links {
        partners.entry(*from).or_default().insert(link.node);
        partners.entry(link.node).or_default().insert(*from);
    }

    let most = partners.values().map(BTreeSet::len).max();
    partners.into_iter().filter(|(_, others)| Some(others.len()) == most).map(|(node, _)| node).collect()
}

fn evidence(links: &[Direction<'_>]) -> Vec<String> {
    let line = |(from, link): &Direction<'_>| {
        let to = link.node;
        let loss = link.loss_text();
        let round_trip_ms = link.round_trip_us / 1_000;
        format!(
            "from node {from} to node {to}, {loss} of the packets are lost, and a round trip takes {round_trip_ms} ms"
        )
    };
    links.iter().take(LISTED_MAX).map(line).collect()
}

/// Most systems have small buffers. They cost something only if they overflow, which the senders see as a loss.
fn small_buffers(survey: &Survey<'_>, links: &[Direction<'_>]) -> Option<Finding> {
    let loses = |node: NodeId| links.iter().any(|(_, link)| link.node == node && link.loss_ppm > 0);
    let reports = survey.reports.values().filter(|report| loses(report.node));
    let small: BTreeMap<NodeId, u64> =
        reports.filter_map(|report| Some((report.node, report.small_socket_buffer_bytes?))).collect();
    let line = |(node, bytes)| {
        format!(
            "packets to node {node} are lost, and its socket has a buffer of {bytes} bytes instead of {BUFFER_BYTES}"
        )
    };
    let summary = format!("the socket buffers of {} are small", named("node", small.keys()));
    let risk = "This loses no record. Replication slows down whenever a buffer overflows.";
    let next = person(format!(
        "Set `net.core.rmem_max` and `net.core.wmem_max` to {BUFFER_BYTES} on these machines, then restart one node \
         after the other."
    ));

    (!small.is_empty()).then(|| Finding {
        nodes: small.keys().copied().collect(),
        evidence: small.iter().take(LISTED_MAX).map(line).collect(),
        ..finding(FindingKind::SmallSocketBuffers, NOTICE, summary, risk, next)
    })
}
