//! A change for which the cluster has too few nodes or zones could never finish, or would put records at
//! risk. So these checks run before anything changes.
//!
//! They say whether a node can be removed or drained (kept free of leaders), and whether a channel can get
//! more replicas.

use std::collections::BTreeSet;

use tidelog_engine::seeded;
use tidelog_state::channels::Channel;
use tidelog_state::cluster::{GroupPlacement, NodeState, WantedRole};
use tidelog_state::command::items;
use tidelog_state::machine::Catalogue;
use tidelog_wire::codes::Coded;
use tidelog_wire::ids::{GroupId, NodeId};

use super::balance::FREE_PERCENT_MIN;
use super::loads::{Loads, total};
use super::target::target;

/// The reason why a change is not possible now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum RemovalRefusal {
    /// The node does not exist.
    #[error("node {node} is not a member of the cluster")]
    Unknown { node: NodeId },
    /// It is the only node.
    #[error("node {node} is the only node: its replicas cannot move to another one")]
    LastNode { node: NodeId },
    /// A channel needs more nodes than would remain.
    #[error(
        "channel `{channel}` has {copies} replicas, but only {nodes} nodes would remain: add a node first, or \
         lower the number with `tidelog channel configure {channel} --replicas R`"
    )]
    TooFewNodes { channel: String, copies: u32, nodes: usize },
    /// The members of a group cannot change, because a majority of its voters is unreachable.
    #[error(
        "raft group {group}: {alive} of its {voters} voters are reachable, fewer than a majority: start their nodes first, or \
         replace a node whose disk is lost"
    )]
    NoQuorum { group: GroupId, alive: usize, voters: usize },
    /// Too few reachable nodes would remain for the voters of a group.
    #[error(
        "raft group {group} needs {voters} voters without node {node}, but only {alive} remaining nodes are reachable: start \
         nodes or add one first"
    )]
    WouldLoseQuorum { group: GroupId, node: NodeId, voters: usize, alive: usize },
    /// The remaining nodes are in too few zones.
    #[error(
        "E1291 raft group {group} can now survive the loss of any zone, but not without node {node}: first add a node in \
         its zone or in a new one, or accept that with `tidelog cluster remove-node {node} --force`"
    )]
    WouldNeedZone { group: GroupId, node: NodeId },
    /// The node has failed while it took over from another one, and no third one can.
    #[error(
        "raft group {group} was moving to node {node}, and no other node can take its place: start that node, or add one first"
    )]
    NoSuccessor { group: GroupId, node: NodeId },
    /// No other node could take the leaders.
    #[error("node {node} is the last reachable one that may lead: start another node, or undo its drain")]
    LastLeader { node: NodeId },
    /// The disks cannot take the new replicas.
    #[error(
        "{copies} replicas of channel `{channel}` do not fit: too few other nodes have space for {bytes} more bytes; \
         free some, or add a node"
    )]
    NoSpace { channel: String, copies: u32, bytes: u64 },
}

/// Returns why leaders cannot be kept off `node` now. `alive` are the reachable nodes.
#[must_use]
pub fn refuse_drain(catalogue: &Catalogue, node: NodeId, alive: &BTreeSet<NodeId>) -> Option<RemovalRefusal> {
    if catalogue.node_state(node).is_none_or(|state| state == NodeState::Removed) {
        return Some(RemovalRefusal::Unknown { node });
    }

    let has_other = catalogue.leading_nodes().any(|other| other != node && alive.contains(&other));
    (!has_other).then_some(RemovalRefusal::LastLeader { node })
}

/// Returns a refusal if the disks are known to be too small for so many `copies` of a channel. The catalogue checks the rest.
#[must_use]
pub fn refuse_replicas(
    catalogue: &Catalogue,
    channel: &Channel,
    copies: u32,
    loads: &Loads,
) -> Option<RemovalRefusal> {
    let free = |node| match loads.disks.get(&node) {
        Some(disk) => disk
            .free_bytes
            .checked_sub(disk.free_bytes_min.saturating_add(disk.usable_bytes() / 100 * FREE_PERCENT_MIN))
            .filter(|_| !disk.is_full),
        None => Some(u64::MAX),
    };

    let active = catalogue.members().filter(|(_, known)| known.takes_part());
    let mut space: Vec<(Option<u64>, NodeId)> = active.map(|(node, _)| (free(node), node)).collect();
    for group in channel.groups.iter().copied().collect::<BTreeSet<_>>() {
        let placement = catalogue.group(group).filter(|_| items(copies) <= space.len())?;
        let bytes = total(channel.logs_on(group).filter_map(|log| Some(loads.logs.get(&log)?.bytes)));
        space.sort_unstable();

        let others = space.iter_mut().rev().filter(|(_, node)| placement.on(*node).is_none());
        for (left, _) in others.take(items(copies).saturating_sub(placement.wanted().count())) {
            *left = left.and_then(|left| left.checked_sub(bytes));
            if left.is_none() {
                return Some(RemovalRefusal::NoSpace { channel: channel.name.clone(), copies, bytes });
            }
        }
    }
    None
}

/// Returns a refusal if the meta group or the group of a channel can be spread over the zones only with `node`.
#[must_use]
pub fn refuse_for_zones(catalogue: &Catalogue, node: NodeId) -> Option<RemovalRefusal> {
    let before = catalogue.zone_layout();
    let after = before.without(node);
    let of_channels = catalogue.channels().flat_map(|channel| channel.groups.iter().copied());
    let needed: BTreeSet<GroupId> = of_channels.chain([GroupId::META]).collect();
    let mut groups = catalogue.groups().filter(|(group, _)| needed.contains(group));
    let (group, _) = groups.find(|(group, placement)| {
        let [before, after] = [&before, &after]
            .map(|layout| layout.can_spread(target(*group, placement.replication, layout).voters));
        before && !after
    })?;
    Some(RemovalRefusal::WouldNeedZone { group, node })
}

/// Returns why `node` cannot be removed now, or `None` if it can. `alive` are the reachable nodes.
/// A node that is already draining can always be requested again.
#[must_use]
pub fn refuse_removal(
    catalogue: &Catalogue,
    node: NodeId,
    alive: &BTreeSet<NodeId>,
) -> Option<RemovalRefusal> {
    match catalogue.node_state(node) {
        None => return Some(RemovalRefusal::Unknown { node }),
        Some(NodeState::Draining | NodeState::Removed) => return None,
        Some(NodeState::Joining | NodeState::Active) => {}
    }

    let staying = catalogue.members().filter(|(id, known)| *id != node && known.takes_part());
    let left: BTreeSet<NodeId> = staying.map(|(id, _)| id).collect();
    if left.is_empty() {
        return Some(RemovalRefusal::LastNode { node });
    }

    let left_alive = left.intersection(alive).count();
    if let Some((channel, copies)) = catalogue.asks_for_more(left.len()) {
        let channel = channel.name.clone();
        return Some(RemovalRefusal::TooFewNodes { channel, copies, nodes: left.len() });
    }

    let layout = catalogue.zone_layout().without(node);
    for (group, placement) in catalogue.groups() {
        if placement.on(node).is_none() {
            continue;
        }
        if placement.reported.is_none() && seeded!(RemoveNodeOfUnstartedGroup) {
            continue;
        }

        let voters = voters_of(placement);
        let heard = voters.iter().filter(|node| alive.contains(node)).count();
        let voters = voters.len();
        if heard.saturating_mul(2) <= voters {
            return Some(RemovalRefusal::NoQuorum { group, alive: heard, voters });
        }

        let voters = target(group, placement.replication, &layout).voters;
        if left_alive.saturating_mul(2) <= voters {
            return Some(RemovalRefusal::WouldLoseQuorum { group, node, voters, alive: left_alive });
        }

        let is_leaving = |other: NodeId| {
            placement.on(other).is_none()
                && placement.replicas.values().any(|one| one.node == other && one.want == WantedRole::Gone)
        };
        if !alive.contains(&node) && left.iter().filter(|other| !is_leaving(**other)).count() < voters {
            return Some(RemovalRefusal::NoSuccessor { group, node });
        }
    }
    None
}

/// The nodes of a group's voters. Before the first report these are its first members, because the
/// group may never have had a leader.
pub(super) fn voters_of(placement: &GroupPlacement) -> Vec<NodeId> {
    match &placement.reported {
        Some(reported) => {
            let node_of = |id| placement.replicas.get(id).map(|replica| replica.node);
            reported.voters.iter().filter_map(node_of).collect()
        }
        None => placement.genesis.iter().map(|(_, node)| *node).collect(),
    }
}
