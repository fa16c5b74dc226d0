//! A *zone* is a set of machines that can fail together, like a rack in Kafka. A cluster with zones should
//! survive the loss of a zone. This module computes how many zones the cluster may lose, and reports raft
//! groups that would lose their majority with one zone. It reports nothing with fewer than 3 zones or 3 voters,
//! because no placement would help then.
//!
//! The computation and the report count the voters that the leaders have reported, and not the voters that a
//! move is going to create. A node without a zone may be in any zone, so it counts as lost with each zone.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{Finding, FindingKind, GroupHealth, Level, NextStep};
use tidelog_state::cluster::Replication;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, NodeId};

use super::draft::{LISTED_MAX, NOTICE, finding, named, person, wait};
use super::losses::fewest_intact_copies;
use crate::monitoring::health::survey::Survey;

/// With fewer zones, or fewer voters, no placement survives the loss of a zone. The operator has chosen that.
const SPREAD_MIN: usize = 3;

/// The zones that may be lost. `helps` says whether a voter in sync can take records.
pub(super) fn budget(survey: &Survey<'_>, helps: &dyn Fn(&GroupHealth, NodeId) -> bool) -> Option<u32> {
    survey.catalogue.zones().first()?;
    let of_group = |group: &GroupHealth| {
        let able = group.in_sync.iter().copied().filter(|node| helps(group, *node));
        group.state.is_served().then(|| spare_zones(survey.catalogue, group, able))
    };
    let zones = survey.groups.iter().map(of_group).min().flatten()?;
    // The intact copies of a damaged range may all be in one zone.
    Some(if fewest_intact_copies(survey).is_some() { 0 } else { zones })
}

/// How many zones may be lost, the largest first, while `nodes` are still a majority of the group.
fn spare_zones(catalogue: &Catalogue, group: &GroupHealth, nodes: impl Iterator<Item = NodeId>) -> u32 {
    let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in nodes.filter_map(|node| catalogue.zone_of(node)) {
        *by_zone.entry(zone).or_default() += 1;
    }

    let mut sizes: Vec<usize> = by_zone.into_values().collect();
    sizes.sort_unstable();
    let mut spare = 0;
    while sizes.pop().is_some() && sizes.iter().sum::<usize>() * 2 > group.voters.len() {
        spare += 1;
    }
    spare
}

/// A tenant may ask for five replicas, although the zones suffice only for three.
fn is_too_large(catalogue: &Catalogue, group: &GroupHealth) -> bool {
    let layout = catalogue.zone_layout();
    group.group != GroupId::META
        && group.voters.len() >= SPREAD_MIN + 2
        && layout.can_spread(SPREAD_MIN)
        && !layout.can_spread(SPREAD_MIN + 2)
}

pub(super) fn find(survey: &Survey<'_>) -> Vec<Finding> {
    let catalogue = survey.catalogue;
    // Another finding is about a founder that has never started.
    let is_known = |group: &GroupHealth| group.voters.iter().all(|node| catalogue.node(*node).is_some());
    let needs_a_zone = |group: &&GroupHealth| {
        group.voters.len() >= SPREAD_MIN
            && is_known(group)
            && spare_zones(catalogue, group, group.voters.iter().copied()) == 0
    };
    let groups: Vec<&GroupHealth> = survey.groups.iter().filter(needs_a_zone).collect();

    if groups.is_empty() || catalogue.zones().len() < SPREAD_MIN {
        return Vec::new();
    }

    let line = |group: &&GroupHealth| {
        let voter = |node: &NodeId| format!("{node} ({})", catalogue.zone_of(*node).unwrap_or("no zone"));
        format!("raft group {}: {}", group.group, named("voter", group.voters.iter().map(voter)))
    };
    let ids: BTreeSet<_> = groups.iter().map(|group| group.group).collect();
    let summary = format!("{} may not survive the loss of a zone", named("raft group", &ids));
    let risk = "This loses no record. The loss of one zone can stop these raft groups, and lose their newest records.";
    let nodes: Vec<NodeId> = catalogue.nodes().filter(|one| one.zone.is_none()).map(|one| one.node).collect();
    let level =
        if groups.iter().all(|group| is_too_large(catalogue, group)) { NOTICE } else { Level::Degraded };
    let draft =
        finding(FindingKind::ZoneMajority, level, summary, risk, next_step(catalogue, &groups, &nodes));
    let evidence = groups.iter().take(LISTED_MAX).map(line).collect();
    vec![Finding { nodes, evidence, affected: survey.affected(&survey.logs_on(&ids)), ..draft }]
}

fn next_step(catalogue: &Catalogue, groups: &[&GroupHealth], without_zone: &[NodeId]) -> NextStep {
    let layout = catalogue.zone_layout();
    // A group may have further voters while it moves.
    let can_spread = |group: &&GroupHealth| {
        let fixed = catalogue.group(group.group).and_then(|placement| match placement.replication {
            Replication::Auto => None,
            Replication::Fixed(voters) => usize::try_from(voters).ok(),
        });
        layout.can_spread(fixed.unwrap_or(SPREAD_MIN).max(SPREAD_MIN))
    };
    if !without_zone.is_empty() {
        person(format!(
            "Set `zone` and `zones` on {}, and restart one node at a time.",
            named("node", without_zone)
        ))
    } else if groups.iter().all(can_spread) {
        wait("the cluster has moved the voters, which needs running nodes in the other zones")
    } else {
        person(
            "Add a node in the zone with the fewest, see `tidelog cluster zone list`. If a zone without nodes is no \
             longer needed, remove it with `tidelog cluster zone remove`.",
        )
    }
}
