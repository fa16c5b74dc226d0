//! How many voters and learners a raft group should have. That depends on the size of the cluster.
//!
//! The number of voters is always odd. Two voters are worse than one, because the group needs both. So in a
//! cluster of two nodes, one node has the voter and the other node has a learner.
//!
//! The meta group (the raft group that replicates the cluster's metadata) has three voters instead of five if
//! it survives the loss of a zone with three, but not with five. An example is a cluster with three nodes in
//! one zone, and one node in each of two others.

use tidelog_state::channels::AUTO_COPIES;
use tidelog_state::cluster::{Replication, ZoneLayout, odd};
use tidelog_wire::ids::GroupId;

/// Maximum number of voters in the meta group. Every other node has a learner.
const META_VOTERS_MAX: usize = 5;
/// The fewest voters that survive a failure.
pub(super) const SPREAD_VOTERS_MIN: usize = 3;

/// Number of replicas of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// Number of voters; odd.
    pub voters: usize,
    /// Number of learners.
    pub learners: usize,
}

impl Target {
    /// Number of voters and learners.
    #[must_use]
    pub(crate) const fn replicas(self) -> usize {
        self.voters.saturating_add(self.learners)
    }
}

/// The intended replicas of a group in a cluster with these active nodes, including those
/// that are down or slow.
#[must_use]
pub(crate) fn target(group: GroupId, replication: Replication, layout: &ZoneLayout<'_>) -> Target {
    let nodes = layout.nodes();
    let replicas = match replication {
        _ if group == GroupId::META => nodes,
        Replication::Auto => nodes.min(usize::try_from(AUTO_COPIES).unwrap_or(usize::MAX)),
        Replication::Fixed(replicas) => nodes.min(usize::try_from(replicas).unwrap_or(usize::MAX)),
    };
    let voters = odd(if group == GroupId::META { replicas.min(META_VOTERS_MAX) } else { replicas });
    let needs_fewer =
        group == GroupId::META && !layout.can_spread(voters) && layout.can_spread(SPREAD_VOTERS_MIN);
    let voters = if needs_fewer { SPREAD_VOTERS_MIN } else { voters };
    Target { voters, learners: replicas.saturating_sub(voters) }
}

/// Whether a voter that moves leaves in the same change in which its successor starts to vote. With both, the
/// group would have two of four voters in one zone for a while, and could not do without that zone.
pub(super) fn swaps_voters(want: Target, layout: &ZoneLayout<'_>) -> bool {
    layout.has_several_zones() && want.voters >= SPREAD_VOTERS_MIN
}
