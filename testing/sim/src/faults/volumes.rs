//! Machines that boot with a wrong volume: with none, or with one that the cluster has retired.
//!
//! - **No volume.** Up to three machines run on empty directories for some seconds, at once or one after the other,
//!   whatever their raft groups need. No operator helps. If the cluster admits such a directory, it becomes the disk of
//!   its node. Otherwise the volume returns. The usual checks then demand every record and every group.
//!   One node always keeps its replicas. Otherwise the empty hosts would found a second cluster, as the rule demands.
//! - **A retired volume.** It returns for some seconds, and may restart meanwhile. Once it has said that it is
//!   retired, none of its replicas may run.
//!
//! The other checkers see such a node as down. So a retired volume returns only after every node knows durably of its
//! retirement. Before that, a member could count a vote of which the checkers have no evidence.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_node::runtime::{FoundingPlan, NodeHandle, Start};
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{GroupId, Incarnation, NodeId};

use super::operator::RETIRED;
use crate::coverage::CoverageEvent;
use crate::keys::{MASTERS_MAX, master_keys};
use crate::node::{FREE_BYTES, Report, SimNode};
use crate::oracle::Violation;
use crate::schedule::Micros;
use crate::world::{Event, World};

/// Time between two looks. A node halts its replicas within it.
const LOOK_MICROS: u64 = 400_000;
/// Most machines without their volumes at a time.
const MISSING_MAX: usize = 3;

/// The volumes that are not the disks of nodes.
#[derive(Debug, Default)]
pub(crate) struct Volumes {
    wrong: BTreeMap<NodeId, WrongVolume>,
    /// The last volume that each node has given up.
    shelf: BTreeMap<NodeId, (Incarnation, SimDisk)>,
    /// The directory with which each node has joined last. `None` after its removal.
    joined: BTreeMap<NodeId, Option<Incarnation>>,
}

/// A machine that has booted with a wrong volume.
#[derive(Debug)]
struct WrongVolume {
    machine: SimNode,
    kind: Kind,
    until: Micros,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The directory is empty, and this one is not mounted.
    Missing(Incarnation),
    /// The directory is retired.
    Retired,
    /// It has also said so.
    Informed,
}

impl WrongVolume {
    fn says(&self, code: &str) -> bool {
        self.machine.handle().and_then(NodeHandle::unknown_because).is_some_and(|why| why.contains(code))
    }

    fn check(&self) -> Result<(), Violation> {
        let running = self.machine.statuses().into_iter().find(|status| status.halted.is_none());
        let Some(status) = running.filter(|_| self.kind == Kind::Informed) else { return Ok(()) };
        let node = self.machine.id;
        let role = status.role;
        let group = status.group;
        let seen = format!("node {node} has said that it is retired, and is {role:?} in group {group}");
        Err(Violation::of("a retired directory takes part in nothing", seen))
    }
}

impl World {
    /// Checks the machines with wrong volumes, ends the faults that are over, and may begin one.
    pub(crate) fn change_volumes(&mut self) -> Result<(), Violation> {
        if self.calm {
            return Ok(());
        }

        self.schedule.after(LOOK_MICROS, Event::Volumes);
        for node in self.node_ids() {
            let Some(wrong) = self.volumes.wrong.get_mut(&node) else { continue };
            wrong.check()?;
            if wrong.until < self.schedule.now() {
                self.mount_right_volume(node);
                self.restart(node);
            } else if wrong.kind == Kind::Retired && wrong.says(RETIRED) {
                wrong.kind = Kind::Informed;
            } else if wrong.kind == Kind::Informed && self.chance.one_in(3) {
                self.crash(node, Crash::LoseUnsynced);
            }
        }

        self.return_retired_volumes();
        let may_begin = match self.volumes.wrong.len() {
            0 => self.stable_members().is_some() && self.volumes.shelf.is_empty() || self.chance.one_in(10),
            _ => self.chance.one_in(15),
        };
        while may_begin && self.chance.one_in(2) && self.boot_without_volume().is_some() {}
        Ok(())
    }

    /// Lets a random member boot with an empty directory. If all of them did, they would found a new cluster.
    fn boot_without_volume(&mut self) -> Option<()> {
        let catalogue = self.newest_catalogue()?;
        let mut whole = self.node_ids();
        // A genesis also names founders that are still empty.
        whole.retain(|node| self.is_whole(&catalogue, *node) && self.has_meta_replica(*node));

        // No node can know of damage that no scrub has found yet.
        let is_damaged = self.nodes.values().any(|state| state.has_lost || !state.damaged_files.is_empty());
        if whole.len() < 2 || is_damaged || self.volumes.wrong.len() >= MISSING_MAX {
            return None;
        }

        let node = self.chance.pick(&whole)?;
        let kind = Kind::Missing(self.handle(node)?.identity().incarnation);
        let disk = SimDisk::new(self.chance.draw());
        let length = self.chance.between(5_000_000, 10_000_000);
        self.boot(node, disk, kind, length, CoverageEvent::NoVolume);
        Some(())
    }

    /// Whether the node runs on its own disk, and is durably not empty.
    fn has_meta_replica(&self, node: NodeId) -> bool {
        self.handle(node).is_some_and(|handle| handle.status(GroupId::META).is_some())
    }

    /// Whether a machine without its volume could found a new cluster if `node` were empty too.
    pub(super) fn prevents_second_cluster(&self, node: NodeId) -> bool {
        !self.volumes.wrong.is_empty()
            && !self.nodes.keys().any(|other| *other != node && self.has_meta_replica(*other))
    }

    fn return_retired_volumes(&mut self) {
        if self.volumes.shelf.is_empty() || !self.untold.is_empty() {
            return;
        }

        self.nodes.values().filter_map(SimNode::handle).for_each(NodeHandle::request_checkpoints);
        let durable: Option<Vec<_>> = self.nodes.values().map(SimNode::durable_catalogue).collect();
        let Some(durable) = durable else { return };
        for (node, (old, disk)) in std::mem::take(&mut self.volumes.shelf) {
            if self.handle(node).is_some() && durable.iter().all(|catalogue| catalogue.is_retired(old)) {
                let length = self.chance.between(1_500_000, 4_000_000);
                self.boot(node, disk, Kind::Retired, length, CoverageEvent::RetiredReturned);
            } else {
                self.volumes.shelf.insert(node, (old, disk));
            }
        }
    }

    /// Reboots a machine with another disk, and without a flag.
    fn boot(&mut self, node: NodeId, disk: SimDisk, kind: Kind, length_micros: u64, seen: CoverageEvent) {
        self.trace.note(self.schedule.now(), seen.name(), &[("node", node.get())]);
        self.coverage.note(seen);
        self.kill(node, Crash::LoseUnsynced);

        let Some(state) = self.nodes.get(&node) else { return };
        let plan = FoundingPlan { hosts: self.nodes.keys().copied().collect(), ..FoundingPlan::default() };
        let machine = SimNode {
            ahead_ms: Arc::clone(&state.ahead_ms),
            // A retired directory may have missed rotations.
            master_keys: (kind == Kind::Retired && self.keys.is_some()).then(|| master_keys(0..MASTERS_MAX)),
            ..SimNode::new(node, disk, Start::ByRule(plan))
        };

        let until = self.schedule.now().after(length_micros);
        self.volumes.wrong.insert(node, WrongVolume { machine, kind, until });
        self.restart(node);
    }

    /// Starts the machine if it has a wrong volume and is down. Returns whether it has one.
    pub(crate) fn start_on_wrong_volume(&mut self, node: NodeId) -> bool {
        let Some((wrong, state)) = self.volumes.wrong.get_mut(&node).zip(self.nodes.get_mut(&node)) else {
            return false;
        };
        if wrong.machine.running.is_none() {
            wrong.machine.sessions = state.sessions;
            wrong.machine.start(&self.settings, &self.processes, &self.links, &self.store);
            state.sessions = wrong.machine.sessions;
        }
        true
    }

    /// Crashes the machine if it has a wrong volume.
    pub(crate) fn kill_on_wrong_volume(&mut self, node: NodeId, crash: Crash) {
        let Some(WrongVolume { machine, .. }) = self.volumes.wrong.get_mut(&node) else { return };
        let running = machine.running.take();
        self.links.leave(node);
        let remains = running.as_ref().map(|running| self.processes.kill(running.process.number));
        machine.disk.crash(crash);
        drop(remains);
    }

    /// Stops the machine if it has a wrong volume. Its next start has the right one.
    pub(crate) fn mount_right_volume(&mut self, node: NodeId) {
        let Some(wrong) = self.volumes.wrong.get(&node) else { return };
        self.coverage.add(CoverageEvent::VolumeAwaited, u64::from(wrong.says("E1164")));
        self.trace.note(self.schedule.now(), "mount", &[("node", node.get())]);
        self.kill_on_wrong_volume(node, Crash::LoseUnsynced);
        self.volumes.wrong.remove(&node);
        // A request to join may still be under way.
        self.change_asked = self.schedule.now();
    }

    /// A process reports that does not run on the disk of a node.
    pub(crate) fn hear_wrong_volume(&mut self, process: u64, report: Report) -> Result<(), Violation> {
        for wrong in self.volumes.wrong.values_mut() {
            let Some(running) = wrong.machine.running.as_mut().filter(|one| one.process.number == process)
            else {
                continue;
            };
            if matches!(report, Report::NotStarted(_) | Report::Fatal(_) | Report::Rejoins(_)) {
                let seen = format!("node {}: {report:?}", wrong.machine.id);
                return Err(Violation::of("a node with a wrong volume waits", seen));
            }
            if let Report::Started(handle) = report {
                running.handle = Some(handle);
                self.coverage.add(CoverageEvent::RetiredRestarted, u64::from(wrong.kind == Kind::Informed));
                return wrong.check();
            }
        }
        Ok(())
    }

    /// The first node has applied a command. If that admits an empty directory, it becomes the disk of its node.
    pub(crate) fn follow_directories(&mut self, command: &Command, outcome: &Outcome) {
        let Command::Meta(command) = command else { return };
        if let (MetaCommand::ForgetNode { node }, Outcome::Noted) = (command.plain(), outcome) {
            self.volumes.joined.insert(*node, None);
        }

        let (MetaCommand::JoinNode(record), Outcome::NodeRegistered) = (command.plain(), outcome) else {
            return;
        };
        let node = record.node;
        self.volumes.joined.insert(node, Some(record.incarnation));

        let Some(Kind::Missing(old)) = self.volumes.wrong.get(&node).map(|wrong| wrong.kind) else { return };
        if old != record.incarnation {
            self.trace.note(self.schedule.now(), "volume_replaced", &[("node", node.get())]);
            self.coverage.note(CoverageEvent::VolumeReplaced);
            self.shelve(node, Some(old));
            self.lost(node);
            self.doomed.remove(&node);
            self.nodes.extend(self.volumes.wrong.remove(&node).map(|wrong| (node, wrong.machine)));
        }
    }

    /// Keeps the disk of a node that is down and gets another one. Its directory has the incarnation `old`.
    pub(super) fn shelve(&mut self, node: NodeId, old: Option<Incarnation>) {
        let Some((state, old)) = self.nodes.get(&node).zip(old).filter(|_| self.settings.unmounts) else {
            return;
        };
        let disk = state.disk.fork();
        disk.crash(Crash::ProcessOnly);
        disk.set_free_bytes(FREE_BYTES);
        self.volumes.shelf.insert(node, (old, disk));
    }

    /// Whether the cluster has removed the node.
    pub(super) fn is_forgotten(&self, node: NodeId) -> bool {
        self.volumes.joined.get(&node) == Some(&None)
    }

    /// Whether the cluster has removed the node, or has admitted another directory than the one that runs.
    pub(crate) fn may_be_retired(&self, node: NodeId) -> bool {
        let own = self.handle(node).map(|handle| handle.identity().incarnation);
        self.volumes.joined.get(&node).is_some_and(|joined| joined.is_none() || *joined != own)
    }
}
