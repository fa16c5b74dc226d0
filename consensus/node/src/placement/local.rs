//! The catalogue (the cluster's replicated metadata) says which replicas each node should have. This module
//! compares that with the running replicas of one node, and returns the replicas to start and to stop.
//!
//! A replica starts **as genesis** if it is one of the raft group's first members, because every node can
//! build the group's first checkpoint. Every other replica starts **blank** and gets a snapshot, unless the
//! split that created its group has left a checkpoint on this node.
//!
//! A replica that is to leave runs until the catalogue drops it, because its group may still need its vote. A
//! replica is stopped once the catalogue shows that it has left. A catalogue that is too old to know a
//! replica does not stop it.
//!
//! Starting a replacement deletes the data of the previous replica on this node. So the replacement starts
//! only after the group has added it as a member: then a majority has all entries without the previous
//! replica. Before that, the previous replica may have the only copy of an entry, even if one read from its
//! disk failed.

use std::collections::BTreeMap;

use tidelog_engine::seeded;
use tidelog_state::cluster::UNBOUND;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId, ReplicaId};

/// The initial state of a new replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitialState {
    /// The group's first checkpoint.
    Genesis,
    /// Empty, unless a split has left its first checkpoint.
    Blank,
}

/// Replicas to start and groups to stop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LocalChanges {
    /// Each replaces an earlier replica of the group on this node, if there is one.
    pub start: Vec<(GroupId, ReplicaId, InitialState)>,
    /// Groups that no longer have a replica on this node.
    pub stop: Vec<GroupId>,
}

/// The intended replica of a group on a node, if nothing needs its predecessor on the same data directory.
#[must_use]
pub(crate) fn may_start(
    catalogue: &Catalogue,
    group: GroupId,
    node: NodeId,
    incarnation: Incarnation,
) -> Option<ReplicaId> {
    let replica = catalogue.replica_on(group, node, incarnation)?;
    let placement = catalogue.group(group)?;
    let has_predecessor = placement.replicas.iter().any(|(before, known)| {
        *before < replica && known.node == node && [incarnation, UNBOUND].contains(&known.incarnation)
    });
    let taken_in = placement.reported.as_ref().is_some_and(|reported| reported.names(replica));
    (taken_in || !has_predecessor).then_some(replica)
}

/// Returns what `node` should start and stop. `incarnation` is that of its data directory.
/// `running` has its current replicas, including halted ones.
#[must_use]
pub(crate) fn local(
    catalogue: &Catalogue,
    node: NodeId,
    incarnation: Incarnation,
    running: &BTreeMap<GroupId, ReplicaId>,
) -> LocalChanges {
    let mut changes = LocalChanges::default();
    let known = |group: GroupId, replica: ReplicaId| {
        catalogue.group(group).is_some_and(|placement| placement.replicas.contains_key(&replica))
    };
    for (group, placement) in catalogue.groups() {
        let Some(replica) = catalogue.replica_on(group, node, incarnation) else { continue };
        let taken_in = placement.reported.as_ref().is_some_and(|reported| reported.names(replica))
            || seeded!(ReplaceBeforeAccepted);
        let may_replace = |before: &ReplicaId| *before < replica && (taken_in || !known(group, *before));
        if running.get(&group).is_none_or(may_replace) {
            let genesis = catalogue.genesis_of(group, replica, node).is_some();
            let start_as = if genesis { InitialState::Genesis } else { InitialState::Blank };
            changes.start.push((group, replica, start_as));
        }
    }

    for (group, replica) in running {
        let starts = changes.start.iter().any(|(starting, _, _)| starting == group);
        // The catalogue here may be too old to know this replica. Then the replica is not stopped.
        if !starts && !known(*group, *replica) && catalogue.has_left(*group, *replica) {
            changes.stop.push(*group);
        }
    }
    changes
}
