//! Restores old copies of whole disks, such as a backup or an older image of a virtual machine.
//!
//! Such a disk does not show that it is old. But the other nodes know a later start of the node, so
//! they drop its raft messages, and the leader of the meta group informs the node. The node then
//! discards its votes and raft log, and joins again with new replica ids.
//!
//! Three rules exclude the cases that no node can detect:
//! - The simulation restores a copy only while the durable catalogue of every other node lists a
//!   start after the one from which the copy was made. Otherwise another node could take the copy
//!   for a node that was offline for a while.
//! - A copy starts only once. If its node crashes before the leader has informed it, the node gets
//!   an empty disk. Otherwise the next start of the copy could have a higher boot epoch than the
//!   one that the other nodes know.
//! - The simulation never restores the disk of a node that was the only voter of a group at any
//!   time. Such a node acknowledges records without any other node.

use std::collections::BTreeSet;

use tidelog_engine::directory::identity::Identity;
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{NodeHandle, Start};
use tidelog_wire::ids::{GroupId, NodeId, ReplicaId};

use crate::coverage::CoverageEvent;
use crate::keys::{MASTERS_MAX, master_keys};
use crate::node::SimNode;
use crate::settings::OperatorKind;
use crate::world::World;

/// An old copy of a disk.
#[derive(Debug)]
pub(crate) struct OldDisk {
    disk: SimDisk,
    /// The identity of the node at its last start before the copy.
    identity: Identity,
    /// Replicas on the copy that had ended or lost state. They may halt again.
    forgot: BTreeSet<(GroupId, ReplicaId)>,
}

impl World {
    /// A node has crashed. Sometimes keeps a copy of its disk.
    pub(crate) fn copy_disk(&mut self, node: NodeId, identity: Identity) {
        let copies = self.settings.operator.contains(&OperatorKind::PutBack) && !self.calm;
        if copies && !self.copies.contains_key(&node) && self.chance.one_in(2) {
            let copy = |state: &SimNode| {
                let disk = state.disk.fork();
                let forgot = state.forgot.clone();
                OldDisk { disk, identity, forgot }
            };
            self.copies.extend(self.nodes.get(&node).map(|state| (node, copy(state))));
        }
    }

    /// Replaces the disk of one of these nodes with an old copy of it. Returns whether there was a copy
    /// that the other nodes can detect.
    pub(super) fn put_back(&mut self, mut able: Vec<NodeId>) -> bool {
        // Makes the latest starts of all nodes durable on every node, so that more copies can be restored.
        self.nodes.values().filter_map(SimNode::handle).for_each(NodeHandle::request_checkpoints);
        able.retain(|node| self.copies.contains_key(node) && self.is_evident(*node));

        let Some(node) = self.chance.pick(&able) else { return false };
        let Some(copy) = self.copies.remove(&node) else { return false };
        self.trace.note(self.schedule.now(), "put_back", &[("node", node.get())]);
        self.coverage.note(CoverageEvent::DiskPutBack);
        self.links.watch();
        self.kill(node, Crash::LoseUnsynced);

        let forgot = self.oracles.raft_logs.replicas_on(node);
        self.oracles.raft_logs.lost(node);
        let next_session = self.nodes.get(&node).map_or(0, |state| state.sessions.saturating_add(1));
        self.oracles.amnesia.outdated(node, next_session);
        if let Some(state) = self.nodes.get_mut(&node) {
            state.disk = copy.disk;
            // The copy may have missed rotations.
            state.master_keys = self.keys.as_ref().map(|_| master_keys(0..MASTERS_MAX));
            state.start = Start::Resume;
            state.has_lost = true;
            state.forgot.extend(forgot.into_iter().chain(copy.forgot));
        }

        self.restart(node);
        self.untold.insert(node);
        true
    }

    /// Gives a node an empty disk, because it crashed on an old copy before it was informed.
    pub(crate) fn throw_away(&mut self, node: NodeId) {
        self.trace.note(self.schedule.now(), "throw_away", &[("node", node.get())]);
        self.oracles.amnesia.lost(node);
        self.oracles.raft_logs.lost(node);
        self.join_with_new_disk(node);
    }

    /// Whether all other nodes can detect, even after a crash, that the copy of this disk is old.
    fn is_evident(&self, node: NodeId) -> bool {
        let Some(copy) = self.copies.get(&node) else { return false };
        let knows = |other: &SimNode| {
            let catalogue = other.durable_catalogue();
            let record = catalogue.as_ref().and_then(|catalogue| catalogue.node(node));
            record.is_some_and(|record| {
                record.incarnation != copy.identity.incarnation
                    || record.boot_epoch > copy.identity.boot_epoch
            })
        };
        let mut others = self.nodes.iter().filter(|(id, _)| **id != node).map(|(_, state)| state);
        self.nodes.contains_key(&node) && !self.alone.contains(&node) && others.all(knows)
    }
}
