//! **Zone spread**: when the cluster is at rest, no zone has a majority of a raft group's voters, if the
//! zones allow that.
//!
//! The checker has its own arithmetic, so that it shares no mistake with the placement.

use std::collections::BTreeSet;

use tidelog_wire::ids::GroupId;

use super::{Result, holds};

/// Checks the zones of the `voters` of a group. `nodes` has the zone of each active node.
///
/// # Errors
/// The group cannot do without one zone, although other voters could.
pub(crate) fn check(group: GroupId, voters: &[Option<char>], nodes: &[Option<char>]) -> Result<()> {
    let zones: BTreeSet<Option<char>> = nodes.iter().copied().collect();
    let count = |all: &[Option<char>], zone: &Option<char>| all.iter().filter(|other| *other == zone).count();
    // The meta group may choose the number of its voters, and three zones are enough for three.
    let needed = if group == GroupId::META { 3 } else { voters.len() };
    let minority = needed.saturating_sub(1) / 2;
    let is_possible =
        zones.iter().map(|zone| count(nodes, zone).min(minority)).sum::<usize>() >= needed.max(1);
    let is_spread = zones.iter().all(|zone| count(voters, zone) * 2 < voters.len());

    holds("zone spread", is_spread || !is_possible, || {
        format!("group {group} has voters in the zones {voters:?}, the nodes are in {nodes:?}")
    })
}
