//! The first checkpoint of a raft group that begins empty. A raft group that takes over logs from another
//! raft group gets its first checkpoint from [`crate::splits`] instead.
//!
//! The first voters must start from the same state before they can talk to each other. So each voter computes
//! the same checkpoint by itself.
//!
//! This checkpoint is at index 1, term 1, as if one entry had been applied. So every replica has a checkpoint
//! that reaches at least to the entry before the first entry in its raft log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tidelog_engine::replica::{Checkpoint, EntryId, Members};
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, RaftIndex, Term};

use super::data::DataState;
use crate::cluster::GroupPlacement;
use crate::logs::Marks;
use crate::machine::catalogue::{Catalogue, genesis_members};
use crate::versions::GENESIS_VERSION;

/// The first checkpoint of a data group. Every first member starts from it. It does not depend on
/// the node, the time or the release that creates it.
#[must_use]
pub fn group_genesis(group: GroupId, placement: &GroupPlacement) -> Checkpoint {
    let members = Members::of_voters(placement.genesis.clone());
    first_checkpoint(group, placement.genesis_version, members, DataState::default().encode())
}

/// The state of a data group of which only the log files are left. `archived_from` has the first offset of each
/// log whose oldest records may be only in the archive.
#[must_use]
pub fn rebuilt_state(archived_from: BTreeMap<LogId, Offset>) -> Bytes {
    let mut state = DataState::default();
    let marks = |(log, from)| (log, Marks { archived_from: Some(from), ..Marks::default() });
    state.marks = archived_from.into_iter().map(marks).collect();
    Bytes::from(state.encode())
}

/// The first checkpoint of `group` in a new cluster of `nodes`, whose logs are spread over
/// `data_groups`. Each node has one voter. Its replica id is the node's number plus one, because
/// raft does not allow 0.
#[must_use]
pub fn genesis_checkpoint(group: GroupId, nodes: &[NodeId], data_groups: &[GroupId]) -> Checkpoint {
    let nodes: BTreeSet<NodeId> = nodes.iter().copied().collect();
    let replicas = genesis_members(nodes.iter().copied());
    let state = if group == GroupId::META {
        let nodes: Vec<NodeId> = nodes.into_iter().collect();
        Catalogue::genesis(data_groups, &nodes).encode()
    } else {
        DataState::default().encode()
    };
    first_checkpoint(group, GENESIS_VERSION, Members::of_voters(replicas), state)
}

/// The first checkpoint of the meta group in a cluster of these `founders`, with their encoded first catalogue.
#[must_use]
pub fn founded_checkpoint(founders: impl Iterator<Item = NodeId>, catalogue: Vec<u8>) -> Checkpoint {
    first_checkpoint(GroupId::META, GENESIS_VERSION, Members::of_voters(genesis_members(founders)), catalogue)
}

fn first_checkpoint(group: GroupId, apply_version: u16, members: Members, state: Vec<u8>) -> Checkpoint {
    let first = EntryId { index: RaftIndex(1), term: Term(1) };
    Checkpoint {
        group,
        applied: first,
        last_durable: first,
        apply_version,
        members,
        logs: Vec::new(),
        state: Bytes::from(state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Past bug: each node of a new cluster started with the newest apply version that it
    /// supported. After a bootstrap with two releases, or with two settings, the replicas diverged
    /// permanently.
    #[test]
    fn a_new_cluster_begins_by_the_same_rules_on_every_release() {
        let data = [GroupId(1)];
        let nodes = [NodeId(0), NodeId(1)];
        for group in [GroupId::META, GroupId(1)] {
            assert_eq!(genesis_checkpoint(group, &nodes, &data).apply_version, 1, "it never changes");
        }

        let catalogue = Catalogue::genesis(&data, &nodes);
        assert!(catalogue.groups().all(|(_, placement)| placement.genesis_version == 1), "it never changes");
    }
}
